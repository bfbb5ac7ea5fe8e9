//! Flink's functions of numbers. Integers and decimals stay exact, and results have no more digits than needed.

use crate::Rowwise;
use crate::arguments::{by_row, coerce_arguments, numbers};
use crate::rowwise::type_mismatch;
use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array, Float64Array, Int64Array};
use arrow::compute::{CastOptions, binary, cast, cast_with_options};
use arrow::datatypes::DataType::{self, Decimal128, Float64, Int64};
use arrow::datatypes::{Decimal128Type, Field, FieldRef, Float64Type};
use datafusion_common::{Result, ScalarValue, exec_err};
use datafusion_expr::{
    ColumnarValue, DocSection, Documentation, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use datafusion_functions::utils::make_scalar_function;
use highwater_plan::expr::decimal::check_precision;
use std::sync::Arc;

/// A function of one floating-point number.
macro_rules! of_float {
    ($name:literal, $function:expr, $description:literal, $example:literal) => {
        Rowwise::new(
            $name,
            |arguments| coerce_arguments($name, arguments, &[Float64], 0, Float64),
            |columns, _| Ok(Arc::new(columns[0].as_primitive::<Float64Type>().unary::<_, Float64Type>($function))),
        )
        .documented(concat!($name, "(number)"), $description, $example)
        .planned()
    };
}

/// Functions that are the same in both dialects.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        Rowwise::new(
            "e",
            |a| coerce_arguments("e", a, &[], 0, Float64),
            |_, _| Ok(Arc::new(Float64Array::from(vec![std::f64::consts::E]))),
        )
        .documented("e()", "The base of natural logarithms.", "e() = 2.718281828459045")
        .planned(),
    ]
}

/// Functions that return DOUBLE, or another number, in DataFusion.
pub(crate) fn of_flink() -> Vec<Arc<ScalarUDF>> {
    vec![
        Rowwise::new(
            "log",
            |a| coerce_arguments("log", a, &[Float64, Float64][..a.len().clamp(1, 2)], 0, Float64),
            log,
        )
        .documented(
            "log([base, ] number)",
            "The logarithm of a number; the natural one if there is no base.",
            "log(2, 8) = 3.0",
        )
        .planned(),
        // the algorithms that Java has, so that the last digit is the same
        of_float!("sin", libm::sin, "The sine.", "sin(1) = 0.8414709848078965"),
        of_float!("cos", libm::cos, "The cosine.", "cos(1) = 0.5403023058681398"),
        of_float!("tan", libm::tan, "The tangent.", "tan(1) = 1.5574077246549023"),
        of_float!(
            "cosh",
            |number: f64| {
                let power = libm::exp(number.abs());
                0.5 * power + 0.5 / power
            },
            "The hyperbolic cosine.",
            "cosh(0) = 1.0"
        ),
        of_float!("log2", |number: f64| number.ln() / 2_f64.ln(), "The logarithm of base 2.", "log2(8) = 3.0"),
        Rowwise::new(
            "power",
            |arguments| coerce_arguments("power", arguments, &[Float64, Float64], 0, Float64),
            |columns, _| {
                let [bases, exponents] = [0, 1].map(|column| columns[column].as_primitive::<Float64Type>());
                Ok(Arc::new(binary::<_, _, _, Float64Type>(bases, exponents, f64::powf)?))
            },
        )
        .documented("power(base, exponent)", "The base raised to the exponent.", "power(2, 10) = 1024.0")
        .planned(),
        // NaN for a negative number, which is an error in the standard dialect
        of_float!("sqrt", f64::sqrt, "The square root.", "sqrt(4) = 2.0"),
        Rowwise::new("sign", |a| same("sign", a), |columns, given| signs(&columns[0], given))
            .documented("sign(number)", "-1, 0 or 1, as the number is negative, 0 or positive.", "sign(-3) = -1")
            .planned(),
        Rowwise::new("ceil", |a| whole("ceil", a), |columns, given| whole_number(&columns[0], given, true))
            .documented("ceil(number)", "The least whole number that is not below the number.", "ceil(-1.5) = -1")
            .planned(),
        Rowwise::new("ceiling", |a| whole("ceiling", a), |columns, given| whole_number(&columns[0], given, true))
            .documented("ceiling(number)", "The least whole number that is not below the number.", "ceiling(1.2) = 2")
            .planned(),
        Rowwise::new("floor", |a| whole("floor", a), |columns, given| whole_number(&columns[0], given, false))
            .documented("floor(number)", "The greatest whole number that is not above the number.", "floor(-1.5) = -2")
            .planned(),
        Rounding::planned(
            "round",
            "The number rounded to as many decimal places, half away from zero. Negative places round before the point.",
            "round(2.675, 2) = 2.68",
        ),
        Rounding::planned(
            "truncate",
            "The number cut to as many decimal places. Negative places put zeros before the point.",
            "truncate(42.324, 2) = 42.32",
        ),
    ]
}

