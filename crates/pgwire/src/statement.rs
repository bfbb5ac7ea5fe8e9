//! Splits a client's text into statements, and reads those that are no queries.

mod copy;
mod subscribe;

pub use subscribe::subscription;

use crate::copy::CopyFormat;
use crate::error::{Result, SqlError, code};
use crate::settings::TIME_ZONE;
use crate::syntax::{self, is_word};
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::borrow::Cow;
use std::time::Duration;

/// The first words of statements that write.
const WRITES: &[&str] = &[
    "alter", "comment", "create", "delete", "drop", "grant", "insert", "merge", "refresh", "revoke", "truncate",
    "update",
];

/// The first words of PostgreSQL's other statements that are not supported.
const UNSUPPORTED: &[&str] =
    &["analyze", "call", "do", "execute", "explain", "listen", "lock", "move", "notify", "prepare", "table", "vacuum"];

/// A statement. Where a name is optional, none stands for ALL.
pub enum Command {
    Empty,
    Select,
    Copy(CopyFormat),
    Declare {
        cursor: String,
        hold: bool,
    },
    Fetch {
        cursor: String,
        count: usize,
        /// The longest wait for the first row of a subscription.
        timeout: Option<Duration>,
    },
    Close(Option<String>),
    Begin {
        needs_snapshot: bool,
    },
    SetTransaction {
        needs_snapshot: bool,
    },
    Commit,
    Rollback,
    RollbackToSavepoint,
    /// Sets a parameter; without a value, to its default.
    Set {
        name: String,
        value: Option<String>,
        is_local: bool,
    },
    Reset(Option<String>),
    Show(Option<String>),
    Deallocate(Option<String>),
    DiscardAll,
    /// A statement that is a no-op here, with its tag.
    Ignored(&'static str),
}

/// The tokens of each statement that is not empty.
pub fn split(tokens: &[TokenWithSpan]) -> impl Iterator<Item = &[TokenWithSpan]> {
    tokens.split(|token| token.token == Token::SemiColon).filter(|tokens| !tokens.is_empty())
}

/// Reads a statement. A SELECT, SUBSCRIBE, COPY or DECLARE comes with the tokens of its query.
pub fn parse(tokens: &[TokenWithSpan]) -> Result<(Command, Option<Cow<'_, [TokenWithSpan]>>)> {
    let Some(first) = tokens.first() else { return Ok((Command::Empty, None)) };
    if begins_query(first) {
        return Ok((Command::Select, Some(tokens.into())));
    }
    let mut words = Words(tokens);
    if words.take("copy") {
        let (format, query) = words.copy(first).map_err(|error| error.at(first.span.start.column))?;
        return match query.first().is_some_and(begins_query) {
            true if words.0.is_empty() => Ok((Command::Copy(format), Some(query.into()))),
            true => Err(words.unexpected()),
            false => Err(Words(&query).unexpected().hint("write COPY (SELECT …) TO STDOUT")),
        };
    }
    match words.command().map_err(|error| error.at(first.span.start.column))? {
        command @ Command::Declare { .. } => Ok((command, Some(words.0.into()))),
        command if words.0.is_empty() => Ok((command, None)),
        _ => Err(words.unexpected()),
    }
}

fn begins_query(first: &TokenWithSpan) -> bool {
    first.token == Token::LParen || is_word(&first.token, &["select", "with", "values", "subscribe"])
}

fn read_only(statement: &str) -> SqlError {
    SqlError::new(
        code::READ_ONLY_SQL_TRANSACTION,
        format!("cannot execute {statement}: materialized views are read-only"),
    )
    .hint("write to the pipeline's sources, or change it with `highwater submit`")
}

/// The unread tokens of a statement.
#[derive(Clone, Copy)]
struct Words<'a>(&'a [TokenWithSpan]);

