//! Top-N upstream of a window under `state_ttl`. A row at event time `t` is ranked among its *competitors*: the rows of its partition in
//! the open interval `(t - ttl, t + ttl)`.
//!
//! Expiry changes no rank, so the results do not depend on how far an epoch moves the watermark.
//!
//! Rows are kept sorted in buckets of one time to live. A row competes only with its own bucket and both neighbours, and all emitted rows
//! are among the first N of their key in a bucket. State: the rows that a new one may compete with, and their ranks. A delta has the changed ones.

use crate::event_time::event_times;
use crate::results::push_sliced;
use crate::rows::FastMap;
use crate::rows::encoded_changes::EncodedChanges;
use crate::rows::waiting::without_expired_rows;
use arrow::array::{AsArray, UInt64Array};
use arrow::compute::{SortOptions, concat_batches};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt64Type};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, bytes_of, from_arrow, with_types, with_weight};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{TopStep, Ttl, compared};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::Arc;

/// Name of the table in a delta.
const TABLE: &str = "ranked";

/// Estimated bytes for a row beside its encoding: in its bucket, in the heap, and for its reference count.
const ROW_OVERHEAD: usize = 112;

/// An encoded row. It begins with its key, and byte order is the order of the ranking.
type Row = Arc<[u8]>;

/// The rank of a row. Both counts only grow, and stop at the number of rows that are ranked.
#[derive(Clone, Copy)]
struct Rank {
    time: Micros,
    /// The number of competing rows that sort before it.
    preceding: u64,
    /// The number of equal rows, which have consecutive ranks.
    copies: u64,
}

/// The rows that an epoch has changed, each with its rank before the epoch and its present one.
type Changed = FastMap<Row, [Rank; 2]>;

fn update(row: &Row, rank: &mut Rank, new: Rank, changed: &mut Changed) {
    changed.entry(Arc::clone(row)).or_insert([*rank; 2])[1] = new;
    *rank = new;
}

/// A merge cursor over the sorted rows of one bucket. For each probe row, in ascending order, it counts the competitors that rank higher.
struct RankCursor<I: Iterator> {
    competitors: Peekable<I>,
    /// The bucket of the rows minus that of the competitors: -1, 0 or 1. Times are multiplied by it, so that the greatest is the nearest.
    direction: i64,
    keep: Micros,
    limit: usize,
    /// The `limit` nearest times of the competitors so far, ascending.
    nearest: VecDeque<Micros>,
}

impl<'a, I: Iterator<Item = (&'a Row, &'a Rank)>> RankCursor<I> {
    fn new(competitors: I, direction: i64, keep: Micros, limit: usize) -> Self {
        RankCursor { competitors: competitors.peekable(), direction, keep, limit, nearest: VecDeque::new() }
    }

    /// [`Rank::preceding`] of `row`, with these competitors added.
    fn preceding(&mut self, row: &Row, rank: &Rank) -> u64 {
        let too_far = (rank.time * self.direction).saturating_sub(self.keep);
        let mut count =
            rank.preceding + (self.nearest.len() - self.nearest.partition_point(|time| *time <= too_far)) as u64;
        while count < self.limit as u64
            && let Some((_, competitor)) = self.competitors.next_if(|(other, _)| *other < row)
        {
            let time = competitor.time * self.direction;
            for _ in 0..competitor.copies {
                self.nearest.insert(self.nearest.partition_point(|other| *other <= time), time);
                count += u64::from(time > too_far);
            }
            self.nearest.drain(..self.nearest.len().saturating_sub(self.limit));
        }
        count.min(self.limit as u64)
    }
}

/// The operator. Its output has the columns of its input, the row number if it is asked for, and the weight.
pub struct TopWithinTtl {
    spec: Arc<TopStep>,
    ttl: Ttl,
    input: SchemaRef,
    output: SchemaRef,
    /// The columns of the state: those of the input, and both counts of the [`Rank`].
    saved: SchemaRef,
    key_coder: Coder,
    row_coder: Coder,
    /// Rows of the open epoch.
    arrived: Vec<Batch>,
    buckets: BTreeMap<i64, BTreeMap<Row, Rank>>,
    by_time: BinaryHeap<Reverse<(Micros, Row)>>,
    row_bytes: usize,
    /// State that is in no delta yet; None if the pipeline takes no deltas.
    unsaved: Option<Vec<Batch>>,
    /// The last finite watermark. The end-of-input watermark evicts nothing, since the pipeline may be resumed.
    mark: Micros,
    late_rows: u64,
}

