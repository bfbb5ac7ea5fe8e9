//! Finds where the values of a JSON text begin and end, without decoding them.
//!
//! Columns decode their values later, by type: numbers keep all their digits, and fields that no column wants cost no more than this scan.
//! The scanner checks the structure of objects, arrays and strings. Whether `1-2` is a number is checked by the column that reads it.

pub mod field_order;

use field_order::{FieldOrder, LastField};
use memchr::memchr;
use std::borrow::Cow;
use wide::u8x16;

/// Limit of nesting for arrays and objects. Deeper ones are refused, because the code that reads and prints them is recursive.
pub const DEPTH_MAX: usize = 512;

/// Values that end within this many bytes are scanned with a single bounds check.
const WINDOW_BYTES: usize = 1 + 6 * 16;

/// A position in a JSON text.
#[derive(Clone)]
pub struct Scanner<'a> {
    text: &'a str,
    at: usize,
}

/// The stack of open arrays and objects; a set bit is an object.
struct Open {
    objects: [u64; DEPTH_MAX / 64],
    depth: usize,
}

impl Open {
    #[inline(always)]
    fn push(&mut self, object: bool) -> Result<(), String> {
        if self.depth == DEPTH_MAX {
            return Err(format!("arrays and objects are nested more than {DEPTH_MAX} deep"));
        }
        let (word, bit) = (self.depth / 64, 1 << (self.depth % 64));
        self.objects[word] = if object { self.objects[word] | bit } else { self.objects[word] & !bit };
        self.depth += 1;
        Ok(())
    }

    fn in_object(&self) -> bool {
        self.depth > 0 && self.objects[(self.depth - 1) / 64] & (1 << ((self.depth - 1) % 64)) != 0
    }
}

impl<'a> Scanner<'a> {
    /// Begins at the start of `text`.
    pub fn new(text: &'a str) -> Self {
        Scanner { text, at: 0 }
    }

    /// Begins at position `at` of `text`.
    pub(crate) fn at(text: &'a str, at: usize) -> Self {
        Scanner { text, at }
    }

    /// The number of bytes that were consumed.
    pub(crate) fn position(&self) -> usize {
        self.at
    }

    /// True if only white space is left before position `end`, and nothing after it was consumed. Scanning is faster if the text goes on
    /// after a value, so callers scan a value among others and check its end afterwards.
    #[inline]
    pub fn ends_at(&self, end: usize) -> bool {
        self.at == end || self.text.get(self.at..end).is_some_and(|rest| Scanner::new(rest).peek().is_none())
    }

