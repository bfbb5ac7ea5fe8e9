//! Scaling by load. A model of a pipeline turns a curve of input into statistics; the diagnosis, the decisions and the desired
//! states are the real ones. Loads are in units of the rows that one worker can process.

use super::{FAULTS, MACHINES, World, pipeline};
use highwater_core::error::Error;
use highwater_runtime::metrics::Role;
use highwater_runtime::metrics::facts::{Facts, Release, SplitFacts, StepFacts, WorkerFacts};
use highwater_server::cluster::record::{Autoscale, Deployment, Event, Record, Rollback, Spec};
use highwater_server::cluster::state::{SpecRecord, State};
use highwater_server::diagnosis::why::why;
use highwater_server::model::view::Summary;
use highwater_server::problem::Problem;
use highwater_server::scaling::{Observation, Rescale, Scaler, free_slots};
use highwater_testkit::depth;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::f64::consts::TAU;
use std::time::Duration;

const WORKER_ROWS_PER_SECOND: f64 = 10_000.0;
const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Seconds between two observations, and seconds for which a rescale stops the pipeline.
const SAMPLE: u64 = 30;
const PAUSE: u64 = 30;

/// A limit of the throughput other than the number of workers.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Limit {
    None,
    /// The workers wait in a sink or a lookup, which takes a load of 1.
    Waiting(Role),
    /// One key has 70 % of the rows.
    HotKey,
    /// The workers share two cores.
    Cores,
    /// The network limits the input to half of what one worker can process.
    Link,
    /// All work is beside the source, which has so many even splits.
    Splits(u32),
}

struct Model {
    rng: StdRng,
    limit: Limit,
    knows_lag: bool,
    /// The part of the work that counts as the time of a step.
    timed: f64,
    /// True if each rescale is rolled back.
    fails: bool,
    scaler: Scaler,
    summary: Summary,
    facts: Facts,
    state: State,
    now: u64,
    /// The backlog, in seconds of one worker.
    lag: f64,
    worst_lag: f64,
    worker_seconds: u64,
    /// The number of workers after each rescale.
    steps: Vec<u16>,
}

fn scaled_spec(workers: u16, after_seconds: u32) -> Spec {
    let autoscale = Some(Autoscale { min: 1, max: 16, after_seconds });
    Spec { autoscale, ..Spec::running(Deployment { version: 1, workers, processes: 1 }) }
}

fn fresh_facts(workers: usize) -> Facts {
    let step = |(id, role): (usize, Role)| StepFacts {
        name: format!("{role:?}"),
        clause: String::new(),
        relations: Vec::new(),
        role,
        inputs: id.checked_sub(1).into_iter().collect(),
        release: Release::AtOnce,
        waits_for_watermark: false,
        functions: Vec::new(),
        workers: vec![WorkerFacts::default(); workers],
    };
    let steps = [Role::Source, Role::Inner, Role::Lookup, Role::Sink].into_iter().enumerate().map(step).collect();
    Facts { steps, epoch: Some(1), ..Facts::default() }
}

impl Model {
    fn new(seed: u64, workers: u16) -> Model {
        println!("seed {seed}");
        let summary = json!({
            "name": "p0", "status": "running", "since": "", "since_ms": 0, "version": 1, "workers": 1, "processes": 1,
        });
        let mut model = Model {
            rng: StdRng::seed_from_u64(seed),
            limit: Limit::None,
            knows_lag: true,
            timed: 1.0,
            fails: false,
            scaler: Scaler::default(),
            summary: serde_json::from_value(summary).unwrap(),
            facts: fresh_facts(0),
            state: State::default(),
            now: 0,
            lag: 0.0,
            worst_lag: 0.0,
            worker_seconds: 0,
            steps: Vec::new(),
        };
        model.set_spec(scaled_spec(workers, Autoscale::default_after_seconds()));
        model
    }

