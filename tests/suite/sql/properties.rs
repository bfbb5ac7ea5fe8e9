//! The properties of steps, and the operators that a plan chooses. Results do not show a slower operator, so the choice is tested here.

use highwater::connector::builtin::Builtin;
use highwater::plan::Plan;
use highwater::sql::{self, Text};
use highwater_plan::{Action, Expiry, Step, Steps};

const TABLES: &str = "
    SET 'unbounded_state' = 'true';
    CREATE TABLE t (k BIGINT, n BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
    CREATE TABLE u (k BIGINT, n BIGINT) WITH ('connector' = 'datagen');
    CREATE VIEW sums AS SELECT k, sum(n) AS n FROM t GROUP BY k;
";

fn plan(queries: &str) -> Plan {
    let sql = format!("{TABLES}{queries};");
    sql::plan(Text { name: "properties", sql: &sql }, &[], &Builtin::default())
        .unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn modifying_a_step_updates_the_properties_downstream() {
    fn forget(step: &mut Step) {
        step.expiry = Some(Expiry::Forget([Some(1); 2]));
    }
    let edits: [fn(&mut Steps); 4] = [
        |steps| forget(&mut steps[1]),
        |steps| forget(&mut steps[1..][0]),
        |steps| steps.iter_mut().for_each(forget),
        |steps| {
            let mut last = steps.pop().unwrap();
            forget(&mut last);
            steps.push(last);
        },
    ];
    let original = plan("SELECT * FROM sums").steps;
    let last = original.len() - 1;
    for edit in edits {
        assert!(!original.properties(last).retention.may_forget);
        let mut steps = original.clone();
        edit(&mut steps);
        assert!(steps.properties(last).retention.may_forget);
    }
}

#[test]
fn properties_are_derived_once_for_a_step_with_exponentially_many_paths() {
    let mut steps = plan("SELECT * FROM u").steps;
    let sink = steps.pop().unwrap();
    for _ in 0..64 {
        let mut input = sink.inputs[0].clone();
        input.from = steps.len() - 1;
        steps.push(Step { action: Action::Union, inputs: vec![input; 2], ..sink.clone() });
    }
    let properties = steps.properties(steps.len() - 1);
    assert_eq!(properties.sources.all, [0]);
    assert!(!properties.order.is_kept_within(&[0]));
}

#[test]
fn each_step_gets_the_most_specific_operator() {
    let windows = |function: &str, size: u32| {
        let from = format!("{function}(t, ts, INTERVAL '1' SECOND, INTERVAL '{size}' SECOND)");
        format!("SELECT count(*) FROM {from} GROUP BY window_start, window_end")
    };
    let first = |function: &str| {
        format!("SELECT * FROM (SELECT *, {function}() OVER (ORDER BY n) AS place FROM sums) WHERE place <= 3")
    };
    for (query, expected) in [
        ("SELECT DISTINCT k FROM t", "DistinctKeys"),
        (&windows("hop", 7), "Windowed"),
        (&windows("hop", 8), "Hop"),
        (&windows("cumulate", 8), "Cumulate"),
        ("SELECT t.n + u.n FROM t JOIN u ON t.k = u.k", "Append"),
        ("SELECT t.n + u.n FROM t LEFT JOIN u ON t.k = u.k", "Updating"),
        ("SELECT t.n + u.n FROM t LEFT JOIN u ON t.k = u.k AND t.n < u.n", "Differential"),
        // both sides share one index
        ("SELECT a.n + b.n FROM u AS a LEFT JOIN u AS b ON a.k = b.k", "Differential"),
        (&first("row_number"), "Top"),
        (&first("rank"), "Rank"),
        ("SELECT k, lag(n) OVER (ORDER BY k) FROM sums", "Over"),
    ] {
        let plan = plan(query);
        let last = plan.steps.iter().enumerate().rev().find_map(|(id, step)| match &step.action {
            Action::Aggregate(spec) => Some(format!("{:?}", step.aggregate_algorithm(spec))),
            Action::Reduce(spec) => Some(format!("{:?}", plan.reduce_algorithm(id, spec))),
            _ => plan.join_algorithm(step).map(|algorithm| format!("{algorithm:?}")),
        });
        assert_eq!(last.unwrap().split('(').next(), Some(expected), "{query}");
    }
}
