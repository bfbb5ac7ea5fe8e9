//! Event time under a clock that the test holds: idle splits, the future guard, rows without event time, a clean stop.

use crate::support::pipeline::{LIMIT, SECOND, expected, plan, sorted, within};
use arrow::array::{ArrayRef, Int64Array, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::connector::{Changes, Context, Polled, Shard, Sink, Source, Split, SplitStart};
use highwater::error::{Error, ErrorKind, Result};
use highwater::runtime::{self, Running, Workers};
use highwater::time::{Clock, Micros};
use highwater_runtime::metrics::{Role, Snapshot};
use highwater_runtime::process::control::RunControl;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::Duration;

/// Where the clock stands at first.
const START: Micros = 1_700_000_000 * SECOND;
const TICK: Duration = Duration::from_millis(10);

/// A clock that moves when it is told to.
#[derive(Default)]
struct Hands(Mutex<Duration>);

impl Clock for Hands {
    fn wall(&self) -> Micros {
        START + self.monotonic().as_micros() as Micros
    }

    fn monotonic(&self) -> Duration {
        *self.0.lock().unwrap()
    }
}

/// What a split will give, and whether it has been asked since it had nothing more.
#[derive(Default)]
struct Line {
    steps: VecDeque<Option<RecordBatch>>,
    asked_in_vain: bool,
    /// Whether the split's broker is out of reach.
    cut_off: bool,
}

/// A source whose splits give what the test pushes; `None` is a split's end.
#[derive(Clone)]
struct Scripted(Vec<Arc<Mutex<Line>>>);

struct ScriptedSplit {
    number: usize,
    line: Arc<Mutex<Line>>,
    position: u64,
    polled: u64,
}

impl Scripted {
    /// Gives `split` rows at `times`, numbered from 0.
    fn push(&self, split: usize, times: Vec<Option<Micros>>) {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..times.len() as i64));
        let times: ArrayRef = Arc::new(TimestampMicrosecondArray::from(times));
        let rows = RecordBatch::try_new(self.schema(), vec![times, numbers]).unwrap();
        self.0[split].lock().unwrap().steps.push_back(Some(rows));
    }
}

impl Source for Scripted {
    fn schema(&self) -> SchemaRef {
        let time = DataType::Timestamp(TimeUnit::Microsecond, None);
        Arc::new(Schema::new(vec![Field::new("ts", time, true), Field::new("n", DataType::Int64, true)]))
    }

    fn bounded(&self) -> bool {
        false
    }

    fn discovery_interval(&self) -> Option<Duration> {
        self.0.is_empty().then_some(Duration::from_secs(60))
    }

    fn splits(&self, _: &Context) -> Result<Vec<String>> {
        Ok((0..self.0.len()).map(|number| number.to_string()).collect())
    }

    fn open(&self, splits: &[SplitStart], _: &Context) -> Result<Vec<Box<dyn Split>>> {
        let open = |SplitStart { name, .. }: &SplitStart| {
            let number: usize = name.parse().unwrap();
            Box::new(ScriptedSplit { number, line: Arc::clone(&self.0[number]), position: 0, polled: 0 })
                as Box<dyn Split>
        };
        Ok(splits.iter().map(open).collect())
    }
}

impl Split for ScriptedSplit {
    fn poll(&mut self, _: usize) -> Result<Polled> {
        let mut line = self.line.lock().unwrap();
        Ok(match line.steps.pop_front() {
            Some(Some(rows)) => {
                line.asked_in_vain = false;
                self.polled = rows.num_rows() as u64;
                self.position += self.polled;
                Polled::Rows { bytes: rows.num_rows() * 1000, rows }
            }
            Some(None) => Polled::Ended,
            None => {
                line.asked_in_vain = true;
                Polled::Pending
            }
        })
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn caught_up(&self) -> bool {
        !self.line.lock().unwrap().cut_off
    }

    fn place(&self, row: usize) -> String {
        format!("split {}, offset {}", self.number, self.position - self.polled + row as u64)
    }
}

/// A sink that acknowledges nothing until it is open.
#[derive(Clone, Default)]
struct Gate(Arc<AtomicBool>);

impl Sink for Gate {
    fn single(&self) -> bool {
        false
    }

