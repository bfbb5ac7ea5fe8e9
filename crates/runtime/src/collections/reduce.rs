//! Reductions: functions over all rows of a key, such as aggregates and top-n, run by differential's reduce.
//!
//! Outside of recursions, all keys that an epoch has changed are processed together: their rows are read from the arrangement,
//! decoded into columns, and passed to the function in one call. A key's rows are arranged in the order that the function asks
//! for. So a function that needs only the first rows reads no others. In a recursion time has rounds besides epochs, and
//! differential calls the function for one key at a time.

use super::layout::{Indexed, KeyedBatch, KeyedBuilder, KeyedSpine, refill};
use super::slab::Slice;
use super::{Collected, Row, Split, tactics};
use crate::steps::Site;
use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::SchemaRef;
use differential_dataflow::lattice::Lattice;
use differential_dataflow::operators::reduce::ReduceTactic;
use differential_dataflow::trace::cursor::cursor_list;
use differential_dataflow::trace::{Builder, Cursor, Description, Span};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{BATCH_ROWS, batch_of, from_arrow};
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_operator::ordered::group::GroupFunction;
use highwater_plan::ReduceStep;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use timely::progress::{Antichain, Timestamp};

/// The results of `spec` for each key. The rows must be arranged in [its order](Reducing::order).
pub fn reduce<'scope>(
    spec: &ReduceStep,
    input: &SchemaRef,
    output: &SchemaRef,
    rows: Indexed<'scope, Epoch>,
    site: Site,
) -> Result<Collected<'scope, Epoch, Row>> {
    let evaluator = Evaluator::new(spec, input, output)?;
    let tactic = EpochReducer { evaluator, needs: spec.needs().unwrap_or(usize::MAX), site: site.clone() };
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
    /// For each input column, its place in an encoded row: the key's columns come first, then the others.
    places: Vec<usize>,
    input: SchemaRef,
    function: GroupFunction,
    coder: Coder,
}

impl Evaluator {
    fn new(spec: &ReduceStep, input: &SchemaRef, output: &SchemaRef) -> Result<Self> {
        let split = Split::ordered(input, &spec.keys, spec.order())?;
        Ok(Evaluator {
            places: split.places(),
            split,
            input: Arc::clone(input),
            function: GroupFunction::new(spec, Arc::clone(output))?,
            coder: Coder::new(output, (0..output.fields().len()).collect())?,
        })
    }

    /// The results for all `keys`, and for each key the end of its results.
    fn make(&mut self, keys: &Keys<'_>) -> Result<(Vec<Row>, Vec<usize>)> {
        let mut columns: Vec<ArrayRef> = Vec::new();
        let mut key_of = Vec::with_capacity(keys.rows.len());
        for (key, end) in keys.ends.iter().enumerate() {
            key_of.resize(*end, key as u32);
        }
        let key_of = UInt32Array::from(key_of);
        for column in self.split.key.decode(keys.keys.iter().map(|key| &key.0[1..]))? {
            columns.push(take(&column, &key_of, None).map_err(from_arrow)?);
        }
        columns.extend(self.split.rest.decode(keys.rows.iter().map(|row| row.0))?);
        let columns = self.places.iter().map(|place| Arc::clone(&columns[*place])).collect();
        let rows = batch_of(Arc::clone(&self.input), columns, keys.rows.len())?;
        let (produced, ends) = self.function.evaluate(&rows, &keys.ends)?;
        Ok((self.coder.encode_each(&produced)?, ends))
    }
}

/// Processes all keys that an epoch has changed together.
struct EpochReducer {
    evaluator: Evaluator,
    /// Maximum number of rows that are read of a key.
    needs: usize,
    site: Site,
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
        let (mut fresh, fresh_rows) = cursor_list(input.clone());
        let mut changed: Vec<(Epoch, Slice<'_>)> = Vec::new();
        while let Some(key) = fresh.get_key(&fresh_rows) {
            let first = changed.len();
            while fresh.val_valid(&fresh_rows) {
                fresh.map_times(&fresh_rows, |time, _| {
                    if !changed[first..].iter().any(|(known, _)| known == time) {
                        changed.push((*time, key));
                    }
                });
                fresh.step_val(&fresh_rows);
            }
            fresh.step_key(&fresh_rows);
        }
        changed.sort_unstable();
        let (mut rows, all) = cursor_list(source.into_iter().chain(input).collect());
        let (mut old_results, old_result_rows) = cursor_list(output);
        let mut updates = Vec::new();
        // changes of the results in earlier epochs of the interval, if it has several
        let mut before: HashMap<Slice<'_>, Vec<(Row, i64)>> = HashMap::new();
        let mut epochs = changed.chunk_by(|a, b| a.0 == b.0).peekable();
        while let Some(of_epoch) = epochs.next() {
            let epoch = of_epoch[0].0;
            let last = epochs.peek().is_none();
            rows.rewind_keys(&all);
            old_results.rewind_keys(&old_result_rows);
            let mut keys = Keys::default();
            for (place, (_, key)) in of_epoch.iter().enumerate() {
                rows.seek_key(&all, *key);
                if rows.get_key(&all) == Some(*key) {
                    let mut more = true;
                    while let Some(row) = rows.get_val(&all).filter(|_| more) {
                        let mut weight = 0;
                        rows.map_times(&all, |time, diff| weight += if *time <= epoch { *diff } else { 0 });
                        more = keys.add(row, weight, self.needs);
                        rows.step_val(&all);
                    }
                }
                keys.end(*key);
                if keys.rows.len() < BATCH_ROWS && place + 1 < of_epoch.len() {
                    continue;
                }
                let Keys { keys: of, .. } = &keys;
                let (produced, ends) = self.evaluator.make(&keys)?;
                let mut produced = produced.into_iter();
                let mut start = 0;
                for (key, end) in of.iter().zip(ends) {
                    let mut new_rows: Vec<Row> = produced.by_ref().take(end - start).collect();
                    start = end;
                    new_rows.sort_unstable();
                    let mut old_rows: Vec<(&[u8], i64)> = Vec::new();
                    old_results.seek_key(&old_result_rows, *key);
                    if old_results.get_key(&old_result_rows) == Some(*key) {
                        while let Some(row) = old_results.get_val(&old_result_rows) {
                            let mut weight = 0;
                            old_results.map_times(&old_result_rows, |_, diff| weight += diff);
                            old_rows.push((row.0, weight));
                            old_results.step_val(&old_result_rows);
                        }
                    }
                    let earlier = before.get(key).into_iter().flatten();
                    old_rows.extend(earlier.map(|(row, weight)| (row.as_ref(), *weight)));
                    let changes = differences(old_rows, new_rows);
                    updates.extend(changes.iter().map(|(row, weight)| ((key.0.into(), row.clone()), epoch, *weight)));
                    if !last {
                        before.entry(*key).or_default().extend(changes);
                    }
                }
                keys = Keys::default();
            }
        }
        Ok(updates)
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
