//! The objects that together are the state of a worker's key groups, and when to make fewer of them.
//!
//! A fold runs all objects through operators, and leaves a base without garbage. It costs the size of the state. Where that is large and the
//! changes are few, folds are rare, and so small deltas are merged in between: stored as one object, which costs only their own size.

use crate::context::checkpoints::Maintenance;
use crate::state::joined_deltas::is_joined;
use crate::state::restore::{Compaction, FOLD_MEMORY_FACTOR};
use highwater_checkpoint::decide::expired;
use highwater_checkpoint::object::{ObjectRef, SectionKind};
use highwater_core::time::Watermark;

/// Size of the deltas, as a multiple of the base, from which they are folded even if the last fold removed little.
const DELTAS_PER_BASE_MAX: f64 = 4.0;

/// Deltas are large if there are more than so many objects, with more than so many bytes to restore or sections in each manifest.
/// Their fold does not wait for [`Maintenance::deltas_min`].
const LARGE_OBJECTS: usize = 8;
const LARGE_BYTES: u64 = 64 << 20;
const LARGE_SECTIONS: usize = 512;

/// Limit for [`Maintenance::deltas_min`] in a bucket, where a restore waits for a request for each object.
pub const BUCKET_DELTAS_MAX: usize = 24;

/// Limit for the size of the deltas of a merge, which has them all in memory.
const MERGE_BYTES_MAX: u64 = 32 << 20;

/// Size up to which deltas are merged however small the base is.
const SMALL_BYTES: u64 = 1 << 20;

/// A worker's objects, oldest first.
pub struct Chain {
    groups: (usize, usize),
    links: Vec<Link>,
    /// Results of compactions that no manifest names yet, and the paths of the deltas that a merge has replaced.
    fresh: Vec<ObjectRef>,
    replaced: Vec<String>,
    /// The compaction in progress, with the paths of its input.
    running: Option<(Compaction, Vec<String>)>,
    maintenance: Maintenance,
    /// The number of deltas since the last compaction began.
    recent: usize,
    /// The number of deltas that merges have taken out of `links` since the last fold.
    merged: usize,
    /// By how much the last fold made the base grow, as a share of the deltas that it read. The others cancelled or were superseded.
    growth: f64,
}

struct Link {
    object: ObjectRef,
    /// Its size; of merged deltas the size that they had before, which tells better how long they take to restore.
    bytes: u64,
}

/// Bytes of bases and of deltas.
#[derive(Default)]
struct Sizes {
    base: f64,
    deltas: f64,
}

impl Link {
    fn new(object: ObjectRef) -> Self {
        Link { bytes: object.bytes, object }
    }
}

impl Chain {
    /// Begins with the objects of `state` that have some of the key `groups`.
    pub fn new(state: &[ObjectRef], groups: (usize, usize), maintenance: Maintenance) -> Self {
        let overlaps = |object: &&ObjectRef| object.groups.0 < groups.1 && groups.0 < object.groups.1;
        let mut links: Vec<Link> = state.iter().filter(overlaps).cloned().map(Link::new).collect();
        links.sort_by_key(|link| (link.object.epoch, !link.object.base));
        let recent = links.iter().filter(|link| !link.object.base).count();
        let is_merged = |link: &&Link| !link.object.base && link.object.sections.iter().any(|of| is_joined(&of.table));
        let merged = links.iter().filter(is_merged).count().saturating_mul(maintenance.merge_every);
        Chain {
            merged,
            groups,
            links,
            fresh: Vec::new(),
            replaced: Vec::new(),
            running: None,
            maintenance,
            recent,
            growth: 0.0,
        }
    }

    /// Adds written objects. Returns the objects that the next manifest has to name in addition, and the paths of those that it must not.
    pub fn add(&mut self, written: impl IntoIterator<Item = ObjectRef>) -> (Vec<ObjectRef>, Vec<String>) {
        let written = Vec::from_iter(written);
        for delta in written.iter().filter(|object| holds_state(object)) {
            self.links.push(Link::new(delta.clone()));
            self.recent += 1;
        }
        (self.fresh.drain(..).chain(written).collect(), std::mem::take(&mut self.replaced))
    }

