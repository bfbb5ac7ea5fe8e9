//! A table that is read, as the server's catalog has it, and the checks that its changes can be followed.

use super::server::{Address, Client, Server};
use super::target::{TableName, Target, quoted};
use super::values::Conversion;
use super::wire::{Purpose, Wire};
use crate::cdc::{Layout, START_OVER, TableNames, UniqueKey, check_key};
use highwater_core::error::{Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};

const RELATION: &str = "\
SELECT oid, relkind::text, relname::text, current_setting('server_version_num')::int, session_user::text, \
  EXISTS (SELECT FROM pg_attribute WHERE attrelid = pg_class.oid AND attgenerated = 'v' AND NOT attisdropped), \
  current_database()::text, (SELECT nspname::text FROM pg_namespace n WHERE n.oid = relnamespace) \
FROM pg_class WHERE oid = to_regclass($1)";

/// The table `$1` and its partitions, as `c`. `pg_partition_tree` would wait for locks on them.
pub(super) const TREE: &str = "\
pg_class c WHERE c.oid = ANY (ARRAY(WITH RECURSIVE tree(oid) AS (SELECT $1::oid UNION ALL SELECT h.inhrelid FROM tree t \
  JOIN pg_inherits h ON h.inhparent = t.oid JOIN pg_class k ON k.oid = h.inhrelid AND k.relispartition) TABLE tree))";

/// The version of table `c` of `pg_class`. It covers the columns, the key and the partitions.
pub(super) const VERSION: &str = "\
left(encode(sha256(convert_to(concat_ws(' ', c.oid, c.relreplident, c.relpersistence, \
  (SELECT string_agg(concat_ws(':', a.attnum, quote_ident(a.attname), a.atttypid, a.atttypmod, a.attndims, a.attnotnull, \
    a.attgenerated <> ''), ',' ORDER BY a.attnum) FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped), \
  (SELECT string_agg(concat(i.indkey, i.indimmediate, i.indisreplident), ',' ORDER BY i.indisprimary) FROM pg_index i \
    WHERE i.indrelid = c.oid AND (i.indisprimary OR i.indisreplident)), \
  CASE WHEN c.relkind = 'p' THEN (WITH RECURSIVE below(oid, attached) AS (SELECT c.oid, '' UNION ALL \
      SELECT h.inhrelid, h.xmin::text FROM below b JOIN pg_inherits h ON h.inhparent = b.oid) \
    SELECT string_agg(concat_ws(':', b.oid, b.attached, (SELECT k.relfilenode FROM pg_class k WHERE k.oid = b.oid)), ',' ORDER BY b.oid) \
    FROM below b) END), 'UTF8')), 'hex'), 16)";

/// The columns of the index that is the replica identity of `c`.
const IDENTITY: &str = "\
ARRAY(SELECT a.attname::text FROM pg_index i JOIN pg_attribute a ON a.attrelid = c.oid \
  AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1]) WHERE i.indrelid = c.oid AND i.indimmediate \
  AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END)";

/// The unique indexes of table `$1` that cover all rows and have no expressions.
const UNIQUE_KEYS: &str = "\
SELECT ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = $1 AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1]) ORDER BY attnum), \
  NOT indimmediate FROM pg_index WHERE indrelid = $1 AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL \
ORDER BY NOT indisprimary";

/// Publication `$1`: whether it has the kinds of changes that are read, and whether it has partitions under their parent's name. Columns of
/// later versions are looked up by name.
const PUBLICATION: &str = "\
SELECT oid, xmin::text, concat(pubowner, to_jsonb(p) ->> 'pubgencols'), pubinsert AND (NOT $2 OR pubupdate AND pubdelete AND pubtruncate), \
  (to_jsonb(p) ->> 'pubviaroot' = 'true') IS TRUE FROM pg_publication p WHERE pubname = $1::text::name";

