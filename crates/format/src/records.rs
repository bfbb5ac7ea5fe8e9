//! Collects records, and splits a byte stream into them.
//!
//! A record ends at a newline. Neither that nor a carriage return before it is part of the record. In CSV a newline between quotes is text,
//! unless the quote is never closed as a field's quote is: then its line is a record, a bad one, and the lines after it are read.
//! The last record of a stream may lack its newline.

use crate::swar::SPARE_BYTES;
use arrow::array::BinaryArray;
use arrow::buffer::{Buffer, OffsetBuffer, ScalarBuffer};
use highwater_core::error::{Error, Result};
use memchr::{memchr, memchr2_iter, memchr3_iter};

/// Maximum length of a record; a longer one is refused, because most likely it is not a record.
pub const RECORD_BYTES_MAX: usize = 64 << 20;

/// Number of lines in which the closing quote of a field is searched, after a quote in it that is not escaped.
const UNESCAPED_LINES_MAX: usize = 100;

/// Records, one after the other in one buffer.
#[derive(Debug)]
pub struct Records {
    bytes: Vec<u8>,
    ends: Vec<i32>,
}

impl Default for Records {
    fn default() -> Self {
        Records::with_capacity(0, 0)
    }
}

impl Records {
    /// Reserves capacity for this many records and bytes.
    pub fn with_capacity(records: usize, bytes: usize) -> Self {
        let mut ends = Vec::with_capacity(records + 1);
        ends.push(0);
        Records { bytes: Vec::with_capacity(bytes), ends }
    }

    /// Appends a record. The caller keeps the total below 2 GiB.
    #[inline]
    pub fn push(&mut self, record: &[u8]) {
        self.bytes.extend_from_slice(record);
        self.ends.push(i32::try_from(self.bytes.len()).expect("a batch of records stays below 2 GiB"));
    }

    /// The number of records.
    #[inline]
    pub fn len(&self) -> usize {
        self.ends.len() - 1
    }

    /// True if there are no records.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The size of all records, in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The records as an array, without copying.
    pub fn finish(self) -> BinaryArray {
        let ends = OffsetBuffer::new(ScalarBuffer::from(self.ends));
        BinaryArray::new(ends, Buffer::from_vec(self.bytes), None)
    }
}

/// Sizes the buffer for a batch of records by the batch before it. Growing a buffer copies it, and a sink that stages the records also
/// holds their spare capacity.
#[derive(Default)]
pub(crate) struct RecordWriter {
    /// The average size of the last batch's records.
    record_bytes: usize,
}

impl RecordWriter {
    /// One large record must not make the next batch reserve as much for each row.
    const RESERVED_BYTES_MAX: usize = 16 << 20;

    /// Makes `count` records, each of which `append` writes.
    pub fn write(
        &mut self,
        count: usize,
        mut append: impl FnMut(usize, &mut Vec<u8>) -> Result<()>,
    ) -> Result<BinaryArray> {
        let expected = (count * self.record_bytes).min(Self::RESERVED_BYTES_MAX);
        let mut records = Records::with_capacity(count, expected + expected / 16 + SPARE_BYTES);
        for row in 0..count {
            append(row, &mut records.bytes)?;
            records.ends.push(records.bytes.len() as i32);
        }
        let size = records.bytes();
        check_size(size)?;
        if count > 0 {
            self.record_bytes = size.div_ceil(count);
        }
        if records.bytes.capacity() > size + size / 4 + SPARE_BYTES {
            records.bytes.shrink_to_fit();
        }
        Ok(records.finish())
    }
}

/// Makes an array of records that follow each other in `bytes` and end at `ends`.
pub(crate) fn array(bytes: Vec<u8>, ends: &[usize]) -> Result<BinaryArray> {
    check_size(bytes.len())?;
    let ends = std::iter::once(0).chain(ends.iter().map(|end| *end as i32)).collect::<ScalarBuffer<i32>>();
    Ok(BinaryArray::new(OffsetBuffer::new(ends), Buffer::from_vec(bytes), None))
}

/// Refuses more bytes than the records of one batch can have: 2 GiB.
pub(crate) fn check_size(bytes: usize) -> Result<()> {
    match i32::try_from(bytes) {
        Ok(_) => Ok(()),
        Err(_) => Err(Error::data(format!("the rows of one batch take {bytes} bytes as records, more than 2 GiB"))),
    }
}

