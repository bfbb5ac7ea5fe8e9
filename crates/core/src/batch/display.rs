//! Values as short texts for people.

use super::variant::variants_as_json;
use super::{Batch, from_arrow};
use crate::error::Result;
use arrow::array::Array;
use arrow::util::display::{ArrayFormatter, FormatOptions};

/// Number of characters after which a value is cut.
pub const CHARACTERS_MAX: usize = 1000;

/// `text`, cut after [`CHARACTERS_MAX`] characters with an ellipsis.
pub fn shortened(text: &str) -> String {
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The values in the first `columns` columns of row `row`, [shortened]; none for NULL.
pub fn values_of(rows: &Batch, row: usize, columns: usize) -> Result<Vec<Option<String>>> {
    let options = FormatOptions::new().with_null("NULL");
    let value = |column: &dyn Array| match column.slice(row, 1).logical_null_count() {
        0 => {
            Ok(Some(shortened(&ArrayFormatter::try_new(column, &options).map_err(from_arrow)?.value(row).to_string())))
        }
        _ => Ok(None),
    };
    rows.columns().iter().take(columns).map(|column| value(variants_as_json(column).as_ref())).collect()
}
