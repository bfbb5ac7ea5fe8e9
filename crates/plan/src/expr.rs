//! Expressions and aggregates over batches: those of DataFusion, wrapped in types of our own.
//!
//! Apart from the crates `sql` and `functions`, only this module names DataFusion. Everything here is vectorised and synchronous: there is one call for each
//! batch, none for a row. Columns are bound by index; the names in a batch do not matter.

mod accumulators;
mod aggregate;
#[doc(hidden)]
pub mod allowance;
mod allowed_ranges;
mod canonical;
mod comparison;
mod conjunctions;
pub mod decimal;
mod deep;
mod equalities;
mod exact;
mod failures;
mod frames;
mod function;
mod groups;
mod guards;
mod incremental;
mod negation;
mod over;
mod parentheses;
#[doc(hidden)]
pub mod row_query;
#[doc(hidden)]
pub mod tree;
mod wide_sums;

pub use accumulators::Accumulators;
pub use aggregate::{Accumulate, AggregateFunction};
pub use comparison::Comparison;
pub use equalities::AllowedValues;
pub use exact::of_frame;
pub use failures::first_failure;
pub use frames::{Frame, FrameCall, FrameFunction, FrameStart, Totals};
pub use function::{ScalarFunction, missing_field};
pub use groups::Groups;
pub use guards::{COALESCE, GUARDED, TRUE_OR_FAILING, fill_nulls};
pub use incremental::{Finish, IncrementalCall, Pick, Statistic, SummaryKind, SummarySpec};
pub use over::{BoundedFrame, OverCall};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatchOptions};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{DataType, FieldRef, Schema};
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{DataFusionError, ScalarValue};
use datafusion_expr::Operator;
use datafusion_physical_expr::aggregate::AggregateFunctionExpr;
use datafusion_physical_expr::expressions::{BinaryExpr, Literal, NegativeExpr};
use datafusion_physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use decimal::Division;
use guards::Wanted;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::time::format_micros;
use negation::Negation;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tree::Tree;

/// The name of the function that gives a key one zero and one NaN. No text can call it, or one of the next five.
pub const NORMALIZED: &str = "normalized";
/// The name of the function that does so for the operand of a comparison, with a NaN above all numbers.
pub const NAN_HIGH: &str = "nan_high";
/// The name of the function that does so with a NaN below all numbers.
pub const NAN_LOW: &str = "nan_low";
/// The name of the function that writes out the exponent of a text that is cast to DECIMAL.
pub const WITHOUT_EXPONENT: &str = "without_exponent";
/// The name of the function that declares an operation nullable, because it is NULL where it fails.
pub const NULLABLE: &str = "nullable";
/// The name of the function that fails for a decimal with more digits than its type has.
pub const WITHIN_PRECISION: &str = "within_precision";
/// Functions that are part of the operation around them. A call prints as its argument, so it is no part of a step's identity.
pub const UNSHOWN: [&str; 5] = [NAN_HIGH, NAN_LOW, WITHOUT_EXPONENT, NULLABLE, WITHIN_PRECISION];
/// The name of the function that fails for the second row of a key under `ON CONFLICT DO ERROR`, or of a scalar subquery.
pub const IS_ONLY_ROW: &str = "is_only_row";

/// The name of the function that fails for a scalar subquery with several rows.
pub const SINGLE_VALUE: &str = "single value";

/// The name of the function that stands for a temporal filter in logical plans. It is never compiled.
pub const TIME_BOUND: &str = "temporal filter";

/// True for a call that stands for its first argument in a step's identity.
fn is_unshown(call: &ScalarFunctionExpr) -> bool {
    UNSHOWN.contains(&call.name()) || call.name() == GUARDED
}

/// A compiled expression: it computes one column from a batch, with a value for each row.
#[derive(Debug, Clone)]
pub struct Expr(Arc<dyn PhysicalExpr>);

impl Expr {
    /// Wraps a physical expression of DataFusion's planner.
    pub fn new(inner: Arc<dyn PhysicalExpr>) -> Self {
        Expr(deep::stack_safe(checked(inner)))
    }

    /// The physical expression of DataFusion.
    pub fn inner(&self) -> &Arc<dyn PhysicalExpr> {
        &self.0
    }

