//! Limits of a topic, by its settings, and the errors with which brokers refuse records permanently.
//!
//! Records are checked against the settings before they are sent or staged. A refusal can then still name its row, and
//! nothing is written twice or waits forever. A setting may change, and time passes, so a broker may refuse a record
//! all the same. [`refusal`] tells which of its errors no retry can change.

use crate::client::refused;
use crate::record::Records;
use arrow::array::{Array, AsArray};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Micros, format_micros};
use rdkafka::error::RDKafkaErrorCode as Code;
use std::collections::HashMap;
use std::time::Duration;

/// Size of a batch's header, in bytes.
const BATCH_BYTES: usize = 61;

/// Kafka's default for `max.message.bytes`.
const TOPIC_BYTES_DEFAULT: usize = 1_048_588;

/// The default limit for the difference between a record's timestamp and the broker's clock, in milliseconds: none.
const ANY: i64 = i64::MAX;

/// Limits for the records of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limits {
    /// The largest record that the client sends, if the table sets `message.max.bytes`.
    pub(crate) client: Option<usize>,
    /// The largest batch of records that the topic takes, `max.message.bytes`; none if that is not known.
    pub(crate) topic: Option<usize>,
    /// True if the topic is compacted, so that each record needs a key.
    pub(crate) keyed: bool,
    /// Maximum time in milliseconds by which a record's timestamp may be behind the broker's clock, and ahead of it.
    pub(crate) behind: i64,
    pub(crate) ahead: i64,
}

/// The properties of a record that have limits.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RecordSummary {
    /// See [`encoded_bytes`].
    pub(crate) bytes: usize,
    /// True if the broker is to judge its size after compression.
    pub(crate) is_compressed: bool,
    /// True if it has a key.
    pub(crate) keyed: bool,
    /// The record's timestamp in milliseconds since 1970.
    pub(crate) timestamp: Option<i64>,
}

/// The size of record `row` as the first of its batch, before compression. A record that nearly fills a batch is always the first.
pub(crate) fn encoded_bytes(records: &Records, row: usize) -> usize {
    let varint = |number: usize| (2 * number + 1).ilog2() as usize / 7 + 1;
    let with_length = |bytes: usize| varint(bytes) + bytes;
    let headers = records.headers.as_ref().filter(|headers| headers.is_valid(row)).map_or(varint(0), |headers| {
        let names = headers.keys().as_string::<i32>();
        let values = headers.values().as_binary::<i32>();
        let entries = headers.value_offsets()[row] as usize..headers.value_offsets()[row + 1] as usize;
        let entry_bytes = |entry: usize| with_length(names.value(entry).len()) + with_length(values.value(entry).len());
        varint(entries.len()) + entries.map(entry_bytes).sum::<usize>()
    });
    let [key, value] = [records.key(row), records.value(row)].map(|part| with_length(part.map_or(0, <[u8]>::len)));
    // the attributes and the deltas of timestamp and offset take a byte each
    with_length(3 + key + value + headers)
}

/// True if a topic with these `settings` is compacted.
pub(crate) fn compacts(settings: &HashMap<String, String>) -> bool {
    settings.get("cleanup.policy").is_some_and(|policies| policies.split(',').any(|policy| policy.trim() == "compact"))
}

impl Limits {
    /// Limits for a client that sends records of `client` bytes at most to a topic with these `settings`; none if they are
    /// unknown.
    pub(crate) fn of(client: Option<usize>, settings: Option<&HashMap<String, String>>) -> Self {
        let setting = |name: &str| settings.and_then(|settings| settings.get(name)).map(String::as_str);
        let number = |name: &str| setting(name).and_then(|text| text.parse::<i64>().ok());
        // until Kafka 3.6 one setting limited both sides; it counts where the newer ones are not set
        let difference = number("message.timestamp.difference.max.ms").unwrap_or(ANY);
        let side = |name: &str| number(name).filter(|most| *most != ANY).unwrap_or(difference);
        let (behind, ahead) = match setting("message.timestamp.type") {
            // records get the time at which the broker takes them
            Some("LogAppendTime") => (ANY, ANY),
            _ => (side("message.timestamp.before.max.ms"), side("message.timestamp.after.max.ms")),
        };
        Limits {
            client,
            topic: number("max.message.bytes").and_then(|most| usize::try_from(most).ok()),
            keyed: settings.is_some_and(compacts),
            behind,
            ahead,
        }
    }

    /// Fails for a table whose records have no keys, if the topic needs them.
    pub(crate) fn check_table(&self, has_key: bool) -> Result<()> {
        match self.keyed && !has_key {
            true => Err(Error::invalid("the topic is compacted, and takes no records without a key")
                .help("give the table a PRIMARY KEY or 'key.fields', or the topic another cleanup.policy")),
            false => Ok(()),
        }
    }

