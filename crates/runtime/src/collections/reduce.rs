//! Reductions: functions over all rows of a key, such as aggregates and top-n, run by differential's reduce.
//!
//! Outside of recursions, all keys that an epoch has changed are processed together: their rows are read from the arrangement,
//! decoded into columns, and passed to the function in one call. A key's rows are arranged in the order that the function asks
//! for. So a function that needs only the first rows reads no others. In a recursion time has rounds besides epochs, and
//! differential calls the function for one key at a time.
//!
//! An aggregate reads only its small groups in this way. The others have [summaries](super::large_groups), which get the changed rows.

use super::large_groups::{LargeGroups, OpenGroups, SMALL_ROWS_MAX};
use super::layout::{Indexed, KeyedBatch, KeyedBuilder, KeyedSpine, refill};
use super::slab::Slice;
use super::{Collected, Row, Split, tactics};
use crate::steps::Site;
use arrow::datatypes::SchemaRef;
use differential_dataflow::consolidation::consolidate;
use differential_dataflow::lattice::Lattice;
use differential_dataflow::operators::reduce::ReduceTactic;
use differential_dataflow::trace::cursor::{CursorList, cursor_list};
use differential_dataflow::trace::{Builder, Cursor, Description, Navigable, Span};
use highwater_core::batch::BATCH_ROWS;
use highwater_core::batch::coder::Coder;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_operator::ordered::group::GroupFunction;
use highwater_plan::ReduceStep;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use timely::progress::{Antichain, Timestamp};

type Batches = Vec<KeyedBatch<Epoch>>;

/// A cursor over [`Batches`].
type Cursors = CursorList<<KeyedBatch<Epoch> as Navigable>::Cursor>;

/// The results of `spec` for each key. The rows must be arranged in [its order](Reducing::order).
pub fn reduce<'scope>(
    spec: &ReduceStep,
    input: &SchemaRef,
    output: &SchemaRef,
    rows: Indexed<'scope, Epoch>,
    site: Site,
) -> Result<Collected<'scope, Epoch, Row>> {
    let calls = || site.local.plan.incremental_calls(site.id);
    let mut evaluator = Evaluator::new(spec, input, output)?;
    if let Some(calls) = calls() {
        evaluator.function = evaluator.function.with_precision_of(calls)?;
    }
    let large = calls().map(|calls| LargeGroups::new(calls, &spec.keys, input, &site)).transpose()?;
    let needs = if large.is_some() { SMALL_ROWS_MAX + 1 } else { spec.needs().unwrap_or(usize::MAX) };
    let tactic = EpochReducer { evaluator, large, needs, site: site.clone() };
    let produced = tactics::reduce(rows, tactic, Some(&site));
    Ok(produced.as_collection(|_, row| row.0.into()))
}

/// As [`reduce`], but inside a recursion.
pub fn reduce_in_rounds<'scope, T: Timestamp + Lattice + Ord>(
    spec: &ReduceStep,
    input: &SchemaRef,
    output: &SchemaRef,
    rows: Indexed<'scope, T>,
    site: Site,
) -> Result<Collected<'scope, T, Row>> {
    let mut evaluator = Evaluator::new(spec, input, output)?;
    let produced = rows.reduce_abelian::<_, KeyedBuilder<T>, KeyedSpine<T>, _, _>(
        &site.name(),
        move |key, rows, produced| {
            let mut keys = Keys::default();
            for (row, weight) in rows {
                keys.add(*row, *weight, usize::MAX);
            }
            keys.end(key);
            if let Some((rows, _)) = site.attempt(|| evaluator.make(&keys)) {
                produced.extend(rows.into_iter().map(|row| (row, 1)));
            }
        },
        refill,
    );
    Ok(produced.as_collection(|_, row| row.0.into()))
}

/// Several keys with their rows.
#[derive(Default)]
struct Keys<'a> {
    keys: Vec<Slice<'a>>,
    rows: Vec<Slice<'a>>,
    /// For each key, the end of its rows in `rows`.
    ends: Vec<usize>,
}

impl<'a> Keys<'a> {
    /// Adds a row of the current key, repeated by its weight. False once the key has `needs` rows.
    fn add(&mut self, row: Slice<'a>, weight: i64, needs: usize) -> bool {
        let start = self.ends.last().copied().unwrap_or(0);
        let remaining = needs.saturating_sub(self.rows.len() - start);
        let copies = usize::try_from(weight).unwrap_or(0).min(remaining);
        self.rows.extend(std::iter::repeat_n(row, copies));
        copies < remaining
    }

