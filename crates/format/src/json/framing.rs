//! Finds the records in JSON that is not one object on each line: indented, concatenated, or the elements of arrays.
//!
//! No state is kept from one record to the next, so an offset is enough to resume. The brackets and commas between objects are therefore
//! skipped without being matched. Only the ends of records are found here, and the decoder checks their content. Text that is not an object
//! becomes a record too, a bad one, which never includes the good lines after it.

use crate::json_scan::{DEPTH_MAX, Scanner};
use crate::{Frame, Framing, SkippedLines};
use highwater_core::text::without_mark;
use memchr::{memchr, memchr_iter, memchr3};

const LINES: Framing = Framing::Lines { skips: SkippedLines::Blank };

/// Splits off the first record of `bytes`. It is empty if a line has only separators. None if the answer depends on bytes that follow,
/// unless the stream is `at_end`.
pub fn first(bytes: &[u8], at_end: bool) -> Option<Frame<'_>> {
    let start = skip(bytes, 0, b"[],");
    match bytes.get(start) {
        None | Some(b'\n') => LINES.first(bytes, at_end).map(|line| Frame { record: &[], ..line }),
        Some(b'{') => match object_end(bytes, start) {
            ObjectEnd::At(end) => complete_object(bytes, start, end, at_end),
            ObjectEnd::Unknown if !at_end => None,
            ObjectEnd::Unknown | ObjectEnd::Broken => broken_object(bytes, start, at_end),
        },
        Some(_) if bytes[0] == b',' => other_elements(bytes, start, at_end),
        Some(_) => LINES.first(bytes, at_end),
    }
}

/// The records of a message that has an array of objects, or several objects. None for any other message. With `splits_any_array`, an
/// array need not begin with an object.
#[inline]
pub(crate) fn split_message(message: &[u8], splits_any_array: bool) -> Option<Vec<&[u8]>> {
    match message.trim_ascii_start() {
        [b'[', rest @ ..] if splits_any_array || matches!(rest.trim_ascii_start(), [b'{' | b']', ..]) => {
            split_array(message)
        }
        // Within one object, only a string can have such a pair of braces.
        [b'{', rest @ ..] if memchr_iter(b'{', rest).any(|at| rest[..at].trim_ascii_end().ends_with(b"}")) => {
            split_objects(message)
        }
        _ => None,
    }
}

fn split_array(message: &[u8]) -> Option<Vec<&[u8]>> {
    let mut scanner = Scanner::new(str::from_utf8(message).ok()?);
    let mut elements = Vec::new();
    while scanner.peek().is_some() {
        scanner.array(|element| elements.push(element.as_bytes())).ok()?;
    }
    Some(elements)
}

fn split_objects(mut message: &[u8]) -> Option<Vec<&[u8]>> {
    if super::object(message, |_, _| Ok(())).is_ok() {
        return None;
    }
    let mut records = Vec::new();
    while let Some(frame) = first(message, true) {
        records.extend(Some(frame.record).filter(|record| !record.is_empty()));
        message = &message[frame.length..];
    }
    Some(records)
}

/// True unless `head`, the beginning of a file, shows that it cannot be cut at newlines and read in parallel.
pub fn is_line_delimited(head: &[u8]) -> bool {
    let head = without_mark(head).trim_ascii_start();
    let Some(end) = memchr(b'\n', head) else { return false };
    let mut lines = head[..memchr::memrchr(b'\n', head).unwrap_or(end)].split(|byte| *byte == b'\n');
    lines.all(|line| match line.trim_ascii() {
        [b'{', .., b'}'] | [b'[', .., b']'] => true,
        other => !matches!(other, [b'{' | b'[', ..]),
    })
}

/// The first position from `start` on that has neither one of the `separators` nor white space within a line. The record separator of
/// RFC 7464 counts as white space.
fn skip(bytes: &[u8], start: usize, separators: &[u8]) -> usize {
    let is_skipped = |byte: &&u8| matches!(**byte, b' ' | b'\t' | b'\r' | 0x1e) || separators.contains(byte);
    start + bytes[start..].iter().take_while(is_skipped).count()
}

