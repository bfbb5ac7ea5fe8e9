//! The shell as it is used: statements from a pipe, from `-c`, and typed at a terminal.

use crate::cli::arguments::Broker;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

/// Numbers from 1 to 8, in one split, and a table to write to.
const TABLES: &str = "
CREATE TABLE numbers (n BIGINT, ms AS n * 1000) WITH (
  'connector' = 'datagen', 'splits' = '1',
  'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '8'
);
CREATE VIEW even AS SELECT n FROM numbers WHERE n % 2 = 0;
CREATE TABLE copy (n BIGINT) WITH ('connector' = 'file', 'path' = 'copy.csv', 'format' = 'csv');
";

fn command(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
    command.arg("sql").args(arguments).current_dir(folder).env("HIGHWATER_LOG", "error");
    command
}

/// Gives `typed` to the shell's standard input: its exit code and both outputs.
fn pipe(folder: &Path, arguments: &[&str], typed: &str) -> (i32, String, String) {
    let mut command = command(folder, arguments);
    let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    shell.stdin.take().unwrap().write_all(typed.as_bytes()).unwrap();
    let output = shell.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

#[test]
fn create_table_as_writes_its_table_once() {
    let folder = tempfile::tempdir().unwrap();
    let filled = |name: &str| format!("CREATE TABLE {name} WITH ('connector' = 'print') AS SELECT '{name}' AS name;");
    fs::write(folder.path().join("pipeline.sql"), format!("{TABLES}{}", filled("loaded"))).unwrap();
    let typed = format!("{} INSERT INTO copy SELECT n FROM even;", filled("typed"));
    let (code, out, err) = pipe(folder.path(), &["pipeline.sql"], &typed);
    assert_eq!((code, out.matches("typed").count(), out.matches("loaded").count()), (0, 1, 0), "{out}{err}");

    let stored = "CREATE TABLE t WITH ('connector' = 'file', 'path' = 't.csv', 'format' = 'csv') AS SELECT 7 AS n;";
    let (_, out, err) = pipe(folder.path(), &["--format", "json"], &format!("{stored} SELECT n FROM t;"));
    assert_eq!(out, "{\"n\":7}\n", "{err}");
}

#[test]
fn statements_of_a_pipe_are_done_one_after_the_other() {
    let folder = tempfile::tempdir().unwrap();
    let typed = format!(
        "{TABLES}
SHOW TABLES;
DESCRIBE numbers;
SELECT n FROM even; SELECT n, ms FROM numbers WHERE n < 3;
\\format json
SELECT n FROM numbers WHERE n > 7;
INSERT INTO copy SELECT n FROM even;
\\format changelog
SELECT max(n) AS m FROM numbers EMIT FINAL"
    );
    let (code, out, err) = pipe(folder.path(), &[], &typed);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    let expected = " name     kind   connector  columns
 numbers  table  datagen    n, ms
 even     view              n
 copy     table  file       n
numbers · table, datagen · read · stdin:2:1
 column  type
 n       BIGINT
 ms      BIGINT  AS n * 1000
n
-
2
4
6
8
n |   ms
--+-----
1 | 1000
2 | 2000
{\"n\":8}
+I[8]
";
    assert_eq!(out, expected);
    assert_eq!(fs::read_to_string(folder.path().join("copy.csv")).unwrap(), "2\n4\n6\n8\n");
}

#[test]
fn a_materialized_view_is_a_view_here_and_what_serves_it_is_said() {
    let folder = tempfile::tempdir().unwrap();
    let typed = "CREATE MATERIALIZED VIEW v AS SELECT 1 AS a;\nSELECT a FROM v; SHOW VIEWS;";
    let (code, out, err) = pipe(folder.path(), &[], typed);
    assert_eq!(
        (code, out.as_str()),
        (0, "a\n-\n1\n name  kind  connector  columns\n v     view             a\n"),
        "{err}"
    );
    assert!(err.contains("`highwater run FILE --ask` serves it"), "{err}");
    fs::write(folder.path().join("p.sql"), "CREATE MATERIALIZED VIEW v AS SELECT 2 AS a;").unwrap();
    let (code, out, err) = pipe(folder.path(), &["p.sql"], "SELECT a FROM v; SUBSCRIBE v;");
    assert_eq!((code, out.as_str()), (2, "a\n-\n2\n"));
    assert!(err.contains("SUBSCRIBE is for the views of a pipeline that runs"), "{err}");
}

#[test]
fn a_limit_stops_a_query_that_would_go_on_for_ever() {
    let folder = tempfile::tempdir().unwrap();
    let endless = "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'splits' = '1',
        'rows-per-second' = '1000', 'fields.n.kind' = 'sequence');";
    let check = |query: &str, expected: &str| {
        let (code, out, err) = pipe(folder.path(), &["--format", "json"], &format!("{endless} {query};"));
        assert_eq!((code, out.as_str(), err.as_str()), (0, expected, ""), "{query}");
    };
    check("SELECT n FROM numbers LIMIT 3", "{\"n\":0}\n{\"n\":1}\n{\"n\":2}\n");
    check("SELECT n FROM numbers LIMIT 0", "");
    // of a query that updates, each change is a row
    let (code, out, err) = pipe(
        folder.path(),
        &["--format", "json", "--workers", "2"],
        &format!("{endless} SELECT count(*) AS c FROM numbers LIMIT 4;"),
    );
    assert_eq!((code, out.lines().count(), err.as_str()), (0, 4, ""), "{out}");
}

#[test]
fn a_mistake_is_shown_with_its_line_and_the_shell_goes_on() {
    let folder = tempfile::tempdir().unwrap();
    let typed = format!(
        "{TABLES}SELECT m
  FROM numbers;
SELECT n FROM nmbers;
SHOW TABELS;
DESCRIBE evn;
\\formt
CREATE TABLE numbers (n INT) WITH ('connector' = 'print');
DROP TABLE numbers;
DROP VIEW even;
DROP TABLE numbers;
CREATE TABLE numbers (n INT) WITH ('connector' = 'print');
DESCRIBE numbers;
SELECT 1 +;
"
    );
    let (code, out, err) = pipe(folder.path(), &[], &typed);
    assert_eq!(code, 2);
    for part in [
        "unknown column 'm'\n --> stdin:8:8\n  |\n8 | SELECT m\n  |        ^\n",
        "unknown table 'nmbers'\n  --> stdin:10:15\n",
        "did you mean 'numbers'?",
        "SHOW TABELS is not known",
        "did you mean SHOW TABLES?",
        "unknown table 'evn'",
        "there is no command \\formt",
        "'numbers' is declared twice\n  --> stdin:14:14\n",
        "'numbers' cannot be dropped: ",
        "stdin:20:",
    ] {
        assert!(err.contains(part), "{part:?} is missing in\n{err}");
    }
    assert_eq!(err.matches("error: ").count(), 8, "{err}");
    assert!(!err.contains('\x1b'), "colours are for terminals");
    assert_eq!(out, "numbers · table, print · stdin:18:1\n column  type\n n       INT\n");
}

#[test]
fn commands_say_what_they_take_and_nothing_runs_after_the_last() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("open.sql"), "CREATE VIEW v AS SELECT 1 AS a -- without a semicolon").unwrap();
    let typed = "\\wait\n\\format jsn\n\\format json now\n\\format json\nSELECT a FROM v;\n\\?\n\\q\nSELECT never;";
    let (code, out, err) = pipe(folder.path(), &["open.sql"], typed);
    for part in ["\\wait is for a pipeline that runs", "did you mean 'json'?", "\\format has too many arguments"] {
        assert!(err.contains(part), "{part:?} is missing in\n{err}");
    }
    assert_eq!((code, err.matches("error: ").count()), (2, 3), "{err}");
    assert!(out.starts_with("{\"a\":1}\n") && out.lines().all(|line| line.chars().count() < 80), "{out}");
    assert_eq!(pipe(folder.path(), &["-c", "\\q", "-c", "\\format"], ""), (0, String::new(), String::new()));
}

