//! Derives the types that the columns of a query would have if some columns of its tables had other types.
//!
//! An untyped field is a VARIANT that mostly acts as a STRING, and an inferred instant acts as a TIMESTAMP under two
//! `AT TIME ZONE`. The planner binds a query once, and follows these other types through the bound plan to learn where
//! they matter.

use super::postgres::string_of;
use crate::text::configuration::is_utc;
use arrow::datatypes::{DataType, FieldRef, Metadata};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, ExprSchema, ScalarValue};
use datafusion_expr::expr::ScalarFunction;
use datafusion_expr::{Distinct, Expr, ExprSchemable, LogicalPlan, cast, lit};
use highwater_core::batch::variant::{has_variant, is_variant, replace_variant_types, retype};
use highwater_format::declared::{parts, same_name};
use highwater_plan::expr::row_query::RowQuery;
use highwater_plan::expr::tree::Tree;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Types by the name of a column.
pub(crate) type ColumnTypes = BTreeMap<String, DataType>;

/// The other types that inferred columns have.
#[derive(Clone, Default)]
pub(crate) struct InferredTypes {
    /// STRING for an untyped field, and TIMESTAMP for an instant under two `AT TIME ZONE`.
    pub kept: OtherTypes,
    /// In a query of materialized views: VARIANT for the untyped fields, which the views hold as STRING.
    pub served: OtherTypes,
}

/// Other types for some columns of tables and views.
#[derive(Clone, Default)]
pub(crate) struct OtherTypes {
    relations: BTreeMap<String, ColumnTypes>,
    /// In a correlated subquery, the columns of the queries around it, with their other types.
    outer: Vec<DFSchema>,
}

impl OtherTypes {
    pub fn is_empty(&self) -> bool {
        self.relations.is_empty()
    }

    /// The columns of `relation` that have other types.
    pub fn of_relation(&self, relation: &str) -> ColumnTypes {
        self.relations.get(relation).cloned().unwrap_or_default()
    }

    /// Replaces the other types of `relation`.
    pub fn set(&mut self, relation: &str, columns: ColumnTypes) {
        if columns.is_empty() {
            self.relations.remove(relation);
        } else {
            self.relations.insert(relation.to_owned(), columns);
        }
    }

    /// Derives the other types of the view `name` from its `plan`.
    pub fn add_view(&mut self, name: &str, plan: &LogicalPlan) {
        let columns = plan.schema().fields().iter().zip(self.of_plan(plan));
        let differing = columns.filter(|(field, other)| field.data_type() != other);
        self.set(name, differing.map(|(field, other)| (field.name().clone(), other)).collect());
    }

    /// The other type of each column of `plan`, which is its own type if no such column reaches it.
    pub fn of_plan(&self, plan: &LogicalPlan) -> Vec<DataType> {
        let own = plan.schema().fields().iter().map(|field| field.data_type());
        if self.is_empty() {
            return own.cloned().collect();
        }
        let inputs = self.of_inputs(plan);
        let derive = |(index, own): (usize, &DataType)| {
            let others = if may_differ(own) { self.candidates(plan, index, &inputs) } else { Vec::new() };
            others.iter().fold(own.clone(), |merged, other| overlay(&merged, other, &are_alternatives))
        };
        own.enumerate().map(derive).collect()
    }

