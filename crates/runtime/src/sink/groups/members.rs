//! Finds the groups among the sinks of a plan.

use highwater_connector::groups::GroupMember;
use highwater_connector::{Delivery, Sink};
use highwater_plan::{Plan, SinkStep, StepId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An exactly-once sink of a group.
#[derive(Clone)]
pub struct Member {
    pub id: StepId,
    /// The names of its step and its table.
    pub step: String,
    pub table: String,
    pub sink: Arc<dyn Sink>,
    /// True for the copy of a mirror that a comparison with its source can repair.
    pub is_repairable: bool,
    /// True if the rows that its target refuses are left to such a repair.
    pub may_set_aside: bool,
}

/// The side of `sink` by which it belongs to a group.
pub fn group_member_of(sink: &dyn Sink) -> Option<&dyn GroupMember> {
    sink.staging()?.group_member()
}

fn sinks_by_group(plan: &Plan) -> Vec<Vec<(StepId, &SinkStep)>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (id, sink) in plan.sinks() {
        if let Some(member) = group_member_of(sink.sink.as_ref()) {
            groups.entry((&sink.connector, member.group())).or_default().push((id, sink));
        }
    }
    // All processes have to build their operators in the same order.
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|group| group[0].0);
    groups
}

/// Introduces the sinks of each group to each other, whatever their delivery.
pub fn join_groups(plan: &Plan) {
    let copies = BTreeSet::from_iter(plan.copies.iter().map(|copy| &copy.sink));
    for group in sinks_by_group(plan) {
        let members = Vec::from_iter(group.iter().filter_map(|(_, sink)| group_member_of(sink.sink.as_ref())));
        members[0].join(&members);
        for (member, _) in members.iter().zip(&group).filter(|(_, (_, sink))| copies.contains(&sink.table)) {
            member.mark_as_copy(&plan.settings.name);
        }
    }
}

/// The groups that are published. A user who has asked to `skip_refused` rows gets no table set aside for them.
pub fn published_groups(plan: &Plan, skip_refused: bool) -> Vec<Vec<Member>> {
    // A mirror that ends would report success before its repair.
    let endless = plan.sources().filter(|(_, step)| !step.source.bounded());
    let endless = BTreeSet::from_iter(endless.map(|(_, step)| &step.table));
    let repairable =
        plan.copies.iter().filter(|copy| endless.contains(&copy.source) && copy.comparison_obstacle().is_none());
    let repairable = BTreeSet::from_iter(repairable.map(|copy| &copy.sink));
    let member = |(id, sink): (StepId, &SinkStep)| {
        let is_repairable = repairable.contains(&sink.table);
        (sink.delivery == Delivery::ExactlyOnce).then(|| Member {
            id,
            step: plan.steps[id].name.clone(),
            table: sink.table.clone(),
            sink: Arc::clone(&sink.sink),
            is_repairable,
            may_set_aside: is_repairable && !skip_refused && plan.source_of_refused_rows(id).is_none(),
        })
    };
    let groups = sinks_by_group(plan).into_iter().map(|group| Vec::from_iter(group.into_iter().filter_map(member)));
    groups.filter(|group| !group.is_empty()).collect()
}
