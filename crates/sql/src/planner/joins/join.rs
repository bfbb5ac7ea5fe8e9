//! Lowers `JOIN`, `IN` and `EXISTS`: to a join in windows, with a bounded table, or over collections.

use super::interval;
use crate::names::time::clock::marks::computes_marks;
use crate::names::time::clock::temporal::has_temporal_filter;
use crate::names::values::compile::compile;
use crate::names::values::row_key::row_key;
use crate::planner::analytic::rank::place_of;
use crate::planner::collect::one_row;
use crate::planner::requirements::Carry;
use crate::planner::stream::{Bound, Place, Role, Stream};
use crate::planner::windows::assign_windows;
use crate::planner::{Needs, Planner, bare, collect_needs};
use crate::queries::multiset::{Multiset, SetOperation};
use crate::text::settings::Dialect;
use arrow::datatypes::{DataType, Field, FieldRef, Metadata, Schema};
use datafusion_common::{Column, DFSchema, JoinConstraint, JoinType, NullEquality, ScalarValue, TableReference};
use datafusion_expr::Expr as Logical;
use datafusion_expr::logical_plan::{Join, LogicalPlan};
use highwater_core::error::{Error, Result};
use highwater_plan::expr::from_datafusion;
use highwater_plan::{
    Action, Emit, Expiry, Input, JoinCondition, JoinKind, JoinScope, JoinSide, JoinStep, Old, StepId, TimeBounds,
    WindowBounds,
};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Planner<'_> {
    pub(in crate::planner) fn join(&mut self, join: &Join, emit_final: bool) -> Result<Stream> {
        let (kind, turned) = kind_of(join);
        // the optimiser has added conditions for what NULL means in NOT IN
        self.join_as(join, kind, turned, emit_final)
    }

    /// `INTERSECT ALL` and `EXCEPT ALL`.
    pub(in crate::planner) fn multiset(&mut self, node: &Multiset, emit_final: bool) -> Result<Stream> {
        let sides = [self.as_keys(&node.left)?, self.as_keys(&node.right)?];
        let [left, right] = sides.each_ref().map(|side| side.schema().columns().into_iter().map(Logical::Column));
        let rows = Join::try_new(
            Arc::clone(&sides[0]),
            Arc::clone(&sides[1]),
            left.zip(right).collect(),
            None,
            JoinType::LeftSemi,
            JoinConstraint::On,
            NullEquality::NullEqualsNull,
            false,
        );
        let kind = match node.operation {
            SetOperation::Common => JoinKind::Common,
            SetOperation::Excess => JoinKind::Excess,
        };
        self.join_as(&rows.map_err(from_datafusion)?, kind, false, emit_final)
    }

    /// Lowers a join of `kind`. `turned` is true if the left side of that kind is the right one of the plan.
    fn join_as(&mut self, join: &Join, kind: JoinKind, turned: bool, emit_final: bool) -> Result<Stream> {
        let filter = join.filter.as_ref().filter(|filter| !is_true(filter));
        let mut nulls_equal = join.null_equality == NullEquality::NullEqualsNull;
        let mut plans: [&LogicalPlan; 2] = [&join.left, &join.right];
        let mut on: Vec<[&Logical; 2]> = join.on.iter().map(|(left, right)| [left, right]).collect();
        if turned {
            plans.reverse();
            on.iter_mut().for_each(|pair| pair.reverse());
        }
        let table = self.table_side(&plans, kind, emit_final);
        let fed_join = std::mem::replace(&mut self.query.feeds_join, table.is_none());
        let carry = self.carry_of_sides(join, kind, self.query.context.carry);
        let streams = self.lower_sides(&plans, carry, table, emit_final);
        self.query.feeds_join = fed_join;
        let mut streams = streams?;
        if !kind.gives_pairs() {
            streams[1].keep_only(Carry::Nothing);
        }
        let only_appends = streams.iter().all(|stream| stream.emit != Emit::Updating);
        // the hash join with a bounded table has no null-safe equality, so it compares row-encoded keys, which are never NULL
        let encoded: Vec<[Logical; 2]>;
        if nulls_equal
            && (kind == JoinKind::Inner
                || (matches!(kind, JoinKind::Semi | JoinKind::Anti) && self.joins_in_batch(emit_final)))
            && only_appends
            && table.is_some()
            && !self.rules.has(Old::DataFusionKeys)
        {
            let encode =
                |pair: &[&Logical; 2]| [0, 1].map(|side| row_key(vec![self.as_key(pair[side], plans[side].schema())]));
            encoded = on.iter().map(encode).collect();
            on = encoded.iter().map(|pair| pair.each_ref()).collect();
            nulls_equal = false;
        }
        let append_only = !nulls_equal && only_appends;
        let windows = windows_of(&streams, &plans, &on)
            .filter(|ids| !ids.iter().any(|id| self.windows[*id].emits_changes))
            .filter(|[left, right]| append_only && self.windows[*left].local == self.windows[*right].local);
        let matching = match (windows, table.filter(|table| append_only && !emits_unmatched(kind, *table))) {
            (Some(windows), _) => Matching::InWindows(windows),
            (None, Some(table)) => Matching::WithTable(table),
            // a scalar subquery joins without a condition
            (None, None) if on.is_empty() && is_value(plans[1]) && !one_row(plans[1]) => {
                return Err(Error::invalid(
                    "a scalar subquery must return at most one row, and this one may return several",
                )
                .help("aggregate it, as in (SELECT max(x) FROM …), or take its first row: ORDER BY … LIMIT 1"));
            }
            // without a key each row is compared with all rows of the other side
            (None, None) => Matching::Always,
        };
        let sides = join_sides(self, &mut streams, &plans, &on, kind, matching)?;
        // an inner join over collections applies its filter after the join
        let behind = matches!(matching, Matching::Always) && kind == JoinKind::Inner;
        let condition = match filter {
            Some(filter) if !behind => Some(condition(filter, &streams, &plans)?),
            _ => None,
        };
        for stream in &mut streams {
            self.materialize(stream)?;
        }
        let scope =
            if let Matching::WithTable(table) = matching { JoinScope::WithTable { table } } else { JoinScope::Always };
        let join_spec = JoinStep { kind, scope, sides, condition, nulls_equal };
        self.note_unordered_side(join, &streams, &join_spec);
        let is_interval_join =
            matches!(matching, Matching::Always) && self.time_bounds(join, kind, &streams, &plans).is_some();
        self.note_join(join, &plans, &streams, is_interval_join, emit_final);
        match matching {
            Matching::InWindows(ids) => {
                let mut stream = self.join_in_windows(&mut streams, join_spec, ids);
                self.add_window_position(&mut stream)?;
                Ok(stream)
            }
            Matching::WithTable(table) => Ok(self.join_with_table(&mut streams, join_spec, table)),
            Matching::Always => {
                self.share_equal_sides(&mut streams);
                let open = self.open_windows_of_join(
                    &streams,
                    &join_spec,
                    table.filter(|table| !emits_unmatched(kind, *table)),
                );
                let joined = match self.time_bounds(join, kind, &streams, &plans) {
                    _ if open.iter().any(Option::is_some) => self.join_open_windows(&mut streams, join_spec, open),
                    Some(time_bounds) => {
                        let searches = !self.rules.has(Old::IntervalJoinOfCollections);
                        let is_only_bounds = |filter| {
                            interval::is_only_bounds(filter, &streams, &plans)
                                && interval::between(filter, &streams, &plans).is_some()
                        };
                        let is_implied = searches && filter.is_some_and(is_only_bounds);
                        let condition = join_spec.condition.filter(|_| !is_implied);
                        self.interval_join(&streams, JoinStep { condition, ..join_spec }, time_bounds)
                    }
                    None => self.join_always(&mut streams, join_spec),
                };
                let mut conditions = join.on.iter().map(|(left, _)| left).chain(filter);
                let mut stream = joined.inspect_err(|_| self.query.error_location = conditions.find_map(place_of))?;
                if let Some(filter) = filter.filter(|_| behind) {
                    self.filter(&mut stream, filter, &join.schema)?;
                }
                Ok(stream)
            }
        }
    }

    /// The bounds of `join`, if it is an interval join.
    fn time_bounds(
        &self,
        join: &Join,
        kind: JoinKind,
        streams: &[Stream; 2],
        plans: &[&LogicalPlan; 2],
    ) -> Option<TimeBounds> {
        if kind == JoinKind::Mark || kind.is_multiset() || streams.iter().any(|stream| stream.emit == Emit::Updating) {
            return None;
        }
        // An interval join drops late rows. Where the default dialect can keep all rows, equal times and keys with NULL leave it at that.
        let takes_all_forms = !self.rules.has(Old::IntervalJoinOfCollections)
            && (self.env.dialect == Dialect::Flink || streams.iter().any(|stream| self.lacks_bound(stream)));
        let filter =
            join.filter.as_ref().filter(|_| takes_all_forms || join.null_equality != NullEquality::NullEqualsNull);
        filter.and_then(|filter| interval::between(filter, streams, plans)).or_else(|| {
            let keys = join.on.iter().filter(|_| takes_all_forms && !join.null_aware);
            let mut ranges =
                keys.map(|(left, right)| left.clone().gt_eq(right.clone()).and(left.clone().lt_eq(right.clone())));
            ranges.find_map(|range| interval::between(&range, streams, plans))
        })
    }

    /// The side that is a table to be read whole first: the right one, if both could be.
    fn table_side(&self, plans: &[&LogicalPlan; 2], kind: JoinKind, emit_final: bool) -> Option<usize> {
        // beside an input with event time, a join may have windows or a time to live
        let in_batch =
            self.joins_in_batch(emit_final) && plans.iter().all(|plan| self.reads_only_tables(plan, emit_final));
        let is_table = |side: &usize| {
            if in_batch { !collects(plans[*side], true) } else { self.is_table(plans[*side], emit_final) }
        };
        let tables: Vec<usize> = [1, 0].into_iter().filter(is_table).collect();
        tables.iter().find(|table| !emits_unmatched(kind, **table)).or(tables.first()).copied()
    }

    /// Lowers both sides, which `carry` positions. `table` is the one that is read whole first, if there is one.
    fn lower_sides(
        &mut self,
        plans: &[&LogicalPlan; 2],
        carry: [Carry; 2],
        table: Option<usize>,
        emit_final: bool,
    ) -> Result<[Stream; 2]> {
        let lower = |planner: &mut Self, side: usize, emit_final| {
            planner.carrying(carry[side], |planner| planner.lower(plans[side], emit_final))
        };
        let mut streams = match table {
            // aggregates of the table emit only at its end, if the other side is not a changelog
            Some(table) => {
                let probe = lower(self, 1 - table, emit_final)?;
                let waits = probe.emit != Emit::Updating && self.can_emit_final(plans[table]);
                let looked_up = lower(self, table, emit_final || waits)?;
                if table == 1 { [probe, looked_up] } else { [looked_up, probe] }
            }
            None => [lower(self, 0, emit_final)?, lower(self, 1, emit_final)?],
        };
        streams.iter_mut().try_for_each(|stream| assign_windows(self, stream))?;
        Ok(streams)
    }

    /// Adds a join of rows in the same window. `ids` are the numbers of the windows of each side.
    fn join_in_windows(&mut self, streams: &mut [Stream; 2], join_spec: JoinStep, ids: [usize; 2]) -> Stream {
        let scope = JoinScope::InWindows([0, 1].map(|side| {
            let [start, end] = streams[side].bounds_of(ids[side]);
            let known = "the join equates both bounds";
            WindowBounds { start: start.expect(known), end: end.expect(known) }
        }));
        self.add_branches(streams);
        let id = self.windows.add(self.windows[ids[0]]);
        let stream = self.join_step(streams, JoinStep { scope, ..join_spec }, None, |side, role| match role {
            Role::Window(of, bound) if of == ids[side] => Role::Window(id, bound),
            _ => Role::None,
        });
        self.close_windows(stream.base, id);
        stream
    }

    /// Adds a join of all rows of one side with those of side `table`, which is read whole first.
    fn join_with_table(&mut self, streams: &mut [Stream; 2], mut join_spec: JoinStep, table: usize) -> Stream {
        let probe_side = 1 - table;
        let place = streams[probe_side].place;
        join_spec.sides[probe_side].output.extend(place);
        let before = join_spec.sides[..=probe_side].iter().map(|side| side.output.len()).sum::<usize>();
        let place = place.map(|_| before - 1);
        let mut stream = self.join_step(streams, join_spec, None, |side, role| match side {
            // the watermark starts only when the table has ended, so rows that waited for that are not late
            _ if side != table => role,
            _ => Role::None,
        });
        stream.late = std::mem::take(&mut streams[probe_side].late);
        stream.place = place;
        stream.columns.retain(|column| Some(*column) != place.map(Place::Row));
        stream
    }

    /// Makes both sides of a join of a table with itself read one projection, if theirs are equal. They also share one where nothing has to
    /// be projected, and the state of the join must not depend on what other queries read.
    fn share_equal_sides(&mut self, streams: &mut [Stream; 2]) {
        let [left, right] = streams;
        let (one, other) = (&self.steps[left.base], &self.steps[right.base]);
        let equal = match (&one.action, &other.action) {
            (Action::Transform(stages), Action::Transform(others)) => {
                // distinct volatile calls have the same Debug text, but must not be merged
                (self.rules.has(Old::RepeatedRandomCalls) || !stages.iter().any(highwater_plan::is_volatile))
                    && one.inputs == other.inputs
                    && one.schema == other.schema
                    && format!("{stages:?}") == format!("{others:?}")
            }
            _ => false,
        };
        if equal && left.base != right.base && right.base + 1 == self.steps.len() {
            self.steps.pop();
            right.base = left.base;
            (left.exclusive, right.exclusive) = (false, false);
        }
    }

    /// Adds a join of all rows of both sides, over collections.
    pub(in crate::planner) fn join_always(&mut self, streams: &mut [Stream; 2], join_spec: JoinStep) -> Result<Stream> {
        let what = match join_spec.kind {
            kind if kind.is_multiset() => kind.name().to_uppercase(),
            JoinKind::Mark => "an IN or EXISTS subquery".to_owned(),
            JoinKind::Anti => "an anti join without windows".to_owned(),
            kind => format!("a {} without windows", kind.name()),
        };
        let forgets_after = [0, 1].map(|side| self.forgets_after(&streams[side]));
        let forgets = forgets_after.iter().any(Option::is_some);
        let mut inputs = Vec::new();
        for (side, stream) in streams.iter_mut().enumerate() {
            self.warn_of_forgotten_keys(stream);
            let input = if forgets {
                Input {
                    from: self.forgetting_join_input(stream, join_spec.route(side), &what)?,
                    route: join_spec.route(side),
                }
            } else {
                self.collection_edge(stream, &join_spec.sides[side].keys, &what)?
            };
            stream.emit = self.steps[input.from].emit;
            inputs.push(input);
        }
        let updating = streams.iter().any(|stream| stream.emit == Emit::Updating);
        let retracts = !matches!(join_spec.kind, JoinKind::Inner | JoinKind::Semi | JoinKind::Common);
        let emit = if updating || retracts { Emit::Updating } else { Emit::Append };
        let scope = if forgets { JoinScope::Remembered } else { JoinScope::Always };
        let joined = self.join_step(streams, JoinStep { scope, ..join_spec }, Some((inputs, emit)), |_, _| Role::None);
        self.steps[joined.base].expiry = forgets.then_some(Expiry::Forget(forgets_after));
        Ok(joined)
    }

    /// Adds the join's step. `edges` are its inputs and how it emits, if they are not the usual ones. `role` maps the role of a column,
    /// given its side, to that in the result.
    pub(crate) fn join_step(
        &mut self,
        streams: &[Stream; 2],
        mut join_spec: JoinStep,
        edges: Option<(Vec<Input>, Emit)>,
        role: impl Fn(usize, Role) -> Role,
    ) -> Stream {
        let kind = join_spec.kind;
        let (retention, hidden_times) =
            self.carry_retention(streams, &mut join_spec, edges.as_ref().map(|(inputs, _)| &inputs[0]));
        self.warn_of_stale_clock(streams, &join_spec);
        let is_regular = matches!(join_spec.scope, JoinScope::Interval(_) | JoinScope::Always | JoinScope::Remembered);
        let mut fields: Vec<FieldRef> = Vec::new();
        let mut roles = Vec::new();
        for (side, of_side) in streams.iter().enumerate() {
            // rows without a match on this side have NULL in its columns
            let optional = kind.gives_pairs() && kind.gives_unmatched(1 - side);
            for &row in &join_spec.sides[side].output {
                let mut field = of_side.rows.fields()[row].as_ref().clone();
                if is_regular && fields.iter().any(|other| other.name() == field.name()) {
                    field = field.clone().with_name(format!("right.{}", field.name()));
                }
                let nullable = field.is_nullable() || optional;
                fields.push(Arc::new(field.with_nullable(nullable)));
                roles.push(match of_side.roles[row] {
                    Role::Position(of) => self.joined_position(streams, &join_spec, side, of),
                    _ if optional => Role::None,
                    Role::Clock => Role::Clock,
                    other => role(side, other),
                });
            }
        }
        if kind == JoinKind::Mark {
            fields.push(Arc::new(Field::new("mark", DataType::Boolean, false)));
            roles.push(Role::None);
        }
        // over a changelog this step is always a left join, so its kind would misname an inner join
        let finds_versions = matches!(join_spec.scope, JoinScope::AsOf(_)) && streams[0].emit == Emit::Updating;
        let mut name = if finds_versions { "find versions" } else { kind.name() }.to_owned();
        let keys: Vec<&str> =
            join_spec.sides[0].keys.iter().map(|key| streams[0].rows.field(*key).name().as_str()).collect();
        if !keys.is_empty() {
            name.push_str(&format!(" by {}", keys.join(", ")));
        }
        name.push_str(match join_spec.scope {
            JoinScope::InWindows(_) => " in windows of its inputs",
            JoinScope::WithTable { .. } => " with a table",
            JoinScope::AsOf(_) => " as of event time",
            JoinScope::Interval(_) | JoinScope::Always | JoinScope::Remembered => "",
        });
        let (inputs, emit) = edges.unwrap_or_else(|| {
            let inputs = streams.iter().enumerate();
            let inputs = inputs.map(|(side, stream)| Input { from: stream.base, route: join_spec.route(side) });
            (inputs.collect(), Emit::Append)
        });
        let rows = Arc::new(Schema::new(fields));
        let base = self.step(name, Action::Join(Arc::new(join_spec)), inputs, Arc::clone(&rows), emit);
        let mut stream = Stream::of_step(base, rows, emit);
        stream.roles = roles;
        stream.hide_positions();
        stream.retention = retention;
        stream.hide(hidden_times);
        stream
    }

    /// True if the input of `plan` ends and has no event time, so a join may wait for all its rows.
    pub(in crate::planner) fn is_table(&self, plan: &LogicalPlan, emit_final: bool) -> bool {
        !collects(plan, false) && self.reads_only_tables(plan, emit_final)
    }

    /// True if only the final result of a join is read, in any order.
    pub(in crate::planner) fn joins_in_batch(&self, emit_final: bool) -> bool {
        emit_final
            && self.query.context.carry == Carry::Nothing
            && self.query.rounds.is_empty()
            && !self.rules.has(Old::FewerTableJoins)
    }

    fn reads_only_tables(&self, plan: &LogicalPlan, emit_final: bool) -> bool {
        let mut needs = Needs::new();
        collect_needs(plan, &mut needs);
        needs.into_keys().all(|name| {
            self.tables
                .readers
                .get(&(name, emit_final))
                .is_some_and(|reader| self.ends_without_time(reader.stream.base))
        })
    }

    fn ends_without_time(&self, id: StepId) -> bool {
        let sources = &self.steps.properties(id).sources;
        sources.unbounded.is_none() && !sources.has_event_time && !sources.has_clock
    }

    /// True if the aggregates in `plan`, whose input ends, can emit only at the end.
    fn can_emit_final(&self, plan: &LogicalPlan) -> bool {
        let mut needs = Needs::new();
        collect_needs(plan, &mut needs);
        needs.into_keys().all(|name| self.tables.readers.contains_key(&(name, true)))
    }
}

