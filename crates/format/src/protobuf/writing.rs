//! Writes rows as messages: of a declared type, of one that follows from the columns, or of the one that the subject has.

use super::indexes::Numbering;
use super::resolution::{DERIVED, Resolution};
use super::{
    Declarations, DeclaredMessage, Settings, TIMESTAMP, column_type, compiled_text, json, values, with_children,
    wrapped,
};
use crate::Encode;
use crate::column_mapping::renamed;
use crate::conversion::{Conversion, Direction, match_names};
use crate::schemas::{Language, RegisteredSchema, Registry, Version, frame, unsupported_schema};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray};
use arrow::datatypes::{
    DataType, Field, FieldRef, Fields, Float32Type, Float64Type, Int32Type, Int64Type, Schema, SchemaRef,
    TimestampMicrosecondType, UInt32Type, UInt64Type,
};
use highwater_core::batch::{Batch, type_name};
use highwater_core::error::{Error, Result, nearest};
use prost_reflect::prost::Message;
use prost_reflect::{Cardinality, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Syntax, Value};
use std::collections::HashMap;
use std::fmt::Write;
use std::sync::Arc;

/// The message type for rows with the columns of `schema`: the declared one, or one made from the columns.
pub(super) fn declared(schema: &SchemaRef, settings: &Settings) -> Result<DeclaredMessage> {
    if let Some(message) = &settings.message {
        return Ok(message.clone());
    }
    let source = proto_of(schema)?;
    let registered = RegisteredSchema::new(Language::Protobuf, source.clone(), Vec::new());
    let (pool, _) = compiled_text(&registered).map_err(|error| {
        unsupported_schema("protobuf", format!("no message follows from the columns: {error}"))
            .help("change the columns, or specify the message with 'protobuf.descriptor'")
    })?;
    let descriptor =
        pool.get_message_by_name(DERIVED).ok_or_else(|| Error::internal("a message that was compiled is not there"))?;
    Ok(DeclaredMessage { descriptor, source: Some(source), imports: Vec::new() })
}

/// Writes a `.proto` file with message `Row`, whose fields are the columns of `schema`, numbered from 1.
fn proto_of(schema: &Schema) -> Result<String> {
    let mut text =
        String::from("syntax = \"proto3\";\n\nimport \"google/protobuf/timestamp.proto\";\n\nmessage Row {\n");
    fields_text(schema.fields(), 1, &mut text)?;
    text.push_str("}\n");
    Ok(text)
}

fn fields_text(fields: &Fields, depth: usize, text: &mut String) -> Result<()> {
    let indent = "  ".repeat(depth);
    for (number, field) in fields.iter().enumerate() {
        let name = field.name();
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if !name.chars().all(plain) || !name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
            return Err(unsupported_schema("protobuf", format!("a field cannot be called \"{name}\""))
                .help("its names are letters, digits and underscores, and start with no digit"));
        }
        let one = |kind: &DataType, text: &mut String| -> Result<String> {
            Ok(match kind {
                DataType::Boolean => "bool".into(),
                DataType::Int8 | DataType::Int16 | DataType::Int32 => "int32".into(),
                DataType::Int64 => "int64".into(),
                DataType::UInt8 | DataType::UInt16 | DataType::UInt32 => "uint32".into(),
                DataType::UInt64 => "uint64".into(),
                DataType::Float32 => "float".into(),
                DataType::Float64 => "double".into(),
                DataType::Utf8 => "string".into(),
                DataType::Binary => "bytes".into(),
                DataType::Timestamp(..) => TIMESTAMP.into(),
                DataType::Struct(inner) => {
                    let own = format!("Row{depth}_{}", number + 1);
                    let _ = writeln!(text, "{indent}message {own} {{");
                    fields_text(inner, depth + 1, text)?;
                    let _ = writeln!(text, "{indent}}}");
                    own
                }
                _ => {
                    return Err(unsupported_schema(
                        "protobuf",
                        format!("column \"{name}\" is {}, which has no Protobuf type", type_name(field.data_type())),
                    )
                    .help("CAST it, to STRING or BIGINT, or specify the message with 'protobuf.descriptor'"));
                }
            })
        };
        let kind = match field.data_type() {
            DataType::List(item) => format!("repeated {}", one(item.data_type(), text)?),
            DataType::Map(entries, _) => match entries.data_type() {
                DataType::Struct(parts) => {
                    format!("map<{}, {}>", one(parts[0].data_type(), text)?, one(parts[1].data_type(), text)?)
                }
                _ => return Err(Error::internal("a map without entries")),
            },
            kind => {
                let kind = one(kind, text)?;
                if field.is_nullable() { format!("optional {kind}") } else { kind }
            }
        };
        let _ = writeln!(text, "{indent}{kind} {name} = {};", number + 1);
    }
    Ok(())
}

