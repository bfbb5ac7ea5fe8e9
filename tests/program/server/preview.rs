//! Previews: results of a definition from its live input, without a trace outside.

use super::{Answer, COPY, Machine, PATIENCE, broker_with, topic, wait_for};
use crate::support::kafka::{produce_texts, producer};
use highwater_runtime::process::spawn::descendants;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::Producer;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::json;
use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

impl Machine {
    fn preview(&self, limits: &str, text: &str) -> Answer {
        self.post(&format!("/preview?{limits}"), &[], &json!({ "text": text }))
    }
}

#[test]
fn a_preview_leaves_no_topic_offset_file_or_checkpoint() {
    let (broker, machine) = (broker_with(&[("in", 1)]), Machine::new(&[]));
    let at = broker.address();
    produce_texts(&at, "in", 0, &["{\"n\":9007199254740993}", "{}", "{\"n\":3}"]);
    let definition = format!(
        "SET 'checkpoint_store' = 'own'; SET 'checkpoint_interval' = '100 ms';
         CREATE TABLE numbers (n BIGINT) WITH ({}, 'properties.group.id' = 'readers', 'topic.create' = 'true');
         CREATE TABLE sent (n BIGINT) WITH ({}, 'topic.create' = 'true');
         CREATE TABLE filed (n BIGINT) WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json');
         INSERT INTO sent SELECT n FROM numbers; INSERT INTO filed SELECT n + 1 FROM numbers;",
        topic(&at, "in"),
        topic(&at, "out")
    );
    let shown = machine.preview("rows=2&seconds=30", &definition).json();
    assert_eq!((&shown["ended"], &shown["tables"][0]["name"]), (&json!("rows"), &json!("sent")), "{shown}");
    assert_eq!(shown["tables"][0]["rows"], json!([["9007199254740993"], [null]]));
    assert_eq!(shown["tables"][1]["rows"], json!([["9007199254740994"], [null]]));
    let missing = machine.preview("", &definition.replace("'in'", "'new'"));
    assert!(missing.body.contains("a preview creates nothing"), "{}", missing.body);

    let reader: BaseConsumer =
        ClientConfig::new().set("bootstrap.servers", &at).set("group.id", "readers").create().unwrap();
    let traces = || {
        let mut asked = TopicPartitionList::new();
        asked.add_partition("in", 0);
        let offset = reader.committed_offsets(asked, PATIENCE).unwrap().elements()[0].offset();
        let topics = producer(&at, &[]).client().fetch_metadata(None, PATIENCE).unwrap().topics().len();
        [offset != Offset::Invalid, topics > 1, machine.path("out").exists(), machine.path("own").exists()]
    };
    assert_eq!(traces(), [false; 4]);
    machine.submit("real", &definition, &[]);
    wait_for("traces of a real run", || (traces() == [true; 4]).then_some(()));
}

#[test]
fn a_preview_shows_open_windows_views_retractions_and_errors() {
    let machine = Machine::new(&[]);
    machine.append(0..4);
    let numbers = "CREATE TABLE numbers (n BIGINT, ts AS to_timestamp_millis(n), WATERMARK FOR ts AS ts)
        WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');";
    let open = format!(
        "{numbers} CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM numbers;
         SELECT count(*) AS n FROM tumble(numbers, ts, INTERVAL '1' HOUR) GROUP BY window_start;"
    );
    let shown = machine.preview("seconds=1", &open).json();
    assert_eq!((&shown["ended"], &shown["rows_read"]), (&json!("time"), &json!(4)), "{shown}");
    assert_eq!(
        (&shown["tables"][0]["rows"], &shown["tables"][1]["rows"]),
        (&json!([["4"]]), &json!([["6"]])),
        "{shown}"
    );

    let updating =
        format!("SET 'tick' = '2 rows'; {} SELECT count(*) AS n FROM numbers;", numbers.replace("'true'", "'false'"));
    let shown = machine.preview("seconds=30", &updating).json();
    assert_eq!((&shown["ended"], &shown["tables"][0]["diff"]), (&json!("input"), &json!([1, -1, 1])), "{shown}");

    machine.append_text("in.jsonl", "{\"n\": \"x\"}\n");
    let failed = machine.preview("seconds=30", COPY).json();
    assert!(
        failed["ended"] == "failure" && failed["problem"]["detail"].as_str().unwrap().contains("line 5"),
        "{failed}"
    );
    let wrong = machine.preview("", &COPY.replace("SELECT n", "SELECT m"));
    assert_eq!((wrong.status, &wrong.json()["place"]["line"]), (422, &json!(5)));
    assert_eq!(machine.preview("seconds=31", COPY).status, 422);
}

#[test]
fn a_pipe_is_not_previewed_and_neither_are_three_definitions_at_once() {
    let machine = Machine::new(&[("in.jsonl", "")]);
    assert!(Command::new("mkfifo").arg(machine.path("pipe")).status().unwrap().success());
    let piped = machine.preview("", &COPY.replace("in.jsonl", "pipe").replace("'true'", "'false'"));
    assert!(piped.body.contains("is a pipe, from which a preview would take rows away"), "{}", piped.body);
    let undeclared = machine.preview("", &COPY.replace("in.jsonl", "pipe").replacen("(n BIGINT)", "", 1));
    assert!(undeclared.body.contains("is a pipe"), "{}", undeclared.body);

    let (host, body) = (machine.address.strip_prefix("http://").unwrap(), json!({ "text": COPY }).to_string());
    let _waiting = [(); 2].map(|()| {
        let mut connection = TcpStream::connect(host).unwrap();
        let headers = format!("Host: {host}\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        write!(connection, "POST /api/v1/preview?seconds=30 HTTP/1.1\r\n{headers}\r\n\r\n{body}").unwrap();
        connection
    });
    wait_for("two previews", || (descendants(machine.server.as_ref().unwrap().id()).len() == 2).then_some(()));
    assert_eq!(machine.preview("", COPY).status, 429);
}
