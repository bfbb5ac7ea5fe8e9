//! Rewrites PostgreSQL's text of a value as JSON.

use crate::cdc::{write_json, write_text};
use arrow::datatypes::DataType;
use highwater_core::batch::variant::is_variant;

/// Conversion from a column's text to JSON.
#[derive(Debug, Clone)]
pub(super) enum Conversion {
    /// A string, from which format `json` reads numbers and times, too.
    Text,
    Boolean,
    /// `char(n)`, without the blanks that fill it.
    Padded,
    Bytes,
    Json,
    Array(Box<Conversion>),
}

impl Conversion {
    /// The conversion for a column whose type name on the server is `remote`.
    pub(super) fn between(remote: &str, local: &DataType) -> Self {
        match (remote, local) {
            (_, DataType::List(item)) if remote.ends_with("[]") => match item.data_type() {
                // the type of an array does not tell its dimensions
                inner @ DataType::List(_) => Conversion::between(remote, inner),
                inner if is_variant(inner) => Conversion::Array(Box::new(Conversion::Json)),
                inner => Conversion::Array(Box::new(Conversion::between(remote.trim_end_matches("[]"), inner))),
            },
            (_, nested) if nested.is_nested() && !is_variant(nested) => Conversion::Json,
            (_, DataType::Binary) => Conversion::Bytes,
            ("boolean", _) => Conversion::Boolean,
            ("bpchar", _) => Conversion::Padded,
            _ => Conversion::Text,
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>, value: Option<&[u8]>) {
        let Some(text) = value else { return out.extend_from_slice(b"null") };
        match (self, text) {
            (Conversion::Boolean, b"t") => out.extend_from_slice(b"true"),
            (Conversion::Boolean, b"f") => out.extend_from_slice(b"false"),
            (Conversion::Padded, _) => {
                write_text(out, &text[..text.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1)])
            }
            (Conversion::Bytes, [b'\\', b'x', digits @ ..]) => write_text(out, digits),
            (Conversion::Json, _) => write_json(out, text),
            (Conversion::Array(element), [.., b'}']) => element.write_array(out, text),
            _ => write_text(out, text),
        }
    }

    /// Writes an array of such elements: `{1,NULL,"a \"b\""}`, perhaps nested, perhaps after its bounds `[0:2]=`.
    fn write_array(&self, out: &mut Vec<u8>, text: &[u8]) {
        let mut bytes = text.iter().copied().skip_while(|byte| *byte != b'{').peekable();
        let mut element = Vec::new();
        while let Some(byte) = bytes.next() {
            element.clear();
            match byte {
                b'{' => out.push(b'['),
                b'}' => out.push(b']'),
                b',' => out.push(b','),
                b'"' => {
                    while let Some(byte) = bytes.next().filter(|byte| *byte != b'"') {
                        element.extend(if byte == b'\\' { bytes.next() } else { Some(byte) });
                    }
                    self.write(out, Some(&element));
                }
                first => {
                    element.push(first);
                    element.extend(std::iter::from_fn(|| bytes.next_if(|byte| !matches!(byte, b',' | b'}'))));
                    self.write(out, (element != b"NULL").then_some(&element));
                }
            }
        }
    }
}
