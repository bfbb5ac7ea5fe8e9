//! A publisher's bookkeeping: the last published checkpoint of each shard, and the refused records that are skipped.

use super::lineage::Lineage;
use super::machine::{Failure, Progress, Refusal, check_history, check_not_ahead, count_records, within_table};
use super::other_copies::OtherCopies;
use super::read_ahead::ReadAhead;
use crate::context::local::Local;
use crate::sink::skipped::{source_with_dead_letters, texts_of};
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::manifest::{SinkState, StoredTarget, Targets};
use highwater_checkpoint::markers::MarkerCheck;
use highwater_checkpoint::object::{ObjectRef, Section};
use highwater_checkpoint::savepoint;
use highwater_checkpoint::skipped::SkippedRecords;
use highwater_checkpoint::store::Store;
use highwater_connector::{Context, RefusedRecords, ShardName, Staging};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Epoch;
use highwater_plan::{Action, Plan, SinkStep, StepId};
use highwater_start::beginning::Beginning;
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use tracing::{info, warn};

/// A sink's step, and the number of one of its shards.
pub type ShardId = (StepId, usize);

/// The generation that publishes, and what it knows of earlier ones.
pub struct Origin<'a> {
    pub local: &'a Local,
    pub store: &'a Store,
    pub beginning: &'a Beginning,
    /// The first epoch of the generation.
    pub first: Epoch,
    pub targets: &'a Targets,
    /// The checkpoints that the markers must have reached.
    pub sinks: &'a [SinkState],
}

impl Origin<'_> {
    /// The ledger of a publisher of these `shards`.
    pub fn ledger(&self, shards: &[ShardId]) -> Ledger {
        let plan = &self.local.plan;
        let name = |&(id, shard): &ShardId| {
            let target = self.targets.present.get(&plan.steps[id].name);
            shard_name(plan, sink_step(plan, id), target, &self.beginning.incarnation, shard)
        };
        let states = HashMap::<_, _>::from_iter(self.sinks.iter().map(|sink| (&sink.step, sink)));
        let published = |&(id, shard): &ShardId| *states.get(&plan.steps[id].name)?.shards.get(shard)?;
        let check = |&(id, shard): &ShardId| {
            let (step, shard) = (plan.steps[id].name.clone(), shard as u32);
            let first = states.get(&step).and_then(|state| state.unchecked.get(&shard)).unwrap_or(&self.first);
            MarkerCheck { step, shard, first: *first }
        };
        let has_markers = sink_step(plan, shards[0].0).sink.staging().is_some_and(|staging| !staging.repeats());
        let is_needless = !has_markers || self.beginning.generation == 1;
        let location = store_root(self.store);
        let stagings = shards.iter().filter_map(|(id, _)| sink_step(plan, *id).sink.staging());
        stagings.for_each(|staging| staging.name_store(&location));
        Ledger {
            store: self.store.clone(),
            context: self.local.context.clone(),
            names: shards.iter().map(name).collect(),
            published: shards.iter().map(published).collect(),
            left_out: Vec::new(),
            committed: self.first.checked_sub(1),
            lineage: Arc::new(Lineage::new(self.first, shards.iter().map(check).collect(), is_needless)),
            read_ahead: RefCell::default(),
            other_copies: OtherCopies::default(),
            is_only_copy: self.beginning.is_only_copy,
            findings: Progress::default(),
            steps: shards.iter().map(|(id, _)| *id).collect(),
            plan: Arc::clone(plan),
            generation: self.beginning.generation,
        }
    }
}

/// See the module. Shards are identified by their index among those of the publisher.
pub struct Ledger {
    pub store: Store,
    pub context: Context,
    /// For each shard, the name of its marker.
    pub names: Vec<ShardName>,
    /// For each shard, the last checkpoint that is known to be published.
    pub published: Vec<Option<Epoch>>,
    /// The records that every new publisher has to leave out, each with its shard.
    pub left_out: Vec<(usize, RefusedRecords)>,
    /// The last checkpoint that is known to be committed.
    pub(super) committed: Option<Epoch>,
    pub(super) lineage: Arc<Lineage>,
    read_ahead: RefCell<ReadAhead>,
    other_copies: OtherCopies,
    /// See [`Beginning::is_only_copy`].
    is_only_copy: bool,
    /// The skipped records and other copies that the next success reports.
    findings: Progress,
    /// For each shard, the step of its sink.
    steps: Vec<StepId>,
    plan: Arc<Plan>,
    generation: u64,
}

impl Ledger {
    /// The name of the step of `shard`.
    pub fn step(&self, shard: usize) -> &str {
        &self.plan.steps[self.steps[shard]].name
    }

