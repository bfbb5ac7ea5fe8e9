//! The planning rules of earlier releases stay with the queries that need them, and a start plans once.

use crate::support::landing::Run;
use crate::support::pipeline::plan;
use arrow::datatypes::DataType;
use highwater::builder;
use highwater::connector::builtin::Builtin;
use highwater::connector::{Connectors, Sink, SinkInput, Source, Table};
use highwater::error::Result;
use highwater::plan::Plan;
use highwater::runtime::Workers;
use highwater::sql::{self, Text};
use highwater::time::SystemClock;
use highwater_plan::{Action, Choices, Revision, Rules};
use highwater_runtime::{Environment, StartOptions, start_with};
use serde_json::Value;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use tempfile::TempDir;

const FIRST: Rules = Rules { revision: Revision::First, doubles: false, before_0_4: false };

/// The first revision has no arrival order, and takes the least of the rows of an epoch.
const NEWEST: &str =
    "SELECT k, s FROM (SELECT k, s, row_number() OVER (PARTITION BY k ORDER BY seen DESC) AS n FROM t) WHERE n = 1";

/// All revisions plan this alike.
const COUNT: &str = "SELECT k, CAST(count(*) AS STRING) FROM t GROUP BY k";

/// A pipeline over three rows of one key.
struct Pipeline(TempDir);

impl Pipeline {
    /// A pipeline that has run `statements` by the first revision, and has been resumed once.
    fn upgraded(statements: &str) -> Self {
        let pipeline = Pipeline(tempfile::tempdir().unwrap());
        fs::write(pipeline.0.path().join("t.csv"), "1,packed\n1,returned\n1,refunded\n").unwrap();
        let text = pipeline.text(statements);
        let run = Run::start_planned(&text, plan_by(FIRST, &text));
        run.wait_for_input(3);
        run.stop();
        pipeline.resume(statements, StartOptions::default());
        pipeline
    }

    fn text(&self, statements: &str) -> String {
        let folder = self.0.path().display();
        let sinks = ["a", "b", "c"].map(|name| {
            format!(
                "CREATE TABLE {name} (k INT, s STRING, PRIMARY KEY (k) NOT ENFORCED)
                 WITH ('connector' = 'file', 'path' = '{folder}/{name}/', 'format' = 'debezium-json');"
            )
        });
        format!(
            "SET 'checkpoint_store' = '{folder}/store';
             CREATE TABLE t (k INT, s STRING, seen AS PROCTIME())
             WITH ('connector' = 'file', 'path' = '{folder}/t.csv', 'format' = 'csv', 'scan.follow' = 'true');
             {} {statements}",
            sinks.concat()
        )
    }

    /// Runs `statements` until they have read one more row, of another key.
    fn resume(&self, statements: &str, start_options: StartOptions) {
        let file = self.0.path().join("t.csv");
        fs::write(&file, fs::read_to_string(&file).unwrap() + "2,other\n").unwrap();
        let environment = Environment { start_options, ..Environment::new(Arc::new(SystemClock::default())) };
        let run = Run::start_in(&self.text(statements), Builtin::default(), 1, environment);
        run.wait_for_input(1);
        run.stop();
    }

    fn plan(&self, statements: &str) -> Plan {
        plan(&self.text(statements), &Builtin::default())
    }

    /// The last value that `table` got for key 1.
    fn value(&self, table: &str) -> Value {
        let mut parts: Vec<_> =
            fs::read_dir(self.0.path().join(table)).unwrap().map(|entry| entry.unwrap().path()).collect();
        parts.retain(|part| part.file_name().unwrap().to_string_lossy().starts_with("part-"));
        parts.sort_by_key(|part| (part.as_os_str().len(), part.clone()));
        let text: String = parts.iter().map(|part| fs::read_to_string(part).unwrap()).collect();
        let mut changes = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        changes.rfind(|change| change["after"]["k"] == 1).unwrap()["after"]["s"].clone()
    }
}

fn old_queries(plan: &Plan) -> Vec<&str> {
    plan.choices.queries.keys().map(String::as_str).collect()
}

#[test]
fn an_added_query_gets_the_current_rules() {
    let old = format!("CREATE VIEW v AS {NEWEST}; INSERT INTO a SELECT * FROM v; INSERT INTO b {COUNT};");
    let pipeline = Pipeline::upgraded(&old);
    let extended = format!("{old} INSERT INTO c SELECT * FROM v;");
    pipeline.resume(&extended, StartOptions::default());
    assert_eq!(["a", "b", "c"].map(|table| pipeline.value(table)), ["packed", "3", "refunded"]);

    let warnings = pipeline.plan(&extended).warnings.concat();
    assert!(warnings.contains("the query of 'a' keeps plan revision 1"), "{warnings}");
}

