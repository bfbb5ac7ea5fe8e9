//! Processor time and memory of a process, as the operating system reports them.

use highwater_core::error::{Error, Result};
use highwater_core::memory::{Purpose, accounts};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use std::time::Duration;

/// Linux reports a process's time in hundredths of a second, whatever the resolution of its own clock.
const MILLIS_PER_TICK: u64 = 10;

/// Processor time of all threads, in user and system mode, since the process began.
pub fn cpu() -> Result<Duration> {
    cpu_of(UsageWho::RUSAGE_SELF)
}

/// As [`cpu`], of the child processes that have ended and were waited for.
pub fn cpu_of_children() -> Result<Duration> {
    cpu_of(UsageWho::RUSAGE_CHILDREN)
}

/// As [`cpu`], together with that of its subprocesses, running or ended.
pub fn cpu_with_subprocesses() -> Result<Duration> {
    Ok(cpu()? + cpu_of_children()? + subprocesses().map(|id| of_process(id).0).sum::<Duration>())
}

/// As [`anonymous_memory`], together with that of its subprocesses.
pub fn memory_with_subprocesses() -> u64 {
    anonymous_memory() + subprocesses().map(anonymous_memory_of).sum::<u64>()
}

fn subprocesses() -> impl Iterator<Item = u32> {
    accounts()
        .into_iter()
        .filter_map(|(purpose, ..)| if let Purpose::Subprocess(id) = purpose { Some(id) } else { None })
}

fn cpu_of(target: UsageWho) -> Result<Duration> {
    let usage =
        getrusage(target).map_err(|error| Error::unavailable("processor time cannot be read").caused_by(error))?;
    let micros = (usage.user_time() + usage.system_time()).num_microseconds();
    Ok(Duration::from_micros(micros.unsigned_abs()))
}

/// Memory in use, in bytes; 0 if the system does not report it.
pub fn memory() -> u64 {
    status("self", "VmRSS:")
}

/// Memory in use without the pages of files, such as the program's own, which the kernel can drop; 0 if the system does
/// not report it.
pub fn anonymous_memory() -> u64 {
    status("self", "RssAnon:")
}

/// As [`anonymous_memory`], of another process.
pub fn anonymous_memory_of(id: u32) -> u64 {
    status(&id.to_string(), "RssAnon:")
}

/// The memory that the machine can still give without swapping, in bytes; `None` if the system does not report it.
pub(crate) fn available_memory() -> Option<u64> {
    read_size("/proc/meminfo", "MemAvailable:")
}

/// Peak memory in bytes, since the process began or the kernel's counter was reset; 0 if the system does not report it.
pub fn memory_peak() -> u64 {
    status("self", "VmHWM:")
}

/// Processor time and peak memory, in bytes, of another process so far; zero if the system does not report it.
pub fn of_process(id: u32) -> (Duration, u64) {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
    // the name is in parentheses and may contain anything; user and system time are the 12th and 13th field after it
    let fields = stat.rsplit_once(')').map(|(_, fields)| fields).unwrap_or_default();
    let ticks: u64 = fields.split_whitespace().skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    (Duration::from_millis(ticks * MILLIS_PER_TICK), status(&id.to_string(), "VmHWM:"))
}

/// A line of `/proc/process/status`, in bytes.
fn status(process: &str, field: &str) -> u64 {
    read_size(&format!("/proc/{process}/status"), field).unwrap_or(0)
}

fn read_size(path: &str, field: &str) -> Option<u64> {
    let text = std::fs::read_to_string(path).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}
