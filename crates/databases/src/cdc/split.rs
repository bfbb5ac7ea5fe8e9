//! A split that decodes the records of a [`Feed`].

use super::feed::{Chunk, Feed, Message, Shared, UNKNOWN};
use super::{Cursor, GtidSet, Layout, field};
use arrow::array::{Array, BinaryArray};
use crossbeam_channel::{Receiver, TryRecvError};
use highwater_connector::bad::{Origin, RecordDecoder, Refused};
use highwater_connector::log::{LogProgress, Offset};
use highwater_connector::{Acknowledgement, Context, Phase, Polled, Split, SplitStart};
use highwater_core::access;
use highwater_core::error::poison::lock;
use highwater_core::error::{Cause, Error, Result};
use highwater_core::fail;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Waker;
use std::time::Duration;

/// Time that the thread gets at the end of a run to pass the last acknowledgement on.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of bytes of a record in a message.
const DISPLAY_MAX: usize = 200;

/// Hands a feed to the thread that fills it.
type Start = Box<dyn FnOnce(Feed) -> Result<()>>;

/// Keeps the thread running. The split and its acknowledgements share it.
struct Handle {
    receiver: Receiver<Message>,
    shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.closed.store(true, SeqCst);
        if let Some(thread) = self.shared.thread.get().filter(|thread| thread.open_splits.fetch_sub(1, SeqCst) == 1) {
            // if the server does not respond in time, the next run acknowledges
            let _ = thread.alive.recv_timeout(CLOSE_TIMEOUT);
        }
    }
}

/// The worker's side of a [`Feed`].
pub struct FeedSplit {
    /// The feed is handed over by the first poll.
    unstarted: Option<(Feed, Start)>,
    handle: Rc<Handle>,
    /// Table and server, for messages.
    place: String,
    decoder: RecordDecoder,
    /// The advice for a record that cannot be decoded.
    advice: &'static str,
    /// The chunk that is being read, and the index of its next record.
    chunk: Option<(Box<Chunk>, usize)>,
    /// The records of the last poll.
    polled: BinaryArray,
    /// True if the last of them stands for a TRUNCATE.
    ends_with_truncation: bool,
    position: u64,
    /// None in a snapshot.
    cursor: Option<Cursor>,
    /// The transactions that the cursor has passed, if the log has GTIDs.
    gtids: Option<GtidSet>,
    /// Empty if there are none.
    facts: String,
    /// The offset of the last acknowledgement.
    last_ack_offset: u64,
    ended: bool,
}

impl FeedSplit {
    /// Opens the split `start` of the table at `place`. Its first poll passes its feed to `begin`.
    pub fn open(
        start: &SplitStart,
        place: &str,
        layout: &Layout,
        context: &Context,
        begin: impl FnOnce(Feed) -> Result<()> + 'static,
    ) -> Result<Box<dyn Split>> {
        if super::phase(start.id()) == Phase::Snapshot && start.position.is_some() {
            return Err(Error::invalid("a partly read snapshot cannot be resumed")
                .help(super::START_OVER)
                .within(place));
        }
        let cursor = start.name.starts_with(super::CHANGES).then(|| Cursor::of(start)).transpose()?;
        let facts = start.cursor().and_then(|text| text.split_once(' ')).map_or("", |(_, facts)| facts);
        let at = cursor.unwrap_or_default();
        let snapshot_end = ["from", "overlap"].map(|key| field(start, key).unwrap_or(0)).into_iter().fold(0, u64::max);
        let begun = if at.skip > 0 { (at.offset + 1).max(snapshot_end) } else { snapshot_end };
        let (mut feed, receiver) = Feed::new(place, at, facts, LogProgress::new(at.offset, begun), layout, context);
        let gtids = super::gtids(start).inspect(|gtids| feed.set_gtids(gtids.clone()));
        Ok(Box::new(FeedSplit {
            handle: Rc::new(Handle { receiver, shared: Arc::clone(&feed.shared) }),
            unstarted: Some((feed, Box::new(begin))),
            place: place.to_owned(),
            decoder: layout.decoder()?,
            advice: layout.advise_other_type(),
            chunk: None,
            polled: BinaryArray::new_null(0),
            ends_with_truncation: false,
            position: start.position.unwrap_or_default(),
            cursor,
            gtids,
            facts: facts.to_owned(),
            last_ack_offset: 0,
            ended: false,
        }))
    }

