//! Adds the current watermark as a column: the one at the end of the previous epoch, which also decides which rows are late.
//!
//! It is the same on all workers and for all rows of an epoch. The runtime restores it, so the operator has no state of its own.

use arrow::array::{ArrayRef, TimestampMicrosecondArray};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, batch_of};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{Operator, Output};
use std::sync::Arc;

/// The operator. Its last column is NULL until there is a watermark.
pub struct CurrentWatermark {
    schema: SchemaRef,
    mark: Watermark,
}

impl CurrentWatermark {
    /// Makes the operator; `schema` has the columns of its output.
    pub fn new(schema: SchemaRef) -> Self {
        CurrentWatermark { schema, mark: Watermark::NONE }
    }
}

impl Operator for CurrentWatermark {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        let rows = batch.num_rows();
        let marks: ArrayRef = Arc::new(match self.mark.moment() {
            Some(mark) => TimestampMicrosecondArray::from_value(mark, rows),
            None => TimestampMicrosecondArray::new_null(rows),
        });
        out.push(batch_of(Arc::clone(&self.schema), [batch.columns(), &[marks]].concat(), rows)?);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
        self.mark = mark;
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }
}
