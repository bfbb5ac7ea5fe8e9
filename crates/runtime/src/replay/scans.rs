//! Reads the tables that a diff needs, and that neither state nor recorded epochs provide.
//!
//! Each table is read once into a temporary file, so both definitions get the same rows while its writers go on. Nothing is reserved,
//! acknowledged or committed in the external system.

mod file;

use crate::source::bootstrap::Backlog;
use arrow::datatypes::{Fields, Schema};
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use file::{ScanWriter, ScannedSource};
use highwater_connector::log::TableScan;
use highwater_connector::{Context, Phase, Polled, RowOrder, Source, Split, SplitStart};
use highwater_core::batch::{BATCH_ROWS, from_arrow};
use highwater_core::error::{ErrorKind, Result};
use highwater_core::time::PollInterval;
use highwater_plan::{Plan, SourceStep};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The limit for the records of a new topic or file. A database table is read in full.
const RECORDS_MAX: u64 = 1_000_000;

/// The reason why a table is scanned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScanReason {
    /// The pipeline has not read this input. Only the new definition gets it.
    NewInput,
    /// The new definition's options ask for a snapshot, or the old one reads a dropped column. Only the new definition gets it.
    Resynchronization,
    /// The state lacks a column, or the table is joined with a scanned one. The snapshot replaces the stored rows in both definitions.
    SharedSnapshot,
}

/// The columns that a definition reads of each database table, as schemas in Arrow's stream format.
#[derive(Default, Serialize, Deserialize)]
pub struct ReadColumns(BTreeMap<String, Vec<u8>>);

impl ReadColumns {
    /// The columns that `plan` reads, without the times of changes, which a snapshot does not have.
    pub fn of(plan: &Plan) -> Result<Self> {
        let mut tables = BTreeMap::new();
        for (_, step) in plan.sources().filter(|(_, step)| step.source.log().is_some()) {
            let times = step.source.change_time_columns();
            let schema = step.source.schema();
            let stored = schema.fields().iter().enumerate().filter(|(column, _)| !times.contains(column));
            let fields: Fields = stored.map(|(_, field)| field.as_ref().clone().with_nullable(true)).collect();
            let bytes = StreamWriter::try_new(Vec::new(), &Schema::new(fields)).and_then(StreamWriter::into_inner);
            tables.insert(step.table.clone(), bytes.map_err(from_arrow)?);
        }
        Ok(ReadColumns(tables))
    }

    /// The columns of the table of `step` that `step` itself does not read.
    fn unread_by(&self, step: &SourceStep) -> Result<Fields> {
        let Some(bytes) = self.0.get(&step.table) else { return Ok(Fields::empty()) };
        let schema = StreamReader::try_new(bytes.as_slice(), None).map_err(from_arrow)?.schema();
        let read = step.source.schema();
        Ok(schema.fields().iter().filter(|field| read.index_of(field.name()).is_err()).cloned().collect())
    }
}

/// The tables that were scanned for a diff.
#[derive(Default, Serialize, Deserialize)]
pub struct Scans {
    pub(super) tables: BTreeMap<String, Scan>,
    /// Sentences for the user about what was read, and what was not.
    pub notes: Vec<String>,
}

/// The rows of one table.
#[derive(Serialize, Deserialize)]
pub(super) struct Scan {
    pub reason: ScanReason,
    pub rows: u64,
    path: PathBuf,
}

impl Scan {
    /// A source that behaves like `source`, but whose only split has the scanned rows.
    pub(super) fn in_place_of(&self, source: &Arc<dyn Source>) -> Arc<dyn Source> {
        Arc::new(ScannedSource { source: Arc::clone(source), path: self.path.clone() })
    }
}

