//! The columns and the key that a new topic of a mirror gets.
//!
//! The fields of a key are the PRIMARY KEY. If the values lack some of them, they get columns of their own.

use crate::record::value_prefix;
use crate::record::{CHANGELOG, KEY_PREFIX, VALUE_INCLUDE};
use crate::sample::Sampled;
use crate::topics::TOPIC;
use arrow::datatypes::{DataType, Field, Fields};
use highwater_connector::formats::{FORMAT, PROTOBUF_DESCRIPTOR};
use highwater_connector::registry::{self, ID, SUBJECT, id_text};
use highwater_connector::schema_change::TableSchema;
use highwater_connector::{OptionText, Options};
use highwater_core::error::{Error, Result};
use highwater_format::Format;
use highwater_format::column_mapping::find;
use highwater_format::inference::following::{follow_subject, follow_values, type_tag};
use highwater_format::inference::{KEY_COLUMN, Subject};
use highwater_format::json::fields_of;
use highwater_format::schemas::Language;
use std::collections::BTreeMap;

/// The prefix of the columns for the fields of a key that the value lacks.
const KEY_FIELD_PREFIX: &str = "_key_";

/// Refuses a format whose records do not say which fields they have.
pub(super) fn check_format(options: &Options) -> Result<()> {
    let prefix = value_prefix(options);
    let format = options.topic_format(prefix)?;
    if !format.is_json() && format.registry().is_none() {
        let error = options.wrong(FORMAT.under(prefix), "a mirror cannot infer columns from such records");
        return Err(error.help("mirror JSON, or set 'schema.registry.url' for Avro and Protobuf"));
    }
    let of_one_topic =
        [ID.name, SUBJECT.name, "avro.schema", PROTOBUF_DESCRIPTOR.name].map(|name| format!("{prefix}{name}"));
    let of_one_key = [VALUE_INCLUDE.name, KEY_PREFIX.name, "key.fields"];
    match options.all().find(|(name, _)| of_one_topic.iter().any(|own| own == name) || of_one_key.contains(name)) {
        Some((name, _)) => {
            Err(Error::invalid(format!("a mirror chooses '{name}' for each topic itself")).help("leave the option out"))
        }
        None => Ok(()),
    }
}

/// The options of a mirror that the definitions of its topics depend on.
fn decisive_options(options: &Options) -> Result<[(String, String); 2]> {
    let format = FORMAT.under(value_prefix(options));
    let changelog = (CHANGELOG.name.to_owned(), options.choice(&CHANGELOG)?.to_owned());
    Ok([(format.name.to_string(), options.required(format)?.to_owned()), changelog])
}

/// Refuses `options` under which a topic would not have got the `known` definition.
pub(super) fn check_unchanged(options: &Options, known: &TableSchema) -> Result<()> {
    match decisive_options(options)?.into_iter().find(|(name, text)| known.options.get(name) != Some(text)) {
        Some((name, _)) => Err(Error::invalid(format!("its '{name}' has changed, so its copies would get other rows"))
            .help("undo that, or give the mirror another name and new targets")),
        None => Ok(()),
    }
}

/// The definition of `topic`, which has this `sample`, in a mirror with `options`.
pub(super) fn infer(options: &Options, topic: &str, sample: &Sampled) -> Result<TableSchema> {
    let prefix = value_prefix(options);
    let format = options.topic_format(prefix)?.with_topic(topic, "value");
    let mut own = BTreeMap::from([(TOPIC.name.to_owned(), topic.to_owned())]);
    own.extend(decisive_options(options)?);
    let mut values = Fields::empty();
    if let Some(registry) = format.registry() {
        let subject = Subject::find(&registry, &sample.values)?;
        values = follow_subject(&values, &Subject::default(), &subject);
        own.extend(subject.id.map(|id| (ID.under(prefix).name.into_owned(), id_text(&registry, id))));
        if let Some(language) = subject.language.filter(|language| *language != language_of(&format)) {
            let error = Error::data(format!("its schema is in {language:?}"));
            return Err(
                error.help("exclude the topic with 'table-name' = '*; !NAME', and copy it in a second mirror whose 'format' matches its schema")
            );
        }
    }
    if format.is_json() && !sample.values.is_empty() {
        values = follow_values(&values, &sample.values, &format)?;
    }
    if values.is_empty() {
        return Err(match sample.values.is_empty() {
            true => Error::data("it has no records yet"),
            false => Error::data("its records have no fields, or no schema in the registry")
                .help("check 'format', or exclude the topic with 'table-name' = '*; !NAME'"),
        });
    }

    let is_upsert = options.choice(&CHANGELOG)? == "upsert";
    let mut columns = Vec::from_iter(values.iter().map(|column| Field::clone(column)));
    let mut key = Vec::new();
    if is_upsert || format.changes() {
        let (fields, key_options) = infer_key(options, topic, sample)?;
        let in_value = fields.iter().map(|field| Some(values[find(&values, field.name())?].name().clone()));
        key = in_value.collect::<Option<_>>().unwrap_or_default();
        if is_upsert {
            own.extend(key_options);
        }
        if key.is_empty() && is_upsert {
            let prefix = if fields[0].name() == KEY_COLUMN { "" } else { KEY_FIELD_PREFIX };
            key = fields.iter().map(|field| format!("{prefix}{}", field.name())).collect();
            columns.splice(..0, fields.iter().zip(&key).map(|(field, name)| Field::clone(field).with_name(name)));
            own.insert(VALUE_INCLUDE.name.to_owned(), "EXCEPT_KEY".to_owned());
            own.extend((!prefix.is_empty()).then(|| (KEY_PREFIX.name.to_owned(), prefix.to_owned())));
        } else if key.is_empty() {
            return Err(Error::data("the fields of its keys are not in its rows").help(KEY_ADVICE));
        }
    }
    Ok(TableSchema { key, options: own, ..TableSchema::of_inferred(&columns) })
}

