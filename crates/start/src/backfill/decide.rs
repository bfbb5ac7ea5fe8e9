//! Decides which steps of a changed plan are backfilled, which keep rows of the former query, and which sinks are corrected.
//!
//! ```text
//! find the edits ─ choose what to recompute ─ decide for each step, in the plan's order ─ refuse mixed results ─ find what is lost
//! ```

mod causes;
mod columns;
mod edits;
mod going_back;
mod idle_sinks;
mod input_states;
mod key_records;
mod losses;
mod mixed_results;
mod open_windows;
mod past_marks;
mod recompute;
pub(crate) mod refills;
mod repeatable;
mod sinks;
mod snapshots;
mod upgrades;

pub(crate) use going_back::GoingBack;

use super::decision::Decision;
use super::dropped_tables::DroppedTable;
use super::inexact::find_inexact;
use super::kept_inputs::kept_inputs;
use super::resyncs::{Refills, Resyncs, adjust_matches};
use super::roles::{KnownKeys, back_to_state, holds_rows, is_append_only};
use super::supply::{BackfillOptions, Suppliers, Supplies, Supply, has_results_in_state};
use super::verdict::{Caveat, Edit, Fill, OldRows, Past, Reason, Recomputable, Refusal, Remedy};
use crate::captions::describe_steps;
use crate::changed_sinks::{SinkChange, SinkChanges};
use crate::comparison::Comparison;
use going_back::Need;
use highwater_checkpoint::decide::{Match, Verdict};
use highwater_checkpoint::manifest::{Manifest, StoredLineage};
use highwater_connector::Context;
use highwater_connector::schema_change::Resync;
use highwater_core::error::{Error, Result};
use highwater_plan::{Action, Emit, Lineage, Plan, StepId, upstream};
use std::collections::{BTreeMap, BTreeSet};

/// The cause of a plan's differences from its checkpoint. It decides what happens to results that cannot be derived from state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Change {
    /// A user's edit. Its results are computed again, or else it is refused.
    #[default]
    Edit,
    /// A new release. Results are computed again if that is exact and needs nothing of the user's systems, or else marked as outdated.
    Upgrade,
    /// An edit or a new release, which the checkpoint does not tell apart. Results are computed again, or else marked as outdated.
    EditOrUpgrade,
    /// The definition is the same, and follows its tables. Results are marked as outdated, since nobody has asked for the cost of more.
    Unedited,
}

/// The rows that a start is to write besides those that an edit needs.
#[derive(Default)]
pub(crate) struct Requests<'a> {
    pub change: Change,
    pub refills: Refills,
    /// True if the keyed sinks whose rows are all in state get them once more.
    pub shows_keyed_sinks: bool,
    pub going_back: GoingBack<'a>,
    pub restores_savepoint: bool,
}

impl Decision {
    /// The decision alone, for a `manifest` that has been [translated](highwater_checkpoint::legacy::translate) for `plan`.
    /// [`prepare`](crate::prepare()) gives the whole start.
    ///
    /// # Errors
    /// Those of [`Comparison::new`], and of a source that is asked whether it still has its rows.
    pub fn new(manifest: &Manifest, plan: &Plan, options: BackfillOptions, context: &Context) -> Result<Decision> {
        Decision::make(manifest, plan, options, context, &Resyncs::new(), &Requests::default())
    }

