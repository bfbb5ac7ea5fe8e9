//! The slots and publications of tables that a pipeline no longer reads.

use super::changes::database;
use super::writers::begin_as_released;
use crate::support::postgres::{Server, sql};
use crate::support::sources::{Program, folder_with, source};
use highwater::connector::SplitStart;
use highwater_connector::Release;
use std::fs;
use std::path::Path;

const TABLES: &str =
    "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY); INSERT INTO t VALUES (1)";
const SLOTS: &str =
    "SELECT slot_name FROM pg_replication_slots WHERE database = current_database() AND NOT temporary ORDER BY 1";
const PUBLICATIONS: &str = "SELECT pubname FROM pg_publication ORDER BY 1";

/// A source that is not PostgreSQL's.
const GENERATED: &str = "CREATE TABLE g (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '10'); \
    CREATE TABLE g_out WITH ('connector' = 'blackhole') AS SELECT * FROM g;";

/// Statements that read table `remote` as `name`.
fn read(url: &str, name: &str, remote: &str, more: &str) -> String {
    format!(
        "CREATE TABLE {name} (id INT) WITH ('connector' = 'postgres', 'url' = '{url}', 'table-name' = '{remote}', 'scan.changes' = 'inserts'{more});
         CREATE TABLE {name}_out WITH ('connector' = 'blackhole') AS SELECT * FROM {name};"
    )
}

fn define(folder: &Path, parts: &[&str]) {
    let settings = "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '100 ms';";
    fs::write(folder.join("pipeline.sql"), format!("{settings}{}", parts.concat())).unwrap();
}

/// Runs the pipeline of `parts` until it has committed a checkpoint. Returns its log.
fn run(folder: &Path, parts: &[&str]) -> String {
    run_with(folder, parts, "--allow-dropped-state")
}

fn run_with(folder: &Path, parts: &[&str], flag: &str) -> String {
    define(folder, parts);
    let mut run =
        Program::start(folder, &format!("run pipeline.sql --no-progress --no-restart {flag} --log debug"), None);
    run.until(|run| run.log().contains("checkpoint committed"));
    let log = run.log();
    run.stop();
    log
}

/// Runs a command that must succeed. Returns what it prints.
fn command(folder: &Path, arguments: &str) -> String {
    let mut program = Program::start(folder, arguments, None);
    assert!(program.wait().success());
    program.log()
}

