//! The journal: the write-ahead log of the broker's metadata. It is replayed when the broker starts.
//!
//! ```text
//!   "hwbroker1"  then for each entry: its length (u32), its CRC-32C (u32), its bytes   (big endian)
//! ```
//!
//! A torn write is truncated when the file is opened. An entry that is complete but invalid is corrupt or of a newer
//! version, and is an error: truncating it would lose all later entries. When the file has become much longer than a
//! snapshot of the state, it is replaced by that snapshot. So it grows with the state and not with time.

use crate::entry::{BrokerState, JournalEntry};
use crate::sync_dir;
use crate::wire::{Disconnect, WireResult};
use highwater_core::error::{Error, Result};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

const MAGIC: &[u8] = b"hwbroker1";
const FILE: &str = "ledger";
/// Files below this size are not replaced.
const REPLACE_BYTES_MIN: u64 = 1 << 20;
/// Growth since the last compaction, as a factor, at which a file is replaced.
const REPLACE_GROWTH: u64 = 4;

pub struct Journal {
    path: PathBuf,
    file: File,
    bytes: u64,
    summary_bytes: u64,
    fsync: bool,
}

impl Journal {
    /// Opens or creates the journal in `dir`, and returns the replayed state.
    pub fn open(dir: &Path, fsync: bool) -> Result<(Journal, BrokerState)> {
        let path = dir.join(FILE);
        let place = format!("file {:?}", path.display());
        let failed = |error: io::Error| Error::unavailable(format!("cannot open: {error}")).within(place.clone());
        if !path.exists() {
            replace(&path, &BrokerState::default()).map_err(failed)?;
        }
        let stored = fs::read(&path).map_err(failed)?;
        let Some(entries) = stored.strip_prefix(MAGIC) else {
            return Err(Error::data("this is not a development broker's ledger").within(place));
        };
        let mut state = BrokerState::default();
        let mut rest = entries;
        while let Some((entry, after)) = split_first(rest) {
            state.apply(entry.map_err(|Disconnect(reason)| {
                let at = stored.len() - rest.len();
                Error::data(format!("the ledger entry at byte {at} cannot be read: {reason}"))
                    .help("start the development broker with another directory, or remove this one")
                    .within(place.clone())
            })?);
            rest = after;
        }
        let file = File::options().append(true).open(&path).map_err(failed)?;
        let bytes = (stored.len() - rest.len()) as u64;
        if !rest.is_empty() {
            tracing::warn!("{}: cut {} bytes of a write that was not finished", path.display(), rest.len());
            file.set_len(bytes).map_err(failed)?;
        }
        Ok((Journal { path, file, bytes, summary_bytes: bytes, fsync }, state))
    }

    pub fn append(&mut self, entry: &JournalEntry) -> io::Result<()> {
        let frame = frame(entry);
        let written =
            self.file.write_all(&frame).and_then(|()| if self.fsync { self.file.sync_data() } else { Ok(()) });
        match written {
            Ok(()) => self.bytes += frame.len() as u64,
            // A part of the entry may be in the file: cut it off, so that the next entry follows the last whole one.
            Err(_) => self.file.set_len(self.bytes)?,
        }
        written
    }

    /// Replaces the file by a snapshot of `state` if it has become much longer than that.
    pub fn compact(&mut self, state: &BrokerState) -> io::Result<()> {
        if self.bytes < REPLACE_BYTES_MIN.max(REPLACE_GROWTH * self.summary_bytes) {
            return Ok(());
        }
        (self.file, self.bytes) = replace(&self.path, state)?;
        self.summary_bytes = self.bytes;
        Ok(())
    }
}

/// Writes a snapshot of `state` beside `path` and renames it, so that a kill leaves either the old file or the new one, whole.
fn replace(path: &Path, state: &BrokerState) -> io::Result<(File, u64)> {
    let fresh = path.with_extension("new");
    let mut bytes = MAGIC.to_vec();
    state.entries().iter().for_each(|entry| bytes.extend(frame(entry)));
    fs::write(&fresh, &bytes)?;
    let file = File::options().append(true).open(&fresh)?;
    file.sync_all()?;
    fs::rename(&fresh, path)?;
    path.parent().map_or(Ok(()), sync_dir)?;
    Ok((file, bytes.len() as u64))
}

fn frame(entry: &JournalEntry) -> Vec<u8> {
    let bytes = entry.to_bytes();
    [&(bytes.len() as u32).to_be_bytes()[..], &crc32c::crc32c(&bytes).to_be_bytes(), &bytes].concat()
}

/// Splits off the first entry; none if it is incomplete or its checksum differs.
fn split_first(bytes: &[u8]) -> Option<(WireResult<JournalEntry>, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let (entry, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    let is_intact = !entry.is_empty() && crc32c::crc32c(entry) == u32::from_be_bytes(*checksum);
    is_intact.then(|| (JournalEntry::from_bytes(entry), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_complete_entry_is_an_error_and_not_truncated() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(FILE);
        for partitions in [-1, i32::MAX] {
            let stored = [MAGIC, &frame(&JournalEntry::Topic { name: "t".into(), id: 1, partitions })].concat();
            fs::write(&path, &stored).expect("writable");
            let error = Journal::open(dir.path(), false).err().expect("it is refused").to_string();
            assert!(
                error.contains("the ledger entry at byte 9 cannot be read: no topic has so many partitions"),
                "{error}"
            );
            assert_eq!(fs::read(&path).expect("readable"), stored);
        }
    }

    #[test]
    fn torn_tail_is_truncated_and_the_file_is_compacted() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(FILE);
        let topic = |id| JournalEntry::Topic { name: format!("t{id}"), id, partitions: 1 };
        let (mut journal, _) = Journal::open(dir.path(), false).expect("a new ledger");
        journal.append(&topic(1)).expect("written");
        let whole = fs::read(&path).expect("readable").len();
        journal.append(&topic(2)).expect("written");
        let bytes = fs::read(&path).expect("readable");
        for length in whole..bytes.len() {
            fs::write(&path, &bytes[..length]).expect("writable");
            let (_, known) = Journal::open(dir.path(), false).expect("the tail is cut");
            assert_eq!(known.topics.len(), 1);
            assert_eq!(fs::metadata(&path).expect("it is there").len(), whole as u64);
        }
        let (mut journal, mut state) = Journal::open(dir.path(), false).expect("it opens");
        for _ in 0..100_000 {
            journal.append(&topic(1)).expect("written");
            state.apply(topic(1));
            journal.compact(&state).expect("replaced");
        }
        assert!(fs::metadata(&path).expect("it is there").len() <= REPLACE_BYTES_MIN);
        assert_eq!(Journal::open(dir.path(), false).expect("it opens").1, state);
    }
}
