//! A split whose records are fetched by a thread that may wait for the database.

use super::{Cursor, Layout, facts_text};
use arrow::array::{Array, BinaryArray};
use arrow::buffer::OffsetBuffer;
use crossbeam_channel::{Receiver, SendTimeoutError, Sender, TryRecvError, bounded};
use highwater_connector::bad::{Origin, RecordDecoder, Refused};
use highwater_connector::{Acknowledgement, Context, Polled, Split, SplitStart};
use highwater_core::batch::BATCH_ROWS;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::fail;
use highwater_core::time::{Backoff, Clock};
use highwater_format::RECORD_BYTES_MAX;
use serde::Serialize;
use std::mem::{replace, take};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tracing::warn;

/// Size and age at which a chunk is handed over, and the number of chunks that may wait.
const CHUNK_BYTES: usize = 1 << 20;
const LINGER: Duration = Duration::from_millis(20);
const CHUNKS_MAX: usize = 4;

/// Interval at which a blocked thread wakes up.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Pauses between attempts to reconnect.
const BACKOFF: Backoff = Backoff { first: POLL_INTERVAL, longest: Duration::from_secs(5) };

/// Time that the thread gets at the end of a run to pass the last acknowledgement on.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of bytes of a record in a message.
const DISPLAY_MAX: usize = 200;

const UNKNOWN: u64 = u64::MAX;

/// Records in order.
struct Chunk {
    records: BinaryArray,
    /// The cursor after each record.
    cursors: Vec<Cursor>,
    /// The cursor after the chunk, which may be behind changes of other tables.
    end: Cursor,
    /// The facts from this chunk on, if they have changed.
    facts: Option<String>,
}

/// None is the end of the split.
type Message = Result<Option<Chunk>>;

/// The work of a split's thread.
type Fetch = Box<dyn FnOnce(&mut Feed) -> Result<()> + Send>;

#[derive(Default)]
struct Shared {
    closed: AtomicBool,
    caught_up: AtomicBool,
    acknowledged: AtomicU64,
    lag_bytes: AtomicU64,
}

/// The thread's side of a [`FeedSplit`].
pub struct Feed {
    pub clock: Arc<dyn Clock>,
    place: String,
    sender: Sender<Message>,
    shared: Arc<Shared>,
    heartbeat: Duration,
    /// The records of the next chunk.
    bytes: Vec<u8>,
    lengths: Vec<usize>,
    cursors: Vec<Cursor>,
    cursor: Cursor,
    /// Records of the open transaction that are still to be skipped.
    to_skip: u64,
    /// The end of the last chunk, and when it was sent.
    sent: (Cursor, Duration),
    facts: String,
    are_facts_sent: bool,
    /// Disconnects when the thread ends.
    _alive: Sender<()>,
}

impl Feed {
    /// The position at which a new connection resumes.
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Begins the transaction that a connection at `offset` gets first.
    pub fn begin(&mut self, offset: u64) {
        self.advance(offset);
        self.to_skip = self.cursor.skip;
    }

