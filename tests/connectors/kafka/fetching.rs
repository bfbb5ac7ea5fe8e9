//! The memory and the clients with which sources fetch, and what the loss of one broker means for each partition.

use super::*;
use highwater_core::memory::{self, Part, Purpose};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::BaseRecord;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

/// Creates a topic with `records` records in each partition, in lz4. Record `n` has the value `value(n)` and a time of `n + 1` seconds.
pub fn backlog(bootstrap: &str, partitions: i32, records: usize, value: impl Fn(usize) -> String) -> String {
    let topic = create_topic(bootstrap, "backlog", partitions);
    let client = producer(bootstrap, &[("compression.type", "lz4")]);
    let values: Vec<String> = (0..records).map(value).collect();
    for partition in 0..partitions {
        for (second, value) in (1..).zip(&values) {
            let record = BaseRecord::<(), _>::to(&topic).partition(partition).timestamp(second * 1000);
            client.send(record.payload(value)).unwrap();
        }
        while client.flush(Duration::ZERO).is_err() {
            client.poll(Duration::from_millis(1));
        }
    }
    topic
}

/// A value of 8 KiB that lz4 shrinks to about a tenth.
fn compressible(number: usize) -> String {
    let word =
        |index: usize| format!("{:016x}", ((number * 48 + index + 1) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    (0..48).map(word).collect::<String>() + &" ".repeat(8192 - 48 * 16)
}

/// The command that runs `sql` in `directory`.
pub fn program(directory: &tempfile::TempDir, sql: &str, workers: &str) -> Command {
    std::fs::write(directory.path().join("p.sql"), sql).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
    command.current_dir(directory).args(["run", "p.sql", "--workers", workers]);
    command
}

#[test]
fn a_compressed_backlog_of_500_partitions_is_read_within_512_mib() {
    let (broker, directory) = (development_broker(), tempfile::tempdir().unwrap());
    let topic = backlog(&broker.address(), 500, 200, compressible);
    let sql = format!(
        "SET 'memory_limit' = '512 MiB';
         CREATE TABLE t (line STRING, ts TIMESTAMP_LTZ(3) METADATA FROM 'timestamp', WATERMARK FOR ts AS ts)
           WITH ('connector' = 'kafka', 'topic' = '{topic}', 'format' = 'raw', '{BOOTSTRAP}' = '{}', 'scan.bounded.mode' = 'latest-offset');
         SELECT 'rows=' || CAST(count(*) AS STRING) AS n FROM tumble(t, ts, INTERVAL '1' MINUTE)
           WHERE regexp_replace(line, '[0-9]+$', '') <> '' GROUP BY window_start;",
        broker.address()
    );
    let output = program(&directory, &sql, "2").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let printed = String::from_utf8(output.stdout).unwrap();
    assert_eq!(
        ["rows=29500", "rows=30000", "rows=10500"].map(|row| printed.matches(row).count()),
        [1, 2, 1],
        "{printed}"
    );
}

/// A replay reads in this way: it insists on one partition while the records of the others wait.
#[test]
fn a_partition_is_read_although_unread_ones_have_filled_the_budget() {
    let broker = development_broker();
    let topic = backlog(&broker.address(), 6, 1500, compressible);
    memory::set_part(Purpose::Prefetch, Some(Part { bytes: 8 << 20, accounts: 1 }));
    let mut splits = open(&source(&broker.address(), &topic, &[TO_THE_END]));
    let mut rows = vec![Vec::new(); splits.len()];
    for goal in [1, 700, 1500] {
        for (split, rows) in splits.iter_mut().zip(&mut rows) {
            let before = rows.len();
            rows.extend(read(split, |more| before + more.len() >= goal).unwrap());
        }
    }
    memory::set_part(Purpose::Prefetch, None);
    let expected: Vec<String> = (0..1500).map(compressible).collect();
    assert!(rows.iter().all(|rows| *rows == expected));
}

#[test]
fn each_committed_record_is_read_once_in_any_order_of_polls() {
    check_random_polls(&development_broker().address());
}

#[test]
#[ignore = "slow, needs Kafka"]
fn each_committed_record_of_a_real_broker_is_read_once_in_any_order_of_polls() {
    check_random_polls(Kafka::start().bootstrap());
}

/// Transactions commit and abort while one split at a time is polled. With a tiny budget, partitions change consumers and are evicted.
fn check_random_polls(bootstrap: &str) {
    const PARTITIONS: usize = 4;
    let mut state = highwater_testkit::seed();
    let mut random = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % bound
    };
    let (topic, client) = (create_topic(bootstrap, "polls", PARTITIONS as i32), transactional(bootstrap));
    memory::set_part(Purpose::Prefetch, Some(Part { bytes: 2 << 20, accounts: 1 }));
    let mut splits = open(&source(bootstrap, &topic, &[]));
    let (mut committed, mut rows) = (vec![Vec::new(); PARTITIONS], vec![Vec::new(); PARTITIONS]);
    let read_until = |split: &mut Box<dyn Split>, rows: &mut Vec<String>, goal: usize| {
        let before = rows.len();
        rows.extend(read(split, |more| before + more.len() >= goal).unwrap());
    };
    for round in 0..30 {
        let (partition, count) = (random(PARTITIONS), [1, 20, 300, 1200][random(4)]);
        let values: Vec<String> = (0..count).map(|number| format!("{round} {number}{}", " ".repeat(5000))).collect();
        client.begin_transaction().unwrap();
        produce(&client, &topic, partition as i32, values.iter().map(|value| (Some(value.as_bytes()), 0)));
        if random(3) == 0 {
            client.abort_transaction(PATIENCE).unwrap();
        } else {
            client.commit_transaction(PATIENCE).unwrap();
            committed[partition].extend(values);
        }
        let polled = random(PARTITIONS);
        let goal = committed[polled].len().min(rows[polled].len() + 1 + random(600));
        read_until(&mut splits[polled], &mut rows[polled], goal);
    }
    for ((mut split, rows), committed) in splits.into_iter().zip(&mut rows).zip(&committed) {
        read_until(&mut split, rows, committed.len());
        eventually("the split has caught up", || {
            assert!(matches!(split.poll(1).unwrap(), Polled::Pending));
            split.caught_up()
        });
    }
    assert!(rows == committed, "the unbounded table has other records");
    // a bounded split also follows librdkafka's own position
    let (mut splits, mut rows) = (open(&source(bootstrap, &topic, &[TO_THE_END])), vec![Vec::new(); PARTITIONS]);
    for _ in 0..12 {
        let polled = random(PARTITIONS);
        let goal = rows[polled].len() + 1 + random(400);
        read_until(&mut splits[polled], &mut rows[polled], goal);
    }
    splits.iter_mut().zip(&mut rows).for_each(|(split, rows)| rows.extend(read_to_end(split)));
    memory::set_part(Purpose::Prefetch, None);
    assert!(rows == committed, "the bounded table has other records");
}

#[test]
#[cfg(target_os = "linux")]
fn five_tables_on_eight_workers_share_two_consumers() {
    let (broker, directory) = (development_broker(), tempfile::tempdir().unwrap());
    let bootstrap = broker.address();
    let table = |number| {
        let topic = backlog(&bootstrap, 8, 1, |_| "record".into());
        format!(
            "CREATE TABLE t{number} (line STRING) WITH ('connector' = 'kafka', 'topic' = '{topic}', 'format' = 'raw', '{BOOTSTRAP}' = '{bootstrap}');"
        )
    };
    let selects: Vec<String> = (0..5).map(|number| format!("SELECT line FROM t{number}")).collect();
    let sql = (0..5).map(table).collect::<String>() + &selects.join(" UNION ALL ");
    let mut child = program(&directory, &sql, "8").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let records = lines.by_ref().filter(|line| line.as_ref().unwrap().contains("record")).take(40).count();
    let threads = std::fs::read_dir(format!("/proc/{}/task", child.id())).unwrap();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("comm")).ok());
    // each client has one thread of this name
    let clients = names.filter(|name| name.trim() == "rdk:main").count();
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!((records, clients), (40, 2));
}

