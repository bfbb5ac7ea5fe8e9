//! A table's schema on the server: the mapping of declared columns to its columns, and the values that it rejects.
//!
//! The schema is fetched when a worker opens the table. So a column that is missing, a type that does not fit and a
//! privilege that was not granted are found before there are rows; values that are too long or too large are found
//! before they are in a checkpoint, which cannot be changed any more.

use super::parameters::NESTED;
use super::server::Client;
use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Int64Type, SchemaRef};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use highwater_connector::{OptionSpec, Options};
use highwater_core::batch::{Batch, from_arrow, type_name};
use highwater_core::error::{Error, Result, nearest};
use highwater_format::declared::{DeclaredField, same_name};
use tokio_postgres::Row;

/// Maximum length of a key or a row in a message, in characters.
const DISPLAY_MAX: usize = 200;

/// The name of a table, perhaps with that of its schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TableName(Vec<String>);

impl TableName {
    /// Reads the name in `option`, which is required.
    pub(super) fn read(options: &Options, option: &OptionSpec) -> Result<Self> {
        TableName::parse(options.required(option)?).map_err(|error| options.value_error(option, error))
    }

    /// Parses `orders`, `sales.orders` or `"sales"."daily.orders"`.
    fn parse(text: &str) -> Result<Self> {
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

/// A table as defined on the server.
pub(super) struct Target {
    /// Schema and name.
    pub(super) name: TableName,
    /// The server's column for each declared column.
    pub(super) columns: Vec<Column>,
    /// The declared columns.
    schema: SchemaRef,
    /// The declared columns that are the PRIMARY KEY; none if rows are only added.
    key: Vec<usize>,
}

/// A column as defined on the server.
#[derive(Debug, Clone)]
pub(super) struct Column {
    pub(super) name: String,
    /// The type's name for a cast.
    type_name: String,
    /// The type behind a domain.
    pub(super) base: String,
    /// Type modifier: length and digits.
    modifier: i32,
    is_not_null: bool,
    /// True if the server supplies a default value.
    has_default: bool,
    is_generated: bool,
}

const COLUMNS: &str = "\
SELECT n.nspname::text, c.relname::text, a.attname::text, format_type(a.atttypid, -1), \
  format_type(CASE WHEN t.typtype = 'd' THEN t.typbasetype ELSE a.atttypid END, -1), \
  CASE WHEN t.typtype = 'd' THEN t.typtypmod ELSE a.atttypmod END, a.attnotnull, \
  a.atthasdef OR a.attidentity <> '', a.attgenerated <> '' OR a.attidentity = 'a' \
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped \
JOIN pg_type t ON t.oid = a.atttypid \
WHERE c.oid = to_regclass($1) ORDER BY a.attnum";

/// The tables that this role can see, without the server's own.
const TABLES: &str = "\
SELECT CASE WHEN pg_table_is_visible(c.oid) THEN c.relname::text ELSE n.nspname || '.' || c.relname END \
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f') AND n.nspname NOT IN ('pg_catalog', 'information_schema')";

/// The columns of each unique index that ON CONFLICT can use.
const UNIQUE: &str = "\
SELECT array_agg(a.attname::text) FROM pg_index i CROSS JOIN generate_series(0, i.indnkeyatts - 1) AS place \
JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[place] \
WHERE i.indrelid = to_regclass($1) AND i.indisunique AND i.indimmediate AND i.indisvalid \
  AND i.indpred IS NULL AND i.indexprs IS NULL GROUP BY i.indexrelid";

const RIGHTS: &str = "\
SELECT wanted FROM unnest($2::text[]) AS wanted WHERE NOT CASE wanted \
  WHEN 'DELETE' THEN has_table_privilege(to_regclass($1), wanted) \
  ELSE has_any_column_privilege(to_regclass($1), wanted) END";

/// The full name of a table, and all of its columns.
fn described(client: &Client, name: &TableName) -> Result<(TableName, Vec<Column>)> {
    let rows = client.query(COLUMNS, &[&name.sql()])?;
    let Some(first) = rows.first() else { return Err(table_not_found(client, name)) };
    let column = |row: &Row| Column {
        name: row.get(2),
        type_name: row.get(3),
        base: row.get(4),
        modifier: row.get(5),
        is_not_null: row.get(6),
        has_default: row.get(7),
        is_generated: row.get(8),
    };
    Ok((TableName(vec![first.get(0), first.get(1)]), rows.iter().map(column).collect()))
}

impl Target {
    /// Describes table `name`, to which rows with the columns of `schema` are written; with a `key` the newest row of
    /// each wins.
    pub(super) fn for_sink(client: &Client, name: &TableName, schema: &SchemaRef, key: &[usize]) -> Result<Self> {
        let (name, known) = described(client, name)?;
        let target = Target::new(name, &known, schema, key)?;
        for (column, field) in target.columns.iter().zip(schema.fields()) {
            column.check_type(field)?;
        }
        let is_left_out = |column: &&Column| !target.columns.iter().any(|declared| declared.name == column.name);
        let mut needed =
            known.iter().filter(|column| column.is_not_null && !column.has_default && !column.is_generated);
        if let Some(Column { name, .. }) = needed.find(is_left_out) {
            return Err(Error::invalid(format!(
                "column \"{name}\" is NOT NULL in PostgreSQL, and this table does not write it"
            ))
            .help("declare the column here, or give it a DEFAULT in PostgreSQL"));
        }
        target.check_key(client)?;
        target.check_rights(client)?;
        Ok(target)
    }

    /// Fails if nothing keeps the key unique: ON CONFLICT needs an index that does.
    fn check_key(&self, client: &Client) -> Result<()> {
        if self.key.is_empty() {
            return Ok(());
        }
        let mut wanted: Vec<&str> = self.key.iter().map(|column| self.columns[*column].name.as_str()).collect();
        wanted.sort_unstable();
        let text = self.name.sql();
        let is_unique = client.query(UNIQUE, &[&text])?.iter().any(|row| {
            let mut columns: Vec<&str> = row.get(0);
            columns.sort_unstable();
            columns == wanted
        });
        if is_unique {
            return Ok(());
        }
        let names: Vec<String> = self.key.iter().map(|column| quoted(&self.columns[*column].name)).collect();
        let names = names.join(", ");
        Err(Error::invalid(format!(
            "the PostgreSQL table has no unique constraint on ({names}), the declared PRIMARY KEY"
        ))
        .help(format!("ALTER TABLE {text} ADD PRIMARY KEY ({names}), or declare the key that it has")))
    }

    /// Fails if this role may not write the table.
    fn check_rights(&self, client: &Client) -> Result<()> {
        let text = self.name.sql();
        let wanted: &[&str] = if self.key.is_empty() { &["INSERT"] } else { &["SELECT", "INSERT", "UPDATE", "DELETE"] };
        let denied: Vec<String> = client.query(RIGHTS, &[&text, &wanted])?.iter().map(|row| row.get(0)).collect();
        if denied.is_empty() {
            return Ok(());
        }
        let denied = denied.join(", ");
        Err(Error::invalid(format!("this role may not {denied}")).help(format!("GRANT {denied} ON {text} TO the role")))
    }

    fn new(name: TableName, known: &[Column], schema: &SchemaRef, key: &[usize]) -> Result<Self> {
        let columns = schema.fields().iter().map(|field| column_for(field, known)).collect::<Result<Vec<_>>>()?;
        Ok(Target { name, columns, schema: SchemaRef::clone(schema), key: key.to_vec() })
    }

    /// Describes table `name`, in which rows are looked up by the columns `key` of `schema`.
    pub(super) fn for_lookup(client: &Client, name: &TableName, schema: &SchemaRef, key: &[usize]) -> Result<Self> {
        let (name, known) = described(client, name)?;
        let target = Target::new(name, &known, schema, key)?;
        for column in key {
            let field = schema.field(*column);
            if !target.columns[*column].takes(field.data_type()) {
                return Err(target.columns[*column].mismatch(field));
            }
        }
        Ok(target)
    }

    /// Describes table `name`, of which the columns of `schema` are read. Whether a number fits is decided by its value.
    pub(super) fn for_source(client: &Client, name: &TableName, schema: &SchemaRef) -> Result<Self> {
        let (name, known) = described(client, name)?;
        let target = Target::new(name, &known, schema, &[])?;
        for (column, field) in target.columns.iter().zip(schema.fields()) {
            let fits = match field.data_type() {
                number if number.is_numeric() => column.takes(&DataType::Int64) || column.takes(&DataType::Float32),
                DataType::List(_) if column.base.ends_with("[]") => true,
                other => column.takes(other),
            };
            if !fits {
                return Err(column.mismatch(field));
            }
        }
        Ok(target)
    }

    /// Refuses rows that the server would refuse, as far as the column definitions show.
    pub(super) fn check(&self, rows: &Batch) -> Result<()> {
        for (place, (column, values)) in self.columns.iter().zip(rows.columns()).enumerate() {
            if let Some((row, reason)) = column.first_refused(values)? {
                let name = self.schema.field(place).name();
                return Err(Error::data(format!("{}: column \"{name}\": {reason}", self.describe(rows, row))));
            }
        }
        Ok(())
    }

    /// A row for messages, by its key: `row with id = 5`.
    pub(super) fn describe(&self, rows: &Batch, row: usize) -> String {
        match self.key.is_empty() {
            true => self.describe_by((0..self.columns.len()).map(|column| (column, rows.column(column))), row),
            false => self.describe_by(self.key.iter().map(|column| (*column, rows.column(*column))), row),
        }
    }

    /// A row for messages, by row `row` of `keys`, which have only the columns of the key.
    pub(super) fn describe_key(&self, keys: &Batch, row: usize) -> String {
        self.describe_by(self.key.iter().copied().zip(keys.columns()), row)
    }

    fn describe_by<'a>(&self, columns: impl Iterator<Item = (usize, &'a ArrayRef)>, row: usize) -> String {
        let options = FormatOptions::default().with_null("NULL");
        let value = |(column, values): (usize, &'a ArrayRef)| {
            let display = ArrayFormatter::try_new(values.as_ref(), &options);
            let display = display.and_then(|display| display.value(row).try_to_string()).unwrap_or_default();
            format!("{} = {display}", self.schema.field(column).name())
        };
        let text = columns.map(value).collect::<Vec<_>>().join(", ");
        match text.char_indices().nth(DISPLAY_MAX) {
            Some((end, _)) => format!("row with {}…", &text[..end]),
            None => format!("row with {text}"),
        }
    }
}

