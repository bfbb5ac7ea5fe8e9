//! Lowers `FOR SYSTEM_TIME AS OF` and `ASOF JOIN` to a join with the newest row at a time.
//!
//! The versions of a table are its rows by key and event time, whether they are retracted or not. A view that keeps the newest row of
//! each key by row_number has the versions of its input. Such a view is not computed for the join: it would lose a version that is
//! replaced in its own epoch.

use super::join::condition;
use crate::names::from::hints::StateTtl;
use crate::names::from::temporal::{Newest, TemporalJoin};
use crate::names::tables::TableRead;
use crate::names::time::clock::temporal::has_temporal_filter;
use crate::names::values::fallible::{can_fail, lenient, nullable_operation};
use crate::names::values::flink_casts;
use crate::names::values::operands::wrapped_operand;
use crate::planner::analytic::rank::{bound, numbering, place_of, split_bounds};
use crate::planner::requirements::{Carry, Requirement};
use crate::planner::stream::{Bound, Place, PositionOf, ProjectBuilder, Role, Stream};
use crate::planner::windows::assign_windows;
use crate::planner::{Planner, bare, below_projections};
use crate::text::settings::Dialect;
use arrow::datatypes::{DataType, Field};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, ScalarValue};
use datafusion_expr::logical_plan::{Filter, LogicalPlan, LogicalPlanBuilder, Projection, Window};
use datafusion_expr::utils::{conjunction, split_conjunction};
use datafusion_expr::{BinaryExpr, Expr as Logical, Operator};
use datafusion_physical_expr::expressions::lit;
use highwater_core::error::{Error, Result};
use highwater_plan::expr::tree::Tree;
use highwater_plan::expr::{Expr, from_datafusion};
use highwater_plan::{Action, AsOf, Emit, JoinKind, JoinScope, JoinSide, JoinStep, Old, StepId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A filter above a temporal join, split into the conditions to check before and after the join.
pub(in crate::planner) struct FilteredJoin<'p> {
    pub join: &'p TemporalJoin,
    pub before: Option<Logical>,
    /// A projection between the two that only chooses columns.
    chosen: Option<&'p Projection>,
    after: Option<Logical>,
}