    fn set_spec(&mut self, spec: Spec) {
        let event = Event::SetSpec { pipeline: pipeline(0), spec, request: None };
        self.state.apply(self.now + 1, &Record { at: 0, by: None, event });
    }

    /// Processes `load`, give or take 15 %, for some `seconds`.
    fn process(&mut self, workers: u32, load: f64, seconds: u64) {
        if self.facts.steps[0].workers.len() != workers as usize {
            self.facts = fresh_facts(workers as usize);
            if let Limit::Splits(splits) = self.limit {
                let split = |number| SplitFacts { worker: (number % workers) as usize, ..SplitFacts::default() };
                self.facts.splits = (0..splits).map(split).collect();
            }
        }
        self.now += seconds;
        self.worker_seconds += seconds * u64::from(workers);
        let seconds = seconds as f64;
        let workers = f64::from(workers);
        // exchanges make each row dearer
        let speedup = workers.powf(0.9);
        let capacity = match self.limit {
            Limit::None => speedup,
            Limit::Waiting(_) => 1.0,
            Limit::HotKey => 1.0 / (0.7 + 0.3 / workers),
            Limit::Cores => speedup.min(2.0),
            Limit::Link => 0.5,
            Limit::Splits(splits) => f64::from(splits) / (f64::from(splits) / workers).ceil(),
        };
        self.lag += load * self.rng.random_range(0.85..1.15) * seconds;
        let done = self.lag.min(capacity * seconds);
        self.lag -= done;
        self.worst_lag = self.worst_lag.max(self.lag);
        let (busy_role, cpu_seconds) = match self.limit {
            Limit::Waiting(role) => (role, done / 10.0),
            Limit::Splits(_) => (Role::Inner, done),
            _ => (Role::Inner, done * workers / speedup),
        };
        *self.facts.cpu_seconds.get_or_insert(0.0) += cpu_seconds;
        let rows = |work: f64| (work * WORKER_ROWS_PER_SECOND / workers) as u64;
        for step in &mut self.facts.steps {
            for (index, worker) in step.workers.iter_mut().enumerate() {
                let busy = match self.limit {
                    _ if step.role != busy_role => 0.0,
                    Limit::HotKey if index > 0 => done * 0.3 / workers,
                    Limit::Link => done / speedup,
                    Limit::Splits(splits) => {
                        let own = self.facts.splits.iter().filter(|split| split.worker == index).count();
                        done * own as f64 / f64::from(splits)
                    }
                    _ => done / capacity * self.timed,
                };
                worker.busy += busy;
                worker.share = busy / seconds;
                worker.rows_in += rows(done);
                worker.rows_out += rows(done);
                worker.lag = (self.knows_lag && step.role == Role::Source).then_some(rows(self.lag));
            }
        }
    }

    fn observe(&mut self, recorded: &SpecRecord, attempt: u64, free_slots: u32) -> Option<Rescale> {
        let causes = why(&self.summary, Ok(&self.facts), Vec::new);
        let observation = Observation { recorded, attempt, facts: &self.facts, causes: &causes, free_slots };
        self.scaler.observe(observation, Duration::from_secs(self.now))
    }

    /// Runs for some `seconds` with the load that `curve` has at each time.
    fn run(&mut self, seconds: u64, curve: impl Fn(u64) -> f64) {
        let end = self.now + seconds;
        while self.now < end {
            let recorded = self.state.pipelines[&pipeline(0)].spec.clone().unwrap();
            self.process(recorded.spec.slots(), curve(self.now), SAMPLE);
            let Some(rescale) = self.observe(&recorded, 1, 100) else { continue };
            let Some(Event::SetSpec { mut spec, .. }) = rescale.event(&self.state, &pipeline(0)) else { panic!() };
            assert!((1..=16).contains(&spec.workers) && spec.workers != recorded.spec.workers, "{rescale:?}");
            self.steps.push(spec.workers);
            if self.fails {
                let rollback = Rollback { failed: spec.deployment(), error: Problem::of(&Error::invalid("no")) };
                spec = Spec { rollback: Some(Box::new(rollback)), ..recorded.spec };
            }
            self.set_spec(spec);
            assert_eq!(rescale.event(&self.state, &pipeline(0)), None, "a decision outlives its desired state");
            self.lag += curve(self.now) * PAUSE as f64;
            self.now += PAUSE;
        }
    }

