//! Temporal filters in logical plans: the comparisons with `now()` that are evaluated again as time passes.
//!
//! They are marked before the other calls of the clock become columns. Once types are coerced, each becomes a call of a [`TimeBound`],
//! which has only values of the row as arguments. The optimiser moves that like any other condition, and cannot take it apart.

use super::{Clock, Origin, is_clock, replaced};
use crate::names::values::value_passes::simplify_value;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result, ScalarValue, exec_err, internal_err};
use datafusion_expr::expr::{Between, ScalarFunction};
use datafusion_expr::logical_plan::{Filter, LogicalPlan};
use datafusion_expr::planner::ContextProvider;
use datafusion_expr::utils::{conjunction, disjunction, split_binary, split_conjunction};
use datafusion_expr::{
    BinaryExpr, Cast, ColumnarValue, Expr, ExprSchemable, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility, binary_expr, ident,
};
use highwater_functions::volatile::{has_expression, has_external_call, has_part};
use highwater_plan::RangeCondition;
use highwater_plan::expr::tree::rewrite_plan;
use highwater_plan::expr::{Comparison, NULLABLE, ScalarFunction as UserFunction, TIME_BOUND};
use std::sync::Arc;

/// The function of a temporal filter. Its arguments are the compared value and, after an OR, the condition of the exempt rows.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct TimeBound {
    pub comparison: Comparison,
    /// An expression over [`RangeCondition::clock_schema`].
    pub bound: Expr,
    /// True if a call may stand anywhere in a filter or a projection, and not only among the conjuncts of a filter.
    pub is_mark: bool,
    signature: Signature,
}

impl TimeBound {
    /// The function that compares with `bound`, in which the clock has this `origin`.
    pub(super) fn function(
        comparison: Comparison,
        bound: &Expr,
        origin: Origin,
        catalog: &dyn ContextProvider,
    ) -> Result<ScalarUDF> {
        let clock = DFSchema::try_from(RangeCondition::clock_schema())?;
        let bound = replaced(bound.clone(), origin, &ident(clock.field(0).name()))?;
        let bound = simplify_value(bound, &clock, catalog)?;
        let signature = Signature::variadic_any(Volatility::Immutable);
        Ok(ScalarUDF::new_from_impl(TimeBound { comparison, bound, is_mark: origin == Origin::Mark, signature }))
    }

    /// The function and the arguments of `expr`, if that is a temporal filter.
    pub fn of(expr: &Expr) -> Option<(&TimeBound, &[Expr])> {
        let Expr::ScalarFunction(call) = expr else { return None };
        Some((call.func.inner().downcast_ref::<TimeBound>()?, &call.args))
    }
}

impl ScalarUDFImpl for TimeBound {
    fn name(&self) -> &str {
        TIME_BOUND
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    // The optimiser tries this for constant arguments, and keeps a call that fails.
    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        exec_err!("a temporal filter has no constant result")
    }
}

/// True if `expr` has a temporal filter or a mark, in either of its forms.
pub(crate) fn has_temporal_filter(expr: &Expr) -> bool {
    has_part(expr, |part| {
        is_clock(part, Origin::Filter) || is_clock(part, Origin::Mark) || TimeBound::of(part).is_some()
    })
}

pub(super) fn calls_now(expr: &Expr) -> bool {
    has_part(expr, |part| is_clock(part, Origin::LatestSource))
}

/// True if `expr` is one inequality between a value of the row and a bound that rises with `now()`.
pub(super) fn is_moving_inequality(expr: &Expr) -> bool {
    matches!(expr, Expr::BinaryExpr(binary) if Comparison::of(binary.op).is_some())
        && Parts::of(expr, calls_now).is_some_and(|parts| parts.is_supported())
}

