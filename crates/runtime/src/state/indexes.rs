//! Decides which joins, rankings and views a run opens from its checkpoint, and which it rebuilds from their input (ADR 71).
//!
//! Their state is an *index*: it follows from the rows that the inputs of collections store, so a checkpoint is complete without it. The
//! steps that a replay of those rows passes through form a *group*. If one of them needed the replay, all rows would be read, so the indexes
//! of a group are stored together once one has spilled, and are opened together or not at all.
//!
//! The name of an index has a digest of its group. No manifest inherits an index from an earlier run, so one that was not opened is gone
//! with the first checkpoint.

use super::projections::choose_projection;
use crate::context::local::Local;
use highwater_checkpoint::spilled::{SpilledState, SpilledTable};
use highwater_checkpoint::sstable::SsTable;
use highwater_core::batch::keys::KEY_GROUPS;
use highwater_plan::{Action, JoinAlgorithm, Plan, ReduceAlgorithm, Step, StepId, upstream};
use highwater_start::backfill::roles::KeyRecord;
use highwater_start::beginning::Beginning;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// Part of each digest, like the program's version. Raise it when the stored form of an index changes.
const FORMAT: u32 = 1;

/// The indexes of a run. All workers find the same.
#[derive(Default)]
pub struct Indexes {
    /// The indexes that checkpoints may have, until their steps take them.
    pub stored: BTreeMap<StepId, StoredIndex>,
    /// The inputs of the groups that are opened.
    pub unreplayed: BTreeSet<StepId>,
}

/// The index of one step.
pub struct StoredIndex {
    /// Its name in manifests.
    pub name: String,
    /// The parts to open, each with at least one table; none if it is rebuilt.
    pub restored: Vec<SpilledState>,
    /// The steps of its group that have indexes.
    group: Vec<StepId>,
    /// True if this worker has given it to the last checkpoint.
    is_stored: bool,
}

impl StoredIndex {
    /// True if an index of the group is on disk in this process.
    pub fn has_group_spilled(&self, local: &Local) -> bool {
        self.group
            .iter()
            .any(|id| local.workers.clone().any(|worker| local.metrics.counters(*id, worker).has_spilled()))
    }

    /// The entry for a checkpoint with these `tables`. One without tables removes the earlier entry.
    pub fn entry(
        &mut self,
        groups: Range<usize>,
        tables: Vec<SpilledTable<Arc<SsTable>>>,
    ) -> Option<SpilledState<Arc<SsTable>>> {
        let was_stored = std::mem::replace(&mut self.is_stored, !tables.is_empty());
        (was_stored || self.is_stored).then(|| SpilledState {
            step: self.name.clone(),
            groups,
            since: 0,
            due: None,
            tables,
        })
    }
}

impl Indexes {
    /// The indexes of the run that `local` belongs to.
    pub fn of(local: &Local) -> Self {
        let mut indexes = Indexes::default();
        let Some(checkpoints) = local.mode.checkpoints_to() else {
            return indexes;
        };
        let plan = local.plan.as_ref();
        let beginning = &checkpoints.beginning;
        let mut groups = find_groups(plan);
        groups.retain(|group| group.len() > 1 && group.iter().all(|id| can_be_stored(plan, *id)));
        if groups.is_empty() {
            return indexes;
        }
        let lineages =
            Vec::from_iter(plan.traces().iter().map(|trace| format!("{} {:?}", trace.rows(), trace.columns)));
        for group in groups {
            let mut hasher = blake3::Hasher::new();
            hasher.update(format!("{} {FORMAT}", env!("CARGO_PKG_VERSION")).as_bytes());
            for id in &group {
                hasher
                    .update(lineages[*id].as_bytes())
                    .update(describe_layout(plan, *id, &group, beginning).as_bytes());
            }
            let has_own_index = |id: &StepId| has_index(&plan.steps[*id]) && plan.fused_into(*id).is_none();
            let indexed = Vec::from_iter(group.iter().copied().filter(has_own_index));
            let mut found = Vec::new();
            for id in &indexed {
                // each index of the group gets another digest
                let digest = hasher.update(b"next").finalize().to_hex();
                let name = format!("{} (index {})", plan.steps[*id].name, &digest[..16]);
                let parts =
                    beginning.backfill.indexes.iter().filter(|part| part.step == name && !part.tables.is_empty());
                let restored = parts.cloned().collect();
                found.push(StoredIndex { name, restored, group: indexed.clone(), is_stored: false });
            }
            let is_whole =
                |index: &StoredIndex| index.restored.iter().map(|part| part.groups.len()).sum::<usize>() == KEY_GROUPS;
            if !found.is_empty()
                && found.iter().all(is_whole)
                && group.iter().all(|id| needs_no_replay(plan, *id, beginning))
            {
                indexes.unreplayed.extend(group.into_iter().filter(|id| is_input(&plan.steps[*id])));
            } else {
                found.iter_mut().for_each(|index| index.restored.clear());
            }
            indexes.stored.extend(indexed.into_iter().zip(found));
        }
        indexes
    }
}

