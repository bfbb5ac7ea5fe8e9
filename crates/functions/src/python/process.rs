//! One Python process, and the protocol with it.
//!
//! A frame is a kind (1 byte), the number of its request, a length (8 bytes each, little-endian) and a body. A request has a line that
//! names the function and the method, then [tables](super::message). It gets one answer. Several requests may be open, and their answers
//! come in any order. A frame with the number 0 is for all of them: a sign of progress, which begins their timeouts anew, or a last error.

use super::message::Message;
use super::{Kind, PythonFunction};
use arrow::array::new_empty_array;
use highwater_core::error::poison::lock;
use highwater_core::error::{Cause, Error, ErrorKind, Result};
use highwater_core::memory::{Account, Purpose};
use highwater_plan::type_name;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::Deserialize;
use serde_json::json;
use std::collections::{HashMap, HashSet};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The program of the process, in the order of its imports. It is part of ours, so that both sides have one version, and the interpreter
/// needs only pyarrow. [`BOOT`] reads it from the socket.
const BOOT: &str = include_str!("worker/boot.py");
const MODULES: &[(&str, &str)] = &[
    ("link", include_str!("worker/link.py")),
    ("logs", include_str!("worker/logs.py")),
    ("outages", include_str!("worker/outages.py")),
    ("spelling", include_str!("worker/spelling.py")),
    ("variants", include_str!("worker/variants.py")),
    ("values", include_str!("worker/values.py")),
    ("project", include_str!("worker/project.py")),
    ("function", include_str!("worker/function.py")),
    ("scalar", include_str!("worker/scalar.py")),
    ("asynchronous", include_str!("worker/asynchronous.py")),
    ("aggregate", include_str!("worker/aggregate.py")),
    ("keyed", include_str!("worker/keyed.py")),
    ("table", include_str!("worker/table.py")),
    ("chunks", include_str!("worker/chunks.py")),
    ("source", include_str!("worker/source.py")),
    ("sink", include_str!("worker/sink.py")),
    ("main", include_str!("worker/main.py")),
];

/// Requests: the modules; the code of a function, which the next one loads; its declaration; a call.
const PROGRAM: u8 = b'M';
pub(super) const CODE: u8 = b'S';
pub(super) const LOAD: u8 = b'L';
pub(super) const CALL: u8 = b'C';

/// Answers: tables; a [`Failure`] that a row has caused; one that ends the run; one that a restart may cure; and a sign of progress.
const RESULT: u8 = b'R';
const BAD_ROW: u8 = b'E';
const INVALID: u8 = b'I';
const UNAVAILABLE: u8 = b'U';
const PROGRESS: u8 = b'P';

/// A record of Python's `logging`, which belongs to no request.
const LOG: u8 = b'G';

/// Least time for running a function's file and making its object, which may load a model.
pub(super) const LOAD_TIMEOUT: Duration = Duration::from_secs(600);

/// Async calls are timed out in Python. Without a heartbeat for their timeout plus this grace period, the event loop counts as blocked.
const EVENT_LOOP_GRACE: Duration = Duration::from_secs(5);

/// The body of an answer that is no result, as JSON.
#[derive(Deserialize)]
struct Failure {
    message: String,
    help: String,
}

/// The kind and the body of a frame.
type Frame = (u8, Vec<u8>);

/// It is killed when it is dropped, and ends by itself if this process dies.
pub(super) struct Process {
    child: Mutex<(Child, Option<ExitStatus>)>,
    socket: Mutex<UnixStream>,
    requests: Arc<Mutex<Requests>>,
    /// The functions that it has loaded.
    loaded: Mutex<HashSet<String>>,
    _memory: Account,
}

/// The requests that wait for an answer.
#[derive(Default)]
struct Requests {
    open: HashMap<u64, Sender<Frame>>,
    count: u64,
    last_error: Option<Frame>,
    is_closed: bool,
}

