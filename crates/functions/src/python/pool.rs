//! The Python processes of a definition, which all its functions share: one for each worker that is in a call. An async function has
//! one of its own, for all workers.

use super::message::Message;
use super::process::Process;
use super::{Kind, PythonFunction};
use highwater_core::access;
use highwater_core::error::poison::lock;
use highwater_core::error::{ErrorKind, Result};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// The environment variable that names the interpreter, where no server does.
const INTERPRETER_ENV: &str = "HIGHWATER_PYTHON";

/// Processes that wait for a call. They end with the pool.
pub struct Pool {
    interpreter: PathBuf,
    memory_max: AtomicU64,
    idle: Mutex<Vec<Process>>,
    /// By the name of their async function.
    shared: Mutex<HashMap<String, Arc<Process>>>,
}

impl Pool {
    /// A pool without processes. Their interpreter is the server's, or else the one that `HIGHWATER_PYTHON` names, the one beside this
    /// program, as in a virtual environment, or `python3` on the path.
    ///
    /// # Errors
    /// `Invalid` on a server that does not allow Python.
    pub fn new() -> Result<Pool> {
        let beside = || Some(std::env::current_exe().ok()?.with_file_name("python3")).filter(|path| path.exists());
        let named = || std::env::var_os(INTERPRETER_ENV).map(PathBuf::from);
        let interpreter = access::python()?.or_else(named).or_else(beside).unwrap_or_else(|| "python3".into());
        Ok(Pool { interpreter, memory_max: AtomicU64::new(0), idle: Mutex::default(), shared: Mutex::default() })
    }

    /// Lets each process have `bytes` of memory, unless it may have more already.
    pub fn allow_memory(&self, bytes: u64) {
        self.memory_max.fetch_max(bytes, Relaxed);
    }

    /// The tables of `function`'s answer to `request`.
    pub(super) fn call(&self, function: &PythonFunction, request: &Message) -> Result<Vec<u8>> {
        if let Kind::Async { .. } = function.kind {
            return self.call_shared(function, request);
        }
        let idle = lock(&self.idle).pop();
        let process = idle.map_or_else(|| self.start(), Ok)?;
        let answer = process.call(function, request);
        if is_reusable_after(&answer) {
            lock(&self.idle).push(process);
        }
        answer
    }

    fn call_shared(&self, function: &PythonFunction, request: &Message) -> Result<Vec<u8>> {
        let process = match lock(&self.shared).entry(function.name.clone()) {
            Entry::Occupied(running) => Arc::clone(running.get()),
            Entry::Vacant(none) => Arc::clone(none.insert(Arc::new(self.start()?))),
        };
        let answer = process.call(function, request);
        if !is_reusable_after(&answer) {
            lock(&self.shared).retain(|_, other| !Arc::ptr_eq(other, &process));
        }
        answer
    }

    fn start(&self) -> Result<Process> {
        Process::start(&self.interpreter, self.memory_max.load(Relaxed))
    }
}

fn is_reusable_after(answer: &Result<Vec<u8>>) -> bool {
    answer.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::Data)
}
