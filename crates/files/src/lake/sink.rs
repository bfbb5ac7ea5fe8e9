//! The sink of a table in any format.
//!
//! With checkpoints, all shards publish in one commit. Without them each shard commits when its own files roll, through a committer that
//! the shards of a process share.

use super::binding::Binding;
use super::columns::{Columns, convert_column, keys_of};
use super::committer::{TableCommitter, shard_of};
use super::current_layout::CurrentLayout;
use super::writer::Uploads;
use super::{DataFile, TableFormat, TableLayout};
use crate::file::is_at_least_once;
use crate::file::sink::{ROLLING_BYTES, Rolling, UPLOAD_BYTES_MAX};
use crate::file::upload::{Destination, Part, Parts, UploadPublisher, UploadShard, UpsertBuffer};
use arrow::array::{ArrayRef, new_null_array};
use arrow::datatypes::{DataType, SchemaRef};
use highwater_connector::commits::{Committer, ShardWriter, SharedCommits, maintenance_interval};
use highwater_connector::markers::{FoundMarker, MarkerSearch};
use highwater_connector::probe::Probe;
use highwater_connector::replacement::begins_replacement;
use highwater_connector::schema_change::{Evolution, SchemaChange};
use highwater_connector::{
    Changes, Context, OptionSpec, Partitioner, Preset, Publisher, Shard, ShardName, Sink, Stager, Staging, Table, Takes,
};
use highwater_core::batch::changes::{added, present_rows};
use highwater_core::batch::{Batch, WEIGHT, from_arrow, with_weight};
use highwater_core::error::{Error, Result};
use highwater_core::fail;
use highwater_core::time::{Clock, Epoch, SystemClock};
use highwater_format::column_mapping::{find, renamed};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tracing::warn;

pub const ROLLING_INTERVAL: OptionSpec = OptionSpec::writing(
    "sink.rolling.interval",
    Takes::DurationOrOff,
    Preset::Is("1 min"),
    "the time between commits; a file that reaches `sink.rolling.bytes` causes one sooner",
);

pub const SHUFFLE: OptionSpec = OptionSpec::writing(
    crate::file::sink::SHUFFLE.name,
    Takes::Flag,
    Preset::Is("true"),
    "whether appended rows go to the workers by partition, which makes fewer files; a busy partition gets several writers unless you set `true` yourself",
);

pub const UPSERT: OptionSpec = OptionSpec::writing(
    "write.upsert.enabled",
    Takes::Flag,
    Preset::Is("true"),
    "with `false`, append-only rows are appended although the table has a `PRIMARY KEY`",
);

/// The columns of `table` by which rows replace each other; none if they are appended.
pub fn upsert_key(table: &Table, updating: bool) -> Result<Vec<usize>> {
    let upserts = table.options.flag(&UPSERT)?;
    if upserts && table.options.is_given(&UPSERT) && table.primary_key.is_empty() {
        return Err(table.options.wrong(&UPSERT, "the table has no PRIMARY KEY").help("declare one after the columns"));
    }
    Ok(if updating || upserts { table.primary_key.clone() } else { Vec::new() })
}

type SharedCommitter<F> = Mutex<TableCommitter<F>>;

/// See the module.
pub struct LakeSink<T: TableFormat> {
    table: Arc<T>,
    columns: SchemaRef,
    /// See [`upsert_key`].
    key: Vec<usize>,
    rolling: Rolling,
    /// True if the definition sets the size of files, which then overrides the table's.
    sets_file_size: bool,
    shuffles: bool,
    /// True unless the definition asks for one writer for each partition.
    spreads_busy_partitions: bool,
    is_at_least_once: bool,
    layout: Arc<CurrentLayout<T::File>>,
    committer: Mutex<Weak<SharedCommitter<T::File>>>,
}

impl<T: TableFormat> LakeSink<T> {
    pub fn new(format: T, table: &Table, key: Vec<usize>) -> Result<Self> {
        Ok(LakeSink {
            table: Arc::new(format),
            columns: Arc::clone(&table.schema),
            spreads_busy_partitions: key.is_empty() && !table.options.is_given(&SHUFFLE),
            key,
            rolling: Rolling::of_uploads(&table.options, true)?,
            sets_file_size: table.options.is_given(&ROLLING_BYTES),
            shuffles: table.options.flag(&SHUFFLE)?,
            is_at_least_once: is_at_least_once(&table.options),
            layout: Arc::default(),
            committer: Mutex::default(),
        })
    }

