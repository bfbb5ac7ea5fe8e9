//! Operators: the steps of a pipeline, which turn the rows of an epoch into output rows of that epoch.
//!
//! Operators are plain state machines. They do no I/O, read no clock, and do not know how many workers there are, so a test drives them
//! from a `Vec` and a crash can be replayed. What an operator emits for an epoch does not depend on the order of the rows in it.

mod custom;
mod defaults;

pub use custom::CustomOperator;
#[doc(hidden)]
pub use defaults::if_implemented;

use highwater_core::batch::Batch;
use highwater_core::batch::selected::Selected;
use highwater_core::error::{Error, Result};
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Micros, Watermark};

/// A step that runs on one worker, over that worker's share of the keys.
pub trait Operator: Send {
    /// Processes one batch of the open epoch.
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()>;

    /// As [`Operator::on_batch`], for operators that need not copy all of their rows out of an exchanged batch.
    #[doc(hidden)]
    fn on_selected(&mut self, rows: Selected, out: &mut Output) -> Result<()> {
        self.on_batch(rows.into_batch()?, out)
    }

    /// Called before `on_epoch` with the epoch's processing time, which its sources have recorded.
    fn on_clock(&mut self, _now: Micros) {}

    /// Called when an epoch is complete, with the watermark at its end. Epochs come in order, each once.
    fn on_epoch(&mut self, _epoch: Epoch, _mark: Watermark, _out: &mut Output) -> Result<()> {
        Ok(())
    }

    /// The number of late rows since the last call: those whose windows had all closed.
    fn take_late_rows(&mut self) -> u64 {
        0
    }

    /// Starts recording changes for [`Operator::delta`]. Called before the first batch if the pipeline has checkpoints.
    fn track(&mut self) {}

    /// Returns the changes of the state since the last call, or since the operator began. All deltas together are its state, except for the
    /// watermark. Called between two epochs. An operator that keeps nothing from one epoch to the next returns an empty delta.
    fn delta(&mut self) -> Result<Delta> {
        defaults::note_call();
        Ok(Delta::default())
    }

    /// Restores a delta, or the rows of its tables whose keys this worker owns. Called before the first batch, with the deltas in their
    /// order. The default refuses a delta that has tables.
    fn restore(&mut self, saved: Delta) -> Result<()> {
        defaults::note_call();
        if saved.is_empty() {
            return Ok(());
        }
        Err(Error::invalid("the checkpoint has state of the operator, but it does not implement `restore`")
            .help("implement `Operator::restore`"))
    }

    /// Ends the restore, with the watermark at the end of the last restored epoch. Windows that it has closed are removed.
    fn restored(&mut self, _mark: Watermark) -> Result<()> {
        Ok(())
    }

    /// Emits all restored rows again, as of before the first epoch, for steps that rebuild their state from their input. Called once, after
    /// [`Operator::restored`], by the runtime.
    fn replay_restored(&mut self, _out: &mut Output) -> Result<()> {
        Ok(())
    }

    /// Returns a snapshot: the whole state as one delta. Called once, after [`Operator::restored`]; the operator is not used afterwards. On
    /// built-in operators whose state can be spilled it is also called between two epochs.
    ///
    /// The default fails. Checkpoints then keep all deltas of the operator instead of a snapshot.
    fn snapshot(&mut self) -> Result<Delta> {
        defaults::note_call();
        Err(Error::invalid("the operator does not implement `snapshot`"))
    }

    /// The rows that `keys` had at the end of the last complete epoch, of an operator that keeps one for each key; none if they had none.
    #[doc(hidden)]
    fn rows_of_keys(&self, _keys: &Batch) -> Result<Option<Batch>> {
        Ok(None)
    }

    /// Emits, as additions, all results that it has emitted and not retracted, if its state has them. Called after [`Operator::restored`].
    #[doc(hidden)]
    fn emit_results(&mut self, _out: &mut Output) -> Result<()> {
        Ok(())
    }

    /// Approximate size of the state in memory, in bytes, for metrics and for the error at the memory limit.
    fn state_bytes(&self) -> usize {
        0
    }
}

/// A step with several inputs, which may emit an epoch's output in portions.
///
/// The rules for an [`Operator`] hold here, too. [`OneInput`] adapts any operator.
pub trait MultiInputOperator: Send {
    /// Processes one batch of the open epoch from input `port`.
    fn on_batch(&mut self, port: usize, batch: Batch, out: &mut Output) -> Result<()>;

