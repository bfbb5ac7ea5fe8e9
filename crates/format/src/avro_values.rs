//! Writes rows by an Avro schema that is given, in Avro's binary encoding.
//!
//! The library encodes a column by its Arrow type, whatever the schema says. Here each column, at each depth, is matched with
//! its field once. A pair of types that cannot be converted is refused then, and a value that would change is an error of its
//! row. Only digits of a time beyond its column's declared precision are cut.

use crate::avro_schema::{Meaning, RecordField, Type, TypeId, Types};
use crate::declared::{DeclaredField, only, parts};
use crate::records;
use crate::schemas::unsupported_schema;
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray};
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Fields, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
    IntervalMonthDayNanoType, IntervalUnit, Schema, Time32MillisecondType, Time32SecondType, Time64MicrosecondType,
    Time64NanosecondType, TimeUnit, TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType,
    TimestampSecondType, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
};
use arrow::util::display::array_value_to_string;
use highwater_core::batch::{Batch, type_name};
use highwater_core::error::{Error, Result};
use serde_json::Value;
use std::collections::HashMap;

/// Limit of nesting in a field's default, which never ends if a record is its own default.
const DEFAULT_DEPTH_MAX: usize = 64;

/// Maximum number of characters of a value in a message.
const DISPLAY_MAX: usize = 100;

/// Encodes rows as values of one record type.
pub(crate) struct RowEncoder {
    fields: Vec<FieldSource>,
}

/// The origin of a record field's bytes.
enum FieldSource {
    /// The column, or the field of a ROW, with this index.
    Column(usize, ColumnEncoder),
    /// The field's encoded default.
    Default(Vec<u8>),
}

/// Encodes the values of a column, or of a nested part of it.
struct ColumnEncoder {
    conversion: Conversion,
    /// The bytes of NULL; none if the Avro type has no `null`.
    null: Option<Vec<u8>>,
    distance: Distance,
    /// The column's path and type, and the Avro type, for messages.
    subject: String,
    target: String,
}

/// How far an Avro type is from a column's. Of a union, the nearest branch that takes a value is written.
type Distance = u32;
const SAME: Distance = 0;
const WIDER: Distance = 1;
const OTHER_KIND: Distance = 2;
const LEAVES_COLUMN_OUT: Distance = 100;

/// The way in which a value that is not NULL is written.
enum Conversion {
    /// The column has no values but NULL.
    Nothing,
    Boolean,
    /// An integer or a time, cut to a multiple of `step`, times `factor`, divided by `divisor` without a rest.
    Integer {
        is_long: bool,
        step: i128,
        factor: i128,
        divisor: i128,
    },
    Float,
    Double,
    /// A number whose digits are multiplied by `factor`, and must then be less than `bound`.
    Decimal {
        factor: i128,
        bound: u128,
        size: Option<usize>,
    },
    Bytes {
        size: Option<usize>,
    },
    /// BYTES that must be UTF-8.
    Text,
    /// A STRING that must be a UUID.
    Uuid {
        as_bytes: bool,
    },
    Duration,
    Enum(HashMap<Vec<u8>, i64>),
    Array(Box<ColumnEncoder>),
    Map(Box<ColumnEncoder>),
    Record(Vec<FieldSource>),
    /// The branches that suit the column, the nearest first, each with its index.
    Union(Vec<(i64, ColumnEncoder)>),
}

/// A column, or a nested part of one.
struct Column<'a> {
    /// `address.lines[]`; empty for the whole row.
    path: String,
    data_type: &'a DataType,
    declared: &'a DeclaredField,
}

impl<'a> Column<'a> {
    /// The nested part with this index, whose path ends in `suffix`.
    fn part(&self, index: usize, suffix: &str) -> Column<'a> {
        let data_type = parts(self.data_type)[index].data_type();
        Column { path: format!("{}{suffix}", self.path), data_type, declared: &self.declared.parts[index] }
    }

    fn field_suffix(&self, name: &str) -> String {
        if self.path.is_empty() { name.to_owned() } else { format!(".{name}") }
    }

    fn describe(&self) -> String {
        let precision = self.declared.precision.map(|precision| format!("({precision})")).unwrap_or_default();
        format!("column \"{}\" of type {}{precision}", self.path, type_name(self.data_type))
    }
}

