//! Parser from YAML text to nodes in which every character has its place in the file.
//!
//! The nodes are built from the parser's events, not by a library's loader. So an error in an expression can point into its string, and a
//! duplicate key is reported beside other errors.

use crate::Text;
use crate::fragment::{At, Fragment};
use highwater_core::error::{Error, Result};
use saphyr_parser::{Event, Marker, Parser, ScalarStyle, ScanError, Tag};
use std::borrow::Cow;
use std::collections::HashMap;

/// Limit of nesting, far above what a definition needs.
const DEPTH_MAX: usize = 32;

/// Limit of the nodes that aliases may repeat. Without it a few lines could expand to a billion nodes.
const REPEATED_MAX: usize = 10_000;

/// A value and where it starts.
#[derive(Debug, Clone)]
pub(super) struct Node {
    pub at: At,
    pub value: Value,
}

#[derive(Debug, Clone)]
pub(super) enum Value {
    Scalar(Fragment, Kind),
    List(Vec<Node>),
    /// Entries in the order of the text, without duplicate keys.
    Map(Vec<(Fragment, Node)>),
}

/// Type of a scalar. A quoted one is always text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Number,
    Boolean,
    Null,
}

impl Node {
    /// Description for error messages.
    pub fn describe(&self) -> String {
        match &self.value {
            Value::Scalar(_, Kind::Null) => "nothing".into(),
            Value::Scalar(fragment, Kind::Text) => format!("'{}'", fragment.text()),
            Value::Scalar(fragment, Kind::Number) => format!("the number {}", fragment.text()),
            Value::Scalar(fragment, Kind::Boolean) => format!("the truth value {}", fragment.text()),
            Value::List(_) => "a list".into(),
            Value::Map(_) => "a mapping".into(),
        }
    }

    fn size(&self) -> usize {
        match &self.value {
            Value::Scalar(..) => 1,
            Value::List(items) => 1 + items.iter().map(Node::size).sum::<usize>(),
            Value::Map(entries) => 1 + entries.iter().map(|(_, node)| node.size()).sum::<usize>(),
        }
    }
}

/// Parses the document in `text` and adds its errors to `wrong`. None if there is no usable document.
pub(super) fn load(text: Text, wrong: &mut Vec<Error>) -> Option<Node> {
    let source = Source::new(text);
    let mut loader = Loader { source: &source, open: Vec::new(), anchors: HashMap::new(), repeated: 0, document: None };
    for event in Parser::new_from_str(text.sql) {
        let read = event.map_err(|error| source.scan_error(&error));
        match read.and_then(|(event, span)| loader.event(event, span.start, wrong)) {
            Ok(true) => {}
            Ok(false) => break,
            Err(error) => {
                wrong.push(error);
                return None;
            }
        }
    }
    if loader.document.is_none() {
        wrong.push(
            Error::invalid("the definition is empty")
                .help("a definition has sources, steps and sinks")
                .within(text.name),
        );
    }
    loader.document
}

/// A list or mapping that is not closed yet.
struct Open {
    node: Node,
    /// The key whose value comes next.
    key: Option<Fragment>,
    anchor: usize,
}

struct Loader<'a> {
    source: &'a Source<'a>,
    open: Vec<Open>,
    anchors: HashMap<usize, Node>,
    repeated: usize,
    document: Option<Node>,
}

