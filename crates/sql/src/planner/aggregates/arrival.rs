//! Aggregates that need the positions of their rows: for `first_value`, `last_value`, `string_agg` and `array_agg`, or to give each group
//! the position of its last row.

use crate::planner::order::ordered::has_map;
use crate::planner::requirements::{Carry, Requirement};
use crate::planner::state::Context;
use crate::planner::stream::{Place, PositionOf, Role, Stream};
use crate::planner::{Planner, unaliased};
use crate::queries::arrival::{ORDERED, has_no_order, with_order};
use arrow::datatypes::{Field, Fields, Metadata};
use datafusion_common::{Column, DFSchema};
use datafusion_expr::expr::{AggregateFunction, AggregateFunctionParams, NullTreatment, Sort};
use datafusion_expr::logical_plan::{Aggregate, EmptyRelation, LogicalPlan};
use datafusion_expr::{Expr as Logical, ExprSchemable};
use datafusion_functions_aggregate::expr_fn::{max, min};
use highwater_core::error::Result;
use highwater_functions::{Gathering, first_seen};
use highwater_plan::expr::from_datafusion;
use highwater_plan::{Action, Emit, Position};
use std::sync::Arc;

impl Planner<'_> {
    /// Lowers `aggregate` with the positions of its rows as the ORDER BY of the calls that need one. None if it has no such call.
    pub(in crate::planner) fn aggregate_by_arrival(
        &mut self,
        aggregate: &Aggregate,
        emit_final: bool,
    ) -> Result<Option<Stream>> {
        if !self.needs_order(aggregate) {
            return Ok(None);
        }
        let (stream, ordered, _) = self.input_with_order(aggregate, Carry::All, emit_final)?;
        self.aggregate(stream, &ordered, emit_final).map(Some)
    }

    /// Lowers `aggregate` over `stream` so that the order of the input breaks the ties of its calls, in the default dialect.
    pub(in crate::planner) fn aggregate_in_input_order(
        &mut self,
        stream: Stream,
        aggregate: &Aggregate,
        emit_final: bool,
    ) -> Result<Stream> {
        if !self.follows_input_order() || !aggregate.aggr_expr.iter().any(has_ties) {
            return self.aggregate(stream, aggregate, emit_final);
        }
        if self.input_order_breaks_ties(&stream) {
            self.require(Requirement::TiedInput(LogicalPlan::Aggregate(aggregate.clone())));
        }
        let order = stream.positions();
        let (stream, ordered, _) = self.with_order_as_columns(stream, aggregate, &order)?;
        self.aggregate(stream, &ordered, emit_final)
    }

    /// True if the result of a call in `aggregate` depends on the order of arrival.
    pub(in crate::planner) fn needs_order(&self, aggregate: &Aggregate) -> bool {
        let needs_order = |call: &Logical| has_no_order(call, ORDERED) || gathering_of(call).is_some();
        self.follows_flink() && aggregate.aggr_expr.iter().any(needs_order)
    }

    /// The least that a reader must ask for to get positions with the `results` of `aggregate`. None if their windows order them, or if
    /// there is only one.
    pub(in crate::planner) fn least_carry_for_position(
        &self,
        aggregate: &Aggregate,
        results: &Stream,
    ) -> Option<Carry> {
        if aggregate.group_expr.is_empty() || results.roles.iter().any(|role| matches!(role, Role::Window(..))) {
            return None;
        }
        Some(match &self.steps[results.base].action {
            Action::Aggregate(spec) if spec.present.is_none() => Carry::RowsAndWindows,
            _ => Carry::All,
        })
    }

    /// Lowers `aggregate` so that each result has the position of the last row of its group. That of a DISTINCT has the first one,
    /// and so has one for `ON CONFLICT DO NOTHING`.
    pub(in crate::planner) fn aggregate_with_position(
        &mut self,
        aggregate: &Aggregate,
        wanted: Carry,
        emit_final: bool,
    ) -> Result<Stream> {
        let (stream, ordered, order) = self.input_with_order(aggregate, wanted, emit_final)?;
        let is_position =
            |column: &Logical| column.get_type(ordered.input.schema()).is_ok_and(|kind| Position::is_type(&kind));
        let Some(position) = order.into_iter().find(is_position) else {
            return self.aggregate(stream, &ordered, emit_final);
        };
        let is_distinct = aggregate.aggr_expr.is_empty();
        let never_changes = is_distinct && stream.emit != Emit::Updating && self.inherited_retention(&stream).is_none();
        let position =
            if is_distinct || self.query.context.keeps_first_rows_of.is_some() { min(position) } else { max(position) };
        let calls = ordered.aggr_expr.into_iter().chain([position]).collect();
        let last = DFSchema::from_unqualified_fields(vec![Position::field()].into(), Metadata::new());
        let last = last.and_then(|last| aggregate.schema.join(&last));
        let extended = last.and_then(|schema| {
            Aggregate::try_new_with_schema(ordered.input, ordered.group_expr, calls, Arc::new(schema))
        });
        let mut results = self.aggregate(stream, &extended.map_err(from_datafusion)?, emit_final)?;
        if never_changes && results.emit == Emit::Updating {
            results.emit = Emit::Append;
            self.steps[results.base].emit = Emit::Append;
        }
        if let Some(Place::Row(row)) = results.columns.pop() {
            results.roles[row] = Role::Position(PositionOf::Row);
        }
        Ok(results)
    }

    /// What `aggregate` asks of its input, if it reads positions and its own reader needs `carry`.
    pub(in crate::planner) fn context_of_ordered_input(&self, aggregate: &Aggregate, carry: Carry) -> Context {
        if self.needs_order(aggregate) {
            Context { carry: Carry::All, keeps_first_rows_of: None, ..self.query.context }
        } else {
            Context { carry, ..self.query.context }
        }
    }

    /// Lowers the input of `aggregate` with its positions as further columns. Also returns the aggregate over that, and these columns.
    fn input_with_order(
        &mut self,
        aggregate: &Aggregate,
        carry: Carry,
        emit_final: bool,
    ) -> Result<(Stream, Aggregate, Vec<Logical>)> {
        let inner = self.context_of_ordered_input(aggregate, carry);
        let outer = std::mem::replace(&mut self.query.context, inner);
        let earlier_scans = self.query.ordered_scans.len();
        let stream = self.lower(&aggregate.input, emit_final);
        if stream.is_err() && self.needs_order(aggregate) {
            // The next pass may succeed. In stored checkpoints these scans then have positions, even on the unique side of a join.
            for name in self.query.ordered_scans.split_off(earlier_scans) {
                self.require(Requirement::OrderedScan(name, Carry::All));
            }
        }
        self.query.context = outer;
        let stream = stream?;
        let mut order = stream.positions();
        if order.is_empty() {
            // the rows of a custom operator have no positions
            order.extend(stream.roles.iter().position(|role| *role == Role::Time));
        }
        self.with_order_as_columns(stream, aggregate, &order)
    }

    /// Makes the hidden columns `order` of `stream` further columns of the query. Returns the same as [`Planner::input_with_order`].
    fn with_order_as_columns(
        &self,
        mut stream: Stream,
        aggregate: &Aggregate,
        order: &[usize],
    ) -> Result<(Stream, Aggregate, Vec<Logical>)> {
        // as columns of the query, positions pass all rewrites of the aggregate like any other argument
        stream.keep_only(Carry::Nothing);
        stream.columns.extend(order.iter().copied().map(Place::Row));
        let field = |(n, row): (usize, &usize)| Field::clone(stream.rows.field(*row)).with_name(format!("arrival {n}"));
        let added: Fields = order.iter().enumerate().map(field).collect();
        let order: Vec<Logical> = added.iter().map(|field| Logical::Column(Column::from_name(field.name()))).collect();
        let schema = DFSchema::from_unqualified_fields(added, Metadata::new());
        let schema = schema.and_then(|added| aggregate.input.schema().join(&added)).map_err(from_datafusion)?;
        let mut calls = aggregate.aggr_expr.clone();
        if self.follows_flink() {
            calls = calls.into_iter().map(|call| in_order(call, &order, &schema)).collect::<Result<_>>()?;
        } else if self.follows_input_order() {
            calls = with_ties_broken(calls, if self.input_order_breaks_ties(&stream) { &order } else { &[] }, &schema)?;
        }
        // the input stands for rows that are lowered already
        let input = LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, schema: Arc::new(schema) });
        let (keys, results) = (aggregate.group_expr.clone(), Arc::clone(&aggregate.schema));
        let ordered = Aggregate::try_new_with_schema(Arc::new(input), keys, calls, results).map_err(from_datafusion)?;
        Ok((stream, ordered, order))
    }
}

