//! Units of time, and scalar functions that take one as an argument: `EXTRACT(DAY FROM t)`, `FLOOR(t TO DAY)`, `TIMESTAMPADD(DAY, 1, t)`.

use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Int64Type, TimeUnit};
use chrono::{DateTime, NaiveDate};
use datafusion_common::{Result, exec_datafusion_err, exec_err, internal_err, plan_err};
use datafusion_expr::{ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility};
use datafusion_functions::utils::make_scalar_function;
use std::fmt;
use std::hash::{Hash, Hasher};

/// Lengths of units in microseconds.
pub(crate) const MILLISECOND: i64 = 1000;
pub(crate) const SECOND: i64 = 1000 * MILLISECOND;
pub(crate) const MINUTE: i64 = 60 * SECOND;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;

/// The type of TIMESTAMP.
pub(crate) const TIMESTAMP: DataType = DataType::Timestamp(TimeUnit::Microsecond, None);

/// The type of TIMESTAMP_LTZ.
pub(crate) fn instant_type() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into()))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    Nanosecond,
    Microsecond,
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    DayOfWeek,
    IsoDayOfWeek,
    DayOfYear,
    Week,
    Month,
    Quarter,
    Year,
    /// The year that the ISO week belongs to.
    IsoYear,
    Decade,
    Century,
    Millennium,
    /// Seconds since 1970.
    Epoch,
}

const NAMES: [(&str, Unit); 19] = [
    ("NANOSECOND", Unit::Nanosecond),
    ("MICROSECOND", Unit::Microsecond),
    ("MILLISECOND", Unit::Millisecond),
    ("SECOND", Unit::Second),
    ("MINUTE", Unit::Minute),
    ("HOUR", Unit::Hour),
    ("DAY", Unit::Day),
    ("DOW", Unit::DayOfWeek),
    ("ISODOW", Unit::IsoDayOfWeek),
    ("DOY", Unit::DayOfYear),
    ("WEEK", Unit::Week),
    ("MONTH", Unit::Month),
    ("QUARTER", Unit::Quarter),
    ("YEAR", Unit::Year),
    ("ISOYEAR", Unit::IsoYear),
    ("DECADE", Unit::Decade),
    ("CENTURY", Unit::Century),
    ("MILLENNIUM", Unit::Millennium),
    ("EPOCH", Unit::Epoch),
];

/// The length of a unit.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Length {
    Micros(i64),
    Months(i32),
}

impl Unit {
    /// The unit with this name, in either case; also as ODBC writes it, `SQL_TSI_DAY`, and in the plural.
    pub fn named(name: &str) -> Result<Self> {
        let upper = name.trim().to_uppercase();
        let plain = upper.strip_prefix("SQL_TSI_").unwrap_or(&upper);
        let known = |(name, _): &&(&str, Unit)| *name == plain || plain.strip_suffix('S') == Some(*name);
        match NAMES.iter().find(known) {
            Some((_, unit)) => Ok(*unit),
            None => plan_err!("'{name}' is no unit of time: there are {}", NAMES.map(|(name, _)| name).join(", ")),
        }
    }

    /// True for parts of a time of day.
    pub fn is_of_day(self) -> bool {
        match self {
            Unit::Nanosecond | Unit::Microsecond | Unit::Millisecond | Unit::Second | Unit::Minute | Unit::Hour => true,
            unit => unit == Unit::Epoch,
        }
    }

    /// The length of the unit. An error for parts such as `DOW`, which have none.
    pub fn length(self) -> Result<Length> {
        Ok(match self {
            Unit::Microsecond => Length::Micros(1),
            Unit::Millisecond => Length::Micros(MILLISECOND),
            Unit::Second => Length::Micros(SECOND),
            Unit::Minute => Length::Micros(MINUTE),
            Unit::Hour => Length::Micros(HOUR),
            Unit::Day => Length::Micros(DAY),
            Unit::Week => Length::Micros(7 * DAY),
            Unit::Month => Length::Months(1),
            Unit::Quarter => Length::Months(3),
            Unit::Year => Length::Months(12),
            Unit::Decade => Length::Months(120),
            Unit::Century => Length::Months(1200),
            Unit::Millennium => Length::Months(12_000),
            _ => {
                return plan_err!("{self} is not a unit that times can be counted in: use DAY, HOUR or another unit");
            }
        })
    }
}

impl fmt::Display for Unit {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let name = NAMES.iter().find(|(_, unit)| unit == self).map_or("", |(name, _)| name);
        out.write_str(name)
    }
}

