//! A table that is read: a snapshot, then the changes that were committed after it.
//!
//! With a key, the end of the log is noted before the snapshot begins. Changes that are in both do no harm, since the newest row of each
//! key counts. Without one, the table is locked against writers for that moment, and its connection is kept until it is read. Connections cannot share a snapshot, so it is one split.

use super::binlog::Member;
use super::catalog::{LogFiles, Relation, SourceTable, quoted};
use super::commits::{await_commits, await_prepared};
use super::facts::Facts;
use super::server::{Server, error_of, query};
use super::{STARTUP_MODE, TABLE_NAME, binlog, failover, snapshot};
use crate::cdc::{
    self, CHANGES, Cursor, END, Feed, FeedSplit, Gathering, Layout, RESUMABLE, SNAPSHOT, SnapshotId, field, fill,
    scan_in_turn,
};
use arrow::datatypes::SchemaRef;
use highwater_connector::log::{Log, LogProgress, LogTable, TableScan};
use highwater_connector::{Context, Gives, Phase, Source, Split, SplitStart, Table};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use mysql::Conn;
use mysql::prelude::Queryable;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tracing::{info, warn};

/// A table that is read.
pub(super) struct MysqlSource {
    table: Arc<SourceTable>,
    /// Whether a snapshot is read, and whether changes are.
    copies: bool,
    follows: bool,
    /// The connection that has the snapshot of a locked table, on its way to the first split. Worker 0 both lists the splits and opens that one.
    snapshot: Mutex<Option<Conn>>,
    /// The tables that read the log over the same connection, on their way to the split of changes.
    gathering: Mutex<Option<Arc<Gathering<Member>>>>,
}

impl MysqlSource {
    pub(super) fn new(table: &Table, columns: &[usize]) -> Result<Self> {
        let options = &table.options;
        let mode = options.choice(&STARTUP_MODE)?;
        let (copies, follows) = (mode != "latest-offset", mode != "snapshot");
        let (server, layout) = (Server::read(options)?, Layout::new(table, columns, copies, follows)?);
        if layout.retracts && !layout.has_key {
            return Err(Error::invalid("a table whose updates and deletions are read needs a PRIMARY KEY")
                .help("declare PRIMARY KEY (…) NOT ENFORCED, or read only new rows with 'scan.changes' = 'inserts'"));
        }
        let table = Arc::new(SourceTable { server, name: options.required(&TABLE_NAME)?.to_owned(), layout });
        Ok(MysqlSource { table, copies, follows, snapshot: Mutex::default(), gathering: Mutex::default() })
    }

    fn place(&self) -> Result<String> {
        Ok(format!("table {} at {}", self.table.name, self.table.server.display()?))
    }

    /// Runs `work` on a new connection, and adds table and server to its error.
    fn connected<T>(&self, context: &Context, work: impl FnOnce(Conn) -> Result<T>) -> Result<T> {
        let place = self.place()?;
        self.table.server.connect_at_start(context.clock.as_ref()).and_then(work).map_err(|error| error.within(place))
    }

    fn snapshot(&self) -> MutexGuard<'_, Option<Conn>> {
        self.snapshot.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn gathering(&self) -> MutexGuard<'_, Option<Arc<Gathering<Member>>>> {
        self.gathering.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The lock ends with `conn`.
    fn list(&self, mut conn: Conn, context: &Context) -> Result<Vec<String>> {
        let relation = Relation::describe(&mut conn, &self.table)?;
        if !self.follows {
            return Ok(vec![SNAPSHOT.to_owned(), END.to_owned()]);
        }
        relation.check_logged(&mut conn, &self.table.layout)?;
        if !self.copies {
            let log = LogFiles::list(&mut conn)?;
            return Ok(vec![changes_from(&log, log.end()?, &self.table.layout.snapshot)]);
        }
        let layout = &self.table.layout;
        let now = || Ok(query::<Micros>(&mut conn, "SELECT unix_timestamp() * 1000000", ())?.pop().unwrap_or_default());
        let resumable = if layout.is_resumable { RESUMABLE } else { "" };
        let snapshot = format!("{SNAPSHOT}{resumable}{}", layout.snapshot.time_field(now)?);
        let log = if layout.has_key {
            let log = LogFiles::list(&mut conn)?;
            await_commits(&mut conn, &log, context.clock.as_ref())?;
            await_prepared(&mut conn, context.clock.as_ref())?;
            log
        } else {
            let mut reader = self.table.server.connect()?;
            // the server grants the lock only in a moment without writers
            conn.query_drop(format!("LOCK TABLES {} READ", quoted(&relation.names.table))).map_err(error_of)?;
            begin_snapshot(&mut reader)?;
            *self.snapshot() = Some(reader);
            LogFiles::list(&mut conn)?
        };
        Ok(vec![snapshot, changes_from(&log, log.end()?, &layout.snapshot)])
    }

