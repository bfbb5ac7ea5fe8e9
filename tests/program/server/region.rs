//! A pipeline comes back in another region, from a copy of its store and mirrors of its topics, as docs/operations/disaster-recovery.md has it.

use super::{Machine, broker_with, topic, wait_for};
use crate::support::kafka::{produce_texts, read_back};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::process::Command;

/// Writes the running sum of the numbers.
fn definition(bootstrap: &str, startup: &str) -> String {
    format!(
        "SET 'checkpoint_interval' = '100 ms'; SET 'checkpoint_store' = 'store';
         CREATE TABLE numbers (n BIGINT) WITH ({}{startup});
         CREATE TABLE sums (total BIGINT) WITH ({});
         INSERT INTO sums SELECT sum(n) OVER (ORDER BY PROCTIME() ROWS UNBOUNDED PRECEDING) FROM numbers;",
        topic(bootstrap, "numbers"),
        topic(bootstrap, "sums")
    )
}

fn produce(bootstrap: &str, numbers: Range<u64>) {
    let records: Vec<String> = numbers.map(|n| json!({"n": n}).to_string()).collect();
    produce_texts(bootstrap, "numbers", 0, &Vec::from_iter(records.iter().map(String::as_str)));
}

fn sum_to(last: u64) -> u64 {
    last * (last + 1) / 2
}

/// The sums in the topic, once it has that up to `last`.
fn sums_until(bootstrap: &str, last: u64) -> BTreeSet<u64> {
    wait_for("sums", || {
        let total = |value: &str| serde_json::from_str::<Value>(value).unwrap()["total"].as_u64().unwrap();
        let sums: BTreeSet<u64> = read_back(bootstrap, "sums").iter().map(|seen| total(&seen.value)).collect();
        (sums.last() >= Some(&sum_to(last))).then_some(sums)
    })
}

#[test]
#[ignore = "needs kcat"]
fn state_and_offsets_of_a_copied_store_go_on_over_a_mirror() {
    let [home, mirror] = [(); 2].map(|()| broker_with(&[("numbers", 1), ("sums", 1)]));
    let (mut first, second) = (Machine::new(&[]), Machine::new(&[]));
    first.submit("sums", &definition(&home.address(), ""), &[]);
    produce(&home.address(), 0..10);
    sums_until(&home.address(), 9);
    first.end(Signal::SIGKILL);
    let copied = Command::new("cp").arg("-r").arg(first.path("store")).arg(second.path("copy")).status();
    assert!(copied.unwrap().success());
    // the mirror was begun late, so its offsets are 4 less
    produce(&mirror.address(), 4..20);
    drop((first, home));

    fs::write(second.path("sums.sql"), definition(&mirror.address(), "")).unwrap();
    second.ask(&[
        "state",
        "save",
        "sums.sql",
        "moved",
        "--set",
        "checkpoint_store=copy",
        "--set",
        "pipeline.name=sums",
    ]);
    let place = "copy/sums/savepoints/moved";
    let shown = second.ask(&["state", "show", "copy", "--savepoint", place, "--format", "json"]);
    assert!(shown.replace(' ', "").contains("\"position\":10"), "{shown}");
    let startup =
        ", 'scan.startup.mode' = 'specific-offsets', 'scan.startup.specific-offsets' = 'partition:0,offset:6'";
    let moved = definition(&mirror.address(), startup);
    second.submit("sums", &moved, &["--from-savepoint", place]);
    let refused = second.wait_for_status("sums", "failed").to_string();
    assert!(refused.contains("its offsets are not those that were read") && refused.contains("mirror"), "{refused}");
    second.submit("sums", &moved, &["--from-savepoint", place, "--accept-gap"]);
    let sums = sums_until(&mirror.address(), 19);
    // what the last checkpoint had not seen published comes again
    let (again, new): (Vec<u64>, Vec<u64>) = sums.into_iter().partition(|sum| *sum <= sum_to(9));
    assert_eq!(new, (10..20).map(sum_to).collect::<Vec<_>>());
    assert!(again.iter().all(|sum| (0..10).any(|last| sum_to(last) == *sum)), "{again:?}");
}
