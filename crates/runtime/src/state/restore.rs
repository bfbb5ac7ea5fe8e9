//! Reads the deltas of a checkpoint into operators: to begin a run, and to fold deltas into bases.

use super::indexes::Indexes;
use super::joined_deltas::{is_joined, join_deltas, split_deltas};
use super::key_log::{compact_key_logs, passes_for_key_logs};
use super::lowered::read_folded;
use super::migration::read_migrated;
use super::operator_state::OperatorState;
use super::projections::{choose_projection, has_untracked_rows};
use super::stored_state::{StoredState, fetch_in_order, visible_groups};
use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::context::mode::Mode;
use crate::legacy::partition_keys::with_stored_key;
use crate::metrics::startup::Startup;
use crate::operators::operator_of;
use bytes::Bytes;
use highwater_checkpoint::decide::parts_of;
use highwater_checkpoint::object::{self, ObjectRef, Section};
use highwater_checkpoint::spilled::SpilledState;
use highwater_core::error::{Error, Result};
use highwater_core::state::records::Combine;
use highwater_core::state::{Delta, Table, groups_of};
use highwater_core::time::{Epoch, Watermark};
use highwater_operator::changes::upsert;
use highwater_plan::operator::if_implemented;
use highwater_plan::state::Access;
use highwater_plan::{Action, Plan, Route, Step, StepId};
use highwater_start::custom_state::{check_divisible, is_partitioned_custom};
use highwater_start::lowered_watermarks::prunes_by_watermark;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use tracing::{info, warn};

/// A fold takes about this many times the size of its objects in memory.
pub(crate) const FOLD_MEMORY_FACTOR: u64 = 16;

/// Limit for the number of passes of a fold, each of which reads all deltas.
const FOLD_PASSES_MAX: u64 = 8;

