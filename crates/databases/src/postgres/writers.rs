//! Keeps publications from making the server refuse the application's writes.
//!
//! The server refuses UPDATE and DELETE of a table that is published with them, if
//!
//! - the table has no replica identity. Each partition needs one, and does not inherit `REPLICA IDENTITY FULL`;
//! - from PostgreSQL 18 on, the replica identity has a generated column that is not published. A virtual one never is.
//!
//! Row filters and column lists can have the same effect, but Highwater creates neither. A table is checked before it is
//! published. If it is altered later, the application's writes come first: Highwater's publications of it are dropped.

use super::catalog::{Relation, SourceTable};
use super::publication::{COMMENT, IS_SHARED, MADE_FOR, drop_statement};
use super::server::Client;
use super::target::quoted;
use crate::cdc::START_OVER;
use highwater_core::error::{Error, Result};
use std::collections::BTreeSet;
use tracing::{info, warn};

/// The table `$1`, or its partitions, where the replica identity is missing or, if `$2`, has generated columns.
/// `pg_partition_tree` would wait for locks on the partitions.
const OBSTACLES: &str = "\
WITH RECURSIVE tree(oid) AS (SELECT $1::oid UNION ALL SELECT h.inhrelid FROM tree t JOIN pg_inherits h ON h.inhparent = t.oid \
  JOIN pg_class k ON k.oid = h.inhrelid AND k.relispartition) \
SELECT c.oid::regclass::text, a.attname::text, a.attgenerated = 'v' FROM tree JOIN pg_class c USING (oid) \
LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indisvalid AND i.indimmediate \
  AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END \
LEFT JOIN pg_attribute a ON $2 AND a.attrelid = c.oid AND a.attgenerated <> '' AND NOT a.attisdropped \
  AND (c.relreplident = 'f' OR a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])) \
WHERE c.relkind = 'r' AND c.relpersistence = 'p' AND (a.attname IS NOT NULL OR c.relreplident <> 'f' AND i.indrelid IS NULL) \
ORDER BY a.attgenerated = 's' NULLS FIRST, 1, 2 LIMIT 1";

/// A reason for the server to refuse UPDATE and DELETE of a published table or partition.
enum Obstacle {
    NoIdentity {
        table: String,
    },
    VirtualColumn {
        table: String,
        column: String,
    },
    /// Only for a publication without `publish_generated_columns`.
    StoredColumn {
        table: String,
        column: String,
    },
}

impl Obstacle {
    /// The first obstacle of `relation`. A stored column is returned only if there is no other.
    fn find(client: &Client, relation: &Relation) -> Result<Option<Obstacle>> {
        let rows = client.query(OBSTACLES, &[&relation.oid, &relation.publishes_generated_columns()])?;
        Ok(rows.first().map(|row| {
            let table = row.get(0);
            match row.get(1) {
                None => Obstacle::NoIdentity { table },
                Some(column) if row.get(2) => Obstacle::VirtualColumn { table, column },
                Some(column) => Obstacle::StoredColumn { table, column },
            }
        }))
    }

    /// True if no option of a publication gets around it.
    fn is_final(&self) -> bool {
        !matches!(self, Obstacle::StoredColumn { .. })
    }

    fn cause(&self) -> String {
        match self {
            Obstacle::NoIdentity { table } => format!("{table} has no replica identity"),
            Obstacle::VirtualColumn { table, column } => {
                format!("the replica identity of {table} has the virtual generated column \"{column}\"")
            }
            Obstacle::StoredColumn { table, column } => {
                format!("the replica identity of {table} has the generated column \"{column}\", which is not published")
            }
        }
    }

    fn remedy(&self, publication: &str) -> String {
        match self {
            Obstacle::NoIdentity { table } => {
                format!("make a primary key its replica identity, or ALTER TABLE {table} REPLICA IDENTITY FULL")
            }
            Obstacle::VirtualColumn { table, .. } => format!(
                "ALTER TABLE {table} REPLICA IDENTITY DEFAULT and declare its PRIMARY KEY here, or make the column STORED"
            ),
            Obstacle::StoredColumn { .. } => publish_generated_statement(publication),
        }
    }
}

fn publish_generated_statement(publication: &str) -> String {
    format!("ALTER PUBLICATION {} SET (publish_generated_columns = stored)", quoted(publication))
}