/// Encodes rows as Protobuf messages.
pub struct ProtobufEncoder {
    /// The table's own message type; an error if none follows from its columns.
    own: Result<DeclaredMessage>,
    /// True if the table names no message type.
    is_derived: bool,
    registry: Option<Registry>,
    schema: SchemaRef,
    /// None until the registry has named the schema.
    writer: Option<Writer>,
}

/// A message type, fitted to the columns of a table.
struct Writer {
    message: MessageDescriptor,
    /// For each column its field, and the conversion to the column type of that field.
    fields: Vec<(FieldDescriptor, Conversion)>,
    /// The bytes before each message: the id of the schema, and the message's place in it.
    head: Vec<u8>,
}

impl Writer {
    fn new(message: &MessageDescriptor, schema: &Schema, head: Vec<u8>) -> Result<Self> {
        let all: Vec<FieldDescriptor> = message.fields().collect();
        let names: Vec<&str> = all.iter().map(FieldDescriptor::name).collect();
        let columns: Vec<&str> = schema.fields().iter().map(|column| column.name().as_str()).collect();
        let sources = match_names(&names, &columns);
        let field = |(index, column): (usize, &FieldRef)| {
            let field = sources.iter().position(|source| *source == Some(index)).map(|place| all[place].clone());
            let field = field.ok_or_else(|| {
                let error = unsupported_schema(
                    "protobuf",
                    format!("message \"{}\" has no field \"{}\"", message.full_name(), column.name()),
                );
                error.help(match nearest(column.name(), names.iter().copied()) {
                    Some(near) => format!("did you mean \"{near}\"?"),
                    None => format!("its fields are {}", names.join(", ")),
                })
            })?;
            let kind = column_type(&field, Some(column.data_type()), 0, Resolution::Write)
                .map_err(|reason| unsupported_schema("protobuf", reason))?;
            let to = Arc::new(Field::new(field.name(), kind, true));
            let conversion = Conversion::new(column, &to, column.name(), Direction::Write);
            Ok((field, conversion.map_err(|error| error.within("format 'protobuf'"))?))
        };
        let fields: Vec<(FieldDescriptor, Conversion)> =
            schema.fields().iter().enumerate().map(field).collect::<Result<_>>()?;
        if let Some(missing) = message
            .fields()
            .find(|field| field.cardinality() == Cardinality::Required && !fields.iter().any(|(own, _)| own == field))
        {
            return Err(unsupported_schema(
                "protobuf",
                format!("field \"{}\" is required, and no column has that name", missing.name()),
            ));
        }
        Ok(Writer { message: message.clone(), fields, head })
    }
}

impl ProtobufEncoder {
    /// Makes an encoder for rows with the columns of `schema`.
    pub fn new(schema: &SchemaRef, settings: &Settings) -> Result<Self> {
        let own = declared(schema, settings);
        let registry = settings.registry.clone();
        let writer = match &own {
            // the subject's schema may have fields for columns that no message follows from, such as decimals
            Err(_) if registry.as_ref().is_some_and(|registry| !registry.schemas.registers()) => None,
            own => Some(Writer::new(&own.clone()?.descriptor, schema, Vec::new())?).filter(|_| registry.is_none()),
        };
        Ok(ProtobufEncoder {
            own,
            is_derived: settings.message.is_none(),
            registry,
            schema: Arc::clone(schema),
            writer,
        })
    }

