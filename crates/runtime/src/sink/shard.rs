//! The operator that publishes the staged records of a sink's shard once their checkpoint is committed.
//!
//! The work is done outside the worker's thread. After any error or ambiguous outcome a new publisher is opened, which
//! recovers its progress from the sink's target. Only two things end the attempts: a log that has a newer generation,
//! and an error that repetition cannot fix. One such error is a record that the target refuses permanently: a
//! checkpoint cannot be changed any more, so a user has to allow that the record is [left out](Refusals).

use super::ProgressStream;
use super::stop_timer::StopTimer;
use crate::checkpointing::Commits;
use crate::context::checkpoints::Checkpoints;
use crate::exchange::Packet;
use crate::process::io_thread::IoThread;
use crate::state::step_checkpoint::{SharedOutbox, Staged};
use crate::steps::Site;
use crate::steps::poller::Poller;
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::object::{self, ObjectRef, Section};
use highwater_checkpoint::savepoint;
use highwater_checkpoint::store::Store;
use highwater_connector::{Context, Publisher, RefusedRecords, ShardName, Sink, Staging};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Backoff, Epoch};
use highwater_plan::SinkStep;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use tracing::{info, warn};

/// Pause between two attempts: doubles from the first value up to the second.
pub(super) const BACKOFF: Backoff = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(5) };

/// Interval at which a shard without records checks that its target still has the marker.
pub(super) const MARKER_CHECK_INTERVAL: Duration = Duration::from_secs(10);

const SKIP_ADVICE: &str = "start with --skip-refused to continue without such records, which loses them";

