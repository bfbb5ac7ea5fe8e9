//! Joins that DataFusion does not support: `JOIN t FOR SYSTEM_TIME AS OF time ON …`, where the time may be `PROCTIME()`, and
//! `ASOF JOIN t MATCH_CONDITION (…) ON …`, whose comparison of times may also be in ON.
//!
//! In the syntax tree such a join becomes a plain one. Its condition contains a call of a marker function, which says what kind of join
//! it is. In DataFusion's plan the join then becomes a [`TemporalJoin`] node. The optimiser pushes no filter through that, as a filter
//! could change which version is chosen.

use super::late::with_own_views;
use crate::names::catalog::Catalog;
use crate::names::tables::{TableDef, ViewDef};
use crate::names::time::{clock, processing_time};
use crate::text::calls::{function_call, unnamed};
use crate::text::dialect::normal;
use crate::text::option_hints::written_name;
use crate::text::tokens::{ASOF_LEFT, ASOF_ON, SYSTEM_TIME};
use crate::text::walk::walk_mut;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchemaRef, JoinType, Result, internal_err};
use datafusion_expr::logical_plan::builder::build_join_schema;
use datafusion_expr::logical_plan::{Extension, Join, LogicalPlan, UserDefinedLogicalNodeCore};
use datafusion_expr::utils::{conjunction, split_conjunction};
use datafusion_expr::{ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use highwater_plan::LookupRetry;
use highwater_plan::expr::tree::rewrite_plan;
use sqlparser::ast::{
    self, BinaryOperator, Ident, JoinConstraint, JoinOperator, ObjectName, Query, Select, SelectItem, Spanned,
    TableFactor, VisitorMut,
};
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// The names of the other marker functions.
const MATCH: &str = "MATCH_CONDITION";
const NOW: &str = "FOR SYSTEM_TIME AS OF PROCTIME()";
const BROADCAST: &str = "FOR SYSTEM_TIME BROADCAST";

/// Joins each row of `left` with the newest row of `right` at its time.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct TemporalJoin {
    pub left: Arc<LogicalPlan>,
    pub right: Arc<LogicalPlan>,
    /// True for a LEFT JOIN: rows without a match are kept.
    pub outer: bool,
    pub newest: Newest,
    /// The condition that the newest row must meet, equal keys included.
    pub condition: Option<Expr>,
    /// From the hint LOOKUP.
    pub retry: Option<LookupRetry>,
    /// True if the hint BROADCAST names the right side.
    pub is_broadcast: bool,
    schema: DFSchemaRef,
}

/// The row of the right side that is joined.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Newest {
    /// The version that is valid at this time.
    At(Expr),
    /// The newest row that meets this comparison of times.
    Match(Expr),
    /// The result of a lookup in an external table.
    Lookup,
}

impl TemporalJoin {
    fn new(
        left: LogicalPlan,
        right: LogicalPlan,
        outer: bool,
        newest: Newest,
        condition: Option<Expr>,
        retry: Option<LookupRetry>,
    ) -> Result<Self> {
        let kind = if outer { JoinType::Left } else { JoinType::Inner };
        let schema = Arc::new(build_join_schema(left.schema(), right.schema(), &kind)?);
        let (left, right) = (Arc::new(left), Arc::new(right));
        Ok(TemporalJoin { left, right, outer, newest, condition, retry, is_broadcast: false, schema })
    }

    /// The join with another left side and condition.
    pub fn with_left(&self, left: LogicalPlan, condition: Option<Expr>) -> Result<Self> {
        let right = self.right.as_ref().clone();
        let join = TemporalJoin::new(left, right, self.outer, self.newest.clone(), condition, self.retry)?;
        Ok(TemporalJoin { is_broadcast: self.is_broadcast, ..join })
    }
}

impl PartialOrd for TemporalJoin {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        let inputs = self.left.partial_cmp(&other.left)?.then(self.right.partial_cmp(&other.right)?);
        Some(inputs).filter(|order| *order != Ordering::Equal || self == other)
    }
}

