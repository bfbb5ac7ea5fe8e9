//! Makes the descriptor of each step with state.

use super::{Columns, Derivation, Formula, Kind, StateColumn, StateDescriptor};
use crate::canonical::{Encoder, Mode, Scope, named_columns, node, optional, types};
use crate::canonical_actions::zone;
use crate::{Action, Aggregation, Emit, Plan, Step, StepId, Trace, legacy};
use arrow::datatypes::{DataType, Schema};
use std::collections::BTreeMap;

impl Plan {
    /// The descriptors of the steps that have state.
    pub fn state_descriptors(&self) -> BTreeMap<StepId, StateDescriptor> {
        let describer = Describer {
            plan: self,
            exact: self.traces(),
            unguarded: self.traces_from(Mode::Unguarded, &|_| None),
            older_versions: legacy::older_versions(self),
        };
        let describe = |(id, step): (StepId, &Step)| Some((id, describer.describe(id, Kind::of(step)?)));
        self.steps.iter().enumerate().filter_map(describe).collect()
    }
}

struct Describer<'a> {
    plan: &'a Plan,
    exact: Vec<Trace>,
    unguarded: Vec<Trace>,
    older_versions: BTreeMap<StepId, u32>,
}

impl Describer<'_> {
    fn describe(&self, id: StepId, kind: Kind) -> StateDescriptor {
        let steps = &self.plan.steps;
        let declaration = self.plan.declaration(id);
        let (key, columns) = self.key_and_columns(id, declaration.columns);
        let retracts = |from: StepId| match steps[from].action {
            Action::PreAggregate(_) => steps[steps[from].inputs[0].from].emit == Emit::Updating,
            _ => steps[from].emit == Emit::Updating,
        };
        let common =
            [zone(&steps[id]), steps[id].forgets().to_string(), optional(self.plan.sink_of_stable_positions(id))];
        StateDescriptor {
            kind: kind.name().to_owned(),
            version: self.older_versions.get(&id).copied().unwrap_or(kind.version()),
            parameters: self.derive(id, &|encoder, inputs| {
                node("parameters", (declaration.parameters)(encoder, inputs).iter().chain(&common))
            }),
            rows: self.exact[id].rows(),
            origin: self.exact[id].origin.clone(),
            retracts: steps[id].inputs.iter().all(|input| retracts(input.from)),
            key,
            columns,
        }
    }

    fn key_and_columns(&self, id: StepId, declared: Columns) -> (Vec<usize>, Vec<StateColumn>) {
        let step = &self.plan.steps[id];
        let with_input = |key: &[usize]| (key.to_vec(), self.output_columns(step.inputs[0].from));
        match declared {
            Columns::None => Default::default(),
            Columns::Input(key) => with_input(key),
            Columns::Output(key) => (key.to_vec(), self.output_columns(id)),
            Columns::Aggregate(spec) => ((0..spec.keys.len()).collect(), self.aggregate_columns(id, spec)),
            Columns::Join(spec) => {
                let (mut key, mut columns) = with_input(spec.route(0).key());
                key.extend(spec.route(1).key().iter().map(|column| columns.len() + column));
                let right = self.output_columns(step.inputs[1].from);
                columns.extend(right.into_iter().map(|column| StateColumn { input: 1, ..column }));
                (key, columns)
            }
            Columns::Call(spec) => {
                let output = self.output_columns(id);
                let stored = spec.arguments.iter().map(|column| &output[*column]).chain(output.last());
                let mut columns: Vec<_> =
                    stored.map(|column| StateColumn { nullable: true, ..column.clone() }).collect();
                "result".clone_into(&mut columns[spec.arguments.len()].name);
                ((0..spec.arguments.len()).collect(), columns)
            }
        }
    }

    /// The columns that step `id` emits.
    fn output_columns(&self, id: StepId) -> Vec<StateColumn> {
        let digests = self.exact[id].columns.iter().zip(&self.unguarded[id].columns);
        let columns = self.plan.steps[id].schema.fields().iter().zip(digests);
        let columns = columns.map(|(field, (lineage, unguarded))| StateColumn {
            name: field.name().clone(),
            input: 0,
            data_type: types::as_stored(field.data_type()),
            nullable: field.is_nullable(),
            derivation: derivation(lineage.clone(), unguarded.clone(), None),
        });
        columns.collect()
    }

    fn aggregate_columns(&self, id: StepId, spec: &Aggregation) -> Vec<StateColumn> {
        let mut columns = Vec::new();
        let mut add = |name: String, data_type: &DataType, derivation: Derivation| {
            columns.push(StateColumn {
                name,
                input: 0,
                data_type: types::as_stored(data_type),
                nullable: true,
                derivation,
            });
        };
        for (key, field) in &spec.keys {
            add(
                field.name().clone(),
                field.data_type(),
                self.derive(id, &|encoder, inputs| encoder.expr(key, inputs[0])),
            );
        }
        for call in spec.calls.iter().filter(|_| !self.plan.steps[id].keeps_distinct_keys()) {
            // a sum restores its state in either width
            let fields =
                call.with_null_for_overflow(false).state_fields().expect("a planned aggregate knows its state");
            // the bytes of a sketch depend on the exact types of its arguments, and cannot be cast
            let is_opaque = !call.is_external() && fields.iter().any(|field| has_bytes(field.data_type()));
            let argument_types = optional(is_opaque.then(|| call.encode_argument_types(&spec.input)));
            for (n, field) in fields.iter().enumerate() {
                let part = format!("field {n} of {}", fields.len());
                let derivation = self
                    .derive(id, &|encoder, inputs| node(&part, [&encoder.aggregate(call, inputs[0]), &argument_types]));
                add(call.to_string(), field.data_type(), derivation);
            }
        }
        columns
    }

    /// Runs `encode` over the inputs of step `id` in each mode.
    fn derive(&self, id: StepId, encode: &dyn Fn(&mut Encoder, &[Scope]) -> String) -> Derivation {
        let step = &self.plan.steps[id];
        let schemas: Vec<&Schema> = match &step.action {
            Action::Aggregate(spec) => vec![spec.input.as_ref()],
            _ => step.inputs.iter().map(|input| self.plan.steps[input.from].schema.as_ref()).collect(),
        };
        let traced = |mode: Mode, traces: &[Trace]| {
            let inputs = step.inputs.iter().zip(&schemas).map(|(input, schema)| traces[input.from].scope(schema));
            encode(&mut Encoder::new(mode), &Vec::from_iter(inputs))
        };
        let names: Vec<Vec<String>> = schemas.iter().copied().map(named_columns).collect();
        let inputs: Vec<Scope> =
            names.iter().zip(&schemas).map(|(columns, schema)| Scope { columns, schema }).collect();
        let mut encoder = Encoder::new(Mode::Formula);
        let formula = Formula { digest: node("formula", [encode(&mut encoder, &inputs)]), guards: encoder.guards };
        derivation(traced(Mode::Exact, &self.exact), traced(Mode::Unguarded, &self.unguarded), Some(formula))
    }
}

fn derivation(lineage: String, unguarded: String, formula: Option<Formula>) -> Derivation {
    Derivation { unguarded: (unguarded != lineage).then_some(unguarded), lineage, formula }
}

fn has_bytes(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(element) => has_bytes(element.data_type()),
        _ => matches!(data_type, DataType::Binary | DataType::LargeBinary | DataType::BinaryView),
    }
}
