//! Iceberg and Delta tables that are written with shared commits: upserts, maintenance, and Iceberg's catalogs and source.

mod catalog;
mod catalog_products;
mod catalog_sql;
mod changelogs;
mod delta_features;
mod evolution;
mod following;
mod maintenance;
mod many_writers;
mod markers;
mod ownership;
mod pipelines;
mod properties;
mod retention;
mod skipping;
mod upserts;
mod whole_commits;

use super::*;
use crate::support::iceberg::{java, proxy};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use highwater::connector::commits::{Committable, Committer};
use highwater::time::Clock;
use highwater_core::batch::with_weight;
use std::path::PathBuf;

/// A change of the row with an id: its kind and number, or none to delete it.
type Change = (i64, Option<(Option<&'static str>, i64)>);

fn changes(changes: &[Change]) -> RecordBatch {
    let ids: Int64Array = changes.iter().map(|(id, _)| *id).collect();
    let kinds: StringArray = changes.iter().map(|(_, row)| row.and_then(|(kind, _)| kind)).collect();
    let numbers: Int64Array = changes.iter().map(|(_, row)| row.map(|(_, number)| number)).collect();
    let weights: Int64Array = changes.iter().map(|(_, row)| if row.is_some() { 1 } else { -1 }).collect();
    let columns =
        [("id", Arc::new(ids) as _, false), ("kind", Arc::new(kinds) as _, true), ("n", Arc::new(numbers) as _, true)];
    let rows = RecordBatch::try_from_iter_with_nullable(columns).unwrap();
    RecordBatch::try_new(with_weight(&rows.schema()), [rows.columns(), &[Arc::new(weights) as _]].concat()).unwrap()
}

fn inserts(ids: Range<i64>) -> Vec<Change> {
    ids.map(|id| (id, Some((kind(id), id)))).collect()
}

/// The rows after `changes`, as sorted lines.
fn lines_after(changes: &[Change]) -> Vec<String> {
    let newest: BTreeMap<_, _> = changes.iter().copied().collect();
    sorted(
        newest
            .into_iter()
            .filter_map(|(id, row)| row.map(|(kind, number)| format!("{id}\t{}\t{number}", kind.unwrap_or("null")))),
    )
}

fn sorted(lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut lines = Vec::from_iter(lines);
    lines.sort();
    lines
}

/// A new table of the reference catalog, which is reached at `uri`.
fn in_catalog(uri: &str) -> Definition {
    let table = Definition::default().with("connector", "iceberg").with("uri", uri);
    table.with("catalog-database", &format!("n{:x}", rand::random::<u64>())).with("catalog-table", "t")
}

/// A new table without a server, in `directory`.
fn in_directory(directory: Definition) -> Definition {
    let mut table =
        directory.with("connector", "iceberg").with("catalog-type", "hadoop").with("warehouse", &directory.0["path"]);
    table.0.remove("path");
    table.with("catalog-database", "n").with("catalog-table", "t")
}

impl Definition {
    /// The table with the columns of [`changes`].
    fn lake_table(&self) -> Table {
        Table {
            schema: Arc::new(changes(&[]).schema().project(&[0, 1, 2]).unwrap()),
            primary_key: vec![0],
            ..self.table()
        }
    }

    fn lake_source(&self) -> Arc<dyn Source> {
        Builtin::default().source(&self.lake_table(), &[0, 1, 2]).unwrap()
    }

    /// The table as a source that follows its commits, with or without their updates and deletes.
    fn followed(&self, with_changes: bool) -> Definition {
        let [follow, interval, changes] = match self.0["connector"].as_str() {
            "delta" => ["scan.follow", "scan.follow.interval", "readChangeFeed"],
            _ => ["streaming", "monitor-interval", "streaming-changelog"],
        };
        self.with(follow, "true").with(interval, "10 ms").with(changes, &with_changes.to_string())
    }

    /// Writes the rows of `query` in one commit. The query may read the numbers below `count` as column `i` of table `g`.
    fn insert_select(&self, columns: &str, count: usize, query: &str) {
        use crate::support::pipeline::{Shape, run_with};
        let text = format!(
            "CREATE TABLE g (i BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '{count}', 'fields.i.kind' = 'sequence');
             CREATE TABLE t {columns} WITH ({}); INSERT INTO t {query};",
            self.sql()
        );
        run_with(&text, &Builtin::default(), Shape::Threads(1)).1.unwrap();
    }

    /// Its rows as Highwater reads them.
    fn lines(&self) -> Vec<String> {
        let source = self.lake_source();
        sorted(lines_of(&*source, &source.splits(&context()).unwrap()).unwrap())
    }

    /// The name by which Iceberg's library finds it.
    fn java_name(&self) -> String {
        if self.0.contains_key("uri") {
            format!("{}.t", self.0["catalog-database"])
        } else {
            self.folder().display().to_string()
        }
    }

    fn java_lines(&self) -> Vec<String> {
        sorted(java("rows", &self.java_name(), &[]))
    }

    /// The ids and the operations of its snapshots, the oldest first.
    fn snapshots(&self) -> Vec<(String, String)> {
        let pair = |line: String| line.split_once('\t').map(|(id, operation)| (id.into(), operation.into())).unwrap();
        java("snapshots", &self.java_name(), &[]).into_iter().map(pair).collect()
    }

    /// The directory of a local table.
    fn folder(&self) -> PathBuf {
        self.0.get("path").cloned().unwrap_or_else(|| format!("{}n/t", self.0["warehouse"])).into()
    }

    /// Its files at any depth whose names match `pattern`.
    fn files_like(&self, pattern: &str) -> Vec<PathBuf> {
        glob::glob(&format!("{}/**/{pattern}", self.folder().display())).unwrap().map(Result::unwrap).collect()
    }
}

/// The rows of the splits called `names`, in order.
fn lines_of(source: &dyn Source, names: &[String]) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for mut split in source.open(&Vec::from_iter(names.iter().map(SplitStart::whole)), &context())? {
        loop {
            let rows = match split.poll(1000)? {
                Polled::Rows { rows, .. } => rows,
                Polled::Ended => break,
                Polled::Pending => {
                    std::thread::sleep(Duration::from_millis(1));
                    continue;
                }
            };
            let options = FormatOptions::default().with_null("null");
            let columns =
                Vec::from_iter(rows.columns().iter().map(|column| ArrayFormatter::try_new(column, &options).unwrap()));
            let line = |row| Vec::from_iter(columns.iter().map(|column| column.value(row).to_string())).join("\t");
            lines.extend((0..rows.num_rows()).map(line));
        }
    }
    Ok(lines)
}

/// Writes a table as the runtime does for a pipeline with checkpoints.
struct Run {
    sink: Arc<dyn Sink>,
    context: Context,
    committer: Box<dyn Committer>,
    shards: usize,
    epoch: u64,
}

impl Run {
    fn start(table: &Definition, shards: usize) -> Run {
        Run::with_clock(table, shards, context().clock).unwrap()
    }

    fn with_clock(table: &Definition, shards: usize, clock: Arc<dyn Clock>) -> Result<Run> {
        Run::of_pipeline(table, ("p", "1"), shards, clock)
    }

    fn of_pipeline(
        table: &Definition,
        (pipeline, incarnation): (&str, &str),
        shards: usize,
        clock: Arc<dyn Clock>,
    ) -> Result<Run> {
        let declared = table.lake_table();
        let updating = table.0.get("write.upsert.enabled").is_none_or(|enabled| enabled == "true");
        let sink = Builtin::default().sink(&declared, &SinkInput::new(Arc::clone(&declared.schema), updating))?;
        let context = Context { clock, workers: shards, ..context() };
        let name =
            |shard| ShardName { pipeline: pipeline.into(), incarnation: incarnation.into(), table: "t".into(), shard };
        let committer = sink
            .staging()
            .unwrap()
            .shared_commits()
            .unwrap()
            .committer(&Vec::from_iter((0..shards).map(name)), &context)?;
        let epoch = (0..shards).filter_map(|shard| committer.published(shard)).max().unwrap_or(0);
        Ok(Run { sink, context, committer, shards, epoch })
    }

    /// Writes the files for the next checkpoint. Each of `rounds` has files of its own.
    fn prepare(&mut self, rounds: &[&[Change]]) -> Vec<Committable> {
        self.epoch += 1;
        let staging = self.sink.staging().unwrap();
        let of_shard = |shard: usize| {
            let mut writer = staging.shared_commits().unwrap().writer(&self.context).unwrap();
            for round in rounds {
                let own = Vec::from_iter(round.iter().copied().filter(|(id, _)| *id as usize % self.shards == shard));
                let records = changes(&own).project(&Vec::from_iter(0..staging.records().fields().len())).unwrap();
                // As in a pipeline, rows come in batches. Parquet does not split the first batch of a row group.
                for start in (0..own.len().max(1)).step_by(1024) {
                    writer.write(&records.slice(start, (own.len() - start).min(1024))).unwrap();
                }
                writer.close_files().unwrap();
            }
            Committable { shard, epoch: self.epoch, content: writer.prepare().unwrap() }
        };
        (0..self.shards).map(of_shard).collect()
    }

    fn try_commit(&mut self, changes: &[Change]) -> Result<()> {
        let prepared = self.prepare(&[changes]);
        self.committer.commit(&prepared)?;
        self.committer.maintain()
    }

    #[track_caller]
    fn commit(&mut self, changes: &[Change]) {
        self.try_commit(changes).unwrap();
    }
}
