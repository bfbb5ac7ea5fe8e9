//! The request that creates a topic.
//!
//! rdkafka drops the broker's message, which is the only way to learn the policy of a managed cluster, so this file calls librdkafka itself.
#![allow(unsafe_code)]

use crate::client::RESPONSE_TIMEOUT;
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka_sys as sys;
use std::ffi::{CStr, CString};
use std::ptr;

/// A topic to create; -1 stands for the cluster's default.
pub(super) struct NewTopic<'a> {
    pub name: &'a str,
    pub partitions: i32,
    pub replication: i32,
    pub settings: Vec<(&'a str, &'a str)>,
    /// True if the broker only says whether it would create the topic.
    pub is_validation: bool,
}

/// A broker's reason not to create a topic.
pub(super) struct Refusal {
    pub code: Code,
    /// None if the broker has sent only the code.
    pub message: Option<String>,
}

impl NewTopic<'_> {
    /// Sends the request and waits for the response. None if the topic was created.
    pub(super) fn create<C: ClientContext>(&self, client: &Client<C>) -> KafkaResult<Option<Refusal>> {
        let name = CString::new(self.name)?;
        let setting = |(name, value): &(&str, &str)| Ok((CString::new(*name)?, CString::new(*value)?));
        let settings: Vec<(CString, CString)> = self.settings.iter().map(setting).collect::<KafkaResult<_>>()?;
        let millis = i32::try_from(RESPONSE_TIMEOUT.as_millis()).unwrap_or(i32::MAX);
        let rk = client.native_ptr();
        // SAFETY: the client is alive throughout, and the calls copy the texts and the topic. A buffer of size 0 is not written. Topic,
        // options, queue and event are each destroyed once, the event after it was read.
        unsafe {
            let mut topic =
                sys::rd_kafka_NewTopic_new(name.as_ptr(), self.partitions, self.replication, ptr::null_mut(), 0);
            if topic.is_null() {
                let message = "the number of partitions or the replication factor is out of range".to_owned();
                return Ok(Some(Refusal { code: Code::InvalidArgument, message: Some(message) }));
            }
            for (name, value) in &settings {
                sys::rd_kafka_NewTopic_set_config(topic, name.as_ptr(), value.as_ptr());
            }
            let queue = sys::rd_kafka_queue_new(rk);
            let options = sys::rd_kafka_AdminOptions_new(rk, sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_CREATETOPICS);
            sys::rd_kafka_AdminOptions_set_request_timeout(options, millis, ptr::null_mut(), 0);
            sys::rd_kafka_AdminOptions_set_operation_timeout(options, millis, ptr::null_mut(), 0);
            sys::rd_kafka_AdminOptions_set_validate_only(options, self.is_validation.into(), ptr::null_mut(), 0);
            sys::rd_kafka_CreateTopics(rk, &raw mut topic, 1, options, queue);
            sys::rd_kafka_NewTopic_destroy(topic);
            sys::rd_kafka_AdminOptions_destroy(options);

            let event = sys::rd_kafka_queue_poll(queue, millis);
            let mut response = Err(KafkaError::AdminOp(Code::OperationTimedOut));
            if !event.is_null() {
                response = refusal_in(event);
                sys::rd_kafka_event_destroy(event);
            }
            sys::rd_kafka_queue_destroy(queue);
            response
        }
    }
}

/// # Safety
/// `event` is the result of a CreateTopics request, and is not destroyed.
unsafe fn refusal_in(event: *mut sys::rd_kafka_event_t) -> KafkaResult<Option<Refusal>> {
    // SAFETY: the event is alive, and with it all that it gives. The array is read within its count, and no null pointer is followed.
    unsafe {
        let code = Code::from(sys::rd_kafka_event_error(event));
        match code {
            Code::NoError => {}
            Code::UnsupportedFeature => {
                return Ok(Some(Refusal {
                    code,
                    message: Some("the cluster does not take this request from clients".to_owned()),
                }));
            }
            code => return Err(KafkaError::AdminOp(code)),
        }
        let mut count = 0;
        let result = sys::rd_kafka_event_CreateTopics_result(event);
        let topics = sys::rd_kafka_CreateTopics_result_topics(result, &raw mut count);
        if count != 1 || (*topics).is_null() {
            return Err(KafkaError::AdminOp(Code::Fail));
        }
        let error = sys::rd_kafka_topic_result_error(*topics);
        let code = Code::from(error);
        if code == Code::NoError {
            return Ok(None);
        }

        // librdkafka puts the description of the code in place of a missing message.
        let description = CStr::from_ptr(sys::rd_kafka_err2str(error));
        let message = sys::rd_kafka_topic_result_error_string(*topics);
        let message = (!message.is_null()).then(|| CStr::from_ptr(message)).filter(|message| *message != description);
        Ok(Some(Refusal { code, message: message.map(|message| message.to_string_lossy().into_owned()) }))
    }
}
