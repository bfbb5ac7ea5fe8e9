//! The splits of files: their names, which have all that is needed to open them, and the check whether one can be
//! resumed after a restart.

use super::handle::{Identity, PrefixHash, REWRITTEN, is_record_start};
use super::place_of;
use highwater_connector::SplitStart;
use highwater_core::error::{Error, Result};
use highwater_format::FileCompression;
use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io;

/// The position of a split that was read to its end. Its file need not exist any more.
pub(crate) const END: u64 = u64::MAX;

/// A part of a file. Written as text it is the name of a split: the path, then `:start-end/size` for lines,
/// `:blocks start-end/size`, `:groups start-end/size`, `:gzip/size`, `:zstd/size`, `:lz4/size`, `:text/size`, `:followed` or `:pipe`.
/// Except for a pipe, the file's [`Identity`] follows as ` #inode-created`, and if the file was not empty `-bytes-hash` of
/// its beginning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSplit {
    pub path: String,
    pub part: Part,
    /// None for a pipe.
    pub identity: Option<Identity>,
    pub prefix_hash: PrefixHash,
}

/// The bytes of a file that belong to a split. `size` is the file's size when it was listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The lines of these bytes. Positions are bytes of the file.
    Bytes { start: u64, end: u64, size: u64 },
    /// The blocks of rows in these bytes. Here and for row groups, positions count the rows of the part.
    Blocks { start: u64, end: u64, size: u64 },
    /// These row groups.
    Groups { start: u64, end: u64, size: u64 },
    /// The whole file, which is compressed or in another encoding. Positions are bytes of its text in UTF-8.
    Compressed { compression: FileCompression, size: u64 },
    /// The whole file, and all that is appended to it.
    Followed,
    /// The whole input, which has no known size.
    Stream,
}

impl FileSplit {
    /// A split of input that can only be read once: standard input, a pipe.
    pub fn stream(path: &str) -> FileSplit {
        FileSplit { path: path.into(), part: Part::Stream, identity: None, prefix_hash: PrefixHash::default() }
    }

    pub fn name(&self) -> String {
        let part = match self.part {
            Part::Stream => "pipe".into(),
            Part::Followed => "followed".into(),
            Part::Compressed { compression: FileCompression::Zstd, size } => format!("zstd/{size}"),
            Part::Compressed { compression: FileCompression::Lz4, size } => format!("lz4/{size}"),
            Part::Compressed { compression: FileCompression::None, size } => format!("text/{size}"),
            Part::Compressed { size, .. } => format!("gzip/{size}"),
            Part::Bytes { start, end, size } => format!("{start}-{end}/{size}"),
            Part::Blocks { start, end, size } => format!("blocks {start}-{end}/{size}"),
            Part::Groups { start, end, size } => format!("groups {start}-{end}/{size}"),
        };
        let prefix_hash = match self.prefix_hash {
            PrefixHash { bytes: 0, .. } => String::new(),
            PrefixHash { bytes, hash } => format!("-{bytes}-{hash:x}"),
        };
        match self.identity {
            Some(Identity(number, created)) => format!("{}:{part} #{number}-{created}{prefix_hash}", self.path),
            None => format!("{}:{part}", self.path),
        }
    }

    /// The name without what changes as the file grows. Positions in bytes mean the same in all parts of a file.
    pub fn stable_name(&self) -> String {
        let first = match self.part {
            Part::Blocks { start, .. } | Part::Groups { start, .. } => start,
            Part::Bytes { .. } | Part::Compressed { .. } | Part::Followed | Part::Stream => 0,
        };
        let (number, created) = self.identity.map(|Identity(number, created)| (number, created)).unwrap_or_default();
        format!("{}:{first} #{number}-{created}", self.path)
    }

    pub fn parse(name: &str) -> Result<FileSplit> {
        let parsed = name.rsplit_once(':').and_then(|(path, rest)| {
            let (part, file) = rest.split_once(" #").map_or((rest, None), |(part, file)| (part, Some(file)));
            let (mut identity, mut prefix_hash) = (None, PrefixHash::default());
            if let Some(file) = file {
                let numbers: Vec<&str> = file.split('-').collect();
                identity = Some(Identity(numbers.first()?.parse().ok()?, numbers.get(1)?.parse().ok()?));
                prefix_hash = match numbers[2..] {
                    [] => PrefixHash::default(),
                    [bytes, hash] => {
                        PrefixHash { bytes: bytes.parse().ok()?, hash: u64::from_str_radix(hash, 16).ok()? }
                    }
                    _ => return None,
                };
            }
            let part = Part::parse(part)?;
            let whole = identity.is_some() != (part == Part::Stream);
            whole.then(|| FileSplit { path: path.into(), part, identity, prefix_hash })
        });
        parsed.ok_or_else(|| Error::internal(format!("'{name}' is no split of a file")))
    }

