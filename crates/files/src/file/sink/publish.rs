//! Publishes files exactly once: they appear whole, and only with rows of committed checkpoints.
//!
//! There is a hidden directory: `.highwater/` in a directory sink, `.<name>.highwater/` next to a single file.
//!
//! ```text
//! <incarnation>-<shard>-<epoch>      marker: lists the files that it publishes; the newest one says what is published
//! <incarnation>-<shard>.<token>/     staging directory of one publisher, in which no other writes
//! <incarnation>.adopted              empty: the parts that no marker lists are the pipeline's own, from an earlier release
//! ```
//! Rows are written to temporary files in the staging directory. To publish them, the publisher makes them durable, moves a
//! marker that lists them from there to its place, and then gives them their names. The move of the marker is the commit: before it
//! nothing is published, and after it the next publisher finishes what the marker lists, as often as it takes.
//!
//! A new publisher first moves all other staging directories of its shard into its own. That fences their owners, which can move neither a
//! marker nor a file any more: no path that they know exists. Files in those directories are published if the newest marker lists
//! them. Otherwise they are removed, for their rows are in the checkpoints. With `sink.append` it leaves those of other pipelines alone.
//!
//! Rows of one epoch never appear in two steps, so a part holds whole epochs and is named after the last one, plus an offset if
//! it is appended to the parts of another pipeline. A part is complete
//! at the first checkpoint at which it has `sink.rolling.bytes` or is `sink.rolling.interval` old; all open ones are published
//! together then.

use super::append::{log_appending, rename_to_free_name};
use super::used_numbers::UsedNumbers;
use super::{FileSink, append_bytes, directory, find_parts, make_durable, place, unwritable};
use crate::file::backlog::Backlog;
use crate::file::handle::Identity;
use crate::file::partition::Partition;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::DataType;
use highwater_connector::markers::FoundMarker;
use highwater_connector::{Publisher, ShardName, Stager};
use highwater_core::access;
use highwater_core::batch::{Batch, batch_of};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Clock, Epoch};
use highwater_format::{Encode, FileFormat, Format, WriteFile};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Number of bytes that are passed to the operating system at once.
const BUFFER_BYTES: usize = 1 << 20;

/// The hidden directory in a directory sink.
pub(super) const MARKERS: &str = ".highwater";

/// Stages rows: converts them to the table's types, and makes all checks that writing them to a file would make.
pub(super) struct FileStager {
    sink: FileSink,
    /// For formats of records: the columns with values that may not be writable, and an encoder to check them.
    encoder: Option<(Vec<usize>, Box<dyn Encode>)>,
}

impl FileStager {
    pub fn new(sink: &FileSink) -> Result<FileStager> {
        let unquoted = matches!(&sink.format, FileFormat::Records(Format::Csv(csv)) if csv.quote.is_none());
        let always = |kind: &DataType| {
            kind.is_integer()
                || kind.is_floating()
                || matches!(kind, DataType::Boolean | DataType::Binary)
                || (*kind == DataType::Utf8 && !unquoted)
        };
        let fields = sink.table.fields().iter().enumerate();
        let columns: Vec<usize> = fields
            .filter(|(index, field)| !sink.partition.has(*index) && !always(field.data_type()))
            .map(|(index, _)| index)
            .collect();
        let encoder = match &sink.format {
            FileFormat::Records(format) if !columns.is_empty() => {
                let schema = Arc::new(sink.table.project(&columns).map_err(highwater_core::batch::from_arrow)?);
                // a changelog is checked by the rows that it holds
                let format = match format {
                    Format::DebeziumJson(settings) => Format::Json(settings.json.clone()),
                    other => other.clone(),
                };
                Some((columns, format.encoder(&schema)?))
            }
            _ => None,
        };
        Ok(FileStager { sink: sink.clone(), encoder })
    }
}

