//! One Python process, and the protocol with it.
//!
//! A frame is a kind (1 byte), a length (8 bytes, little-endian) and a body. A request is an Arrow IPC stream, whose schema names the
//! function. Before the one answer to it, the process reports progress, which begins the timeout anew.

use super::PythonFunction;
use arrow::array::{ArrayRef, new_empty_array};
use arrow::datatypes::{Field, Schema};
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use highwater_core::batch::{Batch, from_arrow, with_types};
use highwater_core::error::{Error, Result};
use highwater_plan::type_name;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::Deserialize;
use std::collections::{HashMap, HashSet};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

/// The program of the process. It is part of ours, so that both sides have one version, and the interpreter needs only pyarrow.
const WORKER: &str = include_str!("worker.py");

/// Requests: the code of a function, which the next one loads; its declaration; a batch of arguments.
const CODE: u8 = b'S';
const LOAD: u8 = b'L';
const CALL: u8 = b'C';

/// Answers: a column; a [`Failure`] that a row has caused; one that ends the run; and a sign of progress.
const RESULT: u8 = b'R';
const BAD_ROW: u8 = b'E';
const INVALID: u8 = b'I';
const PROGRESS: u8 = b'P';

/// Least time for running a function's file and making its object, which may load a model.
const LOAD_TIMEOUT: Duration = Duration::from_secs(600);

/// The body of an answer that is no result, as JSON.
#[derive(Deserialize)]
struct Failure {
    message: String,
    help: String,
}

/// It is killed when it is dropped, and ends by itself if this process dies.
pub(super) struct Process {
    child: Child,
    socket: UnixStream,
    /// The functions that it has loaded.
    loaded: HashSet<String>,
    status: Option<ExitStatus>,
}

impl Process {
    /// Starts `interpreter`, which may use `memory_max` bytes.
    pub fn start(interpreter: &Path, memory_max: u64) -> Result<Process> {
        let start = || {
            let (socket, theirs) = UnixStream::pair()?;
            let mut command = Command::new(interpreter);
            command.args(["-u", "-c", WORKER, &memory_max.to_string()]).env("PYTHONHASHSEED", "0");
            // what a function prints is no row, and Ctrl-C must leave it time for the last epoch
            command.stdin(OwnedFd::from(theirs)).stdout(io::stderr()).process_group(0);
            io::Result::Ok(Process { child: command.spawn()?, socket, loaded: HashSet::new(), status: None })
        };
        start().map_err(|error| {
            Error::invalid(format!("Python cannot be started as '{}': {error}", interpreter.display()))
                .help("name an interpreter with pyarrow in HIGHWATER_PYTHON, or in a server's --python")
        })
    }

    /// Evaluates `function` over a batch of `arguments`. The process can be reused after a `Data` error, but after no other.
    pub fn call(&mut self, function: &PythonFunction, arguments: &[ArrayRef]) -> Result<ArrayRef> {
        if !self.loaded.contains(&function.name) {
            self.load(function)?;
        }
        let columns = function.arguments.iter().map(|(name, _)| name.as_str()).zip(arguments.iter().cloned());
        let request = encode(columns, &[("name", &function.name)])?;
        let answer = self.exchange(function, &[(CALL, &request)], function.timeout)?;
        let batch = StreamReader::try_new(answer.as_slice(), None).map_err(from_arrow)?.next();
        let batch = batch.ok_or_else(|| Error::internal("Python has sent no results"))?.map_err(from_arrow)?;
        let declared = Schema::new(vec![Field::new("result", function.returns.clone(), true)]);
        with_types(batch.columns(), &declared)?.pop().ok_or_else(|| Error::internal("Python has sent no column"))
    }

