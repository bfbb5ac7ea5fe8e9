//! Sends the reports of a source to every worker.
//!
//! From each worker to each other one that would take n² messages in every epoch. So one worker of each process is a relay. It gathers the
//! reports of its process for the other relays, and then those of all processes for its own workers.

use super::{epoch_of, least};
use crate::epochs::output_port::OutputPort;
use highwater_core::time::{Epoch, Report};
use std::collections::BTreeMap;
use std::ops::Range;
use timely::communication::Push;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::Stream;
use timely::dataflow::channels::Message;
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};
use timely::dataflow::channels::pushers::exchange::Distributor;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::operators::{Capability, Operator};
use timely::progress::Stamp;

/// Reports of epochs, each with the number of the worker that it is sent to.
pub type Reports = Vec<(u64, Report)>;

/// The workers to which a source sends its own reports. `local` are the workers of its process, out of `workers`.
pub fn first_receivers(local: &Range<usize>, workers: usize) -> Range<usize> {
    if has_relays(local, workers) { local.end - 1..local.end } else { 0..workers }
}

fn has_relays(local: &Range<usize>, workers: usize) -> bool {
    local.len() > 1 && workers > 2
}

/// Delivers `reports`, which are addressed to the [`first_receivers`], to all workers.
pub fn broadcast<'scope>(
    reports: Stream<'scope, Epoch, Reports>,
    local: &Range<usize>,
) -> Stream<'scope, Epoch, Reports> {
    let workers = reports.scope().peers();
    let mut reports = deliver(reports);
    if !has_relays(local, workers) {
        return reports;
    }
    if local.len() < workers {
        // the relay is the last worker of its process: worker 0 has the metronome and the committer
        reports = relay(reports, local.len(), (local.len() - 1..workers).step_by(local.len()).collect());
    }
    relay(reports, workers, local.clone().collect())
}

/// Passes the reports of an epoch on to `receivers` once all `senders` have reported. Counting them saves the wait for the frontier.
fn relay(reports: Stream<'_, Epoch, Reports>, senders: usize, receivers: Vec<usize>) -> Stream<'_, Epoch, Reports> {
    let mut builder = OperatorBuilder::new("reports".into(), reports.scope());
    let mut input = builder.new_input(reports, Pipeline);
    let (mut output, stream) = OutputPort::new(&mut builder);
    builder.build(move |_| {
        let mut gathered: BTreeMap<Epoch, (Capability<Epoch>, Vec<Report>)> = BTreeMap::new();
        let mut running = senders;
        move |frontiers| {
            input.for_each(|message, batch| {
                let epoch = epoch_of(&message);
                let (_, reports) = gathered.entry(epoch).or_insert_with(|| (message.delayed(&epoch, 0), Vec::new()));
                reports.extend(batch.drain(..).map(|(_, report)| report));
            });
            let least = least(frontiers);
            while let Some(entry) = gathered.first_entry()
                && (entry.get().1.len() >= running || least.is_none_or(|least| *entry.key() < least))
            {
                let (capability, reports) = entry.remove();
                running = running.saturating_sub(reports.iter().filter(|report| report.last).count());
                let copies = receivers.iter().flat_map(|to| reports.iter().map(|report| (*to as u64, report.clone())));
                output.send(&capability, [Vec::from_iter(copies)]);
            }
        }
    });
    deliver(stream)
}

/// Sends each report to the worker that it is addressed to.
fn deliver(reports: Stream<'_, Epoch, Reports>) -> Stream<'_, Epoch, Reports> {
    reports.unary::<CapacityContainerBuilder<Reports>, _, _, _>(
        DistributorPact(|_: usize| ByAddress),
        "deliver",
        |_, _| {
            |input, output| {
                input.for_each_stamp(|capability, batches| output.session(&capability).give_containers(batches))
            }
        },
    )
}

/// Timely's own exchange would keep a buffer of 8 KiB for each source and each pair of workers.
struct ByAddress;

impl Distributor<Reports> for ByAddress {
    fn partition<T: Clone, P: Push<Message<T, Reports>>>(
        &mut self,
        reports: &mut Reports,
        stamp: &Stamp<T>,
        pushers: &mut [P],
    ) {
        while let Some(&(worker, _)) = reports.last() {
            let others = reports.iter().rposition(|(other, _)| *other != worker).map_or(0, |last| last + 1);
            Message::push_at(&mut reports.split_off(others), stamp.clone(), &mut pushers[worker as usize]);
        }
    }

    fn flush<T: Clone, P: Push<Message<T, Reports>>>(&mut self, _: &Stamp<T>, _: &mut [P]) {}
}
