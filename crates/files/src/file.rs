//! `file`: reads and writes files. Each file is read once, up to the end that it had when reading began.
//!
//! `path` is a file, a glob or `-` for standard input. A file is one split, or several of `split.bytes` where it can be cut:
//! at newlines if they always end a record, between the row groups of Parquet, between the blocks of Avro. Input that cannot
//! be read from an offset (standard input, a pipe, a compressed file) is one split. So is a file of changes; these are read one
//! after the other, in the order of their names.
//!
//! A `path` that is a URL names files in an object store or in HDFS: see `objects` and `sink::objects`.
//!
//! With `scan.follow` a file of lines is one split without an end, and each file that is added later is a new split.
//!
//! ```text
//! FileSource ── splits: files, cut ──▶ names (FileSplit) ── open ──▶ LinesSplit (records)  or  RowsSplit (Parquet, Avro)
//! FileSink ── FileShard ──▶ Part: hidden until it is complete
//!          └─ FileStager ──▶ rows in checkpoints ──▶ FilePublisher: files of whole checkpoints, once
//! ```

mod backlog;
#[doc(hidden)]
pub mod block;
#[doc(hidden)]
mod encoding;
#[doc(hidden)]
pub mod file_split;
mod find;
#[doc(hidden)]
pub mod handle;
pub(crate) mod lines;
mod objects;
pub(crate) mod partition;
mod rows;
pub mod sample;
pub mod sink;
mod size;
#[doc(hidden)]
pub mod stream;
mod unpack;
pub(crate) mod upload;

pub use partition::METADATA;
pub use sink::FileSink;

use crate::storage::{self, is_url};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use encoding::{ENCODING, encoding_of};
use file_split::{END, FileSplit, Part};
use handle::{FileHandle, Identity, OpenFiles, PrefixHash};
use highwater_connector::bad::{OnError, RecordDecoder};
use highwater_connector::formats::FORMAT;
use highwater_connector::options::joined;
use highwater_connector::probe::Probe;
use highwater_connector::{
    Completion, Connector, ConnectorSpec, Context, DELIVERY, Gives, OptionSpec, Options, Polled, Preset, RowOrder,
    Sample, Sink, SinkInput, Source, Split, SplitStart, Table, Takes,
};
use highwater_core::access;
use highwater_core::error::{Error, Result};
use highwater_core::text::TextEncoding;
use highwater_core::time::{Clock, Micros};
use highwater_format::bad_records::OnBad;
use highwater_format::json::framing::is_line_delimited;
use highwater_format::parquet::Footer;
use highwater_format::{FileCompression, FileFormat, Format, Missing, ReadAt};
use lines::{Blocks, Input, LinesSplit};
use partition::{Partition, PartitionedSplit};
use rows::{Footers, RowRange, RowsSplit};
use std::cell::{Cell, LazyCell};
use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use stream::Stream;
use tracing::warn;

const PATH: OptionSpec = OptionSpec::both(
    "path",
    Takes::Text,
    Preset::Required,
    "to read: a file, a glob such as `logs/**/*.txt`, a directory (read recursively) if it ends with `/`, or `-` for standard input; to write: a file, or a directory if it ends with `/`; local, or a URL that begins with `s3://`, `gs://`, `az://` or `hdfs://`",
);

const CSV_HEADER: OptionSpec = OptionSpec::both(
    "csv.header",
    Takes::Flag,
    Preset::Is("false"),
    "whether the first line of each file is a header; columns are then matched by name, ignoring order and case",
);

const CSV_SKIP_LINES: OptionSpec = OptionSpec::reading(
    "csv.skip-lines",
    Takes::Whole(0, 1_000_000),
    Preset::Is("0"),
    "the number of lines to skip at the start of each file, such as a title above the header",
);

const SPLIT_BYTES: OptionSpec = OptionSpec::reading(
    "split.bytes",
    Takes::Bytes,
    Preset::None("a 16th of the file, from 4 to 64 MiB"),
    "the size of a split, for files that can be split at record-ending newlines, row groups or blocks; a changelog file is never split",
);

/// Bounds without `split.bytes`: there are enough splits for all workers, none is too small to be worth it, and none so
/// large that at the end the other workers wait for it.
const SPLITS_A_FILE: u64 = 16;
const SPLIT_BYTES_MIN: u64 = 4 << 20;
const SPLIT_BYTES_MAX: u64 = 64 << 20;

/// The size of the beginning of a JSON file that shows whether its records are lines.
const JSON_HEAD_BYTES: u64 = 128 << 10;

