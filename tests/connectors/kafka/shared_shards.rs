//! Exactly-once sinks whose workers share their shards, and so their producers.

use super::fetching::{backlog, program};
use super::publish::committed;
use super::*;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// A run that is killed when the test is done with it.
struct Run(Child);

impl Run {
    fn start(mut command: Command) -> Self {
        Run(command.args(["--no-progress", "--no-restart"]).stdin(Stdio::null()).spawn().unwrap())
    }

    fn wait_until(&mut self, what: &str, mut holds: impl FnMut(&Child) -> bool) {
        eventually(what, || {
            assert_eq!(self.0.try_wait().unwrap(), None, "the run has ended before {what}");
            holds(&self.0)
        });
    }

    /// Runs `command` until it kills itself at the point `fail`.
    fn until_killed(mut command: Command, fail: &str) {
        command.env("HIGHWATER_FAIL", fail);
        let mut run = Run::start(command);
        eventually(fail, || run.0.try_wait().unwrap().is_some());
        assert_eq!(run.0.wait().unwrap().signal(), Some(9));
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

fn options(bootstrap: &str, topic: &str) -> String {
    format!("'connector' = 'kafka', 'topic' = '{topic}', '{BOOTSTRAP}' = '{bootstrap}'")
}

/// The incarnation of the pipeline `p`, which is a part of its transactional ids.
fn incarnation(directory: &TempDir) -> String {
    let pins = std::fs::read_dir(directory.path().join("checkpoints/p/pins")).unwrap();
    let texts = String::from_iter(pins.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()));
    texts.split_once("kafka/names/").unwrap().1[..16].to_owned()
}

/// The first runs have a transactional id for each worker, as those of 0.4.0 and earlier do.
fn keys_stay_in_order_and_former_ids_are_fenced_when_the_sharing_changes(bootstrap: &str) {
    const KEYS: u64 = 64;
    let topic = create_topic(bootstrap, "shared", 1);
    let directory = tempfile::tempdir().unwrap();
    // A transaction that is not fenced outlasts the wait for it.
    let command = |workers: &str, sharing: usize| {
        let sql = format!(
            "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'checkpoints'; SET 'checkpoint_interval' = '100 ms';
             SET 'unbounded_state' = 'true';
             CREATE TABLE keys (k STRING) WITH ('connector' = 'file', 'path' = 'keys.txt', 'format' = 'raw', 'scan.follow' = 'true');
             CREATE TABLE counts (k STRING, n BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ({}, 'format' = 'json',
               'sink.workers-per-producer' = '{sharing}', 'sink.progress-topic' = '{topic}.progress',
               'sink.transaction.bytes' = '200', 'properties.transaction.timeout.ms' = '900000');
             INSERT INTO counts SELECT k, count(*) FROM keys GROUP BY k;",
            options(bootstrap, &topic)
        );
        program(&directory, &sql, workers)
    };
    let mut rounds = 0;
    let mut add_round = || {
        let mut file = OpenOptions::new().create(true).append(true).open(directory.path().join("keys.txt")).unwrap();
        file.write_all(String::from_iter((0..KEYS).map(|key| format!("{key}\n"))).as_bytes()).unwrap();
        rounds += 1;
        rounds
    };
    let has_all = |rounds: u64| {
        let mut counts = BTreeMap::new();
        for record in committed(bootstrap, &topic, 0) {
            let row: serde_json::Value = record.parse().unwrap();
            let count = row["n"].as_u64().unwrap();
            assert!(counts.insert(row["k"].to_string(), count) < Some(count), "{record} is repeated or overtaken");
        }
        counts.values().filter(|count| **count == rounds).count() as u64 == KEYS
    };

    let mut zombie: Option<BaseProducer> = None;
    for (step, (workers, sharing)) in [("4", 1), ("4", 4), ("4", 2), ("4", 1), ("3", 3)].into_iter().enumerate() {
        // Each run publishes the backlog of the one before, and newer counts of the same keys.
        let rounds = add_round();
        Run::start(command(workers, sharing)).wait_until("all counts are published", |_| has_all(rounds));
        if let Some(zombie) = zombie.take() {
            assert!(zombie.commit_transaction(PATIENCE).is_err(), "the id of worker 3 is not fenced");
        }

        add_round();
        Run::until_killed(command(workers, sharing), "publish.flushed@2:kill");
        if step == 0 {
            let id = format!("highwater.p.{}.counts.3", incarnation(&directory));
            let client = producer(bootstrap, &[("transactional.id", &id), ("transaction.timeout.ms", "900000")]);
            client.init_transactions(PATIENCE).unwrap();
            client.begin_transaction().unwrap();
            produce(&client, &topic, 0, [(Some(b"of a zombie".as_slice()), 0)]);
            zombie = Some(client);
        }
    }
    let rounds = add_round();
    Run::start(command("1", 1)).wait_until("all counts are published", |_| has_all(rounds));
}

#[test]
fn the_sharing_may_change_between_kills() {
    keys_stay_in_order_and_former_ids_are_fenced_when_the_sharing_changes(&development_broker().address());
}

#[test]
#[ignore = "needs Kafka"]
fn the_sharing_may_change_between_kills_on_a_real_broker() {
    keys_stay_in_order_and_former_ids_are_fenced_when_the_sharing_changes(Kafka::start().bootstrap());
}

#[test]
fn an_undo_computes_the_unpublished_rows_of_all_workers_of_a_shard_again() {
    let (broker, directory) = (development_broker(), tempfile::tempdir().unwrap());
    let bootstrap = &broker.address();
    let (input, output) = (create_topic(bootstrap, "in", 4), create_topic(bootstrap, "out", 1));
    let command = |value: &str| {
        let sql = format!(
            "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'checkpoints'; SET 'checkpoint_interval' = '1 s';
             CREATE TABLE lines (line STRING) WITH ({}, 'format' = 'raw');
             CREATE TABLE copies (line STRING) WITH ({}, 'format' = 'raw', 'sink.workers-per-producer' = '2');
             INSERT INTO copies SELECT {value} FROM lines;",
            options(bootstrap, &input),
            options(bootstrap, &output)
        );
        program(&directory, &sql, "4")
    };
    let mut expected = Vec::new();
    let mut add_lines = |round: char| {
        for partition in 0..4 {
            expected.push(format!("{round}{partition}"));
            produce_texts(bootstrap, &input, partition, &[&format!("{round}{partition}")]);
        }
    };
    let copies = || {
        let mut copies = committed(bootstrap, &output, 0);
        copies.sort();
        copies
    };

    add_lines('a');
    Run::start(command("line")).wait_until("the lines are copied", |_| copies().len() == 4);
    add_lines('b');
    Run::until_killed(command("upper(line)"), "publish.begun@1:kill");
    add_lines('c');
    Run::start(command("line")).wait_until("the last lines are copied", |_| copies().ends_with(&expected[8..]));
    assert_eq!(copies(), expected);
}

#[test]
#[cfg(target_os = "linux")]
fn sixteen_workers_filter_a_backlog_with_few_clients() {
    let (broker, directory) = (development_broker(), tempfile::tempdir().unwrap());
    let bootstrap = &broker.address();
    let input = backlog(bootstrap, 16, 1200, |number| format!("{number:04}{}", "-".repeat(5000)));
    let output = create_topic(bootstrap, "filtered", 1);
    let sql = format!(
        "SET 'checkpoint_store' = 'checkpoints'; SET 'checkpoint_interval' = '200 ms';
         CREATE TABLE lines (line STRING) WITH ({}, 'format' = 'raw');
         CREATE TABLE hundreds (line STRING) WITH ({}, 'format' = 'raw');
         INSERT INTO hundreds SELECT left(line, 4) FROM lines WHERE line LIKE '__99%';",
        options(bootstrap, &input),
        options(bootstrap, &output)
    );
    let mut names = Vec::new();
    Run::start(program(&directory, &sql, "16")).wait_until("all lines are read", |child| {
        let is_complete = committed(bootstrap, &output, 0).len() == 16 * 12;
        let threads = std::fs::read_dir(format!("/proc/{}/task", child.id())).unwrap();
        names = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("comm")).ok()).collect();
        is_complete
    });
    let count = |wanted: &str| names.iter().filter(|name| name.trim() == wanted).count();
    assert_eq!((count("publish"), count("checkpoint")), (4, 4), "{names:?}");
    assert!(names.len() <= 120, "{} threads: {names:?}", names.len());
}
