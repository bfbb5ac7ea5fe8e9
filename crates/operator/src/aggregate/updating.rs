//! GROUP BY without windows: the results that changed leave at the end of each epoch, as a changelog.
//!
//! A key whose result changed leaves as its old result with weight -1 and its new one with weight +1; if the result is the same, nothing
//! leaves. Where rows can be retracted, aggregates are weighted sums, one of them counts the rows of a key, and a key without rows has no
//! result. The output does not depend on the order of the epoch's rows. State: the partial results of every key, in [`Segments`]; each
//! epoch writes those of the keys that changed in it. A delta has the newest partial results of each key that changed since the last delta;
//! they replace earlier ones. Keys that have lost all their rows are left out of snapshots, and of memory once they are half of all keys.

use super::grouped_accumulators::{Drained, GroupedAccumulators, restored_partials};
use super::windowed::{Bounds, Feed, output_columns, push_sliced};
use crate::forgetting::{ChangeOrder, with_sign};
use crate::rows::FastMap;
use crate::rows::segments::Segments;
use arrow::array::{ArrayRef, AsArray, BooleanArray, Int64Array, Scalar, UInt32Array};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{concat, concat_batches, take};
use arrow::datatypes::{Decimal128Type, Int64Type, SchemaRef};
use arrow::row::{RowConverter, SortField};
use highwater_core::batch::changes::{consolidated, negated, weights, with_unit_weights};
use highwater_core::batch::{Batch, batch_of, bytes_of, from_arrow, take_rows, with_types};
use highwater_core::batch::{WEIGHT, with_weight};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::expr::{Accumulators, Groups};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Aggregation, OutputColumn};
use std::collections::HashSet;
use std::sync::Arc;

/// Name of the table in a delta.
const TABLE: &str = "results";

/// Number of keys without rows that is always allowed, so that small states are not rewritten all the time.
const GONE_KEYS_MIN: usize = 1024;

