//! `TUMBLE`, `HOP`, `CUMULATE` and `SESSION`: the table functions that assign rows to windows.
//!
//! They become a [`WindowAssign`] node, which adds `window_start`, `window_end` and `window_time`. The optimiser pushes filters on other
//! columns and projections below it. The planner merges what is left into the aggregate above, where it can. A session depends on all
//! rows of its key, so only filters on the key are pushed below it.

use crate::names::errors::at;
use crate::text::calls::unnamed;
use crate::text::tokens::{IN_GROUP_BY, PARTITION_BY};
use arrow::datatypes::{Field, SchemaRef};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, DFSchemaRef, Result, ScalarValue, TableReference, internal_err};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{Extension, LogicalPlan, UserDefinedLogicalNodeCore};
use datafusion_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use highwater_core::batch::event_time_type;
use highwater_core::error::{Cause, Error, nearest};
use highwater_core::time::Micros;
use highwater_plan::Windows;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArguments, ObjectName, ObjectNamePart, TableFactor};
use std::cmp::Ordering;
use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

/// The columns that a window function adds.
pub(crate) const WINDOW_COLUMNS: [&str; 3] = ["window_start", "window_end", "window_time"];

/// Limit of windows for one row, where the row is copied into each.
pub(crate) const WINDOWS_OF_A_ROW_MAX: i64 = 10_000;

/// Limit of the windows of CUMULATE that start together: a GROUP BY has a result in each, even for one row.
const STEPS_MAX: i64 = 10_000_000;

/// The rows of `input`, each once for every window that its `time` lies in. Window columns that the rows already have are hidden by the
/// new ones of the same names.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct WindowAssign {
    pub input: Arc<LogicalPlan>,
    pub time: Column,
    pub windows: WindowKind,
    /// The indices of the input's columns that are not hidden.
    pub kept: Vec<usize>,
    /// The table for late rows, if the query has LATE INTO.
    pub late: Option<LateInto>,
    /// True if the windows are cut by the local time of `time`, an instant: their start and end are local times.
    pub local: bool,
    /// True for a SESSION whose keys are those of the GROUP BY in every dialect: one that is written there, or in an operator graph.
    pub in_group_by: bool,
    /// True for a SESSION that conditions behind it are moved before.
    pub filters_first: bool,
    /// True if `EMIT CHANGES` applies to these windows.
    pub emits_changes: bool,
    schema: DFSchemaRef,
}

/// `LATE INTO table`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct LateInto {
    pub table: String,
    /// The columns of the table.
    pub schema: SchemaRef,
    /// For each column of the table: its value.
    pub columns: Vec<LateColumn>,
}

/// The value of a column in a table of late rows.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum LateColumn {
    /// A column of the window's input.
    Row(Column),
    /// The reason why the row is late, as text.
    Reason,
    /// The watermark when the row came.
    Watermark,
    /// The start of the last window that the row lies in.
    WindowStart,
    /// The end of that window.
    WindowEnd,
    /// The place that the row was read from.
    Place,
    /// NULL, for a column with an unknown name.
    Nothing,
}

impl LateInto {
    /// The columns of the window's input that are written.
    fn rows(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter_map(|column| match column {
            LateColumn::Row(column) => Some(column),
            _ => None,
        })
    }
}

/// The kind of windows.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum WindowKind {
    /// Windows of TUMBLE, HOP and CUMULATE.
    Fixed(Windows),
    /// Sessions of each key: the `partition` columns, or if they are not given the other columns of the GROUP BY.
    Sessions { gap: Micros, partition: Option<Vec<Column>> },
}

/// True if a row belongs to more of these `windows` than it may be copied into.
pub(crate) fn has_too_many_per_row(windows: &Windows) -> bool {
    windows.size / windows.slide > WINDOWS_OF_A_ROW_MAX
}

