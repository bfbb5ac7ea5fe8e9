//! Wraps a name in a query, to find out how DataFusion's planner resolves it, or asks that planner for the columns in scope.

use crate::text::calls::{HIDDEN, hidden};
use crate::text::dialect::normal;
use arrow::datatypes::Field;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, DataFusionError, Diagnostic, Result, unqualified_field_not_found};
use datafusion_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion_expr::{Expr, ScalarUDF, lit};
use highwater_functions::Rowwise;
use highwater_plan::expr::tree::Tree;
use sqlparser::ast::{self, BinaryOperator, Ident, Value};
use std::fmt;
use std::sync::{Arc, LazyLock};

/// The key of the number in a field's metadata.
const NUMBER: &str = "highwater.probe";
/// The first word of the hidden operator of [`marked`], and the key of its number in a field's metadata.
const MARK: &str = "highwater.mark";
/// The first word of the hidden operator of [`assumed_outer`].
const OUTER: &str = "outer";
/// The hidden operator of [`required`].
const REQUIRED: &str = "required";
/// The first word of the hidden operator of [`limited`].
const LIMITED: &str = "limited";
/// The hidden operator of [`leftmost`].
const LEFTMOST: &str = "leftmost";
/// The first word of the hidden operator of [`scope_probe`].
const SCOPE: &str = "scope";
/// The hidden operator of [`with_short_name`].
const SHORT: &str = "short";

/// The number of the first [`scope_probe`] for a path. Those for wildcards, which the same query may have, are below it.
pub(crate) const FIRST_PATH_PROBE: usize = usize::MAX / 2;

/// Returns its second argument, and is named after its first. An alias would not do: each one doubles the time for finding a type.
static LABELED: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    Rowwise::new("nested", |given| Ok((given.to_vec(), given[1].clone())), |columns, _| Ok(Arc::clone(&columns[1])))
        .transparent()
        .planned()
});

/// Tags `name` with `number`. If it resolves to an outer reference, that carries the tag in its field metadata.
pub(crate) fn numbered(name: &Ident, number: usize) -> ast::Expr {
    with_operator(name, &number.to_string())
}

/// As [`numbered`], but only for a name that does not resolve: the first of the `candidates` that is an outer reference stands in for it.
pub(crate) fn assumed_outer(name: &Ident, number: usize, candidates: impl Iterator<Item = ast::Expr>) -> ast::Expr {
    let operator = format!("{OUTER} {number}");
    candidates.fold(ast::Expr::Identifier(name.clone()), |left, right| hidden_operation(left, &operator, right))
}

/// The number of the outer reference to `field`.
pub(crate) fn number_of(field: &Field) -> Option<usize> {
    field.metadata().get(NUMBER)?.parse().ok()
}

/// As [`numbered`], under a separate metadata key. The tag survives a rewrite of `name`, for example to `coalesce(a.id, b.id)`.
pub(crate) fn marked(name: &Ident, number: usize) -> ast::Expr {
    with_operator(name, &format!("{MARK} {number}"))
}

/// The number with which the outer reference to `field` is [`marked`].
pub(crate) fn mark_of(field: &Field) -> Option<usize> {
    field.metadata().get(MARK)?.parse().ok()
}

/// `expr` with `key` in the metadata of its outer references.
fn with_tag(expr: Expr, key: &str, value: &str) -> Result<Expr> {
    let tagged = expr.transform_up(|mut part| {
        let Expr::OuterReferenceColumn(field, _) = &mut part else { return Ok(Transformed::no(part)) };
        Arc::make_mut(field).metadata_mut().insert(key.to_owned(), value.to_owned());
        Ok(Transformed::yes(part))
    });
    Ok(tagged?.data)
}

/// Wraps `name` so that failing to resolve it gives an error with its span. DataFusion's own error has none in WHERE.
pub(crate) fn required(name: &Ident) -> ast::Expr {
    with_operator(name, REQUIRED)
}

/// Wraps `name` so that planning fails if more than `limit` columns in its scope are called so. The error has this `number`.
pub(crate) fn limited(name: &Ident, limit: usize, number: usize) -> ast::Expr {
    with_operator(name, &format!("{LIMITED} {limit} {number} {}", normal(name)))
}

/// The number of the [`limited`] name that has caused `error`.
pub(crate) fn exceeded_limit(error: &DataFusionError) -> Option<usize> {
    let DataFusionError::Plan(text) = error.find_root() else { return None };
    text.strip_prefix(LIMITED)?.parse().ok()
}

