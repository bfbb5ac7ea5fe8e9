//! The operator on worker 0 that gathers the committables of a cut, commits them, and has the table maintained.

use super::{Notice, Notices, Progress, Target, required};
use crate::context::checkpoints::Checkpoints;
use crate::exchange::Packet;
use crate::sink::jobs::Jobs;
use crate::sink::shard::{check_history, check_not_ahead};
use crate::steps::poller::Poller;
use highwater_connector::commits::{Committable, Committer, maintenance_interval};
use highwater_connector::{Context, ShardName, Sink};
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use tracing::{info, warn};

enum Job {
    Open,
    Commit(Vec<Committable>),
    /// Follows each commit, and ends its cut.
    Maintain,
    /// History also expires while nothing is committed.
    MaintainIdle,
}

/// Builds the operator. Its capability keeps the run from ending before the last commit.
pub(super) fn commit(
    notices: Stream<'_, Epoch, Notices>,
    progress: Rc<RefCell<Progress>>,
    target: Target,
) -> Result<()> {
    let scope = notices.scope();
    let mut builder = OperatorBuilder::new(format!("commit {}", target.site.name()), scope);
    let mut notices = builder.new_input(notices, Pipeline);
    builder.new_output::<Packet>();
    // worker 0 reports the progress of all shards
    target.outbox.borrow_mut().published.clear();
    if scope.index() != 0 {
        builder.build(move |_| move |_| notices.for_each(|_, _| {}));
        return Ok(());
    }
    let reached = |shard| target.checkpoints.beginning.published(&target.site.name(), shard);
    let mut table = TableCommitter {
        sink: Arc::clone(&target.sink),
        shards: target.shards.clone(),
        reached: (0..target.shards.len()).map(reached).collect(),
        checkpoints: Arc::clone(&target.checkpoints),
        context: target.site.local.context.clone(),
        opened: None,
    };
    target.outbox.borrow_mut().published.extend((0..).zip(table.reached.clone()));
    let mut jobs =
        Jobs::start("commit table", &target.site, &target.checkpoints, move |job: &mut Job| Ok(table.work(job)?))?;
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let idle_max = maintenance_interval(required(target.sink.as_ref())?.interval());
    builder.build(move |mut capabilities| {
        let mut idle_since = Duration::ZERO;
        let mut held = capabilities.pop();
        let mut prepared: Vec<Option<Committable>> = Vec::new();
        let mut first_job = Some(Job::Open);
        move |frontiers| {
            let mut progress = progress.borrow_mut();
            notices.for_each(|_, batch| {
                for (shard, notice) in batch.drain(..) {
                    match notice {
                        Notice::Full => drop(progress.full_shards.insert(shard)),
                        Notice::Prepared(committable) => {
                            progress.full_shards.remove(&shard);
                            prepared.push(committable);
                        }
                    }
                }
            });
            if target.site.local.control.failed() {
                held = None;
            }
            if held.is_none() {
                return;
            }
            if target.site.local.is_following() {
                return poller.rest(Duration::MAX);
            }
            first_job.take().into_iter().for_each(|job| jobs.submit(job));
            let now = target.site.local.context.clock.monotonic();
            match jobs.poll() {
                Ok(None) => {}
                Ok(Some((job, markers))) => {
                    poller.found();
                    idle_since = now;
                    target.outbox.borrow_mut().published.extend((0..).zip(markers.clone()));
                    match job {
                        Job::Open => progress.markers = Some(markers),
                        Job::Commit(_) => jobs.submit(Job::Maintain),
                        Job::Maintain => progress.is_committing = false,
                        Job::MaintainIdle => {}
                    }
                }
                Err(error) => {
                    held = None;
                    return target.fail(error);
                }
            }
            if jobs.is_idle() && prepared.len() == target.shards.len() {
                jobs.submit(Job::Commit(prepared.drain(..).flatten().collect()));
                poller.found();
            }
            if !jobs.is_idle() {
                poller.wait();
            } else if frontiers[0].frontier().is_empty() {
                held = None;
            } else if now >= idle_since + idle_max {
                jobs.submit(Job::MaintainIdle);
                poller.wait();
            } else {
                poller.rest(Duration::MAX);
            }
        }
    });
    Ok(())
}

/// Does the jobs, on a dedicated thread.
struct TableCommitter {
    sink: Arc<dyn Sink>,
    shards: Vec<ShardName>,
    /// For each shard, the last checkpoint that an earlier run found published.
    reached: Vec<Option<Epoch>>,
    checkpoints: Arc<Checkpoints>,
    context: Context,
    opened: Option<Box<dyn Committer>>,
}

impl TableCommitter {
    /// Does `job`, and returns the markers of the shards.
    fn work(&mut self, job: &Job) -> Result<Vec<Option<Epoch>>> {
        if self.opened.is_none() {
            self.opened = Some(self.open()?);
        }
        let committer = self.opened.as_mut().expect("it was opened if there was none");
        match job {
            Job::Commit(committables) if !committables.is_empty() => committer.commit(committables)?,
            Job::Open | Job::Commit(_) => {}
            Job::Maintain | Job::MaintainIdle => {
                if let Err(error) = committer.maintain() {
                    warn!(table = self.shards[0].table, %error, "cannot maintain the table now");
                }
            }
        }
        Ok((0..self.shards.len()).map(|shard| committer.published(shard)).collect())
    }

    fn open(&self) -> Result<Box<dyn Committer>> {
        let committer = required(self.sink.as_ref())?.committer(&self.shards, &self.context)?;
        let Checkpoints { store, beginning, .. } = self.checkpoints.as_ref();
        let mut committed = beginning.first.checked_sub(1);
        for (shard, reached) in self.reached.iter().enumerate() {
            if !self.sink.staging().is_some_and(|staging| staging.repeats()) {
                check_history(committer.published(shard), *reached)?;
            }
            check_not_ahead(committer.published(shard), &mut committed, store, beginning.generation)?;
        }
        if let Some(published) = (0..self.shards.len()).filter_map(|shard| committer.published(shard)).max() {
            info!(table = self.shards[0].table, published, "publishing continues");
        }
        Ok(committer)
    }
}
