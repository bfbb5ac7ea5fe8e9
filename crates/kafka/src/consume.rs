//! Reads records in batches, straight from librdkafka's queues: four times cheaper than one call for each record.
//!
//! rdkafka has no call for batches, so this file calls librdkafka itself. Queues and messages keep their consumer alive, and are
//! returned to librdkafka before they release it.
#![allow(unsafe_code)]

use crate::client::ClientMonitor;
use highwater_core::error::Error;
use highwater_core::error::poison::lock;
use rdkafka::TopicPartitionList;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka_sys as sys;
use std::ffi::{CStr, CString, c_void};
use std::ptr;
use std::sync::{Arc, Mutex};
use std::task::Waker;

/// Maximum number of messages that one call takes from the queue.
const TAKE: usize = 1000;

/// What librdkafka allocates for each message, besides its key, value and headers.
pub(crate) const MESSAGE_OVERHEAD_BYTES: usize = 320;

pub(crate) type SharedConsumer = Arc<BaseConsumer<ClientMonitor>>;

/// The number of errors, log lines and statistics that wait for `consumer` to be polled.
pub(crate) fn waiting_events(consumer: &BaseConsumer<ClientMonitor>) -> usize {
    // SAFETY: the client is alive.
    usize::try_from(unsafe { sys::rd_kafka_outq_len(consumer.client().native_ptr()) }).unwrap_or(0)
}

/// An item of a partition's queue.
#[derive(Debug)]
pub enum QueueItem<'a> {
    /// A record.
    Record(Record<'a>),
    /// The partition was read up to `offset`, and there is nothing more now.
    End { offset: i64 },
    /// The partition cannot be read, at least for a while.
    Error { code: Code, reason: String },
}

/// True for the errors about a batch that is corrupt or cannot be decoded. librdkafka may continue after that batch, so its reader must stop.
pub(crate) fn is_unreadable_batch(code: Code) -> bool {
    matches!(code, Code::BadMessage | Code::InvalidMessage | Code::BadCompression | Code::NotImplemented)
}

/// The error for [such a batch](is_unreadable_batch).
pub(crate) fn unreadable_batch(reason: &str) -> Error {
    Error::data(format!("the broker sent records that cannot be read: {reason}"))
        .help("start the pipeline again; if the error returns, make an intact replica the leader of the partition")
}

/// A record. Its parts are decoded only when they are requested.
#[derive(Clone, Copy)]
pub struct Record<'a>(&'a sys::rd_kafka_message_t);

/// Meaning of a record's timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimestampType {
    None,
    Create,
    LogAppend,
}

impl std::fmt::Debug for Record<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "record at offset {}", self.offset())
    }
}

impl<'a> Record<'a> {
    pub fn offset(&self) -> i64 {
        self.0.offset
    }

    /// The value; none for a tombstone.
    pub fn value(&self) -> Option<&'a [u8]> {
        // SAFETY: a record's payload that is not null has `len` bytes and lives as long as its message.
        let bytes = || unsafe { std::slice::from_raw_parts(self.0.payload.cast::<u8>(), self.0.len) };
        (!self.0.payload.is_null()).then(bytes)
    }

    pub(crate) fn key(&self) -> Option<&'a [u8]> {
        // SAFETY: a record's key that is not null has `key_len` bytes and lives as long as its message.
        let bytes = || unsafe { std::slice::from_raw_parts(self.0.key.cast::<u8>(), self.0.key_len) };
        (!self.0.key.is_null()).then(bytes)
    }

    /// The timestamp in milliseconds since 1970, and its meaning; none before Kafka 0.10.
    pub(crate) fn timestamp(&self) -> (Option<i64>, TimestampType) {
        use sys::rd_kafka_timestamp_type_t as Raw;
        let mut what = Raw::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE;
        // SAFETY: the message is alive, and the type is written before the call returns.
        let millis = unsafe { sys::rd_kafka_message_timestamp(self.0, &raw mut what) };
        let what = match what {
            Raw::RD_KAFKA_TIMESTAMP_CREATE_TIME => TimestampType::Create,
            Raw::RD_KAFKA_TIMESTAMP_LOG_APPEND_TIME => TimestampType::LogAppend,
            Raw::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE => TimestampType::None,
        };
        ((millis >= 0).then_some(millis), what)
    }

    /// The headers, in order; names may repeat.
    pub(crate) fn headers(&self) -> impl Iterator<Item = (&'a CStr, Option<&'a [u8]>)> {
        let mut headers = ptr::null_mut();
        // SAFETY: the message is alive; if it has headers, they live as long as it does, else the pointer stays null.
        let error = unsafe { sys::rd_kafka_message_headers(self.0, &raw mut headers) };
        let count = match Code::from(error) {
            // SAFETY: the call above gave the headers.
            Code::NoError if !headers.is_null() => unsafe { sys::rd_kafka_header_cnt(headers) },
            _ => 0,
        };
        (0..count).map_while(move |index| {
            let (mut name, mut value, mut size) = (ptr::null(), ptr::null(), 0);
            // SAFETY: `index` is below the number of headers; the call writes all three if it succeeds, and what they point to
            // lives as long as the message.
            unsafe {
                let error = sys::rd_kafka_header_get_all(headers, index, &raw mut name, &raw mut value, &raw mut size);
                if Code::from(error) != Code::NoError {
                    return None;
                }
                let bytes = (!value.is_null()).then(|| std::slice::from_raw_parts(value.cast::<u8>(), size));
                Some((CStr::from_ptr(name), bytes))
            }
        })
    }
}