/// A scalar function one of whose arguments is the name of a unit, a constant. The result is NULL only where another argument is.
#[derive(Debug)]
pub(crate) struct ByUnit {
    pub name: &'static str,
    /// The position of the unit among the arguments.
    pub unit_at: usize,
    /// The number of arguments.
    pub arguments: usize,
    /// The types to cast the arguments to, given their own.
    pub types: fn(&[DataType]) -> Result<Vec<DataType>>,
    /// The type of the result, given those types.
    pub returns: fn(Unit, &[DataType]) -> Result<DataType>,
    /// Computes the result column from the unit, the other arguments and the type of the result.
    pub values: fn(Unit, &[ArrayRef], &DataType) -> Result<ArrayRef>,
}

// names are unique, so they decide equality
impl PartialEq for ByUnit {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for ByUnit {}

impl Hash for ByUnit {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

static ANY: std::sync::LazyLock<Signature> =
    std::sync::LazyLock::new(|| Signature::user_defined(Volatility::Immutable));

impl ScalarUDFImpl for ByUnit {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &ANY
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        match arguments.len() == self.arguments {
            true => (self.types)(arguments),
            false => plan_err!("{} takes {} arguments, not {}", self.name, self.arguments, arguments.len()),
        }
    }

    fn return_type(&self, _arguments: &[DataType]) -> Result<DataType> {
        internal_err!("the type of {} depends on its unit", self.name)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let unit = args.scalar_arguments.get(self.unit_at).copied().flatten();
        let Some(unit) = unit.and_then(|unit| unit.try_as_str().flatten()) else {
            return plan_err!("{}: the unit must be a constant such as DAY", self.name);
        };
        let types: Vec<DataType> = args.arg_fields.iter().map(|field| field.data_type().clone()).collect();
        let nullable = args.arg_fields.iter().any(|field| field.is_nullable());
        Ok(Field::new(self.name, (self.returns)(Unit::named(unit)?, &types)?, nullable).into())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let unit = match &call.args[self.unit_at] {
            ColumnarValue::Scalar(unit) => unit.try_as_str().flatten(),
            ColumnarValue::Array(_) => None,
        };
        let Some(unit) = unit else { return exec_err!("{}: the unit must be a constant such as DAY", self.name) };
        let unit = Unit::named(unit)?;
        let values = |columns: &[ArrayRef]| (self.values)(unit, columns, call.return_field.data_type());
        make_scalar_function(values, Vec::new())(&call.args)
    }
}

/// The type, with microseconds, in which functions take a time of this type. None if it is no time.
pub(crate) fn moment(given: &DataType) -> Option<DataType> {
    Some(match given {
        DataType::Timestamp(_, zone) => DataType::Timestamp(TimeUnit::Microsecond, zone.clone()),
        DataType::Null => DataType::Timestamp(TimeUnit::Microsecond, None),
        DataType::Date32 | DataType::Date64 => DataType::Date32,
        DataType::Time32(_) | DataType::Time64(_) => DataType::Time64(TimeUnit::Microsecond),
        _ => return None,
    })
}

/// Times, whose type is one of [`moment`], as microseconds since 1970 or since midnight.
pub(crate) fn micros_of(times: &ArrayRef) -> Result<Int64Array> {
    let micros = match times.data_type() {
        DataType::Date32 => cast(times, &DataType::Timestamp(TimeUnit::Microsecond, None))?,
        _ => std::sync::Arc::clone(times),
    };
    Ok(cast(&micros, &DataType::Int64)?.as_primitive::<Int64Type>().clone())
}

/// Turns microseconds back into times of type `given`. Times of day start again at midnight.
pub(crate) fn times_of(micros: Int64Array, given: &DataType) -> Result<ArrayRef> {
    let times = match given {
        DataType::Time64(_) => micros.unary::<_, Int64Type>(|micros| micros.rem_euclid(DAY)),
        // whole days
        DataType::Date32 => {
            let days = micros.unary::<_, Int64Type>(|micros| micros.div_euclid(DAY));
            return Ok(cast(&cast(&days, &DataType::Int32)?, given)?);
        }
        _ => micros,
    };
    Ok(cast(&times, given)?)
}

/// The date of a time in microseconds since 1970.
pub(crate) fn date_of(micros: i64) -> Result<NaiveDate> {
    match DateTime::from_timestamp_micros(micros) {
        Some(time) => Ok(time.date_naive()),
        None => exec_err!("a time is out of range"),
    }
}

/// The start of a month, numbered from January of the year 0, in microseconds since 1970.
pub(crate) fn start_of_month(number: i32) -> Result<i64> {
    let first = NaiveDate::from_ymd_opt(number.div_euclid(12), number.rem_euclid(12) as u32 + 1, 1);
    let first = first.ok_or_else(|| exec_datafusion_err!("a time is out of range"))?;
    Ok(first.and_time(chrono::NaiveTime::MIN).and_utc().timestamp_micros())
}
