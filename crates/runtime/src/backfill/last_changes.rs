//! Reduces the former keys of a sink and the changes of its new query to one change for each key. Beyond the memory budget they are
//! sorted on disk.

use crate::spill::tree::{Tree, TreeOptions};
use crate::steps::Site;
use crate::steps::kept_rows::hashes;
use arrow::array::Int64Array;
use highwater_core::batch::changes::weights;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::keys::hash_rows;
use highwater_core::batch::{Batch, batch_of, blank_column, bytes_of, take_rows};
use highwater_core::error::Result;
use highwater_core::state::records::{Combine, Records, Token, TokenRange, token_of};
use highwater_plan::operator::Output;
use std::collections::{HashMap, HashSet};
use std::iter::repeat;
use std::sync::Arc;

/// The memory that a row takes besides its values while it is compared, in bytes.
const ROW_OVERHEAD: usize = 64;

/// The meaning of a held row. It is stored in the place of the weight.
#[derive(Clone, Copy)]
enum Event {
    /// The old query has written the key.
    FormerWrite,
    /// The old query has deleted the key.
    FormerDeletion,
    Write,
    Deletion,
}

/// The passes over the held rows. Deletions come first, because the target may consider two keys equal, or have other unique columns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Deletions,
    Writes,
}

/// The held rows of one sink on one worker.
pub(super) struct LastChanges {
    key: Vec<usize>,
    site: Site,
    /// The rows in memory. The batches are in the order of their arrival, but each has its newest row first.
    batches: Vec<Batch>,
    bytes: usize,
    bytes_max: u64,
    /// The rows on disk, the newest of a key first.
    tree: Tree,
    /// None if rows of these types have to stay in memory.
    coder: Option<Coder>,
    pass: Pass,
    /// The token at which the pass continues.
    next: Token,
}

impl LastChanges {
    /// For the sink at `site`, whose PRIMARY KEY has the columns `key`.
    pub(super) fn new(key: Vec<usize>, site: &Site) -> Self {
        let budget = &site.local.budget;
        let sinks = site.local.backfill().corrected.len() + site.local.backfill().deferred.len();
        LastChanges {
            key,
            site: site.clone(),
            batches: Vec::new(),
            bytes: 0,
            // sorting takes two further copies
            bytes_max: budget.of_worker().min(budget.epoch_bytes()) / 3 / sinks as u64,
            tree: Tree::new(TreeOptions { combine: Combine::Append, for_lookups: false, fold: None }, budget),
            coder: Coder::new(&site.input, (0..site.input.fields().len()).collect()).ok(),
            pass: Pass::Deletions,
            next: 0,
        }
    }

    /// Adds `changes` of the new query, or corrections, which undo changes of the old one.
    pub(super) fn add(&mut self, changes: &Batch, are_corrections: bool) -> Result<()> {
        let event_of = |weight: &i64| match (are_corrections, *weight > 0) {
            (true, false) => Event::FormerWrite,
            (true, true) => Event::FormerDeletion,
            (false, true) => Event::Write,
            (false, false) => Event::Deletion,
        };
        let changes = take_rows(changes, (0..changes.num_rows() as u32).rev().collect())?;
        let events = weights(&changes).iter().map(|weight| event_of(weight) as i64).collect();
        self.bytes += bytes_of([&changes]) + changes.num_rows() * ROW_OVERHEAD;
        self.batches.push(with_last_column(&changes, events)?);
        if self.bytes as u64 > self.bytes_max { self.spill() } else { Ok(()) }
    }

    fn spill(&mut self) -> Result<()> {
        let Some(coder) = self.coder.as_ref().filter(|_| !self.batches.is_empty()) else { return Ok(()) };
        let mut records = Records::default();
        while let Some(batch) = self.batches.pop() {
            let rows = coder.encode(&batch)?;
            for (row, hash) in hash_rows(&batch, &self.key)?.into_iter().enumerate() {
                records.push(token_of(hash), rows.row(row));
            }
        }
        self.bytes = 0;
        self.tree.append(&records.sorted())?;
        self.tree.finish_run()
    }