/// True if the state of `step` is an index.
pub fn has_index(step: &Step) -> bool {
    step.action.over_collections() || matches!(step.action, Action::View(_))
}

fn is_input(step: &Step) -> bool {
    matches!(step.action, Action::CollectionInput(_))
}

/// Divides the steps into the groups that are connected by edges with replayed rows. Each group is sorted.
fn find_groups(plan: &Plan) -> Vec<Vec<StepId>> {
    let mut groups: Vec<Vec<StepId>> = Vec::new();
    for (id, step) in plan.steps.iter().enumerate() {
        let mut own = vec![id];
        for (_, input) in step.inputs.iter().enumerate().filter(|(port, _)| plan.gets_replay(id, *port)) {
            own.extend(groups.extract_if(.., |group| group.contains(&input.from)).flatten());
        }
        own.sort_unstable();
        groups.push(own);
    }
    groups
}

/// False if step `id` builds something from a replay that no snapshot has, such as an arrangement.
fn can_be_stored(plan: &Plan, id: StepId) -> bool {
    let step = &plan.steps[id];
    match &step.action {
        Action::CollectionInput(_) | Action::View(_) => true,
        _ if step.forgets() || !plan.is_recomputed(id) => false,
        Action::Transform(_) | Action::Union => true,
        Action::Join(_) => matches!(plan.join_algorithm(step), Some(JoinAlgorithm::Append | JoinAlgorithm::Updating)),
        Action::Reduce(spec) => !matches!(plan.reduce_algorithm(id, spec), ReduceAlgorithm::Differential),
        _ => false,
    }
}

/// All besides its lineage that decides what step `id` of `group` holds, and in which form.
fn describe_layout(plan: &Plan, id: StepId, group: &[StepId], beginning: &Beginning) -> String {
    let step = &plan.steps[id];
    let own = match &step.action {
        Action::CollectionInput(spec) => format!("{spec:?} {}", beginning.state_name(&step.name)),
        Action::Join(spec) => {
            let columns = plan.join_chain(id).map(|chain| chain.columns);
            format!("{:?} {:?} {:?} {columns:?}", plan.join_algorithm(step), spec.kind, spec.sides)
        }
        Action::Reduce(spec) => format!("{:?} {:?}", spec.keys, plan.bounded_ranks(id, spec)),
        _ => String::new(),
    };
    let inputs = Vec::from_iter(step.inputs.iter().map(|input| (group.binary_search(&input.from).ok(), &input.route)));
    let types = Vec::from_iter(step.schema.fields().iter().map(|field| (field.data_type(), field.is_nullable())));
    let leaves_out_rows = plan.source_of_failing_rows(id).is_some();
    format!("{own} {inputs:?} {types:?} {:?} {:?} {leaves_out_rows}", step.emit, step.rules)
}

/// True if step `id` continues with the rows that it had at the checkpoint, and nothing outside its group needs them again.
fn needs_no_replay(plan: &Plan, id: StepId, beginning: &Beginning) -> bool {
    let step = &plan.steps[id];
    let backfill = &beginning.backfill;
    let reads_it = |taker: &StepId| plan.steps[*taker].inputs.iter().any(|input| input.from == id);
    let fills_key_log = |(sink, record): (&StepId, &KeyRecord)| {
        matches!(record, KeyRecord::Log(role) if role.is_new)
            && upstream(&plan.steps, *sink, |step| &step.inputs).any(|before| before == id)
    };
    if backfill.emits(id)
        || backfill.key_records.iter().any(fills_key_log)
        || backfill.takers.iter().chain(&backfill.repeated).any(reads_it)
        || backfill.kept_by.values().any(|kept| *kept == id)
    {
        return false;
    }
    if !is_input(step) {
        return true;
    }
    // an input that cannot continue with a projection has to read its rows in order to store them
    beginning.state_of(&step.name).is_some_and(|state| {
        !beginning.migrations.contains_key(&step.name)
            && (state.projection.is_none() || choose_projection(plan, id, beginning).is_some())
    })
}
