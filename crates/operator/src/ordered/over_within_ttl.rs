//! Runs an [`OverWithinTtlStep`]. The panes that an epoch can affect are evaluated before and after its changes, and the difference is emitted.
//!
//! State: the input rows, by key and pane. A delta has the changes since the last one.

use super::frames::{Frames, Run};
use super::group::GroupFunction;
use super::updating_rank::Ranks;
use crate::aggregate::panes::event_times;
use crate::aggregate::windowed::push_sliced;
use crate::changes::changelog::{ChangelogState, TABLE};
use crate::rows::encoded_changes::EncodedChanges;
use crate::rows::waiting::without_expired_rows;
use crate::rows::{Bytes, FastMap};
use arrow::array::UInt32Array;
use arrow::compute::{SortOptions, concat_batches, take_arrays};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::{added, consolidated, negated, weights, with_unit_weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow, take_rows, with_types, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::expr::FrameCall;
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Lookahead, OverWithinTtlStep, Reduction, SortColumn, compared};
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

struct Row {
    /// All columns, encoded so that byte order is the order of the functions.
    bytes: Box<[u8]>,
    /// The length of the prefix that it shares with its peers.
    peers: usize,
    time: Micros,
    weight: i64,
}

impl Row {
    fn peers(&self) -> &[u8] {
        &self.bytes[..self.peers]
    }
}

/// The rows of one key in one pane.
#[derive(Default)]
struct Pane {
    number: i64,
    /// Sorted and consolidated.
    rows: Vec<Row>,
    /// The times of the rows that they see.
    visible: Range<Micros>,
}

impl Pane {
    fn apply(&mut self, changes: Vec<Row>, ttl: Micros) {
        self.rows.reserve_exact(changes.len());
        self.rows.extend(changes);
        self.rows.sort_by(|a, b| a.bytes.cmp(&b.bytes));
        self.rows.dedup_by(|next, kept| {
            let is_equal = next.bytes == kept.bytes;
            kept.weight += if is_equal { next.weight } else { 0 };
            is_equal
        });
        self.rows.retain(|row| row.weight != 0);
        let times = || self.rows.iter().filter(|row| row.weight > 0).map(|row| row.time);
        let span = times().min().zip(times().max());
        self.visible = span.map_or(0..0, |(first, last)| first.saturating_sub(ttl - 1)..last.saturating_add(ttl));
    }

    /// Those of the `panes` of its key that it can see, itself included.
    fn neighbours<'a>(&self, panes: &'a [Pane]) -> &'a [Pane] {
        let (first, last) = around(self.number).into_inner();
        &panes[panes.partition_point(|pane| pane.number < first)..panes.partition_point(|pane| pane.number <= last)]
    }

    /// Those of `rows` that it sees, repeated by their weights.
    fn seen<'a>(&self, rows: &'a [Row]) -> impl Iterator<Item = &'a Row> {
        rows.iter().filter(|row| self.visible.contains(&row.time)).flat_map(|row| (0..row.weight).map(move |_| row))
    }

    /// False if `change` sorts after its rows, their peers and `lookahead` more rows of `panes`.
    fn depends_on(&self, change: &Row, panes: &[Pane], lookahead: usize) -> bool {
        let Some(last) = self.rows.last() else { return false };
        let between = self.neighbours(panes).iter().flat_map(|Pane { rows, .. }| {
            let later = &rows[rows.partition_point(|row| row.peers() <= last.peers())..];
            self.seen(later).take_while(|row| row.bytes < change.bytes)
        });
        change.peers() <= last.peers() || between.take(lookahead).count() < lookahead
    }

    fn bytes(&self) -> usize {
        self.rows.iter().map(|row| size_of::<Row>() + row.bytes.len()).sum()
    }
}

/// Sorted changes, by key and number of pane.
type Changes = FastMap<Bytes, BTreeMap<i64, Vec<Row>>>;

/// The numbers of the panes within the time to live of pane `number`.
fn around(number: i64) -> RangeInclusive<i64> {
    number.saturating_sub(OverWithinTtlStep::PANES)..=number.saturating_add(OverWithinTtlStep::PANES)
}

/// The rows of a partition that can have a result which is read.
#[derive(Clone, Copy)]
enum Limit {
    Rows(usize),
    Ranks(Ranks),
}

