//! PostgreSQL's change stream beside `pg_recvlogical`, which fetches the same messages and writes them to /dev/null undecoded.
//!
//! Both read copies of one slot, in which the insertions wait. Only the client's processor time counts, not the server's.
//!
//! The snapshot of the same table is measured beside `COPY … TO STDOUT` into /dev/null, by the time that passes: there the server is the limit.

use crate::Spread;
use crate::meter::{Preparation, ResourceUsage};
use highwater_builtin::Builtin;
use highwater_builtin::blackhole::Blackhole;
use highwater_core::error::{Error, Result};
use highwater_core::time::SystemClock;
use highwater_runtime::{self as runtime, Workers};
use highwater_sql::{self as sql, Text};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use serde::Serialize;
use std::fmt;
use std::process::Command;
use std::sync::Arc;

/// Columns that both SQLs understand.
const COLUMNS: &str = "id BIGINT, customer VARCHAR, amount DECIMAL(10, 2), placed TIMESTAMP";

const TRANSACTION_ROWS: u64 = 1000;

/// Rates, as medians of the runs.
#[derive(Debug, Serialize)]
pub struct ChangeStream {
    rows: u64,
    rows_per_cpu_second: f64,
    limit_rows_per_cpu_second: f64,
    of_limit_by_cpu: f64,
    snapshot_rows_per_second: f64,
    snapshot_of_copy: f64,
}

impl ChangeStream {
    /// Name of the workload.
    pub const NAME: &str = "change-stream";

    /// Inserts `rows` rows into a new table of the database at `url`, reads them `runs` times each way, and drops what it has made.
    pub fn measure(url: &str, rows: u64, runs: usize) -> Result<Self> {
        let backlog = Backlog { url, name: format!("highwater_bench_{:08x}", rand::random::<u32>()), rows };
        let end = backlog.fill()?;
        let both = |_| Ok((backlog.read_changes()?.cpu_seconds, backlog.limit_seconds(&end)?));
        let seconds = (0..runs).map(both).collect::<Result<Vec<(f64, f64)>>>()?;
        // the first reader of new rows would set their hint bits
        backlog.copy_seconds()?;
        let both = |_| Ok((backlog.read("'scan.startup.mode' = 'snapshot'")?.wall_seconds, backlog.copy_seconds()?));
        let copies = (0..runs).map(both).collect::<Result<Vec<(f64, f64)>>>()?;
        Ok(ChangeStream {
            rows,
            rows_per_cpu_second: Spread::of(seconds.iter().map(|(ours, _)| rows as f64 / ours)).median,
            limit_rows_per_cpu_second: Spread::of(seconds.iter().map(|(_, limit)| rows as f64 / limit)).median,
            of_limit_by_cpu: Spread::of(seconds.iter().map(|(ours, limit)| limit / ours)).median,
            snapshot_rows_per_second: Spread::of(copies.iter().map(|(ours, _)| rows as f64 / ours)).median,
            snapshot_of_copy: Spread::of(copies.iter().map(|(ours, copy)| copy / ours)).median,
        })
    }
}

impl fmt::Display for ChangeStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChangeStream { rows, rows_per_cpu_second: ours, limit_rows_per_cpu_second: limit, of_limit_by_cpu, .. } =
            self;
        writeln!(
            f,
            "change stream of {rows} rows: {ours:.0} rows/CPU s, {of_limit_by_cpu:.2} of pg_recvlogical's {limit:.0}"
        )?;
        write!(f, "snapshot: {:.0} rows/s, {:.2} of COPY's", self.snapshot_rows_per_second, self.snapshot_of_copy)
    }
}

/// A table, a publication and a slot, all called `name`.
struct Backlog<'a> {
    url: &'a str,
    name: String,
    rows: u64,
}

