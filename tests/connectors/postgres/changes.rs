//! Whole pipelines over the change stream. The oracle is the server's own answer to the same query.

use super::source::server;
use crate::support::postgres::sql;
use crate::support::sources::{Program, folder_with};
use highwater_checkpoint::store::Store;
use nix::sys::signal::Signal;
use std::sync::mpsc::{TryRecvError, channel};

const TOTALS: &str = include_str!("../../../pipelines/postgres_changes.sql");

const ORDERS: &str = "\
CREATE TABLE orders (id bigserial PRIMARY KEY, customer text, amount bigint); \
CREATE TABLE totals (customer text PRIMARY KEY, orders bigint, amount bigint); \
INSERT INTO orders (customer, amount) SELECT n % 50, n FROM generate_series(1, 12000) AS n";

/// A second of small transactions.
const WRITE: &str = "DO $$ DECLARE n int; BEGIN FOR turn IN 1..50 LOOP n := random() * 12000; \
INSERT INTO orders (customer, amount) VALUES (n % 60, n); UPDATE orders SET amount = amount + 1, customer = n % 7 WHERE id = n; \
DELETE FROM orders WHERE id = n + 1; UPDATE orders SET id = -id WHERE id = n + 2; COMMIT; PERFORM pg_sleep(0.02); END LOOP; END $$";

const SLOTS: &str = "FROM pg_replication_slots WHERE database = current_database()";

/// A new database with these `tables`.
pub fn database(name: &str, tables: &str) -> String {
    server().sql(&format!("CREATE DATABASE {name}"));
    let url = server().database(name);
    sql(&url, tables);
    url
}

fn totals_agree(url: &str) -> bool {
    sql(url, "SELECT * FROM totals ORDER BY 1")
        == sql(url, "SELECT customer, count(*), sum(amount) FROM orders GROUP BY 1 ORDER BY 1")
}

fn check_kills(url: &str, text: &str) {
    let text = text.replace("postgres://localhost:5432/shop", &format!("{url}?sslmode=disable"));
    // a small budget spreads the snapshot over many epochs
    let folder = folder_with(
        &(text + "SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '50 ms'; SET 'inflight_bytes' = '65536';"),
    );
    let run = |workers: usize, fail| Program::run(folder.path(), &format!("--workers {workers}"), fail);
    let remove = || Program::start(folder.path(), "state rm pipeline.sql --all", None).wait().success();
    let (frozen, mut last) = std::thread::scope(|scope| {
        let (_writing, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                sql(url, WRITE);
            }
        });
        run(1, Some("database.chunk@2:kill")).dies();
        run(2, Some("commit.manifest@1:kill")).dies();
        assert_eq!(sql(url, "SELECT count(*) FROM totals"), "0");
        run(3, Some("commit.recorded@1:kill")).dies();
        run(2, Some("database.chunk@8:kill")).dies();
        run(1, Some("commit.manifest@5:kill")).dies();
        let (mut frozen, end) = (run(1, None), sql(url, "SELECT pg_current_wal_lsn()"));
        frozen.until(|_| sql(url, &format!("SELECT confirmed_flush_lsn > '{end}' {SLOTS}")) == "t");
        frozen.signal(Signal::SIGSTOP);
        (frozen, run(2, None))
    });
    last.until(|run| run.log().contains("resuming from") && totals_agree(url));
    assert!(!remove(), "it runs");
    drop(frozen);
    last.stop();
    assert_eq!(sql(url, &format!("SELECT count(*) {SLOTS}")), "1");
    let store = Store::existing(folder.path().join("checkpoints").to_str().unwrap(), "totals").unwrap();
    store.put("notes", "of a person".into()).unwrap();
    assert!(remove());
    assert_eq!(store.list("").unwrap().iter().map(|entry| &entry.path).collect::<Vec<_>>(), ["notes"]);
    assert_eq!(sql(url, &format!("SELECT count(*) {SLOTS}")), "0");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_with_a_key_is_followed_through_kills() {
    let url = database("keyed", ORDERS);
    check_kills(&url, TOTALS);
}

