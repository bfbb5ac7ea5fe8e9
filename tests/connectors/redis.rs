//! The Redis connector against real servers and a real cluster. They are asked by redis-cli, which shares no code with it.

use super::column_lists::{MERGED, two_inserts};
use super::idempotent::{Change, Rows, batch, context, keeps_the_contract, mistake, publisher, stager, write_now};
use super::outages::{Pipeline, wait_for_retry};
use super::runs::{Run, Server, assert_says, copied, customers_and_revenue, eventually, looking_up, sorted, writing};
use crate::support::sources::{Program, folder_with};
use serde_json::{Value, json};
use std::io::{Seek, Write};
use std::process::Command;
use std::sync::OnceLock;

const RAW: &str = "'format' = 'raw'";
const HASH: &str = "'redis.type' = 'hash'";
const PAIR: &str = "id BIGINT, txt STRING";

fn start(command: &str, settings: &[&str]) -> Server {
    Server::start("redis", command, settings)
}

fn cluster() -> &'static Server {
    static SHARED: OnceLock<Server> = OnceLock::new();
    SHARED.get_or_init(|| start("cluster", &[]))
}

/// Runs commands, one on each line, on the first of `nodes` or where that redirects to.
fn cli(nodes: &str, commands: &str) -> String {
    let mut input = tempfile::tempfile().unwrap();
    writeln!(input, "{commands}").and_then(|()| input.rewind()).unwrap();
    let url = format!("redis://{}", nodes.split(',').next().unwrap());
    let output = Command::new("redis-cli").args(["-c", "-u", &url]).stdin(input).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().filter(|line| !line.starts_with("-> Redirected")).collect::<Vec<_>>().join("\n")
}

/// The keys `prefix:…` without that prefix, each with the answer to `command`, in which `$` stands for the key.
fn values(server: &Server, prefix: &str, command: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for node in server.address.split(',') {
        let keys = cli(node, &format!("KEYS {prefix}:*"));
        let answers = cli(node, &keys.lines().map(|key| command.replace('$', key) + "\n").collect::<String>());
        found.extend(
            keys.lines().zip(answers.lines()).map(|(key, value)| (key[prefix.len() + 1..].into(), value.into())),
        );
    }
    found
}

fn rows(server: &Server, prefix: &str, command: &str) -> Rows {
    values(server, prefix, command).into_iter().map(|(id, text)| (id.parse().unwrap(), text)).collect()
}

fn options(nodes: &str, prefix: &str, more: &str) -> String {
    format!("'connector' = 'redis', 'nodes' = '{nodes}', 'key' = '{prefix}:{{id}}', {more}")
}

fn one_row() -> [Value; 1] {
    [json!({"id": 1, "txt": "a"})]
}

#[test]
#[ignore = "needs Redis"]
fn publishers_keep_the_contract_with_strings_on_a_server() {
    let server = start("start", &[]);
    keeps_the_contract(&options(&server.address, "c", RAW), &|| rows(&server, "c", "GET $"));
}

#[test]
#[ignore = "needs Redis"]
fn publishers_keep_the_contract_with_hashes_in_a_cluster() {
    let server = cluster();
    let options = options(&server.address, "c", &format!("{HASH}, 'sink.ttl' = '1 day'"));
    keeps_the_contract(&options, &|| rows(server, "c", "HGET $ txt"));
}

#[test]
#[ignore = "needs Redis"]
fn a_pipeline_that_is_killed_leaves_the_right_sums() {
    let server = cluster();
    let (customers, revenue) = customers_and_revenue("redis.sql");
    let commands = customers.iter().map(|(name, country)| format!("HSET customer:{name} country {country}\n"));
    cli(&server.address, &commands.collect::<String>());
    Run::example("redis.sql", "localhost:6379", server.address.split(',').next().unwrap()).survives_kills();
    assert_eq!(
        sorted(values(server, "revenue", "GET $").iter().map(|(_, row)| row.parse().unwrap()).collect()),
        revenue
    );
}

#[test]
#[ignore = "needs Redis"]
fn a_run_that_wakes_before_it_has_connected_writes_nothing() {
    let server = start("start", &[]);
    let run = writing(PAIR, &options(&server.address, "k", RAW), &one_row());
    assert!(!run.start(&[], Some("publish.begun@1:kill")).wait().success());
    let mut frozen = run.start(&[], Some("publish.open@1:pause"));
    frozen.wait_until_frozen();
    run.succeeds(&[]);
    assert_eq!(cli(&server.address, "GETSET k:1 newer"), "a");
    frozen.signal(nix::sys::signal::Signal::SIGCONT);
    assert!(!frozen.wait().success());
    assert_eq!(cli(&server.address, "GET k:1"), "newer");
}

