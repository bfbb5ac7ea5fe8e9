//! `highwater python-api`: the engine behind the module `highwater_sql`, which starts one process for each query or pipeline.
//!
//! Standard input is a socket. Each request gets one answer, and the process ends when the socket closes.

mod captured;
mod fed;
mod pipeline;
mod present_rows;
mod select;
mod wire;

use crate::cli::local::definition::read_definition;
use highwater_broker::{self as broker, Broker};
use highwater_builtin::extensions::Extensions;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Micros, SystemClock};
use highwater_plan::Plan;
use highwater_runtime::{self as runtime, Environment, Maintenance, Running, Workers};
use highwater_sql::{self as sql, Text};
use pipeline::Pipeline;
use serde::Deserialize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use wire::{Answer, Socket};

/// The name in errors of SQL that is in no file.
const TEXT_NAME: &str = "<sql>";

/// A request. Frames are the tables of its message.
#[derive(Debug, Deserialize)]
#[serde(tag = "request", rename_all = "lowercase")]
enum Request {
    Declared { definition: Definition },
    Select { definition: Definition, frames: Vec<String> },
    Start { definition: Definition, feed: Vec<String>, write: Vec<String> },
    Feed { table: String, weight: i64 },
    Advance { table: Option<String>, time: Micros },
    End { table: Option<String> },
    Query { sql: String },
    Subscribe { sql: String },
    Poll { subscription: u64 },
    Unsubscribe { subscription: u64 },
    Stop,
}

/// What is to be run.
#[derive(Debug, Deserialize)]
struct Definition {
    /// The file with the definition; without one it is `sql`.
    file: Option<PathBuf>,
    sql: String,
    /// The statements that declare the caller's functions.
    functions: String,
    settings: Vec<(String, String)>,
    workers: usize,
}

impl Definition {
    /// The name and the text, with the functions.
    fn text(&self) -> Result<(String, String)> {
        let (name, own) = match &self.file {
            Some(file) => (file.display().to_string(), read_definition(file)?),
            None => (TEXT_NAME.to_owned(), self.sql.clone()),
        };
        if self.functions.is_empty() {
            return Ok((name, own));
        }
        if sql::graph::is_graph(&name) {
            return Err(Error::invalid(format!("{name} is an operator graph, and `functions` are for SQL")));
        }
        let whole = sql::with_prelude(&self.functions, Text { name: &name, sql: &own })?;
        Ok((name, whole))
    }
}

/// Answers requests until the socket closes.
pub fn run(extensions: &Extensions) -> Result<()> {
    let mut socket = Socket::of_stdin()?;
    let mut pipeline = None;
    while let Some(message) = socket.receive() {
        // unwinding further would wait for the pipeline to end, and the caller for this answer
        let answer = catch_unwind(AssertUnwindSafe(|| {
            message.and_then(|(request, frames)| answer(request, &frames, &mut pipeline, extensions))
        }));
        let panicked = || {
            Error::internal("the request has ended in a panic, whose message is on the standard error")
                .help("this is a bug in Highwater: close the pipeline, and start it again")
        };
        socket.send(answer.unwrap_or_else(|_| Err(panicked())))?;
    }
    Ok(())
}

fn answer(request: Request, frames: &[Batch], started: &mut Option<Pipeline>, known: &Extensions) -> Result<Answer> {
    match (request, started.as_mut(), frames) {
        (Request::Declared { definition }, None, _) => select::declared_tables(&definition, known),
        (Request::Select { definition, frames: names }, None, _) => {
            select::select(&definition, names.into_iter().zip(frames.iter().cloned()).collect(), known)
                .map(Answer::rows)
        }
        (Request::Start { definition, feed, write }, None, _) => {
            Ok(started.insert(Pipeline::start(&definition, &feed, &write, known)?).description())
        }
        (Request::Feed { table, weight }, Some(pipeline), [frame]) => pipeline.feed(&table, frame, weight),
        (Request::Advance { table, time }, Some(pipeline), _) => pipeline.advance(table.as_deref(), time),
        (Request::End { table }, Some(pipeline), _) => pipeline.end(table.as_deref()),
        (Request::Query { sql }, Some(pipeline), _) => pipeline.query(&sql),
        (Request::Subscribe { sql }, Some(pipeline), _) => pipeline.subscribe(&sql),
        (Request::Poll { subscription }, Some(pipeline), _) => pipeline.poll(subscription),
        (Request::Unsubscribe { subscription }, Some(pipeline), _) => Ok(pipeline.unsubscribe(subscription)),
        (Request::Stop, ..) => started.take().map_or(Ok(()), Pipeline::stop).map(|()| Answer::default()),
        (request, ..) => Err(Error::internal(format!("{request:?} is out of turn"))),
    }
}

/// Starts `plan` without checkpoints, with the broker `embedded` if it needs that.
fn start(mut plan: Plan, workers: usize) -> Result<(Running, Option<Broker>)> {
    (plan.settings.checkpoint_store, plan.settings.checkpoint_interval) = (None, None);
    let config = broker::Config::embedded();
    let broker = plan.needs_embedded_broker().then(|| Broker::start(config)).transpose()?;
    let environment = Environment {
        embedded_broker: broker.as_ref().map(Broker::address),
        // a consumer group records the progress of the pipeline, not that of a script
        maintenance: Maintenance { follow: false, ..Maintenance::default() },
        ..Environment::new(Arc::new(SystemClock::default()))
    };
    Ok((runtime::start_with(plan, Workers::Threads(workers), environment)?, broker))
}