/// Wraps `name` so that it resolves to the first of the columns that are called so.
pub(crate) fn leftmost(name: &Ident) -> ast::Expr {
    with_operator(name, LEFTMOST)
}

/// An expression that ends the planning with a [`ProbedScope`], which has this `number`.
pub(crate) fn scope_probe(number: usize) -> ast::Expr {
    let null = || ast::Expr::Value(Value::Null.into());
    hidden_operation(null(), &format!("{SCOPE} {number}"), null())
}

/// Wraps `value` so that its name is a digest. DataFusion formats the whole name of each nested call whenever it needs a type.
pub(crate) fn with_short_name(value: ast::Expr) -> ast::Expr {
    hidden_operation(value, SHORT, ast::Expr::Value(Value::Null.into()))
}

/// The columns that are in scope at a [`scope_probe`].
#[derive(Debug)]
pub(crate) struct ProbedScope {
    pub number: usize,
    pub columns: Vec<Column>,
}

impl ProbedScope {
    /// The scope that `error` carries, if a probe has caused it.
    pub fn of(error: &DataFusionError) -> Option<&ProbedScope> {
        let DataFusionError::External(cause) = error.find_root() else { return None };
        cause.downcast_ref()
    }
}

impl fmt::Display for ProbedScope {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "a scope of {} columns", self.columns.len())
    }
}

impl std::error::Error for ProbedScope {}

/// `name` as the operand of a hidden operator: its planner is the only hook that sees a resolved name.
fn with_operator(name: &Ident, operator: &str) -> ast::Expr {
    hidden_operation(ast::Expr::Identifier(name.clone()), operator, ast::Expr::Value(Value::Null.into()))
}

pub(crate) fn hidden_operation(left: ast::Expr, operator: &str, right: ast::Expr) -> ast::Expr {
    let op = BinaryOperator::Custom(format!("{HIDDEN}{operator}"));
    ast::Expr::Nested(Box::new(ast::Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }))
}

/// Plans a wrapped name as the name itself.
#[derive(Debug)]
pub(super) struct WrappedNames;

impl ExprPlanner for WrappedNames {
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        let operator = if let BinaryOperator::Custom(op) = &expr.op { hidden(op) } else { None };
        let Some(operator) = operator else { return Ok(PlannerResult::Original(expr)) };
        if let Some((SCOPE, number)) = operator.split_once(' ')
            && let Ok(number) = number.parse()
        {
            return Err(DataFusionError::External(Box::new(ProbedScope { number, columns: schema.columns() })));
        }
        if let [LIMITED, limit, number, name] = operator.splitn(4, ' ').collect::<Vec<_>>()[..] {
            let columns = schema.fields().iter().filter(|field| field.name() == name).count();
            if limit.parse().is_ok_and(|limit| columns > limit) {
                return Err(DataFusionError::Plan(format!("{LIMITED}{number}")));
            }
            return Ok(PlannerResult::Planned(expr.left));
        }
        if operator == SHORT {
            let digest = blake3::hash(expr.left.schema_name().to_string().as_bytes()).to_hex();
            return Ok(PlannerResult::Planned(LABELED.call(vec![lit(&digest[..16]), expr.left])));
        }
        let is_unknown = |column: &Column| !schema.has_column_with_unqualified_name(&column.name);
        Ok(PlannerResult::Planned(match expr.left {
            Expr::Column(column) if operator == REQUIRED && is_unknown(&column) => {
                let place = Diagnostic::new_error("unresolved", column.spans().first());
                return Err(unqualified_field_not_found(&column.name, schema).with_diagnostic(place));
            }
            Expr::Column(column)
                if let Some((OUTER, number)) = operator.split_once(' ')
                    && is_unknown(&column) =>
            {
                match expr.right {
                    outer @ Expr::OuterReferenceColumn(..) => with_tag(outer, NUMBER, number)?,
                    _ => Expr::Column(column),
                }
            }
            Expr::Column(ref column) | Expr::OuterReferenceColumn(_, ref column) if operator == LEFTMOST => {
                schema.columns_with_unqualified_name(&column.name).into_iter().next().map_or(expr.left, Expr::Column)
            }
            value if let Some((MARK, number)) = operator.split_once(' ') => with_tag(value, MARK, number)?,
            outer @ Expr::OuterReferenceColumn(..) if operator.parse::<usize>().is_ok() => {
                with_tag(outer, NUMBER, operator)?
            }
            own => own,
        }))
    }
}