const MISSING_COLUMNS: OptionSpec = OptionSpec::reading(
    "scan.missing-columns",
    Takes::Choice(&["fail", "null"]),
    Preset::Is("fail"),
    "whether a column that is missing from a Parquet or Avro file, or from the header of a CSV file, is an error or NULL",
);

const COMPRESSION: OptionSpec = OptionSpec::reading(
    "compression",
    Takes::Choice(&["auto", "none", "gzip", "zstd", "lz4"]),
    Preset::Is("auto"),
    "the compression of the files; `auto` detects it from the extension: `.gz`, `.zst`, `.lz4`",
);

const FOLLOW: OptionSpec = OptionSpec::reading(
    "scan.follow",
    Takes::Flag,
    Preset::Is("false"),
    "whether to keep reading new files, and lines that are appended to existing files",
);

const FOLLOW_INTERVAL: OptionSpec = OptionSpec::reading(
    "scan.follow.interval",
    Takes::Duration,
    Preset::Is("1 s"),
    "how often `scan.follow` looks for new files",
);

const FOLLOW_APPENDS: OptionSpec = OptionSpec::reading(
    "scan.follow.appends",
    Takes::Flag,
    Preset::Is("true"),
    "`false` if files are complete when they appear in a directory or glob, so that each is read once; the default with `source.monitor-interval` in Flink's dialect",
);

/// PARTITIONED BY in the declaration has the same effect.
pub(crate) const PARTITION: OptionSpec = OptionSpec::both(
    "partition.by",
    Takes::Form("columns"),
    Preset::None(""),
    "the partition columns, separated by `;`, which are stored in directory names rather than in the files; equivalent to `PARTITIONED BY (…)`",
);

const DEFAULT_PARTITION: OptionSpec = OptionSpec::both(
    "partition.default-name",
    Takes::Text,
    Preset::None("`__DEFAULT_PARTITION__` in Flink's dialect"),
    "with `partition.by`: the directory name for NULL and the empty string",
);

/// Options of the connector, without those of its format.
pub const OPTIONS: &[&OptionSpec] =
    &joined::<{ OWN_OPTIONS.len() + storage::options::OPTIONS.len() }>(&[OWN_OPTIONS, storage::options::OPTIONS]);

/// The connector `file`.
pub struct FileConnector;

impl Connector for FileConnector {
    fn spec(&self) -> ConnectorSpec {
        ConnectorSpec {
            reads: true,
            writes: true,
            metadata: METADATA,
            formats: &[""],
            options: OPTIONS,
            ..ConnectorSpec::new("file", "Local files, object stores and HDFS")
        }
    }

