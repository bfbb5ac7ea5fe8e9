//! The metronome's work in a follower: it orders the primary's epochs again, and then the takeover.

use super::feed_reader::{FeedReader, Fetched, poll_interval};
use super::readiness::{PROBATION_MAX, Readiness};
use super::shadow::ShadowCheckpoints;
use super::splits::FollowedSplits;
use super::start::expect_wanted;
use super::takeover;
use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::epochs::orders::{Order, Orders};
use crate::process::handover::{Progress, give_up};
use crate::process::io_thread::IoThread;
use crate::source::shared::Sources;
use crate::startup::PreparedSources;
use highwater_checkpoint::feed::Digests;
use highwater_checkpoint::manifest::Manifest;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Epoch, Micros};
use highwater_plan::Interval;
use highwater_start::StartOptions;
use highwater_start::inheritance::Inheritance;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;

/// Limit for the feeds in memory, the epochs in the dataflow, and the shadow checkpoints in progress.
const IN_FLIGHT_MAX: usize = 2;

/// More epochs may be in the dataflow while they have few rows together. Such epochs take little but their latency, so a follower gains
/// only if it overlaps more of them than its primary.
const SMALL_EPOCHS_MAX: usize = 32;
const SMALL_ROWS_MAX: u64 = 16_384;

/// What the metronome does next.
pub(crate) enum Beat {
    /// It sends the orders for the open epoch, and opens this one.
    Epoch(Orders, Epoch),
    Wait,
    /// It sends the orders to go live, and opens the first epoch of these checkpoints.
    TakeOver(Orders, Arc<Checkpoints>, Box<PreparedSources>),
    /// It goes on as in a run that has begun from these checkpoints.
    Live(Arc<Checkpoints>),
}

enum Stage {
    Following,
    /// The follower has fenced the primary by appending `Start`. Holds the primary's last checkpoint.
    Started(Box<Manifest>),
    /// The workers are being told to go live.
    Resumed(Arc<Checkpoints>),
}

pub(crate) struct Pacemaker {
    checkpoints: Arc<Checkpoints>,
    sources: Rc<Sources>,
    options: StartOptions,
    stage: Stage,
    reader: Arc<Mutex<FeedReader>>,
    polls: IoThread<(), Result<Option<Fetched>>>,
    next_poll: Duration,
    /// The feeds that have epochs left to order, and the number of ordered epochs of the first.
    feeds: VecDeque<Fetched>,
    ordered: usize,
    /// The epochs in the dataflow, each with its number of rows.
    open: VecDeque<(Epoch, u64)>,
    /// The primary's checkpoint up to which feeds were fetched.
    fetched_until: Epoch,
    /// For each ordered feed that is not verified yet, the follower's epoch at its end.
    unverified: VecDeque<Epoch>,
    verified: u64,
    /// The processing time of the last ordered epoch.
    wall: Micros,
    splits: FollowedSplits,
    readiness: Readiness,
}

impl Pacemaker {
    /// `None` unless the run is a follower. `waker` runs the metronome.
    pub fn new(local: &Local, sources: &Rc<Sources>, options: &StartOptions, waker: Waker) -> Result<Option<Self>> {
        let Some((checkpoints, role)) = local.mode.checkpoints_to().zip(local.beginning().follower.as_ref()) else {
            return Ok(None);
        };
        let beginning = &checkpoints.beginning;
        let Some((follower, base)) = beginning.follower_id().zip(beginning.manifest.as_ref()) else { return Ok(None) };
        let reader = Arc::new(Mutex::new(FeedReader::new(&checkpoints.store, follower)?));
        let polled = Arc::clone(&reader);
        let polls = IoThread::start("feeds", &checkpoints.offload, move |()| lock(&polled).poll())?;
        polls.wake_with(waker);
        let probation = match local.checkpoint_interval() {
            Some(Interval::Every(every)) => every.saturating_mul(2).min(PROBATION_MAX),
            _ => PROBATION_MAX,
        };
        Ok(Some(Pacemaker {
            checkpoints: Arc::clone(checkpoints),
            sources: Rc::clone(sources),
            options: options.clone(),
            stage: Stage::Following,
            reader,
            polls,
            next_poll: Duration::ZERO,
            feeds: VecDeque::new(),
            ordered: 0,
            open: VecDeque::new(),
            fetched_until: base.epoch,
            unverified: VecDeque::new(),
            verified: 0,
            wall: role.wall,
            splits: FollowedSplits::new(&local.plan, beginning, local.context.workers),
            readiness: Readiness::new(local.context.clock.monotonic() + probation),
        }))
    }

