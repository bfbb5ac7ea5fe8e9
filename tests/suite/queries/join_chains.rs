//! Several joins on one key, which one operator runs, against nested loops over all rows that are present.

use crate::support::pipeline::{for_seeds, plan};
use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Int64Type, SchemaRef};
use highwater::batch::Batch;
use highwater::connector::builtin::Builtin;
use highwater::operator::{Operator, Output};
use highwater::plan::Plan;
use highwater::time::Watermark;
use highwater_core::batch::BATCH_ROWS;
use highwater_core::batch::changes::weights;
use highwater_operator::construction::{StepOperator, operator_of};
use highwater_operator::transform::Transforms;
use highwater_plan::Action;
use rand::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The columns `k` and `v` of a table.
type Row = [Option<i64>; 2];

/// Rows with their weights.
type Changes<T = Row> = Vec<(T, i64)>;

fn plan_of(key_type: &str, queries: &[&str]) -> Plan {
    let table = |n: usize| {
        format!(
            "CREATE TABLE t{n} (id BIGINT, k {key_type}, v BIGINT, PRIMARY KEY (id) NOT ENFORCED)
             WITH ('connector' = 'file', 'path' = 't{n}.json', 'format' = 'debezium-json');"
        )
    };
    let sink = |(n, query)| format!("CREATE TABLE out{n} WITH ('connector' = 'blackhole') AS {query};");
    let tables: String = (0..4).map(table).collect();
    let sinks: String = queries.iter().enumerate().map(sink).collect();
    let pairs = "CREATE VIEW pairs AS SELECT t0.k, t0.v, t1.v AS w FROM t0 LEFT JOIN t1 ON t0.k = t1.k;";
    plan(&format!("SET 'unbounded_state' = 'true'; {tables} {pairs} {sinks}"), &Builtin::default())
}

fn last_join(plan: &Plan) -> usize {
    plan.steps.iter().rposition(|step| matches!(step.action, Action::Join(_))).unwrap()
}

fn skips_consolidation(plan: &Plan) -> bool {
    plan.has_net_input(plan.steps.iter().rposition(|step| matches!(step.action, Action::Consolidate)).unwrap())
}

fn operator(plan: &Plan) -> StepOperator {
    operator_of(plan, last_join(plan), 0, 1).unwrap().unwrap()
}

fn batch(changes: &[(Row, i64)], schema: &SchemaRef) -> Batch {
    let column = |field: &FieldRef| {
        let index = ["k", "v"].iter().position(|name| name == field.name());
        let values = changes.iter().map(|(row, weight)| index.map_or(Some(*weight), |index| row[index]));
        cast(&values.collect::<Int64Array>(), field.data_type()).unwrap()
    };
    Batch::try_new(Arc::clone(schema), schema.fields().iter().map(column).collect()).unwrap()
}

/// For each input port of the fused join, the index of its table. Join reordering can make this differ from the order in the query.
fn tables_by_port(plan: &Plan) -> Vec<usize> {
    let table_of = |(join, side): (usize, usize)| {
        let source = plan.sources_of(plan.steps[join].inputs[side].from).into_iter().next().unwrap();
        plan.steps[source].name.strip_prefix("source t").unwrap().parse().unwrap()
    };
    plan.join_chain(last_join(plan)).unwrap().inputs.iter().map(|input| table_of(input.edge)).collect()
}

/// Passes the `changes` of each table through `join` and the projection after it.
fn run_epoch(plan: &Plan, join: &mut StepOperator, changes: &[Changes]) -> Changes<Vec<Option<i64>>> {
    let mut joined = Output::default();
    assert_eq!(join.inputs.len(), changes.len(), "{}", plan.explain_text());
    for (port, table) in tables_by_port(plan).into_iter().enumerate() {
        for half in changes[table].chunks(changes[table].len() / 2 + 1) {
            join.operator.on_batch(port, batch(half, &join.inputs[port]), &mut joined).unwrap();
        }
    }
    join.operator.on_epoch(0, Watermark::NONE, &mut joined).unwrap();
    while join.operator.emit_next(&mut joined).unwrap() {}
    let Action::Transform(stages) = &plan.steps[last_join(plan) + 1].action else { panic!("no projection follows") };
    let mut projected = Output::default();
    joined.drain().for_each(|rows| Transforms::new(stages, true).on_batch(rows, &mut projected).unwrap());
    let mut results = Vec::new();
    for rows in projected.drain() {
        let numbers =
            |column: &ArrayRef| cast(column, &DataType::Int64).unwrap().as_primitive::<Int64Type>().iter().collect();
        let columns: Vec<Vec<Option<i64>>> = rows.columns()[..rows.num_columns() - 1].iter().map(numbers).collect();
        let row = |(n, weight): (usize, &i64)| (columns.iter().map(|column| column[n]).collect(), *weight);
        results.extend(weights(&rows).iter().enumerate().map(row));
    }
    results
}

