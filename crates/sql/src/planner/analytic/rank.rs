//! Lowers `ROW_NUMBER() OVER (…)` to a ranking, limited by a filter on the row number above it. DataFusion may leave projections that
//! choose columns between the two.

use super::over::{call_of, each_once, named_by, sort_columns, with_row_number};
use crate::names::from::windows::WINDOW_COLUMNS;
use crate::names::values::fallible::nullable_operation;
use crate::planner::order::positions::Ties;
use crate::planner::requirements::Carry;
use crate::planner::stream::{Place, PositionOf, Role, Stream};
use crate::planner::{Planner, bare, windows};
use arrow::datatypes::Schema;
use datafusion_common::ScalarValue;
use datafusion_expr::expr::WindowFunction;
use datafusion_expr::logical_plan::{Filter, LogicalPlan, Window};
use datafusion_expr::utils::{conjunction, split_conjunction};
use datafusion_expr::{BinaryExpr, Expr as Logical, Operator};
use highwater_core::error::{Error, Result};
use highwater_plan::{Action, Emit, Input, Ranking, Route};
use sqlparser::tokenizer::Location;
use std::sync::Arc;

impl Planner<'_> {
    /// Lowers a filter that limits the row numbers of a ranking below it: only so many rows of a key are kept. None if it is no such
    /// filter.
    pub(in crate::planner) fn first_rows(&mut self, filter: &Filter, emit_final: bool) -> Result<Option<Stream>> {
        let (Some(limit), rest) = bound(&filter.predicate, &filter.input) else { return Ok(None) };
        let mut stream = self.rank_below(&filter.input, limit, emit_final)?;
        if let Some(rest) = rest {
            self.filter(&mut stream, &rest, filter.input.schema())?;
        }
        Ok(Some(stream))
    }

    /// Lowers the projections and aliases above a ranking, which [`numbers`] looks through, and the ranking.
    fn rank_below(&mut self, plan: &LogicalPlan, limit: usize, emit_final: bool) -> Result<Stream> {
        match plan {
            LogicalPlan::Window(window) => self.rank(window, Some(limit), emit_final),
            LogicalPlan::SubqueryAlias(alias) => self.rank_below(&alias.input, limit, emit_final),
            LogicalPlan::Projection(projection) => {
                let mut stream = self.rank_below(&projection.input, limit, emit_final)?;
                self.project(&mut stream, &projection.expr, projection.input.schema(), plan.schema())?;
                Ok(stream)
            }
            other => Err(Error::internal(format!("no row numbers come from {}", other.display()))),
        }
    }

    /// Numbers the rows of each key in each window, up to `limit`.
    pub(in crate::planner) fn rank(
        &mut self,
        window: &Window,
        limit: Option<usize>,
        emit_final: bool,
    ) -> Result<Stream> {
        let node = LogicalPlan::Window(window.clone());
        let outer = self.query.feeds_window_partitions;
        self.query.feeds_window_partitions |= is_partitioned_by_window(window);
        let stream = self.lower_input(&node, &window.input, emit_final);
        let stream = stream.and_then(|mut stream| windows::assign_windows(self, &mut stream).map(|()| stream));
        self.query.feeds_window_partitions = outer;
        let mut stream = stream?;
        let keys = Vec::from_iter(
            window.window_expr.iter().take(1).flat_map(call_of).flat_map(|call| call.params.partition_by),
        );
        if let Some(results) = self.rank_open_windows(&stream, window, &keys, limit, numbering(window).is_some())? {
            return Ok(results);
        }
        let Some(id) = self.windows_of_partition(&stream, window) else { return self.over(stream, window, limit) };
        let Some(call) = numbering(window) else {
            self.expire_windows_together(&mut stream, id);
            return self.over(stream, window, limit);
        };
        if stream.emit == Emit::Updating {
            return self.over(stream, window, limit);
        }
        stream.compact_except(&stream.bounds_of(id).into_iter().flatten().collect());
        let params = &call.params;
        let values: Vec<&Logical> =
            params.partition_by.iter().chain(params.order_by.iter().map(|sort| &sort.expr)).collect();
        let places = self.with_keys(&mut stream, &values, window.input.schema())?;
        let (partition, order) = places.split_at(params.partition_by.len());

        let [Some(start), Some(end)] = stream.bounds_of(id) else {
            return Err(Error::invalid(
                "row_number is partitioned by one of window_start and window_end, and the other is not in its input",
            )
            .help("select window_start and window_end in the inner query"));
        };
        let of_window = |row: &usize| matches!(stream.roles[*row], Role::Window(other, _) if other == id);
        let ties = if limit == Some(1) { Ties::Deduplication } else { Ties::FirstArrival };
        let mut order = self.with_ties_broken(&node, &stream, &sort_columns(order, &params.order_by), Some(ties));
        order.retain(|sort| !of_window(&sort.column));
        let ranking = Ranking {
            start,
            end,
            keys: each_once(partition).into_iter().filter(|row| !of_window(row)).collect(),
            order,
            limit,
        };
        self.materialize(&mut stream)?;

        let name = match ranking.limit {
            Some(1) => "first row".to_owned(),
            Some(limit) => format!("first {limit} rows"),
            None => "row numbers".to_owned(),
        };
        let name = named_by(name, &ranking.keys, &stream) + " in windows of its input";
        let rows = Arc::new(Schema::new(with_row_number(&stream.rows)));
        let input = Input { from: stream.base, route: Route::Key(ranking.route()) };
        self.add_branches(std::slice::from_mut(&mut stream));
        let action = Action::Rank(Arc::new(ranking));
        let base = self.step(name, action, vec![input], Arc::clone(&rows), Emit::Append);
        self.windows.add(self.windows[id]);
        self.close_windows(base, self.windows.newest());
        let mut ranked = Stream::of_step(base, rows, Emit::Append);
        // The step waits for the end of these windows only. Any other event time is behind the watermark by then.
        for (role, before) in ranked.roles.iter_mut().zip(&stream.roles) {
            *role = match before {
                Role::Window(other, bound) if *other == id => Role::Window(self.windows.newest(), *bound),
                Role::Position(_) => *before,
                _ => Role::None,
            };
        }
        ranked.retention = self.inherited_retention(&stream);
        ranked.columns = stream.columns;
        ranked.columns.push(Place::Row(stream.rows.fields().len()));
        self.add_window_position(&mut ranked)?;
        if self.query.context.carry >= Carry::RowsAndWindows && limit != Some(1) {
            // the rows of a window arrive by their numbers
            ranked.add_position(stream.rows.fields().len(), PositionOf::Window)?;
        }
        Ok(ranked)
    }

    /// The number of the windows that PARTITION BY tells apart.
    fn windows_of_partition(&self, stream: &Stream, window: &Window) -> Option<usize> {
        let schema = window.input.schema();
        let keys = call_of(window.window_expr.first()?).ok()?.params.partition_by;
        let id = keys.iter().find_map(|expr| match stream.column_place(expr, schema)? {
            Place::Row(row) => stream.window_of(row),
            Place::Window(_) => None,
        })?;
        self.are_keys_of_windows(stream, id, &keys, schema).then_some(id)
    }
}

