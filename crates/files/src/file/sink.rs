//! Writes files, which are never visible under their name before they are complete.
//!
//! A `path` that ends with `/` is a directory, in which shard `s` writes `part-<s>-<n>.<ext>` for n from 0 on. With
//! `partition.by` there is a directory for each value of the columns, and n counts in each from 0. A part is complete when
//! it has `sink.rolling.bytes`, when it is `sink.rolling.interval` old, or when more than `sink.open-files.max` are open and
//! it was written longest ago; further rows of its partition then wait in a backlog. Any other path is one file.
//!
//! Rows go to a hidden temporary file next to the final one, which is made durable and renamed when the part is complete or
//! the pipeline ends. If the pipeline fails, the temporary file is removed. Files that exist already are refused, or with
//! `sink.overwrite` replaced: each when its successor is complete, and parts without a successor at the end. With
//! `sink.append` they stay, and n goes on from the highest number, so that a reader finds the rows in their order. In `raw` NULL is an empty line.

mod append;
mod changelog;
pub(super) mod objects;
mod publish;
mod used_numbers;

use super::backlog::Backlog;
use super::partition::Partition;
use super::{PATH, check_access, check_changelog_columns, format_of, is_at_least_once, partition_of, place_of};
use append::{log_appending, rename_to_free_name};
use arrow::datatypes::SchemaRef;
use highwater_connector::markers::{FoundMarker, MarkerSearch};
use highwater_connector::probe::{Probe, check_directory};
use highwater_connector::{
    Changes, Context, OptionSpec, Options, Partitioner, Preset, Publisher, Shard, ShardName, Sink, Stager, Staging,
    Table, Takes,
};
use highwater_core::access;
use highwater_core::batch::Batch;
use highwater_core::batch::with_weight;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use highwater_format::{FileCompression, FileFormat, WriteFile};
use publish::{FilePublisher, FileStager, MARKERS};
use std::collections::{HashMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;
use tempfile::NamedTempFile;
use used_numbers::{PartNumbers, UsedNumbers};

/// Number of bytes that are passed to the operating system at once.
const BUFFER_BYTES: usize = 1 << 20;
/// Number of full parts that may wait to become durable before the sink holds back its input.
const COMPLETING_MAX: usize = 2;
/// Number of full parts that may wait before the sink itself blocks.
const COMPLETING_LIMIT: usize = 16;

/// Default of `sink.rolling.interval` in a store.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(60);
/// Number of checkpoints with rows that complete a part, unless `sink.rolling.interval` is set. Until then every manifest names an object
/// for each of them.
const CHECKPOINTS_MAX: usize = 300;
/// Maximum of `sink.rolling.bytes` in a store: S3 copies no object of more than 5 GiB.
pub(crate) const UPLOAD_BYTES_MAX: u64 = 4 << 30;

pub(crate) const ROLLING_BYTES: OptionSpec = OptionSpec::writing(
    "sink.rolling.bytes",
    Takes::Bytes,
    Preset::Is("128 MiB"),
    "the size at which a part file is completed",
);

pub(super) const ROLLING_INTERVAL: OptionSpec = OptionSpec::writing(
    "sink.rolling.interval",
    Takes::DurationOrOff,
    Preset::Is("off"),
    "the maximum time for which a part file stays open; in an object store or HDFS the default is `1 min`",
);

pub(crate) const OPEN_MAX: OptionSpec = OptionSpec::writing(
    "sink.open-files.max",
    Takes::Whole(1, 10_000),
    Preset::Is("64"),
    "the maximum number of partitions that a worker writes at once; beyond it, the least recently written file is completed, and further rows of its partition are buffered until the files roll",
);

pub(crate) const SHUFFLE: OptionSpec = OptionSpec::writing(
    "sink.shuffle-by-partition.enable",
    Takes::Flag,
    Preset::Is("true"),
    "whether the appended rows of a partition go to one worker, which makes fewer files; with `false` all workers share the work of a busy partition",
);

pub(super) const OVERWRITE: OptionSpec = OptionSpec::writing(
    "sink.overwrite",
    Takes::Flag,
    Preset::Is("false"),
    "whether the first run replaces existing output; without this or `sink.append`, existing output is an error",
);

pub(super) const APPEND: OptionSpec = OptionSpec::writing(
    "sink.append",
    Takes::Flag,
    Preset::Is("false"),
    "whether the first run adds its part files to those already in the directory; the default in Flink's dialect is `true`",
);

pub(super) const COMPRESSION: OptionSpec = OptionSpec::writing(
    "sink.compression",
    Takes::Choice(&["none", "gzip", "zstd", "lz4"]),
    Preset::Is("none"),
    "the compression of the files, unless `path` ends with `.gz`, `.zst` or `.lz4`; Parquet and Avro have their own options",
);

/// A table that writes one file, or a directory of parts.
#[derive(Debug, Clone)]
pub struct FileSink {
    pub(super) path: PathBuf,
    pub(super) format: FileFormat,
    pub(super) compression: FileCompression,
    /// The columns of rows, with the weight if they have one.
    pub(super) table: SchemaRef,
    pub(super) partition: Partition,
    /// The columns that are stored in the files.
    pub(super) schema: SchemaRef,
    /// Set if the path is a directory.
    pub(super) rolling: Option<Rolling>,
    pub(super) overwrite: bool,
    /// True if the parts of other runs stay.
    pub(super) appends: bool,
    changes: Changes,
    shuffles: bool,
    /// The table asks for at-least-once delivery. With checkpoints it is still staged, but a single file appears at each stop.
    is_at_least_once: bool,
    /// Set if the run goes on with a directory that is written at least once. Earlier releases left its parts without markers.
    pub(super) continues_unmarked: Arc<AtomicBool>,
    /// The location of the checkpoint store, which the markers record.
    store: OnceLock<String>,
}

/// When a part is complete, and how many may be open.
#[derive(Debug, Clone)]
pub(crate) struct Rolling {
    pub bytes: u64,
    pub interval: Option<Duration>,
    /// With exactly once: of how many checkpoints a part has rows at most.
    pub checkpoints_max: Option<usize>,
    pub open_max: usize,
}

impl Rolling {
    fn of(options: &Options, partitioned: bool) -> Result<Rolling> {
        Ok(Rolling {
            bytes: options.bytes(&ROLLING_BYTES)?,
            interval: options.duration_or_off(&ROLLING_INTERVAL)?,
            checkpoints_max: (!options.is_given(&ROLLING_INTERVAL)).then_some(CHECKPOINTS_MAX),
            open_max: if partitioned { options.whole(&OPEN_MAX)? } else { 1 },
        })
    }

    /// Reads the options for parts that are uploaded.
    pub fn of_uploads(options: &Options, partitioned: bool) -> Result<Rolling> {
        let rolling = Rolling::of(options, partitioned)?;
        if rolling.bytes > UPLOAD_BYTES_MAX {
            return Err(options.wrong(&ROLLING_BYTES, "an uploaded part can have at most 4 GiB"));
        }
        let interval = if options.is_given(&ROLLING_INTERVAL) { rolling.interval } else { Some(UPLOAD_INTERVAL) };
        Ok(Rolling { interval, ..rolling })
    }
}

impl FileSink {
    /// Checks the options.
    pub fn new(table: &Table) -> Result<Self> {
        check_access(&table.options)?;
        Self::from_options(table)
    }

    /// Checks the options that do not depend on where the files are.
    fn from_options(table: &Table) -> Result<Self> {
        let options = &table.options;
        let format = format_of(options)?;
        let path = options.required(&PATH)?;
        if path == "-" {
            return Err(options.wrong(&PATH, "standard output is no file").help("use connector 'print'"));
        }
        let partition = partition_of(table)?;
        let rolling = match path.ends_with('/') {
            true => Some(Rolling::of(options, partition.depth() > 0)?),
            false if partition.depth() > 0 => {
                let wrong = options.wrong(&PATH, "a partitioned table needs a directory, but 'path' names a file");
                return Err(wrong.help(format!("write '{path}/'")));
            }
            false => None,
        };
        let overwrite = options.flag(&OVERWRITE)?;
        let appends = options.flag(&APPEND)?;
        if appends && options.is_given(&APPEND) {
            if overwrite {
                let wrong = options.wrong(&APPEND, "'sink.overwrite' would remove the parts that it keeps");
                return Err(wrong.help("leave one of the two options out"));
            }
            if rolling.is_none() {
                let wrong = options.wrong(&APPEND, "rows cannot be added to a single file");
                return Err(wrong.help("end 'path' with '/' to write parts into a directory"));
            }
        }
        let compression = match &format {
            FileFormat::Records(_) => compression_of(options, path)?,
            FileFormat::Parquet(_) | FileFormat::Avro(_) => FileCompression::None,
        };
        let format = match format {
            FileFormat::Records(format) => FileFormat::Records(format.with_key(&table.primary_key)),
            other => other,
        };
        let changes = match &format {
            FileFormat::Records(format) if format.changes() => {
                check_changelog_columns(&partition, table)?;
                if table.primary_key.is_empty() { Changes::All } else { Changes::Paired }
            }
            _ => Changes::AppendOnly,
        };
        let schema = partition.rest(&table.schema);
        format.writer(&schema, compression)?;
        Ok(FileSink {
            path: PathBuf::from(path),
            format,
            compression,
            table: Arc::clone(&table.schema),
            shuffles: options.flag(&SHUFFLE)? && partition.depth() > 0,
            partition,
            schema,
            appends: appends && !overwrite && rolling.is_some(),
            rolling,
            overwrite,
            changes,
            is_at_least_once: is_at_least_once(options),
            continues_unmarked: Arc::default(),
            store: OnceLock::new(),
        })
    }

    /// The sink for rows that have a weight, if the query is `updating` and the format holds changes.
    pub fn of_rows(self, updating: bool) -> Self {
        match updating && self.changes != Changes::AppendOnly {
            true => FileSink { table: with_weight(&self.table), ..self },
            false => self,
        }
    }

    /// Fails for a file that exists already, unless it may be replaced.
    pub(super) fn refuse(&self, existing: &Path) -> Result<()> {
        let error = Error::invalid("it exists already").within(place(existing));
        if existing.is_dir() {
            return Err(error.help("end 'path' with '/' to write parts into a directory"));
        }
        if self.overwrite { Ok(()) } else { Err(error.help(self.advice_on_existing_files())) }
    }

    pub(super) fn advice_on_existing_files(&self) -> &'static str {
        if self.single() {
            "choose another 'path', or set 'sink.overwrite' = 'true'"
        } else {
            "choose another 'path', or set 'sink.overwrite' or 'sink.append' to 'true'"
        }
    }

    /// False if no marker in the target can matter to `search`. Files that replace earlier ones repeat no row.
    fn has_markers_for(&self, search: &MarkerSearch) -> bool {
        !(self.single() || (self.overwrite && search.wants_others))
    }

    /// The number after the highest one of the parts in the directory.
    pub(super) fn next_part_number(&self) -> Result<u64> {
        let parts = find_parts(&self.path, Some(self.partition.depth()))?;
        Ok(parts.iter().map(|part| part.number.saturating_add(1)).max().unwrap_or(0))
    }
}

