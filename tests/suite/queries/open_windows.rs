//! Windows with `EMIT CHANGES`: their results at each epoch, their state, and what is refused.

use crate::support::landing::Run;
use crate::support::pipeline::windows;
use highwater::connector::builtin::Builtin;
use highwater::connector::extensions::Extensions;
use highwater::error::Result;
use highwater::plan::Plan;
use highwater::sql::Text;
use highwater::testing::{self, Options};
use highwater_plan::{Choices, Rules};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::Write;
use std::num::NonZeroUsize;

/// A kind of windows, with its lengths in seconds.
#[derive(Clone, Copy)]
enum Kind {
    Tumble(i64),
    Hop(i64, i64),
    Cumulate(i64, i64),
    Session(i64),
}

const KINDS: [Kind; 4] = [Kind::Tumble(7), Kind::Hop(2, 9), Kind::Cumulate(3, 12), Kind::Session(4)];

impl Kind {
    /// The view `counts` over table `t`. Its sum of doubles is retracted correctly only if a restore rounds as the first run did.
    fn view(self) -> String {
        let (function, lengths) = match self {
            Kind::Tumble(size) => ("tumble", vec![size]),
            Kind::Hop(slide, size) => ("hop", vec![slide, size]),
            Kind::Cumulate(step, size) => ("cumulate", vec![step, size]),
            Kind::Session(gap) => ("session", vec![gap]),
        };
        let lengths = Vec::from_iter(lengths.iter().map(|seconds| format!("INTERVAL '{seconds}' SECOND"))).join(", ");
        format!(
            "CREATE VIEW counts AS
             SELECT window_start AS s, window_end AS e, k, sum(v) AS total, count(DISTINCT v) AS n, sum(v / 7e0) AS f
             FROM {function}(t, ts, {lengths}) GROUP BY window_start, window_end, k;"
        )
    }

    /// The start and the end of each window of a row at `time`, before sessions are merged.
    fn windows_of(self, time: i64) -> Vec<(i64, i64)> {
        match self {
            Kind::Tumble(size) => Kind::Hop(size, size).windows_of(time),
            Kind::Hop(slide, size) => {
                windows(time, size, slide).into_iter().map(|start| (start, start + size)).collect()
            }
            Kind::Cumulate(step, size) => {
                let start = time / size * size;
                (time + 1..=start + size).filter(|end| end % step == 0).map(|end| (start, end)).collect()
            }
            Kind::Session(gap) => vec![(time, time + gap)],
        }
    }
}

/// The values of each key, start and end.
type Groups = BTreeMap<(i64, i64, i64), Vec<i64>>;

/// Adds the rows of an epoch that begins at the watermark `mark`. Each has a key, a value and a time.
fn add_epoch(groups: &mut Groups, kind: Kind, rows: &[[i64; 3]], mark: i64) {
    let mut open: Groups = groups.extract_if(.., |(_, _, end), _| *end > mark).collect();
    for &[key, value, time] in rows {
        kind.windows_of(time)
            .into_iter()
            .for_each(|(start, end)| open.entry((key, start, end)).or_default().push(value));
    }
    let mut open = open.into_iter().peekable();
    while let Some(((key, start, mut end), mut values)) = open.next() {
        while let Some(((.., later), more)) =
            open.next_if(|(next, _)| matches!(kind, Kind::Session(_)) && next.0 == key && next.1 < end)
        {
            end = end.max(later);
            values.extend(more);
        }
        if end > mark {
            groups.insert((key, start, end), values);
        }
    }
}

/// Queries over `counts`, each with a window and two numbers.
const QUERIES: [&str; 5] = [
    "SELECT s, e, k AS a, 100 * total + n AS b FROM counts WHERE f >= 0",
    "SELECT s, e, k AS a, r AS b FROM (SELECT *, row_number() OVER (PARTITION BY s, e ORDER BY total DESC, k, f) AS r FROM counts) WHERE r <= 2",
    "SELECT s, e, count(*) AS a, sum(total) AS b FROM counts GROUP BY s, e",
    "SELECT c.s, c.e, k AS a, best AS b FROM counts c
     JOIN (SELECT s, e, max(total) AS best FROM counts GROUP BY s, e) m ON c.s = m.s AND c.e = m.e AND total >= best",
    "SELECT s, e, k AS a, total AS b FROM counts WHERE total % 2 = 0",
];

const ALL: [usize; 5] = [0, 1, 2, 3, 4];

