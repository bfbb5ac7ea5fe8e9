//! Failure detection and leader election, based on the time of a server's last contact with each peer.
//!
//! ```text
//! leader ── Heartbeat { term, log } ──▶ each node, each second
//!        ◀─ HeartbeatReply { joined, term, log } ──
//! ```
//! Missed heartbeats alone do not replace a leader. A node that receives none appends a challenge to the log, and a
//! leader that can still write to the log responds with a new term. So a broken link between two nodes changes nothing,
//! and the leader is always a node that can write.
//!
//! Times are from this machine's monotonic clock. They only trigger actions: safety depends on the order of the log alone.

use super::record::{Ended, Name, Node};
use super::state::{self, Pipeline, State};
use super::transitions::Transitions;
use highwater_core::time::Micros;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval of the leader's heartbeats to each node.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Time without contact after which a peer is overdue: a node gets no new attempts, a leader is challenged.
const OVERDUE: Duration = Duration::from_secs(3);

/// Time without contact after which a node is lost, and its pipelines are placed elsewhere.
const LOST: Duration = Duration::from_secs(10);

/// Time after which a node with a closed port is lost. One that was started again has joined by then, or soon will.
const CLOSED: Duration = Duration::from_secs(2);

/// Time for a leader to respond to a challenge, and the same if its port is closed.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(8);
const CLOSED_CHALLENGE_TIMEOUT: Duration = Duration::from_secs(4);

/// Backoff after the leader has responded to a challenge: the leader is healthy, and only the link to it is broken.
const CHALLENGE_BACKOFF: Duration = Duration::from_secs(20);

/// Time without contact after which a node is removed from the cluster.
const EXPIRED: Duration = Duration::from_secs(600);

/// Intervals at which a server with peers polls the log without being notified of a record.
const READ_INTERVAL: Duration = Duration::from_secs(5);
const OVERDUE_READ_INTERVAL: Duration = Duration::from_secs(1);

/// Time without a response from the store after which a leader stops claiming leadership.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// A heartbeat from one server to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Cluster id. A server of another cluster may have reused an address.
    pub cluster: String,
    /// The term in which the sender leads; 0 if it does not.
    pub term: u64,
    /// Number of the last record that the sender has read.
    pub log: u64,
}

/// The response to a [`Heartbeat`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatReply {
    /// Number of the record with which the server has joined.
    pub joined: u64,
    /// The term in which the server is leader; 0 if it is not.
    pub term: u64,
    /// Number of the last record that the server has read.
    pub log: u64,
}

/// The outcome of a [`Heartbeat`], for its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeartbeatOutcome {
    /// The peer replied.
    Replied(HeartbeatReply),
    /// The port is closed.
    Closed,
    /// The request timed out or failed.
    NoReply,
}

/// Identity of this server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The node's description in the log.
    pub node: Node,
    /// Number of the record with which it has joined.
    pub joined: u64,
}

/// Health of a node as seen by the leader, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// The node has replied recently.
    Healthy,
    /// The node has not replied to this leader yet, or not recently.
    Overdue,
    /// The node's pipelines are placed elsewhere.
    Lost,
    /// The node is removed from the cluster.
    Expired,
}

/// A server's next step in leader election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElectionStep {
    /// This server leads.
    Lead,
    /// Another server is leader. Check again at this time.
    Follow(Duration),
    /// Append a challenge to the current term.
    Challenge,
    /// Append the next term.
    Take,
}

#[derive(Debug, Clone, Copy)]
struct Contact {
    joined: u64,
    /// Time since which replies are expected.
    since: Duration,
    /// Time of the last reply in which the node had read the log up to `target`.
    last_reply: Option<Duration>,
    /// The record that the node must have read by its next reply.
    target: u64,
    /// Time since which the node's port is closed.
    closed: Option<Duration>,
}

