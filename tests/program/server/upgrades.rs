//! Changes of a running pipeline: the dry run, the savepoint before, the rollback, and reading the input again.

use super::{COPY, Machine, broker_with, topic, wait_for};
use crate::support::kafka::{produce, producer};
use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};
use std::fs;

#[test]
fn a_version_that_fails_before_its_first_checkpoint_is_rolled_back_and_a_later_failure_is_not() {
    let machine = Machine::new(&[("bad.jsonl", "no JSON\n")]);
    machine.append(0..10);
    machine.submit("copy", COPY, &[]);
    machine.wait_for_copies(10);
    let failing = COPY.replace("SELECT n", "SELECT n % 10 AS n").replacen("100 ms", "1 h", 1)
        + "CREATE TABLE bad (n BIGINT) WITH ('connector' = 'file', 'path' = 'bad.jsonl', 'format' = 'json'); SELECT n FROM bad;";
    machine.submit("copy", &failing, &["--workers", "2", "--restart"]);
    machine.append(10..20);
    let details = wait_for("rollback", || Some(machine.describe("copy")).filter(|found| found["version"] == 1));
    assert_eq!((&details["workers"], &details["rollback"]["failed"]["version"]), (&json!(1), &json!(2)));
    let listed = machine.ask(&["status"]);
    assert!(listed.contains("version 2 on 2 workers was rolled back") && listed.contains("bad.jsonl"), "{listed}");
    machine.append(20..30);
    machine.wait_for_copies(30);

    for workers in 2..5 {
        machine.submit("copy", COPY, &["--workers", &workers.to_string()]);
        machine.wait_for_status("copy", "running");
        machine.append(10 * workers + 10..10 * workers + 20);
        machine.wait_for_copies(10 * workers + 20);
    }
    machine.append_text("in.jsonl", "no JSON\n");
    let last = machine.wait_for_status("copy", "failed");
    assert_eq!((&last["workers"], &last["rollback"]), (&json!(4), &Value::Null));
    let savepoints = last["savepoints"].as_array().unwrap();
    assert!(
        savepoints.len() == 3
            && details["savepoints"][0].is_string()
            && !savepoints.contains(&details["savepoints"][0]),
        "{last}"
    );
}

#[test]
fn changed_windows_are_refused_until_they_are_read_again_once() {
    let (machine, broker) = (Machine::new(&[]), broker_with(&[("seconds", 1)]));
    let send = |seconds: std::ops::Range<i64>| {
        let records: Vec<_> = seconds.map(|n| (format!("{{\"n\":{n}}}"), 1000 * n + 1)).collect();
        produce(
            &producer(&broker.address(), &[]),
            "seconds",
            0,
            records.iter().map(|(text, at)| (Some(text.as_bytes()), *at)),
        );
    };
    let windows_of = |size: u32| {
        format!(
            "SET 'checkpoint_interval' = '100 ms';
             CREATE TABLE seconds (n BIGINT, ts AS to_timestamp_seconds(n), WATERMARK FOR ts AS ts) WITH ({});
             CREATE TABLE windows (span STRING) WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'raw', 'sink.rolling.interval' = '100 ms');
             INSERT INTO windows SELECT concat(CAST(min(n) AS STRING), '+', CAST(count(*) AS STRING)) AS span
             FROM tumble(seconds, ts, INTERVAL '{size}' SECOND) GROUP BY window_start;",
            topic(&broker.address(), "seconds")
        )
    };
    let expect = |spans: &str| {
        let written = wait_for(spans, || {
            let parts = glob::glob(machine.path("out/part-*").to_str().unwrap()).unwrap();
            let text: String = parts.map(|part| fs::read_to_string(part.unwrap()).unwrap()).collect();
            let mut lines: Vec<&str> = text.lines().collect();
            lines.sort_unstable();
            Some(lines.join(" ")).filter(|written| written.len() >= spans.len())
        });
        assert_eq!(written, spans);
    };
    send(0..25);
    machine.submit("spans", &windows_of(10), &[]);
    expect("0+10 10+10");

    fs::write(machine.path("spans.sql"), windows_of(20)).unwrap();
    let (code, effect, error) = machine.run(&["submit", "spans.sql", "--dry-run"]);
    let lines: Vec<&str> = effect.lines().map(str::trim).collect();
    assert!(
        lines[1].ends_with(" table \"windows\"")
            && lines[2].starts_with("its state is backfilled from ")
            && lines[2].ends_with("table \"seconds\", read again, because its query has changed"),
        "{effect}"
    );
    assert_eq!(code, 0, "{error}");
    machine.ask(&["submit", "spans.sql", "--dry-run", "--reprocess", "beginning"]);
    let untouched = machine.describe("spans");
    assert_eq!((&untouched["attempt"], untouched["versions"].as_array().unwrap().len()), (&json!(1), 1));

    machine.ask(&["submit", "spans.sql", "--reprocess", "beginning", "--workers", "2"]);
    expect("0+10 0+20 10+10");
    kill(machine.process(), Signal::SIGKILL).unwrap();
    send(25..42);
    expect("0+10 0+20 10+10 20+20");
    machine.submit("spans", &windows_of(5), &["--reprocess", "1970-01-01T00:00:30Z"]);
    expect("0+10 0+20 10+10 20+20 30+5 35+5");
}