impl RowEncoder {
    /// Matches the `columns`, which carry their declarations, with the fields of the record `schema`.
    pub(crate) fn new(columns: &Schema, schema: &str) -> Result<Self> {
        let (types, root) = Types::parse(schema)
            .map_err(|reason| unsupported_schema("avro", format!("the schema is invalid: {reason}")))?;
        let Type::Record(fields) = types.get(root) else {
            return Err(unsupported_schema("avro", "the schema describes no record"));
        };
        let parts = columns.fields().iter().map(|field| DeclaredField::of(field)).collect();
        let declared = DeclaredField { name: String::new(), precision: None, parts };
        let data_type = DataType::Struct(Fields::clone(columns.fields()));
        let row = Column { path: String::new(), data_type: &data_type, declared: &declared };
        let (fields, _) = match_record(&types, fields, &row).map_err(|error| error.within("format 'avro'"))?;
        Ok(RowEncoder { fields })
    }

    /// Encodes `rows`, each behind `prefix`. They have the types of the columns that the encoder was made for.
    pub(crate) fn encode(&self, rows: &Batch, prefix: &[u8]) -> Result<BinaryArray> {
        let mut out = Vec::new();
        let mut ends = Vec::with_capacity(rows.num_rows());
        for row in 0..rows.num_rows() {
            out.extend_from_slice(prefix);
            write_record(&self.fields, rows.columns(), row, &mut out).map_err(|error| error.within("format 'avro'"))?;
            ends.push(out.len());
        }
        records::array(out, &ends)
    }
}

/// Finds the part of `row` for each of the record's `fields`, by its name in the exact case or else in any case.
fn match_record(types: &Types, fields: &[RecordField], row: &Column) -> Result<(Vec<FieldSource>, Distance)> {
    let names = || row.declared.parts.iter().map(|part| part.name.as_str());
    let path = |name: &str| format!("{}{}", row.path, row.field_suffix(name));
    let find = |field: &RecordField| {
        let is_free = |index: &usize| fields.iter().all(|other| other.name != row.declared.parts[*index].name);
        names().position(|name| name == field.name).or_else(|| only(names(), &field.name).filter(is_free))
    };
    let found: Vec<Option<usize>> = fields.iter().map(find).collect();
    let unused = names().enumerate().find(|(index, _)| !found.contains(&Some(*index))).map(|(_, name)| name);
    let mut sources = Vec::new();
    let mut distance = if unused.is_some() { LEAVES_COLUMN_OUT } else { SAME };
    for (field, index) in fields.iter().zip(found) {
        if let Some(index) = index {
            let part = row.part(index, &row.field_suffix(&row.declared.parts[index].name));
            let encoder = match_column(types, field.kind, &part)?;
            distance = distance.saturating_add(encoder.distance);
            sources.push(FieldSource::Column(index, encoder));
            continue;
        }
        let subject = format!("field \"{}\" of type {}", path(&field.name), types.display(field.kind));
        // with a default, a mistyped name would lose the column's values silently
        if let Some(unused) = unused {
            return Err(Error::invalid(format!(
                "{subject} has no column, and column \"{}\" has no field",
                path(unused)
            ))
            .help("give the column the name of its field, or leave it out"));
        }
        let Some(default) = &field.default else {
            return Err(
                Error::invalid(format!("{subject} has neither a column nor a default")).help("declare a column for it")
            );
        };
        let mut bytes = Vec::new();
        write_default(types, field.kind, default, 0, &mut bytes).ok_or_else(|| {
            Error::invalid(format!("{subject} has no column, and its default {default} is not of that type"))
        })?;
        distance = distance.saturating_add(WIDER);
        sources.push(FieldSource::Default(bytes));
    }
    Ok((sources, distance))
}

