//! The sink of an Iceberg table, and the table as its committer sees it.
//!
//! Markers are properties of the table, which outlive the snapshot that has set them. No requirement of a commit can assert a property, so
//! a takeover adds an empty snapshot: that makes a commit of the predecessor fail, also one that is already on its way.

use super::alter::{can_promote, stored_binding};
use super::catalog::Service;
use super::cleanup::Cleanup;
use super::conversion::rewrite_all;
use super::deletes::{DeleteCache, deleted_positions, write_position_deletes, write_vectors};
use super::layout::{Declaration, IcebergLayout};
use super::manifest::{Content, Manifest, read_list};
use super::metadata::{Change, MAIN, Metadata, Properties};
use super::options::{BRANCH, COMPACTION, DATABASE, TABLE};
use super::properties::{can_write_all_columns, is_copy_on_write};
use super::read::FileReader;
use super::rollback::RollbackDetector;
use super::rows::{lineage_fields, read_present};
use super::scan::{ManifestCache, TableFile};
use super::schema::Field;
use super::snapshot::{COMMIT_ID, Parent};
use super::table::{Address, Table, concurrently};
use crate::file::upload::OpenPart;
use crate::lake::binding::Binding;
use crate::lake::columns::{convert_by_name, outdated_files};
use crate::lake::evolution::{ALTER_ATTEMPTS_MAX, DeclaredTable, too_many_races};
use crate::lake::parquet_file::field_id;
use crate::lake::sink::{LakeSink, upsert_key};
use crate::lake::{
    Commit, Consumer, Deleted, MARKER_PREFIX, Positions, TableFormat, TableLayout, TableLog, replaced, warn_of_rollback,
};
use crate::storage::unique_token;
use arrow::datatypes::{DataType, Fields, Schema, SchemaRef};
use highwater_connector::probe::Probe;
use highwater_connector::schema_change::SchemaChange;
use highwater_connector::{OptionText, Options, Sink};
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use highwater_format::parquet::ParquetWriter;
use std::sync::Arc;

/// The sink that `table` describes, for a query that is `updating` or not.
pub(super) fn sink(table: &highwater_connector::Table, updating: bool) -> Result<Arc<dyn Sink>> {
    if table.options.text(&BRANCH).is_some_and(|branch| branch != MAIN) {
        return Err(table.options.wrong(&BRANCH, "only branch 'main' can be written").help("write to another table"));
    }
    let key = upsert_key(table, updating)?;
    let declaration = Arc::new(Declaration::of(table)?);
    let format = IcebergFormat {
        address: Address::for_writing(&table.options, &declaration.retention)?,
        declaration,
        options: table.options.all().map(|(name, option)| (name.to_owned(), option.clone())).collect(),
        upserts: !key.is_empty(),
        compacts: table.options.flag(&COMPACTION)?,
    };
    Ok(Arc::new(LakeSink::new(format, table, key)?))
}

#[derive(Clone)]
struct IcebergFormat {
    address: Arc<Address>,
    declaration: Arc<Declaration>,
    /// The options as given, with which the other copies of a mirror are reached.
    options: Vec<(String, OptionText)>,
    upserts: bool,
    compacts: bool,
}

impl IcebergFormat {
    fn layout_of(&self, table: &Table, metadata: &Arc<Metadata>) -> Result<IcebergLayout> {
        let former = stored_binding(self.declared(), metadata);
        self.declaration.layout(table, metadata, &former).map_err(|error| table.locate(error))
    }

    /// The metadata of the table; none if it is to be created.
    fn load(&self, table: &Table) -> Result<Option<Arc<Metadata>>> {
        match table.load_with_retries()? {
            None if self.declared().alters => {
                self.declared().check_not_dropped().map_err(|error| table.locate(error)).map(|()| None)
            }
            metadata => table.existing(metadata).map(Some),
        }
    }

    /// Alters the table that has `metadata` until it fits the declaration, and returns its new metadata.
    fn alter(&self, table: &Table, mut metadata: Arc<Metadata>, changes: &[SchemaChange]) -> Result<Arc<Metadata>> {
        for _ in 0..ALTER_ATTEMPTS_MAX {
            let next = self.next_change(table, &metadata, changes).map_err(|error| table.locate(error))?;
            let Some(change) = next else { return Ok(metadata) };
            table.commit(&metadata, &change)?;
            metadata = table.existing(table.load()?)?;
        }
        Err(table.locate(too_many_races()))
    }

