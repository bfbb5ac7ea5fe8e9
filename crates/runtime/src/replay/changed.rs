//! Replays of another definition than the one that has run: what it would have written, had it been submitted before the recorded epochs.

use super::{Extras, Replay, RunningReplay, launch, splits};
use crate::backfill::{BackfillOptions, Decision};
use crate::checkpointing::restore_point::{Beginning, retain_taken, skips, state_names};
use crate::checkpointing::startup::{StartFrom, checkpoint_to_restore};
use crate::checkpointing::upgrade::Comparison;
use highwater_checkpoint::history::RecordedEpochs;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use highwater_plan::Plan;
use std::collections::BTreeMap;

/// The way in which a definition is replayed.
#[derive(Debug, Clone, Copy)]
pub enum Change {
    /// As it has run. Tables with a key first get the rows that they had before the recorded epochs, as far as state has those.
    Before,
    /// As if it had been submitted with these options.
    After(BackfillOptions),
    /// Without the state that it had, and with the records that it [reads](RunningReplay::take_inputs).
    Stateless,
}

/// Starts to replay the epochs `recorded` of the pipeline in `store` with `plan`, on one worker. Its views count as tables.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if `plan` reads what the epochs do not have, or its new steps cannot get
/// their past; otherwise as [`start`](super::start).
pub fn start_changed(
    plan: Plan,
    store: &Store,
    mut recorded: RecordedEpochs,
    change: Change,
    context: &Context,
) -> Result<RunningReplay> {
    if let Some(newest) = checkpoint_to_restore(store, &StartFrom::Latest)? {
        expect_recorded(&plan, &newest, context)?;
    }
    let splits = splits(&plan, &recorded, context)?;
    let mut beginning = Beginning::for_replay(None, BTreeMap::new(), recorded.first(), skips(&Log::read(store)?));
    let options = match change {
        Change::Before => Some(BackfillOptions { drop_state: true, ..BackfillOptions::default() }),
        Change::After(options) => Some(options),
        Change::Stateless => None,
    };
    if let Some((mut manifest, options)) = recorded.checkpoint.take().zip(options) {
        let comparison = Comparison::new(&manifest, &plan, context)?;
        let shows_keyed_sinks = matches!(change, Change::Before);
        let mut decision = Decision::showing(&manifest, &plan, &comparison, options, context, shows_keyed_sinks)?;
        decision.expect_possible()?;
        let mut matches = comparison.matches;
        decision.apply(&plan, &manifest, &mut matches);
        beginning.states = state_names(&manifest, &matches);
        retain_taken(&mut manifest, &matches);
        (beginning.manifest, beginning.backfill) = (Some(manifest), decision.backfill);
    }
    let shift = beginning.backfill.epochs();
    beginning.first += shift;
    recorded.bindings.iter_mut().for_each(|binding| binding.epoch += shift);
    let extras = Extras { views: true, inputs: matches!(change, Change::Stateless).then(Default::default) };
    let replay = |results| Replay { recorded, splits, results, beginning, extras, store: store.clone() };
    launch(plan, replay, context)
}

/// Refuses a plan with a source whose rows the recorded epochs cannot give. `newest` is the pipeline's last checkpoint.
fn expect_recorded(plan: &Plan, newest: &Manifest, context: &Context) -> Result<()> {
    for (_, step) in plan.sources() {
        let table = &step.table;
        let Some(saved) = newest.sources.iter().find(|saved| saved.table == *table) else {
            return Err(Error::invalid(format!(
                "the pipeline has not read table \"{table}\", so no recorded epoch has its rows"
            ))
            .help("a preview shows a definition on its live input"));
        };
        if !saved.splits.iter().all(|split| step.source.can_reread(split.start.id())) {
            return Err(Error::invalid(format!("table \"{table}\" cannot be read again"))
                .help("recorded epochs need topics, files or generators"));
        }
    }
    let advice = "the recorded epochs have only the rows of what was read";
    Comparison::new(newest, plan, context)?.expect_same_inputs().map_err(|error| error.help(advice))
}
