//! Connectors: how tables are read from and written to external systems.
//!
//! A [`Source`] or [`Sink`] is a table's definition, checked and immutable, the same in every process. What it opens is
//! local to one worker: a [`Split`] is a part of a source that is read in order, a [`Shard`] is one worker's part of a sink.
//!
//! ```text
//! Source ── splits(), later discover() on worker 0 ──▶ names, assigned to workers ── open() ──▶ Split ── poll() ──▶ batches
//! Sink   ── open() on each worker ─▶ Shard ── write() … flush() ──▶ epoch written
//! ```
//! A [`Lookup`] is a third kind of table: it is queried by key while the pipeline runs, on dedicated threads. No call
//! may block the worker for longer than a few milliseconds, except `splits`, `open` and `finish`.

pub mod aws;
pub mod bad;
pub mod buckets;
pub mod catalog;
pub mod certificates;
#[doc(hidden)]
pub mod cloud;
pub mod column_lists;
pub mod commits;
#[doc(hidden)]
pub mod counts;
pub mod delay;
pub mod flink;
#[doc(hidden)]
pub mod google;
pub mod markers;
pub mod memory;
pub mod mirror_copy;
pub mod own_topics;
pub mod parts;
pub mod passwords;
pub mod pause;
pub mod pins;
pub mod probe;
pub mod redirects;
pub mod refusals;
pub mod replacement;
pub mod request_size;
pub mod retry;
pub mod schema_change;
pub mod table_status;
pub mod threads;
pub mod unset_references;
pub mod values;

pub mod background;
pub mod chunks;
pub mod formats;
pub mod groups;
pub mod idempotent;
pub mod key_text;
pub mod log;
pub mod lookup_options;
pub mod metadata;
pub mod oauth;
pub mod options;
pub mod registry;
mod reservation;
mod secret;

pub use formats::{FORMATS, FormatSpec};
pub use metadata::{MetadataColumn, MetadataSpec, find as find_metadata};
pub use options::{NamedOption, OptionSpec, OptionText, Options, Preset, Side, Takes};
pub use reservation::{Release, Releaser, Reservation};
pub use secret::Secret;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use bad::{Origin, Refused};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result, nearest};
use highwater_core::time::{Clock, Epoch, Micros, Watermark};
use highwater_format::ranges::ColumnRanges;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::Waker;
use std::time::Duration;

