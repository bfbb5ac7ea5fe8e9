//! Steps with two phases, compared with one worker, where they have one.

use super::recovery::run_in_changing_lives;
use crate::support::landing::Run;
use crate::support::pipeline::{Shape, Table, assert_same, for_seeds, plan, random_state_memory, run};
use highwater::connector::builtin::Builtin;
use highwater::time::SystemClock;
use highwater_checkpoint::store::Store;
use rand::RngExt;
use rand::rngs::StdRng;
use std::sync::Arc;

/// Updating rows with many ties.
const TOTALS: &str = "(SELECT n % 50 AS k, word, count(*) AS c, max(ts) AS latest FROM t GROUP BY n % 50, word)";

const TUMBLE: &str = "TUMBLE(t, ts, INTERVAL '10' SECOND)";
const HOP: &str = "HOP(t, ts, INTERVAL '4' SECOND, INTERVAL '10' SECOND)";
const CUMULATE: &str = "CUMULATE(t, ts, INTERVAL '5' SECOND, INTERVAL '20' SECOND)";

/// Those with a partition by `k` or `latest` get too many partitions after some epochs, and recall their first phase.
fn rankings() -> Vec<String> {
    let ranked =
        |call: &str, window: &str| format!("SELECT *, {call} OVER ({window}) AS r FROM {TOTALS} QUALIFY r <= 3");
    vec![
        format!("SELECT * FROM {TOTALS} ORDER BY c DESC, latest LIMIT 4 OFFSET 2"),
        format!("SELECT c FROM {TOTALS} ORDER BY c DESC LIMIT 5"),
        // The input of these is no projection of the aggregate's state, so checkpoints store it.
        format!("SELECT k, c * k AS score FROM {TOTALS} WHERE c % 3 > 0 ORDER BY score LIMIT 5"),
        format!("SELECT k, c FROM {TOTALS} WHERE c % 3 > 0 QUALIFY row_number() OVER (PARTITION BY k ORDER BY c) = 1"),
        "SELECT id, n FROM newest ORDER BY n LIMIT 3".to_owned(),
        ranked("row_number()", "PARTITION BY k > 0 ORDER BY latest DESC"),
        ranked("row_number()", "PARTITION BY k ORDER BY c DESC"),
        ranked("rank()", "ORDER BY c DESC"),
        ranked("rank()", "PARTITION BY k ORDER BY c"),
        ranked("dense_rank()", "PARTITION BY word ORDER BY c DESC"),
    ]
}

/// Those with the key `n % 300` recall their first phase.
fn distinct_counts() -> Vec<String> {
    let calls =
        "count(DISTINCT n % 40) AS a, avg(ratio) AS b, count(DISTINCT word) FILTER (WHERE n > 0) AS c, min(price) AS d";
    let mut queries = Vec::new();
    for windows in [TUMBLE, HOP, CUMULATE] {
        queries.push(format!("SELECT {calls} FROM {windows} GROUP BY window_start, window_end"));
        for key in ["word", "n % 300"] {
            queries.push(format!(
                "SELECT window_end, count(DISTINCT ratio) AS a, {key} AS k, count(*) AS b FROM {windows} GROUP BY window_start, window_end, {key}"
            ));
        }
    }
    queries
}

fn temporal_joins() -> Vec<String> {
    let columns = "a.word, a.ts, b.n";
    vec![
        format!("SELECT {columns} FROM t a ASOF LEFT JOIN t b MATCH_CONDITION (a.ts > b.ts) ON a.word = b.word"),
        format!("SELECT /*+ BROADCAST(b) */ {columns} FROM t a ASOF JOIN t b MATCH_CONDITION (a.ts >= b.ts)"),
        format!(
            "SELECT /*+ BROADCAST(newest) */ {columns} FROM t a
             LEFT JOIN newest FOR SYSTEM_TIME AS OF a.ts AS b ON abs(a.n) % 16 = b.id AND b.n > a.n"
        ),
    ]
}

fn definition(table: &Table, query: &str, state_memory: Option<u64>) -> String {
    format!(
        "SET 'state_memory' = '{}'; {} {} CREATE TABLE out WITH ('connector' = 'memory') AS {query};",
        state_memory.unwrap_or(1 << 30),
        table.ddl(),
        table.newest_ddl()
    )
}

