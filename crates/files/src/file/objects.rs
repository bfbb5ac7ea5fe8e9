//! Reads files in object stores and HDFS, with the decoders of local files.
//!
//! Splits are made from the listing: Parquet is cut by bytes, too, and a split has the row groups that begin in its
//! bytes. The [`Identity`] in a split's name is the hash of the object's ETag, and the time of its last change.

use super::file_split::{END, FileSplit, Part, obsolete};
use super::handle::{FileHandle, Identity, PrefixHash};
use super::{Ended, FOLLOW, FileSource, JSON_HEAD_BYTES, PATH, Shared, find, place_of};
use crate::storage::budget::{Budgets, Permit};
use crate::storage::download::{CHUNK_BYTES, Download};
use crate::storage::{Location, Object};
use arrow::datatypes::SchemaRef;
use highwater_connector::bad::{Origin, Refused};
use highwater_connector::probe::Probe;
use highwater_connector::{Context, Gives, Polled, RowOrder, Source, Split, SplitStart, Table};
use highwater_core::error::{Error, Result};
use highwater_format::json::framing::is_line_delimited;
use highwater_format::parquet::Footer;
use highwater_format::{FileCompression, FileFormat, Format, ReadAt};
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of text that are requested ahead of the decoder.
const WINDOW_BYTES: u64 = 5 * CHUNK_BYTES;
/// Bytes that a decoder usually reads beyond its share: the rest of a line or block, a header, a footer.
const MARGIN_BYTES: u64 = 1 << 20;
/// Number of large JSON objects in a listing whose beginnings are requested. The others are taken to be like them.
const PROBES_MAX: usize = 8;

/// A table that reads files in a store.
pub(super) struct ObjectSource {
    files: Arc<FileSource>,
    location: Location,
    budgets: Budgets,
}

impl ObjectSource {
    pub fn new(table: &Table, columns: &[usize]) -> Result<ObjectSource> {
        let location = Location::of(&table.options, &PATH)?;
        let files = FileSource::from_options(table, columns)?;
        if files.follow && files.discovery_interval.is_none() {
            let wrong = table.options.wrong(&FOLLOW, "a file in an object store or HDFS cannot be followed");
            return Err(wrong.help("follow a directory, whose path ends with '/', or a glob"));
        }
        Ok(ObjectSource { files: Arc::new(files), location, budgets: Budgets::default() })
    }

    /// The names of the splits of `object`. `probes` has for each large JSON object so far whether its records are lines.
    fn names(&self, object: &Object, probes: &mut Vec<bool>) -> Result<Vec<String>> {
        let has_lines = || {
            if probes.len() == PROBES_MAX {
                return Ok(!probes.contains(&false));
            }
            let head = self.location.connect()?.get(&object.key, Some(0..object.size.min(JSON_HEAD_BYTES)))?;
            let has_lines = head.is_none_or(|(_, head)| is_line_delimited(&head));
            probes.push(has_lines);
            Ok(has_lines)
        };
        let (path, size) = (format!("{}{}", self.location.origin, object.key), object.size);
        let compression = self.files.compression.unwrap_or_else(|| FileCompression::of_name(&path));
        let parts = match self.files.format {
            FileFormat::Records(_) if compression != FileCompression::None || self.files.encoding.is_some() => {
                vec![Part::Compressed { compression, size }]
            }
            _ => self.files.cut_by_bytes(size, has_lines)?,
        };
        let identity = Some(Identity(object.tag, object.modified.max(0) as u128));
        let name = |part| FileSplit { path: path.clone(), part, identity, prefix_hash: PrefixHash::default() }.name();
        Ok(parts.into_iter().map(name).collect())
    }