/// A table that is read.
pub trait Source: Send + Sync {
    /// The source that this one wraps. Every method with a default then passes its call on, so a wrapper cannot forget one.
    fn wrapped(&self) -> Option<&dyn Source> {
        None
    }
    /// The columns that are read from the external system, without computed ones.
    fn schema(&self) -> SchemaRef;
    /// True if the input ends by itself.
    fn bounded(&self) -> bool;
    /// How an unbounded source goes on after a restart. Unless that is [`Recovery::None`], a pipeline that writes its rows needs checkpoints.
    fn recovery(&self) -> Recovery {
        self.wrapped().map_or(Recovery::Position, Source::recovery)
    }
    /// The approximate number of rows that the table has now, by which the planner orders joins. It must be quick, and use no network.
    fn estimated_rows(&self) -> Option<u64> {
        self.wrapped()?.estimated_rows()
    }
    /// Whether the rows are final, a changelog or upserts. It decides which columns the splits' batches have.
    fn gives(&self) -> Gives {
        self.wrapped().map_or(Gives::Rows, Source::gives)
    }
    /// True if its changes may begin without the rows that exist, as those of a topic do, so that a key may be deleted which it never gave.
    fn skips_earlier_rows(&self) -> bool {
        self.wrapped().is_some_and(Source::skips_earlier_rows)
    }
    /// True if a value that an update [omits](highwater_format::change::OMITTED) is never NULL, so that a kept row with NULL there lacks it.
    fn omits_no_nulls(&self) -> bool {
        self.wrapped().is_some_and(Source::omits_no_nulls)
    }
    /// The order of the rows. It decides when they move the watermark, and whether splits are read side by side.
    fn row_order(&self) -> RowOrder {
        self.wrapped().map_or(RowOrder::WithinSplits, Source::row_order)
    }
    /// True if each split continues the one that was listed before it, as files and their pieces do. Then the source is read as by
    /// [`RowOrder::AcrossSplits`] if it gives changes, or where the order of arrival decides a result.
    fn has_consecutive_splits(&self) -> bool {
        self.wrapped().is_some_and(Source::has_consecutive_splits)
    }
    /// True if the source reads from the broker called `embedded`, which the process has to start.
    fn embedded(&self) -> bool {
        self.wrapped().is_some_and(Source::embedded)
    }
    /// A hash of the rows, if they are in the definition itself. It is a part of the plan's identity: two tables with
    /// the same columns and other rows differ by it.
    fn digest(&self) -> Option<[u8; 32]> {
        self.wrapped()?.digest()
    }
    /// Lists the splits that exist now. Each name holds all that is needed to open the split on another machine: for a
    /// topic, the partition with its start and end offsets. Called once, on worker 0; the order of the names is the order of
    /// the splits.
    fn splits(&self, context: &Context) -> Result<Vec<String>>;
    /// The options that choose the start, as text, if a later call of [`Source::splits`] may skip rows that an earlier one includes, as
    /// with `latest-offset`. The splits are then stored before they are read. A run that follows a crash before the first checkpoint
    /// [resumes](Source::resume) them, unless this text or the [input](Source::input) has changed.
    fn relative_start(&self) -> Option<String> {
        self.wrapped()?.relative_start()
    }
    /// Like [`Source::splits`], for a pipeline that reads its input again from `rewind`. None if the source cannot choose where it
    /// begins: it is then read as at a first start.
    fn rewound_splits(&self, rewind: highwater_core::time::Rewind, context: &Context) -> Result<Option<Vec<String>>> {
        self.wrapped().map_or(Ok(None), |source| source.rewound_splits(rewind, context))
    }
    /// As [`Source::splits`], and called instead of it, for a pipeline that will resume from checkpoints. The source
    /// may reserve something for `owner` in the external system, such as a replication slot. Called again if the run
    /// dies before its first checkpoint.
    fn reserve(&self, owner: &Owner, context: &Context) -> Result<Vec<String>> {
        self.wrapped().map_or_else(|| self.splits(context), |source| source.reserve(owner, context))
    }
    /// Undoes [`Source::reserve`] when the pipeline's state is removed. `splits` are those of the last checkpoint, if
    /// there is one. Returns a description of what was removed.
    fn release(&self, owner: &Owner, splits: &[SplitStart], context: &Context) -> Result<Vec<String>> {
        self.wrapped().map_or(Ok(Vec::new()), |source| source.release(owner, splits, context))
    }
    /// The reservations that `splits` use or, if there are none, that [`Source::reserve`] is about to make for `owner`. It
    /// does no I/O. They are recorded in the checkpoint store, and released once no table of the pipeline uses them.
    fn reservations(&self, owner: &Owner, splits: &[SplitStart]) -> Result<Vec<Reservation>> {
        self.wrapped().map_or(Ok(Vec::new()), |source| source.reservations(owner, splits))
    }
    /// Releases reservations, also those of other tables, with this table's credentials.
    fn releaser(&self) -> Option<Arc<dyn Releaser>> {
        self.wrapped()?.releaser()
    }
    /// True if its splits can hand records back: see [`Split::reject`].
    fn can_reject(&self) -> bool {
        self.wrapped().is_some_and(Source::can_reject)
    }
    /// The split called `split` in words, if its name is not meant for people: `topic "words", partition 2`.
    fn describe(&self, split: &str) -> Option<String> {
        self.wrapped()?.describe(split)
    }
    /// Identifies the records that the positions of `split` refer to, if its name also says what differs between two listings, such as the
    /// size of a file.
    fn stable_name(&self, split: &str) -> Option<String> {
        self.wrapped()?.stable_name(split)
    }
    /// The input that the table names, in words and without secrets: `topic "words"`. Checkpoints record it, so that a definition
    /// which names another one is refused.
    fn input(&self) -> Option<String> {
        self.wrapped()?.input()
    }
    /// Whether the split called `split`, which a checkpoint has, is a part of the [input](Source::input). None if its name does not tell.
    fn is_of_input(&self, split: &str) -> Option<bool> {
        self.wrapped()?.is_of_input(split)
    }
    /// True if `splits` were read from this [input](Source::input) before it was renamed or moved. It may ask the external system.
    fn was_renamed(&self, splits: &[SplitStart], context: &Context) -> Result<bool> {
        self.wrapped().map_or(Ok(false), |source| source.was_renamed(splits, context))
    }
    /// The phase in which the split called `split` is read.
    fn phase(&self, split: &str) -> Phase {
        self.wrapped().map_or(Phase::Any, |source| source.phase(split))
    }
    /// True if the splits are the files of a table's [commits](Source::commit_of), and epochs are to end between commits. Each search must
    /// then find whole commits, and each split must end.
    fn keeps_commits_whole(&self) -> bool {
        self.wrapped().is_some_and(Source::keeps_commits_whole)
    }
    /// Identifies the commit of the split called `split`. The splits of a commit are listed one after the other.
    fn commit_of(&self, split: &str) -> Option<i64> {
        self.wrapped()?.commit_of(split)
    }
    /// Allows the source to skip files without a row in `ranges`. Called before a run lists or opens splits. If the run `is_recorded` in
    /// checkpoints, such files must still be listed, and [`Source::reopen`] must read them for queries that are added later.
    #[doc(hidden)]
    fn restrict(&self, ranges: &ColumnRanges, is_recorded: bool) {
        self.wrapped().into_iter().for_each(|source| source.restrict(ranges, is_recorded));
    }
    /// The transaction log that the source reads, if it has one. Epochs then end at commits: see [`Split::log_progress`].
    fn log(&self) -> Option<log::Log<'_>> {
        self.wrapped()?.log()
    }
    /// Lets the `tables` of this connector that have a [log](Source::log) share connections, snapshots and reservations. Called once in a run, on
    /// worker 0, for the first of them. It may rename their splits, and list those of new tables in place of [`Source::reserve`].
    fn read_together(&self, tables: &mut [log::LogTable], context: &Context) -> Result<()> {
        self.wrapped().map_or(Ok(()), |source| source.read_together(tables, context))
    }
    /// Calls [`Source::resume`] for `tables` of this connector that have a [log](Source::log), so that they can share a connection. Returns the
    /// result of each table, or an error that concerns all.
    fn resume_together(
        &self,
        tables: &[log::LogTable],
        accept_gap: bool,
        context: &Context,
    ) -> Result<Vec<Result<Vec<SplitStart>>>> {
        match self.wrapped() {
            Some(source) => source.resume_together(tables, accept_gap, context),
            None => Ok(tables.iter().map(|table| table.source.resume(table.starts(), accept_gap, context)).collect()),
        }
    }
    /// True if `host` can [admit](Source::admit) this table. It does no I/O.
    fn can_join(&self, host: &dyn Source) -> bool {
        self.wrapped().is_some_and(|source| source.can_join(host))
    }
    /// Begins a snapshot of `tables` while this source is reading its [log](Source::log), and lists the splits of each. A split of changes joins
    /// this source's connection when it is first polled. Called on a thread that may wait; no rows are acknowledged meanwhile.
    fn admit(&self, tables: &[log::LogTable], context: &Context) -> Result<Vec<Result<Vec<String>>>> {
        let source = self.wrapped().ok_or_else(|| Error::internal("the source admits no tables"))?;
        source.admit(tables, context)
    }
    /// Opens one snapshot of `tables`, which share this source's [log](Source::log), without creating or changing anything in the database.
    /// Returns a split for each table, or none if the connector cannot do this. The splits are read one after the other. They give plain
    /// rows, whose columns are identified by name.
    fn scan_together(&self, tables: &[log::TableScan], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        self.wrapped().map_or(Ok(Vec::new()), |source| source.scan_together(tables, context))
    }
    /// The source's guarantee in a pipeline with or without checkpoints, as a line for EXPLAIN.
    fn guarantee(&self, checkpoints: bool) -> Option<String> {
        self.wrapped()?.guarantee(checkpoints)
    }
    /// The interval between searches for new splits. None: a run has only the splits with which it begins.
    fn discovery_interval(&self) -> Option<Duration> {
        self.wrapped()?.discovery_interval()
    }
    /// For how long new rows may go unnoticed while the source is idle. After an idle time the watermark waits about so long for all
    /// sources to wake up. None: they are noticed at once.
    fn polling_interval(&self) -> Option<Duration> {
        match self.wrapped() {
            Some(source) => source.polling_interval(),
            None => self.discovery_interval().filter(|_| self.has_consecutive_splits()),
        }
    }
    /// Allows the splits that are opened from now on to hold new rows back for up to `delay` while they are caught up, so that they
    /// need fewer requests. It does no I/O.
    fn allow_delay(&self, delay: Duration) {
        self.wrapped().into_iter().for_each(|source| source.allow_delay(delay));
    }
    /// True if the splits are the partitions of topics, whose number limits the workers that can read.
    fn has_partitions(&self) -> bool {
        self.wrapped().is_some_and(Source::has_partitions)
    }
    /// True if the table names one of the `written` topics, and not only a pattern that matches it.
    #[doc(hidden)]
    fn names_topic_of(&self, written: &own_topics::WrittenTopics) -> bool {
        self.wrapped().is_some_and(|source| source.names_topic_of(written))
    }
    /// Keeps a pattern from matching the pipeline's `own` topics, and returns warnings about them. Called by the planner; it does no I/O.
    #[doc(hidden)]
    fn exclude_topics(&self, own: &own_topics::OwnTopics) -> Vec<String> {
        self.wrapped().map_or_else(Vec::new, |source| source.exclude_topics(own))
    }
    /// Lets those of the restored `splits` end that are [excluded](Source::exclude_topics) now. It is no part of [`Source::resume`], because
    /// a replay still has to read them.
    #[doc(hidden)]
    fn end_excluded(&self, splits: &mut [SplitStart]) -> Result<()> {
        self.wrapped().map_or(Ok(()), |source| source.end_excluded(splits))
    }
    /// True if new splits take over from earlier ones that [end silently](Split::ends_silently), so that the watermark needs an idle timeout.
    fn needs_idle_timeout(&self) -> bool {
        self.wrapped().is_some_and(Source::needs_idle_timeout)
    }
    /// True if a watermark is released only after a call of [`Source::discover`] that began when its rows had been read, so that the rows of
    /// a new split are not late. The call must then be cheap enough for several a second. It needs a [`Source::discovery_interval`].
    fn discovers_before_watermarks(&self) -> bool {
        self.wrapped().is_some_and(Source::discovers_before_watermarks)
    }
    /// True if a restart looks for new splits although there is no [`Source::discovery_interval`].
    fn discovers_at_restart(&self) -> bool {
        self.wrapped().is_some_and(|source| source.discovers_at_restart())
    }
    /// Lists the splits that were added since `known` were listed, named as by [`Source::splits`]. Called for worker 0
    /// on a dedicated thread, so it may block. The new splits are opened while the others are read. After a restart it is
    /// also called once before any split is opened; then every error ends the run.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) to be called again later; any other error ends the
    /// run.
    fn discover(&self, known: &[String], context: &Context) -> Result<Vec<String>> {
        self.wrapped().map_or(Ok(Vec::new()), |source| source.discover(known, context))
    }
    /// The indexes of the `known` splits that [`Source::discover`] need not know of any more, such as files that were deleted. Each is
    /// forgotten once it is read to its end, so that checkpoints do not grow with all splits that there ever were. The last one is always
    /// kept. Called on the thread of `discover`, at the start and after that has found splits.
    fn obsolete(&self, known: &[String], context: &Context) -> Result<Vec<usize>> {
        self.wrapped().map_or(Ok(Vec::new()), |source| source.obsolete(known, context))
    }
    /// True if a source with a key and a [log](Source::log) is to be read from a new snapshot, instead of going on with the restored `splits`.
    /// Its splits are then listed as at a first start, and the keys that the snapshot lacks are deleted.
    fn wants_new_snapshot(&self, splits: &[SplitStart]) -> bool {
        self.wrapped().is_some_and(|source| source.wants_new_snapshot(splits))
    }
    /// True if a [gap](Error::gap) restarts the pipeline with a [new snapshot](Source::wants_new_snapshot), instead of ending it.
    fn snapshots_after_gap(&self) -> bool {
        self.wrapped().is_some_and(Source::snapshots_after_gap)
    }
    /// The index that the source needs of its table's rows, if any. It is known once the splits are listed or resumed. If several processes
    /// keep the rows, the table takes a new snapshot at each start instead.
    fn row_index(&self) -> Option<&dyn log::RowIndex> {
        self.wrapped()?.row_index()
    }
    /// True if only the keys of the newest rows are to be kept. The table may then only be copied into keyed sinks.
    fn keeps_only_keys(&self) -> bool {
        self.wrapped().is_some_and(Source::keeps_only_keys)
    }
    /// The columns of [`Source::schema`] that tell when a row was changed. A row of a new snapshot that differs in nothing else is unchanged.
    fn change_time_columns(&self) -> Vec<usize> {
        self.wrapped().map_or_else(Vec::new, Source::change_time_columns)
    }
    /// Checks after a restart that each split can be resumed from its recorded position, and returns the splits to
    /// open. Called on worker 0 before anything is opened.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if the next rows are gone, or if the split was replaced
    /// by another of the same name: waiting does not help. The error says how much is missing. With `accept_gap`,
    /// reading continues after the gap instead.
    fn resume(&self, splits: Vec<SplitStart>, accept_gap: bool, context: &Context) -> Result<Vec<SplitStart>> {
        match self.wrapped() {
            Some(source) => source.resume(splits, accept_gap, context),
            None => Ok(splits),
        }
    }
    /// Opens the splits that one worker reads, at the start or when new ones are found. Returns them in the order of
    /// `splits`.
    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>>;
    /// True if the split called `split` gives the same rows when it is opened again at its start, as long as [`Source::resume`] accepts
    /// that. Steps that are added to the pipeline then get these rows.
    fn can_reread(&self, split: &str) -> bool {
        self.wrapped().is_some_and(|source| source.can_reread(split))
    }
    /// The name of a split that gives the net rows of the split called `split` and of all earlier ones. Steps that are added to the
    /// pipeline read it in place of splits that are [forgotten](Source::obsolete).
    fn summary_until(&self, split: &str) -> Option<String> {
        self.wrapped()?.summary_until(split)
    }
    /// True if one of `splits` is compacted: read again, it may lack rows that later ones with their key have replaced.
    fn is_compacted(&self, splits: &[SplitStart], context: &Context) -> Result<bool> {
        self.wrapped().map_or(Ok(false), |source| source.is_compacted(splits, context))
    }
    /// As [`Source::open`], for splits that are [read again](Source::can_reread), without delay. No row is needed from the positions `ends` on:
    /// a batch that takes the position beyond its end is read once more, row by row.
    fn reopen(&self, splits: &[SplitStart], ends: &[u64], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        self.wrapped().map_or_else(|| self.open(splits, context), |source| source.reopen(splits, ends, context))
    }
    /// Reports the progress of `pipeline` to the external system, for monitoring tools: a consumer group's offsets, for
    /// example. None if there is no such place, or if the table's options turn it off. The pipeline never reads it
    /// back.
    fn follower(&self, pipeline: &str) -> Option<Box<dyn Follower>> {
        self.wrapped()?.follower(pipeline)
    }
    /// Tries what the table needs of its external system, for `highwater check --connect`. See [`probe`] for what it must not do.
    fn probe(&self, probe: &mut probe::Probe) {
        match self.wrapped() {
            Some(source) => source.probe(probe),
            None => probe.not_supported(),
        }
    }
}

