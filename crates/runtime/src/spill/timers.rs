//! Timers of spilled keys: an index by time of the keys that the watermark, or processing time, will make due.
//!
//! A timer is never cancelled, and may fire early or twice. That is harmless: the key's operator is restored and finds nothing to do.

use super::tree::{Tree, TreeOptions};
use crate::process::budget::Budget;
use highwater_core::error::Result;
use highwater_core::state::records::{Combine, Records, Token, TokenRange};
use highwater_core::time::{Micros, Watermark};
use std::sync::Arc;

/// Name of the event-time timers among the tables of a checkpoint. No operator's table can have it.
pub const EVENT_TIME: &str = "(timers)";
/// As [`EVENT_TIME`], for processing time.
pub const PROCESSING_TIME: &str = "(processing timers)";

/// The lowest bits of a timer's token are its key's, so that many timers of one moment spread over many blocks. The others are its time, in
/// units of about a millisecond.
const KEY_BITS: u32 = 10;
const KEY_MASK: Token = (1 << KEY_BITS) - 1;

/// Limits of the timers in memory: those that are not written yet, and the bytes of those that fire together.
const UNWRITTEN_MAX: usize = 1 << 18;
const FIRED_BYTES_MAX: u64 = 16 << 20;

/// Timers of a spilled step on one worker, in one time domain: an index on disk from firing time to key token.
pub struct Timers {
    /// The written timers.
    pub tree: Tree,
    unwritten: Records,
    /// The watermark up to which timers were removed; `None` before the first epoch.
    removed: Option<Watermark>,
}

impl Timers {
    /// Starts without timers.
    pub fn new(budget: &Arc<Budget>) -> Self {
        let tree = Tree::new(TreeOptions { combine: Combine::Append, for_lookups: false, fold: None }, budget);
        Timers { tree, unwritten: Records::default(), removed: None }
    }

    /// Sets the earliest of each key's `timers`. The key sets the next one when that fires.
    pub fn set(&mut self, mut timers: Vec<(Token, Micros)>) -> Result<()> {
        timers.sort_unstable();
        timers.dedup_by_key(|(key, _)| *key);
        timers
            .into_iter()
            .for_each(|(key, time)| self.unwritten.push(first_token(time) | key & KEY_MASK, &key.to_le_bytes()));
        if self.unwritten.tokens().len() >= UNWRITTEN_MAX { self.flush() } else { Ok(()) }
    }

    /// Writes the timers that were set.
    pub fn flush(&mut self) -> Result<()> {
        self.tree.append(&std::mem::take(&mut self.unwritten).sorted())?;
        self.tree.finish_run()
    }

    /// The tokens of the keys that are due at `mark`, in any order; `None` if they are too many, and all keys should be read instead.
    pub fn due(&self, mark: Watermark) -> Result<Option<Vec<Token>>> {
        let range = TokenRange { first: 0, last: first_token(mark.micros()) | KEY_MASK };
        if self.removed == Some(mark) {
            return Ok(Some(Vec::new()));
        }
        let bytes = self.tree.runs().bytes_in(range);
        if bytes > FIRED_BYTES_MAX || (bytes > 0 && mark == Watermark::END) {
            return Ok(None);
        }
        let fired = self.tree.runs().scan(range)?;
        Ok(Some(fired.iter().filter_map(|(_, key)| key.try_into().ok()).map(Token::from_le_bytes).collect()))
    }

    /// Removes the timers before `mark`.
    pub fn remove_before(&mut self, mark: Watermark) {
        self.tree.truncate(first_token(mark.micros()));
        self.removed = Some(mark);
    }
}

/// The least token that a timer at `time` may have.
fn first_token(time: Micros) -> Token {
    time.abs_diff(Micros::MIN) & !KEY_MASK
}
