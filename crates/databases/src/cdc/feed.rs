//! The records of one split on their way from a thread, which may wait for the database, to the worker.

use super::{Cursor, Gtid, GtidSet, Layout, facts_text};
use arrow::array::BinaryArray;
use arrow::buffer::OffsetBuffer;
use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use highwater_connector::Context;
use highwater_connector::log::{LogProgress, Offset};
use highwater_core::batch::BATCH_ROWS;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use highwater_format::RECORD_BYTES_MAX;
use serde::Serialize;
use std::mem::{replace, take};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Waker;
use std::time::Duration;

/// Size and age at which a chunk is handed over, and the number of chunks that may wait.
const CHUNK_BYTES: usize = 1 << 20;
const LINGER: Duration = Duration::from_millis(20);
const CHUNKS_MAX: usize = 4;

/// Interval at which a blocked thread wakes up.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The record of a TRUNCATE: a change without an old and a new row.
const NO_CHANGE: &[u8] = b"{}";

pub(super) const UNKNOWN: u64 = u64::MAX;

/// Records in order.
pub(super) struct Chunk {
    pub records: BinaryArray,
    /// The cursor after each record.
    pub cursors: Vec<Cursor>,
    /// The indexes of the records that stand for a TRUNCATE.
    pub truncations: Vec<usize>,
    /// The cursor after the chunk, which may be behind changes of other tables.
    pub end: Cursor,
    /// The facts from this chunk on, if they have changed.
    pub facts: Option<String>,
    /// For the offsets of `cursors` and `end`, ascending, as far as GTIDs are known.
    pub passed: Vec<(u64, Passed)>,
    /// True if it has one of the [places](Shared::places).
    pub has_place: bool,
}

/// The GTIDs at an offset.
#[derive(Clone)]
pub(super) struct Passed {
    /// The transactions that need not be read any more.
    pub before: GtidSet,
    /// The one at the offset, once it has begun.
    pub open: Option<Gtid>,
}

impl Chunk {
    /// The transactions of which records were given up to `cursor`, or which had none.
    pub fn gtids_at(&self, cursor: Cursor) -> Option<GtidSet> {
        let found = self.passed.binary_search_by_key(&cursor.offset, |(offset, _)| *offset).ok()?;
        let Passed { mut before, open } = self.passed[found].1.clone();
        open.iter().filter(|_| cursor.skip > 0).for_each(|gtid| before.insert(gtid));
        Some(before)
    }
}

/// None is the end of the split.
pub(super) type Message = Result<Option<Box<Chunk>>>;

/// What the two sides of a feed know of each other.
pub(super) struct Shared {
    /// True once the split is dropped, and no more acknowledgements will come.
    pub closed: AtomicBool,
    pub caught_up: AtomicBool,
    /// The offset before which the log is not needed any more; 0 before the first acknowledgement.
    pub acknowledged: AtomicU64,
    pub lag_bytes: AtomicU64,
    pub progress: Arc<LogProgress>,
    /// The number of messages that are not completely polled.
    pub unpolled: Arc<AtomicUsize>,
    pub thread: OnceLock<Arc<Thread>>,
    /// Has an item for each queued chunk with records, and so limits their number.
    pub places: Receiver<()>,
    /// Called with the next message.
    pub waker: Mutex<Option<Waker>>,
    /// True after an error that concerns no other table.
    pub has_failed_alone: AtomicBool,
}

/// A thread that fills feeds.
pub(super) struct Thread {
    /// The number of its splits that are not dropped. The last one waits for it.
    pub open_splits: AtomicUsize,
    /// Disconnects when it ends.
    pub alive: Receiver<()>,
    /// True while further tables wait to be read by it.
    pub has_newcomers: AtomicBool,
    /// True if tables may still join it.
    pub admits: Mutex<bool>,
}

/// The thread's side of a [`FeedSplit`](super::FeedSplit).
pub struct Feed {
    pub clock: Arc<dyn Clock>,
    place: String,
    sender: Sender<Message>,
    places: Sender<()>,
    pub(super) shared: Arc<Shared>,
    heartbeat: Duration,
    /// The records of the next chunk.
    bytes: Vec<u8>,
    lengths: Vec<usize>,
    cursors: Vec<Cursor>,
    truncations: Vec<usize>,
    passed: Vec<(u64, Passed)>,
    cursor: Cursor,
    /// At the cursor; none unless the log has GTIDs.
    gtids: Option<Passed>,
    /// Records of the open transaction that are still to be skipped.
    to_skip: u64,
    /// True if the open transaction lies before the cursor. Another table of the connection has asked for it.
    is_in_old_transaction: bool,
    /// The end of the last chunk, and when it was sent.
    sent: (Cursor, Duration),
    facts: String,
    are_facts_sent: bool,
    has_ended: bool,
}

