//! Follows keys through projections, which may drop a column or copy it several times.

use crate::{Stage, Transform};

/// Alternative keys. Each part of a key is the list of columns that hold it, any of which will do.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CopiedKeys(pub Vec<Vec<Vec<usize>>>);

impl CopiedKeys {
    /// `keys`, each of whose parts is in one column.
    pub fn new(keys: impl IntoIterator<Item = Vec<usize>>) -> Self {
        CopiedKeys(keys.into_iter().map(|key| key.into_iter().map(|column| vec![column]).collect()).collect())
    }

    /// True if `columns` hold all parts of one of the keys.
    pub fn any_within(&self, columns: &[usize]) -> bool {
        self.0.iter().any(|key| key.iter().all(|copies| copies.iter().any(|copy| columns.contains(copy))))
    }

    /// The same keys in the output of `stages`.
    pub fn after(&self, stages: &[Stage]) -> Self {
        let mut keys = self.clone();
        for stage in stages {
            for copies in keys.0.iter_mut().flatten() {
                let is_copy = |column: &usize| copied_from(stage, *column).is_some_and(|from| copies.contains(&from));
                *copies = (0..stage.schema.fields().len()).filter(is_copy).collect();
            }
        }
        keys
    }
}

/// The input column that `stage` passes on as `column`, unchanged or normalised.
fn copied_from(stage: &Stage, column: usize) -> Option<usize> {
    match &stage.transform {
        Transform::Project(values) => values.get(column).and_then(|value| value.as_column().or(value.as_normalized())),
        Transform::Unnest { column: list, numbered }
            if *list == column || (*numbered && column + 1 == stage.schema.fields().len()) =>
        {
            None
        }
        Transform::Filter(_) | Transform::Unnest { .. } | Transform::AssignWindows { .. } => Some(column),
    }
}
