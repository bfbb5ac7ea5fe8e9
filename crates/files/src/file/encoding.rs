//! Converts text in another encoding to UTF-8, before it is cut into records.

use highwater_connector::{OptionSpec, Options, Preset, Takes};
use highwater_core::error::Result;
use highwater_core::text::TextEncoding;
use std::io::Read;

pub(super) const ENCODING: OptionSpec = OptionSpec::reading(
    "encoding",
    Takes::Text,
    Preset::Is("utf-8"),
    "the encoding of text files, by its name in the WHATWG Encoding Standard: `windows-1252`, `iso-8859-2`, `utf-16`, `shift_jis`, `gbk`",
);

/// The encoding that `options` name; none for UTF-8, which is read in place.
pub(super) fn encoding_of(options: &Options) -> Result<Option<TextEncoding>> {
    let name = options.required(&ENCODING)?;
    let encoding = TextEncoding::named(name).ok_or_else(|| {
        let error = options.wrong(&ENCODING, format!("unknown encoding '{name}'"));
        error.help("write a name such as 'windows-1252', 'latin1', 'utf-16' or 'shift_jis'")
    })?;
    Ok((encoding != TextEncoding::default()).then_some(encoding))
}

/// A reader of `text` in UTF-8.
pub(super) fn as_utf8(encoding: Option<TextEncoding>, text: Box<dyn Read>) -> Box<dyn Read> {
    let Some(encoding) = encoding else { return text };
    Box::new(encoding.to_utf8(text))
}
