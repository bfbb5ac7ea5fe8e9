//! The command line as people and scripts meet it: help, suggestions, completions, the manual, lists.

use highwater_testkit::reserved_address;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Exit code, standard output and standard error of a call in `folder`.
fn call(folder: &Path, arguments: &[&str]) -> (i32, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_highwater"))
        .args(arguments)
        .current_dir(folder)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

fn good(folder: &Path, arguments: &[&str]) -> String {
    let (code, out, err) = call(folder, arguments);
    assert_eq!(code, 0, "{arguments:?}: {err}");
    out
}

/// The commands that `highwater --help` lists.
fn commands(folder: &Path) -> Vec<String> {
    let help = good(folder, &["--help"]);
    let lines = help.lines().take_while(|line| *line != "Options:").filter(|line| !line.starts_with("   "));
    let first = |line: &str| Some(line.strip_prefix("  ")?.split_whitespace().next()?.to_owned());
    lines.filter_map(first).collect()
}

#[test]
fn every_command_is_helped_completed_and_in_the_manual() {
    let folder = tempfile::tempdir().unwrap();
    let commands = commands(folder.path());
    assert!(commands.iter().any(|command| command == "run"), "{commands:?}");
    let scripts = ["bash", "zsh", "fish", "elvish", "powershell"]
        .map(|shell| (shell, good(folder.path(), &["dev", "completions", shell])));
    good(folder.path(), &["dev", "man", "pages"]);
    for command in commands {
        let help = good(folder.path(), &["help", &command]);
        assert!(help.contains("Usage: highwater"), "{command}: {help}");
        for (shell, script) in &scripts {
            assert!(script.contains(&command), "{shell} completes {command}");
        }
        let page = fs::read_to_string(folder.path().join(format!("pages/highwater-{command}.1"))).unwrap();
        assert!(page.contains(".SH NAME"), "{page}");
    }
    assert!(good(folder.path(), &["dev", "man"]).contains(".TH highwater 1"));
}

/// The flags that the texts of the program's crates name, outside comments and tests.
fn advised_flags(folder: &Path, found: &mut BTreeSet<String>) {
    let flag = regex::Regex::new(r#"[a-z,:] `?(--[a-z][a-z-]+)"#).unwrap();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            advised_flags(&path, found);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            let text = fs::read_to_string(path).unwrap();
            let lines = text
                .lines()
                .take_while(|line| *line != "#[cfg(test)]")
                .filter(|line| !line.trim_start().starts_with("//"));
            found.extend(lines.flat_map(|line| flag.captures_iter(line)).map(|flag| flag[1].to_owned()));
        }
    }
}

/// The same errors are read below `highwater run`, in `highwater status NAME`, and on the page.
#[test]
fn flags_that_errors_advise_exist_wherever_a_pipeline_runs() {
    /// They connect the processes of `highwater run`, which a server does itself.
    const OF_PROCESSES: [&str; 6] = ["--bind", "--hosts", "--metrics-port", "--process", "--secret-file", "--tls"];
    /// They are fields of the page's editor, and no options of a start.
    const OF_DEFINITIONS: [&str; 3] = ["--processes", "--set", "--workers"];
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut advised = BTreeSet::new();
    advised_flags(&root.join("crates"), &mut advised);
    let has = |text: &str, flag: &str| text.split([' ', '\n', '"']).any(|word| word == flag);
    let [run, submit, start] = ["run", "submit", "start"].map(|command| good(root, &["help", command]));
    let page = fs::read_to_string(root.join("crates/server/src/api/page/start.js")).unwrap();
    advised.retain(|flag| has(&run, flag) && !OF_PROCESSES.contains(&flag.as_str()));
    assert!(advised.contains("--accept-gap") && advised.contains("--skip-refused"), "{advised:?}");
    for flag in &advised {
        assert!(has(&submit, flag), "submit has no {flag}");
        assert!(
            OF_DEFINITIONS.contains(&flag.as_str()) || (has(&start, flag) && has(&page, flag)),
            "start or the page has no {flag}"
        );
    }
}

