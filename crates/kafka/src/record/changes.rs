//! METADATA columns of a table in a changelog format.
//!
//! Both rows of a change get the metadata of its record, so a retraction has other offsets and times than the row that it retracts. With a
//! PRIMARY KEY that does no harm: the key finds the row in state. Without one, only metadata that never differs can be read.

use super::Parts;
use crate::metadata::{CONSTANT, IN_VALUE, type_of};
use arrow::array::{Array, ArrayRef, AsArray, StructArray};
use arrow::datatypes::{Field, FieldRef};
use highwater_connector::metadata::{convert, differs_in_retractions};
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_format::BadRecord;
use highwater_format::change::OMITTED;
use highwater_format::debezium::metadata::MetadataReader;
use std::ops::Range;
use std::sync::Arc;

/// The METADATA columns that are read, in order.
#[derive(Default)]
pub(super) struct ChangeMetadata(Vec<Column>);

struct Column {
    /// Index among all columns that are read.
    place: usize,
    field: FieldRef,
    origin: Origin,
}

enum Origin {
    /// An index into the metadata of [`Parts`].
    Record(usize),
    Value(MetadataReader),
}

impl ChangeMetadata {
    /// Adds the column `field` at `place`, which has the metadata `name`.
    pub(super) fn add(&mut self, place: usize, field: &Field, name: &str, has_key: bool) -> Result<()> {
        if !has_key && !CONSTANT.contains(&name) {
            return Err(differs_in_retractions(field.name(), name));
        }
        let origin = match name.strip_prefix(IN_VALUE) {
            Some(in_value) => Origin::Value(MetadataReader::new(in_value, type_of(name))?),
            None => Origin::Record(self.0.iter().filter(|column| matches!(column.origin, Origin::Record(_))).count()),
        };
        self.0.push(Column { place, field: Arc::new(field.clone()), origin });
        Ok(())
    }

    /// Adds the columns to both rows of `changes`, which are those of the records in `range`.
    pub(super) fn add_to(&self, changes: Batch, parts: &Parts, range: Range<usize>) -> Result<Batch, BadRecord> {
        if self.0.is_empty() {
            return Ok(changes);
        }
        let read = |column: &Column| {
            let values = match &column.origin {
                Origin::Record(index) => parts.metadata[*index].slice(range.start, range.len()),
                Origin::Value(reader) => reader.read(&parts.values.slice(range.start, range.len()))?,
            };
            convert(&values, column.field.data_type())
        };
        let metadata = self.0.iter().map(read).collect::<Result<Vec<_>, _>>()?;
        let side = |name: &'static str, side: usize| -> Result<_, BadRecord> {
            Ok((name, self.add_to_rows(changes.column(side).as_struct(), &metadata)?, true))
        };
        let omitted = changes.column_by_name(OMITTED).map(|names| (OMITTED, Arc::clone(names), true));
        let columns = [side("before", 0)?, side("after", 1)?].into_iter().chain(omitted);
        Ok(Batch::try_from_iter_with_nullable(columns).expect("each change has both"))
    }

    fn add_to_rows(&self, rows: &StructArray, metadata: &[ArrayRef]) -> Result<ArrayRef, BadRecord> {
        let mut fields = rows.fields().to_vec();
        let mut columns = rows.columns().to_vec();
        for (Column { place, field, .. }, values) in self.0.iter().zip(metadata) {
            if !field.is_nullable()
                && let Some(index) = (0..rows.len()).find(|row| rows.is_valid(*row) && values.is_null(*row))
            {
                return Err(BadRecord { index, reason: format!("column \"{}\" is NOT NULL", field.name()) });
            }
            fields.insert(*place, Arc::clone(field));
            columns.insert(*place, Arc::clone(values));
        }
        let rows = StructArray::try_new(fields.into(), columns, rows.nulls().cloned());
        Ok(Arc::new(rows.expect("the columns were made for these fields")))
    }
}
