//! Estimates the number of rows in the join of some inputs of a graph.
//!
//! Values are assumed to be independent and evenly distributed, and a column that is compared with a key is assumed to refer to it.

use super::estimates::{Estimate, Key, column_of, selectivity};
use super::graph::{JoinGraph, Set, is_subset, members, set_of};
use datafusion_common::JoinType;
use datafusion_expr::logical_plan::Join;

/// The least number of distinct values that is assumed for columns that are no keys.
const DISTINCT_MIN: f64 = 10.0;

pub(super) struct Cardinalities<'a> {
    graph: &'a JoinGraph<'a>,
    inputs: Vec<Estimate>,
    /// For each input: the equivalence classes that identify one of its rows.
    keys: Vec<Option<Set>>,
    /// The number of distinct values of each equivalence class.
    distinct: Vec<f64>,
    /// The inputs of inner joins, the largest first.
    by_size: Vec<usize>,
    /// The selectivity of each condition, semi join and anti join, with the inputs that it needs.
    filters: Vec<(Set, f64)>,
}

impl<'a> Cardinalities<'a> {
    pub fn new(graph: &'a JoinGraph<'a>, inputs: Vec<Estimate>) -> Self {
        let mut by_size = Vec::from_iter((0..inputs.len()).filter(|n| graph.inputs[*n].filtering_join.is_none()));
        by_size.sort_by(|one, other| inputs[*other].unfiltered.total_cmp(&inputs[*one].unfiltered));
        let filters = graph.conditions.iter().map(|(read, condition)| (*read, selectivity(condition))).collect();
        let mut model = Cardinalities { graph, inputs, keys: Vec::new(), distinct: Vec::new(), by_size, filters };
        model.keys = (0..graph.inputs.len()).map(|input| model.find_key(input)).collect();
        model.distinct = (0..graph.classes.len()).map(|class| model.count_distinct(class)).collect();
        for (index, input) in graph.inputs.iter().enumerate() {
            if let Some(join) = input.filtering_join {
                model.filters.push((1 << index, model.selectivity_of_join(index, join)));
            } else if let Some(key) = model.keys[index].filter(|_| model.inputs[index].is_grouped) {
                let possible = model.combinations(key);
                let groups = &mut model.inputs[index].unfiltered;
                *groups = if key.is_power_of_two() { possible } else { possible.min(*groups) };
            }
        }
        model
    }

    fn find_key(&self, input: usize) -> Option<Set> {
        let graph = self.graph;
        let class_of = |column: &usize| {
            let schema = graph.inputs[input].plan.schema();
            let mut classes = graph.classes.iter();
            classes.position(|class| {
                class.iter().any(|(of, value)| *of == input && column_of(value, schema) == Some(*column))
            })
        };
        match &self.inputs[input].key {
            Key::Columns(columns) => columns.iter().map(class_of).collect::<Option<Vec<_>>>().map(set_of),
            Key::Dropped => None,
            Key::Unknown => self.guess_key(input),
        }
    }

    /// A table that declares no key is assumed to have the one by which the largest of its larger partners refers to it.
    fn guess_key(&self, input: usize) -> Option<Set> {
        let size = self.inputs[input].unfiltered;
        let is_smaller = |other: &Estimate| other.unfiltered < size && !other.is_grouped && !other.is_single_row();
        let smaller = set_of((0..self.inputs.len()).filter(|other| is_smaller(&self.inputs[*other])));
        let of_smaller = self.graph.classes_of(smaller);
        let larger = self.by_size.iter().filter(|other| self.inputs[**other].unfiltered > size);
        let mut shared = larger.map(|other| self.graph.inputs[*other].classes & self.graph.inputs[input].classes);
        // a single column that a smaller table has too is rather the key of that one
        shared.find(|classes| classes.count_ones() > 1 || !is_subset(*classes, of_smaller))
    }