/// A server's last contacts with the others.
#[derive(Debug, Clone)]
pub struct Contacts {
    me: Identity,
    nodes: BTreeMap<Name, Contact>,
    /// Number of the newest `Lead` record that was seen, and whether it is this server's.
    lead: (u64, bool),
    /// The leader in that record.
    leader: Option<Name>,
    /// Time at which the leader was last confirmed.
    leader_seen_at: Duration,
    /// The newest challenge to the current term, and when it was seen.
    challenge: Option<(u64, Duration)>,
    /// Earliest time of the next challenge.
    next_challenge: Duration,
    /// The highest record number that any peer has reported.
    latest_known: u64,
    /// Number of the last record that was read, and when the log was last read.
    read: (u64, Duration),
    /// The newest end of an attempt or follower of each pipeline, and the time at which the next one may begin.
    pauses: BTreeMap<Name, (u64, Duration)>,
    /// The pipelines that are on their way to running.
    pub transitions: Transitions,
}

impl Contacts {
    /// The initial state of server `me`, which has read the log up to record `log`.
    pub fn new(me: Identity, state: &State, log: u64, now: Duration) -> Contacts {
        // the time since these attempts ended is unknown, so the next ones have no backoff
        let ends = state.pipelines.iter().filter_map(|(name, pipeline)| Some((name, newest_end(pipeline)?.0)));
        let mut contacts = Contacts {
            me,
            nodes: BTreeMap::new(),
            lead: (0, false),
            leader: None,
            leader_seen_at: now,
            challenge: None,
            next_challenge: now,
            latest_known: 0,
            read: (0, now),
            pauses: ends.map(|(name, record)| (name.clone(), (record, now))).collect(),
            transitions: Transitions::default(),
        };
        contacts.observe(state, log, now);
        contacts
    }

    /// This server.
    pub fn me(&self) -> &Identity {
        &self.me
    }

    /// Updates the contacts from the log, read up to record `log` at time `now`.
    pub fn observe(&mut self, state: &State, log: u64, now: Duration) {
        // all reported records are read by now; otherwise a peer reports them again
        (self.read, self.latest_known) = ((log, now), self.latest_known.min(log));
        self.transitions.observe(state, now);
        let is_leader = self.is_leader(state);
        if let Some((number, leader)) = state.leader.as_ref().filter(|(number, _)| *number != self.lead.0) {
            if self.challenge.take().is_some() {
                self.next_challenge = now + CHALLENGE_BACKOFF;
            }
            if is_leader && !self.lead.1 {
                for (name, contact) in &mut self.nodes {
                    // the timeout of the previous leader does not restart
                    let since = if self.leader.as_ref() == Some(name) { self.leader_seen_at } else { now };
                    (contact.since, contact.last_reply) = (since, None);
                }
            }
            (self.lead, self.leader_seen_at, self.leader) = ((*number, is_leader), now, leader.node.clone());
        }
        if let Some(challenge) =
            state.challenge.filter(|challenge| self.challenge.is_none_or(|(known, _)| known != *challenge))
        {
            self.challenge = Some((challenge, now));
        }
        self.nodes.retain(|name, contact| state.nodes.get(name).is_some_and(|node| node.joined == contact.joined));
        for (name, node) in state.nodes.iter().filter(|(name, _)| **name != self.me.node.name) {
            let joined = node.joined;
            let contact = Contact { joined, since: now, last_reply: None, target: joined, closed: None };
            self.nodes.entry(name.clone()).or_insert(contact);
        }
        for (name, pipeline) in &state.pipelines {
            let Some((record, _, end)) = newest_end(pipeline) else { continue };
            if self.pauses.get(name).is_none_or(|(known, _)| known != record) {
                // jitter, so that pipelines that failed together do not restart together
                let spread = 0.75 + record.wrapping_mul(0x9e37_79b9_7f4a_7c15) as f64 / u64::MAX as f64 / 2.0;
                let pause = Duration::from_millis(end.pause_ms).mul_f64(spread);
                self.pauses.insert(name.clone(), (*record, now + pause));
            }
        }
    }

