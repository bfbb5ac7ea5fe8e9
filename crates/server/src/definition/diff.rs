//! The difference that a change of a definition makes to its tables and views, over epochs that the pipeline has recorded.
//!
//! ```text
//! old definition ─ replay ─▶ spool file ─┐
//! new definition ─ replay ───────────────┴▶ compared epoch by epoch ─▶ Diff
//! ```
//! Each definition may have included files and functions of its own, so a server replays each in a process of its own.
//! If the new one needs a snapshot of a table that both read, it takes one, and both are replayed again with it.

mod compare;
mod coverage;
mod epochs;
mod spool;

pub use spool::{compare_with_spool, write_spool};

use super::inspect::{Job, TIMEOUT, cannot_run};
use super::ordered_start::OrderedStart;
use crate::cluster::record::Name;
use crate::cluster::state::find_pipeline;
use crate::definition::stored_state::newest_checkpoint;
use crate::definition::submission::Submission;
use crate::node::Server;
use highwater_core::error::{Error, Result};
use highwater_core::private;
use highwater_core::time::Epoch;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::{IntoParams, ToSchema};

const EXAMPLES_MAX: usize = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The epochs to compare, and how much to show.
#[derive(Debug, Clone, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct DiffQuery {
    /// The checkpoint after which it begins, or `start`; else the newest epochs with up to a million records
    pub from: Option<String>,
    /// The last epoch; else that of the newest checkpoint
    pub until: Option<Epoch>,
    /// Rows to show of each kind of difference in each table
    #[param(maximum = 1000, default = 5)]
    pub examples: usize,
}

impl Default for DiffQuery {
    fn default() -> Self {
        DiffQuery { from: None, until: None, examples: 5 }
    }
}

/// The difference between the results of two definitions over the same recorded epochs
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Diff {
    /// The first epoch that was compared
    pub first: Epoch,
    /// The last one
    pub last: Epoch,
    /// Number of records in these epochs
    pub records: u64,
    /// What a reader has to know about the comparison
    pub notes: Vec<String>,
    /// The tables and views of both definitions, by name
    pub tables: Vec<TableDiff>,
}

/// The difference in one table or view
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct TableDiff {
    /// Name of the table or view
    pub name: String,
    /// True if the old definition has it
    pub in_old: bool,
    /// True if the new definition has it
    pub in_new: bool,
    /// The columns that are compared: those that both have
    pub columns: Vec<String>,
    /// Those of them that tell a changed row from another one; empty if none do
    pub key: Vec<String>,
    /// Its differences other than rows, in words: of its name, its columns, its key and its options
    pub changes: Vec<String>,
    /// True if its query has changed, but no row has passed through the change
    pub untested: bool,
    /// True if it was compared over all input that the pipeline has read, and not only over these epochs
    #[serde(default)]
    pub covers_all_input: bool,
    /// Number of rows that only the new definition gives
    pub appear: u64,
    /// Number of rows that only the old definition gives
    pub vanish: u64,
    /// Number of keys that have another row
    pub change: u64,
    /// Some of these rows
    pub examples: Vec<Example>,
}

/// A row that differs. Its values are texts, cut after 1000 characters
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Example {
    /// The row of the old definition; null if the row appears
    pub old: Option<Vec<Option<String>>>,
    /// The row of the new definition; null if the row vanishes
    pub new: Option<Vec<Option<String>>>,
}

impl Diff {
    /// True if any table differs.
    pub fn differs(&self) -> bool {
        self.tables.iter().any(TableDiff::differs)
    }
}

impl TableDiff {
    /// True unless both definitions have it alike, with the same rows.
    pub fn differs(&self) -> bool {
        self.in_old != self.in_new
            || self.untested
            || !self.changes.is_empty()
            || self.appear + self.vanish + self.change > 0
    }
}

impl Server {
    /// Compares `submission` with the present version of pipeline `name`.
    pub(crate) fn diff(&self, name: &Name, submission: &Submission, query: &DiffQuery) -> Result<Diff> {
        let options = &submission.first_start;
        if query.examples > EXAMPLES_MAX {
            return Err(Error::invalid(format!("'examples' must be at most {EXAMPLES_MAX}")));
        }
        if query.from.as_ref().is_some_and(|from| from != "start" && from.parse::<Epoch>().is_err()) {
            return Err(Error::invalid("'from' must be the epoch of a checkpoint, or `start`"));
        }
        if options.from_savepoint.is_some() || options.reprocess.is_some() {
            return Err(Error::invalid(
                "a diff begins with the state before its epochs, not at a savepoint or without state",
            )
            .help("`recompute` computes the changed steps from all input"));
        }
        if options.undo {
            return Err(Error::invalid("a diff cannot preview an undo")
                .help("a dry run shows what becomes of each view and sink"));
        }
        self.await_own_checkpoint(name)?;
        let (definition, old) = self.submitted(name, None)?;
        let new = self.draft_of_submission(submission)?.placed(name, &definition);
        let broker = definition.embedded_broker.then(|| self.embedded_broker()).transpose()?;
        let folder = private::temporary_folder().map_err(cannot_run)?;
        let spool = format!("--spool={}", folder.path().display());
        let range = [
            query.from.as_ref().map(|from| format!("--from={from}")),
            query.until.map(|until| format!("--until={until}")),
        ];
        let examples = format!("--examples={}", query.examples);
        let start = OrderedStart { first_start: options.kept()?.unwrap_or_default(), saves_first: false }.argument();
        let job = |arguments| Job { broker: broker.as_deref(), ..Job::planning(arguments) };
        let of_old: Vec<&str> =
            ["diff-old", &spool].into_iter().chain(range.iter().flatten().map(String::as_str)).collect();
        let of_new = ["diff-new", &spool, &examples, &start];
        let old = old.placed(name, &definition);
        loop {
            self.ask_child::<()>(&old, &job(&of_old))?;
            if let Some(diff) = self.ask_child(&new, &job(&of_new))? {
                return Ok(diff);
            }
        }
    }

    /// Waits a while for the first checkpoint of a version that was just submitted. Until then, the store has the state of its predecessor.
    fn await_own_checkpoint(&self, name: &Name) -> Result<()> {
        let deadline = self.clock.monotonic() + TIMEOUT / 2;
        loop {
            let checkpoint = newest_checkpoint(name, &self.version_of(name, None)?.1)?;
            let state = self.state();
            let pipeline = find_pipeline(&state, name)?;
            let is_pending = checkpoint.is_none() || pipeline.pending_upgrade(checkpoint).is_some();
            if !is_pending || !pipeline.is_due() || self.clock.monotonic() > deadline {
                return Ok(());
            }
            self.clock.sleep(POLL_INTERVAL);
        }
    }
}
