//! Notices a second copy of the pipeline, which has another checkpoint store and writes the same target.
//!
//! Its markers have the same names, except for the incarnation. So have those that a removed pipeline has left, but these never move.

use highwater_connector::ShardName;
use highwater_core::time::Epoch;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

/// The minimum interval between two reads of the markers. An idle publisher polls half as often.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The markers of other incarnations that one publisher has seen.
#[derive(Default)]
pub struct OtherCopies {
    markers: HashMap<ShardName, Epoch>,
    polled_at: Option<Duration>,
}

impl OtherCopies {
    /// Calls `read` if that is due at the time `now`. Returns the tables whose markers have moved since the last time.
    pub fn poll(&mut self, now: Duration, read: impl FnOnce() -> Vec<(ShardName, Epoch)>) -> BTreeSet<String> {
        if self.polled_at.is_some_and(|at| now < at + POLL_INTERVAL) {
            return BTreeSet::new();
        }
        self.polled_at = Some(now);
        let moved = |(name, epoch): (ShardName, Epoch)| {
            let table = name.table.clone();
            self.markers.insert(name, epoch).is_some_and(|before| before < epoch).then_some(table)
        };
        read().into_iter().filter_map(moved).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_marker_that_moves_is_one_of_a_live_copy() {
        let mut copies = OtherCopies::default();
        let name = ShardName { pipeline: "p".into(), incarnation: "other".into(), table: "out".into(), shard: 0 };
        let mut look = |second, marker: Option<Epoch>| {
            copies.poll(Duration::from_secs(second), || Vec::from_iter(marker.map(|it| (name.clone(), it)))).len()
        };
        // The target does not answer at 0 s and at 20 s, and is not asked at 31 s.
        let seen = [look(0, None), look(10, Some(7)), look(20, None), look(30, Some(7)), look(31, Some(8))];
        assert_eq!(seen, [0; 5]);
        assert_eq!(look(40, Some(8)), 1);
    }
}
