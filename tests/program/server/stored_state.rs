//! The commands about plans, savepoints and state, with the name of a server's pipeline in place of a file.

use super::{COPY, Machine};
use serde_json::Value;
use std::fs;
use std::io::Write;

#[test]
fn a_name_stands_for_the_file_and_the_store() {
    let machine = Machine::new(&[]);
    machine.append(0..10);
    machine.submit("copy", COPY, &["--wait"]);
    let store = format!("checkpoint_store={}", machine.describe("copy")["store"].as_str().unwrap());
    let as_on_server = ["--set", &store, "--set", "pipeline.name=copy"];
    for format in ["text", "json", "mermaid"] {
        let of_file = machine.ask(&[&["show", "plan", "copy.sql", "--format", format][..], &as_on_server].concat());
        assert_eq!(machine.ask(&["show", "plan", "copy", "--format", format]), of_file);
    }

    assert!(machine.ask(&["state", "save", "copy", "weekly"]).starts_with("savepoint weekly: checkpoint"));
    assert_eq!(machine.run(&["state", "save", "copy", "weekly"]).0, 2);
    let listed: Value = machine.ask(&["state", "ls", "copy", "--format", "json"]).parse().unwrap();
    assert_eq!(listed["savepoints"][0]["name"], "weekly");
    assert!(machine.ask(&["state", "show", "copy", "--savepoint", "weekly"]).contains("in.jsonl"));
    assert!(
        machine.run(&["state", "show", "copy", "--savepoint", "../other"]).2.contains("not a name for a savepoint")
    );
    machine.ask(&["state", "rm", "copy", "--savepoint", "weekly"]);
    assert!(!machine.ask(&["state", "ls", "copy"]).contains("weekly"));
    assert!(machine.run(&["state", "rm", "copy", "--all"]).2.contains("has not stopped"));
}

#[test]
fn a_pipeline_that_is_removed_with_its_state_begins_anew() {
    let machine = Machine::new(&[]);
    machine.append(0..10);
    machine.submit("copy", COPY, &["--wait"]);
    machine.wait_for_copies(10);
    let proofs = || fs::read_dir(machine.path("state/store/copy/proven")).into_iter().flatten().count();
    super::wait_for("end of the probation", || (proofs() > 0).then_some(()));
    assert!(machine.ask(&["rm", "copy", "--drop-state"]).contains("the state in"));
    assert!(machine.ask(&["status"]).contains("there are no pipelines"));
    assert_eq!(proofs(), 0, "the next pipeline of that name would count as proven");
    fs::remove_dir_all(machine.path("out")).unwrap();
    machine.submit("copy", COPY, &["--wait"]);
    machine.wait_for_copies(10);
}

#[test]
fn a_query_prints_values_as_they_are() {
    let machine = Machine::new(&[("in.jsonl", "{\"s\": \"a\\u001b[2J\", \"d\": 123456789012345678901.23}\n")]);
    let job = "CREATE TABLE t (s STRING, d DECIMAL(30, 2)) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
        CREATE MATERIALIZED VIEW v AS SELECT s, max(d) AS d FROM t GROUP BY s;";
    machine.submit("job", job, &["--wait"]);
    let shown = super::wait_for("row", || {
        Some(machine.ask(&["show", "rows", "job", "SELECT * FROM v"])).filter(|shown| shown.lines().count() == 2)
    });
    assert!(shown.contains("123456789012345678901.23") && !shown.contains('\u{1b}'), "{shown}");
}

#[test]
fn a_pipeline_that_has_failed_is_removed_with_its_state() {
    let machine = Machine::new(&[]);
    machine.append(0..10);
    machine.submit("copy", COPY, &["--wait"]);
    machine.wait_for_copies(10);
    let mut input = fs::OpenOptions::new().append(true).open(machine.path("in.jsonl")).unwrap();
    input.write_all(b"no JSON\n").unwrap();
    machine.wait_for_status("copy", "failed");
    assert!(machine.ask(&["rm", "copy", "--drop-state"]).contains("the state in"));
}
