//! The layout of rows in Redis: the template of their keys, and the columns and the type of their values.

use super::client::describe_key;
use super::overlaps::{Piece, Shape, find_overlap};
use super::{FIELDS, KEY, TYPE};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BinaryBuilder};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use highwater_connector::formats::FORMAT;
use highwater_connector::{Options, Table};
use highwater_core::batch::{batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_format::Format;
use highwater_format::declared::{DeclaredField, column_called};
use std::sync::Arc;

/// The layout of a table.
pub(super) struct Layout {
    pub(super) key: KeyTemplate,
    /// The columns of a value, by index into the table's.
    pub(super) columns: Vec<usize>,
    /// Schema of the value columns.
    pub(super) schema: SchemaRef,
    /// Declared names of the value columns, used as the field names of a hash.
    pub(super) names: Vec<String>,
    /// The format of a string; none for a hash.
    pub(super) format: Option<Format>,
}

impl Layout {
    pub(super) fn read(table: &Table) -> Result<Self> {
        let options = &table.options;
        let key = KeyTemplate::parse(options.required(&KEY)?, &table.schema).map_err(|reason| {
            options.wrong(&KEY, reason).help("write one such as 'orders:{id}'; a plain brace is written twice")
        })?;
        let prefix = if options.has_format("value.") { "value." } else { "" };
        let format = (options.choice(&TYPE)? == "string").then(|| options.format(prefix)).transpose()?;
        // the subject in a schema registry is named after the table
        let format = format.map(|format| format.with_topic(&table.name, "value"));
        if format.as_ref().is_some_and(Format::changes) {
            return Err(options.wrong(FORMAT.under(prefix), "a Redis value cannot use a changelog format"));
        }
        let with_key =
            options.if_given(&FIELDS, Options::choice)?.map_or(format != Some(Format::Raw), |fields| fields == "ALL");
        let columns = (0..table.schema.fields().len()).filter(|column| with_key || !key.columns.contains(column));
        let columns: Vec<usize> = columns.collect();
        if columns.is_empty() {
            return Err(options
                .wrong(&KEY, "no column is left for the value")
                .help("write 'value.fields-include' = 'ALL'"));
        }
        let schema = Arc::new(table.schema.project(&columns).map_err(from_arrow)?);
        let names = schema.fields().iter().map(|field| DeclaredField::of(field).name).collect();
        Ok(Layout { key, columns, schema, names, format })
    }
}

/// A template such as `orders:{id}`.
#[derive(Default)]
pub(super) struct KeyTemplate {
    /// The columns in the template, by index into the table's, each once.
    pub(super) columns: Vec<usize>,
    fields: Vec<FieldRef>,
    /// Texts, each with the index into `columns` of the value that follows it.
    parts: Vec<(String, usize)>,
    suffix: String,
}

impl KeyTemplate {
    fn parse(mut text: &str, schema: &Schema) -> Result<Self, String> {
        let mut template = KeyTemplate::default();
        while let Some(at) = text.find(['{', '}']) {
            let (brace, rest) = (&text[at..=at], &text[at + 1..]);
            template.suffix.push_str(&text[..at]);
            if let Some(rest) = rest.strip_prefix(brace) {
                template.suffix.push_str(brace);
                text = rest;
                continue;
            }
            let (name, rest) = rest.split_once('}').filter(|_| brace == "{").ok_or("its braces are not in pairs")?;
            template.push_column(name, schema)?;
            text = rest;
        }
        template.suffix.push_str(text);
        match template.columns.is_empty() {
            true => Err("it has no {column} placeholder, so all rows would have the same key".into()),
            false => Ok(template),
        }
    }

    fn push_column(&mut self, name: &str, schema: &Schema) -> Result<(), String> {
        let column = column_called(schema, name).ok_or_else(|| format!("the table has no column '{name}'"))?;
        if self.suffix.is_empty() && !self.parts.is_empty() {
            return Err(format!("there is no separator before {{{name}}}, so different rows may have the same key"));
        }
        let place = self.columns.iter().position(|other| *other == column).unwrap_or(self.columns.len());
        if place == self.columns.len() {
            self.columns.push(column);
            self.fields.push(Arc::clone(&schema.fields()[column]));
        }
        self.parts.push((std::mem::take(&mut self.suffix), place));
        Ok(())
    }

    /// The key of each row, from the `values` of the template's columns; NULL where one of them is.
    pub(super) fn keys(&self, values: &[ArrayRef]) -> Result<BinaryArray> {
        Ok(self.fill(&texts(&self.fields, values)?))
    }

    /// As [`KeyTemplate::keys`], but refuses a row whose key could also be that of another.
    pub(super) fn distinct_keys(&self, values: &[ArrayRef]) -> Result<BinaryArray> {
        let values = texts(&self.fields, values)?;
        let keys = self.fill(&values);
        if self.columns.len() == 1 {
            return Ok(keys);
        }

        let shape = |place: usize| Shape::of(self.fields[place].data_type());
        let pieces = self.parts.iter().map(|(text, place)| Piece {
            separator: text.as_bytes(),
            shape: shape(*place),
            value: &[],
        });
        let mut pieces = Vec::from_iter(pieces);
        for (row, key) in keys.iter().enumerate() {
            let Some(key) = key else { continue };
            for (piece, (_, place)) in pieces.iter_mut().zip(&self.parts) {
                piece.value = values[*place].value(row);
            }
            if let Some(index) = find_overlap(&pieces, &key[..key.len() - self.suffix.len()]) {
                let name = DeclaredField::of(&self.fields[self.parts[index].1]).name;
                let separator = &self.parts[index + 1].0;
                return Err(Error::data(format!(
                    "{} could also be that of another row, because column \"{name}\" contains the separator '{separator}'",
                    describe_key(key)
                ))
                .help("in 'key', put that column last or follow it with a separator that it cannot contain; or encode it in the query"));
            }
        }
        Ok(keys)
    }

    fn fill(&self, values: &[BinaryArray]) -> BinaryArray {
        let (mut keys, mut key) = (BinaryBuilder::new(), Vec::new());
        for row in 0..values[0].len() {
            key.clear();
            for (text, place) in &self.parts {
                key.extend_from_slice(text.as_bytes());
                key.extend_from_slice(values[*place].value(row));
            }
            key.extend_from_slice(self.suffix.as_bytes());
            keys.append_option(values.iter().all(|column| column.is_valid(row)).then_some(&key));
        }
        keys.finish()
    }
}

/// The values of `columns` as they are stored in a key or a hash: bytes as they are, nested values as JSON, others as text.
pub(super) fn texts(fields: &[FieldRef], columns: &[ArrayRef]) -> Result<Vec<BinaryArray>> {
    let text = |(field, column): (&FieldRef, &ArrayRef)| match column.data_type() {
        DataType::Binary => Ok(column.as_binary::<i32>().clone()),
        nested if nested.is_nested() => json(field, column),
        _ => Ok(cast(column, &DataType::Utf8).map_err(from_arrow)?.as_string::<i32>().clone().into()),
    };
    fields.iter().zip(columns).map(text).collect()
}

fn json(field: &FieldRef, column: &ArrayRef) -> Result<BinaryArray> {
    let own = field.as_ref().clone().with_data_type(column.data_type().clone()).with_nullable(true);
    let schema = Arc::new(Schema::new(vec![own]));
    let rows = batch_of(Arc::clone(&schema), vec![Arc::clone(column)], column.len())?;
    let objects = Format::named("json")?.encoder(&schema)?.encode(&rows)?;
    let before = format!("{{{}:", serde_json::Value::from(DeclaredField::of(field).name));
    let value = |row| {
        let value = objects.value(row).strip_prefix(before.as_bytes()).and_then(|rest| rest.strip_suffix(b"}"));
        value.ok_or_else(|| Error::internal("a JSON object lacks its only field"))
    };
    (0..column.len()).map(|row| column.is_valid(row).then(|| value(row)).transpose()).collect()
}
