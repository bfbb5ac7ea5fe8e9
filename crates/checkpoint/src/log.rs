//! The pipeline's log: a [`Journal`] whose order decides which generation may commit.
//!
//! An older generation appends nothing after the `Start` of a newer one, so a process that was replaced cannot commit.
//! [`sweep`](crate::sweep) deletes old records.

use crate::incarnations;
use crate::journal::Journal;
use crate::manifest::ManifestRef;
use crate::store::Store;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Ceiling, Epoch, Micros, SplitReport, Watermark};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A record of the log: an event in the life of the pipeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Record {
    /// A generation has begun. The earlier ones are fenced, even if they still run.
    Start {
        /// 16 hex digits, made at the pipeline's first start. They distinguish it from another pipeline of the same name.
        incarnation: String,
        /// The generation's number: one more than the last.
        generation: u64,
        /// Number of its workers.
        workers: u32,
        /// The plan's [fingerprint](highwater_plan::Plan::stored_fingerprint).
        fingerprint: String,
        /// The checkpoint that it restores; none if it begins with empty state.
        restores: Option<Epoch>,
        /// True if it reads the input again with empty state. `restores` is then what a successor takes if it leaves no checkpoint.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        reprocesses: bool,
        /// Version of the program.
        version: String,
        /// The process that started it; older programs did not record it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        by: Option<Starter>,
        /// The newest attempt of a server that has begun so far; none if no server has ever run the pipeline.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        attempt: Option<Attempt>,
    },
    /// A checkpoint is complete.
    Checkpoint {
        /// The generation that took it.
        generation: u64,
        /// The last epoch whose rows are in the checkpoint.
        epoch: Epoch,
        /// Path of the manifest.
        manifest: String,
        /// Checksum of the manifest.
        blake3: String,
        /// Size of the manifest in bytes.
        bytes: u64,
        /// True if the input has ended: nothing is left to do.
        ended: bool,
        /// True if the pipeline was stopped with this checkpoint.
        stopped: bool,
        /// Input positions of the epochs since the last checkpoint.
        bindings: Vec<Binding>,
    },
    /// A checkpoint was copied to a savepoint.
    Savepoint {
        /// Name of the savepoint.
        name: String,
        /// Epoch of the checkpoint.
        epoch: Epoch,
        /// Folder of the savepoint, below the pipeline's.
        path: String,
    },
    /// A savepoint was removed; its name is free again.
    RemoveSavepoint {
        /// Name of the savepoint.
        name: String,
    },
    /// A generation has ended: its input ended or it was stopped, and everything it committed is published.
    Stop {
        /// The generation.
        generation: u64,
        /// `finished` or `stopped`, for display.
        how: String,
    },
    /// A row is left out: one of the input that crashes the process each time or that a user skips, or one that a sink refuses permanently.
    SkipRow {
        /// Table of the source or sink.
        table: String,
        /// Split that has the row, or the digest by which a user has named it; for a sink, its checkpoint and shard.
        split: String,
        /// Position of the row in the split; for a sink, the number of the first refused record.
        position: u64,
        /// Human-readable reason.
        reason: String,
    },
}

/// The process that started a generation. Messages name it, and the next process to start the pipeline checks it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Starter {
    /// Location of the pipeline's definition.
    pub definition: Origin,
    /// The host's name.
    pub host: String,
    /// Id of the process that a user or a service manager has started.
    pub process: u32,
    /// Start time of that process, in its system's own unit: a later process may have the same id.
    #[serde(rename = "began")]
    pub start_ticks: u64,
    /// Time at which it began to run the pipeline, by the host's clock.
    pub at: Micros,
    /// Number of generations in a row, including this one, that have started while the one before still ran.
    pub takeovers: u32,
}

