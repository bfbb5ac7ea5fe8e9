//! A change of a running pipeline from its diff and its dry run to the totals afterwards; and recorded epochs as a test.

use super::{Machine, broker_with, topic, wait_for};
use crate::support::kafka::produce_texts;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::fs;

/// Orders of a topic or a file, their totals in a view, and the large ones in a table.
fn shop(source: &str, least: i64) -> String {
    format!(
        "SET 'checkpoint_interval' = '100 ms'; SET 'checkpoint_retain' = '1000';
         CREATE TABLE orders (who STRING NOT NULL, amount BIGINT) WITH ({source});
         CREATE MATERIALIZED VIEW totals AS SELECT who, sum(amount) AS spent FROM orders WHERE amount >= {least} GROUP BY who;
         CREATE TABLE large WITH ('connector' = 'blackhole') AS SELECT * FROM orders WHERE amount > 10 * {least};"
    )
}

const ORDERS: [&str; 4] = [
    r#"{"who":"ann","amount":100}"#,
    r#"{"who":"ann","amount":5}"#,
    r#"{"who":"bob","amount":20}"#,
    r#"{"who":"eve","amount":2}"#,
];

#[test]
fn a_change_is_seen_beforehand_and_a_new_view_has_the_whole_past() {
    let (machine, broker) = (Machine::new(&[]), broker_with(&[("orders", 3)]));
    let source = topic(&broker.address(), "orders");
    ORDERS
        .chunks(2)
        .zip(0..)
        .for_each(|(orders, partition)| produce_texts(&broker.address(), "orders", partition, orders));
    machine.submit("shop", &shop(&source, 1), &["--workers", "2", "--wait"]);
    machine.wait_for_answer("shop", "SELECT sum(spent) FROM totals", json!([[127]]));
    machine.ask(&["stop", "shop"]);
    let (code, same, _) = machine.run(&["show", "diff", "shop", "shop.sql"]);
    assert!(
        code == 0 && same.contains("with 4 records\nlarge: the same over all input\ntotals: the same over all input\n"),
        "{same}"
    );

    let changed = shop(&source, 6) + "CREATE MATERIALIZED VIEW seen AS SELECT count(*) AS n FROM orders;";
    fs::write(machine.path("shop.sql"), &changed).unwrap();
    let (code, diff, error) = machine.run(&["show", "diff", "shop", "shop.sql"]);
    let expected = "\
large: 1 row vanishes
     who  amount
  -  bob  20
seen: new, 1 row appears
     n
  +  4
totals: 1 row vanishes, 1 row changes
     who  spent
  ~  ann  105 → 100
  -  eve  2
";
    assert!(code == 1 && diff.contains(expected), "{diff}{error}");

    let dry_run = machine.ask(&["submit", "shop.sql", "--dry-run"]);
    let backfilled = "is backfilled from table \"orders\"";
    assert!(dry_run.contains("recomputed view \"totals\"") && dry_run.contains(backfilled), "{dry_run}");
    assert!(!dry_run.contains("step \""), "{dry_run}");
    machine.submit("shop", &changed, &["--wait"]);
    machine.wait_for_answer("shop", "SELECT * FROM totals ORDER BY who", json!([["ann", 100], ["bob", 20]]));
    produce_texts(&broker.address(), "orders", 2, &ORDERS[..1]);
    machine.wait_for_answer("shop", "SELECT n, spent FROM seen, totals WHERE who = 'ann'", json!([[5, 200]]));
    fs::write(machine.path("shop.sql"), shop(&source, 6)).unwrap();
    let dry_run = machine.run(&["submit", "shop.sql", "--dry-run"]).1;
    assert!(dry_run.contains("kept     view \"totals\"\n  removed  view \"seen\""), "{dry_run}");
    // the epochs before the change would give the old side other totals than it has
    fs::write(machine.path("back.sql"), changed.replace(">= 6", ">= 1")).unwrap();
    machine.ask(&["stop", "shop"]);
    let (_, back, error) = machine.run(&["show", "diff", "shop", "back.sql"]);
    assert!(back.contains("~  ann  200 → 205"), "{back}{error}");
}

