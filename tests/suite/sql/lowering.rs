//! Counts how often a pipeline is lowered, and how often its connectors are asked (ADR 20).

use highwater::connector::extensions::Extensions;
use highwater::connector::{Changes, Connectors, Context, Shard, Sink, SinkInput, Source, Table};
use highwater::error::Result;
use highwater::plan::Plan;
use highwater_plan::Position;
use highwater_sql::{self as sql, Text};
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const TABLES: &str = "
    SET 'dialect' = 'flink';
    SET 'unbounded_state' = 'true';
    CREATE TABLE events (k BIGINT, v BIGINT, ts TIMESTAMP(3), pt AS PROCTIME(), WATERMARK FOR ts AS ts)
      WITH ('connector' = 'file', 'path' = 'events.json', 'format' = 'json');
    CREATE TABLE rates (k BIGINT, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts, PRIMARY KEY (k) NOT ENFORCED)
      WITH ('connector' = 'file', 'path' = 'rates.json', 'format' = 'json');
    CREATE TABLE accounts (k BIGINT, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts, PRIMARY KEY (k) NOT ENFORCED)
      WITH ('connector' = 'file', 'path' = 'accounts.json', 'format' = 'debezium-json');
    CREATE TABLE changes (k BIGINT, v BIGINT, pt AS PROCTIME())
      WITH ('connector' = 'file', 'path' = 'changes.json', 'format' = 'debezium-json');
    CREATE TABLE plain (k BIGINT, v BIGINT) WITH ('connector' = 'blackhole');
    CREATE TABLE keyed (k BIGINT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'blackhole');
    CREATE TABLE probe (n INT) WITH ('connector' = 'blackhole');
    INSERT INTO probe VALUES (1);";

struct CountingConnectors {
    builtin: Extensions,
    /// The table of each request for a source or a sink.
    asked: RefCell<Vec<String>>,
    probes: Arc<AtomicUsize>,
}

impl Connectors for CountingConnectors {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(&self.builtin)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        self.asked.borrow_mut().push(table.name.clone());
        Connectors::source(&self.builtin, table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        self.asked.borrow_mut().push(table.name.clone());
        if table.name == "probe" {
            return Ok(Arc::new(Probe(Arc::clone(&self.probes))));
        }
        Connectors::sink(&self.builtin, table, input)
    }
}

/// A sink that counts the calls of `single`. Each pass makes one, to choose the sink's route.
struct Probe(Arc<AtomicUsize>);

impl Sink for Probe {
    fn single(&self) -> bool {
        self.0.fetch_add(1, Ordering::Relaxed);
        false
    }

    fn open(&self, _: usize, _: usize, _: &Context) -> Result<Box<dyn Shard>> {
        unreachable!("the pipeline is only planned")
    }

    fn changes(&self) -> Changes {
        Changes::All
    }
}

/// The plan of `queries`, and the count of its probe. Fails if a connector is asked twice for a table.
fn plan(queries: &str) -> (Plan, usize) {
    let connectors =
        CountingConnectors { builtin: Extensions::new(), asked: RefCell::default(), probes: Arc::default() };
    let plan = sql::plan(Text { name: "test.sql", sql: &format!("{TABLES} {queries}") }, &[], &connectors).unwrap();
    let mut asked = connectors.asked.take();
    asked.sort();
    assert!(asked.windows(2).all(|pair| pair[0] != pair[1]), "{queries}: {asked:?}");
    (plan, connectors.probes.load(Ordering::Relaxed))
}

fn check(queries: &str, passes: usize, sources_with_positions: &[&str]) {
    let (_, probes_of_one_pass) = plan("");
    let (plan, probes) = plan(queries);
    let ordered = plan.sources().filter(|(_, source)| source.positions).map(|(_, source)| source.table.as_str());
    assert_eq!(ordered.collect::<Vec<_>>(), sources_with_positions, "{queries}");
    assert_eq!(1 + probes - probes_of_one_pass, passes, "{queries}");
}