/// The kind of `join`, and whether the left side of that kind is the right one of the plan.
pub(in crate::planner) fn kind_of(join: &Join) -> (JoinKind, bool) {
    match join.join_type {
        JoinType::Inner => (JoinKind::Inner, false),
        JoinType::Left => (JoinKind::Left, false),
        JoinType::Right => (JoinKind::Right, false),
        JoinType::Full => (JoinKind::Full, false),
        JoinType::LeftSemi => (JoinKind::Semi, false),
        JoinType::RightSemi => (JoinKind::Semi, true),
        JoinType::LeftAnti => (JoinKind::Anti, false),
        JoinType::RightAnti => (JoinKind::Anti, true),
        JoinType::LeftMark => (JoinKind::Mark, false),
        JoinType::RightMark => (JoinKind::Mark, true),
    }
}

/// True for a scalar subquery, recognised by the alias that the optimiser gives it.
fn is_value(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::SubqueryAlias(alias) if alias.alias.table().starts_with("__scalar_sq"))
}

/// True for a condition that is always true.
fn is_true(expr: &Logical) -> bool {
    matches!(expr, Logical::Literal(ScalarValue::Boolean(Some(true)), _))
}

/// True if `plan` contains steps over collections. Joins do not count `in_batch`, where most of them have a table.
fn collects(plan: &LogicalPlan, in_batch: bool) -> bool {
    let is_collection = match plan {
        LogicalPlan::Join(_) => !in_batch,
        other => matches!(other, LogicalPlan::Window(_) | LogicalPlan::Limit(_) | LogicalPlan::RecursiveQuery(_)),
    };
    let follows_clock = matches!(plan, LogicalPlan::Filter(filter) if has_temporal_filter(&filter.predicate));
    is_collection
        || follows_clock
        || computes_marks(plan)
        || Multiset::of(plan).is_some()
        || plan.inputs().into_iter().any(|input| collects(input, in_batch))
}

