//! Rows for which an expression fails: they are named, become NULL or bad records, and guarding the expression keeps the state.

use crate::support::landing::{Run, net_rows};
use crate::support::pipeline::{SHAPES, Shape, for_seeds, plan, run_with, sorted};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::error::{ErrorKind, Result};
use highwater_checkpoint::store::Store;
use rand::RngExt;
use rand::rngs::StdRng;
use std::fs;
use std::path::Path;
use std::sync::Arc;

/// Table `t` over the CSV file at `path`, and the memory tables.
fn tables(path: &Path, options: &str) -> String {
    format!(
        "CREATE TABLE letters (record STRING, place STRING) WITH ('connector' = 'memory');
         CREATE TABLE t (id BIGINT, s STRING, y INT, ts AS to_timestamp_millis(id), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'file', 'path' = '{}', 'format' = 'csv'{options});
         CREATE TABLE out (a BIGINT, b BIGINT) WITH ('connector' = 'memory');",
        path.display()
    )
}

/// The rows and the dead letters of `query` over `lines`.
fn answer(lines: &[String], errors: &str, options: &str, query: &str, shape: Shape) -> Result<[Vec<String>; 2]> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), lines.join("\n")).unwrap();
    let text =
        format!("SET 'expression_errors' = '{errors}'; {} INSERT INTO out {query};", tables(file.path(), options));
    let (out, letters) = (MemorySink::new(), MemorySink::new());
    let connectors =
        Builtin::default().with_sink("out", Arc::new(out.clone())).with_sink("letters", Arc::new(letters.clone()));
    run_with(&text, &connectors, shape).1?;
    Ok([net_rows(&out.batches()), sorted(&letters)])
}

/// Lines of which some have a text that is no number, and some a divisor of 0.
fn random_lines(rng: &mut StdRng) -> Vec<String> {
    let mut line = |id: usize| {
        let s = if rng.random_ratio(1, 6) { "n/a".to_owned() } else { rng.random_range(0..40).to_string() };
        format!("{id},{s},{}", rng.random_range(0..5))
    };
    (0..60).map(&mut line).chain(["60,n/a,1".to_owned(), "61,1,0".to_owned()]).collect()
}

const FAILING: &str = "CAST(s AS BIGINT) / y";
const GUARDED: &str = "TRY_CAST(s AS BIGINT) / NULLIF(y, 0)";

/// Queries in which `E` is computed before any step with state.
const NEAR: [&str; 4] = [
    "SELECT id, coalesce(E, -1) FROM t",
    "SELECT id, y FROM t WHERE E > 3",
    "SELECT E, count(*) FROM t GROUP BY E",
    "SELECT id % 3, sum(E) FROM (SELECT * FROM t UNION ALL SELECT * FROM t) GROUP BY id % 3",
];

const FAR: [&str; 5] = [
    "SELECT id, E FROM (SELECT id, max(s) AS s, min(y) AS y FROM t GROUP BY id)",
    "SELECT y, max(E) FROM (SELECT id, max(s) AS s, min(y) AS y FROM t GROUP BY id) GROUP BY y",
    "SELECT l.id, r.id FROM (SELECT id, s FROM t) l LEFT JOIN (SELECT id, y FROM t) r ON l.id = r.id AND E > 3",
    "SELECT id, sum(E) OVER (ORDER BY ts ROWS BETWEEN 2 PRECEDING AND CURRENT ROW) FROM t",
    "SELECT * FROM t MATCH_RECOGNIZE (ORDER BY ts MEASURES p.id AS a, q.id AS b PATTERN (p q) DEFINE p AS E > 3)",
];

fn with(query: &str, expression: &str) -> String {
    let of_ints = query.replace("(I)", &format!("({})", expression.replace("BIGINT", "INT")));
    regex::Regex::new(r"\bE\b").unwrap().replace_all(&of_ints, expression).into_owned()
}

#[test]
fn null_for_failures_equals_the_guarded_query_in_every_step() {
    for_seeds(1, |rng| {
        let lines = random_lines(rng);
        for query in NEAR.iter().chain(&FAR) {
            let shape = SHAPES[rng.random_range(0..SHAPES.len())];
            let run = |errors, expression| answer(&lines, errors, "", &with(query, expression), shape);
            assert_eq!(run("fail", FAILING).unwrap_err().kind(), ErrorKind::Data, "{query}");
            assert_eq!(run("null", FAILING).unwrap(), run("fail", GUARDED).unwrap(), "{query} on {shape:?}");
        }
    });
}