impl Stager for FileStager {
    fn stage(&mut self, rows: Batch) -> Result<Batch> {
        let casting = CastOptions { safe: false, ..CastOptions::default() };
        let columns = rows.columns().iter().zip(self.sink.table.fields());
        let columns = columns.map(|(column, field)| cast_with_options(column, field.data_type(), &casting));
        let columns = columns.collect::<Result<_, _>>().map_err(highwater_core::batch::from_arrow)?;
        let rows = batch_of(Arc::clone(&self.sink.table), columns, rows.num_rows())?;
        self.sink.format.check_variants(&rows)?;
        if let Some((columns, encoder)) = &mut self.encoder {
            encoder.encode(&rows.project(columns).map_err(highwater_core::batch::from_arrow)?)?;
        }
        for path in self.sink.partition.directories(&rows, &self.sink.table)?.keys() {
            Partition::check_length(path).map_err(|error| error.within(place(&self.sink.path)))?;
        }
        Ok(rows)
    }
}

/// Content of a marker.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Marker {
    pipeline: String,
    table: String,
    /// Names of temporary files, each with the final name.
    files: Vec<(String, String)>,
    /// Files of earlier runs that are removed: name, inode and time of creation.
    remove: Vec<(String, u64, u128)>,
    /// See [`FilePublisher::offset`].
    #[serde(default)]
    offset: u64,
    /// The location of the pipeline's checkpoint store.
    store: Option<String>,
}

/// Publishes the rows of one shard.
pub(super) struct FilePublisher {
    sink: FileSink,
    clock: Arc<dyn Clock>,
    shard: ShardName,
    workers: usize,
    /// The directory in which files appear, its hidden directory for markers, and this publisher's staging directory.
    root: PathBuf,
    metadata_dir: PathBuf,
    staging_dir: PathBuf,
    /// Open temporary files by their directory below the root; and complete ones, with name and directory.
    open_files: HashMap<String, TemporaryFile>,
    complete: Vec<(String, String)>,
    backlog: Backlog,
    /// Added to the epoch in part names, so that appended parts sort after the existing ones.
    offset: u64,
    files_created: usize,
    writes: u64,
    /// Time of the first row that is not published yet.
    since: Option<Duration>,
    /// Number of checkpoints with rows that are not published yet.
    checkpoints: usize,
    published: Option<Epoch>,
    /// The last epoch whose records were taken.
    taken: Option<Epoch>,
    /// True if one of the temporary files has reached `sink.rolling.bytes`.
    full: bool,
    /// True while a marker lists files in the staging directory, or may do so: the directory must then stay.
    has_pending_marker: bool,
    /// True after a step has failed halfway. The publisher can then do nothing more.
    broken: bool,
    /// For each other incarnation with a marker: true if it is of the same pipeline and table.
    is_copy: HashMap<String, bool>,
}

/// A temporary file that is being written.
struct TemporaryFile {
    name: String,
    file: File,
    writer: Box<dyn WriteFile>,
    /// Bytes that are not yet passed to the operating system.
    buffer: Vec<u8>,
    /// Number of its last write, to find the file that was written longest ago.
    written: u64,
}

impl FilePublisher {
    /// Fences the shard's earlier publisher, and finishes what its newest marker lists.
    pub fn new(sink: &FileSink, shard: &ShardName, clock: Arc<dyn Clock>, workers: usize) -> Result<FilePublisher> {
        let (root, metadata_dir) = match sink.rolling {
            Some(_) => (sink.path.clone(), sink.path.join(MARKERS)),
            None => {
                let name = sink.path.file_name();
                let name = name.ok_or_else(|| Error::invalid("it has no name").within(place(&sink.path)))?;
                let folder = directory(&sink.path).to_owned();
                let metadata_dir = folder.join(format!(".{}.highwater", name.to_string_lossy()));
                (folder, metadata_dir)
            }
        };
        let new = !root.exists();
        fs::create_dir_all(&metadata_dir).map_err(|error| unwritable(&metadata_dir, error))?;
        // The sink counts as having worked long before it moves its first file there.
        tempfile::tempfile_in(&root).map_err(|error| unwritable(&root, error))?;
        if new {
            sync(directory(&root))?;
        }
        let staging_dir = tempfile::Builder::new()
            .prefix(&format!("{}-{}.", shard.incarnation, shard.shard))
            .rand_bytes(12)
            .tempdir_in(&metadata_dir)
            .map_err(|error| unwritable(&metadata_dir, error))?
            .keep();
        // `tempfile` makes the path absolute, but all others use the path that the sink has.
        let staging_dir = metadata_dir.join(staging_dir.file_name().unwrap_or_default());
        make_durable(&metadata_dir, &root)?;
        let mut publisher = FilePublisher {
            sink: sink.clone(),
            clock,
            shard: shard.clone(),
            workers,
            root,
            metadata_dir,
            staging_dir,
            open_files: HashMap::new(),
            complete: Vec::new(),
            backlog: Backlog::default(),
            offset: 0,
            files_created: 0,
            writes: 0,
            since: None,
            checkpoints: 0,
            published: None,
            taken: None,
            full: false,
            has_pending_marker: true,
            broken: false,
            is_copy: HashMap::new(),
        };
        match publisher.take_over().map_err(|error| publisher.or_fenced(error)) {
            Ok(()) => Ok(publisher),
            Err(error) => {
                let metadata_dir = publisher.metadata_dir.clone();
                drop(publisher);
                // Fails if something is in it: a publisher that is refused leaves no empty directory.
                let _ = fs::remove_dir(metadata_dir);
                Err(error)
            }
        }
    }