/// Identifies a table of a pipeline in its checkpoint store: at most 48 of `[a-z0-9_]`, which begin with the pipeline's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner(String);

impl Owner {
    /// The most letters of the names of the pipeline and the table that an identity has.
    const NAME_LETTERS: usize = 35;

    /// The identity of `table` in `pipeline`, whose checkpoints are at the absolute location `store`.
    pub fn new(store: &str, pipeline: &str, table: &str) -> Self {
        let plain = |letter: char| if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '_' };
        let name: String = format!("{pipeline}_{table}").chars().map(plain).take(Self::NAME_LETTERS).collect();
        let hash = blake3::hash([store, pipeline, table].join("\0").as_bytes()).to_hex();
        Owner(format!("{name}_{}", &hash[..12]))
    }

    /// True if the `other` identity shows the same names of pipeline and table, so that only the stores differ.
    pub fn is_namesake_of(&self, other: &str) -> bool {
        let [own, other] = [self.as_str(), other].map(|text| text.rsplit_once('_').map(|(name, _)| name));
        own == other && own.is_some_and(|name| name.len() < Self::NAME_LETTERS)
    }

    /// The identity as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// How a source continues after a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Recovery {
    /// It begins anew, whatever it has read before.
    None,
    /// It resumes from the position in a checkpoint.
    Position,
    /// Its senders repeat the rows that it has not [acknowledged](Split::acknowledgement), and no others.
    Acknowledge,
}

/// The order of a source's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RowOrder {
    /// Each split has an order of its own, as a partition has. Splits are read side by side.
    WithinSplits,
    /// The splits form one sequence, as files of changes do. One worker reads them, each when those that were listed before it
    /// have ended or [caught up](Split::caught_up).
    AcrossSplits,
    /// The rows of a split are a set, as those of a table's data file are. They move the watermark when the split has ended.
    Unordered,
}

/// The order among the splits of a source that begins with a snapshot of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// The split is read from the start of the run.
    Any,
    /// A part of a snapshot, which does not outlive the run. No checkpoint is taken until all such splits have ended.
    Snapshot,
    /// A part of a snapshot that a later run can complete, so checkpoints are taken while it is read.
    ResumableSnapshot,
    /// The split is first polled in an epoch after the snapshot's last one. It holds the watermark back until then, and begins
    /// with the highest one of the snapshot.
    AfterSnapshot,
}

/// Confirms to the external system that rows are durable. It must not block. See [`Split::acknowledgement`].
pub type Acknowledgement = Box<dyn FnOnce()>;

/// Reports to the external system how far committed checkpoints have read. See [`Source::follower`].
pub trait Follower: Send {
    /// Called after each commit of a checkpoint. `splits` are all splits that were ever read, each with the position of its
    /// next row. Runs on a thread that may wait for some seconds; the next call makes up for one that was missed.
    ///
    /// # Errors
    /// They are logged and do not end the run.
    fn committed(&mut self, splits: &[SplitStart], context: &Context) -> Result<()>;
}

/// Whether a source's rows are final, a changelog or upserts. In each case a batch has one row for each record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gives {
    /// Rows that are never retracted. Batches have the columns of [`Source::schema`].
    Rows,
    /// A changelog: batches have the columns of [`change::schema`](highwater_format::change::schema) over those of
    /// [`Source::schema`]. If the table has a PRIMARY KEY, the newest row of each key counts: a change may then come twice,
    /// a retraction needs only the key, and an update may [omit](highwater_format::change::OMITTED) unchanged values.
    Changes,
    /// Upserts: the newest row of each PRIMARY KEY counts. Batches have the columns of [`Source::schema`], the key's among
    /// them, and a weight as the last column: +1 for the key's new row, -1 if the key is deleted; then only the key's
    /// columns count. All records of a key are in one split, unless the order is [`RowOrder::AcrossSplits`].
    Upserts,
}

