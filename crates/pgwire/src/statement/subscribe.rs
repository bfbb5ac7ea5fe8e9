//! Reads `SUBSCRIBE`, and the options of `FETCH`.

use super::{Words, begins_query};
use crate::error::{Result, SqlError, code};
use crate::settings::duration;
use crate::subscription::Options;
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::time::Duration;

const SYNTAX: &str =
    "write SUBSCRIBE view or SUBSCRIBE (SELECT … FROM view WHERE …), then perhaps WITH (PROGRESS, SNAPSHOT = false)";

/// If `tokens` are a `SUBSCRIBE`: its options, and the query whose changes it asks for.
pub fn subscription(tokens: &[TokenWithSpan]) -> Result<Option<(Options, Vec<TokenWithSpan>)>> {
    let mut words = Words(tokens);
    if !words.take("subscribe") {
        return Ok(None);
    }
    words.take("to");
    let read = |words: &mut Words| {
        let query = match words.parenthesized()? {
            Some(query) if query.0.first().is_some_and(begins_query) => query.0.to_vec(),
            Some(other) => return Err(other.unexpected()),
            None => words.query_of_table(&tokens[0])?,
        };
        let options = words.whole(Words::subscribe_options)?;
        Ok(Some((options, query)))
    };
    read(&mut words).map_err(|error| error.hint(SYNTAX).at(tokens[0].span.start.column))
}

impl Words<'_> {
    fn subscribe_options(&mut self) -> Result<Options> {
        let mut options = Options { progress: false, snapshot: true };
        for (name, value) in self.with_options()? {
            let flag = match value.map(|value| value.to_lowercase()).as_deref() {
                None | Some("true" | "on" | "1") => Ok(true),
                Some("false" | "off" | "0") => Ok(false),
                Some(_) => Err(SqlError::new(code::SYNTAX_ERROR, format!("{name} requires a Boolean value"))),
            };
            match name.as_str() {
                "progress" => options.progress = flag?,
                "snapshot" => options.snapshot = flag?,
                _ => return Err(unknown_option(&name)),
            }
        }
        Ok(options)
    }

    /// Reads `WITH (timeout = '…')`, if it comes next.
    pub(super) fn fetch_timeout(&mut self) -> Result<Option<Duration>> {
        let mut timeout = None;
        for (name, value) in self.with_options()? {
            if name != "timeout" {
                return Err(unknown_option(&name).hint("FETCH takes WITH (timeout = '1s')"));
            }
            let invalid = || SqlError::new(code::INVALID_PARAMETER_VALUE, "timeout requires a time such as '1s'");
            timeout = Some(value.as_deref().and_then(duration).ok_or_else(invalid)?);
        }
        Ok(timeout)
    }

    /// Reads `WITH (name [=] [value], …)`, if it comes next.
    fn with_options(&mut self) -> Result<Vec<(String, Option<String>)>> {
        let mut options = Vec::new();
        if !self.take("with") {
            return Ok(options);
        }
        let mut list = self.parenthesized()?.ok_or_else(|| self.unexpected())?;
        while options.is_empty() || list.take_token(&Token::Comma) {
            let name = list.name()?;
            let value = match list.take_token(&Token::Eq) {
                true => Some(list.option_value().ok_or_else(|| list.unexpected())?),
                false => list.option_value(),
            };
            options.push((name, value));
        }
        list.whole(|_| Ok(())).map(|()| options)
    }
}

fn unknown_option(name: &str) -> SqlError {
    SqlError::new(code::SYNTAX_ERROR, format!("option \"{name}\" not recognized"))
}
