//! What the sink of SQL databases needs from each of them: descriptions of tables, statements for rows, and a marker row for each shard.

pub(crate) mod watch;

use super::alter::Alterer;
use super::creation::Creation;
use super::mapping::Mapping;
use super::narrow::{advise_widening, refuse_texts_as_numbers};
use super::rounding::refuse_rounding;
use arrow::datatypes::SchemaRef;
use highwater_connector::request_size::RequestSize;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, ErrorKind, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use watch::{Activity, Lock};

/// Name of the table with the markers, if the definition names none.
pub const PROGRESS: &str = "highwater_progress";

/// Maximum time that a predecessor may take to end its transaction before its connection is ended, in seconds.
pub const LOCK_TIMEOUT_S: u32 = 2;

/// The time after which the server ends a publisher's idle transaction, in seconds. A frozen process would block changes of its tables.
pub const IDLE_TIMEOUT_S: u32 = 60;

/// The time after which a statement is cancelled.
pub const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// The time for which the server's answer to that is awaited, before the connection is given up.
pub const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection that can write any table of a database. A method that takes a list needs no round trip for each element.
pub trait Connection: Send {
    /// Host and database, for messages.
    fn location(&self) -> &str;
    /// Creates the tables and columns that are missing, checks the privileges, and describes the tables.
    fn prepare(&mut self, tables: &[&Definition]) -> Result<Vec<Result<Target>>>;
    /// Describes tables that were prepared.
    fn describe(&mut self, tables: &[&Definition]) -> Result<Vec<Result<Target>>>;
    /// The comment of each of `tables`; empty if it has none.
    fn comments(&mut self, tables: &[&Definition]) -> Result<Vec<String>>;
    /// The statement that gives `table` a `comment`.
    fn comment_statement(&self, table: &Target, comment: &str) -> String;
    /// True if a foreign key, a trigger or a rule reacts to deletions from `table`.
    fn notices_deletions(&mut self, table: &Definition) -> Result<bool>;

    /// Begins a transaction in which each statement sees what others have committed.
    fn begin(&mut self) -> Result<()>;
    /// Lets the statements of the open transaction, and possibly of later ones, wait for a lock for one second at most.
    fn limit_lock_waits(&mut self) -> Result<()>;
    /// True if `error` says that a statement has reached that limit.
    fn is_lock_timeout(&self, error: &Error) -> bool;
    /// Runs a statement of standard SQL without parameters.
    fn run(&mut self, statement: &str) -> Result<()>;
    /// Makes `writes` in order. A row that the server refuses is an error of kind `Data`.
    fn apply(&mut self, writes: &[Write]) -> Result<()>;
    /// Deletes up to `limit` rows of `table` that meet `condition`, and returns their number.
    fn delete_some(&mut self, table: &str, condition: &str, limit: u64) -> Result<u64>;
    /// Makes `copy` a temporary table with the `key` columns of all rows of `table`, and with an index on them.
    fn copy_keys(&mut self, table: &str, key: &str, copy: &str) -> Result<()>;
    /// The constraint between rows that `error` of [`Connection::apply`] is about, if any.
    fn violation(&self, error: &Error) -> Option<Violation>;
    /// True if `error` says that the transaction exceeds a limit of the server.
    fn is_too_large(&self, error: &Error) -> bool;
    /// True if `error` says that the server has cancelled a statement, as after a timeout. The transaction is still open.
    fn is_cancelled(&self, error: &Error) -> bool;

    fn activity(&self) -> &Arc<Activity>;
    /// The lock for which the `session` of another connection's [`Activity`] waits.
    fn find_lock(&mut self, session: &str) -> Result<Option<Lock>>;
    /// Cancels the statement of such a `session` after [`STATEMENT_TIMEOUT`], unless clients of this database do that themselves.
    fn interrupt(&mut self, _session: &str) -> Result<()> {
        Ok(())
    }

    /// `name` as an identifier of SQL.
    fn quote(&self, name: &str) -> String;
    /// `text` as a literal of SQL.
    fn literal(&self, text: &str) -> String;
    /// The expression by which a marker's column `backend` names this connection.
    fn backend(&mut self) -> Result<String>;
    /// The quoted name of the progress table of a `table` that cannot be described.
    fn presumed_progress_table(&self, table: &Definition) -> Result<String>;
    /// Creates table `progress` for the markers of `table` if it is missing.
    fn create_progress_table(&mut self, table: &Definition, progress: &str) -> Result<()>;
    /// Inserts `rows`, which are a list of columns and a VALUES clause, into table `progress`, and raises the owner of those that exist.
    /// None if one of them stays locked for [`LOCK_TIMEOUT_S`].
    fn claim(&mut self, progress: &str, rows: &str) -> Result<Option<Vec<MarkerRow>>>;
    /// Ends the connections that the markers with this `condition` name. False if none of them holds a lock.
    fn end_predecessors(&mut self, progress: &str, condition: &str) -> Result<bool>;
    /// The markers with this `condition`.
    fn read_markers(&mut self, progress: &str, condition: &str) -> Result<Vec<MarkerRow>>;
    /// The rows of a `query` for incarnations, sinks and checkpoints.
    fn read_incarnations(&mut self, query: &str) -> Result<Vec<(String, String, u64)>>;
}