    /// `changes` gets the progress of the split of changes, which is opened together with the snapshot.
    fn open_split(
        &self,
        split: &SplitStart,
        changes: &Arc<OnceLock<Arc<LogProgress>>>,
        context: &Context,
    ) -> Result<Box<dyn Split>> {
        let (table, layout, place) = (Arc::clone(&self.table), &self.table.layout, self.place()?);
        if split.name.starts_with(SNAPSHOT) {
            let (begun, changes, start) = (self.snapshot().take(), Arc::clone(changes), split.clone());
            let scan = move |feed: &mut Feed| {
                let mut conn = begun.map_or_else(|| snapshot_now(&table, changes.get(), feed), Ok)?;
                snapshot::read(&mut conn, &table, &start, feed)
            };
            return FeedSplit::open(split, &place, layout, context, |feed| scan_in_turn(feed, scan));
        }
        if split.name == END {
            return FeedSplit::open(split, &place, layout, context, |feed| fill(feed, |feed| feed.end(|| ())));
        }
        let member = Member { table, server: field(split, "server")?, facts: cdc::facts(split) };
        let gathering = self.gathering().take().unwrap_or_else(|| Gathering::of(1));
        let opened =
            FeedSplit::open(split, &place, layout, context, move |feed| gathering.join(member, feed, binlog::read))?;
        opened.log_progress().into_iter().for_each(|progress| drop(changes.set(progress)));
        Ok(opened)
    }
}

fn begin_snapshot(conn: &mut Conn) -> Result<()> {
    conn.query_drop("SET max_execution_time = 0, transaction_isolation = 'REPEATABLE-READ'").map_err(error_of)?;
    conn.query_drop("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY").map_err(error_of)
}

/// A connection for reading the table as it is now. If `changes` follow, no epoch ends at a commit before those whose effects it sees.
fn snapshot_now(table: &SourceTable, changes: Option<&Arc<LogProgress>>, feed: &Feed) -> Result<Conn> {
    let mut conn = table.server.connect_at_start(feed.clock.as_ref())?;
    if let Some(changes) = changes {
        begin_snapshot(&mut conn)?;
        changes.begun.raise(LogFiles::list(&mut conn)?.end()?);
    }
    Ok(conn)
}

/// The name of the split of changes that follows `snapshot`.
fn changes_from(log: &LogFiles, offset: u64, snapshot: &SnapshotId) -> String {
    format!("{CHANGES} server={} from={offset}{snapshot}", log.server)
}

/// Checks that `log` has the changes from the cursor of `split` on. If it is another server's, `split` is moved into it.
fn resume_changes(conn: &mut Conn, log: &LogFiles, split: &mut SplitStart, accept_gap: bool) -> Result<()> {
    let (server, offset) = (field::<String>(split, "server")?, Cursor::of(split)?.offset);
    if let Some(read) = cdc::gtids(split).filter(|_| server != log.server)
        && let Some((from, ignored)) = failover::locate(conn, log, &read, accept_gap)?
    {
        let facts: Option<Facts> = cdc::facts(split);
        split.name = changes_from(log, from, &SnapshotId::of(split));
        split.set_cursor(&format!("{}@{ignored}", Cursor::at(from)));
        info!(server = log.server, "resuming by GTIDs in the binary log of another server");
        let Some(mut facts) = facts else { return Ok(()) };
        facts.file = None;
        facts.accepted_until = if offset < facts.accepted_until { log.end()? } else { 0 };
        return cdc::set_facts(split, &facts);
    }
    match log.find(&server, offset) {
        Err(error) if accept_gap => {
            let purged = server == log.server && offset < log.start();
            split.name = changes_from(log, if purged { log.start() } else { log.end()? }, &SnapshotId::of(split));
            warn!(%error, "resuming after a gap");
            Ok(())
        }
        found => found.map(drop),
    }
}

/// Moves `split` to the end of `log` if its position is in a file that has been replaced.
fn skip_replaced_file(server: &Server, log: &LogFiles, split: &mut SplitStart) -> Result<()> {
    let Some(read) = cdc::facts::<Facts>(split).and_then(|facts| facts.file) else { return Ok(()) };
    if binlog::fetch_file_identity(server, log, read.number)?.is_some_and(|file| file != read) {
        split.name = changes_from(log, log.end()?, &SnapshotId::of(split));
        warn!(file = read.number, "resuming after a gap: a file of the binary log was replaced");
    }
    Ok(())
}

