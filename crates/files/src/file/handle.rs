//! Open files for reading: a bounded number of them, whatever the number of splits.
//!
//! A [`FileHandle`] is a file by name. It is opened when bytes are read, and closed when too many others are open. When it is
//! opened again it must be the same file: one that was replaced meanwhile is an error.

use crate::storage::download::Download;
use highwater_core::time::Micros;
use highwater_format::ReadAt;
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::UNIX_EPOCH;
use xxhash_rust::xxh3::xxh3_64;

/// Maximum number of open files for each worker. The usual limit of a process is 1024.
const OPEN_MAX: usize = 128;

/// The message for a followed file in whose place there is another one.
pub(crate) const REPLACED: &str = "another file was put in its place while it was followed";

/// The error message for a file whose content was replaced in place.
pub(crate) const REWRITTEN: &str = "it was overwritten: the content that was read is gone";

/// Open files with the number of their [`OpenFiles`], the one that was used last at the end.
type Pool = Mutex<VecDeque<(u64, PathBuf, Arc<File>)>>;

thread_local! {
    /// One for each worker, because splits that are found later come with an [`OpenFiles`] of their own.
    static POOL: Arc<Pool> = Arc::default();
}

/// The open files of splits that were opened together. A later split of the same name does not get them: its file may be another.
#[derive(Debug)]
pub struct OpenFiles {
    number: u64,
    pool: Arc<Pool>,
}

impl Default for OpenFiles {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        OpenFiles { number: NEXT.fetch_add(1, Relaxed), pool: POOL.with(Arc::clone) }
    }
}

impl Drop for OpenFiles {
    fn drop(&mut self) {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner).retain(|(number, ..)| *number != self.number);
    }
}

impl OpenFiles {
    fn get(&self, path: &Path, opened: &OnceLock<Identity>) -> io::Result<Arc<File>> {
        let mut open = self.pool.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(place) = open.iter().rposition(|(number, name, _)| *number == self.number && name == path) {
            let found = open.remove(place).expect("the place was just found");
            let file = Arc::clone(&found.2);
            open.push_back(found);
            return Ok(file);
        }
        let file = Arc::new(File::open(path)?);
        let identity = Identity::of(&file.metadata()?);
        if *opened.get_or_init(|| identity) != identity {
            return Err(io::Error::other("it was replaced while it was read"));
        }
        if open.len() == OPEN_MAX {
            open.pop_front();
        }
        open.push_back((self.number, path.to_owned(), Arc::clone(&file)));
        Ok(file)
    }
}

/// Identifies a file under its name: its inode and, because inodes are used again, the time of its creation in nanoseconds
/// since 1970, or 0 if that is unknown. Not the device, whose number may change when it is mounted again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity(pub u64, pub u128);

impl Identity {
    pub fn of(metadata: &Metadata) -> Self {
        let creation = metadata.created().ok().and_then(|creation| creation.duration_since(UNIX_EPOCH).ok());
        Identity(metadata.ino(), creation.unwrap_or_default().as_nanos())
    }
}

/// A hash of a file's first bytes, 4096 at most. It shows that a file was rewritten, which its [`Identity`] does not.
/// `bytes` is 0 if the hash is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PrefixHash {
    pub bytes: u64,
    pub hash: u64,
}

impl PrefixHash {
    const BYTES_MAX: u64 = 4096;

