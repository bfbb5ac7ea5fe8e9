//! The state of operators, as each release stored it.
//!
//! A store is one of a run that was cut short. When it has gone on, the output is that of an undisturbed run of a release.
//! The stores in tests/released/runs were made with `HIGHWATER_STATE_MEMORY=0`: manifest 2 and object 3.

use super::archive::{
    assert_same_rows, list, name_of, of_each_release, read, releases, relocate_files, unpack, written_rows,
};
use super::program;
use highwater_checkpoint::store::Store;
use highwater_checkpoint::worked::VersionDigest;
use highwater_testkit::{depth, is_soak, rotate};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The comment of a pipeline whose input does not end.
const ENDLESS: &str = "-- It is stopped when";

/// What a fresh run of added_queries.sql writes.
const ADDED_ROWS: [&str; 6] = [
    r#"1 newest {"status":"refunded"}"#,
    r#"1 lateral {"id":1,"n":1}"#,
    r#"1 lateral {"id":2,"n":1}"#,
    r#"1 lateral {"id":3,"n":2}"#,
    r#"1 lateral {"id":4,"n":2}"#,
    r#"1 shared {"n":2,"total":"29.10"}"#,
];

/// The definition with which a store is resumed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Definition {
    Unchanged,
    /// With added_queries.sql. The first run is killed at its first checkpoint, so that a second one has to keep old and new queries apart.
    Extended,
}

fn add_queries(file: &Path) {
    let definition = read(file);
    let table = definition.split("CREATE TABLE ").nth(1).unwrap().split(' ').next().unwrap();
    let hint = if definition.contains("SET 'state_ttl'") { "/*+ STATE_TTL('t' = '36500 d') */" } else { "" };
    let added = include_str!("added_queries.sql").replace("EXISTING", table).replace("/* HINT */", hint);
    std::fs::write(file, format!("{definition}\n{added}")).unwrap();
}