impl TopWithinTtl {
    /// Makes the operator for rows with the columns of `input`. The output has those of `schema` and the weight.
    pub fn new(spec: Arc<TopStep>, ttl: Ttl, input: SchemaRef, schema: &SchemaRef) -> Result<Self> {
        let keys = spec.keys.iter().map(|key| (*key, SortOptions::default()));
        let columns = keys.chain(compared(&spec.order, input.fields().len(), &spec.keys)).collect();
        let counts = ["preceding rows", "copies"].map(|name| Arc::new(Field::new(name, DataType::UInt64, false)));
        Ok(TopWithinTtl {
            key_coder: Coder::new(&input, spec.keys.clone())?,
            row_coder: Coder::ordered(&input, columns)?,
            saved: Arc::new(Schema::new([input.fields(), counts.as_slice()].concat())),
            output: with_weight(schema),
            spec,
            ttl,
            input,
            arrived: Vec::new(),
            buckets: BTreeMap::new(),
            by_time: BinaryHeap::new(),
            row_bytes: 0,
            unsaved: None,
            mark: Micros::MIN,
            late_rows: 0,
        })
    }

    fn bucket_of(&self, time: Micros) -> i64 {
        time.div_euclid(self.ttl.keep)
    }

    /// The rank of `row`. If the row is new, that is `initial`.
    fn rank_of(&mut self, row: &Row, initial: Rank) -> &mut Rank {
        self.buckets.entry(self.bucket_of(initial.time)).or_default().entry(Arc::clone(row)).or_insert_with(|| {
            self.by_time.push(Reverse((initial.time, Arc::clone(row))));
            self.row_bytes += row.len() + ROW_OVERHEAD;
            initial
        })
    }

    /// Adds to the rank of each stored row of `key` the `new` competitors that sort before it. `new` is sorted, and lies in bucket `own`.
    fn demote_stored_rows(&mut self, key: &[u8], own: i64, new: &[(Row, Rank)], changed: &mut Changed) {
        let limit = self.spec.kept();
        for (bucket, rows) in self.buckets.range_mut(own - 1..=own + 1) {
            let competitors = new.iter().map(|(row, rank)| (row, rank));
            let mut cursor = RankCursor::new(competitors, bucket - own, self.ttl.keep, limit);
            let from_key = rows.range_mut::<[u8], _>((Bound::Included(key), Bound::Unbounded));
            for (row, rank) in from_key.take_while(|(row, _)| row.starts_with(key)).take(limit) {
                let preceding = cursor.preceding(row, rank);
                if preceding > rank.preceding {
                    update(row, rank, Rank { preceding, ..*rank }, changed);
                }
            }
        }
    }

    /// Ranks and stores the sorted `new` rows of `key` in bucket `own`, which are ranked among themselves.
    fn insert(&mut self, key: &[u8], own: i64, new: &mut [(Row, Rank)], changed: &mut Changed) {
        let limit = self.spec.kept();
        // all rows of their own bucket compete, so most need no look at its neighbours
        for bucket in [own, own - 1, own + 1] {
            let Some(rows) = self.buckets.get(&bucket) else { continue };
            let from_key = rows.range::<[u8], _>((Bound::Included(key), Bound::Unbounded));
            let competitors = from_key.take_while(|(row, _)| row.starts_with(key));
            let mut cursor = RankCursor::new(competitors, own - bucket, self.ttl.keep, limit);
            new.iter_mut().take(limit).for_each(|(row, rank)| rank.preceding = cursor.preceding(row, rank));
        }
        for (row, new) in new {
            let rank = self.rank_of(row, Rank { copies: 0, ..*new });
            update(row, rank, Rank { copies: (rank.copies + 1).min(limit as u64), ..*rank }, changed);
        }
    }

    /// Ranks `rows`, and emits the changes of the ranking.
    fn apply(&mut self, rows: &Batch, out: &mut Output) -> Result<()> {
        let (keys, encoded) = (self.key_coder.encode(rows)?, self.row_coder.encode(rows)?);
        let times = event_times(rows.column(self.ttl.time))?;
        let mut order =
            Vec::from_iter((0..rows.num_rows()).map(|row| (self.bucket_of(times[row]), encoded.row(row), row)));
        order.sort_unstable();
        let (mut changed, mut new) = (Changed::with_capacity_and_hasher(order.len(), Default::default()), Vec::new());
        for group in order.chunk_by(|a, b| a.0 == b.0 && keys.row(a.2) == keys.row(b.2)) {
            new.clear();
            for (index, &(_, encoded, row)) in group.iter().enumerate() {
                new.push((
                    encoded.into(),
                    Rank { time: times[row], preceding: index.min(self.spec.kept()) as u64, copies: 1 },
                ));
            }
            let (bucket, _, first) = group[0];
            self.demote_stored_rows(keys.row(first), bucket, &new, &mut changed);
            self.insert(keys.row(first), bucket, &mut new, &mut changed);
        }
        if self.unsaved.is_some() {
            let state = self.state_of(changed.iter().map(|(row, [_, rank])| (row, rank)))?;
            self.unsaved.get_or_insert_default().push(state);
        }
        push_sliced(self.changelog(&changed)?, out);
        Ok(())
    }

