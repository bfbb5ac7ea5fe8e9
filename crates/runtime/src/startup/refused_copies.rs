//! Finds the new and the altered copies that their targets cannot hold, before the run depends on them (ADR 63).
//!
//! Planning does not connect to targets, so only a start learns that MySQL cannot index a key, or that a lake cannot replace a column. It
//! records the refusal and ends, and the next plan sets the table aside.

use crate::context::local::Local;
use crate::sink::groups::members::published_groups;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::schemas::{delete_refusal, read_refusals, record_refusal};
use highwater_checkpoint::store::Store;
use highwater_connector::mirror_copy::MirrorCopy;
use highwater_connector::table_status::TableStatus;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::mirrors::digest_of;
use highwater_plan::{Plan, SinkStep, StepId};
use highwater_start::beginning::Beginning;
use std::collections::{BTreeMap, BTreeSet};

/// The sinks whose copies had changes, each with the refusal of a change that it cannot do without.
pub(super) type AlteredCopies = BTreeMap<StepId, Result<()>>;

/// A copy that cannot be written, with its sink and the reason.
pub(super) type Refusal<'a> = (&'a MirrorCopy, &'a SinkStep, Error);

/// Fails if a target refuses a copy that is new or was `altered`: with a request to plan again, unless the definition may be at fault.
pub(super) fn expect_copies_accepted(
    mut altered: AlteredCopies,
    local: &Local,
    store: &Store,
    beginning: &Beginning,
) -> Result<()> {
    let plan = local.plan.as_ref();
    if plan.mirrors.is_empty() {
        return Ok(());
    }
    let in_force = BTreeSet::from_iter(plan.mirrors.iter().flat_map(|mirror| &mirror.refused).map(|copy| &copy.digest));
    for digest in read_refusals(store)?.keys().filter(|digest| !in_force.contains(digest)) {
        delete_refusal(store, digest)?;
    }

    let manifest = beginning.manifest.as_ref();
    let resumed = BTreeSet::from_iter(manifest.iter().flat_map(|all| &all.sinks).map(|saved| &saved.table));
    let members = published_groups(plan, beginning.skip_refused).into_iter().flatten();
    let repairable = BTreeSet::from_iter(members.filter(|member| member.may_set_aside).map(|member| member.id));
    let copies = BTreeMap::from_iter(plan.copies.iter().map(|copy| (&copy.sink, copy)));
    let mut refused = Vec::new();
    for (id, sink) in plan.sinks().filter(|(_, sink)| plan.is_of_mirror(&sink.table)) {
        let Some(copy) = copies.get(&sink.table) else { continue };
        // Topics and files take any columns.
        let staging = sink.sink.staging().filter(|staging| {
            sink.sink.evolution().is_some()
                || staging.shared_commits().is_some()
                || copy.comparison_obstacle().is_none()
        });
        let is_resumed = resumed.contains(&sink.table);
        let outcome = match altered.remove(&id) {
            Some(Err(error)) => Err(error),
            None if is_resumed => continue,
            // Its publisher sets it aside within the run, and a repair brings it up to date.
            _ if is_resumed && repairable.contains(&id) => continue,
            _ => staging.map_or(Ok(()), |staging| staging.stager(0, 1, &local.context).map(drop)),
        };
        match outcome {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Data) => {
                refused.push((*copy, sink, error))
            }
            Err(error) => return Err(error.within_sink(&sink.table)),
        }
    }
    set_aside(&refused, plan, store, manifest)
}

/// Fails unless `refused` is empty: with a request to plan again without those copies, unless the definition may be at fault.
pub(super) fn set_aside(refused: &[Refusal], plan: &Plan, store: &Store, manifest: Option<&Manifest>) -> Result<()> {
    let stored_choices = manifest.and_then(|manifest| manifest.choices.as_ref());
    let has_worked = stored_choices.is_some_and(|stored| stored.mirror_definition == plan.choices.mirror_definition);
    for (copy, sink, error) in refused {
        let is_another_accepted = plan.mirrors.iter().any(|mirror| {
            let own_refusals = refused.iter().filter(|(other, ..)| mirror.declares(&other.sink));
            mirror.declares(&copy.sink) && own_refusals.count() < mirror.schemas.len()
        });
        // In a new definition, a copy that the user has to create is a mistake of theirs, and so is a target that refuses all tables.
        let is_fault_of_table = has_worked || (is_another_accepted && sink.sink.evolution().is_some());
        if !is_fault_of_table || !plan.is_of_mirror(&sink.table) {
            return Err(error.clone().within_sink(&sink.table).external());
        }
    }
    for (copy, _, error) in refused {
        let advice = error.advice().unwrap_or("change the table or its copy, or leave it out with '!' in 'table-name'");
        let error = Error::invalid(format!("its target cannot hold it: {error}")).help(advice.to_owned());
        record_refusal(store, &digest_of(copy), &TableStatus::set_aside(&copy.table.option_value, &error))?;
    }
    match refused.first() {
        Some((copy, _, error)) => {
            Err(Error::replan(format!("table {} is set aside: {error}", copy.table.option_value)))
        }
        None => Ok(()),
    }
}
