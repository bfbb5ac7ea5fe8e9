//! Sinks whose rows name their topics.

use crate::support::kafka::{read_back, unique};
use crate::support::sources::{Program, folder_with};

fn sink(bootstrap: &str, topics: &str) -> String {
    format!(
        "CREATE TABLE routed (n BIGINT, topic STRING METADATA) WITH ('connector' = 'kafka', 'properties.bootstrap.servers' = '{bootstrap}',
         {topics}, 'format' = 'csv', 'key.fields' = 'n', 'topic.create' = 'true', 'topic.partitions' = '2', 'sink.transaction.bytes' = '2000');"
    )
}

fn numbers(bootstrap: &str, topic: &str) -> Vec<u32> {
    let mut numbers: Vec<u32> =
        read_back(bootstrap, topic).iter().map(|record| record.value.parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

pub fn rows_reach_their_topics_once_through_kills(bootstrap: &str) {
    let name = unique("routed");
    // the last two topics first appear in the middle of the input
    let folder = folder_with(&format!(
        "SET 'pipeline.name' = '{name}'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '100 rows';
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'file', 'path' = 'numbers.csv', 'format' = 'csv'); {}
         INSERT INTO routed SELECT n, '{name}.' || CAST(n % 2 + n / 400 * 2 AS STRING) FROM numbers;",
        sink(bootstrap, &format!("'topic-pattern' = '{name}[.][0-9]'"))
    ));
    std::fs::write(folder.path().join("numbers.csv"), (0..800).map(|n| format!("{n}\n")).collect::<String>()).unwrap();
    for fail in ["publish.committed@2:kill", "publish.flushed@3:kill", "publish.committed@3:kill"] {
        Program::run(folder.path(), "--workers 2", Some(fail)).dies();
    }
    let mut run = Program::run(folder.path(), "--workers 1", None);
    assert!(run.wait().success());
    for topic in 0..4 {
        let expected: Vec<u32> = (0..800).filter(|n| n % 2 + n / 400 * 2 == topic).collect();
        assert_eq!(numbers(bootstrap, &format!("{name}.{topic}")), expected);
    }
}

pub fn a_row_may_name_only_a_listed_topic(bootstrap: &str) {
    let [first, second] = ["first", "second"].map(unique);
    let table = sink(bootstrap, &format!("'topic' = '{first};{second}'"));
    let check = |table: &str, rows: &str, error: &str| {
        let folder = folder_with(&format!("{table} INSERT INTO routed VALUES {rows}"));
        let mut run = Program::run(folder.path(), "--workers 1", None);
        assert!(run.wait().success() == error.is_empty() && run.log().contains(error));
    };
    check(&table, &format!("(1, '{first}'), (2, '{second}'), (3, '{first}')"), "");
    check(&table, "(4, 'other')", "its topic is \"other\", but the table writes only the topics");
    check(&table, "(5, NULL)", "its topic is NULL");
    check(&table.replace(" METADATA", ""), "(6, 'other')", "declare the column topic STRING METADATA");
    assert_eq!(numbers(bootstrap, &first), [1, 3]);
    assert_eq!(numbers(bootstrap, &second), [2]);
}
