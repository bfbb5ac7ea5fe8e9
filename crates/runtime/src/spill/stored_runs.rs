//! Scans the sorted runs of a checkpoint by their stored schemas, for readers that do not have the operator which wrote them.

use super::runs::{Run, Runs};
use super::table::Header;
use super::timers;
use highwater_checkpoint::spilled::{Fragment, SpilledState};
use highwater_checkpoint::sstable::{SsTable, SsTableRef};
use highwater_checkpoint::store::Store;
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::state::records::{Combine, Token, TokenRange};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Open SSTables by their paths. A reader of consecutive ranges keeps them, because they cache what they have read ahead.
pub type OpenTables = BTreeMap<String, Arc<SsTable>>;

/// Approximate size of the records that are decoded at a time.
const SLICE_BYTES: u64 = 2 << 20;

/// Calls `consume` with consecutive slices of the tokens in `range`. A slice has all rows of its tokens. Timers are left out, because they
/// follow from the rows.
pub fn read_runs(
    store: &Store,
    spilled: &SpilledState,
    range: TokenRange,
    combine: Combine,
    open: &mut OpenTables,
    consume: &mut dyn FnMut(Delta) -> Result<()>,
) -> Result<()> {
    open.retain(|_, sstable| sstable.layout().range.last >= range.first);
    let mut tables = Vec::new();
    for table in &spilled.tables {
        if ![timers::EVENT_TIME, timers::PROCESSING_TIME].contains(&table.name.as_str()) {
            let runs = table.runs.iter().map(|run| open_run(store, run, range, open)).collect::<Result<_>>()?;
            let header = Header::parse(table)?;
            tables.push((header.coder()?, header, Runs { runs, combine }));
        }
    }
    let run_count: usize = tables.iter().map(|(.., runs)| runs.runs.len()).sum();
    let run_bytes = SLICE_BYTES / run_count.max(1) as u64;
    let mut next = Some(range.first);
    while let Some(first) = next {
        let last = tables.iter().map(|(.., runs)| runs.end_of_bytes(first, run_bytes)).min().unwrap_or(Token::MAX);
        let mut slice = Delta::new();
        for (coder, header, runs) in &tables {
            slice.extend(header.decode(coder, &runs.scan(TokenRange { first, last })?.without_tombstones())?);
        }
        consume(slice)?;
        next = last.checked_add(1);
    }
    Ok(())
}

fn open_run(
    store: &Store,
    fragments: &[Fragment<SsTableRef>],
    wanted: TokenRange,
    open: &mut OpenTables,
) -> Result<Run> {
    let mut run = Run::new();
    for fragment in fragments {
        if let Some(range) = fragment.range.intersect(wanted) {
            let path = &fragment.sstable.object.path;
            if !open.contains_key(path) {
                open.insert(path.clone(), Arc::new(SsTable::open(store, &fragment.sstable, false)?));
            }
            run.push(Fragment { sstable: Arc::clone(&open[path]), range });
        }
    }
    Ok(run)
}
