//! Watches the catalogs of a run's mirrors, and ends the run when its plan is out of date (ADR 63).

use highwater_connector::catalog::Versions;
use highwater_connector::table_status::TableStatus;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use highwater_plan::mirrors::Mirror;
use highwater_runtime::Running;
use highwater_runtime::metrics::Metrics;
use std::sync::Arc;
use std::time::Duration;

/// The shortest pause between two looks at the catalogs.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// A pause is this many times as long as the look before it, so that a large catalog costs its server little.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Starts a thread that stops the run once a catalog has a change that needs another plan.
pub(super) fn watch(mirrors: Vec<Mirror>, running: &Running, clock: Arc<dyn Clock>) -> Result<()> {
    let control = running.control();
    let metrics = running.metrics();
    let mut watched =
        Vec::from_iter(mirrors.into_iter().map(|mirror| Watched { seen: mirror.versions.clone(), mirror }));
    let watch = move || {
        clock.sleep(PAUSE_MIN);
        while !control.stopping() && !control.is_ending() {
            let start = clock.monotonic();
            if !control.handover().is_following()
                && let Some(change) = watched.iter_mut().find_map(|watched| as_replan(watched.look(&metrics)))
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
    mirrors.iter().find_map(|mirror| as_replan(mirror.find_change()))
}

fn as_replan(change: Result<Option<String>>) -> Option<Error> {
    // The sources report an outage.
    let change = change.inspect_err(|error| tracing::debug!(%error, "the catalog cannot be read"));
    change.ok().flatten().map(Error::replan)
}

struct Watched {
    /// Its unreadable tables are those that are reported now.
    mirror: Mirror,
    /// The versions at the last look.
    seen: Versions,
}

impl Watched {
    /// Describes a change that needs another plan. Without one, it reports the tables that have come or gone and cannot be read.
    fn look(&mut self, metrics: &Metrics) -> Result<Option<String>> {
        let mirror = &mut self.mirror;
        let now = mirror.catalog.versions(mirror.is_wanted.as_ref())?;
        let change = mirror.find_change_in(&now);
        if change.is_some() || now == self.seen {
            return Ok(change);
        }

        for (_, name) in mirror.unreadable.extract_if(.., |table, _| !now.contains_key(table)) {
            metrics.set_unplanned_table(&name, None);
        }
        let is_changed = |schema: &str, name: &str, _| {
            let table = (schema.to_owned(), name.to_owned());
            now.get(&table).is_some_and(|version| self.seen.get(&table) != Some(version))
        };
        for table in mirror.catalog.describe(&is_changed)? {
            let name = &table.table.option_value;
            metrics.set_unplanned_table(name, table.obstacle.as_ref().map(|error| TableStatus::set_aside(name, error)));
            mirror.unreadable.insert(table.version_entry().0, name.clone());
        }
        self.seen = now;
        Ok(None)
    }
}
