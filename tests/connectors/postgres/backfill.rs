//! Queries that are added to a pipeline over a database, or changed in it. The oracle is the server's own answer.

use super::changes::database;
use super::together::{define, table};
use crate::migrations::Database;
use crate::support::postgres::sql;
use crate::support::sources::{Program, folder_with};

#[test]
fn a_new_query_gets_a_column_that_none_has_read_and_a_changed_one_corrects_its_table() {
    let results =
        ["counts", "sums"].map(|name| format!("CREATE TABLE {name} (id int PRIMARY KEY, x bigint);")).concat();
    let rows =
        "CREATE TABLE a (id int PRIMARY KEY, x bigint); INSERT INTO a SELECT n, n FROM generate_series(1, 100) n;";
    let (url, folder) = (database("backfill", &format!("{rows} {results}")), folder_with(""));
    let write = |name: &str, query: &str| format!("{} INSERT INTO {name} {query};", table(&url, name, ""));
    let run = |more: &str, queries: &[(&str, &str)]| {
        let writes: String = queries.iter().map(|(name, query)| write(name, query)).collect();
        define(folder.path(), &format!("{} {writes}", table(&url, "a", "")));
        Program::run(folder.path(), more, Some("commit.manifest@1:kill")).dies();
        sql(&url, "UPDATE a SET x = x + 1 WHERE id % 7 = 0; DELETE FROM a WHERE id = (SELECT max(id) FROM a)");
        let mut run = Program::run(folder.path(), more, None);
        let is_right = |(name, query): &(&str, &str)| {
            sql(&url, &format!("SELECT * FROM {name} ORDER BY 1")) == sql(&url, &format!("{query} ORDER BY 1"))
        };
        run.until(|_| queries.iter().all(is_right));
        run.stop();
    };
    let counts = ("counts", "SELECT id / 10, count(*) FROM a WHERE id > 0 GROUP BY 1");
    let sums = ("sums", "SELECT id % 3, sum(x) FROM a GROUP BY 1");
    run("", &[counts]);
    run("--workers 2", &[counts, sums]);
    run("", &[("counts", &counts.1.replace("> 0", "> 55")), sums]);
}

#[test]
fn a_new_temporal_join_needs_consent_to_join_earlier_rows_with_the_newest_versions() {
    let tables = ["orders", "rates"].map(|name| {
        format!("CREATE TABLE {name} (id int PRIMARY KEY, x bigint, ts timestamp(3)); INSERT INTO {name} VALUES (1, 1, '2026-01-01');")
    });
    let results = ["seen", "priced"].map(|name| format!("CREATE TABLE {name} (id int PRIMARY KEY, x bigint);"));
    let (url, folder) = (database("new_temporal_join", &[tables, results].concat().concat()), folder_with(""));
    let timed = |name| table(&url, name, "").replace("x BIGINT", "x BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts");
    let before = format!(
        "{} {} {} INSERT INTO seen SELECT id, x FROM orders UNION ALL SELECT -id, x FROM rates;",
        timed("orders"),
        timed("rates"),
        table(&url, "seen", "")
    );
    define(folder.path(), &before);
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| sql(&url, "SELECT count(*) FROM seen") == "2");
    sql(&url, "UPDATE rates SET x = 2, ts = '2026-01-02'; INSERT INTO orders VALUES (2, 1, '2026-01-03')");
    sql(&url, "INSERT INTO orders VALUES (9, 9, '2026-01-09'); INSERT INTO rates VALUES (9, 9, '2026-01-09')");
    run.until(|_| sql(&url, "SELECT count(*) FROM seen") == "5");
    run.stop();

    let join = "SELECT o.id, r.x FROM orders AS o JOIN rates FOR SYSTEM_TIME AS OF o.ts AS r ON r.id = o.x";
    let with_join = format!("{before} {} INSERT INTO priced {join};", table(&url, "priced", ""));
    define(folder.path(), &with_join);
    let mut run = Program::run(folder.path(), "", None);
    assert!(!run.wait().success() && run.log().contains("has only the newest version of each row"), "{}", run.log());
    // a table that is new to the pipeline has no earlier versions either
    let again = timed("rates").replace("TABLE rates", "TABLE again");
    let with_new_table = format!(
        "{before} {again} {} INSERT INTO priced {};",
        table(&url, "priced", ""),
        join.replace("rates", "again")
    );
    define(folder.path(), &with_new_table);
    let mut run = Program::run(folder.path(), "", None);
    assert!(!run.wait().success() && run.log().contains("\"again\" has only the newest version"), "{}", run.log());

    define(folder.path(), &with_join);
    let mut run = Program::run(folder.path(), "--accept-gap", None);
    run.until(|_| sql(&url, "SELECT x FROM priced WHERE id = 2") == "2");
    assert!(run.log().contains("from the state of table \"orders\" and only the newest versions in"), "{}", run.log());
}

