//! The columns that identify the rows of a step's output.

use super::Properties;
use super::copied_keys::CopiedKeys;
use crate::expr::Expr;
use crate::{
    Action, Emit, JoinKind, JoinScope, JoinStep, OutputColumn, Reduction, RetractionMatching, Stage, Step, StepId,
    Transform,
};

/// The known keys of a step's output.
#[derive(Debug, PartialEq, Eq)]
pub struct Keys {
    /// The unique keys, including those that have lost a column.
    traced: Vec<Key>,
    declared: CopiedKeys,
    /// True if the rows are results of a GROUP BY.
    pub comes_from_groups: bool,
    /// True if they come straight from an [`Action::Aggregate`], and still have all columns of its GROUP BY.
    pub has_group_key: bool,
}

/// A unique key: the index of each of its columns, or None for a column that was projected away.
type Key = Vec<Option<usize>>;

/// The relation of a PRIMARY KEY to the unique keys of the rows that are written to its table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyFit {
    /// No two rows have the same PRIMARY KEY.
    Unique,
    /// The rows have no known unique key.
    Unknown,
    /// The rows have a unique key, and it is another.
    Other,
}

impl Keys {
    pub(super) fn derive(steps: &[Step], id: StepId, inputs: &[&Properties]) -> Self {
        let action = &steps[id].action;
        let traced = unique_keys(steps, id, inputs);
        let declared = match action {
            Action::Source(source) if source.key.is_empty() => CopiedKeys::default(),
            Action::Source(source) => CopiedKeys::new([source.key.clone()]),
            Action::Transform(stages) => inputs[0].keys.declared.after(stages),
            Action::ProcessingTime => inputs[0].keys.declared.clone(),
            _ => CopiedKeys::new(whole(&traced)),
        };
        let comes_from_groups = match action {
            Action::Aggregate(_) => true,
            Action::Reduce(spec) => matches!(spec.reduction, Reduction::Aggregate(_)),
            Action::OfTouchedKeys
            | Action::KeptResults(_)
            | Action::ProcessingTime
            | Action::MatchRetractions(_)
            | Action::Transform(_)
            | Action::NetChanges(_)
            | Action::Consolidate => inputs[0].keys.comes_from_groups,
            _ => false,
        };
        let has_group_key = match action {
            Action::Aggregate(_) => true,
            Action::Transform(_) => inputs[0].keys.has_group_key && !whole(&traced).is_empty(),
            _ => false,
        };
        Keys { traced, declared, comes_from_groups, has_group_key }
    }

    /// The sets of columns in which no two rows are equal.
    pub fn unique(&self) -> Vec<Vec<usize>> {
        whole(&self.traced)
    }

    /// The first of the [unique](Keys::unique) keys.
    pub fn first_unique(&self) -> Option<Vec<usize>> {
        self.unique().into_iter().next()
    }

    /// True if the rows have a unique key, or had one before a column of it was projected away.
    pub(crate) fn had_unique(&self) -> bool {
        !self.traced.is_empty()
    }

    /// True if no two rows are equal in `columns`.
    pub fn is_unique(&self, columns: &[usize]) -> bool {
        self.traced.iter().any(|key| key.iter().all(|column| column.is_some_and(|column| columns.contains(&column))))
    }

    /// The relation of `primary` to the unique keys.
    pub fn fit(&self, primary: &[usize]) -> KeyFit {
        if self.is_unique(primary) {
            KeyFit::Unique
        } else if self.unique().is_empty() {
            KeyFit::Unknown
        } else {
            KeyFit::Other
        }
    }

    /// True if `columns` include a unique key, or the PRIMARY KEY of an append-only table, which may have several versions of a row.
    pub fn is_declared(&self, columns: &[usize]) -> bool {
        self.declared.any_within(columns)
    }
}

/// The unique keys that the rows of step `id` are known to have.
fn unique_keys(steps: &[Step], id: StepId, inputs: &[&Properties]) -> Vec<Key> {
    let step = &steps[id];
    let of_input = || inputs[0].keys.traced.clone();
    let passed_on = |output: &[usize]| {
        let place = |column: Option<usize>| output.iter().position(|own| Some(*own) == column);
        of_input().into_iter().map(|key| key.into_iter().map(place).collect()).collect()
    };
    let all = |columns: &[usize]| vec![columns.iter().copied().map(Some).collect()];
    let written = |keys: &[usize]| before_normalizing(steps, step.inputs[0].from, keys);
    match &step.action {
        Action::Aggregate(spec) if step.emit == Emit::Updating => {
            let place = |key| spec.output.iter().position(|column| *column == OutputColumn::Key(key));
            vec![(0..spec.keys.len()).map(place).collect()]
        }
        Action::Source(source) if step.emit == Emit::Updating && !source.key.is_empty() => all(&source.key),
        Action::Upsert { key, .. } => all(key),
        Action::NetChanges(_) | Action::CollectionInput(_) | Action::Consolidate | Action::EmitAtEnd => of_input(),
        Action::OfTouchedKeys | Action::KeptResults(_) => of_input(),
        Action::ProcessingTime | Action::MatchRetractions(_) => of_input(),
        Action::Lookup(lookup) if lookup.is_unique => passed_on(&lookup.output[0]),
        Action::Join(join) if step.joins_changes_with_versions() => passed_on(&join.sides[0].output),
        // a row may lie in several windows
        Action::EmitOnClose(_) => Vec::new(),
        Action::Reduce(reduce_spec) => match reduce_spec.reduction {
            Reduction::Aggregate(_) => vec![(0..reduce_spec.keys.len()).map(Some).collect()],
            Reduction::First { limit: Some(1), skip: 0, .. } => [all(&written(&reduce_spec.keys)), of_input()].concat(),
            Reduction::First { numbered, .. } => {
                of_input().into_iter().chain(numbered_key(step, &written(&reduce_spec.keys), numbered)).collect()
            }
            Reduction::Over { .. } => of_input(),
        },
        Action::Top(top) if top.limit == 1 => all(&written(&top.keys)),
        Action::Top(top) => {
            numbered_key(step, &written(&top.keys), top.numbered).into_iter().chain(of_input()).collect()
        }
        Action::Join(join) if matches!(join.scope, JoinScope::Always | JoinScope::Remembered) => {
            joined_keys(steps, step, join, inputs)
        }
        Action::Transform(stages) => transformed_keys(of_input(), &steps[step.inputs[0].from], stages),
        _ => Vec::new(),
    }
}

