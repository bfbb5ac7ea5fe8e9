//! Versions whose rows a database refuses: on probation, after it, and without a way back.

use super::advice::Advice;
use super::{Machine, broker_with, topic, wait_for};
use crate::faults::job::{PARTITIONS, committed};
use crate::support::kafka::produce_texts;
use crate::support::postgres::{Server, sql, unique};
use highwater_broker::Broker;
use serde_json::Value;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

const RIGHT: &str = "1";

/// A pipeline on two workers that enters each order into a ledger, which refuses negative amounts, and copies it to a topic.
struct Shop {
    machine: Machine,
    broker: Broker,
    database: Server,
}

impl Shop {
    fn open() -> Shop {
        let broker = broker_with(&[("orders", PARTITIONS), ("copy", PARTITIONS)]);
        let shop = Shop { machine: Machine::new(&[]), broker, database: Server::start() };
        shop.database.sql("CREATE TABLE ledger (id int8, cents int8 CHECK (cents > 0))");
        shop.order(0..4);
        shop.machine.submit("shop", &shop.definition(RIGHT), &["--workers", "2", "--wait"]);
        shop.expect_each_once(4);
        shop
    }

    fn definition(&self, cents: &str) -> String {
        let [orders, copy] = ["orders", "copy"].map(|name| topic(&self.broker.address(), name));
        format!(
            "SET 'checkpoint_interval' = '200 ms';
             CREATE TABLE orders (id BIGINT) WITH ({orders});
             CREATE TABLE copy (id BIGINT) WITH ({copy});
             CREATE TABLE ledger (id BIGINT, cents BIGINT) WITH ({});
             INSERT INTO copy SELECT id FROM orders;
             INSERT INTO ledger SELECT id, {cents} FROM orders;",
            table(&self.database.database("postgres"), "ledger")
        )
    }

    fn order(&self, ids: Range<i32>) {
        let texts = |partition| {
            Vec::from_iter(ids.clone().filter(|id| id % PARTITIONS == partition).map(|id| format!("{{\"id\":{id}}}")))
        };
        for partition in 0..PARTITIONS {
            let texts = texts(partition);
            produce_texts(
                &self.broker.address(),
                "orders",
                partition,
                &Vec::from_iter(texts.iter().map(String::as_str)),
            );
        }
    }

    fn ledger(&self, condition: &str) -> Vec<u64> {
        let ids = self.database.sql(&format!("SELECT id FROM ledger WHERE {condition} ORDER BY id"));
        ids.lines().map(|id| id.parse().unwrap()).collect()
    }

    fn expect_each_once(&self, orders: u64) {
        let copied = || {
            let records = committed(&self.broker.address(), "copy").into_iter();
            let mut ids =
                Vec::from_iter(records.map(|(_, value)| value.parse::<Value>().unwrap()["id"].as_u64().unwrap()));
            ids.sort_unstable();
            ids
        };
        let all = Vec::from_iter(0..orders);
        let has_all = |ids: Vec<u64>| all.iter().all(|id| ids.contains(id));
        wait_for("orders", || (has_all(self.ledger("true")) && has_all(copied())).then_some(()));
        assert_eq!([self.ledger("true"), copied()], [all.clone(), all]);
    }
}

