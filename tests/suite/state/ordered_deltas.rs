//! The deltas of window functions over event time, of patterns and of deduplication, which omit rows that came and went.

use crate::support::pipeline::{SECOND, plan, texts};
use arrow::array::{Int64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::FieldRef;
use highwater::connector::builtin::Builtin;
use highwater::operator::Output;
use highwater::plan::Plan;
use highwater::state::Delta;
use highwater::time::Watermark;
use highwater_operator::construction::{StepOperator, operator_of};
use rand::prelude::*;

/// A key, a value, and a time in seconds.
type Event = [i64; 3];

const LAG: &str = "SELECT ts, lag(v) OVER (PARTITION BY k ORDER BY ts) FROM t";
const LAST_MINUTE: &str = "SELECT ts, sum(v) OVER w, min(v) OVER w FROM t WINDOW w AS (PARTITION BY k ORDER BY ts RANGE INTERVAL '1' MINUTE PRECEDING)";
const PATTERN: &str = "SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES a.ts AS since, c.v AS v
    PATTERN (a b* c) WITHIN INTERVAL '20' SECOND DEFINE a AS a.v < 3, b AS b.v < 6)";

fn plan_of(query: &str) -> Plan {
    let text = format!(
        "SET 'dialect' = 'flink'; SET 'unbounded_state' = 'true';
         CREATE TABLE t (k STRING, v BIGINT, ts TIMESTAMP(6), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen'); {query};"
    );
    plan(&text, &Builtin::default())
}

/// The operator of the plan's first stateful step, restored from `deltas` at the watermark `seconds`.
fn restore(plan: &Plan, deltas: &[Delta], seconds: i64) -> StepOperator {
    let mut step = (0..plan.steps.len()).find_map(|id| operator_of(plan, id, 0, 1).unwrap()).unwrap();
    step.operator.track();
    for delta in deltas {
        let unexpired = delta.iter().filter(|table| table.until.is_none_or(|until| until > seconds * SECOND));
        step.operator.restore(unexpired.cloned().collect()).unwrap();
    }
    step.operator.restored(Watermark::at(seconds * SECOND)).unwrap();
    step
}

fn run_epoch(step: &mut StepOperator, events: &[Event], seconds: i64) -> Vec<String> {
    let column = |field: &FieldRef| {
        let values = events.iter().map(|[key, value, time]| match field.name().as_str() {
            "k" => *key,
            "ts" => time * SECOND,
            _ => *value,
        });
        cast(&Int64Array::from_iter_values(values), field.data_type()).unwrap()
    };
    let rows =
        RecordBatch::try_new(step.inputs[0].clone(), step.inputs[0].fields().iter().map(column).collect()).unwrap();
    let mut out = Output::default();
    step.operator.on_batch(0, rows, &mut out).unwrap();
    step.operator.on_epoch(0, Watermark::at(seconds * SECOND), &mut out).unwrap();
    out.drain().flat_map(|rows| texts(&rows)).collect()
}

fn count_rows(delta: &Delta) -> usize {
    delta.iter().map(|table| table.rows.num_rows()).sum()
}

#[test]
fn a_delta_has_only_the_new_rows_that_are_still_needed() {
    let running = "SELECT ts, sum(v) OVER (PARTITION BY k ORDER BY ts) FROM t";
    // three keys, or the rows of a minute, and one row that waits
    for (query, expected) in [(LAG, 3 + 1), (running, 3 + 1), (LAST_MINUTE, 60 + 1), (PATTERN, 1)] {
        let plan = plan_of(query);
        let mut step = restore(&plan, &[], 0);
        let mut deltas = Vec::new();
        for start in (0..300).step_by(10) {
            run_epoch(&mut step, &Vec::from_iter((start..start + 10).map(|time| [time % 3, 9, time])), start + 9);
            if start % 100 == 90 {
                deltas.push(step.operator.delta().unwrap());
            }
        }
        assert_eq!(Vec::from_iter(deltas.iter().map(count_rows)), [expected; 3], "{query}");
        assert_eq!(count_rows(&step.operator.delta().unwrap()), 0, "{query}");
        assert_eq!(count_rows(&restore(&plan, &deltas, 299).operator.snapshot().unwrap()), expected, "{query}");
    }
}

/// Keys come and go, and there are enough rows for both to be removed and renumbered between two deltas.
#[test]
fn restores_and_folds_do_not_change_the_results() {
    let mut random = StdRng::seed_from_u64(highwater_testkit::seed());
    let mixed = "SELECT ts, lag(v, 2) OVER w, sum(v) OVER w FROM t WINDOW w AS (PARTITION BY k ORDER BY ts)";
    let recomputed = "SELECT ts, bit_xor(v) OVER (PARTITION BY k ORDER BY ts ROWS 4 PRECEDING) FROM t";
    let first =
        "SELECT k, v, ts FROM (SELECT *, row_number() OVER (PARTITION BY k ORDER BY ts) AS n FROM t) WHERE n = 1";
    for query in [LAG, LAST_MINUTE, PATTERN, mixed, recomputed, first] {
        let plan = plan_of(query);
        let mut step = restore(&plan, &[], 0);
        let mut deltas = Vec::new();
        let mut all = Vec::new();
        let mut results = Vec::new();
        for epoch in 1..=80 {
            let mark = 5 * epoch;
            let event = |_| {
                [10 * epoch + random.random_range(0..20), random.random_range(0..10), mark + random.random_range(-5..8)]
            };
            let events = Vec::from_iter((0..50).map(event));
            results.extend(run_epoch(&mut step, &events, mark));
            all.extend(events);
            let restarts = [3, 55, 56, 70].contains(&epoch);
            if restarts || random.random_bool(0.3) {
                deltas.push(step.operator.delta().unwrap());
            }
            if epoch == 56 {
                deltas = vec![restore(&plan, &deltas, mark).operator.snapshot().unwrap()];
            }
            if restarts {
                step = restore(&plan, &deltas, mark);
            }
        }
        let mut expected = run_epoch(&mut restore(&plan, &[], 0), &all, 400);
        expected.sort();
        results.sort();
        assert!(
            expected.len() > 100 && results == expected,
            "{} rows instead of {}: {query}",
            results.len(),
            expected.len()
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_large_epoch_has_the_results_of_small_ones() {
    let recomputed =
        "SELECT ts, bit_xor(v) OVER (PARTITION BY k ORDER BY ts RANGE INTERVAL '9' SECOND PRECEDING) FROM t";
    let events = Vec::from_iter((0..70_000).map(|n| [n % 3, n % 10, n / 100 * 100 + n * 37 % 100]));
    for query in [LAG, recomputed, PATTERN] {
        let plan = plan_of(query);
        let mut step = restore(&plan, &[], 0);
        let small =
            (1..).zip(events.chunks(10_000)).flat_map(|(epoch, events)| run_epoch(&mut step, events, epoch * 10_000));
        let mut expected = Vec::from_iter(small);
        let mut results = run_epoch(&mut restore(&plan, &[], 0), &events, 70_000);
        expected.sort();
        results.sort();
        assert!(results == expected, "{query}");
    }
}
