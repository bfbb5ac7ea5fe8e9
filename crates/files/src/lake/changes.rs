//! Derives the changes of a commit from the data files before and after it.
//!
//! A row is identified by its file and position. So a file that a writer has rewritten retracts and adds its unchanged rows, too, and they
//! cancel out within the epoch.

use arrow::array::{ArrayRef, StructArray, new_null_array};
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::Result;
use std::collections::HashMap;
use std::sync::Arc;

/// A file that may have rows on only one side of a commit.
pub struct ChangedFile<'a, F> {
    /// The file with its deletes on the side that has the rows.
    pub file: &'a F,
    /// The same file with its deletes on the other side, if it is there.
    pub other: Option<&'a F>,
    /// True if the rows are there before the commit.
    pub retracts: bool,
}

/// Pairs the files `before` and `after` a commit by their `path`. Retractions come first, so that the new row of a key is its last change.
pub fn changed_files<'a, F>(before: &'a [F], after: &'a [F], path: fn(&F) -> String) -> Vec<ChangedFile<'a, F>> {
    let side = |files: &'a [F], others: &'a [F], retracts: bool| {
        let others: HashMap<String, &F> = others.iter().map(|other| (path(other), other)).collect();
        files.iter().map(move |file| ChangedFile { file, other: others.get(&path(file)).copied(), retracts })
    };
    side(before, after, true).chain(side(after, before, false)).collect()
}

/// The form in which a split gives the rows that it reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Output {
    Rows,
    Insertions,
    Retractions,
}

impl Output {
    pub fn new(is_changelog: bool, retracts: bool) -> Output {
        match (is_changelog, retracts) {
            (false, _) => Output::Rows,
            (true, false) => Output::Insertions,
            (true, true) => Output::Retractions,
        }
    }

    pub fn apply(self, rows: Batch) -> Result<Batch> {
        if self == Output::Rows {
            return Ok(rows);
        }
        let schema = highwater_format::change::schema(rows.schema_ref());
        let (row, columns, count) = rows.into_parts();
        let present: ArrayRef =
            Arc::new(StructArray::try_new_with_length(row.fields().clone(), columns, None, count).map_err(from_arrow)?);
        let absent = new_null_array(present.data_type(), count);
        batch_of(schema, if self == Output::Retractions { vec![present, absent] } else { vec![absent, present] }, count)
    }
}
