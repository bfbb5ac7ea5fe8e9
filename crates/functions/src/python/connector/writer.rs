//! Hands staged records to Python, batch by batch.

use super::table_code::{TableCode, TableProcess};
use crate::python::message::{Message, columns_of};
use arrow::array::{ArrayRef, AsArray};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, SchemaRef, UInt64Type};
use highwater_connector::chunks::{Refused, deletions, newest};
use highwater_connector::idempotent::changed_definition;
use highwater_core::batch::{Batch, from_arrow, select_rows};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_format::Format;
use serde_json::json;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};

/// What the writers of a table share.
pub struct Target {
    pub code: Arc<TableCode>,
    pub records: SchemaRef,
    key: Vec<usize>,
    format: Option<Format>,
    /// Processes whose writers have failed. The attempts during an outage reuse them.
    idle: Mutex<Vec<TableProcess>>,
    /// For each series, the first row of the last batch that was written. An attempt continues after it, so a service that limits its
    /// rate cannot keep a checkpoint from ever being written.
    written: Mutex<HashMap<u64, u64>>,
}

impl Target {
    pub fn new(code: Arc<TableCode>, records: SchemaRef, key: Vec<usize>, format: Option<Format>) -> Self {
        Target { code, records, key, format, idle: Mutex::default(), written: Mutex::default() }
    }
}

/// Writes the records of one shard. They have the table's columns, a weight, and the numbers of their series, batch and row.
pub struct Writer {
    target: Arc<Target>,
    /// None before the first batch and after a failure.
    process: Option<TableProcess>,
}

/// The series, the batches and the row numbers of `records`.
fn numbers_of(records: &Batch) -> [&[u64]; 3] {
    [3, 2, 1].map(|back| &records.column(records.num_columns() - back).as_primitive::<UInt64Type>().values()[..])
}

impl Writer {
    pub fn new(target: &Arc<Target>) -> Self {
        Writer { target: Arc::clone(target), process: None }
    }

    /// Writes `records`, except those whose indexes are `left_out`. Stops at the first batch with refused rows, and returns these.
    pub fn write(
        &mut self,
        records: &mut dyn Iterator<Item = Result<Batch>>,
        left_out: Option<&BTreeSet<u64>>,
    ) -> Result<Vec<Refused>> {
        let mut parts: Vec<Batch> = Vec::new();
        let mut open_batch = None;
        let mut first_index = 0;
        for records in records {
            let records = records?;
            if records.schema_ref().fields() != self.target.records.fields() {
                return Err(changed_definition());
            }
            let [series, batches, _] = numbers_of(&records);
            let mut start = 0;
            for run in batches.chunk_by(|one, other| one == other) {
                let batch = Some((series[start], run[0]));
                if std::mem::replace(&mut open_batch, batch) != batch {
                    let refused = self.write_batch(&parts, first_index, left_out)?;
                    if !refused.is_empty() {
                        return Ok(refused);
                    }
                    first_index += parts.drain(..).map(|part| part.num_rows() as u64).sum::<u64>();
                }
                parts.push(records.slice(start, run.len()));
                start += run.len();
            }
        }
        self.write_batch(&parts, first_index, left_out)
    }

    fn write_batch(
        &mut self,
        parts: &[Batch],
        first_index: u64,
        left_out: Option<&BTreeSet<u64>>,
    ) -> Result<Vec<Refused>> {
        let Some([series, _, first_row]) = parts.first().map(|first| numbers_of(first).map(|numbers| numbers[0]))
        else {
            return Ok(Vec::new());
        };
        let target = Arc::clone(&self.target);
        if lock(&target.written).get(&series).is_some_and(|written| *written >= first_row) {
            return Ok(Vec::new());
        }
        let records = concat_batches(&target.records, parts).map_err(from_arrow)?;
        let mut rows = if target.key.is_empty() {
            Vec::from_iter(0..records.num_rows() as u32)
        } else {
            newest(&records, &target.key)?
        };
        rows.sort_unstable();
        rows.retain(|row| left_out.is_none_or(|left_out| !left_out.contains(&(first_index + u64::from(*row)))));
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let is_deletion = deletions(&records, target.code.schema.fields().len());
        let (deleted, kept): (Vec<u32>, Vec<u32>) = rows.iter().partition(|row| is_deletion(**row as usize));
        let request = self.request(&select_rows(&records, kept.clone())?, &select_rows(&records, deleted.clone())?)?;
        let answer = self.call(&request, series, first_row)?;
        if answer.is_empty() {
            lock(&target.written).insert(series, first_row);
            return Ok(Vec::new());
        }
        self.close();
        refusals(&answer, &[kept, deleted].concat(), first_index)
    }

    /// The tables of a batch: its rows, their numbers and messages, and the deleted keys.
    fn request(&self, kept: &Batch, deleted: &Batch) -> Result<Message> {
        let schema = &self.target.code.schema;
        let rows = kept.project(&Vec::from_iter(0..schema.fields().len())).map_err(from_arrow)?;
        let mut extras: Vec<(&str, ArrayRef)> = vec![("number", Arc::clone(kept.column(kept.num_columns() - 1)))];
        if let Some(format) = &self.target.format {
            extras.push(("message", Arc::new(format.encoder(schema)?.encode(&rows)?)));
        }
        Message::new("write")
            .batch(&rows)?
            .table(extras)?
            .batch(&deleted.project(&self.target.key).map_err(from_arrow)?)
    }

    fn call(&mut self, request: &Message, series: u64, first_row: u64) -> Result<Vec<u8>> {
        let running = self.process.take().or_else(|| lock(&self.target.idle).pop());
        let process = self.process.insert(running.map_or_else(|| self.target.code.start(), Ok)?);
        let answer = process.call(request, &json!({ "series": format!("{series:016x}"), "first_row": first_row }));
        if answer.is_err() {
            self.close();
        }
        answer
    }

    /// Closes the user's object. A process that does not answer is killed.
    pub fn close(&mut self) {
        if let Some(process) = self.process.take().filter(|process| process.close().is_ok()) {
            lock(&self.target.idle).push(process);
        }
    }
}

/// Reads a table of indexes into `rows`, each with the reason why the target refuses that row.
fn refusals(mut answer: &[u8], rows: &[u32], first_index: u64) -> Result<Vec<Refused>> {
    let fields = vec![Field::new("index", DataType::UInt64, true), Field::new("reason", DataType::Utf8, true)];
    let columns = columns_of(&mut answer, fields.into())?;
    let refused = |(index, reason): (&u64, Option<&str>)| -> Result<Refused> {
        let row = rows
            .get(*index as usize)
            .ok_or_else(|| Error::internal("Python has refused a row that it was not given"))?;
        Ok(Refused { number: first_index + u64::from(*row), error: Error::data(reason.unwrap_or_default()) })
    };
    columns[0].as_primitive::<UInt64Type>().values().iter().zip(columns[1].as_string::<i32>()).map(refused).collect()
}