    /// The reason why this split cannot be resumed at `position`, if there is one. `now` is the metadata of the file
    /// that has its path now.
    fn resume_error(&self, position: Option<u64>, now: Result<&Metadata, &io::Error>) -> Option<String> {
        let read = match position {
            None | Some(0) => String::new(),
            Some(position) => match self.part {
                Part::Bytes { .. } | Part::Followed => format!("; it was read up to byte {position}"),
                Part::Compressed { .. } => format!("; it was read up to byte {position} of its text"),
                Part::Blocks { .. } | Part::Groups { .. } | Part::Stream => {
                    format!("; {position} rows of this part of it were read")
                }
            },
        };
        if self.part == Part::Stream {
            let lost =
                "a stream cannot be read again after a restart: what was read before and what was in flight are lost";
            return position.map(|_| lost.into());
        }
        let now = match now {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Some(format!("it is gone{read}")),
            Err(error) => return Some(format!("cannot read it: {error}")),
            Ok(now) => now,
        };
        if self.identity.is_some_and(|identity| identity != Identity::of(now)) {
            return Some(format!("another file is in its place{read}"));
        }
        let expected_size = match self.part {
            Part::Bytes { size, .. } | Part::Blocks { size, .. } => size,
            Part::Groups { size, .. } | Part::Compressed { size, .. } => size,
            Part::Followed => position.unwrap_or(0),
            Part::Stream => 0,
        };
        if now.len() < expected_size {
            return Some(format!("it had {expected_size} bytes and has only {} now{read}", now.len()));
        }
        match self.is_unchanged(position.unwrap_or(0)) {
            Ok(true) => None,
            Ok(false) => Some(format!("{REWRITTEN}{read}")),
            Err(error) => Some(format!("cannot read it: {error}")),
        }
    }

    /// True if the file still has the bytes before `position`, as far as its beginning and the last newline show.
    fn is_unchanged(&self, position: u64) -> io::Result<bool> {
        if self.part == Part::Followed && position == 0 {
            return Ok(true);
        }
        let file = File::open(&self.path)?;
        let at_line = match self.part {
            // a position after the start of a split is that of a record
            Part::Bytes { start, .. } => position <= start || is_record_start(&file, position)?,
            Part::Followed => is_record_start(&file, position)?,
            _ => true,
        };
        Ok(at_line && self.prefix_hash.is_of(&file)?)
    }

    /// The position at which to continue in a split that was read up to `position`, if its file has not changed.
    ///
    /// # Errors
    /// The reason why the split cannot be resumed. With `accept_gap` there is no such error: a split whose file has
    /// changed counts as ended, but a followed file or a pipe is read from its current beginning.
    pub fn resume(mut self, position: Option<u64>, accept_gap: bool) -> Result<SplitStart> {
        if position.is_some_and(|position| self.ended_at(position)) {
            return Ok(SplitStart { name: self.name(), position: Some(END) });
        }
        let now = fs::metadata(&self.path);
        let resume_error = self.resume_error(position, now.as_ref());
        match (resume_error, now) {
            (None, _) => Ok(SplitStart { name: self.name(), position }),
            (Some(_), _) if accept_gap && self.part == Part::Stream => Ok(SplitStart::whole(self.name())),
            (Some(_), Ok(now)) if accept_gap && self.part == Part::Followed => {
                self.identity = Some(Identity::of(&now));
                let prefix_hash = File::open(&self.path).and_then(|file| PrefixHash::of(&file, now.len()));
                self.prefix_hash = prefix_hash.unwrap_or_default();
                Ok(SplitStart::whole(self.name()))
            }
            (Some(_), _) if accept_gap => Ok(SplitStart { name: self.name(), position: Some(END) }),
            (Some(cause), now) => {
                let help = match self.part {
                    Part::Stream => {
                        "a file or a topic can be resumed after a restart; start over, or use --accept-gap to continue with new input, without what was in flight"
                    }
                    Part::Followed => {
                        "put the file back, or use --accept-gap to continue with what is there now, which loses any unread rows of the old file"
                    }
                    _ => "put the file back as it was, or use --accept-gap to continue without the rest of it",
                };
                // a missing file may come back with its disk; a replaced one stays replaced
                let error = if now.is_ok() { Error::invalid(cause) } else { Error::unavailable(cause) };
                Err(error.within(place_of(&self.path)).help(help))
            }
        }
    }

