//! Events of Debezium that lack values, or whose schema says how values are encoded.

use super::{assert_contains, read, run};
use crate::support::pipeline::{SHAPES, run_with, sorted};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

const PLACEHOLDER: &str = "__debezium_unavailable_value";

/// A file with `events`, and the definition of a table with `columns` and further `options` that reads it.
fn table_of(events: &[Value], columns: &str, options: &str) -> (tempfile::NamedTempFile, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), events.iter().map(|event| format!("{event}\n")).collect::<String>()).unwrap();
    let path = file.path().display();
    let definition =
        format!("({columns}) WITH ('connector' = 'file', 'path' = '{path}', 'format' = 'debezium-json'{options})");
    (file, definition)
}

/// The `values` of the final rows of a table with `columns` and further `options`, whose file has `events`.
fn read_events(events: &[Value], columns: &str, options: &str, values: &str) -> String {
    let (_file, definition) = table_of(events, columns, options);
    read(&definition, values)
}

fn event(op: &str, before: &Value, after: &Value) -> Value {
    json!({ "op": op, "before": before, "after": after, "source": { "connector": "postgresql" } })
}

fn insert(row: &Value) -> Value {
    event("c", &Value::Null, row)
}

fn delete(row: &Value) -> Value {
    event("d", row, &Value::Null)
}

#[test]
fn a_delete_with_only_a_key_is_bad_and_a_whole_row_with_blanks_is_not() {
    const COLUMNS: &str = "id INT, line INT, n INT, note STRING, at TIMESTAMP_LTZ(3)";
    const ONLY_KEY: &str = "\"before\" seems to have only the key";
    let row = |id: i32| json!({ "id": id, "line": 1, "n": 5, "note": "a", "at": "2026-01-01T00:00:00Z" });
    let blank = |id: i32| json!({ "id": id, "line": 1, "n": 0, "note": "", "at": "1970-01-01T00:00:00Z" });
    let sum = |events: &[Value], options: &str| read_events(events, COLUMNS, options, "sum(n)");
    let added = [insert(&row(1)), insert(&row(2))];
    let with = |more: &[Value]| [&added, more].concat();
    for key in [blank(1), json!({ "id": 1, "line": 1, "n": null }), json!({ "id": 1, "n": 0, "note": "" })] {
        assert_contains(&sum(&with(&[delete(&key)]), ""), &format!("line 3: {ONLY_KEY}"));
    }
    assert_eq!(sum(&with(&[insert(&blank(3)), delete(&blank(3))]), ""), "10");
    assert_eq!(sum(&with(&[insert(&blank(1)), delete(&blank(1))]), ""), "10");
    // a row from before the start, which is replaced; the records before a bad one are decoded twice
    let replaced = with(&[event("u", &blank(3), &row(3)), json!({ "op": "x" })]);
    assert_eq!(sum(&replaced, ", 'on_error' = 'skip'"), "15");

    assert_eq!(
        sum(&[json!({ "op": "c", "after": row(1) }), json!({ "op": "d", "before": blank(1) })], ""),
        "5",
        "no database"
    );

    // a whole row that is forgotten by then, and the only one with blanks
    let many = (2..=10_000).map(|id| insert(&row(id)));
    let many: Vec<Value> = [insert(&blank(1))].into_iter().chain(many).chain([delete(&blank(1))]).collect();
    assert_eq!(sum(&many, ""), "49995");
    assert_eq!(sum(&with(&[delete(&blank(1))]), ", 'debezium.whole-rows' = 'true'"), "10");
    assert_eq!(read_events(&many, &format!("{COLUMNS}, PRIMARY KEY (id) NOT ENFORCED"), "", "sum(n)"), "49995");
}

#[test]
fn the_source_or_the_schema_tells_a_key_from_a_whole_row() {
    let count = |events: &[Value]| read_events(events, "id INT, n INT", "", "count(n)");
    let row = |n: Value| json!({ "id": 1, "n": n });
    let added = insert(&row(json!(5)));
    let alone = row(Value::Null);
    assert_eq!(count(&[insert(&alone), delete(&alone)]), "0");
    assert_eq!(count(&[event("u", &alone, &row(json!(5)))]), "1");
    assert_contains(&count(&[delete(&alone)]), "seems to have only the key");

    let of_mysql = json!({ "op": "d", "before": alone, "source": { "connector": "mysql" } });
    assert_eq!(count(&[added.clone(), added.clone(), of_mysql]), "2");

    let with_schema = |n: Value, before: Value| {
        let schema = json!({ "fields": [{ "field": "before", "fields": [{ "field": "id", "optional": false }, n] }] });
        count(&[added.clone(), added.clone(), json!({ "schema": schema, "payload": delete(&row(before)) })])
    };
    assert_eq!(with_schema(json!({ "field": "n", "optional": true }), json!(0)), "2");
    assert_contains(
        &with_schema(json!({ "field": "n", "optional": true, "default": 0 }), json!(0)),
        "seems to have only",
    );
    assert_contains(
        &with_schema(json!({ "field": "n", "optional": false }), Value::Null),
        "\"before\" has only the key",
    );
}