impl Limit {
    /// The prefix of the sorted `rows` that is within the limit.
    fn of<'a>(self, rows: impl Iterator<Item = &'a Row>) -> impl Iterator<Item = &'a Row> {
        let (mut number, mut rank, mut peers) = (0, 0, None);
        rows.take_while(move |row| {
            number += 1;
            match self {
                Limit::Rows(limit) => number <= limit as u64,
                Limit::Ranks(Ranks { is_dense, max, .. }) => {
                    if peers.replace(row.peers()) != Some(row.peers()) {
                        rank = if is_dense { rank + 1 } else { number };
                    }
                    rank <= max
                }
            }
        })
    }
}

/// Computes the results of panes.
struct Evaluator {
    spec: Arc<OverWithinTtlStep>,
    input: SchemaRef,
    /// The columns of results.
    schema: SchemaRef,
    /// These and the weight.
    output: SchemaRef,
    coder: Coder,
    function: GroupFunction,
    /// The faster form of the functions, if all have one.
    incremental: Option<Vec<FrameCall>>,
    limit: Limit,
    /// See [`Lookahead::rows`].
    lookahead: usize,
}

impl Evaluator {
    /// The results of `panes`, as insertions. Each comes with all panes of its key.
    fn results<'a>(&mut self, panes: impl Iterator<Item = (&'a Pane, &'a [Pane])>) -> Result<Vec<Batch>> {
        let (mut panes, mut results) = (panes.peekable(), Vec::new());
        while panes.peek().is_some() {
            let (mut rows, mut ends, mut numbers) = (Vec::new(), Vec::new(), Vec::new());
            while let Some((pane, of_key)) = panes.next_if(|_| rows.len() < BATCH_ROWS) {
                rows.extend(self.partition(pane, of_key));
                ends.push(rows.len());
                numbers.push(pane.number);
            }
            results.push(added(&self.evaluate(&self.decode(&rows)?, &ends, &numbers)?, &self.output)?);
        }
        Ok(results)
    }

    /// The results of the panes with these `numbers`, whose partitions in `rows` have these `ends`.
    fn evaluate(&mut self, rows: &Batch, ends: &[usize], numbers: &[i64]) -> Result<Batch> {
        let Some(calls) = self.incremental.as_ref().filter(|_| rows.num_rows() > 0) else {
            let (all, ends) = self.function.evaluate(rows, ends)?;
            return take_rows(&all, self.own_rows(&all, &ends, numbers)?);
        };
        let mut runs = Vec::from_iter((0..).zip(ends).filter(|(_, end)| **end > 0).map(|(key, &end)| Run { key, end }));
        runs.dedup_by_key(|run| run.end);
        let totals = Frames::new(calls.iter().cloned(), &self.input, None)?.advance(rows, &runs)?;
        let own = UInt32Array::from(self.own_rows(rows, ends, numbers)?);
        let mut columns = take_arrays(rows.columns(), &own, None).map_err(from_arrow)?;
        for (call, totals) in calls.iter().zip(totals) {
            columns.push(call.results(&totals.take(&own)?)?);
        }
        batch_of(Arc::clone(&self.schema), with_types(&columns, &self.schema)?, own.len())
    }

    /// The indexes of those `rows` of each partition that lie in its own pane.
    fn own_rows(&self, rows: &Batch, ends: &[usize], numbers: &[i64]) -> Result<Vec<u32>> {
        let (times, length) = (event_times(rows.column(self.spec.ttl.time))?, self.spec.pane());
        let (mut own, mut start) = (Vec::new(), 0);
        for (&end, &number) in ends.iter().zip(numbers) {
            own.extend((start..end).filter(|row| times[*row].div_euclid(length) == number).map(|row| row as u32));
            start = end;
        }
        Ok(own)
    }

    /// The rows of `panes` on which the results of `pane` depend, in order.
    fn partition<'a>(&self, pane: &Pane, panes: &'a [Pane]) -> impl Iterator<Item = &'a Row> {
        let mut rows =
            Vec::from_iter(pane.neighbours(panes).iter().flat_map(|other| self.limit.of(pane.seen(&other.rows))));
        rows.sort_by_key(|row| &row.bytes);
        let end = rows.partition_point(|row| pane.rows.last().is_some_and(|last| row.peers() <= last.peers()));
        self.limit.of(rows.into_iter().take(end.saturating_add(self.lookahead)))
    }

    fn decode(&self, rows: &[&Row]) -> Result<Batch> {
        let decoded = self.coder.decode(rows.iter().map(|row| row.bytes.as_ref()))?;
        let columns = Vec::from_iter(self.coder.places().into_iter().map(|place| Arc::clone(&decoded[place])));
        batch_of(Arc::clone(&self.input), with_types(&columns, &self.input)?, rows.len())
    }
}

