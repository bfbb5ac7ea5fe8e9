//! The clock: `PROCTIME()`, `NOW()`, `CURRENT_TIMESTAMP` and related functions.
//!
//! They give the wall time at which the row's epoch began. It is recorded with the epoch, so it is the same in a replay and on all workers.
//! A source adds it as a further column if a query needs it. In trees and plans the functions are calls of a hidden one, until that column
//! takes its place. Rows that no single source row stands behind, such as those of a DISTINCT or a keyed function, get it from a step.

use super::errors::to_datafusion;
use super::keyed::KeyedCall;
use super::match_recognize::MatchRows;
use super::tables::{ColumnDef, TableDef, TableRead, ViewDef, ViewRead};
use crate::text::calls::{call, function_call, hidden};
use crate::text::types::timestamp_ltz_type;
use crate::text::walk::{walk, walk_mut};
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DataFusionError, NullEquality, Result, TableReference, internal_err};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::{LogicalPlan, LogicalPlanBuilder, Unnest};
use datafusion_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion_functions_aggregate::expr_fn::max;
use highwater_core::error::Error;
use highwater_functions::volatile::{has_expression, has_part};
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use sqlparser::ast::{self, CastKind, FunctionArguments, Ident, Spanned, VisitMut, Visitor, VisitorMut};
use sqlparser::tokenizer::Span;
use std::any::Any;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The extra column, after those of a table, that holds the processing time.
pub(crate) const CLOCK: &str = "wall clock";

/// The name of the hidden function, after the prefix that hides it.
const FUNCTION: &str = "CLOCK";

/// Replaces the functions in `tree` by calls of the hidden one.
pub(crate) fn replace_clock_calls(tree: &mut impl VisitMut) {
    let _ = walk_mut(tree, &mut Calls);
}

struct Calls;

impl VisitorMut for Calls {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        if let ast::Expr::Function(function) = &*expr
            && let Some(value) = value_of(function)
        {
            *expr = value;
        }
        ControlFlow::Continue(())
    }
}

fn value_of(function: &ast::Function) -> Option<ast::Expr> {
    let bare = match &function.args {
        FunctionArguments::None => true,
        FunctionArguments::List(list) => list.args.is_empty(),
        FunctionArguments::Subquery(_) => false,
    };
    let [name] = function.name.0.as_slice() else { return None };
    let (name, span) = (name.as_ident()?.value.to_lowercase(), function.span());
    let now = || call(FUNCTION, Vec::new(), span);
    let local = |types: &[ast::DataType]| types.iter().fold(now(), |value, data_type| cast(value, data_type.clone()));
    let timestamp = ast::DataType::Timestamp(None, ast::TimezoneInfo::None);
    Some(match name.as_str() {
        _ if !bare => return None,
        "proctime" | "now" | "current_timestamp" | "current_row_timestamp" => now(),
        "localtimestamp" => local(&[timestamp]),
        "current_date" | "today" => local(&[timestamp, ast::DataType::Date]),
        "current_time" | "localtime" => local(&[timestamp, ast::DataType::Time(None, ast::TimezoneInfo::None)]),
        "unix_timestamp" => function_call(Ident::with_span(span, "to_unixtime"), vec![now()]),
        _ => return None,
    })
}

fn cast(value: ast::Expr, data_type: ast::DataType) -> ast::Expr {
    ast::Expr::Cast { kind: CastKind::Cast, expr: Box::new(value), data_type, array: false, format: None }
}

/// True if a WHERE or HAVING in `query` compares the clock, by `<`, `>` or BETWEEN, with something that reads a column.
pub(crate) fn filters_by_clock(query: &ast::Query) -> bool {
    walk(query, &mut ClockFilters).is_break()
}

struct ClockFilters;

impl Visitor for ClockFilters {
    type Break = ();