impl Planner<'_> {
    pub(in crate::planner) fn as_filtered_join<'p>(&self, filter: &'p Filter) -> Option<FilteredJoin<'p>> {
        let (chosen, below) = match filter.input.as_ref() {
            LogicalPlan::Projection(chosen) if chosen.expr.iter().all(|expr| matches!(expr, Logical::Column(_))) => {
                (Some(chosen), chosen.input.as_ref())
            }
            other => (None, other),
        };
        let join = temporal(below)?;
        let of_left = |part: &&Logical| {
            let columns = part.column_refs();
            !part.is_volatile()
                && !has_temporal_filter(part)
                && columns.iter().all(|column| join.left.schema().maybe_index_of_column(column).is_some())
        };
        let (left, mut rest): (Vec<&Logical>, Vec<&Logical>) =
            split_conjunction(&filter.predicate).into_iter().partition(of_left);
        // a condition that can fail is checked behind the join, which may exclude the rows for which it does
        let waits = |part: &Logical| !self.rules.has(Old::UnguardedExpressions) && can_fail(part, join.left.schema());
        rest.extend(left.iter().copied().filter(|part| waits(part)));
        let before =
            conjunction(left.into_iter().map(|part| if waits(part) { lenient(part.clone()) } else { part.clone() }));
        Some(FilteredJoin { join, before, chosen, after: conjunction(rest.into_iter().cloned()) })
    }

    /// Lowers a filter above a temporal join: conditions on the left input alone are applied before the join. None if there is no such
    /// join below.
    pub(in crate::planner) fn filtered_temporal(
        &mut self,
        filter: &Filter,
        emit_final: bool,
    ) -> Result<Option<Stream>> {
        let Some(FilteredJoin { join, before, chosen, after }) = self.as_filtered_join(filter) else { return Ok(None) };
        let mut stream = self.temporal(join, before, emit_final)?;
        if let Some(chosen) = chosen {
            self.project(&mut stream, &chosen.expr, chosen.input.schema(), &chosen.schema)?;
        }
        if let Some(after) = after {
            self.filter(&mut stream, &after, filter.input.schema())?;
        }
        Ok(Some(stream))
    }

    /// Joins each row of the left input that meets `keep` with the newest row of the right one at its time.
    pub(in crate::planner) fn temporal(
        &mut self,
        join: &TemporalJoin,
        keep: Option<Logical>,
        emit_final: bool,
    ) -> Result<Stream> {
        let (Newest::At(time) | Newest::Match(time)) = &join.newest else {
            return self.look_up(join, keep, emit_final);
        };
        if let Some(stream) = self.filter_behind_join(join, keep.as_ref(), emit_final)? {
            return Ok(stream);
        }
        let (right, kept) = versioned_side(join)?;
        let plans: [&LogicalPlan; 2] = [&join.left, &right];
        let mut left = self.lower(&join.left, emit_final)?;
        let is_changing = left.emit == Emit::Updating;
        if is_changing {
            self.require(Requirement::Unfiltered(join.left.as_ref().clone()));
        }
        if let Some(keep) = &keep {
            self.filter(&mut left, keep, join.left.schema())?;
        }
        // the last of a key's versions with the same time counts
        let carry = self.carry_of_input(&right, Carry::Nothing);
        let versions = |planner: &mut Self| planner.carrying(carry, |planner| planner.versions(&right, emit_final));
        let mut streams = [left, self.feeding_windows(None, versions)?];
        if self.env.dialect == Dialect::Flink && streams[1].emit != Emit::Updating {
            self.require(Requirement::OrderedInput(right.clone()));
        } else if self.input_order_breaks_ties(&streams[1]) {
            self.require(Requirement::TiedInput(right.clone()));
        }
        streams.iter_mut().try_for_each(|stream| assign_windows(self, stream))?;
        let what = match join.newest {
            Newest::At(_) => "FOR SYSTEM_TIME AS OF",
            _ => "ASOF JOIN",
        };
        self.query.error_location = place_of(time);
        let has_watermark =
            |id: StepId| matches!(&self.steps[id].action, Action::Source(source) if source.time.is_some());
        if is_changing
            && time_of(&streams[0], None).is_none()
            && self.sources_of(streams[0].base).into_iter().any(has_watermark)
        {
            return Err(Error::invalid(format!(
                "{what} needs event time, which the changing results on its left side have lost"
            ))
            .help("put this join before the GROUP BY or the regular join, or aggregate in windows and join by window_time"));
        }
        let before = self.check_times(join, &streams)?;
        for (side, stream) in streams.iter_mut().enumerate() {
            let time = time_of(stream, (side == 0).then(|| left_time(join)).flatten().map(|time| (time, plans[0])));
            stream.compact_except(&time.into_iter().collect::<BTreeSet<_>>());
        }
        streams[1].put_positions_first();
        let (on, rest) = self.equalities(join)?;
        let mut keys = [Vec::new(), Vec::new()];
        for (side, keys) in keys.iter_mut().enumerate() {
            let values: Vec<&Logical> = on.iter().map(|pair| &pair[side]).collect();
            *keys = self.with_keys(&mut streams[side], &values, plans[side].schema())?;
        }
        for (&left, &right) in keys[0].iter().zip(&keys[1]) {
            let [left, right] = [(0, left), (1, right)].map(|(side, key)| streams[side].rows.field(key).data_type());
            if left != right {
                return Err(Error::internal(format!("a join of {left} with {right}")));
            }
        }
        let rest = conjunction(rest.into_iter().chain(kept));
        let times = [0, 1].map(|side| {
            time_of(&streams[side], (side == 0).then(|| left_time(join)).flatten().map(|time| (time, plans[0])))
        });
        let [Some(left), Some(right)] = times else { return Err(Error::internal("event time is lost")) };
        let changes = streams[1].emit == Emit::Updating;
        if changes {
            self.emit_every_change(streams[1].base);
            self.keep_whole_table(streams[1].base);
        }
        let as_of = AsOf { times: [left, right], before, changes };
        if is_changing {
            let mut stream = self.changes_with_versions(streams, keys, as_of)?;
            self.match_kept_versions(&mut stream, join, plans, rest)?;
            self.query.error_location = None;
            return Ok(stream);
        }
        let condition = rest.as_ref().map(|rest| condition(rest, &streams, &plans)).transpose()?;
        let place = streams[0].place;
        let mut sides = [0, 1].map(|side| JoinSide { keys: keys[side].clone(), output: streams[side].row_places() });
        sides[0].output.extend(streams[0].positions().into_iter().chain(place));
        let place = place.map(|_| sides[0].output.len() - 1);
        for stream in &mut streams {
            self.materialize(stream)?;
        }
        let kind = if join.outer { JoinKind::Left } else { JoinKind::Inner };
        let join_spec = JoinStep { kind, scope: JoinScope::AsOf(as_of), sides, condition, nulls_equal: false };
        // rows wait until the watermark reaches their own time and are emitted then, so event time of the result does not lag
        let mut stream =
            self.join_step(&streams, join_spec, None, |side, role| if side == 0 { role } else { Role::None });
        self.set_expiry(stream.base, &streams[1]);
        self.steps[stream.base].has_broadcast_hint = join.is_broadcast;
        stream.late = std::mem::take(&mut streams[0].late);
        stream.place = place;
        stream.hide(place);
        // columns of the right input that only the condition needs are not columns of the query
        stream.columns.truncate(plans[0].schema().fields().len() + join.right.schema().fields().len());
        // the last write wins in an upsert sink; the join emits by event time across epochs, so that order must hold within one, too
        if self.needs_positions_by_time()
            && self.query.context.carry == Carry::RowsAndWindows
            && let Some(time) = time_of(&stream, left_time(join).map(|time| (time, plans[0])))
        {
            stream.add_position(time, PositionOf::EventTime)?;
        }
        self.query.error_location = None;
        Ok(stream)
    }

    /// Checks that both sides are compared by event time. True if the matching row must be strictly older, not also at the same time.
    fn check_times(&mut self, join: &TemporalJoin, streams: &[Stream; 2]) -> Result<bool> {
        let plans: [&LogicalPlan; 2] = [&join.left, &join.right];
        let table = named(&join.right);
        let has_time = |side: usize, expr: &Logical| time_of(&streams[side], Some((expr, plans[side]))).is_some();
        let no_watermark = |what: &str, name: &str| {
            Error::invalid(format!("{what} needs event time, but column '{name}' has no watermark"))
                .help(format!("declare one in CREATE TABLE: WATERMARK FOR {name} AS {name} - INTERVAL '5' SECOND"))
        };
        match &join.newest {
            Newest::At(time) => {
                let Some(column) = bare(without_casts(time)) else {
                    return Err(Error::invalid("FOR SYSTEM_TIME AS OF takes a column, not an expression")
                        .help("name the event-time column of the join's left side"));
                };
                if !has_time(0, time) {
                    return Err(match join.left.schema().maybe_index_of_column(column) {
                        Some(_) => no_watermark("FOR SYSTEM_TIME AS OF", column.name()),
                        None => Error::invalid(format!(
                            "FOR SYSTEM_TIME AS OF takes a time column of the join's left side, but '{}' is not from that side",
                            column.name()
                        ))
                        .help("name the event-time column of the join's left side"),
                    });
                }
                if time_of(&streams[1], None).is_none() {
                    return Err(Error::invalid(format!("a temporal join needs the event time of {table}, but it has no watermark"))
                        .help("declare one in CREATE TABLE, WATERMARK FOR updated AS updated - INTERVAL '5' SECOND, and keep that column in views; \
                               a table that is aggregated has no versions"));
                }
                Ok(false)
            }
            Newest::Match(comparison) => {
                let wrong = || {
                    Err(Error::invalid("MATCH_CONDITION must compare the event times of both tables")
                        .help("write MATCH_CONDITION (a.ts >= b.ts): the newest row of b at or before that of a; with >, strictly before it"))
                };
                let Logical::BinaryExpr(BinaryExpr { left, op, right }) = comparison else { return wrong() };
                let is_left = |expr: &Logical| {
                    bare(without_casts(expr))
                        .is_some_and(|column| join.left.schema().maybe_index_of_column(column).is_some())
                };
                let (later, earlier, op) = match is_left(left) {
                    true => (left, right, Some(*op)),
                    false => (right, left, op.swap()),
                };
                let (Some(of_left), Some(of_right)) = (bare(without_casts(later)), bare(without_casts(earlier))) else {
                    return wrong();
                };
                let before = match op {
                    Some(Operator::GtEq) => false,
                    Some(Operator::Gt) => true,
                    Some(Operator::LtEq | Operator::Lt) if is_left(later) => {
                        return Err(Error::unsupported(
                            "ASOF JOIN with the next row of the other table is not yet supported",
                        )
                        .help("write MATCH_CONDITION (a.ts >= b.ts): the newest row of b at or before that of a"));
                    }
                    _ => return wrong(),
                };
                if !is_left(later) || join.right.schema().maybe_index_of_column(of_right).is_none() {
                    return wrong();
                }
                for (side, expr, column) in [(0, later, of_left), (1, earlier, of_right)] {
                    if !has_time(side, expr) {
                        return Err(no_watermark("MATCH_CONDITION", column.name()));
                    }
                }
                if streams[1].emit == Emit::Updating {
                    return Err(Error::invalid(format!(
                        "ASOF JOIN takes append-only rows, but {table} is a stream of changes"
                    ))
                    .help("join its versions with FOR SYSTEM_TIME AS OF"));
                }
                Ok(before)
            }
            Newest::Lookup => Err(Error::internal("what is asked for has no time")),
        }
    }

    /// The pairs of expressions that are equal and find the versions (the whole key for FOR SYSTEM_TIME AS OF), and the remaining
    /// conditions.
    fn equalities(&mut self, join: &TemporalJoin) -> Result<(Vec<[Logical; 2]>, Vec<Logical>)> {
        let (mut pairs, mut rest) = equal(join);
        let Newest::At(_) = join.newest else {
            return Ok((pairs.into_iter().map(|(pair, _)| pair).collect(), rest));
        };
        let table = named(&join.right);
        let Some(key) = key_of(&join.right) else {
            return Err(Error::invalid(format!("FOR SYSTEM_TIME AS OF needs a primary key of {table}, and none is known")).help(
                "declare PRIMARY KEY (column) NOT ENFORCED in CREATE TABLE; ASOF JOIN … MATCH_CONDITION (a.ts >= b.ts) needs none",
            ));
        };
        let mut on = Vec::new();
        for (name, place) in key {
            match pairs.iter().position(|([_, right], _)| is_column_at(right, &join.right, place)) {
                Some(at) => on.push(pairs.remove(at).0),
                None => {
                    self.query.error_location =
                        join.condition.as_ref().and_then(place_of).or(self.query.error_location);
                    return Err(Error::invalid(format!("the join condition has no equality on '{name}', which is in the key of {table}: a row would match several versions"))
                        .help(format!("write ON … = {name} for every column of its PRIMARY KEY; other conditions may follow")));
                }
            }
        }
        // the key alone chooses the version; other equalities are checked on the chosen one
        rest.extend(pairs.into_iter().map(|(_, part)| part));
        Ok((on, rest))
    }

    /// Lowers `plan` without a filter in it that keeps the newest row of each key.
    fn versions(&mut self, plan: &LogicalPlan, emit_final: bool) -> Result<Stream> {
        match plan {
            _ if std::ptr::eq(plan, versioned_input(plan)) => self.lower(plan, emit_final),
            LogicalPlan::SubqueryAlias(alias) => self.versions(&alias.input, emit_final),
            LogicalPlan::Projection(projection) => {
                let mut stream = self.versions(&projection.input, emit_final)?;
                self.project(&mut stream, &projection.expr, projection.input.schema(), plan.schema())?;
                Ok(stream)
            }
            LogicalPlan::Filter(filter) => self.without_ranking(&filter.input, emit_final),
            _ if let Some(hint) = StateTtl::of(plan) => {
                let stream = self.versions(&hint.input, emit_final)?.with_single_ttl();
                Ok(Stream { retention: Some(self.retention_by(hint)), ..stream })
            }
            other => Err(Error::internal(format!("no versions come from {}", other.display()))),
        }
    }

    /// Lowers the input of a ranking and numbers every row 1: each version was the newest at its time.
    fn without_ranking(&mut self, plan: &LogicalPlan, emit_final: bool) -> Result<Stream> {
        match plan {
            LogicalPlan::SubqueryAlias(alias) => self.without_ranking(&alias.input, emit_final),
            LogicalPlan::Projection(projection) => {
                let mut stream = self.without_ranking(&projection.input, emit_final)?;
                self.project(&mut stream, &projection.expr, projection.input.schema(), plan.schema())?;
                Ok(stream)
            }
            LogicalPlan::Window(window) => {
                let mut stream = self.lower(&window.input, emit_final)?;
                assign_windows(self, &mut stream)?;
                // a retraction would end its key's version, though the key may have other rows
                if stream.emit == Emit::Updating {
                    return Err(Error::invalid(
                        "a deduplicating view can be a versioned table only if its input is append-only",
                    )
                    .help("join the table itself, by its PRIMARY KEY"));
                }
                let order = numbering(window).and_then(|call| Some(call.params.order_by.first()?.expr.clone()));
                if order.is_none_or(|order| time_of(&stream, Some((&order, &window.input))).is_none()) {
                    return Err(Error::invalid(
                        "a deduplicating view can be a versioned table only if it keeps the newest row by event time",
                    )
                    .help("ORDER BY the column that has the WATERMARK, DESC"));
                }
                let mut builder = ProjectBuilder::of_all(&stream);
                let first = Expr::new(lit(ScalarValue::UInt64(Some(1))));
                let number =
                    builder.add(first, Arc::new(Field::new("row_number", DataType::UInt64, false)), Role::None);
                builder.apply(&mut stream);
                stream.columns.push(Place::Row(number));
                Ok(stream)
            }
            other => Err(Error::internal(format!("no row numbers come from {}", other.display()))),
        }
    }

    /// Makes the Upsert steps at or before step `id` emit every change, not only the last one of an epoch.
    fn emit_every_change(&mut self, id: StepId) {
        for id in highwater_plan::upstream(&self.steps, id, highwater_plan::stateless_inputs).collect::<Vec<_>>() {
            if let Action::Upsert { every, .. } = &mut self.steps[id].action {
                *every = true;
            }
        }
    }
}

