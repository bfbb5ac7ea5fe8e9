//! Fuses consecutive joins of changelogs on the same key, so that one operator runs them all.
//!
//! The plan keeps its steps. The last join of a chain gets the operator, which reads the inputs of all the joins. The other joins, and the
//! projections between them, are not built. None of these steps has state in checkpoints, so fusing them does not affect a restore.

use super::{JoinAlgorithm, as_collection_join};
use crate::{Action, Emit, JoinKind, JoinStep, Plan, StepId, Transform};
use arrow::datatypes::SchemaRef;
use std::sync::Arc;

/// One or more joins with [`JoinAlgorithm::Updating`] on the same key.
#[derive(Debug, Clone)]
pub struct JoinChain {
    /// Both inputs of the first join, then the second input of each further one.
    pub inputs: Vec<ChainInput>,
    /// The origin of each column of the last join.
    pub columns: Vec<ChainColumn>,
    /// True if NULL equals NULL in the key.
    pub nulls_equal: bool,
    /// The joins and projections before the last join, in the order of the plan.
    pub fused: Vec<StepId>,
}

/// An input of a [`JoinChain`].
#[derive(Debug, Clone)]
pub struct ChainInput {
    /// The join that reads it in the plan, and its index among the inputs of that join.
    pub edge: (StepId, usize),
    /// The columns, without the weight.
    pub schema: SchemaRef,
    /// The key columns.
    pub keys: Vec<usize>,
    /// Its part in the results.
    pub role: InputRole,
}

/// The contribution of an input to the results of a key. The results are the cross product of the contributions of all inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputRole {
    /// Its rows.
    Required,
    /// Its rows, or a row of NULLs if it has none.
    Padded,
    /// A row without columns if it has rows, and otherwise nothing.
    Semi,
    /// A row without columns if it has no rows, and otherwise nothing.
    Anti,
    /// A row that says whether it has rows.
    Mark,
}

/// The origin of an output column of a [`JoinChain`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChainColumn {
    /// This column of the key.
    Key(usize),
    /// A column of an input, as the indices of both.
    Value(usize, usize),
    /// The mark of this input.
    Mark(usize),
    /// No step reads the column, so its values do not matter.
    Unread,
}

impl JoinChain {
    /// True for a full join, which has no result that consists of padding alone.
    pub fn is_full(&self) -> bool {
        self.inputs.iter().all(|input| input.role == InputRole::Padded)
    }

    /// Adds input `side` of join `id`, and the columns that the join emits of it.
    fn push_input(&mut self, plan: &Plan, id: StepId, spec: &JoinStep, side: usize) {
        let role = match (spec.kind, side) {
            (JoinKind::Semi, 1) => InputRole::Semi,
            (JoinKind::Anti, 1) => InputRole::Anti,
            (JoinKind::Mark, 1) => InputRole::Mark,
            (kind, _) if kind.pads(1 - side) => InputRole::Padded,
            _ => InputRole::Required,
        };
        let input = self.inputs.len();
        let keys = spec.sides[side].keys.clone();
        let origin = |column: &usize| match keys.iter().position(|key| key == column) {
            Some(position) if role == InputRole::Required => ChainColumn::Key(position),
            _ => ChainColumn::Value(input, *column),
        };
        match role {
            InputRole::Required | InputRole::Padded => self.columns.extend(spec.sides[side].output.iter().map(origin)),
            InputRole::Mark => self.columns.push(ChainColumn::Mark(input)),
            InputRole::Semi | InputRole::Anti => {}
        }
        let schema = Arc::clone(&plan.steps[plan.steps[id].inputs[side].from].schema);
        self.inputs.push(ChainInput { edge: (id, side), schema, keys, role });
    }

    fn origins(&self, columns: &[usize]) -> Vec<ChainColumn> {
        columns.iter().map(|column| self.columns[*column]).collect()
    }

    fn key(&self) -> impl Iterator<Item = ChainColumn> {
        (0..self.inputs[0].keys.len()).map(ChainColumn::Key)
    }

    /// True if the output `columns` include the whole key.
    pub fn has_key_in(&self, columns: &[usize]) -> bool {
        let origins = self.origins(columns);
        self.key().all(|column| origins.contains(&column))
    }

    /// True if no two changes that the operator emits in an epoch cancel out when they are reduced to `columns`.
    pub(super) fn is_net_in(&self, columns: &[usize]) -> bool {
        let origins = self.origins(columns);
        !self.is_full()
            && self.inputs.iter().all(|input| input.role != InputRole::Mark)
            && self.has_key_in(columns)
            && self.columns.iter().all(|column| *column == ChainColumn::Unread || origins.contains(column))
    }
}

impl Plan {
    /// The longest chain that ends with step `id`, if that is a join with [`JoinAlgorithm::Updating`].
    pub fn join_chain(&self, id: StepId) -> Option<JoinChain> {
        let mut chain = self.chain_with_all_columns(id)?;
        let read: Option<Vec<Vec<usize>>> = self.readers_of(id).map(|reader| self.columns_read_by(reader)).collect();
        if let Some(read) = read.map(|read| read.concat()) {
            let unread = chain.columns.iter_mut().enumerate().filter(|(column, _)| !read.contains(column));
            unread.for_each(|(_, origin)| *origin = ChainColumn::Unread);
        }
        Some(chain)
    }