#[test]
fn an_edited_query_keeps_old_rules_only_with_its_state() {
    let pipeline = Pipeline::upgraded(&format!("INSERT INTO a {NEWEST};"));
    for (edited, expected) in [
        (format!("INSERT INTO a SELECT k, upper(s) FROM ({NEWEST});"), &["a"][..]),
        (format!("INSERT INTO b {NEWEST};"), &["b"]),
        (format!("INSERT INTO a {};", NEWEST.replace("DESC", "ASC")), &[]),
        (format!("INSERT INTO a {COUNT};"), &[]),
    ] {
        assert_eq!(old_queries(&pipeline.plan(&edited)), expected, "{edited}");
    }
}

#[test]
fn a_new_reader_of_an_old_view_with_state_is_warned() {
    let old = format!(
        "CREATE MATERIALIZED VIEW v AS SELECT k, max(s) AS s FROM ({NEWEST}) GROUP BY k; SET 'unbounded_state' = 'true';"
    );
    let plan = Pipeline::upgraded(&old).plan(&format!("{old} INSERT INTO a SELECT * FROM v;"));
    assert_eq!(old_queries(&plan), ["v"]);
    assert!(plan.warnings.concat().contains("the query of 'a' reads view 'v', which keeps"), "{:?}", plan.warnings);
}

/// Counts the sources that are planned.
#[derive(Default)]
struct Counting {
    builtin: Builtin,
    sources: Cell<usize>,
}

impl Connectors for Counting {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(&self.builtin)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        self.sources.set(self.sources.get() + 1);
        self.builtin.source(table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        self.builtin.sink(table, input)
    }
}

#[test]
fn a_start_with_stored_choices_plans_once() {
    for query in [NEWEST, COUNT] {
        let old = format!("INSERT INTO a {query};");
        let pipeline = Pipeline::upgraded(&old);
        for added in ["", "INSERT INTO b SELECT k, max(s) FROM t GROUP BY k;"] {
            let text = Text { name: "p.sql", sql: &pipeline.text(&format!("{old} {added}")) };
            let counting = Counting::default();
            let plan = sql::plan(text, &[], &counting).unwrap();
            let at_start = counting.sources.take();
            highwater_sql::plan_with(text, &[], &plan.choices, &counting).unwrap();
            assert_eq!(at_start, counting.sources.get(), "{old} {added}");
        }
    }
}

#[test]
fn a_plan_that_was_made_without_its_store_does_not_resume_other_state() {
    let old = format!("INSERT INTO a {NEWEST};");
    let pipeline = Pipeline::upgraded(&old);
    let records =
        fs::read_dir(pipeline.0.path().join("store/pipeline/log")).unwrap().map(|entry| entry.unwrap().path());
    let record = records.max().unwrap();
    let intact = fs::read(&record).unwrap();
    fs::write(&record, "unreadable").unwrap();
    let guess = pipeline.plan(&old);
    assert!(guess.warnings.concat().contains("planned as if it had no state"), "{:?}", guess.warnings);

    fs::write(&record, intact).unwrap();
    let environment = Environment::new(Arc::new(SystemClock::default()));
    let error = start_with(guess, Workers::Threads(1), environment).and_then(|running| running.wait().1).unwrap_err();
    assert!(error.to_string().contains("could not be read while the pipeline was planned"), "{error}");
}

#[test]
fn a_sink_that_is_added_to_a_graph_gets_the_current_rules() {
    let store = tempfile::tempdir().unwrap();
    let graph = || {
        let numbers = builder::Table::of("datagen").column("x", "DOUBLE").option("number-of-rows", 3);
        builder::Pipeline::named("p")
            .setting("checkpoint_store", store.path().to_str().unwrap())
            .source("t", numbers)
            .step("counts", "t", builder::aggregate([("n", "count(*)")]).by(["x"]))
            .sink("a", "counts", builder::Table::of("blackhole"))
    };
    let yaml = format!(
        "pipeline: {{name: p, checkpoint_store: '{}'}}
sources: [{{name: t, connector: datagen, columns: {{x: DOUBLE}}, options: {{number-of-rows: 3}}}}]
steps: [{{name: counts, from: t, op: aggregate, key: [x], aggregates: {{n: 'count(*)'}}}}]
sinks: [{{name: a, from: counts, connector: blackhole}}]",
        store.path().display()
    );
    let choices = Choices { rules: SECOND, ..Choices::default() };
    let text = Text { name: "p.yaml", sql: &yaml };
    let old = highwater_sql::graph::plan_with(text, &[], &choices, &Builtin::default()).unwrap();
    start_with(old, Workers::Threads(1), Environment::new(Arc::new(SystemClock::default()))).unwrap().wait().1.unwrap();
    let extended = graph().step("once", "t", builder::distinct()).sink("b", "once", builder::Table::of("blackhole"));
    assert_eq!(old_queries(&extended.plan(&Builtin::default()).unwrap()), ["a"]);
}

const SECOND: Rules = Rules { revision: Revision::Second, doubles: false, before_0_4: false };

