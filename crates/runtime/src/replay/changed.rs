//! Replays of another definition than the one that has run: what it would have written, had it been submitted before the recorded epochs.

use super::scans::{ScanReason, Scans};
use super::{RunningReplay, launch, splits};
use crate::context::replay::{Extras, Replay};
use highwater_checkpoint::history::RecordedEpochs;
use highwater_checkpoint::log::{Binding, Log, SourceBinding};
use highwater_checkpoint::manifest::{Manifest, SourceState};
use highwater_checkpoint::store::Store;
use highwater_connector::{Context, SplitStart};
use highwater_core::error::{Error, Result};
use highwater_core::time::{SplitReport, Watermark};
use highwater_plan::{Action, Plan, SourceStep};
use highwater_start::backfill::{BackfillOptions, Decision};
use highwater_start::beginning::Beginning;
use highwater_start::lowered_watermarks::lower_steps;
use highwater_start::{Purpose, Start, StartFrom, Stored, checkpoint_to_restore, prepare};
use std::collections::{BTreeMap, BTreeSet};

/// The way in which a definition is replayed.
#[derive(Debug, Clone, Copy)]
pub enum Change {
    /// As it has run. Tables with a key first get the rows that they had before the recorded epochs, as far as state has those.
    Before,
    /// As if it had been submitted with these options.
    After(BackfillOptions),
}

/// One side of a diff, ready to start. Its views count as tables, and open windows close at the end.
pub struct ChangedReplay {
    /// What a start of the definition would do. A replay of the pipeline's first epochs has no state, and so does not follow it.
    pub decision: Decision,
    /// The tables whose rows are neither in state nor in recorded epochs.
    pub needed_scans: BTreeMap<String, ScanReason>,
    /// Sentences for the user about how a submission would differ from the replay.
    pub notes: Vec<String>,
    plan: Plan,
    store: Store,
    recorded: RecordedEpochs,
    change: Change,
    beginning: Beginning,
    /// The tables that read nothing in the recorded epochs.
    unread: BTreeSet<String>,
}

impl ChangedReplay {
    /// Prepares to replay the epochs `recorded` of the pipeline in `store` with `plan`.
    ///
    /// # Errors
    /// The refusal that a submission would get even with `--allow-dropped-state`, and the errors of the store and the sources.
    pub fn new(
        plan: Plan,
        store: &Store,
        mut recorded: RecordedEpochs,
        change: Change,
        context: &Context,
    ) -> Result<Self> {
        recorded.expect_no_reset()?;
        let checkpoint = recorded.checkpoint.clone().map_or_else(|| newest_checkpoint(store), Ok)?;
        let mut notes = Vec::new();
        let Start { decision, mut beginning, refusal, unchecked, renamed_sources, .. } =
            prepare_change(&plan, store, &checkpoint, change, &mut notes, context)?;
        match refusal {
            Some(refusal) if recorded.checkpoint.is_some() => return Err(refusal),
            Some(refusal) => notes.push(format!("a submission would be refused: {refusal}")),
            None => {}
        }
        notes.extend(unchecked.iter().map(|question| format!("not checked: {question}")));
        recorded.rename_tables(&renamed_sources);
        lower_steps(&plan, &mut beginning, recorded.bindings[0].lowered_watermarks());
        let manifest = beginning.manifest.as_ref().ok_or_else(|| Error::internal("a diff has no checkpoint"))?;
        let stored = checkpoint.sources.iter().filter(|saved| !renamed_sources.contains_key(&saved.table));
        remove_former_splits(&mut recorded, stored, manifest);

        let mut needed_scans = BTreeMap::new();
        for (_, step) in plan.sources() {
            let saved = manifest.sources.iter().find(|saved| saved.table == step.table);
            if let Some(reason) = scan_reason(step, saved, &decision) {
                needed_scans.insert(step.table.clone(), reason);
            } else if saved.is_some_and(|saved| saved.input.is_some() && saved.input != step.source.input()) {
                notes.push(format!(
                    "of table \"{}\", only the input that the pipeline has read so far was compared",
                    step.table
                ));
            }
        }
        let mut unread = unrepeatable_tables(&plan, manifest);
        unread.extend(needed_scans.keys().cloned());
        recorded.remove_tables(&unread);

        match &mut recorded.checkpoint {
            Some(checkpoint) => checkpoint.sources.clone_from(&manifest.sources),
            None => beginning = Beginning { skips: beginning.skips, ..Beginning::default() },
        }
        beginning.first = recorded.first();
        Ok(ChangedReplay {
            decision,
            needed_scans,
            notes,
            plan,
            store: store.clone(),
            recorded,
            change,
            beginning,
            unread,
        })
    }

