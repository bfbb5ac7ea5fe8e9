//! A submission neither writes rows twice nor ends another pipeline by accident.

use super::advice::Advice;
use super::repository::Checkout;
use super::{COPY, Machine, broker_with, topic, wait_for};
use crate::support::kafka::{produce_texts, read_back};
use serde_json::json;
use std::fs;
use std::process::Command;

/// A definition that copies the topic `in` to each of the `targets`.
fn copy_to(broker: &str, targets: &[&str]) -> String {
    let table = |name: &str| format!("CREATE TABLE {name}_rows (n INT) WITH ({});", topic(broker, name));
    let copies = targets.iter().map(|name| format!("{} INSERT INTO {name}_rows SELECT n FROM in_rows;", table(name)));
    format!("SET 'checkpoint_interval' = '100 ms'; {} {}", table("in"), String::from_iter(copies))
}

#[test]
fn submit_tells_another_checkout_from_another_file() {
    let broker = broker_with(&[("in", 1), ("north", 1), ("south", 1), ("log", 1)]);
    let at = broker.address();
    let machine = Machine::new(&[]);
    let [one, two] = ["one", "two"].map(|folder| Checkout { machine: &machine, folder });
    for checkout in [&one, &two] {
        checkout.write("north/job.sql", &copy_to(&at, &["north", "log"]));
        checkout.write("in.jsonl", "");
        checkout.write("copy.sql", COPY);
        checkout.expect(&["submit", "north/job.sql"], 0, &["version 1"]);
    }
    // its relative paths lead elsewhere
    one.expect(&["submit", "copy.sql"], 0, &["version 1"]);
    two.expect(&["submit", "copy.sql", "--reprocess", "beginning"], 0, &["version 2"]);

    // A file may be moved, and a checkout may drop one of its targets.
    two.write("moved/job.sql", &format!("SET 'tick' = '50 ms'; {}", copy_to(&at, &["north", "log"])));
    two.expect(&["submit", "moved/job.sql", "--dry-run"], 0, &[]);
    two.write("north/job.sql", &copy_to(&at, &["north"]));
    two.expect(&["submit", "north/job.sql", "--dry-run", "--allow-dropped-state"], 0, &[]);

    let refusal = ["one/north/job.sql", "\"north\"", "--name job"];
    two.write("south/job.sql", &copy_to(&at, &["south", "log"]));
    two.expect(&["submit", "south/job.sql"], 2, &refusal);
    two.write("south/job.sql", &copy_to(&at, &["south"]));
    Checkout { machine: &machine, folder: "two/south" }.expect(&["submit", "job.sql"], 2, &refusal);
    assert_eq!(machine.describe("job")["version"], 1);
    two.expect(&["submit", "south/job.sql", "--name", "job", "--dry-run", "--allow-dropped-state"], 0, &[]);
    two.expect(&["submit", "south/job.sql", "--name", "south"], 0, &["version 1"]);
}

#[test]
fn a_second_writer_is_refused_until_its_target_is_shared() {
    let machine = Machine::new(&[("renamed.sql", COPY)]);
    machine.append(0..3);
    machine.submit("copy", COPY, &["--wait"]);
    let advice = machine.provoke("submit renamed.sql");
    assert_eq!(machine.run(&["submit", "renamed.sql", "--dry-run"]).0, 2);
    machine.follow(&format!("submit renamed.sql --wait {}", advice.flag("--name", 1)));
    machine.append(3..6);
    machine.wait_for_copies(6);

    // An edit makes a second writer, too.
    let other = COPY.replace("in.jsonl", "other.jsonl");
    machine.append_text("other.jsonl", "");
    machine.submit("other", &other.replace("out/", "other/"), &["--wait"]);
    fs::write(machine.path("other.sql"), &other).unwrap();
    let (code, _, said) = machine.run(&["submit", "other.sql"]);
    assert!(code == 2 && said.contains("'copy'") && said.contains("'sink.shared'"), "{said}");
    machine.submit(
        "other",
        &other.replace("'out/',", "'out/', 'sink.shared' = 'true', 'sink.append' = 'true',"),
        &["--wait", "--from-now"],
    );
    machine.append_text("other.jsonl", "{\"n\":6}\n");
    machine.wait_for_copies(7);

    // The first writer has never said that its target is shared, and can still be changed.
    machine.submit("copy", &COPY.replacen("100 ms", "200 ms", 1), &["--wait"]);
}

#[test]
fn of_two_writers_that_are_submitted_at_once_one_is_refused() {
    let machine = Machine::new(&[("in.jsonl", "")]);
    let submit = |file: &str| machine.post("/pipelines", &[], &json!({ "definition": COPY, "file": file })).status;
    let mut statuses = std::thread::scope(|scope| {
        ["a.sql", "b.sql"].map(|file| scope.spawn(move || submit(file))).map(|request| request.join().unwrap())
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 422]);
}

