//! A cluster has nodes of this release and the last. A stand-in for an older node has a record in the log, and answers heartbeats.

use super::{COPY, Machine, folder_with, own_network, wait_for};
use highwater_checkpoint::journal::Journal;
use highwater_checkpoint::store::Store;
use highwater_server::child::host;
use serde_json::{Value, json};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

const REFUSAL: &str = "node 'old' runs a release before 0.5.0";

fn append(machine: &Machine, record: &Value) -> u64 {
    let store = Store::open(machine.path("store").to_str().unwrap(), "_cluster").unwrap();
    wait_for("append", || Journal::<Value>::read(&store).unwrap().append_next(record.clone()).unwrap())
}

/// Lets node `old` join with `version`, and returns the number of its record.
fn join(machine: &Machine, version: &str) -> u64 {
    let listener = TcpListener::bind(format!("{}1:0", own_network())).unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let record = json!({ "at": 1, "kind": "join", "name": "old", "address": address, "host": host(), "process": 0, "began": 0,
        "slots": 0, "version": version });
    let joined = append(machine, &record);

    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // A heartbeat is a flat JSON object, so its first closing brace ends the request.
            let mut request = Vec::new();
            let _ = BufReader::new(&stream).read_until(b'}', &mut request);
            let Some(body) = request.iter().position(|byte| *byte == b'{') else { continue };
            let heartbeat: Value = serde_json::from_slice(&request[body..]).unwrap_or_default();
            let reply = json!({ "joined": joined, "term": 0, "log": heartbeat["log"] }).to_string();
            let _ = write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{reply}", reply.len());
        }
    });
    joined
}

#[test]
fn a_server_does_not_stay_beside_a_live_node_from_before_the_last_release() {
    let mut machine = Machine::unstarted(folder_with(&[("copy.sql", COPY)]), Some("a"));
    machine.append(0..3);
    join(&machine, "0.4.0");
    let mut command = machine.command(&["server", "--port", "0", "--dir", "a", "--name", "a", "--store", "store"]);
    machine.server = Some(command.stderr(File::create(machine.path("a.err")).unwrap()).spawn().unwrap());
    wait_for("refusal", || machine.said().contains("error:").then_some(()));
    let status = machine.server.take().unwrap().wait().unwrap();
    let said = Vec::from_iter(machine.said().split_whitespace()).join(" ");
    assert!(status.code() == Some(2) && said.contains(REFUSAL) && said.contains("upgrade them to 0.5.0"), "{said}");

    join(&machine, "0.5.0");
    machine.start();
    machine.ask(&["submit", "copy.sql"]);
    machine.wait_for_copies(3);
}

#[test]
fn an_older_node_that_joins_later_is_drained_and_blocks_submissions_until_it_leaves() {
    let mut machine = Machine::unstarted(folder_with(&[("copy.sql", COPY)]), Some("a"));
    machine.append(0..3);
    machine.start();
    machine.ask(&["submit", "copy.sql", "--wait"]);

    let joined = join(&machine, "0.1.0");
    // A server without peers reads the log when it appends to it.
    machine.ask(&["start", "copy", "--restart"]);
    wait_for("warning", || machine.said().contains(REFUSAL).then_some(()));
    assert!(machine.ask(&["server", "audit"]).contains("drain"));
    let (code, _, said) = machine.run(&["submit", "copy.sql", "--workers", "2"]);
    assert!(code == 2 && said.contains(REFUSAL), "{said}");
    machine.append(3..6);
    machine.wait_for_copies(6);

    append(&machine, &json!({ "at": 2, "kind": "leave", "node": "old", "joined": joined }));
    wait_for("submission", || (machine.run(&["submit", "copy.sql", "--workers", "2"]).0 == 0).then_some(()));
}
