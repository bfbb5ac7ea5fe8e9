//! Prepares the newest checkpoint for a definition that has run before, and whose successors are to leave no trace (ADR 75).
//!
//! ```text
//!  savepoint                     last published checkpoint     newest checkpoint
//!      ├─ rewound states catch up ───────────┼─────────────────────────┤  all other states go on from here
//!                                            └─ refused rows, anew ────┘
//! ```
//! A *rewound* state is restored from the savepoint before the change, and gets the input since then before the first epoch. To the
//! [decision](super::Decision) it looks like a state that is up to date, so everything that follows from it is backfilled as after any edit.

use super::catch_up::splits_between;
use super::derived::is_derived;
use super::history::History;
use super::inexact::ageing_steps;
use super::roles::{PastSplit, holds_rows, input_states, is_append_only};
use crate::changed_inputs::ChangedInput;
use crate::changed_sinks::{drop_outputs, first_unpublished, has_unpublished};
use crate::renamed_sources::rename_sources;
use highwater_checkpoint::decide::{Match, match_states};
use highwater_checkpoint::manifest::{Manifest, StepState, StoredLineage};
use highwater_connector::Context;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_plan::copies::source_of;
use highwater_plan::{Action, Lineage, Plan, SinkStep, StepId, is_volatile, upstream};
use std::collections::{BTreeMap, BTreeSet};

/// The splits with which the sources of one step read their rows again.
pub(super) type Rereads = BTreeMap<StepId, Vec<PastSplit>>;

/// What an undo has found, and the means by which it can correct each step.
pub(crate) struct Undo {
    /// The newest checkpoint, with the rewound states in it.
    pub checkpoint: Manifest,
    /// The savepoint at which the definition ran last, with its name.
    pub(super) savepoint: Option<(String, Manifest)>,
    /// The savepoints that the changes since then have left, the oldest first.
    pub(super) later: Vec<(String, Manifest)>,
    /// The database tables that a later definition has redirected. Their new snapshots correct all that follows from their rows.
    pub(super) snapshots: BTreeSet<String>,
    /// The states and sinks that hold, or lack, rows because of a later definition.
    pub(super) affected: BTreeSet<StepId>,
    /// The affected steps whose results depend on the clock, so that the same input would not give them again.
    pub(super) unrepeatable: BTreeSet<StepId>,
    /// For each rewound step, the name of its state in the savepoint.
    pub(super) rewound: BTreeMap<StepId, String>,
    /// The rewound steps, and the sinks that can get their rows since the savepoint.
    pub(super) since_savepoint: BTreeMap<StepId, Rereads>,
    /// The affected sinks with unpublished records.
    pub(super) unpublished: BTreeMap<StepId, UnpublishedRows>,
    /// The checkpoints that `unpublished` names.
    pub(super) published: BTreeMap<Epoch, Manifest>,
}

/// How far the target of a sink is behind the newest checkpoint.
pub(super) struct UnpublishedRows {
    /// For each worker with unpublished records, the checkpoint before the first of them. None if one of these is no longer kept.
    pub since: Option<BTreeMap<usize, Epoch>>,
    /// The input from which an append-only sink can get these rows again, and the checkpoint at which it begins.
    pub input: Option<(Epoch, Rereads)>,
}

