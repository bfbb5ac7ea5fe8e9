//! Carries a handover between the log and the processes on this node: admissions and promotions one way, progress the other.
//!
//! Each process has a task of its own, which wakes with every new record. So no hanging process and no poll interval delays a takeover.

use crate::admin_socket;
use crate::cluster::handover::watchdog::{Primary, Watchdog};
use crate::cluster::handover::{FollowerEnd, NO_MEMORY, Update};
use crate::cluster::record::{FollowerPhase, Name};
use crate::cluster::state::{Attempt, Follower, Pipeline, State};
use crate::diagnosis::why::{Reason, why};
use crate::http::{Json, JsonRequest, blocking};
use crate::node::{Notification, Server};
use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use highwater_checkpoint::log::Order;
use highwater_core::error::Result;
use highwater_core::tasks::local_runtime;
use highwater_runtime::handover::Progress;
use highwater_runtime::process::control::RunControl;
use highwater_start::inheritance::Successor;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;

const ROUTE: &str = "/handover";

/// Intervals at which a successor and a standby are asked for their progress. The first is also the pause before an order is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const STANDBY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An order to process 0. Successive followers of an attempt have the same admin socket, so orders and reports name the follower.
#[derive(Serialize, Deserialize)]
enum Command {
    Admit(Option<u64>),
    Promote(u64),
    Announce(Successor),
}

#[derive(Serialize, Deserialize)]
struct Report {
    follower: Option<u64>,
    progress: Option<Progress>,
}

/// The routes of the admin socket of a run. If that is a `follower`, it takes over with `order`.
pub fn routes(control: Arc<RunControl>, follower: Option<u64>, order: Order) -> Router {
    let reported = Arc::clone(&control);
    let report = move || std::future::ready(Json(Report { follower, progress: reported.handover().progress() }));
    let obey = move |request: JsonRequest<Command>| async move {
        match request.body {
            Command::Admit(number) => control.handover().admit(number),
            Command::Announce(successor) => control.handover().announce(successor),
            Command::Promote(number) if Some(number) == follower => control.handover().promote(order),
            Command::Promote(_) => return StatusCode::CONFLICT,
        }
        StatusCode::OK
    };
    Router::new().route(ROUTE, get(report).post(obey))
}

/// Tells the process at `socket` of its `successor`. If it does not answer, its stop waits for all sinks.
pub(super) fn announce(socket: &Path, successor: Successor) -> Result<()> {
    local_runtime()?.block_on(admin_socket::write(socket, ROUTE, &Command::Announce(successor)));
    Ok(())
}

/// Starts a task for each follower and each primary whose process 0 is on this node. Never returns.
pub(crate) async fn watch(server: Arc<Server>) {
    let mut records = server.last_record.subscribe();
    let mut tasks: BTreeMap<u64, JoinHandle<()>> = BTreeMap::new();
    loop {
        let state = server.state();
        let node = server.me().node.name;
        let is_here = |attempt: &Attempt| attempt.index_of(&node) == Some(0);
        tasks.retain(|_, task| !task.is_finished());
        for (name, pipeline) in &state.pipelines {
            let Some(Follower { attempt: next, .. }) = state.follower(pipeline) else { continue };
            if is_here(next) {
                let task = || tokio::spawn(watch_follower(Arc::clone(&server), name.clone(), next.number, next.record));
                tasks.entry(next.record).or_insert_with(task);
            }
            if let Some(open) = pipeline.open().filter(|open| is_here(open)) {
                let task = || tokio::spawn(admit_followers(Arc::clone(&server), name.clone(), open.number));
                tasks.entry(open.record).or_insert_with(task);
            }
        }
        let _ = records.changed().await;
    }
}

/// Tells the process of `attempt` which follower to feed, until the attempt has ended.
async fn admit_followers(server: Arc<Server>, name: Name, attempt: u64) {
    let mut records = server.last_record.subscribe();
    let socket = server.admin_socket(&name, attempt);
    // An order without a response may have arrived, so the process's follower is unknown then.
    let mut confirmed = None;
    loop {
        let state = server.state();
        if !state.is_open(&name, attempt) {
            return;
        }
        let wanted = state.follower(&state.pipelines[&name]).map(Follower::number);
        if confirmed != Some(wanted) {
            confirmed = admin_socket::write(&socket, ROUTE, &Command::Admit(wanted)).await.then_some(wanted);
        }
        let _ = timeout(if confirmed.is_some() { Duration::MAX } else { POLL_INTERVAL }, records.changed()).await;
    }
}