impl WindowKind {
    /// True if these windows can only be computed by a window aggregate, and cannot be assigned row by row.
    pub fn needs_grouping(&self) -> bool {
        match self {
            WindowKind::Fixed(windows) => has_too_many_per_row(windows),
            WindowKind::Sessions { partition, .. } => partition.is_none(),
        }
    }

    /// The columns of PARTITION BY.
    pub fn partition(&self) -> &[Column] {
        match self {
            WindowKind::Sessions { partition: Some(columns), .. } => columns,
            _ => &[],
        }
    }
}

impl WindowAssign {
    pub fn new(input: LogicalPlan, time: Column, windows: WindowKind) -> Result<Self> {
        let bound = |name: &str| (None, Arc::new(Field::new(name, event_time_type(), false)));
        let hidden = |index: &usize| WINDOW_COLUMNS.contains(&input.schema().field(*index).name().as_str());
        let kept: Vec<usize> = (0..input.schema().fields().len()).filter(|index| !hidden(index)).collect();
        let fields = kept.iter().map(|index| input.schema().qualified_field(*index));
        let fields = fields.map(|(qualifier, field)| (qualifier.cloned(), Arc::clone(field)));
        let fields: Vec<(Option<TableReference>, _)> = fields.chain(WINDOW_COLUMNS.map(bound)).collect();
        let schema = Arc::new(DFSchema::new_with_metadata(fields, input.schema().metadata().clone())?);
        Ok(WindowAssign {
            input: Arc::new(input),
            time,
            windows,
            kept,
            late: None,
            local: false,
            in_group_by: false,
            filters_first: false,
            emits_changes: false,
            schema,
        })
    }

    /// The node that `plan` is, if it is one.
    pub fn of(plan: &LogicalPlan) -> Option<&Self> {
        let LogicalPlan::Extension(extension) = plan else { return None };
        extension.node.as_any().downcast_ref()
    }

    /// The columns of the input that the node itself needs: the time, the keys, and those of late rows.
    fn reads(&self) -> impl Iterator<Item = &Column> {
        let late = self.late.iter().flat_map(LateInto::rows);
        [&self.time].into_iter().chain(self.windows.partition()).chain(late)
    }
}

impl PartialOrd for WindowAssign {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.input.partial_cmp(&other.input).filter(|order| *order != Ordering::Equal || self == other)
    }
}

impl UserDefinedLogicalNodeCore for WindowAssign {
    fn name(&self) -> &str {
        "WindowAssign"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        self.reads().cloned().map(Expr::Column).collect()
    }

    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        match &self.windows {
            WindowKind::Sessions { .. } if !self.filters_first => {
                let free = |name: &str| self.windows.partition().iter().any(|column| column.name == name);
                let names = self.schema.fields().iter().map(|field| field.name().clone());
                names.filter(|name| !free(name)).collect()
            }
            _ => WINDOW_COLUMNS.map(str::to_owned).into(),
        }
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "WindowAssign: {} {:?}", self.time, self.windows)
    }

    fn with_exprs_and_inputs(&self, mut exprs: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Self> {
        let columns = exprs.drain(..).map(|expr| match expr {
            Expr::Column(column) => Ok(column),
            expr => internal_err!("a window over {expr:?}"),
        });
        let mut columns = columns.collect::<Result<Vec<_>>>()?.into_iter();
        let (Some(input), Some(time)) = (inputs.pop(), columns.next()) else {
            return internal_err!("a window over nothing");
        };
        let windows = match &self.windows {
            WindowKind::Sessions { gap, partition: Some(keys) } => {
                let partition = columns.by_ref().take(keys.len()).collect();
                WindowKind::Sessions { gap: *gap, partition: Some(partition) }
            }
            windows => windows.clone(),
        };
        let mut late = self.late.clone();
        for column in late.iter_mut().flat_map(|late| &mut late.columns) {
            if let LateColumn::Row(before) = column {
                columns.next().into_iter().for_each(|now| *before = now);
            }
        }
        let WindowAssign { local, in_group_by, filters_first, emits_changes, .. } = *self;
        Ok(WindowAssign {
            late,
            local,
            in_group_by,
            filters_first,
            emits_changes,
            ..WindowAssign::new(input, time, windows)?
        })
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let mut needed: Vec<usize> = output_columns.iter().filter_map(|index| self.kept.get(*index).copied()).collect();
        for column in self.reads() {
            needed.push(self.input.schema().maybe_index_of_column(column)?);
        }
        needed.sort_unstable();
        needed.dedup();
        Some(vec![needed])
    }
}

