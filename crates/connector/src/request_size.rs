//! The one rule by which sinks size their requests.
//!
//! A request that is known not to have been applied is halved, down to a single row. That is so if the target has refused it as too large,
//! or if its transaction was rolled back. Later requests grow again, since the cause may have been one large row, or a busy minute.

use highwater_core::error::poison::lock;
use std::sync::Mutex;

/// The number of full requests that succeed before the limit grows. It doubles each time that a grown limit turns out to be too large.
const PATIENCE_MIN: u32 = 4;
const PATIENCE_MAX: u32 = 256;

/// The number of rows that a target takes in one request. It belongs to the sink, so that it outlasts a connection.
#[derive(Debug)]
pub struct RequestSize {
    rows_max: usize,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    rows: usize,
    successes: u32,
    patience: u32,
    /// True from when the limit has grown until a request of that size has succeeded.
    is_probing: bool,
}

impl RequestSize {
    /// A limit that begins at `rows_max`, and never exceeds it.
    pub fn new(rows_max: usize) -> Self {
        let state = State { rows: rows_max, successes: 0, patience: PATIENCE_MIN, is_probing: false };
        RequestSize { rows_max, state: Mutex::new(state) }
    }

    /// The limit for the next request. It is at least 1.
    pub fn rows(&self) -> usize {
        lock(&self.state).rows.max(1)
    }

    /// Learns that a request with so many `rows` was too large or too slow. Returns false if it cannot be divided.
    pub fn halve(&self, rows: usize) -> bool {
        if rows <= 1 {
            return false;
        }
        let mut state = lock(&self.state);
        if std::mem::take(&mut state.is_probing) {
            state.patience = (state.patience * 2).min(PATIENCE_MAX);
        }
        state.rows = state.rows.min(rows.div_ceil(2));
        state.successes = 0;
        true
    }

    /// Learns that the target has taken a request with so many `rows`.
    pub fn on_success(&self, rows: usize) {
        let mut state = lock(&self.state);
        // A smaller request says nothing about the limit.
        if rows < state.rows || state.rows == self.rows_max {
            return;
        }
        if std::mem::take(&mut state.is_probing) {
            state.patience = PATIENCE_MIN;
        }
        state.successes += 1;
        if state.successes >= state.patience {
            state.rows = state.rows.saturating_mul(2).min(self.rows_max);
            state.successes = 0;
            state.is_probing = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends so many full `requests` to a target that takes `limit` rows, and returns the number that it refuses.
    fn refusals(size: &RequestSize, limit: usize, requests: usize) -> usize {
        let is_refused = |_: &usize| {
            let rows = size.rows();
            if rows > limit {
                return size.halve(rows);
            }
            size.on_success(rows);
            false
        };
        (0..requests).filter(is_refused).count()
    }

    #[test]
    fn a_request_is_halved_down_to_a_single_row() {
        let size = RequestSize::new(1000);
        assert_eq!(refusals(&size, 1, 10), 10);
        assert_eq!(size.rows(), 1);
        assert!(!size.halve(1));
    }

    #[test]
    fn a_fixed_limit_is_seldom_tried_again() {
        let size = RequestSize::new(1000);
        refusals(&size, 100, 1000);
        assert!(refusals(&size, 100, 1000) <= 4);
    }

    #[test]
    fn requests_grow_back_when_the_limit_is_gone() {
        let size = RequestSize::new(1000);
        refusals(&size, 1, 1000);
        assert_eq!(refusals(&size, usize::MAX, 300), 0);
        assert_eq!(size.rows(), 1000);
    }
}