/// Chooses how `column` is written as type `id`.
fn match_column(types: &Types, id: TypeId, column: &Column) -> Result<ColumnEncoder> {
    let target = types.display(id).to_owned();
    let subject = column.describe();
    let mismatch = || {
        Error::invalid(format!("{subject} cannot be written as {target}"))
            .help("declare the column with a type that suits the field in 'avro.schema', and CAST in the query")
    };
    let is_null = |id: &TypeId| matches!(types.get(*id), Type::Null);
    let mut null = is_null(&id).then(Vec::new);
    if let Type::Union(branches) = types.get(id) {
        null = branches.iter().position(is_null).map(|index| encode_long(index as i64));
    }
    let (conversion, distance) = match (column.data_type, types.get(id)) {
        (DataType::Null, _) if null.is_some() => (Conversion::Nothing, SAME),
        (_, Type::Union(branches)) => {
            let mut suitable = Vec::new();
            let mut errors = Vec::new();
            for (index, branch) in (0..).zip(branches).filter(|(_, branch)| !is_null(branch)) {
                match match_column(types, *branch, column) {
                    Ok(encoder) => suitable.push((index, encoder)),
                    Err(error) => errors.push(error),
                }
            }
            suitable.sort_by_key(|(_, encoder)| encoder.distance);
            let Some(distance) = suitable.first().map(|(_, encoder)| encoder.distance) else {
                // the error of the only branch may name a nested field
                return Err(errors.pop().filter(|_| errors.is_empty()).unwrap_or_else(mismatch));
            };
            (Conversion::Union(suitable), distance)
        }
        (DataType::Struct(_), Type::Record(fields)) => {
            let (sources, distance) = match_record(types, fields, column)?;
            (Conversion::Record(sources), distance)
        }
        (DataType::List(_), Type::Array(items)) => {
            let items = match_column(types, *items, &column.part(0, "[]"))?;
            let distance = items.distance;
            (Conversion::Array(Box::new(items)), distance)
        }
        (DataType::Map(..), Type::Map(values)) if column.part(0, "").data_type.is_string() => {
            let values = match_column(types, *values, &column.part(1, "[]"))?;
            let distance = values.distance;
            (Conversion::Map(Box::new(values)), distance)
        }
        (_, kind) => match_scalar(column, kind).ok_or_else(mismatch)?,
    };
    Ok(ColumnEncoder { conversion, null, distance, subject, target })
}

/// Chooses how `column` is written as `kind`, which has no nested types. None if it cannot be.
fn match_scalar(column: &Column, kind: &Type) -> Option<(Conversion, Distance)> {
    use DataType as T;
    let from = column.data_type;
    let is_text = from.is_string();
    let is_binary = matches!(from, T::Binary | T::LargeBinary | T::BinaryView | T::FixedSizeBinary(_));
    Some(match (from, kind) {
        (T::Boolean, Type::Boolean) => (Conversion::Boolean, SAME),
        (_, Type::Integer { is_long, meaning }) => match_integer(column, *is_long, *meaning)?,
        (T::Float32, Type::Float) => (Conversion::Float, SAME),
        (T::Float32, Type::Double) => (Conversion::Double, WIDER),
        (T::Float64, Type::Double) => (Conversion::Double, SAME),
        (_, Type::Double) if from.is_integer() => (Conversion::Double, OTHER_KIND),
        (_, Type::Float) if from.is_integer() => (Conversion::Float, OTHER_KIND + WIDER),
        (_, Type::Decimal { precision, scale, size }) => {
            let (from_scale, distance) = match from {
                T::Decimal128(_, from_scale) => (i64::from(*from_scale), SAME),
                _ if from.is_integer() => (0, OTHER_KIND),
                _ => return None,
            };
            let factor = 10_i128.checked_pow(u32::try_from(i64::from(*scale) - from_scale).ok()?)?;
            let bound = 10_u128.checked_pow(*precision).unwrap_or(u128::MAX);
            (Conversion::Decimal { factor, bound, size: *size }, distance)
        }
        (_, Type::String { is_uuid: false }) if is_text => (Conversion::Bytes { size: None }, SAME),
        (_, Type::String { is_uuid: false }) if is_binary => (Conversion::Text, OTHER_KIND),
        (_, Type::String { is_uuid: true }) if is_text => (Conversion::Uuid { as_bytes: false }, SAME),
        (_, Type::FixedUuid) if is_text => (Conversion::Uuid { as_bytes: true }, WIDER),
        (_, Type::FixedUuid) if is_binary => (Conversion::Bytes { size: Some(16) }, WIDER),
        (_, Type::Bytes { size }) if is_binary => (Conversion::Bytes { size: *size }, size.map_or(SAME, |_| WIDER)),
        (_, Type::Bytes { size }) if is_text => (Conversion::Bytes { size: *size }, OTHER_KIND),
        (_, Type::Enum { symbols }) if is_text => {
            (Conversion::Enum(symbols.iter().map(|symbol| symbol.as_bytes().to_vec()).zip(0..).collect()), WIDER)
        }
        (T::Interval(IntervalUnit::MonthDayNano), Type::Duration) => (Conversion::Duration, SAME),
        _ => return None,
    })
}

