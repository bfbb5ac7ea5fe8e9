//! State of the cluster, folded from its log: the nodes, the leader, and each pipeline with its desired state, definitions and attempts.

mod followers;

pub use followers::{Course, Follower};

use super::record::{
    self, Definition, Deployment, DesiredStatus, Ended, Event, FirstStart, Leader, Member, Name, Outcome, Record,
    Request, Rollback, Spec, Upgrade,
};
use crate::restarts::Restarts;
use highwater_core::error::{Error, ErrorKind, Result, nearest};
use highwater_core::time::{Epoch, Micros};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Attempts that are remembered for each pipeline.
const ATTEMPTS_MAX: usize = 20;

/// Versions that are remembered for each pipeline, the current one included.
const VERSIONS_MAX: usize = 20;

/// Requests that are remembered for each pipeline.
const REQUESTS_MAX: usize = 20;

/// Changes of desired states and drains that are remembered for the audit.
pub const CHANGES_MAX: usize = 200;

/// Number of failed attempts after which a change is rolled back even if its error is transient.
const UPGRADE_FAILURES_MAX: usize = 3;

/// The state of the cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct State {
    /// The newest leader, and the number of its record.
    pub leader: Option<(u64, Leader)>,
    /// The newest record that challenges this leader.
    pub challenge: Option<u64>,
    /// The nodes that have joined and not left.
    pub nodes: BTreeMap<Name, Node>,
    /// The pipelines, those included that were deleted: their attempts are still counted.
    pub pipelines: BTreeMap<Name, Pipeline>,
    /// The newest records that set a desired state or drain a node, with their numbers.
    pub changes: VecDeque<(u64, Arc<Record>)>,
}

/// A node.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// Number of the record with which it joined.
    pub joined: u64,
    /// Time of that record.
    pub at: Micros,
    /// The node's own description.
    pub node: record::Node,
    /// Number of the record that drains it, if it gets no new attempts.
    pub drained: Option<u64>,
}

/// A pipeline.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Pipeline {
    /// Definitions of the pipeline, by version.
    pub versions: BTreeMap<u64, Version>,
    /// The desired state. None between the record of the first definition and that of the first desired state.
    pub spec: Option<SpecRecord>,
    /// The newest attempts, in order.
    pub attempts: VecDeque<Attempt>,
    /// The newest followers, in order.
    pub followers: VecDeque<Follower>,
    /// The newest requests that may be repeated, each with the number of its record.
    pub requests: VecDeque<(u64, Request)>,
}

/// A version of a definition.
#[derive(Debug, Clone, PartialEq)]
pub struct Version {
    /// Number of its record.
    pub record: u64,
    /// Time at which it was submitted.
    pub at: Micros,
    /// The definition's metadata.
    pub definition: Definition,
}

/// A desired state, with the number and time of its record.
#[derive(Debug, Clone, PartialEq)]
pub struct SpecRecord {
    /// Number of its record.
    pub record: u64,
    /// Time of the record.
    pub at: Micros,
    /// The desired state.
    pub spec: Spec,
}

/// An attempt to run a pipeline.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Attempt {
    /// Number of the attempt, from 1.
    pub number: u64,
    /// Number of its record.
    pub record: u64,
    /// Time at which the attempt was scheduled.
    pub at: Micros,
    /// Number of the [`Event::SetSpec`] record that the attempt carries out.
    pub spec: u64,
    /// Version of the definition.
    pub version: u64,
    /// The node that runs it. None if its server had no name.
    pub node: Option<Name>,
    /// The processes, if they are on several nodes.
    pub members: Vec<Member>,
    /// Version of the program.
    pub program: String,
    /// The pipeline's newest checkpoint before it.
    pub checkpoint: Option<Epoch>,
    /// Key of the first-start options in the desired state.
    pub first_start: Option<String>,
    /// True if the attempt was started with these options.
    pub first: bool,
    /// Its version and parallelism, if the log still tells them.
    pub deployment: Option<Deployment>,
    /// The follower whose processes it has adopted.
    pub follower: Option<u64>,
    /// The reason why the leader has given up handing it over, with the number of that record.
    pub restart: Option<(u64, String)>,
    /// The end of the attempt, with the number and time of its record. None while it runs.
    pub end: Option<(u64, Micros, Ended)>,
}

