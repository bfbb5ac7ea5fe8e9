//! Change data capture: the parts that the sources of all databases share.
//!
//! ```text
//! snapshot or log ─ a thread ─▶ JSON records in a Feed for each split ─ bounded queue ─▶ FeedSplit::poll ─▶ batches
//! ```
//! Rows pass through format `json`, so all types, `on_error` and dead letters work as for any other table. A split's
//! position counts its records; its [`Cursor`] locates the next one in the database's log. A checkpoint has it as
//! `offset+skip[@GTIDs][ facts]`. The *facts* are JSON: what the source knows of the table's definition, or how far a resumable snapshot has come.

mod checks;
mod feed;
mod feeds;
mod gtids;
mod layout;
mod placeholder;
mod scans;
mod split;

pub(crate) use checks::{UniqueKey, check_digits, check_key, unlogged};
pub(crate) use feed::Feed;
pub(crate) use feeds::{Feeds, Gathering, Membership, Splits, fill};
pub(crate) use gtids::{Gtid, GtidSet};
pub(crate) use layout::{Layout, TableNames, write_json, write_text};
pub(crate) use placeholder::or_placeholder;
pub(crate) use scans::scan_in_turn;
pub(crate) use split::FeedSplit;

use highwater_connector::{Phase, SplitStart};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::str::FromStr;

/// The first words of the names of splits: a part of the snapshot, the changes after it, and the split without rows that holds the
/// watermark back where no changes follow. Words of the form `key=value` come next.
pub(crate) const SNAPSHOT: &str = "snapshot";
pub(crate) const CHANGES: &str = "changes";
pub(crate) const END: &str = "end";

/// A word in the name of a split of a snapshot that a later run can complete.
pub(crate) const RESUMABLE: &str = " resumable";

/// Advice for a pipeline whose state no longer matches the table.
pub(crate) const START_OVER: &str = "take a new snapshot by raising 'scan.snapshot.version' (a table without a PRIMARY KEY or that has begun without a snapshot needs --reprocess beginning)";

/// The phase of the split called `name`.
pub(crate) fn phase(name: &str) -> Phase {
    match name.starts_with(SNAPSHOT) {
        true if name.contains(RESUMABLE) => Phase::ResumableSnapshot,
        true => Phase::Snapshot,
        false => Phase::AfterSnapshot,
    }
}

/// Identifies the snapshot that a change stream continues. It is stored in the split's name.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotId {
    /// The value of `scan.snapshot.version`.
    pub version: u32,
    /// A digest of the columns that it has, if new ones take a new snapshot.
    pub columns: Option<String>,
    /// True with `'scan.keep' = 'keys'`.
    pub keeps_only_keys: bool,
}

impl SnapshotId {
    pub fn of(split: &SplitStart) -> Self {
        SnapshotId {
            version: field(split, "version").unwrap_or(1),
            columns: field(split, "columns").ok(),
            keeps_only_keys: field::<String>(split, "keep").is_ok(),
        }
    }

    /// The word in the name of a split of this snapshot that gives the `op_ts` of its rows. Those of a first snapshot are older than every
    /// change. What a later one finds has happened until `now`, by the server's clock.
    pub fn time_field(&self, now: impl FnOnce() -> Result<Micros>) -> Result<String> {
        Ok(if self.version > 1 { format!(" time={}", now()?) } else { String::new() })
    }

    /// True if this one asks for more than `taken`, and can be compared with what is kept of that.
    fn supersedes(&self, taken: &SnapshotId) -> bool {
        let is_later = self.version > taken.version || (self.columns.is_some() && self.columns != taken.columns);
        is_later && (self.keeps_only_keys || !taken.keeps_only_keys)
    }
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.version > 1 {
            write!(f, " version={}", self.version)?;
        }
        if self.keeps_only_keys {
            write!(f, " keep=keys")?;
        }
        self.columns.iter().try_for_each(|columns| write!(f, " columns={columns}"))
    }
}

/// The value of `key` in the name of `split`.
pub(crate) fn field<T: FromStr>(split: &SplitStart, key: &str) -> Result<T> {
    let value = split.id().split(' ').find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
    value.and_then(|value| value.parse().ok()).ok_or_else(|| foreign(split))
}

/// Sets `key` in the name of `split`, and keeps its cursor.
pub(crate) fn set_field(split: &mut SplitStart, key: &str, value: impl fmt::Display) {
    let others = split.id().split(' ').filter(|word| word.split_once('=').is_none_or(|(own, _)| own != key));
    let name = format!("{} {key}={value}", Vec::from_iter(others).join(" "));
    rename(split, name);
}

/// Gives `split` another name, and keeps its cursor.
pub(crate) fn rename(split: &mut SplitStart, name: String) {
    let cursor = split.cursor().map(str::to_owned);
    split.name = name;
    cursor.iter().for_each(|cursor| split.set_cursor(cursor));
}

/// The cursor of `split` without its facts.
fn cursor_word(split: &SplitStart) -> Option<&str> {
    split.cursor()?.split(' ').next()
}

/// The transactions that the cursor of `split` has passed, if they are known.
pub(crate) fn gtids(split: &SplitStart) -> Option<GtidSet> {
    GtidSet::parse(cursor_word(split)?.split_once('@')?.1)
}

/// The facts behind the cursor of `split`; none if an earlier version has written it.
pub(crate) fn facts<T: DeserializeOwned>(split: &SplitStart) -> Option<T> {
    serde_json::from_str(split.cursor()?.split_once(' ')?.1).ok()
}

/// Replaces the facts behind the cursor of `split`.
pub(crate) fn set_facts(split: &mut SplitStart, facts: &impl Serialize) -> Result<()> {
    let cursor = match cursor_word(split) {
        Some(word) => word.to_owned(),
        None => Cursor::of(split)?.to_string(),
    };
    split.position.get_or_insert(0);
    split.set_cursor(&format!("{cursor} {}", facts_text(facts)));
    Ok(())
}

fn facts_text(facts: &impl Serialize) -> String {
    serde_json::to_string(facts).expect("the keys of facts are texts")
}

fn foreign(split: &SplitStart) -> Error {
    Error::invalid(format!("split \"{}\" of the checkpoint belongs to another connector", split.id()))
        .help("give the table another name, so that it is read from its start")
}

/// A position in a database's log. Reading can begin only with a transaction, and a connection may break in the middle of one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The offset at which to request the log.
    pub offset: u64,
    /// The number of records of the transaction at `offset` that were read already.
    pub skip: u64,
}

impl Cursor {
    pub fn at(offset: u64) -> Self {
        Cursor { offset, skip: 0 }
    }

    /// The cursor at which a split of changes continues.
    pub fn of(split: &SplitStart) -> Result<Self> {
        let Some(text) = cursor_word(split) else { return field(split, "from").map(Cursor::at) };
        let parse =
            |(offset, skip): (&str, &str)| Some(Cursor { offset: offset.parse().ok()?, skip: skip.parse().ok()? });
        let cursor = text.split_once('@').map_or(text, |(cursor, _)| cursor);
        cursor.split_once('+').and_then(parse).ok_or_else(|| foreign(split))
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.offset, self.skip)
    }
}
