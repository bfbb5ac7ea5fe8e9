//! Adjacent inner, semi and anti joins as a set of inputs and the conditions between them.

use super::estimates::Statistics;
use crate::names::time::clock::temporal::has_temporal_filter;
use crate::names::values::fallible::can_fail;
use crate::planner::JoinedRows;
use datafusion_common::{Column, JoinType, NullEquality};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{Join, LogicalPlan};
use datafusion_expr::utils::{merge_schema, split_conjunction};
use highwater_plan::JoinOrder;
use std::ops::Range;

/// A set of inputs or of equivalence classes, with a bit for each.
pub(super) type Set = u64;

/// The indices in `set`, in ascending order.
pub(super) fn members(mut set: Set) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let first = (set != 0).then_some(set.trailing_zeros() as usize)?;
        set &= set - 1;
        Some(first)
    })
}

pub(super) fn set_of(indices: impl IntoIterator<Item = usize>) -> Set {
    indices.into_iter().fold(0, |set, index| set | (1 << index))
}

pub(super) fn is_subset(part: Set, whole: Set) -> bool {
    part & !whole == 0
}

/// The two sides of the join among `joins` that combines `inputs`.
pub(super) fn sides_of(joins: &[[Set; 2]], inputs: Set) -> Option<[Set; 2]> {
    joins.iter().copied().find(|[left, right]| left | right == inputs)
}

pub(super) struct JoinGraph<'a> {
    /// The last join as it is written.
    pub top: &'a LogicalPlan,
    /// Sorted by the names of their tables, so that a stored order does not depend on that of FROM.
    pub inputs: Vec<Input<'a>>,
    /// The equivalence classes of the keys of inner joins. Each value comes with the index of its input.
    pub classes: Vec<Vec<(usize, &'a Expr)>>,
    /// The other conditions, each with the inputs that it reads.
    pub conditions: Vec<(Set, &'a Expr)>,
    /// The conditions of the last join that can fail. They stay behind all joins.
    pub last_conditions: Vec<&'a Expr>,
    /// The order of the text, as in [`JoinOrder::joins`].
    pub written: Vec<[Set; 2]>,
}

pub(super) struct Input<'a> {
    pub plan: &'a LogicalPlan,
    pub rows: JoinedRows,
    /// The equivalence classes in which it has a value.
    pub classes: Set,
    /// The semi or anti join whose right side it is.
    pub filtering_join: Option<&'a Join>,
    /// The other inputs that this join reads.
    pub requires: Set,
    tables: String,
    place_in_text: usize,
}

/// Describes the sides of a join, if lowering allows it to move.
type MovableSides<'f> = &'f dyn Fn(&Join) -> Option<[JoinedRows; 2]>;

impl<'a> JoinGraph<'a> {
    /// The joins that end with `top`. None if there is no order to choose.
    pub fn new(top: &'a LogicalPlan, movable_sides: MovableSides, statistics: &Statistics) -> Option<Self> {
        let LogicalPlan::Join(join) = top else { return None };
        let mut parts = Parts::default();
        parts.add_join(join, true, movable_sides)?;
        let Parts { mut inputs, keys, conditions, last_conditions, joins } = parts;
        // the sides of a single join matter only if either could be the one that is stored
        let can_swap = inputs.iter().all(|input| input.rows <= JoinedRows::Bounded && input.filtering_join.is_none());
        if inputs.len() > Set::BITS as usize || (inputs.len() == 2 && !can_swap) {
            return None;
        }
        for input in &mut inputs {
            input.tables = Vec::from_iter(statistics.tables_of(input.plan)).join(" ");
        }
        inputs.sort_by(|one, other| one.tables.cmp(&other.tables));
        let at_places =
            |places: Range<usize>| set_of((0..inputs.len()).filter(|n| places.contains(&inputs[*n].place_in_text)));
        let mut written: Vec<_> = joins.into_iter().map(|sides| sides.map(at_places)).collect();
        written.sort_unstable();

        let mut graph =
            JoinGraph { top, inputs, classes: Vec::new(), conditions: Vec::new(), last_conditions, written };
        for (left, right) in keys {
            graph.equate([left, right])?;
        }
        for condition in conditions {
            graph.conditions.push((graph.inputs_of(condition).filter(|inputs| *inputs != 0)?, condition));
        }
        let has_distinct_names = top.schema().columns().iter().all(|column| graph.locate(column).is_some());
        if graph.classes.len() > Set::BITS as usize || !has_distinct_names {
            return None;
        }
        graph.classes.sort_by_cached_key(|class| Vec::from_iter(class.iter().map(sort_key)));
        for index in 0..graph.inputs.len() {
            let has_input = |class: &usize| graph.classes[*class].iter().any(|(input, _)| *input == index);
            graph.inputs[index].classes = set_of((0..graph.classes.len()).filter(has_input));
            for value in graph.inputs[index].filtering_join.into_iter().flat_map(left_keys_and_filter) {
                let read = graph.inputs_of(value)?;
                graph.inputs[index].requires |= read & !(1 << index);
            }
        }
        Some(graph)
    }