#[test]
fn a_file_gives_its_tables_and_a_command_its_exit_code() {
    let folder = tempfile::tempdir().unwrap();
    let definition = format!("{TABLES}INSERT INTO copy SELECT n FROM even;\nSELECT n FROM even;\n");
    fs::write(folder.path().join("p.sql"), definition).unwrap();
    let run = |arguments: &[&str]| pipe(folder.path(), arguments, "");
    let (code, out, err) = run(&["p.sql", "-c", "SELECT n FROM even WHERE n > 6", "-c", "SELECT n FROM even LIMIT 1"]);
    assert_eq!((code, out.as_str(), err.as_str()), (0, "n\n-\n8\nn\n-\n2\n", ""));
    assert!(!folder.path().join("copy.csv").exists(), "what the file writes is not run");
    let (code, out, err) = run(&["-c", "SELECT x FROM y", "-c", "SHOW TABLES"]);
    assert_eq!((code, out.as_str()), (2, ""));
    assert!(err.contains("unknown table 'y'\n --> command:1:15\n"), "{err}");
    assert_eq!(run(&["missing.sql"]).0, 2);
    let (_, out, _) = run(&["p.sql", "-c", "EXPLAIN SELECT n FROM even"]);
    assert!(out.contains("source numbers"), "{out}");
}

