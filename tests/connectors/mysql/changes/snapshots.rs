//! Snapshots beside an application, and under the settings of managed servers.

use super::{Server, mirror_between, numbers};
use crate::support::sources::{Program, refused, wait_for};
use highwater::connector::{Context, Polled, Split, SplitStart};
use highwater::error::Result;
use highwater::time::SystemClock;
use std::sync::Arc;

/// More bytes than the queues and sockets hold, so that a snapshot which is not polled stalls.
const ROWS: u32 = 3000;

/// Begins a snapshot of a new table, and reads its first row.
fn stalled_snapshot(server: &Server, name: &str, key: &str) -> Box<dyn Split> {
    server.sql(&format!(
        "SET sql_log_bin = 0; CREATE TABLE {name} (a varchar(9), b int, v text{key}); \
         INSERT INTO {name} SELECT a % 7, b, repeat('x', 8000) FROM ({}) n (a, b); SET GLOBAL max_execution_time = 1000",
        numbers(1, ROWS)
    ));
    let source = server.table(name, "v STRING", ", 'scan.startup.mode' = 'snapshot'").unwrap();
    let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
    let mut split = source.open(&[SplitStart::whole("snapshot")], &context).unwrap().remove(0);
    wait_for(|| matches!(split.poll(1).unwrap(), Polled::Rows { .. }).then_some(()));
    server.sql("SET GLOBAL max_execution_time = 0");
    split
}

fn count_rows(split: &mut dyn Split) -> Result<u64> {
    while !matches!(split.poll(1000)?, Polled::Ended) {
        std::thread::sleep(std::time::Duration::from_millis(2));
    }
    Ok(split.position())
}

#[test]
#[ignore = "needs MySQL"]
fn a_stalled_snapshot_holds_no_lock_and_stays_consistent() {
    let server = Server::turn();
    let mut split = stalled_snapshot(&server, "chunked", ", PRIMARY KEY (a, b)");
    server.sql(
        "SET lock_wait_timeout = 60; LOCK TABLES chunked WRITE; DELETE FROM chunked ORDER BY a DESC, b DESC LIMIT 5",
    );
    assert_eq!(count_rows(split.as_mut()).unwrap(), u64::from(ROWS));
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_snapshot_without_a_key_outlasts_the_time_limit_and_gives_way_to_an_alter() {
    let server = Server::turn();
    let mut split = stalled_snapshot(&server, "unhurried", "");
    server.sql("DO sleep(1.5)");
    assert_eq!(count_rows(split.as_mut()).unwrap(), u64::from(ROWS));
    let mut split = stalled_snapshot(&server, "yielding", "");
    server.sql("SET lock_wait_timeout = 60; ALTER TABLE yielding ADD c int");
    refused(count_rows(split.as_mut()), "has given way");
}

#[test]
#[ignore = "slow, needs MySQL"]
fn the_retention_of_amazon_rds_is_checked() {
    let server = Server::turn();
    let (source, copy) = (server.database("managed"), server.database("managed_copy"));
    source.sql(
        "CREATE TABLE retained (id int PRIMARY KEY); CREATE TABLE mysql.rds_configuration (name text, value text); \
         INSERT INTO mysql.rds_configuration VALUES ('binlog retention hours', NULL)",
    );
    let folder = mirror_between(&source.0, &copy.0);
    Program::run(folder.path(), "", None)
        .until(|run| run.log().contains("kept for only 0 s") && run.log().contains("rds_set_configuration"));
    server.sql("DROP TABLE mysql.rds_configuration");
}
