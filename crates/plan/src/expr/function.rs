//! Custom scalar functions, which an embedding program provides.

use super::Expr;
use crate::canonical::{Encoder, Mode, Scope};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::{is_null, nullif};
use arrow::datatypes::{DataType, Field, Fields, Schema};
use datafusion_common::{DataFusionError, plan_err};
use datafusion_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use highwater_core::batch::{batch_of, from_arrow};
use highwater_core::error::{Cause, Error, Result};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The name of the function that gives the value of an outcome.
pub(super) const VALUE_OF: &str = "value_of";

const FAILURE_ADVICE: &str = "catch it in the function, or SET 'expression_errors' to 'null' or 'bad_record'";

/// Computes a column of results from the columns of arguments. All have the same length.
type Compute = dyn Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync;

/// A scalar function of SQL: it computes a column of values from columns of arguments, one batch at a time.
///
/// Unless it is [external](ScalarFunction::external) it must be deterministic: the same arguments always give the same value, because a replay calls it again.
///
/// ```
/// use arrow::array::{ArrayRef, AsArray, BooleanArray};
/// use arrow::datatypes::DataType;
/// # use highwater_plan as highwater;
/// use highwater::expr::ScalarFunction;
/// use std::sync::Arc;
///
/// let is_urgent = ScalarFunction::new("is_urgent", [DataType::Utf8], DataType::Boolean, |arguments| {
///     let texts = arguments[0].as_string::<i32>();
///     Ok(Arc::new(texts.iter().map(|text| Some(text?.ends_with('!'))).collect::<BooleanArray>()) as ArrayRef)
/// });
/// assert_eq!(is_urgent.name(), "is_urgent");
/// ```
#[derive(Clone)]
pub struct ScalarFunction {
    name: String,
    signature: Signature,
    arguments: Vec<DataType>,
    returns: DataType,
    compute: Arc<Compute>,
    digest: Option<[u8; 32]>,
    external: Option<External>,
    /// True if an argument is refused rather than converted with a loss. Functions in Rust and WebAssembly have always taken it.
    refuses_lossy_arguments: bool,
}

/// The properties of an external function.
#[derive(Clone)]
struct External {
    outcomes: Arc<Compute>,
    concurrency: Option<usize>,
}

impl ScalarFunction {
    /// Makes the function that SQL calls `name`, in lower case. It needs at least one argument. Arguments are cast to the types `arguments`
    /// where SQL casts implicitly.
    pub fn new(
        name: impl Into<String>,
        arguments: impl IntoIterator<Item = DataType>,
        returns: DataType,
        compute: impl Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync + 'static,
    ) -> Self {
        let arguments: Vec<DataType> = arguments.into_iter().collect();
        let signature = Signature::user_defined(Volatility::Immutable);
        let (name, compute) = (name.into().to_lowercase(), Arc::new(compute));
        ScalarFunction {
            name,
            signature,
            arguments,
            returns,
            compute,
            digest: None,
            external: None,
            refuses_lossy_arguments: false,
        }
    }

    /// Makes a function that evaluates `value` over rows of its `arguments`.
    pub fn of_expression(name: String, arguments: Schema, value: Expr) -> Result<Self> {
        let types = Vec::from_iter(arguments.fields().iter().map(|field| field.data_type().clone()));
        let positions = Vec::from_iter((0..types.len()).map(|position| position.to_string()));
        let code = Encoder::new(Mode::Exact).expr(&value, Scope { columns: &positions, schema: &arguments });
        let returns = value.data_type(&arguments)?;
        let arguments = Arc::new(arguments);
        let function = ScalarFunction::new(name, types, returns, move |columns| {
            value.evaluate(&batch_of(Arc::clone(&arguments), columns.to_vec(), columns[0].len())?)
        });
        Ok(ScalarFunction {
            refuses_lossy_arguments: true,
            ..function.with_digest(blake3::hash(code.as_bytes()).into())
        })
    }

    /// Adds `digest`, the hash of the function's code, to the plan's fingerprint, so that all processes must have the same code.
    pub fn with_digest(mut self, digest: [u8; 32]) -> Self {
        self.digest = Some(digest);
        self
    }

