//! Publishes the records of committed checkpoints exactly once: each checkpoint in one transaction, with a marker.
//!
//! ```text
//! open:    claim the shard's marker row: owner + 1                    the predecessor is fenced
//! publish: BEGIN ─▶ marker = checkpoint, if owner is still ours ─▶ rows ─▶ COMMIT
//! ```
//! A publisher holds the lock of the marker row until the commit. A predecessor that stalls with an open transaction
//! would hold it forever, so its successor ends that connection: the marker row identifies it. After any error the
//! outcome is unknown; the publisher then does nothing more, and the next one reads the marker.

use super::server::{Client, has_code};
use super::target::TableName;
use super::write::{RowWriter, SinkTable};
use highwater_connector::chunks::{Collected, Refusals};
use highwater_connector::{Publisher, RefusedRecords, ShardName};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::fail;
use highwater_core::time::{Clock, Epoch};
use std::sync::Arc;
use std::time::Duration;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;
use tracing::{debug, info, warn};

/// Name of the table with the markers, if the definition names none.
const PROGRESS: &str = "highwater_progress";

/// Maximum time that a predecessor may take to end its transaction before its connection is ended.
const LOCK_TIMEOUT: &str = "2s";

/// Maximum time to claim a shard.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(20);

/// Condition for the marker row of a shard, by the first four parameters.
const OF_SHARD: &str = "pipeline = $1 AND incarnation = $2 AND sink = $3 AND shard = $4";

/// Publishes one shard.
pub(super) struct TablePublisher {
    table: Arc<SinkTable>,
    marker: Marker,
    writer: RowWriter,
    /// The last checkpoint with records that is published.
    published: Option<Epoch>,
    /// True after a failure: it is unknown what was published. Also true while records are being published.
    is_poisoned: bool,
    refusals: Refusals,
    clock: Arc<dyn Clock>,
}

/// The marker row of a shard.
struct Marker {
    /// Quoted name of the progress table.
    progress: String,
    pipeline: String,
    incarnation: String,
    sink: String,
    shard: i32,
    /// Number of our claim. Each new publisher takes the next one.
    owner: i64,
}

impl TablePublisher {
    /// Fences the shard's earlier publisher and continues after its marker.
    pub(super) fn new(
        table: &Arc<SinkTable>,
        progress: Option<&TableName>,
        shard: &ShardName,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self> {
        let writer = RowWriter::new(table.server.connect(&table.name.display())?, table)?;
        let progress = progress.map_or_else(|| writer.target.name.sibling(PROGRESS), Clone::clone);
        let mut marker = Marker {
            progress: progress.sql(),
            pipeline: shard.pipeline.clone(),
            incarnation: shard.incarnation.clone(),
            sink: shard.table.clone(),
            shard: i32::try_from(shard.shard).map_err(|_| Error::internal("a shard with too large a number"))?,
            owner: 0,
        };
        let claimed = marker.create(&writer.client).and_then(|()| marker.claim(&writer.client, clock.as_ref()));
        let published = claimed.map_err(|error| error.within(progress.display()).within(writer.client.place()))?;
        info!(table = marker.sink, shard = marker.shard, published, "postgres: publishes");
        Ok(TablePublisher {
            table: Arc::clone(table),
            marker,
            writer,
            published,
            is_poisoned: false,
            refusals: Refusals::default(),
            clock: Arc::clone(clock),
        })
    }

    /// Opens the transaction of checkpoint `epoch`. The connection may have been closed since the last one.
    fn begin(&mut self, epoch: Epoch) -> Result<()> {
        match self.marker.begin(&self.writer.client, epoch) {
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                debug!("postgres: connects again: {error}");
                self.writer = RowWriter::new(self.table.server.connect(&self.table.name.display())?, &self.table)?;
                self.marker.reconnect(&self.writer.client)?;
                self.marker.begin(&self.writer.client, epoch)
            }
            result => result,
        }
    }

    fn records(&mut self, epoch: Epoch, records: &mut dyn Iterator<Item = Result<Batch>>) -> Result<()> {
        let (mut collected, mut refused) = (Collected::default(), Vec::new());
        let (start, mut seen) = (self.clock.monotonic(), 0);
        for batch in records {
            let batch = batch?;
            if batch.num_rows() == 0 {
                continue;
            }
            if seen == 0 {
                self.begin(epoch)?;
                fail::point("publish.begun")?;
            }
            let first = seen;
            seen += batch.num_rows() as u64;
            collected.add(batch, first, self.refusals.left_out.get(&epoch))?;
            if collected.is_full() {
                self.writer.write(std::mem::take(&mut collected), &mut refused)?;
            }
            fail::point("publish.mid")?;
        }
        // a checkpoint without records leaves no marker, so a new publisher reports the checkpoint before it
        if seen == 0 {
            return Ok(());
        }
        self.writer.write(collected, &mut refused)?;
        self.refusals.check(epoch, refused)?;
        fail::point("publish.flushed")?;
        self.writer.client.run("COMMIT")?;
        fail::point("publish.committed")?;
        let elapsed = self.clock.monotonic() - start;
        debug!(table = self.marker.sink, epoch, rows = seen, took = ?elapsed, "postgres: published");
        self.published = Some(epoch);
        Ok(())
    }
}

impl Publisher for TablePublisher {
    fn published(&self) -> Option<Epoch> {
        self.published
    }

