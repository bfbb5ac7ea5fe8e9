//! Decides at a restart which sources go on from their positions, which take a new snapshot (ADR 32), and which of these are
//! [absent](super::absent) meanwhile.
//!
//! This is no part of preparing a start, because a source may change its system to resume, as by making a lost replication slot again.

use super::reservations::owner_of_inherited;
use crate::context::local::Local;
use highwater_checkpoint::gaps::Gaps;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::reservations::Reserved;
use highwater_checkpoint::store::Store;
use highwater_connector::SplitStart;
use highwater_connector::log::LogTable;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Watermark;
use highwater_plan::{Action, Plan, SourceStep, StepId, upstream};
use highwater_start::backfill::Decision;
use highwater_start::backfill::roles::Backfill;
use highwater_start::tables::AWAITED_SNAPSHOT;
use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use tracing::{info, warn};

/// The tables of a checkpoint that do not go on from their positions.
#[derive(Default)]
pub struct Resumption {
    /// All of them.
    pub new_snapshots: BTreeSet<String>,
    /// Those that were absent in the checkpoint.
    were_absent: BTreeSet<String>,
    /// Those whose sources have refused to resume them. The error ends the run unless the table can be set aside.
    refused: BTreeMap<String, Error>,
}

/// Lets the sources check their positions in `manifest`. The positions of the tables that take a new snapshot are removed: of those that
/// need one, and of those for which the `decision` wants one.
pub fn resume_sources(
    local: &Local,
    store: &Store,
    manifest: &mut Manifest,
    accept_gap: bool,
    decision: &Decision,
) -> Result<Resumption> {
    let gaps = read_gaps(&local.plan, store, Some(manifest))?;
    let recorded = decision.restores_savepoint.then(|| Reserved::read_all(store)).transpose()?;
    let mut resumption = Resumption::default();
    let mut by_connector: BTreeMap<Option<TypeId>, (Vec<usize>, Vec<LogTable>)> = BTreeMap::new();
    for (_, step) in local.plan.sources() {
        let SourceStep { table, source, .. } = step;
        let Some(index) = manifest.sources.iter().position(|saved| saved.table == *table) else { continue };
        let open = manifest.sources[index].splits.iter().filter(|split| split.watermark != Watermark::END);
        let mut starts: Vec<SplitStart> = open.map(|split| split.start.clone()).collect();
        source.end_excluded(&mut starts)?;
        let was_absent = starts.iter().any(|start| start.name == AWAITED_SNAPSHOT);
        resumption.were_absent.extend(was_absent.then(|| table.clone()));
        let is_unreadable = source.snapshots_after_gap() && gaps.is_unreadable(table);
        if was_absent || is_unreadable || decision.snapshots.contains(table) || source.wants_new_snapshot(&starts) {
            resumption.new_snapshots.insert(table.clone());
            continue;
        }
        let (indexes, tables) = by_connector.entry(source.log().map(|log| log.source.type_id())).or_default();
        indexes.push(index);
        let owner = recorded.as_ref().map(|recorded| owner_of_inherited(&local.plan, store, step, &starts, recorded));
        let owner = owner.transpose()?.flatten();
        tables.push(LogTable { name: table, source: source.as_ref(), owner, splits: Some(starts) });
    }

    // The tables of one connector are asked together, so that they can share a connection.
    for (connector, (indexes, tables)) in by_connector {
        let within = |error: Error, table: &LogTable| error.within(format!("table \"{}\"", table.name));
        let together = connector.map(|_| tables[0].source.resume_together(&tables, accept_gap, &local.context));
        let mut together = together.transpose().map_err(|error| within(error, &tables[0]))?.into_iter().flatten();
        for (index, table) in indexes.into_iter().zip(&tables) {
            let may_snapshot = table.source.snapshots_after_gap();
            match together.next().unwrap_or_else(|| table.source.resume(table.starts(), accept_gap, &local.context)) {
                Err(gap) if gap.is_gap() && (may_snapshot || decision.snapshots_after_gap.contains(table.name)) => {
                    warn!(table = table.name, "{gap}")
                }
                Err(error) if is_lasting(&error) && may_snapshot => {
                    resumption.refused.insert(table.name.to_owned(), within(error, table));
                }
                Err(error) => return Err(within(error, table)),
                // a repair records a gap for a mirror's table, whatever its 'scan.on-gap' is
                Ok(_) if gaps.contains(table.name) && (may_snapshot || local.plan.is_of_mirror(table.name)) => {}
                // rows that other processes keep do not reach the source
                Ok(_) if table.source.row_index().is_some() && local.workers.len() < local.context.workers => {}
                Ok(starts) => {
                    let splits = manifest.sources[index].splits.iter_mut();
                    let open = splits.filter(|split| split.watermark != Watermark::END);
                    open.zip(starts).for_each(|(split, start)| split.start = start);
                    continue;
                }
            }
            resumption.new_snapshots.insert(table.name.to_owned());
        }
    }

    for table in resumption.new_snapshots.iter().filter(|table| !resumption.refused.contains_key(*table)) {
        info!(table, "takes a new snapshot, and passes on how it differs from the kept rows");
    }
    manifest.sources.retain(|saved| !resumption.new_snapshots.contains(&saved.table));
    Ok(resumption)
}

