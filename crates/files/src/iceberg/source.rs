//! The source: the rows of a snapshot, and then the new rows or the changes of later ones.

mod listing;
mod name;
mod reader;
mod start;
mod transactions;

use super::metadata::Metadata;
use super::options::{PARTITION, STREAMING};
use super::schema::Field;
use super::table::{Address, Table};
use crate::file::file_split::END;
use crate::lake::changes::Output;
use crate::lake::pruning::Pruning;
use crate::lake::split::{DataFileSplit, ReadFile};
use crate::storage::budget::Budgets;
use arrow::datatypes::{self as arrow_types, Fields, SchemaRef};
use highwater_connector::probe::Probe;
use highwater_connector::{Context, Gives, Options, RowOrder, Source, Split, SplitStart};
use highwater_core::batch::from_arrow;
use highwater_core::error::Result;
use highwater_format::column_mapping::warn_not_inferred;
use highwater_format::ranges::ColumnRanges;
use listing::{Follow, Listing};
use name::SplitName;
use reader::Scan;
use start::Start;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// Maximum number of commits that one search for new splits reads. The first search after a restart reads all.
const COMMITS_MAX: usize = 1000;

/// The source that `table` describes.
pub(super) fn source(table: &highwater_connector::Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
    let options = &table.options;
    // The metadata defines how the table is partitioned; a declaration may repeat it.
    options.text(&PARTITION);
    let follow = options.flag(&STREAMING)?.then(|| Follow::of(options)).transpose()?;
    let scan = Scan::new(
        Address::of(options)?,
        Start::of(options, follow.is_some())?,
        Arc::new(table.schema.project(columns).map_err(from_arrow)?),
        follow.as_ref().is_some_and(|follow| follow.skips_deletes || follow.skips_overwrites),
    );
    Ok(Arc::new(IcebergSource {
        scan: Arc::new(scan),
        follow,
        pruning: Pruning::default(),
        budgets: Budgets::default(),
        resumed: false.into(),
        accept_gap: false.into(),
    }))
}

/// The columns of the table, for a definition that declares none.
pub(super) fn columns(options: &Options, context: &Context) -> Result<SchemaRef> {
    let table = Address::of(options)?.table(&context.clock);
    let metadata = table.existing(table.load()?)?;
    let schema =
        Start::of(options, options.flag(&STREAMING)?)?.schema(&metadata).map_err(|error| table.locate(error))?;
    let supported = |field: &Field| {
        field
            .to_arrow()
            .inspect_err(|_| warn_not_inferred(&field.name, &serde_json::json!(field.kind).to_string()))
            .ok()
    };
    let key: Option<Vec<&str>> =
        schema.identifier_field_ids.iter().map(|id| Some(schema.field(*id)?.name.as_str())).collect();
    let key = (highwater_connector::catalog::SAMPLED_KEY.to_owned(), key.unwrap_or_default().join("\n"));
    let fields: Fields = schema.fields.iter().filter_map(supported).collect();
    Ok(Arc::new(arrow_types::Schema::new_with_metadata(fields, [key])))
}

struct IcebergSource {
    scan: Arc<Scan>,
    follow: Option<Follow>,
    pruning: Pruning,
    budgets: Budgets,
    /// Set from a restart until the first search for snapshots.
    resumed: AtomicBool,
    accept_gap: AtomicBool,
}

impl IcebergSource {
    fn gives_changes(&self) -> bool {
        self.follow.as_ref().is_some_and(|follow| follow.reads_changes)
    }

    fn listing<'a>(&'a self, table: &'a Table, metadata: &'a Metadata) -> Listing<'a> {
        let accept_gap = self.accept_gap.load(Relaxed);
        Listing { scan: &self.scan, table, metadata, restriction: self.pruning.restriction(), accept_gap }
    }

    fn open_split(&self, start: &SplitStart, may_skip: bool, context: &Context) -> Result<Box<dyn Split>> {
        let name = SplitName::parse(&start.name)?;
        let file = name.file.as_ref().filter(|_| !(may_skip && self.pruning.skips(name.skipped)));
        let permit = self.budgets.permit(file.map_or(0, |file| file.size as u64));
        let path = file.map(|file| file.path.clone());
        let output = Output::new(self.gives_changes(), name.change.as_ref().is_some_and(|change| change.retracts));
        let scan = Arc::clone(&self.scan);
        let table = scan.address.table(&context.clock);
        let deletes = scan.hold_deletes(&name);
        let read: ReadFile = Box::new(move |ranges, consume| scan.read(&table, &name, &deletes, ranges, consume));
        let position = start.position.unwrap_or(0);
        Ok(Box::new(DataFileSplit::new(path.map(|path| (path, read)), output, position, permit, &context.clock)))
    }
}

