//! The order of joins follows keys, filters and sizes, changes no result, and stays with a pipeline's state.

use crate::support::landing::{Run, net_rows};
use crate::support::pipeline::{Shape, for_seeds, plan, run_with};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::plan::Plan;
use highwater::runtime::Workers;
use highwater::sql::Text;
use highwater::time::SystemClock;
use highwater_plan::{Action, Choices, Rules};
use highwater_runtime::{Environment, start_with};
use rand::prelude::*;
use std::fs;
use std::sync::Arc;
use tempfile::TempDir;

const HINT: &str = "/*+ JOIN_FIXED_ORDER() */";

/// A sale refers to a customer and a shop, which have a country in their column `a`.
const TRIANGLE: &str = "sales.a = customers.id AND sales.b = shops.id AND customers.a = shops.a";

/// Tables in files, all with the columns `id`, `a` and `b`.
struct Tables {
    folder: TempDir,
    /// True for change streams with a primary key, false for append-only tables without one.
    are_changes: bool,
    declarations: String,
}

impl Tables {
    fn new(are_changes: bool, follow: bool, sizes: &[(&str, usize)]) -> Self {
        let mut tables = Tables { folder: tempfile::tempdir().unwrap(), are_changes, declarations: String::new() };
        let (key, format) =
            if are_changes { (", PRIMARY KEY (id) NOT ENFORCED", "debezium-json") } else { ("", "json") };
        for (name, rows) in sizes {
            tables.grow(name, *rows);
            tables.declarations += &format!(
                "CREATE TABLE {name} (id INT, a INT, b INT{key})
                 WITH ('connector' = 'file', 'path' = '{}/{name}', 'format' = '{format}', 'scan.follow' = '{follow}');",
                tables.folder.path().display()
            );
        }
        tables
    }

    fn retail(are_changes: bool, follow: bool) -> Self {
        Tables::new(are_changes, follow, &[("sales", 1200), ("customers", 300), ("shops", 100)])
    }

    fn grow(&self, name: &str, rows: usize) {
        let line = |id: usize| {
            let b = if id % 17 == 5 { "null".to_owned() } else { (id * 7 % 31).to_string() };
            let row = format!(r#"{{"id":{id},"a":{},"b":{b}}}"#, id % 23);
            if self.are_changes { format!("{{\"op\":\"c\",\"after\":{row}}}\n") } else { row + "\n" }
        };
        fs::write(self.folder.path().join(name), (0..rows).map(line).collect::<String>()).unwrap();
    }

    fn keep_checkpoints(&mut self) {
        self.declarations += &format!("SET 'checkpoint_store' = '{}/store';", self.folder.path().display());
    }

    fn text(&self, query: &str) -> String {
        format!("{} CREATE TABLE out WITH ('connector' = 'memory') AS {query};", self.declarations)
    }

    fn plan(&self, query: &str) -> Plan {
        plan(&self.text(query), &connectors(&MemorySink::new()))
    }

    fn joins(&self, query: &str) -> Vec<String> {
        joins_of(&self.plan(query))
    }

    fn rows(&self, query: &str) -> Vec<String> {
        let sink = MemorySink::new();
        run_with(&self.text(query), &connectors(&sink), Shape::Threads(1)).1.unwrap();
        net_rows(&sink.batches())
    }
}

fn connectors(sink: &MemorySink) -> Builtin {
    Builtin::default().with_sink("out", Arc::new(sink.clone()))
}

/// For each join of `plan`, the tables that it has combined.
fn joins_of(plan: &Plan) -> Vec<String> {
    let tables = |join: usize| {
        let sources = plan.sources().filter(|(id, _)| plan.sources_of(join).contains(id));
        sources.map(|(_, source)| source.table.as_str()).collect::<Vec<_>>().join(" ")
    };
    (0..plan.steps.len()).filter(|id| matches!(plan.steps[*id].action, Action::Join(_))).map(tables).collect()
}

fn hinted(query: &str) -> String {
    query.replacen("SELECT", &format!("SELECT {HINT}"), 1)
}

#[test]
fn every_permutation_of_from_has_the_same_rows_and_no_many_to_many_join() {
    for are_changes in [true, false] {
        let tables = Tables::retail(are_changes, false);
        let query = |from: &str| format!("SELECT sales.id, shops.b FROM {from} WHERE {TRIANGLE}");
        let expected = tables.rows(&hinted(&query("sales, customers, shops")));
        assert!(!expected.is_empty());
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let query = query(&order.map(|n| ["sales", "customers", "shops"][n]).join(", "));
            assert_ne!(tables.joins(&query)[0], "customers shops", "{query}");
            assert_eq!(tables.rows(&query), expected, "{query}");
        }
    }
}

