//! Handovers and standbys on real processes.

use super::several::{cluster, other, runner};
use super::{COPY, Machine, wait_for};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

const TOTAL: &str = "CREATE MATERIALIZED VIEW total AS SELECT count(n) AS n FROM numbers;";

impl Machine {
    /// The value of a view with one number; 0 if it has no row.
    fn number_in(&self, view: &str) -> u64 {
        let answer = self.post("/pipelines/copy/query", &[], &json!({ "sql": format!("SELECT n FROM {view}") }));
        assert_eq!(answer.status, 200, "{}", answer.body);
        answer.json()["rows"][0][0].as_u64().unwrap_or_default()
    }

    /// Submits a change, and calls `send` with the numbers from `next` on until it has taken over. Returns the number after them.
    fn hand_over(&self, definition: &str, options: &[&str], mut next: u64, send: impl Fn(u64)) -> u64 {
        let attempt = self.describe("copy")["attempt"].as_u64().unwrap();
        std::thread::scope(|scope| {
            let submit = scope.spawn(|| self.submit("copy", definition, &[options, &["--wait"]].concat()));
            let mut seen = 0;
            while !submit.is_finished() {
                send(next);
                next += 1;
                let total = self.number_in("total");
                assert!((seen..=next).contains(&total), "the view went from {seen} to {total} of {next}");
                seen = total;
                std::thread::sleep(Duration::from_millis(30));
            }
        });
        wait_for("total", || (self.number_in("total") == next).then_some(()));
        self.assert_took_over(attempt + 1);
        next
    }

    fn assert_took_over(&self, attempt: u64) {
        let details = self.describe("copy");
        assert!(details["attempt"] == attempt && details["attempts"][0]["took_over"] == true, "{details}");
    }
}

#[test]
fn a_new_view_and_a_rescale_take_over_while_views_answer() {
    let machine = Machine::with(&[], &["--slots", "1"], &[]);
    machine.append(0..10);
    machine.submit("copy", &format!("{COPY}{TOTAL}"), &["--wait"]);
    let second = format!("{COPY}{TOTAL} CREATE MATERIALIZED VIEW sums AS SELECT sum(n) AS n FROM numbers;");
    fs::write(machine.path("copy.sql"), &second).unwrap();
    assert!(machine.ask(&["submit", "copy.sql", "--dry-run"]).contains("would keep running"));
    let dry_run = machine.ask(&["submit", "copy.sql", "--dry-run", "--reprocess", "beginning"]);
    assert!(dry_run.contains("pause for a restart: it reads its input again"), "{dry_run}");

    let send = |n| machine.append(n..n + 1);
    let sent = machine.hand_over(&second, &[], 10, send);
    let sent = machine.hand_over(&second, &["--processes", "2"], sent, send);
    machine.wait_for_copies(sent);
    assert_eq!(machine.number_in("sums"), (0..sent).sum::<u64>());

    machine.submit(
        "copy",
        &format!("{second} CREATE MATERIALIZED VIEW twice AS SELECT 2 * n AS n FROM total;"),
        &["--processes", "1"],
    );
    // Only a machine that is too slow for the server's patience may refuse the new view.
    let asked = std::time::Instant::now();
    let answer = machine.post("/pipelines/copy/query", &[], &json!({ "sql": "SELECT n FROM twice" }));
    assert!(answer.status == 200 || asked.elapsed() >= Duration::from_secs(8), "{}", answer.body);
}

#[test]
fn a_version_that_fails_in_its_backfill_does_not_interrupt_the_running_one() {
    let machine = Machine::new(&[]);
    machine.append(0..10);
    machine.submit("copy", COPY, &[]);
    machine.wait_for_copies(10);
    let process = machine.process();
    let failing = format!(
        "SET 'expression_errors' = 'fail'; {COPY} CREATE MATERIALIZED VIEW v AS SELECT sum(10 / n) AS n FROM numbers;"
    );
    fs::write(machine.path("copy.sql"), failing).unwrap();
    let (code, _, said) = machine.run(&["submit", "copy.sql", "--wait"]);
    assert!(code != 0 && said.contains("rolled back") && said.contains("zero"), "{said}");
    machine.append(10..20);
    machine.wait_for_copies(20);
    assert_eq!(machine.wait_for_status("copy", "running")["version"], 1);
    assert_eq!(machine.process(), process);
}

#[test]
fn a_pipeline_that_does_not_fit_twice_is_restarted() {
    let machine = Machine::with(&[], &["--memory-limit", "1GiB"], &[]);
    let large = format!("SET 'memory_limit' = '600 MiB'; {COPY}");
    machine.append(0..10);
    machine.submit("copy", &large, &["--wait"]);
    for flag in ["--dry-run", "--wait"] {
        let answer = machine.ask(&["submit", "copy.sql", "--workers", "2", "--format", "json", flag]);
        let answer: Value = serde_json::from_str(&answer).unwrap();
        assert!(answer["restart_reason"].to_string().contains("not enough memory"), "{answer}");
    }
    assert_eq!(machine.describe("copy")["attempts"][0]["took_over"], false);
}