/// All files below `folder`, with their bytes and when they were written.
fn files(folder: &Path, found: &mut BTreeMap<PathBuf, (Vec<u8>, SystemTime)>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => {
                found.insert(path.clone(), (Vec::new(), SystemTime::UNIX_EPOCH));
                files(&path, found);
            }
            false => {
                let written = path.metadata().unwrap().modified().unwrap();
                found.insert(path.clone(), (fs::read(&path).unwrap(), written));
            }
        }
    }
}

/// Runs `p.sql`, which prints lines, until there are as many as in `expected`, and stops it.
fn run_until(folder: &Path, expected: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
    command.args(["run", "p.sql", "--log", "error"]).current_dir(folder).stdout(Stdio::piped());
    let mut run = command.spawn().unwrap();
    let mut out = BufReader::new(run.stdout.take().unwrap());
    for line in expected {
        let mut found = String::new();
        out.read_line(&mut found).unwrap();
        assert_eq!(found.trim(), format!("{{\"line\":\"{line}\"}}"));
    }
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(run.id() as i32), nix::sys::signal::Signal::SIGINT).unwrap();
    let mut rest = String::new();
    out.read_to_string(&mut rest).unwrap();
    assert_eq!((rest.as_str(), run.wait().unwrap().code()), ("", Some(0)));
}

