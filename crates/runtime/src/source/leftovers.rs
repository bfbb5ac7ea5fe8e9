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
    /// The reservations of the tables that are read. An unused one of the same name was made under an earlier address.
    pub used: Vec<Reservation>,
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
            match self.release_unused(reserved, log) {
                Ok(removed) => {
                    removed.iter().for_each(|what| info!(table = reserved.table, "{what} is removed"));
                    if let Err(error) = reserved.delete(store) {
                        warn!(%error, "the record of a released reservation cannot be deleted now");
                    }
                }
                Err(error) => {
                    let record = format!("{}/{}", store.location(), reserved.path().unwrap_or_default());
                    warn!(record, "{}", self.describe_left(reserved, &error));
                }
            }
        }
    }

    /// Releases all reservations. Returns descriptions of what was removed.
    pub fn release_all(&self) -> Vec<String> {
        let release = |reserved: &Reserved| {
            let removed = self.release_by(&self.releasers, &reserved.reservation);
            removed.inspect_err(|error| warn!("{}", self.describe_left(reserved, error))).unwrap_or_default()
        };
        self.unused.iter().flat_map(release).collect()
    }

    fn release_unused(&self, reserved: &Reserved, log: &Log) -> Result<Vec<String>> {
        let mut releasers = &self.releasers[..];
        if let Some(successor) = self.successor(reserved) {
            let (_, current) = self.identify_server(successor)?;
            let (releaser, former) = self.identify_server(&reserved.reservation)?;
            if former == current {
                return Ok(Vec::new());
            }
            if self.identify_server(successor)?.1 != current {
                return Err(Error::unavailable("the table's server has just been restarted"));
            }
            // any other releaser would find the successor under this name
            releasers = std::slice::from_ref(releaser);
        }
        let exists = |savepoint: &&String| log.savepoints().any(|(_, name, ..)| name == *savepoint);
        match reserved.savepoint.as_ref().filter(exists) {
            Some(savepoint) => Err(Error::invalid(format!("savepoint {savepoint} needs it"))),
            None => self.release_by(releasers, &reserved.reservation),
        }
    }

    /// The reservation in use that has the name of `reserved`, and may be the same one under another address.
    fn successor(&self, reserved: &Reserved) -> Option<&Reservation> {
        self.used.iter().find(|used| used.is_named_like(&reserved.reservation))
    }

    /// The identity of the server at the address of `reservation`, with the releaser that reaches it.
    fn identify_server(&self, reservation: &Reservation) -> Result<(&Arc<dyn Releaser>, String)> {
        let mut releasers = self.releasers.iter();
        let found = releasers.find_map(|releaser| Some((releaser, releaser.identify_server(reservation).transpose()?)));
        let (releaser, identity) = found.ok_or_else(out_of_reach)?;
        Ok((releaser, identity?))
    }

    fn release_by(&self, releasers: &[Arc<dyn Releaser>], reservation: &Reservation) -> Result<Vec<String>> {
        let mut reason = None;
        for releaser in releasers {
            match releaser.release(reservation, &self.all, &self.context)? {
                Release::Done(removed) => return Ok(removed),
                Release::OutOfReach(error) => reason = error.or(reason),
            }
        }
        Err(reason.unwrap_or_else(out_of_reach))
    }

    fn describe_left(&self, reserved: &Reserved, reason: &Error) -> String {
        let Reserved { table, reservation: Reservation { description, command, .. }, .. } = reserved;
        let advice = match self.successor(reserved) {
            Some(successor) => format!(
                "The table now uses {}. If that is on another server, run on the former one",
                successor.description
            ),
            None => "To drop it, run on its server".to_owned(),
        };
        format!("{description}, of table \"{table}\", is not dropped: {reason}. {advice}: {command}")
    }
}

fn out_of_reach() -> Error {
    Error::invalid("it is on none of the servers that the pipeline reads")
}
