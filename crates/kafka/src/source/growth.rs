//! Finds out when records have outgrown the inferred columns of their table, before any of their values is lost.
//!
//! The table of a mirror follows every new field, name and type. Any other table only widens its types, and only where the registry has.

use crate::record::{VALUE_INCLUDE, value_prefix};
use arrow::array::BinaryArray;
use arrow::datatypes::{Field, Fields};
use highwater_connector::registry::{ID, id_text};
use highwater_connector::schema_change::TableSchema;
use highwater_connector::{OptionText, Options, Table};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_format::Format;
use highwater_format::declared::{has_inferred_columns, with_names};
use highwater_format::inference::Subject;
use highwater_format::inference::following::{FIELDS_MAX, field_count, follow_subject, follow_values, type_tag};
use highwater_format::inference::growth::{Growth, merged, plain};
use std::collections::HashSet;
use std::sync::Mutex;

/// Limit of the types that are remembered. Damaged records may seem to have any number.
const TAGS_MAX: usize = 10_000;

/// The inferred columns of a table.
pub(super) struct InferredTable {
    /// The columns that are only in the key, and those of the value.
    keys: Fields,
    values: Fields,
    primary_key: Vec<usize>,
    is_mirrored: bool,
    /// The format of the values, the prefix of its options, and all options except the one that pins a schema.
    format: Format,
    prefix: &'static str,
    options: Vec<(String, OptionText)>,
    /// The [tags](type_tag) of the types that are known to fit.
    fitting: Mutex<HashSet<Vec<u8>>>,
}

impl InferredTable {
    /// None if the columns of `table` cannot grow.
    pub(super) fn of(table: &Table, is_mirrored: bool) -> Result<Option<Self>> {
        if !has_inferred_columns(&table.schema) {
            return Ok(None);
        }
        let prefix = value_prefix(&table.options);
        let format = table.options.topic_format(prefix)?;
        let named = with_names(&table.schema);
        let has_key_columns = is_mirrored && table.options.text_if_given(&VALUE_INCLUDE).is_some();
        let physical = (0..named.fields().len()).filter(|column| !table.metadata.contains_key(column));
        let (keys, values): (Vec<usize>, _) =
            physical.partition(|column| has_key_columns && table.primary_key.contains(column));
        let [keys, values] =
            [keys, values].map(|columns| plain(&columns.iter().map(|own| named.field(*own).clone()).collect()));
        let pin = ID.under(prefix).name;
        let options = table.options.all().filter(|(name, _)| *name != pin);
        Ok((is_mirrored || format.registry().is_some()).then(|| InferredTable {
            keys,
            values,
            primary_key: table.primary_key.clone(),
            is_mirrored,
            format,
            prefix,
            options: options.map(|(name, option)| (name.to_owned(), option.clone())).collect(),
            fitting: Mutex::default(),
        }))
    }

    /// The definition that the `records` of `topic` need, unless the table has it. Those with the indexes `bad` could not be read, and
    /// some may `have_new_fields`.
    pub(super) fn outgrown_by(
        &self,
        topic: &str,
        records: &BinaryArray,
        bad: &[usize],
        has_new_fields: bool,
    ) -> Result<Option<TableSchema>> {
        let unchecked = self.unchecked_types(records);
        let (mut values, mut id) = (self.values.clone(), None);
        if !unchecked.is_empty() {
            (values, id) = self.follow_registry(topic, &unchecked)?;
        }
        if self.is_mirrored && self.format.is_json() && (has_new_fields || !bad.is_empty()) {
            // One wrong value hides the wider ones of its field, so bad records are looked at alone, too.
            let all = Vec::from_iter(records.iter().flatten());
            for sample in bad.iter().map(|index| vec![records.value(*index)]).chain([all]) {
                values = follow_values(&values, &sample, &self.format).unwrap_or(values);
            }
        }
        if values == self.values {
            let mut fitting = lock(&self.fitting);
            let room = TAGS_MAX.saturating_sub(fitting.len());
            fitting.extend(unchecked.iter().take(room).map(|record| type_tag(record, &self.format).to_vec()));
            return Ok(None);
        }
        if self.is_mirrored && field_count(&values) > FIELDS_MAX.max(field_count(&self.values)) {
            return Err(Error::data(format!("its records have more than {FIELDS_MAX} different fields"))
                .help("if the keys of an object are data, name its column in 'text-columns'"));
        }
        let columns = Vec::from_iter(self.keys.iter().chain(&values).map(|column| Field::clone(column)));
        let mut schema = TableSchema::of_inferred(&columns);
        if self.is_mirrored {
            schema.key = self.primary_key.iter().map(|column| columns[*column].name().clone()).collect();
            schema.options.extend(id.map(|id| (ID.under(self.prefix).name.into_owned(), id)));
        }
        Ok(Some(schema))
    }

    /// One of `records` for each of their types in the registry that is not known to fit.
    fn unchecked_types<'a>(&self, records: &'a BinaryArray) -> Vec<&'a [u8]> {
        if self.format.registry().is_none() {
            return Vec::new();
        }
        let fitting = lock(&self.fitting);
        let (mut seen, mut last) = (HashSet::new(), None);
        let is_unchecked = |record: &&'a [u8]| {
            let tag = type_tag(record, &self.format);
            last.replace(tag) != Some(tag) && !tag.is_empty() && !fitting.contains(tag) && seen.insert(tag)
        };
        records.iter().flatten().filter(is_unchecked).collect()
    }

    /// The columns for `records` and the newest version of their subject, and the id of that version.
    fn follow_registry(&self, topic: &str, records: &[&[u8]]) -> Result<(Fields, Option<String>)> {
        let registry_of = |format: Format| format.with_topic(topic, "value").registry().expect("records have types");
        let former = Subject::find(&registry_of(self.format.clone()), records)?;
        if !self.is_mirrored {
            let widen = |columns, written| merged(&columns, &plain(written), Growth::TypesOnly);
            return Ok((former.written.iter().fold(self.values.clone(), widen), None));
        }
        // A client keeps the versions that it has seen, so this takes a new one.
        let registry = registry_of(Options::new(self.options.clone()).topic_format(self.prefix)?);
        let newest = Subject::find(&registry, records)?;
        Ok((follow_subject(&self.values, &former, &newest), newest.id.map(|id| id_text(&registry, id))))
    }
}
