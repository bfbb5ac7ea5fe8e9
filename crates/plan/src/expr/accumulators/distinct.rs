//! The state of `count(DISTINCT x)` and of exact `sum(DISTINCT x)`: a set of values for each group.
//!
//! All sets share one hash table, whose entries are pairs of a set and a value. Only a value that is new to its set reaches the column of
//! the plain aggregate, so a result is read without visiting the set. A partial result is the list of the set's values.

use super::column::{StateColumn, grow, selected_rows};
use crate::expr::groups::Groups;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, ListArray, UInt64Array};
use arrow::buffer::{BooleanBuffer, OffsetBuffer};
use arrow::datatypes::{DataType, Field, FieldRef, Schema};
use highwater_core::batch::{from_arrow, with_types};
use highwater_core::error::{Error, Result};
use std::sync::Arc;

/// Number of entries of dropped sets that is always allowed, so that small tables are not rebuilt all the time.
const DEAD_ENTRIES_MIN: usize = 1024;

/// The distinct values of each group, and their aggregate.
pub struct Distinct {
    sets: Sets,
    aggregate: Box<dyn StateColumn>,
}

/// The entries of a set are a linked list, newest first. A link is an entry's number plus 1, or 0 for the end.
struct Sets {
    item: FieldRef,
    entries: Groups,
    /// By entry: the link to the one before it in its set.
    previous: Vec<u32>,
    /// By group.
    heads: Vec<Head>,
    /// The number of entries at the last increment.
    saved: u32,
    /// The number of entries of dropped sets.
    dead: usize,
}

#[derive(Clone, Copy, Default)]
struct Head {
    newest: u32,
    /// The number of sets that the group has dropped. It is part of each entry, so that those of a dropped set match no value.
    generation: u32,
}

impl Sets {
    fn new(item: &FieldRef) -> Result<Self> {
        let entry = Schema::new([Arc::new(Field::new("set", DataType::UInt64, false)), Arc::clone(item)]);
        let entries = Groups::new(Arc::new(entry))?;
        Ok(Sets { item: Arc::clone(item), entries, previous: Vec::new(), heads: Vec::new(), saved: 0, dead: 0 })
    }

    /// Adds `values` to the sets of the groups `numbers`, and tells which of them are new.
    fn insert(&mut self, values: &ArrayRef, numbers: &[usize], groups: usize) -> Result<BooleanBuffer> {
        grow(&mut self.heads, groups);
        let set_of = |number: &usize| (u64::from(self.heads[*number].generation) << 32) | *number as u64;
        let sets: ArrayRef = Arc::new(UInt64Array::from(numbers.iter().map(set_of).collect::<Vec<_>>()));
        let mut entries = Vec::new();
        self.entries.intern(
            &with_types(&[sets, Arc::clone(values)], self.entries.schema())?,
            numbers.len(),
            &mut entries,
        )?;
        // New entries are numbered in the order of their first rows. Each row writes the link of the next one, which avoids a branch.
        let mut next = self.previous.len();
        self.previous.resize(self.entries.len() + 1, 0);
        let previous = self.previous.as_mut_slice();
        let heads = self.heads.as_mut_slice();
        let are_new = BooleanBuffer::collect_bool(numbers.len(), |row| {
            let is_new = entries[row] == next;
            let newest = &mut heads[numbers[row]].newest;
            previous[next] = *newest;
            next += usize::from(is_new);
            *newest = std::hint::select_unpredictable(is_new, next as u32, *newest);
            is_new
        });
        self.previous.pop();
        Ok(are_new)
    }

    /// The entries of group `number` from entry `first` on, newest first.
    fn entries_of(&self, number: usize, first: u32) -> impl Iterator<Item = usize> {
        let follow = move |link: u32| (link > first).then(|| link as usize - 1);
        std::iter::successors(follow(self.heads[number].newest), move |entry| follow(self.previous[*entry]))
    }

    /// A list for each of the groups `numbers`, with its values from entry `first` on.
    fn lists(&self, numbers: &[usize], first: u32) -> Result<Vec<ArrayRef>> {
        let mut entries = Vec::new();
        let offsets = OffsetBuffer::from_lengths(numbers.iter().map(|number| {
            let start = entries.len();
            entries.extend(self.entries_of(*number, first));
            entries[start..].reverse();
            entries.len() - start
        }));
        let values = self.entries.keys_of(&entries)?.swap_remove(1);
        Ok(vec![Arc::new(ListArray::try_new(Arc::clone(&self.item), offsets, values, None).map_err(from_arrow)?)])
    }

