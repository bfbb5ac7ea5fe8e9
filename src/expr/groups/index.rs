//! The hash index over a table of keys.
//!
//! Windows and epochs make new tables all the time, on both sides of an exchange, so insertions count as much as lookups. Here a slot has
//! 8 bytes, and growing copies the slots in order without touching a key.

use foldhash::fast::RandomState;
use std::hash::{BuildHasher, Hash};

/// Limit of keys, whose numbers and slots are addressed with 32 bits.
pub const KEYS_MAX: usize = 1 << 31;

/// Number of slots up to which a table is taken to be in the processor's cache.
const CACHED_SLOTS: usize = 1 << 16;

/// Number of rows that are hashed together, and whose slots are prefetched together.
const CHUNK_ROWS: usize = 64;

/// Distinct keys by their numbers, and how the keys of input rows compare to them.
pub trait KeyStore {
    /// The probe key: an input row's key, or a view of it.
    type Key: Copy + Default;

    /// The number of distinct keys.
    fn len(&self) -> usize;

    /// Hashes a key.
    fn hash(&self, key: Self::Key, hasher: &RandomState) -> u64;

    /// True if `key` is the one with this `number`.
    fn matches(&self, number: usize, key: Self::Key) -> bool;

    /// Adds a key, which gets the next number.
    fn push(&mut self, key: Self::Key);
}

impl<K: Copy + Default + Eq + Hash> KeyStore for Vec<K> {
    type Key = K;

    #[inline]
    fn len(&self) -> usize {
        Vec::len(self)
    }

    #[inline]
    fn hash(&self, key: K, hasher: &RandomState) -> u64 {
        hasher.hash_one(key)
    }

    #[inline]
    fn matches(&self, number: usize, key: K) -> bool {
        self[number] == key
    }

    #[inline]
    fn push(&mut self, key: K) {
        Vec::push(self, key);
    }
}

/// 32 bits that depend on all of `hash`. With some seeds the fast hash leaves consecutive numbers in clusters, which linear probing
/// cannot bear.
fn mixed(hash: u64) -> usize {
    ((hash ^ hash >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as usize
}

/// Open addressing with linear probing. A slot has a key's hash in its upper half and the key's number plus 1 in the lower; 0 is free.
#[derive(Default)]
pub struct Index {
    /// The length is a power of two. The upper bits of a hash choose its slot, so slots are nearly in the order of their hashes.
    slots: Vec<u64>,
    hasher: RandomState,
}

impl Index {
    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        size_of_val(self.slots.as_slice())
    }

    /// Writes the number of each of `rows` into `numbers`, and adds the keys that are new to `store`.
    pub fn intern<S: KeyStore>(
        &mut self,
        mut rows: impl Iterator<Item = S::Key>,
        store: &mut S,
        numbers: &mut [usize],
    ) {
        let mut keys = [S::Key::default(); CHUNK_ROWS];
        // each number is first its row's hash
        for hashes in numbers.chunks_mut(CHUNK_ROWS) {
            for ((hash, key), row) in hashes.iter_mut().zip(&mut keys).zip(&mut rows) {
                (*key, *hash) = (row, mixed(store.hash(row, &self.hasher)));
            }
            self.reserve(store.len() + hashes.len());
            let slots = self.slots.as_mut_slice();
            let (shift, mask) = (32 - slots.len().ilog2(), slots.len() - 1);
            if slots.len() > CACHED_SLOTS {
                // prefetch: these loads are independent, so their cache misses overlap
                std::hint::black_box(hashes.iter().fold(0, |all, hash| all | slots[hash >> shift]));
            }
            for (key, hash) in keys.iter().zip(hashes) {
                let mut at = *hash >> shift;
                *hash = loop {
                    let slot = slots[at];
                    if slot == 0 {
                        store.push(*key);
                        slots[at] = (*hash as u64) << 32 | store.len() as u64;
                        break store.len() - 1;
                    }
                    let number = slot as u32 as usize - 1;
                    if slot >> 32 == *hash as u64 && store.matches(number, *key) {
                        break number;
                    }
                    at = (at + 1) & mask;
                };
            }
        }
    }

    /// Makes room for `keys` keys in total. A small table grows faster and has a lower load factor: collisions cost more than its memory does.
    fn reserve(&mut self, keys: usize) {
        let small = self.slots.len() < CACHED_SLOTS;
        let (eighths, growth) = if small { (2, 4) } else { (5, 2) };
        if 8 * keys <= eighths * self.slots.len() {
            return;
        }
        let length = (growth * self.slots.len()).max((growth * keys).next_power_of_two());
        let mut old = std::mem::replace(&mut self.slots, vec![0; length]);
        // without a branch, since nothing predicts which slots are taken
        let mut taken = 0;
        for at in 0..old.len() {
            old[taken] = old[at];
            taken += usize::from(old[at] != 0);
        }
        for slot in &old[..taken] {
            let mut at = (slot >> (64 - length.ilog2())) as usize;
            while self.slots[at] != 0 {
                at = (at + 1) & (length - 1);
            }
            self.slots[at] = *slot;
        }
    }
}
