//! Matches the sinks of a plan with those of its checkpoint: by their targets first, and only then by their names.
//!
//! Staged records and the progress of publishing are stored by name, so they must not pass to another sink that takes that name.

use crate::captions::describe_output;
use highwater_checkpoint::manifest::{Manifest, StoredTarget, Targets};
use highwater_checkpoint::object::SectionKind;
use highwater_connector::Delivery;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_plan::{Plan, SinkStep, StepId, Target};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Limit for the former targets that a checkpoint remembers.
const FORMER_TARGETS_MAX: usize = 100;

/// The advice for records that may not be published.
pub(crate) const STOP_FIRST: &str = "stop the pipeline under its old definition first, which publishes them";

/// The relation of a sink to those of the checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SinkChange {
    /// It has its name and its target, as far as the checkpoint tells.
    Same,
    /// Only the address differs, as after a failover.
    Readdressed,
    /// The step with this name wrote its target.
    Renamed(String),
    /// It wrote the target with this name.
    Moved(String),
    /// It is new, but an earlier definition wrote its target.
    Returned,
    /// None of these.
    New,
}

/// The change of each sink of a plan.
#[derive(Default)]
pub(crate) struct SinkChanges(BTreeMap<StepId, SinkChange>);

impl SinkChanges {
    pub fn new(manifest: &Manifest, plan: &Plan) -> SinkChanges {
        let mut unmatched = manifest.targets.present.clone();
        let mut changes = BTreeMap::new();
        for (id, sink) in plan.sinks() {
            let name = &plan.steps[id].name;
            if manifest.targets.is_empty() || unmatched.get(name).is_some_and(|old| sink.target.has_name(&old.name)) {
                let has_same_address = unmatched.remove(name).is_none_or(|old| old.address == sink.target.address);
                changes.insert(id, if has_same_address { SinkChange::Same } else { SinkChange::Readdressed });
            }
        }
        for (id, sink) in plan.sinks() {
            let former = unmatched.iter().find(|(_, old)| old.is_written_by(sink));
            if let Some(name) = former.map(|(name, _)| name.clone()).filter(|_| !changes.contains_key(&id)) {
                unmatched.remove(&name);
                changes.insert(id, SinkChange::Renamed(name));
            }
        }
        for (id, sink) in plan.sinks() {
            changes.entry(id).or_insert(match unmatched.remove(&plan.steps[id].name) {
                Some(old) => SinkChange::Moved(old.name),
                None if manifest.targets.former.iter().any(|old| old.is_written_by(sink)) => SinkChange::Returned,
                None => SinkChange::New,
            });
        }
        SinkChanges(changes)
    }

    /// The change of sink step `id`.
    pub fn of(&self, id: StepId) -> &SinkChange {
        &self.0[&id]
    }

    /// True if no sink has changed.
    pub fn are_none(&self) -> bool {
        self.0.values().all(|change| *change == SinkChange::Same)
    }

    /// The sink steps of `manifest` with records that may be unpublished, and that `plan` would not publish.
    pub fn unpublished(&self, manifest: &Manifest, plan: &Plan) -> BTreeSet<String> {
        let lost = steps_with_records(manifest).filter(|step| !self.publishes(step, manifest, plan));
        lost.filter(|step| has_unpublished(manifest, step)).cloned().collect()
    }

    /// True if `plan` publishes the records that `manifest` has of sink `step`. After a move it publishes only those that are in doubt,
    /// since the new target may be the old one, renamed in its system.
    fn publishes(&self, step: &str, manifest: &Manifest, plan: &Plan) -> bool {
        let sink =
            plan.sinks().find(|(id, sink)| plan.steps[*id].name == step && sink.delivery == Delivery::ExactlyOnce);
        sink.is_some_and(|(id, sink)| match self.of(id) {
            SinkChange::Same | SinkChange::Readdressed => true,
            SinkChange::Moved(_) => {
                has_unpublished(manifest, step) && manifest.targets.present[step].connector == sink.connector
            }
            SinkChange::Renamed(_) | SinkChange::Returned | SinkChange::New => false,
        })
    }