    /// An expression that copies column `index`, called `name`.
    pub fn column(name: &str, index: usize) -> Self {
        Expr(Arc::new(datafusion_physical_expr::expressions::Column::new(name, index)))
    }

    /// The column that this expression copies; None if it does anything else.
    pub fn as_column(&self) -> Option<usize> {
        self.0.downcast_ref::<datafusion_physical_expr::expressions::Column>().map(|column| column.index())
    }

    /// The column that this expression copies, possibly cast to a type in which different values stay different: between texts, and from
    /// exact numbers to types that round none of them. A number that does not fit makes the cast fail, so it cannot equal another one.
    pub fn as_distinct(&self, schema: &Schema) -> Option<usize> {
        let Some(cast) = failures::operation(&self.0).downcast_ref::<datafusion_physical_expr::expressions::CastExpr>()
        else {
            return self.as_column();
        };
        let column = Expr(Arc::clone(cast.expr())).as_distinct(schema)?;
        let text = |of: &DataType| matches!(of, DataType::Utf8 | DataType::Utf8View | DataType::LargeUtf8);
        let (from, to) = (cast.expr().data_type(schema).ok()?, cast.cast_type());
        let is_exact = match (&from, to) {
            (DataType::Decimal128(_, given), DataType::Decimal128(_, kept)) => given <= kept,
            (_, DataType::Decimal128(_, kept)) => from.is_integer() && *kept >= 0,
            (DataType::Int8 | DataType::Int16 | DataType::Int32, DataType::Float64) => true,
            _ => from.is_integer() && (to.is_integer() || text(to)),
        };
        (from == *to || is_exact || (text(&from) && text(to))).then_some(column)
    }

    /// True unless this expression is a column or a literal.
    pub(crate) fn computes(&self) -> bool {
        !self.0.children().is_empty()
    }

    /// The column of which this expression is the [normalised](NORMALIZED) form.
    pub(crate) fn as_normalized(&self) -> Option<usize> {
        let call = self.0.downcast_ref::<ScalarFunctionExpr>().filter(|call| call.name() == NORMALIZED)?;
        Expr(Arc::clone(call.args().first()?)).as_column()
    }

    /// True if the value is known never to decrease while column `index` increases: it is the column, or the column minus a constant.
    pub fn is_monotonic_in(&self, index: usize) -> bool {
        let Some(difference) = self.0.downcast_ref::<BinaryExpr>() else { return self.as_column() == Some(index) };
        *difference.op() == Operator::Minus
            && Expr(Arc::clone(difference.left())).as_column() == Some(index)
            && difference.right().is::<Literal>()
    }

    /// The greatest whole number in column `index` for which this condition can be true, if it compares the column with one.
    pub fn upper_bound(&self, index: usize, schema: &Schema) -> Option<u64> {
        let binary = self.0.downcast_ref::<BinaryExpr>()?;
        let [left, right] = [binary.left(), binary.right()].map(|side| Expr(Arc::clone(side)));
        let bound = |column: &Expr, operator, constant: &Expr| {
            let value = constant.0.downcast_ref::<Literal>()?.value();
            let is_comparable = value.data_type().is_integer() && column.as_distinct(schema) == Some(index);
            let ScalarValue::UInt64(Some(value)) = value.cast_to(&DataType::UInt64).ok().filter(|_| is_comparable)?
            else {
                return None;
            };
            match operator {
                Operator::Eq | Operator::LtEq => Some(value),
                Operator::Lt => value.checked_sub(1),
                _ => None,
            }
        };
        match *binary.op() {
            Operator::And => [left, right].iter().filter_map(|part| part.upper_bound(index, schema)).min(),
            operator => bound(&left, operator, &right).or_else(|| bound(&right, operator.swap()?, &left)),
        }
    }

    /// True if the same row may get another value each time, as from `random()`.
    pub fn is_volatile(&self) -> bool {
        deep::with_stack(&self.0, || self.0.exists(|part| Ok(part.is_volatile_node())).unwrap_or_default())
    }