/// Marks the calls of `now()` in the conditions of `plan` that have the form of a temporal filter.
pub(crate) fn mark_temporal_filters(plan: LogicalPlan) -> Result<LogicalPlan> {
    map_conditions(plan, calls_now, &|condition| {
        let mark = |part: Expr| match Parts::of(&part, calls_now) {
            Some(parts) if parts.is_supported() => {
                replaced(part, Origin::LatestSource, &Clock::of(Origin::Filter).call(Vec::new()))
            }
            _ => Ok(part),
        };
        let marked = plain_comparisons(condition).into_iter().map(mark).collect::<Result<Vec<_>>>()?;
        Ok(if marked.iter().any(has_temporal_filter) { marked } else { vec![condition.clone()] })
    })
}

/// Turns the marked conditions of `plan`, whose types must be coerced, into calls of a [`TimeBound`].
pub(crate) fn build_temporal_filters(plan: LogicalPlan, catalog: &dyn ContextProvider) -> Result<LogicalPlan> {
    let is_marked: fn(&Expr) -> bool = |expr| has_part(expr, |part| is_clock(part, Origin::Filter));
    map_conditions(plan, is_marked, &|condition| {
        let Some(Parts { value, comparisons, bound, exempt }) = Parts::of(condition, is_marked) else {
            return internal_err!("the temporal filter {condition} has lost its form");
        };
        let arguments: Vec<Expr> = [value.clone()].into_iter().chain(exempt).collect();
        let call =
            |comparison| Ok(TimeBound::function(comparison, bound, Origin::Filter, catalog)?.call(arguments.clone()));
        comparisons.into_iter().map(call).collect()
    })
}

/// Replaces each conjunct of a filter in `plan` that `is_chosen` by those that `rewrite` returns.
fn map_conditions(
    plan: LogicalPlan,
    is_chosen: fn(&Expr) -> bool,
    rewrite: &dyn Fn(&Expr) -> Result<Vec<Expr>>,
) -> Result<LogicalPlan> {
    if !has_expression(&plan, is_chosen) {
        return Ok(plan);
    }
    let rewritten = rewrite_plan(plan, |node| {
        let LogicalPlan::Filter(filter) = &node else { return Ok(Transformed::no(node)) };
        let mut parts = Vec::new();
        for part in split_conjunction(&filter.predicate) {
            parts.extend(if is_chosen(part) {
                rewrite(&part.clone().unalias_nested().data)?
            } else {
                vec![part.clone()]
            });
        }
        let Some(predicate) = conjunction(parts).filter(has_temporal_filter) else { return Ok(Transformed::no(node)) };
        Ok(Transformed::yes(LogicalPlan::Filter(Filter::try_new(predicate, Arc::clone(&filter.input))?)))
    });
    rewritten.map(|rewritten| rewritten.data)
}

/// The conjuncts of `condition` without BETWEEN and NOT.
fn plain_comparisons(condition: &Expr) -> Vec<Expr> {
    match condition {
        Expr::Between(Between { expr, negated: false, low, high }) => {
            vec![(**expr).clone().gt_eq((**low).clone()), (**expr).clone().lt_eq((**high).clone())]
        }
        Expr::Not(inner)
            if let Expr::BinaryExpr(BinaryExpr { left, op, right }) = &**inner
                && let Some(opposite) = op.negate() =>
        {
            vec![binary_expr((**left).clone(), opposite, (**right).clone())]
        }
        _ => vec![condition.clone()],
    }
}

/// A condition `value < bound OR exempt`, in which only the bound reads the clock.
pub(super) struct Parts<'a> {
    pub value: &'a Expr,
    /// An equality is two comparisons.
    pub comparisons: Vec<Comparison>,
    pub bound: &'a Expr,
    exempt: Option<Expr>,
}

