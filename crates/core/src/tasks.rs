//! Runtimes for asynchronous libraries. Highwater's own code blocks, on threads; this is the only place that builds a tokio runtime.

use crate::error::{Error, Result};
use tokio::runtime::{Builder, Runtime};

/// A runtime without threads of its own: its tasks run only while a caller is in `block_on`.
///
/// # Errors
/// [`ErrorKind::Unavailable`](crate::error::ErrorKind::Unavailable) if the process is out of file descriptors.
pub fn local_runtime() -> Result<Runtime> {
    build(&mut Builder::new_current_thread())
}

/// As [`local_runtime`]; its blocking tasks run on threads called `name`, with a stack of `stack_bytes`.
pub fn local_runtime_with_stack(name: &str, stack_bytes: usize) -> Result<Runtime> {
    build(Builder::new_current_thread().thread_name(name).thread_stack_size(stack_bytes))
}

/// A runtime whose tasks also run between calls, on threads called `name`: `threads` of them, or else one for each core.
///
/// # Errors
/// As [`local_runtime`].
pub fn background_runtime(name: &str, threads: Option<usize>) -> Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    if let Some(threads) = threads {
        builder.worker_threads(threads);
    }
    build(builder.thread_name(name))
}

fn build(builder: &mut Builder) -> Result<Runtime> {
    builder.enable_all().build().map_err(|error| {
        let failed = Error::unavailable(format!("cannot set up network I/O: {error}"));
        failed.help("raise the limit of open files: `ulimit -n`").caused_by(error)
    })
}
