//! `GROUP BY ()`: the empty grouping set, which DataFusion plans only within `GROUPING SETS`.

use crate::text::walk::walk_mut;
use sqlparser::ast::{Expr, GroupByExpr, Query, Select, VisitorMut};
use std::ops::ControlFlow;

/// Removes `()` beside other keys, where it has no effect. Alone it becomes `GROUPING SETS (())`.
pub(super) fn rewrite_empty_groups(query: &mut Query) {
    let _ = walk_mut(query, &mut Selects);
}

struct Selects;

impl VisitorMut for Selects {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let is_empty_set = |key: &Expr| matches!(key, Expr::Tuple(keys) if keys.is_empty());
        if let GroupByExpr::Expressions(keys, _) = &mut select.group_by
            && keys.iter().any(is_empty_set)
        {
            keys.retain(|key| !is_empty_set(key));
            if keys.is_empty() {
                keys.push(Expr::GroupingSets(vec![Vec::new()]));
            }
        }
        ControlFlow::Continue(())
    }
}