/// True if PARTITION BY has `window_start`, `window_end` or `window_time`. Matched by name: after a join they are plain timestamps.
fn is_partitioned_by_window(window: &Window) -> bool {
    let mut keys = window.window_expr.iter().flat_map(call_of).flat_map(|call| call.params.partition_by);
    keys.any(|key| bare(&key).is_some_and(|column| WINDOW_COLUMNS.contains(&column.name())))
}

/// The call of row_number, if it is the only function of `window`.
pub(in crate::planner) fn numbering(window: &Window) -> Option<Box<WindowFunction>> {
    let [expr] = window.window_expr.as_slice() else { return None };
    match expr.clone().unalias() {
        Logical::WindowFunction(call) if call.fun.name() == "row_number" && call.params.filter.is_none() => Some(call),
        _ => None,
    }
}

/// The place in the text of the first column in `expr`.
pub(in crate::planner) fn place_of(expr: &Logical) -> Option<Location> {
    let spans = expr.column_refs().into_iter().filter_map(|column| column.spans.first());
    let first = spans.map(|span| span.start).min_by_key(|start| (start.line, start.column))?;
    Some(Location::new(first.line, first.column))
}

/// True if column `column` of `plan` is a row number.
fn numbers(plan: &LogicalPlan, column: usize) -> bool {
    match plan {
        LogicalPlan::Window(window) => numbering(window).is_some() && column == window.input.schema().fields().len(),
        LogicalPlan::SubqueryAlias(alias) => numbers(&alias.input, column),
        LogicalPlan::Projection(projection) => {
            let input = &projection.input;
            let copied = bare(&projection.expr[column]).and_then(|column| input.schema().maybe_index_of_column(column));
            copied.is_some_and(|column| numbers(input, column))
        }
        _ => false,
    }
}

/// Splits the conjuncts of `filter` into the top-N limit, such as `n <= 3`, and the residual predicates.
pub(in crate::planner) fn split_bounds(filter: &Filter) -> (Option<Logical>, Vec<Logical>) {
    let parts = split_conjunction(&filter.predicate).into_iter().cloned();
    let (bounds, others): (Vec<_>, _) = parts.partition(|part| bound(part, &filter.input).0.is_some());
    (conjunction(bounds), others)
}

/// Splits `keep`, a filter over `plan`: the largest row number that it lets pass, and the conditions that must still be checked.
pub(in crate::planner) fn bound(keep: &Logical, plan: &LogicalPlan) -> (Option<usize>, Option<Logical>) {
    let is_number = |expr: &Logical| {
        let mut expr = expr;
        while let Logical::Cast(cast) = nullable_operation(expr).unwrap_or(expr) {
            expr = &cast.expr;
        }
        let column = bare(expr).and_then(|column| plan.schema().maybe_index_of_column(column));
        column.is_some_and(|column| numbers(plan, column))
    };
    let mut limit: Option<usize> = None;
    let mut rest = Vec::new();
    for part in split_conjunction(keep) {
        let compared = match part {
            Logical::BinaryExpr(BinaryExpr { left, op, right }) if is_number(left) => whole(right).map(|n| (*op, n)),
            Logical::BinaryExpr(BinaryExpr { left, op, right }) if is_number(right) => op.swap().zip(whole(left)),
            _ => None,
        };
        let (most, exact) = match compared {
            Some((Operator::LtEq, n)) => (n, true),
            Some((Operator::Lt, n)) => (n.saturating_sub(1), true),
            Some((Operator::Eq, n)) => (n, n == 1),
            _ => {
                rest.push(part.clone());
                continue;
            }
        };
        let most = usize::try_from(most.max(0)).unwrap_or(usize::MAX);
        limit = Some(limit.map_or(most, |least| least.min(most)));
        if !exact {
            rest.push(part.clone());
        }
    }
    (limit, conjunction(rest))
}

/// The value of `expr`, if it is a literal integer.
fn whole(expr: &Logical) -> Option<i128> {
    let Logical::Literal(value, _) = expr else { return None };
    match value {
        ScalarValue::Decimal128(Some(value), _, 0) => Some(*value),
        other if other.data_type().is_integer() => other.to_string().parse().ok(),
        _ => None,
    }
}
