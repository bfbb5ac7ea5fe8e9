//! The topics that a pipeline writes, as its sinks describe them to its sources. A source with a pattern must not read them in a loop.

use std::sync::{Arc, Mutex};

/// The topics of one sink.
#[derive(Debug, Clone)]
pub struct WrittenTopics {
    /// The sink's table.
    pub table: String,
    /// The addresses of the cluster, separated by commas.
    pub brokers: String,
    /// The topics that the table lists.
    pub names: Vec<String>,
    /// The regular expression that the topics of its rows must match, if it lists none.
    pub pattern: Option<String>,
    /// The topic for its markers; none if it does not write exactly once.
    pub progress: Option<String>,
    /// The sources that feed the sink and may match some topics of its `pattern`. They add themselves, and the sink refuses a row that
    /// names such a topic.
    pub readers: Arc<Mutex<Vec<PatternReader>>>,
}

/// A table that reads the topics of a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PatternReader {
    /// Its name.
    pub table: String,
    /// Its regular expression.
    pub pattern: String,
}

/// The topics of a pipeline's sinks, as seen from one source.
#[derive(Debug, Default)]
pub struct OwnTopics<'a> {
    /// Those of the sinks that the source's rows reach.
    pub downstream: Vec<&'a WrittenTopics>,
    /// Those of the other sinks.
    pub others: Vec<&'a WrittenTopics>,
}