/// An attempt of a server to run a pipeline: one process, or several that belong together. A later one has a greater number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Identifies the server's own log, which numbers the attempts: 16 hex digits.
    pub cluster: String,
    /// Number of the attempt, from 1.
    pub number: u64,
    /// True if the generation is not of this attempt: since then a user has started the pipeline without the server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub over: bool,
}

/// The initiator of a generation: a server, with the number of its attempt, or else a user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Order {
    /// The server's attempt.
    pub attempt: Option<Attempt>,
    /// Allows taking the pipeline over from a server that runs it.
    pub take_over: bool,
}

/// Location of a pipeline's definition. It distinguishes pipelines that have no name of their own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Name of the file.
    pub file: String,
    /// Folder of the file.
    pub folder: String,
    /// True if the definition names its pipeline.
    pub named: bool,
}

impl Origin {
    /// True if this definition is `known`, or is `known` moved to another folder: the same file name, and no file left at the old place.
    fn succeeds(&self, known: &Origin) -> bool {
        self.file == known.file && (self.folder == known.folder || !known.path().exists())
    }

    fn path(&self) -> PathBuf {
        Path::new(&self.folder).join(&self.file)
    }
}

/// Input positions of an epoch: all that a replay needs to read the same rows again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    /// The epoch.
    pub epoch: Epoch,
    /// Wall-clock time at which worker 0 closed the epoch.
    pub wall: Micros,
    /// End positions of its sources.
    pub sources: Vec<SourceBinding>,
}

impl Binding {
    /// The tables whose watermarks were lowered before the epoch, each with its new one.
    pub fn lowered_watermarks(&self) -> BTreeMap<String, Watermark> {
        self.sources.iter().filter_map(|bound| Some((bound.source.clone(), bound.lowered_to?))).collect()
    }

    /// The number of records that were read in the epoch.
    pub fn records(&self) -> u64 {
        self.sources.iter().flat_map(|source| &source.splits).map(|split| split.rows).sum()
    }
}

/// End positions of a source's splits in an epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceBinding {
    /// Table of the source.
    pub source: String,
    /// See [`Report::waits`](highwater_core::time::Report::waits). True if it was true on every worker.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits: bool,
    /// See [`Report::waking`](highwater_core::time::Report::waking). True if it was true on the workers with active splits, and there are some.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waking: bool,
    /// The source's watermark while all of its splits are idle.
    pub when_all_idle: Watermark,
    /// See [`Report::reached`](highwater_core::time::Report::reached). The highest of all workers.
    #[serde(default, skip_serializing_if = "Watermark::is_none")]
    pub reached: Watermark,
    /// See [`Report::floor`](highwater_core::time::Report::floor). The least of all workers.
    #[serde(default, skip_serializing_if = "Watermark::is_none")]
    pub floor: Watermark,
    /// See [`Report::ceiling`](highwater_core::time::Report::ceiling).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ceiling: Option<Ceiling>,
    /// Set in the first epoch of a run that has lowered the table's watermark: the value that it begins with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lowered_to: Option<Watermark>,
    /// The splits that have rows in the epoch, or whose position, watermark or idle state has changed.
    pub splits: Vec<SplitReport>,
}

/// A complete checkpoint, as its record in the log describes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Committed<'a> {
    /// Number of the record.
    pub number: u64,
    /// The generation that took the checkpoint.
    pub generation: u64,
    /// The last epoch whose rows are in the checkpoint.
    pub epoch: Epoch,
    /// Path of the manifest.
    pub manifest: &'a str,
    /// Checksum of the manifest.
    pub blake3: &'a str,
    /// Size of the manifest in bytes.
    pub bytes: u64,
    /// True if the input has ended.
    pub ended: bool,
    /// True if the pipeline was stopped with this checkpoint.
    pub stopped: bool,
    /// Input positions of the epochs since the checkpoint before.
    pub bindings: &'a [Binding],
}

