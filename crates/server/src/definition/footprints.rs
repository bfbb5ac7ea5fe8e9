//! Keeps the [`Footprint`] of each version beside the cluster's log.
//!
//! A footprint follows from its version, so one that is missing or damaged is found again by planning.

use crate::cluster::record::Name;
use crate::model::footprint::Footprint;
use crate::node::Server;
use highwater_core::error::{Error, Result};

impl Server {
    /// Stores the `footprint` of a `version` of pipeline `name`.
    pub(crate) fn keep_footprint(&self, name: &Name, version: u64, footprint: &Footprint) -> Result<()> {
        let text = serde_json::to_vec(footprint).map_err(|error| Error::internal(error.to_string()))?;
        // Another node may have stored other bytes for the same version.
        self.cluster_store()?.create(&path(name, version), text.into()).map(drop)
    }

    /// The stored footprints of these `versions` of pipelines, in their order.
    pub(crate) fn kept_footprints(&self, versions: &[(Name, u64)]) -> Result<Vec<Option<Footprint>>> {
        let store = self.cluster_store()?;
        store.concurrently(versions, |(name, version)| {
            Ok(store.get(&path(name, *version))?.and_then(|text| serde_json::from_slice(&text).ok()))
        })
    }

    /// Plans a `version` of pipeline `name` that has no stored footprint, and stores it.
    pub(crate) fn find_footprint(&self, name: &Name, version: u64) -> Result<Footprint> {
        let (definition, draft) = self.submitted(name, Some(version))?;
        let footprint = self.inspect_stored(name, &definition, draft)?.0.footprint;
        self.keep_footprint(name, version, &footprint)?;
        Ok(footprint)
    }
}

fn path(name: &Name, version: u64) -> String {
    format!("footprints/{name}/{version}")
}
