//! Measures the log that replication slots hold while their pipelines do not run. No process reports it then, and it grows until the
//! database's disk is full.
//!
//! The leader measures one pipeline at a time, in a child process with the definition's secrets and the server's access policy.

use crate::cluster::record::Name;
use crate::cluster::state::{Pipeline, State};
use crate::model::cause::{Cause, Detail};
use crate::model::retained_logs::{Measurement, RetainedLog};
use crate::model::view::Status;
use crate::node::Server;
use highwater_checkpoint::reservations::Reserved;
use highwater_checkpoint::store::Store;
use highwater_core::batch::format_bytes;
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which the leader looks for measurements that are due.
const TICK: Duration = Duration::from_secs(2);

/// The interval between the measurements for one pipeline.
const INTERVAL: Duration = Duration::from_secs(60);

/// Measures while this server leads. Never returns.
pub(crate) async fn measure(server: Arc<Server>) {
    loop {
        tokio::time::sleep(TICK).await;
        let state = server.state();
        let leads = server.contacts().is_leader(&state);
        lock(&server.retained_logs)
            .retain(|name, _| leads && state.pipelines.get(name).is_some_and(Pipeline::is_listed));
        for (name, pipeline) in state.listed().filter(|(_, pipeline)| leads && is_halted(Status::of(&state, pipeline)))
        {
            let Some(attempt) = pipeline.last().filter(|last| server.is_measurement_due(name, last.number)) else {
                continue;
            };
            let (number, version, has_ended) = (attempt.number, attempt.version, attempt.end.is_some());
            let (server, name) = (Arc::clone(&server), name.clone());
            let _ = tokio::task::spawn_blocking(move || server.measure_logs(&name, number, version, has_ended)).await;
        }
    }
}

/// True if a pipeline with this `status` does not read its slots.
fn is_halted(status: Status) -> bool {
    matches!(status, Status::Failed | Status::Stopped | Status::Finished | Status::Restarting)
}

impl Server {
    fn is_measurement_due(&self, name: &Name, attempt: u64) -> bool {
        let now = self.clock.monotonic();
        lock(&self.retained_logs)
            .get(name)
            .is_none_or(|last| last.due.map_or(last.attempt != attempt, |due| due <= now))
    }

    fn measure_logs(&self, name: &Name, attempt: u64, version: u64, has_ended: bool) {
        let has_reservations = self.has_reservations(name, version);
        let is_final = has_ended && matches!(has_reservations, Ok(false));
        let logs = has_reservations
            .and_then(|has_any| if has_any { self.ask_for_retained_logs(name, version) } else { Ok(Vec::new()) });
        let logs = logs.unwrap_or_else(|error| {
            tracing::warn!(
                pipeline = name.as_str(),
                "the log that its replication slots hold cannot be measured: {error}"
            );
            Vec::new()
        });
        let largest = logs.into_iter().max_by_key(|log| log.bytes);
        let due = (!is_final).then(|| self.clock.monotonic() + INTERVAL);
        lock(&self.retained_logs).insert(name.clone(), Measurement { attempt, largest, due });
    }

    fn has_reservations(&self, name: &Name, version: u64) -> Result<bool> {
        let (_, definition) = self.version_of(name, Some(version))?;
        let store = Store::existing(&definition.store, definition.running_name(name).as_str())?;
        Ok(!Reserved::read_all(&store)?.is_empty())
    }

    /// This server's measurement for pipeline `name`, unless that runs.
    pub(crate) fn own_retained_log(&self, state: &State, name: &Name) -> Option<RetainedLog> {
        state.pipelines.get(name).filter(|pipeline| pipeline.is_listed() && is_halted(Status::of(state, pipeline)))?;
        lock(&self.retained_logs).get(name)?.largest.clone()
    }

    /// The cause that says how much log is kept for pipeline `name`. It has the kind of the cause for the pipeline's `status`.
    pub(super) async fn retained_log_cause(&self, name: &Name, status: &Cause) -> Option<Cause> {
        let of_leader: Option<Option<RetainedLog>> = self.ask_leader(format!("/node/v1/retained-log/{name}")).await;
        let RetainedLog { slot, bytes } = of_leader.unwrap_or_else(|| self.own_retained_log(&self.state(), name))?;
        let text = format!(
            "its {slot} holds {} of the database's log, which grows until the pipeline runs",
            format_bytes(bytes)
        );
        let help = format!(
            "if the pipeline is not needed any more, `highwater rm {name} --drop-state` drops its slots and its state"
        );
        Some(Cause { text, ..status.clone() }.detail(Detail::RetainedLog).help(help))
    }
}
