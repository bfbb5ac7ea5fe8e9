//! Partition specs, and the transforms that make partition values of columns.

use super::schema::{Schema, Type};
use super::values::{Literal, shortest_bytes, to_array};
use arrow::array::{Array, ArrayRef, AsArray, Int32Array, Int64Array, new_null_array};
use arrow::compute::cast;
use arrow::compute::kernels::substring::{substring, substring_by_char};
use arrow::datatypes::{DataType, Decimal128Type, Int32Type, Int64Type, TimeUnit};
use arrow::error::ArrowError;
use arrow::util::display::array_value_to_string;
use chrono::{Datelike, NaiveDate};
use highwater_core::error::{Error, Result};
use highwater_format::declared::same_name;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// The id of a table's first partition field.
const FIRST_FIELD_ID: i32 = 1000;
/// Maximum number of bytes of a name or a value in the path of a file. The path only helps people.
const PATH_PART_MAX: usize = 100;

/// A value for each field of a spec.
pub(super) type Partition = Vec<Option<Literal>>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Spec {
    pub spec_id: i32,
    pub fields: Vec<PartitionField>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct PartitionField {
    #[serde(default)]
    pub source_id: i32,
    #[serde(default)]
    pub field_id: i32,
    pub name: String,
    /// Text, because a reader has to accept transforms that it does not know.
    pub transform: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transform {
    Identity,
    Bucket(u32),
    Truncate(u32),
    Year,
    Month,
    Day,
    Hour,
    Void,
}

impl Spec {
    /// The spec that `text` declares for `schema`: `day(at); bucket(16, id); region`.
    pub fn declared(text: &str, schema: &Schema) -> Result<Spec> {
        let mut fields: Vec<PartitionField> = Vec::new();
        for (field_id, part) in (FIRST_FIELD_ID..).zip(text.split(';').map(str::trim).filter(|part| !part.is_empty())) {
            let named = |name: &str| schema.fields.iter().find(|field| same_name(&field.name, name));
            let (transform, column) =
                if named(part).is_some() { (Transform::Identity, part) } else { parse_call(part)? };
            let source = named(column).ok_or_else(|| Error::invalid(format!("there is no column '{column}'")))?;
            transform.result_type(&source.kind).map_err(|error| error.about(format!("column '{column}'")))?;
            let name = match transform {
                Transform::Identity => source.name.clone(),
                Transform::Bucket(_) => format!("{}_bucket", source.name),
                Transform::Truncate(_) => format!("{}_trunc", source.name),
                other => format!("{}_{other}", source.name),
            };
            let is_time = |name: &str| matches!(name, "year" | "month" | "day" | "hour");
            let repeats = |other: &PartitionField| {
                other.name == name
                    || (other.source_id == source.id && is_time(&other.transform) && is_time(&transform.to_string()))
            };
            if fields.iter().any(repeats) {
                return Err(Error::invalid(format!("column '{column}' is there twice")));
            }
            if transform != Transform::Identity && named(&name).is_some() {
                return Err(Error::invalid(format!("the partition field '{name}' would have the name of a column"))
                    .help("rename that column"));
            }
            fields.push(PartitionField { source_id: source.id, field_id, name, transform: transform.to_string() });
        }
        Ok(Spec { spec_id: 0, fields })
    }

    /// The fields that tell partitions apart.
    pub fn active_fields(&self) -> impl Iterator<Item = &PartitionField> {
        self.fields.iter().filter(|field| field.transform != "void")
    }

    /// The spec as it is declared, in lower case.
    pub fn describe(&self, schema: &Schema) -> String {
        let call = |field: &PartitionField| {
            let column = schema.field(field.source_id).map_or(&field.name, |source| &source.name).to_lowercase();
            match field.transform.strip_suffix(']').and_then(|rest| rest.split_once('[')) {
                Some((name, number)) => format!("{name}({number}, {column})"),
                None if field.transform == "identity" => column,
                None => format!("{}({column})", field.transform),
            }
        };
        self.active_fields().map(call).collect::<Vec<_>>().join(", ")
    }

    /// The directory of `partition`, whose values have these `types`, with a slash at its end.
    pub fn directory(&self, partition: &Partition, types: &[Type]) -> String {
        let encoded = |text: &str| {
            let mut encoded: String = url::form_urlencoded::byte_serialize(text.as_bytes()).collect();
            encoded.truncate(PATH_PART_MAX);
            encoded
        };
        let name = |((field, value), kind): ((&PartitionField, &Option<Literal>), &Type)| {
            let text = value.as_ref().and_then(|value| readable(value, &field.transform, kind));
            format!("{}={}/", encoded(&field.name), encoded(text.as_deref().unwrap_or("null")))
        };
        self.fields.iter().zip(partition).zip(types).map(name).collect()
    }
}

/// A partition's `value` as people know it.
fn readable(value: &Literal, transform: &str, kind: &Type) -> Option<String> {
    match (value, transform) {
        (Literal::Integer(years), "year") => Some((1970 + years).to_string()),
        (Literal::Integer(months), "month") => {
            Some(format!("{}-{:02}", 1970 + months.div_euclid(12), months.rem_euclid(12) + 1))
        }
        (Literal::Integer(hours), "hour") => {
            Some(format!("{}-{:02}", date_of(hours.div_euclid(24))?, hours.rem_euclid(24)))
        }
        _ => array_value_to_string(&to_array(Some(value), kind).ok()?, 0).ok(),
    }
}

/// Parses `day(at)` or `bucket(16, id)`, with the names that Spark and Trino have. Any other text is a column.
fn parse_call(text: &str) -> Result<(Transform, &str)> {
    let Some((name, arguments)) = text.strip_suffix(')').and_then(|rest| rest.split_once('(')) else {
        return Ok((Transform::Identity, text));
    };
    let arguments: Vec<&str> = arguments.split(',').map(str::trim).collect();
    let name = name.trim().to_lowercase();
    let parsed = match arguments[..] {
        [column] => Transform::parse(name.strip_suffix('s').unwrap_or(&name)).map(|transform| (transform, column)),
        [first, second] => [(first, second), (second, first)]
            .into_iter()
            .find_map(|(number, column)| Some((Transform::parse(&format!("{name}[{number}]"))?, column))),
        _ => None,
    };
    parsed.filter(|(transform, _)| *transform != Transform::Void).ok_or_else(|| {
        Error::invalid(format!("'{text}' is no partition transform"))
            .help("they are year(c), month(c), day(c), hour(c), bucket(16, c) and truncate(4, c)")
    })
}

impl Transform {
    pub fn parse(text: &str) -> Option<Transform> {
        let number = |name: &str| {
            let number: i32 = text.strip_prefix(name)?.strip_prefix('[')?.strip_suffix(']')?.parse().ok()?;
            u32::try_from(number).ok().filter(|number| *number > 0)
        };
        match text {
            "identity" => Some(Transform::Identity),
            "year" => Some(Transform::Year),
            "month" => Some(Transform::Month),
            "day" => Some(Transform::Day),
            "hour" => Some(Transform::Hour),
            "void" => Some(Transform::Void),
            _ => number("bucket").map(Transform::Bucket).or(number("truncate").map(Transform::Truncate)),
        }
    }

    /// The type of the values that it makes of a column of type `source`.
    pub fn result_type(self, source: &Type) -> Result<Type> {
        let name = source.name();
        let is_timestamp = name.starts_with("timestamp");
        let result = match self {
            Transform::Identity | Transform::Void if !name.is_empty() => source.clone(),
            Transform::Truncate(_)
                if matches!(name, "int" | "long" | "string" | "binary") || source.decimal().is_some() =>
            {
                source.clone()
            }
            Transform::Bucket(_) if !matches!(name, "" | "boolean" | "float" | "double") => Type::primitive("int"),
            Transform::Day if is_timestamp || name == "date" => Type::primitive("date"),
            Transform::Year | Transform::Month if is_timestamp || name == "date" => Type::primitive("int"),
            Transform::Hour if is_timestamp => Type::primitive("int"),
            _ => {
                let name = if name.is_empty() { "a nested type" } else { name };
                return Err(Error::invalid(format!("the transform {self} does not apply to {name}")));
            }
        };
        Ok(result)
    }

    /// The partition values of `column`, to whose type the transform [applies](Transform::result_type).
    pub fn apply(self, column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        if let DataType::FixedSizeBinary(_) = column.data_type() {
            return self.apply(&cast(column, &DataType::Binary)?);
        }
        let since_1970 = |unit_hours: i64, count: fn(i64) -> Option<i64>| {
            let hour = match column.data_type() {
                DataType::Timestamp(TimeUnit::Nanosecond, _) => 3_600_000_000_000,
                DataType::Timestamp(..) => 3_600_000_000,
                _ => 0,
            };
            integers(column)?.try_unary::<_, Int32Type, _>(|value| {
                let units = if hour == 0 { value } else { value.div_euclid(hour * unit_hours) };
                let count = count(units).and_then(|count| count.try_into().ok());
                count.ok_or_else(|| ArrowError::ComputeError("a time is beyond the range of partitions".into()))
            })
        };
        Ok(match self {
            Transform::Identity => Arc::clone(column),
            Transform::Void => new_null_array(column.data_type(), column.len()),
            Transform::Year => Arc::new(since_1970(24, |days| Some(i64::from(date_of(days)?.year()) - 1970))?),
            Transform::Month => Arc::new(since_1970(24, |days| {
                date_of(days).map(|date| i64::from(date.year() - 1970) * 12 + i64::from(date.month0()))
            })?),
            Transform::Day => cast(&since_1970(24, Some)?, &DataType::Date32)?,
            Transform::Hour => Arc::new(since_1970(1, Some)?),
            Transform::Bucket(count) => {
                Arc::new(hashes(column)?.unary::<_, Int32Type>(|hash| (hash & i32::MAX) % count as i32))
            }
            Transform::Truncate(width) => truncate(column, width)?,
        })
    }
}

impl fmt::Display for Transform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Transform::Bucket(count) => write!(f, "bucket[{count}]"),
            Transform::Truncate(width) => write!(f, "truncate[{width}]"),
            other => f.write_str(&format!("{other:?}").to_lowercase()),
        }
    }
}

