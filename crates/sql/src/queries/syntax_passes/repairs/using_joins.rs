//! The columns that `USING` and `NATURAL` merge. Each stands for that of the left side.
//!
//! For `*`, DataFusion keeps the one whose table's name sorts first, which after a LEFT JOIN may be NULL. It finds the name ambiguous in
//! joins of three tables and in WHERE, where a subquery then reads the column of the query around it.

use super::wildcard_options::option_keyword;
use crate::names::probes::leftmost;
use crate::text::dialect::normal;
use crate::text::walk::{walk, walk_mut};
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{Result, plan_datafusion_err};
use datafusion_expr::logical_plan::LogicalPlan;
use sqlparser::ast::{
    AccessExpr, ExcludeSelectItem, Expr, Ident, Join, JoinConstraint, JoinOperator, ObjectName, Query, Select,
    SelectItem, SelectItemQualifiedWildcardKind, Spanned, TableFactor, VisitMut, Visitor, VisitorMut,
    WildcardAdditionalOptions,
};
use sqlparser::tokenizer::{Location, Span};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat;
use std::ops::ControlFlow;

/// The condition of `join`, if it is USING or NATURAL.
pub(super) fn by_names(join: &Join) -> Option<&JoinConstraint> {
    use JoinOperator::{Inner, Join, Left, LeftOuter};
    let (Join(by) | Inner(by) | Left(by) | LeftOuter(by)) = &join.join_operator else { return None };
    matches!(by, JoinConstraint::Using(_) | JoinConstraint::Natural).then_some(by)
}

/// True if `query` has a join by USING or NATURAL.
pub(crate) fn has_joins_by_names(query: &Query) -> bool {
    walk(query, &mut JoinsByNames).is_break()
}

/// Breaks at the first such join.
struct JoinsByNames;

