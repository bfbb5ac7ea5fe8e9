//! Reconciliation: compares desired states with what runs, and returns this server's next actions. It is a pure function, without clock or
//! I/O.
//!
//! Each server runs the processes that the log assigns to it. The leader alone decides which node runs a pipeline next,
//! and which attempts are lost or move. It communicates decisions only through the log, so a node never acts on a decision that
//! is older than its own state.

use super::contacts::{Contacts, ElectionStep, HEARTBEAT_INTERVAL, Health};
use super::handover::{FollowerEnd, Update, adoption, place_follower, reason_to_give_up, recent_ends};
use super::load::Loads;
use super::placement::Placement;
use super::rebalance::next_move;
use super::record::{DesiredStatus, Name};
use super::state::{Attempt, Course, Node, Pipeline, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// State of a pipeline's process on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocalState {
    /// The process runs.
    Running {
        /// Number of the attempt.
        attempt: u64,
        /// The kind of stop that was requested, if any.
        stop_mode: Option<StopMode>,
    },
    /// The process has exited cleanly or was not started. The node of process 0 records the attempt's outcome.
    Left {
        /// Number of the attempt.
        attempt: u64,
    },
    /// The process has exited, and that is not in the log yet.
    Ended {
        /// Number of the attempt.
        attempt: u64,
    },
}

/// The process of a pipeline's follower on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalFollower {
    /// Number of the follower.
    pub number: u64,
    /// True if the process was told to end.
    pub is_killed: bool,
    /// The end, once the process has exited.
    pub end: Option<FollowerEnd>,
}

/// Kind of a requested stop. A later one replaces an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopMode {
    /// With all windows closed.
    Drain,
    /// With a last checkpoint.
    Stop,
    /// At once: the attempt was abandoned, and another one runs or will run.
    Kill,
}

/// Next action for a pipeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// As leader: append `Place` for this attempt.
    Place(Placement),
    /// As leader: append the desired state from before a change that has failed.
    RollBack,
    /// As leader: append the desired state again, so that the next attempt gets better nodes.
    Move {
        /// Number of the attempt.
        attempt: u64,
    },
    /// As leader: append that the attempt has ended, because one of its servers has died or is unresponsive.
    Abandon {
        /// Number of the attempt.
        attempt: u64,
    },
    /// Start the process of an attempt.
    Start {
        /// Number of the attempt.
        attempt: u64,
    },
    /// Append the end of an attempt whose process has not started: the desired state changed first.
    Skip {
        /// Number of the attempt.
        attempt: u64,
    },
    /// Append the end of an attempt whose process has ended, unless the log has it, and forget the process.
    RecordEnd {
        /// Number of the attempt.
        attempt: u64,
    },
    /// Ask the process to end.
    Stop(StopMode),
    /// As leader: append a step of a handover.
    Handover(Update),
    /// Start the process of the follower.
    StartFollower,
    /// Kill the process of a follower that is not wanted any more.
    KillFollower,
    /// Append the end of a follower whose process has ended, if it is still wanted, and forget the process.
    RecordFollowerEnd,
    /// Make the follower's process that of the open attempt. If there is none, the attempt has failed.
    Adopt {
        /// Number of the attempt.
        attempt: u64,
    },
}

/// Next action for the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Shut down: another server has replaced this one. The text is the reason.
    Yield(String),
    /// Leave and shut down: this node was there first, is alive, and is [too old](super::releases) for this server.
    Refuse(Name),
    /// Append that this node is drained: it has joined after this server, and is too old for it.
    Drain(Name),
    /// Rejoin: this server was removed from the cluster.
    Join,
    /// Append a challenge to the leader of this term.
    Challenge {
        /// The term.
        term: u64,
    },
    /// Append the term after this one, with this server as leader.
    Lead {
        /// The term.
        term: u64,
    },
    /// As leader: append that a node is gone.
    Forget {
        /// Name of the node.
        node: Name,
        /// Number of the record with which it joined.
        joined: u64,
    },
}

/// Actions that are due, and the time at which to call [`decide`] again if no event comes before.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    /// Actions for the cluster. They come first, because they may change what else is to be done.
    pub steps: Vec<Step>,
    /// An action for each pipeline that needs one.
    pub actions: Vec<(Name, Action)>,
    /// The next time at which something is due, by the monotonic clock.
    pub due: Option<Duration>,
}