#[test]
#[ignore = "needs Redis"]
fn an_insert_leaves_the_fields_alone_that_it_omits() {
    let server = start("start", &[]);
    cli(&server.address, "HSET p:1 note kept");
    let run = two_inserts(&options(&server.address, "p", HASH));
    assert_eq!(run.start(&["--workers", "2"], Some("publish.begun@1:kill")).wait().code(), None);
    run.succeeds(&["--workers", "1"]);
    let row = |id: i32| {
        let fields =
            ["id", "orders", "visits", "seen", "note"].map(|name| cli(&server.address, &format!("HGET p:{id} {name}")));
        fields.map(|value| if value.is_empty() { "-".to_owned() } else { value }).join("|")
    };
    assert_eq!([1, 2, 3].map(row), MERGED);
}

#[test]
#[ignore = "needs Redis"]
fn all_types_are_written_and_looked_up() {
    let server = cluster();
    let columns =
        "id STRING, isOk BOOLEAN, `a \"b` TINYINT, n BIGINT, f DOUBLE, d DECIMAL(20, 2), s STRING, b BYTES, dt DATE,
        tm TIME, ts TIMESTAMP(6), tz TIMESTAMP_LTZ(3), l ARRAY<INT>, m MAP<STRING, INT>, myRow ROW<innerName STRING>";
    let full = json!({"id": "é 1", "isOk": true, "a \"b": -128, "n": i64::MIN, "f": 0.1, "d": "-12.50", "s": "", "b": "00ff0d0a",
        "dt": "1969-12-31", "tm": "23:59:59", "ts": "2026-01-02 03:04:05.000006", "tz": "2026-01-02 03:04:05Z",
        "l": [1, null], "m": {"k": 1}, "myRow": {"innerName": "x"}});
    let written = [full, json!({"id": "nulls"})];
    let (expected, asked) = (copied(columns, &written), [&written[..], &[json!({"id": "absent"}), json!({})]].concat());
    cli(&server.address, "HSET hash:nulls n 1 foreign kept");
    for (prefix, more) in [("hash", HASH), ("json", "'value.format' = 'json', 'value.fields-include' = 'EXCEPT_KEY'")] {
        let options = options(&server.address, prefix, &format!("{more}, 'sink.ttl' = '1 h'"));
        writing(columns, &options, &written).succeeds(&[]);
        assert_eq!(looking_up(columns, &options, &asked).output(), expected);
        assert!((1800..=3600).contains(&cli(&server.address, &format!("TTL {prefix}:nulls")).parse().unwrap()));
    }
    assert_eq!(cli(&server.address, "HGETALL hash:nulls"), "foreign\nkept\nid\nnulls");
    assert_eq!(
        cli(&server.address, "HMGET 'hash:é 1' isOk d dt tm ts tz l myRow").replace('\n', " "),
        r#"true -12.50 1969-12-31 23:59:59 2026-01-02T03:04:05.000006 2026-01-02T03:04:05Z [1,null] {"innerName":"x"}"#
    );
}

#[test]
#[ignore = "needs Redis"]
fn keys_are_followed_while_their_slot_moves() {
    let server = start("cluster", &[]);
    let nodes: Vec<&str> = server.address.split(',').collect();
    // the slot of hash tag b is the first node's
    let (from, to, slot) = (nodes[0], nodes[1], 3300);
    let options = options(from, "{{b}}", &format!("{HASH}, 'sink.ttl' = '1 day'"));
    let (mut stager, mut publisher) = (stager(&options, &context()), publisher(&options).unwrap());
    let mut publish = |epoch: u64, keys: i64| {
        let changes: Vec<Change> = (0..keys).map(|id| (id, epoch.to_string(), 1)).collect();
        publisher.publish(epoch, &mut [stager.stage(batch(&changes))].into_iter()).unwrap();
    };
    let set_slot = |node, state, other| {
        assert_eq!(cli(node, &format!("CLUSTER SETSLOT {slot} {state} {}", cli(other, "CLUSTER MYID"))), "OK");
    };
    publish(1, 1);
    set_slot(to, "IMPORTING", from);
    set_slot(from, "MIGRATING", to);
    publish(2, 3);
    assert_eq!([cli(from, "DBSIZE"), cli(to, "DBSIZE")], ["1", "2"]);
    let all = [0, 1, 2].map(|id| json!({"id": id, "txt": "2"}));
    assert_eq!(looking_up(PAIR, &options, &all).output(), all);
    assert_eq!(cli(from, &format!("MIGRATE {} {{b}}:0 0 60000", to.replace(':', " "))), "OK");
    set_slot(to, "NODE", to);
    set_slot(from, "NODE", to);
    publish(3, 2);
    assert_eq!(rows(&server, "{b}", "HGET $ txt"), Rows::from([(0, "3".into()), (1, "3".into()), (2, "2".into())]));
}

