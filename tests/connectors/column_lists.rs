//! INSERTs that leave columns out. A database keeps their values, and no INSERT erases the results of another.

use crate::runs::{CHECKPOINTS, INPUT, Run, assert_says};
use crate::support::sources::{Program, folder_with};
use highwater::connector::builtin::Builtin;
use highwater::sql;
use serde_json::json;

const PROFILE: &str = "(id INT, orders BIGINT, visits BIGINT, seen INT, note STRING, PRIMARY KEY (id) NOT ENFORCED)";

/// Two INSERTs that share the column `seen`, and both leave out `note`.
const TWO_INSERTS: &str = "INSERT INTO profile (id, orders, seen) SELECT id, n, seen FROM i WHERE kind = 'order';
     INSERT INTO profile (id, visits, seen) SELECT id, n, seen FROM i WHERE kind = 'visit';";

/// The rows `id|orders|visits|seen|note` after [`two_inserts`], if the first one had the note `kept`.
pub const MERGED: [&str; 3] = ["1|3|2|3|kept", "2|-|5|6|-", "3|-|8|7|-"];

/// A pipeline that writes [`TWO_INSERTS`] to the table with these `options`.
pub fn two_inserts(options: &str) -> Run {
    let events = [
        (1, "order", Some(1)),
        (1, "visit", Some(2)),
        (1, "order", Some(3)),
        (2, "order", Some(4)),
        (2, "visit", Some(5)),
        (2, "order", None),
        (3, "visit", Some(8)),
    ];
    two_inserts_of(options, &events)
}

/// The same for these `events`, each with its id, kind and number.
fn two_inserts_of(options: &str, events: &[(i32, &str, Option<i32>)]) -> Run {
    let rows =
        events.iter().zip(1..).map(|((id, kind, n), seen)| json!({"id": id, "kind": kind, "n": n, "seen": seen}));
    Run::new(&format!(
        "{CHECKPOINTS} CREATE TABLE i (id INT, kind STRING, n BIGINT, seen INT) {INPUT};
         CREATE TABLE profile {PROFILE} WITH ({options}); {TWO_INSERTS}"
    ))
    .with_input(&Vec::from_iter(rows))
}

#[cfg(any(feature = "mysql", feature = "postgres"))]
impl crate::migrations::Database<'_> {
    fn profiles(&self, table: &str) -> Vec<String> {
        let text = |column: &str| format!("coalesce(nullif(concat({column}), ''), '-')");
        self.lines(&["id", "orders", "visits", "seen", "note"].map(text).join(", "), table)
    }

    pub fn check_column_lists(&self) {
        let create = |table: &str, visits: &str| {
            (self.query)(&format!(
                "CREATE TABLE {table} (id int PRIMARY KEY, orders bigint, visits bigint {visits}, seen int, note text)"
            ));
            (self.query)(&format!("INSERT INTO {table} VALUES (1, 0, 0, 0, 'kept')"));
            format!("{}, 'table-name' = '{table}'", self.options)
        };

        // The second run publishes the records that the first has staged.
        let run = two_inserts(&create("merged", ""));
        assert_eq!(run.start(&["--workers", "2"], Some("publish.begun@1:kill")).wait().code(), None);
        run.succeeds(&["--workers", "1"]);
        assert_eq!(self.profiles("merged"), MERGED);
        two_inserts(&(create("merged_now", "") + ", 'delivery' = 'at-least-once'")).succeeds(&["--workers", "2"]);
        assert_eq!(self.profiles("merged_now"), MERGED);

        // The order of 2 waits for the value that 1 gives up. Its visit is newer, and replaces only the column that both fill.
        let options = create("waiting", "");
        (self.query)("ALTER TABLE waiting ADD UNIQUE (orders)");
        let events = [(2, "order", Some(0)), (2, "visit", Some(4)), (1, "visit", Some(5)), (1, "order", Some(6))];
        two_inserts_of(&options, &events).succeeds(&["--workers", "1"]);
        assert_eq!(self.profiles("waiting"), ["1|6|5|4|kept", "2|0|4|2|-"]);

        let options = create("counted", "NOT NULL DEFAULT 7");
        let folder = folder_with(&format!(
            "{CHECKPOINTS} SET 'pipeline.name' = 'counted'; SET 'checkpoint_interval' = '200 ms';
             CREATE TABLE i (id INT) WITH ('connector' = 'file', 'path' = 'in.csv', 'format' = 'csv', 'scan.follow' = 'true');
             CREATE TABLE counted {PROFILE} WITH ({options}); INSERT INTO counted (id, orders) SELECT id, count(*) FROM i GROUP BY id"
        ));
        std::fs::write(folder.path().join("in.csv"), "1\n1\n2\n").unwrap();
        for flags in ["", "--refill counted"] {
            let mut run = Program::run(folder.path(), flags, None);
            run.until(|_| self.profiles("counted") == ["1|2|0|0|kept", "2|1|7|-|-"]);
            run.stop();
            (self.query)("UPDATE counted SET orders = 0");
        }
    }
}

