//! Expands `CREATE MIRROR` into statements: for each table of the database that its patterns match, a table to read it, one to write its copy,
//! and an INSERT. The catalog is read whenever the pipeline is planned, so each start finds the tables and columns that exist then.

use super::schema_inference::catalog_elements;
use super::tables::check_options;
use crate::text::create_mirror::CreateMirror;
use crate::text::dialect::normal;
use crate::text::place::Text;
use crate::text::statements::parse_generated;
use crate::text::written::written_name;
use crate::text::{Kind, Statement};
use highwater_connector::catalog::{ADDED_COLUMNS, AUTO_CREATE, CREATED_TYPE, CatalogTable};
use highwater_connector::{CONNECTOR, Context, OptionSpec, OptionText, Options};
use highwater_core::error::{Error, Result};
use highwater_core::time::SystemClock;
use highwater_plan::Connectors;
use regex::Regex;
use std::collections::BTreeMap;
use std::sync::Arc;

type OptionTexts = BTreeMap<String, OptionText>;

const TABLE_NAME: &str = "table-name";

/// The table in which sinks keep their markers. It is never copied.
const PROGRESS_TABLE: &str = "highwater_progress";

/// `statements` with each mirror replaced by those that it stands for, or by its error.
pub(crate) fn expand(text: Text, statements: Vec<Statement>, connectors: &dyn Connectors) -> Vec<Statement> {
    let expand_one = |statement: Statement| match &statement.kind {
        Kind::CreateMirror(mirror) => {
            Mirror { text, statement: mirror, connectors }.statements().unwrap_or_else(|error| {
                let error = if error.excerpt().is_some() { error } else { text.error_over(error, mirror.name.span) };
                vec![Statement { start: statement.start, kind: Kind::Wrong(error, None) }]
            })
        }
        _ => vec![statement],
    };
    statements.into_iter().flat_map(expand_one).collect()
}

/// The patterns of `table-name`: `public.*; !public.tmp_*`.
struct Patterns {
    included: Vec<Regex>,
    excluded: Vec<Regex>,
}

impl Patterns {
    fn parse(text: &str) -> Result<Patterns> {
        let mut patterns = Patterns { included: Vec::new(), excluded: Vec::new() };
        for pattern in text.split(';').map(str::trim).filter(|pattern| !pattern.is_empty()) {
            let (list, pattern) = match pattern.strip_prefix('!') {
                Some(excluded) => (&mut patterns.excluded, excluded.trim()),
                None => (&mut patterns.included, pattern),
            };
            let pieces: Vec<String> = pattern.split('*').map(regex::escape).collect();
            list.push(
                Regex::new(&format!("^{}$", pieces.join("[^.]*")))
                    .map_err(|error| Error::invalid(error.to_string()))?,
            );
        }
        Ok(patterns)
    }

    /// True if they choose the table that has these `names`.
    fn matches(&self, names: &[&str]) -> bool {
        let any = |patterns: &[Regex]| patterns.iter().any(|pattern| names.iter().any(|name| pattern.is_match(name)));
        any(&self.included) && !any(&self.excluded)
    }
}

struct Mirror<'a> {
    text: Text<'a>,
    statement: &'a CreateMirror,
    connectors: &'a dyn Connectors,
}

