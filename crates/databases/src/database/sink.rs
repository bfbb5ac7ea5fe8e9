//! Writes rows to a table of an SQL database, either as they come, or exactly once: then they are kept with their checkpoint, and
//! published after its commit, together with those of the other tables of the database.
//!
//! Rows that are written as they come leave on another thread, an epoch or more in a transaction. If it is not
//! known whether a transaction was committed, it is repeated.

use super::at_start;
use super::connection::{Connect, Connection, Definition, Target};
use super::folded_keys::FoldedKeys;
use super::login::is_of_connection;
use super::markers;
use super::publish::DatabasePublisher;
use super::records::{Origin, Records};
use super::tables::Tables;
use super::write::TableWriter;
use super::writer::Writer;
use arrow::array::{AsArray, BooleanArray, Int64Array, StringArray};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{Int64Type, SchemaRef};
use highwater_connector::background::BackgroundShard;
use highwater_connector::column_lists::take_lists;
use highwater_connector::delay::Delay;
use highwater_connector::groups::{GroupMember, GroupPublisher, GroupShard, SingleShard};
use highwater_connector::markers::{FoundMarker, MarkerSearch};
use highwater_connector::probe::Probe;
use highwater_connector::schema_change::Evolution;
use highwater_connector::{Changes, Context, Partitioner, Publisher, Shard, ShardName, Sink, Stager, Staging, Table};
use highwater_core::batch::WEIGHT;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Clock;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

/// Asks the server about a table, over a connection of its own. It creates nothing.
pub trait Inspector: Send + Sync {
    /// See [`Sink::probe`].
    fn probe(&self, definition: &Definition, probe: &mut Probe);
}

/// A table that is written in transactions.
pub struct TableSink {
    connector: &'static str,
    connect: Connect,
    inspector: Box<dyn Inspector>,
    definition: Arc<Definition>,
    /// The address and the credentials, with unresolved secrets.
    group: String,
    /// The tables of its group, and its index among them.
    tables: OnceLock<(Arc<Tables>, usize)>,
    /// The location of the checkpoint store, which the markers record.
    store: OnceLock<String>,
    folded_keys: Option<FoldedKeys>,
}

impl TableSink {
    /// The sink of `connector` for `table`. The server is not contacted yet.
    pub fn new(
        connector: &'static str,
        table: &Table,
        definition: Definition,
        connect: Connect,
        inspector: Box<dyn Inspector>,
    ) -> Self {
        let login = table.options.all().filter(|(name, _)| is_of_connection(name));
        TableSink {
            connector,
            connect,
            inspector,
            definition: Arc::new(definition),
            group: Vec::from_iter(login.map(|(name, option)| format!("{name}={}", option.text))).join("\0"),
            tables: OnceLock::new(),
            store: OnceLock::new(),
            folded_keys: FoldedKeys::of(&table.schema, &table.primary_key),
        }
    }

    /// A sink that has joined no group is one of its own.
    fn tables(&self) -> &(Arc<Tables>, usize) {
        self.tables.get_or_init(|| (Tables::new(self.connector, &self.connect, vec![Arc::clone(&self.definition)]), 0))
    }

    /// Checks the table at the start of a pipeline.
    fn start(&self, context: &Context) -> Result<Arc<Target>> {
        let (tables, table) = self.tables();
        at_start(context.clock.as_ref(), || tables.prepare(*table, &context.clock))
    }

    /// True if the table has the comment of this copy, or if a `pipeline` of this name has published to it.
    fn is_own_copy(&self, connection: &mut dyn Connection, pipeline: Option<&str>) -> Result<bool> {
        let table = self.definition.as_ref();
        let comment = connection.comments(&[table])?.remove(0);
        if table.copy_comment.get().is_some_and(|own| comment.contains(own)) {
            return Ok(true);
        }
        let Some(pipeline) = pipeline else { return Ok(false) };
        let progress = connection.presumed_progress_table(table)?;
        let condition = format!("pipeline = {}", connection.literal(pipeline));
        match markers::read_newest(connection, &progress, &condition) {
            // There is no progress table.
            Err(error) if error.kind() == ErrorKind::Invalid => Ok(false),
            found => Ok(found?.iter().any(|(_, sink, _)| *sink == table.sink)),
        }
    }
}

impl Sink for TableSink {
    fn single(&self) -> bool {
        false
    }

    fn changes(&self) -> Changes {
        if self.definition.key.is_empty() { Changes::AppendOnly } else { Changes::Keyed }
    }

    fn deletes_by_key_alone(&self) -> bool {
        true
    }

    fn keeps_omitted_columns(&self) -> bool {
        true
    }

    fn equivalent_keys(&self) -> Option<&dyn Partitioner> {
        Some(self.folded_keys.as_ref()?)
    }

