//! Breaks sentences at the width of the terminal. Only a terminal has a width, so a script gets each message on one line.

use comfy_table::Table;
use highwater_core::error::{Error, report};

/// `text`, wrapped for standard output.
pub(super) fn fit_to_stdout(text: &str) -> String {
    fit(text, Table::new().width())
}

/// `text`, wrapped for standard error.
pub(super) fn fit_to_stderr(text: &str) -> String {
    fit(text, Table::new().use_stderr().width())
}

/// The report of `error`, wrapped for standard error. Excerpts stay as they are, so that their marks are in the right place.
pub(super) fn fit_report(error: &Error, colour: bool) -> String {
    let fit_line = |(line, plain): (&str, &str)| {
        let is_sentence = plain.starts_with(char::is_alphabetic);
        format!("{}\n", if is_sentence { fit_to_stderr(line) } else { line.to_owned() })
    };
    report(error, colour).lines().zip(report(error, false).lines()).map(fit_line).collect()
}

fn fit(text: &str, width: Option<u16>) -> String {
    let Some(width) = width.filter(|width| *width > 0) else { return text.to_owned() };
    text.lines().map(|line| wrap(line, width.into())).collect::<Vec<_>>().join("\n")
}

/// Breaks `line` between words so that it fits into `width` columns, and indents the lines that follow.
pub(super) fn wrap(line: &str, width: usize) -> String {
    let indent = " ".repeat((line.len() - line.trim_start().len()).max(4));
    let mut words = line.split(' ');
    let mut text = words.next().unwrap_or_default().to_owned();
    let mut column = columns_of(&text);
    for word in words {
        let length = columns_of(word);
        if column + 1 + length > width {
            text.push_str(&format!("\n{indent}{word}"));
            column = indent.len() + length;
        } else {
            text.push_str(&format!(" {word}"));
            column += 1 + length;
        }
    }
    text
}

/// The number of characters in `word`, without the escape sequences of colours.
fn columns_of(word: &str) -> usize {
    let escapes = word.split('\u{1b}').skip(1).filter_map(|rest| rest.chars().position(|letter| letter == 'm'));
    word.chars().count() - escapes.map(|length| length + 2).sum::<usize>()
}

#[cfg(test)]
mod tests {
    #[test]
    fn long_lines_break_between_words() {
        assert_eq!(
            super::wrap("  help: raise the quota of the user", 17),
            "  help: raise the\n    quota of the\n    user"
        );
    }
}
