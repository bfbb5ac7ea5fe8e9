//! Timelines: a standby that is promoted continues the log from where it was, which may be before changes that were read from the primary.

use super::wire::{Wire, malformed};
use crate::cdc::START_OVER;
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::borrow::BorrowMut;
use std::collections::BTreeMap;
use tokio_postgres::types::PgLsn;

/// The timeline of a cursor. Both parts are none if it is not known, and checkpoints of 0.3.0 have only the number.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Timeline {
    #[serde(rename = "timeline")]
    number: Option<u32>,
    /// The system identifier, which a primary shares with its standbys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    system: Option<u64>,
}

/// The timeline of the server of a replication connection. That of a standby is unknown, because it may change at any time.
pub(super) fn of_primary(wire: &mut Wire) -> Result<Timeline> {
    if wire.is_standby() {
        return Ok(Timeline::default());
    }
    current(wire).map(|(system, number)| Timeline { number: Some(number), system: Some(system) })
}

fn current(wire: &mut Wire) -> Result<(u64, u32)> {
    let [system, number] = wire.query("IDENTIFY_SYSTEM")?;
    system.parse().ok().zip(number.parse().ok()).ok_or_else(malformed)
}

/// The LSN at which the server has left `timeline`, if that is before `offset`; 0 if it never was on it.
pub(super) fn fork_before(wire: &mut Wire, timeline: Timeline, offset: u64) -> Result<Option<u64>> {
    let (system, now) = current(wire)?;
    // this is no gap: a new snapshot would copy the abandoned rows
    if let Some(read) = timeline.number.filter(|read| *read > now && timeline.system == Some(system)) {
        return Err(Error::unavailable(format!(
            "the server is on timeline {now}, but changes were read from timeline {read}: it may be a former primary"
        ))
        .help(format!(
            "stop it, make it a standby, or remove it from 'url'; if it is the right server, {START_OVER}"
        )));
    }
    // pg_upgrade keeps the slot, but begins a new system on timeline 1; for any other system the slot shows the gap
    let is_same_system = timeline.system.is_none_or(|known| known == system);
    let Some(timeline) = timeline.number.filter(|read| *read < now && is_same_system) else { return Ok(None) };
    let [_, history] = wire.query(&format!("TIMELINE_HISTORY {now}"))?;
    let prefix = format!("{timeline}\t");
    let end = history.lines().find_map(|line| line.strip_prefix(&prefix)?.split('\t').next()?.parse::<PgLsn>().ok());
    Ok(Some(end.map_or(0, u64::from)).filter(|end| *end < offset))
}

/// Remembers where the server has left timelines, so that it is not asked for each table.
#[derive(Default)]
pub(super) struct Forks(BTreeMap<Timeline, Option<u64>>);

impl Forks {
    /// Fails if the server has left `timeline` before `offset`. `connect` gives a replication connection.
    pub(super) fn check<W: BorrowMut<Wire>>(
        &mut self,
        connect: impl FnOnce() -> Result<W>,
        timeline: Timeline,
        offset: u64,
    ) -> Result<()> {
        let fork = match self.0.get(&timeline) {
            Some(fork) => *fork,
            None => fork_before(connect()?.borrow_mut(), timeline, u64::MAX)?,
        };
        self.0.insert(timeline, fork);
        fork.filter(|fork| *fork < offset).map_or(Ok(()), |fork| Err(forked(fork)))
    }
}

/// The error for a server that has left the timeline of the cursor at `fork`.
pub(super) fn forked(fork: u64) -> Error {
    Error::gap(format!("the server was promoted at {}, and lacks the log that was read after that", PgLsn::from(fork)))
        .help(format!("synchronized_standby_slots prevents this; {START_OVER}, or keep these changes by --accept-gap, so that the rows differ from the table"))
}
