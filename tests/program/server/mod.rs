//! `highwater server`: what is submitted to it runs until somebody stops it, whatever dies meanwhile.

mod accounts;
mod advice;
mod backlogs;
mod collisions;
mod commands;
mod container;
mod diff;
#[cfg(feature = "postgres")]
mod edits;
mod guards;
mod handovers;
mod insight;
mod json_output;
mod kills;
mod live;
#[cfg(feature = "postgres")]
mod mirrors;
#[cfg(feature = "postgres")]
mod mistakes;
mod older_nodes;
mod outages;
mod page;
#[cfg(feature = "postgres")]
mod postgres;
mod preview;
mod privacy;
#[cfg(feature = "postgres")]
mod probation;
mod refused_rows;
mod region;
mod released;
mod repairs;
mod repository;
mod resources;
mod retired_settings;
mod scaling;
mod security;
mod several;
mod shared_views;
mod soak;
mod stored_state;
mod telemetry;
mod upgrades;
mod versions;
mod walks;
mod why;

use crate::support::kafka;
use crate::support::waiting::back_off;
use highwater_broker::{Broker, Config};
use highwater_runtime::process::spawn::{descendants, start_ticks};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Timeout of everything that a test waits for.
const PATIENCE: Duration = Duration::from_secs(120);

/// Copies the numbers of a file that grows, each once.
const COPY: &str = "SET 'checkpoint_interval' = '100 ms';
    CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
    CREATE TABLE copies (n BIGINT) WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json',
      'sink.rolling.interval' = '100 ms');
    INSERT INTO copies SELECT n FROM numbers;";

/// A folder with definitions, and a server whose own folder is below it.
pub struct Machine {
    folder: Arc<TempDir>,
    /// Its name, if it is one of several servers that share a store.
    node: Option<&'static str>,
    server: Option<Child>,
    address: String,
    /// Further arguments of the server, and further variables of all commands.
    options: Vec<String>,
    environment: Vec<(&'static str, String)>,
}

impl Machine {
    pub fn new(files: &[(&str, &str)]) -> Machine {
        Machine::with(files, &[], &[])
    }

