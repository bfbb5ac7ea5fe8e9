//! A table with a PRIMARY KEY ends up with the row of each key that arrived last, whatever steps lie between, and a pipeline carries
//! positions only where a step needs them.

use crate::support::pipeline::{SHAPES, Shape, for_seeds, plan, run_with, texts};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::connector::{Changes, Context, Shard, Sink};
use highwater::error::Result;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;

/// A sink of upserts.
struct Keyed(MemorySink);

impl Sink for Keyed {
    fn single(&self) -> bool {
        false
    }

    fn open(&self, shard: usize, shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        self.0.open(shard, shards, context)
    }

    fn changes(&self) -> Changes {
        Changes::Keyed
    }
}

/// The rows that `text` leaves in `out (id, step)`, whose key is `id`.
fn final_rows(text: &str, shape: Shape) -> Result<BTreeMap<i64, i64>> {
    let sink = MemorySink::new();
    run_with(text, &Builtin::default().with_sink("out", Arc::new(Keyed(sink.clone()))), shape).1?;
    let mut rows = BTreeMap::new();
    for row in sink.batches().iter().flat_map(texts) {
        match row.split(' ').map(|cell| cell.parse().unwrap_or(-1)).collect::<Vec<i64>>()[..] {
            [id, _, -1] => rows.remove(&id),
            [id, step, ..] => rows.insert(id, step),
            _ => unreachable!("{row}"),
        };
    }
    Ok(rows)
}

/// A change of parcel `id`, in a depot. `step` is random, so that the order of values is not that of arrival.
struct Scan {
    id: i64,
    step: i64,
    depot: i64,
    second: i64,
}

const DEPOTS: i64 = 5;

fn random_scans(rng: &mut StdRng) -> Vec<Scan> {
    let scan = |n: i64| Scan {
        id: rng.random_range(0..8),
        step: rng.random_range(0..1000),
        depot: rng.random_range(0..DEPOTS),
        second: n / 4,
    };
    (0..120).map(scan).collect()
}

