//! Traces a VARIANT to its origin, which decides its text and how it is compared.

use crate::names::tables::{ColumnDef, TableRead, ViewRead};
use datafusion_common::Column;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_expr::{Distinct, Expr, LogicalPlan};
use highwater_core::batch::variant::has_variant;
use highwater_plan::expr::tree::Tree;
use std::collections::BTreeMap;

/// The origin of a variant that no JSON operator, path or cast has touched since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// `parse_json`. Its text has the quotes of a string, and it is ordered by that text.
    Parsed,
    /// An inferred column of a database. Its text has the quotes of a string.
    Database,
    /// A column that is inferred from a sample. In its STRING, `1` equals `"1"`.
    Sample,
}

/// The origin of the columns of each table that does not declare them.
pub(crate) type InferredTables = BTreeMap<String, Origin>;

/// Finds the origins of values over the columns of `inputs`.
#[derive(Clone, Copy)]
pub(crate) struct Origins<'a> {
    pub inputs: &'a [&'a LogicalPlan],
    pub tables: &'a InferredTables,
}

impl Origins<'_> {
    /// The first origin of a variant in `value`.
    pub fn of(self, value: &Expr) -> Option<Origin> {
        let mut found = None;
        let _ = value.apply(|part| {
            found = match part {
                Expr::ScalarFunction(call) if call.name().ends_with("parse_json") => Some(Origin::Parsed),
                Expr::ScalarFunction(call) if call.name().contains("json") || call.name().contains("variant") => {
                    return Ok(TreeNodeRecursion::Jump);
                }
                Expr::ScalarSubquery(query) => self.of_output(&query.subquery, 0),
                Expr::Column(column) => self.of_column(column),
                _ => None,
            };
            Ok(if found.is_some() { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        });
        found
    }

    fn of_column(self, column: &Column) -> Option<Origin> {
        self.inputs.iter().find_map(|input| self.of_output(input, input.schema().maybe_index_of_column(column)?))
    }

    fn of_output(self, plan: &LogicalPlan, index: usize) -> Option<Origin> {
        let field = plan.schema().fields().get(index).filter(|field| has_variant(field.data_type()))?;
        let inputs = plan.inputs();
        let below = Origins { inputs: &inputs, tables: self.tables };
        let column = Column::from(plan.schema().qualified_field(index));
        match plan {
            LogicalPlan::Projection(projection) => below.of(&projection.expr[index]),
            LogicalPlan::Distinct(Distinct::On(distinct)) => below.of(&distinct.select_expr[index]),
            LogicalPlan::Values(rows) => rows.values.iter().find_map(|row| below.of(&row[index])),
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => {
                inputs.iter().find_map(|input| self.of_output(input, index))
            }
            LogicalPlan::Unnest(unnest) => self.of_output(&unnest.input, *unnest.dependency_indices.get(index)?),
            LogicalPlan::TableScan(scan) => {
                let index = scan.source.schema().index_of(field.name()).ok()?;
                if let Some(view) = scan.source.downcast_ref::<ViewRead>() {
                    return self.of_output(&view.0.plan, index);
                }
                let table = &scan.source.downcast_ref::<TableRead>()?.0;
                match table.columns.get(index)? {
                    ColumnDef::Computed(value) => below.of(value),
                    ColumnDef::Physical(_) => self.tables.get(&table.name).copied(),
                }
            }
            _ => match plan.expressions().iter().find(|value| value.schema_name().to_string() == column.name) {
                Some(value) => below.of(value),
                None => below.of_column(&column),
            },
        }
    }
}