    fn with(files: &[(&str, &str)], options: &[&str], environment: &[(&'static str, &str)]) -> Machine {
        let mut machine = Machine::unstarted(folder_with(files), None);
        machine.options = options.iter().map(|option| (*option).to_owned()).collect();
        machine.environment = environment.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        machine.start();
        machine
    }

    fn unstarted(folder: Arc<TempDir>, node: Option<&'static str>) -> Machine {
        Machine { folder, node, server: None, address: String::new(), options: Vec::new(), environment: Vec::new() }
    }

    /// Submits `definition` under `name`.
    fn submit(&self, name: &str, definition: &str, options: &[&str]) {
        let file = format!("{name}.sql");
        fs::write(self.path(&file), definition).unwrap();
        self.ask(&[&["submit", &file], options].concat());
    }

    /// The name of the server's own folder.
    fn place(&self) -> &'static str {
        self.node.unwrap_or("state")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        // a long run may use a copy of the program, which no build replaces
        let mut command =
            Command::new(std::env::var("HIGHWATER_PROGRAM").as_deref().unwrap_or(env!("CARGO_BIN_EXE_highwater")));
        command.env("XDG_CONFIG_HOME", self.path("config")).envs(self.environment.clone());
        command.args(arguments).current_dir(self.folder.path()).env("HIGHWATER_SERVER", &self.address);
        command.env("RUST_BACKTRACE", "0").env("NO_COLOR", "1").stdin(Stdio::null());
        command
    }

    fn said(&self) -> String {
        fs::read_to_string(self.path(&format!("{}.err", self.place()))).unwrap_or_default()
    }

    fn start(&mut self) {
        let mut command = self.command(&["server", "--port", "0", "--dir", self.place()]);
        command.args(&self.options);
        if let Some(name) = self.node {
            command.args([
                "--name",
                name,
                "--store",
                "store",
                "--slots",
                "4",
                "--listen",
                &format!("{}1", own_network()),
            ]);
        }
        self.spawn(command);
    }

    /// Starts the server that `command` describes, and waits for its address.
    fn spawn(&mut self, mut command: Command) {
        let errors = File::create(self.path(&format!("{}.err", self.place()))).unwrap();
        self.server = Some(command.stderr(errors).stdout(Stdio::null()).process_group(0).spawn().unwrap());
        self.address = wait_for("address", || {
            let said = self.said();
            assert!(!said.contains("error:"), "{said}");
            Some(said.split_once("server at ")?.1.split_once(',')?.0.to_owned())
        });
    }

    /// Ends the server by `signal`, and waits until all of its processes have ended.
    fn end(&mut self, signal: Signal) {
        let Some(mut server) = self.server.take() else { return };
        let processes = descendants(server.id());
        kill(Pid::from_raw(server.id() as i32), signal).unwrap();
        server.wait().unwrap();
        wait_for("end", || processes.iter().all(|process| start_ticks(*process).is_none()).then_some(()));
    }

    /// Runs a command to its end: exit code, standard output and standard error.
    fn run(&self, arguments: &[&str]) -> (i32, String, String) {
        let output = self.command(arguments).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let (out, err) = (text(output.stdout), text(output.stderr));
        assert!(!err.contains("panicked"), "{err}");
        (output.status.code().unwrap_or(-1), out, err)
    }

    /// Runs a command that succeeds, and returns what it prints.
    fn ask(&self, arguments: &[&str]) -> String {
        let (code, out, err) = self.run(arguments);
        assert_eq!(code, 0, "{arguments:?}: {err}\n{}", self.said());
        out
    }

    fn describe(&self, name: &str) -> Value {
        serde_json::from_str(&self.ask(&["status", name, "--format", "json"])).unwrap()
    }

    fn wait_for_status(&self, name: &str, status: &str) -> Value {
        wait_for(status, || Some(self.describe(name)).filter(|found| found["status"] == status))
    }

    /// The process of the only pipeline that runs.
    fn process(&self) -> Pid {
        let server = self.server.as_ref().expect("the server runs").id();
        wait_for("process", || match descendants(server).as_slice() {
            [process] => Some(Pid::from_raw(*process as i32)),
            _ => None,
        })
    }

    fn append(&self, numbers: std::ops::Range<u64>) {
        self.append_text("in.jsonl", &numbers.map(|n| format!("{{\"n\":{n}}}\n")).collect::<String>());
    }

    fn append_text(&self, file: &str, text: &str) {
        let mut file = OpenOptions::new().create(true).append(true).open(self.path(file)).unwrap();
        file.write_all(text.as_bytes()).unwrap();
    }

    /// The numbers in the files of [`COPY`], in ascending order.
    fn copies(&self) -> Vec<u64> {
        let files = fs::read_dir(self.path("out")).into_iter().flatten().map(|entry| entry.unwrap().path());
        let parts = files.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("part-"));
        let text: String = parts.map(|path| fs::read_to_string(path).unwrap_or_default()).collect();
        let mut copies: Vec<u64> =
            text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["n"].as_u64().unwrap()).collect();
        copies.sort_unstable();
        copies
    }

    /// Waits until there are copies of the numbers up to `end`, each once.
    fn wait_for_copies(&self, end: u64) {
        wait_for("copies", || {
            let copies = self.copies();
            assert!(copies.windows(2).all(|two| two[0] < two[1]), "a number was written twice");
            (copies == (0..end).collect::<Vec<_>>()).then_some(())
        });
    }
}

/// The start of loopback addresses whose ports no other test uses.
fn own_network() -> String {
    static NEXT: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);
    format!("127.{}.{}.", 1 + std::process::id() % 250, NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed))
}

fn folder_with(files: &[(&str, &str)]) -> Arc<TempDir> {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    Arc::new(folder)
}

