//! What does not depend on a request that hangs goes on, and nothing is lost or doubled once it is answered.
//!
//! A request hangs until the test lets it go, which it does only after it has seen the rest go on. So no test depends on the machine's speed.

use crate::support::clock::{HastyClock, SkippingClock};
use crate::support::landing::{Run, newest_manifest};
use highwater::connector::builtin::Builtin;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::savepoint::{open_savepoint, save};
use highwater_checkpoint::store::{Fault, Faults, Operation, Store};
use highwater_runtime::{Environment, Maintenance};
use std::io::Write;
use std::net::TcpListener;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use tempfile::NamedTempFile;

/// While it is closed, holds the requests to a store that `matches` chooses.
struct Gate {
    matches: fn(Operation, &str) -> bool,
    /// Whether it is closed, and how many requests it has held.
    state: Mutex<(bool, usize)>,
    opened: Condvar,
}

/// Keeps a gate closed until it is dropped, which a failing test does, too.
struct Closed(Arc<Gate>);

impl Gate {
    fn new(matches: fn(Operation, &str) -> bool) -> Arc<Gate> {
        Arc::new(Gate { matches, state: Mutex::default(), opened: Condvar::new() })
    }

    fn close(self: &Arc<Self>) -> Closed {
        self.state.lock().unwrap().0 = true;
        Closed(Arc::clone(self))
    }

    fn has_held(&self) -> bool {
        self.state.lock().unwrap().1 > 0
    }
}

impl Drop for Closed {
    fn drop(&mut self) {
        self.0.state.lock().unwrap().0 = false;
        self.0.opened.notify_all();
    }
}

impl Faults for Gate {
    fn before(&self, operation: Operation, path: &str) -> Option<Fault> {
        let mut state = self.state.lock().unwrap();
        if state.0 && (self.matches)(operation, path) {
            state.1 += 1;
            drop(self.opened.wait_while(state, |(is_closed, _)| *is_closed));
        }
        None
    }
}

/// The input file, clock and checkpoint store of a pipeline that emits a running count of lines.
struct Counter {
    input: NamedTempFile,
    lines: usize,
    clock: Arc<SkippingClock>,
    store: Store,
}

impl Counter {
    fn new() -> Self {
        let clock = Arc::new(SkippingClock::default());
        let store = Store::in_memory_by("hangs", clock.clone());
        Counter { input: NamedTempFile::new().unwrap(), lines: 0, clock, store }
    }

    fn start(&self, store: Store, workers: usize) -> Run {
        let text = format!(
            "SET 'tick' = '2 ms'; SET 'checkpoint_interval' = '1 epochs'; SET 'checkpoint_retain' = '1';
             CREATE TABLE t (k STRING) WITH ('connector' = 'file', 'path' = '{}', 'format' = 'raw', 'scan.follow' = 'true');
             CREATE TABLE out (n BIGINT) WITH ('connector' = 'memory');
             INSERT INTO out SELECT count(*) OVER (PARTITION BY k ORDER BY PROCTIME() ROWS UNBOUNDED PRECEDING) FROM t;",
            self.input.path().display()
        );
        let maintenance = Maintenance { deltas_min: 2, sweep_every: 1, ..Maintenance::default() };
        let environment = Environment { store: Some(store), maintenance, ..Environment::new(self.clock.clone()) };
        Run::start_in(&text, Builtin::default(), workers, environment)
    }

    /// Adds a line, and waits for the new count.
    fn count_one(&mut self, run: &Run) {
        self.input.write_all(b"a\n").unwrap();
        self.lines += 1;
        run.wait_until("the next count", || run.output().contains(&self.lines.to_string()));
    }

    /// The same; then waits for its checkpoint, and lets `time` pass.
    fn commit_one(&mut self, run: &Run, time: Duration) {
        let newest = |store: &Store| Log::read(store).unwrap().last_epoch();
        let before = newest(&self.store);
        self.count_one(run);
        run.wait_until("a checkpoint", || newest(&self.store) > before);
        self.clock.skip(time);
    }

    /// Checks that the store has the count of all lines.
    fn check_restart(&mut self) {
        self.input.write_all(b"a\n").unwrap();
        let run = self.start(self.store.clone(), 2);
        run.wait_for_output(&[&(self.lines + 1).to_string()]);
        run.stop();
    }
}

#[test]
fn rows_flow_while_the_store_hangs() {
    let (mut counter, gate) = (Counter::new(), Gate::new(|_, _| true));
    let run = counter.start(Store::faulty(counter.store.clone(), gate.clone()), 2);
    counter.commit_one(&run, Duration::ZERO);
    let closed = gate.close();
    counter.count_one(&run);
    run.wait_until("a request", || gate.has_held());
    (0..20).for_each(|_| counter.count_one(&run));
    drop(closed);
    run.stop();
    counter.check_restart();
}