    /// The processing time of the last ordered epoch.
    pub fn wall(&self) -> Micros {
        self.wall
    }

    /// The next thing to do while `epoch` is open.
    pub fn beat(&mut self, epoch: Epoch, shadow: &mut ShadowCheckpoints, local: &Local) -> Result<Beat> {
        let handover = local.control.handover();
        if handover.promotion.get().is_none() {
            expect_wanted(local)?;
        }
        if let Stage::Resumed(checkpoints) = &self.stage {
            return Ok(if local.probe.less_than(&epoch) { Beat::Wait } else { Beat::Live(Arc::clone(checkpoints)) });
        }
        if epoch == local.first_epoch() {
            return Ok(self.store_backfill(epoch, shadow, local));
        }
        self.fetch(local)?;
        let pending = shadow.expected.len();

        if pending < IN_FLIGHT_MAX
            && self.has_room(local)
            && let Some(orders) = self.replay(epoch, shadow, local)?
        {
            return Ok(Beat::Epoch(orders, epoch + 1));
        }
        match &self.stage {
            Stage::Following => self.report_progress(shadow.verified, local)?,
            Stage::Started(last) if self.fetched_until == last.epoch && self.feeds.is_empty() && pending == 0 => {
                return self.go_live(epoch, Manifest::clone(last), local);
            }
            _ => {}
        }
        Ok(Beat::Wait)
    }

    /// True if the dataflow can take another epoch.
    fn has_room(&mut self, local: &Local) -> bool {
        self.open.retain(|(epoch, _)| local.probe.less_equal(epoch));
        let are_small = self.open.iter().map(|(_, rows)| rows).sum::<u64>() < SMALL_ROWS_MAX;
        let large_max = if local.budget.has_spilled() { 1 } else { IN_FLIGHT_MAX };
        self.open.len() < if are_small { SMALL_EPOCHS_MAX } else { large_max }
    }

    /// Takes a shadow checkpoint as soon as state is restored and backfilled, so that the takeover need not store that state.
    fn store_backfill(&mut self, first: Epoch, shadow: &mut ShadowCheckpoints, local: &Local) -> Beat {
        if local.probe.less_than(&first) {
            if local.backfill().is_active() {
                local.control.handover().set_progress(Progress::Backfilling);
            }
            return Beat::Wait;
        }
        shadow.expected.insert(first, Digests::new());
        Beat::Epoch(self.splits.empty_epoch(&local.plan, self.wall, true), first + 1)
    }

    /// Takes the result of a poll, appends `Start` if the follower is promoted, and begins the next poll if that is due.
    fn fetch(&mut self, local: &Local) -> Result<()> {
        let now = local.context.clock.monotonic();
        if let Some(fetched) = self.polls.poll()?.transpose()? {
            let behind = fetched.as_ref().and_then(|fetched| fetched.behind);
            self.readiness.on_poll(behind);
            self.next_poll = if behind.is_some() { now } else { now + poll_interval(&self.checkpoints.store) };
            self.fetched_until = fetched.as_ref().map_or(self.fetched_until, |fetched| fetched.feed.epoch);
            self.feeds.extend(fetched);
        }
        if self.polls.in_flight() > 0 {
            return Ok(());
        }
        if let (Stage::Following, Some(order)) = (&self.stage, local.control.handover().promotion.get()) {
            let last = takeover::start(local, &self.options, &mut lock(&self.reader), order)?;
            self.stage = Stage::Started(Box::new(last));
        }
        let is_due = match &self.stage {
            Stage::Started(last) => self.fetched_until < last.epoch,
            _ => now >= self.next_poll,
        };
        if is_due && self.feeds.len() < IN_FLIGHT_MAX {
            self.polls.submit(());
        }
        Ok(())
    }