    /// Merges the equivalence classes of `values`. None if one of them reads several inputs.
    fn equate(&mut self, values: [&'a Expr; 2]) -> Option<()> {
        let mut merged = Vec::new();
        for value in values {
            let input = self.inputs_of(value).filter(|inputs| inputs.is_power_of_two())?;
            let member = (input.trailing_zeros() as usize, value);
            merged.extend(self.classes.extract_if(.., |class| class.contains(&member)).flatten());
            if !merged.contains(&member) {
                merged.push(member);
            }
        }
        merged.sort_by_cached_key(sort_key);
        self.classes.push(merged);
        Some(())
    }

    /// The input that has `column`, and its index there. None if the name is ambiguous.
    pub fn locate(&self, column: &Column) -> Option<(usize, usize)> {
        let inputs = self.inputs.iter().enumerate();
        let mut places = inputs.filter_map(|(n, input)| Some((n, input.plan.schema().maybe_index_of_column(column)?)));
        places.next().filter(|_| places.next().is_none())
    }

    fn inputs_of(&self, value: &Expr) -> Option<Set> {
        value.column_refs().into_iter().try_fold(0, |set: Set, column| Some(set | (1 << self.locate(column)?.0)))
    }

    pub fn all(&self) -> Set {
        set_of(0..self.inputs.len())
    }

    pub fn classes_of(&self, inputs: Set) -> Set {
        members(inputs).fold(0, |classes, input| classes | self.inputs[input].classes)
    }

    /// The input, if `inputs` is only the right side of a semi or anti join.
    pub fn as_filtering(&self, inputs: Set) -> Option<(&Input<'a>, &'a Join)> {
        let input = self.inputs.get(inputs.trailing_zeros() as usize).filter(|_| inputs.is_power_of_two())?;
        Some((input, input.filtering_join?))
    }

    /// True if there is a join with a key between these sides.
    pub fn can_join(&self, [left, right]: [Set; 2]) -> bool {
        left & right == 0
            && match self.as_filtering(right) {
                Some((input, _)) => is_subset(input.requires, left),
                None => self.classes_of(left) & self.classes_of(right) != 0,
            }
    }

    /// True if `joins` is a valid way to combine `inputs`.
    pub fn allows(&self, joins: &[[Set; 2]], inputs: Set) -> bool {
        let is_valid = |sides: [Set; 2]| self.can_join(sides) && sides.iter().all(|side| self.allows(joins, *side));
        inputs.is_power_of_two() || sides_of(joins, inputs).is_some_and(is_valid)
    }

    /// The conditions that can be checked first at the join of these `sides`.
    pub fn conditions_at(&self, sides: [Set; 2]) -> impl Iterator<Item = &'a Expr> {
        let is_new = move |read: Set| {
            is_subset(read, sides[0] | sides[1])
                && sides.iter().all(|side| side.is_power_of_two() || !is_subset(read, *side))
        };
        self.conditions.iter().filter(move |(read, _)| is_new(*read)).map(|(_, condition)| *condition)
    }

    /// The order of the text, as a checkpoint stores it for `query`.
    pub fn written_order(&self, query: &str) -> JoinOrder {
        let mut filters = blake3::Hasher::new();
        let mut nodes: Vec<&LogicalPlan> = self.inputs.iter().map(|input| input.plan).collect();
        while let Some(node) = nodes.pop() {
            if let LogicalPlan::Filter(filter) = node {
                filters.update(filter.predicate.to_string().as_bytes());
            }
            nodes.extend(node.inputs());
        }
        JoinOrder {
            query: query.to_owned(),
            inputs: self.inputs.iter().map(|input| input.tables.clone()).collect(),
            filters: filters.finalize().to_hex()[..16].to_owned(),
            joins: self.written.clone(),
        }
    }
}

