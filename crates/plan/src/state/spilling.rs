//! The ways in which operators use their state, which decide what an epoch has to read of it once it is on disk (ADR 16).

use crate::{JoinKind, TimeBounds, Ttl};
use highwater_core::state::records::Combine;
use highwater_core::time::Micros;

/// The way in which an operator uses its state.
#[derive(Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Access {
    /// A row reads the state of its key, and replaces it. So does the watermark when it reaches the key's `timer`.
    Keyed { timer: Option<Timer> },
    /// Rows add to the state without reading it; all of it is read when a window closes. `ends` has the column with the window's end in
    /// the table of each input. Without it, the one window closes at the end of the input.
    Windows { ends: Option<[usize; 2]> },
    /// The input of a collection: rows are logged, and read when they expire and after a restore.
    Changelog { ttl: Option<Ttl> },
    /// A row is added to the table of its input, and reads that of the other input.
    Join,
    /// A join whose input `table` is bounded. Both inputs are buffered until it ends. Then all rows are read, and later rows probe the table.
    TableJoin { table: usize },
}

impl Access {
    /// Keyed state that only rows read.
    pub(super) const KEYED: Access = Access::Keyed { timer: None };

    /// Keyed state that the watermark reads, too.
    pub(super) fn timed(timer: Timer) -> Self {
        Access::Keyed { timer: Some(timer) }
    }

    /// The meaning of a key that is in several runs.
    pub fn combine(self) -> Combine {
        if matches!(self, Access::Keyed { .. }) { Combine::Replace } else { Combine::Append }
    }
}

/// The times at which the watermark makes a key due.
#[derive(Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Timer {
    /// The times in this table and column.
    Column(&'static str, usize),
    /// A cleanup timer for each row, `delay` after its event time in column `time`.
    Cleanup { time: usize, delay: Micros },
    /// The time of each row, in column `time`, until the watermark has passed it. From then on the time at which the row leaves all frames,
    /// if they reach back by `span`.
    Frames { time: usize, span: Option<Micros> },
    /// The times at which the panes of an aggregate expire, whose rows count for so many microseconds.
    Panes(Micros),
    /// The time of each waiting row of a temporal join, and under a time to live that at which each version expires. `times` has the
    /// column with that time in each input. The cleanup timers of versions are delayed by `version_retention`.
    Versions { times: [usize; 2], ttl: Option<Micros>, version_retention: Micros },
    /// The time at which each row of an interval join can find no more match, and then the time at which it expires.
    Interval(TimeBounds, JoinKind),
    /// The times of the waiting rows and of the timers of a keyed function, which are in the column after the key.
    AfterKey,
}