#[test]
fn a_diff_does_not_replay_across_a_reprocess() {
    let (machine, broker) = (Machine::new(&[]), broker_with(&[("orders", 1)]));
    let source = topic(&broker.address(), "orders");
    produce_texts(&broker.address(), "orders", 0, &ORDERS);
    machine.submit("shop", &shop(&source, 1), &["--wait"]);
    machine.wait_for_answer("shop", "SELECT sum(spent) FROM totals", json!([[127]]));
    machine.ask(&["stop", "shop"]);
    machine.ask(&["start", "shop", "--reprocess", "beginning"]);
    produce_texts(&broker.address(), "orders", 0, &ORDERS[..1]);
    machine.wait_for_answer("shop", "SELECT sum(spent) FROM totals", json!([[227]]));
    machine.ask(&["stop", "shop"]);
    fs::write(machine.path("new.sql"), shop(&source, 6)).unwrap();
    let (_, diff, error) = machine.run(&["show", "diff", "shop", "new.sql"]);
    assert!(diff.contains("~  ann  205 → 200"), "{diff}{error}");
}

#[test]
fn epochs_after_a_sweep_become_a_test_that_fails_once_the_query_changes() {
    let machine = Machine::new(&[("in.jsonl", "")]);
    let definition = |least| {
        let shop = shop("'connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json'", least);
        let settings =
            "SET 'checkpoint_store' = 'store'; SET 'tick' = '1 rows'; SET 'checkpoint_interval' = '1 epochs';";
        format!("{settings} {}", shop.split_once('\n').unwrap().1)
    };
    machine.append_text("in.jsonl", &(ORDERS.join("\n") + "\n").repeat(10));
    fs::write(machine.path("shop.sql"), definition(1)).unwrap();
    machine.ask(&["run", "shop.sql"]);
    machine.ask(&["state", "replay", "shop.sql", "--from", "20", "--as-test", "incident.sql"]);
    let test = fs::read_to_string(machine.path("incident.sql")).unwrap();
    assert!(test.contains("It begins without the state of checkpoint 20"), "{test}");
    machine.ask(&["test", "incident.sql"]);
    assert_eq!(
        machine.run(&["state", "replay", "shop.sql", "--as-test", "incident.sql"]).0,
        2,
        "a file was overwritten"
    );
    fs::write(machine.path("shop.sql"), definition(6)).unwrap();
    assert_eq!(machine.run(&["test", "incident.sql"]).0, 1);
}

#[test]
fn a_replay_asks_the_server_for_the_store_of_a_file_that_names_none() {
    let machine = Machine::new(&[("in.jsonl", &(ORDERS.join("\n") + "\n"))]);
    let source = "'connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true'";
    machine.submit("shop", &shop(source, 6), &["--set", "tick=50ms", "--wait"]);
    machine.wait_for_answer("shop", "SELECT sum(spent) FROM totals", json!([[120]]));
    machine.ask(&["stop", "shop"]);
    let (code, rows, log) = machine.run(&["state", "replay", "shop.sql", "--format", "json"]);
    assert!(code == 0 && rows.ends_with("\"who\":\"ann\",\"amount\":100}\n"), "{rows}{log}");
    assert!(!log.contains("rows may differ"), "{log}");
    let (code, _, error) = machine.run(&["state", "replay", "shop"]);
    assert!(code == 2 && error.contains("highwater state replay shop.sql"), "{error}");
}

#[test]
fn no_difference_hides_behind_open_windows_texts_of_arrays_or_a_lack_of_rows() {
    let old = "SET 'checkpoint_store' = 'store'; SET 'checkpoint_retain' = '1000';
        CREATE TABLE t (n BIGINT, ts AS to_timestamp_seconds(n), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND)
          WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
        CREATE TABLE hours WITH ('connector' = 'blackhole') AS SELECT sum(n) AS s FROM tumble(t, ts, INTERVAL '1' HOUR) GROUP BY window_start;
        CREATE TABLE lists WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json') AS SELECT ARRAY['a, b'] AS l FROM t WHERE n = 1;
        CREATE TABLE rare WITH ('connector' = 'blackhole') AS SELECT n FROM t WHERE n > 1000;";
    let machine = Machine::new(&[("in.jsonl", "")]);
    machine.append(0..4);
    machine.submit("p", old, &["--wait"]);
    wait_for("rows", || machine.run(&["show", "diff", "p", "p.sql"]).1.contains("with 4 records").then_some(()));
    for (from, to, code, expected) in [
        ("sum(n)", "sum(n * 100)", 1, "  +  600"),
        ("'a, b'", "'a', 'b'", 1, "lists: 1 row appears, 1 row vanishes"),
        ("> 1000", "> 2000", 1, "rare: its query changes, but there were no rows to compare"),
        ("'out/'", "'other/'", 1, "lists: option 'path' changes"),
        (
            "TABLE lists",
            "TABLE arrays",
            1,
            "arrays: is renamed from lists\nhours: the same over all input\nrare: the same",
        ),
        ("'5' SECOND", "'30' SECOND", 0, "hours: the same"),
    ] {
        fs::write(machine.path("new.sql"), old.replace(from, to)).unwrap();
        let found = machine.run(&["show", "diff", "p", "new.sql"]);
        assert!(found.0 == code && found.1.contains(expected), "{to}: {found:?}");
    }
}

