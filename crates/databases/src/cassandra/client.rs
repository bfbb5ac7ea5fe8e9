//! A session with a cluster: contact points, TLS, the login, and the meaning of its errors.

use super::{CONSISTENCY, DATACENTER, HOSTS, KEYSPACE, TABLE_NAME};
use crate::database::tls::{CERTIFICATE_HELP, Tls};
use crate::database::{PASSWORD, USERNAME};
use futures_util::{StreamExt, TryStreamExt, stream};
use highwater_connector::certificates::is_about_certificate;
use highwater_connector::probe::Probe;
use highwater_connector::{Options, Secret};
use highwater_core::error::{Error, Result};
use highwater_core::tasks::background_runtime;
use scylla::client::execution_profile::ExecutionProfile;
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::errors::{
    BrokenConnectionError, BrokenConnectionErrorKind, ConnectionError, ConnectionPoolError,
    ConnectionSetupRequestErrorKind, DbError, ExecutionError, FrameHeaderParseError, PrepareError, RequestAttemptError,
};
use scylla::statement::Consistency;
use scylla::statement::prepared::PreparedStatement;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;

/// Maximum time to open a session, or to prepare a statement.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of requests that a caller has in flight.
const IN_FLIGHT: usize = 32;

/// Connection settings of a table. The password is resolved for each session.
pub(super) struct Cluster {
    hosts: String,
    pub(super) keyspace: String,
    pub(super) table: String,
    datacenter: Option<String>,
    consistency: Consistency,
    login: Option<(String, Secret)>,
    tls: Tls,
}

impl Cluster {
    /// Notes the address and the user in `probe`.
    pub(super) fn describe_in(&self, probe: &mut Probe) {
        probe.address = Some(format!("{}/{}.{}", self.hosts, self.keyspace, self.table));
        probe.identity = self.login.as_ref().map(|(user, _)| format!("user {user}"));
    }

    pub(super) fn read(options: &Options) -> Result<Self> {
        let hosts = options.required(&HOSTS)?.to_owned();
        if hosts.contains(['/', '@', ';']) || hosts.split(',').any(|host| host.trim().is_empty()) {
            return Err(options.wrong(&HOSTS, "it is no list of hosts").help("write 'one:9042,two:9042'"));
        }
        let login = |password| options.required(&USERNAME).map(|user| (user.to_owned(), Secret::new(password)));
        Ok(Cluster {
            hosts,
            keyspace: options.required(&KEYSPACE)?.to_owned(),
            table: options.required(&TABLE_NAME)?.to_owned(),
            datacenter: options.text(&DATACENTER).map(str::to_owned),
            consistency: match options.choice(&CONSISTENCY)? {
                "LOCAL_ONE" => Consistency::LocalOne,
                "ONE" => Consistency::One,
                "TWO" => Consistency::Two,
                "THREE" => Consistency::Three,
                "QUORUM" => Consistency::Quorum,
                "EACH_QUORUM" => Consistency::EachQuorum,
                "ALL" => Consistency::All,
                _ => Consistency::LocalQuorum,
            },
            login: options.unresolved(&PASSWORD).map(login).transpose()?,
            tls: Tls::read(options)?,
        })
    }

    /// Adds table and hosts to `error`.
    pub(super) fn locate(&self, error: Error) -> Error {
        error.within(format!("{}.{} at {}", self.keyspace, self.table, self.hosts))
    }

    /// Opens a session whose requests may take `timeout`.
    pub(super) fn connect(&self, timeout: Duration) -> Result<Client> {
        let profile = ExecutionProfile::builder().consistency(self.consistency).request_timeout(Some(timeout));
        let mut builder = SessionBuilder::new()
            .known_nodes(self.hosts.split(',').map(str::trim))
            .keyspaces_to_fetch([&self.keyspace])
            .default_execution_profile_handle(profile.build().into_handle())
            .tls_context(self.tls.connector(false)?);
        if let Some((user, password)) = &self.login {
            builder = builder.user(user, password.reveal()?);
        }
        if let Some(datacenter) = &self.datacenter {
            builder = builder.prefer_datacenter(datacenter.clone());
        }
        // the driver needs a thread between requests, too: it sends keepalives and follows the topology
        let runtime = background_runtime("cassandra", Some(1))?;
        let session = set_up(&runtime, builder.build())?.map_err(|error| connection_error(&error))?;
        self.check_datacenter(&session)?;
        Ok(Client { session: Arc::new(session), runtime })
    }