/// Builds the error for a table that does not exist, with a similar name if there is one.
fn table_not_found(client: &Client, name: &TableName) -> Error {
    let error = Error::invalid("there is no such table");
    let Ok(tables) = client.query(TABLES, &[]) else { return error };
    let tables: Vec<String> = tables.iter().map(|row| row.get(0)).collect();
    match nearest(&name.0.join("."), tables.iter().map(String::as_str)) {
        Some(near) => error.help(format!("did you mean '{near}'?")),
        None => error.help("create it; 'table-name' is 'schema.table' for one outside of the role's search_path"),
    }
}

/// The column of the server, one of `known`, that has the values of `field`.
fn column_for(field: &Field, known: &[Column]) -> Result<Column> {
    let declared = DeclaredField::of(field).name;
    let mut like = known.iter().filter(|column| same_name(&column.name, &declared));
    let exact = known.iter().find(|column| column.name == declared);
    if let Some(found) = exact.or_else(|| like.next().filter(|_| like.next().is_none())) {
        return Ok(found.clone());
    }
    let names: Vec<&str> = known.iter().map(|column| column.name.as_str()).collect();
    let error = Error::invalid(format!("there is no column \"{declared}\""));
    Err(match nearest(&declared, names.iter().copied()) {
        Some(near) => error.help(format!("did you mean \"{near}\"?")),
        None => error.help(format!("its columns are {}", names.join(", "))),
    })
}

