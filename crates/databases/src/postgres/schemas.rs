//! The catalog as a mirror follows it (ADR 63).
//!
//! A version covers only what a plan depends on, so a new default or privilege restarts nothing. `ALTER … USING` can change values and leave
//! the definition as it was; the source's [facts](super::facts) notice that.

use super::catalog::VERSION;
use super::facts::Facts;
use super::server::{Client, Server};
use super::target::{TableName, quoted};
use super::{PUBLICATION_NAME, ddl};
use crate::cdc;
use crate::scan::CHANGES;
use highwater_connector::catalog::{Catalog, CatalogColumn, DescribedTable, TableFilter, Versions};
use highwater_connector::schema_change::{ColumnSchema, Partition, TableSchema};
use highwater_connector::{Context, Options, SplitStart};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio_postgres::Row;

/// A word for the reason why the changes of table `c` cannot be read. `$1` is true if updates and deletions are read, and `$2` is the
/// publication that the mirror names. One that has whole schemas is trusted here.
const OBSTACLE: &str = "\
CASE WHEN c.relpersistence <> 'p' THEN 'unlogged' \
  WHEN NOT has_any_column_privilege(c.oid, 'SELECT') THEN 'privilege' \
  WHEN c.relkind = 'r' AND c.relhassubclass AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid) THEN 'children' \
  WHEN $1 AND c.relreplident <> 'f' AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indimmediate \
    AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END) THEN 'identity' \
  WHEN EXISTS (SELECT FROM pg_publication p WHERE p.pubname::text = $2 AND NOT p.puballtables \
    AND NOT EXISTS (SELECT FROM pg_publication_rel r WHERE r.prpubid = p.oid AND r.prrelid = c.oid) \
    AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_publication'::regclass AND d.refobjid = p.oid \
      AND d.classid <> 'pg_publication_rel'::regclass)) THEN 'publication' END";

/// The columns of table `$1`. A column that was added with a constant default has a "missing" value, in each partition.
const COLUMNS: &str = "\
SELECT a.attname::text, a.attnum, format_type(a.atttypid, a.atttypmod), NOT a.attnotnull, a.xmin::text, \
  NOT EXISTS (SELECT FROM pg_attribute m WHERE m.attrelid = ANY ($2) AND m.attname = a.attname AND m.atthasmissing), \
  a.attgenerated <> '' AND NOT a.attisdropped \
FROM pg_attribute a WHERE a.attrelid = $1 AND a.attnum > 0";

/// The partitions of table `$1`, and whether each began empty. ATTACH PARTITION updates all columns, so a partition was created as
/// such if one of them is still as old as its system columns.
const PARTITIONS: &str = "\
WITH RECURSIVE below(oid, attached) AS (SELECT $1::oid, '' UNION ALL \
  SELECT h.inhrelid, h.xmin::text FROM below b JOIN pg_inherits h ON h.inhparent = b.oid) \
SELECT c.oid, concat(c.oid, ':', b.attached), c.relfilenode::text, \
  CASE WHEN EXISTS (SELECT FROM pg_attribute a JOIN pg_attribute s ON s.attrelid = a.attrelid AND s.attnum = -1 \
    WHERE a.attrelid = c.oid AND a.attnum > 0 AND a.xmin = s.xmin AND a.cmin = s.cmin) THEN true \
  ELSE (c.relkind = 'r' AND pg_relation_size(c.oid) = 0) IS TRUE END \
FROM below b JOIN pg_class c USING (oid) WHERE c.oid <> $1";

/// The number of times that tables are described again because they were altered meanwhile.
const ROUNDS_MAX: usize = 100;

struct PostgresCatalog {
    server: Server,
    publication: String,
    retracts: bool,
    clock: Arc<dyn Clock>,
    /// Keeps the connection open between two looks at the versions.
    client: Mutex<Option<Arc<Client>>>,
}

/// A table that has rows of its own. A partition counts as its parent.
struct Listed {
    name: TableName,
    oid: u32,
    version: String,
    obstacle: Option<String>,
    file: String,
    is_partitioned: bool,
}

/// The catalog of the database that `options` name.
pub(super) fn open(options: &Options, context: &Context) -> Result<Arc<dyn Catalog>> {
    Ok(Arc::new(PostgresCatalog {
        server: Server::read_for_source(options)?,
        publication: options.text(&PUBLICATION_NAME).unwrap_or_default().to_owned(),
        retracts: options.choice(&CHANGES)? == "all",
        clock: Arc::clone(&context.clock),
        client: Mutex::default(),
    }))
}

impl Catalog for PostgresCatalog {
    fn describe(&self, is_wanted: TableFilter) -> Result<Vec<DescribedTable>> {
        let client = self.server.connect_at_start("the database", self.clock.as_ref())?;
        let within = |error: Error| error.within(client.place());
        // A description counts once the table has the same name and version after it as before.
        let mut described: BTreeMap<(String, String), Result<DescribedTable>> = BTreeMap::new();
        let key = |table: &Listed| (table.name.sql(), table.version.clone());
        for _ in 0..ROUNDS_MAX {
            let listed = self.list(&client, is_wanted).map_err(within)?;
            let unknown: Vec<&Listed> = listed.iter().filter(|table| !described.contains_key(&key(table))).collect();
            if unknown.is_empty() {
                return listed
                    .iter()
                    .filter_map(|table| described.remove(&key(table)))
                    .collect::<Result<_>>()
                    .map_err(within);
            }
            described.extend(client.map(unknown, |table| (key(table), self.describe_table(&client, table))));
        }
        Err(within(Error::unavailable("its tables are altered faster than they can be described")))
    }

