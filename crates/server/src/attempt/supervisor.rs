//! The thread that carries out the actions of [`decide`](crate::cluster::decide): it appends to the log, and starts and stops processes.

mod followers;

use super::ending::EndedAttempt;
use super::errand::{Errand, Errands};
use super::handover::announce;
use super::launch::definition_of;
use super::process::{FROZEN_TIMEOUT, Process};
use crate::admin_socket;
use crate::child::ExitReport;
use crate::cluster::contacts::Health;
use crate::cluster::decide::{Action, Facts, LocalFollower, LocalState, Step, StopMode, decide};
use crate::cluster::log::ClusterLog;
use crate::cluster::placement::Placement;
use crate::cluster::record::{Definition, Ended, Event, Name, Outcome};
use crate::cluster::releases::too_old;
use crate::cluster::state::{Attempt, Pipeline, State};
use crate::node::{Notification, Server};
use crate::problem::Problem;
use crate::restarts::{End, Restarts};
use crate::shared_views::write_readers;
use highwater_checkpoint::control::StopRequest;
use highwater_checkpoint::log::{Log, Record};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Epoch;
use highwater_runtime::views::Readers;
use nix::sys::signal::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// Pause after a failed action, such as an append to a store that does not respond.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Pause before a drain request is repeated for a process that is still starting.
const DRAIN_PAUSE: Duration = Duration::from_millis(200);

/// Timeout for pipelines to stop when the server shuts down. After it they are killed, and resume from their last checkpoint.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Time before that in which a server hands its pipelines over to other nodes. Both fit into the chart's grace period of 120 s.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(45);

/// Runs the pipelines that the log assigns to `server`, until shutdown.
///
/// # Errors
/// [`ErrorKind::Fenced`] if another server has taken its place.
pub fn run(server: Arc<Server>, notifications: &Receiver<Notification>) -> Result<()> {
    let supervisor = Supervisor {
        server: Arc::clone(&server),
        local: BTreeMap::new(),
        running: BTreeMap::new(),
        followers: BTreeMap::new(),
        following: BTreeMap::new(),
        ended: BTreeMap::new(),
        last_checkpoints: Errands::default(),
        drain_requests: Errands::default(),
        announcements: Errands::default(),
        project_copies: Errands::default(),
        handing_over: None,
        stopping: None,
        unrecorded: BTreeSet::new(),
        is_log_readable: true,
        view_readers: None,
    };
    let result = supervisor.run(notifications);
    server.stop_embedded_broker();
    result
}

struct Supervisor {
    server: Arc<Server>,
    local: BTreeMap<Name, LocalState>,
    running: BTreeMap<Name, Running>,
    followers: BTreeMap<Name, LocalFollower>,
    /// The processes of those followers that have not ended.
    following: BTreeMap<Name, Running>,
    /// Ends of attempts that are not in the log yet.
    ended: BTreeMap<Name, Errand<Ended>>,
    /// Reads of the last checkpoint, before an attempt is placed.
    last_checkpoints: Errands<Option<Epoch>>,
    /// Requests to drain; false if the process had not started yet.
    drain_requests: Errands<bool>,
    /// Announcements of a successor, before a stop.
    announcements: Errands<()>,
    /// Fetches of Python projects, before an attempt is started.
    project_copies: Errands<PathBuf>,
    /// If the server is to end, the time at which it stops the pipelines that it has not handed over.
    handing_over: Option<Duration>,
    /// If the server is to end, the time at which the remaining processes are killed.
    stopping: Option<Duration>,
    /// The pipelines whose ends a stopping server has given up recording. The log still has their attempts as open.
    unrecorded: BTreeSet<Name>,
    /// False after the store has not responded.
    is_log_readable: bool,
    /// The readers of views that the processes have been told.
    view_readers: Option<BTreeMap<String, Readers>>,
}

/// The process of an attempt or follower.
struct Running {
    process: Process,
    attempt: u64,
    since: Duration,
    /// The folder of its exit report.
    notes: PathBuf,
}

/// The outcome of an action.
enum Done {
    /// The action is done, or is not needed any more.
    Yes,
    /// The action has to be repeated after a while.
    Later(Duration),
    /// The action has to be repeated when its errand has ended.
    Pending,
}

