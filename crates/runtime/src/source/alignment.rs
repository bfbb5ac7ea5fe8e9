//! Watermark alignment: of the splits that have rows to give, the one that is furthest behind in event time is read.
//!
//! Rows that are ahead of the watermark wait in the state of windows and joins. If splits were read in turn, a day of hourly files would put
//! all of the day there. Only a split with a backlog makes others wait, so a quiet one never does. Each worker aligns its own splits, and
//! the sources that are joined by event time. With those of the other workers it aligns them to within a [lead].

mod lead;
pub(crate) mod peers;

use crate::context::local::Local;
use crate::metrics::facts::waits_for_watermark;
use highwater_core::time::Watermark;
use highwater_plan::{Action, JoinScope, StepId};
use lead::{Lead, has_large_state};
use peers::PeerBacklogs;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;
use timely::scheduling::Activator;

/// Bytes to read before the other operators get their turn.
pub const TURN_BYTES: usize = 1 << 20;

/// The part of `inflight_bytes` by which a source may be ahead of the other workers.
const LEAD_PART: usize = 16;

/// The order in which splits are polled during one turn of a source.
#[derive(Default)]
pub struct Queue {
    /// Splits whose last poll was empty. They come first, so that they count as idle only as long as they are.
    quiet: Vec<usize>,
    /// The others, by watermark and then by rank.
    busy: BinaryHeap<Reverse<(Watermark, u64, usize)>>,
}

impl Queue {
    pub fn push_quiet(&mut self, split: usize) {
        self.quiet.push(split);
    }

    /// Adds a split that may have more rows. Among equal watermarks the least `rank` comes first.
    pub fn push_busy(&mut self, split: usize, watermark: Watermark, rank: u64) {
        self.busy.push(Reverse((watermark, rank, split)));
    }

    /// The next split to poll; None if all that are left are beyond `limit`.
    pub fn pop(&mut self, limit: Watermark) -> Option<usize> {
        self.quiet
            .pop()
            .or_else(|| (self.backlog() <= limit).then(|| self.busy.pop())?.map(|Reverse((.., split))| split))
    }

    /// The least watermark of the splits that may have more rows; the end if there are none.
    pub fn backlog(&self) -> Watermark {
        self.busy.peek().map_or(Watermark::END, |Reverse((watermark, ..))| *watermark)
    }
}

/// The [backlog](Queue::backlog) of each source of a worker, and how to wake the source.
#[derive(Default)]
pub struct Backlogs {
    own: RefCell<BTreeMap<StepId, (Watermark, Activator)>>,
    pub peers: PeerBacklogs,
}

/// Aligns a source with the sources that it is joined with by event time, and with itself on the other workers.
pub struct Alignment {
    backlogs: Rc<Backlogs>,
    source: StepId,
    partners: Vec<StepId>,
    /// The partners that it waits for: those that all its results depend on, so that no other query is held up.
    awaited: Vec<StepId>,
    /// The steps that keep its rows until the watermark has passed them.
    waiting_steps: Vec<StepId>,
    /// `None` on a single worker, and if no step waits for its event time.
    lead: Option<Lead>,
    activator: Activator,
}

