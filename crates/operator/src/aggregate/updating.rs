//! GROUP BY without windows: the results that changed are emitted at the end of each epoch, as a changelog.
//!
//! A key whose result changed emits its old result with weight -1 and its new one with weight +1; if the result is the same, it emits
//! nothing. Where rows can be retracted, aggregates are weighted sums, one of them counts the rows of a key, and a key without rows has no
//! result. The output does not depend on the order of the epoch's rows.
//!
//! State: the accumulators of every key, which rows update in place. A key's old result is read just before its first row of an epoch is
//! added, so an epoch needs memory for its keys and not for its rows. A delta has the newest partial results of each key that changed since
//! the last delta; they replace earlier ones. Keys that have lost all their rows are left out of snapshots, and of memory once they are half
//! of all keys.

use super::grouped_accumulators::{Drained, restored_partials};
use super::windowed::{Bounds, Feed, output_columns};
use crate::results::RESULT_ROWS;
use crate::rows::FastMap;
use crate::rows::change_order::{ChangeOrder, with_sign};
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, UInt32Array, make_comparator};
use arrow::buffer::BooleanBuffer;
use arrow::compute::kernels::cmp::distinct;
use arrow::compute::{SortOptions, concat, concat_batches, take};
use arrow::datatypes::{Decimal128Type, Int64Type, SchemaRef};
use highwater_core::batch::changes::{consolidated, negated, weights, with_unit_weights};
use highwater_core::batch::{Batch, batch_of, column_bytes, from_arrow, select_rows, take_rows, with_weight};
use highwater_core::error::Result;
use highwater_core::state::dirty::DirtySet;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::expr::{Accumulators, Groups};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Aggregation, OutputColumn};
use std::sync::Arc;

/// Name of the table in a delta.
const TABLE: &str = "results";

/// Number of keys without rows that is always allowed, so that small states are not rewritten all the time.
const GONE_KEYS_MIN: usize = 1024;

/// Number of keys whose changes make one batch.
const BATCH_KEYS: usize = RESULT_ROWS / 2;

/// The operator for GROUP BY without windows.
pub struct UpdatingAggregate {
    spec: Arc<Aggregation>,
    feed: Feed,
    /// The output's columns and the weight.
    schema: SchemaRef,
    /// The columns of a delta.
    partials: SchemaRef,
    keys: Groups,
    /// By key number.
    accumulators: Accumulators,
    /// The key number of each row of the last batch.
    numbers: Vec<usize>,
    /// The number of keys when the open epoch began. Keys with higher numbers have no old result.
    old_keys: usize,
    /// The keys that have changed in the open epoch.
    unemitted: DirtySet,
    /// The old results of those that have one, in the same order and in pieces, each with a column for each call.
    old_results: Vec<Vec<ArrayRef>>,
    /// The keys that changed between the last delta and the open epoch; None if the pipeline takes no deltas.
    unsaved: Option<DirtySet>,
    /// How often a key was left without rows since such keys were last removed.
    gone: usize,
    /// Set if keys may be forgotten, so that retractions may come for rows that a key does not have.
    forgets: Option<ChangeOrder>,
    /// The changes of the open epoch, if they may be such retractions. They are applied at its end.
    arrived: Vec<Batch>,
    /// The watermark from which it emits the result of no rows, if it has had none.
    empty_result_from: Option<Watermark>,
}

impl UpdatingAggregate {
    /// Makes the operator of `spec`, whose results have the columns of `schema`, followed by the weight. `feed` says whether it reads rows
    /// or partial results.
    pub fn new(spec: Arc<Aggregation>, feed: Feed, schema: &SchemaRef) -> Result<Self> {
        Ok(UpdatingAggregate {
            feed,
            schema: with_weight(schema),
            partials: spec.partial_schema()?,
            keys: Groups::new(spec.key_schema())?,
            accumulators: Accumulators::new(&spec.calls)?,
            numbers: Vec::new(),
            old_keys: 0,
            unemitted: DirtySet::default(),
            old_results: Vec::new(),
            unsaved: None,
            gone: 0,
            forgets: None,
            arrived: Vec::new(),
            empty_result_from: None,
            spec,
        })
    }

    /// The operator for use inside a [`Forgetting`](crate::forgetting::Forgetting) if it `forgets`. Then a key without rows ignores
    /// retractions, and a result that stays the same is emitted again, so that later steps do not forget it.
    pub fn with_forgetting(self, forgets: Option<ChangeOrder>) -> Self {
        UpdatingAggregate { forgets, ..self }
    }