/// The rule by which a byte stream is split into records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// At every newline.
    Lines {
        /// Lines that are not records.
        skips: SkippedLines,
    },
    /// At every newline outside quotes, as in CSV.
    Quoted {
        /// The byte between fields. A quote opens a quoted field only directly after it, or at the start of a record.
        delimiter: u8,
        /// The byte around a quoted field.
        quote: u8,
        /// The byte before a quote that is text; None if such a quote is doubled.
        escape: Option<u8>,
        /// Lines that are not records.
        skips: SkippedLines,
    },
}

/// Lines that are not records, and are skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SkippedLines {
    /// None: an empty line is an empty record.
    Nothing,
    /// Empty lines.
    Empty,
    /// Lines with nothing but white space.
    Blank,
    /// Lines that begin with `#`.
    Comments,
    /// Empty lines and those that begin with `#`.
    EmptyAndComments,
}

/// The start of a comment line.
pub(crate) const COMMENT: &[u8] = b"#";

/// One record of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The record, without its end of line.
    pub record: &'a [u8],
    /// The bytes up to the start of the next record.
    pub length: usize,
}

impl Framing {
    /// Splits off the first record of `bytes`, which must begin with a record. None if its newline is missing, unless the stream is
    /// `at_end`.
    #[inline]
    pub fn first<'a>(&self, bytes: &'a [u8], at_end: bool) -> Option<Frame<'a>> {
        let newline = match self {
            Framing::Lines { .. } => memchr(b'\n', bytes),
            // quotes in a comment have no meaning
            Framing::Quoted { skips: SkippedLines::Comments | SkippedLines::EmptyAndComments, .. }
                if bytes.starts_with(COMMENT) =>
            {
                memchr(b'\n', bytes)
            }
            Framing::Quoted { delimiter, quote, escape, .. } => {
                newline_outside_quotes(bytes, *delimiter, *quote, *escape, at_end)
            }
        };
        let (line, length) = match newline {
            Some(end) => (&bytes[..end], end + 1),
            None if at_end && !bytes.is_empty() => (bytes, bytes.len()),
            None => return None,
        };
        Some(Frame { record: line.strip_suffix(b"\r").unwrap_or(line), length })
    }

    /// True if `record` is not a record but a line to be skipped.
    #[inline]
    pub fn skips(&self, record: &[u8]) -> bool {
        let (Framing::Lines { skips } | Framing::Quoted { skips, .. }) = self;
        match skips {
            SkippedLines::Nothing => false,
            SkippedLines::Empty => record.is_empty(),
            SkippedLines::Blank => record.trim_ascii().is_empty(),
            SkippedLines::Comments => record.starts_with(COMMENT),
            SkippedLines::EmptyAndComments => record.is_empty() || record.starts_with(COMMENT),
        }
    }

    /// True if every newline ends a record, so that a file can be split anywhere and read from the next line on.
    pub fn is_splittable(&self) -> bool {
        matches!(self, Framing::Lines { .. })
    }
}

/// Offset of the newline that ends the first record of `bytes`. As in the CSV reader, a quote opens a quoted field only at the field's
/// start.
///
/// A field of several lines ends with its first line if the next quote opens a field of a later record, or if it has no closing quote
/// within [`RECORD_BYTES_MAX`]. The answer does not depend on how many bytes follow those that decide it.
fn newline_outside_quotes(bytes: &[u8], delimiter: u8, quote: u8, escape: Option<u8>, at_end: bool) -> Option<usize> {
    let mut quoted = false;
    let mut escaped = None;
    // the first newline in the open field
    let mut newline = None;
    // the end of a field with quotes that are not escaped
    let mut skipped = 0;
    for at in memchr3_iter(quote, b'\n', escape.unwrap_or(quote), bytes) {
        match (bytes[at], quoted) {
            _ if at < skipped => {}
            _ if at >= RECORD_BYTES_MAX && newline.is_some() => return newline,
            (b'\n', false) => return Some(at),
            (b'\n', true) => newline = newline.or(Some(at)),
            _ if escaped == Some(at) => {}
            (byte, true) if escape == Some(byte) => escaped = Some(at + 1),
            (byte, false) if byte == quote => quoted = at == 0 || bytes[at - 1] == delimiter,
            (byte, true) if byte == quote && bytes.get(at + 1) == Some(&quote) => escaped = Some(at + 1),
            (byte, true) if byte == quote => {
                if !is_field_end(&bytes[at + 1..], delimiter) {
                    if newline.is_some() && is_field_start(bytes, at, delimiter) {
                        return newline;
                    }
                    skipped = closing_quote(bytes, at, delimiter, newline.is_some(), at_end)? + 1;
                }
                quoted = false;
                newline = None;
            }
            _ => {}
        }
    }
    newline.filter(|_| at_end || bytes.len() > RECORD_BYTES_MAX)
}

