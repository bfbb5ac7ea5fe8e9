//! How far a source may run ahead of the other workers.
//!
//! Workers that waited for each other's exact watermarks would read one at a time. So the lead is limited in bytes, which unlike a drift in
//! time suits every input, and only while the rows that wait for the watermark have made the state large.

use crate::context::local::Local;
use highwater_core::time::Watermark;
use highwater_plan::StepId;
use std::collections::VecDeque;

/// The part of `inflight_bytes` from which the state of all workers together is worth a wait.
const STATE_PART: usize = 4;

/// The number of times that a source announces its backlog while it reads the bytes of one lead.
const NOTICES_PER_LEAD: usize = 4;

/// The last batches of one source on one worker.
pub(super) struct Lead {
    bytes_max: usize,
    /// The watermark from which each batch was read, and its size. Without the first, they have less than `bytes_max`.
    batches: VecDeque<(Watermark, usize)>,
    bytes: usize,
    /// The backlog that the other workers know of.
    announced: Watermark,
    /// The bytes that were read since it was last up to date.
    unannounced_bytes: usize,
    has_read: bool,
}

impl Lead {
    pub fn new(bytes_max: usize) -> Self {
        Lead {
            bytes_max,
            batches: VecDeque::new(),
            bytes: 0,
            announced: Watermark::END,
            unannounced_bytes: 0,
            has_read: false,
        }
    }

    /// Notes a batch of `bytes` from a split that was at `watermark`.
    pub fn record(&mut self, watermark: Watermark, bytes: usize) {
        match self.batches.back_mut() {
            // A slow topic has thousands of batches in a lead.
            Some((least, sum)) if *sum < self.bytes_max / 64 => (*least, *sum) = (watermark.min(*least), *sum + bytes),
            _ => self.batches.push_back((watermark, bytes)),
        }
        self.bytes += bytes;
        while let Some((_, first)) = self.batches.pop_front_if(|(_, first)| self.bytes - *first >= self.bytes_max) {
            self.bytes -= first;
        }
        self.unannounced_bytes += bytes;
        self.has_read = true;
    }

    /// True if the source has read its whole lead beyond the watermark `backlog`.
    pub fn is_used_up(&self, backlog: Watermark) -> bool {
        self.bytes >= self.bytes_max && self.batches.iter().all(|(watermark, _)| *watermark > backlog)
    }

    /// Ends a turn after which the source's backlog is `backlog`. True if the other workers must hear of it. They always do before the
    /// source rests, so that no two workers wait for each other.
    pub fn end_turn(&mut self, backlog: Watermark) -> bool {
        let is_reading = std::mem::take(&mut self.has_read) && backlog != Watermark::END;
        if is_reading && self.unannounced_bytes < self.bytes_max / NOTICES_PER_LEAD {
            return false;
        }
        self.unannounced_bytes = 0;
        std::mem::replace(&mut self.announced, backlog) != backlog
    }
}

/// True if the `steps` have a large state. Other processes are taken to have as much as this one.
pub(super) fn has_large_state(steps: &[StepId], local: &Local) -> bool {
    let in_process: u64 = steps.iter().map(|id| local.metrics.state_bytes(*id)).sum();
    let processes = (local.context.workers / local.workers.len()) as u64;
    in_process * processes > (local.plan.settings.inflight_bytes / STATE_PART) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH: usize = 1000;

    #[test]
    fn a_lead_is_used_up_by_the_bytes_beyond_the_backlog() {
        let mut lead = Lead::new(8 * BATCH);
        (1..=7).for_each(|time| lead.record(Watermark::at(time), BATCH));
        assert!(!lead.is_used_up(Watermark::NONE));

        (8..=20).for_each(|time| lead.record(Watermark::at(time), BATCH));
        assert!(lead.is_used_up(Watermark::at(12)));
        assert!(!lead.is_used_up(Watermark::at(13)));
    }

    #[test]
    fn a_backlog_is_announced_now_and_then_and_always_before_a_rest() {
        let mut lead = Lead::new(8 * BATCH);
        let mut turn = |bytes: usize, backlog: Watermark| {
            if bytes > 0 {
                lead.record(Watermark::NONE, bytes);
            }
            lead.end_turn(backlog)
        };
        let live = [(BATCH, Watermark::at(1)), (BATCH, Watermark::END), (0, Watermark::END)];
        assert_eq!(live.map(|(bytes, backlog)| turn(bytes, backlog)), [false; 3]);

        let behind = [2, 3, 4].map(|time| turn(BATCH, Watermark::at(time)));
        assert_eq!(behind, [false, true, false]);
        assert_eq!([turn(0, Watermark::at(4)), turn(0, Watermark::at(4))], [true, false]);
        assert!(turn(BATCH, Watermark::END));
    }
}