    /// Lets a global aggregate emit its result for empty input, such as a count of 0: in the first epoch if `at_once`, else at the end of
    /// a changelog. `only` must be true on one worker alone.
    pub fn with_empty_result(self, only: bool, at_once: bool) -> Self {
        let has_result = only && self.spec.keys.is_empty() && self.spec.present.is_none();
        let from = if at_once { Some(Watermark::NONE) } else { self.spec.reads_changes().then_some(Watermark::END) };
        UpdatingAggregate { empty_result_from: from.filter(|_| has_result), ..self }
    }

    /// Writes the number of each of `rows` keys into `numbers`, and records the old results of those that change for the first time.
    fn touch(&mut self, keys: &[ArrayRef], rows: usize) -> Result<()> {
        let known = self.keys.len();
        self.keys.intern(keys, rows, &mut self.numbers)?;
        let touched = self.unemitted.numbers().len();
        self.unemitted.extend_interned(&self.numbers, known, self.keys.len());
        let mut first_touched = self.unemitted.numbers()[touched..].to_vec();
        first_touched.retain(|number| *number < self.old_keys);
        if !first_touched.is_empty() {
            self.old_results.push(self.accumulators.results_of(&first_touched)?);
        }
        Ok(())
    }

    fn add_rows(&mut self, rows: &Batch) -> Result<()> {
        self.touch(&self.spec.evaluate_keys(rows)?, rows.num_rows())?;
        self.accumulators.update(rows, &self.numbers, self.keys.len())
    }

    /// Gives the open epoch the one group of an aggregate without keys, with no rows.
    fn add_empty_group(&mut self) -> Result<()> {
        self.touch(&[], 1)?;
        self.accumulators = self.spec.empty_group()?;
        Ok(())
    }

    /// Applies the changes that have waited for the end of the epoch.
    fn add_arrived(&mut self) -> Result<()> {
        let arrived = std::mem::take(&mut self.arrived);
        let mut numbers = Vec::new();
        for changes in &arrived {
            self.touch(&self.spec.evaluate_keys(changes)?, changes.num_rows())?;
            numbers.push(std::mem::take(&mut self.numbers));
        }
        self.cancel_retractions_of_emptied(&arrived)?;
        arrived
            .iter()
            .zip(numbers)
            .try_for_each(|(changes, numbers)| self.accumulators.update(changes, &numbers, self.keys.len()))
    }

    /// Resets each key that the retractions in `arrived` would leave without rows, and cancels these retractions in advance. Some of the
    /// retracted rows may have been forgotten, so subtracting them would leave wrong sums.
    fn cancel_retractions_of_emptied(&mut self, arrived: &[Batch]) -> Result<()> {
        let retracts = arrived.iter().any(|changes| weights(changes).iter().any(|weight| *weight < 0));
        let (Some(order), Some(count), true) = (self.forgets, self.spec.present, retracts) else { return Ok(()) };
        let changes = match order {
            ChangeOrder::Net => consolidated(arrived, &self.spec.input)?,
            ChangeOrder::RetractionsFirst => concat_batches(&self.spec.input, arrived).map_err(from_arrow)?,
        };
        let retractions = with_sign(&changes, -1)?;
        self.touch(&self.spec.evaluate_keys(&retractions)?, retractions.num_rows())?;
        let mut remaining = FastMap::<usize, i64>::default();
        for (number, weight) in self.numbers.iter().zip(weights(&retractions)) {
            *remaining.entry(*number).or_default() += weight;
        }
        let mut known = Vec::from_iter(remaining.keys().copied().filter(|number| *number < self.old_keys));
        let results = self.accumulators.results_of(&known)?;
        for (number, rows) in known.iter().zip(results[count].as_primitive::<Int64Type>()) {
            *remaining.entry(*number).or_default() += rows.unwrap_or(0);
        }
        known.retain(|number| remaining[number] <= 0);
        self.accumulators.clear(&known)?;
        let cancelled =
            (0..).zip(&self.numbers).filter(|(_, number)| remaining[*number] <= 0).map(|(row, _)| row).collect();
        self.add_rows(&with_unit_weights(negated(&take_rows(&retractions, cancelled)?)?)?)
    }

    /// For each of `keys` keys with these `results`: true if it has rows.
    fn have_rows(&self, results: &[ArrayRef], keys: usize) -> BooleanBuffer {
        let Some(call) = self.spec.present else { return BooleanBuffer::new_set(keys) };
        let rows = results[call].as_primitive::<Int64Type>();
        BooleanBuffer::collect_bool(keys, |key| rows.is_valid(key) && rows.value(key) > 0)
    }