#[test]
fn rows_that_come_only_from_state_do_not_test_a_change() {
    let table = |name: &str| {
        format!(
            "CREATE TABLE {name} (n BIGINT, ts AS to_timestamp_seconds(n), WATERMARK FOR ts AS ts)
             WITH ('connector' = 'file', 'path' = '{name}.jsonl', 'format' = 'json', 'scan.follow' = 'true');"
        )
    };
    let hours =
        "SELECT window_start, sum(n) AS s FROM tumble(quiet, ts, INTERVAL '1' HOUR) WHERE n > 0 GROUP BY window_start";
    let old = format!(
        "SET 'checkpoint_retain' = '1000'; SET 'checkpoint_interval' = '100 ms'; SET 'unbounded_state' = 'true'; {} {}
         CREATE TABLE hours WITH ('connector' = 'blackhole') AS {hours};
         CREATE MATERIALIZED VIEW shown AS {hours};
         CREATE TABLE mixed WITH ('connector' = 'blackhole') AS SELECT n FROM quiet WHERE n > 0 UNION ALL SELECT n FROM busy;
         CREATE TABLE tested WITH ('connector' = 'blackhole') AS SELECT n FROM busy WHERE n > 0;
         CREATE MATERIALIZED VIEW seen AS SELECT count(*) AS n FROM (SELECT n FROM quiet UNION ALL SELECT n FROM busy);",
        table("quiet"),
        table("busy")
    );
    let machine = Machine::new(&[("quiet.jsonl", "{\"n\":10}\n{\"n\":3700}\n"), ("busy.jsonl", "")]);
    machine.submit("p", &old, &["--wait"]);
    machine.wait_for_answer("p", "SELECT n FROM seen", json!([[2]]));
    machine.ask(&["stop", "p"]);
    let checkpoint = machine.describe("p")["checkpoint"].to_string();
    machine.append_text("busy.jsonl", "{\"n\":20}\n");
    machine.ask(&["start", "p"]);
    machine.wait_for_answer("p", "SELECT n FROM seen", json!([[3]]));
    machine.ask(&["stop", "p"]);

    fs::write(machine.path("new.sql"), old.replace("n > 0", "n > 5")).unwrap();
    let (code, diff, error) = machine.run(&["show", "diff", "p", "new.sql", "--from-now", "--from", &checkpoint]);
    let untested = |name| diff.contains(&format!("{name}: its query changes, but there were no rows to compare"));
    assert!(code == 1 && ["hours", "mixed", "shown"].into_iter().all(untested), "{diff}{error}");
    assert!(
        diff.contains("tested: the same in these epochs") && diff.contains("seen: the same in these epochs"),
        "{diff}"
    );
}

