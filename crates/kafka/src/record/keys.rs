//! Makes sure that a tombstone, which has only its key, finds the row that came from a value.
//!
//! [`JsonKeys`] reads the forms that producers give a key in JSON. Any other difference between keys and values is found by [`KeyCheck`].

use arrow::array::{Array, ArrayRef, BinaryArray};
use arrow::datatypes::SchemaRef;
use arrow::util::display::array_value_to_string;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_format::declared::{DeclaredField, same_name};
use highwater_format::json_scan::{Scanner, unquoted};
use highwater_format::schemas::without_schema_id;
use highwater_format::{BadRecord, Decode, Format};
use serde_json::Value;
use std::borrow::Cow;
use tracing::warn;

/// Number of records of each poll whose key is compared with their value. To compare all would decode each record twice.
pub(super) const SAMPLES: usize = 4;

const ADVICE: &str = "set 'key.format' and 'key.fields' to match how keys are written, or read the key's columns only from there: 'value.fields-include' = 'EXCEPT_KEY'";

/// Decodes keys that are an object of their columns or the value of their only column, with or without Kafka Connect's envelope.
pub(super) struct JsonKeys {
    objects: Box<dyn Decode>,
    /// The declared names of all columns of the key.
    names: Vec<String>,
    /// True if a key is the text of its column, as in `raw`, unless it is an object of that column or an envelope.
    is_text: bool,
    /// True if keys begin with a schema id.
    is_framed: bool,
}

impl JsonKeys {
    /// Makes a decoder for the columns `columns` of `schema`. `format` is JSON.
    pub(super) fn new(format: &Format, schema: &SchemaRef, columns: &[usize], is_text: bool) -> Result<Self> {
        let names = schema.fields().iter().map(|field| DeclaredField::of(field).name).collect();
        Ok(JsonKeys {
            objects: format.decoder(schema, columns)?,
            names,
            is_text,
            is_framed: format.registry().is_some(),
        })
    }

    /// `key` as an object of its columns; none if it is one already, or is left to the decoder to refuse.
    fn rewrite(&self, key: &[u8]) -> Option<String> {
        let key = std::str::from_utf8(key).ok()?;
        let mut has_column = false;
        let mut has_schema = false;
        let mut payload = None;
        let scanned = Scanner::new(key).object(|name, value| {
            let name = unquoted(name)?;
            has_column |= self.names.iter().any(|column| same_name(column, &name));
            has_schema |= name == "schema";
            payload = payload.or((name == "payload").then_some(value));
            Ok(())
        });
        let value = match payload.filter(|_| has_schema && scanned.is_ok()) {
            _ if has_column && scanned.is_ok() => return None,
            Some(payload) if payload.starts_with('{') => return Some(payload.to_owned()),
            Some(payload) => Cow::Borrowed(payload),
            None if self.is_text => Cow::Owned(Value::from(key).to_string()),
            None => Cow::Borrowed(Some(key).filter(|key| is_scalar(key))?),
        };
        let [name] = self.names.as_slice() else { return None };
        Some(format!("{{{}:{value}}}", Value::from(name.as_str())))
    }
}

impl Decode for JsonKeys {
    fn prepare(&mut self, keys: &BinaryArray) -> Result<()> {
        self.objects.prepare(keys)
    }

    fn decode(&mut self, keys: &BinaryArray) -> Result<Batch, BadRecord> {
        let objects = keys.iter().map(|key| {
            let key = key?;
            let text = if self.is_framed { without_schema_id(key) } else { key };
            let prefix = &key[..key.len() - text.len()];
            Some(
                self.rewrite(text)
                    .map_or(Cow::Borrowed(key), |object| Cow::Owned([prefix, object.as_bytes()].concat())),
            )
        });
        let objects: BinaryArray = objects.collect();
        self.objects.decode(&objects)
    }
}

/// True if `text` is one JSON value other than an object or an array.
fn is_scalar(text: &str) -> bool {
    let mut scanner = Scanner::new(text);
    scanner.value().is_ok_and(|value| !value.starts_with(['{', '['])) && scanner.peek().is_none()
}

/// Compares the PRIMARY KEY in the keys of a partition's records with that in their values.
///
/// If they differ at least as often as they agree, the table misreads the keys, and a tombstone would delete nothing or another row. That
/// is an error of the definition, so `on_error` does not apply. Rows are right until the first tombstone, so only that ends the run.
pub(super) struct KeyCheck {
    /// Both decode the columns of the PRIMARY KEY.
    keys: Box<dyn Decode>,
    values: Box<dyn Decode>,
    /// The number of samples that agree, less the number of those that differ.
    balance: i64,
    /// The first difference.
    example: Option<String>,
}

impl KeyCheck {
    pub(super) fn new(keys: Box<dyn Decode>, values: Box<dyn Decode>) -> Self {
        KeyCheck { keys, values, balance: 0, example: None }
    }

    /// Checks a poll. `samples` has index and key of some of its `values`. The error comes with the index of its record.
    pub(super) fn check(&mut self, values: &BinaryArray, samples: &[(usize, Vec<u8>)]) -> Result<(), (usize, Error)> {
        for (index, key) in samples {
            self.compare(key, &values.slice(*index, 1)).map_err(|error| (*index, error))?;
        }
        let Some(example) = self.example.as_ref().filter(|_| self.balance <= 0) else { return Ok(()) };
        let Some(tombstone) = values.iter().position(|value| value.is_none()) else { return Ok(()) };
        let error = format!("a tombstone cannot find its row, because keys and values disagree: {example}");
        Err((tombstone, Error::data(error).help(ADVICE)))
    }

    fn compare(&mut self, key: &[u8], value: &BinaryArray) -> Result<()> {
        let key = BinaryArray::from_iter_values([key]);
        self.keys.prepare(&key).map_err(|error| error.within("the key"))?;
        self.values.prepare(value)?;
        // a bad value is reported when its row is decoded
        let Ok(in_value) = self.values.decode(value) else { return Ok(()) };
        if in_value.columns().iter().any(|column| column.is_null(0)) {
            return Ok(());
        }
        let in_key = self.keys.decode(&key);
        if in_key.as_ref().is_ok_and(|in_key| in_key.columns() == in_value.columns()) {
            self.balance += 1;
            return Ok(());
        }
        self.balance -= 1;
        self.example.get_or_insert_with(|| {
            let in_key = match in_key {
                Ok(in_key) => format!("is read as {}", describe(&in_key)),
                Err(bad) => format!("cannot be read ({})", bad.reason),
            };
            let example = format!("the key of the row with {} {in_key}", describe(&in_value));
            warn!("kafka: a tombstone would not find its row: {example}; {ADVICE}");
            example
        });
        Ok(())
    }
}

/// The only row of `key`, for messages: `id = '7', day = NULL`.
fn describe(key: &Batch) -> String {
    let value = |column: &ArrayRef| match array_value_to_string(column, 0) {
        Ok(text) if column.is_valid(0) => format!("'{text}'"),
        _ => "NULL".to_owned(),
    };
    let columns = key.schema_ref().fields().iter().zip(key.columns());
    columns.map(|(field, column)| format!("{} = {}", field.name(), value(column))).collect::<Vec<_>>().join(", ")
}
