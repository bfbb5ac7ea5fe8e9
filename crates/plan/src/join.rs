//! Joins of two inputs: window by window, with a bounded table, as of a time, within an interval, or over collections.

use crate::expr::Expr;
use crate::{Route, Ttl};
use arrow::datatypes::SchemaRef;
use highwater_connector::Lookup;
use highwater_core::time::Micros;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// `a JOIN b ON …`: rows of the first input paired with rows of the second.
#[derive(Debug, Clone)]
pub struct JoinStep {
    /// The join kind, which decides the rows that are emitted.
    pub kind: JoinKind,
    /// Scope of the join: the rows that are compared.
    pub scope: JoinScope,
    /// Keys and output columns of the first and the second input.
    pub sides: [JoinSide; 2],
    /// Residual condition on pairs with equal keys.
    pub condition: Option<JoinCondition>,
    /// True if NULL equals NULL in the keys, as in INTERSECT and EXCEPT.
    pub nulls_equal: bool,
}

/// Scope of a join: the rows of two inputs that are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinScope {
    /// Rows of the same window, once it has closed.
    InWindows([WindowBounds; 2]),
    /// Rows of one input with all rows of the other, a bounded table. They wait for its end.
    WithTable {
        /// Index of the input that is the table. Its unmatched rows are not emitted.
        table: usize,
    },
    /// As-of join: each row of the first input with the newest row that the second input has for its key at its time.
    AsOf(AsOf),
    /// Interval join: rows whose event times are within bounds of each other. Neither input retracts.
    Interval(TimeBounds),
    /// All rows that are present at the end of each epoch: both inputs are collections.
    Always,
    /// All rows that are not [forgotten](crate::Expiry::Forget) yet.
    Remembered,
}

/// Parameters of an as-of join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AsOf {
    /// The event-time columns of both inputs.
    pub times: [usize; 2],
    /// True if the second input's row must be older than the first input's. Otherwise it may have the same time.
    pub before: bool,
    /// True if the second input retracts rows: a key may lose its row.
    pub changes: bool,
}

/// The bounds of an interval join: of the first input's event time minus that of the second, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeBounds {
    /// The least difference of a pair.
    pub least: Micros,
    /// The greatest difference of a pair.
    pub most: Micros,
    /// The event-time columns of both inputs.
    pub times: [usize; 2],
}

impl TimeBounds {
    /// The times that the partners of a row of `side` at `time` may have.
    #[inline]
    pub fn partners(self, side: usize, time: Micros) -> RangeInclusive<Micros> {
        if side == 0 {
            time.saturating_sub(self.most)..=time.saturating_sub(self.least)
        } else {
            time.saturating_add(self.least)..=time.saturating_add(self.most)
        }
    }

    /// Maximum time after a row of `side` at which a match may come.
    fn waits(self, side: usize) -> Micros {
        (*self.partners(side, 0).end()).max(0)
    }

    /// Retention of the rows of `side`: until the watermark has passed the last match that they may have. If the join must know whether a
    /// row of the other side has had a match, they are also kept until that row is emitted.
    pub fn retention(self, side: usize, kind: JoinKind) -> Ttl {
        let own = self.waits(side).saturating_add(1);
        let needs_match_status = kind.gives_unmatched(1 - side) || (kind == JoinKind::Semi && side == 1);
        let keep = if needs_match_status { own.saturating_add(self.waits(1 - side)) } else { own };
        // a row that arrives after its match was emitted as unmatched could be in no result
        let admit = if kind == JoinKind::Full { 1 } else { own };
        Ttl { time: self.times[side], keep, admit }
    }

    /// The time at which rows of `side` without a match are emitted.
    pub fn end(self, side: usize, kind: JoinKind) -> Ttl {
        Ttl { keep: self.waits(side).saturating_add(1), ..self.retention(side, kind) }
    }

    /// The longest time by which a result may be older than the watermark of its epoch.
    pub fn delay(self, kind: JoinKind) -> Micros {
        self.retention(0, kind).keep.max(self.retention(1, kind).keep) - 1
    }
}

/// Columns with the window bounds of an input's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WindowBounds {
    /// The column with the start.
    pub start: usize,
    /// The column with the end.
    pub end: usize,
}

