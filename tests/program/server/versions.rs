//! What runs is what was submitted: a version has its files, a file keeps its checkpoints between `run` and a server, and a submission
//! knows what it replaces.

use super::{COPY, Machine, broker_with, folder_with, topic, wait_for};
use crate::support::kafka::produce_texts;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::fs;
use std::process::Stdio;

impl Machine {
    /// Waits until `sql` over the views of pipeline `name` gives `rows`.
    pub(super) fn wait_for_answer(&self, name: &str, sql: &str, rows: Value) {
        wait_for(&rows.to_string(), || {
            let (_, answer, _) = self.run(&["show", "rows", name, sql, "--format", "json"]);
            (serde_json::from_str::<Value>(&answer).ok()?["rows"] == rows).then_some(())
        });
    }

    /// The exit code and the standard error of a command that must fail.
    fn refusal(&self, arguments: &[&str]) -> (i32, String) {
        let (code, out, error) = self.run(arguments);
        assert_ne!(code, 0, "{arguments:?}: {out}");
        (code, error)
    }
}

fn priced(factor: u32) -> String {
    format!(
        "CREATE TABLE t (n BIGINT) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
         CREATE VIEW priced AS SELECT n * {factor} AS price FROM t;"
    )
}

#[test]
fn an_edit_of_an_included_file_takes_effect_when_it_is_submitted_and_not_before() {
    let job =
        "INCLUDE 'tables.sql'; CREATE MATERIALIZED VIEW v AS SELECT price, count(*) AS n FROM priced GROUP BY price;";
    let machine = Machine::new(&[("tables.sql", &priced(10))]);
    let prices = "SELECT price FROM v ORDER BY price";
    machine.append(1..2);
    machine.submit("job", job, &["--wait"]);
    machine.wait_for_answer("job", prices, json!([[10]]));

    fs::write(machine.path("tables.sql"), priced(100)).unwrap();
    machine.ask(&["stop", "job"]);
    machine.ask(&["start", "job"]);
    machine.append(2..3);
    machine.wait_for_answer("job", prices, json!([[10], [20]]));

    assert!(machine.ask(&["submit", "job.sql", "--wait"]).contains("version 2"));
    machine.append(3..4);
    machine.wait_for_answer("job", prices, json!([[100], [200], [300]]));

    // as the page does: the files of the version that it edits, by their checksums
    fs::remove_file(machine.path("tables.sql")).unwrap();
    let checksum = &machine.describe("job")["versions"][0]["files"]["tables.sql"];
    let edited = |checksum: &Value| {
        let files = json!({ "tables.sql": { "blake3": checksum } });
        machine.post(
            "/pipelines",
            &[],
            &json!({ "definition": format!("{job} -- edited"), "file": "job.sql", "files": files }),
        )
    };
    assert_eq!(edited(checksum).json()["version"], 3);
    assert!(edited(&json!("../mesh-secret")).body.contains("no version has a file with this checksum"));
}

#[test]
#[cfg(feature = "wasm")]
fn the_files_of_a_definition_come_from_a_machine_that_the_server_cannot_read() {
    let order = "syntax = \"proto3\"; import \"common/money.proto\"; message Order { Money price = 1; }";
    let table = format!(
        "CREATE TABLE orders (price ROW<cents BIGINT>) WITH ({}, 'topic.create' = 'true');",
        topic("embedded", "orders")
    )
    .replace("'json'", "'protobuf', 'protobuf.descriptor' = 'protos/shop/order.proto'");
    let job = "INCLUDE '../shared/tables.sql'; INCLUDE '../shared/more/all.sql';
        CREATE FUNCTION fee(cents BIGINT, per_mille BIGINT) RETURNS BIGINT RETURNS NULL ON NULL INPUT LANGUAGE wasm AS 'fee.wasm';
        INSERT INTO orders SELECT named_struct('cents', cents) FROM sales;
        CREATE MATERIALIZED VIEW v AS SELECT max(fee(price.cents, 25)) AS fee FROM orders;";
    let laptop = folder_with(&[
        ("jobs/job.sql", job),
        ("shared/tables.sql", &table),
        ("shared/more/all.sql", "INCLUDE '../tables.sql'; CREATE VIEW sales AS SELECT CAST(1000 AS BIGINT) AS cents;"),
        ("protos/shop/order.proto", order),
        ("protos/common/money.proto", "syntax = \"proto3\"; message Money { int64 cents = 1; }"),
    ]);
    fs::write(laptop.path().join("jobs/fee.wasm"), include_bytes!("../../../examples/wasm/fee.wasm")).unwrap();
    let machine = Machine::new(&[]);
    let submitted = machine.command(&["submit", "jobs/job.sql", "--wait"]).current_dir(laptop.path()).output().unwrap();
    assert!(submitted.status.success(), "{}", String::from_utf8_lossy(&submitted.stderr));
    machine.wait_for_answer("job", "SELECT fee FROM v", json!([[25]]));

    machine.ask(&["stop", "job"]);
    drop(laptop);
    machine.ask(&["start", "job"]);
    machine.wait_for_answer("job", "SELECT fee(fee, 200) FROM v", json!([[5]]));
    let details = machine.describe("job");
    assert_eq!(
        Vec::from_iter(details["versions"][0]["files"].as_object().unwrap().keys()),
        [
            "../shared/more/all.sql",
            "../shared/tables.sql",
            "fee.wasm",
            "protos/common/money.proto",
            "protos/shop/order.proto"
        ]
    );
}