impl Source for MysqlSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.table.layout.rows)
    }

    fn bounded(&self) -> bool {
        !self.follows
    }

    fn gives(&self) -> Gives {
        self.table.layout.gives()
    }

    fn skips_earlier_rows(&self) -> bool {
        !self.copies
    }

    fn input(&self) -> Option<String> {
        let database = self.table.server.database().unwrap_or_default();
        Some(format!("table '{database}.{}' of MySQL", self.table.name))
    }

    fn phase(&self, split: &str) -> Phase {
        cdc::phase(split)
    }

    fn log(&self) -> Option<Log<'_>> {
        let endpoint = self.table.server.endpoint().ok().filter(|_| self.follows)?;
        Some(Log { name: format!("mysql {endpoint}"), source: self })
    }

    /// Tables with the same `url` and user read the log over one connection.
    fn read_together(&self, tables: &mut [LogTable], _: &Context) -> Result<()> {
        let open = tables.iter().filter(|table| table.splits.as_ref().is_none_or(|splits| !splits.is_empty()));
        let mut left: Vec<&MysqlSource> = open.filter_map(|table| table.source.log()?.source.downcast_ref()).collect();
        while let Some(first) = left.first().copied() {
            let group: Vec<_> = left.extract_if(.., |source| source.table.server == first.table.server).collect();
            let gathering = Gathering::of(group.len());
            group.iter().for_each(|source| *source.gathering() = Some(Arc::clone(&gathering)));
        }
        Ok(())
    }

    /// Connections cannot share a snapshot, so tables with the same `url` and user are read over one connection.
    fn scan_together(&self, tables: &[TableScan], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        let mut connections: Vec<(&Server, Arc<Mutex<Conn>>)> = Vec::new();
        let mut splits = Vec::new();
        for TableScan { source, extra_columns } in tables {
            let Some(source) = source.log().and_then(|log| log.source.downcast_ref::<MysqlSource>()) else {
                return Ok(Vec::new());
            };
            let conn = match connections.iter().find(|(server, _)| **server == source.table.server) {
                Some((_, conn)) => Arc::clone(conn),
                None => source
                    .connected(context, |mut conn| begin_snapshot(&mut conn).map(|()| Arc::new(Mutex::new(conn))))?,
            };
            connections.push((&source.table.server, Arc::clone(&conn)));
            let layout = source.table.layout.for_scan(extra_columns);
            let table = SourceTable { layout: layout.clone(), ..SourceTable::clone(&source.table) };
            let place = source.place()?;
            Relation::describe(&mut lock(&conn), &table).map_err(|error| error.within(&place))?;
            let read =
                move |feed: &mut Feed| snapshot::read(&mut lock(&conn), &table, &SplitStart::whole(SNAPSHOT), feed);
            splits.push(FeedSplit::open(&SplitStart::whole(SNAPSHOT), &place, &layout, context, |feed| {
                fill(feed, read)
            })?);
        }
        Ok(splits)
    }

    fn guarantee(&self, checkpoints: bool) -> Option<String> {
        let first = if self.copies { "a consistent snapshot, then " } else { "" };
        Some(match (self.follows, checkpoints) {
            (false, _) => "one consistent snapshot".to_owned(),
            (true, true) => format!("{first}changes exactly once, while the server keeps its binary log"),
            (true, false) => format!("{first}changes from the binary log; each run begins anew"),
        })
    }

    fn relative_start(&self) -> Option<String> {
        (!self.copies).then(|| "latest-offset".to_owned())
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        self.connected(context, |conn| self.list(conn, context))
    }

    fn change_time_columns(&self) -> Vec<usize> {
        self.table.layout.time_columns()
    }

    fn wants_new_snapshot(&self, splits: &[SplitStart]) -> bool {
        self.table.layout.wants_new_snapshot(splits)
    }

    fn snapshots_after_gap(&self) -> bool {
        self.table.layout.snapshots_after_gap
    }

    fn keeps_only_keys(&self) -> bool {
        self.table.layout.snapshot.keeps_only_keys
    }

    fn resume(&self, mut splits: Vec<SplitStart>, accept_gap: bool, context: &Context) -> Result<Vec<SplitStart>> {
        for split in splits.iter_mut().filter(|split| split.name.starts_with(CHANGES)) {
            self.table.layout.resume_keeping(split)?;
            self.connected(context, |mut conn| {
                let log = LogFiles::list(&mut conn)?;
                // a snapshot that has ended in the checkpoint may have seen changes up to any time before now
                let follows_snapshot =
                    self.table.layout.is_resumable && Cursor::of(split)? == Cursor::at(field(split, "from")?);
                resume_changes(&mut conn, &log, split, accept_gap)?;
                if follows_snapshot {
                    cdc::set_field(split, "overlap", log.end()?);
                }
                if accept_gap {
                    skip_replaced_file(&self.table.server, &log, split)?;
                    let relation = Relation::describe(&mut conn, &self.table)?;
                    cdc::set_facts(split, &Facts::adopt(&mut conn, &relation, &self.table.layout, log.end()?)?)?;
                }
                Ok(())
            })?;
        }
        Ok(splits)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        let changes = Arc::default();
        splits.iter().map(|split| self.open_split(split, &changes, context)).collect()
    }
}
