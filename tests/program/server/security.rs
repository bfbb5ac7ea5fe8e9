//! A server with TLS and tokens, as curl and the commands see it.

use super::guards::{reading, writing};
use super::{COPY, Machine, folder_with, wait_for};
use serde_json::Value;
use std::fs;
use std::process::Command;

const ROLES: [&str; 3] = ["read", "operate", "admin"];

/// A server, and a token for each role.
fn secured() -> (Machine, [String; 3]) {
    let mut machine = Machine::unstarted(folder_with(&[("copy.sql", COPY), ("in.jsonl", "")]), None);
    machine.ask(&["server", "certs", "node=127.0.0.1", "other=other.test"]);
    let tokens =
        ROLES.map(|role| machine.ask(&["server", "token", &format!("to-{role}"), "--role", role]).trim().to_owned());
    machine.options = ["--tls", "certs/node", "--tokens", "tokens", "--postgres", "0"].map(str::to_owned).into();
    machine.environment = vec![("HIGHWATER_CA", "certs/ca.pem".to_owned()), ("HIGHWATER_TOKEN", tokens[2].clone())];
    machine.start();
    (machine, tokens)
}

/// Status and body of an answer; status 0 if there is no connection.
fn curl(machine: &Machine, path: &str, options: &[&str]) -> (u16, String) {
    let mut curl = Command::new("curl");
    curl.args([
        "-s",
        "--noproxy",
        "*",
        "--cacert",
        "certs/ca.pem",
        "-w",
        "%{stderr}%{http_code}",
        "-H",
        "Content-Type: application/json",
    ]);
    let output =
        curl.args(options).arg(format!("{}{path}", machine.address)).current_dir(machine.path("")).output().unwrap();
    (String::from_utf8(output.stderr).unwrap().parse().unwrap(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn every_route_needs_its_role() {
    let (machine, tokens) = secured();
    let document: Value =
        serde_json::from_str(&curl(&machine, "/api/v1/openapi.json", &["--oauth2-bearer", &tokens[0]]).1).unwrap();
    let mut refused = [Vec::new(), Vec::new(), Vec::new()];
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            let status = |token| {
                curl(
                    &machine,
                    &path.replace("{name}", "none").replace("{savepoint}", "none").replace("{checksum}", "none"),
                    &["-X", &method.to_uppercase(), "--oauth2-bearer", token],
                )
                .0
            };
            assert_eq!(status("hw_wrong"), 401, "{method} {path}");
            for (_, refused) in tokens.iter().zip(&mut refused).filter(|(token, _)| status(token) == 403) {
                refused.push(operation["operationId"].as_str().unwrap());
                refused.sort_unstable();
            }
        }
    }
    let changes = "announce_project audit check connections define delete diff drain dry_run preview read_file reconcile remove_savepoint remove_state repair restart save start stop submit upload_chunk";
    assert_eq!(refused.map(|names| names.join(" ")), [changes, "audit drain", ""]);
    assert_eq!(
        ["/", "/metrics", "/nothing", "/livez", "/readyz"].map(|path| curl(&machine, path, &[]).0),
        [401, 401, 401, 200, 200]
    );
    assert_eq!(curl(&machine, "/", &["--user", &format!("any:{}", tokens[0])]).0, 200);

    let metrics = curl(&machine, "/metrics", &["--oauth2-bearer", &tokens[0]]).1;
    let expiry = metrics.lines().find(|line| line.starts_with("highwater_certificate_expiry_timestamp_seconds{node="));
    let expiry: u64 = expiry.unwrap().rsplit_once(' ').unwrap().1.parse().unwrap();
    let days_left = (expiry - std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()) / 86_400;
    assert!((364..=365).contains(&days_left), "{days_left}");

    machine.ask(&["server", "certs", "--dir", "foreign", "node=127.0.0.1"]);
    let as_holder_of = |folder: &str, path| {
        curl(&machine, path, &["--cert", &format!("{folder}/cert.pem"), "--key", &format!("{folder}/key.pem")]).0
    };
    assert_eq!(
        ["certs/node", "certs/other", "foreign/node"].map(|folder| as_holder_of(folder, "/node/v1/nodes")),
        [200, 403, 0]
    );
    assert_eq!(curl(&machine, "/node/v1/nodes", &["--oauth2-bearer", &tokens[2]]).0, 403);
    assert_eq!(as_holder_of("certs/node", "/api/v1/pipelines"), 401);

    fs::write(machine.path("key.sql"), COPY.replace("in.jsonl", "certs/node/key.pem")).unwrap();
    assert!(machine.run(&["submit", "key.sql"]).2.contains("in the server's own directory"));
    machine.ask(&["submit", "copy.sql"]);
    assert_eq!(curl(&machine, "/api/v1/pipelines/copy", &["-X", "DELETE", "--oauth2-bearer", &tokens[1]]).0, 202);
    let audit: Vec<Value> = serde_json::from_str(&machine.ask(&["server", "audit", "--format", "json"])).unwrap();
    let audit: Vec<_> =
        audit.iter().map(|entry| ["by", "change"].map(|field| entry[field].as_str().unwrap())).collect();
    assert_eq!(audit, [["to-operate", "remove"], ["to-admin", "run version 1 on 1 worker"]]);
    assert!(!machine.said().contains("hw_"));
}

#[test]
fn role_read_sees_no_password() {
    let (machine, tokens) = secured();
    let unused =
        "CREATE TABLE u (n INT) WITH ('connector' = 'http', 'url' = 'http://ann:hunter1@localhost/', 'format' = 'json',
        'http.sink.header.X-Key' = 'hunter2');
        CREATE TABLE p (n INT) WITH ('connector' = 'python', 'source' = 'feed:rows', 'arg.login' = 'hunter6', 'arg.topic' = 'news');";
    machine.submit("copy", &format!("{unused}{COPY}"), &["--set", "metrics.reporter.own.login=hunter7"]);
    for path in ["/api/v1/pipelines/copy", "/api/v1/pipelines/copy/definition"] {
        let [read, operate] = [0, 1].map(|role| curl(&machine, path, &["--oauth2-bearer", &tokens[role]]).1);
        assert!(!read.contains("hunter") && read.contains("ann:******@localhost"), "{read}");
        assert!(read.contains("'arg.login' = '******', 'arg.topic' = 'news'"), "{read}");
        assert!(operate.contains("hunter1") && operate.contains("hunter2"), "{operate}");
    }

    if cfg!(feature = "iceberg") {
        let job = "CREATE CATALOG lake WITH ('type' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'lake',
              's3.access-key-id' = 'id', 's3.secret-access-key' = 'hunter4', 'credential' = 'id:hunter5');
            CREATE TABLE lake.web.visits AS SELECT 1 AS id;";
        machine.submit("lake", job, &[]);
        machine.wait_for_status("lake", "finished");
        assert!(machine.path("lake/web/visits/data").exists());
        for path in ["", "/definition", "/plan"] {
            let read = curl(&machine, &format!("/api/v1/pipelines/lake{path}"), &["--oauth2-bearer", &tokens[0]]).1;
            assert!(read.contains("lake.web.visits") && !read.contains("hunter"), "{read}");
        }
    }

    let view = "CREATE TABLE ticks (s STRING) WITH ('connector' = 'datagen', 'rows-per-second' = '1');
        CREATE MATERIALIZED VIEW n AS SELECT count(*) AS n FROM ticks WHERE s <> 'postgres://ann:hunter3@db/shop';";
    machine.submit("literal", view, &[]);
    for path in ["live", "plan", "plan?format=json"] {
        let read = || curl(&machine, &format!("/api/v1/pipelines/literal/{path}"), &["--oauth2-bearer", &tokens[0]]).1;
        let read = wait_for("the steps", || Some(read()).filter(|text| text.contains("ann:")));
        assert!(!read.contains("hunter"), "{read}");
    }
}