#[test]
fn bash_takes_the_completions() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("script"), good(folder.path(), &["dev", "completions", "bash"])).unwrap();
    let asked = "source ./script; COMP_WORDS=(highwater run --metr); COMP_CWORD=2; \
                 _highwater highwater --metr run; printf '%s\\n' \"${COMPREPLY[@]}\"";
    let output = Command::new("bash").args(["-c", asked]).current_dir(folder.path()).output().unwrap();
    let offered = String::from_utf8(output.stdout).unwrap();
    assert_eq!(offered.lines().collect::<BTreeSet<_>>(), BTreeSet::from(["--metrics-port", "--metrics-address"]));
}

#[test]
fn a_changelog_pairs_only_the_rows_of_one_key() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("in.csv"), "a\na\na\nb\n").unwrap();
    let sql = "SET 'tick' = '2 rows';
        CREATE TABLE t (s STRING) WITH ('connector' = 'file', 'path' = 'in.csv', 'format' = 'csv');
        SELECT s, count(*) FROM t GROUP BY s HAVING count(*) < 3;";
    fs::write(folder.path().join("p.sql"), sql).unwrap();
    assert_eq!(good(folder.path(), &["run", "p.sql"]), "+I[a, 2]\n-D[a, 2]\n+I[b, 1]\n");
}

#[test]
fn rows_and_names_do_not_steer_the_terminal() {
    const TEXT: &str = "x\x1b[2J\r\x7f\u{9b}\u{202e}\nERROR forged";
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: String| fs::write(folder.path().join(name), text).unwrap();
    let table = |kind: &str, options: &str| {
        format!("CREATE TABLE t (s {kind}) WITH ('connector' = 'file', 'path' = 'in/', 'format' = 'json'{options});")
    };
    fs::create_dir(folder.path().join("in")).unwrap();
    write(&format!("in/{TEXT}"), format!("{}\n", serde_json::json!({ "s": TEXT })));
    let strings = table("STRING", "");
    write("changes.sql", format!("SET 'checkpoint_store' = 'store'; {strings} SELECT s, count(*) FROM t GROUP BY s;"));
    write("names.sql", format!("{strings} CREATE VIEW v AS SELECT s AS \"{TEXT}\" FROM t; SELECT * FROM v;"));
    write("refused.sql", format!("{} SELECT s FROM t;", table("INT", "")));
    // a log line quotes the filter that it cannot read
    let filter = format!("[{TEXT}");
    for command in [
        &["run", "changes.sql"][..],
        &["state", "show", "changes.sql"],
        &["state", "replay", "changes.sql", "--from", "start"],
        &["run", "names.sql"],
        &["show", "plan", "names.sql"],
        &["show", "tables", "names.sql"],
        &["run", "refused.sql"],
        &["check", "changes.sql", "--log", &filter],
    ] {
        let (_, out, err) = call(folder.path(), command);
        let shown = out + &err;
        assert!(shown.contains("ERROR forged"), "{command:?}: {shown:?}");
        assert!(!shown.contains(['\x1b', '\r', '\x7f', '\u{9b}', '\u{202e}']), "{command:?}: {shown:?}");
        assert!(!shown.lines().any(|line| line.trim_start().starts_with("ERROR forged")), "{command:?}: {shown:?}");
    }
    let json = good(folder.path(), &["show", "tables", "names.sql", "--format", "json"]);
    assert!(json.contains("\x7f\u{9b}\u{202e}"), "a pipe gets the bytes: {json:?}");
}

