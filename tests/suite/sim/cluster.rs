//! Several servers in one store: who leads, who runs what. The rules are the real ones, on the real log; machines, links, clocks and
//! processes are simulated, and a seed decides what goes wrong with them.
//!
//! While it does, machines are killed, frozen and stopped, nodes lie in their heartbeats, links break in one direction or both, stores are slow or out of reach, processes
//! begin up to a minute late, and clocks run up to 40 % apart. People change their minds all along. Once nothing goes wrong any more there
//! must be one leader that stays, and each pipeline must run once or not at all, as was asked for last. Pipelines move one at a time, and
//! at most once after the last node has returned. Changes are handed over, and some pipelines have a standby.

mod followers;
mod handovers;
mod rebalancing;
mod scaling;

use followers::FollowerProcess;
use highwater_checkpoint::store::Store;
use highwater_server::cluster::contacts::{Contacts, HEARTBEAT_INTERVAL, HeartbeatOutcome, Identity};
use highwater_server::cluster::decide::{Action, Facts, LocalFollower, LocalState, Step, StopMode, decide};
use highwater_server::cluster::log::ClusterLog;
use highwater_server::cluster::record::{Deployment, DesiredStatus, Ended, Event, Name, Node, Outcome, Spec, Upgrade};
use highwater_server::cluster::state::{Attempt, Pipeline, State};
use highwater_server::cluster::transitions::Phase;
use highwater_server::restarts::Restarts;
use highwater_testkit::depth;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Seeds that are tried if nobody says how many.
const SEEDS: u64 = 150;

const MACHINES: usize = 5;
const PIPELINES: usize = 6;
const TICK: Duration = Duration::from_millis(200);
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
const REBALANCE_AFTER: Duration = Duration::from_secs(10);
const RESTORE: Duration = Duration::from_secs(2);
const BACKFILL: Duration = Duration::from_secs(30);

/// The longest time that a move takes while nothing goes wrong.
const MOVE: Duration = Duration::from_secs(15);

/// How long things go wrong, and how long the cluster then has to settle and to stay as it is.
const FAULTS: Duration = Duration::from_secs(400);
const SETTLED: Duration = Duration::from_secs(560);
const END: Duration = Duration::from_secs(620);

struct Machine {
    name: Name,
    /// Pace of its clock, and the time that it shows.
    pace: f64,
    clock: Duration,
    /// True if its clock stands still while it is frozen, as that of a virtual machine does.
    sleeps: bool,
    frozen: Duration,
    has_store: bool,
    /// Until then its heartbeats and answers claim any term and any record.
    lies: Duration,
    server: Option<Server>,
}

struct Server {
    log: ClusterLog,
    contacts: Contacts,
    local: BTreeMap<Name, LocalState>,
    processes: BTreeMap<Name, Process>,
    followers: BTreeMap<Name, LocalFollower>,
    following: BTreeMap<Name, FollowerProcess>,
    ended: BTreeMap<Name, Ended>,
    /// Its thread waits for the store until then, while others are still answered.
    busy: Duration,
    next_call: Duration,
    has_appended: bool,
    shutting_down: bool,
}

struct Process {
    attempt: u64,
    index: usize,
    processes: usize,
    /// When it last reached all other processes of its attempt.
    met: Duration,
    /// When it appends its `Start`, and whether it has.
    begins: Duration,
    begun: bool,
    stop: Option<StopMode>,
    /// The time from its beginning until its first result.
    startup: Duration,
    deployment: Deployment,
    /// The follower that it feeds, and the highest one that it has fed.
    admitted: Option<u64>,
    last_admitted: u64,
}

struct World {
    rng: StdRng,
    now: Duration,
    store: Store,
    machines: Vec<Machine>,
    /// Who hears whom.
    links: [[bool; MACHINES]; MACHINES],
    /// Two that do not hear each other, whatever else is mended.
    cut: Option<(usize, usize)>,
    /// The attempts that have begun, by pipeline: what the pipelines' own logs say.
    begun: BTreeMap<Name, u64>,
    started: BTreeSet<(Name, u64, usize)>,
    started_followers: BTreeSet<(u64, usize)>,
    runs: u32,
    /// True if servers come back with another version of the program now and then.
    upgrades: bool,
    /// Machines that stay frozen, or do not start.
    off: BTreeSet<usize>,
    /// A pipeline whose restore never ends.
    stuck: Option<Name>,
    /// The moves so far, with their times.
    moves: Vec<(Name, Duration)>,
}