enum ObjectEnd {
    /// The position after the closing brace.
    At(usize),
    /// The bytes end first.
    Unknown,
    /// A line cannot be continued by the next one.
    Broken,
}

fn object_end(bytes: &[u8], start: usize) -> ObjectEnd {
    let mut depth = 0;
    let mut previous = b' ';
    let mut begins_line = false;
    let mut at = start;
    while let Some(&byte) = bytes.get(at) {
        at += 1;
        match byte {
            b'\n' if depth > DEPTH_MAX => return ObjectEnd::Broken,
            b' ' | b'\t' | b'\r' | b'\n' => {
                begins_line |= byte == b'\n';
                continue;
            }
            b'"' => loop {
                let Some(found) = memchr3(b'"', b'\\', b'\n', &bytes[at..]) else { return ObjectEnd::Unknown };
                at += found + 1;
                match bytes[at - 1] {
                    b'"' => break,
                    b'\n' => return ObjectEnd::Broken,
                    _ => at += usize::from(matches!(bytes.get(at), Some(b'"' | b'\\'))),
                }
            },
            b'{' | b'[' => {
                let expects_value = previous == b':' || (depth > 1 && matches!(previous, b'[' | b','));
                if begins_line && !expects_value {
                    return ObjectEnd::Broken;
                }
                depth += 1;
            }
            b'}' | b']' if depth == 1 => return ObjectEnd::At(at),
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        previous = byte;
        begins_line = false;
    }
    ObjectEnd::Unknown
}

/// The frame of the object `start..end`. If other text follows on its line, both are one bad record.
fn complete_object(bytes: &[u8], start: usize, end: usize, at_end: bool) -> Option<Frame<'_>> {
    let comma = skip(bytes, end, b"]");
    let next = skip(bytes, comma, b",");
    let length = match bytes.get(next) {
        None => at_end.then_some(next)?,
        Some(b'\n') => next + 1,
        Some(b'{' | b'[') => end,
        // A string would be the next field of an object whose beginning is lost.
        Some(byte) if next > comma && *byte != b'"' => comma,
        Some(_) => {
            let rest = LINES.first(&bytes[end..], at_end)?;
            return Some(Frame { record: &bytes[..end + rest.record.len()], length: end + rest.length });
        }
    };
    Some(Frame { record: &bytes[start..end], length })
}

/// The frame of an object without an end: its first line. If it is indented, the frame has all its lines, so that the objects nested in it
/// do not pass for records.
fn broken_object(bytes: &[u8], start: usize, at_end: bool) -> Option<Frame<'_>> {
    let line = LINES.first(bytes, at_end)?;
    if line.record.trim_ascii_end().len() > start + 1 {
        return Some(line);
    }
    let mut end = line.length;
    let content = skip(bytes, end, b"");
    let indent = content - end;
    match bytes.get(content) {
        None if !at_end => return None,
        Some(b'"') if indent > 0 => {}
        _ => return Some(line),
    }
    loop {
        let content = skip(bytes, end, b"");
        let is_outside = content - end < indent;
        let length = match bytes.get(content) {
            None => at_end.then_some(content)?,
            Some(b'}') if is_outside => content + 1,
            Some(b'{' | b'[' | b']') if is_outside => end,
            Some(_) => {
                end += LINES.first(&bytes[end..], at_end)?.length;
                continue;
            }
        };
        return Some(Frame { record: bytes[start..length].trim_ascii_end(), length });
    }
}

/// The frame of array elements from `start` on that are not objects, up to the next object or the end of the line.
fn other_elements(bytes: &[u8], start: usize, at_end: bool) -> Option<Frame<'_>> {
    let end = memchr3(b'{', b'"', b'\n', &bytes[start..]).map(|found| start + found).filter(|end| bytes[*end] == b'{');
    match end.and_then(|end| bytes[start..end].trim_ascii_end().strip_suffix(b",")) {
        Some(record) => Some(Frame { record, length: start + record.len() }),
        None => LINES.first(bytes, at_end),
    }
}
