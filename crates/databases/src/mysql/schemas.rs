//! The catalog as a mirror follows it (ADR 63). It has no ids and no history, so the statements in the binary log tell the rest.

use super::catalog::{check_readable, version_of};
use super::server::{Server, query};
use super::target::storage;
use super::{STARTUP_MODE, ddl, renames};
use crate::database::mapping::Column;
use crate::scan::{CHANGES, ON_GAP};
use highwater_connector::catalog::{Catalog, CatalogColumn, DescribedTable, Rename, TableFilter, Versions};
use highwater_connector::schema_change::{ColumnSchema, TableSchema};
use highwater_connector::{Context, Options, SplitStart};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use mysql::Conn;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

const TABLES: &str = "\
SELECT table_name, table_schema, engine FROM information_schema.tables WHERE table_schema = DATABASE() AND table_type = 'BASE TABLE'";

const COLUMNS: &str = "\
SELECT table_name, column_name, column_type, data_type, character_set_name, character_maximum_length, numeric_precision, numeric_scale, \
  is_nullable = 'NO', column_default IS NOT NULL, coalesce(generation_expression, '') <> '', column_key = 'PRI' \
FROM information_schema.columns WHERE table_schema = DATABASE() ORDER BY ordinal_position";

type ColumnRow =
    (String, String, String, String, Option<String>, Option<usize>, Option<u8>, Option<i8>, bool, bool, bool, bool);

const KEYS: &str = "\
SELECT table_name, column_name FROM information_schema.statistics WHERE table_schema = DATABASE() AND index_name = 'PRIMARY' \
ORDER BY seq_in_index";

/// The number of times that the catalog is read again because it was altered meanwhile.
const ROUNDS_MAX: usize = 100;

struct MysqlCatalog {
    server: Server,
    retracts: bool,
    /// True if updates and deletions are read from the log.
    needs_keys: bool,
    /// True if the statement that adds a column with a default leads to a snapshot. The catalog may no longer have that default.
    notices_defaults: bool,
    clock: Arc<dyn Clock>,
    /// Keeps the connection open between two looks at the versions.
    conn: Mutex<Option<Conn>>,
}

#[derive(Default)]
struct Listed {
    database: String,
    engine: Option<String>,
    /// Each with its character set.
    columns: Vec<(Column, Option<String>)>,
    primary_key: Vec<String>,
    /// The columns by which the server identifies rows. Without a primary key, it takes the first unique key that is NOT NULL.
    row_key: Vec<String>,
}

/// The catalog of the database that `options` name.
pub(super) fn open(options: &Options, context: &Context) -> Result<Arc<dyn Catalog>> {
    Ok(Arc::new(MysqlCatalog {
        server: Server::read(options)?,
        retracts: options.choice(&CHANGES)? == "all",
        needs_keys: options.choice(&CHANGES)? == "all" && options.choice(&STARTUP_MODE)? != "snapshot",
        notices_defaults: options.text_if_given(&ON_GAP) != Some("fail"),
        clock: Arc::clone(&context.clock),
        conn: Mutex::default(),
    }))
}

impl Catalog for MysqlCatalog {
    fn describe(&self, is_wanted: TableFilter) -> Result<Vec<DescribedTable>> {
        let read_until_stable = |mut conn: Conn| {
            let mut before = None;
            for _ in 0..ROUNDS_MAX {
                let tables = self.read(&mut conn, is_wanted)?;
                let versions = Some(Versions::from_iter(tables.iter().map(DescribedTable::version_entry)));
                if versions == before {
                    return Ok(tables);
                }
                before = versions;
            }
            Err(Error::unavailable("its tables are altered faster than they can be described"))
        };
        let place = format!("the database at {}", self.server.display()?);
        self.server
            .connect_at_start(self.clock.as_ref())
            .and_then(read_until_stable)
            .map_err(|error| error.within(place))
    }

    fn versions(&self, is_wanted: TableFilter) -> Result<Versions> {
        let idle = lock(&self.conn).take();
        let mut conn = idle.map_or_else(|| self.server.connect(), Ok)?;
        let tables = self.read(&mut conn, is_wanted)?;
        *lock(&self.conn) = Some(conn);
        Ok(tables.iter().map(DescribedTable::version_entry).collect())
    }

    fn renames(&self, splits: &[SplitStart]) -> Result<Vec<Rename>> {
        renames::since(&self.server, splits)
    }
}

