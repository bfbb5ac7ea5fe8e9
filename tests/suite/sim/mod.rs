//! Pipelines in a simulated world, where everything that can go wrong does at every place, and nothing depends on luck but a seed.
//!
//! A seed decides all: the table, the query, the kind of target, how many workers there are, who moves, what the store and the target
//! answer, when a generation is killed, and when one is replaced while it goes on.
//! `HIGHWATER_SEED=n` runs one seed and prints what happened, `HIGHWATER_RUNS=n` so many.

mod broker;
mod cluster;
mod contract;
mod database;
mod handover;
mod lake;
mod publishing;
mod tables;
mod target;
mod world;

use crate::support::pipeline::{self, Shape, Table, plan, run};
use crate::support::queries::{QUERIES, text};
use broker::Broker;
use highwater::connector::builtin::Builtin;
use highwater::error::{Error, ErrorKind};
use highwater::plan::Plan;
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::manifest::Manifest;
use highwater_plan::Action;
use highwater_runtime::process::io_thread::Offload;
use highwater_runtime::simulate::Simulated;
use highwater_runtime::{Environment, Maintenance};
use highwater_testkit::depth;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use target::Target;
use world::{Life, Swarm, World};

/// How many seeds are run beside the regressions.
const SEEDS: u64 = 10;

/// How long a soak draws further seeds.
const BUDGET: Duration = Duration::from_secs(40);

/// Of so many seeds one is run twice.
const TWICE: u64 = 10;

/// Seeds that found something once.
const REGRESSIONS: &str = include_str!("regressions.txt");

/// Steps within which a run comes to its end once nothing goes wrong any more.
const CALM_STEPS: u64 = 60_000;

/// Further steps for each transaction. A seed may allow so few rows in one that they need more than [`CALM_STEPS`].
const TRANSACTION_STEPS: u64 = 50;

/// How often the oracles look.
const LOOK_EVERY: u64 = 500;

/// Steps that those who were replaced are given when all is done.
const AFTERMATH: u64 = 2000;

/// Queries that say the same however rows fall into epochs.
const WHATEVER_EPOCHS: [usize; 3] = [0, 5, 6];

/// What a run came to.
struct Report {
    hash: u64,
    steps: u64,
    events: u64,
    lives: u32,
}

/// One generation.
struct Generation {
    sim: Simulated,
    life: Arc<Life>,
    /// By worker: of how many chances it takes one.
    pace: Vec<u32>,
    /// It stands still until this step; for ever until all is done, if that is the last one that there is.
    asleep_until: u64,
}

/// What a seed decides of the pipeline.
struct Definition {
    table: Table,
    query: usize,
    plan: Plan,
    single: bool,
    records_max: usize,
    upkeep: Maintenance,
    retain: usize,
}

impl Definition {
    fn random(rng: &mut StdRng, target: &Arc<dyn Target>) -> Self {
        let table = Table::random(rng);
        let query = rng.random_range(0..QUERIES.len());
        let (interval, retain) = (rng.random_range(1..4), rng.random_range(1..4));
        let text = format!(
            "SET 'checkpoint_store' = 'memory'; SET 'checkpoint_interval' = '{interval} epochs'; SET 'checkpoint_retain' = '{retain}'; {}",
            text(&table, query)
        );
        // epochs that end by the clock are others each time
        let text = match WHATEVER_EPOCHS.contains(&query) && rng.random_bool(0.5) {
            true => text.replace(
                &format!("SET 'tick' = '{} rows'", table.tick),
                &format!(
                    "SET 'tick' = '{}ms'; SET 'inflight_bytes' = '{}'",
                    rng.random_range(1..100),
                    rng.random_range(1000..40_000)
                ),
            ),
            false => text,
        };
        let (single, records_max) = (rng.random_bool(0.2), rng.random_range(1..60));
        let mut plan = plan_for(&text, &table, target, single);
        plan.settings.state_memory = pipeline::random_state_memory(rng);
        let upkeep = Maintenance {
            deltas_min: rng.random_range(0..5),
            merge_every: rng.random_range(2..5),
            sweep_every: rng.random_range(1..4),
            // nothing takes so long that something is named that much later than it was written, as in real life
            sweep_age: Duration::from_secs(600),
            part_bytes: [1, 400, 4000, usize::MAX][rng.random_range(0..4)],
            ..Maintenance::default()
        };
        Definition { table, query, plan, single, records_max, upkeep, retain }
    }

