//! A table as the server has it: its name, its columns, its unique keys, and what this role may do with it.

use super::server::Client;
use crate::database::connection::{self, Definition, PROGRESS};
use crate::database::convert::Misfit;
use crate::database::mapping::{Column, Dialect, Mapping, Storage};
use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DECIMAL256_MAX_PRECISION, DataType, SchemaRef, TimeUnit};
use highwater_connector::{OptionSpec, Options};
use highwater_core::error::{Error, Result, nearest};
use std::sync::atomic::Ordering;
use tokio_postgres::Row;

const POSTGRES: Dialect = Dialect {
    name: "PostgreSQL",
    docs: "docs/reference/connectors/postgres.md",
    has_booleans: true,
    second_digits: 6,
    first_unsupported: first_with_nul,
    type_of,
    widest_number: "numeric",
    exact_text: "the type text, with a deterministic collation",
    retype_clause: |column, type_name| format!("ALTER COLUMN {} TYPE {type_name}", quoted(&column.name)),
};

/// The server's type for a column of `data_type`.
pub(super) fn type_of(data_type: &DataType, _key_columns: usize) -> String {
    use DataType as T;
    match data_type {
        T::Boolean => "boolean".into(),
        T::Int8 | T::Int16 | T::UInt8 => "smallint".into(),
        T::Int32 | T::UInt16 => "integer".into(),
        T::Int64 | T::UInt32 => "bigint".into(),
        T::UInt64 => "numeric(20)".into(),
        T::Decimal128(precision, scale) => format!("numeric({precision}, {scale})"),
        T::Float32 => "real".into(),
        T::Float64 => "double precision".into(),
        T::Binary => "bytea".into(),
        T::FixedSizeBinary(16) => "uuid".into(),
        T::Date32 => "date".into(),
        T::Time32(_) | T::Time64(_) => "time".into(),
        T::Timestamp(_, None) => "timestamp".into(),
        T::Timestamp(_, Some(_)) => "timestamptz".into(),
        T::List(item) if !item.data_type().is_nested() && *item.data_type() != T::Binary => {
            type_of(item.data_type(), 0) + "[]"
        }
        nested if nested.is_nested() => "jsonb".into(),
        _ => "text".into(),
    }
}

/// The name of a table, perhaps with that of its schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TableName(pub(super) Vec<String>);

impl TableName {
    /// Reads the name in `option`, which is required.
    pub(super) fn read(options: &Options, option: &OptionSpec) -> Result<Self> {
        TableName::parse(options.required(option)?).map_err(|error| options.value_error(option, error))
    }

    /// Parses `orders`, `sales.orders` or `"sales"."daily.orders"`.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut parts = vec![String::new()];
        let (mut quoted, mut letters) = (false, text.trim().chars().peekable());
        while let Some(letter) = letters.next() {
            match letter {
                '"' if quoted && letters.next_if_eq(&'"').is_some() => {
                    parts.last_mut().expect("there is one").push('"')
                }
                '"' => quoted = !quoted,
                '.' if !quoted => parts.push(String::new()),
                _ => parts.last_mut().expect("there is one").push(letter),
            }
        }
        match quoted || parts.len() > 2 || parts.iter().any(String::is_empty) {
            true => {
                Err(Error::invalid(format!("'{text}' is no name of a table")).help("write 'table' or 'schema.table'"))
            }
            false => Ok(TableName(parts)),
        }
    }

    pub(super) fn of(schema: &str, table: &str) -> Self {
        TableName(vec![schema.to_owned(), table.to_owned()])
    }

    pub(super) fn schema(&self) -> Option<&str> {
        self.0.first().filter(|_| self.0.len() > 1).map(String::as_str)
    }

    pub(super) fn table(&self) -> &str {
        &self.0[self.0.len() - 1]
    }

    /// The name as option `table-name` has it.
    pub(super) fn option_value(&self) -> String {
        if self.0.iter().any(|part| needs_quotes(part)) { self.sql() } else { self.0.join(".") }
    }

    /// The name, quoted for SQL.
    pub(super) fn sql(&self) -> String {
        self.0.iter().map(|part| quoted(part)).collect::<Vec<_>>().join(".")
    }

    /// The table `name` in the same schema.
    pub(super) fn sibling(&self, name: &str) -> TableName {
        let schema = self.0[..self.0.len() - 1].iter().cloned();
        TableName(schema.chain([name.to_owned()]).collect())
    }

    /// The name for messages.
    pub(super) fn display(&self) -> String {
        format!("table {}", self.0.join("."))
    }
}

