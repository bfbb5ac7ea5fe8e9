//! A backlog is read in event time, so the rows that are ahead do not pile up in state.

use crate::support::landing::Run;
use crate::support::pipeline::{SECOND, Shape, run_with};
use arrow::array::{ArrayRef, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use highwater::connector::builtin::Builtin;
use highwater::connector::{Context, Polled, Source, Split, SplitStart};
use highwater::error::Result;
use std::ops::Range;
use std::sync::{Arc, Mutex};

/// The first second of each batch, in the order in which they were read.
type Reads = Arc<Mutex<Vec<i64>>>;

/// The second at which a split stops giving rows.
const STALLED: i64 = 1_000_000;

/// A source with a split for each range of seconds. A batch has one row for each of `step` seconds, and counts as 100 kB.
#[derive(Clone)]
struct Seconds {
    splits: Vec<Range<i64>>,
    step: i64,
    reads: Reads,
    /// The second at which each paused split stands.
    pauses: Reads,
}

impl Source for Seconds {
    fn schema(&self) -> SchemaRef {
        Arc::new(Schema::new(vec![Field::new("ts", DataType::Timestamp(TimeUnit::Microsecond, None), true)]))
    }

    fn bounded(&self) -> bool {
        true
    }

    fn has_consecutive_splits(&self) -> bool {
        true
    }

    fn splits(&self, _: &Context) -> Result<Vec<String>> {
        Ok((0..self.splits.len()).map(|number| number.to_string()).collect())
    }

    fn open(&self, splits: &[SplitStart], _: &Context) -> Result<Vec<Box<dyn Split>>> {
        let open = |start: &SplitStart| -> Box<dyn Split> {
            Box::new(Rest { seconds: self.splits[start.name.parse::<usize>().unwrap()].clone(), source: self.clone() })
        };
        Ok(splits.iter().map(open).collect())
    }
}

struct Rest {
    seconds: Range<i64>,
    source: Seconds,
}

impl Split for Rest {
    fn poll(&mut self, _: usize) -> Result<Polled> {
        if self.seconds.start == STALLED {
            return Ok(Polled::Pending);
        }
        let seconds: Vec<i64> = self.seconds.by_ref().take(self.source.step as usize).collect();
        let Some(first) = seconds.first() else { return Ok(Polled::Ended) };
        self.source.reads.lock().unwrap().push(*first);
        let times: ArrayRef =
            Arc::new(TimestampMicrosecondArray::from_iter_values(seconds.iter().map(|at| at * SECOND)));
        Ok(Polled::Rows { rows: RecordBatch::try_new(self.source.schema(), vec![times]).unwrap(), bytes: 100_000 })
    }

    fn pause(&mut self) {
        self.source.pauses.lock().unwrap().push(self.seconds.start);
    }

    fn caught_up(&self) -> bool {
        false
    }

    fn position(&self) -> u64 {
        self.seconds.start as u64
    }

    fn place(&self, _: usize) -> String {
        format!("before second {}", self.seconds.start)
    }
}

/// Runs `query` over the tables `a` and `b`, each given by its splits and the seconds of a batch.
fn reads(query: &str, tables: Tables) -> Vec<i64> {
    let (text, connectors, reads) = pipeline(query, tables);
    run_with(&text, &connectors, Shape::Threads(1)).1.unwrap();
    reads.lock().unwrap().clone()
}

type Tables = [(Vec<Range<i64>>, i64); 2];

fn pipeline(query: &str, [a, b]: Tables) -> (String, Builtin, Reads) {
    let reads = Reads::default();
    let source =
        |(splits, step)| Arc::new(Seconds { splits, step, reads: Arc::clone(&reads), pauses: Reads::default() });
    let connectors = Builtin::default().with_source("a", source(a)).with_source("b", source(b));
    let table = "(ts TIMESTAMP(6), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory')";
    let text = format!(
        "CREATE TABLE a {table}; CREATE TABLE b {table}; CREATE TABLE out WITH ('connector' = 'blackhole') AS {query};"
    );
    (text, connectors, reads)
}

#[test]
fn after_a_first_look_splits_are_read_in_the_order_of_their_times() {
    let reads = reads("SELECT ts FROM a", [(vec![2000..3000, 0..1000, 1000..2000], 10), (Vec::new(), 1)]);
    assert_eq!(reads.len(), 300);
    assert!(reads[3..].is_sorted(), "{reads:?}");
}

#[test]
fn a_table_waits_for_the_one_that_it_is_joined_with() {
    let query = "SELECT a.ts FROM a JOIN b ON a.ts BETWEEN b.ts AND b.ts + INTERVAL '1' SECOND AND a.ts = b.ts";
    let reads = reads(query, [(vec![0..2500, 2500..5000], 5), (vec![0..2500, 2500..5000], 50)]);
    assert_eq!(reads.len(), 1100);
    // in its first turn a table does not know of the other one
    let lead = |at: usize| reads[at] - reads[at..].iter().min().unwrap();
    assert!((30..reads.len()).all(|at| lead(at) <= 100), "{reads:?}");
}

#[test]
fn a_table_that_another_query_reads_waits_for_no_join() {
    let query = "SELECT a.ts FROM a JOIN b ON a.ts BETWEEN b.ts AND b.ts + INTERVAL '1' SECOND AND a.ts = b.ts;
                 CREATE TABLE other WITH ('connector' = 'blackhole') AS SELECT ts FROM b";
    let reads = reads(query, [(vec![0..2500, 2500..5000], 5), (vec![9000..9500, 9500..10_000], 10)]);
    assert!(reads.last().is_some_and(|last| *last < 5000), "{reads:?}");
}

/// A lead of ten batches, and a state that is large from 256 KiB.
const SMALL_BUDGET: &str = "SET 'tick' = '1 ms'; SET 'inflight_bytes' = '1 MiB';";

/// A join that keeps 2 kB for each row of `b`.
const HEAVY_JOIN: &str = "SELECT a.ts FROM a JOIN (SELECT ts, repeat(CAST(ts AS STRING), 100) AS body FROM b) AS b
    ON a.ts BETWEEN b.ts AND b.ts + INTERVAL '1' SECOND AND a.ts = b.ts AND b.body <> CAST(a.ts AS STRING)";

/// The most seconds by which a batch was read ahead of a later one.
fn largest_lead(query: &str, tables: Tables, shape: Shape) -> i64 {
    let (text, connectors, reads) = pipeline(query, tables);
    run_with(&format!("{SMALL_BUDGET} {text}"), &connectors, shape).1.unwrap();
    let reads = reads.lock().unwrap();
    (0..reads.len()).map(|at| reads[at] - reads[at..].iter().min().unwrap()).max().unwrap()
}

#[test]
#[expect(clippy::single_range_in_vec_init, reason = "each table has one split")]
fn a_table_waits_for_its_partner_on_another_worker() {
    for shape in [Shape::Threads(2), Shape::Threads(5), Shape::Processes(2, 1)] {
        let lead = largest_lead(HEAVY_JOIN, [(vec![0..10_000], 5), (vec![0..10_000], 50)], shape);
        assert!(lead < 3000, "{lead} s on {shape:?}");
    }
}

#[test]
fn splits_on_several_workers_wait_for_each_other_only_if_their_state_is_large() {
    let lead = |columns: &str| {
        let query =
            format!("SELECT {columns} FROM tumble(a, ts, INTERVAL '1' MINUTE) GROUP BY window_start, window_end");
        // The first worker reads the first and the third split. Unless the second one waits, it is done before the third begins.
        let tables = [(vec![0..4000, 10_000..14_000, 4000..8000], 10), (Vec::new(), 1)];
        let (text, connectors, reads) = pipeline(&query, tables);
        run_with(&format!("{SMALL_BUDGET} {text}"), &connectors, Shape::Threads(2)).1.unwrap();
        let reads = reads.lock().unwrap();
        let end_of_first_worker = reads.iter().position(|second| *second == 7990).unwrap();
        reads[..end_of_first_worker].iter().max().unwrap() - 10_000
    };
    assert!(lead("count(DISTINCT repeat(CAST(ts AS STRING), 100))") < 2000);
    assert_eq!(lead("count(*)"), 3990);
}

#[test]
#[expect(clippy::single_range_in_vec_init, reason = "each table has one split")]
fn a_split_that_stops_giving_rows_holds_no_other_worker_back() {
    let tables = [(vec![STALLED - 1000..STALLED + 1], 5), (vec![STALLED + 50..STALLED + 5000], 50)];
    let (text, connectors, reads) = pipeline(HEAVY_JOIN, tables);
    let run = Run::start_with(&format!("{SMALL_BUDGET} {text}"), connectors, 2, None);
    run.wait_until("the last batch is read", || reads.lock().unwrap().contains(&(STALLED + 4950)));
    run.stop();
}

/// Starts `query` over the table `t` with these `splits`, whose batches have one row. Returns the seconds at which splits pause, too.
fn start(splits: Vec<Range<i64>>, query: &str) -> (Run, Reads) {
    let pauses = Reads::default();
    let source = Seconds { splits, step: 1, reads: Reads::default(), pauses: Arc::clone(&pauses) };
    let text = format!(
        "SET 'dialect' = 'flink'; SET 'tick' = '5 ms';
         CREATE TABLE t (ts TIMESTAMP(6), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');
         CREATE TABLE out (n BIGINT) WITH ('connector' = 'memory'); INSERT INTO out {query};"
    );
    (Run::start_with(&text, Builtin::default().with_source("t", Arc::new(source)), 1, None), pauses)
}

#[test]
fn of_many_splits_those_that_wait_are_paused() {
    let (run, pauses) = start((0..6).map(|n| n * 10..n * 10 + 5).collect(), "SELECT count(*) FROM t");
    assert_eq!(run.finish(), ["30"]);
    assert_eq!(*pauses.lock().unwrap(), [41, 51]);
}

#[test]
fn splits_that_wait_for_their_order_of_arrival_hold_the_watermark_only_at_their_first_rows() {
    let splits = vec![STALLED - 6..STALLED + 1, STALLED - 3..STALLED - 2, STALLED + 5..STALLED + 6];
    let (run, _) = start(splits, "SELECT count(*) OVER (ORDER BY ts ROWS BETWEEN 9 PRECEDING AND CURRENT ROW) FROM t");
    run.wait_for_output(&["1", "2", "3"]);
    assert_eq!(run.stop(), ["1", "2", "3"]);
}
