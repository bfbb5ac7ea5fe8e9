//! Hints: `SELECT /*+ STATE_TTL('orders' = '1 day', 'c' = 'off') */ … FROM orders JOIN customers AS c …` sets the retention of the rows
//! of a relation in this SELECT.
//!
//! Each relation that is named becomes the argument of a hidden table function, whose name no text can contain. That becomes a
//! [`StateTtl`] node around its plan.

use super::windows::relation;
use super::{broadcast_hint, lookup_hint};
use crate::names::errors::{at, to_datafusion};
use crate::text::calls::function_call;
use crate::text::configuration;
use crate::text::dialect::{DIALECT, normal};
use crate::text::place::Text;
use crate::text::settings;
use crate::text::walk::{walk, walk_mut};
use datafusion_common::{DFSchemaRef, internal_err};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{Extension, LogicalPlan, UserDefinedLogicalNodeCore};
use datafusion_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use highwater_core::error::{Error, Result, nearest};
use highwater_core::time::Micros;
use sqlparser::ast::{
    self, BinaryOperator, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Query, Select, TableAlias,
    TableFactor, Value, Visitor, VisitorMut,
};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Location, Token};
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// The name of the hidden function.
const FUNCTION: &str = "\0STATE_TTL";

pub(crate) const STATE_TTL: &str = "STATE_TTL";

/// Sets the retention of the rows of `input` in state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd)]
pub(crate) struct StateTtl {
    pub input: Arc<LogicalPlan>,
    pub retention: Retention,
}

impl StateTtl {
    /// Downcasts `plan` to this extension node.
    pub fn of(plan: &LogicalPlan) -> Option<&StateTtl> {
        match plan {
            LogicalPlan::Extension(extension) => extension.node.as_any().downcast_ref(),
            _ => None,
        }
    }

    /// The same hint over another `input`.
    pub fn over(&self, input: LogicalPlan) -> LogicalPlan {
        let node = Arc::new(StateTtl { input: Arc::new(input), retention: self.retention });
        LogicalPlan::Extension(Extension { node })
    }
}

impl UserDefinedLogicalNodeCore for StateTtl {
    fn name(&self) -> &str {
        "StateTtl"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.input.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn prevent_predicate_push_down_columns(&self) -> std::collections::HashSet<String> {
        Default::default()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "StateTtl: {:?}", self.retention)
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, inputs: Vec<LogicalPlan>) -> datafusion_common::Result<Self> {
        match <[LogicalPlan; 1]>::try_from(inputs) {
            Ok([input]) => Ok(StateTtl { input: Arc::new(input), retention: self.retention }),
            Err(_) => internal_err!("a hint is about one relation"),
        }
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![output_columns.to_vec()])
    }
}

/// Retention of rows in state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd)]
pub(crate) enum Retention {
    /// For ever.
    Forever,
    /// For so many microseconds of event time.
    For(Micros),
    /// Flink's: state is forgotten after so many microseconds of processing time, and results stay.
    Forget(Micros),
}

impl From<Option<Duration>> for Retention {
    fn from(ttl: Option<Duration>) -> Self {
        // zero means for ever, as in Flink
        ttl.filter(|ttl| !ttl.is_zero())
            .map_or(Retention::Forever, |ttl| Retention::For(i64::try_from(ttl.as_micros()).unwrap_or(i64::MAX)))
    }
}

/// Applies the hints in `query` to the relations that they name. Returns a warning for each hint LOOKUP that is ignored.
///
/// # Errors
/// An unknown hint, or one that names a relation which its SELECT does not read. The error is placed at the SELECT.
pub(crate) fn wrap_hinted_tables(query: &mut Query, text: Text) -> Result<Vec<String>> {
    let mut hints = Hints { text, warnings: Vec::new() };
    match walk_mut(query, &mut hints) {
        ControlFlow::Break(error) => Err(error),
        ControlFlow::Continue(()) => Ok(hints.warnings),
    }
}

/// True if a SELECT in `query` has the hint `name`.
pub(crate) fn has_hint(query: &Query, name: &'static str) -> bool {
    walk(query, &mut HintSearch(name)).is_break()
}

