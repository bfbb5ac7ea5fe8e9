//! A mirror on a server: its tables that are set aside, and the comparison of its copies.

use super::{Machine, wait_for};
use crate::support::postgres::Server;

#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_names_tables_that_are_set_aside_and_repairs_copies() {
    let database = Server::start();
    database.sql("CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a'), (2, 'b')");
    let side = format!("'connector' = 'postgres', 'url' = '{}'", database.url);
    let mirror = |into: &str| {
        format!(
            "SET 'checkpoint_interval' = '200 ms'; CREATE MIRROR m FROM ({side}, 'table-name' = 'public.*', 'heartbeat.interval' = '200 ms') INTO ({into})"
        )
    };
    let machine = Machine::new(&[
        ("shop.sql", &mirror(&format!("{side}, 'table-name' = 'copies.{{table}}'"))),
        ("files.sql", &mirror("'connector' = 'file', 'path' = '{table}/', 'format' = 'debezium-json'")),
    ]);
    machine.ask(&["submit", "shop.sql"]);
    wait_for("the copy is created", || (database.sql("SELECT to_regclass('copies.t')") != "NULL").then_some(()));
    assert_eq!(machine.ask(&["state", "reconcile", "shop"]).trim_end(), "public.t: 2 rows, equal");
    database.sql("CREATE TABLE keyless (v text)");
    for command in [&["status", "shop", "--why"][..], &["status"]] {
        wait_for("the table is named", || machine.ask(command).contains("keyless is set aside").then_some(()));
    }
    // The definition names no store, but the server has one, so the table is no reason to refuse it.
    machine.ask(&["submit", "shop.sql", "--dry-run"]);
    let metrics = machine.http("GET /metrics", &[], "").body;
    assert!(metrics.contains(r#"keyless",status="set_aside"} 1"#), "{metrics}");

    let (code, printed, _) = machine.run(&["state", "reconcile", "shop"]);
    assert!(code == 4 && printed.contains("public.t: 2 rows, equal") && printed.contains("set aside"), "{printed}");
    database.sql("UPDATE copies.t SET v = 'x' WHERE id = 2");
    let printed = machine.ask(&["state", "reconcile", "shop", "--table", "t", "--repair"]);
    assert_eq!(printed.trim_end(), "public.t: 2 rows, 1 changed, repaired\n  changed  id = 2");
    assert_eq!(database.sql("TABLE copies.t ORDER BY id"), "1|a\n2|b");

    database.sql("DROP TABLE keyless");
    wait_for("the table is forgotten", || {
        (!machine.ask(&["status", "shop", "--why"]).contains("keyless")).then_some(())
    });

    let (code, _, said) = machine.run(&["state", "reconcile", "files.sql"]);
    assert!(code == 2 && said.contains("connector 'file' cannot be compared"), "{said}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_names_a_query_that_is_set_aside_and_advises_no_recomputation() {
    let database = Server::start();
    database.sql("CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a')");
    let side = format!("'connector' = 'postgres', 'url' = '{}'", database.url);
    let definition = format!(
        "SET 'checkpoint_interval' = '200 ms';
         CREATE MIRROR m FROM ({side}, 'table-name' = 'public.*') INTO ({side}, 'table-name' = 'copies.{{table}}');
         CREATE TABLE texts (PRIMARY KEY (id) NOT ENFORCED) WITH ({side}, 'table-name' = 'copies.texts', 'sink.auto-create' = 'true')
         AS SELECT id, v FROM m_from_public_t;"
    );
    let machine = Machine::new(&[("shop.sql", &definition)]);
    machine.ask(&["submit", "shop.sql", "--wait"]);
    database.sql("ALTER TABLE t DROP v; INSERT INTO t VALUES (2)");
    wait_for("the copy goes on", || (database.sql("SELECT count(*) FROM copies.t") == "2").then_some(()));
    wait_for("the query is named", || {
        machine.ask(&["status", "shop", "--why"]).contains("texts is set aside").then_some(())
    });
    let (_, printed, said) = machine.run(&["status"]);
    assert!(!format!("{printed}{said}").contains("--recompute"), "{printed}{said}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_stopped_mirror_reports_the_log_that_its_slot_holds() {
    let database = Server::start();
    database.sql("CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY); INSERT INTO t VALUES (1)");
    database.sql("CREATE ROLE with_password; CREATE ROLE ann LOGIN SUPERUSER PASSWORD 'first' IN ROLE with_password");
    let side = format!(
        "'connector' = 'postgres', 'url' = '{}', 'username' = 'ann', 'password' = '${{env:PASSWORD}}'",
        database.url
    );
    let mirror = format!(
        "CREATE MIRROR m FROM ({side}, 'table-name' = 'public.*') INTO ({side}, 'table-name' = 'copies.{{table}}')"
    );
    let machine = Machine::with(&[("shop.sql", &mirror)], &["--env", "PASSWORD"], &[("PASSWORD", "first")]);
    let retained = || {
        let metrics = machine.http("GET /metrics", &[], "").body;
        let sample = metrics
            .lines()
            .find_map(|line| line.strip_prefix("highwater_pipeline_retained_log_bytes{pipeline=\"shop\"} "));
        sample.map(|bytes| bytes.parse::<u64>().unwrap())
    };
    machine.ask(&["submit", "shop.sql", "--wait"]);
    assert_eq!(retained(), None);

    machine.ask(&["stop", "shop"]);
    assert!(wait_for("the slot is measured", retained) > 0);
    let why = machine.run(&["status", "shop", "--why"]).1;
    assert!(why.contains("its replication slot highwater_shop") && why.contains("--drop-state"), "{why}");

    machine.ask(&["start", "shop"]);
    machine.wait_for_status("shop", "running");
    assert_eq!(retained(), None);
}
