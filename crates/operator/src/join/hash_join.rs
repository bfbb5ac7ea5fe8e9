//! The hash join of a closed window or a bounded table: one complete input is indexed by key, and the other probes it batch by batch.

use super::key_index::{KeyIndex, Matches, rows_where};
use crate::rows::batch_buffer::BatchBuffer;
use arrow::array::{Array, ArrayRef, BooleanArray, UInt32Array, new_null_array};
use arrow::compute::{concat_batches, interleave, take};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, bytes_of, from_arrow};
use highwater_core::error::Result;
use highwater_plan::operator::Output;
use highwater_plan::{JoinKind, JoinStep};
use std::cell::LazyCell;
use std::collections::VecDeque;
use std::sync::Arc;

/// A table up to this size is copied into one batch, from which rows are gathered faster.
const CONTIGUOUS_BYTES_MAX: usize = 32 << 20;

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
    index: KeyIndex,
    /// True if each key has exactly one row, whose place in `rows` is then the key's number.
    is_unique: bool,
    /// By key number: where the key's rows start in `rows`. Rows with NULL in their key come after all keys.
    starts: Vec<usize>,
    /// The batch and the row in it of each row, sorted by key. Empty if the join reads only the keys.
    rows: Vec<(u32, u32)>,
    /// By place in `rows`: true if the row has found a match.
    matched: Vec<bool>,
}

