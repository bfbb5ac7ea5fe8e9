//! Sinks whose external system keeps no marker, and whose records can be [repeated](Staging::repeats) instead.
//!
//! A connector defines how rows become records and how a chunk of records is written. Both ways of delivery follow from
//! that: with checkpoints records are published after their commit, without they are written as they come.

use crate::background::BackgroundShard;
use crate::chunks::{Collected, Refusals, Refused, write_all};
use crate::column_lists::COLUMN_LIST;
use crate::delay::Delay;
use crate::probe::Probe;
use crate::{Changes, Context, Publisher, RefusedRecords, Shard, ShardName, Sink, Stager, Staging};
use arrow::array::new_null_array;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, batch_of};
use highwater_core::error::{Error, Result};
use highwater_core::fail;
use highwater_core::time::{Clock, Epoch};
use std::sync::Arc;

/// The external system of an [`IdempotentSink`].
pub trait Destination: Send + Sync {
    /// Opens the stager of a worker, when the pipeline starts.
    fn stager(self: Arc<Self>, context: &Context) -> Result<Box<dyn Stager>>;
    /// Connects. The writer of a publisher has a `shard`, whose earlier writers it fences if they could do harm.
    fn writer(self: Arc<Self>, shard: Option<&ShardName>, context: &Context) -> Result<Box<dyn Writer>>;
    /// See [`Sink::deletes_by_key_alone`].
    fn deletes_by_key_alone(&self) -> bool {
        true
    }
    /// See [`Sink::keeps_omitted_columns`].
    fn keeps_omitted_columns(&self) -> bool {
        false
    }
    /// See [`Sink::delay`].
    fn delay(&self, _clock: &dyn Clock) -> Option<Delay> {
        None
    }
    /// See [`Staging::message_column`].
    fn message_column(&self) -> Option<&str> {
        None
    }
    /// See [`Sink::probe`].
    fn probe(&self, probe: &mut Probe) {
        probe.not_supported();
    }
    /// See [`Staging::acknowledgements`].
    fn acknowledgements(&self) -> u64 {
        0
    }
}

/// A connection that writes records. It is not used again after an error or a refusal.
pub trait Writer: Send {
    /// Writes `records` and waits until all are acknowledged. Or returns some that are refused permanently, by index;
    /// then others may be unwritten, too.
    fn write(&mut self, records: &Batch) -> Result<Vec<(usize, Error)>>;
    /// Writes the acceptable rows of a refused `record` that is left out, if it has several. Called before later records are written,
    /// and only for a record that a writer of this process has refused.
    fn salvage(&mut self, _record: &Batch) -> Result<()> {
        Ok(())
    }
}

/// A table that is written.
pub struct IdempotentSink {
    /// The connector's name, for messages.
    pub connector: &'static str,
    /// See [`Staging::how`].
    pub how: &'static str,
    /// The changes that the table takes.
    pub changes: Changes,
    /// The columns of the staged records.
    pub records: SchemaRef,
    /// The external system.
    pub destination: Arc<dyn Destination>,
}

impl Sink for IdempotentSink {
    fn single(&self) -> bool {
        false
    }

    fn open(&self, shard: usize, shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        let stager = self.stager(shard, shards, context)?;
        let (destination, own_context, mut idle) = (Arc::clone(&self.destination), context.clone(), None);
        let attempt = move |records: &[Batch]| {
            let mut writer = idle.take().map_or_else(|| Arc::clone(&destination).writer(None, &own_context), Ok)?;
            write_all(records, |chunk, refused| write_chunk(writer.as_mut(), chunk).map(|more| refused.extend(more)))?;
            idle = Some(writer);
            Ok(())
        };
        Ok(Box::new(BackgroundShard::start(self.connector, stager, Box::new(attempt), &context.clock)?))
    }

    fn changes(&self) -> Changes {
        self.changes
    }

    fn deletes_by_key_alone(&self) -> bool {
        self.destination.deletes_by_key_alone()
    }

    fn keeps_omitted_columns(&self) -> bool {
        self.destination.keeps_omitted_columns()
    }

    fn staging(&self) -> Option<&dyn Staging> {
        Some(self)
    }

