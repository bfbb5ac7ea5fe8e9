//! Schemas with a rule for client-side encryption: sinks refuse them, and sources refuse to read an encrypted field.

use super::{Cluster, assert_contains, read, run};
use serde_json::{Value, json};

/// The registry's answer for schema 1, whose fields with the tag PII are encrypted.
fn encrypted(kind: &str, text: &str) -> Value {
    let rule = json!({ "name": "hide", "kind": "TRANSFORM", "type": "ENCRYPT", "mode": "WRITEREAD", "tags": ["PII"] });
    json!({ "id": 1, "schemaType": kind, "schema": text, "ruleSet": { "domainRules": [rule] } })
}

/// A cluster whose topic `t` has `schema` as its newest, and one record of it with this `body` in hexadecimal digits.
fn cluster(schema: &Value, body: &str) -> Cluster {
    let cluster = Cluster::start(json!({ "/schemas/ids/1": schema, "/subjects/t-value/versions/latest": schema }));
    cluster.fill("t", &json!([{ "value": format!("0000000001{}", body.replace(' ', "")) }]));
    cluster
}

fn table(cluster: &Cluster, columns: &str, format: &str) -> String {
    format!("({columns}) WITH ({}, {})", cluster.topic("t"), cluster.format("", format))
}

/// A payment in Avro. Only the holder's name has a tag, and not the shop's.
fn payment() -> Value {
    let holder =
        json!([{ "name": "name", "type": "string", "confluent:tags": ["PII"] }, { "name": "age", "type": "int" }]);
    let holder = json!({ "type": "record", "name": "Holder", "fields": holder });
    let fields = json!([{ "name": "name", "type": "string" }, { "name": "holder", "type": holder }]);
    json!({ "type": "record", "name": "Payment", "fields": fields })
}

const PAYMENT: &str = "0261 0278 0e";
const COLUMNS: &str = "name STRING, holder ROW<name STRING, age INT>";
const OTHER_COLUMNS: &str = "name STRING, holder ROW<age INT>";
const REFUSAL: &str = "rule \"hide\" encrypts field \"name\"";

#[test]
fn a_source_reads_only_the_fields_that_are_not_encrypted() {
    let protobuf =
        "syntax = 'proto3'; import 'confluent/meta.proto'; message Payment { string name = 1; Holder holder = 2; }
        message Holder { string name = 1 [(confluent.field_meta).tags = 'PII']; int32 age = 2; }";
    let name = json!({ "oneOf": [{ "type": "null" }, { "type": "string", "confluent:tags": ["PII"] }] });
    let json_schema = json!({
        "properties": { "name": { "type": "string" }, "holder": { "$ref": "#/$defs/holder" } },
        "$defs": { "holder": { "properties": { "name": name, "age": { "type": "integer" } } } },
    });
    let json = hex::encode(r#"{"name": "a", "holder": {"name": "x", "age": 7}}"#);
    for (format, text, body) in [
        ("avro", payment().to_string(), PAYMENT),
        ("protobuf", protobuf.to_owned(), "00 0a0161 1205 0a0178 1007"),
        ("json", json_schema.to_string(), &json),
    ] {
        let cluster = cluster(&encrypted(&format.to_uppercase(), &text), body);
        assert_contains(&read(&table(&cluster, COLUMNS, format), "holder.name"), REFUSAL);
        assert_eq!(read(&table(&cluster, COLUMNS, format), "name"), "a", "{format}");
        assert_eq!(read(&table(&cluster, OTHER_COLUMNS, format), "name; holder.age"), "a 7", "{format}");
        // It is no bad record, which `on_error` could drop.
        let lenient = table(&cluster, "holder VARIANT", format).replace("'format'", "'on_error' = 'skip', 'format'");
        assert_contains(&read(&lenient, "holder"), REFUSAL);
    }
}

#[test]
fn the_rows_of_changes_are_checked() {
    let sides = json!([
        { "name": "before", "type": ["null", payment()] }, { "name": "after", "type": ["null", "Payment"] }, { "name": "op", "type": "string" }
    ]);
    let envelope = json!({ "type": "record", "name": "Envelope", "fields": sides }).to_string();
    let cluster = cluster(&encrypted("AVRO", &envelope), &format!("00 02 {PAYMENT} 0263"));
    let changes = table(&cluster, COLUMNS, "debezium-avro");
    assert_contains(&read(&changes, "holder.name"), REFUSAL);
    assert_eq!(read(&changes, "name"), "a");
}

#[test]
fn a_rule_says_which_fields_it_encrypts() {
    let name_with = |edit: fn(&mut Value)| {
        let mut schema = encrypted("AVRO", &payment().to_string());
        edit(&mut schema);
        read(&table(&cluster(&schema, PAYMENT), OTHER_COLUMNS, "avro"), "name; holder.age")
    };
    assert_contains(
        &name_with(|schema| schema["metadata"] = json!({ "tags": { "**.age": ["PII"] } })),
        "field \"age\"",
    );
    assert_eq!(name_with(|schema| schema["metadata"] = json!({ "tags": { "**.age": ["PUBLIC"] } })), "a 7");
    assert_contains(&name_with(|schema| schema["ruleSet"]["domainRules"][0]["tags"] = json!([])), REFUSAL);
    let of_payload =
        |schema: &mut Value| schema["ruleSet"] = json!({ "encodingRules": [{ "type": "ENCRYPT_PAYLOAD" }] });
    assert_contains(&name_with(of_payload), "encrypts the whole record");
    let disabled = |schema: &mut Value| {
        schema["ruleSet"] = json!({ "domainRules": [{ "type": "ENCRYPT", "disabled": true }, { "type": "CEL" }] });
    };
    assert_eq!(name_with(disabled), "a 7");
}

#[test]
fn a_sink_writes_nothing_under_a_subject_with_a_rule() {
    let schema = encrypted("AVRO", &payment().to_string());
    let plain = json!({ "id": 2, "schema": payment().to_string() });
    let write = |newest: &Value, own: &Value, more: &str| {
        let cluster = Cluster::start(json!({
            "/schemas/ids/1": schema, "/schemas/ids/2": plain, "/subjects/t-value/versions/latest": newest,
            "/subjects/t-value": own, "/subjects/t-value/versions": own,
        }));
        cluster.fill("t", &json!([]));
        let sink = table(&cluster, COLUMNS, "avro").replace("'scan.bounded.mode' = 'latest-offset', ", more);
        let error = run(&format!("CREATE TABLE t {sink}; INSERT INTO t VALUES ('a', ROW('x', 7));"));
        (error, read(&format!("(value BYTES) WITH ({}, 'format' = 'raw')", cluster.topic("t")), "encode(value, 'hex')"))
    };
    let registers = "'schema.registry.auto-register' = 'true', ";
    // An older version without the rule is no way around it, and a new one inherits it or gets it from the registry's configuration.
    for (newest, own, more) in [
        (&schema, &plain, ""),
        (&schema, &plain, registers),
        (&json!({}), &schema, registers),
        (&plain, &plain, "'schema.registry.id' = '1', "),
    ] {
        let (error, written) = write(newest, own, more);
        assert_contains(&error, "has the encryption rule \"hide\"");
        assert_eq!(written, "");
    }
    let written = format!("0000000002{}", PAYMENT.replace(' ', ""));
    assert_eq!(write(&schema, &plain, "'schema.registry.id' = '2', "), (String::new(), written));
}
