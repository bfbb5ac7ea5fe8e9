//! The domain of a correlated subquery: the distinct values of the outer columns that it reads.
//!
//! Its key is their [`row_key`], which can share a join with the equalities of the query: NULL equals NULL in all keys of a join or in none.

use super::outer_columns::outer_columns;
use super::refusals;
use crate::names::values::row_key::{decode_value, encode_value, row_key};
use crate::queries::{columns_of, project};
use datafusion_common::{Column, JoinType, Result};
use datafusion_expr::logical_plan::{Join, LogicalPlan};
use datafusion_expr::{Expr, ExprSchemable, LogicalPlanBuilder, lit};
use highwater_functions::volatile::{calls_external, has_random_values};
use std::cell::Cell;
use std::sync::Arc;

/// Makes column names that are unique within a query.
#[derive(Default)]
pub(super) struct Names(Cell<usize>);

impl Names {
    /// `value` under a new name.
    pub fn alias(&self, value: Expr) -> Expr {
        value.unalias().alias(self.unique("inner value"))
    }

    /// The key and the other `columns` of a domain under new names.
    pub fn of_domain(&self, columns: impl IntoIterator<Item = Expr>) -> Vec<Expr> {
        let stems = ["outer key"].into_iter().chain(std::iter::repeat("outer value"));
        columns.into_iter().zip(stems).map(|(column, stem)| column.alias(self.unique(stem))).collect()
    }

    /// A new name that begins with `stem`.
    pub fn unique(&self, stem: &str) -> String {
        self.0.set(self.0.get() + 1);
        format!("{stem} {}", self.0.get())
    }
}

/// The domain of one subquery.
pub(super) struct Domain<'a> {
    outer: &'a LogicalPlan,
    /// The outer columns.
    pub columns: Vec<Column>,
    /// Their distinct values, after the key.
    rows: LogicalPlan,
    pub names: &'a Names,
}

impl<'a> Domain<'a> {
    /// The domain of `subquery` in the `outer` rows.
    pub fn new(outer: &'a LogicalPlan, subquery: &LogicalPlan, names: &'a Names) -> Result<Self> {
        let columns = outer_columns(subquery)?;
        let outer = side_with(outer, &columns);
        if [outer, subquery].into_iter().any(|rows| has_random_values(rows) || calls_external(rows)) {
            return Err(refusals::volatile_rows());
        }
        let values: Vec<Expr> = columns.iter().cloned().map(Expr::Column).collect();
        // as bytes: DISTINCT would normalise floats, and wait for windows to close if it had their bounds
        let encoded = values.iter().map(|value| encode_value(value.clone(), &value.get_type(outer.schema())?));
        let encoded = encoded.collect::<Result<Vec<_>>>()?;
        let encoded = project(outer.clone(), names.of_domain([row_key(values.clone())].into_iter().chain(encoded)))?;
        let mut decoded: Vec<Expr> = columns_of(&encoded).map(Expr::Column).collect();
        for (key, value) in decoded[1..].iter_mut().zip(&values) {
            *key = decode_value(key.clone(), &value.get_type(outer.schema())?)?;
        }
        let rows = LogicalPlanBuilder::from(encoded).distinct()?.project(names.of_domain(decoded))?.build()?;
        Ok(Domain { outer, columns, rows, names })
    }

    /// All `outer` rows with all their columns, in place of a domain. Its key tells nothing, so `subquery` must not need it.
    pub fn of_all_rows(outer: &'a LogicalPlan, subquery: &LogicalPlan, names: &'a Names) -> Result<Self> {
        let mut columns: Vec<Column> = columns_of(outer).collect();
        // the subquery may leave out a column's table
        let others: Vec<Column> =
            outer_columns(subquery)?.into_iter().filter(|column| !columns.contains(column)).collect();
        columns.extend(others);
        let values = [lit(true)].into_iter().chain(columns.iter().cloned().map(Expr::Column));
        Ok(Domain { outer, rows: project(outer.clone(), names.of_domain(values))?, columns, names })
    }

    /// The number of its columns, with the key.
    pub fn width(&self) -> usize {
        self.columns.len() + 1
    }

    /// Its rows under new column names, so that two copies can be joined.
    pub fn copy(&self) -> Result<LogicalPlan> {
        let columns = self.rows.schema().columns().into_iter().map(Expr::Column);
        project(self.rows.clone(), self.names.of_domain(columns))
    }

    /// The outer columns as a subquery refers to them.
    pub fn outer_references(&self) -> Result<Vec<Expr>> {
        self.columns.iter().map(|column| outer_reference(self.outer, column)).collect()
    }
}

/// A reference from a subquery to `column` of the `outer` rows.
pub(super) fn outer_reference(outer: &LogicalPlan, column: &Column) -> Result<Expr> {
    let (_, field) = outer.schema().qualified_field_from_column(column)?;
    Ok(Expr::OuterReferenceColumn(Arc::clone(field), column.clone()))
}

/// The side of a cross join that has all `columns`, or else `rows`. Before a LATERAL, the condition of such a join is still in WHERE.
fn side_with<'a>(rows: &'a LogicalPlan, columns: &[Column]) -> &'a LogicalPlan {
    let LogicalPlan::Join(Join { join_type: JoinType::Inner, filter: None, on, left, right, .. }) = rows else {
        return rows;
    };
    let has_all = |side: &&Arc<LogicalPlan>| {
        columns.iter().all(|column| side.schema().has_column(column))
            && outer_columns(side).is_ok_and(|outer| outer.is_empty())
    };
    [left, right].into_iter().find(has_all).filter(|_| on.is_empty()).map_or(rows, |side| side_with(side, columns))
}
