//! What the rows that were read assume of the server's catalog. The log has no DDL, so the catalog is compared with these facts.
//!
//! They are kept with the cursor, so a change is also found if it is made while the pipeline is stopped, or is undone again.

use super::catalog::{Published, Relation, TREE, check_version};
use super::server::Client;
use super::timeline::Timeline;
use crate::cdc::{Layout, START_OVER, check_digits, unlogged};
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use tokio_postgres::types::Type;
use tracing::warn;

/// The columns `$2` of table `$1`, with the values of their enums and the attributes of their composite types, also of those within domains,
/// arrays, ranges and other composite types. A dropped attribute stays in the catalog, and the name of one is not a part of any value.
const COLUMNS: &str = "\
WITH RECURSIVE used(attnum, type, is_inner) AS ( \
  SELECT attnum, atttypid, false FROM pg_attribute WHERE attrelid = $1 AND attname::text = ANY ($2) \
  UNION SELECT u.attnum, part.type, u.is_inner OR t.typtype NOT IN ('b', 'd') FROM used u JOIN pg_type t ON t.oid = u.type CROSS JOIN LATERAL ( \
    SELECT refobjid FROM pg_depend WHERE classid = 'pg_type'::regclass AND objid = t.oid AND refclassid = classid UNION ALL \
    SELECT atttypid FROM pg_attribute WHERE attrelid = t.typrelid AND attnum > 0) part(type)) \
SELECT a.attname::text, a.attnum, a.atttypid, a.atttypmod, e.oid, e.enumlabel::text, u.is_inner, u.type, \
  (SELECT ARRAY(SELECT f.atttypid FROM pg_attribute f WHERE f.attrelid = t.typrelid AND f.attnum > 0 ORDER BY f.attnum)::text \
    FROM pg_type t WHERE t.oid = u.type AND t.typtype = 'c') \
FROM used u JOIN pg_attribute a ON a.attrelid = $1 AND a.attnum = u.attnum LEFT JOIN pg_enum e ON e.enumtypid = u.type ORDER BY e.oid";

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Facts {
    publication: Published,
    /// The columns that are read, by name.
    columns: BTreeMap<String, Column>,
    partitions: Digest,
    /// Only for the tables of a mirror that take snapshots, and not in the facts of 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    storage: Option<Storage>,
    /// The [flaws](Relation::flaws) that the table had when these facts were adopted.
    tolerated: BTreeSet<String>,
    /// The timeline of the cursor.
    #[serde(flatten)]
    pub timeline: Timeline,
}

#[derive(Clone, Serialize, Deserialize)]
struct Column {
    /// `attnum`, which a new column of the same name does not get.
    number: i16,
    type_oid: u32,
    digits: Option<i32>,
    labels: Option<Digest>,
    /// The types of the attributes of each composite type in it, by that type's oid. Empty in the facts of 0.4.0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    composites: Entries,
    /// In place of `labels`, if the enums are within composite types or ranges. Stored facts may lack these.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inner_labels: Option<Digest>,
}

impl Column {
    /// Describes a change within a composite type or a range that has changed the text of values. `labels` are those of the column `now`.
    fn find_inner_change(&self, now: &Column, labels: &Entries) -> Option<&'static str> {
        if self.type_oid != now.type_oid {
            return None;
        }
        if !self.composites.is_empty() && self.composites != now.composites {
            return Some("an attribute was added or dropped");
        }
        self.inner_labels.as_ref().filter(|before| !before.is_kept_in(labels)).map(|_| "a value of an enum was renamed")
    }
}

/// What shows that `ALTER … USING` has rewritten a column. A new default changes only the column's row in the catalog, and `VACUUM FULL`
/// only the files, so these are told from it unless both happen between two checks.
#[derive(Clone, Serialize, Deserialize)]
struct Storage {
    /// The files of the table and of its partitions.
    files: Digest,
    /// The transactions that have last altered the columns.
    alterations: BTreeSet<String>,
}

/// Rows of the catalog in the order of their oids, each with a text.
type Entries = Vec<(u32, String)>;

/// The highest oid and a hash of some [`Entries`]. Those that are created later have higher oids.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Digest(u32, String);

impl Digest {
    fn of(entries: &[(u32, String)]) -> Self {
        let mut hasher = blake3::Hasher::new();
        for (oid, text) in entries {
            hasher.update(format!("{oid} {text}\0").as_bytes());
        }
        Digest(entries.last().map_or(0, |(oid, _)| *oid), hasher.finalize().to_hex()[..12].to_owned())
    }

    /// True if `entries` are the same, but for later ones.
    fn is_kept_in(&self, entries: &Entries) -> bool {
        *self == Digest::of(&entries[..entries.partition_point(|(oid, _)| *oid <= self.0)])
    }
}

