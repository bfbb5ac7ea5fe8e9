//! The state of a stateful step on one worker: it is measured, moved to disk when the budget is exceeded, and back when it has shrunk.

mod index;
mod phases;

pub use phases::Recall;

use super::indexes::StoredIndex;
use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::metrics::{StateGauge, StepCounters};
use crate::operators::{StepOperator, operator_of};
use crate::process::budget::{KEY_BYTES_MAX, ROW_OVERHEAD, Reservation};
use crate::spill::operator::SpilledOperator;
use crate::spill::recording::RecordedOperator;
use arrow::datatypes::SchemaRef;
use highwater_checkpoint::spilled::SpilledState;
use highwater_checkpoint::sstable::{SCRATCH_DIRECTORY, SsTable};
use highwater_checkpoint::store::Store;
use highwater_core::batch::changes::weights;
use highwater_core::batch::{bytes_of, format_bytes};
use highwater_core::error::{Error, Result};
use highwater_core::state::records::TokenRange;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_operator::changes::upsert;
use highwater_operator::phases::Load;
use highwater_operator::spilling::Scheme;
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::state::Access;
use highwater_plan::{FirstPhase, StepId};
use highwater_start::custom_state::check_first_delta;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// Measuring may walk over all windows or batches, so it is followed by a pause this many times as long.
const PAUSE_FACTOR: u32 = 500;

/// State returns to memory if this many times its size on disk are free, and it is small enough to be one delta.
const RETURN_FACTOR: u64 = 8;
const RETURN_BYTES_MAX: u64 = 256 << 20;

/// Size on disk of a [part](OperatorState::part) of the state.
const PART_BYTES: u64 = 16 << 20;

/// Limit for the number of pieces in which a delta is restored, each of which hashes all of its keys.
const PIECES_MAX: u64 = 16;

/// A step's operator, wherever its state is.
pub struct OperatorState {
    /// The columns of each input, weights included.
    pub inputs: Vec<SchemaRef>,
    /// The number of those that the plan has. The others come from a first phase.
    pub planned_inputs: usize,
    place: Place,
    /// `None` if the state has to stay in memory.
    spillable: Option<(Arc<Scheme>, Reservation)>,
    tracked: bool,
    /// Set for a step over collections whose state checkpoints may have.
    index: Option<StoredIndex>,
    /// The keys or versions that it has restored, if the step may have a first phase.
    load: Option<Load>,
    /// Set while a first phase holds a part of the state.
    recall: Option<Rc<Recall>>,
    /// See [`OperatorState::skip_replay`].
    skips_replay: bool,
    /// True once the sources that the step follows have ended.
    has_ended: bool,
    /// True once a delta with rows was taken or restored.
    has_deltas: bool,
    /// True until a checkpoint has dropped the restored rows, which are a projection of another state from now on.
    drops_stored_rows: bool,
    /// The state after a migration, until a checkpoint or the disk has it.
    migrated: Option<Delta>,
    /// For a [log](OperatorState::is_log): the memory that a restore or a fold of its deltas takes, in bytes.
    logged: i64,
    gauge: StateGauge,
    /// The size in memory when the open epoch began, and the growth since then.
    settled: usize,
    growth: Reservation,
    /// The footprint of the process's input at the last measurement.
    admitted: u64,
    /// Time of the next measurement, and the number of requests for one.
    measure_at: Duration,
    requests: u64,
    id: StepId,
    name: String,
    local: Local,
}

enum Place {
    Memory(Box<dyn MultiInputOperator>),
    /// In memory, too.
    Recorded(Box<RecordedOperator>),
    Disk(Box<OnDisk>),
}

struct OnDisk {
    operator: SpilledOperator,
    /// See [`SpilledState::since`]; `None` until the next checkpoint, whose epoch it will be.
    since: Option<Epoch>,
    /// The state does not return above this size on disk, so that it cannot thrash.
    return_below: u64,
    /// The budget when it spilled. With a larger one it may return without having shrunk.
    budget: Option<u64>,
    /// True if its keys have turned out too large for the disk: it returns permanently.
    has_large_keys: bool,
}

