//! A planned query that can run again, also with other constants for its keys.

use super::ViewQuery;
use crate::expr::AllowedValues;
use arrow::array::{ArrayRef, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use std::ops::Range;

/// The plan of all queries that differ from `sql` only in the constants of `keys`.
pub struct PreparedQuery {
    /// The text that was planned.
    pub sql: String,
    /// The plan. It does not test `keys`: its source must give it only the rows that have them.
    pub query: ViewQuery,
    /// In the order of the text. If there are any, the query reads one view, once.
    pub keys: Vec<KeyConstant>,
    /// False if the plan is too large to be cached.
    pub is_small: bool,
}

/// The constant in a condition `column = constant` that every row of a query must meet.
pub struct KeyConstant {
    /// Its bytes in the text, without quotes.
    pub range: Range<usize>,
    /// The index of the column in the view.
    pub column: usize,
    /// The type of the column: an integer or a string.
    pub data_type: DataType,
    /// The type to which the text casts the constant, or that of the column.
    pub written_type: DataType,
}

impl KeyConstant {
    /// Reads the constant with which `text` begins, and returns it with its length in bytes. Signs, escapes and values that are out of
    /// range are left to the planner.
    pub fn read(&self, text: &str) -> Option<(ArrayRef, usize)> {
        let is_end = |c: char| {
            if self.data_type.is_integer() { !c.is_ascii_digit() } else { c == '\'' || c == '\\' || c.is_control() }
        };
        let length = text.find(is_end).unwrap_or(text.len());
        let written = cast(&StringArray::from(vec![&text[..length]]), &self.written_type).ok()?;
        let value = cast(&written, &self.data_type).ok()?;
        (value.null_count() == 0).then_some((value, length))
    }
}

impl PreparedQuery {
    /// The values that `sql` has for the keys, by column. `None` if this is not its plan.
    pub fn bind(&self, mut sql: &str) -> Option<AllowedValues> {
        let mut values = AllowedValues::new();
        let mut compared = 0;
        for key in &self.keys {
            sql = sql.strip_prefix(&self.sql[compared..key.range.start])?;
            let (value, length) = key.read(sql)?;
            values.insert(key.column, value);
            sql = &sql[length..];
            compared = key.range.end;
        }
        (sql == &self.sql[compared..]).then_some(values)
    }
}
