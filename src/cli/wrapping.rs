//! Breaks sentences at the width of the terminal. Only a terminal has a width, so a script gets each message on one line.

use comfy_table::Table;

/// `text`, wrapped for standard output.
pub(super) fn fit_to_stdout(text: &str) -> String {
    fit(text, Table::new().width())
}

/// `text`, wrapped for standard error.
pub(super) fn fit_to_stderr(text: &str) -> String {
    fit(text, Table::new().use_stderr().width())
}

fn fit(text: &str, width: Option<u16>) -> String {
    let Some(width) = width.filter(|width| *width > 0) else { return text.to_owned() };
    text.lines().map(|line| wrap(line, width.into())).collect::<Vec<_>>().join("\n")
}

/// Breaks `line` between words so that it fits into `width` columns, and indents the lines that follow.
fn wrap(line: &str, width: usize) -> String {
    let indent = " ".repeat((line.len() - line.trim_start().len()).max(4));
    let mut words = line.split(' ');
    let mut text = words.next().unwrap_or_default().to_owned();
    let mut column = text.chars().count();
    for word in words {
        let length = word.chars().count();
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
