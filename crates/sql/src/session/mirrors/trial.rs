//! Finds the tables of a mirror whose names, types or columns its target cannot take.
//!
//! Each connector knows its own rules, so the sink of a table is planned on trial. An error that remains when all names and types are
//! replaced by plain ones is a mistake in the definition, and is left to the planner, unless that definition has worked before.

use super::{Mirror, NAME_ADVICE, text_of};
use crate::session::Session;
use arrow::datatypes::DataType;
use highwater_connector::catalog::{CatalogTable, DescribedTable};
use highwater_connector::{CONNECTOR, Sink, SinkInput};
use highwater_core::error::{Error, ErrorKind, Result};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The advice for a table with a column whose name the target cannot take.
const COLUMN_ADVICE: &str = "rename the column, or leave the table out with '!' in 'table-name'";

/// The advice for a table with a column whose type the target lacks.
const TYPE_ADVICE: &str =
    "name the column in 'text-columns', change its type, or leave the table out with '!' in 'table-name'";

pub(super) struct Trial<'a> {
    mirror: &'a Mirror<'a>,
    /// Declares the sinks. None of them stays in it.
    session: Session<'a>,
}

impl<'a> Trial<'a> {
    pub fn new(mirror: &'a Mirror<'a>) -> Self {
        Trial { mirror, session: Session::with_reads(mirror.text, BTreeMap::new(), mirror.connectors) }
    }

    /// Gives an obstacle to each of `tables` that cannot be copied. The same definition `has_worked` if a checkpoint has it.
    pub fn check_tables(&mut self, tables: &mut [DescribedTable], has_worked: bool) {
        let mut unexplained = Vec::new();
        let mut is_any_accepted = false;
        for DescribedTable { table, obstacle, .. } in tables.iter_mut().filter(|table| table.obstacle.is_none()) {
            *obstacle = self.check_name(table).err();
            match obstacle.is_none().then(|| self.plan_sink(table)) {
                Some(Ok(_)) => is_any_accepted = true,
                Some(Err(error)) if error.kind() == ErrorKind::Invalid => match self.explain(table, &error) {
                    Some(explained) => *obstacle = Some(explained),
                    None => unexplained.push((obstacle, error)),
                },
                _ => {}
            }
        }
        // Such a table has lost a column that an option names, or is new and lacks it.
        if has_worked && is_any_accepted {
            for (obstacle, error) in unexplained {
                let advice = "change the table, or leave it out with '!' in 'table-name'";
                *obstacle =
                    Some(Error::invalid(format!("it does not fit the options of its copy: {error}")).help(advice));
            }
        }
    }

    /// Fails if the name of `table` cannot stand in an option.
    fn check_name(&self, table: &CatalogTable) -> Result<()> {
        if table.option_value.contains("${") {
            return Err(Error::invalid("its name would be read as a reference").help("rename it"));
        }
        self.mirror.with_names(table).map(drop)
    }

    /// The obstacle of `table`, if its names or its types cause the `error` of its sink.
    fn explain(&mut self, table: &CatalogTable, error: &Error) -> Option<Error> {
        let mut plain = self.with_plain_names(table);
        if self.plan_sink(&plain).is_ok() {
            let renamed = CatalogTable { schema: "s".to_owned(), name: "t".to_owned(), ..table.clone() };
            let remedy = if self.plan_sink(&renamed).is_ok() { NAME_ADVICE } else { COLUMN_ADVICE };
            let advice = error.advice().unwrap_or(remedy).to_owned();
            return Some(Error::invalid(format!("its copy cannot take a name: {error}")).help(advice));
        }
        let words = self.words_of_options();
        for column in plain.columns.iter_mut().filter(|column| !words.contains(&column.name.as_str())) {
            column.data_type = DataType::Int32;
            column.native_type = None;
        }
        self.plan_sink(&plain).ok()?;
        Some(Error::invalid(format!("its copy cannot take a type: {error}")).help(TYPE_ADVICE))
    }

    pub fn plan_sink(&mut self, table: &CatalogTable) -> Result<Arc<dyn Sink>> {
        let mirror = self.mirror;
        let name = mirror.declared_name(table, "into");
        self.session.create_table(mirror.declare(&name, table, mirror.copy_options(table)?)?, mirror.connectors)?;
        self.session.catalog.tables.remove(&name);
        let sink = self.session.definitions.remove(&name).expect("the table was just declared");
        let input = SinkInput {
            unique_key: sink.primary_key.clone(),
            ..SinkInput::new(Arc::clone(&sink.schema), !mirror.only_adds())
        };
        // A preview replaces the sinks of `connectors`, but has to leave out the same tables as a run.
        let connector = mirror.connectors.find(text_of(&mirror.into, CONNECTOR.name));
        connector.ok_or_else(|| Error::internal("the target has no connector"))?.sink(&sink, &input)
    }

    /// The words in the options after INTO, some of which may name columns.
    fn words_of_options(&self) -> Vec<&'a str> {
        let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
        let texts = self.mirror.into.iter().flat_map(|(name, option)| [name, &option.text]);
        texts.flat_map(|text| text.split(is_separator)).collect()
    }

    /// `table` under names that every connector takes. Columns that an option mentions keep theirs.
    fn with_plain_names(&self, table: &CatalogTable) -> CatalogTable {
        let words = self.words_of_options();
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