    /// The later join whose operator does the work of step `id`, if there is one.
    pub fn fused_into(&self, id: StepId) -> Option<StepId> {
        let may_be_fused = |id: &StepId| matches!(self.steps[*id].action, Action::Transform(_) | Action::Join(_));
        let path = std::iter::successors(Some(id).filter(may_be_fused), |step| {
            self.only_reader_of(*step).filter(may_be_fused)
        });
        let joins = path.skip(1).filter(|step| matches!(self.steps[*step].action, Action::Join(_)));
        joins
            .take_while(|join| self.chain_with_all_columns(*join).is_some_and(|chain| chain.fused.contains(&id)))
            .last()
    }

    /// The edges that the operator of step `id` reads, each as a step and the index of one of its inputs.
    pub fn operator_inputs(&self, id: StepId) -> Vec<(StepId, usize)> {
        match self.chain_with_all_columns(id) {
            Some(chain) => chain.inputs.iter().map(|input| input.edge).collect(),
            None => (0..self.steps[id].inputs.len()).map(|input| (id, input)).collect(),
        }
    }

    /// A sentence for EXPLAIN about each chain of several joins.
    pub(crate) fn notes_on_fused_joins(&self) -> Vec<String> {
        let note = |id: StepId| {
            let chain = self.chain_with_all_columns(id).filter(|chain| !chain.fused.is_empty())?;
            let name = |id: &StepId| format!("\"{}\"", self.steps[*id].name);
            let fused = chain.fused.iter().map(name).collect::<Vec<_>>().join(", ");
            let inputs = chain.inputs.len();
            let note = format!("step {} joins {inputs} inputs at once, and does the work of {fused}", name(&id));
            self.fused_into(id).is_none().then_some(note)
        };
        (0..self.steps.len()).filter_map(note).collect()
    }

    fn chain_with_all_columns(&self, id: StepId) -> Option<JoinChain> {
        let step = &self.steps[id];
        let spec = as_collection_join(step).filter(|_| self.join_algorithm(step) == Some(JoinAlgorithm::Updating))?;
        let mut chain = self.chain_to_extend(id, spec).unwrap_or_else(|| {
            let mut chain =
                JoinChain { inputs: Vec::new(), columns: Vec::new(), nulls_equal: spec.nulls_equal, fused: Vec::new() };
            chain.push_input(self, id, spec, 0);
            chain
        });
        chain.push_input(self, id, spec, 1);
        Some(chain)
    }

    /// The chain that computes the first input of join `id`, if the join can become a part of it.
    fn chain_to_extend(&self, id: StepId, spec: &JoinStep) -> Option<JoinChain> {
        let first = &spec.sides[0];
        if spec.kind.gives_unmatched(1) || first.keys.is_empty() || self.steps[id].emit != Emit::Updating {
            return None;
        }
        let mut chain = self.chain_through(self.steps[id].inputs[0].from)?;
        // the order of the key's columns matters, because inputs are partitioned by their hash
        let has_same_key = chain.nulls_equal == spec.nulls_equal && chain.key().eq(chain.origins(&first.keys));
        chain.columns = chain.origins(&first.output);
        has_same_key.then_some(chain)
    }

    /// A chain with the output of step `id`, in which that step is fused, too.
    fn chain_through(&self, id: StepId) -> Option<JoinChain> {
        let step = &self.steps[id];
        self.only_reader_of(id).filter(|_| step.emit == Emit::Updating)?;
        let mut chain = if let Action::Transform(stages) = &step.action {
            let mut chain = self.chain_through(step.inputs[0].from)?;
            for stage in stages {
                let Transform::Project(values) = &stage.transform else { return None };
                let columns: Option<Vec<usize>> = values.iter().map(|value| value.as_column()).collect();
                chain.columns = chain.origins(&columns?);
            }
            chain
        } else {
            self.chain_with_all_columns(id)?
        };
        chain.fused.push(id);
        Some(chain)
    }

    /// The steps that read step `id`, once for each edge.
    fn readers_of(&self, id: StepId) -> impl Iterator<Item = StepId> {
        (id + 1..self.steps.len()).flat_map(move |reader| {
            self.steps[reader].inputs.iter().filter(move |input| input.from == id).map(move |_| reader)
        })
    }

    fn only_reader_of(&self, id: StepId) -> Option<StepId> {
        let mut readers = self.readers_of(id);
        readers.next().filter(|_| readers.next().is_none())
    }

    /// The columns that step `id` reads of its input. None if it may need all, as it does for its dead letters.
    fn columns_read_by(&self, id: StepId) -> Option<Vec<usize>> {
        let Action::Transform(stages) = &self.steps[id].action else { return None };
        let mut read = Vec::new();
        for stage in stages {
            stage.expressions().iter().for_each(|expr| expr.collect_columns(&mut read));
            match stage.transform {
                Transform::Filter(_) => {}
                Transform::Project(_) => return self.source_of_failing_rows(id).is_none().then_some(read),
                Transform::Unnest { .. } | Transform::AssignWindows { .. } => break,
            }
        }
        None
    }
}
