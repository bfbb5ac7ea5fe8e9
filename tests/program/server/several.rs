//! Several servers that share a store: whichever of them dies, freezes or is stopped, each pipeline goes on, and every row is written once.

use super::{COPY, Machine, folder_with, topic, wait_for};
use highwater_checkpoint::journal::Journal;
use highwater_checkpoint::store::Store;
use highwater_runtime::process::spawn::descendants;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::sync::Arc;

/// Three servers of one cluster, and definitions in the folder that they share.
pub(super) fn cluster(files: &[(&str, &str)]) -> [Machine; 3] {
    cluster_that_rebalances("off", files)
}

fn cluster_that_rebalances(after: &str, files: &[(&str, &str)]) -> [Machine; 3] {
    let folder = folder_with(files);
    let machines = ["a", "b", "c"].map(|name| {
        let folder = Arc::clone(&folder);
        let mut machine = Machine::unstarted(folder, Some(name));
        machine.options = vec![format!("--rebalance-after={after}")];
        machine.start();
        machine
    });
    wait_for("nodes", || (ready(&machines[2]) == 3).then_some(()));
    machines
}

fn nodes(machine: &Machine) -> Vec<Value> {
    serde_json::from_str(&machine.ask(&["server", "node", "ls", "--format", "json"])).unwrap()
}

/// The nodes that take pipelines.
fn ready(machine: &Machine) -> usize {
    nodes(machine).iter().filter(|node| node["status"] == "ready").count()
}

/// Index of the server that runs `pipeline`.
pub(super) fn runner(asked: &Machine, pipeline: &str) -> usize {
    let running = asked.wait_for_status(pipeline, "running");
    ["a", "b", "c"].iter().position(|name| running["node"] == *name).unwrap()
}

/// A server other than `machines[number]`.
pub(super) fn other(machines: &[Machine; 3], number: usize) -> &Machine {
    &machines[(number + 1) % 3]
}

/// Sends `signal` to a server and all its processes.
fn signal(machine: &Machine, signal: Signal) {
    let server = machine.server.as_ref().unwrap().id();
    for process in descendants(server).into_iter().chain([server]) {
        // one may have ended a moment ago
        let _ = kill(Pid::from_raw(process as i32), signal);
    }
}

#[test]
fn whichever_server_dies_each_row_is_written_once() {
    let idle = "CREATE TABLE few (n BIGINT) WITH ('connector' = 'file', 'path' = 'few.jsonl', 'format' = 'json', 'scan.follow' = 'true');
        CREATE TABLE printed (n BIGINT) WITH ('connector' = 'print', 'print.format' = 'json');
        INSERT INTO printed SELECT n FROM few;";
    let mut machines = cluster(&[("copy.sql", COPY), ("idle.sql", idle), ("few.jsonl", "{\"n\":7}\n")]);
    machines[0].append(0..10);
    // any server takes any request
    machines[2].ask(&["submit", "copy.sql"]);
    machines[1].wait_for_copies(10);
    let first = runner(&machines[1], "copy");
    machines[1].ask(&["submit", "idle.sql"]);
    let idle = runner(&machines[2], "idle");
    assert_ne!(first, idle, "each pipeline goes where there is most room");
    let listed = machines[2].ask(&["status"]);
    assert!(listed.contains("node") && listed.contains("running"), "{listed}");
    // and looks into any process
    for machine in &machines {
        let live = || machine.http("GET /api/v1/pipelines/copy/live", &[], "").json();
        wait_for("facts", || live()["epoch"].as_u64());
        wait_for("output", || machine.ask(&["logs", "idle"]).contains("{\"n\":7}").then_some(()));
    }

    // the one that runs the pipeline dies
    machines[first].end(Signal::SIGKILL);
    machines[idle].append(10..20);
    machines[idle].wait_for_copies(20);
    assert_eq!(machines[idle].describe("idle")["attempt"], 1, "the other pipeline is left alone");

    // it comes back, and changes nothing by itself
    machines[first].start();
    wait_for("nodes", || (ready(&machines[first]) == 3).then_some(()));
    let second = runner(&machines[first], "copy");
    assert_eq!(machines[first].describe("copy")["attempt"], 2);

    // frozen, its pipeline goes on elsewhere; when it wakes up nothing is written twice
    signal(&machines[second], Signal::SIGSTOP);
    machines[second].append(20..30);
    other(&machines, second).wait_for_copies(30);
    signal(&machines[second], Signal::SIGCONT);
    wait_for("nodes", || (ready(&machines[second]) == 3).then_some(()));
    machines[second].append(30..40);
    machines[second].wait_for_copies(40);

    // the leader dies, and whatever runs elsewhere does not notice
    let all = nodes(&machines[0]);
    let leader = all.iter().position(|node| node["leads"] == true).unwrap();
    let asked = other(&machines, leader);
    let before = ["copy", "idle"].map(|name| (name, runner(asked, name), asked.describe(name)["attempt"].clone()));
    machines[leader].end(Signal::SIGKILL);
    let asked = other(&machines, leader);
    wait_for("leader", || {
        nodes(asked).iter().any(|node| node["leads"] == true && node["status"] == "ready").then_some(())
    });
    asked.append(40..50);
    asked.wait_for_copies(50);
    for (name, at, attempt) in before {
        match at == leader {
            true => wait_for("next attempt", || (asked.describe(name)["attempt"] != attempt).then_some(())),
            false => assert_eq!(asked.describe(name)["attempt"], attempt, "{name} was left alone"),
        }
    }
}

