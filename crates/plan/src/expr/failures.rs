//! Rows for which an expression has no value: finds and describes them, and makes expressions that are NULL for them.
//!
//! A batch is evaluated whole, and halved only if that fails. So rows that have values pay nothing.

use super::allowance::is_refusal;
use super::decimal::Division;
use super::function::VALUE_OF;
use super::guards::{COALESCE, TRUE_OR_FAILING};
use super::negation::Negation;
use super::tree::Tree;
use super::{
    Expr, IS_ONLY_ROW, NORMALIZED, NULLABLE, SINGLE_VALUE, UNSHOWN, WITHIN_PRECISION, deep, from_datafusion,
    literal_text,
};
use arrow::array::new_null_array;
use arrow::compute::concat;
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, FieldRef, Schema};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DataFusionError, ScalarValue};
use datafusion_expr::ColumnarValue;
use datafusion_physical_expr::expressions::{BinaryExpr, CaseExpr, CastExpr, LikeExpr};
use datafusion_physical_expr::utils::collect_columns;
use datafusion_physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use highwater_core::batch::variant::variants_as_json;
use highwater_core::batch::{Batch, WEIGHT};
use highwater_core::error::{Cause, Error, ErrorKind, Result};
use std::fmt;
use std::sync::Arc;

type Physical = Arc<dyn PhysicalExpr>;

/// Limits for the values in a message: their number, and the characters of each.
const VALUES_MAX: usize = 8;
const CHARACTERS_MAX: usize = 60;

/// The advice of an error that a row has caused in an expression.
const GUARD_ADVICE: &str = "guard it with TRY_CAST or NULLIF, or SET 'expression_errors' to 'null' or 'bad_record'";

/// The first row of `batch` for which `attempt` fails, with its error. `attempt` is known to fail for the whole batch; `None` if it
/// does not for a single row.
pub fn first_failure<E>(batch: &Batch, attempt: impl Fn(&Batch) -> Result<(), E>) -> Option<(usize, E)> {
    let mut range = 0..batch.num_rows();
    while range.len() > 1 {
        let middle = range.start + range.len() / 2;
        let is_in_first_half = attempt(&batch.slice(range.start, middle - range.start)).is_err();
        range = if is_in_first_half { range.start..middle } else { middle..range.end };
    }
    Some((range.start, attempt(&batch.slice(range.start, range.len())).err().filter(|_| !range.is_empty())?))
}

impl Expr {
    /// Runs `evaluation`, one of this expression, for `batch`. Its error names the values of the first row that fails.
    pub(super) fn explained<T>(
        &self,
        batch: &Batch,
        evaluation: impl Fn(&Batch) -> Result<T, DataFusionError>,
    ) -> Result<T> {
        evaluation(batch).map_err(|error| {
            if is_refusal(&error) {
                return from_datafusion(error);
            }
            // an external function names its row itself, and a search would repeat its effects and its timeout
            let names_row = self.calls_external();
            // the planner's own checks say all in their errors, and their arguments would tell a user nothing
            let is_check = self
                .find_call(|call| [VALUE_OF, IS_ONLY_ROW, SINGLE_VALUE].contains(&call.name()).then_some(()))
                .is_some();
            if matches!(error.find_root(), DataFusionError::External(_)) && (names_row || is_check) {
                return from_datafusion(error);
            }
            let first = first_failure(batch, |rows| evaluation(rows).map(drop));
            let as_written =
                |row: Batch| failure_without_weight(&self.0, &row).or_else(|| failure_without_guards(&self.0, &row));
            if let Some(error) = first.as_ref().and_then(|(row, _)| as_written(batch.slice(*row, 1))) {
                return error;
            }
            let Some((values, error)) = first.and_then(|(row, error)| Some((self.values_in(batch, row)?, error)))
            else {
                return self.failure(error);
            };
            let error = from_datafusion(error).within(format!("expression {self} with {values}"));
            if error.kind() != ErrorKind::Data || error.advice().is_some() {
                return error;
            }
            error.help(GUARD_ADVICE).with_cause(Cause::FailedExpression)
        })
    }

