//! `INCLUDE 'tables.sql';`: the statements of another file, for declarations that several pipelines share.
//!
//! The file's text takes the statement's place. Generated line directives record the file and line of the text after them, so that [`Text`]
//! finds the places of errors. A file that is included again, by whichever file, adds nothing.

use super::dialect::DIALECT;
use super::place::{Text, offset, origin_line};
use super::tokens::is_words;
use highwater_core::bundle;
use highwater_core::error::{Error, Result};
use highwater_core::text;
use sqlparser::tokenizer::{Token, Tokenizer};
use std::borrow::Cow;
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// `text` with the files that it includes. Their paths are relative to `folder`, by default that of the including file.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for a file that cannot be read, at its name.
pub(crate) fn expanded<'a>(text: Text<'a>, folder: Option<&Path>) -> Result<Cow<'a, str>> {
    // most texts include nothing, and cost only this search
    if !text.sql.as_bytes().windows(7).any(|word| word.eq_ignore_ascii_case(b"include")) {
        return Ok(Cow::Borrowed(text.sql));
    }
    let path = Path::new(text.name);
    let main = File::new(path.file_name().unwrap_or_default().as_ref(), path);
    let folder = folder.unwrap_or(folder_of(path));
    insert(text, Path::new(""), folder, &mut vec![main]).map(Cow::Owned)
}

/// A file of the definition.
struct File {
    /// Its name in a [bundle].
    name: String,
    /// Its path without links; none if it is not read from the disk.
    resolved: Option<PathBuf>,
}

impl File {
    /// The file at `path`, which is `written` as seen from the folder of the main file.
    fn new(written: &Path, path: &Path) -> File {
        let resolved = path.canonicalize().ok().filter(|_| bundle::find(written).is_none());
        File { name: bundle::name_of(written, path), resolved }
    }

    /// Adds this file to those that were `seen`. True if it is none of them, under any name.
    fn add_to(self, seen: &mut Vec<File>) -> bool {
        if seen.iter().any(|seen| seen.name == self.name) {
            return false;
        }
        let is_link = self.resolved.is_some() && seen.iter().any(|seen| seen.resolved == self.resolved);
        if is_link {
            bundle::record_repetition(self.name.clone());
        }
        seen.push(self);
        !is_link
    }
}

fn folder_of(file: &Path) -> &Path {
    file.parent().unwrap_or(Path::new(""))
}

/// Expands `text`, which is in folder `within` as seen from `base`, the folder of the main file.
fn insert(text: Text, within: &Path, base: &Path, seen: &mut Vec<File>) -> Result<String> {
    let mut tokens = Vec::new();
    // the parser reports text that cannot be tokenized
    let _ = Tokenizer::new(&DIALECT, text.sql).tokenize_with_location_into_buf(&mut tokens);
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    let mut made = String::with_capacity(text.sql.len());
    let mut copied = 0;
    for statement in tokens.split_inclusive(|token| token.token == Token::SemiColon) {
        let [first, file, end @ ..] = statement else { continue };
        let Token::SingleQuotedString(name) = &file.token else { continue };
        if !is_words(statement, &["INCLUDE"]) || end.iter().any(|token| token.token != Token::SemiColon) {
            continue;
        }
        let end = end.last().unwrap_or(file).span.end;
        let written = within.join(name);
        let path = base.join(&written);
        made.push_str(&text.sql[copied..offset(text.sql, first.span.start)]);
        copied = offset(text.sql, end);
        if File::new(&written, &path).add_to(seen) {
            let sql = bundle::read(&written, &path).map_err(|error| text.error_over(error, file.span))?;
            let sql = sql.map_err(|error| Error::invalid(error.to_string())).and_then(|bytes| text::decode(&bytes));
            let sql = sql.map_err(|error| {
                let advice = error.advice().unwrap_or("the path is relative to the folder of this file");
                let error = Error::invalid(format!("'{}' cannot be read: {}", path.display(), error.message()));
                text.error_over(error.help(advice), file.span)
            })?;
            let name = path.display().to_string();
            let own = insert(Text { name: &name, sql: &sql }, folder_of(&written), base, seen)?;
            // the semicolon ends a last statement that has none
            write!(made, "\n{}{own}\n;\n{}", origin_line(&name, 1), origin_line(text.name, end.line))
                .expect("a string takes every text");
            // what follows in the line keeps its column
            made.extend(std::iter::repeat_n(' ', usize::try_from(end.column).unwrap_or(1).saturating_sub(1)));
        }
    }
    made.push_str(&text.sql[copied..]);
    Ok(made)
}
