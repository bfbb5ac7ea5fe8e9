//! The spelling of the fields of ROWs.
//!
//! Plans have unquoted names in lower case, and stored state depends on that. So a spelling is not a part of a type, but is derived:
//! [`Speller`] follows a value back to the tables, casts and functions that declare its ROWs. Everything that shows the names of a
//! computed value asks it: JSON, VARIANT, results and CREATE TABLE AS. A *spelled type* is one whose fields have their declared names.

use super::tables::{TableRead, ViewRead};
use crate::text::types::{arrow_type, declared};
use crate::text::walk::walk;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{DFSchema, Result};
use datafusion_expr::logical_plan::{Distinct, LogicalPlan};
use datafusion_expr::planner::{ExprPlanner, PlannerResult, RawFieldAccessExpr};
use datafusion_expr::{Cast, Expr, ExprSchemable, GetFieldAccess, TryCast};
use highwater_core::batch::opaque::Opaque;
use highwater_format::declared::{DeclaredField, find_name, parts};
use highwater_plan::expr::row_query::RowQuery;
use highwater_plan::expr::tree::Tree;
use sqlparser::ast::{self, Visit, Visitor};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Spelled types by the names of their columns. Those without a ROW are left out.
type Columns = BTreeMap<String, DataType>;

/// The spelled types that a definition has declared so far.
#[derive(Debug, Clone, Default)]
pub(crate) struct Spellings {
    tables: BTreeMap<String, Columns>,
    /// The columns of the table, or the arguments of the function, that is being declared.
    current: Columns,
    /// The results of user-defined functions.
    functions: Columns,
    /// The targets of the casts in views and computed columns.
    casts: Vec<DataType>,
    /// True if the tables are the materialized views of a running pipeline.
    pub has_served_views: bool,
}

/// The prefix of the keys under which the schema of a materialized view has the declarations of its columns. They are not attached to the
/// fields, because encoders would follow them there, and clients rely on the lower-case names in the ROWs that they receive.
const VIEW_COLUMN: &str = "highwater.spelled.";

impl Spellings {
    /// `schema`, that of the materialized view with this `plan`, with the metadata for [`Spellings::note_served_view`].
    pub fn served_schema(&self, schema: &Schema, plan: &LogicalPlan) -> SchemaRef {
        let speller = self.speller(&None::<ast::Expr>, Some(plan));
        let mut schema = schema.clone();
        for (index, field) in schema.fields.iter().enumerate().take(plan.schema().fields().len()) {
            let spelled = speller.column_type(plan, index, field.data_type());
            if spelled != *field.data_type() {
                let declared = DeclaredField::of(&Field::new(field.name(), spelled, true));
                let text = serde_json::to_string(&declared).expect("names and numbers are JSON");
                schema.metadata.insert(format!("{VIEW_COLUMN}{index}"), text);
            }
        }
        Arc::new(schema)
    }

    /// Records the spelled types of the columns of a materialized view that is queried.
    pub fn note_served_view(&mut self, view: &str, schema: &Schema) {
        let spelled = |(index, field): (usize, &FieldRef)| {
            let text = schema.metadata().get(&format!("{VIEW_COLUMN}{index}"));
            let declared =
                text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_else(|| DeclaredField::of(field));
            (field.name().clone(), spelled_type(&declared, field.data_type()))
        };
        let with_rows = schema.fields().iter().enumerate().filter(|(_, field)| has_row(field.data_type()));
        self.tables.insert(view.to_owned(), with_rows.map(spelled).collect());
        self.has_served_views = true;
    }

