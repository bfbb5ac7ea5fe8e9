//! The Cassandra connector against a real node. Values are checked as text that the server itself parses and prints.

use super::column_lists::{MERGED, two_inserts};
use super::idempotent::{Rows, context, keeps_the_contract, mistake, write_now};
use super::outages::{Pipeline, wait_for_retry};
use super::runs::{
    INPUT, Run, Server, assert_says, copied, customers_and_revenue, example, looking_up, sorted, writing,
};
use highwater::connector::Context;
use highwater::time::{Clock, SystemClock};
use scylla::client::session_builder::SessionBuilder;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

const LOGIN: &str = "'username' = 'cassandra', 'password' = 'cassandra'";
const PAIR: &str = "id BIGINT, txt STRING";

/// The node, for one test at a time, because one of them kills it.
struct Node(MutexGuard<'static, Server>);

impl Node {
    /// Waits for the node, and runs `statements` in keyspace `ks`.
    fn with(statements: &str) -> Node {
        static SHARED: OnceLock<Mutex<Server>> = OnceLock::new();
        let shared = SHARED.get_or_init(|| Mutex::new(Server::start("cassandra", "start", &[])));
        let node = Node(shared.lock().unwrap_or_else(PoisonError::into_inner));
        let replication = "{'class': 'SimpleStrategy', 'replication_factor': 1}";
        node.cql(&format!("CREATE KEYSPACE IF NOT EXISTS ks WITH replication = {replication}; USE ks; {statements}"));
        node
    }

    /// Runs statements, and returns the rows of those that are a `SELECT JSON`, sorted.
    fn cql(&self, statements: &str) -> Vec<Value> {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let builder = SessionBuilder::new().known_node(&self.0.address).user("cassandra", "cassandra");
            let (session, mut found) = (builder.fetch_schema_metadata(false).build().await.unwrap(), Vec::new());
            for statement in statements.split(';') {
                let Ok(rows) = session.query_unpaged(statement, ()).await.expect(statement).into_rows_result() else {
                    continue;
                };
                found.extend(rows.rows::<(&str,)>().unwrap().map(|row| row.unwrap().0.parse::<Value>().unwrap()));
            }
            sorted(found)
        })
    }

    fn rows(&self, table: &str) -> Rows {
        let rows = self.cql(&format!("SELECT JSON id, txt FROM ks.{table}"));
        rows.iter().map(|row| (row["id"].as_i64().unwrap(), row["txt"].as_str().unwrap().into())).collect()
    }

    fn options(&self, table: &str) -> String {
        format!(
            "'connector' = 'cassandra', 'hosts' = '{}', 'keyspace' = 'ks', 'table-name' = '{table}', {LOGIN}",
            self.0.address
        )
    }
}

#[test]
#[ignore = "needs Cassandra"]
fn publishers_keep_the_contract() {
    let node = Node::with("CREATE TABLE contract (id bigint PRIMARY KEY, txt text)");
    keeps_the_contract(&node.options("contract"), &|| node.rows("contract"));
}

#[test]
#[ignore = "needs Cassandra"]
fn a_pipeline_that_is_killed_leaves_the_right_sums() {
    let (text, (customers, revenue)) = (example("cassandra.sql"), customers_and_revenue("cassandra.sql"));
    let tables = text.split('"').skip(1).step_by(2).map(str::to_owned);
    let rows = customers
        .iter()
        .map(|(name, land)| format!("INSERT INTO shop.customers (name, country) VALUES ('{name}', '{land}')"));
    let node = Node::with(&tables.chain(rows).collect::<Vec<_>>().join(";"));
    Run::example("cassandra.sql", "'localhost:9042'", &format!("'{}', {LOGIN}", node.0.address)).survives_kills();
    assert_eq!(node.cql("SELECT JSON * FROM shop.revenue"), revenue);
}

#[test]
#[ignore = "needs Cassandra"]
fn an_insert_leaves_the_columns_alone_that_it_omits() {
    let node = Node::with(
        "CREATE TABLE profile (id int PRIMARY KEY, orders bigint, visits bigint, seen int, note text);
         INSERT INTO profile (id, note) VALUES (1, 'kept')",
    );
    two_inserts(&node.options("profile")).succeeds(&["--workers", "2"]);
    let line = |row: &Value| {
        let values = ["id", "orders", "visits", "seen", "note"].map(|name| row[name].to_string());
        values.join("|").replace("null", "-").replace('"', "")
    };
    assert_eq!(Vec::from_iter(node.cql("SELECT JSON * FROM ks.profile").iter().map(line)), MERGED);
}

