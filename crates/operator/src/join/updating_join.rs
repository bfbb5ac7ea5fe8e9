//! Equi-join of two or more inputs with retractions on one key: a symmetric hash join on encoded rows.
//!
//! The results of a key are the cross product of what [each input contributes](InputRole). When an epoch is complete, the changes of each key
//! are netted and applied, and the operator emits exactly the change of that product.
//!
//! State: each key once, and for each input the columns of its rows that are read downstream. It takes the place of joins of collections
//! in the same plan, so checkpoints need none of it: after a restore its inputs replay their rows. Snapshots serve to spill it.

mod product;

use super::window_join::SLICES;
use crate::rows::key_table::{KeyTable, columns_of};
use crate::rows::multiset::{Footprint, Multiset};
use crate::rows::prefetch;
use crate::transform::insertions;
use arrow::array::{ArrayRef, AsArray, BooleanArray, Int64Array, new_null_array};
use arrow::buffer::{NullBuffer, ScalarBuffer};
use arrow::datatypes::{Int64Type, SchemaRef};
use highwater_core::batch::changes::{weights, with_unit_weights};
use highwater_core::batch::coder::{Coder, EncodedRows};
use highwater_core::batch::keys::nulls_in;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, blank_column, from_arrow, with_types, with_weight};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{ChainColumn, InputRole, JoinChain};
use product::{Entry, Factor, Products};
use std::sync::Arc;

/// Number of changes that are applied together. The state of their keys stays in the second-level cache until their results are decoded.
const APPLIED_ROWS: usize = BATCH_ROWS / 2;

/// Number of changes whose memory is loaded ahead. It stays in the first-level cache.
const PREFETCHED_ROWS: usize = 64;

/// The row that the second input of a semi or mark join contributes if it has rows.
const MATCHED: &[u8] = &[1];

/// The join operator for inputs with retractions.
pub struct UpdatingJoin {
    chain: JoinChain,
    codecs: Vec<Codec>,
    /// The output's columns, without and with the weight.
    schema: SchemaRef,
    weighted: SchemaRef,
    /// False if only insertions are emitted: a row is retracted when nothing can match it any more, and its results stay.
    updating: bool,
    /// For each key, the rows of each input.
    rows: KeyTable<Multiset>,
    footprint: Footprint,
    /// The batches of the open epoch.
    batches: Vec<InputBatch>,
    /// Their rows. Once the epoch is complete they are sorted by key, and those before `applied` are in the state.
    arrived: Vec<Arrived>,
    applied: usize,
    /// The net changes that were applied last, sorted by key, input and row. Those before `joined` have had their results emitted.
    changes: Vec<Change>,
    joined: usize,
}

/// The stored form of the rows of one input.
struct Codec {
    values: Coder,
    /// An encoded row of NULLs for a padded input, and otherwise empty.
    padding: Box<[u8]>,
    /// The name and the columns of its table in a snapshot: the key, the values and the weight.
    table: String,
    stored: SchemaRef,
}

struct InputBatch {
    port: usize,
    values: EncodedRows,
    /// None if the input only appends.
    weights: Option<ScalarBuffer<i64>>,
    /// The rows whose key has a NULL, if these match nothing. They are not stored.
    null_keys: Option<NullBuffer>,
}

#[derive(Clone, Copy)]
struct Arrived {
    key: u32,
    batch: u32,
    row: u32,
}

/// The net change of a row in an epoch.
struct Change {
    at: Arrived,
    port: u32,
    /// The row's weights before and after the epoch.
    old: i64,
    new: i64,
    /// True if its input had rows of the key before the epoch.
    had_rows: bool,
}

impl Arrived {
    fn values(self, batches: &[InputBatch]) -> &[u8] {
        batches[self.batch as usize].values.row(self.row as usize)
    }

    fn has_null_key(self, batches: &[InputBatch]) -> bool {
        batches[self.batch as usize].null_keys.as_ref().is_some_and(|nulls| nulls.is_null(self.row as usize))
    }
}

impl Codec {
    fn new(chain: &JoinChain, port: usize, updating: bool) -> Result<Self> {
        let input = &chain.inputs[port];
        // where retractions are dropped, that of one row must not cancel the insertion of another which differs in unread columns only
        let is_stored = |column: &usize| !updating || chain.columns.contains(&ChainColumn::Value(port, *column));
        let columns: Vec<usize> = (0..input.schema.fields().len()).filter(is_stored).collect();
        let stored = input.schema.project(&[input.keys.as_slice(), &columns].concat()).map_err(from_arrow)?;
        let values = Coder::new(&input.schema, columns)?;
        let padding = if input.role == InputRole::Padded { values.nulls(&input.schema)? } else { Box::default() };
        Ok(Codec { values, padding, table: format!("input {port}"), stored: with_weight(&stored) })
    }
}

