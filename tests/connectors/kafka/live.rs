//! How sources wait: the long polls of their fetches, their wake-ups, and the workers that share their partitions.

use super::fetching::{backlog, program};
use super::*;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::runtime::{self, Running, Workers};
use highwater::sql::{self, Text};
use std::collections::BTreeSet;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

/// A fetch that was answered.
#[derive(Debug, Clone, Copy)]
struct Fetch {
    wait_ms: i32,
    min_bytes: i32,
    response_bytes: usize,
}

/// Starts a proxy for `broker`. Returns its address, and the fetches that pass it.
fn recording_proxy(broker: &Broker) -> (String, Arc<Mutex<Vec<Fetch>>>) {
    const FETCH: [u8; 2] = [0, 1];
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own = listener.local_addr().unwrap();
    let upstream: SocketAddr = broker.address().parse().unwrap();
    let [old, new] = [upstream, own].map(|at| [&b"127.0.0.1"[..], &i32::from(at.port()).to_be_bytes()].concat());
    let fetches: Arc<Mutex<Vec<Fetch>>> = Arc::default();
    let recorded = Arc::clone(&fetches);
    let serve = move |mut client: TcpStream| -> Option<()> {
        let mut server = TcpStream::connect(upstream).ok()?;
        loop {
            let request = kafka::frame(&client)?;
            server.write_all(&request).ok()?;
            let mut response = kafka::frame(&server)?;
            if request[4..6] == FETCH {
                // the header ends with the client id, and the body begins with the replica id
                let body = &request[14 + usize::from(request[13])..];
                let [wait_ms, min_bytes] = [4, 8].map(|at| i32::from_be_bytes(body[at..at + 4].try_into().unwrap()));
                recorded.lock().unwrap().push(Fetch { wait_ms, min_bytes, response_bytes: response.len() });
            } else if let Some(at) = response.windows(old.len()).position(|bytes| bytes == old) {
                response[at..at + old.len()].copy_from_slice(&new);
            }
            client.write_all(&response).ok()?;
        }
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = serve.clone();
            std::thread::spawn(move || serve(client));
        }
    });
    (own.to_string(), fetches)
}

fn create_table(name: &str, bootstrap: &str, topic: &str, options: &str) -> String {
    format!(
        "CREATE TABLE {name} (line STRING)
           WITH ('connector' = 'kafka', 'topic' = '{topic}', 'format' = 'raw', '{BOOTSTRAP}' = '{bootstrap}' {options});"
    )
}

/// Starts `text`, and waits until it has written `rows` rows to the table `out`.
fn run_until(text: &str, workers: usize, rows: usize) -> (Running, MemorySink) {
    let text = format!("CREATE TABLE out (line STRING) WITH ('connector' = 'memory'); {text}");
    let sink = MemorySink::new();
    let connectors = Builtin::default().with_sink("out", Arc::new(sink.clone()));
    let plan = sql::plan(Text { name: "p.sql", sql: &text }, &[], &connectors).unwrap();
    let running = runtime::start(plan, Workers::Threads(workers), None, Arc::new(SystemClock::default())).unwrap();
    eventually("all rows are written", || sink.batches().iter().map(Batch::num_rows).sum::<usize>() == rows);
    (running, sink)
}

fn stop(running: Running) {
    running.control().stop();
    running.wait().1.unwrap();
}

#[test]
fn brokers_gather_records_for_less_than_a_tick_unless_the_user_has_chosen_the_wait() {
    let broker = development_broker();
    let topic = backlog(&broker.address(), 1, 1, |_| "record".into());
    for (tick, options, expected) in [
        ("100 ms", "", (90, 262_144)),
        ("10 s", ", 'properties.max.partition.fetch.bytes' = '4096'", (100, 2048)),
        ("10 ms", "", (100, 1)),
        ("100 ms", ", 'scan.bounded.mode' = 'latest-offset'", (100, 1)),
        ("100 ms", ", 'properties.fetch.min.bytes' = '7'", (100, 7)),
        ("100 ms", ", 'properties.fetch.wait.max.ms' = '300'", (300, 1)),
    ] {
        let (proxy, fetches) = recording_proxy(&broker);
        let table = create_table("t", &proxy, &topic, options);
        stop(run_until(&format!("SET 'tick' = '{tick}'; {table} INSERT INTO out SELECT line FROM t;"), 1, 1).0);
        let first = fetches.lock().unwrap()[0];
        assert_eq!((first.wait_ms, first.min_bytes), expected, "{tick} {options}");
    }
}

