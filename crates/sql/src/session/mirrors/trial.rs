//! Finds the tables of a mirror whose names, or whose columns' names, its target cannot take.
//!
//! Each connector knows its own rules, so the sink of a table is planned on trial. An error that remains when all names are replaced by plain
//! ones is a mistake in the definition, and is left to the planner.

use super::{Mirror, NAME_ADVICE, text_of};
use crate::session::Session;
use highwater_connector::catalog::CatalogTable;
use highwater_connector::{CONNECTOR, SinkInput};
use highwater_core::error::{Error, ErrorKind, Result};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The advice for a table with a column whose name the target cannot take.
const COLUMN_ADVICE: &str = "rename the column, or leave the table out with '!' in 'table-name'";

pub(super) struct Trial<'a> {
    mirror: &'a Mirror<'a>,
    /// Declares the sinks. None of them stays in it.
    session: Session<'a>,
}

impl<'a> Trial<'a> {
    pub fn new(mirror: &'a Mirror<'a>) -> Self {
        Trial { mirror, session: Session::with_reads(mirror.text, BTreeMap::new(), mirror.connectors) }
    }

    /// Fails if `table` cannot be read or copied because of a name.
    pub fn check_names(&mut self, table: &CatalogTable) -> Result<()> {
        if table.option_value.contains("${") {
            return Err(Error::invalid("its name would be read as a reference").help("rename it"));
        }
        self.mirror.with_names(table)?;
        match self.plan_sink(table) {
            Err(error)
                if error.kind() == ErrorKind::Invalid && self.plan_sink(&self.with_plain_names(table)).is_ok() =>
            {
                let renamed = CatalogTable { schema: "s".to_owned(), name: "t".to_owned(), ..table.clone() };
                let remedy = if self.plan_sink(&renamed).is_ok() { NAME_ADVICE } else { COLUMN_ADVICE };
                let advice = error.advice().unwrap_or(remedy).to_owned();
                Err(Error::invalid(format!("its copy cannot take a name: {error}")).help(advice))
            }
            _ => Ok(()),
        }
    }

    fn plan_sink(&mut self, table: &CatalogTable) -> Result<()> {
        let mirror = self.mirror;
        let name = mirror.declared_name(table, "into");
        self.session.create_table(mirror.declare(&name, table, mirror.copy_options(table)?)?, mirror.connectors)?;
        self.session.catalog.tables.remove(&name);
        let sink = self.session.definitions.remove(&name).expect("the table was just declared");
        let input = SinkInput {
            schema: Arc::clone(&sink.schema),
            updating: !mirror.only_adds(),
            unique_key: sink.primary_key.clone(),
        };
        // A preview replaces the sinks of `connectors`, but has to leave out the same tables as a run.
        let connector = mirror.connectors.find(text_of(&mirror.into, CONNECTOR.name));
        connector.map_or(Ok(()), |connector| connector.sink(&sink, &input).map(drop))
    }

    /// `table` under names that every connector takes. Columns that an option mentions keep theirs.
    fn with_plain_names(&self, table: &CatalogTable) -> CatalogTable {
        let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
        let texts = self.mirror.into.iter().flat_map(|(name, option)| [name, &option.text]);
        let words = Vec::from_iter(texts.flat_map(|text| text.split(is_separator)));
        let mut plain = CatalogTable { schema: "s".to_owned(), name: "t".to_owned(), ..table.clone() };
        for (index, column) in plain.columns.iter_mut().enumerate() {
            if words.contains(&column.name.as_str()) {
                continue;
            }
            let name = format!("plain_{index}");
            if let Some(place) = table.key.iter().position(|key| *key == column.name) {
                plain.key[place].clone_from(&name);
            }
            column.name = name;
        }
        plain
    }
}
