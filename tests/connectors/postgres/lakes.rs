//! pipelines/database_to_iceberg.sql, and the same into Delta tables, through kills, rescales, lost answers and foreign compactions.

use super::changes::database;
use crate::support::iceberg::{catalog, proxy, try_java};
use crate::support::postgres::sql;
use crate::support::sources::{Program, folder_with};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

const TABLES: [&str; 2] = ["accounts", "lines"];

const SCHEMA: &str = "CREATE TABLE accounts (id int PRIMARY KEY, name text, balance numeric(12, 2));
INSERT INTO accounts SELECT n, 'a' || n, 100 FROM generate_series(1, 300) n;
CREATE TABLE lines (account int, code text, amount bigint, PRIMARY KEY (account, code));";

fn change(url: &str, random: &mut StdRng) {
    let [first, step] = [random.random_range(1..300), random.random_range(2..9)];
    let statements = format!(
        "UPDATE accounts SET balance = balance + 1.25 WHERE id % {step} = 0; DELETE FROM accounts WHERE id = {first};
        UPDATE accounts SET id = id + 1000 WHERE id = {first} + 1;
        INSERT INTO lines SELECT n, 'a code that is longer than a short key ' || {step}, {first} FROM generate_series({first}, {first} + 20) n
          ON CONFLICT (account, code) DO UPDATE SET amount = excluded.amount;
        DELETE FROM lines WHERE account % 11 = {step}"
    );
    sql(url, &statements);
}

fn sorted(text: &str) -> Vec<String> {
    let mut lines = Vec::from_iter(text.lines().map(|line| line.replace('|', "\t").replace("NULL", "null")));
    lines.sort();
    lines
}

/// Mirrors a database that keeps changing into `namespace` and into Delta tables. Returns its address and the pipeline's folder.
fn mirror_through_faults(namespace: &str) -> (String, tempfile::TempDir) {
    let seed = highwater_testkit::seed();
    let mut random = StdRng::seed_from_u64(seed);
    let (url, commits) = (database(namespace, SCHEMA), AtomicUsize::new(0));
    let unreliable = proxy(move |request| match request.adds_snapshot().then(|| commits.fetch_add(1, SeqCst) % 7) {
        Some(3) => (502, request.forward().1),
        Some(5) => (503, String::new()),
        _ => request.forward(),
    });
    let example = include_str!("../../../pipelines/database_to_iceberg.sql")
        .replace("postgres://localhost:5432/shop", &format!("{url}?sslmode=disable"))
        .replace("http://127.0.0.1:8181", &unreliable)
        .replace("= 'shop',", &format!("= '{namespace}',"))
        .replace("'1 min'", "'0 s'");
    let delta = TABLES.map(|table| {
        let key = if table == "lines" { "(account, code)" } else { "(id)" };
        let options = format!("'connector' = 'delta', 'path' = '{table}', 'sink.rolling.interval' = '0 s'");
        let columns = if table == "lines" {
            "account INT, code STRING, amount BIGINT"
        } else {
            "id INT, name STRING, balance DECIMAL(12, 2)"
        };
        format!(
            "CREATE TABLE delta_{table} ({columns}, PRIMARY KEY {key} NOT ENFORCED) WITH ({options}); \
            INSERT INTO delta_{table} SELECT * FROM shop_from_public_{table};"
        )
    });
    let folder = folder_with(&format!("SET 'checkpoint_interval' = '200 ms'; {example}{}", delta.concat()));
    let is_mirrored = || {
        TABLES.iter().all(|table| {
            let copied = try_java("rows", &format!("{namespace}.{table}"), &[]);
            copied.is_ok_and(|lines| sorted(&lines.join("\n")) == sorted(&sql(&url, &format!("SELECT * FROM {table}"))))
        })
    };
    for workers in [2, 2, 3, 1] {
        let place = ["begun", "mid", "flushed", "committed"][random.random_range(0..4)];
        let kill = format!("publish.{place}@{}:kill", random.random_range(6..14));
        let mut run = Program::run(folder.path(), &format!("--workers {workers}"), Some(&kill));
        while !run.has_ended() {
            change(&url, &mut random);
            // it loses against a commit that deletes rows
            drop(try_java("compact", &format!("{namespace}.{}", TABLES[random.random_range(0..2)]), &[]));
        }
        run.dies();
    }
    let mut run = Program::run(folder.path(), "--workers 2", None);
    run.until(|_| is_mirrored());
    run.stop();
    (url, folder)
}

