//! Adds the processing time of the epoch as a column. Sources report it with the end of the epoch, so rows wait until then.
//!
//! State: none from one epoch to the next.

use arrow::array::TimestampMicrosecondArray;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, batch_of};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{Operator, Output};
use std::sync::Arc;

/// The operator.
pub struct ProcessingTime {
    schema: SchemaRef,
    column: usize,
    rows: Vec<Batch>,
    now: Micros,
}

impl ProcessingTime {
    /// Makes the operator. `schema` has the columns of its output, of which the time is number `column`.
    pub fn new(schema: SchemaRef, column: usize) -> Self {
        ProcessingTime { schema, column, rows: Vec::new(), now: 0 }
    }
}

impl Operator for ProcessingTime {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        self.rows.push(batch);
        Ok(())
    }

    fn on_clock(&mut self, now: Micros) {
        self.now = now;
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        for batch in self.rows.drain(..) {
            let (rows, data_type) = (batch.num_rows(), self.schema.field(self.column).data_type().clone());
            let times = TimestampMicrosecondArray::from_value(self.now, rows).with_data_type(data_type);
            let mut columns = batch.columns().to_vec();
            columns.insert(self.column, Arc::new(times));
            out.push(batch_of(Arc::clone(&self.schema), columns, rows)?);
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }
}
