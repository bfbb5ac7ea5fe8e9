//! Reads a data file as columns of the table, which are found by their field ids.

use super::manifest::ContentFile;
use super::metadata::Metadata;
use super::schema::{Field, arrow_fields};
use super::table::Table;
use super::values::{default_to_array, to_array};
use crate::lake::Consumer;
use crate::lake::columns::entry_fields;
use crate::lake::parquet_file::{Matching, ParquetFile, PositionedConsumer, field_id, repeated, stored_field};
use crate::lake::pruning::Conditions;
use arrow::array::ArrayRef;
use arrow::datatypes::{self as arrow_types, DataType, Fields, Schema};
use highwater_core::batch::batch_of;
use highwater_core::error::{Error, Result};
use highwater_format::ranges::ValueSet;
use highwater_format::with_field_names;
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use serde::Deserialize;
use std::sync::Arc;

/// An entry of the property `schema.name-mapping.default`.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct MappedField {
    field_id: Option<i32>,
    names: Vec<String>,
    #[serde(default)]
    fields: Vec<MappedField>,
}

/// The `fields` of a file without ids, with those that `mapping` has for their names.
fn with_mapped_ids(fields: &Fields, mapping: &[MappedField]) -> Fields {
    fields.iter().map(|field| with_mapped_id(field, field.name(), mapping)).collect()
}

/// `name` is the field's own, or the one that the mapping has for a part of a list or a map.
fn with_mapped_id(field: &arrow_types::Field, name: &str, mapping: &[MappedField]) -> arrow_types::Field {
    let Some(mapped) = mapping.iter().find(|mapped| mapped.names.iter().any(|own| own == name)) else {
        return field.clone();
    };
    let data_type = match field.data_type() {
        DataType::Struct(fields) => DataType::Struct(with_mapped_ids(fields, &mapped.fields)),
        DataType::List(item) => DataType::List(with_mapped_id(item, "element", &mapped.fields).into()),
        DataType::Map(entries, sorted) => {
            let pair = entry_fields(entries).into_iter().zip(["key", "value"]);
            let pair = Vec::from_iter(pair.map(|(part, name)| with_mapped_id(part, name, &mapped.fields)));
            DataType::Map(arrow_types::Field::new_struct(entries.name(), pair, false).into(), *sorted)
        }
        other => other.clone(),
    };
    let id = mapped.field_id.map(|id| (PARQUET_FIELD_ID_META_KEY.to_owned(), id.to_string()));
    field.clone().with_data_type(data_type).with_metadata(arrow_types::Metadata::from_iter(id))
}

/// Reads the files of one version of a table.
#[derive(Clone, Copy)]
pub(super) struct FileReader<'a> {
    pub table: &'a Table,
    pub metadata: &'a Metadata,
}

impl FileReader<'_> {
    /// Reads the `fields` of all rows of `file`.
    pub fn read_all(&self, file: &ContentFile, fields: &[Field], consume: Consumer) -> Result<()> {
        self.read_within(file, fields, &[], &mut |_, rows| consume(rows))
    }

    /// As [`FileReader::read_all`], without the row groups that cannot meet the `conditions` on `fields`.
    pub fn read_within(
        &self,
        file: &ContentFile,
        fields: &[Field],
        conditions: &Conditions,
        consume: PositionedConsumer,
    ) -> Result<()> {
        if file.format != "PARQUET" {
            let error = Error::invalid(format!("files in {} are not supported", file.format));
            return Err(error.help("set the table's write.format.default to parquet, and rewrite its data files"));
        }
        let (storage, key) = self.table.resolve(&file.path)?;
        let parquet = ParquetFile::open(&storage, key, file.size.max(0) as u64)?;
        let schema = Arc::new(Schema::new(arrow_fields(fields)?));
        let (mut stored, mut constants) = (Vec::new(), Vec::new());
        let (available, matching) = self.fields_of(&parquet);
        for (field, wanted) in fields.iter().zip(schema.fields()) {
            if field.kind.has_nested_defaults() {
                return Err(Error::invalid(format!(
                    "column \"{}\" has a field with a default, which is not supported",
                    field.name
                )));
            }
            let found = stored_field(wanted, &available, matching);
            constants.push(found.is_none().then(|| self.missing_value(file, field)).transpose()?);
            stored.extend(found);
        }
        let ranges = conditions.iter().filter_map(|(index, values)| {
            Some((Arc::new(stored_field(schema.field(*index), &available, matching)?), ValueSet::clone(values)))
        });
        parquet.read_within(&Arc::new(Schema::new(stored)), &ranges.collect(), &mut |position, rows| {
            let mut read = rows.columns().iter();
            let column = |(constant, field): (&Option<ArrayRef>, &arrow_types::FieldRef)| match constant {
                Some(value) => repeated(value, rows.num_rows()),
                None => Ok(with_field_names(read.next().expect("all other columns are read"), field.data_type())),
            };
            let columns = constants.iter().zip(schema.fields()).map(column).collect::<Result<_>>()?;
            consume(position, batch_of(Arc::clone(&schema), columns, rows.num_rows())?)
        })
    }

    /// The fields of `file`, and how those of the table are found among them. A file that was added to the table as it was has no ids.
    fn fields_of(&self, file: &ParquetFile) -> (Fields, Matching) {
        let fields = file.fields();
        if fields.iter().any(|field| field_id(field).is_some()) {
            return (fields, Matching::Id);
        }
        let mapping = self.metadata.properties.get("schema.name-mapping.default");
        match mapping.and_then(|text| serde_json::from_str::<Vec<MappedField>>(text).ok()) {
            Some(mapping) => (with_mapped_ids(&fields, &mapping), Matching::Id),
            None => (fields, Matching::IdOrName),
        }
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
