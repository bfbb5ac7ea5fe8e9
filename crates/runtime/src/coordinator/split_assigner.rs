//! Lists the splits of the sources, and assigns them to workers.

use super::Coordinator;
use crate::context::local::Local;
use crate::epochs::assignment::{Assignment, warn_of_idle_workers};
use crate::epochs::orders::{AssignedSplit, Order, Orders};
use crate::source::absent::AbsentTable;
use crate::source::commits::has_whole_commits;
use crate::source::discovery::{Discovery, Found, added_during_stop};
use crate::source::reservations::{owner_in_run, reserve_splits, start_logs};
use crate::source::start_positions::StartPositions;
use highwater_checkpoint::gaps::Refusal;
use highwater_checkpoint::manifest::SplitState;
use highwater_connector::{Phase, SplitStart};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Epoch, Micros, Rewind, Watermark};
use highwater_plan::{Action, SourceStep, StepId, Tick};
use highwater_start::tables::AWAITED_SNAPSHOT;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// The number of workers that read the snapshots of more tables than that. Each needs a connection.
const SNAPSHOT_WORKERS: usize = 4;

/// Assigns splits to workers.
pub(super) struct SplitAssigner {
    coordinator: Rc<Coordinator>,
    discovery: Discovery,
    assignment: Assignment,
    /// The number of workers that read the snapshots of tables with a log.
    snapshot_workers: usize,
    wall: Micros,
}

impl SplitAssigner {
    /// Lists and assigns the splits of all sources, and starts to look for new ones. The first epoch begins at `wall`.
    pub fn start(local: &Local, coordinator: &Rc<Coordinator>, wall: Micros) -> Result<(Self, Orders)> {
        let Coordinator { sources, snapshots, .. } = coordinator.as_ref();
        let starts = &coordinator.prepared.borrow().starts;
        let mut known = BTreeMap::new();
        let mut listed: BTreeMap<StepId, Vec<AssignedSplit>> = BTreeMap::new();
        let mut of_logs = start_logs(local, starts)?;
        let mut refusals = match local.mode.checkpoints_to().filter(|own| !own.beginning.absent.is_empty()) {
            Some(checkpoints) => Refusal::read_before(&checkpoints.store, checkpoints.beginning.generation)?,
            None => BTreeMap::new(),
        };

        for (id, source) in local.plan.sources() {
            if let Some(host_id) = local.host_of(id)
                && let Action::Source(host) = &local.plan.steps[host_id].action
            {
                let table = AbsentTable {
                    id,
                    name: source.table.clone(),
                    source: Arc::clone(&source.source),
                    owner: owner_in_run(source, local),
                    refusal: refusals.remove(&source.table),
                    counters: local.counters(id),
                };
                sources.absent.add(table, host_id, &host.source);
                listed.insert(id, vec![AssignedSplit::whole((0, AWAITED_SNAPSHOT.to_owned()))]);
                continue;
            }

            let mut started = of_logs.remove(&id).map(Vec::into_iter);
            let before = starts.resumed_splits(local.beginning(), &source.table);
            let new = match before {
                Some(before) => added_during_stop(source, before, &local.context),
                None => {
                    first_splits(source, started.take().map(|all| all.map(|split| split.name).collect()), starts, local)
                }
            };
            let new = new.map_err(|error| error.within(format!("table \"{}\"", source.table)))?;
            let restored = |split: &SplitState| AssignedSplit {
                number: split.number,
                start: started
                    .as_mut()
                    .filter(|_| split.watermark != Watermark::END)
                    .and_then(Iterator::next)
                    .unwrap_or_else(|| split.start.clone()),
                watermark: split.watermark,
            };
            let mut splits: Vec<AssignedSplit> = before.unwrap_or_default().iter().map(restored).collect();
            let next = splits.last().map_or(0, |last| last.number + 1);
            splits.extend((next..).zip(new).map(AssignedSplit::whole));

            let open = splits.iter().filter(|split| split.watermark != Watermark::END);
            let phases = open.map(|split| (split.number, source.source.phase(split.start.id())));
            let is_compared = local.takes_new_snapshot(&source.table) || local.backfill().reprocessed.contains(&id);
            snapshots.watch(id, sources.logs.number_of(id), is_compared, phases);
            if local.awaits_backlog(id, source) {
                snapshots.await_backlog(
                    id,
                    local.context.workers,
                    local.backfill().awaited_watermarks.get(&id).copied(),
                );
            }
            if snapshots.pending() && matches!(local.plan.settings.tick, Tick::Rows(_)) {
                let error = Error::invalid("a database cannot be read when 'tick' is a number of rows");
                return Err(error.help("SET 'tick' to a duration").within(format!("table \"{}\"", source.table)));
            }
            known.insert(id, splits.iter().map(|split| (split.number, split.start.name.clone())).collect());
            listed.insert(id, splits);
        }

        let workers = local.context.workers;
        warn_of_idle_workers(&local.plan, listed.values().map(Vec::len).sum(), workers);
        let assigner = SplitAssigner {
            coordinator: Rc::clone(coordinator),
            discovery: Discovery::start(local, known)?,
            assignment: Assignment::new(&local.plan, workers, |id, _| listed[&id].len()),
            snapshot_workers: if sources.logs.tables() > SNAPSHOT_WORKERS { SNAPSHOT_WORKERS } else { usize::MAX },
            wall,
        };
        let tables = local.plan.sources().zip(listed.into_values());
        let orders = tables.flat_map(|((id, source), splits)| assigner.assign(id, source, splits, local)).collect();
        Ok((assigner, orders))
    }

