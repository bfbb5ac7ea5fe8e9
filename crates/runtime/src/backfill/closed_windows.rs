//! Puts the past of a GROUP BY with `EMIT CHANGES` together: a second operator repeats the closed windows, and the state has the open ones.
//!
//! The repetition computes the open windows as well, but its results may differ from those that the step will retract, for example by a
//! row that was late the first time.

use crate::epochs::output_port::OutputPort;
use crate::steps::{Rows, epoch_of};
use arrow::datatypes::{Field, Fields, Schema};
use highwater_core::batch::{Batch, event_time_type, from_arrow, select_rows};
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Watermark};
use highwater_operator::event_time::timestamps;
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Action, OutputColumn, Plan, StepId};
use std::sync::Arc;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// `plan`, in which the aggregate `id` has the end of each window as a further, last column.
pub fn with_window_ends(plan: &Plan, id: StepId) -> Plan {
    let mut extended = plan.clone();
    let step = &mut extended.steps[id];
    if let Action::Aggregate(spec) = &mut step.action {
        Arc::make_mut(spec).output.push(OutputColumn::WindowEnd);
        let end = Arc::new(Field::new("end of the window", event_time_type(), false));
        step.schema = Arc::new(Schema::new(step.schema.fields().iter().cloned().chain([end]).collect::<Fields>()));
    }
    extended
}

/// Keeps the changes of the windows that are closed at this watermark, and removes the column that [`with_window_ends`] has added.
pub struct OnlyClosed(pub Watermark);

impl Operator for OnlyClosed {
    fn on_batch(&mut self, changes: Batch, out: &mut Output) -> Result<()> {
        // The weight follows it.
        let end = changes.num_columns() - 2;
        let ends = timestamps(changes.column(end))?;
        let closed = (0..changes.num_rows() as u32).filter(|row| ends.value(*row as usize) <= self.0.micros());
        let others = changes.project(&Vec::from_iter((0..end).chain([end + 1]))).map_err(from_arrow)?;
        out.push(select_rows(&others, closed.collect())?);
        Ok(())
    }
}

/// Moves the `rows` from before epoch `first` to the end of the past. An open session then follows its repeated beginning, whose
/// retraction would otherwise delete it from a sink that has the session's start as its key.
pub fn at_end_of_past(rows: Rows<'_>, first: Epoch) -> Rows<'_> {
    let mut builder = OperatorBuilder::new("open windows".into(), rows.scope());
    let mut batches = builder.new_input(rows, Pipeline);
    builder.set_notify_for(0, timely::progress::operate::FrontierInterest::Never);
    let (mut output, stream) = OutputPort::new(&mut builder);
    builder.build(move |_| {
        move |_| {
            batches.for_each(|message, packet| {
                output.send(&message.delayed(&epoch_of(&message).max(first - 1), 0), [std::mem::take(packet)]);
            });
        }
    });
    stream
}