#[test]
fn pipelines_of_a_drained_or_stopped_server_go_on_elsewhere() {
    let mut machines = cluster(&[("copy.sql", COPY)]);
    machines[0].append(0..10);
    machines[0].ask(&["submit", "copy.sql"]);
    machines[0].wait_for_copies(10);
    let names = ["a", "b", "c"];

    let first = runner(&machines[0], "copy");
    let asked = other(&machines, first);
    let (code, _, said) = asked.run(&["server", "node", "drain", "d"]);
    assert!(code == 2 && said.contains("there is no node 'd'"), "{said}");
    let drained = asked.ask(&["server", "node", "drain", names[first]]);
    assert_eq!(drained, format!("{} is drained: its pipelines resume on other nodes\n", names[first]));
    asked.append(10..20);
    asked.wait_for_copies(20);
    let second = runner(asked, "copy");
    assert_ne!(first, second);
    assert_eq!(asked.describe("copy")["attempts"][1]["how"], "stopped");

    machines[second].end(Signal::SIGTERM);
    let third = 3 - first - second;
    machines[third].append(20..30);
    machines[third].wait_for_copies(30);
    assert_eq!(runner(&machines[third], "copy"), third);
    let attempts = machines[third].describe("copy")["attempts"].clone();
    assert!(attempts[0]["took_over"] == true && attempts[1]["took_over"] == true, "{attempts}");
    let (code, _, said) = machines[third].run(&["server", "node", "drain", names[third]]);
    assert!(code == 2 && said.contains("no other node could take the pipelines"), "{said}");

    // started again, both take pipelines
    machines[first].end(Signal::SIGTERM);
    machines[first].start();
    machines[second].start();
    wait_for("nodes", || (ready(&machines[second]) == 3).then_some(()));
    assert_eq!(machines[second].describe("copy")["attempt"], 3);
}

#[test]
fn a_name_and_a_folder_belong_to_one_server() {
    let machines = cluster(&[]);
    let server = |arguments: &[&str]| {
        let common = ["server", "--port", "0", "--store", "store"];
        machines[0].run(&[&common, arguments].concat())
    };
    let (code, _, said) = server(&["--dir", "d", "--name", "a"]);
    assert!(code == 2 && said.contains("a server uses this store already") && said.contains("--name"), "{said}");
    let (code, _, said) = server(&["--dir", "a", "--name", "d"]);
    assert!(code == 2 && said.contains("another server uses the folder") && said.contains("--dir"), "{said}");
    let (code, _, said) = server(&["--dir", "d", "--name", "d/e"]);
    assert!(code == 2 && said.contains("'d/e' is not a name for a node"), "{said}");
}

/// The log of a server from before servers had names: its process has died, and its pipeline goes on.
#[test]
fn the_log_of_a_server_without_a_name_opens() {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let here = folder.path().display().to_string();
    let place = format!("{here}/state/store");
    let store = Store::open(&place, "_cluster").unwrap();
    store.put("definitions/copy/1", COPY.into()).unwrap();
    let definition = json!({ "file": "copy.sql", "blake3": "", "folder": here, "directory": here, "store": place });
    let spec = json!({ "state": "running", "version": 1, "workers": 1, "processes": 1 });
    let records = [
        json!({ "at": 1, "kind": "lead", "term": 1, "cluster": "0123456789abcdef", "address": "http://127.0.0.1:7420",
            "host": "gone", "process": 7, "began": 7, "version": "0.1.0" }),
        json!({ "at": 2, "kind": "define", "pipeline": "copy", "version": 1, "definition": definition }),
        json!({ "at": 3, "kind": "set_spec", "pipeline": "copy", "spec": spec }),
        json!({ "at": 4, "kind": "place", "pipeline": "copy", "attempt": 1, "spec": 3, "version": 1, "checkpoint": null,
            "first": false }),
    ];
    let mut log = Journal::<Value>::read(&store).unwrap();
    records.into_iter().for_each(|record| assert!(log.append_next(record).unwrap().is_some()));
    let mut machine = Machine::unstarted(folder, None);
    machine.append(0..10);
    machine.start();
    machine.wait_for_copies(10);
    let described = machine.describe("copy");
    assert_eq!(described["attempts"][1]["how"], "died with its server", "{described}");
    assert_eq!(described["versions"].as_array().unwrap().len(), 1);
}

