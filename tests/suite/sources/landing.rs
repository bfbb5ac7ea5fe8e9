//! Event time and the order of changes while splits come and go: files that land, Delta commits, and what is added during a stop.

use crate::support::kafka::{create_partitions, produce_texts};
use crate::support::landing::{Run, land, net_rows, newest_manifest, write_lines};
use crate::support::pipeline::{SECOND, Shape, plan, run_with};
use arrow::array::{RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::connector::{Context, Polled, RowOrder, Source, Split, SplitStart};
use highwater::error::Result;
use highwater::time::SystemClock;
use highwater_broker::{Broker, Config};
use highwater_checkpoint::store::Store;
use highwater_runtime::replay::replay_all;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

const SETTINGS: &str = "SET 'tick' = '5 ms'; SET 'checkpoint_retain' = '10000';";
const FOLLOW: &str = "'scan.follow' = 'true', 'scan.follow.interval' = '5 ms'";

fn table(name: &str, options: &str) -> String {
    format!("CREATE TABLE {name} (ts TIMESTAMP(6), WATERMARK FOR ts AS ts) WITH ({options});")
}

fn files(directory: &Path, format: &str) -> String {
    format!("'connector' = 'file', 'path' = '{}/', 'format' = '{format}'", directory.display())
}

/// A pipeline that writes each minute of `from` with its number of rows.
fn count_minutes(tables: &str, from: &str) -> String {
    format!(
        "{SETTINGS} {tables} CREATE TABLE out (minute BIGINT, n BIGINT) WITH ('connector' = 'memory');
         INSERT INTO out SELECT CAST(window_start AS BIGINT) / 60000000, count(*) FROM tumble({from}, ts, INTERVAL '1' MINUTE) GROUP BY window_start;"
    )
}

fn lines(minutes: &[u32]) -> Vec<String> {
    minutes.iter().map(|minute| format!(r#"{{"ts": "1970-01-01 00:{minute:02}:30"}}"#)).collect()
}

/// Writes a row for each of `minutes` to the table with `options`.
fn insert(options: &str, minutes: &[u32]) {
    let rows: Vec<String> =
        minutes.iter().map(|minute| format!("(TIMESTAMP '1970-01-01 00:{minute:02}:30')")).collect();
    let text = format!("CREATE TABLE o (ts TIMESTAMP(6)) WITH ({options}); INSERT INTO o VALUES {};", rows.join(", "));
    run_with(&text, &Builtin::default(), Shape::Threads(1)).1.unwrap();
}

/// Lands a file for each of `minutes`, with one row. Their names ascend whatever their times do.
fn land_minutes(directory: &Path, ending: &str, minutes: &[u32]) {
    land(&directory.join(minutes[0].to_string()), |folder| {
        for (number, minute) in minutes.iter().enumerate() {
            let path = folder.join(format!("{number}.{ending}"));
            if ending == "parquet" {
                insert(
                    &format!("'connector' = 'file', 'path' = '{}', 'format' = 'parquet'", path.display()),
                    &[*minute],
                );
            } else {
                write_lines(&path, &lines(&[*minute]));
            }
        }
    });
}

fn append(path: &Path, lines: &[String]) {
    let mut file = OpenOptions::new().append(true).create(true).open(path).unwrap();
    file.write_all(format!("{}\n", lines.join("\n")).as_bytes()).unwrap();
}

/// The output of all epochs that `store` has recorded.
fn replayed(text: &str, store: &Store) -> Vec<String> {
    let plan = plan(text, &Builtin::default().with_sink("out", Arc::new(MemorySink::new())));
    let table = replay_all(plan, store, None, Arc::new(SystemClock::default())).unwrap().remove(0);
    net_rows(&table.rows.into_iter().map(|(_, batch)| batch).collect::<Vec<_>>())
}

#[test]
fn windows_close_over_files_that_land_together_in_any_order() {
    for (format, ending, workers) in [("json", "jsonl.gz", 1), ("json", "jsonl.zst", 3), ("parquet", "parquet", 2)] {
        let directory = tempfile::tempdir().unwrap();
        let text = count_minutes(&table("t", &format!("{}, {FOLLOW}", files(directory.path(), format))), "t");
        let store = Store::in_memory("landing");
        let run = Run::start(&text, workers, Some(&store));
        land_minutes(directory.path(), ending, &[1, 0]);
        run.wait_for_output(&["0 1"]);
        land_minutes(directory.path(), ending, &[5, 4, 3, 2, 1]);
        run.wait_for_output(&["0 1", "1 2", "2 1", "3 1", "4 1"]);
        assert_eq!(run.stop(), replayed(&text, &store), "{ending}");
    }
}

#[test]
fn followed_files_that_are_idle_count_like_files_that_have_ended() {
    let directory = tempfile::tempdir().unwrap();
    land_minutes(directory.path(), "jsonl", &[2, 1, 0]);
    let options = format!("{}, {FOLLOW}, 'scan.watermark.idle-timeout' = '50 ms'", files(directory.path(), "json"));
    let run = Run::start(&count_minutes(&table("t", &options), "t"), 1, None);
    run.wait_for_output(&["0 1", "1 1"]);
    run.stop();
}

#[test]
fn files_that_flink_monitors_are_complete() {
    let directory = tempfile::tempdir().unwrap();
    let options = format!("{}, 'source.monitor-interval' = '5 ms'", files(directory.path(), "json"));
    let text = format!(
        "SET 'dialect' = 'flink'; {SETTINGS} {} CREATE TABLE out (m BIGINT, n BIGINT) WITH ('connector' = 'memory');
         INSERT INTO out SELECT MINUTE(window_start), count(*) FROM tumble(t, ts, INTERVAL '1' MINUTE) GROUP BY window_start, window_end;",
        table("t", &options)
    );
    let run = Run::start(&text, 1, None);
    // without a newline at its end
    land(&directory.path().join("0"), |folder| {
        std::fs::write(folder.join("0.jsonl"), lines(&[0, 1]).join("\n")).unwrap()
    });
    run.wait_for_output(&["0 1"]);
    land_minutes(directory.path(), "jsonl", &[2]);
    run.wait_for_output(&["0 1", "1 1"]);
    run.stop();
}

#[test]
fn what_ended_files_have_reached_counts_after_a_restart() {
    let (ahead, behind) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let followed = |name, directory: &Path| table(name, &format!("{}, {FOLLOW}", files(directory, "json")));
    let tables =
        format!("SET 'idle_timeout' = 'off'; {} {}", followed("a", ahead.path()), followed("b", behind.path()));
    let text = count_minutes(&tables, "(SELECT ts FROM a UNION ALL SELECT ts FROM b)");
    let store = Store::in_memory("landing");
    land_minutes(ahead.path(), "jsonl.gz", &[0, 3]);
    land_minutes(behind.path(), "jsonl.gz", &[1]);
    let run = Run::start(&text, 2, Some(&store));
    run.wait_for_output(&["0 1"]);
    run.stop();
    let run = Run::start(&text, 3, Some(&store));
    land_minutes(behind.path(), "jsonl.gz", &[2, 9]);
    run.wait_for_output(&["1 1", "2 1"]);
    run.stop();
    assert_eq!(replayed(&text, &store), ["0 1", "1 1", "2 1"]);
}

#[test]
fn files_that_were_last_written_long_ago_are_idle_at_the_start() {
    for dialect in ["highwater", "flink"] {
        let directory = tempfile::tempdir().unwrap();
        land_minutes(directory.path(), "jsonl", &[0, 1, 2]);
        for file in std::fs::read_dir(directory.path().join("0")).unwrap() {
            let file = OpenOptions::new().append(true).open(file.unwrap().path()).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000)).unwrap();
        }
        let timeout = if dialect == "flink" { "" } else { "SET 'idle_timeout' = '1 h';" };
        let text = format!(
            "SET 'dialect' = '{dialect}'; {timeout} {SETTINGS} {} CREATE TABLE out (m BIGINT, n BIGINT) WITH ('connector' = 'memory');
             INSERT INTO out SELECT EXTRACT(MINUTE FROM window_start), count(*) FROM tumble(t, ts, INTERVAL '1' MINUTE) GROUP BY window_start, window_end;",
            table("t", &format!("{}, {FOLLOW}", files(directory.path(), "json")))
        );
        let run = Run::start(&text, 2, None);
        run.wait_for_output(&["0 1", "1 1"]);
        run.stop();
    }
}

#[test]
fn idle_tables_that_are_loaded_together_are_not_late_for_each_other() {
    let directory = tempfile::tempdir().unwrap();
    let land_both = |minutes: &[u32]| {
        land(&directory.path().join(minutes[0].to_string()), |folder| {
            ["a.jsonl.gz", "b.jsonl.gz"].iter().for_each(|name| write_lines(&folder.join(name), &lines(minutes)));
        });
    };
    let followed = |name: &str, interval: &str| {
        let path = format!(
            "'connector' = 'file', 'format' = 'json', 'path' = '{}/*/{name}.jsonl.gz'",
            directory.path().display()
        );
        table(name, &format!("{path}, 'scan.follow' = 'true', 'scan.follow.interval' = '{interval}'"))
    };
    let tables = format!("SET 'idle_timeout' = '2 s'; {} {}", followed("a", "5 ms"), followed("b", "300 ms"));
    let text = count_minutes(&tables, "(SELECT ts FROM a UNION ALL SELECT ts FROM b)");
    let store = Store::in_memory("landing");
    land_both(&[0, 1]);
    let run = Run::start(&text, 2, Some(&store));
    run.wait_until("idle tables", || {
        let sources = newest_manifest(&store).map(|manifest| manifest.sources).unwrap_or_default();
        sources.len() == 2 && sources.iter().all(|source| source.splits.first().is_some_and(|split| split.idle))
    });
    land_both(&[2, 3, 4]);
    run.wait_for_output(&["0 2", "1 2", "2 2", "3 2"]);
    assert_eq!(run.stop(), replayed(&text, &store));
}

#[test]
fn a_table_is_loaded_before_rows_are_looked_up_in_it() {
    let (rows, names) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let ids = |ids: std::ops::Range<u32>| Vec::from_iter(ids.map(|id| format!(r#"{{"id": {id}}}"#)));
    write_lines(&rows.path().join("0.jsonl"), &ids(4998..5000));
    write_lines(&names.path().join("0.jsonl"), &ids(0..5000));
    let text = format!(
        "{SETTINGS} SET 'inflight_bytes' = '1024'; SET 'inflight_epochs' = '1'; SET 'unbounded_state' = 'true';
         CREATE TABLE t (id INT) WITH ({}, {FOLLOW}); CREATE TABLE known (id INT) WITH ({}, {FOLLOW});
         CREATE TABLE out (id INT, is_known BOOLEAN) WITH ('connector' = 'memory');
         INSERT INTO out SELECT t.id, k.id IS NOT NULL FROM t LEFT JOIN known FOR SYSTEM_TIME AS OF PROCTIME() AS k ON t.id = k.id;",
        files(rows.path(), "json"),
        files(names.path(), "json")
    );
    for workers in [1, 3] {
        let run = Run::start(&text, workers, None);
        run.wait_until("2 rows", || run.output().len() == 2);
        assert_eq!(run.stop(), ["4998 true", "4999 true"]);
    }
}

/// The number of splits in the newest checkpoint.
fn kept_splits(store: &Store) -> Option<usize> {
    Some(newest_manifest(store)?.sources[0].splits.len())
}

/// A pipeline that writes the minute of each row of the table with `options`, and takes a checkpoint in each epoch.
fn copy_minutes(options: &str) -> String {
    format!(
        "{SETTINGS} SET 'checkpoint_interval' = '1 epochs'; SET 'idle_timeout' = '20 ms'; {}
         CREATE TABLE out (minute BIGINT) WITH ('connector' = 'memory');
         INSERT INTO out SELECT CAST(ts AS BIGINT) / 60000000 FROM t;",
        table("t", &format!("{options}, {FOLLOW}"))
    )
}

#[test]
fn files_that_were_read_and_deleted_are_forgotten() {
    for (ending, workers) in [("jsonl.gz", 1), ("jsonl", 3)] {
        let directory = tempfile::tempdir().unwrap();
        let text = copy_minutes(&files(directory.path(), "json"));
        let store = Store::in_memory("landing");
        let run = Run::start(&text, workers, Some(&store));
        land_minutes(directory.path(), ending, &[0, 1, 2, 3]);
        run.wait_until("4 splits", || kept_splits(&store) == Some(4));
        run.wait_for_input(4);
        std::fs::remove_dir_all(directory.path().join("0")).unwrap();
        land_minutes(directory.path(), ending, &[4]);
        run.wait_until("1 split", || kept_splits(&store) == Some(1));
        assert_eq!(run.stop(), ["0", "1", "2", "3", "4"]);

        // the names of forgotten files are free
        land_minutes(directory.path(), ending, &[0, 5]);
        let run = Run::start(&text, 2, Some(&store));
        run.wait_for_output(&["0", "5"]);
        run.stop();
        assert_eq!(kept_splits(&store), Some(3));
    }
}

#[test]
fn epochs_of_forgotten_splits_are_replayed_alike() {
    let directory = tempfile::tempdir().unwrap();
    let options = format!("{}, {FOLLOW}, 'scan.watermark.idle-timeout' = '20 ms'", files(directory.path(), "json"));
    let text = format!("SET 'checkpoint_interval' = '1 epochs'; {}", count_minutes(&table("t", &options), "t"));
    let store = Store::in_memory("landing");
    let run = Run::start(&text, 2, Some(&store));
    land_minutes(directory.path(), "jsonl.gz", &[0, 1, 2]);
    run.wait_for_output(&["0 1", "1 1"]);
    let (read, archived) = (directory.path().join("0"), directory.path().join(".archive"));
    std::fs::rename(&read, &archived).unwrap();
    land_minutes(directory.path(), "jsonl.gz", &[3]);
    run.wait_until("1 split", || kept_splits(&store) == Some(1));
    let output = run.stop();
    std::fs::rename(archived, read).unwrap();
    assert_eq!(output, replayed(&text, &store));
}

#[test]
fn files_of_a_directory_that_was_away_are_not_read_again() {
    let directory = tempfile::tempdir().unwrap();
    let text = copy_minutes(&files(directory.path(), "json"));
    let store = Store::in_memory("landing");
    land_minutes(directory.path(), "jsonl.gz", &[0, 1]);
    let run = Run::start(&text, 1, Some(&store));
    run.wait_for_output(&["0", "1"]);
    run.stop();
    let (mounted, away) = (directory.path().join("0"), directory.path().join(".away"));
    std::fs::rename(&mounted, &away).unwrap();
    let run = Run::start(&text, 1, Some(&store));
    std::thread::sleep(Duration::from_millis(100));
    std::fs::rename(away, mounted).unwrap();
    land_minutes(directory.path(), "jsonl.gz", &[2]);
    run.wait_for_output(&["2"]);
    assert_eq!(run.stop(), ["2"]);
}

#[test]
fn another_file_under_a_known_name_is_an_error_but_a_copy_is_not() {
    let directory = tempfile::tempdir().unwrap();
    let deliver = |name: &str, minutes: &[u32]| {
        write_lines(&directory.path().join(".coming.gz"), &lines(minutes));
        std::fs::rename(directory.path().join(".coming.gz"), directory.path().join(name)).unwrap();
    };
    deliver("monday.gz", &[0]);
    let run = Run::start(&copy_minutes(&files(directory.path(), "json")), 1, None);
    run.wait_for_output(&["0"]);
    deliver("monday.gz", &[0]);
    deliver("tuesday.gz", &[1]);
    run.wait_for_output(&["0", "1"]);
    deliver("monday.gz", &[7]);
    let error = run.error();
    assert!(error.to_string().contains("monday.gz") && error.advice().unwrap().contains("--accept-gap"), "{error}");
}

#[cfg(feature = "delta")]
#[test]
fn a_checkpoint_has_one_of_the_files_of_a_delta_table_that_were_read() {
    let directory = tempfile::tempdir().unwrap();
    let delta = format!("'connector' = 'delta', 'path' = '{}'", directory.path().display());
    (0..3).for_each(|minute| insert(&delta, &[minute]));
    let store = Store::in_memory("landing");
    let run = Run::start(&copy_minutes(&delta), 2, Some(&store));
    run.wait_for_output(&["0", "1", "2"]);
    run.wait_until("1 split", || kept_splits(&store) == Some(1));
    run.stop();
    insert(&delta, &[3]);
    let run = Run::start(&copy_minutes(&delta), 3, Some(&store));
    run.wait_for_output(&["3"]);
    assert_eq!(run.stop(), ["3"]);
}

/// Checks a table that looks for new splits only once an hour. `add` adds rows to the split with a number.
fn check_split_added_during_a_stop(options: &str, add: impl Fn(usize, &[String])) {
    let text = count_minutes(&table("t", options), "t");
    let store = Store::in_memory("landing");
    add(0, &lines(&[0, 1]));
    let run = Run::start(&text, 2, Some(&store));
    run.wait_for_output(&["0 1"]);
    run.stop();
    add(0, &lines(&[2, 3]));
    add(1, &lines(&[1, 2, 3]));
    let run = Run::start(&text, 2, Some(&store));
    run.wait_for_output(&["1 2", "2 2"]);
    run.stop();
}

#[test]
fn a_file_that_was_added_during_a_stop_is_not_late() {
    let directory = tempfile::tempdir().unwrap();
    let options =
        format!("{}, 'scan.follow' = 'true', 'scan.follow.interval' = '1 h'", files(directory.path(), "json"));
    check_split_added_during_a_stop(&options, |number, lines| {
        append(&directory.path().join(number.to_string()), lines)
    });
}

fn topics(broker: &Broker, selection: &str) -> String {
    format!(
        "'connector' = 'kafka', 'properties.bootstrap.servers' = '{}', 'format' = 'json', {selection}",
        broker.address()
    )
}

fn produce_minutes(broker: &Broker, topic: &str, partition: i32, minutes: &[u32]) {
    produce_texts(&broker.address(), topic, partition, &Vec::from_iter(lines(minutes).iter().map(String::as_str)));
}

#[test]
fn a_partition_or_topic_that_is_added_during_the_run_is_not_late() {
    for (selection, topic, partition, workers) in
        [("'topic' = 't0'", "t0", 1, 3), ("'topic-pattern' = 't.*'", "t1", 0, 1)]
    {
        let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
        broker.create_topic("t0", 1).unwrap();
        let (text, store) = (count_minutes(&table("t", &topics(&broker, selection)), "t"), Store::in_memory("landing"));
        let run = Run::start(&text, workers, Some(&store));
        produce_minutes(&broker, "t0", 0, &[0, 1]);
        run.wait_for_output(&["0 1"]);
        if partition == 0 {
            broker.create_topic(topic, 1).unwrap();
        } else {
            create_partitions(&broker.address(), topic, 2);
        }
        produce_minutes(&broker, "t0", 0, &[2, 3]);
        produce_minutes(&broker, topic, partition, &[1, 2, 3]);
        run.wait_for_output(&["0 1", "1 2", "2 2"]);
        assert_eq!(run.stop(), replayed(&text, &store), "{selection}");
    }
}

#[test]
fn another_table_does_not_advance_the_watermark_past_a_new_topic_of_an_idle_one() {
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    broker.create_topic("busy", 1).unwrap();
    let tables = [
        table("a", &topics(&broker, "'topic' = 'busy'")),
        table("b", &topics(&broker, "'topic-pattern' = 't.*', 'scan.watermark.idle-timeout' = '50 ms'")),
        "CREATE VIEW t AS SELECT ts FROM a UNION ALL SELECT ts FROM b;".into(),
    ];
    let run = Run::start(&count_minutes(&tables.concat(), "t"), 2, None);
    produce_minutes(&broker, "busy", 0, &[0, 1]);
    run.wait_for_output(&["0 1"]);
    broker.create_topic("t0", 1).unwrap();
    produce_minutes(&broker, "t0", 0, &[1, 2]);
    produce_minutes(&broker, "busy", 0, &[2]);
    run.wait_for_output(&["0 1", "1 2"]);
    run.stop();
}

#[test]
fn a_topic_that_was_added_during_a_stop_is_not_late() {
    ["1 h", "off"].into_iter().for_each(check_topic_added_during_a_stop);
}

fn check_topic_added_during_a_stop(interval: &str) {
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    let options = format!(
        "'connector' = 'kafka', 'properties.bootstrap.servers' = '{}', 'topic-pattern' = 't.*', 'format' = 'json',
         'scan.topic-partition-discovery.interval' = '{interval}'",
        broker.address()
    );
    broker.create_topic("t0", 1).unwrap();
    check_split_added_during_a_stop(&options, |number, lines| {
        if number == 1 {
            broker.create_topic("t1", 1).unwrap();
        }
        produce_texts(&broker.address(), &format!("t{number}"), 0, &Vec::from_iter(lines.iter().map(String::as_str)));
    });
}

#[cfg(feature = "delta")]
#[test]
fn a_file_of_a_delta_table_holds_the_watermark_until_it_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let delta = format!("'connector' = 'delta', 'path' = '{}'", directory.path().display());
    insert(&delta, &[2, 1, 0]);
    let row_by_row = count_minutes(&table("t", &delta), "t").replace("'tick' = '5 ms'", "'tick' = '1 rows'");
    assert_eq!(Run::start(&row_by_row, 1, None).finish(), ["0 1", "1 1", "2 1"]);

    let text = count_minutes(&table("t", &format!("{delta}, {FOLLOW}")), "t");
    let store = Store::in_memory("landing");
    let run = Run::start(&text, 2, Some(&store));
    run.wait_for_output(&["0 1", "1 1"]);
    insert(&delta, &[3, 2]);
    run.wait_for_output(&["0 1", "1 1", "2 2"]);
    run.stop();
    insert(&delta, &[5]);
    insert(&delta, &[4]);
    let run = Run::start(&text, 3, Some(&store));
    run.wait_for_output(&["3 1", "4 1"]);
    run.stop();
    assert_eq!(replayed(&text, &store), ["0 1", "1 1", "2 2", "3 1", "4 1"]);
}

#[cfg(feature = "delta")]
#[test]
fn the_snapshot_before_a_change_feed_holds_the_watermark_until_it_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let delta = format!("'connector' = 'delta', 'path' = '{}'", directory.path().display());
    let descending = "SELECT to_timestamp(179 - n / 200) FROM numbers";
    let numbers = "'connector' = 'datagen', 'splits' = '1', 'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '35999'";
    let text = format!(
        "CREATE TABLE numbers (n BIGINT) WITH ({numbers}); CREATE TABLE o (ts TIMESTAMP(6)) WITH ({delta}); INSERT INTO o {descending};"
    );
    run_with(&text, &Builtin::default(), Shape::Threads(1)).1.unwrap();
    let changes = table("t", &format!("{delta}, {FOLLOW}, 'readChangeFeed' = 'true'"));
    let tables = format!("SET 'inflight_bytes' = '1024'; SET 'inflight_epochs' = '1'; {changes}");
    let run = Run::start(&count_minutes(&tables, "t"), 2, None);
    run.wait_for_input(36_000);
    assert_eq!(run.drain(), ["0 12000", "1 12000", "2 12000"]);
}

#[cfg(feature = "delta")]
#[test]
fn the_commits_of_a_delta_table_arrive_in_their_order() {
    let directory = tempfile::tempdir().unwrap();
    let delta = format!("'connector' = 'delta', 'path' = '{}'", directory.path().display());
    for minutes in [&[9, 8, 7][..], &[1], &[6, 5]] {
        insert(&delta, minutes);
    }
    let text = format!(
        "SET 'tick' = '1 rows'; CREATE TABLE t (ts TIMESTAMP(6), seen AS PROCTIME()) WITH ({delta});
         CREATE TABLE out (minute BIGINT, place BIGINT) WITH ('connector' = 'memory');
         INSERT INTO out SELECT CAST(ts AS BIGINT) / 60000000, row_number() OVER (ORDER BY seen) FROM t EMIT FINAL;"
    );
    assert_eq!(Run::start(&text, 2, None).finish(), ["1 4", "5 6", "6 5", "7 3", "8 2", "9 1"]);
}

/// Split n has a row of minute n, and ends only when the next one is open: there is never a moment without a split that has
/// no watermark. The value is the newest split that has given its row.
#[derive(Clone)]
struct Overlapping(Arc<AtomicI64>);

struct OverlappingSplit {
    source: Overlapping,
    minute: i64,
    position: u64,
}

impl Source for Overlapping {
    fn schema(&self) -> SchemaRef {
        Arc::new(Schema::new(vec![Field::new("ts", DataType::Timestamp(TimeUnit::Microsecond, None), true)]))
    }

    fn bounded(&self) -> bool {
        false
    }

    fn row_order(&self) -> RowOrder {
        RowOrder::Unordered
    }

    fn splits(&self, _: &Context) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn discovery_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(1))
    }

    fn discover(&self, known: &[String], _: &Context) -> Result<Vec<String>> {
        let next = known.len() as i64;
        Ok(Vec::from_iter((next < 4 && next == self.0.load(SeqCst) + 1).then(|| next.to_string())))
    }

    fn open(&self, splits: &[SplitStart], _: &Context) -> Result<Vec<Box<dyn Split>>> {
        let open = |start: &SplitStart| -> Box<dyn Split> {
            Box::new(OverlappingSplit { source: self.clone(), minute: start.name.parse().unwrap(), position: 0 })
        };
        Ok(splits.iter().map(open).collect())
    }
}

