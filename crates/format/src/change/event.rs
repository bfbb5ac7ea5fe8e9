//! The hidden column that describes each change of a database's table.
//!
//! An added row has the description of its change, and so has the row of a DELETE. Any other retraction has the description that its row was
//! added with. It is either the old row of the update that follows it, or a row that a TRUNCATE or a new snapshot has removed.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, Schema};

/// The name of the column.
pub const EVENT: &str = "__event";

/// The fields of the column that name the table. They follow `op` and `ts_ms`, and are copied into `source`.
pub const NAMES: [&str; 4] = ["connector", "db", "schema", "table"];

/// The kind of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// A row of a snapshot.
    Read,
    /// An INSERT.
    Create,
    /// An UPDATE.
    Update,
    /// A DELETE.
    Delete,
}

impl Operation {
    /// The kind of a logged change that `retracts` a row, `adds` one, or both.
    pub fn of(retracts: bool, adds: bool) -> Self {
        match (retracts, adds) {
            (true, true) => Operation::Update,
            (true, false) => Operation::Delete,
            (false, _) => Operation::Create,
        }
    }

    /// Debezium's value of `op`.
    pub fn code(self) -> &'static str {
        match self {
            Operation::Read => "r",
            Operation::Create => "c",
            Operation::Update => "u",
            Operation::Delete => "d",
        }
    }

    /// True if `row` of the column `events` describes a change of this kind.
    pub fn is_at(self, events: &ArrayRef, row: usize) -> bool {
        events.is_valid(row) && events.as_struct().column(0).as_string::<i32>().value(row) == self.code()
    }
}

pub(crate) fn text_field(name: &str) -> Field {
    Field::new(name, DataType::Utf8, true)
}

pub(crate) fn time_field() -> Field {
    Field::new("ts_ms", DataType::Int64, true)
}

/// The column [`EVENT`]. It is NULL in rows that were kept before the table had it.
pub fn event_field() -> Field {
    let fields = [text_field("op"), time_field()].into_iter().chain(NAMES.map(text_field));
    Field::new(EVENT, DataType::Struct(fields.collect()), true)
}

/// The index of that column in `schema`.
pub fn event_column(schema: &Schema) -> Option<usize> {
    schema.fields().iter().position(|field| field.name() == EVENT && field.data_type() == event_field().data_type())
}
