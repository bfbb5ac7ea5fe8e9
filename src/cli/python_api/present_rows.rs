//! The rows of a fed change stream without a key, so that only those can be deleted. Any other deletion would make a count negative.

use arrow::array::{Array, ArrayRef, AsArray, UInt32Array, make_array};
use arrow::compute::take;
use arrow::datatypes::{Field, Fields, Schema, SchemaRef};
use highwater_connector::Table;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, from_arrow, with_types};
use highwater_core::error::{Error, Result};
use highwater_format::column_mapping::rows_of_frame;
use highwater_functions::numeric::floats::normalize;
use highwater_plan::expr::from_datafusion;
use std::collections::BTreeMap;
use std::sync::Arc;

/// An encoded row in its normal form, and as it was given.
type Forms = (Box<[u8]>, Box<[u8]>);

/// A multiset of rows. They are compared in their normal form, which has one zero, one NaN, and maps in the order of their keys.
pub struct PresentRows {
    /// The columns of the table.
    table: SchemaRef,
    /// Those that are compared, all nullable: a frame may leave out the ones that no query reads.
    columns: SchemaRef,
    coder: Coder,
    /// The number of rows for each normal form and form as fed. A retraction has to have the very bits of the latter.
    counts: BTreeMap<Forms, usize>,
}

impl PresentRows {
    /// No rows of `table`. Its metadata columns are compared only if one `is_read`.
    pub fn new(table: &Table, is_read: impl Fn(&str) -> bool) -> Result<Self> {
        let fields = table.schema.fields().iter().enumerate();
        let compared = fields.filter(|(column, field)| !table.metadata.contains_key(column) || is_read(field.name()));
        let nullable: Fields = compared.map(|(_, field)| Field::clone(field).with_nullable(true)).collect();
        let columns = Arc::new(Schema::new(nullable));
        let coder = Coder::new(&columns, (0..columns.fields().len()).collect())?;
        Ok(PresentRows { table: Arc::clone(&table.schema), columns, coder, counts: BTreeMap::new() })
    }

    /// Adds the rows of `frame`.
    pub fn add(&mut self, frame: &Batch) -> Result<()> {
        self.insert(self.encoded(frame)?);
        Ok(())
    }

    /// Removes the rows of `frame`, and returns them as they were fed. After an error nothing has changed.
    pub fn remove(&mut self, frame: &Batch) -> Result<Batch> {
        let mut removed = Vec::new();
        for (number, row) in self.encoded(frame)?.into_iter().enumerate() {
            let Some(fed) = self.take_equal(row) else {
                self.insert(removed);
                return Err(Error::data(format!(
                    "row {number} of the frame cannot be deleted: the table has no such row"
                ))
                .help("give all columns as they were fed, or declare a PRIMARY KEY and delete by that"));
            };
            removed.push(fed);
        }
        let columns = self.coder.decode(removed.iter().map(|(_, as_fed)| &**as_fed))?;
        batch_of(Arc::clone(&self.columns), with_types(&columns, &self.columns)?, removed.len())
    }

    fn insert(&mut self, rows: Vec<Forms>) {
        rows.into_iter().for_each(|row| *self.counts.entry(row).or_default() += 1);
    }

    /// Removes `row`, or else one with its normal form.
    fn take_equal(&mut self, row: Forms) -> Option<Forms> {
        let fed = match self.counts.contains_key(&row) {
            true => row,
            false => {
                let (next, _) = self.counts.range((row.0.clone(), Box::default())..).next()?;
                (next.0 == row.0).then(|| next.clone())?
            }
        };
        if let Some(count @ 2..) = self.counts.remove(&fed) {
            self.counts.insert(fed.clone(), count - 1);
        }
        Some(fed)
    }

    fn encoded(&self, frame: &Batch) -> Result<Vec<Forms>> {
        let rows = rows_of_frame(frame, &self.table, &self.columns)?;
        let normal =
            rows.columns().iter().map(|column| with_sorted_maps(&normalize(column, 1.0).map_err(from_datafusion)?));
        let normal = self.coder.encode_columns(&normal.collect::<Result<Vec<_>>>()?)?;
        let as_given = self.coder.encode_each(&rows)?.into_iter().enumerate();
        Ok(as_given.map(|(number, row)| (normal.row(number).into(), row)).collect())
    }
}

/// `values` with the entries of each map in them in the order of their keys.
fn with_sorted_maps(values: &ArrayRef) -> Result<ArrayRef> {
    if !values.data_type().is_nested() {
        return Ok(Arc::clone(values));
    }
    let data = values.to_data();
    let parts = data.child_data().iter().map(|part| with_sorted_maps(&make_array(part.clone())));
    let mut parts = parts.collect::<Result<Vec<_>>>()?;
    if let (Some(maps), [entries]) = (values.as_map_opt(), &mut parts[..]) {
        let entries_as_rows = Batch::from(entries.as_struct());
        let keys = Coder::new(entries_as_rows.schema_ref(), vec![0])?.encode(&entries_as_rows)?;
        let mut order: Vec<u32> = (0..entries.len() as u32).collect();
        for bounds in maps.offsets().windows(2) {
            order[bounds[0] as usize..bounds[1] as usize].sort_by_key(|entry| keys.row(*entry as usize));
        }
        *entries = take(entries, &UInt32Array::from(order), None).map_err(from_arrow)?;
    }
    let parts = parts.iter().map(|part| part.to_data()).collect();
    Ok(make_array(data.into_builder().child_data(parts).build().map_err(from_arrow)?))
}