    /// Records that all transactions before `offset` are read.
    pub fn advance(&mut self, offset: u64) {
        if offset > self.cursor.offset {
            self.cursor = Cursor::at(offset);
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
        Ok(())
    }

    /// Lets checkpoints keep `facts` with the cursor, from the next chunk on.
    pub fn set_facts(&mut self, facts: &impl Serialize) {
        let facts = facts_text(facts);
        self.are_facts_sent &= facts == self.facts;
        self.facts = facts;
    }

    /// Drops the records that are not handed over yet. The connection that has read them is of no more use.
    pub fn discard(&mut self) {
        self.bytes.clear();
        self.lengths.clear();
        self.cursors.clear();
        self.cursor = self.sent.0;
    }

    /// The time after which [`Feed::flush_if_due`] should be called again.
    pub fn poll_timeout(&self) -> Duration {
        if self.lengths.is_empty() { POLL_INTERVAL } else { LINGER }
    }

    /// True if the records are many or old enough to be handed over.
    pub fn is_due(&self) -> bool {
        // a cursor that moves causes a checkpoint, whose sinks may write to the same log
        let idle = self.lengths.is_empty() && self.sent.0.skip == 0;
        let old = self.clock.monotonic() - self.sent.1 >= if idle { self.heartbeat } else { LINGER };
        let full = self.bytes.len() >= CHUNK_BYTES || self.lengths.len() >= BATCH_ROWS;
        full || (old && self.cursor != self.sent.0) || !self.are_facts_sent
    }

    pub fn flush_if_due(&mut self, waiting: impl FnMut(&Feed)) -> Result<()> {
        if self.is_due() { self.flush(waiting) } else { Ok(()) }
    }

    /// Hands the records over. While the queue is full, `waiting` is called periodically.
    pub fn flush(&mut self, waiting: impl FnMut(&Feed)) -> Result<()> {
        let offsets = OffsetBuffer::from_lengths(self.lengths.drain(..));
        let records = BinaryArray::new(offsets, take(&mut self.bytes).into(), None);
        let facts = (!replace(&mut self.are_facts_sent, true)).then(|| self.facts.clone());
        let chunk = Chunk { records, cursors: take(&mut self.cursors), end: self.cursor, facts };
        self.send(Ok(Some(chunk)), waiting)?;
        self.sent = (self.cursor, self.clock.monotonic());
        Ok(())
    }

    /// Hands the last records over, and ends the split.
    pub fn end(&mut self, mut waiting: impl FnMut(&Feed)) -> Result<()> {
        self.flush(&mut waiting)?;
        self.send(Ok(None), waiting)
    }

    fn send(&self, mut message: Message, mut waiting: impl FnMut(&Feed)) -> Result<()> {
        loop {
            match self.sender.send_timeout(message, POLL_INTERVAL) {
                Ok(()) => return Ok(()),
                Err(SendTimeoutError::Timeout(unsent)) if !self.is_closed() => message = unsent,
                Err(_) => return Err(Error::unavailable("the run has ended")),
            }
            waiting(self);
        }
    }

    /// Runs `session` again, after growing pauses, while it fails because the server is unavailable.
    pub fn reconnecting(&mut self, mut session: impl FnMut(&mut Feed) -> Result<()>) -> Result<()> {
        let mut pause = BACKOFF.first;
        while !self.is_closed() {
            let before = self.cursor;
            let error = match session(self) {
                Err(error) if error.kind() == ErrorKind::Unavailable && !self.is_closed() => error,
                other => return other,
            };
            self.set_caught_up(false);
            self.flush(|_| ())?;
            pause = if self.cursor == before { BACKOFF.after(pause) } else { BACKOFF.first };
            warn!(source = self.place, error = error.message(), "changes cannot be read now; trying again");
            self.clock.sleep(pause);
        }
        Ok(())
    }

    /// True once the split is dropped, and no more acknowledgements will come.
    pub fn is_closed(&self) -> bool {
        self.shared.closed.load(SeqCst)
    }

    /// The offset before which the log is not needed any more; 0 before the first acknowledgement.
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(SeqCst)
    }

    pub fn set_caught_up(&self, caught_up: bool) {
        self.shared.caught_up.store(caught_up, SeqCst);
    }

    pub fn set_lag_bytes(&self, bytes: u64) {
        self.shared.lag_bytes.store(bytes, SeqCst);
    }
}

/// Keeps the thread running. The split and its acknowledgements share it.
struct Handle {
    receiver: Receiver<Message>,
    shared: Arc<Shared>,
    alive: Receiver<()>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.closed.store(true, SeqCst);
        // if the server does not respond in time, the next run acknowledges
        let _ = self.alive.recv_timeout(CLOSE_TIMEOUT);
    }
}

/// A split that decodes the records of a [`Feed`].
pub struct FeedSplit {
    /// The thread starts with the first poll. Declared before `handle`, whose drop waits for that of the feed.
    unstarted: Option<(Feed, Fetch)>,
    handle: Rc<Handle>,
    /// Table and server, for messages.
    place: String,
    decoder: RecordDecoder,
    /// The chunk that is being read, and the index of its next record.
    chunk: Option<(Chunk, usize)>,
    /// The records of the last poll.
    polled: BinaryArray,
    position: u64,
    /// None in a snapshot.
    cursor: Option<Cursor>,
    /// Empty if there are none.
    facts: String,
    /// The offset of the last acknowledgement.
    last_ack_offset: u64,
    ended: bool,
}

impl FeedSplit {
    /// Opens the split `start` of the table at `place`, whose records `fetch` gets.
    pub fn open(
        start: &SplitStart,
        place: &str,
        layout: &Layout,
        context: &Context,
        fetch: impl FnOnce(&mut Feed) -> Result<()> + Send + 'static,
    ) -> Result<Box<dyn Split>> {
        if start.name.starts_with(super::SNAPSHOT) && start.position.is_some() {
            return Err(Error::invalid("a partly read snapshot cannot be resumed")
                .help(super::START_OVER)
                .within(place));
        }
        let cursor = start.name.starts_with(super::CHANGES).then(|| Cursor::of(start)).transpose()?;
        let facts = start.cursor().and_then(|text| text.split_once(' ')).map_or("", |(_, facts)| facts);
        let ((sender, receiver), (_alive, alive)) = (bounded(CHUNKS_MAX), bounded(0));
        let shared = Arc::new(Shared { lag_bytes: UNKNOWN.into(), ..Shared::default() });
        let feed = Feed {
            clock: Arc::clone(&context.clock),
            place: place.to_owned(),
            sender,
            shared: Arc::clone(&shared),
            heartbeat: layout.heartbeat,
            bytes: Vec::new(),
            lengths: Vec::new(),
            cursors: Vec::new(),
            cursor: cursor.unwrap_or_default(),
            to_skip: 0,
            sent: (cursor.unwrap_or_default(), context.clock.monotonic()),
            facts: facts.to_owned(),
            are_facts_sent: true,
            _alive,
        };
        Ok(Box::new(FeedSplit {
            unstarted: Some((feed, Box::new(fetch))),
            handle: Rc::new(Handle { receiver, shared, alive }),
            place: place.to_owned(),
            decoder: layout.decoder()?,
            chunk: None,
            polled: BinaryArray::new_null(0),
            position: start.position.unwrap_or_default(),
            cursor,
            facts: facts.to_owned(),
            last_ack_offset: 0,
            ended: false,
        }))
    }