/// A development broker in this process, with topics of so many partitions.
fn broker_with(topics: &[(&str, i32)]) -> Broker {
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    topics.iter().for_each(|(name, partitions)| kafka::create_topic_named(&broker.address(), name, *partitions));
    broker
}

/// The options of a table that is a topic with JSON.
fn topic(bootstrap: &str, name: &str) -> String {
    format!(
        "'connector' = 'kafka', 'properties.bootstrap.servers' = '{bootstrap}', 'topic' = '{name}', 'format' = 'json'"
    )
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the server said:\n{}", self.said());
        }
        self.end(Signal::SIGKILL);
    }
}

/// An answer of the API.
pub struct Answer {
    pub status: u16,
    /// The headers, by their names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

impl Answer {
    fn kind(&self) -> &str {
        self.headers.get("content-type").map_or("", String::as_str)
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.body))
    }
}

impl Machine {
    /// Sends a request as it stands, with `headers` of its own.
    pub fn http(&self, line: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        let host = self.address.strip_prefix("http://").unwrap();
        let mut connection = TcpStream::connect(host).unwrap();
        connection.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut request = format!("{line} HTTP/1.1\r\nConnection: close\r\nContent-Length: {}\r\n", body.len());
        if !headers.iter().any(|(name, _)| *name == "Host") {
            request.push_str(&format!("Host: {host}\r\n"));
        }
        headers.iter().for_each(|(name, value)| request.push_str(&format!("{name}: {value}\r\n")));
        // a server that refuses a large body need not read it
        let _ = connection.write_all(format!("{request}\r\n{body}").as_bytes());
        let mut reader = BufReader::new(connection);
        let (mut status, mut headers) = (String::new(), BTreeMap::new());
        reader.read_line(&mut status).unwrap();
        loop {
            let mut header = String::new();
            reader.read_line(&mut header).unwrap();
            match header.trim().split_once(": ") {
                Some((name, value)) => headers.insert(name.to_lowercase(), value.to_owned()),
                None => break,
            };
        }
        let mut body = vec![0; headers.get("content-length").map_or(0, |length: &String| length.parse().unwrap())];
        reader.read_exact(&mut body).unwrap();
        Answer { status: status[9..12].parse().unwrap(), headers, body: String::from_utf8(body).unwrap() }
    }

    fn post(&self, path: &str, headers: &[(&str, &str)], body: &Value) -> Answer {
        let headers = [&[("Content-Type", "application/json")], headers].concat();
        self.http(&format!("POST /api/v1{path}"), &headers, &body.to_string())
    }
}

fn wait_for<T>(what: &str, look: impl Fn() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(start.elapsed() < PATIENCE, "no {what}");
        back_off(start);
    }
}

#[test]
fn a_pipeline_outlives_its_process_and_its_server() {
    let mut machine = Machine::new(&[("copy.sql", COPY)]);
    machine.append(0..10);
    assert!(machine.ask(&["status"]).starts_with("there are no pipelines"));
    assert_eq!(machine.ask(&["submit", "copy.sql"]), "copy: starting, version 1\n");
    machine.wait_for_copies(10);
    let listed = machine.ask(&["status"]);
    assert!(listed.contains("copy") && listed.contains("running"), "{listed}");

    let killed = machine.process();
    kill(killed, Signal::SIGKILL).unwrap();
    machine.append(10..20);
    machine.wait_for_copies(20);
    assert_ne!(machine.process(), killed);
    assert_eq!(machine.describe("copy")["attempt"], 2);

    machine.end(Signal::SIGKILL);
    machine.append(20..30);
    machine.start();
    machine.wait_for_copies(30);
    assert_eq!(machine.describe("copy")["attempts"][1]["how"], "died with its server");

    // stopping the server does not change the desired state
    machine.end(Signal::SIGTERM);
    machine.append(30..40);
    machine.start();
    machine.wait_for_copies(40);

    let stopped = machine.ask(&["stop", "copy"]);
    assert!(stopped.starts_with("copy has stopped with checkpoint "), "{stopped}");
    machine.end(Signal::SIGKILL);
    machine.append(40..50);
    machine.start();
    assert_eq!(machine.describe("copy")["status"], "stopped");
    machine.ask(&["start", "copy"]);
    machine.wait_for_copies(50);
}