#[test]
fn a_failing_operation_on_operands_that_are_not_null_is_null() {
    let lines = ["1,,1", "2,7,0", "3,n/a,2"].map(String::from);
    for (query, expected) in [
        ("SELECT id, 10 * count(*) / count(s) FROM t GROUP BY id", &["1 NULL", "2 10", "3 10"][..]),
        (
            "SELECT id, coalesce(coalesce(id, 0) * 4611686018427387904 - 4611686018427387904, -1) FROM t",
            &["1 0", "2 -1", "3 -1"],
        ),
        ("SELECT 0, CAST(count(*) * 100 AS TINYINT) FROM t", &["0 NULL"]),
        ("SELECT id, coalesce(10 % coalesce(y, 0), -1) FROM t", &["1 0", "2 -1", "3 0"]),
        (
            "SELECT n, count(*) FROM (SELECT CAST(coalesce(s, '7') AS BIGINT) AS n FROM t) GROUP BY n",
            &["7 2", "NULL 1"],
        ),
    ] {
        assert_eq!(answer(&lines, "null", "", query, Shape::Threads(2)).unwrap()[0], expected, "{query}");
    }
}

#[test]
fn null_for_failures_hides_no_limit_and_no_key_from_the_planner() {
    let text = "SET 'expression_errors' = 'null';
        CREATE TABLE t (id BIGINT NOT NULL, y INT NOT NULL) WITH ('connector' = 'datagen');
        CREATE TABLE keyed (y SMALLINT, n BIGINT, PRIMARY KEY (y) NOT ENFORCED) WITH ('connector' = 'blackhole');
        SELECT * FROM (SELECT id, CAST(row_number() OVER (PARTITION BY y ORDER BY id) AS INT) AS n FROM t) WHERE n <= 3;
        INSERT INTO keyed SELECT y, count(*) FROM t GROUP BY y;";
    let explained = plan(text, &Builtin::default()).explain_text();
    assert!(explained.contains("first 3 rows by y") && !explained.contains("keep rows"), "{explained}");
}

#[test]
fn a_row_that_a_sink_refuses_has_a_place_and_can_be_a_dead_letter() {
    let lines = ["1,a,1", "2,b,", "3,c,3"].map(String::from);
    let query = "SELECT id, id FROM t;
                 CREATE TABLE strict (y INT NOT NULL) WITH ('connector' = 'blackhole'); INSERT INTO strict SELECT y FROM t";
    let error = answer(&lines, "fail", "", query, Shape::Threads(1)).unwrap_err().to_string();
    assert!(error.contains("line 2: ") && error.contains("NOT NULL"), "{error}");
    let [rows, letters] =
        answer(&lines, "bad_record", ", 'on_error' = 'dead_letter(letters)'", query, Shape::Threads(1)).unwrap();
    assert_eq!(rows, ["1 1", "3 3"]);
    assert!(matches!(&letters[..], [letter] if letter.contains("2,b,")), "{letters:?}");
}

#[test]
fn a_result_that_a_sink_refuses_is_named_and_can_be_a_dead_letter() {
    let lines = ["1,a,1", "2,b,", "3,c,3"].map(String::from);
    for result in [
        "SELECT id, max(y) FROM t GROUP BY id",
        "SELECT id, max(y) FROM tumble(t, ts, INTERVAL '1' SECOND) GROUP BY id, window_start",
        "SELECT l.id, r.y FROM t l JOIN t r ON l.id = r.id",
    ] {
        let query = format!(
            "SELECT id, id FROM t;
             CREATE TABLE strict (id BIGINT, y INT NOT NULL) WITH ('connector' = 'blackhole'); INSERT INTO strict {result}"
        );
        let error = answer(&lines, "fail", "", &query, Shape::Threads(1)).unwrap_err().to_string();
        assert!(error.contains("row with id = '2'"), "{error}");
        for shape in SHAPES {
            let [rows, letters] =
                answer(&lines, "bad_record", ", 'on_error' = 'dead_letter(letters)'", &query, shape).unwrap();
            assert_eq!(rows, ["1 1", "2 2", "3 3"], "other sinks keep the row");
            assert!(matches!(&letters[..], [one] if one.contains(":2") && one.contains("sink strict")), "{letters:?}");
        }
    }
}

