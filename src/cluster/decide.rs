//! Reconciliation: compares desired states with what runs, and returns this server's next actions. It is a pure function, without clock or
//! I/O.
//!
//! Each server carries out what the log says about its own processes. One of them leads: it alone says which node runs a pipeline next, and
//! which attempts are lost. It only writes that into the log, where the node finds it, so an order is never older than what its node knows.

use super::contacts::{Contacts, HEARTBEAT_INTERVAL, Health, Succession};
use super::placement::Placement;
use super::record::{DesiredStatus, Name};
use super::state::{Attempt, Node, Pipeline, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// State of a pipeline's process on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocalState {
    /// The process runs.
    Running {
        /// The attempt that it is.
        attempt: u64,
        /// The kind of stop that was requested, if any.
        stop_mode: Option<StopMode>,
    },
    /// The process has ended in good order or was not started, and the node of process 0 is to say how the attempt ends.
    Left {
        /// The attempt that it was a part of.
        attempt: u64,
    },
    /// The process has ended, and the log does not say so yet.
    Ended {
        /// The attempt that it was.
        attempt: u64,
    },
}

/// Kind of a requested stop. A later one replaces an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopMode {
    /// With all windows closed.
    Drain,
    /// With a last checkpoint.
    Stop,
    /// At once: the attempt was given up, and another one runs or will run.
    Kill,
}

/// Next action for a pipeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// As leader: append `Place` for this attempt.
    Place(Placement),
    /// As leader: append the desired state from before a change that has failed.
    RollBack,
    /// As leader: append that the attempt has ended, because one of its servers has died or is silent.
    Abandon {
        /// Number of the attempt.
        attempt: u64,
    },
    /// Start the process of an attempt.
    Start {
        /// Number of the attempt.
        attempt: u64,
    },
    /// Append the end of an attempt whose process has not started: another desired state was faster.
    Skip {
        /// Number of the attempt.
        attempt: u64,
    },
    /// Append the end of an attempt whose process has ended, unless the log has it, and forget the process.
    Note {
        /// Number of the attempt.
        attempt: u64,
    },
    /// Ask the process to end.
    Stop(StopMode),
}

/// Next action for the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// End this server: another one has taken its place, as the text says.
    Yield(String),
    /// Join again: the others have forgotten this server.
    Join,
    /// Append a doubt about the leader of this term.
    Doubt {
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
    /// The log.
    pub state: &'a State,
    /// Contacts with the other servers.
    pub contacts: &'a Contacts,
    /// This server's processes.
    pub local: &'a BTreeMap<Name, LocalState>,
    /// True if it is about to end: its pipelines go on elsewhere.
    pub leaving: bool,
}