    /// True if it divides integers or decimals by anything but a constant or a `NULLIF`, for rows of `schema`.
    pub fn may_divide_by_zero(&self, schema: &Schema) -> bool {
        let is_unguarded = |binary: &BinaryExpr| {
            let divisor = Expr(Arc::clone(binary.right()));
            let mut columns = Vec::new();
            divisor.collect_columns(&mut columns);
            matches!(binary.op(), Operator::Divide | Operator::Modulo)
                && !columns.is_empty()
                && !divisor.data_type(schema).is_ok_and(|of| of.is_floating())
                && divisor.find_call(|call| (call.name() == "nullif").then_some(())).is_none()
        };
        let found = || self.0.exists(|part| Ok(canonical::as_binary(part).is_some_and(is_unguarded)));
        deep::with_stack(&self.0, found).unwrap_or_default()
    }

    /// True if it calls an [external](ScalarFunction::external) function.
    pub fn calls_external(&self) -> bool {
        self.find_call(|call| ScalarFunction::as_external(call.fun()).map(drop)).is_some()
    }

    /// The names of the external functions that it calls.
    pub(crate) fn external_functions(&self) -> Vec<String> {
        let mut names = Vec::new();
        self.find_call(|call| {
            names.push(ScalarFunction::as_external(call.fun())?.name().to_owned());
            None::<()>
        });
        names
    }

    /// The [concurrency](ScalarFunction::concurrency) of an asynchronous function that it calls.
    pub fn concurrency(&self) -> Option<usize> {
        self.find_call(|call| ScalarFunction::as_external(call.fun())?.concurrency())
    }

    /// The first answer of `test` for one of its calls.
    fn find_call<T>(&self, mut test: impl FnMut(&ScalarFunctionExpr) -> Option<T>) -> Option<T> {
        let mut found = None;
        let look = |part: &Arc<dyn PhysicalExpr>| {
            found = part.downcast_ref::<ScalarFunctionExpr>().and_then(&mut test);
            Ok(found.is_some())
        };
        deep::with_stack(&self.0, || self.0.exists(look)).ok().and(found)
    }

    /// Adds the columns that this expression reads to `found`, in order. A column that is read twice is added twice.
    pub fn collect_columns(&self, found: &mut Vec<usize>) {
        found.extend(self.as_column());
        self.0.children().into_iter().for_each(|part| Expr(Arc::clone(part)).collect_columns(found));
    }

    /// Adds the name and digest of each function in this expression that has a digest, in order.
    fn collect_digests(&self, found: &mut Vec<(String, blake3::Hash)>) {
        let own = self.0.downcast_ref::<ScalarFunctionExpr>().map(|call| call.fun());
        let digest = own.and_then(|own| own.inner().downcast_ref::<ScalarFunction>()).and_then(ScalarFunction::digest);
        found.extend(own.zip(digest).map(|(own, digest)| (own.name().to_owned(), digest.into())));
        self.0.children().into_iter().for_each(|part| Expr(Arc::clone(part)).collect_digests(found));
    }

    /// Replaces each column `n` in this expression by the expression `value(n, name)`.
    pub fn replace_columns(&self, value: impl Fn(usize, &str) -> Expr) -> Result<Self> {
        let replaced = Arc::clone(&self.0).transform_up(|part| {
            match part.downcast_ref::<datafusion_physical_expr::expressions::Column>() {
                Some(column) => Ok(Transformed::yes(value(column.index(), column.name()).0)),
                None => Ok(Transformed::no(part)),
            }
        });
        replaced.map(|replaced| Expr(replaced.data)).map_err(from_datafusion)
    }

    /// Rewrites this expression top-down: a subexpression for which `replacement` returns Some is replaced, and not descended into.
    pub fn replace_parts(&self, mut replacement: impl FnMut(&Expr) -> Option<Expr>) -> Result<Self> {
        let replace = |part: Arc<dyn PhysicalExpr>| {
            Ok(match replacement(&Expr(Arc::clone(&part))) {
                Some(other) => Transformed::new(other.0, true, TreeNodeRecursion::Jump),
                None => Transformed::no(part),
            })
        };
        let replaced = deep::with_stack(&self.0, || Arc::clone(&self.0).transform_down(replace));
        replaced.map(|replaced| Expr(replaced.data)).map_err(from_datafusion)
    }

