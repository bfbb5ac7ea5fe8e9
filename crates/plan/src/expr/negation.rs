//! `-x`, which fails for the least integer of a type. DataFusion's wraps around.

use arrow::compute::kernels::numeric::neg;
use arrow::datatypes::{FieldRef, Schema};
use arrow::record_batch::RecordBatch;
use datafusion_common::Result;
use datafusion_expr::ColumnarValue;
use datafusion_physical_expr::PhysicalExpr;
use datafusion_physical_expr::expressions::NegativeExpr;
use std::fmt;
use std::sync::Arc;

/// A negation that checks for overflow. It prints as the one that it wraps.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Negation(NegativeExpr);

impl Negation {
    pub fn new(operand: &Arc<dyn PhysicalExpr>) -> Self {
        Negation(NegativeExpr::new(Arc::clone(operand)))
    }
}

impl fmt::Display for Negation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl PhysicalExpr for Negation {
    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.0.return_field(schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        Ok(match self.0.arg().evaluate(batch)? {
            ColumnarValue::Array(values) => ColumnarValue::Array(neg(&values)?),
            ColumnarValue::Scalar(value) => ColumnarValue::Scalar(value.arithmetic_negate()?),
        })
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        self.0.children()
    }

    fn with_new_children(self: Arc<Self>, operands: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(Negation::new(&operands[0])))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt_sql(f)
    }
}