impl Gives {
    /// True if only the newest row of each `key` (the PRIMARY KEY) is kept, regardless of the changelog's earlier rows.
    pub fn newest(self, key: &[usize]) -> bool {
        match self {
            Gives::Rows => false,
            Gives::Changes => !key.is_empty(),
            Gives::Upserts => true,
        }
    }
}

/// A split of a source, and the position at which to start reading it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitStart {
    /// The name that [`Source::splits`] or [`Source::discover`] gave it, followed by its [cursor](SplitStart::cursor) if it
    /// has one.
    pub name: String,
    /// The value of [`Split::position`] after the last row that was processed. None: start at the position in the name.
    pub position: Option<u64>,
}

impl SplitStart {
    /// The split from its start.
    pub fn whole(name: impl Into<String>) -> Self {
        SplitStart { name: name.into(), position: None }
    }

    /// Separates name and cursor: ASCII's unit separator.
    const SEPARATOR: &str = " \u{1f}";

    /// The name without the cursor, which is the same in every checkpoint.
    pub fn id(&self) -> &str {
        self.name.split_once(Self::SEPARATOR).map_or(&self.name, |(id, _)| id)
    }

    /// The value of [`Split::cursor`] at `position`.
    pub fn cursor(&self) -> Option<&str> {
        self.position.and(self.name.split_once(Self::SEPARATOR)).map(|(_, cursor)| cursor)
    }

    /// Replaces the cursor.
    pub fn set_cursor(&mut self, cursor: &str) {
        self.name = [self.id(), cursor].join(Self::SEPARATOR);
    }
}

/// A part of a source, read in order by one worker: a partition, or a range of a file.
pub trait Split {
    /// The split that this one wraps. Every method with a default then passes its call on, so a wrapper cannot forget one.
    fn wrapped(&self) -> Option<&dyn Split> {
        None
    }
    /// The same split as [`Split::wrapped`]. A wrapper implements both.
    fn wrapped_mut(&mut self) -> Option<&mut dyn Split> {
        None
    }
    /// Reads at most `rows_max` rows, or more if the last record is an array of rows. Never waits for rows to arrive.
    ///
    /// # Errors
    /// [`ErrorKind::Data`](highwater_core::error::ErrorKind::Data) for a bad record, with its place (topic, partition and
    /// offset, or file and line) and the reason; [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) when
    /// the source is gone permanently. Users can skip a bad record whose error has its [position](Error::at_position).
    fn poll(&mut self, rows_max: usize) -> Result<Polled>;
    /// The position of the next row: an offset, a line. A split that is opened with it as [`SplitStart::position`] continues
    /// with that row.
    fn position(&self) -> u64;
    /// The place of the next row in the external system, where one number cannot hold it: a transaction and a row in
    /// it. Checkpoints keep it beside the position; see [`SplitStart::cursor`].
    fn cursor(&self) -> Option<String> {
        self.wrapped()?.cursor()
    }
    /// True if the table has lost all its rows after the last polled batch. Only for a source with a key and a [log](Source::log).
    fn ends_with_truncation(&self) -> bool {
        self.wrapped().is_some_and(Split::ends_with_truncation)
    }
    /// True if [`Split::poll`] has failed for a reason that concerns no other table of the [log](Source::log).
    fn has_failed_alone(&self) -> bool {
        self.wrapped().is_some_and(Split::has_failed_alone)
    }
    /// The progress in the [log](Source::log), if this split reads it.
    fn log_progress(&self) -> Option<Arc<log::LogProgress>> {
        self.wrapped()?.log_progress()
    }
    /// A counter that is 0 only while all that the split has [fetched](log::LogProgress::fetched) was polled. An epoch can then end without
    /// a poll of it.
    fn unpolled_chunks(&self) -> Option<Arc<AtomicUsize>> {
        self.wrapped()?.unpolled_chunks()
    }
    /// Called at the end of each epoch. The result is run once all rows polled so far are in a committed checkpoint or, in a
    /// pipeline without checkpoints, written by all sinks. It is dropped if the run fails before, or is only a query or a preview.
    /// None if neither position nor cursor has moved since the last call.
    fn acknowledgement(&mut self) -> Option<Acknowledgement> {
        self.wrapped_mut()?.acknowledgement()
    }
    /// The origin of row `row` of the last polled batch, for messages: `topic "words", partition 2, offset 17`.
    fn place(&self, row: usize) -> String;
    /// The origin of row `row` of the last polled batch, in separate fields.
    fn origin(&self, row: usize) -> Origin {
        self.wrapped().map_or_else(|| Origin { place: self.place(row), ..Origin::default() }, |split| split.origin(row))
    }
    /// The position of the record of each row of the last polled batch. Only needed if positions do not count the rows.
    fn row_positions(&self) -> Option<Vec<u64>> {
        self.wrapped()?.row_positions()
    }
    /// Asks the following polls to give the record at `position` a batch of its own; `None` ends that. If it returns false, the split is
    /// polled row by row up to there.
    fn isolate(&mut self, position: Option<u64>) -> bool {
        self.wrapped_mut().is_some_and(|split| split.isolate(position))
    }
    /// The raw record of row `row` of the last polled batch, if it is still in memory.
    fn record(&self, row: usize) -> Option<Vec<u8>> {
        self.wrapped()?.record(row)
    }
    /// One row of [`RECORD_METADATA`](bad::RECORD_METADATA) for the record of the last poll that has this `origin`, if records have any.
    fn record_metadata(&self, origin: &Origin) -> Option<Batch> {
        self.wrapped()?.record_metadata(origin)
    }
    /// The bad records that the last call of [`Split::poll`] skipped. The connector finds in the
    /// table's options how to treat them, by [`OnError`](bad::OnError).
    fn take_refused(&mut self) -> Vec<Refused> {
        self.wrapped_mut().map_or_else(Vec::new, Split::take_refused)
    }
    /// Hands the last polled batch back to its sender, because of the bad row that `error` is about. False if the split cannot,
    /// so that the error ends the run.
    fn reject(&mut self, error: &Error) -> bool {
        self.wrapped_mut().is_some_and(|split| split.reject(error))
    }
    /// Asks the split to call `waker` when it may have new rows. If it returns true, it is otherwise polled only once in each epoch, and at
    /// least twice a second. It returns false if it has rows already, or if only polling can find them.
    fn wake_on_rows(&mut self, waker: &Waker) -> bool {
        self.wrapped_mut().is_some_and(|split| split.wake_on_rows(waker))
    }
    /// Allows the split to leave out rows that are outside of `ranges`. Called only in runs without checkpoints.
    #[doc(hidden)]
    fn restrict(&mut self, ranges: &ColumnRanges) {
        self.wrapped_mut().into_iter().for_each(|split| split.restrict(ranges));
    }
    /// Says that the split will not be polled for a while, because it is ahead of others. It may free its buffers.
    fn pause(&mut self) {
        self.wrapped_mut().into_iter().for_each(Split::pause);
    }
    /// True if no more rows are known to wait, so that the split may count as idle. False while a slow broker or an open
    /// transaction holds rows back.
    fn caught_up(&self) -> bool {
        self.wrapped().is_none_or(Split::caught_up)
    }
    /// True if the split was caught up when it lost its server, and another one may be about to take over. If it was idle, it stays idle.
    fn is_failing_over(&self) -> bool {
        self.wrapped().is_some_and(Split::is_failing_over)
    }
    /// True if the split gives no rows only because other splits are fetched first.
    fn is_queued(&self) -> bool {
        self.wrapped().is_some_and(Split::is_queued)
    }
    /// Tells the split its watermark. A source that cannot fetch all splits at once fetches those first that are furthest behind.
    fn prioritize(&mut self, watermark: Watermark) {
        self.wrapped_mut().into_iter().for_each(|split| split.prioritize(watermark));
    }
    /// True if the split may be complete without a sign of it, as a followed file. Once it is idle, its watermark counts like
    /// that of a split that has ended.
    fn ends_silently(&self) -> bool {
        self.wrapped().is_some_and(Split::ends_silently)
    }
    /// The wall time of the last write, if it is known. At the start of a run the idle time counts from then.
    fn last_written(&self) -> Option<Micros> {
        self.wrapped()?.last_written()
    }
    /// A watermark that the source itself promises. The split's watermark is the later of this one and the one that follows
    /// from its rows. It never goes back. Except in tests it is a function of the position, so that a replay of recorded
    /// epochs sees the same.
    fn watermark(&self) -> Watermark {
        self.wrapped().map_or(Watermark::NONE, Split::watermark)
    }
    /// True if positions may have gaps, so that the next row may come later than [`Split::position`]: offsets of
    /// records that are invisible to readers.
    fn skips(&self) -> bool {
        self.wrapped().is_some_and(Split::skips)
    }
    /// The number of rows that wait to be read, if the external system reports it.
    fn lag_rows(&self) -> Option<u64> {
        self.wrapped()?.lag_rows()
    }
    /// The bytes of a database's log that follow the last acknowledged change.
    fn lag_bytes(&self) -> Option<u64> {
        self.wrapped()?.lag_bytes()
    }
}

