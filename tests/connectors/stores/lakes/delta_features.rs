//! The writer features that Spark and Databricks add to a Delta table.

use super::evolution::{actions, commit_action};
use super::ownership::set_row;
use super::retention::{set_age, set_property};
use super::*;
use serde_json::{Value, json};

/// A new table in `folder` with deletion vectors and `feature`, and with these `properties`.
fn table_with(folder: &tempfile::TempDir, feature: &str, properties: &[(&str, &str)]) -> Definition {
    let table = server::local(folder).delta().with("delta.autoOptimize.autoCompact", "false");
    Run::start(&table, 1);
    let protocol = json!({
        "minReaderVersion": 3, "readerFeatures": ["deletionVectors"],
        "minWriterVersion": 7, "writerFeatures": ["deletionVectors", "domainMetadata", feature],
    });
    commit_action(&table, &json!({"protocol": protocol}));
    properties.iter().for_each(|(name, value)| set_property(&table, name, value));
    table
}

#[test]
fn tables_with_these_features_take_upserts_and_get_checkpoints() {
    let folder = tempfile::tempdir().unwrap();
    let features = [
        "allowColumnDefaults",
        "checkpointProtection",
        "collations",
        "icebergCompatV2",
        "inCommitTimestamp",
        "rowTracking",
    ];
    for feature in features {
        let table = table_with(&folder, feature, &[("delta.checkpointInterval", "6")]);
        let mut run = Run::start(&table, 1);
        run.commit(&inserts(0..9));
        run.commit(&set_row(1));
        assert_eq!(table.files_like("*6.checkpoint.parquet").len(), 1, "{feature}");
        assert_eq!(table.lines(), lines_after(&[inserts(0..9), set_row(1)].concat()), "{feature}");
    }
}

#[test]
fn a_feature_whose_rules_cannot_be_followed_is_refused_by_name() {
    let folder = tempfile::tempdir().unwrap();
    let open = |table: &Definition| Run::with_clock(table, 1, context().clock);
    let uniform = table_with(&folder, "icebergCompatV2", &[("delta.enableIcebergCompatV2", "true")]);
    assert_refused(open(&uniform), "UniForm");

    let defaults = table_with(&folder, "allowColumnDefaults", &[]);
    let mut metadata = actions(&defaults, "metaData").pop().unwrap();
    let mut schema: Value = serde_json::from_str(metadata["schemaString"].as_str().unwrap()).unwrap();
    let column = json!({"name": "shop", "type": "string", "nullable": true, "metadata": {"CURRENT_DEFAULT": "'main'"}});
    schema["fields"].as_array_mut().unwrap().push(column);
    metadata["schemaString"] = json!(schema.to_string());
    commit_action(&defaults, &json!({"metaData": metadata}));
    assert_refused(open(&defaults), "column \"shop\" has a default, and is not declared");

    let managed = table_with(&folder, "inCommitTimestamp", &[("delta.enableInCommitTimestamps", "true")]);
    let features = ["catalogManaged", "inCommitTimestamp"];
    let protocol = json!({"minReaderVersion": 3, "readerFeatures": features[..1], "minWriterVersion": 7, "writerFeatures": features});
    commit_action(&managed, &json!({"protocol": protocol}));
    assert_refused(open(&managed), "catalog-managed tables are not supported");
}

#[test]
fn new_files_get_fresh_row_ids_and_keep_them_under_deletion_vectors() {
    let folder = tempfile::tempdir().unwrap();
    let table = table_with(&folder, "rowTracking", &[("delta.enableRowTracking", "true")]);
    let mut run = Run::start(&table, 1);
    run.commit(&inserts(0..9));
    run.commit(&set_row(1));
    // This committer knows the ids only from a snapshot.
    Run::start(&table, 1).commit(&[(1, None)]);
    let ids = |name: &str| {
        let ids = |action: &Value| ["baseRowId", "defaultRowCommitVersion"].map(|name| action[name].as_i64().unwrap());
        Vec::from_iter(actions(&table, name).iter().map(ids))
    };
    assert_eq!(ids("add"), [[0, 5], [9, 6], [0, 5], [0, 5]]);
    assert_eq!(ids("remove"), [[0, 5], [0, 5]]);
    assert_eq!(actions(&table, "domainMetadata").pop().unwrap()["configuration"], r#"{"rowIdHighWaterMark":9}"#);
}

#[test]
fn in_commit_timestamps_increase_after_one_from_a_clock_that_is_ahead() {
    const AHEAD: i64 = 4_000_000_000_000;
    let folder = tempfile::tempdir().unwrap();
    let table = table_with(&folder, "inCommitTimestamp", &[("delta.enableInCommitTimestamps", "true")]);
    commit_action(&table, &json!({"commitInfo": {"inCommitTimestamp": AHEAD}}));
    Run::start(&table, 1).commit(&set_row(1));
    let commits = actions(&table, "commitInfo");
    let times = Vec::from_iter(commits.iter().filter_map(|info| info["inCommitTimestamp"].as_i64()));
    assert_eq!(times, [AHEAD, AHEAD + 1, AHEAD + 2]);
}

#[test]
fn protected_checkpoints_are_deleted_only_with_all_history_before_their_limit() {
    let folder = tempfile::tempdir().unwrap();
    for (limit, is_kept) in [("5", false), ("100", true)] {
        let properties = [("delta.checkpointInterval", "1"), ("delta.requireCheckpointProtectionBeforeVersion", limit)];
        let table = table_with(&folder, "checkpointProtection", &properties);
        Run::start(&table, 1).commit(&set_row(1));
        let commits = table.files_like("0*.json");
        set_age(&commits, 40);
        Run::start(&table, 1).committer.maintain().unwrap();
        assert!(commits[..5].iter().all(|commit| commit.exists() == is_kept), "{limit}");
        assert_eq!(table.lines(), lines_after(&set_row(1)));
    }
}
