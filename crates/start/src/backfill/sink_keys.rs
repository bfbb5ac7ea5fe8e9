//! Finds the state in which checkpoints have the keys of each sink: that of a step, or else a key log (ADR 48).

use super::roles::{KeyRecord, LogRole, back_to_state, holds_rows};
use super::supply::has_results_in_state;
use arrow::datatypes::{Fields, Schema, SchemaRef};
use highwater_checkpoint::sink_keys::{KeyColumn, SinkKeys};
use highwater_connector::{Changes, Delivery};
use highwater_core::batch::{type_name, with_weight};
use highwater_plan::copies::keeps_only_keys;
use highwater_plan::{Action, Emit, OutputColumn, Plan, RetractionMatching, SinkStep, StepId, Transform, upstream};
use std::collections::BTreeSet;

/// A sink from which a row can be deleted if only its key is known.
pub struct KeyedSink<'a> {
    plan: &'a Plan,
    /// The sink's index in the plan.
    pub id: StepId,
    /// Its definition.
    pub step: &'a SinkStep,
    /// The columns of the PRIMARY KEY and the one that routes a row to its target, in the order of the table's columns.
    pub key: Vec<usize>,
}

impl<'a> KeyedSink<'a> {
    /// Step `id`, if it is such a sink.
    pub fn of(plan: &'a Plan, id: StepId) -> Option<Self> {
        let Action::Sink(step) = &plan.steps[id].action else { return None };
        let destination = step.sink.destination_column();
        let key = BTreeSet::from_iter(step.key.iter().copied().chain(destination)).into_iter().collect();
        let is_keyed = step.replaces_by_key()
            && can_delete(plan, id, step)
            && (step.sink.deletes_by_key_alone() || destination.is_some());
        is_keyed.then_some(KeyedSink { plan, id, step, key })
    }

    /// All such sinks of `plan`.
    pub fn all(plan: &'a Plan) -> impl Iterator<Item = Self> {
        plan.sinks().filter_map(|(id, _)| KeyedSink::of(plan, id))
    }

    /// The step whose output the sink gets.
    pub fn input(&self) -> StepId {
        self.plan.steps[self.id].inputs[0].from
    }

    /// The last step of the sink's query. Its changelog still has the old row of each update.
    pub fn query(&self) -> StepId {
        let input = &self.plan.steps[self.input()];
        if matches!(input.action, Action::NetChanges(_)) { input.inputs[0].from } else { self.input() }
    }

    /// The columns of an entry of a key log.
    pub fn entry_schema(&self) -> SchemaRef {
        let rows = &self.plan.steps[self.input()].schema;
        let fields: Fields = self.key.iter().map(|column| rows.field(*column).clone().with_nullable(true)).collect();
        with_weight(&Schema::new(fields))
    }

    /// How a run without a checkpoint records the keys.
    pub(crate) fn first_record(&self) -> KeyRecord {
        if self.keys_in_state().is_some() {
            return KeyRecord::State;
        }
        let log = self.new_log(&BTreeSet::new());
        KeyRecord::Log(if self.can_have_log() { log } else { log.limited(String::new(), true) })
    }

    /// An empty log that gets all rows of the query, under a name that is not `taken`.
    pub(super) fn new_log(&self, taken: &BTreeSet<&String>) -> LogRole {
        let mut names = (1..).map(|number| format!("keys of {} ({number})", self.plan.steps[self.id].name));
        let steps = &self.plan.steps;
        // a table that keeps only keys does not retract the old row of an update
        let sums_weights = steps.properties(self.query()).keys.is_unique(&self.key)
            && !back_to_state(self.plan, self.id).any(|before| keeps_only_keys(self.plan, before));
        let name = names.find(|name| !taken.contains(name)).expect("there are fewer states than numbers");
        LogRole { name, is_new: true, copied: None, sums_weights, replaced_query: None, is_complete: true }
    }

    /// True if keys leave the sink when their rows leave the state. Otherwise a log would grow in a pipeline whose state is bounded.
    pub(super) fn can_have_log(&self) -> bool {
        let steps = &self.plan.steps;
        let is_bounded = |id: StepId| match &steps[id].action {
            Action::MatchRetractions(RetractionMatching::UntilExpired(_)) => false,
            Action::Source(_) | Action::KeptResults(_) => steps[id].emit == Emit::Updating,
            _ if steps[id].joins_changes_with_versions() => steps[id].expiry.is_none(),
            _ => !holds_rows(&steps[id]) || has_results_in_state(&steps[id]) || steps[id].retracts_expired_rows(),
        };
        steps[self.query()].emit == Emit::Updating
            && !upstream(steps, self.id, |step| &step.inputs).any(|id| steps[id].forgets())
            && back_to_state(self.plan, self.id).all(is_bounded)
    }

    /// The keys as the log called `name` has them.
    pub fn keys_in_log(&self, name: &str) -> SinkKeys {
        let columns = self.describe_columns(0..);
        SinkKeys { state: name.to_owned(), is_log: true, columns, count_column: Some(self.key.len()), kept_from: None }
    }

