//! Causes of `highwater why`, each provoked in a real pipeline. `live` and `several` have the others.

use super::{COPY, Machine, PATIENCE, broker_with, topic, wait_for};
use crate::support::kafka::{produce, produce_texts, producer};
use nix::sys::signal::{Signal, kill};
use rdkafka::producer::{BaseProducer, Producer};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Sender, channel};

/// Columns of a table whose numbers are times.
const TIMED: &str = "(n BIGINT, ts AS to_timestamp_millis(n), WATERMARK FOR ts AS ts)";
const FOLLOWED: &str = "'connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true'";
const WINDOWS: &str = "CREATE TABLE counts (n BIGINT) WITH ('connector' = 'blackhole');
    INSERT INTO counts SELECT count(*) AS n FROM tumble(numbers, ts, INTERVAL '1' SECOND) GROUP BY window_start;";

impl Machine {
    /// Waits for a cause of kind `cause`. It must have `text`, a time and advice.
    pub(super) fn explains(&self, name: &str, cause: &str, text: &str) -> Value {
        let found = self.cause(name, cause);
        assert!(
            found["text"].as_str().unwrap().contains(text) && found["since"].is_string() && found["help"].is_string(),
            "{found}"
        );
        found
    }

    fn has_cause(&self, name: &str, cause: &str) -> bool {
        self.live(name)["why"].as_array().unwrap().iter().any(|found| found["cause"] == cause)
    }

    /// Waits until the pipeline has read `rows` rows, and their epochs are complete.
    fn wait_for_rows(&self, name: &str, rows: u64) {
        let read = wait_for("rows", || {
            Some(self.live(name)).filter(|live| live["steps"][0]["rows_out"] == rows)?["epoch"].as_u64()
        });
        wait_for("epochs", || self.live(name)["epoch"].as_u64().filter(|epoch| *epoch > read + 6));
    }
}

/// A producer with `records` records in partition 0 of `topic`, in a transaction that is still open.
fn uncommitted(bootstrap: &str, topic: &str, records: usize) -> BaseProducer {
    let producer = producer(bootstrap, &[("transactional.id", topic), ("transaction.timeout.ms", "600000")]);
    producer.init_transactions(PATIENCE).unwrap();
    producer.begin_transaction().unwrap();
    produce(&producer, topic, 0, std::iter::repeat_n((Some(b"{\"n\":1}".as_slice()), 0), records));
    producer
}

#[test]
fn input_that_is_silent_late_or_old() {
    let machine = Machine::new(&[("in.jsonl", "{\"n\":60000}\n")]);
    machine.submit("windows", &format!("CREATE TABLE numbers {TIMED} WITH ({FOLLOWED}); {WINDOWS}"), &[]);
    machine.wait_for_rows("windows", 1);
    machine.explains("windows", "no_rows", "open windows close only when later ones come");
    machine.append(0..10);
    machine.explains("windows", "late_rows", "10 rows came");
    let metrics = machine.http("GET /metrics", &[], "").body;
    for sample in [
        r#"health{pipeline="windows",health="unhealthy"} 1"#,
        r#"cause{pipeline="windows",cause="late_rows",health="unhealthy"} 1"#,
    ] {
        assert!(metrics.contains(&format!("\nhighwater_pipeline_{sample}\n")), "{metrics}");
    }
    assert!(machine.ask(&["status"]).contains("late_rows"));
    wait_for("old times", || {
        machine.append(60_000..60_001);
        machine.has_cause("windows", "old_times").then_some(())
    });
}

#[test]
fn results_that_wait_for_the_end_of_the_input_or_of_their_file() {
    let machine = Machine::new(&[("in.jsonl", "{\"n\":0}\n")]);
    let total = "CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '10', 'number-of-rows' = '100000');
        SELECT count(*) FROM t EMIT FINAL;";
    machine.submit("total", total, &[]);
    machine.submit("copy", &COPY.replace("'sink.rolling.interval' = '100 ms'", "'sink.rolling.bytes' = '1 MiB'"), &[]);
    let end = machine.explains("total", "waits_for_end", "when the input has ended");
    assert!(end["help"].as_str().unwrap().contains("`highwater stop total --drain`"), "{end}");
    machine.explains("copy", "file_open", "sink copies");
}

#[test]
fn a_process_that_is_suspended() {
    let machine = Machine::new(&[("in.jsonl", "{\"n\":0}\n")]);
    machine.submit("copy", COPY, &[]);
    machine.wait_for_rows("copy", 1);
    let process = machine.process();
    kill(process, Signal::SIGSTOP).unwrap();
    let (_, said, _) = machine.run(&["status", "copy", "--why"]);
    kill(process, Signal::SIGCONT).unwrap();
    assert!(said.contains("its process 0") && said.contains(&format!("`kill -CONT {process}`")), "{said}");
    wait_for("answer", || (!machine.has_cause("copy", "silent_process")).then_some(()));
}

