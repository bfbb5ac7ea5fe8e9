//! The matching of 0.3.0, by identities and step names.

use crate::decide::matching::{Match, Verdict};
use crate::manifest::{Manifest, StepState};
use highwater_plan::{Identity, Lineage, Plan, StepId, legacy};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Matches the steps of `plan`, which have these `identities` and old `lineages`, with the states of `manifest`.
pub(super) fn match_manifest(
    manifest: &Manifest,
    plan: &Plan,
    identities: &[Identity],
    lineages: &BTreeMap<StepId, Lineage>,
) -> Vec<Match> {
    let outputs = plan.outputs_by_step();
    let is_same_plan = manifest.fingerprint == blake3::Hash::from_bytes(legacy::fingerprint(plan)).to_hex().as_str();
    let written = identities.iter().zip(&manifest.steps).filter(|_| is_same_plan);
    let written: BTreeSet<(StepId, &String)> = written.map(|(new, old)| (new.step, &old.name)).collect();
    match_steps_preferring(&manifest.steps, identities, |new, old| {
        let stored = manifest.lineages.get(&old.name);
        let outputs = &outputs[new.step];
        Affinity {
            is_same_step: written.contains(&(new.step, &old.name)),
            has_same_query: stored.is_some_and(|stored| stored.legacy.are_of_query(&lineages[&new.step])),
            has_same_output: stored.is_some_and(|stored| !stored.outputs.is_disjoint(outputs)),
            is_inexact: stored.is_some_and(|stored| !stored.is_exact()),
            is_established: outputs.iter().any(|output| manifest.lineages.contains_key(output)),
        }
    })
}

/// Matches the steps of a checkpoint with those of the new plan that can restore their state. Returns the new steps in their order, then
/// the old ones that are dropped.
///
/// A step takes the state that was made of the same rows, whatever its name is now. If there is none, the name decides; steps that differ
/// only in the number at the end of their names match in order. Last, a step that keeps rows takes the state that is left if only one fits.
pub fn match_steps(old: &[StepState], new: &[Identity]) -> Vec<Match> {
    match_steps_preferring(old, new, |_, _| Affinity::default())
}

/// The evidence beside identities and names that a state belongs to a step. Identities leave out some clauses, such as the columns that a
/// projection picks, and the numbers in names follow the order of the queries.
#[derive(Debug, Clone, Copy, Default)]
struct Affinity {
    /// The plan is unchanged, and this step has written the state.
    is_same_step: bool,
    /// The step has the lineage of the one that has written the state.
    has_same_query: bool,
    /// The step feeds a sink or view that the state has fed.
    has_same_output: bool,
    /// The state lacks rows of its query, or has some of an earlier one.
    is_inexact: bool,
    /// The step feeds any sink or view that the checkpoint has.
    is_established: bool,
}