    /// True if the topic takes a batch whose only record has so many `bytes`. An unknown limit counts as Kafka's default,
    /// unless the table gives one of its own.
    pub(crate) fn takes_size(&self, bytes: usize) -> bool {
        match (self.topic, self.client) {
            (None, Some(_)) => true,
            (topic, _) => bytes + BATCH_BYTES <= topic.unwrap_or(TOPIC_BYTES_DEFAULT),
        }
    }

    /// Fails for a record that the topic would refuse at the time `now`.
    pub(crate) fn check(&self, record: RecordSummary, now: Micros) -> Result<()> {
        let RecordSummary { bytes, is_compressed, keyed, timestamp } = record;
        let too_large = |limited_by: &str, most: usize, help: &str| {
            Err(Error::data(format!("a record of {bytes} bytes is too large: {limited_by} {most} at most")).help(help))
        };
        if let Some(most) = self.client.filter(|most| bytes > *most) {
            return too_large(
                "this client sends",
                most,
                "raise 'properties.message.max.bytes', or leave it out to use the topic's limit",
            );
        }
        if !is_compressed && !self.takes_size(bytes) {
            return match self.topic {
                Some(most) => too_large(
                    "the topic takes",
                    most.saturating_sub(BATCH_BYTES),
                    "raise max.message.bytes of the topic",
                ),
                None => too_large(
                    "the topic's limit cannot be read, and by default a topic takes",
                    TOPIC_BYTES_DEFAULT - BATCH_BYTES,
                    "grant DescribeConfigs on the topic, or give its limit in 'properties.message.max.bytes'",
                ),
            };
        }
        if self.keyed && !keyed {
            return Err(Error::data("a record has no key, and the topic is compacted").help(
                "leave out rows whose key is NULL: WHERE … IS NOT NULL; or give the topic another cleanup.policy",
            ));
        }
        let Some(timestamp) = timestamp else { return Ok(()) };
        let late = now.div_euclid(1000).saturating_sub(timestamp);
        let (direction, most, setting) = match late {
            _ if late > self.behind => ("behind", self.behind, "before"),
            _ if late.saturating_neg() > self.ahead => ("ahead of", self.ahead, "after"),
            _ => return Ok(()),
        };
        let (at, most) = (format_micros(timestamp.saturating_mul(1000)), Duration::from_millis(most.unsigned_abs()));
        Err(Error::data(format!(
            "a record's timestamp is {at}, and the topic takes none that is more than {} {direction} the clock",
            humantime::format_duration(most)
        ))
        .help(format!(
            "write NULL to use the time of writing, leave such rows out, or raise the topic's message.timestamp.{setting}.max.ms"
        )))
    }
}

/// The error for a batch that was made before the topic's limit was lowered to `bytes`. The next producer makes smaller ones.
pub(crate) fn limit_lowered(bytes: usize) -> Error {
    Error::unavailable(format!("a batch is too large: the topic's max.message.bytes was lowered to {bytes}"))
        .help("batches are made for the new limit after a restart")
}

/// The error for a broker's response `code`, if it will never accept the record; none if a retry may help.
pub(crate) fn refusal(code: Code) -> Option<Error> {
    let of_record = |reason: &str, help: &str| {
        Some(Error::data(format!("the broker permanently rejects a record: {reason}")).help(help))
    };
    match code {
        Code::InvalidRecord | Code::InvalidDifferentRecord => of_record(
            "it is not valid in this topic",
            "a compacted topic needs records with a key, and a topic may limit timestamps (message.timestamp.…); the broker's log says more",
        ),
        Code::InvalidTimestamp => of_record(
            "its timestamp is too far from the broker's clock",
            "raise the topic's message.timestamp.before.max.ms or message.timestamp.after.max.ms",
        ),
        _ if is_too_large(code) => of_record(
            "it is too large",
            "raise max.message.bytes of the topic; if this user may not read that setting, give the limit in 'properties.batch.size'",
        ),
        Code::UnsupportedCompressionType | Code::UnsupportedForMessageFormat => {
            Some(Error::invalid(format!("the broker refuses: {code}")).help("choose another 'sink.compression'"))
        }
        // managed clusters also report an exhausted quota in this way
        Code::PolicyViolation => Some(Error::invalid(format!("the broker refuses: {code}")).external()),
        Code::InvalidTopic | Code::InvalidRequiredAcks | Code::SecurityDisabled => {
            Some(Error::invalid(format!("the broker refuses: {code}")))
        }
        Code::TopicAuthorizationFailed
        | Code::ClusterAuthorizationFailed
        | Code::TransactionalIdAuthorizationFailed => Some(refused(code)),
        _ => None,
    }
}

