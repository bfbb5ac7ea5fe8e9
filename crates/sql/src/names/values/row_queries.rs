//! Compiles calls with lambdas, and subqueries that read only arrays of their own row, to calls of a [`RowQuery`].
//!
//! Whatever such a query reads from outside becomes an argument: columns, their fields, and the clock. All later passes therefore see an
//! ordinary function. The expressions inside are coerced and compiled here, each with the final types of what it reads.

mod lambda_calls;
mod subqueries;

use super::array_queries::aggregate_arrays;
use super::compile::compile;
use crate::names::errors::to_datafusion;
use crate::text::lambdas::PARAMETER_MARK;
use arrow::datatypes::{DataType, Field, FieldRef, Metadata};
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, DFSchema, Result, TableReference, plan_err};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{Expr, ExprSchemable, cast};
use highwater_plan::expr::Expr as Compiled;
use highwater_plan::expr::row_query::{Bound, Input, RowQuery, Stage};
use highwater_plan::expr::tree::Tree;
use highwater_plan::type_name;
use std::sync::Arc;

pub(crate) use subqueries::reads_own_arrays;

/// The table whose columns are the parameters of a lambda. No text can name it.
const PARAMETERS: &str = "\0lambda";

/// A pass over an expression and the columns that it can read.
pub(crate) type Pass<'a> = &'a dyn Fn(Expr, &DFSchema) -> Result<Expr>;

/// The rules by which the expressions in row queries are compiled.
#[derive(Clone, Copy)]
pub(crate) struct RowQueries<'a> {
    /// Makes implicit casts explicit.
    pub coerce: Pass<'a>,
    /// The passes between that and compilation.
    pub finish: Pass<'a>,
    /// True if an operation that fails for an element is NULL.
    pub failures_are_null: bool,
    /// False if subqueries outside of lambdas are left to become joins.
    pub takes_subqueries: bool,
}

/// The columns that an expression can read, with their final types.
#[derive(Clone, Copy)]
struct Scope<'a> {
    columns: &'a DFSchema,
    /// The scope of the row query's call, for an expression within one.
    outer: Option<&'a Scope<'a>>,
}

impl Scope<'_> {
    /// The reference to `column` of this scope or of an outer one.
    fn reference(&self, column: &Column) -> Option<Expr> {
        if self.columns.has_column(column) { Some(Expr::Column(column.clone())) } else { self.outer_reference(column) }
    }

    fn outer_reference(&self, column: &Column) -> Option<Expr> {
        let outer = self.outer?;
        match outer.columns.qualified_field_from_column(column) {
            Ok((_, field)) => Some(Expr::OuterReferenceColumn(Arc::clone(field), column.clone())),
            Err(_) => outer.outer_reference(column),
        }
    }
}

impl RowQueries<'_> {
    /// Compiles the row queries in `expr`, whose types are not yet coerced. Those of the `columns` that it reads must be.
    pub fn compile_in(self, expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
        self.rewrite(expr, &Scope { columns, outer: None })
    }

    /// An array with a ROW for each row of `query`, which [reads only arrays](reads_own_arrays) among `columns`.
    pub fn array_of_rows(self, query: &LogicalPlan, columns: &DFSchema) -> Result<Expr> {
        Builder::new(self, &Scope { columns, outer: None }).array_of_rows(query)
    }

    fn rewrite(self, expr: Expr, scope: &Scope) -> Result<Transformed<Expr>> {
        aggregate_arrays(expr, scope.columns)?.data.transform_down(|part| {
            let rewritten = match &part {
                Expr::Column(column) if scope.outer.is_some() => scope.reference(column),
                Expr::OuterReferenceColumn(_, column) => scope.outer_reference(column),
                Expr::LambdaVariable(variable) => scope.reference(&parameter(&variable.name)),
                Expr::HigherOrderFunction(call) => Some(Builder::new(self, scope).lambda_call(call)?),
                Expr::ScalarSubquery(_) | Expr::Exists(_) | Expr::InSubquery(_) | Expr::SetComparison(_) => {
                    Builder::new(self, scope).subquery(&part)?
                }
                _ => None,
            };
            Ok(rewritten.map_or(Transformed::no(part), |new| Transformed::new(new, true, TreeNodeRecursion::Jump)))
        })
    }
}

