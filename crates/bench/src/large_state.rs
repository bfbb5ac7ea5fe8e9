//! State larger than memory: rates beside those of the same query in memory, the restart, and the start of a small pipeline.
//!
//! Each case is a `highwater run` on one worker, whose answer is checked. The limit is on the memory of the process. To count the page
//! cache, too, run the benchmark in a control group of that size.

use crate::Spread;
use crate::supervised::Supervised;
use highwater_checkpoint::store::Store;
use highwater_core::batch::format_bytes;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_runtime::process::memory::container_limit;
use serde::Serialize;
use std::fmt;
use std::fs::File;
use std::time::Duration;
use tempfile::TempDir;

const MEMORY_LIMIT: u64 = 1 << 30;
const TIMEOUT: Duration = Duration::from_secs(3600);

/// The run in memory has this part of the keys, so that it fits.
const PARTS_IN_MEMORY: u64 = 25;

/// A query over the `{n}` numbers in `a`, and in `b`. It must print `{n}`.
struct Query {
    name: &'static str,
    /// The workload's number of keys is this many times `{n}`.
    divisor: u64,
    /// Rows that it reads for each 10 of `{n}`.
    tenths: u64,
    sql: &'static str,
    /// The query of a materialized view that gives the answer, once the input has ended.
    ask: Option<&'static str>,
}

const QUERIES: [Query; 5] = [
    // `again` has each key, and then a tenth of them once more, which are on disk by then
    Query {
        name: "count(*) by key",
        divisor: 1,
        tenths: 11,
        sql: "CREATE VIEW counts AS SELECT k % {n} AS k, count(*) AS c FROM again GROUP BY k % {n};
              SELECT 10 * count(*) AS n FROM counts WHERE c = 2",
        ask: None,
    },
    Query {
        name: "count(*) in a window",
        divisor: 1,
        tenths: 10,
        sql: "SELECT sum(c) AS n FROM (SELECT count(*) AS c FROM tumble(a, ts, INTERVAL '1' DAY) GROUP BY window_start, k)",
        ask: None,
    },
    Query {
        name: "inner join",
        divisor: 2,
        tenths: 20,
        sql: "SELECT count(a.ts - b.ts) AS n FROM a JOIN b ON a.k = {n} - 1 - b.k",
        ask: None,
    },
    Query {
        name: "left join",
        divisor: 10,
        tenths: 20,
        sql: "SELECT count(a.ts - b.ts) AS n FROM a LEFT JOIN b ON a.k = {n} - 1 - b.k",
        ask: None,
    },
    Query {
        name: "materialized view",
        divisor: 10,
        tenths: 11,
        sql: "CREATE MATERIALIZED VIEW counts AS SELECT k % {n} AS k, count(*) AS c, max(ts) AS ts FROM again GROUP BY k % {n}",
        ask: Some("SELECT 10 * (sum(c) - count(*)) AS n FROM counts"),
    },
];

