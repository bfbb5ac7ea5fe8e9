//! Names in catalogs of Iceberg and Delta Lake.
//!
//! Such a table is an ordinary table of its connector, and is called `catalog.database.table` however the text writes it. Its first
//! use declares it, if no CREATE TABLE has. Nothing here contacts a catalog.

use super::table_names::{Role, TableName, dotted};
use crate::text::create_catalog::{CatalogEntry, CreateCatalog};
use crate::text::create_table::CreateTable;
use crate::text::dialect::normal;
use crate::text::option_hints::written_name;
use crate::text::place::Text;
use crate::text::tokens::is_words;
use crate::text::walk::walk_mut;
use crate::text::{Kind, Statement};
use highwater_core::error::{Error, Result};
use sqlparser::ast::{Ident, TableAlias, TableFactor, VisitorMut};
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// The catalogs of a text, and their tables that it has named so far.
#[derive(Debug, Default)]
pub(in crate::text) struct Lakes {
    pub(super) catalogs: BTreeMap<String, CreateCatalog>,
    /// The database of the last USE, if it is in one of the catalogs.
    pub(super) current: Option<Database>,
    /// True in Flink's dialect, where the names of databases and tables keep their capitals.
    keeps_case: bool,
    /// By full name: the last part of that name, and the entry.
    tables: BTreeMap<String, (Ident, CatalogEntry)>,
    /// The full names in DROP TABLE statements.
    pub(super) dropped: BTreeSet<String>,
}

#[derive(Debug, Clone)]
pub(super) struct Database {
    pub catalog: String,
    /// With `.` between its levels.
    pub name: String,
}

impl Database {
    pub fn full_name(&self) -> String {
        format!("{}.{}", self.catalog, self.name)
    }
}

impl Lakes {
    pub(super) fn new(keeps_case: bool) -> Lakes {
        Lakes { keeps_case, ..Lakes::default() }
    }

    pub(super) fn has_table(&self, full_name: &str) -> bool {
        self.tables.contains_key(full_name)
    }

    /// Forgets `catalog`, as a shell's user does to correct its options.
    pub(super) fn drop_catalog(&mut self, catalog: &str) {
        self.catalogs.remove(catalog);
        self.current.take_if(|current| current.catalog == catalog);
    }

    pub(super) fn has_tables_in(&self, catalog: &str) -> bool {
        self.tables.keys().any(|table| table.starts_with(&format!("{catalog}.")))
    }

    fn spelled(&self, name: &Ident) -> String {
        if self.keeps_case { name.value.clone() } else { normal(name) }
    }

    /// The database that `parts` name, if it is in one of the catalogs. No parts name the current one.
    pub(super) fn database(&self, parts: &[Ident]) -> Option<Database> {
        let (catalog, levels) = match parts {
            [] => return self.current.clone(),
            [_] => (self.current.as_ref()?.catalog.clone(), parts),
            [catalog, levels @ ..] => (normal(catalog), levels),
        };
        let name = Vec::from_iter(levels.iter().map(|level| self.spelled(level))).join(".");
        self.catalogs.contains_key(&catalog).then_some(Database { catalog, name })
    }

    /// True if `statement`, which creates or drops something in `database`, means a table of the lake. Views, temporary tables and tables
    /// with a connector or a catalog of their own exist only in the text.
    pub(super) fn is_stored(&self, statement: &[TokenWithSpan], database: &Database) -> bool {
        let connector = self.catalogs[&database.catalog].connector();
        let is_elsewhere = |own: &str| {
            Some(own) != connector || ["uri", "warehouse"].iter().any(|name| option_in(statement, name).is_some())
        };
        is_words(&statement[1..], &["TABLE"]) && !option_in(statement, "connector").is_some_and(is_elsewhere)
    }

    /// Replaces `name`, which is that of a table in `database`, by its full name. Returns the table's declaration if it needs one.
    pub(super) fn resolve(
        &mut self,
        text: Text,
        statement: &mut Vec<TokenWithSpan>,
        name: &TableName,
        database: &Database,
    ) -> Option<Statement> {
        let last = name.parts.last()?;
        let table = self.spelled(last);
        let full_name = format!("{}.{table}", database.full_name());
        let span = name.parts[0].span.union(&last.span);
        statement.splice(name.at.clone(), [TokenWithSpan::new(Token::make_word(&full_name, Some('"')), span)]);
        if name.role == Role::Dropped {
            self.dropped.insert(full_name);
            return None;
        }
        if name.role == Role::Created {
            add_missing_with(statement);
        }
        if self.has_table(&full_name) {
            return None;
        }
        let catalog = &self.catalogs[&database.catalog];
        let mut entry = catalog.entry(text, &database.name, &table, span);
        entry.follows_drop = self.dropped.contains(&full_name);
        if name.role != Role::Created && !catalog.finds_tables(&database.name) {
            let error = Error::invalid(format!("unknown table '{full_name}'"))
                .help("declare it with its 'table-path', or give the catalog a 'warehouse'");
            entry.error = Some(text.error_over(error, span));
        }
        self.tables.insert(full_name.clone(), (last.clone(), entry.clone()));
        let table =
            CreateTable { catalog: Some(entry), ..CreateTable::new(Ident::with_quote_and_span('"', span, full_name)) };
        (name.role != Role::Created).then(|| Statement { start: span.start, kind: Kind::CreateTable(Box::new(table)) })
    }