/// Builds the operator for one shard and its outbox. On a worker without a shard the operator does nothing, but exists: all
/// workers have the same dataflow. Its output carries progress only.
pub fn publisher<'scope>(
    commits: Stream<'scope, Epoch, Commits>,
    step @ SinkStep { table, sink, .. }: &SinkStep,
    shard: Option<(ShardName, SharedOutbox)>,
    site: Site,
    checkpoints: &Arc<Checkpoints>,
) -> Result<ProgressStream<'scope>> {
    let scope = commits.scope();
    let mut builder = OperatorBuilder::new(format!("publish {}", site.name()), scope);
    let mut commits = builder.new_input(commits, Pipeline);
    let (_, done) = builder.new_output::<Packet>();
    let Some((name, outbox)) = shard else {
        builder.build(move |_| move |_| commits.for_each(|_, _| {}));
        return Ok(done);
    };
    let (table, shard) = (table.clone(), name.shard);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let mut shard_publisher = ShardPublisher {
        sink: Arc::clone(sink),
        context: site.local.context.clone(),
        store: checkpoints.store.clone(),
        step: site.local.plan.steps[site.id].name.clone(),
        refusals: Refusals::new(
            name,
            &checkpoints.store,
            checkpoints.beginning.generation,
            checkpoints.beginning.skip_refused,
        ),
        publisher: None,
        kept: VecDeque::new(),
        committed: checkpoints.beginning.first.checked_sub(1),
        reached: checkpoints.beginning.published(&site.local.plan.steps[site.id].name, shard),
    };
    // Report the restored progress first, because a checkpoint may be taken before the target answers.
    outbox.borrow_mut().published.insert(shard as u32, shard_publisher.reached);
    let watches_marker = sink.staging().is_some_and(|staging| staging.watches_marker());
    let thread = checkpoints.threads.assign("publish", step);
    let mut io_thread = IoThread::on_thread(thread, &checkpoints.offload, move |job: Job| shard_publisher.work(job));
    io_thread.wake_with(poller.waker());
    site.local.control.add_publisher();
    site.counters.publishing().is_untried = true;
    let first_epoch = checkpoints.beginning.first;
    builder.build(move |mut capabilities| {
        let mut has_published = false;
        let mut held = capabilities.pop();
        let mut retry_pause = BACKOFF.first;
        // a job that failed, and when to try it again
        let mut retry: Option<(Job, Duration)> = None;
        let mut finishing = false;
        let mut stop_timer = StopTimer::default();
        // the last committed checkpoint, and the last one that the publisher was given
        let (mut newest, mut submitted): (Option<Epoch>, Option<Epoch>) = (None, None);
        let mut checked_at = site.local.context.clock.monotonic();
        let mut first_job = Some(Job::Begin);
        move |frontiers| {
            commits.for_each(|_, batch| {
                for (_, epoch) in batch.drain(..) {
                    outbox.borrow_mut().committed(epoch);
                    newest = Some(epoch);
                }
            });
            if held.is_none() {
                return;
            }
            if site.local.control.failed() {
                held = None;
                return;
            }
            if site.local.is_following() {
                return;
            }
            first_job.take().into_iter().for_each(|job| io_thread.submit(job));
            let now = site.local.context.clock.monotonic();
            match io_thread.poll() {
                Ok(None) => {}
                Ok(Some(JobResult::Done { published, bytes, has_open_file })) => {
                    site.counters.publishing().done(has_open_file, site.local.context.clock.wall());
                    stop_timer.reset();
                    if !has_published && submitted >= Some(first_epoch) {
                        has_published = true;
                        site.local.control.on_first_publish();
                        site.counters.publishing().is_untried = false;
                    }
                    let mut outbox = outbox.borrow_mut();
                    let known = outbox.published.entry(shard as u32).or_default();
                    // a new publisher holds the rows back again, which shows nothing about its target
                    if !has_open_file || published > *known {
                        retry_pause = BACKOFF.first;
                        site.counters.set_retry(None, 0);
                    }
                    *known = published.max(*known);
                    outbox.release(bytes);
                    if finishing {
                        held = None;
                        return;
                    }
                }
                Ok(Some(JobResult::Retry { job, error })) => {
                    warn!(table, %error, "cannot publish now; trying again");
                    site.counters.failed();
                    site.counters.set_retry(Some(error.to_string()), site.local.context.clock.wall());
                    retry = Some((*job, now + retry_pause));
                    retry_pause = BACKOFF.after(retry_pause);
                }
                Ok(Some(JobResult::Failed(error))) | Err(error) => {
                    site.local.control.fail(error.within(format!("table \"{table}\"")));
                    held = None;
                    return;
                }
            }
            if io_thread.in_flight() == 0 {
                if let Some((_, at)) = &retry {
                    if now >= *at
                        && let Some((job, _)) = retry.take()
                    {
                        io_thread.submit(job);
                    }
                } else if let Some(staged) = outbox.borrow_mut().next_until(Epoch::MAX) {
                    submitted = submitted.max(Some(staged.epoch));
                    checked_at = now;
                    io_thread.submit(Job::Publish(staged));
                } else if submitted < newest {
                    submitted = newest;
                    io_thread.submit(Job::Nothing(newest.unwrap_or_default()));
                } else if frontiers[0].frontier().is_empty() && !finishing {
                    finishing = true;
                    io_thread.submit(Job::Finish { ended: site.local.ended.get() });
                } else if watches_marker && now >= checked_at + MARKER_CHECK_INTERVAL {
                    checked_at = now;
                    io_thread.submit(Job::CheckMarker);
                }
            }
            if io_thread.in_flight() > 0 || retry.is_some() {
                if let Err(error) = stop_timer.check(&site.local) {
                    site.local.control.fail(error.within(format!("table \"{table}\"")));
                }
                site.counters.publishing().busy_since.get_or_insert_with(|| site.local.context.clock.wall());
            }
            match &retry {
                Some((_, at)) => poller.rest(at.saturating_sub(now)),
                // commits activate the operator, too
                None => poller.sleep(),
            }
        }
    });
    Ok(done)
}

