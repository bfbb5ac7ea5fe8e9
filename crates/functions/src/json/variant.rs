//! `PARSE_JSON`, and subscripts of a `VARIANT`.

use crate::arguments::{by_row, coerce_arguments};
use crate::cast::flink_text::java_text;
use crate::json_text::is_valid;
use crate::json_text::variants::{NO_JSON, item, normalized};
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::datatypes::DataType;
use datafusion_common::{Result, exec_datafusion_err};
use datafusion_expr::Expr;
use highwater_core::batch::opaque::Opaque::Variant;

/// The name of the function that [`subscript`] calls.
pub const SUBSCRIPT: &str = "json_subscript";

pub(super) fn all() -> [Rowwise; 2] {
    [
        Rowwise::new(
            "parse_json",
            |given| types("parse_json", given),
            |columns, _| Ok(Variant.wrap(parsed(columns).map(Option::transpose).collect::<Result<StringArray>>()?)),
        )
        .documented(
            "PARSE_JSON(json [, allow_duplicate_keys])",
            "Returns a JSON text as a VARIANT.",
            "JSON_STRING(PARSE_JSON('[1, 2.50]')) -- [1,2.5]",
        ),
        Rowwise::new(
            "try_parse_json",
            |given| types("try_parse_json", given),
            |columns, _| Ok(Variant.wrap(parsed(columns).map(|value| value?.ok()).collect::<StringArray>())),
        )
        .partial()
        .documented(
            "TRY_PARSE_JSON(json [, allow_duplicate_keys])",
            "Returns a JSON text as a VARIANT, and NULL for any other text.",
            "TRY_PARSE_JSON('[1,') -- NULL",
        ),
    ]
}

fn types(function: &str, given: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    coerce_arguments(function, given, &[DataType::Utf8, DataType::Boolean], 1, Variant.data_type())
}

fn parsed(columns: &[ArrayRef]) -> impl Iterator<Item = Option<Result<String>>> {
    let (texts, duplicates) = (columns[0].as_string::<i32>(), columns.get(1).map(AsArray::as_boolean));
    by_row(columns, move |row| {
        let (text, duplicates) = (texts.value(row), duplicates.is_some_and(|allowed| allowed.value(row)));
        let value = if is_valid(text) { normalized(text.trim(), duplicates, flink_number, 0) } else { Err(NO_JSON) };
        Some(value.map_err(|reason| {
            exec_datafusion_err!("PARSE_JSON of '{text:.100}': {reason}; TRY_PARSE_JSON gives NULL for such texts")
        }))
    })
}

/// As in Flink, a number with an exponent is a DOUBLE. Others are exact, and lose zeros at the end of their fraction.
fn flink_number(text: &str) -> Option<String> {
    if text.contains(['e', 'E']) {
        return text.parse::<f64>().ok().filter(|number| number.is_finite()).map(java_text);
    }
    let exact = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text };
    Some(if exact == "-0" { "0" } else { exact }.to_owned())
}

/// The call for `variant[key]`, where the key is a string or a position from 1.
pub fn subscript(variant: Expr, key: Expr) -> Expr {
    let types = |given: &[DataType]| match &given[1] {
        key if key.is_string() => Ok((vec![given[0].clone(), DataType::Utf8], Variant.data_type())),
        key if key.is_integer() || key.is_null() => Ok((vec![given[0].clone(), DataType::Int64], Variant.data_type())),
        _ => type_mismatch(SUBSCRIPT, given),
    };
    Rowwise::new(SUBSCRIPT, types, |columns, _| item(&columns[0], &columns[1]))
        .partial()
        .planned()
        .call(vec![variant, key])
}
