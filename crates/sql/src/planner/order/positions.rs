//! Carries the [`Position`] of rows from their sources to the steps that depend on arrival order, and drops it after them.
//!
//! A position is a hidden column with [`Role::Position`]. The result of a join has those of both sides. Whether a step needs positions shows
//! only when its input is lowered, which is too late to add them. So the step notes a [`Demand`], and the pipeline is lowered again until
//! all demands are met.

use crate::names::from::hints::StateTtl;
use crate::names::from::match_recognize::MatchRows;
use crate::names::from::temporal::TemporalJoin;
use crate::names::from::windows::WindowAssign;
use crate::names::tables::table_of_source;
use crate::names::values::compile::{compile, null_of};
use crate::planner::Planner;
use crate::planner::stream::{Bound, PositionOf, ProjectBuilder, Role, Stream};
use crate::text::settings::Dialect;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion_common::DFSchema;
use datafusion_expr::logical_plan::{Join, LogicalPlan};
use datafusion_expr::{cast, col};
use highwater_core::error::Result;
use highwater_plan::expr::{Expr, from_datafusion};
use highwater_plan::{
    Action, Emit, JoinKind, JoinScope, JoinStep, KeyFit, Old, Position, SortColumn, StepId, is_declared_key, key_fit,
};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// A part of a pipeline that has to be lowered again. All but the last two ask for positions.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(in crate::planner) enum Demand {
    /// A node, from its input.
    Node(LogicalPlan),
    /// The results of an aggregate.
    Results(LogicalPlan, Carry),
    /// The consumers of a shared subplan with random values. It is lowered once, with the most positions that any of them needs.
    Shared(LogicalPlan, Carry),
    /// The readers of the table or shared view with this name.
    Read(String, Carry),
    /// The table with this name, from the queries that write it.
    Written(String, Carry),
    /// The table `written`, from the change stream `read`: [positions that survive updates](super::stable_positions).
    Stable { read: String, written: String },
    /// The query into `written` keeps rows of the keyless changelog `read` under Flink's TTL. It needs their order within an epoch to tell a
    /// no-op update (-row, +row), which refreshes the TTL, from an insert and its delete (+row, -row).
    Renewals { read: String, written: String },
    /// A subplan below a window that must not retract rows when their `state_ttl` expires.
    Windowed(LogicalPlan, WindowInput),
    /// The left side of a temporal join is a changelog, so its [filters come after the join](crate::planner::joins::lifted_filters).
    Unfiltered(LogicalPlan),
}

/// When deduplication and OVER by event time emit, upstream of [a window under `state_ttl`](crate::planner::ttl::expiring_windows).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::planner) enum WindowInput {
    /// When the watermark passes a row; the output is append-only.
    OnWatermark,
    /// At once, with retractions. Used below a ranking, whose updates would otherwise be late for the window.
    Eager,
}

/// The demands for positions in a pipeline.
#[derive(Debug, Clone, Default)]
pub(crate) struct Demands {
    /// Those of earlier rounds, which this one meets.
    met: HashSet<Demand>,
    /// Those that have come up in this round.
    pub(in crate::planner) unmet: HashSet<Demand>,
    /// For each many-to-one, semi or anti join: the side that needs no positions.
    unordered_sides: HashMap<Join, usize>,
    /// True if this round demanded positions of such a side before finding that out. Its demands are then discarded, and it is repeated.
    has_excess: bool,
}

impl Demands {
    /// The demands that the next round has to meet; None if this round has met all.
    pub fn next_round(&self) -> Option<Demands> {
        let met = if self.has_excess { self.met.clone() } else { &self.met | &self.unmet };
        let next = Demands { met, unordered_sides: self.unordered_sides.clone(), ..Demands::default() };
        (self.has_excess || !self.unmet.is_empty()).then_some(next)
    }

    pub(in crate::planner) fn is_met(&self, demand: &Demand) -> bool {
        self.met.contains(demand)
    }

    /// The positions that the readers of table or shared view `name` need.
    pub(in crate::planner) fn of_readers(&self, name: &str) -> Carry {
        self.highest(|carry| Demand::Read(name.to_owned(), carry))
    }

    /// The positions that the sink of table `name` needs.
    pub(in crate::planner) fn of_sink(&self, name: &str) -> Carry {
        self.highest(|carry| Demand::Written(name.to_owned(), carry))
    }

    /// The tables that need stable positions from the change stream `name`.
    pub(in crate::planner) fn of_stable_positions(&self, name: &str) -> BTreeSet<&str> {
        let written = self.met.iter().filter_map(|demand| match demand {
            Demand::Stable { read, written } if table_of_source(read) == name => Some(written.as_str()),
            _ => None,
        });
        written.collect()
    }

    /// The tables that are read and written in each [`Demand::Renewals`].
    fn renewals(&self) -> impl Iterator<Item = (&str, &str)> {
        self.met.iter().filter_map(|demand| match demand {
            Demand::Renewals { read, written } => Some((read.as_str(), written.as_str())),
            _ => None,
        })
    }

