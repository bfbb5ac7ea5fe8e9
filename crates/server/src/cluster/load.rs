//! The workers and the memory that attempts take on each node, as far as the log shows.

use super::record::{Deployment, Member, Name, Node};
use super::state::{Attempt, Pipeline, State};
use std::collections::BTreeMap;

/// The memory that is set aside for a process without a `memory_limit`.
pub const PROCESS_BYTES: u64 = 128 << 20;

/// The load on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Load {
    pub workers: u32,
    pub processes: u32,
    /// A sum of limits, each of which can be as large as 64 bits allow.
    pub memory: u128,
}

impl Load {
    /// The bytes that `node` lacks for this load and `more` bytes.
    pub fn memory_shortage(self, node: &Node, more: u128) -> u128 {
        node.memory.map_or(0, |limit| (self.memory + more).saturating_sub(limit.into()))
    }
}

/// The load on each node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Loads(BTreeMap<Name, Load>);

impl Loads {
    /// The load of all open attempts and their followers.
    pub fn of_cluster(state: &State) -> Loads {
        state.pipelines.values().fold(Loads::default(), |all, pipeline| {
            all.plus(&Loads::of_pipeline(state, pipeline)).plus(&Loads::of_follower(state, pipeline))
        })
    }

    /// The load of all pipelines but `pipeline`.
    pub fn of_others(state: &State, pipeline: &Pipeline) -> Loads {
        Loads::of_cluster(state).minus(&Loads::of_pipeline(state, pipeline)).minus(&Loads::of_follower(state, pipeline))
    }

    /// The load of the open attempt of `pipeline`.
    pub fn of_pipeline(state: &State, pipeline: &Pipeline) -> Loads {
        pipeline.open().map(|open| Loads::of_attempt(state, pipeline, open)).unwrap_or_default()
    }

    /// The load of the follower of `pipeline`.
    pub fn of_follower(state: &State, pipeline: &Pipeline) -> Loads {
        state
            .follower(pipeline)
            .map(|follower| Loads::of_attempt(state, pipeline, &follower.attempt))
            .unwrap_or_default()
    }

    /// The load of `attempt` on the servers that still have it.
    pub fn of_attempt(state: &State, pipeline: &Pipeline, attempt: &Attempt) -> Loads {
        let deployment = attempt.deployment.or(pipeline.spec.as_ref().map(|recorded| recorded.spec.deployment()));
        let (Some(deployment), Some(first)) = (deployment, &attempt.node) else { return Loads::default() };
        let mut loads = Loads::of_deployment(pipeline, deployment, first, &attempt.members);
        loads.0.retain(|node, _| state.holder(attempt, node).is_some());
        loads
    }

    /// The load of a `deployment` of `pipeline` that runs on `members`, or on `first` alone if there are none.
    pub fn of_deployment(pipeline: &Pipeline, deployment: Deployment, first: &Name, members: &[Member]) -> Loads {
        let load = |processes: u32, threads: u32| Load {
            workers: processes * threads,
            processes,
            memory: u128::from(processes) * process_memory(pipeline, deployment.version),
        };
        if members.is_empty() {
            return Loads(BTreeMap::from([(
                first.clone(),
                load(deployment.processes.into(), deployment.workers.into()),
            )]));
        }
        let of_member =
            |member: &Member| (member.node.clone(), load(member.addresses().count() as u32, member.workers));
        Loads(members.iter().map(of_member).collect())
    }

    pub fn on(&self, node: &Name) -> Load {
        self.0.get(node).copied().unwrap_or_default()
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Name> {
        self.0.keys()
    }

    pub fn plus(mut self, more: &Loads) -> Loads {
        for (node, more) in &more.0 {
            let load = self.0.entry(node.clone()).or_default();
            load.workers += more.workers;
            load.processes += more.processes;
            load.memory += more.memory;
        }
        self
    }

    /// These loads without `part`, which they include.
    pub fn minus(mut self, part: &Loads) -> Loads {
        for (node, load) in &mut self.0 {
            let part = part.on(node);
            load.workers -= part.workers;
            load.processes -= part.processes;
            load.memory -= part.memory;
        }
        self
    }
}

/// The `memory_limit` of a version of `pipeline`.
pub fn memory_limit(pipeline: &Pipeline, version: u64) -> Option<u64> {
    pipeline.definition(version)?.memory_limit
}

/// The bytes that one process of that version counts for.
pub fn process_memory(pipeline: &Pipeline, version: u64) -> u128 {
    memory_limit(pipeline, version).unwrap_or(PROCESS_BYTES).into()
}
