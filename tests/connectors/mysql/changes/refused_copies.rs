//! Tables of PostgreSQL that MySQL cannot hold. The others are copied meanwhile.

use super::{Server, mirror_between};
use crate::support::postgres::{self, sql, unique};
use crate::support::sources::Program;
use mysql::prelude::Queryable;

#[test]
#[ignore = "slow, needs MySQL and PostgreSQL"]
fn a_table_that_mysql_cannot_hold_is_set_aside_until_it_can() {
    let server = Server::turn();
    let copies = server.database(&unique("refusing"));
    let name = unique("refused");
    postgres::Server::shared().sql(&format!("CREATE DATABASE {name}"));
    let source = postgres::Server::shared().database(&name);
    // An index of MySQL has at most 16 columns.
    let parts = Vec::from_iter((0..17).map(|number| format!("k{number}")));
    let create = |table: &str| {
        let columns = String::from_iter(parts.iter().map(|name| format!(", {name} int DEFAULT 0")));
        format!(
            "CREATE TABLE {table} (id int{columns}, PRIMARY KEY (id, {})); INSERT INTO {table} VALUES (1), (2);",
            parts.join(", ")
        )
    };
    sql(&source, &format!("CREATE TABLE busy (id int PRIMARY KEY); INSERT INTO busy VALUES (0); {}", create("first")));
    let folder = mirror_between(&source, &copies.0);
    let mut run = Program::start(folder.path(), "run pipeline.sql --no-progress --log info", None);
    let await_copy = |run: &mut Program, table: &str| {
        let query = format!("SELECT concat(id, '') FROM {table} ORDER BY id");
        let expected = sql(&source, &query);
        run.until(|_| copies.connect().query::<String, _>(&query).is_ok_and(|rows| rows.join("\n") == expected.trim()));
    };
    let await_refusal = |run: &mut Program, table: &str| {
        run.until(|run| run.log().contains(&format!("public.{table} is set aside: its target cannot hold it")));
        sql(&source, "INSERT INTO busy SELECT max(id) + 1 FROM busy");
        await_copy(run, "busy");
    };
    await_refusal(&mut run, "first");

    sql(&source, &create("later"));
    await_refusal(&mut run, "later");
    sql(&source, "DELETE FROM later WHERE id = 1; ALTER TABLE later DROP CONSTRAINT later_pkey, ADD PRIMARY KEY (id)");
    await_copy(&mut run, "later");

    // The cause is removed in the target.
    copies.sql("CREATE VIEW taken AS SELECT 'x' AS other");
    sql(&source, "CREATE TABLE taken (id int PRIMARY KEY); INSERT INTO taken VALUES (7)");
    await_refusal(&mut run, "taken");
    copies.sql("DROP VIEW taken");
    await_copy(&mut run, "taken");

    // A copy that has worked gets such a key.
    sql(&source, &format!("ALTER TABLE later DROP CONSTRAINT later_pkey, ADD PRIMARY KEY (id, {})", parts.join(", ")));
    run.until(|run| run.log().contains("ADD PRIMARY KEY"));
    sql(&source, "INSERT INTO later VALUES (3); DELETE FROM later WHERE id = 2; INSERT INTO busy VALUES (100)");
    await_copy(&mut run, "busy");
    sql(&source, "ALTER TABLE later DROP CONSTRAINT later_pkey, ADD PRIMARY KEY (id)");
    await_copy(&mut run, "later");
    run.stop();
}
