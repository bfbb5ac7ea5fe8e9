//! Reads the rows of a split by the schema of its own snapshot.

use super::name::{Change, Deletes, SplitName};
use super::start::Start;
use crate::file::upload::Key;
use crate::iceberg::deletes::{DeleteCache, deleted_positions};
use crate::iceberg::manifest::ContentFile;
use crate::iceberg::metadata::Metadata;
use crate::iceberg::read::FileReader;
use crate::iceberg::rows::{FileState, read_difference};
use crate::iceberg::scan::{ManifestCache, TableFile};
use crate::iceberg::schema::{Field, arrow_fields};
use crate::iceberg::table::{Address, Table};
use crate::lake::columns::keys_of;
use crate::lake::read_schema::{ReadSchema, SchemaVersion};
use crate::lake::{Consumer, Positions, replaced};
use arrow::array::BooleanArray;
use arrow::compute::filter_record_batch;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::column_mapping::find;
use highwater_format::ranges::ColumnRanges;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

pub(super) const GAP_HELP: &str =
    "start with --accept-gap to continue without these rows, and raise the table's history.expire.max-snapshot-age-ms";

/// The table that the splits of a source read.
pub(super) struct Scan {
    pub address: Arc<Address>,
    pub start: Start,
    pub declared: SchemaRef,
    /// True if a split with net changes may retract rows that it does not add again.
    ignores_deletes: bool,
    schemas: Mutex<HashMap<SchemaVersion, Arc<TableSchema>>>,
    /// The metadata as it was last loaded.
    latest: Mutex<Option<Arc<Metadata>>>,
    /// By the id of the snapshot. They are kept while a split needs them.
    deletes: Mutex<HashMap<i64, Weak<SnapshotDeletes>>>,
}

/// One schema of the table.
pub(super) struct TableSchema {
    pub fields: Vec<Field>,
    pub read: ReadSchema,
}

/// The deletes of a snapshot, which are listed when the first split needs them.
#[derive(Default)]
pub(super) struct SnapshotDeletes {
    by_data_file: Mutex<Option<HashMap<String, Vec<Arc<ContentFile>>>>>,
    cache: DeleteCache,
}

/// The deletes of the snapshots that one split needs, by their ids.
pub(super) type HeldDeletes = HashMap<i64, Arc<SnapshotDeletes>>;

impl Scan {
    pub fn new(address: Arc<Address>, start: Start, declared: SchemaRef, ignores_deletes: bool) -> Scan {
        let (schemas, latest, deletes) = Default::default();
        Scan { address, start, declared, ignores_deletes, schemas, latest, deletes }
    }

    /// Checks that the table with `metadata` is the one with `id`.
    pub fn accept(&self, table: &Table, metadata: Option<Arc<Metadata>>, id: Option<&str>) -> Result<Arc<Metadata>> {
        let metadata = table.existing(metadata)?;
        if id.is_some_and(|id| id != metadata.table_uuid) {
            return Err(table.locate(replaced("read it with a new pipeline")));
        }
        *lock(&self.latest) = Some(Arc::clone(&metadata));
        lock(&self.deletes).retain(|_, deletes| deletes.strong_count() > 0);
        Ok(metadata)
    }

    /// The schema `version`, or else the one with which a source begins now.
    pub fn schema(&self, metadata: &Metadata, version: Option<&SchemaVersion>) -> Result<Arc<TableSchema>> {
        if let Some(known) = version.and_then(|version| lock(&self.schemas).get(version).cloned()) {
            return Ok(known);
        }
        let latest = self.start.schema(metadata)?;
        let version = version.cloned().unwrap_or_else(|| SchemaVersion::new(latest.schema_id.into()));
        let own = metadata.schema_with_id(version.id as i32).unwrap_or(latest);
        // rows have the default of a column also in the snapshots before it was added
        let defaults = latest.fields.iter().filter(|later| {
            later.initial_default.is_some() && own.fields.iter().all(|own| own.id != later.id && own.name != later.name)
        });
        let is_wanted =
            |field: &&Field| field.to_arrow().is_ok() || find(self.declared.fields(), &field.name).is_some();
        let fields: Vec<Field> = own.fields.iter().chain(defaults).filter(is_wanted).cloned().collect();
        let latest = || arrow_fields(latest.fields.iter().filter(is_wanted));
        let read = ReadSchema::new(&version, &arrow_fields(&fields)?, &self.declared, &latest)?;
        let schema = Arc::new(TableSchema { fields, read });
        lock(&self.schemas)
            .extend([version, schema.read.version.clone()].map(|version| (version, Arc::clone(&schema))));
        Ok(schema)
    }

    /// The deletes that `split` shares with other open splits.
    pub fn hold_deletes(&self, split: &SplitName) -> HeldDeletes {
        let mut shared = lock(&self.deletes);
        let mut held = HeldDeletes::new();
        for side in split.parts().iter().flat_map(|(_, change)| change.sides()) {
            let known = shared.entry(side.snapshot.id).or_default();
            let deletes = known.upgrade().unwrap_or_default();
            *known = Arc::downgrade(&deletes);
            held.insert(side.snapshot.id, deletes);
        }
        held
    }

