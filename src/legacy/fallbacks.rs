//! Finds the [`Fallback`]s of a checkpoint of 0.4.0 or 0.5.0, and ends those that an edit has made needless.
//!
//! These releases took a fallback anew at each start, and did not record it. A guess gives one to every query or column
//! that may have had one, and is then narrowed to those that the checkpoint needs. The next checkpoint records them.

use crate::replanning::Planner;
use highwater_checkpoint::manifest::Manifest;
use highwater_core::error::{ErrorKind, Result};
use highwater_plan::state::Kind;
use highwater_plan::{Choices, Emit, Fallback};
use highwater_start::fit::{Fit, Misfit};
use std::collections::BTreeSet;

type Fallbacks = BTreeSet<Fallback>;

/// Fallbacks with which the definition is accepted, and how its plan then fits the checkpoint. The least fits best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Accepted {
    changed_outputs: usize,
    misfit: Misfit,
    fallbacks: Fallbacks,
    /// The steps of the sinks and views that have the checkpoint's queries.
    unchanged: BTreeSet<String>,
    /// The number of its changelogs without a key that have another query. They would retract rows that were never written.
    changed_changelogs: usize,
}

struct Search<'a> {
    planner: &'a Planner<'a>,
    checkpoint: &'a Manifest,
    stored: &'a Choices,
}

/// The `stored` choices of `checkpoint`, with the fallbacks that the definition needs to resume it.
pub(crate) fn with_fallbacks(planner: &Planner, checkpoint: &Manifest, stored: &Choices) -> Result<Choices> {
    let search = Search { planner, checkpoint, stored };
    let found = match &stored.fallbacks {
        None => search.find()?,
        // A column keeps the type that it began with, as a stored one does.
        Some(recorded) if recorded.iter().any(is_of_query) => search.narrow(recorded.clone(), is_of_query)?,
        Some(_) => None,
    };
    let fallbacks = found.map(|found| found.fallbacks).or_else(|| stored.fallbacks.clone());
    Ok(Choices { fallbacks, ..stored.clone() })
}

fn is_of_query(fallback: &Fallback) -> bool {
    !matches!(fallback, Fallback::LossyType(..) | Fallback::AllLossyTypes)
}

impl Search<'_> {
    fn find(&self) -> Result<Option<Accepted>> {
        let plain = self.attempt(Fallbacks::new())?;
        if plain.as_ref().is_some_and(|plain| plain.changed_outputs == 0 && plain.misfit == Misfit::default()) {
            return Ok(plain);
        }

        // A query got a fallback only if the definition was refused without. A type may also come from a setting.
        let mut guesses = Vec::from_iter(plain.is_none().then(|| self.fallbacks_of_queries()));
        if self.planner.has_inferred_tables() {
            let types = Fallbacks::from([Fallback::AllLossyTypes]);
            guesses.extend(guesses.first().map(|queries| queries | &types));
            guesses.push(types);
        }
        let ties = self.ties_by_value(plain.as_ref());
        let mut found = Vec::from_iter(plain);
        for guess in guesses.into_iter().chain([Fallbacks::new()]) {
            found.extend(self.narrow(&guess | &ties, |_| true)?);
        }
        let Some(best) = found.into_iter().min() else { return Ok(None) };
        let harm = |found: &Accepted| (found.misfit.dropped_states, found.changed_changelogs);
        if harm(&best) == (0, 0) {
            return Ok(Some(best));
        }
        let others = best.fallbacks.iter().filter(|it| !matches!(it, Fallback::TiesByValue(_))).cloned();
        let former = self.attempt(others.chain([Fallback::FormerValues]).collect())?;
        Ok(former.filter(|former| harm(former) < harm(&best)).or(Some(best)))
    }

    /// A fallback for each sink and view of the checkpoint, besides those that the `plain` plan continues.
    fn ties_by_value(&self, plain: Option<&Accepted>) -> Fallbacks {
        let steps = self.checkpoint.lineages.keys().filter(|step| plain.is_none_or(|it| !it.unchanged.contains(*step)));
        let names = steps.filter_map(|step| step.strip_prefix("sink ").or_else(|| step.strip_prefix("view ")));
        names.map(|name| Fallback::TiesByValue(name.to_owned())).collect()
    }

    /// A fallback for each sink of the checkpoint, and for each of its views that reads no temporal filter.
    fn fallbacks_of_queries(&self) -> Fallbacks {
        let Manifest { steps, lineages, .. } = self.checkpoint;
        let filters = steps.iter().filter(|state| state.descriptor.kind == Kind::TemporalFilter.name());
        let following: BTreeSet<&String> =
            filters.filter_map(|state| lineages.get(&state.name)).flat_map(|lineage| &lineage.outputs).collect();
        let views = lineages.keys().filter(|step| !following.contains(step));
        let views = views.filter_map(|step| Some(Fallback::ComparesOnArrival(step.strip_prefix("view ")?.to_owned())));
        let sinks = lineages.keys().filter_map(|step| step.strip_prefix("sink "));
        views.chain(sinks.map(|table| Fallback::ClosedWindows(table.to_owned()))).collect()
    }

    /// `fallbacks` without those that `may_end` and that the checkpoint does not need.
    fn narrow(&self, fallbacks: Fallbacks, may_end: fn(&Fallback) -> bool) -> Result<Option<Accepted>> {
        let Some(mut best) = self.attempt(fallbacks)? else { return Ok(None) };
        for fallback in best.fallbacks.clone().into_iter().filter(may_end) {
            let mut fewer = best.fallbacks.clone();
            fewer.remove(&fallback);
            let Some(other) = self.attempt(fewer)? else { continue };
            // An edited query gets the current meaning, even if its state fits the old one better.
            let is_meaning = matches!(fallback, Fallback::ComparesOnArrival(_) | Fallback::ClosedWindows(_));
            if other.changed_outputs <= best.changed_outputs && (is_meaning || other.misfit <= best.misfit) {
                best = other;
            }
        }
        Ok(Some(best))
    }

    /// None if the definition is refused. An outage is an error, because it must not decide which plan is chosen.
    fn attempt(&self, fallbacks: Fallbacks) -> Result<Option<Accepted>> {
        let plan = match self.planner.plan(&Choices { fallbacks: Some(fallbacks), ..self.stored.clone() }) {
            Ok(plan) => plan,
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
            Err(_) => return Ok(None),
        };
        let Fit { misfit, unchanged, .. } = Fit::new(&plan, self.checkpoint);
        let changed_outputs = plan.outputs().count() - unchanged.len();
        let changelogs =
            plan.sinks().filter(|(id, sink)| plan.steps[*id].emit == Emit::Updating && !sink.replaces_by_key());
        let is_changed = |name: &&String| self.checkpoint.lineages.contains_key(*name) && !unchanged.contains(*name);
        let changed_changelogs = changelogs.map(|(id, _)| &plan.steps[id].name).filter(is_changed).count();
        let fallbacks = plan.choices.fallbacks.unwrap_or_default();
        Ok(Some(Accepted { changed_outputs, misfit, fallbacks, unchanged, changed_changelogs }))
    }
}
