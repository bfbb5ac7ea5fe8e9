//! A table that is written or looked up, as the server has it: its columns, its unique keys, and its engine.

use super::catalog::quoted;
use super::parameters::first_unsupported;
use super::session::Session;
use crate::database::connection::{Definition, PROGRESS, Target};
use crate::database::mapping::{Column, Dialect, Mapping, Storage};
use arrow::datatypes::{DataType, SchemaRef, TimeUnit};
use highwater_core::error::{Error, Result, nearest};
use mysql::prelude::FromRow;
use std::collections::BTreeMap;

const MYSQL: Dialect = Dialect {
    name: "MySQL",
    docs: "docs/reference/connectors/mysql.md",
    has_booleans: false,
    second_digits: 0,
    first_unsupported,
    type_of,
    widest_number: "decimal(65, 30)",
    exact_text: "the collation utf8mb4_0900_bin, or utf8mb4_nopad_bin in MariaDB",
    retype_clause: |column, type_name| {
        let not_null = if column.is_not_null { " NOT NULL" } else { "" };
        let default = if column.has_default { " /* repeat its DEFAULT or AUTO_INCREMENT here */" } else { "" };
        format!("MODIFY {} {type_name}{not_null}{default}", quoted(&column.name))
    },
};

/// The characters that the columns of a key have together: 3072 bytes.
const KEY_CHARACTERS: usize = 768;

/// The server's type for a column of `data_type`. A key must have a length.
pub(super) fn type_of(data_type: &DataType, key_columns: usize) -> String {
    use DataType as T;
    let is_key = key_columns > 0;
    match data_type {
        T::Decimal128(precision, scale) => return format!("decimal({precision}, {scale})"),
        T::Boolean => "boolean",
        T::Int8 => "tinyint",
        T::Int16 | T::UInt8 => "smallint",
        T::Int32 | T::UInt16 => "int",
        T::Int64 | T::UInt32 => "bigint",
        T::UInt64 => "bigint unsigned",
        T::Float32 => "float",
        T::Float64 => "double",
        T::Binary if is_key => "varbinary(255)",
        T::Binary => "longblob",
        T::FixedSizeBinary(16) => "char(36)",
        T::Date32 => "date",
        T::Time32(_) | T::Time64(_) => "time(6)",
        T::Timestamp(..) => "datetime(6)",
        nested if nested.is_nested() => "json",
        _ if is_key => return format!("varchar({})", (KEY_CHARACTERS / key_columns).min(255)),
        _ => "longtext",
    }
    .into()
}

/// MariaDB shows the text NULL as the default of a nullable column that has none.
const COLUMNS: &str = "\
SELECT column_name, column_type, data_type, character_maximum_length, numeric_precision, numeric_scale, is_nullable = 'NO', \
  column_default IS NOT NULL AND NOT (column_default = 'NULL' AND is_nullable = 'YES'), lower(extra), table_name \
FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name IN (?) ORDER BY ordinal_position";

type ColumnRow = (String, String, String, Option<usize>, Option<u8>, Option<i8>, bool, bool, String, String);

/// The parts of each unique index. A prefix or an expression is no column.
const UNIQUE: &str = "\
SELECT index_name, CASE WHEN sub_part IS NULL THEN column_name END, table_name FROM information_schema.statistics \
WHERE table_schema = DATABASE() AND table_name IN (?) AND non_unique = 0 ORDER BY seq_in_index";

const HAS_TRANSACTIONS: &str = "\
SELECT t.table_name FROM information_schema.tables t JOIN information_schema.engines e ON e.engine = t.engine \
WHERE t.table_schema = DATABASE() AND t.table_name IN (?) AND e.transactions = 'YES' AND e.savepoints = 'YES'";

/// True if a foreign key refers to the table, or it has a trigger for deletions, as far as the user may see.
pub(super) const NOTICES_DELETIONS: &str = "\
SELECT EXISTS (SELECT 1 FROM information_schema.key_column_usage WHERE referenced_table_schema = DATABASE() AND referenced_table_name = ?) \
  OR EXISTS (SELECT 1 FROM information_schema.triggers \
    WHERE event_object_schema = DATABASE() AND event_object_table = ? AND event_manipulation = 'DELETE')";

