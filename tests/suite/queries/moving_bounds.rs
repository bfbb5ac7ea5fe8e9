//! Temporal filters and comparisons with subqueries: against a recomputation at each epoch, and where each meaning of `now()` applies.

use crate::support::pipeline::{for_seeds, plan};
use highwater::connector::builtin::Builtin;
use highwater::connector::extensions::Extensions;
use highwater::plan::Plan;
use highwater::sql::{self, Text};
use highwater::testing::{self, Options};
use highwater_plan::{Action, JoinAlgorithm, JoinScope};
use highwater_testkit::{depth, is_soak};
use rand::prelude::*;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;

const TOPIC: &str = "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = '127.0.0.1:1'";

/// A row of the random tables. Its time is in seconds.
#[derive(Clone, Copy)]
struct Row {
    id: i64,
    v: Option<i64>,
    ts: Option<i64>,
}

/// A condition, and its value for a row given all rows and the time. The clock is half a second past that.
type Condition = (&'static str, fn(&Row, &[Row], i64) -> Option<bool>);

const TEMPORAL: [Condition; 9] = [
    ("ts > now() - INTERVAL '5' SECOND", |row, _, now| Some(row.ts? > now - 5)),
    ("current_timestamp >= ts + INTERVAL '2' SECOND AND v > 2", |row, _, now| Some(now >= row.ts? + 2 && row.v? > 2)),
    (
        "ts BETWEEN date_trunc('second', now()) - INTERVAL '3' SECOND AND floor(localtimestamp TO SECOND)",
        |row, _, now| Some((now - 3..=now).contains(&row.ts?)),
    ),
    ("ts < date_trunc('second', now()) AND NOT (v <= unix_timestamp() - 1767225610)", |row, _, now| {
        Some(row.ts? < now && row.v? > now - 10)
    }),
    ("ts = date_trunc('second', now())", |row, _, now| Some(row.ts? == now)),
    ("ts > now() OR ts IS NULL OR v = 1", |row, _, now| Some(row.ts.is_none_or(|ts| ts > now) || row.v? == 1)),
    ("now() BETWEEN ts AND ts + v * INTERVAL '1' SECOND", |row, _, now| Some(row.ts? <= now && now < row.ts? + row.v?)),
    ("v = 0 OR 1767225600 + 40 / v > extract(epoch FROM now())", |row, _, now| Some(row.v? == 0 || 40 / row.v? > now)),
    ("id IN (SELECT id FROM t GROUP BY id HAVING max(ts) < now())", |row, all, now| {
        Some(all.iter().filter(|other| other.id == row.id).filter_map(|other| other.ts).max()? <= now)
    }),
];

/// Conditions that have to be solved for the clock, or that drop no rows.
const OF_ALL: [Condition; 12] = [
    ("now() - ts < INTERVAL '3' SECOND", |row, _, now| Some(now - row.ts? < 3)),
    ("ts - now() > -INTERVAL '2' SECOND", |row, _, now| Some(row.ts? - now > -2)),
    ("now() - ts > v * INTERVAL '1' SECOND", |row, _, now| Some(now - row.ts? >= row.v?)),
    ("extract(epoch FROM now() - ts) / 2 BETWEEN 0.5 AND 2", |row, _, now| Some((1..4).contains(&(now - row.ts?)))),
    ("timestampdiff(SECOND, ts, now()) = 0", |row, _, now| Some((-1..=0).contains(&(now - row.ts?)))),
    ("timestampdiff(SECOND, now(), ts) <= -2", |row, _, now| Some(row.ts? - now <= -2)),
    ("unix_timestamp() - v >= 1767225610", |row, _, now| Some(now - row.v? >= 10)),
    ("ts NOT BETWEEN now() - INTERVAL '4' SECOND AND now()", |row, _, now| Some(!(now - 3..=now).contains(&row.ts?))),
    ("ts IN (date_trunc('second', now()), date_trunc('second', now()) - INTERVAL '2' SECOND)", |row, _, now| {
        Some([now, now - 2].contains(&row.ts?))
    }),
    ("NOT (ts <> date_trunc('second', now()) AND v > 2)", |row, _, now| Some(row.ts == Some(now) || row.v? <= 2)),
    ("(ts > now()) IS NOT FALSE", |row, _, now| Some(row.ts.is_none_or(|ts| ts > now))),
    ("CASE WHEN v <> 0 THEN 1767225600 + 40 / v > unix_timestamp() END", |row, _, now| {
        Some(row.v? != 0 && 40 / row.v? > now)
    }),
];

/// The query whose rows have the `id` of each row of `t` that meets a condition, which takes the place of the `?`.
const IN_WHERE: &str = "SELECT id FROM t WHERE ?";

/// Queries that count those rows for each `id`, with the condition in other places.
const COUNTS: [&str; 9] = [
    "SELECT id, count(*) FILTER (WHERE ?) AS k FROM t GROUP BY id",
    "SELECT id, sum(CASE WHEN ? THEN 1 ELSE 0 END) AS k FROM t GROUP BY id",
    "SELECT id, CASE WHEN ? THEN 1 ELSE 0 END AS k FROM t",
    "SELECT id, CASE WHEN met THEN k ELSE 0 END AS k FROM (SELECT id, ? AS met, count(*) AS k FROM t GROUP BY 1, 2)",
    "SELECT DISTINCT id, count(CASE WHEN ? THEN 1 END) OVER (PARTITION BY id) AS k FROM t",
    "SELECT id, 1 AS k FROM (SELECT DISTINCT id AS key FROM t) JOIN t ON key = id AND (?)",
    "SELECT key AS id, count(id) AS k FROM (SELECT DISTINCT id AS key FROM t) LEFT JOIN t ON key = id AND (?) GROUP BY 1",
    "SELECT id, count(key) AS k FROM t LEFT JOIN (SELECT DISTINCT id AS key FROM t) ON key = id AND (?) GROUP BY 1",
    "SELECT key AS id, count(id) AS k FROM (SELECT DISTINCT id AS key FROM t) FULL JOIN t ON key = id AND (?) GROUP BY 1 HAVING key >= 0",
];

const THRESHOLDS: [Condition; 8] = [
    ("id <= (SELECT DISTINCT v FROM t WHERE v = 5)", |row, all, _| Some(row.id <= values(all).find(|v| *v == 5)?)),
    ("v > (SELECT avg(v) FROM t)", |row, all, _| Some(row.v? * values(all).count() as i64 > values(all).sum())),
    ("v BETWEEN (SELECT min(v) FROM t) * 2 AND (SELECT max(v) FROM t) - 1", |row, all, _| {
        Some((values(all).min()? * 2..values(all).max()?).contains(&row.v?))
    }),
    ("id = 1 OR v < (SELECT max(v) - 4 FROM t) OR (SELECT count(*) FROM t) <= v", |row, all, _| {
        Some(row.id == 1 || row.v? < values(all).max()? - 4 || all.len() as i64 <= row.v?)
    }),
    ("id >= (SELECT max(v) FROM t) - (SELECT min(v) FROM t)", |row, all, _| {
        Some(row.id >= values(all).max()? - values(all).min()?)
    }),
    ("v <> 0 AND 12 / v < 30 / (SELECT count(*) FROM t)", |row, all, _| {
        Some(row.v? != 0 && 12 / row.v? < 30 / all.len() as i64)
    }),
    ("CAST(v AS STRING) > (SELECT CAST(max(id) AS STRING) FROM t WHERE v < 4)", |row, all, _| {
        let ids = all.iter().filter(|other| other.v.is_some_and(|v| v < 4)).map(|other| other.id);
        Some(row.v?.to_string() > ids.max()?.to_string())
    }),
    ("NOT EXISTS (SELECT 1 FROM t AS other WHERE other.v > t.v)", |row, all, _| {
        Some(row.v.is_none() || row.v == values(all).max())
    }),
];

fn values(rows: &[Row]) -> impl Iterator<Item = i64> {
    rows.iter().filter_map(|row| row.v)
}

fn timestamp(second: i64, fraction: &str) -> String {
    format!("TIMESTAMP '2026-01-01 00:{:02}:{:02}{fraction}'", second / 60, second % 60)
}

fn values_clause(rows: &[Row]) -> String {
    let or_null = |text: Option<String>| text.unwrap_or("NULL".into());
    let rows = rows.iter().map(|Row { id, v, ts }| {
        format!("({id}, {}, {})", or_null(v.map(|v| v.to_string())), or_null(ts.map(|ts| timestamp(ts, ""))))
    });
    format!("VALUES {}", rows.collect::<Vec<_>>().join(", "))
}

/// A pipeline whose view has the rows that meet each of `conditions` in `query`.
fn definition(conditions: &[Condition], query: &str, format: &str) -> String {
    let numbered =
        |(n, (sql, _)): (usize, &Condition)| format!("SELECT {n} AS n, id FROM ({})", query.replace('?', sql));
    let queries = conditions.iter().enumerate().map(numbered);
    format!(
        "SET 'unbounded_state' = 'true';
         CREATE TABLE t (id BIGINT, v BIGINT, ts TIMESTAMP(3)) WITH ({TOPIC}, 'format' = '{format}');
         CREATE MATERIALIZED VIEW passing AS {};\n",
        queries.collect::<Vec<_>>().join(" UNION ALL ")
    )
}

/// Checks all `conditions` on one worker, and a sample of them also shuffled, on several workers, and with crashes and rescaling.
fn check_random(rng: &mut StdRng, conditions: &[Condition], has_deletions: bool, settings: &str) {
    check_epochs(rng, conditions, IN_WHERE, has_deletions, settings, false);
    let mut sample = conditions.to_vec();
    sample.shuffle(rng);
    sample.truncate(depth(1, conditions.len()));
    check_epochs(rng, &sample, IN_WHERE, has_deletions, settings, true);
}

/// Compares the view with a recomputation after random epochs, some of which have no input.
fn check_epochs(
    rng: &mut StdRng,
    conditions: &[Condition],
    query: &str,
    has_deletions: bool,
    settings: &str,
    variants: bool,
) {
    let mut sql =
        settings.to_owned() + &definition(conditions, query, if has_deletions { "debezium-json" } else { "json" });
    let mut rows: Vec<Row> = Vec::new();
    let mut now = 6;
    for epoch in 0..9 {
        now += rng.random_range(1..4);
        sql += &format!("ADVANCE TIME TO {};\n", timestamp(now, ".5"));
        if rng.random_bool(0.7) {
            let random_row = |_| Row {
                id: rng.random_range(0..12),
                v: rng.random_bool(0.9).then(|| rng.random_range(0..12)),
                ts: rng.random_bool(0.9).then(|| now + rng.random_range(-6..6)),
            };
            let mut added: Vec<Row> = (0..4).map(random_row).collect();
            added.push(added[0]);
            sql += &format!("INSERT INTO t {};\n", values_clause(&added));
            rows.extend(added);
        }
        let deleted: Vec<Row> =
            rows.extract_if(.., |_| has_deletions && (epoch == 5 || rng.random_bool(0.2))).collect();
        if !deleted.is_empty() {
            sql += &format!("DELETE FROM t {};\n", values_clause(&deleted));
        }
        let mut expected = Vec::new();
        for (n, (_, holds)) in conditions.iter().enumerate() {
            let passing = rows.iter().filter(|row| holds(row, &rows, now) == Some(true));
            expected.extend(passing.map(|row| format!("({n}, {})", row.id)));
        }
        let expected = if expected.is_empty() { "EMPTY".into() } else { format!("VALUES {}", expected.join(", ")) };
        sql += &format!("TICK; ASSERT VIEW passing IS {expected};\n");
    }
    let options = Options { seed: rng.random(), workers: NonZeroUsize::new(2).unwrap(), variants };
    let outcome = testing::run(Text { name: "random", sql: &sql }, &options, &Extensions::new()).unwrap();
    assert!(outcome.holds() && (outcome.cases[0].restores > 0) == variants, "{:#?}\n{sql}", outcome.cases);
}

#[test]
fn temporal_filters_equal_a_recomputation() {
    for_seeds(6, |rng| {
        check_random(rng, &TEMPORAL, true, "");
        check_epochs(rng, &TEMPORAL, IN_WHERE, false, "", is_soak());
    });
}

#[test]
fn spilled_temporal_filters_equal_a_recomputation() {
    for_seeds(6, |rng| check_epochs(rng, &TEMPORAL, IN_WHERE, true, "SET 'state_memory' = '0';", is_soak()));
}

#[test]
fn differences_with_the_clock_equal_a_recomputation() {
    for_seeds(3, |rng| check_random(rng, &OF_ALL, true, ""));
}

#[test]
fn comparisons_with_the_clock_in_aggregates_and_joins_equal_a_recomputation() {
    for_seeds(2, |rng| {
        let shaken = rng.random_range(0..COUNTS.len());
        for (number, counts) in COUNTS.into_iter().enumerate() {
            let mut conditions = [&OF_ALL[..], &TEMPORAL[..8]].concat();
            conditions.shuffle(rng);
            let variants = is_soak() || number == shaken;
            conditions.truncate(depth(if variants { 1 } else { 3 }, conditions.len()));

            let query = format!("SELECT id FROM ({counts}) CROSS JOIN UNNEST(generate_series(1, k)) AS copies (copy)");
            let memory = if rng.random_bool(0.3) { "SET 'state_memory' = '0';" } else { "" };
            let has_deletions = rng.random_bool(0.5);
            check_epochs(rng, &conditions, &query, has_deletions, memory, variants);
        }
    });
}

#[test]
fn moving_thresholds_equal_a_recomputation() {
    for_seeds(6, |rng| check_random(rng, &THRESHOLDS, true, ""));
}

#[test]
fn each_comparison_with_a_threshold_has_an_ordered_index() {
    for (condition, expected) in THRESHOLDS.into_iter().zip([1, 1, 2, 2, 1, 1, 1, 1]) {
        let plan = plan(&definition(&[condition], IN_WHERE, "debezium-json"), &Builtin::default());
        let indexed = plan.steps.iter().filter(|step| plan.join_algorithm(step) == Some(JoinAlgorithm::Range));
        assert_eq!(indexed.count(), expected, "{}", plan.explain_text());
    }
}

const RECENT: &str = "ts > now() - INTERVAL '5' MINUTE";

fn with_tables(statements: &str) -> String {
    let table = |name| {
        format!(
            "CREATE TABLE {name} (k BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ({TOPIC}, 'format' = 'json');"
        )
    };
    format!("{} {} CREATE TABLE o (n BIGINT) WITH ('connector' = 'blackhole'); {statements};", table("a"), table("b"))
}

/// For each sink and view, whether it reads a temporal filter.
fn following(plan: &Plan) -> BTreeMap<&str, bool> {
    let outputs = plan.views().chain(plan.sinks().map(|(id, sink)| (id, sink.table.as_str())));
    outputs.map(|(id, name)| (name, plan.steps.properties(id).sources.has_clock)).collect()
}

#[test]
fn a_materialized_view_follows_the_clock_whoever_reads_it() {
    let statements = format!(
        "CREATE VIEW shared AS SELECT k FROM a WHERE {RECENT};
         CREATE VIEW counted AS SELECT count(*) AS n FROM shared;
         CREATE MATERIALIZED VIEW n AS SELECT n FROM counted;
         CREATE MATERIALIZED VIEW above AS SELECT n + 1 AS m FROM n;
         CREATE MATERIALIZED VIEW written AS SELECT count(*) AS n FROM b WHERE {RECENT};
         CREATE TABLE copy WITH ('connector' = 'blackhole') AS SELECT n FROM written;
         INSERT INTO o SELECT n FROM counted UNION ALL SELECT k FROM b WHERE {RECENT}"
    );
    let without = plan(&with_tables(&statements), &Builtin::default());
    let expected = [("above", true), ("copy", true), ("n", true), ("o", false), ("written", true)];
    assert_eq!(following(&without), expected.into());
    assert_eq!(without.warnings, [""; 0]);
    let with = plan(&with_tables(&format!("SET 'temporal_filters' = 'true'; {statements}")), &Builtin::default());
    assert!(following(&with).values().all(|follows| *follows));
    assert_eq!(with.warnings, [""; 0]);
}

#[test]
fn a_view_that_cannot_have_its_temporal_filter_is_refused() {
    for (query, reason) in [
        (format!("SELECT max(r) AS r FROM (SELECT random() AS r FROM a WHERE {RECENT})"), "over updating rows"),
        ("SELECT k FROM a JOIN b USING (k) WHERE a.ts < now()".to_owned(), "has to keep all rows"),
    ] {
        let text = with_tables(&format!("CREATE MATERIALIZED VIEW v AS {query}"));
        let error = sql::plan(Text { name: "test", sql: &text }, &[], &Builtin::default()).err().unwrap();
        assert!(error.to_string().contains(reason), "{error}");
        assert!(error.advice().is_some_and(|advice| advice.contains("write PROCTIME()")), "{error:?}");
    }

    let statements = format!(
        "CREATE MATERIALIZED VIEW bounded AS SELECT k FROM a WHERE {RECENT};
         CREATE MATERIALIZED VIEW random AS SELECT max(r) AS r FROM (SELECT random() AS r FROM a WHERE {})",
        RECENT.replace("now()", "PROCTIME()")
    );
    let plan = plan(&with_tables(&statements), &Builtin::default());
    assert_eq!(following(&plan), [("bounded", true), ("random", false)].into());
}

#[test]
fn a_lower_bound_limits_the_state_of_joins_and_views() {
    let view = |query: &str| {
        let sql = with_tables(&format!("SET 'temporal_filters' = 'true'; CREATE MATERIALIZED VIEW v AS {query}"));
        sql::plan(Text { name: "test", sql: &sql }, &[], &Builtin::default())
    };
    view(&format!("SELECT a.k FROM a, b WHERE a.k = b.k AND a.{RECENT} AND b.{RECENT}")).unwrap();
    view(&format!("SELECT k FROM a WHERE {RECENT} AND k + 1 IN (SELECT max(k) FROM b GROUP BY k % 2)")).unwrap();
    for query in [
        format!("SELECT a.k FROM a JOIN b ON a.k = b.k WHERE a.{RECENT}"),
        format!("SELECT k FROM a WHERE {RECENT} OR k = 1"),
        "SELECT k FROM a WHERE ts < now()".to_owned(),
    ] {
        assert!(view(&query).is_err_and(|error| error.to_string().contains("has to keep all rows")), "{query}");
    }

    // steps that need event time come before the filter
    let near = "b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' MINUTE";
    let joined = view(&format!("SELECT a.k FROM a JOIN b ON a.k = b.k WHERE {near} AND a.{RECENT}")).unwrap();
    let is_interval_join =
        |action: &Action| matches!(action, Action::Join(join) if matches!(join.scope, JoinScope::Interval(_)));
    assert!(joined.steps.iter().any(|step| is_interval_join(&step.action)));
    let windows = "SELECT window_end AS ts, count(*) AS n FROM tumble(a, ts, INTERVAL '1' MINUTE) GROUP BY window_start, window_end";
    let windowed = view(&format!("SELECT n FROM ({windows}) WHERE {RECENT}")).unwrap();
    assert!(windowed.steps.iter().any(|step| matches!(&step.action, Action::Aggregate(spec) if spec.windowed())));
}

#[test]
fn what_cannot_follow_the_clock_is_refused_with_its_clause() {
    let planned = |query: &str| {
        let sql = with_tables(&format!(
            "SET 'unbounded_state' = 'true';
             CREATE VIEW timed AS SELECT k, unix_timestamp() - k, now() AS seen, PROCTIME() AS arrived FROM a;
             CREATE VIEW aged (k, age, seen, arrived) AS SELECT * FROM timed;
             CREATE VIEW young AS SELECT k FROM aged WHERE age < 300;
             CREATE MATERIALIZED VIEW v AS {query}"
        ));
        sql::plan(Text { name: "test", sql: &sql }, &[], &Builtin::default())
    };
    for (query, part) in [
        ("SELECT k FROM a WHERE k > extract(hour FROM now())", "a condition in WHERE"),
        ("SELECT k FROM young", "a condition in WHERE"),
        ("SELECT k FROM b WHERE k IN (SELECT age FROM aged)", "a condition in WHERE"),
        ("SELECT k FROM aged GROUP BY k HAVING min(age) < 300", "a condition in HAVING"),
        ("SELECT b.k FROM b JOIN aged AS x ON b.k = x.k AND age < 300", "a condition in ON"),
        ("SELECT count(*) AS n FROM aged GROUP BY age < 300", "a condition in GROUP BY"),
        ("SELECT k FROM a QUALIFY row_number() OVER (PARTITION BY k ORDER BY now()) = 1", "a condition in QUALIFY"),
        ("SELECT current_date - CAST(ts AS DATE) AS days FROM a", "a column of materialized view 'v'"),
        ("SELECT max(age) AS age FROM aged", "a column of materialized view 'v'"),
    ] {
        let error = planned(query).err().unwrap_or_else(|| panic!("{query} is accepted"));
        assert!(error.to_string().contains(part) && error.advice().unwrap().contains("PROCTIME()"), "{query}: {error}");
    }
    for (query, follows) in [
        ("SELECT k FROM a WHERE ts::date IN (current_date, current_date - 1)", true),
        ("SELECT k FROM (SELECT k, ts < now() AS due FROM a) WHERE due", true),
        ("SELECT count(*) FILTER (WHERE ts > now()) AS n FROM a WHERE ts > current_date", true),
        ("SELECT sum(if(ts > now(), k, 0)) AS n FROM a", true),
        ("SELECT k FROM a WHERE coalesce(ts > now(), false)", true),
        ("SELECT k FROM a WHERE k > CAST(extract(epoch FROM now()) * 1000 AS BIGINT)", true),
        ("SELECT k FROM a WHERE ts >= date_trunc('month', current_date)", true),
        ("SELECT k FROM a WHERE ts >= date_trunc('day', now() AT TIME ZONE 'Asia/Tokyo')", true),
        ("SELECT a.k FROM a JOIN b ON a.k = b.k AND a.ts > now()", true),
        ("SELECT k FROM aged WHERE arrived > TIMESTAMP '2026-01-01 00:00:00'", false),
        ("SELECT k FROM a QUALIFY row_number() OVER (PARTITION BY k ORDER BY PROCTIME()) = 1", false),
    ] {
        let plan = planned(query).unwrap_or_else(|error| panic!("{query}: {error}"));
        assert_eq!((following(&plan)["v"], plan.warnings.len()), (follows, 0), "{query}");
    }
}

#[test]
fn refusals_lead_to_a_temporal_filter() {
    let refusal = |query: &str| {
        let sql = with_tables(&format!("CREATE MATERIALIZED VIEW v AS {query}"));
        let planned = sql::plan(Text { name: "test", sql: &sql }, &[], &Builtin::default());
        planned.err().map(|error| format!("{error:?}")).unwrap_or_default()
    };
    let windows = "SELECT window_start, count(*) AS n FROM tumble(a, ts, INTERVAL '1' MINUTE) GROUP BY window_start";
    let having = ", window_end HAVING window_end > now() - INTERVAL '1' DAY";
    for emit in ["", "EMIT CHANGES"] {
        let said = refusal(&format!("{windows} {emit}"));
        assert!(said.contains("the results of all windows") && said.contains(having), "{said}");
        assert_eq!(refusal(&format!("{windows} {having} {emit}")), "");
    }
    for bound in ["mz_now()", "(SELECT now() - INTERVAL '5' MINUTE)"] {
        let said = refusal(&format!("SELECT k FROM a WHERE ts > {bound}"));
        assert!(said.contains(RECENT), "{said}");
    }
}