/// Chooses how `column` is written as `int` or `long`. Without a `meaning` a time keeps its unit; an integer is taken to have
/// the field's.
fn match_integer(column: &Column, is_long: bool, meaning: Option<Meaning>) -> Option<(Conversion, Distance)> {
    use DataType as T;
    let unchanged = Conversion::Integer { is_long, step: 1, factor: 1, divisor: 1 };
    let from = column.data_type;
    Some(match (from, meaning) {
        (_, None) if from.is_integer() => {
            let needs_long = matches!(from, T::Int64 | T::UInt32 | T::UInt64);
            (unchanged, if needs_long == is_long { SAME } else { WIDER })
        }
        (_, Some(_)) if from.is_integer() => (unchanged, OTHER_KIND + OTHER_KIND),
        (T::Date32, Some(Meaning::Date)) => (unchanged, SAME),
        (T::Date32, None) => (unchanged, OTHER_KIND),
        (T::Timestamp(..) | T::Time64(_), None) if is_long => (unchanged, OTHER_KIND),
        (T::Timestamp(from, _), Some(Meaning::Timestamp(to)))
        | (T::Time32(from) | T::Time64(from), Some(Meaning::Time(to))) => {
            let from = decimal_places(*from);
            let to = decimal_places(to);
            let declared = column.declared.precision.map_or(from, u32::from);
            let power = |larger: u32, smaller: u32| 10_i128.pow(larger.saturating_sub(smaller));
            let step = power(from, declared.max(to));
            (Conversion::Integer { is_long, step, factor: power(to, from), divisor: power(from, to) }, SAME)
        }
        _ => return None,
    })
}

fn decimal_places(unit: TimeUnit) -> u32 {
    match unit {
        TimeUnit::Second => 0,
        TimeUnit::Millisecond => 3,
        TimeUnit::Microsecond => 6,
        TimeUnit::Nanosecond => 9,
    }
}

fn write_record(fields: &[FieldSource], columns: &[ArrayRef], row: usize, out: &mut Vec<u8>) -> Result<()> {
    for field in fields {
        match field {
            FieldSource::Column(index, encoder) => encoder.write(columns[*index].as_ref(), row, out)?,
            FieldSource::Default(bytes) => out.extend_from_slice(bytes),
        }
    }
    Ok(())
}