impl Committed<'_> {
    /// Reference to the manifest, for [`Manifest::read`](crate::manifest::Manifest::read).
    pub fn manifest_ref(&self) -> ManifestRef {
        ManifestRef { path: self.manifest.to_owned(), blake3: self.blake3.to_owned(), bytes: self.bytes }
    }
}

impl<'a> Committed<'a> {
    fn of((number, record): &'a (u64, Record)) -> Option<Self> {
        let Record::Checkpoint { generation, epoch, manifest, blake3, bytes, ended, stopped, bindings } = record else {
            return None;
        };
        Some(Committed {
            number: *number,
            generation: *generation,
            epoch: *epoch,
            manifest,
            blake3,
            bytes: *bytes,
            ended: *ended,
            stopped: *stopped,
            bindings,
        })
    }
}

/// The log as this process has read it; [`Log::refresh`] reads newer records.
#[derive(Debug)]
pub struct Log {
    journal: Journal<Record>,
    /// Recorded in each `Start` that this log appends.
    starter: Option<Starter>,
    /// See [`Log::reprocess`].
    reprocesses: bool,
    order: Order,
}

impl Log {
    /// Reads all records that are kept.
    ///
    /// # Errors
    /// `Corrupt` if one of them is missing or is not what was written.
    pub fn read(store: &Store) -> Result<Log> {
        Ok(Log { journal: Journal::read(store)?, starter: None, reprocesses: false, order: Order::default() })
    }

    /// The records that are kept, in order, with their numbers.
    pub fn records(&self) -> &[(u64, Record)] {
        self.journal.records()
    }

    /// The last `Start`.
    pub fn newest_start(&self) -> Option<&Record> {
        self.records().iter().rev().map(|(_, record)| record).find(|record| matches!(record, Record::Start { .. }))
    }

    /// The generation that may append; 0 before the first.
    pub fn generation(&self) -> u64 {
        match self.newest_start() {
            Some(Record::Start { generation, .. }) => *generation,
            _ => 0,
        }
    }

    /// Identifies the pipeline among others of its name; none before its first start.
    pub fn incarnation(&self) -> Option<&str> {
        match self.newest_start() {
            Some(Record::Start { incarnation, .. }) => Some(incarnation),
            _ => None,
        }
    }

    /// The process that started the newest generation; none if it is not known or if the log ends with a `Stop`.
    pub fn running(&self) -> Option<&Starter> {
        match (self.records().last(), self.newest_start()) {
            (Some((_, Record::Stop { .. })), _) => None,
            (_, Some(Record::Start { by, .. })) => by.as_ref(),
            _ => None,
        }
    }

    /// Sets the process that the next [`Record::Start`] names.
    pub fn started_by(&mut self, starter: Starter) {
        self.starter = Some(starter);
    }

    /// Marks the next [`Record::Start`] as a reprocess: it reads the input again, with empty state.
    pub fn reprocess(&mut self) {
        self.reprocesses = true;
    }

    /// Sets the initiator of the next [`Record::Start`].
    pub fn ordered_by(&mut self, order: Order) {
        self.order = order;
    }

    /// Fails if [`Log::start`] would reject the initiator.
    ///
    /// # Errors
    /// [`ErrorKind::Fenced`].
    pub fn expect_admitted(&self) -> Result<()> {
        self.admit().map(drop)
    }

