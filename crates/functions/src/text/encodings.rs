//! Flink's functions that write texts as bytes or digits and read them again.

use crate::Rowwise;
use crate::arguments::{by_row, coerce_arguments, numbers, texts};
use arrow::array::{AsArray, BinaryArray, StringArray};
use arrow::datatypes::DataType::{Binary, Int64, Utf8};
use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use datafusion_common::{Result, exec_err};
use datafusion_expr::ScalarUDF;
use std::borrow::Cow;
use std::sync::Arc;

/// Functions that are the same in both dialects.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        Rowwise::new(
            "from_base64",
            |a| coerce_arguments("from_base64", a, &[Utf8], 0, Utf8),
            |columns, _| {
                let text = |row| Some(text_of(&BASE64.decode(texts(columns, 0).value(row)).ok()?).into_owned());
                Ok(Arc::new(by_row(columns, text).collect::<StringArray>()))
            },
        )
        .partial()
        .documented(
            "from_base64(text)",
            "The text that is written in base64; NULL if it is not.",
            "from_base64('aGVsbG8gd29ybGQ=') = 'hello world'",
        )
        .planned(),
        Rowwise::new(
            "to_base64",
            |a| coerce_arguments("to_base64", a, &[Utf8], 0, Utf8),
            |columns, _| {
                let written = |row| Some(BASE64.encode(texts(columns, 0).value(row)));
                Ok(Arc::new(by_row(columns, written).collect::<StringArray>()))
            },
        )
        .documented("to_base64(text)", "The text in base64.", "to_base64('hello world') = 'aGVsbG8gd29ybGQ='")
        .planned(),
        Rowwise::new(
            "hex",
            |a| match a {
                [text] if text.is_string() => coerce_arguments("hex", a, &[Utf8], 0, Utf8),
                _ => coerce_arguments("hex", a, &[Int64], 0, Utf8),
            },
            |columns, _| {
                Ok(match columns[0].as_string_opt::<i32>() {
                    Some(texts) => {
                        Arc::new(texts.iter().map(|text| text.map(hex::encode_upper)).collect::<StringArray>())
                    }
                    None => {
                        let numbers = numbers(columns, 0).unwrap_or_default();
                        Arc::new(by_row(columns, |row| Some(format!("{:X}", numbers[row]))).collect::<StringArray>())
                    }
                })
            },
        )
        .documented(
            "hex(value)",
            "An integer, or the bytes of a text, in hexadecimal digits.",
            "hex('hello') = '68656C6C6F'",
        )
        .planned(),
        Rowwise::new(
            "unhex",
            |a| coerce_arguments("unhex", a, &[Utf8], 0, Binary),
            |columns, _| {
                Ok(Arc::new(by_row(columns, |row| unhex(texts(columns, 0).value(row))).collect::<BinaryArray>()))
            },
        )
        .partial()
        .documented(
            "unhex(text)",
            "The bytes that are written in hexadecimal digits; NULL if there are other characters.",
            "unhex('4D7953514C') = x'4d7953514c'",
        )
        .planned(),
        Rowwise::new(
            "bin",
            |a| coerce_arguments("bin", a, &[Int64], 0, Utf8),
            |columns, _| {
                let numbers = numbers(columns, 0).unwrap_or_default();
                Ok(Arc::new(by_row(columns, |row| Some(format!("{:b}", numbers[row]))).collect::<StringArray>()))
            },
        )
        .documented("bin(number)", "An integer in binary digits.", "bin(12) = '1100'")
        .planned(),
    ]
}

/// Functions that have other encodings, or another reading of numbers, in DataFusion.
pub(crate) fn of_flink() -> Vec<Arc<ScalarUDF>> {
    vec![
        Rowwise::new(
            "encode",
            |a| coerce_arguments("encode", a, &[Utf8, Utf8], 0, Binary),
            |columns, _| {
                let (texts, names) = (texts(columns, 0), texts(columns, 1));
                let encoded = by_row(columns, |row| {
                    Some(Charset::named(names.value(row)).map(|set| set.encode(texts.value(row))))
                });
                Ok(Arc::new(encoded.map(Option::transpose).collect::<Result<BinaryArray>>()?))
            },
        )
        .documented(
            "encode(text, charset)",
            "The bytes of a text in US-ASCII, ISO-8859-1, UTF-8, UTF-16BE, UTF-16LE or UTF-16.",
            "encode('ä', 'UTF-8') = x'c3a4'",
        )
        .planned(),
        Rowwise::new(
            "decode",
            |a| coerce_arguments("decode", a, &[Binary, Utf8], 0, Utf8),
            |columns, _| {
                let (bytes, names) = (columns[0].as_binary::<i32>(), texts(columns, 1));
                let decoded = by_row(columns, |row| {
                    Some(Charset::named(names.value(row)).map(|set| set.decode(bytes.value(row))))
                });
                Ok(Arc::new(decoded.map(Option::transpose).collect::<Result<StringArray>>()?))
            },
        )
        .documented(
            "decode(bytes, charset)",
            "The text that the bytes are in US-ASCII, ISO-8859-1, UTF-8, UTF-16BE, UTF-16LE or UTF-16.",
            "decode(x'c3a4', 'UTF-8') = 'ä'",
        )
        .planned(),
        Rowwise::new(
            "chr",
            |a| coerce_arguments("chr", a, &[Int64], 0, Utf8),
            |columns, _| {
                let numbers = numbers(columns, 0).unwrap_or_default();
                let character = |row: usize| Some(chr(numbers[row]));
                Ok(Arc::new(by_row(columns, character).collect::<StringArray>()))
            },
        )
        .documented(
            "chr(number)",
            "The character with this number, of which the lowest 8 bits count; an empty text if it is negative.",
            "chr(353) = 'a'",
        )
        .planned(),
    ]
}