    /// As [`Decision::new`], with the `resyncs` of mirrored tables and further `requests`.
    pub(crate) fn make(
        manifest: &Manifest,
        plan: &Plan,
        options: BackfillOptions,
        context: &Context,
        resyncs: &Resyncs,
        requests: &Requests,
    ) -> Result<Decision> {
        let mut comparison = Comparison::new(manifest, plan, context)?;
        let resyncs = adjust_matches(plan, &mut comparison.matches, resyncs);
        let mut manifest = manifest.clone();
        comparison.drop_former_inputs(&mut manifest);
        let captions = describe_steps(plan);
        // whether a table can keep its state shows only when the backfills are known; each round takes at least one state away
        loop {
            let mut decider = Decider::new(&manifest, plan, &comparison, &captions, &resyncs, options, context);
            decider.refills = requests.refills.clone();
            decider.change = requests.change;
            decider.going_back = requests.going_back;
            decider.decide(requests.shows_keyed_sinks)?;
            if requests.restores_savepoint {
                decider.note_savepoint();
            }
            let mut unfit = decider.tables_with_placeholders();
            unfit.extend(decider.states_with_stale_readers());
            if unfit.is_empty() {
                let mut decision = decider.finish(&comparison);
                decision.comparison = comparison;
                return Ok(decision);
            }
            take_states_away(&mut comparison.matches, plan, unfit);
        }
    }
}

fn take_states_away(matches: &mut [Match], plan: &Plan, steps: impl IntoIterator<Item = StepId>) {
    let names: BTreeSet<&String> = steps.into_iter().map(|id| &plan.steps[id].name).collect();
    for matched in matches.iter_mut().filter(|matched| matched.takes.is_some() && names.contains(&matched.step)) {
        matched.takes = None;
        matched.migration = None;
        matched.verdict = Verdict::Changed;
    }
}

/// The lineages of `plan`, if its steps restore the `states` of these names.
fn lineages_with(plan: &Plan, states: &BTreeMap<StepId, String>) -> BTreeMap<StepId, Lineage> {
    let state_of = |name: &str| states.iter().find(|(id, _)| plan.steps[**id].name == name).map(|(_, state)| state);
    plan.lineages(|step| state_of(&step.name).cloned().unwrap_or_default())
}

/// The names under which the checkpoint may have the sinks and views of `plan`.
fn stored_output_names(plan: &Plan, sinks: &SinkChanges) -> BTreeMap<StepId, String> {
    let mut names: BTreeMap<StepId, String> = plan.outputs().map(|id| (id, plan.steps[id].name.clone())).collect();
    for (id, sink) in plan.sinks() {
        match sinks.of(id) {
            SinkChange::Same | SinkChange::Readdressed | SinkChange::Moved(_) => {}
            // a table with a key takes no harm from being filled again, and may have been emptied for that
            SinkChange::Renamed(former) if !sink.replaces_by_key() => _ = names.insert(id, former.clone()),
            SinkChange::Renamed(_) | SinkChange::Returned | SinkChange::New => _ = names.remove(&id),
        }
    }
    names
}

/// Decides step by step, in the order of the plan.
struct Decider<'a> {
    plan: &'a Plan,
    /// The name of each step in messages.
    captions: &'a [String],
    options: BackfillOptions,
    change: Change,
    refills: Refills,
    /// True if the user allows dropping state or results, or the plan drops some.
    drops_state: bool,
    suppliers: Suppliers<'a>,
    /// The match of each restored step.
    matches: BTreeMap<StepId, &'a Match>,
    /// For each restored step: the name of its state in the checkpoint.
    states: BTreeMap<StepId, String>,
    /// The lineages of the plan's steps.
    lineages: BTreeMap<StepId, Lineage>,
    sink_changes: &'a SinkChanges,
    /// The steps that read a table which names another input than before.
    with_other_input: BTreeSet<StepId>,
    /// The names of the sinks and views in the checkpoint.
    stored_names: BTreeMap<StepId, String>,
    /// The lineages in the checkpoint of the steps that are not new.
    stored: BTreeMap<StepId, StoredLineage>,
    /// The restored steps and the sinks whose queries have changed since the checkpoint, each with the difference.
    edited: BTreeMap<StepId, Edit>,
    /// The steps that need no `--recompute`.
    recomputed_by_default: BTreeSet<StepId>,
    /// The steps that cannot get the rows of a fresh run, each with the reason.
    reasons: BTreeMap<StepId, Reason>,
    /// The unchanged steps over open windows that are computed again, because later steps need their closed windows.
    reopened: BTreeSet<StepId>,
    /// The steps that replay the rows which they have emitted, only with wider or further columns.
    with_same_rows: BTreeSet<StepId>,
    /// The steps that get some past.
    filled: BTreeSet<StepId>,
    /// The steps whose state gets the columns that it lacks.
    completed: BTreeSet<StepId>,
    going_back: GoingBack<'a>,
    /// The steps that take the rows since an earlier checkpoint.
    needs: BTreeMap<StepId, Need<'a>>,
    /// Those checkpoints, the oldest first.
    stops: Vec<&'a Manifest>,
    decision: Decision,
}

