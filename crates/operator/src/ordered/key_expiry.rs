//! The event times at which the keys of a [deduplication](super::earliest) expire under `state_ttl`.

use crate::event_time::event_times;
use crate::rows::waiting::without_expired_rows;
use arrow::buffer::ScalarBuffer;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_core::time::{Micros, Watermark};
use highwater_plan::{Expiry, Ttl};

/// A key expires for a row whose time has reached its expiry time, and for all rows once the watermark has.
pub(super) struct KeyExpiry {
    ttl: Ttl,
    unshifted_time: Option<usize>,
    /// The expiry time of each key, by the key's number.
    pub times: Vec<Micros>,
    /// The last watermark before the end of the input, after which a pipeline may go on.
    mark: Micros,
    /// The watermark at which expired keys are removed next.
    next_sweep: Micros,
}

impl KeyExpiry {
    pub fn new(ttl: Ttl, unshifted_time: Option<usize>) -> Self {
        KeyExpiry { ttl, unshifted_time, times: Vec::new(), mark: Micros::MIN, next_sweep: Micros::MIN }
    }

    /// The `rows` that have not expired before their arrival, and the number of the others.
    pub fn admit(&self, rows: &Batch) -> Result<(Batch, u64)> {
        without_expired_rows(rows, self.mark, self.ttl)
    }

    /// The event times of `rows`, and the times from which their time to live counts.
    pub fn times_of(&self, rows: &Batch) -> Result<[ScalarBuffer<Micros>; 2]> {
        let time = self.unshifted_time.unwrap_or(self.ttl.time);
        Ok([event_times(rows.column(time))?, event_times(rows.column(self.ttl.time))?])
    }

    /// Restarts the time to live of `key` if it has expired for a row at `time`, whose own counts from `start`. True if it has.
    pub fn restart(&mut self, key: usize, time: Micros, start: Micros) -> bool {
        let has_expired = !self.is_live(key) || (self.times[key]..Ttl::NEVER).contains(&time);
        if has_expired {
            self.times[key] = start.saturating_add(self.ttl.keep);
        }
        has_expired
    }

    pub fn is_live(&self, key: usize) -> bool {
        self.times[key] > self.mark
    }

    /// Advances the watermark. True if expired keys should be removed now.
    pub fn advance(&mut self, mark: Watermark) -> bool {
        if mark != Watermark::END {
            self.mark = mark.micros();
        }
        if self.mark <= self.next_sweep {
            return false;
        }
        self.next_sweep = self.mark.saturating_add(Expiry::sweep_interval(self.ttl.keep));
        self.times.iter().any(|time| *time <= self.mark)
    }
}