    fn check_datacenter(&self, session: &Session) -> Result<()> {
        let state = session.get_cluster_state();
        let known: BTreeSet<&str> =
            state.get_nodes_info().iter().filter_map(|node| node.datacenter.as_deref()).collect();
        let wrong = match self.datacenter.as_deref() {
            Some(name) if !known.is_empty() && !known.contains(name) => format!("there is no datacenter '{name}'"),
            None if known.len() > 1 => "the cluster has several datacenters".to_owned(),
            _ => return Ok(()),
        };
        Err(Error::invalid(wrong).help(format!("set 'datacenter' to one of {}", Vec::from_iter(known).join(", "))))
    }
}

/// A blocking session.
pub(super) struct Client {
    pub(super) session: Arc<Session>,
    runtime: Runtime,
}

impl Client {
    pub(super) fn prepare(&self, statement: &str) -> Result<PreparedStatement> {
        set_up(&self.runtime, self.session.prepare(statement))?.map_err(|error| match error {
            PrepareError::AllAttemptsFailed { first_attempt } => error_of(first_attempt.into()),
            other => connection_error(&other),
        })
    }

    /// Runs `requests`, several at once, until one fails. Returns their responses in order.
    pub(super) fn run_all<T>(&self, requests: impl Iterator<Item = impl Future<Output = Result<T>>>) -> Result<Vec<T>> {
        self.runtime.block_on(stream::iter(requests).buffered(IN_FLIGHT).try_collect())
    }

    /// As [`Client::run_all`], but in any order and on the driver's thread, which saves two wakeups for each request.
    pub(super) fn spawn_all<T: Send + 'static>(
        &self,
        requests: impl Iterator<Item = impl Future<Output = Result<T>> + Send + 'static> + Send + 'static,
    ) -> Result<Vec<T>> {
        let task = self.runtime.spawn(stream::iter(requests).buffer_unordered(IN_FLIGHT).try_collect::<Vec<T>>());
        self.runtime.block_on(task).map_err(|error| Error::internal(error.to_string()))?
    }

    /// The time by the clock of a node, in milliseconds since 1970.
    pub(super) fn now_ms(&self) -> Result<i64> {
        let query =
            self.session.query_unpaged("SELECT toUnixTimestamp(now()) FROM system.local WHERE key = 'local'", ());
        let rows = self.runtime.block_on(query).map_err(error_of)?.into_rows_result().map_err(unreadable)?;
        Ok(rows.first_row::<(i64,)>().map_err(unreadable)?.0)
    }
}

fn set_up<T>(runtime: &Runtime, step: impl Future<Output = T>) -> Result<T> {
    let done = runtime.block_on(async { tokio::time::timeout(SETUP_TIMEOUT, Box::pin(step)).await });
    done.map_err(|_| Error::unavailable(format!("no answer within {} s", SETUP_TIMEOUT.as_secs())))
}

/// The error for a response that the driver cannot parse.
pub(super) fn unreadable(error: impl std::fmt::Display) -> Error {
    Error::invalid(format!("the answer cannot be read: {error}"))
}

/// Converts the error of a request.
pub(super) fn error_of(error: ExecutionError) -> Error {
    match error {
        ExecutionError::LastAttemptError(RequestAttemptError::DbError(kind, text)) => match kind {
            DbError::Invalid if is_disk_full(&text) => Error::unavailable(text).help("make room on the nodes' disks"),
            DbError::Invalid if is_table_missing(&text) => Error::invalid(text).external(),
            DbError::Invalid | DbError::SyntaxError | DbError::ConfigError => Error::invalid(text),
            DbError::Unauthorized => {
                Error::invalid(text).external().help("GRANT MODIFY to write the table, SELECT to look up in it")
            }
            DbError::Unavailable { .. } => {
                Error::unavailable(text).help("look at the nodes, at the keyspace's replication and at 'consistency'")
            }
            _ => Error::unavailable(text),
        },
        ExecutionError::BadQuery(error) => Error::invalid(error.to_string()),
        other => connection_error(&other),
    }
}