#[test]
fn a_standby_takes_over_from_a_killed_node() {
    let mut machines = cluster(&[("copy.sql", &format!("{COPY}{TOTAL}"))]);
    machines[0].append(0..10);
    machines[0].ask(&["submit", "copy.sql", "--wait"]);
    machines[0].ask(&["submit", "copy.sql", "--standby"]);
    let ready_standby = |asked: &Machine| {
        wait_for("standby", || Some(asked.describe("copy")["follower"].clone()).filter(|it| it["phase"] == "ready"))
    };
    let standby = ready_standby(&machines[0]);
    machines[0].append(10..20);
    machines[0].wait_for_copies(20);
    let first = runner(&machines[0], "copy");
    machines[first].end(Signal::SIGKILL);
    let asked = other(&machines, first);
    asked.append(20..30);
    asked.wait_for_copies(30);
    assert_eq!(asked.number_in("total"), 30);
    asked.assert_took_over(2);
    assert_eq!(asked.describe("copy")["nodes"], standby["nodes"]);
    assert_ne!(ready_standby(asked)["nodes"], standby["nodes"]);
}

#[test]
fn a_follower_gets_the_rows_of_a_webhook_and_then_its_port() {
    let machine = Machine::new(&[]);
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let definition = COPY.replace(
        "'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true'",
        &format!("'http', 'url' = 'http://{address}/numbers'"),
    ) + TOTAL;
    machine.submit("copy", &definition, &[]);
    let send = |n: u64| wait_for("acknowledgement", || post_number(address, n));
    send(0);
    let sent = machine.hand_over(&definition, &["--workers", "2"], 1, send);
    send(sent);
    machine.wait_for_copies(sent + 1);
}

/// None unless the webhook at `address` acknowledges `n`.
fn post_number(address: SocketAddr, n: u64) -> Option<()> {
    let body = json!({ "n": n }).to_string();
    let headers = format!("Host: {address}\r\nConnection: close\r\nContent-Type: application/json");
    let request = format!("POST /numbers HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut connection = TcpStream::connect(address).ok()?;
    connection.write_all(request.as_bytes()).ok()?;
    std::io::read_to_string(connection).ok()?.starts_with("HTTP/1.1 200").then_some(())
}

#[test]
#[cfg(feature = "postgres")]
#[ignore = "needs PostgreSQL"]
fn a_follower_gets_the_changes_of_a_database_and_then_its_slot() {
    let database = crate::support::postgres::Server::start();
    database.sql("CREATE TABLE numbers (n bigint PRIMARY KEY); CREATE TABLE sums (k bigint PRIMARY KEY, n bigint); INSERT INTO numbers VALUES (0)");
    let table = |name: &str| {
        format!(
            "CREATE TABLE {name} WITH ('connector' = 'postgres', 'url' = '{}', 'table-name' = '{name}');",
            database.url
        )
    };
    let query = "SELECT n % 3, sum(n) FROM numbers GROUP BY n % 3";
    let first = format!("SET 'checkpoint_interval' = '100 ms'; {} {TOTAL}", table("numbers"));
    let second = format!("{first} {} INSERT INTO sums {query};", table("sums"));
    let machine = Machine::new(&[]);
    machine.submit("copy", &first, &["--wait"]);
    wait_for("the end of the snapshot", || {
        machine.ask(&["submit", "copy.sql", "--workers", "2", "--dry-run"]).contains("would keep running").then_some(())
    });
    let send = |n: u64| drop(database.sql(&format!("INSERT INTO numbers VALUES ({n})")));
    let sent = machine.hand_over(&second, &[], 1, send);
    machine.hand_over(&second, &["--workers", "2"], sent, send);
    database.sql("DELETE FROM numbers WHERE n % 2 = 0");
    let expected = database.sql(&format!("{query} ORDER BY 1"));
    wait_for("sums", || (database.sql("TABLE sums ORDER BY 1") == expected).then_some(()));
}

#[test]
#[cfg(feature = "postgres")]
#[ignore = "needs PostgreSQL"]
fn a_follower_may_read_fewer_columns_of_a_database() {
    let database = crate::support::postgres::Server::start();
    // An update omits the long text, because it is stored out of line.
    database.sql(
        "CREATE TABLE numbers (note text, n bigint PRIMARY KEY, v bigint); ALTER TABLE numbers ALTER note SET STORAGE EXTERNAL;
         INSERT INTO numbers VALUES (repeat('x', 9000), 0, 0)",
    );
    let version = |value: &str| {
        format!(
            "SET 'checkpoint_interval' = '100 ms';
             CREATE TABLE numbers WITH ('connector' = 'postgres', 'url' = '{}', 'table-name' = 'numbers');
             {TOTAL} CREATE MATERIALIZED VIEW sums AS SELECT sum({value}) AS n FROM numbers;",
            database.url
        )
    };
    let machine = Machine::new(&[]);
    machine.submit("copy", &version("v + length(note)"), &["--wait"]);
    wait_for("the end of the snapshot", || {
        machine.ask(&["submit", "copy.sql", "--workers", "2", "--dry-run"]).contains("would keep running").then_some(())
    });
    let send = |n: u64| {
        database.sql(&format!("UPDATE numbers SET v = v + 1 WHERE n = 0; INSERT INTO numbers VALUES ('y', {n}, 2)"));
    };
    let sent = machine.hand_over(&version("v"), &[], 1, send);
    assert_eq!(machine.number_in("sums"), 3 * (sent - 1));
}
