//! What differs in a mirror of topics: its tables get their columns from their records, and may have those of metadata beside them.

use super::{Mirror, OptionTexts, patterns, text_of};
use crate::text::create_table::{ColumnKind, CreateTable};
use highwater_connector::catalog::{Catalog, DescribedTable, KnownTable};
use highwater_connector::schema_change::{ColumnSchema, TableSchema};
use highwater_connector::{CONNECTOR, MetadataSpec, find_metadata};
use highwater_core::error::{Error, Result};
use highwater_plan::Choices;
use std::collections::BTreeMap;

/// The option after FROM that names the metadata which the copies get as columns.
pub(super) const METADATA_COLUMNS: &str = "metadata-columns";

/// True if these `options` are those of a table in Kafka.
pub(crate) fn is_of_topics(options: &OptionTexts) -> bool {
    matches!(text_of(options, CONNECTOR.name), "kafka" | "upsert-kafka")
}

fn column_name(metadata: &MetadataSpec) -> String {
    format!("_{}", metadata.name.replace(['.', '-'], "_"))
}

impl Mirror<'_> {
    /// The metadata that [`METADATA_COLUMNS`] names.
    fn metadata(&self) -> Result<Vec<&'static MetadataSpec>> {
        let connector = text_of(&self.from, CONNECTOR.name);
        let known = self.connectors.find(connector).map_or(&[][..], |connector| connector.spec().metadata);
        let names = patterns::list(text_of(&self.statement.from, METADATA_COLUMNS));
        names.map(|name| find_metadata(known, connector, name)).collect()
    }

    /// Tells `catalog` the definitions that its topics have been copied with.
    pub(super) fn recall_topics(&self, catalog: &dyn Catalog, choices: &Choices) -> Result<()> {
        if is_of_topics(&self.into) {
            return Err(Error::invalid("a mirror does not copy topics into topics")
                .help("read them with 'topic-pattern', and let the METADATA column 'topic' of a sink route the rows"));
        }
        let prefix = format!("{}_from_", self.name());
        let own = choices.known_tables.iter().filter(|(name, _)| name.starts_with(&prefix));
        let without_metadata = |(_, known): (_, &KnownTable)| {
            let mut known = known.clone();
            known.schema.columns.retain(|column| column.id.is_some());
            known
        };
        catalog.remember(own.map(without_metadata).filter(|known| !known.schema.options.is_empty()).collect())
    }

    /// Notes the definitions of `topics` among the `known` ones, and gives them the columns of their metadata.
    pub(super) fn complete_topics(
        &self,
        topics: &mut [DescribedTable],
        known: &mut BTreeMap<String, TableSchema>,
    ) -> Result<()> {
        let metadata = self.metadata()?;
        for DescribedTable { table, schema, .. } in topics.iter_mut().filter(|topic| topic.obstacle.is_none()) {
            known.entry(self.declared_name(table, "from")).or_insert_with(|| schema.clone());
            schema.columns.extend(
                metadata.iter().map(|spec| ColumnSchema::inferred(None, &column_name(spec), (spec.data_type)())),
            );
            *table = schema.as_table((table.schema.clone(), table.name.clone()), &table.option_value);
        }
        Ok(())
    }

    /// Marks the columns of `source`, which reads a topic, as inferred ones or as metadata.
    pub(super) fn mark_columns(&self, source: &mut CreateTable) -> Result<()> {
        let metadata = self.metadata()?;
        for column in &mut source.columns {
            let spec = metadata.iter().find(|spec| column_name(spec) == column.name.value);
            column.is_inferred = spec.is_none();
            if let (Some(spec), ColumnKind::Physical { data_type, .. }) = (spec, &column.kind) {
                let (data_type, name, at) = (data_type.clone(), spec.name.to_owned(), self.statement.name.span.start);
                column.kind = ColumnKind::Metadata { data_type, nullable: true, name, is_virtual: true, at };
            }
        }
        Ok(())
    }
}
