//! The publisher on worker 0 that gathers the committables of a cut, commits them, and has the table maintained.

use super::write::{Backlog, Writer};
use super::{Cuts, Files, Notice, required, restart_if_fenced};
use crate::sink::publisher::driver::Adapter;
use crate::sink::publisher::ledger::Ledger;
use crate::sink::publisher::machine::{Progress, Remainder, Task};
use crate::sink::publisher::target::{Outcome, Target};
use crate::state::step_checkpoint::Staged;
use highwater_checkpoint::object::ObjectRef;
use highwater_connector::commits::{Committable, Committer, maintenance_interval};
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

pub(super) struct CommitAdapter {
    cuts: Rc<RefCell<Cuts>>,
    /// For each shard, the last checkpoint that it has written.
    written: Vec<Option<Epoch>>,
    /// The answers to the current cut.
    prepared: Vec<Option<Committable>>,
    /// True from when the target gets a cut until it has maintained the table after it.
    is_in_cut: bool,
    delivered: Option<Epoch>,
}

impl CommitAdapter {
    pub fn new(cuts: Rc<RefCell<Cuts>>, shards: usize) -> Self {
        CommitAdapter { cuts, written: vec![None; shards], prepared: Vec::new(), is_in_cut: false, delivered: None }
    }
}

impl Adapter for CommitAdapter {
    type Message = Notice;
    type Target = CommitTarget;
    const NAME: &str = "commit table";
    const IS_SHARED: bool = true;

    fn on_message(&mut self, Notice { shard, epoch, files }: Notice) -> Option<Epoch> {
        let full_shards = &mut self.cuts.borrow_mut().full_shards;
        match files {
            Files::None | Files::Open => {}
            Files::Full => drop(full_shards.insert(shard)),
            Files::Prepared(committable) => {
                full_shards.remove(&shard);
                self.prepared.push(committable);
            }
        }
        // So a checkpoint is delivered once all shards have written it and, if it is a cut, the table has committed it.
        self.written[shard] = epoch;
        self.written.iter().copied().min().flatten()
    }

    fn next_piece(&mut self) -> Option<Vec<Committable>> {
        if self.prepared.len() < self.written.len() {
            return None;
        }
        self.is_in_cut = true;
        Some(self.prepared.drain(..).flatten().collect())
    }

    fn on_success(&mut self, progress: &Progress, _: Option<&()>) {
        self.delivered = progress.delivered;
        let mut cuts = self.cuts.borrow_mut();
        if !cuts.has_resumed {
            cuts.markers = Some(progress.published.clone());
        }
        if self.is_in_cut && progress.remainder == Remainder::None {
            self.is_in_cut = false;
            cuts.is_committing = false;
        }
    }

    fn first_untaken(&self) -> Option<Epoch> {
        Some(self.delivered.map_or(0, |epoch| epoch + 1))
    }

    /// History also expires while nothing is committed.
    fn check_interval(&self) -> Option<Duration> {
        Some(maintenance_interval(self.cuts.borrow().interval))
    }
}

/// The connector's committer. It is kept after a failure, because only it can repeat a commit whose outcome is unknown.
#[derive(Default)]
pub(super) struct CommitTarget {
    committer: Option<Box<dyn Committer>>,
    /// Maintenance follows each commit, but as a task of its own, so that checkpoints can drop the committed records meanwhile.
    is_maintenance_due: bool,
}

impl Target for CommitTarget {
    type Piece = Vec<Committable>;
    type Notice = ();

    fn attempt(&mut self, task: Task, cut: Option<&mut Vec<Committable>>, ledger: &mut Ledger) -> Outcome<()> {
        let committer = match &mut self.committer {
            Some(committer) => committer,
            None => self.committer.insert(open(ledger).map_err(restart_if_fenced)?),
        };

        let maintains = cut.is_none() && (self.is_maintenance_due || (task.checks_target && task.end.is_none()));
        if maintains && let Err(error) = committer.maintain() {
            warn!(table = ledger.sink(0).table, %error, "cannot maintain the table now");
        }
        if let Some(committables) = cut.as_deref().filter(|committables| !committables.is_empty()) {
            committer.commit(committables).map_err(restart_if_fenced)?;
        }
        self.is_maintenance_due = cut.is_some();

        ledger.published = markers(committer.as_ref(), ledger);
        let remainder = if self.is_maintenance_due { Remainder::Ready } else { Remainder::None };
        // All shards commit up to the same checkpoint, but only those with records move their markers.
        let visible = ledger.published.iter().copied().max().flatten();
        ledger.detect_other_copies(|| committer.other_markers())?;
        Ok((Progress { remainder, visible, has_checked: maintains, ..ledger.progress(task.committed) }, None))
    }
}

/// Publishes the records that an earlier generation has left in these objects. Each attempt writes all their files again.
pub struct LeftoverTarget<'a>(pub &'a [ObjectRef]);

impl Target for LeftoverTarget<'_> {
    type Piece = ();
    type Notice = ();

    fn attempt(&mut self, _: Task, _: Option<&mut ()>, ledger: &mut Ledger) -> Outcome<()> {
        let mut committer = open(ledger)?;
        let mut committables = Vec::new();
        for shard in 0..ledger.names.len() {
            let staged = Staged::of_shard(self.0, &[], ledger.step(shard), shard);
            let mut writer = Writer::default();
            writer.write(&mut Backlog::of(staged, committer.published(shard)), shard, ledger)?;
            committables.extend(writer.prepare(shard)?);
        }
        if !committables.is_empty() {
            committer.commit(&committables)?;
        }
        Ok((Progress::default(), None))
    }
}

fn open(ledger: &mut Ledger) -> Result<Box<dyn Committer>> {
    let committer = required(ledger)?.committer(&ledger.names, &ledger.context)?;
    ledger.check_markers(&markers(committer.as_ref(), ledger), |_| false)?;
    Ok(committer)
}

fn markers(committer: &dyn Committer, ledger: &Ledger) -> Vec<Option<Epoch>> {
    (0..ledger.names.len()).map(|shard| committer.published(shard)).collect()
}