    /// The text that was consumed since position `start`.
    #[inline(always)]
    pub(crate) fn since(&self, start: usize) -> &'a str {
        &self.text[start..self.at]
    }

    /// Lets `consume` advance a copy of the scanner. A scanner stays in registers only if no function that is not inlined gets its address.
    #[inline(always)]
    pub(crate) fn with_copy<R>(&mut self, consume: impl FnOnce(&mut Self) -> R) -> R {
        let mut copy = self.clone();
        let result = consume(&mut copy);
        self.at = copy.at;
        result
    }

    /// Skips white space and peeks at the next byte; `None` at the end.
    #[inline(always)]
    pub fn peek(&mut self) -> Option<u8> {
        loop {
            let byte = *self.text.as_bytes().get(self.at)?;
            if byte > b' ' || !matches!(byte, b' ' | b'\n' | b'\r' | b'\t') {
                return Some(byte);
            }
            self.at += 1;
        }
    }

    /// Consumes `byte` if it comes next.
    #[inline(always)]
    pub fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    /// The error message if something other than `wanted` comes next.
    #[inline(always)]
    fn unexpected(&mut self, wanted: &str) -> String {
        self.with_copy(|scanner| scanner.describe_unexpected(wanted))
    }

    #[cold]
    #[inline(never)]
    fn describe_unexpected(&mut self, wanted: &str) -> String {
        match self.peek() {
            None => "the record ends in the middle of its object".into(),
            Some(_) => {
                let found = self.text[self.at..].chars().next().unwrap_or_default();
                format!("expected {wanted}, found '{}' at byte {}", found.escape_debug(), self.at)
            }
        }
    }

    /// Consumes a string and returns it with its quotes.
    #[inline(always)]
    fn string(&mut self, wanted: &str) -> Result<&'a str, String> {
        if self.peek() != Some(b'"') {
            return Err(self.unexpected(wanted));
        }
        let start = self.at;
        self.skip_string()?;
        Ok(self.since(start))
    }

    /// Consumes the string whose quote comes next.
    #[inline(always)]
    fn skip_string(&mut self) -> Result<(), String> {
        let bytes = self.text.as_bytes();
        let mut end = self.at + 1;
        loop {
            match quote_or_backslash(&bytes[end..]) {
                Some(found) if bytes[end + found] == b'"' => {
                    self.at = end + found + 1;
                    return Ok(());
                }
                // whatever is escaped, its first byte does not end the string
                Some(found) if end + found + 1 < bytes.len() => end += found + 2,
                _ => {
                    self.at = bytes.len();
                    return Err(self.unexpected("\""));
                }
            }
        }
    }

    /// Consumes a value and returns its text.
    #[inline(always)]
    pub fn value(&mut self) -> Result<&'a str, String> {
        let start = self.skip_value()?;
        Ok(self.since(start))
    }

    /// Consumes a value and returns the position of its start.
    #[inline(always)]
    pub(crate) fn skip_value(&mut self) -> Result<usize, String> {
        let start = self.at;
        match self.text.as_bytes().get(start..start + WINDOW_BYTES).and_then(<[u8]>::first_chunk).and_then(short_value)
        {
            Some(length) => self.at += length,
            None => return self.with_copy(Scanner::skip_other_value),
        }
        Ok(start)
    }

    #[inline(never)]
    fn skip_other_value(&mut self) -> Result<usize, String> {
        let (first, start) = (self.peek(), self.at);
        match first {
            Some(b'"') => self.skip_string()?,
            Some(b'{' | b'[') => self.at = Scanner::end_of_nested(self.text, start)?,
            _ => self.word()?,
        }
        Ok(start)
    }

    /// The position after the object or array that begins `at`.
    #[inline(never)]
    fn end_of_nested(text: &str, at: usize) -> Result<usize, String> {
        let mut scanner = Scanner { text, at };
        scanner.nested()?;
        Ok(scanner.at)
    }

    /// Consumes an object or an array.
    #[inline(always)]
    fn nested(&mut self) -> Result<(), String> {
        let mut open = Open { objects: [0; DEPTH_MAX / 64], depth: 0 };
        loop {
            match self.peek() {
                Some(byte @ (b'{' | b'[')) => {
                    self.at += 1;
                    open.push(byte == b'{')?;
                    // an empty object or array ends at once
                    if !self.take(if byte == b'{' { b'}' } else { b']' }) {
                        if byte == b'{' {
                            self.name()?;
                        }
                        continue;
                    }
                    open.depth -= 1;
                }
                Some(b'"') => self.skip_string()?,
                _ => self.word()?,
            }
            loop {
                if open.depth == 0 {
                    return Ok(());
                }
                let object = open.in_object();
                if self.take(b',') {
                    if object {
                        self.name()?;
                    }
                    break;
                }
                if !self.take(if object { b'}' } else { b']' }) {
                    return Err(self.unexpected(if object { "',' or '}'" } else { "',' or ']'" }));
                }
                open.depth -= 1;
            }
        }
    }

    /// Consumes the name of a field and its colon; returns the name with its quotes.
    #[inline(always)]
    pub fn name(&mut self) -> Result<&'a str, String> {
        let name = self.string("the name of a field in quotes")?;
        if self.take(b':') { Ok(name) } else { Err(self.unexpected("':'")) }
    }

    /// Consumes a number, `true`, `false` or `null`, or one of the numbers that JSON does not have but Python writes.
    #[inline(always)]
    fn word(&mut self) -> Result<(), String> {
        match short_word(&self.text.as_bytes()[self.at..]) {
            Some(length) => self.at += length,
            None => self.with_copy(Scanner::other_word)?,
        }
        Ok(())
    }

    #[inline(never)]
    fn other_word(&mut self) -> Result<(), String> {
        const WORDS: [&str; 6] = ["true", "false", "null", "NaN", "Infinity", "-Infinity"];
        let rest = &self.text.as_bytes()[self.at..];
        let length = rest.iter().position(|byte| !matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E'));
        let length = match length.unwrap_or(rest.len()) {
            length @ 1.. if matches!(rest[0], b'0'..=b'9' | b'-') && rest[length - 1].is_ascii_digit() => length,
            _ => WORDS.iter().find(|word| rest.starts_with(word.as_bytes())).map_or(0, |word| word.len()),
        };
        self.at += length;
        if length == 0 { Err(self.unexpected("a value")) } else { Ok(()) }
    }

    /// Consumes an object; calls `each` with the name (in quotes) and the value of every field.
    pub fn object(&mut self, mut each: impl FnMut(&'a str, &'a str) -> Result<(), String>) -> Result<(), String> {
        if !self.take(b'{') {
            return Err(self.unexpected("'{'"));
        }
        if self.take(b'}') {
            return Ok(());
        }
        loop {
            let name = self.name()?;
            each(name, self.value()?)?;
            if self.take(b'}') {
                return Ok(());
            }
            if !self.take(b',') {
                return Err(self.unexpected("',' or '}'"));
            }
        }
    }

    /// Consumes an object, like [`Scanner::object`], but faster if its fields come in the `order` of those before it. `each` gets what
    /// `resolve` returned for a field's name (in quotes), perhaps in an earlier call.
    #[inline]
    pub fn object_in<T: Copy>(
        &mut self,
        order: &mut FieldOrder<T>,
        mut resolve: impl FnMut(&str) -> T,
        mut each: impl FnMut(T, &'a str),
    ) -> Result<(), String> {
        let mut last = LastField::NONE;
        while let Some(resolved) = self.next_field(order, &mut last, &mut resolve)? {
            each(resolved, self.value()?);
        }
        Ok(())
    }

    /// Consumes the text up to the value of the field after `last`, and returns what its name resolves to. If there is no such field, it
    /// consumes the end of the object.
    #[inline(always)]
    pub(crate) fn next_field<T: Copy>(
        &mut self,
        order: &mut FieldOrder<T>,
        last: &mut LastField,
        resolve: impl FnOnce(&str) -> T,
    ) -> Result<Option<T>, String> {
        let start = self.at;
        if let Some((resolved, length)) = order.confirm(last, &self.text.as_bytes()[start..]) {
            self.at += length;
            return Ok(Some(resolved));
        }
        let is_first = *last == LastField::NONE;
        if is_first && !self.take(b'{') {
            return Err(self.unexpected("'{'"));
        }
        if self.take(b'}') {
            return Ok(None);
        }
        let name = self.with_copy(|scanner| scanner.label(is_first))?;
        let (field, resolved) = order.learn(*last, self.since(start).as_bytes(), || resolve(name));
        *last = field;
        Ok(Some(resolved))
    }

    /// Consumes the comma before a field, its name, and the text up to its value. Returns the name with its quotes.
    #[cold]
    #[inline(never)]
    fn label(&mut self, is_first: bool) -> Result<&'a str, String> {
        if !is_first && !self.take(b',') {
            return Err(self.unexpected("',' or '}'"));
        }
        let name = self.name()?;
        self.peek();
        Ok(name)
    }

    /// Consumes an array; calls `each` with every element.
    pub fn array(&mut self, mut each: impl FnMut(&'a str)) -> Result<(), String> {
        if !self.take(b'[') {
            return Err(self.unexpected("'['"));
        }
        if self.take(b']') {
            return Ok(());
        }
        loop {
            each(self.value()?);
            if self.take(b']') {
                return Ok(());
            }
            if !self.take(b',') {
                return Err(self.unexpected("',' or ']'"));
            }
        }
    }
}

/// The position of the first quote or backslash. Most strings are short, and end before a call of `memchr2` would pay.
#[inline(always)]
pub(crate) fn quote_or_backslash(bytes: &[u8]) -> Option<usize> {
    let (chunks, rest) = bytes.as_chunks();
    for (index, chunk) in chunks.iter().enumerate() {
        if let found @ 1.. = quotes_and_backslashes(chunk) {
            return Some(index * chunk.len() + found.trailing_zeros() as usize);
        }
    }
    rest.iter().position(|byte| matches!(byte, b'"' | b'\\')).map(|found| bytes.len() - rest.len() + found)
}

/// A bit for each quote and backslash.
#[inline(always)]
fn quotes_and_backslashes(chunk: &[u8; 16]) -> u64 {
    let lanes = u8x16::from_array(*chunk);
    (lanes.simd_eq(u8x16::splat(b'"')) | lanes.simd_eq(u8x16::splat(b'\\'))).to_bitmask().into()
}

/// The length of the value that `window` begins with, if it is a [`short_word`] or a string without escapes that ends in it.
#[inline(always)]
fn short_value(window: &[u8; WINDOW_BYTES]) -> Option<usize> {
    let [b'"', content @ ..] = window else { return short_word(window) };
    let search = |index: usize| quotes_and_backslashes(&content.as_chunks().0[index]);
    // the fewer the branches on a string's length, the fewer are mispredicted
    let end = if let found @ 1.. = search(0) {
        found.trailing_zeros()
    } else if let found @ 1.. = search(1) | (search(2) << 16) | (search(3) << 32) {
        16 + found.trailing_zeros()
    } else {
        64 + (search(4) | (search(5) << 16)).trailing_zeros()
    };
    (*content.get(end as usize)? == b'"').then_some(end as usize + 2)
}

/// The length of the word that `bytes` begin with, if it is `null`, `true`, `false`, or a number of at most 15 bytes without an
/// exponent. A loop over its digits would mispredict where it ends.
#[inline(always)]
fn short_word(bytes: &[u8]) -> Option<usize> {
    let chunk: &[u8; 16] = bytes.first_chunk()?;
    if !matches!(chunk[0], b'0'..=b'9' | b'-') {
        return ["null", "true", "false"].iter().find(|word| chunk.starts_with(word.as_bytes())).map(|word| word.len());
    }
    let lanes = u8x16::from_array(*chunk);
    let digits = lanes - u8x16::splat(b'0');
    let inside = digits.min(u8x16::splat(9)).simd_eq(digits) | lanes.simd_eq(u8x16::splat(b'.'));
    let last = (inside.to_bitmask() >> 1).trailing_ones() as usize;
    (matches!(chunk.get(last + 1)?, b',' | b'}' | b']') && chunk[last].is_ascii_digit()).then_some(last + 1)
}

/// Decodes a string given with its quotes.
#[inline]
pub fn unquoted(string: &str) -> Result<Cow<'_, str>, String> {
    let inner = &string[1..string.len() - 1];
    if inner.as_bytes().contains(&b'\\') { unescaped(inner).map(Cow::Owned) } else { Ok(Cow::Borrowed(inner)) }
}

