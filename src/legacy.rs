//! Decides which queries keep the planning rules of an earlier release (ADR 49).
//!
//! A checkpoint from before 0.4.0 has no [`Choices`], so [`search`] finds them by trying plans (ADR 86). From then on they are stored,
//! and only an edit of a pipeline with old rules needs another look, in [`follow_edits`].

pub(crate) mod fallbacks;
mod narrow;

use crate::replanning::Planner;
use highwater_checkpoint::manifest::Manifest;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::{Action, Choices, Fallback, Plan, Revision, Rules, StepId, is_comparable_fingerprint};
use highwater_sql::table_of_source;
use highwater_start::fit::{Fit, Misfit};
use narrow::shapes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The rules that a checkpoint may have besides [`Rules::OF_0_3`] and the current ones, the newest first.
const OLD_RULES: [Rules; 3] = [
    Rules { revision: Revision::Second, doubles: false, before_0_4: false },
    Rules { revision: Revision::First, doubles: false, before_0_4: false },
    Rules { revision: Revision::First, doubles: true, before_0_4: false },
];

/// A plan, and how it fits the checkpoint.
struct Candidate {
    plan: Plan,
    fit: Fit,
}

/// Tries plans of a definition against a checkpoint.
struct Search<'a> {
    planner: &'a Planner<'a>,
    checkpoint: &'a Manifest,
}

impl Search<'_> {
    /// None if the definition is refused with `choices`. An outage is an error, because it must not decide which plan is chosen.
    fn attempt(&self, choices: &Choices) -> Result<Option<Candidate>> {
        match self.planner.plan(choices) {
            Ok(plan) => Ok(Some(self.candidate(plan))),
            Err(error) if error.kind() == ErrorKind::Unavailable => Err(error),
            Err(_) => Ok(None),
        }
    }

    fn candidate(&self, mut plan: Plan) -> Candidate {
        // The old queries are stored by name, so that later ones get the current rules.
        let rules = outputs(&plan).map(|(id, name)| (name.to_owned(), plan.steps[id].rules));
        plan.choices.queries = rules.filter(|(_, rules)| rules.is_old()).collect();
        plan.choices.rules = Rules::default();
        Candidate { fit: Fit::new(&plan, self.checkpoint), plan }
    }

    /// Of `first` and the plans with the `others` choices, the earliest that fits best. If `first` is an error, another plan must be
    /// `acceptable` to replace it.
    fn best(
        &self,
        first: Result<Plan>,
        others: Vec<Choices>,
        acceptable: impl Fn(&Candidate) -> bool,
    ) -> Result<Candidate> {
        let mut best = first.map(|plan| self.candidate(plan));
        for choices in others {
            match &best {
                Ok(best) if best.fit.misfit == Misfit::default() => break,
                Err(error) if error.kind() == ErrorKind::Unavailable => break,
                _ => {}
            }
            let Some(other) = self.attempt(&choices)? else { continue };
            if best.as_ref().map_or_else(|_| acceptable(&other), |best| other.fit.misfit < best.fit.misfit) {
                best = Ok(other);
            }
        }
        best
    }

    /// The plan in which the queries of the checkpoint keep their join orders, and the rules of 0.3.0 if those make a difference.
    /// It is tried first, because a query may fit its state by the current rules and yet have another meaning.
    fn plan_as_released(&self) -> Result<Plan> {
        let released = if self.checkpoint.lineages.is_empty() {
            Choices { rules: Rules::OF_0_3, ..Choices::default() }
        } else {
            Choices { queries: listed_queries(self.checkpoint, |_| Rules::OF_0_3), ..Choices::default() }
        };
        let Some(released) = self.attempt(&released)? else { return self.planner.plan(&Choices::default()) };
        let current = self.attempt(&released.plan.choices.with_current_rules())?;
        Ok(current.filter(|current| shapes(&current.plan) == shapes(&released.plan)).unwrap_or(released).plan)
    }

    /// The plan by the rules of the release that wrote the checkpoint, which gives the stored states their descriptors. The structure
    /// of the states only has to show whether numbers were DOUBLE, and which tables were unbounded.
    fn find_original(&self) -> Result<Option<Plan>> {
        let checkpoint = self.checkpoint;
        let [second, first, doubles] = OLD_RULES;
        let all_rules = match checkpoint.revision {
            Some(2) => vec![second],
            Some(1) => vec![first, doubles],
            _ if !checkpoint.lineages.is_empty() => vec![Rules::OF_0_3],
            // Only since 0.2.0 does an identity have several parts. That release kept DOUBLE for the states of 0.1.0.
            _ if checkpoint.steps.iter().any(|state| state.identity.contains('-')) => vec![first, doubles],
            _ => vec![doubles, first],
        };
        let mut others = Vec::new();
        for rules in all_rules {
            // An added query may be refused by the old rules, or share steps with an old one that it should not.
            others.push(Choices { rules, ..Choices::default() });
            others.push(Choices { queries: listed_queries(checkpoint, |_| rules), ..Choices::default() });
        }
        let best = match self.best(self.planner.plan(&others.remove(0)), others, |_| true) {
            Ok(best) => best.plan,
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
            Err(_) => return Ok(None),
        };
        let others = unbounded_choices(&best);
        Ok(Some(self.best(Ok(best), others, |_| true)?.plan))
    }
}

