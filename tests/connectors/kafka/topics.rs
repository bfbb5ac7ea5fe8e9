//! Patterns, new partitions and topics, topics that are created.

use super::*;
use crate::support::kafka::{create_topic_named, frame};
use crate::support::landing::Run;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::runtime::{self, Workers};
use highwater::sql::{self, Text};
use std::collections::HashMap;
use std::io::Write;
use std::net::{TcpListener, TcpStream};

fn pattern(bootstrap: &str, pattern: &str, options: &[(&str, &str)]) -> KafkaSource {
    let ours = [("topic-pattern", pattern), ("format", "raw"), (BOOTSTRAP, bootstrap)];
    KafkaSource::new(&table(&[("line", DataType::Utf8)], &[], &[ours.as_slice(), options].concat()), &[0]).unwrap()
}

fn share(topic: &str, partition: i32, start: i64) -> String {
    format!(r#"{{"topic":"{topic}","partition":{partition},"start":{start},"end":null}}"#)
}

pub fn a_pattern_fits_topics_and_new_ones_are_found(bootstrap: &str) {
    let (prefix, latest) = (unique("pattern"), ("scan.startup.mode", "latest-offset"));
    let source = pattern(bootstrap, &format!("{prefix}-[ab].*"), &[latest]);
    assert_eq!(source.splits(&context()).unwrap(), [""; 0], "it waits for a topic");
    assert_eq!(source.discovery_interval(), Some(Duration::from_secs(300)));

    let first = create_topic(bootstrap, &format!("{prefix}-b"), 2);
    create_topic(bootstrap, &format!("{prefix}-c"), 1);
    create_topic(bootstrap, &format!("not-{prefix}-a"), 1);
    produce_texts(bootstrap, &first, 0, &["old"]);
    let known = source.splits(&context()).unwrap();
    assert_eq!(without_ids(&known), [share(&first, 0, 1), share(&first, 1, 0)]);
    assert_eq!(source.discover(&known, &context()).unwrap(), [""; 0]);
    let second = create_topic(bootstrap, &format!("{prefix}-a"), 1);
    produce_texts(bootstrap, &second, 0, &["first", "second"]);
    let found = source.discover(&known, &context()).unwrap();
    assert_eq!(without_ids(&found), [share(&second, 0, 0)], "what is new is read from its beginning");
    let mut split = open_all(&source, found).remove(0);
    assert_eq!(read(&mut split, |rows| rows.len() >= 2).unwrap(), ["first", "second"]);

    let bounded = pattern(bootstrap, &format!("{prefix}-[ab].*"), &[TO_THE_END]);
    assert_eq!(bounded.discovery_interval(), None, "what is there is all");
    assert_eq!(read_all(&bounded), [vec!["first", "second"], vec!["old"], vec![]]);
    let none = pattern(bootstrap, &format!("{prefix}-[xy]"), &[TO_THE_END]);
    let error = none.splits(&context()).unwrap_err();
    assert!(error.to_string().contains(&format!("matches the pattern '{prefix}-[xy]'")), "{error}");
}

pub fn new_partitions_are_found(bootstrap: &str) {
    let topic = create_topic(bootstrap, "grows", 1);
    let source = source(bootstrap, &topic, &[("scan.startup.mode", "latest-offset")]);
    let known = source.splits(&context()).unwrap();
    kafka::create_partitions(bootstrap, &topic, 3);
    eventually("the new partitions are found", || {
        let found = source.discover(&known, &context()).unwrap();
        without_ids(&found) == [share(&topic, 1, 0), share(&topic, 2, 0)]
    });
}

pub fn a_topic_is_created_on_request(bootstrap: &str) {
    let topic = unique("on-request");
    let ask = |topic: &str, more: &[(&str, &str)]| {
        let options = [[("topic.create", "true"), ("topic.partitions", "3")].as_slice(), more].concat();
        KafkaSink::new(&lines(bootstrap, topic, &options)).unwrap()
    };
    for _ in 0..2 {
        let mut shard = ask(&topic, &[("topic.config.retention.ms", "3600000")]).open(0, 1, &context()).unwrap();
        shard.write(batch(vec![("line", strings(["a".to_owned()]))])).unwrap();
        flush(&mut shard);
    }
    let rows = read_all(&source(bootstrap, &topic, &[TO_THE_END]));
    assert_eq!((rows.len(), rows.concat()), (3, vec!["a".to_owned(); 2]));
}

pub fn the_topic_of_a_keyed_table_is_created_compacted(bootstrap: &str) {
    let policy = |columns: &str, options: &str, statement: &str| {
        let topic = unique("policy");
        let text = format!(
            "CREATE TABLE t (id INT, {columns}) WITH ('connector' = 'kafka', '{BOOTSTRAP}' = '{bootstrap}', {options}); {statement}"
        );
        Run::start(&text.replace("TOPIC", &topic), 1, None).finish();
        kafka::topic_setting(bootstrap, &topic, "cleanup.policy")
    };
    let (keyed, insert) = ("n INT, PRIMARY KEY (id) NOT ENFORCED", "INSERT INTO t VALUES (1, 2)");
    let created = "'topic' = 'TOPIC', 'topic.create' = 'true', 'format' = 'json'";
    assert_eq!(policy(keyed, created, insert), "compact");
    assert_eq!(policy(keyed, &created.replace("json", "debezium-json"), insert), "compact");
    let routed = "topic STRING METADATA, PRIMARY KEY (id, topic) NOT ENFORCED";
    let pattern = created.replace("'topic' = 'TOPIC'", "'topic-pattern' = 'policy.*'");
    assert_eq!(policy(routed, &pattern, "INSERT INTO t VALUES (1, 'TOPIC')"), "compact");
    let upserts = format!("{created}, 'scan.changelog' = 'upsert', 'scan.bounded.mode' = 'latest-offset'");
    assert_eq!(
        policy(keyed, &upserts, "CREATE TABLE x WITH ('connector' = 'blackhole') AS SELECT * FROM t"),
        "compact"
    );

    // The table says itself what its topic keeps, or its records do not replace each other.
    for setting in ["'topic.config.cleanup.policy' = 'delete'", "'topic.config.retention.ms' = '3600000'"] {
        assert_eq!(policy(keyed, &format!("{created}, {setting}"), insert), "delete");
    }
    assert_eq!(policy("n INT", &format!("{created}, 'key.fields' = 'id'"), insert), "delete");
}

#[test]
fn a_topic_that_the_broker_would_create_for_a_keyed_sink_is_compacted() {
    let broker = development_broker();
    let address = broker.address();
    create_topic_named(&address, "existing", 1);
    for (topic, key, policy) in [("keyed", &[0][..], "compact"), ("plain", &[], "delete"), ("existing", &[0], "delete")]
    {
        KafkaSink::new(&keyed_lines(&address, topic, key, &[])).unwrap().open(0, 1, &context()).unwrap();
        assert_eq!(kafka::topic_setting(&address, topic, "cleanup.policy"), policy, "{topic}");
    }
}

/// Only a real broker has settings of topics, and refuses some.
pub fn a_created_topic_has_its_settings(bootstrap: &str) {
    let topic = unique("settings");
    let ask = |more: &[(&str, &str)]| {
        let options = [[("topic.create", "true")].as_slice(), more].concat();
        KafkaSink::new(&lines(bootstrap, &topic, &options)).unwrap().open(0, 1, &context())
    };
    let refused = |more: &[(&str, &str)]| said(&ask(more).err().unwrap());
    let message = refused(&[("topic.replication-factor", "3")]);
    assert!(message.starts_with(&format!("topic \"{topic}\": it cannot be created: ")), "{message}");
    let message = refused(&[("topic.config.retention.ms", "soon")]);
    assert!(message.contains("it cannot be created") && message.contains("topic.config"), "{message}");
    ask(&[("topic.config.retention.ms", "3600000"), ("topic.config.compression.type", "zstd")]).unwrap();
    assert_eq!(kafka::topic_setting(bootstrap, &topic, "retention.ms"), "3600000");
    assert_eq!(kafka::topic_setting(bootstrap, &topic, "compression.type"), "zstd");
}

/// A whole pipeline, whose second topic comes while it runs.
pub fn a_pipeline_reads_topics_that_come_later(bootstrap: &str) {
    for workers in [1, 3] {
        let prefix = unique("later");
        let text = format!(
            "CREATE TABLE t (
               line STRING, topic STRING METADATA VIRTUAL, at BIGINT METADATA FROM 'offset' VIRTUAL,
               kind STRING METADATA FROM 'timestamp_type' VIRTUAL, ts TIMESTAMP_LTZ(3) METADATA FROM 'timestamp'
             ) WITH ('connector' = 'kafka', 'topic-pattern' = '{prefix}-.*', 'format' = 'raw',
               'scan.topic-partition-discovery.interval' = '50 ms', '{BOOTSTRAP}' = '{bootstrap}');
             CREATE TABLE out (text STRING) WITH ('connector' = 'memory');
             INSERT INTO out SELECT topic || ' ' || CAST(at AS STRING) || ' ' || line FROM t WHERE kind = 'CreateTime';"
        );
        let sink = MemorySink::new();
        let connectors = Builtin::default().with_sink("out", Arc::new(sink.clone()));
        let plan = sql::plan(Text { name: "p.sql", sql: &text }, &[], &connectors).unwrap();
        let running = runtime::start(plan, Workers::Threads(workers), None, Arc::new(SystemClock::default())).unwrap();
        let seen = |rows: &[String]| {
            let mut seen: Vec<String> = sink
                .batches()
                .iter()
                .flat_map(|batch| {
                    batch.column(0).as_string::<i32>().iter().flatten().map(str::to_owned).collect::<Vec<_>>()
                })
                .collect();
            seen.sort_unstable();
            seen == rows
        };
        let mut expected = Vec::new();
        for name in ["a", "b"] {
            let topic = create_topic(bootstrap, &format!("{prefix}-{name}"), 2);
            produce_texts(bootstrap, &topic, 0, &["x", "y"]);
            produce_texts(bootstrap, &topic, 1, &["z"]);
            expected.extend(["0 x", "0 z", "1 y"].map(|row| format!("{topic} {row}")));
            eventually("the rows of the new topic are there", || seen(&expected));
        }
        running.control().stop();
        running.wait().1.unwrap();
    }
}