impl OperatorState {
    /// The empty state of step `id`. If it is `tracked`, checkpoints are taken of it.
    pub fn new(id: StepId, StepOperator { mut operator, inputs }: StepOperator, tracked: bool, local: &Local) -> Self {
        if tracked {
            operator.track();
        }
        let scheme = Scheme::of(&local.plan, id, &inputs, local.worker, local.context.workers);
        let workers = local.context.workers;
        let phase = (workers > 1).then(|| local.plan.first_phase(id)).flatten();
        let phase = phase.filter(|phase| tracked || *phase != FirstPhase::Consolidation);
        OperatorState {
            planned_inputs: inputs.len(),
            inputs,
            place: Place::Memory(operator),
            spillable: scheme.map(|scheme| (Arc::new(scheme), local.budget.state.reserve())),
            tracked,
            index: None,
            load: phase.map(|phase| Load::new(&local.plan.steps[id], &phase, workers)),
            recall: None,
            skips_replay: false,
            has_ended: false,
            has_deltas: false,
            drops_stored_rows: false,
            migrated: None,
            logged: 0,
            gauge: StateGauge::new(local.counters(id)),
            settled: usize::MAX,
            growth: local.budget.growth.reserve(),
            admitted: 0,
            measure_at: Duration::ZERO,
            requests: 0,
            id,
            name: local.plan.steps[id].name.clone(),
            local: local.clone(),
        }
    }

    /// Sets whether the first checkpoint drops the rows that earlier runs have stored. Only for a log that is not tracked.
    pub fn dropping_stored_rows(self, drops_stored_rows: bool) -> Self {
        let spillable = self.spillable.filter(|_| drops_stored_rows);
        OperatorState { drops_stored_rows, spillable, ..self }
    }

    /// Leaves the state out of its step's metrics, because it ends before the first epoch.
    pub fn hide_from_metrics(&mut self) {
        self.gauge.set(0, 0);
        self.gauge = StateGauge::new(Arc::new(StepCounters::new()));
    }

    /// The operator that takes the step's rows.
    pub fn operator(&mut self) -> &mut dyn MultiInputOperator {
        match &mut self.place {
            Place::Memory(operator) => operator.as_mut(),
            Place::Recorded(operator) => operator.as_mut(),
            Place::Disk(disk) => &mut disk.operator,
        }
    }

    /// Begins the restore: opens the runs that the checkpoint has of this worker's keys.
    pub fn open_runs(&mut self, Checkpoints { store, beginning, .. }: &Checkpoints) -> Result<()> {
        let (name, groups) = (beginning.state_name(&self.name), self.local.groups());
        let is_own = |stored: &&SpilledState| stored.overlaps(name, &groups) && !stored.tables.is_empty();
        let own: Vec<&SpilledState> = beginning.spilled().iter().filter(is_own).collect();
        if own.is_empty() { Ok(()) } else { self.open_on_disk(store, &own) }
    }

    fn open_on_disk(&mut self, store: &Store, own: &[&SpilledState]) -> Result<()> {
        let groups = self.local.groups();
        let (scheme, _) = self.spillable.as_ref().ok_or_else(|| {
            Error::invalid("its state is on disk, where this step cannot use it")
                .help("restore it with the definition that wrote it")
        })?;
        let mut operator = SpilledOperator::new(scheme, &self.local.budget, Watermark::NONE);
        own.iter().try_for_each(|stored| operator.open(store, stored, TokenRange::of_groups(&groups)))?;
        self.place = Place::Disk(Box::new(OnDisk {
            operator,
            since: None,
            return_below: u64::MAX,
            budget: None,
            has_large_keys: false,
        }));
        Ok(())
    }

    /// Restores the next delta, and spills if the state no longer fits.
    pub fn restore(&mut self, delta: Delta) -> Result<()> {
        // this table is about whole key groups, and a spilled operator sees single keys
        if delta.iter().any(|table| table.name == upsert::UNTRACKED) {
            self.spillable = None;
        }
        self.has_deltas |= has_rows(&delta);
        if let Some(load) = &mut self.load {
            delta.iter().try_for_each(|table| load.count_restored(&self.local.plan.steps[self.id], table))?;
        }
        // the delta may have been written under a larger budget
        let footprint = |table: &Table| bytes_of([&table.rows]) as u64 + table.rows.num_rows() as u64 * ROW_OVERHEAD;
        let pieces = delta.iter().map(footprint).sum::<u64>().div_ceil(self.local.budget.epoch_bytes()).min(PIECES_MAX);
        if pieces <= 1 || self.spillable.is_none() {
            return self.restore_piece(delta);
        }
        let own = self.local.groups();
        let width = own.len().div_ceil(pieces as usize).max(1);
        own.step_by(width).try_for_each(|first| {
            let mut piece =
                delta.iter().map(|table| table.share(&(first..first + width))).collect::<Result<Delta>>()?;
            piece.retain(|table| table.rows.num_rows() > 0);
            self.restore_piece(piece)
        })
    }

