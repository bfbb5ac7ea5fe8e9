//! SSTables: immutable files of records that are sorted by token. The same bytes are spilled state and objects of checkpoints.
//!
//! ```text
//! SSTable  "HWOBJECT" │ u32 version 3 │ u32 zero │ blocks │ index │ filter
//! block    for each record: u64 token, u32 its end among the records │ records │ u32 offset of the records
//! index    for each block: u64 first token, u32 its end in the file, u32 CRC-32C
//! ```
//! Numbers are little-endian, and the records of a token are in one block. The manifest has the [`Layout`], with the checksums of index
//! and filter, and the index has those of the blocks. So any part is checked without reading the rest.

mod filter;
mod remote;
mod scratch;
mod writer;

pub use scratch::{Content as ScratchContent, DIRECTORY as SCRATCH_DIRECTORY};
pub use writer::SsTableWriter;

use crate::object::{ObjectRef, bytes_of};
use crate::seal::checksum;
use crate::store::{OBJECT_BYTES_MAX, Store, map_concurrently};
use filter::Filter;
use highwater_core::error::{Error, Result};
use highwater_core::state::records::{Records, Token, TokenRange};
use remote::{PAGE_BYTES, Remote};
use scratch::Content;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{OnceLock, PoisonError, RwLock, RwLockReadGuard};

const HEAD: &[u8] = b"HWOBJECT\x03\0\0\0\0\0\0\0";

/// Blocks that a lookup needs are read with one request if at most this many others lie between them, up to the second number in all.
const GAP_BLOCKS_MAX: usize = 2;
const REQUEST_BLOCKS_MAX: usize = 32;

/// A scan in a bucket fetches this many times its size ahead, up to the second number of bytes.
const READ_AHEAD_FACTOR: u64 = 32;
const READ_AHEAD_BYTES_MAX: u64 = 8 << 20;

/// Requests of a download at a time. They are few, because all tables of all workers download together.
const DOWNLOAD_REQUESTS: usize = 2;

/// Summary of an SSTable, and the places of its index and filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The least and the greatest token.
    pub range: TokenRange,
    /// Number of distinct tokens.
    pub tokens: u64,
    /// Number of records.
    pub records: u64,
    index: Range<u64>,
    index_crc: u32,
    filter: Range<u64>,
    filter_crc: u32,
}

/// Reference to an SSTable in a store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SsTableRef {
    /// The object.
    pub object: ObjectRef,
    /// The layout of its bytes.
    pub layout: Layout,
}

/// An entry of the index.
#[derive(Clone, Copy)]
struct BlockInfo {
    first: Token,
    end: u32,
    crc: u32,
}

impl BlockInfo {
    fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.first) | u128::from(self.end) << 64 | u128::from(self.crc) << 96).to_le_bytes()
    }

    fn from_bytes(bytes: &[u8; 16]) -> Self {
        let all = u128::from_le_bytes(*bytes);
        BlockInfo { first: all as Token, end: (all >> 64) as u32, crc: (all >> 96) as u32 }
    }
}

/// A block whose checksum was compared.
struct Block<'a> {
    entries: &'a [[u8; 12]],
    payload: &'a [u8],
}

impl<'a> Block<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (bytes, offset) = bytes.split_last_chunk()?;
        let (entries, payload) = bytes.split_at_checked(u32::from_le_bytes(*offset) as usize)?;
        Some(Block { entries: entries.as_chunks().0, payload })
    }

    /// Adds the records in `range` to `found`; `None` if the block is malformed.
    fn copy(&self, range: TokenRange, found: &mut Records) -> Option<()> {
        let token = |[token @ .., _, _, _, _]: &[u8; 12]| Token::from_le_bytes(*token);
        let end = |&[.., a, b, c, d]: &[u8; 12]| u32::from_le_bytes([a, b, c, d]) as usize;
        let (before, rest) = self.entries.split_at(self.entries.partition_point(|entry| token(entry) < range.first));
        let mut start = before.last().map_or(0, end);
        for entry in rest.iter().take_while(|entry| range.contains(token(entry))) {
            found.push(token(entry), self.payload.get(start..end(entry))?);
            start = end(entry);
        }
        Some(())
    }
}