/// Base64 whose last characters `=` may be missing.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

fn text_of(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

/// Reads hexadecimal digits. If their number is odd, the first one counts as a byte 0, as in Flink.
fn unhex(text: &str) -> Option<Vec<u8>> {
    if text.len().is_multiple_of(2) {
        return hex::decode(text).ok();
    }
    let rest = text.strip_prefix(|first: char| first.is_ascii_hexdigit())?;
    Some([vec![0], hex::decode(rest).ok()?].concat())
}

fn chr(number: i64) -> String {
    match u8::try_from(number & 0xff) {
        Ok(byte) if number >= 0 => char::from(byte).into(),
        _ => String::new(),
    }
}

/// An encoding of texts.
#[derive(Clone, Copy, PartialEq)]
enum Charset {
    Ascii,
    Latin1,
    Utf8,
    Utf16Be,
    Utf16Le,
    /// UTF-16 with a mark of its byte order, which is big-endian when written.
    Utf16,
}

impl Charset {
    fn named(name: &str) -> Result<Self> {
        match name.to_ascii_uppercase().as_str() {
            "US-ASCII" | "ASCII" => Ok(Charset::Ascii),
            "ISO-8859-1" | "LATIN1" => Ok(Charset::Latin1),
            "UTF-8" | "UTF8" => Ok(Charset::Utf8),
            "UTF-16BE" => Ok(Charset::Utf16Be),
            "UTF-16LE" => Ok(Charset::Utf16Le),
            "UTF-16" => Ok(Charset::Utf16),
            _ => exec_err!(
                "'{name}' is not a charset that encode and decode know. There are US-ASCII, ISO-8859-1, UTF-8, UTF-16BE, UTF-16LE and UTF-16"
            ),
        }
    }

    /// The bytes of `text`. Characters that the charset lacks become `?`.
    fn encode(self, text: &str) -> Vec<u8> {
        let narrow = |most: u32| text.chars().map(|c| if u32::from(c) <= most { c as u8 } else { b'?' }).collect();
        match self {
            Charset::Ascii => narrow(0x7f),
            Charset::Latin1 => narrow(0xff),
            Charset::Utf8 => text.as_bytes().to_vec(),
            Charset::Utf16Be => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            Charset::Utf16Le => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            Charset::Utf16 if text.is_empty() => Vec::new(),
            Charset::Utf16 => [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_be_bytes).collect(),
        }
    }

    /// Decodes `bytes`. Invalid sequences become U+FFFD.
    fn decode(self, bytes: &[u8]) -> String {
        let wide = |bytes: &[u8], read: fn([u8; 2]) -> u16| {
            let (pairs, rest) = bytes.as_chunks::<2>();
            let units = pairs.iter().map(|pair| read(*pair));
            let mut text: String =
                char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect();
            text.extend(rest.first().map(|_| char::REPLACEMENT_CHARACTER));
            text
        };
        match self {
            Charset::Ascii => bytes
                .iter()
                .map(|byte| if byte.is_ascii() { char::from(*byte) } else { char::REPLACEMENT_CHARACTER })
                .collect(),
            Charset::Latin1 => bytes.iter().copied().map(char::from).collect(),
            Charset::Utf8 => text_of(bytes).into_owned(),
            Charset::Utf16Be => wide(bytes, u16::from_be_bytes),
            Charset::Utf16Le => wide(bytes, u16::from_le_bytes),
            Charset::Utf16 => match bytes {
                [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
                [0xfe, 0xff, rest @ ..] | rest => wide(rest, u16::from_be_bytes),
            },
        }
    }
}