/// Goes on from `store` on so many workers. With a `state_memory` of "0" all state that can spill does so.
fn check_store(store: &Path, definition: Definition, workers: &str, state_memory: &str) {
    let what = format!("{} on {workers} workers, state_memory '{state_memory}'", store.display());
    let pipeline = name_of(store).split('.').next().unwrap();
    let answer = format!("whole/{pipeline}.tar.gz");
    let own = store.parent().unwrap().parent().unwrap().join(&answer);
    let answer = if own.exists() { own } else { of_each_release(&answer).remove(0) };
    let wanted = written_rows(&unpack(&answer).path().join("out"));

    let folder = unpack(store);
    if folder.path().join("identities.txt").exists() {
        relocate_files(folder.path());
    }
    let out = folder.path().join("out");
    let log = folder.path().join("log");
    assert_ne!(written_rows(&out), wanted, "{what}: nothing is left to do");
    let mut command = Command::new(program());
    command
        .args(["run", "p.sql", "--no-progress", "--no-restart", "--workers", workers])
        // only the checkpoint knows which steps lack their earlier rows
        .args(name_of(store).contains(".from_now.").then_some("--recompute"))
        .env("HIGHWATER_STATE_MEMORY", state_memory)
        .current_dir(&folder)
        .stderr(File::create(&log).unwrap());
    if definition == Definition::Extended {
        add_queries(&folder.path().join("p.sql"));
        let status = command.env("HIGHWATER_FAIL", "commit.recorded@1:kill").status().unwrap();
        assert_eq!(status.code(), None, "{what}: {}", read(&log));
    }
    let mut run = command.env_remove("HIGHWATER_FAIL").spawn().unwrap();
    if read(&folder.path().join("p.sql")).contains(ENDLESS) {
        let deadline = Instant::now() + Duration::from_secs(120);
        while run.try_wait().unwrap().is_none() {
            if written_rows(&out).len() >= wanted.len() || Instant::now() > deadline {
                kill(Pid::from_raw(run.id() as i32), Signal::SIGTERM).unwrap();
                break;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    assert!(run.wait().unwrap().success(), "{what}: {}", read(&log));
    let what = format!("{what}: {}", read(&log));
    assert_same_rows(&written_rows(&out), &wanted, &what);
    if definition == Definition::Extended {
        assert_same_rows(&written_rows(&folder.path().join("added")), &ADDED_ROWS.map(str::to_owned).into(), &what);
    }
}

/// Opens the stores of `release`. The `repetitions` are left to a soak, because other stores have the same forms of state.
fn check_release(release: &str, repetitions: &[&str]) {
    let stores = list(&releases().join(release).join("stores"));
    assert!(stores.len() >= 5, "{release} has {} stores", stores.len());
    let is_chosen = |store: &&PathBuf| is_soak() || !repetitions.contains(&name_of(store).trim_end_matches(".tar.gz"));
    for (number, store) in stores.iter().filter(is_chosen).enumerate() {
        let definition = if number % 2 == 1 { Definition::Extended } else { Definition::Unchanged };
        // most stores were written by two workers, so each variant rescales
        for (workers, state_memory) in rotate(number, [("1", ""), ("1", "0"), ("3", "")]) {
            check_store(store, definition, workers, state_memory);
        }
    }
}

#[test]
#[ignore = "slow"]
fn all_stores_open_with_and_without_added_queries() {
    for store in of_each_release("stores").iter().flat_map(|stores| list(stores)) {
        check_store(&store, Definition::Unchanged, "2", "");
        // Its table ends before a row that the added queries read.
        if !name_of(&store).starts_with("aggregates.") {
            check_store(&store, Definition::Extended, "2", "");
        }
    }
}

#[test]
fn stores_of_7cd9b95_open_whole() {
    check_release("7cd9b95", &[]);
}

#[test]
fn the_first_stores_with_sorted_runs_open_whole() {
    check_release("runs", &["numbers", "updating", "windows"]);
}

/// Whether the program succeeds with these `arguments` in `folder`, and its messages.
fn call(folder: &Path, arguments: &str) -> (bool, String) {
    let output = Command::new(program()).args(arguments.split(' ')).current_dir(folder).output().unwrap();
    (output.status.success(), String::from_utf8(output.stderr).unwrap())
}

const RUN: &str = "run p.sql --no-progress --no-restart --log warn";

/// The store of `pipeline` in `archive`, and a fresh run, both with `new` in place of `old`. The store says that this text has run last, so
/// that the edit passes for a correction by this release.
fn with_correction(archive: &str, pipeline: &str, [old, new]: [&str; 2]) -> [tempfile::TempDir; 2] {
    let folders = [unpack(&releases().join(archive)), tempfile::tempdir().unwrap()];
    let [upgraded, fresh] = folders.each_ref().map(tempfile::TempDir::path);
    let text = read(&upgraded.join("p.sql")).replace(old, new);
    [upgraded, fresh].iter().for_each(|folder| std::fs::write(folder.join("p.sql"), &text).unwrap());
    assert!(call(fresh, RUN).0);
    let store = Store::existing(upgraded.join("store").to_str().unwrap(), pipeline).unwrap();
    VersionDigest::of([text.as_bytes()]).record_worked(&store).unwrap();
    folders
}

#[test]
fn an_upgrade_corrects_the_results_or_waits_for_a_flag() {
    let edit = ["sum(sensor) AS total FROM readings", "sum(sensor) AS total FROM readings WHERE id > 9"];
    let [upgraded, fresh] = with_correction("8aa5da4/stores/indexed.tar.gz", "indexed", edit);
    let (is_ok, said) = call(upgraded.path(), "check p.sql");
    assert!(is_ok && said.contains("after the upgrade, table \"spreads\"") && !said.contains("ranked"), "{said}");
    let (is_ok, said) = call(upgraded.path(), RUN);
    assert!(is_ok, "{said}");
    assert_same_rows(&written_rows(&upgraded.path().join("out")), &written_rows(&fresh.path().join("out")), &said);

    let [upgraded, _] = with_correction("8aa5da4/unedited.tar.gz", "unedited", ["upper(word) AS", "length(word) AS"]);
    let (is_ok, said) = call(upgraded.path(), "check p.sql");
    assert!(!is_ok && said.contains("would stay stopped after the upgrade: this release plans"), "{said}");
    assert!(!call(upgraded.path(), RUN).0);
    assert!(call(upgraded.path(), &format!("{RUN} --allow-dropped-state")).0);
}

#[test]
fn expressions_that_datafusion_simplifies_differently_are_no_edit() {
    let archive = releases().join("8aa5da4/unedited.tar.gz");
    let run = |folder: &Path| {
        let (succeeds, said) = call(folder, RUN);
        (succeeds, String::from_iter(said.lines().filter(|line| !line.contains("ties in 'latest' keep the order"))))
    };
    let resumed = unpack(&archive);
    assert_eq!(run(resumed.path()), (true, String::new()));

    let definition = read(&resumed.path().join("p.sql"));
    let fresh = tempfile::tempdir().unwrap();
    std::fs::write(fresh.path().join("p.sql"), &definition).unwrap();
    assert_eq!(run(fresh.path()), (true, String::new()));
    assert_same_rows(&written_rows(&resumed.path().join("out")), &written_rows(&fresh.path().join("out")), "resumed");

    // A real edit that keeps the structure is still noticed.
    let edited = unpack(&archive);
    std::fs::write(edited.path().join("p.sql"), definition.replace("v > 3", "v > 4")).unwrap();
    assert_ne!(run(edited.path()), (true, String::new()));
}

#[test]
fn check_names_the_queries_with_old_rules_until_they_are_reprocessed() {
    let folder = unpack(&releases().join("f470350/stores/revised.tar.gz"));
    let messages = |arguments: &[&str]| {
        let output = Command::new(program()).args(arguments).current_dir(&folder).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let warning = messages(&["check", "p.sql"]);
    assert!(warning.contains("the queries of 'divided', 'seen', 'totals' keep plan revision 1"), "{warning}");
    assert!(warning.contains("--reprocess beginning"), "{warning}");
    messages(&["run", "p.sql", "--no-progress", "--no-restart", "--reprocess", "beginning"]);
    assert!(!messages(&["check", "p.sql"]).contains("revision"));
}

#[test]
fn recompute_is_refused_for_a_checkpoint_without_lineages() {
    let folder = unpack(&releases().join("f470350/stores/revised.tar.gz"));
    let arguments = ["run", "p.sql", "--no-progress", "--no-restart", "--recompute"];
    let output = Command::new(program()).args(arguments).current_dir(&folder).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && said.contains("--recompute cannot tell which steps have changed"), "{said}");
}

/// f470350 could not spill these steps: first rows by processing time, `OVER` and `ORDER BY` by time, and `current_watermark`.
const UNSPILLED: [&str; 3] = ["endless", "flink_event_time", "flink_processing_time"];

#[test]
fn stores_of_f470350_open_whole() {
    let repetitions =
        ["final", "flink_processing_time.spilled", "joins", "updating", "windows", "written_at_least_once"];
    check_release("f470350", &[&repetitions[..], &UNSPILLED].concat());
}

#[test]
fn state_that_f470350_kept_in_memory_can_spill() {
    for name in UNSPILLED {
        check_store(
            &releases().join(format!("f470350/stores/{name}.tar.gz")),
            Definition::Unchanged,
            depth("1", "2"),
            "0",
        );
    }
}

#[test]
fn stores_of_a69986a_open_whole() {
    check_release("a69986a", &["joins", "ordered.spilled", "windows.spilled"]);
}

#[test]
fn stores_of_e9f28ac_open_whole() {
    check_release("e9f28ac", &["joins"]);
}

#[test]
fn stores_of_8aa5da4_open_whole() {
    check_release("8aa5da4", &["joins", "ordered", "windows.spilled"]);
}

#[test]
fn parts_that_f470350_wrote_at_least_once_stay_when_their_folder_is_moved_and_their_table_changed() {
    let archive = |kind: &str| unpack(&releases().join(format!("f470350/{kind}/written_at_least_once.tar.gz")));
    let folder = archive("stores");
    let file = folder.path().join("p.sql");
    let definition = read(&file);
    let run = || {
        let mut command = Command::new(program());
        command.args(["run", "p.sql", "--no-progress", "--workers", "2"]).current_dir(&folder).stderr(Stdio::piped());
        command.spawn().unwrap()
    };
    let mut first = run();
    let lines = BufReader::new(first.stderr.take().unwrap()).lines().map(Result::unwrap);
    for _ in lines.filter(|line| line.contains("resuming from a checkpoint")) {
        kill(Pid::from_raw(first.id() as i32), Signal::SIGTERM).unwrap();
    }
    assert!(first.wait().unwrap().success());

    std::fs::rename(folder.path().join("out"), folder.path().join("moved")).unwrap();
    std::fs::write(&file, definition.replace("'out/", "'moved/").replace("at-least-once", "exactly-once")).unwrap();
    let second = run().wait_with_output().unwrap();
    assert!(second.status.success(), "{}", String::from_utf8_lossy(&second.stderr));
    assert_same_rows(
        &written_rows(&folder.path().join("moved")),
        &written_rows(&archive("whole").path().join("out")),
        "moved",
    );
}
