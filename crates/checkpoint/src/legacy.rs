//! Everything that exists only for the manifests of 0.3.0 and earlier, which have no descriptors.
//!
//! Such a manifest is [translated](translate()) once. New manifests still get the old digests, because a pipeline may return to a node
//! of 0.3.0 during a rolling upgrade.

pub(crate) mod digests;
mod matching;
mod translate;

pub use digests::Digests;
pub use matching::match_steps;
pub use translate::{may_be_unlisted, translate};

use crate::manifest::{Manifest, StoredLineage};
use highwater_plan::{Plan, Step, legacy};
use std::collections::BTreeMap;

/// Adds the digests that 0.3.0 reads to the `lineages` of `plan`, in which each step has the given `name`.
pub fn add_digests(lineages: &mut BTreeMap<String, StoredLineage>, plan: &Plan, name: &dyn Fn(&Step) -> String) {
    let if_known = |canonical: &str, digest: &str| if canonical.is_empty() { String::new() } else { digest.to_owned() };
    for (id, lineage) in legacy::lineages(plan, name) {
        let Some(stored) = lineages.get_mut(&name(&plan.steps[id])) else { continue };
        stored.legacy = Digests {
            rows: if_known(&stored.rows, &lineage.rows),
            keys: if_known(&stored.keys, &lineage.keys),
            keys_of_state: if_known(&stored.keys_of_state, &lineage.keys_of_state),
            latest_query: if_known(&stored.latest_query, &lineage.rows),
            columns: lineage.columns,
            is_assumed: false,
        };
    }
}

impl Manifest {
    /// True if 0.1.0 or 0.2.0 has written it. Any lineages that it has are then only assumed.
    pub fn predates_lineages(&self) -> bool {
        self.lineages.values().all(|stored| stored.legacy.is_assumed)
    }

    /// True if the same queries have written both manifests, of which one may be older than descriptors.
    pub(crate) fn has_lineages_of(&self, other: &Manifest) -> bool {
        if self.has_descriptors == other.has_descriptors {
            return self.lineages == other.lineages;
        }
        let [own, others] =
            [self, other].map(|manifest| manifest.lineages.iter().map(|(name, stored)| (name, &stored.legacy)));
        own.eq(others)
    }

    /// Copies the digests of an untranslated manifest into the current lineage fields. An empty `rows` means outdated, so callers that
    /// have no plan to translate it with, such as `ls`, would otherwise report every step.
    pub(crate) fn with_old_digests(mut self) -> Manifest {
        for stored in self.lineages.values_mut().filter(|_| !self.has_descriptors) {
            stored.rows.clone_from(&stored.legacy.rows);
            stored.latest_query.clone_from(&stored.legacy.latest_query);
        }
        self
    }
}