#[test]
#[ignore = "needs Cassandra"]
fn a_key_is_never_rounded() {
    let node =
        Node::with("CREATE TABLE by_time (id timestamp PRIMARY KEY); CREATE TABLE by_float (id float PRIMARY KEY)");
    for (table, columns, exact, rounded) in [
        ("by_time", "id TIMESTAMP(6)", json!("2026-01-02 03:04:05.001"), json!("2026-01-02 03:04:05.0012")),
        ("by_float", "id DOUBLE", json!(0.5), json!(0.500_000_000_001)),
    ] {
        writing(columns, &node.options(table), &[json!({"id": exact})]).succeeds(&[]);
        writing(columns, &node.options(table), &[json!({"id": rounded})])
            .fails(&["column 'id'", "two keys could become one row"]);
    }
}

/// Our type, the server's, a value in our JSON, and the same as a literal of CQL.
const TYPES: &str = r#"BOOLEAN | boolean | true | true
TINYINT | tinyint | -128 | -128
SMALLINT | smallint | 32767 | 32767
BIGINT | int | -7 | -7
BIGINT | bigint | -9223372036854775808 | -9223372036854775808
BIGINT | varint | 128 | 128
STRING | varint | "-123456789012345678901234567890123456789012" | -123456789012345678901234567890123456789012
DECIMAL(20, 3) | decimal | "-0.129" | -0.129
STRING | decimal | "1.50" | 1.50
DOUBLE | decimal | 0.1 | 0.1
BIGINT | double | 9007199254740992 | 9007199254740992
FLOAT | float | 0.1 | 0.1
DOUBLE | double | -1e300 | -1e300
STRING | text | "é'😀" | 'é''😀'
STRING | ascii | "" | ''
BYTES | blob | "00ff" | 0x00ff
STRING | uuid | "123e4567-e89b-42d3-a456-426614174000" | 123e4567-e89b-42d3-a456-426614174000
STRING | timeuuid | "123e4567-e89b-12d3-a456-426614174000" | 123e4567-e89b-12d3-a456-426614174000
ARRAY<STRING> | list<inet> | ["127.0.0.1", "::1"] | ['127.0.0.1', '::1']
ARRAY<STRING> | list<duration> | ["-1y2mo30d4h5m6s7ms8us9ns", "0s", "2000000h"] | [-14mo30d4h5m6s7ms8us9ns, 0s, 2000000h]
DATE | date | "1969-12-31" | '1969-12-31'
TIME | time | "23:59:59" | '23:59:59'
TIMESTAMP(3) | timestamp | "1969-12-31 23:59:59.999" | -1
TIMESTAMP_LTZ(3) | timestamp | "2026-01-02 03:04:05Z" | '2026-01-02 03:04:05+0000'
ARRAY<INT> | set<int> | [-1, 2] | {2, -1}
ARRAY<INT> | frozen<list<int>> | [] | []
MAP<STRING, ARRAY<INT>> | map<text, frozen<list<int>>> | {"a": [1, 1], "b": []} | {'a': [1, 1], 'b': []}
ARRAY<FLOAT> | vector<float, 2> | [0.5, -1] | [0.5, -1]
ARRAY<STRING> | vector<text, 2> | ["a", "bc"] | ['a', 'bc']
ROW<a INT, b STRING> | tuple<int, inet> | {"b": "::1"} | (null, '::1')
ROW<zipCode INT, street STRING> | address | {"zipCode": 1, "street": "s"} | {street: 's', "zipCode": 1}
ARRAY<ROW<street STRING>> | list<frozen<address>> | [{"street": "s"}] | [{street: 's'}]"#;

#[test]
#[ignore = "needs Cassandra"]
fn all_types_are_written_and_looked_up() {
    let list = |part: usize, pattern: &str| -> String {
        let parts = TYPES.lines().map(|line| line.split(" | ").nth(part).unwrap());
        parts
            .enumerate()
            .map(|(index, part)| pattern.replace('#', &format!("Col {index}")).replace('$', part))
            .collect()
    };
    let (ours, theirs, names) = (format!("id INT{}", list(0, ", `#` $")), list(1, ", \"#\" $"), list(0, ", \"#\""));
    let statements = format!(
        r#"CREATE TYPE address (street text, floor int, "zipCode" int, more text);
        CREATE TABLE "Written" (id int PRIMARY KEY{theirs}); CREATE TABLE literals (id int PRIMARY KEY{theirs});
        INSERT INTO literals (id) VALUES (1); INSERT INTO literals (id{names}) VALUES (2{})"#,
        list(3, ", $")
    );
    let node = Node::with(&statements);
    let rows = [json!({"id": 1}), format!("{{\"id\": 2{}}}", list(2, ", \"#\": $")).parse().unwrap()];
    // written three times, which must not multiply the elements of lists
    let run = writing(&ours, &node.options("Written"), &rows);
    for _ in 0..2 {
        assert_eq!(run.start(&["--workers", "1"], Some("publish.flushed@1:kill")).wait().code(), None, "{}", run.log());
    }
    run.succeeds(&["--workers", "1"]);
    assert_eq!(node.cql("SELECT JSON * FROM ks.\"Written\""), node.cql("SELECT JSON * FROM ks.literals"));
    let keys = [json!({"id": 3}), json!({"id": 2}), json!({}), json!({"id": 1})];
    assert_eq!(looking_up(&ours, &node.options("literals"), &keys).output(), copied(&ours, &rows));
}

