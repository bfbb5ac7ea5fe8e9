//! The commands as clients: how they find their server, and how they show its answers.

use super::{COPY, Machine};
use crate::support::kafka::ClosedPort;
use serde_json::Value;
use std::fs;

#[test]
fn a_context_file_names_servers() {
    let (machine, closed) = (Machine::new(&[]), ClosedPort::new());
    machine.ask(&["server", "context", "set", "staging", &machine.address]);
    machine.ask(&["server", "context", "set", "gone", &format!("http://{}", closed.address)]);
    let by_file = || machine.command(&["status"]).env_remove("HIGHWATER_SERVER").output().unwrap().status.code();
    machine.ask(&["server", "context", "use", "staging"]);
    assert_eq!(by_file(), Some(0));
    machine.ask(&["server", "context", "use", "gone"]);
    assert_eq!(by_file(), Some(4));
    // the environment comes before the current context, and an option before both
    machine.ask(&["status"]);
    assert!(machine.run(&["status", "--context", "gone"]).2.contains(&closed.address));

    let (code, _, said) = machine.run(&["server", "context", "use", "stagign"]);
    assert!(code == 2 && said.contains("did you mean 'staging'?"), "{said}");
    machine.ask(&["server", "context", "rm", "gone"]);
    let listed: Value = serde_json::from_str(&machine.ask(&["server", "context", "ls", "--format", "json"])).unwrap();
    assert!(listed["current"] == "local" && listed["contexts"]["gone"].is_null(), "{listed}");
    fs::write(machine.path("config/highwater/contexts.json"), "{\n\"curent\": 1}").unwrap();
    let (code, _, said) = machine.run(&["status", "--context", "staging"]);
    assert!(code == 2 && said.contains("contexts.json") && said.contains("line 2"), "{said}");
}

#[test]
fn control_characters_of_rows_and_errors_do_not_reach_the_terminal() {
    let machine = Machine::new(&[("in.jsonl", "{\"n\": \"\\u001b[2Jwiped\"}\n")]);
    let cast = COPY.replacen("n BIGINT", "n STRING", 1).replace("SELECT n", "SELECT CAST(n AS BIGINT)");
    machine.submit("cast", &cast, &[]);
    let failed = machine.wait_for_status("cast", "failed");
    assert!(failed["error"]["detail"].as_str().unwrap().contains('\x1b'), "programs get the text as it is: {failed}");
    let commands = [&["status"][..], &["status", "cast"], &["status", "cast", "--why"], &["logs", "cast"]];
    for shown in commands.map(|command| machine.ask(command)).into_iter().chain([machine.said()]) {
        assert!(shown.contains("[2Jwiped") && !shown.contains('\x1b'), "{shown:?}");
    }
    let lines = machine.ask(&["logs", "cast", "--format", "json"]);
    let mut lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    assert!(lines.any(|line| line["line"].as_str().unwrap().starts_with("error: ")));
}
