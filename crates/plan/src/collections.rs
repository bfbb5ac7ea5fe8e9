//! Steps over collections: rows that may be retracted, indexed by key.
//!
//! In each epoch such a step emits the change of its result over exactly the rows up to then.

use crate::expr::{Expr, OverCall};
use crate::{Aggregation, SortColumn, Stage, StepId, TopStep};
use highwater_core::time::Micros;
use std::sync::Arc;

/// Entry of rows into collections. The input's rows are retained in checkpoints; what collections compute from them is computed again
/// after a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct CollectionInputStep {
    /// Retention of a row, by event time. None: for ever.
    pub ttl: Option<Ttl>,
    /// The epochs around its expiry in which a row is present.
    pub presence: PresentEpochs,
    /// Sources whose watermarks count in addition to the input's, because matching rows come from them.
    pub extra_sources: Vec<StepId>,
}

/// The epochs in which a row is present, relative to the one whose watermark ends its retention.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum PresentEpochs {
    /// All epochs before that one. Results made of the row are retracted then.
    #[default]
    Before,
    /// Also in that epoch: the row is joined with all of its rows. No result is retracted then, because no match can come any more.
    Through,
    /// As `Through`, where the retention ends when the row's window closes. An [`Action::DropClosed`](crate::Action::DropClosed) hides the
    /// effect of the retraction.
    WhileOpen,
    /// Only that epoch. Whether the row has found a match is final then.
    Last,
    /// Only the epoch in which the row comes. It has no time to live.
    Own,
}

/// Time to live: a row leaves its collection when the watermark is this far ahead of its event time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Ttl {
    /// The event-time column.
    pub time: usize,
    /// Time to live in microseconds; above 0, unless it counts from the end of an open window.
    pub keep: Micros,
    /// Lateness limit in microseconds: a row that is this far behind the watermark at its arrival is late, and dropped. Above 0, and in a
    /// collection at most `keep`.
    pub admit: Micros,
}

impl Ttl {
    /// The time of rows that do not expire. No watermark reaches it, and any time to live can be added to it.
    pub const NEVER: Micros = Micros::MAX / 2;

    /// The time to live plus the allowed lateness: until then, another row within the time to live of a row may still arrive.
    pub fn cleanup_delay(self) -> Micros {
        self.keep.saturating_add(self.admit)
    }
}

/// A reduction of all rows of each key.
#[derive(Debug, Clone)]
pub struct ReduceStep {
    /// Key columns of the input. If empty, all rows have the same key.
    pub keys: Vec<usize>,
    /// The kind of reduction.
    pub reduction: Reduction,
}

impl ReduceStep {
    /// Order in which the reduction sees the rows of a key. Rows that are equal in it are ordered by all their columns.
    pub fn order(&self) -> &[SortColumn] {
        match &self.reduction {
            Reduction::Aggregate(_) => &[],
            Reduction::First { order, .. } | Reduction::Over { order, .. } => order,
        }
    }

    /// The reduction as a Top-N, if it is one.
    pub fn as_top(&self) -> Option<TopStep> {
        let Reduction::First { ref order, skip, limit: Some(limit), numbered } = self.reduction else { return None };
        Some(TopStep { keys: self.keys.clone(), order: order.clone(), skip, limit, numbered })
    }

    /// Number of rows of a key that it needs, the first in that order. None: all.
    pub fn needs(&self) -> Option<usize> {
        match &self.reduction {
            Reduction::First { skip, limit, .. } => limit.map(|limit| skip.saturating_add(limit)),
            Reduction::Aggregate(_) | Reduction::Over { .. } => None,
        }
    }
}

/// Kind of reduction, see [`ReduceStep`].
#[derive(Debug, Clone)]
pub enum Reduction {
    /// Aggregate functions over the columns of the input. The keys of the aggregation are those of the step.
    Aggregate(Arc<Aggregation>),
    /// The first rows in some order. Rows that are equal in `order` are ordered by all their columns.
    First {
        /// The sort order.
        order: Vec<SortColumn>,
        /// Number of rows that are skipped.
        skip: usize,
        /// Row limit after the skipped ones. None: all.
        limit: Option<usize>,
        /// True if a further column has the row's number, from 1.
        numbered: bool,
    },
    /// All rows, with the results of window functions as further columns.
    Over {
        /// Order in which the functions see the rows. Rows that are equal in it are ordered by all their columns.
        order: Vec<SortColumn>,
        /// The window functions.
        calls: Vec<OverCall>,
    },
}

/// True if `stage` may make other rows of the same ones each time.
pub fn is_volatile(stage: &Stage) -> bool {
    stage.expressions().iter().any(Expr::is_volatile)
}
