//! Advice about input that is gone or has changed, and about the rows of sinks.

use super::super::{COPY, Machine, broker_with, topic, wait_for};
use super::{Advice, FOLLOWED, database, listing};
use crate::support::kafka::{create_topic_named, delete_topic, produce_texts};
use crate::support::postgres::{Server, sql};
use std::fs;
use std::process::Command;

fn send(broker: &str, topic: &str, n: u64) {
    produce_texts(broker, topic, 0, &[&format!("{{\"n\":{n}}}")]);
}

/// A server whose pipeline `p` runs `definition`, and has `numbers` in its view.
fn running(machine: Machine, definition: &str, numbers: &[u64]) -> Machine {
    machine.submit("p", definition, &["--wait"]);
    machine.expect_numbers(numbers);
    machine
}

#[test]
fn advice_for_a_recreated_topic_starts_over_or_adds_its_records() {
    for (flag, values, expected) in [("--reprocess", 1, &[7][..]), ("--accept-gap", 0, &[1, 7])] {
        let broker = broker_with(&[("a", 1)]);
        let at = broker.address();
        send(&at, "a", 1);
        let machine = running(Machine::new(&[]), &listing(&topic(&at, "a")), &[1]);
        machine.follow("stop p");
        delete_topic(&at, "a");
        create_topic_named(&at, "a", 1);
        send(&at, "a", 7);

        machine.follow("start p");
        machine.follow(&format!("start p {}", machine.await_advice().flag(flag, values)));
        machine.expect_numbers(expected);
    }
}

#[test]
fn advice_for_a_deleted_topic_keeps_the_results_and_reads_the_others_once() {
    for (flag, topics) in [("--accept-gap", "a;b"), ("--from-now", "a")] {
        let broker = broker_with(&[("a", 1), ("b", 1)]);
        let at = broker.address();
        send(&at, "a", 1);
        send(&at, "b", 2);
        let machine = running(Machine::new(&[]), &listing(&topic(&at, "a;b")), &[1, 2]);
        machine.follow("stop p");
        delete_topic(&at, "b");
        send(&at, "a", 3);

        machine.follow("start p");
        let flag = machine.await_advice().flag(flag, 0);
        if topics.contains('b') {
            create_topic_named(&at, "b", 1);
        }
        machine.submit("p", &listing(&topic(&at, topics)), &[&flag, "--wait"]);
        machine.expect_numbers(&[1, 2, 3]);
    }
}

#[test]
fn advice_for_a_rotated_file_reads_the_new_one() {
    let machine = running(Machine::new(&[("in.jsonl", "{\"n\":1}\n")]), &listing(FOLLOWED), &[1]);
    machine.follow("stop p");
    machine.append_text("new.jsonl", "{\"n\":7}\n{\"n\":8}\n");
    fs::rename(machine.path("new.jsonl"), machine.path("in.jsonl")).unwrap();

    machine.follow("start p");
    machine.follow(&format!("start p {}", machine.await_advice().flag("--accept-gap", 0)));
    machine.expect_numbers(&[1, 7, 8]);
}

#[test]
fn advice_for_a_delivered_file_that_is_replaced_reads_the_new_one() {
    let directory = format!("{}, 'scan.follow.appends' = 'false'", FOLLOWED.replace("in.jsonl", "in/"));
    let machine = running(Machine::new(&[("in/monday.jsonl", "{\"n\":1}\n")]), &listing(&directory), &[1]);
    machine.append_text("new.jsonl", "{\"n\":7}\n{\"n\":8}\n");
    fs::rename(machine.path("new.jsonl"), machine.path("in/monday.jsonl")).unwrap();

    machine.follow(&format!("start p {}", machine.await_advice().flag("--accept-gap", 0)));
    machine.expect_numbers(&[1, 7, 8]);
}

#[test]
fn advice_for_a_backfill_that_meets_omitted_values_completes_them_or_begins_now() {
    let counting = format!(
        "SET 'checkpoint_interval' = '100 ms';
         CREATE TABLE notes (id BIGINT, note STRING, PRIMARY KEY (id) NOT ENFORCED) WITH ({});
         CREATE MATERIALIZED VIEW counted AS SELECT count(*) AS n FROM notes;",
        FOLLOWED.replace("'json'", "'debezium-json'")
    );
    let measuring =
        format!("{counting} CREATE MATERIALIZED VIEW v AS SELECT length(note) AS n FROM notes WHERE note IS NOT NULL;");
    let change =
        |op: &str, id: u64, note: &str| format!("{{\"op\":\"{op}\",\"after\":{{\"id\":{id},\"note\":\"{note}\"}}}}\n");
    let changes = change("c", 1, "abc") + &change("u", 1, "__debezium_unavailable_value");
    for (flag, values, expected) in [("--reprocess", 1, &[3, 5][..]), ("--from-now", 0, &[5])] {
        let machine = Machine::new(&[("in.jsonl", &changes)]);
        machine.submit("p", &counting, &["--wait"]);
        machine.wait_for_answer("p", "SELECT n FROM counted", serde_json::json!([[1]]));
        machine.follow("stop p");

        fs::write(machine.path("p.sql"), &measuring).unwrap();
        let advice = machine.provoke("submit p.sql --wait");
        machine.follow(&format!("submit p.sql --wait {}", advice.flag(flag, values)));
        machine.append_text("in.jsonl", &change("c", 2, "abcde"));
        machine.expect_numbers(expected);
    }
}

