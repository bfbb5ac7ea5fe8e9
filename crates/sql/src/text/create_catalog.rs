//! `CREATE CATALOG name WITH (options)`. A catalog of Iceberg or Delta Lake gives its tables the options of that connector.

use super::dialect::normal;
use super::parts::{Failure, parse_name, parse_options, skip_comment};
use super::place::Text;
use highwater_connector::flink::instead_of_catalog;
use highwater_connector::{CONNECTOR, OptionText};
use highwater_core::error::{Error, Result};
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Span, Token};
use std::collections::BTreeMap;

type OptionTexts = BTreeMap<String, OptionText>;

/// The options that say which table of a lake is meant.
pub(super) const ADDRESS_OPTIONS: [&str; 5] = ["catalog-database", "catalog-table", "location", "path", "table-path"];

/// The parsed statement.
#[derive(Debug)]
pub(super) struct CreateCatalog {
    pub name: String,
    pub if_not_exists: bool,
    pub default_database: String,
    /// The reason why the catalog cannot be used. Its tables repeat it, so that it is the only error.
    pub error: Option<Error>,
    /// The directories that CREATE DATABASE has given to databases.
    pub locations: BTreeMap<String, String>,
    base_namespace: Option<String>,
    /// The options of all its tables.
    options: OptionTexts,
}

/// What a table gets from its catalog.
#[derive(Debug, Clone)]
pub(crate) struct CatalogEntry {
    pub options: OptionTexts,
    /// True if a table without declared columns takes the key that it has in the lake.
    pub takes_key: bool,
    /// True if a DROP TABLE comes before its declaration.
    pub follows_drop: bool,
    pub error: Option<Error>,
}

impl CatalogEntry {
    /// Adds the catalog's options to the table's `own`, which take precedence except over `table-override.*`.
    pub fn complete(&self, own: &mut OptionTexts) {
        for (name, option) in &self.options {
            if let Some(name) = name.strip_prefix("table-override.") {
                own.insert(name.to_owned(), option.clone());
            } else if name != "path" || !own.contains_key("table-path") {
                let name = name.strip_prefix("table-default.").unwrap_or(name);
                own.entry(name.to_owned()).or_insert_with(|| option.clone());
            }
        }
    }
}

/// Parses what follows `CREATE CATALOG`.
pub(super) fn parse_create_catalog(text: Text, parser: &mut Parser) -> Result<CreateCatalog, Failure> {
    let if_not_exists = parser.parse_keywords(&[Keyword::IF, Keyword::NOT, Keyword::EXISTS]);
    let name = parse_name(text, parser)?;
    skip_comment(parser)?;
    parser.expect_keyword_is(Keyword::WITH)?;
    let mut options = BTreeMap::new();
    let mut wrong = Vec::new();
    parse_options(text, parser, &mut options, &mut wrong)?;
    parser.expect_token(&Token::EOF)?;
    wrong.extend(choose_connector(&mut options).err().map(|error| text.error_over(error, name.span)));
    Ok(CreateCatalog {
        name: normal(&name),
        if_not_exists,
        default_database: options.remove("default-database").map_or("default".to_owned(), |option| option.text),
        error: Error::join(wrong),
        locations: BTreeMap::new(),
        base_namespace: options.remove("base-namespace").map(|option| option.text),
        options,
    })
}

/// Replaces the options for the kind of catalog by those of a connector.
fn choose_connector(options: &mut OptionTexts) -> Result<()> {
    let Some(kind) = options.remove("type") else {
        return Err(
            Error::invalid("this catalog has no type").help("add 'type' = 'iceberg' or 'type' = 'delta-catalog'")
        );
    };
    let connector = match kind.text.to_lowercase().as_str() {
        "iceberg" => {
            choose_iceberg_catalog(options)?;
            "iceberg"
        }
        "delta-catalog" | "delta" => {
            if let Some(other) = options.remove("catalog-type").filter(|option| option.text != "in-memory") {
                return Err(Error::invalid(format!("Delta catalogs of type '{}' are not supported", other.text)).help(
                    "leave 'catalog-type' out, and give each table its 'table-path' or the catalog a 'warehouse'",
                ));
            }
            "delta"
        }
        other => {
            return Err(
                Error::invalid(format!("catalogs of type '{other}' are not supported")).help(instead_of_type(other))
            );
        }
    };
    options.insert(CONNECTOR.name.to_owned(), OptionText { text: connector.to_owned(), ..kind });
    Ok(())
}