    fn next_change(&self, table: &Table, metadata: &Metadata, changes: &[SchemaChange]) -> Result<Option<Change>> {
        let altered = self.declaration.alter(metadata, changes)?;
        // nothing is changed in a table that would be refused
        self.declaration.fit(table, None, &altered.schema, &altered.spec, &altered.binding)?;
        let truncation = if changes.contains(&SchemaChange::DeleteRows) { truncation(table, metadata)? } else { None };
        let (former, binding) = (altered.before_conversion(), altered.binding.clone());
        match (truncation.or_else(|| altered.into_change(self.declared())), former) {
            (Some(alteration @ Change::Alter { .. }), Some(former)) => {
                let mut next = metadata.clone();
                next.apply(&alteration);
                let next = Arc::new(next);
                let snapshot = rewrite_all(metadata, &next, former, &self.declaration.layout(table, &next, &binding)?)?;
                Ok(Some(Change::Together([alteration].into_iter().chain(snapshot).collect())))
            }
            (change, _) => Ok(change),
        }
    }
}

/// The change that removes all data files, if there are any.
fn truncation(table: &Table, metadata: &Metadata) -> Result<Option<Change>> {
    let manifests = metadata.head(MAIN).map_or(Ok(Vec::new()), |snapshot| read_list(table, snapshot))?;
    let mut cache = ManifestCache::default();
    cache.load(table, &manifests, |_| true)?;
    let commit = Commit { removed: cache.table_files(metadata)?, ..Commit::new(&unique_token()) };
    if commit.removed.is_empty() {
        return Ok(None);
    }
    let parent = Parent { table, metadata, manifests: &manifests, cache: &cache };
    let new = parent.write_child(&commit, &table.signature(&metadata.table_uuid))?;
    Ok(Some(Change::AddSnapshot(Arc::new(new.snapshot), Properties::new())))
}

impl TableFormat for IcebergFormat {
    type File = TableFile;
    const HOW: &'static str = "snapshots with a marker in the table's properties";

    fn declared(&self) -> &DeclaredTable {
        &self.declaration.table
    }

    fn expected_layout(&self, clock: &Arc<dyn Clock>) -> Result<Arc<dyn TableLayout<TableFile>>> {
        let table = self.address.table(clock);
        let declaration = &self.declaration;
        let new = &declaration.new_table;
        let layout = match self.load(&table)? {
            Some(metadata) => declaration
                .alter(&metadata, &[])
                .and_then(|altered| declaration.fit(&table, None, &altered.schema, &altered.spec, &altered.binding)),
            None => declaration.fit(&table, None, &new.schema, &new.spec, &Binding::default()),
        };
        Ok(Arc::new(layout.map_err(|error| table.locate(error))?))
    }

    fn layout(&self, clock: &Arc<dyn Clock>) -> Result<Arc<dyn TableLayout<TableFile>>> {
        let table = self.address.table(clock);
        Ok(Arc::new(self.layout_of(&table, &table.existing(table.load()?)?)?))
    }

    fn can_widen(&self, from: &DataType, to: &DataType) -> bool {
        can_promote(from, to)
    }

    fn migrate(&self, changes: &[SchemaChange], clock: &Arc<dyn Clock>) -> Result<()> {
        let table = self.address.table(clock);
        table.load_with_retries()?.map_or(Ok(()), |metadata| self.alter(&table, metadata, changes).map(drop))
    }

    fn copy_name(&self) -> String {
        self.address.path()
    }

    fn drop_copy(&self, name: &str, clock: &Arc<dyn Clock>) -> Result<bool> {
        let parts = [TABLE.name, DATABASE.name].into_iter().zip(name.rsplit('/'));
        let parts = parts.map(|(option, part)| (option.to_owned(), OptionText::from(part)));
        let address = Address::of(&Options::new(self.options.iter().cloned().chain(parts)))?;
        if address.path() != name {
            return Ok(false);
        }
        address.table(clock).drop_table().map(|()| true)
    }