    /// The number of times that scaling has changed its direction.
    fn reversals(&self) -> usize {
        self.steps.windows(3).filter(|steps| (steps[0] < steps[1]) != (steps[1] < steps[2])).count()
    }
}

#[test]
fn workers_follow_a_daily_curve() {
    for seed in 0..depth(4, 200) {
        let timed = if seed % 4 < 2 { 1.0 } else { 0.3 };
        let mut model = Model { knows_lag: seed % 2 == 1, timed, ..Model::new(seed, 1) };
        model.run(2 * DAY, |now| 3.2 - 2.8 * (now as f64 / DAY as f64 * TAU).cos());
        assert_eq!(model.reversals(), 3, "{:?}", model.steps);
        assert!(model.steps.len() <= 2 * 18, "{:?}", model.steps);
        assert!(model.worst_lag < 6.0 * MINUTE as f64, "{}", model.worst_lag);
        // A fixed size for the peak would be 11 workers. Scaling must average fewer than 7 over the two days.
        assert!(model.worker_seconds < 7 * 2 * DAY, "{}", model.worker_seconds);
    }
}

#[test]
fn any_steady_load_settles() {
    for seed in 0..depth(20, 1000) {
        let mut model = Model::new(seed, 1 + (seed % 16) as u16);
        let load: f64 = model.rng.random_range(0.05..9.0);
        model.run(2 * HOUR, |_| load);
        model.steps.clear();
        model.run(6 * HOUR, |_| load);
        // noise may carry a load that is just at a threshold across it, but never back
        assert!(model.steps.len() <= 1 && model.lag < 60.0, "{load}: {:?}, lag {}", model.steps, model.lag);
    }
}

#[test]
fn short_bursts_change_nothing() {
    let mut model = Model::new(0, 2);
    model.run(6 * HOUR, |now| if now % (20 * MINUTE) < MINUTE { 3.0 } else { 0.3 });
    assert!(model.steps.is_empty(), "{:?}", model.steps);
}

#[test]
fn recurring_bursts_stop_causing_rescales() {
    for every in [HOUR, 2 * HOUR] {
        let curve = |now: u64| if now % every < 10 * MINUTE { 3.0 } else { 0.2 };
        let mut model = Model::new(every, 1);
        model.run(12 * HOUR, curve);
        assert!(model.reversals() >= 2, "{:?}", model.steps);
        model.steps.clear();
        model.run(12 * HOUR, curve);
        assert!(model.steps.len() <= 1, "{:?}", model.steps);
    }
}

#[test]
fn a_backlog_is_cleared_and_the_workers_are_returned() {
    let mut model = Model { lag: 0.4 * DAY as f64, ..Model::new(0, 1) };
    model.run(70 * MINUTE, |_| 0.3);
    assert_eq!((model.steps.clone(), model.lag), (vec![2, 4, 8, 16], 0.0));
    model.run(2 * HOUR, |_| 0.3);
    assert_eq!((model.steps.last(), model.reversals()), (Some(&1), 1), "{:?}", model.steps);
}