#[test]
#[ignore = "needs Redis"]
fn a_server_that_is_away_is_waited_for_by_sinks_but_not_for_ever_by_lookups() {
    let server = start("start", &[]);
    let options = options(&format!("redis://{}/3", server.address), "k", RAW);
    server.restart_during(&writing(PAIR, &options, &one_row()));
    assert_eq!(cli(&server.address, "SELECT 3\nGET k:1"), "OK\na");
    server.script("pause", &[]);
    for options in [options.replace("redis://", "rediss://"), options] {
        let impatient = format!("{options}, 'lookup.timeout' = '100 ms', 'lookup.retries' = '1'");
        looking_up(PAIR, &impatient, &one_row()).fails(&[&server.address, "k:1", "tried 2 times"]);
    }
}

#[test]
#[ignore = "needs Redis"]
fn the_primary_is_found_and_its_replicas_are_waited_for() {
    let primary = start("start", &["--repl-diskless-sync-delay", "0"]);
    let replica = start("start", &["--replicaof", "127.0.0.1", primary.address.split_once(':').unwrap().1]);
    eventually("the replica follows", || cli(&replica.address, "ROLE").contains("connected"));
    let options = options(
        &format!("{},{}", replica.address, primary.address),
        "k",
        &format!("{RAW}, 'sink.wait-replicas' = '1'"),
    );
    let changes: Vec<Change> = (0..30_000).map(|id| (id % 20_000, id.to_string(), 1)).collect();
    write_now(&options, &changes, &context()).unwrap();
    assert_eq!(cli(&replica.address, "DBSIZE\nGET k:9999"), "20000\n29999");
    replica.script("kill", &[]);
    let records = stager(&options, &context()).stage(batch(&changes[..1]));
    let error = publisher(&options).unwrap().publish(1, &mut [records].into_iter()).unwrap_err();
    assert_says(&error.to_string(), &["0 of 1 replicas"]);
}

#[test]
#[ignore = "needs Redis"]
fn values_of_another_type_are_named() {
    let server = cluster();
    cli(&server.address, "SET other:1 text");
    let options = options(&server.address, "other", &format!("{HASH}, 'sink.ttl' = '1 day'"));
    let written = [1, 2, 1].map(|id| json!({"id": id, "txt": "a"}));
    let run = writing(PAIR, &options, &written);
    run.fails(&["Redis at 127.0.0.1", "other:1", "WRONGTYPE", "--skip-refused"]);
    run.succeeds(&["--skip-refused"]);
    assert_eq!(cli(&server.address, "GET other:1\nHGET other:2 txt"), "text\na");
    looking_up(PAIR, &options, &written).fails(&["other:1", "WRONGTYPE", "'redis.type'"]);
    looking_up("id BIGINT, txt INT", &options, &[json!({"id": 2})]).fails(&["other:2", "txt"]);
}

#[test]
#[ignore = "needs Redis"]
fn two_rows_never_get_one_key() {
    let server = cluster();
    let run = |rows: &str| {
        let folder = folder_with(&format!(
            "CREATE TABLE t (tenant STRING, at_time TIMESTAMP(3), page STRING, PRIMARY KEY (tenant, at_time, page) NOT ENFORCED)
             WITH ('connector' = 'redis', 'nodes' = '{}', 'key' = 'views:{{at_time}}:{{tenant}}:{{page}}', 'format' = 'json');
             INSERT INTO t SELECT a, TIMESTAMP '2026-01-02 03:04:05', b FROM (VALUES {rows}) AS v(a, b);",
            server.address
        ));
        let mut run = Program::run(folder.path(), "", None);
        (run.wait().success(), run.log())
    };
    let (has_succeeded, log) = run("('a', 'b:c')");
    assert!(has_succeeded, "{log}");
    let (has_succeeded, log) = run("('a:b', 'c')");
    assert!(!has_succeeded && log.contains("column \"tenant\" contains the separator ':'"), "{log}");
    assert_says(&cli(&server.address, "GET views:2026-01-02T03:04:05:a:b:c"), &["\"page\":\"b:c\""]);
}

