//! The state of a program's own operator survives folds and restarts, or the operator is refused by name.

use crate::row;
use crate::support::outside::{Life, Outside, StagedSink};
use crate::support::pipeline::{LIMIT, Row, Table, assert_same, expected, for_seeds, plan, texts, within};
use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use highwater::batch::{Batch, batch_of};
use highwater::connector::extensions::Extensions;
use highwater::error::{Error, ErrorKind, Result};
use highwater::operator::{CustomOperator, Operator, Output};
use highwater::runtime::Workers;
use highwater::state::{Delta, Table as Saved};
use highwater::time::{Epoch, SystemClock, Watermark};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::manifest::Manifest;
use highwater_runtime::process::io_thread::Offload;
use highwater_runtime::{Environment, Maintenance, start_with};
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A run crashes after this many epochs.
const EPOCHS_OF_A_RUN: usize = 20;
const CRASH: &str = "injected: crash";

/// Counts the rows of each key, and emits the counts that have changed at the end of each epoch.
#[derive(Default)]
struct Counts {
    counts: BTreeMap<i64, i64>,
    changed: BTreeSet<i64>,
    unsaved: BTreeSet<i64>,
    /// The key columns that its tables name.
    key_columns: Vec<usize>,
    epochs: usize,
}

fn schema() -> SchemaRef {
    Arc::new(Schema::new(["k", "rows"].map(|name| Field::new(name, DataType::Int64, true)).to_vec()))
}

fn values(rows: &Batch, column: usize) -> &[i64] {
    rows.column(column).as_primitive::<Int64Type>().values()
}

impl Counts {
    fn rows_of(&self, keys: BTreeSet<i64>) -> Result<Batch> {
        let counts: ArrayRef = Arc::new(Int64Array::from_iter_values(keys.iter().map(|key| self.counts[key])));
        let rows = keys.len();
        batch_of(schema(), vec![Arc::new(Int64Array::from_iter_values(keys)), counts], rows)
    }

    fn count(&mut self, batch: &Batch) {
        for key in values(batch, 0) {
            *self.counts.entry(*key).or_default() += 1;
            self.changed.insert(*key);
            self.unsaved.insert(*key);
        }
    }

    fn emit(&mut self, out: &mut Output) -> Result<()> {
        self.epochs += 1;
        if self.epochs > EPOCHS_OF_A_RUN {
            return Err(Error::internal(CRASH));
        }
        let changed = std::mem::take(&mut self.changed);
        out.push(self.rows_of(changed)?);
        Ok(())
    }

    fn delta(&mut self) -> Result<Delta> {
        let unsaved = std::mem::take(&mut self.unsaved);
        Ok(vec![Saved::new("counts", self.rows_of(unsaved)?, self.key_columns.clone())])
    }

    /// Depends on the order of deltas, since a count replaces the one before, and on their bounds, since a delta has each key once.
    fn restore(&mut self, saved: Delta) -> Result<()> {
        let mut delta = BTreeMap::new();
        for table in saved {
            let rows = table.into_rows("counts", &schema())?;
            for (key, count) in values(&rows, 0).iter().zip(values(&rows, 1)) {
                assert!(delta.insert(*key, *count).is_none(), "two deltas came as one");
            }
        }
        self.counts.extend(delta);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.unsaved = self.counts.keys().copied().collect();
        self.delta()
    }
}

/// Defines a function that makes an operator of [`Counts`] with only the given methods for its state.
macro_rules! operator {
    ($name:ident: $($method:ident($($argument:ident)?) -> $result:ty = $inner:ident),*) => {
        fn $name(counts: Counts) -> Box<dyn Operator> {
            struct Partial(Counts);
            impl Operator for Partial {
                fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
                    self.0.count(&batch);
                    Ok(())
                }

                fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
                    self.0.emit(out)
                }

                $(fn $method(&mut self $(, $argument: Delta)?) -> Result<$result> {
                    self.0.$inner($($argument)?)
                })*
            }
            Box::new(Partial(counts))
        }
    };
}

operator!(with_snapshot: delta() -> Delta = delta, restore(saved) -> () = restore, snapshot() -> Delta = snapshot);
operator!(without_snapshot: delta() -> Delta = delta, restore(saved) -> () = restore);
operator!(without_restore: delta() -> Delta = delta);
operator!(without_delta: restore(saved) -> () = restore, snapshot() -> Delta = snapshot);

#[derive(Clone, Copy)]
struct Definition {
    make: fn(Counts) -> Box<dyn Operator>,
    key_columns: &'static [usize],
}

impl CustomOperator for Definition {
    fn name(&self) -> &str {
        "counts"
    }

    fn schema(&self, _: &SchemaRef) -> Result<SchemaRef> {
        Ok(schema())
    }

    fn restores(&self) -> bool {
        true
    }

    fn operator(&self, _: &SchemaRef) -> Result<Box<dyn Operator>> {
        Ok((self.make)(Counts { key_columns: self.key_columns.to_vec(), ..Counts::default() }))
    }
}

/// A pipeline over 50 epochs of 40 keys, with a checkpoint at each and frequent folds.
struct Job {
    table: Table,
    outside: Arc<Outside>,
    partition_by: &'static str,
}

impl Job {
    fn new(rng: &mut StdRng, partition_by: &'static str) -> Self {
        let row = |_| Row { word: None, n: Some(rng.random_range(0..40)), price: None, ratio: None, ts: 0, tags: None };
        let table = Table { splits: vec![(0..250).map(row).collect()], tick: 5, delay: 0 };
        Job { table, outside: Outside::new(), partition_by }
    }

