//! The JSON operators over random documents. PostgreSQL evaluates the same texts, and compares the results itself.

use crate::runs::Run;
use crate::support::pipeline::for_seeds;
use crate::support::postgres::{Server, sql, unique};
use rand::prelude::*;

const KEYS: [&str; 6] = ["a", "A", "0", "-1", "1", "é b"];
const SCALARS: [&str; 12] = [
    "null",
    "true",
    "1",
    "1.0",
    "10e-1",
    "-0.50",
    "9007199254740993",
    "9007199254740992.0",
    r#""a""#,
    r#""\u0061""#,
    r#""1""#,
    r#""\"\n""#,
];

/// Over the documents `a` and `b`, the keys `k` and `l`, and the position `n`. An error counts as NULL on both sides.
const EXPRESSIONS: [&str; 34] = [
    "a -> k",
    "a -> k -> l",
    // jsonb takes a scalar for an array of one element here
    "CASE WHEN jsonb_typeof(a) IN ('array', 'object') THEN a -> n END",
    "a #> ARRAY[k, l]",
    "a ->> k = 'a'",
    "a #>> '{0}' IS NULL",
    "jsonb_extract_path(a, k)",
    "a @> b",
    "a <@ b",
    "a || b @> b",
    "a ? k",
    "a ?| ARRAY[k, l]",
    "a ?& ARRAY[k, l]",
    "a = b",
    "a -> k IS DISTINCT FROM b -> l",
    "a || b",
    r#"a || '{"a": 2}'"#,
    "a - k",
    "a - n",
    "a - ARRAY[k, l]",
    "a #- ARRAY[k]",
    "a #- ARRAY[k, l]",
    "jsonb_set(a, ARRAY[k], b)",
    "jsonb_set(a, ARRAY[k, l], b)",
    "jsonb_set(a, ARRAY[k], b, false)",
    "jsonb_insert(a, ARRAY[k], b, n > 0)",
    "a - '{a,0}'::text[]",
    "jsonb_set(a, '{a}'::text[], b)",
    "coalesce(a -> k, '[]')",
    "nullif(a, '{}')",
    "CASE WHEN n > 0 THEN a ELSE '{}' END",
    "jsonb_strip_nulls(a)",
    "jsonb_typeof(a)",
    "jsonb_array_length(a)",
];

fn document(rng: &mut StdRng, depth: u32) -> String {
    let parts = 0..rng.random_range(0..4);
    match if depth == 0 { 0 } else { rng.random_range(0..4) } {
        0 => (*SCALARS.choose(rng).unwrap()).to_owned(),
        1 => format!("[{}]", Vec::from_iter(parts.map(|_| document(rng, depth - 1))).join(", ")),
        _ => {
            let members = parts.map(|_| format!("\"{}\" :{}", KEYS.choose(rng).unwrap(), document(rng, depth - 1)));
            format!("{{{}}}", Vec::from_iter(members).join(","))
        }
    }
}

fn row(rng: &mut StdRng, id: usize) -> String {
    let [a, b] = [3, id as u32 % 3].map(|depth| document(rng, depth));
    let [k, l] = [(); 2].map(|()| KEYS.choose(rng).unwrap());
    format!("({id}, '{a}', '{b}', '{k}', '{l}', {})", rng.random_range(-3..3))
}

#[test]
#[ignore = "needs PostgreSQL"]
fn json_operators_agree_with_postgresql() {
    for_seeds(1, |rng| {
        let name = unique("operators");
        Server::shared().sql(&format!("CREATE DATABASE {name}"));
        let url = Server::shared().database(&name);
        let rows = Vec::from_iter((0..300).map(|id| row(rng, id))).join(", ");
        // the type json keeps duplicate keys, escapes and exponents
        sql(
            &url,
            &format!(
                "CREATE TABLE t (id int PRIMARY KEY, a json, b json, k text, l text, n int); INSERT INTO t VALUES {rows}"
            ),
        );
        let results = EXPRESSIONS.iter().enumerate().map(|(index, value)| format!(", to_json({value}) AS r{index}"));
        Run::new(&format!(
            "SET 'expression_errors' = 'null'; SET 'checkpoint_store' = 'store';
             CREATE TABLE t (id INT, a JSON, b JSON, k STRING, l STRING, n INT)
               WITH ('connector' = 'postgres', 'url' = '{url}', 'table-name' = 't', 'scan.startup.mode' = 'snapshot');
             CREATE TABLE ours WITH ('connector' = 'postgres', 'url' = '{url}', 'table-name' = 'ours', 'sink.auto-create' = 'true')
               AS SELECT id {} FROM t",
            results.collect::<String>()
        ))
        .succeeds(&[]);
        let comparisons = EXPRESSIONS.iter().enumerate().map(|(index, value)| {
            format!(
                "CREATE FUNCTION f{index}(a jsonb, b jsonb, k text, l text, n int) RETURNS jsonb LANGUAGE plpgsql
                   AS $$ BEGIN RETURN to_jsonb({value}); EXCEPTION WHEN data_exception THEN RETURN NULL; END $$;
                 SELECT $${value}$$, t.*, r{index}, theirs FROM t LEFT JOIN ours USING (id), f{index}(a::jsonb, b::jsonb, k, l, n) theirs
                   WHERE r{index} IS DISTINCT FROM theirs LIMIT 2;"
            )
        });
        let differences = sql(&url, &comparisons.collect::<String>());
        assert!(differences.is_empty(), "{differences}");
    });
}