    /// The spellings for the ROWs in the result of a query. Those of materialized views [are left out](VIEW_COLUMN).
    pub fn for_results(&self) -> Cow<'_, Spellings> {
        if self.has_served_views { Cow::Owned(Spellings::default()) } else { Cow::Borrowed(self) }
    }

    /// Records the spelled types of the columns of a table.
    pub fn note_table(&mut self, table: String, columns: Vec<(String, DataType)>) {
        self.current = columns.into_iter().filter(|(_, spelled)| has_row(spelled)).collect();
        self.tables.insert(table, self.current.clone());
    }

    /// Records the spelled types of a function.
    pub fn note_function(&mut self, name: String, arguments: Vec<(String, DataType)>, result: DataType) {
        self.current = arguments.into_iter().collect();
        self.functions.insert(name, result);
    }

    /// Records the casts in a view or a computed column.
    pub fn note_casts(&mut self, syntax: &impl Visit) {
        self.casts.extend(casts_in(syntax));
    }

    /// The speller for `syntax`, which is a query with this `plan`, or else an expression of the current declaration.
    pub fn speller(&self, syntax: &impl Visit, plan: Option<&LogicalPlan>) -> Speller<'_> {
        let mut read = Vec::new();
        match plan {
            Some(plan) => self.add_read_types(plan, &mut read),
            None => read.extend(self.current.values().cloned()),
        }
        Speller { known: self, casts: [casts_in(syntax), self.casts.clone()].concat(), read }
    }

    fn add_read_types(&self, plan: &LogicalPlan, types: &mut Vec<DataType>) {
        if self.tables.values().all(Columns::is_empty) {
            return;
        }
        let mut views = Vec::new();
        let mut open = vec![plan.clone()];
        while let Some(plan) = open.pop() {
            let _ = plan.apply_with_subqueries(|node| {
                let LogicalPlan::TableScan(scan) = node else { return Ok(TreeNodeRecursion::Continue) };
                if let Some(TableRead(table)) = scan.source.downcast_ref::<TableRead>() {
                    types.extend(self.tables.get(&table.name).into_iter().flat_map(Columns::values).cloned());
                } else if let Some(ViewRead(view)) = scan.source.downcast_ref::<ViewRead>()
                    && !views.contains(&scan.table_name)
                {
                    views.push(scan.table_name.clone());
                    open.push(view.plan.clone());
                }
                Ok(TreeNodeRecursion::Continue)
            });
        }
    }
}

/// Derives the spelled types of the values in one query.
pub(crate) struct Speller<'a> {
    known: &'a Spellings,
    /// The targets of casts, first those of the query.
    casts: Vec<DataType>,
    /// The columns of all tables that the query reads.
    read: Vec<DataType>,
}