/// The rows of `query` for each of `tables`, whose names replace its one parameter. `table_of` tells which table a row is about.
fn query_each<T: FromRow + Clone>(
    session: &mut Session,
    query: &str,
    tables: &[&str],
    table_of: fn(&T) -> &String,
) -> Result<Vec<Vec<T>>> {
    /// MariaDB turns longer lists into subqueries, for which it opens all tables.
    const TABLES_PER_QUERY: usize = 500;
    let mut answers = Vec::new();
    let mut ignores_case = false;
    for tables in tables.chunks(TABLES_PER_QUERY) {
        let mut found = BTreeMap::<String, Vec<T>>::new();
        for row in session.query(&query.replace('?', &vec!["?"; tables.len()].join(",")), tables.to_vec())? {
            found.entry(table_of(&row).clone()).or_default().push(row);
        }
        for table in tables {
            let mut rows = found.get(*table);
            if rows.is_none()
                && let Some((_, similar)) = found.iter().find(|(name, _)| name.to_lowercase() == table.to_lowercase())
            {
                ignores_case = ignores_case || session.query::<u8>("SELECT @@lower_case_table_names", ())? != [0];
                rows = ignores_case.then_some(similar);
            }
            answers.push(rows.cloned().unwrap_or_default());
        }
    }
    Ok(answers)
}

/// The names of the columns of each of `tables`; none for a table that is missing.
pub(super) fn column_names(session: &mut Session, tables: &[&str]) -> Result<Vec<Vec<String>>> {
    let columns = query_each(session, COLUMNS, tables, |row: &ColumnRow| &row.9)?;
    Ok(columns.into_iter().map(|rows| rows.into_iter().map(|row| row.0).collect()).collect())
}

/// The comment of each of `tables`.
pub(super) fn comments(session: &mut Session, tables: &[&str]) -> Result<Vec<String>> {
    let query = "SELECT table_name, coalesce(table_comment, '') FROM information_schema.tables \
        WHERE table_schema = DATABASE() AND table_name IN (?)";
    let found = query_each(session, query, tables, |row: &(String, String)| &row.0)?;
    Ok(found.into_iter().map(|mut rows| rows.pop().unwrap_or_default().1).collect())
}

/// Describes the `tables` that sinks write.
pub(super) fn for_sinks(session: &mut Session, tables: &[&Definition]) -> Result<Vec<Result<Target>>> {
    let names = Vec::from_iter(tables.iter().map(|table| table.name.as_str()));
    let columns = query_each(session, COLUMNS, &names, |row: &ColumnRow| &row.9)?;
    let unique = query_each(session, UNIQUE, &names, |row: &(String, Option<String>, String)| &row.2)?;
    let transactional = query_each(session, HAS_TRANSACTIONS, &names, |name: &String| name)?;
    let describe = |(index, rows): (usize, Vec<ColumnRow>)| {
        let Definition { name, progress, schema, key, .. } = tables[index];
        tables[index].expect_not_dropped(rows.is_empty())?;
        let columns = read_columns(session, name, rows, key.is_empty())?;
        let mapping = Mapping::new(&MYSQL, &columns, schema, key)?;
        let mut indexes = BTreeMap::<&String, Vec<String>>::new();
        for (name, column, _) in &unique[index] {
            indexes.entry(name).or_default().push(column.clone().unwrap_or_default());
        }
        let indexes = Vec::from_iter(indexes.into_values());
        let lacks_key = tables[index].lacks_awaited_key(&mapping, &indexes);
        // the columns of the former key are NOT NULL only until that is dropped
        mapping.check_writable(if lacks_key { &[] } else { &columns })?;
        if transactional[index].is_empty() {
            check_engine(session, name)?;
        }
        if !lacks_key {
            mapping.check_key(&indexes, &quoted(name), quoted)?;
        }
        let progress = quoted(progress.as_deref().unwrap_or(PROGRESS));
        let unwritten = mapping.unwritten(&columns);
        let writes_all_columns = tables[index].writes_all_columns(&mapping, &columns);
        Ok(Target {
            name: quoted(name),
            progress,
            mapping,
            writes_identity: false,
            writes_all_columns,
            unwritten,
            lacks_key,
            takes_null_keys: false,
        })
    };
    Ok(columns.into_iter().enumerate().map(describe).collect())
}

