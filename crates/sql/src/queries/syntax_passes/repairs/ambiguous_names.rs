//! Keeps a name that is ambiguous in a subquery from binding to a column of an outer query.
//!
//! DataFusion passes over a scope in which a name is ambiguous, so `id IN (SELECT id FROM a JOIN b USING (id))` would compare the outer `id`
//! with itself. Its plan does not tell `id` from `outer.id`. So a query that may have such a name is planned once more, with a probe that
//! numbers the unqualified ones.

use super::relation_names::relation_names;
use super::scopes::{OuterReference, visit_outer_references};
use super::using_joins::{names_in_path, replace_columns};
use crate::names::probes::{assumed_outer, exceeded_limit, limited, number_of, numbered, required};
use crate::names::{error_texts, rephrase};
use crate::queries::syntax_passes::unnest::is_unnest_join;
use crate::text::dialect::normal;
use crate::text::walk::walk_mut;
use datafusion_common::{Column, DataFusionError, Diagnostic, Result, SchemaError};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_functions::volatile::has_expression;
use sqlparser::ast::{self, Distinct, Ident, OrderByExpr, OrderByKind, Query, SetExpr, TableFactor, VisitorMut};
use sqlparser::tokenizer::{Location, Span};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// Plans `query` by `plan`. Such a name stands for the column that USING or NATURAL has merged; otherwise it is refused.
pub(crate) fn plan_by_nearest_scope(
    mut query: Query,
    plan: &dyn Fn(Query) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    let planned = match plan(query.clone()) {
        Err(error) if qualify_unresolved(&mut query, &error, plan)? => plan(query.clone())?,
        planned => planned?,
    };
    let names: BTreeSet<String> = shadowed(&planned)?.into_iter().map(|found| found.name).collect();
    if names.is_empty() {
        return Ok(planned);
    }
    let (mut probed, mut first) = (query.clone(), None);
    replace_names(&mut probed, &names, &mut |number, name| {
        first.get_or_insert_with(|| name.clone());
        Ok(Some(numbered(name, number)))
    })?;
    let Some(first) = first else { return Ok(planned) };
    let _ = walk_mut(&mut probed, &mut DistinctOnAsSort);
    // the probe fails where two outer references have to be equal; then the name cannot be checked
    let shadowed = shadowed(&plan(probed).map_err(|_| ambiguous(&first))?)?;
    // a probe can occur in several plan nodes; the first occurrence wins
    let tables = BTreeMap::from_iter(shadowed.into_iter().rev().filter_map(|found| Some((found.number?, found.table))));
    if tables.is_empty() {
        return Ok(planned);
    }
    qualify(&mut query, &names, &tables)?;
    plan(query)
}

/// Qualifies the outer references that DataFusion calls unknown, as in `error`. False if there is none.
///
/// DataFusion cannot bind a USING or NATURAL join key, nor a column left of a LATERAL whose name the enclosing query has, too.
fn qualify_unresolved(
    query: &mut Query,
    error: &DataFusionError,
    plan: &dyn Fn(Query) -> Result<LogicalPlan>,
) -> Result<bool> {
    let Some(unknown) = error_texts::unknown_column(error) else { return Ok(false) };
    let (mut names, mut relations) = (BTreeSet::from([unknown.name.clone()]), relation_names(query));
    let planned = loop {
        let mut probed = query.clone();
        replace_names(&mut probed, &names, &mut |number, name| {
            Ok(Some(assumed_outer(name, number, relations.iter().map(|table| qualified(table, name)))))
        })?;
        let error = match plan(probed) {
            Ok(planned) => break planned,
            Err(error) => error,
        };
        match (error_texts::unknown_column(&error), error_texts::outer_column_of_field(&error)) {
            (Some(column), _) if names.insert(column.name.clone()) => {}
            // the original name is valid, so report the one that is really unknown
            (Some(_), _) if names.len() > 1 => return Err(error),
            // the candidate `t.name` was bound as a field of an outer column `t`: retry without it
            (_, Some(column)) if relations.remove(&column.name) => {}
            // `plan_with_repairs` renames duplicate output columns, and retries
            _ if error_texts::is_name_clash(&error) => return Err(error),
            _ => return Ok(false),
        }
    };
    let mut tables = BTreeMap::new();
    visit_outer_references(&planned, &mut |OuterReference { field, column, scope, .. }| {
        tables.extend(number_of(field).zip(Some(table_of(&column.name, scope)?)));
        Ok(())
    })?;
    qualify(query, &names, &tables)?;
    Ok(!tables.is_empty())
}

/// Rewrites each probed `name` to `table.name`. `tables` maps probe numbers to qualifiers; None fails as an ambiguous reference.
fn qualify(query: &mut Query, names: &BTreeSet<String>, tables: &BTreeMap<usize, Option<String>>) -> Result<()> {
    replace_names(query, names, &mut |number, name| {
        let Some(table) = tables.get(&number) else { return Ok(None) };
        Ok(Some(qualified(table.as_ref().ok_or_else(|| ambiguous(name))?, name)))
    })
}

fn qualified(table: &str, name: &Ident) -> ast::Expr {
    ast::Expr::CompoundIdentifier(vec![Ident::with_quote_and_span('"', name.span, table), name.clone()])
}

/// The table of the column that `name` stands for in `scope`. None if it is ambiguous.
fn table_of(name: &str, scope: &LogicalPlan) -> Result<Option<String>> {
    let (columns, merged) = (scope.schema().columns_with_unqualified_name(name), scope.using_columns()?);
    let merges = merged.iter().filter(|keys| columns.iter().filter(|column| keys.contains(column)).count() > 1);
    let is_unique = columns.len() <= merges.count() + 1;
    Ok(columns.first().filter(|_| is_unique).and_then(qualifier))
}

