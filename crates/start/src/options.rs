//! What a user or a server asks of the start of a run.

use crate::backfill::BackfillOptions;
use crate::repairs::Repairs;
use crate::suspect::Suspect;
use highwater_checkpoint::log::{Order, Starter};
use highwater_connector::Releaser;
use highwater_core::time::{Epoch, Rewind};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The checkpoint that a run begins from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum StartFrom {
    /// The newest checkpoint of its store, or the beginning of the input if there is none.
    #[default]
    Latest,
    /// A savepoint: its name in the store, or a directory or URL.
    Savepoint(String),
    /// An earlier checkpoint, chosen by a user.
    Checkpoint(Epoch),
    /// No checkpoint: the input is read again, with empty state, into the same tables.
    Input(Rewind),
}

/// User options for the start of a run.
#[derive(Debug, Clone, Default)]
pub struct StartOptions {
    /// The checkpoint to begin from.
    pub from: StartFrom,
    /// Keeps the newest checkpoint as a savepoint before anything is read. A server asks for that; any other run does so at each change.
    pub save_first: bool,
    /// Allows dropping state that neither other state nor a snapshot can give again.
    pub drop_state: bool,
    /// Allows continuing although input that was not read yet is gone.
    pub accept_gap: bool,
    /// No source is read again for new steps, and no changed query is recomputed.
    pub from_now: bool,
    /// Recomputes all steps that hold rows of a former query, also those that cannot be repeated exactly, and corrects their sinks.
    pub recompute: bool,
    /// The keyed sinks, by their names in SQL, whose targets are replaced by all rows of their queries.
    pub refill: BTreeSet<String>,
    /// The start is a rollback, and goes on even if some results cannot be corrected. It needs [`StartFrom::Latest`].
    pub undo: bool,
    /// Allows leaving out committed records that the sink's target refuses permanently.
    pub skip_refused: bool,
    /// Allows a first start although its targets have rows that the pipeline has written from another store.
    pub write_again: bool,
    /// True if the user has not named the store, and so may have left it for another without knowing.
    pub has_default_store: bool,
    /// The records to skip and the watermarks to reset.
    pub repairs: Repairs,
    /// The rows after which earlier generations died. If set, sources read row by row.
    pub isolate: Option<Suspect>,
    /// The process that starts the run, for the pipeline's log.
    pub starter: Option<Starter>,
    /// The initiator of the start: a server, with the number of its attempt, or a user.
    pub order: Order,
    /// Release the reservations of removed tables where no source of the plan can.
    pub releasers: Vec<Arc<dyn Releaser>>,
}

impl StartOptions {
    /// Those that decide about backfills.
    pub fn backfill(&self) -> BackfillOptions {
        let StartOptions { from_now, recompute, accept_gap, drop_state, .. } = *self;
        BackfillOptions { from_now, recompute, accept_gap, drop_state }
    }
}

impl From<BackfillOptions> for StartOptions {
    fn from(BackfillOptions { from_now, recompute, accept_gap, drop_state }: BackfillOptions) -> Self {
        StartOptions { from_now, recompute, accept_gap, drop_state, ..StartOptions::default() }
    }
}