fn log(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let (first, second) = (columns[0].as_primitive::<Float64Type>(), columns.get(1));
    let Some(second) = second.map(|number| number.as_primitive::<Float64Type>()) else {
        return Ok(Arc::new(first.unary::<_, Float64Type>(f64::ln)));
    };
    let log = |row| Some(second.value(row).ln() / first.value(row).ln());
    Ok(Arc::new(by_row(columns, log).collect::<Float64Array>()))
}

/// The types of a function whose result has the type of its argument, a number.
fn same(function: &str, arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    match arguments {
        [number] if number.is_numeric() => Ok((arguments.to_vec(), number.clone())),
        _ => coerce_arguments(function, arguments, &[Float64], 0, Float64),
    }
}

/// The types of a function whose result is an integer: a DECIMAL loses the digits after its point.
fn whole(function: &str, arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    match arguments {
        [Decimal128(precision, scale)] if *scale > 0 => Ok((arguments.to_vec(), Decimal128(*precision, 0))),
        _ => same(function, arguments),
    }
}

fn signs(numbers: &ArrayRef, given: &DataType) -> Result<ArrayRef> {
    Ok(match given {
        Decimal128(_, scale) => {
            let one = 10_i128.pow(u32::try_from(*scale).unwrap_or_default());
            let signs: Decimal128Array = numbers.as_primitive::<Decimal128Type>().unary(|number| number.signum() * one);
            cast_digits(signs, given)?
        }
        _ if given.is_integer() => {
            let numbers = cast(numbers, &Int64)?;
            let signs: Int64Array = numbers.as_primitive::<arrow::datatypes::Int64Type>().unary(i64::signum);
            cast(&signs, given)?
        }
        _ => {
            let numbers = cast(numbers, &Float64)?;
            let sign = |number: f64| if number == 0.0 { number } else { number.signum() };
            let signs: Float64Array = numbers.as_primitive::<Float64Type>().unary(sign);
            cast(&signs, given)?
        }
    })
}

fn whole_number(numbers: &ArrayRef, given: &DataType, up: bool) -> Result<ArrayRef> {
    Ok(match numbers.data_type() {
        Decimal128(_, scale @ 1..) => {
            let one = 10_i128.pow(u32::from(scale.unsigned_abs()));
            let down = |number: i128| number.div_euclid(one);
            let whole: Decimal128Array =
                numbers.as_primitive::<Decimal128Type>().unary(|number| if up { -down(-number) } else { down(number) });
            cast_digits(whole, given)?
        }
        number if number.is_floating() => {
            let numbers = cast(numbers, &Float64)?;
            let whole: Float64Array =
                numbers.as_primitive::<Float64Type>().unary(if up { f64::ceil } else { f64::floor });
            cast(&whole, given)?
        }
        _ => Arc::clone(numbers),
    })
}

/// `numbers` as the DECIMAL `given`, without change. Rounding may have added a digit for which it has no room.
fn cast_digits(numbers: Decimal128Array, given: &DataType) -> Result<ArrayRef> {
    match given {
        Decimal128(precision, scale) => {
            check_precision(Arc::new(numbers.with_precision_and_scale(*precision, *scale)?))
        }
        _ => type_mismatch("decimals", std::slice::from_ref(given)),
    }
}

/// `round` and `truncate`. If the number of places is a constant, a DECIMAL result has so many.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Rounding {
    name: &'static str,
    signature: Signature,
    documentation: Documentation,
}

impl Rounding {
    fn planned(name: &'static str, description: &str, example: &str) -> Arc<ScalarUDF> {
        let documentation =
            Documentation::builder(DocSection::default(), description, format!("{name}(number [, places])"))
                .with_sql_example(example)
                .build();
        let signature = Signature::user_defined(Volatility::Immutable);
        Arc::new(ScalarUDF::from(Rounding { name, signature, documentation }))
    }

    /// True if a half is rounded away from zero, false if digits are cut off.
    fn rounds(&self) -> bool {
        self.name == "round"
    }
}