/// Messages that were taken from a queue.
pub(crate) struct Messages {
    /// Owned by this; those before `next` were returned to the caller.
    taken: Vec<*mut sys::rd_kafka_message_t>,
    next: usize,
    consumer: SharedConsumer,
}

// SAFETY: any thread may read and destroy a message, and these have one owner.
unsafe impl Send for Messages {}

impl Messages {
    /// True if all have been popped.
    pub(crate) fn is_empty(&self) -> bool {
        self.next == self.taken.len()
    }

    /// True if the queue may have had more.
    pub(crate) fn is_full(&self) -> bool {
        self.taken.len() == TAKE
    }

    fn all(&self) -> impl DoubleEndedIterator<Item = &sys::rd_kafka_message_t> {
        // SAFETY: the messages are alive until `self` is dropped.
        self.taken.iter().map(|message| unsafe { &**message })
    }

    /// All items, popped or not.
    pub(crate) fn items(&self) -> impl DoubleEndedIterator<Item = QueueItem<'_>> {
        self.all().map(item_of)
    }

    pub(crate) fn pop(&mut self) -> Option<QueueItem<'_>> {
        let message = *self.taken.get(self.next)?;
        self.next += 1;
        // SAFETY: the message is alive until `self` is dropped, which comes after the borrow that is given out here.
        Some(item_of(unsafe { &*message }))
    }

    /// The offset of the item that [`Messages::pop`] returns next, if that is a record.
    pub(crate) fn next_offset(&self) -> Option<i64> {
        let message = *self.taken.get(self.next)?;
        // SAFETY: the message is alive until `self` is dropped.
        match item_of(unsafe { &*message }) {
            QueueItem::Record(record) => Some(record.offset()),
            _ => None,
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.taken.len()
    }

    /// The memory that they take. Parsing headers is slow, so those of the first record stand for all.
    pub(crate) fn bytes(&self) -> usize {
        let headers = match self.items().next() {
            Some(QueueItem::Record(record)) => {
                record.headers().map(|(name, value)| name.count_bytes() + value.map_or(0, <[u8]>::len)).sum()
            }
            _ => 0,
        };
        self.all().map(|message| message.len + message.key_len + headers + MESSAGE_OVERHEAD_BYTES).sum()
    }

    /// Cuts the messages of a queue of several partitions into runs, each with its topic and partition.
    pub(crate) fn by_partition(mut self) -> Vec<((String, i32), Messages)> {
        // SAFETY: the messages are alive, and each passes to exactly one new owner below.
        let place = |message: &*mut sys::rd_kafka_message_t| unsafe { ((**message).rkt, (**message).partition) };
        let taken = std::mem::take(&mut self.taken);
        let runs = taken.chunk_by(|one, other| place(one) == place(other)).filter_map(|run| {
            let messages = Messages { taken: run.to_vec(), next: 0, consumer: Arc::clone(&self.consumer) };
            let (topic, partition) = place(&run[0]);
            // SAFETY: a message keeps its topic alive, and the name is copied at once.
            let name = (!topic.is_null()).then(|| unsafe { CStr::from_ptr(sys::rd_kafka_topic_name(topic)) })?;
            Some(((name.to_string_lossy().into_owned(), partition), messages))
        });
        runs.collect()
    }
}

