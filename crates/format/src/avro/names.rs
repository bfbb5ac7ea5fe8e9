//! Merges an Avro schema and the schemas that it refers to into one that declares all its types itself.
//!
//! A type is declared in full where it is first used, under its full name. A type without a namespace is given one, because it could not be
//! referred to from within another namespace. Names do not affect how data is decoded.

use serde_json::{Map, Value};
use std::collections::{HashMap, HashSet};

/// The namespace given to types that have none.
const NONE: &str = "_";

/// Limit of nesting. Recursive types do not reach it, because they refer to themselves by name.
const DEPTH_MAX: usize = 200;

/// Types that need no declaration.
const PRIMITIVE: [&str; 8] = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// Parses the schema `text`, and inserts the types that it uses from `references`. These are names and texts of schemas, which may use each
/// other.
pub(crate) fn with_references(text: &str, references: &[(String, String)]) -> Result<Value, String> {
    let parsed = |text: &str| serde_json::from_str::<Value>(text);
    let schema = parsed(text).map_err(|error| format!("not JSON: {error}"))?;
    if references.is_empty() {
        return Ok(schema);
    }
    let mut declared = HashMap::new();
    for (name, text) in references {
        let schema = parsed(text).map_err(|error| format!("\"{name}\", to which it refers, is not JSON: {error}"))?;
        declarations(&in_full(&schema, ""), &mut declared);
    }
    written_out(&in_full(&schema, ""), &declared, &mut HashSet::new(), 0)
}

/// Replaces all names in `schema` by full names. `namespace` is that of the enclosing type.
fn in_full(schema: &Value, namespace: &str) -> Value {
    let full = |name: &str| match name.contains('.') {
        true => name.to_owned(),
        false if namespace.is_empty() => format!("{NONE}.{name}"),
        false => format!("{namespace}.{name}"),
    };
    match schema {
        Value::String(name) if !PRIMITIVE.contains(&name.as_str()) => full(name).into(),
        Value::Array(branches) => branches.iter().map(|branch| in_full(branch, namespace)).collect(),
        Value::Object(parts) => {
            let mut parts = parts.clone();
            let own = declared_name(&parts).map(|name| {
                let space = parts.get("namespace").and_then(Value::as_str).unwrap_or(namespace);
                match name.rsplit_once('.') {
                    Some((space, name)) => (space.to_owned(), name.to_owned()),
                    None => (space.to_owned(), name.to_owned()),
                }
            });
            let Some((space, name)) = own else {
                for part in ["type", "items", "values"] {
                    // not a type's name, but the kind of this one: {"type": "array", …}
                    if let Some(inner) = parts.get_mut(part).filter(|inner| !is_kind(inner)) {
                        *inner = in_full(inner, namespace);
                    }
                }
                return parts.into();
            };
            for field in parts.get_mut("fields").and_then(Value::as_array_mut).into_iter().flatten() {
                if let Some(kind) = field.get_mut("type") {
                    *kind = in_full(kind, &space);
                }
            }
            parts.insert("name".into(), name.into());
            parts.insert("namespace".into(), if space.is_empty() { NONE.into() } else { space.into() });
            parts.into()
        }
        other => other.clone(),
    }
}

/// The name of the type that `parts` declare; None if they declare none.
fn declared_name(parts: &Map<String, Value>) -> Option<&str> {
    let is_declaration = matches!(parts.get("type")?.as_str()?, "record" | "error" | "enum" | "fixed");
    parts.get("name").filter(|_| is_declaration)?.as_str()
}

fn is_kind(value: &Value) -> bool {
    matches!(value.as_str(), Some("array" | "map" | "record" | "error" | "enum" | "fixed"))
}

/// The full name of the type that `parts` declare. They must have been processed by [`in_full`].
fn full_name(parts: &Map<String, Value>) -> Option<String> {
    Some(format!("{}.{}", parts.get("namespace")?.as_str()?, declared_name(parts)?))
}