impl<'a> Decider<'a> {
    fn new(
        manifest: &'a Manifest,
        plan: &'a Plan,
        comparison: &'a Comparison,
        captions: &'a [String],
        resyncs: &'a Resyncs,
        options: BackfillOptions,
        context: &'a Context,
    ) -> Self {
        let id_of = |name: &str| plan.steps.iter().position(|step| step.name == name);
        let kept = comparison.matches.iter().filter(|matched| matched.takes.is_some());
        let matches: BTreeMap<StepId, &Match> =
            kept.filter_map(|matched| Some((id_of(&matched.step)?, matched))).collect();
        let states: BTreeMap<StepId, String> =
            matches.iter().filter_map(|(id, matched)| Some((*id, matched.takes.clone()?))).collect();
        let stored_names = stored_output_names(plan, &comparison.sinks);
        let names = stored_names.iter().chain(&states);
        let stored = names.filter_map(|(id, name)| Some((*id, manifest.lineages.get(name)?.clone()))).collect();
        let dropped_tables = DroppedTable::find_all(manifest, plan, &states, resyncs);
        let is_dropped = |matched: &Match| matches!(matched.verdict, Verdict::Dropped | Verdict::Changed);
        Decider {
            plan,
            captions,
            options,
            change: Change::default(),
            refills: Refills::default(),
            drops_state: options.drop_state || options.from_now || comparison.matches.iter().any(is_dropped),
            suppliers: Suppliers {
                dropped_tables,
                with_other_input: comparison.tables_with_other_input().cloned().collect(),
                ..Suppliers::new(plan, captions, manifest, resyncs, options, context)
            },
            matches,
            lineages: lineages_with(plan, &states),
            sink_changes: &comparison.sinks,
            with_other_input: (0..plan.steps.len()).filter(|id| comparison.reads_other_input(plan, *id)).collect(),
            states,
            stored_names,
            stored,
            edited: BTreeMap::new(),
            recomputed_by_default: BTreeSet::new(),
            reasons: BTreeMap::new(),
            reopened: BTreeSet::new(),
            with_same_rows: BTreeSet::new(),
            filled: BTreeSet::new(),
            completed: BTreeSet::new(),
            going_back: GoingBack::No,
            needs: BTreeMap::new(),
            stops: Vec::new(),
            decision: Decision::default(),
        }
    }

    fn decide(&mut self, shows_keyed_sinks: bool) -> Result<()> {
        let plan = self.plan;
        self.check_refills();
        self.find_lacking_columns();
        self.find_edits();
        let has_all_values = |id: &StepId| self.is_up_to_date(*id) && self.matches[id].differences.added.is_empty();
        let up_to_date = self.states.keys().copied().filter(has_all_values).collect();
        self.suppliers.kept_by = kept_inputs(plan, &self.lineages, &up_to_date);
        self.snapshot_widened_tables();
        let resynced = self.suppliers.resyncs.iter().filter(|(_, resync)| **resync != Resync::None);
        self.decision.snapshots.extend(resynced.map(|(table, _)| table.clone()));
        self.decision.snapshots.extend(self.undo().into_iter().flat_map(|undo| undo.snapshots.clone()));
        self.limit_rereads();
        self.choose_recomputed()?;
        self.choose_reopened();
        for (id, step) in plan.steps.iter().enumerate() {
            match &step.action {
                Action::Sink(sink) if plan.idle_sinks.contains(&sink.table) => self.keep_idle(id),
                Action::Sink(sink) => self.any_sink(id, sink)?,
                _ if holds_rows(step) => self.state(id)?,
                _ => {}
            }
        }
        self.refuse_skipped_changes();
        if self.suppliers.manifest.predates_lineages() {
            self.note_unknown_queries();
        }
        if shows_keyed_sinks {
            self.show_keyed_sinks()?;
        }
        self.note_completed_columns();
        self.finish_going_back();
        self.finish_sinks();
        self.mark_ends_of_past();
        self.refuse_intrusive_upgrade();
        self.refuse_mixed_results();
        Ok(())
    }

