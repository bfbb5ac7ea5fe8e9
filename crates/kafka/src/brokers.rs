//! The brokers that a client knows, and its recovery when it knows none.
//!
//! librdkafka drops the bootstrap addresses once it has metadata, and every broker that a response does not list. A
//! cluster whose brokers are all fenced lists none, and one that has moved is not at its old addresses. librdkafka can
//! return to the bootstrap addresses by itself, but then it creates its brokers anew, without their backoff: a client
//! whose logins are refused opens 19 connections a second, which is above the login rate of Amazon MSK. So that is
//! turned off, and a client without brokers is given the addresses again.
//!
//! rdkafka has no call that adds addresses, so this file calls librdkafka itself.
#![allow(unsafe_code)]

use rdkafka::client::{Client, ClientContext};
use rdkafka::statistics::Broker;
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::fmt;
use std::time::Duration;

/// The brokers in a client's statistics.
#[derive(Deserialize)]
pub(crate) struct Brokers {
    #[serde(deserialize_with = "newest_of_each_name")]
    brokers: Vec<Broker>,
    #[serde(default)]
    topics: BTreeMap<String, Topic>,
}

#[derive(Deserialize)]
struct Topic {
    partitions: BTreeMap<i32, Partition>,
}

#[derive(Deserialize)]
struct Partition {
    /// The id of the broker that serves it; negative if there is none.
    broker: i32,
}

impl Brokers {
    /// True if every broker that is needed is connected. The state `INIT` alone is ambiguous: a broker that is gone has
    /// it between two attempts, and one that was never needed has it, too.
    pub(crate) fn are_connected(&self) -> bool {
        // bootstrap addresses have negative ids
        let brokers = || self.brokers.iter().filter(|broker| broker.nodeid >= 0);
        let is_unused = |broker: &Broker| broker.state == "INIT" && broker.toppars.is_empty();
        brokers().any(is_up) && brokers().all(|broker| is_up(broker) || is_unused(broker))
    }

    /// The number of attempts to connect to the broker called `name`; none if it is connected, or no longer known.
    pub(crate) fn connects_of_disconnected(&self, name: &str) -> Option<i64> {
        self.brokers.iter().find(|broker| broker.name == name && !is_up(broker))?.connects
    }

    /// True if a broker with partitions of this client has sent nothing for longer than `timeout`.
    pub(crate) fn is_any_unresponsive(&self, timeout: Duration) -> bool {
        self.brokers.iter().any(|broker| !broker.toppars.is_empty() && is_silent(broker, timeout))
    }

    /// The id of the broker that has delayed this client the longest for a quota since the last statistics, and that delay.
    pub(crate) fn throttle(&self) -> Option<(i32, Duration)> {
        let brokers = self.brokers.iter().filter(|broker| broker.nodeid >= 0);
        let (millis, id) = brokers.filter_map(|broker| Some((broker.throttle.as_ref()?.max, broker.nodeid))).max()?;
        (millis > 0).then(|| (id, Duration::from_millis(millis.unsigned_abs())))
    }

    /// The brokers that are connected, and have sent something within `timeout`.
    pub(crate) fn connected(&self, timeout: Duration) -> Connected {
        let connected = self.brokers.iter().filter(|broker| broker.source == "learned" && is_up(broker));
        let serving = connected.filter(|broker| !is_silent(broker, timeout)).map(|broker| {
            let partitions = broker.toppars.values().map(|of| (of.topic.clone(), of.partition));
            (format!("{}:", broker.name), partitions.collect())
        });
        Connected(serving.collect())
    }

    /// The partitions without a broker. One that has left the cluster is no longer listed, so all that are listed may be well.
    pub(crate) fn leaderless(&self) -> BTreeSet<(String, i32)> {
        let partitions = self.topics.iter().flat_map(|(name, topic)| {
            topic.partitions.iter().filter(|(_, of)| of.broker < 0).map(|(number, _)| (name.clone(), *number))
        });
        partitions.collect()
    }

    /// True if the client has neither a bootstrap address nor a connection for metadata. A coordinator's connection is not used for that.
    pub(crate) fn need_bootstrap(&self) -> bool {
        !self.brokers.iter().any(|broker| broker.source == "configured" || broker.source == "learned" && is_up(broker))
    }
}

/// The partitions of each responsive broker, by the name with which librdkafka begins its errors.
#[derive(Debug, Default)]
pub(crate) struct Connected(BTreeMap<String, BTreeSet<(String, i32)>>);

impl Connected {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn serves(&self, partition: &(String, i32)) -> bool {
        self.0.values().any(|partitions| partitions.contains(partition))
    }

    /// Removes the broker that an error is about, ahead of the next statistics.
    pub(crate) fn note_error(&mut self, reason: &str) {
        self.0.retain(|name, _| !reason.starts_with(name));
    }
}

fn is_silent(broker: &Broker, timeout: Duration) -> bool {
    u128::try_from(broker.rxidle).is_ok_and(|idle| idle > timeout.as_micros())
}

fn is_up(broker: &Broker) -> bool {
    broker.state == "UP"
}

/// A dropped broker stays in the statistics while records from it are queued: behind its successor, and under the same name.
fn newest_of_each_name<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Broker>, D::Error> {
    struct FirstWins;

    impl<'de> Visitor<'de> for FirstWins {
        type Value = Vec<Broker>;

        fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
            f.write_str("brokers by name")
        }

        fn visit_map<M: MapAccess<'de>>(self, mut entries: M) -> Result<Vec<Broker>, M::Error> {
            let mut brokers = BTreeMap::new();
            while let Some((name, broker)) = entries.next_entry::<String, Broker>()? {
                brokers.entry(name).or_insert(broker);
            }
            Ok(brokers.into_values().collect())
        }
    }

    input.deserialize_map(FirstWins)
}

/// Gives `client` bootstrap addresses. It connects to one within a second, and drops them again when it has metadata.
pub(crate) fn add_bootstrap<C: ClientContext>(client: &Client<C>, addresses: &str) {
    // no client can be created with such addresses
    let Ok(addresses) = CString::new(addresses) else { return };
    // SAFETY: the client is alive throughout, and the call copies the text.
    unsafe { rdkafka_sys::rd_kafka_brokers_add(client.native_ptr(), addresses.as_ptr()) };
}