    /// True if some query needs renewals from the change stream `name`.
    pub(in crate::planner) fn has_renewals_from(&self, name: &str) -> bool {
        self.renewals().any(|(read, _)| read == name)
    }

    /// True if other queries need renewals, but none that writes the table `name`.
    pub(in crate::planner) fn skips_renewals(&self, name: &str) -> bool {
        self.renewals().next().is_some() && self.renewals().all(|(_, written)| written != name)
    }

    fn highest(&self, demand: impl Fn(Carry) -> Demand) -> Carry {
        let descending = [Carry::All, Carry::RowsAndWindows, Carry::Rows];
        descending.into_iter().find(|carry| self.is_met(&demand(*carry))).unwrap_or_default()
    }
}

/// The positions that the rows of a node are to carry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::planner) enum Carry {
    #[default]
    Nothing,
    /// Those that sources give.
    Rows,
    /// Also those of results, where they cost a number for each: the time of a window, or the last position in a group of append-only rows.
    RowsAndWindows,
    /// Also the last position in a group of changing rows, for which all of these are kept.
    All,
}

/// The rule by which Flink orders rows that an ORDER BY does not tell apart.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::planner) enum Ties {
    /// The row that arrived first comes first.
    FirstArrival,
    /// As `FirstArrival`, but `ORDER BY ts DESC` keeps the row that arrived last.
    Deduplication,
}