/// The states of this worker's stateful steps, restored from the checkpoint that the run begins from. They take their `indexes`.
pub fn operator_states(local: &Local, indexes: &mut Indexes) -> Result<BTreeMap<StepId, OperatorState>> {
    let (plan, mut states) = (local.plan.as_ref(), BTreeMap::new());
    let is_built = |id: &StepId| {
        !plan.is_in_recursion(*id) && (!matches!(local.mode, Mode::Former(_)) || local.backfill().emits(*id))
    };
    for id in (0..plan.steps.len()).filter(is_built) {
        let Some(operator) = operator_of(plan, id, local.worker, local.context.workers)? else { continue };
        let tracked = local.takes_checkpoints() && !plan.steps[id].action.over_collections();
        let state = match local.mode.restores_from() {
            Some(checkpoints) if choose_projection(plan, id, &checkpoints.beginning).is_some() => {
                let restored = checkpoints.beginning.state_of(&plan.steps[id].name);
                let has_stored_rows = restored.is_some_and(|state| state.projection.is_none());
                OperatorState::new(id, operator, false, local).dropping_stored_rows(has_stored_rows)
            }
            _ => OperatorState::new(id, operator, tracked, local),
        };
        states.insert(id, state);
    }
    let Some(checkpoints @ Checkpoints { beginning, .. }) = local.mode.restores_from().map(AsRef::as_ref) else {
        return Ok(states);
    };
    let within = |id: StepId| move |error: Error| error.within(format!("step \"{}\": restore", plan.steps[id].name));
    let (mut saved, new): (BTreeMap<_, _>, BTreeMap<_, _>) = states
        .iter_mut()
        .map(|(id, state)| (*id, state))
        .partition(|(id, _)| beginning.has_state(&plan.steps[*id].name));
    let report = |done, total| local.metrics.set_startup(local.worker, Startup::Loading { done, total });
    if !saved.is_empty() {
        report(0, 0);
    }
    for (id, step) in plan.steps.iter().enumerate() {
        let Some((manifest, entry)) = beginning.manifest.as_ref().zip(beginning.state_of(&step.name)) else { continue };
        let migration = with_stored_key(step, entry, beginning.migrations.get(&step.name).cloned());
        let former = beginning.former_watermarks.get(&step.name).filter(|_| prunes_by_watermark(plan, id));
        let catch_up = &beginning.backfill.catch_up;
        let rewound = catch_up.savepoint.as_ref().zip(catch_up.rewound.get(&id));
        let is_rewritten = migration.is_some() || former.is_some() || rewound.is_some();
        let Some(state) = is_rewritten.then(|| saved.remove(&id)).flatten() else { continue };
        if migration.is_some() && local.worker == 0 && local.takes_checkpoints() {
            info!(step = step.name, "migrating state to a new layout");
        }

        let (manifest, name) = rewound.unwrap_or((manifest, &entry.name));
        let is_single = migration.is_none() && runs_on_one_worker(step);
        let stored = StoredState::new(&checkpoints.store, manifest, name).on_single_worker(is_single);
        let restore = &mut |delta| state.restore(delta);
        let bytes_max = local.budget.epoch_bytes() / FOLD_MEMORY_FACTOR;
        let read = match (former, &migration) {
            (Some(former), _) => read_folded(local, id, &stored, migration.as_ref(), *former, bytes_max, restore),
            (None, Some(migration)) => read_migrated(local, id, &stored, migration, local.groups(), restore),
            (None, None) => {
                let combine = plan.declaration(id).spilling.map_or(Combine::Append, Access::combine);
                stored.read(&local.groups(), combine, restore)
            }
        };
        read.map_err(within(id))?;
        state.finish_migration(entry.watermark).map_err(within(id))?;
    }
    saved.iter_mut().try_for_each(|(id, state)| state.open_runs(checkpoints).map_err(within(*id)))?;
    let mut steps = BTreeSet::new();
    for (id, state) in &mut saved {
        if !(indexes.unreplayed.contains(id) && state.skip_replay(&checkpoints.store).map_err(within(*id))?) {
            steps.insert(*id);
        }
    }
    let objects = &beginning.state();
    let deltas = Deltas {
        plan,
        checkpoints,
        objects,
        spilled: beginning.spilled(),
        steps,
        memory: local.budget.epoch_bytes() / 2,
    };
    deltas.read_with_progress(&local.groups(), &report, &mut |id, delta| {
        saved.get_mut(&id).map_or(Ok(()), |state| state.restore(delta).map_err(within(id)))
    })?;
    for (id, state) in saved {
        let step = &plan.steps[id];
        state.operator().restored(step.operator_mark(beginning.mark_of(&step.name))).map_err(within(id))?;
    }
    for (_, state) in new.into_iter().filter(|(id, _)| has_untracked_rows(plan, *id, beginning)) {
        state.restore(upsert::untracked()?.iter().map(|table| table.share(&local.groups())).collect::<Result<_>>()?)?;
    }
    for (id, state) in &mut states {
        if let Some(index) = indexes.stored.remove(id) {
            state.open_index(index, &checkpoints.store).map_err(within(*id))?;
        }
    }
    local.metrics.set_startup(local.worker, Startup::Opening);
    Ok(states)
}

/// True if `step` runs on worker 0 alone, so that its state must not be partitioned by key.
fn runs_on_one_worker(step: &Step) -> bool {
    step.inputs.iter().all(|input| input.route == Route::Single)
}

/// The deltas in `objects`, but for those that `spilled` state hides.
struct Deltas<'a> {
    plan: &'a Plan,
    checkpoints: &'a Checkpoints,
    objects: &'a [ObjectRef],
    spilled: &'a [SpilledState],
    /// The steps whose deltas are read.
    steps: BTreeSet<StepId>,
    /// The memory for objects that are fetched ahead, in bytes.
    memory: u64,
}