/// Gives the windows in `plan` the meaning that they have in Flink: those of fixed length over an instant go by local time if `is_local`
/// says so, and a SESSION in FROM without PARTITION BY is one of all rows.
pub(crate) fn follow_flink(plan: LogicalPlan, is_local: &dyn Fn(&WindowAssign) -> bool) -> Result<LogicalPlan> {
    let rewritten = rewrite_plan(plan, |node| {
        if let LogicalPlan::Aggregate(aggregate) = &node {
            let keys = aggregate.group_expr.clone();
            return node.map_children(|input| filter_before_sessions(input, &keys));
        }
        let Some(mut assign) = WindowAssign::of(&node).cloned() else { return Ok(Transformed::no(node)) };
        match &mut assign.windows {
            WindowKind::Fixed(_) => assign.local = is_local(&assign),
            WindowKind::Sessions { partition: keys @ None, .. } if !assign.in_group_by => *keys = Some(Vec::new()),
            WindowKind::Sessions { .. } => {}
        }
        Ok(Transformed::yes(LogicalPlan::Extension(Extension { node: Arc::new(assign) })))
    });
    rewritten.map(|rewritten| rewritten.data)
}

/// Flink applies a condition between a SESSION and the GROUP BY of exactly its bounds and keys before it makes the sessions. `plan` is the
/// input of a GROUP BY of `keys`.
fn filter_before_sessions(plan: LogicalPlan, keys: &[Expr]) -> Result<Transformed<LogicalPlan>> {
    let is_bound = |column: &Column| WINDOW_COLUMNS.contains(&column.name());
    match &plan {
        LogicalPlan::Filter(filter) if filter.predicate.column_refs().into_iter().any(is_bound) => {}
        LogicalPlan::Filter(_) | LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) => {
            return plan.map_children(|input| filter_before_sessions(input, keys));
        }
        _ if let Some(assign @ WindowAssign { windows: WindowKind::Sessions { .. }, .. }) = WindowAssign::of(&plan) => {
            let names = keys.iter().map(|key| key.try_as_col().map(Column::name));
            let names: HashSet<_> = names.filter(|name| *name != Some("window_time")).collect();
            let own = assign.windows.partition().iter().map(Column::name).chain(["window_start", "window_end"]);
            let node = WindowAssign { filters_first: names == own.map(Some).collect(), ..assign.clone() };
            return Ok(Transformed::yes(LogicalPlan::Extension(Extension { node: Arc::new(node) })));
        }
        _ => {}
    }
    Ok(Transformed::no(plan))
}

/// Plans the window functions in FROM.
#[derive(Debug)]
pub(crate) struct WindowFunctions;

impl RelationPlanner for WindowFunctions {
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let (name, arguments, alias) = match relation {
            TableFactor::Table { name, alias, args: Some(args), .. } => (name, args.args, alias),
            TableFactor::TableFunction { expr: ast::Expr::Function(function), alias } => match function.args {
                FunctionArguments::List(list) => (function.name, list.args, alias),
                _ => return Err(unknown(&function.name)),
            },
            other => return Ok(RelationPlanning::Original(Box::new(other))),
        };
        let call = Call::new(&name, arguments)?;
        let input = context.plan(call.data.clone())?;
        let mut column = |expr: &ast::Expr| match context.sql_to_expr(expr.clone(), input.schema())? {
            Expr::Column(column) => Ok(column),
            _ => Err(at(
                expr,
                Error::invalid(format!("{} takes columns, not expressions", call.function))
                    .help("compute it in a column of the table, or in a subquery in place of the table"),
            )),
        };
        let time = column(&call.time)?;
        let partition = call.partition.as_ref().map(|keys| keys.iter().map(&mut column).collect::<Result<Vec<_>>>());
        let windows = windows(&call, partition.transpose()?, context)?;
        let node = WindowAssign { in_group_by: call.in_group_by, ..WindowAssign::new(input, time, windows)? };
        let plan = LogicalPlan::Extension(Extension { node: Arc::new(node) });
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
    }
}

