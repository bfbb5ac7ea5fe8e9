//! Writes untyped fields as text, except into JSON.
//!
//! A field is untyped if the sample has no value for it, or scalars of several types. It is read as a VARIANT, so that a copy into JSON
//! keeps a later object and `->` reads it. Every other output gets a STRING without quotes.

use super::{format_name, stored};
use crate::names::values::by_type::map_columns;
use crate::names::values::other_types::{ColumnTypes, with_texts};
use crate::session::Session;
use crate::text::Kind;
use crate::text::create_table::{ColumnKind, typed};
use crate::text::dialect::normal;
use crate::text::reads::relations_in;
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_expr::{Expr, LogicalPlan};
use highwater_connector::{CONNECTOR, Options};
use highwater_core::batch::variant::{is_variant, retype, variant_type};
use highwater_format::declared::same_name;
use highwater_functions::json::casts::convert_variants;
use highwater_plan::Old;
use highwater_plan::expr::tree::Tree;
use sqlparser::tokenizer::Location;
use std::sync::Arc;

/// The key, in the metadata of a materialized view's schema, of the positions of its untyped columns.
const SERVED_KEY: &str = "highwater.untyped";

impl Session<'_> {
    /// Records the [other types](crate::names::values::other_types) of table `name`, whose columns were inferred from
    /// the data that `options` select.
    pub(super) fn note_other_types(&mut self, name: &str, options: &Options) {
        // The other formats have the types of their own schemas.
        let has_others =
            format_name(options).is_some_and(|format| ["json", "csv", "avro"].iter().any(|own| format.contains(own)));
        let is_lossless = self.given_setting("schema_inference") == Some("lossless");
        if !has_others || is_lossless || self.catalog.rules.has(Old::LossyInference) {
            return;
        }
        let Some(chosen) = self.samples.borrow().chosen.get(name).cloned() else { return };

        let own = column_types(stored::decode(&chosen.columns));
        let mut others = column_types(stored::decode_untyped_as(&chosen.columns, &DataType::Utf8));
        if chosen.after_0_4 {
            others.values_mut().for_each(|other| *other = without_zones(other));
        }
        others.retain(|column, other| own.get(column) != Some(other));
        self.catalog.inferred_types.kept.set(name, others);
        self.samples.borrow_mut().with_texts.insert(name.to_owned());
    }

    /// Warns if `statement`, which begins at `start`, applies `||` to untyped fields alone, and so joins them as JSON.
    pub fn warn_of_joined_documents(&mut self, statement: &Kind, start: Location) {
        let query = match statement {
            Kind::CreateView(view) => &view.query,
            Kind::Insert(insert) => &insert.query,
            _ => return,
        };
        let others = &self.catalog.inferred_types.kept;
        if others.is_empty() || !self.text.sql.contains("||") {
            return;
        }
        // The views have had their own warnings.
        let Some(plan) = self.bind_scanning(query, &relations_in(query)) else { return };

        let mut is_found = false;
        let _ = plan.apply_with_subqueries(|node| {
            let row = others.of_inputs(node);
            let is_untyped = |column| row.difference(&Expr::Column(column)).is_some();
            is_found |= node.expressions().iter().any(|value| {
                value.exists(|part| Ok(joins_documents(part))).unwrap_or(false)
                    && value.column_refs().into_iter().cloned().any(is_untyped)
            });
            Ok(TreeNodeRecursion::Continue)
        });
        if is_found {
            self.warnings.push(format!(
                "{}: || joins two fields as JSON values, because the sample has no type for them. To join their texts, \
                 cast one of them to STRING",
                self.text.place(start)
            ));
        }
    }

    /// The type of each column of `plan` in an output other than JSON.
    pub(crate) fn text_types(&self, plan: &LogicalPlan) -> Vec<DataType> {
        let columns = plan.schema().fields().iter().zip(self.catalog.inferred_types.kept.of_plan(plan));
        columns.map(|(field, other)| with_texts(field.data_type(), &other)).collect()
    }

    /// `plan` with its untyped fields as text.
    pub(crate) fn with_untyped_as_text(&self, plan: LogicalPlan) -> datafusion_common::Result<LogicalPlan> {
        if self.catalog.inferred_types.kept.is_empty() {
            return Ok(plan);
        }
        let wanted = self.text_types(&plan);
        map_columns(&plan, |index, column| {
            let given = plan.schema().field(index).data_type();
            let (text, converted) = convert_variants(column.clone(), given, &wanted[index], false).ok()?;
            (converted != *given).then_some(text)
        })
    }

    /// `schema`, which is that of the table or view `relation`, as outputs other than JSON have it.
    pub(crate) fn described_schema(&self, relation: &str, schema: &Schema) -> Schema {
        let others = self.catalog.inferred_types.kept.of_relation(relation);
        let described =
            |field: &Field| field.clone().with_data_type(text_type(&others, field.name(), field.data_type()));
        Schema::new(schema.fields().iter().map(|field| described(field)).collect::<Vec<_>>())
    }

    /// Records the untyped columns of the materialized view `name`, which is queried.
    pub(crate) fn note_served_texts(&mut self, name: &str, schema: &Schema) {
        let positions = schema.metadata().get(SERVED_KEY).into_iter().flat_map(|positions| positions.split(','));
        let fields = positions.filter_map(|position| schema.fields().get(position.parse::<usize>().ok()?));
        self.catalog
            .inferred_types
            .served
            .set(name, fields.map(|field| (field.name().clone(), variant_type())).collect());
    }
}

