//! Recognizes a field in another version of its schema: in Protobuf by its number, and in Avro by its name or an alias.

use crate::declared::{parts, with_parts};
use arrow::datatypes::{DataType, Field, Fields};

const NUMBER_KEY: &str = "highwater.number";
const ALIASES_KEY: &str = "highwater.aliases";

/// `field` with its number in a Protobuf message.
pub(crate) fn with_number(mut field: Field, number: u32) -> Field {
    field.metadata_mut().insert(NUMBER_KEY.to_owned(), number.to_string());
    field
}

/// `field` with its `aliases` in an Avro record.
pub(crate) fn with_aliases(mut field: Field, aliases: &[String]) -> Field {
    if !aliases.is_empty() {
        field.metadata_mut().insert(ALIASES_KEY.to_owned(), aliases.join("\n"));
    }
    field
}

/// The field of `version` that is `field` of another version.
pub(crate) fn counterpart<'a>(field: &Field, version: &'a Fields) -> Option<&'a Field> {
    let mut fields = version.iter().map(AsRef::as_ref);
    if let Some(number) = field.metadata().get(NUMBER_KEY) {
        return fields.find(|other: &&Field| other.metadata().get(NUMBER_KEY) == Some(number));
    }
    let has_alias = |one: &Field, other: &Field| {
        one.metadata().get(ALIASES_KEY).is_some_and(|aliases| aliases.lines().any(|alias| alias == other.name()))
    };
    let namesake = fields.clone().find(|other| other.name() == field.name());
    namesake.or_else(|| fields.find(|other| has_alias(other, field) || has_alias(field, other)))
}

/// The `written` fields under the names that they have in the `reader` schema, at all depths.
pub(crate) fn as_read(written: &Fields, reader: &Fields) -> Fields {
    let rename = |field: &Field| match counterpart(field, reader) {
        Some(own) => Some(Field::new(own.name(), type_as_read(field.data_type(), own.data_type()), true)),
        // The reader has given its name to another field.
        None => reader.find(field.name()).is_none().then(|| field.clone()),
    };
    written.iter().filter_map(|field| rename(field)).collect()
}

fn type_as_read(written: &DataType, reader: &DataType) -> DataType {
    match (written, reader) {
        (DataType::Struct(own), DataType::Struct(other)) if !parts(written).is_empty() => {
            DataType::Struct(as_read(own, other))
        }
        (DataType::List(_), DataType::List(_)) | (DataType::Map(..), DataType::Map(..)) => {
            let pairs = parts(written).into_iter().zip(parts(reader));
            with_parts(written, pairs.map(|(own, other)| type_as_read(own.data_type(), other.data_type())).collect())
        }
        _ => written.clone(),
    }
}