    /// The object of `file_split` as it was listed, and the bytes of it that belong to the split.
    fn object(&self, file_split: &FileSplit) -> Result<(Object, Range<u64>)> {
        let elsewhere = || {
            Error::invalid(format!("it was only partly read, and is not in {}", self.location.origin))
                .within(place_of(&file_split.path))
                .help("set 'path' as it was")
        };
        let key = file_split.path.strip_prefix(&self.location.origin).ok_or_else(elsewhere)?.to_owned();
        let Identity(tag, modified) = file_split.identity.ok_or_else(elsewhere)?;
        let (bytes, size) = match file_split.part {
            Part::Bytes { start, end, size } | Part::Blocks { start, end, size } => (start..end, size),
            Part::Compressed { size, .. } => (0..size, size),
            Part::Groups { .. } | Part::Followed | Part::Stream => return Err(elsewhere()),
        };
        Ok((Object { key, size, modified: modified as i64, tag }, bytes))
    }

    fn open_split(&self, start: &SplitStart, shared: &Shared) -> Result<Box<dyn Split>> {
        let file_split = FileSplit::parse(&start.name)?;
        if start.position.is_some_and(|position| file_split.ended_at(position)) {
            return Ok(Box::new(Ended { path: file_split.path }));
        }
        let (object, bytes) = self.object(&file_split)?;
        let (first, memory) = match file_split.part {
            Part::Blocks { start, end, .. } => (0, end.saturating_sub(start)),
            _ => (bytes.start, WINDOW_BYTES),
        };
        Ok(Box::new(ObjectSplit {
            files: Arc::clone(&self.files),
            // A footer is freed with its split.
            shared: Shared { footers: Default::default(), ..shared.clone() },
            permit: self.budgets.permit(memory),
            position: start.position.unwrap_or(first),
            modified: object.modified,
            download: Arc::new(Download::new(self.location.connect()?, object)),
            file_split,
            bytes,
            column_chunks: None,
            decoder: None,
            isolated: None,
        }))
    }
}

impl Source for ObjectSource {
    fn schema(&self) -> SchemaRef {
        self.files.schema()
    }

    fn bounded(&self) -> bool {
        self.files.bounded()
    }

    fn gives(&self) -> Gives {
        self.files.gives()
    }

    fn skips_earlier_rows(&self) -> bool {
        self.files.skips_earlier_rows()
    }

    fn has_consecutive_splits(&self) -> bool {
        true
    }

    fn describe(&self, split: &str) -> Option<String> {
        self.files.describe(split)
    }

    fn stable_name(&self, split: &str) -> Option<String> {
        self.files.stable_name(split)
    }

    fn input(&self) -> Option<String> {
        self.files.input()
    }

    fn is_of_input(&self, split: &str) -> Option<bool> {
        let Ok(FileSplit { path, .. }) = FileSplit::parse(split) else { return Some(false) };
        match key_of(&path).is_some_and(|key| find::covers(&self.location.key, key)) {
            // another bucket may be a copy
            true => (bucket_of(&path) == bucket_of(&self.location.origin)).then_some(true),
            false => Some(false),
        }
    }

    /// True for a copy of the bucket: it has some of the objects that were read, and all of those unchanged.
    fn was_renamed(&self, splits: &[SplitStart], _context: &Context) -> Result<bool> {
        let objects = find::objects(&self.location)?;
        let now: HashMap<&str, &Object> = objects.iter().map(|object| (&*object.key, object)).collect();
        let is_unchanged = |split: FileSplit| {
            let object = now.get(key_of(&split.path)?)?;
            let here = FileSplit { path: format!("{}{}", self.location.origin, object.key), ..split };
            Some(self.object(&here).is_ok_and(|(read, _)| object.is_same(&read)))
        };
        let read = splits.iter().filter_map(|split| FileSplit::parse(&split.name).ok());
        Ok(read.filter_map(is_unchanged).reduce(|all, one| all && one).unwrap_or(false))
    }

    fn row_order(&self) -> RowOrder {
        self.files.row_order()
    }