#[test]
fn a_keyed_sink_stays_outdated_for_its_closed_windows() {
    let broker = broker_with(&[("hours", 1)]);
    let old = format!(
        "CREATE TABLE t (n BIGINT, ts AS to_timestamp_seconds(n), WATERMARK FOR ts AS ts) WITH ({FOLLOWED});
         CREATE TABLE hours (starts TIMESTAMP PRIMARY KEY NOT ENFORCED, s BIGINT) WITH ('connector' = 'upsert-kafka',
           'properties.bootstrap.servers' = '{}', 'topic' = 'hours', 'key.format' = 'json', 'value.format' = 'json', 'delivery' = 'at-least-once');
         INSERT INTO hours SELECT window_start, sum(n) FROM tumble(t, ts, INTERVAL '1' HOUR) WHERE n > 0 GROUP BY window_start;",
        broker.address()
    );
    let new = old.replace("> 0", "> 1") + "CREATE TABLE copies WITH ('connector' = 'blackhole') AS SELECT n FROM t;";
    let machine = Machine::new(&[("in.jsonl", "{\"n\":1}\n")]);
    machine.submit("p", &old, &["--wait"]);
    fs::write(machine.path("p.sql"), new).unwrap();
    let (_, _, warnings) = machine.run(&["submit", "p.sql", "--from-now", "--wait"]);
    assert!(warnings.contains("table \"hours\" holds results") && !warnings.contains("copies"), "{warnings}");
    assert!(warnings.contains("an empty target") && !warnings.contains("--recompute"), "{warnings}");
    wait_for("the mark", || machine.run(&["status"]).2.contains("table \"hours\" holds results").then_some(()));
}

#[test]
fn a_file_sink_is_renamed_while_its_pipeline_runs() {
    let definition = |name: &str| {
        format!(
            "SET 'checkpoint_interval' = '100 ms'; SET 'checkpoint_retain' = '1000';
             CREATE TABLE t (n BIGINT) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
             CREATE MATERIALIZED VIEW seen AS SELECT count(*) AS n FROM t;
             CREATE TABLE {name} WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'csv') AS SELECT n FROM t;"
        )
    };
    let machine = Machine::new(&[("in.jsonl", "")]);
    for (name, numbers) in [("a", 0..2), ("b", 2..4)] {
        let count = numbers.end;
        machine.submit("p", &definition(name), &["--wait"]);
        machine.append(numbers);
        machine.wait_for_answer("p", "SELECT n FROM seen", json!([[count]]));
        let recorded = format!("with {count} records");
        wait_for("a checkpoint", || {
            (name == "b" || machine.run(&["show", "diff", "p", "p.sql"]).1.contains(&recorded)).then_some(())
        });
    }
    machine.ask(&["stop", "p"]);
    let parts =
        fs::read_dir(machine.path("out")).unwrap().filter_map(|part| fs::read_to_string(part.unwrap().path()).ok());
    let mut rows: Vec<String> = parts.flat_map(|part| part.lines().map(str::to_owned).collect::<Vec<_>>()).collect();
    rows.sort();
    assert_eq!(rows, ["0", "1", "2", "3"]);
}

const FOLLOWED: &str = "'connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true'";

#[test]
fn outdated_views_are_reported_until_they_are_recomputed() {
    let mut machine = Machine::new(&[("in.jsonl", &(ORDERS.join("\n") + "\n"))]);
    machine.submit("shop", &shop(FOLLOWED, 1), &["--wait"]);
    machine.wait_for_answer("shop", "SELECT sum(spent) FROM totals", json!([[127]]));
    machine.ask(&["stop", "shop"]);
    assert_eq!(machine.run(&["status"]).2, "");
    let changed = shop(FOLLOWED, 6) + "CREATE MATERIALIZED VIEW seen AS SELECT count(*) AS n FROM orders;";
    fs::write(machine.path("shop.sql"), changed).unwrap();
    let expect_warnings = |machine: &Machine, command: &[&str]| {
        let (code, _, warnings) = machine.run(command);
        let expected =
            ["shop: view \"totals\" holds results of an earlier query", "shop: view \"seen\"", "--recompute"];
        assert!(code == 0 && expected.iter().all(|text| warnings.contains(text)), "{command:?}: {warnings}");
    };
    expect_warnings(&machine, &["submit", "shop.sql", "--from-now", "--dry-run"]);
    expect_warnings(&machine, &["submit", "shop.sql", "--from-now"]);
    // a diff waits for the first checkpoint of that version
    let (_, diff, error) = machine.run(&["show", "diff", "shop", "shop.sql", "--recompute"]);
    assert!(diff.contains("~  ann  105 → 100") && diff.contains("~  0 → 4"), "{diff}{error}");
    expect_warnings(&machine, &["status"]);

    machine.end(Signal::SIGTERM);
    machine.start();
    let listed: Value = serde_json::from_str(&machine.ask(&["status", "--format", "json"])).unwrap();
    let outdated = listed[0]["outdated_outputs"].as_array().unwrap();
    let cause = |name: &str| outdated.iter().find(|output| output["name"] == name).unwrap()["cause"].clone();
    assert_eq!([cause("totals"), cause("seen")], ["earlier_query", "began_late"]);
    expect_warnings(&machine, &["submit", "shop.sql", "--wait"]);
    expect_warnings(&machine, &["status", "shop"]);

    let (code, _, notes) = machine.run(&["submit", "shop.sql", "--recompute", "--wait"]);
    let notes = Vec::from_iter(notes.lines().filter(|note| !note.starts_with("note: it keeps running")));
    assert_eq!((code, notes), (0, vec!["note: this change recomputes view \"totals\", view \"seen\""]));
    machine.wait_for_answer("shop", "SELECT max(n), sum(spent) FROM seen, totals", json!([[4, 120]]));
    assert_eq!(machine.run(&["status"]).2, "");
}

