//! Passes on the changes of a reduction for the keys that had input in the epoch.
//!
//! A key is [forgotten](crate::forgetting) by retracting its rows, and those are the changes that are left out. If it has input in that very
//! epoch, only its new results pass. It has no state in checkpoints.

use super::renewals::Renewals;
use crate::rows::{Bytes, FastMap};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::weights;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, from_arrow, take_rows};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::expr::Groups;
use highwater_plan::operator::{MultiInputOperator, Output};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Input port: the reduction's output changelog.
const RESULTS: usize = 0;
/// Input port: the upstream rows, before the TTL is applied.
const INPUT: usize = 1;
/// Input port: the same rows after the TTL is applied, including the retractions of expired ones.
const HELD: usize = 2;

/// The operator.
pub struct OfTouchedKeys {
    /// The key columns of each input.
    columns: [Vec<usize>; 3],
    touched: Groups,
    rows: Coder,
    /// For each input port, the batches that are buffered until the epoch is complete.
    arrived: [Vec<Batch>; 3],
    renewals: Option<Renewals>,
}

impl OfTouchedKeys {
    /// Makes the operator. `input` has the columns of the reduction's input, without a weight. `renewals` are needed if a step downstream forgets.
    pub fn new(columns: [Vec<usize>; 3], input: &SchemaRef, renewals: Option<Renewals>) -> Result<Self> {
        let rows = Coder::new(input, (0..input.fields().len()).collect())?;
        let touched = Groups::new(Arc::new(input.project(&columns[INPUT]).map_err(from_arrow)?))?;
        Ok(OfTouchedKeys { columns, touched, rows, arrived: Default::default(), renewals })
    }

    fn intern(&mut self, port: usize, rows: &Batch) -> Result<Vec<usize>> {
        let keys: Vec<_> = self.columns[port].iter().map(|column| Arc::clone(rows.column(*column))).collect();
        let mut numbers = Vec::new();
        self.touched.intern(&keys, rows.num_rows(), &mut numbers)?;
        Ok(numbers)
    }

    /// The numbers of the keys with input that were forgotten in this epoch. Only for these does `held` both add and retract a row.
    fn forgotten_keys(&mut self, held: &[Batch]) -> Result<BTreeSet<usize>> {
        let (mut signs, mut forgotten) = (FastMap::<Bytes, i64>::default(), BTreeSet::new());
        if held.iter().flat_map(weights).all(|weight| *weight > 0) {
            return Ok(forgotten);
        }
        for changes in held {
            let (rows, keys) = (self.rows.encode(changes)?, self.intern(HELD, changes)?);
            for (row, weight) in weights(changes).iter().enumerate() {
                if *signs.entry(rows.row(row).into()).or_insert(weight.signum()) != weight.signum() {
                    forgotten.insert(keys[row]);
                }
            }
        }
        Ok(forgotten)
    }
}

impl MultiInputOperator for OfTouchedKeys {
    fn on_batch(&mut self, port: usize, batch: Batch, _: &mut Output) -> Result<()> {
        match (&mut self.renewals, port) {
            (Some(renewals), INPUT) => renewals.on_input(&batch)?,
            (Some(renewals), RESULTS) => renewals.on_results(&batch)?,
            _ => {}
        }
        self.arrived[port].push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        let [results, input, held] = std::mem::take(&mut self.arrived);
        let keys_of_input = input.iter().map(|rows| self.intern(INPUT, rows)).collect::<Result<Vec<_>>>()?;
        let touched = self.touched.len();
        let forgotten = self.forgotten_keys(&held)?;
        for changes in results {
            let (keys, weights) = (self.intern(RESULTS, &changes)?, weights(&changes));
            // if there are renewals, `emit_anew` below emits the insertions of an expired key
            let is_new = |row: usize| weights[row] > 0 && self.renewals.is_none();
            let passes = |row: &usize| keys[*row] < touched && (is_new(*row) || !forgotten.contains(&keys[*row]));
            out.push(take_rows(&changes, (0..keys.len()).filter(passes).map(|row| row as u32).collect())?);
        }
        if let Some(renewals) = &mut self.renewals {
            for (rows, keys) in input.iter().zip(keys_of_input).filter(|_| !forgotten.is_empty()) {
                let restarted = (0..).zip(keys).filter(|(_, key)| forgotten.contains(key));
                renewals.emit_anew(&take_rows(rows, restarted.map(|(row, _)| row).collect())?, out)?;
            }
            renewals.emit(out)?;
        }
        self.touched.drain().map(drop)
    }

    fn track(&mut self) {}

    fn delta(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }

    fn restore(&mut self, _: Delta) -> Result<()> {
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }

    fn state_bytes(&self) -> usize {
        self.renewals.as_ref().map_or(0, Renewals::bytes)
    }
}
