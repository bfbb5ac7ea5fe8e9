//! Records of Confluent's own serializers, and the registry's interface. `tools/foreign/confluent.py` makes the fixtures.

mod debezium;
mod encryption;
mod logins;
mod subjects;

use crate::support::kafka::{self, ClosedPort};
use crate::support::pipeline::{Shape, run_with, sorted};
use crate::support::web::Web;
use axum::Router;
use axum::http::Uri;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater_broker::{Broker, Config};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

fn fixture(name: &str) -> Value {
    serde_json::from_slice(&std::fs::read(format!("tests/suite/formats/foreign_confluent/{name}")).unwrap()).unwrap()
}

/// Runs `text`. Returns the rows of its table `out`, or its error with the advice.
fn run(text: &str) -> String {
    let sink = MemorySink::new();
    let connectors = Builtin::default().with_sink("out", Arc::new(sink.clone()));
    let planned = highwater::sql::plan(highwater::sql::Text { name: "test.sql", sql: text }, &[], &connectors);
    match planned.and_then(|_| run_with(text, &connectors, Shape::Threads(1)).1) {
        Ok(()) => sorted(&sink).join(", ").replace('"', ""),
        Err(error) => format!("{error} / {}", error.advice().unwrap_or_default()),
    }
}

/// The final rows of the table that `definition` declares, each as the `values` with a space between them; NULL is left out.
fn read(definition: &str, values: &str) -> String {
    let values: Vec<String> = values.split("; ").map(|value| format!("CAST({value} AS STRING)")).collect();
    run(&format!(
        "CREATE TABLE t {definition}; CREATE TABLE out (v STRING) WITH ('connector' = 'memory');
         INSERT INTO out SELECT concat_ws(' ', {}) FROM t EMIT FINAL;",
        values.join(", ")
    ))
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "no '{part}' in: {text}");
}

/// A broker, and a registry that has a response for each path with its query, or else for the path alone.
struct Cluster {
    broker: Broker,
    registry: Web,
}

impl Cluster {
    /// A response that is a string names the path that has it.
    fn start(responses: Value) -> Cluster {
        let registry = Web::start(move |path| {
            let found = responses.get(path).or(responses.get(path.split('?').next().unwrap()));
            let found = found.map(|found| found.as_str().map_or(found, |other| &responses[other]));
            found.map_or((404, json!({ "error_code": 40403 }).to_string()), |found| (200, found.to_string()))
        });
        Cluster {
            broker: Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap(),
            registry,
        }
    }

    /// Makes `topic` of `records`, each with `key`, `value` and `headers` in hexadecimal digits.
    fn fill(&self, topic: &str, records: &Value) {
        self.broker.create_topic(topic, 1).unwrap();
        let producer = kafka::producer(&self.broker.address(), &[]);
        let bytes = |digits: &Value| digits.as_str().map(|digits| hex::decode(digits).unwrap());
        for record in records.as_array().unwrap() {
            let key = bytes(&record["key"]);
            let value = bytes(&record["value"]);
            let mut headers = OwnedHeaders::new();
            for (key, value) in record["headers"].as_object().into_iter().flatten() {
                headers = headers.insert(Header { key, value: bytes(value).as_ref() });
            }
            let record = BaseRecord { key: key.as_ref(), payload: value.as_ref(), ..BaseRecord::to(topic) };
            producer.send(record.headers(headers)).map_err(|(error, _)| error).unwrap();
        }
        producer.flush(Duration::from_secs(20)).unwrap();
    }

    /// The options that read `topic` to its end.
    fn topic(&self, topic: &str) -> String {
        let brokers = self.broker.address();
        format!(
            "'connector' = 'kafka', 'topic' = '{topic}', 'properties.bootstrap.servers' = '{brokers}', 'scan.bounded.mode' = 'latest-offset'"
        )
    }

    /// The options of a format with the registry, each with `prefix`.
    fn format(&self, prefix: &str, format: &str) -> String {
        format!("'{prefix}format' = '{format}', '{prefix}schema.registry.url' = '{}'", self.registry.address)
    }
}