    fn open_committer(&self, shards: &[ShardName], context: &Context) -> Result<TableCommitter<T::File>> {
        TableCommitter::open(
            self.table.as_ref(),
            &self.layout,
            shards,
            &self.key,
            |layout| self.rolling_for(layout).bytes,
            context,
        )
    }

    fn rolling_for(&self, layout: &dyn TableLayout<T::File>) -> Rolling {
        let of_table = layout.target_bytes().filter(|bytes| *bytes > 0 && !self.sets_file_size);
        Rolling { bytes: of_table.unwrap_or(self.rolling.bytes).min(UPLOAD_BYTES_MAX), ..self.rolling.clone() }
    }

    fn parts(&self, layout: &Arc<dyn TableLayout<T::File>>, context: &Context) -> Result<Parts> {
        let mut upserts = None;
        if !self.key.is_empty() {
            let key = layout.columns().of_key(&self.key)?;
            let keys_of = move |rows: &Batch| keys_of(&key.convert(rows)?);
            upserts = Some(UpsertBuffer::new(self.columns.fields().len(), Box::new(keys_of)));
        }
        Ok(Parts::new(Arc::clone(layout) as _, Some(self.rolling_for(layout.as_ref())), &context.clock)
            .with_upserts(upserts))
    }

    /// The parts of a `shard` that commits by itself, and their destination.
    fn own_commits(
        &self,
        shard: usize,
        committer: Arc<SharedCommitter<T::File>>,
        context: &Context,
    ) -> Result<(Parts, Box<dyn Destination>)> {
        let layout = committer.lock().unwrap_or_else(PoisonError::into_inner).layout();
        let uploads = Uploads::new(&layout, &context.clock);
        let destination =
            OwnCommits { shard, uploads, committer, maintenance_interval: maintenance_interval(self.rolling.interval) };
        Ok((self.parts(&layout, context)?, Box::new(destination)))
    }
}

impl<T: TableFormat> Sink for LakeSink<T> {
    fn single(&self) -> bool {
        false
    }

    fn open(&self, shard: usize, _shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        let mut shared = self.committer.lock().unwrap_or_else(PoisonError::into_inner);
        let committer = match shared.upgrade() {
            Some(committer) => committer,
            None => Arc::new(Mutex::new(self.open_committer(&[], context)?)),
        };
        *shared = Arc::downgrade(&committer);
        let (parts, destination) = self.own_commits(shard, committer, context)?;
        Ok(Box::new(UploadShard::new(parts, destination, self.is_at_least_once)))
    }

    fn changes(&self) -> Changes {
        if self.key.is_empty() { Changes::AppendOnly } else { Changes::Keyed }
    }

    fn deletes_by_key_alone(&self) -> bool {
        true
    }

    fn staging(&self) -> Option<&dyn Staging> {
        Some(self)
    }

    fn evolution(&self) -> Option<&dyn Evolution> {
        self.table.declared().alters.then_some(self)
    }

    fn partitioner(&self) -> Option<&dyn Partitioner> {
        self.shuffles.then_some(self)
    }

    fn has_rows(&self, context: &Context) -> Result<bool> {
        self.table.has_files(&context.clock)
    }

    fn has_rows_of_others(&self, pipeline: Option<&str>, context: &Context) -> Result<bool> {
        if !self.has_rows(context)? {
            return Ok(false);
        }
        let Some(pipeline) = pipeline else { return Ok(true) };
        let declared = self.table.declared();
        let markers = self.table.all_markers(&context.clock)?;
        let writers = Vec::from_iter(markers.iter().filter_map(|(name, _)| shard_of(name)));
        if writers.is_empty() {
            // Without checkpoints a sink writes no markers, and only its binding tells of it.
            return Ok(!self.table.has_property(&declared.property(), &context.clock)?);
        }
        Ok(!writers.iter().any(|writer| writer.pipeline == pipeline && writer.table == declared.name))
    }

    fn probe(&self, probe: &mut Probe) {
        self.table.describe_in(probe);
        if probe
            .require("look the table up, and fit its columns", self.table.expected_layout(&probe.context.clock))
            .is_some()
        {
            probe.needs_write("write files and commit");
        }
    }
}

impl<T: TableFormat> Evolution for LakeSink<T> {
    fn apply(&self, changes: &[SchemaChange]) -> Result<()> {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        self.table.migrate(changes, &clock)?;
        for change in changes {
            if let SchemaChange::DropTable(name) = change
                && !self.table.drop_copy(name, &clock)?
            {
                warn!(table = name, "the copy of a dropped table is kept, because it is in another catalog or store");
            }
        }
        Ok(())
    }

