//! Converts text in another encoding to UTF-8, before it is cut into records.

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use highwater_connector::{OptionSpec, Options, Preset, Takes};
use highwater_core::error::Result;
use std::io::{self, Cursor, Read};

pub(super) const ENCODING: OptionSpec = OptionSpec::reading(
    "encoding",
    Takes::Text,
    Preset::Is("utf-8"),
    "the encoding of text files, by its name in the WHATWG Encoding Standard: `windows-1252`, `iso-8859-2`, `utf-16`, `shift_jis`, `gbk`",
);

const READ_BYTES: usize = 16 << 10;

/// Stands for a malformed sequence. It is not UTF-8 either, so `on_error` applies to its record.
const MALFORMED: u8 = 0xff;

/// An encoding other than UTF-8.
#[derive(Debug, Clone, Copy)]
pub struct TextEncoding(&'static Encoding);

impl TextEncoding {
    /// The encoding called `name`, if there is one.
    pub fn named(name: &str) -> Option<Self> {
        Encoding::for_label_no_replacement(name.as_bytes()).map(TextEncoding)
    }

    /// The encoding that `options` name; none for UTF-8.
    pub(super) fn read(options: &Options) -> Result<Option<Self>> {
        let name = options.required(&ENCODING)?;
        let encoding = TextEncoding::named(name).ok_or_else(|| {
            let error = options.wrong(&ENCODING, format!("unknown encoding '{name}'"));
            error.help("write a name such as 'windows-1252', 'latin1', 'utf-16' or 'shift_jis'")
        })?;
        Ok((encoding.0 != UTF_8).then_some(encoding))
    }
}

/// A reader of `text` in UTF-8. A byte order mark overrides the `encoding`.
pub(super) fn as_utf8(encoding: Option<TextEncoding>, text: Box<dyn Read>) -> Box<dyn Read> {
    let Some(TextEncoding(encoding)) = encoding else { return text };
    Box::new(Transcoder { text, decoder: encoding.new_decoder(), converted: Cursor::default(), has_ended: false })
}

struct Transcoder {
    text: Box<dyn Read>,
    decoder: Decoder,
    converted: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl Transcoder {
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

impl Read for Transcoder {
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
