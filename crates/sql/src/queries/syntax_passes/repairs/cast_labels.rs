//! Distinguishes `sum(n)` from `sum(CAST(n AS DOUBLE))`. DataFusion finds an aggregate by a name that leaves casts out, so the two clash.

use crate::names::catalog::Catalog;
use crate::queries::syntax_passes::paths::for_each_expr;
use crate::text::calls::{call, hidden, is_call};
use crate::text::dialect::normal;
use crate::text::walk::walk_mut;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_expr::logical_plan::builder::validate_unique_names;
use datafusion_expr::utils::grouping_set_to_exprlist;
use datafusion_expr::{LogicalPlan, ScalarUDF};
use highwater_functions::Rowwise;
use sqlparser::ast::{BinaryOperator, Expr, Query, Spanned, Value, VisitorMut};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

const LABELED: &str = "labeled";

/// Wraps each cast within an aggregate in `labeled(value, 'type')`, which returns the value.
pub(crate) fn label_casts(query: &mut Query, catalog: &Catalog) {
    let _ = walk_mut(query, &mut Labels { catalog, labels_all: false, depth: 0 });
}

/// Wraps all casts likewise: those among the keys of a GROUP BY, and so their repetitions in other clauses.
pub(crate) fn label_all_casts(query: &mut Query, catalog: &Catalog) {
    let _ = walk_mut(query, &mut Labels { catalog, labels_all: true, depth: 0 });
}

/// Wraps parenthesized arithmetic in `labeled(…)`, since DataFusion gives `a - b - c` and `a - (b - c)` the same column name.
pub(crate) fn label_parentheses(query: &mut Query) {
    let _ = walk_mut(query, &mut Parentheses);
}

/// Wraps each path that ends with the same name as another one.
pub(crate) fn label_paths(query: &mut Query) {
    let last_name =
        |expr: &Expr| if let Expr::CompoundIdentifier(names) = expr { names.last().map(normal) } else { None };
    let mut paths: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for_each_expr(query, &mut |expr| {
        if let Some(name) = last_name(expr) {
            paths.entry(name).or_default().insert(expr.to_string());
        }
    });
    for_each_expr(query, &mut |expr| {
        if last_name(expr).is_some_and(|name| paths[&name].len() > 1) {
            *expr = labeled(expr, expr.to_string());
        }
    });
}

struct Parentheses;

impl VisitorMut for Parentheses {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        use BinaryOperator::{Divide, Minus, Modulo, Multiply, Plus};
        if let Expr::Nested(inner) = &*expr
            && matches!(**inner, Expr::BinaryOp { op: Plus | Minus | Multiply | Divide | Modulo, .. })
        {
            *expr = labeled(expr, "()".to_owned());
        }
        ControlFlow::Continue(())
    }
}

fn labeled(value: &Expr, label: String) -> Expr {
    call(LABELED, vec![value.clone(), Expr::Value(Value::SingleQuotedString(label).into())], value.span())
}

/// True if a GROUP BY in `plan` has different keys with one name. The optimiser would fail at them.
pub(crate) fn has_clashing_keys(plan: &LogicalPlan) -> bool {
    let clashes = |node: &LogicalPlan| {
        let LogicalPlan::Aggregate(aggregate) = node else { return Ok(TreeNodeRecursion::Continue) };
        validate_unique_names("keys", grouping_set_to_exprlist(&aggregate.group_expr)?)?;
        Ok(TreeNodeRecursion::Continue)
    };
    plan.apply_with_subqueries(clashes).is_err()
}

/// The hidden function, if `name` is its name.
pub(crate) fn function(name: &str) -> Option<Arc<ScalarUDF>> {
    let types = |given: &[DataType]| Ok((given.to_vec(), given[0].clone()));
    (hidden(name) == Some(LABELED))
        .then(|| Rowwise::new(LABELED, types, |columns, _| Ok(Arc::clone(&columns[0]))).planned())
}

struct Labels<'a> {
    catalog: &'a Catalog,
    labels_all: bool,
    /// The number of aggregates around the present place.
    depth: usize,
}

impl Labels<'_> {
    fn is_aggregate(&self, expr: &Expr) -> bool {
        is_call(expr, &|name| self.catalog.has_window_function(name))
    }
}

impl VisitorMut for Labels<'_> {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        self.depth += usize::from(self.is_aggregate(expr));
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        self.depth -= usize::from(self.is_aggregate(expr));
        if let Expr::Cast { data_type, .. } = &*expr
            && (self.labels_all || self.depth > 0)
        {
            *expr = labeled(expr, data_type.to_string());
        }
        ControlFlow::Continue(())
    }
}