    /// Ends the current key, which is `key`.
    fn end(&mut self, key: Slice<'a>) {
        self.keys.push(key);
        self.ends.push(self.rows.len());
    }
}

/// Decodes rows, calls the function and encodes its results.
struct Evaluator {
    split: Split,
    input: SchemaRef,
    function: GroupFunction,
    coder: Coder,
}

impl Evaluator {
    fn new(spec: &ReduceStep, input: &SchemaRef, output: &SchemaRef) -> Result<Self> {
        let split = Split::ordered(input, &spec.keys, spec.order())?;
        Ok(Evaluator {
            split,
            input: Arc::clone(input),
            function: GroupFunction::new(spec, Arc::clone(output))?,
            coder: Coder::new(output, (0..output.fields().len()).collect())?,
        })
    }

    /// The results for all `keys`, and for each key the end of its results.
    fn make(&mut self, keys: &Keys<'_>) -> Result<(Vec<Row>, Vec<usize>)> {
        let mut key_of = Vec::with_capacity(keys.rows.len());
        for (key, end) in keys.ends.iter().enumerate() {
            key_of.resize(*end, key as u32);
        }
        let rows = self.split.decode(&self.input, &keys.keys, key_of, &keys.rows)?;
        let (produced, ends) = self.function.evaluate(&rows, &keys.ends)?;
        Ok((self.coder.encode_each(&produced)?, ends))
    }
}

/// Processes all keys that an epoch has changed together.
struct EpochReducer {
    evaluator: Evaluator,
    /// None unless the reduction is an incremental aggregate.
    large: Option<LargeGroups>,
    /// Maximum number of rows of a key that the evaluator gets. A key of an aggregate that reaches it is large.
    needs: usize,
    site: Site,
}

/// A change of the input. With a weight of 0 it only says that its key has changed.
struct Change<'a> {
    epoch: Epoch,
    key: Slice<'a>,
    row: Slice<'a>,
    weight: i64,
}

/// A change of a key's results: key and row, epoch, weight.
type Update = ((Row, Row), Epoch, i64);

impl ReduceTactic<Epoch, KeyedBatch<Epoch>, KeyedBatch<Epoch>> for EpochReducer {
    fn retire(
        &mut self,
        source: Vec<KeyedBatch<Epoch>>,
        output: Vec<KeyedBatch<Epoch>>,
        input: Vec<KeyedBatch<Epoch>>,
        lower: &Antichain<Epoch>,
        upper: &Antichain<Epoch>,
        held: &Antichain<Epoch>,
    ) -> (Option<Span<Epoch, KeyedBatch<Epoch>>>, Antichain<Epoch>) {
        if held.iter().all(|time| upper.less_equal(time)) {
            return (None, held.clone());
        }
        let site = self.site.clone();
        let mut updates = site.attempt(|| self.updates(source, output, input)).unwrap_or_default();
        updates.sort_unstable();
        let mut builder = KeyedBuilder::default();
        builder.push(&mut updates);
        let interval = Description::new(lower.clone(), upper.clone(), Antichain::from_elem(Epoch::minimum()));
        // epochs are totally ordered, so no later time is left to be processed
        (Some(Span::new(interval, builder.done().map(Rc::new))), Antichain::new())
    }
}