/// The rows of these [`QUERIES`], as SQL.
fn recompute(groups: &Groups, queries: &[usize]) -> String {
    let mut windows: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (&(key, start, end), values) in groups {
        let distinct = (0..10).filter(|value| values.contains(value)).count() as i64;
        windows.entry((start, end)).or_default().push((Reverse(values.iter().sum::<i64>()), key, distinct));
    }
    let mut lines = Vec::new();
    for ((start, end), mut results) in windows {
        results.sort();
        let mut add = |query: usize, a: i64, b: i64| {
            if queries.contains(&query) {
                lines.push(format!("('{query} {start} {end} {a} {b}')"));
            }
        };
        add(2, results.len() as i64, results.iter().map(|(total, ..)| total.0).sum());
        for (rank, &(Reverse(total), key, distinct)) in (1..).zip(&results) {
            add(0, key, 100 * total + distinct);
            for (query, b, passes) in
                [(1, rank, rank <= 2), (3, total, Reverse(total) == results[0].0), (4, total, total % 2 == 0)]
            {
                if passes {
                    add(query, key, b);
                }
            }
        }
    }
    lines.join(", ")
}

const COLUMNS: &str =
    "k BIGINT, v BIGINT, time BIGINT, ts AS to_timestamp_seconds(time), WATERMARK FOR ts AS ts - INTERVAL '3' SECOND";

/// The pipeline that writes these [`QUERIES`] to the table `out`.
fn pipeline(kind: Kind, queries: &[usize], source: &str, clauses: &str) -> String {
    let insert = |number: &usize| {
        let query = QUERIES[*number];
        format!(
            "INSERT INTO out SELECT concat_ws(' ', {number}, to_unixtime(s), to_unixtime(e), a, b) FROM ({query}) {clauses};"
        )
    };
    let inserts: String = queries.iter().map(insert).collect();
    format!(
        "CREATE TABLE t ({COLUMNS}) WITH ({source}); CREATE TABLE out (line STRING) WITH ('connector' = 'memory'); {} {inserts}",
        kind.view()
    )
}

/// Runs random epochs, also shuffled, on several workers, and with crashes after which their number changes. With an odd seed all state spills.
fn check_each_epoch(kind: Kind, queries: &[usize], seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let lateness = rng.random_range(0..4);
    let mut sql = pipeline(
        kind,
        queries,
        "'connector' = 'memory'",
        &format!("EMIT CHANGES ALLOWED LATENESS INTERVAL '{lateness}' SECOND"),
    );
    if seed % 2 == 1 {
        sql.insert_str(0, "SET 'state_memory' = '0';");
    }
    let mut groups = Groups::new();
    let mut mark = 0;
    let mut now = 100;
    for _ in 0..highwater_testkit::depth(6, 30) {
        now += rng.random_range(0..5);
        let row = |_| [rng.random_range(0..3), rng.random_range(0..10), now - rng.random_range(0..14)];
        let rows: Vec<[i64; 3]> = (0..6).map(row).collect();
        add_epoch(&mut groups, kind, &rows, mark);
        mark = rows.iter().map(|[.., time]| time - 3 - lateness).fold(mark, i64::max);
        let rows = Vec::from_iter(rows.iter().map(|[key, value, time]| format!("({key}, {value}, {time})"))).join(", ");
        sql.push_str(&format!(
            "\nINSERT INTO t VALUES {rows};\nASSERT TABLE out IS VALUES {};",
            recompute(&groups, queries)
        ));
    }
    sql.push_str(&format!("\nTICK; END; ASSERT TABLE out IS VALUES {};", recompute(&groups, queries)));
    let options = Options { seed, workers: NonZeroUsize::new(2).unwrap(), variants: true };
    let outcome = testing::run(Text { name: "random.sql", sql: &sql }, &options, &Extensions::new()).unwrap();
    assert!(outcome.holds() && outcome.cases[0].restores > 0, "seed {seed}: {outcome:#?}\n{sql}");
}

#[test]
fn all_kinds_of_windows_equal_a_recomputation_at_each_epoch() {
    let samples: [&[usize]; 4] = [&[0, 1], &[0], &[0], &[0, 2]];
    for ((seed, kind), queries) in (highwater_testkit::seed()..).zip(KINDS).zip(samples) {
        check_each_epoch(kind, queries, seed);
    }
}

#[test]
#[ignore = "slow"]
fn all_kinds_of_windows_equal_a_recomputation_in_memory_and_on_disk() {
    for seed in (highwater_testkit::seed()..).skip(KINDS.len()).take(2) {
        KINDS.into_iter().for_each(|kind| check_each_epoch(kind, &ALL, seed));
    }
}

