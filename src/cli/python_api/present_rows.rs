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
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

type Encoded = Box<[u8]>;

/// A multiset of rows. They are compared in their normal form, which has one zero, one NaN, and maps in the order of their keys.
pub struct PresentRows {
    /// The columns of the table.
    table: SchemaRef,
    /// Those that are compared, all nullable: a frame may leave out the ones that no query reads.
    columns: SchemaRef,
    coder: Coder,
    /// By normal form: the forms in which rows were fed, each with their number, since a retraction has to have their very bits.
    rows: HashMap<Encoded, Vec<(Encoded, usize)>>,
}

impl PresentRows {
    /// No rows of `table`. Its metadata columns are compared only if one `is_read`.
    pub fn new(table: &Table, is_read: impl Fn(&str) -> bool) -> Result<Self> {
        let fields = table.schema.fields().iter().enumerate();
        let compared = fields.filter(|(column, field)| !table.metadata.contains_key(column) || is_read(field.name()));
        let nullable: Fields = compared.map(|(_, field)| Field::clone(field).with_nullable(true)).collect();
        let columns = Arc::new(Schema::new(nullable));
        let coder = Coder::new(&columns, (0..columns.fields().len()).collect())?;
        Ok(PresentRows { table: Arc::clone(&table.schema), columns, coder, rows: HashMap::new() })
    }

    /// Adds the rows of `frame`.
    pub fn add(&mut self, frame: &Batch) -> Result<()> {
        for (normal, as_fed) in self.encoded(frame)? {
            let forms = self.rows.entry(normal).or_default();
            match forms.iter_mut().find(|(form, _)| *form == as_fed) {
                Some((_, count)) => *count += 1,
                None => forms.push((as_fed, 1)),
            }
        }
        Ok(())
    }

    /// Removes the rows of `frame`, and returns them as they were fed. After an error nothing has changed.
    pub fn remove(&mut self, frame: &Batch) -> Result<Batch> {
        let given = self.encoded(frame)?;
        let mut counts: HashMap<&Encoded, usize> = HashMap::new();
        for (number, (normal, _)) in given.iter().enumerate() {
            let count = counts.entry(normal).or_default();
            *count += 1;
            if self.rows.get(normal).is_none_or(|forms| forms.iter().map(|(_, fed)| fed).sum::<usize>() < *count) {
                return Err(Error::data(format!(
                    "row {number} of the frame cannot be deleted: the table has no such row"
                ))
                .help("give all columns as they were fed, or declare a PRIMARY KEY and delete by that"));
            }
        }
        let mut removed = Vec::new();
        for (normal, as_given) in given {
            let Entry::Occupied(mut entry) = self.rows.entry(normal) else { continue };
            let forms = entry.get_mut();
            let place = forms.iter().position(|(form, _)| *form == as_given).unwrap_or(0);
            removed.push(forms[place].0.clone());
            forms[place].1 -= 1;
            forms.retain(|(_, count)| *count > 0);
            if forms.is_empty() {
                entry.remove();
            }
        }
        let columns = self.coder.decode(removed.iter().map(|row| &**row))?;
        batch_of(Arc::clone(&self.columns), with_types(&columns, &self.columns)?, removed.len())
    }

    /// Each row of `frame` in its normal form, and as it is.
    fn encoded(&self, frame: &Batch) -> Result<Vec<(Encoded, Encoded)>> {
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
