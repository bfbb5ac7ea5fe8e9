//! Sorts the rows of each epoch by `ORDER BY`: the last step before a sink whose results are emitted once, at the end of the input.
//!
//! To a pipeline an epoch is a set, so no step relies on the order of rows; only the reader of the output does. All rows come to one
//! worker.

use crate::aggregate::windowed::push_sliced;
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
    order: Coder,
    /// Rows of the open epoch.
    rows: Vec<Batch>,
}

impl Sort {
    /// Makes the operator for rows with the columns of `schema`. Ties in `order` are broken by comparing all columns.
    pub fn new(order: &[SortColumn], schema: SchemaRef) -> Result<Self> {
        let order = Coder::ordered(&schema, compared(order, schema.fields().len(), &[]))?;
        Ok(Sort { schema, order, rows: Vec::new() })
    }

    /// Takes the rows of the open epoch, sorted; None if there are none.
    pub(crate) fn take_sorted(&mut self) -> Result<Option<Batch>> {
        if self.rows.is_empty() {
            return Ok(None);
        }
        let rows = concat_batches(&self.schema, &std::mem::take(&mut self.rows)).map_err(from_arrow)?;
        let encoded = self.order.encode(&rows)?;
        let mut places: Vec<u32> = (0..rows.num_rows() as u32).collect();
        places.sort_unstable_by_key(|place| encoded.row(*place as usize));
        take_rows(&rows, places).map(Some)
    }
}

impl Operator for Sort {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        self.rows.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        if let Some(rows) = self.take_sorted()? {
            push_sliced(rows, out);
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }
}
