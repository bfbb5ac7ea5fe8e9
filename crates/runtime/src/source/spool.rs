//! Keeps the snapshot of an [absent table](super::absent) in a scratch file, and gives it back as a split.

use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use highwater_checkpoint::sstable::ScratchContent;
use highwater_connector::bad::Refused;
use highwater_connector::{Polled, Split};
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, Result};
use std::collections::VecDeque;
use std::ops::Range;

/// The batches of a snapshot. As a split it gives nothing until it is [finished](Spool::finish).
#[derive(Default)]
pub(super) struct Spool {
    content: ScratchContent,
    /// The place of each unread batch in `content`, with the bad records that came with it.
    batches: VecDeque<(Range<u64>, Vec<Refused>)>,
    is_finished: bool,
    /// The rows that the last poll has left of its batch, and the size of a row in bytes.
    rest: Option<(Batch, usize)>,
    refused: Vec<Refused>,
    position: u64,
}

impl Spool {
    pub(super) fn push(&mut self, rows: &Batch, refused: Vec<Refused>) -> Result<()> {
        let mut writer = StreamWriter::try_new(Vec::new(), rows.schema_ref()).map_err(from_arrow)?;
        writer.write(rows).map_err(from_arrow)?;
        let bytes = writer.into_inner().map_err(from_arrow)?;
        let start = self.batches.back().map_or(0, |(range, _)| range.end);
        self.batches.push_back((start..start + bytes.len() as u64, refused));
        self.content.append(&bytes)
    }

    pub(super) fn finish(self) -> Result<Self> {
        Ok(Spool { content: self.content.finish()?, is_finished: true, ..self })
    }

    fn read_batch(&mut self) -> Result<Option<(Batch, usize)>> {
        let Some((range, refused)) = self.batches.pop_front() else { return Ok(None) };
        self.refused = refused;
        let unreadable =
            || Error::unavailable("cannot read the temporary file that buffers the snapshot on the local disk");
        let bytes = self.content.read(range).map_err(|error| unreadable().caused_by(error))?;
        let mut reader = StreamReader::try_new(bytes.as_slice(), None).map_err(from_arrow)?;
        let rows = reader.next().ok_or_else(unreadable)?.map_err(from_arrow)?;
        let row_bytes = bytes.len() / rows.num_rows().max(1);
        Ok(Some((rows, row_bytes)))
    }
}

impl Split for Spool {
    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        if !self.is_finished {
            return Ok(Polled::Pending);
        }
        if self.rest.is_none() {
            self.rest = self.read_batch()?;
        }
        let Some((rows, row_bytes)) = self.rest.take() else {
            // a split that has ended stays until the end of the run
            self.content = ScratchContent::default();
            return Ok(Polled::Ended);
        };
        let count = rows_max.min(rows.num_rows());
        self.rest = (count < rows.num_rows()).then(|| (rows.slice(count, rows.num_rows() - count), row_bytes));
        self.position += count as u64;
        Ok(Polled::Rows { rows: rows.slice(0, count), bytes: count * row_bytes })
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn place(&self, _: usize) -> String {
        "a row of the table's snapshot".to_owned()
    }

    fn take_refused(&mut self) -> Vec<Refused> {
        std::mem::take(&mut self.refused)
    }

    fn wake_on_rows(&mut self, _: &std::task::Waker) -> bool {
        // the rows come with an order of the metronome
        !self.is_finished
    }

    fn caught_up(&self) -> bool {
        false
    }
}