fn parameter(name: &str) -> Column {
    Column::new(Some(TableReference::bare(PARAMETERS)), name)
}

/// One row query in the making.
struct Builder<'a> {
    rules: RowQueries<'a>,
    caller: &'a Scope<'a>,
    /// The arguments of the call, in the caller's scope.
    arguments: Vec<Expr>,
    stages: Vec<Stage>,
    /// The columns after the last stage.
    columns: DFSchema,
}

impl<'a> Builder<'a> {
    fn new(rules: RowQueries<'a>, caller: &'a Scope<'a>) -> Self {
        Builder { rules, caller, arguments: Vec::new(), stages: Vec::new(), columns: DFSchema::empty() }
    }

    /// Gives the columns after the last stage their `names` and `types`.
    fn set_columns(&mut self, names: Vec<Column>, types: Vec<DataType>) -> Result<()> {
        let field = |(name, of): (Column, DataType)| (name.relation, Arc::new(Field::new(name.name, of, true)));
        self.columns = DFSchema::new_with_metadata(names.into_iter().zip(types).map(field).collect(), Metadata::new())?;
        Ok(())
    }

    fn types(&self) -> Vec<DataType> {
        self.columns.fields().iter().map(|field| field.data_type().clone()).collect()
    }

    fn column(&self, index: usize) -> Expr {
        Expr::from(self.columns.qualified_field(index))
    }

    /// Adds `value`, an expression of the caller, to the arguments. Returns its type, and an expression that reads it within the query.
    fn pass(&mut self, value: &Expr) -> Result<(DataType, Expr)> {
        let value = self.rules.rewrite(value.clone(), self.caller)?.data;
        let data_type = (self.rules.coerce)(value.clone(), self.caller.columns)?.get_type(self.caller.columns)?;
        self.arguments.push(value);
        let field = Arc::new(Field::new("", data_type.clone(), true));
        Ok((data_type, Expr::ScalarVariable(field, vec![self.arguments.len().to_string()])))
    }

    /// The origin of `part`, if it is read rather than computed. What it reads from outside is added to the arguments.
    fn input_of(&mut self, part: &Expr) -> Result<Option<Input>> {
        match part {
            Expr::Column(column) => return Ok(Some(Input::Column(self.columns.index_of_column(column)?))),
            // only `pass` makes variables
            Expr::ScalarVariable(_, name) => return Ok(name[0].parse().ok().map(|n: usize| Input::Argument(n - 1))),
            _ if !is_outer_value(part) => return Ok(None),
            _ => {}
        }
        let value = part.clone().transform_up(|part| match part {
            Expr::OuterReferenceColumn(_, column) if self.caller.columns.has_column(&column) => {
                Ok(Transformed::yes(Expr::Column(column)))
            }
            other => Ok(Transformed::no(other)),
        });
        let value = value?.data;
        let known = self.arguments.iter().position(|known| *known == value);
        self.arguments.extend(known.is_none().then_some(value));
        Ok(Some(Input::Argument(known.unwrap_or(self.arguments.len() - 1))))
    }

    /// Prepares `expr` for compilation over a schema that has just what it reads. Returns both, and the origin of each column.
    fn prepare(&mut self, expr: &Expr) -> Result<(Expr, DFSchema, Vec<Input>)> {
        let scope = Scope { columns: &self.columns, outer: Some(self.caller) };
        let expr = self.rules.rewrite(expr.clone(), &scope)?.data.unalias_nested().data;
        let mut inputs = Vec::new();
        let mut fields: Vec<(Option<TableReference>, FieldRef)> = Vec::new();
        let expr = expr.transform_down(|part| {
            let Some(input) = self.input_of(&part)? else { return Ok(Transformed::no(part)) };
            let (table, name) = match input {
                Input::Column(index) => (index.to_string(), shown_name(self.columns.field(index).name())),
                Input::Argument(index) => ("arguments".to_owned(), format!("${}", index + 1)),
            };
            let table = Some(TableReference::bare(table));
            if !inputs.contains(&input) {
                inputs.push(input);
                fields.push((table.clone(), Arc::new(Field::new(&name, part.get_type(&self.columns)?, true))));
            }
            Ok(Transformed::yes(Expr::Column(Column::new(table, name))))
        })?;
        let schema = DFSchema::new_with_metadata(fields, Metadata::new())?;
        let finish = |value: Expr| (self.rules.finish)(value, &schema).map(Transformed::yes);
        let expr = match (self.rules.coerce)(expr.data, &schema)? {
            call @ Expr::AggregateFunction(_) => call.map_children(finish)?.data,
            value => finish(value)?.data,
        };
        Ok((expr, schema, inputs))
    }