    /// Makes an external function: one that may be expensive, non-deterministic, or have side effects. It is called once for a row, and never
    /// while a query is planned. `outcomes` gives a column of [`ScalarFunction::outcome_fields`]. An asynchronous function has a
    /// `concurrency`: the number of calls that may be open at a time.
    pub fn external(
        name: impl Into<String>,
        arguments: impl IntoIterator<Item = DataType>,
        returns: DataType,
        concurrency: Option<usize>,
        outcomes: impl Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync + 'static,
    ) -> Self {
        let outcomes: Arc<Compute> = Arc::new(outcomes);
        let external = Some(External { outcomes: Arc::clone(&outcomes), concurrency });
        let plain = ScalarFunction::new(name, arguments, returns, move |arguments| values_of(&outcomes(arguments)?));
        ScalarFunction {
            signature: Signature::user_defined(Volatility::Volatile),
            external,
            refuses_lossy_arguments: true,
            ..plain
        }
    }

    /// The outcome of a call of an external function: its value, or the text of its failure.
    pub fn outcome_fields(returns: &DataType) -> Fields {
        vec![Field::new("value", returns.clone(), true), Field::new("failure", DataType::Utf8, true)].into()
    }

    /// `function`, if it is an [external](ScalarFunction::external) one.
    pub fn as_external(function: &ScalarUDF) -> Option<&ScalarFunction> {
        function.inner().downcast_ref::<ScalarFunction>().filter(|function| function.external.is_some())
    }

    /// The number of calls that may be open at a time, if it is asynchronous.
    pub fn concurrency(&self) -> Option<usize> {
        self.external.as_ref()?.concurrency
    }

    /// An external function as two: one that gives its outcomes, and a deterministic one that gives their values or fails. The search for a
    /// row that fails then repeats no call.
    pub fn in_two_steps(&self) -> Option<[ScalarFunction; 2]> {
        let outcome = DataType::Struct(ScalarFunction::outcome_fields(&self.returns));
        let compute = Arc::clone(&self.external.as_ref()?.outcomes);
        let value =
            ScalarFunction::new(VALUE_OF, [outcome.clone()], self.returns.clone(), |given| values_of(&given[0]));
        Some([ScalarFunction { returns: outcome, compute, ..self.clone() }, value])
    }

    /// The name in SQL.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The types of its arguments.
    pub fn arguments(&self) -> &[DataType] {
        &self.arguments
    }

    /// The type of the result.
    pub fn returns(&self) -> &DataType {
        &self.returns
    }

    /// The hash of the function's code, if it was set.
    pub(super) fn digest(&self) -> Option<[u8; 32]> {
        self.digest
    }

    /// The function as DataFusion's planner needs it.
    pub fn planned(&self) -> ScalarUDF {
        ScalarUDF::from(self.clone())
    }
}

/// The values of `outcomes`, unless one of them is a failure.
fn values_of(outcomes: &ArrayRef) -> Result<ArrayRef> {
    let outcomes = outcomes.as_struct();
    // a row that was not selected has any values below its NULL
    let is_selected = |row: &usize| outcomes.is_valid(*row);
    let failures = outcomes.column(1).as_string::<i32>();
    if failures.null_count() < failures.len()
        && let Some(row) = (0..failures.len()).filter(is_selected).find(|row| failures.is_valid(*row))
    {
        return Err(Error::data(failures.value(row)).help(FAILURE_ADVICE).with_cause(Cause::FailedCall));
    }
    nullif(outcomes.column(0), &is_null(outcomes).map_err(from_arrow)?).map_err(from_arrow)
}

impl fmt::Debug for ScalarFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({:?}) -> {}", self.name, self.arguments, self.returns)
    }
}

// A pipeline has only one function of a name, so the name is enough to compare.
impl PartialEq for ScalarFunction {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for ScalarFunction {}

impl Hash for ScalarFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for ScalarFunction {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arguments: &[DataType]) -> datafusion_common::Result<DataType> {
        Ok(self.returns.clone())
    }