    fn discovery_interval(&self) -> Option<Duration> {
        self.files.discovery_interval
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        let names = self.discover(&[], context)?;
        let storage = self.location.connect()?;
        let list = |directory: &str| -> Vec<String> {
            storage.list(directory, None).into_iter().flatten().map(|object| object.key).collect()
        };
        self.files.refuse_lake_table(&self.location.key, list)?;
        match names.is_empty() && self.bounded() {
            true => Err(Error::unavailable(format!("no file matches '{}'", self.files.path))),
            false => Ok(names),
        }
    }

    fn discover(&self, known: &[String], _context: &Context) -> Result<Vec<String>> {
        let known = known.iter().map(|name| Ok(FileSplit::parse(name)?.path)).collect::<Result<Vec<_>>>()?;
        let known: HashSet<&str> = known.iter().filter_map(|url| key_of(url)).collect();
        let mut objects = find::objects(&self.location)?;
        objects.retain(|object| !known.contains(&*object.key));
        find::sort_by_numbers(&mut objects, |object| &object.key);
        let mut probes = Vec::new();
        let names = objects.iter().map(|object| self.names(object, &mut probes));
        Ok(names.collect::<Result<Vec<_>>>()?.concat())
    }

    fn obsolete(&self, known: &[String], _context: &Context) -> Result<Vec<usize>> {
        let objects = find::objects(&self.location)?;
        let present: HashSet<&str> = objects.iter().map(|object| &*object.key).collect();
        obsolete(known, |path| key_of(path).is_some_and(|key| !present.contains(key)))
    }

    fn resume(&self, mut splits: Vec<SplitStart>, accept_gap: bool, _context: &Context) -> Result<Vec<SplitStart>> {
        if splits.is_empty() {
            return Ok(splits);
        }
        self.files.warn_of_pieces(&splits);
        let objects = find::objects(&self.location)?;
        let now: HashMap<&str, &Object> = objects.iter().map(|object| (&*object.key, object)).collect();
        for split in &mut splits {
            let file_split = FileSplit::parse(&split.name)?;
            if split.position.is_some_and(|position| file_split.ended_at(position)) {
                continue;
            }
            let (listed, _) = self.object(&file_split)?;
            let change = match now.get(&*listed.key) {
                Some(object) if object.is_same(&listed) => continue,
                Some(_) => "replaced",
                None => "deleted",
            };
            if !accept_gap {
                return Err(Error::invalid(format!("it was {change} before it was read to its end"))
                    .within(place_of(&file_split.path))
                    .help("put the file back as it was, or use --accept-gap to continue without the rest of it"));
            }
            split.position = Some(END);
        }
        Ok(splits)
    }

    fn can_reread(&self, _split: &str) -> bool {
        true
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        let shared = Shared::new(context);
        splits.iter().map(|start| self.open_split(start, &shared)).collect()
    }

    fn probe(&self, probe: &mut Probe) {
        self.location.describe_in(probe);
        probe.require("list its files", self.splits(probe.context));
    }
}

/// Objects are compared by their keys, so that another spelling of the scheme does not make all of them new.
fn key_of(url: &str) -> Option<&str> {
    url.splitn(4, '/').nth(3)
}

fn bucket_of(url: &str) -> Option<&str> {
    url.split('/').nth(2)
}

/// Polls the decoder of a split only when the bytes that it will read are in memory.
struct ObjectSplit {
    files: Arc<FileSource>,
    shared: Shared,
    file_split: FileSplit,
    bytes: Range<u64>,
    modified: i64,
    permit: Permit,
    download: Arc<Download>,
    /// The bytes of Parquet that the query needs; none until the footer is read.
    column_chunks: Option<Vec<Range<u64>>>,
    /// None before the first bytes have come, and after the end.
    decoder: Option<Box<dyn Split>>,
    position: u64,
    /// See [`Split::isolate`].
    isolated: Option<u64>,
}

