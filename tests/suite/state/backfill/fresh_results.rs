//! Edits and returns without flags. Views and keyed tables get the results of a fresh run, and append-only ones each row once.

use super::previews::preview;
use super::undo::reread_rows;
use super::*;

/// Appends each window of 5 seconds with the sum of its amounts from `least` on. A window without such amounts has none.
fn windows_from(least: i64) -> String {
    format!(
        "INSERT INTO log SELECT CAST(extract(epoch FROM window_start) AS BIGINT), sum(amount)
         FROM tumble(events, ts, INTERVAL '5' SECOND) WHERE amount >= {least} GROUP BY window_start;"
    )
}

fn run_without_flags(world: &mut World, statements: &str, events: &[(i64, i64)]) -> Run {
    world.run(statements, StartOptions::default(), events)
}

#[test]
fn after_any_edits_and_returns_each_output_has_the_results_of_its_present_query() {
    for_seeds(4, |rng| {
        let mut world = World::new();
        let mut names = (0..).map(|number| format!("t{number}"));
        let mut versions: Vec<(Vec<Output>, i64)> = vec![(Vec::new(), 0)];
        let (mut amounts, mut windows) = (Vec::new(), Vec::new());
        for _ in 0..rng.random_range(3..6) {
            let (outputs, least) = if versions.len() > 2 && rng.random_bool(0.3) {
                versions[rng.random_range(1..versions.len() - 1)].clone()
            } else {
                let mut outputs = versions.last().unwrap().0.clone();
                change(&mut outputs, &mut names, rng);
                (outputs, rng.random_range(0..8))
            };
            versions.push((outputs.clone(), least));
            world.workers = rng.random_range(1..4);
            let written: String = outputs.iter().map(Output::statement).collect();
            let statements = format!("{} {} {written}", windows_from(least), view("ids", "SELECT id FROM users"));

            let killed = world.start(&statements, StartOptions::default());
            std::thread::sleep(Duration::from_millis(rng.random_range(0..80)));
            killed.running.control().fail(Error::internal("killed"));
            assert_eq!(killed.error().to_string(), "killed", "{statements}");

            let mut user = || rng.random_bool(0.8).then(|| (rng.random_range(0..3), rng.random_range(0..9)));
            let users = Vec::from_iter([1, 2, 3, 5].map(|id| (id, user())));
            world.change_users(&users);
            let events =
                Vec::from_iter((0..rng.random_range(1..25)).map(|_| (rng.random_range(0..8), rng.random_range(0..12))));
            let run = run_without_flags(&mut world, &statements, &events);
            wait_for_rows(&run, "source users", users.len());
            run.stop();

            // The watermark is a second behind the last event. The windows that it has closed in this round are of this version.
            let closed = |amounts: &[i64]| amounts.len().saturating_sub(2) / 5;
            let closed_before = closed(&amounts);
            amounts.extend(events.iter().map(|(_, amount)| *amount));
            for window in closed_before..closed(&amounts) {
                let counted = amounts[5 * window..5 * window + 5].iter().filter(|amount| **amount >= least);
                windows
                    .extend(counted.copied().reduce(|sum, next| sum + next).map(|sum| format!("{} {sum}", 5 * window)));
            }
            windows.sort();
            assert_eq!(net_rows(&world.log.batches()), windows, "{statements}");
        }

        let (outputs, least) = versions.pop().unwrap();
        let written: String = outputs.iter().map(Output::statement).collect();
        let statements = format!("{} {} {written}", windows_from(least), view("ids", "SELECT id FROM users"));
        let run = world.start(&statements, StartOptions::default());
        run.running.control().drain();
        run.wait_until("the end", || run.running.finished());
        for output in &outputs {
            let rows =
                if output.is_view { rows_of_view(&run, &output.name) } else { world.tables[&output.name].rows() };
            assert_eq!(rows, output.expected(&world), "{} of\n{statements}", output.name);
        }
        run.finish();
    });
}

#[test]
fn an_append_only_sink_reads_only_the_input_of_its_open_windows_again() {
    let mut world = World::new();
    for _ in 0..6 {
        run_without_flags(&mut world, &windows_from(0), &[(1, 1), (1, 9)].repeat(9)).stop();
    }
    let run = run_without_flags(&mut world, &windows_from(5), &[(1, 9); 4]);
    assert!((1..=36).contains(&reread_rows(&run)), "{} of 108 rows", reread_rows(&run));
    run.stop();
    let windows = net_rows(&world.log.batches());
    assert_eq!(windows.len(), 22);
    assert!(windows.contains(&"100 21".to_owned()) && windows.contains(&"105 36".to_owned()), "{windows:?}");
}

/// A followed folder of files with a time in seconds and an id. `more` declares further columns.
fn folder_table(world: &World, name: &str, more: &str) -> String {
    let path = world.folder.path().join(name);
    fs::create_dir_all(&path).unwrap();
    format!(
        "CREATE TABLE {name} (at BIGINT, id BIGINT{more}, ts AS to_timestamp_seconds(at), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND)
         WITH ('connector' = 'file', 'path' = '{}/', 'format' = 'json', 'scan.follow' = 'true', 'scan.follow.appends' = 'false');",
        path.display()
    )
}

