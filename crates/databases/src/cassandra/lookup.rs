//! Looks rows up with one query for each key, which goes straight to a replica. All threads of a process share a session.

use super::LOOKUP_KEY;
use super::client::{Client, Cluster, error_of, unreadable};
use super::decode::decode;
use super::target::Target;
use super::wire::{Cell, Parameters};
use crate::database::lookup::{Find, Found, LookupSpec, lookup_key};
use arrow::array::{ArrayRef, new_empty_array};
use bytes::Bytes;
use highwater_connector::key_text::describe_key;
use highwater_connector::probe::Probe;
use highwater_connector::{Lookup, Table};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, ErrorKind, Result};
use scylla::deserialize::row::ColumnIterator;
use scylla::response::PagingState;
use scylla::statement::prepared::PreparedStatement;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// Maximum number of keys that a thread takes at once.
const KEYS_MAX: usize = 128;

/// The serialized values of a row.
type Row = Vec<Option<Bytes>>;

/// Validates the options of `table`. The rows that are found have `columns` and the key columns.
pub(super) fn new(table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
    let spec = LookupSpec::read(table, columns, &lookup_key(table, &LOOKUP_KEY)?, KEYS_MAX)?;
    let cluster = Cluster::read(&table.options)?;
    let table = Arc::new(LookupTable { cluster, spec: Arc::clone(&spec), session: Mutex::default() });
    let tried = Arc::clone(&table);
    let probe = move |probe: &mut Probe| {
        tried.cluster.describe_in(probe);
        probe.require("log in", tried.cluster.connect(tried.spec.timeout));
    };
    Ok(spec.lookup(move || Ok(RowFinder { table: Arc::clone(&table), session: None }), Box::new(probe)))
}

struct LookupTable {
    cluster: Cluster,
    spec: Arc<LookupSpec>,
    /// The session, while a thread uses it. The driver reconnects by itself.
    session: Mutex<Weak<Session>>,
}

impl LookupTable {
    fn session(&self) -> Result<Arc<Session>> {
        let mut shared = self.session.lock().unwrap_or_else(PoisonError::into_inner);
        let session = shared.upgrade().map_or_else(|| Session::open(&self.cluster, &self.spec).map(Arc::new), Ok)?;
        *shared = Arc::downgrade(&session);
        Ok(session)
    }
}

struct RowFinder {
    table: Arc<LookupTable>,
    /// Keeps the shared session open.
    session: Option<Arc<Session>>,
}

impl Find for RowFinder {
    fn find(&mut self, keys: &Batch) -> Result<Found> {
        let found = self.table.session().and_then(|session| self.session.insert(session).find(keys));
        found.map_err(|error| self.table.cluster.locate(error))
    }
}

struct Session {
    client: Client,
    target: Target,
    query: PreparedStatement,
    spec: Arc<LookupSpec>,
}

impl Session {
    fn open(cluster: &Cluster, spec: &Arc<LookupSpec>) -> Result<Self> {
        let client = cluster.connect(spec.timeout)?;
        let target = Target::describe(&client, cluster, &spec.schema)?;
        for column in &spec.key {
            target.encode(*column, &new_empty_array(spec.schema.field(*column).data_type()))?;
        }
        // with a column of the key the list is never empty
        let columns = target.list(spec.values.iter().chain(&spec.key[..1]).copied());
        let query =
            client.prepare(&format!("SELECT {columns} FROM {} WHERE {}", target.name, target.condition(&spec.key)));
        let partition_key = target.key[..target.partition].join(", ");
        let mut query = query.map_err(|error| match error.kind() {
            ErrorKind::Invalid => error.help(format!(
                "look up by the partition key ({partition_key}) and the first clustering columns, if any"
            )),
            _ => error,
        })?;
        query.set_is_idempotent(true);
        let session = Session { client, target, query, spec: Arc::clone(spec) };
        // fails now if the types are incompatible
        session.decode(&[])?;
        Ok(session)
    }

    fn find(&self, keys: &Batch) -> Result<Found> {
        let locate = |key: usize, error: Error| error.within(describe_key(&keys.slice(key, 1)));
        let fetch = |key| async move { self.fetch(keys.slice(key, 1)).await.map_err(|error| locate(key, error)) };
        let responses = self.client.run_all((0..keys.num_rows()).map(fetch))?;
        let values = self.decode(&responses).map_err(|error| {
            (0..responses.len())
                .find_map(|key| Some(locate(key, self.decode(&responses[key..=key]).err()?)))
                .unwrap_or(error)
        })?;
        Ok(Found {
            keys: (0..).zip(&responses).flat_map(|(key, rows)| std::iter::repeat_n(key, rows.len())).collect(),
            values,
        })
    }

    /// The rows of one key, from all pages.
    async fn fetch(&self, key: Batch) -> Result<Vec<Row>> {
        let columns = self.spec.key.iter().zip(key.columns()).map(|(index, value)| self.target.encode(*index, value));
        let columns = match columns.collect::<Result<Vec<_>>>() {
            // no row has a key that its columns cannot hold
            Err(error) if error.kind() == ErrorKind::Data => return Ok(Vec::new()),
            columns => columns?,
        };
        let (mut rows, mut paging) = (Vec::new(), PagingState::start());
        loop {
            let parameters = Parameters { columns: &columns, row: 0, unset_nulls: false, list: "" };
            let (page, next) =
                self.client.session.execute_single_page(&self.query, parameters, paging).await.map_err(error_of)?;
            for row in page.into_rows_result().map_err(unreadable)?.rows::<ColumnIterator>().map_err(unreadable)? {
                let cells =
                    row.map_err(unreadable)?.map(|cell| cell.map(|cell| cell.slice.map(|slice| slice.to_bytes())));
                rows.push(cells.collect::<Result<Row, _>>().map_err(unreadable)?);
            }
            match next.into_paging_control_flow() {
                ControlFlow::Continue(next) => paging = next,
                ControlFlow::Break(()) => return Ok(rows),
            }
        }
    }

    fn decode(&self, responses: &[Vec<Row>]) -> Result<Vec<ArrayRef>> {
        let column = |(place, &index): (usize, &usize)| {
            let cells: Vec<Cell> = responses.iter().flatten().map(|row| row.get(place)?.as_deref()).collect();
            let column = &self.target.columns[index];
            decode(&cells, &column.cql_type, self.spec.schema.field(index).data_type())
                .map_err(|error| column.locate(error))
        };
        self.spec.values.iter().enumerate().map(column).collect()
    }
}
