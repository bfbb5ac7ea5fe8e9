//! The cache of a lookup step.

use super::{Key, LookupResult};
use highwater_connector::Asking;
use highwater_core::batch::BATCH_ROWS;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// LRU cache of lookup results.
#[derive(Default)]
pub(super) struct Cache {
    rows_max: usize,
    ttl: Option<Duration>,
    entries: HashMap<Key, Entry>,
    /// Uses of keys, oldest first. Only the last use of a key counts; older ones stay until [`Cache::evict`] removes them.
    used: VecDeque<(u64, Key)>,
    uses: u64,
}

struct Entry {
    result: LookupResult,
    since: Duration,
    /// Number of the last use.
    used: u64,
}

impl Cache {
    pub fn new(limits: Asking) -> Self {
        Cache { rows_max: limits.cache_rows, ttl: limits.cache_ttl, ..Cache::default() }
    }

    /// The cached result for `key`, if there is one that has not expired.
    pub fn get(&mut self, key: &[u8], now: Duration) -> Option<LookupResult> {
        let old = |entry: &Entry| self.ttl.is_some_and(|ttl| now.saturating_sub(entry.since) >= ttl);
        let (known, entry) = self.entries.get_key_value(key)?;
        if old(entry) {
            self.entries.remove(key);
            return None;
        }
        let known = Arc::clone(known);
        self.uses += 1;
        self.used.push_back((self.uses, Arc::clone(&known)));
        let entry = self.entries.get_mut(key)?;
        entry.used = self.uses;
        let result = Arc::clone(&entry.result);
        self.evict();
        Some(result)
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn put(&mut self, key: Key, result: LookupResult, now: Duration) {
        if self.rows_max == 0 {
            return;
        }
        self.uses += 1;
        self.used.push_back((self.uses, Arc::clone(&key)));
        self.entries.insert(key, Entry { result, since: now, used: self.uses });
        self.evict();
    }

    /// Evicts the least recently used keys while there are too many, and removes outdated entries of `used` when they pile up.
    fn evict(&mut self) {
        while self.entries.len() > self.rows_max {
            let Some((use_, key)) = self.used.pop_front() else { return };
            if self.entries.get(&key).is_some_and(|entry| entry.used == use_) {
                self.entries.remove(&key);
            }
        }
        if self.used.len() > 2 * self.entries.len() + BATCH_ROWS {
            let entries = &self.entries;
            self.used.retain(|(use_, key)| entries.get(key).is_some_and(|entry| entry.used == *use_));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::datatypes::Schema;
    use highwater_core::batch::Batch;

    fn key(number: u32) -> Key {
        number.to_be_bytes().as_slice().into()
    }

    #[test]
    fn cache_evicts_by_lru_and_ttl() {
        let ttl = Some(Duration::from_secs(10));
        let mut cache = Cache::new(Asking { parallelism: 1, keys_max: 1, cache_rows: 3, cache_ttl: ttl });
        let result: LookupResult = Arc::new(Batch::new_empty(Arc::new(Schema::empty())));
        let at = Duration::from_secs;
        (1..=3).for_each(|number| cache.put(key(number), Arc::clone(&result), at(0)));
        assert!(cache.get(&key(1), at(1)).is_some());
        cache.put(key(4), Arc::clone(&result), at(5));
        assert!(cache.get(&key(2), at(5)).is_none(), "it was used least lately");
        assert!([1, 3, 4].iter().all(|number| cache.get(&key(*number), at(9)).is_some()));
        assert!(cache.get(&key(1), at(10)).is_none(), "it is too old");
        assert!(cache.get(&key(4), at(14)).is_some());
        for number in 0..100_000 {
            cache.put(key(number % 7), Arc::clone(&result), at(20));
            cache.get(&key(number % 5), at(20));
            assert!(cache.entries.len() <= 3 && cache.used.len() <= 2 * 3 + BATCH_ROWS + 1);
        }
    }
}
