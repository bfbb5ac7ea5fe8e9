//! PostgreSQL's side of a [comparison](crate::comparison).

use super::TABLE_NAME;
use super::server::Server;
use super::slot::LOG_END;
use super::target::{TableName, quoted};
use super::wire::{Purpose, Wire, malformed};
use crate::cdc::{CHANGES, Cursor};
use crate::comparison::{Column, Database, Dialect, Literal, LogPosition, Row, Table, find_column};
use arrow::datatypes::DataType;
use highwater_connector::catalog::CatalogColumn;
use highwater_connector::{Options, SplitStart};
use highwater_core::error::{Error, Result};
use postgres_protocol::escape::escape_literal;
use std::rc::Rc;
use tokio_postgres::types::PgLsn;

const DIALECT: Dialect = Dialect {
    digest,
    quote: escape_literal,
    row_version: "xmin",
    compares_rows: true,
    values: "OVERRIDING SYSTEM VALUE VALUES",
};

/// A row that a policy hides must not be taken for a deleted one. A repair that hangs must not keep its locks.
const SETTINGS: &str = "SET row_security TO off; SET jit TO off; SET idle_in_transaction_session_timeout TO '1min'";

/// Name, type and collation of the columns of the table whose oid follows, and the kind of that table.
const COLUMNS: &str = "\
SELECT a.attname, format_type(CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.oid END, -1), \
  CASE o.collname WHEN 'default' THEN concat(d.datcollate, to_jsonb(d) ->> 'datlocprovider') ELSE o.collname::text END, c.relkind \
FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid JOIN pg_type t ON t.oid = a.atttypid \
JOIN pg_database d ON d.datname = current_database() LEFT JOIN pg_collation o ON o.oid = a.attcollation \
WHERE a.attnum > 0 AND NOT a.attisdropped AND c.oid =";

/// Connects to the database that `options` name.
pub(crate) fn connect(options: &Options) -> Result<Box<dyn Database>> {
    let address = Server::read(options)?.address()?;
    let mut wire = Wire::connect(&address, Purpose::Transactions).map_err(|error| error.within(address.display()))?;
    // A default for later transactions has no effect on the one in which it is set.
    let isolation = if wire.is_pooled() { "transaction_isolation" } else { "default_transaction_isolation" };
    wire.set(&format!("{SETTINGS}; SET {isolation} TO 'read committed'"))?;
    Ok(Box::new(Compared(wire)))
}

struct Compared(Wire);

impl Database for Compared {
    fn for_each_row(&mut self, statements: &str, on_row: &mut dyn FnMut(Row) -> Result<()>) -> Result<()> {
        if statements.contains('\0') {
            return Err(Error::data("a text has a NUL character, which PostgreSQL cannot store"));
        }
        self.0.start(statements)?;
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        while let Some(row) = self.0.await_row()? {
            on_row(row.into_iter().map(|value| value.map(text)).collect())?;
        }
        Ok(())
    }

    fn describe(&mut self, options: &Options, wanted: &[CatalogColumn]) -> Result<Table> {
        let name = TableName::read(options, &TABLE_NAME)?.sql();
        let oid = format!("to_regclass({})", escape_literal(&name));
        let described = self.rows(&format!("{COLUMNS} {oid}"))?;
        let columns = wanted.iter().map(|wanted| Ok(column(find_column(&described, wanted)?, &wanted.data_type)));
        let columns = columns.collect::<Result<_>>()?;
        let is_partitioned = described.iter().any(|row| row[3].as_deref() == Some("p"));
        let rows = if is_partitioned { name.clone() } else { format!("ONLY {name}") };
        Ok(Table { dialect: &DIALECT, name, rows, columns })
    }

    fn log_end(&mut self) -> Result<LogPosition> {
        let [end] = self.0.query(LOG_END)?;
        let end = u64::from(end.parse::<PgLsn>().map_err(|_| malformed())?);
        Ok(Rc::new(move |split: &SplitStart| {
            split.name.starts_with(CHANGES) && Cursor::of(split).is_ok_and(|cursor| cursor.offset >= end)
        }))
    }
}

/// A column that the pipeline reads or writes as `data_type`.
fn column([name, base, collation]: [String; 3], data_type: &DataType) -> Column {
    let name = quoted(&name);
    let text = match (data_type, base.as_str()) {
        (DataType::Utf8, "boolean") | (_, "bpchar" | "text" | "character varying") => format!("{name}::text"),
        (_, "boolean") => format!("{name}::int::text"),
        (DataType::Binary, _) => format!("encode({name}, 'hex')"),
        (DataType::Float32 | DataType::Float64, _) => format!("{name}::float8::text"),
        (DataType::Timestamp(..), _) => format!("coalesce(to_char({name}, 'YYYY-MM-DD HH24:MI:SS.US'), {name}::text)"),
        (DataType::Time64(_), _) => format!("to_char({name}, 'HH24:MI:SS.US')"),
        (DataType::List(_), "bpchar[]") => format!("to_jsonb({name}::text[])::text"),
        (DataType::List(_), _) => format!("to_jsonb({name})::text"),
        // the cast of some types, such as inet, gives another text than the log has
        (DataType::Utf8, _) => format!("CASE num_nulls({name}) WHEN 0 THEN format('%s', {name}) END"),
        _ => format!("{name}::text"),
    };
    let literal = match data_type {
        DataType::Binary => Literal::Enclosed("decode(", ", 'hex')".to_owned()),
        DataType::List(_) if base.ends_with("[]") => {
            Literal::Enclosed("ARRAY(SELECT jsonb_array_elements_text(", format!("))::{base}"))
        }
        // a quoted number would be refused if it is too large for the column, as a key of a wider copy can be
        integer if integer.is_integer() && collation.is_empty() && base != "boolean" => Literal::Number,
        _ => Literal::Quoted,
    };
    let has_natural_order = collation.is_empty() && *data_type != DataType::Utf8 && !data_type.is_nested();
    let order = if has_natural_order { String::new() } else { format!("postgres {base} {collation}") };
    Column { sorted_by: name.clone(), name, text, order, base, literal }
}

fn digest(texts: &[&str]) -> String {
    let parts = Vec::from_iter(texts.iter().map(|text| format!("'v' || replace(({text}) COLLATE \"C\", '|', '||')")));
    let bytes = format!("convert_to(array_to_string(ARRAY[{}], '|,', 'n'), 'UTF8')", parts.join(", "));
    format!("('x' || left(encode(sha256({bytes}), 'hex'), 15))::bit(60)::bigint")
}