impl ColumnEncoder {
    fn write(&self, column: &dyn Array, row: usize, out: &mut Vec<u8>) -> Result<()> {
        if column.is_null(row) || matches!(self.conversion, Conversion::Nothing) {
            out.extend_from_slice(self.null.as_ref().ok_or_else(|| self.refuse(column, row))?);
            return Ok(());
        }
        match &self.conversion {
            Conversion::Record(fields) => write_record(fields, column.as_struct().columns(), row, out),
            Conversion::Array(items) => {
                let list = column.as_list::<i32>();
                write_block(list.value_offsets(), row, out, |index, out| {
                    items.write(list.values().as_ref(), index, out)
                })
            }
            Conversion::Map(values) => {
                let map = column.as_map();
                write_block(map.value_offsets(), row, out, |index, out| {
                    write_bytes(out, bytes_at(map.keys().as_ref(), index).ok_or_else(|| self.refuse(column, row))?);
                    values.write(map.values().as_ref(), index, out)
                })
            }
            Conversion::Union(branches) => {
                let start = out.len();
                let mut nearest_error = None;
                for (index, branch) in branches {
                    write_long(out, *index);
                    let Err(error) = branch.write(column, row, out) else { return Ok(()) };
                    nearest_error = nearest_error.or(Some(error));
                    out.truncate(start);
                }
                Err(nearest_error.unwrap_or_else(|| self.refuse(column, row)))
            }
            scalar => write_scalar(scalar, column, row, out).ok_or_else(|| self.refuse(column, row)),
        }
    }

    /// The error for a value that the Avro type does not have.
    fn refuse(&self, column: &dyn Array, row: usize) -> Error {
        let ColumnEncoder { subject, target, .. } = self;
        if column.is_null(row) {
            return Error::data(format!("{subject}: NULL cannot be written as {target}"))
                .help("make the field a union with \"null\" in 'avro.schema', or use coalesce in the query");
        }
        let value = array_value_to_string(column, row).unwrap_or_else(|_| "a value".into());
        let value: String = value.escape_debug().take(DISPLAY_MAX).collect();
        let error = Error::data(format!("{subject}: '{value}' cannot be written as {target}"));
        match self.conversion {
            Conversion::Integer { divisor: 2.., .. } => error.help(
                "to cut the digits that the field lacks, declare the column with its precision, as in TIMESTAMP(3)",
            ),
            _ => error.help("change the value in the query, or the field in 'avro.schema'"),
        }
    }
}

/// Writes the elements of list or map `row` as one block, and the empty block that ends them.
fn write_block(
    offsets: &[i32],
    row: usize,
    out: &mut Vec<u8>,
    mut write_element: impl FnMut(usize, &mut Vec<u8>) -> Result<()>,
) -> Result<()> {
    let mut elements = offsets[row] as usize..offsets[row + 1] as usize;
    if !elements.is_empty() {
        write_long(out, elements.len() as i64);
    }
    elements.try_for_each(|index| write_element(index, out))?;
    out.push(0);
    Ok(())
}

/// Writes a value without nested ones. None if that would change it.
fn write_scalar(conversion: &Conversion, column: &dyn Array, row: usize, out: &mut Vec<u8>) -> Option<()> {
    match conversion {
        Conversion::Boolean => out.push(column.as_boolean_opt()?.value(row).into()),
        Conversion::Integer { is_long, step, factor, divisor } => {
            let mut value = integer_at(column, row)? * factor;
            if *divisor > 1 {
                value -= value.rem_euclid(*step);
                value = (value % divisor == 0).then(|| value / divisor)?;
            }
            write_long(out, if *is_long { i64::try_from(value).ok()? } else { i32::try_from(value).ok()?.into() });
        }
        Conversion::Float => {
            let value = match column.as_primitive_opt::<Float32Type>() {
                Some(floats) => floats.value(row),
                None => integer_at(column, row).filter(|value| *value as f32 as i128 == *value)? as f32,
            };
            out.extend(value.to_le_bytes());
        }
        Conversion::Double => {
            let value = match column.data_type() {
                DataType::Float64 => column.as_primitive::<Float64Type>().value(row),
                DataType::Float32 => column.as_primitive::<Float32Type>().value(row).into(),
                _ => integer_at(column, row).filter(|value| *value as f64 as i128 == *value)? as f64,
            };
            out.extend(value.to_le_bytes());
        }
        Conversion::Decimal { factor, bound, size } => {
            let digits =
                integer_at(column, row)?.checked_mul(*factor).filter(|digits| digits.unsigned_abs() < *bound)?;
            write_decimal(out, digits, *size)?;
        }
        Conversion::Bytes { size } => write_sized(out, bytes_at(column, row)?, *size)?,
        Conversion::Text => write_bytes(out, std::str::from_utf8(bytes_at(column, row)?).ok()?.as_bytes()),
        Conversion::Uuid { as_bytes } => {
            let text = bytes_at(column, row)?;
            let uuid = parse_uuid(text)?;
            if *as_bytes {
                out.extend(uuid.to_be_bytes());
            } else {
                write_bytes(out, text);
            }
        }
        Conversion::Duration => {
            let interval = column.as_primitive_opt::<IntervalMonthDayNanoType>()?.value(row);
            let millis = (interval.nanoseconds % 1_000_000 == 0).then_some(interval.nanoseconds / 1_000_000)?;
            for part in [interval.months.into(), interval.days.into(), millis] {
                out.extend(u32::try_from(part).ok()?.to_le_bytes());
            }
        }
        Conversion::Enum(symbols) => write_long(out, *symbols.get(bytes_at(column, row)?)?),
        Conversion::Nothing
        | Conversion::Array(_)
        | Conversion::Map(_)
        | Conversion::Record(_)
        | Conversion::Union(_) => {
            return None;
        }
    }
    Some(())
}