impl Facts {
    /// The facts as they are now. Flaws only get a warning: a first start has refused them before, and an older pipeline must go on.
    pub(super) fn adopt(client: &Client, relation: &Relation, layout: &Layout) -> Result<Self> {
        let mut tolerated = BTreeSet::new();
        for (name, error) in relation.flaws(client, layout)? {
            warn!(table = relation.name, "{error}: {}", error.advice().unwrap_or_default());
            tolerated.insert(name.to_owned());
        }
        Ok(Facts {
            storage: check_storage(client, relation, layout, None)?,
            columns: columns(client, relation)?.into_iter().map(|(name, (column, _))| (name, column)).collect(),
            partitions: Digest::of(&partitions(client, relation)?),
            publication: relation.check_published(client, layout)?,
            tolerated,
            timeline: Timeline::default(),
        })
    }

    /// The facts as they are now, unless changes were lost or rows have changed since these.
    pub(super) fn check(&self, client: &Client, relation: &Relation, layout: &Layout) -> Result<Self> {
        check_version(client, &relation.name, layout)?;
        relation.check_not_replaced(client)?;
        let columns = self.check_columns(client, relation, layout);
        let partitions = partitions(client, relation)?;
        // after the other queries: it explains them if the table was dropped
        let publication = relation.check_published(client, layout)?;
        let columns = columns?;
        if !publication.continues(&self.publication) {
            let name = &relation.publication;
            return Err(Error::gap(format!(
                "publication \"{name}\" was altered or has lacked the table, so it may have left changes out"
            ))
            .help(format!("{START_OVER}, or skip the missed changes with --accept-gap")));
        }
        if !layout.ignores_truncate && !self.partitions.is_kept_in(&partitions) {
            return Err(Error::gap(
                "a partition was dropped or detached, or an older table attached, and the log does not say which rows it has",
            )
            .help(format!("{START_OVER}, or keep the rows as they were read with 'scan.truncate' = 'ignore'")));
        }
        if let Some((_, error)) =
            relation.flaws(client, layout)?.into_iter().find(|(name, _)| !self.tolerated.contains(*name))
        {
            return Err(error);
        }
        let storage = check_storage(client, relation, layout, Some(self))?;
        Ok(Facts { publication, partitions: Digest::of(&partitions), storage, ..columns })
    }

    /// True if the publication of `relation` has had all changes since these facts.
    pub(super) fn is_still_published(&self, client: &Client, relation: &Relation, layout: &Layout) -> Result<bool> {
        Ok(relation.check_published(client, layout)?.continues(&self.publication))
    }

    /// These facts, for a table that goes on with the publication of `relation`.
    pub(super) fn with_publication(self, client: &Client, relation: &Relation, layout: &Layout) -> Result<Self> {
        Ok(Facts { publication: relation.check_published(client, layout)?, ..self })
    }

    /// See [`Catalog::notices_rewrites`](highwater_connector::catalog::Catalog::notices_rewrites).
    pub(super) fn notices_rewrites(&self) -> bool {
        self.storage.is_some()
    }

    /// As [`Facts::check`], for the columns alone.
    fn check_columns(&self, client: &Client, relation: &Relation, layout: &Layout) -> Result<Self> {
        let mut found = columns(client, relation)?;
        let mut columns = BTreeMap::new();
        for (index, (name, _)) in relation.columns.iter().enumerate() {
            let (now, labels) = found.remove(name).ok_or_else(|| layout.missing(index))?;
            layout.check_scale(name, self.columns.get(name).and_then(|before| before.digits), now.digits)?;
            match self.columns.get(name) {
                Some(before) if before.number != now.number => {
                    return Err(unlogged(&format!("another column has taken the name \"{name}\"")));
                }
                Some(before) if layout.retracts => {
                    check_digits(name, before.digits, now.digits)?;
                    let is_renamed = before.labels.as_ref().is_some_and(|before| !before.is_kept_in(&labels));
                    if is_renamed && before.type_oid == now.type_oid {
                        return Err(unlogged(&format!("a value of the enum of column \"{name}\" was renamed")));
                    }
                    if let Some(change) = before.find_inner_change(&now, &labels) {
                        let change = format!("within the type of column \"{name}\", {change}");
                        if layout.expects_exact_rows() {
                            return Err(unlogged(&change));
                        }
                        // Other tables can go on, so they only get a warning.
                        warn!(
                            table = relation.name,
                            "{change}, and the rows that were read keep their old values: {START_OVER}"
                        );
                    }
                }
                _ => {}
            }
            columns.insert(name.clone(), now);
        }
        Ok(Facts { columns, ..self.clone() })
    }

    pub(super) fn has_enums(&self) -> bool {
        self.columns.values().any(|column| column.labels.is_some() || column.inner_labels.is_some())
    }