/// The tables and views that `checkpoint` lists as written, each with its `rules`. Before 0.3.0 it lists only exactly-once sinks.
fn listed_queries(checkpoint: &Manifest, rules: impl Fn(&str) -> Rules) -> BTreeMap<String, Rules> {
    let steps = checkpoint.lineages.keys().chain(checkpoint.sinks.iter().map(|sink| &sink.step));
    let names = steps.filter_map(|step| step.strip_prefix("sink ").or_else(|| step.strip_prefix("view ")));
    names.map(|name| (name.to_owned(), rules(name))).collect()
}

impl Candidate {
    /// True if old rules serve only to continue what the checkpoint has. They may then accept what the current rules refuse.
    fn only_continues(&self) -> bool {
        let mut old = self.plan.outputs().map(|id| &self.plan.steps[id]).filter(|step| step.rules.is_old());
        self.fit.misfit.dropped_states == 0
            && !self.fit.misfit.alters_results
            && old.all(|step| self.fit.unchanged.contains(&step.name) || self.fit.states.contains_key(&step.name))
    }
}

/// The choices that `checkpoint` has stored. Old rules that a setting gave to the whole pipeline become those of its listed queries.
pub(crate) fn stored_choices(checkpoint: &Manifest) -> Option<Choices> {
    let stored = checkpoint.choices.clone()?;
    if !stored.rules.is_old() {
        return Some(stored);
    }
    let queries = listed_queries(checkpoint, |name| stored.of_query(name));
    Some(Choices { rules: Rules::default(), queries, ..stored })
}

/// True if an earlier release has written `checkpoint`.
pub(crate) fn is_of_earlier_release(checkpoint: &Manifest) -> bool {
    !checkpoint.fingerprint.is_empty() && !is_comparable_fingerprint(&checkpoint.fingerprint)
}

/// `plan` without the old rules that a setting gave to queries of `checkpoint` which do not need them.
pub(crate) fn without_needless_rules(planner: &Planner, checkpoint: &Manifest, plan: Plan) -> Result<Plan> {
    if checkpoint.choices.as_ref().is_none_or(|stored| !stored.rules.is_old()) {
        return Ok(plan);
    }
    let search = Search { planner, checkpoint };
    let best = search.update_unaffected_queries(search.candidate(plan))?;
    Ok(search.update_relations(best)?.plan)
}

