//! Inequalities, which an ordered index can answer.

use super::{Expr, failures};
use arrow::datatypes::Schema;
use datafusion_expr::Operator;
use datafusion_physical_expr::expressions::BinaryExpr;
use std::sync::Arc;

/// The operator in `value < bound` and the like.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Comparison {
    /// `<`
    Less,
    /// `<=`
    AtMost,
    /// `>=`
    AtLeast,
    /// `>`
    Greater,
}

impl Comparison {
    /// None if `operator` is no inequality.
    pub fn of(operator: Operator) -> Option<Self> {
        match operator {
            Operator::Lt => Some(Comparison::Less),
            Operator::LtEq => Some(Comparison::AtMost),
            Operator::GtEq => Some(Comparison::AtLeast),
            Operator::Gt => Some(Comparison::Greater),
            _ => None,
        }
    }

    /// The comparison that means the same if its operands change places.
    pub fn swapped(self) -> Self {
        match self {
            Comparison::Less => Comparison::Greater,
            Comparison::AtMost => Comparison::AtLeast,
            Comparison::AtLeast => Comparison::AtMost,
            Comparison::Greater => Comparison::Less,
        }
    }

    /// True if it holds for the values above its bound.
    pub fn is_lower_bound(self) -> bool {
        matches!(self, Comparison::AtLeast | Comparison::Greater)
    }

    /// The operator in SQL.
    pub fn symbol(self) -> &'static str {
        match self {
            Comparison::Less => "<",
            Comparison::AtMost => "<=",
            Comparison::AtLeast => ">=",
            Comparison::Greater => ">",
        }
    }
}

impl Expr {
    /// The parts of this expression over `schema`, if it is an inequality whose operands compare as their row encodings do.
    pub(crate) fn as_comparison(&self, schema: &Schema) -> Option<(Expr, Comparison, Expr)> {
        let binary = failures::operation(&self.0).downcast_ref::<BinaryExpr>()?;
        let comparison = Comparison::of(*binary.op())?;
        let [left, right] = [binary.left(), binary.right()].map(|operand| Expr(Arc::clone(operand)));
        let of = left.data_type(schema).ok()?;
        let is_ordered = of == right.data_type(schema).ok()? && !of.is_nested() && !of.is_null();
        is_ordered.then_some((left, comparison, right))
    }
}