#[test]
fn checkpoints_go_on_for_hours_while_a_fold_hangs() {
    let mut counter = Counter::new();
    let gate = Gate::new(|operation, path| operation == Operation::Get && path.ends_with(".hw"));
    let run = counter.start(Store::faulty(counter.store.clone(), gate.clone()), 1);
    let closed = gate.close();
    while !gate.has_held() {
        assert!(counter.lines < 100, "nothing is folded");
        counter.commit_one(&run, Duration::ZERO);
    }
    (0..10).for_each(|_| counter.commit_one(&run, Duration::from_secs(3600)));
    drop(closed);
    while newest_manifest(&counter.store).unwrap().state.len() > 8 {
        assert!(counter.lines < 200, "the fold has no end");
        counter.commit_one(&run, Duration::ZERO);
    }
    run.stop();
    counter.check_restart();
}

#[test]
fn checkpoints_go_on_while_the_sweep_hangs() {
    let mut counter = Counter::new();
    let gate = Gate::new(|operation, _| operation == Operation::Delete);
    let run = counter.start(Store::faulty(counter.store.clone(), gate.clone()), 1);
    let closed = gate.close();
    (0..12).for_each(|_| counter.commit_one(&run, Duration::from_secs(3600)));
    assert!(gate.has_held());
    let records = |counter: &Counter| counter.store.list("log").unwrap().len();
    assert!(records(&counter) > 12);
    drop(closed);
    while records(&counter) > 6 {
        assert!(counter.lines < 100, "nothing is swept");
        counter.commit_one(&run, Duration::ZERO);
    }
    run.stop();
    counter.check_restart();
}

#[test]
fn a_savepoint_that_reads_slowly_finds_what_the_pipeline_has_left_behind() {
    let mut counter = Counter::new();
    let gate = Gate::new(|operation, path| operation == Operation::Get && path.ends_with(".hw"));
    let run = counter.start(counter.store.clone(), 1);
    // the objects are old when the savepoint begins
    (0..2).for_each(|_| counter.commit_one(&run, Duration::from_secs(3600)));
    let (slow, closed) = (Store::faulty(counter.store.clone(), gate.clone()), gate.close());
    let saving = std::thread::spawn(move || {
        let mut log = Log::read(&slow).unwrap();
        let (generation, epoch) = (log.generation(), log.last_epoch().unwrap());
        save(&slow, &mut log, generation, epoch, "slow")
    });
    run.wait_until("a read", || gate.has_held());
    (0..18).for_each(|_| counter.commit_one(&run, Duration::from_secs(30)));
    drop(closed);
    saving.join().unwrap().unwrap();
    run.stop();
    let (folder, manifest) = open_savepoint("slow", &counter.store).unwrap();
    assert!(manifest.objects().all(|object| folder.get(&object.path).unwrap().is_some()));
}

#[test]
fn a_stop_gives_up_on_a_lookup_without_an_answer() {
    let (mut counter, silent) = (Counter::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    counter.input.write_all(b"a\n").unwrap();
    let text = format!(
        "CREATE TABLE t (k STRING) WITH ('connector' = 'file', 'path' = '{}', 'format' = 'raw', 'scan.follow' = 'true');
         CREATE TABLE sizes (k STRING, n BIGINT) WITH ('connector' = 'http', 'url' = 'http://{}/{{k}}', 'format' = 'json');
         CREATE TABLE out (n BIGINT) WITH ('connector' = 'memory');
         INSERT INTO out SELECT n FROM t JOIN sizes FOR SYSTEM_TIME AS OF PROCTIME() ON t.k = sizes.k;",
        counter.input.path().display(),
        silent.local_addr().unwrap()
    );
    let run = Run::start_in(&text, Builtin::default(), 1, Environment::new(Arc::new(HastyClock::default())));
    let _request = silent.accept().unwrap();
    run.running.control().stop();
    run.wait_until("the end", || run.running.control().failed());
    let error = run.error().to_string();
    assert!(error.contains("has stopped with keys that are not answered: 1"), "{error}");
}

#[test]
fn a_stop_gives_up_on_a_sink_that_cannot_publish() {
    let (mut counter, silent) = (Counter::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    counter.input.write_all(b"a\n").unwrap();
    let text = format!(
        "SET 'checkpoint_store' = 'replaced'; SET 'checkpoint_interval' = '1 epochs';
         CREATE TABLE t (k STRING) WITH ('connector' = 'file', 'path' = '{}', 'format' = 'raw', 'scan.follow' = 'true');
         CREATE TABLE out (k STRING) WITH ('connector' = 'http', 'url' = 'http://{}/', 'format' = 'json');
         INSERT INTO out SELECT k FROM t;",
        counter.input.path().display(),
        silent.local_addr().unwrap()
    );
    let environment =
        Environment { store: Some(counter.store.clone()), ..Environment::new(Arc::new(HastyClock::default())) };
    let run = Run::start_in(&text, Builtin::default(), 1, environment);
    let _request = silent.accept().unwrap();
    run.running.control().stop();
    run.wait_until("the end", || run.running.control().failed());
    let error = run.error().to_string();
    assert!(error.contains("has stopped with rows that the target has not taken"), "{error}");
}
