//! Window join: joins the rows of two inputs window by window.
//!
//! A window's pairs are emitted in the epoch whose watermark, the lesser of both inputs', reaches its end. A row is late when its window
//! closed in an *earlier* epoch. A closed window is joined in slices, because it may have many more pairs than rows: one side is built into
//! a hash table by key, the other probes it batch by batch. State: the rows of open windows. A delta has the rows that came since the last
//! delta for windows that are still open.

use crate::aggregate::panes::{Span, cut_by_span, event_times};
use crate::rows::batch_buffer::BatchBuffer;
use crate::rows::key_table::columns_of;
use arrow::array::{Array, ArrayRef, BooleanArray, UInt32Array, new_null_array};
use arrow::compute::{interleave, take};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::keys::nulls_in;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, bytes_of, from_arrow};
use highwater_core::error::Result;
use highwater_core::state::{self, Delta};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::expr::Groups;
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{JoinKind, JoinStep, WindowBounds};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Slices of work done before the output so far must be passed on.
pub(crate) const SLICES: usize = 16;

/// Names of the tables in a delta, one for each input.
pub const TABLES: [&str; 2] = ["left", "right"];

/// The key number of a row that can have no match. [`Groups::find`] gives it to unknown keys.
const NO_KEY: usize = usize::MAX;

/// The window join operator.
pub struct Join {
    spec: Arc<JoinStep>,
    windows: [WindowBounds; 2],
    inputs: [SchemaRef; 2],
    schema: SchemaRef,
    open: BTreeMap<Span, [BatchBuffer; 2]>,
    /// Rows that came for the open windows since the last delta; None if the pipeline takes no deltas.
    unsaved: Option<BTreeMap<Span, [Vec<Batch>; 2]>>,
    /// Windows that have closed and whose pairs have not been emitted yet.
    closed: VecDeque<[BatchBuffer; 2]>,
    working: Option<HashJoin>,
    /// The watermark of the last complete epoch: windows that end at or before it have closed.
    mark: Watermark,
    late_rows: u64,
}

impl Join {
    /// Makes the operator of `spec` over rows of `inputs`, whose window bounds are in the columns `windows`. The output has the columns of
    /// `schema`.
    pub fn new(spec: Arc<JoinStep>, windows: [WindowBounds; 2], inputs: [SchemaRef; 2], schema: SchemaRef) -> Self {
        Join {
            spec,
            windows,
            inputs,
            schema,
            open: BTreeMap::new(),
            unsaved: None,
            closed: VecDeque::new(),
            working: None,
            mark: Watermark::NONE,
            late_rows: 0,
        }
    }

    /// Splits rows of input `port` by window.
    fn cut(&self, port: usize, rows: &Batch) -> Result<Vec<(Span, Batch)>> {
        let WindowBounds { start, end } = self.windows[port];
        cut_by_span(rows, &event_times(rows.column(start))?, &event_times(rows.column(end))?)
    }

    /// Makes a delta of rows of each input.
    fn delta_of(&self, batches: [Vec<Batch>; 2]) -> Result<Delta> {
        let table = |port: usize| {
            let keys = self.spec.route(port).key().to_vec();
            state::Table::of_batches(TABLES[port], &self.inputs[port], &batches[port], keys)
        };
        Ok([table(0)?, table(1)?].into_iter().flatten().collect())
    }
}