/// A table that is read may have its topic created, too.
pub fn a_topic_is_created_by_who_reads_it(bootstrap: &str) {
    let topic = unique("read-first");
    let options = [("topic.create", "true"), ("topic.partitions", "2")];
    let source = source(bootstrap, &topic, &options);
    assert_eq!(without_ids(&source.splits(&context()).unwrap()), [share(&topic, 0, 0), share(&topic, 1, 0)]);
}

/// A broker that has not heard of a topic yet: it stands before the real one, and asks it for another name.
pub struct Behind {
    pub address: String,
    topic: Arc<Mutex<Option<Unknown>>>,
}

/// A topic's name, and the requests whose answers do not know it.
type Unknown = (String, &'static [i16]);

/// A name to replace in an answer, and by which.
type Renamed = Option<(Vec<u8>, Vec<u8>)>;

const METADATA: i16 = 3;
const DESCRIBE_CONFIGS: i16 = 32;

impl Behind {
    pub fn start(broker: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, broker) = (listener.local_addr().unwrap(), broker.to_owned());
        let topic: Arc<Mutex<Option<Unknown>>> = Arc::default();
        let unknown = Arc::clone(&topic);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(broker_end) = TcpStream::connect(&broker) else { continue };
                // by the request's number: what was asked, and for which topic under which other name
                let asked: Arc<Mutex<HashMap<[u8; 4], Renamed>>> = Arc::default();
                let (noted, unknown) = (Arc::clone(&asked), Arc::clone(&unknown));
                let (from, mut to) = (client.try_clone().unwrap(), broker_end.try_clone().unwrap());
                std::thread::spawn(move || {
                    while let Some(mut request) = frame(&from) {
                        let api = i16::from_be_bytes([request[4], request[5]]);
                        let unknown = unknown.lock().unwrap().clone().filter(|(_, apis)| apis.contains(&api));
                        let swap = unknown.map(|(topic, _)| {
                            let other = format!("X{}", &topic[1..]);
                            let (topic, other) = (topic.into_bytes(), other.into_bytes());
                            match replace(&mut request, &topic, &other) {
                                true => {
                                    forbid_creation(&mut request);
                                    (other, topic)
                                }
                                // all topics: it is not among them
                                false => (topic, other),
                            }
                        });
                        noted.lock().unwrap().insert(request[8..12].try_into().unwrap(), swap);
                        if to.write_all(&request).is_err() {
                            return;
                        }
                    }
                    let _ = to.shutdown(std::net::Shutdown::Both);
                });
                let (from, mut to, broker) = (broker_end, client, broker.clone());
                std::thread::spawn(move || {
                    while let Some(mut answer) = frame(&from) {
                        let swap = asked.lock().unwrap().remove(&answer[4..8]).flatten();
                        if let Some((here, there)) = swap {
                            replace(&mut answer, &here, &there);
                        }
                        let (host, port) = broker.split_once(':').unwrap();
                        let place = |port: u16| [host.as_bytes(), &u32::from(port).to_be_bytes()].concat();
                        replace(&mut answer, &place(port.parse().unwrap()), &place(address.port()));
                        if to.write_all(&answer).is_err() {
                            return;
                        }
                    }
                    let _ = to.shutdown(std::net::Shutdown::Both);
                });
            }
        });
        Behind { address: address.to_string(), topic }
    }

    /// Tells nobody the settings of `topic` from now on, as if they had no right to know them.
    pub fn keep_settings_of(&self, topic: &str) {
        *self.topic.lock().unwrap() = Some((topic.to_owned(), &[DESCRIBE_CONFIGS]));
    }

    /// Runs `work` while it does not know `topic`, which it learns of after `seconds`.
    fn without<T>(&self, topic: &str, seconds: u64, work: impl FnOnce() -> T) -> T {
        *self.topic.lock().unwrap() = Some((topic.to_owned(), &[METADATA, DESCRIBE_CONFIGS]));
        let learns = Arc::clone(&self.topic);
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_secs(seconds));
            *learns.lock().unwrap() = None;
        });
        let start = Instant::now();
        let done = work();
        assert!(start.elapsed() >= Duration::from_secs(seconds), "nobody asked for \"{topic}\"");
        done
    }
}