    /// Removes deltas of windows that have all closed.
    pub fn forget_expired(&mut self, mark_of: impl Fn(&str) -> Option<Watermark>) {
        self.links.retain(|link| !expired(&link.object, &mark_of));
    }

    /// The paths of the objects that the compaction in progress reads.
    pub fn pinned(&self) -> Vec<String> {
        self.running.as_ref().map(|(_, paths)| paths.clone()).unwrap_or_default()
    }

    /// The compaction to begin now, with its input; `None` while one is in progress, or if none is worth it. A fold may take
    /// `memory` bytes.
    pub fn begin_compaction(&mut self, memory: u64) -> Option<(Compaction, Vec<ObjectRef>)> {
        let (compaction, first) = match self.running {
            Some(_) => return None,
            None if self.is_fold_due(memory) => (Compaction::Fold, 0),
            None => (Compaction::Merge, self.first_to_merge()?),
        };
        let input: Vec<ObjectRef> = self.links[first..].iter().map(|link| link.object.clone()).collect();
        self.running = Some((compaction, input.iter().map(|object| object.path.clone()).collect()));
        self.recent = 0;
        Some((compaction, input))
    }

    /// Puts the `results` of the compaction in the place of its input.
    pub fn end_compaction(&mut self, results: Vec<ObjectRef>) {
        let Some((compaction, paths)) = self.running.take() else { return };
        let input: Vec<Link> = self.links.extract_if(.., |link| paths.contains(&link.object.path)).collect();
        let Sizes { base, deltas } = self.sizes(&input);
        let mut links: Vec<Link> = results.iter().cloned().map(Link::new).collect();
        match compaction {
            Compaction::Fold => {
                self.growth = (self.sizes(&links).base - base) / deltas.max(1.0);
                self.merged = 0;
            }
            Compaction::Merge => {
                links.iter_mut().for_each(|merged| merged.bytes = merged.bytes.max(deltas as u64));
                self.merged += input.len().saturating_sub(1);
                self.replaced.extend(paths);
            }
        }
        self.links.extend(links);
        self.links.sort_by_key(|link| (link.object.epoch, !link.object.base));
        self.fresh.extend(results);
    }

    /// True if a fold would halve the size of the objects, going by the last one. So state that only grows is not written again and again.
    fn is_fold_due(&self, memory: u64) -> bool {
        let Sizes { base, deltas } = self.sizes(&self.links);
        let folded = base + self.growth.max(0.0) * deltas;
        let unfolded = self.links.iter().filter(|link| !self.is_own_base(link));
        let count = unfolded.clone().count();
        let sections: usize = unfolded.map(|link| link.object.sections.len()).sum();
        let are_large = count > LARGE_OBJECTS
            && (deltas as u64 > LARGE_BYTES.min(memory / FOLD_MEMORY_FACTOR) || sections > LARGE_SECTIONS);
        (are_large || count + self.merged > self.maintenance.deltas_min)
            && (base + deltas > 2.0 * folded || deltas > DELTAS_PER_BASE_MAX * base)
    }

    /// Where the deltas to merge begin: the recent ones, and each earlier one that is not larger than all after it. So a delta is copied once
    /// for each doubling, and about as many objects are left.
    fn first_to_merge(&self) -> Option<usize> {
        let count_min = self.maintenance.merge_every.max(2);
        if self.recent < count_min {
            return None;
        }
        // larger deltas are folded soon enough
        let bytes_max = (self.sizes(&self.links).base as u64 / 2).clamp(SMALL_BYTES, MERGE_BYTES_MAX);
        let mut count = 0;
        let mut bytes = 0;
        for link in self.links.iter().rev().take_while(|link| !link.object.base && link.object.groups == self.groups) {
            if bytes + link.bytes > bytes_max || (count >= self.recent && link.bytes > bytes) {
                break;
            }
            count += 1;
            bytes += link.bytes;
        }
        (count >= count_min).then(|| self.links.len() - count)
    }

