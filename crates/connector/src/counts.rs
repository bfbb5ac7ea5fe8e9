//! Tells the counts in the target of `CREATE TABLE … AS` from data of type BIGINT UNSIGNED.
//!
//! `row_number`, `cardinality` and the like return that type, but their values fit a BIGINT. So a target without unsigned types needs no
//! DECIMAL for them. The mark is metadata of a [`Table`]'s field, which plans do not keep.

use crate::Table;
use arrow::datatypes::{DataType, Field};
use highwater_format::declared::parts;

const COUNT_KEY: &str = "highwater.count";

/// Marks the BIGINT UNSIGNED `columns` of a query as counts, which fit a BIGINT. Marks none if one of the input `tables` has that type.
pub fn mark_counts<'a>(columns: &mut [Field], mut tables: impl Iterator<Item = &'a Table>) {
    let has_data = |table: &Table| table.schema.fields().iter().any(|field| has_unsigned(field) && !is_count(field));
    if !columns.iter().any(has_unsigned) || tables.any(has_data) {
        return;
    }
    for column in columns.iter_mut().filter(|column| has_unsigned(column)) {
        column.metadata_mut().insert(COUNT_KEY.to_owned(), String::new());
    }
}

/// True for a column that [`mark_counts`] has marked.
pub fn is_count(column: &Field) -> bool {
    column.metadata().contains_key(COUNT_KEY)
}

fn has_unsigned(field: &Field) -> bool {
    *field.data_type() == DataType::UInt64 || parts(field.data_type()).into_iter().any(|part| has_unsigned(part))
}
