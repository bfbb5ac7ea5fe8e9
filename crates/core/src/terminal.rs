//! Makes text safe to show on a terminal.
//!
//! Rows, names and messages come from other people and systems. A control character in them could move the cursor, set the
//! clipboard, forge a line or reverse its direction, so output for people shows it as an escape.

use std::borrow::Cow;
use std::fmt::Write;

/// True for C0, DEL and C1, for Unicode's separators of lines and paragraphs, and for its bidirectional embeddings, overrides and isolates.
pub fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A value or a name on one line, with escapes such as `\n` and `\u{1b}`.
pub fn visible(text: &str) -> Cow<'_, str> {
    escape(text, &[], Notation::Rust)
}

/// As [`visible`], for a text whose line feeds and tabs are its layout.
pub fn visible_lines(text: &str) -> Cow<'_, str> {
    escape(text, &['\n', '\t'], Notation::Rust)
}

/// As [`visible_lines`], with escapes such as `\u009b`: JSON stays JSON, with the same values.
pub fn visible_json(text: &str) -> Cow<'_, str> {
    escape(text, &['\n', '\t'], Notation::Json)
}

enum Notation {
    Rust,
    Json,
}

fn escape<'a>(text: &'a str, kept: &[char], notation: Notation) -> Cow<'a, str> {
    let needs_escape = |character| is_control(character) && !kept.contains(&character);
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for character in text.chars() {
        match notation {
            _ if !needs_escape(character) => escaped.push(character),
            Notation::Rust => escaped.extend(character.escape_default()),
            Notation::Json => write!(escaped, "\\u{:04x}", u32::from(character)).expect("a String takes any text"),
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_are_escaped_and_other_text_stays() {
        let text = "a\n\tb\r\x1b[2J\x7f\u{9b}\u{202e}\u{2066}";
        assert_eq!(visible(text), r"a\n\tb\r\u{1b}[2J\u{7f}\u{9b}\u{202e}\u{2066}");
        assert_eq!(visible_lines(text), "a\n\tb\\r\\u{1b}[2J\\u{7f}\\u{9b}\\u{202e}\\u{2066}");
        let ordinary = "größe 词 שלום\u{200f} 👩\u{200d}🔬 C:\\dir 'x' \u{202f}";
        assert_eq!(visible(ordinary), ordinary);
    }

    #[test]
    fn json_keeps_its_values() {
        let value: String = ('\0'..'\u{2100}').collect();
        let json = serde_json::to_string(&value).unwrap();
        let shown = visible_json(&json);
        assert!(json.contains(is_control) && !shown.contains(is_control));
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), value);
    }
}