/// Serves an empty bucket until the first write. From then on it answers nothing, and passes each connection to `held`.
fn bucket_that_falls_silent(listener: &TcpListener, held: &Sender<TcpStream>) {
    let mut is_silent = false;
    for mut connection in listener.incoming().map(Result::unwrap) {
        let head: Vec<String> =
            BufReader::new(&connection).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let Some(request) = head.first() else { continue };
        is_silent |= request.starts_with("PUT");
        if is_silent {
            let Ok(()) = held.send(connection) else { return };
            continue;
        }
        let (status, body) = if request.contains("list-type") { (200, "<ListBucketResult/>") } else { (404, "") };
        let _ = write!(
            connection,
            "HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
    }
}

#[test]
fn a_store_that_hangs_holds_up_no_other_pipeline() {
    let (listener, (held, requests)) = (TcpListener::bind("127.0.0.1:0").unwrap(), channel());
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || bucket_that_falls_silent(&listener, &held));
    let bucket = [("AWS_ENDPOINT_URL", endpoint.as_str()), ("AWS_ALLOW_HTTP", "true"), ("AWS_SKIP_SIGNATURE", "true")];
    let mut machine = Machine::with(&[("in.jsonl", "{\"n\":0}\n")], &["--env", "AWS_*"], &bucket);
    machine.submit("far", "SET 'checkpoint_store' = 's3://b/s'; SELECT 1;", &[]);
    let _of_the_process = requests.recv_timeout(PATIENCE).unwrap();
    kill(machine.process(), Signal::SIGKILL).unwrap();
    // the server reads the pipeline's log to learn how the attempt has ended
    let _of_the_server = requests.recv_timeout(PATIENCE).unwrap();
    machine.submit("copy", COPY, &[]);
    machine.wait_for_copies(1);
    assert_eq!(machine.describe("far")["attempts"][0]["ended"], Value::Null, "the server has waited for the bucket");
    machine.end(Signal::SIGKILL);
}

#[test]
fn a_store_that_cannot_be_used() {
    let machine = Machine::new(&[("in.jsonl", "{\"n\":0}\n"), ("disk", "a file where a directory should be")]);
    machine.submit("copy", &format!("SET 'checkpoint_store' = 'disk/checkpoints'; {COPY}"), &[]);
    machine.explains("copy", "store_unavailable", "disk/checkpoints");
    assert_eq!(machine.describe("copy")["status"], "starting");
    fs::remove_file(machine.path("disk")).unwrap();
    machine.wait_for_copies(1);
}

#[test]
fn a_process_that_has_exited_is_not_running_although_the_store_cannot_record_that() {
    let machine = Machine::new(&[("in.jsonl", "{\"n\":0}\n")]);
    machine.submit("copy", COPY, &[]);
    machine.wait_for_copies(1);
    let process = machine.process();
    // the process must not create the store's directory again
    kill(process, Signal::SIGSTOP).unwrap();
    fs::rename(machine.path("state/store"), machine.path("state/away")).unwrap();
    fs::write(machine.path("state/store"), "a file where a directory should be").unwrap();
    kill(process, Signal::SIGKILL).unwrap();
    machine.explains("copy", "store_unavailable", "state/store");
    wait_for("status", || machine.ask(&["status"]).contains("restarting").then_some(()));
}

#[test]
fn a_process_that_dies_again_and_again() {
    let machine = Machine::with(&[("in.jsonl", "{\"n\":0}\n")], &[], &[("HIGHWATER_FAIL", "commit.begin@1:error")]);
    machine.submit("copy", COPY, &[]);
    assert_eq!(machine.explains("copy", "restarting", "commit.begin")["detail"], "retrying");
    let sample = r#"highwater_pipeline_cause_detail{pipeline="copy",cause="restarting",detail="retrying"} 1"#;
    wait_for("metric", || machine.http("GET /metrics", &[], "").body.contains(sample).then_some(()));
}

