//! The lineage of rows: digests of the tables, formats, conditions, expressions and functions that they are made by.
//!
//! Checkpoints store it for each step with state, and for each sink and view. A step whose lineage has changed holds rows that its query no
//! longer gives. Each column has a digest of its own, so the lineage depends neither on the columns that other queries read, nor on names.

mod trace;

pub use trace::Trace;

use crate::canonical::{Encoder, Mode, Scope, named_columns, node, unordered};
use crate::{Action, OutputColumn, Plan, Reduction, SinkStep, Step, StepId, upstream};
use highwater_connector::column_lists::COLUMN_LIST;
use std::collections::{BTreeMap, BTreeSet};

/// The options that say which table outside a sink writes. Its address may change with a failover.
const TARGET_OPTIONS: [&str; 4] = ["path", "topic", "table-name", "table"];

/// The digests of a step's rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    /// Of the rows with all their columns, and of the table outside that a sink writes.
    pub rows: String,
    /// Of the keys that a sink gets. Without a key, each row is its own.
    pub keys: String,
    /// Of the way in which those keys follow from the last steps with state before the sink.
    pub keys_of_state: String,
    /// Of each column outside the key that a table's newest rows have, by its name.
    pub columns: BTreeMap<String, String>,
}

impl Plan {
    /// Lets lineages know the renamed tables by their [first names](crate::Choices::first_names).
    pub fn apply_first_names(&mut self, names: &BTreeMap<String, String>) {
        self.choices.first_names.clone_from(names);
        if names.is_empty() {
            return;
        }
        for step in self.steps.iter_mut() {
            if let Action::Source(source) = &mut step.action {
                source.first_name = names.get(&source.table).cloned();
            }
        }
    }

    /// The lineage of the rows and columns that each step emits.
    pub fn traces(&self) -> Vec<Trace> {
        self.traces_from(Mode::Exact, &|_| None)
    }

    /// The lineages of the steps with state, the sinks and the views. `state_name` gives the name of a step's state in checkpoints.
    pub fn lineages(&self, state_name: impl Fn(&Step) -> String) -> BTreeMap<StepId, Lineage> {
        let keeps_rows = |step: &Step| step.has_state() && !matches!(step.action, Action::Sort(_));
        let whole = self.traces();
        let from_state = self.traces_from(Mode::Exact, &|step| keeps_rows(step).then(|| state_name(step)));
        let lineage = |id: StepId| {
            let step = &self.steps[id];
            match &step.action {
                Action::Sink(sink) => self.lineage_of_sink(id, sink, &whole, &from_state[id]),
                // its output depends on how many queries share it, its state does not
                Action::Aggregate(spec) => {
                    let scope = whole[step.inputs[0].from].scope(&spec.input);
                    let calls = spec.calls.iter().map(|call| Encoder::new(Mode::Exact).aggregate(call, scope));
                    Lineage { rows: unordered(&whole[id].rows(), calls), ..Lineage::default() }
                }
                // its columns are those that any query reads
                Action::Upsert { key, .. } => {
                    let values = step.schema.fields().iter().enumerate().filter(|(column, _)| !key.contains(column));
                    let columns =
                        values.map(|(column, field)| (field.name().clone(), whole[id].columns[column].clone()));
                    Lineage { rows: whole[id].rows(), columns: columns.collect(), ..Lineage::default() }
                }
                _ => Lineage { rows: whole[id].digest(), ..Lineage::default() },
            }
        };
        let with_state = (0..self.steps.len()).filter(|id| self.steps[*id].has_state());
        with_state.chain(self.outputs()).map(|id| (id, lineage(id))).collect()
    }

    /// For each step, the names of the sinks and views that its rows reach.
    pub fn outputs_by_step(&self) -> Vec<BTreeSet<String>> {
        let mut names = vec![BTreeSet::new(); self.steps.len()];
        for output in self.outputs() {
            for id in upstream(&self.steps, output, |step| &step.inputs).filter(|id| *id != output) {
                names[id].insert(self.steps[output].name.clone());
            }
        }
        names
    }

    fn lineage_of_sink(&self, id: StepId, sink: &SinkStep, whole: &[Trace], from_state: &Trace) -> Lineage {
        // The column lists follow from the other columns.
        let schema = &self.steps[id].schema;
        let width = schema.index_of(COLUMN_LIST).ok();
        let rows = width.map_or_else(|| whole[id].digest(), |width| whole[id].digest_of(0..width));
        let columns = 0..width.unwrap_or(schema.fields().len());
        let key = columns.filter(|column| !sink.replaces_by_key() || sink.key.contains(column));
        let keys_of = |step: StepId| whole[step].digest_of(key.clone());
        // a step that chooses one row of each key leaves the keys as they are
        let chooses = |step: &StepId| {
            let Action::Reduce(spec) = &self.steps[*step].action else { return false };
            matches!(spec.reduction, Reduction::First { skip: 0, limit: Some(1), .. })
                && sink.replaces_by_key()
                && spec.keys == sink.key
                && keys_of(*step) == keys_of(id)
        };
        let choice = upstream(&self.steps, id, |step| &step.inputs).find(chooses);
        Lineage {
            rows: node(&rows, TARGET_OPTIONS.iter().filter_map(|option| sink.options.get(*option))),
            keys: keys_of(choice.map_or(id, |choice| self.steps[choice].inputs[0].from)),
            keys_of_state: from_state.digest_of(key.clone()),
            columns: BTreeMap::new(),
        }
    }

    /// The trace of each step. That of a step whose state `state_name` names begins there.
    pub(crate) fn traces_from(&self, mode: Mode, state_name: &dyn Fn(&Step) -> Option<String>) -> Vec<Trace> {
        let mut traces: Vec<Trace> = Vec::with_capacity(self.steps.len());
        for step in &self.steps {
            traces.push(match state_name(step) {
                Some(name) => {
                    Trace::starting_at(&name, stored_results(step).iter().map(|column| node(&name, [column])).collect())
                }
                None => Trace::of(step, &self.steps, &traces, mode),
            });
        }
        traces
    }
}

/// Identifies each output column of `step` within its state, whatever has been computed upstream.
fn stored_results(step: &Step) -> Vec<String> {
    let Action::Aggregate(spec) = &step.action else { return named_columns(&step.schema) };
    let names = named_columns(&spec.input);
    let scope = Scope { columns: &names, schema: &spec.input };
    let mut encoder = Encoder::new(Mode::Formula);
    let column = |column: &OutputColumn| match column {
        OutputColumn::Key(key) => encoder.expr(&spec.keys[*key].0, scope),
        OutputColumn::Call(call) => encoder.aggregate(&spec.calls[*call], scope),
        OutputColumn::WindowStart => "window start".to_owned(),
        OutputColumn::WindowEnd => "window end".to_owned(),
        OutputColumn::WindowTime => "window time".to_owned(),
    };
    spec.output.iter().map(column).collect()
}