enum FilterState {
    Absent,
    /// It is read once the lookups without it, which are counted here, would have read as many bytes.
    Unread(AtomicU64),
    Loaded(Filter),
}

/// An open SSTable. Its index is in memory.
pub struct SsTable {
    content: Content,
    layout: Layout,
    blocks: Vec<BlockInfo>,
    filter: RwLock<FilterState>,
    /// Set if `content` is a cache of an object in a bucket.
    remote: Option<Remote>,
    /// The store that it was restored from, for messages.
    origin: Option<Store>,
    /// The object with these bytes, once a checkpoint has one.
    stored: OnceLock<ObjectRef>,
}

impl SsTable {
    /// Opens a stored SSTable, which reads only its index. Lookups may load its filter if `with_filter`. In a directory it is read in
    /// place. From a bucket its parts are fetched when they are needed, so the object has to stay until it is [downloaded](SsTable::download).
    ///
    /// # Errors
    /// `Corrupt` if it is missing or truncated, or its index differs from what was written.
    pub fn open(store: &Store, SsTableRef { object, layout }: &SsTableRef, with_filter: bool) -> Result<SsTable> {
        let (content, remote) = match store.open_file(&object.path, object.bytes) {
            Some(file) => (Content::of_file(file), None),
            None if (PAGE_BYTES..=OBJECT_BYTES_MAX).contains(&object.bytes) => {
                (Content::sparse()?, Some(Remote::new(store, object)))
            }
            None => {
                let mut content = Content::default();
                content.append(&bytes_of(store, object)?)?;
                (content.finish()?, None)
            }
        };
        let mut table = SsTable {
            content,
            layout: layout.clone(),
            blocks: Vec::new(),
            filter: RwLock::new(FilterState::Absent),
            remote,
            origin: Some(store.clone()),
            stored: OnceLock::from(object.clone()),
        };
        let Layout { index, filter, range, .. } = layout;
        if ![index.start, index.end, filter.start, filter.end, object.bytes].is_sorted() || range.first > range.last {
            return Err(table.damaged("its index or filter is out of bounds"));
        }
        let entries = table.read(index.clone())?;
        table.blocks =
            table.checked(&entries, layout.index_crc)?.as_chunks().0.iter().map(BlockInfo::from_bytes).collect();
        let offsets = (0..=table.blocks.len()).map(|block| table.offset(block)).chain([index.start]);
        if table.blocks.is_empty() || !offsets.is_sorted() || !table.blocks.is_sorted_by(|a, b| a.first < b.first) {
            return Err(table.damaged("its index is out of order"));
        }
        if with_filter && filter.end - filter.start >= filter::BLOCK_BYTES as u64 {
            table.filter = RwLock::new(FilterState::Unread(AtomicU64::new(0)));
        }
        Ok(table)
    }

    /// True if a read may have to wait for a bucket.
    pub fn is_remote(&self) -> bool {
        self.remote().is_some()
    }

    fn remote(&self) -> Option<&Remote> {
        self.remote.as_ref().filter(|remote| !remote.is_complete())
    }

    /// Copies the filter and the blocks with tokens of `range` to the local disk, unless they are there. `throttle` is called before each
    /// request, with its size.
    pub fn download(&self, range: TokenRange, throttle: &(dyn Fn(u64) + Sync)) -> Result<()> {
        let Some(remote) = self.remote() else { return Ok(()) };
        let blocks = self.offset(self.block_of(range.first))..self.offset(self.block_of(range.last) + 1);
        let limit = DOWNLOAD_REQUESTS.min(remote.store.concurrency());
        for part in [self.layout.filter.clone(), blocks] {
            map_concurrently(&remote.requests([part]), limit, |pages| {
                throttle(pages.len() as u64 * PAGE_BYTES);
                remote.fetch(pages, &self.content)
            })?;
        }
        Ok(())
    }