#[test]
fn included_files_behind_links_are_the_same_ones_without_the_links() {
    let view = |name: &str, n: u32| format!("CREATE VIEW {name} AS SELECT {n} AS n;");
    let job = "INCLUDE 'real/x/all.sql'; INCLUDE 'link/all.sql'; INCLUDE 'link/other.sql'; INCLUDE 'w.sql';
        SELECT a.n + b.n + c.n AS total FROM a, b, c;";
    let laptop = folder_with(&[
        ("job.sql", job),
        ("real/x/all.sql", &view("a", 100)),
        ("real/x/other.sql", "INCLUDE '../w.sql';"),
        ("real/w.sql", &view("b", 20)),
        ("w.sql", &view("c", 3)),
    ]);
    std::os::unix::fs::symlink("real/x", laptop.path().join("link")).unwrap();
    let machine = Machine::new(&[]);
    for arguments in [&["run", "job.sql"][..], &["submit", "job.sql", "--wait"]] {
        let output = machine.command(arguments).current_dir(laptop.path()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    assert!(machine.ask(&["logs", "job"]).contains("123"));
    let plan = machine.ask(&["show", "plan", "job"]);
    drop(laptop);
    assert_eq!(machine.ask(&["show", "plan", "job"]), plan);
}

#[test]
fn a_folder_under_another_spelling_is_read_on() {
    let machine = Machine::new(&[("in/0.jsonl", "{\"n\":0}\n")]);
    std::os::unix::fs::symlink("in", machine.path("link")).unwrap();
    let absolute = format!("{}/", machine.path("in").display());
    for (n, path) in (1..).zip(["in/", &absolute, "link/*.jsonl"]) {
        machine.append_text(&format!("in/{n}.jsonl"), &format!("{{\"n\":{n}}}\n"));
        machine.submit("copy", &COPY.replace("in.jsonl", path), &["--wait"]);
        machine.wait_for_copies(n + 1);
        machine.ask(&["stop", "copy"]);
    }
    fs::write(machine.path("copy.sql"), COPY.replace("in.jsonl", "elsewhere/")).unwrap();
    assert!(machine.refusal(&["submit", "copy.sql"]).1.contains("names path 'elsewhere/'"));
}

/// Runs copy.sql without the server until the numbers up to `end` are copied.
fn run_until(machine: &Machine, end: u64) {
    let mut run = machine.command(&["run", "copy.sql"]).stderr(Stdio::null()).spawn().unwrap();
    machine.wait_for_copies(end);
    kill(Pid::from_raw(run.id() as i32), Signal::SIGTERM).unwrap();
    assert!(run.wait().unwrap().success());
}

#[test]
fn a_file_without_a_name_keeps_its_checkpoints_between_run_and_a_server() {
    for (begins_on_server, folder) in [(false, "pipeline"), (true, "copy")] {
        let machine = Machine::new(&[("copy.sql", &format!("SET 'checkpoint_store' = 'checkpoints'; {COPY}"))]);
        for turn in 0..4 {
            machine.append(10 * turn..10 * turn + 10);
            if (turn % 2 == 0) != begins_on_server {
                run_until(&machine, 10 * turn + 10);
                continue;
            }
            machine.ask(&["submit", "copy.sql", "--wait"]);
            machine.wait_for_copies(10 * turn + 10);
            assert!(machine.refusal(&["run", "copy.sql"]).1.contains("a server runs the pipeline"));
            machine.ask(&["state", "save", "copy.sql", &format!("turn-{turn}")]);
            machine.ask(&["stop", "copy"]);
        }
        let folders = fs::read_dir(machine.path("checkpoints")).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(Vec::from_iter(folders), [folder]);
    }
}

#[test]
fn another_topic_is_refused_until_its_positions_may_be_dropped() {
    let (machine, broker) = (Machine::new(&[]), broker_with(&[("staging", 1), ("production", 1)]));
    let send =
        |topic: &str, text: &str| produce_texts(&broker.address(), topic, 0, &[&json!({ "s": text }).to_string()]);
    let reading = |topics: &str| {
        let options = topic(&broker.address(), topics);
        format!(
            "CREATE TABLE t (s STRING) WITH ({options}); CREATE MATERIALIZED VIEW v AS SELECT s, count(*) AS n FROM t GROUP BY s;"
        )
    };
    let all = "SELECT s, n FROM v ORDER BY s";
    send("staging", "s1");
    send("production", "p1");
    machine.submit("job", &reading("staging"), &["--wait"]);
    machine.wait_for_answer("job", all, json!([["s1", 1]]));

    fs::write(machine.path("job.sql"), reading("production")).unwrap();
    let (code, error) = machine.refusal(&["submit", "job.sql"]);
    assert!(
        code == 2 && error.contains("names topic \"production\", but") && error.contains("has read topic \"staging\""),
        "{error}"
    );
    machine.ask(&["submit", "job.sql", "--from-now", "--wait"]);
    send("staging", "s2");
    machine.wait_for_answer("job", all, json!([["p1", 1], ["s1", 1]]));

    // adding a topic needs no flag; removing one keeps the offsets of the other
    machine.submit("job", &reading("production;staging"), &["--wait"]);
    machine.wait_for_answer("job", all, json!([["p1", 1], ["s1", 2], ["s2", 1]]));
    machine.submit("job", &reading("staging"), &["--from-now", "--wait"]);
    send("production", "p2");
    send("staging", "s3");
    machine.wait_for_answer("job", all, json!([["p1", 1], ["s1", 2], ["s2", 1], ["s3", 1]]));
}

#[test]
fn a_submission_that_replaces_another_version_than_it_expects_is_refused() {
    let machine = Machine::new(&[("in.jsonl", ""), ("copy.sql", COPY)]);
    let refused = |version: &str, words: &str| {
        let (code, error) = machine.refusal(&["submit", "copy.sql", "--replaces", version]);
        assert!(code == 5 && error.contains(words), "{error}");
    };
    refused("1", "there is no pipeline 'copy' to replace");
    machine.submit("copy", COPY, &["--replaces", "0"]);
    machine.submit("copy", &format!("{COPY} -- of a colleague"), &["--replaces", "1"]);
    fs::write(machine.path("copy.sql"), format!("{COPY} -- mine")).unwrap();
    refused("1", "has version 2, and this submission replaces version 1");
    refused("0", "there is a pipeline 'copy' already");
    assert_eq!(machine.describe("copy")["versions"].as_array().unwrap().len(), 2);
}

#[test]
fn waiting_ends_with_the_error_of_a_version_that_cannot_start() {
    let bad = "CREATE TABLE bad (n BIGINT) WITH ('connector' = 'file', 'path' = 'bad.jsonl', 'format' = 'json'); SELECT n FROM bad;";
    let failing = COPY.replacen("100 ms", "1 h", 1) + bad;
    let machine = Machine::new(&[("in.jsonl", ""), ("bad.jsonl", "no JSON\n"), ("bad.sql", &failing)]);
    let (code, error) = machine.refusal(&["submit", "bad.sql", "--wait"]);
    assert!(code == 3 && error.contains("bad.jsonl"), "{error}");
    machine.ask(&["rm", "bad"]);

    machine.submit("copy", COPY, &["--wait"]);
    assert!(machine.describe("copy")["checkpoint"].is_u64());
    let (code, error) = machine.refusal(&["submit", "bad.sql", "--name", "copy", "--wait"]);
    assert!(
        code == 3 && error.contains("version 2 on 1 worker was rolled back") && error.contains("bad.jsonl"),
        "{error}"
    );
}