    pub(super) fn has_composites(&self) -> bool {
        self.columns.values().any(|column| !column.composites.is_empty())
    }

    /// True if the publication was dropped and created again.
    pub(super) fn is_publication_replaced(&self, client: &Client, relation: &Relation) -> Result<bool> {
        let query = "SELECT FROM pg_publication WHERE pubname::text = $1 AND oid <> $2";
        Ok(!client.query(query, &[&relation.publication, &self.publication.oid])?.is_empty())
    }
}

/// The table's storage, if `layout` follows it. Fails if a column of the facts `before` may have been rewritten since.
fn check_storage(
    client: &Client,
    relation: &Relation,
    layout: &Layout,
    before: Option<&Facts>,
) -> Result<Option<Storage>> {
    if layout.version.is_none() || !layout.keeps_all_rows {
        return Ok(None);
    }
    // Two queries could each see one half of a rewrite.
    let query = format!(
        "SELECT c.oid, c.relfilenode::text, NULL FROM {TREE} UNION ALL \
         SELECT attrelid, xmin::text, attname::text FROM pg_attribute WHERE attrelid = $1 AND attname::text = ANY ($2) ORDER BY 1"
    );
    let mut files = Entries::new();
    let mut alterations = BTreeMap::<String, String>::new();
    for row in client.query(&query, &[&relation.oid, &relation.column_names()])? {
        match row.get(2) {
            Some(column) => _ = alterations.insert(column, row.get(1)),
            None => files.push((row.get(0), row.get(1))),
        }
    }

    if let Some(Facts { storage: Some(storage), columns, .. }) = before
        && !storage.files.is_kept_in(&files)
        && let Some((name, _)) =
            alterations.iter().find(|(name, by)| columns.contains_key(*name) && !storage.alterations.contains(*by))
    {
        return Err(unlogged(&format!("column \"{name}\" was altered and the table rewritten")));
    }
    Ok(Some(Storage { files: Digest::of(&files), alterations: alterations.into_values().collect() }))
}

/// The columns that are read, with the values of their enums.
fn columns(client: &Client, relation: &Relation) -> Result<BTreeMap<String, (Column, Entries)>> {
    let mut columns = BTreeMap::new();
    let mut with_inner_types = BTreeSet::<String>::new();
    for row in client.query(COLUMNS, &[&relation.oid, &relation.column_names()])? {
        let column = Column {
            number: row.get(1),
            type_oid: row.get(2),
            digits: digits(row.get(2), row.get(3)),
            labels: None,
            composites: Entries::new(),
            inner_labels: None,
        };
        let (column, labels) = columns.entry(row.get::<_, String>(0)).or_insert((column, Entries::new()));
        labels.extend(row.get::<_, Option<u32>>(4).map(|oid| (oid, row.get(5))));
        with_inner_types.extend(row.get::<_, bool>(6).then(|| row.get::<_, String>(0)));
        column.composites.extend(row.get::<_, Option<String>>(8).map(|attributes| (row.get(7), attributes)));
    }
    for (name, (column, labels)) in &mut columns {
        column.composites.sort();
        let digest = if with_inner_types.contains(name) { &mut column.inner_labels } else { &mut column.labels };
        *digest = (!labels.is_empty()).then(|| Digest::of(labels));
    }
    Ok(columns)
}

/// The digits of fractions that a type of numbers or times keeps.
fn digits(type_oid: u32, modifier: i32) -> Option<i32> {
    Some(match Type::from_oid(type_oid)? {
        Type::DATE => -1,
        Type::INT2 | Type::INT4 | Type::INT8 => 0,
        Type::FLOAT4 => 6,
        Type::FLOAT8 => 15,
        Type::NUMERIC if modifier < 0 => i32::MAX,
        // the scale is a signed number of 11 bits
        Type::NUMERIC => (modifier - 4) << 21 >> 21,
        Type::TIME | Type::TIMETZ | Type::TIMESTAMP | Type::TIMESTAMPTZ if modifier < 0 => 6,
        Type::TIME | Type::TIMETZ | Type::TIMESTAMP | Type::TIMESTAMPTZ => modifier,
        _ => return None,
    })
}

/// The partitions below the table, each with the transaction that attached it: one that is detached and attached again keeps its oid.
fn partitions(client: &Client, relation: &Relation) -> Result<Entries> {
    if relation.kind != "p" {
        return Ok(Entries::new());
    }
    let attached = "(SELECT max(h.xmin::text) FROM pg_inherits h WHERE h.inhrelid = c.oid)";
    let rows =
        client.query(&format!("SELECT c.oid, {attached} FROM {TREE} AND c.oid <> $1 ORDER BY 1"), &[&relation.oid])?;
    Ok(rows.iter().map(|row| (row.get(0), row.get::<_, Option<String>>(1).unwrap_or_default())).collect())
}
