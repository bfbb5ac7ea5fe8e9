//! The parentheses that DataFusion omits when it prints an expression, as in `a - (b - c)` and `NOT (a OR b)`.
//!
//! `Display` has to stay without them, because the names of columns contain its text.

use super::canonical::{as_binary, without_wrappers};
use super::negation::Negation;
use super::tree::Tree;
use super::{Expr, deep};
use arrow::datatypes::{FieldRef, Schema};
use arrow::record_batch::RecordBatch;
use datafusion_common::Result;
use datafusion_common::tree_node::Transformed;
use datafusion_expr::ColumnarValue;
use datafusion_physical_expr::PhysicalExpr;
use datafusion_physical_expr::expressions::{IsNotNullExpr, IsNullExpr, NotExpr};
use std::fmt;
use std::sync::Arc;

type Physical = Arc<dyn PhysicalExpr>;

impl Expr {
    /// A copy that prints the omitted parentheses. None if there are none.
    pub(crate) fn with_parentheses(&self) -> Option<Expr> {
        let enclose = |part: Physical| {
            if !omits_parentheses(&part) {
                return Ok(Transformed::no(part));
            }
            let mut operands: Vec<Physical> = part.children().into_iter().cloned().collect();
            let last = operands.pop().map(|last| Arc::new(Parenthesized([last])) as Physical);
            operands.extend(last);
            part.with_new_children(operands).map(Transformed::yes)
        };
        let enclosed = deep::with_stack(&self.0, || Arc::clone(&self.0).transform_up(enclose)).ok()?;
        enclosed.transformed.then_some(Expr(enclosed.data))
    }
}

/// True if the last operand of `part` is printed without the parentheses that it needs.
fn omits_parentheses(part: &Physical) -> bool {
    let Some(inner) = part.children().pop().map(without_wrappers).and_then(as_binary) else { return false };
    let is_logical = inner.op().is_logic_operator();
    match as_binary(part) {
        Some(outer) => !is_logical && outer.op().precedence() == inner.op().precedence(),
        None if part.is::<NotExpr>() || part.is::<IsNullExpr>() || part.is::<IsNotNullExpr>() => is_logical,
        None => part.is::<Negation>(),
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Parenthesized([Physical; 1]);

impl fmt::Display for Parenthesized {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({})", self.0[0])
    }
}

impl PhysicalExpr for Parenthesized {
    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.0[0].return_field(schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        self.0[0].evaluate(batch)
    }

    fn children(&self) -> Vec<&Physical> {
        self.0.iter().collect()
    }

    fn with_new_children(self: Arc<Self>, mut operands: Vec<Physical>) -> Result<Physical> {
        Ok(Arc::new(Parenthesized([operands.remove(0)])))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(")?;
        self.0[0].fmt_sql(f)?;
        f.write_str(")")
    }
}
