//! Rows as JSON, for the API: a list for each row, with the values that `print.format` = `json` shows.

use arrow::datatypes::{Field, Schema};
use highwater_core::batch::Batch;
use highwater_core::batch::changes::weights;
use highwater_core::error::Result;
use highwater_format::json::objects_of;
use highwater_plan::type_name;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A column of a view or an answer
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Column {
    /// Name of the column
    pub name: String,
    /// SQL type of the column
    #[serde(rename = "type")]
    pub data_type: String,
}

/// The columns of `schema`, without a weight.
pub fn columns_of(schema: &Schema) -> Vec<Column> {
    let fields = schema.fields().iter().filter(|field| field.name() != highwater_core::batch::WEIGHT);
    let column =
        |field: &std::sync::Arc<Field>| Column { name: field.name().clone(), data_type: type_name(field.data_type()) };
    fields.map(column).collect()
}

/// The rows of a batch as the text of a JSON list of lists. With `changes` the last column is a weight and is left out.
pub fn rows_json(rows: &Batch, changes: bool) -> Result<String> {
    Ok(format!("[{}]", row_texts(rows, changes)?.join(",")))
}

/// Each row as the text of a JSON list; `changes` as in [`rows_json`].
pub fn row_texts(rows: &Batch, changes: bool) -> Result<Vec<String>> {
    let width = rows.num_columns() - usize::from(changes);
    let mut lines = vec![String::new(); rows.num_rows()];
    for column in 0..width {
        // the values are taken as they are written: a decimal or a large number would not survive a parser
        let one = rows.project(&[column]).map_err(highwater_core::batch::from_arrow)?;
        for (line, object) in lines.iter_mut().zip(objects_of(&one)?) {
            line.push_str(if column == 0 { "" } else { "," });
            line.push_str(only_value(&object));
        }
    }
    Ok(lines.iter().map(|line| format!("[{line}]")).collect())
}

/// For each row of a changelog, 1 for an insertion and -1 for a retraction.
pub fn diff_of(changes: &Batch) -> Vec<i64> {
    weights(changes).to_vec()
}

/// The value in an object with one field.
fn only_value(object: &str) -> &str {
    let mut escaped = false;
    let mut quotes = object.char_indices().filter(|(_, character)| {
        let quote = *character == '"' && !escaped;
        escaped = *character == '\\' && !escaped;
        quote
    });
    let end = quotes.nth(1).map_or(0, |(end, _)| end);
    object[end..].strip_prefix("\":").and_then(|value| value.strip_suffix('}')).unwrap_or("null")
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{ArrayRef, Decimal128Array, Int64Array, StringArray};
    use std::sync::Arc;

    #[test]
    fn rows_are_lists_of_exact_values() {
        let decimals = Decimal128Array::from(vec![Some(12_345_678_901_234_567_890_123_i128), None]);
        let columns: [(&str, ArrayRef); 3] = [
            ("a \"b\\", Arc::new(Int64Array::from(vec![Some(i64::MAX), None]))),
            ("text", Arc::new(StringArray::from(vec![Some("\"x\": {}"), Some("")]))),
            ("price", Arc::new(decimals.with_precision_and_scale(38, 2).unwrap())),
        ];
        let rows = Batch::try_from_iter(columns).unwrap();
        let text = "[[9223372036854775807,\"\\\"x\\\": {}\",123456789012345678901.23],[null,\"\",null]]";
        assert_eq!(rows_json(&rows, false).unwrap(), text);
        assert_eq!(rows_json(&rows.slice(0, 0), false).unwrap(), "[]");
        assert_eq!(rows_json(&rows.slice(1, 1), true).unwrap(), "[[null,\"\"]]");
        assert_eq!(columns_of(&rows.schema())[0], Column { name: "a \"b\\".into(), data_type: "BIGINT".into() });
    }
}
