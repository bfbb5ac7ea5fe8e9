//! Series of edits and reverts without flags, over a topic and a database table that go on changing. PostgreSQL computes what a fresh run
//! would give.

use super::{Machine, PATIENCE, topic, wait_for};
use crate::support::kafka::{Kafka, create_topic, delete_records, produce_texts};
use crate::support::pipeline::for_seeds;
use crate::support::postgres::{Server, sql, unique};
use crate::support::waiting::back_off;
use nix::sys::signal::{Signal, kill};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use serde_json::Value;
use std::fs;
use std::time::Instant;

const TABLES: &str = "
    CREATE TABLE customers (id int8 PRIMARY KEY, region int8 NOT NULL, age int8 NOT NULL);
    INSERT INTO customers SELECT id, id % 3, id % 4 FROM generate_series(0, 7) id;
    CREATE TABLE sent (is_extra bool, id int8, customer int8, cents int8);
    CREATE TABLE log (id int8, cents int8);
    CREATE FUNCTION dawdle() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.3); RETURN NULL; END';
    CREATE TRIGGER slow AFTER INSERT ON log EXECUTE FUNCTION dawdle()";

/// The parts of a definition that are edited.
#[derive(Clone, Debug, Default, PartialEq)]
struct Version {
    least: i64,
    factor: i64,
    groups: i64,
    window: i64,
    has_count: bool,
    has_other_alias: bool,
    has_second_view: bool,
    has_extra_source: bool,
    groups_by_age: bool,
    lacks_sink: bool,
    source_name: u32,
    sink_name: u32,
    sink_target: u32,
}

