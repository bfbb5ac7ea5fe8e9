//! Watches the catalogs of a run's mirrors, and ends the run when its plan is out of date (ADR 63).

use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use highwater_plan::mirrors::Mirror;
use highwater_runtime::process::control::RunControl;
use std::sync::Arc;
use std::time::Duration;

/// The shortest pause between two looks at the catalogs.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// A pause is this many times as long as the look before it, so that a large catalog costs its server little.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Starts a thread that stops the run of `control` once a catalog has changed.
pub(super) fn watch(mirrors: Vec<Mirror>, control: Arc<RunControl>, clock: Arc<dyn Clock>) -> Result<()> {
    let watch = move || {
        clock.sleep(PAUSE_MIN);
        while !control.stopping() && !control.is_ending() {
            let start = clock.monotonic();
            if !control.handover().is_following()
                && let Some(change) = find_change(&mirrors)
            {
                return control.stop_to_replan(change);
            }
            clock.sleep((clock.monotonic().saturating_sub(start) * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
        }
    };
    let thread = std::thread::Builder::new().name("catalogs".into()).spawn(watch);
    thread.map(drop).map_err(|error| Error::unavailable("no thread is left").caused_by(error))
}

/// Replaces the `error` of a run whose plan is out of date. A migration can fail a start, a snapshot or a stream in many ways, and an error
/// with another cause comes again under the next plan.
pub(super) fn explain(error: Error, mirrors: &[Mirror]) -> Error {
    // A run that was replaced must not take the pipeline back.
    if error.is_replan() || error.kind() == highwater_core::error::ErrorKind::Fenced {
        return error;
    }
    find_change(mirrors).inspect(|_| tracing::info!("the run has ended during a migration: {error}")).unwrap_or(error)
}

fn find_change(mirrors: &[Mirror]) -> Option<Error> {
    mirrors.iter().find_map(|mirror| {
        // The sources report an outage.
        let found = mirror.find_change().inspect_err(|error| tracing::debug!(%error, "the catalog cannot be read"));
        found.ok().flatten().map(Error::replan)
    })
}