#[test]
fn a_renamed_table_is_not_filled_but_an_empty_one_is_even_after_a_kill() {
    let (url, folder) = (database("renamed_target", "CREATE TABLE first (id int)"), folder_with(""));
    std::fs::write(folder.path().join("ids.csv"), "1\n2\n").unwrap();
    let write = |name: &str, target: &str| {
        let text = format!(
            "CREATE TABLE ids (id INT) WITH ('connector' = 'file', 'path' = 'ids.csv', 'format' = 'csv', 'scan.follow' = 'true');
             CREATE TABLE {name} (id INT) WITH ('connector' = 'postgres', 'url' = '{url}?sslmode=disable', 'table-name' = '{target}',
               'sink.auto-create' = 'true', 'delivery' = 'at-least-once');
             INSERT INTO {name} SELECT * FROM ids;"
        );
        define(folder.path(), &text);
    };
    write("a", "first");
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| sql(&url, "SELECT count(*) FROM first") == "2");
    run.stop();
    sql(&url, "ALTER TABLE first RENAME TO second");
    write("b", "second");
    let mut refused = Program::run(folder.path(), "", None);
    assert!(!refused.wait().success() && refused.log().contains("may get rows twice"), "{}", refused.log());
    write("b", "third");
    Program::run(folder.path(), "", Some("commit.manifest@1:kill")).dies();
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| sql(&url, "SELECT count(*) FROM third") == "4");
    assert!(run.log().contains("may get rows twice"), "{}", run.log());
    run.stop();
}