/// Adds the types that `schema` declares to `found`, by their full names.
fn declarations(schema: &Value, found: &mut HashMap<String, Value>) {
    match schema {
        Value::Array(parts) => parts.iter().for_each(|part| declarations(part, found)),
        Value::Object(parts) => {
            if let Some(name) = full_name(parts) {
                found.entry(name).or_insert_with(|| schema.clone());
            }
            ["type", "items", "values"]
                .iter()
                .filter_map(|part| parts.get(*part))
                .for_each(|part| declarations(part, found));
            for field in parts.get("fields").and_then(Value::as_array).into_iter().flatten() {
                declarations(&field["type"], found);
            }
        }
        _ => {}
    }
}

/// Inserts types from `declared` into `schema` where they are first used. `known` has the names of types declared so far.
fn written_out(
    schema: &Value,
    declared: &HashMap<String, Value>,
    known: &mut HashSet<String>,
    depth: usize,
) -> Result<Value, String> {
    if depth > DEPTH_MAX {
        return Err(format!("types are nested more than {DEPTH_MAX} deep"));
    }
    match schema {
        Value::String(name) => match declared.get(name).filter(|_| !known.contains(name)) {
            Some(declaration) => written_out(declaration, declared, known, depth + 1),
            None => Ok(schema.clone()),
        },
        Value::Array(branches) => {
            branches.iter().map(|branch| written_out(branch, declared, known, depth + 1)).collect()
        }
        Value::Object(parts) => {
            if let Some(name) = full_name(parts)
                && !known.insert(name.clone())
            {
                return Ok(name.into());
            }
            let mut parts = parts.clone();
            for part in ["type", "items", "values"] {
                if let Some(inner) = parts.get_mut(part).filter(|inner| !is_kind(inner)) {
                    *inner = written_out(inner, declared, known, depth + 1)?;
                }
            }
            for field in parts.get_mut("fields").and_then(Value::as_array_mut).into_iter().flatten() {
                if let Some(kind) = field.get_mut("type") {
                    *kind = written_out(kind, declared, known, depth + 1)?;
                }
            }
            Ok(parts.into())
        }
        other => Ok(other.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn types_are_inlined_at_first_use() {
        let text = json!({ "type": "record", "name": "Order", "namespace": "shop", "fields": [
            { "name": "to", "type": ["null", "people.Person"] },
            { "name": "from", "type": "people.Person" },
            { "name": "kinds", "type": { "type": "array", "items": "Kind" } },
        ]});
        let person = json!({ "type": "record", "name": "people.Person", "fields": [
            { "name": "name", "type": "string" }, { "name": "friend", "type": ["null", "Person"] }, { "name": "at", "type": "Place" },
        ]});
        // both types are used by their short names, within their namespaces
        let kind = json!({ "type": "enum", "name": "Kind", "namespace": "shop", "symbols": ["A", "B"] });
        let place = json!({ "type": "fixed", "name": "Place", "namespace": "people", "size": 2 });
        let reference = |value: &Value| ("x".to_owned(), value.to_string());
        let whole = with_references(&text.to_string(), &[&person, &kind, &place].map(reference)).unwrap();
        let fields = &whole["fields"];
        assert_eq!(fields[0]["type"][1]["fields"][1]["type"], json!(["null", "people.Person"]), "it is in itself");
        assert_eq!(fields[0]["type"][1]["fields"][2]["type"]["size"], 2);
        assert_eq!(fields[1]["type"], "people.Person");
        assert_eq!(fields[2]["type"]["items"]["symbols"], json!(["A", "B"]));
        let bare = json!({ "type": "enum", "name": "Kind", "symbols": ["A"] });
        let whole = with_references("\"Kind\"", &[reference(&bare)]).unwrap();
        assert_eq!((&whole["namespace"], &whole["name"]), (&json!("_"), &json!("Kind")));
    }
}
