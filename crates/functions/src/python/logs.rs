//! Writes the records of Python's `logging` to the pipeline's log.

use serde::Deserialize;

const TARGET: &str = "highwater::python";

/// The body of a frame from `worker/logs.py`.
#[derive(Deserialize)]
struct Record {
    /// Python's number of the level.
    level: i64,
    /// The name of the logger, or the file that has used the root logger.
    source: String,
    text: String,
}

pub(super) fn write(body: &[u8]) {
    let Ok(Record { level, source, text }) = serde_json::from_slice(body) else { return };
    match level {
        40.. => tracing::error!(target: TARGET, "{source}: {text}"),
        30.. => tracing::warn!(target: TARGET, "{source}: {text}"),
        20.. => tracing::info!(target: TARGET, "{source}: {text}"),
        _ => tracing::debug!(target: TARGET, "{source}: {text}"),
    }
}
