//! Builds the two ends of a worker's exactly-once sinks: the operators that stage records before a checkpoint, and the publishers after it.

use super::groups::members::{Member, group_member_of, published_groups};
use super::groups::operator::publish_group;
use super::publisher::setup::Setup;
use super::shard::publish_shards;
use super::shared_commits::{publish_together, shared_commits_of};
use super::shared_shards::workers_of_shard;
use super::staging::Encoder;
use super::takes_insertions_only;
use crate::checkpointing::writer::part_writer;
use crate::checkpointing::{Commits, CommittedOutputs};
use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::state::step_checkpoint::{Outbox, SharedOutbox};
use highwater_connector::{Delivery, Stager};
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_plan::{SinkStep, StepId};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use timely::dataflow::Stream;

/// The exactly-once sinks of a dataflow that is being built.
pub struct ExactlyOnceSinks<'a> {
    local: &'a Local,
    /// The sinks that are published together.
    groups: Vec<Vec<Member>>,
    /// The outbox of each staged sink of which this worker has a shard.
    pub outboxes: BTreeMap<StepId, SharedOutbox>,
}

impl<'a> ExactlyOnceSinks<'a> {
    pub fn new(local: &'a Local) -> Self {
        let groups = published_groups(&local.plan, local.beginning().skip_refused);
        ExactlyOnceSinks { local, groups, outboxes: BTreeMap::new() }
    }

    /// The encoder of this worker's rows for the `sink` of step `id`, unless it gets none, and the outbox in which records wait, if the
    /// worker has a shard.
    pub fn stage(&mut self, id: StepId, sink: &SinkStep) -> Result<(Option<Encoder>, Option<SharedOutbox>)> {
        let local = self.local;
        let place = |error: Error| error.within_sink(&sink.table);
        let checkpoints = local.mode.checkpoints_to().ok_or_else(|| {
            let error = Error::invalid("it is to be written exactly once, which needs checkpoints");
            place(error).help("SET 'checkpoint_store' to a directory")
        })?;

        if sink.sink.single() && local.worker != 0 {
            return Ok((None, None));
        }
        let stager = self.open_stager(id, sink).map_err(place)?;
        let workers = workers_of_shard(sink.sink.as_ref(), local);
        if workers.start == local.worker {
            let mut outbox = self.outbox(id, sink, checkpoints);
            outbox.other_workers = workers.len() as u32 - 1;
            self.outboxes.insert(id, Rc::new(RefCell::new(outbox)));
        }

        let from = local.plan.steps[id].inputs[0].from;
        let only_insertions =
            takes_insertions_only(&local.plan, from, sink) && !local.backfill().corrected.contains_key(&id);
        let only_insertions = only_insertions.then(|| Arc::clone(&local.plan.steps[from].schema));
        Ok((Some(Encoder::new(stager, only_insertions, id, local)), self.outboxes.get(&id).cloned()))
    }

    fn open_stager(&self, id: StepId, sink: &SinkStep) -> Result<Box<dyn Stager>> {
        let Local { worker, context, .. } = self.local;
        let staging = sink.sink.staging().ok_or_else(|| Error::internal("it cannot be written exactly once"))?;
        let may_set_aside = self.groups.iter().flatten().any(|member| member.id == id && member.may_set_aside);
        if let Some(member) = staging.group_member().filter(|_| may_set_aside)
            && let Some(stager) = member.unchecked_stager(*worker, context)?
        {
            return Ok(stager);
        }
        staging.stager(*worker, if sink.sink.single() { 1 } else { context.workers }, context)
    }

    fn outbox(&self, id: StepId, sink: &SinkStep, checkpoints: &Checkpoints) -> Outbox {
        let Local { plan, worker, context, budget, .. } = self.local;
        let step = &plan.steps[id].name;
        let parts = part_writer(id, sink, step.clone(), *worker as u32, *worker, context.workers, checkpoints);
        Outbox::new(
            *worker as u32,
            self.local.counters(id),
            parts,
            checkpoints.maintenance.part_bytes,
            budget.staged.reserve(),
        )
    }

    /// Builds the publishers, which learn of checkpoints from `commits`.
    pub fn publish(
        self,
        commits: &Stream<'_, Epoch, Commits>,
        outputs: &CommittedOutputs,
        checkpoints: &Arc<Checkpoints>,
    ) {
        let setup = Setup::new(self.local, checkpoints, self.outboxes);
        for members in self.groups {
            publish_group(commits.clone(), outputs, members, &setup);
        }
        for (id, SinkStep { sink, delivery, .. }) in self.local.plan.sinks() {
            if *delivery != Delivery::ExactlyOnce || group_member_of(sink.as_ref()).is_some() {
                continue;
            }
            match shared_commits_of(sink.as_ref()) {
                Some(shared) => publish_together(commits.clone(), id, shared.interval(), &setup),
                None => publish_shards(commits.clone(), id, Arc::clone(sink), &setup),
            }
        }
    }
}
