//! A table whose rows are handed to Python in batches.
//!
//! Rows are numbered and assigned to batches when they are staged. The checkpoint keeps that, so a repeated batch has the same ID and the
//! same rows, whatever the options or the number of workers are then.

use super::options::{BATCH_ROWS, SINGLE_WRITER, message_format};
use super::ready;
use super::table_code::TableCode;
use super::writer::{Target, Writer};
use arrow::array::{ArrayRef, Int64Array, UInt64Array};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use highwater_connector::background::BackgroundShard;
use highwater_connector::chunks::{Refusals, Refused};
use highwater_connector::delay::Delay;
use highwater_connector::{
    Changes, Context, DELIVERY, OnSkip, Publisher, RefusedRecords, Shard, ShardName, Side, Sink, Stager, Staging, Table,
};
use highwater_core::batch::{Batch, batch_of, column_bytes, from_arrow, with_types};
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use highwater_core::fail;
use highwater_core::time::{Clock, Epoch};
use highwater_format::{Format, json};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

/// A batch ends at about this size, which search engines and most other services take in one request.
const BATCH_BYTES: usize = 8 << 20;

pub struct PythonSink {
    target: Arc<Target>,
    changes: Changes,
    idempotence: Option<&'static str>,
    is_single: bool,
}

impl PythonSink {
    pub fn new(table: &Table) -> Result<Self> {
        let options = &table.options;
        let ready = ready::sink(table);
        let mut format = message_format(options)?;
        if format.is_none() && ready.as_ref().is_some_and(|ready| ready.writes_messages) {
            format = Some(Format::Json(json::Settings { iso_timestamps: true, ..json::Settings::default() }));
        }
        if let Some(format) = &format {
            // This fails now if the format does not support the columns.
            format.encoder(&table.schema)?;
        }
        let is_at_least_once = options.text_if_given(&DELIVERY) == Some("at-least-once");
        let call = json!({ "kind": "sink", "key": table.primary_key, "is_at_least_once": is_at_least_once });
        let entry = ready.as_ref().map(|ready| ready.entry);
        let code = TableCode::new(options, Side::Written, entry, Arc::clone(&table.schema), call)?;
        let keyed = ready.as_ref().map_or(Changes::Keyed, |ready| ready.keyed);
        let batch_rows = options.whole(&BATCH_ROWS)?;
        Ok(PythonSink {
            target: Arc::new(Target::new(
                code,
                records_of(&table.schema),
                table.primary_key.clone(),
                format,
                batch_rows,
            )),
            changes: if table.primary_key.is_empty() { Changes::AppendOnly } else { keyed },
            idempotence: ready
                .map_or(Some("a repeated batch has the same ID and rows, for the code to recognize"), |ready| {
                    ready.idempotence
                }),
            is_single: options.flag(&SINGLE_WRITER)?,
        })
    }
}

/// The columns of staged records, as [`Writer`] describes them.
fn records_of(table: &Schema) -> SchemaRef {
    let columns = table.fields().iter().map(|field| Field::new(field.name(), field.data_type().clone(), true));
    let weight = Field::new("$weight", DataType::Int64, false);
    let numbers = ["$series", "$batch", "$row"].map(|name| Field::new(name, DataType::UInt64, false));
    Arc::new(Schema::new(Vec::from_iter(columns.chain([weight]).chain(numbers))))
}

impl Sink for PythonSink {
    fn single(&self) -> bool {
        self.is_single
    }

    fn open(&self, shard: usize, shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        let writer = Arc::new(Mutex::new(ShardWriter {
            writer: Writer::new(&self.target, &context.clock),
            columns: Vec::from_iter(0..self.target.code.schema.fields().len()),
            on_skip: None,
            left_out: BTreeSet::new(),
        }));
        let shared = Arc::clone(&writer);
        let attempt = move |records: &[Batch]| lock(&shared).write(records);
        let stager = self.stager(shard, shards, context)?;
        let background = BackgroundShard::start("python", stager, Box::new(attempt), &context.clock)?;
        Ok(Box::new(PythonShard { background, writer }))
    }

    fn changes(&self) -> Changes {
        self.changes
    }

    fn deletes_by_key_alone(&self) -> bool {
        true
    }

    fn staging(&self) -> Option<&dyn Staging> {
        self.idempotence.map(|_| self as &dyn Staging)
    }

    fn delay(&self, clock: &dyn Clock) -> Option<Delay> {
        self.target.pause.delay(clock)
    }
}

impl Staging for PythonSink {
    fn how(&self) -> &'static str {
        self.idempotence.unwrap_or_default()
    }

    fn repeats(&self) -> bool {
        true
    }

    fn records(&self) -> SchemaRef {
        Arc::clone(&self.target.records)
    }

    fn acknowledgements(&self) -> u64 {
        self.target.acknowledgements.load(Ordering::Relaxed)
    }

    fn stager(&self, _shard: usize, _shards: usize, _: &Context) -> Result<Box<dyn Stager>> {
        Ok(Box::new(BatchStager {
            target: Arc::clone(&self.target),
            series: rand::random(),
            next_row: 0,
            batch: 0,
            batch_rows: 0,
            batch_bytes: 0,
        }))
    }

    fn publisher(&self, _: &ShardName, context: &Context) -> Result<Box<dyn Publisher>> {
        fail::point("publish.open")?;
        Ok(Box::new(PythonPublisher {
            writer: Writer::new(&self.target, &context.clock),
            published: None,
            refusals: Refusals::default(),
        }))
    }
}