    fn pre_visit_select(&mut self, select: &ast::Select) -> ControlFlow<()> {
        let found = select.selection.iter().chain(&select.having).any(compares_with_clock);
        if found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

fn compares_with_clock(condition: &ast::Expr) -> bool {
    use ast::BinaryOperator::{And, Gt, GtEq, Lt, LtEq, Or};
    match condition {
        ast::Expr::Nested(inner) | ast::Expr::UnaryOp { expr: inner, .. } => compares_with_clock(inner),
        ast::Expr::BinaryOp { left, op: And | Or, right } => compares_with_clock(left) || compares_with_clock(right),
        ast::Expr::BinaryOp { op: Gt | GtEq | Lt | LtEq, .. } | ast::Expr::Between { .. } => {
            let mut reads = Reads::default();
            let _ = walk(condition, &mut reads);
            reads.clock && reads.column
        }
        _ => false,
    }
}

/// Finds out whether an expression reads the clock, and a column.
#[derive(Default)]
struct Reads {
    clock: bool,
    column: bool,
}

impl Visitor for Reads {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &ast::Expr) -> ControlFlow<()> {
        self.clock |= matches!(expr, ast::Expr::Function(function) if value_of(function).is_some());
        self.column |= matches!(expr, ast::Expr::Identifier(_) | ast::Expr::CompoundIdentifier(_));
        ControlFlow::Continue(())
    }
}

/// True for the call `PROCTIME()`, before or after it is rewritten.
pub(crate) fn is_proctime(expr: &ast::Expr) -> bool {
    let hidden = call(FUNCTION, Vec::new(), Span::empty());
    matches!(expr, ast::Expr::Function(call) if call.name.to_string().eq_ignore_ascii_case("proctime"))
        || *expr == hidden
}

/// The hidden function, if `name` is its name.
pub(super) fn function(name: &str) -> Option<Arc<ScalarUDF>> {
    (hidden(name) == Some(FUNCTION)).then(|| Arc::new(Clock::of(Origin::Source)))
}

/// The expression `PROCTIME()`.
pub(crate) fn proctime() -> Expr {
    Clock::of(Origin::Source).call(Vec::new())
}

/// True if the sources of `plan` can provide the processing time of its rows.
pub(crate) fn is_available(plan: &LogicalPlan) -> bool {
    widened(plan).is_ok_and(|(wider, _)| !has_expression(&wider, reads_step_clock))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Clock {
    signature: Signature,
    origin: Origin,
}

/// What adds the column of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Origin {
    Source,
    /// A `ProcessingTime` step, which the planner inserts below the projection that has the call.
    Step,
}

impl Clock {
    fn of(origin: Origin) -> ScalarUDF {
        ScalarUDF::new_from_impl(Clock { signature: Signature::nullary(Volatility::Volatile), origin })
    }
}

impl ScalarUDFImpl for Clock {
    fn name(&self) -> &str {
        "now"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(timestamp_ltz_type())
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs) -> Result<FieldRef> {
        Ok(Arc::new(Field::new(self.name(), timestamp_ltz_type(), self.origin == Origin::Source)))
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("the clock is read by sources and steps only")
    }
}

fn is_clock(expr: &Expr, origin: Origin) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.func.inner().downcast_ref::<Clock>().is_some_and(|clock| clock.origin == origin))
}

fn reads_source_clock(expr: &Expr) -> bool {
    has_part(expr, |part| is_clock(part, Origin::Source))
}

/// True if `expr` needs a step that adds the processing time.
pub(crate) fn reads_step_clock(expr: &Expr) -> bool {
    has_part(expr, |part| is_clock(part, Origin::Step))
}

/// `value` with `column`, which such a step has added, in place of the function.
pub(crate) fn replace_step_clock(value: Expr, column: &Column) -> Result<Expr> {
    replaced(value, Origin::Step, column)
}

fn field() -> FieldRef {
    Arc::new(Field::new(CLOCK, timestamp_ltz_type(), false))
}

/// `columns`, followed by the processing-time column.
pub(crate) fn with_clock(columns: &Schema) -> SchemaRef {
    Arc::new(Schema::new(columns.fields().iter().cloned().chain([field()]).collect::<Vec<_>>()))
}

/// True for a column of CREATE TABLE that is `PROCTIME()`.
pub(crate) fn is_clock_column(column: &ColumnDef) -> bool {
    let ColumnDef::Computed(value) = column else { return false };
    let mut value = value;
    // DataFusion gives a function an alias where it is called by another name than its own
    while let Expr::Alias(alias) = value {
        value = &alias.expr;
    }
    matches!(value, Expr::Column(column) if column.name == CLOCK)
}