    /// Shortens `database.table.column` to `table.column`. `names` are those that `statement` had before they were resolved.
    pub(super) fn shorten_columns(
        &self,
        text: Text,
        statement: &mut Vec<TokenWithSpan>,
        names: &[TableName],
    ) -> Result<()> {
        let mut databases: BTreeMap<String, BTreeSet<Option<String>>> = BTreeMap::new();
        for (table, qualifiers) in
            names.iter().filter(|name| name.role == Role::Read).filter_map(|name| name.parts.split_last())
        {
            databases
                .entry(normal(table))
                .or_default()
                .insert(self.database(qualifiers).map(|found| found.full_name()));
        }
        let mut place = 0;
        while place < statement.len() {
            let parts = dotted(&statement[place..]);
            let mut length = (2 * parts.len()).saturating_sub(1).max(1);
            for table in 1..parts.len().saturating_sub(1) {
                let Some(found) = databases.get(&normal(&parts[table])) else { continue };
                if found.len() > 1 {
                    let error =
                        Error::invalid(format!("this query reads several tables called '{}'", parts[table].value));
                    return Err(text.error_over(
                        error.help("give each an alias, and qualify its columns with that"),
                        parts[table].span,
                    ));
                }
                let written: String =
                    parts[..table].iter().map(|part| format!(".{}", part.value.to_lowercase())).collect();
                if found.iter().flatten().any(|database| format!(".{}", database.to_lowercase()).ends_with(&written)) {
                    statement.drain(place..place + 2 * table);
                    length -= 2 * table;
                    break;
                }
            }
            place += length;
        }
        Ok(())
    }

    /// Gives the table that `statement` creates its entry, and each table that it reads its own name as an alias.
    pub fn annotate(&self, statement: &mut Kind) {
        let query = match statement {
            Kind::CreateTable(table) => {
                table.catalog = self.tables.get(&normal(&table.name)).map(|(_, entry)| entry.clone());
                table.query.as_mut()
            }
            Kind::CreateView(view) => Some(&mut view.query),
            Kind::Insert(insert) | Kind::Explain(insert) => Some(&mut insert.query),
            _ => None,
        };
        if let Some(query) = query.filter(|_| !self.tables.is_empty()) {
            let _ = walk_mut(&mut **query, &mut Aliases(self));
        }
    }
}

struct Aliases<'a>(&'a Lakes);

impl VisitorMut for Aliases<'_> {
    type Break = ();

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        // A hint OPTIONS has renamed its table in lower case, and may have made the full name its alias.
        if let TableFactor::Table { name, alias, .. } = factor
            && let Some(called) = alias.as_ref().map(|alias| &alias.name).or_else(|| name.0.last()?.as_ident())
            && let Some((_, (own, _))) = self
                .0
                .tables
                .iter()
                .find(|(full, _)| **full == called.value || full.to_lowercase() == written_name(&called.value))
        {
            let name = Ident { span: called.span, ..own.clone() };
            *alias = Some(TableAlias { explicit: true, name, columns: Vec::new(), at: None });
        }
        ControlFlow::Continue(())
    }
}

/// Gives each table of a catalog that catalog's options. It comes after LIKE and ALTER TABLE, which see only a table's own.
pub(in crate::text) fn complete_options(statements: &mut [Statement]) {
    for statement in statements {
        let Kind::CreateTable(table) = &mut statement.kind else { continue };
        let Some(entry) = &table.catalog else { continue };
        entry.complete(&mut table.options);
        if let Some(error) = entry.error.clone() {
            statement.kind = Kind::Wrong(error, Some(normal(&table.name)));
        }
    }
}

/// The value of the option `name` in a CREATE statement.
pub(super) fn option_in<'a>(statement: &'a [TokenWithSpan], name: &str) -> Option<&'a str> {
    let text = |token: &'a TokenWithSpan| match &token.token {
        Token::SingleQuotedString(text) => Some(text.as_str()),
        Token::Word(word) => Some(word.value.as_str()),
        _ => None,
    };
    let rest = Some(&statement[place_of_options(statement)..]).filter(|rest| is_words(rest, &["WITH"]))?;
    let mut options = rest.windows(3).take_while(|option| option[0].token != Token::RParen);
    text(&options.find(|option| text(&option[0]) == Some(name) && option[1].token == Token::Eq)?[2])
}

/// The index at which a CREATE statement has its WITH, or would have it.
fn place_of_options(statement: &[TokenWithSpan]) -> usize {
    let mut depth = 0_usize;
    for (place, token) in statement.iter().enumerate() {
        match token.token {
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.saturating_sub(1),
            _ if depth == 0 && ["WITH", "AS", "LIKE"].iter().any(|word| is_words(&statement[place..], &[*word])) => {
                return place;
            }
            _ => {}
        }
    }
    statement.len()
}

/// Adds `WITH ()` to a CREATE TABLE without options, which only the table of a catalog may be.
fn add_missing_with(statement: &mut Vec<TokenWithSpan>) {
    let place = place_of_options(statement);
    if !is_words(&statement[place..], &["WITH"]) {
        let span = statement[place - 1].span;
        let empty = [Token::make_keyword("WITH"), Token::LParen, Token::RParen];
        statement.splice(place..place, empty.map(|token| TokenWithSpan::new(token, span)));
    }
}
