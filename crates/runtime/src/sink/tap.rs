//! The operator that takes the place of all sinks in a replay, and sends their rows to the caller.
//!
//! All rows go to worker 0. An epoch is sent when it is complete, and then counts as written.

use super::ProgressStream;
use crate::context::local::Local;
use crate::context::replay::EpochResults;
use crate::exchange::Router;
use crate::steps::poller::Poller;
use crate::steps::{Rows, Site, least};
use crossbeam_channel::{Sender, TrySendError};
use highwater_core::batch::Batch;
use highwater_core::time::Epoch;
use std::collections::BTreeMap;
use timely::dataflow::Scope;
use timely::dataflow::channels::pact::DistributorPact;
use timely::dataflow::operators::Capability;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::progress::frontier::MutableAntichain;

/// Rows of an epoch that is not complete, each batch with the index of its table.
type Stashed = (Capability<Epoch>, Vec<(usize, Batch)>);

/// Builds the operator for the inputs of all sinks, in the order of their steps.
pub fn tap<'scope>(
    scope: Scope<'scope, Epoch>,
    sinks: Vec<(Rows<'scope>, Router, Site)>,
    results: Sender<EpochResults>,
    local: &Local,
) -> ProgressStream<'scope> {
    let mut builder = OperatorBuilder::new("tap".into(), scope);
    let mut inputs = Vec::new();
    for (rows, router, site) in sinks {
        inputs.push((builder.new_input(rows, DistributorPact(|_| router)), site));
    }
    let (_, done) = builder.new_output();
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let control = std::sync::Arc::clone(&local.control);
    builder.build(move |_| {
        let mut results = Some(results);
        let mut stash: BTreeMap<Epoch, Stashed> = BTreeMap::new();
        move |frontiers: &[MutableAntichain<Epoch>]| {
            for (table, (batches, site)) in inputs.iter_mut().enumerate() {
                batches.for_each(|capability, packet| {
                    let epoch = *capability.least().expect("a message that holds something has a time");
                    let taken = packet.take(&site.input);
                    match taken {
                        Ok(rows) if rows.num_rows() == 0 || results.is_none() => {}
                        Ok(rows) => {
                            site.counters.count_input(rows.num_rows());
                            let entry = stash.entry(epoch);
                            let (_, stashed) = entry.or_insert_with(|| (capability.delayed(&epoch, 0), Vec::new()));
                            stashed.push((table, rows));
                        }
                        Err(error) => control.fail(error),
                    }
                });
            }
            let least = least(frontiers);
            while let Some(entry) = stash.first_entry().filter(|entry| least.is_none_or(|least| *entry.key() < least)) {
                let Some(sender) = results.as_ref().filter(|_| !control.failed()) else { break };
                let (epoch, (capability, rows)) = entry.remove_entry();
                match sender.try_send(EpochResults { epoch, rows }) {
                    Ok(()) => poller.found(),
                    Err(TrySendError::Full(EpochResults { epoch, rows })) => {
                        stash.insert(epoch, (capability, rows));
                        return poller.wait();
                    }
                    // the caller has dropped the receiver
                    Err(TrySendError::Disconnected(_)) => {
                        results = None;
                        control.stop();
                    }
                }
            }
            if results.is_none() || control.failed() {
                stash.clear();
            }
        }
    });
    done
}
