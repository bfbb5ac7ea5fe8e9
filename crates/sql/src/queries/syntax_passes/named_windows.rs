//! `WINDOW w AS (…)`: the named windows of a SELECT take the place of their names after OVER.

use crate::text::dialect::normal;
use crate::text::walk::walk_mut;
use sqlparser::ast::{
    Expr, Ident, NamedWindowDefinition, NamedWindowExpr, Query, Select, SetExpr, VisitorMut, WindowSpec, WindowType,
};
use std::ops::ControlFlow;

/// Rewrites every SELECT in `query` that names windows. Names that it does not define are left, to be refused.
pub(super) fn inline_named_windows(query: &mut Query) {
    let _ = walk_mut(query, &mut Selects);
}

struct Selects;

impl VisitorMut for Selects {
    type Break = ();

    /// The ORDER BY of a query may use the windows of its SELECT.
    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::Select(select) = query.body.as_ref()
            && let Some(order_by) = &mut query.order_by
        {
            let _ = walk_mut(order_by, &mut Uses(&select.named_window));
        }
        ControlFlow::Continue(())
    }

    // queries inside this SELECT are done already, so a name that is left in them is one of the windows of this SELECT
    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let known = std::mem::take(&mut select.named_window);
        if !known.is_empty() {
            let _ = walk_mut(&mut select.projection, &mut Uses(&known));
            let _ = walk_mut(&mut select.qualify, &mut Uses(&known));
        }
        ControlFlow::Continue(())
    }
}

/// Replaces the names of these windows.
struct Uses<'a>(&'a [NamedWindowDefinition]);

impl VisitorMut for Uses<'_> {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Function(function) = expr
            && let Some(window) = function.over.as_mut()
        {
            let found = match &*window {
                WindowType::NamedWindow(name) => self.find(name, self.0.len()),
                WindowType::WindowSpec(spec) => self.whole(spec, self.0.len()),
            };
            found.into_iter().for_each(|spec| *window = WindowType::WindowSpec(spec));
        }
        ControlFlow::Continue(())
    }
}

impl Uses<'_> {
    /// The window `name`, which may refer to `depth` others in turn.
    fn find(&self, name: &Ident, depth: usize) -> Option<WindowSpec> {
        let NamedWindowDefinition(_, window) = self.0.iter().find(|known| normal(&known.0) == normal(name))?;
        let depth = depth.checked_sub(1)?;
        match window {
            NamedWindowExpr::NamedWindow(other) => self.find(other, depth),
            NamedWindowExpr::WindowSpec(spec) => self.whole(spec, depth),
        }
    }

    /// `spec`, with the parts of the window that it begins with where it has none itself: `(w ROWS 2 PRECEDING)`.
    fn whole(&self, spec: &WindowSpec, depth: usize) -> Option<WindowSpec> {
        let Some(name) = &spec.window_name else { return Some(spec.clone()) };
        let WindowSpec { partition_by, order_by, window_frame, .. } = self.find(name, depth)?;
        let own = spec.clone();
        Some(WindowSpec {
            window_name: None,
            partition_by: if own.partition_by.is_empty() { partition_by } else { own.partition_by },
            order_by: if own.order_by.is_empty() { order_by } else { own.order_by },
            window_frame: own.window_frame.or(window_frame),
        })
    }
}
