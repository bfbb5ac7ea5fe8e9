//! `kill -9` of the server and of its pipeline's processes at random moments, on a real Kafka: each row is written once, and counted once.
//!
//! `HIGHWATER_KILL_SECONDS` is the length of the run, `HIGHWATER_SEED` chooses victims and pauses.

use super::{Machine, topic, wait_for};
use crate::support::kafka::{Kafka, create_topic, produce, producer, read_back};
use highwater_runtime::process::spawn::descendants;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use serde_json::Value;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::sleep;
use std::time::{Duration, Instant};

const PARTITIONS: u64 = 2;

/// Rows of a window. They take some seconds to come, so most windows live through a kill.
const WINDOW_ROWS: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    Process,
    Server,
    All,
}

/// Sends the numbers from 0 on, about 20 a second, until `stop` is closed. Returns how many there were.
fn feed(bootstrap: &str, topic: &str, stop: &Receiver<()>) -> u64 {
    let (producer, mut next) = (producer(bootstrap, &[("enable.idempotence", "true")]), 0);
    while stop.recv_timeout(Duration::from_millis(100)) == Err(RecvTimeoutError::Timeout) {
        let records: Vec<String> = (next..next + 5).map(|n| format!("{{\"n\":{n}}}")).collect();
        produce(
            &producer,
            topic,
            (next % PARTITIONS) as i32,
            records.iter().map(|record| (Some(record.as_bytes()), 0)),
        );
        next += 5;
    }
    next
}

#[test]
#[ignore = "needs Kafka"]
fn no_kill_loses_or_doubles_a_row() {
    let kafka = Kafka::start_own(&[]);
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let seed = highwater_testkit::seed();
    let length = Duration::from_secs(number("HIGHWATER_KILL_SECONDS").unwrap_or(8));
    let (mut random, at) = (Pcg64Mcg::seed_from_u64(seed), kafka.bootstrap());
    let [input, copies, sums] = ["numbers", "copies", "sums"].map(|name| create_topic(at, name, PARTITIONS as i32));
    let definition = format!(
        "SET 'checkpoint_interval' = '300 ms'; SET 'idle_timeout' = 'off';
         CREATE TABLE numbers (n BIGINT, ts AS to_timestamp_seconds(n), WATERMARK FOR ts AS ts) WITH ({});
         CREATE TABLE copies (n BIGINT) WITH ({});
         CREATE TABLE sums (n BIGINT) WITH ({});
         INSERT INTO copies SELECT n FROM numbers;
         INSERT INTO sums SELECT sum(n + 1) AS n FROM tumble(numbers, ts, INTERVAL '{WINDOW_ROWS}' SECOND) GROUP BY window_start;",
        topic(at, &input),
        topic(at, &copies),
        topic(at, &sums)
    );
    let mut machine = Machine::new(&[]);
    machine.submit("killed", &definition, &["--processes", "2"]);
    let (feeding, stop) = channel();
    let feeder = std::thread::spawn({
        let at = at.to_owned();
        move || feed(&at, &input, &stop)
    });
    let live = |machine: &Machine| {
        sleep(Duration::from_millis(200));
        let live = machine.live("killed");
        assert_ne!(live["state"], "failed", "{}", live["why"]);
        live
    };
    let wait_for_commit =
        |machine: &Machine| wait_for("checkpoint", || live(machine)["checkpoints"][0]["epoch"].as_u64());
    let written = |topic: &str| {
        let records = read_back(at, topic).into_iter();
        let mut numbers: Vec<u64> =
            records.map(|seen| serde_json::from_str::<Value>(&seen.value).unwrap()["n"].as_u64().unwrap()).collect();
        numbers.sort_unstable();
        numbers
    };

    // a new broker takes a while for its first transaction
    wait_for("publishers", || machine.ask(&["logs", "killed"]).contains("kafka: publishes").then_some(()));
    let (start, mut kills) = (Instant::now(), 0);
    while kills == 0 || start.elapsed() < length {
        let mut round = [Victim::Process, Victim::Server, Victim::All];
        round.shuffle(&mut random);
        for (turn, victim) in round.into_iter().enumerate() {
            // the other kills may hit a recovery; without any commit, pauses between attempts would grow to a minute
            if turn == 0 || random.random_bool(0.5) {
                wait_for_commit(&machine);
            }
            sleep(Duration::from_millis(random.random_range(0..3000)));
            let server = machine.server.as_ref().unwrap().id();
            let processes = wait_for("process", || Some(descendants(server)).filter(|found| !found.is_empty()));
            let chosen = *[processes[0], processes[processes.len() - 1]].choose(&mut random).unwrap();
            if victim != Victim::Process {
                let mut server = machine.server.take().unwrap();
                server.kill().unwrap();
                server.wait().unwrap();
            }
            for process in
                processes.into_iter().filter(|id| victim == Victim::All || victim == Victim::Process && *id == chosen)
            {
                // the process may have exited already, together with its parent
                let _ = kill(Pid::from_raw(process as i32), Signal::SIGKILL);
            }
            if victim != Victim::Process {
                // at once: processes of the dead server may still run
                machine.start();
            }
            kills += 1;
        }
    }

    wait_for_commit(&machine);
    drop(feeding);
    let rows = feeder.join().unwrap();
    let read = |live: Value| {
        live["splits"].as_array().unwrap().iter().map(|split| split["position"].as_u64().unwrap()).sum::<u64>()
    };
    wait_for("end of the input", || (read(live(&machine)) == rows).then_some(()));
    machine.ask(&["stop", "killed", "--drain", "--timeout", "120s"]);
    let numbers: Vec<u64> = (0..rows).collect();
    let mut totals: Vec<u64> =
        numbers.chunks(WINDOW_ROWS as usize).map(|window| window.iter().map(|n| n + 1).sum()).collect();
    totals.sort_unstable();
    for (topic, expected) in [(&copies, numbers), (&sums, totals)] {
        // the broker shows a transaction a moment after it has confirmed the commit
        let found = wait_for(&format!("whole output in {topic}"), || {
            Some(written(topic)).filter(|found| found.len() >= expected.len())
        });
        assert_eq!(found, expected, "{topic}");
    }
    let attempts = machine.describe("killed")["attempt"].as_u64().unwrap();
    assert!(attempts > kills / 2, "{kills} kills have ended only {attempts} attempts");
    eprintln!("{rows} rows, each once, after {kills} kills and {attempts} attempts in {:.0?}", start.elapsed());
}
