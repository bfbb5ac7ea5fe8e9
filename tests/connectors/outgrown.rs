//! A pipeline with checkpoints whose inferred column gets a value of another type, and whose author follows the advice of each error.

use crate::support::sources::{Program, folder_with};
use std::fs;

/// Copies the columns `id` and `v` from CSV files to a table that it creates.
pub struct Outgrown<'a> {
    folder: tempfile::TempDir,
    /// Counts the rows that have reached the table.
    count: &'a dyn Fn() -> usize,
}

impl<'a> Outgrown<'a> {
    /// Writes the first of `values` to the table with `options`, fails at the second, and declares the `advised` type.
    pub fn new(options: &str, values: [&str; 2], advised: &str, count: &'a dyn Fn() -> usize) -> Self {
        let folder = folder_with(&format!(
            "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '50 ms';
             CREATE TABLE s WITH ('connector' = 'file', 'path' = 'in/', 'format' = 'csv', 'csv.header' = 'true', 'scan.follow' = 'true');
             CREATE TABLE t WITH ({options}) AS SELECT * FROM s;"
        ));
        let input = folder.path().join("in");
        fs::create_dir(&input).unwrap();
        let add_row =
            |id: usize| fs::write(input.join(format!("{id}.csv")), format!("id,v\n{id},{}\n", values[id - 1]));
        let pipeline = Outgrown { folder, count };

        add_row(1).unwrap();
        pipeline.run_until(1);
        add_row(2).unwrap();
        pipeline.advice_after(&format!("declare the column, as {advised} to keep the value"));
        pipeline.edit("TABLE s WITH", &format!("TABLE s (id BIGINT, v {advised}) WITH"));
        pipeline
    }

    /// Follows the advice to rename `v`, which becomes `v2`.
    pub fn write_to_a_new_column(&self) {
        self.advice_after("to keep the values, give \"v\" another name");
        self.edit("SELECT *", "SELECT id, v AS v2");
        self.run_until(2);
    }

    /// Runs the pipeline, which must fail with `words` in its message. Returns the rest of their line.
    pub fn advice_after(&self, words: &str) -> String {
        let mut program = Program::run(self.folder.path(), "--workers 1", None);
        assert!(!program.wait().success());
        let log = program.log();
        log.lines().rev().find_map(|line| line.split_once(words)).expect(&log).1.to_owned()
    }

    pub fn run_until(&self, rows: usize) {
        let mut program = Program::run(self.folder.path(), "--workers 1", None);
        program.until(|_| (self.count)() == rows);
        program.stop();
    }

    fn edit(&self, from: &str, to: &str) {
        let path = self.folder.path().join("pipeline.sql");
        fs::write(&path, fs::read_to_string(&path).unwrap().replace(from, to)).unwrap();
    }
}
