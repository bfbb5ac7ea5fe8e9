//! Looks rows up by key: one query for many keys, each of which may have several rows.

use super::parameters::{Values, converted, equals, unnest};
use super::server::{Client, Server, Statement};
use super::target::{TableName, for_lookup, quoted};
use super::values::Conversion;
use super::{LOOKUP_KEY, TABLE_NAME};
use crate::database::lookup::LookupSpec;
use crate::database::mapping::{Column, Mapping, Storage};
use crate::database::sql_lookup::{self, FoundRows, Query};
use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use highwater_connector::{Lookup, Table};
use highwater_core::batch::variant::is_variant;
use highwater_core::error::{Error, Result};
use std::sync::Arc;
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;

/// Maximum number of keys that one query looks up.
const KEYS_MAX: usize = 500;

/// Validates the options of `table`. The rows that are found have `columns` and the key columns.
pub(super) fn new(table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
    let name = TableName::read(&table.options, &TABLE_NAME)?;
    let server = Server::read(&table.options)?;
    let described = server.clone();
    sql_lookup::new(
        table,
        columns,
        (&LOOKUP_KEY, KEYS_MAX),
        Box::new(move |probe| super::probe::conclude(&described, probe)),
        move |spec| Session::open(&server, &name, spec),
    )
}

/// A connection, and the queries for the table. Their parameters are an array for each column of the key.
struct Session {
    client: Client,
    /// The name of the table in SQL.
    table: String,
    mapping: Mapping,
    /// Returns numbers of keys, from 1, each with the texts of a row that it has.
    rows: Statement,
    /// Only converts the keys.
    keys: Statement,
    /// For each of the texts.
    conversions: Vec<Conversion>,
}

impl Session {
    fn open(server: &Server, name: &TableName, spec: &LookupSpec) -> Result<Self> {
        let mut client = server.connect(&name.display())?;
        client.set_timeout(spec.timeout);
        let prepared = || {
            let (name, mapping) = for_lookup(&client, name, &spec.schema, &spec.key)?;
            let text = |column: &usize| text_of(&mapping.columns[*column], spec.schema.field(*column).data_type());
            let (texts, conversions): (Vec<String>, Vec<Conversion>) = spec.values.iter().map(text).unzip();
            let from = unnest(&mapping, &spec.key, true);
            let rows = client.prepare(&format!(
                "SELECT r.n, found.* FROM {from} CROSS JOIN LATERAL (SELECT {} FROM {} AS t WHERE {}) AS found ORDER BY r.n",
                texts.join(", "),
                name.sql(),
                equals(&mapping)
            ))?;
            let keys: Vec<String> =
                spec.key.iter().map(|key| format!("({})::text", converted(&mapping, *key))).collect();
            let keys = client.prepare(&format!("SELECT {} FROM {from}", keys.join(", ")))?;
            Ok((mapping, rows, keys, conversions))
        };
        let (mapping, rows, keys, conversions) = prepared().map_err(|error: Error| error.within(client.place()))?;
        Ok(Session { client, table: name.sql(), mapping, rows, keys, conversions })
    }

    fn query(&self, statement: &Statement, keys: &[ArrayRef]) -> Result<Vec<Row>> {
        let values = keys.iter().map(Values::new).collect::<Result<Vec<_>>>()?;
        let values: Vec<&(dyn ToSql + Sync)> = values.iter().map(|values| values as _).collect();
        self.client.query(statement, &values)
    }
}

/// The expression for the text of `column`, and the conversion of that text to `data_type`.
fn text_of(column: &Column, data_type: &DataType) -> (String, Conversion) {
    let name = format!("t.{}", quoted(&column.name));
    // composite types have a JSON form, too
    let is_array = matches!(column.storage, Storage::Array(_)) && column.storage.takes(data_type);
    let has_bytes = matches!(data_type, DataType::List(item) if *item.data_type() == DataType::Binary);
    if data_type.is_nested() && !is_variant(data_type) && !is_array && !has_bytes {
        return (format!("to_json({name})::text"), Conversion::between("json", data_type));
    }
    // `format` calls the type's output function, as the source does; a cast to text may give another text
    let text = format!("CASE WHEN num_nulls({name}) = 0 THEN format('%s', {name}) END");
    (text, Conversion::between(&column.base, data_type))
}

impl Query for Session {
    fn place(&self) -> &str {
        self.client.place()
    }

    fn mapping(&self) -> &Mapping {
        &self.mapping
    }

    fn fetch(&mut self, keys: &[ArrayRef], found: &mut FoundRows) -> Result<()> {
        for row in self.query(&self.rows, keys)? {
            let text = |place: usize| row.get::<_, Option<&str>>(place + 1).map(str::as_bytes);
            let key = u32::try_from(row.get::<_, i64>(0) - 1).unwrap_or(u32::MAX);
            found.add(key, |out, place| self.conversions[place].write(out, text(place)));
        }
        Ok(())
    }

    fn check_keys(&mut self, keys: &[ArrayRef]) -> Result<()> {
        self.query(&self.keys, keys).map(drop)
    }

    /// The server checks privileges only when a statement runs.
    fn check_rights(&mut self, no_keys: &[ArrayRef]) -> Result<()> {
        self.query(&self.rows, no_keys)
            .map(drop)
            .map_err(|error| error.help(format!("GRANT SELECT ON {} TO the role", self.table)))
    }
}
