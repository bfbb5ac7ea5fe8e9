//! Reads a message that was written with one version of its schema by the field names of another.
//!
//! Fields are identified by their numbers. A value keeps the type that it was written with, so none is cut to a narrower one. A field that
//! the writer did not have gets the reader's default.

use prost_reflect::{DescriptorPool, FieldDescriptor, MessageDescriptor};

/// The message type that follows from a table's columns.
pub(super) const DERIVED: &str = "Row";

/// The way in which the fields of messages get their columns.
#[derive(Clone, Copy)]
pub(super) enum Resolution<'a> {
    /// For reading, with the types of the reader schema if there is one.
    Read(Option<&'a DescriptorPool>),
    Write,
}

impl Resolution<'_> {
    /// The fields of `written` messages, each with the name that it is read by. One that they lack is the reader's.
    pub(super) fn fields(self, written: &MessageDescriptor) -> Vec<(String, FieldDescriptor)> {
        let reader =
            if let Resolution::Read(Some(pool)) = self { pool.get_message_by_name(written.full_name()) } else { None };
        let mut fields = Vec::new();
        for wanted in reader.iter().flat_map(MessageDescriptor::fields) {
            let by_number = written.get_field(wanted.number());
            let field = if has_stable_numbers(written) {
                by_number
            } else {
                let is_renamed =
                    |own: &FieldDescriptor| wanted.parent_message().get_field_by_name(own.name()).is_none();
                written.get_field_by_name(wanted.name()).or(by_number.filter(is_renamed))
            };
            fields.push((wanted.name().to_owned(), field.unwrap_or(wanted)));
        }
        let has_other_name =
            |own: &FieldDescriptor| reader.as_ref().is_none_or(|all| all.get_field_by_name(own.name()).is_none());
        fields.extend(written.fields().filter(has_other_name).map(|own| (own.name().to_owned(), own)));
        fields
    }

    pub(super) fn is_reading(self) -> bool {
        matches!(self, Resolution::Read(_))
    }
}

/// False for the messages that follow from a table's columns. They are numbered in order, so a new column moves the numbers of others.
pub(super) fn has_stable_numbers(message: &MessageDescriptor) -> bool {
    message.full_name().split('.').next() != Some(DERIVED)
}
