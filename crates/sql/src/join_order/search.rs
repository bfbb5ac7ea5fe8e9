//! Finds a cheap order of joins by dynamic programming over sets of inputs.
//!
//! The cost of an order is the number of intermediate rows that it produces and stores. Only the cheapest sets of each size are extended,
//! so the search is exhaustive for up to eight inputs, and stays quick for more.

use super::cardinality::Cardinalities;
use super::estimates::{Key, Statistics};
use super::graph::{JoinGraph, Set, set_of, sides_of};
use crate::planner::JoinedRows;
use std::collections::BTreeMap;

/// Divided by the square of the number of inputs, this gives the number of sets of each size that are extended.
const SEARCH_BUDGET: usize = 4500;

/// The cost of storing a row, if producing it costs 1.
const STORING_COST: f64 = 2.0;

/// The factors on the estimate of a many-to-many join, which is the least reliable one. The author of a query may know that the one
/// in the text is harmless.
const WRITTEN_MANY_TO_MANY_FACTOR: f64 = 4.0;
const NEW_MANY_TO_MANY_FACTOR: f64 = 100.0;

/// The order of the text is kept unless another costs less than this fraction of it.
const IMPROVEMENT: f64 = 0.9;

/// An order for `graph` that is clearly cheaper than that of the text.
pub(super) fn find_better_order(graph: &JoinGraph, statistics: &mut Statistics) -> Option<Vec<[Set; 2]>> {
    let mut estimator = statistics.estimator(graph.top);
    let estimates: Vec<_> = graph.inputs.iter().map(|input| estimator.estimate(input.plan)).collect();
    let is_bounded = graph.inputs.iter().all(|input| input.rows <= JoinedRows::Bounded);
    let has_no_keys = estimates.iter().all(|input| input.key == Key::Unknown || input.is_grouped);
    if estimator.is_tiny && is_bounded && (has_no_keys || estimates.len() == 2) {
        return None;
    }
    let mut search = Search { graph, cardinalities: Cardinalities::new(graph, estimates), sizes: BTreeMap::new() };
    let written = search.written(graph.all());
    let best = search.cheapest_trees();
    best.get(&graph.all()).filter(|tree| tree.cost < written.cost * IMPROVEMENT)?;
    let mut joins = Vec::new();
    let mut open = vec![graph.all()];
    while let Some(inputs) = open.pop() {
        joins.extend(best[&inputs].sides);
        open.extend(best[&inputs].sides.into_iter().flatten());
    }
    joins.sort_unstable();
    Some(joins)
}

/// One way to join some inputs.
#[derive(Clone, Copy)]
struct JoinTree {
    inputs: Set,
    /// The sides of its last join. None for a single input.
    sides: Option<[Set; 2]>,
    rows: JoinedRows,
    size: f64,
    /// The cost without that of its own result, which depends on the join that reads it.
    cost: f64,
    /// The equivalence classes on which a further join would share the operator of the last one (ADR 53).
    chain_key: Option<Set>,
}

struct Search<'a> {
    graph: &'a JoinGraph<'a>,
    cardinalities: Cardinalities<'a>,
    sizes: BTreeMap<Set, f64>,
}

