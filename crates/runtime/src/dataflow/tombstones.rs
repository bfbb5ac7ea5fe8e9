//! Brings the [tombstones](highwater_plan::Plan::emits_tombstones) of a table to its temporal joins, and to no other reader.

use super::Dataflow;
use crate::operators::edge_schema;
use crate::steps::{Rows, Site, stateless};
use highwater_core::batch::changes::weights;
use highwater_core::batch::{Batch, select_rows};
use highwater_core::error::Result;
use highwater_plan::StepId;
use highwater_plan::operator::{Operator, Output};

impl<'scope> Dataflow<'scope, '_> {
    /// The changelog in the `output` of step `id`. All of it is kept for [`Dataflow::output_for`].
    pub(super) fn without_tombstones(&mut self, id: StepId, output: Rows<'scope>) -> Rows<'scope> {
        if !self.plan.emits_tombstones(id) {
            return output;
        }
        self.deletions.with_tombstones.insert(id, output.clone());
        stateless(output, Site { input: edge_schema(self.plan, id), ..self.uncounted_site(id) }, DropTombstones)
    }

    /// The output of the step that input `n` of step `id` reads.
    pub(super) fn output_for(&self, id: StepId, n: usize) -> Rows<'scope> {
        let from = self.plan.steps[id].inputs[n].from;
        let whole = self.deletions.with_tombstones.get(&from).filter(|_| self.plan.reads_tombstones(id, n));
        whole.cloned().unwrap_or_else(|| self.output(from))
    }
}

struct DropTombstones;

impl Operator for DropTombstones {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        let changes = (0..).zip(weights(&batch)).filter(|(_, weight)| **weight != 0).map(|(row, _)| row);
        out.push(select_rows(&batch, changes.collect())?);
        Ok(())
    }
}