impl Drop for Messages {
    fn drop(&mut self) {
        for message in self.taken.drain(..) {
            // SAFETY: the message is ours, and its client lives until `consumer` is dropped, later.
            unsafe { sys::rd_kafka_message_destroy(message) };
        }
    }
}

fn is_record(message: &sys::rd_kafka_message_t) -> bool {
    message.err == sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR
}

fn item_of(message: &sys::rd_kafka_message_t) -> QueueItem<'_> {
    if is_record(message) {
        return QueueItem::Record(Record(message));
    }
    match Code::from(message.err) {
        Code::PartitionEOF => QueueItem::End { offset: message.offset },
        code => {
            // SAFETY: for a message with an error this gives a C string that lives as long as the message.
            let reason = unsafe { CStr::from_ptr(sys::rd_kafka_message_errstr(message)) };
            QueueItem::Error { code, reason: reason.to_string_lossy().into_owned() }
        }
    }
}

/// A queue of messages. The consumer's limits `queued.*` apply to each queue: no partition is fetched while its queue is full.
pub(crate) struct Queue {
    queue: *mut sys::rd_kafka_queue_t,
    pub(crate) consumer: SharedConsumer,
    /// Set once librdkafka has a pointer to them, for [`wake_all`].
    wakers: Option<Arc<Wakers>>,
}

type Wakers = Mutex<Vec<Waker>>;

/// librdkafka calls this with the queue locked, when an empty queue gets a message.
unsafe extern "C" fn wake_all(_: *mut sys::rd_kafka_t, wakers: *mut c_void) {
    // SAFETY: a `Queue` removes this callback before it drops its wakers.
    lock(unsafe { &*wakers.cast::<Wakers>() }).drain(..).for_each(Waker::wake);
}

// SAFETY: librdkafka's queues have locks of their own.
unsafe impl Send for Queue {}

impl Queue {
    /// An empty queue, to which partitions can be [forwarded](PartitionQueue::forward_to).
    pub(crate) fn new(consumer: SharedConsumer) -> Self {
        // SAFETY: the client lives as long as `consumer`, which the new queue holds.
        Queue { queue: unsafe { sys::rd_kafka_queue_new(consumer.client().native_ptr()) }, consumer, wakers: None }
    }

    fn is_empty(&self) -> bool {
        // SAFETY: the queue is ours.
        unsafe { sys::rd_kafka_queue_length(self.queue) == 0 }
    }

    /// Calls `waker` once when the next message arrives. False if that cannot be relied on, because the queue has messages already.
    pub(crate) fn wake_on_message(&mut self, waker: &Waker) -> bool {
        let wakers = self.wakers.get_or_insert_with(|| {
            let wakers: Arc<Wakers> = Arc::default();
            let pointer = Arc::as_ptr(&wakers).cast_mut().cast();
            // SAFETY: the queue is ours, and keeps the wakers until it has removed the callback.
            unsafe { sys::rd_kafka_queue_cb_event_enable(self.queue, Some(wake_all), pointer) };
            wakers
        });
        let mut wakers = lock(wakers);
        // `will_wake` may not recognize a clone, and the list of a quiet topic would then grow without bound
        if !wakers.iter().any(|known| known.data() == waker.data()) {
            wakers.push(waker.clone());
        }
        // the callback takes the two locks in the opposite order
        drop(wakers);
        self.is_empty()
    }

    /// The next messages; none if it is empty. Those of an assignment that has ended are discarded. Never waits.
    pub(crate) fn take(&self) -> Option<Messages> {
        if self.is_empty() {
            return None;
        }
        // SAFETY: the queue is ours, and there is room for `TAKE` pointers, of which the call writes as many as it returns (-1 for none).
        let mut taken = unsafe {
            let mut taken = Vec::with_capacity(TAKE);
            let count = sys::rd_kafka_consume_batch_queue(self.queue, 0, taken.as_mut_ptr(), TAKE);
            taken.set_len(usize::try_from(count).unwrap_or(0));
            taken
        };
        taken.shrink_to_fit();
        (!taken.is_empty()).then(|| Messages { taken, next: 0, consumer: Arc::clone(&self.consumer) })
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        if self.wakers.is_some() {
            // SAFETY: the queue is ours. The call takes its lock, so no callback runs afterwards.
            unsafe { sys::rd_kafka_queue_cb_event_enable(self.queue, None, ptr::null_mut()) };
        }
        // SAFETY: the queue is ours and not used after this; its client lives until `consumer` is dropped, later.
        unsafe { sys::rd_kafka_queue_destroy(self.queue) };
    }
}