#[test]
fn whoever_looks_at_a_pipeline_changes_nothing_of_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let definition = "
SET 'pipeline.name' = 'copy';
SET 'checkpoint_store' = 'store';
CREATE TABLE lines (line STRING) WITH ('connector' = 'file', 'path' = 'in.txt', 'format' = 'raw', 'scan.follow' = 'true');
CREATE TABLE shown (line STRING) WITH ('connector' = 'print', 'print.format' = 'json');
CREATE TABLE kept (line STRING) WITH ('connector' = 'file', 'path' = 'kept/', 'format' = 'raw', 'delivery' = 'exactly-once');
INSERT INTO shown SELECT line FROM lines;
INSERT INTO kept SELECT line FROM lines;";
    fs::write(path("p.sql"), definition).unwrap();
    fs::write(
        path("test.sql"),
        "USE PIPELINE 'p.sql';\nINSERT INTO lines VALUES ('a');\nASSERT TABLE shown IS VALUES ('a');",
    )
    .unwrap();
    fs::write(path("in.txt"), "one\ntwo\n").unwrap();
    run_until(folder.path(), &["one", "two"]);
    fs::write(path("in.txt"), "one\ntwo\nthree\nfour\n").unwrap();
    let all = || {
        let mut found = BTreeMap::new();
        files(folder.path(), &mut found);
        found
    };
    let before = all();
    let looks: [(i32, &[&str]); 15] = [
        (
            0,
            &[
                "sql",
                "p.sql",
                "-c",
                "SELECT line FROM lines LIMIT 2",
                "-c",
                "SHOW TABLES",
                "-c",
                "EXPLAIN SELECT line FROM lines",
            ],
        ),
        (0, &["sql", "p.sql", "-c", "INSERT INTO shown VALUES ('typed')"]),
        (0, &["sql", "p.sql", "-c", "SET 'pipeline.name' = 'copy'", "-c", "SELECT line FROM lines LIMIT 3"]),
        (0, &["show", "plan", "p.sql"]),
        (0, &["check", "p.sql"]),
        (0, &["show", "tables", "p.sql"]),
        (0, &["show", "functions", "p.sql"]),
        (0, &["test", "test.sql"]),
        (0, &["state", "replay", "p.sql"]),
        (0, &["state", "ls", "p.sql"]),
        (0, &["state", "ls", "store"]),
        (0, &["state", "show", "p.sql"]),
        (2, &["dev", "verify", "p.sql"]),
        (2, &["stop", "p.sql"]),
        (2, &["init", "p.sql"]),
    ];
    for (expected, arguments) in looks {
        let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
        let output = command.args(arguments).current_dir(folder.path()).env("HIGHWATER_LOG", "error").output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(expected), "{arguments:?}: {said}");
        let after = all();
        let changed = after.iter().filter(|(path, file)| before.get(*path) != Some(file)).map(|(path, _)| path);
        let gone = before.keys().filter(|path| !after.contains_key(*path));
        let changed: Vec<&PathBuf> = changed.chain(gone).collect();
        assert!(changed.is_empty(), "{arguments:?} changes {changed:?}");
    }
    // nobody has taken its place: what came meanwhile is still to be written
    run_until(folder.path(), &["three", "four"]);
}

#[test]
fn a_table_that_insists_on_exactly_once_has_what_is_typed() {
    let folder = tempfile::tempdir().unwrap();
    let tables = "SET 'checkpoint_store' = 'store';
        CREATE TABLE kept (line STRING) WITH ('connector' = 'file', 'path' = 'kept/', 'format' = 'raw', 'delivery' = 'exactly-once');";
    let (code, _, err) = pipe(folder.path(), &[], &format!("{tables} INSERT INTO kept VALUES ('typed');"));
    assert_eq!((code, err.as_str()), (0, ""));
    let kept = fs::read_dir(folder.path().join("kept")).unwrap().map(|entry| entry.unwrap().path());
    let texts: Vec<String> = kept.filter(|path| path.is_file()).map(|path| fs::read_to_string(path).unwrap()).collect();
    assert_eq!(texts, ["typed\n"]);
    assert!(!folder.path().join("store").exists(), "a shell keeps no checkpoints");
}

#[test]
fn a_consumer_group_says_how_far_the_pipeline_is_not_the_shell() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start();
    let typed = format!(
        "CREATE TABLE lines (line STRING) WITH ('connector' = 'kafka', 'topic' = 'lines', 'topic.create' = 'true',
           'topic.partitions' = '1', 'properties.bootstrap.servers' = '{}', 'properties.group.id' = 'copy', 'format' = 'raw',
           'scan.bounded.mode' = 'latest-offset');
         CREATE TABLE kept (line STRING) WITH ('connector' = 'file', 'path' = 'kept/', 'format' = 'raw', 'delivery' = 'exactly-once');
         INSERT INTO lines VALUES ('one'), ('two');
         INSERT INTO kept SELECT line FROM lines;
         SELECT line FROM lines;",
        broker.address
    );
    let (code, out, err) = pipe(folder.path(), &["--format", "json"], &typed);
    assert_eq!((code, out.lines().count(), err.as_str()), (0, 2, ""), "{out}");
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &broker.address).set("group.id", "copy");
    let group: BaseConsumer = config.create().unwrap();
    let mut asked = TopicPartitionList::new();
    asked.add_partition("lines", 0);
    let found = group.committed_offsets(asked, Duration::from_secs(30)).unwrap();
    assert_eq!(found.elements()[0].offset(), Offset::Invalid);
}

