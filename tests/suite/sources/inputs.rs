//! The final answer of a query does not depend on how its rows come: in one file or many, compressed or not, cut into pieces,
//! landing while it runs, or in a topic; nor on the size of epochs or the number of workers.

use crate::support::kafka::{produce_texts, unique};
use crate::support::landing::{ENDINGS, Run, land, write_lines};
use crate::support::pipeline::{Row, SECOND, Table, assert_same, for_seeds};
use crate::support::queries::{COLUMNS, QUERIES};
use highwater_broker::{Broker, Config};
use highwater_core::time::format_micros;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::json;
use std::path::Path;

/// Numbers in [`QUERIES`] that are left out: a recursion of a thousand rounds, and windows over changing rows, which take a
/// retraction only while they are open.
const LEFT_OUT: [usize; 3] = [15, 18, 20];

/// No row is so far behind an earlier one, so none is late however the rows come.
const DELAY_SECONDS: i64 = 4;

/// The records of a table: `t` has rows, `newest` has a change for each of them.
struct Records {
    table: &'static str,
    columns: &'static str,
    format: &'static str,
    /// Each record with its key.
    lines: Vec<(usize, String)>,
}

fn random_records(rng: &mut StdRng) -> [Records; 2] {
    let mut rows: Vec<Row> = Table::random(rng).rows().take(300).cloned().collect();
    rows.sort_by_cached_key(|row| row.ts + rng.random_range(0..(DELAY_SECONDS - 1) * SECOND));
    let (mut appended, mut changes) = (Vec::new(), Vec::new());
    for row in rows {
        let id = rng.random_range(0..12);
        let value = json!({
            "id": id,
            "word": row.word,
            // few values, so that rows find partners in joins
            "n": row.n.map(|n| n % 8),
            "price": row.price.map(|price| price as f64 / 100.0),
            "ratio": row.ratio,
            "ts": format_micros(row.ts).trim_end_matches('Z'),
        });
        appended.push((id, value.to_string()));
        let is_deleted = rng.random_bool(0.3);
        let change =
            if is_deleted { json!({"op": "d", "before": {"id": id}}) } else { json!({"op": "c", "after": value}) };
        changes.push((id, change.to_string()));
    }
    let t = "word STRING, n BIGINT, price DECIMAL(12, 2), ratio DOUBLE, ts TIMESTAMP(6)";
    let newest = "id BIGINT NOT NULL, word STRING, n BIGINT, ts TIMESTAMP(6), PRIMARY KEY (id) NOT ENFORCED";
    [
        Records { table: "t", columns: t, format: "json", lines: appended },
        Records { table: "newest", columns: newest, format: "debezium-json", lines: changes },
    ]
}