#[test]
fn a_backlog_does_not_wait_for_the_long_polls_of_quiet_partitions() {
    const RECORDS: usize = 3000;
    let broker = development_broker();
    let topic = create_topic(&broker.address(), "uneven", 16);
    let value = [b'x'; 8192];
    let client = producer(&broker.address(), &[("batch.size", "65536")]);
    produce(&client, &topic, 0, (0..RECORDS).map(|_| (Some(&value[..]), 0)));
    for options in ["", ", 'properties.fetch.wait.max.ms' = '500'"] {
        let (proxy, fetches) = recording_proxy(&broker);
        let table = create_table("t", &proxy, &topic, options);
        stop(run_until(&format!("{table} INSERT INTO out SELECT line FROM t;"), 1, RECORDS).0);
        let fetches = fetches.lock().unwrap();
        let short = fetches.iter().filter(|fetch| fetch.wait_ms <= 10 && fetch.min_bytes == 1);
        let bytes: usize = short.map(|fetch| fetch.response_bytes).sum();
        assert!(bytes > RECORDS * value.len() / 2, "{fetches:?}");
    }
}

#[test]
fn a_partition_that_has_caught_up_wakes_its_reader() {
    struct Flag(AtomicBool);
    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let broker = development_broker();
    let topic = create_topic(&broker.address(), "waking", 2);
    let mut splits = open(&source(&broker.address(), &topic, &[]));
    for text in ["first", "second"] {
        let flag = Arc::new(Flag(AtomicBool::new(false)));
        let waker = Waker::from(Arc::clone(&flag));
        eventually("the split sleeps", || {
            assert!(matches!(splits[0].poll(1).unwrap(), Polled::Pending));
            splits[0].caught_up() && splits[0].wake_on_rows(&waker)
        });
        produce_texts(&broker.address(), &topic, 0, &[text]);
        eventually("the waker is called", || flag.0.load(Ordering::SeqCst));
        // another split moves the record out of the shared queue, after which no wake-up would come for it
        eventually("the split refuses to sleep", || {
            splits[1].poll(1).unwrap();
            !splits[0].wake_on_rows(&waker)
        });
        assert_eq!(read(&mut splits[0], |rows| !rows.is_empty()).unwrap(), [text]);
    }
}

#[test]
fn the_few_records_of_many_partitions_share_batches_and_keep_their_order() {
    const PARTITIONS: usize = 100;
    let broker = development_broker();
    let topic = backlog(&broker.address(), PARTITIONS as i32, 2, |number| number.to_string());
    let table = create_table("t", &broker.address(), &topic, "");
    let (running, sink) = run_until(&format!("{table} INSERT INTO out SELECT line FROM t;"), 1, 2 * PARTITIONS);
    stop(running);
    let batches = sink.batches();
    assert!(batches.len() < PARTITIONS, "{} batches", batches.len());
    let mut unmatched = 0;
    for line in batches.iter().flat_map(|batch| batch.column(0).as_string::<i32>()) {
        unmatched += if line == Some("0") { 1 } else { -1 };
        assert!(unmatched >= 0, "a partition's second record came before its first");
    }
    assert_eq!(unmatched, 0);
}

#[test]
fn the_partitions_of_small_topics_are_spread_over_all_workers() {
    let broker = development_broker();
    for sizes in [&[1, 1, 1, 1][..], &[2, 2], &[3, 1]] {
        let query = |(number, partitions): (usize, &i32)| {
            let topic = backlog(&broker.address(), *partitions, 1, |_| "record".into());
            let table = create_table(&format!("t{number}"), &broker.address(), &topic, "");
            format!("{table} INSERT INTO out SELECT line FROM t{number};")
        };
        let (running, _) = run_until(&sizes.iter().enumerate().map(query).collect::<String>(), 4, 4);
        let metrics = running.metrics();
        stop(running);
        let text = metrics.exposition().unwrap();
        let splits = text.lines().filter(|line| line.starts_with("highwater_split_last_row_timestamp_seconds{"));
        let workers: BTreeSet<&str> = splits.map(|line| &line.split_once("worker=\"").unwrap().1[..1]).collect();
        assert_eq!(Vec::from_iter(workers), ["0", "1", "2", "3"], "{sizes:?}");
    }
}

#[test]
fn workers_that_outnumber_the_partitions_are_reported_once() {
    let broker = development_broker();
    let directory = tempfile::tempdir().unwrap();
    let topic = backlog(&broker.address(), 2, 1, |_| "record".into());
    let table = create_table("t", &broker.address(), &topic, ", 'scan.bounded.mode' = 'latest-offset'");
    for (workers, warnings) in [("2", 0), ("4", 1)] {
        let output = program(&directory, &format!("{table} SELECT line FROM t;"), workers).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{log}");
        assert_eq!(log.matches("more workers than partitions").count(), warnings, "{log}");
    }
}
