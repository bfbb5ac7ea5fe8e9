//! The operator that empties the outboxes of a group at each commit, and on worker 0 has the records published.

use super::backlog::Shards;
use super::publisher::{GroupDriver, Remainder};
use crate::checkpointing::{Commits, CommittedOutputs};
use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::exchange::Packet;
use crate::metrics::StepCounters;
use crate::sink::jobs::{Failure, Jobs};
use crate::sink::shard::MARKER_CHECK_INTERVAL;
use crate::state::step_checkpoint::SharedOutbox;
use crate::steps::Site;
use crate::steps::poller::Poller;
use highwater_checkpoint::object::ObjectRef;
use highwater_connector::groups::REPUBLISH_PAUSE;
use highwater_core::error::{ErrorKind, Result};
use highwater_core::time::Epoch;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// Limit for the stored size of the checkpoints that wait behind the one being published. Above it the sinks accept no further epoch.
const BACKLOG_BYTES_MAX: u64 = 256 << 20;

/// Builds the operator. `outboxes` are those of the group's members, `site` is that of the first one, and only worker 0 has a `driver`.
pub fn publish_group(
    commits: Stream<'_, Epoch, Commits>,
    outputs: CommittedOutputs,
    outboxes: Vec<SharedOutbox>,
    driver: Option<GroupDriver>,
    site: &Site,
    checkpoints: &Checkpoints,
) -> Result<()> {
    let scope = commits.scope();
    let mut builder = OperatorBuilder::new(format!("publish {}", site.name()), scope);
    let mut commits = builder.new_input(commits, Pipeline);
    // Its capability keeps the run from ending before everything is published.
    builder.new_output::<Packet>();
    let mut poller = Poller::new(scope, builder.operator_info().address);
    // Worker 0 reports the progress of all shards.
    outboxes.iter().for_each(|outbox| outbox.borrow_mut().published.clear());
    let mut scheduler =
        driver.map(|driver| Scheduler::start(driver, outputs, outboxes.clone(), site, checkpoints)).transpose()?;
    scheduler.iter().for_each(|scheduler| scheduler.jobs.wake_with(poller.waker()));
    builder.build(move |mut capabilities| {
        let mut held = capabilities.pop().filter(|_| scheduler.is_some());
        move |frontiers| {
            let mut newest = None;
            commits.for_each(|_, batch| newest = batch.drain(..).map(|(_, epoch)| epoch).max().max(newest));
            if let Some(epoch) = newest {
                outboxes.iter().for_each(|outbox| outbox.borrow_mut().forget_until(epoch));
            }
            let Some(scheduler) = scheduler.as_mut().filter(|_| held.is_some()) else { return };
            if let Err(error) = scheduler.advance(newest, frontiers[0].frontier().is_empty()) {
                scheduler.local.control.fail(error);
            }
            if scheduler.is_finished || scheduler.local.control.failed() {
                held = None;
            } else if scheduler.jobs.is_idle() && scheduler.remainder == Remainder::None {
                poller.sleep();
            } else {
                poller.rest(Duration::MAX);
            }
        }
    });
    Ok(())
}

struct Job {
    outputs: Arc<Vec<ObjectRef>>,
    /// The last checkpoint that this run has committed.
    newest: Option<Epoch>,
    checks_markers: bool,
    /// True if no checkpoint follows.
    is_last: bool,
}

struct Progress {
    published: Vec<Option<Epoch>>,
    offered: Option<Epoch>,
    remainder: Remainder,
}

/// Gives the driver's thread one job at a time, each with all records that are committed by then.
struct Scheduler {
    jobs: Jobs<Job, Progress>,
    shards: Arc<Shards>,
    outputs: CommittedOutputs,
    outboxes: Vec<SharedOutbox>,
    local: Local,
    counters: Arc<StepCounters>,
    /// The last checkpoint that this run has committed, and that of the last finished job.
    newest: Option<Epoch>,
    done: Option<Epoch>,
    offered: Option<Epoch>,
    remainder: Remainder,
    submitted_at: Duration,
    checked_at: Duration,
    is_finished: bool,
}

