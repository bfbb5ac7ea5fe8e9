//! Matches the steps of a plan with the states of a checkpoint, by their descriptors (ADR 47).

use crate::manifest::{Manifest, StepState, StoredLineage};
use highwater_core::error::{Error, Result};
use highwater_plan::state::{Differences, Fit, Kind, Migration, StateDescriptor};
use highwater_plan::{Action, Plan, Step};
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};

/// Change of a step's state when the plan changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The new step restores it.
    Kept,
    /// The new step begins without state.
    New,
    /// The new plan has no step of this name.
    Dropped,
    /// The new plan has a step of this name, but an incompatible one.
    Changed,
}

/// A step of either plan, matched with the state in a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Match {
    /// Name of the step: in the new plan, or in the checkpoint if its state is dropped.
    pub step: String,
    /// Name in the checkpoint of the step whose state it restores.
    pub takes: Option<String>,
    /// Result of the match.
    pub verdict: Verdict,
    /// The conversion that the state needs while it is restored.
    pub migration: Option<Migration>,
    /// What has changed since the state was stored.
    pub differences: Differences,
}

impl Match {
    /// A match without a migration and without differences.
    pub fn new(step: &str, takes: Option<String>, verdict: Verdict) -> Match {
        Match { step: step.to_owned(), takes, verdict, migration: None, differences: Differences::default() }
    }
}

/// As [`match_states`](crate::decide::match_states), for a manifest that has descriptors.
pub(crate) fn match_descriptors(manifest: &Manifest, plan: &Plan) -> Result<Vec<Match>> {
    manifest.steps.iter().try_for_each(|state| expect_known_version(manifest, state))?;
    let outputs = plan.outputs_by_step();
    let other_readers = plan.steps.iter().filter(|step| !matches!(step.action, Action::View(_)));
    let read_by_others: HashSet<_> = other_readers.flat_map(|step| &step.inputs).map(|input| input.from).collect();
    let planned = plan.state_descriptors().into_iter().map(|(id, descriptor)| Planned {
        step: &plan.steps[id],
        descriptor,
        outputs: &outputs[id],
        is_view: !read_by_others.contains(&id),
        takes: None,
    });
    let mut matcher = Matcher { manifest, planned: planned.collect(), is_taken: vec![false; manifest.steps.len()] };
    matcher.match_known_pairs(manifest.is_of_plan(plan));
    matcher.match_unchanged();
    matcher.match_edited();
    Ok(matcher.into_matches())
}

fn expect_known_version(manifest: &Manifest, StepState { name, descriptor, .. }: &StepState) -> Result<()> {
    let limit = match descriptor.kind().map(Kind::version) {
        Some(newest) if descriptor.version > newest => format!("knows it only up to version {newest}"),
        None if !descriptor.is_unknown() => "has no such operator".to_owned(),
        _ => return Ok(()),
    };
    Err(Error::invalid(format!(
        "checkpoint {} has the state of step \"{name}\" in version {} of the operator \"{}\", but this release {limit}",
        manifest.epoch, descriptor.version, descriptor.kind
    ))
    .help(
        "run the newer release that wrote the checkpoint, or start from a savepoint that was taken before the upgrade",
    ))
}

/// A step of the plan that has state.
struct Planned<'a> {
    step: &'a Step,
    descriptor: StateDescriptor,
    /// The sinks and views that it feeds.
    outputs: &'a BTreeSet<String>,
    /// True if only materialized views read it.
    is_view: bool,
    /// The index in the manifest of the state that it restores.
    takes: Option<(usize, Fit)>,
}

/// The evidence that a state belongs to a step that fits it, the strongest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Evidence {
    /// The step feeds a sink or view that the state has fed.
    has_same_output: bool,
    has_same_rows: bool,
    has_same_origin: bool,
    added_and_removed: Reverse<usize>,
    redefined: Reverse<usize>,
    /// The state has all rows of its query, and none of an earlier one.
    is_exact: bool,
    /// The step feeds any sink or view that the checkpoint has.
    is_established: bool,
    needs_no_migration: bool,
}