    fn versions(&self, is_wanted: TableFilter) -> Result<Versions> {
        let client = self.server.shared_client()?;
        let listed = self.list(&client, is_wanted);
        *lock(&self.client) = listed.is_ok().then_some(client);
        let entry = |Listed { name, version, obstacle, .. }| {
            ((name.schema().unwrap_or_default().to_owned(), name.table().to_owned()), (version, obstacle.is_some()))
        };
        Ok(listed?.into_iter().map(entry).collect())
    }

    fn notices_rewrites(&self, splits: &[SplitStart]) -> bool {
        splits.iter().filter_map(cdc::facts::<Facts>).any(|facts| facts.notices_rewrites())
    }
}

impl PostgresCatalog {
    fn list(&self, client: &Client, is_wanted: TableFilter) -> Result<Vec<Listed>> {
        let query = format!(
            "SELECT n.nspname::text, c.relname::text, pg_table_is_visible(c.oid) IS NOT FALSE, c.oid, {VERSION}, {OBSTACLE}, \
               c.relfilenode::text, c.relkind = 'p' FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
             WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relpersistence <> 't' \
               AND n.nspname NOT IN ('pg_catalog', 'information_schema') ORDER BY 1, 2"
        );
        let rows = client.query(&query, &[&self.retracts, &self.publication])?;
        let listed = |row: &Row| Listed {
            name: TableName::of(row.get(0), row.get(1)),
            oid: row.get(3),
            version: row.get(4),
            obstacle: row.get(5),
            file: row.get(6),
            is_partitioned: row.get(7),
        };
        Ok(rows.iter().filter(|row| is_wanted(row.get(0), row.get(1), row.get(2))).map(listed).collect())
    }

    fn describe_table(&self, client: &Client, listed: &Listed) -> Result<DescribedTable> {
        let partitions = if listed.is_partitioned { client.query(PARTITIONS, &[&listed.oid])? } else { Vec::new() };
        let oids: Vec<u32> = partitions.iter().map(|row| row.get(0)).chain([listed.oid]).collect();
        let rows = client.query(COLUMNS, &[&listed.oid, &oids])?;
        let has_columns = rows.iter().any(|row| row.get::<_, &str>(2) != "-");
        let table =
            if has_columns { ddl::read_table(client, &listed.name)? } else { ddl::without_columns(&listed.name) };
        let id_of = |row: &Row| u32::from(row.get::<_, i16>(1).unsigned_abs());
        let column = |column: &CatalogColumn| {
            let row = rows.iter().find(|row| row.get::<_, &str>(0) == column.name)?;
            Some(ColumnSchema {
                id: Some(id_of(row)),
                name: column.name.clone(),
                data_type: column.data_type.clone(),
                source_type: row.get(2),
                is_nullable: row.get(3),
                altered_by: row.get(4),
                began_as_null: row.get(5),
            })
        };
        let partition =
            |row: &Row| (row.get::<_, String>(1), Partition { storage: row.get(2), began_empty: row.get(3) });
        let schema = TableSchema {
            id: Some(listed.oid.into()),
            options: Default::default(),
            columns: table.columns.iter().filter_map(column).collect(),
            generated_columns: rows.iter().filter(|row| row.get(6)).map(|row| row.get(0)).collect(),
            last_column_id: rows.iter().map(id_of).max(),
            key: table.key.clone(),
            storage: listed.file.clone(),
            partitions: partitions.iter().map(partition).collect(),
        };
        let obstacle = listed.obstacle.as_ref().map(|word| self.explain_obstacle(word, &listed.name.sql()));
        Ok(DescribedTable { table, schema, version: listed.version.clone(), obstacle })
    }

    /// The error for a `word` of [`OBSTACLE`].
    fn explain_obstacle(&self, word: &str, table: &str) -> Error {
        match word {
            "unlogged" => Error::invalid("it is unlogged").help(format!("ALTER TABLE {table} SET LOGGED")),
            "privilege" => {
                Error::invalid("this role may not read it").help(format!("GRANT SELECT ON {table} TO the role"))
            }
            "children" => Error::invalid("other tables inherit from it, and its changes lack their rows"),
            "identity" => Error::invalid(
                "it has no primary key or other index as its replica identity, so the server would refuse UPDATE and DELETE if it were published",
            )
            .help(format!("make a primary key its replica identity, or ALTER TABLE {table} REPLICA IDENTITY FULL")),
            _ => Error::invalid(format!("it is not in publication \"{}\"", self.publication))
                .help(format!("ALTER PUBLICATION {} ADD TABLE {table}", quoted(&self.publication))),
        }
    }
}