#[test]
fn the_placeholder_of_an_unchanged_value_never_becomes_a_value() {
    let text = PLACEHOLDER;
    for (kind, value, placeholder, shown, expected) in [
        ("STRING", json!("long"), json!(text), "v", "long"),
        ("BYTES", json!("6869"), json!(hex::encode(text)), "encode(v, 'hex')", "6869"),
        ("ARRAY<STRING>", json!(["long"]), json!([text]), "v[1]", "long"),
        ("ARRAY<BIGINT>", json!([7]), json!(text.as_bytes()), "v[1]", "7"),
        ("MAP<STRING, STRING>", json!({ "k": "long" }), json!({ text: text }), "v['k']", "long"),
    ] {
        let columns = format!("id INT, n INT, v {kind}, PRIMARY KEY (id) NOT ENFORCED");
        let old = json!({ "id": 1, "n": 1, "v": value });
        let new = json!({ "id": 1, "n": 2, "v": placeholder });
        let update =
            |before: &Value, values: &str| read_events(&[insert(&old), event("u", before, &new)], &columns, "", values);
        assert_eq!(update(&old, &format!("n; {shown}")), format!("2 {expected}"));
        for before in [&Value::Null, &json!({ "id": 1 }), &new] {
            assert_eq!(update(before, &format!("n; {shown}")), format!("2 {expected}"));
        }
        let alone = read_events(&[event("u", &Value::Null, &new)], &columns, "", shown);
        assert_contains(
            &alone,
            "line 1: a change of the row with id = 1 leaves out the large, unchanged value of column \"v\"",
        );
        assert_eq!(update(&Value::Null, "n"), "2", "the column is not read");
    }
    let events = [insert(&json!({ "id": 1, "v": "long" })), delete(&json!({ "id": 1, "v": text }))];
    assert_contains(&read_events(&events, "id INT, v STRING", "", "v"), "line 2: column \"v\" has");
    assert_eq!(read_events(&events, "id INT, v STRING, PRIMARY KEY (id) NOT ENFORCED", "", "count(v)"), "0");
}

#[test]
fn omitted_values_follow_their_row_through_updates_and_new_keys() {
    const COLUMNS: &str =
        "id INT, a STRING NOT NULL, b STRING, c STRING, ab AS a || b, big AS upper(c), PRIMARY KEY (id) NOT ENFORCED";
    let seed = highwater_testkit::seed();
    let mut random = StdRng::seed_from_u64(seed);
    let mut rows: BTreeMap<u32, [String; 3]> = BTreeMap::new();
    let mut events = Vec::new();
    for turn in 0..300 {
        let [id, other] = [(); 2].map(|()| random.random_range(0..20));
        let mut values = ["a", "b", "c"].map(|name| format!("{name}{turn}"));
        let mut after = json!({ "id": id, "a": values[0], "b": values[1], "c": values[2] });
        let Some(old) = rows.remove(&id) else {
            events.push(insert(&after));
            rows.insert(id, values);
            continue;
        };
        if turn % 10 == 0 {
            events.push(delete(&json!({ "id": id })));
            continue;
        }
        for (column, name) in ["a", "b", "c"].into_iter().enumerate().filter(|_| random.random_bool(0.8)) {
            after[name] = PLACEHOLDER.into();
            values[column].clone_from(&old[column]);
        }
        let new_id = if rows.contains_key(&other) { id } else { other };
        after["id"] = new_id.into();
        events.push(event("u", &if new_id == id { Value::Null } else { json!({ "id": id }) }, &after));
        rows.insert(new_id, values);
    }
    let (_file, table) = table_of(&events, COLUMNS, "");
    let mut expected: Vec<String> =
        rows.iter().map(|(id, [a, b, c])| format!("\"{id}_{a}_{b}_{a}{b}_{}\"", c.to_uppercase())).collect();
    expected.sort();
    for shape in SHAPES {
        for settings in ["", "SET 'tick' = '20 rows';", "SET 'tick' = '20 rows'; SET 'state_memory' = '0';"] {
            let text = format!(
                "{settings} CREATE TABLE t {table}; CREATE TABLE out (v STRING) WITH ('connector' = 'memory');
                 INSERT INTO out SELECT concat_ws('_', CAST(id AS STRING), a, b, ab, big) FROM t EMIT FINAL;"
            );
            let sink = MemorySink::new();
            run_with(&text, &Builtin::default().with_sink("out", Arc::new(sink.clone())), shape).1.unwrap();
            assert_eq!(sorted(&sink), expected, "{shape:?} {settings}");
        }
    }
}

