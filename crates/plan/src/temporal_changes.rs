//! Temporal joins whose first input is a changelog (ADR 42).
//!
//! Such a join is a left join without a condition, and passes the weights on. The last column of its first input is the *due time*: a copy
//! of the event time, which the join raises for the old row of an update so that it is emitted together with the new one.

use crate::{
    Action, Emit, Expiry, JoinKind, JoinScope, Plan, Reduction, RetractionMatching, Stage, Step, StepId, Transform,
    upstream,
};
use highwater_core::time::Micros;

impl Step {
    /// True for a temporal join by event time: `FOR SYSTEM_TIME AS OF` or `ASOF JOIN`.
    pub fn is_temporal_join(&self) -> bool {
        matches!(&self.action, Action::Join(spec) if matches!(spec.scope, JoinScope::AsOf(_)))
    }

    /// True for a temporal join whose first input retracts rows.
    pub fn joins_changes_with_versions(&self) -> bool {
        self.emit == Emit::Updating && self.is_temporal_join()
    }
}

impl Plan {
    /// If `step` is a temporal join, the column of its first input with the time that the watermark has to pass before a row is emitted.
    pub fn due_column(&self, step: &Step) -> Option<usize> {
        let Action::Join(spec) = &step.action else { return None };
        let JoinScope::AsOf(as_of) = spec.scope else { return None };
        let last = self.steps[step.inputs[0].from].schema.fields().len() - 1;
        Some(if step.joins_changes_with_versions() { last } else { as_of.times[0] })
    }

    /// The upsert key by which temporal join `id` pairs a retraction with its new row. None if the probe side has none, or if windows
    /// follow: the old row's window could close before a delayed retraction.
    pub fn key_of_updates(&self, id: StepId) -> Option<Vec<usize>> {
        let has_windows = |step: &Step| match &step.action {
            Action::Aggregate(spec) => spec.grouping.windowed(),
            action => matches!(action, Action::Rank(_) | Action::EmitOnClose(_) | Action::DropClosed(_)),
        };
        let follows = |later: StepId| upstream(&self.steps, later, |step| &step.inputs).any(|before| before == id);
        if (id..self.steps.len()).any(|later| has_windows(&self.steps[later]) && follows(later)) {
            return None;
        }
        self.steps.properties(self.steps[id].inputs[0].from).keys.first_unique()
    }

    /// How far behind the watermark the temporal `join` keeps versions that are replaced or deleted. That is 0 unless a change can bring
    /// out an old row that the join has not seen. Then it is the time to live of the versions, or `Micros::MAX` without one.
    pub fn version_history(&self, join: &Step) -> Micros {
        match (self.step_hiding_rows_from(join), join.expiry) {
            (None, _) => 0,
            (Some(_), Some(Expiry::Rows(ttl) | Expiry::Forget([_, Some(ttl)]))) => ttl,
            (Some(_), _) => Micros::MAX,
        }
    }

    /// A warning for each temporal join with unbounded state: it [retains all versions](Plan::version_history) of an unbounded table.
    pub fn unbounded_histories(&self) -> Vec<String> {
        let warning = |join: &Step| {
            let hiding = self.step_hiding_rows_from(join).filter(|_| self.version_history(join) == Micros::MAX)?;
            let tables = self.sources_of(join.inputs[1].from);
            let (_, versions) = self.sources().find(|(id, table)| tables.contains(id) && !table.source.bounded())?;
            Some(format!(
                "step \"{}\" keeps all versions for ever, because a later change may let an old row pass step \"{}\". Put the temporal join \
                 first, or give table '{}' the option 'state.ttl'",
                join.name, self.steps[hiding].name, versions.table
            ))
        };
        self.steps.iter().filter_map(warning).collect()
    }

    /// If `join` is a temporal join of changes, a step before it that may hold a row back until some later change.
    fn step_hiding_rows_from(&self, join: &Step) -> Option<StepId> {
        if !join.joins_changes_with_versions() {
            return None;
        }
        let mut before = upstream(&self.steps, join.inputs[0].from, |step| match step.emit {
            _ if step.joins_changes_with_versions() => &step.inputs[..1],
            Emit::Updating => &step.inputs,
            _ => &[],
        });
        before.find(|id| self.hides_rows(&self.steps[*id]))
    }

    fn hides_rows(&self, step: &Step) -> bool {
        let changes =
            step.inputs.iter().map(|input| &self.steps[input.from]).find(|input| input.emit == Emit::Updating);
        match (&step.action, changes) {
            // an old row enters the top-N when a higher-ranked one is retracted, or when a new one pushes it past the OFFSET
            (Action::Top(top) | Action::TopWithinTtl(top, _), _) => changes.is_some() || top.skip > 0,
            (Action::Reduce(spec), _) if let Reduction::First { skip, .. } = spec.reduction => {
                changes.is_some() || skip > 0
            }
            (Action::Transform(stages), Some(input)) => stages.iter().enumerate().any(|(n, stage)| {
                let is_filter_or_unnest = matches!(stage.transform, Transform::Filter(_) | Transform::Unnest { .. });
                is_filter_or_unnest && !unpacks_matches(stage, n, input)
            }),
            (Action::Lookup(spec), Some(_)) => spec.kind != JoinKind::Left,
            (Action::Join(spec), Some(_)) => spec.kind != JoinKind::Left,
            _ => false,
        }
    }
}

/// True if `stage`, number `n` of the step behind `input`, only completes a join: it unnests the results of a lookup, or drops the rows
/// for which a temporal join has found no version.
fn unpacks_matches(stage: &Stage, n: usize, input: &Step) -> bool {
    match (n, &stage.transform, &input.action) {
        (0, Transform::Unnest { .. }, Action::MatchRetractions(RetractionMatching::Lookups)) => true,
        // the first stage has unpacked the version, whose time is the last column
        (1, Transform::Filter(keep), Action::KeptResults(spec)) if spec.keeps_versions() => {
            let mut read = Vec::new();
            keep.collect_columns(&mut read);
            read == [stage.schema.fields().len() - 1]
        }
        _ => false,
    }
}