/// True if the server has rejected a request for its content.
pub(super) fn is_rejection(error: &ExecutionError) -> bool {
    matches!(error, ExecutionError::LastAttemptError(RequestAttemptError::DbError(DbError::Invalid, text))
        if !is_disk_full(text) && !is_table_missing(text))
}

/// True if `text` says that the table or its keyspace does not exist. That has the code of a bad request, but no row is at fault.
fn is_table_missing(text: &str) -> bool {
    let text = text.to_lowercase();
    let is_about_table = text.starts_with("table ") || text.starts_with("keyspace ");
    text.starts_with("unconfigured table") || (is_about_table && text.ends_with("does not exist"))
}

/// True if `text` is of the guardrail that refuses all writes to a full disk. It has the code of a bad request.
fn is_disk_full(text: &str) -> bool {
    text.contains("replica_disk_usage")
}

/// Converts an error that is not the server's response to a request.
fn connection_error(error: &(dyn std::error::Error + 'static)) -> Error {
    let text = error.to_string();
    match last_connection_error(error) {
        Some(cause) if is_login_refused(cause) => {
            Error::invalid(text).external().help("look at 'username' and 'password'")
        }
        Some(cause) if socket_error(cause).is_some_and(|error| is_about_certificate(error)) => {
            Error::invalid(text).external().help(CERTIFICATE_HELP)
        }
        _ => Error::unavailable(text).help("look at 'hosts', and whether the cluster wants TLS: 'ssl.mode'"),
    }
}

/// Why the driver could not connect, if that is the cause of `error`. The chain of `source` ends before it.
fn last_connection_error<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a ConnectionError> {
    std::iter::successors(Some(error), |&error| error.source()).find_map(|cause| match cause.downcast_ref()? {
        ConnectionPoolError::Broken { last_connection_error } => Some(last_connection_error),
        _ => None,
    })
}

fn is_login_refused(error: &ConnectionError) -> bool {
    let ConnectionError::ConnectionSetupRequestError(setup) = error else { return false };
    match &setup.error {
        ConnectionSetupRequestErrorKind::MissingAuthentication => true,
        // the server sends the same code while the replicas that have the roles are down
        ConnectionSetupRequestErrorKind::DbError(DbError::AuthenticationError, text) => {
            !text.contains("Unable to perform")
        }
        _ => false,
    }
}

/// The error of the socket or of TLS. Since TLS 1.3 a server refuses a client's certificate after the handshake, at the first request.
fn socket_error(error: &ConnectionError) -> Option<&std::io::Error> {
    let broken: &BrokenConnectionError = match error {
        ConnectionError::IoError(error) => return Some(error),
        ConnectionError::BrokenConnection(broken) => broken,
        ConnectionError::ConnectionSetupRequestError(setup) => match &setup.error {
            ConnectionSetupRequestErrorKind::BrokenConnection(broken) => broken,
            _ => return None,
        },
        _ => return None,
    };
    match broken.downcast_ref()? {
        BrokenConnectionErrorKind::FrameHeaderParseError(FrameHeaderParseError::HeaderIoError(error))
        | BrokenConnectionErrorKind::WriteError(error) => Some(error),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_core::error::ErrorKind;

    #[test]
    fn a_full_disk_is_an_outage_although_it_has_the_code_of_a_bad_row() {
        let invalid =
            |text: &str| ExecutionError::LastAttemptError(RequestAttemptError::DbError(DbError::Invalid, text.into()));
        let full = invalid(
            "Guardrail replica_disk_usage violated: Write request failed because disk usage exceeds failure threshold",
        );
        assert!(!is_rejection(&full) && is_rejection(&invalid("Key may not be empty")));
        assert_eq!(error_of(full).kind(), ErrorKind::Unavailable);
    }
}
