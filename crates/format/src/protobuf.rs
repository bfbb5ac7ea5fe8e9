//! `protobuf`: one message in each record, either bare or in Confluent's wire format.
//!
//! The message type comes from a `.proto` file or a descriptor set, or follows from the columns. In Confluent's format it comes from the
//! schema that the record names and the message's place in that schema's file. Fields become columns by their names in the reader schema;
//! their values are cast where nothing is lost. A field without a value is NULL if Protobuf can tell that it has none (`optional`, messages, `oneof`). Otherwise it has
//! its default: 0, `''`, false. `google.protobuf.Timestamp` is a TIMESTAMP, a wrapper such as `google.protobuf.Int64Value` is the value
//! that it wraps, an enumeration value is its name. If the column has that type, `confluent.type.Decimal` is a DECIMAL, `google.type.Date`
//! a DATE, `google.type.TimeOfDay` a TIME, and `google.protobuf.Struct` a STRING of JSON.
//!
//! Messages are decoded one by one: the library works from descriptors and returns values, which are gathered into columns here.

mod editions;
mod imports;
mod indexes;
pub mod inference;
mod json;
mod resolution;
mod values;
mod writing;

pub use writing::ProtobufEncoder;

use crate::column_mapping::{ColumnMapping, FROM_RECORDS, with_advice};
use crate::conversion::find;
use crate::messages::{decode_by_key, decode_grouped};
use crate::schemas::{Language, RegisteredSchema, Registry, SchemaCache, readers, split_schema_id, unsupported_schema};
use crate::{BadRecord, Decode, in_batches};
use arrow::array::{
    Array, ArrayRef, BinaryArray, BooleanArray, Float32Array, Float64Array, Int32Array, Int64Array, ListArray,
    MapArray, StringArray, StructArray, TimestampMicrosecondArray, UInt32Array, UInt64Array,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef, TimeUnit};
use highwater_core::batch::Batch;
use highwater_core::bundle;
use highwater_core::error::{Error, Result, nearest};
use highwater_core::text::decode;
use imports::{DirectoryResolver, MemoryResolver, compiled, is_built_in};
use indexes::Numbering;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, FileDescriptor, Kind, MapKey, MessageDescriptor, Value,
};
use resolution::Resolution;
use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use writing::declared;

/// Limit of nesting. Deeper messages are refused, because a message type may contain itself.
const DEPTH_MAX: usize = 32;

/// Settings of the format.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Settings {
    /// The message type, if it does not follow from the columns.
    pub message: Option<DeclaredMessage>,
    /// The schema registry, if messages name their schemas.
    pub registry: Option<Registry>,
}

/// A message type that is declared in a file, or that follows from the columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredMessage {
    descriptor: MessageDescriptor,
    /// The text of the `.proto` file that declares it; None if it came from a descriptor set.
    source: Option<String>,
    /// The names and texts of the files that it imports, directly or not, without the built-in ones. Each comes after its own imports.
    imports: Vec<(String, String)>,
}

impl DeclaredMessage {
    /// Reads message type `name`, or the only one, from file `path`. That is a `.proto` file, whose imports are searched in its folder and
    /// those above, or a descriptor set as `protoc --descriptor_set_out` writes it.
    pub fn read(path: &Path, name: Option<&str>) -> Result<Self> {
        let at = |error: Error| error.within(format!("file \"{}\"", path.display()));
        let bytes =
            bundle::read(path, path)?.map_err(|error| at(Error::invalid(format!("cannot read it: {error}"))))?;
        if path.extension().is_none_or(|extension| extension != "proto") {
            let pool = DescriptorPool::decode(bytes.as_slice())
                .map_err(|error| at(Error::invalid(format!("it is not a descriptor set: {error}"))))?;
            return Ok(DeclaredMessage {
                descriptor: message(pool.all_messages(), name).map_err(at)?,
                source: None,
                imports: Vec::new(),
            });
        }
        let source = decode(&bytes).map_err(at)?;
        let (pool, name_of_file) = compiled(&source, DirectoryResolver(path.to_owned())).map_err(at)?;
        let file = pool
            .get_file_by_name(name_of_file)
            .ok_or_else(|| Error::internal("a file that was compiled is not there"))?;
        let all: Vec<MessageDescriptor> = file.messages().flat_map(|message| with_children(&message)).collect();
        let imported = pool.files().filter(|other| *other != file && !is_built_in(other.name()));
        let directory = DirectoryResolver(path.to_owned());
        let text_of = |other: FileDescriptor| Some((other.name().to_owned(), directory.read(other.name()).ok()?));
        let imports = imported.filter_map(text_of).collect();
        Ok(DeclaredMessage { descriptor: message(all.into_iter(), name).map_err(at)?, source: Some(source), imports })
    }
}

