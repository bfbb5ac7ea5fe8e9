//! Progress without a shared clock: who ends epochs, and how watermarks follow from the sources' reports.

pub(crate) mod assignment;
pub(crate) mod orders;
pub(crate) mod output_port;
pub(crate) mod reports;
pub(crate) mod watermarks;

use highwater_core::time::Epoch;
use timely::dataflow::operators::InputCapability;
use timely::progress::frontier::MutableAntichain;

/// The epoch of a message.
pub(crate) fn epoch_of(capability: &InputCapability<Epoch>) -> Epoch {
    *capability.least().expect("a message that holds something has a time")
}

/// The least epoch that may still come on any input; `None` when all inputs have ended.
pub(crate) fn least(frontiers: &[MutableAntichain<Epoch>]) -> Option<Epoch> {
    frontiers.iter().filter_map(|frontier| frontier.frontier().first().copied()).min()
}
