//! Reads the three kinds of deletes, and writes the two that go by position.
//!
//! Highwater keeps one delete file or vector for each data file, with all its deleted rows. So a reader opens at most one for each.

use super::layout::IcebergLayout;
use super::manifest::{Content, ContentFile, Details, FILE_PATH_ID, POSITION_ID};
use super::metadata::damaged;
use super::read::FileReader;
use super::scan::{Scope, TableFile};
use super::schema::{Field, Type, arrow_fields};
use crate::file::upload::{Key, OpenPart};
use crate::lake::columns::keys_of;
use crate::lake::{Deleted, Positions, deletion_vectors};
use arrow::array::{AsArray, Int64Array, StringArray};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{Int64Type, Schema};
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_format::parquet::ParquetWriter;
use serde_json::json;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

const PUFFIN_MAGIC: &[u8] = b"PFA1";
/// The field id of a row's position, which a deletion vector is about.
const ROW_POSITION_ID: i32 = 2147483645;

type PositionsByFile = HashMap<String, Positions>;

/// The scope of equality deletes as text, and the ids of the columns that they compare.
type EqualityGroup = (String, Vec<i32>);

/// The contents of delete files that apply to several data files, so that each is read once.
#[derive(Default)]
pub(super) struct DeleteCache {
    /// By the path of the delete file.
    positions: Mutex<HashMap<String, Arc<PositionsByFile>>>,
    keys: Mutex<HashMap<EqualityGroup, Arc<RwLock<DeletedKeys>>>>,
}

/// The merged equality deletes of some files, so that a row is looked up once however many there are.
#[derive(Default)]
struct DeletedKeys {
    paths: HashSet<String>,
    /// For each key, the sequence number of its latest delete.
    latest: HashMap<Key, Option<i64>>,
}

fn position_fields() -> [Field; 2] {
    [
        Field::new(FILE_PATH_ID, "file_path", Type::primitive("string"), true),
        Field::new(POSITION_ID, "pos", Type::primitive("long"), true),
    ]
}

fn within(deletes: &ContentFile, error: Error) -> Error {
    error.within(format!("delete file \"{}\"", deletes.path))
}

/// The rows of `file` that are deleted by position.
pub(super) fn deleted_positions(reader: FileReader, file: &TableFile, cache: &DeleteCache) -> Result<Positions> {
    let mut all = Positions::new();
    for deletes in file.deletes_of(Content::PositionDeletes) {
        all |= positions_in(reader, deletes, &file.data.path, cache).map_err(|error| within(deletes, error))?;
    }
    Ok(all)
}

fn positions_in(reader: FileReader, deletes: &ContentFile, data_path: &str, cache: &DeleteCache) -> Result<Positions> {
    if let Some((offset, size)) = deletes.vector {
        let range = offset as u64..offset.saturating_add(size) as u64;
        return deletion_vectors::decode(&reader.table.read(&deletes.path, Some(range))?);
    }
    if deletes.referenced_file.is_some() {
        return Ok(read_position_deletes(reader, deletes)?.remove(data_path).unwrap_or_default());
    }
    let mut cached = cache.positions.lock().unwrap_or_else(PoisonError::into_inner);
    if !cached.contains_key(&deletes.path) {
        cached.insert(deletes.path.clone(), Arc::new(read_position_deletes(reader, deletes)?));
    }
    Ok(cached[&deletes.path].get(data_path).cloned().unwrap_or_default())
}

fn read_position_deletes(reader: FileReader, deletes: &ContentFile) -> Result<PositionsByFile> {
    let mut by_file = PositionsByFile::new();
    reader.read_all(deletes, &position_fields(), &mut |rows| {
        let paths = rows.column(0).as_string::<i32>();
        let positions = rows.column(1).as_primitive::<Int64Type>().values();
        let mut start = 0;
        while start < positions.len() {
            let end =
                (start..positions.len()).find(|row| paths.value(*row) != paths.value(start)).unwrap_or(positions.len());
            by_file
                .entry(paths.value(start).to_owned())
                .or_default()
                .extend(positions[start..end].iter().map(|position| *position as u64));
            start = end;
        }
        Ok(())
    })?;
    Ok(by_file)
}

/// Finds the rows of one data file that equality deletes of the same columns and scope remove.
pub(super) struct EqualityFilter {
    /// The indexes of the compared columns among those that are read.
    columns: Vec<usize>,
    keys: Arc<RwLock<DeletedKeys>>,
    sequence_number: Option<i64>,
}

impl EqualityFilter {
    /// The filters for `file`. The columns that they need are added to those that are `read`.
    pub fn all_of(
        reader: FileReader,
        file: &TableFile,
        read: &mut Vec<Field>,
        cache: &DeleteCache,
    ) -> Result<Vec<EqualityFilter>> {
        let mut groups: BTreeMap<EqualityGroup, Vec<&ContentFile>> = BTreeMap::new();
        for deletes in file.deletes_of(Content::EqualityDeletes) {
            let ids = deletes.equality_ids.clone().filter(|ids| !ids.is_empty());
            let ids = ids.ok_or_else(|| within(deletes, damaged("it names no columns")))?;
            groups.entry((format!("{:?}", Scope::of(deletes, reader.metadata)?), ids)).or_default().push(deletes);
        }
        let mut filters = Vec::new();
        for (group, files) in groups {
            let column = |id: &i32| {
                let known = read.iter().find(|field| field.id == *id).or(reader.metadata.column(*id));
                known.cloned().ok_or_else(|| {
                    within(files[0], Error::invalid("equality deletes by a nested field are not supported"))
                })
            };
            let fields: Vec<Field> = group.1.iter().map(column).collect::<Result<_>>()?;
            // the keys of a column that was widened meanwhile are encoded differently
            let group = (format!("{} {:?}", group.0, Vec::from_iter(fields.iter().map(|field| &field.kind))), group.1);
            let keys = Arc::clone(cache.keys.lock().unwrap_or_else(PoisonError::into_inner).entry(group).or_default());
            for deletes in files {
                let mut keys = keys.write().unwrap_or_else(PoisonError::into_inner);
                keys.add(reader, deletes, &fields).map_err(|error| within(deletes, error))?;
            }
            let index = |field: Field| {
                read.iter().position(|known| known.id == field.id).unwrap_or_else(|| {
                    read.push(field);
                    read.len() - 1
                })
            };
            filters.push(EqualityFilter {
                columns: fields.into_iter().map(index).collect(),
                keys,
                sequence_number: file.data.sequence_number,
            });
        }
        Ok(filters)
    }

