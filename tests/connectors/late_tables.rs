//! A table joins a mirror while transactions change it together with one that is being copied, for PostgreSQL and MySQL.

use crate::migrations::Database;
use crate::support::sources::{Program, folder_with};

impl Database<'_> {
    /// `transfer` is a statement that moves 1 from `late_a` to row `$id` of `late_b`.
    pub fn check_late_table(&self, transfer: &str) {
        let query = self.query;
        let rows = Vec::from_iter((0..2000).map(|id| format!("({id}, 0)"))).join(", ");
        for (table, rows) in [("late_a", "(0, 0)"), ("late_b", rows.as_str())] {
            query(&format!("CREATE TABLE {table} (id int PRIMARY KEY, x int)"));
            query(&format!("CREATE TABLE copy_{table} (id int PRIMARY KEY, x int)"));
            query(&format!("INSERT INTO {table} VALUES {rows}"));
        }
        let pipeline = |tables: &str| {
            format!(
                "SET 'pipeline.name' = 'late'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '50 ms';
                 SET 'tick' = '20 ms'; SET 'inflight_bytes' = '4096';
                 CREATE MIRROR m FROM ({0}, 'table-name' = '{tables}') INTO ({0}, 'table-name' = 'copy_{{table}}');",
                self.options
            )
        };
        let folder = folder_with(&pipeline("late_a"));
        let mut run = Program::run(folder.path(), "", None);
        run.until(|_| query("SELECT concat(x, '') FROM copy_late_a") == ["0"]);
        run.stop();

        std::fs::write(folder.path().join("pipeline.sql"), pipeline("late_*")).unwrap();
        let mut run = Program::run(folder.path(), "--workers 2", None);
        let mut transfers = 0;
        let mut complete_answers = 0;
        run.until(|run| {
            transfers += 1;
            query(&transfer.replace("$id", &(transfers % 2000).to_string()));
            let state = query(
                "SELECT concat(count(*), ' ', coalesce(sum(x) + (SELECT x FROM copy_late_a), 0)) FROM copy_late_b",
            );
            assert!(state == ["0 0"] || state == ["2000 0"], "{state:?}: {}", run.log());
            complete_answers += usize::from(state == ["2000 0"]);
            complete_answers == 5
        });
        run.until(|_| query("SELECT concat(sum(x), '') FROM copy_late_b") == [transfers.to_string()]);
        assert!(run.log().contains("being snapshotted"), "{}", run.log());
        run.stop();
    }
}