impl<'a> Parts<'a> {
    pub fn of(condition: &'a Expr, reads_clock: fn(&Expr) -> bool) -> Option<Self> {
        let (timed, others): (Vec<&Expr>, Vec<&Expr>) =
            split_binary(condition, Operator::Or).into_iter().partition(|part| reads_clock(part));
        let [Expr::BinaryExpr(BinaryExpr { left, op, right })] = timed[..] else { return None };
        let (value, op, bound) = if reads_clock(left) { (right, op.swap()?, left) } else { (left, *op, right) };
        let comparisons =
            if op == Operator::Eq { vec![Comparison::AtLeast, Comparison::AtMost] } else { vec![Comparison::of(op)?] };
        Some(Parts { value, comparisons, bound, exempt: disjunction(others.into_iter().cloned()) })
    }

    fn is_supported(&self) -> bool {
        let is_of_row = |part: &Expr| !part.is_volatile() && !part.contains_outer() && !has_external_call(part);
        self.value.any_column_refs() && is_of_row(self.value) && self.exempt.iter().all(is_of_row) && rises(self.bound)
    }
}

/// True if `expr` consists of constants and one call of `now()`, and does not fall as time passes. Local times and differences of
/// months count, although they go back a little when clocks are changed or a month is too short.
fn rises(expr: &Expr) -> bool {
    match expr {
        _ if is_clock(expr, Origin::LatestSource) => true,
        Expr::Cast(Cast { expr, field }) => {
            let to = field.data_type();
            (to.is_numeric() || matches!(to, DataType::Timestamp(..) | DataType::Date32)) && rises(expr)
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
            Operator::Plus => (is_constant(right) && rises(left)) || (is_constant(left) && rises(right)),
            // the difference of two times is an interval, whose encoding does not sort by length
            Operator::Minus => is_constant(right) && !is_timestamp(right) && rises(left),
            Operator::Multiply => (is_positive(right) && rises(left)) || (is_positive(left) && rises(right)),
            Operator::Divide => is_positive(right) && rises(left),
            _ => false,
        },
        Expr::ScalarFunction(call) => rising_argument(call).is_some_and(|rising| {
            call.args
                .iter()
                .enumerate()
                .all(|(n, argument)| if n == rising { rises(argument) } else { is_constant(argument) })
        }),
        _ => false,
    }
}

/// The argument with which the result of `call` rises, if the others are constants.
fn rising_argument(call: &ScalarFunction) -> Option<usize> {
    let is_epoch = |part: &ScalarValue| part.to_string().eq_ignore_ascii_case("epoch");
    match call.func.name() {
        _ if call.func.inner().is::<UserFunction>() => None,
        "at_time_zone" | "ceil" | "ceil_time" | "date" | "floor" | "floor_time" | "time_digits" | "to_date"
        | "to_integer" | "to_unixtime" | "without_fraction" | NULLABLE => Some(0),
        "instant" | "instant_of_seconds" | "local_time" | "round" | "round_as_numeric" | "round_half_even"
        | "round_time" => Some(0),
        "divide" | "multiply" if call.args.get(1).is_some_and(is_positive) => Some(0),
        "date_bin" | "date_trunc" | "date_trunc_in_zone" => Some(1),
        "date_part" if call.args.first()?.as_literal().is_some_and(is_epoch) => Some(1),
        "timestampadd" => Some(2),
        _ => None,
    }
}

pub(super) fn is_constant(expr: &Expr) -> bool {
    let reads_rows =
        |part: &Expr| matches!(part, Expr::Column(_) | Expr::ScalarSubquery(_) | Expr::InSubquery(_) | Expr::Exists(_));
    !expr.is_volatile() && !expr.contains_outer() && !has_external_call(expr) && !has_part(expr, reads_rows)
}

fn is_timestamp(constant: &Expr) -> bool {
    matches!(constant.get_type(&DFSchema::empty()), Ok(DataType::Timestamp(..)))
}

fn is_positive(expr: &Expr) -> bool {
    let number = expr.as_literal().map(|value| value.cast_to(&DataType::Float64));
    matches!(number, Some(Ok(ScalarValue::Float64(Some(number)))) if number > 0.0)
}
