//! A setting has its effect, or is refused: each way to bound state against each kind of step, and the settings that change results.

use crate::support::landing::Run;
use crate::support::pipeline::plan_with;
use arrow::array::{ArrayRef, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, SchemaRef};
use highwater::batch::{Batch, WEIGHT};
use highwater::connector::builtin::Builtin;
use highwater::connector::extensions::Extensions;
use highwater::error::Result;
use highwater::operator::Output;
use highwater::plan::Plan;
use highwater::sql::{self, Text};
use highwater::testing::{self, Options};
use highwater::time::Watermark;
use highwater_operator::construction::operator_of;
use highwater_plan::operator::MultiInputOperator;
use highwater_plan::{Action, WhenAllIdle};
use highwater_plan::{Choices, Revision, Rules};
use rand::prelude::*;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

/// The effect that a bound of one minute has on rows that are ten minutes old.
#[derive(Debug, Clone, Copy)]
enum Effect {
    Kept,
    Expired,
    Forgotten,
}

/// The place of a bound in a definition.
#[derive(Debug, Clone, Copy)]
enum Bound {
    Setting(&'static str),
    Option(&'static str),
    Hint(&'static str),
}

/// Each way to bound state, with its dialect.
const BOUNDS: [(&str, Bound, Effect); 10] = [
    ("highwater", Bound::Setting("'unbounded_state' = 'true'"), Effect::Kept),
    ("flink", Bound::Setting("'table.exec.state.ttl' = '0'"), Effect::Kept),
    ("highwater", Bound::Setting("'state_ttl' = '1 min'"), Effect::Expired),
    ("flink", Bound::Setting("'state_ttl' = '1 min'"), Effect::Expired),
    ("highwater", Bound::Option("'state.ttl' = '1 min'"), Effect::Expired),
    ("flink", Bound::Option("'state.ttl' = '1 min'"), Effect::Expired),
    ("highwater", Bound::Hint("1 min"), Effect::Expired),
    ("flink", Bound::Setting("'table.exec.state.ttl' = '60000'"), Effect::Forgotten),
    ("highwater", Bound::Setting("'table.exec.state.ttl' = '1 min'"), Effect::Forgotten),
    ("flink", Bound::Hint("1 min"), Effect::Forgotten),
];

/// A line for each kind of step: a query, and its answer for each [`Effect`]. `{a, b}` is the place of a hint for these relations. Tables
/// `a` and `c`, which has changes, get the rows (1, 10) and (2, 20), and ten minutes later (1, 1); table `b` gets (1, 100) at the start.
const STEPS: &str = "
    SELECT {a} sum(v) FROM a GROUP BY k                                                      | 11 20 | 1 | 10 20 1
    SELECT {a} sum(v) FROM a WHERE v > 0 GROUP BY k                                          | 11 20 | 1 | 10 20 1
    SELECT {a} sum(v) FROM a                                                                 | 31 | 1 | 30 1
    SELECT {b} count(*) FROM b                                                               | 1 | 0 | 1
    SELECT {a} max(v) FROM a GROUP BY k                                                      | 10 20 | 1 | 10 20 1
    SELECT {a} DISTINCT k FROM a                                                             | 1 2 | 1 | 1 2 1
    SELECT {a} count(DISTINCT v) FROM a GROUP BY k                                           | 2 1 | 1 | 1 1 1
    SELECT {a} count(DISTINCT v) + max(v) FROM a GROUP BY k                                  | 12 21 | 2 | 11 21 2
    SELECT {c} sum(v) FROM c GROUP BY k                                                      | 11 20 | 1 | 10 20 1
    SELECT {c} max(v) FROM c GROUP BY k                                                      | 10 20 | 1 | 10 20 1
    SELECT {s} sum(w) FROM (SELECT k, v + 1 AS w FROM a WHERE v < 15) AS s GROUP BY k        | 13 | 2 | 11 2
    SELECT {s} sum(v) FROM (SELECT k, v FROM a UNION ALL SELECT k, v FROM b) AS s GROUP BY k | 111 20 | 1 | 110 20 1
    SELECT sum(v + w) FROM a JOIN (VALUES (1, 1000)) AS t (k, w) ON a.k = t.k GROUP BY a.k   | 2011 | 1001 | 1010 1001
    SELECT sum(n) FROM (SELECT k, sum(v) AS n FROM tumble(a, ts, INTERVAL '10' SECOND) GROUP BY window_start, k) GROUP BY k | 11 20 | 1 | 10 20 1
    SELECT {a, b} a.v + b.v FROM a JOIN b ON a.k = b.k WHERE a.v > 0                         | 110 101 | | 110
    SELECT {a, b} a.v + coalesce(b.v, 0) FROM a LEFT JOIN b ON a.k = b.k                     | 110 20 101 | 1 | 110 20 1
    SELECT {c, b} coalesce(c.v, 0) + coalesce(b.v, 0) FROM b FULL JOIN c ON c.k = b.k        | 110 20 101 | 1 | 110 20 1
    SELECT {a} v FROM a WHERE k IN (SELECT {b} k FROM b)                                     | 10 1 | | 10
    SELECT {a} v FROM a WHERE NOT EXISTS (SELECT {b} 1 FROM b WHERE b.k = a.k)               | 20 | 1 | 20 1
    SELECT {a} k FROM a EXCEPT ALL SELECT {b} k FROM b                                       | 1 2 | 1 | 2 1
    SELECT {a, b} a.v + b.v FROM a ASOF JOIN b MATCH_CONDITION (a.ts >= b.ts) ON a.k = b.k   | 110 101 | 110 | 110
    SELECT {c, b} c.v + b.v FROM c ASOF JOIN b MATCH_CONDITION (c.ts >= b.ts) ON c.k = b.k   | 110 101 | 110 | 110
    SELECT a.v + c.v FROM a JOIN c FOR SYSTEM_TIME AS OF a.ts ON a.k = c.id                  | 20 40 11 | 20 40 | 20 40
    SELECT {a} v FROM a QUALIFY row_number() OVER (PARTITION BY k ORDER BY v DESC) = 1       | 10 20 | 1 | 10 20 1
    SELECT {c} v FROM c QUALIFY row_number() OVER (PARTITION BY k ORDER BY v DESC) = 1       | 10 20 | 1 | 10 20 1
    SELECT {a} v FROM a QUALIFY row_number() OVER (PARTITION BY k ORDER BY PROCTIME()) = 1   | 10 20 | 1 | 10 20 1
    SELECT {a} v FROM a ORDER BY v DESC LIMIT 1                                              | 20 | 1 | 20 1
    SELECT {a} sum(v) OVER (PARTITION BY k ORDER BY v) FROM a                                | 1 11 20 | 1 | 10 20 1
    SELECT y FROM a MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES q.v AS y PATTERN (p q) DEFINE q AS q.v < p.v) | 1 | | 1";

/// As [`STEPS`], for those that only Flink's dialect has.
const STEPS_OF_FLINK: &str = "
    SELECT {a} sum(v) OVER (PARTITION BY k ORDER BY ts) FROM a                               | 10 20 11 | 10 20 1 | 10 20 1
    SELECT {a} coalesce(lag(v) OVER (PARTITION BY k ORDER BY ts), 0) FROM a                  | 0 0 10 | 0 0 0 | 0 0 0
    SELECT {a} v FROM a QUALIFY row_number() OVER (PARTITION BY k ORDER BY ts) = 1           | 10 20 | 1 | 10 20 1";

/// The declarations of tables `a`, `b` and `c`, each with these further `options`.
fn tables(options: &str) -> String {
    let table = |name: &str, key: &str, format: &str| {
        format!(
            "CREATE TABLE {name} (id BIGINT, k BIGINT, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts{key})
             WITH ('connector' = 'kafka', 'topic' = '{name}', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = '{format}'{options});"
        )
    };
    [table("a", "", "json"), table("b", "", "json"), table("c", ", PRIMARY KEY (id) NOT ENFORCED", "debezium-json")]
        .concat()
}

/// `query` with a hint of `ttl`, or with none, in each place for one.
fn with_hints(query: &str, ttl: Option<&str>) -> String {
    let hinted = |part: &str| {
        let Some((relations, rest)) = part.split_once('}') else { return part.to_owned() };
        let Some(ttl) = ttl else { return rest.to_owned() };
        let pairs: Vec<String> = relations.split(", ").map(|name| format!("'{name}' = '{ttl}'")).collect();
        format!("/*+ STATE_TTL({}) */{rest}", pairs.join(", "))
    };
    query.split('{').map(hinted).collect()
}

/// A test of one pipeline with all steps under `bound`. The query of `lines[n]` writes table `o{n}`.
fn scenario(settings: &str, bound: Bound, effect: Effect, lines: &[&str]) -> String {
    let (setting, option, hint) = match bound {
        Bound::Setting(setting) => (format!("SET {setting};"), String::new(), None),
        Bound::Option(option) => (String::new(), format!(", {option}"), None),
        Bound::Hint(ttl) => (String::new(), String::new(), Some(ttl)),
    };
    let mut pipeline = vec![format!("{settings} {setting} SET 'idle_timeout' = 'off'; {}", tables(&option))];
    let mut assertions = Vec::new();
    for (n, line) in lines.iter().enumerate().filter(|(_, line)| hint.is_none() || line.contains('{')) {
        let parts: Vec<&str> = line.split('|').map(str::trim).collect();
        let rows: Vec<String> = parts[1 + effect as usize].split_whitespace().map(|x| format!("({x})")).collect();
        let rows = if rows.is_empty() { "EMPTY".to_owned() } else { format!("VALUES {}", rows.join(", ")) };
        pipeline.push(format!("CREATE TABLE o{n} (x BIGINT) WITH ('connector' = 'print');"));
        pipeline.push(format!("INSERT INTO o{n} {};", with_hints(parts[0], hint)));
        assertions.push(format!("ASSERT TABLE o{n} IS {rows}; -- {}", parts[0]));
    }
    let at = |time: &str| format!("TIMESTAMP '2026-01-01 {time}'");
    let [start, closed, later, end] = ["10:00:00", "10:00:20", "10:10:00", "10:10:20"].map(at);
    let script = format!(
        "ADVANCE TIME TO {start};
         INSERT INTO a VALUES (1, 1, 10, {start}), (2, 2, 20, {start});
         INSERT INTO c VALUES (1, 1, 10, {start}), (2, 2, 20, {start});
         INSERT INTO b VALUES (1, 1, 100, {start});
         ADVANCE WATERMARK TO {closed}; ADVANCE TIME TO {later}; ADVANCE WATERMARK TO {later};
         INSERT INTO a VALUES (3, 1, 1, {later});
         INSERT INTO c VALUES (3, 1, 1, {later});
         ADVANCE WATERMARK TO {end};"
    );
    [pipeline, vec![script], assertions].concat().join("\n")
}

/// Runs all steps under each of `bounds`. With `variants` also on several workers, and with crashes.
fn walk(bounds: &[(&str, Bound, Effect)], settings: &str, variants: bool) {
    let options =
        Options { seed: highwater_testkit::seed(), workers: NonZeroUsize::new(2).expect("it is not 0"), variants };
    for (dialect, bound, effect) in bounds {
        let of_flink = STEPS_OF_FLINK.lines().filter(|_| *dialect == "flink");
        let lines: Vec<&str> = STEPS.lines().chain(of_flink).filter(|line| !line.is_empty()).collect();
        let sql = scenario(&format!("SET 'dialect' = '{dialect}'; {settings}"), *bound, *effect, &lines);
        let outcome = testing::run(Text { name: "walk.sql", sql: &sql }, &options, &Extensions::new());
        assert!(outcome.as_ref().is_ok_and(|outcome| outcome.holds()), "{dialect}, {bound:?}: {outcome:#?}");
    }
}

#[test]
fn each_bound_has_its_effect_on_each_step() {
    walk(&BOUNDS, "", false);
}

#[test]
fn expiry_is_the_same_on_other_workers_after_crashes_and_on_disk() {
    // steps without keys, and those that cannot spill, stay in memory
    walk(&[BOUNDS[3], BOUNDS[7]], "SET 'state_memory' = '0';", true);
}

/// The model is Flink's: one candidate for each key, and a flag that expires after its emission.
#[test]
fn a_duplicate_does_not_pass_by_waiting_for_the_watermark() {
    let options = Options { seed: highwater_testkit::seed(), workers: NonZeroUsize::new(2).unwrap(), variants: true };
    let mut random = StdRng::seed_from_u64(options.seed);
    let at = |second: u32| format!("TIMESTAMP '2026-01-01 10:{:02}:{:02}'", second / 60, second % 60);
    let (mut candidates, mut emitted_in) = (BTreeMap::new(), BTreeMap::new());
    let (mut script, mut expected, mut mark) = (String::new(), Vec::new(), 0);
    for round in 0..12 {
        emitted_in.retain(|_, then| round - *then < 2);
        for id in round * 4..round * 4 + 4 {
            let (key, time) = (random.random_range(0..5), mark + 2 * random.random_range(0..6) + 1);
            script += &format!("INSERT INTO t VALUES ({id}, {key}, {});\n", at(time));
            if !emitted_in.contains_key(&key) {
                let best = candidates.entry(key).or_insert((time, id));
                *best = (time, id).min(*best);
            }
        }
        mark += if round == 11 { 12 } else { 2 * random.random_range(0..3) };
        for (key, (_, id)) in candidates.extract_if(.., |_, (time, _)| *time < mark) {
            emitted_in.insert(key, round);
            expected.push(format!("({id})"));
        }
        script += &format!("ADVANCE WATERMARK TO {}; ADVANCE TIME BY INTERVAL '5' MINUTE;\n", at(mark));
    }
    for memory in ["1 GiB", "0"] {
        let sql = format!(
            "SET 'dialect' = 'flink'; SET 'table.exec.state.ttl' = '7 min'; SET 'state_memory' = '{memory}';
             CREATE TABLE t (id INT, k INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' HOUR) WITH ('connector' = 'datagen');
             CREATE VIEW v AS SELECT id FROM t QUALIFY row_number() OVER (PARTITION BY k ORDER BY ts) = 1;
             {script} ASSERT VIEW v IS VALUES {};",
            expected.join(", ")
        );
        let outcome = testing::run(Text { name: "first.sql", sql: &sql }, &options, &Extensions::new());
        assert!(outcome.as_ref().is_ok_and(|outcome| outcome.holds()), "{sql}: {outcome:#?}");
    }
}

fn plan(sql: &str) -> Result<Plan> {
    sql::plan(Text { name: "p.sql", sql }, &[], &Builtin::default())
}

/// Rows with the columns of `schema`: the numbers `keys`, the time `now` and this `weight`.
fn rows_of(schema: &SchemaRef, keys: std::ops::Range<i64>, now: i64, weight: i64) -> Batch {
    let column = |field: &Arc<arrow::datatypes::Field>| {
        let value = |key| match field.data_type() {
            DataType::Timestamp(..) => now,
            _ if field.name() == WEIGHT => weight,
            _ => key,
        };
        let values: ArrayRef = Arc::new(keys.clone().map(value).collect::<Int64Array>());
        cast(&values, field.data_type()).expect("numbers have all these types")
    };
    Batch::try_new(Arc::clone(schema), schema.fields().iter().map(column).collect()).expect("the columns fit")
}

/// Gives the operator of step `id` 40 new keys in each of 120 seconds, which are retracted a second later if it `retracts`. Fails if its
/// memory or the sum of its deltas grows with them.
fn check_freed(plan: &Plan, id: usize, retracts: bool) {
    let make = || operator_of(plan, id, 0, 1).expect("it is planned").expect("the step has an operator");
    let (mut running, mut restored) = (make(), make().operator);
    let operator: &mut dyn MultiInputOperator = running.operator.as_mut();
    operator.track();
    let mut peaks = [0; 2];
    for second in 0..120 {
        let (now, out) = (second * 1_000_000, &mut Output::default());
        for (port, schema) in running.inputs.iter().enumerate() {
            operator.on_batch(port, rows_of(schema, second * 40..second * 40 + 40, now, 1), out).unwrap();
            if retracts && second > 0 {
                operator.on_batch(port, rows_of(schema, second * 40 - 40..second * 40, now, -1), out).unwrap();
            }
        }
        operator.on_clock(now);
        operator.on_epoch(second as u64, Watermark::at(now), out).unwrap();
        while operator.emit_next(out).unwrap() {}
        restored.restore(operator.delta().unwrap()).unwrap();
        let peak = &mut peaks[usize::from(second >= 40)];
        *peak = operator.state_bytes().max(*peak);
    }
    restored.restored(Watermark::at(119_000_000)).unwrap();
    let stored: usize = restored.snapshot().unwrap().iter().map(|table| table.rows.num_rows()).sum();
    let name = &plan.steps[id].name;
    assert!(peaks[1] < peaks[0] * 3 / 2, "{name}: bytes in memory in the first 40 seconds and later: {peaks:?}");
    assert!((40..=1000).contains(&stored), "{name}: {stored} rows in a checkpoint");
}

#[test]
fn state_is_freed_in_memory_and_in_checkpoints() {
    let queries = "SELECT k, count(*) FROM a GROUP BY k; SELECT DISTINCT k FROM a; SELECT k, max(v) FROM c GROUP BY k;
        SELECT a.v, b.v FROM a LEFT JOIN b ON a.k = b.k;
        SELECT a.v, b.v FROM a ASOF JOIN b MATCH_CONDITION (a.ts >= b.ts) ON a.k = b.k;
        SELECT lag(v) OVER (PARTITION BY k ORDER BY ts) FROM a;
        SELECT v FROM a QUALIFY row_number() OVER (PARTITION BY k ORDER BY v) = 1;
        SELECT v FROM a QUALIFY row_number() OVER (PARTITION BY k ORDER BY PROCTIME()) = 1;
        SELECT v FROM a QUALIFY row_number() OVER (PARTITION BY k ORDER BY ts) = 1;";
    for (setting, steps) in [("state_ttl", 4), ("table.exec.state.ttl", 9)] {
        let plan =
            plan(&format!("SET 'dialect' = 'flink'; SET '{setting}' = '8 s'; {} {queries}", tables(""))).unwrap();
        let expiring: Vec<usize> = (0..plan.steps.len()).filter(|id| plan.steps[*id].expiry.is_some()).collect();
        assert_eq!(expiring.len(), steps, "{}", plan.explain_text());
        expiring.into_iter().for_each(|id| check_freed(&plan, id, false));
    }
}

/// As [`tables`], but the changes of `c` have no key.
fn keyless_tables() -> String {
    tables("").replace(", PRIMARY KEY (id) NOT ENFORCED", "")
}

#[test]
fn positions_of_keyless_changes_are_freed() {
    for setting in ["state_ttl", "table.exec.state.ttl"] {
        for from in ["c", "c LEFT JOIN a USING (k)", "(SELECT * FROM c UNION ALL SELECT * FROM a) AS c"] {
            let query =
                format!("SELECT c.id FROM {from} QUALIFY row_number() OVER (PARTITION BY c.k ORDER BY c.v) = 1");
            let plan =
                plan(&format!("SET 'dialect' = 'flink'; SET '{setting}' = '8 s'; {} {query};", keyless_tables()))
                    .unwrap();
            assert_eq!(plan.warnings, [""; 0]);
            for (id, step) in plan.steps.iter().enumerate() {
                if step.forgets() || (step.has_state() && matches!(step.action, Action::MatchRetractions(_))) {
                    check_freed(&plan, id, false);
                }
            }
        }
    }
    let recent = "SET 'table.exec.state.ttl' = '1 h'; SELECT k, max(v) FROM c WHERE ts < now() GROUP BY k;";
    let joined = "SET 'state_ttl' = '1 h'; SELECT b.v FROM c ASOF JOIN b MATCH_CONDITION (c.ts >= b.ts) ON c.k = b.k;";
    let warnings = plan(&(keyless_tables() + joined)).unwrap().warnings.concat();
    assert!(warnings.contains("bounds step \"versions of present rows\""), "{warnings}");
    assert!(
        plan(&(keyless_tables() + recent)).unwrap().warnings.concat().contains("bounds step \"present rows of c\"")
    );
}

#[test]
fn a_part_of_a_union_that_leaves_a_step_unbounded_is_warned_of() {
    let union = "CREATE VIEW u AS SELECT /*+ STATE_TTL('a' = '1 h') */ * FROM a UNION ALL SELECT * FROM b;";
    let windows = "SELECT k, sum(v) AS n FROM tumble(u, ts, INTERVAL '1' MINUTE) GROUP BY k, window_start, window_end";
    for (query, warnings) in [
        (windows, 0),
        ("SELECT /*+ STATE_TTL('u' = 'off') */ k, count(*) FROM u GROUP BY k", 0),
        (&format!("CREATE MATERIALIZED VIEW w AS {windows}"), 1),
        ("SELECT max(n) FROM (SELECT k, count(*) AS n FROM u GROUP BY k)", 0),
        (&format!("SELECT k, sum(n) FROM ({windows}) GROUP BY k"), 1),
        ("SELECT lag(v) OVER (PARTITION BY k ORDER BY ts) FROM u EMIT ON WINDOW CLOSE", 1),
        ("SELECT u.v FROM a ASOF JOIN u MATCH_CONDITION (a.ts >= u.ts) ON a.k = u.k", 1),
        (
            "SELECT y FROM u MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES q.v AS y PATTERN (p q) DEFINE q AS q.v < p.v)",
            1,
        ),
    ] {
        let said = plan(&format!("{} {union} {query};", tables("")))
            .map_or_else(|error| error.to_string(), |plan| plan.warnings.concat());
        assert_eq!(
            (said.matches("table 'b' in the UNION").count(), said.is_empty()),
            (warnings, warnings == 0),
            "{query}: {said}"
        );
    }
}

#[test]
fn a_part_of_a_union_that_a_hint_keeps_is_unbounded() {
    let view = "CREATE MATERIALIZED VIEW u AS SELECT k FROM a UNION ALL SELECT /*+ STATE_TTL('b' = 'off') */ k FROM b";
    let error = plan(&format!("SET 'state_ttl' = '1 h'; {} {view};", tables(""))).err().unwrap();
    assert!(error.to_string().contains("has to keep all rows of table 'b'"), "{error}");
}

#[test]
fn sums_drop_keys_whose_rows_are_all_retracted() {
    let plan = plan(&format!("{} SELECT k, count(*), sum(v) FROM c GROUP BY k;", tables(""))).unwrap();
    check_freed(&plan, plan.steps.iter().position(|step| matches!(step.action, Action::Aggregate(_))).unwrap(), true);
}

#[test]
fn what_no_time_to_live_can_bound_is_refused_or_warned_of() {
    let matches = "a MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES p.v AS y PATTERN (p) DEFINE p AS p.v > 0)";
    let recursion = "WITH RECURSIVE r AS (SELECT k FROM a UNION SELECT v FROM r JOIN b ON r.k = b.k) SELECT k FROM r;";
    let untimed = "CREATE TABLE t (k INT) WITH ('connector' = 'datagen');";
    for (sql, expected) in [
        (format!("SET 'state_ttl' = '1 h'; SELECT max(y) FROM {matches};"), "a state TTL cannot bound an aggregate"),
        (format!("SET 'table.exec.state.ttl' = '1 h'; {recursion}"), "WITH RECURSIVE cannot forget"),
        (format!("SET 'state_ttl' = '1 h'; {untimed} SELECT DISTINCT k FROM t;"), "table 't' has no WATERMARK"),
        (
            format!("SET 'state_ttl' = '1 h'; {untimed} SELECT k FROM t QUALIFY row_number() OVER (PARTITION BY k ORDER BY PROCTIME()) = 1;"),
            "table 't' has no WATERMARK",
        ),
        (
            format!(
                "SET 'state_ttl' = '1 h'; {untimed} SELECT v FROM (SELECT k FROM a UNION ALL SELECT k FROM t) AS u JOIN b USING (k);"
            ),
            "has to keep all rows of table 't'",
        ),
        (
            format!(
                "SET 'state_ttl' = '1 h'; SET 'unbounded_state' = 'true'; {untimed}
                 CREATE VIEW versions AS SELECT b.k, b.ts FROM b JOIN t FOR SYSTEM_TIME AS OF PROCTIME() ON b.k = t.k;
                 SELECT a.k FROM a ASOF JOIN versions ON a.k = versions.k AND a.ts >= versions.ts;"
            ),
            "does not bound step \"join by k as of event time\"",
        ),
        (
            "SET 'dialect' = 'flink'; SET 'unbounded_state' = 'true'; CREATE MATERIALIZED VIEW j AS
             SELECT /*+ STATE_TTL('g' = '1 h') */ n, v FROM (SELECT k, count(*) AS n FROM a GROUP BY k) AS g JOIN b ON g.k = b.k;".into(),
            "forgets rows that may still change",
        ),
    ] {
        let said = plan(&(tables("") + &sql)).map_or_else(|error| error.to_string(), |plan| plan.warnings.concat());
        assert!(said.contains(expected), "{sql}: {said}");
    }
    let quiet = "SET 'state_ttl' = '1 h'; CREATE MATERIALIZED VIEW v AS SELECT k, PROCTIME() AS seen FROM a WHERE ts > TIMESTAMP '2026-01-01 00:00:00';";
    assert_eq!(plan(&(tables("") + quiet)).unwrap().warnings, [""; 0]);
}

#[test]
fn readers_that_get_different_random_values_are_warned_of() {
    let warnings = |sql: &str| {
        let table = "CREATE TABLE p (k BIGINT, seen AS PROCTIME()) WITH ('connector' = 'datagen');";
        plan(&format!("SET 'unbounded_state' = 'true'; {table} {sql};")).unwrap().warnings.concat()
    };
    let rows = "SELECT k, seen, random() AS r FROM p";
    let windows = "SELECT max(r) FROM tumble(v, seen, INTERVAL '1' MINUTE) GROUP BY window_start";
    let recursion = "c (r) AS (SELECT r FROM v UNION SELECT v.r FROM c JOIN v ON v.r > c.r) SELECT r FROM c";
    for sql in [
        format!("CREATE VIEW v AS {rows}; SELECT r FROM v; {windows}"),
        format!("WITH RECURSIVE v AS ({rows}), {recursion}"),
    ] {
        assert!(warnings(&sql).contains("'v' is computed separately for its readers"), "{sql}");
    }
    for sql in [
        format!("CREATE VIEW v AS {rows}; SELECT r FROM v; SELECT r, now() FROM v"),
        format!("WITH v AS ({rows}) SELECT r FROM v WHERE k > 0 UNION ALL SELECT r FROM v WHERE PROCTIME() > seen"),
        format!("WITH v AS ({rows}) SELECT r FROM v; WITH v AS ({rows} WHERE k > 0) SELECT r FROM v"),
    ] {
        assert_eq!(warnings(&sql), "", "{sql}");
    }
}

#[test]
fn steps_whose_results_stay_append_only_free_their_keys() {
    let out = "CREATE TABLE o (k BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json');";
    for query in ["SELECT DISTINCT k FROM a", "SELECT k FROM a ON CONFLICT DO NOTHING"] {
        let plan = plan(&format!("SET 'state_ttl' = '8 s'; {} {out} INSERT INTO o {query};", tables(""))).unwrap();
        check_freed(&plan, plan.steps.iter().position(|step| step.row_ttl().is_some()).expect(query), false);
    }
}

#[test]
fn changes_that_are_written_at_least_once_by_choice_are_warned_of() {
    let warnings = |option: &str, table: &str| {
        let text = format!(
            "SET 'checkpoint_store' = 'unused'; {}
             CREATE TABLE o (id BIGINT, PRIMARY KEY (id) NOT ENFORCED)
             WITH ('connector' = 'kafka', 'topic' = 'o', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'json'{option});
             INSERT INTO o SELECT id FROM {table};",
            tables("")
        );
        plan(&text).unwrap().warnings.concat()
    };
    let by_choice = ", 'delivery' = 'at-least-once'";
    assert!(warnings(by_choice, "c").contains("table 'o' gets changes at least once"));
    assert_eq!([warnings(by_choice, "a"), warnings("", "c")], ["", ""]);
}

#[test]
fn a_definition_that_is_refused_now_goes_on_with_its_state() {
    let store = tempfile::tempdir().unwrap();
    let text = format!(
        "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = '{}'; SET 'table.exec.state.ttl' = '1 h';
         CREATE TABLE t (k BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '5', 'fields.k.kind' = 'sequence');
         CREATE TABLE o (k BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO o WITH RECURSIVE r AS (SELECT k FROM t UNION SELECT r.k - 1 FROM r JOIN t ON r.k = t.k) SELECT k FROM r;",
        store.path().display()
    );
    assert!(plan(&text).is_err());
    let first = Rules { revision: Revision::First, ..Rules::default() };
    let old = plan_with(&text, &Choices { rules: first, ..Choices::default() }, &Builtin::default());
    Run::start_planned(&text, old).finish();
    assert_eq!(plan(&text).unwrap().choices.oldest(), first);
}

#[test]
fn settings_of_watermarks_reach_the_source() {
    let [minute, hour, day] = [60, 3600, 86_400].map(Duration::from_secs);
    let (hold, follow) = (WhenAllIdle::Hold, WhenAllIdle::FollowWallClock);
    let flink = "SET 'dialect' = 'flink';";
    for (dialect, setting, option, expected) in [
        ("", "", "", (Some(minute), hold, day)),
        (flink, "", "", (None, hold, Duration::MAX)),
        (
            flink,
            "SET 'table.exec.source.idle-timeout' = '1 h'; SET 'max_future' = '1 h';",
            "",
            (Some(hour), WhenAllIdle::Highest, hour),
        ),
        (
            flink,
            "SET 'idle_timeout' = '1 h'; SET 'when_all_idle' = 'hold';",
            ", 'scan.watermark.max-future' = '1 h'",
            (Some(hour), hold, hour),
        ),
        (flink, "SET 'when_all_idle' = 'wall_clock';", "", (Some(minute), follow, Duration::MAX)),
        (
            "",
            "",
            ", 'scan.watermark.idle-timeout' = '1 h', 'scan.watermark.when-all-idle' = 'wall_clock'",
            (Some(hour), follow, day),
        ),
    ] {
        // the dialect comes last, and must not undo settings
        let plan = plan(&format!("{setting} {dialect} {} SELECT v FROM a;", tables(option))).unwrap();
        let (_, source) = plan.sources().next().unwrap();
        assert_eq!(
            (source.idle_timeout, source.when_all_idle, source.max_future),
            expected,
            "{dialect} {setting} {option}"
        );
    }
}

#[test]
fn keys_of_flink_that_change_results_are_taken_only_with_their_defaults() {
    for (key, default, other) in [
        ("emit.late-fire.enabled", "false", "true"),
        ("emit.allow-lateness", "0 ms", "1 h"),
        ("legacy-cast-behaviour", "DISABLED", "ENABLED"),
        ("sink.type-length-enforcer", "IGNORE", "TRIM_PAD"),
        ("sink.nested-constraint-enforcer", "IGNORE", "ROWS"),
        ("sink.not-null-enforcer", "ERROR", "DROP"),
        ("sort.default-limit", "-1", "100"),
    ] {
        let with =
            |value: &str| plan(&format!("SET 'dialect' = 'flink'; SET 'table.exec.{key}' = '{value}'; SELECT 1;"));
        assert!(with(default).is_ok(), "{key}");
        assert!(with(other).is_err_and(|error| error.to_string().contains(key)), "{key}");
    }
}

/// A new setting has to be put into one of these lists.
#[test]
fn every_setting_is_walked_or_changes_no_result() {
    let walked =
        ["state_ttl", "unbounded_state", "idle_timeout", "when_all_idle", "max_future", "dialect", "state_memory"];
    let of_epochs_and_resources = ["tick", "inflight_bytes", "inflight_epochs", "memory_limit", "pipeline.name"];
    let of_checkpoints =
        ["checkpoint_store", "checkpoint_interval", "checkpoint_retain", "sink_backlog", "view_retention"];
    let with_tests_of_their_own = [
        "expression_errors",
        "temporal_filters",
        "schema_inference",
        "inference_sample",
        "python.files",
        "python.requirements",
    ];
    let known = [&walked[..], &of_epochs_and_resources, &of_checkpoints, &with_tests_of_their_own].concat();
    let unknown: Vec<&str> =
        highwater_sql::SETTINGS.iter().map(|spec| spec.name).filter(|name| !known.contains(name)).collect();
    assert_eq!(unknown, [""; 0]);
}

#[test]
fn a_clock_that_would_be_stale_is_warned_of() {
    let warnings = |query: &str| {
        let table = |name, key, format| {
            format!(
                "CREATE TABLE {name} (id BIGINT, ts TIMESTAMP(3){key})
                 WITH ('connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = '{format}');"
            )
        };
        let keyed = table("users", ", PRIMARY KEY (id) NOT ENFORCED", "debezium-json");
        let tables = table("clicks", "", "json") + &keyed;
        plan(&format!("SET 'unbounded_state' = 'true'; {tables} {query};")).unwrap().warnings.concat()
    };
    assert_eq!(warnings("SELECT c.id, PROCTIME() FROM clicks c JOIN users u ON u.id = c.id"), "");
    assert_eq!(warnings("SELECT c.id, now() FROM users u JOIN clicks c ON u.id = c.id"), "");
    assert!(warnings("SELECT c.id, PROCTIME() FROM users u JOIN clicks c ON u.id = c.id").contains("its left row"));
}

#[test]
fn first_rows_that_may_lose_their_place_with_an_update_are_refused() {
    let error = |rows: &str| {
        let out = "CREATE TABLE o (k BIGINT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'print');";
        let insert = format!("INSERT INTO o SELECT k, v FROM {rows} ON CONFLICT DO NOTHING");
        plan(&format!("SET 'unbounded_state' = 'true'; {} {out} {insert};", tables("")))
            .err()
            .map(|error| error.to_string())
    };
    for rows in [
        "a QUALIFY row_number() OVER (PARTITION BY v ORDER BY ts DESC) = 1",
        "c QUALIFY row_number() OVER (PARTITION BY v ORDER BY ts DESC) = 1",
        "c GROUP BY k, v",
        "c EXCEPT ALL SELECT k, v FROM b UNION ALL SELECT k, v FROM a",
        "(SELECT k, sum(v) AS v FROM a GROUP BY GROUPING SETS ((k, v), (k)))",
        "tumble(c, ts, INTERVAL '1' HOUR)",
        "c EXCEPT ALL SELECT k, v FROM b",
        "c UNION ALL SELECT v, k FROM c",
        "(SELECT unnest([k, v]) AS k, v FROM c)",
        "c WHERE v < (SELECT max(v) FROM b)",
    ] {
        assert!(error(rows).is_some_and(|error| error.contains("DO NOTHING is not supported")), "{rows}");
    }
    for rows in [
        "a",
        "(SELECT k, count(DISTINCT ts) AS v FROM a GROUP BY k, a.v)",
        "c WHERE k + v BETWEEN 1 AND 9",
        "c WHERE v IN (SELECT v FROM b)",
    ] {
        assert_eq!(error(rows), None, "{rows}");
    }
}

#[test]
fn windows_over_rankings_that_cannot_keep_their_results_are_refused() {
    let planned = plan(&format!(
        "SET 'state_ttl' = '1 h'; {} CREATE VIEW best AS SELECT v, ts FROM (SELECT random() AS v, ts FROM a) ORDER BY v LIMIT 3;
         SELECT v FROM best; SELECT sum(v) FROM tumble(best, ts, INTERVAL '10' MINUTE) GROUP BY window_start, window_end;",
        tables("")
    ));
    assert!(planned.is_err_and(|error| error.to_string().contains("random or external values")));
}

#[test]
fn a_ranking_before_windows_frees_its_rows() {
    for (function, ttl) in [("row_number", 8), ("rank", 6)] {
        let text = format!(
            "SET 'state_ttl' = '{ttl} s'; {} CREATE VIEW newest AS SELECT * FROM a QUALIFY {function}() OVER (PARTITION BY k ORDER BY ts DESC) = 1;
             SELECT sum(v) FROM tumble(newest, ts, INTERVAL '1' HOUR) GROUP BY window_start, window_end;",
            tables("")
        );
        let plan = plan(&text).unwrap();
        check_freed(&plan, plan.steps.iter().position(|step| step.row_ttl().is_some()).unwrap(), false);
    }
}

#[test]
fn a_join_that_keeps_repeated_keys_is_warned_of() {
    let warnings = |hint: &str| {
        let text = format!(
            "SET 'state_ttl' = '1 h'; {} CREATE TABLE o (k BIGINT) WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json');
             INSERT INTO o SELECT x.k FROM (SELECT {hint} DISTINCT k FROM a t) x JOIN (SELECT {hint} DISTINCT k FROM b t) y ON x.k = y.k;",
            tables("")
        );
        plan(&text).unwrap().warnings.concat()
    };
    assert!(warnings("").contains("emits a key again after each 'state_ttl'"));
    assert_eq!(warnings("/*+ STATE_TTL('t' = 'off') */"), "");
}

#[test]
fn a_lookup_hint_that_cannot_retry_is_warned_of() {
    let warnings = |rest: &str| {
        let hint = format!("LOOKUP('table' = 'd', 'retry-predicate' = 'lookup_miss'{rest})");
        plan(&format!("{} SELECT /*+ {hint} */ k FROM a;", tables(""))).unwrap().warnings.concat()
    };
    assert!(warnings("").contains("no valid 'retry-strategy'"));
    let complete = ", 'retry-strategy' = 'fixed_delay', 'fixed-delay' = '1s', 'max-attempts' = '3'";
    assert!(warnings(complete).contains("does not look up 'd'"));
}

#[test]
fn the_rows_of_local_windows_over_a_ranking_expire() {
    let text = "SET 'dialect' = 'flink'; SET 'table.local-time-zone' = 'America/New_York'; SET 'state_ttl' = '1 h';
        CREATE TABLE t (k BIGINT, ts TIMESTAMP_LTZ(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
        CREATE VIEW newest AS SELECT * FROM t QUALIFY row_number() OVER (PARTITION BY k ORDER BY ts DESC) = 1;
        SELECT k, count(*) FROM tumble(newest, ts, INTERVAL '1' DAY) GROUP BY k;";
    assert!(plan(text).unwrap().steps.iter().any(|step| step.retracts_expired_rows()));
}