    fn open(&self, _: usize, _: usize, _: &Context) -> Result<Box<dyn Shard>> {
        Ok(Box::new(self.clone()))
    }

    fn changes(&self) -> Changes {
        Changes::AppendOnly
    }
}

impl Shard for Gate {
    fn write(&mut self, _: RecordBatch) -> Result<()> {
        Ok(())
    }

    fn flush(&mut self) -> Result<bool> {
        Ok(self.0.load(Ordering::Acquire))
    }
}

/// A pipeline that counts in windows of ten seconds, its clock and its source.
struct Rig {
    clock: Arc<Hands>,
    source: Scripted,
    /// Input of table `u` and output of table `met`, for tests that declare them.
    beside: Scripted,
    met: MemorySink,
    sink: MemorySink,
    gate: Gate,
    /// Before `running`, whose drop waits for the end.
    _ends: Ends,
    running: Running,
}

/// Stops the pipeline of a test that has failed.
struct Ends(Arc<RunControl>);

impl Drop for Ends {
    fn drop(&mut self) {
        self.0.fail(Error::internal("the test has failed"));
    }
}

impl Rig {
    fn start(splits: usize, workers: usize, settings: &str, further: &str) -> Rig {
        Rig::start_beside(splits, workers, settings, further, 1)
    }

