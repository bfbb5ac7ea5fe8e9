//! Changes that are emitted once for each checkpoint, compared with a run that takes a checkpoint in every epoch.

use crate::support::outside::{Life, Outside};
use crate::support::pipeline::{LIMIT, Table, plan, texts, within};
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use highwater::connector::builtin::Builtin;
use highwater::connector::{Changes, Context, Shard, Sink};
use highwater::error::Result;
use highwater::plan::Plan;
use highwater::runtime::Workers;
use highwater::time::{Epoch, SystemClock};
use highwater_runtime::{Environment, start_with};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const COUNTS: &str = "SELECT word, count(*) AS c FROM t GROUP BY word";
const EPOCHS_PER_CHECKPOINT: u64 = 5;

/// An exactly-once sink that takes these changes.
struct Taking(Changes, Arc<dyn Sink>);

impl Sink for Taking {
    fn wrapped(&self) -> Option<&dyn Sink> {
        Some(self.1.as_ref())
    }

    fn single(&self) -> bool {
        false
    }

    fn open(&self, shard: usize, shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        self.1.open(shard, shards, context)
    }

    fn changes(&self) -> Changes {
        self.0
    }
}

/// A table whose input ends between two checkpoints.
fn table() -> Table {
    let mut rng = StdRng::seed_from_u64(1);
    let rows = std::iter::repeat_with(|| Table::random(&mut rng)).flat_map(|table| table.splits.concat());
    let rows: Vec<_> = rows.take(250).collect();
    Table { splits: rows.chunks(125).map(<[_]>::to_vec).collect(), tick: 10, delay: 0 }
}

fn plan_of(before: &str, query: &str, changes: Changes, outside: &Arc<Outside>) -> Plan {
    let table = table();
    let text = format!(
        "SET 'checkpoint_store' = 'memory'; {} {} {before}
         CREATE TABLE out (k STRING, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'memory');
         INSERT INTO out {query};",
        table.ddl(),
        table.newest_ddl()
    );
    let sink = Arc::new(Taking(changes, Life::new(outside, i64::MAX, 0).sink()));
    let sources = Builtin::default().with_source("t", table.source()).with_source("newest", table.newest());
    plan(&text, &sources.with_sink("out", sink))
}

/// A published record: its checkpoint, its key, and its row unless it is a deletion.
type Record = (Epoch, String, Option<String>);

fn published(query: &str, interval: u64, workers: usize, state_memory: u64) -> Vec<Record> {
    let outside = Outside::new();
    let mut plan =
        plan_of(&format!("SET 'checkpoint_interval' = '{interval} epochs';"), query, Changes::Keyed, &outside);
    plan.settings.state_memory = Some(state_memory);
    let environment =
        Environment { store: Some(outside.store()), ..Environment::new(Arc::new(SystemClock::default())) };
    within(LIMIT, query, move || start_with(plan, Workers::Threads(workers), environment).unwrap().wait().1).unwrap();
    let mut records = Vec::new();
    for (epoch, batch) in outside.published_with_epochs("out") {
        let weights = batch.columns().get(2).map(|weights| weights.as_primitive::<Int64Type>());
        let rows = texts(&batch.project(&[0]).unwrap()).into_iter().zip(texts(&batch.project(&[0, 1]).unwrap()));
        for (n, (key, row)) in rows.enumerate() {
            records.push((epoch, key, weights.is_none_or(|weights| weights.value(n) > 0).then_some(row)));
        }
    }
    records.sort_by_key(|(epoch, ..)| *epoch);
    records
}

fn rows_at(records: &[Record], checkpoint: Epoch) -> Vec<&String> {
    let committed = records.iter().filter(|(epoch, ..)| *epoch <= checkpoint);
    let newest: BTreeMap<_, _> = committed.map(|(_, key, row)| (key, row)).collect();
    newest.into_values().flatten().collect()
}

#[test]
fn each_commit_leaves_the_same_table_with_one_record_for_each_key() {
    let queries = [
        COUNTS.to_owned(),
        format!("{COUNTS} HAVING count(*) % 3 > 0"),
        "SELECT word, count(*) FROM newest GROUP BY word".to_owned(),
        "SELECT word, n FROM t QUALIFY row_number() OVER (PARTITION BY word ORDER BY n DESC) = 1".to_owned(),
        format!("SELECT word, c FROM ({COUNTS}) QUALIFY row_number() OVER (ORDER BY c DESC, word) <= 3"),
        // the divisor is 0 if one count is of another epoch than the other
        format!(
            "SELECT a.word, c / CAST(c = d AS INT) FROM ({COUNTS}) a
             JOIN (SELECT word, count(ts) AS d FROM t GROUP BY word) b ON a.word = b.word"
        ),
    ];
    for (number, query) in queries.iter().enumerate() {
        let of_every_epoch = published(query, 1, 1, u64::MAX);
        let in_memory = published(query, EPOCHS_PER_CHECKPOINT, 1 + number % 2, u64::MAX);
        let spilling = published(query, EPOCHS_PER_CHECKPOINT, 2, 500);
        let keys: BTreeSet<_> = in_memory.iter().map(|(epoch, key, _)| (epoch, key)).collect();
        assert_eq!(keys.len(), in_memory.len(), "{query}");
        assert!(in_memory.len() < of_every_epoch.len(), "{query}");
        for records in [&in_memory, &spilling] {
            for checkpoint in (1..=3).map(|n| n * EPOCHS_PER_CHECKPOINT - 1) {
                assert_eq!(rows_at(records, checkpoint), rows_at(&of_every_epoch, checkpoint), "{checkpoint}: {query}");
            }
            let was_true = |(_, _, row): &Record| of_every_epoch.iter().any(|(_, _, other)| other == row);
            assert!(records.iter().all(was_true), "{query}");
        }
    }
}

#[test]
fn a_step_that_spills_does_not_wait_for_the_checkpoint() {
    assert_eq!(published(COUNTS, 100, 1, 0).len(), published(COUNTS, 1, 1, u64::MAX).len());
}

#[test]
fn changelogs_copies_views_and_forgetting_steps_keep_the_changes_of_every_epoch() {
    let view = format!("CREATE MATERIALIZED VIEW counts AS {COUNTS};");
    for (before, query, changes, waits) in [
        ("", COUNTS, Changes::Keyed, true),
        ("", COUNTS, Changes::Paired, false),
        ("", "SELECT CAST(id AS STRING), n FROM newest", Changes::Keyed, false),
        ("SET 'checkpoint_store' = '';", COUNTS, Changes::Keyed, false),
        ("SET 'table.exec.state.ttl' = '1 h';", COUNTS, Changes::Keyed, false),
        (view.as_str(), "SELECT * FROM counts", Changes::Keyed, false),
    ] {
        let explained = plan_of(before, query, changes, &Outside::new()).explain_text();
        assert_eq!(explained.contains("once for each checkpoint"), waits, "{before} {query}\n{explained}");
    }
}