/// The compression of files of records: that which the extension of `path` names, or else that of `sink.compression`.
fn compression_of(options: &Options, path: &str) -> Result<FileCompression> {
    let chosen = match options.choice(&COMPRESSION)? {
        "gzip" => FileCompression::Gzip,
        "zstd" => FileCompression::Zstd,
        "lz4" => FileCompression::Lz4,
        _ => FileCompression::None,
    };
    match FileCompression::of_name(path) {
        FileCompression::None => Ok(chosen),
        named if named == chosen || !options.is_given(&COMPRESSION) => Ok(named),
        _ => Err(options
            .wrong(&COMPRESSION, "the extension of 'path' names another compression, which readers would expect")
            .help("leave the option out, or rename the file")),
    }
}

impl Sink for FileSink {
    fn single(&self) -> bool {
        self.rolling.is_none()
    }

    fn open(&self, shard: usize, shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        let mut opened = FileShard {
            sink: self.clone(),
            clock: Arc::clone(&context.clock),
            shard,
            shards,
            appended: None,
            part_counts: HashMap::new(),
            open: HashMap::new(),
            backlog: Backlog::default(),
            backlog_since: None,
            writes: 0,
            completing: VecDeque::new(),
            bytes: Arc::default(),
        };
        match self.single() {
            true => {
                if self.path.exists() {
                    self.refuse(&self.path)?;
                }
                // There is a file even if there are no rows.
                opened.begin("")?;
            }
            false => {
                fs::create_dir_all(&self.path).map_err(|error| unwritable(&self.path, error))?;
                if self.appends {
                    let first = self.next_part_number()?;
                    opened.appended = Some(PartNumbers::new(UsedNumbers::new(&self.path, shard), first));
                    if first > 0 {
                        log_appending(shard, &place(&self.path));
                    }
                } else if let Some(old) = opened.old_parts()?.first() {
                    self.refuse(old)?;
                }
            }
        }
        Ok(Box::new(opened))
    }