/// The right side of a `join` by event time, and its conditions that are checked after the join.
pub(in crate::planner) fn versioned_side(join: &TemporalJoin) -> Result<(LogicalPlan, Vec<Logical>)> {
    match join.newest {
        Newest::At(_) => unfiltered(&join.right).map_err(from_datafusion),
        _ => Ok((join.right.as_ref().clone(), Vec::new())),
    }
}

/// The node whose rows are the versions of `plan`: the one below a ranking that keeps the newest row of each key, if there is one.
pub(in crate::planner) fn versioned_input(plan: &LogicalPlan) -> &LogicalPlan {
    match plan {
        LogicalPlan::SubqueryAlias(alias) => versioned_input(&alias.input),
        LogicalPlan::Projection(projection) if newest_rows(&projection.input).is_some() => {
            versioned_input(&projection.input)
        }
        LogicalPlan::Filter(filter)
            if newest_rows(plan).is_some()
                && let LogicalPlan::Window(window) = below_projections(&filter.input) =>
        {
            &window.input
        }
        _ if let Some(hint) = StateTtl::of(plan).filter(|hint| is_deduplicated(&hint.input)) => {
            versioned_input(&hint.input)
        }
        _ => plan,
    }
}

/// Splits the join's condition: the pairs that it equates, left expression first, each with its equality; and the remaining conditions.
pub(super) fn equal(join: &TemporalJoin) -> (Vec<([Logical; 2], Logical)>, Vec<Logical>) {
    let schemas = [join.left.schema(), join.right.schema()];
    let of = |side: usize, expr: &Logical| {
        let columns = expr.column_refs();
        !columns.is_empty() && columns.iter().all(|column| schemas[side].maybe_index_of_column(column).is_some())
    };
    let (mut pairs, mut rest) = (Vec::new(), Vec::new());
    for part in join.condition.iter().flat_map(split_conjunction) {
        match part {
            Logical::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) if of(0, left) && of(1, right) => {
                pairs.push(([left.as_ref().clone(), right.as_ref().clone()], part.clone()));
            }
            Logical::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) if of(1, left) && of(0, right) => {
                pairs.push(([right.as_ref().clone(), left.as_ref().clone()], part.clone()));
            }
            other => rest.push(other.clone()),
        }
    }
    (pairs, rest)
}

