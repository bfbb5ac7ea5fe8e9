//! The names of mirrored tables are data: a table whose name does not fit its target is set aside, and the others are copied.

use super::changes::database;
use crate::support::kafka::read_back;
use crate::support::postgres::sql;
use crate::support::sources::{Program, folder_with, refused};
use highwater::connector::builtin::Builtin;
use highwater::error::Result;
use highwater::plan::Plan;
use highwater::sql::Text;
use highwater_broker::{Broker, Config};
use highwater_plan::Choices;
use highwater_sql::plan_with;

/// Creates a table with one row for each of `names`, in this order.
fn create(url: &str, schema: &str, names: &[&str]) {
    let table = |name: &&str| {
        format!("CREATE TABLE {schema}.\"{name}\" (id int PRIMARY KEY); INSERT INTO {schema}.\"{name}\" VALUES (1);")
    };
    sql(url, &format!("CREATE SCHEMA IF NOT EXISTS {schema}; {}", String::from_iter(names.iter().map(table))));
}

fn mirror(name: &str, url: &str, tables: &str, into: &str) -> String {
    format!(
        "CREATE MIRROR {name} FROM ('connector' = 'postgres', 'url' = '{url}', 'table-name' = '{tables}') INTO ({into});"
    )
}

fn plan(mirror: &str, choices: &Choices) -> Result<Plan> {
    let sql = format!("SET 'checkpoint_store' = 'store'; {mirror}");
    plan_with(Text { name: "test", sql: &sql }, &[], choices, &Builtin::default())
}

/// The names of the tables that are copied, sorted.
fn copied(plan: &Plan) -> Vec<&str> {
    let mut names = Vec::from_iter(plan.copies.iter().map(|copy| copy.table.name.as_str()));
    names.sort_unstable();
    names
}

/// Mirrors `tables` of a new `schema`. Each has a part of the reason why it is set aside, or an empty text if it is copied.
#[track_caller]
fn check_names(url: &str, schema: &str, into: &str, tables: &[(&str, &str)]) -> Plan {
    create(url, schema, &Vec::from_iter(tables.iter().map(|(name, _)| *name)));
    let plan = plan(&mirror("m", url, &format!("{schema}.*"), into), &Choices::default()).unwrap();
    for (name, expected) in tables {
        let spellings = [format!("{schema}.{name}"), format!("\"{schema}\".\"{name}\"")];
        let status = plan.set_aside.iter().find(|status| spellings.contains(&status.table));
        let reason = status.map_or("", |status| &status.reason);
        assert_eq!(copied(&plan).contains(name), expected.is_empty(), "{name} into {into}: {reason}");
        assert!(reason.contains(expected), "{name} into {into}: {reason}");
    }
    plan
}

fn broker() -> Broker {
    Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap()
}