    /// The plan, with the sinks through which `life` writes `target`.
    fn with_sinks(&self, target: &Arc<dyn Target>, life: &Arc<Life>) -> Plan {
        let mut plan = self.plan.clone();
        // It changes from one life to the next, and takes no draw, which would change the meaning of known seeds.
        let sharing = [1, 4, 2][(self.records_max + life.number as usize) % 3];
        for step in &mut plan.steps {
            if let Action::Sink(definition) = &mut step.action {
                definition.sink = target::sink(Arc::clone(target).client(life, self.records_max), self.single, sharing);
            }
        }
        plan
    }

    fn start(&self, target: &Arc<dyn Target>, number: u32, workers: usize, rng: &mut StdRng) -> Generation {
        let world = target.world();
        let life = Life::new(world, number, rng.random());
        let (clock, lag, slow) = (Arc::clone(&world.clock), Arc::clone(&life), rng.random_range(1..8));
        let surroundings = Environment {
            store: Some(life.store()),
            offload: Offload::Inline(Arc::new(move || lag.below(slow) as usize)),
            maintenance: self.upkeep,
            ..Environment::new(clock)
        };
        let plan = self.with_sinks(target, &life);
        let sim = Simulated::new(plan, workers, surroundings).expect("it can be simulated");
        let pace = |_| if world.swarm.uneven { rng.random_range(1..20) } else { 1 };
        world.note(format_args!("life {number} begins on {workers} workers"));
        Generation { sim, life, pace: (0..workers).map(pace).collect(), asleep_until: 0 }
    }
}

/// Plans `text`, and writes the rows of its sink to each table of `target`.
fn plan_for(text: &str, table: &Table, target: &Arc<dyn Target>, single: bool) -> Plan {
    let nobody = Life::new(target.world(), 0, 0);
    let connectors = Builtin::default()
        .with_source("t", table.source())
        .with_source("newest", table.newest())
        .with_sink("out", target::sink(Arc::clone(target).client(&nobody, 1), single, 1));
    let mut plan = plan(text, &connectors);

    let (first, _) = plan.sinks().next().expect("the query has a sink");
    for name in &target.tables()[1..] {
        let mut step = plan.steps[first].clone();
        step.name = step.name.replace("out", name);
        if let Action::Sink(sink) = &mut step.action {
            sink.table = (*name).to_owned();
        }
        plan.steps.push(step);
    }
    plan
}

impl Generation {
    /// One of its workers makes a step.
    fn step(&mut self, rng: &mut StdRng) {
        let worker = rng.random_range(0..self.pace.len());
        let pace = if self.life.world.calm() { 1 } else { self.pace[worker] };
        if pace == 1 || rng.random_ratio(1, pace) {
            self.sim.step(worker);
        }
    }

    fn kill(mut self) {
        self.life.die();
        self.sim.kill();
    }

    /// How it ended, if it has.
    fn end(&self) -> Option<Result<(), Error>> {
        self.sim.finished().then(|| self.sim.control().error().map_or(Ok(()), Err))
    }
}

impl Drop for Generation {
    /// Who waits for the target would wait for ever: nobody moves it on any more.
    fn drop(&mut self) {
        self.life.die();
    }
}

/// What must be true at any time.
#[derive(Default)]
struct Oracles {
    /// The records of the log that were ever seen.
    log: BTreeMap<u64, Record>,
    incarnation: Option<String>,
}

impl Oracles {
    fn look(&mut self, target: &dyn Target, retain: usize) -> Result<(), String> {
        target.violation().map_or(Ok(()), Err)?;
        let world = target.world();
        let log = Log::read(world.store()).map_err(|error| format!("the log is broken: {error:?}"))?;
        for (number, record) in log.records() {
            let before = self.log.entry(*number).or_insert_with(|| record.clone());
            if before != record {
                return Err(format!("record {number} of the log is {record:?} and was {before:?}"));
            }
        }
        if let Some(incarnation) = log.incarnation() {
            let before = self.incarnation.get_or_insert_with(|| incarnation.to_owned());
            if before != incarnation {
                return Err("the pipeline has another incarnation".into());
            }
        }
        let (mut epoch, mut generation) = (None, 0);
        for (number, record) in &self.log {
            match record {
                Record::Start { generation: next, .. } => {
                    if *next <= generation {
                        return Err(format!("record {number}: generation {next} starts after {generation}"));
                    }
                    generation = *next;
                }
                Record::Checkpoint { epoch: next, generation: of, .. } => {
                    if Some(*next) <= epoch || *of < generation {
                        return Err(format!(
                            "record {number}: checkpoint {next} of {of} after {epoch:?} of {generation}"
                        ));
                    }
                    epoch = Some(*next);
                }
                _ => {}
            }
        }
        let there: BTreeSet<String> =
            world.store().list("").expect("it has no faults").into_iter().map(|entry| entry.path).collect();
        for committed in log.checkpoints().rev().take(retain).chain(log.latest_checkpoint()) {
            let manifest = Manifest::read(world.store(), &committed.manifest_ref())
                .map_err(|error| format!("checkpoint {}: {error:?}", committed.epoch))?;
            for object in manifest.objects() {
                if !there.contains(&object.path) {
                    return Err(format!("checkpoint {} names {}, which is not there", committed.epoch, object.path));
                }
            }
        }
        Ok(())
    }
}

