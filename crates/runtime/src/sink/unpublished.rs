//! Publishes the records that an earlier generation has left, before a run that cannot inherit them begins (ADR 74).

use super::groups::backlog::Shards;
use super::groups::members::{group_member_of, published_groups};
use super::groups::publisher::GroupTarget;
use super::publisher::ledger::{Origin, ShardId, shards_of};
use super::publisher::machine::{Action, End, Machine, Rules};
use super::publisher::target::{Target, attempts};
use super::shard::ShardTarget;
use super::shared_commits::commit::LeftoverTarget;
use super::shared_commits::shared_commits_of;
use crate::context::local::Local;
use crate::process::io_thread::Offload;
use crate::state::step_checkpoint::Staged;
use highwater_checkpoint::object::ObjectRef;
use highwater_checkpoint::store::Store;
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use highwater_start::beginning::Beginning;
use highwater_start::unpublished::{Reason, Unpublished};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tracing::warn;

/// Time limit for publishing the records that an earlier generation left.
const RECOVERY_WAIT: Duration = Duration::from_secs(120);

/// Maximum number of shards that are published at the same time. Opening a publisher mostly waits for its target.
const PARALLEL_MAX: usize = 16;

/// Publishes a shard, or all shards that commit together.
type Publication<'a> = Box<dyn FnOnce() -> Result<()> + Send + 'a>;

/// Publishes the `unpublished` records for the generation that has this `beginning`.
pub(crate) fn publish_all(
    local: &Local,
    store: &Store,
    beginning: &Beginning,
    unpublished: &Unpublished,
) -> Result<()> {
    let plan = local.plan.as_ref();
    let Unpublished { ref manifest, reason } = *unpublished;
    let sinks = BTreeMap::from_iter(unpublished.sinks(plan));
    let origin = Origin {
        local,
        store,
        beginning,
        first: beginning.first.max(manifest.epoch + 1),
        targets: &manifest.targets,
        // Publishing moves the markers, after which a loss would not show any more. Only reprocessing writes the lost rows again.
        sinks: if reason == Reason::Rewound { &[] } else { &manifest.sinks },
    };
    let end = if reason == Reason::Ended { End::InputEnded } else { End::Stopped };
    let leftovers = Leftovers(origin);

    let workers = manifest.workers as usize;
    let outputs = Arc::new(manifest.outputs.clone());
    let mut publications = Vec::new();
    for mut members in published_groups(plan, beginning.skip_refused) {
        members.retain(|member| sinks.contains_key(&member.id));
        if !members.is_empty() {
            let shards = Arc::new(Shards::new(members, workers));
            publications.push(leftovers.publication(
                &shards.ids(),
                GroupTarget::new(shards),
                [outputs.clone()].into(),
                end,
            ));
        }
    }
    for (&id, sink) in sinks.iter().filter(|(_, sink)| group_member_of(sink.sink.as_ref()).is_none()) {
        let shards = shards_of(plan, id, workers);
        if shared_commits_of(sink.sink.as_ref()).is_some() {
            publications.push(leftovers.publication(&shards, LeftoverTarget(&outputs), VecDeque::new(), end));
            continue;
        }
        let publish_shards = |outputs: &[ObjectRef], end| {
            let publish = |&(id, shard): &ShardId| {
                let staged = Staged::of_shard(outputs, &manifest.sinks, &plan.steps[id].name, shard);
                leftovers.publication(&[(id, shard)], ShardTarget::new(&staged), staged, end)
            };
            Vec::from_iter(shards.iter().map(publish))
        };
        // Keys may have moved between shards from one generation to the next.
        let mut generations =
            Vec::from_iter(outputs.chunk_by(|one, next| shards.len() == 1 || one.generation == next.generation));
        let last = generations.pop().unwrap_or_default();
        generations
            .into_iter()
            .try_for_each(|outputs| run_in_parallel(local, publish_shards(outputs, End::Stopped)))?;
        publications.extend(publish_shards(last, end));
    }

    run_in_parallel(local, publications)
}

/// The settings of all publications.
struct Leftovers<'a>(Origin<'a>);

impl<'a> Leftovers<'a> {
    /// Runs the machine of `shards` to its end, without a dataflow: all `pieces` are known, and its thread may wait.
    fn publication<T: Target + 'a>(
        &self,
        shards: &[ShardId],
        target: T,
        pieces: VecDeque<T::Piece>,
        end: End,
    ) -> Publication<'a> {
        let skips_refused = self.0.beginning.skip_refused;
        let Local { control, context, metrics, .. } = self.0.local;
        let ledger = self.0.ledger(shards);
        let shards = shards.to_vec();
        Box::new(move || {
            let clock = &context.clock;
            let name = ledger.names[0].clone();
            let deadline = Some(clock.monotonic() + RECOVERY_WAIT);
            let rules = Rules { table: ledger.only_table(), skips_refused, deadline, ..Rules::default() };
            let mut machine = Machine::new(rules, ledger.published.clone());
            machine.on_end(end);

            let mut attempt = attempts(target, ledger);
            let mut pieces = pieces.into_iter();
            loop {
                match machine.next_action(clock.monotonic(), || pieces.next()) {
                    Action::Attempt(job) => match attempt(job) {
                        Ok((progress, _)) => {
                            for (index, rows) in &progress.skipped {
                                metrics.counters(shards[*index].0, 0).account().skip(*rows);
                            }
                            machine.on_success(progress, clock.monotonic());
                        }
                        Err(failure) => {
                            if let Some(error) = machine.on_failure(failure, clock.monotonic())? {
                                warn!(table = name.table, shard = name.shard, %error, "cannot publish the records that the previous run left; trying again");
                            }
                        }
                    },
                    Action::Pause(pause) => {
                        control.error().map_or(Ok(()), Err)?;
                        clock.sleep(pause);
                    }
                    Action::Finish => return Ok(()),
                    Action::Wait => unreachable!("after the end, the machine waits only for an outcome"),
                }
            }
        })
    }
}

/// Runs `publications` until all have succeeded or one has failed. A simulation has no further threads.
fn run_in_parallel(local: &Local, publications: Vec<Publication>) -> Result<()> {
    let has_threads = matches!(local.budget.offload, Offload::Threads);
    let threads = if has_threads { publications.len().min(PARALLEL_MAX) } else { 1 };
    let queue = Mutex::new(publications.into_iter());
    let failure = OnceLock::new();
    let work = || {
        while failure.get().is_none() {
            let Some(publish) = lock(&queue).next() else { return };
            if let Err(error) = publish() {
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