    /// True if another file has this one's path. A copy is the same file, unless it is followed: then appends to it would go unseen.
    pub fn is_replaced(&self) -> bool {
        let Ok(now) = fs::metadata(&self.path) else { return false };
        match self.part {
            _ if self.identity.is_none_or(|identity| identity == Identity::of(&now)) => false,
            Part::Followed | Part::Stream => true,
            Part::Bytes { size, .. }
            | Part::Blocks { size, .. }
            | Part::Groups { size, .. }
            | Part::Compressed { size, .. } => {
                let has_same_start = || File::open(&self.path).and_then(|file| self.prefix_hash.is_of(&file));
                now.len() != size || has_same_start().is_ok_and(|is_same| !is_same)
            }
        }
    }

    /// True if nothing is left to read after `position`, so that no file is needed.
    pub fn ended_at(&self, position: u64) -> bool {
        match self.part {
            // A record that starts at the end of a split is its last.
            Part::Bytes { end, size, .. } if position > end || (position >= size && size > 0) => true,
            _ => position == END,
        }
    }
}

/// The indexes of the `known` splits whose files are gone, or were followed by others of their names.
///
/// None while the newest file is gone, too. Then the directory may only be unmounted, and its files must not count as new when it is back.
pub fn obsolete(known: &[String], is_gone: impl Fn(&str) -> bool) -> Result<Vec<usize>> {
    let known = known.iter().map(|name| FileSplit::parse(name)).collect::<Result<Vec<_>>>()?;
    if known.last().is_none_or(|newest| is_gone(&newest.path)) {
        return Ok(Vec::new());
    }
    let newest: HashMap<&str, Option<Identity>> = known.iter().map(|split| (&*split.path, split.identity)).collect();
    let is_obsolete = |split: &FileSplit| newest[&*split.path] != split.identity || is_gone(&split.path);
    Ok((0..known.len()).filter(|index| is_obsolete(&known[*index])).collect())
}

impl Part {
    fn parse(text: &str) -> Option<Part> {
        match text {
            "pipe" => return Some(Part::Stream),
            "followed" => return Some(Part::Followed),
            _ => {}
        }
        let (kind, rest) = text.split_once(' ').unwrap_or(("", text));
        let (range, size) = rest.split_once('/')?;
        let size = size.parse().ok()?;
        let compression = match range {
            "text" => Some(FileCompression::None),
            "gzip" => Some(FileCompression::Gzip),
            "zstd" => Some(FileCompression::Zstd),
            "lz4" => Some(FileCompression::Lz4),
            _ => None,
        };
        if let Some(compression) = compression {
            return kind.is_empty().then_some(Part::Compressed { compression, size });
        }
        let (start, end) = range.split_once('-')?;
        let (start, end) = (start.parse().ok()?, end.parse().ok()?);
        Some(match kind {
            "" => Part::Bytes { start, end, size },
            "blocks" => Part::Blocks { start, end, size },
            "groups" => Part::Groups { start, end, size },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_names_round_trip() {
        let identity = Some(Identity(17, 1_700_000_000_000_000_001));
        let parts = [
            Part::Bytes { start: 0, end: 5, size: 9 },
            Part::Blocks { start: 1, end: 2, size: 9 },
            Part::Groups { start: 1, end: 2, size: 9 },
            Part::Compressed { compression: FileCompression::Gzip, size: 3 },
            Part::Compressed { compression: FileCompression::Zstd, size: 3 },
            Part::Compressed { compression: FileCompression::Lz4, size: 3 },
            Part::Followed,
        ];
        let prefixes = [PrefixHash::default(), PrefixHash { bytes: 17, hash: 0xab }];
        for (part, prefix_hash) in parts.into_iter().flat_map(|part| prefixes.map(|prefix_hash| (part, prefix_hash))) {
            let file_split = FileSplit { path: "a #1-2:b/c".into(), part, identity, prefix_hash };
            assert_eq!(FileSplit::parse(&file_split.name()).unwrap(), file_split);
        }
        for file_split in [FileSplit::stream("-"), FileSplit::stream("a:b #3-4")] {
            assert_eq!(FileSplit::parse(&file_split.name()).unwrap(), file_split);
        }
        for wrong in [
            "",
            "a",
            "a:",
            "a:1-2/3",
            "a:pipe #1-2",
            "a:followed",
            "a:groups gzip/3 #1-2",
            "a:1-/3 #1-2",
            "a:1-2/3 #1",
            "a:1-2/3 #1-2-3",
        ] {
            assert!(FileSplit::parse(wrong).is_err(), "{wrong}");
        }
    }
}