/// Records the progress of follower `number`, and promotes it once `attempt` has adopted it.
async fn watch_follower(server: Arc<Server>, name: Name, attempt: u64, number: u64) {
    let mut records = server.last_record.subscribe();
    let socket = server.admin_socket(&name, attempt);
    let mut watchdog = Watchdog::default();
    loop {
        let state = server.state();
        let pipeline = &state.pipelines[&name];
        let mut pause = POLL_INTERVAL;
        if let Some(follower) = state.follower(pipeline).filter(|follower| follower.number() == number) {
            let report = admin_socket::read(&socket, ROUTE).await;
            let report = report.and_then(|bytes| serde_json::from_slice::<Report>(&bytes).ok());
            let progress = report.filter(|report| report.follower == Some(number)).and_then(|report| report.progress);
            let primary = match follower.phase {
                FollowerPhase::Starting => server.diagnose_primary(&state, &name, pipeline).await,
                _ => Primary::Working,
            };
            if let Some(update) = watchdog.observe(follower, progress, primary, server.clock.monotonic()) {
                try_update(&server, &name, update).await;
            }
            if follower.is_standby {
                pause = STANDBY_POLL_INTERVAL;
            }
        } else if pipeline.open().is_none_or(|open| open.follower != Some(number))
            || admin_socket::write(&socket, ROUTE, &Command::Promote(number)).await
        {
            return;
        }
        let _ = timeout(pause, records.changed()).await;
    }
}

/// Gives up the newest follower on this node, because memory is short.
pub(super) async fn evict_follower(server: &Arc<Server>) {
    let state = server.state();
    let node = server.me().node.name;
    let own = |pipeline| state.follower(pipeline).filter(|follower| follower.attempt.index_of(&node).is_some());
    let newest = state.pipelines.iter().filter_map(|(name, pipeline)| Some((own(pipeline)?.number(), name))).max();
    if let Some((number, name)) = newest {
        try_update(server, name, Update::End(number, Box::new(FollowerEnd::Obstacle(NO_MEMORY.to_owned())))).await;
    }
}

/// Appends `update`. After a failure the caller's next look at the follower leads to the same update.
async fn try_update(server: &Arc<Server>, name: &Name, update: Update) {
    let (server, name) = (Arc::clone(server), name.clone());
    let _ = blocking(move || server.update_handover(&name, &update)).await;
}

impl Server {
    /// Appends an `update` about a follower on this node, unless it is obsolete.
    pub(super) fn update_handover(&self, name: &Name, update: &Update) -> Result<()> {
        if self.append(|state| update.event(state, name))?.is_some() {
            log_update(name, update);
        }
        self.notify(Notification::Changed);
        Ok(())
    }

    async fn diagnose_primary(&self, state: &State, name: &Name, pipeline: &Pipeline) -> Primary {
        let (Some(open), Some(recorded)) = (pipeline.open(), &pipeline.spec) else { return Primary::Stalled };
        let facts = self.facts(name, open).await;
        let summary = self.summary(state, name, pipeline);
        let causes = why(&summary, facts.as_ref().map_err(|none| *none), Vec::new);
        let has = |reasons: &[Reason]| causes.iter().any(|cause| reasons.contains(&cause.cause));
        let was_resumed = !pipeline.is_current(open) && open.record > recorded.record;
        if has(&[Reason::SilentProcess, Reason::CannotWrite, Reason::CannotPublish, Reason::CheckpointOverdue]) {
            Primary::Stalled
        } else if was_resumed && facts.is_ok_and(|facts| facts.is_restoring()) {
            Primary::Resuming
        } else if !was_resumed && has(&[Reason::NoAnswer, Reason::Opening, Reason::Backfill]) {
            Primary::Stalled
        } else {
            Primary::Working
        }
    }
}

pub(super) fn log_update(name: &Name, update: &Update) {
    let pipeline = name.as_str();
    match update {
        Update::Follow(placement) => {
            tracing::info!(pipeline, node = placement.node.as_str(), "gets a follower: {}", placement.deployment);
        }
        Update::Reached(follower, phase) => tracing::info!(pipeline, follower, "its follower is {}", phase.text()),
        Update::End(follower, end) => {
            let reason = match end.as_ref() {
                FollowerEnd::Obstacle(reason) | FollowerEnd::Interrupted(reason) => reason,
                FollowerEnd::Failed(error) | FollowerEnd::Fatal(error) => &error.detail,
            };
            tracing::warn!(pipeline, follower, "its follower has ended: {reason}");
        }
        Update::Restart(attempt, reason) => tracing::warn!(pipeline, attempt, "restarts without a handover: {reason}"),
    }
}
