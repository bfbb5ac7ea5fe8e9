//! Interval joins: matching rows are within bounds of each other in event time. Rows of both sides are kept for as long as a match may
//! arrive.
//!
//! A row without a match is emitted in the last epoch in which one could come, so results are never retracted. A result may be older than
//! its epoch's watermark by as long as rows are kept, and steps that use its event time lag by as much.

use crate::names::from::hints::Retention;
use crate::planner::stream::{Place, Role, Stream};
use crate::planner::{Planner, bare};
use arrow::datatypes::{DataType, TimeUnit};
use datafusion_common::ScalarValue;
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::utils::split_conjunction;
use datafusion_expr::{BinaryExpr, Expr as Logical, Operator};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use highwater_plan::expr::tree::Tree;
use highwater_plan::{JoinScope, JoinStep, Old, TimeBounds};

impl Planner<'_> {
    /// Adds the steps of a join of rows that are never retracted, and whose event times are within `distance`.
    pub(super) fn interval_join(
        &mut self,
        streams: &[Stream; 2],
        join_spec: JoinStep,
        distance: TimeBounds,
    ) -> Result<Stream> {
        let kind = join_spec.kind;
        let mut stream = if self.rules.has(Old::IntervalJoinOfCollections) {
            self.interval_join_of_collections(streams, &join_spec, distance)?
        } else {
            let spec = JoinStep { scope: JoinScope::Interval(distance), ..join_spec.clone() };
            self.join_step(streams, spec, None, |_, _| Role::None)
        };
        // a column that may be NULL is no event time
        let mut place = 0;
        for (side, output) in join_spec.sides.iter().map(|side| &side.output).enumerate() {
            let preserved = !kind.gives_pairs() || !kind.gives_unmatched(1 - side);
            for column in output {
                if preserved && *column == distance.times[side] {
                    stream.roles[place] = Role::Time;
                }
                if let Role::Position(of) = streams[side].roles[*column] {
                    stream.roles[place] = self.joined_position(streams, &join_spec, side, of);
                }
                place += 1;
            }
        }
        stream.hide_positions();
        stream.retention = streams.iter().find_map(|side| self.longest_ttl(side)).map(Retention::For);
        Ok(stream)
    }
}

/// The bounds that `condition` sets for the distance of both event times. None if one of the two is open.
pub(super) fn between(condition: &Logical, streams: &[Stream; 2], plans: &[&LogicalPlan; 2]) -> Option<TimeBounds> {
    let (mut least, mut most, mut times) = (None::<Micros>, None::<Micros>, None);
    for part in split_conjunction(condition) {
        let Logical::BinaryExpr(BinaryExpr { left, op, right }) = part else { continue };
        let (Some(left), Some(right)) = (time_expr(left, streams, plans), time_expr(right, streams, plans)) else {
            continue;
        };
        // left ≥ right, whichever way it is written
        let (greater, less) = match op {
            Operator::GtEq | Operator::Gt => (left, right),
            Operator::LtEq | Operator::Lt => (right, left),
            _ => continue,
        };
        let distance = less.offset.saturating_sub(greater.offset);
        let here = match (greater.side, less.side) {
            (0, 1) => {
                least = Some(least.map_or(distance, |least| least.max(distance)));
                [greater.row, less.row]
            }
            (1, 0) => {
                let distance = distance.saturating_neg();
                most = Some(most.map_or(distance, |most| most.min(distance)));
                [less.row, greater.row]
            }
            _ => continue,
        };
        if *times.get_or_insert(here) != here {
            return None;
        }
    }
    Some(TimeBounds { least: least?, most: most?, times: times? })
}

/// True if `condition` says no more than its [bounds](between) do, which include their ends and count in microseconds.
pub(super) fn is_only_bounds(condition: &Logical, streams: &[Stream; 2], plans: &[&LogicalPlan; 2]) -> bool {
    let has_nanos = |part: &Logical| {
        Ok(
            matches!(part, Logical::Literal(ScalarValue::IntervalMonthDayNano(Some(of)), _) if of.nanoseconds % 1000 != 0),
        )
    };
    let side_of = |expr: &Logical| time_expr(expr, streams, plans).map(|time| time.side);
    let is_bound = |part: &Logical| match part {
        Logical::BinaryExpr(BinaryExpr { left, op: Operator::GtEq | Operator::LtEq, right }) => {
            side_of(left).zip(side_of(right)).is_some_and(|(left, right)| left != right)
        }
        _ => false,
    };
    split_conjunction(condition).into_iter().all(is_bound) && !condition.exists(has_nanos).unwrap_or(true)
}

/// An event-time column plus an offset.
struct TimeExpr {
    side: usize,
    row: usize,
    offset: Micros,
}

fn time_expr(expr: &Logical, streams: &[Stream; 2], plans: &[&LogicalPlan; 2]) -> Option<TimeExpr> {
    match expr {
        // casts to coarser units would round
        Logical::Cast(cast)
            if matches!(
                cast.field.data_type(),
                DataType::Timestamp(TimeUnit::Microsecond | TimeUnit::Nanosecond, None)
            ) =>
        {
            time_expr(&cast.expr, streams, plans)
        }
        Logical::BinaryExpr(BinaryExpr { left, op: Operator::Plus, right }) => {
            let (of, by) = match micros(right) {
                Some(by) => (left, by),
                None => (right, micros(left)?),
            };
            let of = time_expr(of, streams, plans)?;
            Some(TimeExpr { offset: of.offset.checked_add(by)?, ..of })
        }
        Logical::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) => {
            let of = time_expr(left, streams, plans)?;
            Some(TimeExpr { offset: of.offset.checked_sub(micros(right)?)?, ..of })
        }
        _ => {
            let column = bare(expr)?;
            (0..2).find_map(|side| {
                let index = plans[side].schema().maybe_index_of_column(column)?;
                let Place::Row(row) = streams[side].columns[index] else { return None };
                (streams[side].roles[row] == Role::Time).then_some(TimeExpr { side, row, offset: 0 })
            })
        }
    }
}

/// The length of a literal interval. None if it has months, whose length varies.
pub(in crate::planner) fn micros(expr: &Logical) -> Option<Micros> {
    match expr {
        Logical::Literal(ScalarValue::IntervalMonthDayNano(Some(interval)), _) if interval.months == 0 => {
            let days = Micros::from(interval.days).checked_mul(86_400_000_000)?;
            days.checked_add(interval.nanoseconds / 1000)
        }
        Logical::Literal(ScalarValue::IntervalDayTime(Some(interval)), _) => {
            let days = Micros::from(interval.days).checked_mul(86_400_000_000)?;
            days.checked_add(Micros::from(interval.milliseconds) * 1000)
        }
        Logical::Literal(ScalarValue::DurationMicrosecond(Some(micros)), _) => Some(*micros),
        _ => None,
    }
}
