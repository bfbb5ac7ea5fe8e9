//! MySQL's side of a [comparison](crate::comparison).

use super::TABLE_NAME;
use super::catalog::{LogFiles, quoted};
use super::server::{Server, error_of};
use super::session::{SETTINGS, classify};
use crate::cdc::{CHANGES, Cursor, field};
use crate::comparison::{Column, Database, Dialect, Literal, LogPosition, Row, Table, find_column};
use arrow::datatypes::DataType;
use highwater_connector::catalog::CatalogColumn;
use highwater_connector::{Options, SplitStart};
use highwater_core::error::Result;
use mysql::prelude::Queryable;
use mysql::{Conn, Value};
use std::rc::Rc;

const DIALECT: Dialect = Dialect { digest, quote, row_version: "NULL", compares_rows: false, values: "VALUES" };

/// Name, type and collation of the columns of the table whose name follows.
const COLUMNS: &str = "\
SELECT column_name, data_type, collation_name FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name =";

/// Connects to the database that `options` name.
pub(crate) fn connect(options: &Options) -> Result<Box<dyn Database>> {
    let server = Server::read(options)?;
    let place = server.display()?;
    let mut conn = server.connect().map_err(|error| error.within(place))?;
    SETTINGS.iter().try_for_each(|statement| conn.query_drop(statement)).map_err(error_of)?;
    Ok(Box::new(Compared(conn)))
}

struct Compared(Conn);

impl Database for Compared {
    fn for_each_row(&mut self, statements: &str, on_row: &mut dyn FnMut(Row) -> Result<()>) -> Result<()> {
        let mut results = self.0.query_iter(statements).map_err(classify)?;
        while let Some(rows) = results.iter() {
            for row in rows {
                let row = row.map_err(classify)?;
                let text = |column: usize| match &row[column] {
                    Value::Bytes(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
                    _ => None,
                };
                on_row((0..row.len()).map(text).collect())?;
            }
        }
        Ok(())
    }

    fn describe(&mut self, options: &Options, wanted: &[CatalogColumn]) -> Result<Table> {
        let name = options.required(&TABLE_NAME)?;
        let described = self.rows(&format!("{COLUMNS} {}", quote(name)))?;
        let columns = wanted.iter().map(|wanted| Ok(column(find_column(&described, wanted)?, &wanted.data_type)));
        Ok(Table {
            dialect: &DIALECT,
            name: quoted(name),
            rows: quoted(name),
            columns: columns.collect::<Result<_>>()?,
        })
    }

    fn log_end(&mut self) -> Result<LogPosition> {
        let log = LogFiles::list(&mut self.0)?;
        let end = log.end()?;
        Ok(Rc::new(move |split: &SplitStart| {
            split.name.starts_with(CHANGES)
                && field::<String>(split, "server").is_ok_and(|server| server == log.server)
                && Cursor::of(split).is_ok_and(|cursor| cursor.offset >= end)
        }))
    }
}

/// A column that the pipeline reads or writes as `data_type`.
fn column([name, base, collation]: [String; 3], data_type: &DataType) -> Column {
    let name = quoted(&name);
    let is_text = *data_type == DataType::Utf8;
    let time = |text: String| (if is_text { format!("replace({text}, '.000000', '')") } else { text }, Literal::Quoted);
    let (text, literal) = match base.as_str() {
        // a result beyond max_allowed_packet is NULL, which a repair must not write
        _ if *data_type == DataType::Binary => (
            format!("if({name} IS NULL, NULL, coalesce(lower(hex({name})), 'larger than max_allowed_packet'))"),
            Literal::Enclosed("x", String::new()),
        ),
        "float" | "double" if !is_text => (format!("{name} + 0e0"), Literal::Number),
        // the addition removes the zeros of ZEROFILL
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "year" | "bit" => {
            (format!("{name} + 0"), Literal::Number)
        }
        // the zero date is copied as NULL
        "date" => (format!("nullif(CAST({name} AS CHAR), '0000-00-00')"), Literal::Quoted),
        "datetime" | "timestamp" => {
            time(format!("nullif(date_format({name}, '%Y-%m-%d %H:%i:%s.%f'), '0000-00-00 00:00:00.000000')"))
        }
        "time" => time(format!("time_format({name}, '%H:%i:%s.%f')")),
        _ => (name.clone(), Literal::Quoted),
    };
    let text = format!("CAST({text} AS CHAR)");
    // these are sorted by their numbers, but compared by their labels
    let sorted_by = if matches!(base.as_str(), "enum" | "set") { text.clone() } else { name.clone() };
    let order = if collation.is_empty() && !is_text { String::new() } else { format!("mysql {base} {collation}") };
    Column { name, text, sorted_by, order, base, literal }
}

fn quote(text: &str) -> String {
    Value::from(text).as_sql(false)
}

fn digest(texts: &[&str]) -> String {
    let parts =
        Vec::from_iter(texts.iter().map(|text| format!("coalesce(concat('v', replace({text}, '|', '||')), 'n')")));
    format!("CAST(conv(left(sha2(concat_ws('|,', {}), 256), 15), 16, 10) AS UNSIGNED)", parts.join(", "))
}