impl Process {
    /// Starts `interpreter`, which may use `memory_max` bytes.
    pub fn start(interpreter: &Path, memory_max: u64) -> Result<Process> {
        let start = || {
            let (socket, theirs) = UnixStream::pair()?;
            let mut command = Command::new(interpreter);
            command.args(["-u", "-c", BOOT, &memory_max.to_string()]).env("PYTHONHASHSEED", "0");
            // what a function prints is no row, and Ctrl-C must leave it time for the last epoch
            command.stdin(OwnedFd::from(theirs)).stdout(io::stderr()).process_group(0);
            let answers = socket.try_clone()?;
            let child = command.spawn()?;
            let process = Process {
                _memory: Account::open(Purpose::Subprocess(child.id()), "Python"),
                child: Mutex::new((child, None)),
                socket: Mutex::new(socket),
                requests: Arc::default(),
                loaded: Mutex::default(),
            };
            let requests = Arc::clone(&process.requests);
            std::thread::Builder::new().name("python".into()).spawn(move || deliver(answers, &requests))?;
            io::Result::Ok(process)
        };
        let process = start().map_err(|error| {
            Error::invalid(format!("Python cannot be started as '{}': {error}", interpreter.display()))
                .help("name an interpreter with pyarrow in HIGHWATER_PYTHON, or in a server's --python")
        })?;
        // the first request reports a process that has ended
        let _ = process.send(PROGRAM, 0, &[json!(MODULES).to_string().as_bytes()], LOAD_TIMEOUT);
        Ok(process)
    }

    /// Returns the tables of `function`'s answer to `request`. The process can be reused after a `Data` error, but after no other.
    pub fn call(&self, function: &PythonFunction, request: &Message) -> Result<Vec<u8>> {
        self.load(function)?;
        let line = json!({ "name": function.name, "method": request.method }).to_string() + "\n";
        let grace = if matches!(function.kind, Kind::Async { .. }) { EVENT_LOOP_GRACE } else { Duration::ZERO };
        self.exchange(function, CALL, &[line.as_bytes(), &request.tables], function.timeout + grace)
    }

    /// Loads `function`, unless the process has it already.
    pub fn load(&self, function: &PythonFunction) -> Result<()> {
        let mut loaded = lock(&self.loaded);
        let PythonFunction { name, entry, returns, kind, code, .. } = function;
        if loaded.contains(name) {
            return Ok(());
        }
        let declaration = json!({
            "name": name,
            "code": code,
            "entry": entry,
            "call": kind,
            "arguments": function.arguments.len(),
            "returns": type_name(returns),
            "state": Vec::from_iter(function.state.iter().map(|column| type_name(column.data_type()))),
            "declared_arguments": function.declared_arguments,
            "declared_state": function.declared_state,
            "timeout": function.timeout.as_secs_f64(),
            "tolerant": function.is_tolerant,
            "detects_outages": function.detects_outages,
        });
        let state = function.state.iter().map(|column| (column.name().as_str(), new_empty_array(column.data_type())));
        let types = Message::new("load").table([("result", new_empty_array(returns))].into_iter().chain(state))?;
        let timeout = function.timeout.max(LOAD_TIMEOUT);
        let _ = self.send(CODE, 0, &[&code.source], timeout);
        self.exchange(function, LOAD, &[format!("{declaration}\n").as_bytes(), &types.tables], timeout)?;
        loaded.insert(name.clone());
        Ok(())
    }

    fn exchange(&self, function: &PythonFunction, kind: u8, body: &[&[u8]], timeout: Duration) -> Result<Vec<u8>> {
        // Only the failure of a scalar function is that of one row.
        let is_scalar = !matches!(function.kind, Kind::Aggregate | Kind::Keyed);
        let answer = self.request(&function.name, kind, body, timeout).map_err(|error| {
            if is_scalar && error.kind() == ErrorKind::Data { error.with_cause(Cause::FailedCall) } else { error }
        });
        answer?.ok_or_else(|| timed_out(function))
    }

