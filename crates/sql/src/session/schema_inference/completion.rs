//! The columns that releases up to 0.4.0 did not infer: those beside metadata, of a subject, of further topics, and of directories.
//!
//! A definition that was written for such a release keeps the columns that it had, with a warning, if the further ones would affect a
//! declared or an existing target, or if it has a checkpoint.

use super::{Columns, PARTITION, RECORDS, context, format_name, infer, sample, stored};
use crate::session::Session;
use arrow::datatypes::{Field, Fields};
use highwater_connector::{CONNECTOR, Completion, Options};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::declared::same_name;
use highwater_format::inference::growth::{Growth, merged};
use highwater_format::inference::{Mode, Usage};
use highwater_plan::Connectors;

/// The [input](highwater_plan::InferredColumns::input) of an entry which only says that a table of a database or a lake gets its columns
/// beside its metadata.
const BESIDE_METADATA: &str = "beside metadata";

impl Session<'_> {
    /// True if table `name`, which declares only metadata, gets further columns. Checkpoints have them if the table `is_stored`.
    pub(super) fn infers_beside_metadata(&mut self, name: &str, input: &str, is_stored: bool) -> bool {
        let none = |input: &str| stored::inferred_columns(input, &[]).expect("there is no type to refuse");
        if self.choices.released_tables.contains(name) {
            self.warnings.push(format!(
                "table \"{name}\" has only its metadata, as when its checkpoint was taken: declare the columns of its records to read them"
            ));
            return false;
        }
        let chosen = self.chosen_columns(name, input);
        if chosen.is_none() && self.samples.borrow().chosen.get(name).is_none_or(|own| own.input != BESIDE_METADATA) {
            self.samples.borrow_mut().released.insert(name.to_owned(), none(input));
        }
        if !is_stored && chosen.is_some_and(|columns| columns.is_empty()) {
            return false;
        }
        self.choices.columns.insert(name.to_owned(), none(BESIDE_METADATA));
        true
    }

    /// Chooses no columns for table `name`, which has metadata, because inferring them has failed with `error`.
    pub(super) fn keep_only_metadata(&mut self, name: &str, input: &str, error: &Error) -> Result<Columns> {
        self.warnings.push(format!(
            "table \"{name}\" has only its metadata, because its other columns cannot be inferred: {error}"
        ));
        self.choose_columns(name, input, Vec::new(), None)
    }

    /// Chooses the columns of table `name`, for which 0.4.0 and 0.3.0 have inferred the `released` ones.
    pub(super) fn choose_complete_columns(
        &self,
        name: &str,
        input: &str,
        released: Result<(Columns, Option<Columns>)>,
        options: &Options,
        connectors: &dyn Connectors,
    ) -> Result<Columns> {
        let is_kept = released.is_ok() && (self.infers_as_released() || self.choices.released_tables.contains(name));
        let is_unreachable = released.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unavailable);
        let connector =
            options.text(&CONNECTOR).and_then(|name| connectors.find(name)).filter(|_| !is_kept && !is_unreachable);
        let records = self.settings.inference_sample.unwrap_or(RECORDS);
        let completion = connector.map(|connector| connector.complete_sample(options, records, &context()));
        let Completion { sample, options: mut inferred_options } = match completion {
            Some(Err(error)) if released.is_ok() && error.kind() != ErrorKind::Unavailable => Completion::default(),
            completion => completion.transpose()?.unwrap_or_default(),
        };
        let complete = match (sample.map(|sample| self.columns_of_sample(sample, options, name)), &released) {
            (Some(Ok((columns, _))), Ok((old, _)))
                if format_name(options).is_some_and(|format| format.contains("json")) =>
            {
                in_order_of(old, columns)
            }
            (Some(Ok((columns, _))), _) => columns,
            (_, Ok((old, _))) => old.clone(),
            (Some(Err(error)), _) => return Err(error),
            (None, Err(error)) => return Err(error.clone()),
        };
        let is_column = |directory: &str| complete.iter().any(|column| same_name(column.name(), directory));
        inferred_options.retain(|option, text| option != PARTITION || !text.split(';').all(is_column));

        let legacy = released.as_ref().ok().and_then(|(_, legacy)| legacy.clone());
        let columns = self.choose_columns(name, input, complete, legacy)?;
        let mut samples = self.samples.borrow_mut();
        if let Ok((old, _)) = released {
            let old = stored::inferred_columns(input, &old)?;
            if old.columns != samples.chosen[name].columns || inferred_options.contains_key(PARTITION) {
                samples.released.entry(name.to_owned()).or_insert(old);
            }
        }
        samples.chosen.entry(name.to_owned()).and_modify(|chosen| chosen.options = inferred_options);
        Ok(columns)
    }

    /// The chosen `columns` of table `name`, with the types to which its records have made them grow.
    pub(super) fn grown_columns(&self, name: &str, columns: Columns) -> Result<Columns> {
        let Some(grown) = self.choices.known_tables.get(name) else { return Ok(columns) };
        let wider = merged(&Fields::from(columns), &grown.schema.fields(), Growth::TypesOnly);
        let wider = Vec::from_iter(wider.iter().map(|column| Field::clone(column)));
        let nodes = stored::encode(&wider)?;
        self.samples.borrow_mut().chosen.entry(name.to_owned()).and_modify(|chosen| chosen.columns = nodes);
        Ok(wider)
    }

    /// Fails if the target `name` exists with other `columns`, and further inferred ones may be the cause. The definition is then planned
    /// without those.
    pub(super) fn check_existing_target(
        &self,
        name: &str,
        columns: &[Field],
        options: &Options,
        connectors: &dyn Connectors,
    ) -> Result<()> {
        let option =
            |wanted: &str| options.all().find(|(name, _)| *name == wanted).map_or("", |(_, option)| &option.text);
        let is_replaced =
            option("connector") == "file" && (!option("path").ends_with('/') || option("sink.overwrite") == "true");
        if is_replaced || self.samples.borrow().released.is_empty() {
            return Ok(());
        }
        let existing = sample(options, RECORDS, connectors)
            .and_then(|sample| infer(&sample, options, Mode::Lossless(&Usage::default())));
        let existing = existing.map(|(columns, _)| columns).unwrap_or_default();
        let has_types = format_name(options).is_none_or(|format| format == "parquet" || format.contains("avro"));
        let kind = |field: &Field| [field.data_type().is_integer(), field.data_type().is_temporal()];
        let is_there = |column: &&Field| {
            existing.iter().any(|old| same_name(old.name(), column.name()) && (!has_types || kind(old) == kind(column)))
        };
        match columns.iter().find(|column| !existing.is_empty() && !is_there(column)) {
            Some(column) => {
                Err(Error::invalid(format!("table \"{name}\" exists without such a column \"{}\"", column.name())))
            }
            None => Ok(()),
        }
    }
}

/// `columns` in the order of the `old` ones, of which none is lost, and then the further ones. `INSERT … SELECT *` goes by position.
fn in_order_of(old: &[Field], mut columns: Columns) -> Columns {
    let mut take = |field: &Field| {
        let index = columns.iter().position(|own| own.name() == field.name());
        index.map_or_else(|| field.clone(), |index| columns.remove(index))
    };
    let mut ordered = Vec::from_iter(old.iter().map(&mut take));
    ordered.append(&mut columns);
    ordered
}