/// Queries of the table `t`, whose `v` has an array of objects under `items`.
const QUERIES: [&str; 16] = [
    "SELECT id, (jsonb_each(v)).key AS k, (jsonb_each(v)).value AS member FROM t",
    "SELECT jsonb_object_keys(v) IS NULL AS missing FROM t",
    "SELECT coalesce(v -> 'tags', 'false') AS a, nullif(v #> '{items}', 'null') AS b, CASE WHEN id = 1 THEN v -> 'tags' ELSE '0' END AS c FROM t",
    r#"SELECT (v -> 'tags') || '"z"' AS tags FROM t"#,
    "SELECT id, item ->> 'sku' AS sku FROM (SELECT id, jsonb_array_elements(v -> 'items') AS item FROM t) AS items",
    "SELECT upper(jsonb_array_elements(v -> 'items') ->> 'sku') AS sku FROM t",
    "SELECT jsonb_object_keys(v) AS k, count(*) AS n FROM t GROUP BY k",
    "SELECT jsonb_object_keys(jsonb_array_elements(v -> 'items')) AS k FROM t",
    "SELECT id, ARRAY(SELECT jsonb_array_elements_text(v -> 'tags')) AS tags FROM t",
    "SELECT e.value, e.ordinality FROM t, jsonb_array_elements(v -> 'items') WITH ORDINALITY AS e",
    "SELECT value ->> 'sku' AS sku FROM t CROSS JOIN LATERAL jsonb_array_elements(v -> 'items')",
    "SELECT e ->> 'sku' AS sku, e.value FROM t LEFT JOIN jsonb_array_elements(v -> 'items') AS e ON e.value ? 'value'",
    "SELECT id, (SELECT sum((e.value ->> 'value')::int) FROM jsonb_array_elements(v -> 'items') AS e) AS n FROM t",
    "SELECT jsonb_object_keys FROM t, jsonb_object_keys(v)",
    "SELECT id, (SELECT jsonb_object_agg(key, value) FROM jsonb_each(v) WHERE key <> 'items') AS rest FROM t",
    "SELECT json_object_agg(id, v -> 'tags') FILTER (WHERE id < 3) AS tags FROM t",
];

#[test]
#[ignore = "needs PostgreSQL"]
fn set_returning_functions_agree_with_postgresql() {
    let records = [
        r#"{"id":1,"v":{"items":[{"sku":"a","value":2},{"sku":"b"}],"tags":["y","x"]}}"#,
        r#"{"id":2,"v":{"items":[]}}"#,
        r#"{"id":3,"v":null}"#,
    ];
    let folder = super::Folder::new();
    let input = folder.input("json", &records.join("\n"));
    let table = format!("SELECT * FROM jsonb_to_recordset('[{}]') AS t (id int, v jsonb)", records.join(","));
    for query in QUERIES {
        let ours = folder.query(super::FLAT, &input, &format!("{query} EMIT FINAL")).trim().replace('\n', ",");
        let sorted = |rows: String| Server::shared().sql(&format!("WITH t AS ({table}) {rows} ORDER BY 1"));
        assert_eq!(
            sorted(format!("SELECT jsonb_array_elements('[{ours}]')")),
            sorted(format!("SELECT to_jsonb(result) FROM ({query}) AS result")),
            "{query}"
        );
    }
}
