//! Lends the values of records to librdkafka, which reads them from their staged buffers.
//!
//! rdkafka can only send one record at a time, and copies it, so this file calls librdkafka itself.
//!
//! librdkafka may read a value from the call that accepts it until its delivery report. It makes at most one report for each accepted record,
//! whether that was acknowledged, refused, purged by an abort or timed out. The buffers outlive this use:
//!
//! - A [`Loan`] shares their ownership. It is recorded before the call, because another thread may handle the reports at once.
//! - It ends only when each of its records was either not accepted or reported. The order of the reports does not matter.
//! - Loans belong to the producer's context, and not to a shard or a publisher. rdkafka drops the context after `rd_kafka_destroy`
//!   has joined librdkafka's threads, which covers records that are never reported.
#![allow(unsafe_code)]

use crate::staged::Staged;
use highwater_core::error::poison::lock;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext};
use rdkafka_sys as sys;
use std::ffi::{CString, c_int, c_void};
use std::ptr;
use std::sync::{Arc, Mutex};

/// The tag of a marker, the only record that is sent without a loan. Any other tag consists of its loan's index plus 1, and its row.
pub(super) const MARKER: usize = 0;
const ROW_BITS: u32 = 32;

/// A batch of which librdkafka has some records, all for one partition.
pub(super) struct Loan {
    pub(super) records: Arc<Staged>,
    /// The number of the batch's first record among those of its publisher.
    pub(super) first_number: u64,
    /// The lender's number among the at-least-once shards that share the producer. A publisher has slot 0.
    pub(super) slot: usize,
    /// Lets the lender see by the reference count that its loans have ended.
    pub(super) _token: Arc<()>,
}

/// The loans of one producer.
#[derive(Default)]
pub(super) struct Loans(Mutex<Ledger>);

#[derive(Default)]
struct Ledger {
    /// Each loan, with the number of its records that librdkafka may still read.
    open: Vec<Option<(Loan, usize)>>,
    /// The indexes of the gaps in `open`.
    free: Vec<usize>,
    acknowledged_bytes: Vec<u64>,
}

impl Ledger {
    fn insert(&mut self, loan: Loan, records: usize) -> usize {
        self.acknowledged_bytes.resize(self.acknowledged_bytes.len().max(loan.slot + 1), 0);
        let index = self.free.pop().unwrap_or_else(|| {
            self.open.push(None);
            self.open.len() - 1
        });
        self.open[index] = Some((loan, records));
        index
    }

    /// Takes back so many `records` of loan `index`.
    fn take_back(&mut self, index: usize, records: usize) {
        let (_, lent) = self.open[index].as_mut().expect("a loan lasts until its last record is back");
        *lent -= records;
        if *lent == 0 {
            self.open[index] = None;
            self.free.push(index);
        }
    }
}

impl Loans {
    /// Takes back the record with `tag`, and returns its number. This may free its value, so only the delivery callback may call it: once
    /// for each report, and without reading the value.
    pub(super) fn on_report(&self, tag: usize, is_acknowledged: bool) -> u64 {
        let index = (tag >> ROW_BITS) - 1;
        let row = tag & ((1 << ROW_BITS) - 1);
        let ledger = &mut *lock(&self.0);
        let (loan, _) = ledger.open[index].as_ref().expect("a loan lasts until its last record is back");
        if is_acknowledged {
            ledger.acknowledged_bytes[loan.slot] += loan.records.queued_bytes(row);
        }
        let number = loan.first_number + row as u64;
        ledger.take_back(index, 1);
        number
    }

    /// The [queued bytes](Staged::queued_bytes) of `slot` that were acknowledged since the last call.
    pub(super) fn take_acknowledged(&self, slot: usize) -> u64 {
        lock(&self.0).acknowledged_bytes.get_mut(slot).map_or(0, std::mem::take)
    }
}