#[test]
fn records_of_confluents_serializers_are_read_with_ids_in_prefixes_and_in_headers() {
    let records = fixture("read.json");
    let cluster = Cluster::start(records.clone());
    kafka::side_by_side(2, ["prefix", "header"], |place| {
        let table = |name: &str, format: &str| {
            let topic = format!("{name}-{place}");
            cluster.fill(&topic, &records[&topic]);
            format!("{}, {}", cluster.topic(&topic), cluster.format("", format))
        };
        for (name, format, key, expected) in [
            ("avro-string-key", "avro", "STRING", "stays 2"),
            ("avro-long-key", "avro", "BIGINT", "1099511627776 2"),
            ("json", "json", "STRING", "bleibt ä 2"),
        ] {
            let table = table(name, format);
            let options = format!("{table}, 'scan.changelog' = 'upsert', {}", cluster.format("key.", format));
            let columns = format!("id {key}, n INT, PRIMARY KEY (id) NOT ENFORCED");
            assert_eq!(read(&format!("({columns}) WITH ({options})"), "id; n"), expected, "{name} {place}");
            // with inferred columns the tombstone is a row of NULL
            assert_eq!(read(&format!("WITH ({table})"), "sum(n)"), "3", "{name} {place}");
        }
        let protobuf = format!("(id INT, amount INT) WITH ({})", table("protobuf", "protobuf"));
        assert_eq!(read(&protobuf, "id; amount"), "1, 2 5, 3 4, 4");

        let options = table("debezium-avro", "debezium-avro");
        let columns = "day DATE, millis TIMESTAMP(6), micros TIMESTAMP(3), nanos TIMESTAMP(6), zoned TIMESTAMP_LTZ(3), opens TIME(3),
            closes TIME(6), days ARRAY<DATE>, price DECIMAL(6, 2), rate DECIMAL(8, 4), share INT, body STRING";
        let values = "day; millis; micros IS NULL; nanos; CAST(zoned AS TIMESTAMP(3)); opens; closes; days[1]; price; rate; share; body";
        assert_eq!(
            read(&format!("({columns}) WITH ({options})"), values),
            "2026-01-01 2026-01-01 10:00:00.123 true 2026-01-01 10:00:00.123456 2026-01-01 10:00:00.5 01:00:00.5 02:00:00.000001 \
             1970-01-02 12.34 -1.2340 7 long text"
        );
        // a time can still be read as the number that it is stored as
        assert_eq!(read(&format!("(day INT, millis BIGINT) WITH ({options})"), "day; millis"), "20454 1767261600123");
        assert_eq!(read(&format!("(price STRING, rate STRING) WITH ({options})"), "price; rate"), "12.34 -1.234");

        let lines = format!("(id INT, line INT, n INT) WITH ({})", table("debezium-avro-keys", "debezium-avro"));
        assert_contains(&read(&lines, "sum(n)"), "offset 1: \"before\" seems to have only the key");
        let columns = "id INT, at TIMESTAMP(6), db STRING METADATA FROM 'value.source.database'";
        let changes = format!("({columns}) WITH ({})", table("debezium-json", "debezium-json"));
        assert_eq!(read(&changes, "id; at; db"), "1 2026-01-01 10:00:00.123");
    });
}

/// Starts a registry that gives each schema the id 7. Returns its address, and the last schema that was sent for each subject.
fn recording_registry() -> (String, Arc<Mutex<BTreeMap<String, Value>>>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let subjects = Arc::<Mutex<BTreeMap<String, Value>>>::default();
    let noted = Arc::clone(&subjects);
    let register = move |uri: Uri, body: String| async move {
        let subject = uri.path().split('/').nth(2).unwrap().to_owned();
        noted.lock().unwrap().extend(serde_json::from_str(&body).ok().map(|schema| (subject, schema)));
        r#"{"id":7}"#
    };
    listener.set_nonblocking(true).unwrap();
    std::thread::spawn(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            axum::serve(listener, Router::new().fallback(register)).await.unwrap();
        });
    });
    (address, subjects)
}

