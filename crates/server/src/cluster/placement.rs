//! Placement: the nodes and ports of a pipeline's next attempt. Like [`decide`](super::decide), it is pure.
//!
//! An attempt dies with any of its nodes, so it gets several only if it asks for processes or is larger than a node. The number of its
//! workers never depends on the placement, and a node may get more of them than it has slots. A node with enough memory comes
//! before one with more free slots.

use super::load::{Loads, process_memory};
use super::record::{Deployment, Event, Member, Name, Spec};
use super::releases::is_older;
use super::state::{Follower, Node, Pipeline, State, nodes_of};
use highwater_core::time::Epoch;
use std::cmp::Reverse;

/// Number of worker threads that one process can have.
const THREADS_MAX: u32 = 1024;

/// Number of processes that an attempt on several nodes can have on one of them. Each process is connected to all others.
const PROCESSES_MAX: u32 = 4;

/// The next attempt of a pipeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    /// Number of the attempt.
    pub attempt: u64,
    /// Number of the record with the desired state.
    pub spec: u64,
    /// Its version and parallelism.
    pub deployment: Deployment,
    /// The follower whose processes it adopts.
    pub follower: Option<u64>,
    /// The node of process 0.
    pub node: Name,
    /// The processes, if they are on several nodes.
    pub members: Vec<Member>,
    /// The load that it puts on its nodes.
    pub(crate) loads: Loads,
}

impl Placement {
    /// Chooses among the nodes that are `ready`. `planned` are attempts that are not in `state` yet, and `others` is the load
    /// of the other pipelines in `state`. None if no node can take it.
    pub(crate) fn choose(
        state: &State,
        pipeline: &Pipeline,
        mut ready: Vec<&Node>,
        others: &Loads,
        planned: &[Placement],
    ) -> Option<Placement> {
        let (recorded, last) = (pipeline.spec.as_ref()?, pipeline.last());
        // a standalone server may have been renamed
        let only = pipeline
            .definition(recorded.spec.version)
            .and_then(|known| known.node.as_ref())
            .filter(|_| state.nodes.len() > 1);
        ready.retain(|node| only.is_none_or(|only| *only == node.node.name));
        let loads = planned.iter().fold(others.clone(), |all, other| all.plus(&other.loads));
        ready.sort_by_cached_key(|Node { node, .. }| {
            let load = loads.on(&node.name);
            let free = i64::from(node.slots) - i64::from(load.workers);
            // an older program may not read what a newer one has stored
            let is_downgrade = last.is_some_and(|last| is_older(&node.version, &last.program));
            let failures = failures_on(pipeline, &node.name);
            // one failure says little about a node, and avoiding it would leave the cluster unbalanced
            (
                is_downgrade,
                failures > 1,
                load.memory_shortage(node, process_memory(pipeline, recorded.spec.version)),
                Reverse(free),
                failures,
                load.memory,
                node.name.clone(),
            )
        });
        let first = &ready.first()?.node;
        let attempt = last.map_or(0, |last| last.number) + 1;
        let deployment = recorded.spec.deployment();
        let whole = Placement {
            attempt,
            spec: recorded.record,
            deployment,
            follower: None,
            node: first.name.clone(),
            members: Vec::new(),
            loads: Loads::of_deployment(pipeline, deployment, &first.name, &[]),
        };
        // a poison row can be isolated only on a single node
        if pipeline.restarts(Some(recorded.record)).has_crashed() {
            return Some(whole);
        }
        ready.retain(|other| other.node.version == first.version);
        Some(whole.spread(pipeline, &ready, state, planned).unwrap_or(whole))
    }

