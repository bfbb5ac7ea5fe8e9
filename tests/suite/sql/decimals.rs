//! Decimals near the limits of their types, against exact arithmetic. A result is right to its last place, or there is none.

use crate::support::pipeline::{Shape, for_seeds, run_with};
use arrow::array::AsArray;
use bigdecimal::{BigDecimal, RoundingMode, Signed, Zero};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::error::Result;
use highwater::sql::{self, Text};
use rand::prelude::*;
use std::sync::Arc;

/// The precisions and scales of the columns `a` and `b`.
const TYPES: [[(i64, i64); 2]; 5] =
    [[(38, 18), (38, 18)], [(38, 0), (38, 0)], [(38, 2), (10, 2)], [(20, 0), (19, 0)], [(2, 2), (38, 37)]];

type Exact = fn(&BigDecimal, &BigDecimal) -> Option<BigDecimal>;

/// Expressions that have a result whenever their type holds it.
const EXPRESSIONS: &[(&str, Exact)] = &[
    ("a + b", |a, b| Some(a + b)),
    ("a - b", |a, b| Some(a - b)),
    ("a * b", |a, b| Some(a * b)),
    ("a * 3", |a, _| Some(a * 3)),
    ("a / b", |a, b| (!b.is_zero()).then(|| a / b)),
    ("-a", |a, _| Some(-a)),
    ("abs(a)", |a, _| Some(a.abs())),
    ("sign(a)", |a, _| Some(a.signum())),
    ("ceil(a)", |a, _| Some(a.with_scale_round(0, RoundingMode::Ceiling))),
    ("floor(b)", |_, b| Some(b.with_scale_round(0, RoundingMode::Floor))),
    ("round(a, 1)", |a, _| Some(a.with_scale_round(1, RoundingMode::HalfUp))),
    ("round(a, -1)", |a, _| Some(a.with_scale_round(-1, RoundingMode::HalfUp))),
    ("round(b, zero)", |_, b| Some(b.with_scale_round(0, RoundingMode::HalfUp))),
    ("CAST(a AS DECIMAL(37, 17))", |a, _| Some(a.clone())),
    ("transform(ARRAY[a], x -> x + b)[1]", |a, b| Some(a + b)),
];

/// Expressions that first cast both operands to one type, which may not hold them.
const COERCING: &[(&str, Exact)] = &[
    ("a % b", |a, b| (!b.is_zero()).then(|| a % b)),
    ("greatest(a, b)", |a, b| Some(a.max(b).clone())),
    ("least(a, b)", |a, b| Some(a.min(b).clone())),
];

/// A number of this type. Most have all of its digits, so that results are just within a limit or just beyond it.
fn random_decimal(random: &mut StdRng, (precision, scale): (i64, i64)) -> BigDecimal {
    let limit = 10_i128.pow(precision as u32);
    let magnitude = match random.random_range(0..5) {
        0 => limit - random.random_range(1..4),
        1 => random.random_range(0..limit) / 10_i128.pow(random.random_range(0..precision as u32)),
        2 => random.random_range(0..limit.min(2 * 10_i128.pow(scale as u32))),
        _ => random.random_range(0..limit),
    };
    BigDecimal::new(if random.random() { magnitude } else { -magnitude }.into(), scale)
}

/// The table `t`, with the columns `id`, `zero`, `a` and `b`.
struct Table {
    folder: tempfile::TempDir,
    types: [(i64, i64); 2],
}

impl Table {
    fn new(types: [(i64, i64); 2], rows: &[[BigDecimal; 2]]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let lines = rows.iter().enumerate().map(|(id, [a, b])| format!("{id},0,{a},{b}\n"));
        std::fs::write(folder.path().join("t.csv"), lines.collect::<String>()).unwrap();
        Table { folder, types }
    }

    fn definition(&self, settings: &str, query: &str) -> String {
        let [a, b] = self.types;
        let path = self.folder.path().join("t.csv");
        format!(
            "{settings} SET 'unbounded_state' = 'true';
             CREATE TABLE t (id INT, zero INT, a DECIMAL{a:?}, b DECIMAL{b:?}) WITH ('connector' = 'file', 'path' = '{}', 'format' = 'csv');
             CREATE TABLE out (line STRING) WITH ('connector' = 'memory');
             INSERT INTO out {query};",
            path.display()
        )
    }

    /// The texts that `query` returns.
    fn query(&self, settings: &str, query: &str) -> Result<Vec<String>> {
        let sink = MemorySink::new();
        let connectors = Builtin::default().with_sink("out", Arc::new(sink.clone()));
        let definition = self.definition(settings, query);
        sql::plan(Text { name: "test.sql", sql: &definition }, &[], &connectors)?;
        run_with(&definition, &connectors, Shape::Threads(1)).1?;
        let batches = sink.batches();
        let lines = batches.iter().flat_map(|batch| batch.column(0).as_string::<i32>().iter().flatten());
        Ok(lines.map(str::to_owned).collect())
    }
}

