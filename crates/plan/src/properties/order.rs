//! When and in which order a step emits its rows.

use super::Properties;
use super::copied_keys::CopiedKeys;
use super::keys::Keys;
use crate::{Action, Aggregation, JoinScope, OutputColumn, Step, StepId};
use std::collections::BTreeSet;

/// When and in which order a step emits its rows.
#[derive(Debug, PartialEq, Eq)]
pub struct Order {
    /// For each step that reorders the rows, the keys within which it keeps their order.
    kept_within: BTreeSet<CopiedKeys>,
    /// The sources whose rows reach the step. None if those of one source come on two paths.
    distinct_sources: Option<BTreeSet<StepId>>,
    /// True if the changes of a key may overtake each other, because they were routed by their arguments or values.
    pub reorders_changes: bool,
    /// True if only transforms and unions follow the sources, so that rows are emitted in the epoch in which they were read.
    pub is_immediate: bool,
    /// The step, this one or one upstream, that waits for windows to close or for the versions of a temporal join.
    pub waiting_step: Option<StepId>,
}

impl Order {
    pub(super) fn derive(step: &Step, id: StepId, inputs: &[&Properties], keys: &Keys) -> Self {
        let distinct_sources = distinct_sources(step, id, inputs);
        let inherited = inputs.iter().flat_map(|input| &input.order.kept_within);
        let within = |key: Vec<usize>| BTreeSet::from([CopiedKeys::new([key])]);
        let kept_within = match &step.action {
            Action::Source(_) | Action::Sort(_) | Action::Custom(_) | Action::DeadLetters | Action::LateRows { .. } => {
                BTreeSet::new()
            }
            // each input passes on its share of a batch at once, so no key keeps its order
            Action::Union if distinct_sources.is_none() => BTreeSet::from([CopiedKeys::default()]),
            Action::Union | Action::CurrentWatermark | Action::ProcessingTime => inherited.cloned().collect(),
            Action::Transform(stages) => inherited.map(|keys| keys.after(stages)).collect(),
            Action::Aggregate(spec) => BTreeSet::from([window_or_group(spec)]),
            Action::Earliest(spec) => within(spec.keys.clone()),
            Action::OverTime(spec) => within(spec.keys.clone()),
            Action::Match(spec) => within((0..spec.keys.len()).collect()),
            Action::Keyed(spec) => within((0..spec.keys).collect()),
            _ => BTreeSet::from([CopiedKeys::new(keys.unique())]),
        };
        let reorders_changes = reorders_changes(step, inputs);
        let is_immediate = matches!(step.action, Action::Source(_) | Action::Transform(_) | Action::Union)
            && inputs.iter().all(|input| input.order.is_immediate);
        let waiting_step = match &step.action {
            Action::Aggregate(spec) if spec.windowed() => Some(id),
            Action::Rank(_) | Action::EmitOnClose(_) | Action::DropClosed(_) | Action::AssignSessions(_) => Some(id),
            Action::Join(join) if matches!(join.scope, JoinScope::InWindows(_) | JoinScope::AsOf(_)) => Some(id),
            _ => inputs.iter().find_map(|input| input.order.waiting_step),
        };
        Order { kept_within, distinct_sources, reorders_changes, is_immediate, waiting_step }
    }

    /// True if rows that are equal in the columns `key` leave one worker in their order: that of their split, or of their time after a
    /// step that waits for the watermark.
    pub fn is_kept_within(&self, key: &[usize]) -> bool {
        self.kept_within.iter().all(|keys| keys.any_within(key))
    }
}

/// This has no default, because a keyed sink that trusts the order of reordered changes would keep an older row.
fn reorders_changes(step: &Step, inputs: &[&Properties]) -> bool {
    use Action::*;
    match step.action {
        Transform(_) | Union => inputs.iter().any(|input| input.order.reorders_changes),
        KeptResults(_) | MatchRetractions(_) | TemporalFilter(_) => true,
        Aggregate(_) | AssignSessions(_) | CollectionInput(_) | Consolidate | CurrentWatermark | Custom(_)
        | DeadLetters | DropClosed(_) | Earliest(_) | EmitAtEnd | EmitOnClose(_) | Join(_) | Keyed(_) | Lookup(_)
        | Match(_) | NetChanges(_) | OfTouchedKeys | OverTime(_) | OverWithinTtl(_) | PreAggregate(_)
        | ProcessingTime | Rank(_) | Reduce(_) | Round | Sink(_) | Sort(_) | Source(_) | Top(_) | TopWithinTtl(..)
        | View(_) => false,
        LateRows { .. } | Recurse { .. } | Upsert { .. } => false,
    }
}

/// Two keys of an aggregate's results: any bound of the window, and all other columns of the GROUP BY.
fn window_or_group(spec: &Aggregation) -> CopiedKeys {
    let columns_of = |outputs: &[OutputColumn]| -> Vec<usize> {
        (0..spec.output.len()).filter(|column| outputs.contains(&spec.output[*column])).collect()
    };
    let window = vec![columns_of(&[OutputColumn::WindowStart, OutputColumn::WindowEnd, OutputColumn::WindowTime])];
    let group = (0..spec.keys.len()).map(|key| columns_of(&[OutputColumn::Key(key)])).collect();
    CopiedKeys(vec![window, group])
}

fn distinct_sources(step: &Step, id: StepId, inputs: &[&Properties]) -> Option<BTreeSet<StepId>> {
    match step.action {
        Action::Source(_) => Some(BTreeSet::from([id])),
        // an aggregate makes rows of its own
        Action::Aggregate(_) => Some(BTreeSet::new()),
        _ => inputs.iter().try_fold(BTreeSet::new(), |mut all, input| {
            let are_new = input.order.distinct_sources.as_ref()?.iter().all(|source| all.insert(*source));
            are_new.then_some(all)
        }),
    }
}
