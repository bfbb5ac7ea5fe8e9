//! Fault injection: a store whose operations fail on purpose.

use super::{Backend, BackendError, Entry};
use bytes::Bytes;
use highwater_core::error::Error;
use std::ops::Range;
use std::sync::Arc;

/// Decides which operations fail, and how. Called by every thread that uses the store.
pub trait Faults: Send + Sync {
    /// Called before an operation. If it returns a fault, the operation is not done.
    fn before(&self, operation: Operation, path: &str) -> Option<Fault>;
    /// Called after the store has done or refused an operation. If it returns a fault, the response is lost.
    fn after(&self, _operation: Operation, _path: &str) -> Option<Fault> {
        None
    }
    /// Called with the number of bytes that a read has returned.
    fn on_read(&self, _path: &str, _bytes: usize) {}
}

/// An operation of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Create an object.
    Create,
    /// Read an object.
    Get,
    /// List a folder.
    List,
    /// Delete an object.
    Delete,
}

/// Kind of an injected failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// No response, or one such as 503. The operation is retried.
    Unavailable,
    /// 409: the store could not decide between two concurrent creates. For other operations the same as `Unavailable`.
    Conflict,
    /// The process ends at this operation: nothing is retried.
    Crash,
}

impl Fault {
    fn into_error(self, operation: Operation) -> BackendError {
        match self {
            Fault::Conflict if operation == Operation::Create => BackendError::Exists,
            Fault::Unavailable | Fault::Conflict => BackendError::Transient(Error::unavailable("injected: 503")),
            Fault::Crash => BackendError::Permanent(Error::unavailable("injected: crash")),
        }
    }
}

/// A backend with injected faults.
pub(super) struct Faulty {
    pub(super) inner: Arc<dyn Backend>,
    pub(super) faults: Arc<dyn Faults>,
    /// Removed from paths before `faults` sees them.
    pub(super) root: String,
}

impl Faulty {
    fn call<T>(
        &self,
        operation: Operation,
        path: &str,
        inner: impl FnOnce() -> Result<T, BackendError>,
    ) -> Result<T, BackendError> {
        let path = path.strip_prefix(&self.root).unwrap_or(path);
        if let Some(fault) = self.faults.before(operation, path) {
            return Err(fault.into_error(operation));
        }
        let result = inner();
        match self.faults.after(operation, path) {
            Some(fault) => Err(fault.into_error(operation)),
            None => result,
        }
    }
}

impl Backend for Faulty {
    fn create(&self, path: &str, chunks: &[Bytes]) -> Result<(), BackendError> {
        self.call(Operation::Create, path, || self.inner.create(path, chunks))
    }

    fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Bytes>, BackendError> {
        let found = self.call(Operation::Get, path, || self.inner.get(path, bytes_max))?;
        Ok(found.inspect(|bytes| self.faults.on_read(path, bytes.len())))
    }

    fn get_range(&self, path: &str, size: u64, range: Range<u64>) -> Result<Bytes, BackendError> {
        let found = self.call(Operation::Get, path, || self.inner.get_range(path, size, range));
        found.inspect(|bytes| self.faults.on_read(path, bytes.len()))
    }

    fn concurrency(&self) -> usize {
        self.inner.concurrency()
    }

    fn list(&self, path: &str) -> Result<Vec<Entry>, BackendError> {
        self.call(Operation::List, path, || self.inner.list(path))
    }

    fn delete(&self, path: &str) -> Result<(), BackendError> {
        self.call(Operation::Delete, path, || self.inner.delete(path))
    }

    fn folders(&self, path: &str) -> Result<Vec<String>, BackendError> {
        self.call(Operation::List, path, || self.inner.folders(path))
    }

    fn is_local(&self) -> bool {
        self.inner.is_local()
    }
}