    /// Computes the value for each row of `batch`.
    ///
    /// # Errors
    /// [`ErrorKind::Data`](highwater_core::error::ErrorKind::Data) if there is no value for a row: a cast fails, or something is divided by zero.
    pub fn evaluate(&self, batch: &Batch) -> Result<ArrayRef> {
        self.explained(batch, |rows| guards::evaluate(&self.0, rows, Wanted::Value))
    }

    /// Evaluates a boolean expression as WHERE does: a result that is not true may be false or NULL.
    pub fn truth(&self, batch: &Batch) -> Result<BooleanArray> {
        if let Some(passed) = self.select_by_conjuncts(batch) {
            return Ok(passed.into());
        }
        let values = self.explained(batch, |rows| guards::evaluate(&self.0, rows, Wanted::Truth))?;
        Ok(values.as_boolean().clone())
    }

    /// As [`Expr::evaluate`], for the rows that are `selected`. The others get NULL, or any value.
    fn evaluate_selected(&self, batch: &Batch, selected: &BooleanArray) -> Result<ArrayRef> {
        guards::evaluate_selected(&self.0, batch, selected).map_err(|error| {
            let rows = filter_record_batch(batch, selected).ok();
            rows.and_then(|rows| self.evaluate(&rows).err()).unwrap_or_else(|| self.failure(error))
        })
    }

    fn failure(&self, error: DataFusionError) -> Error {
        from_datafusion(error).within(format!("expression {self}"))
    }

    /// The physical expression for an argument of a window function. It fails only for rows that pass the function's `filter`.
    pub fn as_argument(&self, filter: Option<&Expr>) -> Arc<dyn PhysicalExpr> {
        // window functions recognise constants by their type
        if self.0.children().is_empty() {
            return Arc::clone(&self.0);
        }
        guards::argument(&self.0, filter.map(Expr::inner), Wanted::Value)
    }

    /// The physical expression for the FILTER of a window function.
    pub fn as_filter(&self) -> Arc<dyn PhysicalExpr> {
        guards::argument(&self.0, None, Wanted::Truth)
    }

    /// The value of an expression that reads no columns.
    pub fn constant(&self) -> Result<ScalarValue> {
        let row = Batch::try_new_with_options(
            Arc::new(Schema::empty()),
            Vec::new(),
            &RecordBatchOptions::new().with_row_count(Some(1)),
        );
        let row = row.map_err(|error| Error::internal(error.to_string()))?;
        ScalarValue::try_from_array(&self.evaluate(&row)?, 0).map_err(from_datafusion)
    }

    /// As [`Expr::evaluate`], but reuses the column of a literal, `kept`, as long as it has enough rows.
    fn evaluate_cached(&self, batch: &Batch, kept: &mut Option<ArrayRef>) -> Result<ArrayRef> {
        if !self.0.is::<datafusion_physical_expr::expressions::Literal>() {
            return self.evaluate(batch);
        }
        let rows = batch.num_rows();
        if let Some(values) = kept.as_ref().filter(|values| values.len() >= rows) {
            return Ok(values.slice(0, rows));
        }
        let values = self.evaluate(batch)?;
        *kept = Some(Arc::clone(&values));
        Ok(values)
    }

    /// The type of the value for batches of `schema`.
    pub fn data_type(&self, schema: &Schema) -> Result<DataType> {
        self.0.data_type(schema).map_err(from_datafusion)
    }

    /// Evaluates a boolean expression for each row of `batch`: true where the value is true, false where it is false or NULL.
    pub fn holds(&self, batch: &Batch) -> Result<Vec<bool>> {
        Ok(self.truth(batch)?.iter().map(|value| value == Some(true)).collect())
    }

    /// Selects the rows of `batch` for which this boolean expression is true.
    pub fn filter(&self, batch: &Batch) -> Result<Batch> {
        filter_record_batch(batch, &self.truth(batch)?).map_err(|error| Error::internal(error.to_string()))
    }
}

/// Prints the expression as SQL: `price > 5 AND name = 'x'`. With `{:#}` columns have their index, literals their type, and functions the
/// digest of their code, if they have one.
impl fmt::Display for Expr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        deep::with_stack(&self.0, || self.write(f))
    }
}

