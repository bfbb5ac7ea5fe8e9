//! Definitions that are undone, against a run that never had them.

use super::*;
use highwater_checkpoint::savepoint;

fn change_options() -> StartOptions {
    with(|options| options.from_now = true)
}

fn undo_options() -> StartOptions {
    with(|options| options.undo = true)
}

/// The number of records that `run` has read a second time.
pub(super) fn reread_rows(run: &Run) -> u64 {
    let facts = run.running.metrics().facts();
    facts.steps.iter().flat_map(|step| &step.workers).map(|worker| worker.reread_rows).sum()
}

/// Runs `statements` until they have read some random events and changes of users.
fn run_with_input(world: &mut World, statements: &str, options: StartOptions, rng: &mut StdRng) {
    let user = |rng: &mut StdRng| rng.random_bool(0.8).then(|| (rng.random_range(0..3), rng.random_range(0..9)));
    let users = Vec::from_iter((0..6).map(|_| (rng.random_range(0..8), user(rng))));
    world.change_users(&users);
    let events =
        Vec::from_iter((0..rng.random_range(1..25)).map(|_| (rng.random_range(0..8), rng.random_range(0..12))));
    let run = world.run(statements, options, &events);
    wait_for_rows(&run, "source users", users.len());
    run.stop();
}

#[test]
fn after_any_mistake_and_its_undo_views_and_tables_equal_those_of_a_fresh_run() {
    for_seeds(5, |rng| {
        let mut world = World::new();
        let mut names = (0..).map(|number| format!("t{number}"));
        let mut good = Vec::new();
        (0..3).for_each(|_| change(&mut good, &mut names, rng));
        let mut bad = good.clone();
        change(&mut bad, &mut names, rng);
        bad.iter_mut().filter(|_| rng.random()).for_each(|output| output.number = 0);
        let statements = |outputs: &[Output]| {
            let outputs: String = outputs.iter().map(Output::statement).collect();
            format!("{COPY} {} {outputs}", view("ids", "SELECT id FROM users"))
        };
        let vary = |world: &mut World, rng: &mut StdRng| {
            let memory =
                random_state_memory(rng).map_or(String::new(), |bytes| format!("SET 'state_memory' = '{bytes} B';"));
            world.settings = format!("{memory} SET 'inflight_bytes' = '{} B';", [64, 1 << 20][rng.random_range(0..2)]);
            world.workers = rng.random_range(1..4);
        };

        vary(&mut world, rng);
        run_with_input(&mut world, &statements(&good), StartOptions::default(), rng);
        vary(&mut world, rng);
        run_with_input(&mut world, &statements(&bad), change_options(), rng);
        if rng.random_bool(0.2) {
            let store = Store::open(&format!("{}/store", world.folder.path().display()), "pipeline").unwrap();
            let mut log = highwater_checkpoint::log::Log::read(&store).unwrap();
            let name = savepoint::names(&store).unwrap().remove(0);
            savepoint::remove(&store, &mut log, &name).unwrap();
        }

        // The first undo may be killed at any moment.
        vary(&mut world, rng);
        let run = world.start(&statements(&good), undo_options());
        std::thread::sleep(Duration::from_millis(rng.random_range(0..80)));
        run.running.control().fail(Error::internal("killed"));
        assert_eq!(run.error().to_string(), "killed", "{}\n{}", statements(&good), statements(&bad));
        run_with_input(&mut world, &statements(&good), undo_options(), rng);

        let run = world.start(&statements(&good), StartOptions::default());
        run.running.control().drain();
        run.wait_until("the end", || run.running.finished());
        for output in &good {
            let rows =
                if output.is_view { rows_of_view(&run, &output.name) } else { world.tables[&output.name].rows() };
            assert_eq!(
                rows,
                output.expected(&world),
                "{} of\n{}\nafter\n{}",
                output.name,
                statements(&good),
                statements(&bad)
            );
        }
        run.finish();
        assert_eq!(net_rows(&world.log.batches()), world.fresh("SELECT id, amount FROM events"));
    });
}

fn totals_of(rows: &str) -> String {
    format!("{COPY}{}", keyed("t", &format!("SELECT user_id, sum(amount) FROM {rows} GROUP BY user_id")))
}

/// A world in which a filter was lost after three events, so that the next two were counted by mistake.
fn world_with_lost_filter() -> (World, String) {
    let mut world = World::new();
    let good = totals_of("events WHERE amount < 100");
    world.run(&good, StartOptions::default(), &[(1, 10), (2, 5), (2, 100)]).stop();
    world.run(&totals_of("events"), change_options(), &[(1, 500), (3, 700)]).stop();
    assert_eq!(world.tables["t"].rows(), ["1 510", "2 5", "3 700"]);
    world.tables["t"].rows.lock().unwrap().insert("9".into(), "9 of another writer".into());
    (world, good)
}

#[test]
fn an_undo_reads_only_the_input_since_the_savepoint_and_leaves_other_sinks_and_writers_alone() {
    let (mut world, good) = world_with_lost_filter();
    let run = world.run(&good, undo_options(), &[(2, 1)]);
    assert_eq!(reread_rows(&run), 2);
    run.stop();
    assert_eq!(world.tables["t"].rows(), ["1 10", "2 6", "9 of another writer"]);
    assert_eq!(net_rows(&world.log.batches()), ["0 10", "1 5", "2 100", "3 500", "4 700", "5 1"]);
}

