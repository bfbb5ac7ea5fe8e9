//! Reads a table in an exported snapshot, a range of pages in each split.
//!
//! A resumable split notes the page that it has come to. A row leaves its page only by an update, which the log has, or when the whole table is
//! rewritten, which gives it other files.

use super::catalog::Relation;
use super::server::Client;
use super::target::quoted;
use super::wire::{Fields, Wire, malformed, timeout_error};
use crate::cdc::{self, Feed, Layout, RESUMABLE, SNAPSHOT, field};
use highwater_connector::{Phase, SplitStart};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use postgres_protocol::escape::escape_literal;
use std::time::Duration;

/// Each split has a connection, so there are few, and none for a handful of pages.
const SPLITS_MAX: u64 = 8;
const PAGES_MIN: u64 = 16;

/// Heap pages between two resume points of a resumable snapshot.
const MARK_EVERY: usize = 256;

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
        return Err(Error::unavailable("the table was rewritten while its snapshot was taken"));
    }
    Ok(())
}

/// A transaction in which a split is read.
pub(super) struct Scan {
    wire: Wire,
    relation: Relation,
    select: String,
    /// The first page, those at which progress is noted, and the page after the last one. None is the table's beginning or end.
    bounds: Vec<Option<u64>>,
    /// The time of its rows.
    time: Micros,
}

impl Scan {
    /// Enters the snapshot of `split`, or the present if it is not to be `imported`. If changes `follow`, the scan has
    /// the same rows as the log, which ignores inheritance and row security. The table has `pages`.
    pub(super) fn open(
        relation: Relation,
        pages: u64,
        split: &SplitStart,
        imported: bool,
        follow: bool,
    ) -> Result<Self> {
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
        let select = select(&relation, follow);
        wire.run(&format!("{select} LIMIT 0"))?;
        check_not_rewritten(&mut wire, &relation)?;
        let (from, to) = (cdc::facts(split).or(field(split, "from").ok()), field(split, "to").ok());
        let mut bounds = vec![from];
        if cdc::phase(split.id()) == Phase::ResumableSnapshot {
            bounds.extend((from.unwrap_or(0)..to.unwrap_or(pages)).step_by(MARK_EVERY).skip(1).map(Some));
        }
        bounds.push(to);
        Ok(Scan { wire, relation, select, bounds, time: field(split, "time").unwrap_or(0) })
    }

    pub(super) fn read(mut self, layout: &Layout, feed: &mut Feed) -> Result<()> {
        for (number, range) in std::mem::take(&mut self.bounds).windows(2).enumerate() {
            if number > 0 {
                feed.mark(&range[0])?;
            }
            let mut query = self.select.clone();
            for (page, comparison) in range.iter().zip([">=", "<"]) {
                query.extend(page.map(|page| format!(" AND ctid {comparison} '({page},0)'")));
            }
            self.read_query(&query, layout, feed)?;
        }
        feed.end(|| ())
    }

    /// Reads the rows of `query`, or until the split is dropped. Then the next flush fails.
    fn read_query(&mut self, query: &str, layout: &Layout, feed: &mut Feed) -> Result<()> {
        self.wire.start(query)?;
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
                Some((b'Z', _)) => break,
                Some(_) => {}
                None if idle > IDLE_TIMEOUT => return Err(timeout_error(IDLE_TIMEOUT)),
                None => idle += feed.poll_timeout(),
            }
            feed.flush_if_due()?;
        }
        Ok(())
    }
}