    fn publish(&mut self, epoch: Epoch, records: &mut dyn Iterator<Item = Result<Batch>>) -> Result<()> {
        if self.is_poisoned {
            return Err(Error::unavailable("this publisher has failed before").within(self.writer.client.place()));
        }
        self.is_poisoned = true;
        self.records(epoch, records).map_err(|error| error.within(self.writer.client.place()))?;
        self.is_poisoned = false;
        Ok(())
    }

    fn refused(&self) -> Option<RefusedRecords> {
        self.refusals.last.clone()
    }

    fn leave_out(&mut self, records: &RefusedRecords) {
        self.refusals.leave_out(records);
    }
}

impl Marker {
    /// Creates the table for markers if it is missing.
    fn create(&self, client: &Client) -> Result<()> {
        let progress = &self.progress;
        let found = client.query("SELECT to_regclass($1) IS NOT NULL", &[progress])?;
        if found.first().is_some_and(|row| row.get(0)) {
            return Ok(());
        }
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {progress} (pipeline text, incarnation text, sink text, shard integer, \
             checkpoint bigint, owner bigint NOT NULL, backend integer NOT NULL, changed timestamptz NOT NULL DEFAULT now(), \
             PRIMARY KEY (pipeline, incarnation, sink, shard))"
        );
        // one at a time: of several that create a table at once all but one fail, whatever IF NOT EXISTS says
        let lock = format!("SELECT pg_advisory_xact_lock(hashtext('{PROGRESS}'))");
        client.run(&format!("BEGIN; {lock}; {create}; COMMIT")).map_err(|error| match error.kind() {
            ErrorKind::Invalid => error.help(format!(
                "let someone who may do it: {create}; GRANT SELECT, INSERT, UPDATE ON {progress} TO the role"
            )),
            _ => error,
        })
    }

    fn shard(&self) -> [&(dyn ToSql + Sync); 4] {
        [&self.pipeline, &self.incarnation, &self.sink, &self.shard]
    }

    /// Becomes the owner of the shard, and returns the last checkpoint that is published.
    fn claim(&mut self, client: &Client, clock: &dyn Clock) -> Result<Option<Epoch>> {
        let claim = format!(
            "INSERT INTO {} AS marker (pipeline, incarnation, sink, shard, owner, backend) VALUES ($1, $2, $3, $4, 1, pg_backend_pid()) \
             ON CONFLICT (pipeline, incarnation, sink, shard) \
             DO UPDATE SET owner = marker.owner + 1, backend = excluded.backend, changed = now() RETURNING owner, checkpoint",
            self.progress
        );
        client.run(&format!("SET lock_timeout TO '{LOCK_TIMEOUT}'"))?;
        let start = clock.monotonic();
        let rows = loop {
            match client.query(&claim, &self.shard()) {
                Err(error)
                    if has_code(&error, &SqlState::LOCK_NOT_AVAILABLE) && clock.monotonic() - start < CLAIM_TIMEOUT =>
                {
                    self.end_predecessor(client)?;
                }
                response => break response?,
            }
        };
        client.run("RESET lock_timeout")?;
        let Some(row) = rows.first() else { return Err(Error::internal("a claim has no answer")) };
        self.owner = row.get(0);
        let checkpoint: Option<i64> = row.get(1);
        Ok(checkpoint.map(i64::cast_unsigned))
    }

    /// Ends the connection of the predecessor if it is the one that holds the marker row.
    fn end_predecessor(&self, client: &Client) -> Result<()> {
        // a row that is being changed names the transaction that does it, and that transaction holds a lock on itself
        let end = format!(
            "SELECT pg_terminate_backend(held.pid) FROM {} AS marker \
             JOIN pg_locks AS held ON held.transactionid = marker.xmax AND held.granted AND held.pid = marker.backend \
             WHERE {OF_SHARD}",
            self.progress
        );
        let ended = client.query(&end, &self.shard()).map_err(|error| match error.kind() {
            ErrorKind::Invalid => {
                error.help("GRANT pg_signal_backend to this role, or use the role that published before")
            }
            _ => error,
        })?;
        match ended.is_empty() {
            true => warn!(shard = self.shard, "postgres: another session holds the lock on the marker row"),
            false => info!(shard = self.shard, "postgres: terminated the connection of a stalled publisher"),
        }
        Ok(())
    }

    /// Notes the new connection of the same owner.
    fn reconnect(&self, client: &Client) -> Result<()> {
        let note = format!("UPDATE {} SET backend = pg_backend_pid() WHERE {OF_SHARD} AND owner = $5", self.progress);
        self.change_own(client, &note, &[&self.owner])
    }

    /// Begins the transaction that publishes checkpoint `epoch`.
    fn begin(&self, client: &Client, epoch: Epoch) -> Result<()> {
        client.run("BEGIN ISOLATION LEVEL READ COMMITTED")?;
        let advance =
            format!("UPDATE {} SET checkpoint = $6, changed = now() WHERE {OF_SHARD} AND owner = $5", self.progress);
        self.change_own(client, &advance, &[&self.owner, &epoch.cast_signed()])
    }

    /// Changes the marker row. Fails if another publisher owns it.
    fn change_own(&self, client: &Client, update: &str, more: &[&(dyn ToSql + Sync)]) -> Result<()> {
        let parameters = [&self.shard()[..], more].concat();
        match client.execute(&client.prepare(update)?, &parameters)? {
            0 => Err(Error::new(ErrorKind::Fenced, "another process publishes this shard")),
            _ => Ok(()),
        }
    }
}
