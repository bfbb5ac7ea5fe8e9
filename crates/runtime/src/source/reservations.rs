//! Reserves and releases what sources keep for a pipeline in external systems, such as replication slots.
//!
//! Each start records the reservations of the plan's sources before they are made. Recorded ones that the plan does not
//! use are [leftovers](crate::source::leftovers): their table was removed or renamed, names another server, or reads its
//! input again in another way.

use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::source::leftovers::Leftovers;
use crate::source::start_positions::StartPositions;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::reservations::Reserved;
use highwater_checkpoint::savepoint::is_automatic;
use highwater_checkpoint::store::Store;
use highwater_connector::log::LogTable;
use highwater_connector::{Context, Owner, Releaser, Reservation, SplitStart};
use highwater_core::error::{Error, Result};
use highwater_core::time::{SystemClock, Watermark};
use highwater_plan::{Plan, SourceStep, StepId};
use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Lists the splits of a source that no checkpoint has. It reserves nothing for a run that will not be resumed.
pub fn reserve_splits(step: &SourceStep, local: &Local) -> Result<Vec<String>> {
    match owner_in_run(step, local) {
        Some(owner) => step.source.reserve(&owner, &local.context),
        None => step.source.splits(&local.context),
    }
}

/// Lets each connector start its tables with a log [together](highwater_connector::Source::read_together). Returns their splits that have not
/// ended, but for new tables that are left to [`reserve_splits`].
pub fn start_logs(local: &Local, starts: &StartPositions) -> Result<BTreeMap<StepId, Vec<SplitStart>>> {
    let mut by_connector: BTreeMap<TypeId, (Vec<StepId>, Vec<LogTable>)> = BTreeMap::new();
    for (id, step) in local.plan.sources() {
        let Some(log) = step.source.log().filter(|_| local.host_of(id).is_none()) else { continue };
        let restored = starts.resumed_splits(local.beginning(), &step.table);
        let splits = restored.map(|splits| {
            splits.iter().filter(|split| split.watermark != Watermark::END).map(|split| split.start.clone()).collect()
        });
        let (ids, tables) = by_connector.entry(log.source.type_id()).or_default();
        ids.push(id);
        tables.push(LogTable {
            name: &step.table,
            source: step.source.as_ref(),
            owner: owner_in_run(step, local),
            splits,
        });
    }
    let mut started = BTreeMap::new();
    for (ids, mut tables) in by_connector.into_values() {
        let first = tables[0].source;
        first.read_together(&mut tables, &local.context)?;
        started.extend(ids.into_iter().zip(tables).filter_map(|(id, table)| Some((id, table.splits?))));
    }
    Ok(started)
}

/// The owner of what `step` reserves; none in a run that will not be resumed.
pub fn owner_in_run(step: &SourceStep, local: &Local) -> Option<Owner> {
    let checkpoints = local.mode.checkpoints_to().filter(|checkpoints| checkpoints.maintenance.follow)?;
    Some(owner(&local.plan, &checkpoints.store, step))
}

/// The owner of what `step` reserves, if its `splits` name a reservation that is not among those `recorded` in `store`.
pub(super) fn owner_of_inherited(
    plan: &Plan,
    store: &Store,
    step: &SourceStep,
    splits: &[SplitStart],
    recorded: &[Reserved],
) -> Result<Option<Owner>> {
    let owner = owner(plan, store, step);
    let named = step.source.reservations(&owner, splits).map_err(|error| within_table(error, step))?;
    let is_own = |reservation: &Reservation| recorded.iter().any(|own| own.reservation.is_named_like(reservation));
    Ok((!named.iter().all(is_own)).then_some(owner))
}

