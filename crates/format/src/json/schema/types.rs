//! The types that a JSON Schema describes, as far as columns can have them. Constraints on values, such as patterns, are not read.

use crate::change::changed_rows;
use crate::conversion::path_of;
use crate::declared::{find_name, parts, with_parts};
use crate::json::fields_of;
use crate::json_scan::Scanner;
use crate::schemas::RegisteredSchema;
use arrow::datatypes::{DataType, Field, Fields, TimeUnit};
use highwater_core::batch::type_name;
use highwater_core::batch::variant::{is_variant, variant_type};
use highwater_core::error::{Error, Result};
use serde_json::Value;

/// Limits of a schema's types. A definition may be used many times, so a short schema can have any number.
const DEPTH_MAX: usize = 32;
const PARTS_MAX: usize = 10_000;

/// The keyword with which Kafka Connect gives the position of a property.
const INDEX: &str = "connect.index";

/// The values that a schema allows.
#[derive(Clone, PartialEq)]
pub(super) struct Node {
    shape: Shape,
    takes_null: bool,
}

#[derive(Clone, PartialEq)]
enum Shape {
    /// No value, unless it is null.
    Nothing,
    Any,
    Scalar(DataType),
    Array(Box<Node>),
    /// The named properties, and the type of others. There is none if the object is closed.
    Object(Vec<Property>, Option<Box<Node>>),
}

#[derive(Clone, PartialEq)]
struct Property {
    name: String,
    node: Node,
    is_required: bool,
}

const ANY: Node = Node { shape: Shape::Any, takes_null: true };

/// The columns of records with this `schema`. For Debezium's change events they are those of the changed rows.
pub(crate) fn columns_of(schema: &RegisteredSchema) -> Result<Fields> {
    match Node::parse(schema)?.data_type() {
        kind @ DataType::Struct(_) if is_variant(&kind) => Ok(Fields::empty()),
        DataType::Struct(fields) => Ok(changed_rows(&fields).unwrap_or(&fields).clone()),
        _ => Ok(Fields::empty()),
    }
}

/// True if `schema` is that of Debezium's change events.
pub(crate) fn describes_changes(schema: &RegisteredSchema) -> bool {
    matches!(Node::parse(schema).map(|root| root.data_type()), Ok(DataType::Struct(fields)) if changed_rows(&fields).is_some())
}

/// The definition that `document`, one of `documents`, calls `reference`, and the document that has it.
pub(super) fn resolve<'a>(
    documents: &'a [(&str, Value)],
    reference: &str,
    document: &'a Value,
) -> Option<(&'a Value, &'a Value)> {
    let (name, pointer) = reference.split_once('#').unwrap_or((reference, ""));
    let is_named =
        |(own, root): &&(&str, Value)| own.rsplit('/').next() == name.rsplit('/').next() || root["$id"] == name;
    let document = if name.is_empty() { document } else { &documents.iter().find(is_named)?.1 };
    Some((document.pointer(pointer)?, document))
}

struct Parser<'a> {
    /// The schema itself, under an empty name, and those that it refers to.
    documents: &'a [(&'a str, Value)],
    /// The definitions around the current one.
    open: Vec<&'a Value>,
    parts: usize,
}

impl<'a> Parser<'a> {
    /// Parses `schema`, which is a part of `document`.
    fn node(&mut self, schema: &'a Value, document: &'a Value) -> Node {
        self.parts += 1;
        let is_recursive = self.open.iter().any(|outer| std::ptr::eq(*outer, schema));
        if is_recursive || self.open.len() > DEPTH_MAX || self.parts > PARTS_MAX {
            return ANY;
        }
        self.open.push(schema);
        let mut node = self.own_node(schema, document);
        if let Some((target, document)) =
            schema["$ref"].as_str().and_then(|name| resolve(self.documents, name, document))
        {
            node = node.and(self.node(target, document));
        }
        let listed = |key: &str| schema[key].as_array().into_iter().flatten();
        node = listed("allOf").fold(node, |node, part| node.and(self.node(part, document)));
        let branches = listed("oneOf").chain(listed("anyOf")).map(|branch| self.node(branch, document));
        node = branches.reduce(Node::or).into_iter().fold(node, Node::and);
        self.open.pop();
        node
    }

    /// The values that `schema` allows by its types and constants.
    fn own_node(&mut self, schema: &'a Value, document: &'a Value) -> Node {
        let constants = schema["enum"].as_array().into_iter().flatten().chain(schema.get("const"));
        let names: Vec<&str> = match &schema["type"] {
            Value::String(name) => vec![name],
            Value::Array(names) => names.iter().filter_map(Value::as_str).collect(),
            _ if schema["properties"].is_object() => vec!["object"],
            _ => constants.map(type_of_constant).collect(),
        };
        let node_of = |name: &str| Node { shape: self.shape(name, schema, document), takes_null: name == "null" };
        names.into_iter().map(node_of).reduce(Node::or).unwrap_or(ANY)
    }

