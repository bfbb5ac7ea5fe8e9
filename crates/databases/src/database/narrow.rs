//! Finds the columns that do not hold all values of their declared types, and the types that would.

use super::convert::misfit;
use super::creation::Creation;
use super::mapping::{Mapping, Storage};
use super::rounding::second_digits;
use arrow::array::AsArray;
use arrow::datatypes::DataType;
use highwater_connector::schema_change::NarrowColumn;
use highwater_connector::schema_change::type_names::is_wider;
use highwater_core::batch::Batch;
use highwater_core::error::{Cause, Error, Result};

/// The digits before and after the point that the largest values of an integer or decimal type have.
fn digits(data_type: &DataType) -> Option<(i32, i32)> {
    use DataType as T;
    Some(match data_type {
        T::Int8 | T::UInt8 => (3, 0),
        T::Int16 | T::UInt16 => (5, 0),
        T::Int32 | T::UInt32 => (10, 0),
        T::Int64 => (19, 0),
        T::UInt64 => (20, 0),
        T::Decimal128(precision, scale) | T::Decimal256(precision, scale) => {
            (i32::from(*precision) - i32::from(*scale), i32::from(*scale))
        }
        _ => return None,
    })
}

/// True if the numeric type `wide` has all values of the numeric type `narrow`.
fn holds(wide: &DataType, narrow: &DataType) -> bool {
    let Some((whole, scale)) = digits(narrow) else { return wide == narrow || *wide == DataType::Float64 };
    match digits(wide) {
        _ if wide == narrow => true,
        None => whole + scale <= if *wide == DataType::Float64 { 15 } else { 6 },
        Some((room, _)) if wide.is_integer() => {
            whole < room && scale <= 0 && (wide.is_signed_integer() || narrow.is_unsigned_integer())
        }
        Some((room, places)) => whole <= room && scale <= places,
    }
}

/// The declared type and the storage of column `index`, or those of its elements, and the suffix that makes an array of a type.
fn elements(mapping: &Mapping, index: usize) -> (&DataType, &Storage, &'static str) {
    match (mapping.schema.field(index).data_type(), &mapping.columns[index].storage) {
        (DataType::List(item), Storage::Array(element)) => (item.data_type(), element, "[]"),
        (declared, storage) => (declared, storage, ""),
    }
}

/// True if the declared type of column `index` has all numbers that the column holds, and others.
pub fn is_declared_wider(mapping: &Mapping, index: usize) -> bool {
    let (declared, Storage::Scalar(stored), _) = elements(mapping, index) else { return false };
    declared.is_numeric() && stored.is_numeric() && holds(declared, stored) && !holds(stored, declared)
}

/// The type with which the sink would create column `index`, unless an option names one.
pub fn created_type(mapping: &Mapping, index: usize) -> String {
    let key_columns = if mapping.key.contains(&index) { mapping.key.len() } else { 0 };
    (mapping.dialect.type_of)(mapping.schema.field(index).data_type(), key_columns)
}

/// A type that holds the values which column `index` has, and all of its declared type. None if its own does, or if there is none.
pub fn wider_type(mapping: &Mapping, index: usize) -> Option<String> {
    let Mapping { columns, dialect, key, .. } = mapping;
    let column = &columns[index];
    let (declared, storage, suffix) = elements(mapping, index);
    match storage {
        Storage::Scalar(stored) if declared.is_numeric() && stored.is_numeric() => {
            let widest = || format!("{}{suffix}", dialect.widest_number);
            let wider = if holds(declared, stored) { created_type(mapping, index) } else { widest() };
            (!holds(stored, declared)).then_some(wider)
        }
        Storage::Scalar(DataType::Timestamp(..) | DataType::Time64(_)) if declared.is_temporal() => {
            let is_rounded = second_digits(column).unwrap_or(dialect.second_digits) < 6;
            is_rounded
                .then(|| if dialect.second_digits < 6 { format!("{}(6)", column.base) } else { column.base.clone() })
        }
        Storage::Text(Some(length)) => {
            let is_key = key.contains(&index);
            let text = (dialect.type_of)(&DataType::Utf8, if is_key { key.len() } else { 0 });
            // A sign and a point come with the digits of a number.
            let is_cut = digits(declared).is_none_or(|(whole, scale)| (whole + scale + 2) as usize > *length);
            (is_cut && is_wider(&text, &format!("varchar({length})"))).then(|| text + suffix)
        }
        _ => None,
    }
}

