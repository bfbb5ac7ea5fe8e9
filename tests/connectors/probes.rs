//! `highwater check --connect`: it changes nothing, and the running pipeline does not notice it.

use crate::support::sources::{Program, folder_with};
use std::path::Path;

/// Whether the check of the pipeline in `folder` passes, and what it prints.
pub fn check_connections(folder: &Path) -> (bool, String) {
    let mut check = Program::start(folder, "check --connect pipeline.sql", None);
    (check.wait().success(), check.log())
}

#[cfg(any(feature = "mysql", feature = "postgres"))]
impl crate::migrations::Database<'_> {
    /// `objects` lists the tables, and whatever else a first start creates in the database.
    pub fn check_probes_beside_a_run(&self, objects: &str) {
        let query = self.query;
        query("CREATE TABLE probed (id int PRIMARY KEY, x int)");
        query("INSERT INTO probed VALUES (0, 0)");
        let folder = folder_with(&format!(
            "SET 'pipeline.name' = 'probed'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '50 ms';
             CREATE MIRROR m FROM ({0}, 'table-name' = 'probed') INTO ({0}, 'table-name' = 'copy_{{table}}');",
            self.options
        ));
        let before = query(objects);
        let (passes, said) = check_connections(folder.path());
        assert!(passes, "{said}");
        crate::runs::assert_says(
            &said,
            &["have its changes in the log", "create table", "keep markers in the progress table"],
        );
        assert_eq!(query(objects), before);
        assert!(!folder.path().join("store").exists());

        // without a supervisor, a run that loses its slot or its marker ends
        let mut run = Program::run(folder.path(), "", None);
        run.until(|_| query(objects).iter().any(|name| name == "copy_probed"));
        for id in 1..4 {
            let (passes, said) = check_connections(folder.path());
            assert!(passes, "{said}");
            query(&format!("INSERT INTO probed VALUES ({id}, 0)"));
            run.until(|_| query("SELECT concat(count(*), '') FROM copy_probed") == [(id + 1).to_string()]);
        }
        assert!(!run.log().contains("WARN"), "{}", run.log());
        run.stop();
    }
}