#[test]
fn a_start_from_a_savepoint_corrects_keyed_sinks_and_repeats_the_rows_of_others() {
    let (mut world, good) = world_with_lost_filter();
    let store = Store::open(&format!("{}/store", world.folder.path().display()), "pipeline").unwrap();
    let from = highwater_runtime::StartFrom::Savepoint(savepoint::names(&store).unwrap().remove(0));
    let run = world.start(&good, with(|options| options.from = from));
    wait_for_rows(&run, "source events", 2);
    run.stop();
    assert_eq!(world.tables["t"].rows(), ["1 10", "2 5", "9 of another writer"]);
    assert_eq!(net_rows(&world.log.batches()), ["0 10", "1 5", "2 100", "3 500", "3 500", "4 700", "4 700"]);
}

#[test]
fn the_results_of_windows_since_the_change_are_replaced_without_reading_the_earlier_input() {
    let windows_of = |rows: &str| {
        let query = "SELECT window_start, user_id, sum(amount) AS spent FROM tumble(chosen, ts, INTERVAL '2' SECOND) \
                     GROUP BY window_start, window_end, user_id";
        format!(
            "CREATE VIEW chosen AS {rows};
             CREATE TABLE t (k TIMESTAMP(6) NOT NULL, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'memory');
             INSERT INTO t SELECT window_start, sum(amount) FROM tumble(chosen, ts, INTERVAL '2' SECOND) GROUP BY window_start, window_end;
             {}",
            view("sums", query)
        )
    };
    let good = windows_of("SELECT * FROM events WHERE amount < 100");
    let before = [(1, 1), (1, 2), (1, 3), (1, 4), (1, 5)];
    let during = [(1, 100), (2, 100), (2, 100), (1, 6), (1, 100), (1, 7), (1, 8)];
    let mut world = World::new();
    world.run(&good, StartOptions::default(), &before).stop();
    world.run(&windows_of("SELECT * FROM events"), change_options(), &during).stop();
    let run = world.run(&good, undo_options(), &[(1, 9)]);
    assert_eq!(reread_rows(&run), during.len() as u64);
    run.running.control().drain();
    run.wait_until("the end", || run.running.finished());

    let mut undisturbed = World::new();
    let fresh = undisturbed.run(&good, StartOptions::default(), &[&before[..], &during, &[(1, 9)]].concat());
    fresh.running.control().drain();
    fresh.wait_until("the end", || fresh.running.finished());
    assert_eq!(rows_of_view(&run, "sums"), rows_of_view(&fresh, "sums"));
    assert_eq!(world.tables["t"].rows(), undisturbed.tables["t"].rows());
}

#[test]
fn a_sink_that_a_mistake_has_removed_gets_the_rows_that_it_has_missed_and_an_added_view_needs_no_flag() {
    let mut world = World::new();
    let bad = view("spent", TOTALS);
    world.run(COPY, StartOptions::default(), &[(1, 1)]).stop();
    world.run(&bad, change_options(), &[(1, 2), (1, 3)]).stop();
    world.run(COPY, undo_options(), &[(1, 4)]).stop();
    assert_eq!(net_rows(&world.log.batches()), ["0 1", "1 2", "2 3", "3 4"]);
}

#[test]
fn a_sink_that_the_second_of_two_mistakes_has_removed_gets_only_the_rows_since_then() {
    let mut world = World::new();
    let good = totals_of("events WHERE amount < 100");
    world.run(&good, StartOptions::default(), &[(1, 1)]).stop();
    world.run(&totals_of("events"), change_options(), &[(1, 200), (1, 3)]).stop();
    world.run(&totals_of("events").replace(COPY, ""), change_options(), &[(1, 4), (2, 500)]).stop();
    world.run(&good, undo_options(), &[(1, 6)]).stop();
    assert_eq!(net_rows(&world.log.batches()), ["0 1", "1 200", "2 3", "3 4", "4 500", "5 6"]);
    assert_eq!(world.tables["t"].rows(), ["1 14"]);
}

#[test]
fn the_keys_of_two_mistakes_in_a_row_are_deleted() {
    let small = |limit: i64| keyed("t", &format!("SELECT id, amount FROM events WHERE amount < {limit}"));
    for goes_back_in_steps in [false, true] {
        let mut world = World::new();
        world.run(&small(10), StartOptions::default(), &[(1, 1), (1, 50)]).stop();
        world.run(&small(100), change_options(), &[(1, 2), (1, 60)]).stop();
        world.run(&small(20), change_options(), &[(1, 3), (1, 15)]).stop();
        assert_eq!(world.tables["t"].rows(), ["0 1", "2 2", "3 60", "4 3", "5 15"]);
        if goes_back_in_steps {
            world.run(&small(100), undo_options(), &[]).stop();
            assert_eq!(world.tables["t"].rows(), ["0 1", "1 50", "2 2", "3 60", "4 3", "5 15"]);
        }
        world.run(&small(10), undo_options(), &[(1, 4)]).stop();
        assert_eq!(world.tables["t"].rows(), ["0 1", "2 2", "4 3", "6 4"]);
    }
}