/// The parameters of `call`, if it is an order-sensitive aggregate whose result depends on how ties are broken.
fn tied_parameters(call: &mut Logical) -> Option<&mut AggregateFunctionParams> {
    match call {
        Logical::Alias(alias) => tied_parameters(&mut alias.expr),
        Logical::AggregateFunction(AggregateFunction { func, params }) if !params.distinct => {
            // Without an ORDER BY, `first_value` is refused.
            let is_collected = matches!(func.name(), "array_agg" | "string_agg");
            (is_collected || ORDERED.contains(&func.name()) && !params.order_by.is_empty()).then_some(params)
        }
        _ => None,
    }
}

fn has_ties(call: &Logical) -> bool {
    tied_parameters(&mut call.clone()).is_some()
}

/// `calls` with the `positions` of rows after each ORDER BY. Without any, the values of all calls take their place, so that the elements
/// of their results still line up.
fn with_ties_broken(mut calls: Vec<Logical>, positions: &[Logical], schema: &DFSchema) -> Result<Vec<Logical>> {
    let tied = Vec::from_iter(calls.iter_mut().filter_map(tied_parameters).map(|params| params.clone()));
    for call in calls.iter_mut().filter(|_| !positions.is_empty() || tied.len() > 1) {
        let name = call.schema_name().to_string();
        let Some(params) = tied_parameters(call) else { continue };
        let is_time = |sort: &&Sort| sort.expr.get_type(schema).is_ok_and(|kind| kind.is_temporal());
        let is_ascending = params.order_by.iter().rfind(is_time).is_none_or(|time| time.asc);
        let values = tied.iter().filter(|other| other.filter == params.filter).filter_map(|other| other.args.first());
        let values = values.filter(|value| value.get_type(schema).is_ok_and(|kind| !has_map(&kind)));
        let keys = if positions.is_empty() { values.cloned().collect() } else { positions.to_vec() };
        params.order_by.extend(keys.into_iter().map(|key| Sort::new(key, is_ascending, false)));
        *call = std::mem::take(call).alias_if_changed(name).map_err(from_datafusion)?;
    }
    Ok(calls)
}

