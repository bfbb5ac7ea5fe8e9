//! Pipelines that are stopped, and go on with their state under another definition.

use crate::support::landing::{Run, net_rows};
use crate::support::pipeline::{plan, plan_with, sorted};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater_plan::{Choices, Revision, Rules};
use std::fs;
use std::sync::Arc;
use tempfile::TempDir;

const FOLLOW: &str = ", 'scan.follow' = 'true'";

/// A pipeline from the CSV file of table `t`, whose sinks collect the output of all its runs.
struct Pipeline {
    folder: TempDir,
    lines: String,
    results: MemorySink,
    letters: MemorySink,
}

impl Pipeline {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        Pipeline { folder, lines: String::new(), results: MemorySink::new(), letters: MemorySink::new() }
    }

    /// The definition that writes `query`. `options` are those of table `t`.
    fn text(&self, options: &str, query: &str) -> String {
        let folder = self.folder.path().display();
        format!(
            "SET 'checkpoint_store' = '{folder}/store';
             CREATE TABLE t (id BIGINT NOT NULL, s STRING, y INT, ts AS to_timestamp_millis(id), WATERMARK FOR ts AS ts)
             WITH ('connector' = 'file', 'path' = '{folder}/t.csv', 'format' = 'csv'{options});
             CREATE TABLE results (a BIGINT, b STRING) WITH ('connector' = 'memory');
             CREATE TABLE letters (record STRING) WITH ('connector' = 'memory');
             INSERT INTO results SELECT a, CAST(b AS STRING) FROM ({query}) AS q (a, b);"
        )
    }

    fn connectors(&self) -> Builtin {
        let connectors = Builtin::default().with_sink("results", Arc::new(self.results.clone()));
        connectors.with_sink("letters", Arc::new(self.letters.clone()))
    }

    /// Appends `lines` to the file, and starts a run that has read them.
    fn start(&mut self, settings: &str, options: &str, query: &str, lines: &str) -> Run {
        self.lines.push_str(lines);
        fs::write(self.folder.path().join("t.csv"), &self.lines).unwrap();
        let run = Run::start_with(&format!("{settings}{}", self.text(options, query)), self.connectors(), 2, None);
        run.wait_for_input(lines.lines().count());
        run
    }

    /// The rows that all runs have left.
    fn rows(&self) -> Vec<String> {
        net_rows(&self.results.batches()).iter().map(|row| row.replace('"', "")).collect()
    }
}

#[test]
fn guards_keep_the_state_of_joins_distinct_values_and_frames() {
    let expressions = [
        ["CAST(s AS BIGINT) / y", "TRY_CAST(s AS BIGINT) / NULLIF(y, 0)"],
        ["CAST(s AS INT) / y", "TRY_CAST(s AS INT) / NULLIF(y, 0)"],
    ];
    let join = "SELECT l.id, r.id FROM t l JOIN (SELECT id FROM t) r ON @ = r.id";
    let over = "SELECT id, sum(@) OVER (ORDER BY ts) FROM t";
    for (settings, query, count, expected) in [
        ("SET 'unbounded_state' = 'true';", join, 2, &["1 4", "4 1"][..]),
        ("", "SELECT count(*), count(DISTINCT @) FROM t", 1, &["4 2"]),
        ("", over, 2, &["1 4", "2 4", "3 4", "4 5"]),
    ] {
        for [failing, guarded] in &expressions[..count] {
            let mut pipeline = Pipeline::new();
            pipeline.start(settings, FOLLOW, &query.replace('@', failing), "1,8,2\n").stop();
            pipeline.start(settings, FOLLOW, &query.replace('@', guarded), "2,n/a,1\n3,1,0\n4,3,3\n").drain();
            assert_eq!(pipeline.rows(), expected, "{query}: {guarded}");
        }
    }
}

#[test]
fn null_for_failures_keeps_the_state_of_columns_that_were_not_null() {
    let query = "SELECT l.n / 4611686018427387904, r.id FROM (SELECT y, id * 4611686018427387904 AS n FROM t) l JOIN t r ON l.y = r.id";
    let mut pipeline = Pipeline::new();
    let unbounded = "SET 'unbounded_state' = 'true';";
    pipeline.start(unbounded, FOLLOW, query, "1,,2\n").stop();
    pipeline.start(&format!("{unbounded} SET 'expression_errors' = 'null';"), FOLLOW, query, "2,,1\n").stop();
    assert_eq!(pipeline.rows(), ["1 2", "NULL 1"]);
}

