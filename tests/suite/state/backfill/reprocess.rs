//! `--reprocess` deletes the keys that a sink no longer has, but only if it reads all their input.

use super::*;
use highwater_core::time::Rewind;
use highwater_runtime::StartFrom;

fn reprocess(world: &mut World, statements: &str, rewind: Rewind, rows: usize) {
    let run = world.start(statements, with(|options| options.from = StartFrom::Input(rewind)));
    wait_for_rows(&run, "source events", rows);
    run.stop();
}

#[test]
fn a_reprocess_of_all_input_leaves_the_rows_of_a_fresh_run_and_those_of_other_writers() {
    for_seeds(6, |rng| {
        let mut world = World::new();
        world.stages_tables = rng.random();
        let mut output =
            Output { name: "t".into(), is_view: false, query: rng.random_range(0..QUERIES.len()), number: 0 };
        let statements =
            |output: &Output| format!("{COPY} {} {}", view("ids", "SELECT id FROM users"), output.statement());
        world.change_users(&[(1, Some((0, 3))), (2, Some((1, 8))), (3, Some((1, 1)))]);
        let events = Vec::from_iter((0..32).map(|_| (rng.random_range(0..8), rng.random_range(0..12))));
        let run = world.run(&statements(&output), StartOptions::default(), &events);
        wait_for_rows(&run, "source users", 3);
        run.stop();
        world.tables["t"].rows.lock().unwrap().insert("999".into(), "999 0".into());

        output = Output { query: rng.random_range(0..QUERIES.len()), number: 2, ..output };
        world.workers = rng.random_range(1..4);
        let statements = statements(&output);
        reprocess(&mut world, &statements, Rewind::Beginning, events.len());
        world.start(&statements, StartOptions::default()).drain();

        let mut expected = output.expected(&world);
        expected.push("999 0".into());
        expected.sort();
        assert_eq!(world.tables["t"].rows(), expected, "{statements}");
    });
}

#[test]
fn a_reprocess_deletes_no_key_that_comes_back() {
    let mut world = World::new();
    world.settings = "SET 'inflight_bytes' = '64 B';".into();
    let events = Vec::from_iter((0..3000).map(|id| (id / 100, 1)));
    world.run(&keyed("t", TOTALS), StartOptions::default(), &events).stop();
    reprocess(&mut world, &keyed("t", &format!("{TOTALS} WHERE user_id <> 7")), Rewind::Beginning, events.len());
    assert_eq!(*world.tables["t"].deletions.lock().unwrap(), ["7"]);
    assert_eq!(world.tables["t"].rows().len(), 29);
}

#[test]
fn a_reprocess_waits_for_the_windows_that_had_closed() {
    let mut world = World::new();
    let folder = world.folder.path().join("timed");
    fs::create_dir(&folder).unwrap();
    // The file that is behind holds the watermark back until it is idle.
    fs::write(folder.join("ahead.csv"), "1\n11\n21\n31\n").unwrap();
    fs::write(folder.join("behind.csv"), "2\n").unwrap();
    world.settings = "SET 'idle_timeout' = '500 ms';".into();
    let statements = format!(
        "CREATE TABLE seconds (n BIGINT NOT NULL, ts AS to_timestamp_seconds(n), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'file', 'path' = '{}/*', 'format' = 'csv', 'scan.follow' = 'true', 'scan.follow.appends' = 'true'); {}",
        folder.display(),
        keyed(
            "t",
            "SELECT CAST(extract(epoch FROM window_start) AS BIGINT), count(*)
                    FROM tumble(seconds, ts, INTERVAL '10' SECOND) GROUP BY window_start"
        )
    );
    let run = world.start(&statements, StartOptions::default());
    run.wait_until("three windows", || world.tables["t"].rows().len() == 3);
    run.stop();

    let run = world.start(&statements, with(|options| options.from = StartFrom::Input(Rewind::Beginning)));
    wait_for_rows(&run, "source seconds", 5);
    run.stop();
    assert_eq!(world.tables["t"].rows(), ["0 2", "10 1", "20 1"]);
    assert!(world.tables["t"].deletions.lock().unwrap().is_empty());
}

#[test]
fn a_reprocess_of_a_part_deletes_no_key() {
    for (rewind, is_replaced) in [(Rewind::Since(1), false), (Rewind::Beginning, true)] {
        let mut world = World::new();
        world.run(&keyed("t", TOTALS), StartOptions::default(), &[(1, 5), (2, 5)]).stop();
        if is_replaced {
            fs::write(world.folder.path().join("events.csv"), "1,2,5\n").unwrap();
        }
        reprocess(&mut world, &keyed("t", &format!("{TOTALS} WHERE user_id > 1")), rewind, 1);
        assert_eq!(world.tables["t"].rows(), ["1 5", "2 5"], "{rewind}");
    }
}