    fn shape(&mut self, name: &str, schema: &'a Value, document: &'a Value) -> Shape {
        Shape::Scalar(match (name, schema["format"].as_str()) {
            ("null", _) => return Shape::Nothing,
            ("boolean", _) => DataType::Boolean,
            ("integer", _) => DataType::Int64,
            ("number", _) => connect_decimal(schema).unwrap_or(DataType::Float64),
            ("string", Some("date-time")) => DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into())),
            ("string", Some("date")) => DataType::Date32,
            ("string", _) => DataType::Utf8,
            ("array", _) => return Shape::Array(Box::new(self.node(&schema["items"], document))),
            ("object", _) => {
                let is_required =
                    |name: &String| schema["required"].as_array().is_some_and(|all| all.iter().any(|own| own == name));
                let mut named = Vec::from_iter(schema["properties"].as_object().into_iter().flatten());
                named.sort_by_key(|(_, part)| part[INDEX].as_u64());
                let property = |(name, part): (&String, &'a Value)| Property {
                    name: name.clone(),
                    node: self.node(part, document),
                    is_required: is_required(name),
                };
                let properties = named.into_iter().map(property).collect();
                let others = schema.get("additionalProperties");
                let is_open = others != Some(&Value::Bool(false));
                let others = is_open.then(|| Box::new(others.map_or(ANY, |others| self.node(others, document))));
                return Shape::Object(properties, others);
            }
            _ => return Shape::Any,
        })
    }
}

/// Gives each property in `value` the position that it has in `text`, because parsing has sorted them by name.
fn number_properties(text: &str, value: &mut Value, are_properties: bool) {
    match value {
        Value::Object(members) => {
            for (index, (name, text)) in fields_of(text).into_iter().enumerate() {
                let Some(member) = members.get_mut(&*name) else { continue };
                number_properties(text, member, name == "properties" && !are_properties);
                if let Some(property) = member.as_object_mut().filter(|_| are_properties) {
                    property.entry(INDEX).or_insert(index.into());
                }
            }
        }
        Value::Array(elements) => {
            let mut elements = elements.iter_mut();
            _ = Scanner::new(text)
                .array(|text| elements.next().into_iter().for_each(|own| number_properties(text, own, false)));
        }
        _ => {}
    }
}

fn type_of_constant(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_i64() => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) | Value::Object(_) => "",
    }
}

/// The type of a number that Kafka Connect has written for a decimal.
fn connect_decimal(schema: &Value) -> Option<DataType> {
    let scale = schema["connect.parameters"]["scale"].as_str()?.parse().ok()?;
    (0..=38).contains(&scale).then_some(DataType::Decimal128(38, scale))
}

impl Node {
    pub(super) fn parse(schema: &RegisteredSchema) -> Result<Node> {
        let texts =
            [("", &schema.text)].into_iter().chain(schema.references.iter().map(|(name, text)| (name.as_str(), text)));
        let parse = |(name, text): (_, &String)| {
            let mut document = serde_json::from_str(text)?;
            number_properties(text.trim(), &mut document, false);
            Ok((name, document))
        };
        let documents = texts.map(parse).collect::<serde_json::Result<Vec<_>>>();
        let documents = documents.map_err(|error| Error::data(format!("the JSON Schema is not JSON: {error}")))?;
        let root = &documents[0].1;
        Ok(Parser { documents: &documents, open: Vec::new(), parts: 0 }.node(root, root))
    }

    /// The values that both allow.
    fn and(self, other: Node) -> Node {
        let shape = match (self.shape, other.shape) {
            (Shape::Any, shape) | (shape, Shape::Any) => shape,
            (Shape::Object(mut properties, others), Shape::Object(more, more_others)) => {
                for new in more {
                    match properties.iter_mut().find(|own| own.name == new.name) {
                        Some(own) => {
                            (own.node, own.is_required) =
                                (own.node.clone().and(new.node), own.is_required || new.is_required)
                        }
                        None => properties.push(new),
                    }
                }
                Shape::Object(properties, others.and(more_others))
            }
            (shape, _) => shape,
        };
        Node { shape, takes_null: self.takes_null && other.takes_null }
    }

    /// The values that either allows.
    fn or(self, other: Node) -> Node {
        use DataType::{Float64, Int64, Utf8};
        let shape = match (self.shape, other.shape) {
            (Shape::Nothing, shape) | (shape, Shape::Nothing) => shape,
            (one, other) if one == other => one,
            (Shape::Scalar(Int64 | Float64), Shape::Scalar(Int64 | Float64)) => Shape::Scalar(Float64),
            (Shape::Scalar(_), Shape::Scalar(_)) => Shape::Scalar(Utf8),
            (Shape::Array(one), Shape::Array(other)) => Shape::Array(Box::new(one.or(*other))),
            (Shape::Object(mut properties, others), Shape::Object(more, more_others)) => {
                properties
                    .iter_mut()
                    .for_each(|own| own.is_required &= more.iter().any(|new| new.name == own.name && new.is_required));
                for new in more {
                    match properties.iter_mut().find(|own| own.name == new.name) {
                        Some(own) => own.node = own.node.clone().or(new.node),
                        None => properties.push(Property { is_required: false, ..new }),
                    }
                }
                Shape::Object(properties, others.or(more_others))
            }
            _ => Shape::Any,
        };
        Node { shape, takes_null: self.takes_null || other.takes_null }
    }

