//! Delta tables: the contract, the log, and what other writers do to a table.

use super::server::in_each_store;
use super::*;
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;

/// A table in a directory, whose log a test reads and writes itself.
struct Lake {
    table: Definition,
    _folder: tempfile::TempDir,
}

impl Lake {
    /// Version 0 creates the table, version 1 has the rows 0 to 9.
    fn new() -> Lake {
        let folder = tempfile::tempdir().unwrap();
        let table = server::local(&folder).delta().with("sink.rolling.interval", "0s");
        table.write(0..10).unwrap();
        Lake { table, _folder: folder }
    }

    fn path(&self, version: u64) -> PathBuf {
        format!("{}_delta_log/{version:020}.json", self.table.0["path"]).into()
    }

    fn action(&self, version: u64, name: &str) -> Value {
        let text = fs::read_to_string(self.path(version)).unwrap();
        text.lines().find_map(|line| serde_json::from_str::<Value>(line).unwrap().get(name).cloned()).unwrap()
    }

    fn commit(&self, version: u64, actions: &[Value]) {
        fs::write(self.path(version), actions.iter().map(|action| format!("{action}\n")).collect::<String>()).unwrap();
    }

    /// The action that removes the file of version 1.
    fn remove(&self, data_change: bool) -> Value {
        json!({"remove": {"path": self.action(1, "add")["path"], "dataChange": data_change}})
    }

    /// The ids of the commits from `version` on, with flag `option` set.
    fn follow(&self, version: &str, option: &str) -> Result<Vec<i64>> {
        let source =
            self.table.with("scan.follow", "true").with("startingVersion", version).with(option, "true").source()?;
        read_new(&*source, &mut source.splits(&context())?)
    }
}

fn protocol(reader: &[&str], writer: &[&str]) -> Value {
    json!({"protocol": {"minReaderVersion": 3, "minWriterVersion": 7, "readerFeatures": reader, "writerFeatures": writer}})
}

