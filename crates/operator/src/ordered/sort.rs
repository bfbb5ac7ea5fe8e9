//! Sorts the rows of each epoch by `ORDER BY`: the last step before a sink whose results are emitted once, at the end of the input.
//!
//! To a pipeline an epoch is a set, so no step relies on the order of rows; only the reader of the output does. All rows come to one
//! worker.

use crate::results::push_sliced;
use crate::rows::partitions::{find_ties, prefix, sort_ties};
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, from_arrow, take_rows};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{SortColumn, compared};

/// The operator. Its output has the columns of its input.
pub struct Sort {
    schema: SchemaRef,
    /// Encode the columns of ORDER BY, and the others, which only tied rows need.
    order: Coder,
    others: Coder,
    /// Rows of the open epoch.
    rows: Vec<Batch>,
}

impl Sort {
    /// Makes the operator for rows with the columns of `schema`. Ties in `order` are broken by comparing all columns.
    pub fn new(order: &[SortColumn], schema: SchemaRef) -> Result<Self> {
        let mut columns = compared(order, schema.fields().len(), &[]);
        let others = Coder::ordered(&schema, columns.split_off(order.len().max(1).min(columns.len())))?;
        Ok(Sort { order: Coder::ordered(&schema, columns)?, others, schema, rows: Vec::new() })
    }

    /// Takes the rows of the open epoch, with their indices in sorted order; None if there are none.
    pub(crate) fn take_with_order(&mut self) -> Result<Option<(Batch, Vec<u32>)>> {
        if self.rows.is_empty() {
            return Ok(None);
        }
        let rows = concat_batches(&self.schema, &std::mem::take(&mut self.rows)).map_err(from_arrow)?;
        let encoded = self.order.encode(&rows)?;
        let mut sorted: Vec<(u128, u32)> =
            (0..rows.num_rows()).map(|row| (prefix(encoded.row(row)), row as u32)).collect();
        let sort_key = |row: u32| encoded.row(row as usize);
        let compare = |a: &(u128, u32), b: &(u128, u32)| a.0.cmp(&b.0).then_with(|| sort_key(a.1).cmp(sort_key(b.1)));
        sorted.sort_unstable_by(compare);
        let ties = find_ties(&sorted, 0, |a, b| compare(a, b).is_eq()).collect();
        let mut places: Vec<u32> = sorted.into_iter().map(|(_, row)| row).collect();
        sort_ties(&mut places, ties, &rows, &self.others)?;
        Ok(Some((rows, places)))
    }
}

impl Operator for Sort {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        self.rows.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        if let Some((rows, order)) = self.take_with_order()? {
            push_sliced(take_rows(&rows, order)?, out);
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }
}