impl MultiInputOperator for Join {
    fn on_batch(&mut self, port: usize, batch: Batch, _: &mut Output) -> Result<()> {
        for (span, rows) in self.cut(port, &batch)? {
            if span.end <= self.mark.micros() {
                self.late_rows += rows.num_rows() as u64;
            } else {
                if let Some(unsaved) = &mut self.unsaved {
                    unsaved.entry(span).or_default()[port].push(rows.clone());
                }
                self.open.entry(span).or_default()[port].push(rows)?;
            }
        }
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
        self.mark = mark;
        while let Some(entry) = self.open.first_entry().filter(|entry| entry.key().end <= mark.micros()) {
            self.closed.push_back(entry.remove());
        }
        if let Some(unsaved) = &mut self.unsaved {
            while let Some(entry) = unsaved.first_entry().filter(|entry| entry.key().end <= mark.micros()) {
                entry.remove();
            }
        }
        Ok(())
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        for _ in 0..SLICES {
            if self.working.is_none() {
                let Some(window) = self.closed.pop_front() else { return Ok(false) };
                self.working = HashJoin::new(&self.spec, &self.inputs, &self.schema, window)?;
            }
            if let Some(matching) = &mut self.working
                && !matching.work(out)?
            {
                self.working = None;
            }
        }
        Ok(self.working.is_some() || !self.closed.is_empty())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let mut batches = <[Vec<Batch>; 2]>::default();
        for [left, right] in self.unsaved.as_mut().map(std::mem::take).unwrap_or_default().into_values() {
            batches[0].extend(left);
            batches[1].extend(right);
        }
        self.delta_of(batches)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let port = usize::from(table.name != TABLES[0]);
            let rows = table.into_rows(TABLES[port], &self.inputs[port])?;
            for (span, rows) in self.cut(port, &rows)? {
                self.open.entry(span).or_default()[port].push(rows)?;
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.open.retain(|span, _| span.end > mark.micros());
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let mut batches = <[Vec<Batch>; 2]>::default();
        for [left, right] in std::mem::take(&mut self.open).into_values() {
            batches[0].extend(left.into_batches()?);
            batches[1].extend(right.into_batches()?);
        }
        self.delta_of(batches)
    }

    fn state_bytes(&self) -> usize {
        self.open.values().chain(&self.closed).flatten().map(BatchBuffer::bytes).sum::<usize>()
            + self.working.as_ref().map_or(0, HashJoin::bytes)
    }
}

/// A hash join under way: of the rows of one closed window, or of all rows that probe one table.
pub(crate) struct HashJoin {
    spec: Arc<JoinStep>,
    inputs: [SchemaRef; 2],
    schema: SchemaRef,
    /// The input that is built into the table (0 or 1); the other one probes it.
    build_side: usize,
    table: Table,
    /// Rows that are still to probe the table.
    probes: VecDeque<Batch>,
    probe: Option<Probe>,
    /// Index of the next row of the table to check for being unmatched.
    leftover: usize,
}

/// The hash table: rows of one input by key.
struct Table {
    batches: Vec<Batch>,
    groups: Groups,
    /// True if each key has exactly one row, whose place in `rows` is then the key's number.
    is_unique: bool,
    /// By key number: where the key's rows start in `rows`. Rows with NULL in their key come after all keys.
    starts: Vec<usize>,
    /// The batch and the row in it of each row, sorted by key.
    rows: Vec<(u32, u32)>,
    /// By place in `rows`: true if the row has found a match.
    matched: Vec<bool>,
}

/// A slice of rows that probe the table.
struct Probe {
    rows: Batch,
    /// The key number of each row, or [`NO_KEY`].
    keys: Vec<usize>,
    matched: Vec<bool>,
    /// The next row to be joined, and how many of its matches are done.
    at: (usize, usize),
}

/// Pairs: a row of the probe, and a place in [`Table::rows`].
#[derive(Default)]
struct Pairs {
    probe: Vec<u32>,
    table: Vec<usize>,
}

impl HashJoin {
    /// Begins to join a closed window; None if it has no output.
    fn new(
        spec: &Arc<JoinStep>,
        inputs: &[SchemaRef; 2],
        schema: &SchemaRef,
        window: [BatchBuffer; 2],
    ) -> Result<Option<HashJoin>> {
        let kind = spec.kind;
        let idle = |side: usize| window[side].rows() == 0 && !kind.gives_unmatched(1 - side);
        if idle(0) || idle(1) {
            return Ok(None);
        }
        // semi, anti and mark joins emit a row of the first input once for all its matches, so the second input is the table
        let build_side = if kind.gives_pairs() && window[0].rows() < window[1].rows() { 0 } else { 1 };
        let [mut table, mut probes] = window;
        if build_side == 1 {
            std::mem::swap(&mut table, &mut probes);
        }
        let mut matching = HashJoin::with(spec, inputs, schema, build_side, table)?;
        matching.probes = probes.into_batches()?.into();
        Ok(Some(matching))
    }