/// Quotes `name` as an SQL identifier, preserving its case.
pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The columns of a table. `chain` follows domains, and the elements of an array, down to a base type and its modifier. Of an array of a
/// domain over an array no such type can be named. `OFFSET 0` keeps the server from scanning all types for each column.
pub(super) const COLUMNS: &str = "\
SELECT n.nspname::text, c.relname::text, a.attname::text, format_type(a.atttypid, a.atttypmod), \
  CASE WHEN base.is_array AND base.is_nested THEN format_type(a.atttypid, -1) \
    ELSE format_type(base.oid, -1) || CASE WHEN base.is_array THEN '[]' ELSE '' END END, base.modifier, a.attnotnull, \
  a.atthasdef OR a.attidentity <> '', a.attgenerated <> '', a.attidentity = 'a' \
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped \
CROSS JOIN LATERAL (WITH RECURSIVE chain(oid, modifier, is_array, depth) AS (SELECT a.atttypid, a.atttypmod, false, 0 \
  UNION ALL SELECT coalesce(e.oid, t.typbasetype), CASE WHEN t.typtype = 'd' THEN t.typtypmod ELSE modifier END, \
    is_array OR t.typtype <> 'd', depth + 1 \
  FROM chain CROSS JOIN LATERAL (SELECT * FROM pg_type WHERE oid = chain.oid OFFSET 0) t \
  LEFT JOIN LATERAL (SELECT oid FROM pg_type WHERE oid = t.typelem AND typarray = t.oid OFFSET 0) e ON true \
  WHERE t.typtype = 'd' OR e.oid IS NOT NULL AND NOT is_array) \
  SELECT *, format_type(oid, -1) LIKE '%[]' AS is_nested FROM chain ORDER BY depth DESC LIMIT 1) AS base \
WHERE c.oid = to_regclass($1) ORDER BY a.attnum";

/// The tables that this role can see, without the server's own.
const TABLES: &str = "\
SELECT CASE WHEN pg_table_is_visible(c.oid) THEN c.relname::text ELSE n.nspname || '.' || c.relname END \
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f') AND n.nspname NOT IN ('pg_catalog', 'information_schema')";

/// The columns of each unique index that ON CONFLICT can use, and whether it has NULLS NOT DISTINCT, which came with PostgreSQL 15.
pub(super) const UNIQUE: &str = "\
SELECT array_agg(a.attname::text), bool_or(to_jsonb(i) @> '{\"indnullsnotdistinct\": true}') \
FROM pg_index i CROSS JOIN generate_series(0, i.indnkeyatts - 1) AS place \
JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[place] \
WHERE i.indrelid = to_regclass($1) AND i.indisunique AND i.indimmediate AND i.indisvalid \
  AND i.indpred IS NULL AND i.indexprs IS NULL GROUP BY i.indexrelid";

/// The comment of a table, in one row.
pub(super) const COMMENT: &str = "SELECT coalesce(obj_description(to_regclass($1), 'pg_class'), '')";

/// The privileges that this role lacks.
pub(super) const RIGHTS: &str = "\
SELECT wanted FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS wanted WHERE NOT CASE wanted \
  WHEN 'DELETE' THEN has_table_privilege(to_regclass($1), wanted) \
  ELSE has_any_column_privilege(to_regclass($1), wanted) END";

/// True if the table, a partition or a child is referred to by a foreign key, or has a trigger or a rule for deletions.
pub(super) const NOTICES_DELETIONS: &str = "\
WITH RECURSIVE tree(oid) AS (SELECT to_regclass($1)::oid UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid) \
SELECT EXISTS (SELECT FROM pg_constraint WHERE confrelid IN (TABLE tree)) \
  OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid IN (TABLE tree) AND tgtype & 8 <> 0) \
  OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class IN (TABLE tree) AND ev_type = '4')";

/// True if `identifier` has to be quoted in option `table-name`.
pub(super) fn needs_quotes(identifier: &str) -> bool {
    identifier.contains(['.', '"']) || identifier.trim() != identifier
}