impl Undo {
    /// The undo of all that has happened to the steps of `plan` up to the checkpoint `newest`. The `excluded` sources do not catch up.
    pub(crate) fn new(
        newest: &Manifest,
        plan: &Plan,
        history: &History,
        excluded: &BTreeSet<StepId>,
        context: &Context,
    ) -> Result<Undo> {
        let lineages = plan.lineages(|step| step.name.clone());
        let mut earlier = history.savepoints()?;
        // Without descriptors, a savepoint does not show which of several similar definitions it is of.
        earlier.retain(|(_, saved)| saved.epoch < newest.epoch && saved.has_descriptors);
        earlier.iter_mut().for_each(|(_, saved)| _ = rename_sources(saved, plan));
        let chosen = choose_savepoint(&earlier, plan, &lineages, context)?;
        let later = earlier.split_off(chosen.map_or(0, |index| index + 1));
        let savepoint = earlier.pop();
        let saved = savepoint.as_ref().map(|(_, saved)| saved);
        let mut checkpoint = newest.clone();
        drop_records_of_added_sinks(&mut checkpoint, plan);
        let returned =
            saved.map_or(Ok(BTreeSet::new()), |saved| return_to_inputs(&mut checkpoint, saved, plan, context))?;
        let snapshots = return_to_tables(&mut checkpoint, plan, context)?;

        let mut finder = Finder {
            plan,
            context,
            lineages,
            matches: by_step(plan, match_states(&checkpoint, plan)?),
            saved,
            saved_matches: saved
                .map_or(Ok(Vec::new()), |saved| match_states(saved, plan))
                .map(|all| by_step(plan, all))?,
            ageing: ageing_steps(plan),
            excluded,
            known: BTreeMap::new(),
            undo: Undo {
                checkpoint,
                savepoint: None,
                later,
                snapshots,
                affected: BTreeSet::new(),
                unrepeatable: BTreeSet::new(),
                rewound: BTreeMap::new(),
                since_savepoint: BTreeMap::new(),
                unpublished: BTreeMap::new(),
                published: BTreeMap::new(),
            },
        };
        finder.close_gaps();
        finder.find_affected(&returned);
        finder.choose_rewound(history)?;
        finder.merge_rewound_states();
        let undo = finder.undo;
        Ok(Undo { savepoint, ..undo })
    }

    /// The later savepoints at which the target of sink `id` was written, the newest first, each with the sink's lineage there.
    pub(super) fn later_with_target<'u>(
        &'u self,
        plan: &'u Plan,
        id: StepId,
    ) -> impl Iterator<Item = (&'u String, &'u Manifest, &'u StoredLineage)> {
        let with_lineage = move |(name, saved): &'u (String, Manifest)| {
            Some((name, saved, saved.lineages.get(step_of_target(saved, plan, id)?)?))
        };
        self.later.iter().rev().filter_map(with_lineage)
    }
}

/// The step that wrote the target of sink `id` at the checkpoint `manifest`. A target without a name is known only by its step.
pub(super) fn step_of_target<'m>(manifest: &'m Manifest, plan: &Plan, id: StepId) -> Option<&'m String> {
    let Action::Sink(sink) = &plan.steps[id].action else { return None };
    let targets = &manifest.targets.present;
    let own = targets.get_key_value(&plan.steps[id].name).filter(|(_, target)| sink.target.has_name(&target.name));
    let renamed = || targets.iter().find(|(_, target)| !target.name.is_empty() && target.is_written_by(sink));
    own.or_else(renamed).map(|(step, _)| step)
}