impl Speller<'_> {
    /// Spells `data_type`, which is that of column `index` of `plan`.
    pub fn column_type(&self, plan: &LogicalPlan, index: usize, data_type: &DataType) -> DataType {
        spell(data_type, &self.origins_of_column(plan, index))
    }

    /// Spells `data_type`, which is that of `value` over the columns of `inputs`.
    pub fn value_type(&self, value: &Expr, inputs: &[&LogicalPlan], data_type: &DataType) -> DataType {
        if has_row(data_type) { spell(data_type, &self.origins(value, inputs)) } else { data_type.clone() }
    }

    /// The spelled types that the ROWs in `value` may come from, the nearest first.
    fn origins(&self, value: &Expr, inputs: &[&LogicalPlan]) -> Vec<DataType> {
        let mut found = Vec::new();
        let _ = value.apply(|part| {
            match part {
                Expr::Column(column) if inputs.is_empty() => match self.known.current.get(&column.name) {
                    Some(declared) => found.push(declared.clone()),
                    None => found.extend(self.all_origins()),
                },
                Expr::Column(column) => {
                    let of = |input: &&LogicalPlan| {
                        Some(self.origins_of_column(input, input.schema().maybe_index_of_column(column)?))
                    };
                    found.extend(inputs.iter().find_map(of).unwrap_or_default());
                }
                Expr::ScalarSubquery(query) => found.extend(self.origins_of_column(&query.subquery, 0)),
                Expr::OuterReferenceColumn(..) | Expr::LambdaVariable(_) => found.extend(self.all_origins()),
                Expr::Cast(Cast { field, .. }) | Expr::TryCast(TryCast { field, .. }) if has_row(field.data_type()) => {
                    found.extend(self.casts.iter().cloned());
                }
                Expr::ScalarFunction(call) if call.name() == "get_field" => {
                    let field = |row: DataType, name: &Expr| match field_called(&row, &text_of(name)) {
                        Some(field) => field.data_type().clone(),
                        None => row,
                    };
                    let rows = self.origins(&call.args[0], inputs);
                    found.extend(rows.into_iter().map(|row| call.args[1..].iter().fold(row, field)));
                    return Ok(TreeNodeRecursion::Jump);
                }
                Expr::ScalarFunction(call) if call.name() == "named_struct" => {
                    let fields =
                        call.args.iter().step_by(2).map(|name| Field::new(text_of(name), DataType::Null, true));
                    found.push(DataType::Struct(fields.collect()));
                }
                // its casts are compiled already
                Expr::ScalarFunction(call) if call.func.inner().is::<RowQuery>() => {
                    found.extend(call.args.iter().flat_map(|argument| self.origins(argument, inputs)));
                    found.extend(self.all_origins());
                    return Ok(TreeNodeRecursion::Jump);
                }
                Expr::ScalarFunction(call) => found.extend(self.known.functions.get(call.name()).cloned()),
                Expr::AggregateFunction(call) => found.extend(self.known.functions.get(call.func.name()).cloned()),
                _ => {}
            }
            Ok(TreeNodeRecursion::Continue)
        });
        found
    }

    fn origins_of_column(&self, plan: &LogicalPlan, index: usize) -> Vec<DataType> {
        let (table, field) = plan.schema().qualified_field(index);
        if !has_row(field.data_type()) {
            return Vec::new();
        }
        let inputs = plan.inputs();
        let column = Expr::from((table, field));
        let found = match plan {
            LogicalPlan::TableScan(scan) if let Some(ViewRead(view)) = scan.source.downcast_ref::<ViewRead>() => {
                let index = view.schema.index_of(field.name());
                index.map(|index| self.origins_of_column(&view.plan, index)).unwrap_or_default()
            }
            LogicalPlan::TableScan(scan) if let Some(TableRead(table)) = scan.source.downcast_ref::<TableRead>() => {
                Vec::from_iter(
                    self.known.tables.get(&table.name).and_then(|columns| columns.get(field.name())).cloned(),
                )
            }
            _ if inputs.is_empty() => Vec::new(),
            LogicalPlan::Projection(projection) => self.origins(&projection.expr[index], &inputs),
            LogicalPlan::Distinct(Distinct::On(distinct)) => self.origins(&distinct.select_expr[index], &inputs),
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) | LogicalPlan::RecursiveQuery(_) => {
                self.origins_of_column(inputs[0], index)
            }
            LogicalPlan::Unnest(unnest) => self.origins_of_column(inputs[0], unnest.dependency_indices[index]),
            _ => {
                let is_named_so = |value: &Expr| value.schema_name().to_string() == *field.name();
                self.origins(&plan.expressions().into_iter().find(is_named_so).unwrap_or(column), &inputs)
            }
        };
        if found.is_empty() { self.all_origins() } else { vec![spell(field.data_type(), &found)] }
    }

    /// For a value that cannot be followed: everything that the query can read.
    fn all_origins(&self) -> Vec<DataType> {
        self.read.iter().chain(&self.casts).chain(self.known.functions.values()).cloned().collect()
    }
}

fn text_of(literal: &Expr) -> String {
    literal.as_literal().map(ToString::to_string).unwrap_or_default()
}

/// The spelled type of a declaration, whose type in plans is `data_type`.
pub(crate) fn spelled_type(declared: &DeclaredField, data_type: &DataType) -> DataType {
    if !has_row(data_type) || !declared.describes(data_type) {
        return data_type.clone();
    }
    declared.rename(&Field::new("", data_type.clone(), true)).data_type().clone()
}

/// True if `data_type` has a ROW at any depth.
pub(crate) fn has_row(data_type: &DataType) -> bool {
    match data_type {
        DataType::Struct(_) => Opaque::of(data_type).is_none(),
        _ => parts(data_type).iter().any(|part| has_row(part.data_type())),
    }
}