    fn data_type(&self) -> DataType {
        match &self.shape {
            Shape::Nothing => DataType::Null,
            Shape::Scalar(data_type) => data_type.clone(),
            Shape::Array(element) => DataType::new_list(element.data_type(), true),
            Shape::Object(properties, _) if !properties.is_empty() => DataType::Struct(
                properties.iter().map(|own| Field::new(&own.name, own.node.data_type(), true)).collect(),
            ),
            Shape::Object(_, Some(value)) if value.shape != Shape::Any => {
                let (key, value) =
                    (Field::new("key", DataType::Utf8, false), Field::new("value", value.data_type(), true));
                Field::new_map("", "entries", key, value, false, true).data_type().clone()
            }
            Shape::Object(..) | Shape::Any => variant_type(),
        }
    }

    /// `column`, which has the `path`, with the names of this schema's properties. A field is NOT NULL where the schema needs a value.
    ///
    /// # Errors
    /// If its values would not be valid.
    pub(super) fn fit(&self, column: &DataType, path: &str, nulls: &mut Nulls) -> Result<DataType> {
        use DataType as T;
        let misfit = || {
            let [own, wanted] = [column, &self.data_type()].map(type_name);
            Error::invalid(format!("column \"{path}\" is {own}, but the schema has {wanted}"))
                .help("CAST it in the query")
        };
        match (&self.shape, column) {
            _ if self.shape == Shape::Any || is_variant(column) => Ok(column.clone()),
            (Shape::Array(element), T::List(own)) => {
                Ok(with_parts(column, vec![element.fit(own.data_type(), &format!("{path}[]"), nulls)?]))
            }
            (Shape::Object(_, Some(value)), T::Map(..)) => {
                let [key, own] = [0, 1].map(|index| parts(column)[index].data_type());
                Ok(with_parts(column, vec![key.clone(), value.fit(own, &format!("{path}[]"), nulls)?]))
            }
            (Shape::Object(properties, others), T::Struct(fields)) => {
                fit_object(properties, others.as_deref(), fields, path, nulls).map(T::Struct)
            }
            (Shape::Scalar(wanted), _) => {
                let fits = match wanted {
                    T::Int64 => column.is_integer() || matches!(column, T::Decimal128(_, 0)),
                    T::Float64 | T::Decimal128(..) => column.is_numeric(),
                    T::Utf8 => !column.is_nested() && !column.is_numeric() && *column != T::Boolean,
                    T::Timestamp(..) => matches!(column, T::Timestamp(_, Some(_)) | T::Utf8),
                    T::Date32 => matches!(column, T::Date32 | T::Utf8),
                    _ => column == wanted,
                };
                fits.then(|| column.clone()).ok_or_else(misfit)
            }
            _ => Err(misfit()),
        }
    }
}

/// The paths of a property whose NULL must be left out, and of one whose NULL must be written.
#[derive(Default)]
pub(super) struct Nulls {
    pub omitted: Option<String>,
    pub written: Option<String>,
}

fn fit_object(
    properties: &[Property],
    others: Option<&Node>,
    fields: &Fields,
    path: &str,
    nulls: &mut Nulls,
) -> Result<Fields> {
    let path = |name: &str| path_of(path, name);
    let mut fitted = Vec::new();
    for field in fields {
        let property =
            find_name(properties.iter().map(|own| own.name.as_str()), field.name()).map(|index| &properties[index]);
        let unknown = || Error::invalid(format!("the schema has no property \"{}\"", path(field.name())));
        let node = property.map(|own| &own.node).or(others).ok_or_else(unknown)?;
        let is_required = property.is_some_and(|own| own.is_required);
        match (node.takes_null, is_required) {
            (false, false) if field.is_nullable() => nulls.omitted = Some(path(field.name())),
            (true, true) if field.is_nullable() => nulls.written = Some(path(field.name())),
            _ => {}
        }
        let data_type = node.fit(field.data_type(), &path(field.name()), nulls)?;
        fitted.push(Field::new(
            property.map_or(field.name(), |own| &own.name),
            data_type,
            node.takes_null || !is_required,
        ));
    }
    match properties.iter().find(|own| own.is_required && fitted.iter().all(|field| *field.name() != own.name)) {
        Some(missing) => {
            Err(Error::invalid(format!("property \"{}\" is required, and has no column", path(&missing.name))))
        }
        None => Ok(fitted.into()),
    }
}
