//! Requests to a running generation, via its checkpoint store: they need no open port.
//!
//! A request is an object that the generation polls for. The response is the `Stop` record in the log.

use crate::store::Store;
use bytes::Bytes;
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};

/// A request to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopRequest {
    /// Close all windows first, as if the input had ended.
    pub drain: bool,
}

fn path(generation: u64) -> String {
    format!("control/stop-g{generation}.json")
}

impl StopRequest {
    /// Asks `generation` to stop. The first request wins.
    pub fn send(self, store: &Store, generation: u64) -> Result<()> {
        let request = serde_json::to_vec(&self).map_err(|error| Error::internal(error.to_string()))?;
        store.create(&path(generation), Bytes::from(request)).map(drop)
    }

    /// Reads the request to stop `generation`, if there is one.
    pub fn find(store: &Store, generation: u64) -> Result<Option<StopRequest>> {
        // an object that cannot be parsed is still a stop request
        let read = |bytes: Bytes| serde_json::from_slice(&bytes).unwrap_or(StopRequest { drain: false });
        Ok(store.get(&path(generation))?.map(read))
    }
}
