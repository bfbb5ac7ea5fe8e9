//! Edits that reorder, remove, rename or widen the columns of a state. The input cannot be read again, so only
//! the migrated state has the past.

use crate::support::landing::{net_rows, newest_manifest};
use crate::support::outside::{Life, Outside};
use crate::support::pipeline::{LIMIT, SECOND, assert_same, for_seeds, plan, within};
use arrow::array::{Int64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, SchemaRef, TimeUnit};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySource;
use highwater::connector::{Context, Source, Split, SplitStart};
use highwater::error::{Error, Result};
use highwater::runtime::Workers;
use highwater::time::SystemClock;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::{Fault, Faults, Operation, Store};
use highwater_checkpoint::sweep::sweep;
use highwater_plan::{Interval, Tick, WEIGHT};
use highwater_runtime::{Environment, Maintenance, StartOptions, start_with};
use highwater_testkit::depth;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::time::Duration;

const ROWS_PER_EPOCH: u64 = 10;
const NEVER: i64 = i64::MAX / 2;

/// In a query, `[old|new]` is an edit that can be undone, and `{old|new}` one that removes or adds the column `extra`.
const GROUPS: &str = "SELECT a, b, [sum(x) AS v, max(y) AS w|max(y) AS w, sum(x) AS v], {min(e)|0} AS extra";
const JOINED: &str = "SELECT l.a, l.b, l.x AS v, r.y AS w, {l.e + r.e|0} AS extra";
const EQUAL_KEYS: &str = "[l.a = r.a AND l.b = r.b|l.b = r.b AND l.a = r.a]";
const RANKED: &str =
    "SELECT a, b, x AS v, y AS w, {e|0} AS extra FROM (SELECT *, row_number() OVER (PARTITION BY [a, b|b, a]";
const EXPIRING: &str = "SET 'state_ttl' = '60 s';";
const FORGETTING: &str = "SET 'table.exec.state.ttl' = '1 d';";

#[derive(Clone, Copy)]
enum Edit {
    Reorder,
    Remove,
    Widen,
    MoveTableColumns,
}

/// A query, and the edits that were made to it and its tables.
#[derive(Clone, Default)]
struct Definition {
    is_from_now: bool,
    settings: String,
    template: String,
    is_reordered: bool,
    is_removed: bool,
    is_widened: bool,
    has_moved_columns: bool,
}

impl Definition {
    fn apply(&mut self, edit: Edit) {
        match edit {
            Edit::Reorder => self.is_reordered ^= true,
            Edit::Remove => self.is_removed = true,
            Edit::Widen => self.is_widened = true,
            Edit::MoveTableColumns => self.has_moved_columns ^= true,
        }
    }

    fn columns(&self) -> [&'static str; 6] {
        if self.has_moved_columns { ["y", "b", "x", "id", "e", "a"] } else { ["e", "id", "a", "b", "x", "y"] }
    }

    fn text(&self) -> String {
        let integer = if self.is_widened { "BIGINT" } else { "INT" };
        let columns = self.columns().map(|name| format!("{name} {integer}")).join(", ");
        let columns = format!("{columns}, ts TIMESTAMP(6), WATERMARK FOR ts AS ts - INTERVAL '12' SECOND");
        let query = choose(&choose(&self.template, ['[', ']'], self.is_reordered), ['{', '}'], self.is_removed);
        format!(
            "SET 'checkpoint_store' = 'memory'; SET 'unbounded_state' = 'true'; {}
             CREATE TABLE t ({columns}) WITH ('connector' = 'memory');
             CREATE TABLE u ({columns}) WITH ('connector' = 'memory');
             CREATE TABLE bounded ({columns}) WITH ('connector' = 'memory');
             CREATE TABLE keyed ({columns}, PRIMARY KEY (a, b) NOT ENFORCED) WITH ('connector' = 'memory');
             CREATE TABLE out (extra BIGINT, a BIGINT, b BIGINT, v BIGINT, w BIGINT) WITH ('connector' = 'memory');
             INSERT INTO out SELECT extra, a, b, v, w FROM ({query});",
            self.settings
        )
    }
}