    /// The writer of the table's own message type, if `registry` has or takes its schema.
    fn own_writer(&self, registry: &Registry) -> Result<Writer> {
        let DeclaredMessage { descriptor, source, imports } = self.own.as_ref().map_err(Clone::clone)?;
        let text = source.clone().ok_or_else(|| {
            unsupported_schema(
                "protobuf",
                "a registry keeps the text of a .proto file, and this is a set of descriptors",
            )
            .help("give 'protobuf.descriptor' a .proto file")
        })?;
        let place = Numbering::of(&text).place(descriptor);
        let schema = RegisteredSchema::new(Language::Protobuf, text, imports.clone());
        let id = registry.id_of(descriptor.full_name(), &schema)?;
        Writer::new(descriptor, &self.schema, [frame(id).as_slice(), &place].concat())
    }

    /// The writer of the type `name` in a `version` of the subject, or without a name, of the first type that the columns fit.
    fn adopt(&self, (id, schema): &Version, name: Option<&str>) -> Result<Writer> {
        let Declarations { file, numbering } = Declarations::of(schema)?;
        let messages = file.messages().flat_map(|message| with_children(&message));
        let mut writers =
            messages.filter(|message| name.is_none_or(|name| message.full_name() == name)).map(|message| {
                Writer::new(&message, &self.schema, [frame(*id).as_slice(), &numbering.place(&message)].concat())
            });
        let first = writers
            .next()
            .ok_or_else(|| Error::invalid(format!("it has no message \"{}\"", name.unwrap_or_default())))?;
        first.or_else(|error| writers.find_map(Result::ok).ok_or(error))
    }

    fn choose_writer(&self, registry: &Registry) -> Result<Writer> {
        let record = self.own.as_ref().map_or(DERIVED, |own| own.descriptor.full_name());
        let name = Some(record).filter(|_| !self.is_derived);
        registry.choose_writer(record, || self.own_writer(registry), |version| self.adopt(version, name))
    }
}

impl Encode for ProtobufEncoder {
    fn encode(&mut self, rows: &Batch) -> Result<BinaryArray> {
        if let Some(registry) = self.registry.as_ref().filter(|_| self.writer.is_none()) {
            self.writer = Some(self.choose_writer(registry)?);
        }
        let Writer { message, fields, head } = self.writer.as_ref().expect("it was chosen above");
        let rows = renamed(rows, &self.schema)?;
        let columns = fields.iter().zip(rows.columns()).map(|((_, conversion), column)| {
            conversion.apply(column, &|_| true).map_err(|bad| Error::data(bad.reason).within("format 'protobuf'"))
        });
        let columns = columns.collect::<Result<Vec<ArrayRef>>>()?;
        let (mut bytes, mut ends) = (Vec::new(), Vec::with_capacity(rows.num_rows()));
        for row in 0..rows.num_rows() {
            let message = message_of(message, &columns, fields.iter().map(|(field, _)| field), row)?;
            bytes.extend_from_slice(head);
            message.encode(&mut bytes).map_err(|error| Error::data(format!("format 'protobuf': {error}")))?;
            ends.push(bytes.len());
        }
        crate::records::array(bytes, &ends)
    }
}

/// Makes a message from row `row` of `columns`, which are the values of `fields`.
fn message_of<'a>(
    message: &MessageDescriptor,
    columns: &[ArrayRef],
    fields: impl Iterator<Item = &'a FieldDescriptor>,
    row: usize,
) -> Result<DynamicMessage> {
    let mut made = DynamicMessage::new(message.clone());
    for (field, column) in fields.zip(columns) {
        let Some(value) = value_at(column, row, field)? else { continue };
        // the library would clear the other field
        if let Some(oneof) = field.containing_oneof()
            && let Some(other) = oneof.fields().find(|other| made.has_field(other))
        {
            let [first, second, oneof] = [other.name(), field.name(), oneof.full_name()];
            let reason = format!("format 'protobuf': \"{first}\" and \"{second}\" both have a value in oneof {oneof}");
            return Err(Error::data(reason).help("make all of them but one NULL"));
        }
        made.set_field(field, value);
    }
    if message.parent_file().syntax() == Syntax::Proto2
        && let Some(field) =
            message.fields().find(|own| own.cardinality() == Cardinality::Required && !made.has_field(own))
    {
        return Err(Error::data(format!("format 'protobuf': field {} is required, and is NULL", field.full_name()))
            .help("use coalesce in the query"));
    }
    Ok(made)
}

