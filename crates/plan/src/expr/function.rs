//! Custom scalar functions, which an embedding program provides.

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use datafusion_common::{DataFusionError, plan_err};
use datafusion_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use highwater_core::error::{Error, Result};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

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
        ScalarFunction { name, signature, arguments, returns, compute, digest: None }
    }

    /// Adds `digest`, the hash of the function's code, to the plan's fingerprint, so that all processes must have the same code.
    pub fn with_digest(mut self, digest: [u8; 32]) -> Self {
        self.digest = Some(digest);
        self
    }

    /// Makes it an external function: one that may be expensive, non-deterministic, or have side effects. It is called once for a row
    /// unless that fails, and never while a query is planned. Its input must be append-only.
    pub fn external(self) -> Self {
        ScalarFunction { signature: Signature::user_defined(Volatility::Volatile), ..self }
    }

    /// True if `function` is an [external](ScalarFunction::external) one.
    pub fn is_external(function: &ScalarUDF) -> bool {
        function.inner().is::<ScalarFunction>() && function.signature().volatility == Volatility::Volatile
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
            // the other kinds of functions have always taken such an argument
            Some(at) if self.signature.volatility == Volatility::Volatile => {
                plan_err!("argument {} of {}() is an integer: CAST or round the value", at + 1, self.name)
            }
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
