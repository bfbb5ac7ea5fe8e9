//! Captured output of attempts: rows of `print` and log lines. The last megabytes of each attempt are kept.
//!
//! The output is one text, cut into files that are named after the attempt and the position of their first byte: `3-0.log`,
//! `3-5242880.log`.

use highwater_core::error::{Error, Result};
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

/// Size of a file after which the next one begins. Two are kept.
const PART_BYTES: u64 = 5 << 20;

/// Attempts whose output is kept for each pipeline.
const ATTEMPTS_KEPT: usize = 10;

/// The output of an attempt, as it is written.
pub struct Output {
    folder: PathBuf,
    attempt: u64,
    file: File,
    /// Position of the file's first byte, and of the end.
    start: u64,
    end: u64,
}

/// A part of an output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// Position of its first byte: later than requested if the beginning is not kept any more.
    pub from: u64,
    /// The bytes.
    pub bytes: Vec<u8>,
}

impl Output {
    /// Begins the output of `attempt` in `folder`, and removes those of old attempts.
    pub fn create(folder: &Path, attempt: u64) -> io::Result<Output> {
        fs::create_dir_all(folder)?;
        let parts = parts(folder);
        let mut attempts: Vec<u64> = parts.iter().map(|(attempt, _)| *attempt).collect();
        attempts.dedup();
        let expired = attempts.len().saturating_sub(ATTEMPTS_KEPT - 1);
        // A follower that did not take over has written under the same number.
        for (attempt, start) in parts.iter().filter(|(of, _)| *of == attempt || attempts[..expired].contains(of)) {
            fs::remove_file(path(folder, *attempt, *start))?;
        }
        let file = File::create(path(folder, attempt, 0))?;
        Ok(Output { folder: folder.to_owned(), attempt, file, start: 0, end: 0 })
    }

    /// Appends `bytes`.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.end - self.start >= PART_BYTES {
            let before = self.start;
            self.start = self.end;
            self.file = File::create(path(&self.folder, self.attempt, self.start))?;
            for (_, start) in parts(&self.folder).iter().filter(|(attempt, _)| *attempt == self.attempt) {
                if *start < before {
                    fs::remove_file(path(&self.folder, self.attempt, *start))?;
                }
            }
        }
        self.file.write_all(bytes)?;
        self.end += bytes.len() as u64;
        Ok(())
    }
}

/// Reads at most `bytes_max` bytes of an attempt's output, from position `from` on.
pub fn read(folder: &Path, attempt: u64, from: u64, bytes_max: u64) -> Result<Chunk> {
    let starts: Vec<u64> = parts(folder).into_iter().filter(|(of, _)| *of == attempt).map(|(_, start)| start).collect();
    let nothing = Chunk { from, bytes: Vec::new() };
    let Some(start) = starts.iter().rev().find(|start| **start <= from).or(starts.first()) else { return Ok(nothing) };
    let from = from.max(*start);
    let mut bytes = Vec::new();
    let read = File::open(path(folder, attempt, *start)).and_then(|mut file| {
        file.seek(SeekFrom::Start(from - start))?;
        file.take(bytes_max).read_to_end(&mut bytes)
    });
    match read {
        Ok(_) if bytes.is_empty() => match starts.iter().find(|next| **next > *start && **next <= from) {
            Some(next) => self::read(folder, attempt, *next, bytes_max),
            None => Ok(Chunk { from, bytes }),
        },
        Ok(_) => Ok(Chunk { from, bytes }),
        // the file was removed a moment ago, because there is a newer one
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(nothing),
        Err(error) => Err(Error::unavailable(format!("the output in {}: {error}", folder.display())).caused_by(error)),
    }
}

/// Attempt and first position of each file in `folder`, sorted.
fn parts(folder: &Path) -> Vec<(u64, u64)> {
    let parsed = |name: &str| {
        let (attempt, start) = name.strip_suffix(".log")?.split_once('-')?;
        Some((attempt.parse().ok()?, start.parse().ok()?))
    };
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut found: Vec<(u64, u64)> = entries.filter_map(|entry| parsed(entry.file_name().to_str()?)).collect();
    found.sort_unstable();
    found
}

fn path(folder: &Path, attempt: u64, start: u64) -> PathBuf {
    folder.join(format!("{attempt}-{start}.log"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_long_output_is_kept_and_read_in_order() {
        let folder = tempfile::tempdir().unwrap();
        let mut output = Output::create(folder.path(), 7).unwrap();
        let line = |number: u64| format!("{number:>63}\n");
        let lines = 3 * PART_BYTES / 64 + 100;
        for number in 0..lines {
            output.write(line(number).as_bytes()).unwrap();
        }
        let (mut from, mut text) = (0, Vec::new());
        loop {
            let chunk = read(folder.path(), 7, from, 1 << 20).unwrap();
            if chunk.bytes.is_empty() {
                break;
            }
            assert!(from == 0 || chunk.from == from, "nothing is left out in the middle");
            from = chunk.from + chunk.bytes.len() as u64;
            text.extend(chunk.bytes);
        }
        assert_eq!(from, lines * 64);
        let first = lines - text.len() as u64 / 64;
        assert!(text.len() as u64 >= PART_BYTES && first > 0, "{first}");
        assert!(text.starts_with(line(first).as_bytes()) && text.ends_with(line(lines - 1).as_bytes()));
    }

    #[test]
    fn outputs_of_old_attempts_are_deleted() {
        let folder = tempfile::tempdir().unwrap();
        for attempt in 1..=ATTEMPTS_KEPT as u64 + 3 {
            Output::create(folder.path(), attempt).unwrap().write(b"x").unwrap();
        }
        assert_eq!(parts(folder.path()).first(), Some(&(4, 0)));
        assert!(read(folder.path(), 1, 0, 10).unwrap().bytes.is_empty());
    }
}