    fn take_over(&mut self) -> Result<()> {
        let mut taken = 0;
        for (path, name) in entries_of(&self.metadata_dir)? {
            let is_other_appender = self.sink.appends && !name.starts_with(&self.shard.incarnation);
            if path == self.staging_dir || is_other_appender || !is_staging_dir(&name, self.shard.shard) {
                continue;
            }
            step(&path)?;
            match fs::rename(&path, self.staging_dir.join(format!("taken-{taken}"))) {
                // Another publisher has taken the directory, or is just taking over this shard.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => other.map_err(|error| unwritable(&path, error))?,
            }
            taken += 1;
        }
        let markers = self.markers()?;
        let own = |marker: &&MarkerName| marker.incarnation == self.shard.incarnation;
        let newest = markers.iter().filter(own).filter(|marker| marker.shard == self.shard.shard);
        let newest = newest.max_by_key(|marker| marker.epoch);
        // Files that no marker lists can be removed.
        self.has_pending_marker = newest.is_some();
        match newest {
            Some(newest) => {
                let marker = read_marker(&newest.path)?;
                if (&marker.pipeline, &marker.table) != (&self.shard.pipeline, &self.shard.table) {
                    let wrong =
                        format!("table \"{}\" of pipeline \"{}\" is written there, too", marker.table, marker.pipeline);
                    return Err(Error::invalid(wrong)
                        .within(place(&self.sink.path))
                        .help("give each table a path of its own"));
                }
                let mut temporaries = HashMap::new();
                find_temporaries(&self.staging_dir, &mut temporaries)?;
                self.apply_marker(&marker, &temporaries)?;
                self.published = Some(newest.epoch);
                self.offset = marker.offset;
                self.delete_markers_before(newest.epoch)?;
            }
            None if markers.iter().any(|marker| own(&marker)) || self.adoption_path().exists() => {}
            None if self.sink.rolling.is_none() => {
                if self.sink.path.exists() {
                    self.sink.refuse(&self.sink.path)?;
                }
            }
            None => {
                let existing = find_parts(&self.root, Some(self.sink.partition.depth()))?;
                match existing.iter().map(|found| &found.path).min() {
                    Some(_) if self.sink.continues_unmarked.load(Relaxed) => self.adopt()?,
                    Some(old) if !self.sink.appends => self.sink.refuse(old)?,
                    _ => {}
                }
            }
        }
        if self.sink.appends {
            self.number_after_others()?;
        }
        self.has_pending_marker = false;
        self.clear_staging_dir()
    }

