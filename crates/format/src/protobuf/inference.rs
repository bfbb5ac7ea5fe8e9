//! The columns that follow from a message type: for each field, a type as which all its values are read.

use super::resolution::{Resolution, has_stable_numbers};
use super::values::{DATE, DECIMAL, TIME};
use super::{DEPTH_MAX, Declarations, DeclaredMessage, TIMESTAMP, json, one_type, place_of, wrapped};
use crate::column_mapping::warn_not_inferred;
use crate::conversion::path_of;
use crate::field_identity::with_number;
use crate::schemas::RegisteredSchema;
use crate::schemas::encryption::TaggedField;
use arrow::datatypes::{DataType, Field, Fields, TimeUnit};
use highwater_core::batch::variant::variant_type;
use highwater_core::error::{Error, Result};
use prost_reflect::{FieldDescriptor, Kind, MapKey, MessageDescriptor, Value};

/// Limit of the fields at all depths. A message type may be used many times, so a short schema can have any number.
const FIELDS_MAX: usize = 10_000;

/// The columns of `message`. Recursive fields are left out, with a warning.
///
/// # Errors
/// If it has too many fields.
pub fn declared_columns(message: &DeclaredMessage) -> Result<Fields> {
    columns_of(&message.descriptor)
}

/// The name and the columns of the message type in `schema` whose indexes `body` begins with.
pub(crate) fn written_message(schema: &RegisteredSchema, body: &[u8]) -> Result<(String, Fields)> {
    let message = written_descriptor(schema, body)?;
    Ok((message.full_name().to_owned(), columns_of(&message)?))
}

/// The message type in `schema` whose indexes `body` begins with.
pub(crate) fn written_descriptor(schema: &RegisteredSchema, body: &[u8]) -> Result<MessageDescriptor> {
    let declarations = Declarations::of(schema)?;
    place_of(body).and_then(|(place, _)| declarations.message(&place)).map_err(Error::data)
}

/// The fields of `message`, with the tags in their options.
pub(crate) fn tagged_fields(message: &MessageDescriptor) -> Vec<TaggedField<MessageDescriptor>> {
    let tagged = message.fields().map(|field| {
        let tags = field_meta(&field, "tags");
        let tags = tags.iter().filter_map(Value::as_list).flatten().filter_map(Value::as_str);
        TaggedField {
            names: vec![field.name().to_owned()],
            tags: tags.map(str::to_owned).collect(),
            records: Vec::from_iter(field.kind().as_message().cloned()),
        }
    });
    tagged.collect()
}

/// The columns of the message type `name` in `schema`, or of its first one if the name is empty.
pub(crate) fn named_message(schema: &RegisteredSchema, name: &str) -> Result<Option<Fields>> {
    let file = Declarations::of(schema)?.file;
    let message = if name.is_empty() { file.messages().next() } else { file.parent_pool().get_message_by_name(name) };
    message.as_ref().map(columns_of).transpose()
}

fn columns_of(message: &MessageDescriptor) -> Result<Fields> {
    let mut inference = Inference::default();
    let fields = inference.fields(message, "");
    if inference.count > FIELDS_MAX {
        let name = message.full_name();
        return Err(Error::invalid(format!(
            "message \"{name}\" has more than {FIELDS_MAX} fields, nested ones included"
        )));
    }
    inference.left_out.iter().for_each(|(path, name)| warn_not_inferred(path, name));
    Ok(fields)
}

#[derive(Default)]
struct Inference {
    /// The messages around the current field.
    open: Vec<MessageDescriptor>,
    count: usize,
    /// The path and the message type of each field without a column.
    left_out: Vec<(String, String)>,
}

impl Inference {
    fn fields(&mut self, message: &MessageDescriptor, path: &str) -> Fields {
        self.open.push(message.clone());
        self.count += message.fields().len();
        let column = |field: FieldDescriptor| {
            let data_type = self.field_type(&field, &path_of(path, field.name()))?;
            let column = Field::new(field.name(), data_type, true);
            Some(if has_stable_numbers(message) { with_number(column, field.number()) } else { column })
        };
        let fields = message.fields().filter_map(column).collect();
        self.open.pop();
        fields
    }

    fn field_type(&mut self, field: &FieldDescriptor, path: &str) -> Option<DataType> {
        match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                let key = Field::new("key", self.value_type(&entry.map_entry_key_field(), path)?, false);
                let value = Field::new("value", self.value_type(&entry.map_entry_value_field(), path)?, true);
                Some(Field::new_map("", "entries", key, value, false, true).data_type().clone())
            }
            _ if field.is_list() => Some(DataType::new_list(self.value_type(field, path)?, true)),
            _ => self.value_type(field, path),
        }
    }

    /// The type of one value of `field`.
    fn value_type(&mut self, field: &FieldDescriptor, path: &str) -> Option<DataType> {
        let message = match field.kind() {
            Kind::Message(message) if wrapped(&message).is_none() => message,
            scalar => return one_type(&scalar, None, 0, Resolution::Read(None)).ok(),
        };
        Some(match message.full_name() {
            TIMESTAMP => DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into())),
            DATE => DataType::Date32,
            TIME => DataType::Time64(TimeUnit::Microsecond),
            DECIMAL => DataType::Decimal128(38, decimal_scale(field).unwrap_or(18)),
            _ if json::is_json(&message) => variant_type(),
            name => {
                // the reader counts a repeated message as two levels
                let has_room = 2 * self.open.len() < DEPTH_MAX && self.count <= FIELDS_MAX;
                let fields = if has_room && !self.open.contains(&message) {
                    self.fields(&message, path)
                } else {
                    Fields::empty()
                };
                if fields.is_empty() {
                    self.left_out.push((path.to_owned(), name.to_owned()));
                    return None;
                }
                DataType::Struct(fields)
            }
        })
    }
}

/// The scale that Kafka Connect notes in the options of a decimal `field`.
fn decimal_scale(field: &FieldDescriptor) -> Option<i8> {
    let parameters = field_meta(field, "params")?;
    let scale = parameters.as_map()?.get(&MapKey::String("scale".into()))?.as_str()?;
    scale.parse().ok().filter(|scale| (0..=38).contains(scale))
}

/// The member `name` of the option in which Confluent's tools describe `field`.
fn field_meta(field: &FieldDescriptor, name: &str) -> Option<Value> {
    let extension = field.parent_pool().get_extension_by_name("confluent.field_meta")?;
    let options = field.options();
    let meta = options.get_extension(&extension);
    Some(meta.as_message()?.get_field_by_name(name)?.into_owned())
}
