//! The commands print JSON with `--format json`.

use super::{COPY, Machine};
use serde_json::Value;
use std::fs;

#[test]
fn commands_print_json() {
    let machine = Machine::new(&[("one.sql", "SELECT 1 AS n;")]);
    machine.append(0..3);
    let view = "SET 'unbounded_state' = 'true'; CREATE MATERIALIZED VIEW v AS SELECT n FROM numbers;";
    fs::write(machine.path("p.sql"), format!("{COPY} {view}")).unwrap();
    let json = |line: &str| -> Value {
        let printed = machine.follow(line);
        serde_json::from_str(&printed).unwrap_or_else(|error| panic!("{line}: {error} in {printed}"))
    };
    json("submit p.sql --wait --format json");
    machine.wait_for_copies(3);
    assert_eq!(json("run one.sql --format json")["n"], 1);
    assert_eq!(json("status --watch --format json")[0]["name"], "p");
    assert!(json("status p --why --format json").is_array());
    let rows = machine.ask(&["show", "rows", "p", "SELECT count(*) FROM v", "--format", "json"]);
    assert_eq!(serde_json::from_str::<Value>(&rows).unwrap()["rows"][0][0], 3);

    let attempt = machine.describe("p")["attempt"].as_u64();
    assert_eq!(machine.run(&["start", "p", "--restart", "--from-now"]).0, 2);
    json("start p --restart --format json");
    super::wait_for("restart", || (machine.describe("p")["attempt"].as_u64() > attempt).then_some(()));
    machine.wait_for_status("p", "running");
    json("stop p --format json");
    json("state save p kept --format json");

    // The last word points to a part that must be there.
    for (command, part) in [
        ("status", "/0/status"),
        ("status p", "/versions"),
        ("status p --why", "/0/cause"),
        ("show plan p", ""),
        ("show plan p.sql", ""),
        ("show tables p.sql", ""),
        ("show functions tumble", ""),
        ("state ls p", ""),
        ("state show p", ""),
        ("server node ls", "/0/name"),
        ("server audit", ""),
        ("server context ls", ""),
    ] {
        let printed = json(&format!("{command} --format json"));
        assert!(printed.pointer(part).is_some(), "{command}: {printed}");
    }
    assert!(json("server token ann --format json")["token"].is_string());
    assert_eq!(json("server certs a=127.0.0.1 --format json")["node"], "a");
}