/// The result of [`Split::poll`].
#[derive(Debug)]
pub enum Polled {
    /// Rows of the source's schema. The batch is empty only if all records were bad.
    Rows {
        /// The rows, in order.
        rows: Batch,
        /// Size of the records in bytes, as they were read from outside.
        bytes: usize,
    },
    /// No rows at the moment.
    Pending,
    /// The end of the split: no rows will ever come again.
    Ended,
}

/// A table that is written.
pub trait Sink: Send + Sync {
    /// The sink that this one wraps. Every method with a default then passes its call on, so a wrapper cannot forget one.
    fn wrapped(&self) -> Option<&dyn Sink> {
        None
    }
    /// True if one worker must write all rows: to a terminal, or to a single file.
    fn single(&self) -> bool;
    /// Opens shard `shard` of `shards`. A [single](Sink::single) sink is opened as shard 0 of 1, on one worker.
    fn open(&self, shard: usize, shards: usize, context: &Context) -> Result<Box<dyn Shard>>;
    /// The kinds of changes that the sink accepts from an updating query.
    fn changes(&self) -> Changes;
    /// False if its rows are gone with the run, as those on a terminal are. Writing them again at the next run then does no harm.
    fn is_lasting(&self) -> bool {
        self.wrapped().is_none_or(Sink::is_lasting)
    }
    /// True if a [keyed](Changes::Keyed) sink reads only the key of a deletion. A copy of a change stream then also gets the deletions of
    /// keys that the pipeline has never read, with NULL or a blank value in the other columns.
    fn deletes_by_key_alone(&self) -> bool {
        self.wrapped().is_some_and(Sink::deletes_by_key_alone)
    }
    /// The column outside the PRIMARY KEY by which a [keyed](Changes::Keyed) sink chooses one of several targets. If an update changes it,
    /// the sink gets the deletion of the old row as well as the new row.
    fn destination_column(&self) -> Option<usize> {
        self.wrapped()?.destination_column()
    }
    /// True if the sink can write an event for each change. A copy of a table that has the [event column](highwater_format::change::event)
    /// then gets it after the sink's own columns, and its changes are not consolidated.
    fn writes_events(&self) -> bool {
        self.wrapped().is_some_and(Sink::writes_events)
    }
    /// True if the sink leaves the columns alone that an INSERT omits, as its [input](SinkInput::column_lists) says. Others write NULL.
    fn keeps_omitted_columns(&self) -> bool {
        self.wrapped().is_some_and(Sink::keeps_omitted_columns)
    }
    /// True if the sink writes to the broker called `embedded`, which the process has to start.
    fn embedded(&self) -> bool {
        self.wrapped().is_some_and(Sink::embedded)
    }
    /// The topics that it writes for `pipeline`, if it writes topics.
    #[doc(hidden)]
    fn written_topics(&self, pipeline: &str, delivery: Delivery) -> Option<own_topics::WrittenTopics> {
        self.wrapped()?.written_topics(pipeline, delivery)
    }
    /// The exactly-once side of the sink; none if it can only be written at least once.
    fn staging(&self) -> Option<&dyn Staging> {
        self.wrapped()?.staging()
    }
    /// The side of the sink that keeps choices from one run to the next; none if it makes no such choices.
    fn pinning(&self) -> Option<&dyn pins::Pinning> {
        self.wrapped()?.pinning()
    }
    /// The side of the sink that alters its target after a mirrored table has changed; none if the target has no schema, or is not the
    /// sink's to alter.
    fn evolution(&self) -> Option<&dyn schema_change::Evolution> {
        self.wrapped()?.evolution()
    }
    /// Says which rows belong into the same files. Rows of an [append-only](Changes::AppendOnly) sink are then routed so that one worker
    /// writes each partition, [unless it is busy](Partitioner::spreads_busy_partitions).
    fn partitioner(&self) -> Option<&dyn Partitioner> {
        self.wrapped()?.partitioner()
    }
    /// Says which different keys the target may take for one, such as `ann` and `Ann`. Their changes then go to one shard, the deletions
    /// of an epoch first, so that the deletion of one does not remove the row of another.
    fn equivalent_keys(&self) -> Option<&dyn Partitioner> {
        self.wrapped()?.equivalent_keys()
    }
    /// The places at which open transactions, of any writer, keep readers from seeing later rows:
    /// `topic "counts", partition 2, offset 17`. Called only while the pipeline is being inspected, on a thread that
    /// may wait for some seconds.
    fn open_transactions(&self, context: &Context) -> Result<Vec<String>> {
        self.wrapped().map_or(Ok(Vec::new()), |sink| sink.open_transactions(context))
    }
    /// The condition that currently delays the shards or publishers of this process, if the target has reported one. Called from another
    /// thread, also while a publisher blocks, so it must neither wait nor do I/O.
    fn delay(&self, clock: &dyn Clock) -> Option<delay::Delay> {
        self.wrapped()?.delay(clock)
    }
    /// True if the target has rows that a first run would add to, of any writer; false if the sink cannot tell. Asked before a table without a key gets the
    /// past of a changed pipeline, also in a dry run, so it must change nothing. It may wait for some seconds.
    fn has_rows(&self, context: &Context) -> Result<bool> {
        self.wrapped().map_or(Ok(false), |sink| sink.has_rows(context))
    }
    /// True if the target has rows, and shows no sign that they are this sink's. Its markers of an earlier
    /// `pipeline` of this name are such a sign. Asked before a mirror begins a copy that its store does not know, so it must change nothing.
    fn has_rows_of_others(&self, pipeline: Option<&str>, context: &Context) -> Result<bool> {
        self.wrapped().map_or(Ok(false), |sink| sink.has_rows_of_others(pipeline, context))
    }
    /// See [`Source::probe`].
    fn probe(&self, probe: &mut probe::Probe) {
        match self.wrapped() {
            Some(sink) => sink.probe(probe),
            None => probe.not_supported(),
        }
    }
}

/// Finds the partitions of a sink's rows. See [`Sink::partitioner`].
pub trait Partitioner {
    /// Columns that are equal for the `rows` of one partition. Without any, the rows stay on their worker. Called after the worker has
    /// opened its shard or stager.
    fn partition_keys(&self, rows: &Batch) -> Vec<ArrayRef>;
    /// True if several workers may write a partition that gets more than one worker's share of the rows.
    fn spreads_busy_partitions(&self) -> bool {
        false
    }
}