/// A slice of rows that probe the table.
struct Probe {
    rows: Batch,
    /// The rows whose keys are in the table.
    candidates: Matches,
    matched: Vec<bool>,
    /// The next candidate to be joined, and how many of its matches are done.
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
    pub(crate) fn new(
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
            table: Table::new(rows.into_batches()?, &inputs[build_side], spec, build_side)?,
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
            } else {
                self.push_single_rows(&probe.rows, probe.matched, out)?;
            }
            return Ok(true);
        }
        if let Some(batch) = self.probes.pop_front() {
            let rows = batch.slice(0, BATCH_ROWS.min(batch.num_rows()));
            if rows.num_rows() < batch.num_rows() {
                self.probes.push_front(batch.slice(rows.num_rows(), batch.num_rows() - rows.num_rows()));
            }
            let candidates = self.table.index.find(&rows, &self.spec.sides[probe_side].keys)?;
            let kind = self.spec.kind;
            let has_one_pair = self.table.is_unique && !kind.gives_unmatched(self.build_side);
            if self.spec.condition.is_none() && (has_one_pair || !kind.gives_pairs()) {
                self.push_matches(&rows, &candidates, out)?;
            } else {
                self.probe = Some(Probe { matched: vec![false; rows.num_rows()], rows, candidates, at: (0, 0) });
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

    /// Joins `rows` where the key alone decides, and a row has one result at most. As with other tables, unmatched rows follow the pairs.
    fn push_matches(&self, rows: &Batch, matches: &Matches, out: &mut Output) -> Result<()> {
        let kind = self.spec.kind;
        if kind.gives_pairs() || kind == JoinKind::Semi {
            let places = kind.gives_pairs().then_some(matches.keys.as_slice());
            self.push(Some((rows, &matches.rows)), places, matches.rows.len(), None, out)?;
        }
        if kind.gives_unmatched(1 - self.build_side) {
            let mut matched = vec![false; rows.num_rows()];
            matches.rows.iter().for_each(|row| matched[*row as usize] = true);
            self.push_single_rows(rows, matched, out)?;
        }
        Ok(())
    }

    /// Emits the probe-side `rows` of a semi, anti or mark join, or the unmatched ones of an outer join.
    fn push_single_rows(&self, rows: &Batch, matched: Vec<bool>, out: &mut Output) -> Result<()> {
        let (emitted, marks) = match self.spec.kind {
            JoinKind::Mark => (Vec::from_iter(0..rows.num_rows() as u32), Some(matched)),
            JoinKind::Semi => (rows_where(&matched, |is_matched| is_matched), None),
            kind if kind.gives_unmatched(1 - self.build_side) => (rows_where(&matched, |is_matched| !is_matched), None),
            _ => return Ok(()),
        };
        self.push(Some((rows, &emitted)), None, emitted.len(), marks, out)
    }

    /// Finds the next pairs with equal keys, at most [`BATCH_ROWS`] of them.
    fn next_pairs(&self, probe: &mut Probe) -> Pairs {
        let once = !self.spec.kind.gives_pairs();
        let mut pairs = Pairs::default();
        while probe.at.0 < probe.candidates.rows.len() && pairs.probe.len() < BATCH_ROWS {
            let (candidate, done) = probe.at;
            let row = probe.candidates.rows[candidate];
            let key = probe.candidates.keys[candidate];
            let is_decided = once && probe.matched[row as usize];
            let places = if is_decided { 0..0 } else { self.table.starts[key]..self.table.starts[key + 1] };
            let from = places.start + done;
            let to = places.end.min(from + BATCH_ROWS - pairs.probe.len());
            pairs.table.extend(from..to);
            pairs.probe.resize(pairs.table.len(), row);
            probe.at = if to == places.end { (candidate + 1, 0) } else { (candidate, to - places.start) };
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
        let nulls = |side: usize, column: usize| new_null_array(self.inputs[side].field(column).data_type(), count);
        let probe_side = 1 - self.build_side;
        let is_whole = probe.is_some_and(|(batch, rows)| rows.iter().copied().eq(0..batch.num_rows() as u32));
        let indices = probe.map(|(batch, rows)| (batch, UInt32Array::from(rows.to_vec())));
        let of_probe = self.spec.sides[probe_side].output.iter().map(|&column| match &indices {
            Some((batch, _)) if is_whole => Ok(Arc::clone(batch.column(column))),
            Some((batch, rows)) => take(batch.column(column), rows, None).map_err(from_arrow),
            None => Ok(nulls(probe_side, column)),
        });
        let of_probe = of_probe.collect::<Result<Vec<_>>>()?;
        let located = LazyCell::new(|| self.table.locate(table.unwrap_or_default()));
        let of_table = self.spec.sides[self.build_side].output.iter().map(|&column| match self.equal_output(column) {
            _ if table.is_none() => Ok(nulls(self.build_side, column)),
            Some(equal) if probe.is_some() => Ok(Arc::clone(&of_probe[equal])),
            _ => self.table.column(column, &located),
        });
        let of_table = of_table.collect::<Result<Vec<_>>>()?;
        let sides = if probe_side == 0 { [of_probe, of_table] } else { [of_table, of_probe] };
        let mut columns = sides.concat();
        columns.extend(marks.map(|marks| Arc::new(BooleanArray::from(marks)) as ArrayRef));
        out.push(batch_of(Arc::clone(&self.schema), columns, count)?);
        Ok(())
    }

    /// The place in the probing side's output of a key that is identical to the table's `column` in every pair.
    fn equal_output(&self, column: usize) -> Option<usize> {
        let data_type = self.inputs[self.build_side].field(column).data_type();
        // -0.0 matches 0.0
        if data_type.is_floating() || data_type.is_nested() {
            return None;
        }
        let part = self.spec.sides[self.build_side].keys.iter().position(|key| *key == column)?;
        let probing = &self.spec.sides[1 - self.build_side];
        probing.output.iter().position(|output| *output == probing.keys[part])
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        bytes_of(self.table.batches.iter().chain(&self.probes))
            + self.table.index.bytes()
            + size_of_val(self.table.rows.as_slice())
            + size_of_val(self.table.starts.as_slice())
    }
}

/// Some rows of a [`Table`].
enum Located {
    /// Their indexes in its only batch.
    InOne(UInt32Array),
    /// The batch of each, and its index there.
    InSeveral(Vec<(usize, usize)>),
}

impl Table {
    /// Indexes `batches`, which are input `side` of the join `spec`.
    fn new(mut batches: Vec<Batch>, schema: &SchemaRef, spec: &JoinStep, side: usize) -> Result<Self> {
        let keys = &spec.sides[side].keys;
        if !spec.kind.gives_pairs() && spec.condition.is_none() {
            let index = KeyIndex::new(&batches, schema, keys, None)?;
            return Ok(Table {
                batches,
                index,
                is_unique: false,
                starts: Vec::new(),
                rows: Vec::new(),
                matched: Vec::new(),
            });
        }
        if batches.len() > 1 && bytes_of(&batches) <= CONTIGUOUS_BYTES_MAX {
            batches = vec![concat_batches(schema, &batches).map_err(from_arrow)?];
        }
        let mut own = Vec::new();
        let index = KeyIndex::new(&batches, schema, keys, Some(&mut own))?;
        let count = index.count();
        // counting sort: count the rows of each key, sum the counts to where they end, then place the rows backwards
        let mut starts = vec![0_usize; count + 1];
        own.iter().flat_map(|matches| &matches.keys).for_each(|key| starts[*key] += 1);
        let is_unique = starts[..count].iter().all(|rows| *rows == 1);
        (1..=count).for_each(|key| starts[key] += starts[key - 1]);
        let mut rows = vec![(0, 0); starts[count]];
        for (batch, matches) in own.iter().enumerate().rev() {
            for (row, key) in matches.rows.iter().zip(&matches.keys).rev() {
                starts[*key] -= 1;
                rows[starts[*key]] = (batch as u32, *row);
            }
        }
        let mut matched = Vec::new();
        if spec.kind.gives_unmatched(side) {
            for (batch, matches) in own.iter().enumerate() {
                let mut with_key = matches.rows.iter().copied().peekable();
                let with_null = (0..batches[batch].num_rows() as u32).filter(|row| with_key.next_if_eq(row).is_none());
                rows.extend(with_null.map(|row| (batch as u32, row)));
            }
            matched.resize(rows.len(), false);
        }
        Ok(Table { batches, index, is_unique, starts, rows, matched })
    }

    /// Finds the rows at the given `places` of `rows`.
    fn locate(&self, places: &[usize]) -> Located {
        let rows = places.iter().map(|place| self.rows[*place]);
        if self.batches.len() == 1 {
            Located::InOne(rows.map(|(_, row)| row).collect::<Vec<_>>().into())
        } else {
            Located::InSeveral(rows.map(|(batch, row)| (batch as usize, row as usize)).collect())
        }
    }

    /// The values that the `located` rows have in `column`.
    fn column(&self, column: usize, located: &Located) -> Result<ArrayRef> {
        let arrays: Vec<&dyn Array> = self.batches.iter().map(|batch| batch.column(column).as_ref()).collect();
        match located {
            Located::InOne(rows) => take(arrays[0], rows, None).map_err(from_arrow),
            Located::InSeveral(rows) => interleave(&arrays, rows).map_err(from_arrow),
        }
    }
}