/// Compares the desired states with what runs at time `now`.
pub fn decide(facts: &Facts, now: Duration) -> Decision {
    let mut decision = Decision::default();
    if let Some(step) = facts.membership() {
        decision.steps.push(step);
        return decision;
    }
    let mut leads = false;
    if !facts.leaving {
        match facts.contacts.succession(facts.state, now) {
            Succession::Lead => leads = true,
            Succession::Follow(until) => decision.wait(until),
            Succession::Doubt => decision.steps.push(Step::Doubt { term: facts.state.term() }),
            Succession::Take => decision.steps.push(Step::Lead { term: facts.state.term() }),
        }
    }
    if leads {
        let nodes = facts.state.nodes.values();
        let forgotten = nodes.filter(|node| facts.contacts.health(node, now) == Health::Forgotten);
        decision.steps.extend(forgotten.map(|of| Step::Forget { node: of.node.name.clone(), joined: of.joined }));
        if facts.contacts.near(facts.state).next().is_some() {
            decision.wait(now + HEARTBEAT_INTERVAL);
        }
    }
    let mut placed = Vec::new();
    for (name, pipeline) in &facts.state.pipelines {
        let own = facts.supervised(name, pipeline).map_or(Next::Nothing, Next::Act);
        let next = if own == Next::Nothing && leads { facts.next_as_leader(name, pipeline, &placed, now) } else { own };
        match next {
            Next::Act(action) => {
                if let Action::Place(placement) = &action {
                    placed.push(placement.clone());
                }
                decision.actions.push((name.clone(), action));
            }
            Next::Wait(until) => decision.wait(until),
            Next::Nothing => {}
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
    /// This server's next step if the log does not know it any more.
    fn membership(&self) -> Option<Step> {
        let me = self.contacts.me();
        let newer = |number: u64| number > me.joined;
        let place = |address: &str, process: u32, host: &str| format!("{address} (process {process} on {host})");
        if let Some((_, other)) =
            self.state.leader.as_ref().filter(|(number, other)| newer(*number) && !other.is_near(&me.node))
        {
            let other = place(&other.address, other.process, &other.host);
            return Some(Step::Yield(format!("another server leads now, at {other}")));
        }
        match self.state.nodes.get(&me.node.name) {
            Some(known) if newer(known.joined) => {
                let other = place(&known.node.address, known.node.process, &known.node.host);
                Some(Step::Yield(format!("another server is node '{}' now, at {other}", me.node.name)))
            }
            None if !self.leaving => Some(Step::Join),
            _ => None,
        }
    }

    /// The action that the log asks of this server for its own process of a pipeline.
    fn supervised(&self, name: &Name, pipeline: &Pipeline) -> Option<Action> {
        let me = self.contacts.me();
        let own = |open: &&Attempt| self.state.holder(open, &me.node.name).is_some_and(|node| node.joined == me.joined);
        let open = pipeline.open().filter(own);
        let is_first = |open: &Attempt| open.index_of(&me.node.name) == Some(0);
        let wanted = pipeline.spec.as_ref();
        let fulfils = |open: &Attempt| wanted.is_some_and(|wanted| wanted.record == open.spec);
        let (attempt, stop_mode) = match self.local.get(name) {
            Some(LocalState::Left { attempt }) if !self.leaving && self.state.is_open(name, *attempt) => return None,
            Some(LocalState::Ended { attempt } | LocalState::Left { attempt }) => {
                return Some(Action::Note { attempt: *attempt });
            }
            Some(LocalState::Running { attempt, stop_mode }) => (*attempt, *stop_mode),
            None => {
                let attempt = open.filter(|open| !self.leaving || is_first(open))?.number;
                // only a process can close its windows
                let drains = wanted.is_some_and(|wanted| wanted.spec.state == DesiredStatus::Drained);
                let starts = !self.leaving && (drains || fulfils(open?));
                return Some(if starts { Action::Start { attempt } } else { Action::Skip { attempt } });
            }
        };
        let mode = match open.filter(|open| open.number == attempt) {
            None => StopMode::Kill,
            // process 0 stops the others
            Some(open) if !is_first(open) && !self.leaving => return None,
            // a newer desired state means another version, other numbers of workers, or a restart
            Some(open) => match wanted.map(|wanted| wanted.spec.state) {
                Some(DesiredStatus::Running) if fulfils(open) && !self.leaving && !self.state.is_evicted(open) => {
                    return None;
                }
                Some(DesiredStatus::Drained) if !self.leaving => StopMode::Drain,
                _ => StopMode::Stop,
            },
        };
        stop_mode.is_none_or(|known| known < mode).then_some(Action::Stop(mode))
    }

    /// The leader's next action for a pipeline.
    fn next_as_leader(&self, name: &Name, pipeline: &Pipeline, placed: &[Placement], now: Duration) -> Next {
        let Some(recorded) = &pipeline.spec else { return Next::Nothing };
        let last = pipeline.last();
        if let Some(open) = pipeline.open() {
            let lives = self
                .state
                .holders(open)
                .is_some_and(|all| all.iter().all(|node| self.contacts.health(node, now) < Health::Lost));
            return if lives { Next::Nothing } else { Next::Act(Action::Abandon { attempt: open.number }) };
        }
        if recorded.spec.state != DesiredStatus::Running {
            return Next::Nothing;
        }
        if pipeline.rollback().is_some() {
            return Next::Act(Action::RollBack);
        }
        // the first attempt for a new desired state does not wait, even if earlier attempts failed
        let end = last.filter(|last| last.spec == recorded.record).and_then(|last| last.end.as_ref());
        match end {
            Some((_, _, end)) if !end.again => return Next::Nothing,
            Some(_) if self.contacts.pause_of(name) > now => return Next::Wait(self.contacts.pause_of(name)),
            _ => {}
        }
        if !self.contacts.is_settled(self.state, now) {
            return Next::Nothing;
        }
        let is_ready = |node: &&Node| node.drained.is_none() && self.contacts.health(node, now) == Health::Well;
        let ready = self.state.nodes.values().filter(is_ready).collect();
        Placement::choose(self.state, pipeline, ready, placed)
            .map_or(Next::Nothing, |placement| Next::Act(Action::Place(placement)))
    }
}