    /// Adopts the highest offset of this pipeline's shards, and raises it if another pipeline has written higher part numbers.
    fn number_after_others(&mut self) -> Result<()> {
        // a marker is written before its parts, so listing the parts first finds none of this pipeline without its marker
        let next = self.sink.next_part_number()?;
        let mut next_of_own = 0;
        for name in self.markers()?.iter().filter(|name| name.incarnation == self.shard.incarnation) {
            // another shard may just be replacing its marker
            let Ok(marker) = read_marker(&name.path) else { continue };
            self.offset = self.offset.max(marker.offset);
            next_of_own = next_of_own.max(marker.offset.saturating_add(name.epoch + 1));
        }
        if next > next_of_own {
            self.offset = self.offset.max(next);
            log_appending(self.shard.shard, &place(&self.root));
        }
        Ok(())
    }

    /// Notes that the parts in the directory are the pipeline's own. The note stays with them if the table or the directory is renamed.
    fn adopt(&self) -> Result<()> {
        let path = self.adoption_path();
        File::create(&path).map_err(|error| unwritable(&path, error))?;
        sync(&self.metadata_dir)
    }

    fn marker_path(&self, epoch: Epoch) -> PathBuf {
        self.metadata_dir.join(format!("{}-{}-{epoch}", self.shard.incarnation, self.shard.shard))
    }

    fn adoption_path(&self) -> PathBuf {
        self.metadata_dir.join(format!("{}.adopted", self.shard.incarnation))
    }

    /// The path of a file that a marker names. Markers lie among the files of pipelines, so a pipeline may have written this one.
    fn checked_path(&self, name: impl AsRef<Path>) -> Result<PathBuf> {
        let path = self.root.join(name);
        access::check_file(&path)?;
        Ok(path)
    }

    /// Gives the files that `marker` lists their names, unless they have them already, and removes the files that they
    /// replace.
    fn apply_marker(&self, marker: &Marker, temporaries: &HashMap<String, PathBuf>) -> Result<()> {
        let mut folders = HashSet::new();
        for (temporary, name) in &marker.files {
            let Some(temporary) = temporaries.get(temporary) else { continue };
            let path = self.checked_path(name)?;
            let folder = directory(&path);
            fs::create_dir_all(folder).map_err(|error| unwritable(folder, error))?;
            step(&path)?;
            let named =
                if self.sink.appends { rename_to_free_name(temporary, &path) } else { fs::rename(temporary, &path) };
            named.map_err(|error| unwritable(&path, error))?;
            folders.insert(folder.to_owned());
        }
        for (number, (name, inode, created)) in marker.remove.iter().enumerate() {
            let path = self.checked_path(name)?;
            let same =
                fs::metadata(&path).is_ok_and(|now| now.is_file() && Identity::of(&now) == Identity(*inode, *created));
            if same && !marker.files.iter().any(|(_, new)| new == name) {
                step(&path)?;
                // Via the staging directory, which no longer exists if another publisher has taken over.
                let removed = self.staging_dir.join(format!("gone-{number}"));
                fs::rename(&path, &removed).map_err(|error| unwritable(&path, error))?;
                fs::remove_file(&removed).map_err(|error| unwritable(&path, error))?;
                folders.insert(directory(&path).to_owned());
            }
        }
        folders.iter().try_for_each(|folder| make_durable(folder, &self.root))
    }

    fn write(&mut self, directory: &str, rows: &Batch) -> Result<()> {
        if !self.open_files.contains_key(directory) {
            let most = self.sink.rolling.as_ref().map_or(1, |rolling| rolling.open_max);
            if self.open_files.len() >= most {
                let oldest = self.open_files.iter().min_by_key(|(_, draft)| draft.written);
                if let Some(oldest) = oldest.map(|(directory, _)| directory.clone()) {
                    self.backlog.defer(&oldest);
                    self.close(&oldest)?;
                }
            }
            self.begin(directory)?;
        }
        self.writes += 1;
        let draft = self.open_files.get_mut(directory).expect("it was begun if it was not open");
        draft.written = self.writes;
        draft.writer.write(rows).map_err(|error| error.within(place(&self.sink.path)))?;
        self.full |= self.sink.rolling.as_ref().is_some_and(|rolling| draft.writer.size() >= rolling.bytes);
        append_bytes(&mut draft.buffer, draft.writer.take()?);
        if draft.buffer.len() >= BUFFER_BYTES {
            draft.file.write_all(&draft.buffer).map_err(|error| unwritable(&self.sink.path, error))?;
            draft.buffer.clear();
        }
        Ok(())
    }