impl Mirror<'_> {
    fn statements(&self) -> Result<Vec<Statement>> {
        let CreateMirror { from, into, .. } = self.statement;
        let wrong =
            [from, into].into_iter().flat_map(|side| check_options(&Options::new(side.clone()), self.connectors));
        Error::join(wrong.collect()).map_or(Ok(()), Err)?;
        let tables = self.tables()?;
        let mut statements = Vec::new();
        for table in &tables {
            let name = |side: &str| {
                written_name(
                    &format!("{}_{side}_{}_{}", normal(&self.statement.name), table.schema, table.name)
                        .replace('.', "_"),
                )
            };
            let (source, copy) = (name("from"), name("into"));
            statements.push(self.create_table(&source, table, self.source_options(table))?);
            statements.push(self.create_table(&copy, table, self.copy_options(table))?);
            statements.push(self.parse(&format!("INSERT INTO {copy} SELECT * FROM {source}"))?);
        }
        Ok(statements)
    }

    /// The tables to copy.
    fn tables(&self) -> Result<Vec<CatalogTable>> {
        let from = Options::new(self.statement.from.clone());
        let given = self.statement.from.get(TABLE_NAME).map_or("", |option| &option.text);
        let patterns = Patterns::parse(given)?;
        let is_wanted = |names: &[&str]| {
            patterns.matches(names) && !names.iter().any(|name| name.rsplit('.').next() == Some(PROGRESS_TABLE))
        };
        let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
        let connector = from.text(&CONNECTOR).and_then(|name| self.connectors.find(name));
        let Some(tables) =
            connector.map(|connector| connector.catalog(&from, &is_wanted, &context)).transpose()?.flatten()
        else {
            return Err(from.wrong(&CONNECTOR, "it has no catalog of tables").help("mirror 'postgres' or 'mysql'"));
        };
        if tables.is_empty() {
            let error = Error::invalid(format!("no table matches '{given}'"));
            return Err(error.help("write 'table-name' = '*', or patterns such as 'sales.*; !sales.tmp_*'"));
        }
        self.check_keys(&tables)?;
        self.check_copies(&tables, &patterns)?;
        Ok(tables)
    }

    /// Refuses tables without a key if their changes go into a database, which could not apply them.
    fn check_keys(&self, tables: &[CatalogTable]) -> Result<()> {
        let has = |name: &str, value: &str| self.statement.from.get(name).is_some_and(|option| option.text == value);
        let unkeyed: Vec<&str> =
            tables.iter().filter(|table| table.key.is_empty()).map(|table| &*table.option_value).collect();
        let only_adds = has("scan.changes", "inserts") || has("scan.startup.mode", "snapshot");
        if unkeyed.is_empty() || only_adds || !self.takes(&self.statement.into, &AUTO_CREATE) {
            return Ok(());
        }
        Err(Error::invalid(format!("the changes of tables without a primary key cannot be applied: {}", unkeyed.join(", "))).help(format!(
            "leave them out with '; !{}' in 'table-name'; a second mirror with 'scan.changes' = 'inserts' copies their new rows",
            unkeyed[0]
        )))
    }

    /// Refuses two tables with one copy, and a copy that would be copied in its turn.
    fn check_copies(&self, tables: &[CatalogTable], patterns: &Patterns) -> Result<()> {
        let CreateMirror { from, into, .. } = self.statement;
        let texts = |options: &OptionTexts| Vec::from_iter(options.values().map(|option| option.text.clone()));
        let same = |name: &str| from.get(name).map(|option| &option.text) == into.get(name).map(|option| &option.text);
        let mut copies = BTreeMap::new();
        for table in tables {
            let options = self.with_names(table);
            if let Some(other) = copies.insert(texts(&options), &table.option_value) {
                let error = Error::invalid(format!("{other} and {} would have the same copy", table.option_value));
                return Err(error.help("write {table}, and for several schemas {schema}, in the option that names it"));
            }
            let copy = options.get(TABLE_NAME).map_or("", |option| &option.text).replace('"', "");
            if same("url")
                && (patterns.matches(&[&copy])
                    || patterns.matches(&[&format!("{}.{copy}", table.schema)]) && !copy.contains('.'))
            {
                let error = Error::invalid(format!("the copy {copy} is one of the tables that the mirror reads"));
                return Err(error.help("write into another schema or database"));
            }
        }
        Ok(())
    }

    /// True if the connector in `options` has `option`.
    fn takes(&self, options: &OptionTexts, option: &OptionSpec) -> bool {
        let connector = options.get(CONNECTOR.name).and_then(|name| self.connectors.find(&name.text));
        connector.is_some_and(|connector| connector.spec().options.iter().any(|own| own.name == option.name))
    }

    fn source_options(&self, table: &CatalogTable) -> OptionTexts {
        let mut options = self.statement.from.clone();
        options.entry(TABLE_NAME.into()).and_modify(|option| option.text.clone_from(&table.option_value));
        if self.takes(&options, &ADDED_COLUMNS) {
            options.entry(ADDED_COLUMNS.name.into()).or_insert("restart".into());
        }
        options
    }

    /// The options after INTO, with the names of `table` in place of `{schema}` and `{table}`.
    fn with_names(&self, table: &CatalogTable) -> OptionTexts {
        let mut options = self.statement.into.clone();
        for option in options.values_mut() {
            option.text = option.text.replace("{schema}", &table.schema).replace("{table}", &table.name);
        }
        options
    }

    fn copy_options(&self, table: &CatalogTable) -> OptionTexts {
        let mut options = self.with_names(table);
        if !self.takes(&options, &AUTO_CREATE) {
            return options;
        }
        let creates = options.entry(AUTO_CREATE.name.into()).or_insert("true".into()).text == "true";
        let connector = |options: &OptionTexts| options.get(CONNECTOR.name).map(|option| option.text.clone());
        if creates && connector(&options) == connector(&self.statement.from) {
            for (column, native_type) in
                table.columns.iter().filter_map(|column| Some((column, column.native_type.as_ref()?)))
            {
                options.entry(CREATED_TYPE.of(&column.name).name.into_owned()).or_insert(native_type.as_str().into());
            }
        }
        options
    }

    fn create_table(&self, name: &str, table: &CatalogTable, options: OptionTexts) -> Result<Statement> {
        let (columns, key) = catalog_elements(table);
        let elements = columns.into_iter().chain(key).collect::<Vec<_>>().join(", ");
        let mut statement = self.parse(&format!("CREATE TABLE {name} ({elements}) WITH ('connector' = '')"))?;
        if let Kind::CreateTable(table) = &mut statement.kind {
            table.options = options;
        }
        Ok(statement)
    }

    fn parse(&self, sql: &str) -> Result<Statement> {
        parse_generated(self.text, sql, self.statement.name.span)
    }
}
