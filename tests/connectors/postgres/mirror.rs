//! `CREATE MIRROR`, and tables that take their columns from the catalog. The oracle is the text of the server's own rows.

use super::backfill::with_database;
use super::changes::database;
use crate::support::postgres::{Server, sql};
use crate::support::sources::{Program, folder_with};
use std::path::Path;

const KINDS: &str = r#"
CREATE TYPE mood AS ENUM ('fine', 'low'); CREATE DOMAIN year AS int CHECK (VALUE > 1900);
CREATE TABLE kinds (id uuid PRIMARY KEY, "Order" numeric, price numeric(6, 2), wide numeric(50, 5), name varchar(9), code char(3), tags text[],
  ids uuid[], grid int[][], moments timestamptz[], doc jsonb, words tsvector, span interval, at timestamp, zoned timestamptz, day date, clock time,
  bytes bytea, flag bool, ratio real, mood mood, year year, twice int GENERATED ALWAYS AS (year * 2) STORED);
INSERT INTO kinds VALUES (gen_random_uuid(), 1e-60, 1.5, 1e44, 'é', 'a', '{"a,b",NULL}', ARRAY[gen_random_uuid()], '{{1},{2}}', ARRAY[now()], '{"a": 1}',
  'a b', '1 mon 2 s', '2026-01-02 03:04:05.678901', now(), '1969-12-31', '23:59:59.999999', '\x00ff', true, 0.1, 'low', 2026);
INSERT INTO kinds (id) VALUES (gen_random_uuid());
CREATE TABLE "Odd Name" ("select" int, "a b" text, PRIMARY KEY ("a b", "select")) PARTITION BY HASH ("select");
CREATE TABLE part PARTITION OF "Odd Name" FOR VALUES WITH (MODULUS 1, REMAINDER 0); INSERT INTO "Odd Name" VALUES (1, 'x');
CREATE TABLE "a.""b" (id int PRIMARY KEY, at timestamp(0)); INSERT INTO "a.""b" VALUES (1, now());"#;

/// The pipeline of docs/guides/mirror.md.
fn documented(from: &str, into: &str) -> String {
    let block =
        include_str!("../../../docs/guides/mirror.md").split("```").nth(1).unwrap().strip_prefix("text").unwrap();
    let block = block.replace("postgres://db.example.com/shop", &format!("{from}?sslmode=disable"));
    block.replace("postgres://reports.example.com/copies", &format!("{into}?sslmode=disable"))
}

/// True if each table of `from` has the same rows as its copy in `into`.
fn is_mirrored(from: &str, into: &str) -> bool {
    let tables = "SELECT quote_ident(relname) FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p') AND NOT relispartition";
    let rows = |url: &str, table: &str| {
        let text = format!("SELECT jsonb_strip_nulls(to_jsonb(t) - 'twice') FROM {table} t ORDER BY 1");
        (sql(url, &format!("SELECT to_regclass('{table}') IS NOT NULL")) == "t").then(|| sql(url, &text))
    };
    sql(from, tables).lines().all(|table| rows(from, table) == rows(into, &format!("shop.{table}")))
}

fn refusal(folder: &Path, arguments: &str) -> String {
    let mut program = Program::start(folder, arguments, None);
    assert!(!program.wait().success(), "{}", program.log());
    program.log()
}