impl Scans {
    /// Reads the `needed` tables of `plan`, the new definition, into `folder`. Shared snapshots also get the `old_columns`.
    pub fn read(
        plan: &Plan,
        needed: &BTreeMap<String, ScanReason>,
        old_columns: &ReadColumns,
        folder: &Path,
        context: &Context,
    ) -> Result<Scans> {
        let mut scanner = Scanner { scans: Scans::default(), old_columns, folder, context };
        let mut databases: BTreeMap<String, Vec<(&SourceStep, ScanReason)>> = BTreeMap::new();
        let joined = joined_tables(plan, needed);
        for (_, step) in plan.sources() {
            let shared = joined.contains(step.table.as_str()).then_some(ScanReason::SharedSnapshot);
            let Some(reason) = needed.get(&step.table).copied().or(shared) else { continue };
            match step.source.log() {
                Some(_) if step.source.skips_earlier_rows() => scanner.skip(step, "its startup mode takes no snapshot"),
                Some(log) => databases.entry(log.name).or_default().push((step, reason)),
                None => {
                    scanner.read_backlog(step).map_err(|error| error.within(format!("table \"{}\"", step.table)))?
                }
            }
        }
        databases.into_values().try_for_each(|tables| scanner.read_database(tables))?;
        Ok(scanner.scans)
    }

    /// True if the old definition gets some of the rows, too.
    pub fn has_shared_snapshot(&self) -> bool {
        self.tables.values().any(|scan| scan.reason == ScanReason::SharedSnapshot)
    }

    /// True if `table` was scanned.
    pub fn contains(&self, table: &str) -> bool {
        self.tables.contains_key(table)
    }
}

/// The keyed tables that feed the same view or sink as a `needed` table of their database. Their stored rows are older than its
/// snapshot, so a join with those could show rows that the database never had.
fn joined_tables<'a>(plan: &'a Plan, needed: &BTreeMap<String, ScanReason>) -> BTreeSet<&'a str> {
    let database =
        |step: &SourceStep| step.source.log().filter(|_| !step.source.skips_earlier_rows()).map(|log| log.name);
    let mut joined = BTreeSet::new();
    for output in plan.outputs() {
        let sources = plan.sources_of(output);
        let read = || plan.sources().filter(|(id, _)| sources.contains(id)).map(|(_, step)| step);
        let scanned: Vec<String> =
            read().filter(|step| needed.contains_key(&step.table)).filter_map(database).collect();
        let keyed = read().filter(|step| step.source.gives().newest(&step.key));
        let of_same_database = keyed.filter(|step| database(step).is_some_and(|name| scanned.contains(&name)));
        joined.extend(of_same_database.map(|step| step.table.as_str()));
    }
    joined
}

struct Scanner<'a> {
    scans: Scans,
    old_columns: &'a ReadColumns,
    folder: &'a Path,
    context: &'a Context,
}