impl Column {
    /// Fails if the column cannot store the values of `field`.
    fn check_type(&self, field: &Field) -> Result<()> {
        let name = &self.name;
        if self.is_generated {
            return Err(Error::invalid(format!("column \"{name}\" is GENERATED in PostgreSQL: it cannot be written"))
                .help("leave it out of this table"));
        }
        if !self.takes(field.data_type()) {
            return Err(self.mismatch(field));
        }
        match (field.data_type(), self.scale()) {
            (DataType::Decimal128(_, scale), Some(kept)) if i32::from(*scale) > kept => Err(Error::invalid(format!(
                "column \"{name}\" has scale {kept} in PostgreSQL, but is declared with scale {scale}"
            ))
            .help(format!("declare it with scale {kept}, and round in the query"))),
            _ => Ok(()),
        }
    }

    fn mismatch(&self, field: &Field) -> Error {
        let (remote, local) = (&self.type_name, type_name(field.data_type()));
        Error::invalid(format!("column \"{}\" is {remote} in PostgreSQL, but is declared as {local}", self.name)).help(
            "docs/postgres.md lists which types go together; a STRING goes with any column, as PostgreSQL reads it",
        )
    }

    /// True if values of `data_type` fit without a loss.
    fn takes(&self, data_type: &DataType) -> bool {
        let base = self.base.as_str();
        match data_type {
            DataType::Utf8 => true,
            DataType::Boolean => base == "boolean",
            DataType::UInt64 | DataType::Decimal128(..) => base == "numeric",
            // values that overflow a smaller type are rejected individually
            whole if whole.is_integer() => matches!(base, "smallint" | "integer" | "bigint" | "numeric"),
            DataType::Float32 => matches!(base, "real" | "double precision"),
            DataType::Float64 => base == "double precision",
            DataType::Binary => base == "bytea",
            DataType::Date32 => base == "date",
            DataType::Time64(_) => base == "time without time zone",
            DataType::Timestamp(..) => matches!(base, "timestamp without time zone" | "timestamp with time zone"),
            DataType::List(item) if base.ends_with("[]") => {
                !item.data_type().is_nested() && *item.data_type() != DataType::Binary
            }
            nested if nested.is_nested() => matches!(base, "json" | "jsonb"),
            _ => false,
        }
    }

