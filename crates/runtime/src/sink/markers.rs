//! Asks targets how far they are, before a rollback computes their unpublished rows again (ADR 75).

use super::groups::members::group_member_of;
use super::publisher::ledger::{shard_name, shards_of};
use super::shared_commits::shared_commits_of;
use crate::context::local::Local;
use highwater_connector::groups::GroupShard;
use highwater_connector::{Context, ShardName, Sink};
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_start::{Start, Stored};

/// Removes the records from `stored` that the targets have, for the sinks whose records the `dry_run` of an undo has found in doubt.
/// A checkpoint knows only what was published before it was taken. Earlier generations must be fenced by now.
///
/// # Errors
/// If the target of rows that are computed again does not answer: it would get those twice that it has already.
pub(crate) fn forget_published(local: &Local, stored: &mut Stored, dry_run: &Start, incarnation: &str) -> Result<()> {
    let (plan, decision) = (local.plan.as_ref(), &dry_run.decision);
    let Some(checkpoint) = &dry_run.checkpoint else { return Ok(()) };
    for (id, sink) in
        plan.sinks().filter(|(id, _)| decision.superseded.contains(id) || decision.keep_records.contains(id))
    {
        let step = &plan.steps[id].name;
        let target = checkpoint.targets.present.get(step).filter(|target| sink.target.has_name(&target.name));
        // A keyed sink is written again in any case, and the marker of another target says nothing about these records.
        if sink.replaces_by_key() || target.is_none() {
            continue;
        }
        let shards = shards_of(plan, id, checkpoint.workers as usize).into_iter();
        let names = Vec::from_iter(shards.map(|(_, shard)| shard_name(plan, sink, target, incarnation, shard)));
        match read_markers(sink.sink.as_ref(), &names, &local.context) {
            Ok(markers) => {
                let markers = markers.into_iter().enumerate().filter_map(|(shard, marker)| Some((shard, marker?)));
                markers.for_each(|(shard, marker)| stored.forget_published(step, shard, marker));
            }
            Err(error) if decision.superseded.contains(&id) => {
                return Err(error.within_sink(&sink.table));
            }
            // The records stay, and their publisher skips those that the target has.
            Err(_) => {}
        }
    }
    Ok(())
}

/// The last checkpoint that each of the shards with these `names` has published, as far as its target knows.
fn read_markers(sink: &dyn Sink, names: &[ShardName], context: &Context) -> Result<Vec<Option<Epoch>>> {
    let Some(staging) = sink.staging().filter(|staging| !staging.repeats()) else { return Ok(Vec::new()) };
    let shards = 0..names.len();
    if let Some(member) = group_member_of(sink) {
        let of_group =
            Vec::from_iter(names.iter().map(|name| GroupShard { member, name: name.clone(), may_set_aside: false }));
        let publisher = member.group_publisher(&of_group, context)?;
        return Ok(shards.map(|shard| publisher.published(shard)).collect());
    }
    if let Some(commits) = shared_commits_of(sink) {
        let committer = commits.committer(names, context)?;
        return Ok(shards.map(|shard| committer.published(shard)).collect());
    }
    names.iter().map(|name| Ok(staging.publisher(name, context)?.published())).collect()
}
