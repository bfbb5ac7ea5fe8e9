//! Retentions and flags that protect history: changed later, spelled as Spark allows, or invalid.

use super::maintenance::{HOUR, SteppedClock};
use super::ownership::{edit_metadata, set_row, write_and_age};
use super::*;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::{Value, json};
use std::fs;
use std::time::SystemTime;

const AGE: &str = "history.expire.max-snapshot-age-ms";
const COUNT: &str = "history.expire.min-snapshots-to-keep";
const MODE: &str = "write.merge.mode";
const FILE_RETENTION: &str = "delta.deletedFileRetentionDuration";
const LOG_RETENTION: &str = "delta.logRetentionDuration";

/// Sets a property of the table, as another engine does.
pub(super) fn set_property(table: &Definition, name: &str, value: &str) {
    if table.0["connector"] == "iceberg" {
        return edit_metadata(table, |metadata| metadata["properties"][name] = json!(value));
    }
    let commits = table.files_like("0*.json");
    let log: String = commits.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    let mut action: Value = serde_json::from_str(log.lines().rfind(|line| line.contains("metaData")).unwrap()).unwrap();
    action["metaData"]["configuration"][name] = json!(value);
    fs::write(commits[0].with_file_name(format!("{:020}.json", commits.len())), format!("{action}\n")).unwrap();
}

pub(super) fn set_age(files: &[PathBuf], days: u32) {
    for path in files {
        fs::File::open(path).unwrap().set_modified(SystemTime::now() - days * 24 * HOUR).unwrap();
    }
}

#[test]
fn a_running_writer_follows_the_value_that_deletes_less() {
    let folder = tempfile::tempdir().unwrap();
    for (name, declared, stored, files) in [
        (AGE, "86400000", "3600000", 1),
        (AGE, "2592000000", "86400000", 2),
        (AGE, "86400000", "2592000000", 2),
        (AGE, "18446744073709551615", "86400000", 2),
        (AGE, "86400000", "-1", 2),
        (AGE, "86400000", "30 days", 2),
        (COUNT, "5", "1", 2),
        (COUNT, "1", "five", 2),
        ("gc.enabled", "true", "TRUE", 1),
        ("gc.enabled", "False", "true", 2),
        ("gc.enabled", "true", "False", 2),
        ("gc.enabled", "true", "no", 2),
    ] {
        let table = in_directory(server::local(&folder)).with(name, declared);
        let clock = SteppedClock::new();
        let mut run = Run::with_clock(&table, 1, Arc::clone(&clock) as _).unwrap();
        run.commit(&set_row(1));
        set_property(&table, name, stored);
        run.commit(&set_row(2));
        clock.advance(240 * HOUR);
        run.committer.maintain().unwrap();
        assert_eq!(table.files_like("part-*").len(), files, "{name}: {declared} declared, {stored} stored");
    }
}

#[test]
fn old_metadata_files_stay_if_the_definition_keeps_them() {
    const VERSIONS: &str = "write.metadata.previous-versions-max";
    let folder = tempfile::tempdir().unwrap();
    for (name, value, files) in
        [(VERSIONS, "1", 2), (VERSIONS, "2", 3), ("write.metadata.delete-after-commit.enabled", "false", 4)]
    {
        let table = in_directory(server::local(&folder));
        Run::start(&table.with(VERSIONS, "1"), 1);
        Run::start(&table.with(name, value), 1).commit(&set_row(1));
        assert_eq!(table.files_like("*.metadata.json").len(), files, "{name} = {value}");
    }
}

#[test]
fn a_differing_or_invalid_property_is_reported_once() {
    let folder = tempfile::tempdir().unwrap();
    let iceberg = || in_directory(server::local(&folder));
    for (table, name, value, expected) in [
        (iceberg().with(AGE, "9000000"), AGE, "1000", "is 9000000 in the definition, but 1000 in the table"),
        (
            iceberg().with(MODE, "copy-on-write"),
            MODE,
            "merge-on-read",
            "is copy-on-write in the definition, but merge-on-read",
        ),
        (
            iceberg().with("write.wap.enabled", "true"),
            "write.wap.enabled",
            "true",
            "= true is stored for other engines",
        ),
        (
            server::local(&folder).delta().with(LOG_RETENTION, "1 week"),
            LOG_RETENTION,
            "2 days",
            "is interval 7 days in the definition, but 2 days",
        ),
        (iceberg(), COUNT, "five", "has the invalid value \"five\""),
        (server::local(&folder).delta(), FILE_RETENTION, "1 month", "has the invalid value \"1 month\""),
    ] {
        table.write(0..1).unwrap();
        set_property(&table, name, value);
        let sql = format!(
            "SET 'tick' = '1 rows'; CREATE TABLE g (id BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '3');
             CREATE TABLE t (id BIGINT) WITH ({}); INSERT INTO t SELECT id FROM g;",
            table.with("sink.rolling.interval", "0 s").sql()
        );
        let output = highwater("run", &sql, folder.path()).args(["--workers", "2"]).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{log}");
        assert_eq!(log.matches(&format!("{name} {expected}")).count(), 1, "{log}");
    }
}