fn table(url: &str, name: &str) -> String {
    format!("'connector' = 'postgres', 'url' = '{url}?sslmode=disable', 'table-name' = '{name}'")
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_version_whose_first_rows_are_refused_is_rolled_back_and_fails_the_deployment() {
    let shop = Shop::open();
    shop.machine.submit("shop", &shop.definition("-1"), &["--wait"]);
    shop.order(4..12);
    shop.expect_each_once(12);
    assert_eq!(shop.machine.wait_for_status("shop", "running")["version"], 1);

    // Orders keep coming, so the next version has rows by its first checkpoint.
    std::fs::write(shop.machine.path("shop.sql"), shop.definition("-2")).unwrap();
    let is_deploying = AtomicBool::new(true);
    let (orders, (code, _, said)) = std::thread::scope(|scope| {
        let address = shop.broker.address();
        let is_deploying = &is_deploying;
        let trade = scope.spawn(move || {
            let ids = (12..).take_while(|_| is_deploying.load(Ordering::Relaxed));
            ids.inspect(|id| produce_texts(&address, "orders", id % PARTITIONS, &[&format!("{{\"id\":{id}}}")])).last()
        });
        let outcome = shop.machine.run(&["submit", "shop.sql", "--wait"]);
        is_deploying.store(false, Ordering::Relaxed);
        (trade.join().unwrap().unwrap() + 1, outcome)
    });
    assert!(code == 3 && said.contains("was rolled back") && !said.contains("--skip-refused"), "{code}: {said}");
    shop.expect_each_once(orders as u64);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn an_outage_causes_no_rollback_and_a_refusal_after_the_probation_is_undone_by_the_advised_command() {
    let mut shop = Shop::open();
    shop.machine.submit("shop", &shop.definition("CASE WHEN id = 13 THEN -2 ELSE 2 END"), &["--wait"]);
    shop.database.stop();
    shop.order(4..9);
    wait_for("rows that wait", || (shop.machine.live("shop")["awaits_first_rows"] == true).then_some(()));
    shop.database.restart();
    shop.expect_each_once(9);
    let proof = || shop.machine.live("shop")["awaits_first_rows"] == false;
    wait_for("end of the probation", || proof().then_some(()));
    shop.order(9..10);
    shop.expect_each_once(10);

    // One shard is refused, while the other may publish its part of the same checkpoint.
    shop.order(10..20);
    let failed = shop.machine.wait_for_status("shop", "failed");
    assert_eq!(failed["version"], 2);
    shop.order(20..24);
    let written = shop.ledger("cents = 2");
    let command = Advice::of_problem(&failed["error"]).command("rollback") + " --wait";
    let (code, _, said) = shop.machine.run(&Vec::from_iter(command.split(' ')));
    let said = Vec::from_iter(said.split_whitespace()).join(" ");
    assert!(code == 0 && said.contains("kept table \"copy\""), "{said}");
    assert!(
        said.contains(&format!("keeps {} rows that the newer version has written from 20", written.len())),
        "{said}"
    );
    shop.expect_each_once(24);
    assert_eq!(shop.ledger("cents = 2"), written);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_correction_that_inherits_refused_records_is_told_to_go_back_before_their_version() {
    let shop = Shop::open();
    shop.machine.submit("shop", &shop.definition("CASE WHEN id = 9 THEN -2 ELSE 2 END"), &["--wait"]);
    shop.order(4..8);
    shop.expect_each_once(8);
    wait_for("end of the probation", || (shop.machine.live("shop")["awaits_first_rows"] == false).then_some(()));
    shop.order(8..9);
    shop.expect_each_once(9);
    shop.order(9..12);
    assert_eq!(shop.machine.wait_for_status("shop", "failed")["version"], 2);

    std::fs::write(shop.machine.path("shop.sql"), shop.definition("2")).unwrap();
    assert_eq!(shop.machine.run(&["submit", "shop.sql", "--wait"]).0, 3);
    let failed = shop.machine.wait_for_status("shop", "failed");
    let command = Advice::of_problem(&failed["error"]).command("rollback") + " --wait";
    let (code, _, said) = shop.machine.run(&Vec::from_iter(command.split(' ')));
    assert_eq!(code, 0, "{failed}: {said}");
    assert_eq!(shop.machine.wait_for_status("shop", "running")["version"], 1);
    shop.expect_each_once(12);
    shop.machine.submit("shop", &shop.definition("2"), &["--wait"]);
    shop.order(12..14);
    shop.expect_each_once(14);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_version_that_cannot_be_undone_exactly_fails_and_its_rollback_names_the_output_that_stays_wrong() {
    let name = unique("inserts");
    Server::shared().sql(&format!("CREATE DATABASE {name}"));
    let url = Server::shared().database(&name);
    sql(
        &url,
        "CREATE TABLE orders (cents int8); CREATE TABLE ledger (k int8 PRIMARY KEY, cents int8 CHECK (cents > 0))",
    );
    let definition = |cents: &str| {
        format!(
            "SET 'checkpoint_interval' = '200 ms'; SET 'unbounded_state' = 'true';
             CREATE TABLE orders (cents BIGINT) WITH ({}, 'scan.changes' = 'inserts');
             CREATE TABLE ledger (k BIGINT, cents BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ({});
             INSERT INTO ledger SELECT 1, sum({cents}) FROM orders;",
            table(&url, "orders"),
            table(&url, "ledger")
        )
    };
    let machine = Machine::new(&[]);
    sql(&url, "INSERT INTO orders VALUES (5)");
    machine.submit("shop", &definition("cents"), &["--wait"]);
    machine.submit("shop", &definition("cents - 100"), &["--wait", "--from-now"]);
    sql(&url, "INSERT INTO orders VALUES (7)");
    assert_eq!(machine.wait_for_status("shop", "failed")["version"], 2);

    let (_, out, said) = machine.run(&["rollback", "shop", "--dry-run"]);
    assert!(out.contains("outdated table \"ledger\""), "{out}\n{said}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_rollback_deletes_the_keys_that_a_bad_version_has_written_during_a_handover() {
    let shop = Shop::open();
    shop.database.sql("CREATE TABLE even (id int8 PRIMARY KEY)");
    let definition = |condition: &str| {
        let even = table(&shop.database.database("postgres"), "even");
        let sink = format!("CREATE TABLE even (id BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ({even})");
        format!("{} {sink}; INSERT INTO even SELECT id FROM orders WHERE {condition};", shop.definition(RIGHT))
    };
    shop.machine.submit("shop", &definition("id % 2 = 0"), &["--wait"]);
    shop.machine.submit("shop", &definition("id >= 0"), &["--wait"]);

    let is_rescaling = AtomicBool::new(true);
    let orders = std::thread::scope(|scope| {
        let address = shop.broker.address();
        let is_rescaling = &is_rescaling;
        let trade = scope.spawn(move || {
            let ids = (4..).take_while(|_| is_rescaling.load(Ordering::Relaxed));
            ids.inspect(|id| produce_texts(&address, "orders", id % PARTITIONS, &[&format!("{{\"id\":{id}}}")])).last()
        });
        shop.machine.submit("shop", &definition("id >= 0"), &["--workers", "1", "--wait"]);
        is_rescaling.store(false, Ordering::Relaxed);
        trade.join().unwrap().unwrap() as u64 + 1
    });
    shop.expect_each_once(orders);

    shop.machine.ask(&["rollback", "shop", "--wait"]);
    let expected = format!("{}|0", orders.div_ceil(2));
    let counts = || shop.database.sql("SELECT count(*) || '|' || count(*) FILTER (WHERE id % 2 = 1) FROM even");
    wait_for("only even orders", || (counts() == expected).then_some(()));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_version_that_has_read_the_wrong_database_table_leaves_no_trace() {
    let database = Server::start();
    database.sql(
        "CREATE TABLE stock (id int8 PRIMARY KEY, n int8); INSERT INTO stock VALUES (1, 10), (2, 20);
         CREATE TABLE old_stock (LIKE stock INCLUDING ALL); INSERT INTO old_stock VALUES (2, 99), (3, 99);
         CREATE TABLE doubled (LIKE stock INCLUDING ALL)",
    );
    let definition = |read: &str| {
        let [read, doubled] = [read, "doubled"].map(|name| table(&database.database("postgres"), name));
        let columns = "(id BIGINT, n BIGINT, PRIMARY KEY (id) NOT ENFORCED)";
        format!(
            "SET 'checkpoint_interval' = '200 ms';
             CREATE TABLE stock {columns} WITH ({read});
             CREATE TABLE doubled {columns} WITH ({doubled});
             INSERT INTO doubled SELECT id, 2 * n FROM stock;
             CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM stock;"
        )
    };
    let expect = |rows: &str| {
        wait_for(rows, || (database.sql("TABLE doubled ORDER BY id").replace('\n', " ") == rows).then_some(()))
    };
    let machine = Machine::new(&[]);
    machine.submit("shop", &definition("stock"), &["--wait"]);

    for (n, from_savepoint) in [(10, false), (11, true)] {
        expect(&format!("1|{} 2|40", 2 * n));
        machine.submit("shop", &definition("old_stock"), &["--wait", "--from-now"]);
        expect(&format!("1|{} 2|198 3|198", 2 * n));
        database.sql("UPDATE stock SET n = n + 1 WHERE id = 1");

        let listed: Value = machine.ask(&["state", "ls", "shop", "--format", "json"]).parse().unwrap();
        let savepoints = listed["savepoints"].as_array().unwrap().iter().map(|saved| saved["name"].as_str().unwrap());
        let last = savepoints.max_by_key(|name| (name.len(), *name)).unwrap();
        let flags = if from_savepoint { vec!["--from-savepoint", last] } else { Vec::new() };
        let (code, _, said) = machine.run(&[&["rollback", "shop", "--wait"][..], &flags].concat());
        assert!(code == 0 && !said.contains("outdated") && !said.contains("warning"), "{said}");
        expect(&format!("1|{} 2|40", 2 * n + 2));
        let total = || machine.ask(&["show", "rows", "shop", "SELECT n FROM total"]);
        wait_for("the right total", || total().contains(&(n + 21).to_string()).then_some(()));
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_version_whose_rows_are_refused_only_after_a_long_outage_is_rolled_back() {
    let mut shop = Shop::open();
    shop.machine.submit("shop", &shop.definition("-1"), &["--wait"]);
    shop.database.stop();
    // Each order makes a checkpoint, until those from before the outage have expired.
    for id in 4..20 {
        let before = shop.machine.get("pipelines/shop")["checkpoint"].clone();
        shop.order(id..id + 1);
        wait_for("checkpoint", || (shop.machine.get("pipelines/shop")["checkpoint"] != before).then_some(()));
    }
    shop.database.restart();
    shop.expect_each_once(20);
    assert_eq!(shop.machine.wait_for_status("shop", "running")["version"], 1);
}