/// Writes a sink exactly once, in two phases. First rows are staged: they become final *records*, which the checkpoint
/// of their epoch keeps. After its commit the records are published, with a marker in the external system that records
/// the progress. After a restart the next publisher continues after the marker.
///
/// ```text
/// rows ── Stager::stage ─▶ records ── checkpoint committed ─▶ Publisher::publish ─▶ outside, with a marker
/// ```
pub trait Staging: Send + Sync {
    /// The mechanism, for messages: `transactions`, `files that appear whole`.
    fn how(&self) -> &'static str;
    /// True if the external system keeps no marker. A new publisher then reports nothing as
    /// [published](Publisher::published), and gets all records again whose publication no checkpoint has recorded.
    /// Repeating a record must be harmless, or recognisable outside.
    fn repeats(&self) -> bool {
        false
    }
    /// True if a publisher that a replaced generation opens late could write beside its successor's. The pipeline's log is then
    /// checked after each publisher is opened.
    fn needs_generation_check(&self) -> bool {
        self.repeats()
    }
    /// True if its publishers implement [`Publisher::has_lost_marker`] or [`Publisher::other_markers`], which are then called periodically.
    fn watches_marker(&self) -> bool {
        false
    }
    /// Tells the sink the `location` of the checkpoint store, before a publisher is opened. Markers that name it let the user of a second
    /// store find the first. It does no I/O.
    fn name_store(&self, _location: &str) {}
    /// Reads markers from the target, among them those that `search` wants. It fences nobody and changes nothing, and may wait.
    fn find_markers(&self, _search: &mut markers::MarkerSearch) -> Result<Vec<markers::FoundMarker>> {
        Ok(Vec::new())
    }
    /// Tells the sink, before anything is opened, that the run goes on with what an earlier one has written. It must not create its target
    /// anew then. It does no I/O.
    fn expect_target(&self) {}
    /// True if its publisher understands the record that [replaces the contents](replacement) of the target.
    fn can_replace_contents(&self) -> bool {
        false
    }
    /// Tells the sink, before anything is opened, that such a record may come. Its target may have another key until then. It does no I/O.
    fn expect_replacement(&self) {}
    /// The columns of the staged records. They hold everything that is written outside.
    fn records(&self) -> SchemaRef;
    /// The column of the records that holds an encoded message, if they have one. A dead letter then has that message.
    fn message_column(&self) -> Option<&str> {
        None
    }
    /// A number that grows whenever the target acknowledges a request of this process. By it a stop tells a long call of
    /// [`Publisher::publish`] from one that hangs. Called from another thread, so it must neither wait nor do I/O.
    fn acknowledgements(&self) -> u64 {
        0
    }
    /// The most workers whose records go through one shard, in a process that has so many `workers`. Each of them still has its own
    /// stager. More than one suits a publisher that is costly to keep open, and that does little for a record. It does no I/O.
    fn workers_per_shard(&self, _workers: usize) -> usize {
        1
    }
    /// Opens the stager of worker `shard` of `shards`. It must refuse rows that the external system would refuse.
    /// Sources open further ones to try rows out, and drop their records.
    fn stager(&self, shard: usize, shards: usize, context: &Context) -> Result<Box<dyn Stager>>;
    /// Opens the publisher of one shard. It fences earlier publishers of that shard, which can publish no more, and undoes
    /// what they left unfinished. Called on a thread that may wait.
    fn publisher(&self, shard: &ShardName, context: &Context) -> Result<Box<dyn Publisher>>;
    /// Publishes all shards in one commit, instead of [`Staging::publisher`].
    fn shared_commits(&self) -> Option<&dyn commits::SharedCommits> {
        None
    }
    /// Publishes all shards together with those of other sinks, instead of [`Staging::publisher`].
    fn group_member(&self) -> Option<&dyn groups::GroupMember> {
        None
    }
    /// True if records are published only at the end of the input, and not when the pipeline is stopped.
    fn waits_for_end(&self) -> bool {
        false
    }
    /// True if the sink is staged in every pipeline with checkpoints, also where it is to be written at least once. That holds for
    /// shared commits: writing rows as they come would take a commit for each epoch.
    fn is_required(&self) -> bool {
        self.shared_commits().is_some()
    }
}

/// Identifies a shard of a sink, the same in every run of the pipeline.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ShardName {
    /// Name of the pipeline, `[A-Za-z0-9_-]{1,64}`.
    pub pipeline: String,
    /// Distinguishes the pipeline from an earlier one of the same name: 16 hex digits, made with its first checkpoint.
    pub incarnation: String,
    /// Name of the table.
    pub table: String,
    /// Number of the worker whose rows the shard takes, or of the first of [several](Staging::workers_per_shard).
    pub shard: usize,
}

/// Turns rows into the final records of a sink.
pub trait Stager: Send {
    /// Returns the records of `rows`, in the order in which they are to be published.
    fn stage(&mut self, rows: Batch) -> Result<Batch>;
}

/// Publishes the records of committed checkpoints, in their order, each once.
pub trait Publisher: Send {
    /// The last checkpoint whose records are all published, by the marker in the external system; none before the first.
    fn published(&self) -> Option<Epoch>;
    /// Publishes all records of checkpoint `epoch`, of which there may be none. `epoch` is later than
    /// [`Publisher::published`] and than that of any call before. May block, and may hold records back until more have
    /// come.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if it is unknown whether the records arrived,
    /// or [`ErrorKind::Fenced`](highwater_core::error::ErrorKind::Fenced) if another publisher has taken over. Then a new
    /// publisher is opened and recovers the progress. Any other error ends the run.
    fn publish(&mut self, epoch: Epoch, records: &mut dyn Iterator<Item = Result<Batch>>) -> Result<()>;
    /// Asks the external system whether the marker has moved backwards, as after a failover to a lagging replica. If so, a new publisher
    /// is opened and finds out what is missing. False if the system does not answer.
    fn has_lost_marker(&mut self) -> bool {
        false
    }
    /// The markers that other incarnations of the pipeline have for the same table in the same target. One that moves belongs to a second
    /// copy of the pipeline. Called after the publisher is opened, and then about every ten seconds. Empty if the system does not answer.
    fn other_markers(&mut self) -> Vec<(ShardName, Epoch)> {
        Vec::new()
    }
    /// True while [`Publisher::publish`] holds records back, because their file is not complete.
    fn has_open_file(&self) -> bool {
        false
    }
    /// Publishes the records that [`Publisher::publish`] held back. `ended` is true if no more records will ever come.
    fn finish(&mut self, _ended: bool) -> Result<()> {
        Ok(())
    }
    /// The records for which [`Publisher::publish`] failed because the external system will never accept them; none if
    /// they cannot be identified.
    fn refused(&self) -> Option<RefusedRecords> {
        None
    }
    /// Makes later calls of [`Publisher::publish`] skip `records`, which then count as published. Called only with records
    /// that a publisher of the same sink has [refused](Publisher::refused).
    fn leave_out(&mut self, _records: &RefusedRecords) {}
}

/// Records of a checkpoint that the external system will never accept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedRecords {
    /// Epoch of the checkpoint.
    pub epoch: Epoch,
    /// Numbers of the records, counted from 0 among all records of the shard in that checkpoint.
    pub numbers: BTreeSet<u64>,
}

/// Delivery guarantee of a sink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// Rows are written as they come. After a restart, rows since the last checkpoint are written again.
    AtLeastOnce,
    /// Rows are written once, after the commit of their checkpoint. A sink that [repeats](Staging::repeats) may write the same
    /// records again.
    ExactlyOnce,
}

/// The kinds of changes that a sink accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changes {
    /// Insertions only. An updating query cannot be written to the sink.
    AppendOnly,
    /// Upserts without deletions: the sink gets insertions only, and the newest row of a key replaces the one before it.
    Upsert,
    /// Upserts by PRIMARY KEY, with deletions. If the query never deletes a key, the sink gets insertions only, which
    /// replace each other. Otherwise it gets one change for each key and epoch, with the weight in the last column: +1 for
    /// the new row, or -1 with the old row if there is no new one.
    Keyed,
    /// The full changelog, with the weight in the last column: +1 for an insertion, -1 for a retraction.
    All,
    /// The full changelog, with the changes of each epoch consolidated: opposite changes cancel out, and a row that replaces
    /// another of its PRIMARY KEY follows it in the same batch.
    Paired,
}