impl EpochReducer {
    /// The changes of the results that `input` causes. `source` has the rows before it, `output` the results for them.
    fn updates(
        &mut self,
        source: Vec<KeyedBatch<Epoch>>,
        output: Vec<KeyedBatch<Epoch>>,
        input: Vec<KeyedBatch<Epoch>>,
    ) -> Result<Vec<Update>> {
        let (fresh, fresh_rows) = cursor_list(input.clone());
        let changes = self.list_changes(fresh, &fresh_rows);
        let (mut rows, all) = cursor_list(source.into_iter().chain(input).collect());
        let (cursor, batches) = cursor_list(output);
        let last_epoch = changes.last().map_or(0, |change| change.epoch);
        let mut results = Results { cursor, batches, last_epoch, earlier: HashMap::new(), updates: Vec::new() };
        for of_epoch in changes.chunk_by(|a, b| a.epoch == b.epoch) {
            let epoch = of_epoch[0].epoch;
            rows.rewind_keys(&all);
            let mut keys = Keys::default();
            let mut open = OpenGroups::default();
            let mut by_key = of_epoch.chunk_by(|a, b| a.key == b.key).peekable();
            while let Some(of_key) = by_key.next() {
                self.read_key(of_key, &mut rows, &all, &mut keys, &mut open)?;
                let is_last = by_key.peek().is_none();
                if !keys.keys.is_empty() && (is_last || keys.rows.len() >= BATCH_ROWS) {
                    let (produced, ends) = self.evaluator.make(&keys)?;
                    results.replace(epoch, &std::mem::take(&mut keys).keys, produced, ends);
                }
                if let Some(large) = self.large.as_mut().filter(|_| is_last || open.is_full()) {
                    let (closed, produced) = large.close(std::mem::take(&mut open))?;
                    results.replace(epoch, &closed, produced, (1..=closed.len()).collect());
                }
            }
        }
        Ok(results.updates)
    }

    /// The changes in `batches`, by epoch, key and row. The rows of a key's first epoch are listed only if it has a summary.
    fn list_changes<'a>(&self, mut cursor: Cursors, batches: &'a Batches) -> Vec<Change<'a>> {
        let mut changes = Vec::new();
        while let Some(key) = cursor.get_key(batches) {
            let mut unlisted_epoch = None;
            let mut has_listed_rows = true;
            if !self.large.as_ref().is_some_and(|large| large.contains(key)) {
                let mut first = Epoch::MAX;
                let mut last = Epoch::MIN;
                while cursor.val_valid(batches) {
                    cursor.map_times(batches, |time, _| (first, last) = (first.min(*time), last.max(*time)));
                    cursor.step_val(batches);
                }
                changes.push(Change { epoch: first, key, row: Slice(&[]), weight: 0 });
                unlisted_epoch = Some(first);
                has_listed_rows = last > first;
            }
            if has_listed_rows {
                cursor.rewind_vals(batches);
                while let Some(row) = cursor.get_val(batches) {
                    cursor.map_times(batches, |time, diff| {
                        if unlisted_epoch != Some(*time) {
                            changes.push(Change { epoch: *time, key, row, weight: *diff });
                        }
                    });
                    cursor.step_val(batches);
                }
            }
            cursor.step_key(batches);
        }
        changes.sort_by_key(|change| change.epoch);
        changes
    }

    /// Prepares the new result of the key that has these `changes` in one epoch: either its rows go to `keys`, or its group is `open`
    /// and large. The `batches` of the cursor include the changes.
    fn read_key<'a>(
        &mut self,
        changes: &[Change<'a>],
        cursor: &mut Cursors,
        batches: &'a Batches,
        keys: &mut Keys<'a>,
        open: &mut OpenGroups<'a>,
    ) -> Result<()> {
        let Change { epoch, key, .. } = changes[0];
        if let Some(large) = self.large.as_mut().filter(|large| large.contains(key)) {
            large.open(key, open);
            let mut weight_of = None;
            for change in changes {
                let mut after = change.weight;
                // a retraction counts only if its row is there
                if change.weight < 0 || open.has_unmatched_retractions() {
                    after = weight_of.get_or_insert_with(|| weight_lookup(batches, key, epoch))(change.row);
                }
                large.change(change.row, after - change.weight, after, open)?;
            }
            if open.is_large() {
                return Ok(());
            }
        }
        cursor.seek_key(batches, key);
        let start = keys.rows.len();
        let mut has_room = true;
        while let Some(row) = cursor.get_val(batches).filter(|_| has_room) {
            has_room = keys.add(row, weight_at(cursor, batches, epoch), self.needs);
            cursor.step_val(batches);
        }
        let Some(large) = self.large.as_mut().filter(|_| !has_room) else {
            keys.end(key);
            return Ok(());
        };
        keys.rows.truncate(start);
        large.open(key, open);
        cursor.rewind_vals(batches);
        while let Some(row) = cursor.get_val(batches) {
            large.change(row, 0, weight_at(cursor, batches, epoch), open)?;
            cursor.step_val(batches);
        }
        Ok(())
    }
}

/// The weight that the row at `cursor` has at the end of `epoch`.
fn weight_at(cursor: &mut Cursors, batches: &Batches, epoch: Epoch) -> i64 {
    let mut weight = 0;
    cursor.map_times(batches, |time, diff| weight += if *time <= epoch { *diff } else { 0 });
    weight
}