#[test]
#[ignore = "slow, needs Cassandra"]
fn appended_rows_leave_nulls_unset_and_a_partition_is_looked_up_over_pages() {
    let table = "CREATE TABLE wide (id text, n int, txt text, PRIMARY KEY (id, n));
        INSERT INTO wide (id, n, txt) VALUES ('a long partition key', 0, 'kept')";
    let node = Node::with(table);
    let (columns, options) = ("n INT, txt STRING, id STRING", node.options("wide"));
    let row = |n: i32| json!({"n": n % 6000, "txt": (n > 0).then(|| n.to_string()), "id": "a long partition key"});
    let tables =
        format!("CREATE TABLE i ({columns}) {INPUT}; CREATE TABLE t ({columns}) WITH ({options}, 'sink.ttl' = '1 h')");
    let mut rows: Vec<Value> = (0..6000).chain([6007]).map(row).collect();
    Run::new(&format!("{tables}; INSERT INTO t SELECT * FROM i")).with_input(&rows).succeeds(&["--workers", "1"]);
    rows[0]["txt"] = json!("kept");
    rows.swap_remove(7);
    assert!(looking_up(columns, &options, &[row(0), json!({"id": ""})]).output() == sorted(rows));
    let ttl = node.cql("SELECT JSON ttl(txt) AS t FROM ks.wide WHERE id = 'a long partition key' AND n = 1");
    assert!((1800..=3600).contains(&ttl[0]["t"].as_i64().unwrap()));
}

#[test]
#[ignore = "slow, needs Cassandra"]
fn frozen_values_are_the_same_keys_as_their_literals() {
    let table = "CREATE TYPE part (a int, b int); CREATE TABLE parts (id frozen<part> PRIMARY KEY, s frozen<set<int>>);
        INSERT INTO parts (id) VALUES ({a: 1})";
    let node = Node::with(table);
    writing("id ROW<a INT>, s ARRAY<INT>", &node.options("parts"), &[json!({"id": {"a": 1}, "s": [2, -1, 2]})])
        .succeeds(&[]);
    assert_eq!(node.cql("SELECT JSON s FROM ks.parts"), [json!({"s": [-1, 2]})]);
}

struct SlowClock(SystemClock);

impl Clock for SlowClock {
    fn wall(&self) -> i64 {
        self.0.wall() - 3_600_000_000
    }

    fn monotonic(&self) -> std::time::Duration {
        self.0.monotonic()
    }
}

#[test]
#[ignore = "slow, needs Cassandra"]
fn a_later_run_wins_on_a_machine_whose_clock_is_behind() {
    let node = Node::with("CREATE TABLE clocks (id bigint PRIMARY KEY, txt text)");
    write_now(&node.options("clocks"), &[(1, "old".into(), 1)], &context()).unwrap();
    let behind = Context { clock: Arc::new(SlowClock(SystemClock::default())), ..context() };
    write_now(&node.options("clocks"), &[(1, "new".into(), 1)], &behind).unwrap();
    assert_eq!(node.rows("clocks")[&1], "new");
}

#[test]
#[ignore = "slow, needs Cassandra"]
fn a_node_that_is_away_is_waited_for() {
    let node = Node::with("CREATE TABLE away (id bigint PRIMARY KEY, txt text)");
    node.0.restart_during(&writing(PAIR, &node.options("away"), &[json!({"id": 1, "txt": "a"})]));
    assert_eq!(node.rows("away")[&1], "a");
}