/// Fails if what is written to `table` cannot be rolled back.
pub(super) fn check_engine(session: &mut Session, table: &str) -> Result<()> {
    if session.query::<String>(HAS_TRANSACTIONS, (table,))?.is_empty() {
        return Err(Error::invalid("it is a view, or its engine has no transactions")
            .help(format!("write to a table of InnoDB: ALTER TABLE {} ENGINE = InnoDB", quoted(table))));
    }
    Ok(())
}

/// Describes `table`, in which rows are looked up by the columns `key` of `schema`.
pub(super) fn for_lookup(session: &mut Session, table: &str, schema: &SchemaRef, key: &[usize]) -> Result<Mapping> {
    let mapping = Mapping::new(&MYSQL, &columns(session, table, false)?, schema, key)?;
    for column in key.iter().copied() {
        mapping.check_type(column)?;
        // the server would take any text for a number or a time: 'abc' = 0
        let is_parsed = matches!(&mapping.columns[column].storage, Storage::Scalar(kind) if kind.is_primitive());
        if is_parsed && *schema.field(column).data_type() == DataType::Utf8 {
            return Err(mapping.mismatch(column));
        }
    }
    Ok(mapping)
}

/// All columns of `table`. If the server `counts`, NULL for an AUTO_INCREMENT column stands for the next number.
pub(super) fn columns(session: &mut Session, table: &str, counts: bool) -> Result<Vec<Column>> {
    let rows = session.query(COLUMNS, (table,))?;
    read_columns(session, table, rows, counts)
}

fn read_columns(session: &mut Session, table: &str, rows: Vec<ColumnRow>, counts: bool) -> Result<Vec<Column>> {
    let column = |(name, type_name, base, length, precision, scale, is_not_null, has_default, extra, _): ColumnRow| {
        let is_counter = extra.contains("auto_increment");
        Column {
            name,
            storage: storage(&base, type_name.contains("unsigned"), length, precision.zip(scale)),
            type_name,
            base,
            is_not_null: is_not_null && !(is_counter && counts),
            has_default: has_default || is_counter,
            is_generated: extra.contains("stored generated") || extra.contains("virtual generated"),
        }
    };
    let columns: Vec<Column> = rows.into_iter().map(column).collect();
    if !columns.is_empty() {
        return Ok(columns);
    }
    let tables: Vec<String> =
        session.query("SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()", ())?;
    let error = Error::invalid("there is no such table, or this user may not see it").external();
    Err(match nearest(table, tables.iter().map(String::as_str)) {
        Some(near) => error.help(format!("did you mean '{near}'?")),
        None => error.help("create it; 'table-name' names a table of the database in 'url'"),
    })
}

/// The values of the type `base`. The server checks the narrower ranges, such as that of a MEDIUMINT.
pub(super) fn storage(base: &str, is_unsigned: bool, length: Option<usize>, digits: Option<(u8, i8)>) -> Storage {
    let integer = |signed, unsigned| if is_unsigned { unsigned } else { signed };
    Storage::Scalar(match base {
        "tinyint" => integer(DataType::Int8, DataType::UInt8),
        "smallint" | "year" => integer(DataType::Int16, DataType::UInt16),
        "mediumint" | "int" => integer(DataType::Int32, DataType::UInt32),
        "bigint" => integer(DataType::Int64, DataType::UInt64),
        "bit" => DataType::UInt64,
        "float" => DataType::Float32,
        "double" => DataType::Float64,
        "date" => DataType::Date32,
        "time" => DataType::Time64(TimeUnit::Microsecond),
        "datetime" | "timestamp" => DataType::Timestamp(TimeUnit::Microsecond, None),
        "decimal" => return digits.map_or(Storage::Numeric, |(precision, scale)| Storage::decimal(precision, scale)),
        "char" | "varchar" | "tinytext" | "text" | "mediumtext" => return Storage::Text(length),
        // MariaDB's JSON is a LONGTEXT
        "json" | "longtext" => return Storage::Json,
        // geometries are bytes, too
        _ if ["binary", "blob", "geom", "point", "linestring", "polygon"].iter().any(|part| base.contains(part)) => {
            DataType::Binary
        }
        _ => return Storage::Other,
    })
}