#[test]
fn a_diff_reads_further_input_and_names_what_it_cannot_read() {
    let machine =
        Machine::new(&[("in.jsonl", &(ORDERS.join("\n") + "\n")), ("more.jsonl", &format!("{}\n", ORDERS[2]))]);
    let broker = broker_with(&[("members", 3)]);
    produce_texts(&broker.address(), "members", 0, &[r#"{"who":"ann"}"#]);
    produce_texts(&broker.address(), "members", 2, &[r#"{"who":"eve"}"#]);
    let old = format!("SET 'unbounded_state' = 'true'; {}", shop(FOLLOWED, 1));
    machine.submit("shop", &old, &["--wait"]);
    machine.wait_for_answer("shop", "SELECT sum(spent) FROM totals", json!([[127]]));
    machine.ask(&["stop", "shop"]);
    let checkpoint = machine.describe("shop")["checkpoint"].to_string();
    machine.submit("shop", &old, &["--wait"]);
    machine.ask(&["stop", "shop"]);

    let joined = |source: &str| {
        let query = old.replace("orders WHERE amount >=", "orders JOIN members USING (who) WHERE amount >=");
        query.replace(
            "CREATE MATERIALIZED",
            &format!("CREATE TABLE members (who STRING) WITH ({source}); CREATE MATERIALIZED"),
        )
    };
    for (new, expected) in [
        (joined(&topic(&broker.address(), "members")), "totals: 1 row vanishes\n     who  spent\n  -  bob  20\n"),
        (joined("'connector' = 'datagen'"), "the rows of table \"members\" were not compared"),
        (old.replace("in.jsonl", "more.jsonl"), "totals: 2 rows vanish"),
        (shop(FOLLOWED, 6).replace("AS spent", "AS paid"), "who  paid\n  ~  ann  105 → 100"),
    ] {
        fs::write(machine.path("new.sql"), &new).unwrap();
        let (code, diff, error) =
            machine.run(&["show", "diff", "shop", "new.sql", "--recompute", "--from", &checkpoint]);
        assert!(code == 1 && diff.contains(expected), "{new}\n{diff}{error}");
    }
}

#[test]
fn a_webhook_does_not_keep_other_tables_from_being_replayed() {
    let machine = Machine::new(&[("in.jsonl", "")]);
    let definition = |least| {
        shop(FOLLOWED, least)
            + "CREATE TABLE hooks (n INT) WITH ('connector' = 'http', 'url' = 'http://127.0.0.1:0/', 'format' = 'json');
               CREATE MATERIALIZED VIEW calls AS SELECT count(*) AS n FROM hooks;"
    };
    machine.submit("shop", &definition(1), &["--wait"]);
    machine.append_text("in.jsonl", &(ORDERS.join("\n") + "\n"));
    machine.wait_for_answer("shop", "SELECT sum(spent) FROM totals", json!([[127]]));
    machine.ask(&["stop", "shop"]);
    fs::write(machine.path("new.sql"), definition(6)).unwrap();
    let (_, diff, error) = machine.run(&["show", "diff", "shop", "new.sql"]);
    let expected = ["calls: the same", "large: 1 row vanishes", "105 → 100", "table \"hooks\" cannot be replayed"];
    assert!(expected.iter().all(|text| diff.contains(text)), "{diff}{error}");
}
