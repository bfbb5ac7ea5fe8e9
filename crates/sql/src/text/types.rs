//! Converts SQL types to Arrow types: strings are `Utf8`, and timestamps have microseconds.

use super::dialect::normal;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, IntervalUnit, TimeUnit};
use highwater_core::batch::opaque::Opaque;
use highwater_core::error::{Error, nearest};
use highwater_format::declared::DeclaredField;
use sqlparser::ast::{ArrayElemTypeDef, CharacterLength, DataType as SqlType, ExactNumberInfo, Ident, TimezoneInfo};
use std::sync::Arc;

/// The time zone of `TIMESTAMP_LTZ`, whose values are instants and are printed in UTC.
pub(crate) const UTC: &str = "+00:00";

/// Stands for NUMERIC without digits, whose type depends on the dialect, until [`with_digits`] replaces it.
pub(crate) const ANY_DECIMAL: DataType = DataType::Decimal256(76, 38);

/// `declared` with `numeric` in place of each [`ANY_DECIMAL`].
pub(crate) fn with_digits(declared: &DataType, numeric: &DataType) -> DataType {
    let inner =
        |field: &FieldRef| Arc::new(Field::clone(field).with_data_type(with_digits(field.data_type(), numeric)));
    match declared {
        DataType::List(element) => DataType::List(inner(element)),
        DataType::Map(entry, is_sorted) => DataType::Map(inner(entry), *is_sorted),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(inner).collect()),
        _ if *declared == ANY_DECIMAL => numeric.clone(),
        other => other.clone(),
    }
}

/// The type of `TIMESTAMP_LTZ`.
pub(crate) fn timestamp_ltz_type() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into()))
}

/// The Arrow type for `sql`, or an error if it is not supported.
pub(crate) fn arrow_type(sql: &SqlType) -> Result<DataType, Error> {
    use SqlType as S;
    Ok(match sql {
        S::Boolean | S::Bool => DataType::Boolean,
        S::TinyInt(_) => DataType::Int8,
        S::SmallInt(_) | S::Int2(_) => DataType::Int16,
        S::Int(_) | S::Integer(_) | S::Int4(_) => DataType::Int32,
        S::BigInt(_) | S::Int8(_) | S::Int64 => DataType::Int64,
        S::TinyIntUnsigned(_) => DataType::UInt8,
        S::SmallIntUnsigned(_) | S::Int2Unsigned(_) => DataType::UInt16,
        S::IntUnsigned(_) | S::IntegerUnsigned(_) | S::Int4Unsigned(_) => DataType::UInt32,
        S::BigIntUnsigned(_) | S::Int8Unsigned(_) => DataType::UInt64,
        S::Float(_) | S::Real | S::Float4 => DataType::Float32,
        S::Double(_) | S::DoublePrecision | S::Float8 | S::Float64 => DataType::Float64,
        S::Char(_)
        | S::Character(_)
        | S::CharVarying(_)
        | S::CharacterVarying(_)
        | S::Varchar(_)
        | S::Nvarchar(_)
        | S::Text
        | S::String(_) => DataType::Utf8,
        S::Bytes(_) | S::Bytea | S::Binary(_) | S::Varbinary(_) | S::Blob(_) => DataType::Binary,
        S::JSON | S::JSONB => Opaque::Variant.data_type(),
        S::Date => DataType::Date32,
        S::Time(precision, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone) => {
            micros(precision)?;
            DataType::Time64(TimeUnit::Microsecond)
        }
        S::Timestamp(precision, zone) => {
            micros(precision)?;
            let zoned = matches!(zone, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone);
            DataType::Timestamp(TimeUnit::Microsecond, zoned.then(|| UTC.into()))
        }
        S::Datetime(precision) | S::TimestampNtz(precision) => {
            micros(precision)?;
            DataType::Timestamp(TimeUnit::Microsecond, None)
        }
        S::Interval { .. } => DataType::Interval(IntervalUnit::MonthDayNano),
        S::Numeric(number) | S::Decimal(number) | S::Dec(number) => decimal(number)?,
        S::Array(ArrayElemTypeDef::AngleBracket(element) | ArrayElemTypeDef::SquareBracket(element, None)) => {
            DataType::new_list(arrow_type(element)?, true)
        }
        S::Map(key, value, _) => {
            let entry = Fields::from(vec![
                Field::new("key", arrow_type(key)?, false),
                Field::new("value", arrow_type(value)?, true),
            ]);
            DataType::Map(Arc::new(Field::new("entries", DataType::Struct(entry), false)), false)
        }
        S::Struct(fields, _) => {
            let fields = fields.iter().enumerate().map(|(position, field)| {
                let name = field.field_name.as_ref().map_or_else(|| format!("f{position}"), normal);
                Ok(Field::new(name, arrow_type(&field.field_type)?, true))
            });
            DataType::Struct(fields.collect::<Result<_, Error>>()?)
        }
        S::Custom(name, modifiers) if is_ltz(&name.to_string()) => {
            let precision = match modifiers.first() {
                Some(text) => Some(text.parse().map_err(|_| Error::invalid(format!("'{text}' is not a precision")))?),
                None => None,
            };
            micros(&precision)?;
            DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into()))
        }
        // PostgreSQL's name for CHAR, which it prints in casts
        S::Custom(name, modifiers) if modifiers.is_empty() && name.to_string() == "bpchar" => DataType::Utf8,
        S::Custom(name, modifiers)
            if modifiers.is_empty()
                && let Some(opaque) = Opaque::named(&name.to_string()) =>
        {
            opaque.data_type()
        }
        S::Uuid => {
            let error = Error::invalid("only a column or a cast can have the type UUID or ARRAY<UUID>");
            return Err(error.help("write STRING here, and cast the value: CAST(value AS UUID)"));
        }
        other => return Err(unknown_type(other)),
    })
}