impl UserDefinedLogicalNodeCore for TemporalJoin {
    fn name(&self) -> &str {
        "TemporalJoin"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.left, &self.right]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        let newest = match &self.newest {
            Newest::At(newest) | Newest::Match(newest) => Some(newest),
            Newest::Lookup => None,
        };
        newest.into_iter().chain(&self.condition).cloned().collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "TemporalJoin: {:?} on {:?}", self.newest, self.condition)
    }

    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        // the optimiser adds aliases with the old names to simplified expressions
        let (mut exprs, mut inputs) = (exprs.into_iter().map(Expr::unalias), inputs.into_iter());
        let (Some(left), Some(right)) = (inputs.next(), inputs.next()) else {
            return internal_err!("a join without its inputs");
        };
        let newest = match self.newest {
            Newest::Lookup => Some(Newest::Lookup),
            Newest::At(_) => exprs.next().map(Newest::At),
            Newest::Match(_) => exprs.next().map(Newest::Match),
        };
        let Some(newest) = newest else { return internal_err!("a join without its time") };
        let join = TemporalJoin::new(left, right, self.outer, newest, exprs.next(), self.retry)?;
        Ok(TemporalJoin { is_broadcast: self.is_broadcast, ..join })
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let width = self.left.schema().fields().len();
        let (mut left, right): (Vec<usize>, Vec<usize>) = output_columns.iter().partition(|column| **column < width);
        let mut right: Vec<usize> = right.into_iter().map(|column| column - width).collect();
        // one of these is the event time of the right side, if it has one
        let timed = !matches!(self.newest, Newest::Lookup);
        let timestamps = self.right.schema().fields().iter().enumerate();
        right.extend(
            timestamps
                .filter(|(_, field)| timed && matches!(field.data_type(), DataType::Timestamp(..)))
                .map(|(place, _)| place),
        );
        for expr in self.expressions() {
            for column in expr.column_refs() {
                left.extend(self.left.schema().maybe_index_of_column(column));
                right.extend(self.right.schema().maybe_index_of_column(column));
            }
        }
        for needed in [&mut left, &mut right] {
            needed.sort_unstable();
            needed.dedup();
        }
        Some(vec![left, right])
    }
}

/// Replaces marked joins in `plan` by [`TemporalJoin`] nodes.
pub(crate) fn build_temporal_joins(plan: LogicalPlan) -> Result<LogicalPlan> {
    let joined = rewrite_plan(plan, |part| match part {
        LogicalPlan::Join(join) => match temporal(&join)? {
            Some(temporal) => Ok(Transformed::yes(LogicalPlan::Extension(Extension { node: Arc::new(temporal) }))),
            None => Ok(Transformed::no(LogicalPlan::Join(join))),
        },
        _ => Ok(Transformed::no(part)),
    });
    joined.map(|joined| joined.data)
}

fn temporal(join: &Join) -> Result<Option<TemporalJoin>> {
    let (mut newest, mut retry) = (None, None);
    let mut is_broadcast = false;
    let mut rest: Vec<Expr> = join.on.iter().map(|(left, right)| left.clone().eq(right.clone())).collect();
    for part in join.filter.iter().flat_map(split_conjunction) {
        match part {
            Expr::ScalarFunction(call) if newest.is_none() && call.name() == SYSTEM_TIME => {
                newest = call.args.first().cloned().map(Newest::At);
            }
            Expr::ScalarFunction(call) if newest.is_none() && call.name() == MATCH => {
                newest = call.args.first().cloned().map(Newest::Match);
            }
            Expr::ScalarFunction(call) if newest.is_none() && call.name() == NOW => {
                newest = Some(Newest::Lookup);
                retry = call.args.first().and_then(retry_of);
            }
            Expr::ScalarFunction(call) if call.name() == BROADCAST => is_broadcast = true,
            other => rest.push(other.clone()),
        }
    }
    let Some(newest) = newest else { return Ok(None) };
    let (left, right) = (join.left.as_ref().clone(), join.right.as_ref().clone());
    let right = match newest {
        // the filters of a view are applied to the chosen version, so this join needs its own copy of the view's plan
        Newest::At(_) | Newest::Lookup => with_own_views(right)?,
        Newest::Match(_) => right,
    };
    let outer = join.join_type == JoinType::Left;
    let join = TemporalJoin::new(left, right, outer, newest, conjunction(rest), retry)?;
    Ok(Some(TemporalJoin { is_broadcast, ..join }))
}

