//! Lets the rewound states, and the sinks that lack rows, take the input since earlier checkpoints.

use crate::backfill::catch_up::Positions;
use crate::backfill::decide::Decider;
use crate::backfill::undo::{Rereads, Undo};
use crate::backfill::verdict::{CatchUp, Past};
use highwater_checkpoint::manifest::Manifest;
use highwater_core::time::Epoch;
use highwater_plan::StepId;
use std::collections::{BTreeMap, BTreeSet};

/// The rows since an earlier checkpoint that one step takes.
pub(in crate::backfill::decide) struct Need<'a> {
    /// The sources to read again; none if they are read from their beginning anyway.
    pub rereads: Option<(Epoch, &'a Rereads)>,
    /// For each shard, the checkpoint after which it takes rows; none if it takes no rows. One entry stands for all shards.
    pub since: Vec<Option<Epoch>>,
}

impl<'a> Decider<'a> {
    /// Lets sink `id` take its rows since the savepoint, or since the `later` one, if it can.
    pub(super) fn catch_up_from_savepoint(
        &mut self,
        id: StepId,
        undo: &'a Undo,
        later: Option<(&String, Epoch)>,
        kind: CatchUp,
    ) -> bool {
        let Some(((name, saved), rereads)) = undo.savepoint.as_ref().zip(undo.since_savepoint.get(&id)) else {
            return false;
        };
        let (name, since) = later.unwrap_or((name, saved.epoch));
        self.needs.insert(id, Need { rereads: Some((saved.epoch, rereads)), since: vec![Some(since)] });
        self.decision.superseded.insert(id);
        self.decision.pasts.insert(id, Past::SinceSavepoint(kind, name.clone()));
        true
    }

    /// Gives the rewound states, and the sinks that need it, the input since their checkpoints.
    pub(super) fn catch_up(&mut self, undo: &'a Undo) {
        let plan = self.plan;
        let mut checkpoints: BTreeMap<Epoch, &Manifest> =
            undo.published.iter().map(|(epoch, at)| (*epoch, at)).collect();
        checkpoints.extend(undo.later.iter().map(|(_, saved)| (saved.epoch, saved)));
        if let Some((name, saved)) = &undo.savepoint {
            checkpoints.insert(saved.epoch, saved);
            for id in undo.rewound.keys() {
                let rereads = Some((saved.epoch, &undo.since_savepoint[id]));
                self.needs.insert(*id, Need { rereads, since: vec![Some(saved.epoch)] });
                let past = Past::SinceSavepoint(CatchUp::State, name.clone());
                self.decision.pasts.extend(undo.affected.contains(id).then_some((*id, past)));
            }
            self.decision.savepoint = Some(name.clone());
            let catch_up = &mut self.decision.backfill.catch_up;
            catch_up.savepoint = (!undo.rewound.is_empty()).then(|| saved.clone());
            catch_up.rewound.clone_from(&undo.rewound);
        }

        let needs = std::mem::take(&mut self.needs);
        let mut with_rereads = Vec::from_iter(needs.iter().filter_map(|(id, need)| Some((*id, need.rereads?))));
        with_rereads.sort_by_key(|(_, (from, _))| *from);
        for (id, (_, rereads)) in with_rereads {
            let steps = Vec::from_iter(self.upstream(id));
            // A summary of forgotten splits cannot be divided at a checkpoint.
            let mut pasts = rereads.keys().filter_map(|source| self.decision.backfill.rereads.get(source)).flatten();
            let has_summary = pasts.any(|split| split.end == u64::MAX);
            if has_summary || steps.iter().any(|step| self.has_other_past(*step, undo)) {
                self.decision.conflicts.extend(rereads.keys());
            }
            let backfill = &mut self.decision.backfill;
            backfill.takers.extend(steps.into_iter().filter(|step| !rereads.contains_key(step)));
            for (source, splits) in rereads.iter().filter(|(_, splits)| !splits.is_empty()) {
                backfill.rereads.entry(*source).or_insert_with(|| splits.clone());
            }
        }

        let stops = Vec::from_iter(BTreeSet::from_iter(needs.values().flat_map(|need| need.since.iter().flatten())));
        self.stops = stops.iter().map(|epoch| checkpoints[*epoch]).collect();
        let backfill = &mut self.decision.backfill;
        for (source, step) in plan.sources() {
            let Some(splits) = backfill.rereads.get_mut(&source) else { continue };
            for positions in stops.iter().map(|epoch| Positions::of(checkpoints[epoch], &step.table)) {
                splits.iter_mut().for_each(|split| split.stops.push(positions.stop_of(split.start.id())));
            }
        }
        let segment_after =
            |since: &Option<Epoch>| 1 + since.map_or(stops.len(), |since| stops.partition_point(|stop| **stop < since));
        backfill.catch_up.stops = stops.len();
        backfill.catch_up.first_segments =
            needs.iter().map(|(id, need)| (*id, need.since.iter().map(segment_after).collect())).collect();
    }

    /// True if step `id` gives its past in a way that cannot be combined with catching up.
    fn has_other_past(&self, id: StepId, undo: &Undo) -> bool {
        let backfill = &self.decision.backfill;
        let is_rebuilt =
            backfill.repeated.contains(&id) || self.completed.contains(&id) || self.suppliers.empty.contains(&id);
        backfill.kept_by.contains_key(&id) || (undo.rewound.contains_key(&id) && is_rebuilt)
    }
}