/// Runs `statements` until they have read a further file of `table` with these times and ids.
fn run_with_file(world: &mut World, statements: &str, table: &str, rows: &[(i64, i64)]) {
    let text: String = rows.iter().map(|(at, id)| format!("{{\"at\":{at},\"id\":{id},\"price\":7}}\n")).collect();
    let path = world.folder.path().join(format!("{table}/{:05}.json", rows[0].0));
    fs::write(world.folder.path().join("next"), text).unwrap();
    fs::rename(world.folder.path().join("next"), path).unwrap();
    let run = world.start(statements, StartOptions::default());
    wait_for_rows(&run, &format!("source {table}"), rows.len());
    // The watermark waits for a search of the folder.
    let last = highwater_core::time::Watermark::at((rows.last().unwrap().0 - 5) * 1_000_000);
    let store = Store::existing(&world.folder.path().join("store").display().to_string(), "pipeline").unwrap();
    let has_passed = |manifest: Manifest| manifest.steps.iter().all(|state| state.watermark >= last);
    run.wait_until("the watermark", || newest_manifest(&store).is_some_and(has_passed));
    run.stop();
}

#[test]
fn open_windows_are_recomputed_although_older_input_is_gone() {
    let mut world = World::new();
    let table = folder_table(&world, "raw", "");
    let counts = |least: i64| {
        format!(
            "{table} INSERT INTO log SELECT min(at), count(*) FROM tumble(raw, ts, INTERVAL '10' SECOND) WHERE id >= {least} GROUP BY window_start;"
        )
    };
    for at in [0, 100, 200] {
        run_with_file(&mut world, &counts(0), "raw", &[(at, 1), (at + 1, 9)]);
    }
    fs::remove_file(world.folder.path().join("raw/00000.json")).unwrap();
    run_with_file(&mut world, &counts(5), "raw", &[(202, 9), (300, 9)]);
    assert_eq!(net_rows(&world.log.batches()), ["0 2", "100 2", "201 2"]);

    let with_view = counts(5) + &view("v", "SELECT count(*) FROM raw");
    let error = world.start(&with_view, StartOptions::default()).error().to_string();
    assert!(error.contains("no longer has all of them"), "{error}");
}

#[test]
fn a_return_to_a_removed_source_needs_a_restart() {
    let mut world = World::new();
    let tables = folder_table(&world, "north", "") + &folder_table(&world, "south", "");
    let counts = |more: &str| {
        let query = "SELECT count(*) FROM tumble(orders, ts, INTERVAL '10' SECOND) GROUP BY window_start";
        format!("{tables} CREATE VIEW orders AS SELECT * FROM north {more}; {}", view("v", query))
    };
    let both = counts("UNION ALL SELECT * FROM south");
    fs::write(world.folder.path().join("south/0.json"), "{\"at\":50,\"id\":1}\n").unwrap();
    run_with_file(&mut world, &both, "north", &[(10, 1)]);
    run_with_file(&mut world, &counts(""), "north", &[(20, 1)]);

    let obstacle = preview(&mut world, &both, &StartOptions::default()).obstacle;
    assert_eq!(obstacle.as_deref(), Some("table \"south\" goes back to an earlier position"));
}

#[test]
fn an_added_source_repeats_no_closed_window() {
    let mut world = World::new();
    let tables = folder_table(&world, "north", "") + &folder_table(&world, "south", "");
    let counts = |more: &str| {
        format!(
            "{tables} CREATE VIEW orders AS SELECT * FROM north {more};
             CREATE VIEW counts AS SELECT min(at) AS k, count(*) AS v FROM tumble(orders, ts, INTERVAL '10' SECOND) GROUP BY window_start;
             INSERT INTO log SELECT * FROM counts;"
        )
    };
    run_with_file(&mut world, &counts(""), "north", &[(0, 1), (10, 1), (30, 1)]);
    let both = counts("UNION ALL SELECT * FROM south");
    let error = world.start(&(both.clone() + &view("v", "SELECT * FROM counts")), StartOptions::default()).error();
    assert!(error.to_string().contains("a new source adds rows to closed windows"), "{error}");

    run_with_file(&mut world, &both, "south", &[(28, 1), (30, 1)]);
    world.start(&both, StartOptions::default()).drain();
    assert_eq!(net_rows(&world.log.batches()), ["0 1", "10 1", "28 1", "30 2"]);
}