/// The temporal join that `plan` is, if it is one.
pub(in crate::planner) fn temporal(plan: &LogicalPlan) -> Option<&TemporalJoin> {
    match plan {
        LogicalPlan::Extension(extension) => extension.node.as_any().downcast_ref::<TemporalJoin>(),
        _ => None,
    }
}

/// `plan` without its filters, and their conditions. They must be checked after the join: a version that a view filters out is still valid
/// at its time, and then the view has no row. Conditions become columns at the end of the plan where a projection drops the columns that
/// they read.
pub(super) fn unfiltered(plan: &LogicalPlan) -> datafusion_common::Result<(LogicalPlan, Vec<Logical>)> {
    match plan {
        LogicalPlan::Filter(filter)
            if key_of_first_rows(filter).is_some()
                && let (Some(bounds), kept) = split_bounds(filter) =>
        {
            Ok((LogicalPlan::Filter(Filter::try_new(bounds, Arc::clone(&filter.input))?), kept))
        }
        LogicalPlan::Filter(filter) => {
            let (input, mut kept) = unfiltered(&filter.input)?;
            kept.extend(split_conjunction(&filter.predicate).into_iter().cloned());
            Ok((input, kept))
        }
        LogicalPlan::SubqueryAlias(alias) => {
            let (input, kept) = unfiltered(&alias.input)?;
            let inner = Arc::clone(input.schema());
            let plan = LogicalPlanBuilder::from(input).alias(alias.alias.clone())?.build()?;
            let kept = kept.into_iter().map(|kept| in_scope_of(kept, &inner, plan.schema()));
            let kept = kept.collect::<datafusion_common::Result<Vec<_>>>()?;
            Ok((plan, kept))
        }
        LogicalPlan::Projection(projection) => {
            let (input, kept) = unfiltered(&projection.input)?;
            if kept.is_empty() {
                return Ok((plan.clone(), kept));
            }
            let name = |number: usize| format!("kept {number}");
            let computed = kept.into_iter().enumerate().map(|(number, kept)| kept.alias(name(number)));
            let exprs: Vec<Logical> = projection.expr.iter().cloned().chain(computed).collect();
            let count = exprs.len() - projection.expr.len();
            let plan = LogicalPlanBuilder::from(input).project(exprs)?.build()?;
            Ok((plan, (0..count).map(|number| Logical::Column(Column::from_name(name(number)))).collect()))
        }
        _ if let Some(hint) = StateTtl::of(plan) => {
            unfiltered(&hint.input).map(|(input, kept)| (hint.over(input), kept))
        }
        _ => Ok((plan.clone(), Vec::new())),
    }
}