#[test]
fn delta_files_are_vacuumed_by_sparks_spellings() {
    let folder = tempfile::tempdir().unwrap();
    for (retention, files) in [("5 DAYS", 1), ("interval 1 week 5 days", 2), ("interval 1 day or so", 2)] {
        let table = server::local(&folder).delta();
        Run::start(&table, 1).commit(&set_row(1));
        set_property(&table, FILE_RETENTION, retention);
        write_and_age(&table, &[set_row(2)]);
        assert_eq!(table.files_like("part-*").len(), files, "{retention}");
    }
}

#[test]
fn the_delta_log_is_cleaned_up_by_sparks_spellings() {
    let folder = tempfile::tempdir().unwrap();
    for (name, value, is_kept) in [
        (LOG_RETENTION, "30 days", false),
        (LOG_RETENTION, "interval 1 day 8 weeks", true),
        ("delta.enableExpiredLogCleanup", "False", true),
        ("delta.enableexpiredlogcleanup", "off", true),
    ] {
        let table = server::local(&folder).delta();
        Run::start(&table, 1);
        set_property(&table, "delta.checkpointInterval", "1");
        set_property(&table, name, value);
        Run::start(&table, 1);
        let commits = table.files_like("0*.json");
        set_age(&commits, 40);
        Run::start(&table, 1).committer.maintain().unwrap();
        assert_eq!(commits[0].exists(), is_kept, "{name} = {value}");
    }
}

#[test]
fn a_file_that_was_removed_ten_days_ago_outlives_a_checkpoint() {
    let folder = tempfile::tempdir().unwrap();
    for (retention, tombstones) in [("30 days", 1), ("1 month", 1), ("interval 7 days", 0)] {
        let table = server::local(&folder).delta();
        Run::start(&table, 1).commit(&set_row(1));
        set_age(&table.files_like("*"), 40);
        let file = table.files_like("part-*").remove(0);
        let time_ms = SystemClock::default().wall() / 1000 - 10 * 86_400_000;
        let remove = json!({"remove": {"path": file.file_name().unwrap().to_str(), "dataChange": true, "deletionTimestamp": time_ms}});
        fs::write(table.folder().join(format!("_delta_log/{:020}.json", 3)), format!("{remove}\n")).unwrap();
        set_property(&table, FILE_RETENTION, retention);
        set_property(&table, "delta.checkpointInterval", "6");
        Run::start(&table, 1);

        let checkpoint = fs::File::open(table.files_like("*.checkpoint.parquet").remove(0)).unwrap();
        let mut batches = ParquetRecordBatchReaderBuilder::try_new(checkpoint).unwrap().build().unwrap();
        let actions = batches.next().unwrap().unwrap();
        assert_eq!(actions.num_rows() - actions["remove"].null_count(), tombstones, "{retention}");
        assert!(format!("{:?}", actions["metaData"]).contains(retention), "the property keeps its spelling");

        // A retention that is raised also protects the versions whose tombstones are gone.
        set_property(&table, FILE_RETENTION, "interval 30 days");
        Run::start(&table, 1).commit(&set_row(2));
        assert_eq!(table.with("versionAsOf", "2").lines(), lines_after(&set_row(1)));
    }
}

#[test]
fn append_only_stops_upserts_in_any_spelling() {
    let folder = tempfile::tempdir().unwrap();
    for value in ["True", "yes"] {
        let table = server::local(&folder).delta();
        let mut run = Run::start(&table, 1);
        let prepared = run.prepare(&[&set_row(1)]);
        set_property(&table, "delta.appendOnly", value);
        assert_refused(run.committer.commit(&prepared), "delta.appendOnly");
    }
}

#[test]
fn a_short_delta_retention_applies_only_if_the_table_and_the_definition_agree() {
    let folder = tempfile::tempdir().unwrap();
    for (declared, stored, files) in
        [(Some("1 hour"), "1 hour", 2), (Some("1 day"), "1 hour", 3), (Some("1 hour"), "1 day", 3), (None, "1 hour", 3)]
    {
        let table = server::local(&folder).delta();
        Run::start(&table.with(FILE_RETENTION, stored), 1).commit(&set_row(1));
        let table = declared.map_or_else(|| table.clone(), |value| table.with(FILE_RETENTION, value));
        let clock = SteppedClock::new();
        let mut run = Run::with_clock(&table, 1, Arc::clone(&clock) as _).unwrap();
        run.commit(&set_row(2));
        let pending = run.prepare(&[&set_row(3)]);
        clock.advance(10 * HOUR);
        run.committer.maintain().unwrap();
        assert_eq!(table.files_like("part-*").len(), files, "{declared:?} declared, {stored} stored");
        run.committer.commit(&pending).unwrap();
        assert_eq!(table.lines(), lines_after(&set_row(3)));
    }
}