/// The inputs of a server's decision.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    /// The state folded from the log.
    pub state: &'a State,
    /// Contacts with the other servers.
    pub contacts: &'a Contacts,
    /// This server's processes.
    pub local: &'a BTreeMap<Name, LocalState>,
    /// This server's processes of followers.
    pub followers: &'a BTreeMap<Name, LocalFollower>,
    /// True if this server is shutting down: its pipelines move to other nodes.
    pub shutting_down: bool,
    /// Time for which the nodes must be stable before pipelines move to a new one; none if they never do.
    pub rebalance_after: Option<Duration>,
}

/// Compares the desired states with what runs at time `now`.
pub fn decide(facts: &Facts, now: Duration) -> Decision {
    let mut decision = Decision::default();
    if let Some(step) = facts.membership() {
        decision.steps.push(step);
        return decision;
    }
    decision.steps.extend(facts.state.nodes.values().filter_map(|node| facts.step_for_older(node, now)));
    let mut is_leader = false;
    if !facts.shutting_down {
        match facts.contacts.election_step(facts.state, now) {
            ElectionStep::Lead => is_leader = true,
            ElectionStep::Follow(until) => decision.wait(until),
            ElectionStep::Challenge => decision.steps.push(Step::Challenge { term: facts.state.term() }),
            ElectionStep::Take => decision.steps.push(Step::Lead { term: facts.state.term() }),
        }
    }
    if is_leader {
        let nodes = facts.state.nodes.values();
        let expired = nodes.filter(|node| facts.contacts.health(node, now) == Health::Expired);
        decision.steps.extend(expired.map(|of| Step::Forget { node: of.node.name.clone(), joined: of.joined }));
        if facts.contacts.reachable(facts.state).next().is_some() {
            decision.wait(now + HEARTBEAT_INTERVAL);
        }
    }
    let mut pending = Vec::new();
    for (name, pipeline) in &facts.state.pipelines {
        let own = facts.supervised(name, pipeline).or_else(|| facts.supervised_follower(name, pipeline));
        let own = own.map_or(Next::Nothing, Next::Act);
        let next =
            if own == Next::Nothing && is_leader { facts.next_as_leader(name, pipeline, &pending, now) } else { own };
        match next {
            Next::Act(action) => {
                if let Action::Place(placement) | Action::Handover(Update::Follow(placement)) = &action {
                    pending.push(placement.clone());
                }
                decision.actions.push((name.clone(), action));
            }
            Next::Wait(until) => decision.wait(until),
            Next::Nothing => {}
        }
    }
    if is_leader && decision.steps.is_empty() {
        let is_idle = |name: &Name| decision.actions.iter().all(|(other, _)| other != name);
        if let Some((name, attempt)) = facts.next_move(now).filter(|(name, _)| is_idle(name)) {
            decision.actions.push((name.clone(), Action::Move { attempt }));
        }
    }
    decision
}

impl Decision {
    fn wait(&mut self, until: Duration) {
        self.due = Some(self.due.map_or(until, |due| due.min(until)));
    }
}

#[derive(PartialEq, Eq)]
enum Next {
    Act(Action),
    Wait(Duration),
    Nothing,
}