    fn write_backlog(&mut self) -> Result<()> {
        for (directory, batches) in self.backlog.take() {
            batches.iter().try_for_each(|rows| self.write(&directory, rows))?;
        }
        Ok(())
    }

    fn begin(&mut self, directory: &str) -> Result<()> {
        // The random part of the staging directory's name makes the file's name unique.
        let token = self.staging_dir.extension().map(|token| token.to_string_lossy().into_owned()).unwrap_or_default();
        let name = format!("{}-{token}", self.files_created);
        self.files_created += 1;
        let path = self.staging_dir.join(&name);
        step(&path)?;
        let file = File::create_new(&path).map_err(|error| unwritable(&path, error))?;
        let writer = super::changelog::writer(&self.sink.format, &self.sink.schema, self.sink.compression)?;
        self.open_files
            .insert(directory.to_owned(), TemporaryFile { name, file, writer, buffer: Vec::new(), written: 0 });
        Ok(())
    }

    /// Completes the open temporary file of `directory` and makes it durable.
    fn close(&mut self, directory: &str) -> Result<()> {
        let Some(mut draft) = self.open_files.remove(directory) else { return Ok(()) };
        let failed = |error| unwritable(&self.sink.path, error);
        draft.file.write_all(&draft.buffer).map_err(failed)?;
        let end = draft.writer.finish().map_err(|error| error.within(place(&self.sink.path)))?;
        draft.file.write_all(&end).map_err(failed)?;
        draft.file.sync_all().map_err(failed)?;
        self.complete.push((draft.name, directory.to_owned()));
        Ok(())
    }

    /// Publishes all rows up to `epoch`. The first time, files of earlier runs are removed with `sink.overwrite`.
    fn commit(&mut self, epoch: Epoch) -> Result<()> {
        // a new marker would hide that the file system has lost commits
        if self.published.is_some_and(|published| !self.marker_path(published).exists()) {
            return Err(Error::unavailable("the last commit marker is gone").within(place(&self.sink.path)));
        }
        self.write_backlog()?;
        self.backlog = Backlog::default();
        let mut open: Vec<String> = self.open_files.keys().cloned().collect();
        open.sort();
        open.iter().try_for_each(|directory| self.close(directory))?;
        if self.sink.appends && !self.complete.is_empty() {
            let own = self.offset.saturating_add(epoch);
            self.offset = UsedNumbers::new(&self.root, self.shard.shard).take(|next| next.max(own)) - epoch;
        }
        // After the first marker, the existing files are those of this run.
        let replace = self.sink.overwrite && self.published.is_none() && !self.adoption_path().exists();
        let marker = Marker {
            pipeline: self.shard.pipeline.clone(),
            table: self.shard.table.clone(),
            files: self.names(epoch),
            remove: if replace { self.left_by_others()? } else { Vec::new() },
            offset: self.offset,
            store: self.sink.store.get().cloned(),
        };
        if !self.sink.overwrite && !self.sink.appends {
            for (_, name) in &marker.files {
                let path = self.root.join(name);
                if path.exists() {
                    self.sink.refuse(&path)?;
                }
            }
        }
        let (drawn, path) = (self.staging_dir.join("marker"), self.marker_path(epoch));
        let text =
            serde_json::to_vec(&marker).map_err(|error| Error::internal(format!("a marker is no JSON: {error}")))?;
        step(&drawn)?;
        let written = File::create(&drawn).and_then(|mut file| file.write_all(&text).and_then(|()| file.sync_all()));
        written.map_err(|error| unwritable(&drawn, error))?;
        sync(&self.staging_dir)?;
        step(&path)?;
        self.has_pending_marker = true;
        fs::rename(&drawn, &path).map_err(|error| unwritable(&path, error))?;
        step(&path)?;
        sync(&self.metadata_dir)?;
        let temporaries =
            self.complete.drain(..).map(|(name, _)| (name.clone(), self.staging_dir.join(name))).collect();
        self.apply_marker(&marker, &temporaries)?;
        self.has_pending_marker = false;
        (self.published, self.since, self.full) = (Some(epoch), None, false);
        self.checkpoints = 0;
        self.delete_markers_before(epoch)
    }