fn read_gaps(plan: &Plan, store: &Store, manifest: Option<&Manifest>) -> Result<Gaps> {
    if plan.copies.is_empty() && !plan.sources().any(|(_, step)| step.source.snapshots_after_gap()) {
        return Ok(Gaps::default());
    }
    Gaps::after(store, manifest.map_or(0, |manifest| manifest.generation))
}

/// True if a restart alone would meet `error` again.
pub(super) fn is_lasting(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Data | ErrorKind::Invalid)
}

impl Resumption {
    /// The sources that are absent at the start, each with its host. `manifest` has the tables that go on from their positions.
    pub fn choose_absent(
        &self,
        plan: &Plan,
        store: &Store,
        manifest: Option<&Manifest>,
        backfill: &Backfill,
    ) -> Result<BTreeMap<StepId, StepId>> {
        let gaps = read_gaps(plan, store, manifest)?;
        let needed = needed_sources(plan, backfill, manifest.is_none());
        let saved: BTreeSet<&String> = manifest.iter().flat_map(|all| &all.sources).map(|saved| &saved.table).collect();
        let (mut hosts, mut others): (Vec<_>, Vec<_>) =
            plan.sources().partition(|(_, step)| saved.contains(&step.table));
        let resumed = hosts.len();
        let may_fail = |table: &str| {
            gaps.is_unreadable(table) || self.were_absent.contains(table) || self.refused.contains_key(table)
        };
        others.sort_by_key(|(_, step)| may_fail(&step.table));
        let mut absent = BTreeMap::new();
        for (id, step) in others {
            // where no table could go on, those that are likely to be readable share the first snapshot
            let candidates = if may_fail(&step.table) { &hosts[..] } else { &hosts[..resumed] };
            let host = candidates.iter().find(|(_, host)| step.source.can_join(host.source.as_ref()));
            if let Some((host, _)) = host.filter(|_| plan.is_of_mirror(&step.table) && !needed.contains(&id)) {
                absent.insert(id, *host);
            } else if let Some(error) = self.refused.get(&step.table) {
                return Err(error.clone());
            } else {
                hosts.push((id, step));
            }
        }
        Ok(absent)
    }
}

/// The sources that must not be absent from a checkpoint. A view can wait for a table, but a sink would be given rows that follow from no
/// state of the database, and a backfill keeps the rows that wait for a snapshot only in memory.
pub(super) fn needed_sources(plan: &Plan, backfill: &Backfill, is_first_run: bool) -> BTreeSet<StepId> {
    // such a step may have a result for a table without rows, such as a count of 0
    let begins_empty = |id: StepId| {
        let step = &plan.steps[id];
        let copies = matches!(step.action, Action::Upsert { .. } | Action::NetChanges(_) | Action::Sink(_));
        step.has_state() && !copies && (is_first_run || backfill.takers.contains(&id))
    };
    let sinks = plan.sinks().map(|(id, _)| id).filter(|id| {
        plan.sources_of(*id).len() > 1 || upstream(&plan.steps, *id, |step| &step.inputs).any(begins_empty)
    });
    let rewritten = backfill.deferred.iter().chain(backfill.corrected.keys()).flat_map(|id| plan.sources_of(*id));
    let rewritten = rewritten.chain(backfill.converted.keys().copied());
    let read = sinks.chain(backfill.awaited_columns.keys().copied()).flat_map(|id| plan.sources_of(id));
    let joined_by_arrival = plan.processing_time_joins().flatten().flatten();
    read.chain(joined_by_arrival).chain(rewritten.filter(|id| !backfill.rewritten_later.contains(id))).collect()
}
