//! Hands staged records to Python, batch by batch. A batch that the code refuses as a whole is handed over in
//! [parts](highwater_connector::parts).

use super::table_code::{TableCode, TableProcess};
use crate::python::message::{Message, columns_of};
use arrow::array::{ArrayRef, AsArray};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, SchemaRef, UInt64Type};
use highwater_connector::chunks::{Refused, deletions, newest};
use highwater_connector::idempotent::changed_definition;
use highwater_connector::parts::Parts;
use highwater_connector::pause::Pause;
use highwater_core::batch::{Batch, from_arrow, select_rows};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use highwater_format::Format;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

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
    /// The number of batches and parts that were written.
    pub acknowledgements: AtomicU64,
    pub parts: Parts,
    pub pause: Pause,
}

impl Target {
    pub fn new(
        code: Arc<TableCode>,
        records: SchemaRef,
        key: Vec<usize>,
        format: Option<Format>,
        batch_rows: usize,
    ) -> Self {
        let parts = Parts::new(batch_rows);
        Target {
            code,
            records,
            key,
            format,
            idle: Mutex::default(),
            written: Mutex::default(),
            acknowledgements: AtomicU64::new(0),
            parts,
            pause: Pause::default(),
        }
    }
}

/// The answer of `worker/sink.py` for a batch that is not written. Rows are named by their index in the request.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Verdict {
    RefusedRows(Vec<(usize, String)>),
    RefusedBatch(String),
    Outage { message: String, help: String, is_timeout: bool, pause_ms: u64 },
}

/// Writes the records of one shard. They have the table's columns, a weight, and the numbers of their series, batch and row.
pub struct Writer {
    target: Arc<Target>,
    /// None before the first batch and after a failure.
    process: Option<TableProcess>,
    clock: Arc<dyn Clock>,
}

/// The series, the batches and the row numbers of `records`.
fn numbers_of(records: &Batch) -> [&[u64]; 3] {
    [3, 2, 1].map(|back| &records.column(records.num_columns() - back).as_primitive::<UInt64Type>().values()[..])
}

impl Writer {
    pub fn new(target: &Arc<Target>, clock: &Arc<dyn Clock>) -> Self {
        Writer { target: Arc::clone(target), process: None, clock: Arc::clone(clock) }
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
        let is_deletion = deletions(&records, target.code.schema.fields().len());

        // Parts are ranges of the staged records, so that a row that is left out changes no ID.
        let id = (series, first_row);
        loop {
            let part = target.parts.next(id, records.num_rows());
            let of_part = rows.iter().filter(|row| part.contains(&(**row as usize)));
            let (deleted, kept): (Vec<u32>, Vec<u32>) = of_part.partition(|row| is_deletion(**row as usize));
            let given = [&kept[..], &deleted[..]].concat();
            let mut verdict = None;
            if !given.is_empty() {
                let request = self.request(&select_rows(&records, kept)?, &select_rows(&records, deleted)?)?;
                let suffix = if part.len() < records.num_rows() {
                    format!("-{}-{}", part.start, part.end)
                } else {
                    String::new()
                };
                let arguments = json!({ "series": format!("{series:016x}"), "number": format!("{first_row}{suffix}") });
                verdict = self.call(&request, &arguments, &part)?;
                target.acknowledgements.fetch_add(u64::from(verdict.is_none()), Relaxed);
            }

            let reasons = match verdict {
                None if target.parts.on_success(id, &part) => {
                    lock(&target.written).insert(series, first_row);
                    return Ok(Vec::new());
                }
                None => continue,
                Some(Verdict::RefusedBatch(_)) if given.len() > 1 => {
                    target.parts.divide(id, &part);
                    continue;
                }
                Some(Verdict::RefusedBatch(reason)) => vec![(0, reason)],
                Some(Verdict::RefusedRows(reasons)) => reasons,
                Some(Verdict::Outage { message, help, is_timeout, pause_ms }) => {
                    if is_timeout {
                        target.parts.on_timeout(&part);
                    }
                    target.pause.extend(Duration::from_millis(pause_ms), self.clock.as_ref());
                    return Err(Error::unavailable(message).help(help));
                }
            };
            let refused = |(index, reason): (usize, String)| {
                let row = given
                    .get(index)
                    .ok_or_else(|| Error::internal("Python has refused a row that it was not given"))?;
                Ok(Refused { number: first_index + u64::from(*row), error: Error::data(reason) })
            };
            return reasons.into_iter().map(refused).collect();
        }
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

    /// Hands a `part` to Python. Returns none if it is written.
    fn call(&mut self, request: &Message, arguments: &Value, part: &Range<usize>) -> Result<Option<Verdict>> {
        let Target { code, idle, parts, pause, .. } = self.target.as_ref();
        pause.wait(self.clock.as_ref());
        let running = self.process.take().or_else(|| lock(idle).pop());
        let process = self.process.insert(running.map_or_else(|| code.start(), Ok)?);
        let verdict = match process.ask(request, arguments, code.timeout) {
            Ok(Some(answer)) if answer.is_empty() => return Ok(None),
            Ok(Some(answer)) => verdict_of(&answer).map(Some),
            Ok(None) => {
                parts.on_timeout(part);
                Err(code.timed_out(request.method, code.timeout))
            }
            Err(error) => Err(error),
        };
        self.close();
        verdict
    }

    /// Closes the user's object. A process that does not answer is killed.
    pub fn close(&mut self) {
        if let Some(process) = self.process.take().filter(|process| process.close().is_ok()) {
            lock(&self.target.idle).push(process);
        }
    }
}

/// Reads a table with one text in JSON.
fn verdict_of(mut answer: &[u8]) -> Result<Verdict> {
    let columns = columns_of(&mut answer, vec![Field::new("verdict", DataType::Utf8, true)].into())?;
    serde_json::from_str(columns[0].as_string::<i32>().value(0))
        .map_err(|error| Error::internal(format!("the answer of a sink in Python cannot be read: {error}")))
}
