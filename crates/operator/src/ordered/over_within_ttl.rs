//! Runs an [`OverWithinTtlStep`]. The panes that an epoch can affect are evaluated before and after its changes, and the difference is emitted.
//!
//! State: the input rows, by key and pane. A delta has the changes since the last one.

use super::group::GroupFunction;
use super::updating_rank::Ranks;
use crate::aggregate::panes::event_times;
use crate::aggregate::windowed::push_sliced;
use crate::changes::changelog::{ChangelogState, TABLE};
use crate::rows::encoded_changes::EncodedChanges;
use crate::rows::waiting::without_expired_rows;
use crate::rows::{Bytes, FastMap};
use arrow::compute::{SortOptions, concat_batches};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::{added, consolidated, negated, weights, with_unit_weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow, take_rows, with_types, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{OverWithinTtlStep, compared};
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

    fn bytes(&self) -> usize {
        self.rows.iter().map(|row| size_of::<Row>() + row.bytes.len()).sum()
    }
}

/// Changes by key and number of pane.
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
                    let own = &row.bytes[..row.peers];
                    if peers.replace(own) != Some(own) {
                        rank = if is_dense { rank + 1 } else { number };
                    }
                    rank <= max
                }
            }
        })
    }

    /// The rows within the limit that `pane` sees among the `panes` of its key, in order and repeated by their weights.
    fn partition<'a>(self, pane: &Pane, panes: &'a [Pane]) -> impl Iterator<Item = &'a Row> {
        let (near, mut rows) = (around(pane.number), Vec::new());
        let first = panes.partition_point(|other| other.number < *near.start());
        for other in panes[first..].iter().take_while(|other| near.contains(&other.number)) {
            let visible = other.rows.iter().filter(|row| pane.visible.contains(&row.time));
            rows.extend(self.of(visible.flat_map(|row| (0..row.weight).map(move |_| row))));
        }
        rows.sort_by_key(|row| &row.bytes);
        self.of(rows.into_iter())
    }
}

/// Computes the results of panes.
struct Evaluator {
    spec: Arc<OverWithinTtlStep>,
    input: SchemaRef,
    /// The columns of results, with the weight.
    output: SchemaRef,
    coder: Coder,
    function: GroupFunction,
    limit: Limit,
}

impl Evaluator {
    /// The results of `panes`, as insertions. Each comes with all panes of its key.
    fn results<'a>(&mut self, panes: impl Iterator<Item = (&'a Pane, &'a [Pane])>) -> Result<Vec<Batch>> {
        let (mut panes, mut results) = (panes.peekable(), Vec::new());
        while panes.peek().is_some() {
            let (mut rows, mut ends, mut numbers) = (Vec::new(), Vec::new(), Vec::new());
            while let Some((pane, of_key)) = panes.next_if(|_| rows.len() < BATCH_ROWS) {
                rows.extend(self.limit.partition(pane, of_key));
                ends.push(rows.len());
                numbers.push(pane.number);
            }
            let (all, ends) = self.function.evaluate(&self.decode(&rows)?, &ends)?;
            let (times, length) = (event_times(all.column(self.spec.ttl.time))?, self.spec.pane());
            let (mut own, mut start) = (Vec::new(), 0);
            for (end, number) in ends.into_iter().zip(numbers) {
                own.extend((start..end).filter(|row| times[*row].div_euclid(length) == number).map(|row| row as u32));
                start = end;
            }
            results.push(added(&take_rows(&all, own)?, &self.output)?);
        }
        Ok(results)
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
    /// Encodes the columns of the key and of ORDER BY.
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
        let coder = |width: usize| {
            let keys = reduce.keys.iter().map(|key| (*key, SortOptions::default()));
            Coder::ordered(&input, keys.chain(compared(reduce.order(), width, &reduce.keys)).collect())
        };
        Ok(OverWithinTtl {
            key_coder: Coder::new(&input, reduce.keys.clone())?,
            peer_coder: coder(0)?,
            changelog: ChangelogState::new(with_weight(&input), reduce.keys.clone()),
            evaluator: Evaluator {
                spec: Arc::clone(&spec),
                coder: coder(input.fields().len())?,
                input,
                output: with_weight(schema),
                function: GroupFunction::new(reduce, Arc::clone(schema))?,
                limit: ranks.map_or(Limit::Rows(reduce.needs().unwrap_or(usize::MAX)), Limit::Ranks),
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
        Ok(encoded)
    }

    /// Moves the rows of `changes` into the state, and leaves their keys and numbers of panes.
    fn apply(&mut self, changes: &mut Changes) {
        for (key, changed) in changes {
            let panes = self.keys.entry(key.clone()).or_insert_with(|| Vec::with_capacity(changed.len()));
            for (&number, rows) in changed {
                let index = panes.binary_search_by_key(&number, |pane| pane.number).unwrap_or_else(|index| {
                    panes.insert(index, Pane { number, ..Pane::default() });
                    self.keys_by_pane.entry(number).or_default().push(key.clone());
                    index
                });
                self.row_bytes -= panes[index].bytes();
                panes[index].apply(std::mem::take(rows), self.spec.ttl.keep);
                self.row_bytes += panes[index].bytes();
            }
        }
    }

    /// The present results of the panes that `changes` can affect.
    fn results_around(&mut self, changes: &Changes) -> Result<Vec<Batch>> {
        self.evaluator.results(changes.iter().flat_map(|(key, changed)| {
            let panes = self.keys.get(key).map_or(&[][..], Vec::as_slice);
            let affected = panes.iter().filter(|pane| changed.range(around(pane.number)).next().is_some());
            affected.map(move |pane| (pane, panes))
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
            let mut changes = self.encode(&arrived)?;
            let mut results = self.results_around(&changes)?.iter().map(negated).collect::<Result<Vec<_>>>()?;
            self.apply(&mut changes);
            results.extend(self.results_around(&changes)?);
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
            self.apply(&mut self.encode(&changes)?);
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
