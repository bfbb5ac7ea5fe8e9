//! Flink's functions of URLs and internet addresses.

use crate::Rowwise;
use crate::arguments::{by_row, coerce_arguments, numbers, texts};
use arrow::array::{Int64Array, StringArray};
use arrow::datatypes::DataType::{Int64, Utf8};
use datafusion_expr::ScalarUDF;
use std::borrow::Cow;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// Functions that are the same in both dialects.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        Rowwise::new(
            "url_encode",
            |a| coerce_arguments("url_encode", a, &[Utf8], 0, Utf8),
            |columns, _| {
                let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
                Ok(Arc::new(by_row(columns, |row| Some(encoded(texts(columns, 0).value(row)))).collect::<StringArray>()))
            },
        )
        .documented(
            "url_encode(text)",
            "The text as it is written in the query of a URL: a space becomes +, most other characters become %XX.",
            "url_encode('a b&c') = 'a+b%26c'",
        )
        .planned(),
        Rowwise::new(
            "url_decode",
            |a| coerce_arguments("url_decode", a, &[Utf8], 0, Utf8),
            |columns, _| Ok(Arc::new(by_row(columns, |row| decoded(texts(columns, 0).value(row))).collect::<StringArray>())),
        )
        .partial()
        .documented(
            "url_decode(text)",
            "The text that url_encode was given; NULL if a % is not followed by two hexadecimal digits.",
            "url_decode('a+b%26c') = 'a b&c'",
        )
        .planned(),
        Rowwise::new(
            "url_decode_recursive",
            |a| coerce_arguments("url_decode_recursive", a, &[Utf8, Int64], 1, Utf8),
            |columns, _| {
                let (texts, most) = (texts(columns, 0), numbers(columns, 1));
                let decoded = |row| decode_recursive(texts.value(row), most.map_or(DECODED_MAX, |most| most[row]));
                Ok(Arc::new(by_row(columns, decoded).collect::<StringArray>()))
            },
        )
        .partial()
        .documented(
            "url_decode_recursive(text [, most])",
            "The text decoded like url_decode, again and again until nothing is left to decode, at most 10 times or as often as said.",
            "url_decode_recursive('a%252526b') = 'a&b'",
        )
        .planned(),
        Rowwise::new(
            "parse_url",
            |a| coerce_arguments("parse_url", a, &[Utf8, Utf8, Utf8], 1, Utf8),
            |columns, _| {
                let (urls, parts) = (texts(columns, 0), texts(columns, 1));
                let keys = (columns.len() > 2).then(|| texts(columns, 2));
                let part = |row| {
                    let part = Url::read(urls.value(row))?.part(parts.value(row))?;
                    match keys {
                        Some(_) if parts.value(row) != "QUERY" => None,
                        Some(keys) => Some(value_of(&part, keys.value(row))?.to_owned().into()),
                        None => Some(part),
                    }
                };
                Ok(Arc::new(by_row(columns, part).collect::<StringArray>()))
            },
        )
        .partial()
        .documented(
            "parse_url(url, part [, key])",
            "A part of a URL: PROTOCOL, AUTHORITY, USERINFO, HOST, PATH, QUERY, FILE or REF; with a key, its value in the QUERY.",
            "parse_url('http://a.org/p?k=1', 'QUERY', 'k') = '1'",
        )
        .planned(),
        Rowwise::new(
            "inet_aton",
            |a| coerce_arguments("inet_aton", a, &[Utf8], 0, Int64),
            |columns, _| Ok(Arc::new(by_row(columns, |row| address(texts(columns, 0).value(row))).collect::<Int64Array>())),
        )
        .partial()
        .documented(
            "inet_aton(address)",
            "The number of an IPv4 address; NULL if the text is none.",
            "inet_aton('127.0.0.1') = 2130706433",
        )
        .planned(),
        Rowwise::new(
            "inet_ntoa",
            |a| coerce_arguments("inet_ntoa", a, &[Int64], 0, Utf8),
            |columns, _| {
                let numbers = numbers(columns, 0).unwrap_or_default();
                let address = |row: usize| Some(Ipv4Addr::from(u32::try_from(numbers[row]).ok()?).to_string());
                Ok(Arc::new(by_row(columns, address).collect::<StringArray>()))
            },
        )
        .partial()
        .documented(
            "inet_ntoa(number)",
            "The IPv4 address with this number; NULL if there is none.",
            "inet_ntoa(2130706433) = '127.0.0.1'",
        )
        .planned(),
    ]
}

/// Default of the last argument of `url_decode_recursive`: the largest number of times that a text is decoded.
const DECODED_MAX: i64 = 10;