/// `message` and the message types declared in it, outer ones first.
fn with_children(message: &MessageDescriptor) -> Vec<MessageDescriptor> {
    let inner = message.child_messages().filter(|inner| !inner.is_map_entry());
    [message.clone()].into_iter().chain(inner.flat_map(|inner| with_children(&inner))).collect()
}

/// The message type called `name` among `all`, or the only one if there is no name.
fn message(all: impl Iterator<Item = MessageDescriptor>, name: Option<&str>) -> Result<MessageDescriptor> {
    let all: Vec<MessageDescriptor> = all.filter(|message| !message.is_map_entry()).collect();
    let names = || all.iter().map(MessageDescriptor::full_name);
    let listed = || names().take(20).collect::<Vec<_>>().join(", ");
    match name {
        Some(name) => all.iter().find(|message| message.full_name() == name).cloned().ok_or_else(|| {
            let error = Error::invalid(format!("it has no message '{name}'"));
            error.help(match nearest(name, names()) {
                Some(near) => format!("did you mean '{near}'?"),
                None => format!("its messages are {}", listed()),
            })
        }),
        None => match all.as_slice() {
            [only] => Ok(only.clone()),
            [] => Err(Error::invalid("it has no message")),
            _ => Err(Error::invalid("it has several messages")
                .help(format!("add 'protobuf.message' with one of {}", listed()))),
        },
    }
}

/// Compiles the `.proto` text of `schema`. Also returns the name of its file in the pool.
fn compiled_text(schema: &RegisteredSchema) -> Result<(DescriptorPool, &'static str)> {
    compiled(&schema.text, MemoryResolver(schema.references.clone()))
}

/// The column type of a field. `wanted` is the type of the table's column: only the parts that it has are looked at.
fn column_type(
    field: &FieldDescriptor,
    wanted: Option<&DataType>,
    depth: usize,
    by: Resolution,
) -> Result<DataType, String> {
    if depth > DEPTH_MAX {
        return Err(format!("message \"{}\" is recursive", field.full_name()));
    }
    if let (true, Kind::Message(entry)) = (field.is_map(), field.kind()) {
        let (key, value) = (entry.map_entry_key_field(), entry.map_entry_value_field());
        let inner = match wanted {
            Some(DataType::Map(entries, _)) => match entries.data_type() {
                DataType::Struct(fields) => fields.get(1).map(|field| field.data_type()),
                _ => None,
            },
            _ => None,
        };
        let key = Field::new("key", column_type(&key, None, depth + 1, by)?, false);
        let value = Field::new("value", column_type(&value, inner, depth + 1, by)?, true);
        let entries = Field::new("entries", DataType::Struct(Fields::from(vec![key, value])), false);
        return Ok(DataType::Map(Arc::new(entries), false));
    }
    // a later version may have made the field repeated
    if field.is_list() || (by.is_reading() && matches!(wanted, Some(DataType::List(_)))) {
        let inner = match wanted {
            Some(DataType::List(item)) => Some(item.data_type()),
            _ => None,
        };
        let item = one_type(&field.kind(), inner, depth + 1, by)?;
        return Ok(DataType::List(Arc::new(Field::new_list_field(item, true))));
    }
    one_type(&field.kind(), wanted, depth, by)
}

