//! Renders errors for people: the message, the source line with the span underlined, and advice.

use super::{Error, ErrorKind, Excerpt};
use crate::terminal::{is_control, visible, visible_lines};
use annotate_snippets::renderer::DecorStyle;
use annotate_snippets::{AnnotationKind, Group, Level, Renderer, Snippet};

/// A line longer than this is shown in part.
const WIDTH: usize = 120;

/// Renders `error` and the errors joined to it, followed by their count if there are several. Colours are for terminals.
pub fn report(error: &Error, colour: bool) -> String {
    let renderer = if colour { Renderer::styled() } else { Renderer::plain() };
    let renderer = renderer.decor_style(DecorStyle::Ascii).term_width(WIDTH);
    let mut text = String::new();
    let mut count = 0;
    for error in error.each() {
        // a line feed in an error about data is part of a value; in others it is layout, and the renderer indents the next line
        let escape = if error.kind() == ErrorKind::Data { visible } else { visible_lines };
        let mut title = Group::with_title(Level::ERROR.primary_title(escape(&error.title()).into_owned()));
        if let Some(excerpt) = error.excerpt() {
            title = title.element(snippet(excerpt));
        }
        let help = error.advice().map(|advice| Group::with_title(Level::HELP.secondary_title(escape(advice))));
        let groups: Vec<Group> = [title].into_iter().chain(help).collect();
        if count > 0 {
            text.push('\n');
        }
        // groups of one report are tied together by a line, which only an excerpt needs
        let reports = if error.excerpt().is_some() { 1 } else { groups.len() };
        for report in groups.chunks(groups.len() / reports) {
            text.push_str(&renderer.render(report));
            text.push('\n');
        }
        count += 1;
    }
    if count > 1 {
        text.push_str(&format!("\n{count} errors\n"));
    }
    text
}

fn snippet(excerpt: &Excerpt) -> Snippet<'_, annotate_snippets::Annotation<'_>> {
    // one character for one, so that columns keep their numbers
    let text = excerpt.text.replace(|character| is_control(character) && character != '\t', "\u{fffd}");
    let byte = |column: usize| text.char_indices().nth(column).map_or(text.len(), |(at, _)| at);
    let start = excerpt.column - 1;
    let span = byte(start)..byte(start + excerpt.length);
    Snippet::source(text)
        .line_start(excerpt.line)
        .path(visible(&excerpt.file))
        .annotation(AnnotationKind::Primary.span(span))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, column: usize, length: usize, expected: &str) {
        let excerpt = Excerpt { file: "p.sql".into(), line: 7, column, length, text: text.into() };
        let rendered =
            report(&Error::invalid("unknown option 'topc'").at(excerpt).help("did you mean 'topic'?"), false);
        assert_eq!(rendered, expected, "it is\n{rendered}");
    }

    #[test]
    fn report_has_message_excerpt_and_help() {
        let expected = "\
error: unknown option 'topc'
 --> p.sql:7:3
  |
7 |   'topc' = 'words',
  |   ^^^^^^
  |
help: did you mean 'topic'?
";
        check("  'topc' = 'words',", 3, 6, expected);
    }

    #[test]
    fn underline_handles_tab_wide_characters_and_line_end() {
        let tab = "error: unknown option 'topc'\n --> p.sql:7:2\n  |\n7 |     'topc'\n  |     ^^^^^^\n  |\nhelp: did you mean 'topic'?\n";
        check("\t'topc'", 2, 6, tab);
        let wide = "error: unknown option 'topc'\n --> p.sql:7:4\n  |\n7 | 词ü 'topc'\n  |     ^^^^^^\n  |\nhelp: did you mean 'topic'?\n";
        check("词ü 'topc'", 4, 6, wide);
        let end =
            "error: unknown option 'topc'\n --> p.sql:7:3\n  |\n7 | ab\n  |   ^\n  |\nhelp: did you mean 'topic'?\n";
        check("ab", 3, 1, end);
    }

    #[test]
    fn control_characters_are_not_shown() {
        let expected = "error: unknown option 'topc'\n --> p.sql:7:3\n  |\n7 | \u{fffd} 'topc'\n  |   ^^^^^^\n  |\nhelp: did you mean 'topic'?\n";
        check("\u{9b} 'topc'", 3, 6, expected);
        let error = Error::data("'a\nerror: \u{9b}' is no number").help("did you mean '\x1b[2J'?");
        assert_eq!(
            report(&error, false),
            "error: 'a\\nerror: \\u{9b}' is no number\nhelp: did you mean '\\u{1b}[2J'?\n"
        );
    }

    #[test]
    fn multiple_errors_are_counted() {
        let error = Error::join(vec![Error::invalid("one"), Error::invalid("two").help("mend it")]).unwrap();
        assert_eq!(report(&error, false), "error: one\n\nerror: two\nhelp: mend it\n\n2 errors\n");
    }
}
