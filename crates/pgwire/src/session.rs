//! A session: the simple and the extended query protocol, with prepared statements and portals.

mod execute;
mod waiting;

use crate::engine::{Engine, Query};
use crate::error::{Result, SqlError, code};
use crate::rows::{Reservation, Rows};
use crate::settings::TIME_ZONE;
use crate::statement::{self, Command};
use crate::syntax;
use crate::types::{Column, Type};
use crate::value::{Value, binary, bytes_of, text};
use crate::wire::{Connection, Fields, Formats, Reply, utf8, violation};
use highwater_pgtext::Zone;
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::cell::OnceCell;
use std::collections::HashMap;
use std::rc::Rc;
use tokio::runtime::Handle;

const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// The length up to which a statement that is no query takes nothing from the memory pool.
const SHORT_BYTES: usize = 256;

/// Limit for the prepared statements of a session, and for its portals.
const NAMES_MAX: usize = 1000;

/// The state of the transaction, as ReadyForQuery reports it. Transactions only scope errors and cursors.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Transaction {
    Idle = b'I',
    Open = b'T',
    Failed = b'E',
}

struct Prepared {
    command: Command,
    /// The query of a SELECT, COPY or DECLARE.
    query: Option<Query>,
    parameters: Vec<Type>,
    /// The types of the result when the client first learned them. A new version of the pipeline may have others.
    result_types: OnceCell<Vec<Type>>,
    _memory: Reservation,
}

/// A statement with values for its parameters, or a cursor.
struct Portal {
    statement: Rc<Prepared>,
    values: Vec<Value>,
    formats: Formats,
    /// Rows of the result that are not sent yet, once the query has run.
    rows: Option<Rows>,
    /// True if it outlives its transaction.
    hold: bool,
    /// True after an error, with which rows may be lost. It can only be closed then.
    has_failed: bool,
    _memory: Option<Reservation>,
}

impl Portal {
    fn new(statement: Rc<Prepared>) -> Portal {
        Portal {
            statement,
            values: Vec::new(),
            formats: Formats::default(),
            rows: None,
            hold: false,
            has_failed: false,
            _memory: None,
        }
    }

    fn check_usable(&self, name: &str) -> Result<()> {
        if !self.has_failed {
            return Ok(());
        }
        Err(SqlError::new(code::OBJECT_NOT_IN_PREREQUISITE_STATE, format!("portal \"{name}\" cannot be run"))
            .hint("an earlier use of it failed or was canceled: close it, and declare it again"))
    }
}

struct Session<'a> {
    connection: Connection,
    engine: &'a Engine,
    transaction: Transaction,
    statements: HashMap<String, Rc<Prepared>>,
    portals: HashMap<String, Portal>,
    /// The name of the time zone that the client was last told.
    reported_zone: String,
}

/// Serves a client that has logged in, until it disconnects. Blocks the thread.
pub fn run(connection: Connection, engine: &Engine) {
    let (statements, portals, reported_zone) = Default::default();
    let mut session =
        Session { connection, engine, transaction: Transaction::Idle, statements, portals, reported_zone };
    if let Err(error) = session.serve() {
        Handle::current().block_on(session.connection.fail(&error));
    }
}

