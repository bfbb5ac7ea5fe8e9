//! A SELECT over frames and bounded tables, or of the first rows of an unbounded table.

use super::wire::Answer;
use super::{Definition, start};
use crate::testing::own_source;
use highwater_builtin::blackhole::Blackhole;
use highwater_builtin::extensions::Extensions;
use highwater_connector::memory::{self, MemorySink, MemorySource};
use highwater_connector::{Connector, ConnectorSpec, Context, Options, Sample, Sink, SinkInput, Source, Table};
use highwater_core::access::{self, WithoutAcknowledgements};
use highwater_core::batch::changes::{added, consolidated, with_unit_weights};
use highwater_core::batch::{Batch, from_arrow, with_weight};
use highwater_core::error::{Error, Result};
use highwater_format::column_mapping::rows_of_frame;
use highwater_plan::views::ViewQuery;
use highwater_plan::{Connectors, Emit, Plan, SourceStep, Tick};
use highwater_sql::{self as sql, Text};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A query of an unbounded table ends when it has read all records, and no new one has arrived for this long.
const QUIET_SECONDS: f64 = 5.0;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The name of the table that receives the rows of the SELECT.
const RESULT: &str = "print";

/// Runs the SELECT with which `definition` ends. Each of the `frames` is the table of its name.
pub fn select(definition: &Definition, frames: BTreeMap<String, Batch>, known: &Extensions) -> Result<Batch> {
    let _query = WithoutAcknowledgements::begin();
    let (name, text) = definition.text()?;
    let names: Vec<String> = frames.keys().cloned().collect();
    let given = Frames { known, samples: Samples(frames), workers: definition.workers, result: MemorySink::new() };
    let query = sql::plan_select(Text { name: &name, sql: &text }, &names, &definition.settings, &given)?;
    let mut plan = query.plan.clone();
    if let Some((_, unbounded)) = plan.sources().find(|(_, source)| !source.source.bounded()) {
        return peek(&query, &unbounded.table, &given);
    }
    if is_one_epoch(&plan, &names) {
        plan.settings.tick = Tick::Rows(u64::MAX);
        plan.settings.inflight_bytes = usize::MAX / 2;
    }
    let (running, _broker) = start(plan, definition.workers)?;
    running.wait().1?;
    let mut rows = given.result.batches();
    if let Some((sink, _)) = query.plan.sinks().find(|(id, _)| query.plan.steps[*id].emit == Emit::Updating) {
        let schema = &query.plan.steps[sink].schema;
        let left = with_unit_weights(consolidated(&rows, &with_weight(schema))?)?;
        rows = vec![left.project(&Vec::from_iter(0..schema.fields().len())).map_err(from_arrow)?];
    }
    query.arranged(&rows, !query.order.is_empty())
}

/// The first rows of `query`, which reads the unbounded `table`.
fn peek(query: &ViewQuery, table: &str, given: &Frames) -> Result<Batch> {
    let is_updating = query.plan.sinks().any(|(id, _)| query.plan.steps[id].emit == Emit::Updating);
    let Some(limit) = query.limit.filter(|_| query.order.is_empty() && !is_updating) else {
        let sample = if is_updating { "" } else { "add a LIMIT without ORDER BY to see its first rows, " };
        let error =
            Error::invalid(format!("table '{table}' is unbounded, so the result of this query is never complete"));
        return Err(error.help(format!(
            "{sample}bound it (for Kafka: 'scan.bounded.mode' = 'latest-offset'), or use start() and query a materialized view"
        )));
    };
    // A peek creates no topic and no publication.
    access::set_read_only();
    let has_enough = || given.result.rows() >= query.skip.saturating_add(limit);
    let (running, _broker) = start(query.plan.clone(), given.workers)?;
    while !has_enough() && !running.finished() {
        let splits = running.metrics().facts().splits;
        if !splits.is_empty()
            && splits.iter().all(|split| (split.caught_up || split.ended) && split.silent >= QUIET_SECONDS)
        {
            tracing::warn!(
                "table \"{table}\" has had no new rows for {QUIET_SECONDS} s, so the query ends before its LIMIT"
            );
            break;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    running.control().stop();
    // sources read ahead, and a bad record after the wanted rows does not matter
    running.wait().1.or_else(|error| if has_enough() { Ok(()) } else { Err(error) })?;
    query.arranged(&given.result.batches(), false)
}

/// The names of the tables that `definition` declares, and an empty table with the columns of each.
pub fn declared_tables(definition: &Definition, known: &Extensions) -> Result<Answer> {
    let (name, text) = definition.text()?;
    let given = Frames { known, samples: Samples(BTreeMap::new()), workers: 1, result: MemorySink::new() };
    let declared = sql::declared_columns(Text { name: &name, sql: &text }, &definition.settings, &given)?;
    let header = json!({ "tables": Vec::from_iter(declared.keys()) });
    Ok(Answer { header, tables: declared.into_values().map(Batch::new_empty).collect() })
}

/// True if all input is to be read in one epoch, so that no row of a frame is late. Other tables may be too large for that.
fn is_one_epoch(plan: &Plan, frames: &[String]) -> bool {
    let is_frame = |source: &SourceStep| frames.iter().any(|name| name == sql::table_of_source(&source.table));
    plan.sources().all(|(_, source)| is_frame(source))
        || plan.sources().any(|(_, source)| is_frame(source) && source.time.is_some())
}

/// The program's connectors, with frames in place of the tables of their names.
struct Frames<'a> {
    known: &'a Extensions,
    samples: Samples,
    workers: usize,
    result: MemorySink,
}

impl Connectors for Frames<'_> {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(self.known)
    }

    fn find(&self, name: &str) -> Option<&dyn Connector> {
        if name == memory::SPEC.name { Some(&self.samples) } else { self.known.find(name) }
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        let Some(frame) = self.samples.0.get(&table.name) else { return self.known.source(table, columns) };
        let gives = own_source(self.known, table, columns)?.gives();
        let schema = Arc::new(table.schema.project(columns).map_err(from_arrow)?);
        let name = format!("frame '{}'", table.name);
        let rows = rows_of_frame(frame, &table.schema, &schema).map_err(|error| error.within(name.clone()))?;
        if gives.newest(&table.primary_key) {
            let upserts = added(&rows, &with_weight(&schema))?;
            return Ok(Arc::new(MemorySource::new(schema, vec![upserts], 1).of_newest_rows()));
        }
        Ok(Arc::new(MemorySource::in_pieces(&name, &rows, self.workers)))
    }

    fn sink(&self, table: &Table, _: &SinkInput) -> Result<Arc<dyn Sink>> {
        if table.name != RESULT {
            // a query does not write the dead letters of its tables
            return Ok(Arc::new(Blackhole::default()));
        }
        Ok(Arc::new(self.result.clone()))
    }
}

/// The connector `memory`, which tells the columns of the frames.
struct Samples(BTreeMap<String, Batch>);

impl Connector for Samples {
    fn spec(&self) -> ConnectorSpec {
        memory::SPEC
    }

    fn sample(&self, options: &Options, _: usize, _: &Context) -> Result<Sample> {
        let frame = options.text(&memory::NAME).and_then(|name| self.0.get(name));
        Ok(frame.map_or(Sample::Nameless, |frame| Sample::Columns(frame.schema())))
    }
}