impl Alignment {
    pub fn new(source: StepId, activator: Activator, backlogs: &Rc<Backlogs>, local: &Local) -> Self {
        let plan = &local.plan;
        let joins = (0..plan.steps.len()).filter(|id| match &plan.steps[*id].action {
            Action::Join(join) => {
                matches!(join.scope, JoinScope::InWindows(_) | JoinScope::AsOf(_) | JoinScope::Interval(_))
            }
            _ => false,
        });
        let is_timed = |id: &StepId| match &plan.steps[*id].action {
            Action::Source(step) => step.time.is_some() && !step.by_processing_time(),
            _ => false,
        };
        let joined = joins.map(|join| plan.sources_of(join)).filter(|sources| sources.contains(&source));
        let partners: Vec<StepId> =
            joined.flatten().filter(|other| *other != source && is_timed(other) && is_timed(&source)).collect();
        let is_read = |id: &StepId| plan.steps.iter().flat_map(|step| &step.inputs).any(|input| input.from == *id);
        let results = (0..plan.steps.len()).filter(|id| !partners.is_empty() && !is_read(id));
        let results: Vec<_> = results.map(|id| plan.sources_of(id)).filter(|of| of.contains(&source)).collect();
        let awaited =
            partners.iter().copied().filter(|partner| results.iter().all(|of| of.contains(partner))).collect();

        let waiting_steps: Vec<StepId> = (0..plan.steps.len())
            .filter(|id| waits_for_watermark(&plan.steps[*id].action) && plan.sources_of(*id).contains(&source))
            .collect();
        let has_lead = local.context.workers > 1 && is_timed(&source) && !waiting_steps.is_empty();
        let lead = has_lead.then(|| Lead::new((plan.settings.inflight_bytes / LEAD_PART).max(TURN_BYTES)));

        backlogs.own.borrow_mut().insert(source, (Watermark::END, activator.clone()));
        Alignment { backlogs: Rc::clone(backlogs), source, partners, awaited, waiting_steps, lead, activator }
    }

    /// The watermark beyond which this source's splits wait for its partners, or for other workers.
    pub fn limit(&self, local: &Local) -> Watermark {
        let own = self.backlogs.own.borrow();
        let of_partners = self.awaited.iter().filter_map(|partner| Some(own.get(partner)?.0));
        of_partners.chain(self.limit_of_peers(local)).min().unwrap_or(Watermark::END)
    }

    /// The least backlog on the other workers, if the source has run too far ahead of it. A stop may need any rows.
    fn limit_of_peers(&self, local: &Local) -> Option<Watermark> {
        let peers = &self.backlogs.peers;
        let lead = self.lead.as_ref().filter(|_| !local.control.stopping())?;
        let least = self.awaited.iter().chain([&self.source]).map(|source| peers.least(*source)).min()?;
        if !lead.is_used_up(least) || !has_large_state(&self.waiting_steps, local) {
            return None;
        }
        peers.wait(self.source, &self.activator);
        Some(least)
    }

    /// Notes a batch of `bytes` from a split that was at `watermark`.
    pub fn record(&mut self, watermark: Watermark, bytes: usize) {
        self.lead.iter_mut().for_each(|lead| lead.record(watermark, bytes));
    }

    /// Records this source's backlog at the end of a turn, and wakes the partners that it has held back and has now reached.
    pub fn publish(&mut self, backlog: Watermark) {
        if self.lead.as_mut().is_some_and(|lead| lead.end_turn(backlog)) {
            self.backlogs.peers.announce(self.source, backlog);
        }
        let mut backlogs = self.backlogs.own.borrow_mut();
        let Some(before) = backlogs.get_mut(&self.source).map(|(own, _)| std::mem::replace(own, backlog)) else {
            return;
        };
        for (waits_at, activator) in self.partners.iter().filter_map(|partner| backlogs.get(partner)) {
            if before < *waits_at && *waits_at <= backlog && *waits_at != Watermark::END {
                activator.activate();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quiet_splits_come_first_and_those_beyond_the_limit_wait() {
        let mut queue = Queue::default();
        queue.push_busy(0, Watermark::at(9), 0);
        queue.push_busy(1, Watermark::at(5), 2);
        queue.push_busy(2, Watermark::at(5), 1);
        queue.push_busy(3, Watermark::NONE, 3);
        queue.push_quiet(4);
        assert_eq!(std::iter::from_fn(|| queue.pop(Watermark::at(5))).collect::<Vec<_>>(), [4, 3, 2, 1]);
        assert_eq!(queue.backlog(), Watermark::at(9));
        assert_eq!((queue.pop(Watermark::END), queue.pop(Watermark::END)), (Some(0), None));
    }
}
