//! A server that takes over the store and the directory of a release, and keeps that release's API and metrics.
//!
//! tests/released/server/make.sh says what the release's server has done.

use super::{Machine, PATIENCE, own_network, wait_for};
use crate::released::archive::{
    list, name_of, of_each_release, read, release_names, relocate_files, unpack, written_rows,
};
use crate::released::formats::reader::assert_last_release_reads;
use highwater_checkpoint::feed::{Base, Feed, FollowerId};
use highwater_checkpoint::journal::Journal;
use highwater_checkpoint::store::Store;
use highwater_server::child::host;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The parts of `old` that `new` lacks or has changed. An array may have more elements, an object more fields.
fn find_lost(old: &Value, new: &Value, path: &str) -> Vec<String> {
    match (old, new) {
        (Value::Object(old), _) => {
            old.iter().flat_map(|(key, old)| find_lost(old, &new[key], &format!("{path}.{key}"))).collect()
        }
        (Value::Array(old), Value::Array(new)) => {
            let lost = old.iter().filter(|old| !new.iter().any(|new| find_lost(old, new, path).is_empty()));
            lost.map(|old| format!("{path} lacks {old}")).collect()
        }
        _ if old == new => Vec::new(),
        _ => vec![format!("{path} was {old}, and is {new}")],
    }
}

#[track_caller]
fn assert_keeps(old: &Value, new: &Value, what: &str) {
    let lost = find_lost(old, new, what);
    assert!(lost.is_empty(), "{}", lost.join("\n"));
}

/// The names and types of the metrics in a scrape, and each name with each of its labels.
fn describe_metrics(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for line in text.lines() {
        if line.starts_with("# TYPE ") {
            found.insert(line.to_owned());
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let labels = labels.split(',').map(|label| label.split(['=', '}']).next().unwrap());
            found.extend(labels.map(|label| format!("{name} has the label {label}")));
        }
    }
    found
}