/// The ways in which publication `$1` has table `$2` or one of its ancestors: the oid of the catalog's row, whether it is about the table
/// itself, whether it has a row filter, and one of the columns `$3` that its column list lacks. `pg_publication_tables` would wait for locks on
/// all tables of the publication.
const MEMBERSHIPS: &str = "\
WITH RECURSIVE line(oid) AS (SELECT $2::oid UNION ALL SELECT h.inhparent FROM line l JOIN pg_class k ON k.oid = l.oid AND k.relispartition \
  JOIN pg_inherits h ON h.inhrelid = l.oid) \
SELECT r.oid, l.oid = $2, to_jsonb(r) ->> 'prqual' IS NOT NULL, (SELECT min(attname::text) FROM pg_attribute WHERE attrelid = l.oid \
  AND attname::text = ANY ($3) AND NOT nullif(to_jsonb(r) -> 'prattrs', 'null') @> to_jsonb(attnum)) \
FROM line l JOIN pg_publication_rel r ON r.prrelid = l.oid AND r.prpubid = $1 \
UNION ALL SELECT p.oid, l.oid = $2, false, NULL FROM line l JOIN pg_publication p ON p.oid = $1 AND p.puballtables";

/// Further [`MEMBERSHIPS`] from PostgreSQL 15 on.
const SCHEMA_MEMBERSHIPS: &str = " \
UNION ALL SELECT n.oid, l.oid = $2, false, NULL FROM line l JOIN pg_class c USING (oid) \
JOIN pg_publication_namespace n ON n.pnnspid = c.relnamespace AND n.pnpubid = $1";

/// The rows of the catalog by which a publication has a table.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Published {
    pub oid: u32,
    /// The transaction that has last altered the publication itself.
    xmin: String,
    /// Its settings that do not decide which changes it has.
    neutral: String,
    /// The oids of its [`MEMBERSHIPS`]. A table that leaves and is added again gets another.
    memberships: Vec<u32>,
}

impl Published {
    /// True if the publication has had all changes since it was `earlier`.
    pub(super) fn continues(&self, earlier: &Published) -> bool {
        let is_unaltered = self.xmin == earlier.xmin || self.neutral != earlier.neutral;
        is_unaltered && self.memberships.iter().any(|oid| earlier.memberships.contains(oid))
    }
}

/// The definition of a table that is read.
#[derive(Clone)]
pub(super) struct SourceTable {
    pub server: Server,
    pub name: TableName,
    pub publication: Option<String>,
    pub layout: Layout,
}

/// The table as defined on the server.
pub(super) struct Relation {
    pub oid: u32,
    /// Schema and name, quoted for SQL.
    pub name: String,
    pub names: TableNames,
    /// Name and conversion of each column that is read.
    pub columns: Vec<(String, Conversion)>,
    /// The publication that is read: at first the one that the table names, or else the shared one.
    pub publication: String,
    /// `relkind`: `r` for a table, `p` for a partitioned one.
    pub kind: String,
    version: i32,
    has_virtual_columns: bool,
    address: Address,
}

impl Relation {
    pub(super) fn describe(client: &Client, table: &SourceTable) -> Result<Self> {
        check_version(client, &table.name.sql(), &table.layout)?;
        let schema = &table.layout.schema;
        let target = Target::for_source(client, &table.name, schema)?;
        let name = target.name.sql();
        let row = client
            .query(RELATION, &[&name])?
            .pop()
            .ok_or_else(|| Error::invalid("the table was dropped").external())?;
        let oid: u32 = row.get(0);
        let columns = target.columns.into_iter().zip(schema.fields());
        let columns =
            columns.map(|(remote, local)| (remote.name, Conversion::between(&remote.base, local.data_type())));
        let publication = table.publication.clone().unwrap_or_else(|| {
            let plain = row.get::<_, &str>(2).chars().filter(|letter| letter.is_ascii_alphanumeric() || *letter == '_');
            let kind = if table.layout.retracts { "" } else { "_inserts" };
            format!("highwater_{}_{oid}{kind}", plain.take(32).collect::<String>().to_lowercase())
        });
        let mut address = table.server.address()?;
        if address.config.get_user().is_none() {
            address.config.user(row.get::<_, &str>(4));
        }
        Ok(Relation {
            oid,
            name,
            names: TableNames { database: row.get(6), schema: row.get(7), table: row.get(2) },
            columns: columns.collect(),
            publication,
            kind: row.get(1),
            version: row.get(3),
            has_virtual_columns: row.get(5),
            address,
        })
    }