    /// Hashes the beginning of `file`, which has at least `size` bytes.
    pub fn of(file: &File, size: u64) -> io::Result<PrefixHash> {
        let mut bytes = vec![0; size.min(Self::BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(PrefixHash { bytes: bytes.len() as u64, hash: if bytes.is_empty() { 0 } else { xxh3_64(&bytes) } })
    }

    /// True if `file` still has this beginning.
    pub fn is_of(self, file: &File) -> io::Result<bool> {
        Ok(PrefixHash::of(file, self.bytes)? == self)
    }
}

/// True if a record may begin at byte `position` of `file`: a line, or what follows an object or another array element in JSON.
pub(crate) fn is_record_start(file: &File, position: u64) -> io::Result<bool> {
    let mut around = [b'\n', b'\n', 0];
    let before = position.min(2);
    file.read_exact_at(&mut around[2 - before as usize..2], position - before)?;
    // the file may end here
    let _ = file.read_exact_at(&mut around[2..], position);
    Ok(match around {
        // An object is consumed with its newline, unless it is broken and ends at a brace that begins a line.
        [previous, b'}' | b']', b'\n'] => previous.is_ascii_whitespace(),
        [_, b'\n' | b'}' | b']', _] | [_, _, b','] => true,
        _ => false,
    })
}

/// A file that had `size` bytes when it was listed.
#[derive(Debug)]
pub struct FileHandle {
    path: PathBuf,
    size: u64,
    /// The file's identity when it was first opened.
    opened: OnceLock<Identity>,
    files: Arc<OpenFiles>,
    /// Set for a file in a store.
    download: Option<Arc<Download>>,
}

impl FileHandle {
    pub fn new(path: &str, size: u64, files: &Arc<OpenFiles>) -> Self {
        FileHandle { path: path.into(), size, opened: OnceLock::new(), files: Arc::clone(files), download: None }
    }

    /// A file in a store.
    pub fn remote(download: &Arc<Download>) -> Self {
        FileHandle { download: Some(Arc::clone(download)), ..FileHandle::new("", download.size(), &Arc::default()) }
    }

    /// Follows the file that had `identity` when it was listed, from byte `position` on.
    pub fn followed(path: &str, identity: Identity, position: u64, files: &Arc<OpenFiles>) -> Self {
        FileHandle { opened: OnceLock::from(identity), ..FileHandle::new(path, position, files) }
    }
}

/// Change of a followed file since the last check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileChange {
    /// The file has not changed.
    Same,
    /// The file has grown.
    Grown,
    /// The file was deleted.
    Deleted,
}

impl FileHandle {
    /// The wall time at which the file was last written.
    pub fn modified(&self) -> Option<Micros> {
        let modified = fs::metadata(&self.path).ok()?.modified().ok()?;
        modified.duration_since(UNIX_EPOCH).ok()?.as_micros().try_into().ok()
    }

    /// Checks how long the file is now.
    ///
    /// # Errors
    /// If the file was replaced, or has become shorter: which bytes it has lost is unknown.
    pub fn check_size(&mut self) -> io::Result<FileChange> {
        let metadata = match fs::metadata(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(FileChange::Deleted),
            other => other?,
        };
        let identity = Identity::of(&metadata);
        if *self.opened.get_or_init(|| identity) != identity {
            return Err(io::Error::other(REPLACED));
        }
        let before = std::mem::replace(&mut self.size, metadata.len());
        match metadata.len().cmp(&before) {
            Ordering::Equal => Ok(FileChange::Same),
            Ordering::Greater => Ok(FileChange::Grown),
            Ordering::Less => {
                Err(io::Error::other(format!("it was followed for {before} bytes and has only {} now", metadata.len())))
            }
        }
    }
}

impl ReadAt for FileHandle {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if let Some(download) = &self.download {
            return download.read_exact_at(buffer, offset);
        }
        let file = self.files.get(&self.path, &self.opened)?;
        file.read_exact_at(buffer, offset).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                io::Error::other(format!("it had {} bytes when reading began and has fewer now", self.size))
            }
            _ => error,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_are_found_one_by_one_share_the_limit() {
        let folder = tempfile::tempdir().unwrap();
        let read = |number: usize| {
            let path = folder.path().join(number.to_string());
            fs::write(&path, "a").unwrap();
            let handle = FileHandle::new(path.to_str().unwrap(), 1, &Arc::default());
            handle.read_exact_at(&mut [0], 0).unwrap();
            handle
        };
        let open = || {
            let targets =
                fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
            targets.filter(|target| target.starts_with(folder.path())).count()
        };
        let handles: Vec<FileHandle> = (0..2 * OPEN_MAX).map(read).collect();
        assert_eq!(open(), OPEN_MAX);
        drop(handles);
        assert_eq!(open(), 0);
    }
}
