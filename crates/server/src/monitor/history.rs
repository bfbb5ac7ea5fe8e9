//! Collects the points of the history. Scaling by load uses the same statistics.

use crate::cluster::record::Name;
use crate::model::history::{History, INTERVAL};
use crate::monitor::autoscale::is_scaled;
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
            let running = state.listed().filter_map(|(name, pipeline)| Some((name, pipeline, pipeline.open()?)));
            // all at once, so that a process that hangs delays no other pipeline's point
            let points = running.map(|(name, pipeline, attempt)| async move {
                if let Ok(facts) = server.facts(name, attempt).await {
                    lock(&server.histories).add(name, attempt.number, attempt.at, &facts);
                    if is_scaled(pipeline) {
                        let (server, name, number) = (Arc::clone(server), name.clone(), attempt.number);
                        let _ = tokio::task::spawn_blocking(move || server.scale(&name, number, &facts)).await;
                    }
                }
            });
            join_all(points).await;
        }
        let created = |name: &Name| {
            let (_, pipeline) = state.listed().find(|(listed, _)| *listed == name)?;
            pipeline.versions.values().next().map(|version| version.at)
        };
        lock(&server.histories).expire(server.clock.wall(), created);
        server.expire_scalers();
    }
}

impl Server {
    /// The leader's history of pipeline `name`, or this server's if the leader does not respond.
    pub(crate) async fn history(&self, name: &Name) -> History {
        self.ask_leader(format!("/node/v1/history/{name}")).await.unwrap_or_else(|| self.own_history(name))
    }

    /// The points that this server has of pipeline `name`.
    pub(crate) fn own_history(&self, name: &Name) -> History {
        let scaling_held = self.scaling_held(name).map(|held| held.reason);
        History { scaling_held, ..lock(&self.histories).of(name) }
    }
}
