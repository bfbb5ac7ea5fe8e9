//! Deletes the stored contents that no version needs, and this node's unused copies of projects.

use super::{Project, UPLOADS};
use crate::cluster::log::ClusterLog;
use crate::definition::files::{self, CONTENTS};
use crate::node::Server;
use highwater_checkpoint::store::Store;
use highwater_core::error::Result;
use highwater_core::time::Micros;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(3600);

/// The time for which a copy is kept after its last use. It is longer than a check or a diff may take.
const COPY_GRACE: Micros = 3600 * 1_000_000;

/// The time for which contents are kept after their upload or announcement.
const UPLOAD_GRACE: Micros = 24 * COPY_GRACE;

/// The number of objects that are deleted before the log and the announcements are read again.
const DELETIONS_PER_ROUND: usize = 64;

/// Sweeps now and then. Never returns.
pub(crate) async fn run(server: Arc<Server>) {
    loop {
        let server = Arc::clone(&server);
        let sweep = move || {
            let now = server.clock.wall();
            if let Err(error) = server.remove_unused_copies(now - COPY_GRACE) {
                tracing::warn!("unused copies of Python projects cannot be removed: {error}");
            }
            if let Err(error) = server.delete_unused_contents(now - UPLOAD_GRACE) {
                tracing::warn!("the unused files of versions cannot be deleted: {error}");
            }
        };
        let _ = tokio::task::spawn_blocking(sweep).await;
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Server {
    fn delete_unused_contents(&self, cutoff: Micros) -> Result<()> {
        let store = self.cluster_store()?;
        let mut old = [store.list(UPLOADS)?, store.list(CONTENTS)?].concat();
        old.retain(|entry| entry.modified < cutoff);
        let mut visited = BTreeSet::new();
        while !old.is_empty() {
            let needed = self.needed_paths(&store, cutoff, &mut visited)?;
            old.retain(|entry| !needed.contains(&entry.path));
            let round = old.split_off(old.len().saturating_sub(DELETIONS_PER_ROUND));
            round.iter().try_for_each(|entry| store.delete(&entry.path))?;
        }
        Ok(())
    }

    /// The objects of the remembered versions and of the projects announced since `cutoff`, without those of `visited` projects.
    fn needed_paths(&self, store: &Store, cutoff: Micros, visited: &mut BTreeSet<String>) -> Result<BTreeSet<String>> {
        let mut projects = Vec::new();
        for upload in store.list(UPLOADS)?.iter().filter(|upload| upload.modified >= cutoff) {
            projects.extend(upload.path.split(['/', '-']).nth(1).map(str::to_owned));
        }
        self.with_log(ClusterLog::refresh)?;
        let mut needed = BTreeSet::new();
        for pipeline in self.state().pipelines.values() {
            for version in pipeline.versions.values() {
                needed.extend(version.definition.files.values().map(|checksum| files::path(checksum)));
                projects.extend(version.definition.project.clone().filter(|_| pipeline.is_listed()));
            }
        }
        for name in projects {
            needed.insert(files::path(&name));
            if !visited.contains(&name)
                && let Some(project) = Project::read(store, &name)?
            {
                needed.extend(project.chunks().map(|chunk| files::path(chunk)));
                visited.insert(name);
            }
        }
        Ok(needed)
    }
}
