//! Tells each source which topics the pipeline writes, so that no pattern reads the pipeline's output again.

use crate::names::tables::table_of_source;
use highwater_connector::own_topics::{OwnTopics, WrittenTopics};
use highwater_plan::{Plan, StepId};
use std::collections::BTreeSet;

/// A sink that writes topics.
struct TopicSink {
    topics: WrittenTopics,
    /// The sources that its rows come from.
    sources: Vec<StepId>,
}

/// Excludes the topics of `plan` from the patterns of its sources, and returns the warnings of those.
pub(super) fn exclude_own_topics(plan: &Plan) -> BTreeSet<String> {
    let mut sinks = Vec::new();
    for (id, step) in plan.sinks() {
        if let Some(topics) = step.sink.written_topics(&plan.settings.name, step.delivery) {
            sinks.push(TopicSink { topics, sources: plan.sources_of(id) });
        }
    }

    let mut warnings = BTreeSet::new();
    for (id, step) in plan.sources().filter(|(_, step)| step.source.has_partitions()) {
        let table = table_of_source(&step.table);
        let found = step.source.exclude_topics(&topics_seen_from(id, &sinks, plan));
        warnings.extend(found.into_iter().map(|warning| format!("table \"{table}\": {warning}")));
    }
    warnings
}

/// Divides `sinks` by whether the rows of `source` reach them: directly, or through topics that other tables read by name.
fn topics_seen_from<'a>(source: StepId, sinks: &'a [TopicSink], plan: &Plan) -> OwnTopics<'a> {
    let mut downstream = Vec::new();
    let mut others = Vec::from_iter(sinks);
    let mut reached = vec![source];
    while let Some(source) = reached.pop() {
        for sink in others.extract_if(.., |sink| sink.sources.contains(&source)) {
            let readers = plan.sources().filter(|(_, step)| step.source.names_topic_of(&sink.topics));
            reached.extend(readers.map(|(id, _)| id));
            downstream.push(&sink.topics);
        }
    }
    OwnTopics { downstream, others: others.into_iter().map(|sink| &sink.topics).collect() }
}