impl Planner<'_> {
    /// Notes that positions are needed.
    pub(in crate::planner) fn demand(&mut self, demand: Demand) {
        if !self.rules.has(Old::NoPositions) && !self.demands.is_met(&demand) {
            self.demands.unmet.insert(demand);
        }
    }

    /// Runs `lower` for rows that `carry` positions.
    pub(in crate::planner) fn carrying<T>(&mut self, carry: Carry, lower: impl FnOnce(&mut Self) -> T) -> T {
        let outer = std::mem::replace(&mut self.window_options.carry, carry);
        let lowered = lower(self);
        self.window_options.carry = outer;
        lowered
    }

    /// Lowers `plan`, whose rows carry the positions that its reader needs.
    pub(crate) fn lower(&mut self, plan: &LogicalPlan, emit_final: bool) -> Result<Stream> {
        let wanted = self.window_options.carry;
        let passes_on = passes_positions_on(plan) || self.is_distinct_within_ttl(plan);
        if let LogicalPlan::Aggregate(aggregate) = plan
            && !passes_on
            && self.demands.is_met(&Demand::Results(plan.clone(), wanted))
        {
            return self
                .carrying(Carry::Nothing, |planner| planner.aggregate_with_position(aggregate, wanted, emit_final));
        }
        let of_inputs = if passes_on { wanted } else { Carry::Nothing };
        let carried = self.carry_for_all_readers(plan, of_inputs);
        let mut stream = self.carrying(carried, |planner| planner.lower_once(plan, emit_final))?;
        stream.keep_only(of_inputs);
        if let LogicalPlan::Aggregate(aggregate) = plan
            && !passes_on
        {
            if self.least_carry_for_position(aggregate, &stream).is_some_and(|least| wanted >= least) {
                self.demand(Demand::Results(plan.clone(), wanted));
            }
            self.add_window_position(&mut stream)?;
        }
        Ok(stream)
    }

    /// The positions to lower `plan` with for a reader that needs `own`. Other positions would give each reader random values of its own.
    fn carry_for_all_readers(&mut self, plan: &LogicalPlan, own: Carry) -> Carry {
        if !self.shares_random_values(plan) {
            return own;
        }
        if own != Carry::Nothing {
            self.demand(Demand::Shared(plan.clone(), own));
        }
        self.demands.highest(|carry| Demand::Shared(plan.clone(), carry)).max(own)
    }

    /// Lowers the `input` of `node`, with positions if `node` or its reader needs them.
    pub(in crate::planner) fn lower_input(
        &mut self,
        node: &LogicalPlan,
        input: &LogicalPlan,
        emit_final: bool,
    ) -> Result<Stream> {
        let carry = self.carry_for(&Demand::Node(node.clone()), Carry::Rows).max(self.window_options.carry);
        let is_eager = || self.demands.is_met(&Demand::Windowed(node.clone(), WindowInput::Eager));
        let form = self.window_options.feeds_windows.map(|form| if is_eager() { WindowInput::Eager } else { form });
        self.feeding_windows(form, |planner| planner.carrying(carry, |planner| planner.lower(input, emit_final)))
    }

    /// `carry` if an earlier round has noted `demand`.
    pub(in crate::planner) fn carry_for(&self, demand: &Demand, carry: Carry) -> Carry {
        if self.demands.is_met(demand) { carry } else { Carry::Nothing }
    }

    /// Notes that a scan of `name` needs positions, if it does.
    pub(in crate::planner) fn demand_from_scan(&mut self, name: &str) {
        if self.window_options.carry != Carry::Nothing {
            self.demand(Demand::Read(table_of_source(name).to_owned(), self.window_options.carry));
        }
    }

    /// `order`, followed by the positions of `stream` where arrival breaks its ties: if it has processing time, and by `ties` in Flink's
    /// dialect. `stream` is the input of `node`.
    pub(in crate::planner) fn with_ties_broken(
        &mut self,
        node: &LogicalPlan,
        stream: &Stream,
        order: &[SortColumn],
        ties: Option<Ties>,
    ) -> Vec<SortColumn> {
        let descending = match (self.clock_in(stream, order), ties) {
            (Some(clock), _) => clock.descending,
            (None, Some(ties)) if self.dialect == Dialect::Flink && stream.emit != Emit::Updating => {
                let is_newest_first = |sort: &SortColumn| sort.descending && stream.is_event_time(sort.column);
                ties == Ties::Deduplication && matches!(order, [sort] if is_newest_first(sort))
            }
            // Flink deduplicates only append-only rows
            (None, Some(_)) if self.dialect == Dialect::Flink && !self.rules.has(Old::PartialArrivalOrder) => false,
            (None, _) => return order.to_vec(),
        };
        self.demand(Demand::Node(node.clone()));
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
                || is_declared_key(&self.steps, streams[side].base, &join.sides[side].keys)
        };
        usize::from(
            join.kind == JoinKind::Right || (join.kind == JoinKind::Inner && is_looked_up(0) && !is_looked_up(1)),
        )
    }

    /// Records that the non-leading side of a many-to-one, semi or anti join needs no positions: they could break no tie. A new query
    /// can then reuse a keyed table's state, which was stored without them.
    pub(in crate::planner) fn note_unordered_side(&mut self, join: &Join, streams: &[Stream; 2], spec: &JoinStep) {
        let side = 1 - self.leading_side(streams, spec);
        let is_unique = key_fit(&self.steps, streams[side].base, &spec.sides[side].keys) == KeyFit::Unique;
        let breaks_ties = spec.kind == JoinKind::Full || (spec.kind.gives_pairs() && !is_unique);
        if !breaks_ties && !self.rules.has(Old::PartialArrivalOrder) {
            let is_news = self.demands.unordered_sides.insert(join.clone(), side).is_none();
            self.demands.has_excess |= is_news && self.window_options.carry != Carry::Nothing;
        }
    }

    /// The positions that each side of `join` is to carry.
    pub(in crate::planner) fn carry_of_sides(&self, join: &Join) -> [Carry; 2] {
        let unordered = self.demands.unordered_sides.get(join).copied();
        [0, 1].map(|side| if unordered == Some(side) { Carry::Nothing } else { self.window_options.carry })
    }

    /// True if a downstream step depends on row order, so that a step which sorts by event time must assign new positions.
    pub(in crate::planner) fn needs_positions_by_time(&self) -> bool {
        self.window_options.carry != Carry::Nothing && !self.rules.has(Old::PartialArrivalOrder)
    }

    /// Gives the results of windows the time of their window as a position, if their reader needs it.
    pub(in crate::planner) fn add_window_position(&mut self, stream: &mut Stream) -> Result<()> {
        // windows that grow have the same start
        let find = |wanted: Bound| {
            stream.roles.iter().position(|role| matches!(role, Role::Window(_, bound) if *bound == wanted))
        };
        let bound = [Bound::End, Bound::Time, Bound::Start].into_iter().find_map(find);
        let Some(bound) = bound.filter(|_| self.window_options.carry >= Carry::RowsAndWindows) else { return Ok(()) };
        stream.add_position(bound, PositionOf::Window)
    }
}

/// The time or the number in `column` of `rows`, as a position.
pub(in crate::planner) fn as_position(rows: &Schema, column: usize) -> Result<Expr> {
    let time = Schema::new(vec![rows.field(column).clone().with_name("time")]);
    let value = cast(cast(col("time"), DataType::Int64), Position::field().data_type().clone());
    let value = compile(&value, &DFSchema::try_from(time.clone()).map_err(from_datafusion)?, &time)?;
    value.replace_columns(|_, _| Expr::column(rows.field(column).name(), column))
}

/// True if each row of `plan` comes from one row of each input, or is a match that ends with one.
fn passes_positions_on(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(_) | LogicalPlan::RecursiveQuery(_) => false,
        LogicalPlan::Extension(extension) => {
            let node = extension.node.as_any();
            node.is::<WindowAssign>() || node.is::<StateTtl>() || node.is::<TemporalJoin>() || node.is::<MatchRows>()
        }
        _ => true,
    }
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
                Role::Position(PositionOf::EventTime | PositionOf::Row | PositionOf::JoinedRow) => Carry::Rows,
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
