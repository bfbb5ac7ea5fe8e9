//! The ScyllaDB driver alone: unlogged batches of ten rows with a timestamp, 32 at once.

use super::{BareClient, Outcome, Row};
use futures_util::{StreamExt, TryStreamExt, stream};
use highwater_core::tasks::local_runtime;
use highwater_core::time::{Clock, SystemClock};
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::statement::batch::{Batch, BatchType};
use scylla::statement::prepared::PreparedStatement;

pub(super) struct Bare {
    options: Vec<(&'static str, String)>,
    keyspace: String,
    session: Session,
    insert: PreparedStatement,
    runtime: tokio::runtime::Runtime,
}

impl Bare {
    /// Connects to `cassandra://user:password@host:port`.
    pub(super) fn open(url: &str, keyspace: String) -> Outcome<Self> {
        let (runtime, url) = (local_runtime()?, url::Url::parse(url)?);
        let host = &url[url::Position::BeforeHost..url::Position::AfterPort];
        let (user, password) = (url.username(), url.password().unwrap_or_default());
        let session = runtime.block_on(SessionBuilder::new().known_node(host).user(user, password).build())?;
        for statement in [
            format!(
                "CREATE KEYSPACE {keyspace} WITH replication = {{'class': 'SimpleStrategy', 'replication_factor': 1}}"
            ),
            format!("CREATE TABLE {keyspace}.t (id bigint PRIMARY KEY, name text, amount double)"),
        ] {
            runtime.block_on(session.query_unpaged(statement, ()))?;
        }
        let insert = format!("INSERT INTO {keyspace}.t (id, name, amount) VALUES (?, ?, ?) USING TIMESTAMP ?");
        let insert = runtime.block_on(session.prepare(insert))?;
        let options = [
            ("connector", "cassandra"),
            ("hosts", host),
            ("keyspace", &keyspace),
            ("table-name", "t"),
            ("username", user),
            ("password", password),
        ];
        Ok(Bare {
            options: options.map(|(name, text)| (name, text.to_owned())).into(),
            keyspace,
            session,
            insert,
            runtime,
        })
    }

    async fn send(&self, rows: &[Row], timestamp: i64) -> Outcome<()> {
        let batch = Batch::new_with_statements(BatchType::Unlogged, vec![self.insert.clone().into(); rows.len()]);
        let values: Vec<_> = rows.iter().map(|row| (row.id, &row.name, row.amount, timestamp)).collect();
        self.session.batch(&batch, values).await?;
        Ok(())
    }
}

impl BareClient for Bare {
    fn options(&self) -> Vec<(&'static str, String)> {
        self.options.clone()
    }

    fn write(&mut self, rows: &[Row]) -> Outcome<()> {
        let timestamp = SystemClock::default().wall();
        let requests = stream::iter(rows.chunks(10)).map(|rows| self.send(rows, timestamp));
        self.runtime.block_on(requests.buffer_unordered(32).try_collect())
    }

    fn clear(&mut self, _: &[Row]) -> Outcome<Option<usize>> {
        let run = |verb: &str| {
            self.runtime
                .block_on(self.session.query_unpaged(format!("{verb} {}.t", self.keyspace), ()))
                .map_err(Box::new)
        };
        let (count,): (i64,) = run("SELECT count(*) FROM")?.into_rows_result()?.first_row()?;
        run("TRUNCATE")?;
        Ok(Some(count.try_into()?))
    }
}

impl Drop for Bare {
    fn drop(&mut self) {
        let _ = self.runtime.block_on(self.session.query_unpaged(format!("DROP KEYSPACE {}", self.keyspace), ()));
    }
}