/// Computes the windows from the intervals in `call`, and checks them.
fn windows(
    call: &Call,
    partition: Option<Vec<Column>>,
    context: &mut dyn RelationPlannerContext,
) -> Result<WindowKind> {
    let Call { function, intervals, .. } = call;
    let mut lengths = Vec::new();
    for (what, interval) in intervals {
        let micros = micros(what, interval, context)?;
        if micros.unsigned_abs() > LENGTH_MAX {
            return Err(at(interval, Error::invalid(format!("{what} is out of range"))));
        }
        if micros <= 0 && *what != OFFSET {
            return Err(at(
                interval,
                Error::invalid(format!("{what} is not above 0")).help("write a constant such as INTERVAL '1' MINUTE"),
            ));
        }
        lengths.push(micros);
    }
    let offset = match intervals.last() {
        Some((OFFSET, _)) => lengths.pop().unwrap_or_default(),
        _ => 0,
    };
    let (slide, size) = match lengths[..] {
        [gap] if *function == Function::Session => return Ok(WindowKind::Sessions { gap, partition }),
        [size] => return Ok(WindowKind::Fixed(Windows::hop(size, size, offset))),
        [slide, size] => (slide, size),
        _ => return internal_err!("{function} takes one or two lengths"),
    };
    let help = format!("write {}", function.usage());
    let wrong = |reason: String| Err(at(&intervals[0].1, Error::invalid(reason).help(help.clone())));
    let limit = if *function == Function::Cumulate { STEPS_MAX } else { WINDOWS_OF_A_ROW_MAX };
    if size / slide > limit {
        let error = Error::invalid(format!("each row would lie in {} windows; the limit is {limit}", size / slide));
        return Err(at(&intervals[0].1, error.help(format!("choose a longer {} or a shorter size", intervals[0].0))));
    }
    match function {
        Function::Cumulate if size % slide != 0 => wrong("CUMULATE's size is not a multiple of its step".into()),
        Function::Cumulate => Ok(WindowKind::Fixed(Windows::cumulate(slide, size, offset))),
        _ if slide > size => wrong("HOP's slide is longer than its size, so rows between windows would vanish".into()),
        _ => Ok(WindowKind::Fixed(Windows::hop(slide, size, offset))),
    }
}

/// Limit of lengths, in microseconds: bounds are computed by adding a few of them and must not overflow.
const LENGTH_MAX: u64 = 1 << 60;

/// The name of the optional argument that shifts windows.
const OFFSET: &str = "offset";

/// The window functions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Function {
    Tumble,
    Hop,
    Cumulate,
    Session,
}

impl Function {
    pub const ALL: [Function; 4] = [Function::Tumble, Function::Hop, Function::Cumulate, Function::Session];

    /// The names of its arguments, the optional one last.
    fn arguments(self) -> &'static [&'static str] {
        match self {
            Function::Tumble => &["data", "timecol", "size", OFFSET],
            Function::Hop => &["data", "timecol", "slide", "size", OFFSET],
            Function::Cumulate => &["data", "timecol", "step", "size", OFFSET],
            Function::Session => &["data", "timecol", "gap"],
        }
    }

    fn usage(self) -> &'static str {
        match self {
            Function::Tumble => "TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE)",
            Function::Hop => "HOP(TABLE t, DESCRIPTOR(ts), slide, size): the slide comes first",
            Function::Cumulate => "CUMULATE(TABLE t, DESCRIPTOR(ts), step, size): the step comes first",
            Function::Session => "SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '1' MINUTE)",
        }
    }
}

