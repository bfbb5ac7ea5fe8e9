//! Carries the [`Position`] of rows from their sources to the steps that depend on arrival order, and drops it after them.
//!
//! A position is a hidden column with [`Role::Position`]. The result of a join has those of both sides. The rules here say
//! which positions a node asks of its inputs. Both lowering and the pass that [plans requirements](crate::planner::requirements) use them.

use crate::names::from::changelog::{ChangelogCall, Conversion};
use crate::names::from::hints::StateTtl;
use crate::names::from::match_rows::MatchRows;
use crate::names::from::temporal::TemporalJoin;
use crate::names::from::windows::WindowAssign;
use crate::names::tables::table_of_source;
use crate::names::values::compile::{compile, null_of};
use crate::planner::Planner;
use crate::planner::requirements::{Carry, Requirement, WindowInput};
use crate::planner::stream::{Bound, PositionOf, ProjectBuilder, Role, Stream};
use crate::text::settings::Dialect;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion_common::DFSchema;
use datafusion_expr::logical_plan::{Aggregate, Join, LogicalPlan};
use datafusion_expr::{cast, col, ident};
use highwater_core::error::Result;
use highwater_functions::Rowwise;
use highwater_plan::expr::{Expr, from_datafusion};
use highwater_plan::{Action, Emit, JoinKind, JoinScope, JoinStep, Old, Position, SortColumn, StepId};
use std::sync::Arc;

/// The rule by which Flink orders rows that an ORDER BY does not tell apart.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::planner) enum Ties {
    /// The row that arrived first comes first.
    FirstArrival,
    /// As `FirstArrival`, but `ORDER BY ts DESC` keeps the row that arrived last.
    Deduplication,
}

