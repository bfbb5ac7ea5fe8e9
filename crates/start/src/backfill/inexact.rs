//! The views and sinks whose rows differ from those of a fresh run.

use super::roles::{input_states, retracts};
use highwater_checkpoint::manifest::{Manifest, StoredLineage};
use highwater_plan::{Action, Grouping, JoinScope, Plan, StepId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A view or sink whose rows differ from those of a fresh run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InexactOutput {
    /// Its name in the definition.
    pub name: String,
    /// True for a view, false for a sink.
    pub is_view: bool,
    /// The reason.
    pub cause: Inexact,
    /// True for a sink that `--recompute` cannot correct.
    pub needs_refill: bool,
}

/// The reason why results differ from those of a fresh run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Inexact {
    /// Some of the input was processed by an earlier version of the query.
    EarlierQuery,
    /// The query, or one of its aggregates, started without the earlier input.
    BeganLate,
}

/// The inexact outputs of the pipeline that has written `manifest`.
pub fn inexact_outputs(manifest: &Manifest) -> Vec<InexactOutput> {
    find_inexact(&manifest.lineages, false)
}

/// The steps that lose the effects of an earlier query by themselves, as windows close or rows expire, or as a query that is
/// set aside returns.
pub(super) fn ageing_steps(plan: &Plan) -> BTreeSet<StepId> {
    let mut ageing = BTreeSet::new();
    for (id, step) in plan.steps.iter().enumerate() {
        let is_bounded_in_time = match &step.action {
            Action::Aggregate(spec) => !matches!(spec.grouping, Grouping::Updating | Grouping::Final),
            Action::Join(spec) => matches!(spec.scope, JoinScope::InWindows(_) | JoinScope::Interval(_)),
            Action::Earliest(spec) => spec.ttl.is_some(),
            Action::AssignSessions(_) | Action::Rank(_) | Action::EmitOnClose(_) | Action::Match(_) => true,
            Action::TopWithinTtl(..) | Action::OverWithinTtl(_) => true,
            _ => false,
        };
        // A state or a keyed sink keeps the results of closed windows for good, but loses those that its inputs retract.
        let follows_inputs = matches!(&step.action, Action::Sink(sink) if !sink.replaces_by_key())
            || step.inputs.iter().all(|input| retracts(plan, input.from));
        let has_ageing_inputs =
            || input_states(plan, id).next().is_some() && input_states(plan, id).all(|state| ageing.contains(&state));
        let is_idle = matches!(&step.action, Action::Sink(sink) if plan.idle_sinks.contains(&sink.table));
        if is_bounded_in_time
            || is_idle
            || step.expiry.is_some()
            || step.retracts_expired_rows()
            || (follows_inputs && has_ageing_inputs())
        {
            ageing.insert(id);
        }
    }
    ageing
}

/// Results that age out count only `at_edit`, since no checkpoint tells when the last of them has gone.
pub(super) fn find_inexact(lineages: &BTreeMap<String, StoredLineage>, at_edit: bool) -> Vec<InexactOutput> {
    let mut causes: BTreeMap<&String, Inexact> = BTreeMap::new();
    for (name, lineage) in
        lineages.iter().filter(|(_, lineage)| lineage.rows.is_empty() && (at_edit || !lineage.ages_out))
    {
        let cause = if lineage.began_late { Inexact::BeganLate } else { Inexact::EarlierQuery };
        // only a sink or a view has no outputs
        for output in lineage.outputs.iter().chain(lineage.outputs.is_empty().then_some(name)) {
            causes.entry(output).and_modify(|other| *other = cause.min(*other)).or_insert(cause);
        }
    }
    let output = |(step, cause): (&String, Inexact)| {
        let (kind, name) = step.split_once(' ')?;
        let needs_refill = lineages.get(step).is_some_and(|lineage| lineage.needs_refill);
        Some(InexactOutput { name: name.to_owned(), is_view: kind == "view", cause, needs_refill })
    };
    causes.into_iter().filter_map(output).collect()
}

impl fmt::Display for InexactOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_view { "view" } else { "table" };
        let cause = match self.cause {
            Inexact::EarlierQuery => "holds results of an earlier query",
            Inexact::BeganLate => "lacks results for earlier input",
        };
        write!(f, "{kind} \"{}\" {cause}", self.name)
    }
}
