//! Turns the failure of one table into a restart of the run, which sets the table aside or takes a new snapshot of it.

use super::absent::AbsentTables;
use super::halts::restart_halted;
use super::resumption::{is_lasting, needed_sources};
use crate::context::local::Local;
use highwater_checkpoint::gaps::{Gaps, Refusal};
use highwater_connector::table_status::TableStatus;
use highwater_core::error::{Error, ErrorKind};
use highwater_plan::{Action, SourceStep, StepId};
use highwater_start::backfill::roles::Backfill;

/// Turns an `error` that concerns only source `id` into a restart without its table, if the others can go on. The run itself cannot, because
/// the table may have given a part of a transaction.
pub fn restart_without_table(
    error: Error,
    id: StepId,
    step: &SourceStep,
    absent: &AbsentTables,
    local: &Local,
) -> Error {
    let Some(checkpoints) = local.mode.checkpoints_to().filter(|_| !local.is_following()) else {
        return error;
    };
    let is_present = |other: StepId| local.host_of(other).is_none() || absent.has_joined(other, u64::MAX);
    let mut others = local.plan.sources().filter(|(other, _)| *other != id && is_present(*other));
    let is_starting = !local.control.has_committed();
    let backfill = if is_starting { local.backfill() } else { &Backfill::default() };
    if !is_lasting(&error)
        || !local.plan.is_of_mirror(&step.table)
        || !others.any(|(_, host)| step.source.can_join(host.source.as_ref()))
        || needed_sources(&local.plan, backfill, is_starting && checkpoints.beginning.manifest.is_none()).contains(&id)
    {
        return error;
    }
    match Gaps::record_unreadable(&checkpoints.store, checkpoints.beginning.generation, &step.table) {
        Ok(()) => Error::replan(error.to_string()).help("the table is set aside until a snapshot of it can be read"),
        Err(unrecorded) => unrecorded,
    }
}

/// As [`restart_without_table`], if step `id` is the copy of a mirrored table and `error` is about a row that no checkpoint has yet.
pub fn restart_after_refusal(error: Error, id: StepId, absent: &AbsentTables, local: &Local) -> Error {
    let plan = &local.plan;
    let (Action::Sink(sink), Some(checkpoints), ErrorKind::Data) =
        (&plan.steps[id].action, local.mode.checkpoints_to(), error.kind())
    else {
        return error;
    };
    let find_source = |table: &str| plan.sources().find(|(_, step)| step.table == table);
    let copy = plan.copies.iter().find(|copy| copy.sink == sink.table);
    let Some((source, step)) = copy.and_then(|copy| find_source(&copy.source)) else { return error };
    if plan.is_of_topic_mirror(&step.table) {
        return restart_halted(error, step, local);
    }
    let status = TableStatus::set_aside(&step.table, &error);
    let restart = restart_without_table(error, source, step, absent, local);
    if !restart.is_replan() {
        return restart;
    }
    let generation = checkpoints.beginning.generation;
    let recorded = Refusal::read_before(&checkpoints.store, generation).and_then(|mut refusals| {
        refusals.retain(|table, _| find_source(table).is_some_and(|(id, _)| local.host_of(id).is_some()));
        let repeats = refusals.get(&step.table).map_or(0, |earlier| earlier.repeats + 1);
        refusals.insert(step.table.clone(), Refusal { status, repeats });
        Refusal::record(&checkpoints.store, generation, refusals)
    });
    recorded.err().unwrap_or(restart.help("the table is set aside until its copy accepts a snapshot of it"))
}

/// With `'scan.on-gap' = 'snapshot'`, records a gap in the checkpoint store and turns it into a retryable error, so that the pipeline
/// restarts with a new snapshot. Other errors are returned unchanged.
pub fn restart_after_gap(error: Error, step: &SourceStep, local: &Local) -> Error {
    if !error.is_gap() || !step.source.snapshots_after_gap() || local.mode.recorded().is_some() || local.is_following()
    {
        return error;
    }
    let Some(checkpoints) = local.mode.checkpoints_to() else {
        return error.help("run it again; with a 'checkpoint_store' it would take a new snapshot by itself");
    };
    let log_of = |step: &SourceStep| step.source.log().map(|log| log.name);
    let has_gap =
        |other: &&SourceStep| other.table == step.table || error.is_gap_of_whole_log() && log_of(other) == log_of(step);
    let mut tables = local.plan.sources().map(|(_, other)| other).filter(has_gap);
    match tables.try_for_each(|other| Gaps::record(&checkpoints.store, checkpoints.beginning.generation, &other.table))
    {
        Ok(()) if local.plan.is_of_mirror(&step.table) && !error.is_gap_of_whole_log() => {
            Error::replan(error.to_string())
        }
        Ok(()) => Error::unavailable(error.to_string()).help("the next start takes a new snapshot of the table"),
        Err(unrecorded) => unrecorded,
    }
}