#[test]
fn random_joins_have_the_rows_of_their_written_order() {
    let sizes = [("t0", 1100), ("t1", 60), ("t2", 40), ("t3", 25)];
    let both = [true, false].map(|are_changes| Tables::new(are_changes, false, &sizes));
    for_seeds(60, |rng| {
        for tables in &both {
            let mut names = sizes.map(|(name, _)| name);
            names.shuffle(rng);
            let mut column = |among: usize| {
                format!("{}.{}", names[rng.random_range(0..among)], ["id", "a", "b"][rng.random_range(0..3)])
            };
            let mut conditions: Vec<String> = (1..4).map(|n| format!("{} = {}.id", column(n), names[n])).collect();
            let further = [
                format!("{} = {}", column(4), column(4)),
                format!("{} <= {}", column(4), column(4)),
                format!("{} < 20", column(4)),
                format!("{} + 5 > {}", column(4), column(4)),
                format!("{} IN (SELECT b FROM t1 s WHERE s.a > 9)", column(4)),
                format!("EXISTS (SELECT 1 FROM t2 e WHERE e.a = {} AND e.b <> {})", column(4), column(4)),
                format!("NOT EXISTS (SELECT 1 FROM t3 n WHERE n.b = {} AND n.a < 4)", column(4)),
            ];
            let columns = format!("{} AS x, {} AS y, {} AS z", column(4), column(4), column(4));
            conditions.extend(further.into_iter().filter(|_| rng.random_bool(0.35)));
            let query = format!("SELECT {columns} FROM {} WHERE {}", names.join(", "), conditions.join(" AND "));
            assert_eq!(tables.rows(&query), tables.rows(&hinted(&query)), "{query}");
        }
    });
}

#[test]
fn ties_and_guarded_divisions_do_not_depend_on_the_order() {
    let tables = Tables::retail(true, false);
    let from = format!("FROM customers, shops, sales WHERE {TRIANGLE}");
    for query in [
        format!("SELECT customers.b, shops.b AS c, sales.id {from} ORDER BY sales.id < 0 LIMIT 5"),
        format!("SELECT sales.id {from} AND shops.id <> customers.id AND 100 / (sales.b - customers.id) > 0"),
    ] {
        assert_ne!(tables.joins(&query), tables.joins(&hinted(&query)), "{query}");
        assert_eq!(tables.rows(&query), tables.rows(&hinted(&query)), "{query}");
    }
}

#[test]
fn filters_and_semi_joins_go_first_and_ties_keep_the_text() {
    let tables = Tables::new(true, true, &[("f", 0), ("c", 0), ("d", 0), ("e", 0)]);
    for (rest, first) in [
        ("", "d f"),
        ("WHERE c.a = 1", "c f"),
        ("WHERE c.a = 1 AND f.id > d.a OR c.a = 2 AND f.id < d.a", "c f"),
        ("WHERE f.id IN (SELECT a FROM e)", "e f"),
    ] {
        let query = format!("SELECT f.id, c.b FROM f JOIN d ON f.a = d.id JOIN c ON f.b = c.id {rest}");
        assert_eq!(tables.joins(&query)[0], first, "{query}");
    }
    let chain = tables.plan("SELECT f.a, c.b FROM f JOIN d ON f.id = d.id JOIN c ON f.id = c.id WHERE c.a = 1");
    assert!(chain.explain_text().contains("joins 3 inputs at once"));
}

#[test]
fn the_hint_keeps_a_many_to_many_join_and_explain_marks_it() {
    let mut tables = Tables::retail(true, false);
    let query = format!("SELECT sales.id FROM customers, shops, sales WHERE {TRIANGLE}");
    tables.declarations += &format!("CREATE VIEW v AS {};", hinted(&query));
    for (query, marks) in [(query.as_str(), 0), (&hinted(&query), 1), ("SELECT * FROM v", 1)] {
        let plan = tables.plan(query);
        assert_eq!(plan.explain_text().matches("many-to-many").count(), marks, "{query}");
        assert_eq!(plan.explain_json().to_string().matches("many_to_many").count(), marks, "{query}");
    }
}

