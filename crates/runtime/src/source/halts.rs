//! Halts a split of a topic instead of failing the run: until the pipeline is planned with wider columns, or until a person has removed
//! the fault of a mirrored topic (ADR 82). Checkpoints keep the split's position meanwhile, so no record is lost or read twice.

use crate::context::local::Local;
use crate::metrics::StepCounters;
use highwater_checkpoint::control::RequestedRepairs;
use highwater_checkpoint::gaps::Refusal;
use highwater_checkpoint::schemas::record_growth;
use highwater_checkpoint::store::Store;
use highwater_connector::Split;
use highwater_connector::schema_change::Outgrown;
use highwater_connector::table_status::TableStatus;
use highwater_core::error::{Error, Result};
use highwater_plan::{Plan, SourceStep};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tracing::info;

/// The time for which the other splits go on, so that one restart serves all tables that are about to grow.
const REPLAN_DELAY: Duration = Duration::from_secs(1);

const REFUSAL_ADVICE: &str = "correct the copy, or SET 'expression_errors' = 'bad_record' and give FROM an 'on_error' for such rows; then start again";

/// Returns `error`, with which `split` of `step` has failed, unless the split is to halt.
pub(super) fn halt(
    error: Error,
    split: &dyn Split,
    step: &SourceStep,
    counters: &StepCounters,
    local: &Local,
) -> Result<()> {
    let Some(checkpoints) = local.mode.checkpoints_to().filter(|_| split.has_failed_alone() && !local.is_following())
    else {
        return Err(error);
    };
    let (store, generation) = (&checkpoints.store, checkpoints.beginning.generation);
    if let Some(schema) = Outgrown::in_error(&error)
        && record_growth(store, generation, &step.table, schema)?
    {
        info!(table = step.table, "its records have new fields or types, so the pipeline is planned again");
        return replan_soon(store, generation, local);
    }
    // A mirror that ends would report success without the topic.
    if !local.plan.is_of_topic_mirror(&step.table) || step.source.bounded() {
        return Err(error);
    }
    counters.set_table_status(Some(TableStatus::set_aside(topic_of(&local.plan, &step.table), &error)));
    Ok(())
}

fn topic_of<'a>(plan: &'a Plan, table: &'a str) -> &'a str {
    plan.copies.iter().find(|copy| copy.source == table).map_or(table, |copy| &copy.table.option_value)
}

/// Stops the run after [`REPLAN_DELAY`]. Only process 0 can restart the pipeline, so the others request that through the checkpoint store.
fn replan_soon(store: &Store, generation: u64, local: &Local) -> Result<()> {
    if !local.control.begin_gathering() {
        return Ok(());
    }
    let (store, control, clock) = (store.clone(), Arc::clone(&local.control), Arc::clone(&local.context.clock));
    let is_first_process = local.workers.contains(&0);
    let stop = move || {
        clock.sleep(REPLAN_DELAY);
        if is_first_process {
            control.stop_to_replan(Error::replan("records have outgrown their columns"));
        } else if let Err(error) = RequestedRepairs::ask_for_restart(&store, generation) {
            control.fail(error);
        }
    };
    let thread = std::thread::Builder::new().name("growth".into()).spawn(stop);
    thread.map(drop).map_err(|error| Error::unavailable("no thread is left").caused_by(error))
}

/// Turns the `error` of a copy that has refused a row of the mirrored topic `step` into a restart, after which the topic is halted.
pub(super) fn restart_halted(error: Error, step: &SourceStep, local: &Local) -> Error {
    let Some(checkpoints) = local.mode.checkpoints_to().filter(|_| !step.source.bounded() && !local.is_following())
    else {
        return error;
    };
    let mut halted = checkpoints.beginning.halted.clone();
    let status = TableStatus::set_aside(topic_of(&local.plan, &step.table), &error.clone().help(REFUSAL_ADVICE));
    // The row was read before the last checkpoint, so halting has not helped.
    if halted.insert(step.table.clone(), status).is_some() {
        return error;
    }
    let refusals = halted.into_iter().map(|(table, status)| (table, Refusal { status, repeats: 0 })).collect();
    let recorded = Refusal::record(&checkpoints.store, checkpoints.beginning.generation, refusals);
    recorded.err().unwrap_or_else(|| Error::replan(error.to_string()).help("the topic is set aside"))
}

/// See [`Beginning::halted`](highwater_start::beginning::Beginning::halted).
pub fn read_halted(plan: &Plan, store: &Store, generation: u64) -> Result<BTreeMap<String, TableStatus>> {
    if plan.mirrors.iter().all(|mirror| !mirror.catalog.infers_tables()) {
        return Ok(BTreeMap::new());
    }
    let refusals = Refusal::read_before(store, generation)?.into_iter();
    Ok(refusals
        .filter(|(table, _)| plan.is_of_topic_mirror(table))
        .map(|(table, refusal)| (table, refusal.status))
        .collect())
}