#[test]
fn the_loss_of_one_broker_concerns_only_its_partitions_until_they_have_a_new_leader() {
    let cluster = MockCluster::new(3).unwrap();
    cluster.create_topic("t", 2, 3).unwrap();
    (0..2).for_each(|partition| cluster.partition_leader("t", partition, Some(partition + 1)).unwrap());
    let names = (0..2).map(|partition| format!(r#"{{"topic":"t","partition":{partition},"start":0,"end":null}}"#));
    let mut splits = open_all(&source(&cluster.bootstrap_servers(), "t", &[]), names.collect());
    let mut expect = |states: [&str; 2]| {
        let state = |split: &mut Box<dyn Split>| {
            split.poll(1).unwrap();
            match (split.caught_up(), split.is_failing_over()) {
                (true, _) => "caught up",
                (_, true) => "failing over",
                _ => "unreadable",
            }
        };
        eventually(&states.join(", "), || Vec::from_iter(splits.iter_mut().map(state)) == states);
    };
    expect(["caught up", "caught up"]);
    cluster.broker_down(1).unwrap();
    expect(["failing over", "caught up"]);
    cluster.partition_leader("t", 0, Some(3)).unwrap();
    expect(["caught up", "caught up"]);
    (2..=3).for_each(|broker| cluster.broker_down(broker).unwrap());
    expect(["unreadable", "unreadable"]);
}