impl Loader<'_> {
    /// Handles an event of the parser. False when the document is complete.
    fn event(&mut self, event: Event, start: Marker, wrong: &mut Vec<Error>) -> Result<bool> {
        let at = self.source.at(start.index());
        match event {
            Event::SequenceStart(anchor, tag) => self.start(Value::List(Vec::new()), at, anchor, tag)?,
            Event::MappingStart(anchor, tag) => self.start(Value::Map(Vec::new()), at, anchor, tag)?,
            Event::SequenceEnd | Event::MappingEnd => {
                if let Some(Open { node, anchor, .. }) = self.open.pop() {
                    self.put(node, anchor, wrong);
                }
            }
            Event::Scalar(value, style, anchor, tag) => {
                let text = tag.as_ref().is_some_and(|tag| tag.is_yaml_core_schema() && tag.suffix == "str");
                if !text {
                    self.refuse_tag(at, tag)?;
                }
                let kind = if style == ScalarStyle::Plain && !text { kind(&value) } else { Kind::Text };
                let fragment = self.source.fragment(start.index(), &value, style);
                self.put(Node { at, value: Value::Scalar(fragment, kind) }, anchor, wrong);
            }
            Event::Alias(anchor) => {
                let Some(node) = self.anchors.get(&anchor).cloned() else {
                    return Err(self.source.wrong(Error::invalid("an alias refers to an anchor that contains it"), at));
                };
                self.repeated += node.size();
                if self.repeated > REPEATED_MAX {
                    return Err(self.source.wrong(Error::invalid("aliases expand to too many nodes"), at));
                }
                self.put(node, 0, wrong);
            }
            Event::DocumentStart(_) if self.document.is_some() => {
                let error = Error::invalid("a second document starts here").help("a file holds one pipeline");
                return Err(self.source.wrong(error, at));
            }
            Event::StreamEnd => return Ok(false),
            Event::DocumentStart(_) | Event::DocumentEnd | Event::StreamStart | Event::Nothing => {}
        }
        Ok(true)
    }

    fn start(&mut self, value: Value, at: At, anchor: usize, tag: Option<Cow<Tag>>) -> Result<()> {
        self.refuse_tag(at, tag)?;
        if self.open.len() == DEPTH_MAX {
            return Err(self.source.wrong(too_deep(), at));
        }
        self.open.push(Open { node: Node { at, value }, key: None, anchor });
        Ok(())
    }

    fn refuse_tag(&self, at: At, tag: Option<Cow<Tag>>) -> Result<()> {
        match tag {
            Some(tag) => {
                let error = Error::invalid(format!("tags such as {tag} have no meaning here"));
                Err(self.source.wrong(error.help("put a text that starts with ! into quotes"), at))
            }
            None => Ok(()),
        }
    }

    /// Adds a value to the innermost open collection. Without one it is the document.
    fn put(&mut self, node: Node, anchor: usize, wrong: &mut Vec<Error>) {
        if anchor > 0 {
            self.anchors.insert(anchor, node.clone());
        }
        let Some(Open { node: Node { value, .. }, key, .. }) = self.open.last_mut() else {
            self.document = Some(node);
            return;
        };
        match value {
            Value::List(items) => items.push(node),
            Value::Map(entries) => match (key.take(), node.value) {
                (None, Value::Scalar(fragment, _)) => *key = Some(fragment),
                (None, _) => {
                    wrong.push(self.source.wrong(Error::invalid("a key is a word, not a list or a mapping"), node.at));
                    // The next node is the value of this key.
                    *key = Some(Fragment::at("?", node.at));
                }
                (Some(key), _) if entries.iter().any(|(known, _)| known.text() == key.text()) => {
                    let error = Error::invalid(format!("'{}' is there twice", key.text()));
                    wrong.push(self.source.text.wrong(error, &key));
                }
                (Some(key), value) => entries.push((key, Node { at: node.at, value })),
            },
            Value::Scalar(..) => {}
        }
    }
}

fn too_deep() -> Error {
    Error::invalid(format!("it is nested more than {DEPTH_MAX} deep"))
}

/// Type of an unquoted scalar by YAML's core schema.
fn kind(plain: &str) -> Kind {
    let number = || {
        let digits = plain.trim_start_matches(['+', '-']);
        let based = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0o"));
        let special = matches!(digits.to_ascii_lowercase().as_str(), ".inf" | ".nan");
        let plain_number = digits.starts_with(|c: char| c.is_ascii_digit() || c == '.') && plain.parse::<f64>().is_ok();
        plain_number || special || based.is_some_and(|digits| digits.chars().all(|c| c.is_ascii_hexdigit()))
    };
    match plain {
        "" | "~" | "null" | "Null" | "NULL" => Kind::Null,
        "true" | "True" | "TRUE" | "false" | "False" | "FALSE" => Kind::Boolean,
        _ if number() => Kind::Number,
        _ => Kind::Text,
    }
}