impl ObjectSplit {
    /// Requests the bytes for the next poll of the decoder. True once they have come.
    fn prefetch(&mut self) -> Result<bool> {
        let end = self.bytes.end.saturating_add(MARGIN_BYTES);
        match &self.files.format {
            FileFormat::Records(format) => {
                let offset = if let Part::Compressed { .. } = self.file_split.part {
                    self.download.last_read()
                } else {
                    self.position
                };
                if self.decoder.is_some() {
                    self.download.release_before(offset);
                } else if matches!(format, Format::Csv(csv) if csv.header)
                    && !self.download.prefetch(0..MARGIN_BYTES)?
                {
                    return Ok(false);
                }
                self.download.prefetch(offset..end.min(offset + WINDOW_BYTES))?;
                self.download.prefetch(offset..end.min(offset + CHUNK_BYTES))
            }
            _ if self.decoder.is_some() => Ok(true),
            FileFormat::Avro(_) => {
                Ok(self.download.prefetch(0..MARGIN_BYTES)? & self.download.prefetch(self.bytes.start..end)?)
            }
            FileFormat::Parquet(_) => self.prefetch_columns(),
        }
    }

    fn prefetch_columns(&mut self) -> Result<bool> {
        if self.column_chunks.is_none() {
            let size = self.download.size();
            if !self.download.prefetch(size.saturating_sub(MARGIN_BYTES)..size)? {
                return Ok(false);
            }
            let footer = Footer::read(&(Arc::clone(&self.download) as _))?;
            let groups = footer.groups_in(self.bytes.clone(), size);
            self.file_split.part = Part::Groups { start: groups.start as u64, end: groups.end as u64, size };
            self.column_chunks = Some(footer.column_chunks(groups, &self.files.inner_schema, self.files.missing)?);
            self.shared.footers.borrow_mut().insert(self.file_split.path.clone(), footer);
        }
        self.column_chunks
            .iter()
            .flatten()
            .try_fold(true, |all, range| Ok(all & self.download.prefetch(range.clone())?))
    }
}

impl Split for ObjectSplit {
    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        if self.position == END {
            return Ok(Polled::Ended);
        }
        if !self.permit.acquire() || !self.prefetch().map_err(|error| error.within(place_of(&self.file_split.path)))? {
            return Ok(Polled::Pending);
        }
        let decoder = match &mut self.decoder {
            Some(decoder) => decoder,
            None => {
                let handle = |_| FileHandle::remote(&self.download);
                let split = self.files.decoder(&self.file_split, Some(self.position), &handle, &self.shared)?;
                self.decoder.insert(self.files.with_constants(split, &self.file_split.path, Some(self.modified))?)
            }
        };
        decoder.isolate(self.isolated);
        let polled = decoder.poll(rows_max);
        self.position = decoder.position();
        if let Ok(Polled::Ended) = polled {
            (self.decoder, self.column_chunks) = (None, None);
            self.shared.footers.take();
            self.download.release_before(END);
            self.permit.release();
        }
        polled
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn place(&self, row: usize) -> String {
        self.decoder.as_ref().map_or_else(|| place_of(&self.file_split.path), |decoder| decoder.place(row))
    }

    fn origin(&self, row: usize) -> Origin {
        self.decoder.as_ref().map(|decoder| decoder.origin(row)).unwrap_or_default()
    }

    fn row_positions(&self) -> Option<Vec<u64>> {
        self.decoder.as_ref()?.row_positions()
    }

    fn isolate(&mut self, position: Option<u64>) -> bool {
        self.isolated = position;
        true
    }

    fn record(&self, row: usize) -> Option<Vec<u8>> {
        self.decoder.as_ref()?.record(row)
    }

    fn take_refused(&mut self) -> Vec<Refused> {
        self.decoder.as_mut().map(|decoder| decoder.take_refused()).unwrap_or_default()
    }

    fn caught_up(&self) -> bool {
        self.position == END
    }
}