impl UpdatingJoin {
    /// Makes the operator of `chain`. The output has the columns of `schema`, and a weight if it is `updating`.
    pub fn new(chain: JoinChain, schema: SchemaRef, updating: bool) -> Result<Self> {
        let first = &chain.inputs[0];
        Ok(UpdatingJoin {
            codecs: (0..chain.inputs.len()).map(|port| Codec::new(&chain, port, updating)).collect::<Result<_>>()?,
            rows: KeyTable::new(&first.schema, &first.keys)?.with_values_per_key(chain.inputs.len()),
            weighted: with_weight(&schema),
            chain,
            schema,
            updating,
            footprint: Footprint::default(),
            batches: Vec::new(),
            arrived: Vec::new(),
            applied: 0,
            changes: Vec::new(),
            joined: 0,
        })
    }

    /// Nets the changes of the next keys, and applies them to the state.
    fn apply_some_keys(&mut self) {
        self.changes.clear();
        self.joined = 0;
        let mut prefetched = self.applied;
        let mut net = Vec::new();
        for of_key in self.arrived[self.applied..].chunk_by(|a, b| a.key == b.key) {
            if prefetched <= self.applied {
                prefetched = self.arrived.len().min(self.applied + PREFETCHED_ROWS);
                self.prefetch(&self.arrived[self.applied..prefetched]);
            }
            net_changes(of_key, &self.batches, &mut net);
            if !of_key[0].has_null_key(&self.batches) {
                let sets = self.rows.values_of_mut(of_key[0].key as usize);
                for of_input in net.chunk_by_mut(|a, b| a.1.port == b.1.port) {
                    let set = &mut sets[of_input[0].1.port as usize];
                    apply(of_input, set, &mut self.footprint);
                }
            }
            self.changes.extend(net.drain(..).map(|(_, change)| change));
            self.applied += of_key.len();
            if self.changes.len() >= APPLIED_ROWS {
                return;
            }
        }
    }

    /// Reads a little of each change and of its key's rows. These loads are independent, so their cache misses overlap.
    fn prefetch(&self, arrived: &[Arrived]) {
        let keys = arrived.chunk_by(|a, b| a.key == b.key).map(|of_key| of_key[0].key as usize);
        let sets = keys.flat_map(|key| self.rows.values_of(key));
        prefetch(sets.clone().map(|set| set.is_empty().into()));
        // this follows the pointers that the first pass has loaded
        prefetch(sets.map(|set| set.has_rows().into()));
        let rows = arrived.iter().map(|arrived| arrived.values(&self.batches));
        prefetch(rows.map(|row| (row.first() == row.last()).into()));
    }

    /// Emits about a batch of results of the applied changes. Returns the number of changes that these are of.
    fn join_some_keys(&self, out: &mut Output) -> Result<usize> {
        let changes = &self.changes[self.joined..];
        let mut factors = vec![Factor::default(); self.codecs.len()];
        let mut products = Products::new(factors.len(), changes.len());
        let mut joined = 0;
        for of_key in changes.chunk_by(|a, b| a.at.key == b.at.key) {
            let first = of_key[0].at;
            if first.has_null_key(&self.batches) {
                for of_input in of_key.chunk_by(|a, b| a.port == b.port) {
                    self.factors_without_matches(of_input, &mut factors);
                    products.add(first.key, &factors);
                }
            } else if self.factors_of_key(of_key, &mut factors) {
                products.add(first.key, &factors);
            }
            joined += of_key.len();
            if products.changes.len() >= BATCH_ROWS {
                break;
            }
        }
        if !products.changes.is_empty() {
            let results = self.decode(&products)?;
            out.push(if self.updating { results } else { insertions(&results, &self.schema)? });
        }
        Ok(joined)
    }

    /// Fills `factors` for the `changes` of one key. Returns false if the key has no results before or after them.
    fn factors_of_key<'a>(&'a self, changes: &[Change], factors: &mut [Factor<'a>]) -> bool {
        let sets = self.rows.values_of(changes[0].at.key as usize);
        let mut changed_factors = 0;
        let mut remaining = changes;
        for (port, (factor, set)) in factors.iter_mut().zip(sets).enumerate() {
            let changes = take_changes_of(port, &mut remaining);
            factor.clear();
            if self.emits_rows_of(port) {
                factor.changed.extend(changes.iter().map(|change| self.entry(change)));
            }
            let has_rows = set.has_rows();
            self.add_presence(port, changes.first().map_or(has_rows, |change| change.had_rows), has_rows, factor);
            if factor.is_empty() && (set.is_empty() || !self.emits_rows_of(port)) {
                return false;
            }
            changed_factors += usize::from(!factor.changed.is_empty());
        }
        remaining = changes;
        for (port, (factor, set)) in factors.iter_mut().zip(sets).enumerate() {
            let changes = take_changes_of(port, &mut remaining);
            if self.emits_rows_of(port) && changed_factors > usize::from(!factor.changed.is_empty()) {
                set.for_each(|row, weight| {
                    if changes.binary_search_by(|change| change.at.values(&self.batches).cmp(row)).is_err() {
                        factor.unchanged.push(Entry { row, old: weight, new: weight, is_padding: false });
                    }
                });
            }
        }
        true
    }

