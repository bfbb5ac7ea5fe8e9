//! Checks of a sink in an SQL database that hold for PostgreSQL and MySQL alike.

use crate::idempotent::{batch, context, sink};
use crate::outgrown::Outgrown;
use crate::runs::{Run, assert_says, eventually, writing};
use highwater::connector::{Context, Publisher, ShardName, Sink};
use highwater::error::Result;
use highwater::time::{Clock, Micros, SystemClock};
use highwater_connector::delay::{Delay, DelayKind};
use serde_json::json;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

/// A clock that stands at `seconds`, and gains `step` seconds each time that it is read. Real time does not count, so a slow machine
/// neither shrinks a statement nor ends a wait.
#[derive(Default)]
pub struct SkippingClock {
    system: SystemClock,
    pub seconds: AtomicU64,
    pub step: AtomicU64,
}

impl Clock for SkippingClock {
    fn wall(&self) -> Micros {
        self.system.wall()
    }

    fn monotonic(&self) -> Duration {
        // The sink's watch asks only about operations that have lasted two seconds, so its thread is that far ahead.
        let lead = if std::thread::current().name() == Some("lock-watch") { 2 } else { 0 };
        Duration::from_secs(lead + self.seconds.fetch_add(self.step.load(SeqCst), SeqCst))
    }
}

/// The sink of a table with the columns `id` and `txt`, driven by hand.
pub struct Driven {
    sink: Arc<dyn Sink>,
    pub clock: Arc<SkippingClock>,
    name: ShardName,
}

impl Driven {
    pub fn new(options: &str, pipeline: &str) -> Driven {
        let name = ShardName { pipeline: pipeline.into(), incarnation: "1".repeat(16), table: "t".into(), shard: 0 };
        Driven { sink: sink(options), clock: Arc::default(), name }
    }

    fn context(&self) -> Context {
        Context { clock: self.clock.clone(), ..context() }
    }

    fn open(&self, name: &ShardName) -> Result<Box<dyn Publisher>> {
        self.sink.staging().unwrap().publisher(name, &self.context())
    }

    /// Publishes rows with these `ids` as the next checkpoint, over a new connection.
    pub fn publish(&self, ids: Range<i64>) -> Result<()> {
        self.publish_as(&self.name, ids)
    }

    fn publish_as(&self, name: &ShardName, ids: Range<i64>) -> Result<()> {
        let mut publisher = self.open(name)?;
        let epoch = publisher.published().map_or(1, |last| last + 1);
        let records = self.sink.staging().unwrap().stager(0, 1, &self.context())?.stage(rows(ids));
        publisher.publish(epoch, &mut [records].into_iter())
    }

    /// Writes rows with these `ids` at least once.
    pub fn write(&self, ids: Range<i64>) -> Result<()> {
        let mut shard = self.sink.open(0, 1, &self.context())?;
        shard.write(rows(ids))?;
        shard.finish()
    }

    /// Runs `write` until the sink reports a lock, and then `release`. Returns the report.
    pub fn wait_for_lock(&self, write: impl FnOnce() -> Result<()> + Send, release: impl FnOnce()) -> Delay {
        std::thread::scope(|scope| {
            let writer = scope.spawn(write);
            let mut delay = None;
            eventually("the lock is reported", || {
                delay = self.sink.delay(self.clock.as_ref());
                delay.is_some() || writer.is_finished()
            });
            release();
            writer.join().unwrap().unwrap();
            assert_eq!(self.sink.delay(self.clock.as_ref()), None);
            delay.filter(|delay| delay.kind == DelayKind::Locked).expect("the sink has waited")
        })
    }

    pub fn sees_only_other_incarnations_of_its_own_sink(&self) {
        let other = ShardName { incarnation: "2".repeat(16), ..self.name.clone() };
        self.publish(0..1).unwrap();
        self.publish_as(&ShardName { table: "u".into(), ..other.clone() }, 0..1).unwrap();
        self.publish_as(&ShardName { pipeline: "unrelated".into(), ..other.clone() }, 0..1).unwrap();
        let mut publisher = self.open(&self.name).unwrap();
        assert_eq!(publisher.other_markers(), []);
        for epoch in [1, 2] {
            self.publish_as(&ShardName { shard: 1, ..other.clone() }, 0..1).unwrap();
            assert_eq!(publisher.other_markers(), [(other.clone(), epoch)]);
        }
    }
}

fn rows(ids: Range<i64>) -> highwater::batch::Batch {
    batch(&Vec::from_iter(ids.map(|id| (id, "a".to_owned(), 1))))
}