    /// The orders that follow from the searches that have ended since the last call.
    pub fn assign_found(&self, local: &Local) -> Result<Orders> {
        let found = self.discovery.poll(self.coordinator.last_reports.as_ref(), local)?;
        Ok(found.into_iter().flat_map(|found| self.more(found, local)).collect())
    }

    /// The orders that follow from a search during the run.
    fn more(&self, Found { source, new, obsolete, ceiling }: Found, local: &Local) -> Orders {
        let (_, step) = local.plan.sources().find(|(id, _)| *id == source).expect("only sources find splits");
        let mut orders = self.assign(source, step, new.into_iter().map(AssignedSplit::whole).collect(), local);
        orders.retain(|(_, order)| !matches!(order, Order::Read { splits, .. } if splits.is_empty()));
        if !obsolete.is_empty() {
            let forget = Order::Forget { source: source as u32, splits: obsolete };
            orders.extend((0..local.context.workers as u64).map(|worker| (worker, forget.clone())));
        }
        orders.extend(ceiling.map(|ceiling| (0, Order::Release { source: source as u32, ceiling })));
        orders
    }

    /// The orders by which absent tables load their complete snapshots from `epoch` on.
    pub fn load_snapshots(&self, epoch: Epoch, local: &Local) -> Orders {
        let Coordinator { sources, snapshots, .. } = self.coordinator.as_ref();
        let load = |(source, start): (StepId, SplitStart)| {
            let phases = [(0, Phase::Snapshot), (1, Phase::AfterSnapshot)];
            snapshots.watch(source, sources.logs.number_of(source), true, phases.into_iter());
            self.note_name(source, 1, &start.name, local);
            let splits = vec![AssignedSplit { number: 1, start, watermark: Watermark::NONE }];
            (0, Order::Read { source: source as u32, splits, wall: self.wall })
        };
        sources.absent.poll(epoch, &local.control, &local.context).into_iter().map(load).collect()
    }

    /// Only checkpoints need the names, and only they forget those of ended splits.
    fn note_name(&self, source: StepId, number: u32, name: &str, local: &Local) {
        if local.takes_checkpoints() {
            self.coordinator.names.note(source, number, name);
        }
    }

    /// Assigns splits: one order for each worker.
    fn assign(&self, source: StepId, step: &SourceStep, splits: Vec<AssignedSplit>, local: &Local) -> Orders {
        if has_whole_commits(&local.plan, step) {
            let unread = splits.iter().filter(|split| split.watermark != Watermark::END);
            let commits = unread.map(|split| (split.number, step.source.commit_of(split.start.id())));
            self.coordinator.rounds.borrow_mut().add(source, &Vec::from_iter(commits));
        }
        let mut shares: Vec<Vec<AssignedSplit>> = vec![Vec::new(); local.context.workers];
        for split in splits {
            self.note_name(source, split.number, &split.start.name, local);
            let worker = match step.source.phase(split.start.id()) {
                _ if step.source.log().is_none() => self.assignment.worker_of(source, split.number),
                phase if phase == Phase::AfterSnapshot || split.start.name == AWAITED_SNAPSHOT => 0,
                _ => self.assignment.worker_of(source, split.number) % self.snapshot_workers,
            };
            shares[worker].push(split);
        }
        let (source, wall) = (source as u32, self.wall);
        let order = |(worker, splits): (usize, _)| (worker as u64, Order::Read { source, splits, wall });
        shares.into_iter().enumerate().map(order).collect()
    }
}

/// The splits of a source that has no position in a checkpoint. They may have been `listed` with those of other tables.
fn first_splits(
    step: &SourceStep,
    listed: Option<Vec<String>>,
    starts: &StartPositions,
    local: &Local,
) -> Result<Vec<String>> {
    if let Some(rewind) = local.beginning().rewind {
        match step.source.rewound_splits(rewind, &local.context)? {
            Some(splits) => return Ok(splits),
            None if rewind == Rewind::Beginning => {}
            None => {
                tracing::warn!(table = step.table, "the table cannot seek to a time: it is read as at a first start")
            }
        }
    }
    let splits = listed.map_or_else(|| reserve_splits(step, local), Ok)?;
    if let Some(checkpoints) = local.mode.checkpoints_to() {
        starts.record(&checkpoints.store, &step.table, &splits)?;
    }
    Ok(splits)
}