impl Expr {
    /// The tree that is printed, without the planner's wrappers.
    fn printable(&self, exact: bool) -> Arc<dyn PhysicalExpr> {
        // DataFusion prints text literals without quotes. A column prints as its name, so each literal is replaced by a column whose name
        // is the quoted literal.
        let quoted = Arc::clone(&self.0).transform_up(|part| {
            Ok(match part.downcast_ref::<Literal>() {
                Some(literal) if exact => Transformed::yes(named(&format!("{:?}", literal.value()))),
                Some(literal) => Transformed::yes(named(&literal_text(literal.value()))),
                None => match part.downcast_ref::<ScalarFunctionExpr>().filter(|call| is_unshown(call)) {
                    Some(call) => Transformed::yes(Arc::clone(&call.args()[0])),
                    None => Transformed::yes(Arc::clone(failures::bare(&part))),
                },
            })
        });
        quoted.map_or_else(|_| Arc::clone(&self.0), |quoted| quoted.data)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exact = f.alternate();
        let printable = self.printable(exact);
        match exact {
            true => {
                write!(f, "{printable}")?;
                let mut digests = Vec::new();
                Expr(printable).collect_digests(&mut digests);
                digests.into_iter().try_for_each(|(name, digest)| write!(f, " [{name} {digest}]"))
            }
            false => printable.fmt_sql(f),
        }
    }
}

/// Makes arithmetic in `expr` exact where DataFusion's operators wrap and truncate: an overflow is an error, and quotients of decimals are
/// rounded.
fn checked(expr: Arc<dyn PhysicalExpr>) -> Arc<dyn PhysicalExpr> {
    let checked = Arc::clone(&expr).transform_up(|part| {
        if let Some(negative) = part.downcast_ref::<NegativeExpr>() {
            return Ok(Transformed::yes(Arc::new(Negation::new(negative.arg())) as Arc<dyn PhysicalExpr>));
        }
        Ok(match part.downcast_ref::<BinaryExpr>() {
            Some(binary) if matches!(binary.op(), Operator::Plus | Operator::Minus | Operator::Multiply) => {
                Transformed::yes(Arc::new(binary.clone().with_fail_on_overflow(true)) as Arc<dyn PhysicalExpr>)
            }
            Some(binary) if *binary.op() == Operator::Divide => Transformed::yes(Arc::new(Division::new(binary))),
            _ => Transformed::no(part),
        })
    });
    checked.map_or(expr, |checked| checked.data)
}

fn named(name: &str) -> Arc<dyn PhysicalExpr> {
    Arc::new(datafusion_physical_expr::expressions::Column::new(name, 0))
}

/// Prints a literal as SQL.
fn literal_text(value: &ScalarValue) -> String {
    match value {
        ScalarValue::Utf8(Some(text)) | ScalarValue::LargeUtf8(Some(text)) | ScalarValue::Utf8View(Some(text)) => {
            format!("'{}'", text.replace('\'', "''"))
        }
        ScalarValue::TimestampMicrosecond(Some(micros), _) => format!("TIMESTAMP '{}'", format_micros(*micros)),
        ScalarValue::IntervalMonthDayNano(Some(interval)) if interval.months == 0 => {
            let days = Duration::from_secs(u64::from(interval.days.unsigned_abs()) * 86_400);
            let rest = Duration::from_nanos(interval.nanoseconds.unsigned_abs());
            match (interval.days < 0, interval.nanoseconds < 0) {
                (false, false) => format!("INTERVAL '{}'", humantime::format_duration(days + rest)),
                _ => value.to_string(),
            }
        }
        other => other.to_string(),
    }
}

/// Converts an error of DataFusion. One that the data has caused becomes [`ErrorKind::Data`](highwater_core::error::ErrorKind::Data).
pub fn from_datafusion(error: DataFusionError) -> Error {
    let text = error.strip_backtrace();
    match error.find_root() {
        // an error from one of our functions
        DataFusionError::External(inner) if inner.is::<Error>() => {
            inner.downcast_ref::<Error>().expect("it was asked just now").clone()
        }
        DataFusionError::Internal(_) => Error::internal(text),
        // The contexts around it name internal columns and Arrow's types.
        root @ (DataFusionError::ArrowError(..) | DataFusionError::Execution(_)) => {
            let text = root.strip_backtrace();
            Error::data(text.trim_start_matches("Arrow error: ").trim_start_matches("Cast error: "))
        }
        _ => Error::invalid(text),
    }
}