fn pipeline(number: usize) -> Name {
    Name::new(&format!("p{number}")).unwrap()
}

impl Process {
    fn new(pipeline: &Pipeline, attempt: &Attempt, index: usize, begins: Duration) -> Process {
        let is_new = pipeline
            .attempts
            .iter()
            .any(|before| before.number + 1 == attempt.number && before.version != attempt.version);
        Process {
            attempt: attempt.number,
            index,
            processes: attempt.nodes().count(),
            met: begins,
            begins,
            begun: false,
            stop: None,
            startup: if is_new { RESTORE + BACKFILL } else { RESTORE },
            deployment: attempt.deployment.unwrap(),
            admitted: None,
            last_admitted: 0,
        }
    }
}

impl Server {
    fn state(&self) -> std::sync::Arc<State> {
        self.log.state()
    }

    fn observe(&mut self, now: Duration) {
        let state = self.log.state();
        self.contacts.observe(&state, self.log.last(), now);
    }

    fn append(&mut self, now: Duration, event: impl Fn(&State) -> Option<Event>) {
        let before = self.log.progress().appended;
        self.log.append(0, |state| Ok(event(state))).unwrap();
        self.has_appended |= self.log.progress().appended > before;
        self.observe(now);
    }

    fn append_leading(&mut self, now: Duration, event: impl Fn(&State) -> Option<Event>) {
        let (before, me) = (self.log.progress().appended, self.contacts.me().clone());
        self.log.append_leading(0, &me, |state| Ok(event(state))).unwrap();
        self.has_appended |= self.log.progress().appended > before;
        self.observe(now);
    }
}

