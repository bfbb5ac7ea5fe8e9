//! Stream processing in SQL with deterministic epochs, on timely dataflow.
//!
//! A pipeline becomes a [`Plan`](plan::Plan); every worker of every process builds the same dataflow from it; workers exchange
//! Arrow record batches and agree on time through epochs alone. **An epoch is a set of input rows, and everything else is a function of
//! it.**
//!
//! # The modules
//!
//! What this crate exports is the whole Rust API. The crates `highwater-…` behind it are internal, and change with any release.
//!
//! | module | contents |
//! |---|---|
//! | [`sql`], [`graph`], [`builder`] | translation of SQL, of an operator graph in YAML, or of calls in Rust to a [`plan`] |
//! | [`runtime`] | starting a plan, and queries of its materialized views |
//! | [`connector`] | the contract of sources, sinks and lookups, the registry of extensions, and tables in memory |
//! | [`expr`] | your own scalar and aggregate functions |
//! | [`operator`], [`state`] | your own operators, and their state as rows |
//! | [`batch`], [`arrow`] | batches of rows, and the version of Arrow that they have |
//! | [`time`] | epochs, watermarks and the clock |
//! | [`error`] | the error type: what went wrong, where, and what to do next |
//! | [`testing`] | tests of pipelines, written in SQL |
//! | [`cli`] | the `highwater` program |
//!
//! # Hello, world
//!
//! ```
//! use highwater::arrow::array::{ArrayRef, AsArray, StringArray};
//! use highwater::arrow::datatypes::Int64Type;
//! use highwater::batch::Batch;
//! use highwater::connector::{builtin::Builtin, memory::{MemorySink, MemorySource}};
//! use highwater::runtime::{self, Workers};
//! use highwater::sql::{self, Text};
//! use highwater::time::SystemClock;
//! use std::sync::Arc;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let sql = "
//!     CREATE TABLE greetings (text STRING) WITH ('connector' = 'memory');
//!     CREATE TABLE words (n BIGINT) WITH ('connector' = 'memory');
//!     INSERT INTO words SELECT count(*) FROM (SELECT unnest(split_words(text)) FROM greetings) EMIT FINAL;
//! ";
//! let text: ArrayRef = Arc::new(StringArray::from(vec!["hello, world", "hello again"]));
//! let rows = Batch::try_from_iter([("text", text)])?;
//! let source = MemorySource::new(rows.schema(), vec![rows], 1);
//! let words = MemorySink::new();
//! let connectors = Builtin::default().with_source("greetings", Arc::new(source)).with_sink("words", Arc::new(words.clone()));
//!
//! let plan = sql::plan(Text { name: "hello", sql }, &[], &connectors)?;
//! let running = runtime::start(plan, Workers::Threads(2), None, Arc::new(SystemClock::default()))?;
//! running.wait().1?;
//!
//! assert_eq!(words.batches()[0].column(0).as_primitive::<Int64Type>().value(0), 4);
//! # Ok(())
//! # }
//! ```

pub mod builder;
pub mod cli;
mod legacy;
mod project;
mod replanning;
mod resume;
pub mod testing;

/// The `arrow` crate, in the version that this API uses. That version may rise with a minor release of Highwater.
#[doc(no_inline)]
pub use arrow;

/// Batches of rows.
pub mod batch {
    pub use highwater_core::batch::{Batch, WEIGHT, batch_of, from_arrow};
}

/// The contract of sources, sinks and lookups.
pub mod connector {
    pub use highwater_connector::{
        Asker, Asking, Changes, Connector, ConnectorSpec, Context, Lookup, MetadataColumn, MetadataSpec, NamedOption,
        OptionSpec, Options, Polled, Preset, Publisher, RowOrder, Sample, Shard, ShardName, Side, Sink, SinkInput,
        Source, Split, SplitStart, Stager, Staging, Table, Takes,
    };
    pub use highwater_plan::Connectors;

    /// The connectors that come with Highwater.
    pub mod builtin {
        pub use highwater_builtin::Builtin;
    }

    /// Exactly-once sinks that make one commit for all workers.
    pub mod commits {
        pub use highwater_connector::commits::{Committable, Committer, ShardWriter, SharedCommits};
    }

    /// The registry of a program's own connectors, operators and functions.
    pub mod extensions {
        pub use highwater_builtin::extensions::Extensions;
    }

    /// Tables whose rows a program supplies or collects.
    pub mod memory {
        pub use highwater_connector::memory::{MemorySink, MemorySource};
    }
}

/// The error type.
pub mod error {
    pub use highwater_core::error::{Error, ErrorKind, Excerpt, Result};
}

/// The functions that a program adds to SQL.
pub mod expr {
    pub use highwater_plan::expr::{Accumulate, AggregateFunction, ScalarFunction};
}

/// An operator graph in YAML: sources, steps and sinks with names, and SQL expressions inside.
pub mod graph {
    pub use crate::resume::plan_graph as plan;
}

/// The contract of operators.
pub mod operator {
    pub use highwater_plan::operator::{CustomOperator, Operator, Output};
}

/// The execution plan.
pub mod plan {
    pub use highwater_plan::Plan;
}

/// Runs a plan.
///
/// A program queries materialized views through [`Running::views`](runtime::Running::views):
///
/// ```
/// use highwater::arrow::array::AsArray;
/// use highwater::arrow::datatypes::Int64Type;
/// use highwater::connector::builtin::Builtin;
/// use highwater::runtime::views::Event;
/// use highwater::runtime::{self, Workers};
/// use highwater::sql::{self, Text};
/// use highwater::time::SystemClock;
/// use std::sync::Arc;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let sql = "
///     CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.end' = '999');
///     CREATE MATERIALIZED VIEW digits AS SELECT n % 10 AS digit, count(*) AS times FROM numbers GROUP BY n % 10;
/// ";
/// let plan = sql::plan(Text { name: "digits", sql }, &[], &Builtin::default())?;
/// let running = runtime::start(plan, Workers::Threads(1), None, Arc::new(SystemClock::default()))?;
/// let views = running.views();
/// let mut changes = views.subscribe("SELECT times FROM digits WHERE digit = 7")?;
/// running.wait().1?;
///
/// let answer = views.query("SELECT count(*) AS n, sum(times) AS times FROM digits")?;
/// assert_eq!(answer.batches[0].column(1).as_primitive::<Int64Type>().value(0), 1000);
/// println!("as of epoch {}, watermark {}", answer.epoch, answer.watermark);
///
/// // first the rows at the time of the subscription, then the changes of each epoch; it ends with the pipeline
/// let events = changes.collect::<Result<Vec<Event>, _>>()?;
/// assert!(matches!(events.last(), Some(Event::Progress { .. })));
/// # Ok(())
/// # }
/// ```
pub mod runtime {
    pub use highwater_runtime::metrics::Snapshot;
    pub use highwater_runtime::{Running, Workers, start};

    /// Queries of materialized views, and subscriptions to them.
    pub mod views {
        pub use highwater_runtime::views::{Answer, Event, Subscription, Views};
    }
}

/// SQL: text to a [`Plan`](plan::Plan).
pub mod sql {
    pub use crate::resume::plan;
    pub use highwater_sql::{CompiledFunctions, Text, compile_functions};
}

/// The state of an operator, as rows.
pub mod state {
    pub use highwater_core::state::{Delta, Table};
}

/// Epochs, watermarks and the clock.
pub mod time {
    pub use highwater_core::time::{Clock, Epoch, Micros, SystemClock, Watermark};
}
