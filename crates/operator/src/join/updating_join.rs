//! Equi-join of inputs with retractions, of any kind: a symmetric hash join on encoded rows.
//!
//! When an epoch is complete, each changed key is looked up once. Its first input's changes are paired with the old rows of the second, and
//! the second's changes with the new rows of the first. A row is unmatched while the other input has no row of its key. So the output is
//! exactly the change of the result, and with a unique key an update costs what an upsert does.
//!
//! State: the rows of both inputs. It takes the place of a join of collections in the same plan, so checkpoints have none of it: after a
//! restore its inputs replay their rows. Snapshots serve to spill it.

use super::window_join::{SLICES, TABLES};
use crate::rows::encoded_changes::{EncodedChanges, weights_of};
use crate::rows::key_table::{KeyTable, columns_of};
use crate::rows::multiset::{Footprint, Multiset};
use crate::transform::insertions;
use arrow::array::BooleanArray;
use arrow::datatypes::{Fields, Schema, SchemaRef};
use highwater_core::batch::coder::{Coder, EncodedRows};
use highwater_core::batch::keys::nulls_in;
use highwater_core::batch::{BATCH_ROWS, Batch, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{JoinKind, JoinStep};
use std::sync::Arc;

/// Sentinel key number for keys with a NULL, whose rows match nothing and need not be kept.
const NULL_KEY: u32 = u32::MAX;

/// Number of changes whose memory is loaded ahead. It stays in the first-level cache.
const PREFETCHED_ROWS: usize = 64;

/// The join operator for inputs with retractions.
pub struct UpdatingJoin {
    spec: Arc<JoinStep>,
    /// The columns of each input, without the weight.
    inputs: [SchemaRef; 2],
    coders: [Coder; 2],
    /// The output's columns, without and with the weight.
    schema: SchemaRef,
    weighted: SchemaRef,
    /// False if only insertions are emitted: a row is retracted when nothing can match it any more, and its results stay.
    updating: bool,
    /// Decodes a result: a row of the first input and, in a pair, one of the second.
    decoder: Coder,
    /// For each column of the output its index among the decoder's.
    places: Vec<usize>,
    state: State,
    /// The batches of the open epoch.
    batches: Vec<EncodedRows>,
    /// Their rows. Once the epoch is complete they are sorted by key, and those before `joined` are done.
    arrived: Vec<Arrived>,
    joined: usize,
}

struct State {
    kind: JoinKind,
    rows: KeyTable<[Multiset; 2]>,
    footprint: Footprint,
    /// For each input, an encoded row of NULLs. Empty unless the join gives pairs.
    nulls: [Box<[u8]>; 2],
    results: EncodedChanges,
}

#[derive(Clone, Copy)]
struct Arrived {
    key: u32,
    port: u32,
    batch: u32,
    row: u32,
    weight: i64,
}

/// The changes of one key in one input.
type Changes<'a> = Vec<(&'a [u8], i64)>;

impl UpdatingJoin {
    /// Makes the operator of `spec` over rows of `inputs`, which weights may follow. The output has the columns of `schema`, and a weight if
    /// it is `updating`.
    pub fn new(spec: Arc<JoinStep>, inputs: [SchemaRef; 2], schema: SchemaRef, updating: bool) -> Result<Self> {
        let of_all = |schema: &Schema| Coder::new(schema, (0..schema.fields().len()).collect());
        let coders = [of_all(&inputs[0])?, of_all(&inputs[1])?];
        let sides = if spec.kind.gives_pairs() { 2 } else { 1 };
        let fields: Fields = inputs[..sides].iter().flat_map(|input| input.fields().iter().cloned()).collect();
        let width = inputs[0].fields().len();
        let places =
            (0..sides).flat_map(|side| spec.sides[side].output.iter().map(move |column| side * width + column));
        let mut nulls: [Box<[u8]>; 2] = Default::default();
        if spec.kind.gives_pairs() {
            nulls = [coders[0].nulls(&inputs[0])?, coders[1].nulls(&inputs[1])?];
        }
        let state = State {
            kind: spec.kind,
            rows: KeyTable::new(&inputs[0], &spec.sides[0].keys)?,
            footprint: Footprint::default(),
            nulls,
            results: EncodedChanges::default(),
        };
        Ok(UpdatingJoin {
            decoder: of_all(&Schema::new(fields))?,
            places: places.collect(),
            weighted: with_weight(&schema),
            spec,
            inputs,
            coders,
            schema,
            updating,
            state,
            batches: Vec::new(),
            arrived: Vec::new(),
            joined: 0,
        })
    }

