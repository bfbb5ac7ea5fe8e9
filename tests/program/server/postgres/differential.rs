//! Seeded, typed expressions have the values that a real PostgreSQL gives them: as columns and as constants, in a pipeline and on the port.
//!
//! `expressions.txt` has the values and the forms. Where PostgreSQL fails for a row, any answer is right.

use super::{Shop, connect, fixtures, text_rows};
use crate::support::pipeline::for_seeds;
use crate::support::postgres::{Server, unique};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use regex::Regex;
use serde_json::Value;
use std::sync::LazyLock;
use tokio::runtime::Runtime;
use tokio_postgres::Client;

const ROWS: usize = 10;
const EXPRESSIONS_IN_A_QUERY: usize = 40;
static ZEROS: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"(?:(\.\d*[1-9])|\.)0+(\D|$)").unwrap());
const NULL: &str = "∅";

/// Returns the one value of a query, or `?` if it fails.
const TRIED: &str = "CREATE FUNCTION tried(query text) RETURNS text LANGUAGE plpgsql AS
    $$ DECLARE value text; BEGIN EXECUTE query INTO value; RETURN value; EXCEPTION WHEN OTHERS THEN RETURN '?'; END $$";

struct Kind {
    name: String,
    sql_type: String,
    values: Vec<String>,
}

struct Grammar {
    kinds: Vec<Kind>,
    /// Each form with the kind of its result, if it can be an operand.
    forms: Vec<(String, String)>,
    aggregates: Vec<String>,
}

impl Grammar {
    fn read() -> Grammar {
        let mut grammar = Grammar { kinds: Vec::new(), forms: Vec::new(), aggregates: Vec::new() };
        let text = std::fs::read_to_string(fixtures().join("expressions.txt")).unwrap();
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (head, items) = line.split_once(": ").unwrap();
            let items = items.split(" ; ").map(str::to_owned);
            match head.split_once(" = ") {
                Some((name, sql_type)) => {
                    grammar.kinds.push(Kind { name: name.into(), sql_type: sql_type.into(), values: items.collect() });
                }
                None if head == "aggregate" => grammar.aggregates.extend(items),
                None => grammar.forms.extend(items.map(|form| (head.to_owned(), form))),
            }
        }
        grammar
    }

    /// `form` with a column such as `«int1»` for each operand such as `{int}`, or with another form while `depth` remains.
    fn fill(&self, form: &str, depth: usize, rng: &mut StdRng) -> String {
        let mut filled = form.to_owned();
        for Kind { name, .. } in &self.kinds {
            let operand = format!("{{{name}}}");
            let forms = Vec::from_iter(self.forms.iter().filter(|(kind, _)| kind == name));
            while let Some(at) = filled.find(&operand) {
                let value = match forms.choose(rng).filter(|_| depth > 0) {
                    Some((_, inner)) => format!("({})", self.fill(inner, depth - 1, rng)),
                    None => format!("«{name}{}»", rng.random_range(1..=2)),
                };
                filled.replace_range(at..at + operand.len(), &value);
            }
        }
        filled
    }

    /// Two columns of each kind, each with a constant for every row. Together they have all the values.
    fn columns(&self, rng: &mut StdRng) -> Vec<(String, Vec<String>)> {
        let mut columns = Vec::new();
        for (kind, number) in self.kinds.iter().flat_map(|kind| [(kind, 1), (kind, 2)]) {
            let (start, values) = (rng.random_range(0..ROWS), kind.values.iter().map(String::as_str).chain(["NULL"]));
            let constants =
                values.cycle().skip(start).take(ROWS).map(|value| format!("CAST({value} AS {})", kind.sql_type));
            columns.push((format!("{}{number}", kind.name), constants.collect()));
        }
        columns
    }
}

/// An expression and PostgreSQL's text of its value in each row or group.
struct Case {
    sql: String,
    expected: Vec<String>,
}

struct Trial<'a> {
    runtime: &'a Runtime,
    shop: &'a Shop,
    port: &'a Client,
    oracle: &'a Client,
    /// The FROM clause with the rows.
    from: String,
}