/// The number that Arrow keeps for an integer, a decimal or a time.
fn integer_at(column: &dyn Array, row: usize) -> Option<i128> {
    use DataType as T;
    use TimeUnit::{Microsecond, Millisecond, Nanosecond, Second};
    Some(match column.data_type() {
        T::Int8 => column.as_primitive::<Int8Type>().value(row).into(),
        T::Int16 => column.as_primitive::<Int16Type>().value(row).into(),
        T::Int32 => column.as_primitive::<Int32Type>().value(row).into(),
        T::Int64 => column.as_primitive::<Int64Type>().value(row).into(),
        T::UInt8 => column.as_primitive::<UInt8Type>().value(row).into(),
        T::UInt16 => column.as_primitive::<UInt16Type>().value(row).into(),
        T::UInt32 => column.as_primitive::<UInt32Type>().value(row).into(),
        T::UInt64 => column.as_primitive::<UInt64Type>().value(row).into(),
        T::Decimal128(..) => column.as_primitive::<Decimal128Type>().value(row),
        T::Date32 => column.as_primitive::<Date32Type>().value(row).into(),
        T::Time32(Second) => column.as_primitive::<Time32SecondType>().value(row).into(),
        T::Time32(Millisecond) => column.as_primitive::<Time32MillisecondType>().value(row).into(),
        T::Time64(Microsecond) => column.as_primitive::<Time64MicrosecondType>().value(row).into(),
        T::Time64(Nanosecond) => column.as_primitive::<Time64NanosecondType>().value(row).into(),
        T::Timestamp(Second, _) => column.as_primitive::<TimestampSecondType>().value(row).into(),
        T::Timestamp(Millisecond, _) => column.as_primitive::<TimestampMillisecondType>().value(row).into(),
        T::Timestamp(Microsecond, _) => column.as_primitive::<TimestampMicrosecondType>().value(row).into(),
        T::Timestamp(Nanosecond, _) => column.as_primitive::<TimestampNanosecondType>().value(row).into(),
        _ => return None,
    })
}

/// The bytes of a STRING or of BYTES.
fn bytes_at(column: &dyn Array, row: usize) -> Option<&[u8]> {
    Some(match column.data_type() {
        DataType::Utf8 => column.as_string::<i32>().value(row).as_bytes(),
        DataType::LargeUtf8 => column.as_string::<i64>().value(row).as_bytes(),
        DataType::Utf8View => column.as_string_view().value(row).as_bytes(),
        DataType::Binary => column.as_binary::<i32>().value(row),
        DataType::LargeBinary => column.as_binary::<i64>().value(row),
        DataType::BinaryView => column.as_binary_view().value(row),
        DataType::FixedSizeBinary(_) => column.as_fixed_size_binary().value(row),
        _ => return None,
    })
}