    /// A base that is shared with another worker counts as a delta.
    fn is_own_base(&self, Link { object, .. }: &Link) -> bool {
        object.base && self.groups.0 <= object.groups.0 && object.groups.1 <= self.groups.1
    }

    fn sizes(&self, links: &[Link]) -> Sizes {
        let mut sizes = Sizes::default();
        for link in links {
            *if self.is_own_base(link) { &mut sizes.base } else { &mut sizes.deltas } += link.bytes as f64;
        }
        sizes
    }
}

fn holds_state(object: &ObjectRef) -> bool {
    object.sections.iter().any(|section| section.kind == SectionKind::State)
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_checkpoint::object::SectionInfo;
    use highwater_core::time::Epoch;

    fn object(name: &str, epoch: Epoch, bytes: u64) -> ObjectRef {
        let (step, table) = (String::new(), String::new());
        let sections = vec![SectionInfo { step, kind: SectionKind::State, table, rows: 1, bytes, until: None }];
        let path = format!("e{epoch}/{name}");
        ObjectRef { path, epoch, bytes, base: name == "base", groups: (0, 1), sections, ..ObjectRef::default() }
    }

    #[derive(Default)]
    struct History {
        folds: Vec<Epoch>,
        objects_max: usize,
        merged_bytes: u64,
    }

    /// Each of `checkpoints` adds a delta of 100 bytes, after which the state has `state_bytes`.
    fn history(checkpoints: Epoch, state_bytes: impl Fn(Epoch) -> u64) -> History {
        let mut chain = Chain::new(&[], (0, 1), Maintenance { deltas_min: 2, ..Maintenance::default() });
        let mut history = History::default();
        for epoch in 1..=checkpoints {
            chain.add(Some(object("delta", epoch, 100)));
            history.objects_max = history.objects_max.max(chain.links.len());
            let Some((compaction, input)) = chain.begin_compaction(u64::MAX) else { continue };
            assert_eq!(chain.pinned().len(), input.len());
            let result = if compaction == Compaction::Fold {
                history.folds.push(epoch);
                object("base", epoch, state_bytes(epoch))
            } else {
                let bytes = input.iter().map(|object| object.bytes).sum();
                history.merged_bytes += bytes;
                object("merged", epoch, bytes)
            };
            chain.end_compaction(vec![result]);
            assert!(chain.pinned().is_empty());
        }
        history
    }

    #[test]
    fn state_that_only_grows_is_folded_rarely() {
        assert_eq!(history(300, |epoch| epoch * 100).folds, [3, 16, 81]);
    }

    #[test]
    fn state_that_is_overwritten_is_folded_when_half_of_it_is_garbage() {
        assert_eq!(history(70, |_| 1000).folds, [3, 44, 55, 66]);
    }

    #[test]
    fn the_first_fold_waits_until_deltas_are_many_or_large() {
        let first_fold = |delta_bytes: u64, memory: u64| {
            let mut chain = Chain::new(&[], (0, 1), Maintenance::default());
            (1..1000).find(|epoch| {
                chain.add(Some(object("delta", *epoch, delta_bytes)));
                let compaction = chain.begin_compaction(memory);
                chain.end_compaction(vec![object("merged", *epoch, 0)]);
                matches!(compaction, Some((Compaction::Fold, _)))
            })
        };
        assert_eq!(first_fold(100, u64::MAX), Some(129));
        assert_eq!(first_fold(1 << 20, u64::MAX), Some(65));
        assert_eq!(first_fold(1 << 20, 256 << 20), Some(17));
        assert_eq!(first_fold(1 << 30, u64::MAX), Some(9));
    }

    #[test]
    fn small_deltas_beside_a_large_base_stay_few_objects() {
        let history = history(100_000, |_| 1 << 30);
        assert_eq!(history.folds, [3]);
        assert!(history.objects_max < 50, "{}", history.objects_max);
        assert!(history.merged_bytes < 12 * 100 * 100_000, "{}", history.merged_bytes);
    }
}
