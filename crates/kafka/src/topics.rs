//! The topics of a table: named ones, or all whose name matches a pattern, new ones included.

use crate::client::ClusterClient;
use highwater_connector::{Context, OptionSpec, Options, Preset, Takes};
use highwater_core::error::{Error, Result};
use rdkafka::client::ClientContext;
use regex::Regex;
use std::time::Duration;

// not `Required`: a table may have a pattern instead
pub(crate) const TOPIC: OptionSpec = OptionSpec::both(
    "topic",
    Takes::Text,
    Preset::None(""),
    "the topic, or several separated by `;`, among which a sink's METADATA column `topic` chooses. A sink's topic must exist, unless `topic.create` or the broker creates it",
);

pub(crate) const PATTERN: OptionSpec = OptionSpec::both(
    "topic-pattern",
    Takes::Form("a regular expression"),
    Preset::None(""),
    "instead of `topic`: a regular expression that must match the whole topic name; internal topics match only if it starts with `__`, and a source skips the pipeline's own topics",
);

pub(crate) const DISCOVERY: OptionSpec = OptionSpec::reading(
    "scan.topic-partition-discovery.interval",
    Takes::DurationOrOff,
    Preset::Is("5 min"),
    "how often to look for new partitions and topics, which are read from their beginning, or `off`; unless it is off, a table with event time also looks before its watermark advances; it does not apply to bounded tables",
);

/// The topics that a table reads or may write.
#[derive(Debug, Clone)]
pub(crate) enum Topics {
    /// Topics by name.
    Named(Vec<String>),
    /// Topics whose whole name matches `pattern`. Internal ones, `__…`, match only if its `text` starts so.
    Matching { pattern: Regex, text: String },
}

impl Topics {
    pub(crate) fn read(options: &Options) -> Result<Self> {
        match (options.text(&TOPIC), options.text(&PATTERN)) {
            (Some(_), Some(_)) => {
                Err(options.wrong(&PATTERN, "it cannot be combined with 'topic'").help("leave one of them out"))
            }
            (None, None) => Err(options.required(&TOPIC).err().unwrap_or_else(|| Error::internal("no topic"))),
            (Some(names), None) => {
                let names: Vec<String> =
                    names.split(';').map(|name| topic_name(options, &TOPIC, name)).collect::<Result<_>>()?;
                match names.iter().enumerate().find(|(at, name)| names[..*at].contains(name)) {
                    Some((_, name)) => Err(options.wrong(&TOPIC, format!("\"{name}\" is given twice"))),
                    None => Ok(Topics::Named(names)),
                }
            }
            (None, Some(text)) => match Topics::matching(text) {
                Ok(topics) => Ok(topics),
                Err(error) => {
                    let reason = error.to_string();
                    let last = reason.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned();
                    Err(options.wrong(&PATTERN, format!("'{text}' is no regular expression: {last}")))
                }
            },
        }
    }

    /// The topics whose whole name matches the regular expression `text`.
    pub(crate) fn matching(text: &str) -> Result<Self, regex::Error> {
        Ok(Topics::Matching { pattern: Regex::new(&format!("^(?:{text})$"))?, text: text.to_owned() })
    }

    /// The text of the pattern, if there is one.
    pub(crate) fn pattern(&self) -> Option<&str> {
        match self {
            Topics::Named(_) => None,
            Topics::Matching { text, .. } => Some(text),
        }
    }

    /// The topics that are given by name: in a list, or as whole alternatives of a pattern such as `orders|retries`.
    pub(crate) fn spelled_out(&self) -> Vec<String> {
        match self {
            Topics::Named(names) => names.clone(),
            Topics::Matching { text, .. } => {
                let literal =
                    |part: &str| part.trim_matches(['(', ')', '^', '$']).replace("[.]", ".").replace('\\', "");
                text.split('|').map(literal).filter(|name| is_topic_name(name) && self.includes(name)).collect()
            }
        }
    }

    /// The topic, if there is exactly one and no pattern.
    pub(crate) fn only(&self) -> Option<&str> {
        match self {
            Topics::Named(names) if names.len() == 1 => names.first().map(String::as_str),
            _ => None,
        }
    }

    /// The topics in words.
    pub(crate) fn describe(&self) -> String {
        match self {
            Topics::Named(names) if names.len() == 1 => format!("topic \"{}\"", names[0]),
            Topics::Named(names) => format!("the topics \"{}\"", names.join("\", \"")),
            Topics::Matching { text, .. } => format!("the topics of pattern '{text}'"),
        }
    }

    /// True if `topic` is one of them, should it exist.
    pub(crate) fn includes(&self, topic: &str) -> bool {
        match self {
            Topics::Named(names) => names.iter().any(|name| name == topic),
            Topics::Matching { pattern, text } => {
                pattern.is_match(topic) && (text.starts_with("__") || !topic.starts_with("__"))
            }
        }
    }

    /// The topics that exist now, in order; named ones are not checked.
    pub(crate) fn now<C: ClientContext>(
        &self,
        cluster: &ClusterClient<C>,
        brokers: &str,
        context: &Context,
    ) -> Result<Vec<String>> {
        if let Topics::Named(names) = self {
            return Ok(names.clone());
        }
        let metadata = cluster.request(brokers, context, |wait| cluster.client.fetch_metadata(None, wait))?;
        let all = metadata.topics().iter().map(|topic| topic.name());
        let mut names: Vec<String> = all.filter(|name| self.includes(name)).map(str::to_owned).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// The error for a pattern that matches no topic, if the source does not wait for new ones.
    pub(crate) fn none(&self, brokers: &str) -> Error {
        let text = match self {
            Topics::Named(names) => names.join(";"),
            Topics::Matching { text, .. } => text.clone(),
        };
        Error::invalid(format!("no topic at {brokers} matches the pattern '{text}'"))
            .help("correct 'topic-pattern', which has to match the whole name, or create a topic")
            .external()
    }
}

/// Interval between searches for new partitions and topics; none if the table is `bounded`, or if the search is off.
pub(crate) fn discovery_interval(options: &Options, bounded: bool) -> Result<Option<Duration>> {
    let interval = options.duration_or_off(&DISCOVERY)?;
    if interval.is_some_and(|interval| interval.is_zero()) {
        return Err(options.wrong(&DISCOVERY, "it cannot be zero").help("write 'off' to disable discovery"));
    }
    Ok(interval.filter(|_| !bounded))
}

/// True if Kafka allows a topic to be called `name`.
pub(crate) fn is_topic_name(name: &str) -> bool {
    (1..=249).contains(&name.len()) && name.bytes().all(is_topic_byte) && name != "." && name != ".."
}

/// True if Kafka allows `byte` in the name of a topic.
pub(crate) fn is_topic_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-".contains(&byte)
}

/// Checks that `text` is a valid name for a topic.
pub(crate) fn topic_name(options: &Options, option: &OptionSpec, text: &str) -> Result<String> {
    let name = text.trim();
    match is_topic_name(name) {
        true => Ok(name.to_owned()),
        false => Err(options
            .wrong(option, format!("'{name}' is not a topic's name"))
            .help("letters, digits, '.', '_' and '-', at most 249")),
    }
}