#[test]
#[ignore = "slow, needs Cassandra"]
fn tables_and_values_that_do_not_fit_are_named() {
    let tables = "CREATE TABLE strict (id bigint PRIMARY KEY, txt text, u uuid, n tinyint, l list<int>);
        CREATE TABLE counts (id bigint PRIMARY KEY, n counter); UPDATE counts SET n = n + 300 WHERE id = 1;
        CREATE TABLE clustered (txt text, id bigint, PRIMARY KEY (txt, id))";
    let node = Node::with(tables);
    let rows = [json!({"id": 1}), json!({"id": 2, "u": "x", "n": 300, "l": [null]})];
    for (table, column, said) in [
        ("absent", "txt STRING", "does not exist"),
        ("strict", "other STRING", "there is no column 'other'"),
        ("strict", "txt INT", "column 'txt': it is declared as INT, but is text in Cassandra"),
        ("strict", "u STRING", "id = '2': column 'u': 'x' is no uuid"),
        ("strict", "n INT", "id = '2': column 'n': 300 does not fit tinyint"),
        ("strict", "l ARRAY<INT>", "id = '2': column 'l': a Cassandra collection cannot hold NULL"),
        ("counts", "n BIGINT", "a counter cannot be written"),
        ("clustered", "txt STRING", "the primary key in Cassandra is (txt, id)"),
    ] {
        writing(&format!("id BIGINT, {column}"), &node.options(table), &rows).fails(&[&node.0.address, table, said]);
    }
    assert_eq!(looking_up("id BIGINT, n INT", &node.options("counts"), &rows).output(), [json!({"id": 1, "n": 300})]);
    looking_up("id BIGINT, n TINYINT", &node.options("counts"), &rows[..1]).fails(&["id = '1': column 'n'"]);
    looking_up(PAIR, &node.options("clustered"), &rows).fails(&["the partition key (txt)"]);
    let run = writing(
        PAIR,
        &node.options("strict"),
        &[json!({"id": 1, "txt": "a"}), json!({"id": 2, "txt": "x".repeat(5 << 20)})],
    );
    run.fails(&["id = '2'", "--skip-refused"]);
    run.succeeds(&["--skip-refused"]);
    assert_eq!(node.rows("strict"), Rows::from([(1, "a".into())]));
}

#[test]
#[ignore = "slow, needs Cassandra"]
fn certificates_passwords_and_datacenters_are_checked() {
    let node = Node::with("CREATE TABLE secure (id bigint PRIMARY KEY, txt text)");
    let write =
        |login: &str| writing(PAIR, &node.options("secure").replace(LOGIN, login), &[json!({"id": 1, "txt": "a"})]);
    write("'username' = 'cassandra', 'password' = '${env:SECRET}'").fails(&["look at 'username' and 'password'"]);
    write("'consistency' = 'ONE'").fails(&["look at 'username' and 'password'"]);
    write(&format!("{LOGIN}, 'ssl.mode' = 'verify-full'")).fails(&["certificate verify failed", "'ssl.ca.location'"]);
    write(&format!("{LOGIN}, 'datacenter' = 'moon'")).fails(&["no datacenter 'moon'", "datacenter1"]);
    write(&format!("{LOGIN}, 'datacenter' = 'datacenter1', 'ssl.ca.location' = '{}/tls.crt'", node.0.folder.display()))
        .succeeds(&[]);
    assert_eq!(node.rows("secure")[&1], "a");
}

#[test]
#[ignore = "slow, needs Cassandra"]
fn a_missing_table_is_waited_for_and_no_row_is_skipped() {
    let create = "CREATE TABLE ks.missed (id bigint PRIMARY KEY, txt text)";
    let node = Node::with(create);
    let pipeline = Pipeline::writing(&node.options("missed"));
    let mut run = pipeline.start("--skip-refused");
    run.until(|_| pipeline.has_worked() && !node.rows("missed").is_empty());
    node.cql("DROP TABLE ks.missed");
    pipeline.append(2);
    wait_for_retry(&mut run, "create it");
    node.cql(create);
    run.until(|_| !node.cql("SELECT JSON id FROM ks.missed WHERE id = 2").is_empty());
}

#[test]
fn wrong_definitions_are_refused() {
    for (more, said) in [
        ("'hosts' = 'cassandra://h'", "no list of hosts"),
        ("'hosts' = 'h', 'password' = 'p'", "'username' is missing"),
        ("'hosts' = 'h', 'ssl.key.location' = 'k'", "'ssl.certificate.location' is missing"),
        ("'hosts' = 'h', 'sink.ttl' = '21 years'", "more than 7300 days"),
    ] {
        assert_says(
            &mistake(&format!("'connector' = 'cassandra', 'keyspace' = 'k', 'table-name' = 't', {more}")),
            &[said],
        );
    }
}
