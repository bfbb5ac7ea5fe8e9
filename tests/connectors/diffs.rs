//! `highwater show diff` over a database that is being written to. The oracle is the server's `EXCEPT` of the old and the new query.

use crate::migrations::Database;
use crate::support::sources::{Program, folder_with};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::time::Duration;

const DIFF: &str = "show diff pipeline.sql new.sql --examples 100 --format json --log error";
const OLD: &str = "items WHERE n > 5";

/// Replacements for [`OLD`]. All of them select the rows that [`write`] changes, so the expected differences are constant.
const EDITS: [&str; 3] = [
    "items WHERE n NOT BETWEEN 3 AND 22",
    // reads a further column, and no longer reads `n`
    "items WHERE size > 0",
    "items JOIN shelves ON shelves.shelf_id = items.shelf WHERE is_open = 1",
];

/// The outputs with their queries: a keyed copy, a keyed aggregate and a view.
fn queries(from: &str) -> [(&'static str, String); 3] {
    [
        ("item_copy", format!("SELECT id AS k, price AS v FROM {from}")),
        ("item_sums", format!("SELECT g AS k, sum(price) AS v FROM {from} GROUP BY g")),
        ("item_counts", format!("SELECT g AS k, count(*) AS v FROM {from} GROUP BY g")),
    ]
}

fn definition(Database { options, .. }: &Database, from: &str) -> String {
    let [copy, sums, (view, counts)] = queries(from);
    let sinks = [copy, sums].map(|(name, query)| {
        format!("CREATE TABLE {name} (k INT PRIMARY KEY NOT ENFORCED, v BIGINT) WITH ({options}, 'table-name' = '{name}'); INSERT INTO {name} {query};")
    });
    format!(
        "SET 'pipeline.name' = 'items'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '300 ms';
         CREATE TABLE items (id INT PRIMARY KEY NOT ENFORCED, g INT, n INT, size INT, shelf INT, price BIGINT)
           WITH ({options}, 'table-name' = 'items');
         CREATE TABLE shelves (shelf_id INT PRIMARY KEY NOT ENFORCED, is_open INT) WITH ({options}, 'table-name' = 'shelves');
         CREATE MATERIALIZED VIEW {view} AS {counts}; {}",
        sinks.concat()
    )
}

/// Replaces an item and its shelf by those with the next `id`. An item of an earlier moment then finds no shelf.
fn write(database: &Database, id: u32) {
    (database.query)(&format!("INSERT INTO shelves VALUES ({id}, 1)"));
    (database.query)(&format!("UPDATE items SET id = {id}, shelf = {id}, price = {id} WHERE g = 99"));
    (database.query)(&format!("DELETE FROM shelves WHERE shelf_id = {}", id - 1));
}

/// The sorted rows that the examples of `table` have on one `side`.
fn rows_in(diff: &Value, table: &str, side: &str) -> Vec<String> {
    let table = diff["tables"].as_array().unwrap().iter().find(|found| found["name"] == table).unwrap();
    let rows = table["examples"].as_array().unwrap().iter().filter_map(|example| example[side].as_array());
    let mut rows: Vec<String> = rows.map(|row| format!("{} {}", row[0], row[1]).replace('"', "")).collect();
    rows.sort();
    rows
}

fn except(database: &Database, left: &str, right: &str) -> Vec<String> {
    let mut rows = (database.query)(&format!("SELECT concat(k, ' ', v) FROM ({left} EXCEPT {right}) q"));
    rows.sort();
    rows
}

/// Compares the diff of `edit` with the server's answer, and calls `meanwhile` until it has ended.
fn check_edit(database: &Database, folder: &Path, edit: &str, mut meanwhile: impl FnMut()) {
    fs::write(folder.join("new.sql"), definition(database, edit)).unwrap();
    let mut run = Program::start(folder, DIFF, None);
    while !run.has_ended() {
        meanwhile();
        std::thread::sleep(Duration::from_millis(200));
    }
    let diff: Value = serde_json::from_str(&run.log()).unwrap_or_else(|_| panic!("{edit}: {}", run.log()));
    for ((name, old), (_, new)) in queries(OLD).into_iter().zip(queries(edit)) {
        let expected = [except(database, &old, &new), except(database, &new, &old)];
        assert!(expected.iter().all(|rows| !rows.is_empty()), "{name} does not test {edit}");
        assert_eq!(
            ["old", "new"].map(|side| rows_in(&diff, name, side)),
            expected,
            "{name} of {edit}: {}",
            diff["notes"]
        );
    }
}

/// Checks the diffs of a running and of a stopped pipeline. The query `objects` lists what a diff must not create or drop on the server.
pub fn check_diffs(database: &Database, objects: &str) {
    let query = database.query;
    let items: Vec<String> =
        (1..=30).map(|id| format!("({id}, {}, {id}, {}, {}, {id})", id / 4, id % 3, id % 5)).collect();
    query("CREATE TABLE items (id int PRIMARY KEY, g int, n int, size int, shelf int, price bigint)");
    query("CREATE TABLE shelves (shelf_id int PRIMARY KEY, is_open int)");
    query("CREATE TABLE item_copy (k int PRIMARY KEY, v bigint)");
    query("CREATE TABLE item_sums (k int PRIMARY KEY, v bigint)");
    query(&format!("INSERT INTO items VALUES {}, (100, 99, 99, 1, 100, 100)", items.join(", ")));
    query("INSERT INTO shelves VALUES (1, 1), (2, 0), (3, 1), (100, 1)");
    let folder = folder_with(&definition(database, OLD));
    let folder = folder.path();
    let is_copied = || except(database, &queries(OLD)[0].1, "SELECT * FROM item_copy").is_empty();
    let mut run = Program::run(folder, "", None);
    run.until(|_| is_copied());
    let before = query(objects);

    let mut ids = 101..;
    for edit in EDITS {
        check_edit(database, folder, edit, || write(database, ids.next().unwrap()));
    }
    run.until(|_| is_copied());
    run.stop();

    // the snapshot has to replace rows of the checkpoint for which the queries differ, too
    query("DELETE FROM items WHERE id IN (1, 9, 10)");
    query("UPDATE items SET n = 30 - n, price = price + 1 WHERE id < 30");
    check_edit(database, folder, EDITS[1], || ());
    assert_eq!(query(objects), before);
    assert!(!is_copied(), "the diff has written to the sink");

    // the old definition can no longer read the table, so its side is the checkpoint, which the sink shows
    query("ALTER TABLE items DROP COLUMN n");
    let mut run = Program::start(folder, DIFF, None);
    run.wait();
    let diff = serde_json::from_str(&run.log()).unwrap_or_else(|_| panic!("{}", run.log()));
    assert_eq!(
        rows_in(&diff, "item_copy", "old"),
        except(database, "SELECT * FROM item_copy", &queries(EDITS[1])[0].1)
    );
}
