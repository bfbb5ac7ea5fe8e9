//! Brings the deletions of keys that a pipeline has never read to the [copies](UnknownDeletions) of their table, and to no other reader.

use super::Dataflow;
use crate::collections::edge::drop_replayed;
use crate::epochs::output_port::OutputPort;
use crate::exchange::Packet;
use crate::steps::{Rows, Site, epoch_of, stateless};
use arrow::array::{ArrayRef, Int64Array, new_null_array};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, batch_of, blank_column, from_arrow, with_types};
use highwater_core::error::Result;
use highwater_plan::copies::{UnknownDeletions, forwards_deletions};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Action, StepId};
use std::sync::Arc;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::Concatenate;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

impl<'scope> Dataflow<'scope, '_> {
    /// The changelog in the `output` of step `id`. The deleted keys in it are kept for [`Dataflow::with_unknown_deletions`].
    pub(super) fn without_unknown_deletions(&mut self, id: StepId, output: Rows<'scope>) -> Result<Rows<'scope>> {
        let step = &self.plan.steps[id];
        let key = match &step.action {
            Action::Upsert { key, .. } if forwards_deletions(self.plan, id) => key,
            _ => return Ok(output),
        };
        let [changes, keys] = split_by_width(output, key.len());
        // as those of the source, which may be NULL where the table's may not
        let columns = self.plan.steps[step.inputs[0].from].schema.project(key).map_err(from_arrow)?;
        self.deletions.unknown.insert(id, (keys, Arc::new(columns)));
        Ok(changes)
    }

    /// The input `rows` of step `id`, and the deletions of unknown keys if it nets the changes of a copy.
    pub(super) fn with_unknown_deletions(&self, id: StepId, rows: Rows<'scope>) -> Rows<'scope> {
        let Some(copy) = UnknownDeletions::of(self.plan, id) else { return rows };
        let Some((mut keys, columns)) = self.deletions.unknown.get(&copy.table).cloned() else { return rows };
        let backfill = self.local.backfill();
        if backfill.emits(copy.table) && !backfill.takers.contains(&id) {
            keys = drop_replayed(keys, self.local.first_epoch());
        }
        let site = self.uncounted_site(id);
        let deletions = DeletionsOfKeys { copy, schema: Arc::clone(&site.input) };
        self.scope.concatenate([rows, stateless(keys, Site { input: columns, ..site }, deletions)])
    }
}

/// The batches of `rows` that have more than `width` columns, and the others.
fn split_by_width(rows: Rows<'_>, width: usize) -> [Rows<'_>; 2] {
    let mut builder = OperatorBuilder::new("unknown deletions".into(), rows.scope());
    let mut batches = builder.new_input(rows, Pipeline);
    let (wide, wide_rows) = OutputPort::new(&mut builder);
    let (narrow, narrow_rows) = OutputPort::new(&mut builder);
    let mut outputs = [wide, narrow];
    builder.build(move |_| {
        move |_| {
            batches.for_each(|message, packet| {
                let port = usize::from(matches!(packet, Packet::Rows(rows) if rows.num_columns() == width));
                outputs[port].send(&message.delayed(&epoch_of(&message), port), [std::mem::take(packet)]);
            });
        }
    });
    [wide_rows, narrow_rows]
}

/// Turns keys of a table into deletions from its copy.
struct DeletionsOfKeys {
    copy: UnknownDeletions,
    /// The columns of the copy, and the weight.
    schema: SchemaRef,
}

impl Operator for DeletionsOfKeys {
    fn on_batch(&mut self, keys: Batch, out: &mut Output) -> Result<()> {
        let (count, weight) = (keys.num_rows(), self.schema.fields().len() - 1);
        let column = |column: usize| -> Result<ArrayRef> {
            let data_type = self.schema.field(column).data_type();
            match self.copy.key.iter().find(|(of, _)| *of == column) {
                Some((_, value)) => value.evaluate(&keys),
                None if column == weight => Ok(Arc::new(Int64Array::from_value(-1, count))),
                None if self.copy.required.contains(&column) => blank_column(data_type, count),
                None => Ok(new_null_array(data_type, count)),
            }
        };
        let columns = (0..=weight).map(column).collect::<Result<Vec<_>>>()?;
        out.push(batch_of(Arc::clone(&self.schema), with_types(&columns, &self.schema)?, count)?);
        Ok(())
    }
}