impl Feed {
    /// A feed for the table at `place` that goes on at `cursor`, and the end of its queue.
    pub(super) fn new(
        place: &str,
        cursor: Cursor,
        facts: &str,
        progress: LogProgress,
        layout: &Layout,
        context: &Context,
    ) -> (Feed, Receiver<Message>) {
        #[expect(clippy::disallowed_methods, reason = "`places` bounds the chunks with records")]
        let (sender, receiver) = unbounded();
        let (places, taken_places) = bounded(CHUNKS_MAX);
        let shared = Shared {
            closed: false.into(),
            caught_up: false.into(),
            acknowledged: 0.into(),
            lag_bytes: UNKNOWN.into(),
            progress: Arc::new(progress),
            unpolled: Arc::default(),
            thread: OnceLock::new(),
            places: taken_places,
            waker: Mutex::default(),
            has_failed_alone: false.into(),
        };
        let feed = Feed {
            clock: Arc::clone(&context.clock),
            place: place.to_owned(),
            sender,
            places,
            shared: Arc::new(shared),
            heartbeat: layout.heartbeat,
            bytes: Vec::new(),
            lengths: Vec::new(),
            cursors: Vec::new(),
            truncations: Vec::new(),
            passed: Vec::new(),
            cursor,
            gtids: None,
            to_skip: 0,
            is_in_old_transaction: false,
            sent: (cursor, context.clock.monotonic()),
            facts: facts.to_owned(),
            are_facts_sent: true,
            has_ended: false,
        };
        (feed, receiver)
    }

    /// The position at which a new connection resumes.
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Begins the transaction that a connection at `offset` gets first.
    pub fn begin(&mut self, offset: u64) {
        self.advance(offset);
        self.to_skip = self.cursor.skip;
        self.is_in_old_transaction = offset < self.cursor.offset;
    }

    /// Names the transaction that has just begun. One that was read from another server is ignored, and one without a GTID makes all unknown.
    pub fn identify(&mut self, gtid: Option<&Gtid>) {
        match (&mut self.gtids, gtid) {
            _ if self.is_in_old_transaction => {}
            (Some(passed), Some(gtid)) => {
                self.is_in_old_transaction = self.cursor.skip == 0 && passed.before.contains(gtid);
                passed.open = Some(gtid.clone());
            }
            _ => self.gtids = None,
        }
    }

    /// True if checkpoints keep the GTIDs of the transactions before the cursor.
    pub fn has_gtids(&self) -> bool {
        self.gtids.is_some()
    }

    /// Sets the GTIDs of the transactions `before` the cursor.
    pub fn set_gtids(&mut self, before: GtidSet) {
        self.gtids = Some(Passed { before, open: None });
    }

    /// Lets the next flush hand a chunk over, even without records.
    pub fn make_due(&mut self) {
        self.are_facts_sent = false;
    }

    fn note_gtids(&mut self) {
        let is_noted = self.passed.last().is_some_and(|(offset, _)| *offset == self.cursor.offset);
        if let Some(passed) = self.gtids.as_ref().filter(|_| !is_noted) {
            self.passed.push((self.cursor.offset, passed.clone()));
        }
    }

    /// True if all of the open transaction was read before, so that it must be ignored.
    pub fn is_in_old_transaction(&self) -> bool {
        self.is_in_old_transaction
    }

    /// Records that all transactions before `offset` are read.
    pub fn advance(&mut self, offset: u64) {
        if offset > self.cursor.offset {
            self.cursor = Cursor::at(offset);
            if let Some(Passed { before, open }) = &mut self.gtids {
                open.take().inspect(|gtid| before.insert(gtid));
            }
            if !self.has_records() {
                self.shared.progress.fetched.raise(offset);
            }
        }
    }

    /// Adds the record that `write` makes, unless it was read before.
    pub fn push(&mut self, write: impl FnOnce(&mut Vec<u8>) -> Result<()>) -> Result<()> {
        if self.to_skip > 0 {
            self.to_skip -= 1;
            return Ok(());
        }
        let start = self.bytes.len();
        write(&mut self.bytes).inspect_err(|_| self.bytes.truncate(start))?;
        // the decoder refuses such a record, and its whole length may not fit an array
        self.bytes.truncate(start + RECORD_BYTES_MAX + 1);
        self.lengths.push(self.bytes.len() - start);
        self.cursor.skip += 1;
        self.cursors.push(self.cursor);
        self.note_gtids();
        Ok(())
    }

    /// Adds the record after which the table is empty.
    pub fn push_truncation(&mut self) -> Result<()> {
        let index = self.lengths.len();
        self.push(|out| {
            out.extend_from_slice(NO_CHANGE);
            Ok(())
        })?;
        self.truncations.extend((self.lengths.len() > index).then_some(index));
        Ok(())
    }

    /// Lets checkpoints keep `facts` with the cursor, from the next chunk on.
    pub fn set_facts(&mut self, facts: &impl Serialize) {
        let facts = facts_text(facts);
        self.are_facts_sent &= facts == self.facts;
        self.facts = facts;
    }

