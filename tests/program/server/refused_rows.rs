//! Rows that a sink or its target refuses, such as results that are too large for their topic.

use super::{Machine, broker_with, topic, wait_for};
use crate::faults::job::{PARTITIONS, committed};
use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const LIMIT: &str = "'properties.message.max.bytes' = '2000'";
const BAD_RECORD: &str = "SET 'expression_errors' = 'bad_record';";
const DEAD_LETTERS: &str = "dead_letter(letters)";

/// Writes a bar for each name, as long as the sum of its numbers.
fn bars(broker: &str, on_error: &str, sink: &str) -> String {
    format!(
        "SET 'checkpoint_interval' = '100 ms'; SET 'unbounded_state' = 'true';
         CREATE TABLE letters (record STRING, reason STRING) WITH ({}, {LIMIT});
         CREATE TABLE numbers (name STRING, n BIGINT)
         WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true', 'on_error' = '{on_error}');
         CREATE TABLE bars (name STRING, bar STRING, PRIMARY KEY (name) NOT ENFORCED) WITH ({sink}, {LIMIT});
         INSERT INTO bars SELECT name, repeat('x', sum(n)) FROM numbers GROUP BY name;",
        topic(broker, "letters")
    )
}

fn add(machine: &Machine, name: &str, n: i64) {
    machine.append_text("in.jsonl", &format!("{}\n", json!({ "name": name, "n": n })));
}

/// Waits until `topic` has at least `count` records whose key contains `key`. Returns their values, with null for a tombstone.
fn values(broker: &str, topic: &str, key: &str, count: usize) -> Vec<Value> {
    wait_for("records", || {
        let of_key = committed(broker, topic).into_iter().filter(|(found, _)| found.contains(key));
        let values: Vec<Value> = of_key.map(|(_, value)| value.parse().unwrap_or_default()).collect();
        (values.len() >= count).then_some(values)
    })
}

#[test]
fn the_advice_of_the_error_leads_to_one_dead_letter_and_a_tombstone_despite_kills() {
    let broker = broker_with(&[("bars", PARTITIONS), ("letters", PARTITIONS)]);
    let at = broker.address();
    let mut machine = Machine::new(&[]);
    add(&machine, "ann", 1);
    machine.submit("bars", &bars(&at, "fail", &topic(&at, "bars")), &["--workers", "2"]);
    values(&at, "bars", "ann", 1);
    add(&machine, "ann", 5000);
    let error = machine.wait_for_status("bars", "failed")["error"].to_string();
    assert!(error.contains("row with name = 'ann'") && error.contains("'expression_errors' = 'bad_record'"), "{error}");

    // the first process dies while it publishes, and the second afterwards
    machine.end(Signal::SIGTERM);
    let once = machine.path("killed").display().to_string();
    machine.environment = vec![("HIGHWATER_FAIL", "publish.flushed@1:kill".into()), ("HIGHWATER_FAIL_ONCE", once)];
    machine.start();
    machine.submit(
        "bars",
        &format!("{BAD_RECORD} {}", bars(&at, DEAD_LETTERS, &topic(&at, "bars"))),
        &["--workers", "2"],
    );
    values(&at, "letters", "", 1);
    values(&at, "bars", "ann", 2);
    assert!(machine.path("killed").exists());
    kill(machine.process(), Signal::SIGKILL).unwrap();

    add(&machine, "ann", -4999);
    let written: Vec<Value> = values(&at, "bars", "ann", 3).iter().map(|value| value["bar"].clone()).collect();
    assert_eq!(written, [json!("x"), Value::Null, json!("xx")]);
    machine.ask(&["stop", "bars"]);
    let [letter] = values(&at, "letters", "", 1).try_into().unwrap();
    let reason = letter["reason"].as_str().unwrap();
    assert!(reason.starts_with("row with name = 'ann'") && reason.contains("dead letter shortened"), "{reason}");
    assert!(letter["record"].is_null(), "{letter}");
}

#[test]
fn a_changelog_never_retracts_a_row_that_it_did_not_get() {
    let broker = broker_with(&[("bars", PARTITIONS)]);
    let at = broker.address();
    let machine = Machine::new(&[("in.jsonl", "")]);
    let sink = format!("{}, 'delivery' = 'at-least-once'", topic(&at, "bars").replace("'json'", "'debezium-json'"));
    machine.submit("bars", &format!("{BAD_RECORD} {}", bars(&at, "skip", &sink)), &[]);
    // the second bar fits, but not into one record with the first
    for (n, records) in [(1200, 1), (1, 3), (5000, 4), (-6200, 5), (1, 6)] {
        add(&machine, "ann", n);
        wait_for("changes", || (changes(&at).len() >= records).then_some(()));
    }
    assert_eq!(changes(&at), [(0, 1200), (1200, 0), (0, 1201), (1201, 0), (0, 1), (1, 2)]);
    assert_eq!(machine.live("bars")["refused_rows"], 1);
    let samples = machine.http("GET /api/v1/pipelines/bars/samples", &[], "").body;
    assert!(samples.contains("row with name = 'ann'"), "{samples}");
}