/// Decodes the content of a string with escapes.
fn unescaped(mut rest: &str) -> Result<String, String> {
    let mut text = String::with_capacity(rest.len());
    while let Some(at) = memchr(b'\\', rest.as_bytes()) {
        text.push_str(&rest[..at]);
        let escaped = rest.as_bytes()[at + 1];
        rest = &rest[at + 1..];
        text.push(match escaped {
            b'"' | b'\\' | b'/' => escaped.into(),
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let (letter, length) = letter(rest).ok_or_else(|| {
                    format!("\\{} is not a valid Unicode escape", rest.chars().take("u0041".len()).collect::<String>())
                })?;
                rest = &rest[length..];
                text.push(letter);
                continue;
            }
            _ => return Err(format!("\\{} is not a valid escape", rest.chars().next().unwrap_or_default())),
        });
        rest = &rest[1..];
    }
    text.push_str(rest);
    Ok(text)
}

/// Decodes the escape at the start of `text`, `u0041` or a surrogate pair `ud842\udfb7`; returns the character and the escape's length.
/// Half a pair, which is left where JavaScript has cut a text, is the replacement character.
fn letter(text: &str) -> Option<(char, usize)> {
    let code = |from: usize| {
        let digits = text.get(from..from + 4).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))?;
        u16::from_str_radix(digits, 16).ok()
    };
    let first = code(1)?;
    if let Some(letter) = char::from_u32(first.into()) {
        return Some((letter, 5));
    }
    let second = text.get(5..7).filter(|between| *between == "\\u").and_then(|_| code(7));
    let pair = second.and_then(|second| char::decode_utf16([first, second]).next()?.ok());
    Some(pair.map_or((char::REPLACEMENT_CHARACTER, 5), |letter| (letter, 11)))
}