    fn all_markers(&self, clock: &Arc<dyn Clock>) -> Result<Vec<(String, i64)>> {
        let Some(metadata) = self.address.table(clock).load_with_retries()? else { return Ok(Vec::new()) };
        Ok(metadata.properties.keys().filter_map(|name| Some((name.clone(), metadata.property(name)?))).collect())
    }

    fn has_property(&self, name: &str, clock: &Arc<dyn Clock>) -> Result<bool> {
        let metadata = self.address.table(clock).load_with_retries()?;
        Ok(metadata.is_some_and(|metadata| metadata.properties.contains_key(name)))
    }

    fn has_files(&self, clock: &Arc<dyn Clock>) -> Result<bool> {
        let table = self.address.table(clock);
        let metadata = table.load_with_retries()?;
        let Some(snapshot) = metadata.as_ref().and_then(|metadata| metadata.head(MAIN)) else { return Ok(false) };
        Ok(read_list(&table, snapshot)?
            .iter()
            .any(|manifest| !manifest.has_deletes && manifest.live().is_none_or(|live| live.files > 0)))
    }

    fn open(&self, markers: &[String], clock: &Arc<dyn Clock>) -> Result<Box<dyn TableLog<TableFile>>> {
        let table = self.address.table(clock);
        let mut metadata = self.load(&table)?;
        if metadata.is_none() {
            table.create(&self.declaration.new_table)?;
            metadata = table.load()?;
        }
        let metadata = self.alter(&table, table.existing(metadata)?, &[])?;
        let cleanup = Cleanup::new(&table, &metadata, &self.declaration.retention);
        let log = IcebergLog {
            rollbacks: RollbackDetector::new(markers, &metadata),
            format: self.clone(),
            layout: Arc::new(self.layout_of(&table, &metadata)?),
            table,
            metadata,
            manifests: (None, Vec::new()),
            cache: ManifestCache::default(),
            deletes: DeleteCache::default(),
            cleanup,
        };
        log.warn_of_differences();
        Ok(Box::new(log))
    }

    fn describe_in(&self, probe: &mut Probe) {
        self.address.describe_in(probe);
    }
}

struct IcebergLog {
    format: IcebergFormat,
    table: Table,
    layout: Arc<IcebergLayout>,
    metadata: Arc<Metadata>,
    /// The manifests of the snapshot with this id.
    manifests: (Option<i64>, Vec<Manifest>),
    cache: ManifestCache,
    deletes: DeleteCache,
    cleanup: Cleanup,
    rollbacks: RollbackDetector,
}

impl IcebergLog {
    fn reader(&self) -> FileReader<'_> {
        FileReader { table: &self.table, metadata: &self.metadata }
    }

    fn load_manifests(&mut self) -> Result<()> {
        let current = self.metadata.head(MAIN);
        if self.manifests.0 != self.metadata.current_snapshot_id {
            let manifests = current.map_or(Ok(Vec::new()), |snapshot| read_list(&self.table, snapshot))?;
            self.manifests = (self.metadata.current_snapshot_id, manifests);
            self.deletes = DeleteCache::default();
        }
        Ok(())
    }

    /// Moves to `metadata`, if the table can still take the layout's files. Those of an earlier partition spec stay valid.
    fn accept(&mut self, metadata: Arc<Metadata>) -> Result<()> {
        if metadata.table_uuid != self.metadata.table_uuid {
            return Err(self.locate(replaced(
                "put it back, or start the pipeline with a new checkpoint store to write to the new one",
            )));
        }
        if let Some(event) = self.rollbacks.detect(&metadata) {
            warn_of_rollback(&self.table.describe(), &event);
        }
        let is_altered =
            metadata.schema() != self.metadata.schema() || metadata.default_spec_id != self.metadata.default_spec_id;
        if is_altered {
            self.layout = Arc::new(self.next_layout(&metadata).map_err(|error| self.locate(error))?);
        }
        self.metadata = metadata;
        if is_altered {
            self.warn_of_differences();
        }
        Ok(())
    }

    /// The layout after another engine has altered the table. It keeps its partition spec if the new one cannot be written.
    fn next_layout(&self, metadata: &Arc<Metadata>) -> Result<IcebergLayout> {
        let declaration = &self.format.declaration;
        let earlier = self.layout.columns();
        let layout = declaration
            .layout(&self.table, metadata, &earlier.binding)
            .or_else(|_| {
                declaration.fit(&self.table, Some(metadata), metadata.schema(), &self.layout.spec, &earlier.binding)
            })
            .map_err(|error| error.about("the table's schema has changed"))?;
        if layout.columns().accepts_files_of(earlier, true) { Ok(layout) } else { Err(outdated_files()) }
    }

    fn warn_of_differences(&self) {
        let columns = self.layout.columns();
        let partitioning = self.layout.spec.describe(self.metadata.schema());
        self.format.declared().warn_of_differences(&columns.binding, columns.table.fields(), &partitioning);
    }
}

