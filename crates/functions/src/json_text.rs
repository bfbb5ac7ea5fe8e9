//! JSON texts: scalars decoded, values written in one form.

pub(crate) mod path;
pub(crate) mod variants;

use highwater_format::json_scan::DEPTH_MAX;
use memchr::memchr2;
use serde::de::IgnoredAny;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

pub(crate) use highwater_format::variant::text::quote as quoted;

/// True if `text` is one JSON value.
pub(crate) fn is_valid(text: &str) -> bool {
    let is_plain = match text.as_bytes() {
        [b'"', content @ .., b'"'] => content.iter().all(|byte| !matches!(byte, 0..b' ' | b'"' | b'\\')),
        [b'1'..=b'9', digits @ ..] => digits.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    is_plain || serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// The text of a string, number or boolean; None for other values, and for a string with half a surrogate pair.
pub(crate) fn scalar(value: &str) -> Option<Cow<'_, str>> {
    match value.as_bytes().first()? {
        b'{' | b'[' | b'n' => None,
        b'"' if value.contains('\\') => serde_json::from_str(value).ok().map(Cow::Owned),
        b'"' => value.get(1..value.len() - 1).map(Cow::Borrowed),
        _ => Some(Cow::Borrowed(value)),
    }
}

/// Writes `value`, which must be valid, without white space and with the members of objects in the order of their names. Of members with
/// the same name, the last one is kept. None if it is nested more than [`DEPTH_MAX`] deep.
pub(crate) fn canonical(value: &str) -> Option<String> {
    let mut out = String::with_capacity(value.len());
    Canonicalizer { value, at: 0 }.value(&mut out, 0)?;
    Some(out)
}

/// A place in the value that is copied.
struct Canonicalizer<'a> {
    value: &'a str,
    at: usize,
}

/// A member that has been written: its name without quotes, and all of it.
struct Member {
    name: Range<usize>,
    all: Range<usize>,
}

impl Canonicalizer<'_> {
    /// The next byte that is no white space; 0 at the end.
    fn next(&mut self) -> u8 {
        let rest = &self.value.as_bytes()[self.at..];
        let space = rest.iter().position(|byte| !byte.is_ascii_whitespace()).unwrap_or(rest.len());
        self.at += space;
        rest.get(space).copied().unwrap_or_default()
    }

    fn value(&mut self, out: &mut String, depth: usize) -> Option<()> {
        let object = match self.next() {
            b'"' => {
                self.string(out);
                return Some(());
            }
            b'{' => true,
            b'[' => false,
            _ => {
                let rest = &self.value[self.at..];
                let end = rest.find(|c: char| c.is_ascii_whitespace() || matches!(c, ',' | ']' | '}'));
                let word = &rest[..end.unwrap_or(rest.len())];
                out.push_str(word);
                self.at += word.len();
                return Some(());
            }
        };
        if depth == DEPTH_MAX {
            return None;
        }
        self.at += 1;
        out.push(if object { '{' } else { '[' });
        let (start, mut members) = (out.len(), Vec::new());
        loop {
            match self.next() {
                b',' => {
                    self.at += 1;
                    out.push(',');
                }
                b'}' | b']' | 0 => break,
                _ if object => {
                    let from = out.len();
                    self.string(out);
                    let name = from + 1..out.len() - 1;
                    // the colon
                    self.next();
                    self.at += 1;
                    out.push(':');
                    self.value(out, depth + 1)?;
                    members.push(Member { name, all: from..out.len() });
                }
                _ => self.value(out, depth + 1)?,
            }
        }
        self.at += 1;
        if !members.is_sorted_by(|one, next| out[one.name.clone()] < out[next.name.clone()]) {
            let last: BTreeMap<&str, &str> =
                members.iter().map(|member| (&out[member.name.clone()], &out[member.all.clone()])).collect();
            let sorted = last.into_values().collect::<Vec<_>>().join(",");
            out.replace_range(start.., &sorted);
        }
        out.push(if object { '}' } else { ']' });
        Some(())
    }

    /// Copies a string, with only those escapes that it needs.
    fn string(&mut self, out: &mut String) {
        let (bytes, start) = (self.value.as_bytes(), self.at);
        let (mut end, mut escapes) = (start + 1, false);
        while let Some(found) = memchr2(b'"', b'\\', &bytes[end.min(bytes.len())..]) {
            end += found + 1;
            if bytes[end - 1] == b'"' {
                break;
            }
            (end, escapes) = (end + 1, true);
        }
        self.at = end.min(bytes.len());
        let string = &self.value[start..self.at];
        match escapes.then(|| serde_json::from_str::<String>(string)) {
            Some(Ok(text)) => out.push_str(&quoted(&text)),
            _ => out.push_str(string),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_canonical() {
        for (value, expected) in [
            (" { \"b\" : [ 1 , 2.50 , { } , [ ] ] , \"a\" : null } ", "{\"a\":null,\"b\":[1,2.50,{},[]]}"),
            ("{\"a\":1,\"a\":2,\"ab\":3,\"a\":4}", "{\"a\":4,\"ab\":3}"),
            ("\"\\u00e9\\/\\\"\\n , \"", "\"é/\\\"\\n , \""),
            ("\"\\ud800\"", "\"\\ud800\""),
            ("7", "7"),
        ] {
            assert_eq!(canonical(value).as_deref(), Some(expected));
        }
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        assert_eq!(canonical(&nested(DEPTH_MAX)), Some(nested(DEPTH_MAX)));
        assert!(canonical(&nested(DEPTH_MAX + 1)).is_none() && is_valid(&nested(100_000)));
    }
}