    /// The columns that the expressions of `node` read.
    pub fn of_inputs(&self, node: &LogicalPlan) -> Row<'_> {
        let mut row = Row { types: self, columns: Vec::new(), own: DFSchema::empty(), other: DFSchema::empty() };
        for input in node.inputs() {
            // The right side of a LATERAL join reads the left.
            let others = if matches!(node, LogicalPlan::Join(_)) && is_lateral(input) {
                row.of_subquery(input)
            } else {
                self.of_plan(input)
            };
            row.add(input.schema(), others);
        }
        row
    }

    /// The columns of `schema`, of which those in `others` have other types.
    pub fn of_row(&self, schema: &DFSchema, others: &ColumnTypes) -> Row<'_> {
        let mut row = Row { types: self, columns: Vec::new(), own: DFSchema::empty(), other: DFSchema::empty() };
        let type_of = |field: &FieldRef| others.get(field.name()).unwrap_or(field.data_type()).clone();
        row.add(schema, schema.fields().iter().map(type_of).collect());
        row
    }

    /// The other types of the values that column `index` of `plan` is made from. A union has one for each input.
    fn candidates(&self, plan: &LogicalPlan, index: usize, inputs: &Row) -> Vec<DataType> {
        let (qualifier, field) = plan.schema().qualified_field(index);
        let found = match plan {
            LogicalPlan::TableScan(scan) => {
                self.relations.get(scan.table_name.table()).and_then(|columns| columns.get(field.name())).cloned()
            }
            LogicalPlan::Projection(projection) => inputs.other_type(&projection.expr[index]),
            LogicalPlan::Distinct(Distinct::On(distinct)) => inputs.other_type(&distinct.select_expr[index]),
            LogicalPlan::Subquery(query) => self.of_plan(&query.subquery).into_iter().nth(index),
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) | LogicalPlan::RecursiveQuery(_) => {
                return inputs.columns.iter().filter_map(|types| types.get(index).cloned()).collect();
            }
            LogicalPlan::Unnest(unnest) => unnest.dependency_indices.get(index).and_then(|source| {
                let mut own = unnest.input.schema().field(*source).data_type();
                let mut other = inputs.columns.first()?.get(*source)?;
                while let (DataType::List(own_element), DataType::List(other_element)) = (own, other)
                    && own != field.data_type()
                {
                    (own, other) = (own_element.data_type(), other_element.data_type());
                }
                Some(other.clone())
            }),
            _ => inputs.other_type(&Expr::Column(Column::new(qualifier.cloned(), field.name()))).or_else(|| {
                let has_name = |value: &&Expr| value.schema_name().to_string() == *field.name();
                inputs.other_type(plan.expressions().iter().find(has_name)?)
            }),
        };
        found.into_iter().collect()
    }
}

/// The columns that an expression reads, with their own types and with the others.
pub(crate) struct Row<'a> {
    types: &'a OtherTypes,
    /// The other types of each input.
    columns: Vec<Vec<DataType>>,
    own: DFSchema,
    other: DFSchema,
}

impl Row<'_> {
    fn add(&mut self, schema: &DFSchema, others: Vec<DataType>) {
        let fields = schema.iter().zip(&others).map(|((table, field), other)| (table.cloned(), retype(field, other)));
        let retyped = DFSchema::new_with_metadata(fields.collect(), Metadata::new());
        self.other.merge(retyped.as_ref().unwrap_or(schema));
        self.own.merge(schema);
        self.columns.push(others);
    }

    /// The other types of `query`, which may read these columns.
    fn of_subquery(&self, query: &LogicalPlan) -> Vec<DataType> {
        let mut types = self.types.clone();
        types.outer.push(self.other.clone());
        types.of_plan(query)
    }

    pub fn own_type(&self, value: &Expr) -> Option<DataType> {
        value.get_type(&self.own).ok()
    }

    /// The own and the other type of `value`, if they differ.
    pub fn difference(&self, value: &Expr) -> Option<(DataType, DataType)> {
        let own = self.own_type(value).filter(may_differ)?;
        let other = overlay(&own, &self.other_type(value)?, &are_alternatives);
        (own != other).then_some((own, other))
    }

    /// True if `value` is a TIMESTAMP that would be an instant, which is what `AT TIME ZONE 'UTC'` makes of an inferred instant.
    pub fn is_converted_to_utc(&self, value: &Expr) -> bool {
        matches!(self.difference(value), Some((DataType::Timestamp(_, None), _)))
    }

    /// True for a compiled lambda that can get its variants only from arguments that would be texts. Its name is its text.
    fn passes_on_texts(&self, call: &ScalarFunction) -> bool {
        let has_variants = |data_type: Option<DataType>| data_type.is_none_or(|data_type| has_variant(&data_type));
        call.func.inner().is::<RowQuery>()
            && !["json", "cast_variant"].iter().any(|word| call.name().contains(word))
            && call.args.iter().any(|argument| has_variants(self.own_type(argument)))
            && !call.args.iter().any(|argument| has_variants(self.other_type(argument)))
    }

    /// None if `value` is invalid with the other types.
    fn other_type(&self, value: &Expr) -> Option<DataType> {
        let replaced = value.clone().transform_down(|part| {
            let known = match &part {
                // The planner has decided on the meaning of this call, so no later call depends on the other type.
                _ if local_conversion(&part).is_some() => part.get_type(&self.own).ok(),
                Expr::ScalarFunction(call) if self.passes_on_texts(call) => {
                    self.own_type(&part).map(|own| replace_variant_types(&own, &DataType::Utf8))
                }
                Expr::ScalarSubquery(query) => self.of_subquery(&query.subquery).into_iter().next(),
                Expr::OuterReferenceColumn(_, column) => {
                    let field = self.types.outer.iter().rev().find_map(|outer| outer.field_from_column(column).ok());
                    field.map(|field| field.data_type().clone())
                }
                _ => None,
            };
            Ok(known.map_or(Transformed::no(part), |known| Transformed::yes(cast(lit(ScalarValue::Null), known))))
        });
        replaced.ok()?.data.resolve_lambda_variables(&self.other).ok()?.data.get_type(&self.other).ok()
    }
}

