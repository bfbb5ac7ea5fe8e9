//! The values that a condition allows in single columns, so that an index can find its rows.

use super::Expr;
use arrow::array::ArrayRef;
use arrow::compute::{cast, concat};
use arrow::datatypes::Schema;
use datafusion_expr::Operator;
use datafusion_physical_expr::PhysicalExpr;
use datafusion_physical_expr::expressions::{BinaryExpr, InListExpr, Literal};
use std::collections::BTreeMap;
use std::sync::Arc;

/// For some columns, by index: all values that they can have in a row that passes a condition, in the column's type.
pub type AllowedValues = BTreeMap<usize, ArrayRef>;

/// Depth of AND and OR below which a condition is not looked into.
const DEPTH_MAX: usize = 64;

impl Expr {
    /// The values that this condition over `schema` allows by `=` and `IN` with constants. It may still be false for rows that have them.
    pub fn allowed_values(&self, schema: &Schema) -> AllowedValues {
        allowed(&self.0, schema, DEPTH_MAX).unwrap_or_default()
    }
}

fn allowed(condition: &Arc<dyn PhysicalExpr>, schema: &Schema, depth: usize) -> Option<AllowedValues> {
    if let Some(list) = condition.downcast_ref::<InListExpr>().filter(|list| !list.negated()) {
        return one_of(list.expr(), list.list(), schema);
    }
    let binary = condition.downcast_ref::<BinaryExpr>()?;
    let (left, right, below) = (binary.left(), binary.right(), depth.checked_sub(1)?);
    match binary.op() {
        Operator::Eq => {
            let [left, right] = [left, right].map(std::slice::from_ref);
            one_of(&left[0], right, schema).or_else(|| one_of(&right[0], left, schema))
        }
        Operator::And => {
            Some([left, right].into_iter().filter_map(|side| allowed(side, schema, below)).flatten().collect())
        }
        Operator::Or => {
            let (left, right) = (allowed(left, schema, below)?, allowed(right, schema, below)?);
            let of_both =
                |(column, values): (usize, ArrayRef)| Some((column, concat(&[&values, right.get(&column)?]).ok()?));
            Some(left.into_iter().filter_map(of_both).collect())
        }
        _ => None,
    }
}

/// The values for `operand IN (constants)`. None for floats and nested types, whose equal values may have different bytes.
fn one_of(
    operand: &Arc<dyn PhysicalExpr>,
    constants: &[Arc<dyn PhysicalExpr>],
    schema: &Schema,
) -> Option<AllowedValues> {
    let column = Expr(Arc::clone(operand)).as_distinct(schema)?;
    let data_type = Some(schema.field(column).data_type()).filter(|of| !of.is_floating() && !of.is_nested())?;
    // a constant that the column's type cannot hold becomes NULL
    let value = |constant: &Arc<dyn PhysicalExpr>| {
        cast(&constant.downcast_ref::<Literal>()?.value().to_array().ok()?, data_type).ok()
    };
    let values: Vec<ArrayRef> = constants.iter().map(value).collect::<Option<_>>()?;
    let values = concat(&values.iter().map(AsRef::as_ref).collect::<Vec<_>>()).ok()?;
    Some(AllowedValues::from([(column, values)]))
}
