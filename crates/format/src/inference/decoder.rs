//! The decoder of a table whose columns are inferred. It notes the fields that later schemas in a registry add.

use super::subject::Subject;
use crate::conversion::{find, path_of};
use crate::declared::parts;
use crate::schemas::{Registry, split_schema_id};
use crate::{BadRecord, Decode, Format, new_fields};
use arrow::array::BinaryArray;
use arrow::datatypes::{DataType, SchemaRef};
use foldhash::HashMap;
use highwater_core::batch::Batch;
use highwater_core::error::Result;

pub(crate) struct InferredDecoder {
    decoder: Box<dyn Decode>,
    /// All columns of the table, as a ROW.
    table: DataType,
    /// None for JSON, whose decoder finds new fields in the records.
    registry: Option<Registry>,
    /// The paths of the new fields in each schema.
    new_paths: HashMap<u32, Vec<String>>,
}

impl InferredDecoder {
    /// Wraps `decoder`, which reads `format` for some columns of `table`.
    pub fn new(decoder: Box<dyn Decode>, format: &Format, table: &SchemaRef) -> Self {
        let registry = format.registry().filter(|_| !format.is_json());
        InferredDecoder {
            decoder,
            table: DataType::Struct(table.fields().clone()),
            registry,
            new_paths: HashMap::default(),
        }
    }
}

impl Decode for InferredDecoder {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        self.decoder.prepare(records)?;
        let Some(registry) = &self.registry else { return Ok(()) };
        for record in records.iter().flatten() {
            let Ok((id, _)) = split_schema_id(record) else { continue };
            self.new_paths.entry(id).or_insert_with(|| {
                let mut paths = Vec::new();
                // the format's decoder reports a schema that is missing or invalid
                for fields in Subject::find(registry, &[record]).unwrap_or_default().written {
                    collect_new_paths(&DataType::Struct(fields), &self.table, "", &mut paths);
                }
                paths
            });
        }
        Ok(())
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        let rows = new_fields::decode(self.decoder.as_mut(), records)?;
        for (id, paths) in self.new_paths.iter().filter(|(_, paths)| !paths.is_empty()) {
            let has_schema = |record: &&[u8]| split_schema_id(record).is_ok_and(|(own, _)| own == *id);
            if let count @ 1.. = records.iter().flatten().filter(has_schema).count() {
                new_fields::note(paths.iter().cloned(), (count * paths.len()) as u64);
            }
        }
        Ok(rows)
    }

    fn decode_leniently(&mut self, record: &[u8]) -> Option<Batch> {
        self.decoder.decode_leniently(record)
    }

    fn is_unreadable(&mut self, record: &[u8]) -> bool {
        self.decoder.is_unreadable(record)
    }
}

/// Adds the paths of the fields that `given` has and `known` lacks.
fn collect_new_paths(given: &DataType, known: &DataType, path: &str, paths: &mut Vec<String>) {
    let (DataType::Struct(given), DataType::Struct(known)) = (given, known) else {
        for (given, known) in parts(given).into_iter().zip(parts(known)) {
            collect_new_paths(given.data_type(), known.data_type(), &format!("{path}[]"), paths);
        }
        return;
    };
    for field in given {
        let path = path_of(path, field.name());
        match find(known, field.name()) {
            Some(index) => collect_new_paths(field.data_type(), known[index].data_type(), &path, paths),
            None => paths.push(path),
        }
    }
}