    /// Removes the markers of this shard that are older than that of `epoch`.
    fn delete_markers_before(&self, epoch: Epoch) -> Result<()> {
        for old in self.markers()? {
            let own = old.incarnation == self.shard.incarnation && old.shard == self.shard.shard;
            if own && old.epoch < epoch {
                step(&old.path)?;
                match fs::remove_file(&old.path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    other => other.map_err(|error| unwritable(&old.path, error))?,
                }
            }
        }
        Ok(())
    }

    /// The complete temporary files, each with its final name.
    fn names(&self, epoch: Epoch) -> Vec<(String, String)> {
        let mut numbers: HashMap<&str, usize> = HashMap::new();
        let extension = format!("{}{}", self.sink.format.extension(), self.sink.compression.extension());
        let mut names = Vec::with_capacity(self.complete.len());
        for (temporary, directory) in &self.complete {
            let number = numbers.entry(directory).or_default();
            let part = format!("{directory}part-{}-{}", self.shard.shard, self.offset.saturating_add(epoch));
            let name = match (&self.sink.rolling, *number) {
                (None, _) => self.name_of_single_file(epoch),
                (Some(_), 0) => format!("{part}.{extension}"),
                (Some(_), number) => format!("{part}-{number}.{extension}"),
            };
            *number += 1;
            names.push((temporary.clone(), name));
        }
        names
    }

    /// The name in the sink's path, or with `epoch` before its extensions if an earlier stop has taken that. A refusal instead would fail
    /// each restart by a server, and its rollback, too.
    fn name_of_single_file(&self, epoch: Epoch) -> String {
        let mut name = self.sink.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if self.sink.is_at_least_once && !self.sink.overwrite && self.follows_own_file() {
            name.insert_str(self.sink.path.file_prefix().unwrap_or_default().len(), &format!("-{epoch}"));
        }
        name
    }

    /// True if the sink has published its single file, and the path is still taken.
    fn follows_own_file(&self) -> bool {
        self.sink.rolling.is_none() && self.published.is_some() && self.sink.path.exists()
    }

    /// Files and markers of other incarnations, for this shard or for shards that no longer exist, by their names below the
    /// root.
    fn left_by_others(&self) -> Result<Vec<(String, u64, u128)>> {
        let mut paths: Vec<PathBuf> = Vec::new();
        let markers = self.markers()?;
        let others = markers.iter().filter(|marker| marker.incarnation != self.shard.incarnation);
        if self.sink.rolling.is_some() {
            let own: HashSet<usize> = markers
                .iter()
                .filter(|marker| marker.incarnation == self.shard.incarnation)
                .map(|marker| marker.shard)
                .collect();
            let is_replaced = |shard: usize| {
                let removed = self.shard.shard == 0 && shard >= self.workers;
                shard == self.shard.shard || (removed && !own.contains(&shard))
            };
            paths.extend(others.filter(|marker| is_replaced(marker.shard)).map(|marker| marker.path.clone()));
            let existing = find_parts(&self.root, Some(self.sink.partition.depth()))?;
            paths.extend(existing.into_iter().filter(|found| is_replaced(found.shard)).map(|found| found.path));
        } else {
            paths.extend(others.map(|marker| marker.path.clone()));
        }
        let mut left = Vec::with_capacity(paths.len());
        for path in paths {
            let metadata = fs::metadata(&path).map_err(|error| unwritable(&path, error))?;
            let Identity(inode, created) = Identity::of(&metadata);
            let name = path.strip_prefix(&self.root).ok().and_then(Path::to_str);
            left.extend(name.map(|name| (name.to_owned(), inode, created)));
        }
        left.sort();
        Ok(left)
    }

    fn markers(&self) -> Result<Vec<MarkerName>> {
        markers_in(&self.metadata_dir)
    }

