//! Finds the files that are part of a definition without planning it, for which its brokers, databases and secrets would have to be in reach.

use crate::text::dialect::DIALECT;
use crate::text::place::Text;
use crate::text::{Kind, include, nesting, statements};
use highwater_connector::formats::PROTOBUF_DESCRIPTOR;
use highwater_core::bundle::{self, Recording};
use highwater_format::protobuf::DeclaredMessage;
use sqlparser::tokenizer::{Token, Tokenizer, Whitespace};
use std::path::Path;

/// Reads the files that `text` includes, or names for functions and descriptors. Its mistakes are left to planning.
pub fn files_of(text: Text) -> Recording {
    bundle::record(|| read_descriptors(&read_sql_files(text))).1
}

/// Reads the descriptors at `paths`, and their imports.
pub(crate) fn read_descriptors(paths: &[String]) {
    for path in paths {
        let _ = DeclaredMessage::read(Path::new(path), None);
    }
}

/// Reads the included files and the functions, and returns the paths of the descriptors.
fn read_sql_files(text: Text) -> Vec<String> {
    let sql = include::expanded(text, None).unwrap_or(text.sql.into());
    let folder = Path::new(text.name).parent().unwrap_or(Path::new(""));
    nesting::with_stack(|| {
        for statement in statements::parse(Text { sql: &sql, ..text }) {
            if let Kind::CreateFunction(function) = statement.kind {
                let _ = function.file().map(|file| bundle::read(Path::new(file), &folder.join(file)));
            }
        }
    });
    // tokens, because options also stand in hints and in ALTER TABLE
    descriptors_in(&sql)
}

fn descriptors_in(sql: &str) -> Vec<String> {
    let mut tokens = Tokenizer::new(&DIALECT, sql).tokenize().unwrap_or_default();
    let mut found = Vec::new();
    tokens.retain(|token| {
        if let Token::Whitespace(Whitespace::MultiLineComment(comment)) = token
            && let Some(hint) = comment.strip_prefix('+')
        {
            found.extend(descriptors_in(hint));
        }
        !matches!(token, Token::Whitespace(_))
    });
    found.extend(tokens.windows(3).filter_map(|option| match option {
        [Token::SingleQuotedString(name), Token::Eq, Token::SingleQuotedString(path)] if names_descriptor(name) => {
            Some(path.clone())
        }
        _ => None,
    }));
    found
}

/// True for the option of a descriptor, also with a prefix such as `key.`.
pub(crate) fn names_descriptor(option: &str) -> bool {
    option.to_ascii_lowercase().ends_with(PROTOBUF_DESCRIPTOR.name)
}