    fn coerce_types(&self, given: &[DataType]) -> datafusion_common::Result<Vec<DataType>> {
        let loses_fraction =
            |(given, wanted): (&DataType, &DataType)| given.is_numeric() && !given.is_integer() && wanted.is_integer();
        match given.iter().zip(&self.arguments).position(loses_fraction) {
            Some(at) if self.refuses_lossy_arguments => {
                plan_err!("argument {} of {}() is an integer: CAST or round the value", at + 1, self.name)
            }
            _ if self.refuses_lossy_arguments => coerce_by_names(&self.name, given, &self.arguments),
            _ => coerce_arguments(&self.name, given, &self.arguments),
        }
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> datafusion_common::Result<ColumnarValue> {
        let rows = call.number_rows;
        let arguments =
            call.args.into_iter().map(|argument| argument.into_array(rows)).collect::<Result<Vec<_>, _>>()?;
        let values = (self.compute)(&arguments).map_err(|error| DataFusionError::External(Box::new(error)))?;
        checked(&format!("{}()", self.name), &values, &self.returns, rows, "rows")
            .map_err(|error| DataFusionError::External(Box::new(error)))?;
        Ok(ColumnarValue::Array(values))
    }
}

/// A field of a ROW in `wanted` that `given` lacks. A cast would fill it with NULL.
pub fn missing_field<'a>(given: &DataType, wanted: &'a DataType) -> Option<&'a str> {
    match (given, wanted) {
        (DataType::Struct(given), DataType::Struct(wanted)) => {
            wanted.iter().find_map(|field| match given.find(field.name()) {
                Some((_, own)) => missing_field(own.data_type(), field.data_type()),
                None => Some(field.name().as_str()),
            })
        }
        (DataType::List(given), DataType::List(wanted)) => missing_field(given.data_type(), wanted.data_type()),
        (DataType::Map(given, _), DataType::Map(wanted, _)) => match (given.data_type(), wanted.data_type()) {
            (DataType::Struct(given), DataType::Struct(wanted)) => {
                missing_field(given[1].data_type(), wanted[1].data_type())
            }
            _ => None,
        },
        _ => None,
    }
}

/// As [`coerce_arguments`], but a ROW must have all fields that are wanted.
pub(super) fn coerce_by_names(
    name: &str,
    given: &[DataType],
    wanted: &[DataType],
) -> datafusion_common::Result<Vec<DataType>> {
    match given.iter().zip(wanted).find_map(|(given, wanted)| missing_field(given, wanted)) {
        Some(field) => plan_err!("an argument of {name}() has no field \"{field}\""),
        None => coerce_arguments(name, given, wanted),
    }
}

/// The types to which the arguments of a call of `name` are cast. An error if their number or types do not match.
pub(super) fn coerce_arguments(
    name: &str,
    given: &[DataType],
    wanted: &[DataType],
) -> datafusion_common::Result<Vec<DataType>> {
    let takes = wanted.len();
    if given.len() != takes {
        return plan_err!("{name}() takes {takes} argument{}, not {}", if takes == 1 { "" } else { "s" }, given.len());
    }
    match given.iter().zip(wanted).position(|(given, wanted)| !can_coerce(given, wanted)) {
        Some(at) => plan_err!("argument {} of {name}() is {}, not {}", at + 1, wanted[at], given[at]),
        None => Ok(wanted.to_vec()),
    }
}

/// Refuses a column of results with the wrong type or length. `what` names the function in the error, `of` the unit of `rows`.
pub(super) fn checked(what: &str, values: &ArrayRef, wanted: &DataType, rows: usize, of: &str) -> Result<()> {
    let (found, given) = (values.data_type(), values.len());
    match given == rows && found == wanted {
        true => Ok(()),
        false => Err(Error::invalid(format!(
            "{what} returned {given} values of type {found} for {rows} {of}; expected one for each, of type {wanted}"
        ))),
    }
}

/// True if SQL casts `given` to `wanted` implicitly: within texts, bytes, times and numbers, from NULL, and between nested types that can
/// be cast.
fn can_coerce(given: &DataType, wanted: &DataType) -> bool {
    let text = |t: &DataType| matches!(t, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View);
    let bytes = |t: &DataType| matches!(t, DataType::Binary | DataType::LargeBinary | DataType::BinaryView);
    let time = |t: &DataType| matches!(t, DataType::Timestamp(..) | DataType::Date32);
    given == wanted
        || given.is_null()
        || (text(given) && text(wanted))
        || (bytes(given) && bytes(wanted))
        || (time(given) && time(wanted))
        || (given.is_numeric() && wanted.is_numeric())
        || (given.is_nested() && wanted.is_nested() && arrow::compute::can_cast_types(given, wanted))
}