    pub(super) fn column_names(&self) -> Vec<&str> {
        self.columns.iter().map(|(name, _)| name.as_str()).collect()
    }

    /// True if the server can publish stored generated columns, and demands that for those of a replica identity.
    pub(super) fn publishes_generated_columns(&self) -> bool {
        self.version >= 180_000
    }

    /// True if the server's publications can have whole schemas.
    pub(super) fn publishes_schemas(&self) -> bool {
        self.version >= 150_000
    }

    /// Advice to log whole old rows of `table`, which is this one or a partition. With a virtual generated column the server
    /// would refuse writes afterwards.
    pub(super) fn advise_full_identity(&self, table: &str) -> String {
        let first =
            if self.has_virtual_columns { "replace the virtual generated columns by STORED ones, then " } else { "" };
        format!("{first}ALTER TABLE {table} REPLICA IDENTITY FULL")
    }

    /// The error for `table`, this one or a partition, whose log has only the columns `logged` of old rows.
    pub(super) fn no_identity(&self, table: &str, logged: &[String]) -> Error {
        let other = match logged {
            [] => "read only new rows with 'scan.changes' = 'inserts'".to_owned(),
            _ => format!("declare PRIMARY KEY ({}) NOT ENFORCED here", logged.join(", ")),
        };
        Error::invalid("the table's REPLICA IDENTITY lacks columns that updates and deletes need")
            .help(format!("{}, or {other}", self.advise_full_identity(table)))
    }

    /// Opens a connection for a snapshot.
    pub(super) fn connect(&self) -> Result<Wire> {
        Wire::connect(&self.address, Purpose::Snapshots)
    }

    /// Opens a connection for replication, which the server shows as `application`.
    pub(super) fn connect_replication(&mut self, application: &str) -> Result<Wire> {
        self.address.config.application_name(application);
        Wire::connect(&self.address, Purpose::Replication).map_err(|error| match (error.kind(), error.advice()) {
            (ErrorKind::Invalid, None) => error.help("to read changes the role needs ALTER ROLE … REPLICATION"),
            _ => error,
        })
    }

    /// The number of pages of the table, or of its largest partition; 0 if ranges of pages cannot be scanned.
    pub(super) fn pages(&self, client: &Client) -> Result<u64> {
        if self.version < 140_000 {
            return Ok(0);
        }
        let query = format!("SELECT max(pg_relation_size(c.oid)) / current_setting('block_size')::int FROM {TREE}");
        let pages = client.query(&query, &[&self.oid])?.pop().and_then(|row| row.get::<_, Option<i64>>(0));
        Ok(pages.unwrap_or_default().unsigned_abs())
    }

    /// A digest of the names of the files of the table and its partitions.
    pub(super) fn files(&self, client: &Client) -> Result<String> {
        let rows = client.query(&format!("SELECT c.relfilenode FROM {TREE} ORDER BY c.oid"), &[&self.oid])?;
        let numbers: Vec<u8> = rows.iter().flat_map(|row| row.get::<_, u32>(0).to_be_bytes()).collect();
        Ok(blake3::hash(&numbers).to_hex()[..16].to_owned())
    }

    /// A query that returns true if the table's files were replaced after the transaction's snapshot, in which it then
    /// looks empty.
    pub(super) fn rewritten_query(&self) -> String {
        let tree = TREE.replace("$1", &self.oid.to_string());
        format!("SELECT bool_or(c.relfilenode NOT IN (0, pg_relation_filenode(c.oid))) FROM {tree}")
    }

