//! Holds a process to its memory budget: the lower of its limit and its share of a container.
//!
//! The budget applies to what the kernel counts, so it covers the allocator, libraries and subprocesses. As it fills up, the parts of the
//! consumers shrink. Only beyond the limit, or beyond the budget in a full container, does the run fail. A thread does the checking, because
//! a worker may allocate for seconds without returning: in a restore, or when a hash table doubles.

use super::budget::{Budget, Parts, Pressure};
use super::container::Container;
use super::control::RunControl;
use super::huge_pages;
use crate::metrics::{Metrics, usage};
use highwater_core::batch::format_bytes;
use highwater_core::error::{Cause, Error, Result};
use highwater_core::memory::{self, Part, Purpose};
use highwater_plan::Plan;
use mimalloc as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// Percentage of the budget from which freed memory is returned to the kernel before each check, and huge pages are given up.
const PURGE_PERCENT: u64 = 40;

/// Percentages of the budget at which [`Pressure::Tight`] and [`Pressure::Short`] begin.
const TIGHT_PERCENT: u64 = 60;
const SHORT_PERCENT: u64 = 80;

// mimalloc keeps freed pages for a second, in which a step that spills frees a large part of the limit. Its crate does not offer this call.
#[expect(unsafe_code, reason = "the function has no preconditions")]
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Returns freed pages to the kernel.
pub(crate) fn release_freed_memory() {
    mi_collect(true);
}

// librdkafka and OpenSSL use the allocator of the C library, which keeps the pages between its live blocks.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "the function has no preconditions")]
unsafe extern "C" {
    safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
}

/// Returns the memory that the start of a run has freed to the kernel. Allocators do that only when they are called, which an idle
/// pipeline seldom does. A large process is left alone, because it would soon need the pages again.
pub fn release_memory_of_start() {
    if usage::anonymous_memory() < huge_pages::LARGE_BYTES {
        release_freed_memory();
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        malloc_trim(0);
    }
}

/// Upper bound of the rate at which a worker gets new pages, in bytes a second. With it the next check comes in time.
const GROWTH_MAX: f64 = 2e9;

/// Bounds of the interval between two checks, in seconds.
const INTERVAL_MIN: f64 = 0.002;
const INTERVAL_MAX: f64 = 1.0;

/// The interval under pressure, as long as the limit itself is far.
const INTERVAL_TIGHT: f64 = 0.02;

/// The interval while a process without huge pages grows by at least so many bytes between two checks.
const INTERVAL_GROWING: f64 = 0.1;
const GROWTH_BYTES_MIN: u64 = 1 << 20;

/// The number of checks within which the memory of a query that has ended is back with the kernel.
const CHECKS_AFTER_QUERY: u32 = 10;

/// Checks the budget until it is dropped.
pub(crate) struct Watchdog {
    _running: Sender<()>,
}

impl Watchdog {
    /// Starts to hold a process that runs `plan` on `workers` workers to `limit` bytes, and to its share.
    pub fn start(
        limit: u64,
        plan: &Plan,
        workers: usize,
        budget: &Arc<Budget>,
        control: &Arc<RunControl>,
        metrics: &Arc<Metrics>,
    ) -> Result<Self> {
        let mut monitor = Monitor {
            limit,
            container: Container::find(),
            workers,
            readers: (plan.sources().count() * workers) as u64,
            writers: (plan.sinks().count() * workers) as u64,
            budget: Arc::clone(budget),
            metrics: Arc::clone(metrics),
            has_warned: false,
            checks_left: 0,
            last_bytes: 0,
        };
        // connectors ask for their allowances as soon as the workers start
        monitor.divide(monitor.budget_bytes(), Pressure::Low);
        let control = Arc::clone(control);
        let (running, dropped) = channel();
        let watch = move || loop {
            match monitor.check_queries_first().map(|pause| dropped.recv_timeout(pause)) {
                Ok(Err(RecvTimeoutError::Timeout)) => {}
                Ok(_) => return,
                Err(error) => return control.fail_out_of_memory(error),
            }
        };
        let thread = std::thread::Builder::new().name("memory".into()).spawn(watch);
        thread.map_err(|error| Error::unavailable("no thread is left to check the memory limit").caused_by(error))?;
        Ok(Watchdog { _running: running })
    }

    /// For a process without a limit, which only has to get its huge pages once it is large. `None` if they are not postponed.
    pub fn without_limit(workers: usize) -> Option<Self> {
        if !huge_pages::allow_if_large(usage::anonymous_memory(), workers) {
            return None;
        }
        let (running, dropped) = channel();
        let watch = move || {
            let mut interval = INTERVAL_TIGHT;
            while dropped.recv_timeout(Duration::from_secs_f64(interval)) == Err(RecvTimeoutError::Timeout)
                && huge_pages::allow_if_large(usage::anonymous_memory(), workers)
            {
                // Most processes that get large do so soon after their start.
                interval = INTERVAL_MAX.min(interval * 1.1);
            }
        };
        // Without the thread the process is only slower.
        std::thread::Builder::new().name("memory".into()).spawn(watch).ok()?;
        Some(Watchdog { _running: running })
    }
}

/// The state of the watchdog's thread.
struct Monitor {
    limit: u64,
    container: Option<Container>,
    workers: usize,
    /// The numbers of sources and of sinks, counted on each worker.
    readers: u64,
    writers: u64,
    budget: Arc<Budget>,
    metrics: Arc<Metrics>,
    has_warned: bool,
    /// The checks that may still find the process beyond its limit because of a query.
    checks_left: u32,
    /// The size of the process at the last check.
    last_bytes: u64,
}

