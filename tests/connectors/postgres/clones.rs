//! Pipelines that start from the savepoint of another one.

use super::changes::database;
use crate::support::postgres::sql;
use crate::support::sources::{Program, folder_with};
use std::fs;
use std::path::Path;

const TABLES: &str =
    "CREATE TABLE orders (id int PRIMARY KEY); CREATE TABLE events (id int); INSERT INTO orders VALUES (1);
    INSERT INTO events VALUES (1)";
const SLOTS: &str =
    "SELECT slot_name FROM pg_replication_slots WHERE database = current_database() AND NOT temporary ORDER BY 1";

/// A database, and a folder with the pipelines that read it.
struct Shop {
    url: String,
    folder: tempfile::TempDir,
    /// The tables and the queries, in which `NAME` stands for the pipeline.
    statements: String,
}

impl Shop {
    /// Pipelines that copy `orders`, whose source has `more` options.
    fn new(name: &str, more: &str) -> Shop {
        let url = database(name, TABLES);
        let mut shop = Shop { url, folder: folder_with(""), statements: String::new() };
        shop.copy("orders", "id INT PRIMARY KEY", more);
        shop
    }

    /// Adds a query that copies `table` into `NAME_table`.
    fn copy(&mut self, table: &str, columns: &str, more: &str) {
        let options = format!("'connector' = 'postgres', 'url' = '{}'", self.url);
        self.statements += &format!(
            "CREATE TABLE {table} ({columns}) WITH ({options}, 'table-name' = '{table}', 'heartbeat.interval' = '100 ms'{more});
             CREATE TABLE {table}_copy ({columns}) WITH ({options}, 'table-name' = 'NAME_{table}');
             INSERT INTO {table}_copy SELECT id FROM {table};"
        );
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Starts the pipeline `name` with the checkpoints in `store`.
    fn start(&self, name: &str, store: &str, flags: &str) -> Program {
        let tables = format!(
            "CREATE TABLE IF NOT EXISTS {name}_orders (id int PRIMARY KEY); CREATE TABLE IF NOT EXISTS {name}_events (id int)"
        );
        sql(&self.url, &tables);
        let settings = format!(
            "SET 'pipeline.name' = '{name}'; SET 'checkpoint_store' = '{store}'; SET 'checkpoint_interval' = '100 ms';"
        );
        fs::write(self.path().join(format!("{name}.sql")), settings + &self.statements.replace("NAME", name)).unwrap();
        Program::start(self.path(), &format!("run {name}.sql --no-progress --no-restart --log info {flags}"), None)
    }

    /// Runs the pipeline `old` until it has a savepoint.
    fn start_original(&self) -> Program {
        let mut original = self.start("old", "store", "");
        original.until(|_| self.ids("old_orders") == "1");
        self.command("state save old.sql copy");
        original
    }

    fn start_clone(&self, name: &str, store: &str, flags: &str) -> Program {
        self.start(name, store, &format!("--from-savepoint store/old/savepoints/copy {flags}"))
    }

    fn command(&self, arguments: &str) {
        let mut program = Program::start(self.path(), arguments, None);
        assert!(program.wait().success(), "{}", program.log());
    }

    fn insert(&self, id: i32) {
        sql(&self.url, &format!("INSERT INTO orders VALUES ({id}); INSERT INTO events VALUES ({id})"));
    }

    fn ids(&self, table: &str) -> String {
        sql(&self.url, &format!("SELECT id FROM {table} ORDER BY 1")).replace('\n', " ")
    }

    /// Waits until the original has confirmed its slot beyond the present end of the log.
    fn await_confirmation(&self, original: &mut Program) {
        let end = sql(&self.url, "SELECT pg_current_wal_lsn()");
        let query = format!(
            "SELECT bool_and(confirmed_flush_lsn >= '{end}') FROM pg_replication_slots WHERE database = current_database()"
        );
        original.until(|_| sql(&self.url, &query) == "t");
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_clone_of_a_pipeline_that_has_moved_on_takes_a_new_snapshot_beside_it() {
    let shop = Shop::new("cloned", "");
    let mut original = shop.start_original();
    sql(&shop.url, "UPDATE orders SET id = 2");
    shop.await_confirmation(&mut original);

    let mut clone = shop.start_clone("new", "store", "");
    clone.until(|_| shop.ids("new_orders") == "2");
    shop.insert(3);
    clone.until(|_| shop.ids("new_orders") == "2 3");
    clone.stop();
    shop.command("state rm new.sql --all");
    shop.insert(4);
    original.until(|_| shop.ids("old_orders") == "2 3 4");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_renamed_pipeline_misses_no_change_and_outlives_the_original() {
    let mut shop = Shop::new("renamed_pipeline", "");
    shop.copy("events", "id INT", ", 'scan.changes' = 'inserts'");
    let mut original = shop.start("old", "store", "");
    original.until(|_| shop.ids("old_events") == "1");
    original.stop();
    shop.command("state save old.sql copy");
    shop.insert(2);

    let mut renamed = shop.start_clone("new", "store", "--from-now");
    shop.insert(3);
    renamed.until(|_| shop.ids("new_events") == "2 3" && shop.ids("new_orders").ends_with("2 3"));
    let mut original = shop.start("old", "store", "");
    original.until(|_| shop.ids("old_events") == "1 2 3");
    original.stop();
    shop.command("state rm old.sql --all");

    shop.insert(4);
    renamed.until(|_| shop.ids("new_events") == "2 3 4");
    renamed.stop();
    shop.insert(5);
    shop.start("new", "store", "").until(|_| shop.ids("new_events") == "2 3 4 5");
    let slots = sql(&shop.url, SLOTS);
    assert!(slots.starts_with("highwater_new_") && slots.lines().count() == 1, "{slots}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_mirror_whose_original_is_gone_takes_a_new_snapshot() {
    let mut shop = Shop::new("cloned_mirror", "");
    let into = database("cloned_mirror_copies", "CREATE TABLE old_orders (id int PRIMARY KEY)");
    shop.statements = format!(
        "CREATE MIRROR m FROM ('connector' = 'postgres', 'url' = '{}', 'table-name' = 'public.orders')
         INTO ('connector' = 'postgres', 'url' = '{into}', 'table-name' = 'old_{{table}}');",
        shop.url
    );
    let copied = || sql(&into, "SELECT id FROM old_orders ORDER BY 1");
    let mut original = shop.start("old", "store", "");
    original.until(|_| copied() == "1");
    original.stop();
    shop.command("state save old.sql copy");
    fs::rename(shop.path().join("store/old/savepoints/copy"), shop.path().join("saved")).unwrap();
    shop.command("state rm old.sql --all");

    sql(&shop.url, "UPDATE orders SET id = 2");
    shop.start("new", "store", "--from-savepoint saved").until(|_| copied() == "2");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_clone_that_would_miss_events_is_refused_until_the_gap_is_accepted() {
    let mut shop = Shop::new("cloned_events", "");
    shop.copy("events", "id INT", ", 'scan.changes' = 'inserts'");
    let mut original = shop.start_original();
    shop.insert(2);
    shop.await_confirmation(&mut original);

    let mut clone = shop.start_clone("new", "store", "--from-now");
    assert!(!clone.wait().success() && clone.log().contains("another pipeline's"), "{}", clone.log());
    let mut clone = shop.start_clone("new", "store", "--from-now --accept-gap");
    let active =
        "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND active AND NOT temporary";
    clone.until(|_| sql(&shop.url, active) == "2");
    shop.insert(3);
    clone.until(|_| shop.ids("new_events") == "3");
    original.until(|_| shop.ids("old_events") == "1 2 3");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_named_slot_moves_only_with_the_name_of_its_pipeline() {
    let mut shop = Shop::new("cloned_names", ", 'slot.name' = 'named_old'");
    let mut original = shop.start("old", "store", "");
    original.until(|_| shop.ids("old_orders") == "1");
    original.stop();
    shop.command("state save old.sql copy");
    shop.insert(2);
    let mut clone = shop.start_clone("new", "store", "");
    assert!(!clone.wait().success() && clone.log().contains("another name in 'slot.name'"), "{}", clone.log());

    shop.statements = shop.statements.replace("named_old", "named_NAME");
    shop.start_clone("new", "store", "").until(|_| shop.ids("new_orders").ends_with('2'));
    shop.start_clone("old", "elsewhere", "").until(|_| shop.ids("old_orders") == "1 2");
    assert_eq!(sql(&shop.url, SLOTS), "named_new\nnamed_old");
}