    fn restore_piece(&mut self, delta: Delta) -> Result<()> {
        self.count_logged(&delta);
        self.operator().restore(delta)?;
        self.settle();
        if self.must_spill() {
            self.operator().restored(Watermark::NONE)?;
            self.spill(Watermark::NONE, None)?;
        }
        Ok(())
    }

    /// Ends the restore of migrated deltas at the step's watermark `mark`. The next checkpoint replaces all that is stored of the state.
    pub fn finish_migration(&mut self, mark: Watermark) -> Result<()> {
        let mark = self.local.plan.steps[self.id].operator_mark(mark);
        self.operator().restored(mark)?;
        // state that has spilled during a restore replaces its deltas in any case
        if !self.tracked || matches!(self.place, Place::Disk(_)) {
            return Ok(());
        }
        // not every operator can take a snapshot later, and none can be used after one
        let snapshot = self.operator().snapshot()?;
        self.place = Place::Memory(self.new_operator()?);
        self.operator().track();
        self.operator().restore(snapshot.clone())?;
        self.migrated = Some(snapshot);
        self.operator().restored(mark)
    }

    fn new_operator(&self) -> Result<Box<dyn MultiInputOperator>> {
        let made = operator_of(&self.local.plan, self.id, self.local.worker, self.local.context.workers)?;
        Ok(made.ok_or_else(|| Error::internal("a stateful step has no operator"))?.operator)
    }

    /// Folds `deltas` into a snapshot at the step's watermark `mark`.
    fn fold(&self, deltas: [Delta; 2], mark: Watermark) -> Result<Delta> {
        let mut operator = self.new_operator()?;
        deltas.into_iter().try_for_each(|delta| operator.restore(delta))?;
        operator.restored(self.local.plan.steps[self.id].operator_mark(mark))?;
        operator.snapshot()
    }

    /// Bytes on disk that have to be replayed after a restore.
    pub fn bytes_to_replay(&self) -> u64 {
        match (&self.place, self.access()) {
            _ if self.skips_replay => 0,
            (Place::Disk(disk), Some(Access::Changelog { .. })) => disk.operator.disk_bytes(),
            (Place::Disk(disk), _) if self.gives_past() => disk.operator.disk_bytes(),
            _ => 0,
        }
    }

    /// Emits the restored rows of `round`, one of `rounds`, again. Rows in memory are all in the first one. False if none are left.
    pub fn replay(&mut self, round: u64, rounds: u64, out: &mut Output) -> Result<bool> {
        if self.skips_replay {
            // the operator holds its restored rows until it has emitted them
            return self.operator().replay_restored(&mut Output::default()).map(|()| false);
        }
        let gives_past = self.gives_past();
        let mut emit = |operator: &mut dyn MultiInputOperator| {
            operator.replay_restored(out)?;
            if gives_past { operator.emit_results(out) } else { Ok(()) }
        };
        match &self.place {
            Place::Disk(disk) if self.bytes_to_replay() > 0 => {
                let range = TokenRange::of_groups(&self.local.groups()).part(round, rounds);
                emit(disk.operator.restored_part(range)?.as_mut())?;
                Ok(round + 1 < rounds)
            }
            _ => emit(self.operator()).map(|()| false),
        }
    }

    /// True if new steps get their past from this state.
    fn gives_past(&self) -> bool {
        self.local.backfill().from_state.contains(&self.id)
    }

    /// The number of [parts](OperatorState::part) in which the whole state can be read.
    pub fn parts(&self) -> u64 {
        match &self.place {
            Place::Memory(_) | Place::Recorded(_) => 1,
            Place::Disk(disk) => disk.operator.disk_bytes().div_ceil(PART_BYTES).max(1),
        }
    }

    /// Part number `part` of `parts` of the state, as it was at the end of the last complete epoch.
    pub fn part(&mut self, part: u64, parts: u64) -> Result<Delta> {
        match &mut self.place {
            Place::Memory(_) | Place::Recorded(_) => self.operator().snapshot(),
            Place::Disk(disk) => {
                disk.operator.snapshot_of(TokenRange::of_groups(&self.local.groups()).part(part, parts))
            }
        }
    }

    /// Updates the size of the state in metrics and in the budget, unless that was done a moment ago.
    pub fn measure_if_due(&mut self) {
        let start = self.local.context.clock.monotonic();
        self.requests += 1;
        let has_read_much = self.local.budget.admitted() - self.admitted > self.local.budget.growth.limit() / 16;
        // early in a run the state can grow severalfold between two timed measurements
        if start >= self.measure_at || self.requests.is_power_of_two() || has_read_much {
            self.measure();
            let pause = self.local.context.clock.monotonic().saturating_sub(start) * PAUSE_FACTOR;
            self.measure_at = start + pause.min(Duration::from_millis(100));
        }
    }