impl Words<'_> {
    fn command(&mut self) -> Result<Command> {
        let start = *self;
        Ok(match self.name()?.as_str() {
            "begin" | "start" => Command::Begin { needs_snapshot: self.transaction_modes() },
            "commit" | "end" => {
                self.skip(&["work", "transaction"]);
                Command::Commit
            }
            "rollback" | "abort" => {
                self.skip(&["work", "transaction"]);
                if self.take("to") { self.savepoint(Command::RollbackToSavepoint)? } else { Command::Rollback }
            }
            "savepoint" => self.savepoint(Command::Ignored("SAVEPOINT"))?,
            "release" => self.savepoint(Command::Ignored("RELEASE"))?,
            "set" => self.set()?,
            "reset" => Command::Reset(self.all_or(Self::parameter)?),
            "show" => Command::Show(self.all_or(Self::parameter)?),
            "declare" => self.declare()?,
            "fetch" => self.fetch()?,
            "close" => Command::Close(self.all_or(Self::name)?),
            "deallocate" => {
                self.take("prepare");
                Command::Deallocate(self.all_or(Self::name)?)
            }
            "discard" => self.all_or(Self::name)?.map_or(Command::DiscardAll, |_| Command::Ignored("DISCARD")),
            "unlisten" if self.0.split_off_first().is_some() => Command::Ignored("UNLISTEN"),
            word if WRITES.contains(&word) => return Err(read_only(&word.to_uppercase())),
            word if UNSUPPORTED.contains(&word) => {
                let message = format!("{} is not supported", word.to_uppercase());
                return Err(SqlError::new(code::FEATURE_NOT_SUPPORTED, message).hint("write SELECT … FROM view"));
            }
            _ => return Err(start.unexpected()),
        })
    }

    /// Reads the modes of a transaction. True if they ask for one snapshot for all of its statements.
    fn transaction_modes(&mut self) -> bool {
        std::mem::take(&mut self.0).iter().any(|token| is_word(&token.token, &["repeatable", "serializable"]))
    }

    fn savepoint(&mut self, command: Command) -> Result<Command> {
        self.take("savepoint");
        self.name().map(|_| command)
    }

    fn set(&mut self) -> Result<Command> {
        self.take("session");
        let is_local = self.take("local");
        if self.take("transaction") || self.take("characteristics") {
            return Ok(Command::SetTransaction { needs_snapshot: self.transaction_modes() });
        }
        let name = self.parameter()?;
        let _ = self.take("to") || self.take_token(&Token::Eq);
        if self.0.is_empty() {
            return Err(self.unexpected());
        }
        let is_zone = name.eq_ignore_ascii_case(TIME_ZONE);
        let part = |token: &TokenWithSpan| match &token.token {
            Token::SingleQuotedString(text) => text.clone(),
            Token::Word(word) if is_zone => word.value.clone(),
            Token::Comma => ", ".to_owned(),
            other => other.to_string(),
        };
        let is_default = self.take("default") || is_zone && self.take("local");
        let value = (!is_default).then(|| std::mem::take(&mut self.0).iter().map(part).collect());
        Ok(Command::Set { name, value, is_local })
    }

    fn parameter(&mut self) -> Result<String> {
        let phrases = [
            ("time zone", "timezone"),
            ("transaction isolation level", "transaction_isolation"),
            ("names", "client_encoding"),
            ("session authorization", "authorization"),
        ];
        if let Some((_, name)) = phrases.into_iter().find(|(phrase, _)| self.take(phrase)) {
            return Ok(name.to_owned());
        }
        let mut parts = vec![self.name()?];
        while self.take_token(&Token::Period) {
            parts.push(self.name()?);
        }
        Ok(parts.join("."))
    }

    fn declare(&mut self) -> Result<Command> {
        let cursor = self.name()?;
        self.skip(&["insensitive", "no scroll", "cursor", "without hold"]);
        let hold = self.take("with hold");
        match self.take("for") {
            true => Ok(Command::Declare { cursor, hold }),
            false => Err(self.unexpected().hint("write DECLARE name [NO SCROLL] CURSOR [WITH HOLD] FOR SELECT …")),
        }
    }

    fn fetch(&mut self) -> Result<Command> {
        self.skip(&["next", "forward"]);
        let number = self.0.first().and_then(|token| token.to_string().parse().ok()).filter(|count| *count > 0);
        self.0 = &self.0[usize::from(number.is_some())..];
        let count = if self.take("all") { usize::MAX } else { number.unwrap_or(1) };
        self.skip(&["from", "in"]);
        match self.0 {
            [_, rest @ ..] if rest.first().is_none_or(|next| is_word(&next.token, &["with"])) => {
                Ok(Command::Fetch { cursor: self.name()?, count, timeout: self.fetch_timeout()? })
            }
            _ => Err(self.unexpected().hint("cursors only go forward: FETCH [count | ALL] FROM name")),
        }
    }

    fn all_or(&mut self, name: fn(&mut Self) -> Result<String>) -> Result<Option<String>> {
        if self.take("all") { Ok(None) } else { name(self).map(Some) }
    }

    fn name(&mut self) -> Result<String> {
        let [TokenWithSpan { token: Token::Word(word), span }, rest @ ..] = self.0 else {
            return Err(self.unexpected());
        };
        self.0 = rest;
        Ok(syntax::normal(&word.to_ident(*span)))
    }

    /// Consumes the words of `phrase` if they come next.
    fn take(&mut self, phrase: &str) -> bool {
        let mut rest = self.0;
        let found =
            phrase.split(' ').all(|word| rest.split_off_first().is_some_and(|next| is_word(&next.token, &[word])));
        if found {
            self.0 = rest;
        }
        found
    }

    fn take_token(&mut self, token: &Token) -> bool {
        self.0.first().is_some_and(|next| next.token == *token) && self.0.split_off_first().is_some()
    }

    fn skip(&mut self, optional: &[&str]) {
        for phrase in optional {
            self.take(phrase);
        }
    }

    fn unexpected(&self) -> SqlError {
        match self.0.first() {
            Some(next) => SqlError::new(code::SYNTAX_ERROR, format!("syntax error at or near \"{next}\""))
                .at(next.span.start.column),
            None => SqlError::new(code::SYNTAX_ERROR, "syntax error at end of input"),
        }
    }
}
