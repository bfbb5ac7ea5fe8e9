//! Unique and foreign keys that the results keep, but the order of a sink's keys, shards and tables would break.

use super::*;
use crate::support::postgres::unique;
use arrow::array::{ArrayRef, Int64Array};
use highwater::batch::{Batch, batch_of};
use highwater::connector::{Publisher, ShardName};
use highwater::error::{ErrorKind, Result};
use highwater::time::{Clock, Epoch, Micros};
use std::sync::Mutex;

/// A clock that moves only when it is slept on.
#[derive(Default)]
struct SkippingClock(Mutex<Duration>);

impl Clock for SkippingClock {
    fn wall(&self) -> Micros {
        0
    }

    fn monotonic(&self) -> Duration {
        *self.0.lock().unwrap()
    }

    fn sleep(&self, duration: Duration) {
        *self.0.lock().unwrap() += duration.max(Duration::from_secs(1));
    }
}

/// A table of `id` and `v`, written by two workers.
struct Target {
    name: String,
    sink: Arc<dyn Sink>,
    context: Context,
}

impl Target {
    fn new(columns: &str, key: &[usize]) -> Target {
        let name = unique("constrained");
        Server::shared().sql(&format!("CREATE TABLE {name} (id bigint PRIMARY KEY, {columns})"));
        let declared = [("id", DataType::Int64), ("v", DataType::Int64)];
        let sink = sink_of(&table(&Server::shared().url, &name, &declared, key, &[]));
        Target { name, sink, context: Context { clock: Arc::new(SkippingClock::default()), workers: 2, ..context() } }
    }

    fn shard(&self, shard: usize) -> Box<dyn Publisher> {
        let name = ShardName { pipeline: self.name.clone(), incarnation: "0".into(), table: "t".into(), shard };
        self.sink.staging().unwrap().publisher(&name, &self.context).unwrap()
    }

    /// Records of `(id, v)`; a negative `v` deletes the row.
    fn records(&self, rows: &[(i64, i64)]) -> Batch {
        let column =
            |value: fn(&(i64, i64)) -> i64| Arc::new(Int64Array::from_iter_values(rows.iter().map(value))) as _;
        let mut columns: Vec<ArrayRef> = vec![column(|row| row.0), column(|row| row.1), column(|row| row.1.signum())];
        let schema = self.sink.staging().unwrap().records();
        columns.truncate(schema.fields().len());
        batch_of(schema, columns, rows.len()).unwrap()
    }

    /// Returns the last checkpoint that is published afterwards.
    fn publish(&self, shard: &mut Box<dyn Publisher>, epoch: Epoch, rows: &[(i64, i64)]) -> Result<Option<Epoch>> {
        shard.publish(epoch, &mut std::iter::once(Ok(self.records(rows))))?;
        Ok(shard.published())
    }

