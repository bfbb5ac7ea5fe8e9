//! Turns the primary's bindings into the reports that the follower's workers have to make.

use crate::epochs::assignment::Assignment;
use crate::epochs::orders::{AssignedSplit, Order, Orders};
use crate::source::recorded::recorded_report;
use highwater_checkpoint::feed::Feed;
use highwater_checkpoint::log::Binding;
use highwater_checkpoint::manifest::SplitState;
use highwater_connector::SplitStart;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Micros, Report, SplitReport, Watermark};
use highwater_plan::{Plan, SourceStep, StepId};
use highwater_start::beginning::Beginning;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The splits of the tables that both the primary and the follower read, as of the last replayed epoch.
pub(super) struct FollowedSplits {
    assignment: Assignment,
    workers: usize,
    sources: BTreeMap<StepId, FollowedSource>,
}

struct FollowedSource {
    splits: BTreeMap<u32, FollowedSplit>,
    reached: Watermark,
}

struct FollowedSplit {
    worker: usize,
    report: SplitReport,
    /// Set until its worker is told to open it.
    unopened: Option<AssignedSplit>,
}

impl FollowedSplit {
    fn new(id: StepId, step: &SourceStep, state: SplitState, assignment: &Assignment) -> Self {
        let SplitState { number, start, watermark, idle } = state;
        FollowedSplit {
            // Stored input is fetched by worker 0.
            worker: if step.source.can_reread(start.id()) { assignment.worker_of(id, number) } else { 0 },
            report: SplitReport { split: number, position: start.position.unwrap_or(0), rows: 0, watermark, idle },
            unopened: (watermark != Watermark::END).then_some(AssignedSplit { number, start, watermark }),
        }
    }
}

impl FollowedSplits {
    pub fn new(plan: &Plan, beginning: &Beginning, workers: usize) -> Self {
        let assignment = Assignment::new(plan, workers, |_, step| beginning.splits_of(&step.table).len());
        let restored = |(id, step): (StepId, &SourceStep)| {
            let split = |state: &SplitState| (state.number, FollowedSplit::new(id, step, state.clone(), &assignment));
            let splits = beginning.splits(&step.table)?.iter().map(split).collect();
            Some((id, FollowedSource { splits, reached: beginning.reached(&step.table) }))
        };
        let sources = plan.sources().filter_map(restored).collect();
        FollowedSplits { assignment, workers, sources }
    }

    /// The orders for an epoch that has no rows and moves no watermark.
    pub fn empty_epoch(&self, plan: &Plan, wall: Micros, checkpoint: bool) -> Orders {
        plan.sources().flat_map(|(id, _)| empty_orders(id, self.workers, wall, checkpoint)).collect()
    }

    /// The orders that replay `binding`, an epoch of `feed`.
    pub fn replay(&mut self, plan: &Plan, feed: &Feed, binding: &Binding, checkpoint: bool) -> Result<Orders> {
        let bounds = BTreeMap::from_iter(binding.sources.iter().map(|bound| (&bound.source, bound)));
        let mut orders = Orders::new();
        for (id, step) in plan.sources() {
            let Some((source, names)) = self.sources.get_mut(&id).zip(feed.splits.get(&step.table)) else {
                orders.extend(empty_orders(id, self.workers, binding.wall, checkpoint));
                continue;
            };
            source.splits.retain(|number, _| names.contains_key(number));
            let bound = bounds.get(&step.table).copied();
            source.reached = bound.map_or(source.reached, |bound| bound.reached);
            for report in bound.iter().flat_map(|bound| &bound.splits) {
                let split = match source.splits.entry(report.split) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => {
                        let unnamed = || Error::corrupt("a feed has rows of a split that it does not name");
                        let start = SplitStart::whole(names.get(&report.split).ok_or_else(unnamed)?.clone());
                        let state = SplitState { number: report.split, start, watermark: Watermark::NONE, idle: false };
                        new.insert(FollowedSplit::new(id, step, state, &self.assignment))
                    }
                };
                split.report = report.clone();
            }
            let mut shares = vec![(Vec::new(), Vec::new()); self.workers];
            for split in source.splits.values_mut() {
                let (new, reports) = &mut shares[split.worker];
                new.extend(split.unopened.take());
                reports.push(split.report.clone());
                split.report.rows = 0;
            }
            let grows = step.source.discovery_interval().is_some();
            for (worker, (new, splits)) in shares.into_iter().enumerate() {
                let ended = !grows && splits.iter().all(|split| split.watermark == Watermark::END);
                let recorded = recorded_report(id, worker, binding.wall, bound);
                let report = Report { splits, reached: source.reached, grows, ended, checkpoint, ..recorded };
                orders.push((worker as u64, Order::Replay { new, report: Box::new(report) }));
            }
        }
        Ok(orders)
    }
}

fn empty_orders(id: StepId, workers: usize, wall: Micros, checkpoint: bool) -> impl Iterator<Item = (u64, Order)> {
    (0..workers).map(move |worker| {
        let report = Box::new(Report { checkpoint, ..recorded_report(id, worker, wall, None) });
        (worker as u64, Order::Replay { new: Vec::new(), report })
    })
}
