//! Decides when a process uses transparent huge pages.
//!
//! They speed up large state. But the kernel clears and counts a huge page in full even if it is mostly free, which can double the size of
//! a process with many threads. So they are used only by a process that is large, and far from its budget.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The size, for each of its workers, from which a process is large.
pub(super) const LARGE_BYTES: u64 = 64 << 20;

static ARE_POSTPONED: AtomicBool = AtomicBool::new(false);

/// Turns huge pages off until a run has made this process large, unless the user has configured the allocator.
pub fn postpone() {
    if std::env::var_os("MIMALLOC_ALLOW_THP").is_none() {
        ARE_POSTPONED.store(true, Relaxed);
        set_allowed(false);
    }
}

/// Turns postponed huge pages on if a process of `bytes` is large for its `workers`. Returns true if they remain postponed.
pub(super) fn allow_if_large(bytes: u64, workers: usize) -> bool {
    if bytes >= LARGE_BYTES * workers as u64 && ARE_POSTPONED.swap(false, Relaxed) {
        set_allowed(true);
    }
    ARE_POSTPONED.load(Relaxed)
}

/// Turns huge pages off for good.
pub(super) fn forbid() {
    ARE_POSTPONED.store(false, Relaxed);
    set_allowed(false);
}

#[cfg(target_os = "linux")]
fn set_allowed(are_allowed: bool) {
    // a kernel that refuses this costs only memory or speed
    let _ = nix::sys::prctl::set_thp_disable(!are_allowed);
}

#[cfg(not(target_os = "linux"))]
fn set_allowed(_: bool) {}
