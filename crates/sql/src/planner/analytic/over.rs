//! Window functions over rows without windows, and `ORDER BY … LIMIT`: steps over collections.

use super::frames::incremental;
use super::sliding::{is_inexact, sliding_function, sum_or_null};
use super::window_expr::CompiledCall;
use crate::names::values::compile::compile;
use crate::planner::order::positions::Ties;
use crate::planner::stream::{Place, Stream};
use crate::planner::{Planner, windows};
use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, Field, FieldRef, IntervalMonthDayNano, Schema};
use datafusion_common::{DFSchema, ScalarValue};
use datafusion_expr::expr::{NullTreatment, Sort, WindowFunction};
use datafusion_expr::logical_plan::{FetchType, Limit, LogicalPlan, SkipType, Window};
use datafusion_expr::{Expr as Logical, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition};
use datafusion_physical_expr::PhysicalSortExpr;
use highwater_core::error::{Error, Result};
use highwater_plan::expr::{FrameCall, OverCall, from_datafusion};
use highwater_plan::{EarliestStep, Emit, ExpressionErrors, Old, ReduceStep, Reduction, Rules, SortColumn};
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Planner<'_> {
    /// Adds a step for all window functions of `window` over the rows of `stream`. `limit` is how many rows of each partition are needed;
    /// it applies if row_number is the only function.
    pub(in crate::planner) fn over(
        &mut self,
        mut stream: Stream,
        window: &Window,
        limit: Option<usize>,
    ) -> Result<Stream> {
        let schema = window.input.schema();
        let mut calls: Vec<WindowFunction> = window.window_expr.iter().map(call_of).collect::<Result<_>>()?;
        for call in &mut calls {
            self.normalize_arguments(call.fun.name(), call.params.distinct, &mut call.params.args, schema);
            self.check_constants(call, schema)?;
        }
        let first = calls.first().ok_or_else(|| Error::internal("a window without functions"))?;
        let (partition, order) = (&first.params.partition_by, &first.params.order_by);
        stream.compact();
        let values: Vec<&Logical> = partition.iter().chain(order.iter().map(|sort| &sort.expr)).collect();
        let places = self.with_keys(&mut stream, &values, schema)?;
        let bound = stream.bind(schema)?;
        let (keys, sorts) = places.split_at(partition.len());
        let keys = each_once(keys);
        let written_order = sort_columns(sorts, order);
        let numbered = calls.len() == 1 && first.fun.name() == "row_number" && first.params.filter.is_none();
        // without a limit, append-only row numbers come from the step of other window functions
        let waits =
            self.needs_final_results(&stream) && limit.is_none() && stream.is_ordered_by_event_time(&written_order);
        let numbered = numbered && !waits;
        let ties = match limit {
            Some(1) if numbered => Some(Ties::Deduplication),
            _ => calls.iter().any(depends_on_ties).then_some(Ties::FirstArrival),
        };
        let node = LogicalPlan::Window(window.clone());
        let order = self.with_ties_broken(&node, &stream, &written_order, ties);
        let by_clock = self.clock_in(&stream, &written_order).is_some();
        let compile_call = |call: &WindowFunction| {
            // rows with the same event time are peers; by processing time each row comes after another
            let peers = if by_clock && !has_time_offset(&call.params.window_frame) { &order } else { &written_order };
            compile_over(call, &bound, &stream, peers, self.env.settings.expression_errors, self.rules)
        };
        let compiled = if numbered { Vec::new() } else { calls.iter().map(compile_call).collect::<Result<_>>()? };
        self.materialize(&mut stream)?;
        let mut fields: Vec<FieldRef> = stream.rows.fields().to_vec();
        let name = match (numbered, limit) {
            (true, Some(1)) => "first row".to_owned(),
            (true, Some(limit)) => format!("first {limit} rows"),
            (true, None) => "row numbers".to_owned(),
            (false, _) => {
                let mut names: Vec<&str> = calls.iter().map(|call| call.fun.name()).collect();
                names.dedup();
                format!("{} over rows", names.join(", "))
            }
        };
        let name = named_by(name, &keys, &stream);
        let what = match numbered {
            true => {
                fields.push(Arc::new(Field::new("row_number", DataType::UInt64, false)));
                if let Some(limit) = limit
                    && self.is_arrival_order(&stream, &order)
                {
                    return Ok(self.earliest(stream, name, EarliestStep::new(keys, order, limit)));
                }
                if limit == Some(1) && self.waits_for_first_row(&stream, &written_order) {
                    return self.deduplicate_by_time(stream, name, keys, order);
                }
                Reduction::First { order, skip: 0, limit, numbered: true }
            }
            false => {
                for (n, call) in compiled.iter().enumerate() {
                    fields.push(Arc::new(
                        call.field()?.as_ref().clone().with_name(format!("{}_{n}", calls[n].fun.name())),
                    ));
                }
                if let Some(past) = self.past_of(&stream, &order, &calls, &compiled) {
                    // peers that no function tells apart leave in the order of their arrival
                    let keeps_arrival = ties.is_none() && !by_clock && self.needs_positions_by_time();
                    let order = if keeps_arrival { [order, stream.by_position(false)].concat() } else { order };
                    return self.over_time(stream, name, (keys, order, compiled), past, &fields);
                }
                // results are computed again after a restore, and must be those that were emitted
                let is_earlier = self.rules.has(Old::InexactFrames);
                let as_emitted = |call: OverCall| {
                    if is_earlier && call.is_inexact() { call.with_incremental(None) } else { call }
                };
                Reduction::Over { order, calls: compiled.into_iter().map(as_emitted).collect() }
            }
        };
        let rows = Arc::new(Schema::new(fields));
        let width = stream.rows.fields().len();
        let mut made = self.reduce_in_order(
            &node,
            &stream,
            ReduceStep { keys, reduction: what },
            name,
            "a window function over rows without windows",
            &rows,
        )?;
        made.keep_time(&stream);
        made.columns = stream.columns;
        made.columns.extend((width..rows.fields().len()).map(Place::Row));
        Ok(made)
    }

    /// `[ORDER BY …] LIMIT n OFFSET m` of a query.
    pub(in crate::planner) fn limit(&mut self, limit: &Limit, emit_final: bool) -> Result<Stream> {
        let whole = |wrong| Error::invalid(format!("{wrong} is no whole number"));
        let skip = match limit.get_skip_type().map_err(from_datafusion)? {
            SkipType::Literal(skip) => skip,
            SkipType::UnsupportedExpr => return Err(whole("OFFSET")),
        };
        let fetch = match limit.get_fetch_type().map_err(from_datafusion)? {
            FetchType::Literal(fetch) => fetch,
            FetchType::UnsupportedExpr => return Err(whole("LIMIT")),
        };
        self.first_of(&limit.input, skip, fetch, emit_final)
    }

    fn first_of(&mut self, plan: &LogicalPlan, skip: usize, limit: Option<usize>, emit_final: bool) -> Result<Stream> {
        let (input, sorts) = match plan {
            LogicalPlan::Projection(projection) => {
                let mut stream = self.first_of(&projection.input, skip, limit, emit_final)?;
                self.project(&mut stream, &projection.expr, projection.input.schema(), plan.schema())?;
                return Ok(stream);
            }
            LogicalPlan::SubqueryAlias(alias) => return self.first_of(&alias.input, skip, limit, emit_final),
            LogicalPlan::Sort(sort) => (sort.input.as_ref(), sort.expr.as_slice()),
            unsorted => (unsorted, [].as_slice()),
        };
        let mut stream = self.lower_input(plan, input, emit_final)?;
        windows::assign_windows(self, &mut stream)?;
        stream.compact();
        let values: Vec<&Logical> = sorts.iter().map(|sort| &sort.expr).collect();
        let places = self.with_keys(&mut stream, &values, input.schema())?;
        let order = self.with_ties_broken(plan, &stream, &sort_columns(&places, sorts), Some(Ties::FirstArrival));
        self.materialize(&mut stream)?;
        let name = match (limit, skip) {
            (Some(limit), 0) => format!("first {limit} rows"),
            (Some(limit), skip) => format!("{limit} rows after the first {skip}"),
            (None, skip) => format!("rows after the first {skip}"),
        };
        // without an order the rows that come first are as good as any, and none has to be retracted
        if let (Some(limit), 0, [], Emit::Append) = (limit, skip, sorts, stream.emit) {
            let mut first = self.earliest(stream, name, EarliestStep::new(Vec::new(), order, limit));
            first.columns.pop();
            return Ok(first);
        }
        let what = Reduction::First { order, skip, limit, numbered: false };
        let rows = Arc::clone(&stream.rows);
        let reduce_spec = ReduceStep { keys: Vec::new(), reduction: what };
        let mut made = self.reduce_in_order(plan, &stream, reduce_spec, name, "ORDER BY … LIMIT", &rows)?;
        made.keep_time(&stream);
        made.columns = stream.columns;
        Ok(made)
    }
}