    fn changes(&self) -> Changes {
        self.changes
    }

    fn staging(&self) -> Option<&dyn Staging> {
        Some(self)
    }

    fn partitioner(&self) -> Option<&dyn Partitioner> {
        self.shuffles.then_some(&self.partition)
    }

    fn has_rows(&self, _context: &Context) -> Result<bool> {
        if self.single() || !self.path.is_dir() {
            return Ok(false);
        }
        // without markers, opening the sink replaces or refuses the parts at its own partition depth, but not the others
        let has_markers = self.path.join(MARKERS).exists();
        let stays =
            |part: &Found| has_markers || self.appends || part.directory.matches('/').count() != self.partition.depth();
        Ok(find_parts(&self.path, None)?.iter().any(stays))
    }

    fn probe(&self, probe: &mut Probe) {
        probe.address = Some(self.path.display().to_string());
        let directory = if self.single() { self.path.parent().unwrap_or(&self.path) } else { &self.path };
        probe.require("write in its directory", check_directory(directory));
    }
}

impl Staging for FileSink {
    fn how(&self) -> &'static str {
        "files that appear whole"
    }

    fn expect_target(&self) {
        self.continues_unmarked.store(self.is_at_least_once && !self.single(), Relaxed);
    }

    fn name_store(&self, location: &str) {
        self.store.get_or_init(|| location.to_owned());
    }

    fn find_markers(&self, search: &mut MarkerSearch) -> Result<Vec<FoundMarker>> {
        let directory = self.path.join(MARKERS);
        if self.has_markers_for(search) && directory.is_dir() {
            publish::find_markers(&directory)
        } else {
            Ok(Vec::new())
        }
    }

    fn watches_marker(&self) -> bool {
        !self.single()
    }

    fn waits_for_end(&self) -> bool {
        self.single() && !self.is_at_least_once
    }

    fn is_required(&self) -> bool {
        // an open file is lost in a crash, and a restart would number its parts like those that are there
        true
    }

    fn records(&self) -> SchemaRef {
        Arc::clone(&self.table)
    }

    fn stager(&self, _shard: usize, _shards: usize, _context: &Context) -> Result<Box<dyn Stager>> {
        Ok(Box::new(FileStager::new(self)?))
    }

    fn publisher(&self, shard: &ShardName, context: &Context) -> Result<Box<dyn Publisher>> {
        Ok(Box::new(FilePublisher::new(self, shard, Arc::clone(&context.clock), context.workers)?))
    }
}

