//! Notes which joins could run in another order. Only lowering knows whether a join depends on time or on the order of arrival.

use crate::names::from::hints::Retention;
use crate::names::time::clock::CLOCK;
use crate::planner::Planner;
use crate::planner::requirements::Carry;
use crate::planner::stream::{Role, Stream};
use datafusion_expr::logical_plan::{Join, LogicalPlan};
use highwater_plan::Emit;
use std::collections::{HashMap, HashSet};

/// The kind of rows on one side of a join. The result has the greater kind of its sides, but is no table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JoinedRows {
    /// A bounded table that can be read first, so that the other side is not stored.
    Table,
    /// Other append-only rows that end and have no event time.
    Bounded,
    /// Append-only rows that are unbounded or have event time.
    Stream,
    Updating,
}

/// What lowering has found out about the joins of a pipeline.
#[derive(Clone, Default)]
pub(crate) struct JoinNotes {
    movable: HashMap<Join, [JoinedRows; 2]>,
    /// The joins that must stay in place, each with the name of its query or view.
    fixed: HashSet<(String, Join)>,
}

impl JoinNotes {
    /// The sides of `join` in `query`, unless it must stay in place.
    pub fn movable_sides(&self, query: &str, join: &Join) -> Option<[JoinedRows; 2]> {
        self.movable.get(join).copied().filter(|_| !self.fixed.contains(&(query.to_owned(), join.clone())))
    }

    pub fn count_fixed(&self) -> usize {
        self.fixed.len()
    }
}

impl Planner<'_> {
    /// Notes `join`, whose sides `plans` have been lowered to `streams`.
    pub(super) fn note_join(
        &mut self,
        join: &Join,
        plans: &[&LogicalPlan; 2],
        streams: &[Stream; 2],
        is_interval_join: bool,
        emit_final: bool,
    ) {
        let is_fixed = is_interval_join
            || self.query.context.carry != Carry::Nothing
            || !self.query.rounds.is_empty()
            || streams.iter().any(|stream| self.depends_on_time(stream));
        if is_fixed {
            self.joins.fixed.insert((self.query.name.clone(), join.clone()));
            return;
        }
        let sides = [0, 1].map(|side| {
            let sources = &self.steps.properties(streams[side].base).sources;
            if streams[side].emit == Emit::Updating {
                JoinedRows::Updating
            } else if sources.unbounded.is_some() || sources.has_event_time {
                JoinedRows::Stream
            } else if self.is_table(plans[side], emit_final) {
                JoinedRows::Table
            } else {
                JoinedRows::Bounded
            }
        });
        self.joins.movable.insert(join.clone(), sides);
    }

    /// True if `stream` has a time to live, windows, late rows or processing time.
    fn depends_on_time(&self, stream: &Stream) -> bool {
        stream.retention.is_some_and(|retention| retention != Retention::Forever)
            || self.forgets_after(stream).is_some()
            || self.steps.properties(stream.base).retention.may_forget
            || stream.place.is_some()
            || !stream.late.is_empty()
            || stream.roles.iter().any(|role| matches!(role, Role::Clock | Role::Window(..)))
            || stream.rows.fields().iter().any(|field| field.name().contains(CLOCK))
    }
}