    /// Assigns processes and mesh ports to the first of `nodes`. None if one node is enough, or if one has too few free ports.
    fn spread(&self, pipeline: &Pipeline, nodes: &[&Node], state: &State, planned: &[Placement]) -> Option<Placement> {
        let layout = Layout::choose(&pipeline.spec.as_ref()?.spec, nodes).filter(|layout| layout.nodes > 1)?;
        let others = state.pipelines.values().filter(|other| !std::ptr::eq(*other, pipeline));
        let followers = others.clone().filter_map(|other| state.follower(other)).map(|follower| &follower.attempt);
        let running = others.filter_map(Pipeline::open).chain(followers).flat_map(|open| &open.members);
        let existing: Vec<&Member> = running.chain(planned.iter().flat_map(|other| &other.members)).collect();
        let mut members = Vec::<Member>::new();
        for (Node { node, .. }, processes) in nodes.iter().zip(layout.processes_by_node()) {
            let taken: Vec<&str> = existing.iter().copied().chain(&members).flat_map(Member::addresses).collect();
            let ports = node.mesh_ports.map(|(first, last)| first..=last)?;
            // each attempt begins elsewhere in the range, because another program or a frozen predecessor may have a port
            let start = (self.spec * 7 + self.attempt * u64::from(processes)) as usize % ports.len().max(1);
            let ports = ports.clone().skip(start).chain(ports.take(start));
            let mut free = ports
                .map(|port| format!("{}:{port}", node.advertised_host()))
                .filter(|address| !taken.contains(&address.as_str()));
            let address = free.next()?;
            let more_addresses = (1..processes).map(|_| free.next()).collect::<Option<_>>()?;
            members.push(Member { node: node.name.clone(), address, more_addresses, workers: layout.threads });
        }
        Some(Placement {
            loads: Loads::of_deployment(pipeline, self.deployment, &self.node, &members),
            members,
            ..self.clone()
        })
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &Name> {
        nodes_of(Some(&self.node), &self.members)
    }

    /// The event that schedules the attempt, unless `state` has changed meanwhile. `checkpoint` is the pipeline's newest one.
    pub fn event(&self, state: &State, name: &Name, checkpoint: Option<Epoch>) -> Option<Event> {
        let pipeline = state.pipelines.get(name).filter(|pipeline| pipeline.open().is_none())?;
        let recorded = pipeline.interrupted_spec().or_else(|| pipeline.spec.clone());
        let spec = recorded.filter(|recorded| recorded.record == self.spec)?.spec;
        if self.follower.is_some() && self.follower != state.follower(pipeline).map(Follower::number) {
            return None;
        }
        // An interrupted version has used up its options, and those of the new version stay pending.
        let (first_start, first) = match pipeline.interrupted_spec() {
            Some(_) => (pipeline.last()?.first_start.clone(), false),
            None => (spec.first_start.map(|options| options.key), pipeline.is_first_start(checkpoint)),
        };
        let program = &state.nodes.get(&self.node)?.node.version;
        let is_ready =
            |name| state.nodes.get(name).is_some_and(|node| node.drained.is_none() && node.node.version == *program);
        let is_next = pipeline.last().map_or(0, |last| last.number) + 1 == self.attempt;
        (is_next && self.nodes().all(is_ready)).then(|| Event::Place {
            pipeline: name.clone(),
            attempt: self.attempt,
            spec: self.spec,
            version: self.deployment.version,
            node: Some(self.node.clone()),
            members: self.members.clone(),
            program: program.clone(),
            checkpoint,
            first_start,
            first,
            deployment: Some(self.deployment),
            follower: self.follower,
        })
    }
}

/// A division of a pipeline's workers into equal processes, and of these among nodes.
#[derive(Clone, Copy)]
struct Layout {
    nodes: u32,
    processes: u32,
    threads: u32,
}

impl Layout {
    /// The layout of `spec` on the first of `nodes`. In the order of priority, it has a node for each requested process, exceeds the
    /// slots of a node by the least, and has the fewest processes.
    fn choose(spec: &Spec, nodes: &[&Node]) -> Option<Layout> {
        let workers = spec.slots();
        let layouts = (1..=workers.min(nodes.len() as u32)).flat_map(|nodes| {
            let most = if nodes > 1 { nodes * PROCESSES_MAX } else { nodes };
            let counts = (nodes..=most).filter(move |processes| workers.is_multiple_of(*processes));
            counts.map(move |processes| Layout { nodes, processes, threads: workers / processes })
        });
        layouts.filter(|layout| layout.threads <= THREADS_MAX).min_by_key(|layout| {
            let parts = layout.processes_by_node().zip(nodes);
            let excess =
                parts.map(|(processes, node)| (processes * layout.threads).saturating_sub(node.node.slots)).max();
            (u32::from(spec.processes).saturating_sub(layout.nodes), excess, layout.processes)
        })
    }