    fn start(&mut self) -> Result<()> {
        let Some((mut feed, fetch)) = self.unstarted.take() else { return Ok(()) };
        let spawned = std::thread::Builder::new().name("database".into()).spawn(move || {
            if let Err(error) = fetch(&mut feed) {
                let error = if error.place() == Some(&feed.place) { error } else { error.within(&feed.place) };
                // this fails only if the split was dropped
                let _ = feed.flush(|_| ()).and_then(|()| feed.send(Err(error), |_| ()));
            }
        });
        spawned.map(drop).map_err(|error| Error::unavailable("no thread is left to read the table").caused_by(error))
    }

    /// Moves up to `rows_max` records into `polled`. False if none are there.
    fn take_records(&mut self, rows_max: usize) -> Result<bool> {
        while !self.ended {
            let Some((mut chunk, next)) = self.chunk.take() else {
                self.chunk = match self.handle.receiver.try_recv() {
                    Ok(message) => message?.map(|chunk| (chunk, 0)),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => {
                        return Err(Error::internal("the thread that reads it has died").within(&self.place));
                    }
                };
                self.ended = self.chunk.is_none();
                continue;
            };
            fail::point("database.chunk")?;
            if let Some(facts) = chunk.facts.take() {
                self.facts = facts;
            }
            let count = rows_max.min(chunk.records.len() - next);
            let more = next + count < chunk.records.len();
            self.polled = chunk.records.slice(next, count);
            self.position += count as u64;
            self.cursor = self.cursor.and(Some(if more { chunk.cursors[next + count - 1] } else { chunk.end }));
            self.chunk = more.then_some((chunk, next + count));
            if count > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Describes a record by its first values, as a database row has no number that users could search for.
    fn place_of_record(&self, index: usize) -> String {
        let record = self.polled.value(index);
        let more = if record.len() > DISPLAY_MAX { "…" } else { "" };
        format!("{}, row {}{more}", self.place, String::from_utf8_lossy(&record[..record.len().min(DISPLAY_MAX)]))
    }
}

impl Split for FeedSplit {
    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        self.start()?;
        if rows_max == 0 || !self.take_records(rows_max)? {
            return Ok(if self.ended { Polled::Ended } else { Polled::Pending });
        }
        let rows = self.decoder.decode(self.polled.clone()).map_err(|bad| {
            let error = Error::data(bad.reason).within(self.place_of_record(bad.index));
            error.help("declare a type that takes the value, such as STRING, or set 'on_error'")
        })?;
        Ok(Polled::Rows { rows, bytes: self.polled.offsets().lengths().sum() })
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn cursor(&self) -> Option<String> {
        self.cursor.map(|cursor| format!("{cursor} {}", self.facts).trim_end().to_owned())
    }

    fn acknowledgement(&mut self) -> Option<Acknowledgement> {
        let offset = self.cursor.filter(|cursor| cursor.offset > self.last_ack_offset)?.offset;
        self.last_ack_offset = offset;
        let handle = Rc::clone(&self.handle);
        Some(Box::new(move || handle.shared.acknowledged.store(offset, SeqCst)))
    }

    fn place(&self, row: usize) -> String {
        self.place_of_record(self.decoder.record_map().record_of(row))
    }

    fn record(&self, row: usize) -> Option<Vec<u8>> {
        self.decoder.record(self.decoder.record_map().record_of(row))
    }

    fn take_refused(&mut self) -> Vec<Refused> {
        let bad = self.decoder.take_bad();
        Refused::all(bad, |at| (self.decoder.record(at), Origin { place: self.place.clone(), ..Origin::default() }))
    }

    fn caught_up(&self) -> bool {
        self.chunk.is_none() && self.handle.receiver.is_empty() && self.handle.shared.caught_up.load(SeqCst)
    }

    fn lag_bytes(&self) -> Option<u64> {
        Some(self.handle.shared.lag_bytes.load(SeqCst)).filter(|bytes| *bytes != UNKNOWN)
    }
}