struct HintSearch(&'static str);

impl Visitor for HintSearch {
    type Break = ();

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        let is_hinted = select.optimizer_hints.iter().any(|hint| hint.text.to_uppercase().contains(self.0));
        if is_hinted { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

/// The name of the hint for [lookups](lookup_hint).
pub(crate) const LOOKUP: &str = "LOOKUP";

/// The name of the hint that keeps the joins of a statement in the order of its text, as in MySQL.
pub(crate) const JOIN_FIXED_ORDER: &str = "JOIN_FIXED_ORDER";

/// The name of the [hint for temporal joins](broadcast_hint).
const BROADCAST: &str = "BROADCAST";

/// Flink's other hints for join strategies, which do not change the result.
const OF_JOINS: [&str; 4] = ["SHUFFLE_HASH", "SHUFFLE_MERGE", "NEST_LOOP", "MULTI_JOIN"];

struct Hints<'a> {
    text: Text<'a>,
    warnings: Vec<String>,
}

impl VisitorMut for Hints<'_> {
    type Break = Error;

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Error> {
        let start = select.select_token.0.span.start;
        let hints = std::mem::take(&mut select.optimizer_hints);
        for hint in hints.iter().filter(|hint| hint.prefix.is_empty()) {
            for (name, ttl) in self.read(&hint.text, start, select)? {
                let relations = select.from.iter_mut().flat_map(|table| {
                    std::iter::once(&mut table.relation).chain(table.joins.iter_mut().map(|join| &mut join.relation))
                });
                let mut others = Vec::new();
                let mut found = false;
                let mut reads_function = false;
                for relation in relations {
                    reads_function |= matches!(
                        relation,
                        TableFactor::Table { args: Some(_), .. } | TableFactor::TableFunction { .. }
                    );
                    match called(relation) {
                        Some(own) if own == name => {
                            wrap(relation, &ttl);
                            found = true;
                        }
                        own => others.extend(own),
                    }
                }
                if !found {
                    let error =
                        Error::invalid(format!("the hint {STATE_TTL} names '{name}', which this SELECT does not read"));
                    let error = match nearest(&name, others.iter().map(String::as_str)) {
                        Some(near) => error.help(format!("did you mean '{near}'?")),
                        None if reads_function => error.help(format!(
                            "a table in the arguments of a function does not count: declare 'state.ttl' = '…' in the options of '{name}'"
                        )),
                        None => error.help(format!("it reads {}", others.join(", "))),
                    };
                    return ControlFlow::Break(self.text.error_at(error, start));
                }
            }
        }
        ControlFlow::Continue(())
    }
}

impl Hints<'_> {
    /// Parses a hint: names of relations, each with its retention. A LOOKUP or BROADCAST in it is applied to `select`.
    fn read(&mut self, hint: &str, start: Location, select: &mut Select) -> ControlFlow<Error, Vec<(String, String)>> {
        let wrong = |error: Error| ControlFlow::Break(self.text.error_at(error, start));
        let malformed = || {
            let error = Error::invalid(format!("this hint cannot be read: {}", hint.trim()));
            if ["ORDERED", JOIN_FIXED_ORDER].contains(&hint.trim().to_uppercase().as_str()) {
                return error.help(format!("write /*+ {JOIN_FIXED_ORDER}() */"));
            }
            error.help(format!("write /*+ {STATE_TTL}('table' = '1 day', 'other' = 'off') */"))
        };
        let Ok(mut parser) = Parser::new(&DIALECT).try_with_sql(hint) else { return wrong(malformed()) };
        let mut named = Vec::new();
        while parser.peek_token().token != Token::EOF {
            let Ok(ast::Expr::Function(Function { name, args: FunctionArguments::List(list), .. })) =
                parser.parse_expr()
            else {
                return wrong(malformed());
            };
            let name = name.to_string();
            let _ = parser.consume_token(&Token::Comma);
            if name.eq_ignore_ascii_case(LOOKUP) {
                // It is only a warning, because the query is right without the hint.
                if let Err(reason) = lookup_hint::apply(&Vec::from_iter(list.args.iter().filter_map(pair)), select) {
                    self.warnings.push(format!("the hint {LOOKUP} in line {} retries nothing: {reason}", start.line));
                }
                continue;
            }
            if name.eq_ignore_ascii_case(BROADCAST) {
                broadcast_hint::apply(&list.args, select);
                continue;
            }
            if OF_JOINS.iter().chain(&[JOIN_FIXED_ORDER]).any(|known| name.eq_ignore_ascii_case(known)) {
                continue;
            }
            if !name.eq_ignore_ascii_case(STATE_TTL) {
                let error = Error::invalid(format!("unknown hint '{name}'"));
                return wrong(match nearest(&name.to_uppercase(), [STATE_TTL, JOIN_FIXED_ORDER]) {
                    Some(near) => error.help(format!("did you mean {near}?")),
                    None => error.help(format!("the hint is {STATE_TTL}('table' = '1 day')")),
                });
            }
            for argument in list.args {
                let Some((relation, ttl)) = pair(&argument) else { return wrong(malformed()) };
                // as in Flink, a number without a unit is of milliseconds
                let ttl = configuration::duration(&ttl);
                if settings::state_ttl(&ttl).is_err() {
                    let error = Error::invalid(format!("the hint {STATE_TTL}: '{ttl}' is not a duration"));
                    return wrong(error.help("write one such as '1 day', or 'off'"));
                }
                named.push((relation, ttl));
            }
        }
        ControlFlow::Continue(named)
    }
}