struct FileShard {
    sink: FileSink,
    clock: Arc<dyn Clock>,
    shard: usize,
    shards: usize,
    /// Set with `sink.append`.
    appended: Option<PartNumbers>,
    /// Number of parts begun in each directory below the path. Without partitions there is one directory, called "".
    part_counts: HashMap<String, u64>,
    /// The open part of each directory.
    open: HashMap<String, Part>,
    backlog: Backlog,
    /// Time of the first row in the backlog.
    backlog_since: Option<Duration>,
    /// Counts writes, to know which part was written longest ago.
    writes: u64,
    /// Threads that make full parts durable, the oldest first.
    completing: VecDeque<JoinHandle<Result<()>>>,
    /// Number of bytes passed to the operating system since the last [`Shard::take_bytes`].
    bytes: Arc<AtomicU64>,
}

impl FileShard {
    /// Begins the next part of `directory`.
    fn begin(&mut self, directory: &str) -> Result<()> {
        let count = self.part_counts.entry(directory.to_owned()).or_default();
        let number = self.appended.as_mut().map_or(*count, |numbers| numbers.take(*count));
        let path = match self.sink.single() {
            true => self.sink.path.clone(),
            false => {
                let folder = self.sink.path.join(directory);
                // the directory of a partition may be a link
                access::check_file(&folder)?;
                fs::create_dir_all(&folder).map_err(|error| unwritable(&folder, error))?;
                let extension = (self.sink.format.extension(), self.sink.compression.extension());
                folder.join(format!("part-{}-{number}.{}{}", self.shard, extension.0, extension.1))
            }
        };
        *count += 1;
        let writer = self.sink.format.writer(&self.sink.schema, self.sink.compression)?;
        let bytes = Arc::clone(&self.bytes);
        let part = Part::create(path, &self.sink, writer, self.clock.monotonic(), bytes)?;
        self.open.insert(directory.to_owned(), part);
        Ok(())
    }