    /// Sends a request to the code called `name`. Returns the body of its result, or none after the `timeout`.
    pub fn request(&self, name: &str, kind: u8, body: &[&[u8]], timeout: Duration) -> Result<Option<Vec<u8>>> {
        let (sender, answers) = channel();
        let number = lock(&self.requests).add(sender);
        // a process that has ended may have said why, and one that does not read will not answer in time
        let _ = self.send(kind, number, body, timeout.min(LOAD_TIMEOUT));
        let (kind, body) = loop {
            match answers.recv_timeout(timeout) {
                Ok((PROGRESS, _)) => {}
                Ok(answer) => break answer,
                Err(RecvTimeoutError::Timeout) => return Ok(None),
                Err(RecvTimeoutError::Disconnected) => {
                    let status = self.end().map_or_else(|error| error.to_string(), |status| status.to_string());
                    let error = Error::unavailable(format!("Python has ended in {name}(), with {status}"));
                    return Err(error.help("what it has printed is in the log"));
                }
            }
        };
        if kind == RESULT {
            return Ok(Some(body));
        }
        match (kind, serde_json::from_slice(&body)) {
            (BAD_ROW, Ok(Failure { message, help })) => Err(Error::data(message).help(help)),
            (INVALID, Ok(Failure { message, help })) => Err(Error::invalid(message).help(help)),
            (UNAVAILABLE, Ok(Failure { message, help })) => Err(Error::unavailable(message).help(help)),
            _ => Err(Error::internal(format!("the answer of Python to {name}() cannot be read"))),
        }
    }

    pub fn send(&self, kind: u8, number: u64, body: &[&[u8]], timeout: Duration) -> io::Result<()> {
        let length = body.iter().map(|part| part.len() as u64).sum::<u64>();
        let mut socket = lock(&self.socket);
        socket.set_write_timeout(Some(timeout))?;
        socket.write_all(&[&[kind][..], &number.to_le_bytes(), &length.to_le_bytes()].concat())?;
        body.iter().try_for_each(|part| socket.write_all(part))
    }

    /// Kills the process and those that it has started.
    pub fn end(&self) -> io::Result<ExitStatus> {
        let (child, status) = &mut *lock(&self.child);
        // once the process is reaped, the id of its group may be another's
        if let Some(status) = status {
            return Ok(*status);
        }
        let _ = killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL);
        Ok(*status.insert(child.wait()?))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.end();
        let _ = lock(&self.socket).shutdown(Shutdown::Both);
    }
}

impl Requests {
    /// Returns the number of a new request, whose answers go to `sender`.
    fn add(&mut self, sender: Sender<Frame>) -> u64 {
        self.count += 1;
        if let Some(error) = &self.last_error {
            let _ = sender.send(error.clone());
        }
        if !self.is_closed {
            self.open.insert(self.count, sender);
        }
        self.count
    }
}

/// Hands the frames from `socket` to their `requests`, until it closes.
fn deliver(mut socket: UnixStream, requests: &Mutex<Requests>) {
    while let Ok((number, frame)) = receive(&mut socket) {
        if frame.0 == LOG {
            super::logs::write(&frame.1);
            continue;
        }
        let mut requests = lock(requests);
        if number != 0 {
            // a request that has timed out takes no answer
            let _ = requests.open.remove(&number).map(|sender| sender.send(frame));
            continue;
        }
        requests.open.retain(|_, sender| sender.send(frame.clone()).is_ok());
        if frame.0 != PROGRESS {
            requests.last_error = Some(frame);
        }
    }
    let mut requests = lock(requests);
    requests.is_closed = true;
    requests.open.clear();
}

fn receive(socket: &mut UnixStream) -> io::Result<(u64, Frame)> {
    let mut header = [0; 17];
    socket.read_exact(&mut header)?;
    let field = |at: usize| u64::from_le_bytes(std::array::from_fn(|byte| header[at + byte]));
    let mut body = vec![0; field(9) as usize];
    socket.read_exact(&mut body)?;
    Ok((field(1), (header[0], body)))
}

/// A restart may help, so the error is `Unavailable`.
fn timed_out(PythonFunction { name, kind, timeout, .. }: &PythonFunction) -> Error {
    Error::unavailable(format!("{name}() has not returned within {timeout:?}")).help(match kind {
        Kind::Async { .. } => "it blocks the event loop: await what waits, or hand it to asyncio.to_thread",
        _ => "if a call needs longer, raise the function's 'timeout'",
    })
}