/// The text by character.
struct Source<'a> {
    text: Text<'a>,
    chars: Vec<char>,
    /// Place of each character, and of the end.
    places: Vec<At>,
}

impl<'a> Source<'a> {
    fn new(text: Text<'a>) -> Self {
        Source { text, chars: text.sql.chars().collect(), places: At { line: 1, column: 1 }.places_in(text.sql) }
    }

    fn at(&self, index: usize) -> At {
        self.places[index.min(self.chars.len())]
    }

    fn wrong(&self, error: Error, at: At) -> Error {
        self.text.wrong_at(error, at)
    }

    /// An error of the YAML scanner, with advice on its most frequent cause. The scanner has only texts for its errors;
    /// `tests/suite/library_errors/mod.rs` provokes each that is matched here.
    fn scan_error(&self, error: &ScanError) -> Error {
        let at = self.at(error.marker().index());
        let line = self.text.sql.lines().nth(at.line as usize - 1).unwrap_or_default();
        let indent = line.chars().take_while(|c| c.is_whitespace()).collect::<String>();
        if let Some(tab) = indent.find('\t') {
            let error = Error::invalid("a tab cannot indent YAML").help("put spaces in its place");
            return self.wrong(error, At { column: tab as u64 + 1, ..at });
        }
        let message = error.info();
        if message.contains("recursion limit") {
            return self.wrong(too_deep(), at);
        }
        let help = match self.chars.get(error.marker().index()) {
            _ if message.contains("mapping values are not allowed") => {
                "a text with ': ' in it must be quoted; if this is a key, is it indented as its neighbours are?"
            }
            _ if message.contains("quoted scalar") => {
                "is a quote missing? A quote inside single quotes is written twice"
            }
            Some('*') => "a text that starts with * must be quoted",
            Some('&') => "a text that starts with & must be quoted",
            Some('@' | '%' | '`') => "a text that starts with @, % or ` must be quoted",
            _ => {
                "is it indented as its neighbours are? A text that starts with a quote or a bracket must be quoted as a whole"
            }
        };
        self.wrong(Error::invalid(format!("this is not YAML: {message}")).help(help), at)
    }