/// The error of a pipeline with these `inserts` into a table with these `options`, if it has one.
fn refusal(options: &str, inserts: &str) -> Option<String> {
    let text = format!(
        "CREATE TABLE i (id INT, kind STRING, n BIGINT, seen INT) WITH ('connector' = 'datagen');
         CREATE TABLE profile {PROFILE} WITH ({options}); {inserts}"
    );
    let planned = sql::plan(sql::Text { name: "test.sql", sql: &text }, &[], &Builtin::default());
    planned.err().map(|error| error.to_string())
}

const TOPIC: &str = "'connector' = 'upsert-kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'localhost:1', 'value.format' = 'json'";

#[cfg(feature = "postgres")]
const DATABASE: &str = "'connector' = 'postgres', 'url' = 'postgres://localhost:1/shop', 'table-name' = 't'";

#[test]
fn a_target_that_replaces_whole_rows_refuses_different_column_lists() {
    let said = refusal(TOPIC, TWO_INSERTS).unwrap();
    assert_says(&said, &["'profile' fill different columns of one key", "'visits'", "replaces whole rows"]);
    #[cfg(feature = "redis")]
    assert!(
        refusal("'connector' = 'redis', 'nodes' = 'localhost:1', 'key' = 'p:{id}', 'format' = 'json'", TWO_INSERTS)
            .is_some_and(|said| said.contains("replaces whole rows"))
    );

    for harmless in [
        TWO_INSERTS.replace("visits", "orders"),
        TWO_INSERTS
            .replace("(id, orders, seen) SELECT id,", "(id, orders, seen) SELECT 1,")
            .replace("SELECT id,", "SELECT 2,"),
        TWO_INSERTS.replace("';", "' ON CONFLICT DO NOTHING;"),
    ] {
        assert_eq!(refusal(TOPIC, &harmless), None, "{harmless}");
    }
}

#[test]
#[cfg(feature = "postgres")]
fn different_column_lists_are_refused_if_an_insert_retracts() {
    let inserts = "INSERT INTO profile (id, orders) SELECT id, count(*) FROM i GROUP BY id;
         INSERT INTO profile (id, visits) SELECT id, n FROM i";
    assert_says(&refusal(DATABASE, inserts).unwrap(), &["fill different columns", "an updating query"]);
}

#[test]
#[cfg(feature = "postgres")]
fn a_test_sees_the_merged_rows() {
    let folder = folder_with(&format!(
        "CREATE TABLE i (id INT, kind STRING, n BIGINT, seen INT) WITH ('connector' = 'datagen');
         CREATE TABLE profile {PROFILE} WITH ({DATABASE}); {TWO_INSERTS}"
    ));
    let test = "USE PIPELINE 'pipeline.sql'; TEST 'both columns are filled';
         INSERT INTO i VALUES (1, 'order', 1, 1), (1, 'visit', 2, 2), (1, 'order', 3, 3);
         ASSERT TABLE profile IS VALUES (1, 3, 2, 3, NULL);";
    std::fs::write(folder.path().join("profile_test.sql"), test).unwrap();
    let mut program = Program::start(folder.path(), "test profile_test.sql", None);
    assert!(program.wait().success(), "{}", program.log());
}
