//! Finds out whether an operator implements a method for its state, or has the trait's default.
//!
//! Programs are written against defaults for `delta`, `restore` and `snapshot`, so these cannot become required methods, and an empty delta
//! does not say who returned it. So each of these defaults leaves a note on its thread.

use std::cell::Cell;

thread_local! {
    static CALLED: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn note_call() {
    CALLED.set(true);
}

/// Runs `call`, which calls `delta`, `restore` or `snapshot` of an [`Operator`](super::Operator). None if that is the default method.
pub fn if_implemented<T>(call: impl FnOnce() -> T) -> Option<T> {
    CALLED.set(false);
    let result = call();
    (!CALLED.take()).then_some(result)
}
