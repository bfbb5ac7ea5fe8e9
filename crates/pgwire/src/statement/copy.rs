//! Reads `COPY … TO STDOUT`, with its options in parentheses or in the form before PostgreSQL 9.0, which drivers still write.

use super::Words;
use crate::copy::{CopyFormat, ForcedQuotes, Lines, Quoting};
use crate::error::{Result, SqlError, code};
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::collections::BTreeMap;

/// The options as they were given. An option without a value has `true`.
#[derive(Default)]
struct Given {
    values: BTreeMap<String, String>,
    forced: Option<ForcedQuotes>,
}

impl Words<'_> {
    /// Reads what follows the token `copy`: the format, and the query that gives the rows.
    pub(super) fn copy(&mut self, copy: &TokenWithSpan) -> Result<(CopyFormat, Vec<TokenWithSpan>)> {
        let query = match self.parenthesized()? {
            Some(mut query) => {
                let select = if query.take("table") { query.query_of_table(copy)? } else { Vec::new() };
                [&select, query.0].concat()
            }
            None => self.query_of_table(copy)?,
        };
        if self.take("from") {
            return Err(super::read_only("COPY FROM"));
        }
        if !self.take("to") {
            return Err(self.unexpected());
        }
        if !self.take("stdout") {
            let error = SqlError::new(
                code::FEATURE_NOT_SUPPORTED,
                "COPY to a file or a program of the server is not supported",
            );
            return Err(error.hint("write COPY … TO STDOUT, or use \\copy in psql"));
        }
        self.take("with");
        let given = match self.parenthesized()? {
            Some(mut list) => list.options()?,
            None => self.old_options()?,
        };
        Ok((given.into_format()?, query))
    }

    /// Consumes a pair of parentheses if it comes next, and returns what is in it.
    pub(super) fn parenthesized(&mut self) -> Result<Option<Self>> {
        if !self.take_token(&Token::LParen) {
            return Ok(None);
        }
        let mut depth = 1;
        let end = self.0.iter().position(|next| {
            depth += i32::from(next.token == Token::LParen) - i32::from(next.token == Token::RParen);
            depth == 0
        });
        let end = end.ok_or_else(|| Words(&[]).unexpected())?;
        let inner = Words(&self.0[..end]);
        self.0 = &self.0[end + 1..];
        Ok(Some(inner))
    }

    /// Reads `table [(columns)]` as a query. Its keywords get the place of `first`.
    pub(super) fn query_of_table(&mut self, first: &TokenWithSpan) -> Result<Vec<TokenWithSpan>> {
        let start = self.0;
        self.parameter()?;
        let table = &start[..start.len() - self.0.len()];
        let added = |token| vec![TokenWithSpan::new(token, first.span)];
        let columns = match self.parenthesized()? {
            Some(columns) => { columns }.whole(Self::names).map(|_| columns.0.to_vec())?,
            None => added(Token::Mul),
        };
        Ok([added(Token::make_keyword("SELECT")), columns, added(Token::make_keyword("FROM")), table.to_vec()].concat())
    }

    /// The result of `read`, which must consume all tokens.
    pub(super) fn whole<T>(&mut self, read: fn(&mut Self) -> Result<T>) -> Result<T> {
        let result = read(self)?;
        if self.0.is_empty() { Ok(result) } else { Err(self.unexpected()) }
    }

    fn names(&mut self) -> Result<Vec<String>> {
        let mut names = vec![self.name()?];
        while self.take_token(&Token::Comma) {
            names.push(self.name()?);
        }
        Ok(names)
    }

    fn options(&mut self) -> Result<Given> {
        let mut given = Given::default();
        loop {
            match self.name()?.as_str() {
                "force_quote" => given.forced = Some(self.forced_quotes()?),
                name => given.set(name, self.option_value().unwrap_or_else(|| "true".to_owned()))?,
            }
            if self.0.is_empty() {
                return Ok(given);
            }
            if !self.take_token(&Token::Comma) {
                return Err(self.unexpected());
            }
        }
    }

    fn old_options(&mut self) -> Result<Given> {
        let mut given = Given::default();
        while !self.0.is_empty() {
            let start = *self;
            match self.name()?.as_str() {
                format @ ("binary" | "csv") => given.set("format", format.to_owned())?,
                "header" => given.set("header", "true".to_owned())?,
                "force" if self.take("quote") => given.forced = Some(self.forced_quotes()?),
                name @ ("delimiter" | "null" | "quote" | "escape" | "encoding") => {
                    self.take("as");
                    given.set(name, self.option_value().ok_or_else(|| self.unexpected())?)?;
                }
                _ => return Err(start.unexpected()),
            }
        }
        Ok(given)
    }

    pub(super) fn option_value(&mut self) -> Option<String> {
        match &self.0.first()?.token {
            Token::SingleQuotedString(text) | Token::Number(text, _) => self.0.split_off_first().map(|_| text.clone()),
            _ => self.name().ok(),
        }
    }

    fn forced_quotes(&mut self) -> Result<ForcedQuotes> {
        if self.take_token(&Token::Mul) {
            return Ok(ForcedQuotes::All);
        }
        match self.parenthesized()? {
            Some(mut list) => list.whole(Self::names),
            None => self.names(),
        }
        .map(ForcedQuotes::Columns)
    }
}