impl Source for IcebergSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.scan.declared)
    }

    fn bounded(&self) -> bool {
        self.follow.is_none()
    }

    fn gives(&self) -> Gives {
        if self.gives_changes() { Gives::Changes } else { Gives::Rows }
    }

    fn skips_earlier_rows(&self) -> bool {
        self.gives_changes() && !self.scan.start.has_all_rows()
    }

    fn row_order(&self) -> RowOrder {
        RowOrder::Unordered
    }

    fn has_consecutive_splits(&self) -> bool {
        true
    }

    fn keeps_commits_whole(&self) -> bool {
        self.follow.as_ref().is_some_and(|follow| follow.keeps_commits_whole)
    }

    fn commit_of(&self, split: &str) -> Option<i64> {
        let name = SplitName::parse(split).ok().filter(|name| !name.is_divisible)?;
        name.transaction_end.or(name.position.snapshot_id)
    }

    fn restrict(&self, ranges: &ColumnRanges, is_recorded: bool) {
        self.pruning.restrict(ranges, is_recorded);
    }

    fn discovery_interval(&self) -> Option<Duration> {
        self.follow.as_ref().map(|follow| follow.interval)
    }

    fn relative_start(&self) -> Option<String> {
        self.scan.start.relative().map(str::to_owned)
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        let table = self.scan.address.table(&context.clock);
        let metadata = self.scan.accept(&table, table.load_with_retries()?, None)?;
        let is_divisible = !self.bounded() && !self.gives_changes();
        self.listing(&table, &metadata).first_splits(is_divisible).map_err(|error| table.locate(error))
    }

    fn discover(&self, known: &[String], context: &Context) -> Result<Vec<String>> {
        let (Some(follow), Some(newest)) = (&self.follow, known.last()) else { return Ok(Vec::new()) };
        let last = SplitName::parse(newest)?;
        let table = self.scan.address.table(&context.clock);
        let is_resumed = self.resumed.load(Relaxed);
        let metadata = self.scan.accept(
            &table,
            if is_resumed { table.load_with_retries()? } else { table.load()? },
            Some(&last.table),
        )?;
        let limit = if is_resumed { usize::MAX } else { COMMITS_MAX };
        let splits =
            self.listing(&table, &metadata).next_splits(follow, &last, limit).map_err(|error| table.locate(error))?;
        self.resumed.store(false, Relaxed);
        self.accept_gap.store(false, Relaxed);
        Ok(splits)
    }

    fn describe(&self, split: &str) -> Option<String> {
        Some(format!("file \"{}\"", SplitName::parse(split).ok()?.file?.path))
    }

    fn input(&self) -> Option<String> {
        Some(format!("the {}{}", self.scan.address.describe(), self.scan.start.describe()))
    }

    fn was_renamed(&self, splits: &[SplitStart], context: &Context) -> Result<bool> {
        let Some(read) = splits.first().and_then(|split| SplitName::parse(&split.name).ok()) else { return Ok(false) };
        let Some(metadata) = self.scan.address.table(&context.clock).load_with_retries()? else { return Ok(false) };
        let is_same_rows = self.follow.is_some()
            || self.scan.start.resolve(&metadata).is_ok_and(|(position, _)| position == read.position);
        Ok(metadata.table_uuid == read.table && is_same_rows)
    }

    fn obsolete(&self, known: &[String], _context: &Context) -> Result<Vec<usize>> {
        // the name of the last split has the position
        Ok((0..known.len()).collect())
    }

    fn resume(&self, mut splits: Vec<SplitStart>, accept_gap: bool, context: &Context) -> Result<Vec<SplitStart>> {
        self.resumed.store(true, Relaxed);
        self.accept_gap.store(accept_gap, Relaxed);
        let Some(first) = splits.first() else { return Ok(splits) };
        let table = self.scan.address.table(&context.clock);
        let metadata =
            self.scan.accept(&table, table.load_with_retries()?, Some(&SplitName::parse(&first.name)?.table))?;
        for split in splits.iter_mut().filter(|split| accept_gap && split.position != Some(END)) {
            if self.listing(&table, &metadata).leaves_out(&SplitName::parse(&split.name)?)? {
                split.position = Some(END);
            }
        }
        Ok(splits)
    }

    fn can_reread(&self, _split: &str) -> bool {
        true
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        splits.iter().map(|start| self.open_split(start, true, context)).collect()
    }

    fn reopen(&self, splits: &[SplitStart], _ends: &[u64], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        splits.iter().map(|start| self.open_split(start, false, context)).collect()
    }

    fn probe(&self, probe: &mut Probe) {
        self.scan.address.describe_in(probe);
        probe.require("load the table and its manifests", self.splits(probe.context));
    }
}