/// Takes a row that a [`Shard`] leaves out, with the table's columns, and the target's reason.
pub type OnSkip = Box<dyn FnMut(Batch, Error) + Send>;

/// A part of a sink, written by one worker.
pub trait Shard {
    /// Takes rows. The shard may buffer them until it is flushed.
    fn write(&mut self, rows: Batch) -> Result<()>;
    /// Sends the rows that were written and returns true once all of them are acknowledged. Called until it returns true,
    /// and at the end of each epoch even if there were no rows. Never waits.
    fn flush(&mut self) -> Result<bool>;
    /// The last error of the external system, while the shard retries the write that [`Shard::flush`] waits for.
    fn retried_error(&self) -> Option<String> {
        None
    }
    /// Makes the shard leave out the rows that its target refuses permanently, if it can tell them, rather than fail. It passes each to
    /// `on_skip`, perhaps on another thread. Called before the first write.
    fn skip_refused(&mut self, _on_skip: OnSkip) {}
    /// Completes the output after the last flush, at the end of the input or when the pipeline is stopped.
    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
    /// The number of bytes sent since the last call, in the size they have outside; always 0 if it is unknown.
    fn take_bytes(&mut self) -> u64 {
        0
    }
}

/// A table that is queried by key while a pipeline runs. Its rows may change from one query to the next.
///
/// ```text
/// keys of a batch ── cache misses ─▶ Asker::ask, on threads that may wait ─▶ rows, and into the cache
/// ```
pub trait Lookup: Send + Sync {
    /// The columns of the table's rows.
    fn schema(&self) -> SchemaRef;
    /// The columns by which the table is queried, by index into [`Lookup::schema`]. A key has a value for each, in this
    /// order.
    fn key(&self) -> &[usize];
    /// Limits on parallel requests and on the cache.
    fn asking(&self) -> Asking;
    /// Opens a client for one of the threads that send requests.
    fn open(&self, context: &Context) -> Result<Box<dyn Asker>>;
    /// See [`Source::probe`].
    fn probe(&self, probe: &mut probe::Probe) {
        probe.not_supported();
    }
}

/// Limits on the requests and the cache of a [`Lookup`], for each worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Asking {
    /// Maximum number of requests in flight.
    pub parallelism: usize,
    /// Maximum number of keys in a request.
    pub keys_max: usize,
    /// Maximum number of keys in the cache, including keys that have no rows.
    pub cache_rows: usize,
    /// Time to live of a key in the cache. None: until the cache is full.
    pub cache_ttl: Option<Duration>,
}

/// Sends lookup requests, on a thread that may wait.
pub trait Asker {
    /// Fetches the rows of `keys`. Returns one batch for each key, in the order of `keys`; it is empty if the key has
    /// no rows. Waits for the response, and retries where that may help.
    ///
    /// # Errors
    /// They end the run: [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if all retries fail,
    /// [`ErrorKind::Data`](highwater_core::error::ErrorKind::Data) if a response cannot be read. Both name the key.
    fn ask(&mut self, keys: &Batch) -> Result<Vec<Batch>>;
    /// The bad records that the last call of [`Asker::ask`] tolerated, as the table's [`OnError`](bad::OnError) says.
    fn take_refused(&mut self) -> Vec<Refused> {
        Vec::new()
    }
}

/// The parts of a running process that connectors use.
#[derive(Clone)]
pub struct Context {
    /// Address of the development broker that is used for `embedded`, if the pipeline has one.
    pub embedded_broker: Option<String>,
    /// The process's clock. Connectors must use no other.
    pub clock: Arc<dyn Clock>,
    /// Number of workers in all processes together.
    pub workers: usize,
}

/// A table as its definition declares it: the input of a connector.
#[derive(Debug, Clone)]
pub struct Table {
    /// Name of the table in the definition.
    pub name: String,
    /// The columns that are read or written, in order: physical and METADATA columns, without computed ones.
    pub schema: SchemaRef,
    /// The METADATA columns, by index into `schema`.
    pub metadata: BTreeMap<usize, MetadataColumn>,
    /// The columns of PRIMARY KEY, by index into `schema`; empty without one.
    pub primary_key: Vec<usize>,
    /// True if the key is declared `NOT ENFORCED`: it is taken as unique, even if that cannot be proven.
    pub key_trusted: bool,
    /// The options in WITH (…), `connector` included.
    pub options: Options,
}

impl Table {
    /// A table without a key and without metadata columns.
    pub fn new(name: impl Into<String>, schema: SchemaRef, options: Options) -> Table {
        let name = name.into();
        Table { name, schema, metadata: BTreeMap::new(), primary_key: Vec::new(), key_trusted: false, options }
    }

    /// A table with the bytes of each record as its only column.
    pub fn of_records(name: &str, options: Options) -> Table {
        Table::new(name, Arc::new(Schema::new(vec![Field::new("value", DataType::Binary, true)])), options)
    }
}

/// Description of a connector: its name, abilities and options.
#[derive(Debug, Clone, Copy)]
pub struct ConnectorSpec {
    /// Name of the connector, as in `'connector' = '…'`.
    pub name: &'static str,
    /// Description in one sentence, without its full stop.
    pub about: &'static str,
    /// True if its tables can be read.
    pub reads: bool,
    /// True if its tables can be written.
    pub writes: bool,
    /// True if its tables can be used for lookups: see [`Lookup`].
    pub answers: bool,
    /// The METADATA columns that its tables may declare.
    pub metadata: &'static [MetadataSpec],
    /// The prefixes that `format` and the formats' options may have; empty for a connector without formats.
    pub formats: &'static [&'static str],
    /// The connector's own options, without those of formats and those of all tables.
    pub options: &'static [&'static OptionSpec],
}

/// `connector`: the connector of the table.
pub const CONNECTOR: OptionSpec =
    OptionSpec::both("connector", Takes::Text, Preset::Required, "the connector that reads or writes the table");

/// Maximum time that a split may be without rows before it counts as idle.
pub const IDLE_TIMEOUT: OptionSpec = OptionSpec::reading(
    "scan.watermark.idle-timeout",
    Takes::DurationOrOff,
    Preset::None("the setting `idle_timeout`"),
    "the time without data after which a split is idle, and no longer holds back the watermark",
);

/// Behavior of the watermark while all splits are idle.
pub const WHEN_ALL_IDLE: OptionSpec = OptionSpec::reading(
    "scan.watermark.when-all-idle",
    Takes::Choice(&["hold", "highest", "wall_clock"]),
    Preset::None("the setting `when_all_idle`"),
    "how the watermark behaves when all splits are idle",
);

/// Maximum time by which event times may be ahead of the clock.
pub const MAX_FUTURE: OptionSpec = OptionSpec::reading(
    "scan.watermark.max-future",
    Takes::Duration,
    Preset::None("the setting `max_future`"),
    "how far ahead of the clock event time may be",
);

/// Retention of rows in state.
pub const STATE_TTL: OptionSpec = OptionSpec::reading(
    "state.ttl",
    Takes::DurationOrOff,
    Preset::None("the setting `state_ttl`"),
    "how long rows are retained in joins, rankings and aggregates without windows, in event time",
);

/// Delivery guarantee of a sink: see [`Delivery`].
pub const DELIVERY: OptionSpec = OptionSpec::writing(
    "delivery",
    Takes::Choice(&["at-least-once", "exactly-once"]),
    Preset::None("`exactly-once` where the pipeline has checkpoints and the connector can"),
    "the delivery guarantee: rows are written immediately, or exactly once after their checkpoint is committed",
);

