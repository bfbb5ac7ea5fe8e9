//! Aliases for the relations in FROM whose columns DataFusion cannot tell from those of another.

use super::using_joins::{by_names, name_of};
use crate::text::dialect::normal;
use crate::text::walk::walk_mut;
use sqlparser::ast::{
    Expr, Ident, ObjectName, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, TableAlias, TableFactor,
    VisitorMut,
};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Appends a space to a name such as `"b.t"` if `query` also reads a `t`: DataFusion would take `t.id` for `"b.t".id`.
pub(super) fn rename_dotted_relations(query: &mut Query) {
    let names = relation_names(query);
    let ends_with_other = |name: &&String| name.match_indices('.').any(|(dot, _)| names.contains(&name[dot + 1..]));
    let dotted: BTreeSet<String> = names.iter().filter(ends_with_other).cloned().collect();
    if !dotted.is_empty() {
        let _ = walk_mut(query, &mut Renaming(dotted));
    }
}

/// Gives an alias to each query in FROM that has none and is joined by USING or NATURAL. Returns false if there is none.
pub(super) fn name_joined_queries(query: &mut Query) -> bool {
    let mut named = JoinedQueries(0);
    let _ = walk_mut(query, &mut named);
    named.0 > 0
}

fn alias_of(name: Ident) -> TableAlias {
    TableAlias { explicit: true, name, columns: Vec::new(), at: None }
}

/// The names by which columns can be qualified anywhere in `query`.
pub(super) fn relation_names(query: &mut Query) -> BTreeSet<String> {
    let mut names = Names(BTreeSet::new());
    let _ = walk_mut(query, &mut names);
    names.0
}

struct Names(BTreeSet<String>);

impl VisitorMut for Names {
    type Break = ();

    fn pre_visit_table_factor(&mut self, relation: &mut TableFactor) -> ControlFlow<()> {
        self.0.extend(name_of(relation).map(normal));
        ControlFlow::Continue(())
    }
}

/// Appends a space to these names.
struct Renaming(BTreeSet<String>);

impl Renaming {
    fn rename(&self, name: &mut Ident) {
        if self.0.contains(&name.value) {
            name.value.push(' ');
        }
    }
}

impl VisitorMut for Renaming {
    type Break = ();

    fn pre_visit_table_factor(&mut self, relation: &mut TableFactor) -> ControlFlow<()> {
        if let Some(name) = name_of(relation).filter(|name| self.0.contains(&name.value)).cloned()
            && let TableFactor::Table { alias, .. }
            | TableFactor::Derived { alias, .. }
            | TableFactor::TableFunction { alias, .. }
            | TableFactor::MatchRecognize { alias, .. } = relation
        {
            self.rename(&mut alias.get_or_insert_with(|| alias_of(name)).name);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &mut select.projection {
            if let SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(qualifier), _) = item
                && let [part] = qualifier.0.as_slice()
                && let Some(mut name) = part.as_ident().cloned()
            {
                self.rename(&mut name);
                *qualifier = ObjectName::from(vec![name]);
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::CompoundIdentifier(names) => self.rename(&mut names[0]),
            Expr::CompoundFieldAccess { root, .. } => {
                if let Expr::Identifier(name) = root.as_mut() {
                    self.rename(name);
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// Counts the queries that it has named.
struct JoinedQueries(usize);

impl VisitorMut for JoinedQueries {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for table in select.from.iter_mut().filter(|table| table.joins.iter().any(|join| by_names(join).is_some())) {
            for relation in table.joins.iter_mut().map(|join| &mut join.relation).chain([&mut table.relation]) {
                if let TableFactor::Derived { alias: alias @ None, .. } = relation {
                    self.0 += 1;
                    *alias = Some(alias_of(Ident::with_quote('"', format!("query {}", self.0))));
                }
            }
        }
        ControlFlow::Continue(())
    }
}