/// `data_type` with each of its [`parts`] changed by `change`, which also gets the part's position.
pub(crate) fn map_parts(data_type: &DataType, change: &dyn Fn(usize, Field) -> Field) -> DataType {
    let part = |(position, field): (usize, &FieldRef)| Arc::new(change(position, Field::clone(field)));
    match data_type {
        DataType::Struct(fields) if has_row(data_type) => {
            DataType::Struct(fields.iter().enumerate().map(part).collect())
        }
        DataType::List(element) => DataType::List(part((0, element))),
        DataType::Map(entry, is_sorted) => DataType::Map(
            Arc::new(Field::clone(entry).with_data_type(map_parts(entry.data_type(), change))),
            *is_sorted,
        ),
        other => other.clone(),
    }
}

/// Gives each ROW in `data_type` the names of the first ROW in `origins` that has the same fields.
fn spell(data_type: &DataType, origins: &[DataType]) -> DataType {
    let declared = match data_type {
        DataType::Struct(fields) => origins.iter().find_map(|origin| find_row(origin, fields)),
        _ => None,
    };
    map_parts(data_type, &|position, field| {
        let declared = declared.map(|fields| &fields[position]);
        let nearest = declared.map(|declared| declared.data_type());
        let spelled = spell(field.data_type(), &Vec::from_iter(nearest.into_iter().chain(origins).cloned()));
        let name = declared.map_or(field.name(), |declared| declared.name()).clone();
        field.with_name(name).with_data_type(spelled)
    })
}

/// The ROW within the spelled type `origin` that plans know by the names of `fields`.
fn find_row<'a>(origin: &'a DataType, fields: &Fields) -> Option<&'a Fields> {
    let is_same = |(spelled, field): (&FieldRef, &FieldRef)| {
        spelled.name() == field.name() || spelled.name().to_lowercase() == *field.name()
    };
    match origin {
        DataType::Struct(own) if own.len() == fields.len() && own.iter().zip(fields.iter()).all(is_same) => Some(own),
        _ => parts(origin).into_iter().find_map(|part| find_row(part.data_type(), fields)),
    }
}

/// The spelled targets of the casts to ROWs in `syntax`.
fn casts_in(syntax: &impl Visit) -> Vec<DataType> {
    let mut casts = Casts(Vec::new());
    let _ = walk(syntax, &mut casts);
    casts.0
}

struct Casts(Vec<DataType>);

impl Visitor for Casts {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &ast::Expr) -> ControlFlow<()> {
        if let ast::Expr::Cast { data_type, .. } = expr {
            let target = arrow_type(data_type).ok().filter(has_row);
            self.0.extend(target.map(|target| spelled_type(&declared("", data_type), &target)));
        }
        ControlFlow::Continue(())
    }
}

/// The field of `row` with exactly this `name`, or else the only one that has it in another case.
pub(crate) fn field_called<'a>(row: &'a DataType, name: &str) -> Option<&'a FieldRef> {
    let DataType::Struct(fields) = row else { return None };
    Some(&fields[find_name(fields.iter().map(|field| field.name().as_str()), name)?])
}

/// The names that plans have for a path of `names` into a value of `data_type`.
pub(super) fn resolve_path(data_type: &DataType, names: &[String]) -> Vec<String> {
    let mut row = Some(data_type);
    let resolve = |name: &String| {
        let field = row.and_then(|row| field_called(row, name));
        row = field.map(|field| field.data_type());
        field.map_or(name, |field| field.name()).clone()
    };
    names.iter().map(resolve).collect()
}

/// Finds the field of `address['zipCode']` in any case, and leaves the rest to the next planner.
#[derive(Debug)]
pub(super) struct FieldInAnyCase;

impl ExprPlanner for FieldInAnyCase {
    fn plan_field_access(
        &self,
        mut access: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        if let GetFieldAccess::NamedStructField { name } = &mut access.field_access
            && let Ok(row) = access.expr.get_type(schema)
            && let Some(field) = field_called(&row, &name.to_string())
        {
            *name = field.name().as_str().into();
        }
        Ok(PlannerResult::Original(access))
    }
}