/// Opens a connection.
pub type Connect = Arc<dyn Fn() -> Result<Box<dyn Connection>> + Send + Sync>;

/// The columns of a [`MarkerRow`].
pub const MARKER_COLUMNS: &str = "sink, shard, owner, checkpoint";

/// A row of a progress table.
pub type MarkerRow = (String, i32, i64, Option<u64>);

/// A table as its sink declares it.
pub struct Definition {
    /// The values of the options `table-name` and `sink.progress-table`.
    pub name: String,
    pub progress: Option<String>,
    pub schema: SchemaRef,
    pub key: Vec<usize>,
    /// The columns of the staged records: the table's, and with a PRIMARY KEY the weight.
    pub records: SchemaRef,
    /// Set if the sink may create and alter its table.
    pub alterer: Option<Alterer>,
    /// The number of rows that the table takes in one request.
    pub request_size: RequestSize,
    /// The number of requests that it has taken, or that were halved. Either shows that a long transaction is advancing.
    pub answers: AtomicU64,
    /// True for the copy of a mirror.
    pub is_copy: AtomicBool,
    /// True if an earlier run has written the table.
    pub is_resumed: AtomicBool,
    /// True while the table may lack the declared key, because it gets that with its new contents.
    pub awaits_key: AtomicBool,
}

impl Definition {
    /// The columns with which a missing table is created, if it may be.
    pub fn creation(&self) -> Option<&Creation> {
        Some(&self.alterer.as_ref()?.wanted)
    }

    /// Refuses `rows` that the columns of `target` cannot hold.
    pub fn check(&self, target: &Target, rows: &Batch) -> Result<()> {
        target.mapping.check(rows, |error, column| advise_widening(error, &target.name, &target.mapping, column))?;
        if self.is_copy.load(Ordering::Relaxed) {
            return refuse_rounding(&target.mapping, rows);
        }
        self.creation()
            .map_or(Ok(()), |creation| refuse_texts_as_numbers(&target.name, &target.mapping, creation, rows))
    }

    /// True if the table, which has these `unique` keys, is still waiting for the key of `mapping`.
    pub fn lacks_awaited_key(&self, mapping: &Mapping, unique: &[Vec<String>]) -> bool {
        if mapping.has_key_among(unique) {
            self.awaits_key.store(false, Ordering::Relaxed);
        }
        self.awaits_key.load(Ordering::Relaxed)
    }

    /// Fails if the table is missing although it was created before.
    pub fn expect_not_dropped(&self, is_missing: bool) -> Result<()> {
        self.creation().filter(|_| is_missing).map_or(Ok(()), Creation::expect_new)
    }

    /// True if a run can start although the table is unusable because of `error`. A mistake in a new mirror has to fail at once.
    pub fn can_start_aside(&self, error: &Error) -> bool {
        matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Data)
            && self.is_copy.load(Ordering::Relaxed)
            && self.is_resumed.load(Ordering::Relaxed)
    }

    /// Table, host and database, for messages.
    pub fn place(&self, connection: &dyn Connection) -> String {
        format!("table {} at {}", self.name, connection.location())
    }
}

/// A table as the server has it.
#[derive(Clone)]
pub struct Target {
    /// Its name and that of its progress table, quoted for SQL.
    pub name: String,
    pub progress: String,
    pub mapping: Mapping,
    /// True if a declared column is `GENERATED ALWAYS AS IDENTITY`.
    pub writes_identity: bool,
    /// True if all columns that are not declared are generated.
    pub writes_all_columns: bool,
    /// The columns that are not declared, and that get no value from the server either.
    pub unwritten: Vec<String>,
    /// True if it [awaits its key](Definition::awaits_key). A row is then deleted before it is inserted.
    pub lacks_key: bool,
}

/// A change of `rows`, which have the table's columns and different keys.
#[derive(Clone)]
pub struct Write {
    pub target: Arc<Target>,
    pub change: Change,
    pub rows: Batch,
}

impl Write {
    /// The columns whose values the statement needs.
    pub fn columns(&self) -> Vec<usize> {
        let mapping = &self.target.mapping;
        if self.change == Change::Upsert { (0..mapping.columns.len()).collect() } else { mapping.key.clone() }
    }
}

/// A statement for rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Inserts rows, or replaces those with their keys.
    Upsert,
    Delete,
    /// Deletes rows that will be inserted again.
    Vacate,
}

/// A constraint that another row can satisfy or release.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Violation {
    Unique,
    ForeignKey,
}
