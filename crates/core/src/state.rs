//! State of operators, as rows: a state is the sum of its deltas.
//!
//! A [`Delta`] holds the changes of an operator's state since the delta before, or since its beginning. An operator without state that is
//! given all deltas in order has the same state again. Given only the rows whose key groups a worker owns, it has that worker's share. No
//! table records which worker wrote it.

pub mod dirty;
pub mod records;
pub mod segments;

use crate::batch::keys::{KEY_GROUPS, hash_rows};
use crate::batch::{Batch, batch_of, from_arrow, take_rows};
use crate::error::{Error, Result};
use crate::time::Micros;
use arrow::array::{ArrayRef, new_null_array};
use arrow::compute::concat_batches;
use arrow::datatypes::{Field, FieldRef, Schema, SchemaRef};
use std::ops::Range;
use std::sync::Arc;

/// State rows of one kind. The name identifies their meaning to the operator, such as an insertion or a removal.
#[derive(Debug, Clone)]
pub struct Table {
    /// Name of this kind of rows: letters, digits and `_`, the same in every version that can read it.
    pub name: String,
    /// The rows.
    pub rows: Batch,
    /// Key columns, in the order in which the edge into the step routes by them. If empty, all rows are in key group 0.
    pub keys: Vec<usize>,
    /// Expiry of the rows: they have no meaning once the watermark of their step has come this far. None: never.
    pub until: Option<Micros>,
}

/// Changes of an operator's state over some epochs. Its tables are restored in their order here.
pub type Delta = Vec<Table>;

impl Table {
    /// A table of `rows`, partitioned by the columns `keys`.
    pub fn new(name: &str, rows: Batch, keys: Vec<usize>) -> Self {
        Table { name: name.to_owned(), rows, keys, until: None }
    }

    /// A table of the rows of `batches`, which have the columns of `schema`. None if there are no rows.
    pub fn of_batches(name: &str, schema: &SchemaRef, batches: &[Batch], keys: Vec<usize>) -> Result<Option<Self>> {
        if batches.iter().all(|batch| batch.num_rows() == 0) {
            return Ok(None);
        }
        let rows = concat_batches(schema, batches).map_err(from_arrow)?;
        Ok(Some(Table::new(name, rows, keys)))
    }

    /// The rows, if this is the table `name` with the columns of `schema`.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::error::ErrorKind::Invalid) if it is not: another definition, or another version, has written it.
    pub fn into_rows(self, name: &str, schema: &SchemaRef) -> Result<Batch> {
        let types = |schema: &SchemaRef| {
            schema.fields().iter().map(|f| f.data_type().to_string()).collect::<Vec<_>>().join(", ")
        };
        if self.name != name || types(&self.rows.schema()) != types(schema) {
            let advice = "restore it with the definition and the version of Highwater that wrote it";
            let found = format!("table \"{}\" with columns [{}]", self.name, types(&self.rows.schema()));
            let wanted = format!("table \"{name}\" with columns [{}]", types(schema));
            return Err(Error::invalid(format!("the saved state has {found}, not {wanted}")).help(advice));
        }
        let rows = self.rows.num_rows();
        batch_of(Arc::clone(schema), self.rows.columns().to_vec(), rows)
    }

    /// As [`Table::into_rows`], but with columns found by name: those of `schema` that are missing are NULL, and others are left out.
    ///
    /// # Errors
    /// As [`Table::into_rows`], for a column of another type.
    pub fn into_named_rows(self, name: &str, schema: &SchemaRef) -> Result<Batch> {
        let rows = self.rows.num_rows();
        let column = |field: &FieldRef| match self.rows.column_by_name(field.name()) {
            Some(column) => (field.as_ref().clone().with_data_type(column.data_type().clone()), Arc::clone(column)),
            None => (field.as_ref().clone(), new_null_array(field.data_type(), rows)),
        };
        let (fields, columns): (Vec<Field>, Vec<ArrayRef>) = schema.fields().iter().map(column).unzip();
        Table { rows: batch_of(Arc::new(Schema::new(fields)), columns, rows)?, ..self }.into_rows(name, schema)
    }

    /// The rows whose key groups lie in `groups`, in order.
    pub fn share(&self, groups: &Range<usize>) -> Result<Table> {
        if *groups == (0..KEY_GROUPS) {
            return Ok(self.clone());
        }
        if let Some(wrong) = self.keys.iter().find(|key| **key >= self.rows.num_columns()) {
            return Err(Error::internal(format!("table \"{}\" has no key column {wrong}", self.name)));
        }
        let hashes = hash_rows(&self.rows, &self.keys)?;
        let own = |hash: &u64| groups.contains(&((hash % KEY_GROUPS as u64) as usize));
        if hashes.iter().all(own) {
            return Ok(self.clone());
        }
        let rows = (0..hashes.len() as u32).filter(|row| own(&hashes[*row as usize])).collect();
        Ok(Table { rows: take_rows(&self.rows, rows)?, ..self.clone() })
    }
}

/// The key groups that `worker` of `workers` owns.
pub fn groups_of(worker: usize, workers: usize) -> Range<usize> {
    // the least group whose owner is at least `worker`, as `batch::keys::owner` assigns them
    let first = |worker: usize| (worker * KEY_GROUPS).div_ceil(workers);
    first(worker)..first(worker + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::keys::owner;
    use arrow::array::{AsArray, Int64Array};
    use arrow::datatypes::Int64Type;
    use std::sync::Arc;

    #[test]
    fn key_groups_are_complete_and_match_routing() {
        for workers in [1, 2, 3, 5, 7, 64, 1000] {
            let mut next = 0;
            for worker in 0..workers {
                let groups = groups_of(worker, workers);
                assert_eq!(groups.start, next);
                next = groups.end;
                assert!(groups.clone().all(|group| owner(group as u64, workers) == worker));
            }
            assert_eq!(next, KEY_GROUPS);
        }
    }

    #[test]
    fn state_with_another_schema_is_rejected() {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..3));
        let table = Table::new("rows", Batch::try_from_iter([("n", numbers)]).unwrap(), vec![0]);
        let schema = table.rows.schema();
        assert_eq!(table.clone().into_rows("rows", &schema).unwrap().num_rows(), 3);
        for (name, schema) in [("open", schema), ("rows", Arc::new(arrow::datatypes::Schema::empty()))] {
            let error = table.clone().into_rows(name, &schema).unwrap_err().to_string();
            assert!(error.contains("has table \"rows\" with columns [Int64], not table"), "{error}");
        }
    }

    #[test]
    fn every_row_is_in_the_share_of_one_worker() {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..1000));
        let table = Table::new("rows", Batch::try_from_iter([("n", numbers)]).unwrap(), vec![0]);
        for workers in [1, 3] {
            let mut all: Vec<i64> = Vec::new();
            for worker in 0..workers {
                let share = table.share(&groups_of(worker, workers)).unwrap();
                all.extend(share.rows.column(0).as_primitive::<Int64Type>().values());
            }
            all.sort_unstable();
            assert_eq!(all, (0..1000).collect::<Vec<_>>());
        }
    }
}
