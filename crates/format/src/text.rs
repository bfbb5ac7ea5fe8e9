//! Decodes text files that people write by hand: definitions, lists of hosts, secrets. Editors and shells save them in more than one
//! encoding.

use highwater_core::error::{Error, Result};

/// Decodes `bytes` and removes a byte order mark. The encoding may be UTF-8, or UTF-16 as Windows' editors and PowerShell's `>` write it.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for any other encoding, with the first line that shows it.
pub fn decode(bytes: Vec<u8>) -> Result<String> {
    let text = decoded(bytes)?;
    // old Mac line ends, a lone carriage return, are converted, or a comment in SQL would go on to the end of the text
    Ok(if text.contains('\r') && !text.contains('\n') { text.replace('\r', "\n") } else { text })
}

fn decoded(bytes: Vec<u8>) -> Result<String> {
    match bytes.as_slice() {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            Err(Error::invalid("the text is in UTF-32").help("save it as UTF-8"))
        }
        [0xff, 0xfe, units @ ..] => utf16(units, u16::from_le_bytes),
        [0xfe, 0xff, units @ ..] => utf16(units, u16::from_be_bytes),
        // Without a mark the first character decides: text begins with ASCII, which has a zero byte in UTF-16 and none in UTF-8.
        [first, 0, ..] if *first != 0 => utf16(&bytes, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => utf16(&bytes, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest.to_vec()),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: Vec<u8>) -> Result<String> {
    String::from_utf8(bytes).map_err(|error| {
        let (at, bytes) = (error.utf8_error().valid_up_to(), error.as_bytes());
        let line = 1 + bytes[..at].iter().filter(|byte| **byte == b'\n').count();
        Error::invalid(format!("the text is not UTF-8: line {line} has the byte 0x{:02X}", bytes[at]))
            .help("save it as UTF-8; an editor may call what it is now ANSI, Windows-1252 or Latin-1")
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String> {
    let wrong = || {
        Error::invalid("the text begins with a UTF-16 byte order mark, but is not valid UTF-16")
            .help("save it as UTF-8")
    };
    let (pairs, rest) = bytes.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(wrong());
    }
    char::decode_utf16(pairs.iter().map(|pair| unit(*pair))).collect::<Result<_, _>>().map_err(|_| wrong())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(bytes: &[u8], expected: &str) {
        let found = decode(bytes.to_vec()).unwrap_or_else(|error| format!("error: {error}"));
        assert_eq!(found, expected, "{bytes:?}");
    }

    #[test]
    fn all_encodings_are_decoded() {
        let text = "SELECT 'ä𐍈';\r\n";
        let little = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        let big = |text: &str| text.encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<u8>>();
        check(text.as_bytes(), text);
        check(format!("\u{feff}{text}").as_bytes(), text);
        check(&little(&format!("\u{feff}{text}")), text);
        check(&big(&format!("\u{feff}{text}")), text);
        check(&little(text), text);
        check(&big(text), text);
        check(b"-- one\rSELECT 1;\r", "-- one\nSELECT 1;\n");
        check(b"", "");
        check(b"\xef\xbb\xbf", "");
    }

    #[test]
    fn invalid_text_is_reported_with_its_line() {
        check(b"one\ntw\xf6", "error: the text is not UTF-8: line 2 has the byte 0xF6");
        check(b"\xff\xfe\0\0S\0\0\0", "error: the text is in UTF-32");
        check(b"\xff\xfeS", "error: the text begins with a UTF-16 byte order mark, but is not valid UTF-16");
        check(b"\xff\xfe\x00\xd8S\0", "error: the text begins with a UTF-16 byte order mark, but is not valid UTF-16");
    }
}