/// `call` so that it takes its rows in `order`, if its result depends on one. `schema` has the columns of the rows.
fn in_order(call: Logical, order: &[Logical], schema: &DFSchema) -> Result<Logical> {
    let (Some(gathering), Logical::AggregateFunction(distinct)) = (gathering_of(&call), unaliased(&call)) else {
        return with_order(call, order, ORDERED).map_err(from_datafusion);
    };
    let arguments = [&distinct.params.args[..1], order].concat();
    let type_of = |expr: &Logical| expr.get_type(schema).map_err(from_datafusion);
    let function = first_seen(gathering, arguments.iter().map(type_of).collect::<Result<_>>()?, type_of(&call)?)?;
    let filter = distinct.params.filter.clone();
    let ordered = AggregateFunction::new_udf(Arc::new(function.planned()), arguments, false, filter, Vec::new(), None);
    Ok(Logical::AggregateFunction(ordered))
}

/// The form of the result, if `call` gathers distinct values and has no ORDER BY.
fn gathering_of(call: &Logical) -> Option<Gathering> {
    let Logical::AggregateFunction(AggregateFunction { func, params }) = unaliased(call) else { return None };
    match (func.name(), params.args.as_slice()) {
        _ if !params.distinct || !params.order_by.is_empty() => None,
        ("string_agg", [_, separator]) => {
            Some(Gathering::Text(unaliased(separator).as_literal()?.try_as_str()?.unwrap_or_default().to_owned()))
        }
        ("last_value", _) => Some(Gathering::Last),
        ("array_agg", _) => {
            Some(Gathering::Array { has_null: params.null_treatment != Some(NullTreatment::IgnoreNulls) })
        }
        _ => None,
    }
}