#[test]
#[ignore = "needs PostgreSQL"]
fn five_lines_mirror_a_schema_and_follow_its_changes() {
    let plain = (1..=13).map(|n| {
        format!("CREATE TABLE t{n} (id int PRIMARY KEY, v text); INSERT INTO t{n} VALUES (1, 'a'), ({n} + 1, 'b');")
    });
    let (from, into) =
        (database("mirrored", &(KINDS.to_owned() + &String::from_iter(plain))), database("mirror", "SELECT"));
    let folder = folder_with(&documented(&from, &into));
    let mut run = Program::start(folder.path(), "run pipeline.sql --no-progress --log info", None);
    run.until(|_| is_mirrored(&from, &into));
    let types = "SELECT string_agg(format_type(atttypid, atttypmod), ', ' ORDER BY attnum) FROM pg_attribute WHERE attrelid = 'shop.kinds'::regclass \
        AND attname IN ('id', 'Order', 'name', 'mood', 'year')";
    assert_eq!(sql(&into, types), "uuid, numeric, character varying(9), text, integer");

    sql(
        &from,
        "ALTER TABLE \"a.\"\"b\" ALTER at TYPE timestamp(3); UPDATE \"a.\"\"b\" SET at = at + '0.789 s'; UPDATE kinds SET price = 2; DELETE FROM t1 WHERE id = 1; TRUNCATE t2; UPDATE \"Odd Name\" SET \"select\" = 2",
    );
    run.until(|_| is_mirrored(&from, &into));
    sql(
        &from,
        "UPDATE t3 SET v = 'c'; ALTER TABLE t3 ADD w int DEFAULT 7, ADD z int NOT NULL DEFAULT 0; INSERT INTO t3 VALUES (9, 'd', 8); CREATE TABLE later AS SELECT 1 AS id; \
        ALTER TABLE later ADD PRIMARY KEY (id)",
    );
    run.until(|_| is_mirrored(&from, &into));
    assert_eq!(
        sql(&from, "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND NOT temporary"),
        "1"
    );
    run.stop();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rows_that_were_staged_before_a_reprocess_do_not_outlive_a_new_key() {
    let table = "CREATE TABLE t (id int PRIMARY KEY, v text NOT NULL); INSERT INTO t VALUES (1, 'a'), (2, 'b')";
    let (from, into) = (database("rekeyed_staged", table), database("rekeyed_staged_copy", "SELECT"));
    let folder = folder_with(&documented(&from, &into));
    Program::run(folder.path(), "", Some("publish.begun@1:kill")).dies();
    sql(&from, "DELETE FROM t WHERE id = 1; ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (v)");
    // If the copy were altered first, it would take the staged row that has been deleted since.
    let said = refusal(folder.path(), "run pipeline.sql --no-restart --reprocess beginning");
    assert!(said.contains("has no unique constraint on (\"v\")"), "{said}");
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| is_mirrored(&from, &into));
    run.stop();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn staged_rows_outlive_a_new_column_and_a_lost_copy_is_noticed() {
    let (from, into) = (
        database("staged", "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a')"),
        database("staged_copy", "SELECT"),
    );
    let folder = folder_with(&documented(&from, &into));
    Program::run(folder.path(), "", Some("publish.begun@1:kill")).dies();
    sql(&from, "ALTER TABLE t ADD w int; INSERT INTO t VALUES (2, 'b', 3)");
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| is_mirrored(&from, &into));
    assert!(
        !["written again", "--recompute", "lack these columns"].iter().any(|text| run.log().contains(text)),
        "{}",
        run.log()
    );
    run.stop();
    sql(&into, "DROP TABLE shop.t");
    for flags in ["", "--workers 2"] {
        let mut run = Program::run(folder.path(), flags, None);
        run.until(|run| run.log().contains("set aside"));
        run.stop();
    }
    Program::run(folder.path(), "--reprocess beginning", None).until(|_| is_mirrored(&from, &into));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn staged_rows_bring_no_values_into_a_column_that_has_become_generated() {
    let from = database("staged_twice", "CREATE TABLE t (id int PRIMARY KEY, twice int); INSERT INTO t VALUES (1, 7)");
    let into = database("staged_twice_copy", "SELECT");
    let folder = folder_with(&documented(&from, &into));
    Program::run(folder.path(), "", Some("publish.begun@1:kill")).dies();
    sql(&from, "ALTER TABLE t DROP twice, ADD twice int GENERATED ALWAYS AS (id * 2) STORED; INSERT INTO t VALUES (2)");
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| is_mirrored(&from, &into));
    assert_eq!(sql(&into, "TABLE shop.t ORDER BY id"), "1|NULL\n2|NULL");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_mirror_that_cannot_work_is_refused_and_a_table_has_the_columns_of_the_catalog() {
    let url = database(
        "unmirrored",
        "CREATE TABLE a (id int PRIMARY KEY, v text); CREATE TABLE b (LIKE a INCLUDING ALL); CREATE TABLE log (line text); \
         CREATE SCHEMA odd CREATE TABLE generated (n int, id int GENERATED ALWAYS AS (n) STORED PRIMARY KEY) CREATE TABLE a_b (id int PRIMARY KEY); \
         CREATE SCHEMA odd_a CREATE TABLE b (id int PRIMARY KEY)",
    );
    let side = |name: &str| format!("('connector' = 'postgres', 'url' = '{url}', 'table-name' = '{name}')");
    for (from, into, expected) in [
        ("*", "copy.{table}", "public.log: it has no primary key"),
        ("*; !log", "copy.all", "public.a and public.b would have the same copy"),
        ("a*", "a_{table}", "the copy a_a is one of the tables that the mirror reads"),
        ("odd.generated", "copy.{table}", "odd.generated: it has no columns or a generated key"),
        ("odd.a_b; odd_a.b", "{schema}.c{table}", "would both be read as m_from_odd_a_b"),
        ("nothing.*", "copy.{table}", "no table matches 'nothing.*'"),
    ] {
        let folder = folder_with(&format!("CREATE MIRROR m FROM {} INTO {};", side(from), side(into)));
        let said = refusal(folder.path(), "check pipeline.sql");
        assert!(said.contains(expected), "{said}");
    }
    sql(&url, "CREATE TYPE pair AS (x int); ALTER TABLE a ADD p pair");
    let folder = folder_with(&format!(
        "CREATE TABLE a WITH {}; CREATE TABLE b WITH {}; INSERT INTO b SELECT id, concat(upper(v), p) FROM a;",
        side("a"),
        side("b")
    ));
    sql(&url, "INSERT INTO a VALUES (1, 'x')");
    let mut run = Program::run(folder.path(), "--set checkpoint_store=store", None);
    run.until(|_| sql(&url, "TABLE b") == "1|X");
    sql(&url, "UPDATE a SET id = 2");
    run.until(|_| sql(&url, "TABLE b") == "2|X");

    // Outside a mirror, a changed composite type only gets a warning.
    sql(&url, "ALTER TYPE pair ADD ATTRIBUTE y int; UPDATE a SET id = 3");
    run.until(|run| sql(&url, "TABLE b") == "3|X" && run.log().contains("an attribute was added or dropped"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_mirror_changes_no_value() {
    let (from, into) = (
        database(
            "exact",
            "CREATE TABLE t (id int PRIMARY KEY, price numeric(6, 2), until timestamp, grid int[]); \
             INSERT INTO t VALUES (1, 1.25, 'infinity', '[0:1]={1,2}'), (2, 2, '0044-03-15 BC', '{{1},{2}}')",
        ),
        database("exact_copy", "SELECT"),
    );
    let as_texts = documented(&from, &into).replace("'public.*'", "'public.*', 'text-columns' = 't.until; gr*'");
    let folder = folder_with(&as_texts.replacen("'postgres',", "'postgres-cdc',", 1));
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| is_mirrored(&from, &into));
    assert_eq!(sql(&into, "SELECT grid FROM shop.t WHERE id = 1"), "[0:1]={1,2}");
    sql(&from, "ALTER TABLE t ALTER price TYPE numeric(8, 4); UPDATE t SET price = 1.2345");
    assert!(!run.wait().success() && run.log().contains("was altered"), "{}", run.log());
    assert_eq!(sql(&into, "SELECT price FROM shop.t WHERE id = 1"), "1.25");
    // the kept rows lack the new column, and must not reach the copy without it
    for (url, table) in [(&from, "t"), (&into, "shop.t")] {
        sql(url, &format!("ALTER TABLE {table} ADD stock int NOT NULL DEFAULT 3"));
    }
    sql(&from, "DELETE FROM t WHERE id = 2");
    Program::run(folder.path(), "", None).until(|_| is_mirrored(&from, &into));

    let folder = folder_with(&as_texts.replace("shop.{table}", &format!("{}{{table}}", "x".repeat(63))));
    assert!(refusal(folder.path(), "run pipeline.sql --no-restart").contains("would cut the name"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_migration_that_waits_for_a_standby_rounds_no_value() {
    let server = Server::start();
    server.sql("CREATE TABLE t (id int PRIMARY KEY, price numeric(6, 2)); INSERT INTO t VALUES (1, 1.25)");
    let into = database("unconfirmed_copy", "SELECT");
    let folder = folder_with(&documented(&server.url, &into));
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| is_mirrored(&server.url, &into));
    let set_standbys = |names: &str| {
        server.sql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'"));
        server.sql("SELECT pg_reload_conf()");
        // The checkpointer is the process that applies this setting.
        server.sql("CHECKPOINT");
    };
    set_standbys("absent");
    let url = server.url.clone();
    std::thread::spawn(move || sql(&url, "ALTER TABLE t ALTER price TYPE numeric(8, 4); UPDATE t SET price = 1.2345"));
    let price = || sql(&into, "SELECT price FROM shop.t");
    let is_waiting = || server.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") != "0";
    run.until(|_| is_waiting() || price() != "1.25");
    set_standbys("");
    assert!(!run.wait().success() && run.log().contains("was altered"), "{}", run.log());
    assert_eq!(price(), "1.25");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_mirror_follows_some_random_migrations() {
    with_database("mirror_few", |database| database.check_random_migrations("few", 5));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_migration_that_logs_no_rows_reaches_the_copy_by_at_most_one_snapshot() {
    with_database("mirror_cost", |database| database.check_cost_of_migrations());
}

#[test]
#[ignore = "slow, needs PostgreSQL"]
fn a_mirror_follows_all_migrations_in_a_random_order() {
    with_database("mirror_many", |database| database.check_random_migrations("many", usize::MAX));
}

#[test]
#[ignore = "slow, needs PostgreSQL"]
fn a_query_over_mirrored_tables_stays_right_through_migrations_and_crashes() {
    with_database("mirror_summed", |database| database.check_queries_over_migrated_tables("public"));
}

#[test]
#[ignore = "slow, needs PostgreSQL"]
fn a_mirror_follows_a_table_from_its_creation_to_its_end() {
    with_database("mirror_life", |database| database.check_life_of_a_table());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_mirror_drops_copies_and_fails_at_a_gap_on_request() {
    with_database("mirror_opted", |database| database.check_mirror_options("public"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn only_migrations_that_change_rows_outside_the_log_take_a_snapshot() {
    let from = database(
        "unlogged_changes",
        "CREATE TABLE t (id int PRIMARY KEY, n int, v varchar(5), old int); INSERT INTO t VALUES (1, 1, 'a'); \
         CREATE TABLE p (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1)",
    );
    let into = database("unlogged_changes_copy", "SELECT");
    let folder = folder_with(&documented(&from, &into));
    for (migration, snapshots) in [
        ("INSERT INTO p VALUES (1)", ""),
        (
            "ALTER TABLE t ADD a int, ALTER v TYPE text, DROP old, ALTER n SET NOT NULL; UPDATE t SET a = 1, v = 'a longer text'; \
             CREATE TABLE p2 PARTITION OF p FOR VALUES IN (2); INSERT INTO p VALUES (2)",
            "",
        ),
        (
            "ALTER TABLE t ALTER n TYPE int USING n * 100; CREATE TABLE p3 (LIKE p INCLUDING ALL); INSERT INTO p3 VALUES (3); \
             ALTER TABLE p ATTACH PARTITION p3 FOR VALUES IN (3)",
            "p t",
        ),
        ("ALTER TABLE p DETACH PARTITION p1", "p"),
        ("UPDATE t SET a = 2", ""),
    ] {
        sql(&from, migration);
        let mut run = Program::run(folder.path(), "", None);
        run.until(|_| is_mirrored(&from, &into));
        let log = run.log();
        let has_snapshot = |table: &&str| {
            log.lines().any(|line| line.contains("new snapshot") && line.contains(&format!("shop_from_public_{table}")))
        };
        assert_eq!(Vec::from_iter(["p", "t"].into_iter().filter(has_snapshot)).join(" "), snapshots, "{log}");
        run.stop();
    }
}

#[test]
#[ignore = "slow, needs PostgreSQL"]
fn a_copy_that_cannot_be_altered_stops_no_other_and_catches_up_later() {
    let from =
        database("unaltered", "CREATE TABLE t (id int PRIMARY KEY, due date); CREATE TABLE u (id int PRIMARY KEY)");
    let into = database("unaltered_copy", "SELECT");
    let folder = folder_with(&documented(&from, &into));
    let mut run = Program::start(folder.path(), "run pipeline.sql --no-progress --log info", None);
    sql(&from, "INSERT INTO t VALUES (1, '2024-01-01')");
    run.until(|_| is_mirrored(&from, &into));
    sql(&into, "CREATE VIEW report AS TABLE shop.t");
    sql(
        &from,
        "ALTER TABLE t ALTER due TYPE timestamp; UPDATE t SET due = '2024-03-03 17:45'; INSERT INTO u VALUES (1)",
    );
    run.until(|run| run.log().contains("is tried again") && sql(&into, "TABLE shop.u") == "1");
    sql(&into, "DROP VIEW report");
    run.until(|_| is_mirrored(&from, &into));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn events_that_wait_for_their_file_keep_their_columns() {
    let from = database("open_files", "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a')");
    let folder = folder_with(&format!(
        "SET 'checkpoint_store' = 'store'; CREATE MIRROR m FROM ('connector' = 'postgres', 'url' = '{from}', 'table-name' = '*')
         INTO ('connector' = 'file', 'format' = 'debezium-json', 'path' = 'out/{{table}}/');"
    ));
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| {
        folder
            .path()
            .join("store")
            .read_dir()
            .into_iter()
            .flatten()
            .any(|own| own.unwrap().path().join("worked").exists())
    });
    sql(&from, "ALTER TABLE t DROP v, ADD a int, ADD b int; INSERT INTO t VALUES (2, 3, 4)");
    drop(run);
    let mut run = Program::run(folder.path(), "", None);
    run.until(|run| run.log().contains("resuming from a checkpoint"));
    run.stop();
    let files = folder.path().join("out/t").read_dir().unwrap();
    let events: String = files.filter_map(|file| std::fs::read_to_string(file.unwrap().path()).ok()).collect();
    assert!(events.contains(r#""after":{"id":1,"v":"a"}"#), "{events}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_change_that_is_not_copied_restarts_nothing() {
    with_database("mirror_calm", |database| database.check_changes_that_are_not_copied());
}

#[test]
#[ignore = "slow, needs PostgreSQL"]
fn a_query_that_a_migration_breaks_is_set_aside_and_returns() {
    with_database("mirror_asked", |database| database.check_queries_that_migrations_break("public"));
}