/// The hole that numbers of attempts close: a process that was ordered, stood still, and begins when its successor already runs.
#[test]
fn an_attempt_that_starts_late_leaves_its_successor_alone() {
    let machine = Machine::new(&[("copy.sql", COPY)]);
    let run = |attempt: &str| {
        let mut command = machine.command(&["run", "copy.sql", "--no-restart", "--set", "checkpoint_store=own"]);
        command.env("HIGHWATER_ATTEMPT", attempt).stdout(Stdio::null()).stderr(Stdio::piped()).process_group(0);
        command.spawn().unwrap()
    };
    machine.append(0..10);
    let mut successor = run("00ff/2");
    machine.wait_for_copies(10);
    let late = run("00ff/1").wait_with_output().unwrap();
    let said = String::from_utf8(late.stderr).unwrap();
    assert_eq!(late.status.code(), Some(5), "{said}");
    assert!(said.contains("attempt 2 to run the pipeline has begun; this is attempt 1"), "{said}");
    machine.append(10..20);
    machine.wait_for_copies(20);
    assert!(successor.try_wait().unwrap().is_none(), "the successor goes on");
    kill(Pid::from_raw(successor.id() as i32), Signal::SIGTERM).unwrap();
    assert!(successor.wait().unwrap().success());
}

#[test]
fn a_pipeline_belongs_to_one_server_and_to_nobody_else() {
    let machine = Machine::new(&[("copy.sql", COPY)]);
    machine.append(0..10);
    machine.ask(&["submit", "copy.sql"]);
    machine.wait_for_copies(10);
    let by_hand = ["run", "copy.sql", "--set", "pipeline.name=copy", "--set", "checkpoint_store=state/store"];
    let (code, _, said) = machine.run(&by_hand);
    assert_eq!(code, 5, "{said}");
    assert!(said.contains("a server runs the pipeline") && said.contains("--take-over"), "{said}");
    let (code, _, said) = machine.run(&["server", "--port", "0", "--dir", "state"]);
    assert_eq!(code, 2, "{said}");
    assert!(said.contains(&format!("a server uses this store already: {}", machine.address)), "{said}");
    machine.append(10..20);
    machine.wait_for_copies(20);
    assert_eq!(machine.describe("copy")["attempt"], 1);
}

#[test]
fn a_wrong_definition_is_refused_with_the_words_of_check() {
    let wrong = "CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '1');
        CREATE TABLE out (n BIGINT) WITH ('connector' = 'print');
        INSERT INTO out SELECT m FROM t;\nINSERT INTO out SELECT n FROM u;";
    let machine = Machine::new(&[("wrong.sql", wrong)]);
    let (checked, submitted) = (machine.run(&["check", "wrong.sql"]), machine.run(&["submit", "wrong.sql"]));
    assert_eq!(checked.0, 2, "{}", checked.2);
    assert_eq!(checked, submitted);
    let answer = machine.post("/pipelines", &[], &json!({ "definition": wrong, "file": "wrong.sql" }));
    assert_eq!((answer.status, answer.kind()), (422, "application/problem+json"));
    assert_eq!(answer.json()["place"]["line"], 3, "{}", answer.body);
    assert_eq!(answer.json()["also"][0]["place"]["line"], 4, "{}", answer.body);
    let (code, _, said) = machine.run(&["submit", "wrong.sql", "--name", "a/b"]);
    assert!(code == 2 && said.contains("'a/b' is not a name for a pipeline"), "{said}");
    assert!(machine.ask(&["status"]).starts_with("there are no pipelines"));
}