/// Looks up the weights that ascending rows of `key` have at the end of `epoch`. Each batch has its own cursor, because a list of cursors
/// would also seek a row in the batches that lack its key.
fn weight_lookup<'a>(batches: &'a Batches, key: Slice<'a>, epoch: Epoch) -> impl FnMut(Slice<'a>) -> i64 {
    let mut cursors = Vec::new();
    for batch in batches {
        let mut cursor = batch.cursor();
        cursor.seek_key(batch, key);
        if cursor.get_key(batch) == Some(key) {
            cursors.push((cursor, batch));
        }
    }
    move |row| {
        let mut weight = 0;
        for &mut (ref mut cursor, batch) in &mut cursors {
            cursor.seek_val(batch, row);
            if cursor.get_val(batch) == Some(row) {
                cursor.map_times(batch, |time, diff| weight += if *time <= epoch { *diff } else { 0 });
            }
        }
        weight
    }
}

/// The results before an interval of epochs, and their changes in it.
struct Results<'a> {
    cursor: Cursors,
    batches: Batches,
    last_epoch: Epoch,
    /// The net changes of each key in the earlier epochs of the interval, if it has several.
    earlier: HashMap<Slice<'a>, Vec<(Row, i64)>>,
    updates: Vec<Update>,
}

impl<'a> Results<'a> {
    /// Replaces the results of the ascending `keys` in `epoch`. Those of the n-th key end before `produced[ends[n]]`.
    fn replace(&mut self, epoch: Epoch, keys: &[Slice<'a>], produced: Vec<Row>, ends: Vec<usize>) {
        self.cursor.rewind_keys(&self.batches);
        let mut produced = produced.into_iter();
        let mut start = 0;
        for (key, end) in keys.iter().zip(ends) {
            let mut new_rows: Vec<Row> = produced.by_ref().take(end - start).collect();
            start = end;
            new_rows.sort_unstable();
            let mut old_rows: Vec<(&[u8], i64)> = Vec::new();
            self.cursor.seek_key(&self.batches, *key);
            if self.cursor.get_key(&self.batches) == Some(*key) {
                while let Some(row) = self.cursor.get_val(&self.batches) {
                    let weight = weight_at(&mut self.cursor, &self.batches, Epoch::MAX);
                    old_rows.extend((weight != 0).then_some((row.0, weight)));
                    self.cursor.step_val(&self.batches);
                }
            }
            let earlier = self.earlier.get(key).into_iter().flatten();
            old_rows.extend(earlier.map(|(row, weight)| (row.as_ref(), *weight)));
            let changes = differences(old_rows, new_rows);
            if epoch < self.last_epoch {
                let earlier = self.earlier.entry(*key).or_default();
                earlier.extend_from_slice(&changes);
                consolidate(earlier);
            }
            self.updates.extend(changes.into_iter().map(|(row, weight)| ((key.0.into(), row), epoch, weight)));
        }
    }
}

/// The changes that turn the rows `old_rows`, which have weights, into `new_rows`, which must be sorted.
fn differences(mut old_rows: Vec<(&[u8], i64)>, new_rows: Vec<Row>) -> Vec<(Row, i64)> {
    old_rows.sort_unstable();
    let mut changes = Vec::new();
    let mut old_rows = old_rows
        .chunk_by(|a, b| a.0 == b.0)
        .map(|same| (same[0].0, same.iter().map(|(_, w)| w).sum::<i64>()))
        .peekable();
    let mut new_rows = new_rows.chunk_by(|a, b| a == b).map(|same| (&same[0], same.len() as i64)).peekable();
    loop {
        let order = match (old_rows.peek(), new_rows.peek()) {
            (Some((old, _)), Some((new, _))) => (*old).cmp(new),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return changes,
        };
        let old = old_rows.next_if(|_| order != Ordering::Greater);
        let new = new_rows.next_if(|_| order != Ordering::Less);
        let weight = new.map_or(0, |(_, weight)| weight) - old.map_or(0, |(_, weight)| weight);
        if weight != 0 {
            let row = new.map(|(row, _)| row.clone()).or_else(|| old.map(|(row, _)| row.into()));
            changes.push((row.expect("one of them is there"), weight));
        }
    }
}