#[test]
fn advice_for_a_new_sink_whose_target_has_the_earlier_rows_writes_none_twice() {
    let machine = running(Machine::new(&[("in.jsonl", "{\"n\":0}\n")]), &listing(FOLLOWED), &[0]);
    machine.follow("stop p");
    fs::create_dir(machine.path("out")).unwrap();
    machine.append_text("out/part-0-0.json", "{\"n\":0}\n");
    let sink = &COPY[COPY.find("CREATE TABLE copies").unwrap()..].replace("'out/',", "'out/', 'sink.append' = 'true',");
    fs::write(machine.path("p.sql"), listing(FOLLOWED) + sink).unwrap();

    let advice = machine.provoke("submit p.sql --wait");
    machine.follow(&format!("submit p.sql --wait {}", advice.flag("--from-now", 0)));
    machine.append(1..3);
    machine.wait_for_copies(3);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn advice_for_a_lost_slot_restores_the_table_or_skips_its_changes() {
    let keyed = "n BIGINT, PRIMARY KEY (n) NOT ENFORCED";
    for (columns, remedy, expected) in [
        (keyed, "'scan.snapshot.version'", &[2, 3, 4][..]),
        ("n BIGINT", "--reprocess", &[2, 3, 4]),
        (keyed, "--accept-gap", &[1, 2, 4]),
    ] {
        let key =
            if columns == keyed { "(n int8 PRIMARY KEY)" } else { "(n int8); ALTER TABLE t REPLICA IDENTITY FULL" };
        let url = database(&format!("CREATE TABLE t {key}; INSERT INTO t VALUES (1), (2)"));
        let define = |more: &str| {
            listing(&format!("'connector' = 'postgres', 'url' = '{url}', 'table-name' = 't'{more}"))
                .replace("n BIGINT", columns)
        };
        let machine = running(Machine::new(&[]), &define(""), &[1, 2]);
        machine.follow("stop p");
        let slots = "FROM pg_replication_slots WHERE database = current_database()";
        wait_for("idle slot", || sql(&url, &format!("SELECT 1 {slots} AND active")).is_empty().then_some(()));
        sql(&url, &format!("SELECT pg_drop_replication_slot(slot_name) {slots}"));
        sql(&url, "DELETE FROM t WHERE n = 1; INSERT INTO t VALUES (3)");

        machine.follow("start p");
        let remedy = machine.await_advice().flag(remedy, usize::from(remedy == "--reprocess"));
        if columns != keyed {
            // The first remedy is refused for this table, with the same advice.
            fs::write(machine.path("snapshot.sql"), define(", 'scan.snapshot.version' = '2'")).unwrap();
            assert_eq!(machine.provoke("check snapshot.sql").flag("--reprocess", 1), remedy);
        }
        if remedy.starts_with("--") {
            machine.follow(&format!("submit p.sql --wait {remedy}"));
        } else {
            machine.submit("p", &define(&format!(", {remedy} = '2'")), &["--wait"]);
        }
        sql(&url, "INSERT INTO t VALUES (4)");
        machine.expect_numbers(expected);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn advice_for_a_slot_that_holds_the_log_drops_it() {
    let database = Server::start();
    database.sql("CREATE TABLE t (n int8 PRIMARY KEY); INSERT INTO t VALUES (1)");
    let table = format!("'connector' = 'postgres', 'url' = '{}', 'table-name' = 't'", database.url);
    let machine = running(
        Machine::new(&[]),
        &listing(&table).replace("n BIGINT", "n BIGINT, PRIMARY KEY (n) NOT ENFORCED"),
        &[1],
    );
    machine.follow("stop p");
    let why = wait_for("slot", || {
        Some(machine.run(&["status", "p", "--why"]).1).filter(|why| why.contains("replication slot"))
    });

    machine.follow(&Advice::new(&why).command("rm"));
    assert_eq!(database.sql("SELECT count(*) FROM pg_replication_slots"), "0");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn advice_for_a_column_with_more_digits_keeps_them_or_rounds() {
    for (declared, flag, expected) in
        [("DECIMAL(11, 2)", None, &[100, 126]), ("DECIMAL(10, 1)", Some("--accept-gap"), &[100, 130])]
    {
        let url = database("CREATE TABLE t (id int PRIMARY KEY, price numeric(10, 1)); INSERT INTO t VALUES (1, 1)");
        let define = |declared: &str| {
            format!(
                "SET 'checkpoint_interval' = '100 ms';
                 CREATE TABLE t (id INT, price {declared}, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'postgres', 'url' = '{url}', 'table-name' = 't');
                 CREATE MATERIALIZED VIEW v AS SELECT CAST(price * 100 AS BIGINT) AS n FROM t;"
            )
        };
        let machine = running(Machine::new(&[]), &define("DECIMAL(10, 1)"), &[100]);
        machine.follow("stop p");
        sql(&url, "ALTER TABLE t ALTER price TYPE numeric(11, 2); INSERT INTO t VALUES (2, 1.26)");

        machine.follow("start p");
        let advice = machine.await_advice();
        let flag = flag.map(|flag| advice.flag(flag, 0));
        machine.submit("p", &define(declared), &Vec::from_iter(flag.as_deref()));
        machine.expect_numbers(expected);
    }
}

#[test]
fn advice_for_a_pipeline_that_a_server_runs_moves_it_without_a_row_twice() {
    for takes_over in [false, true] {
        let machine = Machine::new(&[("copy.sql", COPY)]);
        machine.append(0..10);
        machine.follow("submit copy.sql --wait");
        machine.wait_for_copies(10);

        let mut by_hand = "run copy.sql --set pipeline.name=copy --set checkpoint_store=state/store".to_owned();
        let advice = machine.provoke(&by_hand);
        if takes_over {
            by_hand = format!("{by_hand} {}", advice.flag("--take-over", 0));
        } else {
            machine.follow(&advice.command("stop").replace("NAME", "copy"));
        }
        let _run = machine.run_by_hand(&by_hand);
        wait_for("end on the server", || (machine.get("pipelines/copy")["status"] != "running").then_some(()));
        machine.append(10..20);
        machine.wait_for_copies(20);
    }
}

#[test]
fn advice_for_a_bad_record_in_a_backfill_skips_only_that_one() {
    let records = "{\"n\":1,\"m\":10}\n{\"n\":2,\"m\":\"x\"}\n{\"n\":3,\"m\":30}\n";
    let machine = running(Machine::new(&[("in.jsonl", records)]), &listing(FOLLOWED), &[1, 2, 3]);
    machine.follow("stop p");
    let wider = listing(FOLLOWED).replace("n BIGINT", "n BIGINT, m BIGINT");
    fs::write(machine.path("p.sql"), wider + "CREATE MATERIALIZED VIEW w AS SELECT sum(m) AS m FROM numbers;").unwrap();

    let flag = machine.provoke("submit p.sql --wait").flag("--skip-record", 1).replace('\'', "");
    machine.follow(&format!("submit p.sql --wait {flag}"));
    machine.wait_for_answer("p", "SELECT m FROM w", serde_json::json!([[40]]));
    machine.expect_numbers(&[1, 2, 3]);
}

#[test]
fn advice_for_a_restored_store_repeats_the_rows_since_the_savepoint_and_loses_none() {
    let machine = Machine::new(&[("own.sql", &format!("SET 'checkpoint_store' = 'own'; {COPY}"))]);
    let copy_up_to = |end| {
        machine.append(end - 5..end);
        let _run = machine.run_by_hand("run own.sql");
        machine.wait_for_copies(end);
        machine.follow("stop own.sql");
    };
    copy_up_to(5);
    machine.follow("state save own.sql five");
    assert!(
        Command::new("cp").arg("-a").args(["own", "backup"].map(|name| machine.path(name))).status().unwrap().success()
    );
    copy_up_to(10);
    fs::remove_dir_all(machine.path("own")).unwrap();
    fs::rename(machine.path("backup"), machine.path("own")).unwrap();
    machine.append(10..15);

    let flag = machine.provoke("run own.sql --no-restart").flag("--from-savepoint", 1).replace("NAME", "five");
    let _run = machine.run_by_hand(&format!("run own.sql {flag}"));
    let mut expected = Vec::from_iter((0..10).chain(5..15));
    expected.sort_unstable();
    wait_for("copies", || (machine.copies() == expected).then_some(()));
}
