//! Limits how long a run that is stopping waits for a sink's target.

use crate::context::local::Local;
use highwater_core::error::{Error, Result};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Measures for how long the target has taken nothing since the request to stop.
#[derive(Default)]
pub struct StopTimer {
    since: Option<Duration>,
}

impl StopTimer {
    /// Records that the target has taken something.
    pub fn reset(&mut self) {
        self.since = None;
    }

    /// Fails after [`TIMEOUT`]. A drain and a run without checkpoints wait, because no later run would write their rows.
    pub fn check(&mut self, local: &Local) -> Result<()> {
        if !local.control.stopping() || local.control.draining() || !local.takes_checkpoints() {
            return Ok(());
        }
        let now = local.context.clock.monotonic();
        if now < *self.since.get_or_insert(now) + TIMEOUT {
            return Ok(());
        }
        let error = Error::unavailable("the run has stopped with rows that the target has not taken");
        Err(error.help("the next run resumes from the last checkpoint, and writes them"))
    }
}
