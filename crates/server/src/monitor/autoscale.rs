//! Feeds the scalers with the statistics that the leader collects, and appends their decisions to the log.

use crate::cluster::contacts::Health;
use crate::cluster::record::Name;
use crate::cluster::state::{Node, Pipeline};
use crate::cluster::transitions::Phase;
use crate::diagnosis::why::why;
use crate::monitor::readiness::phase_of;
use crate::node::{Notification, Server};
use crate::scaling::{Held, Observation, Rescale, copies, free_slots};
use highwater_core::error::poison::lock;
use highwater_runtime::metrics::facts::Facts;

impl Server {
    /// Rescales pipeline `name` if its load calls for that. `facts` are those of `attempt`. It may wait for the store.
    pub(crate) fn scale(&self, name: &Name, attempt: u64, facts: &Facts) {
        let Some((rescale, free)) = self.decide_rescale(name, attempt, facts) else { return };
        let ready = self.nodes_with_slots();
        // Another pipeline may have taken the slots. Then the next period decides again.
        match self
            .append_leading(|state| rescale.event(state, name).filter(|_| free_slots(state, name, &ready) >= free))
        {
            Ok(Some(record)) => {
                tracing::info!(pipeline = %name, record, workers = rescale.workers, reason = %rescale.reason, "scaling");
                self.notify(Notification::Changed);
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(pipeline = %name, %error, "cannot record a scaling decision"),
        }
    }

    /// The step that is due, and the free slots that it has assumed.
    fn decide_rescale(&self, name: &Name, attempt: u64, facts: &Facts) -> Option<(Rescale, u32)> {
        let state = self.state();
        let pipeline = state.pipelines.get(name)?;
        let recorded = pipeline.spec.as_ref()?;
        pipeline.open().filter(|open| open.number == attempt && open.spec == recorded.record)?;
        let ready = self.nodes_with_slots();
        // A pipeline cannot return to an older program, so it is not placed again during an upgrade.
        let is_upgrading = ready.windows(2).any(|pair| pair[0].node.version != pair[1].node.version);
        if is_upgrading || phase_of(pipeline, facts) != Phase::Steady {
            return None;
        }
        let causes = why(&self.summary(&state, name, pipeline), Ok(facts), Vec::new);
        let free = free_slots(&state, name, &ready);
        let mut scalers = lock(&self.scalers);
        let scaler = scalers.entry(name.clone()).or_default();
        let was_held = scaler.held.is_some();
        let observation = Observation { recorded, attempt, facts, causes: &causes, free_slots: free };
        let rescale = scaler.observe(observation, self.clock.monotonic());
        if let Some(held) = scaler.held.as_ref().filter(|_| !was_held) {
            tracing::warn!(pipeline = %name, reason = %held.reason, "overloaded, but not scaling up");
        }
        Some((rescale?, free))
    }

    fn nodes_with_slots(&self) -> Vec<Node> {
        let state = self.state();
        let now = self.clock.monotonic();
        let is_ready = |node: &&Node| node.drained.is_none() && self.contacts().health(node, now) == Health::Healthy;
        state.nodes.values().filter(is_ready).cloned().collect()
    }

    /// Drops the scalers of pipelines that this server no longer scales.
    pub(crate) fn expire_scalers(&self) {
        let state = self.state();
        let is_leader = self.contacts().is_leader(&state);
        lock(&self.scalers).retain(|name, _| is_leader && state.pipelines.get(name).is_some_and(is_scaled));
    }

    /// The reason why pipeline `name` does not grow although it is overloaded. Only the leader knows it.
    pub(crate) fn scaling_held(&self, name: &Name) -> Option<Held> {
        lock(&self.scalers).get(name)?.held.clone()
    }

    /// The slots that `pipeline` has or waits for.
    pub(crate) fn wanted_slots(&self, name: &Name, pipeline: &Pipeline) -> u32 {
        let Some(recorded) = pipeline.spec.as_ref().filter(|_| pipeline.is_due()) else { return 0 };
        self.scaling_held(name)
            .and_then(|held| held.wanted_slots)
            .unwrap_or(recorded.spec.slots() * copies(&recorded.spec))
    }
}

/// True if `pipeline` should run, and has bounds.
pub(crate) fn is_scaled(pipeline: &Pipeline) -> bool {
    pipeline.is_due() && pipeline.spec.as_ref().is_some_and(|recorded| recorded.spec.autoscale.is_some())
}
