//! Watches attempts restore their state, for `/readyz` and for the leader's moves.
//!
//! A server that starts waits once for each pipeline of the cluster, because its predecessor's pipelines are restoring on other nodes.
//! Then it stays ready, whatever happens to pipelines later.

use crate::cluster::record::Name;
use crate::cluster::state::Pipeline;
use crate::cluster::transitions::Phase;
use crate::node::Server;
use futures_util::future::join_all;
use highwater_core::error::poison::lock;
use highwater_runtime::metrics::facts::Facts;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Server {
    /// The pipelines that keep this server from being ready.
    pub(crate) fn awaited_pipelines(&self) -> Vec<Name> {
        let (state, now) = (self.state(), self.clock.monotonic());
        lock(&self.readiness).update(&state, &self.contacts().transitions, now).to_vec()
    }
}

/// Records the phases of the attempts that this server waits for, may move, or has to give a standby. Never returns.
pub async fn watch(server: Arc<Server>) {
    let server = &server;
    loop {
        let state = server.state();
        let awaited = server.awaited_pipelines();
        let places = state.nodes.len() > 1 && server.contacts().is_leader(&state);
        let mut polls = Vec::new();
        for (name, pipeline) in &state.pipelines {
            let has_standby = pipeline.spec.as_ref().is_some_and(|recorded| recorded.spec.standby);
            let is_watched = places && (has_standby || server.rebalance_after.is_some());
            if awaited.contains(name) || is_watched && !server.contacts().transitions.is_steady(name) {
                polls.push(poll(server, name, pipeline));
            }
        }
        join_all(polls).await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn poll(server: &Server, name: &Name, pipeline: &Pipeline) {
    let Some(open) = pipeline.open() else { return };
    if let Ok(facts) = server.facts(name, open).await {
        server.contacts().transitions.record_phase(name, open, phase_of(pipeline, &facts), server.clock.monotonic());
    }
}

pub(super) fn phase_of(pipeline: &Pipeline, facts: &Facts) -> Phase {
    if facts.is_restoring() {
        Phase::Restoring
    } else if facts.is_backfilling || facts.committed.is_none() || pipeline.pending_upgrade(facts.committed).is_some() {
        Phase::Restored
    } else {
        Phase::Steady
    }
}
