//! Writes rows by an Avro schema, in Avro's binary encoding.
//!
//! Each column, at each depth, is matched with its field once. A pair of types of different kinds is refused then. Scalars are
//! [converted](crate::conversion::scalar) a column at a time, and one that would change is an error of its row, unless another branch of
//! a union takes it.

use crate::avro::schema::{RecordField, Type, TypeId, Types};
use crate::conversion::scalar::{ScalarConversion, parse_uuid, ticks};
use crate::conversion::{display_value, match_names, path_of};
use crate::declared::{DeclaredField, parts};
use crate::records;
use crate::schemas::unsupported_schema;
use crate::time_types::Meaning;
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray};
use arrow::compute::cast;
use arrow::datatypes::{
    DataType, Decimal128Type, Fields, Float32Type, Float64Type, IntervalMonthDayNano, IntervalMonthDayNanoType,
    IntervalUnit, Schema,
};
use highwater_core::batch::{Batch, from_arrow, type_name};
use highwater_core::error::{Error, Result};
use serde_json::Value;
use std::collections::HashMap;

/// Limit of nesting in a field's default, which never ends if a record is its own default.
const DEFAULT_DEPTH_MAX: usize = 64;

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
    encoding: Encoding,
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
enum Encoding {
    /// The column has no values but NULL.
    Nothing,
    Scalar(ScalarConversion, Scalar),
    Array(Box<ColumnEncoder>),
    Map(Box<ColumnEncoder>),
    Record(Vec<FieldSource>),
    /// The branches that suit the column, the nearest first, each with its index.
    Union(Vec<(i64, ColumnEncoder)>),
}

/// The way in which a converted scalar is written.
enum Scalar {
    Boolean,
    Integer,
    Float,
    Double,
    /// In `bytes`, or with a size in a `fixed`.
    Decimal(Option<usize>),
    Bytes(Option<usize>),
    Uuid {
        as_bytes: bool,
    },
    Duration,
    Enum(HashMap<Vec<u8>, i64>),
}

/// Writes the value with an index, of one batch's column.
type WriteValue<'a> = Box<dyn Fn(usize, &mut Vec<u8>) -> Result<()> + 'a>;

/// A column, or a nested part of one.
struct Column<'a> {
    /// `address.lines[]`; empty for the whole row.
    path: String,
    data_type: &'a DataType,
    declared: &'a DeclaredField,
    /// The digits of a second that a time has if it declares none.
    default_precision: Option<u8>,
}

impl<'a> Column<'a> {
    /// The nested part with this index, which has the `path`.
    fn part(&self, index: usize, path: String) -> Column<'a> {
        let data_type = parts(self.data_type)[index].data_type();
        Column { path, data_type, declared: &self.declared.parts[index], default_precision: self.default_precision }
    }

    /// The element of an ARRAY, or the key or value of a MAP.
    fn element(&self, index: usize) -> Column<'a> {
        self.part(index, format!("{}[]", self.path))
    }

    fn describe(&self) -> String {
        let precision = self.declared.precision.map(|precision| format!("({precision})")).unwrap_or_default();
        format!("column \"{}\" of type {}{precision}", self.path, type_name(self.data_type))
    }
}

impl RowEncoder {
    /// Matches the `columns`, which carry their declarations, with the fields of the record in `types`. Times without a declared
    /// precision have `default_precision`, or else all digits.
    pub(crate) fn new(columns: &Schema, types: &Types, default_precision: Option<u8>) -> Result<Self> {
        let Type::Record(fields) = types.get(types.root()) else {
            return Err(unsupported_schema("avro", "the schema describes no record"));
        };
        let parts = columns.fields().iter().map(|field| DeclaredField::of(field)).collect();
        let declared = DeclaredField { name: String::new(), precision: None, parts };
        let data_type = DataType::Struct(Fields::clone(columns.fields()));
        let row = Column { path: String::new(), data_type: &data_type, declared: &declared, default_precision };
        let (fields, _) = match_record(types, fields, &row).map_err(|error| error.within("format 'avro'"))?;
        Ok(RowEncoder { fields })
    }