/// The index of the last of the `savepoints` whose views and sinks have the queries of `plan`.
fn choose_savepoint(
    savepoints: &[(String, Manifest)],
    plan: &Plan,
    lineages: &BTreeMap<StepId, Lineage>,
    context: &Context,
) -> Result<Option<usize>> {
    // The copies of a mirror follow its migrations, which are no change of the definition.
    let is_copy = |id: &StepId| matches!(&plan.steps[*id].action, Action::Sink(sink) if plan.is_of_mirror(&sink.table));
    for (index, (_, saved)) in savepoints.iter().enumerate().rev() {
        let has_query = |id: StepId| {
            saved.lineages.get(&plan.steps[id].name).is_some_and(|stored| stored.is_of_query(&lineages[&id].rows))
        };
        if plan.outputs().filter(|id| !is_copy(id)).all(has_query)
            && ChangedInput::find_all(saved, plan, context)?.is_empty()
        {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

/// Removes the unpublished records for the targets that only later definitions write. A sink that they have redirected keeps its name.
fn drop_records_of_added_sinks(checkpoint: &mut Manifest, plan: &Plan) {
    let names: BTreeSet<&String> = plan.sinks().map(|(id, _)| &plan.steps[id].name).collect();
    let added =
        checkpoint.targets.present.iter().filter(|(step, target)| target.is_left_by(plan) && !names.contains(step));
    drop_outputs(checkpoint, &added.map(|(step, _)| step.clone()).collect());
}

/// Gives `checkpoint` the `saved` positions of the tables that a later definition has removed or redirected. Returns their sources.
fn return_to_inputs(
    checkpoint: &mut Manifest,
    saved: &Manifest,
    plan: &Plan,
    context: &Context,
) -> Result<BTreeSet<StepId>> {
    let changed = ChangedInput::find_all(checkpoint, plan, context)?;
    let mut returned = BTreeSet::new();
    // The log of a database is released with its table, which therefore takes a new snapshot.
    for (id, step) in plan.sources().filter(|(_, step)| step.source.log().is_none()) {
        let Some(positions) = saved.sources.iter().find(|saved| saved.table == step.table) else { continue };
        let is_read = checkpoint.sources.iter().any(|saved| saved.table == step.table);
        if !is_read || changed.iter().any(|changed| changed.table == step.table) {
            checkpoint.sources.retain(|saved| saved.table != step.table);
            checkpoint.sources.push(positions.clone());
            returned.insert(id);
        }
    }
    Ok(returned)
}

/// Lets `checkpoint` name the database tables of `plan` in place of those that a later definition has read, if a snapshot can replace
/// their rows. Returns these tables.
fn return_to_tables(checkpoint: &mut Manifest, plan: &Plan, context: &Context) -> Result<BTreeSet<String>> {
    let changed = ChangedInput::find_all(checkpoint, plan, context)?;
    let replaceable = (0..plan.steps.len()).filter_map(|id| source_of(plan, id).filter(|_| is_derived(plan, id)));
    let mut tables = BTreeSet::new();
    for step in replaceable.filter(|step| changed.iter().any(|changed| changed.table == step.table)) {
        let saved = checkpoint.sources.iter_mut().filter(|saved| saved.table == step.table);
        saved.for_each(|saved| saved.input = step.source.input());
        tables.insert(step.table.clone());
    }
    Ok(tables)
}

/// The `matches` of the steps that restore a state.
fn by_step(plan: &Plan, matches: Vec<Match>) -> BTreeMap<StepId, Match> {
    let ids: BTreeMap<&String, StepId> = plan.steps.iter().map(|step| &step.name).zip(0..).collect();
    let kept = matches.into_iter().filter(|matched| matched.takes.is_some());
    kept.filter_map(|matched| Some((*ids.get(&matched.step)?, matched))).collect()
}

fn has_same_results(matched: &Match) -> bool {
    !matched.differences.is_other_query() && matched.differences.added.is_empty()
}

struct Finder<'a> {
    plan: &'a Plan,
    context: &'a Context,
    lineages: BTreeMap<StepId, Lineage>,
    /// The states that the steps would restore from the newest checkpoint, and from the savepoint.
    matches: BTreeMap<StepId, Match>,
    saved: Option<&'a Manifest>,
    saved_matches: BTreeMap<StepId, Match>,
    ageing: BTreeSet<StepId>,
    excluded: &'a BTreeSet<StepId>,
    /// The answers of the sources, by the checkpoints from which they were asked to read.
    known: BTreeMap<(StepId, Epoch), Option<Vec<PastSplit>>>,
    undo: Undo,
}

impl Finder<'_> {
    fn upstream(&self, id: StepId) -> impl Iterator<Item = StepId> {
        upstream(&self.plan.steps, id, |step| &step.inputs)
    }

    /// The name of step `id` in the lineages of a checkpoint in which the steps have these `matches`.
    fn name_in<'n>(&'n self, matches: &'n BTreeMap<StepId, Match>, id: StepId) -> Option<&'n String> {
        let step = &self.plan.steps[id];
        if matches!(step.action, Action::Sink(_)) { Some(&step.name) } else { matches.get(&id)?.takes.as_ref() }
    }

    fn saved_lineage(&self, id: StepId) -> Option<&StoredLineage> {
        self.saved?.lineages.get(self.name_in(&self.saved_matches, id)?)
    }

    /// The state of step `id` in the savepoint, if it can be restored on its own.
    fn saved_state(&self, id: StepId) -> Option<&StepState> {
        let name = self.saved_matches.get(&id).filter(|matched| has_same_results(matched))?.takes.as_ref()?;
        let state = self.saved_lineage(id).and(self.saved?.steps.iter().find(|state| state.name == *name))?;
        // A program's own operator may have no snapshot, which the next checkpoint would need.
        (state.projection.is_none() && !matches!(self.plan.steps[id].action, Action::Custom(_))).then_some(state)
    }

    /// Clears the marks that another input has left on the steps which a new snapshot corrects.
    fn close_gaps(&mut self) {
        let plan = self.plan;
        let is_replaced = |source: StepId| matches!(&plan.steps[source].action, Action::Source(step) if self.undo.snapshots.contains(&step.table));
        let reads_replaced = |id: &StepId| plan.sources_of(*id).into_iter().any(is_replaced);
        let follows_rows = |id: StepId| match &plan.steps[id].action {
            Action::Sink(sink) => sink.replaces_by_key(),
            _ => !holds_rows(&plan.steps[id]) || is_derived(plan, id),
        };
        let corrected = (0..plan.steps.len()).filter(reads_replaced).filter(|id| {
            let had_gap = self
                .saved_lineage(*id)
                .or(self.saved.and_then(|saved| saved.lineages.get(&plan.steps[*id].name)))
                .is_none_or(|saved| saved.has_gap);
            !had_gap && self.upstream(*id).filter(reads_replaced).all(follows_rows)
        });
        let names =
            Vec::from_iter(corrected.map(|id| self.name_in(&self.matches, id).unwrap_or(&plan.steps[id].name).clone()));
        for name in names {
            self.undo.checkpoint.lineages.entry(name).and_modify(|stored| stored.has_gap = false);
        }
    }

    /// Finds the affected steps. They include all that read the `returned` sources, although their lineages may not show it.
    fn find_affected(&mut self, returned: &BTreeSet<StepId>) {
        let plan = self.plan;
        for (id, step) in plan.steps.iter().enumerate() {
            let name = self.name_in(&self.matches, id).cloned().unwrap_or_default();
            let stored = self.undo.checkpoint.lineages.get(&name);
            let has_same_query = match &step.action {
                Action::Sink(sink) if plan.is_of_mirror(&sink.table) => continue,
                Action::Sink(_) if step_of_target(&self.undo.checkpoint, plan, id).is_none() => false,
                Action::Sink(_) => stored.is_some_and(|stored| stored.is_of_query(&self.lineages[&id].rows)),
                // The columns of a table are filled in like those that any edit adds.
                _ if source_of(plan, id).is_some() => self.matches.get(&id).is_some_and(|it| !it.differences.rows),
                _ if holds_rows(step) => self.matches.get(&id).is_some_and(has_same_results),
                _ => continue,
            };
            let is_spoilt = stored.is_some_and(|stored| !stored.is_exact())
                && self.saved_lineage(id).is_some_and(StoredLineage::is_exact);
            let sources = plan.sources_of(id);
            let reads_returned = sources.iter().any(|source| returned.contains(source));
            if has_same_query && !is_spoilt && !reads_returned {
                continue;
            }

            self.undo.affected.insert(id);
            let reads_clock =
                plan.sources().any(|(source, step)| sources.contains(&source) && step.by_processing_time());
            if reads_clock && self.upstream(id).any(|before| self.ageing.contains(&before)) {
                self.undo.unrepeatable.insert(id);
            }
            let stored = self.undo.checkpoint.lineages.get_mut(&name);
            if let Some(stored) = stored.filter(|stored| reads_returned && !stored.rows.is_empty()) {
                stored.latest_query = std::mem::take(&mut stored.rows);
                stored.keys.clear();
                stored.has_gap = false;
            }
        }
    }

    /// Rewinds the affected states that do not follow from other states, and those from which an affected sink needs rows.
    fn choose_rewound(&mut self, history: &History) -> Result<()> {
        let plan = self.plan;
        let lacks_columns = |(id, matched): (&StepId, &Match)| (!has_same_results(matched)).then_some(*id);
        let candidates = BTreeSet::from_iter(self.matches.iter().filter_map(lacks_columns));
        for id in &candidates | &self.undo.affected {
            match &plan.steps[id].action {
                Action::Sink(sink) => self.consider_sink(id, sink, history)?,
                _ if !is_derived(plan, id) => _ = self.rewind(id)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn consider_sink(&mut self, id: StepId, sink: &SinkStep, history: &History) -> Result<()> {
        let plan = self.plan;
        let name = &plan.steps[id].name;
        let is_written = step_of_target(&self.undo.checkpoint, plan, id).is_some();
        let is_append_only = is_append_only(plan, id, sink);
        let lacks_rows = if is_append_only { !is_written } else { sink.replaces_by_key() && !is_derived(plan, id) };
        let mut unpublished = first_unpublished(&self.undo.checkpoint, name);
        unpublished.retain(|_, _| is_written && has_unpublished(&self.undo.checkpoint, name));
        let was_published = |saved: &Manifest| unpublished.values().all(|first| *first > saved.epoch);
        if lacks_rows
            && self.saved.is_some_and(|saved| step_of_target(saved, plan, id).is_some() && was_published(saved))
        {
            self.rewind(id)?;
        }
        if unpublished.is_empty() {
            return Ok(());
        }

        // During an outage, the checkpoint before the first unpublished one may have expired. The savepoint is as good if nothing was published since.
        let progress = self.undo.checkpoint.sinks.iter().filter(|progress| progress.step == *name);
        let marker = progress.flat_map(|progress| progress.shards.iter().flatten().copied()).max();
        let untouched_since = self.saved.filter(|saved| {
            step_of_target(saved, plan, id).is_some() && was_published(saved) && marker <= Some(saved.epoch)
        });

        let mut since = Some(BTreeMap::new());
        for (shard, first) in unpublished {
            let mut published = history.before(first)?.or_else(|| untouched_since.cloned());
            // A slow target is further behind than the log reaches. Appended rows need only the positions of that time, and no state.
            if published.is_none() && is_append_only {
                published = history.before_records(&self.undo.checkpoint, name, shard, first)?;
            }
            let Some(mut published) = published else {
                since = None;
                break;
            };
            rename_sources(&mut published, plan);
            since.iter_mut().for_each(|since| _ = since.insert(shard, published.epoch));
            self.undo.published.insert(published.epoch, published);
        }
        let earliest = since.iter().flat_map(BTreeMap::values).min().copied().filter(|_| is_append_only);
        let input = earliest.map_or(Ok(None), |earliest| self.input_after(id, earliest))?;
        self.undo.unpublished.insert(id, UnpublishedRows { since, input });
        Ok(())
    }

    /// The input from which sink `id` can get its rows after the checkpoint `published` again, and the checkpoint at which it begins.
    fn input_after(&mut self, id: StepId, published: Epoch) -> Result<Option<(Epoch, Rereads)>> {
        if input_states(self.plan, id).next().is_none() {
            let from = self.undo.published[&published].clone();
            return Ok(self.rereads(id, &from)?.map(|rereads| (published, rereads)));
        }
        let Some(saved) = self.saved.filter(|saved| saved.epoch <= published) else { return Ok(None) };
        Ok(self.rewind(id)?.then(|| (saved.epoch, self.undo.since_savepoint[&id].clone())))
    }

    /// Lets step `id` catch up from the savepoint, together with all states upstream of it. Returns false if one of them cannot.
    fn rewind(&mut self, id: StepId) -> Result<bool> {
        let states = Vec::from_iter(self.upstream(id).filter(|before| holds_rows(&self.plan.steps[*before])));
        let name_of =
            |state: &StepId| Some((*state, self.saved_state(*state).filter(|_| self.may_rewind(*state))?.name.clone()));
        let names: Option<Vec<(StepId, String)>> = states.iter().map(name_of).collect();
        let Some((saved, names)) = self.saved.zip(names) else { return Ok(false) };
        let Some(rereads) = self.rereads(id, saved)? else { return Ok(false) };

        for (state, name) in names {
            let own = self.plan.sources_of(state).into_iter().map(|source| (source, rereads[&source].clone()));
            self.undo.since_savepoint.insert(state, own.collect());
            self.undo.rewound.insert(state, name);
        }
        self.undo.since_savepoint.insert(id, rereads);
        Ok(true)
    }

    /// False for a state that both definitions share, if it might arrive at other rows than the ones that its sinks have got.
    fn may_rewind(&self, id: StepId) -> bool {
        let may_differ = |before: StepId| match &self.plan.steps[before].action {
            Action::Source(source) => source.by_processing_time(),
            Action::Transform(stages) => stages.iter().any(is_volatile),
            Action::Lookup(_) | Action::ProcessingTime => true,
            _ => false,
        };
        self.undo.affected.contains(&id) || !self.upstream(id).any(may_differ)
    }

    /// The splits with which all sources of step `id` read their rows after the checkpoint `from` again.
    fn rereads(&mut self, id: StepId, from: &Manifest) -> Result<Option<Rereads>> {
        let plan = self.plan;
        // These rows tell what has happened to a run, not what its input was.
        let is_of_run =
            |before: StepId| matches!(plan.steps[before].action, Action::DeadLetters | Action::LateRows { .. });
        if self.undo.unrepeatable.contains(&id) || self.upstream(id).any(is_of_run) {
            return Ok(None);
        }
        let read = plan.sources_of(id);
        let mut rereads = Rereads::new();
        for (source, step) in plan.sources().filter(|(source, _)| read.contains(source)) {
            let key = (source, from.epoch);
            if !self.known.contains_key(&key) && !self.excluded.contains(&source) {
                let splits = splits_between(step, from, &self.undo.checkpoint, self.context)?;
                self.known.insert(key, splits);
            }
            let Some(splits) = self.known.get(&key).cloned().flatten() else { return Ok(None) };
            rereads.insert(source, splits);
        }
        Ok(Some(rereads))
    }

    /// Enters the rewound states into the checkpoint. A shared one keeps its name, by which other steps know it. An affected one gets a
    /// new name, because the keys of a sink may still be read from the state that it replaces.
    fn merge_rewound_states(&mut self) {
        let mut names: BTreeMap<StepId, String> = BTreeMap::new();
        for id in Vec::from_iter(self.undo.rewound.keys().copied()) {
            let step = &self.plan.steps[id].name;
            let shared =
                self.matches.get(&id).filter(|matched| has_same_results(matched) && !self.undo.affected.contains(&id));
            let shared = shared.and_then(|matched| matched.takes.clone());
            let name = shared.clone().unwrap_or_else(|| unused_name(&self.undo.checkpoint, step));
            let Some((state, lineage)) = self.saved_state(id).cloned().zip(self.saved_lineage(id).cloned()) else {
                continue;
            };

            let checkpoint = &mut self.undo.checkpoint;
            checkpoint.steps.retain(|state| state.name != name);
            checkpoint.steps.iter_mut().for_each(|state| _ = state.successor.take_if(|successor| successor == step));
            checkpoint.steps.push(StepState { name: name.clone(), successor: Some(step.clone()), ..state });
            if shared.is_none() {
                let input_states = input_states(self.plan, id).map(|before| names[&before].clone()).collect();
                checkpoint.lineages.insert(name.clone(), StoredLineage { input_states, ..lineage });
            }
            // The states of the same plan are paired with its steps by their order, which no longer holds.
            checkpoint.fingerprint.clear();
            names.insert(id, name);
        }
    }
}

/// A name for the state of `step` that `checkpoint` does not have. Its objects contain dropped states until they are folded.
fn unused_name(checkpoint: &Manifest, step: &str) -> String {
    let sections = checkpoint.state_objects().flat_map(|object| &object.sections).map(|section| &section.step);
    let taken: BTreeSet<&String> = sections.chain(checkpoint.steps.iter().map(|state| &state.name)).collect();
    let mut names = (2..).map(|number| format!("{step} #{number}"));
    names.find(|name| !taken.contains(name)).expect("there are fewer states than numbers")
}
