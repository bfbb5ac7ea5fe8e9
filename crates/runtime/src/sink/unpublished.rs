//! Publishes the records that an earlier generation has left, before a run that cannot take them over begins (ADR 6).

use super::groups::members::{Member, group_member_of, published_groups};
use super::groups::publisher::GroupDriver;
use super::shard::{Refusals, check_history, publish_staged};
use super::shared_commits::{commit_leftovers, shared_commits_of};
use crate::context::local::Local;
use crate::process::control::RunControl;
use crate::process::io_thread::Offload;
use crate::state::step_checkpoint::{Staged, holds_output};
use highwater_checkpoint::manifest::StoredTarget;
use highwater_checkpoint::object::ObjectRef;
use highwater_checkpoint::store::Store;
use highwater_connector::{Context, Publisher, ShardName};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Backoff, Epoch};
use highwater_plan::{Plan, SinkStep, StepId};
use highwater_start::beginning::Beginning;
use highwater_start::unpublished::{Reason, Unpublished};
use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;
use tracing::warn;

/// Time limit for publishing the records that an earlier generation left.
const RECOVERY_WAIT: Duration = Duration::from_secs(120);

/// Backoff between attempts to publish the records of an earlier generation.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(200), longest: Duration::from_secs(2) };

/// Maximum number of shards that are published at the same time. Opening a publisher mostly waits for its target.
const PARALLEL_MAX: usize = 16;

/// An attempt to publish a shard, or all shards that commit together. It gets the [`Refusals`] of the first one.
type Attempt<'a> = Box<dyn FnMut(&mut Refusals) -> Result<()> + Send + 'a>;

/// Publishes the `unpublished` records for the generation that has this `beginning`.
pub(crate) fn publish_all(
    local: &Local,
    store: &Store,
    beginning: &Beginning,
    unpublished: &Unpublished,
) -> Result<()> {
    let (plan, context) = (local.plan.as_ref(), &local.context);
    let Beginning { ref incarnation, generation, skip_refused, .. } = *beginning;
    let Unpublished { ref manifest, reason } = *unpublished;
    let sinks = BTreeMap::from_iter(unpublished.sinks(plan));
    let describe = |id: StepId, shard: usize| {
        let step = &plan.steps[id].name;
        let name = shard_name(plan, sinks[&id], manifest.targets.present.get(step), incarnation, shard);
        // publishing moves the markers, after which a loss would not show any more; reprocessing writes the lost rows again
        let checks_history =
            reason != Reason::Rewound && sinks[&id].sink.staging().is_some_and(|staging| !staging.repeats());
        let progress = manifest.sinks.iter().find(|progress| checks_history && progress.step == *step);
        (
            Refusals::new(name, store, generation, skip_refused),
            progress.and_then(|progress| *progress.shards.get(shard)?),
        )
    };
    let workers = manifest.workers as usize;
    let outputs = manifest.outputs.as_slice();
    let mut attempts: Vec<(Refusals, Attempt)> = Vec::new();
    for mut members in published_groups(plan, skip_refused) {
        members.retain(|member| sinks.contains_key(&member.id));
        let Some((first, _)) = members.first().map(|member| describe(member.id, 0)) else { continue };
        let mut driver =
            GroupDriver::new(members, workers, &|member: &Member, shard| describe(member.id, shard), store, context);
        attempts.push((first, Box::new(move |_: &mut Refusals| driver.publish_all(outputs))));
    }
    for (&id, &sink) in sinks.iter().filter(|(_, sink)| group_member_of(sink.sink.as_ref()).is_none()) {
        let step = plan.steps[id].name.as_str();
        let within = move |error: Error| error.within(format!("table \"{}\"", sink.table));
        let shards = (0..if sink.sink.single() { 1 } else { workers }).map(|shard| describe(id, shard));
        if let Some(shared) = shared_commits_of(sink.sink.as_ref()) {
            let (names, reached): (Vec<_>, Vec<_>) =
                shards.map(|(refusals, reached)| (refusals.name().clone(), reached)).unzip();
            let attempt = move |_: &mut Refusals| {
                commit_leftovers(shared, &names, step, store, outputs, &reached, context).map_err(within)
            };
            attempts.push((describe(id, 0).0, Box::new(attempt)));
            continue;
        }
        for (refusals, reached) in shards {
            let attempt = move |refusals: &mut Refusals| {
                let publisher = publish_shard(sink, step, context, store, outputs, reached, refusals);
                publisher.and_then(|mut publisher| publisher.finish(reason == Reason::Ended)).map_err(within)
            };
            attempts.push((refusals, Box::new(attempt)));
        }
    }
    run_in_parallel(local, attempts)
}

