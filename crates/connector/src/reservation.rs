//! Reservations: objects that a source keeps for a pipeline in an external system, such as replication slots.
//!
//! A reservation outlives the table that it was made for, so it describes itself without that table's definition.

use crate::{Context, SplitStart};
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Debug;

/// An object that an external system keeps for a pipeline. It is stored with the checkpoints, so it has no secret and no
/// reference to one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// The connector that has made it.
    pub connector: String,
    /// Its name in the external system. It is in use as long as a table has a reservation of this connector and name.
    pub name: String,
    /// Its kind, name and place, for messages.
    pub description: String,
    /// The command with which a person removes it.
    pub command: String,
    /// The connector's own facts, such as the server's address.
    pub details: BTreeMap<String, String>,
    /// The splits that use it, at their last committed positions; empty if those are not known.
    pub splits: Vec<SplitStart>,
}

impl Reservation {
    /// True if both have the same connector and name. Addresses are not compared, because a server may have several.
    pub fn is_named_like(&self, other: &Reservation) -> bool {
        self.connector == other.connector && self.name == other.name
    }
}

/// Removes the reservations of one connector.
pub trait Releaser: Debug + Send + Sync {
    /// The reservations that the `splits` of a table use, as far as they tell; none if they are another connector's. Stores
    /// of earlier versions have no other record of them.
    fn recognize(&self, splits: &[SplitStart]) -> Vec<Reservation>;
    /// Removes `reservation`. `all` are the pipeline's reservations, with which it may share something. It may be repeated.
    ///
    /// # Errors
    /// If the reservation was found, and stays. No other releaser is asked then.
    fn release(&self, reservation: &Reservation, all: &[Reservation], context: &Context) -> Result<Release>;
    /// A text that identifies the running server at the address of `reservation`, and is the same under each of its addresses. None if
    /// this releaser has another address.
    fn identify_server(&self, _reservation: &Reservation) -> Result<Option<String>> {
        Ok(None)
    }
    /// The bytes of its log that the server keeps for each of `reservations`. None for those at another address than this releaser's.
    fn retained_bytes(&self, reservations: &[Reservation]) -> Result<Vec<Option<u64>>> {
        Ok(vec![None; reservations.len()])
    }
}

/// The result of [`Releaser::release`].
#[derive(Debug)]
pub enum Release {
    /// The pipeline has the reservation no longer. The texts describe the objects that this call has removed.
    Done(Vec<String>),
    /// The reservation is out of this releaser's reach, for this reason if it has tried.
    OutOfReach(Option<Error>),
}