    /// Fetches the missing pages of the byte `range`.
    fn fetch(&self, range: Range<u64>) -> Result<()> {
        let Some(remote) = self.remote() else { return Ok(()) };
        remote.store.concurrently(&remote.requests([range]), |pages| remote.fetch(pages, &self.content)).map(drop)
    }

    /// Fetches all that the `lookups` will read from a bucket, so that they wait for it together: first filters, then blocks.
    pub fn fetch_for(lookups: &[(&SsTable, &[Token])]) -> Result<()> {
        let Some(store) = lookups.iter().find_map(|(table, _)| Some(&table.remote()?.store)) else { return Ok(()) };
        let unfiltered = lookups.iter().filter(|(table, tokens)| table.is_filter_due(tokens));
        store.concurrently(&Vec::from_iter(unfiltered), |(table, _)| table.load_filter())?;
        let mut requests = Vec::new();
        for (table, tokens) in lookups {
            let Some(remote) = table.remote() else { continue };
            let candidates = table.candidates(table.layout.range.select(tokens));
            let blocks = candidates.into_iter().map(|(block, _)| table.offset(block)..table.offset(block + 1));
            requests.extend(remote.requests(blocks).into_iter().map(|pages| (remote, pages, &table.content)));
        }
        store.concurrently(&requests, |(remote, pages, file)| remote.fetch(pages, file)).map(drop)
    }

    fn filter(&self) -> RwLockReadGuard<'_, FilterState> {
        self.filter.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn filter_bytes(&self) -> u64 {
        self.layout.filter.end - self.layout.filter.start
    }

    /// True if the filter should be loaded for a lookup of `tokens`.
    fn is_filter_due(&self, tokens: &[Token]) -> bool {
        let FilterState::Unread(lookups) = &*self.filter() else { return false };
        (lookups.load(Relaxed) + self.layout.range.select(tokens).len() as u64) * PAGE_BYTES >= self.filter_bytes()
    }

    fn load_filter(&self) -> Result<()> {
        let bytes = self.read(self.layout.filter.clone())?;
        self.checked(&bytes, self.layout.filter_crc)?;
        let filter = Filter::from_bytes(bytes, self.layout.range);
        *self.filter.write().unwrap_or_else(PoisonError::into_inner) = FilterState::Loaded(filter);
        Ok(())
    }

    /// The reference by which manifests name it. If no checkpoint has it yet, it is written as `object`, whose size and checksum are set.
    pub fn store(&self, store: &Store, object: impl FnOnce() -> ObjectRef) -> Result<SsTableRef> {
        let object = match self.stored.get() {
            Some(stored) => stored,
            None => {
                let bytes = self.read(0..self.bytes())?;
                let object = ObjectRef { bytes: self.bytes(), blake3: checksum(&bytes), ..object() };
                store.put(&object.path, bytes.into())?;
                self.stored.get_or_init(|| object)
            }
        };
        Ok(SsTableRef { object: object.clone(), layout: self.layout.clone() })
    }

    /// True if a checkpoint has it.
    pub(crate) fn is_stored(&self) -> bool {
        self.stored.get().is_some()
    }

    /// The summary of its records.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Size in bytes.
    pub fn bytes(&self) -> u64 {
        self.layout.filter.end
    }

    /// Size of the blocks that may have tokens of `range`, in bytes.
    pub fn bytes_in(&self, range: TokenRange) -> u64 {
        self.offset(self.block_of(range.last) + 1) - self.offset(self.block_of(range.first))
    }

    /// Memory in use, in bytes. A filter counts before it is loaded.
    pub fn memory(&self) -> usize {
        let filter = if matches!(*self.filter(), FilterState::Absent) { 0 } else { self.filter_bytes() as usize };
        size_of_val(self.blocks.as_slice()) + self.content.memory() + filter
    }

    /// Frees the filter. Every lookup reads a block afterwards.
    pub fn drop_filter(&self) {
        *self.filter.write().unwrap_or_else(PoisonError::into_inner) = FilterState::Absent;
    }