/// A job of the publisher's thread.
enum Job {
    /// Open a publisher, which recovers its progress from the sink's target.
    Begin,
    /// Publish the records of one checkpoint.
    Publish(Staged),
    /// A checkpoint without records. The publisher may have held back earlier ones, which can be due now.
    Nothing(Epoch),
    /// Check that the target has not lost what was published.
    CheckMarker,
    /// Publish everything that was held back.
    Finish { ended: bool },
}

/// The outcome of a job.
enum JobResult {
    Done { published: Option<Epoch>, bytes: usize, has_open_file: bool },
    Retry { job: Box<Job>, error: Error },
    Failed(Error),
}

/// Does the jobs, on a background thread.
struct ShardPublisher {
    sink: Arc<dyn Sink>,
    context: Context,
    store: Store,
    step: String,
    refusals: Refusals,
    publisher: Option<Box<dyn Publisher>>,
    /// Checkpoints that were given to the publisher and are perhaps not published yet.
    kept: VecDeque<Staged>,
    /// The last checkpoint with records that was found published completely. The target need not record checkpoints
    /// without records.
    reached: Option<Epoch>,
    /// The last committed checkpoint, as far as is known here.
    committed: Option<Epoch>,
}

impl ShardPublisher {
    fn work(&mut self, job: Job) -> JobResult {
        let done = loop {
            let error = match self.attempt(&job) {
                Ok(reached) => break Ok(reached),
                Err(error) => error,
            };
            let Some(publisher) = self.publisher.take() else { break Err(error) };
            if let Err(error) = self.refusals.handle_failure(publisher.as_ref(), error) {
                break Err(error);
            }
        };
        let bytes = if let Job::Publish(staged) = &job { staged.bytes() } else { 0 };
        let has_open_file = self.publisher.as_ref().is_some_and(|publisher| publisher.has_open_file());
        match done {
            Ok(published) => JobResult::Done { published, bytes, has_open_file },
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Fenced) => {
                match self.refusals.newer_generation() {
                    Some(newer) => JobResult::Failed(newer),
                    None => JobResult::Retry { job: Box::new(job), error },
                }
            }
            Err(error) => JobResult::Failed(error),
        }
    }

    fn attempt(&mut self, job: &Job) -> Result<Option<Epoch>> {
        // after a mere stop, the next run checks the marker
        if matches!(job, Job::CheckMarker | Job::Finish { ended: true }) {
            self.publisher.take_if(|publisher| publisher.has_lost_marker());
        }
        if self.publisher.is_none() {
            self.open()?;
        }
        let publisher = self.publisher.as_mut().expect("it was opened if there was none");
        if let Job::Publish(Staged { epoch, .. }) | Job::Nothing(epoch) = job {
            self.committed = self.committed.max(Some(*epoch));
        }
        match job {
            Job::Begin | Job::CheckMarker => {}
            Job::Publish(staged) => {
                if !staged.is_stored() {
                    return Err(Error::internal("records are committed, but were never stored"));
                }
                publish_staged(publisher.as_mut(), &self.store, &self.step, self.refusals.name.shard, staged)?;
                self.kept.push_back(staged.kept());
            }
            Job::Nothing(epoch) => {
                if publisher.published().is_none_or(|published| published < *epoch) {
                    publisher.publish(*epoch, &mut std::iter::empty())?;
                }
            }
            Job::Finish { ended } => publisher.finish(*ended)?,
        }
        let published = publisher.published();
        while let Some(staged) =
            self.kept.pop_front_if(|staged| published.is_some_and(|published| staged.epoch <= published))
        {
            self.reached = self.reached.max(Some(staged.epoch));
        }
        Ok(self.reached)
    }

    /// Opens a new publisher, and gives it the records that its predecessor may not have published.
    fn open(&mut self) -> Result<()> {
        let staging = self.sink.staging().ok_or_else(|| Error::internal("a sink without staging is to publish"))?;
        let name = &self.refusals.name;
        let publisher = self.refusals.open(staging, &self.context)?;
        if !staging.repeats() {
            check_history(publisher.published(), self.reached)?;
        }
        check_not_ahead(publisher.published(), &mut self.committed, &self.store, self.refusals.generation)?;
        if let Some(published) = publisher.published() {
            info!(table = name.table, shard = name.shard, published, "publishing continues");
        }
        let publisher = self.publisher.insert(publisher);
        for staged in &self.kept {
            publish_staged(publisher.as_mut(), &self.store, &self.step, self.refusals.name.shard, staged)?;
        }
        Ok(())
    }
}

