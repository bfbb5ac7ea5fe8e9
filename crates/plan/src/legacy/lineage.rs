//! The lineages that 0.3.0 stores, which are digests of printed text.

use super::text::action;
use crate::expr::{AggregateCall, Expr, OverCall};
use crate::lineage::{Lineage, TARGET_OPTIONS};
use crate::{
    Action, Aggregation, Grouping, JoinKind, JoinScope, JoinStep, OutputColumn, Plan, Reduction, RetractionMatching,
    SourceStep, Step, StepId, Steps, Transform, WEIGHT,
};
use std::collections::{BTreeMap, BTreeSet};

/// Digests of the rows that exist after a step, and of each of their columns.
#[derive(Clone)]
struct Trace {
    rows: String,
    columns: Vec<String>,
}

/// The lineages of the steps with state, the sinks and the views. `state_name` gives the name of a step's state in checkpoints.
pub fn lineages(plan: &Plan, state_name: &dyn Fn(&Step) -> String) -> BTreeMap<StepId, Lineage> {
    let keeps_rows = |step: &Step| step.has_state() && !matches!(step.action, Action::Sort(_));
    let (whole, from_state) = (traces(plan, |_| None), traces(plan, |step| keeps_rows(step).then(|| state_name(step))));
    let lineage = |(id, step): (StepId, &Step)| match &step.action {
        Action::Sink(sink) => {
            let key = || (0..step.schema.fields().len()).filter(|n| !sink.replaces_by_key() || sink.key.contains(n));
            let (keys, keys_of_state) = (whole[id].digest_of(key()), from_state[id].digest_of(key()));
            let keys = keys_before_choice(plan, id, &sink.key, &keys, &whole).unwrap_or(keys);
            let target = TARGET_OPTIONS.iter().filter_map(|option| sink.options.get(*option).cloned());
            Some((
                id,
                Lineage { rows: digest(target.chain([whole[id].digest()])), keys, keys_of_state, ..Lineage::default() },
            ))
        }
        // its output depends on how many queries share it, its state does not
        Action::Aggregate(spec) => {
            let calls = spec.calls.iter().map(|call| whole[step.inputs[0].from].call(call));
            Some((id, Lineage { rows: digest(calls.chain([whole[id].rows.clone()])), ..Lineage::default() }))
        }
        // its columns are those that any query reads
        Action::Upsert { key, .. } => {
            let values = step.schema.fields().iter().enumerate().filter(|(column, _)| !key.contains(column));
            let columns = values.map(|(column, field)| (field.name().clone(), whole[id].at(column).to_owned()));
            Some((id, Lineage { rows: whole[id].rows.clone(), columns: columns.collect(), ..Lineage::default() }))
        }
        action => (step.has_state() || matches!(action, Action::View(_)))
            .then(|| (id, Lineage { rows: whole[id].digest(), ..Lineage::default() })),
    };
    plan.steps.iter().enumerate().filter_map(lineage).collect()
}

/// The digest of the columns `key` in front of the step that chooses one row of each of the `keys` of sink `id`, if it has such a step.
/// That leaves the keys as they are.
fn keys_before_choice(plan: &Plan, id: StepId, key: &[usize], keys: &str, traces: &[Trace]) -> Option<String> {
    let keys_of = |step: StepId| traces[step].digest_of(BTreeSet::from_iter(key).into_iter().copied());
    let chooses = |step: &StepId| {
        let Action::Reduce(spec) = &plan.steps[*step].action else { return false };
        matches!(spec.reduction, Reduction::First { skip: 0, limit: Some(1), .. }) && spec.keys == key
    };
    let choice = (0..id).filter(chooses).find(|step| keys_of(*step) == keys)?;
    Some(keys_of(plan.steps[choice].inputs[0].from))
}

/// The trace of each step. That of a step which `origin` names begins there.
fn traces(plan: &Plan, origin: impl Fn(&Step) -> Option<String>) -> Vec<Trace> {
    let mut traces: Vec<Trace> = Vec::with_capacity(plan.steps.len());
    for step in &plan.steps {
        let inputs: Vec<&Trace> = step.inputs.iter().map(|input| &traces[input.from]).collect();
        let trace = match origin(step) {
            Some(name) => Trace::of_state(name, step),
            None => Trace::of(step, &inputs, &plan.steps),
        };
        traces.push(trace);
    }
    traces
}