/// Records the reservations of a run that begins, and returns those that it does not use. `from_latest` is true if
/// the run begins from the newest checkpoint of its store.
pub fn record_reservations(
    local: &Local,
    checkpoints: &Checkpoints,
    starts: &StartPositions,
    from_latest: bool,
    more_releasers: &[Arc<dyn Releaser>],
) -> Result<Option<Leftovers>> {
    let releasers = releasers(&local.plan, more_releasers);
    let Checkpoints { store, beginning, .. } = checkpoints;
    let used = find_used(&local.plan, store, |step| {
        starts.resumed_splits(beginning, &step.table).into_iter().flatten().map(|split| split.start.clone()).collect()
    })?;
    // The positions of a table that is read are in the checkpoints, so its record has none.
    let mut expected = used.clone();
    expected.iter_mut().for_each(|reserved| reserved.reservation.splits.clear());
    let recorded = Reserved::read_expecting(store, &expected)?;
    let is_used = |reserved: &Reserved| used.iter().any(|used| used.reservation.is_named_like(&reserved.reservation));

    // a savepoint may be another pipeline's, and so may the reservations of its tables
    let latest = if from_latest { beginning.manifest.clone() } else { read_latest(store)? };
    let mut departed = recognize(latest.as_ref(), &releasers);
    departed.retain(|reserved| !is_used(reserved));
    let has_just_moved = |reserved: &Reserved| {
        let is_new =
            |used: &Reserved| used.reservation.is_named_like(&reserved.reservation) && !is_among(used, &recorded);
        !is_among(reserved, &used) && used.iter().any(is_new)
    };
    let mut savepoint = None;
    if let Some(latest) = latest.filter(|_| !departed.is_empty() || recorded.iter().any(has_just_moved)) {
        let log = Log::read(store)?;
        let saved = log.savepoints().find(|(_, name, epoch, _)| *epoch == latest.epoch && !is_automatic(name, *epoch));
        savepoint = saved.map(|(_, name, ..)| name.to_owned());
    }
    departed.iter_mut().for_each(|reserved| reserved.savepoint.clone_from(&savepoint));

    let mut current = merge(&used, &recorded, departed);
    let all = current.iter().map(|reserved| reserved.reservation.clone()).collect();
    for reserved in &mut current {
        if is_among(reserved, &used) {
            reserved.reservation.splits.clear();
            reserved.savepoint = None;
        } else if has_just_moved(reserved) && savepoint.is_some() {
            reserved.savepoint.clone_from(&savepoint);
        }
    }
    Reserved::replace_all(store, &recorded, &current)?;
    current.retain(|reserved| !is_among(reserved, &used));
    let (used, context) = (used.into_iter().map(|used| used.reservation).collect(), local.context.clone());
    Ok((!current.is_empty()).then_some(Leftovers { unused: current, used, all, releasers, context }))
}

/// True if both have the same name and the same details, such as the server's address.
fn is_same(one: &Reservation, other: &Reservation) -> bool {
    one.is_named_like(other) && one.details == other.details
}

fn is_among(reserved: &Reserved, others: &[Reserved]) -> bool {
    others.iter().any(|other| is_same(&other.reservation, &reserved.reservation))
}

/// Removes the reservations of the stopped pipeline in `store`, which cannot resume from its checkpoints afterwards. Returns
/// descriptions of what was removed. It may be repeated.
///
/// # Errors
/// If a source of `plan` cannot release its own. Of a table that `plan` no longer has, that is a warning: its server may be gone.
pub fn release_all(plan: &Plan, store: &Store, more_releasers: &[Arc<dyn Releaser>]) -> Result<Vec<String>> {
    let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
    let manifest = read_latest(store)?;
    let mut removed = Vec::new();
    for (_, step) in plan.sources() {
        let released = step.source.release(&owner(plan, store, step), &splits_of(manifest.as_ref(), step), &context);
        removed.extend(released.map_err(|error| within_table(error, step))?);
    }
    let releasers = releasers(plan, more_releasers);
    let used = find_used(plan, store, |step| splits_of(manifest.as_ref(), step))?;
    let unused = merge(&used, &Reserved::read_all(store)?, recognize(manifest.as_ref(), &releasers));
    let all = unused.iter().map(|reserved| reserved.reservation.clone()).collect();
    removed.extend(Leftovers { unused, used: Vec::new(), all, releasers, context }.release_all());
    Ok(removed)
}

/// The reservations in `store` for which a server keeps its log, each with the bytes of it. Only the servers that `plan` names are asked.
///
/// # Errors
/// If a server does not answer, and no other one keeps a log.
pub fn retained_logs(plan: &Plan, store: &Store) -> Result<Vec<(Reservation, u64)>> {
    let mut unasked = Vec::from_iter(Reserved::read_all(store)?.into_iter().map(|reserved| reserved.reservation));
    // The tables of a mirror share a slot, and each has a record of it.
    unasked.sort_by(|one, other| one.description.cmp(&other.description));
    unasked.dedup_by(|one, other| one.description == other.description);
    let mut retained = Vec::new();
    let mut failure = None;
    for releaser in releasers(plan, &[]) {
        match releaser.retained_bytes(&unasked) {
            Err(error) => failure = Some(error),
            Ok(answers) => {
                for (reservation, bytes) in std::mem::take(&mut unasked).into_iter().zip(answers) {
                    match bytes {
                        None => unasked.push(reservation),
                        Some(0) => {}
                        Some(bytes) => retained.push((reservation, bytes)),
                    }
                }
            }
        }
    }
    failure.filter(|_| retained.is_empty()).map_or(Ok(retained), Err)
}

