//! The SQL by which a table is compared with a table of another database, which may be of another kind.
//!
//! Each server turns a value into the same text, and computes checksums of these texts. Where two servers may spell one value differently,
//! as `1e+20` and `1e20`, the checksums differ, and the values are [normalized](Spelling) and compared here.
#![cfg_attr(not(all(feature = "mysql", feature = "postgres")), allow(dead_code))]

mod spelling;

pub use spelling::Spelling;

use highwater_connector::catalog::CatalogColumn;
use highwater_connector::{Options, SplitStart};
use highwater_core::error::{Error, Result};
use highwater_format::declared::same_name;

/// Values as texts; none is NULL.
pub type Row = Vec<Option<String>>;

/// The values of a primary key.
pub type Key = Vec<String>;

/// Tells whether a source's split has read a database's log up to some position.
pub type LogPosition = std::rc::Rc<dyn Fn(&SplitStart) -> bool>;

/// A connection. It must be dropped after an error.
pub trait Database {
    /// Runs `statements`, and passes their rows on as they arrive.
    fn for_each_row(&mut self, statements: &str, on_row: &mut dyn FnMut(Row) -> Result<()>) -> Result<()>;
    /// The table that `options` name, with the `wanted` columns in their order.
    fn describe(&mut self, options: &Options, wanted: &[CatalogColumn]) -> Result<Table>;
    /// The present end of the log.
    fn log_end(&mut self) -> Result<LogPosition>;

    /// Runs `statements`, and returns all their rows.
    fn rows(&mut self, statements: &str) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        self.for_each_row(statements, &mut |row| {
            rows.push(row);
            Ok(())
        })?;
        Ok(rows)
    }
}

/// The differences between the kinds of databases.
pub struct Dialect {
    /// An expression for the first 60 bits of the SHA-256 of some texts, as a number. The texts are joined by `|,`. Each begins with `v` and
    /// has its `|` doubled, and NULL is `n`.
    pub digest: fn(&[&str]) -> String,
    /// Quotes a text.
    pub quote: fn(&str) -> String,
    /// The SQL expression for a row's MVCC version, such as `xmin`. It is `NULL` if the server exposes none.
    pub row_version: &'static str,
    /// True if `(a, b) > (1, 2)` uses an index.
    pub compares_rows: bool,
    /// The words of an INSERT before its rows.
    pub values: &'static str,
}

/// A table on one server.
pub struct Table {
    pub dialect: &'static Dialect,
    /// Its name in SQL.
    pub name: String,
    /// What follows FROM to read its mirrored rows.
    pub rows: String,
    pub columns: Vec<Column>,
}

/// A column of a [`Table`].
pub struct Column {
    /// Its name in SQL.
    pub name: String,
    /// An expression for the text of its value.
    pub text: String,
    /// The expression by which rows are sorted and ranges are selected.
    pub sorted_by: String,
    /// Equal for columns whose values are sorted alike.
    pub order: String,
    /// The server's type, without length and digits.
    pub base: String,
    pub literal: Literal,
}

/// The way from the text of a value back to SQL.
pub enum Literal {
    Quoted,
    Number,
    /// Quoted, between a prefix and a suffix.
    Enclosed(&'static str, String),
}

/// The row of `described` whose first value is the name of `column`, with empty texts for NULL.
pub fn find_column<const N: usize>(described: &[Row], column: &CatalogColumn) -> Result<[String; N]> {
    if described.is_empty() {
        return Err(Error::invalid("there is no such table, or this user may not see it"));
    }
    let exact = described.iter().find(|row| row[0].as_ref() == Some(&column.name));
    let is_similar = |row: &&Row| row[0].as_ref().is_some_and(|name| same_name(name, &column.name));
    let row = exact.or_else(|| described.iter().find(is_similar));
    let row = row.ok_or_else(|| Error::invalid(format!("there is no column \"{}\"", column.name)))?;
    Ok(std::array::from_fn(|index| row[index].clone().unwrap_or_default()))
}

impl Table {
    /// A query for `values` of the rows that meet `condition`.
    pub fn select(&self, values: &[&str], condition: &str) -> String {
        // without an alias, ORDER BY would sort by the text of a column
        let values = values.iter().enumerate().map(|(index, value)| format!("{value} AS highwater_{index}"));
        format!("SELECT {} FROM {} WHERE {condition}", Vec::from_iter(values).join(", "), self.rows)
    }

    /// The expressions for the texts of `columns`.
    pub fn texts(&self, columns: impl IntoIterator<Item = usize>) -> Vec<&str> {
        columns.into_iter().map(|column| self.columns[column].text.as_str()).collect()
    }

    /// The `value` of `column` in SQL.
    pub fn literal(&self, column: usize, value: Option<&str>) -> String {
        let Some(value) = value else { return "NULL".to_owned() };
        match &self.columns[column].literal {
            Literal::Number if value.parse().is_ok_and(f64::is_finite) => value.to_owned(),
            Literal::Number | Literal::Quoted => (self.dialect.quote)(value),
            Literal::Enclosed(prefix, suffix) => format!("{prefix}{}{suffix}", (self.dialect.quote)(value)),
        }
    }

    fn key_literals(&self, key: &Key) -> Vec<String> {
        key.iter().enumerate().map(|(column, value)| self.literal(column, Some(value))).collect()
    }

    /// The first `count` columns, for ORDER BY.
    pub fn order_by(&self, count: usize) -> String {
        Vec::from_iter(self.columns[..count].iter().map(|column| column.sorted_by.as_str())).join(", ")
    }

    /// The condition that the first columns have one of `keys`.
    pub fn has_keys(&self, keys: &[Key]) -> String {
        let Some(first) = keys.first() else { return "false".to_owned() };
        let columns = Vec::from_iter(self.columns[..first.len()].iter().map(|column| column.name.as_str()));
        let keys = Vec::from_iter(keys.iter().map(|key| format!("({})", self.key_literals(key).join(", "))));
        format!("({}) IN ({})", columns.join(", "), keys.join(", "))
    }

    /// The condition that the first columns are above `after` and at most `until`.
    pub fn in_range(&self, after: Option<&Key>, until: Option<&Key>) -> String {
        format!("{} AND {}", self.bound(after, ">", ">"), self.bound(until, "<", "<="))
    }

    fn bound(&self, key: Option<&Key>, strict: &str, operator: &str) -> String {
        let Some(key) = key else { return "true".to_owned() };
        let values = self.key_literals(key);
        if self.dialect.compares_rows {
            return format!("({}) {operator} ({})", self.order_by(key.len()), values.join(", "));
        }
        let mut condition = (strict != operator).to_string();
        for (Column { sorted_by, .. }, value) in self.columns.iter().zip(&values).rev() {
            condition = format!("({sorted_by} {strict} {value} OR {sorted_by} = {value} AND {condition})");
        }
        condition
    }
}
