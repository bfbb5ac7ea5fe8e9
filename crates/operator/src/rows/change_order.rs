//! The order in which the retractions and additions of an epoch are applied to stored rows.

use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::{consolidated, weights};
use highwater_core::batch::{Batch, take_rows};
use highwater_core::error::Result;

/// The way in which a step that forgets applies the changes of an epoch. It drops the retractions of rows that it does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeOrder {
    /// Their sum, as a retraction may be of a row of the same epoch.
    Net,
    /// First the retractions, which are all of older rows. So an update renews or restores its row even if it changes no value.
    RetractionsFirst,
}

impl ChangeOrder {
    /// `changes` as consolidated batches, to be applied one after the other.
    pub(crate) fn arrange(self, changes: &[Batch], schema: &SchemaRef) -> Result<Vec<Batch>> {
        if self == ChangeOrder::Net {
            return Ok(vec![consolidated(changes, schema)?]);
        }
        let part = |sign: i64| {
            consolidated(&changes.iter().map(|rows| with_sign(rows, sign)).collect::<Result<Vec<_>>>()?, schema)
        };
        Ok(vec![part(-1)?, part(1)?])
    }
}

/// The `changes` whose weights have this `sign`.
pub(crate) fn with_sign(changes: &Batch, sign: i64) -> Result<Batch> {
    let chosen = (0..).zip(weights(changes)).filter(|(_, weight)| weight.signum() == sign);
    take_rows(changes, chosen.map(|(row, _)| row).collect())
}