    /// Refuses to read the input again if a renamed sink would lose records of `manifest`, or a moved one would get them twice.
    pub fn expect_published(&self, manifest: &Manifest, plan: &Plan) -> Result<()> {
        let mut former_steps = self.0.iter().filter_map(|(id, change)| match change {
            SinkChange::Renamed(former) => Some(former),
            SinkChange::Moved(_) => Some(&plan.steps[*id].name),
            _ => None,
        });
        let is_in_doubt =
            |step: &&String| has_unpublished(manifest, step) && !manifest.targets.present[*step].waits_for_end;
        let Some(step) = former_steps.find(is_in_doubt) else { return Ok(()) };
        let error = format!(
            "{} gets another name or target, but has records that may not be published yet",
            describe_output(step)
        );
        Err(Error::invalid(error)
            .help(format!("{STOP_FIRST}; with --allow-dropped-state they may be lost or written twice")))
    }

    /// Gives `manifest` the targets of `plan`, and leaves it only the records and the progress that belong to these.
    pub fn apply(&self, manifest: &mut Manifest, plan: &Plan) {
        let dropped = steps_with_records(manifest).filter(|step| !self.publishes(step, manifest, plan));
        drop_outputs(manifest, &dropped.cloned().collect());
        for (id, _) in self.0.iter().filter(|(_, change)| !matches!(change, SinkChange::Same | SinkChange::Readdressed))
        {
            manifest.sinks.retain(|progress| progress.step != plan.steps[*id].name);
        }
        manifest.targets = self.next_targets(manifest, plan);
    }

    fn next_targets(&self, manifest: &Manifest, plan: &Plan) -> Targets {
        let old = &manifest.targets;
        let mut present = targets_of(plan).present;
        for (id, sink) in plan.sinks().filter(|(_, sink)| sink.target.is_path) {
            let name = &plan.steps[id].name;
            let inherited = match self.of(id) {
                SinkChange::Same | SinkChange::Readdressed => old.present.get(name),
                SinkChange::Renamed(former) => old.present.get(former),
                SinkChange::Moved(_) | SinkChange::Returned => {
                    old.former.iter().find(|former| former.is_written_by(sink)).or(old.present.get(name))
                }
                SinkChange::New => moved_folder(old, plan),
            };
            // two tables on one path must not pass for one
            let is_free = |name: &String| old.present.values().all(|other| other.marker_name.as_ref() != Some(name));
            let mut names =
                [sink.table.clone()].into_iter().chain((2..).map(|number| format!("{}-{number}", sink.table)));
            let marker_name = inherited.and_then(|target| target.marker_name.clone()).or_else(|| names.find(is_free));
            present.entry(name.clone()).and_modify(|target| target.marker_name = marker_name);
        }
        // a mirror fills the copy of a table that returns, and a sink that has only moved does not come back as a new one
        let with_keys = |(step, target): (&String, &StoredTarget)| {
            let is_removed = !is_sink_of_mirror(plan, step) && plan.steps.iter().all(|own| own.name != *step);
            StoredTarget { kept_keys: is_removed.then(|| manifest.keys_to_keep(step)).flatten(), ..target.clone() }
        };
        let written = old.present.iter().map(with_keys).chain(old.former.iter().cloned());
        let former = written.filter(|target| target.is_left_by(plan)).take(FORMER_TARGETS_MAX);
        Targets { present, former: former.collect(), pins: old.pins.clone() }
    }
}

