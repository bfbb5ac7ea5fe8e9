//! Edits of queries whose windows have `EMIT CHANGES`.

use super::{StartOptions, World, rows_of_view, view, with};

const SUMS: &str =
    "SELECT min(id) AS id, sum(amount) AS total FROM tumble(events, ts, INTERVAL '3' SECOND) GROUP BY window_start";

#[test]
fn adding_or_removing_emit_changes_needs_recompute() {
    let closed = view("sums", SUMS);
    let open = view("sums", &format!("{SUMS} EMIT CHANGES"));
    let mut world = World::new();
    world.run(&closed, StartOptions::default(), &[(1, 1); 7]).stop();
    for (statement, expected) in [(open, &["0 3", "3 3", "6 2"][..]), (closed, &["0 3", "3 3"])] {
        let error = format!("{:?}", world.start(&statement, StartOptions::default()).error());
        assert!(error.contains("EMIT CHANGES was added or removed") && error.contains("--recompute"), "{error}");
        let run = world.run(&statement, with(|options| options.recompute = true), &[(1, 1)]);
        run.wait_until("the recomputed view", || rows_of_view(&run, "sums") == expected);
        run.stop();
    }
}

#[test]
fn a_new_reader_gets_the_open_windows() {
    let first = view("sums", &format!("{SUMS} EMIT CHANGES"));
    let both = first.clone() + &view("doubled", "SELECT id, 2 * total AS total FROM sums");
    let mut world = World::new();
    world.run(&first, StartOptions::default(), &[(1, 1); 8]).stop();
    let error = world.start(&both, StartOptions::default()).error();
    assert!(error.to_string().contains("has only the open windows"), "{error:?}");
    let run = world.run(&both, with(|options| options.from_now = true), &[(1, 1)]);
    run.wait_until("the open window", || rows_of_view(&run, "doubled") == ["6 6"]);
    run.stop();
}
