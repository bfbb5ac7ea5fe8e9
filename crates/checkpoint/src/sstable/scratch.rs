//! The bytes of an SSTable or of spooled rows on this machine: in memory while they are few, else in a file.
//!
//! Scratch files have no name, so the kernel frees them however the process ends.

use highwater_core::error::{Error, Result};
use highwater_core::open_files;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::LazyLock;

/// Bytes that are collected before they are written. Smaller SSTables get no file.
const BUFFER_BYTES: usize = 256 << 10;

/// The directory of scratch files. /var/tmp comes before /tmp, which many systems keep in memory.
pub static DIRECTORY: LazyLock<PathBuf> =
    LazyLock::new(|| match std::env::var_os("TMPDIR").is_none() && tempfile::tempfile_in("/var/tmp").is_ok() {
        true => "/var/tmp".into(),
        false => std::env::temp_dir(),
    });

/// Bytes that are appended, [finished](Content::finish), and then read.
#[derive(Default)]
pub struct Content {
    file: Option<File>,
    buffer: Vec<u8>,
}

impl Content {
    /// The content of a file that exists.
    pub fn of_file(file: File) -> Self {
        prepare(&file);
        Content { file: Some(file), buffer: Vec::new() }
    }

    /// An empty file that is filled in any order by [`Content::write_at`].
    pub(super) fn sparse() -> Result<Self> {
        Ok(Content::of_file(tempfile::tempfile_in(&*DIRECTORY).map_err(unwritable)?))
    }

    /// Writes `bytes` at `offset` of a [sparse](Content::sparse) file.
    pub(super) fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.file.iter().try_for_each(|file| file.write_all_at(bytes, offset)).map_err(unwritable)
    }

    /// Adds `bytes` at the end.
    pub fn append(&mut self, bytes: &[u8]) -> Result<()> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() < BUFFER_BYTES {
            return Ok(());
        }
        if self.file.is_none() {
            prepare(self.file.insert(tempfile::tempfile_in(&*DIRECTORY).map_err(unwritable)?));
        }
        self.flush()
    }

    /// Ends appending.
    pub fn finish(mut self) -> Result<Self> {
        self.flush()?;
        self.buffer.shrink_to_fit();
        Ok(self)
    }

    fn flush(&mut self) -> Result<()> {
        if let Some(file) = &mut self.file {
            file.write_all(&self.buffer).map_err(unwritable)?;
            self.buffer.clear();
        }
        Ok(())
    }

    /// Reads `range`, which must lie within the content.
    pub fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let Some(file) = &self.file else { return Ok(self.buffer[range.start as usize..range.end as usize].to_vec()) };
        let mut bytes = vec![0; (range.end - range.start) as usize];
        file.read_exact_at(&mut bytes, range.start)?;
        Ok(bytes)
    }

    /// Lets the kernel begin to read `range`. A disk serves many requests at once several times as fast as one after the other.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    pub fn prefetch(&self, range: Range<u64>) {
        #[cfg(target_os = "linux")]
        if let Some(file) = &self.file {
            let advice = nix::fcntl::PosixFadviseAdvice::POSIX_FADV_WILLNEED;
            let _ = nix::fcntl::posix_fadvise(file, range.start as _, (range.end - range.start) as _, advice);
        }
    }

    /// Memory in use, in bytes.
    pub fn memory(&self) -> usize {
        self.buffer.len()
    }
}

/// Prepares the process for many open files, and `file` for lookups. Both are only advice, so failures are ignored.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
fn prepare(file: &File) {
    open_files::raise_limit();
    #[cfg(target_os = "linux")]
    let _ = nix::fcntl::posix_fadvise(file, 0, 0, nix::fcntl::PosixFadviseAdvice::POSIX_FADV_RANDOM);
}

fn unwritable(error: io::Error) -> Error {
    Error::unavailable(format!("state cannot be written to {}: {error}", DIRECTORY.display()))
        .help("set TMPDIR to a directory on a local disk with room for it, or raise 'state_memory'")
}