    fn open(&self, shard: usize, shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        let stager = self.stager(shard, shards, context)?;
        let mut table = TableWriter::new(&self.definition, Ok(self.start(context)?), false, &context.clock);
        table.has_other_writers = context.workers > 1;
        let (tables, index) = self.tables().clone();
        let thread = tables.thread_for(index);
        let clock = Arc::clone(&context.clock);
        let attempt = move |rows: &[Batch]| {
            tables.with_connection(|connection| {
                let place = table.definition.place(connection.as_ref());
                let mut writer = Writer::new(connection, vec![table.clone()], &clock);
                let watched = writer.watch_by(&tables.watch);
                let written =
                    watched.end(write_now(&mut writer, rows, Origin { since: clock.monotonic(), ..Origin::default() }));
                written.map_err(|error| if error.place().is_some() { error } else { error.within(place) })?;
                Ok(writer.connection)
            })
        };
        Ok(Box::new(BackgroundShard::on_thread(thread, self.connector, stager, Box::new(attempt), &context.clock)))
    }

    fn staging(&self) -> Option<&dyn Staging> {
        Some(self)
    }

    fn evolution(&self) -> Option<&dyn Evolution> {
        Some(self.definition.alterer.as_ref()?)
    }

    fn delay(&self, _clock: &dyn Clock) -> Option<Delay> {
        self.tables.get()?.0.watch.delay_of(&self.definition)
    }

    fn has_rows(&self, _context: &Context) -> Result<bool> {
        let mut connection = (self.connect)()?;
        connection.has_rows(&self.definition).map_err(|error| error.within(self.definition.place(connection.as_ref())))
    }

    fn has_rows_of_others(&self, pipeline: Option<&str>, context: &Context) -> Result<bool> {
        let mut has_others = false;
        self.tables().0.with_connection_at_start(context.clock.as_ref(), |mut connection| {
            let place = self.definition.place(connection.as_ref());
            has_others = connection.has_rows(&self.definition).map_err(|error| error.within(&place))?
                && !self.is_own_copy(connection.as_mut(), pipeline).map_err(|error| error.within(&place))?;
            Ok(connection)
        })?;
        Ok(has_others)
    }

    fn probe(&self, probe: &mut Probe) {
        self.inspector.probe(&self.definition, probe);
    }
}

impl Staging for TableSink {
    fn how(&self) -> &'static str {
        "transactions"
    }

    fn name_store(&self, location: &str) {
        self.store.get_or_init(|| location.to_owned());
    }

    fn find_markers(&self, search: &mut MarkerSearch) -> Result<Vec<FoundMarker>> {
        // The progress table is beside the table, so the tables of one schema share it.
        let schema = self.definition.name.rsplit_once('.').map(|(schema, _)| schema);
        let place = format!("{:?}", (&self.group, schema, &self.definition.progress));
        let read = |search: &MarkerSearch| {
            let mut connection = at_start(search.context.clock.as_ref(), || (self.connect)())?;
            let progress = connection.presumed_progress_table(&self.definition)?;
            let mut found = Vec::new();
            for pipeline in &search.pipelines {
                match markers::read_of_pipeline(connection.as_mut(), &progress, pipeline) {
                    // The table does not exist yet, or the publisher reports the right that is missing.
                    Err(error) if error.kind() == ErrorKind::Invalid => break,
                    markers => found.extend(markers?),
                }
            }
            Ok(found)
        };
        let (sink, label) = (search.own.table.clone(), markers::label_of(&self.definition.name));
        // Any marker of the pipeline's own incarnation can show that its store is behind.
        let wants_all = !search.wants_others;
        let is_wanted = |marker: &&FoundMarker| wants_all || markers::is_about(marker, &sink, Some(&label));
        Ok(search.read_once(place, read)?.iter().filter(is_wanted).cloned().collect())
    }

    fn watches_marker(&self) -> bool {
        true
    }

    fn acknowledgements(&self) -> u64 {
        self.definition.answers.load(Ordering::Relaxed)
    }

    fn expect_target(&self) {
        self.definition.is_resumed.store(true, Ordering::Relaxed);
        self.definition.creation().iter().for_each(|creation| creation.note_existing());
    }

    fn can_replace_contents(&self) -> bool {
        true
    }

    fn expect_replacement(&self) {
        self.definition.awaits_key.store(self.definition.alterer.is_some(), Ordering::Relaxed);
    }

    fn records(&self) -> SchemaRef {
        Arc::clone(&self.definition.records)
    }

    fn stager(&self, _shard: usize, _shards: usize, context: &Context) -> Result<Box<dyn Stager>> {
        let target = self.start(context)?;
        let (tables, table) = self.tables().clone();
        Ok(Box::new(CheckedStager { tables, table, target, clock: Arc::clone(&context.clock) }))
    }

    fn publisher(&self, shard: &ShardName, context: &Context) -> Result<Box<dyn Publisher>> {
        Ok(Box::new(SingleShard::open(self, shard, context)?))
    }

    fn group_member(&self) -> Option<&dyn GroupMember> {
        Some(self)
    }
}

impl GroupMember for TableSink {
    fn group(&self) -> &str {
        &self.group
    }

    fn join(&self, members: &[&dyn GroupMember]) {
        let sinks: Vec<&TableSink> = members.iter().filter_map(|member| member.downcast()).collect();
        let (tables, _) = self.tables.get_or_init(|| {
            let definitions = sinks.iter().map(|sink| Arc::clone(&sink.definition)).collect();
            (Tables::new(self.connector, &self.connect, definitions), 0)
        });
        // A sink that was opened before the run stays on its own.
        if tables.count() == sinks.len() {
            for (index, sink) in sinks.iter().enumerate() {
                sink.tables.get_or_init(|| (Arc::clone(tables), index));
            }
        }
    }