#[test]
fn a_declaration_escapes_the_control_characters_of_inferred_names() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    write("in.json", r#"{"a\u001b\\\"":{"b\u009b":7}}"#);
    write("inferred.sql", "CREATE TABLE t WITH ('connector' = 'file', 'path' = 'in.json', 'format' = 'json');");
    let declared = good(folder.path(), &["show", "tables", "inferred.sql", "--format", "sql"]);
    assert!(declared.contains(r#"U&"a\001B\\""" ROW<U&"b\009B" BIGINT>"#), "{declared:?}");

    write("declared.sql", &declared);
    let rows = good(folder.path(), &["sql", "declared.sql", "--format", "json", "-c", "SELECT * FROM t"]);
    assert!(rows.ends_with(":7}}\n"), "{rows:?}");
}

#[test]
fn a_misspelt_word_is_answered_with_the_right_one() {
    let folder = tempfile::tempdir().unwrap();
    let check = |arguments: &[&str], expected: &str| {
        let (code, _, err) = call(folder.path(), arguments);
        assert_eq!(code, 2, "{err}");
        assert!(err.contains(expected), "{err}");
        assert!(!err.contains('\x1b'), "colours are for terminals: {err}");
    };
    check(&["show", "functons"], "a similar subcommand exists: 'functions'");
    check(&["shell"], "a similar subcommand exists: 'sql'");
    check(&["run", "p.sql", "--worker", "2"], "a similar argument exists: '--workers'");
    check(&["show", "plan", "p.sql", "--format", "jsn"], "a similar value exists: 'json'");
    check(&["show", "functions", "uper"], "did you mean 'upper'?");
}

#[test]
fn tables_and_functions_are_lists_for_people_and_programs() {
    let folder = tempfile::tempdir().unwrap();
    let definition = "
CREATE TABLE readings (
  sensor INT NOT NULL,
  degrees DOUBLE,
  at TIMESTAMP(3),
  fahrenheit AS degrees * 9 / 5 + 32,
  WATERMARK FOR at AS at - INTERVAL '5' SECOND
) WITH ('connector' = 'datagen', 'number-of-rows' = '10');
CREATE VIEW hot AS SELECT sensor, at FROM readings WHERE degrees > 30;
CREATE TABLE unused (a INT) WITH ('connector' = 'print');
INSERT INTO unused SELECT sensor FROM hot;
";
    fs::write(folder.path().join("p.sql"), definition).unwrap();
    let expected = "\
readings · table, datagen · read · WATERMARK FOR at AS at - INTERVAL '5' SECOND · p.sql:2:1
 column      type
 sensor      INT        NOT NULL
 degrees     DOUBLE
 at          TIMESTAMP
 fahrenheit  DOUBLE     AS degrees * 9 / 5 + 32

hot · view · read · p.sql:9:1
 column  type
 sensor  INT        NOT NULL
 at      TIMESTAMP

unused · table, print · written · p.sql:10:1
 column  type
 a       INT
";
    let found = good(folder.path(), &["show", "tables", "p.sql"]);
    assert_eq!(found, expected);
    let json: Value =
        serde_json::from_str(&good(folder.path(), &["show", "tables", "p.sql", "--format", "json"])).unwrap();
    assert_eq!(json[0]["columns"][3]["computed"], "degrees * 9 / 5 + 32");
    assert_eq!(json[1]["kind"], "view");
    assert_eq!(json[2]["written"], true);

    let found = good(folder.path(), &["show", "functions", "split_w*"]);
    assert!(found.contains("split_words(text)") && found.lines().count() == 2, "{found}");
    let json: Value = serde_json::from_str(&good(folder.path(), &["show", "functions", "--format", "json"])).unwrap();
    let names: BTreeSet<&str> = json.as_array().unwrap().iter().map(|one| one["name"].as_str().unwrap()).collect();
    assert!(names.len() > 200 && names.contains("upper") && names.contains("random"), "{names:?}");
    // a word that is in no name
    assert!(good(folder.path(), &["show", "functions", "white space"]).contains("split_words"));
}

#[test]
fn a_first_pipeline_runs_as_it_is() {
    let folder = tempfile::tempdir().unwrap();
    let written = good(folder.path(), &["init"]);
    assert_eq!(written, "pipeline.sql is written. Run it:\n\n  highwater run pipeline.sql\n");
    let rows = good(folder.path(), &["run", "pipeline.sql"]);
    let (header, rows) = rows.split_once('\n').unwrap();
    assert_eq!(header.split('|').map(str::trim).collect::<Vec<_>>(), ["window_start", "sensor", "readings", "degrees"]);
    // 2000 rows over 100 seconds
    let cells = |row: &str| row.split('|').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>();
    let rows: Vec<Vec<String>> = rows.lines().skip(1).map(cells).collect();
    let counted: u64 = rows.iter().map(|row| row[2].parse::<u64>().unwrap()).sum();
    let degrees = rows.iter().map(|row| row[3].parse::<f64>().unwrap());
    assert_eq!(counted, 2000);
    assert!(degrees.min_by(f64::total_cmp) > Some(15.0), "{rows:?}");

    let before = fs::read_to_string(folder.path().join("pipeline.sql")).unwrap();
    let (code, _, err) = call(folder.path(), &["init"]);
    assert_eq!(code, 2);
    assert!(err.contains("pipeline.sql is there already") && err.contains("nothing is overwritten"), "{err}");
    assert_eq!(fs::read_to_string(folder.path().join("pipeline.sql")).unwrap(), before);
    let (code, _, err) = call(folder.path(), &["init", "pipeline.txt"]);
    assert!(code == 2 && err.contains("pipeline.txt is no name for a pipeline"), "{err}");
}

#[test]
fn a_first_pipeline_is_the_same_as_a_graph() {
    let folder = tempfile::tempdir().unwrap();
    // where nobody listens
    let broker = reserved_address().to_string();
    for arguments in [&[][..], &["--file", "a.txt"], &["--kafka", &broker, "--topic", "t"], &["--kafka"]] {
        let plans = ["p.sql", "p.yaml"].map(|file| {
            let _ = fs::remove_file(folder.path().join(file));
            good(folder.path(), &[&["init", file], arguments].concat());
            // in a graph a topic that is read and one that is written have names of their own
            good(folder.path(), &["show", "plan", file]).replace("sink topic\n", "sink messages\n")
        });
        assert_eq!(plans[0], plans[1], "{arguments:?}");
    }
    let listed = good(folder.path(), &["show", "tables", "p.yaml"]);
    assert!(listed.contains(" · table, kafka · read · p.yaml:"), "{listed}");
    let (code, _, err) = call(folder.path(), &["sql", "p.yaml", "-c", "SHOW TABLES"]);
    assert!(code == 2 && err.contains("highwater show tables lists its sources"), "{err}");
}

#[test]
fn a_reader_that_goes_is_no_mistake() {
    let folder = tempfile::tempdir().unwrap();
    let listed = format!("set -o pipefail; {} show functions | head -1", env!("CARGO_BIN_EXE_highwater"));
    let output = Command::new("bash").args(["-c", &listed]).current_dir(folder.path()).output().unwrap();
    assert_eq!((output.status.code(), String::from_utf8(output.stderr).unwrap().as_str()), (Some(0), ""));
}

#[test]
fn a_first_pipeline_may_read_a_file() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("it's.txt"), "to be or\nnot to be\n").unwrap();
    good(folder.path(), &["init", "my words.sql", "--file", "it's.txt"]);
    let rows = good(folder.path(), &["run", "my words.sql"]);
    let rows: BTreeSet<String> = rows.lines().skip(2).map(|row| row.replace(' ', "")).collect();
    assert_eq!(rows, ["be|2", "not|1", "or|1", "to|2"].map(str::to_owned).into());
}