impl Trial<'_> {
    /// `expression` for the rows in which PostgreSQL has a value for it. `grouping` ends the query.
    fn case(&self, expression: &str, grouping: &str) -> Option<Case> {
        let sql = format!("CAST({} AS TEXT)", expression.replace(['«', '»'], ""));
        let query = format!("SELECT {sql} FROM t WHERE {} = ", if grouping.is_empty() { "id" } else { "id % 2" });
        let count = if grouping.is_empty() { ROWS } else { 2 };
        let ask = format!("SELECT tried($q${query}$q$ || n) FROM generate_series(0, {}) n", count - 1);
        let answers = self.runtime.block_on(text_rows(self.oracle, &ask)).unwrap().concat();
        let valid = Vec::from_iter((0..count).filter(|row| answers[*row] != "?").map(|row| row.to_string()));
        let sql = match valid.len() {
            all if all == count => sql,
            1.. if grouping.is_empty() => format!("CASE WHEN id IN ({}) THEN {sql} END", valid.join(", ")),
            _ => return None,
        };
        Some(Case { sql, expected: answers.into_iter().map(|it| if it == "?" { NULL.into() } else { it }).collect() })
    }

    fn in_pipeline(&self, query: &str, width: usize) -> Result<Vec<Vec<String>>, String> {
        let definition = format!("CREATE TABLE o WITH ('connector' = 'print', 'print.format' = 'json') AS {query};");
        std::fs::write(self.shop.machine.path("q.sql"), definition).unwrap();
        let (code, printed, error) = self.shop.machine.run(&["run", "q.sql", "--workers", "2", "--log", "error"]);
        let row = |line: &str| {
            let row: Value = serde_json::from_str(line).unwrap();
            (0..width).map(|n| row[format!("c{n}")].as_str().unwrap_or(NULL).to_owned()).collect()
        };
        if code == 0 { Ok(printed.lines().map(row).collect()) } else { Err(error) }
    }

    /// Describes each of the `cases` that has other values here.
    fn differences(&self, cases: &[Case], grouping: &str, is_port: bool) -> Vec<String> {
        let items =
            Vec::from_iter(cases.iter().enumerate().map(|(n, case)| format!("{} AS c{n}", case.sql))).join(", ");
        let key = if grouping.is_empty() { "id" } else { "id % 2" };
        let query = format!("SELECT {items}, {key} AS k {} {grouping} ORDER BY k", self.from);
        let rows = if is_port {
            let rows = self.runtime.block_on(text_rows(self.port, &query));
            rows.map_err(|error| error.as_db_error().map_or(error.to_string(), |error| error.message().to_owned()))
        } else {
            self.in_pipeline(&query, cases.len())
        };
        let place = if is_port { "on the port" } else { "in a pipeline" };
        match (rows, cases) {
            (Err(error), [case]) => vec![format!("{} fails {place}: {:.200}", case.sql, error.replace('\n', " "))],
            (Err(_), _) => {
                let halves = cases.chunks(cases.len().div_ceil(2));
                halves.flat_map(|half| self.differences(half, grouping, is_port)).collect()
            }
            (Ok(rows), _) => {
                let difference = |(n, case): (usize, &Case)| {
                    assert_eq!(rows.len(), case.expected.len(), "{query}");
                    let (row, expected) = rows.iter().zip(&case.expected).find(|(row, it)| !is_same(&row[n], it))?;
                    Some(format!("{} is {} {place}, and not {expected}", case.sql, row[n]))
                };
                cases.iter().enumerate().filter_map(difference).collect()
            }
        }
    }
}

/// Numbers may differ in their trailing zeros, in the last digits of a float, and beyond the places of a decimal.
fn is_same(found: &str, expected: &str) -> bool {
    let are_close = |(a, b): (f64, f64)| (a - b).abs() <= (b.abs() * 1e-13).max(1e-15);
    let has_fraction = found.contains(['.', 'e']) || expected.contains(['.', 'e']);
    let trimmed = |text| ZEROS.replace_all(text, "$1$2");
    trimmed(found) == trimmed(expected)
        || has_fraction && found.parse().ok().zip(expected.parse().ok()).is_some_and(are_close)
}

#[test]
fn expressions_have_the_values_of_postgresql() {
    let (runtime, grammar, server) = (Runtime::new().unwrap(), Grammar::read(), Server::shared());
    let name = unique("differential");
    server.sql(&format!("CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8' LC_COLLATE 'C' LC_CTYPE 'C.UTF-8'"));
    let (shop, port) = runtime.block_on(Shop::start());
    let oracle = runtime.block_on(connect(&server.database(&name))).unwrap();
    runtime.block_on(oracle.batch_execute(&format!("SET TIME ZONE 'UTC'; {TRIED}"))).unwrap();

    for_seeds(1, |rng| {
        let columns = grammar.columns(rng);
        let row =
            |row: usize| format!("({row}, {})", Vec::from_iter(columns.iter().map(|it| it.1[row].as_str())).join(", "));
        let names = Vec::from_iter(columns.iter().map(|(name, _)| name.as_str())).join(", ");
        let from = format!("FROM (VALUES {}) AS t (id, {names})", Vec::from_iter((0..ROWS).map(row)).join(", "));
        runtime
            .block_on(oracle.batch_execute(&format!("DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT * {from}")))
            .unwrap();
        let trial = Trial { runtime: &runtime, shop: &shop, port: &port, oracle: &oracle, from };

        let mut cases = Vec::new();
        for (_, form) in &grammar.forms {
            let of_columns = grammar.fill(form, 0, rng);
            cases.push(trial.case(&of_columns, "").unwrap_or_else(|| panic!("PostgreSQL refuses {of_columns}")));
            let row = rng.random_range(0..ROWS);
            let of_constants =
                columns.iter().fold(of_columns, |sql, (name, values)| sql.replace(&format!("«{name}»"), &values[row]));
            cases.extend(trial.case(&of_constants, ""));
            cases.extend(rng.random_bool(0.5).then(|| trial.case(&grammar.fill(form, 1, rng), "")).flatten());
        }
        let grouping = "GROUP BY id % 2";
        let aggregates = grammar.aggregates.iter().filter_map(|form| trial.case(&grammar.fill(form, 0, rng), grouping));
        let aggregates = Vec::from_iter(aggregates);
        assert!(2 * aggregates.len() > grammar.aggregates.len());

        let mut differences = Vec::new();
        for (cases, grouping) in [(&cases, ""), (&aggregates, grouping)] {
            for (cases, is_port) in
                cases.chunks(EXPRESSIONS_IN_A_QUERY).flat_map(|cases| [(cases, false), (cases, true)])
            {
                differences.extend(trial.differences(cases, grouping, is_port));
            }
        }
        assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
    });
}
