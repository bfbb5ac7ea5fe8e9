//! Rows that wait for a slow target: what is reported of them, how they slow the sources, and who takes them over.

use super::{Machine, wait_for};
use crate::support::web::Web;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A web service that gets numbers in its paths. It takes a second for each until it is sped up.
struct Service {
    web: Web,
    is_fast: Arc<AtomicBool>,
    numbers: std::cell::RefCell<Vec<u64>>,
}

impl Service {
    fn start() -> Self {
        let is_fast = Arc::<AtomicBool>::default();
        let flag = Arc::clone(&is_fast);
        let web = Web::start(move |_| {
            std::thread::sleep(Duration::from_secs(u64::from(!flag.load(Ordering::Relaxed))));
            (200, String::new())
        });
        Service { web, is_fast, numbers: Default::default() }
    }

    fn speed_up(&self) {
        self.is_fast.store(true, Ordering::Relaxed);
    }

    /// A table called `name` that gets each number, with so many `requests` at a time.
    fn sink(&self, name: &str, requests: u32) -> String {
        format!(
            "CREATE TABLE {name} (n BIGINT)
             WITH ('connector' = 'http', 'url' = '{}/{{n}}', 'format' = 'json', 'sink.requests.max-inflight' = '{requests}');
             INSERT INTO {name} SELECT DISTINCT n FROM numbers;",
            self.web.address
        )
    }

    /// The numbers of all requests so far, in their order.
    fn numbers(&self) -> Vec<u64> {
        self.numbers.borrow_mut().extend(self.web.take_asked().iter().map(|path| path[1..].parse::<u64>().unwrap()));
        self.numbers.borrow().clone()
    }

    fn distinct(&self) -> usize {
        BTreeSet::from_iter(self.numbers()).len()
    }
}

const NUMBERS: &str = "SET 'checkpoint_interval' = '200 ms'; SET 'unbounded_state' = 'true';
    CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');";

impl Machine {
    /// Waits until `why` says of pipeline `p` that so many `rows` wait.
    fn wait_for_backlog(&self, rows: u64) {
        let says =
            |why: String| Vec::from_iter(why.split_whitespace()).join(" ").contains(&format!("{rows} rows wait"));
        wait_for("backlog", || says(self.ask(&["status", "p", "--why"])).then_some(()));
    }

    fn wait_for_attempt(&self, number: u64) {
        wait_for("attempt", || Some(self.describe("p")).filter(|p| p["attempt"] == number && p["status"] == "running"));
    }
}

#[test]
fn each_successor_inherits_the_backlog_and_sends_it_before_newer_rows() {
    let (slow, fast) = (Service::start(), Service::start());
    fast.speed_up();
    let version = |requests| format!("{NUMBERS} {} {}", slow.sink("slow", requests), fast.sink("fast", 8));
    let machine = Machine::new(&[]);
    machine.append(0..900);
    machine.submit("p", &version(1), &["--workers", "3"]);
    machine.wait_for_backlog(900);

    // The first change is a handover to fewer workers, whose checkpoints then have the records of both layouts.
    machine.submit("p", &version(2), &["--workers", "2"]);
    machine.wait_for_attempt(2);
    machine.append(900..920);
    machine.wait_for_backlog(920);
    machine.ask(&["start", "p", "--restart"]);
    machine.wait_for_attempt(3);
    machine.wait_for_backlog(920);
    assert!(slow.distinct() < 900);

    let (_, _, said) = machine.run(&["stop", "p", "--timeout", "8s"]);
    assert!(said.contains("rows wait for the targets"), "{said}");
    slow.speed_up();
    machine.wait_for_status("p", "stopped");
    let numbers = slow.numbers();
    assert_eq!(slow.distinct(), 920);
    assert!(numbers.is_sorted_by_key(|n| *n >= 900), "{numbers:?}");
    assert_eq!((fast.distinct(), fast.numbers().len()), (920, 920));
}

#[test]
fn a_sink_that_the_next_version_lacks_is_finished_first() {
    let (removed, kept) = (Service::start(), Service::start());
    let machine = Machine::new(&[]);
    machine.append(0..300);
    machine.submit("p", &format!("{NUMBERS} {} {}", removed.sink("removed", 1), kept.sink("kept", 1)), &[]);
    machine.wait_for_backlog(300);

    machine.submit("p", &format!("{NUMBERS} {}", kept.sink("kept", 1)), &["--allow-dropped-state"]);
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(machine.describe("p")["attempt"], 1);
    removed.speed_up();
    machine.wait_for_attempt(2);
    assert_eq!(removed.numbers().len(), 300);
    assert!(kept.distinct() < 300);
}

#[test]
fn a_source_pauses_while_the_backlog_is_too_long() {
    let service = Service::start();
    let machine = Machine::new(&[]);
    machine.append(0..300);
    machine.submit("p", &format!("SET 'sink_backlog' = '1 s'; {NUMBERS} {}", service.sink("out", 1)), &[]);
    machine.wait_for_backlog(300);

    machine.append(300..400);
    std::thread::sleep(Duration::from_secs(2));
    machine.wait_for_backlog(300);
    assert!(machine.ask(&["status", "p", "--why"]).contains("table \"numbers\" is paused until"));
    service.speed_up();
    wait_for("rows", || (service.distinct() == 400).then_some(()));
    assert_eq!(service.numbers().len(), 400);
}
