//! Decides whether a join under Flink's time to live passes on the retraction of a row that it has forgotten (ADR 22).
//!
//! The join cannot know which results that row had. Like Flink, it retracts those that the row would have now, so the steps behind it
//! must tolerate the retraction of a row that they never had.

use crate::copies::readers;
use crate::properties::passes_changes_on;
use crate::{Action, Grouping, JoinKind, Plan, Step, StepId};
use std::collections::BTreeSet;

/// A join's policy for the retraction of an input row whose state has expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForgottenRows {
    /// None: a later step would keep a row with a negative weight.
    Ignored,
    /// Its results are retracted.
    Retracted,
    /// As `Retracted`, even for an outer row that is currently unmatched. Only for keyless sinks: a keyed one would lose the null-padded row.
    RetractedWithAllPairs,
    /// As `Retracted`, and so is its result as an unmatched row: its partners may have come later. Only for keyed sinks, in which a needless
    /// deletion does no harm.
    RetractedWithUnmatched,
}

impl ForgottenRows {
    /// True if a row's match count goes below zero, as in Flink, when a partner is retracted that had expired before the row came. An update
    /// of that partner then retracts no null-padded row, which the sink may never have had.
    pub fn counts_below_zero(self, kind: JoinKind) -> bool {
        match self {
            // in Flink an aggregate before a mark join drops such retractions
            ForgottenRows::RetractedWithAllPairs => kind != JoinKind::Mark,
            ForgottenRows::Retracted => kind == JoinKind::Semi,
            ForgottenRows::Ignored | ForgottenRows::RetractedWithUnmatched => false,
        }
    }

    /// True if no change of a row whose partners have expired retracts its result as a matched row, not even a no-op update.
    pub fn keeps_matched_results(self, kind: JoinKind) -> bool {
        kind == JoinKind::Semi || (kind == JoinKind::Mark && self != ForgottenRows::Ignored)
    }
}

impl Plan {
    /// The effect of such retractions in step `id`.
    pub fn forgotten_rows(&self, id: StepId) -> ForgottenRows {
        if !self.forgets_changing_rows(id) || self.consumers(id).any(|step| !tolerates_unknown_rows(step)) {
            ForgottenRows::Ignored
        } else if self.consumers(id).all(is_keyed_sink) {
            ForgottenRows::RetractedWithUnmatched
        } else if self.consumers(id).all(|step| matches!(step.action, Action::Sink(_)) && !is_keyed_sink(step)) {
            ForgottenRows::RetractedWithAllPairs
        } else {
            ForgottenRows::Retracted
        }
    }

    /// True if join `id` infers retractions for a keyed sink. That may hold another row for their key, or none, so they must not cancel the
    /// additions of their epoch.
    pub fn infers_for_keyed_sink(&self, id: StepId) -> bool {
        self.forgotten_rows(id) != ForgottenRows::Ignored && self.consumers(id).any(is_keyed_sink)
    }

    /// True if step `id`, an [`Action::NetChanges`], reads [such retractions](Plan::infers_for_keyed_sink), and all its additions are current.
    pub fn keeps_additions(&self, id: StepId) -> bool {
        let input = self.steps.properties(self.steps[id].inputs[0].from);
        input.changelog.retracts_only_older_rows
            && input.retention.forgetting_joins.iter().any(|join| self.infers_for_keyed_sink(*join))
    }

    /// True if step `id` may get the retraction of a row that it does not have.
    pub fn gets_unknown_retractions(&self, id: StepId) -> bool {
        let step = &self.steps[id];
        let joins = &self.steps.properties(step.inputs[0].from).retention.forgetting_joins;
        step.forgets() || joins.iter().any(|join| self.forgotten_rows(*join) != ForgottenRows::Ignored)
    }

    /// A warning for each join that has to ignore such retractions.
    pub fn ignored_retractions(&self) -> Vec<String> {
        let warning = |id: StepId| {
            let consumer = self.consumers(id).find(|step| !tolerates_unknown_rows(step))?;
            Some(format!(
                "step \"{}\" forgets rows that may still change, but step \"{}\" downstream of it does not: the old results of such a row are \
                 never retracted. SET 'table.exec.state.ttl', so that both have a time to live",
                self.steps[id].name, consumer.name
            ))
        };
        (0..self.steps.len()).filter(|id| self.forgets_changing_rows(*id)).filter_map(warning).collect()
    }

    fn forgets_changing_rows(&self, id: StepId) -> bool {
        self.steps.properties(id).retention.forgetting_joins.contains(&id)
    }

    /// The first steps behind step `id` that keep or write its rows.
    fn consumers(&self, id: StepId) -> impl Iterator<Item = &Step> {
        let mut open = BTreeSet::from([id]);
        let mut found = Vec::new();
        while let Some(id) = open.pop_first() {
            for (reader, step) in readers(self, id) {
                if passes_changes_on(step) {
                    open.insert(reader);
                } else {
                    found.push(step);
                }
            }
        }
        found.into_iter()
    }
}

fn is_keyed_sink(step: &Step) -> bool {
    matches!(&step.action, Action::Sink(sink) if !sink.key.is_empty())
}

fn tolerates_unknown_rows(step: &Step) -> bool {
    match &step.action {
        Action::Sink(_) | Action::OfTouchedKeys => true,
        Action::Aggregate(spec) => {
            spec.grouping == Grouping::Updating && spec.present.is_some() && step.row_ttl().is_none()
        }
        _ => step.forgets(),
    }
}