impl Backlog<'_> {
    fn psql(&self, statements: &str) -> Result<String> {
        output(Command::new("psql").args(["-XqAtw", "-d", self.url, "-c", statements]))
    }

    /// Returns the end of the log.
    fn fill(&self) -> Result<String> {
        let Backlog { name, rows, .. } = self;
        self.psql(&format!(
            "CREATE TABLE {name} ({COLUMNS}); ALTER TABLE {name} REPLICA IDENTITY FULL; CREATE PUBLICATION {name} FOR TABLE {name}"
        ))?;
        self.psql(&format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')"))?;
        self.psql(&format!(
            "DO $$ BEGIN FOR low IN 1..{rows} BY {TRANSACTION_ROWS} LOOP \
             INSERT INTO {name} SELECT n, 'customer ' || n % 10000, n % 50000 / 100.0, now() \
             FROM generate_series(low, least(low + {TRANSACTION_ROWS} - 1, {rows})) AS n; COMMIT; END LOOP; END $$"
        ))?;
        self.psql("SELECT pg_current_wal_flush_lsn()")
    }

    /// A pipeline without checkpoints leaves the slot where it is.
    fn read_changes(&self) -> Result<ResourceUsage> {
        self.read(&format!(
            "'slot.name' = '{0}', 'publication.name' = '{0}', \
             'scan.startup.mode' = 'committed-offset', 'scan.bounded.mode' = 'latest-offset'",
            self.name
        ))
    }

    /// Runs a pipeline that reads the table with these further `options`.
    fn read(&self, options: &str) -> Result<ResourceUsage> {
        // an address with a password has to be a reference
        let secret = tempfile::NamedTempFile::new().and_then(|file| std::fs::write(&file, self.url).map(|()| file));
        let secret = secret.map_err(|error| Error::unavailable(format!("no temporary file: {error}")))?;
        let (name, path) = (&self.name, secret.path().display());
        let text = format!(
            "CREATE TABLE changes ({COLUMNS}) WITH ('connector' = 'postgres', 'url' = '${{file:{path}}}', \
               'table-name' = '{name}', {options});
             CREATE TABLE counted ({COLUMNS}) WITH ('connector' = 'memory');
             INSERT INTO counted SELECT * FROM changes;"
        );
        let counted = Arc::new(Blackhole::default());
        let connectors = Builtin::default().with_sink("counted", counted.clone());
        let plan = sql::plan(Text { name: ChangeStream::NAME, sql: &text }, &[], &connectors)?;
        let meter = Preparation::begin().done()?;
        runtime::start(plan, Workers::Threads(1), None, Arc::new(SystemClock::default()))?.wait().1?;
        match counted.rows() {
            rows if rows == self.rows => meter.stop(),
            rows => Err(Error::internal(format!("{rows} of {} rows have come", self.rows))),
        }
    }

    fn copy_seconds(&self) -> Result<f64> {
        let meter = Preparation::begin().done()?;
        let copy = format!("COPY {} TO STDOUT", self.name);
        output(Command::new("psql").args(["-Xqw", "-d", self.url, "-o", "/dev/null", "-c", &copy]))?;
        Ok(meter.stop()?.wall_seconds)
    }

    fn limit_seconds(&self, end: &str) -> Result<f64> {
        let name = &self.name;
        let copy = format!("{name}_{:08x}", rand::random::<u32>());
        self.psql(&format!("SELECT pg_copy_logical_replication_slot('{name}', '{copy}')"))?;
        let mut command = Command::new("pg_recvlogical");
        command.args(["-d", self.url, "-S", &copy, "--start", "--no-loop", "-E", end, "-F", "0", "-f", "/dev/null"]);
        command.args(["-o", "proto_version=1", "-o", &format!("publication_names={name}")]);
        let before = children_seconds()?;
        output(&mut command)?;
        let seconds = children_seconds()? - before;
        self.drop_slots(&copy).map(|_| seconds)
    }

    /// Drops the slots whose names begin with `prefix`, when the server has noticed that their readers are gone.
    fn drop_slots(&self, prefix: &str) -> Result<String> {
        let slots = format!("FROM pg_replication_slots WHERE starts_with(slot_name, '{prefix}')");
        self.psql(&format!(
            "DO $$ BEGIN FOR attempt IN 1..100 LOOP PERFORM pg_sleep(0.1) {slots} AND active; END LOOP; \
             PERFORM pg_drop_replication_slot(slot_name) {slots}; END $$"
        ))
    }
}

impl Drop for Backlog<'_> {
    fn drop(&mut self) {
        let name = &self.name;
        let rest = format!("DROP PUBLICATION IF EXISTS {name}; DROP TABLE IF EXISTS {name}");
        if let Err(error) = self.drop_slots(name).and(self.psql(&rest)) {
            tracing::warn!(%error, "slot, publication and table {name} may be left");
        }
    }
}

fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| {
        Error::invalid(format!("{program} cannot be run: {error}")).help("install PostgreSQL's client programs")
    })?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(Error::unavailable(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim()))),
    }
}

/// Processor time of the child processes that have ended.
fn children_seconds() -> Result<f64> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)
        .map_err(|error| Error::unavailable("processor time cannot be read").caused_by(error))?;
    Ok((usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6)
}