impl TableLog<TableFile> for IcebergLog {
    fn locate(&self, error: Error) -> Error {
        self.table.locate(error)
    }

    fn layout(&self) -> Arc<dyn TableLayout<TableFile>> {
        Arc::clone(&self.layout) as _
    }

    fn refresh(&mut self) -> Result<()> {
        self.accept(self.table.existing(self.table.load()?)?)
    }

    fn has_commit(&mut self, id: &str) -> bool {
        self.metadata.snapshots.iter().any(|snapshot| snapshot.summary.get(COMMIT_ID).is_some_and(|own| own == id))
    }

    fn marker(&self, name: &str) -> Option<i64> {
        self.metadata.property(name)
    }

    fn known_markers(&self) -> Vec<(&str, i64)> {
        let names = self.metadata.properties.keys().filter(|name| name.starts_with(MARKER_PREFIX));
        names.filter_map(|name| Some((name.as_str(), self.marker(name)?))).collect()
    }

    fn try_commit(&mut self, commit: &Commit<TableFile>) -> Result<bool> {
        self.load_manifests()?;
        let parent =
            Parent { table: &self.table, metadata: &self.metadata, manifests: &self.manifests.1, cache: &self.cache };
        let new = parent.write_child(commit, &self.layout.signature).map_err(|error| self.locate(error))?;
        let mut properties: Properties =
            commit.markers.iter().map(|(name, value)| (name.clone(), value.to_string())).collect();
        let with_rows = Some(&new.snapshot).filter(|_| !commit.is_takeover && !commit.is_compaction);
        properties.extend(self.rollbacks.properties(with_rows));
        let binding = (self.format.declared().property(), self.layout.columns().binding.to_json());
        properties.extend(Some(binding).filter(|(name, value)| self.metadata.properties.get(name) != Some(value)));
        let Some(metadata) =
            self.table.commit(&self.metadata, &Change::AddSnapshot(Arc::new(new.snapshot.clone()), properties))?
        else {
            // a proxy may have sent the request twice, and passed on the second response
            self.refresh()?;
            if self.metadata.snapshot(new.snapshot.snapshot_id).is_none()
                && let Err(error) = new.discard(&self.table)
            {
                tracing::debug!(%error, "the manifests of a lost commit stay until they are deleted as orphans");
            }
            return Ok(false);
        };
        with_rows.into_iter().for_each(|snapshot| self.rollbacks.on_commit(snapshot));
        self.cleanup.on_commit(&new.snapshot, &metadata);
        self.manifests = (Some(new.snapshot.snapshot_id), new.manifests);
        self.accept(metadata).map(|()| true)
    }

    fn declare_key(&mut self) -> Result<()> {
        let has_key = |schema: &super::schema::Schema| !schema.identifier_field_ids.is_empty();
        if has_key(self.metadata.schema()) || !self.metadata.schemas.iter().any(has_key) {
            return Ok(());
        }
        // Identifier fields are required ones.
        let key = self.layout.columns().of_key(&self.format.declared().primary_key)?.table;
        for file in self.files()? {
            self.read(&file, &key, &mut |rows| match rows.columns().iter().any(|column| column.null_count() > 0) {
                true => Err(Error::data("a row has NULL in the PRIMARY KEY")),
                false => Ok(()),
            })?;
        }

        // Files in progress stay valid, although their key columns are optional.
        let metadata = self.format.alter(&self.table, Arc::clone(&self.metadata), &[SchemaChange::ChangeKey])?;
        self.layout = Arc::new(self.format.layout_of(&self.table, &metadata)?);
        self.metadata = metadata;
        Ok(())
    }

