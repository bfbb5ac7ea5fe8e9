//! An index from keys to rows of data files, in temporary files. Only one key in [`BLOCK_ENTRIES`] is in memory.
//!
//! It is a list of sorted runs, each several times as long as all later ones together. An entry is never changed: a key has one for each row that was
//! ever added, and the caller knows which are still alive. Merges drop the others. So a commit that fails leaves nothing to undo.

use crate::file::upload::{Key, temporary_error};
use highwater_core::error::Result;
use std::cmp::Reverse;
use std::collections::binary_heap::{BinaryHeap, PeekMut};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

const ENTRY_BYTES: usize = 24;
/// Number of entries that are read to find a key.
const BLOCK_ENTRIES: usize = 64;
/// Maximum number of blocks in one read.
const READ_BLOCKS: usize = 128;
/// Reading over this number of unneeded blocks is cheaper than a second read.
const GAP_BLOCKS: usize = 4;
/// A run is merged with all later ones unless it is more than this many times as long as they are.
const GROWTH: usize = 4;
/// Number of runs at which a bulk load merges. Each run is an open file.
const RUNS_MAX: usize = 64;

/// The place of a row with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub key: Key,
    pub file: u32,
    pub row: u32,
}

impl Entry {
    fn to_bytes(self) -> [u8; ENTRY_BYTES] {
        let mut bytes = [0; ENTRY_BYTES];
        bytes[..16].copy_from_slice(&self.key.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.file.to_le_bytes());
        bytes[20..].copy_from_slice(&self.row.to_le_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8; ENTRY_BYTES]) -> Entry {
        let (words, _) = bytes[16..].as_chunks();
        let key = Key::from_le_bytes(bytes.as_chunks().0[0]);
        Entry { key, file: u32::from_le_bytes(words[0]), row: u32::from_le_bytes(words[1]) }
    }
}

/// See the module.
#[derive(Default)]
pub struct KeyIndex {
    runs: Vec<Run>,
}

impl KeyIndex {
    /// Writes `entries`, which must be sorted by key, as a new sorted run.
    pub fn insert(&mut self, entries: &[Entry]) -> Result<()> {
        if !entries.is_empty() {
            self.runs.push(Run::of(entries).map_err(temporary_error)?);
        }
        Ok(())
    }

    /// True if [`KeyIndex::merge`] should come before more insertions.
    pub fn has_many_runs(&self) -> bool {
        self.runs.len() >= RUNS_MAX
    }

    /// Size-tiered compaction: a k-way merge from the oldest run that violates `GROWTH` to the newest. Drops entries that are not `alive`.
    pub fn merge(&mut self, alive: impl FnMut(&Entry) -> bool) -> Result<()> {
        let entries_after = |run: usize| self.runs[run + 1..].iter().map(|run| run.entries).sum::<usize>();
        let is_short = |run: &usize| self.runs[*run].entries <= GROWTH * entries_after(*run);
        if let Some(first) = (0..self.runs.len().saturating_sub(1)).find(is_short) {
            let merged = merged(&self.runs[first..], alive).map_err(temporary_error)?;
            self.runs.truncate(first);
            self.runs.push(merged);
        }
        Ok(())
    }

    /// Calls `found` with each entry of `keys`, which are sorted.
    pub fn find(&self, keys: &[Key], mut found: impl FnMut(Entry)) -> Result<()> {
        self.runs.iter().try_for_each(|run| run.find(keys, &mut found)).map_err(temporary_error)
    }
}

struct Run {
    file: File,
    entries: usize,
    /// The first key of each block.
    first_keys: Vec<Key>,
}

impl Run {
    fn of(entries: &[Entry]) -> io::Result<Run> {
        let mut writer = RunWriter::new()?;
        entries.iter().try_for_each(|entry| writer.push(*entry))?;
        writer.finish()
    }

    fn read(&self, blocks: Range<usize>, bytes: &mut Vec<u8>) -> io::Result<()> {
        let [start, end] =
            [blocks.start, blocks.end].map(|block| self.entries.min(block * BLOCK_ENTRIES) * ENTRY_BYTES);
        bytes.resize(end - start, 0);
        self.file.read_exact_at(bytes, start as u64)
    }

    /// For each of the sorted `keys`, the blocks that may have it.
    fn blocks_of(&self, keys: &[Key]) -> impl Iterator<Item = (Key, Range<usize>)> {
        let (mut start, mut end) = (0, 0);
        keys.iter().filter_map(move |&key| {
            while self.first_keys.get(start + 1).is_some_and(|first| *first < key) {
                start += 1;
            }
            while self.first_keys.get(end).is_some_and(|first| *first <= key) {
                end += 1;
            }
            (start < end).then_some((key, start..end))
        })
    }

