//! Writes rows to a table, either as they come, or exactly once: then they are kept with their checkpoint, and
//! published after its commit.
//!
//! Rows that are written as they come leave on a dedicated thread, an epoch or more in a transaction. If it is not
//! known whether a transaction was committed, it is repeated.

use super::publish::TablePublisher;
use super::server::Server;
use super::target::{TableName, Target};
use super::write::{RowWriter, SinkTable};
use super::{PROGRESS_TABLE, TABLE_NAME};
use arrow::array::{AsArray, BooleanArray, Int64Array};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use highwater_connector::background::BackgroundShard;
use highwater_connector::chunks::write_all;
use highwater_connector::{Changes, Context, Publisher, Shard, ShardName, Sink, Stager, Staging, Table};
use highwater_core::batch::WEIGHT;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::Result;
use std::sync::Arc;

/// A table that is written.
pub(super) struct PostgresSink {
    table: Arc<SinkTable>,
    /// The columns of the staged records: the table's, and with a PRIMARY KEY the weight.
    records: SchemaRef,
    progress: Option<TableName>,
}

impl PostgresSink {
    /// The sink that `table` describes. The server is not contacted yet.
    pub(super) fn new(table: &Table) -> Result<Self> {
        let options = &table.options;
        let server = Server::read(options)?;
        let name = TableName::read(options, &TABLE_NAME)?;
        let progress = options.text(&PROGRESS_TABLE).map(|_| TableName::read(options, &PROGRESS_TABLE)).transpose()?;
        // a deletion has the old row, regardless of the columns' nullability
        let nullable = |field: &Arc<Field>| field.as_ref().clone().with_nullable(true);
        let mut fields: Vec<Field> = table.schema.fields().iter().map(nullable).collect();
        if !table.primary_key.is_empty() {
            fields.push(Field::new(WEIGHT, DataType::Int64, false));
        }
        let (schema, key) = (Arc::clone(&table.schema), table.primary_key.clone());
        Ok(PostgresSink {
            table: Arc::new(SinkTable { server, name, schema, key }),
            records: Arc::new(Schema::new(fields)),
            progress,
        })
    }

    /// Connects at the start of a pipeline, and checks the table.
    fn connect(&self, context: &Context) -> Result<RowWriter> {
        let client = self.table.server.connect_at_start(&self.table.name.display(), context.clock.as_ref())?;
        RowWriter::new(client, &self.table)
    }
}

impl Sink for PostgresSink {
    fn single(&self) -> bool {
        false
    }

    fn changes(&self) -> Changes {
        match self.table.key.is_empty() {
            true => Changes::AppendOnly,
            false => Changes::Keyed,
        }
    }

    fn open(&self, _shard: usize, _shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        let writer = self.connect(context)?;
        let stager = TableStager { records: Arc::clone(&self.records), target: Arc::clone(&writer.target) };
        let (table, mut idle) = (Arc::clone(&self.table), Some(writer));
        // after an error the next attempt has a new connection
        let attempt = move |rows: &[Batch]| {
            let writer = match idle.take() {
                Some(writer) => writer,
                None => RowWriter::new(table.server.connect(&table.name.display())?, &table)?,
            };
            write_now(&writer, rows).map_err(|error| error.within(writer.client.place()))?;
            idle = Some(writer);
            Ok(())
        };
        Ok(Box::new(BackgroundShard::start("postgres", Box::new(stager), Box::new(attempt), &context.clock)?))
    }

    fn staging(&self) -> Option<&dyn Staging> {
        Some(self)
    }
}

impl Staging for PostgresSink {
    fn how(&self) -> &'static str {
        "transactions"
    }

    fn records(&self) -> SchemaRef {
        Arc::clone(&self.records)
    }

    fn stager(&self, _shard: usize, _shards: usize, context: &Context) -> Result<Box<dyn Stager>> {
        Ok(Box::new(TableStager { records: Arc::clone(&self.records), target: self.connect(context)?.target }))
    }

    fn publisher(&self, shard: &ShardName, context: &Context) -> Result<Box<dyn Publisher>> {
        Ok(Box::new(TablePublisher::new(&self.table, self.progress.as_ref(), shard, &context.clock)?))
    }
}

/// Turns rows into records, and refuses those that the table can never accept.
struct TableStager {
    records: SchemaRef,
    target: Arc<Target>,
}

impl Stager for TableStager {
    fn stage(&mut self, rows: Batch) -> Result<Batch> {
        let count = rows.num_rows();
        let mut columns = rows.columns().to_vec();
        // without deletions there is no weight
        if columns.len() < self.records.fields().len() {
            columns.push(Arc::new(Int64Array::from(vec![1; count])));
        }
        let records = batch_of(Arc::clone(&self.records), columns, count)?;
        // a deletion needs only the key
        self.target.check(&insertions(&records)?)?;
        Ok(records)
    }
}

/// The records that are no deletions.
fn insertions(records: &Batch) -> Result<Batch> {
    let weights = records.column_by_name(WEIGHT).map(|weights| weights.as_primitive::<Int64Type>());
    match weights.filter(|weights| weights.values().iter().any(|weight| *weight < 0)) {
        None => Ok(records.clone()),
        Some(weights) => {
            let kept = weights.values().iter().map(|weight| *weight > 0).collect::<Vec<_>>();
            filter_record_batch(records, &BooleanArray::from(kept)).map_err(from_arrow)
        }
    }
}

/// Writes `rows` in one transaction.
fn write_now(writer: &RowWriter, rows: &[Batch]) -> Result<()> {
    writer.client.run("BEGIN ISOLATION LEVEL READ COMMITTED")?;
    write_all(rows, |collected, refused| writer.write(collected, refused))?;
    writer.client.run("COMMIT")
}
