//! Reads the settings of topics, if this client has the right to.
//!
//! rdkafka needs a client of its own for that and drops the errors of single topics, so this file calls librdkafka itself.
#![allow(unsafe_code)]

use crate::client::{ClientMonitor, REQUEST_TIMEOUT};
use crate::config::Connection;
use crate::shared::MetadataClient;
use highwater_connector::Context;
use highwater_core::error::{ErrorKind, Result};
use rdkafka::client::Client;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka_sys::{self as sys, rd_kafka_ResourceType_t as Resource};
use std::collections::HashMap;
use std::ffi::{CStr, CString, c_char};
use std::time::Duration;
use tracing::debug;

/// Maximum time for a new topic to appear in a broker's metadata, and the pause between two requests.
const UNKNOWN_TOPIC_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The settings of `topic` by name; none if the cluster does not return them, for which an ACL may be the reason.
pub(crate) fn settings_of(
    topic: &str,
    connection: &Connection,
    context: &Context,
) -> Result<Option<HashMap<String, String>>> {
    let client = MetadataClient::of(connection, context)?;
    let start = context.clock.monotonic();
    let reason = loop {
        match client.request(context, |consumer, wait| {
            describe(consumer.client(), Resource::RD_KAFKA_RESOURCE_TOPIC, topic, wait)
        }) {
            Ok(Ok(settings)) => return Ok(Some(settings)),
            // the topic was just created, and this broker does not know it yet
            Ok(Err(Code::UnknownTopicOrPartition)) if context.clock.monotonic() - start < UNKNOWN_TOPIC_TIMEOUT => {
                std::thread::sleep(RETRY_PAUSE);
            }
            Ok(Err(code)) => break code.to_string(),
            Err(error) if error.kind() == ErrorKind::Unavailable => break error.to_string(),
            Err(error) => return Err(error),
        }
    };
    debug!(topic, reason, "kafka: its settings cannot be read");
    Ok(None)
}

/// True if `broker` tells that it creates a missing topic when a producer asks for it.
pub(crate) fn creates_topics_on_demand(client: &Client<ClientMonitor>, broker: i32) -> bool {
    let described = describe(client, Resource::RD_KAFKA_RESOURCE_BROKER, &broker.to_string(), REQUEST_TIMEOUT);
    matches!(described, Ok(Ok(settings)) if settings.get("auto.create.topics.enable").is_some_and(|value| value == "true"))
}

/// A broker's answer: the settings, or its reason not to tell them.
type Described = std::result::Result<HashMap<String, String>, Code>;

fn describe(client: &Client<ClientMonitor>, kind: Resource, name: &str, wait: Duration) -> KafkaResult<Described> {
    let name = CString::new(name)?;
    let millis = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
    let rk = client.native_ptr();
    // SAFETY: the client is alive throughout, and the call copies the resource. Resource, options, queue and event are each destroyed
    // once, the event after it was read.
    unsafe {
        let mut resource = sys::rd_kafka_ConfigResource_new(kind, name.as_ptr());
        if resource.is_null() {
            return Ok(Err(Code::InvalidTopic));
        }
        let queue = sys::rd_kafka_queue_new(rk);
        let options = sys::rd_kafka_AdminOptions_new(rk, sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS);
        sys::rd_kafka_AdminOptions_set_request_timeout(options, millis, std::ptr::null_mut(), 0);
        sys::rd_kafka_DescribeConfigs(rk, &raw mut resource, 1, options, queue);
        sys::rd_kafka_ConfigResource_destroy(resource);
        sys::rd_kafka_AdminOptions_destroy(options);
        let event = sys::rd_kafka_queue_poll(queue, millis);
        let mut described = Err(KafkaError::AdminOp(Code::OperationTimedOut));
        if !event.is_null() {
            described = settings_in(event);
            sys::rd_kafka_event_destroy(event);
        }
        sys::rd_kafka_queue_destroy(queue);
        described
    }
}

/// # Safety
/// `event` is the result of a DescribeConfigs request, and is not destroyed.
unsafe fn settings_in(event: *mut sys::rd_kafka_event_t) -> KafkaResult<Described> {
    // SAFETY: the event is alive, and with it all that it gives. Arrays are read within their counts, and no null pointer is followed.
    unsafe {
        match Code::from(sys::rd_kafka_event_error(event)) {
            Code::NoError => {}
            Code::UnsupportedFeature => return Ok(Err(Code::UnsupportedFeature)),
            code => return Err(KafkaError::AdminOp(code)),
        }
        let mut count = 0;
        let result = sys::rd_kafka_event_DescribeConfigs_result(event);
        let resources = sys::rd_kafka_DescribeConfigs_result_resources(result, &raw mut count);
        if count != 1 || (*resources).is_null() {
            return Ok(Err(Code::Fail));
        }
        let code = Code::from(sys::rd_kafka_ConfigResource_error(*resources));
        if code != Code::NoError {
            return Ok(Err(code));
        }
        let entries = sys::rd_kafka_ConfigResource_configs(*resources, &raw mut count);
        let text = |text: *const c_char| (!text.is_null()).then(|| CStr::from_ptr(text).to_string_lossy().into_owned());
        let setting = |index| {
            let entry = *entries.add(index);
            text(sys::rd_kafka_ConfigEntry_name(entry)).zip(text(sys::rd_kafka_ConfigEntry_value(entry)))
        };
        Ok(Ok((0..count).filter_map(setting).collect()))
    }
}