fn qualifier(column: &Column) -> Option<String> {
    column.relation.as_ref().map(|table| table.table().to_owned())
}

/// Moves the keys of each DISTINCT ON into its ORDER BY, which resolves names alike. With different numbers the two would not match.
struct DistinctOnAsSort;

impl VisitorMut for DistinctOnAsSort {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::Select(select) = query.body.as_mut()
            && let Some(OrderByKind::Expressions(order)) = query.order_by.as_mut().map(|order| &mut order.kind)
            && let Some(Distinct::On(keys)) = select.distinct.take_if(|distinct| matches!(distinct, Distinct::On(_)))
        {
            order.extend(keys.into_iter().map(|expr| OrderByExpr {
                expr,
                options: Default::default(),
                with_fill: None,
            }));
        }
        ControlFlow::Continue(())
    }
}

/// The place of the unqualified name in a subquery that `error` calls unknown. It may be ambiguous in an outer scope.
pub(crate) fn place_of_unknown(
    query: &Query,
    error: &DataFusionError,
    plan: &dyn Fn(Query) -> Result<LogicalPlan>,
) -> Option<Location> {
    let names = [error_texts::unknown_column(error)?.name.clone()].into();
    let mut probed = query.clone();
    replace_names(&mut probed, &names, &mut |_, name| Ok(Some(required(name)))).ok()?;
    Some(rephrase::known_span(&plan(probed).err()?)?.start)
}

/// The source location of the ambiguous name in `error`, if it is an outer reference.
pub(crate) fn place_of_ambiguous_outer(
    query: &Query,
    error: &DataFusionError,
    plan: &dyn Fn(Query) -> Result<LogicalPlan>,
) -> Option<Location> {
    let place = rephrase::known_span(error).filter(|_| error_texts::is_ambiguous(error))?.start;
    let mut probed = query.clone();
    replace_columns(&mut probed, &mut |name, _| (name.span.start == place).then(|| limited(name, 0, 0)));
    exceeded_limit(&plan(probed).err()?).is_none().then_some(place)
}

/// An outer reference whose name DataFusion finds ambiguous in the nearest scope that has it.
struct Shadowed {
    name: String,
    /// Its number, if it is a probe's.
    number: Option<usize>,
    /// The table of the column that it stands for. None if it is ambiguous.
    table: Option<String>,
}

fn shadowed(plan: &LogicalPlan) -> Result<Vec<Shadowed>> {
    let mut found = Vec::new();
    if has_expression(plan, Expr::contains_outer) {
        visit_outer_references(plan, &mut |OuterReference { field, column, node, scope, is_lateral }| {
            let name = &column.name;
            let nearest = scope.schema().columns_with_unqualified_name(name);
            if nearest.len() < 2 && (!is_lateral || nearest.contains(column)) {
                return Ok(());
            }
            let table = match &node.schema().columns_with_unqualified_name(name)[..] {
                // in ORDER BY a selected column comes first
                [selected] if matches!(node, LogicalPlan::Sort(_)) => qualifier(selected),
                _ => table_of(name, scope)?,
            };
            found.push(Shadowed { name: name.clone(), number: number_of(field), table });
            Ok(())
        })?;
    }
    Ok(found)
}

/// Gets the number of an unqualified name and the name, and returns what takes its place.
type Replace<'a> = &'a mut dyn FnMut(usize, &Ident) -> Result<Option<ast::Expr>>;

/// Applies `replace` to the unqualified `names` in the nested queries of `query`.
fn replace_names(query: &mut Query, names: &BTreeSet<String>, replace: Replace) -> Result<()> {
    let mut walk = Names { names, replace, count: 0, are_columns: Vec::new(), in_paths: Vec::new() };
    walk_mut(query, &mut walk).break_value().map_or(Ok(()), Err)
}

struct Names<'a, 'b> {
    names: &'a BTreeSet<String>,
    replace: Replace<'b>,
    count: usize,
    /// For each query and relation around the place of the walk: true if names in it are replaced. Those in the arguments of a
    /// table function other than UNNEST are read as they are written.
    are_columns: Vec<bool>,
    /// The places of the [names in paths](names_in_path).
    in_paths: Vec<Span>,
}

impl VisitorMut for Names<'_, '_> {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<DataFusionError> {
        self.are_columns.push(!self.are_columns.is_empty());
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<DataFusionError> {
        self.are_columns.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, relation: &mut TableFactor) -> ControlFlow<DataFusionError> {
        self.are_columns.push(match relation {
            TableFactor::TableFunction { expr: ast::Expr::Function(function), .. } => is_unnest_join(function),
            other => matches!(other, TableFactor::NestedJoin { .. }),
        });
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, _: &mut TableFactor) -> ControlFlow<DataFusionError> {
        self.are_columns.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<DataFusionError> {
        self.in_paths.extend(names_in_path(expr));
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<DataFusionError> {
        let ast::Expr::Identifier(name) = expr else { return ControlFlow::Continue(()) };
        if self.are_columns.last() == Some(&true)
            && self.names.contains(&normal(name))
            && !self.in_paths.contains(&name.span)
        {
            self.count += 1;
            match (self.replace)(self.count, name) {
                Ok(Some(other)) => *expr = other,
                Ok(None) => {}
                Err(error) => return ControlFlow::Break(error),
            }
        }
        ControlFlow::Continue(())
    }
}

pub(crate) fn ambiguous(name: &Ident) -> DataFusionError {
    let error = SchemaError::AmbiguousReference { field: Box::new(Column::from_name(normal(name))) };
    let place = datafusion_common::Span::try_from_sqlparser_span(name.span);
    DataFusionError::SchemaError(Box::new(error), Box::new(None))
        .with_diagnostic(Diagnostic::new_error("ambiguous", place))
}