fn read_delta(folder: &Path, table: &str) -> Vec<String> {
    let query = format!(
        "CREATE TABLE t WITH ('connector' = 'delta', 'path' = '{table}'); \
        CREATE TABLE o WITH ('connector' = 'file', 'path' = '{table}.csv', 'format' = 'csv', 'csv.delimiter' = '|') AS SELECT * FROM t;"
    );
    std::fs::write(folder.join("read.sql"), query).unwrap();
    let mut read = Program::start(folder, "run read.sql", None);
    assert!(read.wait().success(), "{}", read.log());
    sorted(&std::fs::read_to_string(folder.join(format!("{table}.csv"))).unwrap())
}

#[test]
#[ignore = "needs PostgreSQL and Iceberg"]
fn the_copies_have_the_rows_of_the_database() {
    let (url, folder) = mirror_through_faults("lake");
    for table in TABLES {
        assert_eq!(read_delta(folder.path(), table), sorted(&sql(&url, &format!("SELECT * FROM {table}"))));
    }
}

#[test]
#[ignore = "needs PostgreSQL and Iceberg"]
fn the_copies_follow_migrations() {
    let url = database(
        "migrated_lake",
        "CREATE TABLE a (id int PRIMARY KEY, old text, code text, price numeric(4, 1), gone int);
        INSERT INTO a VALUES (1, 'x', 'one', 1.5, 0), (2, 'y', 'two', 2.5, 0);
        CREATE TABLE b (id int PRIMARY KEY, name text); INSERT INTO b VALUES (1, 'p'), (2, 'q');
        CREATE TABLE c (id int PRIMARY KEY, opens time); INSERT INTO c VALUES (1, '08:15:30')",
    );
    let iceberg = format!("'iceberg', 'uri' = '{}', 'catalog-database' = 'migrated', 'catalog-table'", catalog());
    let mirrors = [("i", iceberg.as_str()), ("d", "'delta', 'path'")].map(|(name, target)| {
        format!(
            "CREATE MIRROR {name} FROM ('connector' = 'postgres', 'url' = '{url}?sslmode=disable', 'table-name' = 'public.*')
            INTO ('connector' = {target} = '{{table}}', 'sink.rolling.interval' = '0 s', 'on-drop' = 'drop');"
        )
    });
    let settings =
        "SET 'pipeline.name' = 'migrated'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '200 ms';";
    let folder = folder_with(&format!("{settings} {}", mirrors.concat()));
    let expected = |table: &str| sorted(&sql(&url, &format!("SELECT * FROM {table}")));
    let in_iceberg =
        |table: &str| try_java("rows", &format!("migrated.{table}"), &[]).map(|rows| sorted(&rows.join("\n")));
    let run_until_copied = |tables: [&str; 3]| {
        let mut run = Program::run(folder.path(), "--workers 1", None);
        run.until(|_| tables.iter().all(|table| in_iceberg(table) == Ok(expected(table))));
        for table in tables {
            run.until(|_| {
                _ = std::fs::remove_file(folder.path().join(format!("{table}.csv")));
                let is_open = folder.path().join(format!("{table}/_delta_log/{:020}.json", 1)).exists();
                is_open && read_delta(folder.path(), table) == expected(table)
            });
        }
        run.stop();
    };
    run_until_copied(["a", "b", "c"]);
    // The checkpoint then has records with the old columns, which the tables lack.
    sql(&url, "INSERT INTO a VALUES (3, 'z', 'three', 3.5, 0)");
    Program::run(folder.path(), "--workers 1", Some("publish.begun@1:kill")).dies();
    sql(
        &url,
        "ALTER TABLE a RENAME old TO new;
        ALTER TABLE a ALTER id TYPE bigint, ALTER code TYPE int USING length(code), ALTER price TYPE numeric(9, 3), DROP gone, ADD n int DEFAULT 7;
        DELETE FROM a WHERE id = 2; INSERT INTO a VALUES (3000000000, 'w', 4, 1234.567, 8);
        DELETE FROM b WHERE id = 1; ALTER TABLE b DROP id, ADD PRIMARY KEY (name);
        ALTER TABLE c RENAME TO d",
    );
    run_until_copied(["a", "b", "d"]);
    assert!(in_iceberg("c").is_err() && !folder.path().join(format!("c/_delta_log/{:020}.json", 0)).exists());
}

