//! The topics that a pattern matches but does not read, because each record would cause another one without end.
//!
//! These are progress topics, and the topics of the sinks that the source's own rows reach. A topic that the table spells out is always
//! read, since a loop that filters its rows may be intended. A bounded table cannot loop, so it skips only progress topics.
//!
//! The pattern of a sink may be a mere permission that covers the input, too. Nothing can be skipped then, so the sink refuses a row that
//! would be read again.

use super::overlap::{Overlap, overlap};
use super::{KafkaSource, PartitionRange};
use crate::progress;
use crate::topics::Topics;
use highwater_connector::own_topics::{OwnTopics, PatternReader, WrittenTopics};
use highwater_connector::{Source, SplitStart};
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use std::collections::BTreeSet;
use tracing::warn;

/// The topics that a source skips because of the sinks of its pipeline.
#[derive(Default)]
pub(super) struct Exclusions {
    names: BTreeSet<String>,
    patterns: Vec<Topics>,
}

impl Exclusions {
    /// The exclusions of `source` in a pipeline that writes the topics `own`, and a warning for each.
    pub(super) fn find(source: &KafkaSource, own: &OwnTopics) -> (Self, Vec<String>) {
        let mut exclusions = Exclusions::default();
        let mut warnings = Vec::new();
        let Some(pattern) = source.topics.pattern() else { return (exclusions, warnings) };
        let spelled_out = source.topics.spelled_out();
        let matches = |topic: &&String| source.topics.includes(topic) && !spelled_out.contains(topic);
        let is_same_cluster = |written: &&&WrittenTopics| is_on_cluster_of(source, written);

        for written in own.downstream.iter().chain(&own.others).filter(is_same_cluster) {
            if let Some(topic) = written.progress.as_ref().filter(matches) {
                exclusions.names.insert(topic.clone());
                warnings.push(format!(
                    "the pattern '{pattern}' matches \"{topic}\", the progress topic of table \"{}\", which is not read",
                    written.table
                ));
            }
        }
        if source.bounded() {
            return (exclusions, warnings);
        }

        for WrittenTopics { table, names, pattern: routes, readers, .. } in
            own.downstream.iter().filter(is_same_cluster)
        {
            for topic in names.iter().filter(matches) {
                exclusions.names.insert(topic.clone());
                warnings.push(format!(
                    "the pattern '{pattern}' matches topic \"{topic}\", to which table \"{table}\" writes its rows, so that topic is not \
                     read. If the loop is intended, name the topic: '{pattern}|{topic}'"
                ));
            }
            let Some(routes) = routes else { continue };
            match overlap(routes, pattern) {
                Overlap::None => {}
                Overlap::Inside => {
                    exclusions.patterns.extend(Topics::matching(routes).ok());
                    warnings.push(format!(
                        "the pattern '{pattern}' matches all topics of '{routes}', to which table \"{table}\" writes its rows, so those \
                         topics are not read. If some of them are input, narrow the 'topic-pattern' of \"{table}\""
                    ));
                }
                Overlap::Other => {
                    lock(readers).push(PatternReader { table: source.table.clone(), pattern: pattern.to_owned() });
                }
            }
        }
        (exclusions, warnings)
    }

    /// True if a table that reads `topics` skips `topic`.
    pub(super) fn apply_to(&self, topic: &str, topics: &Topics) -> bool {
        let Some(pattern) = topics.pattern() else { return false };
        // A pattern that ends like the progress topics asks for those of other pipelines.
        let is_excluded = (progress::is_default_name(topic)
            && !pattern.trim_end_matches([')', '$']).ends_with("progress"))
            || self.names.contains(topic)
            || self.patterns.iter().any(|routes| routes.includes(topic));
        is_excluded && !topics.spelled_out().iter().any(|name| name == topic)
    }
}

/// See [`Source::names_topic_of`].
pub(super) fn names_topic_of(source: &KafkaSource, written: &WrittenTopics) -> bool {
    if source.bounded() || !is_on_cluster_of(source, written) {
        return false;
    }
    let routes = written.pattern.as_deref().and_then(|pattern| Topics::matching(pattern).ok());
    let is_written =
        |topic: &String| written.names.contains(topic) || routes.iter().any(|routes| routes.includes(topic));
    source.topics.spelled_out().iter().any(is_written)
}

/// See [`Source::end_excluded`].
pub(super) fn end_splits(source: &KafkaSource, splits: &mut [SplitStart]) -> Result<()> {
    let mut ended = BTreeSet::new();
    for split in splits {
        let range = PartitionRange::named(&split.name)?;
        let offset = split.position.and_then(|position| i64::try_from(position).ok()).unwrap_or(range.start);
        if source.excludes(&range.topic) && !range.is_past_end(offset) {
            ended.insert(range.topic.clone());
            split.name = PartitionRange { end: Some(offset), ..range }.name()?;
        }
    }
    for topic in ended {
        warn!(topic, "kafka: the topic is a progress topic or the pipeline's own output; reading continues without it");
    }
    Ok(())
}

/// True if the tables have a broker's address in common. Planning does no I/O, so other names of a cluster are not recognized.
fn is_on_cluster_of(source: &KafkaSource, written: &WrittenTopics) -> bool {
    let addresses = |list: &str| -> BTreeSet<String> {
        let normalize = |address: &str| {
            let address = address.trim().rsplit("://").next().unwrap_or_default().to_lowercase();
            address.replace("localhost:", "127.0.0.1:")
        };
        list.split(',').map(normalize).filter(|address| !address.is_empty()).collect()
    };
    !addresses(&source.connection.bootstrap).is_disjoint(&addresses(&written.brokers))
}