impl Monitor {
    fn budget_bytes(&self) -> u64 {
        memory::share().map_or(self.limit, |share| share.min(self.limit))
    }

    fn divide(&self, bytes: u64, pressure: Pressure) {
        let parts = Parts::of(bytes, pressure);
        self.budget.resize(bytes, pressure);
        memory::set_part(Purpose::Prefetch, Some(Part { bytes: parts.prefetch, accounts: self.readers }));
        memory::set_part(Purpose::SinkQueue, Some(Part { bytes: parts.sink_queues, accounts: self.writers }));
    }

    /// As [`Monitor::check`], but a process beyond its limit first ends its queries. No new ones begin meanwhile.
    fn check_queries_first(&mut self) -> Result<Duration> {
        let has_queries = self.budget.running_queries.load(SeqCst) > 0;
        self.checks_left = if has_queries { CHECKS_AFTER_QUERY } else { self.checks_left.saturating_sub(1) };
        let checked = self.check();
        let waits = checked.is_err() && self.checks_left > 0;
        self.budget.is_exceeded.store(waits, SeqCst);
        if waits { Ok(Duration::from_secs_f64(INTERVAL_TIGHT)) } else { checked }
    }

    /// Measures the process and adjusts the budget. Returns the time until the next check.
    fn check(&mut self) -> Result<Duration> {
        let bytes = self.budget_bytes();
        let percent = |percent: u64| bytes / 100 * percent;
        let children: u64 = memory::accounts().iter().filter_map(|(purpose, ..)| subprocess_bytes(*purpose)).sum();
        let mut own = usage::anonymous_memory();
        if own + children > percent(PURGE_PERCENT) {
            huge_pages::forbid();
            release_freed_memory();
            own = usage::anonymous_memory();
        }
        if own > self.limit {
            // a restart would restore the same state and end the same way
            return Err(Error::invalid(format!("out of memory: {}", self.report(own, self.limit, false))).help(ADVICE));
        }
        let used = own + children;
        if let Some(container) = self.container.as_ref().filter(|container| used > bytes && container.is_full()) {
            let message = format!("out of memory: the container is full, and {}", self.report(used, bytes, true));
            // its neighbours may shrink or move away, and it may restore within its share
            let may_fit = used < container.limit / 4 * 3;
            let error = if may_fit { Error::unavailable(message) } else { Error::invalid(message) };
            let error = error.with_cause(Cause::ContainerFull);
            return Err(error.help(ADVICE));
        }
        let pressure = if used > percent(SHORT_PERCENT) {
            Pressure::Short
        } else if used > percent(TIGHT_PERCENT) {
            Pressure::Tight
        } else {
            Pressure::Low
        };
        self.divide(bytes, pressure);
        if pressure == Pressure::Short && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!("memory is short, so sources read less at a time: {}", self.report(used, bytes, true));
        }
        let seconds_for = |bytes: u64| bytes as f64 / GROWTH_MAX / self.workers as f64;
        let until_tight = seconds_for(percent(TIGHT_PERCENT).saturating_sub(used)).max(INTERVAL_TIGHT);
        let is_growing = own > std::mem::replace(&mut self.last_bytes, own) + GROWTH_BYTES_MIN;
        let lacks_huge_pages = huge_pages::allow_if_large(own, self.workers);
        let longest = if lacks_huge_pages && is_growing { INTERVAL_GROWING } else { INTERVAL_MAX };
        Ok(Duration::from_secs_f64(until_tight.min(seconds_for(self.limit - own)).clamp(INTERVAL_MIN, longest)))
    }

    /// Describes the use of memory and its largest consumer.
    fn report(&self, used: u64, limit: u64, with_subprocesses: bool) -> String {
        let mut consumers = BTreeMap::from([("the staged output of sinks".to_owned(), self.budget.staged.used())]);
        consumers.insert("the output of queries of views".to_owned(), self.budget.queries.used());
        consumers.extend(self.metrics.largest_state().map(|(step, bytes)| (format!("step \"{step}\""), bytes)));
        for (purpose, name, bytes) in memory::accounts() {
            *consumers.entry(name).or_default() +=
                subprocess_bytes(purpose).filter(|_| with_subprocesses).unwrap_or(bytes);
        }
        let usage = format!("the process uses {} of {}", format_bytes(used), format_bytes(limit));
        // to name a consumer that explains next to nothing would send the user the wrong way
        match consumers.into_iter().max_by_key(|(_, bytes)| *bytes).filter(|(_, bytes)| *bytes > used / 16) {
            Some((name, bytes)) => format!("{usage}; {name} holds most, {}", format_bytes(bytes)),
            None => format!(
                "{usage}; no single step or connector holds much of it, so it is probably in rows in flight, a recursive query or the program itself"
            ),
        }
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        memory::set_part(Purpose::Prefetch, None);
        memory::set_part(Purpose::SinkQueue, None);
    }
}

const ADVICE: &str = "raise 'memory_limit' (without it, the container's limit) or use more machines; if a step holds most, lower \
                      'state_memory' so that more state goes to disk, or bound the state with windows or 'state_ttl'";

/// The anonymous memory of the subprocess that `purpose` names, if it names one.
pub fn subprocess_bytes(purpose: Purpose) -> Option<u64> {
    if let Purpose::Subprocess(id) = purpose { Some(usage::anonymous_memory_of(id)) } else { None }
}

/// The limit for a process in a container or a systemd unit: that of its control group, less a margin in which to end before the kernel
/// does. `None` if there is no limit.
pub fn container_limit() -> Option<u64> {
    Container::find().map(|container| container.limit)
}