#[test]
fn bad_records_are_dead_letters_and_count_nowhere() {
    for_seeds(1, |rng| {
        let lines = random_lines(rng);
        let (bad, good): (Vec<String>, Vec<String>) =
            lines.iter().cloned().partition(|line| line.contains("n/a") || line.ends_with(",0"));
        for query in NEAR.map(|query| with(query, FAILING)) {
            let shape = SHAPES[rng.random_range(0..SHAPES.len())];
            let [rows, letters] =
                answer(&lines, "bad_record", ", 'on_error' = 'dead_letter(letters)'", &query, shape).unwrap();
            assert_eq!(rows, answer(&good, "fail", "", &query, shape).unwrap()[0], "{query}");
            assert_eq!(letters.len(), bad.len(), "{query}");
            assert!(bad.iter().all(|line| letters.iter().any(|letter| letter.contains(line))), "{letters:?}");
        }
    });
}

#[test]
fn rows_that_fail_behind_state_are_dead_letters() {
    let lines = ["1,8,2", "2,6,0", "3,9,3"].map(String::from);
    let changing = "(SELECT id, max(s) AS s, min(y) AS y FROM t GROUP BY id)";
    for (query, expected) in [
        (format!("SELECT id, E FROM {changing}"), &["1 4", "3 3"][..]),
        (format!("SELECT count(*), sum(E) FROM {changing}"), &["2 7"]),
        (format!("SELECT id % 2, bit_or(E) FROM {changing} GROUP BY id % 2"), &["1 7"]),
        ("SELECT id, sum(E) OVER (ORDER BY ts) FROM t".to_owned(), &["1 4", "3 7"]),
        ("SELECT id, sum(E) OVER (ORDER BY ts) FROM t EMIT ON WINDOW CLOSE".to_owned(), &["1 4", "3 7"]),
    ] {
        let run = |options, shape| answer(&lines, "bad_record", options, &with(&query, FAILING), shape);
        for shape in SHAPES {
            let [rows, letters] = run(", 'on_error' = 'dead_letter(letters)'", shape).unwrap();
            assert_eq!(rows, expected, "{query}");
            let letters: Vec<String> = letters.iter().map(|letter| letter.replace(['"', '\\'], "")).collect();
            assert!(matches!(&letters[..], [one] if one.contains(":6,") && one.contains("} step ")), "{letters:?}");
        }
        assert_eq!(run(", 'on_error' = 'skip'", SHAPES[0]).unwrap()[0], expected, "{query}");
        assert_eq!(run("", SHAPES[0]).unwrap_err().kind(), ErrorKind::Data, "{query}");
    }
}

#[test]
fn no_setting_hides_a_conflict_of_keys() {
    let query = "SELECT id, y FROM t; CREATE TABLE keyed (y INT, PRIMARY KEY (y) NOT ENFORCED) WITH ('connector' = 'blackhole');
                 INSERT INTO keyed SELECT y FROM t ON CONFLICT DO ERROR";
    for errors in ["null", "bad_record"] {
        let run = answer(&["1,a,1".into(), "2,b,1".into()], errors, ", 'on_error' = 'skip'", query, SHAPES[0]);
        assert!(run.unwrap_err().to_string().contains("have the PRIMARY KEY (1)"), "{errors}");
    }
}

#[test]
fn a_sum_is_null_while_it_is_out_of_range() {
    let lines = [format!("1,{},1", i64::MAX), "2,1,1".to_owned(), "3,-2,1".to_owned()];
    let (most, less) = (format!("1 {}", i64::MAX), format!("3 {}", i64::MAX - 1));
    for (query, expected) in [
        ("SELECT id / 3, sum(E) FROM t GROUP BY id / 3", vec!["0 NULL", "1 -2"]),
        ("SELECT 3, sum(E) FROM t; SET 'tick' = '1 row'", vec![&less]),
        ("SELECT 3, sum(n) FROM (SELECT max(E) AS n FROM t GROUP BY id); SET 'tick' = '1 row'", vec![&less]),
        ("SELECT 0, sum(DISTINCT E) FROM t WHERE id < 3 EMIT FINAL", vec!["0 NULL"]),
        ("SELECT 0, sum(CAST(y * 1000000000 AS INT)) FROM t; SET 'dialect' = 'flink'", vec!["0 NULL"]),
        ("SELECT id, sum(E) OVER (ORDER BY ts) FROM t", vec![&most, "2 NULL", &less]),
        (
            "SELECT id, sum(E) OVER (ORDER BY ts ROWS BETWEEN CURRENT ROW AND 1 FOLLOWING) FROM t",
            vec!["1 NULL", "2 -1", "3 -2"],
        ),
        (
            "SELECT * FROM t MATCH_RECOGNIZE (ORDER BY ts MEASURES last(p.id) AS a, sum(E) AS b PATTERN (p{2}) DEFINE p AS true)",
            vec!["2 NULL", "3 -1"],
        ),
    ] {
        let run = |errors| answer(&lines, errors, "", &with(query, "CAST(s AS BIGINT)"), Shape::Threads(2));
        assert_eq!(run("null").unwrap()[0], expected, "{query}");
        let error = format!("{:?}", run("fail").unwrap_err());
        assert!(error.contains("sum(") && error.contains("'expression_errors' to 'null'"), "{error}");
    }
}