/// Parses the form of RFC 4122: 32 hex digits in groups of 8, 4, 4, 4 and 12.
fn parse_uuid(text: &[u8]) -> Option<u128> {
    let add_digit = |uuid: u128, (index, byte): (usize, &u8)| match index {
        8 | 13 | 18 | 23 => (*byte == b'-').then_some(uuid),
        _ => Some(uuid << 4 | u128::from(char::from(*byte).to_digit(16)?)),
    };
    text.iter().enumerate().try_fold(0, add_digit).filter(|_| text.len() == 36)
}

/// Writes a field's `default`, which is JSON, as type `id`. None if it is not of that type.
fn write_default(types: &Types, id: TypeId, default: &Value, depth: usize, out: &mut Vec<u8>) -> Option<()> {
    if depth > DEFAULT_DEPTH_MAX {
        return None;
    }
    // JSON has bytes as the characters U+0000 to U+00FF
    let bytes = || default.as_str()?.chars().map(|letter| u8::try_from(letter).ok()).collect::<Option<Vec<u8>>>();
    match types.get(id) {
        Type::Null => default.as_null()?,
        Type::Boolean => out.push(default.as_bool()?.into()),
        Type::Integer { is_long, .. } => {
            write_long(out, default.as_i64().filter(|value| *is_long || i32::try_from(*value).is_ok())?);
        }
        Type::Float => out.extend((default.as_f64()? as f32).to_le_bytes()),
        Type::Double => out.extend(default.as_f64()?.to_le_bytes()),
        Type::String { .. } => write_bytes(out, default.as_str()?.as_bytes()),
        Type::Bytes { size } | Type::Decimal { size, .. } => write_sized(out, &bytes()?, *size)?,
        Type::FixedUuid => write_sized(out, &bytes()?, Some(16))?,
        Type::Duration => write_sized(out, &bytes()?, Some(12))?,
        Type::Enum { symbols } => write_long(out, symbols.iter().position(|symbol| default == symbol)? as i64),
        Type::Array(items) => {
            for item in default.as_array()? {
                write_long(out, 1);
                write_default(types, *items, item, depth + 1, out)?;
            }
            out.push(0);
        }
        Type::Map(values) => {
            for (key, value) in default.as_object()? {
                write_long(out, 1);
                write_bytes(out, key.as_bytes());
                write_default(types, *values, value, depth + 1, out)?;
            }
            out.push(0);
        }
        Type::Record(fields) => {
            let given = default.as_object()?;
            for field in fields {
                write_default(types, field.kind, given.get(&field.name).or(field.default.as_ref())?, depth + 1, out)?;
            }
        }
        Type::Union(branches) => {
            let start = out.len();
            (0..).zip(branches).find_map(|(index, branch)| {
                out.truncate(start);
                write_long(out, index);
                write_default(types, *branch, default, depth + 1, out)
            })?;
        }
    }
    Some(())
}

/// Writes an `int` or a `long`: zigzag, seven bits in each byte.
pub(crate) fn write_long(out: &mut Vec<u8>, value: i64) {
    let mut rest = ((value << 1) ^ (value >> 63)) as u64;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn encode_long(value: i64) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_long(&mut bytes, value);
    bytes
}

fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_long(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

/// Writes `bytes`, or a `fixed` of `size`. None if it has another size.
fn write_sized(out: &mut Vec<u8>, bytes: &[u8], size: Option<usize>) -> Option<()> {
    match size {
        None => write_bytes(out, bytes),
        Some(size) => out.extend_from_slice(Some(bytes).filter(|_| bytes.len() == size)?),
    }
    Some(())
}

/// Writes `digits` in two's complement, big-endian: in as few bytes as possible, or in `size`. None if those are too few.
fn write_decimal(out: &mut Vec<u8>, digits: i128, size: Option<usize>) -> Option<()> {
    let sign_bits = if digits < 0 { digits.leading_ones() } else { digits.leading_zeros() };
    let bytes = &digits.to_be_bytes()[(sign_bits as usize - 1) / 8..];
    if let Some(size) = size {
        let padding = size.checked_sub(bytes.len())?;
        out.resize(out.len() + padding, if digits < 0 { 0xff } else { 0 });
        out.extend_from_slice(bytes);
    } else {
        write_bytes(out, bytes);
    }
    Some(())
}
