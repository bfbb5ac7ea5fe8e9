//! Sinks, views and checkpoints show only committed states of a followed table.

use super::*;
use crate::support::landing::{self, net_rows};
use crate::support::pipeline::texts;
use crate::support::sources::{Program, folder_with};
use highwater::connector::memory::MemorySink;
use highwater_checkpoint::store::Store;

const ROWS: i64 = 600;

/// Tables whose commits have several files.
fn tables(folder: &tempfile::TempDir) -> [Definition; 2] {
    [in_directory(server::local(folder)), server::local(folder).delta()]
}

/// Sets `n` in all rows.
fn set_all(n: i64) -> Vec<Change> {
    (0..ROWS).map(|id| (id, Some((None, n)))).collect()
}

fn declaration(table: &Definition, with_changes: bool) -> String {
    format!("SET 'tick' = '1 ms'; CREATE TABLE t (id BIGINT, n BIGINT) WITH ({});", table.followed(with_changes).sql())
}

#[test]
fn each_epoch_has_whole_commits() {
    let folder = tempfile::tempdir().unwrap();
    for with_changes in [false, true] {
        for table in tables(&folder) {
            let mut writer = Run::start(&table.with("write.upsert.enabled", &with_changes.to_string()), 4);
            writer.commit(&set_all(1));
            let text = declaration(&table, with_changes)
                + "SET 'unbounded_state' = 'true';"
                + "CREATE TABLE counts (n BIGINT, c BIGINT) WITH ('connector' = 'memory'); INSERT INTO counts SELECT max(n), count(*) FROM t;";
            let sink = MemorySink::new();
            let run = landing::Run::start_with(
                &text,
                Builtin::default().with_sink("counts", Arc::new(sink.clone())),
                3,
                None,
            );
            (2..=3).for_each(|n| writer.commit(&set_all(n)));
            let state = |n: i64| format!("{n} {} ", if with_changes { ROWS } else { n * ROWS });
            let seen = || Vec::from_iter(sink.batches().iter().flat_map(texts));
            run.wait_until("the last commit", || seen().iter().any(|row| row.starts_with(&state(3))));
            run.stop();
            assert!(seen().iter().all(|row| (1..=3).any(|n| row.starts_with(&state(n)))), "{:?}: {text}", seen());
        }
    }
}

#[test]
fn a_view_shows_no_part_of_a_commit_that_is_too_large_for_an_epoch() {
    let folder = tempfile::tempdir().unwrap();
    let [table, _] = tables(&folder);
    let mut writer = Run::start(&table, 4);
    writer.commit(&set_all(1));
    let text = declaration(&table, true)
        + "SET 'unbounded_state' = 'true'; SET 'inflight_bytes' = '1024';"
        + "CREATE MATERIALIZED VIEW v AS SELECT max(n) AS n, count(*) AS c FROM t;";
    let store = Store::in_memory("whole");
    for (n, workers) in [(1, 2), (2, 1), (3, 3)] {
        let run = landing::Run::start(&text, workers, Some(&store));
        run.wait_until("the commit", || {
            let Ok(answer) = run.running.views().query("SELECT * FROM v") else { return false };
            let rows = net_rows(&answer.batches);
            assert!(rows.len() == 1 && rows[0].ends_with(&format!(" {ROWS}")), "{rows:?}");
            rows == [format!("{n} {ROWS}")]
        });
        writer.commit(&set_all(n + 1));
        run.stop();
    }
}

#[test]
fn a_run_stops_inside_a_large_snapshot_of_appended_rows_and_resumes_there() {
    const FILES: i64 = 24;
    let folder = tempfile::tempdir().unwrap();
    for table in tables(&folder) {
        let rows = Vec::from_iter((0..FILES * ROWS).map(|id| (id, Some((None, id % FILES)))));
        Run::start(&table.with("write.upsert.enabled", "false").with("partition.by", "n"), 1).commit(&rows);
        let text = declaration(&table, false)
            + "SET 'inflight_bytes' = '1024';"
            + "CREATE TABLE ids (id BIGINT) WITH ('connector' = 'memory'); INSERT INTO ids SELECT id FROM t;";
        let store = Store::in_memory("whole");
        let sink = MemorySink::new();
        let count = || sink.batches().iter().map(|batch| batch.num_rows()).sum::<usize>();
        let read_until = |text: &str, wanted: usize| {
            let connectors = Builtin::default().with_sink("ids", Arc::new(sink.clone()));
            let run = landing::Run::start_with(text, connectors, 1, Some(&store));
            run.wait_until("the rows", || count() >= wanted);
            run.stop();
        };
        // Each epoch has room for one file, so long epochs keep the first run inside the snapshot.
        read_until(&text.replace("'1 ms'", "'2 s'"), 1);
        assert!(count() < rows.len());
        read_until(&text, rows.len());
        assert_eq!(count(), rows.len());
    }
}

#[test]
fn a_copy_has_only_committed_states_through_kills_and_large_commits() {
    let folder = tempfile::tempdir().unwrap();
    let [table, copy] = tables(&folder);
    let mut writer = Run::start(&table, 4);
    let sql = format!(
        "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'c'; SET 'checkpoint_interval' = '20 ms'; SET 'inflight_bytes' = '1024'; {}
         CREATE TABLE o (id BIGINT, kind STRING, n BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ({});
         INSERT INTO o SELECT id, CAST(NULL AS STRING), n FROM t;",
        declaration(&table, true),
        copy.with("sink.rolling.interval", "0 s").sql()
    );
    let pipeline = folder_with(&sql);
    for (n, workers) in [(1, "--workers 2"), (3, "--workers 1"), (5, "--workers 3")] {
        writer.commit(&set_all(n));
        let mut program = Program::run(pipeline.path(), workers, None);
        program.until(|_| !copy.files_like("0*.json").is_empty() && copy.lines() == lines_after(&set_all(n)));
        let searches = |program: &Program| program.log().matches("new splits are read").count();
        let before = searches(&program);
        writer.commit(&set_all(n + 1));
        // dropping it kills it, while it reads this commit
        program.until(|program| searches(program) > before);
    }
    let versions =
        (0..copy.files_like("0*.json").len()).map(|version| copy.with("versionAsOf", &version.to_string()).lines());
    for rows in versions.skip_while(Vec::is_empty) {
        assert!((1..=6).any(|n| rows == lines_after(&set_all(n))), "{} rows", rows.len());
    }
}