    pub fn sink(&self, shard: usize) -> &SinkStep {
        sink_step(&self.plan, self.steps[shard])
    }

    pub fn staging(&self, shard: usize) -> Result<&dyn Staging> {
        self.sink(shard)
            .sink
            .staging()
            .ok_or_else(|| Error::internal("the sink cannot stage records, which exactly-once publishing needs"))
    }

    /// The table of all shards, unless they have several.
    pub fn only_table(&self) -> Option<String> {
        (self.steps.first() == self.steps.last()).then(|| self.sink(0).table.clone())
    }

    /// The table of `shard`, unless it is the only one, which the machine adds to all errors.
    fn table_among_several(&self, shard: usize) -> Option<&str> {
        self.only_table().is_none().then(|| self.sink(shard).table.as_str())
    }

    /// The outcome of an attempt that has `delivered` this checkpoint, and left nothing to do.
    pub fn progress(&self, delivered: Option<Epoch>) -> Progress {
        Progress { delivered, published: self.published.clone(), ..Progress::default() }
    }

    /// Checks the `markers` of a target that was just opened, before anything is published to it. `can_repair` is asked about each
    /// shard whose history is lost.
    pub fn check_markers(
        &mut self,
        markers: &[Option<Epoch>],
        mut can_repair: impl FnMut(usize) -> bool,
    ) -> Result<()> {
        // The log is read after the target is opened: a generation that starts later finds this publisher and can fence it.
        // A newer generation would also explain a marker that is ahead.
        let newest = markers.iter().copied().max().flatten();
        if newest > self.committed || self.staging(0)?.needs_generation_check() {
            let log = Log::read(&self.store)?;
            log.expect_newest(self.generation)?;
            self.committed = self.committed.max(log.last_epoch());
        }
        if self.lineage.has_passed() {
            check_not_ahead(newest, self.committed)?;
        } else {
            self.lineage.compare(markers, &self.store)?;
        }

        for (shard, marker) in markers.iter().enumerate() {
            if let Err(error) = check_history(*marker, self.published[shard])
                && !self.staging(shard)?.repeats()
                && !can_repair(shard)
            {
                return Err(within_table(error, self.table_among_several(shard)));
            }
        }

        if let Some(published) = newest {
            let shard = (markers.len() == 1).then_some(self.names[0].shard);
            info!(table = self.sink(0).table, shard, published, "publishing continues");
        }
        Ok(())
    }

    /// Detects another copy of the pipeline from the markers that `read` fetches from the target. Calls of `read` are rate-limited.
    ///
    /// # Errors
    /// In a first run, whose start has missed the copy only because neither had published yet.
    pub fn detect_other_copies(&mut self, read: impl FnOnce() -> Vec<(ShardName, Epoch)>) -> Result<()> {
        let tables = self.other_copies.poll(self.context.clock.monotonic(), read);
        let is_doubled = |shard: &usize| tables.contains(&self.names[*shard].table) && !self.sink(*shard).is_shared;
        let doubled = Vec::from_iter((0..self.names.len()).filter(is_doubled));
        if let Some(shard) = doubled.first().filter(|_| self.is_only_copy) {
            let error = Error::invalid(
                "another pipeline of this name, with another checkpoint store, writes the same target",
            )
            .help("run only one of them; if both are meant to write it, set the table's option 'sink.shared' = 'true'");
            return Err(within_table(error, self.table_among_several(*shard)));
        }
        self.findings.other_copies.extend(doubled);
        Ok(())
    }

    /// Adds to `progress` what was found since the last success.
    pub(super) fn with_findings(&mut self, progress: Progress) -> Progress {
        let Progress { skipped, other_copies, .. } = std::mem::take(&mut self.findings);
        Progress { skipped, other_copies, ..progress }
    }