/// The column type of one value of `kind`.
fn one_type(kind: &Kind, wanted: Option<&DataType>, depth: usize, by: Resolution) -> Result<DataType, String> {
    // Integers, booleans and enumerations have one encoding, so a later version may have replaced one by another.
    let wanted_as = wanted.filter(|_| by.is_reading());
    Ok(match kind {
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 if wanted_as == Some(&DataType::Boolean) => {
            DataType::Boolean
        }
        Kind::Bool | Kind::Enum(_) if wanted_as.is_some_and(DataType::is_numeric) => DataType::Int32,
        Kind::Double => DataType::Float64,
        Kind::Float => DataType::Float32,
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => DataType::Int32,
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => DataType::Int64,
        Kind::Uint32 | Kind::Fixed32 => DataType::UInt32,
        Kind::Uint64 | Kind::Fixed64 => DataType::UInt64,
        Kind::Bool => DataType::Boolean,
        Kind::String | Kind::Enum(_) => DataType::Utf8,
        Kind::Bytes => DataType::Binary,
        Kind::Message(message) if message.full_name() == TIMESTAMP => DataType::Timestamp(TimeUnit::Microsecond, None),
        Kind::Message(message) if wanted == Some(&DataType::Utf8) && json::is_json(message) => DataType::Utf8,
        Kind::Message(message) => match (values::value_type(message, wanted), wrapped(message)) {
            (Some(value), _) => value,
            (None, Some(inner)) => one_type(&inner.kind(), wanted, depth, by)?,
            (None, None) => DataType::Struct(row_type(message, wanted, depth + 1, by)?),
        },
    })
}

const TIMESTAMP: &str = "google.protobuf.Timestamp";

/// The field of a wrapper message such as `google.protobuf.Int64Value`; None for other messages.
fn wrapped(message: &MessageDescriptor) -> Option<FieldDescriptor> {
    let names = ["Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String", "Bytes"];
    let name = message.full_name().strip_prefix("google.protobuf.")?.strip_suffix("Value")?;
    names.contains(&name).then(|| message.get_field(1)).flatten()
}

/// The fields of `message` that the row type `wanted` has, or all fields if there is no `wanted`.
fn row_type(
    message: &MessageDescriptor,
    wanted: Option<&DataType>,
    depth: usize,
    by: Resolution,
) -> Result<Fields, String> {
    let named = |name: &str| match wanted {
        Some(DataType::Struct(fields)) => find(fields, name).map(|at| Some(fields[at].data_type())),
        _ => Some(None),
    };
    let column = |(name, field): (String, FieldDescriptor)| -> Option<Result<Field, String>> {
        Some(column_type(&field, named(&name)?, depth, by).map(|kind| Field::new(name, kind, true)))
    };
    by.fields(message).into_iter().filter_map(column).collect::<Result<Vec<_>, _>>().map(Fields::from)
}

/// The column of `field` in `messages`, which have the type `written`; NULL where there is no message.
fn column_of(
    messages: &[Option<&DynamicMessage>],
    written: &MessageDescriptor,
    field: &FieldDescriptor,
    kind: &DataType,
    by: Resolution,
) -> Result<ArrayRef, String> {
    let is_written = field.parent_message() == written;
    let is_wrapped = matches!(kind, DataType::List(_)) && !field.is_list();
    let has_presence = field.supports_presence();
    let value = |message: &DynamicMessage| {
        let is_set = || is_written && message.has_field(field);
        match () {
            () if is_wrapped => {
                Some(Value::List(Vec::from_iter(is_set().then(|| message.get_field(field).into_owned()))))
            }
            () if has_presence && !is_set() => None,
            () if is_written => Some(message.get_field(field).into_owned()),
            () => Some(Value::default_value_for_field(field)),
        }
    };
    let values: Vec<Option<Value>> = messages.iter().map(|message| message.and_then(value)).collect();
    let values: Vec<Option<&Value>> = values.iter().map(Option::as_ref).collect();
    array_of(&values, &field.kind(), kind, by)
}