    /// Measures the state, and counts its growth from here.
    fn settle(&mut self) {
        self.settled = usize::MAX;
        self.measure();
    }

    fn measure(&mut self) {
        let memory = self.operator().state_bytes();
        self.admitted = self.local.budget.admitted();
        self.settled = self.settled.min(memory);
        self.growth.resize(memory - self.settled);
        let (spillable, disk) = match &self.place {
            Place::Memory(_) | Place::Recorded(_) => (memory, 0),
            Place::Disk(disk) => (0, disk.operator.disk_bytes()),
        };
        self.gauge.set(memory, disk);
        self.spillable.iter_mut().for_each(|(_, reservation)| reservation.resize(spillable));
    }

    /// True if the state is in memory and need not spill. Asked at the end of an epoch that the operator could
    /// merge with the next one, so its growth counts from here.
    pub fn stays_in_memory(&mut self) -> bool {
        if self.local.budget.bytes().is_some() {
            self.settle();
        } else {
            self.measure_if_due();
        }
        matches!(self.place, Place::Memory(_)) && !self.must_spill()
    }

    /// Moves the state between memory and disk as needed, after an epoch that has ended at `mark`.
    pub fn end_epoch(&mut self, mark: Watermark, is_last: bool) -> Result<()> {
        if self.local.budget.limits_state() {
            self.settle();
        }
        // a step that has ended hands in its state after every epoch, so a later spill could not hide the deltas of the same checkpoint
        let had_ended = std::mem::replace(&mut self.has_ended, is_last);
        if is_last && (had_ended || !self.must_spill() || !self.may_be_restored_after_end()) {
            Ok(())
        } else if self.must_spill() {
            // the operator of a log has only the rows since its last delta, so the deltas stay valid
            self.spill(mark, (self.is_log() && self.migrated.is_none()).then_some(0))
        } else if self.tracked {
            Ok(())
        } else {
            self.return_to_memory(mark).map(drop)
        }
    }

    /// True if the pipeline outlives the step's input. State that has arrived in the last epoch then has to spill, although it cannot grow
    /// any more. Otherwise it would be one large delta, which a restart reads whole.
    fn may_be_restored_after_end(&self) -> bool {
        self.local.takes_checkpoints()
            && !matches!(self.access(), Some(Access::Windows { .. }))
            && self.local.plan.sources().any(|(_, step)| !step.source.bounded())
    }

    /// The state for checkpoint `epoch`, in which it is called `step`: a delta, and the runs if it has been on disk since the last one.
    pub fn checkpoint(
        &mut self,
        step: &str,
        epoch: Epoch,
        mark: Watermark,
    ) -> Result<(Delta, Option<SpilledState<Arc<SsTable>>>)> {
        if self.is_index() {
            return Ok((Delta::new(), self.checkpoint_index()?));
        }
        if std::mem::take(&mut self.drops_stored_rows) {
            self.place = Place::Memory(self.new_operator()?);
            self.spillable = None;
            // it is stored like a migration that has left no rows
            self.migrated = Some(Delta::new());
            self.settle();
        }
        let Place::Disk(disk) = &mut self.place else {
            let delta = self.operator().delta()?;
            if !self.has_deltas && has_rows(&delta) {
                self.has_deltas = true;
                check_first_delta(&self.local.plan, self.id, &delta)?;
            }
            self.count_logged(&delta);
            let Some(migrated) = self.migrated.take() else { return Ok((self.expiring_in_utc(delta), None)) };
            // an entry without runs hides the deltas and replaces the runs that have the old layout
            let groups = self.local.groups();
            let hiding = SpilledState { step: step.to_owned(), groups, since: epoch, due: None, tables: Vec::new() };
            return Ok((self.expiring_in_utc(self.fold([migrated, delta], mark)?), Some(hiding)));
        };
        let (since, (due, tables)) = (*disk.since.get_or_insert(epoch), disk.operator.runs());
        let runs = SpilledState { step: step.to_owned(), groups: self.local.groups(), since, due, tables };
        Ok(match self.return_to_memory(mark)? {
            Some(snapshot) => {
                (self.expiring_in_utc(snapshot), Some(SpilledState { due: None, tables: Vec::new(), ..runs }))
            }
            None => (Delta::default(), Some(runs)),
        })
    }