    /// Encodes `rows`, each behind `prefix`. They have the types of the columns that the encoder was made for.
    pub(crate) fn encode(&self, rows: &Batch, prefix: &[u8]) -> Result<BinaryArray> {
        let write_row = bind_record(&self.fields, rows.columns())?;
        let mut out = Vec::new();
        let mut ends = Vec::with_capacity(rows.num_rows());
        for row in 0..rows.num_rows() {
            out.extend_from_slice(prefix);
            write_row(row, &mut out).map_err(|error| error.within("format 'avro'"))?;
            ends.push(out.len());
        }
        records::array(out, &ends)
    }
}

/// Finds the part of `row` for each of the record's `fields`, by its name in the exact case or else in any case.
fn match_record(types: &Types, fields: &[RecordField], row: &Column) -> Result<(Vec<FieldSource>, Distance)> {
    let names: Vec<&str> = row.declared.parts.iter().map(|part| part.name.as_str()).collect();
    let path = |name: &str| path_of(&row.path, name);
    let mut found = match_names(&fields.iter().map(|field| field.name.as_str()).collect::<Vec<_>>(), &names);
    for (index, field) in fields.iter().enumerate() {
        let aliases: Vec<&str> = field.aliases.iter().map(String::as_str).collect();
        let by_alias = match_names(&aliases, &names).into_iter().flatten().find(|own| !found.contains(&Some(*own)));
        found[index] = found[index].or(by_alias);
    }
    let unused = names.iter().enumerate().find(|(index, _)| !found.contains(&Some(*index))).map(|(_, name)| *name);
    let mut sources = Vec::new();
    let mut distance = if unused.is_some() { LEAVES_COLUMN_OUT } else { SAME };
    for (field, index) in fields.iter().zip(found) {
        if let Some(index) = index {
            let part = row.part(index, path(names[index]));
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
            .help("rename the column to match a field of the schema, or leave it out"));
        }
        let Some(default) = &field.default else {
            return Err(
                Error::invalid(format!("{subject} has neither a column nor a default")).help("declare a column for it")
            );
        };
        let bytes = encode_default(types, field).ok_or_else(|| {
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
    let is_null = |id: &TypeId| types.is_null(*id);
    let mut null = is_null(&id).then(Vec::new);
    if let Type::Union(branches) = types.get(id) {
        null = branches.iter().position(is_null).map(|index| encode_long(index as i64));
    }
    let (encoding, distance) = match (column.data_type, types.get(id)) {
        (DataType::Null, _) if null.is_some() => (Encoding::Nothing, SAME),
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
            (Encoding::Union(suitable), distance)
        }
        (DataType::Struct(_), Type::Record(fields)) => {
            let (sources, distance) = match_record(types, fields, column)?;
            (Encoding::Record(sources), distance)
        }
        (DataType::List(_), Type::Array(items)) => {
            let items = match_column(types, *items, &column.element(0))?;
            let distance = items.distance;
            (Encoding::Array(Box::new(items)), distance)
        }
        (DataType::Map(..), Type::Map(values)) if column.element(0).data_type.is_string() => {
            let values = match_column(types, *values, &column.element(1))?;
            let distance = values.distance;
            (Encoding::Map(Box::new(values)), distance)
        }
        (_, kind) => match_scalar(column, kind).ok_or_else(mismatch)?,
    };
    Ok(ColumnEncoder { encoding, null, distance, subject, target })
}

/// Chooses how `column` is written as `kind`, which has no nested types. None if it cannot be.
fn match_scalar(column: &Column, kind: &Type) -> Option<(Encoding, Distance)> {
    use DataType as T;
    let from = column.data_type;
    let is_text = from.is_string();
    let is_binary = matches!(from, T::Binary | T::LargeBinary | T::BinaryView | T::FixedSizeBinary(_));
    let kind = match kind {
        Type::Decimal { is_logical: false, .. } if is_binary => &Type::Bytes { size: None },
        kind => kind,
    };
    let (scalar, distance) = match (from, kind) {
        (T::Boolean, Type::Boolean) => (Scalar::Boolean, SAME),
        (_, Type::Integer { is_long, meaning, .. }) => (Scalar::Integer, integer_distance(from, *is_long, *meaning)?),
        (T::Float32, Type::Float) => (Scalar::Float, SAME),
        (T::Float32, Type::Double) => (Scalar::Double, WIDER),
        (T::Float64, Type::Double) => (Scalar::Double, SAME),
        (_, Type::Double) if from.is_integer() => (Scalar::Double, OTHER_KIND),
        (_, Type::Float) if from.is_integer() => (Scalar::Float, OTHER_KIND + WIDER),
        (T::Decimal128(_, own), Type::Decimal { scale, size, .. }) if i64::from(*own) <= i64::from(*scale) => {
            (Scalar::Decimal(*size), SAME)
        }
        (_, Type::Decimal { size, .. }) if from.is_integer() => (Scalar::Decimal(*size), OTHER_KIND),
        (_, Type::String { is_uuid: false }) if is_text => (Scalar::Bytes(None), SAME),
        (_, Type::String { is_uuid: false }) if is_binary => (Scalar::Bytes(None), OTHER_KIND),
        (_, Type::String { is_uuid: true }) if is_text => (Scalar::Uuid { as_bytes: false }, SAME),
        (_, Type::FixedUuid) if is_text => (Scalar::Uuid { as_bytes: true }, WIDER),
        (_, Type::FixedUuid) if is_binary => (Scalar::Bytes(Some(16)), WIDER),
        (_, Type::Bytes { size }) if is_binary => (Scalar::Bytes(*size), size.map_or(SAME, |_| WIDER)),
        (_, Type::Bytes { size }) if is_text => (Scalar::Bytes(*size), OTHER_KIND),
        (_, Type::Enum { symbols }) if is_text => {
            (Scalar::Enum(symbols.iter().map(|symbol| symbol.as_bytes().to_vec()).zip(0..).collect()), WIDER)
        }
        (T::Interval(IntervalUnit::MonthDayNano), Type::Duration) => (Scalar::Duration, SAME),
        _ => return None,
    };
    let to = match *kind {
        // no column has more digits
        Type::Decimal { precision, scale: scale @ ..=38, .. } => T::Decimal128(precision.min(38) as u8, scale as i8),
        Type::Decimal { .. } => return None,
        _ => kind.arrow_type(),
    };
    let conversion = ScalarConversion::for_writing(from, &to, column.declared.precision.or(column.default_precision))?;
    Some((Encoding::Scalar(conversion, scalar), distance))
}

/// How far an `int` or a `long` is from a column of type `from`. Without a `meaning` a time keeps its unit.
fn integer_distance(from: &DataType, is_long: bool, meaning: Option<Meaning>) -> Option<Distance> {
    use DataType as T;
    Some(match (from, meaning) {
        (_, None) if from.is_integer() => {
            if matches!(from, T::Int64 | T::UInt32 | T::UInt64) == is_long {
                SAME
            } else {
                WIDER
            }
        }
        (_, Some(_)) if from.is_integer() => OTHER_KIND + OTHER_KIND,
        (T::Date32, None) => OTHER_KIND,
        (T::Timestamp(..) | T::Time64(_) | T::Duration(_), None) if is_long => OTHER_KIND,
        (T::Date32, Some(Meaning::Date))
        | (T::Timestamp(..), Some(Meaning::Timestamp(_)))
        | (T::Time32(_) | T::Time64(_), Some(Meaning::Time(_))) => SAME,
        _ => return None,
    })
}

/// Prepares to write the rows of `columns` as records with `fields`.
fn bind_record<'a>(fields: &'a [FieldSource], columns: &'a [ArrayRef]) -> Result<WriteValue<'a>> {
    let bind = |field: &'a FieldSource| -> Result<WriteValue<'a>> {
        match field {
            FieldSource::Column(index, encoder) => encoder.bind(&columns[*index]),
            FieldSource::Default(bytes) => Ok(Box::new(move |_, out| {
                out.extend_from_slice(bytes);
                Ok(())
            })),
        }
    };
    let fields: Vec<WriteValue> = fields.iter().map(bind).collect::<Result<_>>()?;
    Ok(Box::new(move |row, out| fields.iter().try_for_each(|write| write(row, out))))
}

impl ColumnEncoder {
    /// Converts `column`, and prepares to write its values.
    fn bind<'a>(&'a self, column: &'a ArrayRef) -> Result<WriteValue<'a>> {
        Ok(match &self.encoding {
            Encoding::Nothing => self.with_nulls(column, move |row, _| Err(self.refuse(column, row))),
            Encoding::Scalar(conversion, scalar) => {
                self.bind_scalar(column, &conversion.apply(column).map_err(from_arrow)?, scalar)?
            }
            Encoding::Record(fields) => self.with_nulls(column, bind_record(fields, column.as_struct().columns())?),
            Encoding::Array(items) => {
                let list = column.as_list::<i32>();
                let write_item = items.bind(list.values())?;
                self.with_nulls(column, move |row, out| write_block(list.value_offsets(), row, out, &write_item))
            }
            Encoding::Map(values) => {
                let map = column.as_map();
                let keys = as_bytes(map.keys())?;
                let write_value = values.bind(map.values())?;
                self.with_nulls(column, move |row, out| {
                    write_block(map.value_offsets(), row, out, |index, out| {
                        write_bytes(out, keys.value(index));
                        write_value(index, out)
                    })
                })
            }
            Encoding::Union(branches) => {
                let bind = |(index, branch): &'a (i64, ColumnEncoder)| Ok((*index, branch.bind(column)?));
                let branches: Vec<(i64, WriteValue)> = branches.iter().map(bind).collect::<Result<_>>()?;
                self.with_nulls(column, move |row, out| {
                    let start = out.len();
                    let mut nearest_error = None;
                    for (index, write) in &branches {
                        write_long(out, *index);
                        let Err(error) = write(row, out) else { return Ok(()) };
                        nearest_error = nearest_error.or(Some(error));
                        out.truncate(start);
                    }
                    Err(nearest_error.unwrap_or_else(|| self.refuse(column, row)))
                })
            }
        })
    }

    /// Prepares to write `values`, into which `column` was converted.
    fn bind_scalar<'a>(
        &'a self,
        column: &'a ArrayRef,
        values: &ArrayRef,
        scalar: &'a Scalar,
    ) -> Result<WriteValue<'a>> {
        // `$write` evaluates to false for a value that the Avro type does not have
        macro_rules! each {
            ($values:expr, |$value:ident, $out:ident| $write:expr) => {{
                let values = $values;
                self.with_nulls(column, move |row, $out| {
                    let $value = values.value(row);
                    if values.is_valid(row) && $write { Ok(()) } else { Err(self.refuse(column, row)) }
                })
            }};
        }
        let append = |out: &mut Vec<u8>, bytes: &[u8]| write_sized(out, bytes, Some(bytes.len())).is_some();
        let append_long = |out: &mut Vec<u8>, value: i64| {
            write_long(out, value);
            true
        };
        Ok(match scalar {
            Scalar::Boolean => each!(values.as_boolean().clone(), |value, out| append(out, &[value.into()])),
            Scalar::Integer => each!(ticks(values).map_err(from_arrow)?, |value, out| append_long(out, value)),
            Scalar::Float => {
                each!(values.as_primitive::<Float32Type>().clone(), |value, out| append(out, &value.to_le_bytes()))
            }
            Scalar::Double => {
                each!(values.as_primitive::<Float64Type>().clone(), |value, out| append(out, &value.to_le_bytes()))
            }
            Scalar::Decimal(size) => {
                let digits = values.as_primitive::<Decimal128Type>().clone();
                each!(digits, |value, out| write_decimal(out, value, *size).is_some())
            }
            Scalar::Bytes(size) => each!(as_bytes(values)?, |value, out| write_sized(out, value, *size).is_some()),
            Scalar::Uuid { as_bytes: false } => {
                each!(as_bytes(values)?, |text, out| parse_uuid(text)
                    .and_then(|_| write_sized(out, text, None))
                    .is_some())
            }
            Scalar::Uuid { as_bytes: true } => {
                each!(as_bytes(values)?, |text, out| parse_uuid(text).is_some_and(|id| append(out, &id.to_be_bytes())))
            }
            Scalar::Duration => {
                let intervals = values.as_primitive::<IntervalMonthDayNanoType>().clone();
                each!(intervals, |value, out| write_duration(out, value).is_some())
            }
            Scalar::Enum(symbols) => {
                each!(as_bytes(values)?, |text, out| symbols.get(text).is_some_and(|index| append_long(out, *index)))
            }
        })
    }

    /// Extends `write`, which takes the other values, to the NULLs of `column`.
    fn with_nulls<'a>(
        &'a self,
        column: &'a ArrayRef,
        write: impl Fn(usize, &mut Vec<u8>) -> Result<()> + 'a,
    ) -> WriteValue<'a> {
        let Some(nulls) = column.logical_nulls() else { return Box::new(write) };
        Box::new(move |row, out| {
            if nulls.is_valid(row) {
                return write(row, out);
            }
            out.extend_from_slice(self.null.as_ref().ok_or_else(|| self.refuse(column, row))?);
            Ok(())
        })
    }

    /// The error for a value that the Avro type does not have.
    fn refuse(&self, column: &ArrayRef, row: usize) -> Error {
        let ColumnEncoder { subject, target, .. } = self;
        if column.is_null(row) {
            return Error::data(format!("{subject}: NULL cannot be written as {target}"))
                .help("make the field a union with \"null\" in 'avro.schema', or use coalesce in the query");
        }
        let error = Error::data(format!("{subject}: '{}' cannot be written as {target}", display_value(column, row)));
        match &self.encoding {
            Encoding::Scalar(conversion, _) if conversion.is_coarser() => error.help(
                "to cut the digits that the field lacks, declare the column with its precision, as in TIMESTAMP(3)",
            ),
            _ => error.help("change the value in the query, or the field in 'avro.schema'"),
        }
    }
}