    /// Starts the replay on one worker. The rows of `scans` arrive in its first epoch.
    ///
    /// # Errors
    /// As [`start`](super::start).
    pub fn start(self, scans: &Scans, context: &Context) -> Result<RunningReplay> {
        let ChangedReplay { mut plan, store, mut recorded, change, mut beginning, unread, .. } = self;
        let is_new = matches!(change, Change::After(_));
        let reads = recorded.bindings.iter().any(|binding| !binding.sources.is_empty());
        let sources = plan.sources().map(|(_, step)| step).filter(|step| reads && !unread.contains(&step.table));
        let splits = splits(sources, &recorded, context)?;
        for step in plan.steps.iter_mut() {
            let Action::Source(step) = &mut step.action else { continue };
            let scan = scans.tables.get(&step.table).filter(|scan| is_new || scan.reason == ScanReason::SharedSnapshot);
            let Some(scan) = scan else { continue };
            step.source = scan.in_place_of(&step.source);
            record_scan(&mut recorded, step, scan.rows);
            if scan.reason != ScanReason::NewInput || beginning.backfill.awaited_tables.contains(&step.table) {
                beginning.new_snapshots.insert(step.table.clone());
            }
        }
        let shift = beginning.backfill.epochs();
        beginning.first += shift;
        recorded.bindings.iter_mut().for_each(|binding| binding.epoch += shift);
        let has_own_watermarks = is_new || scans.has_shared_snapshot();
        let extras = Extras { views: true, drains: true, has_own_watermarks, inputs: None };
        launch(plan, |results| Replay { recorded, splits, results, beginning, extras, store }, context)
    }
}

/// Prepares the start from `checkpoint`. A diff loses nothing, so where that is refused for the state that it would drop, it adds a note
/// and goes on.
fn prepare_change(
    plan: &Plan,
    store: &Store,
    checkpoint: &Manifest,
    change: Change,
    notes: &mut Vec<String>,
    context: &Context,
) -> Result<Start> {
    let log = Log::read(store)?;
    let prepare_with = |options: BackfillOptions, purpose| {
        let mut stored = Stored::with_checkpoint(store, &log, Some(checkpoint.clone()))?;
        // The stop before a change publishes them.
        stored.assume_published();
        prepare(plan, stored, &options.into(), purpose, context)
    };
    let Change::After(options) = change else {
        return prepare_with(BackfillOptions { drop_state: true, ..BackfillOptions::default() }, Purpose::Baseline);
    };
    let start = prepare_with(options, Purpose::Diff)?;
    if options.drop_state || start.refusal.is_none() {
        return Ok(start);
    }

    let with_flag = prepare_with(BackfillOptions { drop_state: true, ..options }, Purpose::Diff)?;
    if with_flag.refusal.is_some() {
        return Ok(start);
    }
    notes.extend(start.refusal.map(|refusal| format!("a submission would be refused: {refusal}")));
    Ok(with_flag)
}

/// The reason why the table of `step`, which resumes from `saved`, has to be scanned.
fn scan_reason(step: &SourceStep, saved: Option<&SourceState>, decision: &Decision) -> Option<ScanReason> {
    let Some(saved) = saved else { return Some(ScanReason::NewInput) };
    let starts: Vec<SplitStart> = saved.splits.iter().map(|split| split.start.clone()).collect();
    let is_requested = step.source.wants_new_snapshot(&starts);
    let is_other_table = is_requested && saved.input != step.source.input();
    if decision.snapshots.contains(&step.table) && !is_other_table {
        return Some(ScanReason::SharedSnapshot);
    }
    is_requested.then_some(ScanReason::Resynchronization)
}

/// Removes the splits from `recorded` that are among the `stored` ones, but that the new definition has not `kept`.
fn remove_former_splits<'a>(
    recorded: &mut RecordedEpochs,
    stored: impl Iterator<Item = &'a SourceState>,
    kept: &Manifest,
) {
    for source in stored {
        let kept = kept.sources.iter().filter(|kept| kept.table == source.table).flat_map(|kept| &kept.splits);
        let kept: BTreeSet<u32> = kept.map(|split| split.number).collect();
        let former: BTreeSet<u32> =
            source.splits.iter().map(|split| split.number).filter(|number| !kept.contains(number)).collect();
        let bound = recorded.bindings.iter_mut().flat_map(|binding| &mut binding.sources);
        for bound in bound.filter(|bound| bound.source == source.table) {
            bound.splits.retain(|split| !former.contains(&split.split));
        }
        if let Some(names) = recorded.names.get_mut(&source.table) {
            names.retain(|number, _| !former.contains(number));
        }
    }
}

/// Adds a split with the scanned `rows` of `step` to the first epoch. A snapshot needs a further epoch, which deletes the keys that it lacks.
fn record_scan(recorded: &mut RecordedEpochs, step: &SourceStep, rows: u64) {
    if let [Binding { epoch, wall, .. }] = recorded.bindings[..] {
        recorded.bindings.push(Binding { epoch: epoch + 1, wall, sources: Vec::new() });
    }
    let watermark = if step.source.bounded() { Watermark::END } else { Watermark::NONE };
    recorded.names.insert(step.table.clone(), [(0, "current rows".to_owned())].into());
    recorded.bindings[0].sources.push(SourceBinding {
        source: step.table.clone(),
        splits: vec![SplitReport { split: 0, position: rows, rows, watermark, idle: false }],
        ..SourceBinding::default()
    });
}

pub(super) fn newest_checkpoint(store: &Store) -> Result<Manifest> {
    checkpoint_to_restore(store, &StartFrom::Latest)?.ok_or_else(|| Error::invalid("the pipeline has no checkpoint"))
}

/// The tables of `plan` that cannot give the rows again which `checkpoint` has read.
pub fn unrepeatable_tables(plan: &Plan, checkpoint: &Manifest) -> BTreeSet<String> {
    let is_unrepeatable = |step: &&SourceStep| {
        let saved = checkpoint.sources.iter().filter(|saved| saved.table == step.table);
        saved.flat_map(|saved| &saved.splits).any(|split| !step.source.can_reread(split.start.id()))
    };
    plan.sources().map(|(_, step)| step).filter(is_unrepeatable).map(|step| step.table.clone()).collect()
}