impl Search<'_> {
    /// The cheapest tree for each set of inputs that the search has kept.
    fn cheapest_trees(&mut self) -> BTreeMap<Set, JoinTree> {
        let count = self.graph.inputs.len();
        let mut by_count: Vec<Vec<JoinTree>> = vec![Vec::new(), (0..count).map(|n| self.written(1 << n)).collect()];
        for total in 2..=count {
            let mut best: BTreeMap<Set, JoinTree> = BTreeMap::new();
            // of equal trees the first is kept, which has the most inputs on its left
            for on_right in 1..total {
                for left in &by_count[total - on_right] {
                    for right in &by_count[on_right] {
                        if !self.graph.can_join([left.inputs, right.inputs]) {
                            continue;
                        }
                        let tree = self.join(left, right);
                        if best.get(&tree.inputs).is_none_or(|known| tree.cost < known.cost) {
                            best.insert(tree.inputs, tree);
                        }
                    }
                }
            }
            let mut trees: Vec<JoinTree> = best.into_values().collect();
            trees.sort_by(|one, other| (one.cost + one.size).total_cmp(&(other.cost + other.size)));
            trees.truncate(SEARCH_BUDGET.div_ceil(count * count));
            by_count.push(trees);
        }
        by_count.into_iter().flatten().map(|tree| (tree.inputs, tree)).collect()
    }

    /// The tree that the text has for `inputs`.
    fn written(&mut self, inputs: Set) -> JoinTree {
        if let Some(sides) = sides_of(&self.graph.written, inputs) {
            let [left, right] = sides.map(|side| self.written(side));
            return self.join(&left, &right);
        }
        let rows = self.graph.inputs[inputs.trailing_zeros() as usize].rows;
        JoinTree { inputs, sides: None, rows, size: self.cardinalities.rows(inputs), cost: 0.0, chain_key: None }
    }

    fn join(&mut self, left: &JoinTree, right: &JoinTree) -> JoinTree {
        let sides = [left.inputs, right.inputs];
        let rows = left.rows.max(right.rows).max(JoinedRows::Bounded);
        let is_updating = rows == JoinedRows::Updating;
        let is_inner = self.graph.as_filtering(right.inputs).is_none();
        let key = if is_updating { self.chain_key(sides) } else { None };
        // as in lowering, rows that meet a bounded table are not stored
        let left_probes = rows == JoinedRows::Bounded || (!is_updating && right.rows == JoinedRows::Table);
        let right_probes = !is_updating && !left_probes && is_inner && left.rows == JoinedRows::Table;
        let cost_of = |side: &JoinTree, probes: bool, other: &JoinTree| {
            let producing = if side.sides.is_some() { side.size } else { 0.0 };
            match side.rows {
                _ if probes => producing,
                // joined with these tables one by one, the stream would need no state and keep its event time
                JoinedRows::Stream if other.rows == JoinedRows::Bounded && other.sides.is_some() => f64::INFINITY,
                // every order stores this input
                JoinedRows::Updating if side.sides.is_none() => 0.0,
                _ => producing + STORING_COST * side.size,
            }
        };
        let is_fused = key.is_some() && left.chain_key == key;
        let of_left = if is_fused { 0.0 } else { cost_of(left, left_probes, right) };
        let cost = (left.cost + of_left) + (right.cost + cost_of(right, right_probes, left));
        let chain_key = key.filter(|_| self.graph.conditions_at(sides).next().is_none());
        let inputs = left.inputs | right.inputs;
        JoinTree { inputs, sides: Some(sides), rows, size: self.size(inputs), cost, chain_key }
    }

    /// The equivalence classes that are the key of the join of these sides, if it can be part of a chain.
    fn chain_key(&self, [left, right]: [Set; 2]) -> Option<Set> {
        let graph = self.graph;
        let Some((_, join)) = graph.as_filtering(right) else {
            return Some(graph.classes_of(left) & graph.classes_of(right));
        };
        let classes = join
            .on
            .iter()
            .map(|(key, _)| graph.classes.iter().position(|class| class.iter().any(|(_, value)| *value == key)));
        classes.collect::<Option<Vec<_>>>().filter(|_| join.filter.is_none()).map(set_of)
    }

    fn size(&mut self, inputs: Set) -> f64 {
        *self.sizes.entry(inputs).or_insert_with(|| {
            let factor = if self.cardinalities.follows_keys(inputs) {
                1.0
            } else if sides_of(&self.graph.written, inputs).is_some() {
                WRITTEN_MANY_TO_MANY_FACTOR
            } else {
                NEW_MANY_TO_MANY_FACTOR
            };
            factor * self.cardinalities.rows(inputs)
        })
    }
}
