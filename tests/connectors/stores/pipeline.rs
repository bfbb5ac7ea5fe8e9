//! The whole program: the examples in pipelines/, killed again and again, write what undisturbed runs write.

use super::publish::random_kill;
use super::*;
use std::os::unix::process::ExitStatusExt;

/// Runs `example` into `directory` instead of `path`: with `kills` deaths, and with changing numbers of workers.
fn run(example: &str, path: &str, directory: &Definition, kills: usize) {
    let ((_, mut random), folder) = (random(), tempfile::tempdir().unwrap());
    assert!(example.contains(path));
    let sql = example.replace(&format!("'path' = '{path}'"), &directory.sql()).replace("5 min", "0 s")
        + "SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '500 rows';";
    for number in 0..=kills {
        let mut command = highwater("run", &sql, folder.path());
        command.args(["--no-progress", "--no-restart", "--workers", ["2", "2", "1"][number % 3]]);
        let output =
            command.envs((number < kills).then(|| ("HIGHWATER_FAIL", random_kill(&mut random)))).output().unwrap();
        if output.status.success() {
            return assert!(number > 0 || kills == 0, "nothing was killed");
        }
        assert_eq!(output.status.signal(), Some(9), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

server::in_each_store!(files_of_a_killed_pipeline_are_those_of_a_local_one, hdfs: #[ignore = "slow, needs HDFS"]);
fn files_of_a_killed_pipeline_are_those_of_a_local_one(directory: Definition) {
    let written = |directory: Definition, kills| {
        run(include_str!("../../../pipelines/bucket.sql"), "s3://highwater/orders/", &directory, kills);
        query("", &directory.files("parquet").with("partition.by", "region"), "SELECT * FROM t")
    };
    let folder = tempfile::tempdir().unwrap();
    let expected = written(server::local(&folder), 0);
    assert_eq!(expected.len(), 20_000);
    assert!(written(directory, 5) == expected);
}

#[cfg(feature = "delta")]
const DELTA: &str = include_str!("../../../pipelines/delta.sql");

#[cfg(feature = "delta")]
#[test]
#[ignore = "needs S3"]
fn the_delta_table_of_a_killed_pipeline_is_that_of_an_undisturbed_one() {
    let written = |directory: Definition, kills| {
        run(DELTA, "lake/revenue", &directory, kills);
        query("", &directory.delta(), "SELECT * FROM t")
    };
    let folder = tempfile::tempdir().unwrap();
    let expected = written(server::local(&folder), 0);
    let orders = |line: &String| serde_json::from_str::<serde_json::Value>(line).unwrap()["orders"].as_i64().unwrap();
    assert_eq!(expected.iter().map(orders).sum::<i64>(), 20_000);
    assert!(written(server::s3(), 6) == expected);
    let plan = succeed(&mut highwater("show plan", DELTA, folder.path()));
    assert!(plan.contains("commits with a txn marker"), "{plan}");
}

#[cfg(feature = "delta")]
#[test]
#[ignore = "slow"]
fn verify_passes_from_delta_to_delta() {
    let folder = tempfile::tempdir().unwrap();
    let (from, to) = (server::local(&folder).delta(), server::local(&folder).delta());
    from.with("partition.by", "kind").write(0..20_000).unwrap();
    let sql = format!("CREATE TABLE a WITH ({}); CREATE TABLE b WITH ({}) AS SELECT * FROM a;", from.sql(), to.sql());
    succeed(highwater("dev verify", &sql, folder.path()).args(["--kills", "4", "--dir", "trial"]));
    let logs = glob::glob(&format!("{}/trial/**/b/_delta_log", folder.path().display())).unwrap();
    assert_eq!(logs.count(), 1, "the trial has not written a Delta table");
}