/// As [`match_steps`]. Where several steps fit a state, the one with the most `affinity` takes it.
fn match_steps_preferring(
    old: &[StepState],
    new: &[Identity],
    affinity: impl Fn(&Identity, &StepState) -> Affinity,
) -> Vec<Match> {
    let mut takes: Vec<Option<usize>> = vec![None; new.len()];
    let rank = |new: &Identity, old: &StepState| {
        let Affinity { is_same_step, has_same_query, has_same_output, is_inexact, is_established } = affinity(new, old);
        let continues = new.continues(&old.identity);
        let has_same_name = continues && new.name == old.name;
        (continues || (new.may_be(&old.name) && new.takes(&old.identity))).then_some(Reverse([
            is_same_step,
            has_same_query,
            has_same_output,
            continues,
            !is_inexact,
            is_established,
            has_same_name,
        ]))
    };
    let pairs = (0..new.len()).flat_map(|place| (0..old.len()).map(move |of| (place, of)));
    let mut candidates: Vec<_> =
        pairs.filter_map(|(place, of)| Some((rank(&new[place], &old[of])?, place, of))).collect();
    candidates.sort_unstable();
    for (_, place, of) in candidates {
        if takes[place].is_none() && !takes.contains(&Some(of)) {
            takes[place] = Some(of);
        }
    }
    // steps that keep rows are named after the step before them, which may have changed
    let left = |takes: &[Option<usize>], step: &Identity| {
        let fits = |of: &usize| {
            !takes.contains(&Some(*of)) && step.keeps_like(&old[*of].name) && step.takes(&old[*of].identity)
        };
        (0..old.len()).filter(fits).collect::<Vec<_>>()
    };
    let only: Vec<(usize, usize)> = (0..new.len())
        .filter(|place| takes[*place].is_none())
        .filter_map(|place| match left(&takes, &new[place]).as_slice() {
            [of] => Some((place, *of)),
            _ => None,
        })
        .collect();
    for (place, of) in &only {
        if only.iter().filter(|(_, other)| other == of).count() == 1 {
            takes[*place] = Some(*of);
        }
    }
    let obsolete = |of: &usize| !takes.contains(&Some(*of));
    let kept = new.iter().zip(&takes).map(|(step, takes)| {
        let verdict = match takes {
            Some(_) => Verdict::Kept,
            None if (0..old.len()).any(|of| obsolete(&of) && old[of].name == step.name) => Verdict::Changed,
            None => Verdict::New,
        };
        Match::new(&step.name, takes.map(|of| old[of].name.clone()), verdict)
    });
    let kept: Vec<Match> = kept.collect();
    let changed = |name: &str| kept.iter().any(|of| of.verdict == Verdict::Changed && of.step == name);
    // two steps may have kept the same rows, which one step keeps now; identities of the first release do not identify the rows
    let is_duplicate = |of: &usize| {
        let has_copy = |(step, taken): (&Identity, &Option<usize>)| {
            let Some(taken) = taken.filter(|taken| old[*taken].identity == old[*of].identity) else { return false };
            let (kept, left) = (affinity(step, &old[taken]), affinity(step, &old[*of]));
            kept.has_same_query == left.has_same_query && !kept.is_inexact
        };
        old[*of].identity.contains('-') && new.iter().zip(&takes).any(has_copy)
    };
    let dropped = (0..old.len()).filter(obsolete).filter(|of| !changed(&old[*of].name) && !is_duplicate(of));
    let dropped = dropped.map(|of| Match::new(&old[of].name, None, Verdict::Dropped));
    let dropped: Vec<Match> = dropped.collect();
    kept.into_iter().chain(dropped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Steps of a checkpoint and of a plan: `name=state-rows`, separated by commas. A state without rows is that of an older version.
    fn matched(old: &str, new: &str, wanted: &str) {
        let parse = |text: &str| -> Vec<(String, String)> {
            let steps = text.split(", ").filter(|step| !step.is_empty());
            steps.map(|step| step.split_once('=').unwrap()).map(|(name, id)| (name.into(), id.into())).collect()
        };
        let old: Vec<StepState> =
            parse(old).into_iter().map(|(name, identity)| StepState::new(name, identity)).collect();
        let new: Vec<Identity> = parse(new).iter().map(|(name, stored)| Identity::of(name, stored)).collect();
        let found = match_steps(&old, &new).into_iter().map(|of| match of.takes {
            Some(takes) => format!("{} takes {takes}", of.step),
            None => format!("{} {:?}", of.step, of.verdict),
        });
        assert_eq!(found.collect::<Vec<_>>().join(", "), wanted);
    }

    #[test]
    fn steps_match_by_name_and_identity() {
        matched("a=1, b=2, d=1", "a=1-x, b=3-x, c=1-x", "a takes a, b Changed, c New, d Dropped");
        matched("a=1-x, b=2-x", "a=1-y, b=2-x", "a takes a, b takes b");
    }

    #[test]
    fn inserted_step_does_not_take_state_by_name() {
        matched("a=1-x, a #2=1-y", "a=1-z, a #2=1-x, a #3=1-y", "a New, a #2 takes a, a #3 takes a #2");
        // checkpoints without row identities: the state identity alone may be enough
        matched("a=1, a #2=2", "a=3-z, a #2=1-x, a #3=2-y", "a New, a #2 takes a, a #3 takes a #2");
        matched("a=1-x, b=1-x", "b=1-x, a=1-x", "b takes b, a takes a");
    }

    #[test]
    fn duplicate_row_state_can_merge_into_one_step() {
        matched("keep a=1-x, keep a #2=1-x", "keep a=1-x", "keep a takes keep a");
        matched("keep a=1, keep a #2=1", "keep a=1-x", "keep a takes keep a, keep a #2 Dropped");
    }

    #[test]
    fn renamed_row_state_matches_if_unambiguous() {
        matched(
            "keep source a=1, keep b=2",
            "keep project=1-x, keep b=2-y",
            "keep project takes keep source a, keep b takes keep b",
        );
        let both = "keep project New, keep project #2 New, keep source a Dropped, keep source b Dropped";
        matched("keep source a=1, keep source b=1", "keep project=1-x, keep project #2=1-y", both);
        matched("keep source a=1", "count=1-x", "count New, keep source a Dropped");
    }
}