    fn is_key_metadata(&self, name: &str) -> bool {
        name == "path"
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        source(table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        sink(table, input)
    }

    fn sample(&self, options: &Options, records: usize, context: &Context) -> Result<Sample> {
        sample::columns(options, records, context)
    }

    fn complete_sample(&self, options: &Options, _: usize, _: &Context) -> Result<Completion> {
        let columns = sample::partition_columns(options)?;
        Ok(Completion {
            sample: None,
            options: columns.map(|names| (PARTITION.name.to_owned(), names)).into_iter().collect(),
        })
    }
}

const OWN_OPTIONS: &[&OptionSpec] = &[
    &PATH,
    &CSV_HEADER,
    &CSV_SKIP_LINES,
    &ENCODING,
    &SPLIT_BYTES,
    &COMPRESSION,
    &MISSING_COLUMNS,
    &FOLLOW,
    &FOLLOW_INTERVAL,
    &FOLLOW_APPENDS,
    &PARTITION,
    &DEFAULT_PARTITION,
    &sink::OVERWRITE,
    &sink::APPEND,
    &sink::ROLLING_BYTES,
    &sink::ROLLING_INTERVAL,
    &sink::OPEN_MAX,
    &sink::SHUFFLE,
    &sink::COMPRESSION,
];

/// True if files of this kind can be tailed: uncompressed text records.
fn can_grow(format: &FileFormat, compression: Option<FileCompression>, path: &str) -> bool {
    matches!(format, FileFormat::Records(_))
        && compression.unwrap_or_else(|| FileCompression::of_name(path)) == FileCompression::None
}

/// The error for the directory `name` in the place of a file.
fn directory_error(name: &str) -> Error {
    let error = Error::invalid("it is a directory").within(place_of(name));
    error.help(format!("to read the files in it, set 'path' = '{}/*'", name.trim_end_matches('/')))
}

/// The compression of a table's files; None if each file's name tells.
fn compression_of(options: &Options) -> Result<Option<FileCompression>> {
    Ok(match options.choice(&COMPRESSION)? {
        "auto" => None,
        "gzip" => Some(FileCompression::Gzip),
        "zstd" => Some(FileCompression::Zstd),
        "lz4" => Some(FileCompression::Lz4),
        _ => Some(FileCompression::None),
    })
}

/// The source that `table` describes: of local files, or of files in a store.
pub fn source(table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
    Ok(match table.options.text(&PATH).is_some_and(is_url) {
        true => Arc::new(objects::ObjectSource::new(table, columns)?),
        false => Arc::new(FileSource::new(table, columns)?),
    })
}

/// The sink that `table` describes: of local files, or of files in a store.
pub fn sink(table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
    Ok(match table.options.text(&PATH).is_some_and(is_url) {
        true => Arc::new(sink::objects::ObjectSink::new(table, input.updating)?),
        false => Arc::new(FileSink::new(table)?.of_rows(input.updating)),
    })
}

/// Refuses a local `path` that the access policy forbids.
fn check_access(options: &Options) -> Result<()> {
    access::check_file(options.required(&PATH)?.as_ref()).map_err(|error| options.value_error(&PATH, error))
}

/// True if the table's options ask for at-least-once delivery.
pub(crate) fn is_at_least_once(options: &Options) -> bool {
    options.text_if_given(&DELIVERY) == Some("at-least-once")
}

/// Reads the format, with the options that only files have.
fn format_of(options: &Options) -> Result<FileFormat> {
    let mut format = options.file_format("")?;
    if let FileFormat::Records(Format::Csv(csv)) = &mut format {
        csv.header = options.flag(&CSV_HEADER)?;
        csv.title_lines = options.whole(&CSV_SKIP_LINES)?;
        csv.allows_missing_columns = csv.header && options.choice(&MISSING_COLUMNS)? == "null";
    }
    Ok(format)
}

/// Reads which columns are not stored in the files: those in names of directories, and METADATA.
fn partition_of(table: &Table) -> Result<Partition> {
    let directories = match table.options.text(&PARTITION) {
        None => Ok(Partition::default()),
        Some(text) => Partition::parse(text, &table.schema)
            .map(|partition| partition.with_default_name(table.options.text(&DEFAULT_PARTITION)))
            .map_err(|error| table.options.value_error(&PARTITION, error)),
    };
    Ok(directories?.with_metadata(&table.metadata))
}

/// Refuses columns that are not stored in the files if these hold a changelog: a retraction has no other columns.
fn check_changelog_columns(partition: &Partition, table: &Table) -> Result<()> {
    match partition.is_empty() {
        true => Ok(()),
        false => {
            let wrong =
                "a changelog format keeps all columns in the file, so none can come from the path or from metadata";
            let option = if table.options.is_given(&PARTITION) { &PARTITION } else { &FORMAT };
            Err(table.options.wrong(option, wrong).help("leave PARTITIONED BY and columns of METADATA out"))
        }
    }
}

/// A table that reads files.
#[derive(Debug)]
pub struct FileSource {
    path: String,
    format: FileFormat,
    /// Compression; none: by the name of each file.
    compression: Option<FileCompression>,
    /// None for UTF-8.
    encoding: Option<TextEncoding>,
    /// The table's columns, and the indexes of those that are read.
    table: SchemaRef,
    columns: Vec<usize>,
    schema: SchemaRef,
    partition: Partition,
    /// The columns that files have, the indexes of those that are read, and their schema.
    inner: SchemaRef,
    inner_columns: Vec<usize>,
    inner_schema: SchemaRef,
    /// Size of a split; none: by the size of the file.
    split_bytes: Option<u64>,
    missing: Missing,
    follow: bool,
    /// True if files of lines may grow.
    follows_appends: bool,
    /// Interval between searches for new files; none if there is no need to search.
    discovery_interval: Option<Duration>,
    on_bad: OnBad,
    /// Counts the calls of [`Source::open`]. After each, followed files check their size again before they count as read: a
    /// writer may have completed one just before it began the next.
    opens: Arc<AtomicU64>,
    /// Set from a restart that accepts gaps until the first search for files, which then takes a replaced file for a new one.
    accept_gap: AtomicBool,
}

impl FileSource {
    /// Checks the options.
    pub fn new(table: &Table, columns: &[usize]) -> Result<Self> {
        check_access(&table.options)?;
        Self::from_options(table, columns)
    }

