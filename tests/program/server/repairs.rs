//! `highwater repair`, reached by following the advice of errors and of `why`.

use super::{COPY, Machine, broker_with, topic, wait_for};
use crate::faults::job::{PARTITIONS, Run, committed};
use highwater::time::{Clock, SystemClock};
use highwater_core::time::format_micros;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;

/// The arguments of the last command of `highwater` that `text` advises.
fn advised(text: &str) -> Vec<&str> {
    let (_, rest) = text.rsplit_once("`highwater ").unwrap_or_else(|| panic!("no command in {text}"));
    rest.split('`').next().unwrap().split(' ').collect()
}

/// The time that is so many `seconds` ahead of the clock.
fn ahead(seconds: i64) -> String {
    format_micros(SystemClock::default().wall() + seconds * 1_000_000).trim_end_matches('Z').to_owned()
}

fn produce(broker: &str, records: &[String]) {
    let producer: BaseProducer = ClientConfig::new().set("bootstrap.servers", broker).create().unwrap();
    records.iter().for_each(|record| producer.send(BaseRecord::<(), _>::to("in").payload(record)).unwrap());
    producer.flush(Duration::from_secs(60)).unwrap();
}

fn numbers_of(lines: impl Iterator<Item = String>) -> Vec<u64> {
    let mut numbers = Vec::from_iter(lines.map(|line| line.parse::<Value>().unwrap()["n"].as_u64().unwrap()));
    numbers.sort_unstable();
    numbers
}

#[test]
fn each_bad_record_of_a_topic_is_skipped_by_the_command_in_its_error() {
    let broker = broker_with(&[("in", 1), ("out", PARTITIONS)]);
    let at = broker.address();
    let machine = Machine::new(&[]);
    let definition = format!(
        "SET 'checkpoint_interval' = '100 ms'; SET 'checkpoint_retain' = '10000';
         CREATE TABLE texts (n STRING, ts TIMESTAMP(6), WATERMARK FOR ts AS ts) WITH ({});
         CREATE TABLE numbers (n BIGINT) WITH ({});
         INSERT INTO numbers SELECT CAST(n AS BIGINT) FROM texts;",
        topic(&at, "in"),
        topic(&at, "out")
    );
    machine.submit("p", &definition, &["--wait", "--workers", "2"]);
    let record = |n: &str, seconds| json!({ "n": n, "ts": ahead(seconds) }).to_string();
    let written = || numbers_of(committed(&at, "out").into_iter().map(|(_, value)| value));

    let bad = [
        ("{".to_owned(), "offset 1"),
        (record("0", 400 * 86_400), "ahead of the wall clock"),
        (record("x", 0), "offset 7"),
    ];
    for (round, (bad, cause)) in (0..).zip(bad) {
        produce(&at, &[record(&(2 * round).to_string(), 0), bad, record(&(2 * round + 1).to_string(), 0)]);
        let error = &machine.wait_for_status("p", "failed")["error"];
        let help = error["help"].as_str().unwrap();
        assert!(error["detail"].as_str().unwrap().contains(cause) && help.contains("'on_error'"), "{error}");
        assert!(help.ends_with("which loses it"), "{help}");

        let preview = machine.ask(&[&advised(help)[..], &["--dry-run"]].concat());
        assert!(preview.contains("table \"texts\" skips") && machine.describe("p")["status"] == "failed", "{preview}");
        machine.ask(&[&advised(help)[..], &["--wait"]].concat());
        wait_for("rows", || (written() == Vec::from_iter(0..2 * round + 2)).then_some(()));
        assert_eq!(machine.live("p")["refused_rows"], 1);
    }
    assert_eq!(machine.ask(&["server", "audit"]).matches("with a repair: skip record texts:").count(), 3);

    // A follower, its backfill and a replay all read the three records again.
    let with_view = format!(
        "SET 'unbounded_state' = 'true'; {definition} CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n FROM texts;"
    );
    let replayed = machine.ask(&["state", "replay", "p.sql", "--from", "start", "--format", "json"]);
    assert_eq!(numbers_of(replayed.lines().map(str::to_owned)), written());
    machine.submit("p", &with_view, &["--wait"]);
    assert!(machine.ask(&["show", "rows", "p", "SELECT n * 100 FROM v"]).contains("600"));
}