/// The condition under which a table without a key gets the past of a changed pipeline: see [`Sink::has_rows`].
pub const BACKFILL: OptionSpec = OptionSpec::writing(
    "backfill",
    Takes::Choice(&["if-empty", "always"]),
    Preset::Is("if-empty"),
    "whether a newly added sink without a key is backfilled only if its target is new and empty, or always",
);

/// Says that the target of a sink has other writers, whose rows and markers are no reason to refuse it.
pub const SHARED: OptionSpec = OptionSpec::writing(
    "sink.shared",
    Takes::Flag,
    Preset::Is("false"),
    "whether other pipelines or programs are meant to write the same target",
);

/// The options that tables of all connectors have.
pub const TABLE_OPTIONS: &[&OptionSpec] = &[
    &CONNECTOR,
    &IDLE_TIMEOUT,
    &WHEN_ALL_IDLE,
    &MAX_FUTURE,
    &STATE_TTL,
    &bad::ON_ERROR,
    &bad::MAX_SHARE,
    &DELIVERY,
    &BACKFILL,
    &SHARED,
];

impl ConnectorSpec {
    /// A connector without abilities and options, as the base of a struct update (`..`).
    pub const fn new(name: &'static str, about: &'static str) -> Self {
        ConnectorSpec {
            name,
            about,
            reads: false,
            writes: false,
            answers: false,
            formats: &[],
            options: &[],
            metadata: &[],
        }
    }

    /// All options that a table of this connector may have: its own, its formats' and those of all tables.
    pub fn declared(&self) -> Vec<NamedOption<'static>> {
        let formats = self.formats.iter().flat_map(|prefix| formats::declared(prefix));
        self.options
            .iter()
            .map(|spec| NamedOption::from(*spec))
            .chain(formats)
            .chain(TABLE_OPTIONS.iter().map(|spec| NamedOption::from(*spec)))
            .collect()
    }
}

/// The error for an unknown connector name.
pub fn unknown_connector(options: &Options, name: &str, known: &[&str]) -> Error {
    let error = Error::invalid(format!("unknown connector '{name}'"));
    let error = match nearest(name, known.iter().copied()) {
        _ if let Some(hint) = flink::instead_of_connector(name) => error.help(hint),
        Some(near) => error.help(format!("did you mean '{near}'?")),
        None => error.help(format!("the connectors are {}", known.join(", "))),
    };
    options.at_value(&CONNECTOR, error)
}

/// A kind of table, as `'connector' = '…'` names it. The built-in connectors and those that a program adds implement this alike.
pub trait Connector: Send + Sync {
    /// Name, abilities and options of the connector. Undeclared options are refused, and so are values that an option does
    /// not take.
    fn spec(&self) -> ConnectorSpec;
    /// Checks the definition of a table that is read, and returns its source. Called only if the spec has `reads`.
    ///
    /// `columns` are the columns of `table.schema` that the pipeline needs, by index and in order; there may be none. A
    /// source that can skip columns reads only these. The columns of its [`Source::schema`] are matched by name.
    fn source(&self, table: &Table, _columns: &[usize]) -> Result<Arc<dyn Source>> {
        Err(Error::internal(format!(
            "connector of table \"{}\" declares a source, but does not implement one",
            table.name
        )))
    }
    /// Checks the definition of a lookup table. Called only if the spec has `answers`. `columns` are as for
    /// [`Connector::source`], but the [`Lookup::schema`] must also have those of the key.
    fn lookup(&self, table: &Table, _columns: &[usize]) -> Result<Arc<dyn Lookup>> {
        Err(Error::internal(format!(
            "connector of table \"{}\" declares lookups, but does not implement them",
            table.name
        )))
    }
    /// Checks the definition of a table that is written. Called only if the spec has `writes`.
    fn sink(&self, table: &Table, _input: &SinkInput) -> Result<Arc<dyn Sink>> {
        Err(Error::internal(format!(
            "connector of table \"{}\" declares a sink, but does not implement one",
            table.name
        )))
    }
    /// True if `table` is a lookup table and not a source. Called only if the spec has both `reads` and `answers`. `joined` is
    /// true if a query joins the table `FOR SYSTEM_TIME AS OF PROCTIME()`.
    fn is_lookup(&self, _table: &Table, _joined: bool) -> bool {
        false
    }
    /// True if a METADATA column with the metadata `name` may be in a PRIMARY KEY.
    fn is_key_metadata(&self, _name: &str) -> bool {
        false
    }
    /// Looks at the external system, to infer the columns of a table that declares none. Reads about `records` of each split.
    fn sample(&self, _options: &Options, _records: usize, _context: &Context) -> Result<Sample> {
        Ok(Sample::Nameless)
    }
    /// What the external system shows beyond its [sample](Connector::sample).
    fn complete_sample(&self, _options: &Options, _records: usize, _context: &Context) -> Result<Completion> {
        Ok(Completion::default())
    }
    /// The wanted tables of the database that `options` name, for `CREATE MIRROR`; none if the connector has no catalog.
    /// The default asks [`Connector::open_catalog`].
    fn catalog(
        &self,
        options: &Options,
        is_wanted: catalog::TableFilter,
        context: &Context,
    ) -> Result<Option<Vec<catalog::CatalogTable>>> {
        let Some(catalog) = self.open_catalog(options, context)? else { return Ok(None) };
        Ok(Some(catalog.describe(is_wanted)?.into_iter().map(|described| described.table).collect()))
    }
    /// As [`Connector::catalog`], for a connector whose migrations mirrors can follow. Its sources must take the option
    /// [`TABLE_VERSION`](catalog::TABLE_VERSION). It does no I/O.
    fn open_catalog(&self, _options: &Options, _context: &Context) -> Result<Option<Arc<dyn catalog::Catalog>>> {
        Ok(None)
    }
    /// `name` as a part of option `table-name`, outside quotes.
    fn quoted_name(&self, name: &str) -> String {
        name.to_owned()
    }
    /// Releases reservations that no [`Source::releaser`] of the pipeline reaches. It has no credentials.
    fn releaser(&self) -> Option<Arc<dyn Releaser>> {
        None
    }
}

/// What an external system shows of a table's columns.
pub enum Sample {
    /// The columns of self-describing data.
    Columns(SchemaRef),
    /// The schema of the records, in Avro's JSON.
    Avro(String),
    /// Some records in JSON.
    Records(Vec<Vec<u8>>),
    /// The beginnings of files in this format: JSON, or CSV with a header.
    Files(Vec<highwater_format::inference::SampledFile>, Box<highwater_format::Format>),
    /// A table in the catalog of a database.
    Table(catalog::CatalogTable),
    /// The records have no field names.
    Nameless,
}

/// See [`Connector::complete_sample`].
#[derive(Default)]
pub struct Completion {
    /// A sample that takes the place of the other one.
    pub sample: Option<Sample>,
    /// The options with which a table reads the columns of that sample, or further ones. They are stored with the columns.
    pub options: BTreeMap<String, String>,
}

/// The rows that a query writes to a sink.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SinkInput {
    /// The columns of the rows, without the weight. They match the table's columns by position.
    pub schema: SchemaRef,
    /// True if the query is updating: rows may be retracted later.
    pub updating: bool,
    /// Columns in which no two of the query's rows are equal, by their indexes; empty if none are known.
    pub unique_key: Vec<usize>,
    /// The different [column lists](column_lists) of the rows; empty if they fill all columns. If there are several, each row has its own.
    pub column_lists: Vec<String>,
}

impl SinkInput {
    /// Rows without a known key.
    pub fn new(schema: SchemaRef, updating: bool) -> Self {
        SinkInput { schema, updating, unique_key: Vec::new(), column_lists: Vec::new() }
    }
}

/// The error for a table whose `connector` this build lacks.
pub fn not_built(options: &Options, connector: &str) -> Error {
    let error = options.wrong(&CONNECTOR, format!("this build of Highwater has no connector '{connector}'"));
    error.help(format!(
        "build it with the cargo feature '{connector}', which is on unless --no-default-features is given"
    ))
}
