//! Releases the reservations that no table of the pipeline uses any more.
//!
//! A failure never ends the run. It is a warning with the command that removes the reservation by hand, and the next
//! start tries again.

use highwater_checkpoint::log::Log;
use highwater_checkpoint::reservations::Reserved;
use highwater_checkpoint::store::Store;
use highwater_connector::{Context, Release, Releaser, Reservation};
use highwater_core::error::{Error, Result};
use std::sync::Arc;
use tracing::{info, warn};

/// Reservations to release, and the means to do so.
#[derive(Clone)]
pub struct Leftovers {
    /// The reservations to release.
    pub unused: Vec<Reserved>,
    /// All reservations of the pipeline.
    pub all: Vec<Reservation>,
    /// In the order in which they are tried.
    pub releasers: Vec<Arc<dyn Releaser>>,
    /// The context of the releasers.
    pub context: Context,
}

impl Leftovers {
    /// Releases the reservations that no savepoint of `log` needs, and deletes their records.
    pub fn release(&self, store: &Store, log: &Log) {
        for reserved in &self.unused {
            let exists = |savepoint: &&String| log.savepoints().any(|(_, name, ..)| name == *savepoint);
            if let Some(savepoint) = reserved.savepoint.as_ref().filter(exists) {
                warn!("{}", describe_left(reserved, &Error::invalid(format!("savepoint {savepoint} needs it"))));
                continue;
            }
            match self.release_one(&reserved.reservation) {
                Ok(removed) => {
                    removed.iter().for_each(|what| info!(table = reserved.table, "{what} is removed"));
                    if let Err(error) = reserved.delete(store) {
                        warn!(%error, "the record of a released reservation cannot be deleted now");
                    }
                }
                Err(error) => {
                    let record = format!("{}/{}", store.location(), reserved.path().unwrap_or_default());
                    warn!(record, "{}", describe_left(reserved, &error));
                }
            }
        }
    }

    /// Releases all reservations. Returns descriptions of what was removed.
    pub fn release_all(&self) -> Vec<String> {
        let release = |reserved: &Reserved| {
            let removed = self.release_one(&reserved.reservation);
            removed.inspect_err(|error| warn!("{}", describe_left(reserved, error))).unwrap_or_default()
        };
        self.unused.iter().flat_map(release).collect()
    }

    fn release_one(&self, reservation: &Reservation) -> Result<Vec<String>> {
        let mut reason = None;
        for releaser in &self.releasers {
            match releaser.release(reservation, &self.all, &self.context)? {
                Release::Done(removed) => return Ok(removed),
                Release::OutOfReach(error) => reason = error.or(reason),
            }
        }
        Err(reason.unwrap_or_else(|| Error::invalid("it is on none of the servers that the pipeline reads")))
    }
}

fn describe_left(reserved: &Reserved, reason: &Error) -> String {
    let Reserved { table, reservation: Reservation { description, command, .. }, .. } = reserved;
    format!("{description}, of table \"{table}\", is not dropped: {reason}. To drop it, run on its server: {command}")
}
