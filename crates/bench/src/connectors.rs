//! Cost of the sinks for outside systems, each beside its client library alone making the same writes.
//!
//! The sink stages and publishes rows as a pipeline with checkpoints has it do; there is no dataflow and no checkpoint store. Both sides
//! are connected and have their rows in memory before the clock starts. Only the processor time of this process counts.

#[cfg(feature = "cassandra")]
mod cassandra;
mod http;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;

use crate::Spread;
use crate::data::{of_columns, schema};
use crate::meter::{Preparation, ResourceUsage};
use arrow::array::{Float64Array, Int64Array, StringArray};
use arrow::datatypes::DataType;
use highwater_builtin::Builtin;
use highwater_connector::{Context, Options, ShardName, SinkInput, Table};
use highwater_core::batch::{BATCH_ROWS, Batch};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_plan::Connectors;
use serde::Serialize;
use std::fmt;
use std::sync::Arc;

/// Number of rows that a bare client sends at once, and of batches in a checkpoint.
const CHUNK_ROWS: usize = 2 * BATCH_ROWS;
const CHECKPOINT_BATCHES: usize = 16;

/// The result of a client library.
type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

#[derive(Serialize)]
struct Row {
    id: i64,
    name: String,
    amount: f64,
}

/// A client library, with a table of its own on the server. It removes the table when it is dropped.
trait BareClient {
    /// The options of a sink for the same table.
    fn options(&self) -> Vec<(&'static str, String)>;
    fn write(&mut self, rows: &[Row]) -> Outcome<()>;
    /// Deletes `rows` and returns how many were there; none if the server does not tell.
    fn clear(&mut self, rows: &[Row]) -> Outcome<Option<usize>>;
}

/// The rates of a sink and of the bare client.
#[derive(Debug, Clone, Serialize)]
pub struct SinkRates {
    connector: String,
    rows: usize,
    rows_per_second: Spread,
    rows_per_cpu_second: Spread,
    bare_rows_per_cpu_second: Spread,
    of_limit_by_cpu: Spread,
}

impl SinkRates {
    /// Name of the workload.
    pub const NAME: &str = "connectors";

    /// Measures the sink for the server at `url`, whose scheme names the connector, `runs` times in turns with the bare client.
    pub fn measure(url: &str, rows: Option<u64>, runs: usize) -> Result<Self> {
        let scheme = url.split(':').next().unwrap_or_default();
        let failed = |error| Error::unavailable(format!("{scheme}: {error}"));
        let name = format!("highwater_bench_{}", SystemClock::default().wall());
        let (mut bare, usual_rows): (Box<dyn BareClient>, u64) = match scheme {
            #[cfg(feature = "postgres")]
            "postgres" => (Box::new(postgres::Bare::open(url, name).map_err(failed)?), 1_000_000),
            #[cfg(feature = "mysql")]
            "mysql" => (Box::new(mysql::Bare::open(url, name).map_err(failed)?), 500_000),
            #[cfg(feature = "redis")]
            "redis" => (Box::new(redis::Bare::open(url, name).map_err(failed)?), 1_000_000),
            #[cfg(feature = "cassandra")]
            "cassandra" => (Box::new(cassandra::Bare::open(url, name).map_err(failed)?), 200_000),
            "http" => (Box::new(http::Bare::open(url, name).map_err(failed)?), 30_000),
            _ => {
                let error = Error::invalid(format!("there is no benchmark for '{scheme}'"));
                return Err(error.help("addresses begin with postgres://, mysql://, redis://, cassandra:// or http://"));
            }
        };
        let rows: Vec<Row> = (0..rows.unwrap_or(usual_rows)).map(row).collect();
        let pairs: Outcome<Vec<_>> = (0..runs).map(|run| measure_both(bare.as_mut(), &rows, run)).collect();
        let (pairs, count) = (pairs.map_err(failed)?, rows.len() as f64);
        Ok(SinkRates {
            connector: scheme.to_owned(),
            rows: rows.len(),
            rows_per_second: Spread::of(pairs.iter().map(|(sink, _)| count / sink.wall_seconds)),
            rows_per_cpu_second: Spread::of(pairs.iter().map(|(sink, _)| count / sink.cpu_seconds)),
            bare_rows_per_cpu_second: Spread::of(pairs.iter().map(|(_, bare)| count / bare.cpu_seconds)),
            of_limit_by_cpu: Spread::of(pairs.iter().map(|(sink, bare)| bare.cpu_seconds / sink.cpu_seconds)),
        })
    }
}

impl fmt::Display for SinkRates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Spread { min, median, max } = self.of_limit_by_cpu;
        write!(f, "{:<9} {:>8.0} rows/s, ", self.connector, self.rows_per_second.median)?;
        write!(f, "{:>8.0} rows/CPU s, ", self.rows_per_cpu_second.median)?;
        write!(
            f,
            "bare client {:>8.0}: {median:.2} of limit ({min:.2} … {max:.2})",
            self.bare_rows_per_cpu_second.median
        )
    }
}