type Edit = (&'static str, fn(&mut Version));

const EDITS: [Edit; 14] = [
    ("a filter", |version| version.least += 2),
    ("an expression", |version| version.factor += 1),
    ("the keys", |version| version.groups += 1),
    ("the windows", |version| version.window += 5),
    ("an aggregate", |version| version.has_count ^= true),
    ("the name of a column", |version| version.has_other_alias ^= true),
    ("a view", |version| version.has_second_view ^= true),
    ("a source", |version| version.has_extra_source ^= true),
    ("a further column of a table", |version| version.groups_by_age ^= true),
    ("the name of a source", |version| version.source_name += 1),
    ("the name of a sink", |version| version.sink_name += 1),
    ("the target of a sink", |version| version.sink_target += 1),
    ("the name and the target of a sink", |version| (version.sink_name, version.sink_target) = (99, 99)),
    ("a sink", |version| version.lacks_sink ^= true),
];

impl Version {
    fn totals(&self) -> String {
        let alias = if self.has_other_alias { "paid" } else { "spent" };
        let count = if self.has_count { ", count(*) AS n" } else { "" };
        let Version { groups, least, .. } = self;
        format!(
            "SELECT customer % {groups} AS k, sum(cents) AS {alias}{count} FROM input WHERE cents >= {least} GROUP BY 1"
        )
    }

    fn joined(&self) -> String {
        let column = if self.groups_by_age { "age" } else { "region" };
        let Version { factor, least, .. } = self;
        format!(
            "SELECT c.{column} AS k, sum(cents * {factor}) AS v FROM input JOIN customers c ON c.id = customer
             WHERE cents >= {least} GROUP BY 1"
        )
    }
}

const LARGEST: &str = "SELECT customer AS k, max(cents) AS v FROM input GROUP BY 1";

struct Shop {
    machine: Machine,
    url: String,
    bootstrap: &'static str,
    topics: [String; 2],
    /// The number of orders so far. Each has its number as its id and as its time in seconds.
    orders: i64,
}

impl Shop {
    fn new() -> Shop {
        let name = unique("edits");
        Server::shared().sql(&format!("CREATE DATABASE {name}"));
        let url = Server::shared().database(&name);
        sql(&url, TABLES);
        let bootstrap = Kafka::start().bootstrap();
        let topics = ["orders", "extra"].map(|name| create_topic(bootstrap, name, 1));
        Shop { machine: Machine::new(&[]), url, bootstrap, topics, orders: 0 }
    }

    fn definition(&self, version: &Version) -> String {
        let Version { factor, window, least, source_name, sink_name, sink_target, .. } = version;
        let source = |name: &str, number: usize| {
            format!(
                "CREATE TABLE {name} (id BIGINT, customer BIGINT, cents BIGINT, ts AS to_timestamp_seconds(id), WATERMARK FOR ts AS ts)
                 WITH ({});",
                topic(self.bootstrap, &self.topics[number])
            )
        };
        let table =
            |target: &str| format!("'connector' = 'postgres', 'url' = '{}', 'table-name' = '{target}'", self.url);
        let keyed = |name: &str, target: &str, query: &str| {
            format!(
                "CREATE TABLE {name} (k BIGINT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ({}, 'sink.auto-create' = 'true');
                 INSERT INTO {name} {query};",
                table(target)
            )
        };

        let orders = format!("orders_{source_name}");
        let mut text =
            format!("SET 'checkpoint_interval' = '100 ms'; SET 'unbounded_state' = 'true'; {}", source(&orders, 0));
        let mut input = format!("SELECT customer, cents FROM {orders}");
        if version.has_extra_source {
            text += &source("extra", 1);
            input += " UNION ALL SELECT customer, cents FROM extra";
        }
        text += &format!(
            "CREATE TABLE customers WITH ({}); CREATE TABLE log WITH ({}); CREATE VIEW input AS {input};
             CREATE MATERIALIZED VIEW people AS SELECT count(*) AS n FROM customers;
             CREATE MATERIALIZED VIEW totals AS {}; INSERT INTO log SELECT id, cents * {factor} FROM {orders};",
            table("customers"),
            table("log"),
            version.totals()
        );
        let windows = format!(
            "SELECT min(id), sum(cents) FROM tumble({orders}, ts, INTERVAL '{window}' SECOND) WHERE cents >= {least} GROUP BY window_start"
        );
        text += &keyed("windows", "windows", &windows);
        if !version.lacks_sink {
            text += &keyed(&format!("joined_{sink_name}"), &format!("joined_{sink_target}"), &version.joined());
        }
        if version.has_second_view {
            text += &format!("CREATE MATERIALIZED VIEW largest AS {LARGEST};");
        }
        text
    }

    /// Returns the error if the server refuses `definition`.
    fn submit(&self, definition: &str) -> Result<(), String> {
        fs::write(self.machine.path("shop.sql"), definition).unwrap();
        let (code, _, error) = self.machine.run(&["submit", "shop.sql", "--wait"]);
        if code == 0 { Ok(()) } else { Err(error) }
    }

    /// Sends some orders to both topics, and changes some customers. Returns the id of the first order.
    fn go_on(&mut self, rng: &mut StdRng) -> i64 {
        let first = self.orders;
        self.orders += rng.random_range(4..12);
        for (number, topic) in self.topics.iter().enumerate() {
            let orders =
                Vec::from_iter((first..self.orders).map(|id| (id, rng.random_range(0..8), rng.random_range(1..12))));
            let rows =
                orders.iter().map(|(id, customer, cents)| format!("({}, {id}, {customer}, {cents})", number == 1));
            sql(&self.url, &format!("INSERT INTO sent VALUES {}", Vec::from_iter(rows).join(", ")));
            let records = orders
                .iter()
                .map(|(id, customer, cents)| format!(r#"{{"id":{id},"customer":{customer},"cents":{cents}}}"#));
            let records = Vec::from_iter(records);
            produce_texts(self.bootstrap, topic, 0, &Vec::from_iter(records.iter().map(String::as_str)));
        }
        let [gone, id, region, age] = [8, 8, 4, 5].map(|end| rng.random_range(0..end));
        let changes = format!(
            "DELETE FROM customers WHERE id IN ({gone}, {id}); INSERT INTO customers VALUES ({id}, {region}, {age})"
        );
        sql(&self.url, &changes);
        first
    }

    fn rows_of_view(&self, name: &str) -> String {
        let query = format!("SELECT * FROM {name} ORDER BY 1");
        let (_, answer, error) = self.machine.run(&["show", "rows", "shop", &query, "--format", "json"]);
        let Ok(answer) = serde_json::from_str::<Value>(&answer) else { return error };
        let line = |row: &Value| Vec::from_iter(row.as_array().unwrap().iter().map(Value::to_string)).join("|");
        Vec::from_iter(answer["rows"].as_array().into_iter().flatten().map(line)).join("\n")
    }

    /// Waits until all outputs are right for `version`, which has had the orders from id `since` on.
    fn expect(&self, version: &Version, since: i64, history: &[String]) {
        let Version { window, least, factor, sink_target, has_extra_source, .. } = version;
        let fresh = |query: &str| {
            sql(
                &self.url,
                &format!(
                    "WITH input AS (SELECT * FROM sent WHERE {has_extra_source} OR NOT is_extra) {query} ORDER BY 1"
                ),
            )
        };
        let expect = |name: &str, expected: String, look: &dyn Fn() -> String| {
            let start = Instant::now();
            while let Some(found) = Some(look()).filter(|found| *found != expected) {
                let has_time = start.elapsed() < PATIENCE / 2;
                assert!(
                    has_time,
                    "{name} has\n{found}\nand not\n{expected}\nafter {history:#?}\n{}",
                    self.machine.ask(&["logs", "shop"])
                );
                back_off(start);
            }
        };
        let table = |name: &str| sql(&self.url, &format!("TABLE {name} ORDER BY 1"));

        expect("totals", fresh(&version.totals()), &|| self.rows_of_view("totals"));
        if version.has_second_view {
            expect("largest", fresh(LARGEST), &|| self.rows_of_view("largest"));
        }
        if !version.lacks_sink {
            expect("joined", fresh(&version.joined()), &|| table(&format!("joined_{sink_target}")));
        }
        let closed = (self.orders - 1) / window * window;
        let windows = format!(
            "SELECT min(id), sum(cents) FROM sent WHERE NOT is_extra AND cents >= {least} AND id < {closed} GROUP BY id / {window}"
        );
        expect("windows", fresh(&windows), &|| table("windows"));
        let logged =
            |cents: &str, from: &str| format!("SELECT id, CASE WHEN id >= {since} THEN {cents} END FROM {from}");
        let expected = fresh(&logged(&format!("cents * {factor}"), "sent WHERE NOT is_extra"));
        expect("log", expected, &|| fresh(&logged("cents", "log")));
    }
}

#[test]
#[ignore = "needs PostgreSQL and Kafka"]
fn after_each_edit_and_revert_the_results_are_those_of_a_fresh_run() {
    for_seeds(4, |rng| {
        let mut shop = Shop::new();
        let mut versions = vec![Version { factor: 1, groups: 3, window: 5, ..Version::default() }];
        let mut history = Vec::new();
        shop.go_on(rng);
        shop.submit(&shop.definition(&versions[0])).unwrap();
        shop.expect(&versions[0], 0, &history);

        let mut edits = Vec::from_iter(EDITS.map(Some).into_iter().chain([None; 4]));
        edits.shuffle(rng);
        let expiry = edits.len() - 4;
        for (round, edit) in edits.into_iter().enumerate() {
            if round == expiry {
                delete_records(shop.bootstrap, &shop.topics[0], shop.orders / 2);
                history.push("half of the orders expire".to_owned());
            }
            let present = versions.last().unwrap().clone();
            let mut next = versions[versions.len().saturating_sub(2)].clone();
            if let Some((_, change)) = edit {
                next = present.clone();
                change(&mut next);
            }
            history.push(format!("{}: {next:?}", edit.map_or("a revert", |(name, _)| name)));

            // A process that dies on probation would be blamed on its version.
            wait_for("the end of the probation", || {
                (shop.machine.live("shop")["awaits_first_rows"] == false).then_some(())
            });
            shop.go_on(rng);
            if rng.random_bool(0.3) {
                kill(shop.machine.process(), Signal::SIGKILL).unwrap();
                history.push("a kill".to_owned());
            }
            let number = shop.machine.describe("shop")["version"].clone();
            match shop.submit(&shop.definition(&next)) {
                Ok(()) if edit.is_some() => versions.push(next),
                Ok(()) => versions.truncate(versions.len().saturating_sub(1).max(1)),
                Err(error) => {
                    assert!(round >= expiry && error.contains("--from-now"), "{error}\nafter {history:#?}");
                    assert_eq!(shop.machine.describe("shop")["version"], number, "{error}");
                    history.push("it is refused".to_owned());
                }
            }
            let since = shop.go_on(rng);
            shop.expect(versions.last().unwrap(), since, &history);
        }

        let other_input = shop
            .definition(versions.last().unwrap())
            .replace(&shop.topics[0], &create_topic(shop.bootstrap, "other", 1));
        assert!(shop.submit(&other_input).unwrap_err().contains("--recompute"));
        let since = shop.go_on(rng);
        shop.expect(versions.last().unwrap(), since, &history);
    });
}
