//! Names for the columns of a SELECT, as Flink gives them, where DataFusion's own names clash or are not the ones that the query uses.

use crate::queries::syntax_passes::expressions::column_of;
use crate::text::calls::HIDDEN;
use crate::text::dialect::normal;
use crate::text::walk::walk_mut;
use sqlparser::ast::{Expr, Ident, Query, Select, SelectItem, Spanned, VisitorMut};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Renames columns of each SELECT whose names clash, as Flink does: the second `a` becomes `a0`; a computed second column becomes
/// `EXPR$1`.
pub(super) fn rename_duplicates(query: &mut Query) {
    let _ = walk_mut(query, &mut DistinctNames { all: false });
}

/// As [`rename_duplicates`], and names every other computed column by its text.
pub(super) fn name_columns_by_text(query: &mut Query) {
    let _ = walk_mut(query, &mut DistinctNames { all: true });
}

/// True if `query` has a name such as `EXPR$0`, in whichever clause.
pub(super) fn has_positional_name(query: &Query) -> bool {
    query.to_string().to_lowercase().contains("expr$")
}

/// Names computed columns without an alias as Flink does: `EXPR$0` is the first column of its SELECT.
pub(super) fn name_columns_by_position(query: &mut Query) {
    let _ = walk_mut(query, &mut NamesByPosition);
}

/// True if one of `items` is called `name`, or is a wildcard.
pub(super) fn may_select(items: &[SelectItem], name: &Ident) -> bool {
    items.iter().any(|item| Name::of(item).is_none_or(|own| own.text == normal(name)))
}

struct NamesByPosition;

impl VisitorMut for NamesByPosition {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for (position, item) in select.projection.iter_mut().enumerate() {
            match item {
                SelectItem::UnnamedExpr(Expr::Identifier(_) | Expr::CompoundIdentifier(_)) => {}
                SelectItem::UnnamedExpr(expr) => {
                    let alias = Ident::with_span(expr.span(), format!("EXPR${position}"));
                    *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
                }
                _ => {}
            }
        }
        ControlFlow::Continue(())
    }
}

struct DistinctNames {
    all: bool,
}

impl VisitorMut for DistinctNames {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let is_wildcard =
            |item: &SelectItem| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..));
        let has_wildcard = select.projection.iter().any(is_wildcard);
        let names: Vec<Option<Name>> = select.projection.iter().map(Name::of).collect();
        // a new name must not be that of any other column, also a later one
        let mut taken: BTreeSet<String> = names.iter().flatten().map(|name| name.text.clone()).collect();
        let mut seen = BTreeSet::new();
        for (position, (item, name)) in select.projection.iter_mut().zip(names).enumerate() {
            let Some(Name { text, kind, of_column }) = name else { continue };
            // `*` has every column already
            let first = !(has_wildcard && of_column) && seen.insert(text.clone());
            let free = |name: &String| taken.insert(name.clone());
            let own = match kind {
                NameKind::Computed if first && self.all && !of_column => Some(text.replace(HIDDEN, "")),
                _ if first => continue,
                NameKind::Computed => (position..).map(|n| format!("EXPR${n}")).find(free),
                _ => (0..).map(|n| format!("{text}{n}")).find(free),
            };
            let (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) = item else { continue };
            let alias = Ident { value: own.expect("numbers do not end"), quote_style: Some('"'), span: expr.span() };
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
        }
        ControlFlow::Continue(())
    }
}

/// The name of a column in a SELECT.
struct Name {
    text: String,
    kind: NameKind,
    /// True if it is the name of a column that is read, perhaps under a cast.
    of_column: bool,
}

enum NameKind {
    /// An alias, or the name of the column that is read.
    Chosen,
    /// The text of an expression, or of the expression that is cast.
    Computed,
}

impl Name {
    fn of(item: &SelectItem) -> Option<Self> {
        let (expr, alias) = match item {
            SelectItem::ExprWithAlias { expr, alias } => (expr, Some(alias)),
            SelectItem::UnnamedExpr(expr) => (expr, None),
            _ => return None,
        };
        let column = column_of(expr).filter(|_| alias.is_none());
        let plain = matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_));
        Some(Name {
            text: alias.or(column).map_or_else(|| expr.to_string(), normal),
            kind: if alias.is_some() || plain { NameKind::Chosen } else { NameKind::Computed },
            of_column: column.is_some(),
        })
    }
}
