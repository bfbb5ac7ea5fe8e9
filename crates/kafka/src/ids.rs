//! Topic ids, which distinguish a topic from an earlier one of the same name. Kafka reports no error when a client writes to
//! a deleted topic, or to another one of its name, not even for the commit. So guarantees about a topic need its id.
//!
//! rdkafka has no call for ids, so this file calls librdkafka itself.
#![allow(unsafe_code)]

use crate::client::METADATA_LAG_TIMEOUT;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use highwater_core::time::Clock;
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka_sys as sys;
use std::ffi::CString;
use std::ptr;
use std::time::Duration;

/// A topic's id as Kafka's own tools print it. Brokers before 2.8 have no ids, and all their topics get [`NO_ID`].
pub(crate) type TopicId = String;

pub(crate) const NO_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";

/// Pause between two requests.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Calls `fetch` for the ids of topics that are known to exist. If one has no id, repeats that for as long as a broker
/// may have stale metadata.
pub(crate) fn known_ids<E>(
    clock: &dyn Clock,
    fetch: impl Fn() -> Result<Vec<Option<TopicId>>, E>,
) -> Result<Vec<Option<TopicId>>, E> {
    let start = clock.monotonic();
    loop {
        let found = fetch()?;
        if found.iter().all(Option::is_some) || clock.monotonic() - start >= METADATA_LAG_TIMEOUT {
            return Ok(found);
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// A topic as a broker describes it.
pub(crate) struct Description {
    pub(crate) id: TopicId,
    /// Whether this user may write it; none if that was not asked, or if the broker does not tell.
    pub(crate) may_write: Option<bool>,
}

/// The ids of `topics`, in their order; none for a topic that does not exist. Creates no topics.
pub(crate) fn topic_ids<C: ClientContext>(
    client: &Client<C>,
    topics: &[&str],
    wait: Duration,
) -> KafkaResult<Vec<Option<TopicId>>> {
    let described = describe_topics(client, topics, false, wait)?;
    Ok(described.into_iter().map(|topic| topic.map(|topic| topic.id)).collect())
}

/// As [`topic_ids`]. With `asks_rights` the broker also says what this user may do.
pub(crate) fn describe_topics<C: ClientContext>(
    client: &Client<C>,
    topics: &[&str],
    asks_rights: bool,
    wait: Duration,
) -> KafkaResult<Vec<Option<Description>>> {
    let names: Vec<CString> = topics.iter().map(|name| CString::new(*name)).collect::<Result<_, _>>()?;
    let mut pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
    let millis = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
    let rk = client.native_ptr();
    // SAFETY: the client is alive throughout. The call copies the names. Options, collection and queue are made here
    // and destroyed here, each once; what is still in progress then librdkafka drops itself. The event is ours once it
    // was taken, and everything that is read of it is read before it is destroyed. A null pointer is nowhere followed.
    unsafe {
        let queue = sys::rd_kafka_queue_new(rk);
        let options = sys::rd_kafka_AdminOptions_new(rk, sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS);
        sys::rd_kafka_AdminOptions_set_request_timeout(options, millis, ptr::null_mut(), 0);
        if asks_rights {
            let error = sys::rd_kafka_AdminOptions_set_include_authorized_operations(options, 1);
            sys::rd_kafka_error_destroy(error);
        }
        let collection = sys::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len());
        sys::rd_kafka_DescribeTopics(rk, collection, options, queue);
        sys::rd_kafka_TopicCollection_destroy(collection);
        sys::rd_kafka_AdminOptions_destroy(options);
        let event = sys::rd_kafka_queue_poll(queue, millis);
        let ids = ids_of(event, topics.len());
        if !event.is_null() {
            sys::rd_kafka_event_destroy(event);
        }
        sys::rd_kafka_queue_destroy(queue);
        ids
    }
}

/// Reads the ids of `count` topics from `event`.
///
/// # Safety
/// The event is null, or one that was taken from a queue and is not destroyed.
unsafe fn ids_of(event: *mut sys::rd_kafka_event_t, count: usize) -> KafkaResult<Vec<Option<Description>>> {
    let failed = |code| Err(KafkaError::MetadataFetch(code));
    if event.is_null() {
        return failed(Code::OperationTimedOut);
    }
    // SAFETY: the caller's event is alive, and with it all that it gives.
    unsafe {
        let code = Code::from(sys::rd_kafka_event_error(event));
        if code != Code::NoError {
            return failed(code);
        }
        let result = sys::rd_kafka_event_DescribeTopics_result(event);
        if result.is_null() {
            return failed(Code::Fail);
        }
        let mut described = 0;
        let topics = sys::rd_kafka_DescribeTopics_result_topics(result, &raw mut described);
        if described != count {
            return failed(Code::Fail);
        }
        let id_of = |index| {
            let topic = *topics.add(index);
            match Code::from(sys::rd_kafka_error_code(sys::rd_kafka_TopicDescription_error(topic))) {
                Code::NoError => {
                    let id = sys::rd_kafka_TopicDescription_topic_id(topic);
                    let (high, low) =
                        (sys::rd_kafka_Uuid_most_significant_bits(id), sys::rd_kafka_Uuid_least_significant_bits(id));
                    let bytes = [high.to_be_bytes(), low.to_be_bytes()].concat();
                    let mut length = 0;
                    let allowed = sys::rd_kafka_TopicDescription_authorized_operations(topic, &raw mut length);
                    let may_write = (!allowed.is_null() && length > 0).then(|| {
                        (0..length).any(|index| {
                            *allowed.add(index) == sys::rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_WRITE
                        })
                    });
                    Ok(Some(Description { id: BASE64_URL_SAFE_NO_PAD.encode(bytes), may_write }))
                }
                Code::UnknownTopicOrPartition | Code::UnknownTopic => Ok(None),
                code => failed(code).map(|_: Vec<Option<Description>>| None),
            }
        };
        (0..count).map(id_of).collect()
    }
}