/// Offset of the quote that was meant to close a field whose quotes are not escaped, so that its last lines do not pass for records. The
/// first of these quotes is at `first`, which is the answer if no other is found. None if that depends on bytes that follow.
fn closing_quote(bytes: &[u8], first: usize, delimiter: u8, has_lines: bool, at_end: bool) -> Option<usize> {
    // unlike an inch mark
    let opens_quotation = |at: usize| {
        !bytes[at - 1].is_ascii_alphanumeric() && bytes.get(at + 1).is_some_and(|next| !next.is_ascii_whitespace())
    };
    let mut in_quotation = opens_quotation(first);
    // a field of one line, such as `"Emma" by Austen`
    if !has_lines && !in_quotation {
        return Some(first);
    }
    let mut lines = 0;
    for at in memchr2_iter(bytes[first], b'\n', &bytes[first + 1..]).map(|offset| first + 1 + offset) {
        if bytes[at] == b'\n' {
            lines += 1;
            if lines > UNESCAPED_LINES_MAX || (in_quotation && !has_lines && lines == 1) {
                return Some(first);
            }
        } else if is_field_start(bytes, at, delimiter) {
            return Some(first);
        } else if !in_quotation && is_field_end(&bytes[at + 1..], delimiter) {
            return Some(at);
        } else {
            in_quotation = !in_quotation && opens_quotation(at);
        }
    }
    at_end.then_some(first)
}

/// True if the byte at `at`, which is not the first, follows a delimiter or a newline.
fn is_field_start(bytes: &[u8], at: usize, delimiter: u8) -> bool {
    [delimiter, b'\n'].contains(&bytes[at - 1])
}

/// True if `rest` has only white space before its first delimiter or newline.
fn is_field_end(rest: &[u8], delimiter: u8) -> bool {
    rest.iter().take_while(|byte| ![delimiter, b'\n'].contains(byte)).all(u8::is_ascii_whitespace)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(framing: Framing, text: &str, expected: &[&str]) {
        let (mut rest, mut found) = (text.as_bytes(), Vec::new());
        while let Some(frame) = framing.first(rest, true) {
            if !framing.skips(frame.record) {
                found.push(String::from_utf8_lossy(frame.record).into_owned());
            }
            rest = &rest[frame.length..];
        }
        assert_eq!(found, expected, "{text:?}");
    }

    #[test]
    fn lines_end_with_lf_or_crlf() {
        let raw = Framing::Lines { skips: SkippedLines::Nothing };
        check(raw, "", &[]);
        check(raw, "a\nb", &["a", "b"]);
        check(raw, "a\r\n\r\n\nb\n", &["a", "", "", "b"]);
        check(Framing::Lines { skips: SkippedLines::Empty }, "a\r\n\r\n\n b\n \n", &["a", " b", " "]);
        check(Framing::Lines { skips: SkippedLines::Blank }, "a\r\n\r\n\n b\n \t\n", &["a", " b"]);
        assert_eq!(raw.first(b"no end", false), None);
    }

    #[test]
    fn a_newline_between_quotes_is_text() {
        let csv = Framing::Quoted { delimiter: b',', quote: b'"', escape: None, skips: SkippedLines::Empty };
        check(csv, "a,\"b\nc\"\nd\n\n", &["a,\"b\nc\"", "d"]);
        check(csv, "\"a\"\"\n\"\"\",b\nc", &["\"a\"\"\n\"\"\",b", "c"]);
        check(csv, "\"\"\nb\n", &["\"\"", "b"]);
        // not at the start of a field, so it is an inch mark
        check(csv, "5\" disk,b\nc\n", &["5\" disk,b", "c"]);
        let escaped = Framing::Quoted { delimiter: b',', quote: b'"', escape: Some(b'\\'), skips: SkippedLines::Empty };
        check(escaped, "\"a \\\"b\\\"\n\\\\\"\nc\\\n", &["\"a \\\"b\\\"\n\\\\\"", "c\\"]);
    }

    #[test]
    fn comment_lines_are_skipped() {
        let skips = SkippedLines::EmptyAndComments;
        let text = "# it's \"new\nto\n\n#\n be # not\n\"#\"\n";
        check(Framing::Lines { skips }, text, &["to", " be # not", "\"#\""]);
        let quoted = Framing::Quoted { delimiter: b' ', quote: b'"', escape: None, skips };
        check(quoted, text, &["to", " be # not", "\"#\""]);
    }
}
