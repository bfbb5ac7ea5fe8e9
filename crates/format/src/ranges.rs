//! Ranges of integers, dates and timestamps, by which a reader skips the parts of a file that no query needs.

use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::compute::{max, min};
use arrow::datatypes::{DataType, Date32Type, FieldRef, Int32Type, Int64Type, TimeUnit, TimestampMicrosecondType};
use std::sync::Arc;

/// Columns of a table, each with its needed values. A row with another value or NULL in one of them is not needed.
pub type ColumnRanges = Arc<[(FieldRef, ValueRange)]>;

/// The values from `min` to `max`, both included. It is empty if `min` is the greater one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValueRange {
    /// The least value.
    pub min: i64,
    /// The greatest value.
    pub max: i64,
}

impl ValueRange {
    /// No restriction. This is the only range that includes NULL.
    pub const ALL: Self = ValueRange { min: i64::MIN, max: i64::MAX };
    /// The empty range.
    pub const NONE: Self = ValueRange { min: i64::MAX, max: i64::MIN };

    /// The range of the values in `column`, without NULL; [`ValueRange::ALL`] unless [`integers_of`] supports its type.
    pub fn of(column: &ArrayRef) -> Self {
        let Some(values) = integers_of(column) else { return Self::ALL };
        min(&values).zip(max(&values)).map_or(Self::NONE, |(min, max)| ValueRange { min, max })
    }

    /// True if it has no values.
    pub fn is_empty(self) -> bool {
        self.min > self.max
    }

    /// The values that are in both ranges.
    pub fn intersect(self, other: Self) -> Self {
        ValueRange { min: self.min.max(other.min), max: self.max.min(other.max) }
    }

    /// A range that includes both.
    pub fn cover(self, other: Self) -> Self {
        ValueRange { min: self.min.min(other.min), max: self.max.max(other.max) }
    }
}

/// The numbers that represent a column of INT, BIGINT, DATE or TIMESTAMP. None for other types.
pub fn integers_of(column: &ArrayRef) -> Option<Int64Array> {
    Some(match column.data_type() {
        DataType::Int64 => column.as_primitive::<Int64Type>().clone(),
        DataType::Int32 => column.as_primitive::<Int32Type>().unary(i64::from),
        DataType::Date32 => column.as_primitive::<Date32Type>().unary(i64::from),
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            column.as_primitive::<TimestampMicrosecondType>().reinterpret_cast()
        }
        _ => return None,
    })
}
