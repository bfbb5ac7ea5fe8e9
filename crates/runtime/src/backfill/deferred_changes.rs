//! Defers the changes for a keyed sink that is written again, until the backfill and the snapshots of its tables are complete (ADR 48).
//!
//! The sink then gets one change for each key. So it has the old query's rows meanwhile, and never a result over a part of the input.

use super::last_changes::LastChanges;
use crate::epochs::output_port::OutputPort;
use crate::epochs::reports::Reports;
use crate::epochs::watermarks::Watermarks;
use crate::exchange::Router;
use crate::sink::staging::ReplacementEpoch;
use crate::steps::poller::Poller;
use crate::steps::{Rows, Site, epoch_of, least};
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Report};
use highwater_plan::operator::Output;
use std::collections::BTreeMap;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// Defers `rows`, the corrections and the changes for the sink at `site`. `reports` are those of the `sources` whose snapshots it waits for.
/// No checkpoint is taken before these end, unless the table is absent. It sets the epoch in which the changes are `due`.
pub(crate) fn defer_changes<'scope>(
    rows: Rows<'scope>,
    router: Router,
    reports: Stream<'scope, Epoch, Reports>,
    sources: Vec<u32>,
    key: Vec<usize>,
    due: ReplacementEpoch,
    site: Site,
) -> Rows<'scope> {
    let scope = rows.scope();
    let mut builder = OperatorBuilder::new("deferred changes".into(), scope);
    let mut batches = builder.new_input(rows, DistributorPact(|_| router));
    let mut reports = builder.new_input(reports, Pipeline);
    let (mut output, stream) = OutputPort::new(&mut builder);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let first = site.local.first_epoch();
    let mut deferral = Deferral {
        held: Some(LastChanges::new(key, &site)),
        correction_times: 0..site.local.backfill().state_times(first).start,
        backfill_end: site.local.beginning().follower.is_none().then_some(first),
        watermarks: Watermarks::new(&sources, scope.peers(), 0),
        awaits_absent_table: sources.iter().any(|source| site.local.host_of(*source as usize).is_some()),
        sources,
        due,
    };
    builder.build(move |mut capabilities| {
        let mut stash = BTreeMap::from([(first - 1, PendingEpoch::default())]);
        let mut out = Output::default();
        move |frontiers| {
            batches.for_each(|message, packet| {
                stash.entry(epoch_of(&message)).or_default().changes.extend(site.attempt(|| packet.take(&site.input)));
            });
            reports.for_each(|message, batch| {
                stash.entry(epoch_of(&message)).or_default().reports.extend(batch.drain(..).map(|(_, report)| report));
            });
            let Some(mut capability) = capabilities.pop() else { return };
            if let Some(time) = site.local.mode.correction_time().filter(|_| deferral.backfill_end.is_none()) {
                deferral.correction_times = time..time + 1;
                deferral.backfill_end = Some(time + 1);
                stash.entry(time).or_default();
            }
            let open = least(frontiers);
            while let Some(mut entry) = stash.first_entry().filter(|entry| open.is_none_or(|open| *entry.key() <= open))
            {
                let epoch = *entry.key();
                let is_complete = open != Some(epoch);
                capability.downgrade(&epoch);
                let advanced = site.attempt(|| deferral.advance(epoch, entry.get_mut(), is_complete, &mut out));
                let Some(has_more) = advanced else { return };
                output.send_rows(&capability, &mut out, &site.counters);
                if has_more {
                    poller.poll_now();
                }
                if has_more || !is_complete {
                    return capabilities.push(capability);
                }
                entry.remove();
            }
            capabilities.extend(open.map(|open| capability.delayed(&open)));
        }
    });
    stream
}

#[derive(Default)]
struct PendingEpoch {
    changes: Vec<Batch>,
    reports: Vec<Report>,
}

struct Deferral {
    /// None once the changes have been passed on.
    held: Option<LastChanges>,
    /// The times at which all rows are corrections.
    correction_times: std::ops::Range<Epoch>,
    /// The first epoch with new input; in a follower it is unknown until the takeover.
    backfill_end: Option<Epoch>,
    /// The sources whose snapshots have not ended.
    sources: Vec<u32>,
    awaits_absent_table: bool,
    watermarks: Watermarks,
    /// The epoch in which the changes are passed on, once that has come.
    due: ReplacementEpoch,
}

impl Deferral {
    /// Takes the `input` of the earliest epoch. Returns true if that has more output.
    fn advance(&mut self, epoch: Epoch, input: &mut PendingEpoch, is_complete: bool, out: &mut Output) -> Result<bool> {
        let Some(held) = &mut self.held else {
            input.changes.drain(..).for_each(|changes| out.push(changes));
            return Ok(false);
        };
        input.changes.drain(..).try_for_each(|changes| held.add(&changes, self.correction_times.contains(&epoch)))?;
        if is_complete && self.due.get().is_none() && self.backfill_end.is_some_and(|end| epoch + 1 >= end) {
            for report in input.reports.iter().filter(|report| report.reset.is_some()) {
                self.sources.retain(|source| *source != report.source);
            }
            self.watermarks.complete(input.reports.drain(..));
            let is_checkpoint = self.watermarks.checkpoint() || self.watermarks.has_ended();
            let is_due = if self.awaits_absent_table {
                // earlier steps may merge epochs by now, and hold rows of the snapshot until the checkpoint
                self.sources.is_empty() && is_checkpoint
            } else {
                // a source that ends with its snapshot reports no reset
                self.sources.is_empty() || is_checkpoint
            };
            if is_due {
                _ = self.due.set(epoch);
            }
        }
        let is_due = self.due.get().is_some();
        if is_due && !held.emit_next(out)? {
            self.held = None;
        }
        Ok(is_due && self.held.is_some())
    }
}