/// The removed target whose local path no longer exists, if there is exactly one. It may have been renamed to a new sink's path, with its commit markers.
fn moved_folder<'a>(old: &'a Targets, plan: &Plan) -> Option<&'a StoredTarget> {
    let is_gone = |path: &str| !path.contains("://") && !Path::new(path).exists();
    let paths = old.present.values().filter(|target| target.marker_name.is_some());
    let mut gone = paths.filter(|target| target.is_left_by(plan) && is_gone(&target.name));
    gone.next().filter(|_| gone.next().is_none())
}

/// The targets of `plan` in a pipeline without a checkpoint.
pub(crate) fn targets_of(plan: &Plan) -> Targets {
    let stored = |sink: &SinkStep| {
        let Target { name, is_path, address } = sink.target.clone();
        let marker_name = is_path.then(|| sink.table.clone());
        StoredTarget {
            connector: sink.connector.clone(),
            name,
            address,
            marker_name,
            waits_for_end: sink.sink.staging().is_some_and(|staging| staging.waits_for_end()),
            is_published: false,
            kept_keys: None,
        }
    };
    let present = plan.sinks().map(|(id, sink)| (plan.steps[id].name.clone(), stored(sink)));
    Targets { present: present.collect(), ..Targets::default() }
}

/// True if `step` is the name that a sink step of one of the mirrors of `plan` has, or had.
pub(crate) fn is_sink_of_mirror(plan: &Plan, step: &str) -> bool {
    step.split_once(' ').is_some_and(|(_, table)| plan.is_of_mirror(table))
}

/// True if `manifest` has records of sink `step` that may not be published.
pub(crate) fn has_unpublished(manifest: &Manifest, step: &str) -> bool {
    steps_with_records(manifest).any(|other| other == step)
        && !manifest.targets.present.get(step).is_some_and(|target| target.is_published)
}

/// For each worker whose shard of sink `step` has records in `manifest` beyond its recorded progress, the first checkpoint with such records.
pub(crate) fn first_unpublished(manifest: &Manifest, step: &str) -> BTreeMap<usize, Epoch> {
    let progress = manifest.sinks.iter().find(|progress| progress.step == step);
    let waiting = manifest.waiting.iter().filter(|rows| rows.step == step);
    let others = BTreeMap::from_iter(waiting.map(|rows| ((rows.shard as usize, rows.epoch), rows.other_workers)));
    let mut first = BTreeMap::new();
    for object in &manifest.outputs {
        let own = object.sections.iter().filter(|section| section.kind == SectionKind::Output && section.step == step);
        for shard in own.filter_map(|section| section.table.parse::<usize>().ok()) {
            if Some(object.epoch) > progress.and_then(|progress| *progress.shards.get(shard)?) {
                let others = others.get(&(shard, object.epoch)).map_or(0, |count| *count as usize);
                for worker in (shard..=shard.saturating_add(others)).take(manifest.workers as usize) {
                    first.entry(worker).and_modify(|first| *first = object.epoch.min(*first)).or_insert(object.epoch);
                }
            }
        }
    }
    first
}

fn steps_with_records(manifest: &Manifest) -> impl Iterator<Item = &String> {
    let sections = manifest.outputs.iter().flat_map(|object| &object.sections);
    sections.filter(|section| section.kind == SectionKind::Output).map(|section| &section.step)
}

/// Removes the records of the sink `steps` from `manifest`.
pub(crate) fn drop_outputs(manifest: &mut Manifest, steps: &BTreeSet<String>) {
    manifest.outputs.iter_mut().for_each(|object| {
        object.sections.retain(|section| section.kind != SectionKind::Output || !steps.contains(&section.step));
    });
    manifest.outputs.retain(|object| object.sections.iter().any(|section| section.kind == SectionKind::Output));
}

/// Removes the records and the progress of sink `step` from `manifest`, because its target gets all rows anew.
pub(crate) fn forget_delivery(manifest: &mut Manifest, step: &str) {
    drop_outputs(manifest, &BTreeSet::from([step.to_owned()]));
    manifest.sinks.retain(|progress| progress.step != step);
}