#[test]
fn a_repair_that_cannot_work_is_refused_and_changes_nothing() {
    let machine = Machine::new(&[("in.jsonl", "{\"n\":0}\nnone\n")]);
    machine.submit("copy", COPY, &[]);
    let help = machine.wait_for_status("copy", "failed")["error"]["help"].as_str().unwrap().to_owned();
    machine.append(1..3);
    machine.ask(&[&advised(&help)[..], &["--wait"]].concat());
    machine.wait_for_copies(3);

    let attempt = machine.describe("copy")["attempt"].clone();
    let first_record = format!("{}:0", advised(&help)[3].rsplit_once(':').unwrap().0);
    for (arguments, message) in [
        (["repair", "copy", "--skip-record", &first_record], "has read file"),
        (["repair", "copy", "--skip-record", "17"], "names no record"),
        (["repair", "copy", "--reset-watermark", "numbers"], "has no event time"),
        (["start", "copy", "--reset-watermark", "number"], "did you mean \"numbers\""),
    ] {
        let (code, _, said) = machine.run(&arguments);
        assert!(code == 2 && said.contains(message), "{arguments:?}: {said}");
    }
    assert_eq!(machine.post("/pipelines/copy/repairs", &[], &json!({})).status, 422);
    assert_eq!(machine.describe("copy")["attempt"], attempt);
}

#[test]
fn a_refill_of_a_stopped_pipeline_writes_each_key_again() {
    let broker = broker_with(&[("out", PARTITIONS)]);
    let at = broker.address();
    let machine = Machine::new(&[]);
    let definition = format!(
        "SET 'checkpoint_interval' = '100 ms'; SET 'unbounded_state' = 'true';
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
         CREATE TABLE counts (n BIGINT, times BIGINT, PRIMARY KEY (n) NOT ENFORCED) WITH ({});
         INSERT INTO counts SELECT n, count(*) FROM numbers GROUP BY n;",
        topic(&at, "out")
    );
    machine.append(0..2);
    machine.submit("p", &definition, &[]);
    let written = || numbers_of(committed(&at, "out").into_iter().map(|(_, value)| value));
    wait_for("rows", || (written() == [0, 1]).then_some(()));
    machine.ask(&["stop", "p"]);

    assert!(machine.ask(&["repair", "p", "--refill", "counts", "--wait"]).starts_with("table \"counts\" "));
    machine.ask(&["start", "p", "--restart"]);
    machine.append(2..3);
    wait_for("rows", || written().contains(&2).then_some(()));
    assert_eq!(written(), [0, 0, 1, 1, 2]);
    assert_eq!(machine.ask(&["server", "audit"]).matches("with a repair: refill counts").count(), 1);
}

