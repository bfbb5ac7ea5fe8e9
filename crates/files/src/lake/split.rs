//! The split of one data file. Its reader blocks, so it runs on a dedicated thread, a few batches ahead.
//!
//! A position is the number of rows that were returned; deleted rows do not count.

use super::Consumer;
use super::changes::Output;
use crate::file::file_split::END;
use crate::storage::budget::Permit;
use crate::storage::retry_pause;
use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded};
use highwater_connector::{OptionSpec, Polled, Preset, Split, Takes};
use highwater_core::batch::{Batch, bytes_of};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Clock;
use highwater_format::ranges::ColumnRanges;
use std::sync::Arc;
use tracing::warn;

pub const WHOLE_COMMITS: OptionSpec = OptionSpec::reading(
    "scan.whole-commits",
    Takes::Flag,
    Preset::Is("true"),
    "whether the epochs and checkpoints of a streaming read end only between commits",
);

/// Number of batches that a thread reads ahead.
const BATCHES_AHEAD: usize = 4;

/// Reads a file from its start, and may skip rows outside of the ranges. It is called again if the store was unavailable.
pub type ReadFile = Box<dyn FnMut(&ColumnRanges, Consumer) -> Result<()> + Send>;

/// A message of the reading thread.
enum Message {
    Rows(Batch),
    /// The store is unavailable. By sending this the thread detects whether its split still exists.
    Retrying,
    Done(Result<()>),
}

pub struct DataFileSplit {
    place: String,
    output: Output,
    permit: Permit,
    /// The work of the thread, until it is started.
    task: Option<Task>,
    messages: Option<Receiver<Message>>,
    rest: Option<Batch>,
    /// The position before the last poll, and after it.
    before: u64,
    position: u64,
}

impl DataFileSplit {
    /// Reads the `file` with this path from `position` on. A split without a file has no rows.
    pub fn new(
        file: Option<(String, ReadFile)>,
        output: Output,
        position: u64,
        permit: Permit,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        let place = file.as_ref().map_or("the table's log".to_owned(), |(path, _)| format!("file \"{path}\""));
        let task = file.filter(|_| position != END).map(|(_, read)| Task {
            read,
            ranges: ColumnRanges::default(),
            position,
            clock: Arc::clone(clock),
        });
        DataFileSplit { place, output, permit, task, messages: None, rest: None, before: position, position }
    }

    fn receive(&mut self) -> Result<Option<Message>> {
        if let Some(task) = self.task.take() {
            let (sender, messages) = bounded(BATCHES_AHEAD);
            let thread = std::thread::Builder::new().name("read table".into()).spawn(move || task.run(&sender));
            thread.map_err(|error| Error::unavailable(format!("cannot start a thread: {error}")))?;
            self.messages = Some(messages);
        }
        if let Some(rest) = self.rest.take() {
            return Ok(Some(Message::Rows(rest)));
        }
        match self.messages.as_ref().map_or(Ok(Message::Done(Ok(()))), Receiver::try_recv) {
            Err(TryRecvError::Disconnected) => {
                Err(Error::internal("the thread that reads it has ended").within(&self.place))
            }
            message => Ok(message.ok()),
        }
    }
}

impl Split for DataFileSplit {
    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        if !self.permit.acquire() {
            return Ok(Polled::Pending);
        }
        match self.receive()? {
            None | Some(Message::Retrying) => Ok(Polled::Pending),
            Some(Message::Done(outcome)) => {
                outcome.map_err(|error| error.within(&self.place))?;
                (self.messages, self.position) = (None, END);
                self.permit.release();
                Ok(Polled::Ended)
            }
            Some(Message::Rows(rows)) => {
                let length = rows.num_rows().min(rows_max.max(1));
                self.rest = (length < rows.num_rows()).then(|| rows.slice(length, rows.num_rows() - length));
                (self.before, self.position) = (self.position, self.position + length as u64);
                let rows = rows.slice(0, length);
                Ok(Polled::Rows { bytes: bytes_of([&rows]).max(length), rows: self.output.apply(rows)? })
            }
        }
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn restrict(&mut self, ranges: &ColumnRanges) {
        self.task.iter_mut().for_each(|task| task.ranges = Arc::clone(ranges));
    }

    fn place(&self, row: usize) -> String {
        format!("{}, row {}", self.place, self.before.saturating_add(row as u64 + 1))
    }

    fn caught_up(&self) -> bool {
        self.position == END
    }
}

struct Task {
    read: ReadFile,
    /// They are fixed once the thread runs, so that a retry finds the same rows.
    ranges: ColumnRanges,
    /// Number of rows that were sent, in this run or an earlier one.
    position: u64,
    clock: Arc<dyn Clock>,
}

impl Task {
    fn run(mut self, sender: &Sender<Message>) {
        for failures in 0.. {
            match self.read(sender) {
                Err(error) if error.kind() == ErrorKind::Unavailable && sender.send(Message::Retrying).is_ok() => {
                    warn!(%error, "cannot read now; trying again");
                    self.clock.sleep(retry_pause(failures));
                }
                outcome => return drop(sender.send(Message::Done(outcome))),
            }
        }
    }

    fn read(&mut self, sender: &Sender<Message>) -> Result<()> {
        let mut read = 0;
        (self.read)(&self.ranges, &mut |rows| {
            read += rows.num_rows() as u64;
            let new = read.saturating_sub(self.position) as usize;
            if new > 0 {
                let message = Message::Rows(rows.slice(rows.num_rows() - new, new));
                sender.send(message).map_err(|_| Error::internal("the split is closed"))?;
            }
            self.position = self.position.max(read);
            Ok(())
        })
    }
}