/// Scope of a join: the rows of two inputs that can match.
#[derive(Clone, Copy)]
enum Matching {
    /// Rows in the same window. These are the numbers of the windows of each side.
    InWindows([usize; 2]),
    /// All rows, where the side with this index is a table that is read whole first.
    WithTable(usize),
    /// All rows that there are, over collections.
    Always,
}

/// True if the join emits rows of side `table` that have no match: they would have to wait for the end of the other side.
fn emits_unmatched(kind: JoinKind, table: usize) -> bool {
    kind.gives_unmatched(table) || (!kind.gives_pairs() && table == 0)
}

/// The keys of both sides, which `on` equates, and the columns that each gives to the join. Drops unused columns.
fn join_sides(
    planner: &Planner,
    streams: &mut [Stream; 2],
    plans: &[&LogicalPlan; 2],
    on: &[[&Logical; 2]],
    kind: JoinKind,
    matching: Matching,
) -> Result<[JoinSide; 2]> {
    for (side, stream) in streams.iter_mut().enumerate() {
        stream.compact_except(&match matching {
            Matching::InWindows(ids) => stream.bounds_of(ids[side]).into_iter().flatten().collect(),
            Matching::WithTable(_) | Matching::Always => BTreeSet::new(),
        });
    }
    let mut keys = [Vec::new(), Vec::new()];
    for (side, keys) in keys.iter_mut().enumerate() {
        let values: Vec<&Logical> = on.iter().map(|pair| pair[side]).collect();
        let (stream, schema) = (&mut streams[side], plans[side].schema());
        // the rows of a set operation are its keys, and are normalised already
        *keys = if kind.is_multiset() {
            stream.with_values(&values, schema)?
        } else {
            planner.with_keys(stream, &values, schema)?
        };
    }
    let of_windows = |pair: usize| match matching {
        Matching::InWindows(ids) => (0..2).all(|side| streams[side].window_of(keys[side][pair]) == Some(ids[side])),
        Matching::WithTable(_) | Matching::Always => false,
    };
    let again = |pair: usize| (0..pair).any(|before| (0..2).all(|side| keys[side][before] == keys[side][pair]));
    let different: Vec<usize> = (0..on.len()).filter(|pair| !of_windows(*pair) && !again(*pair)).collect();
    for &pair in &different {
        let [left, right] = [0, 1].map(|side| streams[side].rows.field(keys[side][pair]).data_type().clone());
        if left != right {
            return Err(Error::internal(format!("a join of {left} with {right}")));
        }
    }
    Ok([0, 1].map(|side| {
        let keys = different.iter().map(|pair| keys[side][*pair]).collect();
        let output = if kind.gives_pairs() || side == 0 { streams[side].passed_on() } else { Vec::new() };
        JoinSide { keys, output }
    }))
}