    /// Goes on from the last checkpoint.
    fn run(&self, make: fn(Counts) -> Box<dyn Operator>, key_columns: &'static [usize], workers: usize) -> Result<()> {
        let text = format!(
            "SET 'checkpoint_store' = 'memory'; SET 'checkpoint_interval' = '1 epochs'; {}
             CREATE VIEW numbers AS SELECT n FROM t;
             CREATE TABLE out (k BIGINT, n BIGINT) WITH ('connector' = 'memory');
             INSERT INTO out SELECT * FROM TABLE(counts(TABLE numbers {}));",
            self.table.ddl(),
            self.partition_by
        );
        let extensions = Extensions::new()
            .operator(Definition { make, key_columns })
            .source("t", Arc::unwrap_or_clone(self.table.source()))
            .sink("out", StagedSink(Life::new(&self.outside, i64::MAX / 2, 0)));
        let environment = Environment {
            store: Some(self.outside.store()),
            offload: Offload::Inline(Arc::new(|| 0)),
            maintenance: Maintenance { deltas_min: 2, ..Maintenance::default() },
            ..Environment::new(Arc::new(SystemClock::default()))
        };
        let plan = plan(&text, &extensions);
        within(LIMIT, &text, move || start_with(plan, Workers::Threads(workers), environment)?.wait().1)
    }

    /// The names of the tables in the bases of the last checkpoint.
    fn folded_tables(&self) -> BTreeSet<String> {
        let store = self.outside.store();
        let log = Log::read(&store).unwrap();
        let manifest = Manifest::read(&store, &log.latest_checkpoint().unwrap().manifest_ref()).unwrap();
        let bases = manifest.state.into_iter().filter(|object| object.base);
        bases.flat_map(|base| base.sections).map(|section| section.table).collect()
    }

    /// Runs until the crash, which must come after a fold that has written the table `folded`.
    fn crash(&self, result: Result<()>, folded: &str) {
        let error = result.unwrap_err();
        assert_eq!(error.message(), CRASH, "{error}");
        assert_eq!(self.folded_tables(), BTreeSet::from([folded.to_owned()]));
    }

    /// Restarts with `run` until the input has ended, and compares what was published with the counts of all epochs.
    fn finish(&self, mut run: impl FnMut() -> Result<()>) {
        let mut runs = 0;
        while let Err(error) = run() {
            runs += 1;
            assert!(error.message() == CRASH && runs < 20, "{error}");
        }
        let mut counts: BTreeMap<i64, i64> = BTreeMap::new();
        let mut rows = Vec::new();
        for epoch in 0..self.table.epochs() {
            let keys = || self.table.epoch(epoch).filter_map(|row| row.n);
            keys().for_each(|key| *counts.entry(key).or_default() += 1);
            rows.extend(keys().collect::<BTreeSet<_>>().into_iter().map(|key| row![key, counts[&key]]));
        }
        let published = expected(self.outside.published("out").iter().flat_map(texts));
        assert_same(&published, &expected(rows), self.partition_by);
    }
}

#[test]
fn an_operator_without_a_snapshot_keeps_its_state_over_folds_and_restarts() {
    for_seeds(1, |rng| {
        for partition_by in ["PARTITION BY n", ""] {
            let job = Job::new(rng, partition_by);
            job.crash(job.run(without_snapshot, &[0], 2), "(deltas) counts");
            job.finish(|| job.run(without_snapshot, &[0], rng.random_range(1..4)));
        }
    });
}

#[test]
fn a_snapshot_replaces_the_kept_deltas() {
    for_seeds(1, |rng| {
        let job = Job::new(rng, "PARTITION BY n");
        job.crash(job.run(without_snapshot, &[0], 1), "(deltas) counts");
        job.crash(job.run(with_snapshot, &[0], 1), "counts");
        job.finish(|| job.run(with_snapshot, &[0], 2));
    });
}

#[test]
fn an_operator_with_only_delta_or_restore_is_refused_before_any_checkpoint() {
    for_seeds(1, |rng| {
        let job = Job::new(rng, "PARTITION BY n");
        let errors = [job.run(without_delta, &[0], 1), job.run(without_restore, &[0], 1)];
        for (error, reason) in errors.into_iter().zip(["`restore` but not `delta`", "`delta` but not `restore`"]) {
            let error = error.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Invalid);
            assert!(error.to_string().contains(&format!("operator \"counts\" implements {reason}")), "{error}");
        }
        assert!(Log::read(&job.outside.store()).unwrap().latest_checkpoint().is_none());
    });
}

#[test]
fn stored_state_is_not_dropped_by_an_operator_without_restore() {
    for_seeds(1, |rng| {
        let job = Job::new(rng, "PARTITION BY n");
        job.crash(job.run(with_snapshot, &[0], 1), "counts");
        let error = job.run(without_restore, &[0], 1).unwrap_err().to_string();
        assert!(error.contains("step \"counts by n\"") && error.contains("does not implement `restore`"), "{error}");
    });
}

#[test]
fn state_with_wrong_key_columns_stays_with_its_workers() {
    for_seeds(1, |rng| {
        for key_columns in [&[][..], &[1]] {
            let job = Job::new(rng, "PARTITION BY n");
            job.crash(job.run(with_snapshot, key_columns, 2), "counts");
            let error = job.run(with_snapshot, key_columns, 3).unwrap_err().to_string();
            assert!(error.contains("the key columns of table \"counts\" are not those of PARTITION BY"), "{error}");
            job.finish(|| job.run(with_snapshot, key_columns, 2));
        }
    });
}
