//! Reads a table in an exported snapshot, a range of pages in each split.

use super::catalog::Relation;
use super::target::quoted;
use super::wire::{Fields, Wire, malformed, timeout_error};
use crate::cdc::{Feed, Layout, SNAPSHOT, field};
use highwater_connector::SplitStart;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use postgres_protocol::escape::escape_literal;
use std::time::Duration;

/// Each split has a connection, so there are few, and none for a handful of pages.
const SPLITS_MAX: u64 = 8;
const PAGES_MIN: u64 = 16;

/// Maximum time between two rows. A view may take long for its first one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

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

/// A transaction in which a split is read.
pub(super) struct Scan {
    wire: Wire,
    relation: Relation,
    query: String,
    /// The time of its rows.
    time: Micros,
}

impl Scan {
    /// Enters the snapshot of `split`, or the present if it is not to be `imported`. If changes `follow`, the scan has
    /// the same rows as the log, which ignores inheritance and row security.
    pub(super) fn open(relation: Relation, split: &SplitStart, imported: bool, follow: bool) -> Result<Self> {
        let mut wire = relation.connect()?;
        // rows come in the same order each time
        wire.run("SET synchronize_seqscans TO off; SET max_parallel_workers_per_gather TO 0")?;
        if follow {
            wire.run("SET row_security TO off")?;
        }
        wire.run(BEGIN)?;
        if imported {
            let import = format!("SET TRANSACTION SNAPSHOT {}", escape_literal(&field::<String>(split, "id")?));
            wire.run(&import).map_err(|error| Error::unavailable(format!("the snapshot is gone: {error}")))?;
        }
        let columns: Vec<String> = relation.columns.iter().map(|(name, _)| quoted(name)).collect();
        let only = if follow && relation.kind == "r" { "ONLY " } else { "" };
        let mut query = format!("SELECT {} FROM {only}{} WHERE true", columns.join(", "), relation.name);
        for (key, comparison) in [("from", ">="), ("to", "<")] {
            query.extend(field::<u32>(split, key).map(|page| format!(" AND ctid {comparison} '({page},0)'")));
        }
        // the first statement takes the lock that prevents later rewrites
        if wire.query(&format!("{query} LIMIT 0; {}", relation.rewritten_query()))? == ["t"] {
            return Err(Error::unavailable("the table was rewritten while its snapshot was taken"));
        }
        Ok(Scan { wire, relation, query, time: field(split, "time").unwrap_or(0) })
    }

    pub(super) fn read(mut self, layout: &Layout, feed: &mut Feed) -> Result<()> {
        self.wire.start(&self.query)?;
        let mut idle = Duration::ZERO;
        while !feed.is_closed() {
            match self.wire.next(feed.poll_timeout())? {
                Some((b'D', body)) => {
                    idle = Duration::ZERO;
                    let row = Fields(&body).row()?;
                    feed.push(|out| {
                        layout.write(out, (&self.relation.names, self.time), (None, Some(&row)), |out, row, column| {
                            self.relation.columns[column].1.write(out, *row.get(column).ok_or_else(malformed)?);
                            Ok(())
                        })
                    })?;
                }
                Some((b'Z', _)) => return feed.end(|| ()),
                Some(_) => {}
                None if idle > IDLE_TIMEOUT => return Err(timeout_error(IDLE_TIMEOUT)),
                None => idle += feed.poll_timeout(),
            }
            feed.flush_if_due()?;
        }
        Ok(())
    }
}