#[test]
#[ignore = "slow, needs PostgreSQL"]
fn a_table_that_delta_cannot_hold_is_set_aside_until_it_can() {
    let url = database(
        "refused_by_delta",
        "CREATE TABLE busy (id int PRIMARY KEY, part int); INSERT INTO busy VALUES (0, 0);
        CREATE TABLE t (id int PRIMARY KEY, part int, \"userId\" int); INSERT INTO t SELECT n, n, n FROM generate_series(1, 5) n",
    );
    let folder = folder_with(&format!(
        "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '200 ms';
        CREATE MIRROR m FROM ('connector' = 'postgres', 'url' = '{url}?sslmode=disable', 'table-name' = 'public.*')
        INTO ('connector' = 'delta', 'path' = '{{table}}', 'partition.by' = 'part', 'sink.rolling.interval' = '0 s');"
    ));
    let mut run = Program::start(folder.path(), "run pipeline.sql --no-progress --log info", None);
    let await_copy = |run: &mut Program, table: &str| {
        // CSV writes nothing for NULL.
        let expected = sorted(&sql(&url, &format!("SELECT * FROM {table}")).replace("NULL", ""));
        run.until(|_| {
            _ = std::fs::remove_file(folder.path().join(format!("{table}.csv")));
            let is_open = folder.path().join(format!("{table}/_delta_log/{:020}.json", 1)).exists();
            is_open && read_delta(folder.path(), table) == expected
        });
    };
    await_copy(&mut run, "t");
    for (migration, reason, cure) in [
        ("ALTER part TYPE text", "its target cannot hold it", "ALTER part TYPE int USING part::int"),
        ("RENAME part TO piece", "it does not fit the options of its copy", "RENAME piece TO part"),
        ("ADD userid int", "its copy cannot take a name", "DROP \"userId\""),
    ] {
        sql(&url, &format!("ALTER TABLE t {migration}"));
        run.until(|run| run.log().contains(&format!("public.t is set aside: {reason}")));
        sql(&url, "DELETE FROM t WHERE id = (SELECT min(id) FROM t); INSERT INTO busy SELECT max(id) + 1, 0 FROM busy");
        await_copy(&mut run, "busy");
        sql(&url, &format!("ALTER TABLE t {cure}"));
        await_copy(&mut run, "t");
    }
    run.stop();
}

#[test]
#[ignore = "slow, needs PostgreSQL"]
fn a_table_with_rows_of_others_is_set_aside_unless_it_is_shared() {
    let url = database(
        "occupied_in_delta",
        "CREATE TABLE free (id int PRIMARY KEY, name text); INSERT INTO free VALUES (1, 'ours');
        CREATE TABLE t (id int PRIMARY KEY, name text); INSERT INTO t VALUES (1, 'ours')",
    );
    let folder = folder_with(
        "CREATE TABLE theirs (id INT, name STRING) WITH ('connector' = 'delta', 'path' = 't');
        INSERT INTO theirs VALUES (1, 'theirs'), (2, 'theirs');",
    );
    assert!(Program::start(folder.path(), "run pipeline.sql --no-progress", None).wait().success());
    let start_mirror = |options: &str| {
        let definition = format!(
            "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '200 ms';
            CREATE MIRROR m FROM ('connector' = 'postgres', 'url' = '{url}?sslmode=disable', 'table-name' = 'public.*')
            INTO ('connector' = 'delta', 'path' = '{{table}}', 'sink.rolling.interval' = '0 s'{options});"
        );
        std::fs::write(folder.path().join("mirror.sql"), definition).unwrap();
        Program::start(folder.path(), "run mirror.sql --no-progress --log info", None)
    };
    let has_rows = |table: &str, expected: &str| {
        _ = std::fs::remove_file(folder.path().join(format!("{table}.csv")));
        let is_open = folder.path().join(format!("{table}/_delta_log/{:020}.json", 1)).exists();
        is_open && read_delta(folder.path(), table) == sorted(expected)
    };

    let mut run = start_mirror("");
    run.until(|_| has_rows("free", "1|ours"));
    assert!(run.log().contains("has rows that this mirror has not written"), "{}", run.log());
    assert!(has_rows("t", "1|theirs\n2|theirs"));
    run.stop();

    let mut run = start_mirror(", 'sink.shared' = 'true'");
    run.until(|_| has_rows("t", "1|ours\n2|theirs"));
    run.stop();
}

#[test]
#[ignore = "slow, needs PostgreSQL and Iceberg and Python"]
fn pyiceberg_and_deltalake_read_the_rows_of_the_database() {
    let run = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let venv = root.join("target/stores/lake-readers");
    run(Command::new("python3").args(["-m", "venv"]).arg(&venv));
    run(Command::new(venv.join("bin/pip")).args([
        "install",
        "-q",
        "deltalake==1.8.0",
        "pyarrow==27.0.0",
        "pyiceberg==0.12.0",
    ]));
    let (url, folder) = mirror_through_faults("readers");
    for table in TABLES {
        for place in [[catalog(), &format!("readers.{table}")], ["delta", table]] {
            let mut reader = Command::new(venv.join("bin/python"));
            let rows = run(reader.arg(root.join("tools/foreign/read_lake.py")).args(place).current_dir(folder.path()));
            assert_eq!(sorted(&rows), sorted(&sql(&url, &format!("SELECT * FROM {table}"))), "{place:?}");
        }
    }
}
