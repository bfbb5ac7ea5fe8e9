//! Reads a table in an exported snapshot, a range of pages in each split.
//!
//! A resumable split notes the page that it has come to. A row leaves its page only by an update, which the log has, or when the whole table is
//! rewritten, which gives it other files.

use super::catalog::{Relation, SourceTable, VERSION};
use super::server::{Client, Server};
use super::target::quoted;
use super::wire::{Fields, Wire, malformed, timeout_error};
use crate::cdc::{self, Feed, Layout, RESUMABLE, SNAPSHOT, field};
use highwater_connector::{Phase, SplitStart};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_format::change::event::Operation;
use postgres_protocol::escape::escape_literal;
use std::sync::Arc;
use std::time::Duration;

/// Each split has a connection, so there are few, and none for a handful of pages.
const SPLITS_MAX: u64 = 8;
const PAGES_MIN: u64 = 16;

/// Heap pages between two resume points of a resumable snapshot.
const MARK_EVERY: usize = 256;

/// Maximum time between two rows. A view may take long for its first one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Interval at which a scan looks for sessions that wait for its lock.
const WAITERS_EVERY: Duration = Duration::from_millis(250);

/// Ends process `$1` if at least `$2` sessions wait for a table that it has locked, one of them because of that lock.
const GIVE_WAY: &str = "\
SELECT pg_terminate_backend($1) FROM pg_locks own JOIN pg_locks other USING (database, relation) \
WHERE own.pid = $1 AND own.granted AND NOT other.granted AND other.locktype = 'relation' \
HAVING count(*) >= $2 AND bool_or(other.mode = 'AccessExclusiveLock')";

pub(super) const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";

/// The names of the splits of snapshot `id`. The last range of pages has no end.
pub(super) fn splits(id: &str, pages: u64, workers: usize) -> impl Iterator<Item = String> {
    let count = (pages / PAGES_MIN).min(workers as u64).clamp(1, SPLITS_MAX);
    let bound = move |key: &str, number: u64| match number % count {
        0 => String::new(),
        _ => format!(" {key}={}", pages * number / count),
    };
    (0..count).map(move |number| format!("{SNAPSHOT} id={id}{}{}", bound("from", number), bound("to", number + 1)))
}

/// The words that make a split of `relation` resumable.
pub(super) fn resumable_fields(client: &Client, relation: &Relation) -> Result<String> {
    Ok(format!("{RESUMABLE} files={}", relation.files(client)?))
}

/// Lets the unfinished `splits` of `relation` go on in snapshot `id`. If the table was rewritten, the first one reads all of it.
pub(super) fn resume<'a>(
    client: &Client,
    relation: &Relation,
    splits: impl Iterator<Item = &'a mut SplitStart>,
    id: &str,
) -> Result<()> {
    let files = relation.files(client)?;
    for (number, split) in splits.enumerate() {
        if field::<String>(split, "files")? != files {
            let time: Micros = field(split, "time").unwrap_or(0);
            let end = if number == 0 { "" } else { " to=0" };
            split.name = format!("{SNAPSHOT}{end} time={time}{RESUMABLE} files={files}");
        }
        cdc::set_field(split, "id", id);
    }
    Ok(())
}

/// The query for the rows of `relation`, to which conditions can be added. If changes `follow`, it has no rows of children, as the log.
pub(super) fn select(relation: &Relation, follow: bool) -> String {
    let columns: Vec<String> = relation.columns.iter().map(|(name, _)| quoted(name)).collect();
    let only = if follow && relation.kind == "r" { "ONLY " } else { "" };
    format!("SELECT {} FROM {only}{} WHERE true", columns.join(", "), relation.name)
}

/// Fails if `relation` looks empty in the snapshot of `wire`. That has to have read it, which takes the lock that prevents later rewrites.
pub(super) fn check_not_rewritten(wire: &mut Wire, relation: &Relation) -> Result<()> {
    if wire.query(&relation.rewritten_query())? == ["t"] {
        return Err(rewritten());
    }
    Ok(())
}

fn rewritten() -> Error {
    Error::unavailable("the table was rewritten while its snapshot was taken")
}

/// The connections that a scan leaves to the next one.
#[derive(Default)]
pub(super) struct Connections {
    wire: Option<Wire>,
    client: Option<Arc<Client>>,
}

impl Connections {
    /// The connection for queries outside the snapshot.
    pub(super) fn client(&mut self, server: &Server) -> Result<&Client> {
        let client = self.client.take().map_or_else(|| server.shared_client(), Ok)?;
        Ok(Arc::as_ref(self.client.insert(client)))
    }
}

/// A transaction in which a split is read.
pub(super) struct Scan<'a> {
    wire: Wire,
    /// The server's process for `wire`.
    pid: i32,
    connections: Connections,
    table: &'a SourceTable,
    relation: &'a Relation,
    select: String,
    /// The first page, those at which progress is noted, and the page after the last one. None is the table's beginning or end.
    bounds: Vec<Option<u64>>,
    /// The time of its rows.
    time: Micros,
    waiters_due: Duration,
    has_given_way: bool,
}