    /// The columns that this expression reads, as `x = 1, y = 'a'`; `None` if there are none.
    fn values_in(&self, batch: &Batch, row: usize) -> Option<String> {
        let mut columns = Vec::new();
        self.collect_columns(&mut columns);
        columns.sort_unstable();
        columns.dedup();
        let describe = |column: &usize| {
            let text =
                literal_text(&ScalarValue::try_from_array(&variants_as_json(batch.columns().get(*column)?), row).ok()?);
            let cut = text.char_indices().nth(CHARACTERS_MAX).map(|(end, _)| format!("{}…", &text[..end]));
            Some(format!("{} = {}", batch.schema_ref().field(*column).name(), cut.unwrap_or(text)))
        };
        let values: Vec<String> = columns.iter().take(VALUES_MAX).filter_map(describe).collect();
        (!values.is_empty()).then(|| values.join(", "))
    }

    /// This expression with NULL for the value of each operation that fails for a row. It prints the same.
    pub fn with_null_for_failures(&self) -> Result<Expr> {
        let wrap = |part: Physical| {
            if let Some(signed) = with_failing_retraction(&part)? {
                return Ok(Transformed::yes(signed));
            }
            let part = with_failing_coercions(part)?;
            let is_fallible = may_fail(&part);
            let part = if is_fallible { Arc::new(NullIfFailing([part])) } else { part };
            Ok(Transformed::new_transformed(part, is_fallible))
        };
        let wrapped = deep::with_stack(&self.0, || Arc::clone(&self.0).transform_up(wrap)).map_err(from_datafusion)?;
        Ok(Expr(if wrapped.transformed { deep::stack_safe(wrapped.data) } else { wrapped.data }))
    }

    /// True if this is a call of [`IS_ONLY_ROW`], whose failure no setting hides.
    pub(crate) fn is_uniqueness_check(&self) -> bool {
        self.0.downcast_ref::<ScalarFunctionExpr>().is_some_and(|call| call.name() == IS_ONLY_ROW)
    }
}

/// If `part` is the value that a sum of changes adds, `part` with a negation that still fails. As NULL, the retraction of the least integer
/// would leave it in the sum.
fn with_failing_retraction(part: &Physical) -> Result<Option<Physical>, DataFusionError> {
    let Some(case) = part.downcast_ref::<CaseExpr>() else { return Ok(None) };
    let ([(condition, value)], Some(otherwise)) = (case.when_then_expr(), case.else_expr()) else { return Ok(None) };
    if !bare(otherwise).is::<Negation>() || !reads_weight(condition) {
        return Ok(None);
    }
    Arc::clone(part).with_new_children([condition, value, bare(otherwise)].map(Arc::clone).into()).map(Some)
}

/// If `part` is `greatest` or `least`, `part` with casts to the widest decimals that still fail. They give the arguments their common type,
/// and the function would skip a number that is NULL because it is too large for that.
fn with_failing_coercions(part: Physical) -> Result<Physical, DataFusionError> {
    if !part.downcast_ref::<ScalarFunctionExpr>().is_some_and(|call| matches!(call.name(), "greatest" | "least")) {
        return Ok(part);
    }
    let is_widest = |cast: &CastExpr| matches!(cast.cast_type(), DataType::Decimal128(DECIMAL128_MAX_PRECISION, _));
    let argument = |given: &Physical| {
        let is_coerced = operation(given).downcast_ref::<CastExpr>().is_some_and(is_widest);
        Arc::clone(if is_coerced { operation(given) } else { given })
    };
    let arguments = part.children().into_iter().map(argument).collect();
    part.with_new_children(arguments)
}

fn reads_weight(part: &Physical) -> bool {
    collect_columns(part).iter().any(|column| column.name() == WEIGHT)
}

/// Aggregates of changes wrap the user's expressions in ones that read the weight. If `part` is such a wrapper: the error of the user's for `row`.
fn failure_without_weight(part: &Physical, row: &Batch) -> Option<Error> {
    let failure = |operand: &Physical| match reads_weight(operand) {
        true => failure_without_weight(operand, row),
        false => Expr(Arc::clone(operand)).evaluate(row).err(),
    };
    reads_weight(part).then(|| part.children().into_iter().find_map(failure)).flatten()
}