    /// Checks the options that do not depend on where the files are.
    fn from_options(table: &Table, columns: &[usize]) -> Result<Self> {
        let options = &table.options;
        let mut format = format_of(options)?;
        let split_bytes = options.if_given(&SPLIT_BYTES, Options::bytes)?;
        if split_bytes == Some(0) {
            return Err(options.wrong(&SPLIT_BYTES, "a split has at least one byte"));
        }
        let path = options.required(&PATH)?;
        let partition = partition_of(table)?;
        let inner = partition.rest(&table.schema);
        let kept: Vec<usize> = (0..table.schema.fields().len()).filter(|index| !partition.has(*index)).collect();
        let inner_columns: Vec<usize> = columns.iter().filter_map(|column| kept.binary_search(column).ok()).collect();
        let project = |schema: &SchemaRef, columns: &[usize]| {
            let fields = columns.iter().map(|column| Arc::clone(&schema.fields()[*column]));
            Arc::new(Schema::new(fields.collect::<Vec<_>>()))
        };
        let mut missing = Missing::Refused;
        let mut compression = None;
        let mut encoding = None;
        match &mut format {
            FileFormat::Records(format) => {
                if format.changes() {
                    check_changelog_columns(&partition, table)?;
                }
                *format = format.clone().with_key(&table.primary_key);
                format.decoder(&inner, &inner_columns)?;
                encoding = encoding_of(options)?;
                compression = compression_of(options)?;
            }
            _ if path == "-" => {
                let help = "read a file, or use a line-based format";
                return Err(options.wrong(&PATH, "Parquet and Avro cannot be read from standard input").help(help));
            }
            _ if options.choice(&MISSING_COLUMNS)? == "null" => missing = Missing::Null,
            _ => {}
        }
        let follow = options.flag(&FOLLOW)?;
        let many = path.ends_with('/') || find::has_wildcard(path);
        let help = "follow a directory, a glob, or a file in a line-based format";
        if follow && path == "-" {
            return Err(options.wrong(&FOLLOW, "standard input is read to its end in any case").help(help));
        }
        if follow && !many && !can_grow(&format, compression, path) {
            return Err(options.wrong(&FOLLOW, "a file of this kind cannot be followed as it grows").help(help));
        }
        let are_complete = follow && !options.flag(&FOLLOW_APPENDS)?;
        if are_complete && !many && options.is_given(&FOLLOW_APPENDS) {
            return Err(options.wrong(&FOLLOW_APPENDS, "a single file can only be followed as it grows").help(help));
        }
        let follows_appends = follow && !(are_complete && many);
        if follows_appends && encoding.is_some() {
            let error = options.wrong(&ENCODING, "only a file in UTF-8 can be followed as it grows");
            return Err(error.help("follow a directory of complete files, with 'scan.follow.appends' = 'false'"));
        }
        let interval = if follow && many { Some(options.duration(&FOLLOW_INTERVAL)?) } else { None };
        Ok(FileSource {
            path: path.to_owned(),
            format,
            compression,
            encoding,
            table: Arc::clone(&table.schema),
            columns: columns.to_vec(),
            schema: project(&table.schema, columns),
            partition,
            inner_schema: project(&inner, &inner_columns),
            inner,
            inner_columns,
            split_bytes,
            missing,
            follow,
            follows_appends,
            discovery_interval: interval,
            on_bad: OnError::of(options)?.on_bad,
            opens: Arc::default(),
            accept_gap: false.into(),
        })
    }

    /// Size of a split in a file of `size` bytes. It depends on nothing else, so that a run on more workers reads the same
    /// splits.
    fn step(&self, size: u64) -> u64 {
        self.split_bytes.unwrap_or_else(|| (size / SPLITS_A_FILE).clamp(SPLIT_BYTES_MIN, SPLIT_BYTES_MAX))
    }

    /// The files that match `path` now.
    fn files(&self, known: impl Fn(&Path) -> bool) -> Result<Vec<PathBuf>> {
        let mut files = find::files(&self.path, known)?;
        find::sort_by_numbers(&mut files, |path| path.to_str().unwrap_or_default());
        match files.is_empty() && self.discovery_interval.is_none() {
            true => Err(Error::unavailable(format!("no file matches '{}'", self.path))),
            false => Ok(files),
        }
    }