impl Facts<'_> {
    /// This server's next step if it is no longer a member.
    fn membership(&self) -> Option<Step> {
        let me = self.contacts.me();
        let newer = |number: u64| number > me.joined;
        let place = |address: &str, process: u32, host: &str| format!("{address} (process {process} on {host})");
        if let Some((_, other)) =
            self.state.leader.as_ref().filter(|(number, other)| newer(*number) && !other.can_reach(&me.node))
        {
            let other = place(&other.address, other.process, &other.host);
            return Some(Step::Yield(format!("another server is the leader now, at {other}")));
        }
        match self.state.nodes.get(&me.node.name) {
            Some(known) if newer(known.joined) => {
                let other = place(&known.node.address, known.node.process, &known.node.host);
                Some(Step::Yield(format!("another server is node '{}' now, at {other}", me.node.name)))
            }
            None if !self.shutting_down => Some(Step::Join),
            _ => None,
        }
    }

    /// The step that keeps this server and `known` apart, if that node's release is too old.
    fn step_for_older(&self, known: &Node, now: Duration) -> Option<Step> {
        let name = || known.node.name.clone();
        if !known.node.is_too_old() {
            None
        } else if known.joined < self.contacts.me().joined {
            (self.contacts.health(known, now) == Health::Healthy).then(|| Step::Refuse(name()))
        } else {
            known.drained.is_none().then(|| Step::Drain(name()))
        }
    }

    /// The next action for this server's own process of a pipeline.
    fn supervised(&self, name: &Name, pipeline: &Pipeline) -> Option<Action> {
        let me = self.contacts.me();
        let open = pipeline.open().filter(|open| self.is_own(open));
        let is_first = |open: &Attempt| open.index_of(&me.node.name) == Some(0);
        let wanted = pipeline.spec.as_ref();
        let goes_on = || self.state.course(pipeline) != Some(Course::Stop);
        let (attempt, stop_mode) = match self.local.get(name) {
            Some(LocalState::Left { attempt }) if !self.shutting_down && self.state.is_open(name, *attempt) => {
                return None;
            }
            Some(LocalState::Ended { attempt } | LocalState::Left { attempt }) => {
                return Some(Action::RecordEnd { attempt: *attempt });
            }
            Some(LocalState::Running { attempt, stop_mode }) => (*attempt, *stop_mode),
            None => {
                let attempt = open.filter(|open| !self.shutting_down || is_first(open))?.number;
                let follower = self.followers.get(name).map(|local| local.number);
                let adopted = open?.follower;
                // A dismissed follower must end first, since it may have the attempt's admin socket.
                if follower.is_some() && follower != adopted {
                    return None;
                }
                if adopted.is_some() {
                    return Some(Action::Adopt { attempt });
                }
                // only a process can close its windows
                let drains = wanted.is_some_and(|wanted| wanted.spec.state == DesiredStatus::Drained);
                let starts = !self.shutting_down && (drains || pipeline.is_current(open?) || goes_on());
                return Some(if starts { Action::Start { attempt } } else { Action::Skip { attempt } });
            }
        };
        let mode = match open.filter(|open| open.number == attempt) {
            None => StopMode::Kill,
            // process 0 stops the others
            Some(open) if !is_first(open) && !self.shutting_down => return None,
            Some(_) => match wanted.map(|wanted| wanted.spec.state) {
                Some(DesiredStatus::Running) if !self.shutting_down && goes_on() => return None,
                Some(DesiredStatus::Drained) if !self.shutting_down => StopMode::Drain,
                _ => StopMode::Stop,
            },
        };
        stop_mode.is_none_or(|known| known < mode).then_some(Action::Stop(mode))
    }

    /// The next action for this server's process of a pipeline's follower.
    fn supervised_follower(&self, name: &Name, pipeline: &Pipeline) -> Option<Action> {
        let wanted = self.state.follower(pipeline).map(|follower| &follower.attempt);
        let Some(local) = self.followers.get(name) else {
            return wanted.filter(|wanted| self.is_own(wanted) && !self.shutting_down).map(|_| Action::StartFollower);
        };
        if local.end.is_some() {
            return Some(Action::RecordFollowerEnd);
        }
        let is_needed = wanted.into_iter().chain(pipeline.open()).any(|attempt| attempt.follower == Some(local.number));
        (!local.is_killed && (self.shutting_down || !is_needed)).then_some(Action::KillFollower)
    }

    /// True if this server has a process of `attempt`.
    fn is_own(&self, attempt: &Attempt) -> bool {
        let me = self.contacts.me();
        self.state.holder(attempt, &me.node.name).is_some_and(|node| node.joined == me.joined)
    }

    /// True if no server of `attempt` is gone or lost.
    fn is_alive(&self, attempt: &Attempt, now: Duration) -> bool {
        self.state
            .holders(attempt)
            .is_some_and(|all| all.iter().all(|node| self.contacts.health(node, now) < Health::Lost))
    }

    /// The leader's next action for a pipeline.
    fn next_as_leader(&self, name: &Name, pipeline: &Pipeline, pending: &[Placement], now: Duration) -> Next {
        let Some(recorded) = &pipeline.spec else { return Next::Nothing };
        let last = pipeline.last();
        if let Some(open) = pipeline.open().filter(|open| !self.is_alive(open, now)) {
            return Next::Act(Action::Abandon { attempt: open.number });
        }
        if recorded.spec.state != DesiredStatus::Running {
            return Next::Nothing;
        }
        if pipeline.rollback().is_some() {
            return Next::Act(Action::RollBack);
        }
        if let Some(open) = pipeline.open() {
            return self.next_for_follower(name, pipeline, open, pending, now);
        }
        // the first attempt for a new desired state does not wait, even if earlier attempts failed
        let end = last.filter(|last| last.spec == recorded.record).and_then(|last| last.end.as_ref());
        match end {
            Some((_, _, end)) if !end.restart => return Next::Nothing,
            Some(_) if self.contacts.pause_of(name) > now => return Next::Wait(self.contacts.pause_of(name)),
            _ => {}
        }
        if !self.contacts.is_settled(self.state, now) {
            return Next::Nothing;
        }
        let ready = self.ready_nodes(now);
        let others = Loads::of_others(self.state, pipeline);
        let choose = |pipeline: &Pipeline| Placement::choose(self.state, pipeline, ready.clone(), &others, pending);
        let placement = match pipeline.interrupted_spec() {
            Some(earlier) => choose(&Pipeline { spec: Some(earlier), ..pipeline.clone() }),
            None => adoption(self.state, pipeline, &ready).or_else(|| choose(pipeline)),
        };
        placement.map_or(Next::Nothing, |placement| Next::Act(Action::Place(placement)))
    }

    /// The leader's next action for the successor or the standby of the attempt `open`.
    fn next_for_follower(
        &self,
        name: &Name,
        pipeline: &Pipeline,
        open: &Attempt,
        pending: &[Placement],
        now: Duration,
    ) -> Next {
        let update = |update: Update| Next::Act(Action::Handover(update));
        if let Some(follower) = self.state.follower(pipeline) {
            if self.is_alive(&follower.attempt, now) {
                return Next::Nothing;
            }
            let end = FollowerEnd::Interrupted("its node does not answer".to_owned());
            return update(Update::End(follower.number(), Box::new(end)));
        }
        let needs_standby = pipeline.spec.as_ref().is_some_and(|recorded| recorded.spec.standby)
            && self.contacts.transitions.is_steady(name)
            && self.state.follower_obstacle(pipeline).is_none();
        let is_standby = match self.state.course(pipeline) {
            Some(Course::HandOver) => false,
            Some(Course::Continue) if needs_standby => true,
            _ => return Next::Nothing,
        };
        if let Some(reason) = reason_to_give_up(pipeline).filter(|_| !is_standby) {
            return update(Update::Restart(open.number, reason));
        }
        if recent_ends(pipeline, is_standby).next().is_some() && self.contacts.pause_of(name) > now {
            return Next::Wait(self.contacts.pause_of(name));
        }
        if !self.contacts.is_settled(self.state, now) {
            return Next::Nothing;
        }
        match place_follower(self.state, pipeline, self.ready_nodes(now), pending) {
            Ok(placement) => update(Update::Follow(placement)),
            Err(_) if is_standby => Next::Nothing,
            Err(reason) => update(Update::Restart(open.number, reason.to_owned())),
        }
    }

    /// The pipeline and the attempt that the leader moves next. None moves while a node is overdue, or is lost and still has attempts.
    fn next_move(&self, now: Duration) -> Option<(&Name, u64)> {
        let delay = self.rebalance_after?;
        let is_in_doubt = |node: &Node| match self.contacts.health(node, now) {
            Health::Healthy => false,
            Health::Overdue => true,
            Health::Lost | Health::Expired => self.state.on_node(&node.node.name).next().is_some(),
        };
        if self.state.nodes.values().any(is_in_doubt) {
            return None;
        }
        next_move(self.state, &self.contacts.transitions, &self.ready_nodes(now), delay, now)
    }

    /// The nodes that can take an attempt.
    fn ready_nodes(&self, now: Duration) -> Vec<&Node> {
        let is_ready = |node: &&Node| node.drained.is_none() && self.contacts.health(node, now) == Health::Healthy;
        self.state.nodes.values().filter(is_ready).collect()
    }
}