#[test]
fn what_fails_waits_for_a_person_and_says_why() {
    let machine = Machine::new(&[("copy.sql", COPY), ("in.jsonl", "{\"n\": 0}\n{\"n\": \"x\"}\n")]);
    machine.ask(&["submit", "copy.sql"]);
    let failed = machine.wait_for_status("copy", "failed");
    assert_eq!(failed["error"]["title"], "data", "{failed}");
    for command in [&["status"][..], &["status", "copy"]] {
        let shown = machine.ask(command);
        assert!(shown.contains("failed") && shown.contains("in.jsonl") && shown.contains("line 2"), "{shown}");
    }
    let (code, _, said) = machine.run(&["stop", "copy"]);
    assert!(code == 2 && said.contains("the pipeline does not run: it has failed"), "{said}");
    fs::write(machine.path("in.jsonl"), "{\"n\": 0}\n{\"n\": 1}\n").unwrap();
    machine.ask(&["start", "copy"]);
    machine.wait_for_copies(2);
}

#[test]
fn a_definition_has_versions_and_a_pipeline_a_life_after_its_removal() {
    let machine = Machine::new(&[("copy.sql", COPY)]);
    machine.append(0..10);
    machine.ask(&["submit", "copy.sql"]);
    machine.wait_for_copies(10);
    // the same again changes nothing
    assert!(machine.ask(&["submit", "copy.sql"]).starts_with("copy: running"));
    assert_eq!(machine.describe("copy")["attempt"], 1);
    let first = machine.process();

    machine.ask(&["start", "copy", "--restart"]);
    wait_for("restart", || (machine.describe("copy")["attempt"] == 2).then_some(()));
    assert_ne!(machine.process(), first);

    fs::write(machine.path("copy.sql"), format!("-- a second version\n{COPY}")).unwrap();
    machine.ask(&["submit", "copy.sql", "--workers", "2"]);
    machine.append(10..20);
    machine.wait_for_copies(20);
    let described = wait_for("version 2", || Some(machine.describe("copy")).filter(|found| found["attempt"] == 3));
    assert_eq!((&described["version"], &described["workers"]), (&json!(2), &json!(2)));
    assert_eq!(described["versions"].as_array().unwrap().len(), 2);
    let get = |path: &str| machine.http(&format!("GET /api/v1/pipelines/copy/{path}"), &[], "");
    assert_eq!(get("definition?version=1").body, COPY);
    assert!(get("definition").body.starts_with("-- a second version") && get("plan").body.contains("sink copies"));
    let unknown = get("definition?version=3");
    assert_eq!((unknown.status, &unknown.json()["title"]), (404, &json!("not_found")));

    let removed = machine.ask(&["rm", "copy"]);
    assert!(removed.contains("its checkpoints stay in"), "{removed}");
    let (code, _, said) = machine.run(&["status", "copy"]);
    assert!(code == 2 && said.contains("there is no pipeline 'copy'"), "{said}");
    machine.append(20..30);
    machine.ask(&["submit", "copy.sql"]);
    machine.wait_for_copies(30);
}

