//! The patterns that choose the tables and columns of a mirror.

use highwater_core::error::{Error, Result};
use regex::Regex;

/// `orders`, `sales.*` or `*.tmp_*`.
struct TablePattern {
    /// None for the tables that their name alone finds.
    schema: Option<Regex>,
    name: Regex,
}

impl TablePattern {
    fn parse(text: &str) -> Result<Self> {
        let (schema, name) = text.split_once('.').map_or((None, text), |(schema, name)| (Some(schema), name));
        Ok(TablePattern { schema: schema.map(wildcards).transpose()?, name: wildcards(name)? })
    }

    fn matches(&self, schema: &str, name: &str, is_visible: bool) -> bool {
        // A topic has no schema, so a dot in the pattern is one in its name.
        if let Some(before) = self.schema.as_ref().filter(|_| schema.is_empty()) {
            return name
                .match_indices('.')
                .any(|(at, _)| before.is_match(&name[..at]) && self.name.is_match(&name[at + 1..]));
        }
        self.schema.as_ref().map_or(is_visible, |pattern| pattern.is_match(schema)) && self.name.is_match(name)
    }
}

/// The patterns of `table-name`: `public.*; !public.tmp_*`.
pub(super) struct TablePatterns {
    included: Vec<TablePattern>,
    excluded: Vec<TablePattern>,
}

impl TablePatterns {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut patterns = TablePatterns { included: Vec::new(), excluded: Vec::new() };
        for pattern in list(text) {
            match pattern.strip_prefix('!') {
                Some(excluded) => patterns.excluded.push(TablePattern::parse(excluded.trim())?),
                None => patterns.included.push(TablePattern::parse(pattern)?),
            }
        }
        Ok(patterns)
    }

    /// True if they choose table `name` of `schema`. It `is_visible` if its name alone finds it.
    pub(super) fn matches(&self, schema: &str, name: &str, is_visible: bool) -> bool {
        let any = |patterns: &[TablePattern]| patterns.iter().any(|pattern| pattern.matches(schema, name, is_visible));
        any(&self.included) && !any(&self.excluded)
    }
}

/// `valid_to`, `orders.valid_to` or `sales.*.valid_*`. What is left out at its start may be anything.
pub(super) struct ColumnPattern {
    table: TablePattern,
    name: Regex,
}

impl ColumnPattern {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let (table, name) = text.rsplit_once('.').unwrap_or(("*", text));
        Ok(ColumnPattern { table: TablePattern::parse(table)?, name: wildcards(name)? })
    }

    pub(super) fn matches(&self, schema: &str, table: &str, column: &str) -> bool {
        self.table.matches(schema, table, true) && self.name.is_match(column)
    }
}

/// The patterns in `text`.
pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(';').map(str::trim).filter(|pattern| !pattern.is_empty())
}

fn wildcards(pattern: &str) -> Result<Regex> {
    let pieces: Vec<String> = pattern.split('*').map(regex::escape).collect();
    Regex::new(&format!("(?s)^{}$", pieces.join(".*"))).map_err(|error| Error::invalid(error.to_string()))
}