#[test]
fn a_value_that_cannot_be_filled_in_makes_a_bad_record() {
    const COLUMNS: &str = "id INT, n INT, v STRING, size AS length(v) + n, PRIMARY KEY (id) NOT ENFORCED";
    let update = |id: i32| event("u", &json!({ "id": id }), &json!({ "id": id, "n": 2, "v": PLACEHOLDER }));
    let events = [insert(&json!({ "id": 1, "n": 1, "v": "long" })), update(7), update(1)];
    assert_eq!(read_events(&events, COLUMNS, ", 'on_error' = 'skip'", "id; n; v; size"), "1 2 long 6");
    assert_eq!(read_events(&events, COLUMNS, ", 'on_error' = 'skip'", "size"), "5");
    let computed = read_events(&[events[0].clone(), update(1)], COLUMNS, "", "size");
    assert_contains(&computed, "column \"v\", from which \"size\" is computed");
    let (_file, table) = table_of(&events, COLUMNS, ", 'on_error' = 'dead_letter(out)'");
    let letters = run(&format!(
        "CREATE TABLE out (reason STRING) WITH ('connector' = 'memory'); CREATE TABLE t {table};
         CREATE TABLE nowhere (v STRING) WITH ('connector' = 'blackhole'); INSERT INTO nowhere SELECT v FROM t;"
    ));
    assert_contains(&letters, "the row with id = 7");
}

#[test]
fn an_embedded_schema_says_how_bytes_and_nested_values_are_encoded() {
    let decimal =
        json!({ "type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": { "scale": "2" } });
    let fields = json!([
        { "field": "raw", "type": "bytes" },
        { "field": "digits", "type": "string" },
        { "field": "times", "type": "array", "items": { "type": "int64", "name": "io.debezium.time.Timestamp" } },
        { "field": "prices", "type": "map", "keys": { "type": "string" }, "values": decimal },
    ]);
    let row = json!({ "raw": "abcd", "digits": "abcd", "times": [1767261600123_i64], "prices": { "a": "BNI=" } });
    let schema = json!({ "type": "struct", "fields": [{ "field": "after", "type": "struct", "fields": fields }] });
    let columns = "raw BYTES, digits BYTES, times ARRAY<TIMESTAMP(6)>, prices MAP<STRING, DECIMAL(6, 2)>";
    let values = "encode(raw, 'hex'); encode(digits, 'hex'); times[1]; prices['a']";
    let read = read_events(&[json!({ "schema": schema, "payload": insert(&row) })], columns, "", values);
    assert_eq!(read, "69b71d abcd 2026-01-01 10:00:00.123 12.34");
}

#[test]
fn a_decimal_that_is_declared_as_a_string_has_its_digits() {
    let read = |name: &str, value: Value| {
        let fields = json!([{ "field": "v", "name": name, "parameters": { "scale": "2" } }]);
        let schema = json!({ "type": "struct", "fields": [{ "field": "after", "type": "struct", "fields": fields }] });
        let event = json!({ "schema": schema, "payload": insert(&json!({ "v": value })) });
        read_events(&[event], "v STRING", "", "v")
    };
    let fixed = "org.apache.kafka.connect.data.Decimal";
    assert_eq!(read(fixed, json!("BNI=")), "12.34");
    assert_eq!(read(fixed, json!("/w==")), "-0.01");
    // 2 to the power of 136
    assert_eq!(read(fixed, json!("AQAAAAAAAAAAAAAAAAAAAAAA")), "871122859317602466466238995025326621327.36");
    assert_eq!(read(fixed, json!(12.5)), "12.5");
    assert_contains(&read(fixed, json!("?")), "cannot read \"?\" as a decimal");
    assert_eq!(read("io.debezium.data.VariableScaleDecimal", json!({ "scale": 3, "value": "+y4=" })), "-1.234");
}

#[test]
fn a_time_is_never_read_in_the_unit_of_another_kind() {
    let read = |name: &str, column: &str| {
        let fields = json!([{ "field": "v", "type": "int64", "name": format!("io.debezium.time.{name}") }]);
        let schema = json!({ "type": "struct", "fields": [{ "field": "after", "type": "struct", "fields": fields }] });
        let event = json!({ "schema": schema, "payload": insert(&json!({ "v": 20_454 })) });
        read_events(&[event], &format!("v {column}"), "", "v")
    };
    assert_eq!(read("Date", "TIMESTAMP(3)"), "2026-01-01 00:00:00");
    assert_contains(&read("Date", "TIME"), "20454 is a DATE by its schema");
    assert_contains(&read("Timestamp", "DATE"), "20454 is a TIMESTAMP by its schema");
    assert_contains(&read("MicroTime", "TIMESTAMP"), "20454 is a TIME by its schema");
}