/// The operator. Its output has the columns of its input, the results and the weight.
pub struct OverWithinTtl {
    spec: Arc<OverWithinTtlStep>,
    evaluator: Evaluator,
    key_coder: Coder,
    /// Encodes the columns in which peers are equal.
    peer_coder: Coder,
    changelog: ChangelogState,
    /// Changes of the open epoch.
    arrived: Vec<Batch>,
    /// The panes of each key, by ascending number.
    keys: FastMap<Bytes, Vec<Pane>>,
    /// For each number of a pane, the keys that have it.
    keys_by_pane: BTreeMap<i64, Vec<Bytes>>,
    row_bytes: usize,
    /// The last watermark before the end of the input, after which a pipeline may go on.
    mark: Micros,
    late_rows: u64,
}

impl OverWithinTtl {
    /// Makes the operator for rows of `input`, which a weight may follow. With `ranks`, no others are read of its output `schema`.
    pub fn new(
        spec: Arc<OverWithinTtlStep>,
        ranks: Option<Ranks>,
        input: SchemaRef,
        schema: &SchemaRef,
    ) -> Result<Self> {
        let reduce = &spec.reduce;
        let Lookahead { peer_columns, rows: lookahead } = spec.lookahead();
        let coder = |order: &[SortColumn], width: usize| {
            let keys = reduce.keys.iter().map(|key| (*key, SortOptions::default()));
            Coder::ordered(&input, keys.chain(compared(order, width, &reduce.keys)).collect())
        };
        Ok(OverWithinTtl {
            key_coder: Coder::new(&input, reduce.keys.clone())?,
            peer_coder: coder(&reduce.order()[..peer_columns], 0)?,
            changelog: ChangelogState::new(with_weight(&input), reduce.keys.clone()),
            evaluator: Evaluator {
                spec: Arc::clone(&spec),
                coder: coder(reduce.order(), input.fields().len())?,
                input,
                schema: Arc::clone(schema),
                output: with_weight(schema),
                incremental: match &reduce.reduction {
                    Reduction::Over { calls, .. } => calls.iter().map(|call| call.incremental().cloned()).collect(),
                    _ => None,
                },
                function: GroupFunction::new(reduce, Arc::clone(schema))?,
                limit: ranks.map_or(Limit::Rows(reduce.needs().unwrap_or(usize::MAX)), Limit::Ranks),
                lookahead,
            },
            spec,
            arrived: Vec::new(),
            keys: FastMap::default(),
            keys_by_pane: BTreeMap::new(),
            row_bytes: 0,
            mark: Micros::MIN,
            late_rows: 0,
        })
    }

    fn encode(&self, changes: &Batch) -> Result<Changes> {
        let (keys, peers) = (self.key_coder.encode(changes)?, self.peer_coder.encode(changes)?);
        let (times, weights) = (event_times(changes.column(self.spec.ttl.time))?, weights(changes));
        let mut encoded = Changes::default();
        for (n, bytes) in self.evaluator.coder.encode_each(changes)?.into_iter().enumerate() {
            let row = Row { bytes, peers: peers.row(n).len(), time: times[n], weight: weights[n] };
            let of_key = encoded.entry(Bytes::from_slice(keys.row(n))).or_default();
            of_key.entry(row.time.div_euclid(self.spec.pane())).or_default().push(row);
        }
        encoded.values_mut().flatten().for_each(|(_, rows)| rows.sort_by(|a, b| a.bytes.cmp(&b.bytes)));
        Ok(encoded)
    }