#[test]
fn a_first_pipeline_may_read_a_topic() {
    let folder = tempfile::tempdir().unwrap();
    good(folder.path(), &["init", "counts", "--kafka"]);
    assert_eq!(words_of(folder.path(), "counts.sql", 800), 800, "a hundred messages of eight words");
}

/// A broker of the test's own, which ends with it.
pub struct Broker {
    child: Child,
    pub address: String,
}

impl Broker {
    pub fn start() -> Broker {
        let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
        let mut child =
            command.args(["dev", "broker", "--listen", "127.0.0.1:0"]).stdout(Stdio::piped()).spawn().unwrap();
        let mut address = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut address).unwrap();
        Broker { child, address: address.trim().to_owned() }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_first_pipeline_may_read_a_topic_that_is_still_to_come() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start();
    let (code, _, err) = call(folder.path(), &["init", "own", "--kafka", &broker.address, "--topic", "own.topic"]);
    assert!(
        code == 0 && err.contains("there is no topic \"own.topic\" yet, so the pipeline creates it"),
        "{code}: {err}"
    );
    let address = broker.address.clone();
    let path = folder.path().to_owned();
    // what is written while it runs is counted
    let writer = std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_secs(2));
        let produce = format!(
            "CREATE TABLE t (m STRING) WITH ('connector' = 'kafka', 'topic' = 'own.topic', 'format' = 'raw', \
             'properties.bootstrap.servers' = '{address}'); INSERT INTO t VALUES ('to be'), ('or not to be')"
        );
        good(&path, &["sql", "-c", &produce]);
    });
    assert_eq!(words_of(folder.path(), "own.sql", 6), 6);
    writer.join().unwrap();
}

