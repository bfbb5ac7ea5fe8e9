//! Decides for the sinks whose queries a migration has broken (ADR 63).
//!
//! Such a sink is an outdated one: it keeps its rows, and a log keeps their keys. So the query's return is an edit like any other, which
//! corrects the sink. That is exact only if the query's rows follow from the rows of tables.

use super::Decider;
use crate::backfill::roles::KnownKeys;
use crate::backfill::verdict::Refusal;
use crate::comparison::{Advice, Loss};
use highwater_core::error::Error;
use highwater_plan::{SinkStep, StepId};

impl Decider<'_> {
    pub(super) fn keep_idle(&mut self, id: StepId) {
        if self.is_refilled(id) {
            self.refuse(id, Refusal::RefillOfIdleSink);
        }
        if !self.is_new(id) {
            self.decision.backfill.outdated.insert(id, KnownKeys::default());
        }
    }

    /// The losses of the sinks that become idle now, and that could not be corrected later.
    pub(super) fn find_losses_of_idle_sinks(&self) -> Vec<Loss> {
        let loss = |(id, _): (StepId, _)| Loss::new(format!("the query of {}", self.captions[id]), Advice::Allow);
        self.newly_idle().filter(|(id, _)| self.cannot_return(*id)).map(loss).collect()
    }

    /// The refusal to lose the `dropped` states, if a sink becomes idle. The definition has not changed then, so the start is repeated
    /// until the table or the definition is corrected.
    pub(super) fn blame_migration(&self, dropped: &[String]) -> Option<Error> {
        let (_, sink) = self.newly_idle().max_by_key(|(id, _)| self.cannot_return(*id))?;
        let status = self.plan.set_aside.iter().rfind(|status| status.table == sink.table)?;
        let error = Error::invalid(format!(
            "a migration has broken the query of table \"{}\" ({}), and setting it aside would drop the state of {}",
            sink.table,
            status.reason,
            dropped.join(", "),
        ));
        let advice = "correct the table or the definition; --allow-dropped-state lets the other tables continue, and loses that state";
        Some(error.external().help(advice))
    }

    fn newly_idle(&self) -> impl Iterator<Item = (StepId, &SinkStep)> {
        self.plan
            .sinks()
            .filter(|(id, sink)| self.plan.idle_sinks.contains(&sink.table) && self.edited.contains_key(id))
    }

    /// True if the former query of sink `id` cannot be computed again, or its keys cannot be deleted.
    fn cannot_return(&self, id: StepId) -> bool {
        self.stored[&id].is_derived != Some(true) || self.former_keys(id).is_none()
    }
}