impl Session<'_> {
    fn serve(&mut self) -> Result<()> {
        self.ready()?;
        // after an error in the extended protocol, messages are skipped up to the next Sync
        let mut skipping = false;
        loop {
            let (tag, body) = Handle::current().block_on(self.connection.read(MESSAGE_BYTES_MAX))?;
            let handler = match tag {
                b'X' => return Ok(()),
                b'S' => {
                    skipping = false;
                    self.ready()?;
                    continue;
                }
                _ if skipping => continue,
                b'H' => |session: &mut Self, _: Fields| session.flush(),
                b'Q' => Self::on_query,
                b'P' => Self::on_parse,
                b'B' => Self::on_bind,
                b'D' => Self::on_describe,
                b'E' => Self::on_execute,
                b'C' => Self::on_close,
                _ => return Err(violation(format!("unsupported message type {:?}", char::from(tag)))),
            };
            if let Err(error) = handler(self, Fields(&body)) {
                self.report(error)?;
                skipping = tag != b'Q';
            }
            if tag == b'Q' { self.ready()? } else { self.flush_if_full()? }
        }
    }

    fn report(&mut self, error: SqlError) -> Result<()> {
        if error.is_fatal() {
            return Err(error);
        }
        if self.transaction == Transaction::Idle {
            self.engine.settings.borrow_mut().end_transaction(false);
        } else {
            self.transaction = Transaction::Failed;
        }
        self.connection.send(Reply::Error(&error));
        self.flush()
    }

    fn ready(&mut self) -> Result<()> {
        if self.transaction == Transaction::Idle {
            self.end_transaction(true);
        }
        let zone = self.engine.settings.borrow().zone_name().to_owned();
        if zone != self.reported_zone {
            self.connection.send(Reply::ParameterStatus(TIME_ZONE, &zone));
            self.reported_zone = zone;
        }
        self.connection.send(Reply::ReadyForQuery(self.transaction as u8));
        self.flush()
    }

    fn end_transaction(&mut self, commits: bool) {
        self.engine.settings.borrow_mut().end_transaction(commits);
        self.transaction = Transaction::Idle;
        self.portals.retain(|_, portal| portal.hold);
    }

    fn flush(&mut self) -> Result<()> {
        Handle::current().block_on(self.connection.flush())
    }

    fn flush_if_full(&mut self) -> Result<()> {
        if self.connection.is_full() { self.flush() } else { Ok(()) }
    }

    fn on_query(&mut self, mut fields: Fields) -> Result<()> {
        let text = fields.string()?;
        let tokens = syntax::tokenize(text)?;
        let is_empty = statement::split(&tokens).next().is_none();
        for tokens in statement::split(&tokens).chain(is_empty.then_some(&[][..])) {
            if let Some((index, position)) = placeholders(tokens).next() {
                return Err(SqlError::new(code::UNDEFINED_PARAMETER, format!("there is no parameter ${}", index + 1))
                    .at(position));
            }
            let mut portal = Portal::new(self.prepare(tokens, Vec::new(), text.len())?);
            if let Some(columns) = self.open(&mut portal)? {
                self.connection.send(Reply::RowDescription(&columns, &portal.formats));
            }
            self.warn_of_endless_result(&mut portal);
            self.execute(&mut portal, usize::MAX)?;
            self.flush_if_full()?;
        }
        Ok(())
    }

    /// Tells the user of psql, which prints a result when it is complete, how to see a subscription.
    fn warn_of_endless_result(&mut self, portal: &mut Portal) {
        let is_psql = self.engine.settings.borrow().get("application_name").is_ok_and(|(_, name)| name == "psql");
        if is_psql && portal.rows.as_mut().and_then(Rows::subscription).is_some() {
            let warning = SqlError::new(code::WARNING, "psql shows a result when it ends, and a subscription does not");
            self.connection.send(Reply::Warning(&warning.hint("press Ctrl-C, and write COPY (SUBSCRIBE …) TO STDOUT")));
        }
    }

    /// Prepares a statement from a message of `bytes`.
    fn prepare(&self, tokens: &[TokenWithSpan], mut parameters: Vec<Type>, bytes: usize) -> Result<Rc<Prepared>> {
        self.engine.begin_statement()?;
        let (command, query) = statement::parse(tokens)?;
        self.check_transaction(&command)?;
        let count = placeholders(tokens).map(|(index, _)| index + 1).fold(parameters.len(), usize::max);
        parameters.resize(count, Type::UNKNOWN);
        // statements that free memory have to run when none is left
        let frees = query.is_none() && bytes + count < SHORT_BYTES;
        let bytes = if frees { 0 } else { bytes + size_of_val(tokens) + size_of_val(parameters.as_slice()) };
        let _memory = self.engine.shared.memory.reserve(bytes)?;
        let query = query.map(|tokens| self.engine.prepare(&tokens, &mut parameters)).transpose()?;
        let parameters = parameters.into_iter().map(Type::or_text).collect();
        Ok(Rc::new(Prepared { command, query, parameters, result_types: OnceCell::new(), _memory }))
    }

    fn on_parse(&mut self, mut fields: Fields) -> Result<()> {
        let bytes = fields.0.len();
        let (name, text) = (fields.string()?, fields.string()?);
        let types =
            fields.list(|fields| fields.integer(4).map(|oid| if oid == 0 { Type::UNKNOWN } else { Type(oid) }))?;
        reserve_name(&mut self.statements, name, "prepared statement", code::DUPLICATE_PREPARED_STATEMENT)?;
        let tokens = syntax::tokenize(text)?;
        let mut statements = statement::split(&tokens);
        let (tokens, None) = (statements.next().unwrap_or_default(), statements.next()) else {
            return Err(SqlError::new(code::SYNTAX_ERROR, "cannot insert multiple commands into a prepared statement"));
        };
        self.statements.insert(name.to_owned(), self.prepare(tokens, types, bytes)?);
        self.connection.send(Reply::ParseComplete);
        Ok(())
    }

    fn on_bind(&mut self, mut fields: Fields) -> Result<()> {
        let bytes = fields.0.len();
        let (name, statement) = (fields.string()?, self.statement(fields.string()?)?);
        reserve_name(&mut self.portals, name, "cursor", code::DUPLICATE_CURSOR)?;
        let values = read_parameters(&mut fields, &statement.parameters, self.engine.zone())?;
        let _memory = Some(self.engine.shared.memory.reserve(bytes + bytes_of(&values))?);
        self.portals
            .insert(name.to_owned(), Portal { values, formats: fields.formats()?, _memory, ..Portal::new(statement) });
        self.connection.send(Reply::BindComplete);
        Ok(())
    }

    fn on_describe(&mut self, mut fields: Fields) -> Result<()> {
        self.engine.begin_statement()?;
        let (is_statement, name) = read_target(&mut fields)?;
        if is_statement {
            let statement = self.statement(name)?;
            let columns = self.describe(&statement)?;
            self.connection.send(Reply::ParameterDescription(&statement.parameters));
            self.send_description(columns, &Formats::default());
            return Ok(());
        }
        self.with_portal(name, |session, portal| {
            session.open(portal).map(|columns| session.send_description(columns, &portal.formats))
        })
    }

    fn send_description(&mut self, columns: Option<Vec<Column>>, formats: &Formats) {
        self.connection.send(columns.as_ref().map_or(Reply::NoData, |columns| Reply::RowDescription(columns, formats)));
    }

    fn on_execute(&mut self, mut fields: Fields) -> Result<()> {
        self.engine.begin_statement()?;
        let (name, rows_max) = (fields.string()?, fields.integer(4)? as usize);
        self.with_portal(name, |session, portal| {
            session.open(portal)?;
            session.execute(portal, if rows_max == 0 { usize::MAX } else { rows_max })
        })
    }

    fn on_close(&mut self, mut fields: Fields) -> Result<()> {
        match read_target(&mut fields)? {
            (true, name) => _ = self.statements.remove(name),
            (false, name) => _ = self.portals.remove(name),
        }
        self.connection.send(Reply::CloseComplete);
        Ok(())
    }

    fn statement(&self, name: &str) -> Result<Rc<Prepared>> {
        let missing =
            || SqlError::new(code::INVALID_SQL_STATEMENT_NAME, format!("prepared statement \"{name}\" does not exist"));
        self.statements.get(name).cloned().ok_or_else(missing)
    }

    /// Lends portal `name` to `work`.
    fn with_portal<T>(&mut self, name: &str, work: impl FnOnce(&mut Self, &mut Portal) -> Result<T>) -> Result<T> {
        let mut portal = self.portals.remove(name).ok_or_else(|| no_cursor(name))?;
        let done = portal.check_usable(name).and_then(|()| work(self, &mut portal));
        if done.is_err() {
            (portal.rows, portal.has_failed) = (None, true);
        }
        self.portals.entry(name.to_owned()).or_insert(portal);
        done
    }
}

