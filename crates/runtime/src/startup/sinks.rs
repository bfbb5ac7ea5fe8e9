//! Tells the sinks what earlier runs have fixed for them: their pins, and that their targets exist.

use crate::context::local::Local;
use crate::sink::publisher::ledger::shard_name;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::store::Store;
use highwater_connector::pins::{Pins, SinkRun};
use highwater_connector::schema_change::SchemaChange;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::{Plan, SinkStep};
use highwater_start::beginning::Beginning;
use highwater_start::{StartFrom, Stored};
use std::collections::BTreeSet;

/// Tells the sinks of the restored checkpoint that their [targets exist](highwater_connector::Staging::expect_target), and whether their
/// contents [may be replaced](highwater_connector::Staging::expect_replacement).
pub fn expect_targets(plan: &Plan, beginning: &Beginning) {
    let Some(manifest) = &beginning.manifest else { return };
    // A replacement may also be among the records that an earlier run has left. After an edit, a wrong key has to fail before a checkpoint.
    let sections = manifest.outputs.iter().flat_map(|object| &object.sections);
    let with_records = BTreeSet::from_iter(sections.map(|section| &section.step));
    let is_same_plan = manifest.fingerprint == beginning.fingerprint;
    for (id, sink) in plan.sinks() {
        let may_inherit =
            (is_same_plan || plan.is_of_mirror(&sink.table)) && with_records.contains(&plan.steps[id].name);
        if let Some(staging) = sink.sink.staging().filter(|_| may_inherit || beginning.backfill.replaces(id)) {
            staging.expect_replacement();
        }
    }

    // earlier releases did not stage such a sink, and so have no progress of it
    let was_unstaged = |sink: &SinkStep| {
        manifest.predates_lineages() && sink.sink.staging().is_some_and(|staging| staging.is_required())
    };
    // a table of a lake may be created after the first checkpoint
    let has_target = |sink: &SinkStep| {
        let saved = manifest.sinks.iter().find(|saved| saved.table == sink.table);
        if sink.sink.staging().is_some_and(|staging| staging.shared_commits().is_some()) {
            return saved.is_some_and(|saved| saved.shards.iter().any(Option::is_some));
        }
        saved.is_some() || was_unstaged(sink)
    };
    let restored = plan.sinks().filter(|(_, sink)| has_target(sink));
    restored.filter_map(|(_, sink)| sink.sink.staging()).for_each(|staging| staging.expect_target());
}

/// Lets the targets that are to be replaced give up the constraints of a former key. Those of copies go with their other changes.
pub(super) fn prepare_replacements(plan: &Plan, beginning: &Beginning) -> Result<()> {
    for (_, sink) in
        plan.sinks().filter(|(id, sink)| beginning.backfill.replaces(*id) && !plan.is_of_mirror(&sink.table))
    {
        let prepared = sink.sink.evolution().map_or(Ok(()), |target| target.apply(&[SchemaChange::ReplaceRows]));
        prepared.map_err(|error| error.within_sink(&sink.table))?;
    }
    Ok(())
}

/// Lets the sinks update their [pins](highwater_connector::pins) for this `generation`, and stores them.
pub(super) fn pin_sinks(local: &Local, store: &Store, log: &Log, generation: u64, from: &StartFrom) -> Result<Pins> {
    let plan = local.plan.as_ref();
    if plan.sinks().all(|(_, step)| step.sink.pinning().is_none()) {
        return Ok(Pins::new());
    }
    let find = |from: &StartFrom| Stored::choose(store, log, from).map(|stored| stored.checkpoint);
    let latest = match find(&StartFrom::Latest) {
        // a user may start from elsewhere because the latest checkpoint is damaged
        Err(error) if error.kind() != ErrorKind::Unavailable && *from != StartFrom::Latest => None,
        found => found?,
    };
    let previous = if latest.is_some() { latest } else { find(from)? };

    let pins = highwater_checkpoint::pins::update(store, generation, |pins| {
        if let Some(found) = previous.as_ref().filter(|_| pins.is_empty()) {
            pins.clone_from(&found.targets.pins);
        }
        update_pins(local, log, previous.as_ref(), pins)
    })?;
    use_pins(plan, &pins);
    Ok(pins)
}

/// Lets the sinks update `pins` for a run after the checkpoint `previous`.
pub(crate) fn update_pins(local: &Local, log: &Log, previous: Option<&Manifest>, pins: &mut Pins) -> Result<()> {
    let incarnation = log.incarnation().ok_or_else(|| Error::internal("the log has no record of a start"))?;
    let own = previous.filter(|_| log.last_epoch().is_some());
    for (step, pinning) in local.plan.sinks().filter_map(|(_, step)| Some((step, step.sink.pinning()?))) {
        let with_table = own.filter(|manifest| manifest.sinks.iter().any(|saved| saved.table == step.table));
        let run = SinkRun {
            first_shard: shard_name(&local.plan, step, None, incarnation, 0),
            delivery: step.delivery,
            is_resumed: previous.is_some(),
            former_shards: with_table.map_or(0, |manifest| manifest.workers as usize),
        };
        pinning.pin(&run, pins, &local.context).map_err(|error| error.within_sink(&step.table))?;
    }
    Ok(())
}

/// Gives the sinks of `plan` the stored `pins`.
pub fn use_pins(plan: &Plan, pins: &Pins) {
    plan.sinks().filter_map(|(_, step)| step.sink.pinning()).for_each(|pinning| pinning.use_pins(pins));
}
