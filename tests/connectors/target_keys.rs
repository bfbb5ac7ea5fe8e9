//! Keys that PostgreSQL and MySQL would round, pad or take for equal. Two keys stay two rows, or the run fails and names the column.

use crate::migrations::Database;
use crate::runs::{CHECKPOINTS, INPUT, Run, writing};
use serde_json::{Value, json};

impl Database<'_> {
    /// Creates `table` with a key `id` of this type and a column `n`, and returns its options.
    fn keyed_by(&self, table: &str, key_type: &str) -> String {
        (self.query)(&format!("CREATE TABLE {table} (id {key_type} UNIQUE, n int)"));
        format!("{}, 'table-name' = '{table}'", self.options)
    }

    /// Each of `cases` has a declared type, the server's, a key that it stores as it is, and one that would become the same.
    pub fn check_altered_keys(&self, cases: &[(&str, &str, Value, Value)]) {
        let everywhere = [
            ("STRING", "char(4)", json!("ab"), json!("ab ")),
            ("STRING", "char(3)", json!("ab "), json!("ab")),
            ("STRING", "varchar(2)", json!("ab"), json!("ab ")),
            ("STRING", "int", json!("7"), json!("007")),
            ("STRING", "decimal(5, 1)", json!("1.5"), json!("1.51")),
            ("STRING", "date", json!("2026-01-02"), json!("2026-01-02 03:04:05")),
            ("DOUBLE", "float(24)", json!(0.5), json!(0.500_000_000_001)),
            ("TIME(3)", "time(0)", json!("03:04:05"), json!("03:04:05.2")),
            ("INT", "int", json!(1), Value::Null),
        ];
        for (number, (declared, stored, exact, altered)) in everywhere.iter().chain(cases).enumerate() {
            let table = format!("altered_{number}");
            let options = self.keyed_by(&table, stored);
            let columns = format!("id {declared}, n INT");
            let first = json!({"id": exact, "n": 1});
            writing(&columns, &options, std::slice::from_ref(&first)).succeeds(&[]);
            writing(&columns, &options, &[first, json!({"id": altered, "n": 2})]).fails(&["column \"id\""]);
            assert_eq!(self.lines("n", &table), ["1"], "{stored}");
        }

        let options = self.keyed_by("altered_deletion", "time(0)");
        (self.query)("INSERT INTO altered_deletion VALUES ('03:04:05', 1)");
        let row = json!({"id": "03:04:05.2", "n": 2});
        changing("TIME(3)", &options, &[json!({"op": "d", "before": row})]).fails(&["column \"id\""]);
        assert_eq!(self.lines("n", "altered_deletion"), ["1"]);
    }

    /// Each of `cases` has a type of the server that takes `ann` for equal with another text.
    pub fn check_collisions(&self, cases: &[(&str, &str)]) {
        let mut collisions = Vec::new();
        for (number, (stored, other)) in cases.iter().enumerate() {
            let row = |id: &str, n: i32| json!({"id": id, "n": n});
            let table = format!("folded_{number}");
            let options = self.keyed_by(&table, stored);
            let write = |options: &str, rows: &[Value]| writing("id STRING, n INT", options, rows);
            write(&options, &[row("ann", 1)]).succeeds(&[]);

            // Neither the deletion of the other key nor a change to it and back is a collision.
            changing("STRING", &options, &[json!({"op": "d", "before": row(other, 2)})]).succeeds(&[]);
            assert_eq!(self.lines("id, n", &table), ["ann|1"], "{stored}");
            for (from, to) in [("ann", *other), (*other, "ann")] {
                changing("STRING", &options, &[json!({"op": "u", "before": row(from, 1), "after": row(to, 1)})])
                    .succeeds(&[]);
                assert_eq!(self.lines("id, n", &table), [format!("{to}|1")], "{stored}");
            }

            collisions.push(write(&options, &[row(other, 2)]));
            collisions
                .push(write(&self.keyed_by(&format!("{table}_at_once"), stored), &[row("ann", 1), row(other, 2)]));
        }

        // Each of them waits for the first key to be deleted.
        std::thread::scope(|scope| {
            for run in &collisions {
                scope.spawn(|| run.fails(&["column \"id\": the table has a different key"]));
            }
        });
        for number in 0..cases.len() {
            assert_eq!(self.lines("id, n", &format!("folded_{number}")), ["ann|1"]);
        }
    }
}

/// A pipeline that applies Debezium's `events` to the table with these `options`, whose key has the `declared` type.
fn changing(declared: &str, options: &str, events: &[Value]) -> Run {
    Run::new(&format!(
        "{CHECKPOINTS} CREATE TABLE i (id {declared}, n INT, PRIMARY KEY (id) NOT ENFORCED) {};
         CREATE TABLE t (id {declared}, n INT, PRIMARY KEY (id) NOT ENFORCED) WITH ({options}); INSERT INTO t SELECT * FROM i",
        INPUT.replace("'json'", "'debezium-json'")
    ))
    .with_input(events)
}
