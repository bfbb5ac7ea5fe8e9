//! What a start does about its store: it gets a default one, and asks its targets whether they have been written from another.

use crate::runs::{Process, assert_says, eventually};
use highwater_broker::{Broker, Config};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::Store;
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use tempfile::TempDir;

const FILES: &str = "'connector' = 'file', 'path' = '$HERE/out/', 'format' = 'json', 'sink.append' = 'true'";

/// A pipeline in shop.sql that copies the numbers of a growing file into a target.
struct Shop {
    folder: TempDir,
    /// The options with which the target is read to its end.
    reading: String,
}

impl Shop {
    /// The target has the `options`. Only its writer has the `writing` ones, and only its reader the `reading` ones.
    fn new(options: &str, writing: &str, reading: &str) -> Shop {
        let folder = tempfile::tempdir().unwrap();
        let here = folder.path().to_str().unwrap();
        let options = options.replace("$HERE", here);
        let definition = format!(
            "SET 'checkpoint_interval' = '50 ms'; SET 'tick' = '10 ms';
             CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'file', 'path' = '{here}/in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
             CREATE TABLE copies (n BIGINT) WITH ({options}{writing});
             INSERT INTO copies SELECT n FROM numbers;"
        );
        let shop = Shop { folder, reading: options + reading };
        fs::write(shop.path("shop.sql"), definition).unwrap();
        shop.append(0..2);
        shop
    }

    fn with_files(options: &str) -> Shop {
        Shop::new(options, ", 'sink.rolling.interval' = '1 ms'", "")
    }

