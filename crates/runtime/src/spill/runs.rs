//! Reads sorted runs: by token, or a range at a time.

use highwater_checkpoint::spilled::Fragment;
use highwater_checkpoint::sstable::SsTable;
use highwater_core::error::Result;
use highwater_core::state::records::{Combine, Records, Token, TokenRange};

/// A sorted run: fragments whose ranges ascend and do not overlap.
pub type Run = Vec<Fragment>;

/// Size of the part of `run` in `range`, in bytes.
pub fn bytes_in(run: &Run, range: TokenRange) -> u64 {
    run.iter().filter_map(|fragment| Some(fragment.sstable.bytes_in(fragment.range.intersect(range)?))).sum()
}

/// Runs that are read as one. A clone is a snapshot: it keeps its SSTables, whatever is merged meanwhile.
#[derive(Clone)]
pub struct Runs {
    /// The runs, oldest first.
    pub runs: Vec<Run>,
    /// The meaning of a token that is in several of them.
    pub combine: Combine,
}

impl Runs {
    /// Size in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes_in(TokenRange::ALL)
    }

    /// Size of the part in `range`, in bytes.
    pub fn bytes_in(&self, range: TokenRange) -> u64 {
        self.runs.iter().map(|run| bytes_in(run, range)).sum()
    }

    /// Estimated bytes that the lookup of a token returns. It errs on the large side, as if the largest run had every token.
    pub fn bytes_per_token(&self) -> u64 {
        let tokens = self.runs.iter().map(|run| run.iter().map(|fragment| fragment.sstable.layout().tokens).sum());
        self.bytes() / tokens.max().unwrap_or(0_u64).max(1)
    }

    /// The records of `tokens`, which are sorted and distinct.
    pub fn lookup(&self, tokens: &[Token]) -> Result<Records> {
        let remote = self.runs.iter().flatten().filter(|fragment| fragment.sstable.is_remote());
        SsTable::fetch_for(&Vec::from_iter(
            remote.map(|fragment| (&*fragment.sstable, fragment.range.select(tokens))),
        ))?;
        let (mut missing, mut found) = (tokens.to_vec(), Vec::new());
        for run in self.runs.iter().rev() {
            let (Some(&first), Some(&last)) = (missing.first(), missing.last()) else { break };
            let mut records = Records::default();
            for fragment in run.iter().filter(|fragment| fragment.range.intersect(TokenRange { first, last }).is_some())
            {
                fragment.sstable.lookup(fragment.range.select(&missing), &mut records)?;
            }
            if self.combine == Combine::Replace && !records.is_empty() {
                let mut present = records.tokens().chunk_by(Token::eq).peekable();
                missing.retain(|token| present.next_if(|same| same[0] == *token).is_none());
            }
            found.push(records);
        }
        Ok(Records::merge(found, self.combine).without_tombstones())
    }

    /// The records in `range`, tombstones included.
    pub fn scan(&self, range: TokenRange) -> Result<Records> {
        let of_run = |run: &Run| {
            let mut records = Records::default();
            for Fragment { sstable, range: own } in run {
                own.intersect(range).map_or(Ok(()), |range| sstable.scan(range, &mut records))?;
            }
            Ok(records)
        };
        Ok(Records::merge(self.runs.iter().rev().map(of_run).collect::<Result<_>>()?, self.combine))
    }

    /// The last token of a range from `first` on in which no run has much more than `bytes`.
    pub fn end_of_bytes(&self, first: Token, bytes: u64) -> Token {
        let of_run = |run: &Run| {
            let rest = &run[run.partition_point(|fragment| fragment.range.last < first)..];
            let Fragment { sstable, range } = rest.first()?;
            let end = sstable.end_of_bytes(first.max(range.first), bytes).filter(|end| *end < range.last);
            end.or((rest.len() > 1).then_some(range.last))
        };
        self.runs.iter().filter_map(of_run).min().unwrap_or(Token::MAX)
    }
}
