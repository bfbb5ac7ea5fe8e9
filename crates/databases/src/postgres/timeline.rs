//! Timelines: a standby that is promoted continues the log from where it was, which may be before changes that were read from the primary.

use super::wire::{Wire, malformed};
use crate::cdc::START_OVER;
use highwater_core::error::{Error, Result};
use tokio_postgres::types::PgLsn;

/// The timeline of the server of a replication connection; none for a standby, whose timeline may change at any time.
pub(super) fn of_primary(wire: &mut Wire) -> Result<Option<u32>> {
    if wire.query("SELECT pg_is_in_recovery()")? == ["t"] {
        return Ok(None);
    }
    current(wire).map(Some)
}

fn current(wire: &mut Wire) -> Result<u32> {
    let [_, timeline] = wire.query("IDENTIFY_SYSTEM")?;
    timeline.parse().map_err(|_| malformed())
}

/// The LSN at which the server has left `timeline`, if that is before `offset`; 0 if it never was on it.
pub(super) fn fork_before(wire: &mut Wire, timeline: Option<u32>, offset: u64) -> Result<Option<u64>> {
    let now = current(wire)?;
    // a server on an earlier timeline has been restored or upgraded, which the slot shows
    let Some(timeline) = timeline.filter(|timeline| *timeline < now) else { return Ok(None) };
    let [_, history] = wire.query(&format!("TIMELINE_HISTORY {now}"))?;
    let prefix = format!("{timeline}\t");
    let end = history.lines().find_map(|line| line.strip_prefix(&prefix)?.split('\t').next()?.parse::<PgLsn>().ok());
    Ok(Some(end.map_or(0, u64::from)).filter(|end| *end < offset))
}

/// The error for a server that has left the timeline of the cursor at `fork`.
pub(super) fn forked(fork: u64) -> Error {
    Error::gap(format!("the server was promoted at {}, and lacks the log that was read after that", PgLsn::from(fork)))
        .help(format!("{START_OVER}, or keep these changes by --accept-gap; synchronized_standby_slots prevents this"))
}