/// True if `code` says that a batch is too large. That is a record's fault only if it was alone in its batch.
pub(crate) fn is_too_large(code: Code) -> bool {
    matches!(code, Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidMessageSize)
}

/// True if `code` is about single records, so that others of their batch may be taken.
pub(crate) fn is_about_records(code: Code) -> bool {
    refusal(code).is_some_and(|error| error.kind() == highwater_core::error::ErrorKind::Data)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-01.
    const NOW: i64 = 1_767_225_600_000;
    const HOUR: i64 = 3_600_000;

    fn limits(settings: &[(&str, &str)]) -> Limits {
        let settings = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Limits::of(Some(1000), Some(&settings))
    }

    /// The error for a record with a key and a timestamp `after` milliseconds from now.
    fn at(limits: &Limits, after: i64) -> Option<String> {
        let record = RecordSummary { bytes: 1, is_compressed: false, keyed: true, timestamp: Some(NOW + after) };
        limits.check(record, NOW * 1000).err().map(|error| format!("{error} / {}", error.advice().unwrap()))
    }

    #[test]
    fn oversized_record_error_names_the_limit() {
        let limits = limits(&[("max.message.bytes", "500")]);
        let message = |bytes| {
            limits.check(RecordSummary { bytes, ..RecordSummary::default() }, 0).err().map(|error| error.to_string())
        };
        assert_eq!(message(439), None);
        assert!(message(440).unwrap().ends_with("too large: the topic takes 439 at most"));
        assert!(message(1001).unwrap().ends_with("too large: this client sends 1000 at most"));
        assert!(
            Limits::of(Some(1000), None).check(RecordSummary { bytes: 1000, ..RecordSummary::default() }, 0).is_ok()
        );
    }

    #[test]
    fn compacted_topic_requires_keys() {
        let compacted = limits(&[("cleanup.policy", "delete, compact")]);
        assert!(compacted.check_table(true).is_ok() && compacted.check_table(false).is_err());
        assert!(compacted.check(RecordSummary { keyed: true, ..RecordSummary::default() }, 0).is_ok());
        assert!(compacted.check(RecordSummary::default(), 0).unwrap_err().to_string().contains("has no key"));
        let deleted = limits(&[("cleanup.policy", "delete")]);
        assert!(deleted.check_table(false).is_ok() && deleted.check(RecordSummary::default(), 0).is_ok());
    }

    #[test]
    fn timestamp_limits_match_the_broker() {
        // as Kafka 4 has it by default
        let (after, any) = ("message.timestamp.after.max.ms", i64::MAX.to_string());
        let defaults = limits(&[(after, "3600000"), ("message.timestamp.before.max.ms", &any)]);
        assert_eq!((at(&defaults, HOUR), at(&defaults, -1_000_000 * HOUR)), (None, None));
        assert_eq!(
            at(&defaults, HOUR + 1).unwrap(),
            "a record's timestamp is 2026-01-01T01:00:00.001000Z, and the topic takes none that is more than 1h ahead of the clock / \
             write NULL to use the time of writing, leave such rows out, or raise the topic's message.timestamp.after.max.ms"
        );
        // the one setting for both sides of older brokers; newer settings take precedence
        let older = [("message.timestamp.difference.max.ms", "1000"), (after, any.as_str())];
        assert!(at(&limits(&older), 1001).unwrap().contains("1s ahead of"));
        assert!(at(&limits(&older), -1001).unwrap().contains("1s behind"));
        let both = limits(&[older[0], (after, "2000")]);
        assert_eq!((at(&both, 2000), at(&both, -1000)), (None, None));
        // the broker stamps records itself
        assert_eq!(at(&limits(&[(after, "1"), ("message.timestamp.type", "LogAppendTime")]), HOUR), None);
    }

    #[test]
    fn transient_errors_are_not_rejections() {
        for code in [
            Code::NotEnoughReplicas,
            Code::NotEnoughReplicasAfterAppend,
            Code::KafkaStorageError,
            Code::ThrottlingQuotaExceeded,
            Code::MessageTimedOut,
            Code::NotLeaderForPartition,
        ] {
            assert!(refusal(code).is_none(), "{code}");
        }
        assert!(refusal(Code::PolicyViolation).unwrap().is_external());
        assert!(is_about_records(Code::InvalidTimestamp) && !is_about_records(Code::TopicAuthorizationFailed));
    }
}