    /// Takes the lists of all groups, and leaves no groups.
    fn take_lists(&mut self) -> Result<Vec<ArrayRef>> {
        let lists = self.lists(&Vec::from_iter(0..self.heads.len()), 0)?;
        *self = Sets::new(&self.item)?;
        Ok(lists)
    }

    fn clear(&mut self, numbers: &[usize]) -> Result<()> {
        for &number in numbers {
            let entries = self.entries_of(number, 0).count();
            self.dead += entries;
            self.heads[number].newest = 0;
            self.heads[number].generation += u32::from(entries > 0);
        }
        if self.dead > (self.entries.len() + self.heads.len()) / 2 + DEAD_ENTRIES_MIN {
            let groups = self.heads.len();
            let (values, numbers) = flatten(&self.take_lists()?[0], &Vec::from_iter(0..groups));
            self.insert(&values, &numbers, groups)?;
        }
        Ok(())
    }
}

/// The elements of `lists`, and for each the number that its list has in `numbers`.
fn flatten(lists: &ArrayRef, numbers: &[usize]) -> (ArrayRef, Vec<usize>) {
    let lists = lists.as_list::<i32>();
    let offsets = lists.value_offsets();
    let values = lists.values().slice(offsets[0] as usize, (offsets[lists.len()] - offsets[0]) as usize);
    let mut of_values = Vec::with_capacity(values.len());
    for (end, number) in offsets[1..].iter().zip(numbers) {
        of_values.resize((end - offsets[0]) as usize, *number);
    }
    (values, of_values)
}

impl Distinct {
    /// The column that computes `aggregate` over distinct values with the type of `item`. None if that type cannot be a key.
    pub fn column(item: &FieldRef, aggregate: Box<dyn StateColumn>) -> Option<Box<dyn StateColumn>> {
        Some(Box::new(Distinct { sets: Sets::new(item).ok()?, aggregate }))
    }
}

impl StateColumn for Distinct {
    fn update(
        &mut self,
        arguments: &[ArrayRef],
        filter: Option<&BooleanArray>,
        numbers: &[usize],
        groups: usize,
    ) -> Result<()> {
        if let Some(selected) = selected_rows(&arguments[..1], filter) {
            let numbers: Vec<usize> = selected.valid_indices().map(|row| numbers[row]).collect();
            let values = arrow::compute::filter(&arguments[0], &selected.into_inner().into()).map_err(from_arrow)?;
            return self.update(&[values], None, &numbers, groups);
        }
        let are_new = self.sets.insert(&arguments[0], numbers, groups)?;
        self.aggregate.update(arguments, Some(&are_new.into()), numbers, groups)
    }

    fn merge(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        let (values, numbers) = flatten(&states[0], numbers);
        self.update(&[values], None, &numbers, groups)
    }

    fn replace(&mut self, states: &[ArrayRef], numbers: &[usize], groups: usize) -> Result<()> {
        let existing: Vec<usize> = numbers.iter().copied().filter(|number| *number < self.sets.heads.len()).collect();
        self.clear(&existing)?;
        self.merge(states, numbers, groups)
    }

    fn clear(&mut self, numbers: &[usize]) -> Result<()> {
        self.sets.clear(numbers)?;
        self.aggregate.clear(numbers)
    }

    fn states(&mut self, numbers: &[usize]) -> Result<Vec<ArrayRef>> {
        self.sets.lists(numbers, 0)
    }

    fn results(&mut self, numbers: &[usize]) -> Result<ArrayRef> {
        self.aggregate.results(numbers)
    }

    fn take_states(&mut self) -> Result<Vec<ArrayRef>> {
        // The aggregate is only emptied: a sum over a part of the values may be out of range.
        drop(self.aggregate.take_states());
        self.sets.take_lists()
    }

    fn take_results(&mut self) -> Result<ArrayRef> {
        self.sets = Sets::new(&self.sets.item)?;
        self.aggregate.take_results()
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn take_increments(&mut self, changed: &[usize]) -> Result<Vec<ArrayRef>> {
        let first = std::mem::replace(&mut self.sets.saved, self.sets.previous.len() as u32);
        self.sets.lists(changed, first)
    }

    fn states_of_rows(&self, _: &[ArrayRef], _: Option<&BooleanArray>, _: usize) -> Result<Vec<ArrayRef>> {
        Err(Error::internal("rows are not converted to sets one by one"))
    }

    fn bytes(&self) -> usize {
        let Sets { entries, previous, heads, .. } = &self.sets;
        entries.bytes() + size_of_val(previous.as_slice()) + size_of_val(heads.as_slice()) + self.aggregate.bytes()
    }
}