#[test]
fn role_operate_reaches_no_key_and_no_token() {
    let (machine, tokens) = secured();
    fs::write(machine.path("ops.token"), &tokens[2]).unwrap();
    fs::create_dir(machine.path("data")).unwrap();
    fs::write(machine.path("data/env.sh"), format!("export HIGHWATER_TOKEN={}\n", tokens[2])).unwrap();
    std::os::unix::fs::symlink("../certs/ca-key.pem", machine.path("data/link")).unwrap();
    let preview = |text: &str| {
        let body = serde_json::json!({ "text": text }).to_string();
        curl(&machine, "/api/v1/preview", &["--oauth2-bearer", &tokens[1], "--data", &body]).1
    };
    let paths = ["certs/ca-key.pem", "certs/other/key.pem", "certs/other/", "certs/*-key.pem", "ops.token", "data/e*"];
    let mut definitions = Vec::from(paths.map(reading));
    definitions.extend(["data/link", "${file:certs/other/key.pem}", "${file:ops.token}"].map(reading));
    definitions.extend(["certs/other/ca.pem", "certs/ca-key.pem"].map(writing));
    definitions.push("INCLUDE 'ops.token';".to_owned());
    definitions.push("CREATE FUNCTION f(n INT) RETURNS INT LANGUAGE wasm AS 'data/link'; SELECT f(1);".to_owned());
    for definition in definitions {
        let shown = preview(&definition);
        assert!(shown.contains("closed to pipelines"), "{definition}: {shown}");
        assert!(!shown.contains("PRIVATE KEY") && !shown.contains("hw_"), "{definition}: {shown}");
    }
    assert!(preview(&writing("config/highwater/contexts.json")).contains("the server's own directory"));
    assert!(preview(&reading("copy.sql")).contains("INSERT INTO copies"));
}

