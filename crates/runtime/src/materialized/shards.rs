//! Divides the rows of a view among the workers of process 0. A worker's *shard* has the rows whose hash is in its key groups.
//!
//! The hash covers only the row itself, so a retraction meets its row. A view that is opened from a checkpoint keeps the stored shards whole,
//! because dividing one would mean reading it.

use crate::state::indexes::StoredIndex;
use arrow::datatypes::Schema;
use highwater_core::batch::keys::{KEY_GROUPS, owner};
use highwater_core::state::groups_of;
use std::ops::Range;

/// The key groups of a view on each worker of process 0. Those of a worker without a shard are empty.
pub struct Shards(Vec<Range<usize>>);

impl Shards {
    /// The shards of a view with this `index`, in a run whose processes have so many `workers` each.
    pub fn new(workers: usize, index: Option<&StoredIndex>) -> Self {
        match index.filter(|index| !index.restored.is_empty()) {
            Some(index) => Shards::of_stored(workers, index.restored.iter().map(|part| part.groups.clone())),
            None => Shards((0..workers).map(|worker| groups_of(worker, workers)).collect()),
        }
    }

    /// Gives each `stored` shard to the owner of its first key group. So the shards that meet on a worker are adjacent.
    fn of_stored(workers: usize, stored: impl Iterator<Item = Range<usize>>) -> Self {
        let mut shards = vec![0..0; workers];
        for groups in stored {
            let own = &mut shards[owner(groups.start as u64, workers)];
            *own = if Range::is_empty(own) { groups } else { own.start.min(groups.start)..own.end.max(groups.end) };
        }
        Shards(shards)
    }

    /// The key groups of `worker`, which may be of another process.
    pub fn groups(&self, worker: usize) -> Range<usize> {
        self.0.get(worker).cloned().unwrap_or_default()
    }

    /// The worker of each key group; `None` if worker 0 has them all.
    pub fn owners(&self) -> Option<Vec<u16>> {
        let of_worker = |(worker, groups): (u16, &Range<usize>)| std::iter::repeat_n(worker, groups.len());
        (self.0[0].len() < KEY_GROUPS).then(|| (0..).zip(&self.0).flat_map(of_worker).collect())
    }
}

/// The columns of a view whose hash chooses a row's shard. Nested ones are costly to hash, and the others rarely fail to spread the rows.
pub fn hashed_columns(view: &Schema) -> Vec<usize> {
    (0..view.fields().len()).filter(|column| !view.field(*column).data_type().is_nested()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_shards_stay_whole_on_any_number_of_workers() {
        for (before, after) in (1..20).flat_map(|before| (1..20).map(move |after| (before, after))) {
            let stored = || (0..before).rev().map(|worker| groups_of(worker, before));
            let shards = Shards::of_stored(after, stored());
            let owners = shards.owners().unwrap_or(vec![0; KEY_GROUPS]);
            assert_eq!(owners.len(), KEY_GROUPS);
            for groups in stored() {
                let worker = owners[groups.start];
                let own = shards.groups(worker.into());
                assert!(groups.into_iter().all(|group| owners[group] == worker && own.contains(&group)));
            }
            assert_eq!(shards.0.iter().filter(|groups| groups.start < groups.end).count(), before.min(after));
        }
    }
}