    /// Moves up to `rows_max` records into `polled`. False if none are there before the limit.
    fn take_records(&mut self, rows_max: usize) -> Result<bool> {
        let progress = &self.handle.shared.progress;
        while !self.ended {
            let Some((mut chunk, next)) = self.chunk.take() else {
                // read before the queue is found empty, since its records are queued first
                let fetched = progress.fetched.get();
                self.chunk = match self.handle.receiver.try_recv() {
                    Ok(message) => message?.map(|chunk| (chunk, 0)),
                    Err(TryRecvError::Empty) => {
                        progress.finished.raise(fetched);
                        return Ok(false);
                    }
                    Err(TryRecvError::Disconnected) => {
                        return Err(Error::internal("the thread that reads it has died").within(&self.place));
                    }
                };
                if self.chunk.as_ref().is_some_and(|(chunk, _)| chunk.has_place) {
                    self.handle.shared.places.try_recv().unwrap_or_default();
                }
                self.ended = self.chunk.is_none();
                continue;
            };
            let limit = progress.limit.get();
            let end = next + rows_max.min(chunk.cursors[next..].partition_point(|cursor| cursor.offset < limit));
            let truncation = chunk.truncations.iter().copied().find(|index| (next..end).contains(index));
            let end = truncation.map_or(end, |index| index + 1);
            self.ends_with_truncation = truncation.is_some();
            let (last, following) = (chunk.cursors[next..end].last().copied(), chunk.cursors.get(end).copied());
            progress.finished.raise(following.unwrap_or(chunk.end).offset);
            let cursor = match (last, following) {
                (None, Some(_)) => {
                    self.chunk = Some((chunk, next));
                    return Ok(false);
                }
                (Some(last), Some(following)) if last.offset == following.offset => last,
                (Some(_), Some(following)) => Cursor::at(following.offset),
                (_, None) => chunk.end,
            };
            fail::point("database.chunk")?;
            if let Some(facts) = chunk.facts.take() {
                self.facts = facts;
            }
            self.polled = chunk.records.slice(next, end - next);
            self.position += (end - next) as u64;
            self.cursor = self.cursor.and(Some(cursor));
            self.gtids = chunk.gtids_at(cursor);
            self.chunk = following.map(|_| (chunk, end));
            if following.is_none() {
                self.handle.shared.unpolled.fetch_sub(1, SeqCst);
            }
            if let Some(last) = last {
                progress.begun.raise(last.offset + 1);
                return Ok(true);
            }
        }
        progress.finished.raise(Offset::END);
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
        if let Some((feed, begin)) = self.unstarted.take() {
            begin(feed)?;
        }
        if rows_max == 0 || !self.take_records(rows_max)? {
            return Ok(if self.ended { Polled::Ended } else { Polled::Pending });
        }
        let rows = self.decoder.decode(self.polled.clone()).map_err(|bad| {
            self.handle.shared.has_failed_alone.store(true, SeqCst);
            let error = Error::data(bad.reason).within(self.place_of_record(bad.index));
            error
                .help(self.advice)
                .with_cause(Cause::UnfitValue)
                .at_position(self.position - (self.polled.len() - bad.index) as u64)
        })?;
        Ok(Polled::Rows { rows, bytes: self.polled.offsets().lengths().sum() })
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn cursor(&self) -> Option<String> {
        // of a snapshot only the facts count
        let cursor = self.cursor.or((!self.facts.is_empty()).then(Cursor::default))?;
        let gtids = self.gtids.as_ref().map(|gtids| format!("@{gtids}")).unwrap_or_default();
        Some(format!("{cursor}{gtids} {}", self.facts).trim_end().to_owned())
    }

    fn ends_with_truncation(&self) -> bool {
        self.ends_with_truncation
    }

    fn has_failed_alone(&self) -> bool {
        self.handle.shared.has_failed_alone.load(SeqCst)
    }

    fn wake_on_rows(&mut self, waker: &Waker) -> bool {
        lock(&self.handle.shared.waker).get_or_insert_with(|| waker.clone());
        self.chunk.is_none() && self.handle.receiver.is_empty()
    }

    fn log_progress(&self) -> Option<Arc<LogProgress>> {
        self.cursor.map(|_| Arc::clone(&self.handle.shared.progress))
    }

    fn unpolled_chunks(&self) -> Option<Arc<AtomicUsize>> {
        Some(Arc::clone(&self.handle.shared.unpolled))
    }

    fn acknowledgement(&mut self) -> Option<Acknowledgement> {
        let offset = self.cursor.filter(|cursor| cursor.offset > self.last_ack_offset)?.offset;
        self.last_ack_offset = offset;
        if !access::may_acknowledge() {
            // A query has a temporary slot of its own, which would keep the server's log for as long as the query runs.
            self.handle.shared.acknowledged.store(offset, SeqCst);
            return None;
        }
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
        // A queued chunk without records only moves the cursor, as every transaction of another table does.
        self.chunk.is_none() && self.handle.shared.places.is_empty() && self.handle.shared.caught_up.load(SeqCst)
    }

    fn lag_bytes(&self) -> Option<u64> {
        Some(self.handle.shared.lag_bytes.load(SeqCst)).filter(|bytes| *bytes != UNKNOWN)
    }
}
