//! Pipelines that are killed between any two steps and go on: what was published is what an undisturbed run says.

use crate::support::clock::WildClock;
use crate::support::functions;
use crate::support::outside::{Life, Outside, StagedSink};
use crate::support::pipeline::{LIMIT, Shape, Table, assert_same, for_seeds, plan, run, run_by, sorted, texts, within};
use crate::support::queries::{QUERIES, text};
use crate::support::web::Web;
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Int64Type};
use highwater::connector::builtin::Builtin;
use highwater::connector::extensions::Extensions;
use highwater::connector::memory::{MemorySink, MemorySource};
use highwater::error::Error;
use highwater::expr::ScalarFunction;
use highwater::runtime::Workers;
use highwater::sql::{self, Text};
use highwater::time::{Clock, SystemClock};
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::store::Store;
use highwater_checkpoint::sweep::sweep;
use highwater_runtime::process::io_thread::Offload;
use highwater_runtime::{Environment, Maintenance, StartOptions, Suspect, start_with};
use highwater_testkit::depth;
use rand::RngExt;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::Duration;

/// Runs the query in as many lives as it takes; each has its own number of workers and of steps.
fn run_in_lives(
    rng: &mut StdRng,
    table: &Table,
    text: &str,
    workers: &mut dyn FnMut(&mut StdRng) -> usize,
    clock: &dyn Fn(&mut StdRng) -> Arc<dyn Clock>,
) -> (Vec<String>, u32) {
    run_in_changing_lives(rng, table, &|_| text.to_owned(), workers, clock)
}

/// As [`run_in_lives`], but the pipeline may change at each restart: `text_of` has its definition by number of the generation.
pub fn run_in_changing_lives(
    rng: &mut StdRng,
    table: &Table,
    text_of: &dyn Fn(u32) -> String,
    workers: &mut dyn FnMut(&mut StdRng) -> usize,
    clock: &dyn Fn(&mut StdRng) -> Arc<dyn Clock>,
) -> (Vec<String>, u32) {
    let outside = Outside::new();
    let interval = rng.random_range(1..4);
    for lives in 1.. {
        let text = format!(
            "SET 'checkpoint_store' = 'memory'; SET 'checkpoint_interval' = '{interval} epochs'; {}",
            text_of(lives)
        );
        // later lives last longer, so that an end is reached
        let steps = if lives > 25 { i64::MAX / 2 } else { rng.random_range(1..20 + 12 * i64::from(lives)) };
        let trouble = if rng.random_bool(0.3) { rng.random_range(5..20) } else { 0 };
        let life = Life::new(&outside, steps, trouble);
        let source = Arc::unwrap_or_clone(table.source());
        let newest = Arc::unwrap_or_clone(table.newest());
        let connectors = functions::extensions();
        let connectors = connectors.source("t", source).source("newest", newest);
        let connectors = connectors.sink("out", StagedSink(Arc::clone(&life)));
        let clock = clock(rng);
        let delay: u64 = rng.random();
        let offload = match rng.random_bool(0.5) {
            true => Offload::Threads,
            false => Offload::Inline(Arc::new(move || (delay % 7) as usize)),
        };
        // with few bytes most checkpoints have parts
        let part_bytes = [1, 300, 32 << 20][rng.random_range(0..3)];
        let (sweep_every, merge_every) = (rng.random_range(1..17), rng.random_range(2..5));
        let upkeep = Maintenance { part_bytes, sweep_every, merge_every, ..Maintenance::default() };
        let surroundings =
            Environment { store: Some(life.store()), offload, maintenance: upkeep, ..Environment::new(clock) };
        let (plan, workers) = (plan(&text, &connectors), workers(rng));
        let watched = Arc::clone(&life);
        let result = within(LIMIT, &text, move || {
            let running = start_with(plan, Workers::Threads(workers), surroundings).expect("it starts");
            let fate = running.control();
            while !running.finished() {
                if watched.over() {
                    fate.fail(Error::internal("injected: killed"));
                }
                std::thread::sleep(Duration::from_micros(200));
            }
            running.wait().1
        });
        // a query that is added after the end is refused, once all else is published
        let has_finished = |error: &Error| error.to_string().starts_with("the pipeline has finished");
        match result.or_else(|error| if has_finished(&error) { Ok(()) } else { Err(error) }) {
            Ok(()) => {
                let mut rows: Vec<String> = outside.published("out").iter().flat_map(texts).collect();
                rows.sort_unstable();
                no_part_is_left_over(&outside.store());
                return (rows, lives);
            }
            Err(error) => assert!(life.over(), "{error:?}\n{text}"),
        }
    }
    unreachable!("the last life has no end")
}