    /// The last token of a range from `first` on with about `bytes`, and at least one block; `None` if the SSTable ends before.
    pub fn end_of_bytes(&self, first: Token, bytes: u64) -> Option<Token> {
        let end = self.offset(self.block_of(first)) + bytes;
        let next = self.blocks.partition_point(|block| u64::from(block.end) <= end) + 1;
        self.blocks.get(next).map(|block| block.first - 1)
    }

    /// Adds the records in `range` to `found`.
    pub fn scan(&self, range: TokenRange, found: &mut Records) -> Result<()> {
        let blocks = self.block_of(range.first)..self.block_of(range.last) + 1;
        let (start, end) = (self.offset(blocks.start), self.offset(blocks.end));
        if self.remote().is_some_and(|remote| !remote.requests(Some(start..end)).is_empty()) {
            self.fetch(start..end + READ_AHEAD_BYTES_MAX.min(READ_AHEAD_FACTOR * (end - start)))?;
        }
        let bytes = self.read(start..end)?;
        // the next scan usually begins where this one ends
        self.content.prefetch(end..2 * end - start);
        blocks.into_iter().try_for_each(|block| self.with_block(block, &bytes, start, |block| block.copy(range, found)))
    }

    /// Adds the records of `tokens`, which are sorted and distinct, to `found`.
    pub fn lookup(&self, tokens: &[Token], found: &mut Records) -> Result<()> {
        if self.is_filter_due(tokens) {
            self.load_filter()?;
        }
        SsTable::fetch_for(&[(self, tokens)])?;
        let candidates = self.candidates(self.layout.range.select(tokens));
        if let FilterState::Unread(lookups) = &*self.filter() {
            lookups.fetch_add(candidates.len() as u64, Relaxed);
        }
        let requests = candidates.chunk_by(|(one, _), (next, _)| {
            next - one <= GAP_BLOCKS_MAX + 1 && one / REQUEST_BLOCKS_MAX == next / REQUEST_BLOCKS_MAX
        });
        let extent =
            |request: &[(usize, Token)]| self.offset(request[0].0)..self.offset(request[request.len() - 1].0 + 1);
        requests.clone().skip(1).for_each(|request| self.content.prefetch(extent(request)));
        for request in requests {
            let bytes = self.read(extent(request))?;
            for of_block in request.chunk_by(|one, next| one.0 == next.0) {
                self.with_block(of_block[0].0, &bytes, extent(request).start, |block| {
                    of_block
                        .iter()
                        .try_for_each(|&(_, token)| block.copy(TokenRange { first: token, last: token }, found))
                })?;
            }
        }
        Ok(())
    }

    /// `(block, token)` for each of `tokens` that passes the Bloom filter.
    fn candidates(&self, tokens: &[Token]) -> Vec<(usize, Token)> {
        let state = self.filter();
        let filter = if let FilterState::Loaded(filter) = &*state { Some(filter) } else { None };
        let passed = tokens.iter().filter(|token| filter.is_none_or(|filter| filter.may_contain(**token)));
        passed.map(|token| (self.block_of(*token), *token)).collect()
    }

    /// Calls `with` for block `number`, which is among `bytes`, the content from offset `start` on.
    fn with_block(
        &self,
        number: usize,
        bytes: &[u8],
        start: u64,
        with: impl FnOnce(Block) -> Option<()>,
    ) -> Result<()> {
        let bytes = &bytes[(self.offset(number) - start) as usize..(self.offset(number + 1) - start) as usize];
        let block = Block::parse(self.checked(bytes, self.blocks[number].crc)?);
        block.and_then(with).ok_or_else(|| self.damaged("a block is malformed"))
    }

    /// The only block that may have `token`.
    fn block_of(&self, token: Token) -> usize {
        self.blocks.partition_point(|block| block.first <= token).saturating_sub(1)
    }

    fn offset(&self, block: usize) -> u64 {
        block.checked_sub(1).map_or(HEAD.len() as u64, |before| self.blocks[before].end.into())
    }

    fn read(&self, range: Range<u64>) -> Result<Vec<u8>> {
        self.fetch(range.clone())?;
        self.content.read(range).map_err(|error| self.about(Error::unavailable(format!("it cannot be read: {error}"))))
    }

