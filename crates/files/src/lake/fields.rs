//! The fields of a table's schema in Arrow: their ids, their nested fields, and the values that their types hold.

use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use highwater_connector::Table;
use highwater_connector::counts::is_count;
use highwater_core::batch::variant::is_variant;
use highwater_format::UUID;
use highwater_format::declared::{parts, with_names};
use highwater_format::variant::binary::{encoded_type, is_encoded};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;

/// The metadata key of a field's name in the files of a Delta table with column mapping.
pub const PHYSICAL_NAME: &str = "delta.columnMapping.physicalName";

/// Identifies `field` among its siblings, also after a rename. A Delta table without column mapping has only names, which become the
/// physical names when it is enabled.
pub fn id_of(field: &Field) -> &String {
    let metadata = field.metadata();
    metadata.get(PHYSICAL_NAME).or_else(|| metadata.get(PARQUET_FIELD_ID_META_KEY)).unwrap_or(field.name())
}

/// The fields of a ROW, the element of an ARRAY, or the key and the value of a MAP.
pub fn children(field: &Field) -> Vec<FieldRef> {
    if *field.data_type() == encoded_type() {
        return Vec::new();
    }
    parts(field.data_type()).into_iter().cloned().collect()
}

/// `field` with other [`children`].
pub fn with_children(field: &Field, mut children: Vec<Field>) -> Field {
    let data_type = match field.data_type() {
        other if children.is_empty() => other.clone(),
        DataType::List(_) => DataType::List(children.remove(0).into()),
        DataType::Map(entries, sorted) => {
            DataType::Map(Field::new_struct(entries.name(), children, false).into(), *sorted)
        }
        _ => DataType::Struct(children.into()),
    };
    field.clone().with_data_type(data_type)
}

/// The columns with which `table` is created or extended: the declared ones, with signed types for [counts](is_count).
pub fn created_columns(table: &Table) -> Fields {
    fn signed(field: &Field) -> Field {
        match field.data_type() {
            DataType::UInt64 => field.clone().with_data_type(DataType::Int64),
            _ => with_children(field, children(field).iter().map(|child| signed(child)).collect()),
        }
    }
    let named = with_names(&table.schema);
    let columns = named.fields().iter().zip(table.schema.fields());
    columns.map(|(named, own)| if is_count(own) { signed(named) } else { Field::clone(named) }).collect()
}

/// True if both are a ROW, both an ARRAY, or both a MAP.
pub fn are_nested_alike(one: &Field, other: &Field) -> bool {
    std::mem::discriminant(one.data_type()) == std::mem::discriminant(other.data_type())
        && !children(one).is_empty()
        && !children(other).is_empty()
}

pub fn is_row(field: &Field) -> bool {
    matches!(field.data_type(), DataType::Struct(_))
}

/// True if values of `declared`, which has no children, can be `stored` unchanged. Ranges and lengths are checked for each row.
pub fn holds(declared: &Field, stored: &Field) -> bool {
    use DataType as T;
    match (declared.data_type(), stored.data_type()) {
        (from, to) if is_variant(from) => is_encoded(to) || *to == T::Utf8,
        (T::Utf8, T::FixedSizeBinary(_)) => stored.metadata().contains_key(UUID),
        (T::Decimal128(_, from), T::Decimal128(_, to)) => from <= to,
        (T::UInt64, T::Decimal128(20.., 0)) => true,
        (T::Timestamp(..), T::Timestamp(..)) | (T::Float32, T::Float64) | (T::Binary, T::FixedSizeBinary(_)) => true,
        (from, to) => from == to || (from.is_integer() && to.is_integer()),
    }
}

/// The type that has all numbers of `declared` and `stored`, unless that is `stored`. A DECIMAL may get too many digits.
pub fn wider_type(declared: &Field, stored: &Field) -> Option<DataType> {
    use DataType as T;
    let wider = match (declared.data_type(), stored.data_type()) {
        (T::Float64, T::Float32) => T::Float64,
        (T::Int64 | T::UInt32 | T::UInt64, T::Int8 | T::Int16 | T::Int32) => T::Int64,
        (T::Int32 | T::UInt16, T::Int8 | T::Int16) => T::Int32,
        (T::Int16 | T::UInt8, T::Int8) => T::Int16,
        (&T::Decimal128(digits, scale), &T::Decimal128(stored_digits, stored_scale)) => {
            let whole = digits.saturating_sub_signed(scale).max(stored_digits.saturating_sub_signed(stored_scale));
            let scale = scale.max(stored_scale);
            T::Decimal128(whole.saturating_add_signed(scale), scale)
        }
        _ => return None,
    };
    (wider != *stored.data_type()).then_some(wider)
}
