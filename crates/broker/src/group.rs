//! A consumer group: its members, and the rebalance in which partitions are assigned to them.
//!
//! ```text
//!   Joining ──all members joined, or the time is up──▶ Syncing ──the leader's assignment──▶ Stable
//!      ▲                                                  │                                   │
//!      └──────────────── a member joins, leaves or times out ◀────────────────────────────────┘
//! ```
//!
//! The generation is increased each time that `Joining` ends; requests of a member with another generation are refused. A group is a plain
//! state machine: it reads no clock and never blocks. A group without members does not exist.

use crate::protocol::{ApiResult, ErrorCode};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Limit of the members of a group, ample for development.
const MEMBERS_MAX: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Members join, with the protocols that they support.
    Joining,
    /// The leader, one of the members, assigns the partitions.
    Syncing,
    /// Every member has an assignment.
    Stable,
}

/// An assignment protocol that a member supports, with the member's metadata for the leader.
#[derive(Debug, Clone)]
pub struct Protocol {
    pub name: String,
    pub metadata: Vec<u8>,
}

#[derive(Debug, Clone)]
pub struct Member {
    pub client_id: String,
    pub client_host: String,
    /// Session timeout: a member that sends nothing for this long is removed.
    pub session: Duration,
    /// Rebalance timeout: how long the others wait for this member to join again.
    pub rebalance: Duration,
    /// Supported protocols, in the member's order of preference.
    pub protocols: Vec<Protocol>,
    pub assignment: Vec<u8>,
    pub last_heartbeat: Instant,
    pub has_joined: bool,
}

impl Member {
    fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|known| known.name == protocol)
    }

    pub fn metadata_for(&self, protocol: &str) -> &[u8] {
        self.protocols.iter().find(|known| known.name == protocol).map_or(&[], |known| &known.metadata)
    }
}

pub struct Group {
    pub phase: Phase,
    pub generation: i32,
    /// Kind of the members; `consumer` for all that read topics.
    pub protocol_type: String,
    /// Assignment protocol of this generation: the first one in the first member's list that all members support.
    pub protocol: String,
    pub leader: String,
    pub members: BTreeMap<String, Member>,
    join_until: Instant,
}

impl Group {
    pub fn new(protocol_type: String, now: Instant) -> Self {
        let (protocol, leader, members) = Default::default();
        Group { phase: Phase::Stable, generation: 0, protocol_type, protocol, leader, members, join_until: now }
    }