    /// The scalar that starts at `start` and has the content `value`. Each character has the place in the text that it comes from.
    fn fragment(&self, start: usize, value: &str, style: ScalarStyle) -> Fragment {
        let char = |index: usize| self.chars.get(index).copied();
        let block = matches!(style, ScalarStyle::Literal | ScalarStyle::Folded);
        let mut next = start;
        // Indentation of a block's lines: that of the first one.
        let mut indent = 0;
        if block {
            // The parser may give the place of the header, `|` or `>`, or that of the content.
            if matches!(char(start), Some('|' | '>')) {
                next = (start..self.chars.len()).find(|&index| self.chars[index] == '\n').unwrap_or(self.chars.len());
            }
            let content = (next..self.chars.len()).find(|&index| !self.chars[index].is_whitespace());
            indent = content.map_or(0, |index| self.at(index).column as usize - 1);
        }
        if char(next)
            .is_some_and(|c| matches!((style, c), (ScalarStyle::SingleQuoted, '\'') | (ScalarStyle::DoubleQuoted, '"')))
        {
            next += 1;
        }
        let mut places = Vec::with_capacity(value.len() + 1);
        for wanted in value.chars() {
            // Skips white space that folding has dropped.
            while let Some(found) = char(next)
                && found != wanted
                && (found.is_whitespace() && !wanted.is_whitespace()
                    || style == ScalarStyle::DoubleQuoted && found == '\\' && char(next + 1) == Some('\n'))
            {
                next += 1;
            }
            places.push(self.at(next));
            let ends_line = char(next) == Some('\n');
            next += match char(next) {
                Some('\\') if style == ScalarStyle::DoubleQuoted => match char(next + 1) {
                    Some('x') => 4,
                    Some('u') => 6,
                    Some('U') => 10,
                    _ => 2,
                },
                Some('\'') if style == ScalarStyle::SingleQuoted => 2,
                Some(found) if found == wanted || found.is_whitespace() => 1,
                _ => 0,
            };
            if block && ends_line {
                next += (0..indent).take_while(|ahead| char(next + ahead) == Some(' ')).count();
            }
        }
        places.push(self.at(next));
        Fragment::new(value, places)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Place of each of `words` in the first value of `yaml`, as `line:column`.
    fn find(yaml: &str, words: &[&str]) -> String {
        let mut wrong = Vec::new();
        let Some(Node { value: Value::Map(entries), .. }) = load(Text { name: "p.yaml", sql: yaml }, &mut wrong) else {
            panic!("{wrong:?}")
        };
        let Value::Scalar(fragment, _) = &entries[0].1.value else { panic!("no scalar") };
        let place = |word: &&str| {
            let at = fragment.text().find(word).unwrap_or_else(|| panic!("{word} is not in {:?}", fragment.text()));
            let places = fragment.places();
            let At { line, column } = places[fragment.text()[..at].chars().count()];
            format!("{line}:{column}")
        };
        words.iter().map(place).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn positions_are_tracked_in_all_scalar_styles() {
        assert_eq!(find("a: b > c", &["b", ">", "c"]), "1:4 1:6 1:8");
        assert_eq!(find("a:   'it''s > c'", &["it", "'", "s >", "c"]), "1:7 1:9 1:11 1:15");
        assert_eq!(find(r#"a: "\"b\" \u00e9 > c""#, &["\"b", "b", "é", "c"]), "1:5 1:7 1:11 1:20");
        assert_eq!(find("a: b\n   AND\n\n   c", &["b", "AND", "c"]), "1:4 2:4 4:4");
        assert_eq!(find("a: |\n  b\n    c\n  d", &["b", "  c", "c", "d"]), "2:3 3:3 3:5 4:3");
        assert_eq!(find("a: >-\n  b\n  c\n\n  d", &["b", "c", "d"]), "2:3 3:3 5:3");
        assert_eq!(find("a: \"b\n  c \\\n  d\"", &["b", "c", "d"]), "1:5 2:3 3:3");
    }

    #[test]
    fn plain_scalars_follow_the_core_schema() {
        for (plain, expected) in [
            ("yes", Kind::Text),
            ("true", Kind::Boolean),
            ("", Kind::Null),
            ("1.5e3", Kind::Number),
            ("-0x1F", Kind::Number),
            (".5", Kind::Number),
            ("1 minute", Kind::Text),
            ("infinity", Kind::Text),
            ("e5", Kind::Text),
        ] {
            assert_eq!(kind(plain), expected, "{plain}");
        }
    }

    #[test]
    fn nesting_and_alias_expansion_are_limited() {
        let check = |yaml: &str, expected: &str| {
            let mut wrong = Vec::new();
            assert!(load(Text { name: "p.yaml", sql: yaml }, &mut wrong).is_none());
            assert!(wrong[0].to_string().contains(expected), "{wrong:?}");
        };
        check(&format!("{}{}", "[".repeat(40), "]".repeat(40)), "nested more than 32 deep");
        check(&"[".repeat(10_000), "nested more than 32 deep");
        let mut exponential = String::from("a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n");
        for level in 1..9 {
            let below = format!("*a{}, ", level - 1).repeat(9);
            exponential.push_str(&format!("a{level}: &a{level} [{below}x]\n"));
        }
        check(&exponential, "aliases expand to too many nodes");
        check("a: 1\n---\nb: 2\n", "a second document");
    }
}