/// One aggregate of a GROUP BY: `sum(price) FILTER (WHERE sold)`.
#[derive(Debug, Clone)]
pub struct AggregateCall {
    function: Arc<AggregateFunctionExpr>,
    filter: Option<Expr>,
    /// The arguments, followed by the expressions of an ORDER BY inside the call.
    arguments: Vec<Expr>,
    /// A text that messages and plans show instead of the call.
    label: Option<Arc<str>>,
    /// True for a sum that is NULL while it is out of range.
    overflow_is_null: bool,
    /// See [`AggregateCall::with_exact_result`].
    is_exact: bool,
}

impl AggregateCall {
    /// Wraps an aggregate of DataFusion's planner.
    pub fn new(function: Arc<AggregateFunctionExpr>, filter: Option<Expr>) -> Self {
        let order_by = function.order_bys().iter().map(|sort| Expr(Arc::clone(&sort.expr)));
        let arguments = function.expressions().into_iter().map(Expr::new).chain(order_by).collect();
        AggregateCall { function, filter, arguments, label: None, overflow_is_null: false, is_exact: false }
    }

    /// Sets the text that is shown instead of the call.
    pub fn with_label(self, label: &str) -> Self {
        AggregateCall { label: Some(label.into()), ..self }
    }

    /// Sets whether a sum is NULL while it is out of range, rather than an error. Its state then has more digits than its result.
    pub fn with_null_for_overflow(&self, is_null: bool) -> Self {
        AggregateCall { overflow_is_null: is_null && wide_sums::can_overflow(&self.function), ..self.clone() }
    }

    /// The call with [NULL for each operation that fails](Expr::with_null_for_failures) in its arguments and its filter.
    pub fn with_null_for_failures(mut self) -> Result<Self> {
        for expr in self.expressions_mut() {
            *expr = expr.with_null_for_failures()?;
        }
        Ok(self)
    }

    /// The arguments and the filter.
    pub(crate) fn expressions_mut(&mut self) -> impl Iterator<Item = &mut Expr> {
        self.arguments.iter_mut().chain(&mut self.filter)
    }

    /// Fails if the filter or an argument does for a row of `batch`.
    pub fn try_arguments(&self, batch: &Batch) -> Result<()> {
        failures::try_arguments(&self.arguments, self.filter.as_ref(), batch)
    }

    /// The columns of a partial result, as it is sent and stored, in order. Names need not be unique.
    pub fn state_fields(&self) -> Result<Vec<FieldRef>> {
        let fields = self.function.state_fields().map_err(from_datafusion)?;
        let fields = if self.overflow_is_null { wide_sums::state_fields(fields) } else { fields };
        // DataFusion's names repeat those of the tables in the query: `sum(orders.price)[count]`.
        let named = |field: FieldRef| {
            let name = match field.name().rfind('[') {
                Some(part) => format!("{self}{}", &field.name()[part..]),
                None => field.name().split('@').next().unwrap_or_default().to_owned(),
            };
            Arc::new(field.as_ref().clone().with_name(name))
        };
        Ok(fields.into_iter().map(named).collect())
    }

    /// True for an [external](AggregateFunction::external) function.
    pub fn is_external(&self) -> bool {
        AggregateFunction::is_external(self.function.fun())
    }

    /// The name of its function, if that is an external one.
    pub(crate) fn external_function(&self) -> Option<String> {
        self.is_external().then(|| self.function.fun().name().to_owned())
    }

    /// The column of the result.
    pub fn field(&self) -> FieldRef {
        self.function.field()
    }

    /// True if the state is one `BIGINT` that counts all input rows. Late rows are counted with such an aggregate.
    pub fn counts_rows(&self) -> bool {
        let literal = |e: &Expr| e.0.downcast_ref::<Literal>().is_some_and(|l| !l.value().is_null());
        self.function.fun().name() == "count"
            && !self.function.is_distinct()
            && self.filter.is_none()
            && self.arguments.iter().all(literal)
    }

