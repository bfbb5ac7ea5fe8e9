//! Collects the points of the history.

use super::{History, INTERVAL};
use crate::cluster::record::Name;
use crate::node::Server;
use futures_util::future::join_all;
use highwater_core::error::poison::lock;
use std::sync::Arc;
use tokio::time::MissedTickBehavior;

/// Adds a point for each pipeline that runs, while this server leads. Never returns.
pub(crate) async fn record(server: Arc<Server>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let state = server.state();
        if server.contacts().is_leader(&state) {
            let server = &server;
            let running = state.listed().filter_map(|(name, pipeline)| Some((name, pipeline.open()?)));
            // all at once, so that a process that hangs delays no other pipeline's point
            let points = running.map(|(name, attempt)| async move {
                if let Ok(facts) = server.facts(name, attempt).await {
                    lock(&server.histories).add(name, attempt.number, attempt.at, &facts);
                }
            });
            join_all(points).await;
        }
        let created = |name: &Name| {
            let (_, pipeline) = state.listed().find(|(listed, _)| *listed == name)?;
            pipeline.versions.values().next().map(|version| version.at)
        };
        lock(&server.histories).expire(server.clock.wall(), created);
    }
}

impl Server {
    /// The points that this server has of pipeline `name`.
    pub(crate) fn own_history(&self, name: &Name) -> History {
        lock(&self.histories).of(name)
    }
}
