//! A pipeline as a database: fetches Arrow results from its process, on whichever node that runs.

use crate::error::{Result, SqlError, code};
use crate::pipelines::{Change, ChangeStream, Pipelines, QueryError, ResultKind};
use crate::rows::{MemoryPool, Reservation, Rows};
use crate::template::Translation;
use crate::types::Column;
use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use arrow::ipc::reader::StreamReader;
use futures_util::StreamExt;
use highwater_core::error::Cause;
use highwater_core::time::Clock;
use std::sync::Arc;

/// The database that tools connect to in order to list the others. It is empty, unless a pipeline has this name.
const MAINTENANCE_DATABASE: &str = "postgres";

/// The database of a connection.
pub struct Database {
    pipelines: Arc<dyn Pipelines>,
    /// None for the maintenance database.
    pipeline: Option<String>,
    memory: MemoryPool,
}

impl Database {
    pub fn open(pipelines: Arc<dyn Pipelines>, name: &str, memory: MemoryPool) -> Result<Database> {
        let pipeline = pipelines.names().into_iter().find(|known| known == name);
        if pipeline.is_none() && name != MAINTENANCE_DATABASE {
            let error = SqlError::new(code::INVALID_CATALOG_NAME, format!("database \"{name}\" does not exist"));
            return Err(error.hint("give the name of a pipeline; `highwater status` and `psql -l` list them"));
        }
        Ok(Database { pipelines, pipeline, memory })
    }

    pub fn name(&self) -> &str {
        self.pipeline.as_deref().unwrap_or(MAINTENANCE_DATABASE)
    }

    pub fn clock(&self) -> &dyn Clock {
        self.pipelines.clock()
    }

    /// The names of all databases.
    pub fn all_names(&self) -> Vec<String> {
        let mut names = self.pipelines.names();
        names.extend(self.pipeline.is_none().then(|| MAINTENANCE_DATABASE.to_owned()));
        names
    }

    /// The name and the columns of each view.
    pub async fn views(&self) -> Result<Vec<(String, Vec<Column>)>> {
        if self.pipeline.is_none() {
            return Ok(Vec::new());
        }
        let (views, _) = self.exchange(ResultKind::Views, &Translation::default()).await?;
        let columns = |view: &DataType| match view {
            DataType::Struct(fields) => fields.iter().map(|field| Column::of(field)).collect(),
            _ => Vec::new(),
        };
        Ok(views.schema().fields().iter().map(|view| (view.name().clone(), columns(view.data_type()))).collect())
    }

    /// Sends `query` to the pipeline. Dropping the future cancels it.
    pub async fn fetch(&self, wanted: ResultKind, query: &Translation) -> Result<Rows> {
        self.exchange(wanted, query).await.map(|(batch, memory)| Rows::of_batch(batch, memory))
    }

    /// Subscribes to the changes of `query`. Returns them with a result of its columns that has no rows.
    pub async fn subscribe(&self, query: Translation) -> Result<(Rows, Changes)> {
        let stream = self.pipelines.subscribe(self.pipeline()?, &query.sql, &query.time_zone).await;
        let stream = stream.map_err(|error| error_of(error, &query))?;
        let mut changes = Changes { stream, query, memory: self.memory.clone() };
        let Update::Rows { mut rows, .. } = changes.next().await? else { return Err(unavailable("no columns came")) };
        // the weight
        rows.columns.pop();
        Ok((*rows, changes))
    }

    fn pipeline(&self) -> Result<&str> {
        self.pipeline.as_deref().ok_or_else(|| {
            let message = format!("database \"{MAINTENANCE_DATABASE}\" only answers catalog queries");
            SqlError::new(code::UNDEFINED_TABLE, message).hint("connect to a pipeline; `\\l` lists them")
        })
    }