in_each_store!(keeps_the_contract, hdfs: #[ignore = "slow, needs HDFS"]);
fn keeps_the_contract(directory: Definition) {
    publish::keeps_the_contract(directory.delta());
}

#[test]
fn keeps_the_contract_in_a_directory() {
    let folder = tempfile::tempdir().unwrap();
    keeps_the_contract(server::local(&folder));
    publish::race(server::local(&folder).delta());
}

#[test]
fn the_log_is_followed_and_old_versions_are_read() {
    let lake = Lake::new();
    let source = lake.table.with("scan.follow", "true").source().unwrap();
    let mut known = source.splits(&context()).unwrap();
    assert_ids(read(&*source, &known), 0..10);
    lake.table.write(10..1000).unwrap();
    assert_ids(read_new(&*source, &mut known), 10..1000);
    assert_eq!(source.discover(&known, &context()).unwrap(), [""; 0]);
    assert_ids(lake.table.with("versionAsOf", "1").read(), 0..10);
    assert_ids(lake.follow("0", "scan.follow"), 0..1000);
    assert_ids(lake.follow("latest", "scan.follow"), []);
    assert_refused(lake.follow("9", "scan.follow"), "the latest version is 3");
    fs::remove_dir_all(&lake.table.0["path"]).unwrap();
    assert_refused(source.discover(&known, &context()), "there is no Delta table");
    lake.table.write(0..3000).unwrap();
    source.resume(Vec::new(), false, &context()).unwrap();
    assert_refused(source.discover(&known, &context()), "the table was replaced");
}

#[test]
fn a_follower_skips_compactions_and_stops_at_changes() {
    let lake = Lake::new();
    let (mut add, directory) = (lake.action(1, "add"), Path::new(&lake.table.0["path"]));
    fs::copy(directory.join(add["path"].as_str().unwrap()), directory.join("copy")).unwrap();
    add["path"] = json!("copy");
    lake.commit(2, &[lake.remove(true), json!({"add": add})]);
    assert_refused(lake.follow("2", "ignoreDeletes"), "version 2 deletes or updates rows");
    assert_ids(lake.follow("2", "skipChangeCommits"), []);
    assert_ids(lake.follow("2", "ignoreChanges"), 0..10);
    lake.commit(2, &[lake.remove(true)]);
    assert_refused(lake.follow("2", "scan.follow"), "version 2 deletes or updates rows");
    assert_ids(lake.follow("2", "ignoreDeletes"), []);
    add["dataChange"] = json!(false);
    lake.commit(2, &[lake.remove(false), json!({"add": add})]);
    assert_ids(lake.follow("1", "scan.follow"), 0..10);
}

#[test]
fn rows_in_a_deletion_vector_are_left_out() {
    let lake = Lake::new();
    let mut add = lake.action(1, "add");
    // a bitmap of the rows 3, 4, 7, 11, 18 and 29
    let bitmap = "^Bg9^0rr910000000000iXQKl0rr91000f55c8Xg0@@D72lkbi5=-{L";
    add["deletionVector"] = json!({"storageType": "i", "pathOrInlineDv": bitmap, "sizeInBytes": 44, "cardinality": 6});
    lake.commit(2, &[protocol(&["deletionVectors"], &["deletionVectors"]), lake.remove(true), json!({"add": add})]);
    lake.table.write(10..11).unwrap();
    assert_ids(lake.table.read(), [0, 1, 2, 5, 6, 8, 9, 10]);
    assert_eq!(query("", &lake.table, "SELECT 1 AS one FROM t").len(), 8);
}

#[test]
fn rows_and_markers_outlive_the_commits_before_a_checkpoint() {
    let lake = Lake::new();
    let source = lake.table.with("scan.follow", "true").source().unwrap();
    let mut known = source.splits(&context()).unwrap();
    let mut idle = lake.table.publisher(1, 0).unwrap();
    publish(idle.as_mut(), 5, 10..20).unwrap();
    let mut fenced = lake.table.publisher(1, 1).unwrap();
    let mut busy = lake.table.publisher(1, 1).unwrap();
    (20..25).for_each(|id| publish(busy.as_mut(), id as u64, id..id + 1).unwrap());
    (0..10).for_each(|version| fs::remove_file(lake.path(version)).unwrap());
    assert_refused(publish(fenced.as_mut(), 20, 20..21), "another run");
    publish(idle.as_mut(), 6, 25..30).unwrap();
    assert_ids(lake.table.read(), 0..30);
    assert_eq!(lake.table.publisher(1, 1).unwrap().published(), Some(24));
    assert_refused(source.discover(&known, &context()), "the log no longer has version 2");
    source.resume(Vec::new(), true, &context()).unwrap();
    assert_ids(read_new(&*source, &mut known), 24..30);
}

#[test]
fn unsupported_tables_are_refused_also_by_a_running_writer() {
    for (old, new, expected) in [
        (
            r#""configuration":{"#,
            r#""configuration":{"delta.setTransactionRetentionDuration":"interval 1 day","#,
            "expires the txn markers",
        ),
        (r#""configuration":{"#, r#""configuration":{"delta.constraints.a":"id > 0","#, "CHECK constraints"),
        (r#"metadata\":{"#, r#"metadata\":{\"delta.generationExpression\":\"1\""#, "generated columns"),
        ("long", "date", "column \"id\" is declared as BIGINT, but is DATE"),
    ] {
        let lake = Lake::new();
        let mut publisher = lake.table.publisher(1, 0).unwrap();
        fs::write(lake.path(3), json!({"metaData": lake.action(0, "metaData")}).to_string().replace(old, new)).unwrap();
        assert_refused(publish(publisher.as_mut(), 1, 0..1), expected);
        assert_refused(lake.table.publisher(1, 0), expected);
    }
    let lake = Lake::new();
    assert_refused(lake.table.with("partition.by", "kind").write(0..1), "partitioned by (), not by (kind)");
    lake.commit(2, &[protocol(&[], &["futureFeature"])]);
    assert_refused(lake.table.write(0..1), "the feature futureFeature");
    assert_ids(lake.table.read(), 0..10);
    lake.commit(2, &[protocol(&["futureFeature"], &["futureFeature"])]);
    assert_refused(lake.table.read(), "futureFeature");
}

#[test]
fn a_damaged_table_is_an_error_that_names_the_file() {
    let lake = Lake::new();
    let mut add = lake.action(1, "add");
    fs::write(lake.table.below("zeros").0["path"].as_str(), vec![0; 10_000]).unwrap();
    for (path, expected) in
        [("../other", "leave the table's directory"), ("gone", "VACUUM"), ("zeros", "file \"zeros\"")]
    {
        add["path"] = json!(path);
        lake.commit(2, &[json!({"add": add})]);
        assert_refused(lake.table.read(), expected);
    }
}

#[test]
fn a_table_that_is_replaced_by_a_longer_one_is_noticed_while_running() {
    let lake = Lake::new();
    let source = lake.table.with("scan.follow", "true").source().unwrap();
    let mut publisher = lake.table.publisher(1, 0).unwrap();
    let mut known = source.splits(&context()).unwrap();
    publish(publisher.as_mut(), 1, 10..20).unwrap();
    assert_ids(read_new(&*source, &mut known), 10..20);
    fs::remove_dir_all(&lake.table.0["path"]).unwrap();
    lake.table.write(0..3000).unwrap();
    assert_refused(source.discover(&known, &context()), "the table was replaced");
    assert_refused(publish(publisher.as_mut(), 2, 3000..3010), "the table was replaced");
    assert_ids(lake.table.read(), 0..3000);
}

#[test]
fn an_accepted_gap_skips_vacuumed_files_of_commits_during_the_stop() {
    let lake = Lake::new();
    let source = lake.table.with("scan.follow", "true").source().unwrap();
    let mut known = source.splits(&context()).unwrap();
    (10..13).for_each(|id| lake.table.write(id..id + 1).unwrap());
    let vacuum =
        |version| fs::remove_file(&lake.table.below(lake.action(version, "add")["path"].as_str().unwrap()).0["path"]);
    vacuum(2).unwrap();
    let mut add = lake.action(3, "add");
    add["deletionVector"] = json!({"storageType": "u", "pathOrInlineDv": "vBn[lx{q8@P<9BNH/isA", "offset": 1, "sizeInBytes": 36, "cardinality": 1});
    lake.commit(3, &[protocol(&["deletionVectors"], &["deletionVectors"]), json!({"add": add})]);
    for split in &source.discover(&known, &context()).unwrap()[..2] {
        assert_refused(read(&*source, std::slice::from_ref(split)), "--accept-gap");
    }
    source.resume(Vec::new(), true, &context()).unwrap();
    assert_ids(read_new(&*source, &mut known), [12]);
    lake.table.write(13..14).unwrap();
    vacuum(5).unwrap();
    assert_refused(read_new(&*source, &mut known), "--accept-gap");
}

#[test]
fn no_table_is_created_among_other_files() {
    let folder = tempfile::tempdir().unwrap();
    let directory = server::local(&folder);
    directory.below("_kind=a/").files("parquet").write(0..1).unwrap();
    assert_refused(directory.delta().write(0..1), "other files, such as \"_kind=a/part-0-0.parquet\"");
    let path = Path::new(&directory.0["path"]);
    fs::rename(path.join("_kind=a"), path.join("_hidden")).unwrap();
    directory.delta().write(1..2).unwrap();
    assert_ids(directory.delta().read(), 1..2);
}

#[test]
fn a_table_that_allows_constraints_gets_checkpoints_with_its_protocol() {
    let legacy = json!({"protocol": {"minReaderVersion": 1, "minWriterVersion": 4}});
    for protocol in [legacy, protocol(&["timestampNtz"], &["timestampNtz", "checkConstraints", "changeDataFeed"])] {
        let lake = Lake::new();
        let mut metadata = lake.action(0, "metaData");
        metadata["configuration"] = json!({"delta.checkpointInterval": "3", "delta.enableChangeDataFeed": "true"});
        lake.commit(2, &[protocol.clone(), json!({"metaData": metadata})]);
        lake.table.write(10..11).unwrap();
        let file = fs::File::open(lake.path(3).with_extension("checkpoint.parquet")).unwrap();
        let batches = parquet::arrow::arrow_reader::ParquetRecordBatchReader::try_new(file, 100).unwrap();
        let actions = batches.flat_map(|rows| highwater_format::json::objects_of(&rows.unwrap()).unwrap());
        let mut actions = actions.map(|action| serde_json::from_str::<Value>(&action).unwrap());
        let kept = actions.find(|action| action["protocol"].is_object()).unwrap();
        for key in ["minWriterVersion", "writerFeatures"] {
            assert_eq!(kept["protocol"][key], protocol["protocol"][key]);
        }
        assert_ids(lake.table.read(), 0..11);
    }
}

#[test]
fn a_table_chooses_the_columns_with_statistics() {
    for (name, value, count) in
        [("delta.dataSkippingStatsColumns", "ID", 1), ("delta.dataSkippingNumIndexedCols", "0", 0)]
    {
        let lake = Lake::new();
        let mut metadata = lake.action(0, "metaData");
        metadata["configuration"] = json!({name: value});
        lake.commit(2, &[json!({"metaData": metadata})]);
        lake.table.write(10..11).unwrap();
        let statistics: Value = serde_json::from_str(lake.action(3, "add")["stats"].as_str().unwrap()).unwrap();
        assert_eq!(statistics["nullCount"].as_object().unwrap().len(), count, "{statistics}");
    }
}

#[test]
fn the_log_is_cleaned_up_to_the_last_expired_checkpoint() {
    for (retention, oldest) in [(json!({}), 0), (json!({"delta.logRetentionDuration": "interval 2 days"}), 4)] {
        let lake = Lake::new();
        let mut metadata = lake.action(0, "metaData");
        metadata["configuration"] = retention;
        metadata["configuration"]["delta.checkpointInterval"] = json!("4");
        lake.commit(2, &[json!({"metaData": metadata})]);
        (10..15).for_each(|id| lake.table.write(id..id + 1).unwrap());
        for version in 0..=6 {
            let long_ago = std::time::SystemTime::now() - Duration::from_secs(40 * 86_400);
            fs::File::open(lake.path(version)).unwrap().set_modified(long_ago).unwrap();
        }
        lake.table.write(15..16).unwrap();
        assert_eq!(Vec::from_iter((0..=8).filter(|version| lake.path(*version).exists())), Vec::from_iter(oldest..=8));
        assert_ids(lake.table.with("versionAsOf", "5").read(), 0..13);
        assert_ids(lake.table.read(), 0..16);
    }
}

#[test]
#[ignore = "slow, needs Python"]
fn delta_rs_agrees_in_both_directions() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let venv = root.join("target/stores/deltalake");
    succeed(Command::new("python3").args(["-m", "venv"]).arg(&venv));
    succeed(Command::new(venv.join("bin/pip")).args(["install", "-q", "deltalake==1.8.0", "pyarrow==27.0.0"]));
    let mut oracle = Command::new(venv.join("bin/python"));
    succeed(
        oracle.arg(root.join("tests/connectors/stores/oracle.py")).env("HIGHWATER", env!("CARGO_BIN_EXE_highwater")),
    );
}
