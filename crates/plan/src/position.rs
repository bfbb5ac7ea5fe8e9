//! The position of a row: its place in the order in which its source was read.
//!
//! Positions are compared and never shown. A replay of recorded epochs gives rows the same order.

use arrow::array::{ArrayRef, AsArray, Decimal128Array};
use arrow::datatypes::{DataType, Decimal128Type, Field, FieldRef};
use highwater_core::time::{Epoch, Micros};
use std::sync::Arc;

const COLUMN: &str = "__position";
const PRECISION: u8 = 38;

/// Bits of the two lower parts. The epoch has the 42 that a DECIMAL of [`PRECISION`] digits has left.
const SPLIT_BITS: u32 = 32;
const INDEX_BITS: u32 = 52;

/// A row's epoch, the number of its split and its index in that split, compared in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(i128);

impl Position {
    /// That of rows which were stored without one. They count as the oldest.
    pub const UNKNOWN: Position = Position(0);

    /// The position of row `index` of `split` in `epoch`.
    pub fn new(epoch: Epoch, split: u32, index: u64) -> Self {
        let packed = (i128::from(epoch) << SPLIT_BITS | i128::from(split)) << INDEX_BITS | i128::from(index);
        Position(Position::UNKNOWN.0 + 1 + packed)
    }

    /// `positions` with each split before its epoch. They then order rows by split and within it, however fast each was read.
    pub fn in_input_order(positions: &ArrayRef) -> ArrayRef {
        const EPOCH_BITS: u32 = 42;
        let reordered = positions.as_primitive::<Decimal128Type>().unary::<_, Decimal128Type>(|position| {
            let packed = (position - 1).max(0);
            let (index, split) = (packed & ((1 << INDEX_BITS) - 1), (packed >> INDEX_BITS) & ((1 << SPLIT_BITS) - 1));
            let epoch = packed >> (INDEX_BITS + SPLIT_BITS);
            position.min(1) + ((split << EPOCH_BITS | epoch) << INDEX_BITS | index)
        });
        Arc::new(reordered.with_data_type(DataType::Decimal128(PRECISION, 0)))
    }

    /// The positions of rows that are sorted by event time, in runs of equal `times`.
    pub fn of_peers<'a>(times: impl Iterator<Item = &'a [Micros]>) -> ArrayRef {
        let positions =
            times.flat_map(|peers| (0..).zip(peers).map(|(index, time)| (i128::from(*time) << INDEX_BITS) + index));
        Arc::new(Decimal128Array::from_iter_values(positions).with_data_type(DataType::Decimal128(PRECISION, 0)))
    }

    /// The hidden column that holds positions.
    pub fn field() -> FieldRef {
        Arc::new(Field::new(COLUMN, DataType::Decimal128(PRECISION, 0), false))
    }

    /// The hidden column that holds the [stable positions](crate::StablePosition) for writing `table`.
    pub fn stable_field(table: &str) -> FieldRef {
        Arc::new(Field::clone(&Position::field()).with_name(format!("{COLUMN} for {table}")).with_nullable(true))
    }

    /// True if `name` is that of one of these hidden columns.
    pub fn is_column(name: &str) -> bool {
        name.split(' ').next() == Some(COLUMN)
    }

    /// True if `kind` is the type of these columns, which they keep under other names.
    pub fn is_type(kind: &DataType) -> bool {
        *kind == DataType::Decimal128(PRECISION, 0)
    }

    /// The position in `row` of a `column` of positions.
    pub fn at(column: &ArrayRef, row: usize) -> Self {
        Position(column.as_primitive::<Decimal128Type>().value(row))
    }

    /// The positions of `rows` of a batch whose first row has this one.
    pub fn column(self, rows: impl Iterator<Item = usize>) -> ArrayRef {
        let positions = Decimal128Array::from_iter_values(rows.map(|row| self.0 + row as i128));
        Arc::new(positions.with_data_type(DataType::Decimal128(PRECISION, 0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epochs_decide_before_splits_and_splits_before_indexes() {
        assert!(Position::UNKNOWN < Position::new(0, 0, 0));
        let last_index = (1 << INDEX_BITS) - 1;
        assert!(Position::new(0, 0, last_index) < Position::new(0, 1, 0));
        assert!(Position::new(0, u32::MAX, last_index) < Position::new(1, 0, 0));
        assert!(Position::new((1 << 42) - 1, u32::MAX, last_index).0 < 10_i128.pow(PRECISION.into()));
    }
}
