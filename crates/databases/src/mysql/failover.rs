//! Goes on in the log of another server that has the same transactions, by their GTIDs.
//!
//! Offsets order the transactions of one server, and stay the position of a table. Beside it a cursor has the GTIDs of all transactions that
//! it has passed. On another server reading begins with the last file that nothing unread precedes, and ignores these transactions.

use super::catalog::{FILE_START, LogFiles, offset};
use super::commits::await_commits;
use super::server::query;
use crate::cdc::{Feed, Gtid, GtidSet, START_OVER};
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use mysql::{Conn, Row};
use tracing::warn;

/// Finds out the GTIDs for tables that have none yet. The server tells them only for the end of its log, so that has to be reached first.
pub(super) struct Learner {
    /// The transactions that were committed at the beginning, and those that were read since.
    gtids: GtidSet,
    /// An offset behind the former.
    until: u64,
}

impl Learner {
    /// None if the server gives transactions no GTIDs.
    pub(super) fn begin(conn: &mut Conn, clock: &dyn Clock) -> Result<Option<Self>> {
        if query::<String>(conn, "SELECT @@global.gtid_mode", ())? != ["ON"] {
            return Ok(None);
        }
        let log = LogFiles::list(conn)?;
        await_commits(conn, &log, clock)?;
        Ok(Some(Learner { gtids: variable(conn, "gtid_executed")?, until: LogFiles::list(conn)?.end()? }))
    }

    pub(super) fn with_transaction(mut self, gtid: &Gtid) -> Self {
        self.gtids.insert(gtid);
        self
    }

    /// Gives `feeds` their GTIDs, if `offset`, at which a transaction has ended, is far enough. True if it is.
    pub(super) fn finish(&self, offset: u64, feeds: &mut [Feed]) -> bool {
        let is_reached = offset >= self.until;
        for feed in feeds.iter_mut().filter(|feed| is_reached && !feed.has_gtids() && feed.cursor().offset == offset) {
            feed.set_gtids(self.gtids.clone());
            // a failover should find them in a checkpoint, also if the table stays idle
            feed.make_due();
        }
        is_reached
    }
}

/// The offset in `log` at which a table goes on that has `read` these transactions from another server, and the transactions that it then
/// ignores. None if this server has none of them.
pub(super) fn locate(
    conn: &mut Conn,
    log: &LogFiles,
    read: &GtidSet,
    accept_gap: bool,
) -> Result<Option<(u64, GtidSet)>> {
    let undone = read.without(&variable(conn, "gtid_executed")?);
    if undone == *read {
        return Ok(None);
    }
    let purged = variable(conn, "gtid_purged")?.without(read);
    let gaps = [
        (&undone, "lacks transactions that were read before", "if it is still applying them, start again later; else "),
        (&purged, "has transactions that were not read and are not in its binary log", ""),
    ];
    for (gtids, what, first) in gaps.into_iter().filter(|(gtids, ..)| !gtids.is_empty()) {
        let error = Error::gap(format!("the server that has taken over {what}: {gtids}"));
        if !accept_gap {
            return Err(error.help(format!("{first}{START_OVER}, or keep the rows as they were read by --accept-gap, although they differ from the table")));
        }
        warn!(%error, "resuming after a gap");
    }
    let mut ignored = read.without(&undone);
    ignored.extend(&purged);
    for (number, name) in log.names().rev() {
        if before_file(conn, name)?.is_some_and(|before| before.without(&ignored).is_empty()) {
            return Ok(Some((offset(number, FILE_START), ignored)));
        }
    }
    Ok(Some((log.start(), ignored)))
}

/// The GTIDs of all binlog files before `file`, from its Previous_gtids event.
fn before_file(conn: &mut Conn, file: &str) -> Result<Option<GtidSet>> {
    let events = query::<Row>(conn, &format!("SHOW BINLOG EVENTS IN '{}' LIMIT 2", file.replace('\'', "''")), ())?;
    let text = |event: &Row, column: &str| event.get_opt::<String, _>(column).and_then(Result::ok);
    let previous = events.iter().find(|event| text(event, "Event_type").as_deref() == Some("Previous_gtids"));
    Ok(previous.and_then(|event| GtidSet::parse(&text(event, "Info")?)))
}

fn variable(conn: &mut Conn, name: &str) -> Result<GtidSet> {
    let text = query::<String>(conn, &format!("SELECT @@global.{name}"), ())?.concat();
    GtidSet::parse(&text).ok_or_else(|| Error::data(format!("the server's {name} is not a set of GTIDs: {text}")))
}
