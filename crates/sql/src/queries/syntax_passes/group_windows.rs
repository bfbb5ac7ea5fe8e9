//! `GROUP BY TUMBLE(ts, size)`, `HOP(ts, slide, size)` and `SESSION(ts, gap)`, with `TUMBLE_START` and related functions: Flink's windows
//! from before there were window functions.
//!
//! The rows of FROM and WHERE become the argument of the window function of that name. GROUP BY uses the columns that it adds, and
//! `TUMBLE_START(ts, size)` is one of them.

use crate::names::from::windows::Function as Kind;
use crate::names::time::clock;
use crate::text::calls::{function_call, unnamed};
use crate::text::dialect::DIALECT;
use crate::text::tokens::IN_GROUP_BY;
use crate::text::walk::walk_mut;
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    Expr, Function, FunctionArguments, GroupByExpr, Ident, Query, Select, SelectItem, SetExpr, Statement, TableFactor,
    TableWithJoins, VisitorMut,
};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Span;
use std::ops::ControlFlow;

/// Name suffixes of the functions that read such a window, each with the window column that it returns.
const BOUNDS: [(&str, &str); 4] =
    [("_START", "window_start"), ("_END", "window_end"), ("_ROWTIME", "window_time"), ("_PROCTIME", "window_time")];

/// The column for a window over `PROCTIME()`. No query can name it.
const CLOCK: &str = "processing time";

/// Rewrites every SELECT in `query` that is grouped by such a window.
pub(super) fn move_windows_to_from(query: &mut Query) {
    let _ = walk_mut(query, &mut Selects);
}

/// The query `SELECT * FROM from`, whose columns keep the names of their tables.
pub(super) fn all_rows(from: Vec<TableWithJoins>) -> Box<Query> {
    let template = Parser::parse_sql(&DIALECT, "SELECT * FROM z").map(|mut statements| statements.pop());
    let Ok(Some(Statement::Query(mut rows))) = template else { unreachable!("the template is a query") };
    if let SetExpr::Select(select) = rows.body.as_mut() {
        select.from = from;
        // clear the template's spans, or errors would point to line 1 of the user's file
        select.select_token = AttachedToken::empty();
        select.projection = vec![SelectItem::Wildcard(Default::default())];
    }
    rows
}

/// True for the name of a function that reads a window of GROUP BY, such as `TUMBLE_START`.
pub(super) fn is_bound(name: &str) -> bool {
    let name = name.to_uppercase();
    let kinds = || Kind::ALL.iter().map(ToString::to_string);
    BOUNDS.iter().any(|(end, _)| name.strip_suffix(end).is_some_and(|kind| kinds().any(|known| known == kind)))
}

struct Selects;

impl VisitorMut for Selects {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::Select(select) = query.body.as_mut()
            && let Some(mut window) = GroupWindow::replaced(select)
        {
            let _ = walk_mut(&mut query.order_by, &mut window);
        }
        ControlFlow::Continue(())
    }

    /// The sides of a UNION are SELECTs without a query around them.
    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        GroupWindow::replaced(select);
        ControlFlow::Continue(())
    }
}

/// A window that was in GROUP BY.
struct GroupWindow {
    kind: Kind,
    /// The arguments as text: `TUMBLE_START` must have the same.
    arguments: String,
}

impl GroupWindow {
    /// Moves the window in the GROUP BY of `select`, if there is one, into its FROM.
    fn replaced(select: &mut Select) -> Option<Self> {
        let GroupByExpr::Expressions(keys, _) = &mut select.group_by else { return None };
        let place = keys.iter().position(|key| window(key).is_some())?;
        let (kind, mut arguments, span) = window(&keys[place])?;
        let mut window = GroupWindow { kind, arguments: normalized(&arguments) };
        let columns = ["window_start", "window_end", "window_time"].map(|name| column(name, span));
        keys.splice(place..=place, columns);
        let _ = walk_mut(keys, &mut window);
        let _ = walk_mut(&mut select.projection, &mut window);
        let _ = walk_mut(&mut select.having, &mut window);
        let _ = walk_mut(&mut select.qualify, &mut window);
        let mut rows = all_rows(std::mem::take(&mut select.from));
        if let SetExpr::Select(inner) = rows.body.as_mut() {
            if clock::is_proctime(&arguments[0]) {
                let time = std::mem::replace(&mut arguments[0], column(CLOCK, span));
                inner.projection.push(SelectItem::ExprWithAlias { expr: time, alias: Ident::with_span(span, CLOCK) });
            }
            inner.selection = select.selection.take();
            // hints name tables of FROM, so they move with it
            inner.optimizer_hints = std::mem::take(&mut select.optimizer_hints);
            inner.select_token = select.select_token.clone();
        }
        arguments.insert(0, Expr::Subquery(rows));
        if kind == Kind::Session {
            arguments.push(column(IN_GROUP_BY, span));
        }
        let call = function_call(Ident::with_span(span, kind.to_string()), arguments);
        let relation = TableFactor::TableFunction { expr: call, alias: None };
        select.from = vec![TableWithJoins { relation, joins: Vec::new() }];
        Some(window)
    }
}

impl VisitorMut for GroupWindow {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Function(function) = &*expr
            && let Some((name, span)) = name_of(function)
            && let Some(end) = name.to_uppercase().strip_prefix(&self.kind.to_string())
            && let Some((_, bound)) = BOUNDS.iter().find(|(known, _)| *known == end)
            && arguments_of(function).is_some_and(|arguments| normalized(&arguments) == self.arguments)
        {
            *expr = column(bound, span);
        }
        ControlFlow::Continue(())
    }
}

/// The kind, the arguments and the place of the window that `key` is, if it is one.
fn window(key: &Expr) -> Option<(Kind, Vec<Expr>, Span)> {
    let Expr::Function(function) = key else { return None };
    let (name, span) = name_of(function)?;
    let kind = Kind::ALL.into_iter().find(|kind| kind.to_string().eq_ignore_ascii_case(name))?;
    Some((kind, arguments_of(function).filter(|arguments| arguments.len() > 1)?, span))
}

fn name_of(function: &Function) -> Option<(&str, Span)> {
    let [name] = function.name.0.as_slice() else { return None };
    name.as_ident().map(|name| (name.value.as_str(), name.span))
}

fn arguments_of(function: &Function) -> Option<Vec<Expr>> {
    let FunctionArguments::List(list) = &function.args else { return None };
    list.args.iter().map(|argument| unnamed(argument).cloned()).collect()
}

/// Normalised text of the arguments, to compare calls: in lower case, and without the table's name before the time column.
fn normalized(arguments: &[Expr]) -> String {
    let text = |argument: &Expr| match argument {
        Expr::CompoundIdentifier(names) => names.last().map(Ident::to_string).unwrap_or_default(),
        other => other.to_string(),
    };
    arguments.iter().map(text).collect::<Vec<_>>().join(", ").to_lowercase()
}

fn column(name: &str, span: Span) -> Expr {
    Expr::Identifier(Ident::with_span(span, name))
}