    /// Fills `factors` for `changes` of one input that no row of another input can match.
    fn factors_without_matches<'a>(&'a self, changes: &[Change], factors: &mut [Factor<'a>]) {
        for (port, factor) in factors.iter_mut().enumerate() {
            factor.clear();
            if port == changes[0].port as usize {
                factor.changed.extend(changes.iter().map(|change| self.entry(change)));
            } else {
                self.add_presence(port, false, false, factor);
            }
        }
    }

    fn emits_rows_of(&self, port: usize) -> bool {
        matches!(self.chain.inputs[port].role, InputRole::Required | InputRole::Padded)
    }

    fn entry(&self, change: &Change) -> Entry<'_> {
        Entry { row: change.at.values(&self.batches), old: change.old, new: change.new, is_padding: false }
    }

    /// Adds the rows that input `port` contributes by having or lacking rows, before and after the epoch.
    #[inline]
    fn add_presence<'a>(&'a self, port: usize, had_rows: bool, has_rows: bool, factor: &mut Factor<'a>) {
        let present = Entry { row: MATCHED, old: had_rows.into(), new: has_rows.into(), is_padding: false };
        let absent =
            Entry { row: &self.codecs[port].padding, old: 1 - present.old, new: 1 - present.new, is_padding: true };
        match self.chain.inputs[port].role {
            InputRole::Required => {}
            // a row whose values are all NULL gives the same results as the padding that it replaces
            InputRole::Padded if had_rows != has_rows && !self.chain.is_full() => factor.merge(absent),
            InputRole::Padded | InputRole::Anti => factor.push(absent),
            InputRole::Semi => factor.push(present),
            InputRole::Mark => {
                factor.push(absent);
                factor.push(present);
            }
        }
    }

    fn decode(&self, products: &Products) -> Result<Batch> {
        let count = products.changes.len();
        let keys = self.rows.keys_of(&Vec::from_iter(products.changes.iter().map(|change| change.key as usize)))?;
        let values_of = |(port, codec): (usize, &Codec)| {
            if self.emits_rows_of(port) { codec.values.decode(products.rows_of(port)) } else { Ok(Vec::new()) }
        };
        let values = self.codecs.iter().enumerate().map(values_of).collect::<Result<Vec<_>>>()?;
        let mut columns: Vec<ArrayRef> = Vec::with_capacity(self.weighted.fields().len());
        for (origin, field) in self.chain.columns.iter().zip(self.schema.fields()) {
            columns.push(match *origin {
                ChainColumn::Key(position) => Arc::clone(&keys[position]),
                ChainColumn::Value(port, column) => {
                    let index = self.codecs[port].values.columns().partition_point(|stored| *stored < column);
                    Arc::clone(&values[port][index])
                }
                ChainColumn::Mark(port) => {
                    Arc::new(BooleanArray::from(Vec::from_iter(products.rows_of(port).map(|row| row == MATCHED))))
                }
                ChainColumn::Unread if field.is_nullable() => new_null_array(field.data_type(), count),
                ChainColumn::Unread => blank_column(field.data_type(), count)?,
            });
        }
        columns.push(Arc::new(Int64Array::from_iter_values(products.changes.iter().map(|change| change.weight))));
        with_unit_weights(batch_of(Arc::clone(&self.weighted), with_types(&columns, &self.weighted)?, count)?)
    }

    /// A table of a snapshot with the rows that input `port` has of `keys`, if it has any.
    fn table(&self, port: usize, keys: impl Iterator<Item = usize>) -> Result<Option<Table>> {
        let mut rows = Vec::new();
        keys.for_each(|key| self.rows.values_of(key)[port].for_each(|row, weight| rows.push((key, row, weight))));
        if rows.is_empty() {
            return Ok(None);
        }
        let Codec { values, table, stored, .. } = &self.codecs[port];
        let mut columns = self.rows.keys_of(&Vec::from_iter(rows.iter().map(|(key, ..)| *key)))?;
        let key_columns = (0..columns.len()).collect();
        columns.extend(values.decode(rows.iter().map(|(_, row, _)| *row))?);
        columns.push(Arc::new(Int64Array::from_iter_values(rows.iter().map(|(.., weight)| *weight))));
        let rows = batch_of(Arc::clone(stored), with_types(&columns, stored)?, rows.len())?;
        Ok(Some(Table::new(table, rows, key_columns)))
    }
}

