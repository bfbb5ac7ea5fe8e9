//! The tags that Confluent's rules find in a JSON Schema.

use super::types::resolve;
use crate::schemas::RegisteredSchema;
use crate::schemas::encryption::{TaggedField, tags_of};
use serde_json::Value;

/// The keywords whose schemas describe the same value, or its elements.
const NESTING: [&str; 6] = ["allOf", "anyOf", "oneOf", "items", "prefixItems", "additionalProperties"];

/// A schema under an empty name, and those that it refers to.
pub(crate) struct Documents<'a>(Vec<(&'a str, Value)>);

/// A definition, and the document that it is a part of.
type Definition<'d> = (&'d Value, &'d Value);

impl<'a> Documents<'a> {
    pub(crate) fn parse(schema: &'a RegisteredSchema) -> Option<Self> {
        let references = schema.references.iter().map(|(name, text)| (name.as_str(), text));
        let texts = [("", &schema.text)].into_iter().chain(references);
        texts.map(|(name, text)| Some((name, serde_json::from_str(text).ok()?))).collect::<Option<_>>().map(Documents)
    }

    /// The definitions that describe a whole record.
    pub(crate) fn root_objects(&self) -> Vec<Definition<'_>> {
        let root = &self.0[0].1;
        self.expand((root, root))
    }

    /// The properties of `object`.
    pub(crate) fn tagged_fields<'d>(&'d self, object: &Definition<'d>) -> Vec<TaggedField<Definition<'d>>> {
        let (object, document) = *object;
        let properties = object["properties"].as_object().into_iter().flatten();
        let tagged = properties.map(|(name, property)| {
            let records = self.expand((property, document));
            let tags = records.iter().flat_map(|(definition, _)| tags_of(definition)).collect();
            TaggedField { names: vec![name.clone()], tags, records }
        });
        tagged.collect()
    }

    /// `definition`, and all those that it includes by a reference or by one of [`NESTING`].
    fn expand<'d>(&'d self, definition: Definition<'d>) -> Vec<Definition<'d>> {
        let mut found = vec![definition];
        let mut next = 0;
        while let Some(&(schema, document)) = found.get(next) {
            let nested = NESTING.iter().filter_map(|keyword| schema.get(keyword));
            let nested = nested.flat_map(|part| part.as_array().map_or(std::slice::from_ref(part), Vec::as_slice));
            let referred = schema["$ref"].as_str().and_then(|name| resolve(&self.0, name, document));
            for inner in nested.map(|part| (part, document)).chain(referred) {
                if !found.iter().any(|(known, _)| std::ptr::eq(*known, inner.0)) {
                    found.push(inner);
                }
            }
            next += 1;
        }
        found
    }
}