#[test]
fn why_names_a_missing_node_and_a_silent_leader() {
    let [a, b, c] = cluster(&[]);
    let pinned = format!(
        "CREATE TABLE t (n BIGINT) WITH ({}, 'topic.create' = 'true'); SELECT n FROM t;",
        topic("embedded", "t")
    );
    a.ask(&["server", "node", "drain", "c"]);
    wait_for("drained node", || (ready(&b) == 2).then_some(()));
    c.submit("pinned", &pinned, &[]);
    let leads =
        |machine: &Machine| nodes(&c).iter().any(|node| node["leads"] == true && node["name"].as_str() == machine.node);
    let (leader, follower) = if leads(&a) { (&a, &b) } else { (&b, &a) };
    wait_for("pipeline", || follower.ask(&["status"]).contains("pinned").then_some(()));
    follower.explains("pinned", "not_placed", "node 'c', which is drained");
    signal(leader, Signal::SIGSTOP);
    follower.explains("pinned", "no_leader", ", is silent, so no pipeline is scheduled");
}

#[test]
fn a_pipeline_on_several_nodes_outlives_each_of_them_with_the_same_workers() {
    let mut machines = cluster(&[("copy.sql", COPY)]);
    let runs_on = |asked: &Machine, nodes: Value, end: u64| {
        let is_there = || {
            let details = asked.describe("copy");
            let mut found = details["nodes"].as_array()?.clone();
            found.sort_by_key(Value::to_string);
            (details["status"] == "running" && Value::from(found) == nodes).then_some(())
        };
        wait_for(&format!("attempt on {nodes}"), is_there);
        asked.append(end - 10..end);
        asked.wait_for_copies(end);
        wait_for("facts of all workers", || {
            (asked.live("copy")["steps"][0]["busy"].as_array()?.len() == 6).then_some(())
        });
    };
    machines[0].append(0..0);
    machines[0].ask(&["submit", "copy.sql", "--processes", "3", "--workers", "2"]);
    runs_on(&machines[2], json!(["a", "b", "c"]), 10);
    assert!(nodes(&machines[1]).iter().all(|node| node["workers"] == 2));
    wait_for("metrics", || machines[2].http("GET /metrics", &[], "").body.contains("process=\"2\"").then_some(()));
    assert_eq!(machines[1].http("GET /api/v1/pipelines/copy/samples", &[], "").json()["late"], json!([]));
    for machine in &machines {
        assert_eq!(machine.get("pipelines/copy/sinks")[0]["rows"][0], json!([9]));
        wait_for("history", || machine.get("pipelines/copy/history")["points"].get(0).cloned());
    }
    machines[2].end(Signal::SIGKILL);
    runs_on(&machines[0], json!(["a", "b"]), 20);
    machines[0].ask(&["server", "node", "drain", "b"]);
    runs_on(&machines[1], json!(["a"]), 30);
    assert_eq!(machines[1].describe("copy")["attempts"][1]["how"], "stopped");
    machines[2].start();
    wait_for("nodes", || (ready(&machines[0]) == 2).then_some(()));
    machines[0].ask(&["start", "copy", "--restart"]);
    runs_on(&machines[0], json!(["a", "c"]), 40);
    assert!(machines[0].ask(&["stop", "copy", "--drain"]).contains("has finished"));
}

#[test]
fn three_workers_share_two_nodes_until_the_third_returns() {
    let mut machines = cluster_that_rebalances("1s", &[("copy.sql", COPY), ("in.jsonl", "")]);
    let runs_with = |asked: &Machine, workers: Value, end: u64| {
        wait_for(&format!("workers {workers}"), || {
            let found: Value = asked.get("nodes").as_array()?.iter().map(|node| node["workers"].clone()).collect();
            (found == workers).then_some(())
        });
        asked.append(end - 10..end);
        asked.wait_for_copies(end);
        wait_for("facts of all workers", || {
            (asked.live("copy")["steps"][0]["busy"].as_array()?.len() == 3).then_some(())
        });
    };
    machines[2].end(Signal::SIGTERM);
    wait_for("nodes", || (ready(&machines[0]) == 2).then_some(()));
    // if the move repeated this option, rows would be copied twice
    machines[0].ask(&["submit", "copy.sql", "--processes", "3", "--reprocess", "beginning"]);
    runs_with(&machines[0], json!([2, 1]), 10);
    assert_eq!(machines[1].get("pipelines/copy/sinks")[0]["rows"][0], json!([9]));
    wait_for("metrics", || machines[1].http("GET /metrics", &[], "").body.contains("process=\"2\"").then_some(()));

    machines[2].start();
    runs_with(&machines[0], json!([1, 1, 1]), 20);
    assert_eq!(machines[0].describe("copy")["attempts"][1]["how"], "stopped");
    assert_eq!(machines[0].get("audit")[0]["change"], "move to rebalance the cluster");
}

#[test]
fn restarts_by_servers_on_one_host_are_no_takeovers() {
    let machines = cluster(&[("copy.sql", COPY), ("in.jsonl", "")]);
    machines[0].ask(&["submit", "copy.sql"]);
    for round in 0..5 {
        machines[0].append(round..round + 1);
        machines[0].wait_for_copies(round + 1);
        let server = machines[runner(&machines[0], "copy")].server.as_ref().unwrap().id();
        descendants(server)
            .into_iter()
            .for_each(|process| kill(Pid::from_raw(process as i32), Signal::SIGKILL).unwrap());
    }
    machines[0].append(5..6);
    machines[0].wait_for_copies(6);
}
