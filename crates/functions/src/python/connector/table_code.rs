//! The code of a source or a sink, and a process that runs it.

use super::options::{ARGUMENT, MEMORY, SINK, SOURCE, TIMEOUT};
use super::ready;
use crate::python::code::Code;
use crate::python::message::Message;
use crate::python::pool::Pool;
use crate::python::preload::{self, Preload};
use crate::python::process::{CALL, CODE, LOAD, LOAD_TIMEOUT, Process};
use arrow::datatypes::SchemaRef;
use highwater_connector::passwords::secret_part;
use highwater_connector::{OptionSpec, Options, Secret, Side};
use highwater_core::access;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result, nearest};
use highwater_format::declared::DeclaredField;
use serde_json::{Value, json};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The time that code gets to close its connections before its process is killed.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub struct TableCode {
    code: Code,
    entry: String,
    arguments: Vec<(String, Secret)>,
    /// The columns that Python reads or writes.
    pub schema: SchemaRef,
    /// The kind of the table and its settings, for the worker program.
    call: Value,
    pub timeout: Duration,
    pool: Pool,
}

impl TableCode {
    /// Reads the code for one `side` of a table. `ready_entry` is set if the options name a ready source or sink.
    pub fn new(
        options: &Options,
        side: Side,
        ready_entry: Option<&str>,
        schema: SchemaRef,
        call: Value,
    ) -> Result<Arc<Self>> {
        let (option, ready_names): (&OptionSpec, _) =
            if side == Side::Read { (&SOURCE, ready::SOURCES) } else { (&SINK, ready::SINKS) };
        let located = |error| options.at_value(option, error);
        let name = match ready_entry {
            Some(entry) => format!("{}.{entry}", ready::PACKAGE),
            None => options.required(option)?.to_owned(),
        };
        let parts = name.rsplit_once(':').filter(|(place, entry)| !place.is_empty() && !entry.is_empty());
        let Some((place, entry)) = parts else {
            let help = match nearest(&name, ready_names.iter().copied()) {
                Some(near) => format!("did you mean '{near}'?"),
                None => format!("write 'file.py:name', 'module:name' or one of {}", ready_names.join(", ")),
            };
            return Err(located(Error::invalid(format!("unknown {} '{name}'", option.name)).help(help)));
        };
        let pool = Pool::new().map_err(located)?;
        pool.allow_memory(options.bytes(&MEMORY)?);
        let timeout = options.duration(&TIMEOUT)?;
        if timeout < Duration::from_secs(1) {
            return Err(options.wrong(&TIMEOUT, "it must be at least 1 s"));
        }
        let folder = options.folder();
        let code = if place.ends_with(".py") { Code::read(place, folder) } else { Ok(Code::module(place, folder)) };
        let arguments =
            options.each(&ARGUMENT).map(|(name, value)| (name.to_owned(), Secret::new(&value.text))).collect();
        let code = code.map_err(located)?;
        let code = Arc::new(TableCode { code, entry: entry.to_owned(), arguments, schema, call, timeout, pool });
        preload::register(&code);
        Ok(code)
    }

    /// Starts a process, without waiting for it.
    pub fn start(self: &Arc<Self>) -> Result<TableProcess> {
        Ok(TableProcess { process: self.pool.start()?, code: Arc::clone(self), loaded: OnceLock::new() })
    }

    /// Imports the code and checks its signatures. The values of references are sent only `with_secrets`.
    fn load(&self, process: &Process, with_secrets: bool) -> Result<()> {
        let mut arguments = Vec::new();
        for (name, value) in &self.arguments {
            let text = if with_secrets || !value.is_reference() { Some(value.reveal()?) } else { None };
            let secret = match &text {
                Some(text) if value.is_reference() => text.as_str(),
                Some(text) if access::is_on_server() => secret_part(&ARGUMENT.of(name).name, text),
                _ => "",
            };
            arguments.push(json!({ "name": name, "text": text, "secret": secret }));
        }
        let columns: Vec<DeclaredField> = self.schema.fields().iter().map(|field| DeclaredField::of(field)).collect();
        let declaration = json!({ "code": self.code, "entry": self.entry, "call": self.call, "arguments": arguments, "columns": columns });
        let types = Message::new("load").batch(&Batch::new_empty(Arc::clone(&self.schema)))?;
        let timeout = self.timeout.max(LOAD_TIMEOUT);
        let _ = process.send(CODE, 0, &[&self.code.source], timeout);
        let answer =
            process.request(&self.entry, LOAD, &[format!("{declaration}\n").as_bytes(), &types.tables], timeout)?;
        answer.map(drop).ok_or_else(|| self.timed_out("load", timeout))
    }

    pub fn timed_out(&self, method: &str, timeout: Duration) -> Error {
        Error::unavailable(format!("{} has not answered the request '{method}' within {timeout:?}", self.entry))
            .help("if it needs longer, raise the table's 'timeout'")
    }
}

impl Preload for TableCode {
    fn preload(&self) -> Result<()> {
        self.load(&self.pool.start()?, false)
    }
}

/// A process of one table. It loads the code at its first request, and is killed when it is dropped.
pub struct TableProcess {
    process: Process,
    code: Arc<TableCode>,
    loaded: OnceLock<Result<()>>,
}

impl TableProcess {
    /// Calls a method of `worker/source.py` or `worker/sink.py` with keyword `arguments`, and waits for the table's timeout.
    pub fn call(&self, request: &Message, arguments: &Value) -> Result<Vec<u8>> {
        self.call_within(request, arguments, self.code.timeout)
    }

    pub fn call_within(&self, request: &Message, arguments: &Value, timeout: Duration) -> Result<Vec<u8>> {
        self.ask(request, arguments, timeout)?.ok_or_else(|| self.code.timed_out(request.method, timeout))
    }

    /// As [`TableProcess::call_within`], but returns none after the `timeout`.
    pub fn ask(&self, request: &Message, arguments: &Value, timeout: Duration) -> Result<Option<Vec<u8>>> {
        self.loaded.get_or_init(|| self.code.load(&self.process, true)).clone()?;
        let line = json!({ "method": request.method, "arguments": arguments }).to_string() + "\n";
        let answer = self.process.request(&self.code.entry, CALL, &[line.as_bytes(), &request.tables], timeout);
        // When ready code fails, its service has refused something, such as a password that is being rotated.
        let is_ready = self.code.code.file.starts_with(ready::PACKAGE);
        answer.map_err(|error| if is_ready { error.external() } else { error })
    }

    /// Lets the code close its connections.
    pub fn close(&self) -> Result<()> {
        self.call_within(&Message::new("close"), &json!({}), CLOSE_TIMEOUT).map(drop)
    }

    /// Kills the process, which ends all calls.
    pub fn kill(&self) {
        let _ = self.process.end();
    }
}