    fn target_name(&self) -> Option<String> {
        Some(self.table.copy_name())
    }

    fn renames_tables(&self) -> bool {
        false
    }

    fn can_widen(&self, from: &DataType, to: &DataType) -> bool {
        self.table.can_widen(from, to)
    }
}

impl<T: TableFormat> Partitioner for LakeSink<T> {
    fn partition_keys(&self, rows: &Batch) -> Vec<ArrayRef> {
        // the error of a row that does not fit is reported where the row is written
        self.layout.get().and_then(|layout| layout.partition_keys(rows).ok()).unwrap_or_default()
    }

    fn spreads_busy_partitions(&self) -> bool {
        self.spreads_busy_partitions
    }
}

impl<T: TableFormat> Staging for LakeSink<T> {
    fn how(&self) -> &'static str {
        T::HOW
    }

    fn repeats(&self) -> bool {
        self.is_at_least_once
    }

    fn find_markers(&self, search: &mut MarkerSearch) -> Result<Vec<FoundMarker>> {
        let found = |(name, epoch): (String, i64)| {
            Some(FoundMarker { shard: shard_of(&name)?, epoch: epoch.try_into().ok()?, store: None, target: None })
        };
        Ok(self.table.all_markers(&search.context.clock)?.into_iter().filter_map(found).collect())
    }

    fn expect_target(&self) {
        self.table.declared().set_resumed();
    }

    fn can_replace_contents(&self) -> bool {
        true
    }

    fn records(&self) -> SchemaRef {
        if self.key.is_empty() { Arc::clone(&self.columns) } else { with_weight(&self.columns) }
    }

    fn stager(&self, _shard: usize, _shards: usize, context: &Context) -> Result<Box<dyn Stager>> {
        let layout = self.layout.or_expected(|| self.table.expected_layout(&context.clock))?;
        let key = (!self.key.is_empty()).then(|| layout.columns().of_key(&self.key)).transpose()?;
        Ok(Box::new(LakeStager { records: self.records(), layout: Arc::clone(&self.layout), key }))
    }

    fn publisher(&self, shard: &ShardName, context: &Context) -> Result<Box<dyn Publisher>> {
        let committer = self.open_committer(std::slice::from_ref(shard), context)?;
        let published = committer.published(0);
        let (parts, destination) = self.own_commits(shard.shard, Arc::new(Mutex::new(committer)), context)?;
        Ok(Box::new(UploadPublisher::new(parts, destination, published)))
    }

    fn shared_commits(&self) -> Option<&dyn SharedCommits> {
        Some(self)
    }
}

impl<T: TableFormat> SharedCommits for LakeSink<T> {
    fn interval(&self) -> Option<Duration> {
        self.rolling.interval
    }

    fn committer(&self, shards: &[ShardName], context: &Context) -> Result<Box<dyn Committer>> {
        Ok(Box::new(self.open_committer(shards, context)?))
    }

    fn writer(&self, context: &Context) -> Result<Box<dyn ShardWriter>> {
        let layout = self.layout.recent(context.clock.as_ref(), || self.table.layout(&context.clock))?;
        Ok(Box::new(LakeWriter {
            table: Arc::clone(&self.table),
            layout: Arc::clone(&self.layout),
            clock: Arc::clone(&context.clock),
            binding: Arc::clone(&layout.columns().binding),
            records: self.records(),
            parts: self.parts(&layout, context)?,
            uploads: Uploads::new(&layout, &context.clock),
            has_rows: false,
        }))
    }
}

/// Keeps rows that the table cannot take out of checkpoints.
struct LakeStager<F> {
    records: SchemaRef,
    layout: Arc<CurrentLayout<F>>,
    key: Option<Columns>,
}

impl<F: DataFile> Stager for LakeStager<F> {
    fn stage(&mut self, rows: Batch) -> Result<Batch> {
        let layout = self.layout.get().expect("it was set for the stager");
        let Some(key) = &self.key else {
            layout.check(&rows)?;
            return renamed(&rows, &self.records);
        };
        let has_weights = rows.num_columns() == self.records.fields().len();
        let changes = if has_weights { rows } else { added(&rows, &with_weight(rows.schema_ref()))? };
        // of a deletion only the key counts
        key.convert(&changes)?;
        layout.check(&present_rows(&changes)?)?;
        renamed(&changes, &self.records)
    }
}

