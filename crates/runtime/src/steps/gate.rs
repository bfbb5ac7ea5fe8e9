//! The gate of a step with [two phases](highwater_operator::phases): it divides the step's input between them, and decides the recall.
//!
//! A recall is a message to the first phases of all workers. They hand their state back before the rows of its epoch, so from that epoch
//! on the gate sends all rows straight to the step. The earliest recall of any gate counts.

use super::{Rows, Site, epoch_of};
use crate::epochs::output_port::OutputPort;
use crate::epochs::reports::Reports;
use crate::exchange::Packet;
use crate::state::operator_state::Recall;
use arrow::array::{ArrayRef, UInt32Array};
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use highwater_core::batch::{Batch, batch_of, with_types};
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_operator::phases::{Divided, Load, Phases, Shares, Spread};
use std::rc::Rc;
use std::sync::Arc;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::progress::operate::FrontierInterest;

/// Announcements of a recall, each with the worker that has made it.
pub type Recalls<'scope> = Stream<'scope, Epoch, Vec<usize>>;

/// The gate on one worker.
pub struct Gate {
    pub site: Site,
    pub phases: Rc<dyn Phases>,
    pub load: Load,
    pub recall: Rc<Recall>,
    /// The shares of the restored state, each with its worker.
    pub restored: Shares,
}

/// The outputs of a gate.
pub struct Gated<'scope> {
    /// For each input of the step, the rows that go straight to it.
    pub direct: Vec<Rows<'scope>>,
    /// The rows for each input of the first phase. [`Spread::Addressed`] ones have the columns of [`with_address`].
    pub shares: Vec<Rows<'scope>>,
    pub recalls: Recalls<'scope>,
}

/// The columns of `schema`, and a last one with the worker that gets the rows.
pub fn with_address(schema: &Schema) -> SchemaRef {
    let address = Arc::new(Field::new("worker", DataType::UInt32, false));
    Arc::new(Schema::new(schema.fields().iter().cloned().chain([address]).collect::<Fields>()))
}

/// The packets of `shares`, with the columns of `addressed` if their input has addresses.
fn packets(shares: Shares, addressed: Option<&SchemaRef>) -> Result<Vec<Packet>> {
    let packet = |(worker, rows): (usize, Batch)| {
        let Some(schema) = addressed else { return Ok(Packet::Rows(rows)) };
        let mut columns = with_types(rows.columns(), schema)?;
        columns.push(Arc::new(UInt32Array::from_value(worker as u32, rows.num_rows())) as ArrayRef);
        batch_of(Arc::clone(schema), columns, rows.num_rows()).map(Packet::Rows)
    };
    shares.into_iter().filter(|(_, rows)| rows.num_rows() > 0).map(packet).collect()
}

impl Gate {
    /// Builds the gate over the step's `inputs`, each with its columns. The `reports` give it a turn in each epoch.
    pub fn build<'scope>(
        mut self,
        inputs: Vec<(Rows<'scope>, SchemaRef)>,
        reports: Stream<'scope, Epoch, Reports>,
    ) -> Gated<'scope> {
        let site = self.site.clone();
        let mut builder = OperatorBuilder::new(format!("gate of {}", site.name()), reports.scope());
        let mut inputs =
            Vec::from_iter(inputs.into_iter().map(|(rows, schema)| (builder.new_input(rows, Pipeline), schema)));
        let mut reports = builder.new_input(reports, Pipeline);
        (0..=inputs.len()).for_each(|port| builder.set_notify_for(port, FrontierInterest::Never));

        let addressed =
            |(schema, spread): (SchemaRef, Spread)| matches!(spread, Spread::Addressed).then(|| with_address(&schema));
        let addressed = Vec::from_iter(self.phases.inputs().into_iter().map(addressed));
        let (mut recalls, recall_stream) = OutputPort::<Vec<usize>>::new(&mut builder);
        let (mut shares, share_streams): (Vec<_>, Vec<_>) =
            addressed.iter().map(|_| OutputPort::<Packet>::new(&mut builder)).unzip();
        let (mut direct, direct_streams): (Vec<_>, Vec<_>) =
            inputs.iter().map(|_| OutputPort::<Packet>::new(&mut builder)).unzip();

        builder.build(move |capabilities| {
            // The restored state is shared, or found too large, in the first epoch. It has no rows before that.
            let first = site.local.first_epoch();
            let mut initial = Some([0, shares.len()].map(|port| capabilities[port].delayed(&first)));
            let mut announced = None;
            move |_| {
                let _busy = site.busy();
                if let Some([for_recall, for_restored]) = initial.take() {
                    if self.announces(first, &mut announced) {
                        recalls.send(&for_recall, [vec![site.local.worker]]);
                    }
                    let port = shares.len() - 1;
                    let restored =
                        site.attempt(|| packets(std::mem::take(&mut self.restored), addressed[port].as_ref()));
                    shares[port].send(&for_restored, restored.unwrap_or_default());
                }

                for (port, (input, schema)) in inputs.iter_mut().enumerate() {
                    input.for_each(|message, packet| {
                        let epoch = epoch_of(&message);
                        let divided = site.attempt(|| {
                            let rows = packet.take(schema)?;
                            self.load.count_input(port, &rows)?;
                            if self.announces(epoch, &mut announced) {
                                recalls.hold(&message);
                                recalls.send(&recalls.at(epoch), [vec![site.local.worker]]);
                            }
                            if self.is_recalled(epoch, announced) {
                                return Ok((Vec::new(), Some(rows)));
                            }
                            let Divided { shares, rest } = self.phases.divide(port, rows)?;
                            Ok((packets(shares, addressed[port].as_ref())?, rest))
                        });
                        let (for_first, rest) = divided.unwrap_or_default();
                        let for_step = Vec::from_iter(rest.map(Packet::Rows));
                        for (output, packets) in [(&mut shares[port], for_first), (&mut direct[port], for_step)] {
                            if !packets.is_empty() {
                                output.hold(&message);
                                output.send(&output.at(epoch), packets);
                            }
                        }
                    });
                }
                reports.for_each(|message, _| {
                    let epoch = epoch_of(&message);
                    if self.announces(epoch, &mut announced) {
                        recalls.hold(&message);
                        recalls.send(&recalls.at(epoch), [vec![site.local.worker]]);
                    }
                });

                recalls.release_before(None);
                shares.iter_mut().chain(&mut direct).for_each(|output| output.release_before(None));
            }
        });
        Gated { direct: direct_streams, shares: share_streams, recalls: recall_stream }
    }

    /// True if the first phase is known to have no state in `epoch`. This gate's earliest recall is that of the epoch `announced`.
    fn is_recalled(&self, epoch: Epoch, announced: Option<Epoch>) -> bool {
        announced.into_iter().chain(self.recall.epoch.get()).any(|recalled| recalled <= epoch)
    }

    /// True if the gate has to announce a recall in `epoch`.
    fn announces(&self, epoch: Epoch, announced: &mut Option<Epoch>) -> bool {
        let is_due = (self.load.is_exceeded() || self.recall.is_wanted.get()) && !self.is_recalled(epoch, *announced);
        if is_due {
            *announced = Some(epoch);
        }
        is_due
    }
}