    fn processes_by_node(self) -> impl Iterator<Item = u32> {
        (0..self.nodes).map(move |index| (self.processes - index).div_ceil(self.nodes))
    }
}

/// The number of the latest attempts of `pipeline` that have all failed on `node`. A refusal by an external system is not the node's fault.
fn failures_on(pipeline: &Pipeline, node: &Name) -> usize {
    let on_node = pipeline.attempts.iter().rev().take_while(|attempt| attempt.index_of(node).is_some());
    let ends = on_node.map_while(|attempt| attempt.end.as_ref());
    ends.take_while(|(_, _, end)| end.error.is_some() && !end.is_refusal()).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::{self, Ended, Outcome, Record};
    use crate::problem::Problem;
    use highwater_core::error::Error;

    /// The nodes `a`, `b` … with four slots and these versions of the program, and a pipeline `p`.
    fn cluster(versions: &[&str], processes: u16, workers: u16) -> State {
        let join = |(version, name): (&&str, char)| {
            let (name, address, host) =
                (Name::new(&name.to_string()).unwrap(), "https://one:1".to_owned(), String::new());
            let (version, mesh_ports) = ((*version).to_owned(), Some((10, 13)));
            Event::Join(record::Node {
                name,
                address,
                host,
                process: 1,
                start_ticks: 1,
                slots: 4,
                memory: Some(1 << 30),
                version,
                mesh_ports,
            })
        };
        let spec = Spec::running(Deployment { version: 1, workers, processes });
        let events = versions.iter().zip('a'..).map(join).chain([Event::SetSpec {
            pipeline: Name::new("p").unwrap(),
            spec,
            request: None,
        }]);
        let mut state = State::default();
        events.zip(1..).for_each(|(event, number)| state.apply(number, &Record { at: 0, by: None, event }));
        state
    }

    fn choose(state: &State, planned: &[Placement]) -> Placement {
        Placement::choose(
            state,
            state.pipelines.values().next().unwrap(),
            state.nodes.values().collect(),
            &Loads::of_cluster(state),
            planned,
        )
        .unwrap()
    }

    fn describe(placement: &Placement) -> String {
        placement.nodes().map(|node| format!("{node}{}", placement.loads.on(node).workers)).collect()
    }

    #[test]
    fn uses_several_nodes_if_requested_or_needed() {
        for (processes, workers, nodes) in
            [(1, 4, "a4"), (2, 1, "a1b1"), (1, 6, "a3b3"), (1, 30, "a10b10c10"), (4, 1, "a2b1c1"), (1, 13, "a13")]
        {
            assert_eq!(describe(&choose(&cluster(&["1"; 3], processes, workers), &[])), nodes);
        }
    }

    #[test]
    fn nodes_get_unequal_numbers_of_workers() {
        assert_eq!(describe(&choose(&cluster(&["1"; 2], 3, 1), &[])), "a2b1");
        assert_eq!(describe(&choose(&cluster(&["1"; 2], 1, 9), &[])), "a6b3");
    }

    #[test]
    fn enough_memory_comes_before_free_slots() {
        let mut state = cluster(&["1"; 2], 1, 1);
        let first = &mut state.nodes.values_mut().next().unwrap().node;
        first.slots = 16;
        first.memory = Some(300 << 20);
        let mut planned = Vec::new();
        (0..3).for_each(|_| planned.push(choose(&state, &planned)));
        assert_eq!(planned.iter().map(describe).collect::<Vec<_>>(), ["a1", "a1", "b1"]);
    }

    #[test]
    fn the_best_node_is_avoided_only_after_repeated_failures_that_it_may_have_caused() {
        for (error, expected) in [(Error::unavailable("no route"), "a1a1b1"), (Error::invalid("denied"), "a1a1a1")] {
            let mut state = cluster(&["1"; 2], 1, 1);
            state.nodes.values_mut().next().unwrap().node.slots = 16;
            let mut chosen = String::new();
            for attempt in 1..=3 {
                let (pipeline, placement) = (Name::new("p").unwrap(), choose(&state, &[]));
                chosen += &describe(&placement);
                let end = Ended {
                    how: Outcome::Failed,
                    error: Some(Problem::of(&error)),
                    checkpoint: None,
                    restart: true,
                    pause_ms: 0,
                    restarts: Default::default(),
                    is_undone: false,
                };
                let events =
                    [placement.event(&state, &pipeline, None).unwrap(), Event::Ended { pipeline, attempt, end }];
                for (event, number) in events.into_iter().zip(10 * attempt..) {
                    state.apply(number, &Record { at: 0, by: None, event });
                }
            }
            assert_eq!(chosen, expected);
        }
    }

    #[test]
    fn ports_are_unique() {
        let (state, mut planned) = (cluster(&["1"; 3], 2, 1), Vec::new());
        (0..3).for_each(|_| planned.push(choose(&state, &planned)));
        assert_eq!(planned.iter().map(describe).collect::<Vec<_>>(), ["a1b1", "c1a1", "b2"]);
        let mut addresses: Vec<&str> =
            planned.iter().flat_map(|of| &of.members).map(|member| member.address.as_str()).collect();
        addresses.sort_unstable();
        assert_eq!(addresses, ["one:10", "one:11", "one:12", "one:13"]);
    }

    #[test]
    fn attempt_uses_one_program_version_and_avoids_downgrades() {
        assert_eq!(describe(&choose(&cluster(&["0.9.0", "0.10.0", "0.9.0"], 2, 1), &[])), "a1c1");
        let mut state = cluster(&["0.10.0", "0.9.0", "0.9.0"], 2, 1);
        let event = choose(&state, &[]).event(&state, &Name::new("p").unwrap(), None).unwrap();
        state.apply(9, &Record { at: 0, by: None, event });
        assert_eq!(describe(&choose(&state, &[])), "a2");
    }

    #[test]
    fn upgraded_pipeline_stays_on_upgraded_nodes() {
        for (old, new) in [("1.0.0", "1.1.0"), ("0.9.0", "0.10.0")] {
            let mut state = cluster(&[new, old, new], 2, 1);
            let event = choose(&state, &[]).event(&state, &Name::new("p").unwrap(), None).unwrap();
            state.apply(9, &Record { at: 0, by: None, event });
            assert_eq!(describe(&choose(&state, &[])), "a1c1", "although b has the most free slots");
        }
    }
}