/// `options` name a table, `run_sql` runs a statement, and `count` counts the rows of a table that meet a condition.
pub fn columns_follow_the_definition_only_in_a_created_table(
    options: &dyn Fn(&str) -> String,
    run_sql: &dyn Fn(&str),
    count: &dyn Fn(&str) -> u64,
) {
    const NARROW: &str = "id INT, f FLOAT, d DECIMAL(10, 2), n INT";
    const WIDE: &str = "id BIGINT, f DOUBLE, d DECIMAL(14, 4), n DOUBLE";
    let create = |columns: &str, table: &str, row| -> Run {
        writing(columns, &format!("{}, 'sink.auto-create' = 'true'", options(table)), &[row])
    };
    let narrow = || json!({"id": 1, "f": 1, "d": 1, "n": 1});
    let wide = || json!({"id": 1_i64 << 40, "f": 123_456_791, "d": 0.0625, "n": 0.5});
    let is_exact = |table: &str| count(&format!("{table} WHERE f = 123456791 AND d = 0.0625 AND n = 0.5")) == 1;

    // Release 0.4.0 created such a table, without a comment.
    let columns = "(id integer PRIMARY KEY, f float(24), d decimal(10, 2), n integer)";
    run_sql(&format!("CREATE TABLE released {columns}; CREATE TABLE own {columns}"));
    for table in ["created", "released"] {
        create(NARROW, table, narrow()).succeeds(&[]);
        let run = create(WIDE, table, wide());
        run.succeeds(&[]);
        assert!(is_exact(table) && count(table) == 2 && !run.log().contains("WARN"), "{}", run.log());
    }
    let renamed = create(&WIDE.replace("n DOUBLE", "m DOUBLE"), "created", narrow());
    renamed.succeeds(&[]);
    assert_says(&renamed.log(), &["does not have the columns [\"n\"], so they keep their old values"]);

    // The owner of this table has chosen narrower types. The advice is followed.
    let run = create(WIDE, "own", wide());
    for column in ["id", "d", "n", "f"] {
        run.fails(&[&format!("column \"{column}\": "), "does not fit"]);
        let log = run.log();
        assert!(!log.contains("skip") && !log.contains("dead_letter"), "{log}");
        run_sql(
            log.lines().find_map(|line| line.split_once("help: widen the column, which keeps all rows: ")).unwrap().1,
        );
    }
    run.succeeds(&[]);
    assert!(is_exact("own"), "{}", run.log());

    // Without the option, the type of a column outside the key says how its values are rounded.
    run_sql("CREATE TABLE rounding (id integer PRIMARY KEY, f float(24))");
    writing("id INT, f DOUBLE", &options("rounding"), &[json!({"id": 1, "f": 123_456_791})]).succeeds(&[]);
    assert_eq!(count("rounding WHERE f = 123456792"), 1);
}

/// The arguments are those of [`columns_follow_the_definition_only_in_a_created_table`].
pub fn a_created_table_keeps_values_that_outgrow_their_types(
    options: &dyn Fn(&str) -> String,
    run_sql: &dyn Fn(&str),
    count: &dyn Fn(&str) -> u64,
) {
    let created = |table: &str| format!("{}, 'sink.auto-create' = 'true'", options(table));
    for (table, values, advised, kept) in [
        ("outgrown_price", ["2", "2.5"], "DOUBLE", "v = 2.5"),
        ("outgrown_code", ["2", "007"], "STRING", "length(v) = 3"),
        ("outgrown_day", ["2026-01-02", "2026-01-02 03:04:05"], "TIMESTAMP", "v2 = '2026-01-02 03:04:05'"),
    ] {
        let exists = || count(&format!("information_schema.tables WHERE table_name = '{table}'")) > 0;
        let rows = || if exists() { count(table) as usize } else { 0 };
        let pipeline = Outgrown::new(&created(table), values, advised, &rows);
        if advised == "TIMESTAMP" {
            pipeline.write_to_a_new_column();
        } else {
            run_sql(&pipeline.advice_after("widen the column, which keeps all rows: "));
            pipeline.run_until(2);
        }
        assert_eq!(count(&format!("{table} WHERE {kept}")), 1);
    }

    writing("id BIGINT UNSIGNED", &created("hashes"), &[json!({"id": u64::MAX})]).succeeds(&[]);
    assert_eq!(count("hashes WHERE id = 18446744073709551615"), 1);
}
