//! VARIANT in formats, lakes and databases, with DuckDB and PostgreSQL as oracles.

#[cfg(any(feature = "mysql", feature = "postgres"))]
pub mod databases;
#[cfg(feature = "postgres")]
mod operators;

use crate::runs::Run;
use std::fs;
use std::process::Command;
use tempfile::TempDir;

const FLAT: &str = "id INT, v VARIANT";
const NESTED: &str = "id INT, v JSON, r ROW<innerValue JSONB, many ARRAY<VARIANT>, named MAP<STRING, VARIANT>>";

/// Their keys are sorted, as Parquet's encoding has them.
const VALUES: [&str; 8] = [
    r#"{"":{},"a":[1,-300,70000,9007199254740993,[]],"userId":null,"é\n":"a,\"b\" \\"}"#,
    "[19.90,-0.001,1e21,1.5e-300,12345678901234567890.123456789012345678]",
    r#""text""#,
    r#""12""#,
    r#""""#,
    "12",
    "false",
    "null",
];

fn records(columns: &str) -> String {
    let record = |(id, v): (usize, &&str)| {
        let nested = format!(r#","r":{{"innerValue":{v},"many":[{v},1],"named":{{"k":{v}}}}}"#);
        format!("{{\"id\":{id},\"v\":{v}{}}}\n", if columns == NESTED { &nested } else { "" })
    };
    VALUES.iter().enumerate().map(record).collect()
}

/// The files of one test.
struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        Folder(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// The options of a table in the file `name`.
    fn file(&self, name: &str, format: &str) -> String {
        format!("'connector' = 'file', 'path' = '{}', 'format' = '{format}'", self.path(name))
    }

    fn input(&self, format: &str, records: &str) -> String {
        fs::write(self.path("in.txt"), records).unwrap();
        self.file("in.txt", format)
    }

    /// The pipeline that writes JSON `records` to the table with `options`.
    fn writing(&self, columns: &str, records: &str, options: &str) -> Run {
        let input = self.input("json", records);
        Run::new(&format!(
            "CREATE TABLE i ({columns}) WITH ({input}); CREATE TABLE o ({columns}) WITH ({options}); INSERT INTO o SELECT * FROM i"
        ))
    }

    /// The sorted JSON records that `query` gives for the table `t`. Without `columns`, these are inferred.
    fn query(&self, columns: &str, options: &str, query: &str) -> String {
        let columns = if columns.is_empty() { String::new() } else { format!("({columns})") };
        let output = self.file("out.jsonl", "json");
        Run::new(&format!("CREATE TABLE t {columns} WITH ({options}); CREATE TABLE o WITH ({output}) AS {query}"))
            .succeeds(&[]);
        let text = fs::read_to_string(self.path("out.jsonl")).unwrap();
        fs::remove_file(self.path("out.jsonl")).unwrap();
        let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
        lines.sort_unstable();
        lines.concat()
    }

    fn check_round_trip(&self, columns: &str, options: &str, is_inferred: bool) {
        self.writing(columns, &records(columns), options).succeeds(&[]);
        let read = self.query(if is_inferred { "" } else { columns }, options, "SELECT * FROM t");
        assert_eq!(read, records(columns), "{options}");
    }
}

#[test]
fn values_pass_through_each_format_with_their_digits() {
    let folder = Folder::new();
    folder.check_round_trip(NESTED, &folder.file("t.jsonl", "json"), false);
    folder.check_round_trip(NESTED, &folder.file("t.avro", "avro"), false);
    folder.check_round_trip(NESTED, &folder.file("t.parquet", "parquet"), true);
    folder.check_round_trip(FLAT, &folder.file("t.csv", "csv"), false);
}

#[test]
#[cfg(all(feature = "delta", feature = "iceberg"))]
fn lakes_store_a_variant_if_they_have_the_type() {
    let folder = Folder::new();
    let guarantee = "'delivery' = 'at-least-once'";
    folder.check_round_trip(
        NESTED,
        &format!("'connector' = 'delta', 'path' = '{}', {guarantee}", folder.path("delta")),
        true,
    );
    for version in ["2", "3"] {
        let options = format!(
            "'connector' = 'iceberg', 'catalog-type' = 'hadoop', 'catalog-table' = 't', 'warehouse' = '{}', 'format-version' = '{version}', {guarantee}",
            folder.path(version)
        );
        folder.check_round_trip(NESTED, &options, version == "3");
    }
}

#[test]
fn only_strict_json_becomes_a_variant() {
    let folder = Folder::new();
    let values = ["{ \"a b\" : [ NaN , -Infinity, \"\t\" ] }", "[01]", "[1-2]", "1.2.3", r#""\x""#, r#"["\u12"]"#];
    let records = values.map(|value| format!("{{\"v\":{value}}}\n")).concat();
    let skipping = |format, records: &str| folder.input(format, records) + ", 'on_error' = 'skip'";
    let read = folder.query("v VARIANT", &skipping("json", &records), "SELECT * FROM t");
    assert_eq!(read, "{\"v\":{\"a b\":[\"NaN\",\"-Infinity\",\"\\t\"]}}\n");
    assert_eq!(folder.query("v VARIANT", &skipping("raw", "[1]\nword\n1 2\n"), "SELECT * FROM t"), "{\"v\":[1]}\n");
}

#[test]
fn parquet_refuses_a_number_that_it_would_round() {
    let folder = Folder::new();
    for number in ["1e400", "1234567890123456789012345678901234567890123"] {
        let record = format!("{{\"v\":[{number}]}}\n");
        folder.writing(FLAT, &record, &folder.file("t.parquet", "parquet")).fails(&["column \"v\"", number]);
    }
}

#[test]
fn debezium_has_json_columns_in_strings() {
    let folder = Folder::new();
    let events = r#"{"op":"c","after":{"id":1,"v":"{\"a\": 1}"}}
{"op":"u","after":{"id":1,"v":"__debezium_unavailable_value"}}
{"op":"c","after":{"id":2,"v":{"a":2}}}
{"schema":{"fields":[{"field":"after","fields":[{"field":"v","type":"string","name":"io.debezium.data.Json"}]}]},"payload":{"op":"c","after":{"id":3,"v":"4"}}}
"#;
    let query = "SELECT sum(CAST(coalesce(v.a, v) AS INT)) AS n FROM t WHERE json_typeof(v) <> 'string' EMIT FINAL";
    let columns = format!("{FLAT}, PRIMARY KEY (id) NOT ENFORCED");
    assert_eq!(folder.query(&columns, &folder.input("debezium-json", events), query), "{\"n\":7}\n");
}

#[test]
fn an_inferred_variant_gives_the_results_of_a_string() {
    let folder = Folder::new();
    let input = folder.input("json", "{\"v\":1}\n{\"v\":\"1\"}\n{\"v\":{\"a\":2}}\n{\"v\":\"{\\\"a\\\":3}\"}\n");
    let query = "SELECT CAST(v AS STRING) AS s, length(v) AS n, v = '1' AS one, json_value(v, '$.a') AS a FROM t";
    assert_eq!(folder.query("", &input, query), folder.query("v STRING", &input, query));
}

#[test]
fn an_empty_string_in_a_record_is_null() {
    let folder = Folder::new();
    let file = folder.file("t.avro", "avro");
    folder.writing("v STRING", "{\"v\":\"\"}\n{\"v\":\"[1]\"}\n", &file).succeeds(&[]);
    assert_eq!(folder.query("v VARIANT", &file, "SELECT * FROM t"), "{\"v\":[1]}\n{\"v\":null}\n");
}

#[test]
fn columns_are_spelled_as_the_keys_and_aliases_that_name_them() {
    let folder = Folder::new();
    let input = folder.input("json", r#"{"v":{"userId":7,"tags":["a"]}}"#);
    let rows = folder.query("v VARIANT", &input, "SELECT v.userId, u.* FROM t, UNNEST(v.tags) AS u (oneTag)");
    assert_eq!(rows, "{\"userId\":7,\"oneTag\":\"a\"}\n");
}

#[test]
fn a_pattern_reads_keys_as_they_are_spelled() {
    let folder = Folder::new();
    let records = [1, 2].map(|n| format!("{{\"ts\":{n},\"v\":{{\"userId\":{n}}}}}\n")).concat();
    let query = "SELECT * FROM t MATCH_RECOGNIZE (ORDER BY ts MEASURES A.v.userId AS x, B.v.userId AS y
                 PATTERN (A B) DEFINE B AS B.v.userId <> A.v.userId)";
    let columns = "ts TIMESTAMP(3), v VARIANT, WATERMARK FOR ts AS ts";
    assert_eq!(folder.query(columns, &folder.input("json", &records), query), "{\"x\":1,\"y\":2}\n");
}

/// The first column of the result of `sql`, a line for each row.
fn duckdb(sql: &str) -> String {
    let python = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/python.sh")).output().unwrap().stdout;
    let program = "import duckdb, sys\nfor row in duckdb.execute(sys.argv[1]).fetchall(): print(row[0])";
    let output = Command::new(String::from_utf8(python).unwrap().trim()).args(["-c", program, sql]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs Python"]
fn duckdb_reads_our_parquet_and_we_read_what_it_shreds() {
    let folder = Folder::new();
    let records = records(FLAT) + "{\"id\":8,\"v\":{\"a\":\"x\",\"price\":12.50,\"userId\":\"u\"}}\n";
    folder.writing(FLAT, &records, &folder.file("ours.parquet", "parquet")).succeeds(&[]);
    let [ours, theirs] = ["ours.parquet", "theirs.parquet"].map(|name| folder.path(name));
    let answer = duckdb(&format!(
        "COPY (FROM '{ours}' UNION ALL SELECT 9, {{'day': DATE '2026-01-02', 'ts': TIMESTAMP '2026-01-02 03:04:05'}}::VARIANT)
         TO '{theirs}' (SHREDDING {{'v': 'STRUCT(a BIGINT[], userId VARCHAR, price DECIMAL(4, 2), day DATE)'}});
         SELECT typeof(v) || ' ' || v.price::VARCHAR FROM '{ours}' WHERE id = 8"
    ));
    assert_eq!(answer, "VARIANT 12.50\n");
    let times = "{\"id\":9,\"v\":{\"day\":\"2026-01-02\",\"ts\":\"2026-01-02T03:04:05\"}}\n";
    assert_eq!(folder.query("", &folder.file("theirs.parquet", "parquet"), "SELECT * FROM t"), records + times);
}