/// The length of the bar before and after each change in Debezium's format.
fn changes(broker: &str) -> Vec<(usize, usize)> {
    let length = |row: &Value| row["bar"].as_str().map_or(0, str::len);
    let changes = values(broker, "bars", "", 0).into_iter().filter(|change| !change.is_null());
    changes.map(|change| (length(&change["before"]), length(&change["after"]))).collect()
}

#[test]
fn skip_refused_continues_without_a_change_of_the_definition() {
    let broker = broker_with(&[("bars", PARTITIONS)]);
    let at = broker.address();
    let machine = Machine::new(&[]);
    add(&machine, "ann", 5000);
    add(&machine, "bob", 1);
    let sink = format!("{}, 'delivery' = 'at-least-once'", topic(&at, "bars"));
    machine.submit("bars", &bars(&at, "fail", &sink), &[]);
    let error = machine.wait_for_status("bars", "failed")["error"].to_string();
    assert!(error.contains("row with name = 'ann'"), "{error}");
    machine.ask(&["start", "bars", "--skip-refused"]);
    add(&machine, "eve", 2);
    assert_eq!(values(&at, "bars", "eve", 1)[0]["bar"], "xx");
    assert_eq!(values(&at, "bars", "bob", 1)[0]["bar"], "x");
}

/// Starts a web service that records numbers below 1000 in `taken`. It rejects the others after a delay, so that a checkpoint commits first.
fn serve_small_numbers(taken: Arc<Mutex<Vec<u64>>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for connection in listener.incoming() {
            let mut request = BufReader::new(connection.unwrap());
            let head = request.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let length = head.filter_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.last().unwrap_or_default()];
            let row = request.read_exact(&mut body).ok().and_then(|()| serde_json::from_slice::<Value>(&body).ok());
            let Some(n) = row.and_then(|row| row["n"].as_u64()) else { continue };
            let status = if n < 1000 {
                taken.lock().unwrap().push(n);
                "200 OK"
            } else {
                std::thread::sleep(Duration::from_secs(1));
                "422 Unprocessable Content"
            };
            _ = write!(request.get_mut(), "HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        }
    });
    address
}

#[test]
fn the_rollback_of_a_version_with_refused_rows_loses_none() {
    let taken = Arc::<Mutex<Vec<u64>>>::default();
    let address = serve_small_numbers(Arc::clone(&taken));
    let version = |value: &str| {
        format!(
            "SET 'checkpoint_interval' = '100 ms';
             CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
             CREATE TABLE service (n BIGINT) WITH ('connector' = 'http', 'url' = 'http://{address}/', 'format' = 'json');
             INSERT INTO service SELECT {value} FROM numbers;"
        )
    };
    let wait_for_rows = |count| wait_for("rows", || (taken.lock().unwrap().len() >= count).then_some(()));
    let machine = Machine::new(&[]);
    machine.append(0..1);
    machine.submit("copy", &version("n"), &["--wait"]);
    wait_for_rows(1);
    machine.submit("copy", &version("n + 1000"), &["--wait"]);
    machine.append(1..2);
    wait_for_rows(2);
    assert_eq!(machine.wait_for_status("copy", "running")["rollback"]["failed"]["version"], 2);
    machine.ask(&["stop", "copy"]);
    assert_eq!(*taken.lock().unwrap(), [0, 1]);
}

#[test]
fn rows_that_a_target_refuses_are_counted_and_become_dead_letters_when_they_are_skipped() {
    let taken = Arc::<Mutex<Vec<u64>>>::default();
    let address = serve_small_numbers(Arc::clone(&taken));
    let broker = broker_with(&[("letters", PARTITIONS)]);
    let at = broker.address();
    let definition = format!(
        "SET 'checkpoint_interval' = '100 ms';
         CREATE TABLE letters (record STRING, reason STRING) WITH ({});
         CREATE TABLE numbers (n BIGINT)
         WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true', 'on_error' = '{DEAD_LETTERS}');
         CREATE TABLE service (n BIGINT) WITH ('connector' = 'http', 'url' = 'http://{address}/', 'format' = 'json');
         INSERT INTO service SELECT n FROM numbers;",
        topic(&at, "letters")
    );
    let machine = Machine::new(&[]);
    machine.append(999..1001);
    machine.submit("copy", &definition, &["--workers", "2"]);
    machine.wait_for_status("copy", "failed");

    machine.ask(&["start", "copy", "--skip-refused"]);
    values(&at, "letters", "", 1);
    machine.append(1001..1002);
    let letters = values(&at, "letters", "", 2);
    let mut records = Vec::from_iter(letters.iter().map(|letter| letter["record"].as_str().unwrap().trim()));
    records.sort_unstable();
    assert_eq!(records, [r#"{"n":1000}"#, r#"{"n":1001}"#]);
    assert!(letters[0]["reason"].as_str().unwrap().contains("422"), "{letters:?}");
    wait_for("count", || machine.ask(&["status", "copy", "--why"]).contains("has skipped 2 rows").then_some(()));
    assert!(taken.lock().unwrap().contains(&999));
}