    /// Joins the changes of the next keys, until they have given about a batch of results.
    fn join_some_keys(&mut self) {
        let mut changes: [Changes; 2] = Default::default();
        let mut prefetched = self.joined;
        for of_key in self.arrived[self.joined..].chunk_by(|a, b| a.key == b.key) {
            if prefetched <= self.joined {
                prefetched = self.arrived.len().min(self.joined + PREFETCHED_ROWS);
                self.prefetch(&self.arrived[self.joined..prefetched]);
            }
            changes.iter_mut().for_each(Vec::clear);
            for Arrived { port, batch, row, weight, .. } in of_key {
                changes[*port as usize].push((self.batches[*batch as usize].row(*row as usize), *weight));
            }
            changes.iter_mut().for_each(consolidate);
            self.state.join_key(of_key[0].key, &changes);
            self.joined += of_key.len();
            if self.state.results.len() >= BATCH_ROWS {
                return;
            }
        }
    }

    /// Reads a little of each change and of its key's rows. These loads are independent, so their cache misses overlap.
    fn prefetch(&self, arrived: &[Arrived]) {
        let sets = arrived.iter().filter_map(|arrived| self.state.rows.values.get(arrived.key as usize)).flatten();
        std::hint::black_box(sets.filter(|set| set.has_rows()).count());
        let rows = arrived.iter().map(|arrived| self.batches[arrived.batch as usize].row(arrived.row as usize));
        std::hint::black_box(rows.filter(|row| row.first() == row.last()).count());
    }

    fn emit_results(&mut self, out: &mut Output) -> Result<()> {
        let results = &mut self.state.results;
        let mut columns = results.columns(&self.decoder, &self.places)?;
        if self.spec.kind == JoinKind::Mark {
            columns.push(Arc::new(BooleanArray::from(results.tags().map(|mark| mark == 1).collect::<Vec<_>>())));
        }
        let changes = results.finish(columns, &self.weighted)?;
        out.push(if self.updating { changes } else { insertions(&changes, &self.schema)? });
        Ok(())
    }
}

fn consolidate(changes: &mut Changes) {
    if changes.len() > 1 {
        changes.sort_unstable_by_key(|(row, _)| *row);
        changes.dedup_by(|next, kept| {
            let is_equal = next.0 == kept.0;
            kept.1 += if is_equal { next.1 } else { 0 };
            is_equal
        });
        changes.retain(|(_, weight)| *weight != 0);
    }
}

impl State {
    /// Applies the consolidated `changes` of a key, and adds those of its results.
    fn join_key(&mut self, key: u32, changes: &[Changes; 2]) {
        let start = self.results.len();
        let Some(rows) = self.rows.values.get_mut(key as usize) else {
            for (side, changes) in changes.iter().enumerate() {
                let unpaired = Unpaired { kind: self.kind, side, nulls: &self.nulls[1 - side] };
                changes.iter().for_each(|(row, weight)| unpaired.push(false, row, *weight, &mut self.results));
            }
            return self.results.retract_first_from(start);
        };
        let was_empty = [rows[0].is_empty(), rows[1].is_empty()];
        let had_rows = [rows[0].has_rows(), rows[1].has_rows()];
        for (side, changes) in changes.iter().enumerate() {
            for &(row, weight) in changes {
                if self.kind.gives_pairs() {
                    rows[1 - side].for_each(|other, copies| {
                        let pair = if side == 0 { [row, other] } else { [other, row] };
                        self.results.push(&pair, 0, weight * copies);
                    });
                }
                self.footprint.add(&mut rows[side], row, weight);
            }
        }
        let mut may_cancel = changes[1].iter().any(|(_, weight)| *weight < 0);
        for side in
            (0..2).filter(|side| self.kind.gives_unmatched(*side) || (self.kind == JoinKind::Semi && *side == 0))
        {
            let unpaired = Unpaired { kind: self.kind, side, nulls: &self.nulls[1 - side] };
            let is_matched = rows[1 - side].has_rows();
            let was_matched = if was_empty[side] { is_matched } else { had_rows[1 - side] };
            changes[side].iter().for_each(|(row, weight)| unpaired.push(was_matched, row, *weight, &mut self.results));
            if was_matched != is_matched {
                may_cancel = true;
                rows[side].for_each(|row, weight| {
                    unpaired.push(was_matched, row, -weight, &mut self.results);
                    unpaired.push(is_matched, row, weight, &mut self.results);
                });
            }
        }
        if may_cancel && !changes[0].is_empty() && !changes[1].is_empty() {
            self.results.consolidate_from(start);
        }
        self.results.retract_first_from(start);
    }
}