/// `expr`, which is over `inner`, with the names that these columns have behind an `alias`.
pub(super) fn in_scope_of(expr: Logical, inner: &DFSchema, alias: &DFSchema) -> datafusion_common::Result<Logical> {
    let renamed = expr.transform_up(|part| match &part {
        Logical::Column(column) => {
            let place = inner.index_of_column(column)?;
            Ok(Transformed::yes(Logical::Column(Column::from(alias.qualified_field(place)))))
        }
        _ => Ok(Transformed::no(part)),
    });
    renamed.map(|renamed| renamed.data)
}

/// The time expression of the left input.
fn left_time(join: &TemporalJoin) -> Option<&Logical> {
    match &join.newest {
        Newest::At(time) => Some(time),
        Newest::Match(Logical::BinaryExpr(BinaryExpr { left, right, .. })) => {
            let of_left = |expr: &&Logical| {
                bare(without_casts(expr))
                    .is_some_and(|column| join.left.schema().maybe_index_of_column(column).is_some())
            };
            [left.as_ref(), right.as_ref()].into_iter().find(of_left)
        }
        _ => None,
    }
}

/// The index of the event-time column: the one that an expression names, else the first.
fn time_of(stream: &Stream, named: Option<(&Logical, &LogicalPlan)>) -> Option<usize> {
    let is_time = |row: &usize| matches!(stream.roles[*row], Role::Time | Role::Window(_, Bound::Time));
    match named {
        Some((expr, plan)) => {
            let index = plan.schema().maybe_index_of_column(bare(without_casts(expr))?)?;
            match stream.columns[index] {
                Place::Row(row) => Some(row).filter(is_time),
                Place::Window(_) => None,
            }
        }
        None => (0..stream.roles.len()).find(is_time),
    }
}