impl Trace {
    fn of(step: &Step, inputs: &[&Trace], steps: &Steps) -> Trace {
        match (&step.action, inputs) {
            (Action::Source(source), _) => Trace::of_source(source, step),
            (Action::Transform(stages), [input]) => stages
                .iter()
                .fold((*input).clone(), |trace, stage| trace.after(&stage.transform, stage.schema.fields().len())),
            (Action::Aggregate(spec), [input]) => input.grouped(spec, step),
            (Action::Join(spec), [left, right]) if only_adds_columns(spec, step, steps) => {
                let joined = Trace::of_join(spec, step, [left, right]);
                let own = spec.sides[0].output.iter().map(|column| left.at(*column).to_owned());
                let added = joined.columns[own.len()..].iter().map(|column| digest([&joined.rows, column]));
                Trace { rows: left.rows.clone(), columns: own.chain(added).collect() }
            }
            (Action::Join(spec), [left, right]) => Trace::of_join(spec, step, [left, right]),
            (Action::Upsert { key, .. }, [input]) => {
                Trace { rows: input.digest_of(key.iter().copied()), columns: input.columns.clone() }
            }
            (
                Action::PreAggregate(_)
                | Action::CollectionInput(_)
                | Action::Consolidate
                | Action::MatchRetractions(RetractionMatching::WithinEpoch | RetractionMatching::Deferred)
                | Action::NetChanges(_)
                | Action::Sort(_)
                | Action::Sink(_)
                | Action::View(_),
                [input],
            ) => (*input).clone(),
            (Action::Union, _) => {
                let column = |n: usize| digest(inputs.iter().filter_map(|input| input.columns.get(n)));
                let rows = digest(inputs.iter().map(|input| &input.rows));
                Trace { rows, columns: (0..step.schema.fields().len()).map(column).collect() }
            }
            _ => Trace::opaque(digest(inputs.iter().map(|input| input.digest()).chain([operation(step)])), step),
        }
    }

    fn of_source(source: &SourceStep, step: &Step) -> Trace {
        let values = source.source.digest().map(|digest| blake3::Hash::from_bytes(digest).to_string());
        let column = |(n, field): (usize, &arrow::datatypes::FieldRef)| {
            source.columns.get(n).map_or_else(|| digest([field.name()]), digest_of_expr)
        };
        let columns = step.schema.fields().iter().enumerate().map(column).collect();
        Trace { rows: digest([&source.table].into_iter().chain(&values).chain(&source.format_options)), columns }
    }

    /// The rows of the state called `name`, which `step` has.
    fn of_state(name: String, step: &Step) -> Trace {
        let of_columns = |columns: Vec<String>| Trace { rows: name.clone(), columns };
        match &step.action {
            Action::Upsert { .. } => {
                of_columns(step.schema.fields().iter().map(|field| field.name().clone()).collect())
            }
            Action::Aggregate(spec) => of_columns(spec.output.iter().map(|column| format!("{column:?}")).collect()),
            _ => Trace::opaque(name, step),
        }
    }

    fn of_join(spec: &JoinStep, step: &Step, inputs: [&Trace; 2]) -> Trace {
        let condition = spec.condition.iter().map(|condition| {
            let columns = condition.reads.iter().map(|(side, column)| inputs[*side].at(*column).to_owned());
            Trace { rows: String::new(), columns: columns.collect() }.value(&condition.expr)
        });
        let sides = [0, 1].map(|side| inputs[side].digest_of(spec.sides[side].keys.iter().copied()));
        let kind = format!("{:?} {:?} {}", spec.kind, spec.scope, spec.nulls_equal);
        let rows = digest(condition.chain(sides).chain([kind]));
        let of_side = |side: usize| {
            let output = spec.sides[side].output.iter();
            output.map(move |column| digest([&side.to_string(), inputs[side].at(*column)]))
        };
        Trace { rows, columns: of_side(0).chain(of_side(1)).collect() }.widened(step.schema.fields().len())
    }

    /// Rows each of whose columns may depend on all that they are made of.
    fn opaque(rows: String, step: &Step) -> Trace {
        Trace { rows, columns: Vec::new() }.widened(step.schema.fields().len())
    }

    /// Adds columns that the step has made, up to `width`.
    fn widened(mut self, width: usize) -> Trace {
        let known = self.columns.len();
        self.columns.extend((0..width.saturating_sub(known)).map(|n| digest([&self.rows, &n.to_string()])));
        self
    }