/// The plan with the newest rules that fits `checkpoint`, whose choices are unknown.
pub(crate) fn search(planner: &Planner, checkpoint: &Manifest) -> Result<Plan> {
    let search = Search { planner, checkpoint };
    planner.original.take();
    let original = search.find_original()?.map(Arc::new);
    planner.original.replace(original.clone());

    let first = search.plan_as_released();
    let mut rules = old_rules(planner);
    // An edited definition may fit rules by chance that are older than the checkpoint.
    rules.retain(|rules| checkpoint.revision.is_none_or(|stored| rules.revision.number() >= stored));
    let listed = listed_queries(checkpoint, |_| Rules::default());
    let lists_all = first.as_ref().is_ok_and(|plan| outputs(plan).all(|(_, name)| listed.contains_key(name)));
    // A query that the checkpoint does not list may have been renamed.
    let mut others = Vec::from_iter((!lists_all).then(|| Choices { rules: Rules::OF_0_3, ..Choices::default() }));
    for rules in rules {
        others.push(Choices { queries: listed_queries(checkpoint, |_| rules), ..Choices::default() });
        others.extend((!lists_all).then(|| Choices { rules, ..Choices::default() }));
    }
    others.extend(first.iter().flat_map(unbounded_choices));
    others.extend(original.map(|plan| plan.choices.clone()));

    let best = search.best(first, others, Candidate::only_continues)?;
    if best.plan.choices.queries.is_empty() {
        return Ok(best.plan);
    }
    let best = search.update_edited_queries(best)?;
    let best = search.update_unaffected_queries(best)?;
    Ok(search.update_relations(best)?.plan)
}

/// Corrects the `stored` rules for a definition that has changed since `checkpoint`. `planned` is its plan with those rules.
pub(crate) fn follow_edits(
    planner: &Planner,
    checkpoint: &Manifest,
    stored: &Choices,
    planned: Result<Plan>,
) -> Result<Plan> {
    let rules = stored.oldest();
    if !rules.is_old() {
        return planned;
    }
    let search = Search { planner, checkpoint };
    let mut others = Vec::new();
    if planned.is_err() {
        // An edited query may need the current rules.
        let without = |name: &String| {
            let mut choices = Choices { relations: BTreeMap::new(), ..stored.clone() };
            choices.queries.remove(name);
            choices
        };
        others.extend(stored.queries.keys().map(without));
        others.push(stored.with_current_rules());
    }
    if planned.as_ref().map_or(true, |plan| Fit::new(plan, checkpoint).misfit.dropped_states > 0) {
        // A query with a new name may be a renamed old one, or be unable to share an old view otherwise.
        others.push(Choices {
            rules,
            queries: listed_queries(checkpoint, |name| stored.of_query(name)),
            ..stored.clone()
        });
    }
    let adds_no_old_query =
        |other: &Candidate| other.plan.choices.queries.keys().all(|name| stored.queries.contains_key(name));
    let best = search.best(planned, others, |other| adds_no_old_query(other) || other.only_continues())?;
    let best = search.update_edited_queries(best)?;
    Ok(if best.plan.choices.queries == stored.queries { best.plan } else { search.update_relations(best)?.plan })
}

/// `plan` with a warning that names its queries with an old revision.
pub(crate) fn with_warning(mut plan: Plan) -> Plan {
    let tied = Vec::from_iter(plan.choices.ties_by_value().map(|name| format!("'{name}'"))).join(", ");
    let kept = match plan.choices.has_fallback(&Fallback::FormerValues) {
        true => Some("casts, decimals and ties keep the results".to_owned()),
        false => (!tied.is_empty()).then(|| format!("ties in {tied} keep the order")),
    };
    plan.warnings.extend(kept.map(|kept| {
        format!(
            "{kept} of an earlier release, because the state and the rows so far depend on that. To get the corrections, run with \
             --recompute, and give each changelog without a key a new name and target"
        )
    }));
    let rules = plan.choices.oldest();
    if rules.revision == Revision::Third {
        return plan;
    }
    let names: Vec<String> = plan.choices.queries.keys().map(|name| format!("'{name}'")).collect();
    let subject = match names.as_slice() {
        [] => return plan,
        [name] => format!("the query of {name} keeps"),
        _ => format!("the queries of {} keep", names.join(", ")),
    };
    plan.warnings.push(format!(
        "{subject} plan revision {} from an earlier release, without later corrections. To get them, run with \
         --reprocess beginning",
        rules.revision.number()
    ));
    plan
}