/// The manifest of the newest checkpoint. A damaged one counts as none, because damaged state must be removable, too.
fn read_latest(store: &Store) -> Result<Option<Manifest>> {
    Ok(Log::read(store)?.latest_checkpoint().and_then(|last| Manifest::read(store, &last.manifest_ref()).ok()))
}

fn splits_of(manifest: Option<&Manifest>, step: &SourceStep) -> Vec<SplitStart> {
    let saved = manifest.iter().flat_map(|manifest| &manifest.sources).filter(|saved| saved.table == step.table);
    saved.flat_map(|saved| &saved.splits).map(|split| split.start.clone()).collect()
}

fn within_table(error: Error, step: &SourceStep) -> Error {
    error.within(format!("table \"{}\"", step.table))
}

/// The releasers of the plan's sources, which have credentials, and then `more`.
fn releasers(plan: &Plan, more: &[Arc<dyn Releaser>]) -> Vec<Arc<dyn Releaser>> {
    plan.sources().filter_map(|(_, step)| step.source.releaser()).chain(more.iter().cloned()).collect()
}

/// The reservations of the sources of `plan` when they resume their `splits`.
fn find_used(plan: &Plan, store: &Store, splits: impl Fn(&SourceStep) -> Vec<SplitStart>) -> Result<Vec<Reserved>> {
    let mut used = Vec::new();
    for (_, step) in plan.sources() {
        let reservations = step.source.reservations(&owner(plan, store, step), &splits(step));
        let reserved = |reservation| Reserved { table: step.table.clone(), reservation, savepoint: None };
        used.extend(reservations.map_err(|error| within_table(error, step))?.into_iter().map(reserved));
    }
    Ok(used)
}

/// The reservations that the splits of `manifest` name.
fn recognize(manifest: Option<&Manifest>, releasers: &[Arc<dyn Releaser>]) -> Vec<Reserved> {
    let mut found = Vec::new();
    for saved in manifest.iter().flat_map(|manifest| &manifest.sources) {
        let splits: Vec<SplitStart> = saved.splits.iter().map(|split| split.start.clone()).collect();
        let reservations = releasers.iter().map(|releaser| releaser.recognize(&splits)).find(|all| !all.is_empty());
        found.extend(reservations.into_iter().flatten().map(|reservation| Reserved {
            table: saved.table.clone(),
            reservation,
            savepoint: None,
        }));
    }
    found
}

/// Joins three accounts of the same reservations. Those that are `used` or `recorded` have the details, those that were
/// `recognized` in a checkpoint have the positions.
fn merge(used: &[Reserved], recorded: &[Reserved], recognized: Vec<Reserved>) -> Vec<Reserved> {
    let mut merged: Vec<Reserved> = Vec::new();
    for reserved in used.iter().chain(recorded) {
        if !is_among(reserved, &merged) {
            merged.push(reserved.clone());
        }
    }
    for found in recognized {
        let mut is_known = false;
        // the positions are those on the server that the table names now
        let current = used.iter().map(|used| &used.reservation).find(|used| used.is_named_like(&found.reservation));
        let has_positions = |known: &Reservation| {
            current.map_or_else(|| known.is_named_like(&found.reservation), |current| is_same(current, known))
        };
        for known in merged.iter_mut().filter(|known| has_positions(&known.reservation)) {
            // tables may share a reservation, and each has a split of its own in it
            let splits = &mut known.reservation.splits;
            splits.retain(|split| found.reservation.splits.iter().all(|newer| newer.id() != split.id()));
            splits.splice(0..0, found.reservation.splits.iter().cloned());
            known.savepoint.clone_from(&found.savepoint);
            is_known = true;
        }
        if !is_known {
            merged.push(found);
        }
    }
    merged
}

/// The owner follows from the store's location, not from its contents: a pipeline whose checkpoints were deleted by hand finds its
/// reservation again, instead of leaving one behind at each start.
fn owner(plan: &Plan, store: &Store, step: &SourceStep) -> Owner {
    Owner::new(&store.full_location(), &plan.settings.name, &step.table)
}