    /// As [`Rig::start`], with `splits_of_u` splits of table `u`.
    fn start_beside(splits: usize, workers: usize, settings: &str, further: &str, splits_of_u: usize) -> Rig {
        let clock = Arc::new(Hands::default());
        let scripted = |splits| Scripted((0..splits).map(|_| Arc::default()).collect());
        let (source, sink, gate) = (scripted(splits), MemorySink::new(), Gate::default());
        let (beside, met) = (scripted(splits_of_u), MemorySink::new());
        let text = format!(
            "SET 'tick' = '10 ms'; {settings}
             CREATE TABLE t (ts TIMESTAMP(6), n BIGINT, WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');
             CREATE TABLE counts (a BIGINT, n BIGINT) WITH ('connector' = 'memory');
             CREATE TABLE gate (n BIGINT) WITH ('connector' = 'memory');
             INSERT INTO counts SELECT CAST(window_start AS BIGINT), count(*) FROM tumble(t, ts, INTERVAL '10' SECOND) GROUP BY window_start;
             {further}"
        );
        let connectors = Builtin::default()
            .with_source("t", Arc::new(source.clone()))
            .with_source("u", Arc::new(beside.clone()))
            .with_sink("met", Arc::new(met.clone()))
            .with_sink("counts", Arc::new(sink.clone()))
            .with_sink("gate", Arc::new(gate.clone()));
        let running = runtime::start(
            plan(&text, &connectors),
            Workers::Threads(workers),
            None,
            Arc::clone(&clock) as Arc<dyn Clock>,
        );
        let running = running.unwrap();
        let rig = Rig { clock, source, beside, met, sink, gate, _ends: Ends(running.control()), running };
        rig.settle();
        rig
    }

    /// Gives `split` rows at these seconds after the start.
    fn push(&self, split: usize, seconds: &[i64]) {
        let times = seconds.iter().map(|second| Some(START + second * SECOND));
        self.push_times(split, times.collect());
    }

    fn push_times(&self, split: usize, times: Vec<Option<Micros>>) {
        self.source.push(split, times);
    }

    /// Waits until `done`, or fails the test.
    fn wait(&self, what: &str, done: impl Fn(&Rig) -> bool) {
        for _ in 0..10_000 {
            if done(self) {
                return;
            }
            sleep(Duration::from_millis(2));
        }
        panic!("no {what} after 20 seconds; {:?}", self.running.snapshot());
    }

    /// Waits until every split was asked in vain.
    fn settle(&self) {
        let settled = |line: &Arc<Mutex<Line>>| {
            let line = line.lock().unwrap();
            line.steps.is_empty() && line.asked_in_vain
        };
        self.source.0.iter().for_each(|line| line.lock().unwrap().asked_in_vain = false);
        self.wait("quiet", |rig| rig.source.0.iter().all(settled));
    }

    /// Lets the clock go on, which ends an epoch, and waits for the end of that everywhere.
    fn pass(&self, time: Duration) {
        let before = self.running.snapshot().epochs;
        *self.clock.0.lock().unwrap() += time;
        self.wait("end of the epoch", |rig| rig.running.snapshot().epochs > before);
    }

    /// Ends an epoch after all that was pushed.
    fn tick(&self) {
        self.settle();
        self.pass(TICK);
    }

    /// The windows that have closed, by the second in which they start, with their counts.
    fn closed(&self) -> Vec<String> {
        let second = |row: String| {
            let (start, count) = row.split_once(' ').unwrap();
            format!("{}: {count}", (start.parse::<i64>().unwrap() - START) / SECOND)
        };
        sorted(&self.sink).into_iter().map(second).collect()
    }

    fn expect(&self, closed: &[&str]) {
        assert_eq!(expected(self.closed()), expected(closed.iter().map(|window| (*window).to_owned())));
    }

    /// Stops it, and answers what was counted.
    fn stop(self) -> Snapshot {
        self.running.control().stop();
        let (snapshot, result) = self.running.wait();
        result.unwrap();
        snapshot
    }
}

fn test(check: impl FnOnce() + Send + 'static) {
    within(LIMIT, "the pipeline", check);
}

#[test]
fn the_slowest_split_holds_the_windows() {
    test(|| {
        for workers in [1, 2, 3] {
            let rig = Rig::start(2, workers, "", "");
            rig.push(0, &[1, 12, 31]);
            rig.tick();
            rig.expect(&[]);
            rig.push(1, &[2, 10]);
            rig.tick();
            rig.expect(&["0: 2"]);
            rig.push(1, &[3, 40]); // 3 is late
            rig.tick();
            rig.expect(&["0: 2", "10: 2"]);
            // a split that has ended holds nothing
            rig.source.0[1].lock().unwrap().steps.push_back(None);
            rig.push(0, &[50]);
            rig.wait("end of the split", |rig| rig.source.0.iter().all(|line| line.lock().unwrap().steps.is_empty()));
            rig.pass(TICK);
            rig.pass(TICK);
            rig.expect(&["0: 2", "10: 2", "30: 1", "40: 1"]);
            assert_eq!(rig.stop().late_rows(), 1);
        }
    });
}

#[test]
fn an_idle_split_holds_nothing_and_its_rows_are_late_when_it_wakes() {
    test(|| {
        for workers in [1, 2] {
            let rig = Rig::start(2, workers, "SET 'idle_timeout' = '1s';", "");
            rig.push(0, &[1]);
            rig.push(1, &[2, 25]);
            rig.tick();
            rig.pass(Duration::from_millis(600));
            rig.push(1, &[26]);
            rig.tick();
            rig.expect(&[]);
            rig.pass(Duration::from_millis(600)); // 1.2 s since split 0 spoke, 0.6 since split 1 did
            rig.expect(&["0: 2"]);
            rig.push(0, &[3, 27]); // 3 is late, 27 is not; split 0 counts again
            rig.push(1, &[45]);
            rig.tick();
            rig.expect(&["0: 2"]);
            rig.push(0, &[31]);
            rig.tick();
            rig.expect(&["0: 2", "20: 3"]);
            assert_eq!(rig.stop().late_rows(), 1);
        }
    });
}

/// A broker that can be reached again has not sent yet what it had to keep back.
#[test]
fn a_split_that_was_out_of_reach_has_the_whole_idle_timeout_to_catch_up() {
    test(|| {
        for workers in [1, 2] {
            let rig = Rig::start(2, workers, "SET 'idle_timeout' = '1s';", "");
            rig.push(0, &[1]);
            rig.push(1, &[2, 25]);
            rig.tick();
            let cut_off = |cut_off| rig.source.0[0].lock().unwrap().cut_off = cut_off;
            cut_off(true);
            for second in 30..35 {
                rig.push(1, &[second]);
                rig.tick();
                rig.pass(Duration::from_secs(1));
            }
            cut_off(false);
            rig.push(1, &[36]);
            rig.tick();
            rig.pass(Duration::from_millis(600));
            rig.expect(&[]);
            rig.push(0, &[3, 11]);
            rig.tick();
            rig.expect(&["0: 3"]);
            rig.push(1, &[37]);
            rig.tick();
            rig.pass(Duration::from_millis(600));
            rig.push(1, &[38]);
            rig.tick();
            rig.pass(Duration::from_millis(600)); // only now it counts as idle
            rig.expect(&["0: 3", "10: 1", "20: 1"]);
            assert_eq!(rig.stop().late_rows(), 0);
        }
    });
}

#[test]
fn a_quiet_table_holds_no_join_with_one_that_moves() {
    let columns = "CAST(a.ts AS BIGINT), b.n";
    let joins = [
        format!("SELECT {columns} FROM t AS a LEFT JOIN u FOR SYSTEM_TIME AS OF a.ts AS b ON a.n = b.n"),
        format!("SELECT {columns} FROM t AS a ASOF LEFT JOIN u AS b MATCH_CONDITION (a.ts >= b.ts) ON a.n = b.n"),
        format!(
            "SELECT {columns} FROM t AS a LEFT JOIN u AS b ON a.n = b.n AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '5' SECOND"
        ),
        format!(
            "SELECT {columns} FROM tumble(t, ts, INTERVAL '10' SECOND) AS a LEFT JOIN tumble(u, ts, INTERVAL '10' SECOND) AS b \
             ON a.window_start = b.window_start AND a.window_end = b.window_end AND a.n = b.n"
        ),
    ];
    test(move || {
        for (join, workers) in joins.iter().zip([1, 2, 1, 2]) {
            let further = format!(
                "CREATE TABLE u (ts TIMESTAMP(6), n BIGINT, PRIMARY KEY (n) NOT ENFORCED, WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');
                 CREATE TABLE met (a BIGINT, n BIGINT) WITH ('connector' = 'memory'); INSERT INTO met {join};"
            );
            let rig = Rig::start(1, workers, "SET 'idle_timeout' = '1s';", &further);
            rig.push(0, &[1, 12, 31]);
            rig.tick();
            assert_eq!(sorted(&rig.met).len(), 0, "rows of u may come: {join}");
            rig.pass(Duration::from_millis(1200));
            rig.pass(TICK);
            assert_eq!(sorted(&rig.met).len(), 0, "no table moves: {join}");
            rig.push(0, &[33]);
            rig.tick();
            let met = |row: &str| (row.split(' ').next().unwrap().parse::<i64>().unwrap() - START) / SECOND;
            rig.wait("rows of the join", |rig| sorted(&rig.met).len() >= 2);
            let left: Vec<i64> = sorted(&rig.met).iter().map(|row| met(row)).collect();
            assert!(left.starts_with(&[1, 12]), "{left:?}: {join}");
            // it has woken up, and counts again
            rig.beside.push(0, vec![Some(START + 34 * SECOND)]);
            rig.wait("rows of u", |rig| rig.beside.0[0].lock().unwrap().steps.is_empty());
            rig.pass(TICK);
            let before = sorted(&rig.met).len();
            rig.push(0, &[60]);
            rig.tick();
            assert!(sorted(&rig.met).len() <= before + 2, "{:?}: {join}", sorted(&rig.met));
            rig.stop();
        }
    });
}

#[test]
fn a_table_without_a_split_holds_no_join_for_longer() {
    test(|| {
        for workers in [1, 3] {
            let further = "CREATE TABLE u (ts TIMESTAMP(6), n BIGINT, PRIMARY KEY (n) NOT ENFORCED, WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');
                 CREATE TABLE met (a BIGINT, n BIGINT) WITH ('connector' = 'memory');
                 INSERT INTO met SELECT a.n, b.n FROM t AS a LEFT JOIN u FOR SYSTEM_TIME AS OF a.ts AS b ON a.n = b.n;";
            let rig = Rig::start_beside(1, workers, "SET 'idle_timeout' = '1s';", further, 0);
            rig.push(0, &[1, 12, 31]);
            rig.tick();
            rig.pass(Duration::from_millis(500));
            assert_eq!(sorted(&rig.met).len(), 0);
            rig.pass(Duration::from_millis(600));
            rig.push(0, &[33]);
            rig.tick();
            rig.wait("rows of the join", |rig| sorted(&rig.met).len() >= 3);
            rig.stop();
        }
    });
}

#[test]
fn without_an_idle_timeout_a_silent_split_holds_for_ever() {
    test(|| {
        let rig = Rig::start(2, 2, "SET 'idle_timeout' = 'off';", "");
        rig.push(1, &[2, 25]);
        rig.tick();
        rig.pass(Duration::from_secs(1_000_000));
        rig.expect(&[]);
        rig.stop();
    });
}

#[test]
fn when_all_are_idle_the_watermark_holds_or_follows_the_wall_clock() {
    test(|| {
        for workers in [1, 3] {
            let rig = Rig::start(2, workers, "SET 'idle_timeout' = '1s';", "");
            rig.push(0, &[1]);
            rig.push(1, &[2, 25]);
            rig.tick();
            rig.pass(Duration::from_secs(3600));
            rig.expect(&[]);
            rig.stop();

            let rig = Rig::start(2, workers, "SET 'idle_timeout' = '1s'; SET 'when_all_idle' = 'highest';", "");
            rig.push(0, &[1]);
            rig.push(1, &[2, 25]);
            rig.tick();
            rig.expect(&[]);
            rig.pass(Duration::from_secs(3600));
            rig.expect(&["0: 2"]);
            rig.stop();

            let rig = Rig::start(2, workers, "SET 'idle_timeout' = '1s'; SET 'when_all_idle' = 'wall_clock';", "");
            rig.push(0, &[1]);
            rig.push(1, &[2, 25]);
            rig.tick();
            rig.pass(Duration::from_millis(10_990)); // the clock is at 11.0, a timeout before that at 10.0
            rig.expect(&["0: 2"]);
            rig.pass(Duration::from_secs(30));
            rig.expect(&["0: 2", "20: 1"]);
            rig.push(1, &[35, 45]);
            rig.tick();
            rig.expect(&["0: 2", "20: 1"]);
            assert_eq!(rig.stop().late_rows(), 1);
        }
    });
}

#[test]
fn a_split_that_waits_for_the_sinks_is_not_idle() {
    test(|| {
        let settings = "SET 'idle_timeout' = '1s'; SET 'inflight_bytes' = '2500'; SET 'inflight_epochs' = '8';";
        let rig = Rig::start(2, 2, settings, "INSERT INTO gate SELECT n FROM t WHERE n >= 0;");
        let in_flight =
            |rig: &Rig, epochs: u64| rig.wait("tick", |rig| rig.running.snapshot().epochs_in_flight >= epochs);
        let pass = |rig: &Rig, time: Duration| {
            let before = rig.running.snapshot().epochs_in_flight;
            *rig.clock.0.lock().unwrap() += time;
            in_flight(rig, before + 1);
            sleep(Duration::from_millis(50));
        };
        rig.push(0, &[1, 1, 1]); // its worker's budget is spent
        rig.push(1, &[1]);
        rig.settle_but(0);
        rig.push(0, &[2]);
        pass(&rig, TICK);
        pass(&rig, Duration::from_secs(5));
        rig.push(1, &[25]);
        rig.settle_but(0);
        pass(&rig, TICK);
        pass(&rig, TICK);
        rig.expect(&[]);
        rig.gate.0.store(true, Ordering::Release);
        rig.push(0, &[30]);
        rig.tick();
        rig.tick();
        rig.expect(&["0: 5"]);
        assert_eq!(rig.stop().late_rows(), 0);
    });
}

impl Rig {
    /// Waits until every split but one was asked in vain, and that one for a while.
    fn settle_but(&self, split: usize) {
        let others = |rig: &Rig| {
            rig.source
                .0
                .iter()
                .enumerate()
                .filter(|(n, _)| *n != split)
                .all(|(_, line)| line.lock().unwrap().asked_in_vain)
        };
        self.source.0.iter().for_each(|line| line.lock().unwrap().asked_in_vain = false);
        self.wait("quiet", others);
        sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_row_from_too_far_ahead_is_a_bad_record() {
    test(|| {
        let rig = Rig::start(2, 2, "SET 'max_future' = '1h';", "");
        rig.push(1, &[1, 3600]);
        rig.tick();
        rig.push(1, &[2, 3601, 3]);
        let (_, result) = rig.running.wait();
        let error = result.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Data);
        let text = error.to_string();
        assert!(text.contains("split 1, offset 3") && text.contains("1h ahead of the wall clock"), "{text}");
        assert!(error.advice().unwrap().contains("max_future"));
    });
}

#[test]
fn a_row_without_event_time_is_a_bad_record() {
    test(|| {
        let rig = Rig::start(1, 2, "", "");
        rig.push(0, &[1]);
        rig.push_times(0, vec![Some(START), None]);
        let (_, result) = rig.running.wait();
        let error = result.unwrap_err();
        assert_eq!(
            (error.kind(), error.to_string().contains("split 0, offset 2: the event time \"ts\" is NULL")),
            (ErrorKind::Data, true),
            "{error}"
        );
    });
}

#[test]
fn a_stop_writes_what_was_read_and_closes_no_window() {
    test(|| {
        for workers in [1, 2] {
            let rig = Rig::start(2, workers, "", "INSERT INTO counts SELECT n, -n FROM t WHERE n > 0;");
            rig.push(0, &[1, 12, 13]);
            rig.push(1, &[1]);
            rig.settle();
            let (source, sink) = (rig.source.clone(), rig.sink.clone());
            let snapshot = rig.stop();
            assert_eq!(snapshot.rows(Role::Source), 4);
            assert_eq!(sorted(&sink), ["1 -1", "2 -2"]);
            assert!(source.0.iter().all(|line| line.lock().unwrap().steps.is_empty()));
        }
    });
}

#[test]
fn a_slow_sink_stops_the_sources_within_their_budget() {
    test(|| {
        for workers in [1, 2] {
            let settings = "SET 'inflight_bytes' = '100_000'; SET 'inflight_epochs' = '1000';";
            let rig = Rig::start(4, workers, settings, "INSERT INTO gate SELECT n FROM t WHERE n >= 0;");
            let push = |rows: usize| (0..4).for_each(|split| (0..rows).for_each(|_| rig.push(split, &[1; 10])));
            let read = |rig: &Rig| rig.running.snapshot().rows(Role::Source);
            push(50); // 2000 rows, which count as 1000 bytes each
            rig.wait("full budget", |rig| read(rig) >= 100 * workers as u64);
            for _ in 0..20 {
                *rig.clock.0.lock().unwrap() += TICK;
                sleep(Duration::from_millis(5));
            }
            assert_eq!(read(&rig), 100 * workers as u64, "on {workers} workers: epochs do not widen the budget");
            rig.gate.0.store(true, Ordering::Release);
            rig.wait("end of all rows", |rig| {
                *rig.clock.0.lock().unwrap() += TICK;
                read(rig) == 2000
            });
            rig.stop();
        }
    });
}
