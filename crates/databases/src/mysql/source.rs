//! A table that is read: a snapshot, then the changes that were committed after it.
//!
//! With a key, the end of the log is noted before the snapshot begins. Changes that are in both do no harm, since the newest row of each
//! key counts. Without one, the table is locked against writers for that moment, and its connection is kept until it is read. Connections cannot share a snapshot, so it is one split.

use super::binlog::Member;
use super::catalog::{LogFiles, Relation, SourceTable, find_cascades, quoted};
use super::commits::{await_commits, await_prepared};
use super::facts::Facts;
use super::server::{Server, error_of, query};
use super::{CASCADES, STARTUP_MODE, TABLE_NAME, binlog, failover, snapshot};
use crate::cdc::{
    self, CHANGES, Cursor, END, Feed, FeedSplit, Gathering, Layout, Membership, RESUMABLE, SNAPSHOT, SnapshotId, field,
    fill, scan_in_turn,
};
use arrow::datatypes::SchemaRef;
use highwater_connector::log::{Log, LogProgress, LogTable, RowIndex, TableScan};
use highwater_connector::probe::Probe;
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
    membership: Arc<Membership<Member>>,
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
        let table = Arc::new(SourceTable {
            server,
            name: options.required(&TABLE_NAME)?.to_owned(),
            layout,
            follows_cascades: options.choice(&CASCADES)? == "follow",
            children: Arc::default(),
        });
        Ok(MysqlSource { table, copies, follows, snapshot: Mutex::default(), membership: Arc::default() })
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

    /// True if its snapshot needs no lock, so that it can begin with those of other tables.
    fn has_keyed_snapshot(&self) -> bool {
        self.copies && self.table.layout.has_key
    }

    /// The lock ends with `conn`.
    fn list(&self, mut conn: Conn, context: &Context) -> Result<Vec<String>> {
        if self.has_keyed_snapshot() {
            return list_keyed(&mut conn, &[self], context)?.remove(0);
        }
        let relation = Relation::describe(&mut conn, &self.table)?;
        if !self.follows {
            return Ok(vec![SNAPSHOT.to_owned(), END.to_owned()]);
        }
        relation.check_server(&mut conn)?;
        relation.check_logged(&self.table.layout)?;
        find_cascades(&mut conn, &[&self.table])?;
        let mut names = Vec::new();
        if self.copies {
            let mut reader = self.table.server.connect()?;
            // the server grants the lock only in a moment without writers
            conn.query_drop(format!("LOCK TABLES {} READ", quoted(&relation.names.table))).map_err(error_of)?;
            begin_snapshot(&mut reader)?;
            *self.snapshot() = Some(reader);
            names.push(SNAPSHOT.to_owned());
        }
        let log = LogFiles::list(&mut conn)?;
        names.push(changes_from(&log, log.end()?, &self.table.layout.snapshot));
        Ok(names)
    }

    /// See [`Source::resume`].
    fn resume_in(
        &self,
        conn: &mut Conn,
        log: &LogFiles,
        mut splits: Vec<SplitStart>,
        accept_gap: bool,
    ) -> Result<Vec<SplitStart>> {
        for split in splits.iter_mut().filter(|split| split.name.starts_with(CHANGES)) {
            self.table.layout.resume_keeping(split)?;
            let has_other_keys =
                cdc::facts::<Facts>(split).is_some_and(|facts| facts.cascades != self.table.cascades_digest());
            if has_other_keys && self.table.follows_cascades && self.table.layout.snapshots_after_gap {
                return Err(cdc::unlogged("its cascading foreign keys have changed, or were not followed before"));
            }
            // a snapshot that has ended in the checkpoint may have seen changes up to any time before now
            let follows_snapshot =
                self.table.layout.is_resumable && Cursor::of(split)? == Cursor::at(field(split, "from")?);
            resume_changes(conn, log, split, accept_gap)?;
            if follows_snapshot {
                cdc::set_field(split, "overlap", log.end()?);
            }
            if accept_gap {
                skip_replaced_file(&self.table.server, log, split)?;
                let relation = Relation::describe(conn, &self.table)?;
                cdc::set_facts(split, &Facts::adopt(&relation, &self.table.layout, log.end()?)?)?;
            }
        }
        Ok(splits)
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
            let server = table.server.clone();
            let workers = context.workers;
            let scan = move |feed: &mut Feed, left: Option<Conn>| -> Result<Conn> {
                let mut conn = begun.map_or_else(|| snapshot_now(&table, left, changes.get(), feed), Ok)?;
                snapshot::read(&mut conn, &table, &start, feed)?;
                conn.query_drop("ROLLBACK").map_err(error_of)?;
                Ok(conn)
            };
            return FeedSplit::open(split, &place, layout, context, move |feed| {
                scan_in_turn(feed, workers, server, scan)
            });
        }
        if split.name == END {
            return FeedSplit::open(split, &place, layout, context, |feed| fill(feed, |feed| feed.end(|| ())));
        }
        let member = Member { table, server: field(split, "server")?, facts: cdc::facts(split) };
        let membership = Arc::clone(&self.membership);
        let opened =
            FeedSplit::open(split, &place, layout, context, move |feed| membership.join(member, feed, binlog::read))?;
        opened.log_progress().into_iter().for_each(|progress| drop(changes.set(progress)));
        Ok(opened)
    }
}