#[test]
fn the_first_rows_come_in_their_order() {
    let folder = tempfile::tempdir().unwrap();
    let numbers =
        "CREATE TABLE numbers (n BIGINT, word AS 'w' || CAST(n * 7 % 10 AS STRING)) WITH ('connector' = 'datagen',
        'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '999');";
    for workers in ["1", "3"] {
        let check = |query: &str, expected: &str| {
            let arguments = ["--format", "json", "--workers", workers];
            let (code, out, err) = pipe(folder.path(), &arguments, &format!("{numbers}\n{query};"));
            let values: Vec<&str> = out.lines().map(|line| line.split([':', '}']).nth(1).unwrap()).collect();
            assert_eq!(
                (code, values.join(" ").as_str(), err.as_str()),
                (0, expected, ""),
                "{query} on {workers} workers"
            );
        };
        check("SELECT n FROM numbers ORDER BY n DESC LIMIT 5 EMIT FINAL", "999 998 997 996 995");
        check("SELECT n FROM numbers ORDER BY word, n DESC LIMIT 4 OFFSET 1 EMIT FINAL", "980 970 960 950");
        check("SELECT n FROM numbers WHERE n < 4 ORDER BY -n LIMIT 9 EMIT FINAL", "3 2 1 0");
        check("SELECT count(*) AS c FROM numbers GROUP BY n % 3 ORDER BY c, n % 3 LIMIT 9 EMIT FINAL", "333 333 334");
    }
}

#[test]
fn bad_records_that_are_left_out_are_told_and_not_written() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("n.json"), "{\"n\": 1}\n{\"n\": \n{\"n\": 3}\nno\n").unwrap();
    let letters = "CREATE TABLE bad (reason STRING) WITH ('connector' = 'file', 'path' = 'bad/', 'format' = 'json');";
    for on_error in ["skip", "dead_letter(bad)"] {
        let table = format!(
            "CREATE TABLE t (n BIGINT) WITH ('connector' = 'file', 'path' = 'n.json', 'format' = 'json', 'on_error' = '{on_error}');"
        );
        let typed = format!("{letters} {table} SELECT n FROM t;");
        let (code, out, err) = pipe(folder.path(), &["--format", "json"], &typed);
        let expected = (0, "{\"n\":1}\n{\"n\":3}\n", "2 bad records left out\n");
        assert_eq!((code, out.as_str(), err.as_str()), expected, "{on_error}");
        assert!(!folder.path().join("bad").exists(), "a look adds no dead letters");
    }
}

#[test]
fn statements_come_in_whatever_a_shell_writes() {
    let folder = tempfile::tempdir().unwrap();
    let typed = "SELECT 'ä' AS a;\r\n\\format json\r\nSELECT 'b' AS b";
    let wide = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    for bytes in [typed.as_bytes().to_vec(), format!("\u{feff}{typed}").into_bytes(), wide(&format!("\u{feff}{typed}"))]
    {
        let mut command = command(folder.path(), &[]);
        let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        shell.stdin.take().unwrap().write_all(&bytes).unwrap();
        let output = shell.wait_with_output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        assert_eq!((text(output.stdout).as_str(), text(output.stderr).as_str()), ("a\n-\nä\n{\"b\":\"b\"}\n", ""));
    }

    for (bytes, expected) in
        [(&b"-- one\rSELECT 1;\r"[..], "LF or CRLF"), (b"\nSELECT '\xe4';", "input: line 2 is not")]
    {
        let mut command = command(folder.path(), &[]);
        let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        shell.stdin.take().unwrap().write_all(bytes).unwrap();
        let output = shell.wait_with_output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && said.contains(expected), "{said}");
    }
}

/// A shell at a terminal of its own.
struct Terminal {
    shell: Child,
    keys: fs::File,
    seen: Arc<Mutex<String>>,
}