impl fmt::Display for Function {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Function::Tumble => "TUMBLE",
            Function::Hop => "HOP",
            Function::Cumulate => "CUMULATE",
            Function::Session => "SESSION",
        })
    }
}

/// A call of a window function, with its arguments sorted out.
struct Call {
    function: Function,
    data: TableFactor,
    time: ast::Expr,
    partition: Option<Vec<ast::Expr>>,
    in_group_by: bool,
    /// The intervals, each with the name of its argument.
    intervals: Vec<(&'static str, ast::Expr)>,
}

impl Call {
    fn new(name: &ObjectName, mut arguments: Vec<FunctionArg>) -> Result<Self> {
        let original_name = name.to_string();
        let function = Function::ALL.into_iter().find(|f| f.to_string().eq_ignore_ascii_case(&original_name));
        let function = function.ok_or_else(|| unknown(name))?;
        let names = function.arguments();
        let wrong = |reason: String| {
            at(name, Error::invalid(format!("{function}: {reason}")).help(format!("write {}", function.usage())))
        };
        let in_group_by = arguments.pop_if(|last| is_marker(last, IN_GROUP_BY)).is_some();
        let partition = cut_partition(&mut arguments);
        match &partition {
            Some(_) if function != Function::Session => {
                return Err(wrong("PARTITION BY belongs to SESSION: other windows are the same for all keys".into()));
            }
            Some(keys) if keys.is_empty() => return Err(wrong("PARTITION BY names no column".into())),
            _ => {}
        }
        let count = arguments.len();
        let mut values: Vec<Option<ast::Expr>> = vec![None; names.len()];
        for (position, argument) in arguments.into_iter().enumerate() {
            let (position, value) = match argument {
                FunctionArg::Unnamed(value) => (position, value),
                FunctionArg::Named { name: ident, arg, .. } => {
                    let place = names.iter().position(|name| ident.value.eq_ignore_ascii_case(name));
                    (place.ok_or_else(|| wrong(format!("there is no argument {ident}")))?, arg)
                }
                FunctionArg::ExprNamed { name: expr, .. } => return Err(wrong(format!("there is no argument {expr}"))),
            };
            let FunctionArgExpr::Expr(value) = value else {
                return Err(wrong("* is not allowed as an argument here".into()));
            };
            match values.get_mut(position) {
                Some(slot) => *slot = Some(value),
                None => {
                    return Err(wrong(format!("{count} arguments are given, but it takes at most {}", names.len())));
                }
            }
        }
        let missing = names.iter().zip(&values).find(|(name, value)| value.is_none() && **name != OFFSET);
        if let Some((missing, _)) = missing {
            return Err(wrong(format!("the argument {missing} is missing")));
        }
        let mut given = names.iter().zip(values).filter_map(|(name, value)| Some((*name, value?)));
        let mut next = || given.next().expect("each argument but the last is there, as checked above").1;
        let data = relation(next()).map_err(&wrong)?;
        let time = descriptor(next()).map_err(&wrong)?;
        Ok(Call { function, data, time, partition, in_group_by, intervals: given.collect() })
    }
}

fn is_marker(argument: &FunctionArg, marker: &str) -> bool {
    matches!(unnamed(argument), Some(ast::Expr::Identifier(name)) if name.value == marker)
}

/// Removes `PARTITION BY key, …`, which starts with the marker [`PARTITION_BY`], from the arguments and returns its keys.
fn cut_partition(arguments: &mut Vec<FunctionArg>) -> Option<Vec<ast::Expr>> {
    let first = arguments.iter().position(|argument| is_marker(argument, PARTITION_BY))?;
    let descriptor = |value: &ast::Expr| match value {
        ast::Expr::Function(function) => function.name.to_string().eq_ignore_ascii_case("descriptor"),
        _ => false,
    };
    // The keys end at DESCRIPTOR or at a named argument, else before the last two arguments.
    let rest = &arguments[first + 1..];
    let stop = rest.iter().position(|argument| unnamed(argument).is_none_or(descriptor));
    let count = stop.unwrap_or(rest.len().saturating_sub(2));
    Some(arguments.drain(first..=first + count).skip(1).filter_map(|argument| unnamed(&argument).cloned()).collect())
}

/// Turns the argument that gives the rows, a table's name or a query, into a relation.
pub(crate) fn relation(value: ast::Expr) -> Result<TableFactor, String> {
    let name = match value {
        ast::Expr::Identifier(name) => vec![name],
        ast::Expr::CompoundIdentifier(names) => names,
        ast::Expr::Subquery(subquery) => {
            return Ok(TableFactor::Derived { lateral: false, subquery, alias: None, sample: None });
        }
        other => return Err(format!("{other} is not a table")),
    };
    Ok(TableFactor::Table {
        name: ObjectName(name.into_iter().map(ObjectNamePart::Identifier).collect()),
        alias: None,
        args: None,
        with_hints: Vec::new(),
        version: None,
        with_ordinality: false,
        partitions: Vec::new(),
        json_path: None,
        sample: None,
        index_hints: Vec::new(),
    })
}

/// The event-time column in an argument, with or without DESCRIPTOR around it.
pub(super) fn descriptor(value: ast::Expr) -> Result<ast::Expr, String> {
    let ast::Expr::Function(function) = value else { return Ok(value) };
    if !function.name.to_string().eq_ignore_ascii_case("descriptor") {
        return Ok(ast::Expr::Function(function));
    }
    match function.args {
        FunctionArguments::List(mut list) if list.args.len() == 1 => match list.args.pop() {
            Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(column))) => Ok(column),
            _ => Err("DESCRIPTOR takes a column".into()),
        },
        _ => Err("DESCRIPTOR takes one column".into()),
    }
}

