//! Writes files to object stores and HDFS.
//!
//! The name of a part ends with a token of its writer: the pipeline's incarnation, or a random one without checkpoints. So no
//! part replaces another, and the name shows which parts an earlier pipeline has left.

mod markers;

use super::append::log_appending;
use super::publish::{FileStager, MARKERS};
use super::{FileSink, OVERWRITE, Rolling};
use crate::file::PATH;
use crate::file::find::part_number;
use crate::file::upload::{Destination, Layout, Part, Parts, UploadPublisher, UploadShard};
use crate::storage::{Location, Storage, unique_token};
use arrow::datatypes::SchemaRef;
use highwater_connector::markers::{FoundMarker, MarkerSearch};
use highwater_connector::probe::Probe;
use highwater_connector::{
    Changes, Context, DELIVERY, Partitioner, Publisher, Shard, ShardName, Sink, Stager, Staging, Table,
};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_format::WriteFile;
use markers::MarkedFiles;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A table that writes one file, or a directory of parts, in a store.
pub(crate) struct ObjectSink {
    files: Arc<FileSink>,
    location: Location,
    /// True with at-least-once delivery: a checkpoint may follow any flush, so each flush commits. Otherwise parts can grow.
    each_epoch: bool,
}

impl ObjectSink {
    pub fn new(table: &Table, updating: bool) -> Result<ObjectSink> {
        let options = &table.options;
        let location = Location::of(options, &PATH)?;
        let mut files = FileSink::from_options(table)?.of_rows(updating);
        let each_epoch = files.is_at_least_once;
        if !files.single() {
            files.rolling = Some(Rolling::of_uploads(options, files.partition.depth() > 0)?);
        } else if location.key.is_empty() {
            return Err(options.wrong(&PATH, "it names no file").help("end it with '/' to write parts"));
        } else if each_epoch {
            let wrong = options.wrong(&DELIVERY, "a single file in a store is written only at the end");
            return Err(wrong.help("leave the option out, or end 'path' with '/'"));
        }
        if each_epoch && files.overwrite {
            let wrong = options
                .wrong(&OVERWRITE, "with 'at-least-once', a restart would delete the rows written before the restart");
            return Err(wrong.help("leave one of the two options out"));
        }
        Ok(ObjectSink { files: Arc::new(files), location, each_epoch })
    }

    fn target(&self, shard: usize, shards: usize, token: String) -> Result<Target> {
        let (storage, key) = (self.location.connect()?, self.location.key.clone());
        Ok(Target { files: Arc::clone(&self.files), storage, key, shard, shards, token })
    }

    fn parts(&self, layout: Arc<dyn Layout>, context: &Context) -> Parts {
        Parts::new(layout, self.files.rolling.clone(), &context.clock)
    }
}

impl Layout for FileSink {
    fn distribute(&self, rows: &Batch) -> Result<BTreeMap<String, Batch>> {
        self.partition.distribute(rows, &self.table)
    }

    fn writer(&self) -> Result<Box<dyn WriteFile>> {
        self.format.writer(&self.schema, self.compression)
    }
}

/// The layout for staged records, which have the names and types of the table that staged them.
struct StagedLayout(Arc<FileSink>);

impl Layout for StagedLayout {
    fn distribute(&self, rows: &Batch) -> Result<BTreeMap<String, Batch>> {
        self.0.distribute(rows)
    }

    fn writer(&self) -> Result<Box<dyn WriteFile>> {
        super::changelog::writer(&self.0.format, &self.0.schema, self.0.compression)
    }
}

impl Sink for ObjectSink {
    fn single(&self) -> bool {
        self.files.single()
    }

    fn open(&self, shard: usize, shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        let target = self.target(shard, shards, unique_token())?;
        let replaced = if self.each_epoch { Vec::new() } else { target.replaced()? };
        let files = DirectFiles { next_number: target.number_after_others()?, target, replaced };
        Ok(Box::new(UploadShard::new(
            self.parts(Arc::clone(&self.files) as _, context),
            Box::new(files),
            self.each_epoch,
        )))
    }

    fn changes(&self) -> Changes {
        self.files.changes
    }

    fn staging(&self) -> Option<&dyn Staging> {
        Some(self)
    }

    fn partitioner(&self) -> Option<&dyn Partitioner> {
        self.files.partitioner()
    }

    fn has_rows(&self, _context: &Context) -> Result<bool> {
        if self.single() {
            return Ok(false);
        }
        let objects = self.location.connect()?.list(&self.location.key, None)?;
        let is_part = |key: &str| key.rsplit('/').next().is_some_and(|name| name.starts_with("part-"));
        // the files of other writers are replaced or refused when the sink is opened
        let stay = self.each_epoch || self.files.appends || objects.iter().any(|object| object.key.contains(MARKERS));
        Ok(stay && objects.iter().any(|object| is_part(&object.key)))
    }

    fn probe(&self, probe: &mut Probe) {
        self.location.describe_in(probe);
        let listed = self.location.connect().and_then(|storage| storage.list(&self.location.key, None));
        if probe.require("list its files", listed).is_some() {
            probe.needs_write("create, rename and delete files");
        }
    }
}

