//! Records on their way into a table, each with its place in a checkpoint.

use super::connection::{Definition, Violation};
use super::folded_keys::FoldedKeys;
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, StringArray, new_null_array};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::FieldRef;
use highwater_connector::chunks::{deletions, newest};
use highwater_connector::column_lists::{column_list, fills, lists_of, rounds, take_lists};
use highwater_core::batch::{Batch, WEIGHT, batch_of, from_arrow, take_rows};
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use std::collections::BTreeMap;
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

/// Rows, each with its origin. With a key, a further column says which are deleted: those of weight -1.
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

    /// The chunks in which the records are written, in order. There are several if different INSERTs fill the columns of one key.
    pub fn into_chunks(self, table: &Definition) -> Result<Vec<Records>> {
        let Some(rounds) = rounds(&self.rows, &table.key)? else { return Ok(vec![self.keep_newest(table)?]) };
        rounds
            .into_iter()
            .map(|round| self.take(round.into_iter().map(|row| row as usize))?.keep_newest(table))
            .collect()
    }

    /// The records of each column list.
    pub fn split_by_list(self) -> Result<Vec<Records>> {
        let Some(lists) = lists_of(&self.rows) else { return Ok(vec![self]) };
        let mut by_list = BTreeMap::<&str, Vec<usize>>::new();
        (0..self.count()).for_each(|row| by_list.entry(lists.value(row)).or_default().push(row));
        if by_list.len() == 1 {
            return Ok(vec![self]);
        }
        by_list.into_values().map(|rows| self.take(rows.into_iter())).collect()
    }

    /// Removes what `newer` records replace. `successors` has for each record the index of the newer one with its key, if there is one.
    /// A record stays with the columns that only it fills.
    pub fn without_replaced(
        &self,
        newer: &Records,
        successors: &[Option<usize>],
        table: &Definition,
    ) -> Result<Records> {
        let Some((lists, newer_lists)) = lists_of(&self.rows).zip(lists_of(&newer.rows)) else {
            return self.filter(|row| successors[row].is_none());
        };
        let width = table.schema.fields().len();
        let is_deletion = deletions(&self.rows, width);
        let is_newer_deletion = deletions(&newer.rows, width);
        let remaining_list = |(row, successor): (usize, &Option<usize>)| {
            let Some(successor) = *successor else { return Some(lists.value(row).to_owned()) };
            let remains = |column| fills(lists.value(row), column) && !fills(newer_lists.value(successor), column);
            let stays = !is_deletion(row) && !is_newer_deletion(successor) && (0..width).any(remains);
            stays.then(|| column_list((0..width).map(|column| remains(column) || table.key.contains(&column))))
        };
        let remaining = StringArray::from_iter(successors.iter().enumerate().map(remaining_list));

        let mut columns = self.rows.columns().to_vec();
        columns.pop();
        columns.push(Arc::new(remaining.clone()));
        let rows = batch_of(self.rows.schema(), columns, self.count())?;
        Records { rows, origins: self.origins.clone() }.filter(|row| remaining.is_valid(row))
    }

    /// The last record of each key of `table`, sorted by key.
    fn keep_newest(self, table: &Definition) -> Result<Records> {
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
    let mut staged = staged.clone();
    let lists = take_lists(&mut staged);
    let has_lists = !table.column_lists.is_empty();
    let fields = table.records.fields();
    let fields = &fields[..fields.len() - usize::from(has_lists)];
    // A table that a person maintains has had its columns renamed if their number is the same.
    let is_by_position = table.creation().is_none() && !refuses_renames && fields.len() == staged.num_columns();
    let has_lost_column = || staged.schema_ref().fields().iter().any(|old| table.records.index_of(old.name()).is_err());
    let source = |(index, field): (usize, &FieldRef)| {
        if is_by_position { Some(index) } else { staged.schema_ref().fields().find(field.name()).map(|(old, _)| old) }
    };
    let sources = Vec::from_iter(fields.iter().enumerate().map(source));
    let column = |(field, source): (&FieldRef, &Option<usize>)| {
        let changed = || Error::data(format!("column \"{}\" has changed since the row was staged", field.name()));
        match source.map(|source| staged.column(source)) {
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
    let mut columns = fields.iter().zip(&sources).map(column).collect::<Result<Vec<_>>>()?;
    columns.extend(has_lists.then(|| conform_lists(&staged, lists, &sources[..table.schema.fields().len()], table)));
    batch_of(Arc::clone(&table.records), columns, staged.num_rows())
}

/// The column lists of `staged` records for the present columns of `table`, which they have at the indexes `sources`. Records without
/// `lists`, such as those of 0.5.0, have NULL for an omitted column.
fn conform_lists(staged: &Batch, lists: Option<ArrayRef>, sources: &[Option<usize>], table: &Definition) -> ArrayRef {
    let is_unmoved = sources.iter().enumerate().all(|(column, source)| *source == Some(column));
    if let Some(lists) = lists.as_ref().filter(|_| is_unmoved) {
        return Arc::clone(lists);
    }
    let is_filled = |row: usize, column: usize, source: usize| match &lists {
        Some(lists) => fills(lists.as_string::<i32>().value(row), source),
        None => staged.column(source).is_valid(row) || table.column_lists.iter().all(|list| fills(list, column)),
    };
    let list = |row: usize| {
        column_list(
            (0..sources.len()).map(|column| sources[column].is_some_and(|source| is_filled(row, column, source))),
        )
    };
    Arc::new(StringArray::from_iter_values((0..staged.num_rows()).map(list)))
}
