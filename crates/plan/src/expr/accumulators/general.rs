//! The state of any call, on top of DataFusion's accumulator for it.
//!
//! Such an accumulator gives up its groups only all at once. So it holds just the *active* groups, which have been added to since one of
//! them was last read. A read moves their partial results to [`Segments`], and a group's next row loads its partial result again. A
//! column that is only read at its end, like that of a window, never does either.
//!
//! Loading copies a partial result. A long one, such as that of `array_agg`, is set aside as a *fragment* instead. A group's fragments are
//! merged when it is read, and when their length has doubled, which removes the values that DISTINCT has in several of them.

use super::column::StateColumn;
use super::sorted_lists::SortedLists;
use crate::expr::from_datafusion;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, new_empty_array};
use arrow::compute::concat;
use arrow::datatypes::DataType;
use datafusion_expr::{EmitTo, GroupsAccumulator};
use datafusion_physical_expr::GroupsAccumulatorAdapter;
use datafusion_physical_expr::aggregate::AggregateFunctionExpr;
use highwater_core::batch::{column_bytes, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::state::segments::Segments;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The least [`length`] of a fragment.
const FRAGMENT_LENGTH_MIN: usize = 128;

/// The place of a group that is not active.
const INACTIVE: u32 = u32::MAX;

/// The states of a call that has no specialized column.
pub struct General {
    function: Arc<AggregateFunctionExpr>,
    state_types: Vec<DataType>,
    accumulator: Box<dyn GroupsAccumulator>,
    /// True if `accumulator` has had input rows. DataFusion never merges partial results into a group after those.
    has_rows: bool,
    /// The active groups, by their places in `accumulator`.
    active: Vec<usize>,
    /// By group: its place in `accumulator`.
    places: Vec<u32>,
    /// By group: its partial result, without its fragments. That of an active group is obsolete.
    stored: Segments,
    /// By group: its fragments, oldest first.
    fragments: BTreeMap<usize, Vec<Fragment>>,
    fragment_bytes: usize,
}

/// A partial result, as columns of one row.
struct Fragment {
    states: Vec<ArrayRef>,
    /// The total [`length`] of the group's fragments, up to and including this one.
    cumulative_length: usize,
}

impl General {
    /// Makes the column of `function`, whose partial results have the types `state_types`.
    pub fn new(function: Arc<AggregateFunctionExpr>, state_types: Vec<DataType>) -> Result<Self> {
        Ok(General {
            accumulator: accumulator(&function)?,
            function,
            state_types,
            has_rows: false,
            active: Vec::new(),
            places: Vec::new(),
            stored: Segments::default(),
            fragments: BTreeMap::new(),
            fragment_bytes: 0,
        })
    }

    /// Makes the groups `numbers` active, and returns their places.
    fn activate(&mut self, numbers: &[usize], groups: usize) -> Result<Vec<usize>> {
        self.places.resize(self.places.len().max(groups), INACTIVE);
        if !self.stored.is_empty() {
            self.load(numbers)?;
        }
        Ok(numbers.iter().map(|number| self.place_of(*number)).collect())
    }

    /// Places are assigned as groups come, because accumulators assume that a place that is new in a call has a row in that call.
    fn place_of(&mut self, number: usize) -> usize {
        if self.places[number] == INACTIVE {
            self.places[number] = self.active.len() as u32;
            self.active.push(number);
        }
        self.places[number] as usize
    }

    /// Moves the stored partial results of the groups `numbers` to the accumulator, or to their fragments.
    fn load(&mut self, numbers: &[usize]) -> Result<()> {
        let is_stored = |number: &usize| self.places[*number] == INACTIVE && self.stored.contains(*number);
        let mut stored: Vec<usize> = numbers.iter().copied().filter(is_stored).collect();
        if stored.is_empty() {
            return Ok(());
        }
        stored.sort_unstable();
        stored.dedup();
        let mut states = self.stored.get(stored.iter().copied())?;
        let first = self.active.len();
        for (row, &number) in stored.iter().enumerate() {
            if length(&states, row) < FRAGMENT_LENGTH_MIN {
                self.place_of(number);
            } else {
                self.push_fragment(number, self.stored.get([number].into_iter())?)?;
            }
        }
        let places = Vec::from_iter(first..self.active.len());
        if places.is_empty() {
            return Ok(());
        }
        if places.len() < stored.len() {
            states = self.stored.get(self.active[first..].iter().copied())?;
        }
        self.accumulator.merge_batch(&states, &places, self.active.len()).map_err(from_datafusion)
    }

    /// Makes all groups inactive, and returns the accumulator that has their states.
    fn deactivate(&mut self) -> Result<Box<dyn GroupsAccumulator>> {
        std::mem::take(&mut self.active).into_iter().for_each(|number| self.places[number] = INACTIVE);
        self.has_rows = false;
        Ok(std::mem::replace(&mut self.accumulator, accumulator(&self.function)?))
    }

    /// Stores the partial results of all active groups, if one of `numbers` is active.
    fn flush(&mut self, numbers: &[usize]) -> Result<()> {
        if numbers.iter().all(|number| self.places.get(*number).is_none_or(|place| *place == INACTIVE)) {
            return Ok(());
        }
        let active = narrow(&self.active);
        let states = self.deactivate()?.state(EmitTo::All).map_err(from_datafusion)?;
        self.stored.put(active, states)
    }

    /// True if the accumulator has the whole state, which is that of the groups `numbers` in this order.
    fn holds_exactly(&self, numbers: &[usize]) -> bool {
        !numbers.is_empty() && self.stored.is_empty() && self.active == numbers
    }

    fn push_fragment(&mut self, number: usize, states: Vec<ArrayRef>) -> Result<()> {
        self.fragment_bytes += states.iter().map(column_bytes).sum::<usize>();
        let fragments = self.fragments.entry(number).or_default();
        let cumulative_length = fragments.last().map_or(0, |last| last.cumulative_length) + length(&states, 0);
        fragments.push(Fragment { states, cumulative_length });
        if fragments.len() == 1 || cumulative_length < 2 * fragments[0].cumulative_length {
            return Ok(());
        }
        let pieces = self.take_fragments(number);
        self.push_fragment(number, self.merge_pieces(&pieces, &vec![0; pieces.len()], 1)?)
    }

    fn take_fragments(&mut self, number: usize) -> Vec<Vec<ArrayRef>> {
        let fragments = self.fragments.remove(&number).unwrap_or_default();
        self.fragment_bytes -= fragments.iter().flat_map(|fragment| &fragment.states).map(column_bytes).sum::<usize>();
        fragments.into_iter().map(|fragment| fragment.states).collect()
    }

    /// Merges the fragments of the groups `numbers`, which are not active, into their stored partial results.
    fn defragment(&mut self, numbers: &[usize]) -> Result<()> {
        let mut fragmented = Vec::new();
        let mut pieces = Vec::new();
        let mut places = Vec::new();
        for &number in numbers {
            if self.fragments.contains_key(&number) {
                pieces.extend(self.take_fragments(number));
                places.resize(pieces.len(), fragmented.len());
                fragmented.push(number);
            }
        }
        if fragmented.is_empty() {
            return Ok(());
        }
        pieces.push(self.stored.get(fragmented.iter().copied())?);
        places.extend(0..fragmented.len());
        let states = self.merge_pieces(&pieces, &places, fragmented.len())?;
        self.stored.put(narrow(&fragmented), states)
    }

    /// Merges the rows of `pieces` into `groups` partial results. `places` has the partial result of each row.
    fn merge_pieces(&self, pieces: &[Vec<ArrayRef>], places: &[usize], groups: usize) -> Result<Vec<ArrayRef>> {
        let column = |column: usize| {
            concat(&Vec::from_iter(pieces.iter().map(|piece| piece[column].as_ref()))).map_err(from_arrow)
        };
        let states = (0..self.state_types.len()).map(column).collect::<Result<Vec<_>>>()?;
        let mut merged = accumulator(&self.function)?;
        merged.merge_batch(&states, places, groups).and_then(|()| merged.state(EmitTo::All)).map_err(from_datafusion)
    }

    /// Leaves nothing of the groups `numbers` outside of `stored`.
    fn discard_unstored(&mut self, numbers: &[usize]) -> Result<()> {
        if !self.fragments.is_empty() {
            numbers.iter().for_each(|number| drop(self.take_fragments(*number)));
        }
        self.flush(numbers)
    }

    /// Removes all groups, after they have been read.
    fn reset(&mut self) {
        self.places = Vec::new();
        self.stored = Segments::default();
    }
}

impl StateColumn for General {
    fn update(
        &mut self,
        arguments: &[ArrayRef],
        filter: Option<&BooleanArray>,
        numbers: &[usize],
        groups: usize,
    ) -> Result<()> {
        let places = self.activate(numbers, groups)?;
        self.has_rows = true;
        self.accumulator.update_batch(arguments, &places, filter, self.active.len()).map_err(from_datafusion)
    }

    fn merge(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        if self.has_rows {
            self.flush(numbers)?;
        }
        let places = self.activate(numbers, groups)?;
        self.accumulator.merge_batch(states, &places, self.active.len()).map_err(from_datafusion)
    }

    fn replace(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        self.places.resize(self.places.len().max(groups), INACTIVE);
        self.discard_unstored(numbers)?;
        self.stored.put(narrow(numbers), states.to_vec())
    }

    fn clear(&mut self, numbers: &[usize]) -> Result<()> {
        self.discard_unstored(numbers)?;
        self.stored.remove(numbers.iter().copied())
    }

    fn states(&mut self, numbers: &[usize]) -> Result<Vec<ArrayRef>> {
        if numbers.is_empty() {
            return Ok(self.state_types.iter().map(new_empty_array).collect());
        }
        self.flush(numbers)?;
        if !numbers.iter().all(|number| self.stored.contains(*number)) {
            return Err(Error::internal("a group is read before it has had a row"));
        }
        self.defragment(numbers)?;
        self.stored.get(numbers.iter().copied())
    }

    fn results(&mut self, numbers: &[usize]) -> Result<ArrayRef> {
        self.states(numbers).and_then(|states| evaluate(&self.function, &states, numbers.len()))
    }

    fn take_states(&mut self) -> Result<Vec<ArrayRef>> {
        let states = self.take_increments(&Vec::from_iter(0..self.places.len()));
        self.reset();
        states
    }

    fn take_results(&mut self) -> Result<ArrayRef> {
        let all = Vec::from_iter(0..self.places.len());
        let results = if self.holds_exactly(&all) {
            self.deactivate()?.evaluate(EmitTo::All).map_err(from_datafusion)
        } else {
            self.results(&all)
        };
        self.reset();
        results
    }

    fn take_increments(&mut self, changed: &[usize]) -> Result<Vec<ArrayRef>> {
        if self.holds_exactly(changed) {
            return self.deactivate()?.state(EmitTo::All).map_err(from_datafusion);
        }
        let states = self.states(changed)?;
        self.clear(changed)?;
        Ok(states)
    }

    fn states_of_rows(&self, arguments: &[ArrayRef], filter: Option<&BooleanArray>, _: usize) -> Result<Vec<ArrayRef>> {
        self.accumulator.convert_to_state(arguments, filter).map_err(from_datafusion)
    }

    fn bytes(&self) -> usize {
        let numbers = size_of_val(self.active.as_slice()) + size_of_val(self.places.as_slice());
        self.accumulator.size() + self.stored.bytes() + self.fragment_bytes + numbers
    }
}

/// The accumulator for `function`, without groups.
fn accumulator(function: &Arc<AggregateFunctionExpr>) -> Result<Box<dyn GroupsAccumulator>> {
    if let Some(lists) = SortedLists::of(function) {
        return Ok(Box::new(lists));
    }
    if function.groups_accumulator_supported() {
        return function.create_groups_accumulator().map_err(from_datafusion);
    }
    let function = Arc::clone(function);
    Ok(Box::new(GroupsAccumulatorAdapter::new(move || function.create_accumulator())))
}

/// The result of `function` for each of the `rows` partial results in `states`.
pub fn evaluate(function: &Arc<AggregateFunctionExpr>, states: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
    if rows == 0 {
        return Ok(new_empty_array(function.field().data_type()));
    }
    let mut accumulator = accumulator(function)?;
    accumulator.merge_batch(states, &Vec::from_iter(0..rows), rows).map_err(from_datafusion)?;
    accumulator.evaluate(EmitTo::All).map_err(from_datafusion)
}

fn narrow(numbers: &[usize]) -> Vec<u32> {
    numbers.iter().map(|number| *number as u32).collect()
}

/// The number of elements in the lists of `row`; 8 bytes of a text count as one.
fn length(states: &[ArrayRef], row: usize) -> usize {
    let of_column = |column: &ArrayRef| match column.data_type() {
        DataType::List(_) => column.as_list::<i32>().value_length(row) as usize,
        DataType::Utf8 => column.as_string::<i32>().value_length(row) as usize / 8,
        DataType::LargeUtf8 => column.as_string::<i64>().value_length(row) as usize / 8,
        _ => 0,
    };
    states.iter().map(of_column).sum()
}
