//! A pipeline that reads a database needs no more after many transactions, restarts and new snapshots than after a few, on either side.

use super::together::{accounts, are_copied, copy, define};
use crate::support::postgres::sql;
use crate::support::sources::{Program, folder_with};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::store::Store;
use std::path::Path;

/// What grows with age is three times as large after the last round as after the second.
const ROUNDS: u64 = 6;

/// The bytes of the newest manifest, the number of objects beside generations and log, and what the pipeline keeps on the server.
fn measure(url: &str, folder: &Path) -> ([u64; 2], String) {
    let store = Store::existing(folder.join("store").to_str().unwrap(), "p").unwrap();
    let newest = Log::read(&store).unwrap().latest_checkpoint().unwrap().manifest_ref();
    let mut manifest = Manifest::read(&store, &newest).unwrap();
    // deltas come and are folded at their own pace, which tests/growth/year.rs measures
    manifest.state.clear();
    manifest.outputs.clear();
    let records = store.list("").unwrap().iter().filter(|entry| !entry.path.starts_with(['g', 'l'])).count();
    let kept =
        "SELECT (SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND NOT temporary),
        (SELECT count(*) FROM pg_publication), (SELECT count(*) FROM highwater_progress)";
    ([serde_json::to_vec(&manifest).unwrap().len() as u64, records as u64], sql(url, kept))
}

#[test]
#[ignore = "needs PostgreSQL"]
fn cursors_slots_and_markers_do_not_grow_with_age() {
    let url = accounts("ageing");
    let folder = folder_with("");
    let mut measured = Vec::new();
    for round in 1..=ROUNDS {
        let snapshot = format!(", 'scan.snapshot.version' = '{round}'");
        define(folder.path(), &(copy(&url, "a", "") + &copy(&url, "b", &snapshot)));
        let mut run = Program::run(folder.path(), "", None);
        let start = sql(&url, "SELECT pg_current_wal_lsn()");
        for id in 1000 * round..1000 * round + 20 {
            let replace = |table| {
                format!(
                    "DELETE FROM {table} WHERE id = (SELECT min(id) FROM {table}); INSERT INTO {table} VALUES ({id}, 1);"
                )
            };
            sql(&url, &(replace("a") + &replace("b")));
        }
        // the server may free the log of all earlier rounds
        let is_confirmed = format!(
            "SELECT bool_and(confirmed_flush_lsn > '{start}') FROM pg_replication_slots WHERE database = current_database() AND NOT temporary"
        );
        run.until(|_| are_copied(&url, &["a", "b"]) && sql(&url, &is_confirmed) == "t");
        run.stop();
        measured.push(measure(&url, folder.path()));
    }
    let ((early, early_kept), (late, late_kept)) = (&measured[1], &measured[measured.len() - 1]);
    assert_eq!(early_kept, late_kept);
    assert!(early.iter().zip(late).all(|(early, late)| 2 * late <= 3 * early), "{measured:?}");
}