#[test]
fn a_version_stays_with_its_state_until_a_savepoint_moves_it() {
    let machine = Machine::new(&[]);
    let store = || machine.describe("copy")["store"].as_str().unwrap().rsplit('/').next().unwrap().to_owned();
    let goes_on_in = |expected: &str, end: u64| {
        machine.append(end - 3..end);
        machine.wait_for_copies(end);
        assert_eq!(store(), expected);
    };
    machine.append_text("in.jsonl", "");
    machine.submit("copy", COPY, &["--wait", "--set", "checkpoint_store=first"]);
    goes_on_in("first", 3);
    machine.submit("copy", &format!("{COPY} -- without the flag"), &["--wait"]);
    goes_on_in("first", 6);
    machine.submit("copy", &format!("SET 'checkpoint_store' = './first/'; {COPY}"), &["--wait"]);
    goes_on_in("first", 9);

    let appending = COPY.replace("'out/',", "'out/', 'sink.append' = 'true',");
    fs::write(machine.path("copy.sql"), format!("SET 'checkpoint_store' = 'second'; {appending}")).unwrap();
    let advice = machine.provoke("submit copy.sql");
    machine.follow(&advice.command("stop"));
    machine.follow(&format!("submit copy.sql --wait {}", advice.flag("--from-savepoint", 1)));
    goes_on_in("second", 12);

    // The first store has checkpoints, too, but they are behind.
    machine.ask(&["stop", "copy"]);
    machine.provoke("submit copy.sql --set checkpoint_store=first");
    machine.provoke("submit copy.sql --set checkpoint_store=first --write-again");
    assert!(
        Command::new("cp").arg("-R").args([machine.path("second"), machine.path("third")]).status().unwrap().success()
    );
    machine.follow("submit copy.sql --wait --set checkpoint_store=third");
    goes_on_in("third", 15);
}

#[test]
fn a_relative_store_is_kept_by_another_checkout_and_by_a_project() {
    let broker = broker_with(&[("in", 1), ("north", 1)]);
    let copy = copy_to(&broker.address(), &["north"]);
    let machine = Machine::new(&[]);
    let [one, two] = ["one", "two"].map(|folder| Checkout { machine: &machine, folder });
    let store = || machine.describe("job")["store"].as_str().unwrap().to_owned();
    for (checkout, tick) in [(&one, 40), (&two, 50)] {
        checkout.write("job.sql", &format!("SET 'checkpoint_store' = 'kept'; SET 'tick' = '{tick} ms'; {copy}"));
        checkout.expect(&["submit", "job.sql", "--wait"], 0, &[]);
        assert!(store().ends_with("one/kept"), "{}", store());
    }

    two.write("highwater.toml", "name = 'shop'\n[pipelines.job]\nfile = 'job.sql'\n");
    two.edit("job.sql", "'kept'", "'other'");
    two.expect(&["apply", "--adopt"], 2, &["one/kept/job"]);
    two.write("job.sql", &copy);
    two.expect(&["apply", "--adopt"], 0, &[]);
    assert!(store().ends_with("one/kept"), "{}", store());
}

#[test]
#[ignore = "needs kcat"]
fn a_first_start_over_the_markers_of_another_store_needs_consent() {
    let broker = broker_with(&[("in", 1), ("north", 1)]);
    let at = broker.address();
    let copy = copy_to(&at, &["north"]);
    let has_copies = |count: usize| wait_for("copies", || (read_back(&at, "north").len() == count).then_some(()));
    produce_texts(&at, "in", 0, &["{\"n\":1}"]);
    let first = Machine::new(&[]);
    first.submit("job", &copy, &["--wait"]);
    has_copies(1);
    drop(first);

    let second = Machine::new(&[]);
    second.submit("job", &copy, &[]);
    let advice = Advice::of_problem(&second.wait_for_status("job", "failed")["error"]);
    second.follow(&format!("start job {}", advice.flag("--write-again", 0)));
    has_copies(2);
    drop(second);

    let manifest = "name = 'shop'\n[pipelines.job]\nfile = 'job.sql'\n";
    for (copies, shared, flags) in
        [(3, "", &["apply", "--write-again"][..]), (4, "shared_targets = ['north']\n", &["apply"])]
    {
        let machine = Machine::new(&[("job.sql", &copy), ("highwater.toml", manifest)]);
        let (code, _, said) = machine.run(&["apply"]);
        assert!(code != 0 && said.contains("--write-again"), "{said}");
        fs::write(machine.path("highwater.toml"), format!("{shared}{manifest}")).unwrap();
        machine.ask(flags);
        has_copies(copies);
    }
}