#[test]
fn written_records_are_those_that_confluents_deserializers_have_read() {
    let cluster = Cluster::start(json!({}));
    let (registry, subjects) = recording_registry();
    let text = include_str!("foreign_confluent/write.sql").replace("'REGISTRY'", &format!("'{registry}'"));
    assert_eq!(run(&text.replace("'BROKER'", &format!("'{}'", cluster.broker.address()))), "");
    for (subject, expected) in fixture("written.json").as_object().unwrap() {
        let (topic, part) = subject.rsplit_once('-').unwrap();
        let raw = format!("(value BYTES, key BYTES METADATA) WITH ({}, 'format' = 'raw')", cluster.topic(topic));
        let written = read(&raw, &format!("encode(\"{part}\", 'hex')"));
        assert_eq!(written, format!("0000000007{}", expected["body"].as_str().unwrap()), "{subject}");
        let registered = subjects.lock().unwrap()[subject].clone();
        assert_eq!(
            registered["schemaType"].as_str().unwrap_or("AVRO"),
            expected["schemaType"].as_str().unwrap_or("AVRO")
        );
        let parse = |schema: &Value| serde_json::from_str::<Value>(schema["schema"].as_str().unwrap()).ok();
        assert_eq!(parse(&registered), parse(expected), "{subject}");
    }
}

#[test]
fn a_copied_header_does_not_hide_the_schema_id_that_is_written() {
    let cluster = Cluster::start(json!({}));
    let headers = |more: &str| json!({ "value": "31", "headers": { "__value_schema_id": "0000000001", more: "00" } });
    cluster.fill("in", &json!([headers("a"), { "value": "32" }, headers("b")]));
    cluster.broker.create_topic("out", 1).unwrap();
    let columns = "(n STRING, headers MAP<STRING, BYTES> METADATA)";
    let sink = cluster.topic("out").replace(", 'scan.bounded.mode' = 'latest-offset'", "");
    let text = format!(
        "CREATE TABLE r {columns} WITH ({}, 'format' = 'raw');
         CREATE TABLE w {columns} WITH ({sink}, 'format' = 'json', 'schema.registry.url' = '{}'); INSERT INTO w SELECT * FROM r;",
        cluster.topic("in"),
        recording_registry().0
    );
    assert_eq!(run(&text), "");
    let written =
        format!("(n BYTES, headers MAP<STRING, BYTES> METADATA) WITH ({}, 'format' = 'raw')", cluster.topic("out"));
    assert_eq!(read(&written, "array_to_string(map_keys(headers), '+')"), ", a, b");
}

#[test]
fn an_id_counts_in_the_context_of_its_subject() {
    let record = |first: &str, second: &str| {
        let fields = [first, second].map(|name| json!({ "name": name, "type": "int" }));
        json!({ "type": "record", "name": "Prices", "fields": fields }).to_string()
    };
    let outer = json!({ "type": "record", "name": "Outer", "fields": [{ "name": "p", "type": "Prices" }] }).to_string();
    let references = json!([{ "name": "Prices", "subject": "prices", "version": 1 }]);
    let cluster = Cluster::start(json!({
        "/schemas/ids/7": { "schema": outer, "references": references },
        // as for a subject that schema linking has copied into a context
        "/schemas/ids/7?subject=linked-value": { "schema": outer, "references": references, "subject": ":.eu:linked-value" },
        "/subjects/prices/versions/1": { "schema": record("cost", "price") },
        "/subjects/:.eu:prices/versions/1": { "schema": record("price", "cost") },
    }));
    let prices = |topic: &str, more: &str| {
        cluster.fill(topic, &json!([{ "value": "00000000071406" }]));
        let options = format!("{}, {}{more}", cluster.topic(topic), cluster.format("", "avro"));
        read(&format!("(p ROW<price INT, cost INT>) WITH ({options})"), "p.price; p.cost")
    };
    assert_eq!(prices("plain", ""), "3 10");
    assert_eq!(prices("linked", ""), "10 3");
    assert_eq!(prices("named", ", 'schema.registry.subject' = ':.eu:prices-value'"), "10 3");
    assert!(cluster.registry.take_asked().contains(&"/schemas/ids/7?subject=:.eu:prices-value".to_owned()));
}

