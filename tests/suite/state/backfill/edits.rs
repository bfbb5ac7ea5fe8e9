//! What a start says about an edit, and what the results are if its advice is followed.
//!
//! Each case is a script. Before it, users 1 and 2 spend 1 and 9, and users 1, 2 and 3 are in teams 1, 1 and 2, aged 5, 20 and 30.
//! Before its last start, user 2 spends 7 more, user 1 is deleted, and user 4 joins team 2, aged 40.

use super::{TOTALS, World, keyed, rows_of_view, view, wait_for_rows};
use crate::support::landing::{Run, net_rows};
use crate::support::pipeline::plan;
use Step::{Gives, Prepare, Refused, Runs, Silent};
use highwater::connector::Context;
use highwater::time::SystemClock;
use highwater_checkpoint::legacy::translate;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::store::Store;
use highwater_core::time::Rewind;
use highwater_runtime::backfill::{BackfillOptions, Decision, inexact_outputs};
use highwater_runtime::{StartFrom, StartOptions, checkpoint_to_restore};
use std::fs;
use std::sync::Arc;

/// A line of a script. The first field is a definition, in which `@` is the world's folder, and the second has flags.
#[derive(Clone, Copy)]
enum Step<'a> {
    Runs(&'a str, &'a str),
    /// The error and its advice contain the parts of this text between `…`.
    Refused(&'a str, &'a str, &'a str),
    /// A start without flags would neither warn nor leave an output inexact.
    Silent(&'a str),
    Prepare(fn(&mut World)),
    /// After the further input, this view, table or folder has these rows.
    Gives(&'a str, &'a str, &'a str),
}

const DROP: &str = "--allow-dropped-state";
const REPROCESS: &str = "--reprocess beginning";

fn start(world: &mut World, definition: &str, flags: &str) -> Run {
    let options = StartOptions {
        from: if flags == REPROCESS { StartFrom::Input(Rewind::Beginning) } else { StartFrom::Latest },
        drop_state: flags.contains(DROP),
        from_now: flags.contains("--from-now"),
        recompute: flags.contains("--recompute"),
        accept_gap: flags.contains("--accept-gap"),
        ..StartOptions::default()
    };
    world.start(&definition.replace('@', world.folder.path().to_str().unwrap()), options)
}

fn checkpoint(world: &World) -> Manifest {
    let store = Store::existing(world.folder.path().join("store").to_str().unwrap(), "pipeline").unwrap();
    checkpoint_to_restore(&store, &StartFrom::Latest).unwrap().unwrap()
}

fn decide(world: &mut World, definition: &str) -> Decision {
    let definition = definition.replace('@', world.folder.path().to_str().unwrap());
    let plan = plan(&world.text(&definition, true), &world.connectors(&definition));
    let mut manifest = checkpoint(world);
    translate(&mut manifest, &plan);
    let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
    let decision = Decision::new(&manifest, &plan, BackfillOptions::default(), &context).unwrap();
    decision.expect_possible().unwrap();
    decision
}

fn warnings(decision: Decision) -> String {
    Vec::from_iter(
        decision.caveats.values().map(ToString::to_string).chain(decision.inexact.iter().map(ToString::to_string)),
    )
    .join("\n")
}

fn assert_says(said: &str, expected: &str) {
    assert!(expected.split('…').all(|part| said.contains(part.trim())) && !said.contains("step \""), "{said}");
}

fn rows(world: &World, run: &Run, output: &str) -> String {
    let rows = match output {
        "v" => rows_of_view(run, output),
        "log" => net_rows(&world.log.batches()),
        _ if output.starts_with('t') => world.tables[output].rows(),
        folder => {
            let files =
                fs::read_dir(world.folder.path().join(folder)).into_iter().flatten().map(|file| file.unwrap().path());
            let parts = files.filter(|file| file.file_name().unwrap().to_str().unwrap().starts_with("part"));
            let text: String = parts.map(|part| fs::read_to_string(part).unwrap_or_default()).collect();
            let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
            lines.sort();
            lines
        }
    };
    format!("{output}: {}", rows.join(", "))
}

/// Runs `first` over the first input, and then `script`.
fn check(first: &str, script: &[Step]) -> World {
    println!("{first}");
    let mut world = World { workers: 1, ..World::new() };
    world.happen(&[(1, 1), (2, 9)]);
    world.change_users(&[(1, Some((1, 5))), (2, Some((1, 20))), (3, Some((2, 30)))]);
    let run = start(&mut world, first, "");
    for (source, count) in [("events", 2), ("sales", 2), ("users", 3), ("people", 3)] {
        wait_for_rows(&run, &format!("source {source}"), count);
    }
    run.stop();
    for step in script {
        match *step {
            Runs(definition, flags) => _ = start(&mut world, definition, flags).stop(),
            Refused(definition, flags, expected) => {
                let error = start(&mut world, definition, flags).error();
                let said = error.each().map(|error| format!("{error}: {}\n", error.advice().unwrap_or_default()));
                assert_says(&said.collect::<String>(), expected);
            }
            Silent(definition) => assert_eq!(warnings(decide(&mut world, definition)), "", "{definition}"),
            Prepare(prepare) => prepare(&mut world),
            Gives(definition, flags, expected) => {
                world.happen(&[(2, 7)]);
                world.change_users(&[(1, None), (4, Some((2, 40)))]);
                let run = start(&mut world, definition, flags);
                let output = expected.split(':').next().unwrap();
                run.wait_until(expected, || rows(&world, &run, output) == expected);
                run.stop();
            }
        }
    }
    world
}

/// A second declaration of the users, with this type of `age` and perhaps further columns.
fn people(age: &str, statements: &str) -> String {
    format!(
        "CREATE TABLE people (id BIGINT NOT NULL, team BIGINT, age {age}, PRIMARY KEY (id) NOT ENFORCED)
         WITH ('connector' = 'file', 'path' = '@/users.json', 'format' = 'debezium-json', 'scan.follow' = 'true'); {statements}"
    )
}

/// A second declaration of the events, and their sum in table `t`.
fn sales(name: &str, file: &str) -> String {
    format!(
        "CREATE TABLE {name} (id BIGINT, user_id BIGINT, amount BIGINT)
         WITH ('connector' = 'file', 'path' = '@/{file}', 'format' = 'csv', 'scan.follow' = 'true');
         CREATE VIEW summed AS SELECT * FROM {name}; {}",
        keyed("t", "SELECT 0, sum(amount) FROM summed")
    )
}

/// Appends the ids of the events to `folder`.
fn files(name: &str, folder: &str, options: &str) -> String {
    format!(
        "CREATE TABLE {name} WITH ('connector' = 'file', 'path' = '@/{folder}/', 'format' = 'csv', 'sink.rolling.interval' = '1 ms'{options}) AS SELECT id FROM events;"
    )
}

fn log(query: &str) -> String {
    format!("INSERT INTO log {query};")
}

const REPLACE_EVENTS: Step = Prepare(|world| {
    fs::write(world.folder.path().join("new.csv"), "").unwrap();
    fs::rename(world.folder.path().join("new.csv"), world.folder.path().join("events.csv")).unwrap();
});

const AGES: &str = "SELECT team, sum(age) FROM users GROUP BY team";
const ADULT_AGES: &str = "SELECT team, sum(age) FROM users WHERE age > 25 GROUP BY team";
const LARGE_TOTALS: &str = "SELECT user_id, sum(amount) AS spent FROM events WHERE amount > 5 GROUP BY user_id";

#[test]
fn edits_over_a_keyed_change_stream_need_no_flag() {
    let pairs = "SELECT a.id, b.age FROM people a JOIN people b ON b.id = a.team";
    let sums = "SELECT team, sum(age) FROM people GROUP BY team";
    let oldest = "SELECT id, age FROM people ORDER BY age DESC LIMIT";
    let later = "SELECT id, later FROM people";
    let cases = [
        (["INT"; 2], sums, "SELECT team, sum(age) FROM people WHERE age > 25 GROUP BY team", "2 70"),
        (["INT"; 2], sums, "SELECT id % 2, max(age) FROM people GROUP BY 1", "0 40, 1 30"),
        (["INT"; 2], pairs, &pairs.replace("JOIN", "LEFT JOIN"), "2 NULL, 3 20, 4 20"),
        (["INT"; 2], &format!("{oldest} 3"), &format!("{oldest} 1"), "4 40"),
        (["INT NOT NULL"; 2], "SELECT id, team FROM people", "SELECT id, 120 / age FROM people", "2 6, 3 4, 4 3"),
        (["INT, later AS age + 1", "INT, later AS age + 2"], later, later, "2 22, 3 32, 4 42"),
        (["INT", "BIGINT"], sums, sums, "1 20, 2 70"),
    ];
    for ([old_type, new_type], old, new, expected) in cases {
        let define = |age, query| people(age, &(view("v", query) + &keyed("t", query)));
        let new = &define(new_type, new);
        let mut world = check(&define(old_type, old), &[Silent(new), Gives(new, "", &format!("v: {expected}"))]);
        assert_eq!(world.tables["t"].rows().join(", "), expected, "{new}");
        assert!(decide(&mut world, new).pasts.is_empty(), "a restart recomputes nothing");
    }
    check(&log(AGES), &[Silent(&log(ADULT_AGES)), Gives(&log(ADULT_AGES), "", "log: 2 70")]);
}

#[test]
fn harmless_edits_over_append_only_input_keep_their_results_without_a_warning() {
    let first = view(
        "v",
        "SELECT user_id, sum(amount) AS spent, count(*) AS n FROM events WHERE id >= 0 AND amount > 0 GROUP BY 1",
    );
    for (old, new, expected) in [
        ("sum(amount) AS spent, count(*) AS n", "count(*) AS events, sum(amount) AS total", "v: 1 1 1, 2 2 16"),
        (", count(*) AS n", "", "v: 1 1, 2 16"),
        ("AS n", "AS n, max(amount)", "v: 1 1 1 1, 2 16 2 9"),
        ("id >= 0 AND amount > 0", "amount > 0 AND id >= 0", "v: 1 1 1, 2 16 2"),
        ("GROUP BY 1", "GROUP BY 1 HAVING sum(amount) > 5", "v: 2 16 2"),
    ] {
        let edited = &first.replace(old, new);
        check(&first, &[Silent(edited), Gives(edited, "", expected)]);
    }
}

#[test]
fn checkpoints_remember_inexact_outputs_until_they_are_recomputed() {
    let with_maximum = view("v", "SELECT user_id, sum(amount), max(amount) FROM events GROUP BY user_id");
    let edited = &(keyed("t", ADULT_AGES) + &with_maximum);
    let script = [Runs(edited, "--from-now"), Gives(edited, "", "v: 1 1 NULL, 2 16 7")];
    let mut world = check(&(keyed("t", AGES) + &view("v", TOTALS)), &script);
    let inexact = Vec::from_iter(inexact_outputs(&checkpoint(&world)).iter().map(ToString::to_string));
    assert_eq!(
        inexact,
        ["table \"t\" holds results of an earlier query", "view \"v\" lacks results for earlier input"]
    );
    assert_eq!(world.tables["t"].rows()[0], "1 25");
    let run = start(&mut world, edited, "--recompute");
    run.wait_until("the correction", || rows(&world, &run, "t") == "t: 2 70");
    assert_eq!(rows(&world, &run, "v"), "v: 1 1 1, 2 16 9");
    run.stop();
    assert_eq!(inexact_outputs(&checkpoint(&world)), []);
}

#[test]
fn following_the_advice_about_dropped_state_gives_right_results() {
    let (sums, maxima) = (&view("v", TOTALS), &view("v", "SELECT amount % 2, max(amount) FROM events GROUP BY 1"));
    check(sums, &[Silent(maxima), Gives(maxima, "", "v: 1 9")]);
    let refused =
        Refused(maxima, "", "view \"v\" needs the rows … change the query back, or pass --from-now, which drops");
    check(sums, &[REPLACE_EVENTS, refused, Gives(maxima, "--from-now --accept-gap", "v: 1 7")]);

    let distinct = &view("v", "SELECT user_id, sum(amount), count(DISTINCT amount) FROM events GROUP BY 1");
    check(sums, &[Gives(distinct, "", "v: 1 1 1, 2 16 2")]);
    check(sums, &[Gives(&log("SELECT id, amount FROM events"), "", "log: 0 1, 1 9, 2 7")]);

    let by_parity = "SELECT id % 2, sum(age) FROM users GROUP BY 1";
    let changelog = |query| {
        format!(
            "CREATE TABLE a (k BIGINT, v BIGINT) WITH ('connector' = 'file', 'path' = '@/x/', 'format' = 'debezium-json'); INSERT INTO a {query};"
        )
    };
    let advice = "table \"a\" cannot be corrected … another name and an empty target";
    check(
        &changelog(AGES),
        &[Refused(&changelog(by_parity), "", advice), Gives(&log(by_parity), "", "log: 0 60, 1 30")],
    );

    let teams = &people("INT", &keyed("t", "SELECT id, team FROM people"));
    let [required, nullable] =
        &["INT NOT NULL", "INT"].map(|age| people(age, &keyed("t", "SELECT id, age FROM people")));
    let refused = Refused(required, "--from-now", "table \"people\" … lacks column \"age\" … without NOT NULL");
    check(teams, &[refused, Gives(nullable, "--from-now", "t: 2 1, 3 2, 4 40")]);

    let [now, declared] = &["PROCTIME()", "read_at"].map(|clock| {
        let query = format!("SELECT id, CASE WHEN date_part('year', {clock}) > 2000 THEN team + 1 END FROM people");
        people("INT, read_at AS PROCTIME()", &view("v", &query))
    });
    let refused = Refused(now, "", "read_at AS PROCTIME(); or read the input again with --reprocess beginning");
    check(teams, &[refused, Gives(declared, "", "v: 2 2, 3 3, 4 3")]);
    check(teams, &[Gives(now, REPROCESS, "v: 2 2, 3 3, 4 3")]);

    let quotients = |divisor: &str| {
        let sums = view("v", &format!("SELECT count(*), sum(age / {divisor}) FROM people"));
        format!(
            "SET 'expression_errors' = 'bad_record'; {}",
            people("INT", &sums).replace("'format'", "'on_error' = 'skip', 'format'")
        )
    };
    let guarded = &quotients("NULLIF(team - 1, 0)");
    let refused = Refused(guarded, "", "retractions would not match … view \"v\" … --reprocess beginning");
    check(&quotients("(team - 1)"), &[refused, Gives(guarded, REPROCESS, "v: 3 70")]);

    let first = &sales("sales", "events.csv");
    let renamed = &sales("orders", "events.csv");
    check(first, &[Gives(renamed, "", "t: 0 17"), Gives(first, "", "t: 0 24")]);

    let other = &sales("sales", "other.csv");
    let write_other = Prepare(|world| fs::write(world.folder.path().join("other.csv"), "0,1,100\n").unwrap());
    let choice = "pass --recompute if the new input replaces … pass --from-now if it continues";
    check(first, &[write_other, Refused(other, DROP, choice), Gives(other, "--from-now", "t: 0 110")]);
    check(first, &[write_other, Gives(other, "--recompute", "t: 0 100"), Silent(other)]);
    let successor = &sales("orders", "other.csv");
    let refused =
        Refused(successor, "", "table \"t\" reads table \"orders\" in place of table \"sales\" … --recompute");
    check(first, &[write_other, refused, Gives(successor, "--recompute", "t: 0 100")]);
    let [copy, other_copy] = &[first, other].map(|sums| sums.clone() + &log("SELECT id, amount FROM sales"));
    let refused = Refused(other_copy, "--recompute", "table \"log\" may get rows twice … --from-now");
    check(copy, &[write_other, refused, Gives(other_copy, "--from-now", "log: 0 1, 0 100, 1 9")]);

    let finish = Prepare(|world| _ = start(world, &sales("sales", "events.csv"), "").drain());
    let added = &format!("{other} {}", view("v", "SELECT amount FROM sales"));
    check(
        first,
        &[
            write_other,
            finish,
            Refused(other, "", "has finished … --reprocess beginning"),
            Refused(&first.replace("sum(amount)", "sum(id)"), "", "its changed queries would get no rows"),
            Refused(
                &added.replace("other.csv", "events.csv"),
                "",
                "view \"v\" would get no rows … --reprocess beginning",
            ),
            Gives(added, REPROCESS, "v: 100"),
        ],
    );
}

#[test]
fn following_the_advice_about_earlier_rows_gives_right_results() {
    let (sums, large) = (&view("v", TOTALS), &view("v", LARGE_TOTALS));
    check(sums, &[Silent(large), Gives(large, "", "v: 2 16")]);
    check(sums, &[Gives(large, "--from-now", "v: 1 1, 2 16"), Gives(large, "--recompute", "v: 2 23")]);

    let advice = "view \"v\" needs the rows … pass --from-now, which keeps … --recompute --accept-gap computes it";
    let refused = [Refused(large, "", advice), Refused(large, "--recompute", advice)];
    check(sums, &[REPLACE_EVENTS, refused[0], refused[1], Gives(large, "--recompute --accept-gap", "v: 2 7")]);
    let added = &format!("{sums} {}", keyed("t", "SELECT 0, max(amount) FROM events"));
    let refused = Refused(added, "", "table \"t\" needs the rows … --accept-gap gives it the rows that are left");
    check(sums, &[REPLACE_EVENTS, refused, Gives(added, "--accept-gap", "t: 0 7")]);

    let forgetting = &format!("SET 'table.exec.state.ttl' = '1 h'; {}", keyed("t", TOTALS));
    let added = &format!("{forgetting} {}", keyed("t2", TOTALS));
    check(
        forgetting,
        &[Refused(added, "", "forgets rows … --from-now starts it"), Gives(added, "--from-now", "t2: 1 1, 2 16")],
    );

    let (teams, ages) = (&keyed("t", "SELECT id, team FROM users"), &keyed("t", "SELECT id, age FROM users"));
    let added = &format!("{ages} {}", view("v", AGES).replace("team", "id / 9"));
    let refused = Refused(added, "", "lacks columns (age) … --recompute fills them in … --from-now starts it");
    check(
        teams,
        &[
            Runs(ages, "--from-now"),
            refused,
            Gives(added, "--from-now", "v: 0 40"),
            Gives(added, "--recompute", "v: 0 90"),
        ],
    );

    let shared = |query| keyed("t", TOTALS) + &view("v", query);
    let left = &shared(LARGE_TOTALS);
    check(&shared(TOTALS), &[Gives(left, "", "v: 2 16")]);

    let lookup = "SELECT amount, age FROM events JOIN users FOR SYSTEM_TIME AS OF PROCTIME() AS u ON user_id = u.id WHERE amount > 1";
    let added = &format!("{sums} {}", keyed("t", lookup));
    check(sums, &[Refused(added, "", "still empty … --reprocess beginning"), Gives(added, REPROCESS, "t: 7 20, 9 20")]);

    let [looked_up, edited] = &[lookup, &lookup.replace("amount > 1", "amount > 6")].map(|query| keyed("t", query));
    let refused =
        Refused(edited, "", "table \"t\" is not computed again unless … a lookup … pass --from-now … --recompute");
    check(looked_up, &[refused, Gives(edited, "--from-now", "t: 7 20, 9 20")]);
}

#[test]
fn following_the_advice_about_sinks_gives_right_results() {
    let (first, second, returned) = (&files("a", "x", ""), &files("b", "y", ""), &files("c", "x", ""));
    let empty_x = Prepare(|world| fs::remove_dir_all(world.folder.path().join("x")).unwrap());
    let refused = Refused(returned, "", "delete the rows in the target, and give the table the option 'backfill'");
    check(
        first,
        &[Runs(second, ""), refused, empty_x, Gives(&files("c", "x", ", 'backfill' = 'always'"), "", "x: 0, 1, 2")],
    );

    let appending = &files("a", "x", ", 'sink.append' = 'true'");
    let fill_x = Prepare(|world| {
        fs::create_dir(world.folder.path().join("x")).unwrap();
        fs::write(world.folder.path().join("x/part-0-0.csv"), "9\n").unwrap();
    });
    check(
        second,
        &[
            fill_x,
            Refused(appending, "", "is not empty … empty the target"),
            empty_x,
            Gives(appending, "", "x: 0, 1, 2"),
        ],
    );

    // without the record of its stop, the run seems to have crashed before it published its only checkpoint
    let crash = Prepare(|world| {
        let records = fs::read_dir(world.folder.path().join("store/pipeline/log")).unwrap();
        fs::remove_file(records.map(|record| record.unwrap().path()).max().unwrap()).unwrap();
    });
    let renamed = &files("b", "x", "");
    let advice = "table \"a\" … stop the pipeline under its old definition first";
    check(
        &format!("SET 'checkpoint_interval' = '1 h'; {first}"),
        &[
            crash,
            Refused(renamed, "", advice),
            Refused(renamed, REPROCESS, advice),
            Runs(first, ""),
            Gives(renamed, "", "x: 0, 1, 2"),
        ],
    );
}

#[test]
fn append_only_view_that_gains_a_column_keeps_its_rows() {
    let old = &view("v", "SELECT id FROM events");
    let new = &view("v", "SELECT id, nullif(amount, 0) AS paid FROM events");
    check(old, &[Gives(new, "", "v: 0 1, 1 9, 2 7")]);
    check(old, &[Gives(new, "--from-now", "v: 0 NULL, 1 NULL, 2 7")]);
}