struct LakeWriter<T: TableFormat> {
    table: Arc<T>,
    layout: Arc<CurrentLayout<T::File>>,
    clock: Arc<dyn Clock>,
    binding: Arc<Binding>,
    records: SchemaRef,
    parts: Parts,
    uploads: Uploads<T::File>,
    /// True if it has got rows since its last committable.
    has_rows: bool,
}

impl<T: TableFormat> LakeWriter<T> {
    /// `records` that an earlier definition of the table has staged, with today's columns.
    fn adapted(&self, records: &Batch) -> Result<Batch> {
        let has_weights = |schema: &SchemaRef| schema.column_with_name(WEIGHT).is_some();
        let records = match (has_weights(records.schema_ref()), has_weights(&self.records)) {
            (false, true) => added(records, &with_weight(records.schema_ref()))?,
            (true, false) => {
                let error =
                    Error::invalid("the last checkpoint has upserts for the table, which is now only appended to");
                return Err(error.help("run the earlier definition once more and stop it, so that they are written"));
            }
            _ => records.clone(),
        };
        let staged = records.schema_ref();
        let mut columns = Vec::new();
        for (index, field) in self.records.fields().iter().enumerate() {
            let by_former_name = || find(staged.fields(), self.binding.former_name(index)?);
            let found = staged.index_of(field.name()).ok().or_else(by_former_name);
            let nulls = || new_null_array(field.data_type(), records.num_rows());
            let column = match found.map(|found| convert_column(records.column(found), field)) {
                // After such a migration a mirror writes all rows again.
                Some(Err(error)) if has_weights(staged) && field.is_nullable() => {
                    warn!(column = field.name(), %error, "rows from before the column's change of type get NULL in it");
                    nulls()
                }
                converted => converted.transpose()?.unwrap_or_else(nulls),
            };
            columns.push((field.name(), column));
        }
        renamed(&Batch::try_from_iter(columns).map_err(from_arrow)?, &self.records)
    }
}

impl<T: TableFormat> ShardWriter for LakeWriter<T> {
    fn write(&mut self, records: &Batch) -> Result<()> {
        if !std::mem::replace(&mut self.has_rows, true)
            && let Some(layout) = self.layout.get()
        {
            self.uploads = Uploads::new(&layout, &self.clock);
            self.parts.set_layout(layout);
        }
        if begins_replacement(records) {
            self.uploads.prepared.replaces_contents = true;
            return self.write(&records.slice(1, records.num_rows() - 1));
        }
        if *records.schema_ref() == self.records {
            self.parts.write(records)
        } else {
            self.parts.write(&self.adapted(records)?)
        }
    }

    fn upload(&mut self) -> Result<()> {
        self.parts.upload_complete(|part| self.uploads.upload(part))
    }

    fn is_full(&self) -> bool {
        self.parts.is_full()
    }

    fn close_files(&mut self) -> Result<()> {
        self.parts.close_all()
    }

    fn prepare(&mut self) -> Result<Vec<u8>> {
        fail::point("publish.begun")?;
        self.upload()?;
        fail::point("publish.flushed")?;
        // The old layout serves until the committer refuses it.
        _ = self.layout.recent(self.clock.as_ref(), || self.table.layout(&self.clock));
        self.has_rows = false;
        serde_json::to_vec(&self.uploads.take()).map_err(|error| Error::internal(error.to_string()))
    }
}

/// The destination of a shard that commits by itself.
struct OwnCommits<F> {
    shard: usize,
    uploads: Uploads<F>,
    committer: Arc<SharedCommitter<F>>,
    maintenance_interval: Duration,
}

impl<F: DataFile> Destination for OwnCommits<F> {
    fn upload(&mut self, part: &mut Part) -> Result<()> {
        self.uploads.upload(part)
    }

    fn commit(&mut self, epoch: Option<Epoch>) -> Result<()> {
        let mut committer = self.committer.lock().unwrap_or_else(PoisonError::into_inner);
        let epochs = epoch.map(|epoch| (0, epoch));
        committer.commit_files(std::slice::from_ref(&self.uploads.prepared), &[self.shard], epochs.as_slice())?;
        self.uploads.take();
        drop(committer);
        self.maintain();
        Ok(())
    }

    fn maintenance_interval(&self) -> Option<Duration> {
        Some(self.maintenance_interval)
    }

    fn maintain(&mut self) {
        if let Err(error) = self.committer.lock().unwrap_or_else(PoisonError::into_inner).maintain() {
            warn!(%error, "cannot maintain the table now");
        }
    }
}
