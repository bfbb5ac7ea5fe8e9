//! Tells from a file's partition and statistics that it has no needed row.

use super::log::DataFile;
use super::read::{TableColumns, parse_value, partition_value};
use crate::lake::pruning::Conditions;
use arrow::datatypes::{DataType, Field};
use highwater_format::ranges::{Bound, ValueSet};
use serde_json::Value;

/// A decimal with more digits may be rounded in JSON, by its writer or here.
const EXACT_DIGITS: u8 = 15;

/// True if no row of `file` meets all `conditions` on the `columns` of its table.
pub(super) fn excludes(columns: &TableColumns, conditions: &Conditions, file: &DataFile) -> bool {
    let text = file.stats.as_ref().filter(|_| !conditions.is_empty());
    let statistics: Value = text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    conditions.iter().any(|(index, needed)| {
        let field = &columns.physical[*index];
        let Some(text) = file.partition_values.get(field.name()) else {
            return needed.is_disjoint(&values_in(&statistics, field));
        };
        let value = partition_value(field, text.as_deref(), columns.zone).ok().and_then(|value| Bound::of(&value));
        value.is_some_and(|value| needed.is_disjoint(&ValueSet::only(value)))
    })
}

/// The values that `field` may have in a file with these `statistics`.
fn values_in(statistics: &Value, field: &Field) -> ValueSet {
    let nulls = statistics["nullCount"][field.name()].as_u64();
    if nulls.is_some() && nulls == statistics["numRecords"].as_u64() {
        return ValueSet::only(Bound::Null);
    }
    let [min, max] = ["minValues", "maxValues"].map(|side| &statistics[side][field.name()]);
    let max = match (field.data_type(), bound(max, field.data_type())) {
        // writers cut timestamps to milliseconds
        (DataType::Timestamp(..), Some(Bound::Number(micros))) => Some(Bound::Number(micros + 999)),
        // and strings to a prefix, to which some add a character that is not the greatest
        (DataType::Utf8, _) => {
            max.as_str().map(|text| Bound::after_prefix(text.trim_end_matches('\u{fffd}').as_bytes()))
        }
        (_, max) => max,
    };
    ValueSet::of_statistics(bound(min, field.data_type()), max, nulls != Some(0))
}

fn bound(value: &Value, data_type: &DataType) -> Option<Bound> {
    let text = match (value, data_type) {
        (_, DataType::Decimal128(precision, _)) if *precision > EXACT_DIGITS => return None,
        (Value::String(text), _) => text.clone(),
        (Value::Number(number), _) if data_type.is_numeric() => number.to_string(),
        _ => return None,
    };
    Bound::of(&parse_value(Some(&text), data_type).ok()?)
}