/// Adds the marker of the hint BROADCAST to `join`, if that is a join by event time.
pub(super) fn set_broadcast(join: &mut ast::Join) {
    use JoinOperator::{Inner, Join, Left, LeftOuter};
    let (Join(on) | Inner(on) | Left(on) | LeftOuter(on)) = &mut join.join_operator else { return };
    let JoinConstraint::On(on) = on else { return };
    let marker = if let ast::Expr::BinaryOp { right, .. } = &*on { right.as_ref() } else { &*on };
    let ast::Expr::Function(call) = marker else { return };
    let name = call.name.0.last().and_then(|part| part.as_ident());
    if name.is_some_and(|name| [SYSTEM_TIME, MATCH].contains(&name.value.as_str())) {
        *on = also(on.clone(), marker_call(BROADCAST, true_at(marker)));
    }
}

/// Makes `retry` the argument of the marker in `join`. False if that is no lookup join.
pub(super) fn set_retry(join: &mut ast::Join, retry: LookupRetry) -> bool {
    use JoinOperator::{Inner, Join, Left, LeftOuter};
    let (Join(on) | Inner(on) | Left(on) | LeftOuter(on)) = &mut join.join_operator else { return false };
    let JoinConstraint::On(ast::Expr::BinaryOp { right: marker, .. }) = on else { return false };
    let ast::Expr::Function(call) = marker.as_ref() else { return false };
    let is_lookup = call.name.0.last().and_then(|part| part.as_ident()).is_some_and(|name| name.value == NOW);
    if is_lookup {
        let text = ast::Value::SingleQuotedString(format!("{} {}", retry.attempts, retry.delay.as_millis()));
        **marker = marker_call(NOW, ast::Expr::Value(text.with_span(marker.span())));
    }
    is_lookup
}

/// The inverse of [`set_retry`].
fn retry_of(argument: &Expr) -> Option<LookupRetry> {
    let (attempts, millis) = argument.as_literal()?.try_as_str()??.split_once(' ')?;
    Some(LookupRetry { attempts: attempts.parse().ok()?, delay: Duration::from_millis(millis.parse().ok()?) })
}

/// The marker function `name`, if it is one, or that of the clock.
pub(crate) fn mark(name: &str) -> Option<Arc<ScalarUDF>> {
    if let Some(clock) = clock::function(name) {
        return Some(clock);
    }
    let name = [SYSTEM_TIME, MATCH, NOW, BROADCAST].into_iter().find(|mark| *mark == name)?;
    Some(Arc::new(ScalarUDF::new_from_impl(Mark { name, signature: Signature::any(1, Volatility::Volatile) })))
}

/// True for the name of a marker function, which only [`mark_temporal_joins`] can have written.
pub(crate) fn is_mark(name: &ObjectName) -> bool {
    let [part] = name.0.as_slice() else { return false };
    part.as_ident().is_some_and(|ident| [SYSTEM_TIME, MATCH, NOW, BROADCAST].contains(&ident.value.as_str()))
}

/// A marker function. It is never called, as [`build_temporal_joins`] removes it.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Mark {
    name: &'static str,
    signature: Signature,
}

impl ScalarUDFImpl for Mark {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("{} outside of a join", self.name)
    }
}

