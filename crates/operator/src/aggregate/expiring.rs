//! GROUP BY without windows over the rows within a time to live, by event time.
//!
//! Rows are aggregated in [panes](highwater_plan::Expiry::panes), and a key's result is the merge of its panes that have not expired. It
//! changes when the key gets a row and when one of its panes expires. A row whose pane has expired in an earlier epoch is late. The end of
//! the input expires nothing.
//!
//! State: a partial result for each key and pane. A delta has the newest ones of those that changed; the watermark tells which have expired.

use super::grouped_accumulators::{Drained, GroupedAccumulators, restored_partials};
use super::panes::Span;
use super::updating::are_empty;
use super::windowed::{Bounds, output_columns, partials_of, rows_in_partials};
use crate::event_time::event_times;
use crate::results::push_sliced;
use crate::rows::free_list::FreeList;
use crate::rows::segments::Segments;
use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::compute::concat_batches;
use arrow::datatypes::{Int64Type, SchemaRef};
use hashbrown::HashMap;
use highwater_core::batch::changes::consolidated;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows, with_types, with_weight};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::Aggregation;
use highwater_plan::expr::{Accumulators, Groups};
use highwater_plan::operator::{Operator, Output};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Name of the table in a delta.
pub const TABLE: &str = "panes";

/// The column of a partial result with the end of its pane.
pub const END: usize = 1;

/// A key's columns, in Arrow's row format.
type Key = Arc<[u8]>;

/// The operator. Its input are partial results of panes.
pub struct ExpiringAggregate {
    spec: Arc<Aggregation>,
    /// Time to live in microseconds.
    keep: Micros,
    partials: SchemaRef,
    /// The output's columns and the weight.
    schema: SchemaRef,
    keys: Coder,
    /// Partial results of the open epoch.
    arrived: Vec<Batch>,
    /// The panes of each key, in order: the end, and the number of the partial result. No list is empty.
    panes: HashMap<Key, Vec<(Micros, u32)>, foldhash::fast::FixedState>,
    /// The keys of each pane, by its end.
    keys_by_pane: BTreeMap<Micros, BTreeSet<Key>>,
    rows: Segments,
    row_numbers: FreeList,
    /// Partial results that lost their last row since the last delta; None if the pipeline takes no deltas.
    emptied: Option<Vec<Batch>>,
    mark: Watermark,
    late_rows: u64,
    /// True if it has a result before its first row.
    begins_with_result: bool,
    /// True for an aggregate without keys, until this run has added the pane that never expires.
    needs_empty_pane: bool,
}

impl ExpiringAggregate {
    /// Makes the operator. `spec` groups by panes, whose rows count for `keep` microseconds. The output has the columns of `schema`, followed
    /// by the weight.
    pub fn new(spec: Arc<Aggregation>, keep: Micros, schema: &SchemaRef) -> Result<Self> {
        let partials = spec.partial_schema()?;
        Ok(ExpiringAggregate {
            keys: Coder::new(&partials, spec.partial_keys())?,
            schema: with_weight(schema),
            arrived: Vec::new(),
            panes: HashMap::default(),
            keys_by_pane: BTreeMap::new(),
            rows: Segments::default(),
            row_numbers: FreeList::default(),
            emptied: None,
            mark: Watermark::NONE,
            late_rows: 0,
            begins_with_result: false,
            needs_empty_pane: spec.keys.is_empty(),
            partials,
            keep,
            spec,
        })
    }

    /// Lets a global aggregate emit its result for no rows in the first epoch. That must be set on one worker alone.
    pub fn with_initial_result(self, begins_with_result: bool) -> Self {
        ExpiringAggregate { begins_with_result, ..self }
    }

    /// The first column of a partial result with the state of a call.
    fn first_state(&self) -> usize {
        END + 1 + self.spec.keys.len()
    }

    /// The greatest end of a pane that has expired.
    fn expired_until(&self) -> Micros {
        self.mark.micros().saturating_sub(self.keep - 1)
    }

    fn keys_of(&self, partials: &Batch) -> Result<Vec<Key>> {
        let keys = self.keys.encode(partials)?;
        Ok((0..partials.num_rows()).map(|row| keys.row(row).into()).collect())
    }