    fn find(&self, keys: &[Key], found: &mut impl FnMut(Entry)) -> io::Result<()> {
        let mut wanted = self.blocks_of(keys).peekable();
        let (mut together, mut bytes) = (Vec::new(), Vec::new());
        while let Some(first) = wanted.next() {
            let mut read = first.1.clone();
            together.push(first);
            while let Some(next) = wanted
                .next_if(|(_, blocks)| blocks.start <= read.end + GAP_BLOCKS && blocks.end <= read.start + READ_BLOCKS)
            {
                read.end = next.1.end;
                together.push(next);
            }
            self.read(read.clone(), &mut bytes)?;
            let (entries, _) = bytes.as_chunks();
            for (key, blocks) in together.drain(..) {
                let [start, end] = [blocks.start, blocks.end].map(|block| (block - read.start) * BLOCK_ENTRIES);
                let candidates = &entries[start..end.min(entries.len())];
                let at = candidates.partition_point(|bytes| Entry::from_bytes(bytes).key < key);
                candidates[at..]
                    .iter()
                    .map(Entry::from_bytes)
                    .take_while(|entry| entry.key == key)
                    .for_each(&mut *found);
            }
        }
        Ok(())
    }
}

fn merged(runs: &[Run], mut alive: impl FnMut(&Entry) -> bool) -> io::Result<Run> {
    let mut writer = RunWriter::new()?;
    let mut readers: Vec<_> = runs.iter().map(RunReader::new).collect();
    let mut heads = BinaryHeap::new();
    for (run, reader) in readers.iter_mut().enumerate() {
        heads.extend(reader.next()?.map(|entry| Reverse((entry, run))));
    }
    while let Some(mut head) = heads.peek_mut() {
        let Reverse((entry, run)) = *head;
        if alive(&entry) {
            writer.push(entry)?;
        }
        match readers[run].next()? {
            Some(next) => *head = Reverse((next, run)),
            None => _ = PeekMut::pop(head),
        }
    }
    writer.finish()
}

struct RunReader<'a> {
    run: &'a Run,
    next_block: usize,
    bytes: Vec<u8>,
    offset: usize,
}

impl<'a> RunReader<'a> {
    fn new(run: &'a Run) -> Self {
        RunReader { run, next_block: 0, bytes: Vec::new(), offset: 0 }
    }

    fn next(&mut self) -> io::Result<Option<Entry>> {
        if self.offset >= self.bytes.len() {
            self.run.read(self.next_block..self.next_block + READ_BLOCKS, &mut self.bytes)?;
            self.next_block += READ_BLOCKS;
            self.offset = 0;
        }
        let entry = self.bytes[self.offset..].first_chunk().map(Entry::from_bytes);
        self.offset += ENTRY_BYTES;
        Ok(entry)
    }
}

struct RunWriter {
    file: BufWriter<File>,
    entries: usize,
    first_keys: Vec<Key>,
}

impl RunWriter {
    fn new() -> io::Result<RunWriter> {
        let file = BufWriter::with_capacity(READ_BLOCKS * BLOCK_ENTRIES * ENTRY_BYTES, tempfile::tempfile()?);
        Ok(RunWriter { file, entries: 0, first_keys: Vec::new() })
    }

    fn push(&mut self, entry: Entry) -> io::Result<()> {
        if self.entries.is_multiple_of(BLOCK_ENTRIES) {
            self.first_keys.push(entry.key);
        }
        self.entries += 1;
        self.file.write_all(&entry.to_bytes())
    }

    fn finish(self) -> io::Result<Run> {
        Ok(Run { file: self.file.into_inner()?, entries: self.entries, first_keys: self.first_keys })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{Rng, SeedableRng};

    #[test]
    fn finds_what_a_scan_of_the_living_entries_finds() {
        for (seed, distinct) in [(1, 5), (2, 3000), (3, 1 << 40)] {
            let mut random = rand::rngs::StdRng::seed_from_u64(seed);
            let (mut index, mut all) = (KeyIndex::default(), Vec::new());
            let alive = |entry: &Entry| !entry.row.is_multiple_of(5);
            for file in 0..12 {
                let rows = [0, 1, 64, 700, 9000][random.random_range(0..5)];
                let mut entries: Vec<_> =
                    (0..rows).map(|row| Entry { key: random.random_range(0..distinct), file, row }).collect();
                entries.sort_by_key(|entry| entry.key);
                index.insert(&entries).unwrap();
                if random.random_bool(0.4) {
                    index.merge(alive).unwrap();
                }
                all.extend(entries);
                let share = [0.001, 0.5][file as usize % 2];
                let mut keys: Vec<Key> =
                    all.iter().map(|entry| entry.key).filter(|_| random.random_bool(share)).collect();
                keys.extend([0, Key::MAX]);
                keys.sort_unstable();
                keys.dedup();
                let mut found = Vec::new();
                index.find(&keys, |entry| found.extend(alive(&entry).then_some(entry))).unwrap();
                let mut expected = all.clone();
                expected.retain(|entry| alive(entry) && keys.binary_search(&entry.key).is_ok());
                [&mut found, &mut expected]
                    .into_iter()
                    .for_each(|entries| entries.sort_by_key(|entry| (entry.file, entry.row)));
                assert!(found == expected, "seed {seed}, file {file}");
            }
        }
    }
}
