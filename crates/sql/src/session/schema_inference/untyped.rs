//! Writes untyped fields as text, except into JSON.
//!
//! A field is untyped if the sample has no value for it, or scalars of several types. It is read as a VARIANT, so that a copy into JSON
//! keeps a later object and `->` reads it. Every other output gets a STRING without quotes, which is what 0.3.0 inferred.

use super::format_name;
use crate::names::values::by_type::map_columns;
use crate::names::values::other_types::{ColumnTypes, with_texts};
use crate::session::Session;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion_expr::LogicalPlan;
use highwater_connector::{CONNECTOR, Options};
use highwater_core::batch::variant::{is_variant, variant_type};
use highwater_format::declared::same_name;
use highwater_functions::json::casts::convert_variants;
use std::sync::Arc;

/// The key, in the metadata of a materialized view's schema, of the positions of its untyped columns.
const SERVED_KEY: &str = "highwater.untyped";

impl Session<'_> {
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