    fn count_distinct(&self, class: usize) -> f64 {
        let inputs = || self.graph.classes[class].iter().map(|(input, _)| (&self.inputs[*input], self.keys[*input]));
        let largest_with_key = |is_grouped: bool| {
            let keyed = inputs().filter(|(input, key)| *key == Some(1 << class) && input.is_grouped == is_grouped);
            keyed.map(|(input, _)| input.unfiltered).reduce(f64::max)
        };
        largest_with_key(false).or_else(|| largest_with_key(true)).unwrap_or_else(|| {
            let sizes = inputs().filter(|(input, _)| !input.is_single_row()).map(|(input, _)| input.unfiltered);
            sizes.reduce(f64::min).unwrap_or_default().sqrt().max(DISTINCT_MIN)
        })
    }

    fn combinations(&self, classes: Set) -> f64 {
        members(classes).map(|class| self.distinct[class]).product()
    }

    /// The fraction of rows that pass the semi or anti `join` with `input`.
    fn selectivity_of_join(&self, input: usize, join: &Join) -> f64 {
        // these often remove few rows, and a further condition makes them costly
        if join.join_type == JoinType::LeftAnti || join.filter.is_some() {
            return 0.9;
        }
        let distinct = members(self.graph.inputs[input].requires).map(|left| {
            let schema = self.graph.inputs[left].plan.schema();
            let columns: Vec<usize> = join.on.iter().filter_map(|(key, _)| column_of(key, schema)).collect();
            let left = &self.inputs[left];
            if left.is_unique(&columns) { left.unfiltered } else { left.unfiltered.sqrt() }
        });
        let right = &self.inputs[input];
        // at most a quarter, so that a semi join goes before the joins that remove few rows
        (right.rows() / distinct.fold(1.0, f64::max)).min(right.selectivity).min(0.25)
    }

    /// The number of rows in the join of `inputs`.
    pub fn rows(&self, inputs: Set) -> f64 {
        if inputs.is_power_of_two() {
            return self.inputs[inputs.trailing_zeros() as usize].rows();
        }
        let filters = self.filters.iter().filter(|(read, _)| is_subset(*read, inputs));
        let mut rows: f64 = filters.map(|(_, selectivity)| *selectivity).product();
        let mut joined: Set = 0;
        for input in self.inner_inputs(inputs) {
            rows *= self.inputs[input].rows();
            let mut open = self.graph.inputs[input].classes & self.graph.classes_of(joined);
            while open != 0 {
                let shared = members(joined).map(|other| (other, self.graph.inputs[other].classes & open));
                let (partner, classes) =
                    shared.max_by_key(|(_, classes)| classes.count_ones()).expect("one has the class");
                rows /= self.distinct_keys(input, partner, classes);
                open &= !classes;
            }
            joined |= 1 << input;
        }
        rows.max(1.0)
    }

    /// The number of distinct values of the `classes` that `input` shares with a `partner` of at least its size.
    fn distinct_keys(&self, input: usize, partner: usize, classes: Set) -> f64 {
        let independent = self.combinations(classes);
        if classes.is_power_of_two() {
            return independent;
        }
        // the columns of a compound key are not independent
        let has_key = |side: &usize| self.keys[*side].is_some_and(|key| key != 0 && is_subset(key, classes));
        if let Some(keyed) = [partner, input].into_iter().find(has_key) {
            return self.inputs[keyed].unfiltered;
        }
        let most = members(classes).map(|class| self.distinct[class]).fold(self.inputs[input].unfiltered, f64::max);
        independent.min(most)
    }

    /// True if a row of one of `inputs` leads to at most one row of each other one. Their join then has no more rows than that input.
    pub fn follows_keys(&self, inputs: Set) -> bool {
        let inner = set_of(self.inner_inputs(inputs));
        members(inner).any(|start| {
            let mut rest = inner & !(1 << start);
            let mut known = self.graph.inputs[start].classes;
            while let Some(next) = members(rest).find(|n| self.keys[*n].is_some_and(|key| is_subset(key, known))) {
                rest &= !(1 << next);
                known |= self.graph.inputs[next].classes;
            }
            rest == 0
        })
    }

    fn inner_inputs(&self, inputs: Set) -> impl Iterator<Item = usize> {
        self.by_size.iter().copied().filter(move |input| inputs & (1 << *input) != 0)
    }
}