/// Builds a column of type `to` from values. `kind` is their kind; for lists and maps, that of their elements.
fn array_of(values: &[Option<&Value>], kind: &Kind, to: &DataType, by: Resolution) -> Result<ArrayRef, String> {
    macro_rules! plain {
        ($array:ty, $get:ident) => {
            Arc::new(values.iter().map(|value| value.and_then(|value| value.$get())).collect::<$array>())
        };
    }
    Ok(match to {
        DataType::Map(entries, _) => {
            let (Kind::Message(entry), DataType::Struct(fields)) = (kind, entries.data_type()) else {
                return Err("a map without entries".into());
            };
            let mut sorted: Vec<(Value, &Value)> = Vec::new();
            let mut ends = vec![0_usize];
            for value in values {
                let mut own: Vec<(&MapKey, &Value)> =
                    value.and_then(|value| value.as_map()).into_iter().flatten().collect();
                own.sort_by_key(|(key, _)| *key);
                sorted.extend(own.into_iter().map(|(key, value)| (Value::from(key.clone()), value)));
                ends.push(sorted.len());
            }
            let keys: Vec<Option<&Value>> = sorted.iter().map(|(key, _)| Some(key)).collect();
            let inner: Vec<Option<&Value>> = sorted.iter().map(|(_, value)| Some(*value)).collect();
            let keys = array_of(&keys, &entry.map_entry_key_field().kind(), fields[0].data_type(), by)?;
            let inner = array_of(&inner, &entry.map_entry_value_field().kind(), fields[1].data_type(), by)?;
            let rows =
                StructArray::try_new(fields.clone(), vec![keys, inner], None).map_err(|error| error.to_string())?;
            let nulls = NullBuffer::from_iter(values.iter().map(Option::is_some));
            let offsets = OffsetBuffer::from_lengths(ends.windows(2).map(|pair| pair[1] - pair[0]));
            Arc::new(
                MapArray::try_new(Arc::clone(entries), offsets, rows, Some(nulls), false).map_err(|e| e.to_string())?,
            )
        }
        DataType::List(item) => {
            let lists = values.iter().map(|value| value.and_then(|value| value.as_list()).unwrap_or_default());
            let offsets = OffsetBuffer::from_lengths(lists.clone().map(<[Value]>::len));
            let inner: Vec<Option<&Value>> = lists.flatten().map(Some).collect();
            let inner = array_of(&inner, kind, item.data_type(), by)?;
            let nulls = NullBuffer::from_iter(values.iter().map(Option::is_some));
            Arc::new(ListArray::try_new(Arc::clone(item), offsets, inner, Some(nulls)).map_err(|e| e.to_string())?)
        }
        DataType::Timestamp(..) => {
            let micros = |value: &Value| -> Result<i64, String> {
                let part = |number| value.as_message().and_then(|message| message.get_field_by_number(number));
                let seconds = part(1).and_then(|value| value.as_i64()).unwrap_or_default();
                let nanos = part(2).and_then(|value| value.as_i32()).unwrap_or_default();
                let micros =
                    seconds.checked_mul(1_000_000).and_then(|micros| micros.checked_add(i64::from(nanos / 1000)));
                micros.ok_or_else(|| format!("{seconds} seconds are out of range for a timestamp"))
            };
            let all = values
                .iter()
                .map(|value| value.map(micros).transpose())
                .collect::<Result<TimestampMicrosecondArray, _>>();
            Arc::new(all?)
        }
        DataType::Decimal128(..) | DataType::Date32 | DataType::Time64(_) => values::array_of(values, to)?,
        to => match kind {
            Kind::Message(message) if *to == DataType::Utf8 && json::is_json(message) => json::array_of(values)?,
            Kind::Message(message) if wrapped(message).is_some() => {
                let inner: Vec<Option<Value>> = values
                    .iter()
                    .map(|value| {
                        value
                            .and_then(|value| value.as_message()?.get_field_by_number(1))
                            .map(|value| value.into_owned())
                    })
                    .collect();
                let inner: Vec<Option<&Value>> = inner.iter().map(Option::as_ref).collect();
                let of = wrapped(message).map_or(kind.clone(), |field| field.kind());
                array_of(&inner, &of, to, by)?
            }
            Kind::Message(message) => {
                let DataType::Struct(fields) = to else { return Err("a message is no row".into()) };
                let rows: Vec<Option<&DynamicMessage>> =
                    values.iter().map(|value| value.and_then(|value| value.as_message())).collect();
                let named = by.fields(message);
                let column = |field: &FieldRef| {
                    let own = named.iter().find(|(name, _)| name == field.name());
                    let (_, own) = own.ok_or_else(|| format!("there is no {}", field.name()))?;
                    column_of(&rows, message, own, field.data_type(), by)
                };
                let columns = fields.iter().map(column).collect::<Result<Vec<_>, _>>()?;
                let nulls = NullBuffer::from_iter(rows.iter().map(Option::is_some));
                let rows = StructArray::try_new_with_length(fields.clone(), columns, Some(nulls), values.len());
                Arc::new(rows.map_err(|error| error.to_string())?)
            }
            Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 if *to == DataType::Boolean => Arc::new(
                values.iter().map(|value| value.map(|value| !value.is_default(kind))).collect::<BooleanArray>(),
            ),
            Kind::Bool | Kind::Enum(_) if *to == DataType::Int32 => {
                let number = |value: &Value| value.as_enum_number().or(value.as_bool().map(i32::from));
                Arc::new(values.iter().map(|value| value.and_then(number)).collect::<Int32Array>())
            }
            Kind::Enum(all) => {
                let name = |number: i32| match all.get_value(number) {
                    Some(value) => value.name().to_owned(),
                    None => number.to_string(),
                };
                let names = values.iter().map(|value| value.and_then(|value| value.as_enum_number()).map(name));
                Arc::new(names.collect::<StringArray>())
            }
            Kind::Double => plain!(Float64Array, as_f64),
            Kind::Float => plain!(Float32Array, as_f32),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => plain!(Int32Array, as_i32),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => plain!(Int64Array, as_i64),
            Kind::Uint32 | Kind::Fixed32 => plain!(UInt32Array, as_u32),
            Kind::Uint64 | Kind::Fixed64 => plain!(UInt64Array, as_u64),
            Kind::Bool => plain!(BooleanArray, as_bool),
            Kind::String => plain!(StringArray, as_str),
            Kind::Bytes => {
                Arc::new(values.iter().map(|value| value.and_then(|value| value.as_bytes())).collect::<BinaryArray>())
            }
        },
    })
}