#[test]
#[ignore = "needs Redis"]
fn certificates_and_passwords_are_checked() {
    let users = ["--requirepass", "other", "--user", "ann", "on", ">s3 cr:t", "~k:*", "+get", "+set"];
    let server = start("tls", &users);
    let folder = server.folder.display();
    let authority = format!(", 'ssl.ca.location' = '{folder}/tls.crt'");
    let login = ", 'username' = 'ann', 'password' = '${env:SECRET}'";
    let identity = format!("'ssl.certificate.location' = '{folder}/tls.crt', 'ssl.key.location' = '{folder}/tls.key'");
    let good = options(&format!("rediss://{}", server.address), "k", &format!("{RAW}, {identity}{authority}{login}"));
    let run = writing(PAIR, &good, &one_row());
    run.fails(&["cannot be fenced", "NOPERM", "'delivery' = 'at-least-once'"]);
    writing(PAIR, &format!("{good}, 'delivery' = 'at-least-once'"), &one_row()).succeeds(&[]);
    let look = |from: &str, to: &str, more: &str| looking_up(PAIR, &(good.replace(from, to) + more), &one_row());
    std::fs::write(server.folder.join("url"), format!("rediss://ann:s3%20cr%3At@{}", server.address)).unwrap();
    let by_url =
        options(&format!("${{file:{folder}/url}}"), "k", &format!("{RAW}, {identity}, 'ssl.mode' = 'require'"));
    assert_eq!(looking_up(PAIR, &by_url, &one_row()).output(), one_row());
    assert_eq!(look("127.0.0.1", "localhost", ", 'ssl.mode' = 'verify-ca'").output(), one_row());
    look("127.0.0.1", "localhost", "").fails(&["hostname mismatch"]);
    look(&authority, "", ", 'ssl.mode' = 'verify-ca'").fails(&["certificate verify failed", "'ssl.ca.location'"]);
    let stranger = start("tls", &[]);
    look(
        &authority,
        &format!(", 'ssl.ca.location' = '{}/tls.crt'", stranger.folder.display()),
        ", 'ssl.mode' = 'require'",
    )
    .fails(&["certificate verify failed"]);
    look("'ann'", "'bob'", "").fails(&["WRONGPASS", "'password'"]);
    look(login, "", "").fails(&["NOAUTH"]);
    look("'k:", "'forbidden:", "").fails(&["NOPERM", "forbidden:1"]);
}

#[test]
#[ignore = "needs Redis"]
fn two_processes_outlast_a_revoked_right_and_a_rotated_password() {
    let server = start("start", &[]);
    let admin = |commands: &str| cli(&server.address, commands);
    admin("ACL SETUSER ann on >first ~* +@all");
    let login = format!("{RAW}, 'username' = 'ann', 'password' = '${{file:password}}'");
    let pipeline = Pipeline::writing(&options(&server.address, "k", &login));
    let mut run = pipeline.start("--processes 2");
    run.until(|_| admin("DBSIZE") == "1" && pipeline.has_worked());
    admin("ACL SETUSER ann -@write");
    pipeline.append(2);
    wait_for_retry(&mut run, "NOPERM");
    admin("ACL SETUSER ann resetpass >second\nCLIENT KILL USER ann\nACL SETUSER ann +@all");
    wait_for_retry(&mut run, "WRONGPASS");
    pipeline.set_password("second");
    run.until(|_| admin("DBSIZE") == "2");
}

#[test]
fn wrong_definitions_are_refused() {
    for (nodes, prefix, more, said) in [
        ("http://h", "k", RAW, "not a Redis address"),
        ("redis://:secret@h", "k", RAW, "visible to everyone"),
        ("redis://ann@h,redis://bob@i", "k", RAW, "would have no effect"),
        ("h", "k", "'format' = 'raw', 'ssl.mode' = 'disable', 'ssl.ca.location' = 'ca.pem'", "has no effect"),
        ("h", "{name}", RAW, "no column 'name'"),
        ("h", "}", RAW, "not in pairs"),
        ("h", "{id}{txt}", HASH, "no separator"),
        ("h", "{txt}", HASH, "not the table's PRIMARY KEY"),
        ("h", "k", "'format' = 'debezium-json'", "cannot use a changelog format"),
        ("h", "k", "'format' = 'json', 'sink.ttl' = '0 s'", "it is 0"),
    ] {
        assert_says(&mistake(&options(nodes, prefix, more)), &[said]);
    }
}