    /// Removes everything from the staging directory.
    fn clear_staging_dir(&self) -> Result<()> {
        for entry in fs::read_dir(&self.staging_dir).map_err(|error| unwritable(&self.staging_dir, error))? {
            let path = entry.map_err(|error| unwritable(&self.staging_dir, error))?.path();
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.map_err(|error| unwritable(&path, error))?;
        }
        Ok(())
    }

    /// `error`, or a fencing error if another publisher has taken over, because that is the cause.
    fn or_fenced(&self, error: Error) -> Error {
        match self.staging_dir.exists() {
            true => error,
            false => Error::new(ErrorKind::Fenced, "another run of the pipeline is writing the table now")
                .within(place(&self.sink.path)),
        }
    }

    /// Runs `work`. If it fails, the publisher can do nothing more.
    fn run_unless_broken(&mut self, work: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        if self.broken {
            return Err(Error::internal("a publisher of files is used after it has failed"));
        }
        self.broken = true;
        work(self).map_err(|error| self.or_fenced(error))?;
        self.broken = false;
        Ok(())
    }

    fn is_full(&self) -> bool {
        let Some(rolling) = &self.sink.rolling else { return false };
        let old = rolling.interval.zip(self.since);
        self.full
            || rolling.checkpoints_max.is_some_and(|most| self.checkpoints >= most)
            || old.is_some_and(|(interval, since)| self.clock.monotonic().saturating_sub(since) >= interval)
    }

    fn is_empty(&self) -> bool {
        self.open_files.is_empty() && self.complete.is_empty()
    }
}

impl Publisher for FilePublisher {
    fn published(&self) -> Option<Epoch> {
        self.published
    }

    fn publish(&mut self, epoch: Epoch, records: &mut dyn Iterator<Item = Result<Batch>>) -> Result<()> {
        if self.taken.max(self.published).is_some_and(|last| epoch <= last) {
            return Err(Error::internal(format!("the records of checkpoint {epoch} come a second time")));
        }
        self.run_unless_broken(|publisher| {
            let mut has_rows = false;
            for rows in records {
                let rows = rows?;
                if rows.num_rows() == 0 {
                    continue;
                }
                has_rows = true;
                if publisher.is_empty() && !publisher.sink.is_at_least_once && publisher.follows_own_file() {
                    publisher.sink.refuse(&publisher.sink.path)?;
                }
                publisher.since.get_or_insert(publisher.clock.monotonic());
                for (directory, rows) in publisher.sink.partition.distribute(&rows, &publisher.sink.table)? {
                    if !publisher.backlog.keep(&directory, &rows)? {
                        publisher.write(&directory, &rows)?;
                    }
                }
                if publisher.backlog.is_full() {
                    publisher.write_backlog()?;
                }
            }
            publisher.checkpoints += usize::from(has_rows);
            publisher.taken = Some(epoch);
            match !publisher.is_empty() && publisher.is_full() {
                true => publisher.commit(epoch),
                false => Ok(()),
            }
        })
    }

    fn other_markers(&mut self) -> Vec<(ShardName, Epoch)> {
        // The markers of all shards are in one directory.
        if self.shard.shard != 0 {
            return Vec::new();
        }
        let mut newest: HashMap<ShardName, Epoch> = HashMap::new();
        for MarkerName { path, incarnation, shard, epoch } in self.markers().unwrap_or_default() {
            if incarnation == self.shard.incarnation {
                continue;
            }
            if !self.is_copy.contains_key(&incarnation) {
                // Its owner may just be replacing it.
                let Ok(marker) = read_marker(&path) else { continue };
                let is_copy = marker.pipeline == self.shard.pipeline && marker.table == self.shard.table;
                self.is_copy.insert(incarnation.clone(), is_copy);
            }
            if self.is_copy[&incarnation] {
                let known = newest.entry(ShardName { incarnation, shard, ..self.shard.clone() }).or_default();
                *known = epoch.max(*known);
            }
        }
        newest.into_iter().collect()
    }

    fn has_open_file(&self) -> bool {
        !self.is_empty()
    }