    /// Adds a new member, or one that joins again. Starts a rebalance if none is in progress.
    pub fn join(&mut self, id: &str, member: Member, now: Instant) -> ApiResult<()> {
        let is_other = |(other, _): &(&String, &Member)| *other != id;
        let all_support = |name: &str| self.members.iter().filter(is_other).all(|(_, other)| other.supports(name));
        if !member.protocols.iter().any(|protocol| all_support(&protocol.name)) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        if self.members.len() >= MEMBERS_MAX && !self.members.contains_key(id) {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        if self.phase != Phase::Joining {
            self.start_rebalance(now);
        }
        self.members.insert(id.to_owned(), Member { has_joined: true, last_heartbeat: now, ..member });
        self.try_complete_join(now);
        Ok(())
    }

    fn start_rebalance(&mut self, now: Instant) {
        self.phase = Phase::Joining;
        self.members.values_mut().for_each(|member| member.has_joined = false);
        self.join_until = now + self.members.values().map(|member| member.rebalance).max().unwrap_or_default();
    }

    /// Ends the joining phase if all members have joined or the time is up. Returns whether it has ended.
    pub fn try_complete_join(&mut self, now: Instant) -> bool {
        let is_complete = self.members.values().all(|member| member.has_joined);
        if self.phase != Phase::Joining || !(is_complete || now >= self.join_until) {
            return false;
        }
        self.members.retain(|_, member| member.has_joined);
        self.generation += 1;
        self.phase = Phase::Syncing;
        if !self.members.contains_key(&self.leader) {
            self.leader = self.members.keys().next().cloned().unwrap_or_default();
        }
        let all_support = |name: &str| self.members.values().all(|member| member.supports(name));
        let mut offered = self.members.values().next().into_iter().flat_map(|first| &first.protocols);
        self.protocol =
            offered.find(|protocol| all_support(&protocol.name)).map_or_else(String::new, |found| found.name.clone());
        for member in self.members.values_mut() {
            member.assignment.clear();
            member.last_heartbeat = now;
        }
        true
    }

    /// Records a heartbeat from a member. An error if the member is unknown or names another generation.
    pub fn heartbeat(&mut self, id: &str, generation: i32, now: Instant) -> ApiResult<()> {
        let member = self.members.get_mut(id).ok_or(ErrorCode::UnknownMemberId)?;
        member.last_heartbeat = now;
        if generation == self.generation { Ok(()) } else { Err(ErrorCode::IllegalGeneration) }
    }

    /// Stores the assignments if they come from the leader.
    pub fn assign(&mut self, from: &str, assignments: Vec<(String, Vec<u8>)>) {
        if self.phase != Phase::Syncing || self.leader != from {
            return;
        }
        for (id, assignment) in assignments {
            if let Some(member) = self.members.get_mut(&id) {
                member.assignment = assignment;
            }
        }
        self.phase = Phase::Stable;
    }

    pub fn leave(&mut self, id: &str, now: Instant) -> ApiResult<()> {
        self.members.remove(id).ok_or(ErrorCode::UnknownMemberId)?;
        self.on_member_removed(now);
        Ok(())
    }

    /// Removes members whose session timeout has passed, and ends a joining phase whose time is up. Returns whether anything has changed.
    pub fn check_timeouts(&mut self, now: Instant) -> bool {
        let before = self.members.len();
        let is_joining = self.phase == Phase::Joining;
        // A member that has joined sends nothing while it waits for the others.
        self.members
            .retain(|_, member| (is_joining && member.has_joined) || now - member.last_heartbeat <= member.session);
        if self.members.len() < before {
            self.on_member_removed(now);
            return true;
        }
        self.try_complete_join(now)
    }

    fn on_member_removed(&mut self, now: Instant) {
        if self.phase != Phase::Joining && !self.members.is_empty() {
            self.start_rebalance(now);
        }
        self.try_complete_join(now);
    }

    /// The group's state by Kafka's name.
    pub fn state(&self) -> &'static str {
        match self.phase {
            Phase::Joining => "PreparingRebalance",
            Phase::Syncing => "CompletingRebalance",
            Phase::Stable => "Stable",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: Duration = Duration::from_secs(10);
    const REBALANCE: Duration = Duration::from_secs(60);

    fn member(protocols: &[&str], now: Instant) -> Member {
        let protocol = |name: &&str| Protocol { name: name.to_string(), metadata: vec![] };
        Member {
            client_id: "client".into(),
            client_host: "host".into(),
            session: SESSION,
            rebalance: REBALANCE,
            protocols: protocols.iter().map(protocol).collect(),
            assignment: vec![],
            last_heartbeat: now,
            has_joined: false,
        }
    }

    fn shows(group: &Group) -> String {
        let members: Vec<_> = group.members.keys().map(String::as_str).collect();
        format!("{} {} {} {}", group.generation, group.state(), group.protocol, members.join("+"))
    }

    #[test]
    fn second_member_triggers_a_rebalance() {
        let now = Instant::now();
        let mut group = Group::new("consumer".into(), now);
        group.join("a", member(&["range", "sticky"], now), now).expect("joins");
        assert_eq!(shows(&group), "1 CompletingRebalance range a");
        group.assign("a", vec![("a".into(), vec![1])]);
        assert_eq!(shows(&group), "1 Stable range a");
        group.join("b", member(&["sticky"], now), now).expect("joins");
        assert_eq!(shows(&group), "1 PreparingRebalance range a+b");
        group.join("a", member(&["range", "sticky"], now), now).expect("joins again");
        assert_eq!(shows(&group), "2 CompletingRebalance sticky a+b");
        assert_eq!(group.heartbeat("a", 1, now), Err(ErrorCode::IllegalGeneration));
        assert_eq!(group.heartbeat("b", 2, now), Ok(()));
        assert_eq!(group.join("c", member(&["range"], now), now), Err(ErrorCode::InconsistentGroupProtocol));
        group.leave("a", now).expect("was a member");
        group.join("b", member(&["sticky"], now), now).expect("joins again");
        assert_eq!(shows(&group), "3 CompletingRebalance sticky b");
    }

    #[test]
    fn members_are_removed_after_session_or_rebalance_timeout() {
        let now = Instant::now();
        let mut group = Group::new("consumer".into(), now);
        group.join("a", member(&["range"], now), now).expect("joins");
        group.join("b", member(&["range"], now), now).expect("joins");
        let later = now + SESSION + Duration::from_secs(1);
        assert!(group.check_timeouts(later), "a has not come back and is silent");
        assert_eq!(shows(&group), "2 CompletingRebalance range b");
        group.join("c", member(&["range"], later), later).expect("joins");
        group.heartbeat("b", 2, later + REBALANCE).expect("b lives, but does not join");
        assert!(group.check_timeouts(later + REBALANCE));
        assert_eq!(shows(&group), "3 CompletingRebalance range c");
    }
}