fn random_table(rng: &mut StdRng) -> Table {
    let mut tables = std::iter::repeat_with(|| Table::random(rng));
    let table = tables.find(|table| table.splits.len() > 1 && table.rows().count() > 300).unwrap();
    // The cost of a run is in its epochs.
    Table { tick: table.tick.max(20), ..table }
}

fn check_shapes(queries: &[String]) {
    for_seeds(1, |rng| {
        for (number, query) in queries.iter().enumerate() {
            let table = random_table(rng);
            let text = definition(&table, query, None);
            let connectors = Builtin::default().with_source("t", table.source()).with_source("newest", table.newest());
            let planned = plan(&text.replace("'memory') AS", "'blackhole') AS"), &connectors);
            assert!((0..planned.steps.len()).any(|id| planned.first_phase(id).is_some()), "{query}");

            let (expected, on_one) = run(&text, &table, Shape::Threads(1));
            let (found, on_three) = run(&text, &table, Shape::Threads(3));
            assert_same(&found, &expected, query);
            assert_eq!(on_three.late_rows(), on_one.late_rows(), "{query}");
            if number.is_multiple_of(3) {
                assert_same(&run(&text, &table, Shape::Processes(2, 2)).0, &expected, query);
            }
        }
    });
}

/// Each life has its own number of workers and its own budget, so the state is written and read with and without a first phase.
fn check_lives(queries: &[String]) {
    for_seeds(1, |rng| {
        for query in queries {
            let table = random_table(rng);
            let (expected, _) = run(&definition(&table, query, None), &table, Shape::Threads(1));
            let budgets: [_; 5] = std::array::from_fn(|_| random_state_memory(rng).filter(|_| rng.random()));
            let text_of = |life: u32| definition(&table, query, budgets[life as usize % budgets.len()]);
            let (found, _) = run_in_changing_lives(rng, &table, &text_of, &mut |rng| rng.random_range(1..4), &|_| {
                Arc::new(SystemClock::default())
            });
            assert_same(&found, &expected, query);
        }
    });
}

#[test]
fn rankings_emit_the_changes_of_one_worker() {
    check_shapes(&rankings());
}

#[test]
fn distinct_counts_are_those_of_one_worker() {
    check_shapes(&distinct_counts());
}

#[test]
fn broadcast_joins_give_the_rows_of_one_worker() {
    check_shapes(&temporal_joins());
}

#[test]
fn rankings_survive_crashes_rescales_and_spills() {
    check_lives(&rankings());
}

#[test]
fn distinct_counts_survive_crashes_rescales_and_spills() {
    check_lives(&distinct_counts());
}

#[test]
fn broadcast_joins_survive_crashes_rescales_and_spills() {
    check_lives(&temporal_joins());
}

/// A stream with one currency, whose windows stay open and whose rows wait, and a table with so many `rates`.
fn generated(splits: usize, rates: usize, query: &str) -> String {
    format!(
        "SET 'unbounded_state' = 'true'; SET 'tick' = '20 ms'; SET 'checkpoint_interval' = '2 epochs';
         CREATE TABLE sales (buyer BIGINT, currency BIGINT, at TIMESTAMP(3), WATERMARK FOR at AS at - INTERVAL '30' DAY) WITH (
           'connector' = 'datagen', 'rows-per-second' = '20000', 'splits' = '{splits}', 'fields.currency.min' = '1',
           'fields.currency.max' = '1', 'fields.buyer.min' = '1', 'fields.buyer.max' = '1000000000');
         CREATE TABLE rates (currency BIGINT, at TIMESTAMP(3), WATERMARK FOR at AS at, PRIMARY KEY (currency) NOT ENFORCED) WITH (
           'connector' = 'datagen', 'number-of-rows' = '{rates}', 'fields.currency.min' = '1', 'fields.currency.max' = '3');
         CREATE TABLE ignored WITH ('connector' = 'blackhole') AS {query};"
    )
}

/// The number of workers that have a good share of the state of the last step whose name begins with `step`, once that has `bytes`.
fn workers_with_state(run: &Run, step: &str, bytes: u64) -> usize {
    let sizes = || {
        let steps = run.running.metrics().facts().steps;
        let step = steps.iter().rfind(|facts| facts.name.starts_with(step)).unwrap();
        Vec::from_iter(step.workers.iter().map(|worker| worker.state_bytes))
    };
    run.wait_until("a large state", || sizes().iter().sum::<u64>() > bytes);
    sizes().iter().filter(|size| **size > bytes / 16).count()
}