    fn files(&mut self) -> Result<Vec<TableFile>> {
        self.load_manifests()?;
        let (upserts, signature) = (self.format.upserts, &self.layout.signature);
        self.cache.load(&self.table, &self.manifests.1, |file| upserts || signature.is_in(&file.path))?;
        self.cache.table_files(&self.metadata)
    }

    fn exists(&self, file: &TableFile) -> Result<bool> {
        self.table.exists(&file.data.path)
    }

    fn discard(&self, file: &TableFile) -> Result<()> {
        self.table.delete(&file.data.path)
    }

    fn read(&self, file: &TableFile, columns: &SchemaRef, consume: Consumer) -> Result<()> {
        let field =
            |column: &Arc<arrow::datatypes::Field>| self.metadata.column(field_id(column)?.parse().ok()?).cloned();
        let fields: Option<Vec<Field>> = columns.fields().iter().map(field).collect();
        let fields = fields.ok_or_else(|| Error::internal("a column of the key has no id"))?;
        let written = written_schema(&fields);
        self.reader().read_all(&file.data, &fields, &mut |rows| consume(convert_by_name(&rows, &written)?))
    }

    fn deleted_rows(&self, file: &TableFile) -> Result<Positions> {
        deleted_positions(self.reader(), file, &self.deletes)
    }

    fn can_delete_rows(&self) -> bool {
        let ignores_delete_files = self.table.service() == Service::Unity && self.metadata.format_version == 2;
        !(ignores_delete_files || is_copy_on_write(&self.metadata)) || !can_write_all_columns(&self.metadata)
    }

    fn write_deletes(&self, files: &[Deleted<TableFile>]) -> Result<Vec<TableFile>> {
        let layout = self.layout.as_ref();
        let written = match self.metadata.format_version {
            2 => concurrently(files, |deleted| write_position_deletes(layout, deleted))?,
            _ => write_vectors(layout, files)?,
        };
        let with_deletes = |(deleted, deletes): (&Deleted<TableFile>, _)| TableFile {
            data: Arc::clone(&deleted.file.data),
            deletes: vec![Arc::new(deletes)],
        };
        Ok(files.iter().zip(written).map(with_deletes).collect())
    }

    fn rewrite(&self, files: &[(TableFile, Positions)]) -> Result<TableFile> {
        // Highwater's own files have no other columns, and those of other engines are rewritten only if the table has none.
        let mut fields: Vec<Field> =
            self.metadata.schema().fields.iter().filter(|field| field.kind.is_writable()).cloned().collect();
        if self.metadata.format_version >= 3 {
            fields.extend(lineage_fields());
        }
        let written = written_schema(&fields);
        let writer = ParquetWriter::with_properties(&written, self.layout.parquet.clone())?;
        let mut part = OpenPart::new("", Box::new(writer));
        for (file, deleted) in files {
            let read = read_present(self.reader(), file, &fields, deleted, &self.deletes, &mut |rows| {
                part.write(&convert_by_name(&rows, &written)?)
            });
            read.map_err(|error| error.within(format!("file \"{}\"", file.data.path)))?;
        }
        let first = &files[0].0.data;
        self.layout.upload(&mut part.finish()?, &self.metadata, first.spec_id, first.partition.clone())
    }

    fn compacts(&self) -> bool {
        self.format.compacts
    }

    fn may_rewrite(&self, file: &TableFile) -> bool {
        // a new file is newer than all equality deletes, also than one that is committed while it is written
        file.deletes_of(Content::EqualityDeletes).next().is_none()
            && (self.layout.signature.is_in(&file.data.path) || can_write_all_columns(&self.metadata))
    }

    fn may_compact(&self, file: &TableFile) -> bool {
        self.layout.signature.is_in(&file.data.path) && self.may_rewrite(file)
    }

    fn clean_up(&mut self) -> Result<()> {
        if self.table.service() == Service::S3Tables || !self.cleanup.is_due(&self.metadata) {
            return Ok(());
        }
        self.refresh()?;
        self.cleanup.run(&self.metadata).map_err(|error| self.table.locate(error))
    }
}

fn written_schema(fields: &[Field]) -> SchemaRef {
    Arc::new(Schema::new(fields.iter().map(Field::to_written).collect::<Fields>()))
}
