//! The sources and sinks in the package `highwater_sql.connectors`, with the facts that planning needs about them.

use super::options::{ARGUMENT, SINK, SOURCE};
use highwater_connector::Recovery;
use highwater_connector::{Changes, Table};
use highwater_core::error::Error;

pub const PACKAGE: &str = "highwater_sql.connectors";
pub const SOURCES: &[&str] = &["websocket", "sse", "http-poll", "mqtt"];
pub const SINKS: &[&str] = &["opensearch", "elasticsearch", "clickhouse", "mqtt"];

pub struct ReadySource {
    /// The module in the package, and the name in it.
    pub entry: &'static str,
    pub recovery: Recovery,
    pub guarantee: &'static str,
}

pub struct ReadySink {
    /// The module in the package, and the name in it.
    pub entry: &'static str,
    /// The reason why a repeated batch does no harm. None if it may be seen twice.
    pub idempotence: Option<&'static str>,
    /// The changes that it takes if the table has a key.
    pub keyed: Changes,
    /// True if it writes encoded messages, which are JSON unless the table names a format.
    pub writes_messages: bool,
}

/// The ready source that `table` names.
pub fn source(table: &Table) -> Option<ReadySource> {
    let (entry, recovery, guarantee) = match table.options.text(&SOURCE)? {
        "websocket" => {
            ("websocket:messages", Recovery::None, "at most once: a WebSocket does not repeat missed messages")
        }
        "sse" => (
            "sse:events",
            Recovery::Position,
            "exactly once if each event has an ID and the server resumes from Last-Event-ID",
        ),
        "http-poll" if table.options.is_given(ARGUMENT.of("cursor")) => (
            "http_poll:responses",
            Recovery::Position,
            "exactly once: polling resumes from the cursor in the checkpoint",
        ),
        "http-poll" => (
            "http_poll:responses",
            Recovery::Position,
            "at most once: a response is read if it differs from the last one",
        ),
        "mqtt" => (
            "mqtt:Subscriber",
            Recovery::Acknowledge,
            "at least once for QoS 1 and 2: a message is acknowledged when its rows are in a committed checkpoint",
        ),
        _ => return None,
    };
    Some(ReadySource { entry, recovery, guarantee })
}

/// Names the web feed in which the position of `table` is valid. The host may move and the query may have a rotated key, so only the
/// path counts. That may have a key, too, and is not shown.
pub fn feed(table: &Table) -> Option<String> {
    let options = &table.options;
    let source = options.text(&SOURCE)?;
    if source != "sse" && !(source == "http-poll" && options.is_given(ARGUMENT.of("cursor"))) {
        return None;
    }
    let (_, url) = options.each(&ARGUMENT).find(|(name, _)| *name == "url")?;
    let path = url.text.split('?').next()?.splitn(4, '/').nth(3).unwrap_or_default();
    Some(format!("the {source} feed whose path has the digest {}", &blake3::hash(path.as_bytes()).to_hex()[..8]))
}

/// True if `table` names the ready source for MQTT.
pub fn is_mqtt(table: &Table) -> bool {
    table.options.text(&SOURCE) == Some("mqtt")
}

/// The reason why a mere query cannot read the MQTT source `table`, even without acknowledgements. None for other sources.
pub fn mqtt_query_refusal(table: &Table) -> Option<Error> {
    if !is_mqtt(table) {
        return None;
    }
    let refusal = |reason: &str| {
        Error::invalid(format!("a query cannot read {reason}, because it would take messages away from the pipeline"))
    };
    table.options.each(&ARGUMENT).find_map(|(name, value)| match name {
        // The broker disconnects the pipeline when a second client joins its session.
        "client-id" | "client_id" if !value.text.is_empty() => Some(refusal("a persistent MQTT session").help(format!(
            "to see new and retained messages in a session of its own, write /*+ OPTIONS('arg.{name}' = '') */ after the table's name"
        ))),
        "topic" if ["$share/", "$queue/", "${"].iter().any(|prefix| value.text.contains(prefix)) => {
            Some(refusal("a subscription that may be shared").help("give 'arg.topic' as a plain topic filter"))
        }
        _ => None,
    })
}

/// The ready sink that `table` names.
pub fn sink(table: &Table) -> Option<ReadySink> {
    let documents = |entry| ReadySink {
        entry,
        idempotence: Some("a repeated document has the same _id"),
        keyed: Changes::Keyed,
        writes_messages: true,
    };
    Some(match table.options.text(&SINK)? {
        "opensearch" => documents("opensearch:Index"),
        "elasticsearch" => documents("elasticsearch:Index"),
        "clickhouse" => ReadySink {
            entry: "clickhouse:Table",
            idempotence: Some(if table.primary_key.is_empty() {
                "a repeated insert has the same deduplication token"
            } else {
                "a ReplacingMergeTree keeps the last row of each key"
            }),
            keyed: Changes::Keyed,
            writes_messages: false,
        },
        "mqtt" => {
            ReadySink { entry: "mqtt:Publisher", idempotence: None, keyed: Changes::Upsert, writes_messages: true }
        }
        _ => return None,
    })
}