#[test]
fn a_pipeline_is_drained_saved_and_begun_at_its_savepoint() {
    let windows = "SET 'checkpoint_interval' = '100 ms';
        CREATE TABLE numbers (n BIGINT, ts AS to_timestamp_millis(n), WATERMARK FOR ts AS ts)
          WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
        CREATE TABLE copies (n BIGINT) WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json',
      'sink.rolling.interval' = '100 ms');
        INSERT INTO copies SELECT count(*) FROM tumble(numbers, ts, INTERVAL '1' HOUR) GROUP BY window_start;";
    let machine = Machine::new(&[("windows.sql", windows), ("copy.sql", COPY)]);
    machine.append(0..100);
    machine.ask(&["submit", "windows.sql"]);
    wait_for("checkpoint", || machine.describe("windows")["checkpoint"].as_u64());
    let drained = machine.ask(&["stop", "windows", "--drain"]);
    assert!(drained.starts_with("windows has finished with checkpoint "), "{drained}");
    let files = fs::read_dir(machine.path("out")).unwrap().map(|entry| entry.unwrap().path());
    let text: String = files.filter(|path| path.is_file()).map(|path| fs::read_to_string(path).unwrap()).collect();
    assert!(text.contains("{\"n\":100}"), "the window was closed early: {text}");

    machine.ask(&["rm", "windows"]);
    fs::remove_dir_all(machine.path("out")).unwrap();
    machine.ask(&["submit", "copy.sql"]);
    machine.wait_for_copies(100);
    machine.ask(&["stop", "copy", "--savepoint", "hundred"]);
    assert_eq!(machine.describe("copy")["savepoints"], json!(["hundred"]));
    machine.append(100..110);
    machine.ask(&["start", "copy"]);
    machine.wait_for_copies(110);
    machine.ask(&["stop", "copy"]);
    // what came after the savepoint is published again, once, whatever dies afterwards
    fs::rename(machine.path("out"), machine.path("before")).unwrap();
    let (code, _, said) = machine.run(&["start", "copy", "--from-savepoint", "hundert"]);
    assert!(code == 2 && said.contains("there is no savepoint 'hundert'") && said.contains("'hundred'?"), "{said}");
    machine.ask(&["start", "copy", "--from-savepoint", "hundred"]);
    let again = || {
        let files = fs::read_dir(machine.path("out")).into_iter().flatten().map(|entry| entry.unwrap().path());
        let parts = files.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("part-"));
        parts
            .map(|path| fs::read_to_string(path).unwrap())
            .flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>())
            .count()
    };
    wait_for("rows after the savepoint", || (again() == 10).then_some(()));
    wait_for("checkpoint", || machine.describe("copy")["checkpoint"].as_u64());
    kill(machine.process(), Signal::SIGKILL).unwrap();
    machine.append(110..111);
    wait_for("the next row", || (again() > 10).then_some(()));
    assert_eq!(again(), 11);
}

#[test]
fn what_a_pipeline_prints_can_be_read_and_followed() {
    let print = COPY.split_once("CREATE TABLE copies").unwrap().0.to_owned()
        + "CREATE TABLE copies (n BIGINT) WITH ('connector' = 'print', 'print.format' = 'json');
            INSERT INTO copies SELECT n FROM numbers;";
    let mut machine = Machine::new(&[("print.sql", &print)]);
    machine.append(0..3);
    machine.ask(&["submit", "print.sql"]);
    let mut follow = Guarded(machine.command(&["logs", "-f", "print"]).stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(follow.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line == "{\"n\":2}"));
    kill(machine.process(), Signal::SIGKILL).unwrap();
    machine.append(3..5);
    assert!(lines.any(|line| line == "{\"n\":4}"), "it goes on with the next attempt");
    assert!(machine.ask(&["logs", "print"]).contains("{\"n\":4}"));
    assert!(machine.ask(&["logs", "print", "--attempt", "1"]).contains("{\"n\":0}"));
    machine.end(Signal::SIGTERM);
}

/// A process that ends with the test.
struct Guarded(Child);