impl Supervisor {
    fn run(mut self, notifications: &Receiver<Notification>) -> Result<()> {
        loop {
            let due = self.work()?.into_iter().chain(self.handing_over).min();
            if self.handing_over.is_some_and(|until| self.local.is_empty() || until <= self.now()) {
                self.handing_over = None;
                self.stopping = Some(self.now() + STOP_TIMEOUT);
                continue;
            }
            let due = match self.stopping {
                Some(_) if self.local.is_empty() => {
                    self.leave();
                    return Ok(());
                }
                Some(until) if until <= self.now() => {
                    self.running.values().for_each(|running| running.process.signal(Signal::SIGKILL));
                    Some(self.now() + RETRY_PAUSE)
                }
                Some(until) => Some(due.map_or(until, |due| due.min(until))),
                None => due,
            };
            // nothing is due: the next event wakes this thread
            let pause = due.map_or(Duration::from_secs(3600), |due| due.saturating_sub(self.now()));
            match notifications.recv_timeout(pause) {
                Ok(Notification::Ended { pipeline, attempt, status }) => self.process_ended(&pipeline, attempt, status),
                Ok(Notification::Stop) if self.stopping.or(self.handing_over).is_none() => self.begin_shutdown(),
                Ok(Notification::Changed | Notification::Stop) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(Error::internal("nobody talks to the server any more"));
                }
            }
        }
    }

    fn now(&self) -> Duration {
        self.server.clock.monotonic()
    }

    /// Tells this node's processes which of their views other pipelines read.
    fn announce_readers(&mut self, readers: BTreeMap<String, Readers>) {
        if self.view_readers.as_ref() != Some(&readers) {
            match write_readers(&self.server.places.directory, &readers) {
                Ok(()) => self.view_readers = Some(readers),
                Err(error) => tracing::warn!("the pipelines cannot be told who reads their views: {error}"),
            }
        }
    }

    /// Carries out all actions that are due, and returns the time of the next one. A failed action blocks no other, and
    /// is retried after a pause.
    fn work(&mut self) -> Result<Option<Duration>> {
        let mut retry: Option<Duration> = None;
        let (mut steps_failed, mut failed) = (false, BTreeSet::new());
        loop {
            self.read_log();
            let (state, now) = (self.server.state(), self.now());
            self.announce_readers(state.view_readers());
            let mut decision = {
                let contacts = self.server.contacts();
                let shutting_down = self.stopping.is_some();
                let rebalance_after = self.server.rebalance_after;
                decide(
                    &Facts {
                        state: &state,
                        contacts: &contacts,
                        local: &self.local,
                        followers: &self.followers,
                        shutting_down,
                        rebalance_after,
                    },
                    now,
                )
            };
            decision.actions.retain(|(name, _)| !failed.contains(name) && !self.unrecorded.contains(name));
            if steps_failed {
                decision.steps.clear();
            }
            if decision.steps.is_empty() && decision.actions.is_empty() {
                self.last_checkpoints.retain(|name| failed.contains(name));
                self.drain_requests.retain(|name| failed.contains(name));
                self.announcements.retain(|name| failed.contains(name));
                self.project_copies.retain(|name| failed.contains(name));
                let read_due = self.server.contacts().read_due(&state, now).map(|due| due.max(now + DRAIN_PAUSE));
                return Ok(decision.due.into_iter().chain(read_due).chain(retry).min());
            }
            for step in decision.steps {
                if let Step::Yield(reason) = &step {
                    let help = "servers of one cluster need names of their own, see --name; two clusters need two stores, see --store";
                    return Err(Error::new(ErrorKind::Fenced, reason.clone()).help(help));
                }
                if let Step::Refuse(node) = &step {
                    self.leave();
                    return Err(too_old(node));
                }
                let taken = self.take(step);
                self.server.record_store_error(None, taken.as_ref().err());
                if let Err(error) = taken {
                    tracing::warn!("{error}");
                    steps_failed = true;
                    retry = Some(self.now() + RETRY_PAUSE);
                }
            }
            for (name, action) in decision.actions {
                let Some(pipeline) = state.pipelines.get(&name) else { continue };
                let done = self.apply_action(&name, pipeline, action);
                if !matches!(done, Ok(Done::Pending)) {
                    self.server.record_store_error(Some(&name), done.as_ref().err());
                }
                let pause = match done {
                    Ok(Done::Yes) => continue,
                    Ok(Done::Later(pause)) => pause,
                    Ok(Done::Pending) => RETRY_PAUSE,
                    Err(error) => {
                        tracing::warn!(pipeline = name.as_str(), "{error}");
                        RETRY_PAUSE
                    }
                };
                let until = self.now() + pause;
                retry = Some(retry.map_or(until, |retry| retry.min(until)));
                failed.insert(name);
            }
        }
    }

    /// Reads the log if that is due. A server whose store is unresponsive still supervises its processes.
    fn read_log(&mut self) {
        let (state, now) = (self.server.state(), self.now());
        if self.server.contacts().read_due(&state, now).is_none_or(|due| due > now) {
            return;
        }
        let read = self.server.with_log(ClusterLog::refresh);
        match &read {
            Err(error) if self.is_log_readable => tracing::warn!("the cluster's log cannot be read: {error}"),
            Ok(()) if !self.is_log_readable => tracing::info!("the cluster's log can be read again"),
            _ => {}
        }
        self.server.record_store_error(None, read.as_ref().err());
        self.is_log_readable = read.is_ok();
    }

    fn take(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Yield(_) | Step::Refuse(_) => Ok(()),
            Step::Drain(node) => {
                self.server.append(|state| {
                    // It may have joined again with a newer program.
                    let older = state.nodes.get(&node).filter(|known| known.node.is_too_old())?;
                    older.drained.is_none().then(|| Event::Drain { node: node.clone() })
                })?;
                tracing::warn!("{}; it is drained, and submissions are refused until it stops", too_old(&node));
                Ok(())
            }
            Step::Join => {
                tracing::info!("joins the cluster again");
                self.server.rejoin()
            }
            Step::Challenge { term } => {
                self.server.append(|state| state.can_challenge(term).then_some(Event::Challenge { term })).map(drop)
            }
            Step::Lead { term } => {
                let me = self.server.me();
                self.server.with_log(|log| log.lead(self.server.clock.wall(), &me.node, term))?;
                let state = self.server.state();
                if self.server.contacts().is_leader(&state) && state.nodes.len() > 1 {
                    tracing::info!(term = state.term(), "leads the cluster");
                }
                Ok(())
            }
            Step::Forget { node, joined } => {
                self.server.append_leading(|_| Some(Event::Leave { node: node.clone(), joined })).map(drop)
            }
        }
    }

    fn apply_action(&mut self, name: &Name, pipeline: &Pipeline, action: Action) -> Result<Done> {
        match action {
            Action::Place(placement) => self.place(name, pipeline, &placement),
            Action::RollBack => self.roll_back(name),
            Action::Move { attempt } => self.rebalance(name, attempt),
            Action::Abandon { attempt } => self.abandon(name, pipeline, attempt),
            Action::Start { attempt } => Ok(self.start(name, pipeline, attempt)),
            Action::Skip { attempt } if !self.has_first_process(pipeline) => {
                self.local.insert(name.clone(), LocalState::Left { attempt });
                Ok(Done::Yes)
            }
            Action::Skip { attempt } => {
                let ending = self.ending(name, pipeline, Duration::ZERO);
                self.set_ended(name, attempt, Errand::start(&self.server, move || ending.skipped()));
                Ok(Done::Yes)
            }
            Action::RecordEnd { attempt } => self.record_end(name, attempt),
            Action::Stop(mode) => self.request_stop(name, pipeline, mode),
            Action::Handover(update) => self.lead_handover(name, &update),
            Action::StartFollower => Ok(self.start_follower(name, pipeline)),
            Action::KillFollower => Ok(self.kill_follower(name)),
            Action::RecordFollowerEnd => self.record_follower_end(name),
            Action::Adopt { attempt } => Ok(self.adopt(name, pipeline, attempt)),
        }
    }

    /// Appends the next attempt: its node finds it in the log.
    fn place(&mut self, name: &Name, pipeline: &Pipeline, placement: &Placement) -> Result<Done> {
        let definition = definition_of(pipeline, placement.deployment.version)?;
        let read = {
            let (name, definition) = (name.clone(), definition.clone());
            move || last_checkpoint(&name, &definition)
        };
        // The output pauses until a follower is adopted, and an attempt that has just ended has reported its checkpoint.
        let reported = placement.follower.and_then(|_| pipeline.last()?.end.as_ref()?.2.checkpoint);
        let checkpoint = match reported {
            Some(_) => Some(reported),
            None => self.last_checkpoints.poll(&self.server, name, placement.attempt, read)?,
        };
        let Some(checkpoint) = checkpoint else { return Ok(Done::Pending) };
        let appended = self.server.append_leading(|state| placement.event(state, name, checkpoint))?;
        if appended.is_some() && placement.node != self.server.me().node.name {
            tracing::info!(
                pipeline = name.as_str(),
                attempt = placement.attempt,
                node = placement.node.as_str(),
                "is placed"
            );
        }
        Ok(Done::Yes)
    }

    fn roll_back(&self, name: &Name) -> Result<Done> {
        if self.server.append_leading(|state| state.rollback(name))?.is_some() {
            tracing::warn!(pipeline = name.as_str(), "the update has failed, and is rolled back");
        }
        Ok(Done::Yes)
    }

    fn rebalance(&self, name: &Name, attempt: u64) -> Result<Done> {
        if self.server.append_leading(|state| state.rebalance(name, attempt))?.is_some() {
            tracing::info!(pipeline = name.as_str(), attempt, "moves to rebalance the cluster");
        }
        Ok(Done::Yes)
    }

    /// True if process 0 of the pipeline's newest attempt is on this node.
    fn has_first_process(&self, pipeline: &Pipeline) -> bool {
        pipeline.last().is_some_and(|last| last.index_of(&self.server.me().node.name) == Some(0))
    }

    /// Appends that an attempt has ended with its server, or with the link to it.
    fn abandon(&self, name: &Name, pipeline: &Pipeline, attempt: u64) -> Result<Done> {
        let Some(open) = pipeline.open() else { return Ok(Done::Yes) };
        let state = self.server.state();
        let mut holders = state.holders(open).into_iter().flatten();
        let error = match holders.find(|node| self.server.contacts().health(node, self.now()) >= Health::Lost) {
            Some(node) => format!("node '{}' does not answer", node.node.name),
            None => "it died together with its server".to_owned(),
        };
        tracing::warn!(pipeline = name.as_str(), attempt, "{error}");
        let (restarts, error) = (pipeline.restarts(Some(open.spec)), Some(Problem::of(&Error::unavailable(error))));
        let end = Ended {
            how: Outcome::Abandoned,
            error,
            checkpoint: None,
            restart: true,
            pause_ms: 0,
            restarts,
            is_undone: false,
        };
        self.server.append_leading(|state| end_of(state, name, attempt, &end))?;
        Ok(Done::Yes)
    }

    /// Starts the process of an attempt. If that fails, the attempt has ended.
    fn start(&mut self, name: &Name, pipeline: &Pipeline, attempt: u64) -> Done {
        let Some(open) = pipeline.open() else { return Done::Yes };
        match self.launch(name, pipeline, open) {
            Ok(None) => return Done::Pending,
            Ok(Some(running)) => {
                self.set_running(name, running);
                tracing::info!(pipeline = name.as_str(), attempt, "starts");
            }
            Err(error) => self.fail_start(name, pipeline, attempt, &error, RETRY_PAUSE),
        }
        Done::Yes
    }

    /// Starts this node's process of an attempt or follower. None while its Python project is being fetched.
    fn launch(&mut self, name: &Name, pipeline: &Pipeline, attempt: &Attempt) -> Result<Option<Running>> {
        let mut folder = None;
        if let Some(project) = pipeline.definition(attempt.version).and_then(|known| known.project.clone()) {
            let server = Arc::clone(&self.server);
            folder =
                self.project_copies.poll(&self.server, name, attempt.record, move || server.copy_project(&project))?;
            if folder.is_none() {
                return Ok(None);
            }
        }
        let _span = tracing::debug_span!("start attempt", pipeline = name.as_str(), attempt = attempt.number).entered();
        let notes = self.server.notes(name, attempt);
        let launched = self.server.launch(name, pipeline, attempt, folder.as_deref());
        let process = launched.inspect_err(|_| drop(fs::remove_dir_all(&notes)))?;
        Ok(Some(Running { process, attempt: attempt.number, since: self.now(), notes }))
    }

    fn set_running(&mut self, name: &Name, running: Running) {
        self.local.insert(name.clone(), LocalState::Running { attempt: running.attempt, stop_mode: None });
        self.running.insert(name.clone(), running);
    }

    /// Ends an attempt that has no process. The next one follows after `pause`.
    fn fail_start(&mut self, name: &Name, pipeline: &Pipeline, attempt: u64, error: &Error, pause: Duration) {
        tracing::warn!(pipeline = name.as_str(), attempt, "{error}");
        let end = Ended {
            how: Outcome::Failed,
            error: Some(Problem::of(error)),
            checkpoint: pipeline.last().and_then(|last| last.checkpoint),
            restart: true,
            pause_ms: pause.as_millis() as u64,
            restarts: Restarts::default(),
            is_undone: false,
        };
        self.set_ended(name, attempt, Errand::done(end));
    }

    /// Requests a process to stop.
    fn request_stop(&mut self, name: &Name, pipeline: &Pipeline, mode: StopMode) -> Result<Done> {
        let Some(running) = self.running.get(name) else { return Ok(Done::Yes) };
        let Some(LocalState::Running { attempt, .. }) = self.local.get(name) else { return Ok(Done::Yes) };
        match mode {
            StopMode::Kill => running.process.signal(Signal::SIGKILL),
            StopMode::Stop => {
                // It may be long before a server that shuts down is started again.
                if let Some(successor) = pipeline.successor().filter(|_| self.stopping.is_none()) {
                    let socket = self.server.admin_socket(name, *attempt);
                    let announce = move || announce(&socket, successor);
                    if self.announcements.poll(&self.server, name, *attempt, announce)?.is_none() {
                        return Ok(Done::Pending);
                    }
                }
                running.process.signal(Signal::SIGTERM);
            }
            StopMode::Drain => {
                let definition = definition_of(pipeline, pipeline.last().map_or(0, |last| last.version))?;
                let request = {
                    let (name, definition, attempt) = (name.clone(), definition.clone(), *attempt);
                    move || request_drain(&name, &definition, attempt)
                };
                match self.drain_requests.poll(&self.server, name, *attempt, request)? {
                    None => return Ok(Done::Pending),
                    Some(false) => return Ok(Done::Later(DRAIN_PAUSE)),
                    Some(true) => {}
                }
            }
        }
        let attempt = *attempt;
        self.local.insert(name.clone(), LocalState::Running { attempt, stop_mode: Some(mode) });
        Ok(Done::Yes)
    }

    fn process_ended(&mut self, name: &Name, attempt: u64, status: ExitStatus) {
        let is_follower = self.following.get(name).is_some_and(|following| following.attempt == attempt);
        let processes = if is_follower { &mut self.following } else { &mut self.running };
        let Some(running) = processes.remove(name) else { return };
        let admin_socket = self.server.admin_socket(name, attempt);
        let sockets = (0..).map(|process| admin_socket::path_of(&admin_socket, process));
        sockets.map_while(|admin_socket| fs::remove_file(admin_socket).ok()).for_each(drop);
        let state = self.server.state();
        let pipeline = state.pipelines.get(name);
        let mut notes = ExitReport::take(&running.notes);
        let _ = fs::remove_dir_all(&running.notes);
        if running.process.was_frozen() {
            let error = format!("it did not answer for {} s, and was killed", FROZEN_TIMEOUT.as_secs());
            notes.error = Some(Problem::of(&Error::unavailable(error)));
        }
        if is_follower {
            return self.follower_ended(name, End::of(status), notes);
        }
        // an attempt that was abandoned has its end in the log
        let Some(pipeline) = pipeline.filter(|of| of.open().is_some_and(|open| open.number == attempt)) else {
            self.local.remove(name);
            return;
        };
        // any node reports a failure, since process 0 may wait for its peers; only the node of process 0 reports success
        if !self.has_first_process(pipeline) && (status.success() || self.stopping.is_some()) {
            self.local.insert(name.clone(), LocalState::Left { attempt });
            return;
        }
        let uptime = self.now().saturating_sub(running.since);
        let ending = self.ending(name, pipeline, uptime);
        let server = Arc::clone(&self.server);
        let conclude = move || {
            let end = server.with_way_back(&ending.name, &ending.pipeline, ending.outcome(&End::of(status), notes));
            log_end(&ending.name, attempt, &end);
            end
        };
        self.set_ended(name, attempt, Errand::start(&self.server, conclude));
    }

    fn ending(&self, name: &Name, pipeline: &Pipeline, uptime: Duration) -> EndedAttempt {
        let stop_requested = matches!(self.local.get(name), Some(LocalState::Running { stop_mode: Some(_), .. }));
        let drained = pipeline.last().is_some_and(|last| self.server.state().is_evicted(last));
        EndedAttempt {
            name: name.clone(),
            pipeline: pipeline.clone(),
            stop_requested,
            interrupted: drained || self.stopping.is_some(),
            uptime,
        }
    }

    fn set_ended(&mut self, name: &Name, attempt: u64, end: Errand<Ended>) {
        self.ended.insert(name.clone(), end);
        self.local.insert(name.clone(), LocalState::Ended { attempt });
    }

    /// Appends the end of an attempt of this server, unless the leader has abandoned it meanwhile.
    fn record_end(&mut self, name: &Name, attempt: u64) -> Result<Done> {
        let end = self.ended.get(name).map(Errand::result);
        if end == Some(None) && self.stopping.is_none_or(|until| self.now() < until) {
            return Ok(Done::Pending);
        }
        if end == Some(None) {
            self.unrecorded.insert(name.clone());
        }
        if let Some(end) = end.flatten() {
            let recorded = self.server.append(|state| end_of(state, name, attempt, end));
            // a server that ends does not wait for its store: without the record the attempt counts as abandoned
            if self.stopping.is_none() {
                recorded?;
            } else if let Err(error) = recorded {
                tracing::warn!(pipeline = name.as_str(), "the end of the attempt cannot be recorded: {error}");
                self.unrecorded.insert(name.clone());
            }
        }
        self.ended.remove(name);
        self.local.remove(name);
        Ok(Done::Yes)
    }

    /// Marks this node as drained, so that it gets no new attempts. Its pipelines go on for a while if other nodes can take them over.
    fn begin_shutdown(&mut self) {
        let (state, now) = (self.server.state(), self.now());
        let has_peers = self.server.contacts().reachable(&state).next().is_some();
        if has_peers && self.notify_peers(&Event::Drain { node: self.server.me().node.name }) {
            self.handing_over = Some(now + HANDOVER_TIMEOUT);
        } else {
            self.stopping = Some(now + STOP_TIMEOUT);
        }
    }

    /// Leaves the cluster, so that the others need not wait for this server.
    fn leave(&self) {
        let me = self.server.me();
        self.notify_peers(&Event::Leave { node: me.node.name, joined: me.joined });
    }

    /// Appends an event about the end of this server. False if that has failed, which does not stop the shutdown.
    fn notify_peers(&self, event: &Event) -> bool {
        let appended = self.server.append(|_| Some(event.clone()));
        appended.inspect_err(|error| tracing::warn!("the other servers cannot be told of the end: {error}")).is_ok()
    }
}