    /// Fails if the log would lack something that `layout` needs.
    pub(super) fn check_logged(&self, client: &Client, layout: &Layout) -> Result<()> {
        if client.query("SELECT WHERE current_setting('wal_level') = 'logical'", &[])?.is_empty() {
            return Err(Error::invalid("the server's wal_level is not 'logical', so its WAL has no row changes")
                .help("ALTER SYSTEM SET wal_level = logical, and restart it"));
        }
        let unlogged = client.query(&format!("SELECT FROM {TREE} AND c.relpersistence <> 'p'"), &[&self.oid])?;
        if !unlogged.is_empty() || !matches!(self.kind.as_str(), "r" | "p") {
            return Err(Error::invalid("the log has no changes of views, foreign tables and unlogged tables")
                .help("read it once, with 'scan.startup.mode' = 'snapshot'"));
        }
        if self.kind == "p" && self.version < 130_000 {
            return Err(Error::invalid("changes of a partitioned table are read from PostgreSQL 13 on")
                .help("declare its partitions as tables of their own"));
        }
        if let Some((_, error)) = self.flaws(client, layout)?.into_iter().next() {
            return Err(error);
        }
        let generated = "SELECT attname::text FROM pg_attribute WHERE attrelid = $1 AND attgenerated <> '' AND attname::text = ANY ($2)";
        if let Some(row) = client.query(generated, &[&self.oid, &self.column_names()])?.first() {
            let name: &str = row.get(0);
            return Err(Error::invalid(format!("column \"{name}\" is GENERATED, so changes do not have it"))
                .help("declare it as a computed column here"));
        }
        self.check_whole_updates(client, layout)?;
        if layout.retracts { self.check_identity(client, layout) } else { Ok(()) }
    }

    /// The reasons why rows would be missing although the log can be read, each with a name.
    pub(super) fn flaws(&self, client: &Client, layout: &Layout) -> Result<Vec<(&'static str, Error)>> {
        let mut flaws = Vec::new();
        let children = "SELECT inhrelid::regclass::text FROM pg_inherits WHERE inhparent = $1 ORDER BY 1 LIMIT 1";
        if self.kind == "r"
            && let Some(row) = client.query(children, &[&self.oid])?.first()
        {
            let child: &str = row.get(0);
            let error = Error::invalid(format!(
                "table {child} inherits from it, and the changes of a parent lack the rows of its children"
            ));
            let help = "declare the children as tables and combine them by UNION ALL, or read it once, with 'scan.startup.mode' = 'snapshot'";
            flaws.push(("children", error.help(help)));
        }
        if layout.has_key {
            let declared: Vec<&str> = layout.identity.iter().map(|column| self.columns[*column].0.as_str()).collect();
            let unique = client.query(UNIQUE_KEYS, &[&self.oid])?;
            let unique: Vec<UniqueKey> =
                unique.iter().map(|row| UniqueKey { columns: row.get(0), is_deferrable: row.get(1) }).collect();
            flaws.extend(check_key(&declared, &unique).err().map(|error| ("key", error)));
        }
        Ok(flaws)
    }

    /// Fails if `layout` keeps only keys, and an update may omit a large value.
    pub(super) fn check_whole_updates(&self, client: &Client, layout: &Layout) -> Result<()> {
        if !layout.snapshot.keeps_only_keys {
            return Ok(());
        }
        let mut values = self.column_names();
        values.retain(|name| !layout.identity.iter().any(|column| self.columns[*column].0 == *name));
        let large = "SELECT min(attname::text) FROM pg_attribute WHERE attrelid = c.oid AND attstorage <> 'p' AND attname::text = ANY ($2)";
        let query = format!(
            "SELECT c.oid::regclass::text, ({large}) FROM {TREE} AND c.relreplident <> 'f' AND c.reltoastrelid <> 0"
        );
        for row in client.query(&query, &[&self.oid, &values])? {
            let Some(column) = row.get::<_, Option<&str>>(1) else { continue };
            return Err(Error::invalid(format!(
                "an update may omit a large value of column \"{column}\", and 'scan.keep' = 'keys' keeps none to take its place"
            ))
            .help(format!("{}, or leave the option out", self.advise_full_identity(row.get(0)))));
        }
        Ok(())
    }