    fn write_part(&mut self, directory: &str, rows: &Batch) -> Result<()> {
        if !self.open.contains_key(directory) {
            let most = self.sink.rolling.as_ref().map_or(1, |rolling| rolling.open_max);
            if self.open.len() >= most {
                let oldest = self.open.iter().min_by_key(|(_, part)| part.written);
                if let Some(oldest) = oldest.map(|(directory, _)| directory.clone()) {
                    self.backlog.defer(&oldest);
                    self.retire(&oldest)?;
                }
            }
            self.begin(directory)?;
        }
        let part = self.open.get_mut(directory).expect("it was begun if it was not open");
        self.writes += 1;
        part.written = self.writes;
        part.write(rows)?;
        match self.sink.rolling.as_ref().is_some_and(|rolling| part.writer.size() >= rolling.bytes) {
            true => self.retire(directory),
            false => Ok(()),
        }
    }

    /// Writes the rows of the backlog, and completes their parts.
    fn write_backlog(&mut self) -> Result<()> {
        self.backlog_since = None;
        for (directory, batches) in self.backlog.take() {
            batches.iter().try_for_each(|rows| self.write_part(&directory, rows))?;
            self.retire(&directory)?;
        }
        Ok(())
    }

    /// Completes the open part of `directory` on a dedicated thread, because that may take long.
    fn retire(&mut self, directory: &str) -> Result<()> {
        let Some(part) = self.open.remove(directory) else { return Ok(()) };
        if self.completing.len() >= COMPLETING_LIMIT
            && let Some(oldest) = self.completing.pop_front()
        {
            completed(oldest)?;
        }
        let thread = std::thread::Builder::new().name("complete file".into()).spawn(move || part.complete());
        let thread = thread.map_err(|error| Error::unavailable(format!("cannot start a thread: {error}")))?;
        self.completing.push_back(thread);
        Ok(())
    }

    /// Completes the parts that have reached `sink.rolling.interval`.
    fn retire_by_age(&mut self) -> Result<()> {
        let Some(interval) = self.sink.rolling.as_ref().and_then(|rolling| rolling.interval) else { return Ok(()) };
        let now = self.clock.monotonic();
        let old = self.open.iter().filter(|(_, part)| now.saturating_sub(part.since) >= interval);
        let old: Vec<String> = old.map(|(directory, _)| directory.clone()).collect();
        old.iter().try_for_each(|directory| self.retire(directory))?;
        if self.backlog_since.is_some_and(|since| now.saturating_sub(since) >= interval) {
            self.write_backlog()?;
        }
        Ok(())
    }

    /// Files of an earlier run that this run has not replaced: those of this shard, and those of shards that no longer
    /// exist.
    fn old_parts(&self) -> Result<Vec<PathBuf>> {
        let old = |found: &Found| {
            let is_orphan = self.shard == 0 && found.shard >= self.shards;
            let part_counts = self.part_counts.get(&found.directory).copied().unwrap_or_default();
            is_orphan || (found.shard == self.shard && (found.is_one_of_several || found.number >= part_counts))
        };
        let existing = find_parts(&self.sink.path, Some(self.sink.partition.depth()))?;
        let mut found: Vec<PathBuf> = existing.into_iter().filter(old).map(|found| found.path).collect();
        found.sort();
        Ok(found)
    }