/// The planner wraps a value that is computed ahead of its filter in `CASE WHEN … OR NOT true or failing(…)`. If `expr` has such wrappers:
/// its error for `row` without them.
fn failure_without_guards(expr: &Physical, row: &Batch) -> Option<Error> {
    let unwrap = |part: Physical| {
        let guarded = part.downcast_ref::<CaseExpr>().filter(|case| case.else_expr().is_none());
        Ok(match guarded.map(CaseExpr::when_then_expr) {
            Some([(condition, value)]) if tests_for_failure(condition) => Transformed::yes(Arc::clone(value)),
            _ => Transformed::no(part),
        })
    };
    let plain = deep::with_stack(expr, || Arc::clone(expr).transform_up(unwrap)).ok()?;
    plain.transformed.then(|| Expr(plain.data).evaluate(row).err()).flatten()
}

fn tests_for_failure(condition: &Physical) -> bool {
    Expr(Arc::clone(condition)).find_call(|call| (call.name() == TRUE_OR_FAILING).then_some(())).is_some()
}

/// True for an operation that may fail by itself.
fn may_fail(part: &Physical) -> bool {
    if let Some(call) = part.downcast_ref::<ScalarFunctionExpr>() {
        let is_total = [COALESCE, TRUE_OR_FAILING, NORMALIZED, IS_ONLY_ROW].contains(&call.name());
        return call.name() == WITHIN_PRECISION || !is_total && !UNSHOWN.contains(&call.name());
    }
    part.downcast_ref::<BinaryExpr>().is_some_and(|binary| !binary.op().is_logic_operator())
        || part.is::<CastExpr>()
        || part.is::<Division>()
        || part.is::<Negation>()
        || part.is::<LikeExpr>()
}

/// The operation that `part` makes NULL if it fails; otherwise `part`.
pub(super) fn bare(part: &Physical) -> &Physical {
    part.downcast_ref::<NullIfFailing>().map_or(part, |wrapper| &wrapper.0[0])
}

/// As [`bare`], also without a call of [`NULLABLE`] around the operation.
pub(super) fn operation(part: &Physical) -> &Physical {
    let call = part.downcast_ref::<ScalarFunctionExpr>().filter(|call| call.name() == NULLABLE);
    bare(call.map_or(part, |call| &call.args()[0]))
}

/// Fails if `filter` does for a row of `batch`, or one of `arguments` for a row that passes it.
pub(super) fn try_arguments(arguments: &[Expr], filter: Option<&Expr>, batch: &Batch) -> Result<()> {
    let rows = filter.map(|filter| filter.filter(batch)).transpose()?;
    arguments.iter().try_for_each(|argument| argument.evaluate(rows.as_ref().unwrap_or(batch)).map(drop))
}

/// An operation, and NULL for the rows for which it fails.
#[derive(Debug, PartialEq, Eq, Hash)]
struct NullIfFailing([Physical; 1]);

impl fmt::Display for NullIfFailing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[0].fmt(f)
    }
}

impl PhysicalExpr for NullIfFailing {
    fn return_field(&self, schema: &Schema) -> Result<FieldRef, DataFusionError> {
        self.0[0].return_field(schema)
    }

    fn data_type(&self, schema: &Schema) -> Result<DataType, DataFusionError> {
        self.0[0].data_type(schema)
    }

    fn nullable(&self, _: &Schema) -> Result<bool, DataFusionError> {
        Ok(true)
    }

    fn evaluate(&self, batch: &Batch) -> Result<ColumnarValue, DataFusionError> {
        let error = match self.0[0].evaluate(batch) {
            Ok(values) => return Ok(values),
            Err(error) => from_datafusion(error),
        };
        let values = match batch.num_rows() {
            _ if error.kind() != ErrorKind::Data => return Err(DataFusionError::External(Box::new(error))),
            rows @ ..=1 => new_null_array(&self.data_type(batch.schema_ref())?, rows),
            rows => {
                let half = |start: usize, rows: usize| self.evaluate(&batch.slice(start, rows))?.into_array(rows);
                concat(&[&half(0, rows / 2)?, &half(rows / 2, rows - rows / 2)?])?
            }
        };
        Ok(ColumnarValue::Array(values))
    }

    fn children(&self) -> Vec<&Physical> {
        self.0.iter().collect()
    }

    fn with_new_children(self: Arc<Self>, mut operands: Vec<Physical>) -> Result<Physical, DataFusionError> {
        Ok(Arc::new(NullIfFailing([operands.remove(0)])))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[0].fmt_sql(f)
    }
}
