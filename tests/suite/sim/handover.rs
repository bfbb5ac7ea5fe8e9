//! Handovers in the simulated world. The primary and the follower may each die or freeze between any two requests, and the follower is
//! promoted or dismissed at any moment, also while its primary goes on.

use super::target::{self, Target};
use super::world::{Swarm, World};
use super::{
    AFTERMATH, CALM_STEPS, Definition, Generation, LOOK_EVERY, Oracles, WHATEVER_EPOCHS, differs, may_happen, retire,
};
use crate::support::pipeline::{Shape, run};
use crate::support::queries::{QUERIES, text};
use arrow::datatypes::SchemaRef;
use highwater::connector::{Context, Polled, Source, Split, SplitStart};
use highwater::error::{Error, ErrorKind};
use highwater_checkpoint::log::{Log, Order};
use highwater_plan::Action;
use highwater_runtime::handover::Progress;
use highwater_start::inheritance::Successor;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;

/// A source whose rows arrive slowly while there are faults, so that its short input lasts for several handovers.
struct Paced {
    source: Arc<dyn Source>,
    world: Arc<World>,
    /// False if a follower has to get the rows from its primary.
    can_reread: bool,
}

impl Source for Paced {
    fn wrapped(&self) -> Option<&dyn Source> {
        Some(self.source.as_ref())
    }

    fn schema(&self) -> SchemaRef {
        self.source.schema()
    }

    fn bounded(&self) -> bool {
        self.source.bounded()
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>, Error> {
        self.source.splits(context)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>, Error> {
        let pace = |split| Box::new(PacedSplit { split, world: Arc::clone(&self.world), polls: 0 }) as Box<dyn Split>;
        Ok(self.source.open(splits, context)?.into_iter().map(pace).collect())
    }

    fn can_reread(&self, _: &str) -> bool {
        self.can_reread
    }
}

struct PacedSplit {
    split: Box<dyn Split>,
    world: Arc<World>,
    polls: u64,
}

impl Split for PacedSplit {
    fn poll(&mut self, rows_max: usize) -> Result<Polled, Error> {
        self.polls += 1;
        if self.world.calm() || self.polls.is_multiple_of(5) { self.split.poll(rows_max) } else { Ok(Polled::Pending) }
    }

    fn position(&self) -> u64 {
        self.split.position()
    }

    fn place(&self, row: usize) -> String {
        self.split.place(row)
    }

    fn caught_up(&self) -> bool {
        false
    }
}

/// Plays the part of a server that makes arbitrary decisions.
struct Driver<'a> {
    world: &'a World,
    target: Arc<dyn Target>,
    definition: Definition,
    rng: StdRng,
    primary: Generation,
    follower: Option<Generation>,
    replaced: Vec<Generation>,
    lives: u32,
    steps: u64,
    /// True while the primary is a follower that has appended its `Start`.
    is_taking_over: bool,
    takeovers: u64,
}

fn progress(run: &Generation) -> Option<Progress> {
    run.sim.control().handover().progress()
}

/// The queries are deterministic, so a follower has no reason to doubt its results or its input.
fn expect_harmless(error: &Error, is_dismissed: bool) -> Result<(), String> {
    let is_wrong = ["gives other results", "input has changed"].iter().any(|text| error.to_string().contains(text));
    if may_happen(error, is_dismissed) && !is_wrong { Ok(()) } else { Err(format!("a run ends: {error:?}")) }
}

impl Driver<'_> {
    fn start(&mut self) -> Generation {
        self.lives += 1;
        let workers = self.rng.random_range(1..=self.world.swarm.workers_max);
        self.definition.start(&self.target, self.lives, workers, &mut self.rng)
    }

    fn replace_follower(&mut self) {
        let follower = self.start();
        follower.sim.follow(self.lives.into());
        self.primary.sim.control().handover().admit(Some(self.lives.into()));
        self.follower.replace(follower).into_iter().for_each(|former| self.abandon(former));
    }

    /// Promotes the follower, or else restarts the pipeline.
    fn replace_primary(&mut self) {
        let successor = self.follower.take().unwrap_or_else(|| self.start());
        successor.life.note(format_args!("is promoted: {:?}", progress(&successor)));
        successor.sim.control().handover().promote(Order::default());
        let former = std::mem::replace(&mut self.primary, successor);
        self.is_taking_over = false;
        self.abandon(former);
    }

    fn abandon(&mut self, run: Generation) {
        if !run.sim.finished() && self.replaced.len() < 2 && self.rng.random_bool(self.world.swarm.zombies) {
            self.replaced.push(run);
        } else {
            run.kill();
        }
    }

    fn step(&mut self) {
        self.steps += 1;
        self.world.tick(&mut self.rng);
        self.target.tick(&mut self.rng);
        // The input is short, so a follower needs most of the steps to catch up before its end.
        let share = if self.follower.as_ref().and_then(progress) == Some(Progress::Waiting) { 0.3 } else { 0.8 };
        let other = self.rng.random_range(0..10);
        let run = match (self.replaced.get_mut(other), &mut self.follower) {
            (Some(replaced), _) => replaced,
            (_, Some(follower)) if self.rng.random_bool(share) => follower,
            _ => &mut self.primary,
        };
        if run.asleep_until <= self.steps {
            run.step(&mut self.rng);
        }
        let now = progress(&self.primary);
        self.takeovers += u64::from(self.is_taking_over && now == Some(Progress::Live));
        self.is_taking_over = now == Some(Progress::TakingOver);
    }