impl Planner<'_> {
    /// Runs `lower` for rows that `carry` positions.
    pub(in crate::planner) fn carrying<T>(&mut self, carry: Carry, lower: impl FnOnce(&mut Self) -> T) -> T {
        let outer = std::mem::replace(&mut self.query.context.carry, carry);
        let lowered = lower(self);
        self.query.context.carry = outer;
        lowered
    }

    /// Lowers `plan`, whose rows carry the positions that its reader needs.
    pub(crate) fn lower(&mut self, plan: &LogicalPlan, emit_final: bool) -> Result<Stream> {
        let wanted = self.query.context.carry;
        if let Some(aggregate) = self.as_ordered_groups(plan, wanted) {
            return self
                .carrying(Carry::Nothing, |planner| planner.aggregate_with_position(aggregate, wanted, emit_final));
        }
        let passes_on = self.passes_positions_on(plan);
        let of_inputs = if passes_on { wanted } else { Carry::Nothing };
        let carried = self.carry_for_all_readers(plan, of_inputs);
        let mut stream = self.carrying(carried, |planner| planner.lower_once(plan, emit_final))?;
        stream.keep_only(of_inputs);
        if let LogicalPlan::Aggregate(aggregate) = plan
            && !passes_on
        {
            if self.least_carry_for_position(aggregate, &stream).is_some_and(|least| wanted >= least) {
                self.require(Requirement::OrderedGroups(plan.clone(), wanted));
            }
            self.add_window_position(&mut stream)?;
        }
        Ok(stream)
    }

    /// The positions to lower `plan` with for a reader that needs `own`. Other positions would give each reader random values of its own.
    fn carry_for_all_readers(&self, plan: &LogicalPlan, own: Carry) -> Carry {
        if self.shares_random_values(plan) { self.requirements.of_subplan(self.rules, plan).max(own) } else { own }
    }

    /// True if each row of `plan` comes from one row of each input, or is a match that ends with one.
    pub(in crate::planner) fn passes_positions_on(&self, plan: &LogicalPlan) -> bool {
        match plan {
            // an append-only DISTINCT under `state_ttl` is a deduplication
            LogicalPlan::Aggregate(_) => {
                self.query.context.append_only && self.is_required(&Requirement::OrderedInput(plan.clone()))
            }
            LogicalPlan::RecursiveQuery(_) => false,
            _ if let Some(call) = ChangelogCall::of(plan) => call.conversion != Conversion::ToChanges,
            LogicalPlan::Extension(extension) => {
                let node = extension.node.as_any();
                node.is::<WindowAssign>()
                    || node.is::<StateTtl>()
                    || node.is::<TemporalJoin>()
                    || node.is::<MatchRows>()
            }
            _ => true,
        }
    }

    /// The aggregate that `plan` is, if it computes a position for each group when its reader needs `wanted`.
    pub(in crate::planner) fn as_ordered_groups<'p>(
        &self,
        plan: &'p LogicalPlan,
        wanted: Carry,
    ) -> Option<&'p Aggregate> {
        let LogicalPlan::Aggregate(aggregate) = plan else { return None };
        let is_required = self.is_required(&Requirement::OrderedGroups(plan.clone(), wanted));
        (is_required && !self.passes_positions_on(plan)).then_some(aggregate)
    }

    /// Lowers the `input` of `node`, with positions if `node` or its reader needs them.
    pub(in crate::planner) fn lower_input(
        &mut self,
        node: &LogicalPlan,
        input: &LogicalPlan,
        emit_final: bool,
    ) -> Result<Stream> {
        let carry = self.carry_of_input(node, self.query.context.carry);
        let is_eager = || self.is_required(&Requirement::Windowed(node.clone(), WindowInput::Eager));
        let form = self.query.context.feeds_windows.map(|form| if is_eager() { WindowInput::Eager } else { form });
        self.feeding_windows(form, |planner| planner.carrying(carry, |planner| planner.lower(input, emit_final)))
    }

    /// The positions that `node` asks of its input, if it is to pass on `wanted`.
    pub(in crate::planner) fn carry_of_input(&self, node: &LogicalPlan, wanted: Carry) -> Carry {
        if self.is_required(&Requirement::OrderedInput(node.clone())) {
            wanted.max(Carry::Rows)
        } else if self.is_required(&Requirement::TiedInput(node.clone())) {
            wanted.max(Carry::Ties)
        } else {
            wanted
        }
    }

    /// True if the query has the default dialect's rules for ties.
    pub(in crate::planner) fn follows_input_order(&self) -> bool {
        self.env.has_postgres_values && !self.rules.is_old() && !self.query.has_ties_by_value
    }

    /// True if the order of the input breaks the ties among the rows of `stream`. Changing rows and those of a served view have no such order.
    pub(in crate::planner) fn input_order_breaks_ties(&self, stream: &Stream) -> bool {
        let is_served = |id: StepId| matches!(&self.steps[id].action, Action::Source(it) if it.connector == "memory");
        self.follows_input_order()
            && stream.emit != Emit::Updating
            && !(self.env.reads_served_views && self.sources_of(stream.base).into_iter().any(is_served))
    }

    /// Makes the positions of `stream`, which reads a table, follow the order of the input if they only break ties.
    pub(in crate::planner) fn put_in_input_order(&self, stream: &mut Stream) -> Result<()> {
        let (Carry::Ties, &[row]) = (self.query.context.carry, stream.positions().as_slice()) else { return Ok(()) };
        let types = |given: &[DataType]| Ok((given.to_vec(), given[0].clone()));
        let function = Rowwise::new("in_input_order", types, |columns, _| Ok(Position::in_input_order(&columns[0])));
        let value = function.planned().call(vec![ident(stream.rows.field(row).name())]);
        let schema = Schema::new(vec![stream.rows.field(row).clone()]);
        let value = compile(&value, &DFSchema::try_from(schema.clone()).map_err(from_datafusion)?, &schema)?;
        let mut builder = ProjectBuilder::of_all(stream);
        builder.exprs[row] = value.replace_columns(|_, _| Expr::column(stream.rows.field(row).name(), row))?;
        builder.apply(stream);
        Ok(())
    }

    /// Reports a scan of `name` that needs more positions than were planned. That happens where the kind of a join depends on the steps of
    /// a view.
    pub(in crate::planner) fn check_positions_of_scan(&mut self, name: &str) {
        let carry = self.query.context.carry;
        if carry == Carry::All {
            self.query.ordered_scans.push(table_of_source(name).to_owned());
        }
        if carry > self.requirements.of_relation(name) {
            self.require(Requirement::OrderedScan(table_of_source(name).to_owned(), carry));
        }
    }

    /// True if arrival breaks the ties of an order that has no processing time.
    pub(in crate::planner) fn arrival_breaks_ties(&self, is_updating: bool) -> bool {
        self.env.dialect == Dialect::Flink && !(is_updating && self.rules.has(Old::PartialArrivalOrder))
    }

    /// `order`, followed by the positions of `stream` if it has processing time, or `ties` that matter. `stream` is the input of `node`.
    pub(in crate::planner) fn with_ties_broken(
        &mut self,
        node: &LogicalPlan,
        stream: &Stream,
        order: &[SortColumn],
        ties: Option<Ties>,
    ) -> Vec<SortColumn> {
        let is_updating = stream.emit == Emit::Updating;
        let descending = match (self.clock_in(stream, order), ties) {
            (Some(clock), _) => clock.descending,
            (None, Some(ties)) if self.arrival_breaks_ties(is_updating) => {
                let is_newest_first = |sort: &SortColumn| sort.descending && stream.is_event_time(sort.column);
                // Flink deduplicates only append-only rows
                !is_updating && ties == Ties::Deduplication && matches!(order, [sort] if is_newest_first(sort))
            }
            (None, Some(_)) if self.input_order_breaks_ties(stream) => {
                self.require(Requirement::TiedInput(node.clone()));
                // Of two rows with equal times, the later one counts as the later.
                let time = order.iter().rfind(|sort| stream.rows.field(sort.column).data_type().is_temporal());
                return order.iter().copied().chain(stream.by_position(time.is_some_and(|it| it.descending))).collect();
            }
            (None, _) => return order.to_vec(),
        };
        self.require(Requirement::OrderedInput(node.clone()));
        order.iter().copied().chain(stream.by_position(descending)).collect()
    }

    /// The names of the changelog sources without a PRIMARY KEY upstream of step `id`.
    pub(in crate::planner) fn keyless_change_streams(&self, id: StepId) -> Vec<String> {
        let name = |id: StepId| match (&self.steps[id].action, self.steps[id].emit) {
            (Action::Source(source), Emit::Updating) if source.key.is_empty() => Some(source.table.clone()),
            _ => None,
        };
        self.sources_of(id).into_iter().filter_map(name).collect()
    }

    /// The column of `order` that is processing time.
    pub(in crate::planner) fn clock_in(&self, stream: &Stream, order: &[SortColumn]) -> Option<SortColumn> {
        order.iter().copied().find(|sort| self.is_clock(stream, sort.column))
    }

    /// True if `column` of `stream` is processing time.
    pub(in crate::planner) fn is_clock(&self, stream: &Stream, column: usize) -> bool {
        let by_clock = |source: StepId| match &self.steps[source].action {
            Action::Source(source) => source.by_processing_time(),
            _ => false,
        };
        match stream.roles[column] {
            Role::Clock => true,
            Role::Time => self.sources_of(stream.base).into_iter().all(by_clock),
            _ => false,
        }
    }

    /// The role in the results of `join` of a position of its input `side`.
    pub(in crate::planner) fn joined_position(
        &self,
        streams: &[Stream; 2],
        join: &JoinStep,
        side: usize,
        of: PositionOf,
    ) -> Role {
        Role::Position(if side == self.leading_side(streams, join) { of } else { PositionOf::JoinedRow })
    }

    /// The side of `join` whose order its results have: the one that an outer join preserves, or else the one that is no lookup table, or
    /// else the left one.
    fn leading_side(&self, streams: &[Stream; 2], join: &JoinStep) -> usize {
        let is_looked_up = |side: usize| {
            join.scope == JoinScope::WithTable { table: side }
                || self.steps.properties(streams[side].base).keys.is_declared(&join.sides[side].keys)
        };
        usize::from(
            join.kind == JoinKind::Right || (join.kind == JoinKind::Inner && is_looked_up(0) && !is_looked_up(1)),
        )
    }

    /// Reports that the non-leading side of a many-to-one join needs no positions: they could break no tie. A new query
    /// can then reuse a keyed table's state, which was stored without them.
    pub(in crate::planner) fn note_unordered_side(&mut self, join: &Join, streams: &[Stream; 2], spec: &JoinStep) {
        let side = 1 - self.leading_side(streams, spec);
        let is_unique = self.steps.properties(streams[side].base).keys.is_unique(&spec.sides[side].keys);
        let is_many_to_one = is_unique && spec.kind.gives_pairs() && spec.kind != JoinKind::Full;
        if is_many_to_one && !self.rules.has(Old::PartialArrivalOrder) {
            self.report_unordered_side(join, side);
        }
    }

    /// The positions that `join` asks of each side of its `kind`, if it is to pass on `wanted`.
    pub(in crate::planner) fn carry_of_sides(&self, join: &Join, kind: JoinKind, wanted: Carry) -> [Carry; 2] {
        if !kind.gives_pairs() && !self.rules.has(Old::PartialArrivalOrder) {
            return [wanted, Carry::Nothing];
        }
        let unordered = self.requirements.unordered_side(self.rules, join);
        [0, 1].map(|side| if unordered == Some(side) { Carry::Nothing } else { wanted })
    }

    /// True if a downstream step depends on row order, so that a step which sorts by event time must assign new positions.
    pub(in crate::planner) fn needs_positions_by_time(&self) -> bool {
        self.query.context.carry != Carry::Nothing && !self.rules.has(Old::PartialArrivalOrder)
    }

    /// Gives the results of windows the time of their window as a position, if their reader needs it.
    pub(in crate::planner) fn add_window_position(&mut self, stream: &mut Stream) -> Result<()> {
        // windows that grow have the same start
        let find = |wanted: Bound| {
            stream.roles.iter().position(|role| matches!(role, Role::Window(_, bound) if *bound == wanted))
        };
        let bound = [Bound::End, Bound::Time, Bound::Start].into_iter().find_map(find);
        let Some(bound) = bound.filter(|_| self.query.context.carry >= Carry::RowsAndWindows) else { return Ok(()) };
        stream.add_position(bound, PositionOf::Window)
    }
}