#[test]
fn a_tag_expires_by_its_own_age_or_the_tables() {
    let folder = tempfile::tempdir().unwrap();
    for (own_days, table_days, files) in [(Some(7), 30, 1), (None, 7, 1), (Some(30), 7, 2), (None, 30, 2)] {
        let millis = |days: i64| days * 86_400_000;
        let table =
            in_directory(server::local(&folder)).with("history.expire.max-ref-age-ms", &millis(table_days).to_string());
        Run::start(&table, 1).commit(&set_row(1));
        edit_metadata(&table, |metadata| {
            metadata["refs"]["daily"] = json!({"type": "tag", "snapshot-id": metadata["current-snapshot-id"], "max-ref-age-ms": own_days.map(millis)});
        });
        write_and_age(&table, &[set_row(2)]);
        assert_eq!(table.files_like("part-*").len(), files, "{own_days:?}, {table_days}");
        assert_eq!(table.lines(), lines_after(&set_row(2)));
    }
}

#[test]
fn large_delta_checkpoints_are_spaced_and_thinned_out() {
    let folder = tempfile::tempdir().unwrap();
    let table = server::local(&folder).delta();
    Run::start(&table, 1).commit(&set_row(1));
    let advance_to = |version: usize| {
        for version in table.files_like("0*.json").len()..version {
            fs::write(table.folder().join(format!("_delta_log/{version:020}.json")), "{\"commitInfo\":{}}\n").unwrap();
        }
        Run::start(&table, 1)
    };
    // Padding before the footer moves no page.
    let enlarge = |path: &PathBuf| {
        let bytes = fs::read(path).unwrap();
        let footer = u32::from_le_bytes(*bytes[bytes.len() - 8..].first_chunk().unwrap()) as usize + 8;
        let (pages, footer) = bytes.split_at(bytes.len() - footer);
        fs::write(path, [pages, vec![0; 1 << 20].as_slice(), footer].concat()).unwrap();
        fs::File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH + HOUR).unwrap();
    };
    let versions = || {
        let version = |path: PathBuf| path.file_name().unwrap().to_str().unwrap()[..20].parse::<usize>().unwrap();
        Vec::from_iter(table.files_like("*.checkpoint.parquet").into_iter().map(version))
    };
    for version in [10, 20, 30] {
        advance_to(version);
    }
    table.files_like("*.checkpoint.parquet").iter().for_each(enlarge);
    advance_to(40);
    let mut run = advance_to(130);
    assert_eq!(versions(), [10, 20, 30, 130]);
    run.committer.maintain().unwrap();
    assert_eq!(versions(), [10, 30, 130]);
    assert_eq!(table.with("versionAsOf", "25").lines(), lines_after(&set_row(1)));
}

#[test]
fn sidecars_are_deleted_when_no_checkpoint_refers_to_them() {
    let folder = tempfile::tempdir().unwrap();
    let table = server::local(&folder).delta().with("delta.checkpointInterval", "1");
    Run::start(&table, 1);
    let log = table.folder().join("_delta_log");
    let sidecars =
        ["unused", "of-json", "of-parquet", "young"].map(|name| log.join(format!("_sidecars/{name}.parquet")));
    fs::create_dir(log.join("_sidecars")).unwrap();
    sidecars.iter().for_each(|path| fs::write(path, "actions").unwrap());
    set_age(&[&sidecars[..3], table.files_like("0*.json").as_slice()].concat(), 40);
    let mut run = Run::start(&table, 1);
    let checkpoint =
        |extension: &str| log.join(format!("{:020}.checkpoint.00000000-0000-4000-8000-000000000001.{extension}", 1));
    fs::write(checkpoint("json"), json!({"sidecar": {"path": "of-json.parquet"}}).to_string()).unwrap();
    let paths =
        RecordBatch::try_from_iter([("path", Arc::new(StringArray::from(vec!["of-parquet.parquet"])) as _)]).unwrap();
    let actions =
        RecordBatch::try_from_iter([("sidecar", Arc::new(arrow::array::StructArray::from(paths)) as _)]).unwrap();
    let file = fs::File::create(checkpoint("parquet")).unwrap();
    let mut writer = parquet::arrow::ArrowWriter::try_new(file, actions.schema(), None).unwrap();
    writer.write(&actions).unwrap();
    writer.close().unwrap();
    run.committer.maintain().unwrap();
    assert_eq!(sidecars.map(|path| path.exists()), [false, true, true, true]);
}