/// The windows of both sides whose starts and ends the join equates, if there are any.
fn windows_of(streams: &[Stream; 2], plans: &[&LogicalPlan; 2], on: &[[&Logical; 2]]) -> Option<[usize; 2]> {
    let role = |side: usize, expr: &Logical| {
        let column = bare(expr).and_then(|column| plans[side].schema().maybe_index_of_column(column))?;
        match streams[side].columns[column] {
            Place::Row(row) => Some(streams[side].roles[row]),
            Place::Window(_) => None,
        }
    };
    let mut equal: BTreeSet<([usize; 2], bool)> = BTreeSet::new();
    for [left, right] in on {
        if let (Some(Role::Window(left, a)), Some(Role::Window(right, b))) = (role(0, left), role(1, right))
            && a == b
            && a != Bound::Time
        {
            equal.insert(([left, right], a == Bound::Start));
        }
    }
    let both = |ids: &[usize; 2]| equal.contains(&(*ids, true)) && equal.contains(&(*ids, false));
    equal.iter().map(|(ids, _)| *ids).find(both)
}

/// Compiles the condition that matches must meet beyond equal keys. It reads columns of both inputs.
pub(in crate::planner) fn condition(
    filter: &Logical,
    streams: &[Stream; 2],
    plans: &[&LogicalPlan; 2],
) -> Result<JoinCondition> {
    let mut reads = Vec::new();
    let mut fields: Vec<(Option<TableReference>, FieldRef)> = Vec::new();
    for side in 0..2 {
        for (index, (qualifier, field)) in plans[side].schema().iter().enumerate() {
            let column = Column::from((qualifier, field));
            // the optimiser refers to the fields of a ROW that it has extracted without their table's name
            let is_read =
                [Column::from_name(field.name()), column].iter().any(|name| filter.column_refs().contains(name));
            if let (true, Place::Row(row)) = (is_read, streams[side].columns[index]) {
                reads.push((side, row));
                fields.push((qualifier.cloned(), Arc::clone(field)));
            }
        }
    }
    let schema = DFSchema::new_with_metadata(fields, Metadata::new()).map_err(from_datafusion)?;
    let name = |(index, field): (usize, &FieldRef)| {
        let twice = schema.fields().iter().filter(|other| other.name() == field.name()).count() > 1;
        let side = if reads[index].0 == 0 { "left" } else { "right" };
        if twice {
            field.as_ref().clone().with_name(format!("{side}.{}", field.name()))
        } else {
            field.as_ref().clone()
        }
    };
    let rows = Arc::new(Schema::new(schema.fields().iter().enumerate().map(name).collect::<Vec<_>>()));
    Ok(JoinCondition { expr: compile(filter, &schema, &rows)?, reads, schema: rows })
}