/// The two sides of `'key' = 'value'`.
fn pair(argument: &FunctionArg) -> Option<(String, String)> {
    let FunctionArg::Unnamed(FunctionArgExpr::Expr(pair)) = argument else { return None };
    let ast::Expr::BinaryOp { left, op: BinaryOperator::Eq, right } = pair else { return None };
    quoted(left).zip(quoted(right))
}

fn quoted(expr: &ast::Expr) -> Option<String> {
    match expr {
        ast::Expr::Value(value) => match &value.value {
            Value::SingleQuotedString(text) => Some(text.clone()),
            _ => None,
        },
        ast::Expr::Identifier(name) => Some(normal(name)),
        _ => None,
    }
}

/// The alias of a relation in a SELECT, or its name.
fn called(relation: &TableFactor) -> Option<String> {
    match relation {
        TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), .. }
        | TableFactor::TableFunction { alias: Some(alias), .. } => Some(normal(&alias.name)),
        TableFactor::Table { name, .. } => name.0.last().and_then(|part| part.as_ident()).map(normal),
        _ => None,
    }
}

/// Replaces `relation` by a call of the hidden function on it.
fn wrap(relation: &mut TableFactor, ttl: &str) {
    let alias = match relation {
        TableFactor::Table { alias, name, .. } => alias.take().or_else(|| {
            let name = name.0.last()?.as_ident()?.clone();
            Some(TableAlias { explicit: true, name, columns: Vec::new(), at: None })
        }),
        TableFactor::Derived { alias, .. } | TableFactor::TableFunction { alias, .. } => alias.take(),
        _ => None,
    };
    let Some(alias) = alias else { return };
    let data = ast::Expr::Subquery(Box::new(all_of(relation.clone())));
    let ttl = ast::Expr::Value(Value::SingleQuotedString(ttl.to_owned()).into());
    let call = function_call(Ident::with_span(alias.name.span, FUNCTION), vec![data, ttl]);
    *relation = TableFactor::TableFunction { expr: call, alias: Some(alias) };
}

/// The query `SELECT * FROM relation`.
fn all_of(relation: TableFactor) -> Query {
    let mut query = Parser::new(&DIALECT)
        .try_with_sql("SELECT * FROM t")
        .and_then(|mut parser| parser.parse_query())
        .expect("it is a query");
    if let ast::SetExpr::Select(select) = query.body.as_mut() {
        select.from[0].relation = relation;
    }
    *query
}

/// Plans the hidden function.
#[derive(Debug)]
pub(crate) struct HintFunction;

impl RelationPlanner for HintFunction {
    fn plan_relation(
        &self,
        table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> datafusion_common::Result<RelationPlanning> {
        let TableFactor::TableFunction { expr: ast::Expr::Function(function), alias } = table else {
            return Ok(RelationPlanning::Original(Box::new(table)));
        };
        let is_hint =
            function.name.0.last().and_then(|part| part.as_ident()).is_some_and(|name| name.value == FUNCTION);
        let FunctionArguments::List(list) = function.args.clone() else { return internal_err!("a hint without rows") };
        if !is_hint {
            let expr = ast::Expr::Function(function);
            return Ok(RelationPlanning::Original(Box::new(TableFactor::TableFunction { expr, alias })));
        }
        let mut values = list.args.into_iter().filter_map(|argument| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
            _ => None,
        });
        let (Some(data), Some(ttl)) = (values.next(), values.next()) else {
            return internal_err!("a hint without rows");
        };
        let ttl = quoted(&ttl).unwrap_or_default();
        let retention = settings::state_ttl(&ttl).map(Retention::from).map_err(to_datafusion)?;
        let data = relation(data).map_err(|reason| at(&function.name, Error::invalid(reason)))?;
        let input = Arc::new(context.plan(data)?);
        let plan = LogicalPlan::Extension(Extension { node: Arc::new(StateTtl { input, retention }) });
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
    }
}