/// True if a generation may end like this in this world.
fn may_happen(error: &Error, replaced: bool) -> bool {
    match error.kind() {
        ErrorKind::Unavailable | ErrorKind::Fenced => true,
        // what it wants to read may have been swept by those who came after it
        ErrorKind::Corrupt => replaced,
        _ => false,
    }
}

/// Runs a pipeline that one stream of chance decides as another one says.
fn simulate(seed: u64, world: &Arc<World>, pipeline: &mut StdRng, rng: &mut StdRng) -> Result<Report, String> {
    let target = target::of_seed(seed, world, pipeline);
    let definition = Definition::random(pipeline, &target);
    let (expected, _) = run(&text(&definition.table, definition.query), &definition.table, Shape::Threads(1));
    world.note(format_args!(
        "{} splits, a tick of {}, {}, one shard: {}: {}",
        definition.table.splits.len(),
        definition.table.tick,
        definition.records_max,
        definition.single,
        QUERIES[definition.query]
    ));
    let swarm = world.swarm.clone();
    let mut oracles = Oracles::default();
    let mut lives = 1;
    let mut workers = rng.random_range(1..=swarm.workers_max);
    let mut current = definition.start(&target, lives, workers, rng);
    let mut replaced: Vec<Generation> = Vec::new();
    let calm_at = rng.random_range(500..12_000);
    let steps_max = calm_at + CALM_STEPS + TRANSACTION_STEPS * (expected.len() / definition.records_max) as u64;
    let mut asked_to_stop = false;
    let mut steps = 0;
    loop {
        steps += 1;
        if steps == calm_at {
            world.calm_down();
        }
        if steps > steps_max {
            let (rows, size) = (expected.len(), definition.records_max);
            return Err(format!("it comes to no end, with {rows} rows in transactions of {size}"));
        }
        world.tick(rng);
        target.tick(rng);
        match replaced.len() {
            0 => current.step(rng),
            _ if rng.random_bool(0.7) => current.step(rng),
            others => {
                let other = &mut replaced[rng.random_range(0..others)];
                if other.asleep_until <= steps {
                    other.step(rng);
                }
            }
        }
        if steps % LOOK_EVERY == 0 {
            oracles.look(target.as_ref(), definition.retain)?;
        }
        retire(&mut replaced)?;
        let mut next = false;
        match current.end() {
            Some(Ok(())) => {
                let log = Log::read(world.store()).map_err(|error| format!("the log is broken: {error:?}"))?;
                match log.latest_checkpoint() {
                    Some(last) if last.ended => break,
                    _ if asked_to_stop => next = true,
                    last => return Err(format!("life {lives} ends before its input: {last:?}")),
                }
            }
            Some(Err(error)) if may_happen(&error, false) => {
                world.note(format_args!("life {lives} ends: {error}"));
                next = true;
            }
            Some(Err(error)) => return Err(format!("life {lives} ends: {error:?}")),
            None => {}
        }
        if !world.calm() && rng.random_ratio(1, u32::try_from(swarm.deaths_every).unwrap_or(u32::MAX)) {
            // a stop ends an epoch early
            match WHATEVER_EPOCHS.contains(&definition.query) && rng.random_bool(0.2) {
                true => {
                    world.note(format_args!("life {lives} is asked to stop"));
                    current.sim.control().stop();
                    asked_to_stop = true;
                }
                false => next = true,
            }
        }
        if next {
            lives += 1;
            asked_to_stop = false;
            if rng.random_bool(0.5) {
                workers = rng.random_range(1..=swarm.workers_max);
            }
            let successor = definition.start(&target, lives, workers, rng);
            let mut before = std::mem::replace(&mut current, successor);
            if before.sim.finished() || !rng.random_bool(swarm.zombies) || replaced.len() >= 3 {
                world.note(format_args!("life {} is killed", before.life.number));
                before.kill();
            } else {
                before.asleep_until = match rng.random_range(0..4) {
                    0 => u64::MAX,
                    1 => steps + rng.random_range(0..3000),
                    _ => 0,
                };
                world.note(format_args!("life {} goes on from step {}", before.life.number, before.asleep_until));
                replaced.push(before);
            }
            if !world.calm() && rng.random_bool(0.2) {
                world.clock.advance(Duration::from_secs(rng.random_range(0..1500)));
            }
        }
    }
    world.note(format_args!("life {lives} has come to the end"));
    if rng.random_bool(0.3) {
        // the same command again
        lives += 1;
        replaced.push(definition.start(&target, lives, workers, rng));
    }
    for _ in 0..AFTERMATH {
        if replaced.is_empty() {
            break;
        }
        world.tick(rng);
        target.tick(rng);
        let other = rng.random_range(0..replaced.len());
        replaced[other].step(rng);
        retire(&mut replaced)?;
    }
    replaced.into_iter().for_each(Generation::kill);
    target.settle();
    oracles.look(target.as_ref(), definition.retain)?;
    let mut found = target.published();
    found.sort_unstable();
    if found != expected {
        return Err(differs(&found, &expected, QUERIES[definition.query]));
    }
    let (hash, events) = world.trace(|trace| (trace.hash(), trace.events));
    Ok(Report { hash, steps, events, lives })
}

