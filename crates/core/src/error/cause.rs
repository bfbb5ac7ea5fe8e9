//! The particular reasons for an error that some caller acts on. Code asks for these, and never searches a message or its advice.

use serde::{Deserialize, Serialize};

/// The reason for an [`Error`](super::Error), where its kind does not say enough.
///
/// It is sent to other processes and stored in a server's log, so the names stay. A node that does not know the field drops it, so a
/// missing cause may cost advice or a shortcut, but never a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Cause {
    /// The SQL cannot be parsed.
    Syntax,
    /// The SQL is valid, but uses something that the engine lacks.
    Unsupported,
    /// No table or view has the name.
    UnknownTable,
    /// No column in scope has the name.
    UnknownColumn,
    /// No function has the name.
    UnknownFunction,
    /// Several columns in scope have the name.
    AmbiguousColumn,
    /// A column is neither grouped by nor aggregated.
    UngroupedColumn,
    /// A final result is asked of an input that does not end.
    UnboundedInput,
    /// The definition might do with a checkpoint store, and has none.
    NoCheckpointStore,

    /// A built-in expression has failed for a row.
    FailedExpression,
    /// A user's function has failed for a row.
    FailedCall,
    /// A value of a record is refused, and the advice already names the table's option for bad records.
    UnfitValue,
    /// A target cannot take a row, which the message already names by its key.
    NamedRow,
    /// A target will never accept some records that are in a checkpoint.
    RefusedRecords {
        /// The checkpoint of the first of them.
        checkpoint: u64,
    },
    /// A shared view no longer has rows that the pipeline has read.
    ReplacedRows,
    /// A database has refused the user or the password.
    RefusedLogin,
    /// The run was interrupted for a repair.
    RepairRequested,
    /// The process is above its share of memory, and its container has none left.
    ContainerFull,

    /// A query of views needs more memory than it may have.
    QueryMemory,
    /// An answer has too many rows or bytes to be sent.
    AnswerTooLarge,
    /// The server's API has no such path.
    UnknownRoute,
    /// A cause that only a later release knows.
    #[serde(other)]
    Other,
}
