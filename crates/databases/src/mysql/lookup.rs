//! Looks rows up by key: one `UNION ALL` for many keys, so that each is compared by its column's collation and found by its index.

use super::catalog::quoted;
use super::parameters::{DIGITS, parameters};
use super::server::Server;
use super::session::{FOREIGN_CHARACTERS, Session, code};
use super::sink::key_condition;
use super::target::for_lookup;
use super::{LOOKUP_KEY, TABLE_NAME, values};
use crate::database::lookup::LookupSpec;
use crate::database::mapping::Mapping;
use crate::database::sql_lookup::{self, FoundRows, Query};
use arrow::array::ArrayRef;
use highwater_connector::{Lookup, Table};
use highwater_core::error::{Error, Result};
use mysql::{Row, Value};
use std::sync::Arc;

/// Maximum number of keys that one query looks up.
const KEYS_MAX: usize = 128;

/// Validates the options of `table`. The rows that are found have `columns` and the key columns.
pub(super) fn new(table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
    let name = table.options.required(&TABLE_NAME)?.to_owned();
    let server = Server::read(&table.options)?;
    let described = server.clone();
    sql_lookup::new(
        table,
        columns,
        (&LOOKUP_KEY, KEYS_MAX),
        Box::new(move |probe| described.describe_in(probe)),
        move |spec| {
            let mut session = Session::open(&server, &name, spec.timeout)?;
            let mapping = for_lookup(&mut session, &name, &spec.schema, &spec.key);
            let mapping = mapping.map_err(|error| error.within(&session.place))?;
            let columns = spec.values.iter().map(|column| format!(", {}", quoted(&mapping.columns[*column].name)));
            let select =
                format!("{} FROM {} WHERE {}", columns.collect::<String>(), quoted(&name), key_condition(&mapping));
            Ok(TableQuery { session, mapping, select, spec: Arc::clone(spec) })
        },
    )
}

struct TableQuery {
    session: Session,
    mapping: Mapping,
    /// The query for one key, after `SELECT` and the key's index.
    select: String,
    spec: Arc<LookupSpec>,
}

impl TableQuery {
    /// The rows of `keys`, each after the index of its key.
    fn rows(&mut self, keys: &[ArrayRef]) -> Result<Vec<Row>> {
        let Mapping { columns, schema, key, .. } = &self.mapping;
        let of_column = |(&index, values)| parameters(values, schema.field(index), &columns[index], DIGITS);
        let keys = key.iter().zip(keys).map(of_column).collect::<Result<Vec<_>>>()?;
        // filled up with NULL, so that few statements are prepared
        let count = keys[0].len().next_power_of_two();
        let of_key = |key: usize| keys.iter().map(move |values| values.get(key).cloned().unwrap_or(Value::NULL));
        let selects: Vec<String> = (0..count).map(|key| format!("SELECT {key}{}", self.select)).collect();
        self.session.query(&selects.join(" UNION ALL "), (0..count).flat_map(of_key).collect::<Vec<_>>())
    }
}

impl Query for TableQuery {
    fn place(&self) -> &str {
        &self.session.place
    }

    fn mapping(&self) -> &Mapping {
        &self.mapping
    }

    fn fetch(&mut self, keys: &[ArrayRef], found: &mut FoundRows) -> Result<()> {
        let with_key = |row: Row| match row.get_opt::<u32, _>(0) {
            Some(Ok(key)) => Ok((key, row)),
            _ => Err(Error::internal("a row that was found has no key")),
        };
        let mut rows = self.rows(keys)?.into_iter().map(with_key).collect::<Result<Vec<_>>>()?;
        rows.sort_by_key(|(key, _)| *key);
        for (key, row) in rows {
            found.add(key, |out, place| {
                let local = self.spec.schema.field(self.spec.values[place]).data_type();
                values::write(out, &row[place + 1], row.columns_ref()[place + 1].column_type(), local);
            });
        }
        Ok(())
    }

    fn check_keys(&mut self, keys: &[ArrayRef]) -> Result<()> {
        match self.rows(keys) {
            Err(error) if code(&error).is_some_and(|code| FOREIGN_CHARACTERS.contains(&code)) => Err(error),
            // the next query meets any other error again
            _ => Ok(()),
        }
    }
}