/// A chain in which each table is joined on the key of table `anchor`.
struct Query {
    kinds: Vec<&'static str>,
    anchor: usize,
    nulls_equal: bool,
    /// The selected columns, each as the indices of its table and of the column.
    selected: Vec<(usize, usize)>,
}

impl Query {
    fn random(rng: &mut StdRng) -> Self {
        let further = ["INNER", "LEFT", "LEFT", "LEFT SEMI", "LEFT ANTI"];
        let mut kinds: Vec<&str> = (0..rng.random_range(1..4)).map(|_| *further.choose(rng).unwrap()).collect();
        if rng.random_bool(0.3) {
            kinds[0] = if kinds.len() == 1 { "FULL" } else { "RIGHT" };
        }
        let anchor = usize::from(kinds[0] == "RIGHT");
        let visible = (0..=kinds.len()).filter(|table| *table == 0 || !kinds[table - 1].contains(' '));
        let columns = visible.flat_map(|table| [(table, 0), (table, 1)]);
        let selected = columns.filter(|column| *column == (anchor, 0) || rng.random_bool(0.6)).collect();
        Query { kinds, anchor, nulls_equal: rng.random_bool(0.3), selected }
    }

    fn sql(&self) -> String {
        let column = |&(table, column): &(usize, usize)| format!("t{table}.{0} AS {0}{table}", ["k", "v"][column]);
        let equals = if self.nulls_equal { "IS NOT DISTINCT FROM" } else { "=" };
        let join =
            |(n, kind): (usize, &&str)| format!(" {kind} JOIN t{n} ON t{}.k {equals} t{n}.k", self.anchor.min(n - 1));
        let joins: String = (1..).zip(&self.kinds).map(join).collect();
        format!("SELECT {} FROM t0{joins}", Vec::from_iter(self.selected.iter().map(column)).join(", "))
    }

    fn recompute(&self, tables: &[Vec<Row>]) -> Vec<Vec<Option<i64>>> {
        let matches = |a: &Row, b: &Row| a[0] == b[0] && (self.nulls_equal || a[0].is_some());
        let mut results: Vec<Vec<Row>> = tables[0].iter().map(|row| vec![*row]).collect();
        for (n, &kind) in (1..).zip(&self.kinds) {
            let mut longer = Vec::new();
            for result in &results {
                let mut partners = tables[n].clone();
                partners.retain(|row| matches(row, &result[self.anchor.min(n - 1)]));
                match (kind, partners.is_empty()) {
                    ("LEFT" | "FULL" | "LEFT ANTI", true) | ("LEFT SEMI", false) => partners = vec![[None; 2]],
                    ("LEFT ANTI", false) => partners.clear(),
                    _ => {}
                }
                longer.extend(partners.into_iter().map(|row| [result.as_slice(), &[row]].concat()));
            }
            if matches!(kind, "RIGHT" | "FULL") {
                let unmatched = tables[1].iter().filter(|row| !tables[0].iter().any(|other| matches(row, other)));
                longer.extend(unmatched.map(|row| vec![[None; 2], *row]));
            }
            results = longer;
        }
        results.iter().map(|rows| self.selected.iter().map(|&(table, column)| rows[table][column]).collect()).collect()
    }
}

fn change_randomly(table: &mut Vec<Row>, rng: &mut StdRng) -> Changes {
    let mut changes = Vec::new();
    for _ in 0..rng.random_range(0..4) {
        if rng.random_range(0..8) < table.len() {
            changes.push((table.swap_remove(rng.random_range(0..table.len())), -1));
        } else {
            let row = [3, 2].map(|end| rng.random_bool(0.75).then(|| rng.random_range(0..end)));
            table.push(row);
            changes.push((row, 1));
        }
    }
    changes.shuffle(rng);
    changes
}

fn sum<T: Ord>(changes: impl IntoIterator<Item = (T, i64)>) -> BTreeMap<T, i64> {
    let mut sums = BTreeMap::new();
    changes.into_iter().for_each(|(row, weight)| *sums.entry(row).or_default() += weight);
    sums.retain(|_, weight| *weight != 0);
    sums
}