impl Given {
    fn set(&mut self, name: &str, value: String) -> Result<()> {
        if !["format", "delimiter", "null", "header", "quote", "escape", "encoding"].contains(&name) {
            return Err(SqlError::new(code::SYNTAX_ERROR, format!("option \"{name}\" not recognized")));
        }
        match self.values.insert(name.to_owned(), value) {
            Some(_) => Err(SqlError::new(code::SYNTAX_ERROR, "conflicting or redundant options")),
            None => Ok(()),
        }
    }

    /// Fails if an option is left that `format` has not taken.
    fn into_format(mut self) -> Result<CopyFormat> {
        let is_utf8 = |name: &String| ["utf8", "utf-8", "unicode"].contains(&name.to_lowercase().as_str());
        if let Some(encoding) = self.values.remove("encoding").filter(|name| !is_utf8(name)) {
            return Err(unsupported(format!("COPY in encoding \"{encoding}\" is not supported")).hint("use UTF8"));
        }
        let name = self.values.remove("format").unwrap_or_else(|| "text".to_owned());
        let has_header = self.header()?;
        let format = match name.as_str() {
            "binary" if has_header => return Err(unsupported("COPY HEADER is not available in format binary")),
            "binary" => CopyFormat::Binary,
            "text" => CopyFormat::Lines(self.lines('\t', "\\N", has_header, None)?),
            "csv" => {
                let quote = self.character("quote", '"')?;
                let forced = self.forced.take().unwrap_or(ForcedQuotes::Columns(Vec::new()));
                let quoting = Quoting { quote, escape: self.character("escape", quote)?, forced };
                CopyFormat::Lines(self.lines(',', "", has_header, Some(quoting))?)
            }
            _ => return Err(invalid(format!("COPY format \"{name}\" not recognized"))),
        };
        match self.values.into_keys().next().or(self.forced.map(|_| "force_quote".to_owned())) {
            Some(left) => Err(unsupported(format!("COPY {} is not available in format {name}", left.to_uppercase()))),
            None => Ok(format),
        }
    }

    fn header(&mut self) -> Result<bool> {
        match self.values.remove("header").map(|value| value.to_lowercase()).as_deref() {
            None | Some("false" | "off" | "0") => Ok(false),
            Some("true" | "on" | "1") => Ok(true),
            Some(_) => Err(SqlError::new(code::SYNTAX_ERROR, "header requires a Boolean value")),
        }
    }

    fn character(&mut self, option: &str, default: char) -> Result<char> {
        match self.values.remove(option).as_ref().map(String::as_bytes) {
            None => Ok(default),
            Some([byte]) => Ok(char::from(*byte)),
            Some(_) => Err(unsupported(format!("COPY {option} must be a single one-byte character"))),
        }
    }

    /// Refuses a delimiter or a null that a reader could not tell from values.
    fn lines(&mut self, delimiter: char, null: &str, has_header: bool, quoting: Option<Quoting>) -> Result<Lines> {
        let delimiter = self.character("delimiter", delimiter)?;
        let null = self.values.remove("null").unwrap_or_else(|| null.to_owned());
        let quote = quoting.as_ref().map(|quoting| quoting.quote);
        let begins_escape = quote.is_none() && matches!(delimiter, '\\' | '.' | 'a'..='z' | '0'..='9');
        if matches!(delimiter, '\n' | '\r') || begins_escape || quote == Some(delimiter) {
            return Err(invalid(format!("COPY delimiter cannot be {delimiter:?}")));
        }
        if null.contains(['\n', '\r', delimiter, quote.unwrap_or(delimiter)]) {
            return Err(invalid("COPY null cannot contain a line break, the delimiter or the quote"));
        }
        Ok(Lines { delimiter, null, has_header, quoting })
    }
}

fn unsupported(message: impl Into<String>) -> SqlError {
    SqlError::new(code::FEATURE_NOT_SUPPORTED, message)
}

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(code::INVALID_PARAMETER_VALUE, message)
}
