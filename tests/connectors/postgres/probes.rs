//! What `highwater check --connect` finds out about a role.

use super::backfill::with_database;
use super::*;
use crate::probes::check_connections;
use crate::runs::assert_says;
use crate::support::postgres::{sql, unique};
use crate::support::sources::{Program, folder_with};

#[test]
#[ignore = "needs PostgreSQL"]
fn a_check_of_connections_changes_nothing_and_disturbs_no_run() {
    let objects =
        "SELECT tablename FROM pg_tables WHERE schemaname = 'public' UNION ALL SELECT pubname FROM pg_publication
        UNION ALL SELECT slot_name FROM pg_replication_slots WHERE database = current_database()";
    with_database("probes", |database| database.check_probes_beside_a_run(objects));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_fixes_of_a_check_lead_to_a_pipeline_that_runs() {
    let (server, role) = (Server::shared(), unique("prober"));
    server.sql(&format!("CREATE DATABASE {role}"));
    let url = server.database(&role);
    let columns = "(id BIGINT PRIMARY KEY, x BIGINT)";
    sql(&url, &format!("CREATE ROLE {role} LOGIN; CREATE SCHEMA s"));
    let mut text = "SET 'checkpoint_store' = 'store';".to_owned();
    for name in ["a", "b", "c"] {
        sql(&url, &format!("CREATE TABLE s.{name} {columns}"));
        let options =
            format!("'connector' = 'postgres', 'url' = '{url}', 'username' = '{role}', 'table-name' = 's.{name}'");
        text += &format!("CREATE TABLE {name} {columns} WITH ({options});");
    }
    sql(&url, "INSERT INTO s.a VALUES (1, 0); INSERT INTO s.c VALUES (1, 2)");
    let folder = folder_with(&format!(
        "{text} ALTER TABLE a SET ('scan.changes' = 'inserts');
         INSERT INTO b SELECT a.id, c.x FROM a JOIN c FOR SYSTEM_TIME AS OF PROCTIME() ON a.id = c.id;"
    ));

    for expected in ["GRANT USAGE ON SCHEMA", "6 failed"] {
        let (passes, said) = check_connections(folder.path());
        assert!(!passes, "{said}");
        assert_says(&said, &[&format!("user {role}"), expected]);
        for fix in said.lines().filter_map(|line| line.trim().strip_prefix("fix: ")) {
            let start = ["GRANT ", "ALTER ", "CREATE "].iter().find_map(|verb| fix.find(verb)).expect(fix);
            sql(&url, &fix[start..]);
        }
    }
    let (passes, said) = check_connections(folder.path());
    assert!(passes, "{said}");
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| sql(&url, "SELECT x FROM s.b") == "2");
    run.stop();
}