/// Counts clicks by the second, in a view.
fn counts(settings: &str) -> String {
    format!(
        "SET 'checkpoint_interval' = '100 ms'; SET 'unbounded_state' = 'true'; {settings}
         CREATE TABLE clicks (page STRING, ts TIMESTAMP(6), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
         CREATE MATERIALIZED VIEW counts AS SELECT window_start, page, count(*) AS n
         FROM tumble(clicks, ts, INTERVAL '1' SECOND) GROUP BY window_start, page;"
    )
}

fn click(machine: &Machine, page: &str, seconds_ahead: i64) {
    machine.append_text("in.jsonl", &format!("{}\n", json!({ "page": page, "ts": ahead(seconds_ahead) })));
}

/// Clicks on `page` until a window with it has closed.
fn wait_until_counted(machine: &Machine, page: &str) {
    wait_for(page, || {
        click(machine, page, 0);
        machine.run(&["show", "rows", "p", "SELECT page FROM counts"]).1.contains(page).then_some(())
    });
}

/// Adds a click from the future, and returns the output of `why` once that advises a repair.
fn poison(machine: &Machine) -> String {
    click(machine, "odd", 7200);
    wait_for("advice", || {
        click(machine, "lost", 0);
        Some(machine.run(&["status", "p", "--why"]).1).filter(|why| why.contains("highwater repair"))
    })
}

#[test]
fn a_watermark_from_the_future_is_taken_back_by_the_advice_of_why_or_by_a_lower_limit() {
    let machine = Machine::new(&[("in.jsonl", "")]);
    machine.submit("p", &counts("SET 'checkpoint_retain' = '10000';"), &["--wait", "--workers", "2"]);
    wait_until_counted(&machine, "before");

    let why = poison(&machine);
    let command = advised(why.lines().find(|line| line.contains("highwater repair")).unwrap());
    wait_for("a checkpoint", || {
        machine.ask(&[&command[..], &["--dry-run"]].concat()).contains("goes back").then_some(())
    });
    let effects = machine.ask(&[&command[..], &["--wait"]].concat());
    assert!(
        effects.contains("view \"counts\" has windows that open again") && effects.contains("second row"),
        "{effects}"
    );
    wait_until_counted(&machine, "repaired");
    assert!(machine.ask(&["server", "audit"]).contains("with a repair: reset the watermark of clicks"));
    machine.ask(&["show", "diff", "p", "p.sql", "--set", "checkpoint_retain=10000"]);

    poison(&machine);
    fs::write(machine.path("p.sql"), counts("SET 'max_future' = '5 min';")).unwrap();
    wait_for("a checkpoint", || {
        let dry_run = machine.ask(&["submit", "p.sql", "--dry-run"]);
        dry_run.contains("a restart: the watermark of table \"clicks\" is lowered").then_some(())
    });
    let (code, _, said) = machine.run(&["submit", "p.sql", "--wait"]);
    assert!(code == 0 && said.contains("windows that open again"), "{said}");
    wait_until_counted(&machine, "limited");
}

#[test]
fn a_run_without_checkpoints_advises_a_command_with_all_skipped_records() {
    let definition = "CREATE TABLE t (n BIGINT) WITH ('connector' = 'file', 'path' = 'in.csv', 'format' = 'csv');
        CREATE TABLE o (n BIGINT) WITH ('connector' = 'print', 'print.format' = 'json'); INSERT INTO o SELECT 6 / n FROM t;";
    let machine =
        Machine::unstarted(super::folder_with(&[("p.sql", definition), ("in.csv", "1\nx\n2\nz\n\ny\n3\n")]), None);
    let mut result = machine.run(&["run", "p.sql"]);
    for _ in 0..3 {
        assert_eq!(result.0, 3, "{result:?}");
        result = machine.run(&advised(&result.2));
    }
    assert_eq!((result.0, numbers_of(result.1.lines().map(str::to_owned))), (0, vec![2, 3, 6]), "{result:?}");
}

#[test]
fn a_file_is_repaired_while_it_runs_and_after_it_has_failed() {
    let definition = "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '100 ms';
        CREATE TABLE letters (record STRING, reason STRING) WITH ('connector' = 'print', 'print.format' = 'json');
        CREATE TABLE clicks (page STRING, ts TIMESTAMP(6), WATERMARK FOR ts AS ts)
        WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true', 'on_error' = 'dead_letter(letters)');
        CREATE TABLE counts (page BIGINT) WITH ('connector' = 'print', 'print.format' = 'json');
        INSERT INTO counts SELECT max(CAST(page AS BIGINT)) FROM tumble(clicks, ts, INTERVAL '1' SECOND) GROUP BY window_start;";
    let machine = Machine::unstarted(super::folder_with(&[("p.sql", definition)]), None);
    click(&machine, "home", 0);
    let (code, _, said) = machine.run(&["run", "p.sql"]);
    assert_eq!(code, 3, "{said}");
    assert!(machine.ask(&advised(&said)).contains("the next `highwater run p.sql` makes the repair"));

    let output = fs::File::create(machine.path("printed")).unwrap();
    let run = Run::printing(machine.command(&["run", "p.sql"]), output.into(), machine.path("run.err"));
    let printed = || fs::read_to_string(machine.path("printed")).unwrap();
    let wait_until_printed = |page: &str| {
        wait_for(page, || {
            click(&machine, page, 0);
            printed().contains(&format!(":{page}}}")).then_some(())
        });
    };
    wait_until_printed("1");
    assert_eq!(
        printed().lines().filter(|line| line.contains("home") && line.contains("skipped by a repair")).count(),
        1
    );

    click(&machine, "2", 7200);
    let reset = ["repair", "p.sql", "--reset-watermark", "clicks"];
    wait_for("a checkpoint", || {
        machine.ask(&[&reset[..], &["--dry-run"]].concat()).contains("goes back").then_some(())
    });
    assert!(machine.ask(&[&reset[..], &["--wait"]].concat()).contains("has made the repair"));
    wait_until_printed("3");
    assert_eq!(run.stop().0, 0);
}
