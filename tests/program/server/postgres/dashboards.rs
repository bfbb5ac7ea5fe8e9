//! The expressions that dashboards write have the same values on the port as in a real PostgreSQL.
//!
//! A line of a file in `dashboards/` is a statement, or expressions over `sales` with `; ` between them. After `! `, each expression must
//! fail in both servers. Numbers are compared by value, because their types and trailing zeros may differ.

use super::oracle::psql;
use super::{Shop, answer, connect, fixtures, text_rows};
use crate::support::postgres::Server;
use tokio_postgres::{Client, Error};

/// Zones with daylight saving time on either side of the date line, and one with a fraction of an hour.
const ZONES: [&str; 4] = ["UTC", "America/New_York", "Pacific/Auckland", "Asia/Kolkata"];

fn lines_of(file: &str) -> Vec<String> {
    let text = std::fs::read_to_string(fixtures().join("dashboards").join(file)).unwrap();
    let lines: Vec<String> = text.lines().filter(|line| !line.starts_with("--")).map(str::to_owned).collect();
    assert!(!lines.is_empty(), "{file}");
    lines
}

/// The rows of `sql`, with 14 significant digits in the columns for which `is_number` is true.
async fn values(client: &Client, sql: &str, is_number: &[bool]) -> Result<Vec<Vec<String>>, Error> {
    let mut rows = text_rows(client, sql).await?;
    for (value, _) in rows.iter_mut().flat_map(|row| row.iter_mut().zip(is_number)).filter(|(_, is_number)| **is_number)
    {
        if let Ok(number) = value.parse::<f64>() {
            // the addition turns -0 into 0
            *value = format!("{:.13e}", number + 0.0);
        }
    }
    if !sql.rsplit("FROM ").next().unwrap().contains("ORDER BY") {
        rows.sort();
    }
    Ok(rows)
}

async fn difference(ours: &Client, theirs: &Client, line: &str) -> Option<String> {
    if let Some(failing) = line.strip_prefix("! ") {
        for sql in failing.split("; ").map(|expr| format!("SELECT {expr} FROM sales")) {
            assert!(text_rows(theirs, &sql).await.is_err(), "PostgreSQL runs {sql}");
            if let Ok(rows) = text_rows(ours, &sql).await {
                return Some(format!("{sql}\n{rows:?}\nan error"));
            }
        }
        return None;
    }
    let is_statement = line.starts_with("SELECT") || line.starts_with("WITH");
    let sql = if is_statement { line.to_owned() } else { format!("SELECT {} FROM sales", line.replace("; ", ", ")) };
    let described = theirs.prepare(&sql).await.expect(&sql);
    let types = described.columns().iter().map(|column| column.type_().name());
    let is_number: Vec<bool> = types.map(|name| ["numeric", "float8"].contains(&name)).collect();
    let expected = values(theirs, &sql, &is_number).await.expect(&sql);
    let actual = values(ours, &sql, &is_number).await;
    (actual.as_ref().ok() != Some(&expected)).then(|| format!("{sql}\n{actual:?}\n{expected:?}"))
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn expressions_have_the_values_of_postgresql_in_each_time_zone() {
    let oracle = Server::shared();
    assert_eq!(psql(&oracle.url, "sales.psql"), "");
    let (shop, _) = Shop::with_pipeline("sales", "sales").await;
    let mut differences = Vec::new();
    for (file, zone) in ZONES.map(|zone| ("times.sql", zone)).into_iter().chain([("values.sql", ZONES[1])]) {
        let options = format!("?options=-c%20timezone%3D{zone}");
        let ours = connect(&(shop.url("sales") + &options)).await.unwrap();
        let theirs = connect(&(oracle.database("sales") + &options)).await.unwrap();
        for line in lines_of(file) {
            differences.extend(difference(&ours, &theirs, &line).await.map(|found| format!("in {zone}: {found}")));
        }
    }
    assert!(differences.is_empty(), "Highwater's answer, then PostgreSQL's:\n{}", differences.join("\n\n"));
    let [ours, theirs] = [shop.url("sales"), oracle.database("sales")].map(|url| psql(&url, "dashboards/zones.psql"));
    assert!(ours.contains("2026-03-08 02:07:09.25+09"), "{ours}");
    assert_eq!(ours, theirs);
}

/// Each line of `own.txt` has a statement and its answer.
#[tokio::test]
async fn own_functions_patterns_and_types_keep_their_meaning() {
    let (_shop, client) = Shop::with_pipeline("sales", "sales").await;
    for line in lines_of("own.txt") {
        let (sql, expected) = line.split_once(" => ").unwrap();
        assert_eq!(answer(&client, sql).await, expected, "{sql}");
    }
    let sql = "SELECT sum(id), avg(qty), max(extract(hour FROM tz)), floor(sum(id) / 2), sum(qty) / 2, sum(id) / 2 FROM sales";
    let described = client.prepare(sql).await.unwrap();
    let types: Vec<&str> = described.columns().iter().map(|column| column.type_().name()).collect();
    assert_eq!(types, ["int8", "float8", "int4", "float8", "int8", "numeric"]);
}

#[tokio::test]
async fn a_subscription_has_the_time_zone_and_the_operators_of_its_session() {
    let (_shop, client) = Shop::with_pipeline("sales", "sales").await;
    let script = "SET TIME ZONE 9; BEGIN; DECLARE c CURSOR FOR SUBSCRIBE (SELECT tz, tz::date, qty^2 FROM sales WHERE id = 1); FETCH 1 c";
    let rows = text_rows(&client, script).await.unwrap();
    assert_eq!(rows[0][2..], ["2026-03-08 02:07:09.25+09", "2026-03-08", "9"]);
}

#[tokio::test]
async fn a_field_without_a_type_in_the_sample_is_text() {
    let (_shop, client) = Shop::with_pipeline("untyped", "codes").await;
    for (sql, expected) in [
        ("SELECT id FROM codes WHERE coupon = 'SPRING' OR code::text = 'A7' ORDER BY id", "1 3"),
        ("SELECT code FROM codes ORDER BY code", "404 A7 B1 C2"),
        ("SELECT max(code), min(lower(coupon)) FROM codes", "C2 spring"),
        ("SELECT coupon, tags FROM codes WHERE 'new' = ANY (tags)", "SPRING {new}"),
        ("SELECT id FROM codes WHERE coupon ->> 'off' = '10'", "4"),
        ("SELECT data_type FROM information_schema.columns WHERE column_name = 'coupon'", "text"),
    ] {
        assert_eq!(answer(&client, sql).await, expected, "{sql}");
    }
}
