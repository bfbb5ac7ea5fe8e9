//! The side of a publisher that does I/O, on a thread that may wait.

use super::ledger::Ledger;
use super::machine::{Failure, Job, Progress, Task};
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_core::time::Epoch;

/// The result of an attempt. A success may come with a notice for the next operator.
pub type Outcome<Notice> = Result<(Progress, Option<Notice>), Failure>;

/// Writes to the target of one kind of sink, through its connector.
pub trait Target: Send {
    /// A piece of work.
    type Piece: Send;
    /// A message to the operator after the publisher.
    type Notice: Send + Clone;

    /// Makes one attempt at `task`. After a failure the next attempt gets the same `piece`, in which this one may note how far it has
    /// come. Whenever it opens the target, it has to [check the markers](Ledger::check_markers).
    fn attempt(&mut self, task: Task, piece: Option<&mut Self::Piece>, ledger: &mut Ledger) -> Outcome<Self::Notice>;

    /// Calls `read` with the records of checkpoint `epoch` of the ledger's `shard`, after an attempt with `piece` has refused some of them.
    fn read_refused<T>(
        &self,
        _piece: Option<&Self::Piece>,
        _shard_and_epoch: (usize, Epoch),
        _ledger: &Ledger,
        read: impl FnOnce(&mut dyn Iterator<Item = Result<Batch>>) -> T,
    ) -> T {
        read(&mut std::iter::empty())
    }
}

/// Returns a function that attempts the machine's jobs at `target`.
pub fn attempts<T: Target>(
    mut target: T,
    mut ledger: Ledger,
) -> impl FnMut(Job<T::Piece>) -> Outcome<T::Notice> + Send {
    let mut unfinished = None;
    move |Job { task, piece, leave_out }| {
        ledger.committed = ledger.committed.max(task.committed);
        let mut piece = piece.or(unfinished.take());
        let recorded = leave_out.map_or(Ok(()), |refusal| {
            for (shard, refused) in refusal.records.iter().filter(|(shard, _)| ledger.has_dead_letters(*shard)) {
                let keep = |records: &mut dyn Iterator<Item = _>| {
                    ledger.keep_skipped(*shard, refused, &refusal.error, records)
                };
                target.read_refused(piece.as_ref(), (*shard, refused.epoch), &ledger, keep)?;
            }
            ledger.leave_out(*refusal)
        });
        let outcome = recorded.map_err(Failure::from).and_then(|()| target.attempt(task, piece.as_mut(), &mut ledger));
        match outcome {
            Ok((progress, notice)) => Ok((ledger.with_findings(progress), notice)),
            Err(failure) => {
                unfinished = piece;
                Err(ledger.explain(failure))
            }
        }
    }
}