    async fn exchange(&self, wanted: ResultKind, query: &Translation) -> Result<(RecordBatch, Reservation)> {
        let failed = |error| error_of(error, query);
        let mut chunks =
            self.pipelines.query(self.pipeline()?, wanted, &query.sql, &query.time_zone).await.map_err(failed)?;
        let (mut bytes, mut memory) = (Vec::new(), self.memory.reserve(0)?);
        while let Some(chunk) = chunks.next().await.transpose().map_err(failed)? {
            memory.merge(self.memory.reserve(chunk.len())?);
            bytes.extend_from_slice(&chunk);
        }
        Ok((batch_in(&bytes)?, memory))
    }
}

/// The messages of a subscription.
pub struct Changes {
    stream: ChangeStream,
    query: Translation,
    memory: MemoryPool,
}

/// A [`Change`] that was decoded.
pub enum Update {
    Rows { epoch: u64, rows: Box<Rows> },
    Progress(u64),
}

impl Changes {
    /// Waits for the next message. The end is an error: a client must not take it for a view that no longer changes.
    pub async fn next(&mut self) -> Result<Update> {
        match self.stream.next().await.transpose().map_err(|error| error_of(error, &self.query))? {
            Some(Change::Rows { epoch, arrow }) => {
                let rows = Rows::of_batch(batch_in(&arrow)?, self.memory.reserve(arrow.len())?);
                Ok(Update::Rows { epoch, rows: rows.into() })
            }
            Some(Change::Progress(epoch)) => Ok(Update::Progress(epoch)),
            None => Err(SqlError::new(
                code::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "the subscription has ended, because the pipeline has finished, stopped or restarts",
            )
            .hint("once it runs, subscribe again: a new subscription begins with the view's current rows")),
        }
    }
}

fn batch_in(arrow: &[u8]) -> Result<RecordBatch> {
    Ok(StreamReader::try_new(arrow, None)?.next().ok_or_else(|| unavailable("no rows came"))??)
}

fn unavailable(cause: impl std::fmt::Display) -> SqlError {
    SqlError::new(code::OBJECT_NOT_IN_PREREQUISITE_STATE, format!("the pipeline's process has not answered: {cause}"))
        .hint("try again, or look at `highwater status`")
}

/// The SQLSTATE of a problem of this `kind`. Arrow's errors have no cause, so two of them go by its words in the `message`.
fn code_of(kind: &str, cause: Option<Cause>, message: &str) -> &'static str {
    match (kind, cause) {
        (_, Some(Cause::Syntax)) => code::SYNTAX_ERROR,
        (_, Some(Cause::Unsupported)) => code::FEATURE_NOT_SUPPORTED,
        (_, Some(Cause::UnknownTable)) => code::UNDEFINED_TABLE,
        (_, Some(Cause::UnknownColumn)) => code::UNDEFINED_COLUMN,
        (_, Some(Cause::UnknownFunction)) => code::UNDEFINED_FUNCTION,
        (_, Some(Cause::AmbiguousColumn)) => code::AMBIGUOUS_COLUMN,
        (_, Some(Cause::UngroupedColumn)) => code::GROUPING_ERROR,
        (_, Some(Cause::AnswerTooLarge)) => code::PROGRAM_LIMIT_EXCEEDED,
        (_, Some(Cause::QueryMemory)) => code::OUT_OF_MEMORY,
        ("invalid", _) => code::SYNTAX_ERROR_OR_ACCESS_RULE_VIOLATION,
        ("data", _) if message.contains("Divide by zero") => code::DIVISION_BY_ZERO,
        ("data", _) if message.contains("Cannot cast string") => code::INVALID_TEXT_REPRESENTATION,
        ("data", _) => code::DATA_EXCEPTION,
        ("not_found", _) => code::INVALID_CATALOG_NAME,
        ("unavailable", _) => code::OBJECT_NOT_IN_PREREQUISITE_STATE,
        _ => code::INTERNAL_ERROR,
    }
}

fn error_of(error: QueryError, query: &Translation) -> SqlError {
    match error {
        QueryError::Unanswered(cause) => unavailable(cause),
        QueryError::Failed { kind, cause, message, help, position } => {
            let error = SqlError::new(code_of(&kind, cause, &message), message);
            SqlError { hint: help, ..error }.at(position.map_or(0, |(line, column)| query.position(line, column)))
        }
    }
}
