//! The subject is the contract: it gives the columns of a table, and the values of fields that a record's own schema lacks.

use super::{Cluster, assert_contains, read, run};
use serde_json::{Value, json};

/// A registry in which the subjects have these versions, whose ids count from 1, and topics with these values in hexadecimal digits.
fn cluster(kind: &str, subjects: &[(&str, &[String])], topics: &[(&str, &[&str])]) -> Cluster {
    let (mut responses, mut id) = (json!({}), 0);
    for (subject, versions) in subjects {
        for (index, text) in versions.iter().enumerate() {
            id += 1;
            let response = json!({ "id": id, "schema": text, "schemaType": kind });
            for path in [format!("/schemas/ids/{id}"), format!("/subjects/{subject}/versions/{}", index + 1)] {
                responses[path] = response.clone();
            }
            responses[format!("/subjects/{subject}/versions/latest")] = response;
        }
        responses[format!("/subjects/{subject}/versions")] = (1..=versions.len()).collect();
    }
    let cluster = Cluster::start(responses);
    for (topic, values) in topics {
        cluster.fill(topic, &values.iter().map(|value| json!({ "value": value.replace(' ', "") })).collect());
    }
    cluster
}

fn record(name: &str, fields: Value) -> String {
    json!({ "type": "record", "name": name, "fields": fields }).to_string()
}

fn table(cluster: &Cluster, columns: &str, format: &str) -> String {
    format!("{columns} WITH ({}, {})", cluster.topic("t"), cluster.format("", format))
}

#[test]
fn old_avro_records_get_the_defaults_and_aliases_of_the_subject() {
    let id = json!({ "name": "id", "type": "long" });
    let currency = |default| json!({ "name": "currency", "type": "string", "default": default });
    let customer = json!({ "name": "customer", "type": "string", "aliases": ["client"] });
    let versions = [
        record("Order", json!([id, { "name": "client", "type": "string" }])),
        record("Order", json!([id, customer, currency("EUR")])),
        record("Order", json!([id, customer, currency("USD")])),
    ];
    // the old producer has written last
    let cluster =
        cluster("AVRO", &[("t-value", &versions)], &[("t", &["0000000002 04 0262 0258", "0000000001 02 0261"])]);
    for columns in ["", "(id BIGINT, customer STRING, currency STRING)"] {
        assert_eq!(read(&table(&cluster, columns, "avro"), "id; customer; currency"), "1 a USD, 2 b X");
    }
    let pinned = table(&cluster, "", "avro").replace("'format'", "'schema.registry.id' = '2', 'format'");
    assert_eq!(read(&pinned, "id; currency"), "1 EUR, 2 X");
}

#[test]
fn protobuf_fields_are_found_by_their_numbers_under_any_of_their_names() {
    let message = |fields: &str| format!("syntax = 'proto3'; message Order {{ int64 id = 1; {fields} }}");
    let versions = [
        message("int32 amount = 2; string tag = 3;"),
        message("int64 cents = 2; repeated string tag = 3; bool is_test = 4; optional string note = 5;"),
    ];
    let cluster = cluster(
        "PROTOBUF",
        &[("t-value", &versions)],
        &[("t", &["0000000001 00 0801 100a 1a0161", "0000000002 00 0802 1014 2001"])],
    );
    let inferred = table(&cluster, "", "protobuf");
    assert_eq!(read(&inferred, "id; cents; cardinality(tag); is_test; note"), "1 10 1 false, 2 20 0 true");
    assert_eq!(read(&table(&cluster, "(id BIGINT, amount BIGINT)", "protobuf"), "id; amount"), "1 10, 2 20");
}

#[test]
fn an_empty_topic_and_one_with_several_types_of_records_get_all_their_columns() {
    let one = |name: &str, field: &str| [record(name, json!([{ "name": field, "type": "long" }]))];
    let subjects: [(&str, &[String]); 3] =
        [("Paid", &one("Paid", "cents")), ("Sent", &one("Sent", "grams")), ("empty-value", &one("E", "n"))];
    let cluster = cluster("AVRO", &subjects, &[("t", &["0000000001 02", "0000000002 04"]), ("empty", &[])]);
    assert_eq!(read(&table(&cluster, "", "avro"), "coalesce(cents, 0); coalesce(grams, 0)"), "0 2, 1 0");
    assert_eq!(read(&table(&cluster, "", "avro").replace("'t'", "'empty'"), "n"), "");
}

#[test]
fn a_json_schema_gives_types_and_columns() {
    let properties = r##"{"type": "object", "properties": {"price": {"$ref": "#/$defs/n"}, "coupon": {"type": ["null", "string"]}},
        "$defs": {"n": {"type": "number"}}}"##;
    let cluster = cluster(
        "JSON",
        &[("t-value", &[properties.to_owned()])],
        &[("t", &[&format!("0000000001{}", hex::encode(r#"{"price": 10}"#))])],
    );
    let definition = table(&cluster, "", "json");
    assert_eq!(read(&definition, "price / 4; coupon"), "2.5");
    let copy = format!(
        "CREATE TABLE t {definition}; CREATE TABLE out (n BIGINT) WITH ('connector' = 'memory'); INSERT INTO out SELECT * FROM t;"
    );
    assert!(run(&copy).contains("the query gives 2 columns, but 1 of 'out' are written"));
}

#[test]
fn columns_are_inferred_over_all_topics_and_beside_metadata() {
    let [one, other] = [r#"{"a": 1}"#, r#"{"b": 2}"#].map(hex::encode);
    let cluster = cluster("JSON", &[], &[("t", &[&one]), ("t2", &[&other])]);
    for topics in ["'topic' = 't;t2'", "'topic-pattern' = 't.*'"] {
        let options = cluster.topic("t").replace("'topic' = 't'", topics);
        let definition = format!("(topic STRING METADATA VIRTUAL) WITH ({options}, 'format' = 'json')");
        assert_eq!(read(&definition, "topic; a; b"), "t 1, t2 2");
    }
    let none =
        format!("WITH ({}, 'format' = 'json')", cluster.topic("t").replace("'topic' = 't'", "'topic-pattern' = 'u.*'"));
    assert_contains(&read(&none, "a"), "have no records");
}

#[test]
fn debeziums_number_without_a_fixed_scale_is_a_decimal() {
    let name = "io.debezium.data.VariableScaleDecimal";
    let fields = json!([{ "name": "scale", "type": "int" }, { "name": "value", "type": "bytes" }]);
    let number = json!({ "type": "record", "name": name, "fields": fields, "connect.name": name });
    let row = json!({ "type": "record", "name": "Value", "fields": [{ "name": "total", "type": number }] });
    let sides = json!([{ "name": "before", "type": ["null", row] }, { "name": "after", "type": ["null", "Value"] }, { "name": "op", "type": "string" }]);
    let cluster =
        cluster("AVRO", &[("t-value", &[record("Envelope", sides)])], &[("t", &["0000000001 00 02 06 043039 0263"])]);
    assert_eq!(read(&table(&cluster, "", "debezium-avro"), "CAST(total AS DECIMAL(6, 3))"), "12.345");
}