/// The statement that gives the columns of `table` with these indexes these `types`.
pub fn retype_statement(table: &str, mapping: &Mapping, types: &[(usize, String)]) -> String {
    let Mapping { columns, dialect, .. } = mapping;
    let clauses = types.iter().map(|(index, type_name)| (dialect.retype_clause)(&columns[*index], type_name));
    format!("ALTER TABLE {table} {}", Vec::from_iter(clauses).join(", "))
}

/// Adds the statement that widens `column` to the `error` about a value that does not fit it.
pub fn advise_widening(error: Error, table: &str, mapping: &Mapping, column: usize) -> Error {
    let Some(wider) = wider_type(mapping, column) else { return error };
    advise_type(error, table, mapping, column, wider)
}

fn advise_type(error: Error, table: &str, mapping: &Mapping, column: usize, wider: String) -> Error {
    let statement = retype_statement(table, mapping, &[(column, wider)]);
    error.help(format!("widen the column, which keeps all rows: {statement}")).caused_by(NarrowColumn)
}

/// Refuses a text such as `007` for a numeric column that `creation` would make a text. Such a column dates from an earlier definition,
/// and the server would store 7.
pub fn refuse_texts_as_numbers(table: &str, mapping: &Mapping, creation: &Creation, rows: &Batch) -> Result<()> {
    for (index, (column, values)) in mapping.columns.iter().zip(rows.columns()).enumerate() {
        let Some(texts) = values.as_string_opt::<i32>().filter(|_| column.storage.is_numeric()) else { continue };
        let text_type = created_type(mapping, index);
        if creation.type_of(&column.name) != Some(text_type.as_str()) {
            continue;
        }
        if let Some(row) = texts.iter().position(|text| text.is_some_and(|text| !is_number(text, &column.storage))) {
            let (_, reason) = misfit(values, row, &column.type_name);
            let error = Error::data(format!("{}: column \"{}\": {reason}", mapping.describe(rows, row), column.name))
                .with_cause(Cause::NamedRow);
            return Err(advise_type(error, table, mapping, index, text_type));
        }
    }
    Ok(())
}

/// True if `text` is a number of the kind that `storage` holds, and no code with a plus sign or leading zeros.
pub fn is_number(text: &str, storage: &Storage) -> bool {
    let is_code = matches!(text.as_bytes(), [b'+', ..] | [b'0', b'0'..=b'9', ..]);
    let is_whole = matches!(storage, Storage::Scalar(stored) if stored.is_integer());
    !is_code && text.trim().parse::<f64>().is_ok_and(|number| !is_whole || number.fract() == 0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_numeric_type_holds_another_only_if_no_value_changes() {
        use DataType::*;
        for (wide, narrow) in [
            (Int64, UInt32),
            (Int32, Decimal128(9, 0)),
            (Decimal128(10, 0), Int32),
            (Decimal128(14, 4), Decimal128(10, 2)),
            (Float64, Float32),
            (Float64, Int32),
        ] {
            assert!(holds(&wide, &narrow) && !holds(&narrow, &wide), "{wide} and {narrow}");
        }
        for (one, other) in [(UInt64, Int8), (Int32, UInt32), (Float64, Int64), (Decimal128(6, 4), Decimal128(6, 2))] {
            assert!(!holds(&one, &other) && !holds(&other, &one), "{one} and {other}");
        }
    }
}
