//! Reads a data file as columns of the table, which are found by their field ids.

use super::deletes::{DeleteCache, EqualityFilter};
use super::manifest::ContentFile;
use super::metadata::Metadata;
use super::scan::TableFile;
use super::schema::{Field, Type, arrow_fields};
use super::table::Table;
use super::values::{default_to_array, to_array};
use crate::lake::parquet_file::{Matching, ParquetFile, PositionCursor, field_id, repeated, stored_field};
use crate::lake::{Positions, Visit};
use arrow::array::{ArrayRef, AsArray, BooleanArray, Int64Array};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{self as arrow_types, Fields, Int64Type, Schema};
use highwater_core::batch::{batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_format::column_mapping::find;
use highwater_format::with_field_names;
use serde::Deserialize;
use std::sync::Arc;

/// The field ids of the row lineage of version 3. A row inherits what its file does not store.
const ROW_ID: i32 = 2147483540;
const LAST_UPDATED: i32 = 2147483539;

/// The columns that a rewritten file needs, so that its rows keep their identity.
pub(super) fn lineage_fields() -> [Field; 2] {
    [(ROW_ID, "_row_id"), (LAST_UPDATED, "_last_updated_sequence_number")]
        .map(|(id, name)| Field::new(id, name, Type::primitive("long"), false))
}

/// An entry of the property `schema.name-mapping.default`.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct MappedField {
    field_id: Option<i32>,
    names: Vec<String>,
}

/// Reads the files of one version of a table.
#[derive(Clone, Copy)]
pub(super) struct FileReader<'a> {
    pub table: &'a Table,
    pub metadata: &'a Metadata,
}

impl FileReader<'_> {
    /// Reads the `fields` of all rows of `file`.
    pub fn read_all(&self, file: &ContentFile, fields: &[Field], visit: Visit) -> Result<()> {
        if file.format != "PARQUET" {
            let error = Error::invalid(format!("files in {} are not supported", file.format));
            return Err(error.help("set the table's write.format.default to parquet, and rewrite its data files"));
        }
        let (storage, key) = self.table.resolve(&file.path)?;
        let parquet = ParquetFile::open(&storage, key, file.size.max(0) as u64)?;
        let schema = Arc::new(Schema::new(arrow_fields(fields)?));
        let (mut stored, mut constants) = (Vec::new(), Vec::new());
        for field in fields {
            let found = self.stored_field(field, &parquet.fields())?;
            constants.push(found.is_none().then(|| self.missing_value(file, field)).transpose()?);
            stored.extend(found);
        }
        parquet.read(&Arc::new(Schema::new(stored)), &mut |rows| {
            let mut read = rows.columns().iter();
            let column = |(constant, field): (&Option<ArrayRef>, &arrow_types::FieldRef)| match constant {
                Some(value) => repeated(value, rows.num_rows()),
                None => Ok(with_field_names(read.next().expect("all other columns are read"), field.data_type())),
            };
            let columns = constants.iter().zip(schema.fields()).map(column).collect::<Result<_>>()?;
            visit(batch_of(Arc::clone(&schema), columns, rows.num_rows())?)
        })
    }

    /// Reads the `fields` of the rows of `file` that are neither among the `deleted` nor deleted by their values.
    pub fn read_present(
        &self,
        file: &TableFile,
        fields: &[Field],
        deleted: &Positions,
        cache: &DeleteCache,
        visit: Visit,
    ) -> Result<()> {
        let mut read = fields.to_vec();
        let filters = EqualityFilter::all_of(*self, file, &mut read, cache)?;
        let mut cursor = PositionCursor::new(deleted);
        self.read_all(&file.data, &read, &mut |rows| {
            let first = cursor.next as i64;
            let mut is_deleted = cursor.advance(rows.num_rows());
            for filter in &filters {
                is_deleted = &is_deleted | &filter.matches(&rows)?;
            }
            let (schema, mut columns, count) =
                rows.project(&Vec::from_iter(0..fields.len())).map_err(from_arrow)?.into_parts();
            for (column, field) in columns.iter_mut().zip(fields) {
                match field.id {
                    ROW_ID => *column = inherit(column, |row| Some(file.data.first_row_id? + first + row)),
                    LAST_UPDATED => {
                        *column = inherit(column, |_| file.data.first_row_id.and(file.data.sequence_number))
                    }
                    _ => {}
                }
            }
            let present = BooleanArray::from(!&is_deleted);
            visit(filter_record_batch(&batch_of(schema, columns, count)?, &present).map_err(from_arrow)?)
        })
    }

    /// `field` under the names that it has in a `file`; none if the file lacks it.
    fn stored_field(&self, field: &Field, file: &Fields) -> Result<Option<arrow_types::Field>> {
        if field.kind.has_nested_defaults() {
            return Err(Error::invalid(format!(
                "column \"{}\" has a field with a default, which is not supported",
                field.name
            )));
        }
        let wanted = field.to_arrow()?;
        if file.iter().any(|stored| field_id(stored).is_some()) {
            return stored_field(&wanted, file, Matching::Id);
        }
        // files that were added to the table as they were have no ids
        let mapping = self.metadata.properties.get("schema.name-mapping.default");
        let Some(mapping) = mapping.and_then(|text| serde_json::from_str::<Vec<MappedField>>(text).ok()) else {
            return stored_field(&wanted, file, Matching::IdOrName);
        };
        let mut names =
            mapping.iter().filter(|mapped| mapped.field_id == Some(field.id)).flat_map(|mapped| &mapped.names);
        let name = names.find(|name| find(file, name).is_some());
        name.map_or(Ok(None), |name| stored_field(&wanted.with_name(name), file, Matching::IdOrName))
    }

    /// The value of a `field` that `file` lacks: that of its partition, or the field's default.
    fn missing_value(&self, file: &ContentFile, field: &Field) -> Result<ArrayRef> {
        let mut partition = self.metadata.spec(file.spec_id)?.fields.iter().zip(&file.partition);
        let own = partition.find(|(by, _)| by.source_id == field.id && by.transform == "identity");
        let value = match (own, &field.initial_default) {
            (Some((_, value)), _) => to_array(value.as_ref(), &field.kind),
            (None, Some(default)) => default_to_array(default, &field.kind),
            (None, None) if field.required => Err(Error::data("it is required, and the file lacks it")),
            (None, None) => to_array(None, &field.kind),
        };
        value.map_err(|error| error.about(format!("column \"{}\"", field.name)))
    }
}

/// `column` with the value that a row inherits, by its number in the batch, in the place of NULL.
fn inherit(column: &ArrayRef, inherited: impl Fn(i64) -> Option<i64>) -> ArrayRef {
    let stored = column.as_primitive::<Int64Type>().iter();
    Arc::new(stored.zip(0..).map(|(stored, row)| stored.or_else(|| inherited(row))).collect::<Int64Array>())
}
