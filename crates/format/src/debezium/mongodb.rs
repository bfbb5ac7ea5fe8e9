//! The events of Debezium's connector for MongoDB. Their rows are strings with a document in MongoDB's extended JSON.
//!
//! ```json
//! {"before": null, "after": "{\"_id\": {\"$oid\": \"596e275826f08b2730779e1f\"}, \"name\": \"a\"}", "op": "c"}
//! ```

use crate::json::{fields_of, one_object, text_of};
use crate::json_scan::{Scanner, unquoted};
use crate::schemas::without_schema_id;
use serde_json::Value;

/// The name of the connector in the `source` of an event.
pub(super) const CONNECTOR: &str = "mongodb";

/// The document in `string`, which is in quotes. Each ObjectId becomes the string of its hexadecimal digits.
pub(super) fn document(string: &str) -> Result<String, String> {
    let text = unquoted(string)?;
    one_object(&text, |object| object.object(|_, _| Ok(())))
        .map_err(|reason| format!("a string that has no document in JSON: {reason}"))?;
    let mut document = String::with_capacity(text.len());
    append_with_plain_ids(text.trim_ascii(), &mut document);
    Ok(document)
}

/// Appends `value`, which is valid JSON.
fn append_with_plain_ids(value: &str, out: &mut String) {
    if !value.starts_with(['{', '[']) || !value.contains("\"$oid\"") {
        out.push_str(value);
        return;
    }
    let mut parts = Vec::new();
    if value.starts_with('[') {
        let _ = Scanner::new(value).array(|element| parts.push(element));
    } else {
        let fields = fields_of(value);
        if let [(name, id)] = fields.as_slice()
            && name == "$oid"
        {
            out.push_str(id);
            return;
        }
        parts.extend(fields.iter().map(|(_, value)| *value));
    }

    // The names and the punctuation between the parts are copied.
    let mut copied = 0;
    for part in parts {
        let start = part.as_ptr().addr() - value.as_ptr().addr();
        out.push_str(&value[copied..start]);
        append_with_plain_ids(part, out);
        copied = start + part.len();
    }
    out.push_str(&value[copied..]);
}

/// The reason why an event lacks a document that its `op` needs, which is the connector's `capture.mode`. None for other events. `given`
/// indicates which of `before` and `after` it has.
pub(super) fn missing_document(op: Option<&str>, given: [bool; 2]) -> Option<String> {
    const PRE_IMAGES: &str = "enable changeStreamPreAndPostImages for the collection, and set the connector's capture.mode to change_streams_update_full_with_pre_image";
    Some(match (op?, given) {
        ("u", [_, false]) => {
            "an update of MongoDB has no \"after\": set the connector's capture.mode to change_streams_update_full"
                .into()
        }
        ("u", [false, _]) => {
            format!("an update of MongoDB has no \"before\": declare PRIMARY KEY (_id), or {PRE_IMAGES}")
        }
        ("d", [false, _]) => format!("a delete of MongoDB has no \"before\": {PRE_IMAGES}"),
        _ => return None,
    })
}

/// `event` with the `_id` in its record's `key` as the row `before`, if it is a delete of MongoDB without that row. Otherwise None.
pub fn complete_delete(event: &[u8], key: &[u8]) -> Option<Vec<u8>> {
    memchr::memmem::find(event, CONNECTOR.as_bytes())?;
    let change = payload_of(event)?;
    let is_delete = field(change, "op")? == "\"d\"" && field(change, "before").is_none();
    if !is_delete || field(field(change, "source")?, "connector")?.trim_matches('"') != CONNECTOR {
        return None;
    }
    // The key has the JSON of the id in a string.
    let id = unquoted(field(payload_of(key)?, "id").filter(|id| id.starts_with('"'))?).ok()?;
    let before = format!(",\"before\":{}", Value::from(format!("{{\"_id\":{id}}}")));
    // The last of duplicate keys wins, so the appended `before` overrides a null one.
    let end = change.as_ptr().addr() - event.as_ptr().addr() + change.rfind('}')?;
    Some([&event[..end], before.as_bytes(), &event[end..]].concat())
}

/// The JSON in `message`, without a schema id and without Kafka Connect's envelope.
fn payload_of(message: &[u8]) -> Option<&str> {
    let text = text_of(without_schema_id(message)).ok()?;
    Some(field(text, "payload").unwrap_or(text))
}

/// The field `name` of `object`, unless it is null.
fn field<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    fields_of(object).into_iter().rfind(|(own, _)| own == name).map(|(_, value)| value).filter(|value| *value != "null")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delete_gets_its_id_from_the_key() {
        let check = |event: &str, key: &str, expected: Option<&str>| {
            let completed = complete_delete(event.as_bytes(), key.as_bytes());
            let before =
                completed.map(|event| document(field(payload_of(&event).unwrap(), "before").unwrap()).unwrap());
            assert_eq!(before.as_deref(), expected, "{event} {key}");
        };
        let delete = r#"{"before":null,"op":"d","source":{"connector":"mongodb"}}"#;
        let enveloped = |payload: &str| format!("\0\0\0\0\x07{{\"payload\":{payload},\"schema\":{{}}}}");
        check(delete, r#"{"id":"7"}"#, Some(r#"{"_id":7}"#));
        check(&enveloped(delete), &enveloped(r#"{"id":"{\"$oid\" : \"a1\"}"}"#), Some(r#"{"_id":"a1"}"#));
        check(delete, "7", None);
        for (from, to) in [(r#""d""#, r#""u""#), ("null", r#""{}""#), ("\"mongodb", "\"no mongodb")] {
            check(&delete.replace(from, to), r#"{"id":"7"}"#, None);
        }
    }
}