/// `exact` in the type that `typeof` calls `name`; None if it does not fit.
fn in_type(exact: &BigDecimal, name: &str) -> Option<BigDecimal> {
    let Some((precision, scale)) =
        name.strip_prefix("DECIMAL(").and_then(|rest| rest.split_once(')')?.0.split_once(", "))
    else {
        return Some(exact.clone());
    };
    let rounded = exact.with_scale_round(scale.parse().unwrap(), RoundingMode::HalfUp);
    (rounded.digits() <= precision.parse().unwrap()).then_some(rounded)
}

#[test]
fn a_result_is_exact_or_null_if_its_type_cannot_hold_it() {
    let expressions: Vec<_> = EXPRESSIONS.iter().chain(COERCING).collect();
    let columns =
        Vec::from_iter(expressions.iter().enumerate().map(|(n, (sql, _))| format!("{sql} AS c{n}"))).join(", ");
    let values = (0..expressions.len()).map(|n| format!("typeof(c{n}), coalesce(CAST(c{n} AS STRING), 'NULL')"));
    let values = Vec::from_iter(values).join(", ");
    let query = format!("SELECT concat_ws(';', CAST(id AS STRING), {values}) FROM (SELECT id, {columns} FROM t)");
    for_seeds(10, |random| {
        for (types, dialect) in TYPES.into_iter().flat_map(|types| [(types, ""), (types, "SET 'dialect' = 'flink';")]) {
            let rows = Vec::from_iter((0..30).map(|_| types.map(|digits| random_decimal(random, digits))));
            let settings = format!("{dialect} SET 'expression_errors' = 'null';");
            let lines = Table::new(types, &rows).query(&settings, &query).unwrap();
            assert_eq!(lines.len(), rows.len());

            for line in lines {
                let fields: Vec<&str> = line.split(';').collect();
                let [a, b] = &rows[fields[0].parse::<usize>().unwrap()];
                for (index, ((sql, exact), result)) in expressions.iter().zip(fields[1..].chunks(2)).enumerate() {
                    let found = result[1].parse::<BigDecimal>().ok();
                    let loses_operand = [a, b].iter().any(|operand| in_type(operand, result[0]).is_none());
                    if found.is_none() && index >= EXPRESSIONS.len() && loses_operand {
                        continue;
                    }
                    let expected = exact(a, b).and_then(|exact| in_type(&exact, result[0]));
                    // PostgreSQL rounds a quotient to at least 16 significant digits, and a product has at most 38 places.
                    if let (Some(found), Some(expected), "", "a / b" | "a * b") = (&found, &expected, dialect, *sql) {
                        let relative =
                            if *sql == "a / b" { expected.abs() * BigDecimal::new(1.into(), 15) } else { 0.into() };
                        let last_place = BigDecimal::new(1.into(), expected.fractional_digit_count());
                        assert!(
                            (found - expected).abs() <= relative.max(last_place),
                            "{sql} is {found} for {a} and {b}"
                        );
                        continue;
                    }
                    assert_eq!(found, expected, "{dialect} {sql} is {result:?} for {a} and {b} of {types:?}");
                }
            }
        }
    });
}

#[test]
fn a_result_just_beyond_38_digits_is_an_error() {
    let large: BigDecimal = "6e19".parse().unwrap();
    let table = Table::new(TYPES[0], &[[large.clone(), -&large], [&large + 1, -&large]]);
    let constant = "CAST('6e19' AS DECIMAL(38, 18))";
    for query in [
        "SELECT a + a AS x FROM t",
        "SELECT b - a AS x FROM t",
        "SELECT a * 2 AS x FROM t",
        "SELECT max(a + a) AS x FROM t",
        "SELECT sum(a) AS x FROM t",
        "SELECT sum(DISTINCT a) AS x FROM t",
        "SELECT sum(a) OVER (ORDER BY id) AS x FROM t",
        "SELECT sum(a) OVER () AS x FROM t",
        "SELECT reduce(ARRAY[a, a], 0, (total, x) -> total + x) AS x FROM t",
        &format!("SELECT {constant} + {constant} AS x FROM t"),
        &format!("SELECT abs({constant}) * 2 AS x FROM t"),
    ] {
        let error = table.query("", &format!("SELECT CAST(x AS STRING) FROM ({query})")).expect_err(query);
        // Arrow reports the overflow of a wide result that is narrowed.
        let causes = ["out of range for DECIMAL(38, 18)", "to store in a Decimal128 of precision 38"];
        assert!(causes.iter().any(|cause| error.to_string().contains(cause)), "{query}: {error}");
    }
}
