//! Limits how often runs on one host take the pipeline over from each other.

use crate::process::spawn::start_ticks;
use highwater_checkpoint::log::{Log, Starter};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Micros;
use std::time::Duration;
use tracing::warn;

/// Maximum number of times in a row that runs on one host may take over from each other. Only takeovers within
/// [`TAKEOVERS_WITHIN`] of the one before are counted.
const TAKEOVERS_MAX: u32 = 3;
const TAKEOVERS_WITHIN: Duration = Duration::from_secs(5 * 60);

/// After the last allowed takeover, the time in which the run cannot be replaced. It is long because a service manager
/// continues trying.
const TAKEOVER_COOLDOWN: Duration = Duration::from_secs(24 * 60 * 60);

/// Sets the start time of `starter` and the number of takeovers in a row that led to it. A run may take over from one
/// that is still running on the same host, so that a new version can replace an old one. Two service managers that both
/// start the pipeline would do so forever, so takeovers are limited. A run that `is_attempt` of a server is none: the log admits only
/// newer attempts of a cluster, and another cluster only at a person's request.
///
/// # Errors
/// [`ErrorKind::Fenced`] if runs have taken over from each other [`TAKEOVERS_MAX`] times already, each soon after the one before.
pub(super) fn with_takeover_count(log: &Log, starter: &Starter, is_attempt: bool, now: Micros) -> Result<Starter> {
    let mut starter = Starter { at: now, takeovers: 0, ..starter.clone() };
    let same_host = log.running().filter(|other| other.host == starter.host && !is_attempt);
    let Some(running) = same_host.filter(|other| start_ticks(other.process) == Some(other.start_ticks)) else {
        return Ok(starter);
    };
    if (running.process, running.start_ticks) == (starter.process, starter.start_ticks) {
        // the next generation of the same supervisor is no takeover
        return Ok(Starter { at: running.at, takeovers: running.takeovers, ..starter });
    }
    let generation = log.generation();
    let within = if running.takeovers < TAKEOVERS_MAX { TAKEOVERS_WITHIN } else { TAKEOVER_COOLDOWN };
    let is_recent = now.saturating_sub(running.at) < within.as_micros() as Micros;
    starter.takeovers = if is_recent { running.takeovers + 1 } else { 1 };
    if starter.takeovers > TAKEOVERS_MAX {
        let error = format!("generation {generation} of the pipeline runs already, as process {}", running.process);
        return Err(Error::new(ErrorKind::Fenced, error).help(format!(
            "runs have taken over from each other {TAKEOVERS_MAX} times in a row, so something starts the pipeline twice, such as two services: stop one of them"
        )));
    }
    warn!(generation, process = running.process, "the pipeline runs already: this run takes over, and that one ends");
    Ok(starter)
}
