//! What a migration must not disturb: the run, if nothing copied has changed, and the other tables, if it breaks a query.

use super::{CREATE, Ledger, supervised};
use crate::migrations::Database;
use crate::support::sources::Program;

impl Database<'_> {
    /// Makes changes that are not copied, and then one that changes values but no definition.
    pub fn check_changes_that_are_not_copied(&self) {
        self.migrate("calm", CREATE);
        self.migrate("calm_clock", CREATE);
        let folder = self.mirror("calm", [""; 3]);
        let mut run = supervised(folder.path(), "");
        let mut ledger = Ledger::open(self, folder.path(), "calm", &mut run);
        let own: &[&str] = if self.is_postgres() {
            &[
                "ALTER TABLE $t ALTER n SET STATISTICS 500; GRANT SELECT (n) ON $t TO PUBLIC; COMMENT ON COLUMN $t.n IS 'a number'",
            ]
        } else {
            &[
                "ALTER TABLE $t COMMENT 'calm', MODIFY n integer NOT NULL COMMENT 'a number', MODIFY price DECIMAL(6, 2) DEFAULT 1",
            ]
        };
        for migration in ["ALTER TABLE $t ALTER n SET DEFAULT 3; CREATE INDEX calm_by_n ON $t (n)"].iter().chain(own) {
            self.migrate("calm", migration);
        }

        // The mirror has looked at the catalog once it names the table.
        self.migrate("calm_scratch", "CREATE TABLE $t (n int)");
        run.until(|run| run.log().contains("is set aside: it has no primary key"));
        self.migrate("calm_scratch", "ALTER TABLE $t ADD m int; DROP TABLE $t");
        self.migrate("calm", "UPDATE $t SET n = n + 1");
        self.await_copies(&mut run, "calm");
        self.migrate("calm", if self.is_postgres() { "VACUUM FULL $t" } else { "ALTER TABLE $t ENGINE = InnoDB" });
        self.migrate("calm_other", "CREATE TABLE $t (n int)");
        run.until(|run| run.log().contains("calm_other"));
        self.migrate("calm_other", "DROP TABLE $t");
        ledger.check_step(&mut run, &["calm".to_owned()]);
        assert!(!run.log().contains("resuming from a checkpoint"), "{}", run.log());

        // The next start must not take the default and the new files for a rewritten column.
        run.stop();
        let mut run = supervised(folder.path(), "");
        ledger.check_step(&mut run, &[]);
        let rewrite = if self.is_postgres() {
            "ALTER TABLE $t ALTER n TYPE int USING n + 7"
        } else {
            "ALTER TABLE $t MODIFY price decimal(6, 0); ALTER TABLE $t MODIFY price decimal(6, 2)"
        };
        self.migrate("calm", rewrite);
        self.await_copies(&mut run, "calm");
        run.stop();
        self.migrate("calm", &format!("UPDATE $t SET price = 1.25; {rewrite}"));
        let mut run = supervised(folder.path(), "");
        self.await_copies(&mut run, "calm");
        run.stop();
    }

    /// Takes a column and then a whole table away from two queries, and gives them back after rows were deleted.
    pub fn check_queries_that_migrations_break(&self, schema: &str) {
        self.migrate("asked", CREATE);
        self.migrate("asked_clock", CREATE);
        let sink =
            |name: &str| format!("WITH ({}, 'table-name' = '{name}', 'sink.auto-create' = 'true')", self.options);
        let queries = format!(
            "CREATE VIEW amounts AS SELECT id, n FROM m_from_{schema}_asked;
             CREATE TABLE sums (k BIGINT, v BIGINT NOT NULL, PRIMARY KEY (k) NOT ENFORCED) {};
             INSERT INTO sums SELECT id, sum(n) FROM m_from_{schema}_asked GROUP BY id;
             INSERT INTO sums SELECT -id, n FROM m_from_{schema}_asked_clock WHERE id = 1;
             CREATE TABLE doubled (PRIMARY KEY (k) NOT ENFORCED) {} AS SELECT id AS k, 2 * n AS v FROM amounts;",
            sink("sums_of_asked"),
            sink("doubled_asked")
        );
        let folder = self.mirror("asked", ["", "", &queries]);
        let rows = |from: &str| (self.query)(&format!("SELECT concat(k, ' ', v) FROM {from} q ORDER BY k"));
        let await_results = |run: &mut Program| {
            self.await_copies(run, "asked%");
            let sums =
                rows("(SELECT id AS k, n AS v FROM asked UNION ALL SELECT -id, n FROM asked_clock WHERE id = 1)");
            let doubled = rows("(SELECT id AS k, 2 * n AS v FROM asked)");
            run.until(|_| rows("sums_of_asked") == sums && rows("doubled_asked") == doubled);
        };
        let mut run = supervised(folder.path(), "");
        await_results(&mut run);

        // The checkpoint has a deletion that the sinks lack when their queries break.
        run.stop();
        self.migrate("asked", "DELETE FROM $t WHERE id = 3");
        Program::run(folder.path(), "", Some("publish.begun@1:kill")).dies();
        self.migrate("asked", "ALTER TABLE $t RENAME COLUMN n TO m; DELETE FROM $t WHERE id = 2");
        self.migrate("asked_clock", "UPDATE $t SET n = n + 1");
        let mut run = supervised(folder.path(), "--workers 2");
        self.await_copies(&mut run, "asked%");
        for name in ["sums", "doubled"] {
            assert!(run.log().contains(&format!("{name} is set aside")), "{}", run.log());
        }
        assert!(rows("sums_of_asked").contains(&"-1 10".to_owned()), "the sink has not kept its rows");
        self.migrate("asked", "INSERT INTO $t (id, m) VALUES (4, 40), (5, 50); ALTER TABLE $t RENAME COLUMN m TO n");
        await_results(&mut run);

        self.migrate("asked", "DROP TABLE $t");
        run.until(|run| run.log().contains("asked is no longer copied"));
        self.migrate("asked_clock", "UPDATE $t SET n = n + 1");
        self.await_copies(&mut run, "asked_clock");
        self.migrate("asked", CREATE);
        await_results(&mut run);
        assert!(!run.log().contains("--recompute"), "{}", run.log());
        run.stop();

        let path = folder.path().join("pipeline.sql");
        std::fs::write(&path, std::fs::read_to_string(&path).unwrap().replace("sum(n)", "sum(typo)")).unwrap();
        let mut check = Program::start(folder.path(), "check pipeline.sql", None);
        assert!(!check.wait().success() && check.log().contains("typo"), "{}", check.log());
    }
}
