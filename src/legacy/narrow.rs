//! Gives the current rules to the queries, tables and views that do not need their old ones.

use super::{Candidate, Search, outputs};
use highwater_core::error::Result;
use highwater_plan::{Action, Choices, Old, Plan, StepId, upstream};
use std::collections::{BTreeMap, BTreeSet};

impl Search<'_> {
    /// Updates each new or edited query that loses no state by it.
    pub(super) fn update_edited_queries(&self, mut best: Candidate) -> Result<Candidate> {
        let is_edited =
            |id: StepId| best.plan.steps[id].rules.is_old() && !best.fit.unchanged.contains(&best.plan.steps[id].name);
        let edited: Vec<String> =
            outputs(&best.plan).filter(|(id, _)| is_edited(*id)).map(|(_, name)| name.to_owned()).collect();
        for name in edited {
            let mut choices = best.plan.choices.clone();
            choices.queries.remove(&name);
            best = self.unless_worse(best, &choices)?;
        }
        Ok(best)
    }

    /// Updates the queries for which the current rules give the same steps.
    pub(super) fn update_unaffected_queries(&self, best: Candidate) -> Result<Candidate> {
        let mut choices = best.plan.choices.with_current_rules();
        let Some(current) = self.attempt(&choices)? else { return Ok(best) };
        let old_shapes = shapes(&best.plan);
        let current_shapes = shapes(&current.plan);
        let (mut same, mut affected): (Vec<_>, Vec<_>) = outputs(&best.plan)
            .filter(|(id, _)| best.plan.steps[*id].rules.is_old())
            .partition(|(_, name)| old_shapes.get(*name) == current_shapes.get(*name));
        // Queries that share steps keep the same rules.
        while let Some((id, name)) = affected.pop() {
            choices.queries.insert(name.to_owned(), best.plan.steps[id].rules);
            let steps = steps_of_query(&best.plan, id);
            affected.extend(same.extract_if(.., |(other, _)| !steps_of_query(&best.plan, *other).is_disjoint(&steps)));
        }
        if same.is_empty() {
            return Ok(best);
        }
        choices.relations.clone_from(&best.plan.choices.relations);
        let is_same = |other: &Candidate| {
            other.plan.fingerprint() == best.plan.fingerprint() && other.fit.keeps_as_much_as(&best.fit)
        };
        Ok(self.attempt(&choices)?.filter(is_same).unwrap_or(best))
    }

    /// Updates the tables and views that no old query uses any more, unless the state of another query depends on their rules.
    pub(super) fn update_relations(&self, best: Candidate) -> Result<Candidate> {
        let choices = Choices { relations: BTreeMap::new(), ..best.plan.choices.clone() };
        self.unless_worse(best, &choices)
    }

    /// The plan with `choices` if it loses no state and changes no further results, and otherwise `best`.
    fn unless_worse(&self, best: Candidate, choices: &Choices) -> Result<Candidate> {
        let is_as_good = |other: &Candidate| {
            other.fit.keeps_as_much_as(&best.fit) && other.fit.unchanged.is_superset(&best.fit.unchanged)
        };
        Ok(self.attempt(choices)?.filter(is_as_good).unwrap_or(best))
    }
}

/// The steps up to `output`, without those that all readers of a table share.
fn steps_of_query(plan: &Plan, output: StepId) -> BTreeSet<StepId> {
    let steps = upstream(&plan.steps, output, |step| &step.inputs);
    steps.filter(|id| !matches!(plan.steps[*id].action, Action::Source(_) | Action::Upsert { .. })).collect()
}

/// For each sink and view, a text that differs between two plans if its results or its states do.
pub(super) fn shapes(plan: &Plan) -> BTreeMap<String, String> {
    let states = plan.state_descriptors();
    let lineages = plan.lineages(|step| step.name.clone());
    let describe = |id: StepId| {
        let step = &plan.steps[id];
        let has_old_ttl = step.rules.has(Old::FewerTtls) && (step.retracts_expired_rows() || step.row_ttl().is_some());
        (step.has_state() || has_old_ttl).then(|| (states.get(&id), step.begins_with_result, has_old_ttl))
    };
    let shape = |id: StepId| {
        let steps: Vec<_> = steps_of_query(plan, id).into_iter().filter_map(describe).collect();
        format!("{} {:?} {steps:?}", lineages[&id].rows, plan.steps[id].schema)
    };
    outputs(plan).map(|(id, name)| (name.to_owned(), shape(id))).collect()
}