/// The type `own` of `column` with its untyped parts as text, by the `others` of its relation.
pub(crate) fn text_type(others: &ColumnTypes, column: &str, own: &DataType) -> DataType {
    others.get(column).map_or_else(|| own.clone(), |other| with_texts(own, other))
}

/// The `served` schema of a materialized view, with a note of the columns that are VARIANT in its `planned` schema.
pub(crate) fn with_served_texts(served: SchemaRef, planned: &Schema) -> SchemaRef {
    let columns = planned.fields().iter().zip(served.fields()).enumerate();
    let untyped =
        columns.filter(|(_, (planned, served))| is_variant(planned.data_type()) && !is_variant(served.data_type()));
    let positions: Vec<String> = untyped.map(|(position, _)| position.to_string()).collect();
    if positions.is_empty() {
        return served;
    }
    let mut schema = Arc::unwrap_or_clone(served);
    schema.metadata.insert(SERVED_KEY.to_owned(), positions.join(","));
    Arc::new(schema)
}

/// True if a table with `options` gets `column` as a JSON value. Python gets the values of its module `json`, but its sink for ClickHouse
/// writes a database.
pub(super) fn writes_json(options: &Options, column: &str) -> bool {
    let option = |wanted: &str| options.all().find(|(name, _)| *name == wanted).map(|(_, option)| option.text.as_str());
    let lists =
        |name: &str| option(name).is_some_and(|list| list.split([';', ',']).any(|own| same_name(own.trim(), column)));
    let is_plain_key = lists("key.fields") && option("key.format").is_some_and(|format| !format.contains("json"));
    if is_plain_key || lists(super::PARTITION) {
        return false;
    }
    match format_name(options).or(option("print.format")) {
        Some(format) => format.contains("json"),
        None => option(CONNECTOR.name) == Some("python") && option("sink") != Some("clickhouse"),
    }
}

/// True for `||` of two variants that are read as they are, from a column, a field or an element.
fn joins_documents(value: &Expr) -> bool {
    fn is_read(operand: &Expr) -> bool {
        match operand {
            Expr::ScalarFunction(call) => call.name() == "get_field" && is_read(&call.args[0]),
            Expr::Alias(alias) => is_read(&alias.expr),
            other => matches!(other, Expr::Column(_) | Expr::LambdaVariable(_)),
        }
    }
    matches!(value, Expr::ScalarFunction(call) if call.name() == "json_concat" && call.args.iter().all(is_read))
}

/// The types of `fields` by the names that plans use.
fn column_types(fields: Option<Vec<Field>>) -> ColumnTypes {
    let columns = typed::columns_of(&fields.unwrap_or_default(), true).unwrap_or_default();
    let typed = columns.into_iter().filter_map(|column| match column.kind {
        ColumnKind::Physical { data_type, .. } => Some((normal(&column.name), data_type)),
        _ => None,
    });
    typed.collect()
}

/// `data_type` with a TIMESTAMP in place of each instant.
fn without_zones(data_type: &DataType) -> DataType {
    let part = |field: &FieldRef| retype(field, &without_zones(field.data_type()));
    match data_type {
        DataType::Timestamp(unit, _) => DataType::Timestamp(*unit, None),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(part).collect()),
        DataType::List(element) => DataType::List(part(element)),
        DataType::Map(entries, is_sorted) => DataType::Map(part(entries), *is_sorted),
        other => other.clone(),
    }
}
