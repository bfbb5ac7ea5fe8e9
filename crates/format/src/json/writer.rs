//! Writes columns as JSON values.
//!
//! Whatever a column's values have in common is prepared once for a batch: its name with the punctuation around it, the form of its
//! values, and whether any text needs escapes. Arrow writes lists, maps with text keys, floating-point numbers and rare types, and asks
//! [`Encoders`] for their parts.
//!
//! The bytes must not change between releases, because a key's bytes decide its partition.

use super::Settings;
use super::non_finite::NonFiniteEncoders;
use crate::json_scan::compact;
use crate::printer::{Printer, SQL_TIMESTAMP, SQL_TIMESTAMP_WITH_ZONE, TimeStyle};
use crate::swar::{SPARE_BYTES, append_prefix};
use arrow::array::{Array, AsArray, BinaryArray, MapArray, StringArray, StructArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, FieldRef};
use arrow::error::ArrowError;
use arrow::json::writer::{NullableEncoder, make_encoder};
use arrow::json::{Encoder, EncoderFactory, EncoderOptions};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use highwater_core::batch::variant::is_variant;
use std::sync::Arc;

/// The options with which [`make_encoder`] writes by `settings`.
pub(super) fn encoder_options(settings: &Settings) -> EncoderOptions {
    let encoders = Encoders(TimeStyle { iso: settings.iso_timestamps, flink: settings.flink });
    let options =
        EncoderOptions::default().with_explicit_nulls(settings.nulls).with_encoder_factory(Arc::new(encoders));
    if settings.iso_timestamps {
        return options;
    }
    options.with_timestamp_format(SQL_TIMESTAMP.into()).with_timestamp_tz_format(SQL_TIMESTAMP_WITH_ZONE.into())
}

/// Makes the encoders that replace Arrow's.
#[derive(Debug)]
struct Encoders(TimeStyle);

impl EncoderFactory for Encoders {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        match Values::new(array, self.0, options)? {
            Some(values) => Ok(Some(NullableEncoder::new(Box::new(values), array.nulls().cloned()))),
            None => NonFiniteEncoders.make_default_encoder(field, array, options),
        }
    }
}

/// Writes the values of one column that are not NULL.
enum Values<'a> {
    Numbers(Printer<'a>),
    Times(Printer<'a>),
    PlainTexts {
        offsets: &'a [i32],
        bytes: &'a [u8],
    },
    /// Some of the texts need escapes.
    Texts(&'a StringArray),
    Variants {
        texts: &'a StringArray,
        /// A record must stay on one line.
        has_line_breaks: bool,
    },
    Base64(&'a BinaryArray),
    Objects(Objects<'a>),
    Maps(Maps<'a>),
    Arrow(NullableEncoder<'a>),
}

impl<'a> Values<'a> {
    /// None if `array` is left to Arrow.
    fn new(array: &'a dyn Array, style: TimeStyle, options: &'a EncoderOptions) -> Result<Option<Self>, ArrowError> {
        Ok(match array.data_type() {
            DataType::Utf8 => {
                let texts: &StringArray = array.as_string();
                let (offsets, bytes) = (texts.value_offsets(), texts.value_data());
                let used = &bytes[offsets[0] as usize..offsets[texts.len()] as usize];
                Some(if needs_escapes(used) { Values::Texts(texts) } else { Values::PlainTexts { offsets, bytes } })
            }
            DataType::Binary if style.flink => Some(Values::Base64(array.as_binary())),
            kind if is_variant(kind) => {
                let texts: &StringArray = array.as_struct().column(0).as_string();
                let offsets = texts.value_offsets();
                let used = &texts.value_data()[offsets[0] as usize..offsets[texts.len()] as usize];
                Some(Values::Variants { texts, has_line_breaks: memchr::memchr2(b'\n', b'\r', used).is_some() })
            }
            DataType::Struct(_) => Some(Values::Objects(Objects::new(array.as_struct(), style, options)?)),
            DataType::Map(..) if !array.as_map().key_type().is_string() => {
                Some(Values::Maps(Maps::new(array.as_map(), options)?))
            }
            kind if kind.is_numeric() => Printer::new(array, style).map(Values::Numbers),
            _ => Printer::new(array, style).map(Values::Times),
        })
    }
}

impl Encoder for Values<'_> {
    #[inline(always)]
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        match self {
            Values::Numbers(printer) => printer.print(row, out),
            Values::Times(printer) => write_quoted(out, |out| printer.print(row, out)),
            Values::PlainTexts { offsets, bytes } => {
                let (start, end) = (offsets[row] as usize, offsets[row + 1] as usize);
                out.push(b'"');
                append_prefix(out, &bytes[start..], end - start);
                out.push(b'"');
            }
            Values::Texts(texts) => write_string(texts.value(row), out),
            Values::Variants { texts, has_line_breaks } => write_variant(texts.value(row), *has_line_breaks, out),
            Values::Base64(values) => {
                write_quoted(out, |out| out.extend_from_slice(BASE64_STANDARD.encode(values.value(row)).as_bytes()));
            }
            Values::Objects(objects) => objects.write(row, out),
            Values::Maps(maps) => maps.write(row, out),
            Values::Arrow(encoder) => encoder.encode(row, out),
        }
    }
}

/// Writes rows, or the values of a ROW.
struct Objects<'a> {
    members: Vec<Member<'a>>,
    writes_nulls: bool,
}

struct Member<'a> {
    /// `,"name":`, followed by [`SPARE_BYTES`] of padding.
    label: Vec<u8>,
    nulls: Option<NullBuffer>,
    values: Values<'a>,
}

impl<'a> Objects<'a> {
    fn new(rows: &'a StructArray, style: TimeStyle, options: &'a EncoderOptions) -> Result<Self, ArrowError> {
        let mut members = Vec::with_capacity(rows.num_columns());
        for (field, column) in rows.fields().iter().zip(rows.columns()) {
            let mut label = Vec::with_capacity(2 * SPARE_BYTES);
            label.push(b',');
            write_string(field.name(), &mut label);
            label.push(b':');
            label.extend([0; SPARE_BYTES]);
            let values = match Values::new(column.as_ref(), style, options)? {
                Some(values) => values,
                None => Values::Arrow(make_encoder(field, column.as_ref(), options)?),
            };
            members.push(Member {
                label,
                nulls: column.logical_nulls().filter(|nulls| nulls.null_count() > 0),
                values,
            });
        }
        Ok(Objects { members, writes_nulls: options.explicit_nulls() })
    }

    #[inline(never)]
    fn write(&mut self, row: usize, out: &mut Vec<u8>) {
        let start = out.len();
        for Member { label, nulls, values } in &mut self.members {
            if nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)) {
                append_prefix(out, label, label.len() - SPARE_BYTES);
                values.encode(row, out);
            } else if self.writes_nulls {
                append_prefix(out, label, label.len() - SPARE_BYTES);
                out.extend_from_slice(b"null");
            }
        }
        match out.get_mut(start) {
            Some(first_comma) => *first_comma = b'{',
            None => out.push(b'{'),
        }
        out.push(b'}');
    }
}

