//! The columns beyond a table's first sample: those beside metadata, of a subject, of further topics, and of directories.
//!
//! A table that a checkpoint has read without storing its columns gets none of them, because its state has none.

use super::{Columns, PARTITION, RECORDS, context, format_name, stored};
use crate::session::Session;
use arrow::datatypes::{Field, Fields};
use highwater_connector::{CONNECTOR, Completion, Options};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::declared::same_name;
use highwater_format::inference::growth::{Growth, merged};
use highwater_plan::{Connectors, Old};

/// The [input](highwater_plan::InferredColumns::input) of an entry which only says that a table of a database or a lake gets its columns
/// beside its metadata.
const BESIDE_METADATA: &str = "beside metadata";

impl Session<'_> {
    /// True if table `name`, which declares only metadata, gets further columns.
    pub(super) fn infers_beside_metadata(&mut self, name: &str) -> bool {
        if self.choices.released_tables.contains(name) {
            self.warnings.push(format!(
                "table \"{name}\" has only its metadata, as when its checkpoint was taken: declare the columns of its records to read them"
            ));
            return false;
        }
        let none = stored::inferred_columns(BESIDE_METADATA, &[]).expect("there is no type to refuse");
        self.choices.columns.insert(name.to_owned(), none);
        true
    }

    /// Chooses no columns for table `name`, which has metadata, because inferring them has failed with `error`.
    pub(super) fn keep_only_metadata(&mut self, name: &str, input: &str, error: &Error) -> Result<Columns> {
        self.warnings.push(format!(
            "table \"{name}\" has only its metadata, because its other columns cannot be inferred: {error}"
        ));
        self.choose_columns(name, input, Vec::new())
    }

    /// Chooses the columns of table `name`, whose first sample has given the `sampled` ones.
    pub(super) fn choose_complete_columns(
        &mut self,
        name: &str,
        input: &str,
        sampled: Result<Columns>,
        options: &Options,
        connectors: &dyn Connectors,
    ) -> Result<Columns> {
        let is_restored = self.catalog.rules.has(Old::LossyInference)
            || self.has_only_lossy_types()
            || self.choices.released_tables.contains(name);
        let is_kept = sampled.is_ok() && is_restored;
        let is_unreachable = sampled.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unavailable);
        let connector =
            options.text(&CONNECTOR).and_then(|name| connectors.find(name)).filter(|_| !is_kept && !is_unreachable);
        let records = self.settings.inference_sample.unwrap_or(RECORDS);
        let completion = connector.map(|connector| connector.complete_sample(options, records, &context()));
        let Completion { sample, options: mut inferred_options } = match completion {
            Some(Err(error)) if sampled.is_ok() && error.kind() != ErrorKind::Unavailable => Completion::default(),
            completion => completion.transpose()?.unwrap_or_default(),
        };
        let is_json = format_name(options).is_some_and(|format| format.contains("json"));
        let complete = match (sample.map(|sample| self.columns_of_sample(sample, options, name)), sampled) {
            (Some(Ok(columns)), Ok(first)) if is_json => in_order_of(&first, columns),
            (Some(Ok(columns)), _) | (_, Ok(columns)) => columns,
            (Some(Err(error)), _) | (None, Err(error)) => return Err(error),
        };
        let is_column = |directory: &str| complete.iter().any(|column| same_name(column.name(), directory));
        inferred_options.retain(|option, text| option != PARTITION || !text.split(';').all(is_column));

        self.note_rich_types(&complete, options);
        let columns = self.choose_columns(name, input, complete)?;
        let mut samples = self.samples.borrow_mut();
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
}

/// `columns` in the order of the `first` ones, of which none is lost, and then the further ones. `INSERT … SELECT *` goes by position.
fn in_order_of(first: &[Field], mut columns: Columns) -> Columns {
    let mut take = |field: &Field| {
        let index = columns.iter().position(|own| own.name() == field.name());
        index.map_or_else(|| field.clone(), |index| columns.remove(index))
    };
    let mut ordered = Vec::from_iter(first.iter().map(&mut take));
    ordered.append(&mut columns);
    ordered
}