/// The operator for GROUP BY without windows.
pub struct UpdatingAggregate {
    spec: Arc<Aggregation>,
    feed: Feed,
    /// The output's columns and the weight.
    schema: SchemaRef,
    /// Partial results of the open epoch.
    changes: GroupedAccumulators,
    keys: Groups,
    /// Partial results, by key number.
    states: Segments,
    /// Keys that changed since the last delta, in the order in which `states` notes their numbers; None if the pipeline takes no deltas.
    changed: Option<Vec<Batch>>,
    /// How often a key was left without rows since such keys were last removed.
    gone: usize,
    /// Set if keys may be forgotten, so that retractions may come for rows that a key does not have.
    forgets: Option<ChangeOrder>,
    /// The changes of the open epoch, if they may be such retractions.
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
            changes: GroupedAccumulators::new(&spec)?,
            keys: Groups::new(spec.key_schema())?,
            states: Segments::default(),
            changed: None,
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
        let from = if at_once { Some(Watermark::NONE) } else { self.reads_changes().then_some(Watermark::END) };
        UpdatingAggregate { empty_result_from: from.filter(|_| has_result), ..self }
    }

    fn reads_changes(&self) -> bool {
        self.spec.input.index_of(WEIGHT).is_ok()
    }

    /// Gives the open epoch the one group of an aggregate without keys, with no rows.
    fn add_empty_group(&mut self) -> Result<()> {
        if !self.reads_changes() {
            self.changes = GroupedAccumulators::of_nothing(&self.spec)?;
            return Ok(());
        }
        // all its calls are weighted sums
        let schema = self.spec.partial_schema()?;
        let zeros = vec![Arc::new(Int64Array::from(vec![0])) as ArrayRef; schema.fields().len()];
        self.changes.merge(&[], &with_types(&zeros, &schema)?, 1)
    }

    /// For each of `groups` groups with these `results`: true if it has rows.
    fn have_rows(&self, results: &[ArrayRef], groups: usize) -> Vec<bool> {
        match self.spec.present {
            Some(call) if groups > 0 => results[call].as_primitive::<Int64Type>().iter().map(|n| n > Some(0)).collect(),
            _ => vec![true; groups],
        }
    }

    /// Cancels the open epoch's retractions for each key that they leave without rows, and returns the numbers of these keys. They
    /// begin anew, as some of the retracted rows may have been forgotten.
    fn cancel_retractions_of_emptied(&mut self) -> Result<HashSet<usize>> {
        let arrived = std::mem::take(&mut self.arrived);
        let retracts = arrived.iter().any(|changes| weights(changes).iter().any(|weight| *weight < 0));
        let (Some(order), Some(count), true) = (self.forgets, self.spec.present, retracts) else {
            return Ok(HashSet::new());
        };
        let changes = match order {
            ChangeOrder::Net => consolidated(&arrived, &self.spec.input)?,
            ChangeOrder::RetractionsFirst => concat_batches(&self.spec.input, &arrived).map_err(from_arrow)?,
        };
        let (retractions, mut numbers) = (with_sign(&changes, -1)?, Vec::new());
        self.keys.intern(&self.spec.evaluate_keys(&retractions)?, retractions.num_rows(), &mut numbers)?;
        let mut remaining = FastMap::<usize, i64>::default();
        for (number, weight) in numbers.iter().zip(weights(&retractions)) {
            *remaining.entry(*number).or_default() += weight;
        }
        let known = Vec::from_iter(remaining.keys().copied().filter(|number| *number < self.states.numbers()));
        if !known.is_empty() {
            let results = self.results_of(&self.states.get(known.iter().copied())?, known.len())?;
            for (number, rows) in known.iter().zip(results[count].as_primitive::<Int64Type>()) {
                *remaining.entry(*number).or_default() += rows.unwrap_or(0);
            }
        }
        let (rows, emptied): (Vec<u32>, _) = (0..).zip(numbers).filter(|(_, number)| remaining[number] <= 0).unzip();
        self.changes.update(&with_unit_weights(negated(&take_rows(&retractions, rows)?)?)?)?;
        Ok(emptied)
    }

    /// `states`, but those of no rows where a key is not `present`.
    fn reset_absent(&self, states: &[ArrayRef], present: &[bool]) -> Result<Vec<ArrayRef>> {
        let mut nothing = Accumulators::new(&self.spec.calls)?;
        nothing.add_empty_group(&self.spec.input)?;
        let present = BooleanArray::from(present.to_vec());
        let reset = |(state, nothing): (&ArrayRef, ArrayRef)| zip(&present, state, &Scalar::new(nothing));
        states.iter().zip(nothing.states()?).map(|pair| reset(pair).map_err(from_arrow)).collect()
    }

    /// Removes the keys without rows, if they may be half of all. Renumbers the others, so no change may be waiting for a delta.
    fn remove_gone_keys(&mut self) -> Result<()> {
        if self.gone < self.keys.len() / 2 + GONE_KEYS_MIN {
            return Ok(());
        }
        self.rebuild().map(drop)
    }

    /// Makes the state again from its snapshot, and returns that.
    fn rebuild(&mut self) -> Result<Delta> {
        let live = self.snapshot()?;
        self.states = Segments::default();
        self.gone = 0;
        if self.changed.is_some() {
            self.states.track();
        }
        self.restore(live.clone())?;
        Ok(live)
    }

    /// Notes the keys that change for the first time since the last delta. `order` has the row in `keys` and `numbers` the key number of
    /// each changed key.
    fn note_keys(&mut self, keys: &[ArrayRef], order: &[u32], numbers: &[usize]) -> Result<()> {
        let Some(changed) = &mut self.changed else { return Ok(()) };
        let fresh = order.iter().zip(numbers).filter(|(_, number)| !self.states.is_changed(**number as u32));
        let rows: UInt32Array = fresh.map(|(row, _)| *row).collect();
        if !rows.is_empty() {
            let keys = keys.iter().map(|key| take(key, &rows, None).map_err(from_arrow)).collect::<Result<_>>()?;
            changed.push(batch_of(Arc::clone(self.keys.schema()), keys, rows.len())?);
        }
        Ok(())
    }

    /// Makes a delta of `keys` and the partial results of their `numbers`.
    fn table(&self, keys: &[ArrayRef], numbers: impl ExactSizeIterator<Item = usize>) -> Result<Delta> {
        let rows = numbers.len();
        if rows == 0 {
            return Ok(Delta::default());
        }
        let columns = keys.iter().cloned().chain(self.states.get(numbers)?).collect();
        let schema = self.spec.partial_schema()?;
        let states = batch_of(Arc::clone(&schema), columns, rows)?;
        Ok(Table::of_batches(TABLE, &schema, &[states], self.spec.partial_keys())?.into_iter().collect())
    }

    fn results_of(&self, states: &[ArrayRef], rows: usize) -> Result<Vec<ArrayRef>> {
        let mut accumulators = Accumulators::new(&self.spec.calls)?;
        accumulators.merge(states, &(0..rows).collect::<Vec<_>>(), rows)?;
        accumulators.results()
    }
}

