//! The parts of CQL's binary protocol that both directions need: cells, variable-length integers, durations, names of types.

use crate::database::convert::misfits;
use arrow::array::{Array, ArrayRef, BinaryArray};
use arrow::datatypes::{DataType, Fields, TimeUnit};
use highwater_connector::column_lists::fills;
use highwater_core::batch::type_name;
use highwater_core::error::{Error, Result};
use highwater_format::declared::same_name;
use scylla::frame::response::result::{CollectionType, ColumnType, NativeType};
use scylla::serialize::SerializationError;
use scylla::serialize::row::{RowSerializationContext, SerializeRow};
use scylla::serialize::writers::RowWriter;

/// A serialized value; none for NULL.
pub(super) type Cell<'a> = Option<&'a [u8]>;

pub(super) fn cell(column: &BinaryArray, row: usize) -> Cell<'_> {
    column.is_valid(row).then(|| column.value(row))
}

/// The parameters of a statement: one row of serialized columns.
pub(super) struct Parameters<'a> {
    pub(super) columns: &'a [BinaryArray],
    pub(super) row: usize,
    /// True if NULL leaves a column as it is, instead of writing a tombstone.
    pub(super) unset_nulls: bool,
    /// The same for the columns that this column list omits.
    pub(super) list: &'a str,
}

impl SerializeRow for Parameters<'_> {
    fn serialize(&self, _: &RowSerializationContext<'_>, writer: &mut RowWriter) -> Result<(), SerializationError> {
        for (index, column) in self.columns.iter().enumerate() {
            let out = writer.make_cell_writer();
            match cell(column, self.row) {
                Some(value) => out.set_value(value).map_err(SerializationError::new)?,
                None if self.unset_nulls || !fills(self.list, index) => out.set_unset(),
                None => out.set_null(),
            };
        }
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.columns.is_empty()
    }
}

/// Appends a cell after its length, which for NULL is -1.
pub(super) fn put_cell(out: &mut Vec<u8>, cell: Cell) {
    out.extend(cell.map_or(-1, |value| value.len() as i32).to_be_bytes());
    out.extend(cell.unwrap_or_default());
}

pub(super) fn take<'a>(bytes: &mut &'a [u8], length: usize) -> Result<&'a [u8]> {
    bytes.split_off(..length).ok_or_else(malformed)
}

pub(super) fn take_int(bytes: &mut &[u8]) -> Result<i32> {
    Ok(i32::from_be_bytes(fixed(take(bytes, 4)?)?))
}

pub(super) fn take_cell<'a>(bytes: &mut &'a [u8]) -> Result<Cell<'a>> {
    usize::try_from(take_int(bytes)?).ok().map(|length| take(bytes, length)).transpose()
}

pub(super) fn fixed<const N: usize>(bytes: &[u8]) -> Result<[u8; N]> {
    bytes.try_into().map_err(|_| malformed())
}

pub(super) fn malformed() -> Error {
    Error::data("a value's bytes are not valid for its type")
}

/// Appends an unsigned vint: the leading ones of its first byte count the bytes that follow.
pub(super) fn put_vint(out: &mut Vec<u8>, value: u64) {
    let more = ((value | 1).ilog2() / 7).min(8) as usize;
    let bytes = u128::from(value).to_be_bytes();
    out.push(bytes[15 - more] | (0xff00_u16 >> more) as u8);
    out.extend(&bytes[16 - more..]);
}

pub(super) fn take_vint(bytes: &mut &[u8]) -> Result<u64> {
    let first = take(bytes, 1)?[0];
    let more = first.leading_ones() as usize;
    Ok(take(bytes, more)?.iter().fold(u64::from(first) & (0xff >> more), |value, byte| value << 8 | u64::from(*byte)))
}

/// The units of a duration: name, the part that it counts in (months, days, nanoseconds), and size.
const UNITS: [(&str, usize, i64); 10] = [
    ("y", 0, 12),
    ("mo", 0, 1),
    ("d", 1, 1),
    ("w", 1, 7),
    ("h", 2, 3_600_000_000_000),
    ("m", 2, 60_000_000_000),
    ("s", 2, 1_000_000_000),
    ("ms", 2, 1_000_000),
    ("us", 2, 1000),
    ("ns", 2, 1),
];

/// Serializes a duration such as `-1mo2d3h`.
pub(super) fn parse_duration(text: &str) -> Option<Vec<u8>> {
    let (sign, mut rest) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let (mut parts, mut out) = ([0_i64; 3], Vec::new());
    loop {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
        let unit;
        (unit, rest) = after.split_at(after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len()));
        let (_, part, size) = UNITS.into_iter().find(|(name, ..)| name.eq_ignore_ascii_case(unit))?;
        parts[part] = parts[part].checked_add(number.parse::<i64>().ok()?.checked_mul(size * sign)?)?;
        if rest.is_empty() {
            break;
        }
    }
    parts.iter().for_each(|part| put_vint(&mut out, ((part << 1) ^ (part >> 63)).cast_unsigned()));
    parts[..2].iter().all(|part| i32::try_from(*part).is_ok()).then_some(out)
}