    /// The orders that replay the primary's next epoch as `epoch`, if it has been fetched.
    fn replay(&mut self, epoch: Epoch, shadow: &mut ShadowCheckpoints, local: &Local) -> Result<Option<Orders>> {
        let Some(Fetched { feed, inputs, behind }) = self.feeds.front_mut() else { return Ok(None) };
        let binding = feed.bindings.get(self.ordered).ok_or_else(|| Error::corrupt("a feed has no epochs"))?;
        self.ordered += 1;
        self.wall = binding.wall;
        self.open.push_back((epoch, binding.records()));
        let mut stored = self.sources.stored_inputs.borrow_mut();
        for (origin, rows) in inputs.remove(&binding.epoch).into_iter().flatten() {
            stored.entry((epoch, origin.table.clone())).or_default().push_back((origin, rows));
        }
        // No source takes the rows of a table that the new version has dropped.
        stored.retain(|(of, _), _| local.probe.less_equal(of));
        let is_end = self.ordered == feed.bindings.len();
        let expected = &mut shadow.expected;
        // A follower that is behind gains by not waiting for a checkpoint of each feed.
        let checkpoint = is_end && (behind.is_none() || expected.is_empty());
        let orders = self.splits.replay(&local.plan, feed, binding, checkpoint)?;
        if checkpoint {
            expected.insert(epoch, std::mem::take(&mut feed.digests));
        }
        if is_end {
            self.feeds.pop_front();
            self.ordered = 0;
            self.unverified.push_back(epoch);
        }
        Ok(Some(orders))
    }

    fn report_progress(&mut self, verified: Option<Epoch>, local: &Local) -> Result<()> {
        let Some(stored) = verified else { return Ok(()) };
        while self.unverified.pop_front_if(|end| *end <= stored).is_some() {
            self.verified += 1;
        }
        let fetched = (self.unverified.len() + self.feeds.len()) as u64;
        let now = local.context.clock.monotonic();
        local.control.handover().set_progress(self.readiness.progress(self.verified, fetched, now));
        if self.readiness.is_stalled(now) {
            Err(give_up("the follower does not keep up with the running pipeline"))
        } else {
            Ok(())
        }
    }

    /// Ends the follower's last `epoch`, in which it has the state of the primary's `last` checkpoint.
    fn go_live(&mut self, epoch: Epoch, last: Manifest, local: &Local) -> Result<Beat> {
        let log = &mut lock(&self.reader).log;
        // One time stays free for the corrections of sinks.
        let first = log.last_epoch().unwrap_or(0).max(epoch) + 2;
        let unprintable = |error: serde_json::Error| Error::internal(error.to_string());
        let former = (!local.backfill().corrected.is_empty()).then(|| serde_json::to_string(&last));
        let former = former.transpose().map_err(unprintable)?;
        let (resumed, prepared) = takeover::resume(local, &self.checkpoints, &self.options, log, last, first)?;
        let resumed = Arc::new(resumed);
        self.stage = Stage::Resumed(Arc::clone(&resumed));
        let inheritance = Inheritance::new(resumed.beginning.manifest.as_ref(), first, local.context.workers);
        let inheritance = serde_json::to_string(&inheritance).map_err(unprintable)?;
        let order = Order::GoLive { first, wall: self.wall, former, inheritance };
        let orders = (0..local.context.workers as u64).map(|worker| (worker, order.clone())).collect();
        Ok(Beat::TakeOver(orders, resumed, Box::new(prepared)))
    }
}