fn plan_with(choices: &Choices, sql: &str) -> Plan {
    highwater_sql::plan_with(Text { name: "p.sql", sql }, &[], choices, &Builtin::default()).unwrap()
}

fn plan_by(rules: Rules, sql: &str) -> Plan {
    plan_with(&Choices { rules, ..Choices::default() }, sql)
}

/// A folder with a file of one instant, and a table `t` over it that declares no columns.
fn table_of_an_instant() -> (TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("t.jsonl");
    fs::write(&path, r#"{"at":"2026-03-01T23:30:00Z"}"#).unwrap();
    (folder, format!("CREATE TABLE t WITH ('connector' = 'file', 'path' = '{}', 'format' = 'json');", path.display()))
}

/// True if the first column that `plan` writes is a TIMESTAMP_LTZ.
fn writes_an_instant(plan: &Plan) -> bool {
    let input = plan.steps[plan.outputs().next().unwrap()].inputs[0].from;
    matches!(plan.steps[input].schema.field(0).data_type(), DataType::Timestamp(_, Some(_)))
}

#[test]
fn old_rules_infer_no_instants() {
    let (_folder, table) = table_of_an_instant();
    let text = format!("{table} SELECT at FROM t");
    assert!(!writes_an_instant(&plan_by(Rules::OF_0_3, &text)));
    assert!(writes_an_instant(&plan_by(Rules::default(), &text)));
}

#[test]
fn revision_1_infers_the_types_that_its_state_has() {
    let csv = "'format' = 'csv', 'csv.header' = 'true'";
    for (format, files, expected) in [
        (csv, &["zip,n\n02134,1\n"][..], "BIGINT, BIGINT"),
        (csv, &["n\n1\n", "n\n2\n"], "STRING"),
        ("'format' = 'json'", &["{\"id\":[18446744073709551615]}\n{\"a\":NaN}"], "ARRAY<DOUBLE>"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        for (number, text) in files.iter().enumerate() {
            fs::write(folder.path().join(number.to_string()), text).unwrap();
        }
        let options = format!("'connector' = 'file', 'path' = '{}/', {format}", folder.path().display());
        let plan = plan_by(FIRST, &format!("CREATE TABLE t WITH ({options}); SELECT * FROM t"));
        let types = plan.steps[0].schema.fields().iter().map(|field| highwater_plan::type_name(field.data_type()));
        assert_eq!(Vec::from_iter(types).join(", "), expected);
    }
}

#[test]
fn an_instant_that_release_0_4_inferred_is_converted_twice() {
    let (_folder, table) = table_of_an_instant();
    let text = format!("{table} SELECT at AT TIME ZONE 'UTC' AT TIME ZONE 'Europe/Berlin' AS x FROM t");
    let mut current = plan_by(Rules::default(), &text);
    assert!(!writes_an_instant(&current));

    current.choices.columns.get_mut("t").unwrap().after_0_4 = false;
    assert!(writes_an_instant(&plan_with(&current.choices, &text)));
}

#[test]
fn old_rules_keep_the_whole_name_of_a_deeply_nested_call() {
    let calls = "abs(".repeat(36);
    let text =
        format!("CREATE TABLE t (a INT) WITH ('connector' = 'datagen'); SELECT {calls}a{} FROM t", ")".repeat(36));
    let has_whole_name = |rules| plan_by(rules, &text).explain_text().contains(&format!("columns {calls}"));
    assert!(has_whole_name(Rules::OF_0_3));
    assert!(!has_whole_name(Rules::default()));
}

#[test]
fn old_rules_do_not_match_the_retractions_of_a_keyless_stream() {
    let text = "CREATE TABLE t (k INT, seen AS PROCTIME()) WITH ('connector' = 'file', 'path' = 't.jsonl', 'format' = 'debezium-json');
                SELECT k, seen FROM t";
    let matches_retractions =
        |rules| plan_by(rules, text).steps.iter().any(|step| matches!(step.action, Action::MatchRetractions(_)));
    assert!(!matches_retractions(SECOND));
    assert!(matches_retractions(Rules::OF_0_3));
}

#[test]
fn old_rules_do_not_sort_the_columns_of_a_pattern() {
    let text = "CREATE TABLE t (a INT, b INT, c INT, d INT, e INT, f INT, at TIMESTAMP(3), WATERMARK FOR at AS at) WITH ('connector' = 'datagen');
                SELECT * FROM t MATCH_RECOGNIZE (ORDER BY at MEASURES p.a AS r PATTERN (p) DEFINE p AS a + b + c + d + e + f > 0)";
    // Six columns have 720 orders, so five hash tables practically never agree on one.
    let count_plans = |rules| BTreeSet::from_iter((0..5).map(|_| plan_by(rules, text).explain_text())).len();
    assert!(count_plans(SECOND) > 1);
    assert_eq!(count_plans(Rules::OF_0_3), 1);
}
