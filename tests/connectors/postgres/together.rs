//! Several tables of one database: one slot, epochs that end at commits, and new snapshots. The oracle is the server's own content.

use super::changes::database;
use crate::support::postgres::sql;
use crate::support::sources::{Program, folder_with, wait_for};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::fs;
use std::path::Path;
use std::sync::mpsc::{TryRecvError, channel};

const SLOTS: &str = "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND NOT temporary";
const SETTINGS: &str = "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '100 ms';";

/// Tables a, b and c, whose `x` sum to 3000, each with a copy, and `total`. `seen` has every row that is written to `total` or to a copy.
pub fn accounts(name: &str) -> String {
    let note = |table: &str| {
        format!(
            "CREATE TABLE {table} (id int PRIMARY KEY, x bigint); \
             CREATE TRIGGER note AFTER INSERT OR UPDATE OR DELETE ON {table} FOR EACH ROW EXECUTE FUNCTION note();"
        )
    };
    let account = |table: &str| {
        format!(
            "CREATE TABLE {table} (id int PRIMARY KEY, x bigint); INSERT INTO {table} SELECT n, 10 FROM generate_series(1, 100) n;"
        )
    };
    let seen = "CREATE TABLE seen (name text, id int, x bigint); CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS \
        'BEGIN INSERT INTO seen VALUES (tg_table_name, coalesce(new.id, old.id), new.x); RETURN NULL; END';";
    let written = ["total", "a_copy", "b_copy", "c_copy"].map(note).concat();
    database(name, &format!("{seen} {} {written}", ["a", "b", "c"].map(account).concat()))
}

pub fn table(url: &str, name: &str, more: &str) -> String {
    format!(
        "CREATE TABLE {name} (id INT, x BIGINT, PRIMARY KEY (id) NOT ENFORCED)
         WITH ('connector' = 'postgres', 'url' = '{url}?sslmode=disable', 'table-name' = '{name}'{more});"
    )
}

pub fn copy(url: &str, name: &str, more: &str) -> String {
    format!(
        "{} {} INSERT INTO {name}_copy SELECT * FROM {name};",
        table(url, name, more),
        table(url, &format!("{name}_copy"), "")
    )
}

/// The copies of all three tables, and their sum in `total` and on the standard output. `more` gives the further options of each.
fn with_total(url: &str, more: impl Fn(&str) -> String) -> String {
    let all = "(SELECT x FROM a UNION ALL SELECT x FROM b UNION ALL SELECT x FROM c)";
    format!(
        "{} {} INSERT INTO total SELECT 1, sum(x) FROM {all};
         CREATE TABLE shown WITH ('connector' = 'print', 'print.format' = 'json') AS SELECT sum(x) AS sum FROM {all};",
        ["a", "b", "c"].map(|name| copy(url, name, &more(name))).concat(),
        table(url, "total", "")
    )
}

pub fn define(folder: &Path, text: &str) {
    fs::write(folder.join("pipeline.sql"), format!("{SETTINGS}{text}")).unwrap();
}

pub fn are_copied(url: &str, names: &[&str]) -> bool {
    let rows = |name: &str| sql(url, &format!("SELECT * FROM {name} ORDER BY id"));
    names.iter().all(|name| rows(name) == rows(&format!("{name}_copy")))
}

/// Runs `work` while transactions move amounts between the tables, by updates, insertions, deletions and now and then a reload.
fn while_transferring<T>(url: &str, work: impl FnOnce() -> T) -> T {
    let seed = highwater_testkit::seed();
    let mut rng = StdRng::seed_from_u64(seed);
    let mut transfer = move || {
        let [from, to] = [0; 2].map(|_| ["a", "b", "c"][rng.random_range(0..3)]);
        let id = rng.random_range(1..=120);
        let add = format!(
            "INSERT INTO {to} SELECT {id}, coalesce(sum(x), 0) FROM taken ON CONFLICT (id) DO UPDATE SET x = {to}.x + excluded.x"
        );
        let statements = match rng.random_range(0..20) {
            0 => format!(
                "CREATE TEMP TABLE old ON COMMIT DROP AS TABLE {from}; TRUNCATE {from}; INSERT INTO {from} TABLE old"
            ),
            1..8 => format!(
                "CREATE TEMP TABLE taken ON COMMIT DROP AS SELECT x FROM {from} WHERE id = {id} + 1; DELETE FROM {from} WHERE id = {id} + 1; {add}"
            ),
            _ => format!(
                "CREATE TEMP TABLE taken ON COMMIT DROP AS SELECT 1 AS x FROM {from} WHERE id <= {id}; UPDATE {from} SET x = x - 1 WHERE id <= {id}; {add}"
            ),
        };
        format!("BEGIN; {statements}; COMMIT; SELECT pg_sleep(0.01);")
    };
    std::thread::scope(|scope| {
        let (_working, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                sql(url, &String::from_iter((0..20).map(|_| transfer())));
            }
        });
        work()
    })
}