/// True if other choices would give the definition other states than its `fresh` plan has. The rules of 0.3.0 count only if that
/// plan `may_run`.
pub(crate) fn state_depends_on_choices(planner: &Planner, fresh: &Plan, may_run: bool) -> bool {
    let released = planner.plan(&Choices { rules: Rules::OF_0_3, ..Choices::default() });
    let released = released.as_ref().unwrap_or(fresh);
    if may_run && shapes(released) != shapes(fresh) {
        return true;
    }
    let states = |plan: &Plan| Vec::from_iter(plan.state_descriptors().into_values());
    let own = states(released);
    let old = old_rules(planner).into_iter().map(|rules| Choices { rules, ..Choices::default() });
    old.chain(unbounded_choices(released)).any(|choices| planner.plan(&choices).is_ok_and(|plan| states(&plan) != own))
}

/// True if old rules may accept a definition that the current ones refuse with `error`.
pub(crate) fn may_accept(planner: &Planner, error: &Error) -> bool {
    // Where old and new queries are mixed, each set of rules may refuse another query.
    let differs = |rules| {
        !planner
            .plan(&Choices { rules, ..Choices::default() })
            .is_err_and(|other| other.each().any(|other| other.has_same_message(error)))
    };
    error.kind() != ErrorKind::Unavailable && old_rules(planner).into_iter().any(differs)
}

/// Those of [`OLD_RULES`] that can make a difference for the definition.
fn old_rules(planner: &Planner) -> Vec<Rules> {
    OLD_RULES.into_iter().filter(|rules| !rules.doubles || planner.sql.is_some()).collect()
}

/// The bounded tables of `plan` that may have been unbounded: each one before a join or an OVER, all of those, or those with event time.
fn unbounded_choices(plan: &Plan) -> Vec<Choices> {
    let depends_on_end = |action: &Action| matches!(action, Action::Join(_) | Action::Reduce(_) | Action::OverTime(_));
    let steps = (0..plan.steps.len()).filter(|id| depends_on_end(&plan.steps[*id].action));
    let read: BTreeSet<_> = steps.flat_map(|id| plan.sources_of(id)).collect();
    let bounded = || plan.sources().filter(|(id, source)| read.contains(id) && source.source.bounded());
    let all: BTreeSet<&str> = bounded().map(|(_, source)| table_of_source(&source.table)).collect();
    let timed = bounded().filter(|(_, source)| source.time.is_some()).map(|(_, source)| table_of_source(&source.table));
    let mut choices: BTreeSet<BTreeSet<&str>> = all.iter().map(|table| BTreeSet::from([*table])).collect();
    choices.extend([all, timed.collect()]);
    let with_unbounded = |tables: BTreeSet<&str>| Choices {
        unbounded: tables.into_iter().map(str::to_owned).collect(),
        ..plan.choices.clone()
    };
    choices.into_iter().filter(|tables| !tables.is_empty()).map(with_unbounded).collect()
}

/// The steps of the sinks and materialized views, with their names in the definition.
fn outputs(plan: &Plan) -> impl Iterator<Item = (StepId, &str)> {
    plan.steps.iter().enumerate().filter_map(|(id, step)| match &step.action {
        Action::Sink(sink) => Some((id, sink.table.as_str())),
        Action::View(name) => Some((id, name.as_str())),
        _ => None,
    })
}
