//! Resources that a process uses between two moments: time, processor time, memory.

use highwater_core::error::Result;
use highwater_core::time::{Clock, SystemClock};
use highwater_runtime::process::usage;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Resources that a process has used.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ResourceUsage {
    /// Seconds of preparation before the clock starts: input is generated, the plan is made, processes connect.
    pub prepare_seconds: f64,
    /// Seconds of wall-clock time.
    pub wall_seconds: f64,
    /// Seconds of processor time of all threads, in user and system mode, while the clock ran.
    pub cpu_seconds: f64,
    /// Bytes in memory when the clock started, most of them generated input.
    pub memory_before_bytes: u64,
    /// Peak of the bytes in memory while the clock ran, as far as the operating system reports it.
    pub memory_peak_bytes: u64,
}

/// A running measurement.
pub struct Meter {
    clock: SystemClock,
    prepare: Duration,
    cpu: Duration,
    memory_before_bytes: u64,
}

/// The preparation of a run, which is measured separately.
pub struct Preparation(SystemClock);

impl Preparation {
    pub fn begin() -> Self {
        Preparation(SystemClock::default())
    }

    /// Ends the preparation and starts the clock.
    pub fn done(self) -> Result<Meter> {
        // resets the kernel's record of the peak; where that fails, the peak includes the preparation
        let _ = std::fs::write("/proc/self/clear_refs", "5");
        Ok(Meter {
            prepare: self.0.monotonic(),
            memory_before_bytes: usage::memory(),
            cpu: usage::cpu()?,
            clock: SystemClock::default(),
        })
    }
}

impl Meter {
    /// Stops the clock.
    pub fn stop(self) -> Result<ResourceUsage> {
        let wall = self.clock.monotonic();
        Ok(ResourceUsage {
            prepare_seconds: self.prepare.as_secs_f64(),
            wall_seconds: wall.as_secs_f64(),
            cpu_seconds: usage::cpu()?.saturating_sub(self.cpu).as_secs_f64(),
            memory_before_bytes: self.memory_before_bytes,
            memory_peak_bytes: usage::memory_peak(),
        })
    }
}
