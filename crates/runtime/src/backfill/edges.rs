//! The operators on edges that only a backfill needs.

use crate::epochs::output_port::OutputPort;
use crate::steps::{Rows, epoch_of, least};
use arrow::array::Int64Array;
use highwater_core::batch::changes::{negated, weights};
use highwater_core::batch::{Batch, batch_of, select_rows};
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_plan::operator::{Operator, Output};
use std::sync::Arc;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// The rows before epoch `first`. The stream ends there, so that the operators behind it end and free their state.
pub fn before(rows: Rows<'_>, first: Epoch) -> Rows<'_> {
    let mut builder = OperatorBuilder::new("past".into(), rows.scope());
    let (mut output, stream) = OutputPort::new(&mut builder);
    let mut batches = builder.new_input_connection(rows, Pipeline, []);
    builder.build(move |mut capabilities| {
        let mut held = capabilities.pop();
        move |frontiers| {
            batches.for_each(|message, packet| {
                if let Some(held) = held.as_ref().filter(|_| epoch_of(&message) < first) {
                    output.send(&held.delayed(&epoch_of(&message)), [std::mem::take(packet)]);
                }
            });
            let open = least(frontiers).filter(|epoch| *epoch < first);
            held = held.take().zip(open).map(|(held, epoch)| held.delayed(&epoch));
        }
    });
    stream
}

/// Undoes changes.
pub struct Undo {
    /// True if the sink deletes by key. Its changes need not add up then, so each becomes a deletion.
    pub by_key: bool,
}

impl Operator for Undo {
    fn on_batch(&mut self, changes: Batch, out: &mut Output) -> Result<()> {
        if !self.by_key {
            out.push(negated(&changes)?);
            return Ok(());
        }
        let mut columns = changes.columns().to_vec();
        columns[changes.num_columns() - 1] = Arc::new(Int64Array::from_value(-1, changes.num_rows()));
        out.push(batch_of(changes.schema(), columns, changes.num_rows())?);
        Ok(())
    }
}

/// Drops the retractions of changes, and keeps the weights of the others.
pub struct OnlyInsertions;

impl Operator for OnlyInsertions {
    fn on_batch(&mut self, changes: Batch, out: &mut Output) -> Result<()> {
        let added = (0..).zip(weights(&changes)).filter(|(_, weight)| **weight > 0).map(|(row, _)| row);
        out.push(select_rows(&changes, added.collect())?);
        Ok(())
    }
}
