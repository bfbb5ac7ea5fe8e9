//! Feeds rows into collections that [forget](crate::forgetting): it holds all rows, so that those of a key can be retracted together.
//!
//! The retraction of a row that is not held is dropped. State: each row with its multiplicity. A delta has the changes since the last one.

use super::changelog::ChangelogState;
use crate::results::push_sliced;
use crate::rows::FastMap;
use crate::rows::change_order::ChangeOrder;
use crate::rows::stamped::StampedCoder;
use arrow::array::Int64Array;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::{added, consolidated, weights, with_unit_weights};
use highwater_core::batch::{Batch, batch_of, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{Operator, Output};
use std::collections::btree_map::{BTreeMap, Range};
use std::ops::Bound;
use std::sync::Arc;

/// The operator. Its output is a changelog.
pub struct HeldRows {
    changelog: ChangelogState,
    coder: StampedCoder,
    order: ChangeOrder,
    /// Changes of the open epoch.
    arrived: Vec<Batch>,
    rows: Multiplicities,
}

/// The number of copies of each encoded row.
enum Multiplicities {
    Hashed(FastMap<Box<[u8]>, i64>),
    /// For rows with stamps, which a retraction looks up by a prefix.
    Ordered(BTreeMap<Box<[u8]>, i64>),
}

impl Multiplicities {
    /// Adds `weight` copies of `row`, but removes no more than it has. Returns the weight that had an effect.
    fn add(&mut self, row: &[u8], weight: i64) -> i64 {
        let stored = match self {
            Multiplicities::Hashed(rows) => rows.remove_entry(row),
            Multiplicities::Ordered(rows) => rows.remove_entry(row),
        };
        let (row, before) = stored.unwrap_or_else(|| (row.into(), 0));
        let after = (before + weight).max(0);
        if after > 0 {
            match self {
                Multiplicities::Hashed(rows) => rows.insert(row, after),
                Multiplicities::Ordered(rows) => rows.insert(row, after),
            };
        }
        after - before
    }

    /// A range scan from the encoded row or prefix `first` on. Empty for hashed rows.
    fn rows_from(&self, first: &[u8]) -> Range<'_, Box<[u8]>, i64> {
        match self {
            Multiplicities::Hashed(_) => Range::default(),
            Multiplicities::Ordered(rows) => rows.range::<[u8], _>((Bound::Included(first), Bound::Unbounded)),
        }
    }

    fn iter(&self) -> Box<dyn ExactSizeIterator<Item = (&[u8], i64)> + '_> {
        match self {
            Multiplicities::Hashed(rows) => Box::new(rows.iter().map(|(row, copies)| (&**row, *copies))),
            Multiplicities::Ordered(rows) => Box::new(rows.iter().map(|(row, copies)| (&**row, *copies))),
        }
    }

    fn bytes(&self) -> usize {
        let slots = match self {
            Multiplicities::Hashed(rows) => rows.capacity(),
            // the nodes of a tree are about half full
            Multiplicities::Ordered(rows) => 2 * rows.len(),
        };
        // one row stands for all, so that measuring does not walk over them
        let mut rows = self.iter();
        let row_bytes = rows.len() * rows.next().map_or(0, |(row, _)| row.len());
        slots * size_of::<(Box<[u8]>, i64)>() + row_bytes
    }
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
            rows: if stamps.is_empty() {
                Multiplicities::Hashed(FastMap::default())
            } else {
                Multiplicities::Ordered(BTreeMap::new())
            },
        })
    }

    /// Applies `changes`, and returns them with the weights that had an effect.
    fn apply(&mut self, changes: &Batch) -> Result<Batch> {
        let encoded = self.coder.rows.encode(changes)?;
        let add = |(row, weight): (usize, &i64)| self.rows.add(encoded.row(row), *weight);
        let applied: Int64Array = weights(changes).iter().enumerate().map(add).collect();
        let mut columns = changes.columns()[..self.coder.rows.columns().len()].to_vec();
        columns.push(Arc::new(applied));
        batch_of(changes.schema(), columns, changes.num_rows())
    }

    fn all_rows(&self) -> Result<Batch> {
        let mut columns = self.coder.rows.decode_in_schema_order(self.rows.iter().map(|(row, _)| row))?;
        columns.push(Arc::new(self.rows.iter().map(|(_, copies)| copies).collect::<Int64Array>()));
        batch_of(Arc::clone(self.changelog.schema()), columns, self.rows.iter().len())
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
            self.rows.rows_from(first).map(|(row, copies)| (&**row, *copies))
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
        self.changelog.bytes() + self.rows.bytes()
    }
}
