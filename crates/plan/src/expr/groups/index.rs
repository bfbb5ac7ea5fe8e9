//! The hash index over a table of keys.
//!
//! Windows and epochs make new tables all the time, on both sides of an exchange, so clearing and insertion count as much as lookups. Here a
//! slot has 4 bytes, and growing does not touch a key.

use foldhash::fast::RandomState;
use highwater_core::batch::BATCH_ROWS;
use std::hash::{BuildHasher, Hash};
use std::hint::select_unpredictable;

/// Limit of keys, whose numbers and slots are addressed with 32 bits.
pub const KEYS_MAX: usize = 1 << 31;

/// Number of slots up to which a table is taken to be in the processor's cache.
const CACHED_SLOTS: usize = 1 << 16;

/// Number of rows that are hashed together, and looked up together.
const CHUNK_ROWS: usize = 128;

/// The action of a lookup for a key that is not in the table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Missing {
    /// The key is added, and gets the next number.
    Insert,
    /// The row gets the number `usize::MAX`.
    Skip,
}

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
fn mixed(hash: u64) -> u32 {
    ((hash ^ hash >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as u32
}

/// Open addressing with linear probing.
#[derive(Default)]
pub struct Index {
    /// The length is 2^n. The upper n bits of a key's hash choose its home slot. A slot has the rest of the hash as a tag, and the key's
    /// number plus 1 in its lower n bits; 0 is free.
    slots: Vec<u32>,
    /// The hash of each key, by its number, kept so that a resize need not hash the keys again.
    hashes: Vec<u32>,
    hasher: RandomState,
}

impl Index {
    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        size_of_val(self.slots.as_slice()) + size_of_val(self.hashes.as_slice())
    }

    /// Writes the number of each of `rows` into `numbers`.
    pub fn look_up<S: KeyStore>(
        &mut self,
        mut rows: impl Iterator<Item = S::Key>,
        store: &mut S,
        numbers: &mut [usize],
        missing: Missing,
    ) {
        let (mut keys, mut hashes, mut misses) = ([S::Key::default(); CHUNK_ROWS], [0; CHUNK_ROWS], [0; CHUNK_ROWS]);
        let inserts = missing == Missing::Insert;
        // a new table skips its smallest sizes
        self.reserve(if inserts { numbers.len().min(BATCH_ROWS) } else { 1 });
        for numbers in numbers.chunks_mut(CHUNK_ROWS) {
            for ((hash, key), row) in hashes[..numbers.len()].iter_mut().zip(&mut keys).zip(&mut rows) {
                (*key, *hash) = (row, mixed(store.hash(row, &self.hasher)));
            }
            if inserts {
                self.reserve(store.len() + numbers.len());
            }
            let slots = self.slots.as_mut_slice();
            let (bits, mask) = (slots.len().ilog2(), slots.len() - 1);
            // Most known keys are in their home slots. These two short loops do not branch on what they load, so their cache misses overlap.
            let (mut missed, known) = (0, store.len());
            for (number, hash) in numbers.iter_mut().zip(&hashes) {
                let (home, tag) = home_and_tag(*hash, bits);
                let found = (slots[home] ^ tag).wrapping_sub(1) as usize;
                *number = select_unpredictable(found < known, found, 0);
            }
            for (row, (number, key)) in numbers.iter().zip(&keys).enumerate() {
                misses[missed % CHUNK_ROWS] = row;
                missed += usize::from(known == 0 || !store.matches(*number, *key));
            }
            for &row in &misses[..missed] {
                let (mut at, tag) = home_and_tag(hashes[row], bits);
                numbers[row] = loop {
                    if slots[at] == 0 {
                        if !inserts {
                            break usize::MAX;
                        }
                        store.push(keys[row]);
                        self.hashes.push(hashes[row]);
                        slots[at] = tag | store.len() as u32;
                        break store.len() - 1;
                    }
                    let found = (slots[at] ^ tag) as usize;
                    if found <= mask && store.matches(found - 1, keys[row]) {
                        break found - 1;
                    }
                    at = (at + 1) & mask;
                };
            }
        }
    }

    /// Makes room for `keys` keys in total. A small table grows faster and has a lower load factor: collisions cost more than its memory does.
    /// Keys are inserted again in the order in which they came, which leaves the frequent ones in their home slots.
    fn reserve(&mut self, keys: usize) {
        let small = self.slots.len() < CACHED_SLOTS;
        let (eighths, growth) = if small { (3, 4) } else { (5, 2) };
        if 8 * keys <= eighths * self.slots.len() {
            return;
        }
        let length = (growth * self.slots.len()).max((growth * keys).next_power_of_two());
        self.slots = vec![0; length];
        let bits = length.ilog2();
        for (first, hashes) in (1..).step_by(CHUNK_ROWS).zip(self.hashes.chunks(CHUNK_ROWS)) {
            if !small {
                // prefetch: these loads are independent, so their cache misses overlap
                std::hint::black_box(hashes.iter().fold(0, |all, hash| all | self.slots[home_and_tag(*hash, bits).0]));
            }
            for (number, hash) in (first..).zip(hashes) {
                let (mut at, tag) = home_and_tag(*hash, bits);
                while self.slots[at] != 0 {
                    at = (at + 1) & (length - 1);
                }
                self.slots[at] = tag | number;
            }
        }
    }
}

/// Splits a hash for a table of 2^`bits` slots.
#[inline]
fn home_and_tag(hash: u32, bits: u32) -> (usize, u32) {
    let wide = u64::from(hash) << bits;
    ((wide >> 32) as usize, wide as u32)
}