    fn checked<'a>(&self, bytes: &'a [u8], crc: u32) -> Result<&'a [u8]> {
        match crc32c::crc32c(bytes) == crc {
            true => Ok(bytes),
            false => Err(self.damaged("its bytes are not those that were written: the checksum differs")),
        }
    }

    fn damaged(&self, what: &str) -> Error {
        self.about(Error::corrupt(what))
    }

    fn about(&self, error: Error) -> Error {
        match self.origin.as_ref().zip(self.stored.get()) {
            Some((store, object)) => store.about(&object.path, error),
            None => error.within(format!("spilled state in {}", SCRATCH_DIRECTORY.display())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_core::error::ErrorKind;
    use xxhash_rust::xxh3::xxh3_64;

    fn records(numbers: Range<u32>) -> Records {
        numbers.map(|n| (xxh3_64(&n.to_le_bytes()), n.to_string())).collect::<Records>().sorted()
    }

    fn written(records: &Records) -> SsTable {
        let mut writer = SsTableWriter::default();
        records.iter().for_each(|(token, record)| writer.push(token, record).unwrap());
        writer.finish(true).unwrap().unwrap()
    }

    #[test]
    fn the_filter_passes_all_present_tokens_and_few_others() {
        let (present, absent) = (records(0..30_000), records(30_000..60_000));
        let table = written(&present);
        let mut found = Records::default();
        table.lookup(present.tokens(), &mut found).unwrap();
        table.lookup(absent.tokens(), &mut found).unwrap();
        assert_eq!(found, present);
        assert!(table.candidates(table.layout.range.select(absent.tokens())).len() < 150);
    }

    #[test]
    fn a_remote_table_is_fetched_in_parts_and_cached() {
        let store = Store::in_memory("p");
        let all = records(0..30_000);
        let stored = written(&all).store(&store, || ObjectRef { path: "t.hw".into(), ..ObjectRef::default() }).unwrap();
        let [partial, whole] = [(); 2].map(|()| SsTable::open(&store, &stored, true).unwrap());
        let look_up = |table: &SsTable, tokens: &[Token]| {
            let mut found = Records::default();
            table.lookup(tokens, &mut found).map(|()| found)
        };
        let one = records(7..8);
        assert_eq!(look_up(&partial, one.tokens()).unwrap(), one);
        let throttled = AtomicU64::new(0);
        whole.download(TokenRange::ALL, &|bytes| _ = throttled.fetch_add(bytes, Relaxed)).unwrap();
        assert!(throttled.into_inner() > whole.bytes() / 2);
        assert!(partial.is_remote() && !whole.is_remote());
        store.delete("t.hw").unwrap();
        assert_eq!(look_up(&partial, one.tokens()).unwrap(), one);
        assert_eq!(look_up(&whole, all.tokens()).unwrap(), all);
        assert_eq!(look_up(&partial, all.tokens()).unwrap_err().kind(), ErrorKind::Corrupt);
    }

    #[test]
    fn corruption_errors_name_the_object() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path().to_str().unwrap(), "p").unwrap();
        let all = records(0..700);
        let stored = written(&all).store(&store, || ObjectRef { path: "t.hw".into(), ..ObjectRef::default() }).unwrap();
        let read = || {
            let mut found = Records::default();
            SsTable::open(&store, &stored, true)?.lookup(all.tokens(), &mut found).map(|()| found)
        };
        assert_eq!(read().unwrap(), all);
        let path = folder.path().join("p/t.hw");
        let bytes = std::fs::read(&path).unwrap();
        let flipped =
            (HEAD.len()..bytes.len()).step_by(31).map(|at| [&bytes[..at], &[!bytes[at]], &bytes[at + 1..]].concat());
        for damaged in flipped.chain([bytes[..bytes.len() - 1].to_vec(), Vec::new()]) {
            std::fs::write(&path, damaged).unwrap();
            let error = read().unwrap_err();
            assert!(error.kind() == ErrorKind::Corrupt && error.to_string().contains("t.hw"), "{error}");
        }
    }
}