    /// The records that `object` has for `shard`. The `upcoming` objects are asked for next.
    pub fn read_records<'a>(
        &self,
        shard: usize,
        object: &'a ObjectRef,
        upcoming: impl Iterator<Item = &'a ObjectRef>,
    ) -> Result<Vec<Batch>> {
        let wanted = (self.step(shard), self.names[shard].shard);
        let of_shard = |section| match section {
            Section::Output { step, shard, records } if (step.as_str(), shard as usize) == wanted => records,
            _ => Vec::new(),
        };
        let sections = self.read_ahead.borrow_mut().read(&self.store, object, upcoming)?;
        Ok(sections.into_iter().flat_map(of_shard).collect())
    }

    /// The failure of a connector's publisher with `error`. `refused` asks the publisher for the records that have caused it.
    pub fn failure(&self, error: Error, refused: impl FnOnce() -> Vec<(usize, RefusedRecords)>) -> Failure {
        let records = if error.kind() == ErrorKind::Data { refused() } else { Vec::new() };
        let Some((shard, _)) = records.first() else { return error.into() };
        let table = self.table_among_several(*shard).map(str::to_owned);
        Failure::Refused(Box::new(Refusal { error, records, table, advises_undo: false }))
    }

    /// Adds what the log knows about `failure`. A run that was replaced ends for that reason, whatever its target has said.
    pub(super) fn explain(&self, mut failure: Failure) -> Failure {
        let Ok(log) = Log::read(&self.store) else { return failure };
        if let Err(replaced) = log.expect_newest(self.generation) {
            return Failure::Final(replaced);
        }
        if let Failure::Refused(refusal) = &mut failure {
            let (_, first) = &refusal.records[0];
            let is_on_server =
                matches!(log.newest_start(), Some(Record::Start { attempt: Some(attempt), .. }) if !attempt.over);
            refusal.advises_undo = !is_on_server && savepoint::follows_recent_change(&log, first.epoch);
        }
        failure
    }

    /// True if the records that `shard` skips are to become dead letters.
    pub(super) fn has_dead_letters(&self, shard: usize) -> bool {
        source_with_dead_letters(&self.plan, self.steps[shard]).is_some()
    }

    /// Stores those `records` of a checkpoint that the target of `shard` has `refused` with `error`, for their dead letters.
    pub(super) fn keep_skipped(
        &self,
        shard: usize,
        refused: &RefusedRecords,
        error: &Error,
        records: impl Iterator<Item = Result<Batch>>,
    ) -> Result<()> {
        let (table, number) = (&self.sink(shard).table, self.names[shard].shard);
        let skipped = SkippedRecords {
            source: source_with_dead_letters(&self.plan, self.steps[shard]).unwrap_or_default().to_owned(),
            place: format!("table \"{table}\", checkpoint {}, shard {number}", refused.epoch),
            reason: error.to_string(),
            records: texts_of(records, &refused.numbers, self.staging(shard)?)?,
        };
        let path = format!("{}/{}", self.store.location(), skipped.store(&self.store)?);
        info!(table, path, "the refused records become dead letters; if the input has ended, they stay in this file");
        Ok(())
    }

    /// Skips refused records, and appends an audit record to the pipeline's log. A later run ignores it, and retries the records.
    pub(super) fn leave_out(&mut self, Refusal { error, records, .. }: Refusal) -> Result<()> {
        for (index, refused) in records {
            let ShardName { table, shard, .. } = &self.names[index];
            let RefusedRecords { epoch, numbers } = &refused;
            warn!(table, checkpoint = epoch, records = numbers.len(), %error, "record left out: the target rejects it permanently");
            let skipped = Record::SkipRow {
                table: table.clone(),
                split: format!("checkpoint {epoch}, shard {shard}"),
                position: numbers.first().copied().unwrap_or_default(),
                reason: format!("{}: {error}", count_records(&refused)),
            };
            Log::read(&self.store)?.append(self.generation, skipped)?;
            self.findings.skipped.push((index, numbers.len() as u64));
            self.left_out.push((index, refused));
        }
        Ok(())
    }
}

fn sink_step(plan: &Plan, id: StepId) -> &SinkStep {
    let Action::Sink(sink) = &plan.steps[id].action else { unreachable!("only sinks are published") };
    sink
}

/// The value of `checkpoint_store` that leads to the pipeline's `store` from any working directory.
pub fn store_root(store: &Store) -> String {
    let location = store.full_location();
    location.rsplit_once('/').map_or(location.as_str(), |(root, _)| root).to_owned()
}

/// The shards that sink `id` has with this number of `workers`.
pub fn shards_of(plan: &Plan, id: StepId, workers: usize) -> Vec<ShardId> {
    let count = if sink_step(plan, id).sink.single() { 1 } else { workers };
    (0..count).map(|shard| (id, shard)).collect()
}

/// The permanent name of a shard of `sink`, by which its target remembers what was published.
pub fn shard_name(
    plan: &Plan,
    sink: &SinkStep,
    target: Option<&StoredTarget>,
    incarnation: &str,
    shard: usize,
) -> ShardName {
    ShardName {
        pipeline: plan.settings.name.clone(),
        incarnation: incarnation.to_owned(),
        table: target.and_then(|target| target.marker_name.as_ref()).unwrap_or(&sink.table).clone(),
        shard,
    }
}