#[test]
fn another_node_or_another_question_finds_the_schema() {
    let cluster = Cluster::start(json!({}));
    cluster.fill("t", &json!([{ "value": "00000000070e" }]));
    let closed = ClosedPort::new();
    let busy = Web::start(|_| (503, String::new()));
    for refusal in [403, 404] {
        let strict = Web::start(move |path| match path {
            "/schemas/ids/7" => (200, json!({ "schema": "\"int\"" }).to_string()),
            _ => (refusal, String::new()),
        });
        let urls = format!("http://{}, {},{}", closed.address, busy.address, strict.address);
        let table =
            format!("(n INT) WITH ({}, 'format' = 'avro', 'schema.registry.url' = '{urls}')", cluster.topic("t"));
        assert_eq!(read(&table, "n"), "7");
        assert_eq!(strict.take_asked()[..2], ["/schemas/ids/7?subject=t-value", "/schemas/ids/7"]);
        assert_eq!(busy.take_asked().len(), 1, "the node that has answered is asked first");
    }
}

#[test]
fn a_request_that_times_out_is_repeated() {
    let cluster = Cluster::start(json!({}));
    cluster.fill("t", &json!([{ "value": "00000000070e" }]));
    let record = |fields: Value| json!({ "type": "record", "name": "R", "fields": fields }).to_string();
    let [n, m] = [json!({ "name": "n", "type": "int" }), json!({ "name": "m", "type": "int", "default": 5 })];
    let [old, new] = [record(json!([n])), record(json!([n, m]))];
    let asked = Mutex::new(Vec::new());
    let slow = Web::start(move |path| {
        let mut asked = asked.lock().unwrap();
        if !asked.contains(&path.to_owned()) {
            asked.push(path.to_owned());
            return (408, String::new());
        }
        (200, json!({ "id": 8, "schema": if path.starts_with("/schemas/ids/7") { &old } else { &new } }).to_string())
    });
    let options = format!("{}, 'format' = 'avro', 'schema.registry.url' = '{}'", cluster.topic("t"), slow.address);
    assert_eq!(read(&format!("(n INT, m INT) WITH ({options})"), "n; m"), "7 5");
}

#[test]
fn a_login_stays_with_its_registry_and_a_certificate_needs_tls() {
    let cluster = Cluster::start(json!({ "/schemas/ids/7": { "schema": "\"int\"" } }));
    cluster.fill("t", &json!([{ "value": "00000000070e" }]));
    let elsewhere = cluster.registry.address.clone();
    let moved = Web::start_with(move |path| (307, Some(format!("{elsewhere}{path}")), String::new()));
    let with = |more: &str| {
        let options = format!("'format' = 'avro', 'schema.registry.url' = '{}'{more}", moved.address);
        read(&format!("(n INT) WITH ({}, {options})", cluster.topic("t")), "n")
    };
    assert_contains(&with(", 'schema.registry.token' = 'made-up'"), "a login is not sent to another origin");
    assert_eq!(cluster.registry.take_asked(), [""; 0]);
    assert_eq!(with(""), "7");

    assert_contains(&with(", 'schema.registry.ca-certificate' = 'a'"), "ca-certificate' has no effect");
    let identity = ", 'schema.registry.certificate.pem' = 'a', 'schema.registry.key.pem' = 'b'";
    assert_contains(&with(identity), "certificate.pem' has no effect");
}

#[test]
fn a_bad_record_among_several_kinds_costs_only_itself() {
    let guid = "0100000000000000000000000000000005";
    let mut responses = fixture("read.json");
    responses["/schemas/guids/00000000-0000-0000-0000-000000000005"] = json!({ "schema": "\"int\"" });
    let mut records = responses["protobuf-prefix"].as_array().unwrap().clone();
    let cut_off = format!("{}10", records[1]["value"].as_str().unwrap());
    records.insert(2, json!({ "value": cut_off }));
    records.insert(1, json!({ "value": "00", "headers": { "__value_schema_id": guid } }));
    let cluster = Cluster::start(responses);
    cluster.fill("t", &records.into());
    let table =
        |more: &str| format!("(id INT) WITH ({}, {}{more})", cluster.topic("t"), cluster.format("", "protobuf"));
    assert_contains(
        &read(&table(""), "id"),
        "offset 1: schema 00000000-0000-0000-0000-000000000005 is not in Protobuf",
    );
    assert_eq!(read(&table(", 'on_error' = 'skip'"), "id"), "1, 2, 3, 4");
}