/// Evaluates a constant interval, in microseconds.
fn micros(what: &str, interval: &ast::Expr, context: &mut dyn RelationPlannerContext) -> Result<i64> {
    let wrong = |reason: &str| {
        at(interval, Error::invalid(format!("{what} {reason}")).help("write a constant such as INTERVAL '1' MINUTE"))
    };
    let (value, sign) = match context.sql_to_expr(interval.clone(), &DFSchema::empty())? {
        Expr::Negative(value) => (*value, -1),
        value => (value, 1),
    };
    interval_micros(&value).map_err(wrong)?.checked_mul(sign).ok_or_else(|| wrong("is out of range"))
}

/// The length of a literal interval in microseconds, or the reason why it has none.
pub(crate) fn interval_micros(value: &Expr) -> std::result::Result<i64, &'static str> {
    let Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(value)), _) = value else {
        return Err("is not an interval");
    };
    if value.months != 0 {
        return Err("is in months, which vary in length");
    }
    if value.nanoseconds % 1000 != 0 {
        return Err("is finer than a microsecond");
    }
    let micros = i64::from(value.days).checked_mul(86_400_000_000);
    micros.and_then(|days| days.checked_add(value.nanoseconds / 1000)).ok_or("is out of range")
}

fn unknown(name: &ObjectName) -> datafusion_common::DataFusionError {
    let error = Error::invalid(format!("unknown table function '{name}'")).with_cause(Cause::UnknownFunction);
    at(
        name,
        match nearest(&name.to_string().to_lowercase(), ["tumble", "hop", "cumulate", "session"]) {
            Some(near) => error.help(format!("did you mean {near}?")),
            None => error
                .help("the table functions are TUMBLE, HOP, CUMULATE and SESSION; for lists there is SELECT unnest(…)"),
        },
    )
}
