//! Finds the input that a source has read between two checkpoints, so that steps can catch up from the earlier one (ADR 75).

use super::roles::{PastSplit, Stop};
use highwater_checkpoint::manifest::{Manifest, SplitState};
use highwater_connector::{Context, Gives, SplitStart};
use highwater_core::error::{ErrorKind, Result};
use highwater_core::time::Watermark;
use highwater_plan::SourceStep;
use std::collections::{HashMap, HashSet};

/// The splits of one table at a checkpoint.
pub(super) struct Positions<'a> {
    splits: &'a [SplitState],
    by_id: HashMap<&'a str, &'a SplitState>,
    /// The least watermark of the splits that were active.
    reached: Watermark,
}

impl<'a> Positions<'a> {
    pub(super) fn of(manifest: &'a Manifest, table: &str) -> Self {
        let saved = manifest.sources.iter().find(|saved| saved.table == table);
        let splits = saved.map_or(&[][..], |saved| &saved.splits);
        let active = splits.iter().filter(|split| !split.idle && split.watermark != Watermark::END);
        Positions {
            splits,
            by_id: splits.iter().map(|split| (split.start.id(), split)).collect(),
            reached: active.map(|split| split.watermark).min().unwrap_or(Watermark::NONE),
        }
    }

    /// How far the split with this `id` had been read. One that was idle or not yet found did not hold the others back.
    pub(super) fn stop_of(&self, id: &str) -> Stop {
        let Some(split) = self.by_id.get(id) else { return Stop { position: 0, watermark: self.reached } };
        let watermark = if split.idle { split.watermark.max(self.reached) } else { split.watermark };
        Stop { position: split.start.position.unwrap_or(0), watermark }
    }

    /// Splits are numbered from 0, and a checkpoint forgets those that the source no longer has.
    pub(super) fn count(&self) -> u32 {
        self.splits.last().map_or(0, |last| last.number + 1)
    }

    /// True if a split that had further rows at this checkpoint is missing from the `later` one.
    fn has_forgotten_rows(&self, later: &Positions) -> bool {
        let kept: HashSet<u32> = later.splits.iter().map(|split| split.number).collect();
        let open = self.splits.iter().filter(|split| split.watermark != Watermark::END).map(|split| split.number);
        open.chain(self.count()..later.count()).any(|number| !kept.contains(&number))
    }
}

/// The splits with which `step` reads its rows after checkpoint `from` again, up to checkpoint `until`. None if some rows are gone.
pub(super) fn splits_between(
    step @ SourceStep { table, source, .. }: &SourceStep,
    from: &Manifest,
    until: &Manifest,
    context: &Context,
) -> Result<Option<Vec<PastSplit>>> {
    let earlier = Positions::of(from, table);
    let later = Positions::of(until, table);
    if source.log().is_some() || earlier.has_forgotten_rows(&later) {
        return Ok(None);
    }

    let mut splits = Vec::new();
    for split in later.splits {
        let id = split.start.id();
        let Stop { position: end, watermark } = later.stop_of(id);
        let start = earlier.by_id.get(id).map_or_else(|| SplitStart::whole(id), |old| old.start.clone());
        if !source.can_reread(id) || start.position > Some(end) {
            return Ok(None);
        }
        splits.push(PastSplit { number: split.number, start, end, watermark, stops: Vec::new() });
    }
    with_checked_starts(step, splits, context)
}

/// `splits` with the starts that their source has confirmed. None if it no longer has all of their rows.
pub(super) fn with_checked_starts(
    SourceStep { table, source, .. }: &SourceStep,
    mut splits: Vec<PastSplit>,
    context: &Context,
) -> Result<Option<Vec<PastSplit>>> {
    let mut unread = Vec::from_iter(splits.iter_mut().filter(|split| split.start.position.unwrap_or(0) < split.end));
    if unread.is_empty() {
        return Ok(Some(splits));
    }
    let resume =
        |accept_gap| source.resume(unread.iter().map(|past| past.start.clone()).collect(), accept_gap, context);
    let starts = match resume(false) {
        Ok(starts) => starts,
        // A file that is gone counts as unavailable, since its disk may come back.
        Err(error)
            if error.kind() == ErrorKind::Invalid || (source.has_consecutive_splits() && resume(true).is_ok()) =>
        {
            return Ok(None);
        }
        Err(error) => return Err(error.within(format!("table \"{table}\""))),
    };
    let is_replaced = unread.iter().zip(&starts).any(|(split, start)| split.start.id() != start.id());
    if is_replaced || (source.gives() != Gives::Upserts && source.is_compacted(&starts, context)?) {
        return Ok(None);
    }
    unread.iter_mut().zip(starts).for_each(|(split, start)| split.start = start);
    Ok(Some(splits))
}