    fn file_splits(&self, path: &Path) -> Result<Vec<FileSplit>> {
        let name = path.to_str().ok_or_else(|| Error::invalid(format!("the name of file {path:?} is not UTF-8")))?;
        let metadata = fs::metadata(path).map_err(|error| unreadable(path, &error))?;
        if metadata.is_dir() {
            return Err(directory_error(name));
        }
        let records = match &self.format {
            FileFormat::Records(format) => Some(format),
            FileFormat::Parquet(_) | FileFormat::Avro(_) => None,
        };
        if !metadata.is_file() {
            // Not opened here: if a reader closes a pipe, its writer takes that for the end.
            return match records {
                Some(_) => Ok(vec![FileSplit::stream(name)]),
                None => {
                    Err(Error::invalid("it is not a regular file, which Parquet and Avro need").within(place_of(name)))
                }
            };
        }
        let size = metadata.len();
        let prefix_hash = File::open(path).and_then(|file| PrefixHash::of(&file, size));
        let prefix_hash = prefix_hash.map_err(|error| unreadable(path, &error))?;
        let identity = Some(Identity::of(&metadata));
        let file_split = |part| FileSplit { path: name.into(), part, identity, prefix_hash };
        let compression = self.compression.unwrap_or_else(|| FileCompression::of_name(name));
        if records.is_some() && (compression != FileCompression::None || self.encoding.is_some()) {
            return Ok(vec![file_split(Part::Compressed { compression, size })]);
        }
        if self.follows_appends && records.is_some() {
            return Ok(vec![file_split(Part::Followed)]);
        }
        if let FileFormat::Parquet(_) = self.format {
            let file: Arc<dyn ReadAt> = Arc::new(FileHandle::new(name, size, &Arc::default()));
            let groups = Footer::read(&file).map_err(|error| error.within(place_of(name)))?.group_bytes();
            return Ok(runs(&groups, self.step(size))
                .map(|(start, end)| file_split(Part::Groups { start, end, size }))
                .collect());
        }
        let has_lines = || {
            let mut head = vec![0; size.min(JSON_HEAD_BYTES) as usize];
            let read = FileHandle::new(name, size, &Arc::default()).read_exact_at(&mut head, 0);
            read.map(|()| is_line_delimited(&head)).map_err(|error| unreadable(path, &error))
        };
        Ok(self.cut_by_bytes(size, has_lines)?.into_iter().map(file_split).collect())
    }

    /// The parts of an uncompressed file of `size` bytes; at least one. A large file of JSON is cut only if it `has_lines` as records.
    fn cut_by_bytes(&self, size: u64, mut has_lines: impl FnMut() -> Result<bool>) -> Result<Vec<Part>> {
        let step = match &self.format {
            FileFormat::Records(Format::Json(_)) if size > self.step(size) && !has_lines()? => u64::MAX,
            FileFormat::Records(format)
                if !format.framing().is_splittable() || format.changes() || format.title_lines() > 0 =>
            {
                u64::MAX
            }
            _ => self.step(size),
        };
        let part = |number: u64| {
            let (start, end) = (number * step, (number + 1).saturating_mul(step).min(size));
            match self.format {
                FileFormat::Records(_) => Part::Bytes { start, end, size },
                FileFormat::Parquet(_) | FileFormat::Avro(_) => Part::Blocks { start, end, size },
            }
        };
        Ok((0..size.div_ceil(step).max(1)).map(part).collect())
    }