impl Attempt {
    /// The nodes with its processes, that of process 0 first.
    pub fn nodes(&self) -> impl Iterator<Item = &Name> {
        nodes_of(self.node.as_ref(), &self.members)
    }

    /// Index of `node` in [`Attempt::nodes`].
    pub fn index_of(&self, node: &Name) -> Option<usize> {
        self.nodes().position(|known| known == node)
    }

    /// Index of the first process on the node at `index` in [`Attempt::nodes`].
    pub fn first_process(&self, index: usize) -> usize {
        self.members.iter().take(index).flat_map(Member::addresses).count()
    }
}

impl State {
    /// Applies record `number`.
    pub fn apply(&mut self, number: u64, record: &Record) {
        let at = record.at;
        if matches!(record.event, Event::SetSpec { .. } | Event::Drain { .. }) {
            self.changes.push_back((number, Arc::new(record.clone())));
            self.changes.drain(..self.changes.len().saturating_sub(CHANGES_MAX));
        }
        match &record.event {
            Event::Join(node) => {
                let joined = Node { joined: number, at, node: node.clone(), drained: None };
                self.nodes.insert(node.name.clone(), joined);
            }
            Event::Drain { node } => {
                self.nodes.get_mut(node).into_iter().for_each(|node| node.drained = Some(number));
            }
            Event::Leave { node, joined } => {
                self.nodes.retain(|name, known| name != node || known.joined != *joined);
            }
            Event::Challenge { term } if *term == self.term() => self.challenge = Some(number),
            Event::Challenge { .. } => {}
            Event::Lead(leader) => (self.leader, self.challenge) = (Some((number, leader.clone())), None),
            Event::Define { pipeline, version, definition } => {
                let versions = &mut self.pipelines.entry(pipeline.clone()).or_default().versions;
                versions.insert(*version, Version { record: number, at, definition: definition.clone() });
            }
            Event::SetSpec { pipeline, spec, request } => {
                let known = self.pipelines.entry(pipeline.clone()).or_default();
                known.spec = Some(SpecRecord { record: number, at, spec: spec.clone() });
                if let Some(kept) = known.attempts.iter_mut().find(|attempt| Some(attempt.number) == spec.keeps) {
                    kept.spec = number;
                }
                known.requests.extend(request.iter().map(|request| (number, request.clone())));
                if known.requests.len() > REQUESTS_MAX {
                    known.requests.pop_front();
                }
                let previous = spec.upgrade.and_then(|upgrade| Some(upgrade.previous?.version));
                let oldest_needed = spec.version.min(previous.unwrap_or(u64::MAX));
                while known.versions.len() > VERSIONS_MAX
                    && known.versions.first_key_value().is_some_and(|(version, _)| *version < oldest_needed)
                {
                    known.versions.pop_first();
                }
            }
            Event::Place {
                pipeline,
                attempt,
                spec,
                version,
                node,
                members,
                program,
                checkpoint,
                first_start,
                first,
                deployment,
                follower,
            } => {
                let known = self.pipelines.entry(pipeline.clone()).or_default();
                let desired = known.spec.as_ref().filter(|recorded| recorded.record == *spec);
                let deployment = deployment.or(desired.map(|recorded| recorded.spec.deployment()));
                known.attempts.push_back(Attempt {
                    number: *attempt,
                    record: number,
                    at,
                    spec: *spec,
                    version: *version,
                    node: node.clone(),
                    members: members.clone(),
                    program: program.clone(),
                    checkpoint: *checkpoint,
                    first_start: first_start.clone(),
                    first: *first,
                    deployment,
                    follower: *follower,
                    restart: None,
                    end: None,
                });
                if known.attempts.len() > ATTEMPTS_MAX {
                    known.attempts.pop_front();
                }
            }
            Event::Ended { pipeline, attempt, end } => {
                let known = self.pipelines.entry(pipeline.clone()).or_default();
                let ended = known.attempts.iter_mut().find(|known| known.number == *attempt);
                ended.into_iter().for_each(|ended| ended.end = Some((number, at, end.clone())));
            }
            Event::Handover { pipeline, step } => {
                self.pipelines.entry(pipeline.clone()).or_default().apply_handover(number, at, step);
            }
        }
    }

