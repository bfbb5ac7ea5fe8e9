//! Definitions that a server has stored with settings that are gone.

use super::{COPY, Machine, wait_for};
use highwater_checkpoint::journal::Journal;
use highwater_checkpoint::seal::checksum;
use highwater_checkpoint::store::Store;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::fs;

const TABLE: &str = "SET 'checkpoint_interval' = '100 ms';
    CREATE TABLE t WITH ('connector' = 'file', 'path' = 't.jsonl', 'format' = 'json', 'scan.follow' = 'true');";

/// It needs a ROW, and the current inference gives a MAP.
const VIEW: &str = "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n FROM (SELECT cart.* FROM t);";

/// Restarts the server with a further `version` of pipeline `old`, as 0.5.0 has recorded it. It includes `included`.
fn store_version(machine: &mut Machine, version: u64, text: &str, included: &str, settings: &Value) {
    machine.end(Signal::SIGTERM);
    let store = Store::open(machine.path("store").to_str().unwrap(), "_cluster").unwrap();
    let included_checksum = checksum(included.as_bytes());
    store.create(&format!("definitions/old/{version}"), text.to_owned().into()).unwrap();
    store.create(&format!("files/{included_checksum}"), included.to_owned().into()).unwrap();

    let mut log = Journal::<Value>::read(&store).unwrap();
    let first_with = |field: &str| log.records().iter().find(|(_, it)| it.get(field).is_some()).unwrap().1.clone();
    let mut define = first_with("definition");
    let mut set_spec = first_with("spec");
    define["pipeline"] = "old".into();
    define["version"] = version.into();
    let definition = define["definition"].as_object_mut().unwrap();
    definition.remove("language").unwrap();
    definition.remove("sinks");
    definition.remove("views");
    definition.insert("blake3".into(), checksum(text.as_bytes()).into());
    definition.insert("files".into(), json!({"included.sql": included_checksum}));
    definition.insert("settings".into(), settings.clone());
    set_spec["pipeline"] = "old".into();
    set_spec["spec"]["version"] = version.into();
    set_spec.as_object_mut().unwrap().remove("request");
    for record in [define, set_spec] {
        log.append_next(record).unwrap().unwrap();
    }
    machine.start();
}

/// Appends a row, and waits until `version` has counted it as the last of `rows`, and has a checkpoint.
fn count_row(machine: &Machine, version: u64, rows: u64) {
    machine.append_text("t.jsonl", "{\"cart\":{\"1\":2}}\n");
    wait_for("the count", || {
        let found = machine.http("GET /api/v1/pipelines/old", &[], "").json();
        assert!(found["status"] != "failed" && found["version"] == version, "{found}");
        let has_checkpoint = found["checkpoint"].as_u64() > found["attempts"][0]["after_checkpoint"].as_u64();
        let answer = machine.post("/pipelines/old/query", &[], &json!({"sql": "SELECT n FROM v"}));
        let is_counted = answer.status == 200 && answer.json()["rows"] == json!([[rows]]);
        (found["attempts"][0]["version"] == version && has_checkpoint && is_counted).then_some(())
    });
}

#[test]
fn stored_versions_start_and_a_rollback_returns_to_them() {
    let mut machine = Machine::unstarted(super::folder_with(&[("in.jsonl", "")]), Some("one"));
    machine.start();
    machine.submit("template", COPY, &[]);
    machine.ask(&["rm", "template"]);
    machine.append_text("t.jsonl", "{\"cart\":{\"1\":2}}\n");

    // The pipeline has no columns yet, so only the old inference lets it start.
    let first = format!("SET 'plan_revision' = '1'; SET python.loading = legacy; INCLUDE 'included.sql'; {VIEW}");
    let included = format!("{TABLE} SET 'schema_inference' = 'legacy';");
    store_version(&mut machine, 1, &first, &included, &json!({"plan_revision": "3", "python.loading": "project"}));
    count_row(&machine, 1, 2);

    // This one is accepted only with the columns of the checkpoint.
    store_version(&mut machine, 2, &format!("INCLUDE 'included.sql'; {VIEW}"), TABLE, &json!({}));
    count_row(&machine, 2, 3);

    fs::write(machine.path("included.sql"), &included).unwrap();
    fs::write(machine.path("old.sql"), &first).unwrap();
    let (code, _, said) = machine.run(&["submit", "old.sql"]);
    assert!(code != 0 && said.contains("plan_revision"), "{said}");

    machine.ask(&["rollback", "old", "--to", "1"]);
    count_row(&machine, 1, 4);
    machine.ask(&["rollback", "old", "--to", "2"]);
    count_row(&machine, 2, 5);
}
