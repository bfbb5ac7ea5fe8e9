//! `__debezium_unavailable_value`: it stands for a large value that the database did not log, because an update left it as it was.
//!
//! It never becomes a value of a row. It is replaced by the value in `before`. Without one it is [omitted](crate::change::OMITTED) in a
//! table with a key, and elsewhere its record is bad. Only columns that are read are looked at.

use super::whole_rows::is_blank;
use crate::BadRecord;
use crate::change::omitted_field;
use crate::declared::DeclaredField;
use crate::variant::text::PLACEHOLDER;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, ListBuilder, StringBuilder, StructArray, new_null_array};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{cast, nullif};
use arrow::datatypes::{DataType, Field, Fields, Int64Type};
use highwater_core::batch::variant::is_variant;
use std::sync::Arc;

/// The placeholder in text columns: itself, its bytes in base64 and in hexadecimal digits, and the UUID that is named after it.
const TEXTS: [&str; 4] = [
    PLACEHOLDER,
    "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    "5f5f646562657a69756d5f756e617661696c61626c655f76616c7565",
    "b68a35a7-17ad-35b3-af2a-ae46edb4545a",
];

/// Replaces the placeholders in `after` by the values in `before`, or else by NULL. Also returns for each column the rows that got NULL.
/// `keyed` has the fields of `before` in a table with a key: only the key's are NOT NULL, and placeholders in the others do no harm.
pub(super) fn resolve(
    [before, after]: [StructArray; 2],
    keyed: Option<&Fields>,
) -> Result<([StructArray; 2], Vec<Vec<usize>>), BadRecord> {
    let mut columns = after.columns().to_vec();
    let mut omitted = vec![Vec::new(); columns.len()];
    for (column, ((field, old), new)) in after.fields().iter().zip(before.columns()).zip(&mut columns).enumerate() {
        let may_omit = keyed.is_some_and(|fields| fields[column].is_nullable());
        if !may_omit && let Some(index) = find_placeholders(&before, old).first() {
            return Err(refuse(field, *index));
        }
        let rows = find_placeholders(&after, new);
        if rows.is_empty() {
            continue;
        }
        // a blank is what `before` has if the database logs only keys
        let is_unknown = |row: &usize| before.is_null(*row) || is_blank(old, *row) || is_placeholder(old, *row);
        let unknown: Vec<usize> = rows.iter().copied().filter(is_unknown).collect();
        if !may_omit && let Some(index) = unknown.first() {
            return Err(refuse(field, *index));
        }
        let mask =
            |rows: &[usize]| (0..old.len()).map(|row| Some(rows.binary_search(&row).is_ok())).collect::<BooleanArray>();
        let known = nullif(old, &mask(&unknown)).expect("the mask has a value for each row");
        *new = zip(&mask(&rows), &known, &*new).expect("both have the column's type");
        omitted[column] = unknown;
    }
    let after = StructArray::try_new_with_length(after.fields().clone(), columns, after.nulls().cloned(), after.len());
    Ok(([before, after.expect("the columns have kept their types")], omitted))
}

/// The column [`OMITTED`](crate::change::OMITTED) of `count` changes. `omitted` has for each of `fields` the changes that omit it.
pub(super) fn omitted_names(fields: &Fields, omitted: &[Vec<usize>], count: usize) -> ArrayRef {
    if omitted.iter().all(Vec::is_empty) {
        return new_null_array(omitted_field().data_type(), count);
    }
    let mut lists = ListBuilder::new(StringBuilder::new());
    for change in 0..count {
        let names = fields.iter().zip(omitted).filter(|(_, changes)| changes.binary_search(&change).is_ok());
        let mut names = names.map(|(field, _)| Some(field.name())).peekable();
        lists.append_option(names.peek().is_some().then_some(names));
    }
    Arc::new(lists.finish())
}

fn refuse(field: &Field, index: usize) -> BadRecord {
    let name = DeclaredField::of(field).name;
    let advice = "declare the PRIMARY KEY, let the database write whole rows (REPLICA IDENTITY FULL), let Debezium reselect the column, or do not read it";
    BadRecord {
        index,
        reason: format!("column \"{name}\" has {PLACEHOLDER} in place of a large, unchanged value: {advice}"),
    }
}

/// The indexes of the `rows` that have a placeholder in their column `column`.
fn find_placeholders(rows: &StructArray, column: &ArrayRef) -> Vec<usize> {
    if column.data_type().is_primitive() || rows.null_count() == rows.len() {
        return Vec::new();
    }
    match column.as_string_opt::<i32>() {
        Some(texts) => {
            (0..rows.len()).filter(|row| TEXTS.contains(&texts.value(*row)) && rows.is_valid(*row)).collect()
        }
        None => (0..rows.len()).filter(|row| is_placeholder(column, *row) && rows.is_valid(*row)).collect(),
    }
}

fn is_placeholder(column: &ArrayRef, row: usize) -> bool {
    let is_only_placeholder = |values: &ArrayRef| values.len() == 1 && is_placeholder(values, 0);
    match column.data_type() {
        _ if column.is_null(row) => false,
        DataType::Utf8 => TEXTS.contains(&column.as_string::<i32>().value(row)),
        kind if is_variant(kind) => {
            column.as_struct().column(0).as_string::<i32>().value(row).trim_matches('"') == PLACEHOLDER
        }
        DataType::Binary => column.as_binary::<i32>().value(row) == PLACEHOLDER.as_bytes(),
        DataType::Map(..) => is_only_placeholder(column.as_map().value(row).column(0)),
        DataType::List(_) => {
            let elements = column.as_list::<i32>().value(row);
            is_only_placeholder(&elements) || has_placeholder_bytes(&elements)
        }
        _ => false,
    }
}

/// An array of numbers has an element for each byte of the placeholder.
fn has_placeholder_bytes(elements: &ArrayRef) -> bool {
    let bytes = PLACEHOLDER.bytes().map(|byte| Some(i64::from(byte)));
    elements.len() == PLACEHOLDER.len()
        && cast(elements, &DataType::Int64).is_ok_and(|numbers| numbers.as_primitive::<Int64Type>().iter().eq(bytes))
}