    fn delay(&self, clock: &dyn Clock) -> Option<Delay> {
        self.destination.delay(clock)
    }

    fn probe(&self, probe: &mut Probe) {
        self.destination.probe(probe);
    }
}

impl Staging for IdempotentSink {
    fn how(&self) -> &'static str {
        self.how
    }

    fn repeats(&self) -> bool {
        true
    }

    fn records(&self) -> SchemaRef {
        Arc::clone(&self.records)
    }

    fn message_column(&self) -> Option<&str> {
        self.destination.message_column()
    }

    fn acknowledgements(&self) -> u64 {
        self.destination.acknowledgements()
    }

    fn stager(&self, _shard: usize, _shards: usize, context: &Context) -> Result<Box<dyn Stager>> {
        Arc::clone(&self.destination).stager(context)
    }

    fn publisher(&self, shard: &ShardName, context: &Context) -> Result<Box<dyn Publisher>> {
        fail::point("publish.open")?;
        let writer = Some(Arc::clone(&self.destination).writer(Some(shard), context)?);
        Ok(Box::new(ChunkPublisher { writer, records: self.records(), published: None, refusals: Refusals::default() }))
    }
}

/// Publishes the records of a shard chunk by chunk.
struct ChunkPublisher {
    /// None after a failure.
    writer: Option<Box<dyn Writer>>,
    records: SchemaRef,
    /// The last checkpoint with records that this publisher has written.
    published: Option<Epoch>,
    refusals: Refusals,
}

impl Publisher for ChunkPublisher {
    fn published(&self) -> Option<Epoch> {
        self.published
    }

    fn publish(&mut self, epoch: Epoch, records: &mut dyn Iterator<Item = Result<Batch>>) -> Result<()> {
        let mut writer = self.writer.take().ok_or_else(|| Error::unavailable("this publisher has failed before"))?;
        let (mut records, mut chunk, mut seen) = (records.peekable(), Collected::default(), 0);
        while let Some(batch) = records.next().transpose()? {
            let batch = conform(batch, &self.records)?;
            let first = seen;
            seen += batch.num_rows() as u64;
            fail::point(if first == 0 { "publish.begun" } else { "publish.mid" })?;
            let left_out = self.refusals.left_out.get(&epoch);
            for number in left_out.into_iter().flat_map(|numbers| numbers.range(first..seen)) {
                writer.salvage(&batch.slice((number - first) as usize, 1))?;
            }
            chunk.add(batch, first, left_out)?;
            if chunk.is_full() || records.peek().is_none() {
                self.refusals.check(epoch, write_chunk(writer.as_mut(), std::mem::take(&mut chunk))?)?;
                fail::point("publish.flushed")?;
            }
        }
        if seen > 0 {
            self.published = Some(epoch);
        }
        self.writer = Some(writer);
        Ok(())
    }

    fn refused(&self) -> Option<RefusedRecords> {
        self.refusals.last.clone()
    }

    fn leave_out(&mut self, records: &RefusedRecords) {
        self.refusals.leave_out(records);
    }
}

/// Fails unless `staged` has the columns of `records`. Those of earlier releases lack the column lists, and fill all columns.
fn conform(staged: Batch, records: &SchemaRef) -> Result<Batch> {
    if staged.schema_ref().fields() == records.fields() {
        return Ok(staged);
    }
    match records.fields().split_last() {
        Some((last, others)) if last.name() == COLUMN_LIST && others == &staged.schema_ref().fields()[..] => {
            let lists = new_null_array(last.data_type(), staged.num_rows());
            batch_of(Arc::clone(records), [staged.columns(), &[lists]].concat(), staged.num_rows())
        }
        _ => Err(changed_definition()),
    }
}

fn write_chunk(writer: &mut dyn Writer, chunk: Collected) -> Result<Vec<Refused>> {
    let Some((records, numbers)) = chunk.concat()? else { return Ok(Vec::new()) };
    Ok(writer.write(&records)?.into_iter().map(|(row, error)| Refused { number: numbers[row], error }).collect())
}

/// The error for staged records whose columns are not those of the table.
pub fn changed_definition() -> Error {
    Error::invalid("the checkpoint has records of an earlier definition of the table, with other columns")
        .help("run that definition and end it with `highwater stop`, then change it")
}