    /// Emits the next portion of the result. Returns false after the last one.
    pub(super) fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        let (batches, last) = self.next_slice()?;
        self.emit(&batches, out)?;
        self.next = last.wrapping_add(1);
        Ok(last < Token::MAX || std::mem::replace(&mut self.pass, Pass::Writes) == Pass::Deletions)
    }

    /// All rows of the next range of tokens, the newest first, and the last token of that range.
    fn next_slice(&mut self) -> Result<(Vec<Batch>, Token)> {
        if !self.tree.runs().runs.is_empty() {
            self.spill()?;
        }
        let runs = self.tree.runs();
        let Some(coder) = self.coder.as_ref().filter(|_| !runs.runs.is_empty()) else {
            return Ok((self.batches.iter().rev().cloned().collect(), Token::MAX));
        };
        let run_bytes = self.site.local.budget.slice_bytes(runs.bytes()) / runs.runs.len() as u64;
        let last = runs.end_of_bytes(self.next, run_bytes);
        let records = runs.scan(TokenRange { first: self.next, last })?;
        let columns = coder.decode(records.iter().map(|(_, record)| record))?;
        Ok((vec![batch_of(Arc::clone(&self.site.input), columns, records.tokens().len())?], last))
    }

    /// Emits the changes of the present pass for `batches`, which have the newest rows first.
    fn emit(&self, batches: &[Batch], out: &mut Output) -> Result<()> {
        let keys: Vec<Vec<u128>> = batches.iter().map(|batch| hashes(batch, &self.key)).collect::<Result<_>>()?;
        let mut former: HashMap<u128, bool> = HashMap::new();
        if self.pass == Pass::Deletions {
            for (key, event) in keys.iter().flatten().zip(batches.iter().flat_map(weights)) {
                if is_former(*event) {
                    former.entry(*key).or_insert(*event == Event::FormerWrite as i64);
                }
            }
        }
        // a key that came and went during the backfill was never written, and may be another writer's
        let backfill = self.site.local.backfill();
        let knows_keys =
            backfill.corrected.contains_key(&self.site.id) && !backfill.catch_up.keyed_sinks.contains(&self.site.id);
        let is_emitted = |key: &u128, event: i64| match self.pass {
            Pass::Deletions => event != Event::Write as i64 && (!knows_keys || former.get(key) == Some(&true)),
            Pass::Writes => event == Event::Write as i64,
        };
        let mut seen = HashSet::new();
        // The new query decides, also in a follower, which gets the former keys last.
        let rounds = [false, true].into_iter().flat_map(|of_former| batches.iter().zip(&keys).zip(repeat(of_former)));
        for ((batch, keys), of_former) in rounds {
            let rows = (0..).zip(keys.iter().zip(weights(batch)));
            let rows = rows.filter(|(_, (_, event))| is_former(**event) == of_former);
            let rows = rows.filter(|(_, (key, event))| seen.insert(**key) && is_emitted(key, **event));
            let rows = take_rows(batch, rows.map(|(row, _)| row).collect())?;
            out.push(match self.pass {
                Pass::Deletions => self.deletions_of(&rows)?,
                Pass::Writes => with_last_column(&rows, Int64Array::from_value(1, rows.num_rows()))?,
            });
        }
        Ok(())
    }

    /// Deletions of `rows`, with placeholders in the columns outside the key that contain NULL but are NOT NULL in the sink.
    fn deletions_of(&self, rows: &Batch) -> Result<Batch> {
        let sink = &self.site.local.plan.steps[self.site.id].schema;
        let (schema, mut columns, count) =
            with_last_column(rows, Int64Array::from_value(-1, rows.num_rows()))?.into_parts();
        for (index, (column, field)) in columns.iter_mut().zip(sink.fields()).enumerate() {
            if !self.key.contains(&index) && !field.is_nullable() && column.null_count() > 0 {
                *column = blank_column(column.data_type(), count)?;
            }
        }
        batch_of(schema, columns, count)
    }
}

fn is_former(event: i64) -> bool {
    event == Event::FormerWrite as i64 || event == Event::FormerDeletion as i64
}

fn with_last_column(rows: &Batch, values: Int64Array) -> Result<Batch> {
    let mut columns = rows.columns().to_vec();
    columns[rows.num_columns() - 1] = Arc::new(values);
    batch_of(rows.schema(), columns, rows.num_rows())
}
