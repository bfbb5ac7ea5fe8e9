//! Reports the constant arguments for which a call fails in every row.
//!
//! Such a call is refused if each row of its tables reaches it. Behind a condition, or if failures are tolerated, it gets a warning: a
//! definition that has it there may be running.

use super::Session;
use super::steps::SharedView;
use crate::names::from::windows::WindowAssign;
use crate::names::rephrase::rephrase;
use crate::names::tables::{ColumnDef, TableRead};
use crate::planner::Query;
use crate::text::place::offset;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{DFSchema, DataFusionError};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{BinaryExpr, Expr, Operator};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_functions::find_wrong_constant;
use highwater_plan::ExpressionErrors;
use highwater_plan::expr::tree::Tree;
use highwater_plan::expr::{COALESCE, GUARDED, TRUE_OR_FAILING};
use sqlparser::tokenizer::{Location, Span};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A wrong constant.
struct Finding {
    constant: String,
    error: DataFusionError,
    /// The start of the statement whose plan has it.
    statement: Location,
    /// True if it may never end the run.
    is_guarded: bool,
}

impl Session<'_> {
    /// Checks the optimised plans, in which constants are folded and unused columns are gone. Returns the warnings.
    pub(super) fn check_constants(&self, queries: &[Query], views: &[SharedView]) -> Result<Vec<String>> {
        let mut search = Search { session: self, complete_views: BTreeMap::new(), findings: Vec::new() };
        for view in views {
            let is_complete = search.visit_node(&view.plan, self.catalog.views[view.name].start);
            search.complete_views.insert(view.name, is_complete);
        }
        for query in queries {
            search.visit_node(&query.plan, query.at);
        }

        let tolerates_failures = self.settings.expression_errors != ExpressionErrors::Fail;
        let mut errors = BTreeMap::new();
        let mut warnings = Vec::new();
        for Finding { constant, error, statement, is_guarded } in search.findings {
            let span = locate(&constant, self.text.sql, statement).unwrap_or(Span::new(statement, statement));
            if is_guarded || tolerates_failures {
                let (place, message) = (self.text.place(span.start), rephrase(&error).message().replace('\n', " "));
                let warning =
                    format!("{place}: the call with '{constant}' fails for each row that reaches it: {message}");
                if !warnings.contains(&warning) {
                    warnings.push(warning);
                }
            } else {
                errors.insert(span.start, self.text.datafusion_error(error, span));
            }
        }
        Error::join(errors.into_values().collect()).map_or(Ok(warnings), Err)
    }
}

struct Search<'a> {
    session: &'a Session<'a>,
    /// For each shared view so far: true if no condition removes rows of its tables.
    complete_views: BTreeMap<&'a str, bool>,
    findings: Vec<Finding>,
}

impl Search<'_> {
    /// Searches `node` and its inputs. Returns true if no condition in them removes rows.
    fn visit_node(&mut self, node: &LogicalPlan, statement: Location) -> bool {
        let inputs = node.inputs();
        let mut is_complete = true;
        for input in &inputs {
            is_complete &= self.visit_node(input, statement);
        }
        if let LogicalPlan::TableScan(scan) = node {
            if let Some(TableRead(table)) = scan.source.downcast_ref::<TableRead>()
                && let Ok(schema) = DFSchema::try_from(Arc::clone(&table.physical))
            {
                let is_guarded = !self.session.catalog.failing_tables.contains(&table.name);
                for (field, column) in table.schema.fields().iter().zip(&table.columns) {
                    if let ColumnDef::Computed(value) = column
                        && scan.projected_schema.has_column_with_unqualified_name(field.name())
                    {
                        self.visit_expr(value, &schema, table.at, is_guarded);
                    }
                }
            }
            return self.complete_views.get(scan.table_name.table()).copied().unwrap_or(true);
        }

        let schema = merge_schema(&inputs);
        let is_reached = is_complete && !matches!(node, LogicalPlan::Join(_));
        for expr in node.expressions() {
            self.visit_expr(&expr, &schema, statement, !is_reached);
        }
        match node {
            LogicalPlan::Filter(_) | LogicalPlan::Unnest(_) => false,
            LogicalPlan::Extension(extension) => is_reached && extension.node.as_any().is::<WindowAssign>(),
            _ => is_reached,
        }
    }

    fn visit_expr(&mut self, expr: &Expr, schema: &DFSchema, statement: Location, is_guarded: bool) {
        let _ = expr.apply(|part| {
            if !is_guarded && is_conditional(part) {
                self.visit_expr(part, schema, statement, true);
                return Ok(TreeNodeRecursion::Jump);
            }
            if let Some((constant, error)) =
                find_wrong_constant(part, schema).filter(|(_, error)| !lacks_resources(error))
            {
                self.findings.push(Finding { constant: constant.to_owned(), error, statement, is_guarded });
            }
            Ok(TreeNodeRecursion::Continue)
        });
    }
}

/// True if the constant is not to blame: a query of views computes no large value while it is planned.
fn lacks_resources(error: &DataFusionError) -> bool {
    let DataFusionError::External(inner) = error.find_root() else { return false };
    inner.downcast_ref::<Error>().is_some_and(|error| error.kind() == ErrorKind::Unavailable)
}

/// True if `expr` may have a result although one of its operands fails.
fn is_conditional(expr: &Expr) -> bool {
    match expr {
        Expr::Case(_) | Expr::BinaryExpr(BinaryExpr { op: Operator::And | Operator::Or, .. }) => true,
        Expr::ScalarFunction(call) => {
            [COALESCE, GUARDED, TRUE_OR_FAILING].contains(&call.name()) || call.func.short_circuits()
        }
        Expr::AggregateFunction(call) => call.params.filter.is_some(),
        Expr::WindowFunction(call) => call.params.filter.is_some(),
        _ => false,
    }
}

/// The place of `constant` in `sql`, as plans keep none: its first in the `statement`, or else its last in the views before that.
fn locate(constant: &str, sql: &str, statement: Location) -> Option<Span> {
    let start = offset(sql, statement);
    let end = sql[start..].find(";\n").map_or(sql.len(), |length| start + length);
    let lower = sql.to_ascii_lowercase();
    let find = |text: &str, wanted: &str| {
        let at = text[start..end].find(wanted).map(|at| start + at).or_else(|| text[..start].rfind(wanted))?;
        Some((at, at + wanted.len()))
    };
    // The unit of EXTRACT is written without quotes.
    let (from, to) = find(sql, &format!("'{}'", constant.replace('\'', "''"))).or_else(|| {
        find(&lower, &format!("({} ", constant.to_ascii_lowercase())).map(|(from, to)| (from + 1, to - 1))
    })?;
    let location = |at: usize| {
        let column = sql[..at].chars().rev().take_while(|character| *character != '\n').count();
        Location::new(sql[..at].matches('\n').count() as u64 + 1, column as u64 + 1)
    };
    Some(Span::new(location(from), location(to)))
}