/// The sources of `tables`.
fn sources_of<'a>(tables: &[LogTable<'a>]) -> Result<Vec<&'a MysqlSource>> {
    let sources = tables.iter().map(|table| table.source.log()?.source.downcast_ref::<MysqlSource>());
    sources
        .collect::<Option<_>>()
        .ok_or_else(|| Error::internal("MySQL's connector was asked to start a table of another connector"))
}

/// Lists the splits of tables with [keyed snapshots](MysqlSource::has_keyed_snapshot). All begin at one place in the log.
fn list_keyed(conn: &mut Conn, sources: &[&MysqlSource], context: &Context) -> Result<Vec<Result<Vec<String>>>> {
    let tables = Vec::from_iter(sources.iter().map(|source| &*source.table));
    let relations = Relation::describe_all(conn, &tables)?;
    let Some(any) = relations.iter().flatten().next() else {
        return Ok(relations.into_iter().filter_map(Result::err).map(Err).collect());
    };
    any.check_server(conn)?;
    find_cascades(conn, &tables)?;
    let now = query::<Micros>(conn, "SELECT unix_timestamp() * 1000000", ())?.pop().unwrap_or_default();
    let log = LogFiles::list(conn)?;
    await_commits(conn, &log, context.clock.as_ref())?;
    await_prepared(conn, context.clock.as_ref())?;
    let splits_of = |(table, relation): (&SourceTable, Result<Relation>)| {
        let layout = &table.layout;
        relation?.check_logged(layout)?;
        let resumable = if layout.is_resumable { RESUMABLE } else { "" };
        let snapshot = format!("{SNAPSHOT}{resumable}{}", layout.snapshot.time_field(|| Ok(now))?);
        Ok(vec![snapshot, changes_from(&log, log.end()?, &layout.snapshot)])
    };
    Ok(tables.into_iter().zip(relations).map(splits_of).collect())
}

fn begin_snapshot(conn: &mut Conn) -> Result<()> {
    // Backpressure may stall a snapshot, so timeouts are lifted. `/*!` is an executable comment for MySQL, and `/*M!` for MariaDB.
    let statements = [
        "SET wait_timeout = 86400 /*!50708 , max_execution_time = 0 */ /*M! , max_statement_time = 0 */",
        "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
        "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY",
    ];
    statements.iter().try_for_each(|statement| conn.query_drop(statement)).map_err(error_of)
}