    /// The attempt that the next `Start` records, if it may be appended at all. A process may be late: it was
    /// scheduled, stalled, and was replaced before it started. Its attempt then has a smaller number than its
    /// successor's, which continues undisturbed.
    ///
    /// # Errors
    /// [`ErrorKind::Fenced`] for an attempt that is not newer than the last one, and for any other initiator while a
    /// server runs the pipeline, unless a takeover is requested.
    fn admit(&self) -> Result<Option<Attempt>> {
        let own = self.order.attempt.as_ref();
        let Some(Record::Start { attempt: Some(newest), .. }) = self.newest_start() else { return Ok(own.cloned()) };
        if let Some(own) = own.filter(|own| own.cluster == newest.cluster) {
            if own.number > newest.number {
                return Ok(Some(own.clone()));
            }
            let error =
                format!("attempt {} to run the pipeline has begun; this is attempt {}", newest.number, own.number);
            return Err(
                Error::new(ErrorKind::Fenced, error).help("the newer attempt continues; nothing has to be done")
            );
        }
        let stopped = matches!(self.records().last(), Some((_, Record::Stop { .. })));
        if stopped || newest.over || self.order.take_over {
            return Ok(Some(own.cloned().unwrap_or_else(|| Attempt { over: true, ..newest.clone() })));
        }
        let (error, help) = match own {
            Some(_) => ("another server runs the pipeline", "stop it there, or start it here with --take-over"),
            None => (
                "a server runs the pipeline",
                "`highwater stop NAME` stops it there; --take-over takes it over without contacting the server",
            ),
        };
        Err(Error::new(ErrorKind::Fenced, error).help(help))
    }

    /// True if the pipeline was last started from `definition`, which has no name of its own. A server starts a copy of the file in a
    /// folder of its own, and always names it.
    pub fn is_of(&self, definition: &Origin) -> bool {
        match self.newest_start() {
            Some(Record::Start { by: Some(Starter { definition: known, .. }), attempt, .. }) if known.named => {
                attempt.is_some() && known.file == definition.file
            }
            Some(Record::Start { by: Some(by), .. }) => definition.succeeds(&by.definition),
            _ => false,
        }
    }

    /// Refuses a definition without a pipeline name if the log belongs to another definition. All definitions without a name share one
    /// default name, and so one log.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`], with a hint.
    pub fn expect_definition(&self, definition: &Origin) -> Result<()> {
        let Some(Record::Start { by: Some(by), .. }) = self.newest_start() else { return Ok(()) };
        let known = &by.definition;
        if definition.named || definition.succeeds(known) || self.is_of(definition) {
            return Ok(());
        }
        let file = &definition.file;
        let known = if known.file == *file { known.path().display().to_string() } else { known.file.clone() };
        let name = self.journal.store().location().rsplit('/').next().unwrap_or_default();
        let error =
            format!("{file} does not name its pipeline, and the checkpoints under the default name belong to {known}");
        let hint = format!(
            "SET 'pipeline.name' to a name of its own; with '{name}' it resumes from the checkpoints of {known}"
        );
        Err(Error::invalid(error).help(hint))
    }

    /// Refuses `generation` once a newer one has begun.
    ///
    /// # Errors
    /// [`ErrorKind::Fenced`].
    pub fn expect_newest(&self, generation: u64) -> Result<()> {
        let newest = self.generation();
        if newest <= generation {
            return Ok(());
        }
        let by = match self.newest_start() {
            Some(Record::Start { by: Some(by), .. }) => format!(" (process {} on {})", by.process, by.host),
            _ => String::new(),
        };
        let error = format!("generation {newest} of the pipeline has begun{by}; this is generation {generation}");
        Err(Error::new(ErrorKind::Fenced, error)
            .help("only the newest run of a pipeline continues; two pipelines need two values of 'pipeline.name'"))
    }

