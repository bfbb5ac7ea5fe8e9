//! The Python processes of a definition, which all its functions share: one for each worker that is in a call. An async function has
//! one of its own, for all workers.

use super::interpreter::interpreter;
use super::message::Message;
use super::preload::{Preload, register};
use super::process::Process;
use super::{Kind, PythonFunction};
use highwater_core::error::poison::lock;
use highwater_core::error::{ErrorKind, Result};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};

/// Processes that wait for a call. They end with the pool.
pub struct Pool {
    interpreter: PathBuf,
    memory_max: AtomicU64,
    idle: Mutex<Vec<Process>>,
    /// By the name of their async function.
    shared: Mutex<HashMap<String, Arc<Process>>>,
    functions: Mutex<Vec<Weak<PythonFunction>>>,
}

impl Pool {
    /// A pool without processes.
    ///
    /// # Errors
    /// `Invalid` on a server that does not allow Python.
    pub fn new() -> Result<Pool> {
        Ok(Pool {
            interpreter: interpreter()?,
            memory_max: AtomicU64::new(0),
            idle: Mutex::default(),
            shared: Mutex::default(),
            functions: Mutex::default(),
        })
    }

    /// Notes `function` as one to preload, for as long as the result lives.
    pub(super) fn adopt(self: &Arc<Self>, function: PythonFunction) -> Arc<PythonFunction> {
        let function = Arc::new(function);
        let mut functions = lock(&self.functions);
        if functions.is_empty() {
            register(self);
        }
        functions.push(Arc::downgrade(&function));
        function
    }

    /// Lets each process have `bytes` of memory, unless it may have more already.
    pub fn allow_memory(&self, bytes: u64) {
        self.memory_max.fetch_max(bytes, Relaxed);
    }

    /// The tables of `function`'s answer to `request`.
    pub(super) fn call(&self, function: &PythonFunction, request: &Message) -> Result<Vec<u8>> {
        self.with_process(function, |process| process.call(function, request))
    }

    fn with_process<T>(&self, function: &PythonFunction, ask: impl FnOnce(&Process) -> Result<T>) -> Result<T> {
        if let Kind::Async { .. } = function.kind {
            return self.with_shared_process(function, ask);
        }
        let idle = lock(&self.idle).pop();
        let process = idle.map_or_else(|| self.start(), Ok)?;
        let answer = ask(&process);
        if is_reusable_after(&answer) {
            lock(&self.idle).push(process);
        }
        answer
    }

    fn with_shared_process<T>(&self, function: &PythonFunction, ask: impl FnOnce(&Process) -> Result<T>) -> Result<T> {
        let process = match lock(&self.shared).entry(function.name.clone()) {
            Entry::Occupied(running) => Arc::clone(running.get()),
            Entry::Vacant(none) => Arc::clone(none.insert(Arc::new(self.start()?))),
        };
        let answer = ask(&process);
        if !is_reusable_after(&answer) {
            lock(&self.shared).retain(|_, other| !Arc::ptr_eq(other, &process));
        }
        answer
    }

    pub(super) fn start(&self) -> Result<Process> {
        Process::start(&self.interpreter, self.memory_max.load(Relaxed))
    }
}

impl Preload for Pool {
    fn preload(&self) -> Result<()> {
        let functions: Vec<_> = lock(&self.functions).iter().filter_map(Weak::upgrade).collect();
        functions.iter().try_for_each(|function| self.with_process(function, |process| process.load(function)))
    }
}

fn is_reusable_after<T>(answer: &Result<T>) -> bool {
    answer.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::Data)
}