fn date_of(days_since_1970: i64) -> Option<NaiveDate> {
    NaiveDate::from_epoch_days(days_since_1970.try_into().ok()?)
}

fn integers(column: &ArrayRef) -> Result<Int64Array, ArrowError> {
    Ok(cast(column, &DataType::Int64)?.as_primitive().clone())
}

/// The hashes that Iceberg's specification prescribes in its appendix B.
fn hashes(column: &ArrayRef) -> Result<Int32Array, ArrowError> {
    let hash = |mut bytes: &[u8]| murmur3::murmur3_32(&mut bytes, 0).expect("a slice can be read").cast_signed();
    Ok(match column.data_type() {
        DataType::Utf8 => column.as_string::<i32>().iter().map(|text| text.map(str::as_bytes).map(hash)).collect(),
        DataType::Binary => column.as_binary::<i32>().iter().map(|bytes| bytes.map(hash)).collect(),
        DataType::Decimal128(..) => column.as_primitive::<Decimal128Type>().unary(|value| hash(&shortest_bytes(value))),
        DataType::Timestamp(TimeUnit::Nanosecond, _) => {
            integers(column)?.unary(|nanos| hash(&nanos.div_euclid(1000).to_le_bytes()))
        }
        _ => integers(column)?.unary(|value| hash(&value.to_le_bytes())),
    })
}

