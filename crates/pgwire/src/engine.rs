//! Prepares and runs the queries of a session: here if the interpreter supports all their tables and functions, else in
//! the pipeline.

use crate::Shared;
use crate::cancel::{ClientWatch, POLL_INTERVAL};
use crate::catalog::{self, Catalog};
use crate::error::{Result, SqlError, code};
use crate::interpreter::{self, Context};
use crate::login::Login;
use crate::pipelines::ResultKind;
use crate::rows::Rows;
use crate::settings::Settings;
use crate::statement;
use crate::subscription::{self, Subscription};
use crate::syntax::{self, is_word};
use crate::template::Template;
use crate::types::{COLUMNS_MAX, Column, Type};
use crate::value::Value;
use futures_util::FutureExt;
use highwater_pgtext::Zone;
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;

/// Limit for the evaluation of a catalog query, whatever the session's timeout.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(10);

/// A prepared query.
pub enum Query {
    Catalog {
        tokens: Vec<TokenWithSpan>,
        columns: Vec<Column>,
    },
    /// `names` has PostgreSQL's name for each item of the select list that is no wildcard.
    Views {
        template: Template,
        names: Vec<Option<String>>,
        /// Set if the changes of the query are wanted.
        subscribed: Option<subscription::Options>,
    },
}

/// Runs queries for one session, on its thread.
pub struct Engine {
    pub shared: Arc<Shared>,
    pub settings: RefCell<Settings>,
    login: Login,
    client: ClientWatch,
    /// The monotonic time at which the current statement times out.
    deadline: Cell<Duration>,
}

impl Engine {
    pub fn new(shared: Arc<Shared>, login: Login, settings: Settings, client: ClientWatch) -> Engine {
        Engine { shared, settings: RefCell::new(settings), login, client, deadline: Cell::default() }
    }

    /// The session's time zone.
    pub fn zone(&self) -> Zone {
        self.settings.borrow().zone()
    }

    /// The time of the monotonic clock.
    pub fn now(&self) -> Duration {
        self.login.database.clock().monotonic()
    }

    /// Checks the password again, forgets cancel requests for earlier statements, and starts the timeout.
    pub fn begin_statement(&self) -> Result<()> {
        self.login.key.canceled.store(false, Ordering::Relaxed);
        self.deadline.set(self.now().saturating_add(self.settings.borrow().statement_timeout()));
        self.check_password()
    }

    /// Fails if the token with which the client has logged in was withdrawn.
    pub fn check_password(&self) -> Result<()> {
        self.shared.access.check(&self.login.user, self.login.password.as_deref())
    }

    /// Fails if the client has canceled the statement.
    pub fn check_canceled(&self) -> Result<()> {
        match self.login.key.canceled.load(Ordering::Relaxed) {
            true => Err(SqlError::new(code::QUERY_CANCELED, "canceling statement due to user request")),
            false => Ok(()),
        }
    }

    fn check_interrupts(&self, deadline: Duration) -> Result<()> {
        if self.now() > deadline {
            let hint =
                format!("SET statement_timeout changes the limit; catalog queries get at most {CATALOG_TIMEOUT:?}");
            return Err(SqlError::new(code::QUERY_CANCELED, "canceling statement due to statement timeout").hint(hint));
        }
        self.check_canceled()
    }