    /// Numbers of the records that are needed to restore this state.
    pub fn records(&self) -> BTreeSet<u64> {
        let mut records: BTreeSet<u64> = self.leader.iter().map(|(number, _)| *number).chain(self.challenge).collect();
        records.extend(self.nodes.values().flat_map(|node| [Some(node.joined), node.drained]).flatten());
        records.extend(self.changes.iter().map(|(number, _)| *number));
        for pipeline in self.pipelines.values() {
            records.extend(pipeline.versions.values().map(|version| version.record));
            records.extend(pipeline.spec.iter().map(|spec| spec.record));
            records.extend(pipeline.requests.iter().map(|(number, _)| *number));
            records.extend(pipeline.attempts.iter().map(|attempt| attempt.record));
            records.extend(pipeline.attempts.iter().filter_map(|attempt| Some(attempt.end.as_ref()?.0)));
            records.extend(pipeline.handover_records());
        }
        records
    }

    /// The term of the newest leader; 0 before the first.
    pub fn term(&self) -> u64 {
        self.leader.as_ref().map_or(0, |(_, leader)| leader.term)
    }

    /// Identifies the cluster; empty before its first leader.
    pub fn cluster(&self) -> &str {
        self.leader.as_ref().map_or("", |(_, leader)| &leader.cluster)
    }

    /// The node that leads. None if it has left, was started again since, or had no name: then there is no leader.
    pub fn leading(&self) -> Option<&Node> {
        let (number, leader) = self.leader.as_ref()?;
        self.nodes.get(leader.node.as_ref()?).filter(|node| node.joined < *number)
    }

    /// True if the leader of `term` can be challenged: it is the current leader, and no challenge is pending.
    pub fn can_challenge(&self, term: u64) -> bool {
        self.term() == term && self.challenge.is_none()
    }

    /// The event that rolls back the failed change of pipeline `name`, if that is due.
    pub fn rollback(&self, name: &Name) -> Option<Event> {
        let pipeline = self.pipelines.get(name)?;
        let spec = pipeline.rollback()?;
        let keeps = self.attempt_to_keep(pipeline, &spec).map(|open| open.number);
        Some(Event::SetSpec { pipeline: name.clone(), spec: Spec { keeps, ..spec }, request: None })
    }

    /// The event that moves `attempt` of pipeline `name`, unless it has ended or is stopping. The desired state is repeated, as for a
    /// restart.
    pub fn rebalance(&self, name: &Name, attempt: u64) -> Option<Event> {
        let pipeline = self.pipelines.get(name)?;
        let recorded = pipeline.spec.as_ref()?;
        pipeline.open().filter(|open| open.number == attempt && open.spec == recorded.record)?;
        let spec = Spec { upgrade: None, rebalanced: true, restart: None, keeps: None, ..recorded.spec.clone() };
        Some(Event::SetSpec { pipeline: name.clone(), spec, request: None })
    }

    /// True if `attempt` of a pipeline has not ended.
    pub fn is_open(&self, pipeline: &Name, attempt: u64) -> bool {
        let open = self.pipelines.get(pipeline).and_then(Pipeline::open);
        open.is_some_and(|open| open.number == attempt)
    }