    /// The rows after `transform`, which have `width` columns.
    fn after(mut self, transform: &Transform, width: usize) -> Trace {
        let change = match transform {
            Transform::Project(values) => {
                return Trace { columns: values.iter().map(|value| self.value(value)).collect(), rows: self.rows };
            }
            Transform::Filter(keep) => self.value(keep),
            Transform::Unnest { column, .. } => {
                // the digest includes the input rows, so that two UNNESTs of the same array get different ones
                self.columns[*column] = digest(["element", &self.rows, self.at(*column)]);
                self.columns[*column].clone()
            }
            Transform::AssignWindows { time, windows } => format!("{} {windows:?}", self.at(*time)),
        };
        Trace { rows: digest([self.rows, change]), columns: self.columns }.widened(width)
    }

    fn grouped(&self, spec: &Aggregation, step: &Step) -> Trace {
        let keys: Vec<String> = spec.keys.iter().map(|(key, _)| self.value(key)).collect();
        let grouping = match spec.grouping {
            Grouping::Windowed { time, windows } => format!("{} {windows:?}", self.at(time)),
            Grouping::Attached { start, end } => format!("{} {}", self.at(start), self.at(end)),
            Grouping::Session { time, gap } => format!("{} {gap}", self.at(time)),
            Grouping::Final | Grouping::Updating => "group".to_owned(),
        };
        let zone = step.zone.map(|zone| zone.0.to_string());
        let rows = digest([&self.rows, &grouping].into_iter().chain(&keys).chain(&zone));
        let column = |column: &OutputColumn| match column {
            OutputColumn::Key(key) => keys[*key].clone(),
            OutputColumn::Call(call) => self.call(&spec.calls[*call]),
            bound => format!("{bound:?}"),
        };
        Trace { columns: spec.output.iter().map(column).collect(), rows }
    }

    /// The digest of `call` over these rows.
    fn call(&self, call: &AggregateCall) -> String {
        let shown = call.with_display_columns(|index, _| self.reference(index)).unwrap_or_else(|_| call.clone());
        digest([shown.without_label().to_string()].into_iter().chain(call.unprinted_parts()))
    }

    /// The digest of `expr` over these rows.
    fn value(&self, expr: &Expr) -> String {
        match expr.as_column() {
            Some(index) => self.at(index).to_owned(),
            None => digest_of_expr(expr.replace_columns(|index, _| self.reference(index)).as_ref().unwrap_or(expr)),
        }
    }

    /// A reference to column `index` that is named by its digest.
    fn reference(&self, index: usize) -> Expr {
        Expr::column(self.at(index), index)
    }

    /// The digest of column `index`. Some steps read the weight, which follows the columns.
    fn at(&self, index: usize) -> &str {
        self.columns.get(index).map_or(WEIGHT, String::as_str)
    }

    fn digest(&self) -> String {
        self.digest_of(0..self.columns.len())
    }

    fn digest_of(&self, columns: impl Iterator<Item = usize>) -> String {
        digest(columns.map(|column| self.at(column)).chain([self.rows.as_str()]))
    }
}

/// True if the join `step` has exactly one result for each row of its left side.
fn only_adds_columns(spec: &JoinStep, step: &Step, steps: &Steps) -> bool {
    spec.kind == JoinKind::Left
        && spec.scope == JoinScope::Always
        && steps.properties(step.inputs[1].from).keys.is_unique(&spec.sides[1].keys)
}

/// The operator of `step` as text, without the numbers of other steps.
fn operation(step: &Step) -> String {
    match &step.action {
        Action::Recurse { distinct, .. } => format!("recurse {distinct}"),
        Action::LateRows { lateness, .. } => format!("{lateness:?}"),
        _ => {
            let mut text = String::new();
            action(step, &mut text).expect("a String takes all, and aggregates that were planned know their states");
            text.extend(step.action.window_functions().iter().flat_map(OverCall::unprinted_parts));
            text.extend(step.action.clone().expressions_mut().into_iter().flat_map(|expr| expr.unprinted_parts()));
            if let Action::Reduce(spec) = &step.action
                && let Reduction::Aggregate(spec) = &spec.reduction
            {
                text.extend(spec.calls.iter().flat_map(AggregateCall::unprinted_parts));
            }
            text
        }
    }
}

fn digest_of_expr(expr: &Expr) -> String {
    digest([expr.to_string()].into_iter().chain(expr.unprinted_parts()))
}

fn digest(parts: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(part.as_ref().as_bytes()).update(&[0]);
    }
    hasher.finalize().to_hex()[..16].to_owned()
}
