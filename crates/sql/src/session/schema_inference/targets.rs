//! Chooses the types of the target of `CREATE TABLE … AS`.
//!
//! An existing one keeps its plainer types, such as a STRING for an inferred VARIANT. The table is declared with those,
//! so its INSERT casts to them.

use super::untyped::writes_json;
use super::{format_name, infer, sample};
use crate::names::values::other_types::{overlay, with_texts};
use crate::session::Session;
use crate::text::create_table::{ColumnKind, ColumnText};
use arrow::datatypes::{DataType, Field, FieldRef};
use highwater_connector::Options;
use highwater_core::batch::variant::{has_variant, is_variant, replace_variant_types};
use highwater_core::error::Result;
use highwater_format::declared::{parts, same_name};
use highwater_format::inference::{Mode, Usage};
use highwater_plan::Connectors;
use std::sync::Arc;

impl Session<'_> {
    /// Notes whether the newly inferred `columns` of a table with `options` are a reason to look at existing targets.
    pub(super) fn note_rich_types(&self, columns: &[Field], options: &Options) {
        // Databases and lakes declare their instants and maps, so a copy of those is never plainer.
        let is_rich = if format_name(options).is_some() { has_rich_part } else { has_variant };
        self.samples.borrow_mut().has_rich_types |= columns.iter().any(|column| is_rich(column.data_type()));
    }

    /// Gives `columns`, which a query writes to table `name`, the plainer types that the table has already. Otherwise they get
    /// their `text_types`, unless they are written as JSON.
    pub(super) fn choose_target_types(
        &mut self,
        name: &str,
        columns: &mut [Field],
        text_types: Vec<DataType>,
        options: &Options,
        connectors: &dyn Connectors,
    ) -> Result<()> {
        let lacks_variants = format_name(options).is_some_and(|format| format != "parquet" && !format.contains("json"));
        let is_inferred_variant = |column: &ColumnText| {
            column.is_inferred
                && matches!(&column.kind, ColumnKind::Physical { data_type, .. } if has_variant(data_type))
        };
        if lacks_variants && self.inferred.values().flatten().any(is_inferred_variant) {
            // As JSON text, strings would gain quotes.
            for column in &mut *columns {
                column.set_data_type(replace_variant_types(column.data_type(), &DataType::Utf8));
            }
        }
        let text_type = |(column, text): (&Field, DataType)| {
            let own = column.data_type();
            if writes_json(options, column.name()) { own.clone() } else { with_texts(own, &text) }
        };
        let texts: Vec<DataType> = columns.iter().zip(text_types).map(text_type).collect();
        let existing = self.existing_columns(name, columns, &texts, options, connectors)?;
        for (column, text) in columns.iter_mut().zip(&texts) {
            *column = target_column(column, text, &existing);
        }
        Ok(())
    }

    /// The columns of the existing table `name` that decide the type of one of `columns`.
    fn existing_columns(
        &mut self,
        name: &str,
        columns: &[Field],
        texts: &[DataType],
        options: &Options,
        connectors: &dyn Connectors,
    ) -> Result<Vec<Field>> {
        let input = format!("target {}", self.input_digest(name, options));
        let has_schema = format_name(options).is_none_or(|format| format == "parquet" || format.contains("avro"));
        let option =
            |wanted: &str| options.all().find(|(name, _)| *name == wanted).map_or("", |(_, option)| &option.text);
        let is_replaced =
            option("connector") == "file" && (!option("path").ends_with('/') || option("sink.overwrite") == "true");
        let has_texts = columns.iter().zip(texts).any(|(column, text)| column.data_type() != text);
        let has_rich_types = has_texts || self.samples.borrow().has_rich_types;
        let existing = match self.chosen_columns(name, &input) {
            Some(existing) => existing,
            None if has_schema && !is_replaced && has_rich_types => {
                // A target that is missing is created, and the run reports one that cannot be reached.
                let found = sample(options, super::RECORDS, connectors)
                    .and_then(|sample| infer(&sample, options, Mode::Lossless(&Usage::default())));
                let mut existing = found.map(|(columns, _)| columns).unwrap_or_default();
                existing.retain(|old| {
                    let decides = |(own, text)| {
                        target_column(own, text, std::slice::from_ref(old)) != target_column(own, text, &[])
                    };
                    columns.iter().zip(texts).any(decides)
                });
                self.choose_columns(name, &input, existing)?
            }
            None => return Ok(Vec::new()),
        };
        self.samples.borrow_mut().targets.insert(name.to_owned());
        self.store_columns(name);
        Ok(existing)
    }
}

/// True if `data_type` has an instant, a MAP or a VARIANT.
fn has_rich_part(data_type: &DataType) -> bool {
    is_variant(data_type)
        || matches!(data_type, DataType::Timestamp(_, Some(_)) | DataType::Map(..))
        || parts(data_type).iter().any(|part| has_rich_part(part.data_type()))
}

/// `column` with the types of its namesake among `existing`, and else with the STRINGs of `text`.
fn target_column(column: &Field, text: &DataType, existing: &[Field]) -> Field {
    let old = existing.iter().find(|old| same_name(old.name(), column.name()));
    // The table may have a VARIANT for an untyped field.
    let text = old.map_or_else(|| text.clone(), |old| overlay(text, old.data_type(), &|_, old| is_variant(old)));
    let column = with_plainer_type(column, existing);
    let data_type = with_texts(column.data_type(), &text);
    column.with_data_type(data_type)
}

/// `field` with the plainer types of its namesake among `existing`.
fn with_plainer_type<'a>(field: &Field, existing: impl IntoIterator<Item = &'a Field>) -> Field {
    match existing.into_iter().find(|old| same_name(old.name(), field.name())) {
        Some(old) => field.clone().with_data_type(plainer_type(field.data_type(), old.data_type())),
        None => field.clone(),
    }
}

/// `new`, with the parts of `existing` that hold the same values in plainer types.
fn plainer_type(new: &DataType, existing: &DataType) -> DataType {
    use DataType as T;
    let part = |new: &FieldRef, old: &FieldRef| {
        Arc::new(Field::clone(new).with_data_type(plainer_type(new.data_type(), old.data_type())))
    };
    match (new, existing) {
        _ if is_variant(existing) => new.clone(),
        (_, T::Utf8 | T::Float64 | T::Struct(_) | T::List(_)) if is_variant(new) => existing.clone(),
        (T::Timestamp(unit, Some(_)), T::Timestamp(_, None)) => T::Timestamp(*unit, None),
        (T::Utf8, T::Timestamp(_, None)) | (T::Map(..), T::Struct(_)) => existing.clone(),
        (T::List(new), T::List(old)) => T::List(part(new, old)),
        (T::Map(new, is_sorted), T::Map(old, _)) => T::Map(part(new, old), *is_sorted),
        (T::Struct(new), T::Struct(old)) => {
            T::Struct(new.iter().map(|field| with_plainer_type(field, old.iter().map(|old| &**old))).collect())
        }
        _ => new.clone(),
    }
}