fn choose_iceberg_catalog(options: &mut OptionTexts) -> Result<()> {
    let has_http_uri = options.get("uri").is_some_and(|uri| !uri.text.starts_with("thrift:"));
    // Hive is Flink's default.
    let default = OptionText::from(if has_http_uri { "rest" } else { "hive" });
    let kind = options.remove("catalog-impl").or(options.remove("catalog-type")).unwrap_or(default);
    let (text, required) = match kind.text.to_lowercase().as_str() {
        "rest" | "org.apache.iceberg.rest.restcatalog" => ("rest", "uri"),
        "hadoop" | "org.apache.iceberg.hadoop.hadoopcatalog" => ("hadoop", "warehouse"),
        _ if kind.places.is_none() && !options.contains_key("uri") => {
            return Err(Error::invalid("this catalog has no 'catalog-type'").help(instead_of_catalog("")));
        }
        other => {
            let error = Error::invalid(format!("Iceberg catalogs of type '{}' are not supported", kind.text));
            return Err(error.help(instead_of_catalog(other)));
        }
    };
    if !options.contains_key(required) {
        return Err(Error::invalid(format!("this catalog has no '{required}'")).help(instead_of_catalog("")));
    }
    options.insert("catalog-type".to_owned(), OptionText { text: text.to_owned(), ..kind });
    Ok(())
}

fn instead_of_type(kind: &str) -> &'static str {
    match kind {
        "jdbc" | "postgres" | "mysql" => {
            "CREATE TABLE t WITH ('connector' = 'postgres', …) or 'mysql' takes its columns from the database, and CREATE MIRROR copies many tables"
        }
        "paimon" | "hudi" | "fluss" | "table-store" => {
            "the table formats are Iceberg and Delta Lake: write 'type' = 'iceberg' or 'type' = 'delta-catalog'"
        }
        _ => {
            "the types are 'iceberg', 'delta-catalog' and 'generic_in_memory'; declare other tables by CREATE TABLE, and share them with INCLUDE 'tables.sql'"
        }
    }
}

impl CreateCatalog {
    pub fn connector(&self) -> Option<&str> {
        self.options.get(CONNECTOR.name).map(|option| option.text.as_str())
    }

    /// False if the catalog knows only those tables of `database` that the text declares.
    pub fn finds_tables(&self, database: &str) -> bool {
        self.connector() != Some("delta")
            || self.options.contains_key("warehouse")
            || self.locations.contains_key(database)
    }

    /// The entry of `table` in `database`, whose name is at `span`.
    pub fn entry(&self, text: Text, database: &str, table: &str, span: Span) -> CatalogEntry {
        let mut options = self.options.clone();
        let place = text.excerpt(span);
        let option = |name: &str, text: String| {
            (name.to_owned(), OptionText { text, places: Some((place.clone(), place.clone())) })
        };
        let below = |directory: &str, name: &str| format!("{}/{name}", directory.trim_end_matches('/'));
        let location = self.locations.get(database).map(|directory| below(directory, table));
        if self.connector() == Some("delta") {
            let in_warehouse =
                options.remove("warehouse").map(|warehouse| below(&below(&warehouse.text, database), table));
            options.extend(location.or(in_warehouse).map(|path| option("path", path)));
        } else {
            let namespace =
                self.base_namespace.as_ref().map_or(database.to_owned(), |base| format!("{base}.{database}"));
            options.extend([option("catalog-database", namespace), option("catalog-table", table.to_owned())]);
            options.extend(location.map(|path| option("location", path)));
        }
        CatalogEntry { options, takes_key: true, follows_drop: false, error: self.error.clone() }
    }
}
