//! Tables written exactly once: what is published after every kind of death, of publishers and of the server.
//!
//! A publisher that dies runs in a child process: this test binary again, with [`child`] as its only test, told by its environment
//! what to publish and where to die. What an epoch's records are is a function of a seed and the epoch.

use super::*;
use crate::support::contract::{self, Shard};
use crate::support::postgres::{sql, unique};
use arrow::array::{ArrayRef, Int32Array, Int64Array, StringArray};
use highwater::batch::{Batch, batch_of};
use highwater::connector::{Publisher, ShardName};
use highwater::error::{ErrorKind, Result};
use highwater::time::Epoch;
use highwater_testkit::seed;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

/// The places where a publisher can die.
const PLACES: [&str; 4] = ["publish.begun", "publish.mid", "publish.flushed", "publish.committed"];

/// How a child says what went wrong.
const FENCED: i32 = 40;
const UNAVAILABLE: i32 = 41;

/// A row, and whether it is added or taken away.
type Change = (i64, String, i64);

/// One shard that is written by several publishers, one after the other or at once.
#[derive(Clone)]
struct Job {
    url: String,
    table: String,
    seed: u64,
    shard: usize,
    /// True if the newest row of each key counts, false if rows are added.
    keyed: bool,
}

impl Job {
    /// A job with a table of its own.
    fn new(url: &str, seed: u64, keyed: bool) -> Self {
        let table = unique("published");
        let key = if keyed { ", PRIMARY KEY (shard, id)" } else { "" };
        sql(url, &format!("CREATE TABLE {table} (shard integer, id bigint, text varchar(40){key})"));
        Job { url: url.to_owned(), table, seed, shard: 0, keyed }
    }

    fn sink(&self) -> Arc<dyn Sink> {
        let columns = [("shard", DataType::Int32), ("id", DataType::Int64), ("text", DataType::Utf8)];
        let key: &[usize] = if self.keyed { &[0, 1] } else { &[] };
        sink_of(&table(&self.url, &self.table, &columns, key, &[]))
    }

    fn name(&self) -> ShardName {
        let table = self.table.clone();
        ShardName { pipeline: "test".into(), incarnation: "0123456789abcdef".into(), table, shard: self.shard }
    }

    /// The batches of an epoch: none of some epochs.
    fn changes(&self, epoch: Epoch) -> Vec<Vec<Change>> {
        let mut random = StdRng::seed_from_u64(self.seed ^ epoch.wrapping_mul(0x9e37_79b9) ^ (self.shard as u64) << 32);
        let mut number = 0;
        let mut change = |random: &mut StdRng| {
            number += 1;
            let text = format!("{epoch}/{number}");
            match self.keyed {
                true => (random.random_range(0..60), text, if random.random_bool(0.3) { -1 } else { 1 }),
                false => (epoch as i64 * 1000 + number, text, 1),
            }
        };
        let batches = random.random_range(0..4);
        (0..batches).map(|_| (0..random.random_range(1..40)).map(|_| change(&mut random)).collect()).collect()
    }

    fn records(&self, epoch: Epoch) -> Vec<Batch> {
        let schema = self.sink().staging().unwrap().records();
        let batch = |rows: Vec<Change>| {
            let mut columns: Vec<ArrayRef> = vec![
                Arc::new(Int32Array::from(vec![self.shard as i32; rows.len()])),
                Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.0))),
                Arc::new(StringArray::from_iter_values(rows.iter().map(|row| &row.1))),
            ];
            if self.keyed {
                columns.push(Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.2))));
            }
            batch_of(Arc::clone(&schema), columns, rows.len()).unwrap()
        };
        self.changes(epoch).into_iter().map(batch).collect()
    }

    /// Publishes what is missing up to epoch `last` in a process of its own, which fails as `fail` says.
    fn spawn(&self, last: Epoch, fail: &str) -> Child {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "postgres::publish::child", "--ignored", "--nocapture"]).stdout(Stdio::null());
        command.env("CHILD_URL", &self.url).env("CHILD_TABLE", &self.table).env("HIGHWATER_FAIL", fail);
        command.env("CHILD_SEED", self.seed.to_string()).env("CHILD_SHARD", self.shard.to_string());
        command.env("CHILD_KEYED", self.keyed.to_string()).env("CHILD_LAST", last.to_string());
        command.spawn().unwrap()
    }
}

impl Shard for Job {
    fn publisher(&self) -> Result<Box<dyn Publisher>> {
        self.sink().staging().unwrap().publisher(&self.name(), &context())
    }

    fn publish(&self, publisher: &mut dyn Publisher, epoch: Epoch) -> Result<()> {
        publisher.publish(epoch, &mut self.records(epoch).into_iter().map(Ok))
    }

    fn rows(&self, epoch: Epoch) -> usize {
        self.changes(epoch).iter().map(Vec::len).sum()
    }

