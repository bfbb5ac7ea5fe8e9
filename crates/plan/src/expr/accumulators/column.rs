//! The contract of the state of one aggregate call.

use arrow::array::{Array, ArrayRef, BooleanArray};
use arrow::buffer::NullBuffer;
use highwater_core::error::Result;

/// The states of one call, by group number.
///
/// Row r of an input belongs to group `numbers[r]`, and `groups` is the number of groups, including new ones. A method that takes `numbers`
/// costs in proportion to them and to their states, however many other groups there are.
pub trait StateColumn: Send {
    /// Adds the rows of `arguments` that pass `filter`.
    fn update(
        &mut self,
        arguments: &[ArrayRef],
        filter: Option<&BooleanArray>,
        numbers: &[usize],
        groups: usize,
    ) -> Result<()>;

    /// Adds partial results.
    fn merge(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()>;

    /// Sets the states of groups. Their results are then exactly those of the groups that the states were read from, which retractions
    /// after a restore rely on.
    fn replace(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()>;

    /// Drops the states of existing groups.
    fn clear(&mut self, numbers: &[usize]) -> Result<()>;

    /// Reads partial results.
    fn states(&mut self, numbers: &[usize]) -> Result<Vec<ArrayRef>>;

    /// Reads results.
    fn results(&mut self, numbers: &[usize]) -> Result<ArrayRef>;

    /// Takes the partial results of all groups, in order, and leaves no groups.
    fn take_states(&mut self) -> Result<Vec<ArrayRef>>;

    /// Takes the results of all groups, in order, and leaves no groups.
    fn take_results(&mut self) -> Result<ArrayRef>;

    /// True if merging a value twice is the same as merging it once.
    fn is_idempotent(&self) -> bool {
        false
    }

    /// Partial results of the groups that have `changed` since the last call. An idempotent column keeps their states, and may leave
    /// out values that it had at that call. Any other column drops them.
    fn take_increments(&mut self, changed: &[usize]) -> Result<Vec<ArrayRef>> {
        let states = self.states(changed)?;
        if !self.is_idempotent() {
            self.clear(changed)?;
        }
        Ok(states)
    }

    /// Converts each of `rows` rows to a partial result of its own.
    fn states_of_rows(
        &self,
        arguments: &[ArrayRef],
        filter: Option<&BooleanArray>,
        rows: usize,
    ) -> Result<Vec<ArrayRef>>;

    /// Memory in use, in bytes.
    fn bytes(&self) -> usize;
}

/// The rows that pass `filter` and have no NULL in `arguments`, as the valid ones of a mask. None if these are all rows.
pub fn selected_rows(arguments: &[ArrayRef], filter: Option<&BooleanArray>) -> Option<NullBuffer> {
    let passed = filter.and_then(|filter| NullBuffer::union(Some(&filter.values().clone().into()), filter.nulls()));
    let intersect = |rows: Option<NullBuffer>, argument: &ArrayRef| {
        NullBuffer::union(rows.as_ref(), argument.logical_nulls().as_ref())
    };
    arguments.iter().fold(passed, intersect).filter(|rows| rows.null_count() > 0)
}

/// Appends default values until there is one for each of `groups` groups.
pub fn grow<T: Clone + Default>(values: &mut Vec<T>, groups: usize) {
    values.resize(values.len().max(groups), T::default());
}