fn no_cursor(name: &str) -> SqlError {
    SqlError::new(code::INVALID_CURSOR_NAME, format!("cursor \"{name}\" does not exist"))
}

/// The index and the position of each use of a parameter.
fn placeholders(tokens: &[TokenWithSpan]) -> impl Iterator<Item = (usize, u64)> {
    tokens.iter().filter_map(|token| match &token.token {
        Token::Placeholder(name) => Some((syntax::parameter_index(name)?, token.span.start.column)),
        _ => None,
    })
}

/// Checks that `name` can be added to `known`. The unnamed statement or portal is replaced.
fn reserve_name<T>(known: &mut HashMap<String, T>, name: &str, kind: &str, duplicate: &'static str) -> Result<()> {
    if name.is_empty() {
        known.remove(name);
    } else if known.contains_key(name) {
        return Err(SqlError::new(duplicate, format!("{kind} \"{name}\" already exists")));
    } else if known.len() >= NAMES_MAX {
        return Err(SqlError::limit(&format!("{kind}s"), NAMES_MAX).hint("close those that are not needed"));
    }
    Ok(())
}

/// The subject of Describe or Close: true for a statement and false for a portal, and its name.
fn read_target<'a>(fields: &mut Fields<'a>) -> Result<(bool, &'a str)> {
    match fields.integer(1)? as u8 {
        kind @ (b'S' | b'P') => Ok((kind == b'S', fields.string()?)),
        _ => Err(violation("the message names neither a statement nor a portal")),
    }
}

fn read_parameters(fields: &mut Fields, types: &[Type], zone: Zone) -> Result<Vec<Value>> {
    let (formats, values) = (fields.formats()?, fields.list(Fields::value)?);
    formats.check(values.len())?;
    if values.len() != types.len() {
        return Err(violation(format!("the statement has {} parameters, but {} are given", types.len(), values.len())));
    }
    let read = |(index, bytes)| {
        let value = match bytes {
            None => Ok(Value::Null),
            Some(bytes) if formats.is_binary(index) => binary::parse(bytes, types[index]),
            Some(bytes) => text::parse(utf8(bytes)?, types[index], zone),
        };
        value.map_err(|error| error.hint(format!("check the value of parameter ${}", index + 1)))
    };
    values.into_iter().enumerate().map(read).collect()
}
