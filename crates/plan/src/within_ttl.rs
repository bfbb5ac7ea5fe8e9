//! Rankings and window functions before windows under `state_ttl` (ADR 22).

use crate::expr::OverCall;
use crate::{ReduceStep, Reduction, Ttl};
use highwater_core::time::Micros;

/// A ranking or window functions that see only the rows near their own in event time, so that expiry changes no result.
///
/// The rows of a key in one pane are evaluated together, over the rows that are less than the time to live away from any of them.
#[derive(Debug, Clone)]
pub struct OverWithinTtlStep {
    /// The ranking or the functions; never an aggregate.
    pub reduce: ReduceStep,
    /// The event-time column, the time to live, and the lateness limit.
    pub ttl: Ttl,
}

/// The rows after the current one on which a result can depend: its peers, and some more.
#[derive(Debug, Clone, Copy)]
pub struct Lookahead {
    /// The number of leading sort columns in which peers are equal. With none, all rows of a partition are peers.
    pub peer_columns: usize,
    /// The number of rows after the last peer.
    pub rows: usize,
}

impl OverWithinTtlStep {
    /// The number of panes in a time to live. A change evaluates up to so many on either side of its own.
    pub const PANES: i64 = 8;

    /// The length of a pane.
    pub fn pane_length(&self) -> Micros {
        (self.ttl.keep - 1) / Self::PANES + 1
    }

    /// The distance in event time within which one row can affect the result of another.
    pub fn reach(&self) -> Micros {
        self.ttl.keep.saturating_add(self.pane_length())
    }

    /// The lookahead that covers all its functions.
    pub fn lookahead(&self) -> Lookahead {
        let least = Lookahead { peer_columns: self.reduce.order().len(), rows: 0 };
        let Reduction::Over { calls, .. } = &self.reduce.reduction else { return least };
        let of_call = |call: &OverCall| match call.extent() {
            Some((frame, rows)) => {
                Lookahead { peer_columns: frame.peers.as_ref().map_or(least.peer_columns, Vec::len), rows }
            }
            None => Lookahead { peer_columns: 0, rows: 0 },
        };
        calls.iter().map(of_call).fold(least, |a, b| Lookahead {
            peer_columns: a.peer_columns.min(b.peer_columns),
            rows: a.rows.max(b.rows),
        })
    }

    /// The time after the start of a pane until which it is kept: a change that is not late may reach rows that see it.
    pub fn cleanup_delay(&self) -> Micros {
        self.ttl.admit.saturating_add(self.reach().saturating_mul(2))
    }
}
