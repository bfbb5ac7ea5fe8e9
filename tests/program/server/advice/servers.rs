//! Advice about the options of a server.

use super::super::{Machine, folder_with, wait_for};
use super::{FOLLOWED, listing};
use nix::sys::signal::Signal;
use std::fs;
use std::sync::Arc;

#[test]
fn advised_options_let_a_server_run_the_definition() {
    for (path, flag) in [("${env:INPUT}", "--env"), ("${file:keys/input}", "--secrets")] {
        let files = [("data/in.jsonl", "{\"n\":1}\n"), ("keys/input", "data/in.jsonl")];
        let mut machine = Machine::with(&files, &["--files", "data"], &[("INPUT", "data/in.jsonl")]);
        fs::write(machine.path("p.sql"), listing(&FOLLOWED.replace("in.jsonl", path))).unwrap();
        let option = machine.provoke("submit p.sql --wait").flag(flag, 1).replace("DIR", "keys");

        machine.end(Signal::SIGTERM);
        machine.options.extend(option.split(' ').map(str::to_owned));
        machine.start();
        machine.follow("submit p.sql --wait");
        machine.expect_numbers(&[1]);
    }
}

#[test]
fn advised_options_let_a_second_server_start() {
    let first = Machine::new(&[]);
    let port = first.address.rsplit(':').next().unwrap();
    let taken_port = first.provoke(&format!("server --dir other --port {port}"));
    assert!(first.follow(&taken_port.command("status")).contains("no pipelines"));
    let taken_folder = first.provoke("server --port 0 --dir state --store other/store");
    let taken_store = first.provoke("server --port 0 --dir other --store state/store");

    let (port, folder) = (taken_port.flag("--port", 0), taken_folder.flag("--dir", 0));
    for (flag, value, nodes) in [("--store", "other/store", 1), ("--name", "second", 2)] {
        let mut arguments = vec!["server", &port, "0", &folder, "other"];
        let flag = taken_store.flag(flag, 0);
        arguments.extend([flag.as_str(), value]);
        if nodes == 2 {
            arguments.extend(["--store", "state/store"]);
        }
        let mut second = Machine::unstarted(Arc::clone(&first.folder), Some("other"));
        second.spawn(second.command(&arguments));
        wait_for("nodes", || (second.get("nodes").as_array()?.len() == nodes).then_some(()));
        second.end(Signal::SIGTERM);
    }
}

#[test]
fn advised_commands_make_the_files_of_a_protected_server() {
    let mut machine = Machine::unstarted(folder_with(&[]), None);
    let protected = "server --port 0 --dir state --tls certs/node --tokens tokens";
    machine.follow(&format!("{} node=127.0.0.1", machine.provoke(protected).command("server certs")));
    let token = machine
        .follow(&machine.provoke(protected).command("server token").replace("NAME", "ann").replace("ROLE", "read"));
    machine.spawn(machine.command(&Vec::from_iter(protected.split(' '))));

    machine.environment = vec![("HIGHWATER_TOKEN", token.trim().to_owned())];
    let trust = machine
        .provoke("status")
        .command("server context set")
        .replace("NAME URL", &format!("test {}", machine.address));
    machine.follow(&trust.replace("FILE", "certs/ca.pem"));
    assert!(machine.follow("status --context test").contains("no pipelines"));
}