/// `a JOIN b FOR SYSTEM_TIME AS OF PROCTIME() ON …`: each row paired with the rows that an external table has for its key at the time of
/// the lookup.
#[derive(Clone)]
pub struct LookupStep {
    /// The table's name.
    pub table: String,
    /// Connector type for messages.
    pub connector: String,
    /// The connector, with its options checked.
    pub lookup: Arc<dyn Lookup>,
    /// The join kind: [`JoinKind::Inner`] or [`JoinKind::Left`].
    pub kind: JoinKind,
    /// Key columns of the input, in the order and with the types of [`Lookup::key`]. A row with NULL in one has no match.
    pub keys: Vec<usize>,
    /// Output columns: those of the input, then those of the table. For a changelog the latter are one column, with the list of all
    /// matches of a row. A retraction is not looked up, so an [`Action::MatchRetractions`](crate::Action::MatchRetractions) has to follow.
    pub output: [Vec<usize>; 2],
    /// Residual condition on pairs with equal keys.
    pub condition: Option<JoinCondition>,
    /// True if the table is looked up by its PRIMARY KEY, so that a row has one match at most.
    pub is_unique: bool,
    /// Set if a key without rows is looked up again.
    pub retry: Option<LookupRetry>,
}

/// Retries for a lookup that finds no row, as Flink's hint `LOOKUP` asks for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LookupRetry {
    /// The number of lookups after the first.
    pub attempts: u32,
    /// The pause before each of them.
    pub delay: std::time::Duration,
}

/// Join type, which determines the rows that are emitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinKind {
    /// Pairs.
    Inner,
    /// Pairs, and the unmatched rows of the first input.
    Left,
    /// Pairs, and the unmatched rows of the second input.
    Right,
    /// Pairs, and the unmatched rows of both inputs.
    Full,
    /// The first input's rows that have a match, each once.
    Semi,
    /// The first input's rows that have no match.
    Anti,
    /// The first input's rows, each once, with a further column: whether it has a match.
    Mark,
    /// `INTERSECT ALL`: each row as often as both inputs have it. The keys are all columns.
    Common,
    /// `EXCEPT ALL`: each row with its multiplicity in the first input minus that in the second. The keys are all columns.
    Excess,
}

/// One input of a join; columns are indexes into it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinSide {
    /// Key columns, in the order of the other input's. A row with NULL in one has no match, except for [`JoinStep::nulls_equal`].
    pub keys: Vec<usize>,
    /// Columns of this input that are emitted. In the output those of the first input come first.
    pub output: Vec<usize>,
}

/// A condition on pairs of rows.
#[derive(Debug, Clone)]
pub struct JoinCondition {
    /// The columns that it reads: index of the input, index of the column.
    pub reads: Vec<(usize, usize)>,
    /// Schema of these columns, in order.
    pub schema: SchemaRef,
    /// The condition, over that schema.
    pub expr: Expr,
}

impl JoinKind {
    /// True if the unmatched rows of input `side` are emitted with NULL for the other input.
    pub fn pads(self, side: usize) -> bool {
        self.gives_pairs() && self.gives_unmatched(side)
    }

    /// Name for people.
    pub fn name(self) -> &'static str {
        match self {
            JoinKind::Inner => "join",
            JoinKind::Left => "left join",
            JoinKind::Right => "right join",
            JoinKind::Full => "full join",
            JoinKind::Semi => "semi join",
            JoinKind::Anti => "anti join",
            JoinKind::Mark => "mark join",
            JoinKind::Common => "intersect all",
            JoinKind::Excess => "except all",
        }
    }

    /// True if pairs are emitted, not rows of the first input alone.
    pub fn gives_pairs(self) -> bool {
        matches!(self, JoinKind::Inner | JoinKind::Left | JoinKind::Right | JoinKind::Full)
    }

    /// True if the multiplicity of rows matters.
    pub fn is_multiset(self) -> bool {
        matches!(self, JoinKind::Common | JoinKind::Excess)
    }

    /// True if unmatched rows of input `side` are emitted.
    pub fn gives_unmatched(self, side: usize) -> bool {
        match self {
            JoinKind::Inner | JoinKind::Semi | JoinKind::Common => false,
            JoinKind::Left | JoinKind::Anti | JoinKind::Mark | JoinKind::Excess => side == 0,
            JoinKind::Right => side == 1,
            JoinKind::Full => true,
        }
    }
}

impl JoinStep {
    /// Route that brings rows of input `side` to the worker of their matches: by the keys, else by the window, else all to one worker.
    pub fn route(&self, side: usize) -> Route {
        match (self.sides[side].keys.as_slice(), &self.scope) {
            ([], JoinScope::InWindows(windows)) => Route::Key(vec![windows[side].start, windows[side].end]),
            ([], _) => Route::Single,
            (keys, _) => Route::Key(keys.to_vec()),
        }
    }
}