/// The unique `keys` of `input` in the output of `stages`.
fn transformed_keys(mut keys: Vec<Key>, input: &Step, stages: &[Stage]) -> Vec<Key> {
    let mut rows = &input.schema;
    let reads_matches = matches!(input.action, Action::MatchRetractions(RetractionMatching::Lookups));
    for (number, stage) in stages.iter().enumerate() {
        match &stage.transform {
            Transform::Filter(_) => {}
            // a lookup passes keys on only if its lists have one match at most
            Transform::Unnest { .. } if reads_matches && number == 0 => {}
            Transform::Project(columns) => {
                // steps that make a key unique have normalised it
                let copies = |column: &Expr, from| column.as_distinct(rows).or(column.as_normalized()) == Some(from);
                let place = |from: usize| columns.iter().position(|column| copies(column, from));
                let moved = |key: Key| key.into_iter().map(|column| column.and_then(place)).collect();
                keys = keys.into_iter().map(moved).collect();
            }
            // one row becomes several
            Transform::Unnest { .. } | Transform::AssignWindows { .. } => return Vec::new(),
        }
        rows = &stage.schema;
    }
    keys
}

/// The columns `keys` of step `id`, with each normalised one replaced by the column that it is computed from.
fn before_normalizing(steps: &[Step], id: StepId, keys: &[usize]) -> Vec<usize> {
    match &steps[id].action {
        Action::CollectionInput(_) => before_normalizing(steps, steps[id].inputs[0].from, keys),
        Action::Transform(stages) if let Some(Stage { transform: Transform::Project(columns), .. }) = stages.last() => {
            let copy_of = |from: usize| columns.iter().position(|column| column.as_column() == Some(from));
            keys.iter().map(|key| columns[*key].as_normalized().and_then(copy_of).unwrap_or(*key)).collect()
        }
        _ => keys.to_vec(),
    }
}

/// The keys that still have all of their columns.
fn whole(keys: &[Key]) -> Vec<Vec<usize>> {
    keys.iter().filter_map(|key| key.iter().copied().collect()).collect()
}

/// Unique key of rows that are numbered within each key: the columns of the key, and the number, which is the last column.
fn numbered_key(step: &Step, keys: &[usize], numbered: bool) -> Option<Key> {
    let number = step.schema.fields().len().checked_sub(1).filter(|_| numbered)?;
    Some(keys.iter().copied().chain([number]).map(Some).collect())
}

/// Unique keys of a join's output: those of one input if each of its rows has one match at most, else keys of both inputs combined.
fn joined_keys(steps: &[Step], step: &Step, join: &JoinStep, inputs: &[&Properties]) -> Vec<Key> {
    // at most one row of this input matches a row of the other
    let single = |side: usize| {
        inputs[side].keys.is_unique(&before_normalizing(steps, step.inputs[side].from, &join.sides[side].keys))
    };
    let of = |side: usize| -> Vec<Key> {
        let before = if side == 0 { 0 } else { join.sides[0].output.len() };
        let place =
            |column: &usize| join.sides[side].output.iter().position(|of| of == column).map(|place| before + place);
        inputs[side].keys.unique().iter().map(|key| key.iter().map(place).collect()).collect()
    };
    match join.kind {
        JoinKind::Semi | JoinKind::Anti | JoinKind::Mark | JoinKind::Common | JoinKind::Excess => of(0),
        JoinKind::Inner | JoinKind::Left if single(1) => of(0),
        JoinKind::Inner | JoinKind::Right if single(0) => of(1),
        JoinKind::Inner => {
            let of_right = of(1);
            of(0)
                .into_iter()
                .flat_map(|left| of_right.iter().map(move |right| [left.clone(), right.clone()].concat()))
                .collect()
        }
        JoinKind::Left | JoinKind::Right | JoinKind::Full => Vec::new(),
    }
}