impl Split for OverlappingSplit {
    fn poll(&mut self, _: usize) -> Result<Polled> {
        if self.position > 0 {
            return Ok(if self.source.0.load(SeqCst) > self.minute { Polled::Ended } else { Polled::Pending });
        }
        self.position = 1;
        self.source.0.store(self.minute, SeqCst);
        let times = Arc::new(TimestampMicrosecondArray::from(vec![self.minute * 60 * SECOND]));
        Ok(Polled::Rows { rows: RecordBatch::try_new(self.source.schema(), vec![times]).unwrap(), bytes: 8 })
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn place(&self, _: usize) -> String {
        format!("split {}", self.minute)
    }

    fn caught_up(&self) -> bool {
        false
    }
}

#[test]
fn event_time_goes_on_while_splits_overlap() {
    let connectors = Builtin::default().with_source("t", Arc::new(Overlapping(Arc::new(AtomicI64::new(-1)))));
    let run = Run::start_with(&count_minutes(&table("t", "'connector' = 'memory'"), "t"), connectors, 1, None);
    // the last split stays open, and holds the watermark where the one before has left it
    run.wait_for_output(&["0 1", "1 1"]);
    run.stop();
}

#[test]
fn changes_count_in_order_while_their_files_are_rotated() {
    let directory = tempfile::tempdir().unwrap();
    let text = format!(
        "{SETTINGS} CREATE TABLE t (id BIGINT, n BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ({}, {FOLLOW});
         CREATE TABLE out (id BIGINT, n BIGINT) WITH ('connector' = 'memory'); INSERT INTO out SELECT * FROM t;",
        files(directory.path(), "debezium-json")
    );
    let set = |file: u32, id: u32, n: u32| {
        let change = format!(r#"{{"op": "c", "after": {{"id": {id}, "n": {n}}}}}"#);
        append(&directory.path().join(format!("log-{file}")), &[change]);
    };
    let store = Store::in_memory("landing");
    let run = Run::start(&text, 3, Some(&store));
    let mut expected = Vec::new();
    for file in 1..10 {
        // the last change of a file, and at once the first of the next
        set(file + 4, file, 1);
        set(file + 5, file, 2);
        expected.push(format!("{file} 2"));
        run.wait_for_input(2 * file as usize);
    }
    assert_eq!(run.stop(), expected);
    assert_eq!(replayed(&text, &store), expected);
}