    fn finish(mut self, comparison: &Comparison) -> Decision {
        let mut losses = self.find_losses(&comparison.matches);
        losses.extend(self.find_losses_of_idle_sinks());
        let allows_losses = self.options.drop_state || (self.undoes_all_states() && comparison.loses_only_state());
        let (dropped, refusal) = comparison.describe_losses(losses, self.change == Change::Upgrade);
        let refusal =
            refusal.filter(|_| !allows_losses).map(|refusal| self.blame_migration(&dropped).unwrap_or(refusal));
        if !self.options.recompute && !self.options.from_now {
            self.decision.refusals.extend(comparison.refusals_of_other_inputs());
        }
        self.warn_readers_of_rewritten_changelogs();
        let Decider { plan, options, suppliers, stored, edited, mut decision, .. } = self;
        decision.recomputes_nothing = options.recompute && decision.pasts.is_empty();
        decision.edited = edited.keys().copied().collect();
        // reading the sources again would not give the rows of a former input either
        let has_gap = |id: &StepId| stored[id].has_gap || comparison.reads_other_input(plan, *id);
        let earlier_gaps = stored.keys().filter(|id| has_gap(id) && !suppliers.empty.contains(id));
        decision.backfill.with_gaps = earlier_gaps.chain(&decision.lossy).copied().collect();
        decision.matches.clone_from(&comparison.matches);
        take_states_away(&mut decision.matches, plan, suppliers.empty);
        let taken: BTreeSet<&String> = decision.matches.iter().filter_map(|matched| matched.takes.as_ref()).collect();
        let mut projections = suppliers.manifest.steps.iter().filter_map(|state| state.projection.as_ref());
        let needs_former = decision.backfill.reads_former_output()
            || !decision.backfill.converted.is_empty()
            || projections.any(|projection| !taken.contains(&projection.state));
        decision.backfill.former = needs_former.then(|| suppliers.manifest.clone());
        decision.backfill.indexes = suppliers.manifest.indexes().cloned().collect();
        decision.inexact =
            find_inexact(&decision.backfill.lineages(plan, |step| step.name.clone()), !edited.is_empty());
        decision.inexact.retain(|output| output.is_view || !plan.idle_sinks.contains(&output.name));
        decision.dropped = dropped;
        decision.refusal_of_losses = refusal;
        decision
    }

    /// Decides for step `id`, which holds rows.
    fn state(&mut self, id: StepId) -> Result<()> {
        if self.is_new(id) {
            return self.new_step(id);
        }
        let is_outdated = self.is_outdated(id);
        let follows_new_changelog = self.follows_new_changelog(id);
        let is_chosen = (is_outdated && self.recomputes(id)) || self.reopened.contains(&id);
        // it has the state of a query that is gone
        let serves_only_new = is_outdated && self.outputs_of(id).all(|output| self.is_new(output));
        let is_orphaned = self.drops_state
            && (self.follows_only_empty_states(id)
                || self.follows_replaced_state(id)
                || self.holds_abandoned_windows(id));
        if is_chosen || follows_new_changelog || serves_only_new || is_orphaned {
            let supplies = self.suppliers.of_inputs(id)?;
            // the rows of its other inputs may exist nowhere else
            let loses_other_rows = back_to_state(self.plan, id)
                .any(|before| supplies.by_step.get(&before).and_then(Supply::missing).is_some());
            match supplies.gone() {
                Some(gone) if is_outdated && self.options.recompute => {
                    self.reasons.insert(id, Reason::InputGone(gone.clone()));
                }
                Some(_) if !is_orphaned || (loses_other_rows && !self.options.from_now) => {}
                _ => {
                    self.fill(id, &supplies, Fill::Recompute);
                    return Ok(());
                }
            }
        }
        match self.gains_values(id).then(|| self.past_for_added_values(id)).transpose()? {
            Some(Ok(supplies)) => self.fill(id, &supplies, Fill::Backfill),
            _ if is_outdated || follows_new_changelog => self.keep_outdated(id, KnownKeys::default(), self.remedy(id)),
            Some(Err(reason)) => self.begin_added_values_now(id, reason),
            None => {}
        }
        Ok(())
    }