/// Runs the pipeline until it has read all that is committed now. Returns its log.
pub fn run_a_while(url: &str, folder: &Path, more: &str) -> String {
    let (mut run, end) =
        (Program::run(folder, &format!("--allow-dropped-state {more}"), None), sql(url, "SELECT pg_current_wal_lsn()"));
    let moved = format!(
        "SELECT bool_and(confirmed_flush_lsn > '{end}') FROM pg_replication_slots WHERE database = current_database() AND NOT temporary"
    );
    run.until(|_| sql(url, &moved) == "t");
    let log = run.log();
    run.stop();
    log
}

pub fn run_until_copied(url: &str, folder: &Path, more: &str, names: &[&str]) {
    let mut run = Program::run(folder, &format!("--allow-dropped-state {more}"), None);
    run.until(|_| are_copied(url, names));
    run.stop();
}

fn assert_totals_are_right(url: &str) {
    assert_eq!(sql(url, "SELECT DISTINCT x FROM seen WHERE name = 'total'"), "3000");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn no_result_shows_a_part_of_a_transaction_through_kills() {
    let url = accounts("whole_transactions");
    let folder = folder_with("");
    let folder = folder.path();
    define(folder, &with_total(&url, |_| ", 'heartbeat.interval' = '100 ms'".into()));
    // a TRUNCATE during the first snapshot would end that run
    run_until_copied(&url, folder, "", &["a", "b", "c"]);
    while_transferring(&url, || {
        Program::run(folder, "--workers 2", Some("commit.recorded@4:kill")).dies();
        Program::run(folder, "--workers 3 --set state_memory=0", Some("database.chunk@40:kill")).dies();
        Program::run(folder, "", Some("commit.manifest@6:kill")).dies();
        let log = run_a_while(&url, folder, "--workers 2");
        assert!(
            log.matches("\"sum\":").count() == log.matches("\"sum\":3000,").count(),
            "an epoch has changed the sum:\n{log}"
        );
    });
    run_until_copied(&url, folder, "", &["a", "b", "c"]);
    assert_totals_are_right(&url);
    assert_eq!(sql(&url, SLOTS), "1");
    assert!(Program::start(folder, "state rm pipeline.sql --all", None).wait().success());
    assert_eq!([sql(&url, SLOTS), sql(&url, "SELECT count(*) FROM pg_publication")], ["0", "0"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn no_checkpoint_has_a_part_of_a_transaction_that_is_larger_than_an_epoch() {
    let url = accounts("large_transactions");
    let folder = folder_with("");
    define(folder.path(), &with_total(&url, |_| String::new()));
    let mut run = Program::run(folder.path(), "--set inflight_bytes=4096", None);
    run.until(|_| are_copied(&url, &["a", "b", "c"]));
    sql(&url, "DO 'BEGIN FOR turn IN 1..300 LOOP UPDATE a SET x = x + 1; END LOOP; UPDATE b SET x = x - 300; END'");
    run.until(|_| are_copied(&url, &["a", "b", "c"]));
    run.stop();
    assert_totals_are_right(&url);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn tables_with_slots_of_their_own_keep_in_step_and_move_to_one() {
    let url = accounts("moving_together");
    let folder = folder_with("");
    let folder = folder.path();
    let together = with_total(&url, |_| ", 'heartbeat.interval' = '100 ms'".into());
    let apart = ["a", "b"].iter().fold(together.clone(), |text, name| {
        text.replace(
            &format!("disable', 'table-name' = '{name}'"),
            &format!("disable&application_name={name}', 'table-name' = '{name}'"),
        )
    });
    define(folder, &apart);
    run_until_copied(&url, folder, "", &["a", "b", "c"]);
    while_transferring(&url, || {
        run_a_while(&url, folder, "--workers 2");
        assert_eq!(sql(&url, SLOTS), "3");
        define(folder, &together);
        Program::run(folder, "", Some("commit.manifest@1:kill")).dies();
        assert_eq!(sql(&url, SLOTS), "3");
        Program::run(folder, "", Some("commit.recorded@1:kill")).dies();
        run_a_while(&url, folder, "");
    });
    run_until_copied(&url, folder, "", &["a", "b", "c"]);
    assert_totals_are_right(&url);
    assert_eq!(sql(&url, SLOTS), "1");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn tables_join_and_leave_a_slot_that_has_a_backlog() {
    let url = accounts("joining");
    let folder = folder_with("");
    let folder = folder.path();
    let change = || sql(&url, "UPDATE a SET x = x + 1; UPDATE b SET x = x + 1; UPDATE c SET x = x + 1");
    for names in [&["a"][..], &["a", "b"], &["b", "c"], &["c"], &["a", "b", "c"]] {
        define(
            folder,
            &String::from_iter(names.iter().map(|name| copy(&url, name, ", 'heartbeat.interval' = '100 ms'"))),
        );
        change();
        let mut run = Program::run(folder, "--allow-dropped-state --workers 2", None);
        run.until(|_| are_copied(&url, names));
        change();
        let published = "SELECT string_agg(tablename, ' ' ORDER BY tablename) FROM pg_publication_tables";
        run.until(|_| are_copied(&url, names) && sql(&url, published) == names.join(" "));
        run.stop();
        assert_eq!(sql(&url, SLOTS), "1", "{names:?}");
    }
    // a table whose publication is lost goes on alone after its gap
    let of_b = sql(&url, "SELECT pubname FROM pg_publication_tables WHERE tablename = 'b'");
    change();
    sql(&url, &format!("DROP PUBLICATION {of_b}"));
    assert!(!Program::run(folder, "", None).wait().success());
    let mut run = Program::run(folder, "--accept-gap", None);
    run.until(|_| are_copied(&url, &["a", "c"]));
    change();
    run.until(|_| are_copied(&url, &["a", "b", "c"]));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_run_without_checkpoints_has_one_slot_and_leaves_nothing() {
    let url = accounts("passing_together");
    let tables = ["a", "b", "c"].map(|name| table(&url, name, "")).concat();
    let folder = folder_with(&format!(
        "{tables} CREATE TABLE shown WITH ('connector' = 'print', 'print.format' = 'json') AS
         SELECT sum(x) AS sum FROM (SELECT x FROM a UNION ALL SELECT x FROM b UNION ALL SELECT x FROM c);"
    ));
    let mut run = Program::run(folder.path(), "", None);
    run.until(|run| run.log().contains("\"sum\":3000,"));
    sql(
        &url,
        "UPDATE a SET x = 1; DELETE FROM b WHERE id > 5; INSERT INTO c VALUES (0, 0); TRUNCATE c; INSERT INTO c VALUES (7, 7)",
    );
    run.until(|run| run.log().contains("\"sum\":157,"));
    let slots = || sql(&url, "SELECT count(*) FROM pg_replication_slots WHERE database = current_database()");
    assert_eq!(slots(), "1");
    run.stop();
    wait_for(|| (slots() == "0").then_some(()));
    assert_eq!(sql(&url, "SELECT count(*) FROM pg_publication"), "0");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_partition_that_is_read_beside_its_parent_has_a_slot_of_its_own() {
    let url = accounts("nested");
    sql(
        &url,
        "DROP TABLE a; CREATE TABLE a (LIKE b INCLUDING ALL) PARTITION BY RANGE (id); ALTER TABLE a ATTACH PARTITION b DEFAULT",
    );
    let folder = folder_with("");
    define(folder.path(), &["a", "b", "c"].map(|name| copy(&url, name, "")).concat());
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| are_copied(&url, &["a", "b", "c"]));
    sql(&url, "UPDATE b SET x = id");
    run.until(|_| are_copied(&url, &["a", "b", "c"]));
    assert_eq!(sql(&url, SLOTS), "2");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_new_snapshot_passes_on_only_its_differences() {
    let url = accounts("compared");
    let folder = folder_with("");
    let folder = folder.path();
    let define_with = |a: usize, b: usize| {
        let version = |version: usize| format!(", 'scan.snapshot.version' = '{version}'");
        define(folder, &(copy(&url, "a", &version(a)) + &copy(&url, "b", &version(b))));
    };
    let written = || {
        sql(
            &url,
            "WITH taken AS (DELETE FROM seen RETURNING *) SELECT string_agg(concat(name, id, '=', x), ' ' ORDER BY name, id) FROM taken",
        )
    };
    define_with(1, 1);
    run_until_copied(&url, folder, "", &["a", "b"]);
    written();

    sql(
        &url,
        "CREATE TABLE n (LIKE a INCLUDING ALL); INSERT INTO n SELECT * FROM a WHERE id > 1; UPDATE n SET x = 0 WHERE id = 2; \
        INSERT INTO n VALUES (200, 5); DROP TABLE a; ALTER TABLE n RENAME TO a; UPDATE b SET x = 3 WHERE id = 3",
    );
    let mut refused = Program::run(folder, "", None);
    assert!(
        !refused.wait().success() && refused.log().contains("by raising 'scan.snapshot.version'"),
        "{}",
        refused.log()
    );
    define_with(2, 1);
    Program::run(folder, "", Some("commit.manifest@1:kill")).dies();
    run_until_copied(&url, folder, "--workers 2 --set state_memory=0", &["a", "b"]);
    assert_eq!(written(), "a_copy1= a_copy2=0 a_copy200=5 b_copy3=3");

    sql(
        &url,
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = current_database()",
    );
    sql(&url, "DELETE FROM a WHERE id = 50; DELETE FROM b WHERE id = 60");
    define_with(3, 2);
    run_until_copied(&url, folder, "--workers 3 --set state_memory=0", &["a", "b"]);
    assert_eq!(written(), "a_copy50= b_copy60=");

    sql(&url, "UPDATE a SET x = 9 WHERE id = 9");
    let mut run = Program::run(folder, "", None);
    run.until(|_| are_copied(&url, &["a", "b"]));
    assert!(!run.log().contains("takes a new snapshot"), "{}", run.log());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn options_that_cannot_have_their_effect_are_refused() {
    let url = accounts("contradicting");
    let named = ", 'slot.name' = 'twice'";
    let unkept = ", 'scan.changes' = 'inserts', 'scan.snapshot.version' = '2'";
    for (text, expected) in [
        (copy(&url, "a", named) + &copy(&url, "b", named), "have the same 'slot.name'"),
        (copy(&url, "a", unkept), "keeps no rows that a new snapshot could be compared with"),
    ] {
        let folder = folder_with(&format!("{SETTINGS}{text}"));
        let mut run = Program::run(folder.path(), "", None);
        assert!(!run.wait().success() && run.log().contains(expected), "{}", run.log());
    }
    assert_eq!(sql(&url, SLOTS), "0");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_new_snapshot_changes_the_time_of_no_row_but_those_that_differ() {
    let url = accounts("timed");
    sql(&url, "CREATE TABLE stamped (id int PRIMARY KEY, x bigint, at timestamptz)");
    let folder = folder_with("");
    let folder = folder.path();
    let define_with = |version: usize| {
        let source = table(&url, "a", &format!(", 'scan.snapshot.version' = '{version}'"));
        let (source, sink) = (
            source.replace("x BIGINT", "x BIGINT, op_ts TIMESTAMP_LTZ(3) METADATA VIRTUAL"),
            table(&url, "stamped", ""),
        );
        define(
            folder,
            &format!(
                "{source} {} INSERT INTO stamped SELECT * FROM a;",
                sink.replace("x BIGINT", "x BIGINT, at TIMESTAMP_LTZ(3)")
            ),
        );
    };
    let timed =
        |condition: &str| sql(&url, &format!("SELECT id, at FROM stamped WHERE at > '2000-01-01' AND {condition}"));
    define_with(1);
    let mut run = Program::run(folder, "", None);
    run.until(|_| sql(&url, "SELECT count(*) FROM stamped") == "100");
    sql(&url, "UPDATE a SET x = 1 WHERE id = 1");
    run.until(|_| !timed("x = 1").is_empty());
    run.stop();
    let before = timed("true");
    sql(&url, "UPDATE a SET x = 2 WHERE id = 2");
    // the publication is mended, too
    sql(
        &url,
        &format!(
            "ALTER PUBLICATION {} SET (publish = 'insert, update')",
            sql(&url, "SELECT pubname FROM pg_publication")
        ),
    );
    define_with(2);
    Program::run(folder, "--workers 2", None).until(|_| !timed("x = 2").is_empty());
    assert_eq!(timed("id <> 2"), before);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_snapshot_for_a_new_column_needs_consent_if_it_hides_the_order_of_changes() {
    let url = accounts("hidden_order");
    let folder = folder_with("");
    let folder = folder.path();
    let tables = ["a", "a_copy", "total"].map(|name| table(&url, name, "")).concat();
    let last_changed = format!("{tables} INSERT INTO total SELECT 1, id FROM a ON CONFLICT DO DEDUPLICATE;");
    define(folder, &last_changed);
    let mut run = Program::run(folder, "", None);
    run.until(|_| sql(&url, "SELECT count(*) FROM total") == "1");
    sql(&url, "UPDATE a SET x = 1 WHERE id = 7");
    run.until(|_| sql(&url, "SELECT x FROM total") == "7");
    run.stop();
    define(folder, &format!("{last_changed} INSERT INTO a_copy SELECT * FROM a;"));
    let mut run = Program::run(folder, "", None);
    assert!(!run.wait().success() && run.log().contains("depends on the order or the times"), "{}", run.log());
    let again = table(&url, "a", "").replace("TABLE a", "TABLE again");
    define(folder, &format!("{last_changed} {again} INSERT INTO a_copy SELECT * FROM again;"));
    let mut run = Program::run(folder, "", None);
    run.until(|_| are_copied(&url, &["a"]));
    run.stop();
    sql(&url, "TRUNCATE a_copy");
    define(folder, &format!("{last_changed} INSERT INTO a_copy SELECT * FROM a;"));
    Program::run(folder, "--accept-gap", None).until(|_| are_copied(&url, &["a"]));
    assert_eq!(sql(&url, "SELECT x FROM total"), "7");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_retraction_without_a_key_has_the_time_of_its_row() {
    let url = accounts("keyless_times");
    sql(&url, "ALTER TABLE a REPLICA IDENTITY FULL");
    let folder = folder_with("");
    let source = table(&url, "a", "").replace("PRIMARY KEY (id) NOT ENFORCED", "seen AS PROCTIME()");
    let rows = "(SELECT seen, count(*) AS n FROM a GROUP BY seen)";
    define(
        folder.path(),
        &format!("{source} {} INSERT INTO total SELECT 1, sum(abs(n)) FROM {rows};", table(&url, "total", "")),
    );
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| sql(&url, "SELECT x FROM total") == "100");
    run.stop();
    sql(&url, "DELETE FROM a WHERE id > 10");
    Program::run(folder.path(), "--workers 2", None).until(|_| sql(&url, "SELECT x FROM total") == "10");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_publication_that_all_tables_name_is_created_for_all_and_an_owner_gets_all_statements_at_once() {
    let url = accounts("published_together");
    let folder = folder_with("");
    let copies = |more: &str| ["a", "b", "c"].map(|name| copy(&url, name, more)).concat();
    sql(&url, "CREATE ROLE mere_reader LOGIN REPLICATION; GRANT SELECT ON a, b, c TO mere_reader");
    define(folder.path(), &copies(", 'username' = 'mere_reader'"));
    let mut run = Program::run(folder.path(), "", None);
    assert!(!run.wait().success() && run.log().matches("CREATE PUBLICATION").count() == 3, "{}", run.log());
    define(folder.path(), &copies(", 'publication.name' = 'all_three'"));
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| are_copied(&url, &["a", "b", "c"]));
    sql(&url, "UPDATE a SET x = 1; UPDATE c SET x = 3");
    run.until(|_| are_copied(&url, &["a", "b", "c"]));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn another_table_is_refused_and_a_renamed_one_is_not() {
    let url = accounts("another_table");
    let folder = folder_with("");
    let folder = folder.path();
    let reading = |name: &str, more: &str| {
        define(folder, &copy(&url, "a", more).replace("'table-name' = 'a'", &format!("'table-name' = '{name}'")));
    };
    let run_until_copy_of = |name: &str| {
        let rows = |table: &str| sql(&url, &format!("SELECT * FROM {table} ORDER BY id"));
        let mut run = Program::run(folder, "", None);
        run.until(|_| rows(name) == rows("a_copy"));
        run.stop();
    };
    reading("a", "");
    run_until_copy_of("a");
    sql(&url, "ALTER TABLE a RENAME TO renamed; UPDATE renamed SET x = 11; DELETE FROM b WHERE id > 5");
    reading("renamed", "");
    run_until_copy_of("renamed");

    reading("b", "");
    let mut refused = Program::run(folder, "", None);
    assert_eq!(refused.wait().code(), Some(2));
    assert!(refused.log().contains("names table 'b' of PostgreSQL, but checkpoint"), "{}", refused.log());
    reading("b", ", 'scan.snapshot.version' = '2'");
    run_until_copy_of("b");
}
