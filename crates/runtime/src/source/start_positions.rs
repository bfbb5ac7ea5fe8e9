//! Keeps a [relative start](highwater_connector::Source::relative_start), such as `latest-offset`, from being chosen twice.
//!
//! Worker 0 stores the first splits of such a table before it assigns them. Until a checkpoint has the table, later runs resume these.

use highwater_checkpoint::log::Log;
use highwater_checkpoint::manifest::SplitState;
use highwater_checkpoint::starts::StartRecord;
use highwater_checkpoint::store::Store;
use highwater_connector::{Context, SplitStart};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Rewind, Watermark};
use highwater_plan::SourceStep;
use highwater_start::beginning::Beginning;
use std::collections::BTreeMap;
use tracing::info;

/// The tables with a relative start that the restored checkpoint does not have.
#[derive(Default)]
pub struct StartPositions {
    /// The splits that an earlier run has chosen.
    resumed: BTreeMap<String, Vec<SplitState>>,
    /// The records of the tables whose splits this run chooses.
    unwritten: BTreeMap<String, StartRecord>,
}

impl StartPositions {
    /// Reads the stored positions of the `new` tables, and lets their sources check them like those of a checkpoint.
    pub fn load<'a>(
        new: impl Iterator<Item = &'a SourceStep>,
        store: &Store,
        rewind: Option<Rewind>,
        accept_gap: bool,
        context: &Context,
    ) -> Result<Self> {
        let mut positions = StartPositions::default();
        let relative: Vec<_> = new.filter_map(|step| Some((step, step.source.relative_start()?))).collect();
        if relative.is_empty() {
            return Ok(positions);
        }
        let log = Log::read(store)?;
        let rewind = rewind.map(|rewind| rewind.to_string()).unwrap_or_default();
        for (step, options) in relative {
            let table = step.table.clone();
            let within = |error: Error| error.within(format!("table \"{table}\""));
            let record = StartRecord::new(&log, &[&table, &step.source.input().unwrap_or_default(), &options, &rewind]);
            let Some(names) = record.read(store).map_err(within)? else {
                positions.unwritten.insert(table, record);
                continue;
            };
            info!(table, "resumes from the start position that an earlier run has chosen");
            let mut starts = Vec::from_iter(names.into_iter().map(SplitStart::whole));
            step.source.end_excluded(&mut starts).map_err(within)?;
            let starts = step.source.resume(starts, accept_gap, context).map_err(within)?;
            let unread = |(number, start)| SplitState { number, start, watermark: Watermark::NONE, idle: false };
            positions.resumed.insert(table, (0..).zip(starts).map(unread).collect());
        }
        Ok(positions)
    }

    /// The positions from which `table` is resumed: those of `beginning`, or those that an earlier run has chosen. `None` if this run chooses.
    pub fn resumed_splits<'a>(&'a self, beginning: &'a Beginning, table: &str) -> Option<&'a [SplitState]> {
        beginning.splits(table).or_else(|| self.resumed.get(table).map(Vec::as_slice))
    }

    /// Stores the first `splits` of `table`, if its start is relative.
    pub fn record(&self, store: &Store, table: &str, splits: &[String]) -> Result<()> {
        self.unwritten.get(table).map_or(Ok(()), |record| record.write(store, splits))
    }
}
