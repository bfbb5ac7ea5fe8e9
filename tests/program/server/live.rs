//! What a server shows of running pipelines: how far they are, what they wait for, and the rows of their views.

use super::{COPY, Machine, PATIENCE, wait_for};
use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::fs::{self, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

/// Numbers that come for ever, with times of the past.
const NUMBERS: &str = "CREATE TABLE numbers (n BIGINT, at TIMESTAMP(3), WATERMARK FOR at AS at) WITH (
      'connector' = 'datagen', 'rows-per-second' = '200', 'fields.n.kind' = 'sequence', 'fields.at.kind' = 'time',
      'fields.at.start' = '2026-01-01T00:00:00Z', 'fields.at.step' = '10 ms');
    CREATE TABLE kept (n BIGINT) WITH ('connector' = 'blackhole');\n";

/// How often each file has rows in a second; a file without rows holds all others up.
const READINGS: &str = "
    CREATE TABLE readings (at TIMESTAMP(3), WATERMARK FOR at AS at) WITH (
      'connector' = 'file', 'path' = 'readings/', 'format' = 'json', 'scan.follow' = 'true',
      'scan.watermark.idle-timeout' = 'off');
    CREATE TABLE counts (n BIGINT) WITH ('connector' = 'blackhole');
    INSERT INTO counts SELECT count(*) AS n FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(at), INTERVAL '1' SECOND))
      GROUP BY window_start;";

/// The numbers of a file, counted by their remainder.
const TOTALS: &str = "
    CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
    CREATE MATERIALIZED VIEW totals AS SELECT n % 2 AS odd, count(*) AS times FROM numbers GROUP BY n % 2;";

impl Machine {
    pub(super) fn live(&self, name: &str) -> Value {
        let answer = self.http(&format!("GET /api/v1/pipelines/{name}/live"), &[], "");
        assert_eq!(answer.status, 200, "{}", answer.body);
        answer.json()
    }

    /// The cause of kind `cause`, once the pipeline waits for that.
    pub(super) fn cause(&self, name: &str, cause: &str) -> Value {
        let seen = RefCell::new(Vec::new());
        wait_for(cause, || {
            let causes = self.live(name)["why"].as_array()?.clone();
            let kinds: Vec<String> = causes.iter().map(|found| found["cause"].to_string()).collect();
            if seen.replace(kinds.clone()) != kinds {
                eprintln!("{name} waits for {}", json!(causes));
            }
            causes.into_iter().find(|found| found["cause"] == cause)
        })
    }

    /// The events at `path`, each with its name.
    fn events(&self, path: &str) -> impl Iterator<Item = (String, Value)> + use<> {
        let host = self.address.strip_prefix("http://").unwrap();
        let mut connection = TcpStream::connect(host).unwrap();
        connection.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(connection, "GET /api/v1{path} HTTP/1.1\r\nHost: {host}\r\nAccept: text/event-stream\r\n\r\n").unwrap();
        let mut name = String::new();
        BufReader::new(connection).lines().map_while(Result::ok).filter_map(move |line| {
            if let Some(event) = line.strip_prefix("event: ") {
                name = event.to_owned();
            }
            Some((name.clone(), serde_json::from_str(line.strip_prefix("data: ")?).unwrap()))
        })
    }
}

