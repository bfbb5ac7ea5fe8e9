//! Inferred types keep the values of JSON, and queries can compute with them.

use super::{Files, JSON, assert_says, check_inferred};
use std::fs;

fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(|number| line(number) + "\n").collect()
}

#[test]
fn objects_with_ids_as_keys_are_maps() {
    let text = lines(20, |n| {
        let name = char::from(b'a' + n as u8);
        format!(
            r#"{{"a":{{"sku{n}":1}},"b":{{"17":{{"x":1}}}},"c":{{"{name}":"x"}},"d":{{"p50":1,"p90":2,"p99":3}},"e":{{}}}}"#
        )
    });
    let expected = "a MAP<STRING, BIGINT>, b MAP<STRING, ROW<x BIGINT>>, c MAP<STRING, STRING>, \
                    d ROW<p50 BIGINT, p90 BIGINT, p99 BIGINT>, e VARIANT";
    check_inferred(&[&text], JSON, expected, &[]);
}

#[test]
fn values_are_rounded_only_for_queries_that_compute_with_them() {
    let record = r#"{"at":"2026-03-01T10:00:00.123456789+01:00","x":0.12345678901234567891}"#;
    let files = Files::new(&[record]);
    assert_eq!(files.query("", JSON, "SELECT at, t.x FROM t").0, record);
    let (rows, said) =
        files.query("", JSON, "SELECT hour(at AT TIME ZONE 'Europe/Berlin') AS h, round(x, 1) AS r FROM t");
    assert_eq!(rows, r#"{"h":10,"r":0.1}"#, "{said}");
    assert_says(&said, &["loses nanoseconds", "DOUBLE, which rounds"]);
}

#[test]
fn queries_compute_with_instants_maps_and_variants() {
    let files = Files::new(&[lines(4, |n| {
        let mixed = ["1", "\"1\"", "{\"a\":1}", "\"x\""][n];
        format!(r#"{{"at":"2026-03-01T10:0{n}:00+01:00","cart":{{"sku{n}":{n}}},"big":{{"SKU_{n}":1}},"v":{mixed}}}"#)
    })]);
    let watermark = "(WATERMARK FOR at AS at - INTERVAL '1' SECOND)";
    for (query, expected) in [
        (
            "SELECT cart.sku1 + 1 AS a, v LIKE '%1%' AS c, at > TIMESTAMP '2026-03-01 09:00:00' AS d FROM t WHERE minute(at) = 1",
            r#"{"a":2,"c":true,"d":true}"#,
        ),
        (
            "SELECT minute(window_start) AS m, count(*) AS n FROM tumble(t, at, INTERVAL '2' MINUTE) GROUP BY window_start",
            r#"{"m":0,"n":2} {"m":2,"n":2}"#,
        ),
    ] {
        let (rows, said) = files.query(watermark, JSON, query);
        assert_eq!(rows, expected, "{query}: {said}");
    }
    assert_says(&files.query("", JSON, "SELECT cart.* FROM t").1, &["error", "cart"]);
}

#[test]
#[cfg(feature = "delta")]
fn an_existing_target_keeps_its_types() {
    let files = Files::new(&[r#"{"at":"2026-03-01T10:00:00Z","r":{"v":{},"at":"2026-03-01T10:00:00Z"}}"#]);
    let target = "CREATE TABLE o WITH ('connector' = 'delta', 'path' = 'o')";
    let types = ["(at TIMESTAMP(3), r ROW<v STRING, at TIMESTAMP(3)>)", ""].map(|columns| {
        let (_, said) = files.call(&["run", "--workers", "1"], columns, JSON, &format!("{target} AS SELECT * FROM t;"));
        assert!(!said.contains("error"), "{said}");
        files.call(&["show", "tables", "--format", "sql"], "", JSON, target).0
    });
    assert!(types[0].contains("r ROW<v STRING, at TIMESTAMP("), "{}", types[0]);
    assert_eq!(types[0], types[1]);
}

/// After a sample of one record, `coupon` and `r.note` have texts, an object and a number, and `tags` has elements.
fn untyped_fields() -> Files {
    Files::new(&[[
        r#"{"id":1,"coupon":null,"tags":[],"r":{"note":null}}"#,
        r#"{"id":2,"coupon":"SPRING","tags":["a","b"],"r":{"note":"x"}}"#,
        r#"{"id":3,"coupon":{"off":10},"tags":[7],"r":{"note":404}}"#,
    ]
    .join("\n")])
}

const SMALL_SAMPLE: &str = "SET 'inference_sample' = '1'";

#[test]
fn an_untyped_field_is_text_for_functions_and_stays_json_in_json() {
    let files = untyped_fields();
    let query = |query: &str| files.query("", JSON, &format!("{query}; {SMALL_SAMPLE}"));
    let whole = r#"{"id":3,"coupon":{"off":10},"tags":[7],"r":{"note":404}}"#;
    assert_eq!(query("SELECT * FROM t WHERE coupon ->> 'off' = '10'"), (whole.to_owned(), String::new()));
    let (rows, said) = query(
        "SELECT lower(coupon) AS c, array_to_string(tags, '+') AS t, array_contains(tags, 'b') AS b, r.note || '!' AS n FROM t WHERE id = 2",
    );
    assert_eq!(rows, r#"{"c":"spring","t":"a+b","b":true,"n":"x!"}"#, "{said}");
    assert_eq!(
        files.infer(JSON, &format!("{SMALL_SAMPLE};")).0,
        "id BIGINT, coupon STRING, tags ARRAY<STRING>, r ROW<note STRING>"
    );
}

#[test]
fn calls_that_accept_any_type_get_an_untyped_field_as_text() {
    let files =
        Files::new(&[r#"{"sent":null,"tags":[]} {"sent":"2026-03-01 10:00:00","tags":["a","2026-03-01 10:00:00"]}"#
            .replace("} {", "}\n{")]);
    for (value, expected) in [
        ("hour(to_timestamp(sent))", "10"),
        ("array_position(tags, sent)", "2"),
        ("array_remove(tags, sent)", r#"["a"]"#),
        ("CAST(tags AS STRING)", r#""{a,\"2026-03-01 10:00:00\"}""#),
        ("MAP[sent, 1]", r#"{"2026-03-01 10:00:00":1}"#),
        ("JSON_OBJECT(sent VALUE 1)", r#""{\"2026-03-01 10:00:00\":1}""#),
        ("lag(sent, 1, 'none') OVER (ORDER BY sent IS NULL)", r#""none""#),
    ] {
        let (rows, said) = files.query(
            "",
            JSON,
            &format!("SELECT {value} AS x FROM t WHERE sent IS NOT NULL EMIT FINAL; {SMALL_SAMPLE}"),
        );
        assert_eq!(rows, format!(r#"{{"x":{expected}}}"#), "{value}: {said}");
    }
}

#[test]
#[cfg(feature = "delta")]
fn an_untyped_field_is_text_in_a_new_target_and_a_variant_in_one_that_has_that_type() {
    let texts = r#"{"coupon":"SPRING","tags":["a","b"],"r":{"note":"x"}} {"coupon":"{\"off\":10}","tags":["7"],"r":{"note":"404"}}"#;
    let variants =
        r#"{"coupon":"SPRING","tags":["a","b"],"r":{"note":"x"}} {"coupon":{"off":10},"tags":[7],"r":{"note":404}}"#;
    for options in [
        "'connector' = 'delta', 'path' = 'o'",
        "'connector' = 'file', 'path' = 'o/', 'format' = 'parquet', 'sink.append' = 'true'",
    ] {
        for (first_rules, expected) in [("auto", texts), ("lossless", variants)] {
            let files = untyped_fields();
            for (rules, id) in [(first_rules, 2), ("auto", 3)] {
                let copy = format!(
                    "{SMALL_SAMPLE}; SET 'schema_inference' = '{rules}'; SET 'pipeline.name' = 'p{id}';
                     CREATE TABLE o WITH ({options}) AS SELECT coupon, filter(tags, tag -> tag <> '') AS tags, r FROM t WHERE id = {id};"
                );
                assert_says(&files.call(&["run", "--workers", "1"], "", JSON, &copy).1, &["finished", "1 written"]);
            }
            let read = format!(
                "CREATE TABLE o WITH ({options}); CREATE TABLE p WITH ('connector' = 'print', 'print.format' = 'json') AS SELECT * FROM o;"
            );
            let (rows, said) = files.call(&["run", "--workers", "1"], "", JSON, &read);
            let mut rows = Vec::from_iter(rows.lines());
            rows.sort_unstable();
            assert_eq!(rows.join(" "), expected, "{options}, {first_rules}: {said}");
        }
    }
}

#[test]
fn converting_an_inferred_instant_from_utc_gives_its_local_time() {
    let files = Files::new(&[r#"{"at":"2026-03-01T23:30:00Z","r":{"at":"2026-03-01T23:30:00Z"}}"#]);
    let berlin = "AT TIME ZONE 'Europe/Berlin'";
    let computed = format!("(utc AS at AT TIME ZONE 'UTC', local AS at AT TIME ZONE 'UTC' {berlin})");
    for (columns, time) in [
        ("", format!("at AT TIME ZONE 'UTC' {berlin} AS x FROM t")),
        ("", format!("(r.at + INTERVAL '1' MINUTE) AT TIME ZONE 'UTC' {berlin} AS x FROM t")),
        ("", format!("utc {berlin} AS x FROM (SELECT max(at) AT TIME ZONE 'UTC' AS utc FROM t)")),
        (&computed, format!("utc {berlin} AS x FROM t")),
        (&computed, "local AS x FROM t".to_owned()),
    ] {
        let (rows, said) = files.query(
            columns,
            JSON,
            &format!("SELECT extract(day FROM x) AS d, hour(x) AS h FROM (SELECT {time}) EMIT FINAL"),
        );
        assert_eq!(rows, r#"{"d":2,"h":0}"#, "{time}: {said}");
        assert_says(&said, &[]);
    }

    let hour = |time: &str, rules: &str| {
        files.query("", JSON, &format!("SELECT hour({time}) AS h FROM t; SET 'schema_inference' = '{rules}'"))
    };
    let twice = format!("at AT TIME ZONE 'UTC' {berlin}");
    assert_eq!(hour(&twice, "lossless"), (r#"{"h":22}"#.to_owned(), String::new()));
    assert_eq!(hour(&twice, "auto"), (r#"{"h":0}"#.to_owned(), String::new()));
    assert_eq!(hour(&format!("at {berlin}"), "auto"), (r#"{"h":0}"#.to_owned(), String::new()));
}

#[test]
fn two_untyped_fields_are_joined_as_json_with_a_warning() {
    let query = |value: &str| {
        untyped_fields().query("", JSON, &format!("SELECT {value} AS x FROM t WHERE id = 2; {SMALL_SAMPLE}"))
    };
    assert_says(&query("coupon || r.note").1, &["p.sql:1:", "|| joins two fields as JSON values"]);
    assert_eq!(query("CAST(coupon AS STRING) || r.note"), (r#"{"x":"SPRINGx"}"#.to_owned(), String::new()));
}

#[test]
fn retired_settings_get_the_ordinary_error() {
    for setting in ["'plan_revision' = '3'", "'python.loading' = 'project'", "'schema_inference' = 'legacy'"] {
        let (rows, said) = Files::new(&[r#"{"n":1}"#]).query("", JSON, &format!("SELECT * FROM t; SET {setting}"));
        assert_eq!(rows, "");
        assert_says(&said, &["error", setting.split(' ').next().unwrap()]);
    }
}

#[test]
fn a_number_that_parquet_cannot_hold_is_written_as_text() {
    let files = Files::new(&[format!("{{\"n\":{}}}", "12345".repeat(9))]);
    let copy =
        "CREATE TABLE o WITH ('connector' = 'file', 'path' = 'o.parquet', 'format' = 'parquet') AS SELECT * FROM t;";
    assert_says(&files.call(&["run"], "", JSON, copy).1, &["\"n\": STRING", "finished", "1 written"]);
}

#[test]
fn a_restart_keeps_the_inferred_columns() {
    let files = Files::new(&[r#"{"k":"a","n":1,"at":"2026-03-01T10:00:00Z","m":{"1":[{}]}}"#]);
    let call = |command: &str, query: &str| {
        let statements = format!("SET 'checkpoint_store' = 'state'; {query};");
        let (printed, said) = files.call(&Vec::from_iter(command.split(' ')), "", JSON, &statements);
        assert!(!said.contains("error"), "{said}");
        printed
    };
    let query = "SELECT k, sum(n + 1) AS total FROM t GROUP BY k; SELECT * FROM t";
    let plan = call("show plan", query);
    call("run", query);
    let file = files.0.path().join("in/0");
    fs::write(&file, r#"{"k":1,"n":1.5,"extra":true,"other":1}"#).unwrap();
    assert_eq!(call("show plan", query), plan);
    let edited = call("show plan", &format!("{query} WHERE extra"));
    assert!(edited.contains("extra") && !edited.contains("other") && !edited.contains("DOUBLE"), "{edited}");
    fs::write(&file, "").unwrap();
    assert_eq!(call("show plan", query), plan);
}

#[test]
fn new_fields_are_reported_once() {
    let text = "{\"a\":1,\"r\":[{\"x\":1}]}\n".repeat(1000) + &"{\"a\":1,\"b\":2,\"r\":[{\"y\":1}]}\n".repeat(9000);
    let (_, said) = Files::new(&[text]).query("", JSON, "SELECT r FROM t WHERE cardinality(r) > 1");
    assert_says(&said, &["table \"t\" has new fields", ": \"r[].y\", \"b\". "]);
    assert_eq!(said.lines().count(), 1, "{said}");
}

#[test]
fn a_larger_sample_finds_a_type_that_comes_late() {
    let files = Files::new(&["{\"a\":{\"b\":1}}\n".repeat(1000) + "{\"a\":[1]}\n"]);
    assert_says(&files.query("", JSON, "SELECT * FROM t").1, &["line 1001", "raise the setting 'inference_sample'"]);
    assert_eq!(files.infer(JSON, "SET 'inference_sample' = '1001';").0, "a VARIANT");
}

#[test]
fn records_past_the_limits_are_refused() {
    let object = |keys: std::ops::Range<usize>| {
        format!("{{{}}}", Vec::from_iter(keys.map(|key| format!("\"k{key}\":1"))).join(","))
    };
    for (text, reason) in [
        (object(0..4001), "more than 4000 different fields"),
        (lines(300, |n| object(5 * n..5 * n + 5)), "each has few of them"),
        (format!("{}1{}", "{\"a\":".repeat(600), "}".repeat(600)), "nested more than 512 deep"),
    ] {
        assert_says(&Files::new(&[text]).infer(JSON, "").1, &[reason]);
    }
    check_inferred(&[&format!("{{\"a\":{}}}", object(0..5000))], JSON, "a MAP<STRING, BIGINT>", &[]);
}

#[test]
fn directories_give_partition_columns() {
    let files = Files::new(&[r#"{"n":1}"#]);
    let folder = files.0.path().join("in");
    fs::create_dir(folder.join("country=DE")).unwrap();
    fs::rename(folder.join("0"), folder.join("country=DE/0")).unwrap();
    assert_eq!(files.query("", JSON, "SELECT * FROM t").0, r#"{"n":1,"country":"DE"}"#);
}
