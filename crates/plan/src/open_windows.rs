//! The steps that update the results of open windows, for `EMIT CHANGES`.

use crate::{Action, Emit, PresentEpochs, Step};
use highwater_core::time::Micros;

/// The parameters of [`Action::DropClosed`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropClosedStep {
    /// The columns with one bound of each row's window. A join has one for each side, of which one may be NULL.
    pub bounds: Vec<usize>,
    /// A window closes when the watermark is so many microseconds past that bound.
    pub closes_after: Micros,
}

impl Step {
    /// True for a GROUP BY that updates the results of its windows until they close.
    pub fn updates_open_windows(&self) -> bool {
        self.emit == Emit::Updating && matches!(&self.action, Action::Aggregate(spec) if spec.windowed())
    }

    /// True if its state has its output for the open windows, but not for the closed ones.
    pub fn keeps_only_open_windows(&self) -> bool {
        self.updates_open_windows()
            || matches!(&self.action, Action::CollectionInput(spec) if spec.presence == PresentEpochs::WhileOpen)
    }
}