#[test]
fn closed_windows_leave_the_state_and_keep_their_results() {
    const KEYS: usize = 2000;
    let mut file = tempfile::NamedTempFile::new().unwrap();
    let source =
        format!("'connector' = 'file', 'path' = '{}', 'format' = 'csv', 'scan.follow' = 'true'", file.path().display());
    let run = Run::start(
        &format!("SET 'tick' = '20 ms'; {}", pipeline(Kind::Tumble(7), &ALL, &source, "EMIT CHANGES")),
        1,
        None,
    );
    let state = || {
        run.running
            .metrics()
            .facts()
            .steps
            .iter()
            .flat_map(|step| &step.workers)
            .map(|worker| worker.state_bytes)
            .sum::<u64>()
    };
    let total = format!("\"2 0 7 {KEYS} {KEYS}\"");
    file.write_all((0..KEYS).map(|key| format!("{key},1,0\n")).collect::<String>().as_bytes()).unwrap();
    run.wait_until("the results of the open window", || run.output().contains(&total) && state() > 300 * KEYS as u64);
    let open = state();
    file.write_all(b"0,1,100\n").unwrap();
    run.wait_until("less state", || state() < open / 4);
    let results = run.stop();
    assert!(results.contains(&total));
    assert_eq!(results.iter().filter(|line| line.contains(" 0 7 ")).count(), 2 * KEYS + 3);
}

fn plan(statement: &str, rules: Rules) -> Result<Plan> {
    let topic = |name| {
        format!(
            "'connector' = 'kafka', 'topic' = '{name}', 'properties.bootstrap.servers' = 'embedded', 'format' = 'json'"
        )
    };
    let sql = format!(
        "CREATE TABLE t ({COLUMNS}) WITH ({});
         CREATE TABLE log (s TIMESTAMP(3), k BIGINT, n BIGINT) WITH ({});
         CREATE TABLE keyed (s TIMESTAMP(3), k BIGINT, n BIGINT, PRIMARY KEY (s, k) NOT ENFORCED) WITH ({});
         {} {statement} EMIT CHANGES",
        topic("t"),
        topic("log"),
        topic("keyed"),
        Kind::Tumble(7).view()
    );
    highwater_sql::plan_with(
        Text { name: "p.sql", sql: &sql },
        &[],
        &Choices { rules, ..Choices::default() },
        &Builtin::default(),
    )
}

#[test]
fn a_sink_that_is_keyed_by_window_needs_no_state() {
    for rules in [Rules::default(), Rules::OF_0_3] {
        let plan = plan("INSERT INTO keyed SELECT s, k, n FROM counts WHERE n > 1", rules).unwrap();
        assert!(plan.steps.iter().all(|step| step.has_state() == step.updates_open_windows()));
        assert_eq!(plan.warnings, [""; 0]);
    }
}

#[test]
fn unsupported_queries_are_refused_by_name() {
    for (statement, expected) in [
        ("INSERT INTO log SELECT s, k, n FROM counts", "takes append-only rows"),
        ("INSERT INTO keyed SELECT date_trunc('day', s), k, n FROM counts", "has no bound of the windows"),
        ("CREATE MATERIALIZED VIEW v AS SELECT * FROM counts", "has to keep the results of all windows"),
        (
            "SELECT count(*) FROM session(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '1' HOUR) GROUP BY window_start, window_end, v",
            "needs a GROUP BY of exactly",
        ),
        (
            "SELECT count(*) FROM cumulate(t, ts, INTERVAL '1' SECOND, INTERVAL '1' DAY) GROUP BY window_end",
            "more than 10000 windows",
        ),
        ("SELECT a.v FROM t a ASOF JOIN t b MATCH_CONDITION (a.ts >= b.ts) ON a.k = b.k", "needs results that change"),
    ] {
        let error = plan(statement, Rules::default()).err().map(|error| error.to_string());
        assert!(error.as_ref().is_some_and(|error| error.contains(expected)), "{statement}: {error:?}");
    }
}

#[test]
fn queries_that_release_0_3_accepted_wait_for_their_windows_if_they_must() {
    for (query, rules, waits) in [
        ("SELECT k, sum(n) FROM counts GROUP BY k", Rules::default(), false),
        ("SELECT k, sum(n) FROM counts GROUP BY k", Rules::OF_0_3, true),
        ("SELECT * FROM counts ORDER BY n DESC LIMIT 3", Rules::OF_0_3, true),
    ] {
        let plan = plan(query, rules).unwrap();
        assert_eq!(plan.steps.iter().any(|step| step.updates_open_windows()), !waits, "{query}");
        assert_eq!(plan.warnings.iter().any(|warning| warning.contains("only closed windows")), waits, "{query}");
    }
    assert!(plan("SELECT * FROM counts ORDER BY n DESC LIMIT 3", Rules::default()).is_err());
}