    /// Builds the table of `rows`, which are input `build_side`. Probing rows are given by [`HashJoin::add`].
    pub(crate) fn with(
        spec: &Arc<JoinStep>,
        inputs: &[SchemaRef; 2],
        schema: &SchemaRef,
        build_side: usize,
        rows: BatchBuffer,
    ) -> Result<HashJoin> {
        Ok(HashJoin {
            table: Table::new(rows.into_batches()?, &inputs[build_side], &spec.sides[build_side].keys)?,
            probes: VecDeque::new(),
            spec: Arc::clone(spec),
            inputs: inputs.clone(),
            schema: Arc::clone(schema),
            build_side,
            probe: None,
            leftover: 0,
        })
    }

    /// Takes the rows out of the table, which is empty afterwards.
    pub(crate) fn take_table(&mut self) -> Vec<Batch> {
        std::mem::take(&mut self.table.batches)
    }

    /// Queues `rows` to probe the table.
    pub(crate) fn add(&mut self, rows: impl IntoIterator<Item = Batch>) {
        self.probes.extend(rows);
    }

    /// Emits at most one batch of pairs. False once all queued rows are done.
    pub(crate) fn work(&mut self, out: &mut Output) -> Result<bool> {
        let probe_side = 1 - self.build_side;
        if let Some(mut probe) = self.probe.take() {
            let pairs = self.next_pairs(&mut probe);
            if !pairs.probe.is_empty() {
                let pairs = self.filter_pairs(&probe, pairs)?;
                pairs.probe.iter().for_each(|&row| probe.matched[row as usize] = true);
                if self.spec.kind.gives_unmatched(self.build_side) {
                    pairs.table.iter().for_each(|&place| self.table.matched[place] = true);
                }
                if self.spec.kind.gives_pairs() {
                    let probed = Some((&probe.rows, pairs.probe.as_slice()));
                    self.push(probed, Some(&pairs.table), pairs.table.len(), None, out)?;
                }
                self.probe = Some(probe);
            } else if self.spec.kind == JoinKind::Mark {
                let rows: Vec<u32> = (0..probe.rows.num_rows() as u32).collect();
                self.push(Some((&probe.rows, &rows)), None, rows.len(), Some(probe.matched), out)?;
            } else {
                let kind = self.spec.kind;
                let leaves = |paired: bool| match kind {
                    JoinKind::Semi => paired,
                    _ => !paired && kind.gives_unmatched(probe_side),
                };
                let rows: Vec<u32> =
                    (0..probe.rows.num_rows() as u32).filter(|row| leaves(probe.matched[*row as usize])).collect();
                self.push(Some((&probe.rows, &rows)), None, rows.len(), None, out)?;
            }
            return Ok(true);
        }
        if let Some(batch) = self.probes.pop_front() {
            let rows = batch.slice(0, BATCH_ROWS.min(batch.num_rows()));
            if rows.num_rows() < batch.num_rows() {
                self.probes.push_front(batch.slice(rows.num_rows(), batch.num_rows() - rows.num_rows()));
            }
            let keys = self.table.find(&rows, &self.spec.sides[probe_side].keys)?;
            let kind = self.spec.kind;
            let needs_pairs_only = kind.gives_pairs() && !kind.gives_unmatched(self.build_side);
            if self.table.is_unique && needs_pairs_only && self.spec.condition.is_none() {
                self.push_unique_matches(&rows, keys, out)?;
            } else if !kind.gives_pairs() && self.spec.condition.is_none() {
                // the key alone decides whether a row has a match, so no pairs are needed
                let matched = keys.iter().map(|key| *key != NO_KEY).collect();
                self.probe = Some(Probe { matched, rows, at: (keys.len(), 0), keys });
            } else {
                self.probe = Some(Probe { matched: vec![false; keys.len()], rows, keys, at: (0, 0) });
            }
            return Ok(true);
        }
        if !self.spec.kind.gives_pairs() || !self.spec.kind.gives_unmatched(self.build_side) {
            return Ok(false);
        }
        let end = self.table.rows.len().min(self.leftover + BATCH_ROWS);
        let unmatched: Vec<usize> = (self.leftover..end).filter(|place| !self.table.matched[*place]).collect();
        self.push(None, Some(&unmatched), unmatched.len(), None, out)?;
        self.leftover = end;
        Ok(end < self.table.rows.len())
    }