    /// Merges the partial results of the open epoch with the stored ones of their keys and panes.
    fn merge_arrived(&mut self) -> Result<Batch> {
        let has_result = self.begins_with_result || !self.panes.is_empty() || !self.arrived.is_empty();
        if has_result && std::mem::take(&mut self.needs_empty_pane) {
            // Without keys the result outlives its rows, so there is an empty pane that never expires. It is also merged into a restored
            // one, in which releases before 0.4.0 stored NULL for the counts of a changelog.
            let nothing = GroupedAccumulators::of_nothing(&self.spec)?.drain_states()?;
            self.arrived.push(partials_of(Span::ALL, nothing, true, &self.partials)?);
        }
        let arrived = concat_batches(&self.partials, &std::mem::take(&mut self.arrived)).map_err(from_arrow)?;
        if arrived.num_rows() == 0 {
            return Ok(arrived);
        }
        let (identities, states) = arrived.columns().split_at(self.first_state());
        let schema = self.partials.project(&(0..self.first_state()).collect::<Vec<_>>()).map_err(from_arrow)?;
        let mut groups = Groups::new(Arc::new(schema))?;
        let mut numbers = Vec::new();
        groups.intern(identities, arrived.num_rows(), &mut numbers)?;
        let count = groups.len();
        let mut accumulators = Accumulators::new(&self.spec.calls)?;
        accumulators.merge(states, &numbers, count)?;

        let mut columns = groups.drain()?;
        let keys = self.keys.encode_columns(&columns[END + 1..])?;
        let stored = |(group, end): (usize, &Micros)| {
            let (_, number) = self.panes.get(keys.row(group))?.iter().rfind(|(of, _)| of == end)?;
            Some((group, *number as usize))
        };
        let (known, stored): (Vec<usize>, Vec<usize>) =
            event_times(&columns[END])?.iter().enumerate().filter_map(stored).unzip();
        if !known.is_empty() {
            accumulators.merge(&self.rows.get(stored.into_iter())?[self.first_state()..], &known, count)?;
        }
        columns.extend(accumulators.states()?);
        batch_of(Arc::clone(&self.partials), with_types(&columns, &self.partials)?, count)
    }

    /// Stores `partials` in the place of those with the same key and pane. Returns those that have no rows any more, and are removed.
    fn store(&mut self, partials: &Batch) -> Result<Batch> {
        let is_empty = are_empty(&self.spec, &partials.columns()[self.first_state()..], partials.num_rows())?;
        let ends = event_times(partials.column(END))?;
        let (mut kept, mut numbers, mut emptied) = (Vec::new(), Vec::new(), Vec::new());
        for (row, key) in self.keys_of(partials)?.into_iter().enumerate() {
            if is_empty[row] {
                emptied.push(row as u32);
                self.remove(&key, ends[row])?;
                self.keys_by_pane.entry(ends[row]).or_default().remove(&key);
            } else {
                kept.push(row as u32);
                numbers.push(self.number(key, ends[row]));
            }
        }
        self.rows.put(numbers, take_rows(partials, kept)?.columns().to_vec())?;
        take_rows(partials, emptied)
    }

    /// The number of the partial result of `key` in the pane with this `end`. Adds the pane if the key lacks it.
    fn number(&mut self, key: Key, end: Micros) -> u32 {
        // all panes of a key share its bytes
        let key = self.panes.get_key_value(&key).map_or(key, |(known, _)| Arc::clone(known));
        let panes = self.panes.entry(Arc::clone(&key)).or_default();
        let at = match panes.binary_search_by_key(&end, |(end, _)| *end) {
            Ok(at) => return panes[at].1,
            Err(at) => at,
        };
        let number = self.row_numbers.allocate();
        panes.insert(at, (end, number));
        self.keys_by_pane.entry(end).or_default().insert(key);
        number
    }

    fn remove(&mut self, key: &Key, end: Micros) -> Result<()> {
        let Some(panes) = self.panes.get_mut(key) else { return Ok(()) };
        let Some(at) = panes.iter().position(|(of, _)| *of == end) else { return Ok(()) };
        let (_, number) = panes.remove(at);
        if panes.is_empty() {
            self.panes.remove(key);
        }
        self.row_numbers.release([number]);
        self.rows.remove([number as usize].into_iter())
    }

    fn remove_expired(&mut self) -> Result<()> {
        let until = self.expired_until();
        while let Some(entry) = self.keys_by_pane.first_entry().filter(|entry| *entry.key() <= until) {
            let (end, keys) = entry.remove_entry();
            keys.iter().try_for_each(|key| self.remove(key, end))?;
        }
        Ok(())
    }

