//! Replays recorded epochs without the state before them, so that their input and results can become a test.

use super::changed::{newest_checkpoint, unrepeatable_tables};
use super::{RunningReplay, launch, splits};
use crate::context::replay::{Extras, Replay};
use highwater_checkpoint::history::RecordedEpochs;
use highwater_checkpoint::legacy::translate;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use highwater_plan::Plan;
use highwater_start::beginning::{Beginning, skips};
use highwater_start::comparison::Comparison;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Starts to replay the epochs `recorded` of the pipeline in `store` with `plan`, on one worker. Its views count as tables, and the
/// records that it reads are [collected](RunningReplay::take_inputs).
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if `plan` reads input that the epochs do not have; otherwise as
/// [`start`](super::start).
pub fn start_stateless(
    plan: Plan,
    store: &Store,
    recorded: RecordedEpochs,
    context: &Context,
) -> Result<RunningReplay> {
    recorded.expect_no_reset()?;
    expect_recorded_input(&plan, store, context)?;
    let splits = splits(plan.sources().map(|(_, step)| step), &recorded, context)?;
    let beginning = Beginning::for_replay(None, BTreeMap::new(), recorded.first(), skips(&Log::read(store)?));
    let extras = Extras { views: true, inputs: Some(Arc::default()), ..Extras::default() };
    launch(plan, |results| Replay { recorded, splits, results, beginning, extras, store: store.clone() }, context)
}

fn expect_recorded_input(plan: &Plan, store: &Store, context: &Context) -> Result<()> {
    let advice = "replay with the definition as it was then";
    let mut newest = newest_checkpoint(store)?;
    translate(&mut newest, plan);
    let mut tables = plan.sources().map(|(_, step)| &step.table);
    if let Some(table) = tables.find(|table| newest.sources.iter().all(|saved| saved.table != **table)) {
        return Err(Error::invalid(format!(
            "the pipeline has not read table \"{table}\", so no recorded epoch has its rows"
        ))
        .help(advice));
    }
    Comparison::new(&newest, plan, context)?.expect_same_inputs().map_err(|error| error.help(advice))?;
    match unrepeatable_tables(plan, &newest).first() {
        Some(table) => Err(Error::invalid(format!("table \"{table}\" cannot be read again"))
            .help("recorded epochs need topics, files or generators")),
        None => Ok(()),
    }
}