/// Lets go of those that have ended; how may be wrong.
fn retire(replaced: &mut Vec<Generation>) -> Result<(), String> {
    for at in (0..replaced.len()).rev() {
        if let Some(end) = replaced[at].end() {
            let life = Arc::clone(&replaced.remove(at).life);
            match end {
                Ok(()) => life.note(format_args!("has come to the end")),
                Err(error) if may_happen(&error, true) => life.note(format_args!("ends: {error}")),
                Err(error) => return Err(format!("life {}, which was replaced, ends: {error:?}", life.number)),
            }
        }
    }
    Ok(())
}

fn differs(found: &[String], expected: &[String], query: &str) -> String {
    let mut counts: BTreeMap<&String, i64> = BTreeMap::new();
    found.iter().for_each(|row| *counts.entry(row).or_default() += 1);
    expected.iter().for_each(|row| *counts.entry(row).or_default() -= 1);
    let some = |sign: i64| {
        let rows = counts.iter().filter(|(_, count)| count.signum() == sign);
        rows.take(5).map(|(row, count)| format!("{count:+} {row}")).collect::<Vec<_>>()
    };
    let (lost, extra) = (some(-1), some(1));
    format!("{} rows instead of {}; lost {lost:?}; too many {extra:?}: {query}", found.len(), expected.len())
}