/// Parts of checkpoints that never came to be go with the others that nobody needs.
fn no_part_is_left_over(store: &Store) {
    let mut log = Log::read(store).unwrap();
    sweep(store, &mut log, 1, &[], i64::MAX, Duration::ZERO).unwrap();
    let newest = log.latest_checkpoint().map(|record| Manifest::read(store, &record.manifest_ref()).unwrap());
    let named: Vec<String> =
        newest.into_iter().flat_map(|manifest| manifest.outputs).map(|object| object.path).collect();
    let left: Vec<String> = store.list("").unwrap().into_iter().map(|entry| entry.path).collect();
    let over: Vec<&String> = left.iter().filter(|path| path.contains("/part-") && !named.contains(path)).collect();
    assert!(over.is_empty(), "{over:?}");
}

/// Runs `runs` random queries in lives, by `clock`.
fn many_lives(runs: usize, clock: &dyn Fn(&mut StdRng) -> Arc<dyn Clock>) {
    let counts = std::sync::Mutex::new((0, 0));
    for_seeds(runs, |rng| {
        let table = Table::random(rng);
        let query = std::env::var("HIGHWATER_QUERY")
            .ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or_else(|| rng.random_range(0..QUERIES.len()));
        let (expected, _) = run(&text(&table, query), &table, Shape::Threads(1));
        let (found, took) = run_in_lives(rng, &table, &text(&table, query), &mut |rng| rng.random_range(1..4), clock);
        let extra: Vec<&String> = found.iter().filter(|row| !expected.contains(row)).collect();
        let lost: Vec<&String> = expected.iter().filter(|row| !found.contains(row)).collect();
        assert!(
            found == expected,
            "{} rows instead of {} after {took} lives; lost {lost:?}, wrong {extra:?}: {}",
            found.len(),
            expected.len(),
            QUERIES[query]
        );
        let mut counts = counts.lock().unwrap();
        *counts = (counts.0 + took, counts.1 + 1);
    });
    let (lives, runs) = counts.into_inner().unwrap();
    println!("{runs} runs in {lives} lives");
    assert!(runs == 1 || lives > 2 * runs, "hardly any life came to its end: {lives} in {runs} runs");
}

#[test]
fn aggregates_of_a_program_and_of_guests_live_on_like_built_in_ones() {
    const COLUMNS: &str = "word STRING, s BIGINT, q BIGINT";
    let query = |s: &str, q: &str| {
        let calls = format!("word, {s}, {q}");
        [
            format!(
                "SELECT {calls} FROM HOP(t, ts, INTERVAL '5' SECOND, INTERVAL '15' SECOND) GROUP BY window_start, window_end, word"
            ),
            format!("SELECT {calls} FROM t GROUP BY word"),
        ]
    };
    let (own, built_in) = (query("spread(n)", "squares(n)"), query("max(n) - min(n)", "sum(n * n)"));
    for_seeds(8, |rng| {
        let table = Table::random(rng);
        let kind = rng.random_range(0..own.len());
        let text = |query: &str| {
            format!(
                "{} CREATE TABLE out ({COLUMNS}) WITH ('connector' = 'memory'); INSERT INTO out {query};",
                table.ddl()
            )
        };
        let (expected, _) = run(&text(&built_in[kind]), &table, Shape::Threads(1));
        let (found, lives) = run_in_lives(rng, &table, &text(&own[kind]), &mut |rng| rng.random_range(1..4), &|_| {
            Arc::new(SystemClock::default())
        });
        assert!(found == expected, "after {lives} lives {found:?}\ninstead of {expected:?}");
    });
}

/// A service that says the same whenever it is asked.
#[test]
fn what_is_looked_up_over_many_lives_is_what_one_long_life_says() {
    let web = Web::start(|path| match path.len() % 4 {
        0 => (404, String::new()),
        length => (200, format!("{{\"size\": {length}}}")),
    });
    for_seeds(4, |rng| {
        let table = Table::random(rng);
        let joined = "SELECT t.word, t.ts, s.size FROM t LEFT JOIN sizes FOR SYSTEM_TIME AS OF PROCTIME() AS s ON s.word = t.word";
        let (columns, query) = match rng.random() {
            true => ("word STRING, ts TIMESTAMP(6), size BIGINT", joined.to_owned()),
            false => (
                "starts TIMESTAMP(6), word STRING, n BIGINT, size BIGINT",
                format!(
                    "SELECT window_start, word, count(*), sum(size) FROM TUMBLE(({joined}), DESCRIPTOR(ts), INTERVAL '10' SECOND) \
                     GROUP BY window_start, window_end, word"
                ),
            ),
        };
        let text = format!(
            "{} CREATE TABLE sizes (word STRING, size BIGINT) WITH ('connector' = 'http', 'url' = '{}/{{word}}', 'format' = 'json');
             CREATE TABLE out ({columns}) WITH ('connector' = 'memory'); INSERT INTO out {query};",
            table.ddl(),
            web.address
        );
        let (expected, _) = run(&text, &table, Shape::Threads(1));
        let (found, lives) =
            run_in_lives(rng, &table, &text, &mut |rng| rng.random_range(1..4), &|_| Arc::new(SystemClock::default()));
        assert!(found == expected, "after {lives} lives {found:?}\ninstead of {expected:?}");
    });
}