/// `table` with the clock as its last column.
pub(crate) fn with_clock_column(table: &TableDef) -> TableDef {
    let (mut schema, mut columns) = (Arc::clone(&table.schema), table.columns.clone());
    if schema.index_of(CLOCK).is_err() {
        schema = with_clock(&schema);
        columns.push(ColumnDef::Computed(Expr::Column(Column::from_name(CLOCK))));
    }
    TableDef {
        name: table.name.clone(),
        schema,
        columns,
        primary_key: table.primary_key.clone(),
        physical: Arc::clone(&table.physical),
        time: table.time.clone(),
        all_event_time: table.all_event_time,
        by_clock: table.by_clock,
        read_twice: table.read_twice,
        at: table.at,
    }
}

/// `value`, an expression of CREATE TABLE, with the clock's column in place of the function.
pub(crate) fn as_column(value: Expr) -> Result<Expr> {
    replaced(value, Origin::Source, &Column::from_name(CLOCK))
}

fn replaced(value: Expr, origin: Origin, clock: &Column) -> Result<Expr> {
    let replaced = value.transform_up(|part| match is_clock(&part, origin) {
        true => Ok(Transformed::yes(Expr::Column(clock.clone()))),
        false => Ok(Transformed::no(part)),
    });
    replaced.map(|replaced| replaced.data)
}

/// `plan` with the clock's column, which its sources give, in place of the function. The copies of each CTE in `shared` all get the
/// column, so that they stay equal.
pub(crate) fn read_clock_from_sources(plan: LogicalPlan, shared: &[TableReference]) -> Result<LogicalPlan> {
    let has_readers = !shared.is_empty() && has_expression(&plan, reads_source_clock);
    let read = rewrite_plan(plan, |node| {
        if matches!(&node, LogicalPlan::SubqueryAlias(cte) if has_readers && shared.contains(&cte.alias))
            && let Ok((wider, _)) = widened(&node)
        {
            let own = node.schema().columns().into_iter().map(Expr::Column);
            return LogicalPlanBuilder::from(wider).project(own)?.build().map(Transformed::yes);
        }
        if !node.expressions().iter().any(reads_source_clock) {
            return Ok(Transformed::no(node));
        }
        let names = NamePreserver::new(&node);
        let mut inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
        let Some(input) = inputs.first_mut() else { return Err(no_source()) };
        let (wider, clock) = widened(input)?;
        if matches!(node, LogicalPlan::Join(_)) && has_expression(&wider, reads_step_clock) {
            let error = Error::invalid(
                "in this ON, processing time would be that of the left side, whose rows may be much older",
            );
            return Err(to_datafusion(error.help("move the condition to WHERE, or write the stream first")));
        }
        *input = wider;
        let exprs = node.expressions().into_iter().map(|expr| {
            let name = names.save(&expr);
            Ok(name.restore(replaced(expr, Origin::Source, &clock)?))
        });
        let exprs = exprs.collect::<Result<Vec<_>>>()?;
        let wanted: Vec<Expr> = node.schema().columns().into_iter().map(Expr::Column).collect();
        let node = node.with_new_exprs(exprs, inputs)?.recompute_schema()?;
        match node.schema().fields().len() == wanted.len() {
            true => Ok(Transformed::yes(node)),
            false => LogicalPlanBuilder::from(node).project(wanted)?.build().map(Transformed::yes),
        }
    });
    read.map(|read| read.data)
}

/// `view` with the clock as its last column.
pub(crate) fn view_with_clock(view: &ViewDef) -> Result<ViewDef> {
    let (rows, clock) = widened(&view.plan)?;
    let columns = view.plan.schema().columns().into_iter().chain([clock]).map(Expr::Column);
    let plan = LogicalPlanBuilder::from(rows).project(columns)?.build()?;
    Ok(ViewDef { plan, schema: with_clock(&view.schema), ..*view })
}

