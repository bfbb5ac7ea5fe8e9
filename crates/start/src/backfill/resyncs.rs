//! Decides what the states of mirrored tables are worth after a migration.

use highwater_checkpoint::decide::{Match, Verdict};
use highwater_connector::schema_change::Resync;
use highwater_plan::copies::source_of;
use highwater_plan::{Plan, SourceStep};
use std::collections::{BTreeMap, BTreeSet};

/// The correction that each mirrored table needs, by the name of its source.
pub(crate) type Resyncs = BTreeMap<String, Resync>;

/// The sinks whose targets get all their rows anew, by their names in SQL.
#[derive(Clone, Default)]
pub(crate) struct Refills {
    /// Those that the user has named.
    pub asked: BTreeSet<String>,
    /// The copies that a migration has made useless.
    pub copies: BTreeSet<String>,
}

/// Adjusts the `matches` of mirrored tables to the `known` corrections. Returns these, and for the other mirrored tables what their
/// states show.
pub(super) fn adjust_matches(plan: &Plan, matches: &mut [Match], known: &Resyncs) -> Resyncs {
    let tables: BTreeMap<&String, &SourceStep> = (0..plan.steps.len())
        .filter_map(|id| Some((&plan.steps[id].name, source_of(plan, id)?)))
        .filter(|(_, step)| plan.is_of_mirror(&step.table))
        .collect();
    let mut resyncs = known.clone();
    for matched in matches.iter_mut().filter(|matched| matched.takes.is_some()) {
        let Some(step) = tables.get(&matched.step) else { continue };
        let lacks_values = !matched.differences.added.is_empty() && !step.source.skips_earlier_rows();
        let resync =
            *resyncs.entry(step.table.clone()).or_insert(if lacks_values { Resync::Compare } else { Resync::None });
        // The state of a dropped table may fit a new one.
        let is_own =
            matched.takes.as_ref().is_some_and(|state| state.split(" #").next() == matched.step.split(" #").next());
        if resync >= Resync::Rewrite || !is_own {
            *matched = Match::new(&matched.step, None, Verdict::Changed);
        } else if resync == Resync::None {
            // NULL is the right value for the table's own new columns.
            matched.differences.added.retain(|name| highwater_plan::Position::is_column(name));
        }
    }
    resyncs
}