#[test]
fn a_chain_emits_exactly_the_difference_between_two_recomputations() {
    for_seeds(30, |rng| {
        let query = Query::random(rng);
        let sql = query.sql();
        let plan = plan_of(["BIGINT", "STRING", "INT"].choose(rng).unwrap(), &[&sql]);
        let is_net = skips_consolidation(&plan);
        assert_eq!(is_net, query.kinds != ["FULL"], "{sql}");
        let mut join = operator(&plan);
        let mut tables = vec![Vec::new(); query.kinds.len() + 1];
        for epoch in 0..40 {
            let old = query.recompute(&tables).into_iter().map(|row| (row, -1));
            let changes: Vec<Changes> = tables.iter_mut().map(|table| change_randomly(table, rng)).collect();
            let expected = sum(old.chain(query.recompute(&tables).into_iter().map(|row| (row, 1))));
            let emitted = run_epoch(&plan, &mut join, &changes);
            let surplus = emitted.len() as i64 - expected.values().map(|weight| weight.abs()).sum::<i64>();
            assert_eq!(sum(emitted), expected, "epoch {epoch} of {sql}");
            assert!(surplus == 0 || !is_net, "{surplus} changes cancel out in epoch {epoch} of {sql}");
            // as when the state spills
            if rng.random_bool(0.1) {
                let snapshot = join.operator.snapshot().unwrap();
                join = operator(&plan);
                join.operator.restore(snapshot).unwrap();
            }
        }
    });
}

#[test]
fn large_epochs_are_complete_and_removing_unused_keys_keeps_the_others() {
    let query = Query { kinds: vec!["LEFT"; 2], anchor: 0, nulls_equal: false, selected: vec![(0, 0), (1, 1), (2, 1)] };
    let plan = plan_of("BIGINT", &[&query.sql()]);
    let mut join = operator(&plan);
    let rows = |step: usize, weight: i64| -> Changes {
        (0..BATCH_ROWS as i64).step_by(step).map(|key| ([Some(key), Some(-key)], weight)).collect()
    };
    // the odd keys come and go
    let first = run_epoch(&plan, &mut join, &[rows(2, 1), rows(2, 1), [rows(1, 1), rows(1, -1)].concat()]);
    let second = run_epoch(&plan, &mut join, &[rows(2, 2), Vec::new(), rows(2, 1)]);
    let expected = rows(2, 3).into_iter().map(|([key, value], weight)| (vec![key, value, value], weight));
    assert!(sum([first, second].concat()) == sum(expected));
}

#[test]
fn only_joins_on_the_same_key_are_fused() {
    let select = "SELECT p.k, p.v, w, t2.v AS x FROM pairs p";
    for (join, inputs) in [
        ("LEFT JOIN t2 ON p.k = t2.k", 3),
        ("JOIN t2 ON p.k = t2.k WHERE p.k IN (SELECT k FROM t3)", 4),
        ("LEFT JOIN t2 ON p.v = t2.k", 2),
        ("LEFT JOIN t2 ON p.k = t2.k AND p.v = t2.v", 2),
        ("LEFT JOIN t2 ON p.k IS NOT DISTINCT FROM t2.k", 2),
        ("FULL JOIN t2 ON p.k = t2.k", 2),
        ("LEFT JOIN t2 ON p.k = t2.k WHERE w IS NULL", 2),
    ] {
        let plan = plan_of("BIGINT", &[&format!("{select} {join}")]);
        let text = plan.explain_text();
        assert_eq!(operator(&plan).inputs.len(), inputs, "{text}");
        assert_eq!(text.contains(&format!("joins {inputs} inputs at once")), inputs > 2, "{text}");
    }
    let shared = plan_of("BIGINT", &["SELECT * FROM pairs", &format!("{select} LEFT JOIN t2 ON p.k = t2.k")]);
    assert_eq!(operator(&shared).inputs.len(), 2, "another query reads the first join");
}

#[test]
fn changes_are_consolidated_where_a_projection_can_make_them_equal() {
    let ranked = "(SELECT k, v, row_number() OVER (PARTITION BY k ORDER BY v) AS n FROM pairs)";
    for (query, is_skipped) in [
        ("SELECT k, w, w + 1 AS next FROM pairs", true),
        ("SELECT v, w FROM pairs", false),
        ("SELECT k, coalesce(w, 0) AS w FROM pairs", false),
        ("SELECT k, v FROM pairs WHERE w IS NULL OR w > v", false),
        (&format!("SELECT v FROM {ranked} WHERE n = 1"), false),
    ] {
        assert_eq!(skips_consolidation(&plan_of("BIGINT", &[query])), is_skipped, "{query}");
    }
}
