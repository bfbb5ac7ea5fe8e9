//! Leaves out single records, and tells users how to ask for that (ADR 77).
//!
//! A record that is to be skipped is read in a batch of its own, which is then dropped, even if it cannot be decoded. It counts as a bad
//! record of its table. Runs, followers, backfills and replays all skip the records that the pipeline's log lists, so they agree.

use crate::context::local::Local;
use arrow::datatypes::SchemaRef;
use highwater_connector::bad::{Origin, Refused};
use highwater_connector::{Context, Polled, Source, Split, SplitStart};
use highwater_core::batch::Batch;
use highwater_core::error::{Cause, Error, Result};
use highwater_plan::SourceStep;
use highwater_start::repairs::{RecordId, has_stable_positions, split_digest};
use highwater_start::suspect::Skip;
use std::sync::Arc;
use tracing::warn;

/// `step` with a source that leaves out the skipped records, and whose splits know the positions of their rows.
pub(super) fn with_skips(mut step: SourceStep, local: &Local) -> SourceStep {
    // A run without checkpoints has no start that would put them into its log.
    let requested =
        local.origins.repairs.skips.iter().filter(|_| local.mode.restores_from().is_none()).map(RecordId::to_skip);
    let skips = local.beginning().skips.iter().cloned().chain(requested).filter(|skip| skip.table == step.table);
    let is_live = local.mode.recorded().is_none();
    step.source = Arc::new(SkippingSource { source: step.source, skips: skips.collect(), is_live });
    step
}

/// The name of the record at `position` of `split`, if a later run can skip it.
pub(crate) fn record_id(step: &SourceStep, split: &str, position: u64) -> Option<RecordId> {
    let source = step.source.as_ref();
    has_stable_positions(source, split).then(|| RecordId {
        table: step.table.clone(),
        split: split_digest(source, split),
        position,
    })
}

/// Adds the ways past the bad record to `error`, if that has its position in `split`.
pub(super) fn advise(error: Error, step: &SourceStep, split: &str, local: &Local) -> Error {
    let Some(position) = error.position() else { return error };
    let is_named = step.bad.on_bad.is_tolerant() || error.cause() == Some(Cause::UnfitValue);
    let by_option = (!is_named).then_some("'on_error' = 'dead_letter(t)' sets all bad records of a table aside");
    local.advise_skip(error, by_option, record_id(step, split, position))
}

struct SkippingSource {
    source: Arc<dyn Source>,
    skips: Vec<Skip>,
    /// False in a replay.
    is_live: bool,
}

impl Source for SkippingSource {
    fn wrapped(&self) -> Option<&dyn Source> {
        Some(self.source.as_ref())
    }

    fn schema(&self) -> SchemaRef {
        self.source.schema()
    }

    fn bounded(&self) -> bool {
        self.source.bounded()
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        self.source.splits(context)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        Ok(self.wrap(self.source.open(splits, context)?, splits))
    }

    fn reopen(&self, splits: &[SplitStart], ends: &[u64], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        Ok(self.wrap(self.source.reopen(splits, ends, context)?, splits))
    }
}

impl SkippingSource {
    /// Wraps the splits that were `opened` at `starts`.
    fn wrap(&self, opened: Vec<Box<dyn Split>>, starts: &[SplitStart]) -> Vec<Box<dyn Split>> {
        let wrap = |(split, start): (Box<dyn Split>, &SplitStart)| -> Box<dyn Split> {
            let pending = |skip: &Skip| {
                let is_crash = skip.split == start.id();
                let is_of_split = is_crash || skip.split == split_digest(self.source.as_ref(), start.id());
                is_of_split.then(|| Pending { position: skip.position, is_crash, reason: skip.reason.clone() })
            };
            let mut pending = Vec::from_iter(self.skips.iter().filter_map(pending));
            pending.sort_by_key(|skip| std::cmp::Reverse(skip.position));
            let schema = self.source.schema();
            let is_live = self.is_live;
            Box::new(SkippingSplit {
                split,
                schema,
                pending,
                is_isolating: false,
                polled: (0, 0),
                skipped: None,
                is_live,
            })
        };
        opened.into_iter().zip(starts).map(wrap).collect()
    }
}