    /// Scale of a `numeric(p, s)`; none for a `numeric` without one.
    fn scale(&self) -> Option<i32> {
        (self.base == "numeric" && self.modifier >= 4).then(|| {
            let scale = (self.modifier - 4) & 0x7ff;
            // 11 bits with a sign, from PostgreSQL 15 on
            (scale ^ 1024) - 1024
        })
    }

    /// Maximum length of a text in characters, if there is one.
    fn length(&self) -> Option<usize> {
        let has_length = matches!(self.base.as_str(), "character varying" | "bpchar") && self.modifier >= 4;
        has_length.then(|| usize::try_from(self.modifier - 4).unwrap_or(usize::MAX))
    }

    /// The first of `values` that the server would refuse, and why.
    fn first_refused(&self, values: &ArrayRef) -> Result<Option<(usize, String)>> {
        if self.is_not_null
            && values.null_count() > 0
            && let Some(row) = (0..values.len()).find(|row| values.is_null(*row))
        {
            return Ok(Some((row, "it is NULL, but the column is NOT NULL in PostgreSQL".into())));
        }
        if *values.data_type() == DataType::Utf8 {
            let (texts, most) = (values.as_string::<i32>(), self.length().unwrap_or(usize::MAX));
            let refused = texts.iter().enumerate().find_map(|(row, text)| {
                let text = text?;
                if memchr::memchr(0, text.as_bytes()).is_some() {
                    return Some((row, "the text has a NUL character, which PostgreSQL cannot store".into()));
                }
                // most texts are shorter than that in bytes already
                let length = if text.len() > most { text.trim_end_matches(' ').chars().count() } else { 0 };
                (length > most)
                    .then(|| (row, format!("the text has {length} characters, and there is room for {most}")))
            });
            return Ok(refused);
        }
        let (least, most): (i64, i64) = match self.base.as_str() {
            "smallint" => (i16::MIN.into(), i16::MAX.into()),
            "integer" => (i32::MIN.into(), i32::MAX.into()),
            _ => return Ok(None),
        };
        let numbers = cast(values, &DataType::Int64).map_err(from_arrow)?;
        let numbers: &Int64Array = numbers.as_primitive::<Int64Type>();
        let refused = numbers.iter().enumerate().find_map(|(row, number)| {
            let number = number.filter(|number| !(least..=most).contains(number))?;
            Some((row, format!("{number} is out of range for {}", self.base)))
        });
        Ok(refused)
    }

    /// The expression that turns `value`, an element of the parameter for a column of `data_type`, into a value of this column.
    pub(super) fn converted(&self, value: &str, data_type: &DataType) -> String {
        let to = &self.type_name;
        match data_type {
            DataType::List(_) if self.base.ends_with("[]") => format!(
                "CASE WHEN {value} IS NOT NULL THEN ARRAY(SELECT json_array_elements_text({value}::json -> '{NESTED}'))::{to} END"
            ),
            nested if nested.is_nested() => format!("({value}::json -> '{NESTED}')::{to}"),
            _ => format!("{value}::{to}"),
        }
    }

    /// The expression that turns `value` into one to which a value of this column can be equal. A number stays what it is:
    /// one that is too large for the column is equal to none.
    pub(super) fn compared(&self, value: &str, data_type: &DataType) -> String {
        match data_type {
            DataType::UInt64 | DataType::Decimal128(..) => format!("{value}::numeric"),
            number if number.is_numeric() => value.to_owned(),
            _ => self.converted(value, data_type),
        }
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
        let digits = |precision: i32, scale: i32| {
            let modifier = ((precision << 16) | (scale & 0x7ff)) + 4;
            let column = Column {
                name: "n".into(),
                type_name: "numeric".into(),
                base: "numeric".into(),
                modifier,
                is_not_null: false,
                has_default: false,
                is_generated: false,
            };
            column.scale().unwrap()
        };
        assert_eq!((digits(10, 2), digits(5, 0), digits(3, -2)), (2, 0, -2));
    }
}
