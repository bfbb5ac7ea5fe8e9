//! What the protocol needs from the server that runs the pipelines.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use highwater_core::error::Cause;
use highwater_core::time::Clock;
use serde::{Deserialize, Serialize};

/// The pipelines that clients can connect to.
pub trait Pipelines: Send + Sync {
    /// The clock for timeouts and for `now()`.
    fn clock(&self) -> &dyn Clock;
    /// The memory in bytes that the server shares with its pipelines, if it is limited.
    fn memory_limit(&self) -> Option<u64>;
    /// The names of all pipelines.
    fn names(&self) -> Vec<String>;
    /// Sends `sql` to the process of `pipeline`. Dropping the future or the stream cancels the query.
    fn query<'a>(
        &'a self,
        pipeline: &'a str,
        wanted: ResultKind,
        sql: &'a str,
        time_zone: &'a str,
    ) -> BoxFuture<'a, Result<ArrowStream, QueryError>>;
    /// Subscribes to the changes of the query `sql`. Dropping the stream ends the subscription.
    fn subscribe<'a>(
        &'a self,
        pipeline: &'a str,
        sql: &'a str,
        time_zone: &'a str,
    ) -> BoxFuture<'a, Result<ChangeStream, QueryError>>;
}

/// The messages of a subscription, until the pipeline's run ends. The first has no rows, and tells the columns.
pub type ChangeStream = BoxStream<'static, Result<Change, QueryError>>;

/// A message of a subscription.
#[derive(Debug)]
pub enum Change {
    /// Changes of an epoch.
    Rows {
        /// The epoch.
        epoch: u64,
        /// One batch in Arrow's stream format. Its last column is 1 for an insertion and -1 for a retraction.
        arrow: Vec<u8>,
    },
    /// All changes up to the end of this epoch have been sent.
    Progress(u64),
}

/// A result in Arrow's stream format, in chunks, so that its memory can be reserved as it arrives.
pub type ArrowStream = BoxStream<'static, Result<Bytes, QueryError>>;

/// Kind of result of a query of views. All but the first are a schema without rows.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ResultKind {
    /// The rows of the result.
    Rows,
    /// The columns of the result.
    Columns,
    /// A column for each placeholder whose type can be inferred.
    Parameters,
    /// A struct column for each view; the query is not read.
    Views,
}

/// Why a query of views has no result.
#[derive(Debug)]
pub enum QueryError {
    /// The pipeline's process did not answer, for this reason.
    Unanswered(String),
    /// The query was refused, or has failed.
    Failed {
        /// The kind of the problem, as the server's API names it.
        kind: String,
        /// The particular reason, if it has one.
        cause: Option<Cause>,
        /// The message, with its places.
        message: String,
        /// Advice.
        help: Option<String>,
        /// Line and column in the query.
        position: Option<(u64, u64)>,
    },
}