    /// `delta` with times of expiry that the store can compare with the step's watermark, also if its windows are in local time.
    fn expiring_in_utc(&self, mut delta: Delta) -> Delta {
        if let Some(zone) = self.local.plan.steps[self.id].zone {
            delta.iter_mut().for_each(|table| table.until = table.until.map(|until| zone.instant_past(until)));
        }
        delta
    }

    fn access(&self) -> Option<Access> {
        self.spillable.as_ref().map(|(scheme, _)| scheme.access)
    }

    /// True if the operator keeps its rows in checkpoints only. They take memory all the same, when they are folded or restored.
    fn is_log(&self) -> bool {
        self.access() == Some(Access::Changelog { ttl: None })
    }

    fn count_logged(&mut self, delta: &Delta) {
        if self.is_log() {
            for rows in delta.iter().map(|table| &table.rows).filter(|rows| rows.num_rows() > 0) {
                let net: i64 = weights(rows).iter().map(|weight| weight.signum()).sum();
                // consolidating a log takes several times its size, and a restore replays all of it into an index at once
                self.logged += net * (4 * (bytes_of([rows]) / rows.num_rows()) as i64 + ROW_OVERHEAD as i64);
            }
        }
    }

    fn must_spill(&self) -> bool {
        let (Place::Memory(_) | Place::Recorded(_), Some((_, reservation))) = (&self.place, &self.spillable) else {
            return false;
        };
        (reservation.must_shrink() || self.logged.unsigned_abs() > self.local.budget.of_worker())
            && !self.waits_for_recall()
    }

    fn spill(&mut self, mark: Watermark, since: Option<Epoch>) -> Result<()> {
        let Some((scheme, _)) = &self.spillable else { return Ok(()) };
        let mut operator =
            SpilledOperator::new(scheme, &self.local.budget, self.local.plan.steps[self.id].operator_mark(mark));
        let (empty, is_keyed) = (scheme.operator()?, matches!(scheme.access, Access::Keyed { .. }));
        let size = format_bytes(self.operator().state_bytes() as u64);
        info!(step = self.name, worker = self.local.worker, %size, directory = %SCRATCH_DIRECTORY.display(), "state moves to disk");
        let snapshot = self.operator().snapshot()?;
        // frees the operator before the snapshot is sorted
        self.place = Place::Memory(empty);
        // the operator of a log has not kept its restored rows
        if let Some(migrated) = self.migrated.take().filter(|_| self.is_log()) {
            operator.take_over(migrated)?;
        }
        operator.take_over(snapshot)?;
        let (return_below, has_large_keys) =
            (operator.disk_bytes() / 2, is_keyed && operator.key_bytes() > KEY_BYTES_MAX);
        self.place = Place::Disk(Box::new(OnDisk {
            operator,
            since,
            return_below,
            budget: self.local.budget.bytes(),
            has_large_keys,
        }));
        self.measure();
        Ok(())
    }

    /// Takes the state back into memory if it should be there, and returns its snapshot then.
    fn return_to_memory(&mut self, mark: Watermark) -> Result<Option<Delta>> {
        let is_log = self.is_log();
        let (Place::Disk(disk), Some((scheme, _))) = (&mut self.place, &self.spillable) else { return Ok(None) };
        let available = self.local.budget.state.free().min(self.local.budget.of_worker()) / RETURN_FACTOR;
        let return_below = if self.local.budget.bytes() > disk.budget { u64::MAX } else { disk.return_below };
        let fits = disk.operator.disk_bytes() < available.min(return_below).min(RETURN_BYTES_MAX);
        if is_log || !(fits || disk.has_large_keys) {
            return Ok(None);
        }
        let (snapshot, mut operator) = (disk.operator.snapshot()?, scheme.operator()?);
        if self.tracked {
            operator.track();
        }
        operator.restore(snapshot.clone())?;
        operator.restored(self.local.plan.steps[self.id].operator_mark(mark))?;
        // downstream steps already have these rows
        operator.replay_restored(&mut Output::default())?;
        if disk.has_large_keys {
            warn!(
                step = self.name,
                worker = self.local.worker,
                "state stays in memory: it has few keys, and each is large"
            );
            self.spillable = None;
        } else {
            info!(step = self.name, worker = self.local.worker, "state returns to memory");
        }
        self.place = Place::Memory(operator);
        self.settle();
        Ok(Some(snapshot))
    }
}

fn has_rows(delta: &Delta) -> bool {
    delta.iter().any(|table| table.rows.num_rows() > 0)
}