pub fn with_database(name: &str, check: impl FnOnce(&Database)) {
    let url = database(name, "SELECT");
    check(&Database {
        options: format!("'connector' = 'postgres', 'url' = '{url}?sslmode=disable'"),
        query: &|statement| sql(&url, statement).lines().map(str::to_owned).collect(),
        change_type: |column, data_type| format!("ALTER {column} TYPE {data_type}"),
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_refill_replaces_all_rows_and_the_key_at_once() {
    with_database("refills", |database| database.check_refills());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_sink_that_is_added_again_loses_only_the_keys_that_it_has_left() {
    with_database("added_again", |database| database.check_sink_that_is_added_again());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_refill_spares_the_rows_that_refer_to_remaining_keys() {
    with_database("refill_referenced", |database| database.check_refill_of_a_referenced_table());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_copy_keeps_its_rows_until_a_refill_brings_those_of_the_new_key() {
    with_database("refill_copy", |database| {
        database.check_copy_keeps_its_rows_until_it_is_replaced("DROP CONSTRAINT rekeyed_pkey")
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn following_the_advice_after_a_type_change_gives_right_results() {
    with_database("type_changes", |database| database.check_advice_after_type_changes());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_diff_equals_the_except_of_both_queries() {
    let objects = "SELECT slot_name FROM pg_replication_slots WHERE database = current_database() AND NOT temporary
        UNION ALL SELECT pubname FROM pg_publication UNION ALL SELECT tablename FROM pg_publication_tables ORDER BY 1";
    with_database("diffs", |database| crate::diffs::check_diffs(database, objects));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rows_deleted_during_a_stop_leave_a_refilled_sink() {
    with_database("refilled_sinks", |database| database.check_deletions_from_refilled_sinks());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_type_change_repeats_no_closed_window_and_loses_no_open_one() {
    let tables = "CREATE TABLE events (id int PRIMARY KEY, n int, ts timestamp(3)); CREATE TABLE minutes (starts timestamp, n bigint);
        INSERT INTO events SELECT n, n, timestamp '2026-01-01' + n * interval '20 s' FROM generate_series(1, 10) n";
    let url = database("retyped_windows", tables);
    let folder = folder_with("");
    let options = format!("'connector' = 'postgres', 'url' = '{url}?sslmode=disable'");
    let run_with = |data_type: &str, flags: &str| {
        let text = format!(
            "CREATE TABLE events (id INT, n {data_type}, ts TIMESTAMP(3), WATERMARK FOR ts AS ts, PRIMARY KEY (id) NOT ENFORCED)
             WITH ({options}, 'table-name' = 'events');
             CREATE TABLE minutes (starts TIMESTAMP(3), n BIGINT) WITH ({options}, 'table-name' = 'minutes');
             INSERT INTO minutes SELECT window_start, sum(n) FROM tumble(events, ts, INTERVAL '1' MINUTE) GROUP BY window_start, window_end;"
        );
        define(folder.path(), &text);
        let closed =
            sql(&url, "SELECT date_trunc('minute', ts), sum(n) FROM events GROUP BY 1 ORDER BY 1 DESC OFFSET 1");
        let mut run = Program::run(folder.path(), flags, None);
        run.until(|_| sql(&url, "SELECT * FROM minutes ORDER BY 1 DESC") == closed);
        run.stop();
    };
    run_with("INT", "");
    sql(&url, "ALTER TABLE events ALTER n TYPE bigint; INSERT INTO events VALUES (11, 11, '2026-01-01 00:05')");
    run_with("BIGINT", "--allow-dropped-state");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_keyed_table_is_renamed_or_removed_without_a_flag_unless_a_changelog_would_get_its_rows_twice() {
    let tables = ["a", "a_copy"].map(|name| format!("CREATE TABLE {name} (id int PRIMARY KEY, x bigint);")).concat();
    let url = database("renamed_source", &format!("{tables} INSERT INTO a SELECT n, n FROM generate_series(1, 9) n"));
    let folder = folder_with("");
    let start = |name: &str, more: &str| {
        let source = table(&url, "a", "").replace("TABLE a", &format!("TABLE {name}"));
        let copy = format!("{} INSERT INTO a_copy SELECT * FROM {name};", table(&url, "a_copy", ""));
        define(folder.path(), &format!("{source} {copy} {}", more.replace('@', name)));
        Program::run(folder.path(), "", None)
    };
    let catch_up = |name: &str, more: &str| {
        sql(&url, "DELETE FROM a WHERE id = (SELECT max(id) FROM a)");
        let mut run = start(name, more);
        run.until(|_| sql(&url, "TABLE a ORDER BY id") == sql(&url, "TABLE a_copy ORDER BY id"));
        run.stop();
    };
    let changelog =
        "CREATE TABLE changes (x BIGINT) WITH ('connector' = 'print'); INSERT INTO changes SELECT x FROM @;";
    catch_up("former", changelog);
    let mut refused = start("renamed", changelog);
    assert!(!refused.wait().success() && refused.log().contains("keep the old name"), "{}", refused.log());
    catch_up("renamed", "");

    let ticks =
        "CREATE TABLE ticks (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1'); SELECT * FROM ticks;";
    define(folder.path(), ticks);
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE database = current_database()";
    Program::run(folder.path(), "", None).until(|_| sql(&url, slots) == "0");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn following_the_advice_about_another_target_fills_it() {
    let tables = "CREATE TABLE first (id int PRIMARY KEY); CREATE TABLE second (id int PRIMARY KEY); CREATE TABLE third (id int);
        CREATE ROLE appender LOGIN; GRANT INSERT ON third TO appender";
    let url = database("other_targets", tables);
    let folder = folder_with("");
    std::fs::write(folder.path().join("ids.csv"), "1\n2\n").unwrap();
    let start = |name: &str, url: &str, target: &str, flags: &str| {
        let key = if target == "third" { "" } else { ", PRIMARY KEY (id) NOT ENFORCED" };
        let text = format!(
            "CREATE TABLE ids (id INT) WITH ('connector' = 'file', 'path' = 'ids.csv', 'format' = 'csv', 'scan.follow' = 'true');
             CREATE TABLE {name} (id INT{key})
             WITH ('connector' = 'postgres', 'url' = '{url}?sslmode=disable', 'table-name' = '{target}', 'delivery' = 'at-least-once');
             INSERT INTO {name} SELECT * FROM ids;"
        );
        define(folder.path(), &text);
        Program::run(folder.path(), flags, None)
    };
    let fills = |mut run: Program, target: &str| {
        run.until(|_| sql(&url, &format!("SELECT count(*) FROM {target}")) == "2");
        run.stop();
    };
    let warns = |mut run: Program, advice: &str| {
        run.until(|run| run.log().contains(advice) && run.log().contains("resuming from a checkpoint"));
        run.stop();
    };
    fills(start("a", &url, "first", ""), "first");
    fills(start("a", &url, "second", ""), "second");

    sql(&url, "TRUNCATE second");
    let other_address = url.replace("postgres://", "postgresql://");
    warns(start("a", &other_address, "second", ""), "pass --refill a");
    fills(start("a", &other_address, "second", "--refill a"), "second");

    sql(&url, "INSERT INTO first VALUES (9)");
    warns(start("returned", &url, "first", ""), "empty its target and pass --refill returned");
    sql(&url, "TRUNCATE first");
    fills(start("returned", &url, "first", "--refill returned"), "first");

    let as_appender = url.replace("postgres@", "appender@");
    let mut refused = start("c", &as_appender, "third", "");
    assert!(!refused.wait().success() && refused.log().contains("such as SELECT on a table"), "{}", refused.log());
    sql(&url, "GRANT SELECT ON third TO appender");
    fills(start("c", &as_appender, "third", ""), "third");
}

#[test]
#[ignore = "needs PostgreSQL and kcat"]
fn a_mirror_writes_an_event_for_each_kind_of_change() {
    with_database("each_event", |database| crate::events::check_each_kind_of_change(database, "postgresql"));
}

#[test]
#[ignore = "needs PostgreSQL and kcat"]
fn a_mirror_writes_an_event_for_each_change_once_through_kills() {
    with_database("killed_events", crate::events::check_random_changes_through_kills);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn json_columns_are_variants() {
    with_database("json_columns", crate::variants::databases::check_json_columns);
}

#[test]
#[ignore = "needs PostgreSQL and kcat"]
fn a_record_that_its_topic_refuses_sets_only_its_table_aside() {
    with_database("large_event", crate::events::check_record_that_is_too_large);
}
