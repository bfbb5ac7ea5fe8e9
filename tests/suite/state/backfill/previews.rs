//! A dry run against the start that it previews, for random edits and flags.

use super::{COPY, Output, World, change, rows_of_view, view, wait_for_rows};
use crate::support::landing::newest_manifest;
use crate::support::pipeline::{for_seeds, plan};
use highwater::connector::Context;
use highwater::time::SystemClock;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::Store;
use highwater_runtime::StartOptions;
use highwater_runtime::backfill::{InexactOutput, inexact_outputs};
use highwater_start::{Purpose, Start, Stored, prepare};
use rand::RngExt;
use std::collections::BTreeSet;
use std::sync::Arc;

fn store_of(world: &World) -> Store {
    Store::open(world.folder.path().join("store").to_str().unwrap(), "pipeline").unwrap()
}

fn objects(store: &Store) -> Vec<String> {
    store.list("").unwrap().into_iter().map(|entry| entry.path).collect()
}

pub(super) fn preview(world: &mut World, statements: &str, options: &StartOptions) -> Start {
    let store = store_of(world);
    let plan = plan(&world.text(&world.with_store(statements), true), &world.connectors(statements));
    let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
    let stored = Stored::read(&store, &Log::read(&store).unwrap(), &options.from).unwrap();
    prepare(&plan, stored, options, Purpose::DryRun, &context).unwrap()
}

fn names(outputs: &[InexactOutput]) -> BTreeSet<String> {
    outputs.iter().map(|output| output.name.clone()).collect()
}

#[test]
fn a_start_does_what_its_dry_run_has_said() {
    for_seeds(3, |rng| {
        let (mut world, mut outputs) = (World::new(), Vec::new());
        let store = store_of(&world);
        let mut new_names = (0..).map(|number| format!("t{number}"));
        let statements = |outputs: &[Output]| {
            let queries: String = outputs.iter().map(Output::statement).collect();
            format!("{COPY} {} {queries}", view("ids", "SELECT id FROM users"))
        };

        let mut inexact = BTreeSet::new();
        for round in 0..5 {
            let mut edited = outputs.clone();
            change(&mut edited, &mut new_names, rng);
            let definition = statements(&edited);
            let options = StartOptions {
                drop_state: rng.random_bool(0.6),
                recompute: rng.random_bool(0.4),
                from_now: rng.random_bool(0.2),
                ..StartOptions::default()
            };
            let about = format!("round {round} with {options:?} of\n{definition}");
            world.workers = rng.random_range(1..3);

            let before = objects(&store);
            let start = preview(&mut world, &definition, &options);
            assert_eq!(objects(&store), before, "the dry run has changed the store in {about}");
            if let Some(refusal) = start.refusal {
                assert_eq!(world.start(&definition, options).error().to_string(), refusal.to_string(), "{about}");
                assert_eq!(objects(&store), before, "a refused start has changed the store in {about}");
                continue;
            }

            let users =
                Vec::from_iter((0..4).map(|_| (rng.random_range(0..8), Some((round % 3, rng.random_range(0..9))))));
            world.change_users(&users);
            let events = Vec::from_iter((0..12).map(|_| (rng.random_range(0..8), rng.random_range(0..12))));
            let run = world.run(&definition, options, &events);
            wait_for_rows(&run, "source users", users.len());
            run.stop();

            let manifest = newest_manifest(&store).unwrap();
            inexact = names(&start.decision.inexact);
            assert_eq!(names(&inexact_outputs(&manifest)), inexact, "{about}");
            if start.checkpoint.is_some() {
                let states = BTreeSet::from_iter(manifest.steps.iter().map(|state| &state.name));
                assert_eq!(states, start.beginning.states.values().collect(), "{about}");
            }
            outputs = edited;
        }

        // Whatever the last dry run has not called outdated has the rows of a fresh run.
        let run = world.start(&statements(&outputs), StartOptions::default());
        run.running.control().drain();
        run.wait_until("the end", || run.running.finished());
        for output in outputs.iter().filter(|output| !inexact.contains(&output.name)) {
            let rows =
                if output.is_view { rows_of_view(&run, &output.name) } else { world.tables[&output.name].rows() };
            assert_eq!(rows, output.expected(&world), "{} of\n{}", output.name, statements(&outputs));
        }
        run.finish();
    });
}

#[test]
fn the_dry_run_of_a_finished_pipeline_refuses_a_new_view_as_its_start_does() {
    let mut world = World::new();
    world.run(COPY, StartOptions::default(), &[(1, 1)]).drain();

    let edited = format!("{COPY} {}", view("v", "SELECT count(*) FROM events"));
    let start = preview(&mut world, &edited, &StartOptions::default());
    let error = world.start(&edited, StartOptions::default()).error().to_string();
    assert_eq!(error, "the pipeline has finished, so the new view \"v\" would get no rows");
    assert_eq!(start.late_refusal.unwrap().to_string(), error);
}
