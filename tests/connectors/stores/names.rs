//! The names and the number of the files that sinks write in a directory, and the names that sources skip.

use super::*;
use std::fs;

fn count_parts(table: &Definition) -> usize {
    glob::glob(&format!("{}**/part-*", table.0["path"])).unwrap().count()
}

#[test]
fn a_file_is_compressed_as_its_name_says() {
    let folder = tempfile::tempdir().unwrap();
    let directory = server::local(&folder).files("csv").with("csv.header", "true");
    fs::create_dir(&directory.0["path"]).unwrap();
    for (extension, magic) in
        [("gz", [0x1f, 0x8b]), ("GZIP", [0x1f, 0x8b]), ("zst", [0x28, 0xb5]), ("lz4", [0x04, 0x22])]
    {
        let direct = directory.below(&format!("direct.{extension}"));
        direct.write(0..10).unwrap();
        // The first publisher is stopped, so the second gets its checkpoint again.
        let published = directory.below(&format!("published.{extension}"));
        for last in [1, 2] {
            let mut publisher = published.publisher(1, 0).unwrap();
            (1..=last).for_each(|epoch| publish(publisher.as_mut(), epoch as u64, epoch * 5 - 5..epoch * 5).unwrap());
            publisher.finish(last == 2).unwrap();
        }
        for table in [direct, published] {
            assert_eq!(fs::read(&table.0["path"]).unwrap()[..2], magic);
            assert_ids(table.read(), 0..10);
        }
    }
    assert_refused(directory.below("a.gz").with("sink.compression", "zstd").sink(), "names another compression");
}

#[test]
fn an_empty_partition_value_is_written_as_null_is_and_a_partition_is_no_marker() {
    for (constraint, expected) in [("", r#"{"n":null}"#), ("NOT NULL", r#"{"n":0}"#)] {
        let folder = tempfile::tempdir().unwrap();
        let table = server::local(&folder).files("json");
        let columns = format!("(id INT, _started_by STRING {constraint}) PARTITIONED BY (_started_by)");
        let sql = format!("CREATE TABLE t {columns} WITH ({}); INSERT INTO t VALUES (1, '');", table.sql());
        succeed(&mut highwater("run", &sql, folder.path()));
        let directory = table.below("_started_by=__HIVE_DEFAULT_PARTITION__/");
        assert_eq!(count_parts(&directory), 1);
        for marker in ["_started_17", "_tmp.000000_0"] {
            fs::write(&directory.below(marker).0["path"], "no data").unwrap();
        }
        assert_eq!(query(&columns, &table, "SELECT character_length(_started_by) AS n FROM t"), [expected]);
    }
}

#[test]
fn partitions_beyond_the_open_files_get_two_files_at_most() {
    let folder = tempfile::tempdir().unwrap();
    let formats: &[fn(&Definition) -> Definition] = &[
        |directory| directory.files("parquet"),
        #[cfg(feature = "delta")]
        Definition::delta,
    ];
    for format in formats {
        let table = || format(&server::local(&folder)).with("partition.by", "kind").with("sink.open-files.max", "1");
        let direct = table();
        direct.write(0..10_000).unwrap();
        let published = table();
        let mut publisher = published.publisher(1, 0).unwrap();
        (0..20).for_each(|epoch| publish(publisher.as_mut(), epoch as u64, epoch * 500..epoch * 500 + 500).unwrap());
        publisher.finish(false).unwrap();
        for table in [direct, published] {
            assert_eq!(count_parts(&table), 3);
            assert_ids(table.read(), 0..10_000);
        }
    }
}

#[test]
fn rows_that_wait_for_a_file_appear_within_the_rolling_interval() {
    let folder = tempfile::tempdir().unwrap();
    let table = server::local(&folder).files("json").with("partition.by", "kind").with("sink.open-files.max", "1");
    let mut shard = table.with("sink.rolling.interval", "20 ms").sink().unwrap().open(0, 1, &context()).unwrap();
    shard.write(rows(0..4)).unwrap();
    shard.write(rows(4..8)).unwrap();
    eventually("all files appear", || shard.flush().unwrap() && count_parts(&table) == 3);
    assert_ids(table.read(), 0..8);
}