/// The bytes of a STRING or of BYTES.
fn as_bytes(column: &ArrayRef) -> Result<BinaryArray> {
    Ok(cast(column, &DataType::Binary).map_err(from_arrow)?.as_binary().clone())
}

/// Writes the elements of list or map `row` as one block, and the empty block that ends them.
fn write_block(
    offsets: &[i32],
    row: usize,
    out: &mut Vec<u8>,
    write_element: impl Fn(usize, &mut Vec<u8>) -> Result<()>,
) -> Result<()> {
    let mut elements = offsets[row] as usize..offsets[row + 1] as usize;
    if !elements.is_empty() {
        write_long(out, elements.len() as i64);
    }
    elements.try_for_each(|index| write_element(index, out))?;
    out.push(0);
    Ok(())
}

/// Writes a `duration`. None if `interval` is negative, or finer than milliseconds.
fn write_duration(out: &mut Vec<u8>, interval: IntervalMonthDayNano) -> Option<()> {
    let millis = (interval.nanoseconds % 1_000_000 == 0).then_some(interval.nanoseconds / 1_000_000)?;
    for part in [interval.months.into(), interval.days.into(), millis] {
        out.extend(u32::try_from(part).ok()?.to_le_bytes());
    }
    Some(())
}

/// The default of `field` in the binary encoding. None if it has none of its type.
pub(crate) fn encode_default(types: &Types, field: &RecordField) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    write_default(types, field.kind, field.default.as_ref()?, 0, &mut bytes).map(|()| bytes)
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
fn write_long(out: &mut Vec<u8>, value: i64) {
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