impl Visitor for JoinsByNames {
    type Break = ();

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        if joins_by_names(select) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

fn joins_by_names(select: &Select) -> bool {
    select.from.iter().flat_map(|table| &table.joins).any(|join| by_names(join).is_some())
}

/// The name by which the columns of `relation` are qualified.
pub(crate) fn name_of(relation: &TableFactor) -> Option<&Ident> {
    match relation {
        TableFactor::Table { alias: None, name, .. } => name.0.last()?.as_ident(),
        TableFactor::Table { alias, .. }
        | TableFactor::Derived { alias, .. }
        | TableFactor::TableFunction { alias, .. }
        | TableFactor::MatchRecognize { alias, .. } => alias.as_ref().map(|alias| &alias.name),
        _ => None,
    }
}

/// Replaces each `*` after USING by a wildcard for each table, where all tables have names.
pub(crate) fn expand_wildcards(query: &mut Query) {
    let _ = walk_mut(query, &mut Expansion { keys: None, has_changed: false });
}

/// The same for the other wildcards, if `planned`, the plan of `query`, would keep a column of a right side. False if nothing has changed.
pub(crate) fn expand_remaining_wildcards(query: &mut Query, planned: &LogicalPlan) -> Result<bool> {
    let mut keys = KeysByTable::new();
    let mut keeps_right = false;
    planned.apply_with_subqueries(|node| {
        if let LogicalPlan::Join(join) = node
            && join.join_constraint == datafusion_common::JoinConstraint::Using
        {
            let pairs: Vec<_> =
                join.on.iter().filter_map(|(left, right)| left.try_as_col().zip(right.try_as_col())).collect();
            keeps_right |= pairs.iter().any(|(left, right)| right < left);
            if let Some(table) = pairs.first().and_then(|(_, right)| right.relation.as_ref()) {
                let names = pairs.iter().map(|(_, right)| right.name.clone()).collect();
                keys.entry(table.table().to_owned()).or_default().insert(names);
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    let mut expansion = Expansion { keys: Some(keys), has_changed: false };
    if keeps_right && let ControlFlow::Break(option) = walk_mut(query, &mut expansion) {
        let wildcard = option.map_or_else(|| "*".to_owned(), |keyword| format!("* {keyword}"));
        return Err(plan_datafusion_err!(
            "the columns of this {wildcard} after USING or NATURAL are not known: list them, or join with ON"
        ));
    }
    Ok(expansion.has_changed)
}

/// For each name of a right side, the keys of the joins that have it.
type KeysByTable = BTreeMap<String, BTreeSet<Vec<String>>>;

struct Expansion {
    /// None before the query is planned.
    keys: Option<KeysByTable>,
    has_changed: bool,
}

impl Expansion {
    /// The columns of the right side of `join` that are merged with those of the left.
    fn merged(&self, join: &Join) -> Option<Vec<ObjectName>> {
        match by_names(join) {
            None => Some(Vec::new()),
            Some(JoinConstraint::Using(columns)) => Some(columns.clone()),
            Some(_) => {
                let Some(keys) = self.keys.as_ref()?.get(&normal(name_of(&join.relation)?)) else {
                    return Some(Vec::new());
                };
                let names = keys.first().filter(|_| keys.len() == 1)?;
                Some(names.iter().map(|name| vec![Ident::with_quote('"', name)].into()).collect())
            }
        }
    }

    fn wildcards(&self, select: &Select) -> Option<Vec<SelectItem>> {
        let wildcard = |relation: &TableFactor, merged| Some(wildcard_without(name_of(relation)?, merged));
        let mut items = Vec::new();
        for table in &select.from {
            items.push(wildcard(&table.relation, Vec::new())?);
            for join in &table.joins {
                items.push(wildcard(&join.relation, self.merged(join)?)?);
            }
        }
        Some(items)
    }
}

/// `table.*` without the `excluded` columns.
pub(crate) fn wildcard_without(table: &Ident, excluded: Vec<ObjectName>) -> SelectItem {
    let table = SelectItemQualifiedWildcardKind::ObjectName(vec![table.clone()].into());
    let opt_exclude = (!excluded.is_empty()).then_some(ExcludeSelectItem::Multiple(excluded));
    SelectItem::QualifiedWildcard(table, WildcardAdditionalOptions { opt_exclude, ..Default::default() })
}

impl VisitorMut for Expansion {
    /// A `*` cannot be expanded, not even with a plan. The value is the keyword of its option, if it has one.
    type Break = Option<&'static str>;

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Self::Break> {
        if !joins_by_names(select) {
            return ControlFlow::Continue(());
        }
        for at in (0..select.projection.len()).rev() {
            let SelectItem::Wildcard(options) = &select.projection[at] else { continue };
            let option = option_keyword(options);
            let Some(items) = self.wildcards(select).filter(|_| option.is_none()) else {
                return if self.keys.is_some() { ControlFlow::Break(option) } else { ControlFlow::Continue(()) };
            };
            select.projection.splice(at..=at, items);
            self.has_changed = true;
        }
        ControlFlow::Continue(())
    }
}

/// The names that [`qualify_merged_columns`] looks at.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    /// Those in the WHERE of the SELECT that has the join, outside of subqueries.
    Where,
    /// Those in all its clauses, outside of subqueries.
    Select,
    /// The one that begins here, also in a subquery.
    NameAt(Location),
}

/// Qualifies the columns of USING in `scope`. False if there are none.
pub(crate) fn qualify_merged_columns(query: &mut Query, scope: Scope) -> bool {
    let mut selects = Selects { scope, has_changed: false };
    let _ = walk_mut(query, &mut selects);
    selects.has_changed
}

struct Selects {
    scope: Scope,
    has_changed: bool,
}

impl VisitorMut for Selects {
    type Break = ();

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        if matches!(self.scope, Scope::Select) && has_only_natural_joins(select) {
            replace_columns(select, &mut |name, is_nested| (!is_nested).then(|| leftmost(name)));
            self.has_changed = true;
        }
        let tables = tables_of_merged(select);
        let scope = self.scope;
        let qualify = &mut |name: &Ident, is_nested: bool| {
            let is_in_scope = match scope {
                Scope::Where | Scope::Select => !is_nested,
                Scope::NameAt(place) => name.span.start == place,
            };
            let table = tables.get(&normal(name)).filter(|_| is_in_scope)?;
            self.has_changed = true;
            Some(Expr::CompoundIdentifier(vec![Ident { span: name.span, ..table.clone() }, name.clone()]))
        };
        match scope {
            _ if tables.is_empty() => {}
            Scope::Where => replace_columns(&mut select.selection, qualify),
            Scope::Select | Scope::NameAt(_) => replace_columns(select, qualify),
        }
        ControlFlow::Continue(())
    }
}

/// True if FROM is one chain of inner or left NATURAL joins, in which no column name is ambiguous.
fn has_only_natural_joins(select: &Select) -> bool {
    let is_natural = |join| by_names(join) == Some(&JoinConstraint::Natural);
    matches!(&select.from[..], [table] if !table.joins.is_empty() && table.joins.iter().all(is_natural))
}

/// For each column of a USING in `select`, a table that is known to have its value.
fn tables_of_merged(select: &Select) -> BTreeMap<String, Ident> {
    let mut tables = BTreeMap::new();
    for (table, (number, join)) in
        select.from.iter().flat_map(|table| repeat(table).zip(table.joins.iter().enumerate()))
    {
        let relation = match join.join_operator {
            _ if number == 0 => &table.relation,
            JoinOperator::Join(_) | JoinOperator::Inner(_) => &join.relation,
            _ => continue,
        };
        let (Some(JoinConstraint::Using(columns)), Some(name)) = (by_names(join), name_of(relation)) else { continue };
        for column in columns.iter().filter_map(|column| column.0.last()?.as_ident()) {
            tables.entry(normal(column)).or_insert_with(|| name.clone());
        }
    }
    tables
}

/// Gets an unqualified name and whether it is in a subquery or a relation, which have names of their own. Returns its replacement.
type Replace<'a> = &'a mut dyn FnMut(&Ident, bool) -> Option<Expr>;

/// Applies `replace` to the unqualified names in `tree`.
pub(crate) fn replace_columns(tree: &mut impl VisitMut, replace: Replace) {
    let _ = walk_mut(tree, &mut Columns { replace, depth: 0, in_paths: Vec::new() });
}

struct Columns<'a> {
    replace: Replace<'a>,
    /// The number of subqueries and relations around the place of the walk.
    depth: usize,
    /// The places of the [names in paths](names_in_path).
    in_paths: Vec<Span>,
}

impl VisitorMut for Columns<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, _: &mut TableFactor) -> ControlFlow<()> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, _: &mut TableFactor) -> ControlFlow<()> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        self.in_paths.extend(names_in_path(expr));
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Identifier(name) = &*expr
            && !self.in_paths.contains(&name.span)
            && let Some(replacement) = (self.replace)(name, self.depth > 0)
        {
            *expr = replacement;
        }
        ControlFlow::Continue(())
    }
}

/// The places of the names in `expr`, if it is a path such as `t.list[1].id`. The parser makes them identifiers, but they are qualified.
pub(super) fn names_in_path(expr: &Expr) -> Vec<Span> {
    let Expr::CompoundFieldAccess { root, access_chain } = expr else { return Vec::new() };
    let fields =
        access_chain.iter().filter_map(|access| if let AccessExpr::Dot(field) = access { Some(field) } else { None });
    let table = Some(root.as_ref()).filter(|_| matches!(access_chain.first(), Some(AccessExpr::Dot(_))));
    fields.chain(table).map(Spanned::span).collect()
}