impl ScalarUDFImpl for Rounding {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        let number = same(self.name, &arguments[..arguments.len().min(1)])?.1;
        Ok(coerce_arguments(self.name, arguments, &[number.clone(), Int64], 1, number)?.0)
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(self.coerce_types(arguments)?.remove(0))
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let places = match args.scalar_arguments.get(1) {
            None => Some(0),
            Some(Some(ScalarValue::Int64(places))) => *places,
            Some(_) => None,
        };
        let given = match (args.arg_fields[0].data_type(), places) {
            (Decimal128(precision, scale), Some(places)) if places < i64::from(*scale) => {
                let kept = u8::try_from(places).unwrap_or_default();
                let before = precision.saturating_sub(scale.unsigned_abs());
                // one more, as 9.9 becomes 10
                Decimal128((before + 1 + kept).min(38), i8::try_from(kept).unwrap_or_default())
            }
            (number, _) => number.clone(),
        };
        Ok(Arc::new(Field::new(self.name, given, args.arg_fields.iter().any(|field| field.is_nullable()))))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let values = |columns: &[ArrayRef]| rounded(columns, call.return_field.data_type(), self.rounds());
        make_scalar_function(values, Vec::new())(&call.args)
    }

    fn documentation(&self) -> Option<&Documentation> {
        Some(&self.documentation)
    }
}

/// Rounds the numbers of the first column to the number of decimal places in the second, or to none.
fn rounded(columns: &[ArrayRef], given: &DataType, up: bool) -> Result<ArrayRef> {
    let places = numbers(columns, 1);
    let places = |row: usize| places.map_or(0, |places| places[row]);
    match (columns[0].data_type(), given) {
        (Decimal128(_, scale), Decimal128(_, kept)) => {
            let numbers = columns[0].as_primitive::<Decimal128Type>();
            let (scale, kept) = (i64::from(*scale), i64::from(*kept));
            let rounded = |row| {
                let places = places(row).min(scale);
                let digits = without(numbers.value(row), scale - places, up);
                Some(digits * 10_i128.pow(u32::try_from(kept - places).ok()?.min(38)))
            };
            cast_digits(by_row(columns, rounded).collect(), given)
        }
        (number, _) if number.is_integer() => {
            let numbers = cast(&columns[0], &Int64)?;
            let numbers = numbers.as_primitive::<arrow::datatypes::Int64Type>();
            let rounded = |row| {
                let zeros = places(row).min(0).saturating_neg();
                let digits = without(numbers.value(row).into(), zeros, up);
                let number = digits * 10_i128.pow(u32::try_from(zeros).unwrap_or(u32::MAX).min(20));
                Some(i64::try_from(number).or_else(|_| exec_err!("{number} is out of range for BIGINT")))
            };
            let rounded = by_row(columns, rounded).map(Option::transpose).collect::<Result<Int64Array>>()?;
            Ok(cast_with_options(&rounded, given, &CastOptions { safe: false, ..Default::default() })?)
        }
        _ => {
            let numbers = cast(&columns[0], &Float64)?;
            let numbers = numbers.as_primitive::<Float64Type>();
            let rounded = |row| Some(with_places(numbers.value(row), places(row), up));
            Ok(cast(&by_row(columns, rounded).collect::<Float64Array>(), given)?)
        }
    }
}

/// Drops the last `digits` of `number`: by rounding if `up`, else by truncating.
fn without(number: i128, digits: i64, up: bool) -> i128 {
    let Some(unit) = u32::try_from(digits).ok().and_then(|digits| 10_i128.checked_pow(digits)) else { return 0 };
    let more = up && unit > 1 && (number % unit).abs() >= unit / 2;
    number / unit + if more { number.signum() } else { 0 }
}

/// `number` with at most so many decimal places. The digits are those that it is written with, so 1.005 is rounded to 1.01 although
/// its binary value is a little less.
fn with_places(number: f64, places: i64, up: bool) -> f64 {
    if !number.is_finite() {
        return number;
    }
    let written = format!("{:e}", number.abs());
    let (digits, exponent) = written.split_once('e').expect("the format has an exponent");
    let digits = digits.replace('.', "");
    let exponent: i64 = exponent.parse().expect("an exponent is an integer");
    let kept = places.saturating_add(exponent + 1);
    let lost = i64::try_from(digits.len()).expect("it has at most 17 digits").saturating_sub(kept);
    if lost <= 0 {
        return number;
    }
    let digits = without(digits.parse().expect("they are digits"), lost, up);
    format!("{digits}e{}", places.saturating_neg()).parse::<f64>().expect("it is a number").copysign(number)
}