#[test]
fn a_pipeline_says_what_it_waits_for() {
    // it accepts connections and never answers
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let lookup = format!(
        "{NUMBERS} CREATE TABLE names (n BIGINT, name STRING) WITH ('connector' = 'http', 'format' = 'json',
           'lookup.timeout' = '1 min', 'url' = 'http://{}/{{n}}');
         INSERT INTO kept SELECT a.n FROM numbers AS a JOIN names FOR SYSTEM_TIME AS OF PROCTIME() AS b ON a.n = b.n;",
        silent.local_addr().unwrap()
    );
    let vanish = format!("{NUMBERS} INSERT INTO kept SELECT n FROM numbers WHERE n < 0;");
    let day = format!(
        "{NUMBERS} INSERT INTO kept SELECT count(*) AS n FROM TABLE(TUMBLE(TABLE numbers, DESCRIPTOR(at), INTERVAL '1' DAY))
         GROUP BY window_start;"
    );
    let seldom = COPY.replace("'100 ms';", "'10 min';").replace("out/", "seldom/");
    let machine = Machine::new(&[
        ("lookup.sql", &lookup),
        ("vanish.sql", &vanish),
        ("day.sql", &day),
        ("seldom.sql", &seldom),
        ("readings.sql", READINGS),
        ("bad.sql", &COPY.replace("in.jsonl", "bad.jsonl").replace("out/", "bad/")),
        ("bad.jsonl", "{\"n\": \"x\"}\n"),
    ]);
    machine.append(0..10);
    fs::create_dir(machine.path("readings")).unwrap();
    let row = |file: &str, second: u32| {
        let path = machine.path("readings").join(file);
        let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
        writeln!(file, "{{\"at\": \"2026-01-01T00:00:{second:02}Z\"}}").unwrap();
    };
    row("quiet.jsonl", 1);
    for name in ["readings", "lookup", "vanish", "day", "seldom", "bad"] {
        machine.ask(&["submit", &format!("{name}.sql")]);
    }

    let held = wait_for("silent split", || {
        row("busy.jsonl", 30);
        let why = machine.live("readings")["why"].clone();
        Some(why[0].clone()).filter(|cause| cause["cause"] == "silent_split")
    });
    assert!(held["split"].as_str().unwrap().contains("quiet.jsonl"), "{held}");
    assert!(held["text"].as_str().unwrap().contains("holds the watermark at 2026-01-01T00:00:0"), "{held}");
    assert!(held["help"].as_str().unwrap().contains("scan.watermark.idle-timeout"), "{held}");
    assert!(held["since"].is_string() && held["step"] == 0, "{held}");

    machine.cause("lookup", "slow_lookup");
    machine.cause("vanish", "nothing_passes");
    machine.cause("day", "window_open");
    machine.cause("seldom", "waits_for_checkpoint");
    let failed = machine.cause("bad", "failed");
    assert!(failed["help"].as_str().unwrap().contains("`highwater repair bad --skip-record numbers:"), "{failed}");

    let metrics = machine.http("GET /metrics", &[], "").body;
    for line in [
        "highwater_pipeline_status{pipeline=\"bad\",status=\"failed\"} 1\n",
        "highwater_pipeline_status{pipeline=\"day\",status=\"running\"} 1\n",
        "highwater_pipeline_attempts_total{pipeline=\"day\"} 1\n",
        "highwater_step_rows_out_total{pipeline=\"day\",process=\"0\",step=\"source numbers\",worker=\"0\"} ",
        "highwater_step_rows_out_total{pipeline=\"vanish\",process=\"0\",step=\"source numbers\",worker=\"0\"} ",
    ] {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }
    assert_eq!(metrics.matches("# TYPE highwater_step_rows_out ").count(), 1, "{metrics}");

    let said = machine.ask(&["status", "vanish", "--why"]);
    assert!(said.contains("rows has passed") && said.contains("\n  help: "), "{said}");
    let listed: Value = serde_json::from_str(&machine.ask(&["status", "bad", "--why", "--format", "json"])).unwrap();
    assert_eq!(listed, json!([failed]));
    machine.ask(&["stop", "vanish"]);
    assert_eq!(machine.live("vanish")["why"][0]["cause"], "stopped");

    let samples: Value = serde_json::from_str(&machine.ask(&["status", "--watch", "--format", "json"])).unwrap();
    let day = samples.as_array().unwrap().iter().find(|sample| sample["name"] == "day").unwrap();
    assert!(day["rows_in"].as_f64().unwrap() > 0.0, "{samples}");
    let table = machine.ask(&["status", "--watch"]);
    assert!(table.contains("bad: it has failed") && table.lines().all(|line| line.chars().count() <= 80), "{table}");
}