    /// For each of `rows`, whether it is deleted.
    pub fn matches(&self, rows: &Batch) -> Result<BooleanBuffer> {
        let keys = keys_of(&rows.project(&self.columns).map_err(from_arrow)?)?;
        let deleted = self.keys.read().unwrap_or_else(PoisonError::into_inner);
        Ok(keys
            .iter()
            .map(|key| deleted.latest.get(key).is_some_and(|latest| *latest > self.sequence_number))
            .collect())
    }
}

impl DeletedKeys {
    fn add(&mut self, reader: FileReader, deletes: &ContentFile, fields: &[Field]) -> Result<()> {
        if self.paths.contains(&deletes.path) {
            return Ok(());
        }
        reader.read_all(deletes, fields, &mut |rows| {
            for key in keys_of(&rows)? {
                let latest = self.latest.entry(key).or_default();
                *latest = deletes.sequence_number.max(*latest);
            }
            Ok(())
        })?;
        self.paths.insert(deletes.path.clone());
        Ok(())
    }
}

/// The description of the deletes in `deleted`, but for where they are stored.
fn describe(deleted: &Deleted<TableFile>) -> ContentFile {
    let data = &deleted.file.data;
    ContentFile {
        content: Content::PositionDeletes,
        spec_id: data.spec_id,
        partition: data.partition.clone(),
        rows: deleted.positions.len() as i64,
        referenced_file: Some(data.path.clone()),
        ..ContentFile::default()
    }
}

/// Writes one Puffin file with a deletion vector for each of `files`.
pub(super) fn write_vectors(layout: &IcebergLayout, files: &[Deleted<TableFile>]) -> Result<Vec<ContentFile>> {
    let mut content = PUFFIN_MAGIC.to_vec();
    let (mut vectors, mut blobs) = (Vec::new(), Vec::new());
    for deleted in files {
        let offset = content.len() as i64;
        let size = deletion_vectors::append(&deleted.positions, &mut content) as i64;
        vectors.push((offset, size));
        blobs.push(json!({
            "type": "deletion-vector-v1",
            "fields": [ROW_POSITION_ID],
            "snapshot-id": -1,
            "sequence-number": -1,
            "offset": offset,
            "length": size,
            "properties": {"referenced-data-file": deleted.file.data.path, "cardinality": deleted.positions.len().to_string()},
        }));
    }
    let footer =
        json!({"blobs": blobs, "properties": {"created-by": concat!("highwater ", env!("CARGO_PKG_VERSION"))}})
            .to_string();
    let no_flags = [0; 4];
    content.extend(
        [PUFFIN_MAGIC, footer.as_bytes(), &(footer.len() as u32).to_le_bytes(), &no_flags, PUFFIN_MAGIC].concat(),
    );
    let path = layout.new_url("", "deletes", "puffin");
    layout.table.write(&path, &content)?;
    let described = |(deleted, vector)| ContentFile {
        path: path.clone(),
        format: "PUFFIN".into(),
        size: content.len() as i64,
        vector: Some(vector),
        ..describe(deleted)
    };
    Ok(files.iter().zip(vectors).map(described).collect())
}

/// Writes a position delete file, as version 2 has them.
pub(super) fn write_position_deletes(layout: &IcebergLayout, deleted: &Deleted<TableFile>) -> Result<ContentFile> {
    let data_path = &deleted.file.data.path;
    let schema = Arc::new(Schema::new(arrow_fields(&position_fields())?));
    let mut part = OpenPart::new("", Box::new(ParquetWriter::with_properties(&schema, layout.parquet.clone())?));
    let paths = StringArray::new_repeated(data_path, BATCH_ROWS.min(deleted.positions.len() as usize));
    let mut positions = deleted.positions.iter().map(|position| position as i64).peekable();
    while positions.peek().is_some() {
        let some = Int64Array::from_iter_values(Vec::from_iter(positions.by_ref().take(BATCH_ROWS)));
        let count = some.len();
        part.write(&batch_of(Arc::clone(&schema), vec![Arc::new(paths.slice(0, count)), Arc::new(some)], count)?)?;
    }
    let mut part = part.finish()?;
    let path = layout.new_url("", "deletes", "parquet");
    let (storage, key) = layout.table.resolve(&path)?;
    part.upload(&storage, &key)?;
    // readers that do not know `referenced_data_file` go by equal bounds
    let bounds = |position: Option<u64>| {
        BTreeMap::from([
            (FILE_PATH_ID, data_path.as_bytes().to_vec()),
            (POSITION_ID, position.unwrap_or(0).to_le_bytes().to_vec()),
        ])
    };
    let details = Details {
        lower_bounds: bounds(deleted.positions.min()),
        upper_bounds: bounds(deleted.positions.max()),
        ..Details::default()
    };
    Ok(ContentFile {
        path,
        format: "PARQUET".into(),
        size: part.size as i64,
        details: Some(Box::new(details)),
        ..describe(deleted)
    })
}
