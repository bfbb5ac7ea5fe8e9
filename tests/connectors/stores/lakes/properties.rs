//! Table properties have their effect on the files that are written.

use super::retention::set_property;
use super::upserts::equals_a_map;
use super::*;
use parquet::basic::Compression;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};
use std::fs;

fn footer(table: &Definition, pattern: &str) -> ParquetMetaData {
    let file = fs::File::open(table.files_like(pattern).remove(0)).unwrap();
    ParquetMetaDataReader::new().parse_and_finish(&file).unwrap()
}

#[test]
fn copy_on_write_leaves_no_delete_files() {
    let folder = tempfile::tempdir().unwrap();
    for table in [
        in_directory(server::local(&folder)).with("write.merge.mode", "copy-on-write").with("format-version", "3"),
        server::local(&folder).delta().with("delta.enableDeletionVectors", "False"),
    ] {
        equals_a_map(&table, || (), || table.lines());
        assert!(table.files_like("*.puffin").is_empty() && table.files_like("*.bin").is_empty());
        assert!(
            table
                .files_like("0*.json")
                .iter()
                .all(|path| !fs::read_to_string(path).unwrap().contains("readerFeatures"))
        );
    }
}

#[test]
fn parquet_files_follow_the_table_rather_than_the_definition() {
    let folder = tempfile::tempdir().unwrap();
    let table = in_directory(server::local(&folder));
    Run::start(
        &table
            .with("write.parquet.compression-codec", "snappy")
            .with("write.parquet.bloom-filter-enabled.column.n", "true"),
        1,
    );
    set_property(&table, "write.parquet.row-group-size-bytes", "1000");
    Run::start(&table.with("write.parquet.compression-codec", "gzip"), 1).commit(&inserts(0..9000));
    let footer = footer(&table, "part-*");
    let columns = footer.row_group(0).columns();
    assert!(footer.num_row_groups() > 1);
    assert_eq!(columns[0].compression(), Compression::SNAPPY);
    assert_eq!(
        Vec::from_iter(columns.iter().map(|column| column.bloom_filter_offset().is_some())),
        [false, false, true]
    );
}

#[test]
fn files_are_merged_up_to_the_size_that_the_table_asks_for() {
    let folder = tempfile::tempdir().unwrap();
    for (table, name) in [
        (in_directory(server::local(&folder)), "write.target-file-size-bytes"),
        (server::local(&folder).delta(), "delta.targetFileSize"),
    ] {
        Run::start(&table, 1);
        set_property(&table, name, "1000");
        Run::start(&table, 8).commit(&inserts(0..8));
        assert_eq!(table.lake_source().splits(&context()).unwrap().len(), 8);
        Run::start(&table.with("sink.rolling.bytes", "1 MiB"), 8).committer.maintain().unwrap();
        assert_eq!(table.lake_source().splits(&context()).unwrap().len(), 1);
    }
}

#[test]
fn delta_checkpoints_are_compressed_and_replace_the_commits_before_them() {
    let folder = tempfile::tempdir().unwrap();
    for (name, value) in [
        ("delta.columnMapping.mode", "name"),
        ("delta.enableChangeDataFeed", "true"),
        ("delta.enableTypeWidening", "true"),
    ] {
        let table = server::local(&folder).delta().with("delta.CheckpointInterval", "2").with(name, value);
        Run::start(&table, 1).commit(&inserts(0..3));
        assert!(matches!(
            footer(&table, "*2.checkpoint.parquet").row_group(0).column(0).compression(),
            Compression::ZSTD(_)
        ));
        fs::remove_file(table.files_like("0*.json").remove(0)).unwrap();
        assert_eq!(table.lines(), lines_after(&inserts(0..3)), "{name}");
    }
}

#[test]
fn a_delta_property_that_would_have_no_effect_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    for (name, value, expected) in [
        ("delta.enableRowTracking", "true", "'delta.enableRowTracking' is not supported"),
        ("delta.logRetentionDuration", "1 month", "is not an interval in weeks"),
        ("delta.appendOnly", "true", "replaces rows by their key"),
    ] {
        let table = server::local(&folder).delta().with(name, value);
        assert_refused(Run::with_clock(&table, 1, context().clock).map(drop), expected);
    }
}

#[test]
fn metadata_keeps_the_zone_and_the_microseconds_of_a_timestamp() {
    let folder = tempfile::tempdir().unwrap();
    for (table, pattern, expected) in [
        (in_directory(server::local(&folder)).with("partition.by", "ts"), "*-m0.avro", r#""adjust-to-utc":true"#),
        (server::local(&folder).delta(), "*1.json", "10:00:00.123456Z"),
    ] {
        let sql = format!(
            "CREATE TABLE t (ts TIMESTAMP_LTZ(6)) WITH ({}); INSERT INTO t VALUES (CAST('2025-01-01 10:00:00.123456' AS TIMESTAMP_LTZ(6)));",
            table.sql()
        );
        succeed(&mut highwater("run", &sql, folder.path()));
        let content = fs::read(table.files_like(pattern).remove(0)).unwrap();
        assert!(String::from_utf8_lossy(&content).contains(expected), "{expected}");
    }
}