/// The queue of one assigned partition, separate from the consumer's other partitions.
pub struct PartitionQueue {
    pub(crate) queue: Queue,
    topic: CString,
    partition: i32,
    /// The messages from which [`PartitionQueue::poll`] returns.
    taken: Option<Messages>,
    /// The offset of the last item that was no record. librdkafka counts it as read, though its record is yet to come.
    reported_at: Option<i64>,
}

impl PartitionQueue {
    /// Separates the partition's records from the consumer's others. To be called before the partition is assigned.
    /// None if `topic` cannot be a topic's name.
    pub fn new(consumer: &Arc<BaseConsumer<ClientMonitor>>, topic: &str, partition: i32) -> Option<Self> {
        let topic = CString::new(topic).ok()?;
        // SAFETY: the client lives as long as `consumer`, which the new queue holds; the name is a C string that outlives
        // the call, which copies it.
        let queue =
            unsafe { sys::rd_kafka_queue_get_partition(consumer.client().native_ptr(), topic.as_ptr(), partition) };
        if queue.is_null() {
            return None;
        }
        // SAFETY: `queue` is ours since the call above; no destination means that its messages stay in it.
        unsafe { sys::rd_kafka_queue_forward(queue, ptr::null_mut()) };
        let queue = Queue { queue, consumer: Arc::clone(consumer), wakers: None };
        Some(PartitionQueue { queue, topic, partition, taken: None, reported_at: None })
    }

    /// Moves the partition's present and future messages to another queue of its consumer.
    pub(crate) fn forward_to(&self, other: &Queue) {
        // SAFETY: both queues are alive, and librdkafka counts the reference from one to the other.
        unsafe { sys::rd_kafka_queue_forward(self.queue.queue, other.queue) };
    }

    /// The next item of the queue; none if it is empty. Never waits.
    pub fn poll(&mut self) -> Option<QueueItem<'_>> {
        if self.taken.as_ref().is_none_or(Messages::is_empty) {
            self.taken = self.queue.take().inspect(|messages| self.note(messages));
        }
        self.taken.as_mut()?.pop()
    }

    /// Must see all messages of the partition that are taken, for the sake of [`PartitionQueue::position`].
    pub(crate) fn note(&mut self, messages: &Messages) {
        let reported = messages.all().filter(|message| !is_record(message)).map(|message| message.offset);
        self.reported_at = self.reported_at.max(reported.max());
    }

    /// The first offset of the partition and the one after its last record, as of its broker's last response; none
    /// before that.
    pub(crate) fn watermarks(&self) -> Option<(i64, i64)> {
        let (mut low, mut high) = (-1, -1);
        let client = self.queue.consumer.client().native_ptr();
        // SAFETY: the client is alive, the name a C string, and both numbers are written before the call returns.
        let error = unsafe {
            sys::rd_kafka_get_watermark_offsets(
                client,
                self.topic.as_ptr(),
                self.partition,
                &raw mut low,
                &raw mut high,
            )
        };
        (Code::from(error) == Code::NoError && low >= 0 && high >= 0).then_some((low, high))
    }

    /// The offset after all that was taken or skipped: aborted records and transaction markers move it, too. None while
    /// records that were taken are not yet returned to the caller.
    pub(crate) fn position(&self) -> Option<i64> {
        if self.taken.as_ref().is_some_and(|messages| !messages.is_empty()) {
            return None;
        }
        let mut requested = TopicPartitionList::with_capacity(1);
        requested.add_partition(self.topic.to_str().ok()?, self.partition);
        // SAFETY: the client and the list are alive; the call writes the response into the list before it returns.
        let error = unsafe { sys::rd_kafka_position(self.queue.consumer.client().native_ptr(), requested.ptr()) };
        let response = requested.elements().first()?.offset();
        let position = response.to_raw().filter(|offset| Code::from(error) == Code::NoError && *offset >= 0)?;
        Some(self.reported_at.filter(|offset| offset + 1 == position).unwrap_or(position))
    }
}