    fn apply(&mut self, changes: Changes) {
        for (key, changed) in changes {
            let panes = self.keys.entry(key.clone()).or_insert_with(|| Vec::with_capacity(changed.len()));
            for (number, rows) in changed {
                let index = panes.binary_search_by_key(&number, |pane| pane.number).unwrap_or_else(|index| {
                    panes.insert(index, Pane { number, ..Pane::default() });
                    self.keys_by_pane.entry(number).or_default().push(key.clone());
                    index
                });
                self.row_bytes -= panes[index].bytes();
                panes[index].apply(rows, self.spec.ttl.keep);
                self.row_bytes += panes[index].bytes();
            }
        }
    }

    /// The keys and numbers of the panes whose results `changes` can affect.
    fn affected_by(&self, changes: &Changes) -> Vec<(Bytes, i64)> {
        let mut affected = Vec::new();
        for (key, changed) in changes {
            let panes = self.keys.get(key).map_or(&[][..], Vec::as_slice);
            let others = panes.iter().filter(|pane| !changed.contains_key(&pane.number)).filter(|pane| {
                changed
                    .range(around(pane.number))
                    .any(|(_, rows)| pane.depends_on(&rows[0], panes, self.evaluator.lookahead))
            });
            affected.extend(changed.keys().chain(others.map(|pane| &pane.number)).map(|number| (key.clone(), *number)));
        }
        affected
    }

    /// The present results of the panes with these keys and numbers.
    fn results_of(&mut self, panes: &[(Bytes, i64)]) -> Result<Vec<Batch>> {
        self.evaluator.results(panes.iter().filter_map(|(key, number)| {
            let of_key = self.keys.get(key)?.as_slice();
            Some((&of_key[of_key.binary_search_by_key(number, |pane| pane.number).ok()?], of_key))
        }))
    }

    /// Advances the watermark, and evicts the panes whose cleanup delay has passed.
    fn advance(&mut self, mark: Watermark) {
        if mark != Watermark::END {
            self.mark = mark.micros();
        }
        let last = self.mark.saturating_sub(self.spec.cleanup_delay()).div_euclid(self.spec.pane());
        for key in self.keys_by_pane.extract_if(..=last, |_, _| true).flat_map(|(_, keys)| keys) {
            let Some(panes) = self.keys.get_mut(&key) else { continue };
            let due = panes.partition_point(|pane| pane.number <= last);
            self.row_bytes -= panes.drain(..due).map(|pane| pane.bytes()).sum::<usize>();
            if panes.is_empty() {
                self.keys.remove(&key);
            }
        }
    }
}

impl Operator for OverWithinTtl {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let (timely, late_rows) = without_expired_rows(&batch, self.mark, self.spec.ttl)?;
        self.late_rows += late_rows;
        let has_weights = timely.num_columns() > self.evaluator.input.fields().len();
        self.arrived.push(if has_weights { timely } else { added(&timely, self.changelog.schema())? });
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        if !self.arrived.is_empty() {
            let arrived =
                concat_batches(self.changelog.schema(), &std::mem::take(&mut self.arrived)).map_err(from_arrow)?;
            self.changelog.note(&arrived);
            let changes = self.encode(&arrived)?;
            let affected = self.affected_by(&changes);
            let mut results = self.results_of(&affected)?.iter().map(negated).collect::<Result<Vec<_>>>()?;
            self.apply(changes);
            results.extend(self.results_of(&affected)?);
            push_sliced(with_unit_weights(consolidated(&results, &self.evaluator.output)?)?, out);
        }
        self.advance(mark);
        Ok(())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.changelog.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        self.changelog.delta()
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for changes in self.changelog.changes_of(saved)? {
            self.apply(self.encode(&changes)?);
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.advance(mark);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let mut all = EncodedChanges::default();
        self.keys.values().flatten().flat_map(|pane| &pane.rows).for_each(|row| all.push(&[&row.bytes], 0, row.weight));
        let table = all.table(TABLE, &self.evaluator.coder, &self.evaluator.input, &self.spec.reduce.keys)?;
        Ok((all.len() > 0).then_some(table).into_iter().collect())
    }

    fn state_bytes(&self) -> usize {
        let panes = self.keys_by_pane.values().map(Vec::len).sum::<usize>() * size_of::<(Bytes, Pane)>();
        self.row_bytes + panes + self.keys.len() * size_of::<(Bytes, Vec<Pane>)>() + self.changelog.bytes()
    }
}