pub(super) fn without_casts(expr: &Logical) -> &Logical {
    match expr {
        Logical::Cast(cast) => without_casts(&cast.expr),
        other => flink_casts::operand(other)
            .or(wrapped_operand(other))
            .or(nullable_operation(other))
            .map_or(other, without_casts),
    }
}

/// True if `expr` is, but for casts, the column of `plan` with the index `place`.
pub(super) fn is_column_at(expr: &Logical, plan: &LogicalPlan, place: Option<usize>) -> bool {
    place.is_some() && bare(without_casts(expr)).and_then(|column| plan.schema().maybe_index_of_column(column)) == place
}

/// The name of the table that `plan` reads, for messages.
fn named(plan: &LogicalPlan) -> String {
    match plan {
        LogicalPlan::TableScan(scan) => format!("'{}'", scan.table_name.table()),
        _ => match plan.inputs().as_slice() {
            [input] => named(input),
            _ => "the second input".into(),
        },
    }
}

/// The key whose versions the rows of `plan` are: the name of each column, and its index in `plan` if it is still there.
pub(super) fn key_of(plan: &LogicalPlan) -> Option<Vec<(String, Option<usize>)>> {
    match plan {
        LogicalPlan::TableScan(scan) => {
            let table = &scan.source.downcast_ref::<TableRead>()?.0;
            let place = |place: usize| match &scan.projection {
                Some(projection) => projection.iter().position(|column| *column == place),
                None => Some(place),
            };
            let key = table.primary_key.iter();
            let key: Vec<_> = key.map(|&column| (table.schema.field(column).name().clone(), place(column))).collect();
            (!key.is_empty()).then_some(key)
        }
        LogicalPlan::SubqueryAlias(alias) => key_of(&alias.input),
        LogicalPlan::Filter(filter) => key_of_first_rows(filter).or_else(|| key_of(&filter.input)),
        LogicalPlan::Projection(projection) => Some(project_key(key_of(&projection.input)?, projection)),
        _ => key_of(&StateTtl::of(plan)?.input),
    }
}

