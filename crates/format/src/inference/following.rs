//! The columns that keep every value of a topic's records, given those that it has had so far.

use super::fields::of_kinds;
use super::growth::{Growth, merged, plain};
use super::subject::Subject;
use super::{Inferred, Kind, Mode, Usage};
use crate::Format;
use crate::declared::parts;
use crate::field_identity::counterpart;
use crate::glue::decompressed;
use crate::protobuf::message_index;
use crate::schemas::{split_glue_header, without_schema_id};
use arrow::datatypes::{DataType, Field, Fields};
use highwater_core::error::Result;

/// Limit of the fields to which a table grows, nested ones included. Objects with ids as keys have ever new ones.
pub const FIELDS_MAX: usize = 1000;

/// The first bytes of `record`, which name its type in a registry. There are none if it has no such prefix.
pub fn type_tag<'a>(record: &'a [u8], format: &Format) -> &'a [u8] {
    let is_protobuf = matches!(format, Format::Protobuf(_));
    let length = match (split_glue_header(record), without_schema_id(record)) {
        (Some((_, is_compressed, value)), _) => {
            record.len() - value.len() + usize::from(is_protobuf && !is_compressed && !value.is_empty())
        }
        (None, body) if body.len() == record.len() => 0,
        (None, body) => record.len() - body.len() + if is_protobuf { message_index(body).len() } else { 0 },
    };
    &record[..length]
}

/// The `known` columns, which were read by the `former` version of their subject, after they have followed it to the `newest` one.
/// Fields that only the records' own schemas have get columns, too.
pub fn follow_subject(known: &Fields, former: &Subject, newest: &Subject) -> Fields {
    let rename = |column: &Field| {
        let field = former.columns.find(column.name()).and_then(|(_, old)| counterpart(old, &newest.columns));
        column.clone().with_name(field.map_or(column.name(), Field::name))
    };
    let mut renamed = Vec::from_iter(known.iter().map(|column| rename(column)));
    // A field that takes the name of an earlier column goes on in that one.
    while let Some(index) = (0..renamed.len()).find(|index| {
        let name = renamed[*index].name();
        name != known[*index].name() && renamed.iter().filter(|other| other.name() == name).count() > 1
    }) {
        renamed[index] = Field::clone(&known[index]);
    }
    let versions = [&newest.columns].into_iter().chain(&newest.written);
    versions.fold(renamed.into(), |columns, version| merged(&columns, &plain(version), Growth::BySchema))
}

/// The `known` columns, grown to hold `records` in `format`, which is JSON. A field gets its column with its first value.
///
/// # Errors
/// If most records are bad, or they have too many fields.
pub fn follow_values(known: &Fields, records: &[impl AsRef<[u8]>], format: &Format) -> Result<Fields> {
    let mut usage = Usage { has_parquet: true, awaits_values: true, ..Usage::default() };
    known.iter().for_each(|column| register_row_fields(column.data_type(), &mut usage));
    let records = Vec::from_iter(records.iter().map(|record| decompressed(record.as_ref())));
    let is_framed = format.registry().is_some();
    let texts =
        Vec::from_iter(records.iter().map(|record| if is_framed { without_schema_id(record) } else { &record[..] }));
    let mut inferred = Inferred::from_records(&texts, format, Mode::Lossless(&usage))?;
    inferred.columns.retain_mut(|(_, kind)| keep_values(kind));
    Ok(merged(known, &plain(&of_kinds(&inferred.columns, true).into()), Growth::ByValues))
}

/// Registers the field names of existing ROW columns, so that a new sample does not infer those as MAPs.
fn register_row_fields(data_type: &DataType, usage: &mut Usage) {
    for part in parts(data_type) {
        if matches!(data_type, DataType::Struct(_)) {
            usage.members.insert(part.name().clone());
        }
        register_row_fields(part.data_type(), usage);
    }
}

/// Removes the parts of `kind` that have had no value. Returns false if nothing is left.
fn keep_values(kind: &mut Kind) -> bool {
    match kind {
        Kind::Null => return false,
        Kind::List(part) | Kind::Map(part) => return keep_values(part),
        Kind::Row(fields) => {
            fields.retain_mut(|(_, kind)| keep_values(kind));
            return !fields.is_empty();
        }
        Kind::Untyped => *kind = Kind::Text,
        _ => {}
    }
    true
}

/// The number of fields in `columns`, nested ones included.
pub fn field_count(columns: &Fields) -> usize {
    fn nested(data_type: &DataType) -> usize {
        let own = usize::from(matches!(data_type, DataType::Struct(_)));
        parts(data_type).iter().map(|part| own + nested(part.data_type())).sum()
    }
    nested(&DataType::Struct(columns.clone()))
}
