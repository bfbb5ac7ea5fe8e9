//! Writes staged records: the last one of each key, grouped by partition, in small unlogged batches.

use super::client::{Client, Cluster, error_of, is_rejection};
use super::decode::decode;
use super::target::Target;
use super::timestamps::RepeatOffset;
use super::wire::{Parameters, cell};
use arrow::array::{AsArray, BinaryArray, new_empty_array};
use arrow::datatypes::{Int64Type, SchemaRef};
use highwater_connector::chunks::{deletions, newest};
use highwater_connector::column_lists::{COLUMN_LIST, lists_of};
use highwater_connector::idempotent::Writer;
use highwater_connector::key_text::describe_key;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::fail;
use highwater_core::time::Clock;
use scylla::client::session::Session;
use scylla::errors::ExecutionError;
use scylla::statement::batch::{Batch as CqlBatch, BatchType};
use scylla::statement::prepared::PreparedStatement;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Maximum time that a request may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits of a batch, beyond which Cassandra logs a warning by default.
const BATCH_PARTITIONS: usize = 10;
const BATCH_BYTES: usize = 5 << 10;

/// The bytes that the server counts for a cell besides its value.
const CELL_OVERHEAD: usize = 24;

/// Definition of a sink table.
pub(super) struct SinkTable {
    pub(super) cluster: Cluster,
    pub(super) schema: SchemaRef,
    /// The columns of the PRIMARY KEY; none if rows are only added.
    pub(super) key: Vec<usize>,
    /// See [`SinkInput::column_lists`](highwater_connector::SinkInput::column_lists).
    pub(super) column_lists: Vec<String>,
    pub(super) ttl_seconds: Option<u64>,
    pub(super) batch_rows: usize,
}

impl SinkTable {
    /// Connects and checks the table. Returns the columns of its primary key, too, in the server's order.
    pub(super) fn connect(&self) -> Result<(Client, Target, Vec<usize>)> {
        let client = self.cluster.connect(RESPONSE_TIMEOUT)?;
        let target = Target::describe(&client, &self.cluster, &self.schema)?;
        for (index, field) in self.schema.fields().iter().enumerate() {
            target.encode(index, &new_empty_array(field.data_type()))?;
        }
        let column = |name: &String| target.columns.iter().position(|column| column.name == *name);
        match target.key.iter().map(column).collect::<Option<Vec<usize>>>() {
            Some(key) if self.key.is_empty() || BTreeSet::from_iter(&key) == BTreeSet::from_iter(&self.key) => {
                Ok((client, target, key))
            }
            _ => Err(Error::invalid(format!("the primary key in Cassandra is ({})", target.key.join(", ")))
                .help("declare these columns, and the same PRIMARY KEY or none")),
        }
    }
}

/// A session that can write the table.
pub(super) struct RowWriter {
    table: Arc<SinkTable>,
    client: Client,
    target: Target,
    key: Vec<usize>,
    insert: PreparedStatement,
    delete: PreparedStatement,
    offset: RepeatOffset,
}

/// Records, with all that the driver's thread needs to send them.
struct Chunk {
    session: Arc<Session>,
    records: Batch,
    insert: PreparedStatement,
    delete: PreparedStatement,
    /// Bind values of the `INSERT`: all columns, then the timestamp.
    inserts: Vec<BinaryArray>,
    /// Bind values of the `DELETE`: the timestamp, then the key.
    deletes: Vec<BinaryArray>,
    unset_nulls: bool,
    /// The column list of records that have none of their own.
    list: String,
}

impl Chunk {
    /// Sends `rows` in one request. Returns them with the reason if the server rejects it.
    async fn attempt(self: Arc<Self>, rows: Vec<usize>) -> Result<Option<(Vec<usize>, Error)>> {
        match self.send(&rows).await {
            Ok(()) => fail::point("publish.sent").map(|()| None),
            Err(error) if is_rejection(&error) => Ok(Some((rows, error_of(error)))),
            Err(error) => Err(error_of(error)),
        }
    }

    #[expect(clippy::result_large_err, reason = "it is the driver's error, and is returned once for each request")]
    async fn send(&self, rows: &[usize]) -> Result<(), ExecutionError> {
        let is_deletion = deletions(&self.records, self.inserts.len() - 1);
        let statement = |row: &usize| if is_deletion(*row) { &self.delete } else { &self.insert };
        let lists = lists_of(&self.records);
        let parameters = |row: &usize| {
            let columns = if is_deletion(*row) { &self.deletes } else { &self.inserts };
            let list = lists.map_or(self.list.as_str(), |lists| lists.value(*row));
            Parameters { columns, row: *row, unset_nulls: self.unset_nulls, list }
        };
        if let [row] = rows {
            return self.session.execute_unpaged(statement(row), parameters(row)).await.map(drop);
        }
        let statements = rows.iter().map(|row| statement(row).clone().into()).collect();
        let mut batch = CqlBatch::new_with_statements(BatchType::Unlogged, statements);
        batch.set_is_idempotent(self.insert.get_is_idempotent());
        let values: Vec<_> = rows.iter().map(parameters).collect();
        self.session.batch(&batch, values).await.map(drop)
    }
}

impl Writer for RowWriter {
    fn write(&mut self, records: &Batch) -> Result<Vec<(usize, Error)>> {
        self.write_chunk(&self.chunk(records)).map_err(|error| self.table.cluster.locate(error))
    }
}

