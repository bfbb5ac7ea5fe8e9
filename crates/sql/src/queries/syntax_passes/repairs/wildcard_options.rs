//! The options of a wildcard: `* EXCEPT (a)`, `* EXCLUDE (a)` and `* REPLACE (value AS a)`.
//!
//! DataFusion compares their names with those of the columns letter by letter, and ignores both ILIKE and a REPLACE that matches no column.
//! These options hide sensitive columns, so each one must have its effect or be refused. Their names are therefore resolved here, against
//! the columns that a probe in the select list reports.

use crate::names::errors::{to_datafusion, with_span};
use crate::names::probes::{FIRST_PATH_PROBE, ProbedScope, scope_probe};
use crate::text::dialect::normal;
use crate::text::walk::walk_mut;
use datafusion_common::{Column, DataFusionError, Result, SchemaError};
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_core::error::Error;
use sqlparser::ast::{
    ExcludeSelectItem, Ident, ObjectNamePart, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, Spanned,
    VisitorMut, WildcardAdditionalOptions,
};
use sqlparser::tokenizer::Span;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Resolves the options of all wildcards in `query`, and plans it by `plan`.
pub(crate) fn plan_with_wildcard_options(
    mut query: Query,
    plan: &dyn Fn(Query) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    let mut probes = 0;
    for_each_select(&mut query, &mut |number, select| {
        // the planner reports the error of the first item
        select.projection.insert(0, SelectItem::UnnamedExpr(scope_probe(number)));
        probes += 1;
        Ok(())
    })?;
    // Each attempt ends at one probe. The planner gets to a SELECT after those that it reads, so their columns are final by then.
    for _ in 0..probes {
        let planned = plan(query.clone());
        let Some(scope) =
            planned.as_ref().err().and_then(ProbedScope::of).filter(|scope| scope.number < FIRST_PATH_PROBE)
        else {
            return planned;
        };
        for_each_select(&mut query, &mut |number, select| {
            if number != scope.number {
                return Ok(());
            }
            select.projection.remove(0);
            select.projection.iter_mut().try_for_each(|item| resolve_options(item, &scope.columns))
        })?;
    }
    plan(query)
}

/// The keyword of one of the `options`, for messages. None if there are no options.
pub(crate) fn option_keyword(options: &WildcardAdditionalOptions) -> Option<&'static str> {
    let keywords = [
        ("ILIKE", options.opt_ilike.is_some()),
        ("RENAME", options.opt_rename.is_some()),
        ("EXCLUDE", options.opt_exclude.is_some()),
        ("EXCEPT", options.opt_except.is_some()),
        ("REPLACE", options.opt_replace.is_some()),
    ];
    keywords.into_iter().find_map(|(keyword, is_given)| is_given.then_some(keyword))
}

/// Spells the names in the options of `item` as the columns in `scope` are spelled.
fn resolve_options(item: &mut SelectItem, scope: &[Column]) -> Result<()> {
    let (table, options) = match item {
        SelectItem::Wildcard(options) => (None, options),
        SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), options) => {
            (name.0.last().and_then(ObjectNamePart::as_ident), options)
        }
        _ => return Ok(()),
    };
    let Some(keyword) = option_keyword(options) else { return Ok(()) };
    if options.opt_ilike.is_some() || options.opt_rename.is_some() {
        let help = "list the columns, or leave some out: SELECT * EXCEPT (a), a AS b";
        return Err(refusal(format!("{keyword} after * is not supported"), help, options.wildcard_token.0.span));
    }
    let mut columns = scope.to_vec();
    if let Some(table) = table {
        let name = normal(table);
        columns.retain(|column| column.relation.as_ref().is_some_and(|relation| relation.table() == name));
        if columns.is_empty() {
            let message = format!("{keyword} needs the * of a table, and '{name}' is not a table in this FROM");
            return Err(refusal(message, "if it is a ROW, list its fields one by one", table.span));
        }
    }
    let mut seen = BTreeSet::new();
    for name in column_names(options)? {
        name.value = resolve_name(name, &columns)?;
        if !seen.insert(name.value.clone()) {
            let message = format!("column '{}' is named twice after this *", name.value);
            return Err(refusal(message, "name a column only once in EXCEPT, EXCLUDE and REPLACE", name.span));
        }
    }
    Ok(())
}

/// The names of the columns that `options` leave out or replace.
fn column_names(options: &mut WildcardAdditionalOptions) -> Result<Vec<&mut Ident>> {
    let excluded = match &mut options.opt_exclude {
        Some(ExcludeSelectItem::Single(path)) => std::slice::from_mut(path),
        Some(ExcludeSelectItem::Multiple(paths)) => paths.as_mut_slice(),
        None => &mut [],
    };
    let mut names = Vec::new();
    for path in excluded {
        let span = path.span();
        let [ObjectNamePart::Identifier(name)] = path.0.as_mut_slice() else {
            let help = "put the table before the *: SELECT a.* EXCLUDE (id), b.*";
            return Err(refusal("a qualified name in EXCLUDE is not supported".to_owned(), help, span));
        };
        names.push(name);
    }
    if let Some(except) = &mut options.opt_except {
        names.push(&mut except.first_element);
        names.extend(&mut except.additional_elements);
    }
    if let Some(replace) = &mut options.opt_replace {
        names.extend(replace.items.iter_mut().map(|item| &mut item.column_name));
    }
    Ok(names)
}

/// The name of the column that `name` means. The exact spelling wins even without quotes.
fn resolve_name(name: &Ident, columns: &[Column]) -> Result<String> {
    let is_column = |spelling: &String| columns.iter().any(|column| column.name == *spelling);
    [name.value.clone(), normal(name)].into_iter().find(is_column).ok_or_else(|| {
        let field = Box::new(Column::from_name(normal(name)));
        let unknown = SchemaError::FieldNotFound { field, valid_fields: columns.to_vec() };
        with_span(DataFusionError::SchemaError(Box::new(unknown), Box::new(None)), name.span)
    })
}

fn refusal(message: String, help: &str, span: Span) -> DataFusionError {
    with_span(to_datafusion(Error::invalid(message).help(help)), span)
}

type Change<'a> = &'a mut dyn FnMut(usize, &mut Select) -> Result<()>;

/// Applies `change` to each SELECT in `query` that has a wildcard with options, and passes its number among these.
fn for_each_select(query: &mut Query, change: Change) -> Result<()> {
    walk_mut(query, &mut Selects { change, count: 0 }).break_value().map_or(Ok(()), Err)
}

struct Selects<'a> {
    change: Change<'a>,
    count: usize,
}

impl VisitorMut for Selects<'_> {
    type Break = DataFusionError;

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<DataFusionError> {
        let has_options = |item: &SelectItem| match item {
            SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) => {
                option_keyword(options).is_some()
            }
            _ => false,
        };
        if !select.projection.iter().any(has_options) {
            return ControlFlow::Continue(());
        }
        self.count += 1;
        (self.change)(self.count, select).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }
}