/// Decodes messages of one type.
struct Reader {
    message: MessageDescriptor,
    /// The descriptors of the reader schema, if the subject has one.
    reader: Option<DescriptorPool>,
    /// The fields that are read, each with its column type.
    fields: Vec<(FieldDescriptor, DataType)>,
    fit: ColumnMapping,
}

impl Reader {
    fn new(message: MessageDescriptor, reader: Option<&DescriptorPool>, table: &SchemaRef) -> Result<Self, String> {
        let by = Resolution::Read(reader);
        let (mut all, mut given) = (Vec::new(), Vec::new());
        for (name, field) in by.fields(&message) {
            // of a field that the table does not declare, only the name is needed
            let kind = match find(table.fields(), &name) {
                Some(column) => column_type(&field, Some(table.field(column).data_type()), 0, by)?,
                None => DataType::Null,
            };
            given.push(Field::new(name, kind.clone(), true));
            all.push((field, kind));
        }
        let fit =
            ColumnMapping::of_row(&Field::new_struct("", given, true), table, FROM_RECORDS).map_err(with_advice)?;
        let fields = fit.reads().iter().map(|&index| all[index].clone()).collect();
        Ok(Reader { message, reader: reader.cloned(), fields, fit })
    }

    /// Decodes the `records` with the indexes `members`. `body` returns the part of a record that is the message.
    fn rows<'a>(
        &self,
        records: &'a BinaryArray,
        members: &[usize],
        body: impl Fn(&'a [u8]) -> Result<&'a [u8], String>,
    ) -> Result<Batch, BadRecord> {
        let (mut messages, mut found) = (Vec::with_capacity(members.len()), None);
        for (row, &index) in members.iter().enumerate() {
            let read = body(records.value(index)).and_then(|body| {
                DynamicMessage::decode(self.message.clone(), body)
                    .map_err(|error| format!("it is cut off or corrupt: {error}"))
            });
            match read {
                Ok(message) => messages.push(message),
                Err(reason) => {
                    found = Some(BadRecord { index: row, reason });
                    break;
                }
            }
        }
        // a value that cannot be converted may come before the record that could not be decoded
        let mut end = messages.len();
        loop {
            let messages: Vec<Option<&DynamicMessage>> = messages[..end].iter().map(Some).collect();
            let bad = match self.columns(&messages).and_then(|columns| self.fit.apply(&columns, end)) {
                Ok(rows) => return found.map_or(Ok(rows), Err),
                Err(bad) => bad,
            };
            if end == 0 {
                return Err(found.unwrap_or(bad));
            }
            end = bad.index.min(end - 1);
            found = Some(BadRecord { index: end, ..bad });
        }
    }