struct BatchStager {
    target: Arc<Target>,
    /// It is random, because a pipeline that returns to a savepoint repeats the numbers of epochs with other rows.
    series: u64,
    next_row: u64,
    /// The number and the size of the open batch.
    batch: u64,
    batch_rows: usize,
    batch_bytes: usize,
}

impl BatchStager {
    fn batch_of_next_row(&mut self, bytes: usize, rows_max: usize) -> u64 {
        if self.batch_rows >= rows_max || self.batch_bytes >= BATCH_BYTES {
            self.batch += 1;
            self.batch_rows = 0;
            self.batch_bytes = 0;
        }
        self.batch_rows += 1;
        self.batch_bytes += bytes;
        self.batch
    }
}

impl Stager for BatchStager {
    fn stage(&mut self, rows: Batch) -> Result<Batch> {
        let count = rows.num_rows();
        let mut columns = with_types(rows.columns(), &self.target.code.schema)?;
        let row_bytes = columns.iter().map(column_bytes).sum::<usize>() / count.max(1);
        let insertions = || Arc::new(Int64Array::from(vec![1; count])) as ArrayRef;
        columns.push(rows.columns().get(columns.len()).cloned().unwrap_or_else(insertions));
        let rows_max = self.target.parts.staged_rows();
        let batches: Vec<u64> = (0..count).map(|_| self.batch_of_next_row(row_bytes, rows_max)).collect();
        let numbers = Vec::from_iter(self.next_row..self.next_row + count as u64);
        self.next_row += count as u64;
        let added = [vec![self.series; count], batches, numbers];
        columns.extend(added.map(|values| Arc::new(UInt64Array::from(values)) as ArrayRef));
        batch_of(Arc::clone(&self.target.records), columns, count)
    }
}

struct PythonPublisher {
    writer: Writer,
    /// The last checkpoint with records that this publisher has written.
    published: Option<Epoch>,
    refusals: Refusals,
}

impl Publisher for PythonPublisher {
    fn published(&self) -> Option<Epoch> {
        self.published
    }

    fn publish(&mut self, epoch: Epoch, records: &mut dyn Iterator<Item = Result<Batch>>) -> Result<()> {
        let mut records = records.peekable();
        if records.peek().is_some() {
            fail::point("publish.begun")?;
            let refused = self.writer.write(&mut records, self.refusals.left_out.get(&epoch))?;
            self.refusals.check(epoch, refused)?;
            fail::point("publish.flushed")?;
            self.published = Some(epoch);
        }
        Ok(())
    }

    fn finish(&mut self, _ended: bool) -> Result<()> {
        self.writer.close();
        Ok(())
    }

    fn refused(&self) -> Option<RefusedRecords> {
        self.refusals.last.clone()
    }

    fn leave_out(&mut self, records: &RefusedRecords) {
        self.refusals.leave_out(records);
    }
}

/// Writes rows as they come, and closes the user's object before the run ends.
struct PythonShard {
    background: BackgroundShard,
    writer: Arc<Mutex<ShardWriter>>,
}

/// The side of a [`PythonShard`] that waits for Python.
struct ShardWriter {
    writer: Writer,
    /// The indexes of the table's columns in a record.
    columns: Vec<usize>,
    on_skip: Option<OnSkip>,
    /// The skipped ones among the records that are being written. They outlast an outage, so that none is reported twice.
    left_out: BTreeSet<u64>,
}

impl ShardWriter {
    fn write(&mut self, records: &[Batch]) -> Result<()> {
        loop {
            let refused = self.writer.write(&mut records.iter().cloned().map(Ok), Some(&self.left_out))?;
            if refused.is_empty() {
                self.left_out.clear();
                return Ok(());
            }
            let all = concat_batches(records[0].schema_ref(), records).map_err(from_arrow)?;
            for Refused { number, error } in refused {
                let Some(on_skip) = &mut self.on_skip else { return Err(error) };
                on_skip(all.slice(number as usize, 1).project(&self.columns).map_err(from_arrow)?, error);
                self.left_out.insert(number);
            }
        }
    }
}

impl Shard for PythonShard {
    fn write(&mut self, rows: Batch) -> Result<()> {
        self.background.write(rows)
    }

    fn flush(&mut self) -> Result<bool> {
        self.background.flush()
    }

    fn retried_error(&self) -> Option<String> {
        self.background.retried_error()
    }

    fn skip_refused(&mut self, on_skip: OnSkip) {
        lock(&self.writer).on_skip = Some(on_skip);
    }

    fn finish(&mut self) -> Result<()> {
        self.background.finish()?;
        lock(&self.writer).writer.close();
        Ok(())
    }
}