    /// True if the restored step `id` has a further aggregate or column. Those of a table are filled in otherwise.
    fn gains_values(&self, id: StepId) -> bool {
        self.matches.get(&id).is_some_and(|matched| !matched.differences.added.is_empty())
            && !matches!(self.plan.steps[id].action, Action::Upsert { .. })
    }

    /// Lets step `id` keep its state, although its further aggregates or columns get no past for `reason`.
    fn begin_added_values_now(&mut self, id: StepId, reason: Reason) {
        let differences = &self.matches[&id].differences;
        let added = differences.added.clone();
        let holds_results = matches!(self.plan.steps[id].action, Action::Aggregate(_) | Action::CollectionInput(_));
        if !holds_results
            && differences.removed.is_empty()
            && self.outputs_of(id).all(|sink| self.appends_same_rows(sink))
        {
            // These rows were read before the change, like those that their sinks have got without the column.
            self.decision.caveats.insert(id, Caveat::NullInWaitingRows { added, reason });
            return;
        }

        let remedy = self.remedy(id);
        self.decision.caveats.insert(id, Caveat::LateValues { added, reason: reason.clone(), remedy });
        self.decision.backfill.outdated.insert(id, KnownKeys::default());
        self.decision.backfill.began_late.insert(id);
        self.reasons.insert(id, reason);
    }

    /// True if `output` is an append-only sink whose query chooses its rows as before.
    fn appends_same_rows(&self, output: StepId) -> bool {
        self.is_continued_sink(output) && self.stored[&output].sink_rows == self.plan.traces()[output].rows()
    }

    /// True if `output` is a sink that is not new, and whose rows are history: it gets no past, whatever its query is now.
    fn is_continued_sink(&self, output: StepId) -> bool {
        let Action::Sink(sink) = &self.plan.steps[output].action else { return false };
        !self.is_new(output) && is_append_only(self.plan, output, sink)
    }

    /// The remedy for the outdated state `id`: `--recompute`, unless that is certain to be refused.
    fn remedy(&self, id: StepId) -> Remedy {
        let is_lost = |before: StepId| match &self.plan.steps[before].action {
            Action::Source(source) => !self.suppliers.can_reread(source) && self.suppliers.kept_by.is_empty(),
            _ => false,
        };
        let is_inexact = |step: &StepId| self.is_outdated(*step) || self.decision.backfill.began_late.contains(step);
        let mut outdated = self.upstream(id).filter(|step| *step == id || is_inexact(step));
        let is_uncorrectable = |output: StepId| {
            let step = &self.plan.steps[output];
            let needs_correction =
                matches!(&step.action, Action::Sink(sink) if sink.replaces_by_key() || step.emit == Emit::Updating);
            needs_correction && self.is_outdated(output) && !self.can_correct(output)
        };
        if outdated.any(|step| back_to_state(self.plan, step).any(is_lost)) || self.outputs_of(id).any(is_uncorrectable)
        {
            Remedy::None
        } else {
            Remedy::RecomputeState
        }
    }

