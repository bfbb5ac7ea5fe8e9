//! `highwater state reconcile` between MySQL and PostgreSQL. A repaired copy must be what the mirror itself had written.

use super::{Server, mirror_between, numbers};
use crate::support::postgres::{self, unique};
use crate::support::sources::Program;
use mysql::prelude::Queryable;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// Types, each with a value.
const MYSQL: &[(&str, &str)] = &[
    ("bigint unsigned", "18446744073709551615"),
    ("int(5) zerofill", "7"),
    ("decimal(30, 12)", "-1000000001.000000000010"),
    ("decimal(50, 2)", "1.5"),
    ("float", "1.2345678"),
    ("double", "1e300"),
    ("bit(10)", "513"),
    ("year", "2024"),
    ("point", "POINT(1, 2)"),
    ("text", r#"'a|,"\\\n''🙂 '"#),
    ("text character set latin1", "'é€'"),
    ("binary(3)", "x'ff'"),
    ("set('x', 'y', 'z')", "'z,x'"),
    ("date", "'0000-00-00'"),
    ("time(3)", "'-100:00:00.5'"),
    ("time", "'23:59:59'"),
    ("datetime", "'2026-01-02 03:04:05'"),
    ("timestamp(3)", "'2026-01-02 03:04:05.05'"),
    ("json", r#"'{"aa": 1.5, "b": [true, "é", 1e30]}'"#),
];

const POSTGRES: &[(&str, &str)] = &[
    ("boolean", "true"),
    ("numeric(30, 12)", "-1000000001.00000000001"),
    ("numeric", "1.50"),
    ("real", "1.2345678"),
    ("float8", "1e300"),
    ("text", "'a|,\"\\\n''🙂 '"),
    ("char(5)", "'ab'"),
    ("bytea", r"'\x00ff'"),
    ("uuid", "'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'"),
    ("inet", "'10.0.0.1'"),
    ("interval", "'1 day 2 s'"),
    ("date", "'1969-12-31'"),
    ("time", "'23:59:59.5'"),
    ("timestamptz", "'2026-01-02 03:04:05.05+02'"),
    ("json", r#"'{"b": 1.0,  "a": null}'"#),
    ("jsonb", r#"'{"b": 1.0,  "a": null}'"#),
    ("text[]", r#"'{a,NULL,"null","b c"}'"#),
    ("real[]", "'{0.1,1e20}'"),
    ("numeric(5, 2)[]", "'{1.50,2}'"),
    ("timestamptz[]", "'{2026-01-02 03:04:05.05+02}'"),
    ("int[][]", "'{{1,2},{3,4}}'"),
];

/// The URL of a new database.
fn create_database(is_postgres: bool, server: &Server) -> String {
    let name = unique("compared");
    if !is_postgres {
        return server.database(&name).0;
    }
    postgres::Server::shared().sql(&format!("CREATE DATABASE {name}"));
    postgres::Server::shared().database(&name)
}

fn sql(url: &str, statements: &str) {
    if url.starts_with("postgres") {
        postgres::sql(url, statements);
    } else {
        Server(url.to_owned()).sql(statements);
    }
}

fn rows(url: &str, query: &str) -> String {
    if url.starts_with("postgres") {
        return postgres::sql(url, query);
    }
    let rows: Vec<mysql::Row> = Server(url.to_owned()).connect().exec(query, ()).unwrap();
    Vec::from_iter(rows.into_iter().flat_map(mysql::Row::unwrap).map(|value| value.as_sql(false))).join("|")
}

/// Starts the mirror, and waits until the copy of `table` has rows.
fn start(folder: &Path, copy: &str, table: &str) -> Program {
    let mut run = Program::start(folder, "run pipeline.sql --no-progress", None);
    let schema = if copy.starts_with("postgres") { "current_schema()" } else { "DATABASE()" };
    let exists =
        format!("SELECT 1 FROM information_schema.tables WHERE table_schema = {schema} AND table_name = '{table}'");
    run.until(|_| rows(copy, &exists) == "1" && rows(copy, &format!("SELECT 1 FROM {table} LIMIT 1")) == "1");
    run
}

/// The results for the tables.
#[track_caller]
fn reconcile(folder: &Path, flags: &str, code: i32) -> Value {
    let mut run =
        Program::start(folder, &format!("state reconcile pipeline.sql --format json --log off {flags}"), None);
    assert_eq!(run.wait().code(), Some(code));
    serde_json::from_str::<Value>(&run.log()).unwrap()["tables"].take()
}

fn check_types(from_postgres: bool, into_postgres: bool) {
    let server = Server::turn();
    let (source, copy) = (create_database(from_postgres, &server), create_database(into_postgres, &server));
    let types = if from_postgres { POSTGRES } else { MYSQL };
    let list = |part: &dyn Fn(usize) -> String| Vec::from_iter((0..types.len()).map(part)).join(", ");
    let values = list(&|n| types[n].1.to_owned());
    sql(
        &source,
        &format!(
            "CREATE TABLE kinds (k varchar(9), n int, {}, PRIMARY KEY (k, n)); INSERT INTO kinds (k, n) VALUES ('null', 0); \
         INSERT INTO kinds VALUES ('ann', 0, {values}), ('B''s', 0, {values}), {}",
            list(&|n| format!("c{n} {}", types[n].0)),
            list(&|n| format!("('é', {n}, {values})"))
        ),
    );
    let folder = mirror_between(&source, &copy);
    let run = start(folder.path(), &copy, "kinds");
    let written = rows(&copy, "SELECT * FROM kinds ORDER BY k, n");
    let damage = list(&|n| format!("c{n} = CASE WHEN n <> {n} THEN c{n} END"));
    sql(&copy, &format!("UPDATE kinds SET k = 'Ann' WHERE k = 'ann'; UPDATE kinds SET {damage} WHERE k = 'é'"));
    let found = &reconcile(folder.path(), "--repair", 0)[0];
    assert_eq!((&found["missing"]["keys"], &found["extra"]["keys"]), (&json!([["ann", "0"]]), &json!([["Ann", "0"]])));
    // the copy of MySQL's zero date was NULL already
    assert_eq!(found["changed"]["count"], types.len() - usize::from(!from_postgres), "{found}");
    assert_eq!(rows(&copy, "SELECT * FROM kinds ORDER BY k, n"), written);
    run.stop();
}

#[test]
#[ignore = "needs MySQL and PostgreSQL"]
fn all_types_of_mysql_are_compared_with_postgresql_and_repaired() {
    check_types(false, true);
}

#[test]
#[ignore = "slow, needs MySQL and PostgreSQL"]
fn all_types_are_compared_and_repaired_between_the_other_pairs() {
    check_types(false, false);
    check_types(true, true);
    check_types(true, false);
}

#[test]
#[ignore = "slow, needs MySQL and PostgreSQL"]
fn only_real_differences_are_found_under_writes_and_the_kept_rows_are_repaired() {
    let server = Server::turn();
    let (source, copy) = (create_database(false, &server), create_database(true, &server));
    sql(
        &source,
        &format!(
            "CREATE TABLE busy (id int PRIMARY KEY, v int); INSERT INTO busy {}; CREATE TABLE words (k varchar(9), id int, PRIMARY KEY (k, id)); \
         INSERT INTO words SELECT elt(id % 3 + 1, 'a', 'B', 'é'), id FROM busy",
            numbers(1, 11_000)
        ),
    );
    let folder = mirror_between(&source, &copy);
    let mut run = start(folder.path(), &copy, "busy");
    std::thread::scope(|scope| {
        let (_writing, has_ended) = channel::<()>();
        let mut conn = Server(source.clone()).connect();
        scope.spawn(move || {
            while has_ended.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
                conn.query_drop("UPDATE busy SET v = if(id < 10, -v, v + 1) WHERE id < 20").unwrap();
            }
        });
        let equal = reconcile(folder.path(), "", 0);
        assert!(equal[0]["rows"] == 11_000 && equal[1]["rows"] == 11_000, "{equal}");
        sql(&source, "SET sql_log_bin = 0; UPDATE busy SET v = 0 WHERE id = 5000");
        sql(
            &copy,
            "DELETE FROM busy WHERE id = 5001; INSERT INTO busy SELECT generate_series(20001, 31000); UPDATE words SET k = 'b' WHERE id = 10999",
        );
        let found = reconcile(folder.path(), "--keys 20000", 1);
        assert_eq!(
            (&found[0]["changed"]["keys"], &found[0]["missing"]["keys"]),
            (&json!([["5000"]]), &json!([["5001"]]))
        );
        assert_eq!(found[0]["extra"]["count"], 11_000);
        assert_eq!(
            (&found[1]["missing"]["keys"], &found[1]["extra"]["keys"]),
            (&json!([["B", "10999"]]), &json!([["b", "10999"]]))
        );
        reconcile(folder.path(), "--repair --table busy", 0);
    });
    // a pipeline that still kept the old row would take this for no change
    sql(&source, "UPDATE busy SET v = 5000 WHERE id = 5000");
    let all = "SELECT * FROM busy ORDER BY id";
    run.until(|_| rows(&copy, all).replace('\n', "|") == rows(&source, all));
    run.stop();
}