/// Writes the tables `scans` and `depots` into `folder`, and returns their declarations and that of `out`.
fn declare(rng: &mut StdRng, folder: &Path, scans: &[Scan]) -> String {
    let line = |scan: &Scan| format!("{},{},{},2026-01-01 00:00:{:02}\n", scan.id, scan.step, scan.depot, scan.second);
    fs::write(folder.join("scans.csv"), scans.iter().map(line).collect::<String>()).unwrap();
    let depots: String = (0..DEPOTS).map(|depot| format!("{depot},2026-01-01 00:00:00\n")).collect();
    fs::write(folder.join("depots.csv"), depots).unwrap();
    let file =
        |name: &str| format!("'connector' = 'file', 'path' = '{}/{name}.csv', 'format' = 'csv'", folder.display());
    format!(
        "SET 'tick' = '{}';
         CREATE TABLE scans (id BIGINT, step BIGINT, depot BIGINT, ts TIMESTAMP(3), seen AS PROCTIME(), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
           WITH ({}, 'split.bytes' = '{}');
         CREATE TABLE depots (depot BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts, PRIMARY KEY (depot) NOT ENFORCED) WITH ({});
         CREATE TABLE plain_depots (depot BIGINT, ts TIMESTAMP(3)) WITH ({});
         CREATE TABLE out (id BIGINT, step BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');",
        ["3 rows", "17 rows", "100 ms"].choose(rng).unwrap(),
        file("scans"),
        [300, 1 << 20].choose(rng).unwrap(),
        file("depots"),
        file("depots"),
    )
}

/// Queries with one row for each scan.
const EACH_SCAN: [&str; 14] = [
    "SELECT id, step FROM scans",
    "SELECT id, step FROM scans s JOIN depots d ON s.depot = d.depot",
    "SELECT id, step FROM depots d JOIN scans s ON s.depot = d.depot",
    "SELECT id, step FROM scans s LEFT JOIN depots d ON s.depot = d.depot",
    "SELECT id, step FROM plain_depots d RIGHT JOIN scans s ON s.depot = d.depot",
    "SELECT id, step FROM scans s JOIN plain_depots d ON s.depot = d.depot",
    "SELECT id, step FROM scans s LEFT JOIN depots FOR SYSTEM_TIME AS OF s.seen AS d ON s.depot = d.depot",
    "SELECT id, step FROM scans s JOIN depots FOR SYSTEM_TIME AS OF s.ts AS d ON s.depot = d.depot",
    "SELECT id, step FROM scans s LEFT JOIN depots d ON s.depot = d.depot AND s.ts BETWEEN d.ts AND d.ts + INTERVAL '1' HOUR",
    "SELECT id, step FROM scans WHERE depot IN (SELECT depot FROM depots)",
    "SELECT id, step FROM scans s JOIN plain_depots d ON s.depot = d.depot WHERE id < 4 UNION ALL SELECT id, step FROM scans WHERE id >= 4",
    "SELECT id, step FROM scans WHERE depot < 2 UNION ALL SELECT id, step FROM scans WHERE depot >= 2",
    "SELECT id, step FROM scans MATCH_RECOGNIZE (PARTITION BY depot ORDER BY seen MEASURES a.id AS id, a.step AS step PATTERN (a) DEFINE a AS a.step >= 0)",
    "SELECT id, x FROM (SELECT id, depot, unnest([-1, 1000, step]) AS x FROM scans) s JOIN depots d ON s.depot = d.depot",
];

#[test]
fn a_key_ends_with_its_last_row() {
    for_seeds(1, |rng| {
        for query in EACH_SCAN {
            let (folder, scans) = (tempfile::tempdir().unwrap(), random_scans(rng));
            let text = format!("{} INSERT INTO out {query};", declare(rng, folder.path(), &scans));
            let last = scans.iter().map(|scan| (scan.id, scan.step)).collect();
            assert_eq!(final_rows(&text, *SHAPES.choose(rng).unwrap()).unwrap(), last, "{text}");
        }
    });
}

#[test]
fn behind_a_step_that_waits_for_the_watermark_rows_arrive_in_the_order_of_time() {
    for_seeds(1, |rng| {
        let (folder, mut scans) = (tempfile::tempdir().unwrap(), random_scans(rng));
        // few keys, so that their last rows are out of order
        scans.iter_mut().for_each(|scan| (scan.id, scan.second) = (scan.id % 2, scan.second + rng.random_range(0..2)));
        scans.extend([(1, 41), (3, 41), (2, 41), (4, 40)].map(|(step, second)| Scan { id: 2, step, depot: 0, second }));
        let tables = declare(rng, folder.path(), &scans);
        scans.sort_by_key(|scan| scan.second);
        let newest: BTreeMap<i64, i64> = scans.iter().map(|scan| (scan.id, scan.step)).collect();
        let total = |id: &i64| (*id, scans.iter().filter(|scan| scan.id == *id).map(|scan| scan.step).sum());
        let totals = newest.keys().map(total).collect();
        let over = |frame| {
            format!(
                "(SELECT *, sum(step) OVER (PARTITION BY id ORDER BY ts {frame} UNBOUNDED PRECEDING) AS total FROM scans)"
            )
        };
        for (dialect, query, expected) in [
            ("highwater", format!("SELECT abs(id), total FROM {} EMIT ON WINDOW CLOSE", over("ROWS")), &totals),
            ("flink", format!("SELECT id, last_value(total) FROM {} GROUP BY id", over("ROWS")), &totals),
            ("flink", format!("SELECT id, step FROM {} WHERE total >= 0", over("RANGE")), &newest),
            ("flink", EACH_SCAN[7].to_owned(), &newest),
        ] {
            let text = format!("SET 'dialect' = '{dialect}'; {tables} INSERT INTO out {query};");
            assert_eq!(&final_rows(&text, *SHAPES.choose(rng).unwrap()).unwrap(), expected, "{text}");
        }
    });
}

#[test]
fn the_first_group_of_a_key_keeps_it_while_it_is_updated() {
    for_seeds(1, |rng| {
        let (folder, scans) = (tempfile::tempdir().unwrap(), random_scans(rng));
        let query = "SELECT id, max(depot) FROM scans GROUP BY id, depot ON CONFLICT DO NOTHING";
        let text = format!("{} INSERT INTO out {query};", declare(rng, folder.path(), &scans));
        let first = scans.iter().rev().map(|scan| (scan.id, scan.depot)).collect();
        assert_eq!(final_rows(&text, Shape::Threads(2)).unwrap(), first, "{text}");
    });
}

#[test]
fn a_deletion_ends_a_version_at_its_own_time_or_at_the_watermark_before_it() {
    for_seeds(4, |rng| {
        let folder = tempfile::tempdir().unwrap();
        let (mut changes, mut watermark) = (String::new(), 0);
        let mut present: BTreeMap<i64, (i64, String)> = BTreeMap::new();
        // for each key and second, the time of its version
        let mut expected: BTreeMap<i64, i64> = (0..400).map(|id| (id, -1)).collect();
        for second in (10..100).step_by(2) {
            let key = rng.random_range(0..4);
            let row = format!(r#"{{"k":{key},"second":{second}}}"#);
            let (change, from, version) = match (present.remove(&key), rng.random_range(0..5)) {
                (None, _) => (format!(r#""c","after":{row}"#), second, second),
                (Some(_), 0) => (format!(r#""d","before":{row}"#), second, -1),
                (Some((since, old)), 1) => (format!(r#""d","before":{old}"#), since.max(watermark), -1),
                (Some((since, _)), 2) => (format!(r#""d","before":{{"k":{key}}}"#), since.max(watermark), -1),
                (Some((_, old)), _) => (format!(r#""u","before":{old},"after":{row}"#), second, second),
            };
            changes += &format!("{{\"op\":{change}}}\n");
            expected.extend((from..100).map(|later| (4 * later + key, version)));
            if version == second {
                present.insert(key, (second, row));
                watermark = second - 1;
            }
        }
        // a second reader of the table, which must get its plain retractions
        expected.insert(400, present.values().map(|(since, _)| *since).max().unwrap_or(-1));
        fs::write(folder.path().join("versions"), changes).unwrap();
        fs::write(folder.path().join("probes"), (0..400).map(|id| format!("{id},{}\n", id / 4)).collect::<String>())
            .unwrap();
        let time =
            "`second` BIGINT, ts AS to_timestamp_seconds(`second`), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND";
        let text = format!(
            "SET 'tick' = '{}';
             CREATE TABLE versions (k BIGINT, {time}, PRIMARY KEY (k) NOT ENFORCED)
               WITH ('connector' = 'file', 'path' = '{folder}/versions', 'format' = 'debezium-json', 'split.bytes' = '{}');
             CREATE TABLE probes (id BIGINT, {time}) WITH ('connector' = 'file', 'path' = '{folder}/probes', 'format' = 'csv');
             CREATE TABLE out (id BIGINT, step BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');
             INSERT INTO out SELECT id, v.`second` FROM probes p LEFT JOIN versions FOR SYSTEM_TIME AS OF p.ts AS v ON p.id % 4 = v.k;
             INSERT INTO out SELECT 400, to_unixtime(max(ts)) FROM versions EMIT FINAL;",
            ["3 rows", "17 rows", "100 ms"].choose(rng).unwrap(),
            [300, 1 << 20].choose(rng).unwrap(),
            folder = folder.path().display(),
        );
        assert_eq!(final_rows(&text, *SHAPES.choose(rng).unwrap()).unwrap(), expected, "{text}");
    });
}

#[test]
fn on_conflict_chooses_the_row_of_a_key() {
    for_seeds(1, |rng| {
        // append-only rows, and a changelog
        for query in [EACH_SCAN[0], EACH_SCAN[3]] {
            let (folder, scans) = (tempfile::tempdir().unwrap(), random_scans(rng));
            let tables = declare(rng, folder.path(), &scans);
            let run = |action: &str| {
                final_rows(&format!("{tables} INSERT INTO out {query} ON CONFLICT DO {action};"), Shape::Threads(2))
            };
            let rows = || scans.iter().map(|scan| (scan.id, scan.step));
            assert_eq!(run("DEDUPLICATE").unwrap(), rows().collect(), "{tables} {query}");
            assert_eq!(run("NOTHING").unwrap(), rows().rev().collect(), "{tables} {query}");
            let error = run("ERROR").unwrap_err().to_string();
            assert!(error.contains("two rows for table \"out\" have the PRIMARY KEY ("), "{error}");
        }
    });
}

#[test]
fn a_key_ends_with_the_group_that_changed_last() {
    for_seeds(2, |rng| {
        let (folder, scans) = (tempfile::tempdir().unwrap(), random_scans(rng));
        let tables = declare(rng, folder.path(), &scans);
        let group = |last: &Scan| {
            scans.iter().filter(|scan| (scan.id, scan.depot) == (last.id, last.depot)).map(|scan| scan.step).sum()
        };
        let last: BTreeMap<i64, i64> = scans.iter().map(|scan| (scan.id, group(scan))).collect();
        for (query, ending) in [
            ("sum(step) FROM scans", "ON CONFLICT DO DEDUPLICATE"),
            ("sum(step) FROM scans", "EMIT FINAL"),
            ("sum(step) + count(DISTINCT depot) - 1 FROM scans", "ON CONFLICT DO DEDUPLICATE"),
            (
                "sum(step) FROM scans LEFT JOIN (SELECT depot AS known FROM depots) ON depot = known",
                "ON CONFLICT DO DEDUPLICATE",
            ),
            (
                "sum(step) FROM (SELECT id, depot, sum(step) AS step FROM scans GROUP BY id, depot, ts)",
                "ON CONFLICT DO DEDUPLICATE",
            ),
        ] {
            let text = format!("{tables} INSERT INTO out SELECT id, {query} GROUP BY id, depot {ending};");
            assert_eq!(final_rows(&text, *SHAPES.choose(rng).unwrap()).unwrap(), last, "{text}");
        }
        let mut seen = BTreeSet::new();
        let newest = scans.iter().map(|scan| (scan.id, scan.depot)).filter(|pair| seen.insert(*pair)).collect();
        let text = format!("{tables} INSERT INTO out SELECT DISTINCT id, depot FROM scans;");
        assert_eq!(final_rows(&text, *SHAPES.choose(rng).unwrap()).unwrap(), newest, "{text}");
    });
}

#[test]
fn a_key_ends_with_the_result_of_its_last_window() {
    for_seeds(2, |rng| {
        let (folder, scans) = (tempfile::tempdir().unwrap(), random_scans(rng));
        let text = format!(
            "{} INSERT INTO out SELECT place, step FROM (
               SELECT *, row_number() OVER (PARTITION BY window_start, window_end ORDER BY step DESC) AS place
               FROM tumble(scans, ts, INTERVAL '2' SECOND)) WHERE place <= 3;",
            declare(rng, folder.path(), &scans)
        );
        let mut steps: Vec<i64> = scans.iter().filter(|scan| scan.second >= 28).map(|scan| scan.step).collect();
        steps.sort_unstable();
        let best = (1..=3).zip(steps.into_iter().rev()).collect();
        assert_eq!(final_rows(&text, Shape::Threads(3)).unwrap(), best, "{text}");
    });
}

#[test]
fn a_key_keeps_the_last_row_that_is_not_retracted() {
    for_seeds(4, |rng| {
        // addresses, each with its person and town, in the order of their last changes
        let mut present: Vec<(i64, i64, i64)> = Vec::new();
        let mut lines = String::new();
        for town in 0..80 {
            let address = rng.random_range(0..12);
            present.retain(|(other, ..)| *other != address);
            if rng.random_bool(0.3) {
                lines += &format!("{{\"op\":\"d\",\"before\":{{\"address\":{address}}}}}\n");
                continue;
            }
            let (person, town) = (rng.random_range(0..4), town * 37 % 80);
            present.push((address, person, town));
            lines +=
                &format!("{{\"op\":\"c\",\"after\":{{\"address\":{address},\"person\":{person},\"town\":{town}}}}}\n");
        }
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("changes.jsonl"), lines).unwrap();
        let text = format!(
            "SET 'tick' = '{} rows';
             CREATE TABLE addresses (address BIGINT, person BIGINT, town BIGINT, PRIMARY KEY (address) NOT ENFORCED)
               WITH ('connector' = 'file', 'path' = '{}/changes.jsonl', 'format' = 'debezium-json');
             CREATE TABLE out (id BIGINT, step BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');
             INSERT INTO out SELECT person, town FROM addresses;",
            [1, 7, 100].choose(rng).unwrap(),
            folder.path().display()
        );
        let last = present.iter().map(|(_, person, town)| (*person, *town)).collect();
        for setting in ["", "SET 'table.exec.state.ttl' = '1 h';"] {
            let text = format!("{setting} {text}");
            assert_eq!(final_rows(&text, *SHAPES.choose(rng).unwrap()).unwrap(), last, "{text}");
        }
        let connectors = Builtin::default().with_sink("out", Arc::new(Keyed(MemorySink::new())));
        let keeps_rows = |choice: &str| {
            let plan = plan(&format!("SET 'table.exec.sink.upsert-materialize' = '{choice}'; {text}"), &connectors);
            plan.steps.iter().any(|step| step.name == "row of each key of out")
        };
        assert_eq!(["AUTO", "NONE"].map(keeps_rows), [true, false]);
    });
}

#[test]
fn changes_without_a_key_retract_the_oldest_equal_row_if_there_is_one() {
    for_seeds(4, |rng| {
        let (mut present, mut lines) = (Vec::new(), String::new());
        for _ in 0..150 {
            let (id, n) = (rng.random_range(0..6), rng.random_range(0..4));
            if rng.random_bool(0.5) {
                present.push((id, n));
                lines += &format!("{{\"op\":\"c\",\"after\":{{\"id\":{id},\"n\":{n}}}}}\n");
                continue;
            }
            if let Some(oldest) = present.iter().position(|row| *row == (id, n)) {
                present.remove(oldest);
            }
            let row = format!("{{\"id\":{id},\"n\":{n}}}");
            if rng.random_bool(0.3) {
                present.push((id, n));
                lines += &format!("{{\"op\":\"u\",\"before\":{row},\"after\":{row}}}\n");
            } else {
                lines += &format!("{{\"op\":\"d\",\"before\":{row}}}\n");
            }
        }
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("changes.jsonl"), lines).unwrap();
        let (last, first): (BTreeMap<i64, i64>, BTreeMap<i64, i64>) =
            (present.iter().copied().collect(), present.iter().copied().rev().collect());
        let ties = "id, n FROM t QUALIFY row_number() OVER (PARTITION BY id ORDER BY n / 4) = 1";
        for (setting, query, expected) in [
            ("'dialect' = 'flink'; SET 'table.exec.state.ttl' = '1 h'", ties, &first),
            ("'dialect' = 'flink'; SET 'state_ttl' = '1 h'", &ties.replace("FROM t", "FROM timed"), &first),
            ("'dialect' = 'highwater'", "* FROM t", &last),
            ("'state_memory' = '0'", "* FROM t", &last),
            ("'dialect' = 'flink'", "id, first_value(n) FROM t GROUP BY id", &first),
            ("'dialect' = 'flink'", ties, &first),
            ("'table.exec.state.ttl' = '1 h'", "* FROM t", &last),
            ("'dialect' = 'flink'", "id, last_value(n) FROM t GROUP BY id", &last),
        ] {
            let text = format!(
                "SET 'tick' = '{} rows'; SET {setting};
                 CREATE TABLE t (id BIGINT, n BIGINT) WITH ('connector' = 'file', 'path' = '{}/changes.jsonl', 'format' = 'debezium-json');
                 CREATE TABLE timed (ts AS to_timestamp_millis(n), WATERMARK FOR ts AS ts) LIKE t;
                 CREATE TABLE out (id BIGINT, step BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');
                 INSERT INTO out SELECT {query};",
                [3, 20, 1000].choose(rng).unwrap(),
                folder.path().display()
            );
            assert_eq!(&final_rows(&text, *SHAPES.choose(rng).unwrap()).unwrap(), expected, "{text}");
        }
    });
}

#[test]
fn the_rows_that_have_expired_at_the_end_do_not_depend_on_the_size_of_epochs() {
    for_seeds(2, |rng| {
        let (folder, scans) = (tempfile::tempdir().unwrap(), random_scans(rng));
        let tables = declare(rng, folder.path(), &scans);
        // the last watermark is at second 28
        let live = || scans.iter().filter(|scan| scan.second + 5 > 28);
        let of_id = |id| live().filter(move |scan| scan.id == id).map(|scan| scan.step);
        let highest: BTreeMap<i64, i64> = live().map(|scan| (scan.id, of_id(scan.id).max().unwrap())).collect();
        for query in [
            "SELECT id, max(step) FROM scans GROUP BY id",
            "SELECT id, max(step) FROM scans GROUP BY id EMIT FINAL",
            "SELECT id, step FROM scans QUALIFY row_number() OVER (PARTITION BY id ORDER BY step DESC) = 1",
        ] {
            let text = format!("SET 'state_ttl' = '5 s'; {tables} INSERT INTO out {query};");
            assert_eq!(final_rows(&text, *SHAPES.choose(rng).unwrap()).unwrap(), highest, "{text}");
        }
    });
}

#[test]
fn a_reader_of_all_changes_gets_the_retraction_of_a_key_before_its_next_row() {
    for_seeds(1, |rng| {
        let (folder, scans, sink) = (tempfile::tempdir().unwrap(), random_scans(rng), MemorySink::new());
        let text = format!(
            "{} INSERT INTO out SELECT id, min(step) FROM scans GROUP BY id, step ON CONFLICT DO DEDUPLICATE;",
            declare(rng, folder.path(), &scans).replace("100 ms", "3 rows")
        );
        run_with(&text, &Builtin::default().with_sink("out", Arc::new(sink.clone())), Shape::Threads(2)).1.unwrap();
        let mut present = BTreeSet::new();
        for row in sink.batches().iter().flat_map(texts) {
            let id = row.split(' ').next().unwrap().to_owned();
            assert!(if row.ends_with("-1") { present.remove(&id) } else { present.insert(id) }, "{row} in {text}");
        }
        assert!(!present.is_empty());
    });
}

#[test]
fn only_rows_whose_order_is_needed_carry_positions() {
    for_seeds(1, |rng| {
        let folder = tempfile::tempdir().unwrap();
        let tables = declare(rng, folder.path(), &[]);
        let connectors = Builtin::default().with_sink("out", Arc::new(Keyed(MemorySink::new())));
        let with_positions = |statements: &str| -> Vec<String> {
            let plan = plan(&format!("{tables} {statements};"), &connectors);
            plan.sources().filter(|(_, source)| source.positions).map(|(_, source)| source.table.clone()).collect()
        };
        let newest = |time: &str| {
            format!("SELECT id, step FROM scans QUALIFY row_number() OVER (PARTITION BY id ORDER BY {time} DESC) = 1")
        };
        for statements in [
            format!("INSERT INTO out {}", EACH_SCAN[0]),
            format!("INSERT INTO out SELECT id, max(step) FROM ({}) GROUP BY id", EACH_SCAN[1]),
            "INSERT INTO out SELECT id, count(*) FROM tumble(scans, ts, INTERVAL '1' HOUR) GROUP BY window_start, id"
                .into(),
            EACH_SCAN[1].into(),
            "SET 'dialect' = 'flink'; SELECT sum(step) OVER (PARTITION BY id ORDER BY ts) FROM scans".into(),
        ] {
            assert_eq!(with_positions(&statements), [""; 0], "{statements}");
        }
        for statements in [
            newest("seen"),
            newest("ts"),
            format!("SET 'dialect' = 'flink'; {}", newest("ts")),
            "SET 'dialect' = 'flink'; SELECT last_value(step) FROM scans JOIN (SELECT DISTINCT depot FROM depots) AS d USING (depot) GROUP BY id".into(),
        ] {
            assert_eq!(with_positions(&statements), ["scans"], "{statements}");
        }
        // Of two versions with one time, the later one counts.
        assert_eq!(with_positions(&format!("INSERT INTO out {}", EACH_SCAN[7])), ["depots", "scans"]);
    });
}

#[test]
fn the_first_row_of_a_key_stays_through_its_updates() {
    for_seeds(3, |rng| {
        // the rows that pass the filter, in the order in which they got their keys
        let (mut present, mut written, mut lines) = (BTreeMap::new(), Vec::<[i64; 3]>::new(), String::new());
        for _ in 0..150 {
            let id = rng.random_range(0..20);
            let before: Option<[i64; 3]> = present.remove(&id);
            let k = before.filter(|_| rng.random_bool(0.7)).map_or(rng.random_range(0..8), |row| row[1]);
            let after = (before.is_none() || rng.random_bool(0.85)).then_some([id, k, rng.random_range(0..100)]);
            present.extend(after.map(|row| (id, row)));
            let passed = after.filter(|row| row[2] > 15);
            if let Some((new, old)) = passed.zip(written.iter_mut().find(|old| old[0] == id && old[1] / 2 == k / 2)) {
                *old = new;
            } else {
                written.retain(|old| old[0] != id);
                written.extend(passed);
            }
            let op = after.map_or("d", |_| before.map_or("c", |_| "u"));
            let [before, after] = [before, after].map(|row| row.map(|[id, k, n]| json!({"id": id, "k": k, "n": n})));
            lines += &format!("{}\n", json!({"op": op, "before": before, "after": after}));
        }
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("changes.jsonl"), lines).unwrap();
        let first: BTreeMap<i64, i64> = written.iter().rev().map(|[_, k, n]| (k / 2, *n)).collect();
        for (setting, rows) in [
            ("'dialect' = 'flink'", "v"),
            ("'state_memory' = '0'", "v"),
            ("'table.exec.state.ttl' = '1 h'", "v"),
            ("'dialect' = 'highwater'", "v JOIN (VALUES (0), (1)) AS d (odd) ON id % 2 = odd"),
            ("'dialect' = 'highwater'", "v LEFT JOIN (VALUES (0), (1)) AS d (odd) ON n % 2 = odd AND n > 50"),
            (
                "'dialect' = 'highwater'",
                "(SELECT d.k, n FROM v JOIN (VALUES (0), (1), (2), (3)) AS d (k) ON v.k = d.k)",
            ),
            ("'dialect' = 'highwater'", "v EMIT FINAL"),
            ("'dialect' = 'highwater'", "(SELECT k, CASE WHEN n IN (SELECT -1) THEN 0 ELSE n END AS n FROM v)"),
            ("'dialect' = 'highwater'", "v WHERE n + id BETWEEN 1 AND 1000"),
        ] {
            let text = format!(
                "SET 'tick' = '{} rows'; SET {setting};
                 CREATE TABLE t (id BIGINT, k BIGINT, n BIGINT, PRIMARY KEY (id) NOT ENFORCED)
                   WITH ('connector' = 'file', 'path' = '{}/changes.jsonl', 'format' = 'debezium-json');
                 CREATE TABLE out (id BIGINT, step BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');
                 CREATE TABLE other (n BIGINT, PRIMARY KEY (n) NOT ENFORCED) WITH ('connector' = 'blackhole');
                 CREATE VIEW v AS SELECT id, k / 2 AS k, n FROM t WHERE n > 15;
                 INSERT INTO other SELECT n FROM v ON CONFLICT DO NOTHING;
                 INSERT INTO out SELECT k, n FROM {rows} ON CONFLICT DO NOTHING;",
                [1, 20, 1000].choose(rng).unwrap(),
                folder.path().display()
            );
            assert_eq!(final_rows(&text, *SHAPES.choose(rng).unwrap()).unwrap(), first, "{text}");
        }
    });
}

#[test]
fn rows_before_windows_are_ranked_within_their_time_to_live() {
    for_seeds(8, |rng| {
        let (folder, mut scans) = (tempfile::tempdir().unwrap(), random_scans(rng));
        scans
            .iter_mut()
            .for_each(|scan| (scan.step, scan.second) = (scan.step % 3 + 1, scan.second + rng.random_range(0..2)));
        let (ttl, limit, size) = (rng.random_range(1..9), rng.random_range(1..4), *[2, 20].choose(rng).unwrap());
        let (order, weight) = *[("ts DESC, step", -100), ("step, ts", 0)].choose(rng).unwrap();
        let sort_key = |n: usize| (scans[n].second * weight + scans[n].step, scans[n].second, n);
        let mut sums = BTreeMap::new();
        for (n, scan) in scans.iter().enumerate() {
            let competes =
                |other: &usize| scans[*other].id == scan.id && (scans[*other].second - scan.second).abs() < ttl;
            let rank = (0..scans.len()).filter(competes).filter(|other| sort_key(*other) <= sort_key(n)).count() as i64;
            if rank <= limit {
                *sums.entry(scan.second / size * size).or_default() += scan.step * rank;
            }
        }
        // with this lateness no retraction comes after its window has closed
        let text = format!(
            "SET 'state_ttl' = '{ttl} s'; {} {}
             CREATE VIEW ranked AS SELECT step, ts, row_number() OVER (PARTITION BY id ORDER BY {order}) AS n FROM scans QUALIFY n <= {limit};
             INSERT INTO out SELECT second(window_start), sum(step * CAST(n AS BIGINT)) FROM tumble(ranked, ts, INTERVAL '{size}' SECOND)
             GROUP BY window_start, window_end ALLOWED LATENESS INTERVAL '{ttl}' SECOND;",
            ["", "SET 'state_memory' = '0';"].choose(rng).unwrap(),
            declare(rng, folder.path(), &scans),
        );
        assert_eq!(final_rows(&text, *SHAPES.choose(rng).unwrap()).unwrap(), sums, "{text}");
    });
}

#[test]
fn window_functions_before_windows_see_the_rows_within_their_time_to_live() {
    fn lower(own: i64, seen: &[i64]) -> impl Iterator<Item = &i64> {
        seen.iter().filter(move |step| **step < own)
    }
    type Function = fn(i64, &[i64]) -> i64;
    let functions: [(&str, i64, Function); 4] = [
        ("rank() OVER (PARTITION BY depot ORDER BY step)", 9, |own, seen| lower(own, seen).count() as i64 + 1),
        ("dense_rank() OVER (PARTITION BY depot ORDER BY step)", 3, |own, seen| {
            BTreeSet::from_iter(lower(own, seen)).len() as i64 + 1
        }),
        ("sum(step) OVER (PARTITION BY depot ORDER BY step)", i64::MAX, |own, seen| lower(own + 1, seen).sum()),
        ("sum(step) OVER (PARTITION BY depot)", i64::MAX, |_, seen| seen.iter().sum()),
    ];
    for_seeds(8, |rng| {
        let (folder, mut scans) = (tempfile::tempdir().unwrap(), random_scans(rng));
        scans.iter_mut().for_each(|scan| scan.step %= 40);
        let (ttl, (call, limit, function)) = (*[1, 3, 8, 12, 16].choose(rng).unwrap(), functions.choose(rng).unwrap());
        // the greatest steps of each id are rows that change
        let ranks = *[2, 100_000].choose(rng).unwrap();
        let seen_by = |own: &Scan, rows: &[&Scan], key: fn(&Scan) -> i64| -> Vec<i64> {
            let of_key = || rows.iter().filter(|scan| key(scan) == key(own));
            let pane = Vec::from_iter(of_key().filter(|scan| scan.second * 8 / ttl == own.second * 8 / ttl));
            let seen = of_key().filter(|scan| pane.iter().any(|near| (near.second - scan.second).abs() < ttl));
            seen.map(|scan| scan.step).collect()
        };
        let all = Vec::from_iter(&scans);
        let is_kept =
            |own: &&Scan| seen_by(own, &all, |scan| scan.id).iter().filter(|step| **step > own.step).count() < ranks;
        let (kept, mut sums) = (Vec::from_iter(scans.iter().filter(is_kept)), BTreeMap::new());
        for own in &kept {
            let value = function(own.step, &seen_by(own, &kept, |scan| scan.depot));
            if value <= *limit {
                *sums.entry(own.second / 10 * 10).or_default() += value;
            }
        }
        let text = format!(
            "SET 'state_ttl' = '{ttl} s'; {} {}
             CREATE VIEW kept AS SELECT depot, step, ts FROM scans QUALIFY rank() OVER (PARTITION BY id ORDER BY step DESC) <= {ranks};
             CREATE VIEW ranked AS SELECT ts, {call} AS n FROM kept QUALIFY n <= {limit};
             INSERT INTO out SELECT second(window_start), sum(CAST(n AS BIGINT)) FROM tumble(ranked, ts, INTERVAL '10' SECOND)
             GROUP BY window_start, window_end ALLOWED LATENESS INTERVAL '{}' SECOND;",
            ["", "SET 'state_memory' = '0';"].choose(rng).unwrap(),
            declare(rng, folder.path(), &scans),
            3 * ttl,
        );
        assert_eq!(final_rows(&text, *SHAPES.choose(rng).unwrap()).unwrap(), sums, "{text}");
    });
}

#[test]
fn values_do_not_decide_between_the_first_rows_of_two_tables() {
    let folder = tempfile::tempdir().unwrap();
    let text = format!(
        "CREATE TABLE t (id BIGINT, n BIGINT, PRIMARY KEY (id) NOT ENFORCED)
           WITH ('connector' = 'file', 'path' = '{}/t.jsonl', 'format' = 'debezium-json');
         CREATE TABLE out (id BIGINT, step BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');
         SET 'tick' = '5 rows';
         INSERT INTO out SELECT id, n FROM t UNION ALL SELECT 1, 5 ON CONFLICT DO NOTHING;",
        folder.path().display()
    );
    for n in [0, 9] {
        fs::write(folder.path().join("t.jsonl"), json!({"op": "c", "after": {"id": 1, "n": n}}).to_string()).unwrap();
        assert_eq!(final_rows(&text, Shape::Threads(2)).unwrap(), [(1, 5)].into());
    }
}