    fn publish_or_die(&self, last: Epoch, random: &mut StdRng) -> bool {
        let place = PLACES[random.random_range(0..PLACES.len())];
        let fail = format!("{place}@{}:kill", random.random_range(1..5));
        let status = self.spawn(last, &fail).wait().unwrap();
        let killed = status.signal() == Some(9);
        assert!(killed || status.success(), "seed {}: {fail}: {status}", self.seed);
        killed
    }

    fn leave_open(&self) {
        let name = unique("other");
        let insert = format!("INSERT INTO highwater_progress VALUES ('{name}', '', '', 0, 1, 1, 1)");
        let sleep = format!("SELECT '{name}', pg_sleep(3)");
        let mut other = Command::new("psql")
            .args([&self.url, "-XqAt", "-c", "BEGIN", "-c", &insert, "-c", &sleep])
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let asleep = format!("SELECT count(*) FROM pg_stat_activity WHERE query = $${sleep}$$ AND state = 'active'");
        eventually("the other has begun", || sql(&self.url, &asleep) == "1");
        std::thread::spawn(move || other.wait());
    }

    fn seed(&self) -> u64 {
        self.seed
    }

    fn check(&self, last: Epoch) {
        let mut expected = BTreeMap::new();
        for (id, text, weight) in (1..=last).flat_map(|epoch| self.changes(epoch)).flatten() {
            match weight {
                1 => drop(expected.insert(id, text)),
                _ => drop(expected.remove(&id)),
            }
        }
        let expected: Vec<String> = expected.into_iter().map(|(id, text)| format!("{id}|{text}")).collect();
        let query = format!("SELECT id, text FROM {} WHERE shard = {} ORDER BY id", self.table, self.shard);
        let found = sql(&self.url, &query);
        assert!(found == expected.join("\n"), "seed {}: up to {last}: {found}\ninstead of {expected:?}", self.seed);
    }
}