impl RowWriter {
    pub(super) fn new(table: &Arc<SinkTable>, clock: &dyn Clock) -> Result<Self> {
        let (client, target, key) = table.connect()?;
        let (name, count) = (&target.name, target.columns.len());
        let (columns, markers) = (target.list(0..count), vec!["?"; count].join(", "));
        let ttl = table.ttl_seconds.map(|seconds| format!(" AND TTL {seconds}")).unwrap_or_default();
        let mut insert =
            client.prepare(&format!("INSERT INTO {name} ({columns}) VALUES ({markers}) USING TIMESTAMP ?{ttl}"))?;
        let mut delete =
            client.prepare(&format!("DELETE FROM {name} USING TIMESTAMP ? WHERE {}", target.condition(&key)))?;
        // the driver retries idempotent statements on other nodes
        insert.set_is_idempotent(!target.has_lists());
        delete.set_is_idempotent(true);
        let offset = if target.has_lists() { RepeatOffset::new(&client, clock)? } else { RepeatOffset::default() };
        Ok(RowWriter { table: Arc::clone(table), client, target, key, insert, delete, offset })
    }

    fn chunk(&self, records: &Batch) -> Arc<Chunk> {
        let count = self.target.columns.len();
        let times = records.column(count + 1).as_primitive::<Int64Type>().values();
        let times = BinaryArray::from_iter_values(times.iter().map(|time| self.offset.apply(*time).to_be_bytes()));
        let column = |index: usize| records.column(index).as_binary::<i32>().clone();
        Arc::new(Chunk {
            session: Arc::clone(&self.client.session),
            records: records.clone(),
            insert: self.insert.clone(),
            delete: self.delete.clone(),
            inserts: (0..count).map(column).chain([times.clone()]).collect(),
            deletes: [times].into_iter().chain(self.key.iter().copied().map(column)).collect(),
            unset_nulls: self.table.key.is_empty(),
            list: self.table.column_lists.first().cloned().unwrap_or_default(),
        })
    }

    fn write_chunk(&self, chunk: &Arc<Chunk>) -> Result<Vec<(usize, Error)>> {
        // A record replaces only those with its column list. The timestamps order the others.
        let list = chunk.records.schema_ref().index_of(COLUMN_LIST).ok();
        let key = Vec::from_iter(self.key.iter().copied().chain(list));
        let rows: Vec<usize> = newest(&chunk.records, &key)?.into_iter().map(|row| row as usize).collect();
        let rejected = self.send_all(chunk, self.batches(chunk, &rows))?;
        // a batch is rejected as a whole, so its rows are tried one by one
        let rejected = self.send_all(chunk, rejected.iter().flat_map(|(rows, _)| rows.chunks(1)).collect())?;
        if !rejected.is_empty() {
            // if the table or a column was dropped, the rows are not at fault
            self.client.prepare(self.insert.get_statement())?;
        }
        let refused = |(rows, error): (Vec<usize>, Error)| {
            let error = Error::data(error.message()).within(self.describe(chunk, rows[0])?);
            Ok((rows[0], self.table.cluster.locate(error)))
        };
        rejected.into_iter().map(refused).collect()
    }

    /// Cuts `rows`, which are sorted by key, into batches.
    fn batches<'r>(&self, chunk: &Chunk, rows: &'r [usize]) -> Vec<&'r [usize]> {
        let partition_key = &chunk.deletes[1..=self.target.partition];
        let (mut batches, mut start, mut bytes, mut partitions) = (Vec::new(), 0, 0, 0);
        for (at, row) in rows.iter().enumerate() {
            let size: usize = chunk.inserts.iter().map(|column| column.value(*row).len() + CELL_OVERHEAD).sum();
            bytes += size;
            partitions += usize::from(
                at == 0 || partition_key.iter().any(|column| column.value(*row) != column.value(rows[at - 1])),
            );
            if at > start
                && (at - start == self.table.batch_rows || bytes > BATCH_BYTES || partitions > BATCH_PARTITIONS)
            {
                batches.push(&rows[start..at]);
                (start, bytes, partitions) = (at, size, 1);
            }
        }
        batches.extend(Some(&rows[start..]).filter(|rest| !rest.is_empty()));
        batches
    }

    /// Sends `batches`, and returns those that the server rejects.
    fn send_all(&self, chunk: &Arc<Chunk>, batches: Vec<&[usize]>) -> Result<Vec<(Vec<usize>, Error)>> {
        let (chunk, batches) = (Arc::clone(chunk), batches.into_iter().map(Vec::from).collect::<Vec<_>>());
        let requests = batches.into_iter().map(move |rows| Arc::clone(&chunk).attempt(rows));
        Ok(self.client.spawn_all(requests)?.into_iter().flatten().collect())
    }

    /// The key of a record, for messages.
    fn describe(&self, chunk: &Chunk, row: usize) -> Result<String> {
        let schema = &self.table.schema;
        let value = |&index: &usize| {
            decode(
                &[cell(&chunk.inserts[index], row)],
                &self.target.columns[index].cql_type,
                schema.field(index).data_type(),
            )
        };
        let values = self.key.iter().map(value).collect::<Result<_>>()?;
        Ok(describe_key(&batch_of(Arc::new(schema.project(&self.key).map_err(from_arrow)?), values, 1)?))
    }
}