    fn new_step(&mut self, id: StepId) -> Result<()> {
        let feeds_old_output = self.outputs_of(id).any(|output| !self.is_new(output));
        let is_unknown = self.suppliers.manifest.predates_lineages();
        // a release may have added the step to an unchanged query, whose sink has its earlier rows
        if is_unknown && feeds_old_output {
            if !matches!(self.plan.steps[id].action, Action::Upsert { .. }) {
                self.decision.pasts.insert(id, Past::Unknown);
                self.note_incomplete(id);
            }
            return Ok(());
        }
        let supplies = self.suppliers.of_inputs(id)?;
        self.fill(id, &supplies, Fill::Backfill);
        self.refuse_lookups_in_new_table(id);
        let Some(gone) = supplies.gone() else { return Ok(()) };
        let feeds_new_output = self.outputs_of(id).any(|output| self.is_new(output));
        if !feeds_new_output && self.refuses_mixed_results() {
            self.reasons.insert(id, Reason::InputGone(gone.clone()));
            return Ok(());
        }

        let is_allowed = self.options.from_now || is_unknown || (self.options.drop_state && !feeds_new_output);
        let is_reported = |before: &StepId| self.decision.incomplete.contains(before);
        if !is_allowed && !supplies.by_step.keys().any(is_reported) {
            let recomputable = if self.suppliers.is_held(&supplies) {
                Some(Recomputable::Columns)
            } else {
                (!gone.is_gap && self.could_reopen(&supplies)).then_some(Recomputable::ClosedWindows)
            };
            self.refuse(id, Refusal::NoPast(gone.clone(), recomputable));
        }
        Ok(())
    }

    /// A checkpoint of 0.2.0 or earlier records neither its queries nor the sinks that are written at least once.
    fn note_unknown_queries(&mut self) {
        for (id, sink) in self.plan.sinks() {
            if !self.is_new(id) && self.suppliers.manifest.sinks.iter().all(|saved| saved.table != sink.table) {
                self.decision.caveats.insert(id, Caveat::MayBeNew);
            }
        }
        if self.options.recompute {
            let error =
                Error::invalid(format!("--recompute cannot tell which steps have changed: {}", Reason::EarlierRelease));
            let advice = "run the unchanged definition until it has a checkpoint, then change it";
            self.decision.refusals.push(error.help(advice));
        }
    }

    fn show_keyed_sinks(&mut self) -> Result<()> {
        let plan = self.plan;
        let is_in_state = |before: StepId| {
            let step = &plan.steps[before];
            !matches!(step.action, Action::Source(_)) && (!holds_rows(step) || has_results_in_state(step))
        };
        for (id, sink) in plan.sinks() {
            if sink.replaces_by_key() && back_to_state(plan, id).all(is_in_state) {
                let supplies = self.suppliers.of_inputs(id)?;
                self.fill(id, &supplies, Fill::Show);
            }
        }
        Ok(())
    }

    /// Refuses to look the past of step `id` up in a source table that is only read after the backfill.
    fn refuse_lookups_in_new_table(&mut self, id: StepId) {
        let tables = self.plan.build_sources_for(id);
        let new =
            self.plan.sources().find(|(id, source)| tables.contains(id) && !self.suppliers.has_read(&source.table));
        if let Some((_, source)) = new.filter(|_| self.filled.contains(&id) && !self.options.from_now) {
            self.refuse(id, Refusal::LookupInNewTable(source.table.clone()));
        }
    }

    fn refuse(&mut self, id: StepId, refusal: Refusal) {
        self.decision.refusals.push(refusal.error(&self.captions[id]));
        self.decision.refused.entry(id).or_insert(refusal);
    }

