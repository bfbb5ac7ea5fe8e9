//! Records on their way into a table, each with its place in a checkpoint.

use super::connection::{Definition, Violation};
use super::folded_keys::FoldedKeys;
use arrow::array::{ArrayRef, Int64Array, new_null_array};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::FieldRef;
use highwater_connector::chunks::newest;
use highwater_core::batch::{Batch, WEIGHT, batch_of, from_arrow, take_rows};
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use std::sync::Arc;
use std::time::Duration;

/// A record's place in its checkpoint, and how long its key has waited.
#[derive(Clone, Copy, Default)]
pub(super) struct Origin {
    pub epoch: Epoch,
    pub shard: usize,
    pub number: u64,
    pub since: Duration,
    pub attempts: u32,
    pub violation: Option<Violation>,
}

/// Rows, each with its origin. With a key, a last column says which are deleted: those of weight -1.
#[derive(Clone)]
pub(super) struct Records {
    pub rows: Batch,
    pub origins: Vec<Origin>,
}

impl Records {
    /// `rows`, numbered from `first` on.
    pub fn new(rows: Batch, first: Origin) -> Self {
        let origins = (first.number..).take(rows.num_rows()).map(|number| Origin { number, ..first }).collect();
        Records { rows, origins }
    }

    /// Joins `parts`, of which there is at least one.
    pub fn concat(parts: &[Records]) -> Result<Records> {
        let rows =
            concat_batches(parts[0].rows.schema_ref(), parts.iter().map(|part| &part.rows)).map_err(from_arrow)?;
        Ok(Records { rows, origins: parts.iter().flat_map(|part| &part.origins).copied().collect() })
    }

    pub fn count(&self) -> usize {
        self.origins.len()
    }

    pub fn take(&self, indexes: impl Iterator<Item = usize>) -> Result<Records> {
        let (indexes, origins): (Vec<u32>, _) = indexes.map(|row| (row as u32, self.origins[row])).unzip();
        Ok(Records { rows: take_rows(&self.rows, indexes)?, origins })
    }

    pub fn filter(&self, keep: impl Fn(usize) -> bool) -> Result<Records> {
        self.take((0..self.count()).filter(|row| keep(*row)))
    }

    pub fn slice(&self, start: usize, end: usize) -> Records {
        Records { rows: self.rows.slice(start, end - start), origins: self.origins[start..end].to_vec() }
    }

    /// The last record of each key of `table`, sorted by key.
    pub fn keep_newest(self, table: &Definition) -> Result<Records> {
        if table.key.is_empty() {
            return Ok(self);
        }
        let mut order = newest(&self.rows, &table.key)?;
        if let Some(folded) = FoldedKeys::of(&table.schema, &table.key)
            && folded.count_in(&self.rows)? < order.len()
        {
            // of two spellings of a key, the one that came last has to be written last
            order.sort_unstable();
        }
        self.take(order.into_iter().map(|row| row as usize))
    }
}

/// Gives `staged` records, which an earlier definition may have made, the present columns of `table`. New columns are NULL.
///
/// # Errors
/// If a value would change in its new type. With `refuses_renames`, also if one column is gone and another is new.
pub(super) fn conform(staged: &Batch, table: &Definition, refuses_renames: bool) -> Result<Batch> {
    let fields = table.records.fields();
    // A table that a person maintains has had its columns renamed if their number is the same.
    let is_by_position = table.creation().is_none() && !refuses_renames && fields.len() == staged.num_columns();
    let has_lost_column = || staged.schema_ref().fields().iter().any(|old| fields.find(old.name()).is_none());
    let column = |(index, field): (usize, &FieldRef)| {
        let changed = || Error::data(format!("column \"{}\" has changed since the row was staged", field.name()));
        let values = if is_by_position { Some(staged.column(index)) } else { staged.column_by_name(field.name()) };
        match values {
            None if field.name() == WEIGHT => Ok(Arc::new(Int64Array::from_value(1, staged.num_rows())) as ArrayRef),
            None if refuses_renames && has_lost_column() => Err(changed()),
            None => Ok(new_null_array(field.data_type(), staged.num_rows())),
            Some(values) if values.data_type() == field.data_type() => Ok(Arc::clone(values)),
            Some(values) => {
                let converted = cast(values, field.data_type()).ok();
                let exact = converted.filter(|new| cast(new, values.data_type()).is_ok_and(|back| &back == values));
                exact.ok_or_else(changed)
            }
        }
    };
    let columns = fields.iter().enumerate().map(column).collect::<Result<_>>()?;
    batch_of(Arc::clone(&table.records), columns, staged.num_rows())
}
