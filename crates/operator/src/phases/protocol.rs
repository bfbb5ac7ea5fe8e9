//! What the two phases of a step send each other, and what each kind of step has to define for that.

use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::Watermark;
use highwater_plan::Route;
use highwater_plan::operator::{MultiInputOperator, Output};

/// Batches for the first phase, each with the worker that gets it.
pub type Shares = Vec<(usize, Batch)>;

/// The division of a step's work. The first phase has an input for each input of the step, and a further one if it takes restored state.
pub trait Phases {
    /// The columns of each input of the first phase, and the way in which its rows get there.
    fn inputs(&self) -> Vec<(SchemaRef, Spread)>;

    /// The channels out of the first phase with their columns, in the order of [`Channel`].
    fn channels(&self) -> Vec<(Channel, SchemaRef)>;

    /// The route of the channels that lead to the second phase.
    fn route(&self) -> Route;

    /// Divides `rows` of the step's input `port` between the phases.
    fn divide(&self, port: usize, rows: Batch) -> Result<Divided>;

    /// The operator of the first phase, without state.
    fn first_operator(&self) -> Result<Box<dyn MultiInputOperator>>;

    /// Sends `results` of the first phase's operator.
    fn send_results(&self, results: Batch, out: &mut Channels) -> Result<()>;

    /// Sends the state of the first phase's operator, which is not used afterwards.
    fn hand_back(&self, first: &mut dyn MultiInputOperator, out: &mut Channels) -> Result<()>;

    /// Sends a `share` that has come to input `port` of a recalled first phase.
    fn pass_on(&self, port: usize, share: Batch, out: &mut Channels) -> Result<()>;

    /// None for a step whose state follows from its input, and is in no checkpoint.
    fn stored(&self) -> Option<&dyn StoredPhases>;
}

/// The further parts of a step whose state is in checkpoints.
pub trait StoredPhases {
    /// Makes the second phase of the `restored` operator, and returns it with the shares of each worker's first phase. After the step's
    /// inputs it has one for each [`Channel`] from `Unsaved` to `Counts`.
    fn second_phase(&self, restored: Restored) -> Result<(Box<dyn MultiInputOperator>, Shares)>;

    /// Gives the first phase's operator its `shares` of the restored state, whose watermark is `mark`.
    fn restore_first(&self, first: &mut dyn MultiInputOperator, shares: Vec<Batch>, mark: Watermark) -> Result<()>;

    /// Sends the changes of the first phase's state since the last call.
    fn send_unsaved(&self, first: &mut dyn MultiInputOperator, out: &mut Channels) -> Result<()>;
}

/// A step's operator before its first epoch.
pub struct Restored {
    /// The operator, with its restored state.
    pub operator: Box<dyn MultiInputOperator>,
    /// True if checkpoints take its deltas.
    pub is_tracked: bool,
    /// Its watermark.
    pub mark: Watermark,
}

impl Restored {
    /// Frees the operator, and returns `successor` with this `state`.
    pub(super) fn replace(
        self,
        successor: impl MultiInputOperator + 'static,
        state: Delta,
    ) -> Result<Box<dyn MultiInputOperator>> {
        drop(self.operator);
        let mut successor = Box::new(successor);
        if self.is_tracked {
            successor.track();
        }
        successor.restore(state)?;
        successor.restored(self.mark)?;
        Ok(successor)
    }
}

/// The way in which rows reach the first phase.
pub enum Spread {
    /// They take this route.
    Routed(Route),
    /// Each share goes to the worker for which it was made.
    Addressed,
}

/// A batch of a step's input, divided between the phases.
pub struct Divided {
    /// The parts for the first phase, each with its worker if the input is [`Spread::Addressed`].
    pub shares: Shares,
    /// The part that goes straight to the second phase.
    pub rest: Option<Batch>,
}

/// The kinds of output of a first phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channel {
    /// Rows for the step's first input.
    Rows,
    /// State for the next delta of the second phase, which does not otherwise use it.
    Unsaved,
    /// State or rows with which the second phase continues. Deltas have them already, or get them as `Unsaved`.
    Recalled,
    /// The numbers of distinct values in the windows that close.
    Counts,
    /// Finished results of the step.
    Results,
}

/// The output of a first phase in one epoch.
#[derive(Default)]
pub struct Channels([Output; 5]);

impl Channels {
    /// The batches of `channel`.
    pub fn of(&mut self, channel: Channel) -> &mut Output {
        &mut self.0[channel as usize]
    }
}