/// Runs `attempts` until all have succeeded or one has failed for good. A simulation has no further threads.
fn run_in_parallel(local: &Local, attempts: Vec<(Refusals, Attempt)>) -> Result<()> {
    let threads = if matches!(local.budget.offload, Offload::Threads) { attempts.len().min(PARALLEL_MAX) } else { 1 };
    let Local { control, context, .. } = local;
    let queue = Mutex::new(attempts.into_iter());
    let failure = OnceLock::new();
    let work = || {
        while failure.get().is_none() {
            let Some((refusals, attempt)) = lock(&queue).next() else { return };
            if let Err(error) = retry_publishing(control, context, refusals, attempt) {
                _ = failure.set(error);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..threads {
            // If a thread cannot be started, the others do its share.
            _ = std::thread::Builder::new().name("publish".into()).spawn_scoped(scope, work);
        }
        work();
    });
    failure.into_inner().map_or(Ok(()), Err)
}

/// Repeats `attempt` for [`RECOVERY_WAIT`] while the target is unavailable.
fn retry_publishing(
    control: &RunControl,
    context: &Context,
    mut refusals: Refusals,
    mut attempt: Attempt,
) -> Result<()> {
    let clock = &context.clock;
    let start = clock.monotonic();
    let mut pause = BACKOFF.first;
    loop {
        match attempt(&mut refusals) {
            Err(error)
                if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Fenced)
                    && !control.failed()
                    && clock.monotonic().saturating_sub(start) < RECOVERY_WAIT =>
            {
                refusals.newer_generation().map_or(Ok(()), Err)?;
                let ShardName { table, shard, .. } = refusals.name();
                warn!(table, shard, %error, "cannot publish the records that the previous run left; trying again");
                clock.sleep(pause);
                pause = BACKOFF.after(pause);
            }
            outcome => return outcome,
        }
    }
}

/// Gives the records in `outputs` to a new publisher, and returns it. Its marker must not be before checkpoint `reached`.
fn publish_shard(
    sink: &SinkStep,
    step: &str,
    context: &Context,
    store: &Store,
    outputs: &[ObjectRef],
    reached: Option<Epoch>,
    refusals: &mut Refusals,
) -> Result<Box<dyn Publisher>> {
    let staging = sink.sink.staging().ok_or_else(|| Error::internal("a sink without staging has staged"))?;
    let shard = refusals.name().shard;
    let outputs: Vec<ObjectRef> = outputs.iter().filter(|object| holds_output(object, step, shard)).cloned().collect();
    loop {
        let mut publisher = refusals.open(staging, context)?;
        check_history(publisher.published(), reached)?;
        let mut left = Staged::of(&outputs).into_iter();
        match left.try_for_each(|staged| publish_staged(publisher.as_mut(), store, step, shard, &staged)) {
            Ok(()) => return Ok(publisher),
            Err(error) => refusals.handle_failure(publisher.as_ref(), error)?,
        }
    }
}

/// The permanent name of a shard of `sink`, by which its target remembers what was published.
pub fn shard_name(
    plan: &Plan,
    sink: &SinkStep,
    target: Option<&StoredTarget>,
    incarnation: &str,
    shard: usize,
) -> ShardName {
    ShardName {
        pipeline: plan.settings.name.clone(),
        incarnation: incarnation.to_owned(),
        table: target.and_then(|target| target.marker_name.as_ref()).unwrap_or(&sink.table).clone(),
        shard,
    }
}