    /// For each of `keys` keys: true if its `new` result has to replace its `old` one.
    fn have_changed(&self, old: &[ArrayRef], new: &[ArrayRef], keys: usize) -> Result<BooleanBuffer> {
        if self.forgets.is_some() {
            return Ok(BooleanBuffer::new_set(keys));
        }
        let mut changed = BooleanBuffer::new_unset(keys);
        // aggregates that are not in the output do not count as a change
        for column in &self.spec.output {
            if let OutputColumn::Call(call) = *column {
                changed = &changed | &differences(&old[call], &new[call].slice(0, keys))?;
            }
        }
        Ok(changed)
    }

    /// Emits the changes of the keys `numbers`, the first `known` of which have the results `old`. Returns the keys that have no rows.
    fn emit(&mut self, numbers: &[usize], known: usize, old: &[ArrayRef], out: &mut Output) -> Result<Vec<usize>> {
        let mut results = self.accumulators.results_of(numbers)?;
        let has_rows = self.have_rows(&results, numbers.len());
        let mut changes = Changes::with_capacity(known + numbers.len());
        if known > 0 {
            let had_rows = self.have_rows(old, known);
            let has_changed = self.have_changed(old, &results, known)?;
            for key in (&has_changed | &(&had_rows ^ &has_rows.slice(0, known))).set_indices() {
                if had_rows.value(key) {
                    changes.push(numbers[key], key, -1);
                }
                if has_rows.value(key) {
                    changes.push(numbers[key], known + key, 1);
                }
            }
            results = concat_pieces(&[old.to_vec(), results])?;
        }
        for key in (known..numbers.len()).filter(|key| has_rows.value(*key)) {
            changes.push(numbers[key], known + key, 1);
        }
        let rows = changes.numbers.len();
        let versions = UInt32Array::from(changes.versions);
        let values =
            results.iter().map(|column| take(column, &versions, None).map_err(from_arrow)).collect::<Result<_>>()?;
        let keys = self.keys.keys_of(&changes.numbers)?;
        let mut columns = output_columns(&self.spec, Bounds::None, Drained { rows, keys, values });
        columns.push(Arc::new(Int64Array::from(changes.weights)));
        out.push(batch_of(Arc::clone(&self.schema), columns, rows)?);
        Ok((!&has_rows).set_indices().map(|key| numbers[key]).collect())
    }

    /// Removes the keys without rows, if they may be half of all. Renumbers the others, so no change may be waiting for a delta.
    fn remove_gone_keys(&mut self) -> Result<()> {
        if self.gone < self.keys.len() / 2 + GONE_KEYS_MIN {
            return Ok(());
        }
        let live = self.snapshot()?;
        self.restore(live)
    }

    fn delta_of(&self, partials: Drained) -> Result<Delta> {
        let rows = batch_of(Arc::clone(&self.partials), [partials.keys, partials.values].concat(), partials.rows)?;
        Ok(Vec::from_iter((partials.rows > 0).then(|| Table::new(TABLE, rows, self.spec.partial_keys()))))
    }
}