    fn changelog(&self, changed: &Changed) -> Result<Batch> {
        let (skip, limit, mut changes) = (self.spec.skip as u64, self.spec.kept() as u64, EncodedChanges::default());
        for (row, ranks) in changed {
            let start = changes.len();
            for (rank, weight) in ranks.iter().zip([-1, 1]) {
                for index in rank.preceding.max(skip)..(rank.preceding + rank.copies).min(limit) {
                    changes.push(&[row], if self.spec.numbered { index + 1 } else { 0 }, weight);
                }
            }
            changes.consolidate_from(start);
        }
        let mut columns = changes.columns(&self.row_coder, &self.row_coder.places())?;
        if self.spec.numbered {
            columns.push(Arc::new(UInt64Array::from_iter_values(changes.tags())));
        }
        changes.finish(with_types(&columns, &self.output)?, &self.output)
    }

    fn state_of<'a>(&self, rows: impl Iterator<Item = (&'a Row, &'a Rank)>) -> Result<Batch> {
        let (rows, ranks): (Vec<&[u8]>, Vec<Rank>) = rows.map(|(row, rank)| (row.as_ref(), *rank)).unzip();
        let mut columns = self.row_coder.decode_in_schema_order(rows)?;
        columns.push(Arc::new(UInt64Array::from_iter_values(ranks.iter().map(|rank| rank.preceding))));
        columns.push(Arc::new(UInt64Array::from_iter_values(ranks.iter().map(|rank| rank.copies))));
        batch_of(Arc::clone(&self.saved), with_types(&columns, &self.saved)?, ranks.len())
    }

    fn table(&self, batches: &[Batch]) -> Result<Delta> {
        Ok(Table::of_batches(TABLE, &self.saved, batches, self.spec.keys.clone())?.into_iter().collect())
    }

    /// Advances the watermark, and evicts the rows whose [cleanup delay](Ttl::cleanup_delay) has passed.
    fn advance(&mut self, mark: Watermark) {
        if mark != Watermark::END {
            self.mark = mark.micros();
        }
        while self
            .by_time
            .peek()
            .is_some_and(|Reverse((time, _))| time.saturating_add(self.ttl.cleanup_delay()) <= self.mark)
            && let Some(Reverse((time, row))) = self.by_time.pop()
        {
            self.row_bytes -= row.len() + ROW_OVERHEAD;
            self.buckets.entry(self.bucket_of(time)).and_modify(|rows| _ = rows.remove(&row));
        }
        self.buckets.retain(|_, rows| !rows.is_empty());
    }
}

impl Operator for TopWithinTtl {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let (timely, late_rows) = without_expired_rows(&batch, self.mark, self.ttl)?;
        self.late_rows += late_rows;
        self.arrived.push(timely);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        if !self.arrived.is_empty() {
            let rows = concat_batches(&self.input, &std::mem::take(&mut self.arrived)).map_err(from_arrow)?;
            self.apply(&rows, out)?;
        }
        self.advance(mark);
        Ok(())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let unsaved = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        self.table(&unsaved)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let rows = table.into_rows(TABLE, &self.saved)?;
            let (encoded, width) = (self.row_coder.encode(&rows)?, self.input.fields().len());
            let [preceding, copies] = [width, width + 1].map(|column| rows.column(column).as_primitive::<UInt64Type>());
            for (row, &time) in event_times(rows.column(self.ttl.time))?.iter().enumerate() {
                let rank = self.rank_of(&encoded.row(row).into(), Rank { time, preceding: 0, copies: 0 });
                rank.preceding = rank.preceding.max(preceding.value(row));
                rank.copies = rank.copies.max(copies.value(row));
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.advance(mark);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.table(&[self.state_of(self.buckets.values().flatten())?])
    }

    fn state_bytes(&self) -> usize {
        self.row_bytes + bytes_of(self.unsaved.iter().flatten())
    }
}