    /// Joins `rows` with the one row that each of their `keys` has at most. As with other tables, unmatched rows follow the pairs.
    fn push_unique_matches(&self, rows: &Batch, mut keys: Vec<usize>, out: &mut Output) -> Result<()> {
        let mut matched: Vec<u32> = (0..keys.len() as u32).collect();
        let mut unmatched = Vec::new();
        if keys.contains(&NO_KEY) {
            unmatched.extend(matched.extract_if(.., |row| keys[*row as usize] == NO_KEY));
            keys = matched.iter().map(|row| keys[*row as usize]).collect();
        }
        self.push(Some((rows, &matched)), Some(&keys), keys.len(), None, out)?;
        if self.spec.kind.gives_unmatched(1 - self.build_side) {
            self.push(Some((rows, &unmatched)), None, unmatched.len(), None, out)?;
        }
        Ok(())
    }

    /// Finds the next pairs with equal keys, at most [`BATCH_ROWS`] of them.
    fn next_pairs(&self, probe: &mut Probe) -> Pairs {
        let once = !self.spec.kind.gives_pairs();
        let mut pairs = Pairs::default();
        while probe.at.0 < probe.keys.len() && pairs.probe.len() < BATCH_ROWS {
            let (row, match_index) = probe.at;
            let candidates = match probe.keys[row] {
                key if key != NO_KEY && !(once && probe.matched[row]) => {
                    self.table.starts[key]..self.table.starts[key + 1]
                }
                _ => 0..0,
            };
            let from = candidates.start + match_index;
            let to = candidates.end.min(from + BATCH_ROWS - pairs.probe.len());
            pairs.table.extend(from..to);
            pairs.probe.resize(pairs.table.len(), row as u32);
            probe.at = if to == candidates.end { (row + 1, 0) } else { (row, to - candidates.start) };
        }
        pairs
    }

    /// Keeps the pairs that satisfy the join condition.
    fn filter_pairs(&self, probe: &Probe, pairs: Pairs) -> Result<Pairs> {
        let Some(condition) = &self.spec.condition else { return Ok(pairs) };
        let rows = UInt32Array::from(pairs.probe);
        let located = self.table.locate(&pairs.table);
        let read = |&(side, column): &(usize, usize)| match side == self.build_side {
            true => self.table.column(column, &located),
            false => take(probe.rows.column(column), &rows, None).map_err(from_arrow),
        };
        let columns = condition.reads.iter().map(read).collect::<Result<Vec<_>>>()?;
        let holds = condition.expr.holds(&batch_of(Arc::clone(&condition.schema), columns, rows.len())?)?;
        let kept = (0..rows.len()).filter(|&pair| holds[pair]);
        let (probe, table) = kept.map(|pair| (rows.value(pair), pairs.table[pair])).unzip();
        Ok(Pairs { probe, table })
    }

