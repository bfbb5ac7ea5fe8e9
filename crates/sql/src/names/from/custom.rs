//! Custom operators, which the embedding program registers, in FROM: `TABLE(name(TABLE t PARTITION BY key, …))`.

use super::windows::relation;
use crate::names::errors::{at, to_datafusion};
use crate::text::tokens::PARTITION_BY;
use arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion_common::{Column, DFSchema, DFSchemaRef, Result, internal_err};
use datafusion_expr::logical_plan::{Extension, LogicalPlan, LogicalPlanBuilder, UserDefinedLogicalNodeCore};
use datafusion_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion_expr::{Cast, Expr};
use highwater_core::error::Error;
use highwater_plan::operator::CustomOperator;
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArguments, TableFactor};
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// A call of a custom operator on the rows of `input`.
#[derive(Clone)]
pub(crate) struct CustomCall {
    pub input: Arc<LogicalPlan>,
    /// The columns by which rows are exchanged between workers. Without any, one worker gets all rows.
    pub key: Vec<Column>,
    pub operator: Arc<dyn CustomOperator>,
    schema: DFSchemaRef,
}

impl CustomCall {
    fn new(input: LogicalPlan, key: Vec<Column>, operator: Arc<dyn CustomOperator>) -> Result<Self> {
        let columns: SchemaRef = Arc::new(input.schema().as_arrow().clone());
        let given = operator.schema(&columns).map_err(to_datafusion)?;
        let schema = Arc::new(DFSchema::try_from(Schema::clone(&given))?);
        Ok(CustomCall { input: Arc::new(input), key, operator, schema })
    }

    fn parts(&self) -> (&LogicalPlan, &[Column], &str) {
        (&self.input, &self.key, self.operator.name())
    }
}

impl fmt::Debug for CustomCall {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{} by {:?}", self.operator.name(), self.key)
    }
}

impl PartialEq for CustomCall {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for CustomCall {}

impl Hash for CustomCall {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.parts().hash(state);
    }
}

impl PartialOrd for CustomCall {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.input.partial_cmp(&other.input).filter(|order| *order != Ordering::Equal || self == other)
    }
}

impl UserDefinedLogicalNodeCore for CustomCall {
    fn name(&self) -> &str {
        "CustomCall"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        self.key.iter().cloned().map(Expr::Column).collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "CustomCall: {self:?}")
    }

    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Self> {
        let key = exprs.into_iter().map(|expr| match expr {
            Expr::Column(column) => Ok(column),
            expr => internal_err!("an operator by {expr:?}"),
        });
        let key = key.collect::<Result<_>>()?;
        match inputs.pop() {
            Some(input) => CustomCall::new(input, key, Arc::clone(&self.operator)),
            None => internal_err!("an operator over nothing"),
        }
    }
}

/// Plans calls of custom operators, which it finds by name.
pub(crate) struct CustomFunctions(pub Vec<Arc<dyn CustomOperator>>);

impl fmt::Debug for CustomFunctions {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|operator| operator.name())).finish()
    }
}

impl RelationPlanner for CustomFunctions {
    fn plan_relation(&self, table: TableFactor, context: &mut dyn RelationPlannerContext) -> Result<RelationPlanning> {
        let name = match &table {
            TableFactor::Table { name, args: Some(_), .. } => name.to_string(),
            TableFactor::TableFunction { expr: ast::Expr::Function(function), .. } => function.name.to_string(),
            _ => return Ok(RelationPlanning::Original(Box::new(table))),
        };
        let name = name.trim_matches('"');
        let Some(operator) = self.0.iter().find(|operator| operator.name().eq_ignore_ascii_case(name)) else {
            return Ok(RelationPlanning::Original(Box::new(table)));
        };
        let (name, arguments, alias) = match table {
            TableFactor::Table { name, args: Some(args), alias, .. } => (name, args.args, alias),
            TableFactor::TableFunction { expr: ast::Expr::Function(function), alias } => match function.args {
                FunctionArguments::List(list) => (function.name, list.args, alias),
                _ => (function.name, Vec::new(), alias),
            },
            other => return Ok(RelationPlanning::Original(Box::new(other))),
        };
        let wrong = |reason: String| {
            let usage = format!(
                "write TABLE({name}(TABLE t PARTITION BY key)), or without PARTITION BY to have all rows on one worker"
            );
            at(&name, Error::invalid(format!("{name}: {reason}")).help(usage))
        };
        let mut values = arguments.into_iter().map(|argument| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Ok(value),
            _ => Err(wrong("named arguments are not supported here".into())),
        });
        let data = values.next().ok_or_else(|| wrong("the table argument is missing".into()))??;
        let input = plain(context.plan(relation(data).map_err(&wrong)?)?)?;
        let mut key = Vec::new();
        match values.next().transpose()? {
            None => {}
            Some(ast::Expr::Identifier(mark)) if mark.value == PARTITION_BY => {
                for value in values {
                    let value = value?;
                    match context.sql_to_expr(value.clone(), input.schema())? {
                        Expr::Column(column) => key.push(column),
                        _ => {
                            return Err(at(
                                &value,
                                Error::invalid("PARTITION BY takes columns here, not expressions")
                                    .help("compute it in a subquery in place of the table"),
                            ));
                        }
                    }
                }
            }
            Some(other) => return Err(at(&other, Error::invalid(format!("{name} takes only a table argument")))),
        }
        let node = CustomCall::new(input, key, Arc::clone(operator)).map_err(|error| match error.find_root() {
            datafusion_common::DataFusionError::External(inner) => match inner.downcast_ref::<Error>() {
                Some(own_error) => at(&name, own_error.clone().about(operator.name())),
                None => error,
            },
            _ => error,
        })?;
        let plan = LogicalPlan::Extension(Extension { node: Arc::new(node) });
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
    }
}

/// Casts text and binary columns to the types that CREATE TABLE gives them, so that operators need not handle others.
fn plain(input: LogicalPlan) -> Result<LogicalPlan> {
    let columns = input.schema().iter().map(|(qualifier, field)| {
        let column = Expr::Column(Column::from((qualifier, field)));
        let wanted = match field.data_type() {
            DataType::Utf8View | DataType::LargeUtf8 => DataType::Utf8,
            DataType::BinaryView | DataType::LargeBinary => DataType::Binary,
            _ => return column,
        };
        Expr::Cast(Cast::new(Box::new(column), wanted)).alias_qualified(qualifier.cloned(), field.name())
    });
    let columns: Vec<Expr> = columns.collect();
    match columns.iter().all(|column| matches!(column, Expr::Column(_))) {
        true => Ok(input),
        false => LogicalPlanBuilder::from(input).project(columns)?.build(),
    }
}