fn topics(broker: &Broker, topic: &str) -> String {
    format!(
        "'connector' = 'upsert-kafka', 'properties.bootstrap.servers' = '{}', 'topic' = '{topic}', 'topic.create' = 'true', \
         'key.format' = 'json', 'value.format' = 'json'",
        broker.address()
    )
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_mirror_goes_on_when_tables_appear_whose_names_do_not_fit() {
    let url = database("odd_names", "SELECT");
    create(&url, "public", &["orders"]);
    let broker = broker();
    let files = "'connector' = 'file', 'path' = 'lake/shop/{table}/', 'format' = 'debezium-json', 'sink.rolling.interval' = '0 s'";
    let folder = folder_with(&format!(
        "SET 'pipeline.name' = 'odd'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '200 ms'; {} {}",
        mirror("k", &url, "public.*", &topics(&broker, "shop.{table}")),
        mirror("f", &url, "public.*", files)
    ));
    let names_in = |path: &str| {
        let entries = folder.path().join(path).read_dir().into_iter().flatten();
        let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
        names.sort();
        names
    };
    let mut run = Program::start(folder.path(), "run pipeline.sql --no-progress --log info", None);
    let await_orders = |run: &mut Program, count: usize| {
        run.until(|run| {
            run.log().contains("kafka: publishes") && read_back(&broker.address(), "shop.orders").len() == count
        });
    };
    await_orders(&mut run, 1);

    create(&url, "public", &["Order Details", "../finance", "${env:CARGO_PKG_NAME}"]);
    run.until(|_| names_in("lake/shop/Order Details").iter().any(|name| name.starts_with("part")));
    sql(&url, "INSERT INTO orders VALUES (2)");
    await_orders(&mut run, 2);
    assert_eq!(names_in("lake"), ["shop"]);
    assert_eq!(names_in("lake/shop"), ["Order Details", "orders"]);
    let log = run.log();
    for warning in [
        "public.Order Details is set aside: its copy cannot take a name",
        "\"public\".\"../finance\" is set aside: its name would lead out of its own folder",
        "public.${env:CARGO_PKG_NAME} is set aside: its name would be read as a reference",
    ] {
        assert!(log.contains(warning), "{warning}: {log}");
    }

    sql(&url, "ALTER TABLE \"Order Details\" RENAME TO order_details");
    run.until(|_| names_in("lake/shop/order_details").iter().any(|name| name.starts_with("part")));
    run.until(|_| read_back(&broker.address(), "shop.order_details").len() == 1);
    run.stop();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_is_set_aside_if_its_name_is_no_topic_or_folder_of_its_own() {
    let url = database("unfit_names", "SELECT");
    let broker = broker();
    check_names(
        &url,
        "topics",
        &topics(&broker, "{table}"),
        &[
            ("Orders-2", ""),
            ("aufträge", "is not a topic's name"),
            ("a;b", "its copy cannot take a name"),
            ("..", "its copy cannot take a name"),
            ("a.b", ""),
            ("a_b", "would have the same copy"),
            (" Orders-2", "would have the same copy"),
            ("__consumer_offsets", "reserved name"),
        ],
    );
    check_names(
        &url,
        "long_topics",
        &topics(&broker, &format!("{}{{table}}", "x".repeat(245))),
        &[("four", ""), ("seven", "is not a topic's name")],
    );

    let folder = tempfile::tempdir().unwrap();
    let path = format!("'path' = '{}/{{table}}/'", folder.path().display());
    let plan = check_names(
        &url,
        "files",
        &format!("'connector' = 'file', 'format' = 'debezium-json', {path}"),
        &[
            ("a", ""),
            ("a/b", ""),
            ("ü 50% *?", ""),
            ("a/", "would have the same copy"),
            (".", "lead out of its own folder"),
            ("a/../../b", "lead out of its own folder"),
            ("a$${b", "be read as a reference"),
        ],
    );
    assert!(plan.warnings.iter().any(|warning| warning.contains("files.a/b is inside the folder of files.a")));
}

#[test]
#[cfg(all(feature = "delta", feature = "iceberg"))]
#[ignore = "needs PostgreSQL"]
fn a_table_is_set_aside_if_a_lake_cannot_take_its_names() {
    let url = database("unfit_for_lakes", "SELECT");
    let folder = tempfile::tempdir().unwrap();
    let lake = folder.path().display();
    let delta = format!("'connector' = 'delta', 'path' = '{lake}/{{table}}'");
    let plan = check_names(
        &url,
        "delta",
        &delta,
        &[("a", ""), ("A", ""), ("../a", "lead out of its own folder"), ("a/_delta_log", "reserved name")],
    );
    assert!(plan.warnings.iter().any(|warning| warning.contains("differ only in case")), "{:?}", plan.warnings);
    sql(&url, "ALTER TABLE delta.a ADD \"userId\" int, ADD userid int");
    let swapping = self::plan(&mirror("m", &url, "delta.a; delta.A", &delta), &plan.choices).unwrap();
    assert_eq!(copied(&swapping), ["A"]);
    assert!(swapping.set_aside[0].advice.as_ref().unwrap().starts_with("rename the column"));

    let inner = check_names(&url, "nested", &delta, &[("in/out", "")]);
    create(&url, "nested", &["in", "i"]);
    let outer = self::plan(&mirror("m", &url, "nested.*", &delta), &inner.choices).unwrap();
    assert_eq!(copied(&outer), ["i", "in/out"]);
    assert!(outer.set_aside[0].reason.contains("already has the copy of nested.in/out"), "{:?}", outer.warnings);

    check_names(
        &url,
        "iceberg",
        &format!(
            "'connector' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = '{lake}', 'catalog-database' = 'shop', \
             'catalog-table' = '{{table}}'"
        ),
        &[("a b", ""), ("../a", "its copy cannot take a name"), ("..", "its copy cannot take a name")],
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_is_set_aside_if_a_database_cannot_take_its_names() {
    let url = database("unfit_for_databases", "SELECT");
    let into = database("unfit_copies", "SELECT");
    let long = "x".repeat(60);
    check_names(
        &url,
        "postgres",
        &format!("'connector' = 'postgres', 'url' = '{into}', 'table-name' = 'highwater_{{table}}'"),
        &[("a.b; c", ""), ("progress", "reserved name"), (long.as_str(), "would cut the name")],
    );
    if cfg!(feature = "mysql") {
        // Planning does not connect to the target.
        let into = format!("mysql://{}/copies", into.split(['@', '/']).nth(3).unwrap());
        let into = format!("'connector' = 'mysql', 'url' = '{into}', 'table-name' = 'copy_{{table}}'");
        let refusal = "MySQL does not accept the name";
        check_names(&url, "mysql", &into, &[("a`b", ""), (long.as_str(), refusal), ("a ", refusal), ("🙂", refusal)]);
        sql(&url, "ALTER TABLE mysql.\"a`b\" ADD \"ID\" int");
        let plan = plan(&mirror("m", &url, "mysql.a`b", &into), &Choices::default()).unwrap();
        assert!(
            plan.set_aside[0].reason.contains("cannot tell the columns \"id\" and \"ID\" apart"),
            "{:?}",
            plan.warnings
        );
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_keeps_its_copy_when_another_would_get_the_same() {
    let url = database("contested_names", "SELECT");
    let broker = broker();
    let text = mirror("m", &url, "*.*", &topics(&broker, "{table}"));
    create(&url, "public", &["older", "a_b"]);
    let first = plan(&text, &Choices::default()).unwrap();

    sql(&url, "ALTER TABLE older RENAME TO \"a.b\"");
    assert_eq!(copied(&plan(&text, &Choices::default()).unwrap()), ["a.b"]);
    assert_eq!(copied(&plan(&text, &first.choices).unwrap()), ["a_b"]);

    // A new definition that lacks {schema} is refused, but one that has worked goes on.
    sql(&url, "DROP TABLE \"a.b\"");
    create(&url, "other", &["a_b"]);
    refused(plan(&text, &Choices::default()), "{schema} too if several schemas are mirrored");
    let later = plan(&text, &first.choices).unwrap();
    assert_eq!(later.copies[0].table.option_value, "public.a_b");
    assert_eq!(later.set_aside[0].reason, "public.a_b and other.a_b would have the same copy");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn columns_that_differ_only_in_case_keep_their_own_values() {
    let url = database(
        "cased_columns",
        "CREATE TABLE t (id int PRIMARY KEY, \"userId\" int, \"Old\" int); INSERT INTO t VALUES (1, 1, 1)",
    );
    let copies = database("cased_copies", "SELECT");
    let into = format!("'connector' = 'postgres', 'url' = '{copies}', 'table-name' = '{{table}}', 'on-drop' = 'drop'");
    let text = mirror("m", &url, "public.*", &into);
    let folder =
        folder_with(&format!("SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '200 ms'; {text}"));
    let mut run = Program::start(folder.path(), "run pipeline.sql --no-progress --log info", None);
    run.until(|_| sql(&copies, "SELECT to_regclass('t') IS NOT NULL").trim() == "t");
    for migration in [
        "SELECT",
        "ALTER TABLE t ADD userid bigint; UPDATE t SET userid = 2",
        "ALTER TABLE t DROP \"userId\"",
        "ALTER TABLE t DROP \"Old\", ADD old int",
    ] {
        sql(&url, migration);
        run.until(|_| sql(&copies, "SELECT to_jsonb(t) FROM t") == sql(&url, "SELECT to_jsonb(t) FROM t"));
    }
    run.stop();
}