/// Replaces each pair of alternatives between the `brackets` by the new or the old one.
fn choose(template: &str, brackets: [char; 2], is_new: bool) -> String {
    let parts = template.split(brackets).enumerate();
    parts.map(|(n, part)| if n % 2 == 0 { part } else { part.split('|').nth(is_new.into()).unwrap() }).collect()
}

/// A source that cannot be read again. It is planned as an unbounded one, so that queries get their streaming operators.
struct Stream {
    rows: MemorySource,
    is_bounded: Arc<AtomicBool>,
}

impl Source for Stream {
    fn wrapped(&self) -> Option<&dyn Source> {
        Some(&self.rows)
    }

    fn schema(&self) -> SchemaRef {
        self.rows.schema()
    }

    fn bounded(&self) -> bool {
        self.is_bounded.load(SeqCst)
    }

    fn can_reread(&self, _: &str) -> bool {
        false
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        self.rows.splits(context)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        self.rows.open(splits, context)
    }
}

/// Crashes a run that writes more than this number of manifests.
struct CommitLimit(AtomicI64);

impl Faults for CommitLimit {
    fn before(&self, operation: Operation, path: &str) -> Option<Fault> {
        let writes_manifest = matches!(operation, Operation::Create) && path.contains("/manifest-");
        (writes_manifest && self.0.fetch_sub(1, SeqCst) <= 0).then_some(Fault::Crash)
    }

    fn after(&self, _: Operation, _: &str) -> Option<Fault> {
        None
    }
}

/// Random input, a store and an exactly-once sink.
struct Pipeline {
    input: Vec<[i64; 6]>,
    outside: Arc<Outside>,
}

impl Pipeline {
    fn new(rng: &mut StdRng) -> Self {
        // few values, so that rows become equal when a column is removed
        let input =
            (0..2 * depth(130, 240)).map(|_| [5, 4, 3, 3, 9, 5].map(|values| rng.random_range(0..values))).collect();
        Pipeline { input, outside: Outside::new() }
    }

