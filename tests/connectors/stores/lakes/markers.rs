//! What a committer finds out about its table: a refused data path, a second copy of the pipeline, and lost commits.

use super::*;
use crate::stores::responses::denying_writes_of;
use highwater::error::ErrorKind;
use std::fs;

fn tables(directory: impl Fn() -> Definition) -> [Definition; 2] {
    [in_directory(directory()), directory().delta()].map(|table| table.with("write.upsert.enabled", "false"))
}

#[test]
fn a_committer_is_not_opened_where_data_files_are_refused() {
    let directory = || {
        let mut directory = denying_writes_of(".parquet");
        directory.0.remove("format");
        directory
    };
    for table in tables(directory) {
        assert_refused(Run::with_clock(&table, 1, context().clock), "AccessDenied");
    }

    let folder = tempfile::tempdir().unwrap();
    for table in tables(|| server::local(&folder)) {
        Run::start(&table, 1);
        assert_eq!(table.files_like("*.parquet"), [""; 0].map(PathBuf::from));
    }
}

#[test]
fn a_second_copy_commits_too_and_its_markers_are_found() {
    let folder = tempfile::tempdir().unwrap();
    for table in tables(|| server::local(&folder)) {
        let open = |name| Run::of_pipeline(&table, name, 1, context().clock).unwrap();
        let mut runs = [("p", "1"), ("p", "2"), ("another", "3")].map(open);
        assert_eq!(runs[0].committer.other_markers(), []);
        for epoch in 1..=2 {
            runs.iter_mut().rev().for_each(|run| run.commit(&inserts(0..1)));
            let copy = ShardName { pipeline: "p".into(), incarnation: "2".into(), table: "t".into(), shard: 0 };
            assert_eq!(runs[0].committer.other_markers(), [(copy, epoch)]);
        }
        assert_eq!(table.lines().len(), 6);
    }
}

#[test]
fn a_committer_gives_up_when_its_table_is_restored_from_a_backup() {
    let folder = tempfile::tempdir().unwrap();
    for table in tables(|| server::local(&folder)) {
        let backup = table.folder().with_file_name(format!("backup-{}", table.0["connector"]));
        let mut run = Run::start(&table, 1);
        run.commit(&inserts(0..1));
        succeed(Command::new("cp").arg("-R").arg(table.folder()).arg(&backup));
        run.commit(&inserts(1..2));
        fs::remove_dir_all(table.folder()).unwrap();
        fs::rename(backup, table.folder()).unwrap();

        // An outage would be retried for ever. The runtime compares the next committer's marker with its checkpoint.
        let error = run.try_commit(&inserts(2..3)).unwrap_err();
        assert!(error.kind() == ErrorKind::Fenced && error.to_string().contains("has lost commits"), "{error}");
        assert_eq!(Run::start(&table, 1).committer.published(0), Some(1));
    }
}