#[test]
fn waiting_rows_survive_a_further_column_although_their_input_is_gone() {
    let first =
        "SELECT id, @ FROM raw QUALIFY row_number() OVER (PARTITION BY id ORDER BY ts) = 1 EMIT ON WINDOW CLOSE";
    let ranked = "SELECT id, @ FROM tumble(raw, ts, INTERVAL '10' SECOND)
                  QUALIFY row_number() OVER (PARTITION BY window_start, window_end, id ORDER BY at) = 1";
    let paired = "SELECT a.id, @ FROM raw a JOIN (SELECT id, ts FROM raw WHERE at % 2 = 1) b
                  ON a.id = b.id AND b.ts BETWEEN a.ts + INTERVAL '1' SECOND AND a.ts + INTERVAL '3' SECOND";
    let ttl = "SET 'state_ttl' = '1 hour';";
    for (settings, query) in [(ttl, first), ("", first), ("", ranked), ("", paired)] {
        let mut world = World { settings: settings.to_owned(), ..World::new() };
        let table = folder_table(&world, "raw", ", price BIGINT");
        let insert = |value: &str| format!("{table} INSERT INTO log {};", query.replace('@', value));
        run_with_file(&mut world, &insert("CAST(0 AS BIGINT)"), "raw", &[(0, 1), (1, 1), (100, 2)]);
        fs::remove_file(world.folder.path().join("raw/00000.json")).unwrap();
        run_with_file(&mut world, &insert("price"), "raw", &[(101, 2), (200, 3), (201, 3), (300, 4)]);
        assert_eq!(net_rows(&world.log.batches()), ["1 0", "2 NULL", "3 7"], "{settings} {query}");
    }
}

#[test]
fn a_keyed_table_of_appended_rows_loses_the_keys_that_a_new_filter_leaves_out() {
    for query in ["SELECT id, amount FROM events WHERE amount > @", "SELECT id, spent FROM windows WHERE spent > 5 * @"]
    {
        let mut world = World::new();
        let foreign = [("99".to_owned(), "99 1".to_owned())];
        world
            .tables
            .insert("t".into(), KeyedTable { rows: Arc::new(Mutex::new(foreign.into())), ..KeyedTable::default() });
        let events = [[(1, 1); 5], [(1, 9); 5], [(1, 4); 5], [(1, 0); 5]].concat();
        for (least, events) in [("0", &events[..]), ("3", &[]), ("5", &[])] {
            let query = query.replace('@', least);
            run_without_flags(&mut world, &keyed("t", &query), events).stop();
            let mut expected = [world.fresh(&query), vec!["99 1".to_owned()]].concat();
            expected.sort();
            assert_eq!(world.tables["t"].rows(), expected, "{query}");
        }
    }
}

#[test]
fn a_renamed_source_keeps_its_position_and_its_states_although_its_input_is_gone() {
    let mut world = World::new();
    let table = folder_table(&world, "raw", "");
    let statements = |name: &str| {
        let table = table.replace("TABLE raw", &format!("TABLE {name}"));
        format!(
            "{table} INSERT INTO log SELECT at, id FROM {name}; {}",
            keyed("t", &format!("SELECT 0, sum(id) FROM {name}"))
        )
    };
    for at in [0, 100] {
        run_with_file(&mut world, &statements("raw"), "raw", &[(at, 1)]);
    }
    fs::remove_file(world.folder.path().join("raw/00000.json")).unwrap();
    for (at, name) in [(200, "orders"), (300, "orders"), (400, "raw")] {
        fs::write(world.folder.path().join(format!("raw/{at:05}.json")), format!("{{\"at\":{at},\"id\":1}}\n"))
            .unwrap();
        let run = world.start(&statements(name), StartOptions::default());
        wait_for_rows(&run, &format!("source {name}"), 1);
        run.stop();
    }
    assert_eq!(net_rows(&world.log.batches()), ["0 1", "100 1", "200 1", "300 1", "400 1"]);
    assert_eq!(world.tables["t"].rows(), ["0 5"]);
}

#[test]
fn a_return_gives_a_removed_sink_its_missed_rows_while_a_keyed_one_is_corrected() {
    let mut world = World::new();
    let statements = |least: i64, more: &str| {
        format!(
            "CREATE VIEW sums AS SELECT min(id) AS k, sum(amount) AS v FROM tumble(events, ts, INTERVAL '5' SECOND)
             WHERE amount > {least} GROUP BY window_start; {} {more}",
            keyed("t", "SELECT * FROM sums")
        )
    };
    let good = statements(0, "INSERT INTO log SELECT * FROM sums;");
    run_without_flags(&mut world, &good, &[(1, 1); 8]).stop();
    run_without_flags(&mut world, &statements(5, ""), &[(1, 2); 10]).stop();
    run_without_flags(&mut world, &good, &[(1, 3); 4]).stop();
    assert_eq!(net_rows(&world.log.batches()), ["0 5", "10 10", "15 12", "5 7"]);
    assert_eq!(world.tables["t"].rows(), net_rows(&world.log.batches()));
}

#[test]
fn a_return_reads_only_the_input_since_its_savepoint_and_a_version_that_was_rolled_back_is_an_edit() {
    let mut world = World::new();
    let sums = |least: i64| view("v", &format!("SELECT sum(amount) FROM events WHERE amount > {least}"));
    run_without_flags(&mut world, &sums(0), &[(1, 1); 10]).stop();
    for (least, total, reread) in [(5, "9", 10), (0, "28", 1), (5, "27", 12), (0, "46", 1)] {
        let run = run_without_flags(&mut world, &sums(least), &[(1, 9)]);
        run.wait_until(total, || rows_of_view(&run, "v") == [total]);
        assert_eq!(reread_rows(&run), reread, "the sum above {least}");
        run.stop();
    }
}
