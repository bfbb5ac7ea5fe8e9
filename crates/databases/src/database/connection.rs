//! What the sink of SQL databases needs from each of them: descriptions of tables, statements for rows, and a marker row for each shard.

pub(crate) mod watch;

use super::alter::Alterer;
use super::creation::Creation;
use super::keys::{KeyCheck, refuse_null_keys};
use super::mapping::{Column, Mapping};
use super::narrow::{advise_widening, created_type, refuse_texts_as_numbers};
use super::rounding::refuse_rounding;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use highwater_connector::column_lists::{column_list_field, fills, lists_of};
use highwater_connector::request_size::RequestSize;
use highwater_connector::{SinkInput, Table};
use highwater_core::batch::{Batch, WEIGHT};
use highwater_core::error::{Error, ErrorKind, Result};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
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
    /// True if `table` exists and has rows. No transaction is open.
    fn has_rows(&mut self, table: &Definition) -> Result<bool>;
    /// True if a foreign key, a trigger or a rule reacts to deletions from `table`, as far as this user sees.
    fn notices_deletions(&mut self, table: &Definition) -> Result<bool>;
    /// True if every user sees all of these.
    fn shows_all_dependents(&self) -> bool;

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
    /// Deletes the rows of `target` whose keys are not among the `new` rows.
    fn delete_other_keys(
        &mut self,
        table: &Definition,
        target: &Arc<Target>,
        new: &mut dyn Iterator<Item = Result<Batch>>,
    ) -> Result<()>;
    /// Runs `statements` of an [`Alterer`] in the open transaction. They may take long.
    fn alter(&mut self, statements: &str) -> Result<()> {
        self.run(statements)
    }
    /// True if the upsert of a single row has failed with `error` because the table has a [different key](super::keys) that counts as equal.
    fn is_collision(&mut self, upsert: &Write, error: &Error) -> Result<bool>;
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
    /// The pipeline's name for the table.
    pub sink: String,
    /// The values of the options `table-name` and `sink.progress-table`.
    pub name: String,
    pub progress: Option<String>,
    pub schema: SchemaRef,
    pub key: Vec<usize>,
    key_check: KeyCheck,
    /// See [`SinkInput::column_lists`].
    pub column_lists: Vec<String>,
    /// The columns of the staged records: the table's, with a PRIMARY KEY the weight, and the column list if an INSERT omits columns.
    pub records: SchemaRef,
    /// Set if the sink may create and alter its table.
    pub alterer: Option<Alterer>,
    /// The number of rows that the table takes in one request.
    pub request_size: RequestSize,
    /// The number of requests that it has taken, or that were halved. Either shows that a long transaction is advancing.
    pub answers: AtomicU64,
    /// Set for the copy of a mirror: the comment with which it is created, and by which a run without the store recognizes it.
    pub copy_comment: OnceLock<String>,
    /// True if an earlier run has written the table.
    pub is_resumed: AtomicBool,
    /// True while the table may lack the declared key, because it gets that with its new contents.
    pub awaits_key: AtomicBool,
    /// See [`Target::takes_null_keys`]. It is found out when the table is prepared.
    pub takes_null_keys: AtomicBool,
}

impl Definition {
    /// The definition of `table`, which the server calls `name`.
    pub fn new(table: &Table, input: &SinkInput, name: &str, progress: Option<&str>, alterer: Option<Alterer>) -> Self {
        // a deletion has the old row, regardless of the columns' nullability
        let nullable = |field: &Arc<Field>| field.as_ref().clone().with_nullable(true);
        let mut fields: Vec<Field> = table.schema.fields().iter().map(nullable).collect();
        fields.extend((!table.primary_key.is_empty()).then(|| Field::new(WEIGHT, DataType::Int64, false)));
        fields.extend((!input.column_lists.is_empty()).then(column_list_field));
        Definition {
            sink: table.name.clone(),
            name: name.to_owned(),
            progress: progress.map(str::to_owned),
            schema: Arc::clone(&table.schema),
            key: table.primary_key.clone(),
            key_check: KeyCheck::new(&table.primary_key),
            column_lists: input.column_lists.clone(),
            records: Arc::new(Schema::new(fields)),
            alterer,
            request_size: RequestSize::new(usize::MAX),
            answers: 0.into(),
            copy_comment: OnceLock::new(),
            is_resumed: false.into(),
            awaits_key: false.into(),
            takes_null_keys: false.into(),
        }
    }

    /// True for the copy of a mirror.
    pub fn is_copy(&self) -> bool {
        self.copy_comment.get().is_some()
    }

    /// The columns with which a missing table is created, if it may be.
    pub fn creation(&self) -> Option<&Creation> {
        Some(&self.alterer.as_ref()?.wanted)
    }

    /// Refuses `rows` that the columns of `target` cannot hold.
    pub fn check(&self, target: &Target, rows: &Batch) -> Result<()> {
        let mapping = &target.mapping;
        let advise = |error, column| advise_widening(error, &target.name, mapping, column);
        mapping.check(rows, advise)?;
        let creation = self.creation().filter(|_| !self.is_copy());
        creation.map_or(Ok(()), |creation| refuse_texts_as_numbers(&target.name, mapping, creation, rows))?;
        if !target.takes_null_keys {
            refuse_null_keys(mapping, rows)?;
        }
        self.check_keys(target, rows)?;

        for (index, column) in mapping.columns.iter().enumerate() {
            if self.is_copy() {
                let advice = "give the column of the copy a wider type";
                refuse_rounding(mapping, index, rows).map_err(|error| error.help(advice))?;
            } else if let Some(creation) = creation
                && let Err(error) = refuse_rounding(mapping, index, rows)
                // A type that an option names is narrow on purpose.
                && creation.type_of(&column.name) == Some(created_type(mapping, index).as_str())
            {
                return Err(advise(error.help("give the column a wider type"), index));
            }
        }
        Ok(())
    }

    /// Refuses `rows` whose keys `target` would change. Of a deletion nothing else counts.
    pub fn check_keys(&self, target: &Target, rows: &Batch) -> Result<()> {
        self.key_check.refuse_altered(&target.name, &target.mapping, rows)
    }

    /// See [`Target::writes_all_columns`]. The table has the `known` columns.
    pub fn writes_all_columns(&self, mapping: &Mapping, known: &[Column]) -> bool {
        self.column_lists.is_empty() && mapping.left_out(known).all(|column| column.is_generated)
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
            && self.is_copy()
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
    /// True if each row fills all columns that are not generated.
    pub writes_all_columns: bool,
    /// The columns that are not declared, and that get no value from the server either.
    pub unwritten: Vec<String>,
    /// True if it [awaits its key](Definition::awaits_key). A row is then deleted before it is inserted.
    pub lacks_key: bool,
    /// True if its unique index takes NULL for a value like any other.
    pub takes_null_keys: bool,
}

/// A change of `rows`, which have the table's columns and different keys. Upserts have the same column list.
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
        if self.change != Change::Upsert {
            return mapping.key.clone();
        }
        let list = lists_of(&self.rows).and_then(|lists| lists.iter().next().flatten()).unwrap_or_default();
        (0..mapping.columns.len()).filter(|column| fills(list, *column)).collect()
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