/// The type in which plans keep the values of `sql`, if that is UUID or an array of it.
pub(crate) fn uuids_as_texts(sql: &SqlType) -> Option<SqlType> {
    match sql {
        SqlType::Uuid => Some(SqlType::Text),
        SqlType::Array(ArrayElemTypeDef::AngleBracket(element) | ArrayElemTypeDef::SquareBracket(element, None))
            if **element == SqlType::Uuid =>
        {
            Some(SqlType::Array(ArrayElemTypeDef::SquareBracket(Box::new(SqlType::Text), None)))
        }
        _ => None,
    }
}

/// The declaration of column `name`, for formats: names in the case in which they are typed, and the precision of times. Arrow's types have
/// neither.
pub(crate) fn declared(name: &str, sql: &SqlType) -> DeclaredField {
    use SqlType as S;
    let precision = match sql {
        S::Time(precision, _) | S::Timestamp(precision, _) => *precision,
        S::Datetime(precision) | S::TimestampNtz(precision) => *precision,
        S::Custom(name, modifiers) if is_ltz(&name.to_string()) => modifiers.first().and_then(|text| text.parse().ok()),
        _ => None,
    };
    let parts = match sql {
        S::Array(ArrayElemTypeDef::AngleBracket(element) | ArrayElemTypeDef::SquareBracket(element, _)) => {
            vec![declared("item", element)]
        }
        S::Map(key, value, _) => vec![declared("key", key), declared("value", value)],
        S::Struct(fields, _) => {
            let name = |position: usize, name: &Option<Ident>| {
                name.as_ref().map_or_else(|| format!("f{position}"), |name| name.value.clone())
            };
            let fields = fields.iter().enumerate();
            fields.map(|(position, field)| declared(&name(position, &field.field_name), &field.field_type)).collect()
        }
        _ => Vec::new(),
    };
    DeclaredField { name: name.to_owned(), precision: precision.and_then(|digits| u8::try_from(digits).ok()), parts }
}

/// The names of all types, for suggestions.
const NAMES: [&str; 20] = [
    "BOOLEAN",
    "TINYINT",
    "SMALLINT",
    "INT",
    "INTEGER",
    "BIGINT",
    "FLOAT",
    "DOUBLE",
    "DECIMAL",
    "STRING",
    "VARCHAR",
    "BYTES",
    "DATE",
    "TIME",
    "TIMESTAMP",
    "TIMESTAMP_LTZ",
    "ARRAY",
    "MAP",
    "ROW",
    "VARIANT",
];