/// The text of a serialized duration. Its parts are zigzag-coded, and have the same sign.
pub(super) fn format_duration(mut bytes: &[u8]) -> Result<String> {
    let coded = [take_vint(&mut bytes)?, take_vint(&mut bytes)?, take_vint(&mut bytes)?];
    let mut text = if coded.iter().any(|part| part & 1 == 1) { "-" } else { "" }.to_owned();
    let mut parts = coded.map(|part| part.div_ceil(2));
    for (name, part, size) in UNITS {
        let size = size.cast_unsigned();
        if parts[part] >= size {
            text.push_str(&format!("{}{name}", parts[part] / size));
            parts[part] %= size;
        }
    }
    Ok(if text.is_empty() { "0s".to_owned() } else { text })
}

/// The Arrow type through which values pass between `arrow_type` and `cql_type`; none if the two are incompatible.
pub(super) fn intermediate(arrow_type: &DataType, cql_type: &NativeType) -> Option<DataType> {
    use NativeType as Cql;
    Some(match (cql_type, arrow_type) {
        (Cql::TinyInt, _) if arrow_type.is_numeric() => DataType::Int8,
        (Cql::SmallInt, _) if arrow_type.is_numeric() => DataType::Int16,
        (Cql::Int, _) if arrow_type.is_numeric() => DataType::Int32,
        (Cql::BigInt | Cql::Counter, _) if arrow_type.is_numeric() => DataType::Int64,
        (Cql::Float, _) if arrow_type.is_integer() || arrow_type.is_floating() => DataType::Float32,
        (Cql::Double, _) if arrow_type.is_integer() || arrow_type.is_floating() => DataType::Float64,
        (Cql::Varint, _) if arrow_type.is_integer() => DataType::Utf8,
        (Cql::Varint, DataType::Decimal128(_, 0)) => DataType::Utf8,
        (Cql::Decimal, _) if arrow_type.is_numeric() => DataType::Utf8,
        (Cql::Time, DataType::Time64(_)) => DataType::Time64(TimeUnit::Nanosecond),
        (Cql::Timestamp, DataType::Timestamp(..)) => DataType::Timestamp(TimeUnit::Millisecond, None),
        (Cql::Date, DataType::Date32) => DataType::Date32,
        (Cql::Boolean, DataType::Boolean) | (Cql::Blob, DataType::Binary) => arrow_type.clone(),
        (Cql::Text | Cql::Ascii | Cql::Uuid | Cql::Timeuuid | Cql::Inet, DataType::Utf8) => DataType::Utf8,
        (Cql::Duration | Cql::Varint | Cql::Decimal, DataType::Utf8) => DataType::Utf8,
        _ => return None,
    })
}

/// For each field of a ROW its index and type in `cql_type`: a tuple by position, a user-defined type by name.
pub(super) fn members<'t, 'f>(
    fields: &Fields,
    cql_type: &'t ColumnType<'f>,
) -> Result<Vec<(usize, &'t ColumnType<'f>)>> {
    match cql_type {
        ColumnType::Tuple(types) if types.len() == fields.len() => Ok(types.iter().enumerate().collect()),
        ColumnType::UserDefinedType { definition, .. } => {
            let names: Vec<&str> = definition.field_types.iter().map(|(name, _)| name.as_ref()).collect();
            let member =
                |name: &str| find("field", name, &names).map(|index| (index, &definition.field_types[index].1));
            fields.iter().map(|field| member(field.name())).collect()
        }
        _ => Err(mismatch(&DataType::Struct(fields.clone()), cql_type)),
    }
}

/// The index of `name` among the server's `names` of a `kind`, exactly or else in another case.
pub(super) fn find(kind: &str, name: &str, names: &[&str]) -> Result<usize> {
    let found =
        names.iter().position(|other| *other == name).or_else(|| names.iter().position(|other| same_name(other, name)));
    found.ok_or_else(|| {
        Error::invalid(format!("there is no {kind} '{name}'"))
            .help(format!("the {kind}s there are {}", names.join(", ")))
    })
}

pub(super) fn mismatch(arrow_type: &DataType, cql_type: &ColumnType) -> Error {
    let error = Error::invalid(format!(
        "it is declared as {}, but is {} in Cassandra",
        type_name(arrow_type),
        cql_name(cql_type)
    ));
    error.help("docs/reference/connectors/cassandra.md lists which types go together")
}

pub(super) fn cql_name(cql_type: &ColumnType) -> String {
    match cql_type {
        ColumnType::Native(native) => format!("{native:?}").to_lowercase(),
        ColumnType::Collection { typ: CollectionType::List(element), .. } => format!("list<{}>", cql_name(element)),
        ColumnType::Collection { typ: CollectionType::Set(element), .. } => format!("set<{}>", cql_name(element)),
        ColumnType::Collection { typ: CollectionType::Map(key, value), .. } => {
            format!("map<{}, {}>", cql_name(key), cql_name(value))
        }
        ColumnType::Vector { typ, dimensions } => format!("vector<{}, {dimensions}>", cql_name(typ)),
        ColumnType::Tuple(types) => format!("tuple<{}>", types.iter().map(cql_name).collect::<Vec<_>>().join(", ")),
        ColumnType::UserDefinedType { definition, .. } => definition.name.to_string(),
        other => format!("{other:?}"),
    }
}

/// Returns `converted`, which was made of `values`. A value that did not fit the type called `type_name` is an error, never NULL.
pub(super) fn exact(values: &ArrayRef, converted: ArrayRef, type_name: &str) -> Result<ArrayRef> {
    let misfit = misfits(values, &converted, type_name).next();
    misfit.map_or(Ok(converted), |(_, reason)| Err(Error::data(reason)))
}