#[test]
fn joins_whose_results_could_change_keep_their_order() {
    let inner = format!("SELECT sales.id, shops.b FROM customers, shops, sales WHERE {TRIANGLE}");
    let explicit = |first: &str| format!("SELECT sales.id FROM customers {first} JOIN sales ON sales.a = customers.id");
    for (setting, query) in [
        ("SET 'table.exec.state.ttl' = '1h';", inner.clone()),
        // arrival breaks the ties
        ("SET 'dialect' = 'flink';", format!("{inner} ORDER BY b LIMIT 3")),
        ("", explicit("LEFT JOIN shops ON customers.a = shops.a")),
        ("", explicit("JOIN shops ON 100 / customers.a = shops.a")),
    ] {
        let mut tables = Tables::retail(true, true);
        tables.declarations.insert_str(0, setting);
        assert_eq!(tables.joins(&query)[0], "customers shops", "{setting} {query}");
    }
}

#[test]
fn a_stream_that_meets_bounded_tables_is_not_stored() {
    let mut tables = Tables::retail(false, false);
    tables.declarations +=
        "SET 'unbounded_state' = 'true'; CREATE TABLE s (a INT, b INT) WITH ('connector' = 'datagen');";
    let plan = tables.plan(
        "SELECT s.a FROM s JOIN sales ON s.a = sales.id JOIN shops ON sales.b = shops.id
         JOIN customers ON s.b = customers.id WHERE shops.a = 1 AND customers.a = 1",
    );
    assert_eq!(joins_of(&plan)[0], "customers s");
    assert!(!plan.steps.iter().any(|step| matches!(step.action, Action::CollectionInput(_))));
}

#[test]
fn the_filter_among_thirty_tables_goes_first() {
    let tables = Tables::new(true, true, &[("d", 0), ("e", 0), ("f", 0)]);
    let joins: String = (1..29).map(|n| format!("JOIN d d{n} ON d{}.a = d{n}.id ", n - 1)).collect();
    let query = format!("SELECT d28.b FROM f d0 {joins} JOIN e ON d0.b = e.id WHERE e.a = 1");
    assert_eq!(tables.joins(&query)[0], "e f");
}

#[test]
fn a_pipeline_keeps_its_order_when_sizes_and_filters_change() {
    let mut tables = Tables::new(true, true, &[("a", 1100), ("b", 100), ("c", 40)]);
    let query = "SELECT a.id FROM a JOIN b ON a.a = b.id JOIN c ON b.a = c.id";
    let edited = "SELECT x.id, x.b FROM a x, b, c WHERE x.a = b.id AND b.a = c.id AND x.id = 1";
    assert_eq!([query, edited].map(|query| tables.joins(query).remove(0)), ["b c", "a b"]);
    let stateless = tables.text(query);
    tables.keep_checkpoints();
    let run = Run::start(&tables.text(query), 1, None);
    run.wait_until("all rows", || run.output().len() == 1100);
    run.stop();

    tables.grow("a", 1101);
    tables.grow("b", 3000);
    assert_eq!(joins_of(&plan(&stateless, &connectors(&MemorySink::new())))[0], "a b");
    assert_eq!([query, edited].map(|query| tables.joins(query).remove(0)), ["b c", "b c"]);
    let run = Run::start(&tables.text(query), 2, None);
    run.wait_for_output(&["1100"]);
    run.stop();
}

#[test]
fn a_query_of_an_earlier_release_keeps_the_order_of_its_text() {
    let mut tables = Tables::retail(true, false);
    tables.keep_checkpoints();
    let query = format!("SELECT sales.id FROM customers, shops, sales WHERE {TRIANGLE}");
    let choices = Choices { rules: Rules::OF_0_3, ..Choices::default() };
    let text = Text { name: "p.sql", sql: &tables.text(&query) };
    let mut released = highwater_sql::plan_with(text, &[], &choices, &connectors(&MemorySink::new())).unwrap();
    released.choices.join_orders.clear();
    let environment = Environment::new(Arc::new(SystemClock::default()));
    start_with(released, Workers::Threads(1), environment).unwrap().wait().1.unwrap();

    let joins = tables.joins(&format!("{query}; CREATE MATERIALIZED VIEW added AS {query} AND shops.b = 1"));
    assert_eq!([&joins[0], &joins[2]], ["customers shops", "sales shops"]);
}