#[test]
fn a_table_whose_source_ends_before_another_is_written_once() {
    for_seeds(4, |rng| {
        let table = Table::random(rng);
        let whole = text(&table, 0);
        let rows = table.tick * (table.epochs() + 7);
        let with_longer = format!(
            "{whole} CREATE TABLE longer (n INT) WITH ('connector' = 'datagen', 'number-of-rows' = '{}');
             CREATE TABLE beside WITH ('connector' = 'blackhole') AS SELECT n FROM longer;",
            4 * rows
        );
        let (expected, _) = run(&whole, &table, Shape::Threads(1));
        let clock = |_: &mut StdRng| -> Arc<dyn Clock> { Arc::new(SystemClock::default()) };
        assert_eq!(run_in_lives(rng, &table, &with_longer, &mut |rng| rng.random_range(1..4), &clock).0, expected);
    });
}

/// At restarts, queries are added that read all columns of the tables and whose steps have the names of existing ones. Queries without state
/// are removed again.
#[test]
fn a_query_that_is_added_leaves_the_state_of_the_others() {
    const OF_T: &str = "INSERT INTO beside SELECT tags, price, ratio, ts, n, word FROM t;";
    const OF_NEWEST: &str = "INSERT INTO beside (n, word, ts) SELECT id + n, word, ts FROM newest;";
    const COUNTED: &str = "INSERT INTO beside (word, n, ratio) SELECT word, count(price), sum(ratio) FROM t GROUP BY word;
        INSERT INTO beside (word, n, price) SELECT word, count(tags), max(price) FROM TUMBLE(t, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end, word;";
    for_seeds(QUERIES.len() / 4, |rng| {
        let table = Table::random(rng);
        let query = rng.random_range(0..QUERIES.len());
        let whole = text(&table, query);
        let (definition, insert) = whole.split_once("INSERT INTO").expect("it writes");
        let reads = |name: &str| QUERIES[query].replace(['(', ','], " ").split(' ').any(|word| word == name);
        let (added, before): (u32, bool) = (rng.random_range(2..9), rng.random());
        let text_of = |life: u32| {
            let mut more = String::new();
            if reads("newest") && life.is_multiple_of(2) {
                more.push_str(OF_NEWEST);
            }
            if reads("t") {
                more.push_str(if life.is_multiple_of(3) { OF_T } else { "" });
                more.push_str(if life >= added { COUNTED } else { "" });
            }
            let (first, last) = if before { (more.as_str(), "") } else { ("", more.as_str()) };
            format!(
                "{definition} CREATE TABLE beside (tags ARRAY<STRING>, price DECIMAL(12, 2), ratio DOUBLE, ts TIMESTAMP(6), n BIGINT, word STRING)
                 WITH ('connector' = 'blackhole'); {first} INSERT INTO{insert} {last}"
            )
        };
        let (expected, _) = run(&whole, &table, Shape::Threads(1));
        let (found, lives) = run_in_changing_lives(rng, &table, &text_of, &mut |rng| rng.random_range(1..4), &|_| {
            Arc::new(SystemClock::default())
        });
        assert!(found == expected, "after {lives} lives {found:?}\ninstead of {expected:?}: {}", QUERIES[query]);
    });
}

#[test]
fn what_is_published_over_many_lives_is_what_one_long_life_says() {
    many_lives(12, &|_| Arc::new(SystemClock::default()));
}

/// Each life has its own budget, so state goes to disk and back, and runs are restored beside deltas.
#[test]
fn every_query_says_the_same_with_its_state_on_disk() {
    let check = |rng: &mut StdRng, query: usize| {
        let (sql, mut table) = (QUERIES[query], Table::random(rng));
        // The cost of a run is in its epochs.
        table.tick = table.tick.max(depth(30, 1));
        let with = |bytes: u64| format!("SET 'state_memory' = '{bytes}'; {}", text(&table, query));
        let (expected, in_memory) = run(&with(1 << 30), &table, Shape::Threads(1));
        let (found, on_disk) = run(&with(0), &table, Shape::Threads(rng.random_range(1..3)));
        assert_same(&found, &expected, sql);
        assert_eq!(on_disk.late_rows(), in_memory.late_rows(), "{sql}");
        // Restarts cost most, so outside of a soak a third of the queries get them.
        if !query.is_multiple_of(depth(3, 1)) {
            return;
        }
        let budgets: [u64; 7] = std::array::from_fn(|_| [0, 0, 5000, 1 << 30][rng.random_range(0..4)]);
        let text_of = |life: u32| with(budgets[life as usize % budgets.len()]);
        let (found, _) = run_in_changing_lives(rng, &table, &text_of, &mut |rng| rng.random_range(1..4), &|_| {
            Arc::new(SystemClock::default())
        });
        assert_same(&found, &expected, sql);
    };
    for_seeds(1, |rng| (0..QUERIES.len()).for_each(|query| check(rng, query)));
}

/// Also where the wall clock jumps by an hour and back while it runs: what is young is not swept for old.
#[test]
fn wall_clocks_that_jump_change_nothing() {
    many_lives(5, &|rng| WildClock::jumping(rng.random()));
}

#[test]
fn processes_whose_wall_clocks_differ_by_hours_say_the_same() {
    for_seeds(6, |rng| {
        let table = Table::random(rng);
        let query = rng.random_range(0..QUERIES.len());
        let (expected, _) = run(&text(&table, query), &table, Shape::Threads(1));
        let sink = MemorySink::new();
        let connectors = Builtin::default()
            .with_source("t", table.source())
            .with_source("newest", table.newest())
            .with_sink("out", Arc::new(sink.clone()));
        let clock = |process: usize| WildClock::wrong_by(3 * process as i64 - 2);
        let (_, result) = run_by(&text(&table, query), &connectors, Shape::Processes(2, 2), &clock);
        result.unwrap();
        assert_eq!(sorted(&sink), expected, "{}", QUERIES[query]);
    });
}

/// Passes numbers on, but dies of one.
fn deadly(number: i64) -> ScalarFunction {
    ScalarFunction::new("deadly", [DataType::Int64], DataType::Int64, move |columns| {
        let numbers = columns[0].as_primitive::<Int64Type>();
        assert!(numbers.iter().all(|found| found != Some(number)), "on purpose");
        Ok(Arc::clone(&columns[0]))
    })
}

#[test]
fn a_row_that_ends_the_process_is_found_and_left_out() {
    for_seeds(5, |rng| {
        let (rows, poison, workers) = (1000, rng.random_range(0..1000), rng.random_range(1..4));
        let outside = Outside::new();
        let text = "SET 'tick' = '100 rows'; SET 'checkpoint_interval' = '1 epochs';
            CREATE TABLE t (n BIGINT) WITH ('connector' = 'memory', 'on_error' = 'skip');
            CREATE TABLE out (n BIGINT) WITH ('connector' = 'memory', 'delivery' = 'exactly-once');
            INSERT INTO out SELECT deadly(n) FROM t;";
        let generation = |workers: usize, careful: Option<Suspect>| {
            let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..rows));
            let batch = RecordBatch::try_from_iter([("n", numbers)]).unwrap();
            let source = MemorySource::new(batch.schema(), vec![batch], 1);
            let life = Life::new(&outside, i64::MAX / 2, 0);
            let extensions =
                Extensions::new().function(deadly(poison)).source("t", source).sink("out", StagedSink(life));
            let stored = [("checkpoint_store".to_owned(), "memory".to_owned())];
            let plan = sql::plan(Text { name: "test.sql", sql: text }, &stored, &extensions).unwrap();
            let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
            let wishes = StartOptions { isolate: careful, ..StartOptions::default() };
            let surroundings =
                Environment { store: Some(outside.store()), start_options: wishes, ..Environment::new(clock) };
            within(LIMIT, text, move || {
                let running = start_with(plan, Workers::Threads(workers), surroundings).expect("it starts");
                let fate = running.control();
                (running.wait().1, fate.suspect())
            })
        };
        let (died, suspect) = generation(workers, None);
        let error = died.unwrap_err().to_string();
        assert!(error.contains("panicked: on purpose"), "{error}");
        let suspect = suspect.expect("it says what it read");
        assert!(suspect.rows > 1 || poison == rows - 1, "{suspect:?}");
        let (died, found) = generation(1, Some(suspect));
        died.unwrap_err();
        let found = found.expect("it says what it read");
        assert_eq!((found.from, found.rows), (poison as u64, 1), "{found:?}");
        assert_eq!(found.place, format!("split 0, row {poison}"));
        let mut log = Log::read(&outside.store()).unwrap();
        let (table, split, position) = (found.table, found.split, found.from);
        let reason = "it ended the process".to_owned();
        log.append(log.generation(), Record::SkipRow { table, split, position, reason }).unwrap();
        generation(workers, None).0.unwrap();
        let mut numbers: Vec<i64> = Vec::new();
        for batch in outside.published("out") {
            numbers.extend(batch.column(0).as_primitive::<Int64Type>().values());
        }
        numbers.sort_unstable();
        assert_eq!(numbers, (0..rows).filter(|number| *number != poison).collect::<Vec<_>>());
    });
}