/// Without a key nothing hides a change that comes twice.
#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_without_a_key_is_followed_through_kills() {
    let url = database("unkeyed", &format!("{ORDERS}; ALTER TABLE orders REPLICA IDENTITY FULL"));
    check_kills(&url, &TOTALS.replace(", PRIMARY KEY (id) NOT ENFORCED", ""));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn large_values_that_updates_keep_come_from_the_kept_rows() {
    let url = database(
        "toasted",
        "CREATE TABLE t (id int PRIMARY KEY, views int, body text); ALTER TABLE t ALTER body SET STORAGE EXTERNAL; \
         CREATE TABLE copy (LIKE t INCLUDING ALL); INSERT INTO t SELECT n, 0, repeat(md5(n::text), 100) FROM generate_series(1, 40) n",
    );
    let table = |name: &str| {
        format!(
            "CREATE TABLE {name} (id INT, views INT, body STRING NOT NULL, PRIMARY KEY (id) NOT ENFORCED)
             WITH ('connector' = 'postgres', 'url' = '{url}', 'table-name' = '{name}');"
        )
    };
    let folder = folder_with(&format!(
        "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '1 epochs'; {} {} INSERT INTO copy SELECT * FROM t;",
        table("t"),
        table("copy")
    ));
    let rows = |name: &str| sql(&url, &format!("SELECT id, views, md5(body) FROM {name} ORDER BY id"));
    for more in ["--workers 2", "--workers 2 --set state_memory=0", "--workers 3 --set state_memory=0"] {
        let mut run = Program::run(folder.path(), more, None);
        run.until(|_| rows("copy") == rows("t"));
        sql(&url, "UPDATE t SET views = views + 1; UPDATE t SET id = id + 100; UPDATE t SET id = id + 100, views = id");
        run.until(|_| rows("copy") == rows("t"));
        run.stop();
        sql(
            &url,
            "UPDATE t SET id = -id WHERE id % 2 = 0; UPDATE t SET body = 'x' || body WHERE id % 3 = 0; UPDATE t SET id = abs(id)",
        );
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_large_value_that_was_not_read_before_does_not_become_null() {
    let url = database(
        "unread",
        "CREATE TABLE t (id int PRIMARY KEY, views int, body text); ALTER TABLE t ALTER body SET STORAGE EXTERNAL; \
         CREATE TABLE copy (LIKE t INCLUDING ALL); INSERT INTO t VALUES (1, 0, repeat('x', 4000))",
    );
    let pipeline = |body: &str| {
        let table = |name: &str| {
            format!(
                "CREATE TABLE {name} (id INT, views INT, body STRING, PRIMARY KEY (id) NOT ENFORCED)
                 WITH ('connector' = 'postgres', 'url' = '{url}', 'table-name' = '{name}');"
            )
        };
        format!(
            "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '1 epochs'; {} {} INSERT INTO copy SELECT id, views, {body} FROM t;",
            table("t"),
            table("copy")
        )
    };
    let folder = folder_with(&pipeline("'none'"));
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| sql(&url, "TABLE copy") == "1|0|none");
    run.stop();
    std::fs::write(folder.path().join("pipeline.sql"), pipeline("body")).unwrap();
    sql(&url, "UPDATE t SET views = 1");
    let mut run = Program::run(folder.path(), "--from-now", None);
    assert!(!run.wait().success());
    assert!(run.log().contains("which the kept row lacks"), "{}", run.log());
    let mut run = Program::run(folder.path(), "--recompute", None);
    run.until(|_| sql(&url, "SELECT views, length(body) FROM copy") == "1|4000");
}

const EVENTS: &str = "\
CREATE TABLE events (at timestamp); CREATE TABLE minutes (starts timestamp, events bigint); CREATE PUBLICATION events FOR TABLE events";

/// An event in each second of 200 minutes.
const FILL: &str =
    "INSERT INTO events SELECT timestamp '2020-01-01' + n * interval '1 s' FROM generate_series(0, 11999) AS n";

fn windows(url: &str, more: &str) -> tempfile::TempDir {
    folder_with(&format!(
        "CREATE TABLE events (at TIMESTAMP(3), WATERMARK FOR at AS at) WITH ('connector' = 'postgres', 'url' = '{url}',
           'table-name' = 'events', 'publication.name' = 'events', 'scan.changes' = 'inserts'{more});
         CREATE TABLE minutes (starts TIMESTAMP(3), events BIGINT) WITH ('connector' = 'postgres', 'url' = '{url}', 'table-name' = 'minutes');
         INSERT INTO minutes SELECT window_start, count(*) FROM tumble(events, at, INTERVAL '1' MINUTE) GROUP BY window_start;"
    ))
}

#[test]
#[ignore = "needs PostgreSQL"]
fn no_row_of_a_snapshot_is_late() {
    let url = database("windows", &format!("{EVENTS}; {FILL} ORDER BY n DESC"));
    let folder = windows(&url, "");
    let mut run =
        Program::run(folder.path(), "--workers 2 --set inflight_bytes=65536 --set checkpoint_store=store", None);
    let full = || sql(&url, "SELECT count(*) FROM minutes WHERE events = 60");
    run.until(|_| full() == "199");
    sql(&url, "INSERT INTO events VALUES ('2020-01-02')");
    run.until(|_| full() == "200");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn verify_finds_nothing_lost_in_a_slot_or_a_snapshot() {
    let url = database("verified", EVENTS);
    sql(&url, "SELECT pg_create_logical_replication_slot('verified', 'pgoutput')");
    sql(&url, FILL);
    for (mode, kills) in [("committed-offset", 3), ("snapshot", 1)] {
        let more = format!(
            ", 'scan.startup.mode' = '{mode}', 'scan.bounded.mode' = 'latest-offset', 'slot.name' = 'verified'"
        );
        let folder = windows(&url, &more);
        let arguments = format!(
            "dev verify pipeline.sql --kills {kills} --seed 1 --rows-per-second 8000 --set checkpoint_interval=200ms"
        );
        let mut verify = Program::start(folder.path(), &arguments, None);
        assert!(verify.wait().success() && verify.log().contains(" 200 "));
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_benchmark_cleans_up() {
    let url = database("measured", "SELECT");
    let folder = folder_with("");
    let mut bench =
        Program::start(folder.path(), &format!("dev bench change-stream --postgres {url} --rows 2500 --runs 1"), None);
    assert!(
        bench.wait().success() && ["of pg_recvlogical's", "of COPY's"].iter().all(|limit| bench.log().contains(limit))
    );
    assert_eq!(sql(&url, &format!("SELECT count(*) {SLOTS}")), "0");
}
