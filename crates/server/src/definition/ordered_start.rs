//! The options of a start, as a server hands them to the processes that run or preview it.

use crate::cluster::record::FirstStart;
use highwater_core::error::Result;
use highwater_start::repairs::Repairs;
use highwater_start::{StartFrom, StartOptions};
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// A start, whether a server has ordered it or the flags of a command.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderedStart {
    /// The user's options.
    pub first_start: FirstStart,
    /// True if the newest checkpoint is kept as a savepoint first.
    pub saves_first: bool,
}

impl OrderedStart {
    /// The argument that passes it to a child process.
    pub(crate) fn argument(&self) -> String {
        format!("--ordered-start={}", serde_json::json!(self))
    }

    /// The checkpoint that it restores.
    pub fn start_from(&self) -> StartFrom {
        let FirstStart { from_savepoint, reprocess, .. } = &self.first_start;
        from_savepoint.clone().map(StartFrom::Savepoint).or(reprocess.map(StartFrom::Input)).unwrap_or_default()
    }

    /// Its options, without those that describe the starting process.
    ///
    /// # Errors
    /// If a repair names no record or table.
    pub fn options(&self) -> Result<StartOptions> {
        let first = &self.first_start;
        let mut options = StartOptions {
            from: self.start_from(),
            save_first: self.saves_first,
            drop_state: first.allow_dropped_state,
            accept_gap: first.accept_gap,
            from_now: first.from_now,
            recompute: first.recompute,
            refill: first.refill.iter().cloned().collect(),
            undo: first.undo,
            skip_refused: first.skip_refused,
            write_again: first.write_again,
            repairs: Repairs::parse(&first.skip_record, &first.reset_watermark)?,
            ..StartOptions::default()
        };
        options.order.take_over = first.take_over;
        Ok(options)
    }
}

impl FromStr for OrderedStart {
    type Err = serde_json::Error;

    fn from_str(json: &str) -> Result<Self, Self::Err> {
        serde_json::from_str(json)
    }
}
