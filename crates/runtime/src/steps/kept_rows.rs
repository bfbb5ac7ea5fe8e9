//! Compares rows that are read a second time with those that a table's step keeps of their keys.
//!
//! Other steps hold the kept rows, so reading them again must not alter them: not their positions, nor the times at which they were read.
//! It only fills in the columns that the state lacks.

use super::Site;
use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use arrow::row::{RowConverter, SortField};
use highwater_core::batch::changes::weights;
use highwater_core::batch::{Batch, batch_of, from_arrow, select_rows};
use highwater_core::error::Result;
use highwater_plan::Position;
use highwater_plan::copies::source_of;
use highwater_plan::events::event_column;
use highwater_plan::operator::MultiInputOperator;
use std::collections::HashMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

/// The way to compare the rows of one table.
pub(super) struct KeptRows {
    key: Vec<usize>,
    /// The columns in which a row has to equal the kept one.
    compared: Vec<usize>,
    /// The columns that the state lacks, and that this run fills in.
    lacking: Vec<usize>,
}

/// Rows that were compared, as changes.
pub(super) struct Compared {
    /// The kept rows that have come again, with the columns that they lacked. None if they lack none.
    pub completed: Option<Batch>,
    /// The rows that are not the kept ones.
    pub others: Batch,
}

impl KeptRows {
    /// For a new snapshot. None unless the step at `site` keeps the newest rows of a table.
    pub(super) fn of(site: &Site) -> Option<Self> {
        let source = source_of(&site.local.plan, site.id)?;
        let lacking = site.local.backfill().completed_columns.get(&site.id).cloned().unwrap_or_default();
        let schema = &site.local.plan.steps[site.id].schema;
        let is_compared =
            |column: &usize| !lacking.contains(column) && !Position::is_column(schema.field(*column).name());
        let compared = source.value_columns().into_iter().filter(is_compared).collect();
        Some(KeptRows { key: source.key.clone(), compared, lacking })
    }

    /// For a backfill. None unless it reads the table again to fill in columns.
    pub(super) fn of_backfill(site: &Site) -> Option<Self> {
        let (source, mut kept) = (source_of(&site.local.plan, site.id)?, KeptRows::of(site)?);
        // the state may have a computed column by an earlier expression
        kept.compared.retain(|column| source.key.contains(column) || source.columns[*column].as_column().is_some());
        (!kept.lacking.is_empty()).then_some(kept)
    }

    /// Compares `changes` with the rows that `operator` keeps.
    pub(super) fn compare(&self, changes: &Batch, operator: &dyn MultiInputOperator) -> Result<Compared> {
        let Some(kept) = operator.rows_of_keys(&changes.project(&self.key).map_err(from_arrow)?)? else {
            return Ok(Compared { completed: None, others: changes.clone() });
        };
        let kept_by_values: HashMap<u128, u32> = hashes(&kept, &self.compared)?.into_iter().zip(0..).collect();
        let (mut again, mut of_kept, mut others) = (Vec::new(), Vec::new(), Vec::new());
        for ((row, hash), weight) in (0..).zip(hashes(changes, &self.compared)?).zip(weights(changes)) {
            match kept_by_values.get(&hash).filter(|_| *weight > 0) {
                Some(place) => {
                    again.push(row);
                    of_kept.push(*place);
                }
                None => others.push(row),
            }
        }
        let completed =
            (!self.lacking.is_empty()).then(|| self.completed(&select_rows(changes, again)?, &kept, of_kept));
        Ok(Compared { completed: completed.transpose()?, others: select_rows(changes, others)? })
    }

    /// The rows of `kept` at `places`, with the lacking columns and the weights of `changes`.
    fn completed(&self, changes: &Batch, kept: &Batch, places: Vec<u32>) -> Result<Batch> {
        let places = UInt32Array::from(places);
        // the new values were found by the snapshot, and not by the row's last change
        let event = event_column(changes.schema_ref());
        let column = |(number, read): (usize, &ArrayRef)| match kept.columns().get(number) {
            Some(kept) if !self.lacking.contains(&number) && event != Some(number) => {
                take(kept, &places, None).map_err(from_arrow)
            }
            _ => Ok(Arc::clone(read)),
        };
        batch_of(
            changes.schema(),
            changes.columns().iter().enumerate().map(column).collect::<Result<_>>()?,
            places.len(),
        )
    }
}

/// A hash of `columns` for each of `rows`, long enough to stand for them.
pub(crate) fn hashes(rows: &Batch, columns: &[usize]) -> Result<Vec<u128>> {
    let rows = rows.project(columns).map_err(from_arrow)?;
    let fields = rows.columns().iter().map(|column| SortField::new(column.data_type().clone())).collect();
    let encoded = RowConverter::new(fields).and_then(|converter| converter.convert_columns(rows.columns()));
    Ok(encoded.map_err(from_arrow)?.iter().map(|row| xxh3_128(row.data())).collect())
}