fn ended(how: Outcome, restart: bool, pause_ms: u64) -> Ended {
    let error = None;
    Ended { how, error, checkpoint: None, restart, pause_ms, restarts: Restarts::default(), is_undone: false }
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = StdRng::seed_from_u64(seed);
        let machine = |number: usize| Machine {
            name: Name::new(&format!("m{number}")).unwrap(),
            pace: rng.random_range(0.8..1.2),
            clock: Duration::from_secs(rng.random_range(0..100)),
            sleeps: rng.random_bool(0.5),
            frozen: Duration::ZERO,
            has_store: true,
            lies: Duration::ZERO,
            server: None,
        };
        let machines = (0..MACHINES).map(machine).collect();
        let (now, store, links) = (Duration::ZERO, Store::in_memory("_cluster"), [[true; MACHINES]; MACHINES]);
        let (begun, started) = (BTreeMap::new(), BTreeSet::new());
        World {
            rng,
            now,
            store,
            machines,
            links,
            cut: None,
            begun,
            started,
            started_followers: BTreeSet::new(),
            runs: 0,
            upgrades: seed % 2 == 1,
            off: BTreeSet::new(),
            stuck: None,
            moves: Vec::new(),
        }
    }

    fn happens(&mut self, chance: f64) -> bool {
        self.now < FAULTS && self.rng.random_bool(chance)
    }

    fn is_awake(&self, machine: usize) -> bool {
        self.machines[machine].frozen <= self.now
    }

    fn anybody(&mut self) -> usize {
        self.rng.random_range(0..MACHINES)
    }

    fn go_wrong(&mut self) {
        if self.now >= FAULTS {
            self.links = [[true; MACHINES]; MACHINES];
            if let Some((one, other)) = self.cut {
                (self.links[one][other], self.links[other][one]) = (false, false);
            }
            for machine in &mut self.machines {
                (machine.has_store, machine.frozen) = (true, machine.frozen.min(self.now));
            }
            self.off.iter().for_each(|machine| self.machines[*machine].frozen = Duration::MAX);
            return;
        }
        if self.happens(0.008) {
            let (one, other, open) = (self.anybody(), self.anybody(), self.rng.random_bool(0.4));
            self.links[one][other] = open;
            if self.rng.random_bool(0.7) {
                self.links[other][one] = open;
            }
        }
        if self.happens(0.002) {
            let side: [bool; MACHINES] = self.rng.random();
            (0..MACHINES)
                .for_each(|one| (0..MACHINES).for_each(|other| self.links[one][other] = side[one] == side[other]));
        }
        if self.happens(0.004) {
            self.links = [[true; MACHINES]; MACHINES];
        }
        if self.happens(0.004) {
            let machine = self.anybody();
            self.machines[machine].has_store ^= true;
        }
        if self.happens(0.004) {
            self.machines.iter_mut().for_each(|machine| machine.has_store = true);
        }
        if self.happens(0.006) {
            let machine = self.anybody();
            self.machines[machine].frozen = self.now + Duration::from_secs(self.rng.random_range(0..60));
        }
        if self.happens(0.004) {
            // its processes end with it
            let machine = self.anybody();
            self.machines[machine].server = None;
        }
        if self.happens(0.002) {
            let machine = self.anybody();
            let Machine { server, clock, has_store, name, .. } = &mut self.machines[machine];
            if let Some(server) = server.as_mut().filter(|server| !server.shutting_down) {
                server.shutting_down = true;
                if *has_store {
                    server.append(*clock, |_| Some(Event::Drain { node: name.clone() }));
                }
            }
        }
        if self.happens(0.002) {
            let machine = self.anybody();
            self.machines[machine].lies = FAULTS.min(self.now + Duration::from_secs(self.rng.random_range(0..60)));
        }
        if self.happens(0.02) {
            self.want();
        }
    }

    /// Somebody changes the desired state of a pipeline, by way of any server.
    fn want(&mut self) {
        use DesiredStatus::{Deleted, Drained, Running, Stopped};
        let (machine, pipeline) = (self.anybody(), pipeline(self.rng.random_range(0..PIPELINES)));
        let state = [Running, Running, Running, Stopped, Drained, Deleted][self.rng.random_range(0..6)];
        let workers = self.rng.random_range(1..4);
        let processes = self.rng.random_range(1..4);
        let deployment = Deployment { version: self.rng.random_range(1..=followers::BROKEN), workers, processes };
        let restart = self.rng.random_bool(0.2).then(String::new);
        let spec = Spec { state, standby: self.rng.random_bool(0.4), restart, ..Spec::running(deployment) };
        self.submit(machine, &pipeline, &spec);
    }

    fn submit(&mut self, machine: usize, name: &Name, spec: &Spec) {
        let Machine { server: Some(server), has_store: true, clock, .. } = &mut self.machines[machine] else { return };
        server.append(*clock, |state| {
            let known = state.pipelines.get(name).filter(|_| spec.state == DesiredStatus::Running);
            let keeps = known.and_then(|known| state.attempt_to_keep(known, spec)).map(|open| open.number);
            let upgrade =
                known.and_then(Pipeline::open).map(|open| Upgrade { savepoint: false, previous: open.deployment });
            Some(Event::SetSpec {
                pipeline: name.clone(),
                spec: Spec { keeps, upgrade, ..spec.clone() },
                request: None,
            })
        });
    }

    fn start_server(&mut self, machine: usize) {
        let Machine { name, clock, server, .. } = &mut self.machines[machine];
        self.runs += 1;
        let node = Node {
            name: name.clone(),
            address: format!("https://10.0.0.{machine}:7420"),
            host: name.to_string(),
            process: self.runs,
            start_ticks: 1,
            slots: 4,
            memory: Some(1 << 30),
            version: format!("100.{}.0", if self.upgrades { self.runs / 8 } else { 0 }),
            mesh_ports: Some((7100, 7103)),
        };
        let mut log = ClusterLog::in_store(self.store.clone()).unwrap();
        let joined = log.join(0, &node, |_, _, _| false).unwrap();
        let contacts = Contacts::new(Identity { node, joined }, &log.state(), log.last(), *clock);
        *server = Some(Server {
            log,
            contacts,
            local: BTreeMap::new(),
            processes: BTreeMap::new(),
            followers: BTreeMap::new(),
            following: BTreeMap::new(),
            ended: BTreeMap::new(),
            busy: Duration::ZERO,
            next_call: *clock,
            has_appended: true,
            shutting_down: false,
        });
    }

    /// The calls of a server, which arrive at once or not at all.
    fn call(&mut self, machine: usize) {
        let Machine { server: Some(server), clock, .. } = &mut self.machines[machine] else { return };
        let (now, state) = (*clock, server.state());
        let to_all = std::mem::take(&mut server.has_appended);
        if !to_all && now < server.next_call {
            return;
        }
        server.next_call = now + HEARTBEAT_INTERVAL;
        let nodes: Vec<Name> = match to_all {
            true => server.contacts.reachable(&state).map(|node| node.node.name.clone()).collect(),
            false => server.contacts.heartbeat_targets(&state, now).map(|node| node.node.name.clone()).collect(),
        };
        let mut call = server.contacts.heartbeat(&state, now);
        let mut lie = || (self.rng.random_range(0..100), self.rng.random_range(0..1000));
        if self.machines[machine].lies > self.now {
            (call.term, call.log) = lie();
        }
        for name in nodes {
            let other = self.machines.iter().position(|machine| machine.name == name).unwrap();
            let linked =
                self.links[machine][other] && self.links[other][machine] && self.machines[other].frozen <= self.now;
            let Machine { server: callee, clock, lies, .. } = &mut self.machines[other];
            let heard = match callee {
                _ if !linked => HeartbeatOutcome::NoReply,
                None => HeartbeatOutcome::Closed,
                Some(callee) => {
                    let state = callee.state();
                    let mut reply = callee.contacts.receive(&call, &state, *clock);
                    if *lies > self.now {
                        (reply.term, reply.log) = lie();
                    }
                    HeartbeatOutcome::Replied(reply)
                }
            };
            let caller = self.machines[machine].server.as_mut().unwrap();
            caller.contacts.record(&name, heard, &state, now);
        }
    }

    /// A round of the supervising thread.
    fn supervise(&mut self, machine: usize) {
        let slow = self.happens(0.01).then(|| Duration::from_secs(self.rng.random_range(0..40)));
        let Machine { server: Some(server), clock, has_store, .. } = &mut self.machines[machine] else { return };
        let (now, has_store) = (*clock, *has_store);
        if server.busy > now {
            return;
        }
        let state = server.state();
        if has_store && server.contacts.read_due(&state, now).is_some_and(|due| due <= now) {
            server.log.refresh().unwrap();
            server.observe(now);
        }
        for round in 0.. {
            assert!(round < 100, "it is never done");
            let server = self.machines[machine].server.as_mut().unwrap();
            let state = server.state();
            let facts = Facts {
                state: &state,
                contacts: &server.contacts,
                local: &server.local,
                followers: &server.followers,
                shutting_down: server.shutting_down,
                rebalance_after: Some(REBALANCE_AFTER),
            };
            let decision = decide(&facts, now);
            if decision.steps.is_empty() && decision.actions.is_empty() {
                break;
            }
            for step in decision.steps {
                if let Step::Yield(why) = &step {
                    panic!("nobody has the same name: {why}");
                }
                if has_store {
                    self.take(machine, step, now);
                }
            }
            for (name, action) in decision.actions {
                self.act(machine, &name, &state.pipelines[&name], action, now);
            }
            if !has_store {
                break;
            }
        }
        let Machine { server, name, .. } = &mut self.machines[machine];
        let Some(server) = server else { return };
        server.busy = now + slow.unwrap_or_default();
        if server.shutting_down && server.local.is_empty() {
            if has_store {
                let joined = server.contacts.me().joined;
                server.append(now, |_| Some(Event::Leave { node: name.clone(), joined }));
            }
            self.machines[machine].server = None;
        }
    }

    fn take(&mut self, machine: usize, step: Step, now: Duration) {
        let server = self.machines[machine].server.as_mut().unwrap();
        let me = server.contacts.me().clone();
        match step {
            Step::Yield(_) => {}
            Step::Refuse(node) | Step::Drain(node) => panic!("node {node} is taken for too old"),
            Step::Join => {
                let joined = server.log.join(0, &me.node, |_, _, _| false).unwrap();
                server.contacts = Contacts::new(Identity { joined, ..me }, &server.state(), server.log.last(), now);
                server.has_appended = true;
            }
            Step::Challenge { term } => {
                server.append(now, |state| state.can_challenge(term).then_some(Event::Challenge { term }))
            }
            Step::Lead { term } => {
                server.log.lead(0, &me.node, term).unwrap();
                server.has_appended = true;
                server.observe(now);
            }
            Step::Forget { node, joined } => {
                server.append_leading(now, |_| Some(Event::Leave { node: node.clone(), joined }));
            }
        }
    }

    fn act(&mut self, machine: usize, name: &Name, pipeline: &Pipeline, action: Action, now: Duration) {
        let late = self.happens(0.1).then(|| Duration::from_secs(self.rng.random_range(0..60)));
        // the answer to an append is lost now and then
        let (lost, has_store) = (self.happens(0.03), self.machines[machine].has_store);
        let server = self.machines[machine].server.as_mut().unwrap();
        let index = pipeline.last().and_then(|last| last.index_of(&server.contacts.me().node.name));
        match action {
            Action::Place(placement) if has_store => {
                server.append_leading(now, |state| placement.event(state, name, None))
            }
            Action::RollBack if has_store => server.append_leading(now, |state| state.rollback(name)),
            Action::Handover(update) if has_store => server.append_leading(now, |state| update.event(state, name)),
            Action::StartFollower => self.start_follower(machine, name, pipeline, now + late.unwrap_or_default()),
            Action::KillFollower => server.followers.get_mut(name).unwrap().is_killed = true,
            Action::RecordFollowerEnd => server.record_follower_end(name, has_store, now),
            Action::Adopt { attempt } => server.adopt(name, pipeline, attempt, now),
            Action::Abandon { attempt } if has_store => server.append_leading(now, |state| {
                let (pipeline, end) = (name.clone(), ended(Outcome::Abandoned, true, 0));
                state.is_open(name, attempt).then_some(Event::Ended { pipeline, attempt, end })
            }),
            Action::Move { attempt } if has_store => {
                let before = server.log.progress().appended;
                server.append_leading(now, |state| state.rebalance(name, attempt));
                if server.log.progress().appended > before {
                    let is_moving = |pipeline: &&Pipeline| {
                        let moved = pipeline.spec.as_ref().filter(|recorded| recorded.spec.rebalanced);
                        moved.is_some_and(|moved| pipeline.last().unwrap().spec != moved.record)
                    };
                    assert_eq!(server.state().pipelines.values().filter(is_moving).count(), 1);
                    self.moves.push((name.clone(), self.now));
                }
            }
            Action::Place { .. }
            | Action::Abandon { .. }
            | Action::Move { .. }
            | Action::RollBack
            | Action::Handover(_) => {}
            Action::Start { attempt } => {
                let index = index.unwrap();
                assert!(
                    self.started.insert((name.clone(), attempt, index)),
                    "attempt {attempt} of {name} starts twice"
                );
                let begins = now + late.unwrap_or_default();
                let process = Process::new(pipeline, pipeline.last().unwrap(), index, begins);
                assert!(server.processes.insert(name.clone(), process).is_none(), "{name} runs twice on a machine");
                server.local.insert(name.clone(), LocalState::Running { attempt, stop_mode: None });
            }
            Action::Skip { attempt } if index != Some(0) => {
                server.local.insert(name.clone(), LocalState::Left { attempt });
            }
            Action::Skip { attempt } => {
                server.ended.insert(name.clone(), ended(Outcome::Stopped, pipeline.is_wanted(), 0));
                server.local.insert(name.clone(), LocalState::Ended { attempt });
            }
            Action::RecordEnd { attempt } if has_store => {
                let end = server.ended.get(name).cloned();
                server.append(now, |state| {
                    let (pipeline, end) = (name.clone(), end.clone()?);
                    state.is_open(name, attempt).then_some(Event::Ended { pipeline, attempt, end })
                });
                if !lost {
                    server.ended.remove(name);
                    server.local.remove(name);
                }
            }
            Action::RecordEnd { .. } if server.shutting_down || !server.ended.contains_key(name) => {
                server.ended.remove(name);
                server.local.remove(name);
            }
            Action::RecordEnd { .. } => {}
            Action::Stop(mode) => {
                let process = server.processes.get_mut(name).expect("there is something to stop");
                assert!(process.stop.is_none_or(|known| known < mode), "it is asked once");
                process.stop = Some(mode);
                let attempt = process.attempt;
                server.local.insert(name.clone(), LocalState::Running { attempt, stop_mode: Some(mode) });
            }
        }
    }

    /// Processes begin, fail, find out that they were replaced, and end.
    fn run_processes(&mut self, machine: usize) {
        let names: Vec<Name> =
            self.machines[machine].server.iter().flat_map(|server| server.processes.keys().cloned()).collect();
        for name in names {
            let (fails, stops) = (self.happens(0.002), self.rng.random_bool(0.3));
            let attempt_on =
                |machine: usize| Some(self.machines[machine].server.as_ref()?.processes.get(&name)?.attempt);
            let is_peer = |other: &usize| {
                *other == machine
                    || self.links[machine][*other] && self.is_awake(*other) && attempt_on(*other) == attempt_on(machine)
            };
            let reached = (0..MACHINES).filter(is_peer).count();
            let Machine { server: Some(server), clock, has_store, .. } = &mut self.machines[machine] else { return };
            let Some(process) = server.processes.get_mut(&name) else { continue };
            let begun = self.begun.entry(name.clone()).or_default();
            if reached == process.processes {
                process.met = process.met.max(*clock);
            }
            let is_alone = *clock > process.met + PEER_TIMEOUT;
            let mut end = (fails || is_alone).then(|| ended(Outcome::Failed, true, 1000));
            if process.index > 0 {
                process.begun |= *begun == process.attempt;
            } else if !process.begun && *clock >= process.begins && *has_store && reached == process.processes {
                match *begun < process.attempt {
                    true => (*begun, process.begun) = (process.attempt, true),
                    false => end = Some(ended(Outcome::Failed, false, 0)),
                }
            }
            if process.begun && *begun > process.attempt && *has_store {
                end = Some(ended(Outcome::Failed, false, 0));
            }
            let state = server.log.state();
            let wanted = state.pipelines.get(&name).is_some_and(Pipeline::is_wanted);
            match process.stop {
                Some(StopMode::Kill) => end = Some(ended(Outcome::Failed, true, 0)),
                Some(_) if stops => end = Some(ended(Outcome::Stopped, wanted, 0)),
                _ => {}
            }
            let (Some(end), attempt, index) = (end, process.attempt, process.index) else { continue };
            server.processes.remove(&name);
            match state.is_open(&name, attempt) {
                true if index > 0 && server.shutting_down => {
                    server.local.insert(name.clone(), LocalState::Left { attempt });
                }
                true => {
                    server.ended.insert(name.clone(), end);
                    server.local.insert(name.clone(), LocalState::Ended { attempt });
                }
                false => drop(server.local.remove(&name)),
            }
        }
    }

    /// A leader learns which attempts have restored their state.
    fn watch_restores(&mut self, machine: usize) {
        let Some(server) = &self.machines[machine].server else { return };
        let state = server.state();
        if !server.contacts.is_leader(&state) {
            return;
        }
        for (name, pipeline) in state.pipelines.iter().filter(|(name, _)| self.stuck.as_ref() != Some(*name)) {
            let Some(open) = pipeline.open() else { continue };
            let has_restored = |machine: &&Machine| {
                let process = machine.server.as_ref().and_then(|server| server.processes.get(name));
                process
                    .is_some_and(|it| it.attempt == open.number && it.begun && machine.clock > it.begins + it.startup)
            };
            if self.machines.iter().filter(has_restored).count() == open.nodes().count() {
                let Machine { server, clock, .. } = &mut self.machines[machine];
                server.as_mut().unwrap().contacts.transitions.record_phase(name, open, Phase::Steady, *clock);
            }
        }
    }

    fn tick(&mut self) {
        self.now += TICK;
        self.go_wrong();
        for machine in 0..MACHINES {
            let awake = self.is_awake(machine);
            let Machine { clock, pace, sleeps, .. } = &mut self.machines[machine];
            if awake || !*sleeps {
                *clock += TICK.mul_f64(*pace);
            }
            if !awake {
                continue;
            }
            let restarts = self.now >= FAULTS || self.rng.random_bool(0.02);
            if self.machines[machine].server.is_none() && self.machines[machine].has_store && restarts {
                self.start_server(machine);
            }
            self.run_processes(machine);
            self.run_followers(machine);
            if self.now.subsec_millis() == 0 {
                self.watch_restores(machine);
            }
            self.supervise(machine);
            self.call(machine);
        }
    }

    /// Checks that no pipeline has moved twice since `start`, and that each move has waited for the restore after the one before.
    fn assert_single_moves(&self, start: Duration) {
        let moves: Vec<_> = self.moves.iter().filter(|(_, at)| *at >= start).collect();
        assert_eq!(moves.iter().map(|(name, _)| name).collect::<BTreeSet<_>>().len(), moves.len(), "{moves:?}");
        assert!(moves.windows(2).all(|pair| pair[1].1 > pair[0].1 + RESTORE.div_f64(1.2)), "{moves:?}");
    }

    /// What is not as it has to be.
    fn trouble(&self, state: &State) -> Option<String> {
        let servers = || self.machines.iter().filter_map(|machine| machine.server.as_ref());
        let leaders = servers().filter(|server| server.contacts.is_leader(&server.state())).count();
        if leaders != 1 {
            return Some(format!("{leaders} servers lead"));
        }
        let moving = self.moves.last().filter(|(_, at)| self.now < *at + MOVE).map(|(name, _)| name);
        (0..PIPELINES).map(pipeline).filter(|name| Some(name) != moving).find_map(|name| {
            let running: Vec<u64> = servers()
                .filter_map(|server| server.processes.get(&name))
                .map(|process| if process.begun { process.attempt } else { 0 })
                .collect();
            let known = state.pipelines.get(&name)?;
            let expected: Vec<u64> = match known.is_wanted() {
                true => known.open().iter().flat_map(|open| open.nodes().map(|_| open.number)).collect(),
                false => Vec::new(),
            };
            if let Some(trouble) = self.follower_trouble(state, &name) {
                return Some(trouble);
            }
            let right = running == expected && expected.is_empty() != known.is_wanted();
            (!right).then(|| format!("of {name} run attempts {running:?}: {:?}", known.last()))
        })
    }
}