impl Operator for UpdatingAggregate {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        match self.feed {
            Feed::Rows => {
                self.arrived.extend((self.forgets.is_some() && self.spec.present.is_some()).then(|| batch.clone()));
                self.changes.update(&batch)
            }
            Feed::Partials => {
                let (keys, states) = batch.columns().split_at(self.spec.keys.len());
                self.changes.merge(keys, states, batch.num_rows())
            }
        }
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        if self.empty_result_from.is_some_and(|from| mark >= from) && self.keys.is_empty() && self.changes.is_empty() {
            self.add_empty_group()?;
        }
        if self.changes.is_empty() {
            return Ok(());
        }
        let emptied = self.cancel_retractions_of_emptied()?;
        let Drained { rows, keys, values: fresh } = self.changes.drain_states()?;
        let mut numbers = Vec::new();
        self.keys.intern(&keys, rows, &mut numbers)?;
        // Keys that already have results come first: accumulators assume that a group that is new in a call has a row in that call.
        let (mut order, new): (Vec<u32>, Vec<u32>) =
            (0..rows as u32).partition(|&row| numbers[row as usize] < self.states.numbers());
        let known = order.len();
        order.extend(new);
        let mut groups = vec![0; rows];
        order.iter().enumerate().for_each(|(group, &row)| groups[row as usize] = group);
        let numbers: Vec<usize> = order.iter().map(|&row| numbers[row as usize]).collect();
        let before = self.states.get(numbers[..known].iter().copied())?;

        let mut accumulators = Accumulators::new(&self.spec.calls)?;
        if known > 0 {
            let continues = numbers[..known].iter().map(|number| !emptied.contains(number));
            let kept =
                if emptied.is_empty() { &before } else { &self.reset_absent(&before, &Vec::from_iter(continues))? };
            accumulators.merge(kept, &(0..known).collect::<Vec<_>>(), known)?;
        }
        accumulators.merge(&fresh, &groups, rows)?;
        let after = accumulators.states()?;
        let results = self.results_of(&after, rows)?;
        let old_results = if known == 0 { Vec::new() } else { self.results_of(&before, known)? };
        self.note_keys(&keys, &order, &numbers)?;