    fn columns(&self, messages: &[Option<&DynamicMessage>]) -> Result<Vec<ArrayRef>, BadRecord> {
        let columns = |messages: &[Option<&DynamicMessage>]| -> Result<Vec<ArrayRef>, String> {
            let by = Resolution::Read(self.reader.as_ref());
            self.fields.iter().map(|(field, kind)| column_of(messages, &self.message, field, kind, by)).collect()
        };
        columns(messages).map_err(|reason| {
            let bad = (0..messages.len()).find(|&row| columns(&messages[row..=row]).is_err());
            BadRecord { index: bad.unwrap_or_default(), reason }
        })
    }
}

/// The message types of one schema, by their places in the schema's file.
struct Declarations {
    file: FileDescriptor,
    numbering: Numbering,
}

impl Declarations {
    fn of(schema: &RegisteredSchema) -> Result<Self> {
        let (pool, name) = compiled_text(schema)?;
        let file =
            pool.get_file_by_name(name).ok_or_else(|| Error::internal("a file that was compiled is not there"))?;
        Ok(Declarations { file, numbering: Numbering::of(&schema.text) })
    }

    fn message(&self, path: &[usize]) -> Result<MessageDescriptor, String> {
        self.numbering.find(&self.file, path).ok_or_else(|| format!("its schema has no message at {path:?}"))
    }
}

/// A writer schema, with the readers of its message types.
struct Written {
    declarations: Declarations,
    /// The descriptors of the reader schema, if the subject has one.
    reader: Option<DescriptorPool>,
    readers: HashMap<Vec<usize>, Result<Reader, String>>,
}

impl Written {
    fn reader(&mut self, path: &[usize], table: &SchemaRef) -> Result<&Reader, String> {
        if !self.readers.contains_key(path) {
            // a field of the reader schema that does not fit its column makes no record bad that lacks it
            let reader = self.declarations.message(path).and_then(|message| {
                Reader::new(message.clone(), self.reader.as_ref(), table).or_else(|_| Reader::new(message, None, table))
            });
            self.readers.insert(path.to_vec(), reader);
        }
        self.readers[path].as_ref().map_err(Clone::clone)
    }
}

/// The version of the subject by which a table with `columns` reads the messages of `file`.
fn reader_in_subject(registry: &Registry, file: &FileDescriptor, columns: &Schema) -> Result<Option<DescriptorPool>> {
    let record = file.messages().next().map(|first| first.full_name().to_owned()).unwrap_or_default();
    readers::choose(registry, &record, columns, |version| {
        let (pool, _) = compiled_text(version).ok()?;
        let own = pool.all_messages().filter(|message| !is_built_in(message.parent_file().name()));
        let names =
            own.flat_map(|message| Vec::from_iter(message.fields().map(|field| field.name().to_owned()))).collect();
        Some((pool, names))
    })
}

/// Decodes Protobuf messages into rows.
pub struct ProtobufDecoder {
    settings: Settings,
    /// All columns of the table, and those that are read.
    table: SchemaRef,
    schema: SchemaRef,
    /// The reader if all messages have one type; None if a registry has their schemas.
    plain: Option<Reader>,
    files: SchemaCache<Written>,
}