#[test]
#[ignore = "slow"]
fn one_late_row_among_many_is_unhealthy_for_a_while() {
    let machine = Machine::new(&[]);
    machine.append(60_000..60_100);
    machine.submit("windows", &format!("CREATE TABLE numbers {TIMED} WITH ({FOLLOWED}); {WINDOWS}"), &[]);
    machine.wait_for_rows("windows", 100);
    machine.append(0..1);
    assert_eq!(machine.explains("windows", "late_rows", "1 row came")["health"], "unhealthy");
    let metrics = machine.http("GET /metrics", &[], "").body;
    assert!(metrics.contains("detail=\"some_rows\"") && !metrics.contains("health=\"unhealthy\""), "{metrics}");
    wait_for("health", || {
        machine.append(60_100..60_101);
        (machine.live("windows")["health"] == "healthy").then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn a_join_that_is_rebuilt_after_a_kill() {
    let machine = Machine::new(&[("in.jsonl", "{\"n\":0}\n")]);
    // the edit distance takes seconds, and is computed again when the join's rows are replayed
    let view = "CREATE MATERIALIZED VIEW distances AS SELECT levenshtein(repeat('a', 4000 + l.n), repeat('b', 4000 + r.n)) AS d
        FROM numbers l LEFT JOIN numbers r ON l.n = r.n;";
    machine.submit("copy", &format!("SET 'unbounded_state' = 'true'; {COPY} {view}"), &[]);
    machine.wait_for_copies(1);
    kill(machine.process(), Signal::SIGKILL).unwrap();
    let live = wait_for("restore", || {
        Some(machine.live("copy")).filter(|live| live["why"].to_string().contains("round 1 of 1"))
    });
    assert!(
        live["health"] == "unknown" && live["why"][0]["detail"] == "restoring" && live["why"][1].is_null(),
        "{live}"
    );
    wait_for("end of the restore", || (machine.live("copy")["health"] == "idle").then_some(()));
}

#[test]
fn open_transactions_in_the_input_and_in_the_output() {
    let (broker, machine) = (broker_with(&[("in", 1), ("out", 1)]), Machine::new(&[]));
    let at = broker.address();
    produce_texts(&at, "in", 0, &["{\"n\":1}"]);
    let (input, output) = (uncommitted(&at, "in", 1), uncommitted(&at, "out", 1));
    let tables = format!(
        "CREATE TABLE numbers {TIMED} WITH ({}); CREATE TABLE copies (n BIGINT) WITH ({});",
        topic(&at, "in"),
        topic(&at, "out")
    );
    machine.submit("copy", &format!("{tables} {WINDOWS} INSERT INTO copies SELECT n FROM numbers;"), &[]);
    machine.explains("copy", "unreadable_split", "is unreadable, has given no rows for");
    let is_named = || {
        machine.ask(&["status", "copy", "--why"]).contains("open transaction at topic \"out\", partition 0, offset 0")
    };
    wait_for("transaction", || is_named().then_some(()));
    machine.explains("copy", "open_transaction", "sink copies");
    [input, output].iter().for_each(|producer| producer.commit_transaction(PATIENCE).unwrap());
    wait_for("end of the transaction", || (!is_named()).then_some(()));
}

#[test]
fn a_broker_that_is_gone_and_the_backlog_behind_it() {
    let (input, output, machine) = (broker_with(&[("in", 2)]), broker_with(&[("out", 1)]), Machine::new(&[]));
    let at = input.address();
    produce_texts(&at, "in", 0, &["{\"n\":1}"]);
    produce_texts(&at, "in", 1, &["{\"n\":3600000}"]);
    for delivery in ["at-least-once", "exactly-once"] {
        let definition = format!(
            "SET 'inflight_bytes' = '64 KiB'; SET 'idle_timeout' = 'off'; CREATE TABLE numbers {TIMED} WITH ({}); {WINDOWS}
             CREATE TABLE copies (n BIGINT) WITH ({}, 'delivery' = '{delivery}', 'sink.shared' = 'true');
             INSERT INTO copies SELECT n FROM numbers;",
            topic(&at, "in"),
            topic(&output.address(), "out")
        );
        machine.submit(delivery, &definition, &[]);
        machine.wait_for_rows(delivery, 2);
    }
    // the backlog appears at once
    let backlog = uncommitted(&at, "in", 40_000);
    drop(output);
    backlog.commit_transaction(PATIENCE).unwrap();
    machine.explains("at-least-once", "cannot_write", "sink copies cannot write, and tries again");
    machine.explains("at-least-once", "slow_sink", "the sources are backpressured");
    machine.explains("at-least-once", "split_behind", "59m 59s behind the others");
    machine.explains("exactly-once", "cannot_publish", "sink copies");
}

#[test]
fn a_heavy_function_on_all_rows_or_on_those_of_one_key() {
    let machine = Machine::new(&[]);
    let heavy = |rows: &str| {
        format!(
            "SET 'inflight_bytes' = '64 KiB'; CREATE TABLE hashes (hash STRING) WITH ('connector' = 'blackhole');
             CREATE TABLE numbers {TIMED} WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', 'splits' = '2');
             INSERT INTO hashes SELECT md5(repeat(CAST(n AS STRING), 1000)) FROM {rows};"
        )
    };
    machine.submit("all", &heavy("numbers"), &[]);
    machine.explains("all", "slow_step", "cannot keep up with its input");
    machine.ask(&["stop", "all"]);
    machine.submit(
        "one",
        &heavy("(SELECT sum(n) AS n FROM tumble(numbers, ts, INTERVAL '0.002' SECOND) GROUP BY window_start, n < 0)"),
        &["--workers", "2"],
    );
    machine.explains("one", "slow_worker", "alone is busy");
}
