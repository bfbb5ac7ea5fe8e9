//! Chooses the changed steps that are recomputed without `--recompute`.
//!
//! A query is recomputed as a whole or not at all, because a recomputed step replays its rows to all its readers. So is a group of
//! queries that share a changed step. Nothing here refuses a start: a query that is not chosen keeps its rows, with a warning.

use super::{Decider, EARLIER_RELEASE};
use crate::backfill::derived::{depends_on_history, is_derived};
use crate::backfill::roles::{holds_rows, input_states, retracts};
use crate::backfill::supply::{Supplies, Supply};
use highwater_core::error::Result;
use highwater_plan::copies::source_of;
use highwater_plan::{Action, StepId};
use std::collections::{BTreeMap, BTreeSet};

impl Decider<'_> {
    /// True if step `id` is recomputed, provided that it is outdated.
    pub(super) fn recomputes(&self, id: StepId) -> bool {
        self.is_told_to_recompute(id) || self.recomputed_by_default.contains(&id)
    }

    /// Chooses the steps that are recomputed by default, and notes the columns that the other outdated queries hold.
    pub(super) fn choose_recomputed(&mut self) -> Result<()> {
        if self.options.recompute || self.suppliers.manifest.predates_lineages() {
            return Ok(());
        }
        let is_affected = |output: &StepId| self.upstream(*output).any(|id| self.is_outdated(id));
        let affected: BTreeMap<StepId, BTreeSet<StepId>> =
            self.plan.outputs().filter(is_affected).map(|output| (output, self.steps_to_rebuild(output))).collect();
        // a restart of the same definition must not undo an earlier --from-now
        let is_edited =
            |output: &StepId| self.upstream(*output).any(|id| self.edited.contains_key(&id) || self.is_affected(id));
        let mut chosen: BTreeSet<StepId> = affected
            .keys()
            .copied()
            .filter(|output| self.is_refilled(*output) || (!self.options.from_now && is_edited(output)))
            .collect();
        loop {
            let mut kept = BTreeSet::new();
            for (output, steps) in affected.iter().filter(|(output, _)| !chosen.contains(output)) {
                kept.extend(steps.iter().copied().filter(|id| !self.is_new(*id)));
                let holders = self.upstream(*output).filter(|id| self.is_outdated(*id) && !self.is_new(*output));
                Vec::from_iter(holders).into_iter().for_each(|id| self.suppliers.note_held_columns(id));
            }
            self.recomputed_by_default = chosen.iter().flat_map(|output| &affected[output]).copied().collect();
            let count = chosen.len();
            for output in chosen.clone().into_iter().filter(|output| !self.is_refilled(*output)) {
                let steps = &affected[&output];
                if !steps.is_disjoint(&kept) || !self.can_rebuild_exactly(output, steps)? {
                    chosen.remove(&output);
                }
            }
            if chosen.len() == count {
                return Ok(());
            }
        }
    }

    /// The steps that start empty if `output` is recomputed, and `output` itself.
    fn steps_to_rebuild(&self, output: StepId) -> BTreeSet<StepId> {
        let states: BTreeSet<StepId> = self.upstream(output).filter(|id| holds_rows(&self.plan.steps[*id])).collect();
        let mut rebuilt = BTreeSet::from([output]);
        for id in states {
            if self.is_new(id)
                || self.edited.contains_key(&id)
                || (self.is_outdated(id) && (self.loses_no_history(id) || self.is_affected(id)))
                || input_states(self.plan, id).any(|before| rebuilt.contains(&before))
            {
                rebuilt.insert(id);
            }
        }
        rebuilt
    }

    /// True if rebuilding `steps` gives `output` the rows of a fresh run, and takes nothing from other queries.
    fn can_rebuild_exactly(&self, output: StepId, steps: &BTreeSet<StepId>) -> Result<bool> {
        let is_sink = matches!(self.plan.steps[output].action, Action::Sink(_));
        let is_possible = match self.undo() {
            // The history that these steps have recorded is the mistake. Their sink is corrected as far as it can be.
            Some(undo) => steps.is_disjoint(&undo.unrepeatable),
            None => {
                steps.iter().all(|id| self.loses_no_history(*id))
                    && (!is_sink || self.is_new(output) || self.can_correct(output))
            }
        };
        if !is_possible {
            return Ok(false);
        }

        let mut suppliers = self.suppliers.clone();
        suppliers.empty.extend(steps);
        let takers = steps.iter().filter(|id| if self.undo().is_some() { **id != output } else { **id == output });
        for id in takers {
            let supplies = suppliers.of_inputs(*id)?;
            let disturbs_others = |(table, supply): (&StepId, &Supply)| {
                matches!(supply, Supply::StateAndSnapshot(_))
                    && (suppliers.held.contains(table) || self.output_missing_changes(*table).is_some())
            };
            if !supplies.is_complete() || supplies.by_step.iter().any(disturbs_others) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// True if neither the old nor the new rows of step `id` are a record of append-only input or of other history.
    fn loses_no_history(&self, id: StepId) -> bool {
        let plan = self.plan;
        let step = &plan.steps[id];
        if source_of(plan, id).is_some() {
            return !depends_on_history(step);
        }
        let Some(stored) = self.stored.get(&id) else { return is_derived(plan, id) || self.reads_only_new_tables(id) };
        let was_derived = stored.is_derived.unwrap_or(!stored.input_states.is_empty());
        was_derived && is_derived(plan, id) && step.inputs.iter().all(|input| retracts(plan, input.from))
    }

    fn reads_only_new_tables(&self, id: StepId) -> bool {
        let read = self.plan.sources_of(id);
        self.plan.sources().all(|(source, step)| !read.contains(&source) || !self.suppliers.has_read(&step.table))
    }

    /// The past of the aggregation `id`, which has a further aggregate, if a backfill is known to leave the others' values as they are.
    /// Otherwise the reason why it gets none.
    pub(super) fn past_for_added_aggregate(&mut self, id: StepId) -> Result<std::result::Result<Supplies, String>> {
        if self.suppliers.manifest.predates_lineages() {
            return Ok(Err(EARLIER_RELEASE.to_owned()));
        }
        let obstacle = self.obstacle_to_repeating(id);
        // either flag allows other values
        let is_forced = self.is_told_to_recompute(id) || self.options.drop_state;
        let is_undone = self.undo().is_some_and(|undo| undo.affected.contains(&id) && !undo.unrepeatable.contains(&id));
        if let Some(obstacle) = obstacle.filter(|_| !is_forced && !is_undone) {
            return Ok(Err(obstacle.to_owned()));
        }
        let supplies = self.suppliers.of_inputs(id)?;
        if obstacle.is_none() && supplies.is_complete() {
            self.with_same_rows.insert(id);
        }
        Ok(match supplies.gone() {
            Some(gone) => Err(gone.reason.clone()),
            None if supplies.has_loss() && !is_forced => Err("a source has only some of its earlier rows".to_owned()),
            None => Ok(supplies),
        })
    }

    /// The reason why step `id` may get other results from the same input.
    fn obstacle_to_repeating(&self, id: StepId) -> Option<&'static str> {
        let mut steps = self.upstream(id).map(|before| &self.plan.steps[before]);
        if self.is_outdated(id) || !self.stored[&id].is_exact() {
            Some("a backfill would change its other results")
        } else if steps.any(|step| !matches!(step.action, Action::Source(_)) && depends_on_history(step))
            || self.plan.depends_on_arrival(id)
        {
            Some("its other results depend on when rows arrived")
        } else {
            None
        }
    }
}
