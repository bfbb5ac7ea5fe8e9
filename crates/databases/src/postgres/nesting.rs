//! Detects a partition that is read together with its parent table. The two cannot share a slot: pgoutput would report the partition's
//! changes only under the parent's name.

use super::catalog::Relation;
use super::server::Client;
use crate::cdc::START_OVER;
use highwater_core::error::{Error, Result};

/// The pairs of tables among `$1` of which the first is a partition of the second, at any depth.
const NESTED: &str = "\
WITH RECURSIVE line(low, high) AS (SELECT oid, oid FROM unnest($1::oid[]) AS oid UNION SELECT l.low, h.inhparent FROM line l \
  JOIN pg_class k ON k.oid = l.high AND k.relispartition JOIN pg_inherits h ON h.inhrelid = l.high) \
SELECT low, high FROM line WHERE low <> high AND high = ANY ($1)";

/// The pairs of oids among `relations` of which the first is a partition of the second.
pub(super) fn nested<'a>(client: &Client, relations: impl Iterator<Item = &'a Relation>) -> Result<Vec<(u32, u32)>> {
    let oids: Vec<u32> = relations.map(|relation| relation.oid).collect();
    Ok(client.query(NESTED, &[&oids])?.iter().map(|row| (row.get(0), row.get(1))).collect())
}

/// Fails if one of the `relations` of a slot has become a partition of another.
pub(super) fn check_not_nested(client: &Client, relations: &[&Relation]) -> Result<()> {
    if relations.len() < 2 {
        return Ok(());
    }
    let Some((low, high)) = nested(client, relations.iter().copied())?.pop() else { return Ok(()) };
    let name = |oid: u32| relations.iter().find(|relation| relation.oid == oid).map_or("", |relation| &relation.name);
    Err(Error::gap(format!(
        "{} has become a partition of {}, and their slot has its changes only under that name",
        name(low),
        name(high)
    ))
    .help(format!("take one of them out of the pipeline, or {START_OVER}")))
}