/// A number whose partition its type cannot hold is an error. Java's library lets it wrap around, and filters then miss its row.
fn truncate(column: &ArrayRef, width: u32) -> Result<ArrayRef, ArrowError> {
    let beyond = || {
        ArrowError::ComputeError(format!(
            "a value is too small for its type once it is truncated to a multiple of {width}"
        ))
    };
    Ok(match column.data_type() {
        DataType::Utf8 => Arc::new(substring_by_char(column.as_string::<i32>(), 0, Some(width.into()))?),
        DataType::Binary => substring(column, 0, Some(width.into()))?,
        decimal @ DataType::Decimal128(precision, _) => {
            let least = 1 - 10_i128.pow((*precision).into());
            let truncate = |value: i128| {
                Some(value - value.rem_euclid(width.into())).filter(|value| *value >= least).ok_or_else(beyond)
            };
            Arc::new(
                column
                    .as_primitive::<Decimal128Type>()
                    .try_unary::<_, Decimal128Type, _>(truncate)?
                    .with_data_type(decimal.clone()),
            )
        }
        integer => {
            let least = if *integer == DataType::Int32 { i32::MIN.into() } else { i64::MIN };
            let truncate = |value: i64| {
                value.checked_sub(value.rem_euclid(width.into())).filter(|value| *value >= least).ok_or_else(beyond)
            };
            cast(&integers(column)?.try_unary::<_, Int64Type, _>(truncate)?, integer)?
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::iceberg::values::default_to_array;

    fn value(text: &str, kind: &str) -> ArrayRef {
        default_to_array(&text.into(), &Type::primitive(kind)).unwrap()
    }

    #[test]
    fn hashes_are_those_of_the_specification() {
        for (text, kind, expected) in [
            ("34", "int", 2017239379),
            ("34", "long", 2017239379),
            ("14.20", "decimal(4, 2)", -500754589),
            ("2017-11-16", "date", -653330422),
            ("22:31:08", "time", -662762989),
            ("2017-11-16T22:31:08", "timestamp", -2047944441),
            ("2017-11-16T14:31:08.000001001-08:00", "timestamptz_ns", -1207196810),
            ("iceberg", "string", 1210000089),
            ("00010203", "binary", -188683207),
        ] {
            assert_eq!(hashes(&value(text, kind)).unwrap().value(0), expected, "{kind}");
        }
    }

    #[test]
    fn values_before_1970_and_below_zero_are_rounded_down() {
        for (transform, text, kind, expected) in [
            ("year", "1969-12-31", "date", "1969"),
            ("month", "1969-12-31T23:59:59.999999", "timestamp", "1969-12"),
            ("day", "1970-01-01T00:30:00+01:00", "timestamptz", "1969-12-31"),
            ("hour", "1969-12-31T23:59:59.999999999", "timestamp_ns", "1969-12-31-23"),
            ("truncate[10]", "-1", "long", "-10"),
            ("truncate[50]", "10.65", "decimal(4, 2)", "10.50"),
            ("truncate[2]", "é野😀", "string", "é野"),
        ] {
            let parsed = Transform::parse(transform).unwrap();
            let result = Literal::of(&parsed.apply(&value(text, kind)).unwrap(), 0).unwrap().unwrap();
            assert_eq!(
                readable(&result, transform, &parsed.result_type(&Type::primitive(kind)).unwrap()).unwrap(),
                expected
            );
        }
    }

    #[test]
    fn a_number_whose_partition_is_below_its_type_is_refused() {
        for (text, kind) in [("-2147483648", "int"), ("-9223372036854775808", "long"), ("-99", "decimal(2, 0)")] {
            assert!(Transform::Truncate(70).apply(&value(text, kind)).is_err(), "{kind}");
        }
    }
}
