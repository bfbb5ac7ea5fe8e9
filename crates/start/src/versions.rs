//! Tells a return to an earlier definition from any other edit (ADR 88).
//!
//! Checkpoints keep the earlier versions as a stack. A return removes those after its own, so deploying one of them again is an edit.

use crate::changed_sinks::is_sink_of_mirror;
use highwater_checkpoint::manifest::Manifest;
use highwater_plan::Plan;
use std::collections::BTreeSet;

/// Limit for the earlier versions that a checkpoint remembers.
const VERSIONS_MAX: usize = 16;

/// The place of a plan among the versions that a checkpoint knows.
pub(crate) struct Version {
    /// True if it has other queries or inputs than the checkpoint.
    pub differs: bool,
    /// True if it has those of an earlier version.
    pub is_return: bool,
    /// The versions before it, for its own checkpoints.
    pub earlier: Vec<String>,
}

impl Version {
    pub fn of(plan: &Plan, manifest: &Manifest) -> Version {
        let lineages = plan.lineages(|step| step.name.clone());
        let planned = digest(
            plan,
            plan.outputs().map(|id| (plan.steps[id].name.as_str(), lineages[&id].rows.as_str())),
            plan.sources().map(|(_, step)| (step.table.as_str(), step.source.input())),
        );
        // Only a sink or a view has no outputs.
        let outputs = manifest.lineages.iter().filter(|(_, stored)| stored.outputs.is_empty());
        let stored = digest(
            plan,
            outputs.map(|(step, stored)| (step.as_str(), stored.query())),
            manifest.sources.iter().map(|saved| (saved.table.as_str(), saved.input.clone())),
        );

        let mut earlier = manifest.earlier_versions.clone();
        let differs = planned != stored;
        let place = earlier.iter().rposition(|version| differs && *version == planned);
        match place {
            Some(place) => earlier.truncate(place),
            None if differs => earlier.push(stored),
            None => {}
        }
        earlier.drain(..earlier.len().saturating_sub(VERSIONS_MAX));
        Version { differs, is_return: place.is_some(), earlier }
    }
}

/// The digest of the queries of these `outputs` and the inputs of these `sources`. Those of a mirror follow its migrations, and do not count.
fn digest<'a>(
    plan: &Plan,
    outputs: impl Iterator<Item = (&'a str, &'a str)>,
    sources: impl Iterator<Item = (&'a str, Option<String>)>,
) -> String {
    let queries = BTreeSet::from_iter(outputs.filter(|(step, _)| !is_sink_of_mirror(plan, step)));
    let inputs =
        BTreeSet::from_iter(sources.filter(|(table, _)| !plan.is_of_mirror(table)).filter_map(|(_, input)| input));
    let mut hasher = blake3::Hasher::new();
    for part in queries.iter().flat_map(|(step, query)| [*step, *query]).chain(inputs.iter().map(String::as_str)) {
        hasher.update(part.as_bytes()).update(&[0]);
    }
    hasher.finalize().to_hex()[..16].to_owned()
}