impl Staging for ObjectSink {
    fn how(&self) -> &'static str {
        self.files.how()
    }

    fn name_store(&self, location: &str) {
        self.files.name_store(location);
    }

    fn find_markers(&self, search: &mut MarkerSearch) -> Result<Vec<FoundMarker>> {
        if !self.files.has_markers_for(search) {
            return Ok(Vec::new());
        }
        let directory = format!("{}{MARKERS}/", self.location.key);
        match markers::find_markers(&self.location.connect()?, &directory, search) {
            // The publisher refuses the parts of others in any case, so an outage need not hold up the other sinks.
            Err(_) if !self.files.appends => Ok(Vec::new()),
            found => found,
        }
    }

    fn watches_marker(&self) -> bool {
        !self.single()
    }

    fn waits_for_end(&self) -> bool {
        self.single()
    }

    fn records(&self) -> SchemaRef {
        self.files.records()
    }

    fn stager(&self, _shard: usize, _shards: usize, _context: &Context) -> Result<Box<dyn Stager>> {
        // Missing credentials end the run before it has a checkpoint.
        self.location.connect()?;
        Ok(Box::new(FileStager::new(&self.files)?))
    }

    fn publisher(&self, shard: &ShardName, context: &Context) -> Result<Box<dyn Publisher>> {
        let target = self.target(shard.shard, context.workers, shard.incarnation.clone())?;
        // The sink counts as having worked long before its first part is due, and a policy may allow only the hidden directory.
        if shard.shard == 0 && !self.single() {
            target.storage.probe(&target.key_of(&format!(".probe-{}", unique_token())), b"\n")?;
        }
        let files = MarkedFiles::take_over(target, shard)?;
        let published = files.published();
        Ok(Box::new(UploadPublisher::new(
            self.parts(Arc::new(StagedLayout(Arc::clone(&self.files))), context),
            Box::new(files),
            published,
        )))
    }
}

/// The place in a store that one shard writes to.
struct Target {
    files: Arc<FileSink>,
    storage: Storage,
    /// Key of the directory, with its slash, or of the single file.
    key: String,
    shard: usize,
    shards: usize,
    token: String,
}

impl Target {
    /// The name of a part below the sink's directory.
    fn part_name(&self, directory: &str, number: impl std::fmt::Display) -> String {
        let (format, compression) = (self.files.format.extension(), self.files.compression.extension());
        format!("{directory}part-{}-{number}-{}.{format}{compression}", self.shard, self.token)
    }

    /// The names of the parts that this shard replaces: those of other writers with its number, and for shard 0 those of
    /// shards that no longer exist.
    ///
    /// # Errors
    /// If there are such parts, or the single file exists, and neither `sink.overwrite` nor `sink.append` is set.
    fn replaced(&self) -> Result<Vec<String>> {
        if self.files.appends {
            return Ok(Vec::new());
        }
        if self.files.single() {
            return self.storage.head(&self.key)?.map_or(Ok(()), |_| self.refuse("")).map(|()| Vec::new());
        }
        let objects = self.storage.list(&self.key, None)?;
        let names = objects.iter().filter_map(|object| object.key.strip_prefix(&self.key));
        let names: Vec<String> = names.filter(|name| self.replaces(name)).map(str::to_owned).collect();
        names.first().map_or(Ok(()), |name| self.refuse(name))?;
        Ok(names)
    }

    /// With `sink.append`, the number after the highest one in the parts of other writers; else 0.
    fn number_after_others(&self) -> Result<u64> {
        if !self.files.appends {
            return Ok(0);
        }
        let objects = self.storage.list(&self.key, None)?;
        let of_others = objects.iter().filter(|object| !object.key.contains(&self.token));
        let Some(highest) = of_others.filter_map(|object| part_number(&object.key)).max() else { return Ok(0) };
        log_appending(self.shard, &self.storage.place(&self.key));
        Ok(highest.saturating_add(1))
    }

    fn replaces(&self, name: &str) -> bool {
        let mut directories: Vec<&str> = name.split('/').collect();
        let file = directories.pop().unwrap_or_default();
        let shard = file.strip_prefix("part-").and_then(|rest| rest.split_once('-')?.0.parse::<usize>().ok());
        shard.is_some_and(|shard| shard == self.shard || (self.shard == 0 && shard >= self.shards))
            && !file.contains(&self.token)
            && directories.len() == self.files.partition.depth()
            && directories.iter().all(|directory| directory.contains('='))
    }

    fn refuse(&self, name: &str) -> Result<()> {
        match self.files.overwrite {
            true => Ok(()),
            false => Err(Error::invalid("it exists already")
                .within(self.storage.place(&self.key_of(name)))
                .help(self.files.advice_on_existing_files())),
        }
    }

    fn key_of(&self, name: &str) -> String {
        format!("{}{name}", self.key)
    }

    fn delete(&self, names: &[String]) -> Result<()> {
        names.iter().try_for_each(|name| self.storage.delete(&self.key_of(name)))
    }
}

/// Uploads parts under their final names.
struct DirectFiles {
    target: Target,
    next_number: u64,
    /// Parts of earlier runs, which the first commit deletes.
    replaced: Vec<String>,
}

impl Destination for DirectFiles {
    fn upload(&mut self, part: &mut Part) -> Result<()> {
        let target = &self.target;
        let name =
            if target.files.single() { String::new() } else { target.part_name(&part.partition, self.next_number) };
        part.upload(&target.storage, &target.key_of(&name))?;
        self.next_number += 1;
        Ok(())
    }

    fn commit(&mut self, _epoch: Option<Epoch>) -> Result<()> {
        self.target.delete(&self.replaced)?;
        self.replaced.clear();
        Ok(())
    }

    fn needs_commit(&self) -> bool {
        !self.replaced.is_empty()
    }
}