/// A connection for reading the table as it is now. If `changes` follow, no epoch ends at a commit before those whose effects it sees.
fn snapshot_now(
    table: &SourceTable,
    left: Option<Conn>,
    changes: Option<&Arc<LogProgress>>,
    feed: &Feed,
) -> Result<Conn> {
    let mut conn = left.map_or_else(|| table.server.connect_at_start(feed.clock.as_ref()), Ok)?;
    begin_snapshot(&mut conn)?;
    if let Some(changes) = changes {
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
    fn read_together(&self, tables: &mut [LogTable], context: &Context) -> Result<()> {
        let mut left = Vec::from_iter(sources_of(tables)?.into_iter().zip(tables));
        left.retain(|(_, table)| table.splits.as_ref().is_none_or(|splits| !splits.is_empty()));
        while let Some(first) = left.first().map(|(source, _)| *source) {
            let mut group: Vec<_> =
                left.extract_if(.., |(source, _)| source.table.server == first.table.server).collect();
            let gathering = Gathering::of(group.len());
            group.iter().for_each(|(source, _)| source.membership.assign(Some(&gathering)));
            group.retain(|(source, table)| table.splits.is_none() && source.has_keyed_snapshot());
            if group.len() < 2 {
                continue;
            }
            let new = Vec::from_iter(group.iter().map(|(source, _)| *source));
            let listed = new[0].connected(context, |mut conn| list_keyed(&mut conn, &new, context))?;
            for ((source, table), names) in group.into_iter().zip(listed) {
                let place = source.place()?;
                table.splits =
                    Some(names.map_err(|error| error.within(place))?.into_iter().map(SplitStart::whole).collect());
            }
        }
        Ok(())
    }

    fn can_join(&self, host: &dyn Source) -> bool {
        let host = host.log().and_then(|log| log.source.downcast_ref::<MysqlSource>());
        self.table.layout.may_be_absent() && host.is_some_and(|host| host.table.server == self.table.server)
    }

    fn admit(&self, tables: &[LogTable], context: &Context) -> Result<Vec<Result<Vec<String>>>> {
        let sources = sources_of(tables)?;
        sources.iter().try_for_each(|source| self.membership.admit(&source.membership))?;
        list_keyed(&mut self.table.server.connect()?, &sources, context)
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
            let table =
                SourceTable { layout: layout.clone(), children: Arc::default(), ..SourceTable::clone(&source.table) };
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

    fn row_index(&self) -> Option<&dyn RowIndex> {
        Some(self.table.child_rows()?)
    }

    fn keeps_only_keys(&self) -> bool {
        self.table.layout.snapshot.keeps_only_keys
    }

    fn resume(&self, splits: Vec<SplitStart>, accept_gap: bool, context: &Context) -> Result<Vec<SplitStart>> {
        if !splits.iter().any(|split| split.name.starts_with(CHANGES)) {
            return Ok(splits);
        }
        self.connected(context, |mut conn| {
            let log = LogFiles::list(&mut conn)?;
            find_cascades(&mut conn, &[&self.table])?;
            self.resume_in(&mut conn, &log, splits, accept_gap)
        })
    }

    fn resume_together(
        &self,
        tables: &[LogTable],
        accept_gap: bool,
        context: &Context,
    ) -> Result<Vec<Result<Vec<SplitStart>>>> {
        let tables = Vec::from_iter(sources_of(tables)?.into_iter().zip(tables));
        let mut results = Vec::new();
        for group in tables.chunk_by(|(one, _), (other, _)| one.table.server == other.table.server) {
            group[0].0.connected(context, |mut conn| {
                let log = LogFiles::list(&mut conn)?;
                find_cascades(&mut conn, &Vec::from_iter(group.iter().map(|(source, _)| &*source.table)))?;
                for (source, table) in group {
                    let place = source.place()?;
                    results.push(
                        source
                            .resume_in(&mut conn, &log, table.starts(), accept_gap)
                            .map_err(|error| error.within(place)),
                    );
                }
                Ok(())
            })?;
        }
        Ok(results)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        let changes = Arc::default();
        splits.iter().map(|split| self.open_split(split, &changes, context)).collect()
    }

    fn probe(&self, probe: &mut Probe) {
        super::probe::source(&self.table, self.follows, probe);
    }
}