/// The epoch of the pipeline's last checkpoint.
fn last_checkpoint(name: &Name, definition: &Definition) -> Result<Option<Epoch>> {
    match Log::read(&definition.open_store(name)?) {
        Ok(log) => Ok(log.last_epoch()),
        // the process will report the corruption
        Err(error) if error.kind() == ErrorKind::Corrupt => Ok(None),
        Err(error) => Err(error),
    }
}

/// Asks the generation of `attempt` to drain. False if it has not started yet.
fn request_drain(name: &Name, definition: &Definition, attempt: u64) -> Result<bool> {
    let store = definition.open_store(name)?;
    let log = Log::read(&store)?;
    let has_started = match log.newest_start() {
        Some(Record::Start { attempt: Some(newest), .. }) => newest.number == attempt && !newest.over,
        _ => false,
    };
    if has_started {
        StopRequest { drain: true }.send(&store, log.generation())?;
    }
    Ok(has_started)
}

fn log_end(name: &Name, attempt: u64, end: &Ended) {
    match (&end.how, &end.error) {
        (Outcome::Failed, Some(error)) => {
            let next = match (end.restart, end.pause_ms / 1000) {
                (true, 0) => "starts again".to_owned(),
                (true, seconds) => format!("starts again in {seconds} s"),
                (false, _) => "waits for a person".to_owned(),
            };
            tracing::warn!(pipeline = name.as_str(), attempt, "{}; it {next}", error.detail);
        }
        (how, _) => tracing::info!(pipeline = name.as_str(), attempt, "has {}", how.text()),
    }
}

/// The event that ends `attempt`, if it has not ended yet.
fn end_of(state: &State, name: &Name, attempt: u64, end: &Ended) -> Option<Event> {
    state.is_open(name, attempt).then(|| Event::Ended { pipeline: name.clone(), attempt, end: end.clone() })
}