#[test]
fn a_retraction_that_a_sum_cannot_negate_is_never_left_out() {
    let lines = [format!("1,{},1", i64::MIN), "1,5,1".to_owned()];
    let query = "SELECT 0, sum(n) FROM (SELECT max(CAST(s AS BIGINT)) AS n FROM t GROUP BY id); SET 'tick' = '1 row'";
    let error = format!("{:?}", answer(&lines, "null", "", query, Shape::Threads(2)).unwrap_err());
    assert!(error.contains(&i64::MIN.to_string()), "{error}");
}

#[test]
fn the_error_names_the_place_and_the_values() {
    let mut lines: Vec<String> = (0..20_000).map(|id| format!("{id},7,1")).collect();
    lines[12_344] = "12344,9,0".to_owned();
    for (query, errors) in NEAR.iter().flat_map(|query| [(query, "fail"), (query, "bad_record")]) {
        let options = ", 'split.bytes' = '1 GiB'";
        let error = answer(
            &lines,
            errors,
            options,
            &format!("{}; SET 'tick' = '1 h'", with(query, FAILING)),
            Shape::Threads(1),
        );
        let error = error.unwrap_err().to_string();
        assert!(error.contains("line 12345: ") && error.contains("with s = '9', y = 0: "), "{errors}: {error}");
    }
}

#[test]
fn the_place_is_exact_after_bad_records() {
    let lines = ["x,7,1", "1,7,1", "x,7,1", "x,7,1", "4,7,1", "5,9,0", "6,7,1"].map(str::to_owned);
    let query = format!("{}; SET 'tick' = '1 h'", with(NEAR[0], FAILING));
    let error = answer(&lines, "fail", ", 'on_error' = 'skip'", &query, Shape::Threads(1)).unwrap_err().to_string();
    assert!(error.contains("line 6: "), "{error}");
}

#[test]
fn guarding_an_expression_keeps_the_state() {
    let half = "TRY_CAST(s AS BIGINT) / y";
    for (query, expected) in [
        ("SELECT id % 2, sum(E) FROM t GROUP BY id % 2, TUMBLE(ts, INTERVAL '1' DAY)", &["0 9"][..]),
        ("SELECT id % 2, sum(I) FROM t GROUP BY id % 2, TUMBLE(ts, INTERVAL '1' DAY)", &["0 9"]),
        ("SELECT E, count(*) FROM t GROUP BY E, TUMBLE(ts, INTERVAL '1' DAY)", &["3 3", "NULL 2"]),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let (path, store) = (folder.path().join("t.csv"), Store::in_memory("pipeline"));
        let mut content = String::new();
        let mut rows = Vec::new();
        for (expression, more) in [(FAILING, "0,6,2\n"), (half, "2,n/a,1\n2,3,1\n"), (GUARDED, "4,1,0\n4,9,3\n")] {
            content.push_str(more);
            fs::write(&path, &content).unwrap();
            let text =
                format!("{} INSERT INTO out {};", tables(&path, ", 'scan.follow' = 'true'"), with(query, expression));
            let run = Run::start(&text, 2, Some(&store));
            run.wait_for_input(more.lines().count());
            rows = if expression == GUARDED { run.drain() } else { run.stop() };
        }
        assert_eq!(rows, expected, "{query}");
    }
}