    /// The results of those of `keys` that have one, with this `weight`.
    fn results(&self, keys: &BTreeSet<Key>, weight: i64) -> Result<Batch> {
        let keys: Vec<_> = keys.iter().filter_map(|key| self.panes.get_key_value(key)).collect();
        if keys.is_empty() {
            return Ok(Batch::new_empty(Arc::clone(&self.schema)));
        }
        let of_key = |group: usize| keys[group].1.iter().map(move |(_, number)| (group, *number as usize));
        let (groups, numbers): (Vec<usize>, Vec<usize>) = (0..keys.len()).flat_map(of_key).unzip();
        let states = (self.first_state()..self.partials.fields().len())
            .map(|column| self.rows.column(column, numbers.iter().copied()))
            .collect::<Result<Vec<ArrayRef>>>()?;
        let mut accumulators = Accumulators::new(&self.spec.calls)?;
        accumulators.merge(&states, &groups, keys.len())?;
        let values = accumulators.results()?;
        let weights: Int64Array = match self.spec.present {
            // consolidation drops the keys without rows
            Some(call) => {
                values[call].as_primitive::<Int64Type>().iter().map(|n| weight * i64::from(n > Some(0))).collect()
            }
            None => Int64Array::from_value(weight, keys.len()),
        };
        let drained =
            Drained { rows: keys.len(), keys: self.keys.decode(keys.iter().map(|(key, _)| &***key))?, values };
        let mut columns = output_columns(&self.spec, Bounds::None, drained);
        columns.push(Arc::new(weights));
        batch_of(Arc::clone(&self.schema), with_types(&columns, &self.schema)?, keys.len())
    }

    fn table(&self, numbers: Vec<u32>) -> Result<Option<Table>> {
        if numbers.is_empty() {
            return Ok(None);
        }
        let columns = self.rows.get(numbers.iter().map(|number| *number as usize))?;
        let rows = batch_of(Arc::clone(&self.partials), columns, numbers.len())?;
        Ok(Some(Table::new(TABLE, rows, self.spec.partial_keys())))
    }
}

impl Operator for ExpiringAggregate {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let (ends, until) = (event_times(batch.column(END))?, self.expired_until());
        let (late, timely): (Vec<u32>, Vec<u32>) = (0..ends.len() as u32).partition(|row| ends[*row as usize] <= until);
        self.late_rows += rows_in_partials(&self.spec, &take_rows(&batch, late)?)?;
        if !timely.is_empty() {
            self.arrived.push(take_rows(&batch, timely)?);
        }
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        if mark != Watermark::END {
            self.mark = mark;
        }
        let merged = self.merge_arrived()?;
        let expiring = self.keys_by_pane.range(..=self.expired_until()).flat_map(|(_, keys)| keys);
        let changed: BTreeSet<Key> = expiring.cloned().chain(self.keys_of(&merged)?).collect();
        let before = self.results(&changed, -1)?;
        let emptied = self.store(&merged)?;
        if let Some(unsaved) = self.emptied.as_mut().filter(|_| emptied.num_rows() > 0) {
            unsaved.push(emptied);
        }
        self.remove_expired()?;
        if !changed.is_empty() {
            push_sliced(consolidated(&[before, self.results(&changed, 1)?], &self.schema)?, out);
        }
        Ok(())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.rows.track();
        self.emptied.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let emptied = self.emptied.as_mut().map(std::mem::take).unwrap_or_default();
        let emptied = Table::of_batches(TABLE, &self.partials, &emptied, self.spec.partial_keys())?;
        let changed = self.rows.take_changes();
        Ok(emptied.into_iter().chain(self.table(changed)?).collect())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            self.store(&restored_partials(table, TABLE, &self.partials)?)?;
        }
        // restored rows are in a delta already
        self.rows.take_changes();
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        if mark != Watermark::END {
            self.mark = mark;
        }
        self.remove_expired()
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(self.table(self.rows.all())?.into_iter().collect())
    }

    fn state_bytes(&self) -> usize {
        let panes = self.row_numbers.in_use();
        let index = self.panes.capacity() * size_of::<(Key, Vec<(Micros, u32)>)>();
        self.rows.bytes() + index + panes * (size_of::<(Micros, u32)>() + 2 * size_of::<Key>())
    }
}