impl Drop for Guarded {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_api_keeps_out_what_is_not_meant_for_it() {
    let machine = Machine::new(&[]);
    let list = "GET /api/v1/pipelines";
    assert_eq!(machine.http(list, &[], "").status, 200);
    assert_eq!(machine.http(list, &[("Host", "localhost")], "").status, 200);
    let json = ("Content-Type", "application/json");
    let submit = "POST /api/v1/pipelines";
    let refused = [
        (machine.http(list, &[("Host", "example.com")], ""), 421, "not a name of this server"),
        (machine.http(submit, &[("Content-Type", "text/plain")], "{}"), 415, "Content-Type: application/json"),
        (machine.http(submit, &[], "{}"), 415, "Content-Type: application/json"),
        (machine.http(submit, &[json], "{}"), 422, "missing field `definition`"),
        (machine.http(submit, &[json], "{\"definition\": \"\", \"colour\": 1}"), 422, "colour"),
        (machine.http("POST /api/v1/check", &[json], &"x".repeat(5 << 20)), 413, "4 MiB"),
        (machine.http(submit, &[json], &"x".repeat((64 << 20) + 1)), 413, "64 MiB"),
        (machine.http(submit, &[json, ("Idempotency-Key", "")], "{}"), 422, "Idempotency-Key"),
        (machine.http("POST /api/v1/pipelines/none/stop", &[json], ""), 404, "there is no pipeline 'none'"),
        (machine.http("GET /api/v1/pipelines/_cluster", &[], ""), 422, "not a name for a pipeline"),
        (machine.http("GET /api/v1/pipelines/a%2Fb/logs", &[], ""), 422, "not a name for a pipeline"),
        (machine.http("GET /api/v1/pipelines/none/logs?attempt=x", &[], ""), 422, "attempt"),
        (machine.http("GET /api/v1/pipelines/%ff", &[], ""), 422, "UTF-8"),
        (machine.http(submit, &[json], "{\"definition\": \"\", \"file\": \"a\\u0000\"}"), 422, "NUL"),
        (machine.http("GET /api/v2", &[], ""), 404, "there is nothing at /api/v2"),
        (machine.http("PATCH /api/v1/pipelines", &[json], ""), 405, "PATCH"),
    ];
    for (answer, status, said) in refused {
        assert_eq!(answer.status, status, "{}", answer.body);
        assert_eq!(answer.kind(), "application/problem+json", "{}", answer.body);
        assert!(answer.body.contains(said), "{}", answer.body);
    }
    let description = machine.http("GET /api/v1/openapi.json", &[], "").json();
    assert!(description["openapi"].as_str().unwrap().starts_with("3.1"));
    let paths: Vec<&String> = description["paths"].as_object().unwrap().keys().collect();
    assert!(paths.iter().any(|path| *path == "/api/v1/pipelines/{name}/stop"), "{paths:?}");
    assert!(description["components"]["schemas"]["Submission"]["properties"]["definition"].is_object());
    assert_eq!(machine.http("GET /livez", &[], "").body, "alive\n");
}

#[test]
fn a_repeated_request_is_granted_once() {
    let machine = Machine::new(&[]);
    fs::write(machine.path("in.jsonl"), "").unwrap();
    let submission = json!({ "definition": COPY, "directory": machine.folder.path() });
    assert_eq!(machine.post("/pipelines", &[], &submission).json()["name"], "pipeline");
    machine.wait_for_status("pipeline", "running");
    let key = [("Idempotency-Key", "one")];
    for _ in 0..3 {
        assert_eq!(machine.post("/pipelines/pipeline/restart", &key, &json!({})).status, 202);
    }
    wait_for("restart", || (machine.describe("pipeline")["attempt"] == 2).then_some(()));
    machine.wait_for_status("pipeline", "running");
    assert_eq!(machine.post("/pipelines/pipeline/restart", &key, &json!({})).status, 202);
    let other = machine.post("/pipelines/pipeline/stop", &key, &json!({}));
    assert!(other.status == 422 && other.body.contains("was already used for a different request"), "{}", other.body);
    assert_eq!(machine.describe("pipeline")["attempt"], 2);
    assert_eq!(machine.describe("pipeline")["status"], "running");
}

#[test]
fn a_command_without_a_server_says_how_to_have_one() {
    let mut machine = Machine::new(&[]);
    machine.end(Signal::SIGTERM);
    let (code, _, said) = machine.run(&["status"]);
    assert!(code == 4 && said.contains("no server answers") && said.contains("`highwater server`"), "{said}");
    let (code, _, said) = machine.run(&["status", "--server", "nonsense"]);
    assert!(code == 2 && said.contains("'nonsense' is not the address of a server"), "{said}");
}

#[test]
fn the_servers_store_is_enough_to_write_exactly_once() {
    let machine = Machine::new(&[]);
    machine.append(0..3);
    machine.submit("copy", &COPY.replace("'out/',", "'out/', 'delivery' = 'exactly-once',"), &[]);
    machine.wait_for_copies(3);
}