/// True if `plan` only chooses columns of [the newest rows](newest_rows) of its keys.
fn is_deduplicated(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Projection(_) => plan.inputs().into_iter().all(is_deduplicated),
        _ => newest_rows(plan).is_some(),
    }
}

/// If `plan` keeps the newest row by event time of each key and does nothing else, the columns of that key: a filter `row_number = 1`,
/// perhaps above a projection that chooses columns.
fn newest_rows(plan: &LogicalPlan) -> Option<Vec<(String, Option<usize>)>> {
    match plan {
        LogicalPlan::SubqueryAlias(alias) => newest_rows(&alias.input),
        LogicalPlan::Filter(filter) if bound(&filter.predicate, &filter.input).1.is_none() => key_of_first_rows(filter),
        _ => None,
    }
}

/// As [`newest_rows`], for a `filter` that may have further conditions.
fn key_of_first_rows(filter: &Filter) -> Option<Vec<(String, Option<usize>)>> {
    ranked(&filter.input).filter(|_| bound(&filter.predicate, &filter.input).0 == Some(1))
}

fn ranked(plan: &LogicalPlan) -> Option<Vec<(String, Option<usize>)>> {
    match plan {
        LogicalPlan::SubqueryAlias(alias) => ranked(&alias.input),
        LogicalPlan::Projection(projection) => Some(project_key(ranked(&projection.input)?, projection)),
        LogicalPlan::Window(window) => partition(window),
        _ => None,
    }
}

/// `key`, which is that of the input of `projection`, with the indexes of its columns in the output.
fn project_key(key: Vec<(String, Option<usize>)>, projection: &Projection) -> Vec<(String, Option<usize>)> {
    let input = projection.input.schema();
    let copy_of = |column: usize| {
        let is_copy = |expr: &Logical| bare(expr).and_then(|of| input.maybe_index_of_column(of)) == Some(column);
        projection.expr.iter().position(is_copy)
    };
    key.into_iter().map(|(name, at)| (name, at.and_then(copy_of))).collect()
}

/// The columns of PARTITION BY, if the newest row gets number 1.
fn partition(window: &Window) -> Option<Vec<(String, Option<usize>)>> {
    let call = numbering(window)?;
    let [order] = call.params.order_by.as_slice() else { return None };
    let is_moment = |expr: &Logical| {
        let column = bare(expr).and_then(|column| window.input.schema().maybe_index_of_column(column));
        column.is_some_and(|column| matches!(window.input.schema().field(column).data_type(), DataType::Timestamp(..)))
    };
    if order.asc || !is_moment(&order.expr) || call.params.partition_by.is_empty() {
        return None;
    }
    let column = |expr: &Logical| {
        let column = bare(expr)?;
        Some((column.name().to_owned(), Some(window.input.schema().maybe_index_of_column(column)?)))
    };
    call.params.partition_by.iter().map(column).collect()
}