/// Row `number`. Keys are all different, and in no order.
fn row(number: u64) -> Row {
    let id = (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % (1 << 40)).cast_signed();
    Row { id, name: format!("customer {number:08}"), amount: number as f64 / 4.0 }
}

fn batch(rows: &[Row]) -> Batch {
    let ids = Int64Array::from_iter_values(rows.iter().map(|row| row.id));
    let names = StringArray::from_iter_values(rows.iter().map(|row| &row.name));
    let amounts = Float64Array::from_iter_values(rows.iter().map(|row| row.amount));
    let columns = schema([("id", DataType::Int64), ("name", DataType::Utf8), ("amount", DataType::Float64)]);
    of_columns(&columns, vec![Arc::new(ids), Arc::new(names), Arc::new(amounts)])
}

/// One run of the sink and one of the bare client. After each the server must have all rows.
fn measure_both(bare: &mut dyn BareClient, rows: &[Row], run: usize) -> Outcome<(ResourceUsage, ResourceUsage)> {
    let verify = |found: Option<usize>| match found {
        Some(found) if found != rows.len() => Err(format!("the server has {found} of {} rows", rows.len())),
        _ => Ok(()),
    };
    let of_sink = measure_sink(&bare.options(), rows, run)?;
    verify(bare.clear(rows)?)?;
    let meter = Preparation::begin().done()?;
    rows.chunks(CHUNK_ROWS).try_for_each(|rows| bare.write(rows))?;
    let of_bare = meter.stop()?;
    verify(bare.clear(rows)?)?;
    Ok((of_sink, of_bare))
}

fn measure_sink(options: &[(&str, String)], rows: &[Row], run: usize) -> Result<ResourceUsage> {
    let (preparation, schema) = (Preparation::begin(), batch(&[]).schema());
    let batches: Vec<Batch> = rows.chunks(BATCH_ROWS).map(batch).collect();
    let options = Options::new(options.iter().map(|(name, text)| ((*name).to_owned(), text.as_str().into())));
    let table = Table { schema: Arc::clone(&schema), primary_key: vec![0], ..Table::of_records("rows", options) };
    let sink = Builtin::default().sink(&table, &SinkInput::new(schema, false))?;
    let staging = sink.staging().ok_or_else(|| Error::internal("the sink has no staging"))?;
    let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
    let shard = ShardName { pipeline: "bench".into(), incarnation: format!("{run:016x}"), table: table.name, shard: 0 };
    let (mut stager, mut publisher) = (staging.stager(0, 1, &context)?, staging.publisher(&shard, &context)?);
    let meter = preparation.done()?;
    for (epoch, batches) in (1..).zip(batches.chunks(CHECKPOINT_BATCHES)) {
        publisher.publish(epoch, &mut batches.iter().map(|rows| stager.stage(rows.clone())))?;
    }
    meter.stop()
}