    /// Emits rows of the probe joined with rows of the table, with NULL for a side that is missing. `marks` is added as the last column.
    fn push(
        &self,
        probe: Option<(&Batch, &[u32])>,
        table: Option<&[usize]>,
        count: usize,
        marks: Option<Vec<bool>>,
        out: &mut Output,
    ) -> Result<()> {
        if count == 0 {
            return Ok(());
        }
        let indices = probe.map(|(batch, rows)| (batch, UInt32Array::from_iter_values(rows.iter().copied())));
        let is_whole = probe.is_some_and(|(batch, rows)| rows.iter().copied().eq(0..batch.num_rows() as u32));
        let located = table.map(|places| self.table.locate(places));
        let mut columns = Vec::with_capacity(self.schema.fields().len());
        for (side, of_side) in self.spec.sides.iter().enumerate() {
            for &column in &of_side.output {
                columns.push(match (side == self.build_side, &indices, &located) {
                    (false, Some((batch, _)), _) if is_whole => Arc::clone(batch.column(column)),
                    (true, _, Some(located)) => self.table.column(column, located)?,
                    (false, Some((batch, rows)), _) => take(batch.column(column), rows, None).map_err(from_arrow)?,
                    _ => new_null_array(self.inputs[side].field(column).data_type(), count),
                });
            }
        }
        columns.extend(marks.map(|marks| Arc::new(BooleanArray::from(marks)) as ArrayRef));
        out.push(batch_of(Arc::clone(&self.schema), columns, count)?);
        Ok(())
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        bytes_of(self.table.batches.iter().chain(&self.probes))
            + self.table.groups.bytes()
            + size_of_val(self.table.rows.as_slice())
    }
}

impl Table {
    fn new(batches: Vec<Batch>, schema: &SchemaRef, keys: &[usize]) -> Result<Self> {
        let mut groups = Groups::new(Arc::new(schema.project(keys).map_err(from_arrow)?))?;
        let mut numbers = vec![Vec::new(); batches.len()];
        for (batch, numbers) in batches.iter().zip(&mut numbers) {
            let columns = columns_of(batch, keys);
            groups.intern(&columns, batch.num_rows(), numbers)?;
            mask_null_keys(&columns, numbers);
        }
        let count = groups.len();
        // counting sort: count the rows of each key, sum the counts to where they start, then place the rows
        let mut starts = vec![0; count + 2];
        let place = |number: &usize| count.min(*number);
        numbers.iter().flatten().for_each(|number| starts[place(number) + 1] += 1);
        let is_unique = starts[1..].iter().take(count).all(|rows| *rows == 1);
        (1..starts.len()).for_each(|key| starts[key] += starts[key - 1]);
        let mut next = starts.clone();
        let mut rows = vec![(0, 0); starts[count + 1]];
        for (batch, numbers) in numbers.iter().enumerate() {
            for (row, number) in numbers.iter().enumerate() {
                let next = &mut next[place(number)];
                rows[*next] = (batch as u32, row as u32);
                *next += 1;
            }
        }
        Ok(Table { matched: vec![false; rows.len()], batches, groups, is_unique, starts, rows })
    }

    /// The key number of each of `rows`, whose key is in the columns `keys`.
    fn find(&mut self, rows: &Batch, keys: &[usize]) -> Result<Vec<usize>> {
        let columns = columns_of(rows, keys);
        let mut numbers = Vec::new();
        self.groups.find(&columns, rows.num_rows(), &mut numbers)?;
        mask_null_keys(&columns, &mut numbers);
        Ok(numbers)
    }

    /// The batch and the row in it of the given `places` of `rows`.
    fn locate(&self, places: &[usize]) -> Vec<(usize, usize)> {
        places.iter().map(|place| self.rows[*place]).map(|(batch, row)| (batch as usize, row as usize)).collect()
    }