    fn load(&mut self, function: &PythonFunction) -> Result<()> {
        let PythonFunction { name, file, entry, returns, .. } = function;
        let declaration = [
            ("name", name.as_str()),
            ("file", file),
            ("entry", entry),
            ("returns", &type_name(returns)),
            ("call", if function.takes_arrays { "arrow" } else { "row" }),
            ("arguments", &function.arguments.len().to_string()),
        ];
        let request = encode([("result", new_empty_array(returns))].into_iter(), &declaration)?;
        self.exchange(function, &[(CODE, &function.code), (LOAD, &request)], function.timeout.max(LOAD_TIMEOUT))?;
        self.loaded.insert(name.clone());
        Ok(())
    }

    /// Sends `frames`, and returns the body of the result.
    fn exchange(&mut self, function: &PythonFunction, frames: &[(u8, &[u8])], timeout: Duration) -> Result<Vec<u8>> {
        let sent = frames.iter().try_for_each(|(kind, body)| self.send(*kind, body, timeout));
        // a process that has ended may have said why
        let answer = match sent {
            Err(error) if is_timeout(&error) => Err(error),
            _ => self.receive(timeout),
        };
        let (kind, body) = answer.map_err(|error| self.lost(function, &error, timeout))?;
        if kind == RESULT {
            return Ok(body);
        }
        match (kind, serde_json::from_slice(&body)) {
            (BAD_ROW, Ok(Failure { message, help })) => Err(Error::data(message).help(help)),
            (INVALID, Ok(Failure { message, help })) => Err(Error::invalid(message).help(help)),
            _ => Err(Error::internal(format!("the answer of Python to {}() cannot be read", function.name))),
        }
    }

    fn send(&mut self, kind: u8, body: &[u8], timeout: Duration) -> io::Result<()> {
        self.socket.set_write_timeout(Some(timeout))?;
        self.socket.write_all(&[&[kind][..], &(body.len() as u64).to_le_bytes()].concat())?;
        self.socket.write_all(body)
    }

    /// The next frame that is no sign of progress.
    fn receive(&mut self, timeout: Duration) -> io::Result<(u8, Vec<u8>)> {
        self.socket.set_read_timeout(Some(timeout))?;
        loop {
            let mut header = [0; 9];
            self.socket.read_exact(&mut header)?;
            let [kind, length @ ..] = header;
            let mut body = vec![0; u64::from_le_bytes(length) as usize];
            self.socket.read_exact(&mut body)?;
            if kind != PROGRESS {
                return Ok((kind, body));
            }
        }
    }

    /// The error for a process that has not answered. A restart may help, so it is `Unavailable`.
    fn lost(&mut self, PythonFunction { name, .. }: &PythonFunction, error: &io::Error, timeout: Duration) -> Error {
        if is_timeout(error) {
            return Error::unavailable(format!("{name}() has not returned within {timeout:?}"))
                .help("if a call needs longer, raise the function's 'timeout'");
        }
        let status = self.end().map_or_else(|error| error.to_string(), |status| status.to_string());
        Error::unavailable(format!("Python has ended in {name}(), with {status}"))
            .help("what it has printed is in the log")
    }

    /// Kills the process and those that it has started.
    fn end(&mut self) -> io::Result<ExitStatus> {
        // once the process is reaped, the id of its group may be another's
        if let Some(status) = self.status {
            return Ok(status);
        }
        let _ = killpg(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGKILL);
        Ok(*self.status.insert(self.child.wait()?))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.end();
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// An IPC stream with one batch of `columns`, and `metadata` in its schema.
fn encode<'a>(columns: impl Iterator<Item = (&'a str, ArrayRef)>, metadata: &[(&str, &str)]) -> Result<Vec<u8>> {
    let field = |(name, column): (&str, ArrayRef)| (Field::new(name, column.data_type().clone(), true), column);
    let (fields, columns): (Vec<Field>, Vec<ArrayRef>) = columns.map(field).unzip();
    let metadata: HashMap<_, _> =
        metadata.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let schema = Arc::new(Schema::new_with_metadata(fields, metadata));
    let mut writer = StreamWriter::try_new(Vec::new(), &schema).map_err(from_arrow)?;
    writer.write(&Batch::try_new(schema, columns).map_err(from_arrow)?).map_err(from_arrow)?;
    writer.into_inner().map_err(from_arrow)
}
