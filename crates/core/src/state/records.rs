//! State as records: encoded rows in the order of their tokens, the form in which it is kept on disk.

use crate::batch::keys::KEY_GROUPS;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The place of a key in spilled state. Keys may share a token; they are then read and written together.
pub type Token = u64;

/// Number of a token's highest bits, which are its key group.
pub const GROUP_BITS: u32 = KEY_GROUPS.ilog2();

/// The token of a key with this hash. The key group comes first, so the share of any worker is one range of tokens.
#[inline]
pub fn token_of(hash: u64) -> Token {
    hash.rotate_right(GROUP_BITS)
}

/// A range of tokens, which includes both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRange {
    /// The least token.
    pub first: Token,
    /// The greatest token.
    pub last: Token,
}

impl TokenRange {
    /// Every token.
    pub const ALL: TokenRange = TokenRange::starting_at(0);

    /// `first` and all greater tokens.
    pub const fn starting_at(first: Token) -> Self {
        TokenRange { first, last: Token::MAX }
    }

    /// The tokens of the key `groups`, of which there must be at least one.
    pub fn of_groups(groups: &Range<usize>) -> Self {
        let first = |group: usize| (group as Token) << (Token::BITS - GROUP_BITS);
        TokenRange { first: first(groups.start), last: first(groups.end).wrapping_sub(1) }
    }

    /// True if `token` is in the range.
    #[inline]
    pub fn contains(self, token: Token) -> bool {
        self.first <= token && token <= self.last
    }

    /// The tokens that are in both ranges; `None` if there are none.
    pub fn intersect(self, other: TokenRange) -> Option<TokenRange> {
        let (first, last) = (self.first.max(other.first), self.last.min(other.last));
        (first <= last).then_some(TokenRange { first, last })
    }

    /// Part `n` of `parts` equal ones.
    pub fn part(self, n: u64, parts: u64) -> TokenRange {
        let width = (self.last - self.first) / parts;
        let first = self.first + n * width;
        TokenRange { first, last: if n + 1 == parts { self.last } else { first + width - 1 } }
    }

    /// Selects the `sorted` tokens that are in the range.
    pub fn select(self, sorted: &[Token]) -> &[Token] {
        let sorted = &sorted[sorted.partition_point(|token| *token < self.first)..];
        &sorted[..sorted.partition_point(|token| *token <= self.last)]
    }
}

/// The meaning of a token that is in several runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Combine {
    /// Only the records of the newest run count. An empty record is a tombstone: the token has none.
    Replace,
    /// The records of all runs count.
    Append,
}

/// Records in one buffer, sorted by token unless a function says otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records {
    tokens: Vec<Token>,
    /// End of each record in `bytes`.
    ends: Vec<usize>,
    bytes: Vec<u8>,
}

impl Records {
    /// Adds a record at the end.
    #[inline]
    pub fn push(&mut self, token: Token, record: &[u8]) {
        self.bytes.extend_from_slice(record);
        self.tokens.push(token);
        self.ends.push(self.bytes.len());
    }

    /// The token of each record.
    #[inline]
    pub fn tokens(&self) -> &[Token] {
        &self.tokens
    }

    /// True if there are no records.
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }

    /// True if some token has more than one record.
    pub fn has_repeated_token(&self) -> bool {
        self.tokens.windows(2).any(|pair| pair[0] == pair[1])
    }

    /// All records, with their tokens.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (Token, &[u8])> {
        self.tokens.iter().enumerate().map(|(n, token)| (*token, self.record(n)))
    }

    fn record(&self, n: usize) -> &[u8] {
        &self.bytes[if n == 0 { 0 } else { self.ends[n - 1] }..self.ends[n]]
    }

    /// Advances the cursor `next` past the records of `token`, and returns their indices.
    fn take_token(&self, token: Token, next: &mut usize) -> Range<usize> {
        let start = *next;
        while self.tokens.get(*next) == Some(&token) {
            *next += 1;
        }
        start..*next
    }

    /// Sorts records that were added in any order. The sort is stable.
    pub fn sorted(self) -> Records {
        if self.tokens.is_sorted() {
            return self;
        }
        let mut order: Vec<(Token, usize)> = self.tokens.iter().copied().zip(0..).collect();
        // the stable sort is linear for a few sorted runs: restored keys, then new ones
        order.sort_by_key(|(token, _)| *token);
        let mut sorted = Records::with_capacity_for(std::slice::from_ref(&self));
        order.into_iter().for_each(|(token, n)| sorted.push(token, self.record(n)));
        sorted
    }

    fn with_capacity_for(others: &[Records]) -> Records {
        let count = others.iter().map(|records| records.tokens.len()).sum();
        let bytes = Vec::with_capacity(others.iter().map(|records| records.bytes.len()).sum());
        Records { tokens: Vec::with_capacity(count), ends: Vec::with_capacity(count), bytes }
    }

    /// The records that are not tombstones.
    pub fn without_tombstones(self) -> Records {
        if self.iter().all(|(_, record)| !record.is_empty()) {
            return self;
        }
        self.iter().filter(|(_, record)| !record.is_empty()).collect()
    }

    /// Merges the records of `runs`, the newest of which comes first. Tombstones stay.
    pub fn merge(mut runs: Vec<Records>, combine: Combine) -> Records {
        runs.retain(|run| !run.is_empty());
        if runs.len() <= 1 {
            return runs.pop().unwrap_or_default();
        }
        let mut merged = Records::with_capacity_for(&runs);
        // the next token of each run, followed by its age, so that one comparison without a branch orders both
        let head = |run: usize, next: usize| {
            runs[run].tokens.get(next).map_or(u128::MAX, |token| u128::from(*token) << 64 | run as u128)
        };
        let mut next = vec![0; runs.len()];
        let mut heads: Vec<u128> = (0..runs.len()).map(|run| head(run, 0)).collect();
        while let Some(least) = heads.iter().copied().min().filter(|least| *least != u128::MAX) {
            let (token, run) = ((least >> 64) as Token, least as usize);
            let records = runs[run].take_token(token, &mut next[run]);
            if combine == Combine::Append || merged.tokens.last() != Some(&token) {
                records.for_each(|n| merged.push(token, runs[run].record(n)));
            }
            heads[run] = head(run, next[run]);
        }
        merged
    }

    /// The records that [replace](Combine::Replace) `old` by these: those of tokens that differ, and tombstones of tokens that are gone.
    pub fn replacing(self, old: &Records) -> Records {
        if old.is_empty() {
            return self;
        }
        let (mut changes, mut next, mut next_old) = (Records::default(), 0, 0);
        while let Some(&token) = self.tokens.get(next).into_iter().chain(old.tokens.get(next_old)).min() {
            let (now, before) = (self.take_token(token, &mut next), old.take_token(token, &mut next_old));
            if now.is_empty() {
                changes.push(token, &[]);
            } else if !now.clone().map(|n| self.record(n)).eq(before.map(|n| old.record(n))) {
                now.for_each(|n| changes.push(token, self.record(n)));
            }
        }
        changes
    }
}

impl<R: AsRef<[u8]>> FromIterator<(Token, R)> for Records {
    fn from_iter<I: IntoIterator<Item = (Token, R)>>(all: I) -> Self {
        let mut records = Records::default();
        all.into_iter().for_each(|(token, record)| records.push(token, record.as_ref()));
        records
    }
}