/// Casts `column`, a timestamp or a number, to a [`Position`], so that it can serve as the arrival order.
pub(in crate::planner) fn as_position(rows: &Schema, column: usize) -> Result<Expr> {
    let time = Schema::new(vec![rows.field(column).clone().with_name("time")]);
    let value = cast(cast(col("time"), DataType::Int64), Position::field().data_type().clone());
    let value = compile(&value, &DFSchema::try_from(time.clone()).map_err(from_datafusion)?, &time)?;
    value.replace_columns(|_, _| Expr::column(rows.field(column).name(), column))
}

impl Stream {
    /// The columns that hold positions, in the order in which they are compared.
    pub(in crate::planner) fn positions(&self) -> Vec<usize> {
        let position = |(row, role): (usize, &Role)| match role {
            Role::Position(of) => Some((*of, row)),
            _ => None,
        };
        let mut positions: Vec<_> = self.roles.iter().enumerate().filter_map(position).collect();
        positions.sort_unstable();
        positions.into_iter().map(|(_, row)| row).collect()
    }

    /// Adds the time or the number in `column` as a position.
    pub(in crate::planner) fn add_position(&mut self, column: usize, of: PositionOf) -> Result<()> {
        let mut builder = ProjectBuilder::default();
        for (row, field) in self.rows.fields().iter().enumerate() {
            builder.copy(self, row, field.name());
        }
        builder.add(as_position(&self.rows, column)?, Position::field(), Role::Position(of));
        builder.apply(self);
        Ok(())
    }