/// True if the results of `call` depend on the order of rows that its ORDER BY does not tell apart.
pub(in crate::planner) fn depends_on_ties(call: &WindowFunction) -> bool {
    match call.fun.name() {
        "rank" | "dense_rank" | "percent_rank" | "cume_dist" => false,
        "row_number" | "ntile" | "lag" | "lead" | "first_value" | "last_value" | "nth_value" | "string_agg"
        | "array_agg" => true,
        _ => call.params.window_frame.units == WindowFrameUnits::Rows && !call.params.order_by.is_empty(),
    }
}

/// True for a frame such as `RANGE INTERVAL '1' MINUTE PRECEDING`, which is measured along a single sort column.
fn has_time_offset(frame: &WindowFrame) -> bool {
    let is_offset = |bound: &WindowFrameBound| !bound.is_unbounded() && *bound != WindowFrameBound::CurrentRow;
    frame.units == WindowFrameUnits::Range && (is_offset(&frame.start_bound) || is_offset(&frame.end_bound))
}

pub(in crate::planner) fn with_row_number(rows: &Schema) -> Vec<FieldRef> {
    rows.fields().iter().cloned().chain([Arc::new(Field::new("row_number", DataType::UInt64, false))]).collect()
}

pub(super) fn named_by(mut name: String, keys: &[usize], stream: &Stream) -> String {
    if !keys.is_empty() {
        let keys: Vec<&str> = keys.iter().map(|key| stream.rows.field(*key).name().as_str()).collect();
        name.push_str(&format!(" by {}", keys.join(", ")));
    }
    name
}

