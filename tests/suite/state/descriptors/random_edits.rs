//! Random edits of several similar aggregations, checked against a model that knows what each stored column means.

use super::plan_of;
use crate::support::manifests::manifest_of;
use highwater::plan::Plan;
use highwater_checkpoint::decide::match_states;
use rand::prelude::*;
use std::collections::BTreeSet;

const FILTERS: [&str; 3] = ["a > 1", "b < 7", "c <> 3"];
const KEYS: [&str; 2] = ["g", "h"];
/// Each has one BIGINT as its state, so types cannot tell them apart.
const CALLS: [&str; 6] = ["sum(a)", "sum(b)", "max(a)", "max(b)", "min(a - b)", "min(b - a)"];

#[derive(Debug, Clone)]
struct Query {
    sink: usize,
    filters: Vec<&'static str>,
    keys: Vec<&'static str>,
    calls: Vec<&'static str>,
}

fn some_of(all: &[&'static str], rng: &mut StdRng) -> Vec<&'static str> {
    let mut chosen = all.to_vec();
    chosen.shuffle(rng);
    chosen.truncate(rng.random_range(1..=all.len()));
    chosen
}

impl Query {
    fn edited(&self, rng: &mut StdRng) -> Query {
        let mut query = self.clone();
        match rng.random_range(0..6) {
            0 => query.filters = some_of(&FILTERS, rng),
            1 => query.keys = some_of(&KEYS, rng),
            2 | 3 => query.calls = some_of(&CALLS, rng),
            4 => return query,
            _ => {}
        }
        [&mut query.filters, &mut query.keys, &mut query.calls].into_iter().for_each(|list| list.shuffle(rng));
        query
    }

    fn columns(&self) -> Vec<&'static str> {
        [self.keys.as_slice(), &self.calls].concat()
    }

    fn meaning(&self) -> [BTreeSet<&'static str>; 3] {
        [&self.filters, &self.keys, &self.calls].map(|list| list.iter().copied().collect())
    }

    /// Results are named by their positions, so a reordered query gives its old names to other values.
    fn statement(&self) -> String {
        let results: Vec<String> =
            self.columns().iter().zip(0..).map(|(value, n)| format!("{value} AS r{n}")).collect();
        format!(
            "CREATE TABLE o{} WITH ('connector' = 'blackhole') AS SELECT {} FROM t WHERE {} GROUP BY {}",
            self.sink,
            results.join(", "),
            self.filters.join(" AND "),
            self.keys.join(", ")
        )
    }
}

fn plan_queries(queries: &[Query]) -> Plan {
    plan_of(&Vec::from_iter(queries.iter().map(Query::statement)).join("; "))
}

/// One of the `queries` that read the step called `name`.
fn query_of<'a>(plan: &Plan, name: &str, queries: &'a [Query]) -> Option<&'a Query> {
    let outputs = &plan.outputs_by_step()[plan.steps.iter().position(|step| step.name == name)?];
    queries.iter().find(|query| outputs.contains(&format!("sink o{}", query.sink)))
}

#[test]
fn each_column_takes_only_the_stored_column_with_its_meaning() {
    let rng = &mut StdRng::seed_from_u64(highwater_testkit::seed());
    for _ in 0..highwater_testkit::depth(20, 600) {
        let first =
            Query { sink: 0, filters: some_of(&FILTERS, rng), keys: some_of(&KEYS, rng), calls: some_of(&CALLS, rng) };
        let old: Vec<Query> = (0..rng.random_range(1..=3)).map(|sink| Query { sink, ..first.edited(rng) }).collect();
        let mut new: Vec<Query> = old.iter().map(|query| query.edited(rng)).collect();
        new.shuffle(rng);
        let [before, after] = [plan_queries(&old), plan_queries(&new)];
        let matches = match_states(&manifest_of(&before), &after).unwrap();
        let context = format!("{old:?}\n{new:?}\n{matches:?}");
        let mut continued = BTreeSet::new();
        for matched in &matches {
            let Some(state) = &matched.takes else { continue };
            let then = query_of(&before, state, &old).unwrap();
            let now = query_of(&after, &matched.step, &new).unwrap();
            let stored = then.columns();
            let expected =
                Vec::from_iter(now.columns().iter().map(|column| stored.iter().position(|old| old == column)));
            let in_place = Vec::from_iter((0..stored.len()).map(Some));
            assert_eq!(matched.migration.as_ref().map_or(&in_place, |found| &found.columns), &expected, "{context}");
            let ([old_filters, old_keys, old_calls], [filters, keys, calls]) = (then.meaning(), now.meaning());
            assert_eq!(old_keys, keys, "{context}");
            assert_eq!(matched.differences.is_other_query(), old_filters != filters, "{context}");
            assert_eq!(matched.differences.removed.len(), old_calls.difference(&calls).count(), "{context}");
            continued.extend((then.meaning() == now.meaning()).then(|| now.meaning()));
        }
        let [old, new] = [old, new].map(|queries| BTreeSet::from_iter(queries.iter().map(Query::meaning)));
        assert_eq!(continued, &old & &new, "a query that both definitions have keeps its state: {context}");
    }
}
