//! Detects a RESTORE that has undone commits of the sink. It leaves `txn` actions as they are, so the markers alone do not show it.

use super::log::{Action, Log};
use crate::lake::Signature;
use delta_kernel::Version;
use highwater_core::error::Result;
use std::collections::BTreeMap;

/// Maximum number of other writers' commits that a start reads.
const COMMITS_MAX: usize = 200;

/// See the module.
pub(super) struct RollbackDetector<'a> {
    pub log: &'a Log,
    /// The present values of the sink's markers.
    pub markers: &'a BTreeMap<String, Option<i64>>,
    pub signature: &'a Signature,
}

impl RollbackDetector<'_> {
    /// Describes commit `version`, which has these `actions`, if it is such a RESTORE.
    pub fn detect(&self, version: Version, actions: &[Action]) -> Option<String> {
        let info = &actions.iter().find(|action| action.commit_info["operation"] == "RESTORE")?.commit_info;
        // Engines write the version as a number or as text, and leave it out if the user gave a time.
        let target: Option<Version> = info["operationParameters"]["version"].to_string().trim_matches('"').parse().ok();
        let by_markers = target.filter(|_| !self.markers.is_empty()).and_then(|to| self.has_published_since(to).ok());
        let mut removed = actions.iter().filter_map(|action| action.remove.as_ref());
        let is_loss = by_markers.unwrap_or_else(|| removed.any(|file| self.signature.is_in(&file.path)));
        is_loss.then(|| format!("was rolled back by the RESTORE in version {version}"))
    }

    /// As [`RollbackDetector::detect`], for the commits since the sink's last one, up to version `latest`.
    pub fn detect_since_last_commit(&self, latest: Version) -> Result<Option<String>> {
        if self.markers.values().all(Option::is_none) {
            return Ok(None);
        }
        let is_own = |action: &Action| action.txn["appId"].as_str().is_some_and(|id| self.markers.contains_key(id));
        for version in (0..=latest).rev().take(COMMITS_MAX) {
            let Some(actions) = self.log.commit(version)?.filter(|actions| !actions.iter().any(is_own)) else { break };
            if let Some(event) = self.detect(version, &actions) {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    fn has_published_since(&self, version: Version) -> Result<bool> {
        let snapshot = self.log.snapshot(Some(version))?;
        for (name, now) in self.markers.iter().filter(|(name, _)| !name.ends_with(crate::lake::OWNER_SUFFIX)) {
            if self.log.kernel.call(|engine| snapshot.get_app_id_version(name, engine))? < *now {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
