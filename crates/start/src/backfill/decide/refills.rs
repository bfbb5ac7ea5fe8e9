//! Decides for the sinks whose targets are to have exactly the rows of their queries: those that `--refill` names, and the copies that a
//! mirror fills again (ADR 76).

use super::Decider;
use crate::backfill::roles::Correction;
use crate::backfill::sink_keys::can_replace_contents;
use crate::backfill::supply::{Gone, Supplies, Supply};
use crate::backfill::verdict::{Caveat, Fill, RefillAdvice, Refusal};
use highwater_core::error::{Error, Result, nearest};
use highwater_plan::{Action, SinkStep, StepId};

impl Decider<'_> {
    /// True if `--refill` names step `id`.
    pub(super) fn is_refilled(&self, id: StepId) -> bool {
        matches!(&self.plan.steps[id].action, Action::Sink(sink) if self.refills.asked.contains(&sink.table))
    }

    /// True if the user has asked for the results of a fresh run in step `id`, or in a sink behind it.
    pub(super) fn is_told_to_recompute(&self, id: StepId) -> bool {
        self.options.recompute
            || (!self.refills.asked.is_empty() && self.outputs_of(id).any(|output| self.is_refilled(output)))
    }

    /// Refuses the names that are not those of keyed sinks.
    pub(super) fn check_refills(&mut self) {
        let tables = || self.plan.sinks().map(|(_, sink)| sink.table.as_str());
        for name in &self.refills.asked {
            let (reason, advice) = match self.plan.sinks().find(|(_, sink)| sink.table == *name) {
                Some((_, sink)) if sink.replaces_by_key() => continue,
                Some((_, sink)) => {
                    ("it does not replace its rows by a PRIMARY KEY", RefillAdvice::of(sink).to_string())
                }
                None => match nearest(name, tables()) {
                    Some(near) => ("the pipeline has no such sink", format!("did you mean '{near}'?")),
                    None => ("the pipeline has no such sink", "name a table that an INSERT INTO writes".to_owned()),
                },
            };
            self.decision.refusals.push(cannot_refill(name, reason).help(advice));
        }
    }

    /// Decides for the keyed `sink` of step `id`, which `--refill` names.
    pub(super) fn refill(&mut self, id: StepId, sink: &SinkStep) -> Result<()> {
        let supplies = self.suppliers.of_inputs(id)?;
        if let Some(gone) = self.missing_rows(&supplies) {
            self.refuse(id, Refusal::RefillLacksRows(gone));
            return Ok(());
        }

        if can_replace_contents(sink) {
            self.decision.backfill.corrected.insert(id, Correction::All);
            self.fill(id, &supplies, Fill::Replace);
            return Ok(());
        }
        let correction = self.correction(id, sink);
        if correction.is_none() {
            self.decision.caveats.insert(id, Caveat::UnknownKeys);
        }
        self.write_again(id, &supplies, correction);
        Ok(())
    }

    /// The reason why `supplies` would not give all rows that the target should have.
    fn missing_rows(&self, supplies: &Supplies) -> Option<Gone> {
        let is_lossy = |supply: &Supply| matches!(supply, Supply::Reread { loss: Some(_), .. });
        let lossy = supplies.by_step.iter().find(|(_, supply)| is_lossy(supply) && !self.options.accept_gap);
        let compacted = |(source, _): (&StepId, _)| Gone {
            reason: format!("compaction may have removed some from {}", self.captions[*source]),
            is_gap: true,
        };
        supplies.gone().cloned().or_else(|| lossy.map(compacted))
    }

    /// Lets the copies that a mirror fills again keep their rows until the snapshot is complete.
    pub(super) fn replace_copies(&mut self) {
        let copies = self.plan.sinks().filter(|(_, sink)| self.refills.copies.contains(&sink.table));
        self.decision.backfill.corrected.extend(copies.map(|(id, _)| (id, Correction::All)));
    }
}

/// The error for a `table` that `--refill` names in vain.
pub(crate) fn cannot_refill(table: &str, reason: &str) -> Error {
    Error::invalid(format!("table \"{table}\" cannot be refilled: {reason}"))
}