    fn decide(&mut self) {
        let Some(follower) = &mut self.follower else { return self.replace_follower() };
        if progress(follower) == Some(Progress::Ready) && self.rng.random_ratio(1, 40) {
            // A stop ends an epoch early.
            let may_stop = WHATEVER_EPOCHS.contains(&self.definition.query);
            self.primary.sim.control().handover().announce(Successor::Same);
            return if may_stop { self.primary.sim.control().stop() } else { self.replace_primary() };
        }
        if self.rng.random_range(0..self.world.swarm.deaths_every) == 0 {
            let until = self.steps + self.rng.random_range(0..500);
            match self.rng.random_range(0..7) {
                0 => follower.asleep_until = until,
                1 => self.primary.asleep_until = until,
                2 => self.primary.sim.control().handover().admit(None),
                3 => self.world.clock.advance(Duration::from_secs(1500)),
                4 => self.replace_follower(),
                _ => self.replace_primary(),
            }
        }
    }

    /// Replaces the runs that have ended. True once the whole input is published.
    fn supervise(&mut self) -> Result<bool, String> {
        retire(&mut self.replaced)?;
        if let Some(end) = self.follower.as_ref().and_then(Generation::end) {
            expect_harmless(&end.err().ok_or("a follower has finished without a promotion")?, true)?;
            self.follower = None;
        }
        let Some(end) = self.primary.end() else { return Ok(false) };
        self.primary.life.note(format_args!("ends: {end:?}"));
        let log = Log::read(self.world.store()).map_err(|error| format!("the log is broken: {error:?}"))?;
        match end {
            Ok(()) if log.latest_checkpoint().is_some_and(|last| last.ended) => return Ok(true),
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::Fenced && self.primary.life.number == 1 => {
                return Err(format!("a follower has disturbed its primary: {error:?}"));
            }
            Err(error) => expect_harmless(&error, self.primary.sim.control().generation() < log.generation())?,
        }
        self.replace_primary();
        Ok(false)
    }
}

/// Returns the number of followers that have gone live with the state of their replay.
fn simulate(seed: u64, world: &Arc<World>, mut rng: StdRng) -> Result<u64, String> {
    let target = target::of_seed(seed, world, &mut rng);
    let mut definition = Definition::random(&mut rng, &target);
    // Otherwise the primary reads most of the input before its first commit.
    definition.plan.settings.inflight_epochs = 1;
    for step in &mut definition.plan.steps {
        if let Action::Source(step) = &mut step.action {
            let source = Arc::clone(&step.source);
            step.source = Arc::new(Paced { source, world: Arc::clone(world), can_reread: rng.random_bool(0.7) });
        }
    }
    let (expected, _) = run(&text(&definition.table, definition.query), &definition.table, Shape::Threads(1));
    let (query, retain) = (QUERIES[definition.query], definition.retain);
    let calm_at = rng.random_range(1000..5000);
    let primary = definition.start(&target, 1, rng.random_range(1..=world.swarm.workers_max), &mut rng);
    let mut driver = Driver {
        world,
        target,
        definition,
        rng,
        primary,
        follower: None,
        replaced: Vec::new(),
        lives: 1,
        steps: 0,
        is_taking_over: false,
        takeovers: 0,
    };
    let mut oracles = Oracles::default();
    while !driver.supervise().map_err(|failure| format!("{failure}: {query}"))? {
        driver.step();
        if driver.steps < calm_at {
            driver.decide();
        } else if driver.steps == calm_at {
            world.calm_down();
            driver.replace_primary();
        } else if driver.steps > calm_at + CALM_STEPS {
            return Err(format!("it comes to no end: {query}"));
        }
        if driver.steps.is_multiple_of(LOOK_EVERY) {
            oracles.look(driver.target.as_ref(), retain)?;
        }
    }
    // Whoever is left must add nothing, even if it is promoted now.
    driver.replaced.extend(driver.follower.take());
    driver.replaced.iter().for_each(|run| run.sim.control().handover().promote(Order::default()));
    for _ in 0..AFTERMATH {
        driver.step();
        retire(&mut driver.replaced)?;
    }
    driver.replaced.drain(..).for_each(Generation::kill);
    driver.target.settle();
    oracles.look(driver.target.as_ref(), retain)?;
    let mut found = driver.target.published();
    found.sort_unstable();
    if found == expected { Ok(driver.takeovers) } else { Err(differs(&found, &expected, query)) }
}

#[test]
fn no_row_is_lost_or_doubled_wherever_a_handover_is_interrupted() {
    let (mut seeds, mut takeovers) = (0, 0);
    // Takeovers are so rare that a few seeds may have none.
    for seed in highwater_testkit::seeds(120) {
        let mut rng = StdRng::seed_from_u64(seed);
        let swarm = Swarm::random(&mut rng);
        // A follower makes many requests before it takes over, and any failed one ends it.
        let world = World::new(Swarm {
            store: swarm.store / 10.0,
            hangs: swarm.hangs / 4.0,
            passes: swarm.passes / 3.0,
            ..swarm
        });
        seeds += 1;
        takeovers += simulate(seed, &world, rng).unwrap_or_else(|failure| {
            let events = world.trace(|trace| trace.text());
            panic!("{:#?}\n{events}to see this again: HIGHWATER_SEED={seed}\n{failure}", world.swarm)
        });
    }
    println!("{seeds} seeds, {takeovers} takeovers");
    assert!(seeds == 1 || takeovers > 0, "no follower has taken over");
}