impl<'a> Scan<'a> {
    /// Enters the snapshot of `split`, or the present if it is not to be `imported`. If changes `follow`, the scan has
    /// the same rows as the log, which ignores inheritance and row security.
    pub(super) fn open(
        table: &'a SourceTable,
        relation: &'a Relation,
        mut connections: Connections,
        split: &SplitStart,
        imported: bool,
        follow: bool,
    ) -> Result<Self> {
        let mut wire = connections.wire.take().map_or_else(|| relation.connect(), Ok)?;
        // rows come in the same order each time
        let mut begin =
            format!("{BEGIN}; SET LOCAL synchronize_seqscans TO off; SET LOCAL max_parallel_workers_per_gather TO 0");
        if follow {
            begin.push_str("; SET LOCAL row_security TO off");
        }
        if imported {
            begin.push_str(&format!("; SET TRANSACTION SNAPSHOT {}", escape_literal(&field::<String>(split, "id")?)));
        }
        wire.run(&begin).map_err(|error| Error::unavailable(format!("the snapshot is gone: {error}")))?;
        let select = select(relation, follow);
        let version = if table.layout.version.is_some() { VERSION } else { "''" };
        // the first statement takes the lock that prevents later alterations
        let [pid, is_rewritten, version] = wire.query(&format!(
            "{select} LIMIT 0; SELECT pg_backend_pid(), ({}), (SELECT {version} FROM pg_class c WHERE c.oid = to_regclass({}))",
            relation.rewritten_query(),
            escape_literal(&relation.name),
        ))?;
        table.layout.check_version(|| Ok(Some(version)))?;
        if is_rewritten == "t" {
            return Err(rewritten());
        }
        let (from, to) = (cdc::facts(split).or(field(split, "from").ok()), field(split, "to").ok());
        let mut bounds = vec![from];
        if cdc::phase(split.id()) == Phase::ResumableSnapshot {
            let pages = relation.pages(connections.client(&table.server)?)?;
            bounds.extend((from.unwrap_or(0)..to.unwrap_or(pages)).step_by(MARK_EVERY).skip(1).map(Some));
        }
        bounds.push(to);
        let pid = pid.parse().map_err(|_| malformed())?;
        let time = field(split, "time").unwrap_or(0);
        Ok(Scan {
            wire,
            pid,
            connections,
            table,
            relation,
            select,
            bounds,
            time,
            waiters_due: Duration::ZERO,
            has_given_way: false,
        })
    }

    pub(super) fn read(mut self, feed: &mut Feed) -> Result<Connections> {
        self.waiters_due = feed.clock.monotonic() + WAITERS_EVERY;
        let read = self.read_ranges(feed);
        if self.has_given_way {
            return Err(Error::unavailable(
                "the snapshot has given way to a statement that waited for its lock on the table",
            )
            .help("it is taken again"));
        }
        read?;
        self.wire.run("ROLLBACK")?;
        feed.end(|| ())?;
        Ok(Connections { wire: Some(self.wire), ..self.connections })
    }

    /// Ends the transaction if it holds up the application: an ALTER TABLE waits for the scan, and all later queries of the table wait for that.
    /// Unless snapshots are taken again automatically, the ALTER TABLE alone has to wait.
    fn give_way_if_due(&mut self, now: Duration) {
        if now < self.waiters_due || self.has_given_way {
            return;
        }
        self.waiters_due = now + WAITERS_EVERY;
        let waiters: i64 = if self.table.layout.snapshots_after_gap { 1 } else { 2 };
        // a server that has no further connection for this is no reason to give up the scan
        let ended = self
            .connections
            .client(&self.table.server)
            .and_then(|client| client.query(GIVE_WAY, &[&self.pid, &waiters]));
        self.has_given_way = ended.is_ok_and(|rows| !rows.is_empty());
    }

    fn flush(&mut self, feed: &mut Feed) -> Result<()> {
        let clock = Arc::clone(&feed.clock);
        feed.flush(|| self.give_way_if_due(clock.monotonic()))
    }

    fn read_ranges(&mut self, feed: &mut Feed) -> Result<()> {
        let layout = &self.table.layout;
        for (number, range) in std::mem::take(&mut self.bounds).windows(2).enumerate() {
            if number > 0 {
                self.flush(feed)?;
                feed.mark(&range[0])?;
            }
            let mut query = self.select.clone();
            for (page, comparison) in range.iter().zip([">=", "<"]) {
                query.extend(page.map(|page| format!(" AND ctid {comparison} '({page},0)'")));
            }
            self.read_query(&query, layout, feed)?;
        }
        Ok(())
    }

    /// Reads the rows of `query`. Fails if the split is dropped.
    fn read_query(&mut self, query: &str, layout: &Layout, feed: &mut Feed) -> Result<()> {
        self.wire.start(query)?;
        let mut idle = Duration::ZERO;
        while !feed.is_closed() {
            match self.wire.next(feed.poll_timeout())? {
                Some((b'D', body)) => {
                    idle = Duration::ZERO;
                    let row = Fields(&body).row()?;
                    feed.push(|out| {
                        layout.write(
                            out,
                            (&self.relation.names, self.time, Operation::Read),
                            (None, Some(&row)),
                            |out, row, column| {
                                self.relation.columns[column].1.write(out, *row.get(column).ok_or_else(malformed)?);
                                Ok(())
                            },
                        )
                    })?;
                }
                Some((b'Z', _)) => return Ok(()),
                Some(_) => {}
                None if idle > IDLE_TIMEOUT => return Err(timeout_error(IDLE_TIMEOUT)),
                None => idle += feed.poll_timeout(),
            }
            let now = feed.clock.monotonic();
            self.give_way_if_due(now);
            if feed.is_due(now) {
                self.flush(feed)?;
            }
        }
        Err(Error::unavailable("the run has ended"))
    }
}