    /// Waits for `work`, unless the statement is canceled, times out or loses its client first.
    fn wait<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let mut work = std::pin::pin!(work);
        let mut disconnected = std::pin::pin!(self.client.disconnected());
        Handle::current().block_on(async {
            loop {
                match tokio::time::timeout(POLL_INTERVAL, &mut work).await {
                    Ok(done) => return Ok(done),
                    Err(_) if disconnected.as_mut().now_or_never().is_some() => {
                        return Err(SqlError::new(code::CONNECTION_FAILURE, "the client has disconnected"));
                    }
                    Err(_) => self.check_interrupts(self.deadline.get())?,
                }
            }
        })
    }

    /// Prepares a query, and infers the types of those `parameters` that are `unknown`, as far as it can.
    pub fn prepare(&self, tokens: &[TokenWithSpan], parameters: &mut [Type]) -> Result<Query> {
        let Some((options, query)) = statement::subscription(tokens)? else {
            return self.prepare_select(tokens, parameters);
        };
        match self.prepare_select(&query, parameters)? {
            Query::Views { template, names, .. } => Ok(Query::Views { template, names, subscribed: Some(options) }),
            Query::Catalog { .. } => {
                Err(SqlError::new(code::FEATURE_NOT_SUPPORTED, "SUBSCRIBE needs a materialized view")
                    .hint("\\dm in psql lists them"))
            }
        }
    }

    fn prepare_select(&self, tokens: &[TokenWithSpan], parameters: &mut [Type]) -> Result<Query> {
        let tokens = &syntax::fetch_as_limit(tokens);
        let mut names = Vec::new();
        let described = self.interpret(&self.catalog(None), &[], |context| {
            let query = syntax::parse_query(tokens)?;
            names = syntax::column_names(&query);
            interpreter::describe(&query, parameters, context)
        });
        match described {
            Ok(columns) => Ok(Query::Catalog { tokens: tokens.to_vec(), columns }),
            Err(error)
                if [code::STATEMENT_TOO_COMPLEX, code::QUERY_CANCELED].contains(&error.code)
                    || names_catalog(tokens) =>
            {
                Err(error)
            }
            Err(_) => {
                let mut template = Template::new(tokens.to_vec(), &names);
                template.resolve(parameters, |query| {
                    Ok(self.wait(self.login.database.fetch(ResultKind::Parameters, query))??.columns)
                })?;
                Ok(Query::Views { template, names, subscribed: None })
            }
        }
    }

    /// The columns of `query`, without running it.
    pub fn describe(&self, query: &Query, types: &[Type]) -> Result<Vec<Column>> {
        match query {
            Query::Catalog { columns, .. } => Ok(columns.clone()),
            Query::Views { template, names, subscribed } => {
                let rows = self.wait(
                    self.login.database.fetch(ResultKind::Columns, &template.fill(types, &[], 0, self.zone())?),
                )??;
                let columns = renamed(rows, names)?.columns;
                Ok(subscribed.iter().fold(columns, |columns, options| options.columns(columns)))
            }
        }
    }

    pub fn run(&self, query: &Query, types: &[Type], values: &[Value]) -> Result<Rows> {
        match query {
            Query::Views { template, names, subscribed } => {
                let query = template.fill(types, values, self.login.database.clock().wall(), self.zone())?;
                let Some(options) = subscribed else {
                    return renamed(self.wait(self.login.database.fetch(ResultKind::Rows, &query))??, names);
                };
                let (no_rows, changes) = self.wait(self.login.database.subscribe(query))??;
                let no_rows = renamed(no_rows, names)?;
                let subscription = Subscription::new(changes, *options, no_rows.columns.len());
                let columns = options.columns(no_rows.columns.clone());
                Ok(no_rows.subscribed(columns, subscription))
            }
            Query::Catalog { tokens, .. } => {
                let run = |context: &Context| interpreter::run(&*syntax::parse_query(tokens)?, types, context);
                // the first try is without the views, so `SELECT 1` and `\l` need no pipeline that runs
                let (columns, rows) = match self.interpret(&self.catalog(None), values, run) {
                    Err(error) if error == catalog::views_missing() => {
                        let views = self.wait(self.login.database.views())??;
                        let lists_materialized = catalog::lists_materialized_views(tokens);
                        self.interpret(&Catalog { lists_materialized, ..self.catalog(Some(views)) }, values, run)?
                    }
                    result => result?,
                };
                Rows::new(columns, rows, &self.shared.memory)
            }
        }
    }

    fn catalog(&self, views: Option<Vec<(String, Vec<Column>)>>) -> Catalog<'_> {
        let Login { user, database, key, .. } = &self.login;
        Catalog {
            user,
            database: database.name(),
            databases: database.all_names(),
            backend_id: key.id,
            now: database.clock().wall(),
            settings: &self.settings,
            views: views.map(catalog::Table::of_views),
            lists_materialized: false,
            cache: RefCell::default(),
        }
    }

    fn interpret<T>(&self, catalog: &Catalog, values: &[Value], work: impl FnOnce(&Context) -> Result<T>) -> Result<T> {
        // the semaphore is never closed
        let _permit = self.wait(self.shared.interpreters.acquire())?.ok();
        let deadline = self.deadline.get().min(self.now() + CATALOG_TIMEOUT);
        work(&Context::new(catalog, values, &|| self.check_interrupts(deadline)))
    }
}

/// True if a query names a table of the catalog, so that the pipeline cannot answer it either.
fn names_catalog(tokens: &[TokenWithSpan]) -> bool {
    let is_table = |token: &TokenWithSpan| matches!(&token.token, Token::Word(word) if catalog::Table::system(None, &word.value.to_lowercase()).is_some());
    let is_schema = |pair: &[TokenWithSpan]| {
        is_word(&pair[0].token, &["from", "join"]) && is_word(&pair[1].token, &["pg_catalog", "information_schema"])
    };
    tokens.iter().any(is_table) || tokens.windows(2).any(is_schema)
}

/// Names the columns before the first wildcard and after the last one.
fn renamed(mut rows: Rows, names: &[Option<String>]) -> Result<Rows> {
    if rows.columns.len() > COLUMNS_MAX {
        return Err(SqlError::limit("columns", COLUMNS_MAX));
    }
    let rename = |(column, name): (&mut Column, &String)| column.name.clone_from(name);
    rows.columns.iter_mut().zip(names.iter().map_while(Option::as_ref)).for_each(rename);
    rows.columns.iter_mut().rev().zip(names.iter().rev().map_while(Option::as_ref)).for_each(rename);
    Ok(rows)
}