/// Writes maps whose keys are not texts. Each key is written like a value of its type, in quotes, as in the JSON of Protocol Buffers.
struct Maps<'a> {
    offsets: &'a [i32],
    keys: NullableEncoder<'a>,
    values: NullableEncoder<'a>,
    writes_nulls: bool,
}

impl<'a> Maps<'a> {
    fn new(maps: &'a MapArray, options: &'a EncoderOptions) -> Result<Self, ArrowError> {
        if maps.key_type().is_nested() {
            let reason = "the keys of a MAP must be scalars; use map_entries(…) to write it as an array";
            return Err(ArrowError::JsonError(reason.into()));
        }
        let fields = maps.entries().fields();
        Ok(Maps {
            offsets: maps.value_offsets(),
            keys: make_encoder(&fields[0], maps.keys().as_ref(), options)?,
            values: make_encoder(&fields[1], maps.values().as_ref(), options)?,
            writes_nulls: options.explicit_nulls(),
        })
    }

    #[inline(never)]
    fn write(&mut self, row: usize, out: &mut Vec<u8>) {
        out.push(b'{');
        let start = out.len();
        for entry in self.offsets[row] as usize..self.offsets[row + 1] as usize {
            let is_null = self.values.is_null(entry);
            if is_null && !self.writes_nulls {
                continue;
            }
            if out.len() > start {
                out.push(b',');
            }

            let key = out.len();
            self.keys.encode(entry, out);
            if out.get(key) != Some(&b'"') {
                out.insert(key, b'"');
                out.push(b'"');
            }
            out.push(b':');
            if is_null {
                out.extend_from_slice(b"null");
            } else {
                self.values.encode(entry, out);
            }
        }
        out.push(b'}');
    }
}

/// The search does not stop early, so that it compiles to vector instructions.
fn needs_escapes(text: &[u8]) -> bool {
    text.iter().fold(0, |found, byte| found | u8::from((*byte < b' ') | (*byte == b'"') | (*byte == b'\\'))) != 0
}

fn write_variant(json: &str, may_have_line_breaks: bool, out: &mut Vec<u8>) {
    if may_have_line_breaks && json.contains(['\n', '\r']) {
        out.extend_from_slice(compact(json).as_bytes());
    } else {
        out.extend_from_slice(json.as_bytes());
    }
}

fn write_string(text: &str, out: &mut Vec<u8>) {
    serde_json::to_writer(out, text).expect("a vector takes every text");
}

#[inline(always)]
fn write_quoted(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(b'"');
    write(out);
    out.push(b'"');
}