/// Emits the results that are not pairs, for rows of input `side`: those of semi, anti and mark joins, and the NULL-padded ones of outer
/// joins.
struct Unpaired<'a> {
    kind: JoinKind,
    side: usize,
    /// The NULLs in place of the other input's row.
    nulls: &'a [u8],
}

impl Unpaired<'_> {
    fn push(&self, is_matched: bool, row: &[u8], weight: i64, results: &mut EncodedChanges) {
        let is_result = match self.kind {
            JoinKind::Mark => self.side == 0,
            JoinKind::Semi => self.side == 0 && is_matched,
            kind => kind.gives_unmatched(self.side) && !is_matched,
        };
        if is_result {
            let parts = if self.side == 0 { [row, self.nulls] } else { [self.nulls, row] };
            results.push(&parts, u64::from(is_matched), weight);
        }
    }
}

impl MultiInputOperator for UpdatingJoin {
    fn on_batch(&mut self, port: usize, batch: Batch, _: &mut Output) -> Result<()> {
        let keys = columns_of(&batch, &self.spec.sides[port].keys);
        let numbers = self.state.rows.numbers(&keys, batch.num_rows())?;
        let nulls = nulls_in(&keys).filter(|_| !self.spec.nulls_equal);
        let weights = weights_of(&batch, self.inputs[port].fields().len());
        for (row, (number, weight)) in numbers.into_iter().zip(weights).enumerate() {
            let key = if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) { NULL_KEY } else { number as u32 };
            let batch = self.batches.len() as u32;
            self.arrived.push(Arrived { key, port: port as u32, batch, row: row as u32, weight });
        }
        self.batches.push(self.coders[port].encode(&batch)?);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, _: &mut Output) -> Result<()> {
        self.arrived.sort_unstable_by_key(|arrived| arrived.key);
        Ok(())
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        for _ in 0..SLICES {
            if self.joined == self.arrived.len() {
                self.batches.clear();
                self.arrived = Vec::new();
                self.joined = 0;
                self.state.rows.remove_unused(|rows| !rows.iter().all(Multiset::is_empty))?;
                return Ok(false);
            }
            self.join_some_keys();
            self.emit_results(out)?;
        }
        Ok(true)
    }

    fn take_late_rows(&mut self) -> u64 {
        0
    }

    fn track(&mut self) {}

    fn delta(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let port = usize::from(table.name != TABLES[0]);
            let rows = table.into_rows(TABLES[port], &with_weight(&self.inputs[port]))?;
            let keys = self.state.rows.numbers(&columns_of(&rows, &self.spec.sides[port].keys), rows.num_rows())?;
            let encoded = self.coders[port].encode(&rows)?;
            let weights = weights_of(&rows, self.inputs[port].fields().len());
            for (row, (key, weight)) in keys.into_iter().zip(weights).enumerate() {
                self.state.footprint.add(&mut self.state.rows.values[key][port], encoded.row(row), weight);
            }
        }
        Ok(())
    }

    fn restored(&mut self, _: Watermark) -> Result<()> {
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let mut tables = Delta::new();
        for (port, name) in TABLES.into_iter().enumerate() {
            for keys in self.state.rows.values.chunks(BATCH_ROWS) {
                let rows = EncodedChanges::of_sets(keys.iter().map(|rows| &rows[port]));
                tables.push(rows.table(name, &self.coders[port], &self.inputs[port], &self.spec.sides[port].keys)?);
            }
        }
        Ok(tables)
    }

    fn state_bytes(&self) -> usize {
        self.state.rows.bytes() + self.state.footprint.bytes()
    }
}
