//! The topics that a pipeline writes, as its sinks describe them to its sources. A source with a pattern must not read them in a loop.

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
}

/// The topics of a pipeline's sinks, as seen from one source.
#[derive(Debug, Default)]
pub struct OwnTopics<'a> {
    /// Those of the sinks that the source's rows reach.
    pub downstream: Vec<&'a WrittenTopics>,
    /// Those of the other sinks.
    pub others: Vec<&'a WrittenTopics>,
}