    /// True if this server leads, as far as the log was read.
    pub fn is_leader(&self, state: &State) -> bool {
        state.leading().is_some_and(|leader| leader.joined == self.me.joined)
    }

    /// Time since the last contact with the leader, if that is another server and is overdue.
    pub fn leader_overdue_for(&self, state: &State, now: Duration) -> Option<Duration> {
        Some(now.saturating_sub(self.leader_seen_at))
            .filter(|since_last_reply| *since_last_reply >= OVERDUE && !self.is_leader(state))
    }

    /// Time at which the log is due to be read again. `now` if a peer has reported a newer record; none for a server
    /// without peers.
    pub fn read_due(&self, state: &State, now: Duration) -> Option<Duration> {
        if self.latest_known > self.read.0 {
            return Some(now);
        }
        let reachable = || self.reachable(state).filter_map(|node| self.nodes.get(&node.node.name));
        let overdue = match self.is_leader(state) {
            true => reachable().any(|contact| contact.since_last_reply(now) >= OVERDUE),
            false => now.saturating_sub(self.leader_seen_at) >= OVERDUE,
        };
        reachable().next().map(|_| self.read.1 + if overdue { OVERDUE_READ_INTERVAL } else { READ_INTERVAL })
    }

    /// The nodes that this server can reach, without itself.
    pub fn reachable<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a state::Node> {
        let others = state.nodes.values().filter(move |node| node.node.name != self.me.node.name);
        others.filter(move |node| self.me.node.can_reach(&node.node))
    }

    /// The nodes to which a heartbeat is due, once a second: all of them if this server leads, the leader if that is overdue.
    /// Every server also has to find out whether a node that is too old is alive.
    pub fn heartbeat_targets<'a>(&'a self, state: &'a State, now: Duration) -> impl Iterator<Item = &'a state::Node> {
        let (is_leader, overdue) = (self.is_leader(state), now.saturating_sub(self.leader_seen_at) >= OVERDUE);
        let leader = state.leading().map(|leader| leader.joined);
        self.reachable(state)
            .filter(move |node| is_leader || node.node.is_too_old() || overdue && Some(node.joined) == leader)
    }

    /// The heartbeat that this server sends now.
    pub fn heartbeat(&self, state: &State, now: Duration) -> Heartbeat {
        Heartbeat { cluster: state.cluster().to_owned(), term: self.term(state, now), log: self.read.0 }
    }

    /// The term in which this server leads; 0 if it does not, or cannot reach the store.
    fn term(&self, state: &State, now: Duration) -> u64 {
        let can = self.is_leader(state) && now.saturating_sub(self.read.1) < STORE_TIMEOUT;
        if can { state.term() } else { 0 }
    }

    /// Records a received heartbeat, and returns the reply.
    pub fn receive(&mut self, heartbeat: &Heartbeat, state: &State, now: Duration) -> HeartbeatReply {
        self.latest_known = self.latest_known.max(heartbeat.log);
        // a term that this server has not read of yet is a newer one
        if heartbeat.term > 0 && heartbeat.term >= state.term() {
            self.on_leader_contact(now);
        }
        HeartbeatReply { joined: self.me.joined, term: self.term(state, now), log: self.read.0 }
    }

    /// Records a contact with the leader. The link works, so the next timeout is challenged without backoff.
    fn on_leader_contact(&mut self, now: Duration) {
        (self.leader_seen_at, self.next_challenge) = (now, now);
    }