    /// Opens `file_split` at `position`, with the columns that files have. `handle` opens its file, given the size.
    fn decoder(
        &self,
        file_split: &FileSplit,
        position: Option<u64>,
        handle: &dyn Fn(u64) -> FileHandle,
        shared: &Shared,
    ) -> Result<Box<dyn Split>> {
        let FileSplit { ref path, part, identity, .. } = *file_split;
        let Shared { files, footers, buffer, clock } = shared;
        let name = file_split.name();
        Ok(match &self.format {
            FileFormat::Records(format) => {
                let begin = position.unwrap_or(0);
                let (start, input) = match part {
                    Part::Stream if begin > 0 => {
                        return Err(Error::internal(format!("cannot resume reading '{name}'")));
                    }
                    Part::Stream => (
                        0,
                        Input::Stream(Stream::start(
                            path,
                            self.compression.unwrap_or(FileCompression::None),
                            self.encoding,
                        )?),
                    ),
                    Part::Compressed { compression, size } => {
                        (0, Input::Stream(Stream::packed(handle(size), compression, self.encoding, begin)))
                    }
                    _ if self.encoding.is_some() => {
                        let error = Error::invalid("the checkpoint has it from before the table had an 'encoding'");
                        return Err(error.within(place_of(path)).help("start with --reprocess beginning"));
                    }
                    // a checkpoint has the split from a time when the table was followed
                    Part::Followed if !self.follow => {
                        let size = fs::metadata(path).map_err(|error| unreadable(Path::new(path), &error))?.len();
                        (0, Input::File(Blocks::new(handle(size), size, buffer)))
                    }
                    Part::Followed => {
                        let identity = identity.expect("the name of a file that is followed has its identity");
                        let file = FileHandle::followed(path, identity, begin, files);
                        (0, Input::File(Blocks::followed(file, clock, &self.opens, buffer)))
                    }
                    Part::Bytes { start, end, size } => (start, Input::File(Blocks::new(handle(size), end, buffer))),
                    Part::Blocks { .. } | Part::Groups { .. } => {
                        return Err(Error::internal(format!("'{name}' has no lines")));
                    }
                };
                let mut decoder = format.decoder(&self.inner, &self.inner_columns)?;
                let bounds = (start, position.unwrap_or(start));
                if matches!(format, Format::Csv(csv) if csv.header) && bounds.1 > 0 {
                    // the header was read before, or is in another split
                    let input = match part {
                        Part::Compressed { compression, size } => {
                            Input::Stream(Stream::packed(handle(size), compression, self.encoding, 0))
                        }
                        Part::Bytes { size, .. } => Input::File(Blocks::new(handle(size), size, buffer)),
                        _ => Input::File(Blocks::new(handle(bounds.1), bounds.1, buffer)),
                    };
                    let named = lines::header(input, format.framing(), format.title_lines())
                        .and_then(|header| header.map_or(Ok(true), |header| decoder.header(&header)));
                    named.map_err(|error| error.within(place_of(path)))?;
                }
                let record_decoder = RecordDecoder::new(decoder, self.on_bad);
                let text = *format != Format::Raw || *self.inner.field(0).data_type() != DataType::Binary;
                Box::new(LinesSplit::new(path.clone(), input, bounds, format, text, record_decoder))
            }
            FileFormat::Parquet(_) | FileFormat::Avro(_) => {
                let (share, size) = match part {
                    Part::Blocks { start, end, size } => (RowRange::Bytes(start..end), size),
                    Part::Groups { start, end, size } => (RowRange::Groups(start as usize..end as usize), size),
                    _ => {
                        return Err(Error::internal(format!("'{name}' has no rows")));
                    }
                };
                Box::new(RowsSplit {
                    file: Arc::new(handle(size)),
                    path: path.clone(),
                    range: share,
                    schema: Arc::clone(&self.inner_schema),
                    missing: self.missing,
                    on_bad: self.on_bad,
                    footers: Rc::clone(footers),
                    state: rows::State::at(position.unwrap_or(0)),
                })
            }
        })
    }

    /// Warns if `splits`, which a checkpoint has, are pieces of a file of changes. Only earlier versions cut such a file.
    fn warn_of_pieces(&self, splits: &[SplitStart]) {
        let is_piece =
            |split: &FileSplit| matches!(split.part, Part::Bytes { start, end, size } if start > 0 || end < size);
        if self.gives() == Gives::Changes
            && let Some(piece) = splits.iter().filter_map(|split| FileSplit::parse(&split.name).ok()).find(is_piece)
        {
            warn!(
                file = piece.path,
                "an earlier version has read pieces of this file side by side, so its changes may have counted out of order; the rest is read in order, and `--reprocess beginning` recomputes the result"
            );
        }
    }

    /// Warns if appends are followed, but `splits`, which a checkpoint has, are from a time when they were not.
    fn warn_of_unfollowed(&self, splits: &[SplitStart]) {
        let mut splits = splits.iter().filter_map(|split| FileSplit::parse(&split.name).ok());
        if self.follows_appends
            && let Some(split) = splits.find(|split| matches!(split.part, Part::Bytes { .. }))
        {
            warn!(
                file = split.path,
                "this file was found before the table followed appends, so it ends at the size that it had then; with `--reprocess beginning` it is followed"
            );
        }
    }

    /// Refuses to read many files of Parquet if `path` is inside a lake table. `list` gives the names in a directory.
    fn refuse_lake_table(&self, path: &str, list: impl Fn(&str) -> Vec<String>) -> Result<()> {
        let many = self.path.ends_with('/') || find::has_wildcard(&self.path);
        if !many || !matches!(self.format, FileFormat::Parquet(_)) {
            return Ok(());
        }
        let Some((kind, connector)) = find::lake_around(path, list) else { return Ok(()) };
        let error =
            format!("'{}' has files of {kind} table, and would give its deleted and replaced rows, too", self.path);
        Err(Error::invalid(error).help(format!("read the table with 'connector' = '{connector}'")))
    }