/// Refuses a target whose `marker` is before a checkpoint that it had `reached`.
pub(crate) fn check_history(marker: Option<Epoch>, reached: Option<Epoch>) -> Result<()> {
    if marker >= reached {
        return Ok(());
    }
    let before = reached.unwrap_or_default();
    let now = marker.map_or("of none".to_owned(), |epoch| format!("of {epoch}"));
    Err(Error::invalid(format!(
        "the sink's history is lost: checkpoint {before} was published, but the target system knows {now}"
    ))
    .help("was a topic, a table or a file deleted, or did the target fail over to a lagging replica? it is no longer known what was published: start with a new checkpoint store, from the input that should be written again"))
}

/// Refuses a target whose `marker` is after the last checkpoint in `store`. `committed` is the last one that is known, and is updated.
pub(super) fn check_not_ahead(
    marker: Option<Epoch>,
    committed: &mut Option<Epoch>,
    store: &Store,
    generation: u64,
) -> Result<()> {
    if marker > *committed {
        // the target may be ahead because a newer generation has published
        newer_generation(store, generation).map_or(Ok(()), Err)?;
        *committed = Log::read(store)?.last_epoch();
    }
    let Some(ahead) = marker.filter(|_| marker > *committed) else { return Ok(()) };
    let last = committed.map_or("has none yet".to_owned(), |epoch| format!("ends with {epoch}"));
    Err(Error::invalid(format!("checkpoint {ahead} is already published in the target system, but the store's log {last}"))
        .help("was the store restored from a backup? the pipeline's new output would not be written: start with a new checkpoint store"))
}

/// An error if the log in `store` has a generation after `generation`.
pub(super) fn newer_generation(store: &Store, generation: u64) -> Option<Error> {
    Log::read(store).ok()?.expect_newest(generation).err()
}

/// Handles records that a sink's target refuses permanently.
///
/// These records are in a checkpoint, so neither a repetition nor another definition of the pipeline changes them. The
/// run ends with the reason, until a user allows it to continue without them. Then they are listed in the pipeline's
/// log, for auditing. A later publisher does not read that list, but tries the records again.
pub struct Refusals {
    name: ShardName,
    store: Store,
    pub(super) generation: u64,
    /// Whether such records may be left out.
    skip: bool,
    /// The records that were left out so far.
    pub(super) left_out: Vec<RefusedRecords>,
}

impl Refusals {
    /// For shard `name` in this generation of the pipeline. `skip` allows leaving out refused records.
    pub fn new(name: ShardName, store: &Store, generation: u64, skip: bool) -> Self {
        Refusals { name, store: store.clone(), generation, skip, left_out: Vec::new() }
    }

    /// The name of the shard.
    pub fn name(&self) -> &ShardName {
        &self.name
    }

    /// Opens a publisher of the shard, and tells it which records to leave out.
    pub fn open(&self, staging: &dyn Staging, context: &Context) -> Result<Box<dyn Publisher>> {
        let mut publisher = staging.publisher(&self.name, context)?;
        if staging.needs_generation_check() {
            // The log is read after the publisher is opened: a generation that starts later finds that publisher and can fence it.
            Log::read(&self.store)?.expect_newest(self.generation)?;
        }
        self.left_out.iter().for_each(|records| publisher.leave_out(records));
        Ok(publisher)
    }

