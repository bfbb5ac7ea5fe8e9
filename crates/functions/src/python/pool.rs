//! The Python processes of a definition, which all its functions share: one for each worker that is in a call.

use super::PythonFunction;
use super::process::Process;
use arrow::array::ArrayRef;
use highwater_core::access;
use highwater_core::error::poison::lock;
use highwater_core::error::{ErrorKind, Result};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The environment variable that names the interpreter, where no server does.
const INTERPRETER_ENV: &str = "HIGHWATER_PYTHON";

/// Processes that wait for a call. They end with the pool.
pub struct Pool {
    interpreter: PathBuf,
    memory_max: AtomicU64,
    idle: Mutex<Vec<Process>>,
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
        Ok(Pool { interpreter, memory_max: AtomicU64::new(0), idle: Mutex::default() })
    }

    /// Lets each process have `bytes` of memory, unless it may have more already.
    pub fn allow_memory(&self, bytes: u64) {
        self.memory_max.fetch_max(bytes, Relaxed);
    }

    /// The results of `function` for the rows of `arguments`.
    pub(super) fn call(&self, function: &PythonFunction, arguments: &[ArrayRef]) -> Result<ArrayRef> {
        let idle = lock(&self.idle).pop();
        let mut process = idle.map_or_else(|| Process::start(&self.interpreter, self.memory_max.load(Relaxed)), Ok)?;
        let results = process.call(function, arguments);
        if results.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::Data) {
            lock(&self.idle).push(process);
        }
        results
    }
}