/// Fails if the server would refuse writes to `relation` once its updates and deletions are published.
pub(super) fn check_publishable(client: &Client, relation: &Relation) -> Result<()> {
    if let Some(obstacle) = Obstacle::find(client, relation)?.filter(Obstacle::is_final) {
        let cause = obstacle.cause();
        let remedy = obstacle.remedy(&relation.publication);
        return Err(Error::invalid(format!(
            "{cause}, so the server would refuse UPDATE and DELETE if it were published"
        ))
        .help(format!("{remedy}; or read only new rows with 'scan.changes' = 'inserts'")));
    }
    let key = "SELECT FROM pg_index WHERE indrelid = $1 AND indisprimary AND indimmediate";
    if relation.kind == "p" && client.query(key, &[&relation.oid])?.is_empty() {
        warn!(
            table = relation.name,
            "the table has no primary key: set REPLICA IDENTITY FULL on each new partition in the transaction that adds it, \
             or the server refuses UPDATE and DELETE there"
        );
    }
    Ok(())
}

/// Watches the publications of a table.
pub(super) struct WriterGuard {
    /// True if the next obstacle is acted on at once. Otherwise two checks in a row must see it, because a migration may
    /// add a partition in one transaction and its replica identity in the next.
    armed: bool,
    /// The publications that were warned of.
    reported: BTreeSet<String>,
}

impl WriterGuard {
    /// A guard whose first check acts at once.
    pub(super) fn new() -> Self {
        WriterGuard { armed: true, reported: BTreeSet::new() }
    }

    /// True if the last check has found an obstacle, so that another one has to follow.
    pub(super) fn is_armed(&self) -> bool {
        self.armed
    }

    /// Mends or drops Highwater's publications that restrict writes to `relation`, also those of other pipelines, and warns
    /// if the user's does. Returns the reason if the publication that `relation` uses was dropped.
    pub(super) fn check(&mut self, client: &Client, relation: &Relation, table: &SourceTable) -> Result<Option<Error>> {
        // `prattrs` and `pubgencols` came with PostgreSQL 15 and 18, so they are looked up by name
        let query = format!(
            "SELECT p.pubname::text, starts_with({COMMENT}, $2) OR {IS_SHARED}, coalesce(to_jsonb(p) ->> 'pubgencols', 's') = 's' \
             FROM pg_publication p JOIN pg_publication_rel r ON r.prpubid = p.oid \
             WHERE r.prrelid = $1::oid AND (p.pubupdate OR p.pubdelete) AND to_jsonb(r) ->> 'prattrs' IS NULL"
        );
        let publications = client.query(&query, &[&relation.oid, &MADE_FOR])?;
        let obstacle = if publications.is_empty() { None } else { Obstacle::find(client, relation)? };
        let mut dropped = None;
        for row in &publications {
            let name: &str = row.get(0);
            let is_ours = row.get(1) && table.publication.as_deref() != Some(name);
            let is_used = name == relation.publication;
            let may_change = is_ours && !self.reported.contains(name);
            let has_generated = row.get(2) || (may_change && self.publish_generated(client, name));
            let obstacle = match &obstacle {
                Some(Obstacle::StoredColumn { .. }) if has_generated => continue,
                Some(obstacle) if (is_ours || is_used) && (self.armed || !obstacle.is_final()) => obstacle,
                _ => continue,
            };
            let cause = obstacle.cause();
            let remedy = obstacle.remedy(name);
            if is_ours && obstacle.is_final() && client.run(&drop_statement(name)).is_ok() {
                let message = format!(
                    "publication \"{name}\" was dropped, because it made the server refuse UPDATE and DELETE: {cause}"
                );
                warn!("{message}");
                if is_used {
                    let advice = format!(
                        "{remedy}; then {START_OVER}, or pass --accept-gap to continue without the missed changes"
                    );
                    dropped = Some(Error::invalid(message).help(advice));
                }
            } else if self.reported.insert(name.to_owned()) {
                warn!("publication \"{name}\" makes the server refuse UPDATE and DELETE: {cause}; {remedy}");
            }
        }
        self.armed = obstacle.as_ref().is_some_and(Obstacle::is_final);
        Ok(dropped)
    }

    /// Lets a publication of an earlier version of Highwater or PostgreSQL publish stored generated columns. False if that fails.
    fn publish_generated(&mut self, client: &Client, publication: &str) -> bool {
        let statement = publish_generated_statement(publication);
        let altered = client.run(&statement);
        match &altered {
            Ok(()) => info!(publication, "publishes generated columns from now on"),
            Err(error) => {
                self.reported.insert(publication.to_owned());
                warn!(%error, "generated columns may make the server refuse UPDATE and DELETE; let the owner run: {statement}");
            }
        }
        altered.is_ok()
    }
}