    /// Records the outcome of a heartbeat to `node`.
    pub fn record(&mut self, node: &Name, outcome: HeartbeatOutcome, state: &State, now: Duration) {
        let Some(contact) = self.nodes.get_mut(node) else { return };
        match outcome {
            HeartbeatOutcome::Replied(reply) => {
                self.latest_known = self.latest_known.max(reply.log);
                // another server may have reused the address
                if reply.joined == contact.joined {
                    let was_closed = contact.closed.take().is_some();
                    if reply.log >= contact.target {
                        if was_closed || contact.last_reply.is_none() || contact.since_last_reply(now) >= LOST {
                            self.transitions.record_arrival(self.read.0, now);
                        }
                        (contact.last_reply, contact.target) = (Some(now), self.read.0);
                    }
                    if reply.term > 0 && reply.term >= state.term() {
                        self.on_leader_contact(now);
                    }
                }
            }
            HeartbeatOutcome::Closed => contact.closed = contact.closed.or(Some(now)),
            HeartbeatOutcome::NoReply => contact.closed = None,
        }
    }

    /// Health of `node`.
    pub fn health(&self, node: &state::Node, now: Duration) -> Health {
        if node.joined == self.me.joined {
            return Health::Healthy;
        }
        let contact = self.nodes.get(&node.node.name).filter(|contact| contact.joined == node.joined);
        let Some(contact) = contact.filter(|_| self.me.node.can_reach(&node.node)) else { return Health::Expired };
        match contact.since_last_reply(now) {
            since_last_reply if since_last_reply >= EXPIRED => Health::Expired,
            since_last_reply if since_last_reply >= LOST => Health::Lost,
            _ if contact.closed.is_some_and(|since| now.saturating_sub(since) >= CLOSED) => Health::Lost,
            since_last_reply
                if since_last_reply >= OVERDUE || contact.last_reply.is_none() || contact.closed.is_some() =>
            {
                Health::Overdue
            }
            _ => Health::Healthy,
        }
    }

    /// True if each node has replied to this leader, or is lost. Until then the load of the nodes is unknown.
    pub fn is_settled(&self, state: &State, now: Duration) -> bool {
        let last_reply = |node: &state::Node| self.nodes.get(&node.node.name).is_some_and(|of| of.last_reply.is_some());
        self.reachable(state)
            .all(|node| last_reply(node) || matches!(self.health(node, now), Health::Lost | Health::Expired))
    }

    /// The time at which the next attempt or follower of `pipeline` may begin.
    pub fn pause_of(&self, pipeline: &Name) -> Duration {
        self.pauses.get(pipeline).map_or(Duration::ZERO, |(_, until)| *until)
    }

    /// This server's next step in leader election.
    pub fn election_step(&self, state: &State, now: Duration) -> ElectionStep {
        let drained = |name: &Name| state.nodes.get(name).is_none_or(|node| node.drained.is_some());
        let Some(leader) = state.leading().filter(|leader| self.me.node.can_reach(&leader.node)) else {
            return ElectionStep::Take;
        };
        if leader.joined == self.me.joined {
            return if self.challenge.is_some() { ElectionStep::Take } else { ElectionStep::Lead };
        }
        if drained(&leader.node.name) && !drained(&self.me.node.name) {
            return ElectionStep::Take;
        }
        let closed = self.nodes.get(&leader.node.name).is_some_and(|contact| contact.closed.is_some());
        let due = match self.challenge {
            Some((_, since)) => since + if closed { CLOSED_CHALLENGE_TIMEOUT } else { CHALLENGE_TIMEOUT },
            None => self.next_challenge,
        };
        match due.max(self.leader_seen_at + OVERDUE) {
            due if due > now => ElectionStep::Follow(due),
            _ if self.challenge.is_some() => ElectionStep::Take,
            _ => ElectionStep::Challenge,
        }
    }
}

/// The end of the last attempt of `pipeline`; while that is open, the end of its last follower.
fn newest_end(pipeline: &Pipeline) -> Option<&(u64, Micros, Ended)> {
    pipeline.last()?.end.as_ref().or_else(|| pipeline.recent_followers().next()?.attempt.end.as_ref())
}

impl Contact {
    fn since_last_reply(&self, now: Duration) -> Duration {
        now.saturating_sub(self.last_reply.unwrap_or(self.since))
    }
}
