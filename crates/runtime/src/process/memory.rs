//! The memory limit of a process: near it sources read less, and beyond it the run fails with an error that names the largest state.
//!
//! The limit applies to what the kernel counts, so it covers the allocator, libraries and rows in flight. The steps' own counts only
//! explain it. A thread does the checking, because a worker may allocate for seconds without returning: in a restore, or when a hash table
//! doubles.

use super::control::RunControl;
use super::usage;
use crate::metrics::Metrics;
use highwater_core::batch::format_bytes;
use highwater_core::error::{Error, Result};
use mimalloc as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// Percentage of the limit from which sources are throttled.
const THROTTLE_PERCENT: u64 = 80;

/// Percentage of the limit from which freed memory is returned to the kernel before each check.
const PURGE_PERCENT: u64 = 60;

// mimalloc keeps freed pages for a second, in which a step that spills frees a large part of the limit. Its crate does not offer this call.
#[expect(unsafe_code, reason = "the function has no preconditions")]
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Upper bound of the rate at which a worker gets new pages, in bytes a second. With it the next check comes before the limit is reached.
const GROWTH_MAX: f64 = 2e9;

/// Bounds of the interval between two checks, in seconds.
const INTERVAL_MIN: f64 = 0.002;
const INTERVAL_MAX: f64 = 1.0;

/// Checks the limit until it is dropped.
pub(crate) struct Watchdog {
    _running: Sender<()>,
}

impl Watchdog {
    /// Starts to hold a process of `workers` workers to `limit` bytes.
    pub fn start(limit: u64, workers: usize, control: Arc<RunControl>, metrics: Arc<Metrics>) -> Result<Self> {
        let (running, dropped) = channel();
        let watch = move || {
            let mut warned = false;
            loop {
                let mut used = usage::anonymous_memory();
                if used > limit / 100 * PURGE_PERCENT {
                    mi_collect(true);
                    used = usage::anonymous_memory();
                }
                if used > limit {
                    return control.fail_out_of_memory(exceeded(used, limit, &metrics));
                }
                let near = used > limit / 100 * THROTTLE_PERCENT;
                control.set_throttled(near);
                if near && !std::mem::replace(&mut warned, true) {
                    tracing::warn!(
                        "memory is short, so sources read less at a time: {}",
                        report(used, limit, &metrics)
                    );
                }
                let seconds = ((limit - used) as f64 / GROWTH_MAX / workers as f64).clamp(INTERVAL_MIN, INTERVAL_MAX);
                if dropped.recv_timeout(Duration::from_secs_f64(seconds)) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name("memory".into()).spawn(watch);
        thread.map_err(|error| Error::unavailable("no thread is left to check the memory limit").caused_by(error))?;
        Ok(Watchdog { _running: running })
    }
}

/// The error is `Invalid`: a restart would restore the same state and end the same way.
fn exceeded(used: u64, limit: u64, metrics: &Metrics) -> Error {
    Error::invalid(format!("out of memory: {}", report(used, limit, metrics))).help(
        "raise 'memory_limit' (without it, the container's limit), lower 'state_memory' so that more state goes to disk, spread \
         it over more machines, or bound it with windows or 'state_ttl'",
    )
}

fn report(used: u64, limit: u64, metrics: &Metrics) -> String {
    let usage = format!("the process uses {} of {}", format_bytes(used), format_bytes(limit));
    match metrics.largest_state() {
        Some((step, bytes)) => format!("{usage}; step \"{step}\" holds most, {}", format_bytes(bytes)),
        None => usage,
    }
}

/// The limit for a process in a container or a systemd unit: that of its control group, less a margin in which to end before the kernel
/// does. `None` if there is no limit.
pub fn container_limit() -> Option<u64> {
    let limit = cgroup_limit(&std::fs::read_to_string("/proc/self/cgroup").ok()?, Path::new("/sys/fs/cgroup"))?;
    Some(limit - (limit / 20).max(48 << 20).min(limit / 4))
}

/// The lowest memory limit of a process's cgroups and their ancestors. `membership` is the content of /proc/self/cgroup, `root` the
/// mount point of the cgroup file system.
fn cgroup_limit(membership: &str, root: &Path) -> Option<u64> {
    // version 1 writes "no limit" as a number just below 2^63, version 2 as "max"
    const UNLIMITED: u64 = 1 << 62;
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (mount, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        // a container may see its own group as the root, under which the path of the host does not exist
        let read =
            |group: &Path| std::fs::read_to_string(mount.join(group).join(file)).ok()?.trim().parse::<u64>().ok();
        Path::new(group).ancestors().filter_map(read).min()
    };
    membership.lines().filter_map(of_line).min().filter(|limit| *limit < UNLIMITED)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(membership: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        }
        cgroup_limit(membership, root.path())
    }

    #[test]
    fn limit_is_the_minimum_over_the_cgroup_hierarchy() {
        assert_eq!(limit("0::/\n", &[("memory.max", "1000")]), Some(1000));
        assert_eq!(limit("0::/pod/app\n", &[("pod/app/memory.max", "max"), ("pod/memory.max", "700")]), Some(700));
        assert_eq!(limit("0::/app\n", &[("app/memory.max", "max"), ("other/memory.max", "1")]), None);
        let first_version = "4:memory:/docker/ab\n1:cpu:/\n0::/\n";
        assert_eq!(limit(first_version, &[("memory/memory.limit_in_bytes", "500")]), Some(500));
        assert_eq!(limit(first_version, &[("memory/memory.limit_in_bytes", "9223372036854771712")]), None);
    }
}