    /// The checkpoints that are kept, in the order of the log.
    pub fn checkpoints(&self) -> impl DoubleEndedIterator<Item = Committed<'_>> {
        self.records().iter().filter_map(Committed::of)
    }

    /// The savepoints that have not been removed: record number, name, epoch and folder.
    pub fn savepoints(&self) -> impl Iterator<Item = (u64, &str, Epoch, &str)> {
        let removed = |number: u64, of: &str| {
            let later = self.records().iter().rev().take_while(move |(later, _)| *later > number);
            later.clone().any(|(_, record)| matches!(record, Record::RemoveSavepoint { name } if name == of))
        };
        self.records().iter().filter_map(move |(number, record)| match record {
            Record::Savepoint { name, epoch, path } if !removed(*number, name) => {
                Some((*number, name.as_str(), *epoch, path.as_str()))
            }
            _ => None,
        })
    }

    /// The checkpoint that a generation would restore now: the last one of the newest generation, or else the one that this generation
    /// restored.
    pub fn latest_checkpoint(&self) -> Option<Committed<'_>> {
        for (number, record) in self.records().iter().rev() {
            match record {
                Record::Checkpoint { epoch, .. } => return self.before(number + 1, *epoch),
                Record::Start { restores, .. } => return restores.and_then(|epoch| self.before(*number, epoch)),
                _ => {}
            }
        }
        None
    }

    /// The checkpoint of `epoch`, if it is kept.
    pub fn checkpoint(&self, epoch: Epoch) -> Option<Committed<'_>> {
        self.before(u64::MAX, epoch)
    }

    fn before(&self, number: u64, epoch: Epoch) -> Option<Committed<'_>> {
        self.checkpoints().rev().find(|committed| committed.number < number && committed.epoch == epoch)
    }

    /// The greatest epoch of any checkpoint or savepoint in the log; none without one. The epochs of a new generation are greater.
    pub fn last_epoch(&self) -> Option<Epoch> {
        let epoch = |(_, record): &(u64, Record)| match record {
            Record::Checkpoint { epoch, .. } | Record::Savepoint { epoch, .. } => Some(*epoch),
            _ => None,
        };
        self.records().iter().filter_map(epoch).max()
    }

    /// Begins a new generation that restores the newest checkpoint, [`Log::latest_checkpoint`], and returns its number.
    pub fn start(&mut self, workers: u32, fingerprint: &str, version: &str) -> Result<u64> {
        self.start_after(u64::MAX, workers, fingerprint, version)
    }

    /// As [`Log::start`], unless a generation after `generation` has begun.
    pub fn start_after(&mut self, generation: u64, workers: u32, fingerprint: &str, version: &str) -> Result<u64> {
        self.begin(workers, fingerprint, version, |log| {
            log.expect_newest(generation)?;
            Ok(log.latest_checkpoint().map(|committed| committed.epoch))
        })
    }

    /// Begins a new generation that restores the checkpoint a user has chosen, or begins with empty state.
    ///
    /// # Errors
    /// `Invalid` if the checkpoint is not kept.
    pub fn start_from(
        &mut self,
        workers: u32,
        fingerprint: &str,
        version: &str,
        restores: Option<Epoch>,
    ) -> Result<u64> {
        self.refresh()?;
        if let Some(epoch) = restores.filter(|epoch| self.checkpoint(*epoch).is_none()) {
            let kept: Vec<String> = self.checkpoints().map(|committed| committed.epoch.to_string()).collect();
            let help = match kept.as_slice() {
                [] => "there are no checkpoints".to_owned(),
                kept => format!("the checkpoints are {}", kept.join(", ")),
            };
            return Err(Error::invalid(format!("checkpoint {epoch} is not kept")).help(help));
        }
        self.begin(workers, fingerprint, version, |_| Ok(restores))
    }

    fn begin(
        &mut self,
        workers: u32,
        fingerprint: &str,
        version: &str,
        restores: impl Fn(&Log) -> Result<Option<Epoch>>,
    ) -> Result<u64> {
        let new_id = incarnations::create(self.starter.as_ref().map(|starter| starter.at))?;
        let number = self.append_with(|log| {
            // another pipeline may have started under this name a moment ago
            log.starter.iter().try_for_each(|starter| log.expect_definition(&starter.definition))?;
            let attempt = log.admit()?;
            Ok(Record::Start {
                incarnation: log.incarnation().unwrap_or(&new_id).to_owned(),
                generation: log.generation().checked_add(1).ok_or_else(|| {
                    log.journal.store().about("log", Error::corrupt("the generation number has reached its maximum"))
                })?,
                workers,
                fingerprint: fingerprint.to_owned(),
                // all earlier records are known here: otherwise the number would be taken
                restores: restores(log)?,
                version: version.to_owned(),
                reprocesses: log.reprocesses,
                by: log.starter.clone(),
                attempt,
            })
        })?;
        match self.records().iter().find(|(known, _)| *known == number) {
            Some((_, Record::Start { generation, .. })) => Ok(*generation),
            _ => Err(Error::internal("the start that was appended is not in the log")),
        }
    }

    /// Appends a record of `generation` and returns its number.
    ///
    /// # Errors
    /// `Fenced` if a newer generation has begun. `Unavailable` if the store does not respond: the record may be in the
    /// log nevertheless. To append the same record again is safe: it is in the log once.
    pub fn append(&mut self, generation: u64, record: Record) -> Result<u64> {
        // the newest known generation need not read the log first: if it has missed a record, the next number is taken
        if self.generation() == generation
            && !self.journal.has_pending_append()
            && let Some(number) = self.journal.append_next(record.clone())?
        {
            return Ok(number);
        }
        self.refresh()?;
        if let Some(number) = self.journal.settle(&record) {
            return Ok(number);
        }
        self.append_with(|log| {
            log.expect_newest(generation)?;
            match log.generation() {
                newest if newest < generation => {
                    Err(Error::internal(format!("generation {generation} was never started; the newest is {newest}")))
                }
                _ => Ok(record.clone()),
            }
        })
    }

    /// Reads the records that other processes have appended.
    pub fn refresh(&mut self) -> Result<()> {
        self.journal.refresh()
    }

    /// Appends a record. Calls `record` for each number that it tries, when all earlier records are known.
    fn append_with(&mut self, record: impl Fn(&Log) -> Result<Record>) -> Result<u64> {
        loop {
            self.refresh()?;
            let wanted = record(self)?;
            if let Some(number) = self.journal.append_next(wanted)? {
                return Ok(number);
            }
        }
    }

    /// The journal that has the records.
    pub(crate) fn journal(&self) -> &Journal<Record> {
        &self.journal
    }

    /// The journal, to sweep it.
    pub(crate) fn journal_mut(&mut self) -> &mut Journal<Record> {
        &mut self.journal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts in their order: `c7` is attempt 7 of cluster c, `by hand` a user, `!` takes over; `stop` ends the newest
    /// generation. Returns the refused ones.
    fn refused(starts: &str) -> String {
        let store = Store::in_memory("p");
        let start = |text: &str| {
            let mut log = Log::read(&store)?;
            if text == "stop" {
                let generation = log.generation();
                return log.append(generation, Record::Stop { generation, how: "stopped".into() });
            }
            let (order, take_over) = (text.trim_end_matches('!'), text.ends_with('!'));
            let attempt = (order != "by hand").then(|| Attempt {
                cluster: order[..1].to_owned(),
                number: order[1..].parse().unwrap(),
                over: false,
            });
            log.ordered_by(Order { attempt, take_over });
            log.start(1, "", "")
        };
        let refused = starts.split(", ").filter(|text| match start(text) {
            Ok(_) => false,
            Err(error) => error.kind() == ErrorKind::Fenced,
        });
        refused.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn late_attempt_cannot_fence_its_successor() {
        assert_eq!(refused("a1, a3, a2, a3, a4"), "a2, a3");
        assert_eq!(refused("a1, a2, stop, a1, a3"), "a1");
    }

    #[test]
    fn takeover_from_a_server_must_be_explicit() {
        assert_eq!(refused("by hand, a1, by hand, b1, a2"), "by hand, b1");
        assert_eq!(refused("a1, by hand!, by hand, a1, a2, b1!, a3"), "a1, a3");
        assert_eq!(refused("a1, stop, by hand, by hand, a1, a2"), "a1");
    }
}