/// Runs a world to its end, and returns how long it took to settle.
fn check(seed: u64) -> Duration {
    let mut world = World::new(seed);
    (0..PIPELINES / 2).for_each(|machine| world.start_server(machine % MACHINES));
    let mut observer = ClusterLog::in_store(world.store.clone()).unwrap();
    let (mut settled, mut term) = (None, 0);
    while world.now < END {
        world.tick();
        if world.now > FAULTS && world.now.as_millis().is_multiple_of(1000) {
            observer.refresh().unwrap();
            match world.trouble(&observer.state()) {
                None => settled = settled.or(Some(world.now - FAULTS)),
                Some(trouble) => {
                    assert!(world.now < SETTLED, "after {:?}: {trouble}", world.now);
                    settled = None;
                }
            }
        }
        let newest = || ClusterLog::in_store(world.store.clone()).unwrap().state().term();
        if world.now == SETTLED {
            term = newest();
        } else if world.now >= END {
            assert_eq!(term, newest(), "the leader changes though nothing is wrong");
        }
    }
    observer.refresh().unwrap();
    assert_eq!(
        ClusterLog::in_store(world.store.clone()).unwrap().state(),
        observer.state(),
        "a sweep has changed the state"
    );
    // by then every server has finished its last slow request
    world.assert_single_moves(FAULTS + Duration::from_secs(60));
    settled.expect("it has settled")
}