    /// The `stored` keys with their columns in the order of the present key. None unless that has the same names.
    pub(super) fn with_present_columns(&self, stored: &SinkKeys) -> Option<SinkKeys> {
        let find = |column: &KeyColumn| stored.columns.iter().find(|old| old.name == column.name).cloned();
        let columns: Vec<KeyColumn> = self.describe_columns(0..).iter().map(find).collect::<Option<_>>()?;
        (stored.columns.len() == columns.len()).then(|| SinkKeys { columns, ..stored.clone() })
    }

    /// The step whose state has exactly the keys that the query gives. The state is named after the step.
    pub fn keys_in_state(&self) -> Option<(StepId, SinkKeys)> {
        let (id, columns) = self.trace_key()?;
        let step = &self.plan.steps[id];
        let mut count_column = None;
        let state_key: Vec<usize> = match &step.action {
            _ if step.forgets() || step.inputs.iter().any(|input| input.route.key().is_empty()) => return None,
            Action::Upsert { key, .. } => key.clone(),
            Action::Aggregate(spec) if step.emit == Emit::Updating && has_results_in_state(step) => {
                if let Some(count) = spec.present {
                    let widths = spec.calls[..count].iter().map(|call| Some(call.state_fields().ok()?.len()));
                    count_column = Some(spec.keys.len() + widths.sum::<Option<usize>>()?);
                }
                let output_of = |key| spec.output.iter().position(|column| *column == OutputColumn::Key(key));
                (0..spec.keys.len()).map(output_of).collect::<Option<_>>()?
            }
            _ => return None,
        };
        let index_of = |column: &usize| state_key.iter().position(|key| key == column);
        let indices: Vec<usize> = columns.iter().map(index_of).collect::<Option<_>>()?;
        let keys = SinkKeys {
            state: step.name.clone(),
            is_log: false,
            columns: self.describe_columns(indices),
            count_column,
            kept_from: None,
        };
        state_key.iter().all(|key| columns.contains(key)).then_some((id, keys))
    }

    /// Follows the key back through projections. Returns the first other step and its columns, unless rows or keys change on the way.
    fn trace_key(&self) -> Option<(StepId, Vec<usize>)> {
        let steps = &self.plan.steps;
        let mut id = self.query();
        let mut columns = self.key.clone();
        loop {
            let stages = match &steps[id].action {
                Action::Consolidate => &[][..],
                Action::Transform(stages) if self.plan.source_of_failing_rows(id).is_none() => &stages[..],
                _ => return Some((id, columns)),
            };
            id = steps[id].inputs[0].from;
            for (number, stage) in stages.iter().enumerate().rev() {
                let Transform::Project(values) = &stage.transform else { return None };
                let input = stages[..number].last().map_or(&steps[id].schema, |before| &before.schema);
                columns = columns.iter().map(|column| values[*column].as_distinct(input)).collect::<Option<_>>()?;
            }
        }
    }

    /// True if a column of the key is a bound of the windows of a GROUP BY.
    pub(super) fn has_window_in_key(&self) -> bool {
        self.key.iter().any(|column| is_bound_of_window(self.plan, self.input(), *column).unwrap_or(false))
    }

    /// The key columns, which have these `indices` in the key of a state.
    pub(super) fn describe_columns(&self, indices: impl IntoIterator<Item = usize>) -> Vec<KeyColumn> {
        let describe = |(column, index): (&usize, usize)| {
            let field = self.plan.steps[self.id].schema.field(*column);
            KeyColumn { name: field.name().clone(), data_type: type_name(field.data_type()), index }
        };
        self.key.iter().zip(indices).map(describe).collect()
    }
}

/// True if `sink`, step `id`, accepts deletions.
pub(super) fn can_delete(plan: &Plan, id: StepId, sink: &SinkStep) -> bool {
    match sink.sink.changes() {
        Changes::Keyed => true,
        Changes::All | Changes::Paired => plan.steps[id].emit == Emit::Updating,
        Changes::Upsert | Changes::AppendOnly => false,
    }
}

/// True if the target of `sink` can lose all its rows and get new ones at once.
pub(crate) fn can_replace_contents(sink: &SinkStep) -> bool {
    sink.replaces_by_key()
        && sink.delivery == Delivery::ExactlyOnce
        && sink.sink.staging().is_some_and(|staging| staging.can_replace_contents())
}

/// Whether `column` of step `id` is a bound of the windows of a GROUP BY. None if it is computed.
fn is_bound_of_window(plan: &Plan, id: StepId, mut column: usize) -> Option<bool> {
    let step = &plan.steps[id];
    let from = step.inputs.first()?.from;
    match &step.action {
        Action::Aggregate(spec) => {
            let output = spec.output.get(column)?;
            return Some(matches!(
                output,
                OutputColumn::WindowStart | OutputColumn::WindowEnd | OutputColumn::WindowTime
            ));
        }
        Action::Transform(stages) => {
            for (number, stage) in stages.iter().enumerate().rev() {
                let input = stages[..number].last().map_or(&plan.steps[from].schema, |before| &before.schema);
                match &stage.transform {
                    Transform::Project(values) => column = values.get(column)?.as_distinct(input)?,
                    Transform::Filter(_) => {}
                    Transform::Unnest { .. } | Transform::AssignWindows { .. } => return None,
                }
            }
        }
        Action::Sort(_) | Action::Consolidate | Action::NetChanges(_) => {}
        _ => return None,
    }
    is_bound_of_window(plan, from, column)
}
