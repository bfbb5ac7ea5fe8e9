//! Delivers the metronome's orders to the sources of a worker. As a stream, each order would be copied for every source.

use crate::epochs::orders::Order;
use highwater_plan::StepId;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use timely::scheduling::Activator;

/// The orders that each running source has not seen yet.
#[derive(Default)]
pub struct Inboxes(RefCell<BTreeMap<StepId, (Activator, Vec<Order>)>>);

impl Inboxes {
    /// Begins to collect the orders of `source`, each of which runs its `operator`.
    pub(super) fn open(&self, source: StepId, operator: Activator) {
        self.0.borrow_mut().insert(source, (operator, Vec::new()));
    }

    pub(super) fn close(&self, source: StepId) {
        self.0.borrow_mut().remove(&source);
    }

    /// Passes `order` to the sources that it concerns.
    pub fn deliver(&self, order: &Order) {
        let receivers = match *order {
            Order::Read { source, .. }
            | Order::Admit { source, .. }
            | Order::Forget { source, .. }
            | Order::SnapshotRead { source, .. }
            | Order::Release { source, .. } => source as StepId..=source as StepId,
            Order::Replay { ref report, .. } => report.source as StepId..=report.source as StepId,
            Order::Record { .. } => return,
            Order::Close { .. } | Order::Stop { .. } | Order::GoLive { .. } => 0..=StepId::MAX,
        };
        for (_, (operator, orders)) in self.0.borrow_mut().range_mut(receivers) {
            orders.push(order.clone());
            operator.activate();
        }
    }

    /// Moves the orders of `source` to the end of `inbox`.
    pub(super) fn take(&self, source: StepId, inbox: &mut VecDeque<Order>) {
        if let Some((_, orders)) = self.0.borrow_mut().get_mut(&source) {
            inbox.extend(orders.drain(..));
        }
    }
}
