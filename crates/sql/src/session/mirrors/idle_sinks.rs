//! Plans the sink of a query that is set aside. It reads a changelog that never has a row.
//!
//! Removing the sink would lose the records that it has not published yet, and with them the deletions among them.

use super::{TABLE_NAME, is_of_topics, text_of};
use crate::planner::Query;
use crate::session::Session;
use crate::text::Kind;
use crate::text::create_table::CreateTable;
use crate::text::statements::parse_generated;
use crate::text::written::written_name;
use highwater_connector::catalog::{CatalogColumn, CatalogTable, NO_CHANGES, NO_TABLE, TABLE_VERSION};
use highwater_core::error::{Error, Result};
use highwater_plan::Connectors;
use sqlparser::ast::Ident;

impl Session<'_> {
    /// True if table `name` can be corrected from the rows of the tables that its query reads through `mirror`, the mirror's index.
    /// Without a key it would get its rows twice, and the changes in between would be missing from a stream of events.
    pub fn can_be_idle(&self, name: &str, mirror: usize) -> bool {
        let (from, _) = &self.mirrors.origins[mirror];
        self.definitions.get(name).is_some_and(|table| !table.primary_key.is_empty())
            && !text_of(from, "scan.every-change").eq_ignore_ascii_case("true")
            && text_of(from, "scan.changes") != "inserts"
            && !is_of_topics(from)
    }

    /// The query that writes no rows to table `name`. Its source is one of `mirror`.
    pub fn idle_query(&mut self, name: &str, mirror: usize, connectors: &dyn Connectors) -> Result<Query> {
        let sink = self.definitions[name].written()?;
        let column = |index: &usize| CatalogColumn {
            name: format!("key_{index}"),
            data_type: sink.schema.field(*index).data_type().clone(),
            native_type: None,
        };
        let columns = Vec::from_iter(sink.primary_key.iter().map(column));
        let key = columns.iter().map(|column| column.name.clone()).collect();
        let keys =
            CatalogTable { schema: String::new(), name: String::new(), option_value: String::new(), columns, key };

        let (mut options, span) = self.mirrors.origins[mirror].clone();
        options.insert(TABLE_NAME.into(), NO_TABLE.into());
        options.insert(TABLE_VERSION.name.into(), NO_CHANGES.into());
        let source = format!("{}_from_nothing_for_{name}", self.mirrors.mirrors[mirror].name).replace('.', "_");
        let mut declared = CreateTable::new(Ident::with_quote_and_span('"', span, &source));
        declared.add_catalog_table(&keys)?;
        declared.options = options;
        self.create_table(declared, connectors)?;

        let value = |index| {
            if sink.primary_key.contains(&index) { format!("key_{index}") } else { format!("NULL AS value_{index}") }
        };
        let values = Vec::from_iter((0..sink.schema.fields().len()).map(value)).join(", ");
        let sql = format!("INSERT INTO {} SELECT {values} FROM {}", written_name(name), written_name(&source));
        match parse_generated(self.text, &sql, span)?.kind {
            Kind::Insert(insert) => self.insert(insert, 0),
            _ => Err(Error::internal("an INSERT was parsed as another statement")),
        }
    }
}