/// `text` with `+` as a space and `%XX` as the byte XX. Bytes that are not UTF-8 become U+FFFD.
fn decoded(text: &str) -> Option<Cow<'_, str>> {
    if !text.contains(['%', '+']) {
        return Some(text.into());
    }
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&first, others)) = rest.split_first() {
        rest = others;
        bytes.push(match first {
            b'+' => b' ',
            b'%' => {
                let (digits, others) = rest.split_first_chunk::<2>()?;
                rest = others;
                let mut byte = [0];
                hex::decode_to_slice(digits, &mut byte).ok()?;
                byte[0]
            }
            plain => plain,
        });
    }
    Some(String::from_utf8_lossy(&bytes).into_owned().into())
}

/// Decodes `text` until it stays the same, at most `most` times. What cannot be decoded any further is the result, unless it is the text
/// itself.
fn decode_recursive(text: &str, most: i64) -> Option<String> {
    let mut last = decoded(text)?.into_owned();
    for _ in 1..most {
        match decoded(&last) {
            Some(next) if next != last => last = next.into_owned(),
            _ => break,
        }
    }
    Some(last)
}

/// The value of `key` in a URL's query.
fn value_of<'a>(query: &'a str, key: &str) -> Option<&'a str> {
    query.split('&').find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='))
}

/// A URL in the parts that Java gives it. Nothing in it is decoded.
struct Url<'a> {
    protocol: String,
    authority: Option<&'a str>,
    user: Option<&'a str>,
    host: &'a str,
    path: &'a str,
    query: Option<&'a str>,
    reference: Option<&'a str>,
}

/// Protocols that Java knows. It refuses URLs with another one.
const PROTOCOLS: [&str; 7] = ["http", "https", "ftp", "file", "jar", "mailto", "jrt"];

impl<'a> Url<'a> {
    fn read(text: &'a str) -> Option<Self> {
        let text = text.trim_matches(|c: char| c <= ' ');
        let (protocol, rest) = text.split_once(':')?;
        let protocol = protocol.to_ascii_lowercase();
        if !PROTOCOLS.contains(&protocol.as_str()) {
            return None;
        }
        let (rest, reference) = cut(rest, '#');
        let (rest, query) = cut(rest, '?');
        let Some(after_slashes) = rest.strip_prefix("//").filter(|after_slashes| !after_slashes.starts_with("//"))
        else {
            return Some(Url { protocol, authority: None, user: None, host: "", path: rest, query, reference });
        };
        let (authority, path) = after_slashes.split_at(after_slashes.find('/').unwrap_or(after_slashes.len()));
        let (user, host) = match authority.split_once('@') {
            // a second @ leaves neither user nor host
            Some((_, host)) if host.contains('@') => (None, ""),
            Some((user, host)) => (Some(user), host),
            None => (None, authority),
        };
        let (host, port) = match host.strip_prefix('[') {
            Some(inner) => {
                let end = inner.find(']')?;
                inner[..end].parse::<Ipv6Addr>().ok()?;
                let (host, port) = host.split_at(end + 2);
                (host, if port.is_empty() { port } else { port.strip_prefix(':')? })
            }
            None => host.split_once(':').unwrap_or((host, "")),
        };
        if !port.is_empty() && port.parse::<i32>().ok()? < -1 {
            return None;
        }
        Some(Url { protocol, authority: Some(authority), user, host, path, query, reference })
    }

    fn part(self, name: &str) -> Option<Cow<'a, str>> {
        match name {
            "PROTOCOL" => Some(self.protocol.into()),
            "AUTHORITY" => self.authority.map(Cow::from),
            "USERINFO" => self.user.map(Cow::from),
            "HOST" => Some(self.host.into()),
            "PATH" => Some(self.path.into()),
            "QUERY" => self.query.map(Cow::from),
            "REF" => self.reference.map(Cow::from),
            "FILE" => Some(match self.query {
                Some(query) => format!("{}?{query}", self.path).into(),
                None => self.path.into(),
            }),
            _ => None,
        }
    }
}

/// Splits `text` at the first `mark`, which belongs to neither part.
fn cut(text: &str, mark: char) -> (&str, Option<&str>) {
    text.split_once(mark).map_or((text, None), |(before, behind)| (before, Some(behind)))
}

/// The number of an IPv4 address. As in MySQL, `a.b` means `a.0.0.b`, and `a.b.c` means `a.b.0.c`.
fn address(text: &str) -> Option<i64> {
    let byte = |digits: &str| digits.bytes().all(|digit| digit.is_ascii_digit()).then(|| digits.parse().ok())?;
    let bytes = text.split('.').map(byte).collect::<Option<Vec<u8>>>()?;
    let address = match bytes.as_slice() {
        [a, b] => [*a, 0, 0, *b],
        [a, b, c] => [*a, *b, 0, *c],
        [a, b, c, d] => [*a, *b, *c, *d],
        _ => return None,
    };
    Some(u32::from_be_bytes(address).into())
}