    /// An error if the log has a newer generation than this one.
    pub fn newer_generation(&self) -> Option<Error> {
        newer_generation(&self.store, self.generation)
    }

    /// Decides what to do after `publisher` has failed with `error`. Returns `Ok` if a new publisher can continue
    /// without the refused records, which are added to the log.
    ///
    /// # Errors
    /// `error` itself if it is not about refused records, or if these may not be left out; or the log cannot be written.
    pub fn handle_failure(&mut self, publisher: &dyn Publisher, error: Error) -> Result<()> {
        let refused = if error.kind() == ErrorKind::Data { publisher.refused() } else { None };
        let Some(refused) = refused else { return Err(error) };
        self.leave_out(refused, error)
    }

    /// Adds the records that were `refused` with `error` to the log, and to those that later publishers leave out, if that is allowed.
    pub(super) fn leave_out(&mut self, refused: RefusedRecords, error: Error) -> Result<()> {
        let RefusedRecords { epoch, numbers } = &refused;
        let records = if numbers.len() == 1 { "record" } else { "records" };
        if !self.skip {
            let remedies = [error.advice().map(str::to_owned), self.rollback_advice(*epoch), Some(SKIP_ADVICE.into())];
            let help = Vec::from_iter(remedies.into_iter().flatten()).join("; or ");
            return Err(error.help(help).within(format!("checkpoint {epoch}, {} {records}", numbers.len())));
        }
        let ShardName { table, shard, .. } = &self.name;
        warn!(table, checkpoint = epoch, records = numbers.len(), %error, "record left out: the target rejects it permanently");
        let skipped = Record::SkipRow {
            table: table.clone(),
            split: format!("checkpoint {epoch}, shard {shard}"),
            position: numbers.first().copied().unwrap_or_default(),
            reason: format!("{} {records}: {error}", numbers.len()),
        };
        Log::read(&self.store)?.append(self.generation, skipped)?;
        self.left_out.push(refused);
        Ok(())
    }

    /// Says how to compute the records of checkpoint `epoch` again, if a change of the pipeline may have caused their refusal.
    fn rollback_advice(&self, epoch: Epoch) -> Option<String> {
        let log = Log::read(&self.store).ok()?;
        let name = savepoint::before_recent_change(&log, epoch)?;
        Some(format!(
            "if the last change is the cause, roll it back with --from-savepoint {name}, which computes all rows since then \
             again, so that sinks without a key get duplicates (a plain rollback would fail on the same records)"
        ))
    }
}

/// Gives the publisher the records of `staged` for `shard` of sink step `step`, unless it has published them already. Stored
/// objects are read one at a time, as the publisher asks for more.
pub fn publish_staged(
    publisher: &mut dyn Publisher,
    store: &Store,
    step: &str,
    shard: usize,
    staged: &Staged,
) -> Result<()> {
    if publisher.published().is_some_and(|published| published >= staged.epoch) {
        return Ok(());
    }
    let _span = tracing::debug_span!("publish checkpoint", step, shard, epoch = staged.epoch).entered();
    let read = |object: &ObjectRef| match stored_records(store, step, shard, object) {
        Ok(records) => records.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    };
    let in_memory = staged.records.iter().flatten().cloned().map(Ok);
    publisher.publish(staged.epoch, &mut staged.objects().flat_map(read).chain(in_memory))
}

/// The records that `object` has for `shard` of sink step `step`.
pub(super) fn stored_records(store: &Store, step: &str, shard: usize, object: &ObjectRef) -> Result<Vec<Batch>> {
    let of_shard = |section| match section {
        Section::Output { step: of, shard: number, records } if of == step && number as usize == shard => records,
        _ => Vec::new(),
    };
    Ok(object::read_outputs(store, object)?.into_iter().flat_map(of_shard).collect())
}