#[test]
fn other_limits_get_no_workers() {
    for (limit, steps, reason) in [
        (Limit::Waiting(Role::Sink), vec![], "Sink cannot keep up"),
        (Limit::Waiting(Role::Lookup), vec![], "Lookup cannot keep up"),
        (Limit::HotKey, vec![], "one key or split has most of the rows"),
        (Limit::Link, vec![], "more would not help"),
        (Limit::Cores, vec![4_u16], "4 workers read hardly more than 2 did"),
    ] {
        let mut model = Model { limit, ..Model::new(0, 2) };
        model.run(HOUR, |_| 4.0);
        let held = model.scaler.held.unwrap();
        assert!(held.reason.contains(reason) && held.wanted_slots.is_none(), "{limit:?}: {held:?}");
        assert_eq!(model.steps, steps, "{limit:?}");
    }
}

#[test]
fn each_step_gives_the_busiest_worker_fewer_splits() {
    for (splits, first, load, next) in [(8, 4, 4.1, 8), (8, 7, 4.1, 8), (12, 2, 3.6, 4)] {
        let mut model = Model { limit: Limit::Splits(splits), ..Model::new(0, first) };
        model.run(6 * HOUR, |_| load);
        assert_eq!((model.steps.first(), model.lag), (Some(&next), 0.0), "{:?}", model.steps);
        assert!(model.steps.iter().all(|workers| splits % u32::from(*workers) == 0), "{:?}", model.steps);
    }

    let mut model = Model { limit: Limit::Splits(8), ..Model::new(0, 8) };
    model.run(2 * HOUR, |_| 3.0);
    assert!(model.steps.is_empty(), "{:?}", model.steps);
    model.run(2 * HOUR, |_| 1.8);
    assert_eq!(model.steps, [4]);
}

#[test]
fn a_pipeline_does_not_grow_beyond_its_splits() {
    let mut model = Model { limit: Limit::Splits(3), ..Model::new(0, 1) };
    model.run(HOUR, |_| 9.0);
    assert_eq!(model.steps, [2, 3]);
    assert!(model.scaler.held.unwrap().reason.starts_with("its 3 splits"));
}

#[test]
fn a_step_that_was_rolled_back_is_repeated_only_after_hours() {
    for (load, step) in [(4.0, 4_u16), (0.1, 1)] {
        let mut model = Model { fails: true, ..Model::new(0, 2) };
        model.run(3 * HOUR, |_| load);
        assert_eq!(model.steps, [step, step]);
    }
}

#[test]
fn a_pipeline_waits_for_slots_and_grows_onto_a_new_node() {
    let mut world = World { now: FAULTS, upgrades: false, off: (1..MACHINES).collect(), ..World::new(0) };
    world.tick();
    let name = pipeline(0);
    let event = Event::SetSpec { pipeline: name.clone(), spec: scaled_spec(2, 15), request: None };
    let first = &mut world.machines[0];
    first.server.as_mut().unwrap().append(first.clock, |_| Some(event.clone()));
    let mut model = Model::new(0, 2);
    // returns the workers and the nodes that the pipeline has after two minutes, and the slots that it waits for
    let mut run = |world: &mut World| {
        let mut placed = (0, 0);
        for _ in 0..24 {
            (0..25).for_each(|_| world.tick());
            let first = &mut world.machines[0];
            let server = first.server.as_mut().unwrap();
            let state = server.state();
            let recorded = state.pipelines[&name].spec.as_ref().unwrap();
            let Some(open) = state.pipelines[&name].open().filter(|open| open.spec == recorded.record) else {
                continue;
            };
            placed = (recorded.spec.workers, open.nodes().count());
            model.process(recorded.spec.slots(), 20.0, 5);
            let nodes: Vec<_> = state.nodes.values().cloned().collect();
            if let Some(rescale) = model.observe(recorded, open.number, free_slots(&state, &name, &nodes)) {
                server.append_leading(first.clock, |state| rescale.event(state, &name));
            }
        }
        (placed, model.scaler.held.as_ref().and_then(|held| held.wanted_slots))
    };
    assert_eq!(run(&mut world), ((4, 1), Some(8)));
    world.off.remove(&1);
    assert_eq!(run(&mut world), ((8, 2), Some(16)));
}