    /// Hands the records of a resumable snapshot over, and then `progress`, at which a later run goes on once they are in a checkpoint.
    pub fn mark(&mut self, progress: &impl Serialize) -> Result<()> {
        self.flush(|| ())?;
        self.set_facts(progress);
        self.flush(|| ())
    }

    /// Drops the records that are not handed over yet. The connection that has read them is of no more use.
    pub fn discard(&mut self) {
        if let Some(first) = self.cursors.first() {
            self.cursor = Cursor { skip: first.skip - 1, ..*first };
        }
        self.clear();
    }

    /// Drops the records that are not handed over yet, and stays behind them.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.lengths.clear();
        self.cursors.clear();
        self.truncations.clear();
        self.passed.clear();
    }

    /// The time after which [`Feed::flush_if_due`] should be called again.
    pub fn poll_timeout(&self) -> Duration {
        if self.lengths.is_empty() { POLL_INTERVAL } else { LINGER }
    }

    /// True if the records are many or old enough to be handed over.
    pub fn is_due(&self, now: Duration) -> bool {
        // a cursor that moves causes a checkpoint, whose sinks may write to the same log
        let idle = self.lengths.is_empty() && self.sent.0.skip == 0;
        let old = now.saturating_sub(self.sent.1) >= if idle { self.heartbeat } else { LINGER };
        let full = self.bytes.len() >= CHUNK_BYTES || self.lengths.len() >= BATCH_ROWS;
        full || (old && self.cursor != self.sent.0) || !self.are_facts_sent
    }

    pub fn flush_if_due(&mut self) -> Result<()> {
        if self.is_due(self.clock.monotonic()) { self.flush(|| ()) } else { Ok(()) }
    }

    /// Hands the records over. While the queue is full, `waiting` is called periodically.
    pub fn flush(&mut self, waiting: impl FnMut()) -> Result<()> {
        let has_place = self.has_records() && self.take_place(waiting);
        let offsets = OffsetBuffer::from_lengths(self.lengths.drain(..));
        let records = BinaryArray::new(offsets, take(&mut self.bytes).into(), None);
        let facts = (!replace(&mut self.are_facts_sent, true)).then(|| self.facts.clone());
        self.note_gtids();
        let chunk = Chunk {
            records,
            cursors: take(&mut self.cursors),
            truncations: take(&mut self.truncations),
            end: self.cursor,
            facts,
            passed: take(&mut self.passed),
            has_place,
        };
        self.send(Ok(Some(Box::new(chunk))))?;
        self.shared.progress.fetched.raise(self.cursor.offset);
        self.sent = (self.cursor, self.clock.monotonic());
        Ok(())
    }

    /// Hands the last records over, and ends the split.
    pub fn end(&mut self, waiting: impl FnMut()) -> Result<()> {
        self.flush(waiting)?;
        self.send(Ok(None))?;
        self.has_ended = true;
        self.shared.progress.fetched.raise(Offset::END);
        Ok(())
    }

    /// Ends the run with `error`, once the split has given the records before it.
    pub(super) fn fail(&mut self, error: Error) {
        let error = if error.place() == Some(&self.place) { error } else { error.within(&self.place) };
        // this fails only if the split was dropped
        let _ = self.flush(|| ()).and_then(|()| self.send(Err(error)));
        // the open transaction will not be completed
        self.shared.progress.is_backed_up.store(true, SeqCst);
    }

    /// Waits for a place in the queue. False if the chunk goes without one: the split may be waiting for a table that wants to join the thread.
    fn take_place(&self, mut waiting: impl FnMut()) -> bool {
        let is_backed_up = &self.shared.progress.is_backed_up;
        let has_newcomers = || self.shared.thread.get().is_some_and(|thread| thread.has_newcomers.load(SeqCst));
        let mut has_place = false;
        while !self.is_closed() && !has_newcomers() {
            is_backed_up.store(self.places.is_full(), SeqCst);
            has_place = self.places.send_timeout((), POLL_INTERVAL).is_ok();
            if has_place {
                break;
            }
            waiting();
        }
        is_backed_up.store(false, SeqCst);
        has_place
    }

    fn send(&self, message: Message) -> Result<()> {
        self.shared.unpolled.fetch_add(1, SeqCst);
        if self.is_closed() || self.sender.send(message).is_err() {
            return Err(Error::unavailable("the run has ended"));
        }
        lock(&self.shared.waker).take().into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// True once the split is dropped.
    pub fn is_closed(&self) -> bool {
        self.shared.closed.load(SeqCst)
    }

    /// True while the split wants more records.
    pub fn is_read(&self) -> bool {
        !self.has_ended && !self.is_closed()
    }

    /// Table and server, for messages.
    pub fn place(&self) -> &str {
        &self.place
    }

    /// True if there are records that are not handed over.
    pub fn has_records(&self) -> bool {
        !self.lengths.is_empty()
    }
}