/// Fills the state with about 100 bytes a key, and then prints the keys of `slow`, which it can only if it finds them there.
const RESTART: &str = "
SET 'pipeline.name' = 'restart'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '1 h';
CREATE TABLE slow (k BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100', 'splits' = '1', 'fields.k.kind' = 'sequence');
CREATE TABLE progress (text STRING) WITH ('connector' = 'print');
CREATE TABLE found (text STRING) WITH ('connector' = 'print');
CREATE VIEW totals AS SELECT k, count(*) AS c, max(payload) AS payload
  FROM (SELECT k, lpad('found', 64) AS payload FROM a UNION ALL SELECT k % {n}, '' FROM slow) GROUP BY k;
INSERT INTO progress SELECT 'filled' FROM a HAVING count(*) = {n};
INSERT INTO found SELECT payload || CAST(c AS STRING) FROM totals WHERE c > 1;";

const SMALL: &str = "
CREATE TABLE lines (line STRING) WITH ('connector' = 'file', 'path' = 'p.sql', 'format' = 'raw');
SELECT word, count(*) FROM (SELECT unnest(split_words(line)) AS word FROM lines) GROUP BY word;";

/// Results of the workload `large-state`.
#[derive(Debug, Clone, Serialize)]
pub struct LargeState {
    /// The memory limit of each run.
    pub memory_limit_bytes: u64,
    /// The rates of the queries, of one run each.
    pub queries: Vec<QueryRate>,
    /// Size of the checkpoint that is restarted from.
    pub restart_bytes: u64,
    /// Time from the start of the process to the first result that needs restored state.
    pub restart_seconds: f64,
    /// Median time of a whole run over a small file: without checkpoints, and with them.
    pub small_run_seconds: [f64; 2],
}

/// The rate of one query.
#[derive(Debug, Clone, Serialize)]
pub struct QueryRate {
    name: &'static str,
    keys: u64,
    rows_per_second: f64,
    rows_per_cpu_second: f64,
    /// The limit: the same query with fewer keys, all in memory.
    rows_per_cpu_second_in_memory: f64,
    memory_peak_bytes: u64,
}

impl LargeState {
    /// Name on the command line.
    pub const NAME: &str = "large-state";

    /// Default number of keys, for which the state has a quarter of the memory limit. With another number it has as much for each key.
    pub const KEYS: u64 = 100_000_000;

    /// Measures with about `keys` keys. Small runs are made `runs` times.
    ///
    /// # Errors
    /// If a run fails, or its answer is wrong.
    pub fn measure(keys: u64, runs: usize) -> Result<Self> {
        let keys = keys.next_multiple_of(10 * PARTS_IN_MEMORY);
        let limit = container_limit().map_or(MEMORY_LIMIT, |limit| limit.min(MEMORY_LIMIT));
        let settings = format!(
            "SET 'memory_limit' = '{limit}'; SET 'state_memory' = '{}';",
            limit / 4 * keys.min(Self::KEYS) / Self::KEYS
        );
        let small_run = |settings: &str| {
            let seconds = (0..runs).map(|_| Ok(start(&folder_with(settings, SMALL)?)?.finish(TIMEOUT)?.wall_seconds));
            Ok::<_, Error>(Spread::of(seconds.collect::<Result<Vec<_>>>()?).median)
        };
        let small_run_seconds = [small_run("")?, small_run("SET 'checkpoint_store' = 'store';")?];
        let rate =
            |query: &Query| query.measure(&settings, keys / query.divisor).map_err(|error| error.within(query.name));
        let queries = QUERIES.iter().map(rate).collect::<Result<_>>()?;
        let (restart_bytes, restart_seconds) = restart(&settings, keys)?;
        Ok(LargeState { memory_limit_bytes: limit, queries, restart_bytes, restart_seconds, small_run_seconds })
    }
}

impl Query {
    fn measure(&self, settings: &str, keys: u64) -> Result<QueryRate> {
        let run = |settings: &str, keys: u64| {
            let folder = folder_with(settings, &with_tables(self.sql, keys))?;
            let mut running = self.ask.map_or_else(|| start(&folder), |query| start_and_ask(&folder, query))?;
            let usage = running.finish(TIMEOUT)?;
            let printed = running.printed();
            let numbers = printed.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse::<u64>().ok());
            match numbers.max() {
                Some(answer) if answer == keys => Ok(((keys * self.tenths / 10) as f64, usage)),
                answer => Err(Error::internal(format!("it answers {answer:?} instead of {keys}"))),
            }
        };
        let (few, in_memory) = run("SET 'state_memory' = '1024 GiB';", keys / PARTS_IN_MEMORY)?;
        let (rows, usage) = run(settings, keys)?;
        tracing::info!("{} with {keys} keys: {:.1} s, {:.1} CPU s", self.name, usage.wall_seconds, usage.cpu_seconds);
        Ok(QueryRate {
            name: self.name,
            keys,
            rows_per_second: rows / usage.wall_seconds,
            rows_per_cpu_second: rows / usage.cpu_seconds,
            rows_per_cpu_second_in_memory: few / in_memory.cpu_seconds,
            memory_peak_bytes: usage.memory_peak_bytes,
        })
    }
}