pub(in crate::planner) fn call_of(expr: &Logical) -> Result<WindowFunction> {
    match expr.clone().unalias() {
        Logical::WindowFunction(call) => Ok(*call),
        other => Err(Error::internal(format!("{other} is no window function"))),
    }
}

/// The sort columns: the columns `places` with the options of `sorts`. A column that comes a second time is left out, as it decides
/// nothing.
pub(in crate::planner) fn sort_columns(places: &[usize], sorts: &[Sort]) -> Vec<SortColumn> {
    let mut columns: Vec<SortColumn> = Vec::new();
    for (&column, sort) in places.iter().zip(sorts) {
        if columns.iter().all(|known| known.column != column) {
            columns.push(SortColumn { column, descending: !sort.asc, nulls_first: sort.nulls_first });
        }
    }
    columns
}

/// `columns` without repetitions, as in `PARTITION BY a, a`.
pub(in crate::planner) fn each_once(columns: &[usize]) -> Vec<usize> {
    let mut seen = BTreeSet::new();
    columns.iter().copied().filter(|column| seen.insert(*column)).collect()
}

/// `frame` in a form that DataFusion can evaluate. A frame whose end comes before its start has no rows, but DataFusion would count fewer
/// than none; it becomes one after all rows.
fn frame_of(frame: &WindowFrame) -> Result<WindowFrame> {
    use WindowFrameBound::{CurrentRow, Following, Preceding};
    let (start, end) = match (&frame.start_bound, &frame.end_bound) {
        (CurrentRow, Preceding(_)) => {
            return Err(Error::invalid("a frame that starts at the current row cannot end before it")
                .help("write the earlier bound first: BETWEEN 5 PRECEDING AND CURRENT ROW"));
        }
        (Following(_), CurrentRow | Preceding(_)) => {
            return Err(Error::invalid("a frame that starts after the current row cannot end at or before it")
                .help("write the earlier bound first: BETWEEN CURRENT ROW AND 5 FOLLOWING"));
        }
        (Preceding(start), Preceding(end)) => (end, start),
        (Following(start), Following(end)) => (start, end),
        _ => return Ok(capped(frame.clone())),
    };
    // an unbounded end reaches past every other bound
    let empty = !start.is_null() && !end.is_null() && is_more(start, end)?;
    if !empty {
        return Ok(capped(frame.clone()));
    }
    let behind_all = || Following(ScalarValue::UInt64(Some(FRAME_MAX)));
    Ok(WindowFrame::new_bounds(WindowFrameUnits::Rows, behind_all(), behind_all()))
}

/// Limit of offsets in a frame: more rows than a partition can have. DataFusion adds offsets to row numbers, which must not overflow.
const FRAME_MAX: u64 = u32::MAX as u64;

fn capped(mut frame: WindowFrame) -> WindowFrame {
    for bound in [&mut frame.start_bound, &mut frame.end_bound] {
        if let WindowFrameBound::Preceding(ScalarValue::UInt64(Some(rows)))
        | WindowFrameBound::Following(ScalarValue::UInt64(Some(rows))) = bound
            && frame.units != WindowFrameUnits::Range
        {
            *rows = (*rows).min(FRAME_MAX);
        }
    }
    frame
}