#[test]
fn a_running_pipeline_shows_how_far_it_is() {
    let machine = Machine::new(&[("copy.sql", COPY)]);
    machine.append(0..10);
    machine.ask(&["submit", "copy.sql", "--processes", "2"]);
    machine.wait_for_copies(10);
    let read = |live: &Value| live["steps"][0]["rows_out"].as_u64();
    let live = wait_for("checkpoint", || {
        Some(machine.live("copy")).filter(|live| read(live) == Some(10) && live["checkpoints"][0]["bytes"].is_u64())
    });
    assert_eq!((&live["state"], &live["attempt"]), (&json!("running"), &json!(1)), "{live:#}");
    let split = &live["splits"][0];
    assert_eq!(
        (&split["table"], &split["caught_up"], &split["watermark"]),
        (&json!("numbers"), &json!(true), &Value::Null)
    );
    assert_eq!(live["steps"][0]["busy"].as_array().unwrap().len(), 2, "a worker in each process: {live:#}");
    assert!(live["committed"].as_u64().unwrap() <= live["epoch"].as_u64().unwrap(), "{live:#}");

    let viewless = machine.post("/pipelines/copy/query", &[], &json!({ "sql": "SELECT 1" }));
    assert!(viewless.status == 422 && viewless.body.contains("no materialized views"), "{}", viewless.body);

    let mut events = machine.events("/pipelines/copy/live");
    let (first, second) = (events.next().unwrap(), events.next().unwrap());
    assert_eq!((first.0.as_str(), second.0.as_str()), ("live", "live"));
    assert!(first.1["epoch"].as_u64() < second.1["epoch"].as_u64(), "{} {}", first.1, second.1);

    // epochs go on where they were, and those before are not in flight
    machine.ask(&["start", "copy", "--restart"]);
    let again = wait_for("second process", || {
        Some(machine.live("copy")).filter(|live| live["attempt"] == 2 && live["epoch"].is_u64())
    });
    assert!(again["epoch"].as_u64() >= live["epoch"].as_u64(), "{again:#}");
    assert!(again["epochs_in_flight"].as_u64().unwrap() <= 6, "{again:#}");
    machine.ask(&["stop", "copy"]);
    let stopped = machine.live("copy");
    assert_eq!(
        (&stopped["state"], &stopped["attempt"], &stopped["epoch"]),
        (&json!("stopped"), &Value::Null, &Value::Null)
    );
    assert_eq!(machine.http("GET /api/v1/pipelines/none/live", &[], "").status, 404);
}

#[test]
fn views_answer_over_http() {
    let machine = Machine::new(&[("totals.sql", TOTALS)]);
    machine.append(0..10);
    machine.ask(&["submit", "totals.sql"]);
    let ask = |sql: &str| machine.post("/pipelines/totals/query", &[], &json!({ "sql": sql }));
    let answer = wait_for("answer", || {
        let answer = ask("SELECT * FROM totals ORDER BY odd");
        (answer.status == 200 && answer.json()["rows"] == json!([[0, 5], [1, 5]])).then(|| answer.json())
    });
    assert!(answer["epoch"].is_u64(), "{answer}");
    assert_eq!(answer["columns"], json!([{"name": "odd", "type": "BIGINT"}, {"name": "times", "type": "BIGINT"}]));
    let views = machine.http("GET /api/v1/pipelines/totals/views", &[], "").json();
    assert_eq!((&views[0]["name"], &views[0]["columns"]), (&json!("totals"), &answer["columns"]));
    let wrong = ask("SELECT colour FROM totals");
    assert!(wrong.status == 422 && wrong.body.contains("colour"), "{}", wrong.body);
    assert_eq!(wrong.kind(), "application/problem+json");

    let mut events = machine.events("/pipelines/totals/subscribe?sql=SELECT+times+FROM+totals+WHERE+odd+%3D+1");
    let mut rows = || events.find(|(name, _)| name == "rows").unwrap().1;
    let first = rows();
    assert_eq!((&first["rows"], &first["diff"]), (&json!([[5]]), &json!([1])), "{first}");
    machine.append(10..12);
    let changed = rows();
    let changes = changed["rows"].as_array().unwrap().iter().zip(changed["diff"].as_array().unwrap());
    let mut changes: Vec<(i64, i64)> =
        changes.map(|(row, diff)| (row[0].as_i64().unwrap(), diff.as_i64().unwrap())).collect();
    changes.sort_unstable();
    assert_eq!(changes, [(5, -1), (6, 1)]);
    assert!(changed["epoch"].as_u64() > first["epoch"].as_u64());

    let mut others: Vec<_> = (1..64).map(|_| machine.events("/pipelines/totals/subscribe?sql=totals")).collect();
    assert!(others.iter_mut().all(|events| events.any(|(name, _)| name == "rows")));
    let surplus = machine.http("GET /api/v1/pipelines/totals/subscribe?sql=totals", &[], "");
    assert!(surplus.status == 429 && surplus.body.contains("64 subscriptions"), "{}", surplus.body);

    machine.ask(&["stop", "totals"]);
    assert!(events.next().is_none_or(|(name, _)| name != "rows"), "the stream ends with the process");
    let gone = ask("SELECT 1 FROM totals");
    assert!(gone.status == 409 && gone.body.contains("highwater start totals"), "{}", gone.body);
}

