//! Requests to a running generation, via its checkpoint store: they need no open port.
//!
//! A request is an object that the generation polls for. The response is the `Stop` record in the log, or else a [`LeftBacklog`].

use crate::seal::{seal, unseal};
use crate::store::{Store, nonce};
use bytes::Bytes;
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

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

/// Repairs for the next start of a pipeline that no server runs, each as the value of its flag. The run deletes the request once a
/// checkpoint has their effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedRepairs {
    /// The records to skip.
    pub skip_record: Vec<String>,
    /// The tables whose watermarks are lowered.
    pub reset_watermark: Vec<String>,
    /// The sinks to refill.
    pub refill: Vec<String>,
    /// True if a refill may leave out input that is gone.
    pub accept_gap: bool,
}

/// The [`StopRequest`] of a repair. It takes the place of a plain one, so that a run has only one object to poll for.
const RESTART: &[u8] = br#"{"drain":false,"restart":true}"#;

const REPAIRS_PREFIX: &str = "control/repair-";

impl RequestedRepairs {
    /// Stores the request, and returns its path.
    pub fn send(&self, store: &Store) -> Result<String> {
        let path = format!("{REPAIRS_PREFIX}{}.json", nonce()?);
        store.create(&path, seal(self)?)?;
        Ok(path)
    }

    /// The open requests, each with its path, oldest first.
    pub fn list(store: &Store) -> Result<Vec<(String, Self)>> {
        let mut entries = store.list("control")?;
        entries.retain(|entry| entry.path.starts_with(REPAIRS_PREFIX));
        entries.sort_by_key(|entry| entry.modified);
        let mut requests = Vec::new();
        for entry in entries {
            let Some(bytes) = store.get(&entry.path)? else { continue };
            let request = unseal(&bytes).map_err(|error| store.about(&entry.path, error))?;
            requests.push((entry.path, request));
        }
        Ok(requests)
    }

    /// Asks `generation` to stop, and its supervisor to start the next one.
    pub fn ask_for_restart(store: &Store, generation: u64) -> Result<()> {
        store.create(&path(generation), Bytes::from_static(RESTART)).map(drop)
    }

    /// True if the request to stop `generation` is one for a restart.
    pub fn is_restart(store: &Store, generation: u64) -> bool {
        store.get(&path(generation)).is_ok_and(|bytes| bytes.is_some_and(|bytes| bytes == RESTART))
    }
}

/// Says that a generation has stopped with everything published, except the backlog of some sinks. It stands in for the `Stop` record, after
/// which earlier releases would drop that backlog. Without either, the next run resumes as after a crash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftBacklog {
    /// The steps of these sinks.
    pub sinks: BTreeSet<String>,
}

impl LeftBacklog {
    fn path(generation: u64) -> String {
        format!("control/left-g{generation}.json")
    }

    /// Records it as the end of `generation`.
    pub fn record(&self, store: &Store, generation: u64) -> Result<()> {
        store.create(&Self::path(generation), seal(self)?).map(drop)
    }

    /// Reads the end of `generation`, if it has left a backlog.
    pub fn find(store: &Store, generation: u64) -> Result<Option<Self>> {
        Ok(store.get(&Self::path(generation))?.and_then(|bytes| unseal(&bytes).ok()))
    }
}