/// Rewrites every such join in `query`. Forms that are not supported stay as they are, to be refused.
pub(crate) fn mark_temporal_joins(query: &mut Query, catalog: &Catalog) {
    let mut clocks = Clocks::default();
    let _ = walk_mut(query, &mut clocks);
    let _ = walk_mut(query, &mut Joins { catalog, clocks });
}

/// The names of the columns that are `PROCTIME()` in some SELECT.
#[derive(Default)]
struct Clocks(BTreeSet<String>);

impl VisitorMut for Clocks {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let clocks = select.projection.iter().filter_map(|item| match item {
            SelectItem::ExprWithAlias { expr, alias } if clock::is_proctime(expr) => Some(normal(alias)),
            _ => None,
        });
        self.0.extend(clocks);
        ControlFlow::Continue(())
    }
}

struct Joins<'a> {
    catalog: &'a Catalog,
    clocks: Clocks,
}

impl VisitorMut for Joins<'_> {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for join in select.from.iter_mut().flat_map(|table| &mut table.joins) {
            match &mut join.join_operator {
                JoinOperator::Join(JoinConstraint::On(on))
                | JoinOperator::Inner(JoinConstraint::On(on))
                | JoinOperator::Left(JoinConstraint::On(on))
                | JoinOperator::LeftOuter(JoinConstraint::On(on)) => {
                    if let Some(time) = system_time(&join.relation).cloned()
                        && let TableFactor::Table { args, name, alias, .. } = &mut join.relation
                    {
                        *alias = alias.take().or_else(|| alias_of_hinted(name, self.catalog));
                        *args = None;
                        *on = also(
                            on.clone(),
                            if is_now(&time, self.catalog, &self.clocks) {
                                marker_call(NOW, true_at(&time))
                            } else {
                                marker_call(SYSTEM_TIME, time)
                            },
                        );
                    }
                }
                JoinOperator::AsOf { match_condition, constraint } => {
                    let (condition, outer) = match match_condition.clone() {
                        ast::Expr::BinaryOp { left, op: BinaryOperator::And, right } if is_asof_left(&left) => {
                            (*right, true)
                        }
                        condition => (condition, false),
                    };
                    let (condition, constraint) = match (is_marker(&condition, ASOF_ON), &*constraint) {
                        (true, JoinConstraint::On(on)) => match comparison_in(on) {
                            Some((condition, on)) => (condition, on.map_or(JoinConstraint::None, JoinConstraint::On)),
                            None => continue,
                        },
                        _ => (condition, constraint.clone()),
                    };
                    let mark = marker_call(MATCH, condition);
                    let on = match constraint {
                        JoinConstraint::On(on) => also(on, mark),
                        JoinConstraint::None => mark,
                        JoinConstraint::Using(_) | JoinConstraint::Natural => continue,
                    };
                    let on = JoinConstraint::On(on);
                    join.join_operator = if outer { JoinOperator::Left(on) } else { JoinOperator::Inner(on) };
                }
                _ => {}
            }
        }
        ControlFlow::Continue(())
    }
}

/// The time in FOR SYSTEM_TIME AS OF after `table`. The rewritten tokens have it as arguments of the table.
pub(crate) fn system_time(table: &TableFactor) -> Option<&ast::Expr> {
    let TableFactor::Table { args: Some(args), .. } = table else { return None };
    match args.args.iter().map(unnamed).collect::<Option<Vec<_>>>()?.as_slice() {
        [ast::Expr::Identifier(mark), time] if mark.value == SYSTEM_TIME => Some(time),
        _ => None,
    }
}