/// The value of `field` in row `row` of its column; None if it is NULL.
fn value_at(column: &ArrayRef, row: usize, field: &FieldDescriptor) -> Result<Option<Value>> {
    if column.is_null(row) {
        return Ok(None);
    }
    let lost = || Error::data(format!("format 'protobuf': NULL in a list or map \"{}\"", field.name()));
    match column.data_type() {
        DataType::Map(..) => {
            let (Kind::Message(entry), rows) = (field.kind(), column.as_map().value(row)) else { return Ok(None) };
            let (key, value) = (entry.map_entry_key_field(), entry.map_entry_value_field());
            let mut all = HashMap::with_capacity(rows.len());
            for at in 0..rows.len() {
                let key = value_at(rows.column(0), at, &key)?.and_then(Value::into_map_key).ok_or_else(lost)?;
                all.insert(key, value_at(rows.column(1), at, &value)?.ok_or_else(lost)?);
            }
            Ok(Some(Value::Map(all)))
        }
        DataType::List(_) => {
            let items = column.as_list::<i32>().value(row);
            let item = |at| one_at(&items, at, &field.kind())?.ok_or_else(lost);
            Ok(Some(Value::List((0..items.len()).map(item).collect::<Result<_>>()?)))
        }
        _ => one_at(column, row, &field.kind()),
    }
}

/// The value in row `row` as one value of `kind`; None if it is NULL.
fn one_at(column: &ArrayRef, row: usize, kind: &Kind) -> Result<Option<Value>> {
    if column.is_null(row) {
        return Ok(None);
    }
    Ok(Some(match kind {
        Kind::Double => Value::F64(column.as_primitive::<Float64Type>().value(row)),
        Kind::Float => Value::F32(column.as_primitive::<Float32Type>().value(row)),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(column.as_primitive::<Int32Type>().value(row)),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(column.as_primitive::<Int64Type>().value(row)),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(column.as_primitive::<UInt32Type>().value(row)),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(column.as_primitive::<UInt64Type>().value(row)),
        Kind::Bool => Value::Bool(column.as_boolean().value(row)),
        Kind::String => Value::String(column.as_string::<i32>().value(row).to_owned()),
        Kind::Bytes => Value::Bytes(bytes::Bytes::copy_from_slice(column.as_binary::<i32>().value(row))),
        Kind::Enum(all) => {
            let name = column.as_string::<i32>().value(row);
            let number = all.get_value_by_name(name).map(|value| value.number()).or_else(|| name.parse().ok());
            Value::EnumNumber(number.ok_or_else(|| {
                let error =
                    Error::data(format!("format 'protobuf': '{name}' is not in enumeration {}", all.full_name()));
                let names: Vec<String> = all.values().map(|value| value.name().to_owned()).collect();
                error.help(format!("there are {}", names.join(", ")))
            })?)
        }
        Kind::Message(message) if message.full_name() == TIMESTAMP => {
            let micros = column.as_primitive::<TimestampMicrosecondType>().value(row);
            let mut made = DynamicMessage::new(message.clone());
            made.set_field_by_number(1, Value::I64(micros.div_euclid(1_000_000)));
            made.set_field_by_number(2, Value::I32((micros.rem_euclid(1_000_000) * 1000) as i32));
            Value::Message(made)
        }
        Kind::Message(message) if *column.data_type() == DataType::Utf8 && json::is_json(message) => {
            Value::Message(json::message_of(message, column.as_string::<i32>().value(row))?)
        }
        Kind::Message(message) if values::value_type(message, Some(column.data_type())).is_some() => {
            Value::Message(values::message_of(message, column, row)?)
        }
        Kind::Message(message) => match wrapped(message) {
            Some(inner) => {
                let mut made = DynamicMessage::new(message.clone());
                if let Some(value) = one_at(column, row, &inner.kind())? {
                    made.set_field(&inner, value);
                }
                Value::Message(made)
            }
            None => {
                let rows = column.as_struct();
                let fields: Vec<FieldDescriptor> =
                    rows.fields().iter().filter_map(|field| message.get_field_by_name(field.name())).collect();
                Value::Message(message_of(message, rows.columns(), fields.iter(), row)?)
            }
        },
    }))
}
