//! The changes between the beginning of a snapshot and its resumption (ADR 33).
//!
//! The rest of a resumed snapshot is of a later time than the table's cursor. The changes in between are applied to it all the same, since the
//! last one of each key counts. But an update that omits a large value cannot take it from the kept row, which may be later or missing. So it
//! takes it from the later snapshot, which is held until the log has come to it.

use super::catalog::Relation;
use super::slot;
use super::snapshot;
use super::target::quoted;
use super::wire::{Row, Wire};
use highwater_core::error::{Error, Result};
use postgres_protocol::escape::escape_literal;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A snapshot in which earlier ones are resumed.
pub(super) struct Overlap {
    /// The name by which other connections enter it.
    pub id: String,
    /// It has the transactions before this offset.
    pub end: u64,
    /// The transaction that holds it; none once that has failed.
    wire: Mutex<Option<Wire>>,
}

impl Overlap {
    /// Takes a snapshot of the database of `relation`. Only a new slot tells its place in the log.
    pub(super) fn begin(relation: &mut Relation, application: &str) -> Result<Self> {
        let mut wire = relation.connect()?;
        let mut exporter = relation.connect_replication(application)?;
        let name = slot::temporary_name();
        let (end, id) = slot::create(&mut exporter, &name, "TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT")?;
        wire.run("SET row_security TO off")?;
        wire.run(snapshot::BEGIN)?;
        wire.run(&format!("SET TRANSACTION SNAPSHOT {}", escape_literal(&id)))?;
        let [id] = wire.query("SELECT pg_export_snapshot()")?;
        exporter.run(&format!("DROP_REPLICATION_SLOT {name}"))?;
        Ok(Overlap { id, end, wire: Mutex::new(Some(wire)) })
    }

    /// The columns that are read of the row of `relation` which has the values of `key`, each with the index of its column.
    pub(super) fn row(&self, relation: &Relation, key: &[(usize, &[u8])]) -> Result<Option<Row>> {
        let mut query = snapshot::select(relation, true);
        for (column, value) in key {
            let (column, value) = (quoted(&relation.columns[*column].0), String::from_utf8_lossy(value));
            query.push_str(&format!(" AND {column} = {}", escape_literal(&value)));
        }
        let mut held = self.wire();
        let mut wire = held.take().ok_or_else(|| Error::unavailable("the snapshot is gone"))?;
        let row = wire.last_row(&query)?;
        if row.is_none() {
            snapshot::check_not_rewritten(&mut wire, relation)?;
        }
        *held = Some(wire);
        Ok(row)
    }

    /// True if only a restart can get another snapshot.
    pub(super) fn is_lost(&self) -> bool {
        self.wire().is_none()
    }

    fn wire(&self) -> MutexGuard<'_, Option<Wire>> {
        self.wire.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