/// Puts `other` in the place of `one` wherever that is, and says whether it was anywhere.
pub fn replace(bytes: &mut [u8], one: &[u8], other: &[u8]) -> bool {
    let places: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(one)).collect();
    places.iter().for_each(|at| bytes[*at..*at + one.len()].copy_from_slice(other));
    !places.is_empty()
}

/// Tells the broker not to create what a Metadata request names: a flag near its end.
fn forbid_creation(request: &mut [u8]) {
    let (api, version) = (i16::from_be_bytes([request[4], request[5]]), i16::from_be_bytes([request[6], request[7]]));
    let from_end = match version {
        ..4 => return,
        4..8 => 1,
        8 | 11.. => 3,
        9 | 10 => 4,
    };
    if api == METADATA {
        let at = request.len() - from_end;
        request[at] = 0;
    }
}

/// A topic that is there, but of which the broker that is asked has not heard, is no topic that is missing.
pub fn a_broker_that_is_behind_is_waited_for(bootstrap: &str) {
    let behind = Behind::start(bootstrap);
    let topic = create_topic(bootstrap, "behind", 2);
    let read = source(&behind.address, &topic, &[]);
    let names = behind.without(&topic, 1, || read.splits(&context()).unwrap());
    assert_eq!(without_ids(&names), [share(&topic, 0, 0), share(&topic, 1, 0)]);
    // what was read before is there, however long that takes
    let start = |name: &String| SplitStart { name: name.clone(), position: Some(0) };
    let starts: Vec<SplitStart> = names.iter().map(start).collect();
    assert_eq!(behind.without(&topic, 4, || read.resume(starts.clone(), false, &context()).unwrap()), starts);
    assert_eq!(behind.without(&topic, 4, || read.discover(&names, &context()).unwrap()), [""; 0]);

    // one that another worker has created a moment ago, and the topic of its progress, whose name has the other in it
    let write = KafkaSink::new(&lines(&behind.address, &topic, &[("topic.create", "true")])).unwrap();
    behind.without(&topic, 4, || write.open(0, 1, &context()).map(drop).unwrap());
    let shard = highwater::connector::ShardName {
        pipeline: "p".into(),
        incarnation: "0".repeat(16),
        table: topic.clone(),
        shard: 0,
    };
    let publisher = || write.staging().unwrap().publisher(&shard, &context()).unwrap();
    drop(publisher());
    behind.without(&topic, 4, || drop(publisher()));
}

pub fn a_deleted_topic_of_a_pattern_is_let_go(bootstrap: &str) {
    let prefix = unique("gone");
    let [kept, deleted] = ["a", "b"].map(|suffix| format!("{prefix}-{suffix}"));
    for topic in [&kept, &deleted] {
        kafka::create_topic_named(bootstrap, topic, 1);
        produce_texts(bootstrap, topic, 0, &["first", "second"]);
    }
    let source = pattern(bootstrap, &format!("{prefix}-.*"), &[]);
    let after_first = |name| SplitStart { name, position: Some(1) };
    let starts: Vec<SplitStart> = source.splits(&context()).unwrap().into_iter().map(after_first).collect();
    kafka::delete_topic(bootstrap, &deleted);
    let resume = || source.resume(starts.clone(), false, &context());
    eventually("the topic is gone", || resume().is_ok_and(|resumed| resumed != starts));
    let mut splits = source.open(&resume().unwrap(), &context()).unwrap();
    assert_eq!(read(&mut splits[0], |rows| !rows.is_empty()).unwrap(), ["second"]);
    assert!(matches!(splits[1].poll(1).unwrap(), Polled::Ended));
}
