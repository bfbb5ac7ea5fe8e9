//! Reads the current rows of several tables in one exported snapshot. That needs neither a slot nor a publication.

use super::PostgresSource;
use crate::cdc::{Feed, FeedSplit, SNAPSHOT, fill};
use crate::postgres::catalog::{Relation, SourceTable};
use crate::postgres::snapshot::{BEGIN, Connections, Scan};
use highwater_connector::log::TableScan;
use highwater_connector::{Context, Split, SplitStart};
use highwater_core::error::Result;
use std::sync::{Arc, Mutex};

impl PostgresSource {
    /// Opens a split for each of `tables`, which are in the database of this table.
    pub(super) fn scan_in_one_snapshot(&self, tables: &[TableScan], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        let mut exporter = self.connected(context, |client| Relation::describe(client, &self.table)?.connect())?;
        let [id] = exporter.query(&format!("{BEGIN}; SELECT pg_export_snapshot()"))?;
        let exporter = Arc::new(Mutex::new(exporter));
        let split = SplitStart::whole(format!("{SNAPSHOT} id={id}"));
        let mut splits = Vec::new();
        for TableScan { source, extra_columns } in tables {
            let Some(source) = source.log().and_then(|log| log.source.downcast_ref::<PostgresSource>()) else {
                return Ok(Vec::new());
            };
            let layout = source.table.layout.for_scan(extra_columns);
            let table = SourceTable { layout: layout.clone(), ..SourceTable::clone(&source.table) };
            let relation = source.connected(context, |client| Relation::describe(client, &table))?;
            let start = split.clone();
            let exporter = Arc::clone(&exporter);
            let read = move |feed: &mut Feed| {
                let scan = Scan::open(&table, &relation, Connections::default(), &start, true, true)?;
                // the snapshot has to live until the last table has imported it
                drop(exporter);
                scan.read(feed).map(drop)
            };
            splits.push(FeedSplit::open(&split, &source.place()?, &layout, context, |feed| fill(feed, read))?);
        }
        Ok(splits)
    }
}
