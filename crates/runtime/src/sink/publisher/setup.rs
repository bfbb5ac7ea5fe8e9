//! What all publishers of a worker share.

use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::metrics::account::Arrivals;
use crate::state::step_checkpoint::SharedOutbox;
use highwater_connector::Delivery;
use highwater_plan::StepId;
use highwater_start::inheritance::Inheritance;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// The things from which the publishers of a worker are built.
pub struct Setup {
    pub local: Local,
    pub checkpoints: Arc<Checkpoints>,
    /// The outbox of each exactly-once sink of which the worker has a shard.
    pub outboxes: BTreeMap<StepId, SharedOutbox>,
    inheritance: OnceCell<Rc<Inheritance>>,
}

impl Setup {
    pub fn new(local: &Local, checkpoints: &Arc<Checkpoints>, outboxes: BTreeMap<StepId, SharedOutbox>) -> Rc<Self> {
        let checkpoints = Arc::clone(checkpoints);
        let setup = Setup { local: local.clone(), checkpoints, outboxes, inheritance: OnceCell::new() };
        setup.set_accounts_incomplete(true);
        Rc::new(setup)
    }

    fn set_accounts_incomplete(&self, is_incomplete: bool) {
        let staged = self.local.plan.sinks().filter(|(_, sink)| sink.delivery == Delivery::ExactlyOnce);
        staged.for_each(|(id, _)| self.local.counters(id).account().is_incomplete = is_incomplete);
    }

    /// `None` in a follower, until it takes over. The first answer also enters the inherited rows into this worker's accounts.
    pub fn inheritance(&self) -> Option<&Inheritance> {
        if self.inheritance.get().is_none() {
            let Local { mode, plan, worker, context, .. } = &self.local;
            let inheritance = mode.inheritance(context.workers)?;
            let ids = BTreeMap::from_iter(plan.sinks().map(|(id, _)| (&plan.steps[id].name, id)));
            for rows in inheritance.waiting.iter().filter(|rows| rows.shard as usize % context.workers == *worker) {
                let arrivals = Arrivals { rows: rows.rows, since: rows.since };
                ids.get(&rows.step).inspect(|id| self.local.counters(**id).account().insert(rows.epoch, arrivals));
            }
            self.set_accounts_incomplete(false);
            _ = self.inheritance.set(inheritance);
        }
        self.inheritance.get().map(Rc::as_ref)
    }
}