    /// The server of `node` that has a process of `attempt`. None if it has none, has left, or was started again since.
    pub fn holder(&self, attempt: &Attempt, node: &Name) -> Option<&Node> {
        attempt.index_of(node).and(self.nodes.get(node)).filter(|node| node.joined < attempt.record)
    }

    /// The servers with the processes of `attempt`. None if one of them has left or was started again since.
    pub fn holders(&self, attempt: &Attempt) -> Option<Vec<&Node>> {
        attempt.node.as_ref().and(attempt.nodes().map(|node| self.holder(attempt, node)).collect())
    }

    /// True if `attempt` has to move, because one of its nodes is drained or has left.
    pub fn is_evicted(&self, attempt: &Attempt) -> bool {
        self.holders(attempt).is_none_or(|holders| holders.iter().any(|node| node.drained.is_some()))
    }

    /// The pipelines that have a process on `node`.
    pub fn on_node<'a>(&'a self, node: &'a Name) -> impl Iterator<Item = (&'a Name, &'a Pipeline)> {
        self.pipelines
            .iter()
            .filter(move |(_, pipeline)| pipeline.open().is_some_and(|open| self.holder(open, node).is_some()))
    }

    /// The pipelines that are not deleted.
    pub fn listed(&self) -> impl Iterator<Item = (&Name, &Pipeline)> {
        self.pipelines.iter().filter(|(_, pipeline)| pipeline.is_listed())
    }

    /// The name and the present version of each pipeline that is not deleted.
    pub(crate) fn present_versions(&self) -> Vec<(Name, u64)> {
        self.listed().filter_map(|(name, known)| Some((name.clone(), known.spec.as_ref()?.spec.version))).collect()
    }

    /// The request with `key` that was applied before, and its pipeline.
    pub fn request(&self, key: &str) -> Option<(&Name, &Request)> {
        self.pipelines.iter().find_map(|(name, pipeline)| {
            let found = pipeline.requests.iter().find(|(_, request)| request.key == key);
            found.map(|(_, request)| (name, request))
        })
    }
}

impl Pipeline {
    /// False if the pipeline was deleted, or has no desired state yet.
    pub fn is_listed(&self) -> bool {
        self.spec.as_ref().is_some_and(|recorded| recorded.spec.state != DesiredStatus::Deleted)
    }

    /// The newest attempt.
    pub fn last(&self) -> Option<&Attempt> {
        self.attempts.back()
    }

    /// The newest attempt, unless it has ended.
    pub fn open(&self) -> Option<&Attempt> {
        self.last().filter(|last| last.end.is_none())
    }

    /// The definition of `version`.
    pub fn definition(&self, version: u64) -> Option<&Definition> {
        self.versions.get(&version).map(|version| &version.definition)
    }

    /// True if the desired state requires the pipeline to run.
    pub fn is_wanted(&self) -> bool {
        self.spec.as_ref().is_some_and(|recorded| recorded.spec.state == DesiredStatus::Running)
    }

    /// True if an attempt is to begin, now or after a pause.
    pub fn is_due(&self) -> bool {
        let Some(recorded) = self.spec.as_ref().filter(|recorded| recorded.spec.state == DesiredStatus::Running) else {
            return false;
        };
        let end = self.last().filter(|last| last.spec == recorded.record).and_then(|last| last.end.as_ref());
        end.is_none_or(|(_, _, end)| end.restart) || self.rollback().is_some()
    }

    /// The restart policy's counters for the desired state in record `spec`.
    pub(crate) fn restarts(&self, spec: Option<u64>) -> Restarts {
        let mut own = self.attempts.iter().rev().filter(|attempt| Some(attempt.spec) == spec);
        own.find_map(|attempt| attempt.end.as_ref()).map(|(_, _, end)| end.restarts.clone()).unwrap_or_default()
    }