    /// Adds the partition and METADATA columns of the file at `path` to the rows of `split`.
    fn with_constants(&self, split: Box<dyn Split>, path: &str, modified: Option<Micros>) -> Result<Box<dyn Split>> {
        if self.partition.is_empty() {
            return Ok(split);
        }
        Ok(Box::new(PartitionedSplit::new(
            split,
            path,
            modified,
            &self.partition,
            &self.table,
            &self.columns,
            &self.schema,
        )?))
    }
}

/// Resources that the splits of a worker share.
#[derive(Clone)]
struct Shared {
    files: Arc<OpenFiles>,
    footers: Footers,
    buffer: Rc<Cell<Vec<u8>>>,
    clock: Arc<dyn Clock>,
}

impl Shared {
    fn new(context: &Context) -> Shared {
        Shared {
            files: Arc::default(),
            footers: Rc::default(),
            buffer: Rc::default(),
            clock: Arc::clone(&context.clock),
        }
    }
}

/// Groups row groups of these sizes into runs of about `bytes`. A run is given by its first row group and the one after its
/// last.
fn runs(groups: &[u64], bytes: u64) -> impl Iterator<Item = (u64, u64)> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let first = start;
        let mut sum = 0_u64;
        while start < groups.len() && (sum == 0 || sum.saturating_add(groups[start]) <= bytes) {
            sum = sum.saturating_add(groups[start]).max(1);
            start += 1;
        }
        (start > first).then_some((first as u64, start as u64))
    })
}