impl ProtobufDecoder {
    /// Makes a decoder for the columns `columns` of `schema`.
    pub fn new(schema: &SchemaRef, columns: &[usize], settings: &Settings) -> Result<Self> {
        let projected = Arc::new(schema.project(columns).map_err(highwater_core::batch::from_arrow)?);
        let plain = match settings.registry {
            Some(_) => None,
            None => {
                let DeclaredMessage { descriptor, .. } = declared(schema, settings)?;
                Some(
                    Reader::new(descriptor, None, &projected)
                        .map_err(|reason| unsupported_schema("protobuf", reason))?,
                )
            }
        };
        let (settings, table) = (settings.clone(), Arc::clone(schema));
        Ok(ProtobufDecoder { settings, table, schema: projected, plain, files: SchemaCache::default() })
    }
}

impl Decode for ProtobufDecoder {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        let Some(registry) = &self.settings.registry else { return Ok(()) };
        self.files.fetch(records, registry, Language::Protobuf, |_, found| {
            let declarations = Declarations::of(found)?;
            let reader = match &self.settings.message {
                Some(own) => Some(own.descriptor.parent_pool().clone()),
                None => reader_in_subject(registry, &declarations.file, &self.table)?,
            };
            Ok(Written { declarations, reader, readers: HashMap::new() })
        })
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        let schema = Arc::clone(&self.schema);
        let (plain, files) = (&self.plain, &mut self.files);
        in_batches(&schema, records.len(), |range| {
            decode_grouped(records, range, &schema, plain.is_none(), |id, members| {
                if let Some(reader) = plain {
                    return reader.rows(records, members, Ok);
                }
                let whole = |reason| BadRecord { index: 0, reason };
                let file = files.get(id).map_err(whole)?;
                let split = |record| split_schema_id(record).and_then(|(_, rest)| place_of(rest));
                let place = |record| split(record).map(|(place, _)| place);
                decode_by_key(records, members.iter().copied(), &schema, place, |place, members| {
                    let reader = file.reader(&place, &schema).map_err(whole)?;
                    reader.rows(records, members, |record| split(record).map(|(_, body)| body))
                })
            })
        })
    }
}

/// Splits off the place of a message in its schema's file, as in Confluent's format: a count and then as many indexes. A count of 0 stands
/// for the first message.
fn place_of(mut bytes: &[u8]) -> Result<(Vec<usize>, &[u8]), String> {
    let mut number = || -> Option<usize> {
        let mut found = 0_u64;
        for shift in (0..35).step_by(7) {
            let (byte, rest) = bytes.split_first()?;
            bytes = rest;
            found |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                // zigzag encoding; an index is never below 0
                return (found & 1 == 0).then_some((found >> 1) as usize);
            }
        }
        None
    };
    let wrong = || "the record's message index is truncated or corrupt".to_owned();
    let count = number().ok_or_else(wrong)?;
    if count > DEPTH_MAX {
        return Err(wrong());
    }
    let path = (0..count).map(|_| number()).collect::<Option<Vec<usize>>>().ok_or_else(wrong)?;
    Ok((if path.is_empty() { vec![0] } else { path }, bytes))
}

/// The names of the files that the `.proto` file `text` imports itself.
pub fn imports_of(text: &str) -> Vec<String> {
    editions::parse("", text).map_or(Vec::new(), |file| file.file_descriptor_proto().dependency.clone())
}

/// The bytes by which `body`, a record after its schema id, names its message type.
pub(crate) fn message_index(body: &[u8]) -> &[u8] {
    place_of(body).map_or(&[], |(_, rest)| &body[..body.len() - rest.len()])
}

/// The [place](Numbering::place) of each message type of `schema`, in the order of the types' full names.
pub(crate) fn places_by_name(schema: &RegisteredSchema) -> Result<Vec<Vec<u8>>> {
    let (pool, file) = compiled_text(schema)?;
    let mut messages = Vec::from_iter(pool.all_messages().filter(|message| message.parent_file().name() == file));
    messages.sort_by(|one, other| one.full_name().cmp(other.full_name()));
    let numbering = Numbering::of(&schema.text);
    Ok(messages.iter().map(|message| numbering.place(message)).collect())
}
