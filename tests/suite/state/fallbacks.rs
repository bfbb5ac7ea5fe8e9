//! Checkpoints of definitions that had a retired setting, or that were accepted only with an older meaning, resume whole.
//!
//! Each is written as 0.5.0 wrote it: by the plan with the fallback, but without a record of it.

use crate::support::landing::{Run, net_rows, newest_manifest};
use crate::support::pipeline::{plan, plan_with};
use arrow::datatypes::{DataType, SchemaRef};
use highwater_builtin::Builtin;
use highwater_builtin::extensions::Extensions;
use highwater_checkpoint::store::Store;
use highwater_connector::catalog::{CatalogColumn, CatalogTable};
use highwater_connector::{Connector, ConnectorSpec, Context, Options, Sample, Source, Split, SplitStart, Table};
use highwater_core::error::Result;
use highwater_plan::{Choices, Connectors, Fallback, Plan};
use highwater_sql::Text;
use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use tempfile::TempDir;

/// A store, and a file that table `t` follows.
struct Pipeline(TempDir);

impl Pipeline {
    fn new() -> Self {
        let pipeline = Pipeline(tempfile::tempdir().unwrap());
        pipeline.append(1);
        pipeline
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn append(&self, k: u32) {
        let line = format!(r#"{{"k":{k},"at":"2026-03-01T10:00:00Z","cart":{{"1":{k}}}}}"#);
        let before = fs::read_to_string(self.path("t.jsonl")).unwrap_or_default();
        fs::write(self.path("t.jsonl"), format!("{before}{line}\n")).unwrap();
    }

    fn text(&self, columns: &str, statements: &str) -> String {
        format!(
            "SET 'checkpoint_store' = '{}';
             CREATE TABLE t {columns} WITH ('connector' = 'file', 'path' = '{}', 'format' = 'json', 'scan.follow' = 'true');
             {statements}",
            self.path("store"),
            self.path("t.jsonl")
        )
    }

    /// Runs `plan` until it has read one row, and returns the fallbacks that its checkpoint has.
    fn run(&self, text: &str, plan: &Plan) -> Option<BTreeSet<Fallback>> {
        let run = Run::start_planned(text, plan.clone());
        run.wait_for_input(1);
        run.stop();
        newest_manifest(&Store::open(&self.path("store"), "pipeline").unwrap()).unwrap().choices.unwrap().fallbacks
    }

    /// Asserts that `text` resumes a checkpoint with the unrecorded `fallback` by the same plan, and then records it.
    fn assert_resumes(&self, text: &str, fallback: Fallback, connectors: &dyn Connectors) {
        let old = released_plan(text, &fallback, connectors);
        assert_eq!(self.run(text, &old), None);
        for k in [2, 3] {
            self.append(k);
            let resumed = plan(text, connectors);
            assert_eq!(resumed.fingerprint(), old.fingerprint());
            assert_eq!(self.run(text, &resumed), Some([fallback.clone()].into()));
        }
    }
}

fn released_plan(text: &str, fallback: &Fallback, connectors: &dyn Connectors) -> Plan {
    let choices = Choices { fallbacks: Some([fallback.clone()].into()), ..Choices::default() };
    let mut plan = plan_with(text, &choices, connectors);
    plan.choices.fallbacks = None;
    plan
}

fn is_refused_as_new(sql: &str) -> bool {
    highwater_sql::plan(Text { name: "p.sql", sql }, &[], &Builtin::default()).is_err()
}

fn wait_for_view(text: &str, expected: &str) {
    let run = Run::start(text, 1, None);
    let rows = || run.running.views().query("SELECT n FROM v").map(|answer| net_rows(&answer.batches));
    run.wait_until(expected, || rows().is_ok_and(|rows| rows == [expected]));
    run.stop();
}

const DECLARED: &str = "(k BIGINT, at TIMESTAMP(3), WATERMARK FOR at AS at - INTERVAL '1' SECOND)";

#[test]
fn a_view_that_could_not_follow_the_clock_keeps_its_state_until_it_can() {
    let pipeline = Pipeline::new();
    let recent = "at > now() - INTERVAL '90000' DAY";
    // The second view is refused without its temporal filter.
    let text = pipeline.text(
        DECLARED,
        &format!(
            "CREATE MATERIALIZED VIEW v AS SELECT count(r) AS n FROM (SELECT random() AS r FROM t WHERE {recent});
             CREATE MATERIALIZED VIEW w AS SELECT k FROM t WHERE {recent};"
        ),
    );
    assert!(is_refused_as_new(&text));
    pipeline.assert_resumes(&text, Fallback::ComparesOnArrival("v".into()), &Builtin::default());
    wait_for_view(&text, "3");

    let edited = plan(&text.replace("random()", "k"), &Builtin::default());
    assert_eq!(edited.choices.fallbacks, Some([].into()));
    let added = format!("{text} CREATE MATERIALIZED VIEW x AS SELECT random() AS r FROM t WHERE {recent}");
    assert!(highwater::sql::plan(Text { name: "p.sql", sql: &added }, &[], &Builtin::default()).is_err());
}

#[test]
fn a_query_that_could_not_emit_open_windows_keeps_waiting() {
    let pipeline = Pipeline::new();
    let counts = "SELECT k, count(*) AS n FROM tumble(t, at, INTERVAL '1' HOUR) GROUP BY window_start, k";
    let text = pipeline.text(
        DECLARED,
        &format!(
            "CREATE TABLE top WITH ('connector' = 'blackhole') AS SELECT * FROM ({counts}) ORDER BY n DESC LIMIT 3 EMIT CHANGES;
             CREATE TABLE sums WITH ('connector' = 'blackhole') AS SELECT k, sum(n) AS n FROM ({counts}) GROUP BY k EMIT CHANGES;"
        ),
    );
    assert!(is_refused_as_new(&text));
    pipeline.assert_resumes(&text, Fallback::ClosedWindows("top".into()), &Builtin::default());
    let warnings = plan(&text, &Builtin::default()).warnings.concat();
    assert!(warnings.contains("the query for 'top' sees only closed windows"), "{warnings}");
}

#[test]
fn stored_columns_keep_their_old_types_without_the_setting() {
    // The first is accepted with the current types, too. The second needs a ROW where there is a MAP now.
    for (columns, had_setting) in [("at, cart", true), ("at, cart.*", true), ("at, cart.*", false)] {
        let pipeline = Pipeline::new();
        let text = pipeline.text(
            "",
            &format!(
                "CREATE MATERIALIZED VIEW v AS SELECT at, count(*) AS n FROM (SELECT {columns} FROM t) GROUP BY at"
            ),
        );
        let mut old = released_plan(&text, &Fallback::AllLossyTypes, &Builtin::default());
        let flag = char::from(u8::from(had_setting));
        let input = format!("{flag}\0connector\0file\0format\0json\0path\0{}\0", pipeline.path("t.jsonl"));
        old.choices.columns.get_mut("t").unwrap().input = blake3::hash(input.as_bytes()).to_hex()[..16].to_owned();
        pipeline.run(&text, &old);

        let resumed = plan(&text, &Builtin::default());
        assert_eq!((resumed.fingerprint(), &resumed.choices.columns), (old.fingerprint(), &old.choices.columns));
        assert_eq!(resumed.choices.fallbacks, Some([].into()));
        pipeline.append(2);
        wait_for_view(&text, "2");
    }
}

/// A database whose only table has two columns of JSON, and no rows.
struct Database;

impl Connector for Database {
    fn spec(&self) -> ConnectorSpec {
        ConnectorSpec { reads: true, ..ConnectorSpec::new("database", "A table of documents") }
    }

    fn sample(&self, _: &Options, _: usize, _: &Context) -> Result<Sample> {
        let column = |name: &str| CatalogColumn {
            name: name.to_owned(),
            data_type: DataType::Utf8,
            native_type: Some("jsonb".to_owned()),
        };
        let [schema, name, option_value] = ["public", "d", "d"].map(str::to_owned);
        let columns = vec![column("a"), column("b")];
        Ok(Sample::Table(CatalogTable { schema, name, option_value, columns, key: Vec::new() }))
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        Ok(Arc::new(NoRows(Arc::new(table.schema.project(columns).unwrap()))))
    }
}

struct NoRows(SchemaRef);

impl Source for NoRows {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.0)
    }

    fn bounded(&self) -> bool {
        true
    }

    fn splits(&self, _: &Context) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn open(&self, _: &[SplitStart], _: &Context) -> Result<Vec<Box<dyn Split>>> {
        Ok(Vec::new())
    }
}

/// No checkpoint has the columns of a database.
#[test]
fn a_column_of_a_database_stays_a_text() {
    // The first is refused with a VARIANT, and the second has the text in its state.
    for query in [
        "SELECT a > 'k' AS a, greatest(a, a) AS c, b, b ->> 'x' AS x FROM d",
        "SELECT a, count(b -> 'x') AS n FROM d GROUP BY a",
    ] {
        let pipeline = Pipeline::new();
        let text = pipeline.text(
            DECLARED,
            &format!(
                "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n FROM t;
                 CREATE TABLE d WITH ('connector' = 'database');
                 CREATE TABLE o WITH ('connector' = 'print', 'print.format' = 'json') AS {query};"
            ),
        );
        let fallback = Fallback::LossyType("d".into(), "a".into());
        pipeline.assert_resumes(&text, fallback, &Extensions::new().connector(Database));
    }
}