    fn source(&self, table: &str, definition: &Definition) -> MemorySource {
        let (first, second) = self.input.split_at(self.input.len() / 2);
        let rows = match table {
            "t" => first,
            "bounded" => &first[..first.len() / 2],
            _ => second,
        };
        let column = |name: &'static str| {
            let value = |(id, row): (i64, &[i64; 6])| match name {
                "id" => id,
                "ts" => id * SECOND,
                WEIGHT if row[5] == 0 => -1,
                WEIGHT => 1,
                _ => row["abxye".find(name).unwrap()],
            };
            let data_type = match name {
                "ts" => DataType::Timestamp(TimeUnit::Microsecond, None),
                _ if definition.is_widened || name == WEIGHT => DataType::Int64,
                _ => DataType::Int32,
            };
            let values = Int64Array::from_iter_values((0..).zip(rows).map(value));
            let is_required = table == "keyed" && ["a", "b", WEIGHT].contains(&name);
            (name, cast(&values, &data_type).unwrap(), !is_required)
        };
        let columns = definition.columns().into_iter().chain(["ts", WEIGHT]).map(column);
        let changes = RecordBatch::try_from_iter_with_nullable(columns).unwrap();
        let rows = changes.project(&Vec::from_iter(0..changes.num_columns() - 1)).unwrap();
        if table == "keyed" {
            return MemorySource::new(rows.schema(), vec![changes], 1).of_newest_rows();
        }
        MemorySource::new(rows.schema(), vec![rows], 1)
    }

    /// Runs `definition` on a random number of workers. It is killed after so many `commits` or `requests` to the store and the sink.
    fn run(&self, definition: &Definition, commits: i64, requests: i64, rng: &mut StdRng) {
        self.try_run(definition, commits, requests, rng)
            .unwrap_or_else(|error| panic!("{error:?}\n{}", definition.text()));
        let store = self.outside.store();
        sweep(&store, &mut Log::read(&store).unwrap(), 1, &[], i64::MAX, Duration::ZERO).unwrap();
    }

    fn try_run(&self, definition: &Definition, commits: i64, requests: i64, rng: &mut StdRng) -> Result<()> {
        let life = Life::new(&self.outside, requests, 0);
        let is_planned = Arc::new(AtomicBool::new(false));
        let mut connectors = Builtin::default().with_sink("out", life.sink());
        for table in ["t", "u", "keyed", "bounded"] {
            let is_bounded = if table == "bounded" { Arc::new(true.into()) } else { Arc::clone(&is_planned) };
            connectors =
                connectors.with_source(table, Arc::new(Stream { rows: self.source(table, definition), is_bounded }));
        }
        let text = definition.text();
        let mut plan = plan(&text, &connectors);
        is_planned.store(true, SeqCst);
        plan.settings.tick = Tick::Rows(ROWS_PER_EPOCH);
        plan.settings.checkpoint_interval = Some(Interval::Epochs(if commits == NEVER { 100 } else { 1 }));
        let limit = Arc::new(CommitLimit(commits.into()));
        let environment = Environment {
            store: Some(Store::faulty(life.store(), Arc::clone(&limit) as Arc<dyn Faults>)),
            maintenance: Maintenance {
                deltas_min: rng.random_range(1..12),
                merge_every: rng.random_range(2..5),
                ..Maintenance::default()
            },
            start_options: StartOptions { from_now: definition.is_from_now, ..StartOptions::default() },
            ..Environment::new(Arc::new(SystemClock::default()))
        };
        let workers = Workers::Threads(rng.random_range(1..4));
        within(LIMIT, &text, move || {
            let is_killed = || life.over() || limit.0.load(SeqCst) < 0;
            let running = start_with(plan, workers, environment).unwrap();
            while !running.finished() {
                if is_killed() {
                    running.control().fail(Error::internal("killed"));
                }
                std::thread::sleep(Duration::from_millis(1));
            }
            running.wait().1.or_else(|error| if is_killed() { Ok(()) } else { Err(error) })
        })
    }

    /// Runs `definition` to the end of the input, and returns the net rows of the sink without the column `extra`.
    fn finish(&self, definition: &Definition, rng: &mut StdRng) -> Vec<String> {
        self.run(definition, NEVER, NEVER, rng);
        let mut published = self.outside.published("out");
        published.iter_mut().for_each(|rows| drop(rows.remove_column(0)));
        net_rows(&published)
    }

    fn fresh(&self, definition: &Definition, rng: &mut StdRng) -> Vec<String> {
        let in_memory = format!("SET 'state_memory' = '1 GiB'; {}", definition.settings);
        let definition = Definition { settings: in_memory, ..definition.clone() };
        Pipeline { input: self.input.clone(), outside: Outside::new() }.finish(&definition, rng)
    }
}

/// Applies all edits to a query in a random order, and compares the output with that of a fresh run of the last definition.
fn check_edits(settings: &str, template: &str) {
    for_seeds(1, |rng| {
        let pipeline = Pipeline::new(rng);
        let mut definition =
            Definition { settings: settings.to_owned(), template: template.to_owned(), ..Definition::default() };
        pipeline.run(&definition, 4, NEVER, rng);
        let mut edits = [Edit::Reorder, Edit::Remove, Edit::Widen, Edit::MoveTableColumns];
        edits.shuffle(rng);
        for together in edits.chunks(depth(2, 1)) {
            together.iter().for_each(|edit| definition.apply(*edit));
            // The sink keeps the old values of `extra`.
            definition.is_from_now = definition.is_removed;
            // after an early kill, the next run migrates over these edits, too
            let requests = if rng.random_bool(0.3) { rng.random_range(5..50) } else { NEVER };
            pipeline.run(&definition, rng.random_range(1..5), requests, rng);
        }
        let expected = pipeline.fresh(&definition, rng);
        assert!(!expected.is_empty(), "{template}");
        assert_same(&pipeline.finish(&definition, rng), &expected, template);
    });
}

