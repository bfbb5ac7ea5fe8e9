//! `INTERSECT ALL` gives each row with the lesser of its two multiplicities, `EXCEPT ALL` with the left one minus the right one.

use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchemaRef, JoinType, NullEquality, Result, internal_err};
use datafusion_expr::logical_plan::{Extension, Join, LogicalPlan, LogicalPlanBuilder, UserDefinedLogicalNodeCore};
use datafusion_expr::{Cast, Expr, ExprSchemable};
use highwater_plan::expr::tree::rewrite_plan;
use std::fmt;
use std::sync::Arc;

/// The kind of set operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd)]
pub(crate) enum SetOperation {
    /// INTERSECT ALL.
    Common,
    /// EXCEPT ALL.
    Excess,
}

/// A set operation with ALL. Both sides have the same columns, in type and order.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd)]
pub(crate) struct Multiset {
    pub operation: SetOperation,
    pub left: Arc<LogicalPlan>,
    pub right: Arc<LogicalPlan>,
}

impl UserDefinedLogicalNodeCore for Multiset {
    fn name(&self) -> &str {
        "Multiset"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.left, &self.right]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.left.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "Multiset: {:?}", self.operation)
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        match <[LogicalPlan; 2]>::try_from(inputs) {
            Ok([left, right]) => {
                Ok(Multiset { operation: self.operation, left: Arc::new(left), right: Arc::new(right) })
            }
            Err(_) => internal_err!("a set operation has two sides"),
        }
    }
}

impl Multiset {
    /// The node that `plan` is, if it is one.
    pub fn of(plan: &LogicalPlan) -> Option<&Multiset> {
        match plan {
            LogicalPlan::Extension(extension) => extension.node.as_any().downcast_ref(),
            _ => None,
        }
    }
}

/// Replaces the joins that DataFusion plans for `… ALL` by [`Multiset`] nodes. They are those of the operations without ALL, except that
/// the rows of the left side are not made distinct. `plan` must not be optimised yet; only types may be coerced.
pub(super) fn build_multisets(plan: LogicalPlan) -> Result<LogicalPlan> {
    let changed = rewrite_plan(plan, |node| match node {
        LogicalPlan::Join(join) if is_all(&join) => counted(join).map(Transformed::yes),
        other => Ok(Transformed::no(other)),
    });
    changed.map(|changed| changed.data)
}

/// True for such a join. Before optimisation no other syntax gives a semi or anti join in whose keys NULL equals NULL.
fn is_all(join: &Join) -> bool {
    matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
        && join.null_equality == NullEquality::NullEqualsNull
        && !matches!(join.left.as_ref(), LogicalPlan::Distinct(_))
}

fn counted(join: Join) -> Result<LogicalPlan> {
    let which = if join.join_type == JoinType::LeftSemi { SetOperation::Common } else { SetOperation::Excess };
    let side = |plan: &Arc<LogicalPlan>, of: fn(&(Expr, Expr)) -> &Expr| {
        let named = join.on.iter().enumerate().map(|(n, pair)| of(pair).clone().alias(format!("__c{n}")));
        LogicalPlanBuilder::new_from_arc(Arc::clone(plan)).project(named.collect::<Vec<_>>())?.build()
    };
    let (left, right) = (side(&join.left, |pair| &pair.0)?, side(&join.right, |pair| &pair.1)?);
    let node = Multiset { operation: which, left: Arc::new(left), right: Arc::new(right) };
    let rows = LogicalPlan::Extension(Extension { node: Arc::new(node) });
    // the names and types of the left side
    let named = join.schema.iter().enumerate().map(|(n, (qualifier, field))| {
        let column = Expr::Column(Column::from(rows.schema().qualified_field(n)));
        let value = match column.get_type(rows.schema())? == *field.data_type() {
            true => column,
            false => Expr::Cast(Cast::new(Box::new(column), field.data_type().clone())),
        };
        Ok(value.alias_qualified(qualifier.cloned(), field.name()))
    });
    let named = named.collect::<Result<Vec<_>>>()?;
    LogicalPlanBuilder::from(rows).project(named)?.build()
}