/// A step and a state, by their indexes, and how they fit.
type Candidate = (usize, usize, Fit);

struct Matcher<'a> {
    manifest: &'a Manifest,
    planned: Vec<Planned<'a>>,
    /// For each state of the manifest: true if a step restores it.
    is_taken: Vec<bool>,
}

impl Matcher<'_> {
    /// Equal descriptors need not mean equal contents, as one of two states may have begun later. So each step of an unchanged plan takes
    /// the state that it wrote. The translation of an older manifest has paired its states, too.
    fn match_known_pairs(&mut self, is_same_plan: bool) {
        let by_name: HashMap<&String, usize> = self.planned.iter().map(|planned| &planned.step.name).zip(0..).collect();
        let pair = |(old, state): (usize, &StepState)| match &state.successor {
            Some(name) => self.candidate(*by_name.get(name)?, old),
            None if is_same_plan && old < self.planned.len() => {
                self.candidate(old, old).filter(|(_, _, fit)| *fit == Fit::default())
            }
            None => None,
        };
        let candidates = self.manifest.steps.iter().enumerate().filter_map(pair).collect();
        self.assign(candidates);
    }

    /// Pairs steps and states that have the same rows and columns. Most do, and are found without comparing all pairs.
    fn match_unchanged(&mut self) {
        let states = self.states_by_rows(false);
        let mut candidates = Vec::new();
        for new in self.unmatched_steps() {
            let with_same_rows = states.get(&self.planned[new].descriptor.rows).into_iter().flatten();
            candidates.extend(with_same_rows.filter_map(|old| self.candidate(new, *old)));
        }
        candidates.retain(|(_, _, fit)| !fit.differences.is_other_query() && fit.differences.has_same_columns());
        self.assign(candidates);
    }

    /// Pairs the steps and states that are left.
    fn match_edited(&mut self) {
        let left: Vec<usize> = (0..self.is_taken.len()).filter(|old| !self.is_taken[*old]).collect();
        let wanted_rows: HashSet<&String> =
            self.unmatched_steps().map(|new| &self.planned[new].descriptor.rows).collect();
        let pairs = self.unmatched_steps().flat_map(|new| left.iter().map(move |old| (new, *old)));
        let candidates = pairs.filter_map(|(new, old)| self.candidate(new, old));
        let candidates = candidates.filter(|candidate| self.is_plausible(candidate, &wanted_rows)).collect();
        self.assign(candidates);
    }

    /// A few common columns are no reason to give a step the state of an unrelated query. Steps without a state need the `wanted_rows`.
    fn is_plausible(&self, candidate: &Candidate, wanted_rows: &HashSet<&String>) -> bool {
        let (_, old, Fit { differences, .. }) = candidate;
        let stored = &self.manifest.steps[*old].descriptor;
        let has_same_shape = differences.has_same_columns() && !differences.is_reordered;
        let has_all_values = !differences.is_other_query() && differences.added.is_empty();
        if has_same_shape || has_all_values || stored.kind() == Some(Kind::Upsert) {
            return true;
        }
        let Evidence { has_same_output, has_same_origin, has_same_rows, .. } = self.evidence(candidate);
        has_same_output && (has_same_rows || (has_same_origin && !wanted_rows.contains(&stored.rows)))
    }

    fn candidate(&self, new: usize, old: usize) -> Option<Candidate> {
        let Planned { step, descriptor, is_view, .. } = &self.planned[new];
        let stored = &self.manifest.steps[old].descriptor;
        let fit = if *is_view { descriptor.fit_view(step, stored) } else { descriptor.fit(step, stored) };
        Some((new, old, fit?))
    }

    fn evidence(&self, (new, old, Fit { migration, differences }): &Candidate) -> Evidence {
        let Planned { descriptor, outputs, .. } = &self.planned[*new];
        Evidence {
            has_same_output: self.lineage(*old).is_some_and(|stored| !stored.outputs.is_disjoint(outputs)),
            has_same_rows: !differences.rows,
            has_same_origin: descriptor.origin == self.manifest.steps[*old].descriptor.origin,
            added_and_removed: Reverse(differences.added.len() + differences.removed.len()),
            redefined: Reverse(differences.redefined.len()),
            is_exact: self.is_exact(*old),
            is_established: outputs.iter().any(|output| self.manifest.lineages.contains_key(output)),
            needs_no_migration: migration.is_none(),
        }
    }

    /// Gives out the states by the strength of the evidence, and where that is equal in the order of the plans.
    fn assign(&mut self, mut candidates: Vec<Candidate>) {
        candidates.sort_by_cached_key(|candidate| (Reverse(self.evidence(candidate)), candidate.0, candidate.1));
        for (new, old, mut fit) in candidates {
            if self.planned[new].takes.is_none() && !self.is_taken[old] {
                let incomplete = self.renamed_incomplete_columns(new, old, &fit);
                fit.differences.redefined.extend(incomplete);
                self.planned[new].takes = Some((old, fit));
                self.is_taken[old] = true;
            }
        }
    }

    /// The manifest lists by name the columns that some rows of a table lack. They are no more complete under another name.
    fn renamed_incomplete_columns(&self, new: usize, old: usize, fit: &Fit) -> Vec<String> {
        let Some((migration, lineage)) = fit.migration.as_ref().zip(self.lineage(old)) else { return Vec::new() };
        let columns = self.planned[new].descriptor.columns.iter().zip(&migration.columns);
        let names = columns.filter_map(|(column, from)| Some((&column.name, &migration.stored.columns[(*from)?].name)));
        names
            .filter(|(now, then)| now != then && lineage.null_columns.contains(*then))
            .map(|(now, _)| now.clone())
            .collect()
    }

    fn into_matches(self) -> Vec<Match> {
        let states = &self.manifest.steps;
        let taken = self.states_by_rows(true);
        // two steps may have kept the same rows, which one step keeps now
        let has_taken_copy = |state: &StepState| {
            let mut with_same_rows = taken.get(&state.descriptor.rows).into_iter().flatten();
            with_same_rows.any(|other| self.is_exact(*other) && states[*other].descriptor.contains(&state.descriptor))
        };
        let left = states.iter().zip(&self.is_taken).filter(|(state, is_taken)| !**is_taken && !has_taken_copy(state));
        let mut dropped: HashSet<&String> = left.map(|(state, _)| &state.name).collect();
        let mut matches = Vec::new();
        for Planned { step, takes, .. } in self.planned {
            matches.push(match takes {
                Some((old, Fit { migration, differences })) => Match {
                    migration,
                    differences,
                    ..Match::new(&step.name, Some(states[old].name.clone()), Verdict::Kept)
                },
                None if dropped.remove(&step.name) => Match::new(&step.name, None, Verdict::Changed),
                None => Match::new(&step.name, None, Verdict::New),
            });
        }
        let dropped = states.iter().filter(|state| dropped.contains(&state.name));
        matches.extend(dropped.map(|state| Match::new(&state.name, None, Verdict::Dropped)));
        matches
    }

    fn unmatched_steps(&self) -> impl Iterator<Item = usize> {
        (0..self.planned.len()).filter(|new| self.planned[*new].takes.is_none())
    }

    /// The states that are taken, or the others, by the lineage of their rows.
    fn states_by_rows(&self, are_taken: bool) -> HashMap<String, Vec<usize>> {
        let mut states: HashMap<String, Vec<usize>> = HashMap::new();
        for (old, state) in self.manifest.steps.iter().enumerate().filter(|(old, _)| self.is_taken[*old] == are_taken) {
            states.entry(state.descriptor.rows.clone()).or_default().push(old);
        }
        states
    }

    fn lineage(&self, old: usize) -> Option<&StoredLineage> {
        self.manifest.lineages.get(&self.manifest.steps[old].name)
    }

    fn is_exact(&self, old: usize) -> bool {
        self.lineage(old).is_none_or(StoredLineage::is_exact)
    }
}
