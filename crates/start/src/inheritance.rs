//! The committed records that a run takes over from earlier ones, and publishes before its own (ADR 74).

use highwater_checkpoint::manifest::{Manifest, SinkState, WaitingRows};
use highwater_checkpoint::object::{ObjectRef, SectionInfo, SectionKind};
use highwater_connector::Delivery;
use highwater_core::state::groups_of;
use highwater_core::time::Epoch;
use highwater_plan::state::encode_type;
use highwater_plan::{Plan, StepId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashSet};

/// What the publishers of a run begin with. A follower learns it only when it takes over.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Inheritance {
    /// The first epoch of the run. All inherited records are of earlier ones.
    pub first: Epoch,
    /// The number of shards that a sink may have had, which is at least the number of workers now.
    pub shards: usize,
    /// True if keys have moved between shards, so that no shard may publish a checkpoint before all have published the earlier ones.
    pub is_resharded: bool,
    /// The objects with the records.
    pub outputs: Vec<ObjectRef>,
    /// The progress of the sinks.
    pub sinks: Vec<SinkState>,
    /// The rows from which the records were made.
    pub waiting: Vec<WaitingRows>,
}

impl Inheritance {
    /// What a run with this number of `workers` and this `first` epoch inherits from its checkpoint.
    pub fn new(manifest: Option<&Manifest>, first: Epoch, workers: usize) -> Self {
        let Some(manifest) = manifest else { return Inheritance { first, shards: workers, ..Inheritance::default() } };
        let stored: HashSet<_> = outputs_of(manifest).map(|(object, section)| (object.epoch, &section.step)).collect();
        let waiting = manifest.waiting.iter().filter(|rows| stored.contains(&(rows.epoch, &rows.step)));
        Inheritance {
            first,
            shards: workers.max(manifest.workers as usize),
            is_resharded: is_resharded(manifest, workers),
            outputs: manifest.outputs.clone(),
            sinks: manifest.sinks.clone(),
            waiting: waiting.cloned().collect(),
        }
    }

    /// True if some records of sink `step` are in a shard that several workers have shared.
    pub fn has_shared_shards(&self, step: &str) -> bool {
        self.waiting.iter().any(|rows| rows.other_workers > 0 && rows.step == step)
    }
}

/// True if some records of `manifest` may have been staged by another number of `workers`.
pub(crate) fn is_resharded(manifest: &Manifest, workers: usize) -> bool {
    let has_other_keys = |(object, section): (&ObjectRef, &SectionInfo)| {
        let groups = section.table.parse().ok().filter(|shard| *shard < workers).map(|shard| groups_of(shard, workers));
        groups.is_none_or(|groups| object.groups != (groups.start, groups.end))
    };
    manifest.workers as usize != workers || outputs_of(manifest).any(has_other_keys)
}

fn outputs_of(manifest: &Manifest) -> impl Iterator<Item = (&ObjectRef, &SectionInfo)> {
    let sections = manifest.outputs.iter().flat_map(|object| object.sections.iter().map(move |it| (object, it)));
    sections.filter(|(_, section)| section.kind == SectionKind::Output)
}

/// The run that follows one that is stopping.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Successor {
    /// It has the same definition.
    Same,
    /// It has the sinks with these [digests](sink_digests).
    WithSinks(BTreeSet<String>),
}

impl Successor {
    /// The sinks of `plan` whose records it can publish.
    pub fn inherited_sinks(&self, plan: &Plan) -> BTreeSet<StepId> {
        let is_inherited = |digest: &String| match self {
            Successor::Same => true,
            Successor::WithSinks(digests) => digests.contains(digest),
        };
        sink_digests(plan).filter(|(_, digest)| is_inherited(digest)).map(|(id, _)| id).collect()
    }
}

/// For each exactly-once sink of `plan`, a digest of all that has to be equal for another plan to publish its records. Other options may
/// differ.
pub fn sink_digests(plan: &Plan) -> impl Iterator<Item = (StepId, String)> {
    plan.sinks().filter(|(_, sink)| sink.delivery == Delivery::ExactlyOnce).filter_map(|(id, sink)| {
        let records = sink.sink.staging()?.records();
        let columns = records.fields().iter().map(|field| (field.name(), encode_type(field.data_type())));
        let target = (&sink.connector, &sink.target.name, &sink.target.address);
        let text =
            format!("{:?}", (&plan.steps[id].name, target, &sink.key, sink.sink.single(), Vec::from_iter(columns)));
        Some((id, blake3::hash(text.as_bytes()).to_hex()[..12].to_owned()))
    })
}
