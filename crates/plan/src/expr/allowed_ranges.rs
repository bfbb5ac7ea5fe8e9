//! Derives from a condition the values that each column can have in the rows for which it is true.

use super::Expr;
use super::failures::operation;
use super::guards::operands_of;
use arrow::datatypes::{DataType, Schema, TimeUnit};
use datafusion_expr::Operator;
use datafusion_physical_expr::PhysicalExpr;
use datafusion_physical_expr::expressions::{
    BinaryExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr, LikeExpr, Literal, NotExpr,
};
use highwater_format::ranges::{Bound, ValueSet, have_same_bounds};
use std::collections::BTreeMap;
use std::sync::Arc;

type Physical = Arc<dyn PhysicalExpr>;

/// The allowed values by column. A column that is absent may have any.
type Allowed = BTreeMap<usize, ValueSet>;

const DAY_MICROS: i128 = 86_400_000_000;

impl Expr {
    /// The columns of `schema` that this condition compares with constants, each with the values outside of which it is not true.
    pub(crate) fn allowed_ranges(&self, schema: &Schema) -> Allowed {
        allowed_by(&self.0, schema)
    }
}

fn allowed_by(condition: &Physical, schema: &Schema) -> Allowed {
    let operands = |operator| operands_of(condition, operator).into_iter().map(|operand| allowed_by(operand, schema));
    match condition.downcast_ref::<BinaryExpr>().map(BinaryExpr::op) {
        Some(Operator::And) => operands(Operator::And).fold(Allowed::new(), both),
        Some(Operator::Or) => operands(Operator::Or).reduce(either).unwrap_or_default(),
        _ => {
            let tested = tested_values(condition, schema);
            tested.and_then(|(operand, values)| column_values(operand, values, schema)).into_iter().collect()
        }
    }
}

fn both(mut one: Allowed, other: Allowed) -> Allowed {
    for (column, values) in other {
        one.entry(column).and_modify(|own| *own = own.intersect(&values)).or_insert(values);
    }
    one
}

fn either(one: Allowed, other: Allowed) -> Allowed {
    one.into_iter().filter_map(|(column, values)| Some((column, values.union(other.get(&column)?)))).collect()
}

/// The expression that `condition` tests, and the values that may pass.
fn tested_values<'a>(condition: &'a Physical, schema: &Schema) -> Option<(&'a Physical, ValueSet)> {
    if let Some(binary) = condition.downcast_ref::<BinaryExpr>() {
        return compare(binary.left(), *binary.op(), binary.right(), schema)
            .or_else(|| compare(binary.right(), binary.op().swap()?, binary.left(), schema));
    }
    if let Some(list) = condition.downcast_ref::<InListExpr>().filter(|list| !list.negated()) {
        let range = |item| constant(item, list.expr(), schema).map(|value| value.clone()..value.successor());
        return Some((list.expr(), list.list().iter().map(range).collect::<Option<ValueSet>>()?));
    }
    if let Some(like) = condition.downcast_ref::<LikeExpr>().filter(|like| !like.negated() && !like.case_insensitive())
    {
        let Bound::Text(pattern) = constant(like.pattern(), like.expr(), schema)? else { return None };
        let prefix = pattern.split(|byte| b"%_\\".contains(byte)).next()?;
        return Some((like.expr(), ValueSet::between(Bound::Text(prefix.to_vec()), Bound::after_prefix(prefix))));
    }
    Some(if let Some(test) = condition.downcast_ref::<IsNullExpr>() {
        (test.arg(), ValueSet::only(Bound::Null))
    } else if let Some(test) = condition.downcast_ref::<IsNotNullExpr>() {
        (test.arg(), ValueSet::between(Bound::Least, Bound::Greatest))
    } else if let Some(negation) = condition.downcast_ref::<NotExpr>() {
        (negation.arg(), ValueSet::only(Bound::Number(0)))
    } else {
        (condition, ValueSet::only(Bound::Number(1)))
    })
}

fn compare<'a>(
    operand: &'a Physical,
    operator: Operator,
    other: &Physical,
    schema: &Schema,
) -> Option<(&'a Physical, ValueSet)> {
    let value = constant(other, operand, schema)?;
    let less = Bound::Least..value.clone();
    let greater = value.successor()..Bound::Greatest;
    let values = match operator {
        Operator::Eq => ValueSet::only(value),
        Operator::NotEq => ValueSet::from_iter([less, greater]),
        Operator::Lt => ValueSet::from_iter([less]),
        Operator::Gt => ValueSet::from_iter([greater]),
        Operator::LtEq => ValueSet::between(Bound::Least, value),
        Operator::GtEq => ValueSet::between(value, Bound::Greatest),
        _ => return None,
    };
    Some((operand, values))
}

/// The value of `literal`, which is compared with `operand`.
fn constant(literal: &Physical, operand: &Physical, schema: &Schema) -> Option<Bound> {
    let value = literal.downcast_ref::<Literal>()?.value();
    let is_comparable = have_same_bounds(&value.data_type(), &operand.data_type(schema).ok()?);
    Bound::of(&value.to_array().ok()?).filter(|_| is_comparable)
}

/// The column that `operand` is made of, and its values for which `operand` has one of `values`.
fn column_values(operand: &Physical, values: ValueSet, schema: &Schema) -> Option<(usize, ValueSet)> {
    let Some(cast) = operation(operand).downcast_ref::<CastExpr>() else {
        return Some((operand.downcast_ref::<Column>()?.index(), values));
    };
    let values = match (&cast.expr().data_type(schema).ok()?, cast.cast_type()) {
        (DataType::Timestamp(TimeUnit::Microsecond, zone), DataType::Date32)
            if matches!(zone.as_deref(), None | Some("+00:00" | "UTC")) =>
        {
            let midnight = |day: &Bound| match day {
                Bound::Number(day) => Bound::Number(day * DAY_MICROS),
                other => other.clone(),
            };
            values.ranges().iter().map(|days| midnight(&days.start)..midnight(&days.end)).collect()
        }
        (from, to) if from.is_numeric() && have_same_bounds(from, to) => values,
        _ => return None,
    };
    // a cast that fails may give NULL for any value
    column_values(cast.expr(), values, schema).filter(|(_, values)| values.is_disjoint(&ValueSet::only(Bound::Null)))
}