impl Deltas<'_> {
    /// Calls `restore` with each step's deltas for the key groups `own`, in order.
    fn read(&self, own: &Range<usize>, restore: &mut dyn FnMut(StepId, Delta) -> Result<()>) -> Result<()> {
        self.read_with_progress(own, &|_, _| {}, restore)
    }

    /// As [`Deltas::read`]. Before each object, `report` gets the bytes that are done and their total.
    fn read_with_progress(
        &self,
        own: &Range<usize>,
        report: &dyn Fn(u64, u64),
        restore: &mut dyn FnMut(StepId, Delta) -> Result<()>,
    ) -> Result<()> {
        let mut objects = parts_of(self.objects, own);
        objects.retain(|(object, parts)| object.has_state(&|state| self.is_wanted(state, object, parts)));
        let total = objects.iter().map(|(object, _)| object.bytes).sum();
        let mut done = 0;
        fetch_in_order(&self.checkpoints.store, &objects, self.memory, &mut |(object, parts), bytes| {
            report(done, total);
            done += object.bytes;
            for (id, stored) in self.of_object(object, bytes, parts)? {
                split_deltas(stored)?.into_iter().try_for_each(|delta| restore(id, delta))?;
            }
            Ok(())
        })
    }

    /// The joined deltas of step `id`, whose operator has no snapshot, in the key `groups`. `mark` is its watermark.
    fn read_joined(&self, id: StepId, groups: &Range<usize>, mark: Watermark) -> Result<Delta> {
        let mut deltas = Vec::new();
        self.read(groups, &mut |of, delta| {
            deltas.extend((of == id).then_some(delta));
            Ok(())
        })?;
        let joined = join_deltas(deltas, mark)?;
        let step = &self.plan.steps[id].name;
        let state = self.checkpoints.beginning.state_name(step);
        let mut sections = self.objects.iter().flat_map(|object| &object.sections);
        if !joined.is_empty() && !sections.any(|section| section.step == state && is_joined(&section.table)) {
            warn!(step, "the operator does not implement `snapshot`, so checkpoints keep all of its deltas, and grow");
        }
        Ok(joined)
    }

    /// True if a step reads the rows that `object` has of `state` in the key groups `parts`.
    fn is_wanted(&self, state: &str, object: &ObjectRef, parts: &[Range<usize>]) -> bool {
        let has_step = |name: &&str| self.steps.iter().any(|id| self.plan.steps[*id].name == *name);
        self.checkpoints.beginning.steps_of(state).iter().any(has_step)
            && !visible_groups(object, parts, state, self.spilled).is_empty()
    }

    fn of_object(&self, object: &ObjectRef, bytes: Bytes, parts: &[Range<usize>]) -> Result<BTreeMap<StepId, Delta>> {
        let visible = |state: &str| visible_groups(object, parts, state, self.spilled);
        let mut deltas: BTreeMap<StepId, Delta> = BTreeMap::new();
        let is_wanted = |state: &str| self.is_wanted(state, object, parts);
        for (state, table) in object::decode_states(&self.checkpoints.store, object, &bytes, &is_wanted)? {
            for name in self.checkpoints.beginning.steps_of(&state) {
                let Some(id) = self.plan.steps.iter().position(|step| step.name == name) else { continue };
                deltas.entry(id).or_default().extend(self.shares_of(id, table.clone(), object, visible(&state))?);
            }
        }
        Ok(deltas)
    }

    /// The rows of `table`, which `object` has of step `id`, in each of the ranges of key `groups`.
    fn shares_of(&self, id: StepId, mut table: Table, object: &ObjectRef, groups: Vec<Range<usize>>) -> Result<Delta> {
        let (step, written) = (&self.plan.steps[id], object.groups.0..object.groups.1);
        if runs_on_one_worker(step) {
            table.keys.clear();
        }
        let (is_custom, mut shares) = (is_partitioned_custom(step), Delta::new());
        for groups in groups {
            // an object has only rows of its own key groups, even if a program's operator does not name their key columns
            let is_whole = groups == written && (is_custom || !table.keys.is_empty());
            if is_custom && !is_whole {
                check_divisible(step, &table, &written)?;
            }
            let share = if is_whole { table.clone() } else { table.share(&groups)? };
            shares.extend(Some(share).filter(|share| share.rows.num_rows() > 0));
        }
        Ok(shares)
    }
}

/// The ways to make fewer objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compaction {
    /// The whole state becomes bases.
    Fold,
    /// The newest deltas are stored as one object.
    Merge,
}

/// A job to compact the objects of a worker's key groups up to a checkpoint.
pub struct FoldJob {
    /// What is done with the objects.
    pub compaction: Compaction,
    /// The deltas and bases.
    pub objects: Vec<ObjectRef>,
    /// The spilled state at the checkpoint, which may hide some of them.
    pub spilled: Vec<SpilledState>,
    /// The watermarks of the steps at the checkpoint.
    pub marks: Vec<(StepId, Watermark)>,
    /// The checkpoint.
    pub epoch: Epoch,
}