    pub fn read(
        &self,
        table: &Table,
        split: &SplitName,
        deletes: &HeldDeletes,
        ranges: &ColumnRanges,
        consume: Consumer,
    ) -> Result<()> {
        let parts = split.parts();
        let known = lock(&self.latest).clone();
        // in another process than that of worker 0 nothing else loads the table
        let metadata = match known.filter(|known| {
            parts.iter().all(|(data, _)| known.spec(data.spec_id).is_ok())
                && known.last_sequence_number >= split.position.sequence_number
                && split.schema.as_ref().is_none_or(|schema| known.schema_with_id(schema.id as i32).is_some())
        }) {
            Some(known) => known,
            None => self.accept(table, table.load()?, Some(&split.table))?,
        };
        let schema = self.schema(&metadata, split.schema.as_ref())?;
        let reader =
            ChangeReader { files: FileReader { table, metadata: &metadata }, schema: &schema, deletes, ranges };
        let outcome = match &parts[..] {
            [(data, change)] if split.net_of.is_empty() => reader.read(data, change, consume),
            _ => reader.read_net(&parts, self.ignores_deletes, consume),
        };
        match outcome {
            Err(error) if error.kind() != ErrorKind::Unavailable && split.has_expired(table, &metadata)? => {
                Err(Error::invalid("the data file or its deletes do not exist: has its snapshot expired?")
                    .help(GAP_HELP))
            }
            outcome => outcome,
        }
    }
}

struct ChangeReader<'a> {
    files: FileReader<'a>,
    schema: &'a TableSchema,
    deletes: &'a HeldDeletes,
    ranges: &'a ColumnRanges,
}

impl ChangeReader<'_> {
    /// The file `data` with the deletes of one `side` of a change, and the positions that they delete.
    fn load(&self, data: &Arc<ContentFile>, side: &Deletes) -> Result<(TableFile, Positions, &DeleteCache)> {
        let FileReader { table, metadata } = self.files;
        let shared = &self.deletes[&side.snapshot.id];
        let mut deletes = side.files.clone();
        if deletes.is_none() {
            let mut listed = lock(&shared.by_data_file);
            if listed.is_none() {
                let mut cache = ManifestCache::default();
                cache.load(table, &side.snapshot.manifests(table, metadata)?, |_| true)?;
                let files = cache.table_files(metadata)?.into_iter();
                *listed = Some(files.map(|file| (file.data.path.clone(), file.deletes)).collect());
            }
            deletes = listed.as_ref().and_then(|listed| listed.get(&data.path)).cloned();
        }
        let file = TableFile { data: Arc::clone(data), deletes: deletes.unwrap_or_default() };
        let positions = deleted_positions(self.files, &file, &shared.cache)?;
        Ok((file, positions, &shared.cache))
    }

    fn read(&self, data: &Arc<ContentFile>, change: &Change, consume: Consumer) -> Result<()> {
        let mapping = self.schema.read.mapping()?;
        let fields: Vec<Field> = mapping.reads().iter().map(|index| self.schema.fields[*index].clone()).collect();
        let conditions = self.schema.read.read_conditions(self.ranges, &mapping);
        let sides = change.sides().map(|side| self.load(data, side)).collect::<Result<Vec<_>>>()?;
        let states = Vec::from_iter(sides.iter().map(|(file, deleted, cache)| FileState { file, deleted, cache }));
        read_difference(self.files, states[0], states.get(1).copied(), &fields, &conditions, &mut |rows| {
            consume(mapping.apply(rows.columns(), rows.num_rows()).map_err(|bad| Error::data(bad.reason))?)
        })
    }

    /// Reads the rows that `changes` add, without those that a compaction has moved. The retractions come first, and are kept as hashes.
    fn read_net(&self, changes: &[(Arc<ContentFile>, Change)], ignores_deletes: bool, consume: Consumer) -> Result<()> {
        let mut retracted: HashMap<Key, u64> = HashMap::new();
        for (data, change) in changes {
            self.read(data, change, &mut |rows: Batch| {
                let keys = if rows.num_columns() == 0 { vec![0; rows.num_rows()] } else { keys_of(&rows)? };
                if change.retracts {
                    keys.into_iter().for_each(|key| *retracted.entry(key).or_default() += 1);
                    return Ok(());
                }
                let is_new = |key: &Key| {
                    let Some(count) = retracted.get_mut(key).filter(|count| **count > 0) else { return true };
                    *count -= 1;
                    false
                };
                let are_new = BooleanArray::from(Vec::from_iter(keys.iter().map(is_new)));
                consume(filter_record_batch(&rows, &are_new).map_err(from_arrow)?)
            })?;
        }
        if !ignores_deletes && retracted.values().any(|count| *count > 0) {
            return Err(Error::invalid("rows were deleted or updated, and only appended rows can be followed").help(
                "set 'streaming-changelog' = 'true' to read the changes, or 'streaming-skip-delete-snapshots' = 'true' to read only the new rows",
            ));
        }
        Ok(())
    }
}
