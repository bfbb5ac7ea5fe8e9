//! The views and sinks whose rows differ from those of a fresh run.

use highwater_checkpoint::manifest::{Manifest, StoredLineage};
use std::collections::BTreeMap;
use std::fmt;

/// A view or sink whose rows differ from those of a fresh run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InexactOutput {
    /// Its name in the definition.
    pub name: String,
    /// True for a view, false for a sink.
    pub is_view: bool,
    /// The reason.
    pub cause: Inexact,
}

/// The reason why results differ from those of a fresh run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Inexact {
    /// Some of the input was processed by an earlier version of the query.
    EarlierQuery,
    /// The query, or one of its aggregates, started without the earlier input.
    BeganLate,
}

/// The inexact outputs of the pipeline that has written `manifest`.
pub fn inexact_outputs(manifest: &Manifest) -> Vec<InexactOutput> {
    find_inexact(&manifest.lineages)
}

pub(super) fn find_inexact(lineages: &BTreeMap<String, StoredLineage>) -> Vec<InexactOutput> {
    let mut causes: BTreeMap<&String, Inexact> = BTreeMap::new();
    for (name, lineage) in lineages.iter().filter(|(_, lineage)| lineage.rows.is_empty()) {
        let cause = if lineage.began_late { Inexact::BeganLate } else { Inexact::EarlierQuery };
        // only a sink or a view has no outputs
        for output in lineage.outputs.iter().chain(lineage.outputs.is_empty().then_some(name)) {
            causes.entry(output).and_modify(|other| *other = cause.min(*other)).or_insert(cause);
        }
    }
    let output = |(step, cause): (&String, Inexact)| {
        let (kind, name) = step.split_once(' ')?;
        Some(InexactOutput { name: name.to_owned(), is_view: kind == "view", cause })
    };
    causes.into_iter().filter_map(output).collect()
}

impl fmt::Display for InexactOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_view { "view" } else { "table" };
        let cause = match self.cause {
            Inexact::EarlierQuery => "holds results of an earlier query",
            Inexact::BeganLate => "lacks results for earlier input",
        };
        write!(f, "{kind} \"{}\" {cause}", self.name)
    }
}
