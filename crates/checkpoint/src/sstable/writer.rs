//! Writes an SSTable, record by record.

use super::filter::Filter;
use super::scratch::Content;
use super::{BlockInfo, FilterState, HEAD, Layout, SsTable};
use highwater_core::error::{Error, Result};
use highwater_core::state::records::{Token, TokenRange};
use std::sync::{OnceLock, RwLock};

/// A block ends with the first token that takes it beyond this size: a lookup reads a whole block.
const BLOCK_BYTES: usize = 4000;

/// Limit for the records of one token.
const TOKEN_BYTES_MAX: usize = 2 << 30;

/// An SSTable that is being written.
#[derive(Default)]
pub struct SsTableWriter {
    content: Content,
    blocks: Vec<BlockInfo>,
    /// The distinct tokens so far.
    tokens: Vec<Token>,
    records: u64,
    /// The open block: its first token, and its parts as they are stored.
    first: Token,
    entries: Vec<u8>,
    payload: Vec<u8>,
}

impl SsTableWriter {
    /// Adds a record. Its token must not be less than the last one.
    #[inline]
    pub fn push(&mut self, token: Token, record: &[u8]) -> Result<()> {
        if self.tokens.last() != Some(&token) {
            debug_assert!(self.tokens.last() < Some(&token));
            if self.entries.len() + self.payload.len() >= BLOCK_BYTES {
                self.end_block()?;
            }
            if self.entries.is_empty() {
                self.first = token;
            }
            self.tokens.push(token);
        }
        self.payload.extend_from_slice(record);
        self.entries.extend_from_slice(&token.to_le_bytes());
        self.entries.extend_from_slice(&(self.payload.len() as u32).to_le_bytes());
        self.records += 1;
        Ok(())
    }

    /// Size so far, in bytes.
    pub fn bytes(&self) -> u64 {
        self.blocks.last().map_or(HEAD.len() as u64, |block| block.end.into())
            + (self.entries.len() + self.payload.len()) as u64
    }

    fn end_block(&mut self) -> Result<()> {
        if self.entries.len() + self.payload.len() > TOKEN_BYTES_MAX {
            return Err(Error::invalid("one key has more than 2 GiB of state")
                .help("use a key with more values, or bound the state with windows or 'state_ttl'"));
        }
        if self.blocks.is_empty() {
            self.content.append(HEAD)?;
        }
        let entries_bytes = self.entries.len() as u32;
        self.entries.append(&mut self.payload);
        self.entries.extend_from_slice(&entries_bytes.to_le_bytes());
        let end = u32::try_from(self.bytes()).map_err(|_| Error::internal("an SSTable has more than 4 GiB"))?;
        self.blocks.push(BlockInfo { first: self.first, end, crc: crc32c::crc32c(&self.entries) });
        self.content.append(&self.entries)?;
        self.entries.clear();
        Ok(())
    }

    /// Ends the SSTable; `None` if it has no records. It gets a filter if it is `for_lookups`.
    pub fn finish(mut self, for_lookups: bool) -> Result<Option<SsTable>> {
        let (Some(&first), Some(&last)) = (self.tokens.first(), self.tokens.last()) else { return Ok(None) };
        self.end_block()?;
        let range = TokenRange { first, last };
        let index: Vec<u8> = self.blocks.iter().copied().flat_map(BlockInfo::to_bytes).collect();
        let filter = for_lookups.then(|| Filter::of(&self.tokens, range));
        let filter_bytes = filter.as_ref().map_or(&[][..], |filter| &filter.bytes);
        self.content.append(&index)?;
        self.content.append(filter_bytes)?;
        let index_end = self.bytes() + index.len() as u64;
        let layout = Layout {
            range,
            tokens: self.tokens.len() as u64,
            records: self.records,
            index: self.bytes()..index_end,
            index_crc: crc32c::crc32c(&index),
            filter: index_end..index_end + filter_bytes.len() as u64,
            filter_crc: crc32c::crc32c(filter_bytes),
        };
        self.blocks.shrink_to_fit();
        Ok(Some(SsTable {
            content: self.content.finish()?,
            layout,
            blocks: self.blocks,
            filter: RwLock::new(filter.map_or(FilterState::Absent, FilterState::Loaded)),
            remote: None,
            origin: None,
            stored: OnceLock::new(),
        }))
    }
}
