//! The changes that a keyed table or an upsert topic gets when its query over a database is edited. The oracle is the server's answer.

use super::changes::database;
use super::together::{define, table};
use crate::support::kafka::{create_topic, kcat};
use crate::support::postgres::{sql, unique};
use crate::support::sources::{Program, folder_with};
use highwater_broker::{Broker, Config};
use std::collections::{BTreeMap, BTreeSet};

const TABLES: &str = "
CREATE TABLE orders (id int PRIMARY KEY, shop int NOT NULL, fee int NOT NULL, tax int);
INSERT INTO orders SELECT n, n % 7, n, 1 + n % 5 FROM generate_series(1, 40) n;
CREATE TABLE shops (id int PRIMARY KEY, size int);
INSERT INTO shops SELECT n, 10 * n FROM generate_series(1, 5) n;
CREATE TABLE results (id int PRIMARY KEY, x bigint NOT NULL);
CREATE TABLE audit (change text, id int, x bigint);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
  'BEGIN INSERT INTO audit VALUES (TG_OP, coalesce(NEW.id, OLD.id), NEW.x); RETURN NULL; END';
CREATE TRIGGER note AFTER INSERT OR UPDATE OR DELETE ON results FOR EACH ROW EXECUTE FUNCTION note();";

/// Each query but the first needs a snapshot, for a further column or table. The divisions fail for a row that lacks their column.
const QUERIES: [&str; 4] = [
    "SELECT id, shop FROM orders WHERE id > 3",
    "SELECT o.id, s.size FROM orders o JOIN shops s ON s.id = o.shop WHERE o.id > 1",
    "SELECT o.id, s.size / coalesce(o.tax, 0) FROM orders o JOIN shops s ON s.id = o.shop WHERE o.id > 2",
    "SELECT s.size / 5, sum(1000 / o.fee) FROM orders o JOIN shops s ON s.id = o.shop GROUP BY 1",
];

fn sources(url: &str) -> String {
    let declare = |name| {
        format!(
            "CREATE TABLE {name} WITH ('connector' = 'postgres', 'url' = '{url}?sslmode=disable', 'table-name' = '{name}');"
        )
    };
    format!("SET 'unbounded_state' = 'true'; {}", ["orders", "shops"].map(declare).concat())
}

fn check_table(delivery: &str, settings: &str) {
    let url = &database(&unique("corrections"), TABLES);
    let folder = folder_with("");
    // no query gives this key, although the source has it
    sql(url, "INSERT INTO results VALUES (1, -1)");
    let sink = table(url, "results", &format!(", 'delivery' = '{delivery}'"));
    for (number, query) in QUERIES.into_iter().enumerate() {
        define(folder.path(), &format!("{settings} {} {sink} INSERT INTO results {query};", sources(url)));
        sql(url, &format!("TRUNCATE audit; DELETE FROM orders WHERE id = 30 + {number}"));
        let workers = format!("--workers {}", 1 + number % 2);
        if number == 2 {
            Program::run(folder.path(), &workers, Some("commit.manifest@1:kill")).dies();
        }
        let expected = sql(url, &format!("({query}) UNION ALL VALUES (1, -1) ORDER BY 1"));
        let mut run = Program::run(folder.path(), &workers, None);
        // the killed run may have written all rows, and a process that has only just started does not handle the stop
        run.until(|run| number == 0 || run.log().contains("resuming from a checkpoint"));
        run.until(|_| sql(url, "TABLE results ORDER BY 1") == expected);
        run.stop();
        // the order that was just deleted may be written once more, before its deletion is read from the log
        let transient = format!(
            "SELECT * FROM audit a LEFT JOIN results r USING (id) WHERE a.x IS DISTINCT FROM r.x AND id <> 30 + {number}"
        );
        assert_eq!(sql(url, &transient), "", "{query}");
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_gets_only_final_rows_and_keeps_those_of_other_writers() {
    check_table("exactly-once", "");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_that_is_written_at_least_once_gets_only_final_rows_from_spilled_state() {
    check_table("at-least-once", "SET 'state_memory' = '0 B';");
}

#[test]
#[ignore = "needs PostgreSQL and kcat"]
fn an_upsert_topic_gets_tombstones_only_for_the_keys_that_it_loses() {
    let url = &database("corrected_topic", TABLES);
    let folder = folder_with("");
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    let bootstrap = &broker.address();
    let topic = &create_topic(bootstrap, "results", 1);
    let sink = format!(
        "CREATE TABLE results (id INT, x BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'upsert-kafka',
           'properties.bootstrap.servers' = '{bootstrap}', 'topic' = '{topic}', 'key.format' = 'csv', 'value.format' = 'csv');"
    );
    let mut old = BTreeMap::new();
    let mut seen = 0;
    for query in [QUERIES[0], "SELECT id, shop FROM orders WHERE id < 30", QUERIES[3]] {
        let record = |row: &str| (row.split('|').next().unwrap().to_owned(), row.replace('|', ","));
        let new: BTreeMap<String, String> = sql(url, query).lines().map(record).collect();
        let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        let mut expected =
            Vec::from_iter(keys.iter().map(|key| format!("{key}={}", new.get(*key).map_or("", |row| row))));
        expected.sort();

        define(folder.path(), &format!("{} {sink} INSERT INTO results {query};", sources(url)));
        let read = || Vec::from_iter(kcat(bootstrap, topic, "%k=%s\n").lines().skip(seen).map(str::to_owned));
        let mut run = Program::run(folder.path(), "--workers 2", None);
        run.until(|_| read().len() >= expected.len());
        run.stop();
        let mut records = read();
        records.sort();
        assert_eq!(records, expected, "{query}");
        seen += records.len();
        old = new;
    }
}

#[test]
#[ignore = "needs PostgreSQL and kcat"]
fn correcting_a_debezium_topic_by_key_warns_about_its_readers() {
    let url = &database("corrected_changelog", TABLES);
    let folder = folder_with("");
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    let bootstrap = &broker.address();
    let topic = &create_topic(bootstrap, "results", 1);
    let sink = format!(
        "CREATE TABLE results (id INT, x BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'kafka',
           'properties.bootstrap.servers' = '{bootstrap}', 'topic' = '{topic}', 'format' = 'debezium-json');"
    );
    for (limit, operation, is_corrected) in [(30, "c", false), (10, "d", true)] {
        let query = format!("SELECT id, shop FROM orders WHERE id < {limit}");
        define(folder.path(), &format!("{} {sink} INSERT INTO results {query};", sources(url)));
        let mut run = Program::run(folder.path(), "", None);
        run.until(|_| kcat(bootstrap, topic, "%s\n").contains(&format!(r#""op":"{operation}""#)));
        assert_eq!(run.log().contains("its readers must declare the PRIMARY KEY"), is_corrected);
        run.stop();
    }
}