/// Writes the net changes of the `arrived` rows of one key into the empty `net`, sorted by input and row, as if the key had no rows yet.
fn net_changes<'a>(arrived: &[Arrived], batches: &'a [InputBatch], net: &mut Vec<(&'a [u8], Change)>) {
    net.extend(arrived.iter().map(|&at| {
        let batch = &batches[at.batch as usize];
        let weight = batch.weights.as_ref().map_or(1, |weights| weights[at.row as usize]);
        (at.values(batches), Change { at, port: batch.port as u32, old: 0, new: weight, had_rows: false })
    }));
    if net.len() > 1 {
        net.sort_unstable_by_key(|(row, change)| (change.port, *row));
        net.dedup_by(|(next_row, next), (row, kept)| {
            let is_equal = next.port == kept.port && next_row == row;
            kept.new += if is_equal { next.new } else { 0 };
            is_equal
        });
        net.retain(|(_, change)| change.new != 0);
    }
}

/// Applies the net `changes` of one key and input to `set`, and records in them what the set had before.
fn apply(changes: &mut [(&[u8], Change)], set: &mut Multiset, footprint: &mut Footprint) {
    let had_rows = set.has_rows();
    // retractions come first, so that the set of a unique key never needs room for two rows
    for retracts in [true, false] {
        for (row, change) in changes.iter_mut().filter(|(_, change)| (change.new < change.old) == retracts) {
            change.old = footprint.add(set, row, change.new);
            change.new += change.old;
            change.had_rows = had_rows;
        }
    }
}

/// Splits the leading changes of input `port` off `changes`.
fn take_changes_of<'a>(port: usize, changes: &mut &'a [Change]) -> &'a [Change] {
    let (own, rest) = changes.split_at(changes.iter().take_while(|change| change.port as usize == port).count());
    *changes = rest;
    own
}

impl MultiInputOperator for UpdatingJoin {
    fn on_batch(&mut self, port: usize, batch: Batch, _: &mut Output) -> Result<()> {
        let input = &self.chain.inputs[port];
        let keys = columns_of(&batch, &input.keys);
        let numbers = self.rows.numbers(&keys, batch.num_rows())?;
        let index = self.batches.len() as u32;
        let arrived = |(row, key): (usize, usize)| Arrived { key: key as u32, batch: index, row: row as u32 };
        self.arrived.extend(numbers.into_iter().enumerate().map(arrived));
        let weights = batch.columns().get(input.schema.fields().len());
        self.batches.push(InputBatch {
            port,
            values: self.codecs[port].values.encode(&batch)?,
            weights: weights.map(|weights| weights.as_primitive::<Int64Type>().values().clone()),
            null_keys: nulls_in(&keys).filter(|_| !self.chain.nulls_equal),
        });
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, _: &mut Output) -> Result<()> {
        self.arrived.sort_unstable_by_key(|arrived| arrived.key);
        Ok(())
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        for _ in 0..SLICES {
            if self.joined == self.changes.len() {
                self.apply_some_keys();
            }
            if self.changes.is_empty() {
                self.batches.clear();
                self.arrived = Vec::new();
                self.applied = 0;
                self.changes.shrink_to(2 * APPLIED_ROWS);
                self.rows.remove_unused(|set| !set.is_empty())?;
                return Ok(false);
            }
            self.joined += self.join_some_keys(out)?;
        }
        Ok(true)
    }

    fn track(&mut self) {}

    fn delta(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let port = self.codecs.iter().position(|codec| codec.table == table.name);
            let port = port.ok_or_else(|| Error::internal(format!("a join has no table \"{}\"", table.name)))?;
            let codec = &self.codecs[port];
            let rows = table.into_rows(&codec.table, &codec.stored)?;
            let (keys, values) = rows.columns()[..rows.num_columns() - 1].split_at(self.chain.inputs[port].keys.len());
            let keys = self.rows.numbers(keys, rows.num_rows())?;
            let values = codec.values.encode_columns(values)?;
            for (row, (key, weight)) in keys.into_iter().zip(weights(&rows)).enumerate() {
                self.footprint.add(&mut self.rows.values_of_mut(key)[port], values.row(row), *weight);
            }
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let keys = self.rows.values.len() / self.codecs.len();
        let mut tables = Delta::new();
        for port in 0..self.codecs.len() {
            for first in (0..keys).step_by(BATCH_ROWS) {
                tables.extend(self.table(port, first..keys.min(first + BATCH_ROWS))?);
            }
        }
        Ok(tables)
    }

    fn state_bytes(&self) -> usize {
        self.rows.bytes() + self.footprint.bytes()
    }
}