/// The tables of the pipeline that have a publication. The first must have the slot that they share.
fn reserved(url: &str) -> Vec<String> {
    let publications = sql(url, PUBLICATIONS);
    assert_eq!(sql(url, SLOTS), publications.lines().next().unwrap_or_default());
    publications.lines().map(|name| name.split('_').nth(2).unwrap().to_owned()).collect()
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_that_leaves_loses_slot_and_publication_once_the_old_definition_cannot_go_on() {
    let url = database("leaving", TABLES);
    let folder = folder_with("");
    let folder = folder.path();
    let [t, u, renamed] = [("t", "t"), ("u", "u"), ("v", "t")].map(|(name, remote)| read(&url, name, remote, ""));
    run(folder, &[&t, &u]);
    // as a store of f470350, which names the slots in its checkpoints alone
    fs::remove_dir_all(folder.join("store/p/reservations")).unwrap();
    define(folder, &[&t]);
    Program::run(folder, "--allow-dropped-state", Some("commit.manifest@1:kill")).dies();
    assert_eq!(reserved(&url), ["t", "u"]);
    run(folder, &[&renamed]);
    assert_eq!(reserved(&url), ["v"]);

    command(folder, "state save pipeline.sql kept");
    assert!(run(folder, &[GENERATED]).contains("savepoint kept needs it"));
    assert_eq!(reserved(&url), ["v"]);
    command(folder, "state rm pipeline.sql --savepoint kept");
    run(folder, &[GENERATED]);
    assert!(reserved(&url).is_empty());

    // no checkpoint ever has this table
    define(folder, &[GENERATED, &u]);
    Program::run(folder, "", Some("commit.manifest@1:kill")).dies();
    assert_eq!(reserved(&url), ["u"]);
    define(folder, &[GENERATED]);
    assert!(command(folder, "state rm pipeline.sql --all").contains("replication slot highwater_p_u_"));
    assert!(reserved(&url).is_empty());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn what_the_user_has_named_or_a_password_protects_stays_and_is_named_with_its_statement() {
    let roles = "CREATE ROLE bob SUPERUSER LOGIN PASSWORD 'sesame' IN ROLE with_password";
    let url = database("staying", &format!("{TABLES}; {roles}"));
    let folder = folder_with("");
    let folder = folder.path();
    let login = ", 'username' = 'bob', 'password' = 'sesame'";
    let named = read(&url, "named", "u", ", 'slot.name' = 'highwater_mine', 'publication.name' = 'mine'");
    let [t, u] = ["t", "u"].map(|name| read(&url, name, name, login));
    run(folder, &[&t, &u, &named]);
    for record in fs::read_dir(folder.join("store/p/reservations")).unwrap() {
        assert!(!fs::read_to_string(record.unwrap().path()).unwrap().contains("sesame"));
    }
    let respelled = run(folder, &[&t.replace("127.0.0.1", "localhost"), &u.replace("127.0.0.1", "localhost"), &named]);
    assert!(!respelled.contains("is not dropped"), "{respelled}");
    assert_eq!([SLOTS, PUBLICATIONS].map(|query| sql(&url, query).lines().count()), [2, 3]);
    run(folder, &[&t, &u, &named]);
    // the password of `t` serves for the publication of `u`
    assert!(run(folder, &[&t]).contains("run on its server: SELECT pg_drop_replication_slot('highwater_mine');"));
    assert_eq!([SLOTS, PUBLICATIONS].map(|query| sql(&url, query).lines().count()), [2, 2]);

    define(folder, &[GENERATED]);
    let said = command(folder, "state rm pipeline.sql --all");
    let line = said.lines().find(|line| line.contains("of table \"t\", is not dropped")).unwrap();
    sql(&url, line.split_once("run on its server: ").unwrap().1);
    assert_eq!([sql(&url, SLOTS), sql(&url, PUBLICATIONS)], ["highwater_mine", "mine"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_shared_publication_goes_with_the_last_slot_and_a_slot_that_was_taken_over_stays() {
    let url = database("sharing", TABLES);
    let [first, moved, last] =
        ["first", "moved", "last"].map(|name| begin_as_released(&url, &format!("highwater_{name}")));
    let table = source("id INT", &format!("'connector' = 'postgres', 'url' = '{url}', 'table-name' = 'u'")).unwrap();
    let releaser = table.releaser().unwrap();
    let release = |split: &SplitStart| {
        let reservation = releaser.recognize(std::slice::from_ref(split)).remove(0);
        let Release::Done(removed) = releaser.release(&reservation, &[], &super::context()).unwrap() else { panic!() };
        removed.len()
    };
    sql(&url, "INSERT INTO t VALUES (2)");
    sql(&url, "SELECT pg_replication_slot_advance('highwater_moved', pg_current_wal_lsn())");
    assert_eq!([release(&first), release(&moved)], [1, 0]);
    sql(&url, "SELECT pg_drop_replication_slot('highwater_moved')");
    assert_eq!(release(&last), 2);
    assert!(reserved(&url).is_empty());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_slot_that_other_tables_have_come_to_share_takes_the_publication_of_its_own_table_along() {
    let url = database("shared_later", TABLES);
    let own = begin_as_released(&url, "highwater_shared_later");
    let name = own.name.replacen(
        "slot=highwater_shared_later table=",
        "slot=highwater_u shared=highwater_shared_later table=1",
        1,
    );
    let other = SplitStart { name, ..own.clone() };
    let table = source("id INT", &format!("'connector' = 'postgres', 'url' = '{url}', 'table-name' = 'u'")).unwrap();
    let releaser = table.releaser().unwrap();
    let mut reservation = releaser.recognize(&[own]).remove(0);
    reservation.splits.insert(0, other);
    releaser.release(&reservation, std::slice::from_ref(&reservation), &super::context()).unwrap();
    assert!(reserved(&url).is_empty());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_that_would_wait_for_the_pipeline_as_a_standby_is_refused() {
    let server = Server::start();
    server.sql(TABLES);
    server.sql("ALTER SYSTEM SET synchronous_commit = local");
    let set_standbys = |names: &str| {
        server.sql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'"));
        server.sql("SELECT pg_reload_conf()");
        super::eventually("the setting applies", || server.sql("SHOW synchronous_standby_names") == names);
    };
    let folder = folder_with("");
    define(folder.path(), &[&read(&server.url, "t", "t", "")]);
    let assert_refused = |mut run: Program| {
        assert!(!run.wait().success() && run.log().contains("synchronous_standby_names has a *"), "{}", run.log());
    };
    set_standbys("ANY 1 (one, *)");
    assert_refused(Program::run(folder.path(), "", None));
    assert!(reserved(&server.url).is_empty());

    set_standbys("one");
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| server.sql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'") == "1");
    set_standbys("*");
    server.sql("INSERT INTO t VALUES (2)");
    assert_refused(run);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_slot_that_reads_its_table_again_gives_up_the_shared_publication() {
    let url = database("reading_again", TABLES);
    begin_as_released(&url, "highwater_again");
    run(folder_with("").path(), &[&read(&url, "t", "t", ", 'slot.name' = 'highwater_again'")]);
    let publications = sql(&url, PUBLICATIONS);
    assert!(publications.lines().count() == 1 && !publications.starts_with("highwater_t_"), "{publications}");
    sql(&url, "SELECT pg_drop_replication_slot('highwater_again')");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_slot_at_a_former_address_is_dropped_unless_that_is_the_same_server() {
    let url = database("moving", TABLES);
    let folder = folder_with("");
    let folder = folder.path();
    run(folder, &[&read(&url, "t", "t", "")]);
    let log = run(folder, &[&read(&url.replace("127.0.0.1", "localhost"), "t", "t", "")]);
    assert!(!log.contains("is not dropped"), "{log}");
    assert_eq!(reserved(&url), ["t"]);

    let mut other = Server::start();
    other.sql(TABLES);
    let move_to = |url: &str| run_with(folder, &[&read(url, "t", "t", "")], "--reprocess beginning");
    move_to(&other.url);
    assert_eq!((reserved(&url), reserved(&other.url)), (vec![], vec!["t".to_owned()]));

    other.stop();
    let log = move_to(&url);
    assert!(log.contains("run on the former one: SELECT pg_drop_replication_slot('highwater_p_t_"), "{log}");
    other.restart();
    run(folder, &[&read(&url, "t", "t", "")]);
    assert_eq!((reserved(&url), reserved(&other.url)), (vec!["t".to_owned()], vec![]));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_role_that_may_not_replicate_leaves_no_publication() {
    let roles = "CREATE ROLE cleo LOGIN; ALTER TABLE t OWNER TO cleo; GRANT CREATE ON DATABASE unreplicated TO cleo";
    let url = database("unreplicated", &format!("{TABLES}; {roles}"));
    let folder = folder_with("");
    define(folder.path(), &[&read(&url, "t", "t", ", 'username' = 'cleo'")]);
    let mut run = Program::start(folder.path(), "run pipeline.sql --no-progress --no-restart", None);
    assert_eq!(run.wait().code(), Some(2), "{}", run.log());
    assert!(run.log().to_lowercase().contains("replication"), "{}", run.log());
    assert!(reserved(&url).is_empty());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_run_without_checkpoints_drops_its_publication_and_those_of_killed_ones() {
    let url = database("trials", TABLES);
    let folder = folder_with(&read(&url, "t", "t", ""));
    let count = |from: &str| sql(&url, &format!("SELECT count(*) FROM {from}"));
    let slots = "pg_replication_slots WHERE database = current_database()";
    let start = |runs: &str| {
        let mut run = Program::run(folder.path(), "", None);
        run.until(|_| count(&format!("{slots} AND confirmed_flush_lsn IS NOT NULL")) == runs);
        run
    };
    let mut first = start("1");
    drop(start("2"));
    first.until(|_| {
        count(slots) == "1" && count("pg_stat_activity WHERE datname = 'trials' AND backend_type = 'walsender'") == "1"
    });
    assert_eq!(count("pg_publication"), "2");
    let last = start("2");
    assert_eq!(count("pg_publication"), "2");
    first.stop();
    last.stop();
    assert_eq!(count("pg_publication"), "0");
}
