//! Generated JSON is copied with inferred columns through a topic, Parquet and PostgreSQL, and comes out as it went in.

use crate::support::kafka::create_topic;
use crate::support::pipeline::{Shape, run_with};
use crate::support::postgres::{Server, unique};
use chrono::{DateTime, NaiveDateTime};
use highwater::connector::builtin::Builtin;
use highwater_broker::{Broker, Config};
use rand::prelude::*;
use regex::{Captures, Regex};
use serde_json::Value;
use std::fs;

/// The values that a scalar field chooses from, in JSON.
const SCALARS: &[&[&str]] = &[
    &["null"],
    &["true", "false"],
    &["0", "-17", "9007199254740993", "-9223372036854775808"],
    &["1", "18446744073709551615"],
    &["1", "-12345678901234567890123456789012345678"],
    &["0.1", "2", "-1.5e-7", "0.30000000000000004", "1e21"],
    &["0.5", "12345678901234567.891", "0.12345678901234567890123", "9007199254740993"],
    &[r#""""#, r#""007""#, r#""null""#, r#""{\"a\":1}""#, r#""é\n\\😀""#, r#"" x ""#],
    &[r#""2026-01-02""#, r#""1.50""#, r#""10:00:00""#],
    &[r#""2026-03-01T10:00:00+01:00""#, r#""1969-12-31T23:59:59.123456Z""#],
    &[r#""2026-03-01T10:00:00""#, r#""2026-03-01 10:00:00.5""#],
    &[r#""2026-03-01T10:00:00.123456789Z""#],
    &[r#""2026-03-01T10:00:00""#, r#""2026-03-01T10:00:00-08:00""#],
    &["1", r#""1""#, "true", "[]", r#"{"A":[null]}"#],
    &["{}"],
    &["[]"],
];

const KEYS: &[&str] = &["id", "ID", "userName", "table", "a b", "a.b", "@type", "Größe", "it's", "a\\\"b", "", "value"];

/// The form that a field has in all records.
enum Form {
    Scalar(&'static [&'static str]),
    Array(Box<Form>),
    Map(Box<Form>),
    Object(Vec<(String, Form)>),
    Either(Box<[Form; 2]>),
}

impl Form {
    fn random(random: &mut StdRng, depth: usize) -> Form {
        let inner = |random: &mut StdRng| Form::random(random, depth - 1);
        match random.random_range(0..if depth == 0 { 1 } else { 6 }) {
            0 => Form::Scalar(SCALARS.choose(random).unwrap()),
            1 => Form::Array(Box::new(inner(random))),
            2 => Form::Map(Box::new(inner(random))),
            3 => Form::Either(Box::new([inner(random), inner(random)])),
            _ => {
                let keys: Vec<_> = KEYS.iter().filter(|_| random.random_bool(0.3)).collect();
                Form::Object(keys.into_iter().map(|key| (key.to_string(), inner(random))).collect())
            }
        }
    }

    fn value(&self, random: &mut StdRng) -> String {
        let inner =
            |form: &Form, random: &mut StdRng| if random.random_bool(0.1) { "null".into() } else { form.value(random) };
        let mut parts = Vec::new();
        let length = random.random_range(0..3);
        match self {
            Form::Scalar(values) => return values.choose(random).unwrap().to_string(),
            Form::Either(forms) => return forms.choose(random).unwrap().value(random),
            Form::Array(form) => {
                return format!("[{}]", Vec::from_iter((0..length).map(|_| inner(form, random))).join(","));
            }
            Form::Map(form) => {
                parts.extend(
                    (0..length).map(|n| format!("\"Sku{n}{}\":{}", random.random::<u16>(), inner(form, random))),
                );
            }
            Form::Object(fields) => {
                parts.extend(fields.iter().map(|(key, form)| format!("\"{key}\":{}", inner(form, random))));
                parts.retain(|_| random.random_bool(0.9));
                parts.shuffle(random);
            }
        }
        format!("{{{}}}", parts.join(","))
    }
}

/// The records of `text` in a form that is equal for equal values. Numbers become texts of their exact digits.
fn canonical_records(text: &str) -> Vec<Value> {
    let tokens = Regex::new(r#""(?:[^"\\]|\\.)*"|(-?)([0-9]+)\.?([0-9]*)(?:[eE]([-+]?[0-9]+))?"#).unwrap();
    let text = tokens.replace_all(text, |token: &Captures| {
        let Some(whole) = token.get(2) else { return token[0].to_owned() };
        let digits = format!("{}{}", whole.as_str(), &token[3]);
        let exponent = token.get(4).map_or(0, |exponent| exponent.as_str().parse::<i64>().unwrap());
        let exponent = exponent + whole.len() as i64 - digits.trim_end_matches('0').len() as i64;
        format!("\"number {}{}e{exponent}\"", &token[1], digits.trim_matches('0'))
    });
    text.lines().map(|line| canonical(serde_json::from_str(line).expect(line))).collect()
}

/// `value` with times as instants, and without null fields, which SQL does not tell from absent ones.
fn canonical(value: Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(key, value)| (key, canonical(value)))
            .collect(),
        Value::Array(elements) => elements.into_iter().map(canonical).collect(),
        Value::String(text) => {
            match (DateTime::parse_from_rfc3339(&text), text.replace(' ', "T").parse::<NaiveDateTime>()) {
                (Ok(instant), _) => format!("instant {}", instant.naive_utc()).into(),
                (_, Ok(local)) => format!("local {local}").into(),
                _ => text.into(),
            }
        }
        other => other,
    }
}

fn copy(from: &str, to: &str) {
    let text = format!(
        "SET 'schema_inference' = 'lossless'; CREATE TABLE src WITH ({from}); CREATE TABLE dst WITH ({to}) AS SELECT * FROM src;"
    );
    run_with(&text, &Builtin::default(), Shape::Threads(1)).1.unwrap();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn nested_json_passes_through_a_topic_parquet_and_postgres() {
    let name = unique("round_trip");
    Server::shared().sql(&format!("CREATE DATABASE {name}"));
    let url = Server::shared().database(&name);
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    let address = broker.address();
    for seed in highwater_testkit::seeds(highwater_testkit::depth(2, 50)) {
        let random = &mut StdRng::seed_from_u64(seed);
        // PostgreSQL has no column without a name
        let keys = KEYS.iter().filter(|key| !key.is_empty());
        let mut fields: Vec<_> = keys.map(|key| (key.to_string(), Form::random(random, 3))).collect();
        for (number, values) in SCALARS.iter().enumerate() {
            fields.push((format!("scalar{number}"), Form::Scalar(values)));
            fields.push((format!("array{number}"), Form::Array(Box::new(Form::Scalar(values)))));
        }
        let form = Form::Object(fields);
        let input: String =
            (0..30).map(|row| format!("{{\"row\":\"{row:02}\",{}\n", &form.value(random)[1..])).collect();
        let expected = canonical_records(&input);
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("in"), input).unwrap();

        let file = |name: &str, format: &str| {
            format!("'connector' = 'file', 'path' = '{}/{name}', 'format' = '{format}'", folder.path().display())
        };
        let topic = create_topic(&address, "round_trip", 1);
        let topic = format!(
            "'connector' = 'kafka', 'topic' = '{topic}', 'properties.bootstrap.servers' = '{address}', 'format' = 'json'"
        );
        let table = format!("'connector' = 'postgres', 'url' = '{url}', 'table-name' = 't{seed}'");
        let mut source = file("in", "json");
        for (name, written, read) in [
            ("topic", topic.clone(), format!("{topic}, 'scan.bounded.mode' = 'latest-offset'")),
            ("parquet", file("copy.parquet", "parquet"), file("copy.parquet", "parquet")),
            (
                "postgres",
                format!("{table}, 'sink.auto-create' = 'true'"),
                format!("{table}, 'scan.startup.mode' = 'snapshot'"),
            ),
        ] {
            copy(&source, &written);
            copy(&read, &file(name, "json"));
            let mut found = canonical_records(&fs::read_to_string(folder.path().join(name)).unwrap());
            found.sort_by_key(|record| record["row"].to_string());
            assert_eq!(found.len(), expected.len(), "seed {seed}, after {name}");
            for (found, expected) in found.iter().zip(&expected) {
                for key in [found, expected].into_iter().flat_map(|record| record.as_object().unwrap().keys()) {
                    assert_eq!(found[key], expected[key], "seed {seed}, after {name}, field {key}");
                }
            }
            source = read;
        }
    }
}