const KEY_ADVICE: &str =
    "exclude the topic with 'table-name' = '*; !NAME'; a second mirror with a plain 'format' appends its records";

fn language_of(format: &Format) -> Language {
    match format {
        Format::Avro(_) | Format::DebeziumAvro(_) => Language::Avro,
        Format::Protobuf(_) => Language::Protobuf,
        _ => Language::Json,
    }
}

/// The fields of the keys of `topic`, at least one, and the options by which they are read.
fn infer_key(options: &Options, topic: &str, sample: &Sampled) -> Result<(Fields, Vec<(String, String)>)> {
    let given = options.text_if_given(FORMAT.under("key."));
    let option = |name: &str, text: &str| (format!("key.{name}"), text.to_owned());
    let registry = registry::named(options, "key.")?
        .map_or_else(|| registry::named(options, value_prefix(options)), |own| Ok(Some(own)))?;
    let json = Format::named("json")?;
    let are_framed = match given {
        Some(name) if name != "json" => name == "avro" || name == "protobuf",
        _ => sample.keys.iter().all(|key| !type_tag(key, &json).is_empty()),
    };
    if let Some(mut registry) = registry.filter(|_| are_framed) {
        registry.topic = (topic.to_owned(), "key");
        let subject = Subject::find(&registry, &sample.keys)?;
        let fields = follow_subject(&Fields::empty(), &Subject::default(), &subject);
        if let Some(language) = subject.language.filter(|_| !fields.is_empty()) {
            let format = format!("{language:?}").to_lowercase();
            return Ok((fields, vec![option(FORMAT.name, &format), option(SUBJECT.name, &registry.subject_of(""))]));
        }
    }
    if sample.keys.is_empty() {
        return Err(match sample.values.is_empty() {
            true => Error::data("it has no records yet"),
            false => Error::data("its records have no keys").help(KEY_ADVICE),
        });
    }
    let objects = Vec::from_iter(sample.keys.iter().map(|key| without_envelope(key)));
    let fields = follow_values(&Fields::empty(), &objects, &json).unwrap_or_default();
    if !fields.is_empty() && given.is_none_or(|name| name == "json") {
        return Ok((fields, vec![option(FORMAT.name, "json")]));
    }
    let is_text = |key: &Vec<u8>| str::from_utf8(key).is_ok_and(|text| !text.contains(char::is_control));
    let data_type = if sample.keys.iter().all(is_text) { DataType::Utf8 } else { DataType::Binary };
    Ok((vec![Field::new(KEY_COLUMN, data_type, true)].into(), vec![option(FORMAT.name, "raw")]))
}

/// The payload of `key` if it is in Kafka Connect's envelope, and else `key`.
fn without_envelope(key: &[u8]) -> &[u8] {
    let fields = str::from_utf8(key).map(fields_of).unwrap_or_default();
    let field = |name: &str| fields.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_bytes());
    field("schema").and(field("payload")).unwrap_or(key)
}

/// The options by which the keys of `table` reach their registry, if they have one. Unless the `mirror` names it, it is that of the values.
pub(super) fn key_registry_options(
    table: &TableSchema,
    mirror: &BTreeMap<String, OptionText>,
) -> Vec<(String, OptionText)> {
    let under = |prefix: &str| {
        let own = mirror.iter().filter_map(|(name, option)| Some((name.strip_prefix(prefix)?, option)));
        let own = own.filter(|(name, _)| name.starts_with("schema.registry."));
        Some(Vec::from_iter(own.map(|(name, option)| (format!("key.{name}"), option.clone()))))
            .filter(|all| !all.is_empty())
    };
    let has_registry = table.options.contains_key(SUBJECT.under("key.").name.as_ref());
    ["key.", "value.", ""].into_iter().filter(|_| has_registry).find_map(under).unwrap_or_default()
}