impl Terminal {
    fn new(folder: &Path, arguments: &[&str]) -> Terminal {
        let size = nix::pty::Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };
        let pty = nix::pty::openpty(&size, None).unwrap();
        let end = |fd: &OwnedFd| Stdio::from(fd.try_clone().unwrap());
        let mut command = command(folder, arguments);
        command.env("TERM", "xterm").env("XDG_STATE_HOME", folder.join("state")).env("NO_COLOR", "1");
        // `setsid -c` makes the terminal the one that Ctrl-C comes from
        let mut leader = Command::new("setsid");
        leader.args(["-c", "-w"]).arg(command.get_program()).args(command.get_args()).current_dir(folder);
        leader.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let shell = leader.stdin(end(&pty.slave)).stdout(end(&pty.slave)).stderr(end(&pty.slave)).spawn().unwrap();
        let seen = Arc::new(Mutex::new(String::new()));
        let mut screen = fs::File::from(pty.master.try_clone().unwrap());
        let text = Arc::clone(&seen);
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            // the terminal's end is an error
            while let Ok(count @ 1..) = screen.read(&mut bytes) {
                text.lock().unwrap().push_str(&String::from_utf8_lossy(&bytes[..count]));
            }
        });
        Terminal { shell, keys: fs::File::from(pty.master), seen }
    }

    fn type_keys(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits until `text` is on the screen, after what was waited for before.
    fn see(&mut self, text: &str) {
        let start = Instant::now();
        loop {
            let mut seen = self.seen.lock().unwrap();
            if let Some(at) = seen.find(text) {
                seen.drain(..at + text.len());
                return;
            }
            assert!(start.elapsed() < Duration::from_secs(40), "{text:?} does not come:\n{seen}");
            drop(seen);
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}

#[test]
fn at_a_terminal_it_edits_completes_remembers_and_is_interrupted() {
    let folder = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::new(folder.path(), &[]);
    terminal.see("highwater> ");
    terminal.type_keys(
        "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100',\r\
         'fields.n.kind' = 'sequence', 'splits' = '1');\r",
    );
    terminal.see("highwater> ");
    // Tab completes the table's name
    terminal.type_keys("DESCRIBE numb\t;\r");
    terminal.see("numbers · table, datagen");
    terminal.see("highwater> ");
    terminal.type_keys("SELECT n FROM numbers LIMIT 2;\r");
    terminal.see("2 rows in");
    terminal.see("highwater> ");
    // a query without an end ends with Ctrl-C, the shell does not
    terminal.type_keys("SELECT n FROM numbers;\r");
    terminal.see("Ctrl-C stops it");
    terminal.see("\r\n20");
    terminal.type_keys("\x03");
    terminal.see("rows in");
    terminal.see("highwater> ");
    terminal.type_keys("SET 'pipeline.name' = 'my_password';\r");
    terminal.see("highwater> ");
    terminal.type_keys("\\q\r");
    let start = Instant::now();
    while terminal.shell.try_wait().unwrap().is_none() {
        assert!(start.elapsed() < Duration::from_secs(20), "it does not leave: {}", terminal.seen.lock().unwrap());
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(terminal.shell.wait().unwrap().code(), Some(0));
    let history = fs::read_to_string(folder.path().join("state/highwater/sql_history")).unwrap();
    assert!(history.contains("SELECT n FROM numbers LIMIT 2;"), "{history}");
    assert!(!history.contains("password"), "a secret is kept: {history}");
}

#[test]
fn a_terminal_gets_the_header_of_a_changelog_and_errors_that_wrap_between_words() {
    let folder = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::new(folder.path(), &[]);
    terminal.see("highwater> ");
    terminal.type_keys("SELECT k, count(*) AS rowCount FROM (VALUES ('a')) AS t (k) GROUP BY k;\r");
    terminal.see("  [k, rowCount]\r\n+I[a, 1]");
    terminal.see("highwater> ");
    terminal.type_keys("SELECT geo_distance(1, 2, 3, 4);\r");
    terminal.see("gives kilometres,\r\n    and CREATE FUNCTION");
}

#[test]
fn a_terminal_gets_wide_rows_as_records_and_lines_of_the_statement() {
    let folder = tempfile::tempdir().unwrap();
    let wide = "SELECT 1 AS id, repeat('x', 76) AS remark;";
    let mut terminal = Terminal::new(folder.path(), &[]);
    terminal.see("highwater> ");
    terminal.type_keys("SELECT 1 AS id, repeat('x', 75) AS remark;\r");
    terminal.see(" 1 | xxx");
    terminal.see("highwater> ");
    terminal.type_keys(&format!("{wide}\r"));
    terminal.see("-- row 1\r\nid     | 1\r\nremark | xxx");
    terminal.see("highwater> ");
    terminal.type_keys("SELECT nothing;\r");
    terminal.see("shell:1:8");
    assert!(pipe(folder.path(), &[], wide).1.starts_with("id | remark\n"));
}

#[test]
fn a_file_does_not_move_the_lines_of_the_input() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("pipeline.sql"), TABLES).unwrap();
    let (_, _, err) = pipe(folder.path(), &["pipeline.sql"], "SELECT 1;\nSELECT nothing FROM even;");
    assert!(err.contains("stdin:2:8"), "{err}");
    let (_, _, err) = pipe(folder.path(), &["pipeline.sql", "-c", "SELECT 1", "-c", "SELECT\n  nothing FROM even"], "");
    assert!(err.contains("command:2:3"), "{err}");
}

#[test]
fn json_has_the_common_type_of_branches() {
    let folder = tempfile::tempdir().unwrap();
    let query = "SELECT coalesce(d, 0.5) AS a, greatest(d, 2.5) AS b, CASE WHEN d IS NULL THEN 1 ELSE d END AS c,
        ARRAY[coalesce(d, 0.5)] AS e, lag(d, 2, 2.5) OVER (ORDER BY d) AS f FROM (VALUES (1.5e0)) AS t (d) EMIT FINAL";
    let (_, out, err) = pipe(folder.path(), &["--format", "json", "-c", query], "");
    assert_eq!(out, "{\"a\":1.5,\"b\":2.5,\"c\":1.5,\"e\":[1.5],\"f\":2.5}\n", "{err}");
}

#[test]
fn a_string_in_values_is_inserted_as_a_cast_would_convert_it() {
    let folder = tempfile::tempdir().unwrap();
    for settings in ["", "SET 'dialect' = 'flink'; SET 'table.local-time-zone' = 'Asia/Tokyo';"] {
        let script = format!(
            "{settings} CREATE TABLE t (a TIMESTAMP(3), b TIMESTAMP_LTZ(3), c DATE) WITH ('connector' = 'print', 'print.format' = 'json');
             INSERT INTO t VALUES ('2026-01-02 10:00:00', '2026-01-02 10:00:00', '2026-01-02');
             INSERT INTO t VALUES (TIMESTAMP '2026-01-02 10:00:00', CAST('2026-01-02 10:00:00' AS TIMESTAMP_LTZ(3)), DATE '2026-01-02');"
        );
        let (_, rows, errors) = pipe(folder.path(), &[], &script);
        assert!(
            matches!(Vec::from_iter(rows.lines())[..], [implicit, explicit] if implicit == explicit),
            "{rows}{errors}"
        );
    }
}

#[test]
fn json_on_a_terminal_has_no_control_characters() {
    let folder = tempfile::tempdir().unwrap();
    let arguments = ["--format", "json", "-c", "SELECT 'a\u{9b}\u{202e}' AS s"];
    Terminal::new(folder.path(), &arguments).see(r#"{"s":"a\u009b\u202e"}"#);
    assert_eq!(pipe(folder.path(), &arguments, "").1, "{\"s\":\"a\u{9b}\u{202e}\"}\n");
}

#[test]
fn whoever_interrupts_a_script_means_the_script() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = command(folder.path(), &["--format", "json"]);
    let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let script = "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100');
        SELECT n FROM numbers; SHOW TABLES;";
    shell.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
    let mut out = shell.stdout.take().unwrap();
    let mut row = [0; 5];
    out.read_exact(&mut row).unwrap();
    assert_eq!(&row, b"{\"n\":");
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(shell.id() as i32), nix::sys::signal::Signal::SIGINT).unwrap();
    let mut rest = String::new();
    out.read_to_string(&mut rest).unwrap();
    assert!(!rest.contains("datagen"), "the statement after it is not run: {rest}");
    assert_eq!(shell.wait().unwrap().code(), Some(0));
}