    /// Fails unless the log has the columns of old rows by which `layout` retracts them.
    fn check_identity(&self, client: &Client, layout: &Layout) -> Result<()> {
        let query = format!("SELECT c.oid::regclass::text, {IDENTITY} FROM {TREE} AND c.relreplident <> 'f'");
        for row in client.query(&query, &[&self.oid])? {
            let (table, logged): (&str, Vec<String>) = (row.get(0), row.get(1));
            if !layout.has_key || !layout.identity.iter().all(|column| logged.contains(&self.columns[*column].0)) {
                return Err(self.no_identity(table, &logged));
            }
        }
        Ok(())
    }

    /// Fails if another table has taken this one's name, as in a migration that swaps them. The stream would follow the old one.
    pub(super) fn check_not_replaced(&self, client: &Client) -> Result<()> {
        let query = "SELECT (to_regclass($1)::oid <> $2) IS TRUE, NOT EXISTS (SELECT FROM pg_class WHERE oid = $2)";
        match client.query(query, &[&self.name, &self.oid])?.first() {
            Some(row) if row.get(0) => Err(replaced()),
            Some(row) if row.get(1) => Err(Error::gap("the table was dropped")
                .help(format!("remove it from the pipeline, or create it again and {START_OVER}"))),
            _ => Ok(()),
        }
    }

    /// Fails if the publication leaves changes of the table out. The stream would omit them without an error.
    pub(super) fn check_published(&self, client: &Client, layout: &Layout) -> Result<Published> {
        let name = &self.publication;
        let absent = || {
            Error::gap(format!("the table is not in publication \"{name}\", or one of them was dropped")).help(format!(
                "one that 'publication.name' names needs ALTER PUBLICATION {} ADD TABLE {}, and publish_via_partition_root for partitions; \
                 if changes were missed, {START_OVER}",
                quoted(name),
                self.name
            ))
        };
        let publication = client.query(PUBLICATION, &[name, &layout.retracts])?.pop().ok_or_else(absent)?;
        let (oid, has_all_kinds, is_via_root): (u32, bool, bool) =
            (publication.get(0), publication.get(3), publication.get(4));
        let query = [MEMBERSHIPS, if self.publishes_schemas() { SCHEMA_MEMBERSHIPS } else { "" }].concat();
        let rows = client.query(&query, &[&oid, &self.oid, &self.column_names()])?;
        // changes have the name of the topmost table that is published, or else that of their partition
        let has_own_name = if is_via_root { rows.iter().all(|row| row.get(1)) } else { self.kind != "p" };
        if rows.is_empty() || !has_own_name {
            return Err(absent());
        }
        if !has_all_kinds || rows.iter().all(|row| row.get(2)) {
            return Err(Error::invalid(format!("publication \"{name}\" leaves rows or kinds of changes out"))
                .help(format!("it must publish insert, update, delete and truncate, without WHERE; if changes were missed, {START_OVER}")));
        }
        if let Some(column) = rows.iter().find_map(|row| row.get::<_, Option<&str>>(3)) {
            return Err(Error::invalid(format!("the column list of publication \"{name}\" lacks column \"{column}\""))
                .help("add it there, or do not read it"));
        }
        let memberships = rows.iter().map(|row| row.get(0)).collect();
        Ok(Published { oid, xmin: publication.get(1), neutral: publication.get(2), memberships })
    }
}

/// Fails if a mirror has planned the table `name` with another definition than it has now.
pub(super) fn check_version(client: &Client, name: &str, layout: &Layout) -> Result<()> {
    layout.check_version(|| {
        let query = format!("SELECT {VERSION} FROM pg_class c WHERE c.oid = to_regclass($1)");
        Ok(client.query(&query, &[&name])?.first().map(|row| row.get(0)))
    })
}

/// The error for a name that means another table than when the stream began.
pub(super) fn replaced() -> Error {
    Error::gap("this is not the table that was read before").help(START_OVER)
}
