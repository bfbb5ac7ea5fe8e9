//! Lets several workers of a process publish through one shard, so that a sink needs fewer clients and objects (ADR 80).
//!
//! ```text
//! worker 4   rows ─▶ encode ─┬─▶ staging ─▶ outbox ─▶ publisher of shard 4
//! worker 5   rows ─▶ encode ─┘
//! ```
//! Each worker encodes its own rows, and hands the records on without a copy. A shard has the number of its first worker. To stores and
//! targets the others are shards that get no rows.

use super::staging::{Encoded, Encoder};
use crate::context::local::Local;
use crate::epochs::output_port::OutputPort;
use crate::exchange::Packet;
use crate::steps::stateful::published_times;
use crate::steps::{Rows, Site, epoch_of};
use highwater_connector::Sink;
use highwater_core::batch::selected::Selected;
use highwater_core::time::Epoch;
use std::ops::Range;
use timely::communication::Push;
use timely::dataflow::channels::Message;
use timely::dataflow::channels::pact::ParallelizationContract;
use timely::dataflow::channels::pushers::exchange::Distributor;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::progress::Stamp;
use timely::progress::operate::FrontierInterest;

/// The workers that share this worker's shard of an exactly-once `sink`. Their number divides that of a process, so they are in one process.
pub fn workers_of_shard(sink: &dyn Sink, local: &Local) -> Range<usize> {
    let staging = sink.staging().filter(|_| !sink.single());
    let staging = staging.filter(|staging| staging.group_member().is_none() && staging.shared_commits().is_none());
    let in_process = local.workers.len();
    let most = staging.map_or(1, |staging| staging.workers_per_shard(in_process)).min(in_process);
    let count = (1..=most).rfind(|count| in_process.is_multiple_of(*count)).unwrap_or(1);
    let first = local.worker - local.worker % count;
    first..first + count
}

/// Builds the operator that encodes the rows which `pact` brings to this worker. Its batches are [packed](Encoded::pack).
pub fn encode<'scope>(
    rows: Rows<'scope>,
    pact: impl ParallelizationContract<Epoch, Packet>,
    mut encoder: Encoder,
    site: Site,
) -> Rows<'scope> {
    let mut builder = OperatorBuilder::new(format!("encode for {}", site.name()), rows.scope());
    let mut input = builder.new_input(rows, pact);
    builder.set_notify_for(0, FrontierInterest::Never);
    let (mut output, records) = OutputPort::new(&mut builder);
    let published = published_times(&site);
    builder.build(move |_| {
        move |_| {
            let _busy = site.busy();
            input.for_each(|message, packet| {
                let epoch = epoch_of(&message);
                if published.contains(&epoch) {
                    *packet = Packet::Empty;
                    return;
                }
                let packed = site.attempt(|| encoder.encode(site.take_input(packet)?)?.map(Encoded::pack).transpose());
                if let Some(records) = packed.flatten() {
                    // Only this kind of packet keeps its own columns, which are not those of the edge.
                    output.send(&message.delayed(&epoch, 0), [Packet::Selected(Selected::all(records))]);
                }
            });
        }
    });
    records
}

/// Sends all packets to the worker with this number, which is in the same process.
pub struct ToWorker(pub usize);

impl Distributor<Packet> for ToWorker {
    fn partition<T: Clone, P: Push<Message<T, Packet>>>(
        &mut self,
        packet: &mut Packet,
        stamp: &Stamp<T>,
        pushers: &mut [P],
    ) {
        Message::push_at(&mut std::mem::take(packet), stamp.clone(), &mut pushers[self.0]);
    }

    fn flush<T: Clone, P: Push<Message<T, Packet>>>(&mut self, _: &Stamp<T>, _: &mut [P]) {}
}