impl Source for FileSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn bounded(&self) -> bool {
        !self.follow
    }

    fn estimated_rows(&self) -> Option<u64> {
        size::estimate_rows(&self.files(|_| false).ok()?, &self.format, self.compression)
    }

    fn gives(&self) -> Gives {
        match &self.format {
            FileFormat::Records(format) if format.changes() => Gives::Changes,
            _ => Gives::Rows,
        }
    }

    fn skips_earlier_rows(&self) -> bool {
        self.gives() != Gives::Rows
    }

    fn has_consecutive_splits(&self) -> bool {
        true
    }

    fn describe(&self, split: &str) -> Option<String> {
        Some(format!("file \"{}\"", FileSplit::parse(split).ok()?.path))
    }

    fn stable_name(&self, split: &str) -> Option<String> {
        FileSplit::parse(split).ok().map(|split| split.stable_name())
    }

    fn input(&self) -> Option<String> {
        Some(format!("path '{}'", self.path))
    }

    fn is_of_input(&self, split: &str) -> Option<bool> {
        Some(FileSplit::parse(split).is_ok_and(|split| find::covers_resolved(&self.path, &split.path)))
    }

    fn row_order(&self) -> RowOrder {
        if self.gives() == Gives::Rows { RowOrder::WithinSplits } else { RowOrder::AcrossSplits }
    }

    fn discovery_interval(&self) -> Option<Duration> {
        self.discovery_interval
    }

    fn needs_idle_timeout(&self) -> bool {
        self.follows_appends
            && self.discovery_interval.is_some()
            && can_grow(&self.format, self.compression, &self.path)
    }

    fn discover(&self, known: &[String], _context: &Context) -> Result<Vec<String>> {
        let known = known.iter().map(|name| FileSplit::parse(name).map(|split| (split.path.clone(), split)));
        let known = known.collect::<Result<HashMap<_, _>>>()?;
        // files that were found while 'path' had another spelling; most tables have none
        let respelled = LazyCell::new(|| {
            let elsewhere = known.iter().filter(|(file, _)| !find::covers(&self.path, file));
            elsewhere.filter_map(|(file, split)| Some((find::resolved(file)?, split))).collect::<HashMap<_, _>>()
        });
        let known_as = |path: &str| {
            known
                .get(path)
                .or_else(|| (!respelled.is_empty()).then(|| respelled.get(&find::resolved(path)?).copied())?)
        };
        let mut names = Vec::new();
        for path in self.files(|path| path.to_str().is_some_and(|path| known.contains_key(path)))? {
            match path.to_str().and_then(known_as) {
                Some(split) if !split.is_replaced() => {}
                Some(split) if !self.accept_gap.load(Relaxed) => return Err(replaced(split)),
                _ => names.extend(self.file_splits(&path)?.iter().map(FileSplit::name)),
            }
        }
        self.accept_gap.store(false, Relaxed);
        Ok(names)
    }

    fn obsolete(&self, known: &[String], _context: &Context) -> Result<Vec<usize>> {
        file_split::obsolete(known, |path| fs::exists(path).is_ok_and(|exists| !exists))
    }

    fn splits(&self, _context: &Context) -> Result<Vec<String>> {
        if self.path == "-" {
            return Ok(vec![FileSplit::stream("-").name()]);
        }
        let list = |directory: &str| -> Vec<String> {
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
        };
        self.refuse_lake_table(&self.path, list)?;
        let mut names = Vec::new();
        let mut directory = None;
        for path in self.files(|_| false)? {
            // A pattern may reach into tables from above.
            if path.parent() != directory.as_deref() {
                self.refuse_lake_table(&path.to_string_lossy(), list)?;
                directory = path.parent().map(Path::to_path_buf);
            }
            names.extend(self.file_splits(&path)?.iter().map(FileSplit::name));
        }
        Ok(names)
    }

    fn resume(&self, splits: Vec<SplitStart>, accept_gap: bool, _context: &Context) -> Result<Vec<SplitStart>> {
        self.warn_of_pieces(&splits);
        self.warn_of_unfollowed(&splits);
        self.accept_gap.store(accept_gap, Relaxed);
        let resume = |split: SplitStart| FileSplit::parse(&split.name)?.resume(split.position, accept_gap);
        splits.into_iter().map(resume).collect()
    }

    fn can_reread(&self, split: &str) -> bool {
        FileSplit::parse(split).is_ok_and(|split| split.part != Part::Stream)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        self.opens.fetch_add(1, Relaxed);
        let shared = Shared::new(context);
        let mut opened: Vec<Box<dyn Split>> = Vec::with_capacity(splits.len());
        for SplitStart { name, position } in splits {
            let file_split = FileSplit::parse(name)?;
            if position.is_some_and(|position| file_split.ended_at(position)) {
                opened.push(Box::new(Ended { path: file_split.path }));
                continue;
            }
            if file_split.path != "-" {
                // a restored split was not found by this process
                access::check_file(file_split.path.as_ref())?;
            }
            let handle = |size| FileHandle::new(&file_split.path, size, &shared.files);
            let split = self.decoder(&file_split, *position, &handle, &shared)?;
            opened.push(self.with_constants(split, &file_split.path, partition::modified(&file_split.path))?);
        }
        Ok(opened)
    }

    fn probe(&self, probe: &mut Probe) {
        probe.address = Some(self.path.clone());
        // opening a named pipe would wait for its writer
        let open = |path: &Path| if path.is_file() { std::fs::File::open(path).map(drop) } else { Ok(()) };
        let unreadable = |path: &Path, error| {
            Error::invalid(format!("\"{}\": {error}", path.display())).help("let the user of this process read it")
        };
        let files = if self.path == "-" { Ok(Vec::new()) } else { self.files(|_| false) };
        probe.require(
            "read its files",
            files.and_then(|files| {
                files.iter().try_for_each(|path| open(path).map_err(|error| unreadable(path, error)))
            }),
        );
    }
}

/// A split that was read to its end before.
struct Ended {
    path: String,
}

impl Split for Ended {
    fn poll(&mut self, _rows_max: usize) -> Result<Polled> {
        Ok(Polled::Ended)
    }

    fn position(&self) -> u64 {
        END
    }

    fn place(&self, _row: usize) -> String {
        place_of(&self.path)
    }
}

/// The error for a file that has taken the name of the one that `known` is of.
fn replaced(known: &FileSplit) -> Error {
    let (what, help) = match known.part {
        Part::Followed => (handle::REPLACED, lines::FOLLOW_HELP),
        _ => ("another file was put in the place of the one that was read", "give each file a name of its own"),
    };
    let help = format!(
        "{help}; to read this one as a new file, start with --accept-gap, which loses any unread rows of the old one"
    );
    Error::invalid(what).within(place_of(&known.path)).help(help)
}

fn unreadable(path: &Path, error: &io::Error) -> Error {
    Error::unavailable(format!("cannot read it: {error}")).within(place_of(&path.to_string_lossy()))
}

fn place_of(path: &str) -> String {
    match path {
        "-" => "standard input".into(),
        path => format!("file \"{path}\""),
    }
}