/// The expressions of `join` that read its left side.
pub(super) fn left_keys_and_filter(join: &Join) -> impl Iterator<Item = &Expr> {
    join.on.iter().map(|(left, _)| left).chain(&join.filter)
}

/// Orders the values of keys by input and column name, whatever the aliases of their tables.
fn sort_key((input, value): &(usize, &Expr)) -> (usize, Option<String>) {
    (*input, value.column_refs().into_iter().map(|column| column.name.clone()).min())
}

/// The parts of a tree of joins, in the order of the text.
#[derive(Default)]
struct Parts<'a> {
    inputs: Vec<Input<'a>>,
    keys: Vec<&'a (Expr, Expr)>,
    conditions: Vec<&'a Expr>,
    last_conditions: Vec<&'a Expr>,
    /// The inputs on both sides of each join.
    joins: Vec<[Range<usize>; 2]>,
}

impl<'a> Parts<'a> {
    /// Adds `join` and the joins below it. If it cannot move, it adds nothing and returns None.
    fn add_join(&mut self, join: &'a Join, is_last: bool, movable_sides: MovableSides) -> Option<()> {
        let [left_rows, right_rows] = movable_sides(join).filter(|_| has_movable_form(join))?;
        let is_inner = join.join_type == JoinType::Inner;
        let schema = merge_schema(&[&join.left, &join.right]);
        let conditions = join.filter.iter().flat_map(split_conjunction);
        let (failing, total): (Vec<_>, Vec<_>) = conditions.partition(|condition| can_fail(condition, &schema));
        if is_last && is_inner {
            self.last_conditions = failing;
        } else if !failing.is_empty() {
            return None;
        }
        let start = self.inputs.len();
        if self.add_joins_below(&join.left, movable_sides).is_none() {
            self.add_input(&join.left, left_rows, None);
        }
        let middle = self.inputs.len();
        if !is_inner || self.add_joins_below(&join.right, movable_sides).is_none() {
            self.add_input(&join.right, right_rows, (!is_inner).then_some(join));
        }
        if is_inner {
            self.keys.extend(&join.on);
            self.conditions.extend(total);
        }
        self.joins.push([start..middle, middle..self.inputs.len()]);
        Some(())
    }

    /// As [`Parts::add_join`], for a join below selections of columns and filters that cannot fail.
    fn add_joins_below(&mut self, plan: &'a LogicalPlan, movable_sides: MovableSides) -> Option<()> {
        match plan {
            LogicalPlan::Join(join) => self.add_join(join, false, movable_sides),
            LogicalPlan::Projection(projection) if projection.expr.iter().all(|value| value.try_as_col().is_some()) => {
                self.add_joins_below(&projection.input, movable_sides)
            }
            LogicalPlan::Filter(filter)
                if !can_fail(&filter.predicate, plan.schema())
                    && !filter.predicate.is_volatile()
                    && !has_temporal_filter(&filter.predicate) =>
            {
                self.add_joins_below(&filter.input, movable_sides)?;
                self.conditions.extend(split_conjunction(&filter.predicate));
                Some(())
            }
            _ => None,
        }
    }

    fn add_input(&mut self, plan: &'a LogicalPlan, rows: JoinedRows, filtering_join: Option<&'a Join>) {
        let place_in_text = self.inputs.len();
        let tables = String::new();
        self.inputs.push(Input { plan, rows, classes: 0, filtering_join, requires: 0, tables, place_in_text });
    }
}

/// True for an inner, semi or anti join with ordinary keys, which may be computed for any row.
fn has_movable_form(join: &Join) -> bool {
    let is_total =
        |key: &Expr, side: &LogicalPlan| key.any_column_refs() && !key.is_volatile() && !can_fail(key, side.schema());
    matches!(join.join_type, JoinType::Inner | JoinType::LeftSemi | JoinType::LeftAnti)
        && join.null_equality == NullEquality::NullEqualsNothing
        && !join.null_aware
        && !join.on.is_empty()
        && join.on.iter().all(|(left, right)| is_total(left, &join.left) && is_total(right, &join.right))
        && !join.filter.as_ref().is_some_and(Expr::is_volatile)
}