/// The size of the state of `keys` keys in a checkpoint, and the seconds that a restart takes until it has used it.
fn restart(settings: &str, keys: u64) -> Result<(u64, f64)> {
    let folder = folder_with(settings, &with_tables(RESTART, keys))?;
    let run_until = |word: &str| {
        let (clock, mut running) = (SystemClock::default(), start(&folder)?);
        running.until_printed(word, TIMEOUT, &clock)?;
        let seconds = clock.monotonic().as_secs_f64();
        running.stop(&clock).map(|()| seconds)
    };
    run_until("filled")?;
    let objects = Store::existing(&folder.path().join("store").display().to_string(), "restart")?.list("")?;
    Ok((objects.iter().map(|object| object.bytes).sum(), run_until("found2")?))
}

/// Prepends the generator tables to `sql`, and replaces `{n}` by `n`.
fn with_tables(sql: &str, n: u64) -> String {
    let table = |(name, rows): (&str, u64)| {
        format!(
            "CREATE TABLE {name} (k BIGINT, ts TIMESTAMP(6), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen', 'splits' = '1',
               'number-of-rows' = '{rows}', 'fields.k.kind' = 'sequence', 'fields.ts.start' = '2026-01-01T00:00:00Z', 'fields.ts.step' = '1 us');"
        )
    };
    [("a", n), ("b", n), ("again", n + n / 10)].map(table).concat() + &sql.replace("{n}", &n.to_string())
}

/// A temporary folder with the definition p.sql.
fn folder_with(settings: &str, sql: &str) -> Result<TempDir> {
    let folder = tempfile::tempdir()
        .and_then(|folder| std::fs::write(folder.path().join("p.sql"), [settings, sql].concat()).map(|()| folder));
    folder.map_err(|error| Error::unavailable(format!("the pipeline cannot be written down: {error}")))
}

fn start(folder: &TempDir) -> Result<Supervised> {
    Supervised::start(&["run", "p.sql", "--no-progress", "--workers", "1"], &folder.path().join("p.log"))
}

fn start_and_ask(folder: &TempDir, query: &str) -> Result<Supervised> {
    let path = folder.path().join("ask.sql");
    let input = std::fs::write(&path, format!("\\wait\n{query};")).and_then(|()| File::open(&path));
    let input = input.map_err(|error| Error::unavailable(format!("the query cannot be written to a file: {error}")))?;
    let arguments = ["run", "p.sql", "--no-progress", "--workers", "1", "--ask"];
    Supervised::start_with_input(&arguments, &folder.path().join("p.log"), input.into())
}

impl fmt::Display for LargeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let title = format!("State beyond {}", format_bytes(self.memory_limit_bytes));
        writeln!(f, "{title:24}{:>9}{:>10}{:>12}{:>11}{:>12}", "keys", "rows/s", "rows/CPU s", "in memory", "memory")?;
        for query in &self.queries {
            let [keys, by_clock, by_cpu, in_memory] = [
                query.keys as f64,
                query.rows_per_second,
                query.rows_per_cpu_second,
                query.rows_per_cpu_second_in_memory,
            ]
            .map(|n| n / 1e6);
            let (name, memory) = (query.name, format_bytes(query.memory_peak_bytes));
            writeln!(f, "{name:24}{keys:7.1} M{by_clock:8.2} M{by_cpu:10.2} M{in_memory:9.2} M{memory:>12}")?;
        }
        writeln!(
            f,
            "Restart with {} of state: first result after {:.2} s.",
            format_bytes(self.restart_bytes),
            self.restart_seconds
        )?;
        let [plain, with_checkpoints] = self.small_run_seconds.map(|seconds| seconds * 1e3);
        write!(f, "A whole run over a small file: {plain:.0} ms, with checkpoints {with_checkpoints:.0} ms.")
    }
}