#[test]
fn whatever_becomes_of_servers_each_pipeline_comes_to_run_as_was_asked_for_last() {
    if let Some(seed) = super::number("HIGHWATER_SEED") {
        println!("seed {seed}: settled after {:?}", check(seed));
        return;
    }
    let (runs, next) = (super::number("HIGHWATER_RUNS").unwrap_or(depth(SEEDS / 10, SEEDS)), AtomicU64::new(0));
    let times: Mutex<Vec<Duration>> = Mutex::default();
    let look = || {
        loop {
            let seed = next.fetch_add(1, Ordering::SeqCst);
            if seed >= runs {
                return;
            }
            let time = catch_unwind(|| check(seed));
            let time = time.unwrap_or_else(|_| panic!("to see this again: HIGHWATER_SEED={seed}"));
            times.lock().unwrap().push(time);
        }
    };
    std::thread::scope(|scope| {
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(8);
        (0..threads).for_each(|_| drop(scope.spawn(look)));
    });
    let mut times: Vec<Duration> = times.into_inner().unwrap();
    times.sort_unstable();
    println!(
        "{runs} clusters: settled after {:?} (median), {:?} at worst",
        times[times.len() / 2],
        times[times.len() - 1]
    );
}

/// A broken link between the leader and another node, while all have the store: the leader says there that it lives, and goes on.
#[test]
fn a_broken_link_changes_no_leader() {
    let mut world = World::new(7);
    // nothing else goes wrong from here on
    world.now = FAULTS;
    (0..MACHINES).for_each(|machine| world.start_server(machine));
    let state = |world: &World| ClusterLog::in_store(world.store.clone()).unwrap().state();
    while world.now < SETTLED {
        world.tick();
    }
    let leader = state(&world).leading().unwrap().node.name.clone();
    let at = world.machines.iter().position(|machine| machine.name == leader).unwrap();
    world.cut = Some((at, (at + 1) % MACHINES));
    (0..1500).for_each(|_| world.tick());
    assert_eq!(state(&world).leading().unwrap().node.name, leader);
}
