//! Feeds rows into collections that [forget](crate::forgetting): it holds all rows, so that those of a key can be retracted together.
//!
//! The retraction of a row that is not held is dropped. State: each row with its multiplicity. A delta has the changes since the last one.

use super::changelog::ChangelogState;
use crate::aggregate::windowed::push_sliced;
use crate::forgetting::ChangeOrder;
use crate::rows::stamped::StampedCoder;
use arrow::array::Int64Array;
use arrow::datatypes::SchemaRef;
use hashbrown::HashMap;
use highwater_core::batch::changes::{added, consolidated, weights, with_unit_weights};
use highwater_core::batch::{Batch, batch_of, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{Operator, Output};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

/// The operator. Its output is a changelog.
pub struct HeldRows {
    changelog: ChangelogState,
    coder: StampedCoder,
    order: ChangeOrder,
    /// Changes of the open epoch.
    arrived: Vec<Batch>,
    rows: HashMap<Box<[u8]>, i64, foldhash::fast::FixedState>,
    /// The same rows in order, if they have stamps.
    sorted: Option<BTreeSet<Box<[u8]>>>,
}

impl HeldRows {
    /// Makes the operator for rows with the columns of `schema`, with or without a weight. `keys` are the columns by which rows are routed.
    /// A retraction may differ from its row in the `stamps`.
    pub fn new(schema: &SchemaRef, keys: Vec<usize>, stamps: &[usize], order: ChangeOrder) -> Result<Self> {
        Ok(HeldRows {
            order,
            changelog: ChangelogState::new(with_weight(schema), keys),
            coder: StampedCoder::new(schema, &[], stamps)?,
            arrived: Vec::new(),
            rows: HashMap::default(),
            sorted: (!stamps.is_empty()).then(BTreeSet::new),
        })
    }

    /// Applies `changes`, and returns them with the weights that had an effect.
    fn apply(&mut self, changes: &Batch) -> Result<Batch> {
        let encoded = self.coder.rows.encode(changes)?;
        let mut applied = Vec::with_capacity(changes.num_rows());
        for (row, weight) in weights(changes).iter().enumerate() {
            let (bytes, before) =
                self.rows.remove_entry(encoded.row(row)).unwrap_or_else(|| (encoded.row(row).into(), 0));
            let after = (before + weight).max(0);
            match &mut self.sorted {
                Some(sorted) if after > 0 => _ = sorted.insert(bytes.clone()),
                Some(sorted) => _ = sorted.remove(&bytes),
                None => {}
            }
            if after > 0 {
                self.rows.insert(bytes, after);
            }
            applied.push(after - before);
        }
        let mut columns = changes.columns()[..self.coder.rows.columns().len()].to_vec();
        columns.push(Arc::new(Int64Array::from(applied)));
        batch_of(changes.schema(), columns, changes.num_rows())
    }

    fn all_rows(&self) -> Result<Batch> {
        let mut columns = self.coder.rows.decode_in_schema_order(self.rows.keys().map(|row| &**row))?;
        columns.push(Arc::new(self.rows.values().copied().collect::<Int64Array>()));
        batch_of(Arc::clone(self.changelog.schema()), columns, self.rows.len())
    }
}

impl Operator for HeldRows {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let has_weights = batch.num_columns() > self.coder.rows.columns().len();
        self.arrived.push(if has_weights { batch } else { added(&batch, self.changelog.schema())? });
        Ok(())
    }

    fn on_epoch(&mut self, epoch: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        if self.arrived.is_empty() {
            return Ok(());
        }
        let changes = self.order.arrange(&std::mem::take(&mut self.arrived), self.changelog.schema())?;
        let changes = self.coder.match_retractions(epoch, changes, |first| {
            let rows =
                self.sorted.as_ref().map(|rows| rows.range::<[u8], _>((Bound::Included(first), Bound::Unbounded)));
            rows.unwrap_or_default().map(|row| (&**row, self.rows[row]))
        })?;
        let applied = changes.iter().map(|changes| self.apply(changes)).collect::<Result<Vec<_>>>()?;
        let applied = with_unit_weights(consolidated(&applied, self.changelog.schema())?)?;
        self.changelog.note(&applied);
        push_sliced(applied, out);
        Ok(())
    }

    fn track(&mut self) {
        self.changelog.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        self.changelog.delta()
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        self.changelog.changes_of(saved)?.iter().try_for_each(|changes| self.apply(changes).map(drop))
    }

    fn replay_restored(&mut self, out: &mut Output) -> Result<()> {
        push_sliced(with_unit_weights(self.all_rows()?)?, out);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.changelog.table(&[self.all_rows()?])
    }

    fn state_bytes(&self) -> usize {
        // one row stands for all, so that measuring does not walk over them
        let row_bytes = self.rows.keys().next().map_or(0, |row| row.len());
        let sorted = self.sorted.as_ref().map_or(0, |rows| rows.len() * (size_of::<Box<[u8]>>() + row_bytes));
        self.changelog.bytes()
            + sorted
            + self.rows.capacity() * size_of::<(Box<[u8]>, i64)>()
            + self.rows.len() * row_bytes
    }
}
