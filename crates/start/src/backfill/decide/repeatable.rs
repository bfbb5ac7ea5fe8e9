//! Tells whether a query can be computed again without a surprise, and how much of its input that takes.

use super::{Decider, GoingBack};
use crate::backfill::open_input::reach_of;
use crate::backfill::roles::holds_rows;
use crate::backfill::supply::{Gone, Supplies, Supply};
use crate::backfill::verdict::Unrepeatable;
use highwater_core::time::Micros;
use highwater_plan::copies::source_of;
use highwater_plan::{Action, PresentEpochs, StepId, is_volatile};
use std::collections::BTreeMap;

impl Decider<'_> {
    /// What makes step `id` unrepeatable, if it is computed from these `supplies`.
    pub(super) fn unrepeatable_part(&self, id: StepId, supplies: &Supplies) -> Option<Unrepeatable> {
        let plan = self.plan;
        let of_computed = |step: StepId| {
            let action = &plan.steps[step].action;
            let function = action.external_functions().pop_first().map(Unrepeatable::Function);
            function.or_else(|| match action {
                Action::Lookup(_) => Some(Unrepeatable::Lookup),
                Action::CollectionInput(spec) if spec.presence == PresentEpochs::Own => Some(Unrepeatable::Lookup),
                Action::Custom(operator) => Some(Unrepeatable::Function(operator.name().to_owned())),
                Action::Transform(stages) => stages.iter().any(is_volatile).then_some(Unrepeatable::Chance),
                Action::ProcessingTime | Action::CurrentWatermark => Some(Unrepeatable::Arrival),
                _ => plan.steps[step].forgets().then_some(Unrepeatable::Arrival),
            })
        };
        let has_other_times = |step: StepId, supply: &Supply| match (&plan.steps[step].action, supply) {
            (Action::Source(source), Supply::Reread { .. } | Supply::RereadRecent(_)) => {
                source.value_columns().len() < source.columns.len() && plan.depends_on_arrival(id)
            }
            // The rows of a database table are only the last of its changes.
            _ => {
                source_of(plan, step).is_some_and(|table| table.source.log().is_some())
                    && self.suppliers.reads_arrival(id, step)
            }
        };

        let computed = supplies.by_step.iter().filter(|(_, supply)| supply.reads_inputs()).map(|(step, _)| *step);
        computed.chain([id]).find_map(of_computed).or_else(|| {
            let mut all = supplies.by_step.iter();
            all.any(|(step, supply)| has_other_times(*step, supply)).then_some(Unrepeatable::Arrival)
        })
    }

    /// The dead letters or late rows among `supplies`. A new query begins without them, but an edited one would lose those that it has.
    pub(super) fn rows_of_earlier_runs(&self, supplies: &Supplies) -> Option<Gone> {
        let is_of_run =
            |id: &StepId| matches!(self.plan.steps[*id].action, Action::DeadLetters | Action::LateRows { .. });
        let reason = "dead letters and late rows cannot be read again".to_owned();
        supplies.by_step.keys().any(is_of_run).then_some(Gone { reason, is_gap: false })
    }

    /// Finds the sources whose past only the open windows of append-only sinks need.
    pub(super) fn limit_rereads(&mut self) {
        if self.undo().is_some() {
            return;
        }
        let mut needed: BTreeMap<StepId, Option<Micros>> = BTreeMap::new();
        for output in self.plan.outputs().filter(|output| self.may_need_past(*output)) {
            let since = self.begin_of_open_windows(output);
            for source in self.plan.sources_of(output) {
                needed.entry(source).and_modify(|earliest| *earliest = since.min(*earliest)).or_insert(since);
            }
        }
        self.suppliers.needed_since = needed.into_iter().filter_map(|(source, since)| Some((source, since?))).collect();
    }

    fn may_need_past(&self, output: StepId) -> bool {
        let has_other_rows = |id: StepId| self.is_new(id) || self.is_outdated(id) || self.gains_values(id);
        let lacks_columns = |id: StepId| self.suppliers.null_columns.contains_key(&id);
        let is_written_again = has_other_rows(output) || self.is_refilled(output) || self.has_new_target(output);
        let goes_back = matches!(self.going_back, GoingBack::Restore { .. });
        (!self.is_continued_sink(output) && (is_written_again || goes_back))
            || self
                .upstream(output)
                .any(|id| holds_rows(&self.plan.steps[id]) && (has_other_rows(id) || lacks_columns(id)))
    }

    /// The event time of the earliest row that may count in a result which `output` has not got yet. None if it needs all rows.
    fn begin_of_open_windows(&self, output: StepId) -> Option<Micros> {
        let name = self.stored_names.get(&output).filter(|_| self.is_continued_sink(output))?;
        let manifest = self.suppliers.manifest;
        let feeds_output = |state: &String| manifest.lineages.get(state).is_some_and(|old| old.outputs.contains(name));
        let marks = manifest.steps.iter().filter(|state| feeds_output(&state.name)).map(|state| state.watermark);
        marks.min()?.moment()?.checked_sub(reach_of(self.plan, output)?)
    }
}
