//! Finds the outdated views and sinks of pipelines in their checkpoints, so that the warning outlasts restarts and shows on every node.

use crate::cluster::record::Name;
use crate::cluster::state::find_pipeline;
use crate::model::outputs::OutdatedOutput;
use crate::node::Server;
use futures_util::future::join_all;
use highwater_checkpoint::store::Store;
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use highwater_runtime::backfill::inexact_outputs;
use highwater_runtime::{StartFrom, checkpoint_to_restore};
use std::sync::Arc;
use std::time::Duration;

/// Time for which the list of pipelines waits for their stores.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

impl Server {
    /// The outdated outputs of pipeline `name`. Its store is read unless the cached ones are final.
    pub(crate) fn refresh_outdated(&self, name: &Name) -> Result<Vec<OutdatedOutput>> {
        let state = self.state();
        let Some(attempt) = find_pipeline(&state, name)?.last() else { return Ok(Vec::new()) };
        if let Some(cached) = lock(&self.outdated).get(name).filter(|cached| cached.attempt == Some(attempt.number)) {
            return Ok(cached.outdated.clone());
        }
        let (_, definition) = self.version_of(name, Some(attempt.version))?;
        let store = Store::existing(&definition.store, definition.running_name(name).as_str())?;
        let manifest = checkpoint_to_restore(&store, &StartFrom::Latest)?;
        let inexact = manifest.as_ref().map(inexact_outputs).unwrap_or_default();
        let is_final = attempt.end.is_some() || manifest.map(|manifest| manifest.epoch) > attempt.checkpoint;
        let mut cache = lock(&self.outdated);
        let cached = cache.entry(name.clone()).or_default();
        cached.outdated = inexact.iter().map(OutdatedOutput::from).collect();
        cached.attempt = is_final.then_some(attempt.number);
        Ok(cached.outdated.clone())
    }

    /// Refreshes the outdated outputs of all pipelines. Those of a store that fails or is slow stay as they were.
    pub(crate) async fn refresh_all_outdated(self: &Arc<Self>) {
        let state = self.state();
        lock(&self.outdated).retain(|name, _| state.pipelines.get(name).is_some_and(|pipeline| pipeline.is_listed()));
        let mut reads = Vec::new();
        for (name, pipeline) in state.listed() {
            let mut cache = lock(&self.outdated);
            let cached = cache.entry(name.clone()).or_default();
            if cached.is_loading || cached.attempt == pipeline.last().map(|attempt| attempt.number) {
                continue;
            }
            cached.is_loading = true;
            let server = Arc::clone(self);
            let name = name.clone();
            reads.push(tokio::task::spawn_blocking(move || {
                // the pipeline's details report the errors of its store
                let _ = server.refresh_outdated(&name);
                lock(&server.outdated).entry(name).and_modify(|cached| cached.is_loading = false);
            }));
        }
        let _ = tokio::time::timeout(LIST_TIMEOUT, join_all(reads)).await;
    }
}