/// True if the frame offset `one` is larger than `other`.
fn is_more(one: &ScalarValue, other: &ScalarValue) -> Result<bool> {
    let (ScalarValue::IntervalMonthDayNano(Some(one)), ScalarValue::IntervalMonthDayNano(Some(other))) = (one, other)
    else {
        return Ok(one > other);
    };
    let parts =
        |of: &IntervalMonthDayNano| (of.months, i128::from(of.days) * 86_400_000_000_000 + i128::from(of.nanoseconds));
    let ((months, rest), (other_months, other_rest)) = (parts(one), parts(other));
    match (months.cmp(&other_months), rest.cmp(&other_rest)) {
        (Ordering::Less, Ordering::Greater) | (Ordering::Greater, Ordering::Less) => {
            Err(Error::invalid("which bound of this frame comes first depends on the month")
                .help("give both in months, or both in days or less"))
        }
        (months, rest) => Ok(months.then(rest) == Ordering::Greater),
    }
}

/// Compiles a window function over the rows of a partition, which come in `order`.
fn compile_over(
    call: &WindowFunction,
    bound: &DFSchema,
    stream: &Stream,
    order: &[SortColumn],
    errors: ExpressionErrors,
    rules: Rules,
) -> Result<OverCall> {
    let params = &call.params;
    let rows = &stream.rows;
    let compile = |expr| {
        let compiled = compile(expr, bound, rows)?;
        if errors == ExpressionErrors::Null { compiled.with_null_for_failures() } else { Ok(compiled) }
    };
    let args = params.args.iter().map(compile).collect::<Result<Vec<_>>>()?;
    let filter = params.filter.as_deref().map(compile).transpose()?;
    let sorts: Vec<PhysicalSortExpr> = order
        .iter()
        .map(|sort| PhysicalSortExpr {
            expr: Arc::new(datafusion_physical_expr::expressions::Column::new(
                rows.field(sort.column).name(),
                sort.column,
            )),
            options: SortOptions { descending: sort.descending, nulls_first: sort.nulls_first },
        })
        .collect();
    let frame = frame_of(&params.window_frame)?;
    let ignore_nulls = params.null_treatment == Some(NullTreatment::IgnoreNulls);
    if let WindowFunctionDefinition::AggregateUDF(function) = &call.fun
        && matches!(function.name(), "array_agg" | "string_agg" | "any_value")
        && params.order_by.is_empty()
    {
        return Err(Error::invalid(format!(
            "{} OVER needs an ORDER BY: without one the order of rows is undefined",
            function.name()
        )));
    }
    let labels: Vec<String> = args.iter().map(ToString::to_string).collect();
    let sorted: Vec<String> = order
        .iter()
        .map(|sort| format!("{}{}", rows.field(sort.column).name(), if sort.descending { " DESC" } else { "" }))
        .collect();
    let distinct = if params.distinct { "DISTINCT " } else { "" };
    let filtered = filter.as_ref().map(|filter| format!(" FILTER (WHERE {filter})")).unwrap_or_default();
    let nulls = if ignore_nulls { " IGNORE NULLS" } else { "" };
    let ordered = if sorted.is_empty() { String::new() } else { format!("ORDER BY {} ", sorted.join(", ")) };
    let text = format!(
        "{}({distinct}{}){nulls}{filtered} OVER ({ordered}{})",
        call.fun.name(),
        labels.join(", "),
        params.window_frame
    );
    let arguments: Vec<_> = args.iter().map(|arg| arg.as_argument(filter.as_ref())).collect();
    let overflow_is_null = errors == ExpressionErrors::Null && call.fun.name() == "sum" && !params.distinct;
    let function = if overflow_is_null {
        sum_or_null(call, &arguments, rows, rules)
    } else {
        sliding_function(call, &arguments, rows, rules)
    };
    let compiled = CompiledCall {
        text: &text,
        rows,
        arguments,
        filter: filter.as_ref().map(|filter| filter.as_filter()),
        order: sorts,
        frame,
    };
    let function = function.and_then(|function| compiled.evaluator(function, params)).map_err(from_datafusion)?;
    let compiled = OverCall::new(function, &text).with_arguments(args.clone(), filter.clone());
    let is_inexact = is_inexact(call, compiled.field()?.data_type(), bound);
    let compiled = compiled.with_inexact(is_inexact).with_name(call.fun.name(), params.distinct, ignore_nulls);
    // a source refuses rows without event time
    let has_no_nulls = stream.emit == Emit::Append && stream.is_ordered_by_event_time(order);
    let order: Vec<SortColumn> = (order.iter().enumerate())
        .map(|(place, sort)| SortColumn { nulls_first: sort.nulls_first && !(place == 0 && has_no_nulls), ..*sort })
        .collect();
    let incremental = incremental(call, &compiled, (&args, filter), rows, &order);
    let incremental = incremental.map(|call| FrameCall { overflow_is_null, ..call });
    let bounded_frame = super::frames::bounded_frame(call, &compiled, rows, &order);
    Ok(compiled.with_incremental(incremental).with_bounded_frame(bounded_frame))
}