/// The time that `call` converts, if it is `AT TIME ZONE` with a zone other than UTC.
pub(crate) fn local_conversion(call: &Expr) -> Option<&Expr> {
    let Expr::ScalarFunction(call) = call else { return None };
    let [time, zone] = &call.args[..] else { return None };
    let is_to_utc = string_of(zone).is_some_and(|zone| is_utc(zone) || zone == "+00:00");
    (call.name() == "at_time_zone" && !is_to_utc).then_some(time)
}

fn is_lateral(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::SubqueryAlias(alias) => is_lateral(&alias.input),
        other => matches!(other, LogicalPlan::Subquery(_)),
    }
}

fn may_differ(data_type: &DataType) -> bool {
    data_type.is_nested() || matches!(data_type, DataType::Timestamp(..) | DataType::Utf8)
}

/// True if a value can have the type `own` and act as `other`.
fn are_alternatives(own: &DataType, other: &DataType) -> bool {
    match (own, other) {
        (DataType::Timestamp(_, own), DataType::Timestamp(_, other)) => own.is_some() != other.is_some(),
        _ => is_text_for_variant(own, other) || is_text_for_variant(other, own),
    }
}

fn is_text_for_variant(own: &DataType, other: &DataType) -> bool {
    is_variant(own) && *other == DataType::Utf8
}

/// `own` with STRING in place of each VARIANT that is a STRING in `other`.
pub(crate) fn with_texts(own: &DataType, other: &DataType) -> DataType {
    overlay(own, other, &is_text_for_variant)
}

/// `own` with the parts of `other` that `takes` accepts for its parts. The names of fields stay those of `own`.
pub(crate) fn overlay(own: &DataType, other: &DataType, takes: &dyn Fn(&DataType, &DataType) -> bool) -> DataType {
    let part = |own: &FieldRef, other: &FieldRef| retype(own, &overlay(own.data_type(), other.data_type(), takes));
    match (own, other) {
        _ if takes(own, other) => other.clone(),
        _ if parts(own).is_empty() => own.clone(),
        (DataType::List(own), DataType::List(other)) => DataType::List(part(own, other)),
        (DataType::Map(own, is_sorted), DataType::Map(other, _)) => DataType::Map(part(own, other), *is_sorted),
        (DataType::Struct(own), DataType::Struct(others)) => {
            let field = |(index, own): (usize, &FieldRef)| {
                // The position comes first, because two names may differ only in case.
                let mut candidates = others.get(index).into_iter().chain(others.iter());
                let namesake = candidates.find(|other| same_name(own.name(), other.name()));
                namesake.map_or_else(|| Arc::clone(own), |other| part(own, other))
            };
            DataType::Struct(own.iter().enumerate().map(field).collect())
        }
        _ => own.clone(),
    }
}