    fn rows(&self) -> String {
        Server::shared().sql(&format!("SELECT * FROM {} ORDER BY id", self.name)).replace('\n', " ")
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rows_of_one_shard_hand_on_and_swap_unique_values() {
    let target = Target::new("v bigint UNIQUE", &[0]);
    let mut shard = target.shard(0);
    target.publish(&mut shard, 1, &[(1, 1), (2, 2), (3, 3)]).unwrap();
    assert_eq!(target.publish(&mut shard, 2, &[(3, 4), (2, 3), (1, 2)]).unwrap(), Some(2));
    assert_eq!(target.publish(&mut shard, 3, &[(1, 3), (2, 2)]).unwrap(), Some(3));
    assert_eq!(target.rows(), "1|3 2|2 3|4");
    let mut shard = target.sink.open(0, 1, &target.context).unwrap();
    shard.write(target.records(&[(1, 4), (3, 3)])).unwrap();
    eventually("the rows are written as they come", || shard.flush().unwrap());
    assert_eq!(target.rows(), "1|4 2|2 3|3");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn shards_make_way_for_each_other() {
    let target = Target::new("v bigint UNIQUE", &[0]);
    let (mut first, mut second) = (target.shard(0), target.shard(1));
    target.publish(&mut first, 1, &[(1, 1)]).unwrap();
    target.publish(&mut second, 1, &[(2, 2)]).unwrap();
    // a swap, and a publisher that dies in the middle of it
    assert_eq!(target.publish(&mut first, 2, &[(1, 2), (3, 3)]).unwrap(), Some(1));
    assert_eq!(target.publish(&mut second, 2, &[(2, 1)]).unwrap(), Some(1));
    assert_eq!(target.rows(), "1|1 2|2 3|3");
    first = target.shard(0);
    assert_eq!(target.publish(&mut first, 2, &[(1, 2), (3, 3)]).unwrap(), Some(1));
    target.context.clock.sleep(Duration::from_secs(2));
    target.publish(&mut first, 3, &[]).unwrap();
    assert_eq!(target.publish(&mut second, 3, &[]).unwrap(), Some(2));
    first.finish(false).unwrap();
    assert_eq!((first.published(), target.rows().as_str()), (Some(2), "1|2 2|1 3|3"));
    // the second is ahead, and has a value that the first has only for a while
    target.publish(&mut second, 5, &[(2, 7)]).unwrap();
    assert_eq!(target.publish(&mut first, 4, &[(1, 7)]).unwrap(), Some(2));
    assert_eq!(target.publish(&mut first, 5, &[(1, 8)]).unwrap(), Some(5));
    assert_eq!(target.rows(), "1|8 2|7 3|3");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_row_waits_for_as_long_as_a_slower_shard_catches_up() {
    let target = Target::new("v bigint UNIQUE", &[0]);
    let (mut fast, mut slow) = (target.shard(0), target.shard(1));
    target.publish(&mut slow, 1, &[(2, 2)]).unwrap();
    target.publish(&mut fast, 9, &[(1, 2)]).unwrap();
    for epoch in 2..=9 {
        target.context.clock.sleep(Duration::from_secs(15));
        target.publish(&mut slow, epoch, &[(2, if epoch < 9 { 2 } else { 3 })]).unwrap();
        target.publish(&mut fast, epoch + 10, &[]).unwrap();
    }
    assert_eq!(target.rows(), "1|2 2|3");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_row_that_stays_blocked_is_refused_and_other_columns_are_kept() {
    let target = Target::new("v bigint UNIQUE, note text", &[0]);
    let mut shard = target.shard(0);
    target.publish(&mut shard, 1, &[(1, 1), (2, 2)]).unwrap();
    Server::shared().sql(&format!("UPDATE {} SET note = 'kept'", target.name));
    // newer rows of the key do not start its wait anew
    let error = (2..100).find_map(|epoch| {
        target.context.clock.sleep(Duration::from_secs(10));
        target.publish(&mut shard, epoch, &[(3, 3), (1, 2)]).err()
    });
    let error = error.unwrap();
    assert_eq!(error.kind(), ErrorKind::Data);
    assert!(said(&error).contains("row with id = 1: duplicate key"), "{}", said(&error));
    let refused = shard.refused().unwrap();
    assert_eq!((refused.epoch, Vec::from_iter(refused.numbers)), (5, vec![1]));
    assert_eq!(target.rows(), "1|1|kept 2|2|kept 3|3|NULL");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_swap_deletes_no_row_that_a_foreign_key_to_a_partition_would_follow() {
    let target = Target::new("v bigint", &[0]);
    let name = &target.name;
    Server::shared().sql(&format!(
        "DROP TABLE {name}; CREATE TABLE {name} (id bigint PRIMARY KEY, v bigint) PARTITION BY RANGE (id); \
         CREATE TABLE {name}_all PARTITION OF {name} (UNIQUE (v)) DEFAULT; INSERT INTO {name} VALUES (1, 1), (2, 2); \
         CREATE TABLE {name}_notes (id bigint REFERENCES {name}_all ON DELETE CASCADE); INSERT INTO {name}_notes VALUES (1), (2)"
    ));
    let mut shard = target.shard(0);
    let error = (1..100).find_map(|epoch| {
        target.context.clock.sleep(Duration::from_secs(10));
        target.publish(&mut shard, epoch, &[(1, 2), (2, 1)]).err()
    });
    assert!(error.is_some_and(|error| said(&error).contains("duplicate key")));
    assert_eq!(Server::shared().sql(&format!("SELECT count(*) FROM {name}_notes")), "2");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn sinks_wait_for_the_rows_that_foreign_keys_need() {
    let parents = Target::new("v bigint", &[0]);
    let reference = format!("v bigint REFERENCES {}", parents.name);
    let children = Target::new(&reference, &[0]);
    let (mut parent, mut child) = (parents.shard(0), children.shard(0));
    assert_eq!(children.publish(&mut child, 1, &[(10, 1)]).unwrap(), None);
    assert_eq!(parents.publish(&mut parent, 1, &[(1, 1), (2, 2)]).unwrap(), Some(1));
    assert_eq!(children.publish(&mut child, 2, &[]).unwrap(), Some(1));
    assert_eq!(parents.publish(&mut parent, 3, &[(1, -1)]).unwrap(), Some(1));
    assert_eq!(children.publish(&mut child, 3, &[(10, 2)]).unwrap(), Some(3));
    parent.finish(true).unwrap();
    assert_eq!([parents.rows(), children.rows()], ["2|2", "10|2"]);
    // without a key nothing of a checkpoint is committed before all of it
    let events = Target::new(&reference, &[]);
    let mut event = events.shard(0);
    assert_eq!(events.publish(&mut event, 1, &[(1, 2), (2, 9)]).unwrap(), None);
    let error = event.finish(true).unwrap_err();
    assert!(said(&error).contains("row with id = 2, v = 9: insert or update"), "{}", said(&error));
    assert!(events.context.clock.monotonic() >= Duration::from_secs(20) && events.rows().is_empty());
}