        let (was, is) = (self.have_rows(&old_results, known), self.have_rows(&results, rows));
        let gone = is.iter().filter(|is| !**is).count();
        let after = if self.forgets.is_some() && gone > 0 { self.reset_absent(&after, &is)? } else { after };
        self.states.put(numbers.iter().map(|&number| number as u32).collect(), after)?;
        self.gone += gone;
        // aggregates that are not in the output do not count as a change
        let visible = |results: &[ArrayRef]| {
            let calls = results.iter().enumerate();
            let calls = calls.filter(|(call, _)| self.spec.output.contains(&OutputColumn::Call(*call)));
            calls.map(|(_, result)| Arc::clone(result)).collect::<Vec<_>>()
        };
        let changes =
            Changes::between((&visible(&old_results), &was), (&visible(&results), &is), self.forgets.is_some())?;
        let emitted = changes.groups.len();
        let pick = |column: &ArrayRef, rows: Vec<u32>| take(column, &UInt32Array::from(rows), None).map_err(from_arrow);
        let changed: Vec<u32> = changes.groups.iter().map(|&group| order[group as usize]).collect();
        let keys = keys.iter().map(|key| pick(key, changed.clone())).collect::<Result<Vec<_>>>()?;
        let values = results.iter().enumerate().map(|(n, now)| match old_results.get(n) {
            Some(then) => pick(&concat(&[then.as_ref(), now.as_ref()]).map_err(from_arrow)?, changes.versions.clone()),
            None => pick(now, changes.groups.clone()),
        });
        let drained = Drained { rows: emitted, keys, values: values.collect::<Result<_>>()? };
        let mut columns = output_columns(&self.spec, Bounds::None, drained);
        columns.push(Arc::new(Int64Array::from(changes.weights)));
        push_sliced(batch_of(Arc::clone(&self.schema), columns, emitted)?, out);
        if self.changed.is_none() { self.remove_gone_keys() } else { Ok(()) }
    }

    fn track(&mut self) {
        self.states.track();
        self.changed.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let keys = self.changed.as_mut().map(std::mem::take).unwrap_or_default();
        let numbers = self.states.take_changes();
        let keys = concat_batches(self.keys.schema(), &keys).map_err(from_arrow)?;
        let delta = self.table(keys.columns(), numbers.into_iter().map(|number| number as usize))?;
        self.remove_gone_keys()?;
        Ok(delta)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        let schema = self.spec.partial_schema()?;
        for table in saved {
            let rows = restored_partials(table, TABLE, &schema)?;
            let (keys, states) = rows.columns().split_at(self.spec.keys.len());
            let mut numbers = Vec::new();
            self.keys.intern(keys, rows.num_rows(), &mut numbers)?;
            self.states.restore(numbers.into_iter().map(|number| number as u32).collect(), states.to_vec())?;
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let rows = self.keys.len();
        let keys = self.keys.drain()?;
        let mut snapshot = self.table(&keys, 0..rows)?;
        for table in snapshot.iter_mut().filter(|_| self.spec.present.is_some()) {
            let is_empty = are_empty(&self.spec, &table.rows.columns()[keys.len()..], rows)?;
            table.rows = take_rows(&table.rows, (0..rows as u32).filter(|row| !is_empty[*row as usize]).collect())?;
        }
        Ok(snapshot)
    }

    fn emit_results(&mut self, out: &mut Output) -> Result<()> {
        for Table { rows: partials, .. } in self.rebuild()?.into_iter().filter(|table| table.rows.num_rows() > 0) {
            let (rows, (keys, states)) = (partials.num_rows(), partials.columns().split_at(self.spec.keys.len()));
            let values = self.results_of(states, rows)?;
            let present =
                (0..).zip(self.have_rows(&values, rows)).filter(|(_, has_rows)| *has_rows).map(|(row, _)| row);
            let mut columns = output_columns(&self.spec, Bounds::None, Drained { rows, keys: keys.to_vec(), values });
            columns.push(Arc::new(Int64Array::from_value(1, rows)));
            push_sliced(take_rows(&batch_of(Arc::clone(&self.schema), columns, rows)?, present.collect())?, out);
        }
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        self.keys.bytes() + self.states.bytes() + self.changes.bytes() + bytes_of(self.changed.iter().flatten())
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

/// The changelog of an epoch. For each row: the key's group, the place of its result among the old results followed by the new ones, and
/// the weight.
struct Changes {
    groups: Vec<u32>,
    versions: Vec<u32>,
    weights: Vec<i64>,
}

impl Changes {
    /// Compares the old results with the new ones. Each side has the results by group, and whether each group has any rows. Groups with old
    /// results come first. Equal results are a change, too, if the step `repeats` them.
    fn between(
        (old, was): (&[ArrayRef], &[bool]),
        (new, is): (&[ArrayRef], &[bool]),
        repeats: bool,
    ) -> Result<Changes> {
        let known = was.len();
        let fields = new.iter().map(|column| SortField::new(column.data_type().clone())).collect();
        let converter = RowConverter::new(fields).map_err(from_arrow)?;
        let comparable = known > 0 && !new.is_empty();
        let encode = |columns: &[ArrayRef]| converter.convert_columns(columns).map_err(from_arrow);
        let encoded = if comparable { Some((encode(old)?, encode(new)?)) } else { None };
        let mut changes = Changes { groups: Vec::new(), versions: Vec::new(), weights: Vec::new() };
        let mut push = |group: usize, version: usize, weight: i64| {
            changes.groups.push(group as u32);
            changes.versions.push(version as u32);
            changes.weights.push(weight);
        };
        for (group, now) in is.iter().enumerate() {
            let before = was.get(group).copied().unwrap_or(false);
            let same = || encoded.as_ref().is_none_or(|(old, new)| old.row(group) == new.row(group));
            if before && *now && !repeats && same() {
                continue;
            }
            if before {
                push(group, group, -1);
            }
            if *now {
                push(group, known + group, 1);
            }
        }
        Ok(changes)
    }
}
