//! The snapshot with which a source begins, as its options choose it.

use crate::iceberg::metadata::{MAIN, Metadata, Snapshot};
use crate::iceberg::options::{AS_OF, BRANCH, SNAPSHOT, START_SNAPSHOT, STARTING_STRATEGY, TAG};
use crate::iceberg::schema::Schema;
use highwater_connector::{OptionSpec, Options};
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The last snapshot whose rows are listed.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Position {
    /// None before the first snapshot of a table.
    pub snapshot_id: Option<i64>,
    /// These two tell which snapshots are later, when this one is gone. In version 1 all sequence numbers are 0.
    pub sequence_number: i64,
    timestamp_ms: i64,
}

impl Position {
    pub fn at(snapshot: Option<&Arc<Snapshot>>) -> Position {
        snapshot.map_or_else(Position::default, |snapshot| Position {
            snapshot_id: Some(snapshot.snapshot_id),
            sequence_number: snapshot.sequence_number,
            timestamp_ms: snapshot.timestamp_ms,
        })
    }

    /// The position from which `snapshot` is read next.
    pub fn before(snapshot: Option<&Arc<Snapshot>>) -> Position {
        snapshot.map_or_else(Position::default, |snapshot| Position {
            snapshot_id: snapshot.parent_snapshot_id,
            sequence_number: snapshot.sequence_number,
            timestamp_ms: snapshot.timestamp_ms - 1,
        })
    }

    pub fn is_before(&self, snapshot: &Snapshot) -> bool {
        (self.sequence_number, self.timestamp_ms) < (snapshot.sequence_number, snapshot.timestamp_ms)
    }
}

/// See the module.
pub(super) struct Start {
    branch: String,
    choice: Choice,
}

enum Choice {
    /// All rows of the branch, of a snapshot, of a tag, or as of a time.
    Head,
    Snapshot(i64),
    Tag(String),
    AsOf(i64),
    /// Only new rows or changes: from the branch's head on, after it, from its oldest snapshot on, from the one with this id on, or after it.
    FromHead,
    AfterHead,
    FromOldest,
    From(i64),
    After(i64),
}

impl Start {
    /// The start of a source that `follows` its branch, or not.
    pub fn of(options: &Options, follows: bool) -> Result<Start> {
        let mut given = [&BRANCH, &SNAPSHOT, &TAG, &AS_OF].into_iter().filter(|option| options.is_given(*option));
        if let (Some(first), Some(second)) = (given.next(), given.next()) {
            return Err(options.wrong(second, format!("it cannot be combined with '{}'", first.name)));
        }
        let number = |option: &OptionSpec| options.if_given(option, Options::whole);
        let fixed = number(&SNAPSHOT)?.map(Choice::Snapshot).or(number(&AS_OF)?.map(Choice::AsOf));
        let fixed = fixed.or(options.text(&TAG).map(|tag| Choice::Tag(tag.to_owned())));
        let choice = match fixed {
            Some(_) if follows => {
                return Err(Error::invalid("a fixed snapshot cannot be combined with 'streaming'")
                    .help("use 'start-snapshot-id'"));
            }
            Some(fixed) => fixed,
            None if follows => match options.if_given(&STARTING_STRATEGY, Options::choice)? {
                Some("INCREMENTAL_FROM_LATEST_SNAPSHOT") => Choice::FromHead,
                Some("INCREMENTAL_FROM_LATEST_SNAPSHOT_EXCLUSIVE") => Choice::AfterHead,
                Some("INCREMENTAL_FROM_EARLIEST_SNAPSHOT") => Choice::FromOldest,
                Some("INCREMENTAL_FROM_SNAPSHOT_ID") => Choice::From(options.whole(&START_SNAPSHOT)?),
                Some(_) => Choice::Head,
                None => number(&START_SNAPSHOT)?.map_or(Choice::Head, Choice::After),
            },
            None => Choice::Head,
        };
        Ok(Start { branch: options.text(&BRANCH).unwrap_or(MAIN).to_owned(), choice })
    }

    /// The part of the table that is read, in words that follow its name.
    pub fn describe(&self) -> String {
        match &self.choice {
            Choice::Snapshot(id) => format!(", snapshot {id}"),
            Choice::Tag(name) => format!(", tag '{name}'"),
            Choice::AsOf(time_ms) => format!(", as of {time_ms}"),
            _ if self.branch != MAIN => format!(", branch '{}'", self.branch),
            _ => String::new(),
        }
    }

    /// True if a follower begins with all rows of the table.
    pub fn has_all_rows(&self) -> bool {
        matches!(self.choice, Choice::Head)
    }

    /// See [`Source::relative_start`](highwater_connector::Source::relative_start).
    pub fn relative(&self) -> Option<&'static str> {
        match self.choice {
            Choice::FromHead => Some("from the latest snapshot"),
            Choice::AfterHead => Some("after the latest snapshot"),
            _ => None,
        }
    }

    /// The schema by which rows are read: that of a fixed snapshot, or else the current one.
    pub fn schema<'m>(&self, metadata: &'m Metadata) -> Result<&'m Schema> {
        let is_fixed = matches!(self.choice, Choice::Snapshot(_) | Choice::Tag(_) | Choice::AsOf(_));
        let snapshot = if is_fixed { self.resolve(metadata)?.1 } else { None };
        Ok(snapshot.and_then(|snapshot| metadata.schema_with_id(snapshot.schema_id?)).unwrap_or(metadata.schema()))
    }

    /// The first position, and the snapshot of which all rows are read.
    pub fn resolve<'m>(&self, metadata: &'m Metadata) -> Result<(Position, Option<&'m Arc<Snapshot>>)> {
        let missing = |what: String| Error::invalid(format!("the table has no {what}"));
        let head = metadata.head(&self.branch);
        if head.is_none() && self.branch != MAIN {
            return Err(missing(format!("branch '{}'", self.branch)));
        }
        let whole = match &self.choice {
            Choice::Head => head,
            Choice::Snapshot(id) => Some(metadata.snapshot(*id).ok_or_else(|| missing(format!("snapshot {id}")))?),
            Choice::Tag(name) => Some(metadata.head(name).ok_or_else(|| missing(format!("tag '{name}'")))?),
            Choice::AsOf(time_ms) => {
                let current = metadata.snapshot_log.iter().rfind(|change| change.timestamp_ms <= *time_ms);
                let snapshot = current.and_then(|change| metadata.snapshot(change.snapshot_id));
                Some(snapshot.ok_or_else(|| missing(format!("snapshot from before {time_ms}")))?)
            }
            Choice::FromHead => return Ok((Position::before(head), None)),
            Choice::AfterHead => return Ok((Position::at(head), None)),
            Choice::FromOldest => return Ok((Position::before(metadata.history(&self.branch).pop()), None)),
            Choice::From(id) | Choice::After(id) => {
                let first = metadata.history(&self.branch).into_iter().find(|snapshot| snapshot.snapshot_id == *id);
                let first = first.ok_or_else(|| missing(format!("snapshot {id} in branch '{}'", self.branch)))?;
                let is_included = matches!(self.choice, Choice::From(_));
                return Ok((if is_included { Position::before(Some(first)) } else { Position::at(Some(first)) }, None));
            }
        };
        Ok((Position::at(whole), whole))
    }
}