#[test]
fn order_dependent_queries_are_lowered_once() {
    for (query, source) in [
        ("SELECT k, v FROM events QUALIFY row_number() OVER (PARTITION BY k ORDER BY v) = 1", "events"),
        ("SELECT k, sum(v) OVER (PARTITION BY k ORDER BY pt) FROM accounts_by_arrival", "accounts"),
        ("SELECT k, last_value(v) FROM events GROUP BY k", "events"),
        ("SELECT k, v FROM events WHERE k IN (SELECT k FROM accounts) LIMIT 3", "events"),
        ("SELECT e.k, r.v FROM events e JOIN rates FOR SYSTEM_TIME AS OF e.ts r ON e.k = r.k", "rates"),
        ("SELECT k, v FROM changes WHERE extract(HOUR FROM pt) > v", "changes"),
    ] {
        let view = "CREATE VIEW accounts_by_arrival AS SELECT k, v, PROCTIME() AS pt FROM accounts";
        check(&format!("{view}; INSERT INTO plain {query}"), 1, &[source]);
    }
}

#[test]
fn positions_pass_through_shared_views_in_one_pass() {
    let queries = "
        CREATE VIEW positive AS SELECT k, v FROM events WHERE v > 0;
        CREATE VIEW doubled AS SELECT * FROM positive UNION ALL SELECT v, k FROM positive;
        INSERT INTO plain SELECT * FROM doubled;
        INSERT INTO plain SELECT * FROM doubled ORDER BY v LIMIT 3";
    check(queries, 1, &["events"]);
}

#[test]
fn requirements_that_depend_on_keys_take_a_second_pass() {
    check("INSERT INTO keyed SELECT k, v FROM accounts", 1, &[]);
    check("INSERT INTO keyed SELECT v, k FROM accounts ON CONFLICT DO NOTHING", 2, &["accounts"]);
    check("INSERT INTO plain SELECT e.k, a.v FROM events e JOIN accounts a ON e.k = a.k LIMIT 3", 2, &["events"]);
}

/// These positions break no tie, but the state that releases have stored for such queries has them.
#[test]
fn positions_for_the_steps_of_an_earlier_pass_are_kept() {
    // the first pass updates the deduplicated rows, and the second does not
    let first_rows = "
        CREATE TABLE recent (k BIGINT, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
          WITH ('connector' = 'file', 'path' = 'recent.json', 'format' = 'json', 'state.ttl' = '1 h');
        CREATE VIEW firsts AS SELECT k, v, ts FROM recent QUALIFY row_number() OVER (PARTITION BY k ORDER BY ts) = 1;";
    let windows = "INSERT INTO keyed SELECT k, v FROM TUMBLE(TABLE firsts, DESCRIPTOR(ts), INTERVAL '1' MINUTE)";
    let (sorted, _) = plan(&format!("{first_rows} {windows}"));
    assert!(sorted.steps.iter().any(|step| step.name == "in order of arrival for keyed"));

    let sessions = "
        INSERT INTO plain SELECT a.v, last_value(s.n) FROM accounts a JOIN (
          SELECT k, count(*) AS n FROM SESSION(TABLE firsts PARTITION BY k, DESCRIPTOR(ts), INTERVAL '1' MINUTE)
          GROUP BY k, window_start, window_end) s ON a.k = s.k
        GROUP BY a.v";
    check(&format!("{first_rows} {sessions}"), 3, &["accounts", "recent"]);

    let lifted_filter = "
        CREATE VIEW positive AS SELECT * FROM accounts WHERE v > 0;
        INSERT INTO plain SELECT k, v FROM positive;
        INSERT INTO plain SELECT r.v, last_value(p.v)
          FROM positive p JOIN rates FOR SYSTEM_TIME AS OF p.ts r ON p.k = r.k GROUP BY r.v";
    let (plan, _) = plan(lifted_filter);
    let view = plan.steps.iter().find(|step| step.view.as_deref() == Some("positive")).unwrap();
    assert!(view.schema.index_of(Position::field().name()).is_ok(), "{}", plan.explain_text());
}