/// Not a test: what [`Job::spawn`] runs.
#[test]
#[ignore = "not a test"]
fn child() {
    let Ok(url) = std::env::var("CHILD_URL") else { return };
    let text = |name: &str| std::env::var(name).unwrap();
    let job = Job {
        url,
        table: text("CHILD_TABLE"),
        seed: text("CHILD_SEED").parse().unwrap(),
        shard: text("CHILD_SHARD").parse().unwrap(),
        keyed: text("CHILD_KEYED").parse().unwrap(),
    };
    if let Err(error) = job.publish_to(text("CHILD_LAST").parse().unwrap()) {
        eprintln!("child: {error:?}");
        std::process::exit(match error.kind() {
            ErrorKind::Fenced => FENCED,
            ErrorKind::Unavailable => UNAVAILABLE,
            _ => 1,
        });
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn what_is_published_is_known_when_it_is_opened_again() {
    let server = Server::shared();
    for keyed in [false, true] {
        contract::what_is_published_is_known_when_it_is_opened_again(&Job::new(&server.url, 7, keyed));
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn an_open_transaction_of_another_hides_no_marker() {
    let server = Server::shared();
    contract::an_open_transaction_of_another_hides_no_marker(&Job::new(&server.url, 7, true));
}

/// Two shards of one table; in each, publishers are killed at places and moments by chance, one after the other.
#[test]
#[ignore = "needs PostgreSQL"]
fn deaths_lose_and_double_nothing() {
    let server = Server::shared();
    let seed = seed();
    for keyed in [false, true] {
        let job = Job::new(&server.url, seed, keyed);
        let shard = |shard: usize| {
            let job = Job { shard, ..job.clone() };
            let mut random = StdRng::seed_from_u64(seed.wrapping_add(shard as u64));
            std::thread::spawn(move || contract::deaths_lose_and_double_nothing(&job, 4, &mut random))
        };
        let shards: Vec<_> = (0..2).map(shard).collect();
        for thread in shards {
            thread.join().unwrap();
        }
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_publisher_that_wakes_beside_its_successor_adds_nothing() {
    wake_beside_successors(&Server::shared().url);
}

/// Freezes a publisher of the database at `url` in each place, and wakes it once another has taken over.
pub(super) fn wake_beside_successors(url: &str) {
    let job = Job::new(url, seed(), true);
    let mut last = 0;
    for place in PLACES {
        last = job.nonempty_after(last, 5);
        let mut frozen = job.spawn(job.nonempty_after(last, 5), &format!("{place}@2:pause"));
        let stat = format!("/proc/{}/stat", frozen.id());
        eventually("the publisher stands still", || {
            let stat = std::fs::read_to_string(&stat).unwrap();
            stat.rsplit(')').next().unwrap().trim_start().starts_with('T')
        });
        // one takes over, wakes the other, and goes on beside it
        let mut successor = job.publisher().unwrap();
        let reached = successor.published().unwrap_or(0);
        kill(Pid::from_raw(frozen.id() as i32), Signal::SIGCONT).unwrap();
        for epoch in reached + 1..=last {
            job.publish(successor.as_mut(), epoch).unwrap();
        }
        let status = frozen.wait().unwrap();
        assert!(matches!(status.code(), Some(FENCED | UNAVAILABLE)), "seed {}: woken at {place}: {status}", job.seed);
        job.check(last);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_failure_spends_a_publisher_and_the_next_one_goes_on() {
    let server = Server::shared();
    let job = Job::new(&server.url, 7, true);
    for place in PLACES {
        let status = job.spawn(10, &format!("{place}@2:error")).wait().unwrap();
        assert_eq!(status.code(), Some(UNAVAILABLE), "{place}");
    }
    job.publish_to(10).unwrap();
    job.check(10);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_connection_that_was_closed_between_checkpoints_is_replaced() {
    let server = Server::shared();
    let job = Job::new(&server.url, 7, true);
    let mut publisher = job.publisher().unwrap();
    for epoch in 1..=10 {
        let end = "SELECT count(pg_terminate_backend(backend)) FROM highwater_progress WHERE sink = ";
        server.sql(&format!("{end}'{}'", job.table));
        job.publish(publisher.as_mut(), epoch).unwrap();
    }
    job.check(10);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn records_that_are_refused_for_good_can_be_left_out() {
    let server = Server::shared();
    let job = Job::new(&server.url, 7, false);
    server.sql(&format!("ALTER TABLE {} ADD CHECK (text NOT LIKE '%/7')", job.table));
    let epoch = (1..).find(|epoch| job.rows(*epoch) > 10).unwrap();
    let mut publisher = job.publisher().unwrap();
    let error = job.publish(publisher.as_mut(), epoch).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Data);
    let row = format!("row with shard = 0, id = {}, text = {epoch}/7: new row for relation", epoch * 1000 + 7);
    assert!(said(&error).contains(&row), "{}", said(&error));
    let refused = publisher.refused().unwrap();
    assert_eq!((refused.epoch, refused.numbers.iter().copied().collect::<Vec<_>>()), (epoch, vec![6]));
    let mut next = job.publisher().unwrap();
    assert_eq!(next.published(), None);
    next.leave_out(&refused);
    job.publish(next.as_mut(), epoch).unwrap();
    assert_eq!(next.published(), Some(epoch));
    assert_eq!(server.sql(&format!("SELECT count(*) FROM {}", job.table)), (job.rows(epoch) - 1).to_string());
}

/// The server is killed, or stands still, while one publishes without end.
#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_that_dies_or_stands_still_loses_and_doubles_nothing() {
    let mut server = Server::start();
    let job = Job::new(&server.url, seed(), true);
    let mut random = StdRng::seed_from_u64(job.seed);
    let stop = Arc::new(AtomicBool::new(false));
    let (publishing, stopping) = (job.clone(), Arc::clone(&stop));
    let publisher = std::thread::spawn(move || publish_on(&publishing, &stopping));
    for round in 0..4 {
        std::thread::sleep(Duration::from_millis(random.random_range(200..700)));
        if round % 2 == 0 {
            server.kill();
            server.restart();
        } else {
            server.pause();
            std::thread::sleep(Duration::from_millis(random.random_range(100..1000)));
            server.resume();
        }
    }
    stop.store(true, Ordering::Relaxed);
    let (last, publishers) = publisher.join().unwrap();
    println!("{last} epochs by {publishers} publishers");
    assert!(last >= EPOCHS_MIN);
    job.check(last);
}

/// Fewer epochs would say little about faults between them; a busy machine takes longer for them.
const EPOCHS_MIN: Epoch = 12;

/// Publishes one epoch after the other until it is told to stop and [`EPOCHS_MIN`] are published, with a new publisher after each error.
/// Gives the last epoch and the number of publishers.
fn publish_on(job: &Job, stop: &AtomicBool) -> (Epoch, usize) {
    let (mut done, mut publishers) = (0, 0);
    let goes_on = |done: Epoch| done < EPOCHS_MIN || !stop.load(Ordering::Relaxed);
    let check = |error: Error| {
        let passes = matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Fenced);
        assert!(passes, "seed {}: {error:?}", job.seed);
    };
    while goes_on(done) {
        let mut publisher = match job.publisher() {
            Ok(publisher) => publisher,
            Err(error) => {
                check(error);
                std::thread::sleep(Duration::from_millis(20));
                continue;
            }
        };
        publishers += 1;
        let mut epoch = publisher.published().unwrap_or(0);
        while goes_on(done) {
            epoch += 1;
            if let Err(error) = job.publish(publisher.as_mut(), epoch) {
                check(error);
                break;
            }
            done = done.max(epoch);
        }
    }
    // what the last error has left open
    job.publish_to(done).unwrap();
    (job.publisher().unwrap().published().unwrap_or(0).max(done), publishers)
}
