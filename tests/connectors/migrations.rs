//! Scenarios for PostgreSQL and MySQL in which a table takes a new snapshot while its sinks have rows. The oracle is the server's answer.

use crate::support::sources::{Program, folder_with};
use std::path::Path;

/// A database that has both the sources and the sinks.
pub struct Database<'a> {
    /// The options `connector` and `url`.
    pub options: String,
    /// Runs one statement, and returns the only column of its result.
    pub query: &'a dyn Fn(&str) -> Vec<String>,
    /// The clause of ALTER TABLE that gives a column another type.
    pub change_type: fn(&str, &str) -> String,
}

/// The name of a sink with the columns `k` and `v`, and its query.
type Sink<'a> = (&'a str, &'a str);

impl Database<'_> {
    fn execute(&self, statements: &str) {
        statements.split("; ").for_each(|statement| drop((self.query)(statement)));
    }

    /// Creates `table` with 40 rows in 10 groups, and the `sinks`.
    fn create(&self, table: &str, sinks: &[Sink]) {
        let rows: Vec<String> = (1..=40).map(|id| format!("({id}, {}, {id}, {id}.25)", id % 10)).collect();
        self.execute(&format!("CREATE TABLE {table} (id int PRIMARY KEY, g int, n int, price decimal(6, 2))"));
        self.execute(&format!("INSERT INTO {table} VALUES {}", rows.join(", ")));
        for (name, _) in sinks {
            self.execute(&format!("CREATE TABLE {name} (k bigint PRIMARY KEY, v decimal(30, 4) NOT NULL)"));
        }
    }

    fn define(&self, folder: &Path, table: &str, sinks: &[Sink]) {
        let options = &self.options;
        let mut text = format!(
            "SET 'pipeline.name' = '{table}'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '1 epochs';
             SET 'tick' = '50 ms'; CREATE TABLE {table} WITH ({options}, 'table-name' = '{table}');"
        );
        for (name, query) in sinks {
            text += &format!(
                "CREATE TABLE {name} (k BIGINT, v DECIMAL(30, 4) NOT NULL, PRIMARY KEY (k) NOT ENFORCED)
                 WITH ({options}, 'table-name' = '{name}'); INSERT INTO {name} SELECT k, CAST(v AS DECIMAL(30, 4)) FROM ({query});"
            );
        }
        std::fs::write(folder.join("pipeline.sql"), text).unwrap();
    }

    /// Runs the pipeline until each sink equals the server's answer to its query.
    #[track_caller]
    fn catch_up(&self, folder: &Path, flags: &str, sinks: &[Sink]) {
        let rows = |from: &str| {
            (self.query)(&format!("SELECT concat(k, ' ', CAST(v AS decimal(30, 4))) FROM {from} q ORDER BY k"))
        };
        let mut run = Program::run(folder, flags, None);
        for (name, query) in sinks {
            let expected = rows(&format!("({query})"));
            run.until(|_| rows(name) == expected);
        }
        run.stop();
    }

    /// Widens a value, the key and a decimal in turn, which needs no flag. Then makes other changes, and does what each refusal advises.
    pub fn check_advice_after_type_changes(&self) {
        let sinks = [
            ("wide_copy", "SELECT id AS k, n + price AS v FROM wide"),
            ("wide_counts", "SELECT g AS k, count(*) AS v FROM wide GROUP BY g"),
            ("wide_pairs", "SELECT a.id AS k, b.price AS v FROM wide a JOIN wide b ON b.id = a.g"),
        ];
        let folder = folder_with("");
        let folder = folder.path();
        self.create("wide", &sinks);
        self.define(folder, "wide", &sinks);
        self.catch_up(folder, "", &sinks);
        // the second change finds the state on disk, and partitioned for another number of workers
        let changes = [
            ("n", "bigint", "3000000000", "--workers 2 --set state_memory=0"),
            ("id", "bigint", "3000000000", ""),
            ("price", "decimal(12, 4)", "1234567.8912", ""),
        ];
        for (group, (column, data_type, value, flags)) in (1..).zip(changes) {
            self.execute(&format!("ALTER TABLE wide {}", (self.change_type)(column, data_type)));
            self.execute(&format!(
                "DELETE FROM wide WHERE g = {group}; UPDATE wide SET {column} = {value} WHERE id = 5 + {group}"
            ));
            if column == "id" {
                Program::run(folder, "", Some("commit.manifest@1:kill")).dies();
            }
            self.catch_up(folder, flags, &sinks);
        }
        let expect_refusal = |texts: &[&str]| {
            let mut refused = Program::run(folder, "", None);
            assert!(!refused.wait().success());
            assert!(texts.iter().all(|text| refused.log().contains(text)), "{}", refused.log());
        };
        self.execute(&format!(
            "ALTER TABLE wide {}; DELETE FROM wide WHERE g = 4",
            (self.change_type)("g", "smallint")
        ));
        expect_refusal(&["column \"g\" of table \"wide\" has changed from", "then start with --allow-dropped-state"]);
        self.catch_up(folder, "--allow-dropped-state", &sinks);
        self.execute("DELETE FROM wide WHERE id = 9");
        self.catch_up(folder, "", &sinks);

        self.execute("ALTER TABLE wide RENAME COLUMN id TO code; DELETE FROM wide WHERE g = 5");
        self.define(folder, "wide", &sinks[1..2]);
        expect_refusal(&["empty the sinks and start with --reprocess beginning"]);
        self.execute("DELETE FROM wide_counts");
        self.catch_up(folder, "--reprocess beginning", &sinks[1..2]);
    }

    /// Lets sinks read a column that the state lacks, while rows are deleted, leave a filter, or move to another group.
    pub fn check_deletions_from_refilled_sinks(&self) {
        let queries = [
            // it fails for a row that lacks the column
            ("refill_copy", "SELECT id AS k, 100 % coalesce(a.?, 0) AS v FROM refill a WHERE g < 8"),
            // its key is not known to be unique, so it reads the arrival order
            ("refill_last", "SELECT id % 1000 AS k, ? % 1000 AS v FROM refill"),
            ("refill_sums", "SELECT g AS k, sum(?) AS v FROM refill GROUP BY g"),
            ("refill_pairs", "SELECT a.id AS k, b.? AS v FROM refill a JOIN refill b ON b.id = a.g"),
        ];
        let folder = folder_with("");
        let read = |column: &str, flags: &str| {
            let texts = queries.map(|(name, query)| (name, query.replace('?', column)));
            let sinks = texts.each_ref().map(|(name, query)| (*name, query.as_str()));
            self.define(folder.path(), "refill", &sinks);
            self.catch_up(folder.path(), flags, &sinks);
        };
        self.create("refill", &queries);
        read("id", "");
        self.execute(
            "DELETE FROM refill WHERE g = 1; UPDATE refill SET g = 9 WHERE g = 2; UPDATE refill SET n = n + 7",
        );
        read("n", "--workers 2");
    }
}
