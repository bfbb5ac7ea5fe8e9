//! Converts quotes within quotes that are escaped, `"say \"hi\""`, as Spark writes them.
//!
//! Between quotes the escape character escapes a quote or itself; anywhere else it is text, as in PostgreSQL. The library knows only
//! doubled quotes, so records are converted before it reads them and after it has written them.

use std::borrow::Cow;

/// The special characters of a CSV dialect.
#[derive(Debug, Clone, Copy)]
pub(super) struct SpecialBytes {
    pub delimiter: u8,
    pub quote: u8,
    pub escape: u8,
}

impl SpecialBytes {
    /// Replaces escaped quotes in `record` by doubled ones.
    pub fn doubled<'a>(&self, record: &'a [u8]) -> Cow<'a, [u8]> {
        match record.contains(&self.escape) {
            true => Cow::Owned(self.rewritten(record, |byte, next| match next {
                Some(next) if byte == self.escape && next == self.quote => Some((2, vec![self.quote; 2])),
                Some(next) if byte == self.escape && next == self.escape => Some((2, vec![self.escape])),
                Some(next) if byte == self.quote && next == self.quote => Some((2, vec![self.quote; 2])),
                _ => None,
            })),
            false => Cow::Borrowed(record),
        }
    }

    /// Replaces doubled quotes in `lines` by escaped ones.
    pub fn escaped(&self, lines: &[u8]) -> Vec<u8> {
        self.rewritten(lines, |byte, next| match next {
            Some(next) if byte == self.quote && next == self.quote => Some((2, vec![self.escape, self.quote])),
            _ if byte == self.escape => Some((1, vec![self.escape; 2])),
            _ => None,
        })
    }

    /// Copies `text` with changes. `change` is called between quotes with each byte and the one after it. It may return how many bytes to
    /// replace, and the replacement.
    fn rewritten(&self, text: &[u8], change: impl Fn(u8, Option<u8>) -> Option<(usize, Vec<u8>)>) -> Vec<u8> {
        let (mut made, mut at, mut quoted) = (Vec::with_capacity(text.len() + 16), 0, false);
        while at < text.len() {
            let byte = text[at];
            if quoted && let Some((length, bytes)) = change(byte, text.get(at + 1).copied()) {
                made.extend(bytes);
                at += length;
                continue;
            }
            if byte == self.quote {
                // a quote opens a quoted field only at the field's start
                quoted = !quoted && (at == 0 || text[at - 1] == self.delimiter || text[at - 1] == b'\n');
            }
            made.push(byte);
            at += 1;
        }
        made
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARKS: SpecialBytes = SpecialBytes { delimiter: b',', quote: b'"', escape: b'\\' };

    fn check(escaped: &str, doubled: &str) {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        assert_eq!(text(&MARKS.doubled(escaped.as_bytes())), doubled);
        assert_eq!(text(&MARKS.escaped(doubled.as_bytes())), escaped);
    }

    #[test]
    fn quotes_are_escaped_or_doubled() {
        check(r#"1,"say \"hi\" now""#, r#"1,"say ""hi"" now""#);
        check(r#""a,\\","\"","""#, r#""a,\","""","""#);
        // outside quotes both are text
        check(r#"C:\new,5" \"x"#, r#"C:\new,5" \"x"#);
        check("\"a\nb\\\"\"\n\"\\\"c\"\n", "\"a\nb\"\"\"\n\"\"\"c\"\n");
    }

    #[test]
    fn optional_escapes_are_accepted() {
        assert_eq!(&*MARKS.doubled(br#""C:\temp, \n""#), br#""C:\temp, \n""#);
        assert_eq!(&*MARKS.doubled(br#""a ""b"" \\""#), br#""a ""b"" \""#);
    }
}