impl Scheduler {
    fn start(
        mut driver: GroupDriver,
        outputs: CommittedOutputs,
        outboxes: Vec<SharedOutbox>,
        site: &Site,
        checkpoints: &Checkpoints,
    ) -> Result<Self> {
        let shards = Arc::clone(&driver.shards);
        let published = driver.published.clone();
        driver.committed = checkpoints.beginning.first.checked_sub(1);
        let work = move |job: &mut Job| {
            driver.committed = driver.committed.max(job.newest);
            if job.checks_markers {
                driver.check_markers();
            }
            match driver.publish(&job.outputs) {
                Ok(remainder) => {
                    Ok(Progress { published: driver.published.clone(), offered: driver.offered, remainder })
                }
                // Unless the log shows a newer generation, it was a former one that has claimed the markers.
                Err(error) if error.kind() == ErrorKind::Fenced => Err(Failure::Transient(error)),
                Err(error) => Err(error.into()),
            }
        };
        let now = site.local.context.clock.monotonic();
        let scheduler = Scheduler {
            jobs: Jobs::start("publish group", site, checkpoints, work)?,
            shards,
            outputs,
            outboxes,
            local: site.local.clone(),
            counters: Arc::clone(&site.counters),
            newest: None,
            done: None,
            offered: None,
            remainder: Remainder::Ready,
            submitted_at: now,
            checked_at: now,
            is_finished: false,
        };
        // Report the restored progress first, because a checkpoint may be taken before the target answers.
        scheduler.report(&published);
        site.local.control.add_publisher();
        site.counters.publishing().is_untried = true;
        Ok(scheduler)
    }

    /// Takes a newly `committed` checkpoint and the result of a job, and submits the next job if one is due.
    fn advance(&mut self, committed: Option<Epoch>, is_last: bool) -> Result<()> {
        if self.local.control.failed() || self.local.is_following() {
            return Ok(());
        }
        self.newest = self.newest.max(committed);
        if self.shards.has_advanced.swap(false, Ordering::Relaxed) {
            self.jobs.note_progress();
        }
        let finished = self.jobs.poll()?;
        if let Some((job, progress)) = &finished {
            if self.done.is_none() && job.newest.is_some() {
                self.local.control.on_first_publish();
                self.counters.publishing().is_untried = false;
            }
            self.report(&progress.published);
            self.done = job.newest;
            self.offered = progress.offered;
            self.remainder = progress.remainder;
            self.is_finished = job.is_last && progress.remainder == Remainder::None;
        }
        if finished.is_some() || committed.is_some() {
            self.limit_backlog();
        }
        if self.is_finished || !self.jobs.is_idle() {
            return Ok(());
        }
        let now = self.local.context.clock.monotonic();
        let is_due = match self.remainder {
            Remainder::None => is_last || now >= self.checked_at + MARKER_CHECK_INTERVAL,
            Remainder::Ready => true,
            Remainder::Blocked => is_last && now >= self.submitted_at + REPUBLISH_PAUSE,
        };
        if is_due || self.newest > self.done {
            // After a mere stop, the next run checks the markers.
            let checks_markers = now >= self.checked_at + MARKER_CHECK_INTERVAL || (is_last && self.local.ended.get());
            if checks_markers {
                self.checked_at = now;
            }
            self.submitted_at = now;
            let outputs = Arc::clone(&self.outputs.borrow());
            self.jobs.submit(Job { outputs, newest: self.newest, checks_markers, is_last });
        }
        Ok(())
    }

    /// Tells the next checkpoint how far each shard is `published`.
    fn report(&self, published: &[Option<Epoch>]) {
        for ((member, number), epoch) in self.shards.places.iter().zip(published) {
            self.outboxes[*member].borrow_mut().published.insert(*number as u32, *epoch);
        }
    }

    fn limit_backlog(&self) {
        let mut waiting = BTreeMap::<Epoch, u64>::new();
        for object in self.outputs.borrow().iter().filter(|object| Some(object.epoch) > self.offered) {
            self.shards.in_object(object).for_each(|(_, bytes)| *waiting.entry(object.epoch).or_default() += bytes);
        }
        let is_full = waiting.values().skip(1).sum::<u64>() > BACKLOG_BYTES_MAX;
        self.outboxes.iter().for_each(|outbox| outbox.borrow_mut().is_backlog_full = is_full);
    }
}