/// A record that its split has not passed yet.
struct Pending {
    position: u64,
    /// True if it has crashed the process. `position` is then that of the split before it, which may be before a gap in the offsets.
    is_crash: bool,
    reason: String,
}

struct SkippingSplit {
    split: Box<dyn Split>,
    schema: SchemaRef,
    /// By descending position.
    pending: Vec<Pending>,
    /// True if the split has been asked to isolate a record.
    is_isolating: bool,
    /// The position before the last poll, and the number of rows that it gave.
    polled: (u64, usize),
    /// The record that the last poll left out.
    skipped: Option<Refused>,
    is_live: bool,
}

impl SkippingSplit {
    /// Polls so that the next pending record has a batch of its own.
    fn poll_up_to_skip(&mut self, rows_max: usize) -> Result<Polled> {
        let next = self.pending.last();
        let isolated = next.filter(|skip| !skip.is_crash).map(|skip| skip.position);
        let was_isolating = std::mem::replace(&mut self.is_isolating, isolated.is_some());
        let isolates = (was_isolating || self.is_isolating) && self.split.isolate(isolated);
        let is_row_by_row = next.is_some_and(|skip| skip.is_crash || !isolates);
        self.split.poll(if is_row_by_row { rows_max.min(1) } else { rows_max })
    }

    /// Makes the last poll, of `bytes` bytes, one whose only record is bad.
    fn leave_out(&mut self, refused: Refused, bytes: usize) -> Polled {
        if self.is_live {
            warn!("the record at {} is left out: {}", refused.origin.place, refused.reason);
        }
        // a waiting sender must not get an acknowledgement for its rows
        self.split.reject(&Error::data(refused.reason.as_str()));
        self.skipped = Some(refused);
        self.polled.1 = 0;
        Polled::Rows { rows: Batch::new_empty(Arc::clone(&self.schema)), bytes }
    }
}

impl Split for SkippingSplit {
    fn wrapped(&self) -> Option<&dyn Split> {
        Some(self.split.as_ref())
    }

    fn wrapped_mut(&mut self) -> Option<&mut dyn Split> {
        Some(self.split.as_mut())
    }

    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        let from = self.split.position();
        while self.pending.pop_if(|skip| skip.position < from).is_some() {}
        self.skipped = None;
        let polled = self.poll_up_to_skip(rows_max);
        self.polled = (from, if let Ok(Polled::Rows { rows, .. }) = &polled { rows.num_rows() } else { 0 });

        let Some(skip) = self.pending.last() else { return polled };
        let reason = skip.reason.clone();
        match polled {
            Ok(Polled::Rows { rows, bytes }) if rows.num_rows() > 0 => {
                let first = self.split.row_positions().filter(|_| !skip.is_crash).and_then(|all| all.first().copied());
                if first.unwrap_or(from) != skip.position {
                    return Ok(Polled::Rows { rows, bytes });
                }
                Ok(self
                    .leave_out(Refused { record: self.split.record(0), reason, origin: self.split.origin(0) }, bytes))
            }
            Err(error) if error.position() == Some(skip.position) => {
                let origin = Origin { place: error.place().unwrap_or_default().to_owned(), ..Origin::default() };
                Ok(self
                    .leave_out(Refused { record: None, reason: format!("{reason}: {}", error.message()), origin }, 0))
            }
            polled => polled,
        }
    }

    fn position(&self) -> u64 {
        self.split.position()
    }

    fn place(&self, row: usize) -> String {
        self.split.place(row)
    }

    fn row_positions(&self) -> Option<Vec<u64>> {
        let (from, rows) = self.polled;
        let counts_rows = || self.split.position().checked_sub(from) == Some(rows as u64);
        self.split.row_positions().or_else(|| counts_rows().then(|| (from..from + rows as u64).collect()))
    }

    fn take_refused(&mut self) -> Vec<Refused> {
        let refused = self.split.take_refused();
        self.skipped.take().map_or(refused, |skipped| vec![skipped])
    }
}