/// A table as defined on the server.
pub(super) struct Described {
    /// Schema and name.
    pub name: TableName,
    pub columns: Vec<Column>,
    /// The columns that are `GENERATED ALWAYS AS IDENTITY`.
    identities: Vec<String>,
}

pub(super) fn describe(client: &Client, name: &TableName) -> Result<Described> {
    read_description(client, name, &client.query(COLUMNS, &[&name.sql()])?)
}

/// Reads the `rows` of [`COLUMNS`] for table `name`.
pub(super) fn read_description(client: &Client, name: &TableName, rows: &[Row]) -> Result<Described> {
    let Some(first) = rows.first() else { return Err(table_not_found(client, name)) };
    let column = |row: &Row| Column {
        name: row.get(2),
        type_name: row.get(3),
        base: row.get(4),
        storage: storage(row.get(4), row.get(5)),
        is_not_null: row.get(6),
        has_default: row.get(7),
        is_generated: row.get(8),
    };
    Ok(Described {
        name: TableName(vec![first.get(0), first.get(1)]),
        columns: rows.iter().map(column).collect(),
        identities: rows.iter().filter(|row| row.get(9)).map(|row| row.get(2)).collect(),
    })
}

/// The values of the type `base`, whose `modifier` has its length or digits.
fn storage(base: &str, modifier: i32) -> Storage {
    if let Some(element) = base.strip_suffix("[]") {
        return Storage::Array(Box::new(storage(element, modifier)));
    }
    let limit = usize::try_from(modifier - 4).ok();
    Storage::Scalar(match base {
        "boolean" => DataType::Boolean,
        "smallint" => DataType::Int16,
        "integer" => DataType::Int32,
        "bigint" => DataType::Int64,
        "real" => DataType::Float32,
        "double precision" => DataType::Float64,
        "bytea" => DataType::Binary,
        "date" => DataType::Date32,
        "time without time zone" => DataType::Time64(TimeUnit::Microsecond),
        "timestamp without time zone" | "timestamp with time zone" => DataType::Timestamp(TimeUnit::Microsecond, None),
        "numeric" => return limit.and_then(|_| decimal(modifier - 4)).unwrap_or(Storage::Numeric),
        "text" | "character varying" | "bpchar" => return Storage::Text(limit),
        "json" | "jsonb" => return Storage::Json,
        _ => return Storage::Other,
    })
}

/// The values of a `numeric(p, s)`; none if Arrow has no such scale.
fn decimal(digits: i32) -> Option<Storage> {
    // 11 bits with a sign, from PostgreSQL 15 on
    let scale = ((digits & 0x7ff) ^ 1024) - 1024;
    let most = i32::from(DECIMAL256_MAX_PRECISION);
    let precision = (digits >> 16).max(scale).min(most);
    Some(Storage::decimal(precision as u8, i8::try_from(scale).ok().filter(|_| scale <= most)?))
}

fn first_with_nul(values: &ArrayRef) -> Option<Misfit> {
    let has_nul = |text: Option<&str>| text.is_some_and(|text| memchr::memchr(0, text.as_bytes()).is_some());
    let row = values.as_string_opt::<i32>()?.iter().position(has_nul)?;
    Some((row, "the text has a NUL character, which PostgreSQL cannot store".into()))
}

/// Matches the `described` table with the `definition` of the sink that writes it. Its `unique` keys matter only while it awaits one.
pub(super) fn for_sink(
    described: Described,
    unique: &[Vec<String>],
    definition: &Definition,
) -> Result<connection::Target> {
    let Described { name, columns, identities, .. } = described;
    let key = &definition.key;
    let mut mapping = Mapping::new(&POSTGRES, &columns, &definition.schema, key)?;
    let mut writes_identity = false;
    for (index, column) in mapping.columns.iter_mut().enumerate() {
        if identities.contains(&column.name) {
            // it can be inserted, but not updated
            column.is_generated = !key.is_empty() && !key.contains(&index);
            writes_identity = true;
        }
    }
    let lacks_key = definition.lacks_awaited_key(&mapping, unique);
    // the columns of the former key are NOT NULL only until that is dropped
    mapping.check_writable(if lacks_key { &[] } else { &columns })?;
    let progress = progress_table(&name, definition)?;
    let unwritten = mapping.unwritten(&columns);
    let writes_all_columns = definition.writes_all_columns(&mapping, &columns);
    Ok(connection::Target {
        name: name.sql(),
        progress,
        mapping,
        writes_identity,
        writes_all_columns,
        unwritten,
        lacks_key,
        takes_null_keys: definition.takes_null_keys.load(Ordering::Relaxed),
    })
}