/// Waits until the server has all metrics of `released`: some appear only with a checkpoint or a watermark.
fn assert_keeps_metrics(machine: &Machine, released: &str) {
    let released = describe_metrics(released);
    let start = Instant::now();
    loop {
        let missing = &released - &describe_metrics(&machine.http("GET /metrics", &[], "").body);
        if missing.is_empty() {
            return;
        }
        assert!(start.elapsed() < PATIENCE, "{missing:#?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Unpacks the folder of a release's server, as if that server had run there.
fn machine_of(archive: &Path) -> Machine {
    let machine = Machine::unstarted(Arc::new(unpack(archive)), Some("one"));
    let old = read(&machine.path("folder.txt"));
    let new = machine.folder.path().canonicalize().unwrap();
    let new = new.to_str().unwrap();
    relocate_files(machine.folder.path());
    for answer in list(&machine.path("answers")) {
        fs::write(&answer, read(&answer).replace(old.trim(), new)).unwrap();
    }
    machine
}

fn released_answer(machine: &Machine, name: &str) -> Value {
    read(&machine.path(&format!("answers/{name}.json"))).parse().unwrap()
}

fn wait_for_totals(machine: &Machine, end: u64) {
    let row = wait_for("totals", || {
        let answer = machine.post("/pipelines/totals/query", &[], &json!({"sql": "SELECT n, total FROM totals"}));
        let row = (answer.status == 200).then(|| answer.json()["rows"][0].clone())?;
        (row[0].as_u64()? >= end).then_some(row)
    });
    assert_eq!(row, json!([end, (0..end).sum::<u64>()]));
}

fn read_cluster_log(machine: &Machine) -> Vec<Value> {
    let files = list(&machine.path("store/_cluster/log"));
    let mut entries: Vec<Value> = files.iter().map(|file| read(file).parse().unwrap()).collect();
    entries.sort_by_key(|entry| entry["number"].as_u64());
    entries.iter().map(|entry| entry["record"].clone()).collect()
}

/// The paths of the fields in `value`, at every depth.
fn field_paths(value: &Value, path: &str) -> BTreeSet<String> {
    let fields = value.as_object().into_iter().flatten();
    fields.flat_map(|(key, value)| field_paths(value, &format!("{path}.{key}"))).chain([path.to_owned()]).collect()
}

/// During a rolling upgrade the release's servers read the `appended` records. They ignore unknown fields, but not an unknown kind or a
/// missing field. They also keep the processes of both programs apart, which takes a higher version.
fn assert_allows_rolling_upgrade(released: &[Value], appended: &[Value]) {
    for record in appended {
        // The release reads a handover both by itself and in the field `newer`, where it has put its own.
        let of_same_kind =
            released.iter().map(|old| old.get("newer").unwrap_or(old)).filter(|old| old["kind"] == record["kind"]);
        let required = of_same_kind.map(|old| field_paths(old, "")).reduce(|common, fields| &common & &fields);
        let required = required.unwrap_or_else(|| panic!("the release has written no record like {record}"));
        let missing = &required - &field_paths(record, "");
        assert!(missing.is_empty(), "{record} lacks {missing:?}");
    }
    let version_in = |records: &[Value]| -> Vec<u64> {
        let join = records.iter().find(|record| record["kind"] == "join").unwrap();
        join["version"].as_str().unwrap().split(['.', '-']).map_while(|number| number.parse().ok()).collect()
    };
    assert!(version_in(appended) > version_in(released), "raise the version after a release");
}

/// Makes the release's node `two` a member of the cluster. It has died, so its port is closed.
fn add_released_node(machine: &Machine) {
    let mut join = read_cluster_log(machine).into_iter().find(|record| record["name"] == "two").unwrap();
    let closed = TcpListener::bind(format!("{}1:0", own_network())).unwrap().local_addr().unwrap();
    join["address"] = format!("http://{closed}").into();
    join["host"] = host().into();
    let store = Store::open(machine.path("store").to_str().unwrap(), "_cluster").unwrap();
    assert!(Journal::<Value>::read(&store).unwrap().append_next(join).unwrap().is_some());
}

/// The release has left `copy` with a range of workers, a step down within it, and a standby. `scored` has a Python project.
fn assert_keeps_scaling_and_projects(machine: &Machine) {
    let copy = machine.describe("copy");
    let released = released_answer(machine, "copy");
    for field in ["workers", "autoscale", "standby"] {
        assert!(!released[field].is_null() && copy[field] == released[field], "{field}: {copy}");
    }
    assert!(machine.http("GET /api/v1/audit", &[], "").body.contains("scale to"));
    let files = machine.http("GET /api/v1/pipelines/scored/files", &[], "").json();
    assert_keeps(&released_answer(machine, "files"), &files, "files");
    let module = machine.http("GET /api/v1/pipelines/scored/file?path=rates.py", &[], "");
    assert!(module.body.contains("RATE = 3"), "{}", module.body);
}

#[test]
fn the_pipelines_of_a_released_server_go_on() {
    for archive in of_each_release("server.tar.gz") {
        let mut machine = machine_of(&archive);
        add_released_node(&machine);
        let released_records = read_cluster_log(&machine);
        machine.append(20..30);
        machine.start();

        // it was running when its server was killed
        machine.wait_for_copies(30);
        let listed = machine.ask(&["status"]);
        assert!(!listed.contains("removed"), "{listed}");
        for name in ["totals", "done", "broken"] {
            let mut old = released_answer(&machine, name);
            old.as_object_mut().unwrap().remove("since_ms");
            assert_keeps(&old, &machine.describe(name), name);
        }
        let mut audit = released_answer(&machine, "audit");
        // the words of a change are not promised
        for entry in audit.as_array_mut().unwrap() {
            entry.as_object_mut().unwrap().remove("change");
        }
        let newer = machine.http("GET /api/v1/audit", &[], "").json();
        assert_keeps(&audit, &newer, "audit");

        assert_eq!(machine.post("/pipelines/copy/restart", &[("Idempotency-Key", "once")], &json!({})).status, 202);
        assert_eq!(machine.http("GET /api/v1/audit", &[], "").json(), newer, "the release has granted this request");

        machine.ask(&["start", "totals"]);
        wait_for_totals(&machine, 30);
        assert_keeps_metrics(&machine, &read(&archive.with_file_name("metrics.txt")));

        machine.ask(&["stop", "totals"]);
        machine.ask(&["start", "totals", "--from-savepoint", "ten"]);
        wait_for_totals(&machine, 30);

        // Releases up to 0.3.0 report the version 0.1.0.
        if released_records[0]["version"] != "0.1.0" {
            assert_keeps_scaling_and_projects(&machine);
        }
        // A dead node stands in the way of nothing, whatever its release.
        machine.ask(&["submit", "copy.sql", "--set", "tick=40ms", "--wait"]);
        machine.append(30..40);
        machine.wait_for_copies(40);

        machine.end(Signal::SIGTERM);
        if release_names().last() == archive.parent().map(name_of) {
            assert_allows_rolling_upgrade(&released_records, &read_cluster_log(&machine)[released_records.len()..]);
            assert_last_release_reads(machine.folder.path());
        }
    }
}

#[test]
fn a_released_project_goes_on_after_its_undo_and_is_unchanged() {
    for archive in of_each_release("project.tar.gz") {
        let mut machine = machine_of(&archive);
        let wait_for_sums = |machine: &Machine, end: u64| {
            let sum = |part| json!({"part": part, "total": (0..end).filter(|n| n % 3 == part).sum::<u64>()});
            let wanted = BTreeSet::from([0, 1, 2].map(|part| format!("1 sums {}", sum(part))));
            wait_for("sums", || (written_rows(&machine.path("out")) == wanted).then_some(()));
        };
        machine.append(20..30);
        machine.start();
        wait_for_sums(&machine, 30);
        machine.ask(&["plan", "--project", "shop"]);

        // The reader goes on through an edit of the view that the release has shared.
        let edited = read(&machine.path("shop/source.sql")).replace("GROUP BY", "WHERE n < 25 GROUP BY");
        fs::write(machine.path("shop/source.sql"), edited).unwrap();
        machine.ask(&["apply", "--project", "shop", "--recompute"]);
        wait_for_sums(&machine, 25);
    }
}

/// When a pipeline moves to an upgraded node, its follower reads the feeds of the release.
#[test]
fn the_feeds_of_a_released_primary_are_read() {
    for archive in of_each_release("feeds.tar.gz") {
        let folder = unpack(&archive);
        let store = Store::open(folder.path().to_str().unwrap(), "copy").unwrap();
        let paths = store.list("").unwrap();
        let follower =
            paths.iter().filter_map(|entry| FollowerId::of_path(&entry.path)).max_by_key(|id| id.number).unwrap();
        let base = Base::read(&store, follower).unwrap().unwrap();
        assert_eq!(FollowerId::of(&base.manifest), Some(follower));
        assert!(base.columns.contains_key("numbers"));
        let sequences =
            paths.iter().filter_map(|entry| entry.path.split_once("feed-")?.1.split_once('.')?.0.parse().ok());
        let feeds = sequences.filter(|sequence| *sequence > 0).map(|sequence| Feed::read(&store, follower, sequence));
        let rows: u64 = feeds.flat_map(|feed| feed.unwrap().unwrap().bindings).map(|epoch| epoch.records()).sum();
        assert_eq!(rows, 10);
    }
}

#[test]
fn released_tokens_and_contexts_are_read() {
    for archive in of_each_release("server.tar.gz") {
        let mut machine = Machine::unstarted(Arc::new(unpack(&archive)), None);
        let contexts: Value = machine.ask(&["server", "context", "ls", "--format", "json"]).parse().unwrap();
        assert_eq!(contexts["contexts"]["kept"]["server"], "http://127.0.0.1:7421");

        let token = read(&machine.path("answers/token.txt")).trim().to_owned();
        machine.ask(&["server", "certs", "node=127.0.0.1"]);
        machine.options = ["--tls", "certs/node", "--tokens", "tokens"].map(str::to_owned).into();
        machine.environment = vec![("HIGHWATER_CA", "certs/ca.pem".to_owned())];
        machine.start();
        assert_ne!(machine.run(&["status"]).0, 0, "it needs a token");
        machine.environment.push(("HIGHWATER_TOKEN", token));
        machine.ask(&["status"]);
        let (code, _, said) = machine.run(&["server", "audit"]);
        assert!(code != 0 && said.contains("admin"), "the token's role is read: {said}");
    }
}

/// Release f470350 describes the parameters of a query as required parts of the path. Only their names are kept, with the right place.
fn correct_query_parameters(description: &mut Value) {
    for (path, operations) in description["paths"].as_object_mut().unwrap() {
        let parameters = operations.as_object_mut().unwrap().values_mut().filter_map(|call| call.get_mut("parameters"));
        for parameter in parameters.flat_map(|all| all.as_array_mut().unwrap()) {
            if parameter["in"] == "path" && !path.contains(&format!("{{{}}}", parameter["name"].as_str().unwrap())) {
                *parameter = json!({ "name": parameter["name"], "in": "query" });
            }
        }
    }
}

#[test]
fn the_api_keeps_its_released_routes_and_fields() {
    let new = Machine::new(&[]).http("GET /api/v1/openapi.json", &[], "").json();
    for path in of_each_release("openapi.json") {
        let mut old: Value = read(&path).parse().unwrap();
        correct_query_parameters(&mut old);
        assert_keeps(&old, &new, "openapi");
        // a request that was complete is still complete
        let operations = old["paths"].as_object().unwrap().values().flat_map(|path| path.as_object().unwrap().values());
        let bodies =
            operations.filter_map(|call| call["requestBody"]["content"]["application/json"]["schema"]["$ref"].as_str());
        for body in bodies {
            let required = format!("{}/required", &body[1..]);
            assert_eq!(new.pointer(&required), old.pointer(&required), "{body}");
        }
    }
}