#[test]
fn a_change_is_refused_if_retractions_would_not_match_the_rows_that_failed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("t.csv");
    let query = "SELECT 0, sum(E) FROM (SELECT id, max(s) AS s, max(y) AS y FROM t GROUP BY id)";
    let start = |store: &Store, errors: &str, expression: &str| {
        let tables = tables(&path, ", 'scan.follow' = 'true', 'on_error' = 'skip'");
        let text =
            format!("SET 'expression_errors' = '{errors}'; {tables} INSERT INTO out {};", with(query, expression));
        Run::start(&text, 2, Some(store))
    };
    let read = |run: Run, content: &str, new_rows: usize| {
        // the run has started, and must not see the file truncated
        let mut file = fs::File::options().write(true).open(&path).unwrap();
        std::io::Write::write_all(&mut file, content.as_bytes()).unwrap();
        run.wait_for_input(new_rows);
        run.running.control().stop();
        run.running.wait().1.unwrap();
    };
    let refusal = |run: Run| run.error().to_string();

    fs::write(&path, "").unwrap();
    let store = Store::in_memory("left out");
    read(start(&store, "bad_record", FAILING), "1,6,2\n2,8,0\n", 2);
    // the count outlives a run in which no row fails
    read(start(&store, "bad_record", FAILING), "1,6,2\n2,8,0\n3,1,1\n", 1);
    for (errors, expression) in [("bad_record", GUARDED), ("null", FAILING), ("fail", FAILING)] {
        assert!(refusal(start(&store, errors, expression)).contains("it has left out 1 as bad records"), "{errors}");
    }
    read(start(&store, "bad_record", FAILING), "1,6,2\n2,8,0\n3,1,1\n2,8,4\n", 1);
    read(start(&store, "bad_record", GUARDED), "1,6,2\n2,8,0\n3,1,1\n2,8,4\n4,1,0\n", 1);

    fs::write(&path, "").unwrap();
    let store = Store::in_memory("made null");
    read(start(&store, "null", FAILING), "1,6,0\n", 1);
    read(start(&store, "fail", FAILING), "1,6,0\n2,1,1\n", 1);
    assert!(refusal(start(&store, "bad_record", FAILING)).contains("have passed with NULL"));

    fs::write(&path, "").unwrap();
    let store = Store::in_memory("guarded");
    read(start(&store, "bad_record", GUARDED), "1,6,0\n", 1);
    assert!(refusal(start(&store, "bad_record", FAILING)).contains("have passed with NULL"));
}

#[test]
fn so_is_a_change_directly_behind_a_source_of_changes() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("t.json");
    fs::write(
        &path,
        "{\"op\": \"c\", \"after\": {\"s\": \"x\", \"y\": 1}}\n{\"op\": \"c\", \"after\": {\"s\": \"1\", \"y\": 1}}\n",
    )
    .unwrap();
    for (first, second, expected) in [
        (("bad_record", FAILING), ("null", FAILING), "it has left out 1"),
        (("bad_record", FAILING), ("bad_record", GUARDED), "it has left out 1"),
        (("null", FAILING), ("bad_record", FAILING), "have passed with NULL"),
        (("fail", GUARDED), ("bad_record", FAILING), "have passed with NULL"),
    ] {
        let store = Store::in_memory("pipeline");
        let start = |(errors, expression): (&str, &str)| {
            let text = format!(
                "SET 'expression_errors' = '{errors}'; CREATE TABLE out (a BIGINT) WITH ('connector' = 'memory');
                 CREATE TABLE t (s STRING, y INT) WITH ('connector' = 'file', 'path' = '{}', 'format' = 'debezium-json', 'scan.follow' = 'true',
                   'on_error' = 'skip');
                 INSERT INTO out SELECT {expression} FROM t;",
                path.display()
            );
            Run::start(&text, 1, Some(&store))
        };
        let run = start(first);
        run.wait_for_input(1);
        run.stop();
        let error = start(second).error().to_string();
        assert!(error.contains(expected), "{first:?} {second:?}: {error}");
    }
}

#[test]
fn errors_show_only_the_users_expression_and_advise_no_setting_that_is_set() {
    let lines = ["1,6,0".to_owned()];
    let error =
        |errors, query| answer(&lines, errors, ", 'on_error' = 'skip'", &with(query, FAILING), SHAPES[0]).unwrap_err();
    let of_sum =
        error("fail", "SELECT 0, sum(E) FROM (SELECT id, max(s) AS s, max(y) AS y FROM t GROUP BY id)").to_string();
    assert!(of_sum.contains("max(y) = 0") && !of_sum.contains("weight"), "{of_sum}");
    let of_join = error("bad_record", FAR[2]);
    assert!(of_join.advice().unwrap().contains("does not reach ON"), "{of_join:?}");
}

/// Planning must be deterministic: processes with different plans refuse each other, and a restore refuses the state.
#[test]
fn expressions_over_several_columns_are_planned_alike_each_time() {
    for query in NEAR.iter().chain(&FAR) {
        let text = format!("{} INSERT INTO out {};", tables(Path::new("t.csv"), ""), with(query, FAILING));
        let connectors = Builtin::default().with_sink("out", Arc::new(MemorySink::new()));
        let fingerprints: Vec<_> = (0..8).map(|_| plan(&text, &connectors).fingerprint()).collect();
        assert!(fingerprints.iter().all(|other| *other == fingerprints[0]), "{query}");
    }
}