    /// The values that the `located` rows have in `column`.
    fn column(&self, column: usize, located: &[(usize, usize)]) -> Result<ArrayRef> {
        let arrays: Vec<&dyn Array> = self.batches.iter().map(|batch| batch.column(column).as_ref()).collect();
        interleave(&arrays, located).map_err(from_arrow)
    }
}

/// Sets the `numbers` of the rows with a NULL in their key `columns` to [`NO_KEY`].
fn mask_null_keys(columns: &[ArrayRef], numbers: &mut [usize]) {
    if let Some(nulls) = nulls_in(columns) {
        numbers.iter_mut().zip(&nulls).filter(|(_, valid)| !valid).for_each(|(number, _)| *number = NO_KEY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{AsArray, Int64Array, TimestampMicrosecondArray};
    use arrow::datatypes::{DataType, Field, Int64Type, Schema};
    use highwater_core::batch::event_time_type;
    use highwater_plan::{JoinScope, JoinSide};

    fn schema() -> SchemaRef {
        let bound = |name: &str| Field::new(name, event_time_type(), false);
        Arc::new(Schema::new(vec![bound("start"), bound("end"), Field::new("n", DataType::Int64, true)]))
    }

    fn rows(end: i64, values: std::ops::Range<i64>) -> Batch {
        let count = (values.end - values.start) as usize;
        let bound = |micros| Arc::new(TimestampMicrosecondArray::from_value(micros, count)) as ArrayRef;
        let columns = vec![bound(0), bound(end), Arc::new(Int64Array::from_iter_values(values)) as ArrayRef];
        Batch::try_new(schema(), columns).unwrap()
    }

    fn join(kind: JoinKind, keys: Vec<usize>) -> Join {
        let side = || JoinSide { keys: keys.clone(), output: vec![2] };
        let windows = [WindowBounds { start: 0, end: 1 }; 2];
        let number = |name: &str| Field::new(name, DataType::Int64, true);
        let output = Arc::new(Schema::new(vec![number("a"), number("b")]));
        let scope = JoinScope::InWindows(windows);
        let spec = JoinStep { kind, scope, sides: [side(), side()], condition: None, nulls_equal: false };
        Join::new(Arc::new(spec), windows, [schema(), schema()], output)
    }

    #[test]
    fn pairs_are_emitted_in_slices() {
        let mut join = join(JoinKind::Inner, Vec::new());
        let mut out = Output::default();
        for part in 0..3 {
            join.on_batch(0, rows(10, part * 1000..(part + 1) * 1000), &mut out).unwrap();
        }
        join.on_batch(1, rows(10, 0..2000), &mut out).unwrap();
        join.on_epoch(0, Watermark::at(10), &mut out).unwrap();
        assert_eq!(out.drain().count(), 0, "a closed window is worked off later");
        let (mut pairs, mut sum) = (0, 0_i128);
        let mut more = true;
        while more {
            more = join.emit_next(&mut out).unwrap();
            let mut emitted = 0;
            for batch in out.drain() {
                assert!(batch.num_rows() <= BATCH_ROWS);
                emitted += batch.num_rows();
                let values = |column: usize| batch.column(column).as_primitive::<Int64Type>().values().iter();
                sum += values(0).zip(values(1)).map(|(a, b)| i128::from(a * 10_000 + b)).sum::<i128>();
            }
            assert!(emitted <= SLICES * BATCH_ROWS, "{emitted} rows at once");
            pairs += emitted;
        }
        assert_eq!(pairs, 3000 * 2000);
        let numbers = |count: i128| count * (count - 1) / 2;
        assert_eq!(sum, numbers(3000) * 10_000 * 2000 + numbers(2000) * 3000);
    }

    #[test]
    fn a_row_is_late_when_its_window_closed_in_an_earlier_epoch() {
        let mut join = join(JoinKind::Full, vec![2]);
        let mut out = Output::default();
        join.on_batch(0, rows(10, 0..3), &mut out).unwrap();
        join.on_batch(1, rows(20, 0..2), &mut out).unwrap();
        join.on_epoch(0, Watermark::at(15), &mut out).unwrap();
        assert!(!join.emit_next(&mut out).unwrap());
        assert_eq!(out.drain().map(|batch| batch.num_rows()).sum::<usize>(), 3);
        join.on_batch(1, rows(10, 0..4), &mut out).unwrap();
        join.on_batch(0, rows(20, 1..3), &mut out).unwrap();
        join.on_epoch(1, Watermark::END, &mut out).unwrap();
        assert_eq!(join.take_late_rows(), 4);
        while join.emit_next(&mut out).unwrap() {}
        assert_eq!(out.drain().map(|batch| batch.num_rows()).sum::<usize>(), 3, "0, 1 with 1, 2");
    }
}
