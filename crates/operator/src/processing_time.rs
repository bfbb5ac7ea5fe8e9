//! Adds the processing time of the epoch as a column. Sources report it with the end of the epoch, so rows wait until then.
//!
//! State: none from one epoch to the next.

use arrow::array::{ArrayRef, TimestampMicrosecondArray};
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
    rows: Vec<Batch>,
    now: Micros,
}

impl ProcessingTime {
    /// Makes the operator; `schema` has the columns of its output.
    pub fn new(schema: SchemaRef) -> Self {
        ProcessingTime { schema, rows: Vec::new(), now: 0 }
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
            let (rows, data_type) = (batch.num_rows(), self.schema.field(batch.num_columns()).data_type().clone());
            let times: ArrayRef =
                Arc::new(TimestampMicrosecondArray::from_value(self.now, rows).with_data_type(data_type));
            out.push(batch_of(Arc::clone(&self.schema), [batch.columns(), &[times]].concat(), rows)?);
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }
}