/// `plan` with the clock's column, and that column. A join has the time of its first input, a group that of its last row.
/// A query without FROM has none: as a subquery it would keep the time at which the pipeline began.
fn widened(plan: &LogicalPlan) -> Result<(LogicalPlan, Column)> {
    let (wider, clock) = match plan {
        LogicalPlan::TableScan(scan) => {
            let name = scan.table_name.clone();
            let clock = Column::new(Some(name.clone()), CLOCK);
            if scan.source.schema().index_of(CLOCK).is_ok() {
                return Ok((plan.clone(), clock));
            }
            if let Some(view) = scan.source.downcast_ref::<ViewRead>() {
                let rows = match view.0.keeps_values {
                    true => {
                        LogicalPlanBuilder::scan(name, Arc::new(ViewRead(Arc::new(view_with_clock(&view.0)?))), None)?
                    }
                    false => LogicalPlanBuilder::from(widened(&view.0.plan)?.0).alias(name)?,
                };
                return Ok((rows.build()?, clock));
            }
            let Some(table) = scan.source.downcast_ref::<TableRead>() else { return Err(no_source()) };
            let table = TableRead(Arc::new(with_clock_column(&table.0)));
            (LogicalPlanBuilder::scan(name, Arc::new(table), None)?.build()?, clock)
        }
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_)
            if let Ok(clock) = plan.schema().qualified_field_with_unqualified_name(CLOCK) =>
        {
            (plan.clone(), Column::from(clock))
        }
        LogicalPlan::SubqueryAlias(alias) => {
            let (rows, _) = widened(&alias.input)?;
            let rows = LogicalPlanBuilder::from(rows).alias(alias.alias.clone())?.build()?;
            (rows, Column::new(Some(alias.alias.clone()), CLOCK))
        }
        LogicalPlan::Projection(projection) => {
            let (rows, clock) = widened(&projection.input)?;
            let columns = projection.expr.iter().cloned().chain([Expr::Column(clock.clone())]);
            (LogicalPlanBuilder::from(rows).project(columns.collect::<Vec<_>>())?.build()?, clock)
        }
        LogicalPlan::Aggregate(aggregate) => {
            let (rows, clock) = widened(&aggregate.input)?;
            let last = max(Expr::Column(clock)).alias(CLOCK);
            let calls: Vec<Expr> = aggregate.aggr_expr.iter().cloned().chain([last]).collect();
            let rows = LogicalPlanBuilder::from(rows).aggregate(aggregate.group_expr.clone(), calls)?.build()?;
            (rows, Column::from_name(CLOCK))
        }
        LogicalPlan::Unnest(unnest) => {
            let (rows, clock) = widened(&unnest.input)?;
            let rows = Unnest::try_new(Arc::new(rows), unnest.exec_columns.clone(), unnest.options.clone())?;
            (LogicalPlan::Unnest(rows), clock)
        }
        LogicalPlan::Extension(extension) if makes_new_rows(extension.node.as_any()) => with_step_clock(plan)?,
        LogicalPlan::Distinct(_) | LogicalPlan::Union(_) | LogicalPlan::Values(_) => with_step_clock(plan)?,
        // INTERSECT and EXCEPT compare all columns
        LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNull => with_step_clock(plan)?,
        LogicalPlan::Filter(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Window(_)
        | LogicalPlan::Join(_)
        | LogicalPlan::Extension(_) => {
            let mut inputs: Vec<LogicalPlan> = plan.inputs().into_iter().cloned().collect();
            let Some(first) = inputs.first_mut() else { return Err(no_source()) };
            let (input, clock) = widened(first)?;
            // its rows may be much older than those that join them
            if matches!(plan, LogicalPlan::Join(_)) && has_expression(&input, reads_step_clock) {
                return with_step_clock(plan);
            }
            *first = input;
            (plan.with_new_exprs(plan.expressions(), inputs)?.recompute_schema()?, clock)
        }
        _ => return Err(no_source()),
    };
    match wider.schema().maybe_index_of_column(&clock) {
        Some(_) => Ok((wider, clock)),
        None => Err(no_source()),
    }
}

/// True for the nodes whose results lack the columns of their input.
fn makes_new_rows(node: &dyn Any) -> bool {
    node.is::<KeyedCall>() || node.is::<MatchRows>()
}

/// `plan` with the clock's column from a step, and that column.
fn with_step_clock(plan: &LogicalPlan) -> Result<(LogicalPlan, Column)> {
    let clock = Clock::of(Origin::Step).call(Vec::new()).alias(CLOCK);
    let columns: Vec<Expr> = plan.schema().columns().into_iter().map(Expr::Column).chain([clock]).collect();
    Ok((LogicalPlanBuilder::from(plan.clone()).project(columns)?.build()?, Column::from_name(CLOCK)))
}

fn no_source() -> DataFusionError {
    let error =
        Error::invalid("processing time is the time at which a row was read, and here it is unclear from which table");
    let help = "write it in a SELECT … FROM table, or declare a column of the table: read_at AS PROCTIME()";
    to_datafusion(error.help(help))
}
