//! Turns bytes into text. The library `encoding_rs` does all of it, and only this module calls it.
//!
//! A text is UTF-8, unless a byte order mark or an option says otherwise. Nothing is guessed, and line ends stay as they are.

use crate::error::{Error, Result};
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, WINDOWS_1252};
use std::borrow::Cow;
use std::io::{self, Cursor, Read};
use std::path::Path;

/// The advice for a text that cannot be decoded.
pub const SAVE_AS_UTF_8: &str = "save it as UTF-8; an editor may call what it is now ANSI, Windows-1252 or Latin-1";

const READ_BYTES: usize = 16 << 10;

/// Stands for a malformed sequence. It is not UTF-8 either, so whoever reads its line or record finds the error there.
const MALFORMED: u8 = 0xff;

/// Decodes a whole text: UTF-8, or UTF-16 with a byte order mark. The mark is removed.
///
/// # Errors
/// [`ErrorKind::Invalid`](crate::error::ErrorKind::Invalid) for other bytes. It names their line but shows none of them, since the text
/// may be a secret.
pub fn decode(bytes: &[u8]) -> Result<String> {
    let (text, encoding, has_errors) = UTF_8.decode(bytes);
    if has_errors {
        let line = 1 + text.chars().take_while(|c| *c != char::REPLACEMENT_CHARACTER).filter(|c| *c == '\n').count();
        return Err(Error::invalid(format!("line {line} is not valid {}", encoding.name())).help(SAVE_AS_UTF_8));
    }
    Ok(text.into_owned())
}

/// Reads and [decodes](decode) `file`. Its errors name the file.
pub fn read(file: &Path) -> Result<String> {
    let bytes = std::fs::read(file).map_err(|error| Error::invalid(error.to_string()).caused_by(error));
    bytes.and_then(|bytes| decode(&bytes)).map_err(|error| error.within(file.display().to_string()))
}

/// As [`decode`], with U+FFFD for invalid bytes. It is for a search in a file that may hold anything.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Decodes a value in Windows-1252, in which all bytes are valid.
pub fn decode_windows_1252(bytes: &[u8]) -> Cow<'_, str> {
    WINDOWS_1252.decode_without_bom_handling(bytes).0
}

/// The length of the UTF-8 byte order mark with which `bytes` begin, or 0. Readers of rows pass it, and decode in place.
#[inline]
pub fn mark_length(bytes: &[u8]) -> usize {
    match Encoding::for_bom(bytes) {
        Some((encoding, length)) if encoding == UTF_8 => length,
        _ => 0,
    }
}

/// `bytes` after their UTF-8 byte order mark.
#[inline]
pub fn without_mark(bytes: &[u8]) -> &[u8] {
    &bytes[mark_length(bytes)..]
}

/// An encoding of the WHATWG Encoding Standard. The default is UTF-8.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextEncoding(&'static Encoding);

impl Default for TextEncoding {
    fn default() -> Self {
        TextEncoding(UTF_8)
    }
}

impl TextEncoding {
    /// The encoding called `name`, if there is one.
    pub fn named(name: &str) -> Option<Self> {
        Encoding::for_label_no_replacement(name.as_bytes()).map(TextEncoding)
    }

    /// The encoding that the byte order mark of `bytes` declares, if they have one.
    pub fn of_mark(bytes: &[u8]) -> Option<Self> {
        Encoding::for_bom(bytes).map(|(encoding, _)| TextEncoding(encoding))
    }

    /// A reader that converts `text` from this encoding to UTF-8 as it arrives. A byte order mark overrides the encoding, and is removed.
    /// Invalid bytes come out as invalid UTF-8.
    pub fn to_utf8<R: Read>(self, text: R) -> impl Read + use<R> {
        Transcoder { text, decoder: self.0.new_decoder(), converted: Cursor::default(), has_ended: false }
    }
}

struct Transcoder<R> {
    text: R,
    decoder: Decoder,
    converted: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl<R: Read> Transcoder<R> {
    fn convert_block(&mut self) -> io::Result<()> {
        let mut input = [0; READ_BYTES];
        let length = self.text.read(&mut input)?;
        self.has_ended = length == 0;
        let mut rest = &input[..length];
        let mut output = [0; READ_BYTES];
        let mut converted = Vec::new();
        loop {
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(rest, &mut output, self.has_ended);
            rest = &rest[read..];
            converted.extend_from_slice(&output[..written]);
            match result {
                DecoderResult::InputEmpty => break,
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) => converted.push(MALFORMED),
            }
        }
        self.converted = Cursor::new(converted);
        Ok(())
    }
}

impl<R: Read> Read for Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.converted.read(buffer)?;
            if length > 0 || buffer.is_empty() || self.has_ended {
                return Ok(length);
            }
            self.convert_block()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "SELECT 'ä𐍈';\r\n";

    fn marked_texts() -> [Vec<u8>; 3] {
        let marked = format!("\u{feff}{TEXT}");
        let wide = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect();
        [marked.clone().into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)]
    }

    #[test]
    fn a_mark_chooses_the_encoding_and_is_removed() {
        for bytes in marked_texts().into_iter().chain([TEXT.into()]) {
            assert_eq!(decode(&bytes).unwrap(), TEXT);
            // The first read ends within the mark.
            let stream = TextEncoding::default().to_utf8(bytes[..1].chain(&bytes[1..]));
            assert_eq!(io::read_to_string(stream).unwrap(), TEXT);
        }
    }

    #[test]
    fn only_the_mark_of_utf_8_is_passed_in_place() {
        assert_eq!(marked_texts().map(|bytes| mark_length(&bytes)), [3, 0, 0]);
    }

    #[test]
    fn invalid_text_is_reported_with_its_line() {
        let error = |bytes: &[u8]| decode(bytes).unwrap_err().to_string();
        assert_eq!(error(b"one\ntw\xf6\n"), "line 2 is not valid UTF-8");
        assert_eq!(error(b"\xff\xfeS"), "line 1 is not valid UTF-16LE");
        assert_eq!(error(b"\xfe\xff\0\n\xd8\0\0S"), "line 2 is not valid UTF-16BE");
    }
}