#[test]
fn a_first_pipeline_has_the_columns_of_its_topic() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start();
    let produce = format!(
        "CREATE TABLE t (m STRING) WITH ('connector' = 'kafka', 'topic' = 'Page-Visits', 'format' = 'raw', \
         'properties.bootstrap.servers' = '{}'); INSERT INTO t VALUES \
         ('{{\"userId\": \"ann\", \"order\": 1, \"user\": 2, \"at\": \"2026-01-01T12:00:00Z\", \"page\": {{\"path\": \"/\"}}}}')",
        broker.address
    );
    good(folder.path(), &["sql", "-c", &produce]);
    for file in ["visits.sql", "visits.yaml"] {
        good(folder.path(), &["init", file, "--kafka", &broker.address, "--topic", "Page-Visits"]);
        let tables = good(folder.path(), &["show", "tables", file]);
        for column in
            ["userId  STRING", "order   BIGINT", "user    BIGINT", "at      TIMESTAMP", "page    ROW<path STRING>"]
        {
            assert!(tables.contains(column), "{column}: {tables}");
        }
    }
    let shown =
        good(folder.path(), &["sql", "visits.sql", "--format", "json", "-c", "SELECT * FROM page_visits LIMIT 1"]);
    assert_eq!(
        shown,
        "{\"userId\":\"ann\",\"order\":1,\"user\":2,\"at\":\"2026-01-01 12:00:00+00:00\",\"page\":{\"path\":\"/\"}}\n"
    );
    // a name that is nearly that of another topic
    let (code, _, err) = call(folder.path(), &["init", "near", "--kafka", &broker.address, "--topic", "Page-Visit"]);
    assert!(code == 0 && err.contains("did you mean \"Page-Visits\"?"), "{err}");
}

#[test]
fn a_definition_is_read_however_it_was_saved() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "-- Zähler\r\nSELECT 'ä' AS a;\r\n";
    let yaml = "sources: [{ name: t, connector: datagen, columns: { n: INT }, options: { number-of-rows: 1 } }]\nsinks: [{ name: out, from: t, connector: print }]\n";
    let wide = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
    for (file, text) in [("p.sql", sql), ("p.YML", yaml), ("p.Yaml", yaml)] {
        let marked = format!("\u{feff}{text}");
        let plain = good(folder.path(), &{
            fs::write(folder.path().join(file), text).unwrap();
            ["show", "plan", file]
        });
        for bytes in [marked.clone().into_bytes(), wide(&marked, u16::to_le_bytes), wide(&marked, u16::to_be_bytes)] {
            fs::write(folder.path().join(file), bytes).unwrap();
            assert_eq!(good(folder.path(), &["show", "plan", file]), plain, "{file}");
        }
    }
    fs::write(folder.path().join("p.sql"), b"SELECT 1 AS a;\n-- Z\xe4hler\n").unwrap();
    let (code, _, err) = call(folder.path(), &["run", "p.sql"]);
    assert!(code == 2 && err.contains("p.sql: line 2 is not valid UTF-8"), "{err}");
    assert!(err.contains("help: save it as UTF-8"), "{err}");

    // The comment would swallow the second statement.
    fs::write(folder.path().join("p.sql"), "SELECT 1 AS a;\r-- two\rSELECT 2 AS b;\r").unwrap();
    let (code, _, err) = call(folder.path(), &["run", "p.sql"]);
    assert!(code == 2 && err.contains("p.sql:1:") && err.contains("LF or CRLF"), "{err}");
}