impl Scanner<'_> {
    fn skip(&mut self, step: &SourceStep, why: &str) {
        self.scans.notes.push(format!("the rows of table \"{}\" were not compared: {why}", step.table));
    }

    /// Reads `tables`, which are in the same database, in one snapshot.
    fn read_database(&mut self, mut tables: Vec<(&SourceStep, ScanReason)>) -> Result<()> {
        let mut requests = Vec::new();
        for &mut (step, ref mut reason) in &mut tables {
            let mut request = TableScan { source: step.source.as_ref(), extra_columns: Fields::empty() };
            if *reason == ScanReason::SharedSnapshot {
                match self.readable_old_columns(step)? {
                    Some(columns) => request.extra_columns = columns,
                    None => *reason = ScanReason::Resynchronization,
                }
            }
            requests.push(request);
        }
        let mut splits = requests[0].source.scan_together(&requests, self.context)?.into_iter();
        for (step, reason) in tables {
            let Some(split) = splits.next() else {
                self.skip(step, "its connector cannot take a snapshot without side effects");
                continue;
            };
            let mut writer = self.writer();
            self.copy(step, vec![split], &mut writer)?;
            self.finish(step, reason, writer)?;
        }
        Ok(())
    }

    /// The columns that only the old definition reads of the table of `step`. None if the database no longer has all of them.
    fn readable_old_columns(&self, step: &SourceStep) -> Result<Option<Fields>> {
        let columns = self.old_columns.unread_by(step)?;
        if columns.is_empty() {
            return Ok(Some(columns));
        }
        let trial = TableScan { source: step.source.as_ref(), extra_columns: columns.clone() };
        match step.source.scan_together(&[trial], self.context) {
            Err(error) if error.kind() == ErrorKind::Invalid => Ok(None),
            opened => opened.map(|_| Some(columns)),
        }
    }

    /// Reads the records that a table without a transaction log has now, from the position that its options specify.
    fn read_backlog(&mut self, step: &SourceStep) -> Result<()> {
        let source = &step.source;
        if source.input().is_none() && !source.bounded() {
            self.skip(step, "it has rows only while a pipeline runs");
            return Ok(());
        }
        let mut names = match source.splits(self.context) {
            // a submission may succeed all the same, for example by creating the topic
            Err(error) if error.kind() == ErrorKind::Invalid => {
                self.skip(step, &error.to_string());
                return Ok(());
            }
            names => names?,
        };
        names.retain(|name| source.phase(name) != Phase::AfterSnapshot);
        if names.iter().any(|name| source.phase(name) == Phase::Any && !source.can_reread(name)) {
            self.skip(step, "its input cannot be read twice");
            return Ok(());
        }
        let starts: Vec<SplitStart> = names.into_iter().map(SplitStart::whole).collect();
        let in_sequence = source.has_consecutive_splits() || step.row_order() != RowOrder::WithinSplits;
        let mut writer = self.writer();
        for starts in starts.chunks(if in_sequence { 1 } else { usize::MAX }) {
            let splits = match source.input() {
                Some(_) => source.open(starts, self.context)?,
                // a generator then ignores its rate
                None => source.reopen(starts, &vec![u64::MAX; starts.len()], self.context)?,
            };
            if !self.copy(step, splits, &mut writer)? {
                self.scans
                    .notes
                    .push(format!("only the first {} records of table \"{}\" were compared", writer.rows, step.table));
                break;
            }
        }
        self.finish(step, ScanReason::NewInput, writer)
    }

    fn writer(&self) -> ScanWriter {
        ScanWriter::new(self.folder.join(format!("scan-{}.arrows", self.scans.tables.len())))
    }

    /// Copies the rows that `splits` have now to `writer`. False if there are more than the limit, or an open transaction holds some back.
    fn copy(&self, step: &SourceStep, splits: Vec<Box<dyn Split>>, writer: &mut ScanWriter) -> Result<bool> {
        let clock = &self.context.clock;
        let is_snapshot = step.source.log().is_some();
        let mut open: Vec<_> = splits.into_iter().map(|split| (split, Backlog::Until(None))).collect();
        let mut last_rows = clock.monotonic();
        let mut is_stuck = false;
        while !open.is_empty() {
            if !is_snapshot && writer.rows >= RECORDS_MAX {
                return Ok(false);
            }
            let rows_before = writer.rows;
            for (split, backlog) in &mut open {
                let mut quiet_for = None;
                match split.poll(BATCH_ROWS)? {
                    Polled::Rows { rows, .. } => {
                        writer.write(&rows, split.take_refused().len())?;
                        last_rows = clock.monotonic();
                    }
                    Polled::Pending => quiet_for = Some(clock.monotonic().saturating_sub(last_rows)),
                    Polled::Ended => *backlog = Backlog::Read,
                }
                if !is_snapshot && !step.source.bounded() {
                    *backlog = backlog.after_poll(split.as_ref(), &step.table, "", quiet_for);
                    is_stuck |= *backlog == Backlog::Read
                        && quiet_for.is_some()
                        && !split.caught_up()
                        && split.lag_rows() > Some(0);
                }
            }
            open.retain(|(_, backlog)| *backlog != Backlog::Read);
            if writer.rows == rows_before {
                clock.sleep(PollInterval::MIN);
            }
        }
        Ok(!is_stuck)
    }

    fn finish(&mut self, step: &SourceStep, reason: ScanReason, mut writer: ScanWriter) -> Result<()> {
        writer.finish()?;
        let ScanWriter { path, rows, bad_records, .. } = writer;
        let table = &step.table;
        let mut count = format!("{rows} row{}", if rows == 1 { "" } else { "s" });
        if bad_records > 0 {
            count += &format!("; bad records: {bad_records}");
        }
        self.scans.notes.push(match reason {
            ScanReason::NewInput => format!("the new definition read table \"{table}\" as it is now ({count})"),
            ScanReason::SharedSnapshot => format!("both definitions read the same new snapshot of table \"{table}\" ({count})"),
            ScanReason::Resynchronization => format!(
                "only the new definition read a new snapshot of table \"{table}\" ({count}), so changes since the checkpoint count as differences"
            ),
        });
        self.scans.tables.insert(table.clone(), Scan { reason, rows, path });
        Ok(())
    }
}