/// Removes the white space outside strings.
pub(crate) fn compact(value: &str) -> Cow<'_, str> {
    if !value.bytes().any(|byte| matches!(byte, b' ' | b'\n' | b'\r' | b'\t')) {
        return Cow::Borrowed(value);
    }
    let (mut text, mut rest) = (String::with_capacity(value.len()), value);
    while !rest.is_empty() {
        let length = match rest.as_bytes()[0] {
            b'"' => Scanner::new(rest).string("\"").map_or(rest.len(), str::len),
            _ => memchr(b'"', rest.as_bytes()).unwrap_or(rest.len()),
        };
        let (part, behind) = rest.split_at(length);
        match part.starts_with('"') {
            true => text.push_str(part),
            false => text.extend(part.chars().filter(|c| !c.is_ascii_whitespace())),
        }
        rest = behind;
    }
    Cow::Owned(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the scanner with `serde_json` on `text`.
    fn check(text: &str) {
        let mut scanner = Scanner::new(text);
        let own = scanner.value().and_then(|value| match scanner.peek() {
            None => Ok(value),
            Some(_) => Err("more".into()),
        });
        let expected = serde_json::from_str::<serde_json::Value>(text);
        assert_eq!(own.is_ok(), expected.is_ok(), "{text:?}: {own:?} {expected:?}");
        if let (Ok(own), Ok(expected)) = (own, expected) {
            assert_eq!(compact(own).parse::<serde_json::Value>().unwrap(), expected);
            if let serde_json::Value::String(text) = expected {
                assert_eq!(unquoted(own).unwrap(), text);
            }
        }
    }

    #[test]
    fn scanner_matches_serde_json() {
        for text in [
            "1",
            "-1.5e+3",
            "true",
            "null",
            "\"\"",
            "\"a\\\"b\"",
            "[]",
            "{}",
            "[1, 2]",
            "{\"a\": [{}], \"b\": {\"c\": null}}",
            "\"\\ud842\\udfb7\\u91ce \\u0041\\n\"",
            "",
            "{",
            "[",
            "[1",
            "[1,",
            "[1,]",
            "{\"a\"",
            "{\"a\":",
            "{\"a\":1",
            "{\"a\":1,}",
            "{a:1}",
            "[1}",
            "{\"a\":1]",
            "\"a",
            "\"a\\\"",
            "tru",
            "nul",
            "e5",
            "[1 2]",
            "{\"a\" 1}",
            "1 2",
            "\u{7f}",
            "é",
        ] {
            check(text);
        }
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        assert!(Scanner::new(&nested(DEPTH_MAX)).value().is_ok());
        assert!(Scanner::new(&nested(DEPTH_MAX + 1)).value().is_err());
    }

    #[test]
    fn a_string_ends_at_its_quote_whatever_its_length() {
        for (length, filler) in (0..70).flat_map(|length| ["!", "#", "]", "¢", "ܜ"].map(|filler| (length, filler))) {
            for end in ["\"", "\\\"\"", "\\\\\"", "\\\"", ""] {
                for behind in ["", ", \"#]#]#]#]\""] {
                    check(&format!("[\"{}{end}{behind}]", filler.repeat(length)));
                }
            }
        }
    }

    #[test]
    fn a_number_ends_in_the_same_place_whatever_follows() {
        for number in ["0", "12.5", "1e5", "1.5E-3", "-4", "123456789012345", "1234567890123456", "1.", ".5", "1e", "x"]
        {
            for behind in ["]", ", 1, 2, 3, 4, 5, 6, 7, 8]", "                ]"] {
                check(&format!("[{number}{behind}"));
            }
        }
    }

    #[test]
    fn nan_and_infinity_are_accepted() {
        for text in ["NaN", "Infinity", "-Infinity"] {
            assert_eq!(Scanner::new(text).value(), Ok(text));
        }
        assert!(Scanner::new("-").value().is_err() && Scanner::new("-Inf").value().is_err());
    }

    #[test]
    fn lone_surrogates_are_replaced_and_invalid_escapes_rejected() {
        let halves = r#""\ud842x\ud842\u0041\udfb7\ud842\ud842\udfb7\ud842""#;
        assert_eq!(unquoted(halves).unwrap(), "\u{fffd}x\u{fffd}A\u{fffd}\u{fffd}𠮷\u{fffd}");
        for text in ["\"\\u12\"", "\"\\u+123\"", "\"\\x\""] {
            assert!(unquoted(text).is_err(), "{text}");
        }
    }

    #[test]
    fn compact_keeps_whitespace_in_strings() {
        assert_eq!(compact("{ \"a b\" :\n [ 1 , \"c \\\" d\" ] }"), "{\"a b\":[1,\"c \\\" d\"]}");
        assert_eq!(compact("{\"a\":1}"), "{\"a\":1}");
    }
}