/// Declares a test for each query.
macro_rules! edits_keep_state {
    ($($(#[$attribute:meta])* $name:ident: $settings:expr, $template:literal;)*) => {
        mod edits_keep_the_state_of {
            use super::*;
            $(#[test]
            $(#[$attribute])*
            fn $name() {
                check_edits($settings, &expand($template));
            })*
        }
    };
}

fn expand(template: &str) -> String {
    let parts = [("$GROUPS", GROUPS), ("$JOINED", JOINED), ("$EQUAL_KEYS", EQUAL_KEYS), ("$RANKED", RANKED)];
    parts.iter().fold(template.to_owned(), |text, (name, part)| text.replace(name, part))
}

edits_keep_state! {
    updating_aggregates: "", "$GROUPS FROM t GROUP BY [a, b|b, a]";
    #[ignore = "slow"]
    global_aggregates: "", "SELECT 1 AS a, 2 AS b, [sum(x) AS v, count(y) AS w|count(y) AS w, sum(x) AS v], {min(e)|0} AS extra FROM t";
    expiring_aggregates: EXPIRING, "$GROUPS FROM t GROUP BY [a, b|b, a]";
    forgetting_aggregates: FORGETTING, "$GROUPS FROM t GROUP BY [a, b|b, a]";
    #[ignore = "slow"]
    aggregates_with_an_added_call: "", "SELECT a, b, {0|max(e)} AS extra, sum([x|z]) AS v, count(*) AS w
        FROM (SELECT a, b, e, [x|x AS z] FROM t) GROUP BY a, b";
    aggregates_of_changes: "", "SELECT x AS a, y AS b, [sum(id) AS v, count(a) AS w|count(a) AS w, sum(id) AS v], {sum(e)|0} AS extra
        FROM keyed GROUP BY [x, y|y, x]";
    #[ignore = "slow"]
    nested_aggregates: "", "SELECT a, 0 AS b, max(v) AS v, sum(w) AS w, {sum(extra)|0} AS extra
        FROM ($GROUPS FROM t GROUP BY [a, b|b, a]) GROUP BY a";
    tumbling_windows: "", "SELECT a, b, [count(DISTINCT x) AS v, sum(y) AS w|sum(y) AS w, count(DISTINCT x) AS v], {min(e)|0} AS extra
        FROM TUMBLE(t, ts, INTERVAL '70' SECOND) GROUP BY window_start, window_end, [a, b|b, a]";
    #[ignore = "slow"]
    hopping_windows: "", "$GROUPS FROM HOP(t, ts, INTERVAL '5' SECOND, INTERVAL '80' SECOND) GROUP BY window_start, window_end, [a, b|b, a]";
    #[ignore = "slow"]
    cumulating_windows: "", "$GROUPS FROM CUMULATE(t, ts, INTERVAL '20' SECOND, INTERVAL '100' SECOND)
        GROUP BY window_start, window_end, [a, b|b, a]";
    sessions: "", "$GROUPS FROM SESSION(TABLE t PARTITION BY [a, b|b, a], DESCRIPTOR(ts), INTERVAL '25' SECOND)
        GROUP BY window_start, window_end, [a, b|b, a]";
    rows_of_sessions: "", "SELECT a, b, x AS v, CAST(extract(SECOND FROM window_start) AS BIGINT) AS w, {e|0} AS extra
        FROM SESSION(TABLE t PARTITION BY [a, b|b, a], DESCRIPTOR(ts), INTERVAL '25' SECOND)";
    distinct: "", "SELECT DISTINCT [a, b, x AS v|x AS v, b, a], y AS w, 0 AS extra FROM t";
    tables_with_a_key: "", "SELECT a, b, x AS v, y AS w, {e|0} AS extra FROM keyed";
    joins: "", "$JOINED FROM t l JOIN u r ON $EQUAL_KEYS";
    #[ignore = "slow"]
    outer_joins_of_changes: "", "$JOINED FROM t l LEFT JOIN keyed r ON $EQUAL_KEYS";
    #[ignore = "slow"]
    expiring_joins: EXPIRING, "$JOINED FROM t l JOIN u r ON $EQUAL_KEYS";
    forgetting_joins: FORGETTING, "$JOINED FROM t l LEFT JOIN keyed r ON $EQUAL_KEYS";
    joins_with_a_bounded_table: "", "$JOINED FROM t l LEFT JOIN bounded r ON $EQUAL_KEYS";
    #[ignore = "slow"]
    window_joins: "", "$JOINED FROM TUMBLE(t, ts, INTERVAL '50' SECOND) l JOIN TUMBLE(u, ts, INTERVAL '50' SECOND) r
        ON l.window_start = r.window_start AND l.window_end = r.window_end AND $EQUAL_KEYS";
    interval_joins: "", "$JOINED FROM t l LEFT JOIN u r ON $EQUAL_KEYS AND r.ts BETWEEN l.ts - INTERVAL '30' SECOND AND l.ts";
    temporal_joins: "", "$JOINED FROM t l LEFT JOIN keyed FOR SYSTEM_TIME AS OF l.ts AS r ON $EQUAL_KEYS";
    top_n: "", "$RANKED ORDER BY x DESC, y) AS n FROM t) WHERE n <= 3";
    #[ignore = "slow"]
    top_n_of_windows: "", "$RANKED, window_start, window_end ORDER BY x, id) AS n FROM TUMBLE(t, ts, INTERVAL '70' SECOND)) WHERE n <= 2";
    first_rows_by_event_time: "", "$RANKED, x ORDER BY ts) AS n FROM t) WHERE n = 1";
    #[ignore = "slow"]
    first_rows_by_arrival: FORGETTING, "$RANKED, x ORDER BY PROCTIME()) AS n FROM t) WHERE n = 1";
    #[ignore = "slow"]
    last_rows: FORGETTING, "$RANKED, x ORDER BY ts DESC) AS n FROM t) WHERE n = 1";
    window_functions: "", "SELECT a, b, max(x) OVER (PARTITION BY [a, b|b, a] ORDER BY ts) AS v,
        sum(y) OVER (PARTITION BY [a, b|b, a] ORDER BY ts ROWS 2 PRECEDING) AS w, {e|0} AS extra FROM t";
    readers_of_a_ranking_with_ties: "", "SELECT 0 AS a, 0 AS b, sum(id) AS v, sum(y + e) AS w, 0 AS extra
        FROM (SELECT *, row_number() OVER (PARTITION BY a ORDER BY x) AS n FROM keyed) WHERE n = 1";
}

#[test]
fn an_aggregate_that_is_added_from_now_counts_from_the_edit() {
    let query = |added: &str| {
        let template = format!("SELECT a, b, {added} AS v, sum(x) AS w, 0 AS extra FROM t GROUP BY a, b");
        Definition { template, ..Definition::default() }
    };
    for_seeds(2, |rng| {
        let pipeline = Pipeline::new(rng);
        pipeline.run(&query("0"), 5, NEVER, rng);
        let read = newest_manifest(&pipeline.outside.store()).unwrap().sources[0].splits[0].start.position.unwrap();
        let expected = pipeline.fresh(&query(&format!("count(y) FILTER (WHERE id >= {read})")), rng);
        let added = Definition { is_from_now: true, ..query("count(y)") };
        assert_same(&pipeline.finish(&added, rng), &expected, "an added count");
    });
}

/// The sink cannot be corrected, so the sums are not recomputed. They would get retractions of rows that they have never counted.
#[test]
fn a_ranking_with_ties_is_not_migrated_if_its_reader_keeps_the_old_rows() {
    let template = expand(
        "SELECT a, b, sum(v) AS v, sum(w) AS w, {sum(extra)|0} AS extra FROM ($RANKED ORDER BY x) AS n FROM t) WHERE n = 1) GROUP BY a, b",
    );
    for_seeds(1, |rng| {
        let pipeline = Pipeline::new(rng);
        let mut definition = Definition { template: template.clone(), ..Definition::default() };
        pipeline.run(&definition, 2, NEVER, rng);
        definition.apply(Edit::Remove);
        let error = format!("{:?}", pipeline.try_run(&definition, NEVER, NEVER, rng).unwrap_err());
        assert!(error.contains("--from-now"), "{error}");
    });
}