    /// The upgrade options of the desired state, as long as none of its attempts has committed a checkpoint.
    /// `checkpoint` is the newest one now.
    pub fn pending_upgrade(&self, checkpoint: Option<Epoch>) -> Option<Upgrade> {
        let recorded = self.spec.as_ref()?;
        let own = || self.attempts.iter().filter(|attempt| attempt.spec == recorded.record);
        // an attempt that is no longer in the history may have committed
        let is_pending = own().count() < ATTEMPTS_MAX && own().all(|attempt| attempt.checkpoint == checkpoint);
        recorded.spec.upgrade.filter(|_| is_pending)
    }

    /// The desired state to go back to, if a change has failed before its first checkpoint, or on probation.
    pub fn rollback(&self) -> Option<Spec> {
        let recorded = self.spec.as_ref()?;
        let failure = |attempt: &Attempt| {
            let (_, _, end) = attempt.end.as_ref().filter(|_| attempt.spec == recorded.record)?;
            (end.how == Outcome::Failed).then(|| end.clone())
        };
        // Until the change has an attempt, its followers are the ones that try it.
        let tries: Vec<&Attempt> = if self.last()?.spec == recorded.record {
            self.attempts.iter().collect()
        } else {
            self.followers.iter().map(|follower| &follower.attempt).collect()
        };
        let last = failure(tries.last().copied()?)?;
        let upgrade = if last.is_undone { recorded.spec.upgrade } else { self.pending_upgrade(last.checkpoint) };
        let previous = upgrade?.previous?;
        let undo = || FirstStart { key: format!("undo-{}", recorded.record), undo: true, ..FirstStart::default() };
        let first_start = last.is_undone.then(undo);
        // A version that a user has gone back to has worked, so its retries are those of an outage.
        let is_return = recorded.spec.version < previous.version
            || recorded.spec.first_start.as_ref().is_some_and(|options| options.undo);
        let is_given_up =
            !last.restart || (!is_return && tries.into_iter().filter_map(failure).count() >= UPGRADE_FAILURES_MAX);
        let rollback = Rollback { failed: recorded.spec.deployment(), error: last.error? };
        let Spec { autoscale, standby, .. } = recorded.spec;
        is_given_up.then(|| Spec {
            autoscale,
            standby,
            first_start,
            owner: recorded.spec.owner.clone(),
            rollback: Some(Box::new(rollback)),
            ..Spec::running(previous)
        })
    }

    /// True if the next attempt gets the first-start options of the desired state, because no attempt with them has committed a checkpoint.
    /// `checkpoint` is the newest one now.
    pub fn is_first_start(&self, checkpoint: Option<Epoch>) -> bool {
        let Some(options) = self.spec.as_ref().and_then(|recorded| recorded.spec.first_start.as_ref()) else {
            return false;
        };
        match self.last().filter(|last| last.first_start.as_ref() == Some(&options.key)) {
            Some(last) => last.first && checkpoint <= last.checkpoint,
            None => true,
        }
    }
}

/// The nodes of an attempt, `first` being that of process 0. `members` is empty unless there are several.
pub(crate) fn nodes_of<'a>(first: Option<&'a Name>, members: &'a [Member]) -> impl Iterator<Item = &'a Name> {
    first.into_iter().chain(members.iter().skip(1).map(|member| &member.node))
}

/// The pipeline called `name`.
///
/// # Errors
/// [`ErrorKind::NotFound`] if there is none.
pub fn find_pipeline<'a>(state: &'a State, name: &Name) -> Result<&'a Pipeline> {
    if let Some(known) = state.pipelines.get(name).filter(|known| known.is_listed()) {
        return Ok(known);
    }
    let error = Error::new(ErrorKind::NotFound, format!("there is no pipeline '{name}'"));
    let names: Vec<&str> = state.listed().map(|(name, _)| name.as_str()).collect();
    Err(match (nearest(name.as_str(), names.iter().copied()), names.is_empty()) {
        (Some(near), _) => error.help(format!("did you mean '{near}'?")),
        (None, true) => error.help("the server has none yet: `highwater submit FILE`"),
        (None, false) => error.help("`highwater status` lists all pipelines"),
    })
}