    fn mark_as_copy(&self, pipeline: &str) {
        self.definition.copy_comment.get_or_init(|| format!("Highwater writes this copy in pipeline {pipeline}."));
    }

    fn unchecked_stager(&self, shard: usize, context: &Context) -> Result<Option<Box<dyn Stager>>> {
        // The table has to exist before the first checkpoint. Other processes need no connection.
        if shard == 0
            && let Err(error) = self.start(context)
            && !self.definition.can_start_aside(&error)
        {
            return Err(error);
        }
        Ok(Some(Box::new(UncheckedStager(Arc::clone(&self.definition)))))
    }

    fn group_publisher(&self, shards: &[GroupShard], context: &Context) -> Result<Box<dyn GroupPublisher>> {
        let mut tables = Vec::new();
        for shards in shards.chunk_by(|one, next| one.name.table == next.name.table) {
            let sink: &TableSink =
                shards[0].member.downcast().ok_or_else(|| Error::internal("a group has two connectors"))?;
            let (shared, index) = sink.tables();
            let target = match shared.prepare(*index, &context.clock) {
                Err(error) if shards[0].may_set_aside && sink.definition.can_start_aside(&error) => Err(error),
                target => Ok(target?),
            };
            let mut writer = TableWriter::new(&sink.definition, target, shards[0].may_set_aside, &context.clock);
            writer.has_other_writers = shards.len() < context.workers;
            tables.push((writer, shards));
        }
        Ok(Box::new(DatabasePublisher::open(
            self.connector,
            &self.connect,
            &self.tables().0.watch,
            tables,
            self.store.get(),
            context,
        )?))
    }
}

/// Turns rows into the records of this table.
struct UncheckedStager(Arc<Definition>);

impl Stager for UncheckedStager {
    fn stage(&mut self, mut rows: Batch) -> Result<Batch> {
        let Definition { schema, key, column_lists, records, .. } = self.0.as_ref();
        let count = rows.num_rows();
        let lists = take_lists(&mut rows);
        let mut columns = rows.columns().to_vec();
        // without deletions there is no weight
        if !key.is_empty() && columns.len() == schema.fields().len() {
            columns.push(Arc::new(Int64Array::from(vec![1; count])));
        }
        // A record has its list even if all have the same, because a later definition may publish it.
        if let Some(list) = column_lists.first() {
            columns.push(lists.unwrap_or_else(|| Arc::new(StringArray::from_iter_values(vec![list; count]))));
        }
        batch_of(Arc::clone(records), columns, count)
    }
}

/// Also refuses the rows that fit neither the `target` of the run's start nor the present one.
struct CheckedStager {
    tables: Arc<Tables>,
    table: usize,
    target: Arc<Target>,
    clock: Arc<dyn Clock>,
}

impl Stager for CheckedStager {
    fn stage(&mut self, rows: Batch) -> Result<Batch> {
        let definition = self.tables.definition(self.table);
        let records = UncheckedStager(Arc::clone(definition)).stage(rows)?;
        let insertions = insertions(&records)?;
        let check = |target: &Target| {
            definition.check(target, &insertions)?;
            // a deletion needs only the key
            if insertions.num_rows() < records.num_rows() { definition.check_keys(target, &records) } else { Ok(()) }
        };
        if check(&self.target).is_err() {
            self.tables.check_present(self.table, check, self.clock.as_ref())?;
        }
        Ok(records)
    }
}

/// The records that are no deletions.
fn insertions(records: &Batch) -> Result<Batch> {
    let weights = records.column_by_name(WEIGHT).map(|weights| weights.as_primitive::<Int64Type>());
    match weights.filter(|weights| weights.values().iter().any(|weight| *weight < 0)) {
        None => Ok(records.clone()),
        Some(weights) => {
            let kept = weights.values().iter().map(|weight| *weight > 0).collect::<Vec<_>>();
            filter_record_batch(records, &BooleanArray::from(kept)).map_err(from_arrow)
        }
    }
}

/// Writes `rows` to the only table of `writer` in one transaction, and those that are blocked in further ones.
fn write_now(writer: &mut Writer, rows: &[Batch], origin: Origin) -> Result<()> {
    writer.refresh(&[0])?;
    writer.connection.begin()?;
    rows.iter().try_for_each(|rows| writer.add(0, Records::new(rows.clone(), origin)))?;
    loop {
        writer.settle()?;
        let table = &writer.tables[0];
        if let Some((_, error)) = table.refused.first() {
            return Err(error.clone());
        }
        if table.waiting_rows() == 0 {
            return writer.connection.run("COMMIT");
        }
        // Another shard may be waiting for these rows. Without a key the transaction stays open, because they cannot be written twice.
        if table.has_key() {
            writer.connection.run("COMMIT")?;
            writer.connection.begin()?;
        }
        writer.pause();
    }
}
