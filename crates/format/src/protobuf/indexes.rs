//! The indexes by which a record in Confluent's wire format names its message type: one for each level of nesting.
//!
//! Confluent's registry and Java clients count the messages that the schema's text declares. A descriptor has more: the compiler adds an
//! entry type for each `map<…>` field.

use prost_reflect::prost::encoding::encode_varint;
use prost_reflect::{FileDescriptor, MessageDescriptor};
use regex::Regex;
use std::sync::LazyLock;

static MAP_FIELD: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\bmap\s*<").expect("the pattern is valid"));

/// The numbering of the message types in one schema.
#[derive(Clone, Copy)]
pub(super) struct Numbering {
    /// False if the schema declares its entry types itself, as descriptors and the texts of older clients do.
    skips_entries: bool,
}

impl Numbering {
    pub(super) fn of(schema: &str) -> Self {
        Numbering { skips_entries: MAP_FIELD.is_match(schema) }
    }

    fn children(self, parent: &MessageDescriptor) -> impl Iterator<Item = MessageDescriptor> {
        parent.child_messages().filter(move |child| !(self.skips_entries && child.is_map_entry()))
    }

    /// The message type of `file` with these `indexes`.
    pub(super) fn find(self, file: &FileDescriptor, indexes: &[usize]) -> Option<MessageDescriptor> {
        let (first, rest) = indexes.split_first()?;
        rest.iter().try_fold(file.messages().nth(*first)?, |parent, &index| {
            // Confluent's Python client and the releases up to f470350 count entry types, too
            self.children(&parent).nth(index).or_else(|| parent.child_messages().nth(index))
        })
    }

    /// The bytes by which a record names its type `message`: the number of indexes and each of them, as zigzag varints.
    pub(super) fn place(self, message: &MessageDescriptor) -> Vec<u8> {
        let indexes = self.indexes(message);
        if indexes == [0] {
            return vec![0];
        }
        let mut bytes = Vec::new();
        [indexes.len()].iter().chain(&indexes).for_each(|number| encode_varint((*number as u64) << 1, &mut bytes));
        bytes
    }

    /// The indexes of `message`, outermost first.
    fn indexes(self, message: &MessageDescriptor) -> Vec<usize> {
        let is_other = |other: &MessageDescriptor| other != message;
        let Some(parent) = message.parent_message() else {
            return vec![message.parent_file().messages().take_while(is_other).count()];
        };
        let mut indexes = self.indexes(&parent);
        indexes.push(self.children(&parent).take_while(is_other).count());
        indexes
    }
}