pub(super) fn is_type_name(word: &str) -> bool {
    NAMES.iter().chain(&["CHAR", "STRUCTURED"]).any(|name| name.eq_ignore_ascii_case(word))
}

fn unknown_type(sql: &SqlType) -> Error {
    let name = sql.to_string();
    let error = Error::unsupported(format!("type {name} is not supported"));
    match nearest(&name, NAMES).filter(|near| *near != name) {
        Some(near) => error.help(format!("did you mean {near}?")),
        None => error.help(format!("the types are {}", NAMES.join(", "))),
    }
}

pub(crate) fn is_ltz(name: &str) -> bool {
    name.eq_ignore_ascii_case("TIMESTAMP_LTZ") || name.eq_ignore_ascii_case("TIMESTAMPTZ")
}

/// Checks the precision of a time. Values have microseconds whatever it is; it sets the unit of numbers in records.
fn micros(precision: &Option<u64>) -> Result<(), Error> {
    match precision {
        Some(digits) if *digits > 9 => Err(Error::unsupported(format!("a precision of {digits} is not supported"))
            .help("the maximum is 9: nanoseconds")),
        _ => Ok(()),
    }
}

fn decimal(number: &ExactNumberInfo) -> Result<DataType, Error> {
    let (precision, scale) = match *number {
        ExactNumberInfo::None => return Ok(ANY_DECIMAL),
        ExactNumberInfo::Precision(precision) => (precision, 0),
        ExactNumberInfo::PrecisionAndScale(precision, scale) => (precision, scale),
    };
    match (u8::try_from(precision), i8::try_from(scale)) {
        (Ok(p @ 1..=38), Ok(s)) if s >= 0 && s.unsigned_abs() <= p => Ok(DataType::Decimal128(p, s)),
        _ => Err(Error::unsupported(format!("DECIMAL({precision}, {scale}) is not supported"))
            .help("the precision is 1 to 38, the scale 0 to the precision")),
    }
}

/// The hidden function that cuts a value to the length of `VARCHAR(n)` or `CHAR(n)`, or to the digits of `TIMESTAMP(n)`, and n.
pub(crate) fn length_of(data_type: &SqlType) -> Option<(&'static str, u64)> {
    use SqlType as T;
    let (function, length) = match data_type {
        T::Varchar(length) | T::CharacterVarying(length) | T::CharVarying(length) | T::Nvarchar(length) => {
            ("varchar", length)
        }
        T::Char(length) | T::Character(length) => ("char", length),
        T::Timestamp(Some(digits @ ..6), _)
        | T::Datetime(Some(digits @ ..6))
        | T::TimestampNtz(Some(digits @ ..6))
        | T::Time(Some(digits @ ..6), _) => return Some(("time_digits", *digits)),
        T::Custom(_, modifiers) => {
            let digits = modifiers.first()?.parse().ok().filter(|digits| *digits < 6)?;
            return Some(("time_digits", digits));
        }
        _ => return None,
    };
    match length {
        Some(CharacterLength::IntegerLength { length, .. }) => Some((function, *length)),
        _ => None,
    }
}

/// True for types that an event-time column can have.
pub(crate) fn is_event_time(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(TimeUnit::Microsecond, _))
}

/// True if a column of type `to` takes values of type `from` without an explicit CAST.
pub(crate) fn assignable(from: &DataType, to: &DataType) -> bool {
    let time = |t: &DataType| matches!(t, DataType::Timestamp(..) | DataType::Date32 | DataType::Date64);
    let text = |t: &DataType| matches!(t, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View);
    let bytes = |t: &DataType| matches!(t, DataType::Binary | DataType::LargeBinary | DataType::BinaryView);
    let nested = |t: &DataType| t.is_nested();
    from == to
        || from.is_null()
        || (from.is_numeric() && to.is_numeric())
        || (time(from) && time(to))
        || (text(to) && !nested(from) && !bytes(from))
        || (bytes(to) && (bytes(from) || text(from)))
        || (nested(from) && nested(to) && arrow::compute::can_cast_types(from, to))
        || (matches!(
            (from, to),
            (DataType::Time32(_) | DataType::Time64(_), DataType::Time32(_) | DataType::Time64(_))
        ))
        || (matches!((from, to), (DataType::Interval(_), DataType::Interval(_))))
}
