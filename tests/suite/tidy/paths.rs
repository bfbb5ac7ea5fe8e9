//! Reads the paths that a source file names, however they are spelled.

/// A path in an import, an expression, a type or a macro.
pub struct NamedPath {
    pub line: usize,
    /// The whole path, which begins with the crate. One without `crate` or `super` is read as relative to its module, even if it leads
    /// to another crate.
    pub segments: Vec<String>,
    /// The name under which the file's own module imports it.
    pub imported_as: Option<String>,
}

/// The paths in `text`, which is the file of `module`. Those in an inline `mod tests` are left out.
pub fn named_paths(module: &[String], text: &str) -> Vec<NamedPath> {
    let tokens = tokens(text);
    let mut reader = Reader { tokens: &tokens, module: module.to_vec(), found: Vec::new(), binds_names: false };
    // For each open brace, true if it has opened a module.
    let mut braces = Vec::new();

    while !reader.tokens.is_empty() {
        match [reader.peek(0), reader.peek(1), reader.peek(2)] {
            ["mod", name, "{"] => {
                reader.module.push(name.to_owned());
                braces.push(true);
                reader.skip(3);
            }
            ["{", ..] => {
                braces.push(false);
                reader.skip(1);
            }
            ["}", ..] => {
                if braces.pop().expect("braces are balanced") {
                    reader.module.pop();
                }
                reader.skip(1);
            }
            ["use", ..] => {
                reader.skip(1);
                reader.binds_names = braces.is_empty();
                reader.read_tree(Vec::new());
                reader.binds_names = false;
            }
            [first, "::", _] if is_word(first) => reader.read_tree(Vec::new()),
            _ => reader.skip(1),
        }
    }
    reader.found
}

struct Reader<'a> {
    /// The remaining tokens, each after the number of its line.
    tokens: &'a [(usize, &'a str)],
    /// The module at the next token.
    module: Vec<String>,
    /// True within a `use` at the top level of the file.
    binds_names: bool,
    found: Vec<NamedPath>,
}

impl<'a> Reader<'a> {
    fn peek(&self, ahead: usize) -> &'a str {
        self.tokens.get(ahead).map_or("", |(_, token)| token)
    }

    fn skip(&mut self, count: usize) {
        self.tokens = &self.tokens[count..];
    }

    fn accept(&mut self, token: &str) -> bool {
        let is_next = self.peek(0) == token;
        self.skip(usize::from(is_next));
        is_next
    }

    /// Reads the rest of the path that begins with `written`, or all paths of a group.
    fn read_tree(&mut self, mut written: Vec<&'a str>) {
        let line = self.tokens[0].0;
        while is_word(self.peek(0)) {
            written.push(self.peek(0));
            self.skip(1);
            if !self.accept("::") {
                return self.add(line, &written);
            }
        }

        if !self.accept("{") {
            // A glob or the arguments of a generic item follow.
            return self.add(line, &written);
        }
        while !self.accept("}") {
            self.read_tree(written.clone());
            // This passes `as NAME` and `*`.
            while !self.accept(",") && self.peek(0) != "}" {
                self.skip(1);
            }
        }
    }

    fn add(&mut self, line: usize, written: &[&str]) {
        if self.module.iter().any(|name| name == "tests") {
            return;
        }
        let mut segments = self.module.clone();
        for segment in written {
            match *segment {
                "crate" => segments.truncate(1),
                "super" => drop(segments.pop()),
                "self" => {}
                name => segments.push(name.to_owned()),
            }
        }
        let name = match self.peek(0) {
            "as" => Some(self.peek(1).to_owned()),
            "*" => None,
            _ => segments.last().cloned(),
        };
        self.found.push(NamedPath { line, segments, imported_as: name.filter(|_| self.binds_names) });
    }
}

fn is_word(token: &str) -> bool {
    token.starts_with(is_in_word)
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// The words and the punctuation of `text`, each after the number of its line. Comments and literals are left out.
fn tokens(mut text: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    let mut line = 1;
    while !text.is_empty() {
        let (token, rest) = text.split_at(token_length(text));
        if token.starts_with("\"crate::") || token.starts_with("\"super::") {
            // Attributes such as serde's take paths as strings.
            found.extend(tokens(token.trim_matches('"')).into_iter().map(|(_, token)| (line, token)));
        } else if !token.starts_with(['/', '\'', ' ', '\n']) && !token.ends_with(['"', '#']) {
            found.push((line, token));
        }
        line += token.bytes().filter(|byte| *byte == b'\n').count();
        text = rest;
    }
    found
}

/// The length of the word, comment, literal, indentation or punctuation with which `text` begins.
fn token_length(text: &str) -> usize {
    let after = |start: usize, end: &str| text[start..].find(end).map_or(text.len(), |at| start + at + end.len());
    let first = text.chars().next().expect("the text is not empty");
    match text.as_bytes() {
        [b' ', ..] => text.bytes().take_while(|byte| *byte == b' ').count(),
        [b':', b':', ..] => 2,
        [b'/', b'/', ..] => after(2, "\n"),
        [b'/', b'*', ..] => after(2, "*/"),
        [b'\'', b'\\', ..] => after(3, "'"),
        // Otherwise the quote begins a lifetime.
        [b'\'', ..] if text.chars().nth(2) == Some('\'') => after(1, "'"),
        [b'"', ..] => {
            let mut end = 1;
            while text.as_bytes()[end] != b'"' {
                end += if text.as_bytes()[end] == b'\\' { 2 } else { 1 };
            }
            end + 1
        }
        _ if is_in_word(first) => {
            let (word, rest) = text.split_at(text.find(|next| !is_in_word(next)).unwrap_or(text.len()));
            let hashes = rest.bytes().take_while(|byte| *byte == b'#').count();
            if matches!(word, "r" | "br" | "cr") && rest[hashes..].starts_with('"') {
                after(word.len() + hashes + 1, &format!("\"{}", &rest[..hashes]))
            } else {
                word.len()
            }
        }
        _ => first.len_utf8(),
    }
}

#[test]
fn paths_are_found_however_they_are_spelled() {
    let check = |text: &str, expected: &str| {
        let paths = named_paths(&["root", "folder", "file"].map(str::to_owned), text);
        let paths: Vec<String> = paths.iter().map(|path| path.segments.join("/")).collect();
        assert_eq!(paths.join(" "), expected, "{text}");
    };
    check("use crate::a::{b::{c, d}, e};", "root/a/b/c root/a/b/d root/a/e");
    check("use crate::{\n    a as x,\n    b::{self, *},\n};", "root/a root/b root/b");
    check("use {crate::a, super::b};", "root/a root/folder/b");
    check("pub(crate) use super::super::a::B as C;", "root/a/B");
    check("use crate::*; use crate as all;", "root root");
    check("fn f() -> crate::a::B<'_> { self::super::c::<u8>(d::E) }", "root/a/B root/folder/c root/folder/file/d/E");
    check("macro_rules! m { () => { vec![$crate::a::b!()] } }", "root/a/b");
    check(r#"#[serde(default = "crate::a::b")]"#, "root/a/b");
    check("mod inner { use super::super::a; } use super::b;", "root/folder/a root/folder/b");
    check("mod tests { fn f() { crate::a::b('}') } } use crate::c;", "root/c");
    check("// crate::a\n/* crate::b */ f(\"// \\\" crate::c\", '\"', r#\"\" crate::d\"#, crate::e)", "root/e");
}
