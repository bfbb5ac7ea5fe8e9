//! The columns that identify the rows of a step's output.

use super::Properties;
use super::copied_keys::CopiedKeys;
use crate::expr::Expr;
use crate::{
    Action, Emit, Grouping, JoinKind, JoinScope, JoinStep, OutputColumn, Reduction, RetractionMatching, Stage, Step,
    StepId, Transform, WindowShape, Windows, upstream,
};

/// The known keys of a step's output.
#[derive(Debug, PartialEq, Eq)]
pub struct Keys {
    /// The unique keys, including those that have lost a column.
    traced: Vec<Key>,
    declared: CopiedKeys,
    /// The keys that are unique if the PRIMARY KEYs of append-only tables are. No result may depend on them.
    presumed: Vec<Key>,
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
            Action::ProcessingTime | Action::TemporalFilter(_) => inputs[0].keys.declared.clone(),
            _ => CopiedKeys::new(whole(&traced)),
        };
        let comes_from_groups = match action {
            Action::Aggregate(_) => true,
            Action::Reduce(spec) => matches!(spec.reduction, Reduction::Aggregate(_)),
            Action::OfTouchedKeys
            | Action::DropClosed(_)
            | Action::KeptResults(_)
            | Action::TemporalFilter(_)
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
        let presumed = presumed_keys(steps, id, inputs).unwrap_or_else(|| traced.clone());
        Keys { traced, declared, presumed, comes_from_groups, has_group_key }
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

    /// As [`Keys::is_declared`], but also behind joins and for final results.
    pub(crate) fn is_presumed(&self, columns: &[usize]) -> bool {
        self.is_declared(columns) || whole(&self.presumed).iter().any(|key| key.iter().all(|n| columns.contains(n)))
    }
}

/// The presumed keys of step `id`. None if they are its unique keys.
fn presumed_keys(steps: &[Step], id: StepId, inputs: &[&Properties]) -> Option<Vec<Key>> {
    let step = &steps[id];
    let of_input = |side: usize| inputs[side].keys.presumed.clone();
    Some(match &step.action {
        Action::Source(source) if !source.key.is_empty() => vec![source.key.iter().copied().map(Some).collect()],
        Action::Aggregate(spec) if !spec.windowed() => {
            let place = |key| spec.output.iter().position(|column| *column == OutputColumn::Key(key));
            vec![(0..spec.keys.len()).map(place).collect()]
        }
        Action::Transform(stages) => transformed_keys(of_input(0), &steps[step.inputs[0].from], stages),
        Action::CollectionInput(_) => of_input(0),
        Action::Join(join) => presumed_keys_of_join(join, inputs),
        _ => return None,
    })
}

/// The presumed keys of each side whose rows have at most one partner, also in terms of the equal columns of the other side.
fn presumed_keys_of_join(join: &JoinStep, inputs: &[&Properties]) -> Vec<Key> {
    let place = |side: usize, column: usize| {
        Some(side * join.sides[0].output.len() + join.sides[side].output.iter().position(|own| *own == column)?)
    };
    let mut keys: Vec<Key> = Vec::new();
    for (side, other) in [(0, 1), (1, 0)] {
        let pairs = join.kind.gives_pairs();
        let keeps_keys = if pairs { inputs[other].keys.is_presumed(&join.sides[other].keys) } else { side == 0 };
        let equal = |column: &usize| {
            let pair = join.sides[side].keys.iter().position(|key| key == column)?;
            place(other, join.sides[other].keys[pair])
        };
        for key in whole(&inputs[side].keys.presumed).iter().filter(|_| keeps_keys) {
            keys.push(key.iter().map(|column| place(side, *column)).collect());
            keys.push(key.iter().map(|column| equal(column).or_else(|| place(side, *column))).collect());
        }
    }
    keys.sort_unstable();
    keys.dedup();
    keys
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
            let place = |wanted: OutputColumn| spec.output.iter().position(|column| *column == wanted);
            let with_keys = |bounds: &&[OutputColumn]| -> Key {
                (0..spec.keys.len()).map(OutputColumn::Key).chain(bounds.iter().copied()).map(place).collect()
            };
            identifying_bounds(steps, id, spec.grouping).iter().map(with_keys).collect()
        }
        Action::Source(source) if step.emit == Emit::Updating && !source.key.is_empty() => all(&source.key),
        Action::Upsert { key, .. } => all(key),
        Action::NetChanges(_) | Action::CollectionInput(_) | Action::Consolidate | Action::EmitAtEnd => of_input(),
        Action::OfTouchedKeys | Action::KeptResults(_) | Action::DropClosed(_) => of_input(),
        Action::ProcessingTime | Action::MatchRetractions(_) | Action::TemporalFilter(_) => of_input(),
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

/// The sets of bounds that tell the windows of one key apart, in the aggregate `id`.
fn identifying_bounds(steps: &[Step], id: StepId, grouping: Grouping) -> &'static [&'static [OutputColumn]] {
    use OutputColumn::{WindowEnd, WindowStart, WindowTime};
    let shape = match grouping {
        Grouping::Final | Grouping::Updating => return &[&[]],
        Grouping::Windowed { windows, .. } => Some(windows.shape),
        Grouping::Attached { .. } => assigned_windows(steps, id).map(|windows| windows.shape),
        // like hopping windows, the sessions of a key differ in each bound
        Grouping::Session { .. } => Some(WindowShape::Hop),
    };
    match shape {
        Some(WindowShape::Hop) => &[&[WindowStart, WindowEnd], &[WindowStart], &[WindowEnd], &[WindowTime]],
        Some(WindowShape::Cumulate) => &[&[WindowStart, WindowEnd], &[WindowEnd], &[WindowTime]],
        None => &[&[WindowStart, WindowEnd], &[WindowStart, WindowTime]],
    }
}

/// The windows that are assigned to rows upstream of step `id`, if they are all the same.
fn assigned_windows(steps: &[Step], id: StepId) -> Option<Windows> {
    let stages = upstream(steps, id, |step| &step.inputs).flat_map(|before| match &steps[before].action {
        Action::Transform(stages) => stages.as_slice(),
        _ => &[],
    });
    let mut assigned = stages.filter_map(|stage| match stage.transform {
        Transform::AssignWindows { windows, .. } => Some(windows),
        _ => None,
    });
    let first = assigned.next()?;
    assigned.all(|windows| windows == first).then_some(first)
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
