//! Applies TTLs to retraction matching, which looks up the [stamp](Stamps) of a deleted row of a keyless change stream.
//!
//! Matching at the source keeps every live row for ever. Under a TTL it is deferred to the stateful steps, so that a row and its stamp
//! expire together. A step with Flink's TTL matches against its own state; a step with a `state_ttl` gets a matching step in front of it.

use crate::planner::Planner;
use crate::planner::requirements::Carry;
use crate::planner::stream::Stream;
use arrow::datatypes::Schema;
use highwater_core::error::Result;
use highwater_plan::{
    Action, Expiry, Input, JoinScope, Old, Position, RetractionMatching, Stamps, Step, StepId, Steps, Ttl,
    stamp_columns, stateless_inputs, upstream,
};
use std::collections::BTreeSet;

/// The start of the name of the matching step at a source.
pub(in crate::planner) const PRESENT_ROWS: &str = "present rows";

impl Planner<'_> {
    /// The step from which one with this `ttl` reads `stream`. It matches retractions if the rows have positions of keyless changes.
    pub(in crate::planner) fn matched_within_ttl(&mut self, stream: &Stream, ttl: Ttl) -> StepId {
        let stamps = stamp_columns(&self.steps, stream.base, RetractionMatching::Positions);
        if self.rules.has(Old::UnmatchedRetractions)
            || !has_position(&stream.rows, &stamps)
            || stamps.contains(&ttl.time)
        {
            return stream.base;
        }
        let values = (0..stream.rows.fields().len()).filter(|column| !stamps.contains(column));
        let (mut matched, name) = (stream.clone(), "positions of live rows".to_owned());
        self.match_retractions(&mut matched, name, values, RetractionMatching::UntilExpired(ttl));
        self.steps[matched.base].expiry = Some(Expiry::Rows(ttl.admit));
        matched.base
    }

    /// Lets a reader of a shared view see no-op updates before it drops the positions, which only other readers need.
    pub(in crate::planner) fn match_updates_of_view(&mut self, stream: &mut Stream) -> Result<()> {
        let renews = !self.query.context.skips_renewals
            && self.keyless_change_streams(stream.base).iter().any(|table| self.has_renewals_from(table));
        if !renews
            || self.query.context.carry != Carry::Nothing
            || !upstream(&self.steps, stream.base, stateless_inputs).any(|id| matches_at_source(&self.steps[id]))
            || !self.steps.properties(stream.base).changelog.retracts_only_older_rows
        {
            return Ok(());
        }
        self.materialize(stream)?;
        let stamps = stamp_columns(&self.steps, stream.base, RetractionMatching::Positions);
        let mut read = stream.row_places().into_iter().chain(stream.expiry_columns());
        if has_position(&stream.rows, &stamps) && read.all(|column| !stamps.contains(&column)) {
            let values = (0..stream.rows.fields().len()).filter(|column| !stamps.contains(column));
            self.match_retractions(stream, "updates of a view".to_owned(), values, RetractionMatching::WithinEpoch);
            stream.keep_only(Carry::Nothing);
            stream.compact();
        }
        Ok(())
    }

    /// Defers the matching at each source that has a TTL downstream, or warns that it cannot. All queries must be lowered.
    pub(in crate::planner) fn bound_present_rows(&mut self) {
        let before_ttl = steps_before(&self.steps, |step| step.expiry.is_some() || step.retracts_expired_rows());
        let before_forgetting = steps_before(&self.steps, Step::forgets);
        let matching = before_ttl.into_iter().filter(|id| matches_at_source(&self.steps[*id]));
        let matching = matching.filter(|id| !self.steps[*id].rules.has(Old::UnmatchedRetractions));
        let (deferred, kept): (Vec<StepId>, Vec<StepId>) =
            matching.partition(|id| can_defer(&self.steps, *id, &before_forgetting));
        for id in deferred {
            let step = &mut self.steps[id];
            step.action = Action::MatchRetractions(RetractionMatching::Deferred);
            step.name = step.name.replacen(PRESENT_ROWS, "unmatched changes", 1);
        }
        for id in kept.into_iter().filter(|id| self.steps.properties(*id).retention.grows_with.is_some()) {
            self.warnings.push(format!(
                "no time to live bounds step \"{}\": a later step needs to know when a deleted row had arrived. Allow for state \
                 as large as that table",
                self.steps[id].name
            ));
        }
    }
}

fn matches_at_source(step: &Step) -> bool {
    matches!(step.action, Action::MatchRetractions(RetractionMatching::Positions | RetractionMatching::TimesOfSource))
}

/// True if the `stamps` of `rows` still have the position, which orders the changes of an epoch.
fn has_position(rows: &Schema, stamps: &[usize]) -> bool {
    stamps.last().is_some_and(|column| Position::is_type(rows.field(*column).data_type()))
}

/// The steps that are `wanted`, and all upstream of them.
fn steps_before(steps: &Steps, wanted: impl Fn(&Step) -> bool) -> BTreeSet<StepId> {
    let wanted = (0..steps.len()).filter(|id| wanted(&steps[*id]));
    wanted.flat_map(|id| upstream(steps, id, |step| &step.inputs)).collect()
}

/// True if no consumer needs the matching step `origin`. `before_forgetting` has the steps with Flink's TTL and all upstream of them.
fn can_defer(steps: &Steps, origin: StepId, before_forgetting: &BTreeSet<StepId>) -> bool {
    let Some(stamps) = Stamps::trace(steps, origin) else { return false };
    stamps.consumers(steps).all(|(id, input)| match stamps.of(input.from) {
        // without positions a no-op update looks like a row that came and went, and would renew nothing
        [] => !before_forgetting.contains(&id) || upstream(steps, input.from, stateless_inputs).all(|id| id != origin),
        columns => matches_retractions(&steps[id]) && can_be_matched(steps, input, columns),
    })
}

/// True if `step` can find the row of a retraction by its values.
fn matches_retractions(step: &Step) -> bool {
    match &step.action {
        Action::Join(join) => join.scope == JoinScope::Remembered,
        Action::CollectionInput(_) => step.forgets(),
        Action::MatchRetractions(RetractionMatching::UntilExpired(_) | RetractionMatching::WithinEpoch)
        | Action::OfTouchedKeys => true,
        _ => false,
    }
}

/// True if the changes of `input` can be put in order by their `stamps`, and reach the worker that has their rows. The halves of an update
/// share a stamp, so no other part of a union may add and retract a row in one epoch.
fn can_be_matched(steps: &Steps, input: &Input, stamps: &[usize]) -> bool {
    has_position(&steps[input.from].schema, stamps)
        && stamps.iter().all(|stamp| !input.route.key().contains(stamp))
        && steps.properties(input.from).changelog.retracts_only_older_rows
}