    /// As [`Operator::on_selected`].
    #[doc(hidden)]
    fn on_selected(&mut self, port: usize, rows: Selected, out: &mut Output) -> Result<()> {
        self.on_batch(port, rows.into_batch()?, out)
    }

    /// A hint that input `port` has no more rows, in this run or a later one. The output of an epoch must not depend on it.
    #[doc(hidden)]
    fn on_input_end(&mut self, _port: usize) -> Result<()> {
        Ok(())
    }

    /// Called before `on_epoch` with the epoch's processing time, which its sources have recorded.
    fn on_clock(&mut self, _now: Micros) {}

    /// Called when an epoch is complete, with the watermark at its end. Epochs come in order, each once.
    fn on_epoch(&mut self, epoch: Epoch, mark: Watermark, out: &mut Output) -> Result<()>;

    /// Emits the next portion of the complete epoch's output; false once there is no more. Called after `on_epoch` and before the next
    /// batch.
    fn emit_next(&mut self, _out: &mut Output) -> Result<bool> {
        Ok(false)
    }

    /// The number of late rows since the last call: those whose windows had all closed.
    fn take_late_rows(&mut self) -> u64 {
        0
    }

    /// As [`Operator::track`].
    fn track(&mut self);

    /// As [`Operator::delta`]; called when all output of an epoch is emitted.
    fn delta(&mut self) -> Result<Delta>;

    /// Size in bytes of the part of the next delta that can be written before a checkpoint. If it is above 0, [`Self::delta`] may be
    /// called at any time, and the pieces are concatenated. 0 for operators whose deltas are taken at checkpoints only.
    fn waiting_bytes(&self) -> usize {
        0
    }

    /// As [`Operator::restore`].
    fn restore(&mut self, saved: Delta) -> Result<()>;

    /// As [`Operator::restored`].
    fn restored(&mut self, _mark: Watermark) -> Result<()> {
        Ok(())
    }

    /// As [`Operator::replay_restored`].
    fn replay_restored(&mut self, _out: &mut Output) -> Result<()> {
        Ok(())
    }

    /// As [`Operator::snapshot`].
    fn snapshot(&mut self) -> Result<Delta>;

    /// As [`Operator::rows_of_keys`].
    #[doc(hidden)]
    fn rows_of_keys(&self, _keys: &Batch) -> Result<Option<Batch>> {
        Ok(None)
    }

    /// As [`Operator::emit_results`].
    #[doc(hidden)]
    fn emit_results(&mut self, _out: &mut Output) -> Result<()> {
        Ok(())
    }

    /// As [`Operator::state_bytes`].
    fn state_bytes(&self) -> usize {
        0
    }
}

/// Makes an [`Operator`] a [`MultiInputOperator`] with one input.
pub struct OneInput(pub Box<dyn Operator>);

impl MultiInputOperator for OneInput {
    fn on_batch(&mut self, _: usize, batch: Batch, out: &mut Output) -> Result<()> {
        self.0.on_batch(batch, out)
    }

    fn on_selected(&mut self, _: usize, rows: Selected, out: &mut Output) -> Result<()> {
        self.0.on_selected(rows, out)
    }

    fn on_clock(&mut self, now: Micros) {
        self.0.on_clock(now);
    }

    fn on_epoch(&mut self, epoch: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        self.0.on_epoch(epoch, mark, out)
    }

    fn take_late_rows(&mut self) -> u64 {
        self.0.take_late_rows()
    }

    fn track(&mut self) {
        self.0.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        self.0.delta()
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        self.0.restore(saved)
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.0.restored(mark)
    }

    fn replay_restored(&mut self, out: &mut Output) -> Result<()> {
        self.0.replay_restored(out)
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.0.snapshot()
    }

    fn rows_of_keys(&self, keys: &Batch) -> Result<Option<Batch>> {
        self.0.rows_of_keys(keys)
    }

    fn emit_results(&mut self, out: &mut Output) -> Result<()> {
        self.0.emit_results(out)
    }

    fn state_bytes(&self) -> usize {
        self.0.state_bytes()
    }
}

/// Collects an operator's output rows, which belong to the epoch that is open or being completed.
#[derive(Debug, Default)]
pub struct Output(Vec<Batch>);

impl Output {
    /// Adds a batch; an empty one is dropped.
    pub fn push(&mut self, batch: Batch) {
        if batch.num_rows() > 0 {
            self.0.push(batch);
        }
    }

    /// The batches that have not been taken.
    pub fn batches(&self) -> &[Batch] {
        &self.0
    }

    /// Takes all batches, in order.
    pub fn drain(&mut self) -> std::vec::Drain<'_, Batch> {
        self.0.drain(..)
    }
}
