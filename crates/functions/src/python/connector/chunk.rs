//! The answer to a request for rows: consecutive items of one generator. An item is the value of one `yield`.
//!
//! An item with a position or a receipt is never divided, so that every epoch ends at a place from which the generator can resume.

use arrow::array::{Array, ArrayBuilder, ArrayRef, AsArray, BinaryBuilder, StringArray};
use arrow::compute::concat_batches;
use arrow::datatypes::Int64Type;
use arrow::ipc::reader::StreamReader;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_format::MessageSplitter;
use std::collections::VecDeque;
use std::sync::Arc;

/// The form of a chunk's records.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Form {
    /// The columns of the table.
    #[default]
    Columns,
    /// One column with dicts as JSON.
    Json,
    /// One column with messages in the table's format.
    Messages,
}

#[derive(Default)]
pub struct Chunk {
    pub form: Form,
    records: VecDeque<Batch>,
    /// For each item, the number of records up to its end. Empty if the source has no recovery.
    ends: Vec<usize>,
    /// The position after each item, as JSON.
    positions: Option<StringArray>,
    taken_records: usize,
    taken_items: usize,
}

/// A part of a chunk.
pub struct Taken {
    /// None if the items have no records.
    pub records: Option<Batch>,
    pub items: usize,
    pub position: Option<String>,
}

impl Chunk {
    /// Reads a table of items, whose metadata names the form, and a table of records. None at the end of the generator.
    pub fn read(mut answer: &[u8], splitter: MessageSplitter) -> Result<Option<Chunk>> {
        if answer.is_empty() {
            return Ok(None);
        }
        let malformed = || Error::internal("the rows from Python cannot be read");
        let items =
            read_table(&mut answer)?.pop_front().filter(|items| items.num_columns() == 2).ok_or_else(malformed)?;
        let ends = items.column(0).as_primitive_opt::<Int64Type>().ok_or_else(malformed)?;
        let mut chunk = Chunk {
            form: match items.schema_ref().metadata().get("form").map(String::as_str) {
                Some("json") => Form::Json,
                Some("messages") => Form::Messages,
                _ => Form::Columns,
            },
            records: read_table(&mut answer)?,
            ends: ends.values().iter().map(|end| *end as usize).collect(),
            positions: items.column(1).as_string_opt::<i32>().cloned(),
            ..Chunk::default()
        };
        if chunk.form == Form::Messages {
            chunk.split_messages(splitter)?;
        }
        chunk.records.retain(|records| records.num_rows() > 0);
        Ok(Some(chunk))
    }

    /// Replaces each message that has an array of records by these records.
    fn split_messages(&mut self, splitter: MessageSplitter) -> Result<()> {
        let mut records = BinaryBuilder::new();
        let mut counts = vec![0];
        for message in self.records.iter().flat_map(|batch| batch.column(0).as_binary::<i32>().iter().flatten()) {
            match splitter(message) {
                Some(parts) => parts.into_iter().for_each(|part| records.append_value(part)),
                None => records.append_value(message),
            }
            counts.push(records.len());
        }
        self.ends.iter_mut().for_each(|end| *end = counts[*end]);
        let records: ArrayRef = Arc::new(records.finish());
        self.records = VecDeque::from([Batch::try_from_iter([("record", records)]).map_err(from_arrow)?]);
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.taken_items == self.ends.len()
    }

    /// Takes up to `records_max` records, or one item that has more.
    pub fn take(&mut self, records_max: usize) -> Result<Taken> {
        let ends = &self.ends[self.taken_items..];
        if ends.is_empty() {
            // Stopping at the end of a batch saves a copy.
            let count = self.records.front().map_or(0, Batch::num_rows).min(records_max);
            return Ok(Taken { records: self.take_records(count)?, items: 0, position: None });
        }
        let items = ends.partition_point(|end| end - self.taken_records <= records_max).max(1);
        let count = ends[items - 1] - self.taken_records;
        self.taken_items += items;
        let last = self.taken_items - 1;
        let position = self.positions.as_ref().filter(|all| all.is_valid(last)).map(|all| all.value(last).to_owned());
        Ok(Taken { records: self.take_records(count)?, items, position })
    }

    fn take_records(&mut self, mut count: usize) -> Result<Option<Batch>> {
        self.taken_records += count;
        let mut parts = Vec::new();
        while count > 0
            && let Some(batch) = self.records.pop_front()
        {
            let rows = batch.num_rows().min(count);
            if rows < batch.num_rows() {
                self.records.push_front(batch.slice(rows, batch.num_rows() - rows));
            }
            parts.push(batch.slice(0, rows));
            count -= rows;
        }
        parts.first().map(|first| concat_batches(first.schema_ref(), &parts).map_err(from_arrow)).transpose()
    }
}

fn read_table(answer: &mut &[u8]) -> Result<VecDeque<Batch>> {
    StreamReader::try_new(answer, None).and_then(Iterator::collect).map_err(from_arrow)
}