impl Operator for UpdatingAggregate {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        match self.feed {
            Feed::Rows if self.forgets.is_some() && self.spec.present.is_some() => {
                self.arrived.push(batch);
                Ok(())
            }
            Feed::Rows => self.add_rows(&batch),
            Feed::Partials => {
                let (keys, states) = batch.columns().split_at(self.spec.keys.len());
                self.touch(keys, batch.num_rows())?;
                self.accumulators.merge(states, &self.numbers, self.keys.len())
            }
        }
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        self.add_arrived()?;
        if self.empty_result_from.is_some_and(|from| mark >= from) && self.keys.is_empty() {
            self.add_empty_group()?;
        }
        // The keys with old results come first, so that both have the same positions.
        let mut changed = self.unemitted.take();
        changed.retain(|number| *number < self.old_keys);
        let known = changed.len();
        changed.extend(self.old_keys..self.keys.len());
        self.old_keys = self.keys.len();
        let old_results = concat_pieces(&std::mem::take(&mut self.old_results))?;
        for (first, numbers) in (0..).step_by(BATCH_KEYS).zip(changed.chunks(BATCH_KEYS)) {
            let old = known.min(first)..known.min(first + numbers.len());
            let results = Vec::from_iter(old_results.iter().map(|column| column.slice(old.start, old.len())));
            let gone = self.emit(numbers, old.len(), &results, out)?;
            self.gone += gone.len();
            if self.forgets.is_some() {
                self.accumulators.clear(&gone)?;
            }
        }
        match &mut self.unsaved {
            Some(unsaved) => unsaved.extend(&changed, self.keys.len()),
            None => self.remove_gone_keys()?,
        }
        Ok(())
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        debug_assert!(self.unemitted.numbers().is_empty(), "a delta is taken between two epochs");
        let numbers = self.unsaved.as_mut().map(DirtySet::take).unwrap_or_default();
        let values = self.accumulators.states_of(&numbers)?;
        let delta = self.delta_of(Drained { rows: numbers.len(), keys: self.keys.keys_of(&numbers)?, values })?;
        self.remove_gone_keys()?;
        Ok(delta)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        let mut numbers = Vec::new();
        for table in saved {
            let rows = restored_partials(table, TABLE, &self.partials)?;
            let (keys, states) = rows.columns().split_at(self.spec.keys.len());
            self.keys.intern(keys, rows.num_rows(), &mut numbers)?;
            self.accumulators.replace(states, &numbers, self.keys.len())?;
        }
        self.old_keys = self.keys.len();
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        debug_assert!(self.unemitted.numbers().is_empty(), "a snapshot is taken between two epochs");
        self.unemitted = DirtySet::default();
        self.unsaved = self.unsaved.take().map(|_| DirtySet::default());
        self.gone = 0;
        let rows = self.keys.len();
        let all = Drained { rows, keys: self.keys.drain()?, values: self.accumulators.states()? };
        let is_empty = are_empty(&self.spec, &all.values, rows)?;
        let mut snapshot = self.delta_of(all)?;
        for table in &mut snapshot {
            table.rows = select_rows(&table.rows, (0..rows as u32).filter(|row| !is_empty[*row as usize]).collect())?;
        }
        Ok(snapshot)
    }

    fn emit_results(&mut self, out: &mut Output) -> Result<()> {
        let all = Vec::from_iter(0..self.keys.len());
        all.chunks(RESULT_ROWS).try_for_each(|numbers| self.emit(numbers, 0, &[], out).map(drop))
    }

    fn state_bytes(&self) -> usize {
        let dirty: usize = self.unsaved.iter().chain([&self.unemitted]).map(DirtySet::bytes).sum();
        let old_results: usize = self.old_results.iter().flatten().map(column_bytes).sum();
        self.keys.bytes() + self.accumulators.bytes() + dirty + old_results
    }
}

/// For each of `rows` partial results in `states`: true if it is a weighted sum whose rows have all been retracted. A count of 0 does not
/// show that, as a retraction may come before its row.
pub(super) fn are_empty(spec: &Aggregation, states: &[ArrayRef], rows: usize) -> Result<Vec<bool>> {
    if spec.present.is_none() || rows == 0 {
        return Ok(vec![false; rows]);
    }
    let mut accumulators = Accumulators::new(&spec.calls)?;
    accumulators.merge(states, &(0..rows).collect::<Vec<_>>(), rows)?;
    let is_zero = |sums: &ArrayRef, row: usize| match sums.as_primitive_opt::<Int64Type>() {
        _ if sums.is_null(row) => true,
        Some(sums) => sums.value(row) == 0,
        None => sums.as_primitive_opt::<Decimal128Type>().is_some_and(|sums| sums.value(row) == 0),
    };
    let sums = accumulators.results()?;
    Ok((0..rows).map(|row| sums.iter().all(|sums| is_zero(sums, row))).collect())
}

/// For each row: true if `old` and `new` differ.
fn differences(old: &ArrayRef, new: &ArrayRef) -> Result<BooleanBuffer> {
    if !old.data_type().is_nested() {
        return Ok(distinct(old, new).map_err(from_arrow)?.values().clone());
    }
    let compare = make_comparator(old, new, SortOptions::default()).map_err(from_arrow)?;
    Ok(BooleanBuffer::collect_bool(old.len(), |row| compare(row, row).is_ne()))
}

/// Concatenates `pieces` column by column.
fn concat_pieces(pieces: &[Vec<ArrayRef>]) -> Result<Vec<ArrayRef>> {
    let column =
        |column: usize| concat(&Vec::from_iter(pieces.iter().map(|piece| piece[column].as_ref()))).map_err(from_arrow);
    (0..pieces.first().map_or(0, Vec::len)).map(column).collect()
}

/// The rows of a changelog. Each has a key number, the position of its result among the old results followed by the new ones, and a weight.
struct Changes {
    numbers: Vec<usize>,
    versions: Vec<u32>,
    weights: Vec<i64>,
}

impl Changes {
    fn with_capacity(rows: usize) -> Self {
        Changes {
            numbers: Vec::with_capacity(rows),
            versions: Vec::with_capacity(rows),
            weights: Vec::with_capacity(rows),
        }
    }

    #[inline]
    fn push(&mut self, number: usize, version: usize, weight: i64) {
        self.numbers.push(number);
        self.versions.push(version as u32);
        self.weights.push(weight);
    }
}