    /// Compiles `expr`, after `adapt` has seen it with its final type.
    fn compile_as(&mut self, expr: &Expr, adapt: Pass) -> Result<Bound<Compiled>> {
        let (expr, schema, inputs) = self.prepare(expr)?;
        let mut value = compile(&adapt(expr, &schema)?, &schema, schema.as_arrow()).map_err(to_datafusion)?;
        if self.rules.failures_are_null {
            value = value.with_null_for_failures().map_err(to_datafusion)?;
        }
        let data_type = value.data_type(schema.as_arrow()).map_err(to_datafusion)?;
        Ok(Bound { value, data_type, inputs, schema: Arc::clone(schema.inner()) })
    }

    fn value(&mut self, expr: &Expr) -> Result<Bound<Compiled>> {
        self.compile_as(expr, &|expr, _| Ok(expr))
    }

    fn condition(&mut self, expr: &Expr) -> Result<Bound<Compiled>> {
        self.compile_as(expr, &|expr, schema| match expr.get_type(schema)? {
            DataType::Boolean => Ok(expr),
            DataType::Null => Ok(cast(expr, DataType::Boolean)),
            other => plan_err!("the condition on the elements must be a BOOLEAN, but it is {}", type_name(&other)),
        })
    }

    /// Adds a stage that computes `values`, and returns their types.
    fn project(&mut self, values: &[Expr]) -> Result<Vec<DataType>> {
        let values = values.iter().map(|value| self.value(value)).collect::<Result<Vec<_>>>()?;
        let types = values.iter().map(|value| value.data_type.clone()).collect();
        self.stages.push(Stage::Project(values));
        Ok(types)
    }

    fn filter(&mut self, condition: &Expr) -> Result<()> {
        let condition = self.condition(condition)?;
        self.stages.push(Stage::Filter(condition));
        Ok(())
    }

    /// Adds a stage that makes an array of `element`, and returns its type.
    fn collect(&mut self, element: &Expr, empty_is_null: bool) -> Result<DataType> {
        let element = self.value(element)?;
        let array = DataType::new_list(element.data_type.clone(), true);
        self.stages.push(Stage::Collect { element, empty_is_null });
        Ok(array)
    }

    /// Adds a stage that tells whether `condition` holds for any row, and returns its type.
    fn any(&mut self, condition: &Expr) -> Result<DataType> {
        let condition = self.condition(condition)?;
        self.stages.push(Stage::Any(condition));
        Ok(DataType::Boolean)
    }

    fn call(self, result: DataType, nulls: Nulls) -> Expr {
        let result = Field::new("", result, nulls != Nulls::Never);
        RowQuery::planned(self.stages, nulls == Nulls::WithoutArray, result).call(self.arguments)
    }
}

/// When the result of a row query is NULL.
#[derive(Clone, Copy, PartialEq)]
enum Nulls {
    Never,
    /// If its stages give NULL or no row.
    AsComputed,
    /// Also if its first argument is NULL.
    WithoutArray,
}

/// True for a call without arguments, such as that of the clock, for an outer column, and for a field of one. The rest of a ROW need not
/// be copied for each element.
fn is_outer_value(expr: &Expr) -> bool {
    match expr {
        Expr::OuterReferenceColumn(..) => true,
        Expr::ScalarFunction(call) if call.name() == "get_field" => {
            is_outer_value(&call.args[0]) && call.args[1..].iter().all(|name| name.as_literal().is_some())
        }
        Expr::ScalarFunction(call) => call.args.is_empty(),
        _ => false,
    }
}

/// The name of a column in plans and messages.
fn shown_name(name: &str) -> String {
    if name.starts_with("__unnest") { "element".to_owned() } else { name.trim_end_matches(PARAMETER_MARK).to_owned() }
}
