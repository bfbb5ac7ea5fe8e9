//! Order, where results depend on it. Aggregates that depend on the order of their rows get a total one: the rows' values break
//! ties. The rows of `ORDER BY … LIMIT n EMIT FINAL` are sorted when they are emitted.

use super::positions::Ties;
use crate::planner::analytic::over::sort_columns;
use crate::planner::analytic::rank::place_of;
use crate::planner::stream::Stream;
use crate::planner::windows::assign_windows;
use crate::planner::{Planner, bare};
use arrow::datatypes::DataType;
use datafusion_common::DFSchema;
use datafusion_common::tree_node::Transformed;
use datafusion_expr::expr::Sort;
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{Expr as Logical, ExprSchemable};
use highwater_core::error::{Error, Result};
use highwater_plan::expr::from_datafusion;
use highwater_plan::expr::tree::Tree;
use highwater_plan::{Action, Emit, Input, Old, Past, Reduction, Route, SortColumn};
use sqlparser::tokenizer::Location;
use std::collections::HashSet;
use std::sync::Arc;

/// Advice for ORDER BY over an unbounded table: the equivalent in windows.
const FIRST_ROWS: &str = "for the first rows of each window, number them: SELECT … FROM (SELECT *, row_number() \
                          OVER (PARTITION BY window_start, window_end ORDER BY x DESC) AS n FROM …) WHERE n <= 10";