#[test]
fn a_sum_comes_back_into_range_after_restarts() {
    let sum = "SELECT y, sum(CAST(s AS BIGINT)) FROM t GROUP BY y";
    for memory in ["", "SET 'state_memory' = '1 B';"] {
        for window in ["", ", TUMBLE(ts, INTERVAL '1' DAY)"] {
            let mut pipeline = Pipeline::new();
            let query = format!("{sum}{window}");
            let null = format!("{memory} SET 'expression_errors' = 'null';");
            pipeline.start(memory, FOLLOW, &query, &format!("1,{},1\n", i64::MAX)).stop();
            pipeline.start(&null, FOLLOW, &query, "2,5,1\n").stop();
            assert_eq!(pipeline.rows(), if window.is_empty() { &["1 NULL"][..] } else { &[] });
            pipeline.start(&null, FOLLOW, &query, "3,-7,1\n").drain();
            assert_eq!(pipeline.rows(), [format!("1 {}", i64::MAX - 2)], "{memory} {query}");
        }
    }
}

#[test]
fn a_row_that_fails_behind_state_is_one_dead_letter_despite_replay_and_retraction() {
    let settings = "SET 'expression_errors' = 'bad_record'; SET 'unbounded_state' = 'true';";
    let options = format!("{FOLLOW}, 'on_error' = 'dead_letter(letters)'");
    let newest =
        "SELECT id, 6 / y AS q FROM (SELECT *, rank() OVER (PARTITION BY s ORDER BY id DESC) AS n FROM t) WHERE n = 1";
    let query = format!("SELECT id, rank() OVER (ORDER BY q) FROM ({newest})");
    let mut pipeline = Pipeline::new();
    pipeline.start(settings, &options, &query, "1,a,0\n2,b,1\n").stop();
    assert_eq!(pipeline.rows(), ["2 1"]);
    pipeline.start(settings, &options, &query, "3,a,2\n").stop();
    assert_eq!(pipeline.rows(), ["2 2", "3 1"]);
    assert_eq!(sorted(&pipeline.letters).len(), 1);
}

#[test]
fn a_table_that_is_no_longer_followed_keeps_its_steps() {
    for (query, expected) in [
        ("SELECT id, sum(y) OVER (ORDER BY ts) FROM t", ["1 2", "2 5"]),
        ("SELECT l.id, r.y FROM t l JOIN t r ON l.ts = r.ts", ["1 2", "2 3"]),
    ] {
        let mut pipeline = Pipeline::new();
        pipeline.start("", FOLLOW, query, "1,,2\n").stop();
        pipeline.start("", "", query, "2,,3\n").finish();
        assert_eq!(pipeline.rows(), expected, "{query}");
    }
}

/// The releases let a large number that has left a frame leave its rounding errors in the sum.
#[test]
fn frames_of_floats_are_retracted_as_they_were_emitted() {
    let unbounded = "SET 'unbounded_state' = 'true';";
    for end in ["CURRENT ROW", "1 FOLLOWING"] {
        let query =
            format!("SELECT id, sum(CAST(s AS DOUBLE)) OVER (ORDER BY y ROWS BETWEEN 1 PRECEDING AND {end}) FROM t");
        let lines = "1,1e20,1\n2,1,2\n3,1,3\n4,1,5\n";
        for revision in [Revision::First, Revision::Third] {
            let mut pipeline = Pipeline { lines: lines.to_owned(), ..Pipeline::new() };
            fs::write(pipeline.folder.path().join("t.csv"), lines).unwrap();
            let text = format!("{unbounded}{}", pipeline.text(FOLLOW, &query));
            let choices = Choices { rules: Rules { revision, ..Rules::default() }, ..Choices::default() };
            let run = Run::start_planned(&text, plan_with(&text, &choices, &pipeline.connectors()));
            run.wait_for_input(4);
            run.stop();
            let is_exact = pipeline.rows().iter().any(|row| row == "4 2" || row == "4 2.0");
            assert_eq!(is_exact, revision == Revision::Third, "{query}: {:?}", pipeline.rows());
            assert_eq!(plan(&text, &pipeline.connectors()).choices.oldest().revision, revision, "{query}");
            pipeline.start(unbounded, FOLLOW, &query, "5,7,4\n").stop();
            assert_eq!(pipeline.rows().len(), 5, "{query}");
        }
    }
}