/// Hands `rows` of `loan` to librdkafka, in order. There is at least one, and all have the same partition.
///
/// # Errors
/// The index in `rows` of the first record that was not accepted, and the reason. If the queue is full or the partition is unknown, no later
/// record was accepted either.
pub(super) fn produce<C: ProducerContext<DeliveryOpaque = usize> + AsRef<Loans>>(
    producer: &BaseProducer<C>,
    topic: &str,
    loan: Loan,
    rows: &[u32],
) -> Result<(), (usize, Code)> {
    let records = Arc::clone(&loan.records);
    let partition = records.partition(rows[0] as usize);
    let name = CString::new(topic).map_err(|_| (0, Code::InvalidTopic))?;
    let count = c_int::try_from(rows.len()).map_err(|_| (0, Code::InvalidArgument))?;
    let Loans(ledger) = C::as_ref(producer.context());
    let index = lock(ledger).insert(loan, rows.len());
    let tag = |row: usize| ((index + 1) << ROW_BITS) | row;
    let cancel = |records: usize| lock(ledger).take_back(index, records);

    // the call for a batch takes neither of them
    if records.has_timestamps_or_headers() {
        for (at, row) in rows.iter().map(|row| *row as usize).enumerate() {
            let mut record = BaseRecord::<[u8], [u8], usize>::with_opaque_to(topic, tag(row)).partition(partition);
            record.payload = records.value(row);
            record.key = records.key(row);
            record.timestamp = records.timestamp(row);
            record.headers = records.headers(row);
            if let Err((error, _)) = producer.send(record) {
                cancel(rows.len() - at);
                return Err((at, error.rdkafka_error_code().unwrap_or(Code::Fail)));
            }
        }
        return Ok(());
    }

    let mut messages: Vec<_> = rows.iter().map(|row| message(&records, *row as usize, tag(*row as usize))).collect();
    // SAFETY: the client is alive throughout, and the topic's handle is used only here. librdkafka copies the name and the keys during
    // the calls. Without flags it neither changes nor frees the values, which the loan keeps alive, as described above.
    let accepted = unsafe {
        let topic = sys::rd_kafka_topic_new(producer.client().native_ptr(), name.as_ptr(), ptr::null_mut());
        if topic.is_null() {
            let code = Code::from(sys::rd_kafka_last_error());
            cancel(rows.len());
            return Err((0, code));
        }
        let accepted = sys::rd_kafka_produce_batch(topic, partition, 0, messages.as_mut_ptr(), count);
        sys::rd_kafka_topic_destroy(topic);
        accepted as usize
    };
    if accepted == rows.len() {
        return Ok(());
    }
    cancel(rows.len() - accepted);
    let mut codes = messages.iter().map(|message| Code::from(message.err)).enumerate();
    Err(codes.find(|(_, code)| *code != Code::NoError).unwrap_or((0, Code::Fail)))
}

fn message(records: &Staged, row: usize, tag: usize) -> sys::rd_kafka_message_t {
    let raw_parts = |part: Option<&[u8]>| {
        part.map_or((ptr::null_mut(), 0), |bytes| (bytes.as_ptr().cast_mut().cast::<c_void>(), bytes.len()))
    };
    let (payload, len) = raw_parts(records.value(row));
    let (key, key_len) = raw_parts(records.key(row));
    sys::rd_kafka_message_t {
        err: sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR,
        rkt: ptr::null_mut(),
        partition: 0,
        payload,
        len,
        key,
        key_len,
        offset: 0,
        _private: ptr::without_provenance_mut(tag),
    }
}

/// The number of events that wait for a poll: log lines, statistics, errors, and the reports of one request each.
pub(super) fn waiting_events<C: ProducerContext>(producer: &BaseProducer<C>) -> usize {
    // SAFETY: the client is alive throughout, and only this reference to its queue is released.
    unsafe {
        let queue = sys::rd_kafka_queue_get_main(producer.client().native_ptr());
        let events = sys::rd_kafka_queue_length(queue);
        sys::rd_kafka_queue_destroy(queue);
        events
    }
}
