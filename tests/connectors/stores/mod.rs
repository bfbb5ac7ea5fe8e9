//! Files, Delta tables and Iceberg tables in object stores, HDFS and directories.

mod credentials;
#[cfg(feature = "delta")]
mod delta;
mod files;
#[cfg(feature = "delta")]
mod foreign_delta;
#[cfg(all(feature = "delta", feature = "iceberg"))]
mod lakes;
mod names;
mod outage;
mod pipeline;
mod publish;
mod responses;
mod server;

use arrow::array::{AsArray, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::Int64Type;
use highwater::connector::builtin::Builtin;
use highwater::connector::{
    Connectors, Context, Options, Polled, Publisher, ShardName, Sink, SinkInput, Source, Split, SplitStart, Table,
};
use highwater::error::Result;
use highwater::time::SystemClock;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The options of a table with the columns of [`rows`].
#[derive(Clone, Default, Serialize, Deserialize)]
struct Definition(BTreeMap<String, String>);

impl Definition {
    fn with(&self, name: &str, value: &str) -> Definition {
        let mut options = self.0.clone();
        options.insert(name.into(), value.into());
        Definition(options)
    }

    fn files(&self, format: &str) -> Definition {
        self.with("connector", "file").with("format", format)
    }

    fn delta(&self) -> Definition {
        self.with("connector", "delta")
    }

    fn below(&self, name: &str) -> Definition {
        match self.0.get("path") {
            Some(path) => self.with("path", &format!("{path}{name}")),
            None => self.with("catalog-table", name.trim_end_matches('/')),
        }
    }

    fn sql(&self) -> String {
        self.0.iter().map(|(name, value)| format!("'{name}' = '{value}'")).collect::<Vec<_>>().join(", ")
    }

    fn table(&self) -> Table {
        Table {
            name: "t".into(),
            schema: rows(0..0).schema(),
            metadata: Default::default(),
            primary_key: Vec::new(),
            key_trusted: false,
            options: Options::new(self.0.iter().map(|(name, value)| (name.clone(), value.as_str().into()))),
        }
    }

    fn source(&self) -> Result<Arc<dyn Source>> {
        Builtin::default().source(&self.table(), &[0, 1])
    }

    fn sink(&self) -> Result<Arc<dyn Sink>> {
        Builtin::default().sink(&self.table(), &SinkInput::new(rows(0..0).schema(), false))
    }

    fn publisher(&self, incarnation: u64, shard: usize) -> Result<Box<dyn Publisher>> {
        let name =
            ShardName { pipeline: "p".into(), incarnation: format!("{incarnation:016x}"), table: "t".into(), shard };
        self.sink()?.staging().unwrap().publisher(&name, &context())
    }

    /// Writes rows as a pipeline without checkpoints does.
    fn write(&self, ids: Range<i64>) -> Result<()> {
        let mut shard = self.sink()?.open(0, 1, &context())?;
        for start in ids.clone().step_by(500) {
            shard.write(rows(start..ids.end.min(start + 500)))?;
            eventually("the shard is flushed", || shard.flush().unwrap());
        }
        shard.finish()
    }

    fn read(&self) -> Result<Vec<i64>> {
        let source = self.source()?;
        read(&*source, &source.splits(&context())?)
    }
}

/// A value that needs escapes in the name of a directory, or NULL.
fn kind(id: i64) -> Option<&'static str> {
    (id % 2 == 0).then_some("ä b/c%20+:#?=")
}

fn rows(ids: Range<i64>) -> RecordBatch {
    let kinds: StringArray = ids.clone().map(kind).collect();
    let ids = Int64Array::from_iter_values(ids);
    RecordBatch::try_from_iter_with_nullable([("id", Arc::new(ids) as _, true), ("kind", Arc::new(kinds) as _, true)])
        .unwrap()
}

fn publish(publisher: &mut dyn Publisher, epoch: u64, ids: Range<i64>) -> Result<()> {
    publisher.publish(epoch, &mut [Ok(rows(ids))].into_iter())
}

/// The ids of the next rows, whose other column is checked; none at the end.
fn next(split: &mut dyn Split, rows_max: usize) -> Result<Option<Vec<i64>>> {
    let mut polled = Ok(Polled::Pending);
    eventually("a split has rows or ends", || {
        polled = split.poll(rows_max);
        !matches!(polled, Ok(Polled::Pending))
    });
    let Polled::Rows { rows, .. } = polled? else { return Ok(None) };
    let ids = rows.column(0).as_primitive::<Int64Type>().values().to_vec();
    assert!(ids.len() <= rows_max);
    assert!(rows.column(1).as_string::<i32>().iter().eq(ids.iter().map(|id| kind(*id))), "{rows:?}");
    Ok(Some(ids))
}

/// The sorted ids in the splits called `names`. Each split is resumed once, as after a restart.
fn read(source: &dyn Source, names: &[String]) -> Result<Vec<i64>> {
    let mut starts: Vec<SplitStart> = names.iter().map(SplitStart::whole).collect();
    let mut ids = Vec::new();
    for (split, start) in source.open(&starts, &context())?.iter_mut().zip(&mut starts) {
        ids.extend(next(split.as_mut(), 3)?.unwrap_or_default());
        start.position = Some(split.position());
    }
    for mut split in source.open(&source.resume(starts, false, &context())?, &context())? {
        while let Some(more) = next(split.as_mut(), 5000)? {
            ids.extend(more);
        }
    }
    ids.sort_unstable();
    Ok(ids)
}

/// The ids in the splits that are not `known` yet.
fn read_new(source: &dyn Source, known: &mut Vec<String>) -> Result<Vec<i64>> {
    let new = source.discover(known, &context())?;
    known.extend(new.clone());
    read(source, &new)
}

#[track_caller]
fn assert_ids(found: Result<Vec<i64>>, expected: impl IntoIterator<Item = i64>) {
    assert_eq!(found.unwrap(), Vec::from_iter(expected));
}

#[track_caller]
fn assert_refused<T>(outcome: Result<T>, expected: &str) {
    let Err(error) = outcome else { panic!("no error with '{expected}'") };
    let said = format!("{error} / {}", error.advice().unwrap_or_default());
    assert!(said.contains(expected), "{said}");
}

fn context() -> Context {
    Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 }
}

fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < Duration::from_secs(180), "it never happened: {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn random() -> (u64, StdRng) {
    let seed = highwater_testkit::seed();
    (seed, StdRng::seed_from_u64(seed))
}

/// The program for `sql`, in `folder`. It has no variables, so no credentials of the machine.
fn highwater(verb: &str, sql: &str, folder: &Path) -> Command {
    std::fs::write(folder.join("pipeline.sql"), sql).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
    command.args(verb.split(' ')).arg("pipeline.sql").current_dir(folder).env_clear();
    command
}

/// The sorted lines of JSON that `query` gives over table `t`, which is declared with `columns`.
fn query(columns: &str, table: &Definition, query: &str) -> Vec<String> {
    let folder = tempfile::tempdir().unwrap();
    let out = "CREATE TABLE result WITH ('connector' = 'file', 'path' = 'result', 'format' = 'json')";
    let sql = format!("CREATE TABLE t {columns} WITH ({}); {out} AS {query};", table.sql());
    succeed(&mut highwater("run", &sql, folder.path()));
    let mut lines: Vec<String> =
        std::fs::read_to_string(folder.path().join("result")).unwrap().lines().map(Into::into).collect();
    lines.sort();
    lines
}

#[track_caller]
fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));
    said
}