/// The quoted name of the table with the markers of table `name`.
pub(super) fn progress_table(name: &TableName, definition: &Definition) -> Result<String> {
    Ok(definition.progress.as_deref().map_or_else(|| Ok(name.sibling(PROGRESS)), TableName::parse)?.sql())
}

/// Fails if this role may not write `table`, by the `rows` of [`RIGHTS`].
pub(super) fn check_rights(rows: &[Row], table: &str, has_key: bool) -> Result<()> {
    let mut denied: Vec<&str> = rows.iter().map(|row| row.get(0)).collect();
    denied.retain(|privilege| has_key || *privilege == "INSERT");
    if denied.is_empty() {
        return Ok(());
    }
    let denied = denied.join(", ");
    Err(Error::invalid(format!("this role may not {denied}"))
        .external()
        .help(format!("GRANT {denied} ON {table} TO the role")))
}

/// Describes table `name`, in which rows are looked up by the columns `key` of `schema`. Returns its name with that of its schema, too.
pub(super) fn for_lookup(
    client: &Client,
    name: &TableName,
    schema: &SchemaRef,
    key: &[usize],
) -> Result<(TableName, Mapping)> {
    let Described { name, columns, .. } = describe(client, name)?;
    let mapping = Mapping::new(&POSTGRES, &columns, schema, key)?;
    key.iter().try_for_each(|column| mapping.check_type(*column))?;
    Ok((name, mapping))
}

/// A table that is read.
pub(super) struct Target {
    /// Schema and name.
    pub(super) name: TableName,
    /// The server's column for each declared column.
    pub(super) columns: Vec<Column>,
}

impl Target {
    /// Describes table `name`, of which the columns of `schema` are read. Whether a number fits is decided by its value.
    pub(super) fn for_source(client: &Client, name: &TableName, schema: &SchemaRef) -> Result<Self> {
        let Described { name, columns, .. } = describe(client, name)?;
        let mapping = Mapping::new(&POSTGRES, &columns, schema, &[])?;
        for (index, (column, field)) in mapping.columns.iter().zip(schema.fields()).enumerate() {
            let fits = match (field.data_type(), &column.storage) {
                (number, storage) if number.is_numeric() => storage.is_numeric(),
                (DataType::List(_), Storage::Array(_)) => true,
                (other, storage) => storage.takes(other),
            };
            if !fits {
                return Err(mapping.mismatch(index));
            }
        }
        Ok(Target { name, columns: mapping.columns })
    }
}

/// Builds the error for a table that does not exist, with a similar name if there is one.
fn table_not_found(client: &Client, name: &TableName) -> Error {
    let error = Error::invalid("there is no such table").external();
    let Ok(tables) = client.query(TABLES, &[]) else { return error };
    let tables: Vec<String> = tables.iter().map(|row| row.get(0)).collect();
    match nearest(&name.0.join("."), tables.iter().map(String::as_str)) {
        Some(near) => error.help(format!("did you mean '{near}'?")),
        None => error.help("create it; 'table-name' is 'schema.table' for one outside of the role's search_path"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_name_has_an_optional_schema() {
        let check = |text: &str, expected: &str| {
            let found = TableName::parse(text).map_or_else(|error| format!("error: {error}"), |name| name.sql());
            assert_eq!(found, expected, "{text}");
        };
        check("orders", r#""orders""#);
        check("sales.Orders", r#""sales"."Orders""#);
        check(r#""a.b"."say ""x""""#, r#""a.b"."say ""x""""#);
        check("a.b.c", "error: 'a.b.c' is no name of a table");
        check("", "error: '' is no name of a table");
        check("a.", "error: 'a.' is no name of a table");
        check("\"a", "error: '\"a' is no name of a table");
    }

    #[test]
    fn numeric_scale_follows_the_type_modifier() {
        for (precision, scale) in [(10, 2), (5, 0), (3, -2), (60, 30)] {
            let modifier = ((i32::from(precision) << 16) | (i32::from(scale) & 0x7ff)) + 4;
            assert_eq!(storage("numeric", modifier), Storage::decimal(precision, scale));
        }
        assert_eq!(storage("numeric", -1), Storage::Numeric);
    }
}