/// The same with all that a failure has to say.
fn check(seed: u64) -> Report {
    // apart from each other, so that a new kind of trouble leaves a seed its pipeline
    let stream = |number: u64| StdRng::seed_from_u64(seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let world = World::new(Swarm::random(&mut stream(1)));
    let outcome = catch_unwind(AssertUnwindSafe(|| simulate(seed, &world, &mut stream(2), &mut stream(3))));
    let failure = match outcome {
        Ok(Ok(report)) => return report,
        Ok(Err(failure)) => failure,
        Err(panic) => format!("panic: {:?}", panic.downcast_ref::<String>()),
    };
    let events = world.trace(|trace| trace.text());
    panic!("{failure}\n{:#?}\n{events}to see this again: HIGHWATER_SEED={seed}\n{failure}", world.swarm);
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a seed and a number of runs are numbers"))
}

#[test]
fn whatever_goes_wrong_nothing_is_lost_and_nothing_comes_twice() {
    if let Some(seed) = number("HIGHWATER_SEED") {
        let Report { hash, steps, events, lives } = check(seed);
        println!("seed {seed}: {steps} steps, {events} events, {lives} lives, trace {hash:016x}");
        return;
    }
    let (start, runs) = (Instant::now(), number("HIGHWATER_RUNS"));
    let known: Vec<u64> = REGRESSIONS
        .lines()
        .filter_map(|line| line.split_whitespace().next().filter(|word| !word.starts_with('#')))
        .map(|word| word.parse().expect("a line begins with a seed"))
        .collect();
    let (next, totals) = (AtomicU64::new(0), [const { AtomicU64::new(0) }; 4]);
    let first = highwater_testkit::seed() >> 16;
    let goes_on = |number: u64| match runs {
        Some(runs) => number < runs,
        None => number < known.len() as u64 + SEEDS || (highwater_testkit::is_soak() && start.elapsed() < BUDGET),
    };
    let look = || {
        loop {
            let number = next.fetch_add(1, Ordering::SeqCst);
            if !goes_on(number) {
                return;
            }
            let seed = known.get(number as usize).copied().unwrap_or(first + number);
            let report = check(seed);
            if number % TWICE == 0 {
                assert_eq!(report.hash, check(seed).hash, "seed {seed} does not do the same again");
            }
            for (total, more) in totals.iter().zip([1, report.steps, report.events, u64::from(report.lives)]) {
                total.fetch_add(more, Ordering::SeqCst);
            }
        }
    };
    std::thread::scope(|scope| {
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(8);
        (0..threads).for_each(|_| drop(scope.spawn(look)));
    });
    let [seeds, steps, events, lives] = totals.map(|total| total.load(Ordering::SeqCst));
    println!("{seeds} seeds from {first}: {lives} lives, {steps} steps, {events} events in {:.0?}", start.elapsed());
    assert!(seeds > 0 && lives > seeds, "hardly anything went wrong");
}

#[test]
fn who_starts_while_another_comes_to_the_end_adds_nothing() {
    for query in [5, 6] {
        // after so many steps of the one that starts the other one runs from its beginning to its end
        for (kind, steps) in (query as u64..).zip((1..40).step_by(depth(9, 3))) {
            let rng = &mut StdRng::seed_from_u64(7);
            let world = World::new(Swarm { passes: 1.0, ..Swarm::default() });
            let target = target::of_seed(kind, &world, &mut StdRng::seed_from_u64(7));
            let mut definition = Definition::random(rng, &target);
            let table = Table::random(rng);
            let of_query = text(&table, query);
            let sql = format!("SET 'checkpoint_store' = 'memory'; SET 'checkpoint_interval' = '2 epochs'; {of_query}");
            (definition.plan, definition.single) = (plan_for(&sql, &table, &target, false), false);
            let mut late = definition.start(&target, 1, 1, rng);
            let mut to_the_end = |mut life: Generation, steps: u64| {
                for _ in 0..steps {
                    world.tick(rng);
                    target.tick(rng);
                    life.step(rng);
                    if let Some(end) = life.end() {
                        return Err(end);
                    }
                }
                Ok(life)
            };
            late = to_the_end(late, steps).unwrap_or_else(|end| panic!("it ends after {steps} steps: {end:?}"));
            let first = definition.start(&target, 2, 1, &mut StdRng::seed_from_u64(8));
            let end = to_the_end(first, CALM_STEPS).err().expect("it comes to its end");
            // if the other has started first, this one is the newer
            assert!(end.is_ok(), "{end:?}");
            let end = to_the_end(late, CALM_STEPS).err().expect("it comes to its end, too");
            assert!(end.as_ref().is_ok() || end.as_ref().is_err_and(|error| may_happen(error, true)), "{end:?}");
            target.settle();
            let mut found = target.published();
            found.sort_unstable();
            let (expected, _) = run(&of_query, &table, Shape::Threads(1));
            let differs = differs(&found, &expected, QUERIES[query]);
            assert!(found == expected, "after {steps} steps: {differs}\n{}", world.trace(|trace| trace.text()));
        }
    }
}

#[test]
fn who_was_replaced_ends_before_its_next_checkpoint() {
    let rng = &mut StdRng::seed_from_u64(11);
    let world = World::new(Swarm { passes: 1.0, ..Swarm::default() });
    let target: Arc<dyn Target> = Broker::new(&world, 1);
    let mut definition = Definition::random(rng, &target);
    let table = Table::random(rng);
    // no checkpoint is due in the life of this world
    let sql =
        format!("SET 'checkpoint_store' = 'memory'; SET 'checkpoint_interval' = '1000000 epochs'; {}", text(&table, 0));
    let sql = sql.replace(&format!("SET 'tick' = '{} rows'", table.tick), "SET 'tick' = '1 rows'");
    definition.plan = plan_for(&sql, &table, &target, false);
    let mut generations: Vec<Generation> = (1..=2).map(|life| definition.start(&target, life, 1, rng)).collect();
    let begun = |life: &Generation| life.sim.control().generation() > 0;
    for life in &mut generations {
        while !begun(life) {
            life.step(rng);
        }
    }
    let old = &mut generations[0];
    for _ in 0..5 {
        assert_eq!(old.end().map(|end| end.is_ok()), None, "nobody has looked yet");
        old.step(rng);
    }
    world.clock.advance(Duration::from_secs(10));
    let ended = (0..200).find_map(|_| {
        old.step(rng);
        old.end()
    });
    let error = ended.expect("it ends").expect_err("it was replaced");
    assert_eq!(error.kind(), ErrorKind::Fenced, "{error}");
}