    /// Reports the errors of completed parts. Waits for all parts if `all`.
    fn join_completed(&mut self, all: bool) -> Result<()> {
        while let Some(oldest) = self.completing.pop_front_if(|oldest| all || oldest.is_finished()) {
            completed(oldest)?;
        }
        Ok(())
    }
}

fn completed(thread: JoinHandle<Result<()>>) -> Result<()> {
    thread.join().map_err(|_| Error::internal("a thread that completes a file panicked"))?
}

impl Shard for FileShard {
    fn take_bytes(&mut self) -> u64 {
        self.bytes.swap(0, Relaxed)
    }

    fn write(&mut self, rows: Batch) -> Result<()> {
        for (directory, rows) in self.sink.partition.distribute(&rows, &self.sink.table)? {
            if self.backlog.keep(&directory, &rows)? {
                self.backlog_since.get_or_insert_with(|| self.clock.monotonic());
            } else {
                self.write_part(&directory, &rows)?;
            }
        }
        if self.backlog.is_full() { self.write_backlog() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<bool> {
        self.retire_by_age()?;
        self.join_completed(false)?;
        Ok(self.completing.len() <= COMPLETING_MAX)
    }

    fn finish(&mut self) -> Result<()> {
        let open: Vec<String> = self.open.keys().cloned().collect();
        open.iter().try_for_each(|directory| self.retire(directory))?;
        self.write_backlog()?;
        self.join_completed(true)?;
        if !self.sink.single() && self.sink.overwrite {
            for old in self.old_parts()? {
                fs::remove_file(&old).map_err(|error| unwritable(&old, error))?;
            }
        }
        Ok(())
    }
}

/// A part that is being written.
struct Part {
    path: PathBuf,
    /// The sink's path. Directories below it may be new, and have to be made durable, too.
    root: PathBuf,
    overwrite: bool,
    appends: bool,
    /// When it was begun, and the number of its last write.
    since: Duration,
    written: u64,
    /// Removed if it is dropped before it has its final name.
    file: NamedTempFile,
    writer: Box<dyn WriteFile>,
    /// Bytes that are not yet passed to the operating system.
    buffer: Vec<u8>,
    /// The shard's count of bytes that were passed to the operating system.
    bytes: Arc<AtomicU64>,
}

impl Part {
    fn create(
        path: PathBuf,
        sink: &FileSink,
        writer: Box<dyn WriteFile>,
        since: Duration,
        bytes: Arc<AtomicU64>,
    ) -> Result<Part> {
        let name = path.file_name().ok_or_else(|| Error::invalid("it has no name").within(place(&path)))?;
        let file = tempfile::Builder::new()
            .prefix(&format!(".{}.", name.to_string_lossy()))
            .suffix(".tmp")
            // the umask applies, as for any new file
            .permissions(fs::Permissions::from_mode(0o666))
            .tempfile_in(directory(&path))
            .map_err(|error| unwritable(&path, error))?;
        let root = sink.path.clone();
        Ok(Part {
            path,
            root,
            overwrite: sink.overwrite,
            appends: sink.appends,
            since,
            written: 0,
            file,
            writer,
            buffer: Vec::new(),
            bytes,
        })
    }

    fn write(&mut self, rows: &Batch) -> Result<()> {
        self.writer.write(rows).map_err(|error| error.within(place(&self.path)))?;
        append_bytes(&mut self.buffer, self.writer.take()?);
        if self.buffer.len() >= BUFFER_BYTES {
            self.hand_over()?;
        }
        Ok(())
    }

    fn hand_over(&mut self) -> Result<()> {
        self.file.write_all(&self.buffer).map_err(|error| unwritable(&self.path, error))?;
        self.bytes.fetch_add(self.buffer.len() as u64, Relaxed);
        self.buffer.clear();
        Ok(())
    }

    /// Writes the end of the file, makes it durable and gives it its final name.
    fn complete(mut self) -> Result<()> {
        self.hand_over()?;
        let end = self.writer.finish().map_err(|error| error.within(place(&self.path)))?;
        self.file.write_all(&end).map_err(|error| unwritable(&self.path, error))?;
        self.bytes.fetch_add(end.len() as u64, Relaxed);
        self.file.as_file().sync_all().map_err(|error| unwritable(&self.path, error))?;
        let named = if self.appends {
            rename_to_free_name(self.file.path(), &self.path)
        } else if self.overwrite {
            self.file.persist(&self.path).map(drop).map_err(io::Error::from)
        } else {
            self.file.persist_noclobber(&self.path).map(drop).map_err(io::Error::from)
        };
        named.map_err(|error| unwritable(&self.path, error))?;
        make_durable(directory(&self.path), &self.root)
    }
}

/// Makes the entries of `folder` durable, and `folder` itself as an entry of its parents, up to `root`.
pub(super) fn make_durable(mut folder: &Path, root: &Path) -> Result<()> {
    loop {
        let opened = File::open(folder).map_err(|error| unwritable(folder, error))?;
        opened.sync_all().map_err(|error| unwritable(folder, error))?;
        match folder.parent().filter(|_| folder.starts_with(root) && folder != root) {
            Some(parent) => folder = parent,
            None => return Ok(()),
        }
    }
}

/// A part that exists already.
pub(super) struct Found {
    /// Directory of the part below the sink's path, with a slash at the end.
    directory: String,
    pub path: PathBuf,
    pub shard: usize,
    number: u64,
    /// True if a further number follows: a checkpoint has published several parts into the directory.
    is_one_of_several: bool,
}

/// Finds the parts below `root` that are in directories of partitions, `depth` levels down; at any level if that is none.
pub(super) fn find_parts(root: &Path, depth: Option<usize>) -> Result<Vec<Found>> {
    fn search(root: &Path, directory: &str, depth: Option<usize>, found: &mut Vec<Found>) -> Result<()> {
        let folder = root.join(directory);
        for entry in fs::read_dir(&folder).map_err(|error| unwritable(&folder, error))? {
            let path = entry.map_err(|error| unwritable(&folder, error))?.path();
            let Some(name) = path.file_name().and_then(|name| name.to_str()) else { continue };
            if depth != Some(0) && name.contains('=') && path.is_dir() {
                search(root, &format!("{directory}{name}/"), depth.map(|depth| depth - 1), found)?;
            } else if let Some((shard, number, is_one_of_several)) =
                part_numbers(name).filter(|_| matches!(depth, None | Some(0)))
            {
                found.push(Found { directory: directory.to_owned(), path, shard, number, is_one_of_several });
            }
        }
        Ok(())
    }
    let mut found = Vec::new();
    search(root, "", depth, &mut found)?;
    Ok(found)
}

/// Parses `part-<shard>-<n>.<ext>` or `part-<shard>-<n>-<index>.<ext>` as shard, n, and whether there is an index.
fn part_numbers(name: &str) -> Option<(usize, u64, bool)> {
    let (numbers, _) = name.strip_prefix("part-")?.split_once('.')?;
    let (shard, part) = numbers.split_once('-')?;
    let shard = shard.parse().ok()?;
    match part.split_once('-') {
        None => Some((shard, part.parse().ok()?, false)),
        Some((number, index)) => index.parse::<usize>().ok().and(Some((shard, number.parse().ok()?, true))),
    }
}

pub(super) fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

pub(super) fn unwritable(path: &Path, error: io::Error) -> Error {
    let message = format!("cannot write it: {error}");
    let failure = if error.kind() == io::ErrorKind::NotADirectory {
        Error::invalid(message)
            .help("a part of its path is a file, not a directory: move that file, or choose another 'path'")
    } else {
        Error::unavailable(message)
    };
    failure.within(place(path)).caused_by(error)
}

pub(super) fn place(path: &Path) -> String {
    place_of(&path.to_string_lossy())
}

/// Appends `bytes` to `buffer`. If they exceed its capacity, as a row group does, their own allocation replaces it.
fn append_bytes(buffer: &mut Vec<u8>, mut bytes: Vec<u8>) {
    if bytes.len() > buffer.capacity() {
        bytes.splice(..0, buffer.drain(..));
        *buffer = bytes;
    } else {
        buffer.append(&mut bytes);
    }
}