#[test]
fn more_log_lines_are_those_of_this_program() {
    let folder = tempfile::tempdir().unwrap();
    let definition = "SET 'checkpoint_store' = 'store'; CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'number-of-rows' = '10'); SELECT n FROM t;";
    fs::write(folder.path().join("p.sql"), definition).unwrap();
    let log = |filter: &str| call(folder.path(), &["run", "p.sql", "--log-format", "json", "--log", filter]).2;
    let targets = |text: &str| -> BTreeSet<String> {
        let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        // the crates of the workspace are called highwater_…
        let crate_of = |line: Value| line["target"].as_str().unwrap().split([':', '_']).next().unwrap().to_owned();
        lines.filter(|line| line["level"] == "DEBUG").map(crate_of).collect()
    };
    let text = log("debug");
    assert_eq!(targets(&text), BTreeSet::from(["highwater".to_owned()]), "{text}");
    assert!(targets(&log("highwater=debug,sqlparser=debug")).contains("sqlparser"));
}

/// Runs `file`, which prints changes of counts, until the counts sum up to `enough`; then stops it.
fn words_of(folder: &Path, file: &str, enough: i64) -> i64 {
    let mut child = Command::new(env!("CARGO_BIN_EXE_highwater"))
        .args(["run", file])
        .current_dir(folder)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    // a run that says too little does not hold the test up for ever
    let id = Pid::from_raw(child.id().try_into().unwrap());
    std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_secs(60));
        let _ = kill(id, Signal::SIGKILL);
    });
    let mut counted = 0;
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        let (change, row) = line.trim_end_matches(']').split_once('[').unwrap();
        let n: i64 = row.rsplit(", ").next().unwrap().parse().unwrap();
        counted += if change.starts_with('+') { n } else { -n };
        if counted == enough {
            kill(id, Signal::SIGINT).unwrap();
        }
    }
    assert!(child.wait().unwrap().success(), "a pipeline that is stopped has not failed");
    counted
}

#[test]
fn a_program_for_flink_is_told_of_the_dialect() {
    let folder = tempfile::tempdir().unwrap();
    let flink = "CREATE TABLE t (x DOUBLE) WITH ('connector' = 'file', 'path' = 't.json', 'format' = 'json', \
                 'json.ignore-parse-errors' = 'true'); SELECT log(x), upper('a') FROM t;";
    let plain = flink.replace(", 'json.ignore-parse-errors' = 'true'", "");
    fs::write(folder.path().join("flink.sql"), flink).unwrap();
    fs::write(folder.path().join("plain.sql"), plain).unwrap();
    let notes = |arguments: &[&str]| {
        let (code, _, err) = call(folder.path(), arguments);
        assert_eq!(code, 0, "{err}");
        err
    };
    assert!(notes(&["check", "flink.sql"]).starts_with("note: log means something else in Flink"));
    assert_eq!(notes(&["check", "flink.sql", "--set", "dialect=flink"]), "");
    assert_eq!(notes(&["check", "plain.sql"]), "");
    for file in ["new.sql", "new.yaml"] {
        good(folder.path(), &["init", file, "--dialect", "flink"]);
        good(folder.path(), &["check", file]);
        assert!(fs::read_to_string(folder.path().join(file)).unwrap().contains("dialect"), "{file}");
    }
}