#[test]
fn a_definition_is_checked_for_an_editor() {
    let machine = Machine::new(&[]);
    let check = |text: &str, kind: &str| machine.post("/check", &[], &json!({ "text": text, "kind": kind })).json();
    let right = check(TOTALS, "sql");
    assert!(right["problems"] == json!([]) && right["explain"].as_str().unwrap().contains("totals"), "{right}");
    let wrong = check(&TOTALS.replace("n % 2", "m % 2"), "sql");
    assert_eq!((&wrong["problems"][0]["place"]["line"], &wrong["explain"]), (&json!(3), &Value::Null), "{wrong}");
    assert!(wrong["problems"][0]["place"]["column"].is_u64());
    let graph = check("sources: [", "yaml");
    assert!(!graph["problems"].as_array().unwrap().is_empty(), "{graph}");
    let refused = machine.post("/check", &[], &json!({ "text": "", "folder": "nowhere" }));
    assert!(refused.status == 422 && refused.body.contains("not a folder on the server"), "{}", refused.body);
}

/// While nothing happens checkpoints are complete and leave nothing in the store; a run that dies meanwhile loses nothing.
#[test]
fn an_idle_pipeline_writes_no_checkpoints() {
    let machine = Machine::new(&[("copy.sql", COPY)]);
    machine.append(0..10);
    machine.ask(&["submit", "copy.sql"]);
    machine.wait_for_copies(10);
    let stored = || machine.describe("copy")["checkpoint"].as_u64();
    let complete = || {
        let metrics = machine.http("GET /metrics", &[], "").body;
        let line = metrics.lines().find(|line| line.starts_with("highwater_checkpoints_total"))?;
        line.rsplit(' ').next()?.parse::<u64>().ok()
    };
    let last = wait_for("checkpoints without a change", || {
        let (before, since) = (stored()?, complete()?);
        wait_for("more checkpoints", || complete().filter(|now| *now >= since + 5));
        (stored() == Some(before)).then_some(before)
    });
    kill(machine.process(), Signal::SIGKILL).unwrap();
    machine.append(10..20);
    machine.wait_for_copies(20);
    assert!(stored() > Some(last));
}

#[test]
fn late_rows_and_refused_records_have_samples() {
    let machine = Machine::new(&[("in.jsonl", "{\"n\":25000}\n")]);
    let definition = "CREATE TABLE numbers (n BIGINT, ts AS to_timestamp_millis(n), WATERMARK FOR ts AS ts) WITH (
          'connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true', 'on_error' = 'skip');
        SELECT sum(n) FROM tumble(numbers, ts, INTERVAL '10' SECOND) GROUP BY window_start;";
    machine.submit("sums", definition, &["--processes", "2"]);
    let samples = || machine.http("GET /api/v1/pipelines/sums/samples", &[], "");
    let read = wait_for("watermark", || {
        Some(machine.live("sums")).filter(|live| live["watermark"].is_string())?["epoch"].as_u64()
    });
    wait_for("epochs", || machine.live("sums")["epoch"].as_u64().filter(|epoch| *epoch > read + 6));
    // the first one is behind the watermark, too, but its window is open
    machine.append_text("in.jsonl", "{\"n\":20000}\n{\"n\":\"many\"}\n{\"n\":19999}\n");
    wait_for("late row", || (machine.live("sums")["late_rows"] == 1).then_some(()));
    let taken = samples().json();
    let only = |kind: &str, field: &str| match &taken[kind].as_array().unwrap()[..] {
        [sample] => sample[field].as_str().unwrap(),
        _ => panic!("{taken:#}"),
    };
    assert!(only("late", "content").contains("n=19999") && only("late", "place").ends_with("line 4"), "{taken:#}");
    assert!(only("late", "reason").starts_with("5s 1ms behind the watermark 1970-01-01T00:00:25"), "{taken:#}");
    assert_eq!((only("refused", "content"), only("refused", "table")), ("{\"n\":\"many\"}", "numbers"));
    assert!(only("refused", "place").ends_with("line 3"), "{taken:#}");

    // a flood of long records replaces older samples, and takes bounded room
    let flooded = wait_for("newer samples", || {
        machine.append_text("in.jsonl", &format!("{}\n", "ü".repeat(3000)).repeat(10));
        Some(samples())
            .filter(|answer| answer.status == 200 && !answer.body.contains("many"))
            .map(|answer| answer.json())
    });
    assert_eq!(flooded["refused"].as_array().unwrap().len(), 100);
    assert_eq!(flooded["refused"][0]["content"], "ü".repeat(1000) + "…");
    assert_eq!(flooded["late"], taken["late"]);
}
