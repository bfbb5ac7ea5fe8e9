//! Rows for which an expression fails: they are named, become NULL or bad records, and guarding the expression keeps the state.

use crate::support::landing::{Run, net_rows};
use crate::support::pipeline::{SHAPES, Shape, for_seeds, plan, run_with, sorted};
use highwater::checkpoint::store::Store;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::error::{ErrorKind, Result};
use rand::Rng;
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
