//! Edits of queries whose windows have `EMIT CHANGES`.

use super::{StartOptions, World, keyed, rows_of_view, view, with};
use crate::support::pipeline::{for_seeds, random_state_memory};
use rand::RngExt;

const SUMS: &str =
    "SELECT min(id) AS id, sum(amount) AS total FROM tumble(events, ts, INTERVAL '3' SECOND) GROUP BY window_start";

#[test]
fn adding_or_removing_emit_changes_recomputes_the_windows() {
    let closed = view("sums", SUMS);
    let open = view("sums", &format!("{SUMS} EMIT CHANGES"));
    let mut world = World::new();
    world.run(&closed, StartOptions::default(), &[(1, 1); 7]).stop();
    for (statement, expected) in [(open, &["0 3", "3 3", "6 2"][..]), (closed, &["0 3", "3 3"])] {
        let run = world.run(&statement, StartOptions::default(), &[(1, 1)]);
        run.wait_until("the recomputed view", || rows_of_view(&run, "sums") == expected);
        run.stop();
    }
}

#[test]
fn a_new_reader_gets_all_windows_or_with_from_now_the_open_ones() {
    let first = view("sums", &format!("{SUMS} EMIT CHANGES"));
    let both = first.clone() + &view("doubled", "SELECT id, 2 * total AS total FROM sums");
    for (from_now, expected) in [(false, &["0 6", "3 6", "6 6"][..]), (true, &["6 6"])] {
        let mut world = World::new();
        world.run(&first, StartOptions::default(), &[(1, 1); 8]).stop();
        let run = world.run(&both, with(|options| options.from_now = from_now), &[(1, 1)]);
        run.wait_until("the windows", || rows_of_view(&run, "doubled") == expected);
        run.stop();
    }
}

/// Results of windows, with a key `k` and a value `v`.
const WINDOWS: [&str; 8] = [
    "SELECT min(id) AS k, sum(amount) AS v FROM tumble(events, ts, INTERVAL '3' SECOND) GROUP BY window_start, user_id",
    "SELECT CAST(extract(epoch FROM window_end) AS BIGINT) AS k, sum(amount) AS v
     FROM hop(events, ts, INTERVAL '2' SECOND, INTERVAL '6' SECOND) GROUP BY window_start, window_end",
    "SELECT CAST(extract(epoch FROM window_end) AS BIGINT) AS k, max(amount) AS v
     FROM cumulate(events, ts, INTERVAL '2' SECOND, INTERVAL '6' SECOND) GROUP BY window_start, window_end",
    "SELECT min(id) AS k, sum(amount) AS v FROM session(events, ts, INTERVAL '3' SECOND) GROUP BY window_start, window_end, user_id",
    // These have further steps over the open windows.
    "SELECT k, v FROM (SELECT k, v, row_number() OVER (PARTITION BY window_start, window_end ORDER BY v DESC, k) AS place FROM
       (SELECT window_start, window_end, min(id) AS k, sum(amount) AS v FROM tumble(events, ts, INTERVAL '5' SECOND)
        GROUP BY window_start, window_end, user_id)) WHERE place <= 2",
    "SELECT min(k) AS k, max(v) AS v FROM (SELECT window_start, window_end, min(id) AS k, sum(amount) AS v
       FROM tumble(events, ts, INTERVAL '5' SECOND) GROUP BY window_start, window_end, user_id) GROUP BY window_start, window_end",
    "SELECT id AS k, amount AS v FROM (SELECT *, row_number() OVER (PARTITION BY window_start, window_end ORDER BY amount DESC, id) AS place
       FROM tumble(events, ts, INTERVAL '5' SECOND)) WHERE place <= 2",
    "SELECT a.id AS k, a.amount + b.amount AS v FROM tumble(events, ts, INTERVAL '4' SECOND) a JOIN tumble(events, ts, INTERVAL '4' SECOND) b
       ON a.window_start = b.window_start AND a.window_end = b.window_end AND a.id = b.id + 1",
];

#[test]
fn edited_and_new_readers_of_open_windows_equal_a_fresh_run() {
    for_seeds(1, |rng| {
        for (number, windows) in WINDOWS.into_iter().enumerate() {
            let mut world = World::new();
            let shared = format!("CREATE VIEW shared AS {windows} EMIT CHANGES;");
            let filtered = |least: i64| format!("SELECT k, v FROM shared WHERE v >= {least}");
            let scaled = |factor: i64| format!("SELECT k, v * {factor} AS v FROM shared");
            let definition = |version: i64, has_new_readers: bool| {
                let old = view("same", &scaled(1))
                    + &view("filtered", &filtered(9 - 4 * version))
                    + &keyed("t1", &scaled(version));
                let new =
                    if has_new_readers { view("added", &scaled(5)) + &keyed("t2", &scaled(7)) } else { String::new() };
                format!("{shared} {old} {new}")
            };
            let has_further_steps = number >= 4;
            for (version, has_new_readers, recompute) in
                [(1, false, false), (2, false, true), (2, true, has_further_steps)]
            {
                let memory = random_state_memory(rng)
                    .map_or(String::new(), |bytes| format!("SET 'state_memory' = '{bytes} B';"));
                world.settings =
                    format!("{memory} SET 'inflight_bytes' = '{} B';", [64, 1 << 20][rng.random_range(0..2)]);
                world.workers = rng.random_range(1..4);
                let text = definition(version, has_new_readers);
                if has_new_readers && has_further_steps {
                    let error = world.start(&text, StartOptions::default()).error();
                    assert!(error.advice().unwrap().starts_with("--recompute"), "{error:?}");
                }
                let events = Vec::from_iter(
                    (0..rng.random_range(12..25)).map(|_| (rng.random_range(0..3), rng.random_range(0..9))),
                );
                world.run(&text, with(|options| options.recompute = recompute), &events).stop();
            }

            let run = world.start(&definition(2, true), StartOptions::default());
            run.running.control().drain();
            run.wait_until("the end", || run.running.finished());
            let fresh = |query: String| world.fresh(&query.replace("shared", &format!("({windows})")));
            for (name, query) in [("same", scaled(1)), ("filtered", filtered(1)), ("added", scaled(5))] {
                assert_eq!(rows_of_view(&run, name), fresh(query), "{name} of {windows}");
            }
            for (name, factor) in [("t1", 2), ("t2", 7)] {
                assert_eq!(world.tables[name].rows(), fresh(scaled(factor)), "{name} of {windows}");
            }
            run.finish();
        }
    });
}