impl Planner<'_> {
    /// The order of `stream` if it is the result of `ORDER BY … LIMIT`, else empty.
    pub(in crate::planner) fn order_of(&self, stream: &Stream) -> Vec<SortColumn> {
        match &self.steps[stream.base].action {
            // stages may have moved the columns that it names
            _ if !stream.stages.is_empty() => Vec::new(),
            Action::Top(top) if top.keys.is_empty() => top.order.clone(),
            Action::Reduce(reduce_spec) if reduce_spec.keys.is_empty() => match &reduce_spec.reduction {
                Reduction::First { order, .. } => order.clone(),
                _ => Vec::new(),
            },
            _ => Vec::new(),
        }
    }

    /// Adds a step that sorts the rows of `stream`, which are emitted only once. Does nothing if `order` is empty.
    pub(in crate::planner) fn sorted(&mut self, stream: &mut Stream, order: Vec<SortColumn>) {
        if order.is_empty() {
            return;
        }
        let (columns, rows) = (std::mem::take(&mut stream.columns), Arc::clone(&stream.rows));
        let input = Input { from: stream.base, route: Route::Single };
        let base = self.step("in order".into(), Action::Sort(order), vec![input], Arc::clone(&rows), Emit::Final);
        *stream = Stream::of_step(base, rows, Emit::Final);
        stream.columns = columns;
    }

    /// Lowers a query with an ORDER BY at `at` and without a LIMIT: its rows are emitted at the end of the input, in that order. If that is
    /// the order of event time, they are emitted when the watermark has passed them.
    pub(in crate::planner) fn in_order(&mut self, plan: &LogicalPlan, at: Location) -> Result<Stream> {
        let sort = match plan {
            LogicalPlan::Projection(projection) => {
                let mut stream = self.in_order(&projection.input, at)?;
                self.project(&mut stream, &projection.expr, projection.input.schema(), plan.schema())?;
                return Ok(stream);
            }
            LogicalPlan::Sort(sort) => sort,
            // the order is that of a constant
            other => return self.lower(other, true),
        };
        let mut stream = self.lower_input(plan, &sort.input, true)?;
        assign_windows(self, &mut stream)?;
        stream.compact();
        let values: Vec<&Logical> = sort.expr.iter().map(|sort| &sort.expr).collect();
        let places = self.with_keys(&mut stream, &values, sort.input.schema())?;
        let order = sort_columns(&places, &sort.expr);
        let ties = stream.is_ordered_by_event_time(&order).then_some(Ties::FirstArrival);
        let order = self.with_ties_broken(plan, &stream, &order, ties);
        if let Some(table) = self.unbounded_table(&stream).map(str::to_owned) {
            self.materialize(&mut stream)?;
            if stream.emit == Emit::Append && stream.is_ordered_by_event_time(&order) {
                // each row is emitted when the watermark has passed it
                let fields = stream.rows.fields().to_vec();
                let sorting = (Vec::new(), order, Vec::new());
                return self.over_time(stream, "in order of time".into(), sorting, Past::Rows(0), &fields);
            }
            let error =
                format!("ORDER BY without LIMIT sorts when the input has ended, but table '{table}' is unbounded");
            self.query.error_location = Some(at);
            return Err(Error::invalid(error).help(format!("for the first rows add LIMIT n; {FIRST_ROWS}")));
        }
        if stream.emit != Emit::Final {
            self.hold_until_end(&mut stream)?;
        }
        self.materialize(&mut stream)?;
        self.sorted(&mut stream, order);
        Ok(stream)
    }

    /// Makes the order in an aggregate `call` total: after its ORDER BY comes the aggregated value itself. Refuses calls whose result would
    /// depend on the order in which rows come.
    pub(in crate::planner) fn ordered(&mut self, call: &Logical, schema: &DFSchema) -> Result<Logical> {
        let mut refused = None;
        let ordered = call.clone().transform_up(|part| {
            let Logical::AggregateFunction(mut call) = part else { return Ok(Transformed::no(part)) };
            let params = &mut call.params;
            // the accumulators of `min` and `max` know the order of FLOAT and DOUBLE
            let is_float = |value: &Logical| value.get_type(schema).is_ok_and(|of| of.is_floating());
            if !(matches!(call.func.name(), "min" | "max") && params.args.iter().all(is_float)) {
                self.normalize_arguments(call.func.name(), params.distinct, &mut params.args, schema);
            }
            params.order_by.iter_mut().for_each(|sort| sort.expr = self.as_key(&sort.expr, schema));
            let Some(value) = call.params.args.first() else {
                return Ok(Transformed::no(Logical::AggregateFunction(call)));
            };
            let ordered = !call.params.order_by.is_empty();
            match call.func.name() {
                name @ ("first_value" | "last_value") if !ordered => {
                    refused = Some((order_error(name, value), place_of(value)));
                }
                name @ "any_value" => refused = Some((order_error(name, value), place_of(value))),
                // values are distinct, so ORDER BY decides already
                "array_agg" | "string_agg" if call.params.distinct && ordered => {}
                name @ ("array_agg" | "first_value" | "last_value") if has_map(&value.get_type(schema)?) => {
                    let error = Error::invalid(format!("{name} of a MAP is refused: MAP values have no order"))
                        .help("map_entries(…) makes a list of it, and lists have an order");
                    refused = Some((error, place_of(value)));
                }
                "array_agg" | "string_agg" | "first_value" | "last_value" => {
                    let value = value.clone();
                    let key = self.as_key(&value, schema);
                    if !ordered && !call.params.distinct && key != value {
                        call.params.order_by.push(Sort::new(key, true, false));
                    }
                    if !call.params.order_by.iter().any(|sort| sort.expr == value) {
                        call.params.order_by.push(Sort::new(value, true, false));
                    }
                }
                _ if ordered => call.func = highwater_functions::keeping_order(call.func),
                _ => {}
            }
            if !self.rules.has(Old::UncorrectedClauses) {
                // DataFusion's accumulators expect each key once
                let mut seen = HashSet::new();
                call.params.order_by.retain(|sort| seen.insert(sort.expr.clone().unalias_nested().data));
            }
            Ok(Transformed::yes(Logical::AggregateFunction(call)))
        });
        if let Some((error, place)) = refused {
            self.query.error_location = place;
            return Err(error);
        }
        ordered.map(|ordered| ordered.data).map_err(from_datafusion)
    }
}

/// True if values of this type have no order.
pub(in crate::planner) fn has_map(data_type: &DataType) -> bool {
    match data_type {
        DataType::Map(..) => true,
        DataType::List(element) => has_map(element.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| has_map(field.data_type())),
        _ => false,
    }
}

fn order_error(function: &str, value: &Logical) -> Error {
    let value = bare(value).map_or("…", |column| column.name.as_str());
    let error = Error::invalid(format!("{function} is refused: its result depends on which row comes first"));
    match function {
        "any_value" => error.help(format!("min({value}) also picks one value, and is deterministic")),
        _ => error.help(format!("specify which row is meant: {function}({value} ORDER BY …)")),
    }
}