/// True for `PROCTIME()`, and for a column name that is defined as `PROCTIME()` in the query, a table or a view, and as nothing else in the
/// others.
fn is_now(expr: &ast::Expr, catalog: &Catalog, clocks: &Clocks) -> bool {
    let name = match expr {
        ast::Expr::Identifier(name) => name,
        ast::Expr::CompoundIdentifier(names) => match names.last() {
            Some(name) => name,
            None => return false,
        },
        other => return clock::is_proctime(other),
    };
    let name = normal(name);
    let of_table = |table: &Arc<TableDef>| {
        let place = table.schema.index_of(&name).ok()?;
        Some(clock::is_clock_column(&table.columns[place]))
    };
    let of_view = |view: &Arc<ViewDef>| {
        let place = view.schema.index_of(&name).ok()?;
        Some(processing_time::is_clock(&view.plan, place))
    };
    let tables = catalog.tables.values().filter_map(of_table);
    let mut are_clocks = tables.chain(catalog.views.values().filter_map(of_view)).peekable();
    (are_clocks.peek().is_some() || clocks.0.contains(&name)) && are_clocks.all(|is_clock| is_clock)
}

fn true_at(place: &ast::Expr) -> ast::Expr {
    ast::Expr::Value(ast::Value::Boolean(true).with_span(place.span()))
}

fn is_asof_left(expr: &ast::Expr) -> bool {
    is_marker(expr, ASOF_LEFT)
}

fn is_marker(expr: &ast::Expr, marker: &str) -> bool {
    match expr {
        ast::Expr::Identifier(name) => name.value == marker,
        ast::Expr::Nested(inner) => is_marker(inner, marker),
        _ => false,
    }
}

/// Splits the condition of an ASOF JOIN: the only comparison in it that is not an equality, and the rest.
fn comparison_in(on: &ast::Expr) -> Option<(ast::Expr, Option<ast::Expr>)> {
    use BinaryOperator::{And, Gt, GtEq, Lt, LtEq};
    match on {
        ast::Expr::Nested(inner) => comparison_in(inner),
        ast::Expr::BinaryOp { op: Gt | GtEq | Lt | LtEq, .. } => Some((on.clone(), None)),
        ast::Expr::BinaryOp { left, op: And, right } => {
            let with = |rest: Option<ast::Expr>, other: &ast::Expr| match rest {
                Some(rest) => ast::Expr::BinaryOp { left: Box::new(rest), op: And, right: Box::new(other.clone()) },
                None => other.clone(),
            };
            match (comparison_in(left), comparison_in(right)) {
                (Some((comparison, rest)), None) => Some((comparison, Some(with(rest, right)))),
                (None, Some((comparison, rest))) => Some((comparison, Some(with(rest, left)))),
                _ => None,
            }
        }
        _ => None,
    }
}

fn also(condition: ast::Expr, mark: ast::Expr) -> ast::Expr {
    let condition = Box::new(ast::Expr::Nested(Box::new(condition)));
    ast::Expr::BinaryOp { left: condition, op: BinaryOperator::And, right: Box::new(mark) }
}

fn marker_call(name: &str, value: ast::Expr) -> ast::Expr {
    let name = Ident { value: name.to_owned(), quote_style: Some('"'), span: value.span() };
    function_call(name, vec![value])
}

/// True if `plan` is such a join.
pub(crate) fn is_temporal(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Extension(extension) if extension.node.as_any().is::<TemporalJoin>())
}

/// The alias `orders` for `orders_hint1`, the copy that an OPTIONS hint declares, so that `orders.id` still resolves in a temporal join.
fn alias_of_hinted(table: &ObjectName, catalog: &Catalog) -> Option<ast::TableAlias> {
    let own = table.0.last()?.as_ident().filter(|own| own.quote_style.is_some())?;
    let written = Some(written_name(&own.value)).filter(|written| *written != own.value)?;
    // the name of the copy is in lower case
    let declared = catalog.tables.keys().rfind(|table| table.to_lowercase() == written)?;
    let name = Ident { value: declared.clone(), ..own.clone() };
    Some(ast::TableAlias { explicit: true, name, columns: Vec::new(), at: None })
}