/// A way in which records come.
#[derive(Debug, Clone, Copy)]
enum Input {
    /// Files that are there at the start, with `split.bytes`.
    Files { files: usize, ending: &'static str, split_bytes: usize },
    /// Files that land in a followed directory: `together` at a time, once those before them are read.
    Landing { files: usize, ending: &'static str, together: usize },
    /// A topic in which each key has its partition.
    Topic { partitions: usize },
}

impl Input {
    /// One split.
    const ONE_FILE: Input = Input::Files { files: 1, ending: "jsonl", split_bytes: 1 << 30 };

    /// One of each kind.
    fn random(rng: &mut StdRng) -> Vec<Input> {
        let ending = |rng: &mut StdRng| *ENDINGS.choose(rng).unwrap();
        vec![
            Input::Files { files: 1, ending: "jsonl", split_bytes: rng.random_range(100..9000) },
            Input::Files {
                files: rng.random_range(1..14),
                ending: ending(rng),
                split_bytes: rng.random_range(500..9000),
            },
            Input::Landing { files: rng.random_range(2..14), ending: ending(rng), together: rng.random_range(1..6) },
            Input::Topic { partitions: rng.random_range(1..4) },
        ]
    }
}

/// Writes those of `files` consecutive parts of `records` that have these `numbers`, as one landing.
fn land_parts(root: &Path, records: &Records, files: usize, numbers: &[usize], ending: &str) {
    land(&root.join(records.table).join(numbers[0].to_string()), |folder| {
        for number in numbers {
            let part = &records.lines[records.lines.len() * number / files..records.lines.len() * (number + 1) / files];
            let lines: Vec<String> = part.iter().map(|(_, line)| line.clone()).collect();
            write_lines(&folder.join(format!("part-{number}.{ending}")), &lines);
        }
    });
}

/// Provides `records` as far as they are there at the start, and returns the options of their connector.
fn provide(input: Input, records: &Records, root: &Path, broker: &Broker) -> String {
    let directory = format!("'connector' = 'file', 'path' = '{}/{}/'", root.display(), records.table);
    match input {
        Input::Files { files, ending, split_bytes } => {
            land_parts(root, records, files, &Vec::from_iter(0..files), ending);
            format!("{directory}, 'split.bytes' = '{split_bytes}'")
        }
        Input::Landing { .. } => {
            std::fs::create_dir(root.join(records.table)).unwrap();
            format!("{directory}, 'scan.follow' = 'true', 'scan.follow.interval' = '2 ms'")
        }
        Input::Topic { partitions } => {
            let topic = unique(records.table);
            broker.create_topic(&topic, partitions as i32).unwrap();
            for partition in 0..partitions {
                let own = records.lines.iter().filter(|(key, _)| key % partitions == partition);
                let texts: Vec<&str> = own.map(|(_, line)| line.as_str()).collect();
                produce_texts(&broker.address(), &topic, partition as i32, &texts);
            }
            format!(
                "'connector' = 'kafka', 'properties.bootstrap.servers' = '{}', 'topic' = '{topic}', 'scan.bounded.mode' = 'latest-offset'",
                broker.address()
            )
        }
    }
}

/// The final answer of `insert` if `tables` come by `input`, with random epochs and workers; and a description of the run.
fn answer(rng: &mut StdRng, insert: &str, tables: &[Records], input: Input, broker: &Broker) -> (Vec<String>, String) {
    let root = tempfile::tempdir().unwrap();
    let by_rows = !matches!(input, Input::Landing { .. }) && rng.random_bool(0.7);
    let tick = if by_rows { format!("{} rows", rng.random_range(3..80)) } else { "2 ms".into() };
    let mut text = format!("SET 'tick' = '{tick}'; SET 'unbounded_state' = 'true';\n");
    for records in tables {
        let Records { table, columns, format, .. } = records;
        let watermark = format!("WATERMARK FOR ts AS ts - INTERVAL '{DELAY_SECONDS}' SECOND");
        let options = provide(input, records, root.path(), broker);
        text += &format!("CREATE TABLE {table} ({columns}, {watermark}) WITH ({options}, 'format' = '{format}');\n");
    }
    text += insert;
    let workers = rng.random_range(1..=3);
    let run = Run::start(&text, workers, None);
    let description = format!("{input:?} on {workers} workers\n{text}");
    let Input::Landing { files, ending, together } = input else { return (run.finish(), description) };
    for numbers in Vec::from_iter(0..files).chunks(together) {
        tables.iter().for_each(|records| land_parts(root.path(), records, files, numbers, ending));
        run.wait_for_input(tables[0].lines.len() * (numbers[0] + numbers.len()) / files);
    }
    (run.drain(), description)
}

/// Checks that `query`, which gives `columns`, has the same answer for all `inputs` as for one file.
fn check(rng: &mut StdRng, columns: &str, query: &str, inputs: &[Input]) {
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    let insert = format!("CREATE TABLE out ({columns}) WITH ('connector' = 'memory'); INSERT INTO out {query};");
    let mut tables = Vec::from(random_records(rng));
    tables.retain(|records| records.table == "t" || query.contains(records.table));
    let (expected, _) = answer(rng, &insert, &tables, Input::ONE_FILE, &broker);
    // a followed directory has no end to wait for
    for input in inputs.iter().filter(|input| !matches!(input, Input::Landing { .. }) || !query.contains("EMIT FINAL"))
    {
        let (found, description) = answer(rng, &insert, &tables, *input, &broker);
        assert_same(&found, &expected, &description);
    }
}

#[test]
fn the_answer_does_not_depend_on_how_rows_come() {
    let numbers: Vec<usize> = (0..QUERIES.len()).filter(|number| !LEFT_OUT.contains(number)).collect();
    for_seeds(6, |rng| {
        let number = *numbers.choose(rng).unwrap();
        let inputs = Input::random(rng);
        check(rng, COLUMNS[number], QUERIES[number], &inputs);
    });
}

#[test]
fn the_newest_rows_do_not_depend_on_how_changes_come() {
    for_seeds(2, |rng| {
        let inputs = Input::random(rng);
        check(rng, "id BIGINT, word STRING, n BIGINT", "SELECT id, word, n FROM newest", &inputs);
    });
}

#[test]
fn the_order_of_arrival_does_not_depend_on_how_files_come() {
    let by_arrival =
        "SELECT *, row_number() OVER (PARTITION BY n ORDER BY seen {}) AS r FROM (SELECT *, PROCTIME() AS seen FROM t)";
    for_seeds(1, |rng| {
        for direction in ["ASC", "DESC"] {
            let query = format!("SELECT n, word, ratio FROM ({}) WHERE r = 1", by_arrival.replace("{}", direction));
            let mut inputs = Input::random(rng);
            // partitions have no common order
            inputs.retain(|input| !matches!(input, Input::Topic { .. }));
            inputs.push(Input::Topic { partitions: 1 });
            check(rng, "n BIGINT, word STRING, ratio DOUBLE", &query, &inputs);
        }
    });
}