#[test]
#[ignore = "needs psql"]
fn sql_clients_need_tls_and_a_token_too() {
    let (machine, tokens) = secured();
    let address =
        super::wait_for("port", || Some(machine.said().split_once("postgresql://")?.1.split_once('/')?.0.to_owned()));
    for (token, mode, expected) in [
        (tokens[0].as_str(), "verify-ca", "42"),
        ("hw_wrong", "verify-ca", "authentication failed"),
        (&tokens[0], "disable", "TLS"),
    ] {
        let url = format!("postgresql://any:{token}@{address}/postgres?sslmode={mode}&sslrootcert=certs/ca.pem");
        let output =
            Command::new("psql").args(["-XAtwc", "SELECT 6 * 7", &url]).current_dir(machine.path("")).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(said.contains(expected) && output.status.success() == (expected == "42"), "{mode}: {said}");
    }
}

#[test]
fn changed_files_hold_without_a_restart_and_broken_ones_change_nothing() {
    let (mut machine, tokens) = secured();
    let statuses =
        |machine: &Machine| tokens.each_ref().map(|token| curl(machine, "/metrics", &["--oauth2-bearer", token]).0);
    let lines = fs::read_to_string(machine.path("tokens")).unwrap();
    let without_first = lines.split_once('\n').unwrap().1;
    fs::write(machine.path("tokens"), format!("\u{feff}# saved on Windows\n{without_first}").replace('\n', "\r\n"))
        .unwrap();
    assert_eq!(statuses(&machine), [401, 200, 200]);
    fs::write(machine.path("tokens"), format!("pasted read {}", tokens[0])).unwrap();
    fs::copy(machine.path("certs/other/key.pem"), machine.path("certs/node/key.pem")).unwrap();
    assert_eq!(statuses(&machine), [401, 200, 200]);
    let said = machine.said();
    assert!(
        said.contains("line 1: the hash") && said.contains("does not fit cert.pem") && !said.contains("hw_"),
        "{said}"
    );

    fs::rename(machine.path("certs"), machine.path("old")).unwrap();
    machine.ask(&["server", "certs", "node=127.0.0.1"]);
    machine.ask(&["status"]);
    machine.environment[0].1 = "old/ca.pem".to_owned();
    let (code, _, error) = machine.run(&["status"]);
    assert!(code == 2 && error.contains("is not trusted"), "{error}");
}

#[test]
fn a_server_does_not_start_unprotected_or_with_files_that_cannot_work() {
    let machine = Machine::unstarted(folder_with(&[]), None);
    machine.ask(&["server", "certs", "other=other.test"]);
    // an address for documentation, which no machine has: nothing could listen there
    for (options, expected) in [
        ("--listen 192.0.2.1", "needs --tls and --tokens"),
        ("--listen 192.0.2.1 --tls certs/other", "needs --tls and --tokens"),
        ("--listen 192.0.2.1 --tokens tokens", "needs --tls and --tokens"),
        ("--insecure --tokens tokens", "cannot be used with"),
        ("--listen 192.0.2.1 --insecure --store here", "pass --shared"),
        ("--tls certs/other", "it is not valid for '127.0.0.1'"),
        ("--tls certs", "cert.pem: No such file"),
        ("--tls certs/other --advertise other.test --tokens none", "highwater server token NAME"),
    ] {
        let (code, _, error) =
            machine.run(&["server", "--dir", "state"].into_iter().chain(options.split(' ')).collect::<Vec<_>>());
        assert!(code == 2 && error.contains(expected), "{options}: {error}");
    }
}

#[test]
fn a_context_takes_no_credential_that_it_would_not_use() {
    let machine = Machine::unstarted(folder_with(&[("file", "")]), None);
    let set = |url: &str, flag: &str| machine.run(&["server", "context", "set", "test", url, flag, "file"]);
    for (url, flag) in [("http://127.0.0.1:7420", "--ca"), ("http://a.example.com:7420", "--token-file")] {
        let (code, _, error) = set(url, flag);
        assert!(code == 2 && error.contains(&format!("{flag} has no effect")), "{error}");
        assert_eq!(set(&url.replace("http", "https"), flag).0, 0);
    }
    assert_eq!(set("http://localhost:7420", "--token-file").0, 0);
}
