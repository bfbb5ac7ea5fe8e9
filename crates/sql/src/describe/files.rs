//! Finds the files that are part of a definition without planning it, for which its brokers, databases and secrets would have to be in reach.

use crate::text::create_function::{Body, Language};
use crate::text::dialect::DIALECT;
use crate::text::place::Text;
use crate::text::settings::{PYTHON_FILES, PYTHON_REQUIREMENTS};
use crate::text::{Kind, include, nesting, statements};
use highwater_connector::formats::PROTOBUF_DESCRIPTOR;
use highwater_core::bundle::{self, Recording};
use highwater_format::protobuf::DeclaredMessage;
use sqlparser::tokenizer::{Token, Tokenizer, Whitespace};
use std::path::Path;

/// The parts of a definition that can name files. Its mistakes are left to planning.
#[derive(Debug, Default)]
pub struct Outline {
    /// The options of all tables and the settings, with their names in lower case. Of equal settings the last applies.
    pub options: Vec<(String, String)>,
    /// The files of its functions, sources and sinks in Python.
    pub python_files: Vec<String>,
    /// Its inline Python, and an `import` for each module that it names.
    pub python_code: Vec<String>,
    wasm_files: Vec<String>,
}

impl Outline {
    /// The outline of the SQL in `text` and in the files that it includes.
    pub fn of_sql(text: Text) -> Outline {
        let sql = include::expanded(text, None).unwrap_or(text.sql.into());
        nesting::with_stack(|| {
            // tokens, because options also stand in hints and in ALTER TABLE
            let mut outline = Outline::of_options(options_in(&sql));
            for statement in statements::parse(Text { sql: &sql, ..text }) {
                match statement.kind {
                    Kind::Set { key, value } => outline.options.push((key.to_lowercase(), value.text)),
                    Kind::CreateFunction(function) => match (function.language, &function.body.0) {
                        (Language::Python, Body::Inline(code)) => outline.python_code.push(code.clone()),
                        (Language::Python, _) => outline.python_files.extend(function.file().map(str::to_owned)),
                        _ => outline.wasm_files.extend(function.file().map(str::to_owned)),
                    },
                    _ => {}
                }
            }
            outline
        })
    }

    pub(crate) fn of_options(options: Vec<(String, String)>) -> Outline {
        let mut outline = Outline::default();
        let has_python =
            options.iter().any(|(name, value)| name == "connector" && value.eq_ignore_ascii_case("python"));
        for (_, value) in options.iter().filter(|(name, _)| has_python && matches!(name.as_str(), "source" | "sink")) {
            match value.rsplit_once(':') {
                Some((file, _)) if file.ends_with(".py") => outline.python_files.push(file.to_owned()),
                Some((module, _)) => outline.python_code.push(format!("import {module}")),
                None if value.ends_with(".py") => outline.python_files.push(value.clone()),
                None => outline.python_code.push("import highwater_sql".to_owned()),
            }
        }
        Outline { options, ..outline }
    }

    /// The entries of the setting `python.files`.
    pub fn listed_files(&self) -> Vec<&str> {
        let entries = self.setting(PYTHON_FILES.name).unwrap_or_default().split([',', '\n']);
        entries.map(str::trim).filter(|entry| !entry.is_empty()).collect()
    }

    /// The setting `python.requirements`.
    pub fn requirements(&self) -> Option<&str> {
        self.setting(PYTHON_REQUIREMENTS.name)
    }

    fn setting(&self, wanted: &str) -> Option<&str> {
        let (_, value) = self.options.iter().rfind(|(name, _)| name == wanted)?;
        (!value.is_empty()).then_some(value.as_str())
    }

    /// Reads the code and the descriptors of the definition `text`, with the imports of the descriptors.
    pub(crate) fn read_files(&self, text: Text) {
        let folder = Path::new(text.name).parent().unwrap_or(Path::new(""));
        for file in self.wasm_files.iter().chain(&self.python_files) {
            let _ = bundle::read(Path::new(file), &folder.join(file));
        }
        // the option may have a prefix such as `key.`
        for (_, path) in self.options.iter().filter(|(name, _)| name.ends_with(PROTOBUF_DESCRIPTOR.name)) {
            let _ = DeclaredMessage::read(Path::new(path), None);
        }
    }
}

/// Reads the files that `text` includes, or names for code and descriptors.
pub fn files_of(text: Text) -> Recording {
    bundle::record(|| Outline::of_sql(text).read_files(text)).1
}

fn options_in(sql: &str) -> Vec<(String, String)> {
    let mut tokens = Tokenizer::new(&DIALECT, sql).tokenize().unwrap_or_default();
    let mut found = Vec::new();
    tokens.retain(|token| {
        if let Token::Whitespace(Whitespace::MultiLineComment(comment)) = token
            && let Some(hint) = comment.strip_prefix('+')
        {
            found.extend(options_in(hint));
        }
        !matches!(token, Token::Whitespace(_))
    });
    found.extend(tokens.windows(4).filter_map(|option| {
        let [Token::LParen | Token::Comma, name, Token::Eq, Token::SingleQuotedString(value)] = option else {
            return None;
        };
        match name {
            Token::SingleQuotedString(name) => Some((name.to_lowercase(), value.clone())),
            Token::Word(word) => Some((word.value.to_lowercase(), value.clone())),
            _ => None,
        }
    }));
    found
}