    fn finish(&mut self, ended: bool) -> Result<()> {
        let epoch = self.taken.or(self.published).unwrap_or(0);
        self.run_unless_broken(|publisher| match publisher.sink.rolling {
            Some(_) if !publisher.is_empty() => publisher.commit(epoch),
            Some(_) if ended && publisher.sink.overwrite && publisher.published.is_none() => publisher.commit(epoch),
            None if (ended || publisher.sink.is_at_least_once) && !publisher.is_empty() => publisher.commit(epoch),
            None if ended && publisher.published.is_none() => {
                // There is a file even if there are no rows.
                publisher.begin("")?;
                publisher.commit(epoch)
            }
            _ => Ok(()),
        })
    }
}

impl Drop for FilePublisher {
    /// Removes unpublished files, whose rows are in the checkpoints. Files that a marker lists stay for the next publisher.
    fn drop(&mut self) {
        if !self.has_pending_marker {
            let _ = fs::remove_dir_all(&self.staging_dir);
        }
    }
}

/// A marker's name, parsed.
struct MarkerName {
    path: PathBuf,
    incarnation: String,
    shard: usize,
    epoch: Epoch,
}

impl MarkerName {
    fn parse(path: PathBuf, name: &str) -> Option<MarkerName> {
        let mut parts = name.rsplitn(3, '-');
        let (epoch, shard) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some(MarkerName { incarnation: parts.next()?.to_owned(), shard, epoch, path })
    }
}

/// Paths and names of what is in the hidden `directory`.
fn entries_of(directory: &Path) -> Result<Vec<(PathBuf, String)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).map_err(|error| unwritable(directory, error))? {
        let path = entry.map_err(|error| unwritable(directory, error))?.path();
        let name = path.file_name().and_then(|name| name.to_str()).map(str::to_owned);
        found.extend(name.map(|name| (path, name)));
    }
    found.sort();
    Ok(found)
}

fn markers_in(directory: &Path) -> Result<Vec<MarkerName>> {
    Ok(entries_of(directory)?.into_iter().filter_map(|(path, name)| MarkerName::parse(path, &name)).collect())
}

/// The markers of all pipelines in the hidden `directory`, except one that its owner is just replacing.
pub(super) fn find_markers(directory: &Path) -> Result<Vec<FoundMarker>> {
    let read = |MarkerName { path, incarnation, shard, epoch }| {
        let Marker { pipeline, table, store, .. } = read_marker(&path).ok()?;
        Some(FoundMarker { shard: ShardName { pipeline, incarnation, table, shard }, epoch, store, target: None })
    };
    Ok(markers_in(directory)?.into_iter().filter_map(read).collect())
}

/// True if `name` is a staging directory of `shard`, of any incarnation.
fn is_staging_dir(name: &str, shard: usize) -> bool {
    let owner = name.split_once('.').and_then(|(owner, _)| owner.rsplit_once('-'));
    owner.is_some_and(|(_, number)| number.parse() == Ok(shard))
}

fn read_marker(path: &Path) -> Result<Marker> {
    let text = fs::read(path).map_err(|error| unwritable(path, error))?;
    serde_json::from_slice(&text).map_err(|error| {
        Error::unavailable(format!("it is not a valid commit marker: {error}"))
            .within(place(path))
            .help("the marker records what was published, so nothing can be written until it is restored")
    })
}

/// Finds the temporary files in a staging directory, and in those that were moved into it, by name.
fn find_temporaries(folder: &Path, found: &mut HashMap<String, PathBuf>) -> Result<()> {
    for entry in fs::read_dir(folder).map_err(|error| unwritable(folder, error))? {
        let path = entry.map_err(|error| unwritable(folder, error))?.path();
        match path.is_dir() {
            true => find_temporaries(&path, found)?,
            false => {
                let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
                found.extend(name.map(|name| (name, path)));
            }
        }
    }
    Ok(())
}

fn sync(folder: &Path) -> Result<()> {
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(|error| unwritable(folder, error))
}

/// Called before each change that others can see, so that a test can stop the publisher there.
#[cfg(not(test))]
fn step(_path: &Path) -> Result<()> {
    Ok(())
}

#[cfg(test)]
use tests::step;

#[cfg(test)]
mod tests;