    /// True for `count(DISTINCT x)` of a scalar, whose state is the list of its values.
    pub fn counts_distinct_values(&self) -> bool {
        let is_scalar = |item: &FieldRef| !item.data_type().is_nested() && !item.data_type().is_null();
        let is_list = |state: &FieldRef| matches!(state.data_type(), DataType::List(item) if is_scalar(item));
        self.function.fun().name() == "count"
            && self.function.is_distinct()
            && self.arguments.len() == 1
            && self.state_fields().is_ok_and(|fields| matches!(&fields[..], [state] if is_list(state)))
    }

    /// The length of the separator of a `string_agg`, which its result has for each row but its state may have only once; else 0.
    pub fn separator_bytes(&self) -> usize {
        let separator = self.arguments.get(1).filter(|_| self.function.fun().name() == "string_agg");
        let text = separator.and_then(|separator| separator.0.downcast_ref::<Literal>()?.value().try_as_str()?);
        text.map_or(0, str::len)
    }

    /// True if the accumulator has a fast conversion of single rows to states.
    pub fn has_states_of_rows(&self) -> bool {
        matches!(self.function.fun().name(), "avg" | "count" | "max" | "min" | "sum")
            && !self.function.is_distinct()
            && self.function.groups_accumulator_supported()
    }

    /// True if the state is one column that equals the result.
    pub fn stores_its_result(&self) -> bool {
        let has_type_of_result =
            |fields: Vec<FieldRef>| matches!(&fields[..], [state] if state.data_type() == self.field().data_type());
        matches!(self.function.fun().name(), "count" | "max" | "min" | "sum")
            && self.function.fun().inner().downcast_ref::<AggregateFunction>().is_none()
            && !self.function.is_distinct()
            && self.state_fields().is_ok_and(has_type_of_result)
    }

    /// True if the state does not grow with the rows, and states may be merged in any order. Then keeping a partial result is cheaper
    /// than aggregating its rows again.
    pub fn has_small_state(&self) -> bool {
        let follows_order =
            matches!(self.function.fun().name(), "any_value" | "first_value" | "last_value" | "listagg" | "string_agg");
        let is_flat = |fields: Vec<FieldRef>| fields.iter().all(|field| !field.data_type().is_nested());
        !follows_order && self.function.state_fields().is_ok_and(is_flat)
    }
}

impl fmt::Display for AggregateCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exact = f.alternate();
        if let Some(label) = self.label.as_ref().filter(|_| !exact) {
            return f.write_str(label);
        }
        let (first, ordered) = self.arguments.split_at(self.function.expressions().len());
        let list = |exprs: &[Expr]| {
            exprs.iter().map(|e| if exact { format!("{e:#}") } else { e.to_string() }).collect::<Vec<_>>()
        };
        let arguments = if self.counts_rows() && !exact { "*".to_owned() } else { list(first).join(", ") };
        write!(
            f,
            "{}({}{arguments}",
            self.function.fun().name(),
            if self.function.is_distinct() { "DISTINCT " } else { "" }
        )?;
        if !ordered.is_empty() {
            let sorts = self.function.order_bys().iter().zip(list(ordered));
            let sorts: Vec<String> = sorts
                .map(|(sort, expr)| format!("{expr}{}", if sort.options.descending { " DESC" } else { "" }))
                .collect();
            write!(f, " ORDER BY {}", sorts.join(", "))?;
        }
        f.write_str(if exact && self.is_exact { ") EXACT" } else { ")" })?;
        let own = self.function.fun().inner().downcast_ref::<AggregateFunction>();
        // the state of an external aggregate has a declared type, so it outlives a change of the code
        if let Some(digest) = own.and_then(AggregateFunction::digest).filter(|_| exact && !self.is_external()) {
            write!(f, " [{}]", blake3::Hash::from(digest))?;
        }
        match &self.filter {
            Some(filter) if f.alternate() => write!(f, " FILTER (WHERE {filter:#})"),
            Some(filter) => write!(f, " FILTER (WHERE {filter})"),
            None => Ok(()),
        }
    }
}
