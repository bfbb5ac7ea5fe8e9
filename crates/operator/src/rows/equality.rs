//! Compares rows in columns without encoding them.

use arrow::array::{ArrayRef, DynComparator, make_comparator};
use arrow::compute::SortOptions;
use highwater_core::batch::from_arrow;
use highwater_core::error::Result;

/// Tells whether a row of some columns equals a row of others. As in the row encoding, NULL equals NULL, and floats are compared by bits.
pub struct RowEquality(Vec<DynComparator>);

impl RowEquality {
    /// Compares each of the `left` columns with the `right` one at its index.
    pub fn new(left: &[ArrayRef], right: &[ArrayRef]) -> Result<Self> {
        let comparators = left.iter().zip(right).map(|(left, right)| {
            make_comparator(left.as_ref(), right.as_ref(), SortOptions::default()).map_err(from_arrow)
        });
        comparators.collect::<Result<_>>().map(RowEquality)
    }

    pub fn are_equal(&self, left: u32, right: u32) -> bool {
        self.0.iter().all(|compare| compare(left as usize, right as usize).is_eq())
    }
}