    fn with_topic(broker: &Broker) -> Shop {
        let options = format!(
            "'connector' = 'kafka', 'properties.bootstrap.servers' = '{}', 'topic' = 'copies', 'format' = 'json'",
            broker.address()
        );
        Shop::new(
            &options,
            ", 'topic.create' = 'true'",
            ", 'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset'",
        )
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn edit(&self, old: &str, new: &str) {
        let definition = fs::read_to_string(self.path("shop.sql")).unwrap();
        assert!(definition.contains(old), "{definition}");
        fs::write(self.path("shop.sql"), definition.replace(old, new)).unwrap();
    }

    fn append(&self, numbers: Range<u64>) {
        let mut file = File::options().create(true).append(true).open(self.path("in.jsonl")).unwrap();
        file.write_all(numbers.map(|n| format!("{{\"n\":{n}}}\n")).collect::<String>().as_bytes()).unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
        command.args(line.split_whitespace()).current_dir(&self.folder).env("XDG_STATE_HOME", self.path("state"));
        command
    }

    fn spawn(&self, command: &mut Command) -> Process {
        Process(command.stdout(Stdio::null()).stderr(File::create(self.path("log")).unwrap()).spawn().unwrap())
    }

    fn start(&self, flags: &str) -> Process {
        self.spawn(&mut self.command(&format!("run shop.sql --no-restart {flags}")))
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap()
    }

    #[track_caller]
    fn ask(&self, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// The numbers in the target, in ascending order. A target that does not exist has none.
    fn copies(&self) -> Vec<u64> {
        fs::write(self.path("read.sql"), format!("CREATE TABLE t (n BIGINT) WITH ({}); SELECT n FROM t", self.reading))
            .unwrap();
        let printed = String::from_utf8(self.command("run read.sql --format json").output().unwrap().stdout).unwrap();
        let mut copies =
            Vec::from_iter(printed.lines().map(|line| line.parse::<Value>().unwrap()["n"].as_u64().unwrap()));
        copies.sort_unstable();
        copies
    }

    /// Lets `run` go on until the target has as many rows as `wanted`, stops it, and checks them.
    #[track_caller]
    fn expect_copies(&self, mut run: Process, wanted: &[u64]) {
        eventually("the rows arrive", || {
            assert_eq!(run.0.try_wait().unwrap(), None, "{}", self.log());
            self.copies().len() >= wanted.len()
        });
        run.signal(Signal::SIGTERM);
        assert!(run.wait().success(), "{}", self.log());
        assert_eq!(self.copies(), wanted, "{}", self.log());
    }

    #[track_caller]
    fn expect_refusal(&self, run: Process, parts: &[&str]) {
        assert_eq!(run.wait().code(), Some(2), "{}", self.log());
        assert_says(&self.log(), parts);
    }

    fn last_epoch(&self, store: &str) -> Option<u64> {
        Log::read(&Store::open(self.path(store).to_str().unwrap(), "pipeline").unwrap()).unwrap().last_epoch()
    }

    /// Leaves the store `own` as it was after the number 1, and the target with the numbers up to 3.
    fn restore_from_backup(&self) {
        const OWN: &str = "--set checkpoint_store=own";
        self.expect_copies(self.start(OWN), &[0, 1]);
        assert!(Command::new("cp").args(["-a", "own", "backup"]).current_dir(&self.folder).status().unwrap().success());
        let run = self.start(OWN);
        // Epochs pass while it waits, so the marker gets well ahead of the backup.
        self.append(2..3);
        eventually("the row arrives", || self.copies().len() == 3);
        self.append(3..4);
        self.expect_copies(run, &[0, 1, 2, 3]);
        fs::remove_dir_all(self.path("own")).unwrap();
        fs::rename(self.path("backup"), self.path("own")).unwrap();
        self.append(4..5);
    }
}

fn start_broker() -> Broker {
    Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap()
}

/// Goes through the refusal of a second store, and the ways past it. The markers of some targets `name_the_store`.
fn check_second_store(shop: &Shop, name_the_store: bool) {
    shop.expect_copies(shop.start("--set checkpoint_store=first"), &[0, 1]);
    let first = shop.path("first").canonicalize().unwrap();
    let store = if name_the_store { first.to_str().unwrap() } else { "another checkpoint store" };
    // A server calls the pipeline after its file.
    for flags in ["--set checkpoint_store=second", "--set checkpoint_store=second --set pipeline.name=shop"] {
        shop.expect_refusal(shop.start(flags), &["table \"copies\"", store, "'sink.shared'", "--write-again"]);
    }
    assert_eq!(shop.copies(), [0, 1]);

    shop.expect_copies(shop.start("--set checkpoint_store=second --write-again"), &[0, 0, 1, 1]);
    shop.append(2..3);
    shop.expect_copies(shop.start("--set checkpoint_store=second --write-again"), &[0, 0, 1, 1, 2]);
}

/// Goes through the refusal of a restored store, and follows its advice.
fn check_restored_store(shop: &Shop) {
    shop.restore_from_backup();
    let before = shop.last_epoch("own");
    let advice = ["restored from a backup", "highwater state save", "--from-savepoint NAME"];
    shop.expect_refusal(shop.start("--set checkpoint_store=own"), &advice);
    // A busy machine may be too slow to ask first. The target's publisher then refuses, and no row is lost either.
    assert!(shop.last_epoch("own") == before || shop.log().contains("resuming from a checkpoint"), "{}", shop.log());

    shop.ask("state save shop.sql now --set checkpoint_store=own");
    shop.expect_copies(shop.start("--set checkpoint_store=own --from-savepoint now"), &[0, 1, 2, 2, 3, 3, 4]);
}

#[test]
fn a_second_store_is_refused_by_a_topic() {
    check_second_store(&Shop::with_topic(&start_broker()), true);
}

#[test]
fn a_second_store_is_refused_by_files() {
    check_second_store(&Shop::with_files(FILES), true);
}

#[test]
#[cfg(all(feature = "delta", feature = "iceberg"))]
fn a_second_store_is_refused_by_lake_tables() {
    check_second_store(&Shop::with_files("'connector' = 'delta', 'path' = '$HERE/lake'"), false);
    let iceberg =
        "'connector' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = '$HERE/lake', 'catalog-table' = 'copies'";
    check_second_store(&Shop::with_files(iceberg), false);
}

#[test]
fn a_savepoint_or_a_shared_target_lets_a_second_store_start() {
    let shop = Shop::with_files(FILES);
    shop.expect_copies(shop.start("--set checkpoint_store=first"), &[0, 1]);
    shop.ask("state save shop.sql moved --set checkpoint_store=first");
    shop.append(2..3);
    shop.expect_copies(
        shop.start("--set checkpoint_store=second --from-savepoint first/pipeline/savepoints/moved"),
        &[0, 1, 2],
    );

    shop.edit("'sink.append'", "'sink.shared' = 'true', 'sink.append'");
    shop.expect_copies(shop.start("--set checkpoint_store=third"), &[0, 0, 1, 1, 2, 2]);
}

#[test]
fn simultaneous_first_starts_do_not_both_go_on() {
    let shop = Shop::with_files(FILES);
    fs::write(shop.path("in.jsonl"), "").unwrap();
    let mut runs = ["first", "second"].map(|store| {
        let log = File::create(shop.path(&format!("{store}.log"))).unwrap();
        let mut command = shop.command(&format!("run shop.sql --no-restart --set checkpoint_store={store}"));
        Process(command.stderr(log).spawn().unwrap())
    });
    eventually("both have started", || shop.last_epoch("first").is_some() && shop.last_epoch("second").is_some());
    let mut next = 0;
    eventually("one has failed", || {
        shop.append(next..next + 1);
        next += 1;
        runs.iter_mut().any(|run| run.0.try_wait().unwrap().is_some_and(|status| status.code() == Some(2)))
    });
    let logs = ["first.log", "second.log"].map(|log| fs::read_to_string(shop.path(log)).unwrap()).concat();
    assert_says(&logs, &["with another checkpoint store, writes the same target", "'sink.shared'"]);
}

#[test]
fn a_restored_store_loses_no_record_of_a_topic() {
    check_restored_store(&Shop::with_topic(&start_broker()));
}

#[test]
fn a_restored_store_loses_no_row_of_files() {
    check_restored_store(&Shop::with_files(FILES));
}

#[test]
fn a_pipeline_without_a_store_resumes_from_any_folder() {
    let broker = start_broker();
    let shop = Shop::with_topic(&broker);
    assert_says(&shop.ask("show plan shop.sql"), &["exactly once"]);
    assert!(!shop.path("state").exists());
    shop.expect_copies(shop.spawn(&mut shop.command("run shop.sql")), &[0, 1]);
    assert_says(&shop.log(), &["checkpoints are in", "state/highwater/runs/shop-"]);

    shop.append(2..3);
    fs::create_dir(shop.path("elsewhere")).unwrap();
    let mut elsewhere = shop.command("run ../shop.sql --processes 2");
    shop.expect_copies(shop.spawn(elsewhere.current_dir(shop.path("elsewhere"))), &[0, 1, 2]);

    // The other commands find that store, and a copy of the file does not.
    assert_says(&shop.ask("state save shop.sql kept"), &["runs/shop-"]);
    fs::copy(shop.path("shop.sql"), shop.path("copy.sql")).unwrap();
    shop.expect_refusal(shop.spawn(&mut shop.command("run copy.sql")), &["runs/shop-", "--write-again"]);
}

#[test]
fn a_default_store_is_refused_once_its_pipeline_has_moved_on() {
    let broker = start_broker();
    let shop = Shop::with_topic(&broker);
    // An earlier store is no successor.
    shop.expect_copies(shop.start("--set checkpoint_store=earlier"), &[0, 1]);
    shop.expect_copies(shop.start("--write-again"), &[0, 0, 1, 1]);
    shop.append(2..3);
    shop.expect_copies(shop.start(""), &[0, 0, 1, 1, 2]);

    shop.ask("state save shop.sql moved");
    let store = fs::read_dir(shop.path("state/highwater/runs")).unwrap().next().unwrap().unwrap().path();
    let savepoint = store.join("pipeline/savepoints/moved");
    shop.append(3..4);
    let moved =
        format!("--set checkpoint_store=later --set pipeline.name=shop --from-savepoint {}", savepoint.display());
    shop.expect_copies(shop.start(&moved), &[0, 0, 1, 1, 2, 3]);
    shop.expect_refusal(shop.start(""), &["has gone on writing its target", "/later", "'sink.shared'"]);
    assert_eq!(shop.copies(), [0, 0, 1, 1, 2, 3]);
}

#[test]
fn a_pipeline_begins_anew_once_its_default_store_and_its_target_are_emptied() {
    let shop = Shop::with_files(FILES);
    shop.expect_copies(shop.start(""), &[0, 1]);
    assert_says(&shop.log(), &["`highwater state rm shop.sql --all`"]);
    shop.ask("state rm shop.sql --all");
    shop.expect_refusal(shop.start(""), &["an earlier checkpoint store", "to begin anew, empty the target"]);
    fs::remove_dir_all(shop.path("out")).unwrap();
    shop.expect_copies(shop.start(""), &[0, 1]);
}

#[test]
fn printing_and_bounded_jobs_leave_nothing_behind() {
    let shop = Shop::with_files(FILES);
    shop.edit(", 'scan.follow' = 'true'", "");
    shop.ask("run shop.sql");
    assert_eq!(shop.copies(), [0, 1]);

    let printing = Shop::new("'connector' = 'print'", "", "");
    let mut command = printing.command("run shop.sql --format json");
    let run = Process(command.stdout(File::create(printing.path("printed")).unwrap()).spawn().unwrap());
    eventually("rows are printed", || fs::read_to_string(printing.path("printed")).unwrap().lines().count() == 2);
    drop(run);
    assert!(!shop.path("state").exists() && !printing.path("state").exists());
}

#[test]
fn a_store_is_asked_for_where_the_default_one_would_not_do() {
    let shop = Shop::with_files(FILES);
    let mut piped = shop.command("run -");
    let piped = shop.spawn(piped.stdin(File::open(shop.path("shop.sql")).unwrap()));
    shop.expect_refusal(piped, &["is not in a file", "SET 'checkpoint_store'"]);
    fs::write(shop.path("hosts"), "127.0.0.1:1\n127.0.0.1:2\n").unwrap();
    shop.expect_refusal(
        shop.start("--hosts hosts --process 0"),
        &["not on all of its machines", "SET 'checkpoint_store'"],
    );
    fs::write(shop.path("state"), "a file is in the way").unwrap();
    shop.expect_refusal(shop.start(""), &["cannot be created", "SET 'checkpoint_store'"]);
    assert!(!shop.path("out").exists());
}

#[cfg(feature = "postgres")]
mod postgres {
    use super::*;
    use crate::support::postgres::{Server, sql, unique};

    /// A shop whose target is in a database of its own, and the URL of that.
    fn with_table() -> (Shop, String) {
        let name = unique("starts");
        Server::shared().sql(&format!("CREATE DATABASE {name}"));
        let url = Server::shared().database(&name);
        sql(&url, "CREATE TABLE copies (n bigint)");
        let options = format!("'connector' = 'postgres', 'url' = '{url}', 'table-name' = 'copies'");
        (Shop::new(&options, "", ", 'scan.startup.mode' = 'snapshot'"), url)
    }

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn a_second_store_is_refused_unless_the_table_was_emptied() {
        let (shop, url) = with_table();
        check_second_store(&shop, true);
        sql(&url, "TRUNCATE copies");
        shop.expect_copies(shop.start("--set checkpoint_store=third"), &[0, 1, 2]);
    }

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn a_namesake_that_writes_another_table_is_no_second_store() {
        let (first, url) = with_table();
        sql(&url, "CREATE TABLE others (n bigint); INSERT INTO others VALUES (7)");
        let options = format!("'connector' = 'postgres', 'url' = '{url}', 'table-name' = 'others'");
        let second = Shop::new(&options, "", ", 'scan.startup.mode' = 'snapshot'");
        let running = first.start("");
        eventually("the first one writes", || first.copies().len() == 2);
        second.expect_copies(second.start(""), &[0, 1, 7]);
        first.expect_copies(running, &[0, 1]);

        // The table counts, and not the name of its sink.
        first.edit("TABLE copies", "TABLE renamed");
        first.edit("INTO copies", "INTO renamed");
        first.expect_refusal(first.start("--set checkpoint_store=other"), &["table \"renamed\"", "--write-again"]);
    }

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn a_restored_store_loses_no_row_that_it_has_committed_while_its_target_did_not_answer() {
        let (shop, url) = with_table();
        shop.restore_from_backup();
        // However slow this machine is, the marker is ahead of the checkpoints that follow.
        sql(&url, "UPDATE highwater_progress SET checkpoint = checkpoint + 1000000");
        let before = shop.last_epoch("own");
        let mut holder = Process(Command::new("psql").args(["-Xq", &url]).stdin(Stdio::piped()).spawn().unwrap());
        writeln!(holder.0.stdin.as_mut().unwrap(), "BEGIN; LOCK TABLE highwater_progress;").unwrap();
        let locks = "SELECT count(*) FROM pg_locks WHERE relation = 'highwater_progress'::regclass AND mode = 'AccessExclusiveLock'";
        eventually("the markers are locked", || sql(&url, locks) == "1");

        let run = shop.start("--set checkpoint_store=own");
        let store = Store::open(shop.path("own").to_str().unwrap(), "pipeline").unwrap();
        eventually("the rows are committed", || {
            let log = Log::read(&store).unwrap();
            let epochs = log.checkpoints().filter(|it| Some(it.epoch) > before).flat_map(|it| it.bindings);
            epochs.map(|epoch| epoch.records()).sum::<u64>() == 3
        });
        drop(holder);
        shop.expect_refusal(run, &["restored from a backup"]);

        shop.ask("state save shop.sql now --set checkpoint_store=own");
        shop.expect_copies(shop.start("--set checkpoint_store=own --from-savepoint now"), &[0, 1, 2, 2, 3, 3, 4]);
    }

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn a_replication_slot_needs_a_store_that_the_user_has_named() {
        let (_, url) = with_table();
        let shop = Shop::with_files(FILES);
        let changes =
            format!("'connector' = 'postgres', 'url' = '{url}', 'table-name' = 'copies', 'scan.changes' = 'inserts'");
        shop.edit("INSERT INTO", &format!("CREATE TABLE changes (n BIGINT) WITH ({changes}); INSERT INTO"));
        shop.edit("FROM numbers", "FROM changes");
        shop.expect_refusal(shop.start(""), &["replication slot of table \"changes\"", "SET 'checkpoint_store'"]);
        assert_eq!(sql(&url, "SELECT count(*) FROM pg_replication_slots WHERE database = current_database()"), "0");
    }

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn a_role_that_may_not_keep_markers_is_offered_at_least_once_delivery() {
        let (shop, url) = with_table();
        let role = unique("writer");
        sql(
            &url,
            &format!(
                "CREATE ROLE {role}; GRANT SELECT, INSERT ON copies TO {role}; REVOKE CREATE ON SCHEMA public FROM PUBLIC"
            ),
        );
        shop.edit(&url, &format!("{url}{}options=-crole%3D{role}", if url.contains('?') { '&' } else { '?' }));
        shop.expect_refusal(shop.start("--set checkpoint_store=own"), &["GRANT", "'delivery' = 'at-least-once'"]);
        shop.edit("'table-name'", "'delivery' = 'at-least-once', 'table-name'");
        shop.expect_copies(shop.start(""), &[0, 1]);
    }
}

#[test]
#[cfg(feature = "mysql")]
#[ignore = "needs MySQL"]
fn a_second_store_is_refused_by_mysql() {
    use mysql::prelude::Queryable;

    let server = crate::runs::Server::start("mysql", "start", &[]);
    let mut connection = mysql::Conn::new(server.address.as_str()).unwrap();
    connection.query_drop("CREATE DATABASE shop; CREATE TABLE shop.copies (n bigint)").unwrap();
    let options = format!("'connector' = 'mysql', 'url' = '{}/shop', 'table-name' = 'copies'", server.address);
    check_second_store(&Shop::new(&options, "", ", 'scan.startup.mode' = 'snapshot'"), true);
}
