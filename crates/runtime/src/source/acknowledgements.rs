//! Keeps the [acknowledgements](highwater_connector::Split::acknowledgement) of a worker's splits until their rows are
//! durable. They outlive the source operator, which has ended before the last checkpoint is committed.

use highwater_connector::Acknowledgement;
use highwater_core::access;
use highwater_core::time::Epoch;
use std::cell::RefCell;

/// Acknowledgements with their epochs; those of one split are in order.
#[derive(Default)]
pub struct Acknowledgements(RefCell<Vec<(Epoch, Acknowledgement)>>);

impl Acknowledgements {
    /// Keeps the acknowledgement of a split's rows up to the end of `epoch`. A run that only looks at its tables drops it.
    pub fn add(&self, epoch: Epoch, acknowledgement: Option<Acknowledgement>) {
        let acknowledgement = acknowledgement.filter(|_| access::may_acknowledge());
        self.0.borrow_mut().extend(acknowledgement.map(|acknowledgement| (epoch, acknowledgement)));
    }

    /// Runs the acknowledgements of the epochs that are durable.
    pub fn run(&self, is_safe: impl Fn(Epoch) -> bool) {
        self.0.borrow_mut().extract_if(.., |(epoch, _)| is_safe(*epoch)).for_each(|(_, acknowledge)| acknowledge());
    }
}
