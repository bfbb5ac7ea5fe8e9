//! Sinks whose topic, quota or prefix changes.

use super::publish::{committed, job_name};
use super::*;
use highwater::connector::ShardName;
use highwater_connector::Delivery;
use highwater_connector::delay::DelayKind;
use highwater_connector::pins::{Pins, SinkRun};
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Output};

pub(super) fn numbered(count: usize, width: usize) -> Vec<String> {
    (0..count).map(|number| format!("{number:0>width$}")).collect()
}

fn rows(texts: &[String]) -> Batch {
    batch(vec![("line", strings(texts.iter().cloned()))])
}

/// Begins a run of `sink` as the runtime does.
fn pin(sink: &KafkaSink, run: &SinkRun, pins: &mut Pins) {
    let pinning = sink.pinning().unwrap();
    pinning.pin(run, pins, &context()).unwrap();
    pinning.use_pins(pins);
}

/// Copies the numbers from 0 to 59 into a table with `options`, from the start or from the checkpoint in `dir`.
fn run_pipeline(dir: &std::path::Path, options: &str, arguments: &[&str], fail: Option<&str>) -> Output {
    let text = format!(
        "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'checkpoints';
         CREATE TABLE numbers (line STRING) WITH ('connector' = 'filesystem', 'path' = 'numbers.txt', 'format' = 'raw');
         CREATE TABLE copies (line STRING) WITH ('connector' = 'kafka', 'format' = 'raw', 'key.fields' = 'line', {options});
         INSERT INTO copies SELECT line FROM numbers;"
    );
    std::fs::write(dir.join("pipeline.sql"), text).unwrap();
    if !dir.join("numbers.txt").exists() {
        std::fs::write(dir.join("numbers.txt"), numbered(60, 2).join("\n") + "\n").unwrap();
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
    command.args(["run", "pipeline.sql", "--no-progress", "--no-restart"]).args(arguments).current_dir(dir);
    let output = command.envs(fail.map(|fail| ("HIGHWATER_FAIL", fail))).output().unwrap();
    let is_expected = if fail.is_some() { output.status.signal() == Some(9) } else { output.status.success() };
    assert!(is_expected, "{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    output
}

#[test]
fn keys_stay_in_their_partitions_through_a_kill_a_rescale_and_reprocessing() {
    let broker = development_broker();
    let bootstrap = &broker.address();
    for delivery in ["exactly-once", "at-least-once"] {
        let topic = create_topic(bootstrap, "grown", 2);
        let dir = tempfile::tempdir().unwrap();
        let options = format!("'topic' = '{topic}', '{BOOTSTRAP}' = '{bootstrap}', 'delivery' = '{delivery}'");
        let counts = || [0, 1, 2].map(|partition| committed(bootstrap, &topic, partition).len());
        run_pipeline(dir.path(), &options, &["--workers", "1"], Some("begin.recovered@1:kill"));
        kafka::create_partitions(bootstrap, &topic, 3);
        let output = run_pipeline(dir.path(), &options, &["--processes", "2", "--workers", "2"], None);
        assert!(String::from_utf8_lossy(&output.stderr).contains("'sink.key-partitions' = '3'"));
        let first = counts();
        assert_eq!((first[0] + first[1], first[2]), (60, 0));
        run_pipeline(dir.path(), &options, &["--reprocess", "beginning"], None);
        assert_eq!(counts(), first.map(|count| 2 * count));
        run_pipeline(
            dir.path(),
            &format!("{options}, 'sink.key-partitions' = '3'"),
            &["--reprocess", "beginning"],
            None,
        );
        assert!(counts()[2] > 0);
    }
}

#[test]
fn key_partitions_are_inferred_without_a_pin_and_a_recreated_topic_starts_afresh() {
    let broker = development_broker();
    let bootstrap = &broker.address();
    let topic = create_topic(bootstrap, "unpinned", 2);
    let run =
        SinkRun { first_shard: job_name(&topic), delivery: Delivery::AtLeastOnce, is_resumed: true, former_shards: 0 };
    let write = |pins: &mut Pins| {
        let sink = KafkaSink::new(&keyed_lines(bootstrap, &topic, &[0], &[])).unwrap();
        pin(&sink, &run, pins);
        let mut shard = sink.open(0, 1, &context()).unwrap();
        shard.write(rows(&numbered(60, 2))).unwrap();
        flush(&mut shard);
    };
    let counts = || [0, 1, 2, 3].map(|partition| committed(bootstrap, &topic, partition).len());
    write(&mut Pins::new());
    kafka::create_partitions(bootstrap, &topic, 4);
    let first = counts();
    let mut pins = Pins::new();
    write(&mut pins);
    assert_eq!(counts(), first.map(|count| 2 * count));

    kafka::delete_topic(bootstrap, &topic);
    kafka::create_topic_named(bootstrap, &topic, 4);
    write(&mut pins);
    assert!(!counts().contains(&0));
}

#[test]
fn sinks_without_a_key_use_new_partitions_while_they_run() {
    let broker = development_broker();
    let bootstrap = &broker.address();
    let topic = create_topic(bootstrap, "keyless", 1);
    let sink = KafkaSink::new(&lines(bootstrap, &topic, &[("sink.partitioner", "round-robin")])).unwrap();
    let staging = sink.staging().unwrap();
    let mut shards = [0, 1].map(|shard| sink.open(shard, 2, &context()).unwrap());
    let mut stager = staging.stager(0, 1, &context()).unwrap();
    let mut publisher = staging.publisher(&job_name(&topic), &context()).unwrap();
    let pair = || rows(&numbered(2, 1));
    let mut write = |epoch, staged| {
        shards.iter_mut().for_each(|shard| shard.write(pair()).unwrap());
        shards.iter_mut().for_each(flush);
        publisher.publish(epoch, &mut std::iter::once(staged)).unwrap();
    };
    write(1, stager.stage(pair()));
    kafka::create_partitions(bootstrap, &topic, 2);
    eventually("the new partition is chosen", || {
        stager.stage(pair()).unwrap().column(0).as_primitive::<arrow::datatypes::Int32Type>().value(1) == 1
    });
    write(2, stager.stage(pair()));
    assert_eq!([0, 1].map(|partition| committed(bootstrap, &topic, partition).len()), [9, 3]);
}

#[test]
fn a_prefix_that_changes_between_kills_loses_and_doubles_nothing() {
    let broker = development_broker();
    let bootstrap = &broker.address();
    let topic = create_topic(bootstrap, "prefixed", 1);
    let dir = tempfile::tempdir().unwrap();
    let kill = Some("publish.flushed@2:kill");
    for (prefix, fail) in [("a.", kill), ("b.", kill), ("c.", None)] {
        // a transaction that is not fenced outlasts the wait for it
        let options = format!(
            "'topic' = '{topic}', '{BOOTSTRAP}' = '{bootstrap}', 'sink.id-prefix' = '{prefix}',
             'sink.transaction.bytes' = '400', 'properties.transaction.timeout.ms' = '900000'"
        );
        run_pipeline(dir.path(), &options, &["--workers", "1"], fail);
    }
    assert_eq!(committed(bootstrap, &topic, 0), numbered(60, 2));
    assert!(!committed(bootstrap, "a.highwater.p.copies.progress", 0).is_empty());
}

/// The first run has no pins, like those of releases.
pub fn a_new_prefix_fences_the_former_ids(bootstrap: &str) {
    let topic = create_topic(bootstrap, "fenced", 1);
    let shard = ShardName { shard: 1, ..job_name(&topic) };
    let old = KafkaSink::new(&lines(bootstrap, &topic, &[])).unwrap();
    let mut stager = old.staging().unwrap().stager(1, 2, &context()).unwrap();
    let mut records = |text: &str| std::iter::once(stager.stage(rows(&[text.to_owned()])));
    let mut zombie = old.staging().unwrap().publisher(&shard, &context()).unwrap();
    zombie.publish(1, &mut records("first")).unwrap();

    let new = KafkaSink::new(&lines(bootstrap, &topic, &[("sink.id-prefix", "team.")])).unwrap();
    let run =
        SinkRun { first_shard: job_name(&topic), delivery: Delivery::ExactlyOnce, is_resumed: true, former_shards: 2 };
    pin(&new, &run, &mut Pins::new());
    let mut publisher = new.staging().unwrap().publisher(&shard, &context()).unwrap();
    assert_eq!(publisher.published(), Some(1));
    assert_eq!(zombie.publish(2, &mut records("second")).unwrap_err().kind(), ErrorKind::Fenced);
    publisher.publish(2, &mut records("second")).unwrap();

    let id = format!("team.highwater.p.{}.{topic}.1", shard.incarnation);
    producer(bootstrap, &[("transactional.id", &id)]).init_transactions(PATIENCE).unwrap();
    assert_eq!(publisher.publish(3, &mut records("third")).unwrap_err().kind(), ErrorKind::Fenced);
    assert_eq!(committed(bootstrap, &topic, 0), ["first", "second"]);
}

pub fn the_largest_record_follows_the_topics_limit(bootstrap: &str) {
    let topic = create_topic(bootstrap, "largest", 1);
    let sink = KafkaSink::new(&lines(bootstrap, &topic, &[])).unwrap();
    let staging = sink.staging().unwrap();
    let mut shard = sink.open(0, 1, &context()).unwrap();
    let mut stager = staging.stager(0, 1, &context()).unwrap();
    let mut publisher = staging.publisher(&job_name(&topic), &context()).unwrap();
    let line = |bytes: usize| rows(&["x".repeat(bytes)]);
    // Kafka's default, less the headers of the batch and of the record
    let largest = 1_048_588 - 61 - 11;
    assert_eq!(stager.stage(line(largest + 1)).unwrap_err().kind(), ErrorKind::Data);
    publisher.publish(1, &mut std::iter::once(stager.stage(line(largest)))).unwrap();

    kafka::set_topic(bootstrap, &topic, "max.message.bytes", "2000000");
    // the broker's log learns of a setting later than its metadata does
    let plain = producer(bootstrap, &[("message.max.bytes", "2000000")]);
    eventually("the broker takes more", || {
        produce(&plain, &topic, 0, [(Some(vec![b'x'; 1_400_000].as_slice()), 0)]);
        committed(bootstrap, &topic, 0).len() > 1
    });
    eventually("the sink takes more", || stager.stage(line(1_500_000)).is_ok());
    publisher.publish(2, &mut std::iter::once(stager.stage(line(1_500_000)))).unwrap();
    shard.write(line(1_500_000)).unwrap();
    flush(&mut shard);

    kafka::set_topic(bootstrap, &topic, "max.message.bytes", "2000");
    eventually("the sink takes less", || stager.stage(line(2000)).is_err());
    shard.write(rows(&numbered(100, 100))).unwrap();
    flush(&mut shard);
    eventually("all records are there", || {
        let found = committed(bootstrap, &topic, 0);
        [largest, 1_500_000, 100].map(|bytes| found.iter().filter(|line| line.len() == bytes).count()) == [1, 2, 100]
    });
}

/// Sends AlterClientQuotas, for which librdkafka has no call.
fn set_quota(bootstrap: &str, client_id: &str, bytes_per_second: f64) {
    let text = |text: &str| [&(text.len() as u16).to_be_bytes()[..], text.as_bytes()].concat();
    let one = || 1_u32.to_be_bytes().to_vec();
    let header = [vec![0, 49, 0, 0], one(), text("test")].concat();
    let entity = [one(), text("client-id"), text(client_id)].concat();
    let change = [one(), text("producer_byte_rate"), bytes_per_second.to_be_bytes().to_vec(), vec![0]].concat();
    let request = [header, one(), entity, change, vec![0]].concat();
    let mut stream = TcpStream::connect(bootstrap).unwrap();
    stream.write_all(&[(request.len() as u32).to_be_bytes().to_vec(), request].concat()).unwrap();
    assert_eq!(kafka::frame(&stream).unwrap()[16..18], [0, 0], "the error code");
}

/// Writes more than a quota lets through within the timeout of a record, after a burst that has opened the window if `is_warm`.
fn write_under_quota(bootstrap: &str, delivery: Delivery, is_warm: bool) {
    let topic = create_topic(bootstrap, "quota", 1);
    let options = [
        ("properties.client.id", topic.as_str()),
        ("properties.batch.size", "50000"),
        ("properties.transaction.timeout.ms", "15000"),
        ("properties.message.timeout.ms", "25000"),
    ];
    let sink = KafkaSink::new(&lines(bootstrap, &topic, &options)).unwrap();
    let texts = numbered(if delivery == Delivery::ExactlyOnce { 3500 } else { 5000 }, 1000);
    let context = context();
    if delivery == Delivery::AtLeastOnce {
        set_quota(bootstrap, &topic, 100e3);
        let mut shard = sink.open(0, 1, &context).unwrap();
        shard.write(rows(&texts)).unwrap();
        flush(&mut shard);
    } else {
        let staging = sink.staging().unwrap();
        let records = staging.stager(0, 1, &context).unwrap().stage(rows(&texts)).unwrap();
        let mut publisher = staging.publisher(&job_name(&topic), &context).unwrap();
        if is_warm {
            publisher.publish(1, &mut std::iter::repeat_n(records.clone(), 4).map(Ok)).unwrap();
        }
        set_quota(bootstrap, &topic, 100e3);
        // brokers apply a quota a moment after they have stored it
        std::thread::sleep(Duration::from_secs(1));
        eventually("the checkpoint is published", || {
            if let Err(error) = publisher.publish(2, &mut std::iter::once(Ok(records.clone()))) {
                println!("{error}");
                publisher = staging.publisher(&job_name(&topic), &context).unwrap();
            }
            publisher.published() == Some(2)
        });
    }
    assert_eq!(sink.delay(context.clock.as_ref()).map(|delay| delay.kind), Some(DelayKind::Throttled));
    let expected = vec![texts; if is_warm { 5 } else { 1 }].concat();
    eventually("each row is there once", || committed(bootstrap, &topic, 0) == expected);
}

#[test]
#[ignore = "slow, needs Kafka"]
fn sinks_make_progress_under_a_quota_and_report_it() {
    let bootstrap = Kafka::start().bootstrap();
    let cases = [(Delivery::ExactlyOnce, false), (Delivery::ExactlyOnce, true), (Delivery::AtLeastOnce, false)];
    side_by_side(3, cases, |(delivery, is_warm)| write_under_quota(bootstrap, delivery, is_warm));
}

#[test]
#[ignore = "slow, needs Kafka"]
fn missing_replicas_are_reported_until_they_return() {
    let kafka = Kafka::start_own(&["--nodes", "3", "--heap", "256m"]);
    let create =
        [("topic.create", "true"), ("topic.replication-factor", "3"), ("topic.config.min.insync.replicas", "3")];
    let sink = KafkaSink::new(&lines(kafka.bootstrap(), "replicated", &create)).unwrap();
    let context = context();
    let mut shard = sink.open(0, 1, &context).unwrap();
    let delay = || sink.delay(context.clock.as_ref());
    kafka.kill();
    eventually("the replica is missed", || delay().is_some_and(|delay| delay.kind == DelayKind::MissingReplicas));
    assert!(delay().unwrap().detail.ends_with("has 2 of 3 replicas in sync, and min.insync.replicas is 3"));
    shard.write(rows(&numbered(1, 1))).unwrap();
    kafka.restart();
    flush(&mut shard);
    eventually("the delay is over", || delay().is_none());
}