const ENRICHED: &str =
    "s.buyer, r.at FROM sales s JOIN rates FOR SYSTEM_TIME AS OF s.at AS r ON s.currency = r.currency";

#[test]
fn all_workers_share_the_state_of_one_key_before_and_after_a_restart() {
    for (step, query) in [
        ("first", "SELECT buyer, count(*) AS c FROM sales GROUP BY buyer ORDER BY c DESC LIMIT 10"),
        (
            "count",
            "SELECT count(DISTINCT buyer) AS c FROM TUMBLE(sales, at, INTERVAL '9' DAY) GROUP BY window_start, window_end",
        ),
        ("join", &format!("SELECT {ENRICHED}")),
    ] {
        let store = Store::in_memory("phases");
        for bytes in [200_000, 800_000] {
            let run = Run::start(&generated(3, 20, query), 3, Some(&store));
            assert_eq!(workers_with_state(&run, step, bytes), 3, "{query}");
            run.stop();
        }
    }
}

#[test]
fn only_a_hint_broadcasts_many_versions_or_to_workers_without_splits() {
    for (splits, rates, hint, expected) in
        [(3, 20_000, "", 1), (1, 20, "", 1), (3, 20_000, "/*+ BROADCAST(r) */", 3), (3, 20, "/*+ BROADCAST(s) */", 3)]
    {
        let run = Run::start(&generated(splits, rates, &format!("SELECT {hint} {ENRICHED}")), 3, None);
        // The worker of the currency counts all rows as its input, unless they are joined where they are read.
        let counts = || {
            let steps = run.running.metrics().facts().steps;
            let join = steps.iter().rfind(|facts| facts.name.starts_with("join")).unwrap();
            Vec::from_iter(join.workers.iter().map(|worker| worker.rows_in))
        };
        run.wait_until("the versions and some rows", || counts().iter().sum::<u64>() > rates as u64 + 15_000);
        let before = counts();
        run.wait_until("more rows", || counts().iter().sum::<u64>() > before.iter().sum::<u64>() + 6_000);
        let busy = counts().iter().zip(&before).filter(|(now, before)| now > before).count();
        assert_eq!(busy, expected, "{splits} splits, {rates} rates {hint}");
        run.stop();
    }
}

#[test]
fn explain_names_two_phases_and_the_steps_of_one_worker() {
    let totals = "(SELECT buyer, count(*) AS c FROM sales GROUP BY buyer)";
    let windows = "TUMBLE(sales, at, INTERVAL '1' DAY) GROUP BY window_start, window_end";
    let unbounded = "s.buyer FROM sales s ASOF JOIN sales r MATCH_CONDITION (s.at > r.at) ON s.currency = r.currency";
    for (query, note) in [
        (format!("SELECT * FROM {totals} ORDER BY c LIMIT 10"), Some("\"first 10 rows\" has two phases: ")),
        (
            format!("SELECT * FROM {totals} ORDER BY c LIMIT 5000"),
            Some("\"first 5000 rows\" has no key, so one worker"),
        ),
        (
            format!("SELECT count(DISTINCT buyer) AS c FROM {windows}"),
            Some("\"count in windows of 1day\" has two phases"),
        ),
        (format!("SELECT median(buyer) AS c FROM {windows}"), Some("so one worker processes all its rows")),
        (format!("SELECT sum(buyer) AS c FROM {windows}"), None),
        (format!("SELECT {ENRICHED}"), Some("broadcasts its versions to all workers while there are few")),
        (format!("SELECT {unbounded}"), None),
        (format!("SELECT /*+ BROADCAST(s) */ {unbounded}"), None),
        (format!("SELECT /*+ BROADCAST(r) */ {unbounded}"), Some("broadcasts its versions to all workers\n")),
    ] {
        let explained = plan(&generated(3, 20, &query), &Builtin::default()).explain_text();
        assert!(note.map_or(!explained.contains("note:"), |note| explained.contains(note)), "{explained}");
    }
}

#[test]
fn the_hint_does_not_change_the_fingerprint() {
    let fingerprint =
        |hint| plan(&generated(3, 20, &format!("SELECT {hint} {ENRICHED}")), &Builtin::default()).fingerprint();
    assert_eq!(fingerprint("/*+ BROADCAST(r) */"), fingerprint(""));
}
