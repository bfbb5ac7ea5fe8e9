//! Parses a `.proto` file of an edition, which the compiler does not know, as the proto3 file that has the same messages.
//!
//! Of the features, only the presence of fields and the delimited encoding change how a message is read. The first is kept, the second is
//! refused. A field's `default` is dropped: a field with presence is NULL without a value.

use prost_reflect::prost_types::field_descriptor_proto::Label;
use prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, UninterpretedOption};
use protox::file::File;
use regex::Regex;
use std::sync::LazyLock;

static EDITION: LazyLock<Regex> = LazyLock::new(|| pattern(r#"(?m)(^|\*/)\s*edition\s*=\s*["']202[34]["']\s*;"#));
static DEFAULT: LazyLock<Regex> = LazyLock::new(|| pattern(r"([\[,]\s*)default(\s*=)"));
/// Reserved names, which have no quotes in an edition.
static RESERVED: LazyLock<Regex> = LazyLock::new(|| pattern(r"\breserved\s+[A-Za-z_]\w*(\s*,\s*\w+)*\s*;"));

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the pattern is valid")
}

/// Parses `text` as file `name`, whatever its syntax.
pub(super) fn parse(name: &str, text: &str) -> Result<File, protox::Error> {
    if !EDITION.is_match(text) {
        return File::from_source(name, text);
    }
    let text = EDITION.replace(text, "${1}syntax = \"proto3\";");
    let text = DEFAULT.replace_all(&text, "${1}features.default${2}");
    let mut file = File::from_source(name, &RESERVED.replace_all(&text, ""))?.file_descriptor_proto().clone();
    file.source_code_info = None;
    let has_presence = take_features(file.options.as_mut().map(|own| &mut own.uninterpreted_option))?.unwrap_or(true);
    file.enum_type.iter_mut().try_for_each(lower_enum)?;
    file.message_type.iter_mut().try_for_each(|message| lower_message(message, has_presence))?;
    Ok(File::from_file_descriptor_proto(file))
}

fn lower_message(message: &mut DescriptorProto, has_presence: bool) -> Result<(), protox::Error> {
    take_features(message.options.as_mut().map(|own| &mut own.uninterpreted_option))?;
    let is_map_entry = message.options.as_ref().is_some_and(|options| options.map_entry());
    for field in &mut message.field {
        let own = take_features(field.options.as_mut().map(|own| &mut own.uninterpreted_option))?;
        if own.unwrap_or(has_presence) && !is_map_entry && field.label() != Label::Repeated {
            field.proto3_optional = Some(true);
        }
    }
    message.enum_type.iter_mut().try_for_each(lower_enum)?;
    message.nested_type.iter_mut().try_for_each(|inner| lower_message(inner, has_presence))
}

fn lower_enum(declared: &mut EnumDescriptorProto) -> Result<(), protox::Error> {
    take_features(declared.options.as_mut().map(|own| &mut own.uninterpreted_option)).map(drop)
}

/// Removes the features from `options`. Returns whether they give fields presence, if they say so.
fn take_features(options: Option<&mut Vec<UninterpretedOption>>) -> Result<Option<bool>, protox::Error> {
    let Some(options) = options else { return Ok(None) };
    let mut has_presence = None;
    for option in options.extract_if(.., |option| is_called(option, 0, "features")) {
        if option.name.len() == 1 {
            return Err(protox::Error::new("features in braces are not supported: write features.NAME = VALUE"));
        }
        if is_called(&option, 1, "message_encoding") && option.identifier_value() == "DELIMITED" {
            return Err(protox::Error::new("features.message_encoding = DELIMITED is not supported"));
        }
        if is_called(&option, 1, "field_presence") {
            has_presence = Some(option.identifier_value() != "IMPLICIT");
        }
    }
    Ok(has_presence)
}

/// True if part `index` of the option's name is `name`.
fn is_called(option: &UninterpretedOption, index: usize, name: &str) -> bool {
    option.name.get(index).is_some_and(|part| part.name_part == name)
}
