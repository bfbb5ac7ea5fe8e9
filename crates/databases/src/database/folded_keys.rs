//! Finds the texts that a database may take for one key: by a collation, as `citext`, or as two spellings of a UUID.

use arrow::array::{ArrayRef, AsArray, StringBuilder};
use arrow::datatypes::Schema;
use highwater_connector::Partitioner;
use highwater_connector::chunks::newest;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::Result;
use std::sync::Arc;
use unicode_normalization::UnicodeNormalization;

/// The columns of a PRIMARY KEY that has a text.
pub(super) struct FoldedKeys(Vec<usize>);

impl FoldedKeys {
    pub(super) fn of(schema: &Schema, key: &[usize]) -> Option<Self> {
        let has_text = key.iter().any(|column| schema.field(*column).data_type().is_string());
        has_text.then(|| FoldedKeys(key.to_vec()))
    }

    /// The number of keys in `rows` that differ after folding.
    pub(super) fn count_in(&self, rows: &Batch) -> Result<usize> {
        let keys = Batch::try_from_iter(self.partition_keys(rows).into_iter().map(|column| ("", column)));
        Ok(newest(&keys.map_err(from_arrow)?, &Vec::from_iter(0..self.0.len()))?.len())
    }
}

impl Partitioner for FoldedKeys {
    fn partition_keys(&self, rows: &Batch) -> Vec<ArrayRef> {
        let fold = |column: &ArrayRef| match (column.as_string_opt::<i32>(), column.as_string_view_opt()) {
            (Some(texts), _) => fold_all(texts.iter()),
            (_, Some(texts)) => fold_all(texts.iter()),
            _ => Arc::clone(column),
        };
        self.0.iter().map(|column| fold(rows.column(*column))).collect()
    }
}

/// The letters and digits of each text, in upper case and without accents.
fn fold_all<'a>(texts: impl Iterator<Item = Option<&'a str>>) -> ArrayRef {
    let mut all = StringBuilder::new();
    let mut folded = String::new();
    for text in texts.map(Option::unwrap_or_default) {
        folded.clear();
        if text.is_ascii() {
            folded.extend(text.chars().filter(char::is_ascii_alphanumeric));
            folded.make_ascii_uppercase();
        } else {
            folded.extend(text.nfkd().flat_map(char::to_uppercase).filter(|letter| letter.is_alphanumeric()));
        }
        all.append_value(&folded);
    }
    Arc::new(all.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_accents_blanks_and_punctuation_do_not_count() {
        let folded = fold_all(["zoe ", "Zoë", "Straße", "{0a-1b}", "Юля"].into_iter().map(Some));
        let folded: Vec<&str> = folded.as_string::<i32>().iter().flatten().collect();
        assert_eq!(folded, ["ZOE", "ZOE", "STRASSE", "0A1B", "ЮЛЯ"]);
    }
}