impl MysqlCatalog {
    fn read(&self, conn: &mut Conn, is_wanted: TableFilter) -> Result<Vec<DescribedTable>> {
        let mut listed = BTreeMap::<String, Listed>::new();
        for (name, database, engine) in query::<(String, String, Option<String>)>(conn, TABLES, ())? {
            listed.insert(name, Listed { database, engine, ..Listed::default() });
        }
        for row in query::<ColumnRow>(conn, COLUMNS, ())? {
            let (
                table,
                name,
                type_name,
                base,
                charset,
                length,
                precision,
                scale,
                is_not_null,
                has_default,
                is_generated,
                is_in_row_key,
            ) = row;
            let storage = storage(&base, type_name.contains("unsigned"), length, precision.zip(scale));
            let column = Column { name, type_name, base, storage, is_not_null, has_default, is_generated };
            listed.entry(table).and_modify(|table| {
                table.row_key.extend(is_in_row_key.then(|| column.name.clone()));
                table.columns.push((column, charset));
            });
        }
        for (table, column) in query::<(String, String)>(conn, KEYS, ())? {
            listed.entry(table).and_modify(|table| table.primary_key.push(column));
        }
        let wanted = listed.iter().filter(|(name, table)| {
            let is_scratch = migrated_table(name).is_some_and(|other| listed.contains_key(other));
            // A pattern that names such a table exactly does not match a longer name.
            is_wanted(&table.database, name, true)
                && !(is_scratch && is_wanted(&table.database, &format!("_{name}"), true))
        });
        Ok(wanted.map(|(name, table)| self.describe_table(name, table)).collect())
    }

    fn describe_table(
        &self,
        name: &str,
        Listed { database, engine, columns, primary_key, row_key }: &Listed,
    ) -> DescribedTable {
        let key = if primary_key.is_empty() && self.needs_keys { row_key } else { primary_key };
        let types: Vec<_> =
            columns.iter().map(|(column, set)| (column.name.clone(), column.type_name.clone(), set.clone())).collect();
        let charsets: BTreeMap<String, String> = types
            .iter()
            .filter_map(|(name, _, set)| Some((name.clone(), set.clone().filter(|set| set != "utf8mb4")?)))
            .collect();
        let plain = columns.iter().map(|(column, _)| column.clone()).collect();
        let table = ddl::catalog_table(database.clone(), name.to_owned(), plain, key.clone(), &charsets);
        let describe = |declared: &CatalogColumn| {
            let (column, _) = columns.iter().find(|(column, _)| column.name == declared.name)?;
            let charset = charsets.get(&column.name).map(|set| format!(" character set {set}")).unwrap_or_default();
            Some(ColumnSchema {
                id: None,
                name: column.name.clone(),
                data_type: declared.data_type.clone(),
                source_type: format!("{}{charset}", column.type_name),
                is_nullable: !column.is_not_null,
                began_as_null: self.notices_defaults && !column.is_not_null && !column.has_default,
                altered_by: String::new(),
            })
        };
        let generated = columns.iter().filter(|(column, _)| column.is_generated && !key.contains(&column.name));
        let schema = TableSchema {
            generated_columns: generated.map(|(column, _)| column.name.clone()).collect(),
            columns: table.columns.iter().filter_map(describe).collect(),
            key: key.clone(),
            ..TableSchema::default()
        };
        let nullable: String = schema.columns.iter().map(|column| if column.is_nullable { '1' } else { '0' }).collect();
        let version = format!("{}.{nullable}.{}", version_of(&types, primary_key.iter()), version_of(&[], key.iter()));
        let read = Vec::from_iter(types.into_iter().filter(|(name, ..)| schema.has_column(name)));
        let keyless =
            (self.retracts && key.is_empty()).then(|| Error::invalid("it has no primary key").help("add one"));
        DescribedTable { table, schema, version, obstacle: keyless.or(check_readable(engine.as_deref(), &read).err()) }
    }
}

/// The table for which gh-ost or pt-online-schema-change would create one called `name`.
fn migrated_table(name: &str) -> Option<&str> {
    let (table, suffix) = name.strip_prefix('_')?.trim_start_matches('_').rsplit_once('_')?;
    let is_timestamp = |text: &str| text.len() == 14 && text.bytes().all(|byte| byte.is_ascii_digit());
    let table = table.rsplit_once('_').filter(|(_, last)| is_timestamp(last)).map_or(table, |(table, _)| table);
    ["gho", "ghc", "ghk", "del", "new", "old"].contains(&suffix).then_some(table)
}