    /// The order of arrival, or its reverse. The side of an outer join that has no row counts as the oldest.
    pub(in crate::planner) fn by_position(&self, descending: bool) -> Vec<SortColumn> {
        self.positions().into_iter().map(|column| SortColumn { column, descending, nulls_first: !descending }).collect()
    }

    /// The columns that a join passes on: those of the query, then the positions.
    pub(in crate::planner) fn passed_on(&self) -> Vec<usize> {
        [self.row_places(), self.positions()].concat()
    }

    /// Makes positions other than `carry` ordinary columns, which are dropped where nothing reads them.
    pub(in crate::planner) fn keep_only(&mut self, carry: Carry) {
        for role in &mut self.roles {
            let needs = match role {
                Role::Position(PositionOf::EventTime | PositionOf::Row | PositionOf::JoinedRow) => Carry::Ties,
                Role::Position(PositionOf::Window) => Carry::RowsAndWindows,
                _ => Carry::Nothing,
            };
            if carry < needs {
                *role = Role::None;
            }
        }
    }

    /// Takes the positions out of the query's columns, after a step has given all its columns as such.
    pub(in crate::planner) fn hide_positions(&mut self) {
        self.hide(self.positions());
    }

    /// Marks the positions of `before`, whose columns come first among its own.
    pub(in crate::planner) fn keep_positions(&mut self, before: &Stream) {
        before.positions().into_iter().for_each(|row| self.roles[row] = before.roles[row]);
    }

    /// Moves the positions in front of the other columns, for an operator that compares whole rows. No windows may be pending.
    pub(in crate::planner) fn put_positions_first(&mut self) {
        self.put_first(&self.positions());
    }
}

impl ProjectBuilder {
    /// Copies the positions of `stream`.
    pub(in crate::planner) fn copy_positions(&mut self, stream: &Stream) {
        for row in stream.positions() {
            self.copy(stream, row, Position::field().name());
        }
    }

    /// Adds `count` positions: those of `stream`, then NULL.
    pub(in crate::planner) fn pad_positions(&mut self, stream: &Stream, count: usize) -> Result<()> {
        let positions = stream.positions();
        let field = Arc::new(Field::clone(&Position::field()).with_nullable(true));
        let null = compile(&null_of(field.data_type())?, &DFSchema::empty(), &Schema::empty())?;
        for n in 0..count {
            let value = positions.get(n).map_or(null.clone(), |row| Expr::column(stream.rows.field(*row).name(), *row));
            self.add(value, Arc::clone(&field), Role::Position(PositionOf::Row));
        }
        Ok(())
    }
}