    /// Lets step `id` start empty and take its `supplies`.
    fn fill(&mut self, id: StepId, supplies: &Supplies, fill: Fill) {
        let cause = self.why_filled(id);
        self.suppliers.empty.insert(id);
        if supplies.gone().is_some() {
            self.note_incomplete(id);
        }
        let Decision { pasts, lossy, backfill, snapshots, .. } = &mut self.decision;
        let origins = supplies.origins(self.captions);
        let missing = supplies.gone().map(|gone| gone.reason.clone());
        pasts.insert(id, Past::Filled { fill, cause, origins: origins.clone(), missing });
        lossy.extend(supplies.has_loss().then_some(id));
        let given = supplies.by_step.iter().filter(|(_, supply)| !matches!(supply, Supply::Repeated));
        let outdated: Vec<&StepId> =
            given.map(|(from, _)| from).filter(|from| backfill.outdated.contains_key(from)).collect();
        if supplies.gone().is_some() || !outdated.is_empty() {
            // its keys are those that it gets from here on
            backfill.outdated.insert(id, KnownKeys { keys: false, keys_of_state: true });
            if outdated.iter().all(|from| backfill.began_late.contains(from)) {
                backfill.began_late.insert(id);
            }
        }
        if origins.is_empty() {
            return;
        }
        self.filled.insert(id);
        backfill.takers.insert(id);
        for (from, supply) in &supplies.by_step {
            let completes = matches!(supply, Supply::StateAndSnapshot(_) | Supply::StateAndInput);
            self.completed.extend(completes.then_some(*from));
            if completes || matches!(supply, Supply::State | Supply::PartOfState(_) | Supply::StateAndRepeated) {
                backfill.from_state.insert(*from);
            }
            match supply {
                Supply::Passed | Supply::StateAndInput => _ = backfill.takers.insert(*from),
                Supply::StateAndSnapshot(table) => _ = snapshots.insert(table.clone()),
                Supply::Snapshot(dropped) => {
                    snapshots.insert(dropped.table.clone());
                    backfill.converted.extend(dropped.is_converted().then(|| (*from, (**dropped).clone())));
                }
                Supply::KeptBy(state) => _ = backfill.kept_by.insert(*from, *state),
                Supply::Repeated | Supply::StateAndRepeated => _ = backfill.repeated.insert(*from),
                Supply::Reread { splits, .. } | Supply::RereadRecent(splits) => {
                    backfill.rereads.insert(*from, splits.clone());
                }
                Supply::Nothing | Supply::State | Supply::PartOfState(_) | Supply::Gone(_) => {}
            }
        }
    }

    fn note_incomplete(&mut self, id: StepId) {
        self.decision.incomplete.insert(id);
        self.decision.backfill.outdated.insert(id, KnownKeys::default());
        self.decision.backfill.began_late.insert(id);
    }

    fn keep_outdated(&mut self, id: StepId, known: KnownKeys, remedy: Remedy) {
        let stored = &self.stored[&id];
        let rows = match self.edited.get(&id) {
            Some(edit) => OldRows::Edited(edit.clone()),
            None if stored.began_late => OldRows::BeganLate,
            None if stored.rows.is_empty() => OldRows::OlderQuery,
            None if known.keys => OldRows::OtherTarget,
            None => OldRows::OldQuery,
        };
        if matches!(rows, OldRows::BeganLate | OldRows::OtherTarget) {
            self.decision.backfill.began_late.insert(id);
        }
        self.decision.caveats.insert(id, Caveat::OldRows(rows, remedy));
        self.decision.backfill.outdated.insert(id, known);
    }

    /// Step `id` and all steps before it.
    fn upstream(&self, id: StepId) -> impl Iterator<Item = StepId> {
        upstream(&self.plan.steps, id, |step| &step.inputs)
    }

    /// The sinks and views that the rows of step `id` reach.
    fn outputs_of(&self, id: StepId) -> impl Iterator<Item = StepId> {
        self.plan.outputs().filter(move |output| self.upstream(*output).any(|before| before == id))
    }

    fn is_new(&self, id: StepId) -> bool {
        !self.stored.contains_key(&id)
    }

    /// True if step `id` has exactly the rows of a fresh run.
    fn is_up_to_date(&self, id: StepId) -> bool {
        !self.edited.contains_key(&id) && self.stored.get(&id).is_some_and(StoredLineage::is_exact)
    }

    /// True if a backfill would bring sink `id` the rows that it has, only with wider or further columns.
    fn replays_same_rows(&self, id: StepId) -> bool {
        let converted = &self.decision.backfill.converted;
        self.upstream(id).any(|before| self.with_same_rows.contains(&before) || converted.contains_key(&before))
    }
}
