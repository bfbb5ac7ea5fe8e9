//! The limit of a process on its open files.

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::sync::Once;

/// The highest soft limit that macOS accepts on every version. Its hard limit is usually infinite.
const PORTABLE_MAX: u64 = 10_240;

/// Raises the soft limit, which is often 1,024, to the hard one. If the system refuses that, the error comes with the file that is too many.
pub fn raise_limit() {
    static RAISED: Once = Once::new();
    RAISED.call_once(|| {
        let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
        if setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_err() {
            let _ = setrlimit(Resource::RLIMIT_NOFILE, hard.min(PORTABLE_MAX).max(soft), hard);
        }
    });
}