impl FoldJob {
    /// Writes the bases of `worker`: one, or one for each range of its key groups if the fold would take more than `memory` bytes.
    /// A merge writes one object of deltas, or none if spilled state hides them all.
    pub fn run(
        &self,
        plan: &Plan,
        checkpoints: &Checkpoints,
        worker: usize,
        workers: usize,
        memory: u64,
    ) -> Result<Vec<ObjectRef>> {
        let (own, generation) = (groups_of(worker, workers), checkpoints.beginning.generation);
        let deltas = Deltas {
            plan,
            checkpoints,
            objects: &self.objects,
            spilled: &self.spilled,
            steps: (0..plan.steps.len()).collect(),
            memory: 0,
        };
        if self.compaction == Compaction::Merge {
            let mut sections = self.merged_sections(&deltas, &own)?;
            sections.extend(compact_key_logs(plan, checkpoints, &self.objects, &own, false)?);
            let path = checkpoints.beginning.object_paths()(self.epoch, &format!("merged-w{worker}"));
            let groups = (own.start, own.end);
            let write = || object::write(&checkpoints.store, &path, &sections, self.epoch, generation, groups, false);
            return (!sections.is_empty()).then(write).into_iter().collect();
        }
        let bytes: u64 = self.objects.iter().map(|object| object.bytes).sum();
        // the state of a program's own operator need not be divisible by key
        let is_divisible = !plan.steps.iter().any(|step| matches!(step.action, Action::Custom(_)));
        let of_steps = (bytes * FOLD_MEMORY_FACTOR).div_ceil(memory.max(1)).clamp(1, FOLD_PASSES_MAX);
        let of_logs = passes_for_key_logs(plan, checkpoints, &self.objects, memory)?;
        let passes = if is_divisible { of_steps.max(of_logs) } else { 1 };
        let width = own.len().div_ceil(passes as usize).max(1);
        let base = |(pass, start): (usize, usize)| {
            let end = own.end.min(start + width);
            let mut sections = self.sections(&deltas, &(start..end), worker, workers)?;
            sections.extend(compact_key_logs(plan, checkpoints, &self.objects, &(start..end), true)?);
            let suffix = if pass == 0 { String::new() } else { format!("-{pass}") };
            let path = checkpoints.beginning.object_paths()(self.epoch, &format!("base-w{worker}{suffix}"));
            object::write(&checkpoints.store, &path, &sections, self.epoch, generation, (start, end), true)
        };
        own.clone().step_by(width).enumerate().map(base).collect()
    }

    /// The joined deltas of each step in the key `groups`.
    fn merged_sections(&self, deltas: &Deltas, groups: &Range<usize>) -> Result<Vec<Section>> {
        let mut of_steps: BTreeMap<StepId, Vec<Delta>> = BTreeMap::new();
        deltas.read(groups, &mut |id, delta| {
            of_steps.entry(id).or_default().push(delta);
            Ok(())
        })?;
        let mut sections = Vec::new();
        for (id, of_step) in of_steps {
            let step = deltas.checkpoints.beginning.state_name(&deltas.plan.steps[id].name);
            let tables = join_deltas(of_step, Watermark::NONE)?;
            sections.extend(tables.into_iter().map(|table| Section::State { step: step.to_owned(), table }));
        }
        Ok(sections)
    }

    /// The snapshots of all steps in the key `groups`, or the joined deltas of a step that has none.
    fn sections(&self, deltas: &Deltas, groups: &Range<usize>, worker: usize, workers: usize) -> Result<Vec<Section>> {
        let (plan, beginning) = (deltas.plan, &deltas.checkpoints.beginning);
        let within = |id: StepId| move |error: Error| error.within(format!("step \"{}\"", plan.steps[id].name));
        let mut operators = BTreeMap::new();
        deltas.read(groups, &mut |id, delta| {
            let operator = match operators.entry(id) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(operator_of(plan, id, worker, workers)?),
            };
            operator.as_mut().map_or(Ok(()), |operator| operator.operator.restore(delta).map_err(within(id)))
        })?;
        let mut sections = Vec::new();
        for (id, operator) in operators {
            let (Some(mut operator), name) = (operator, &plan.steps[id].name) else { continue };
            let mark =
                self.marks.iter().find(|(of, _)| *of == id).map_or_else(|| beginning.mark_of(name), |(_, mark)| *mark);
            operator.operator.restored(plan.steps[id].operator_mark(mark)).map_err(within(id))?;
            let snapshot = if_implemented(|| operator.operator.snapshot());
            drop(operator);
            let base = snapshot.unwrap_or_else(|| deltas.read_joined(id, groups, mark)).map_err(within(id))?;
            let tables = base.into_iter().filter(|table| table.rows.num_rows() > 0);
            sections.extend(tables.map(|table| Section::State { step: beginning.state_name(name).to_owned(), table }));
        }
        Ok(sections)
    }
}
