//! The adapter for the first of a step's [two phases](highwater_operator::phases).
//!
//! It takes an epoch only when that is complete, since a recall may still come for it. It reads the same reports as the step, so both see
//! the same watermarks and checkpoints.

use super::epoch_buffer::{EpochBuffer, EpochInput};
use super::gate::Recalls;
use super::{Rows, Site, least};
use crate::epochs::output_port::OutputPort;
use crate::epochs::reports::Reports;
use crate::epochs::watermarks::Watermarks;
use crate::exchange::{Packet, Router};
use crate::metrics::StateGauge;
use crate::process::budget::Reservation;
use crate::state::operator_state::Recall;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Watermark};
use highwater_operator::phases::{Channel, Channels, Load, Phases, Spread};
use highwater_plan::StepId;
use highwater_plan::operator::{MultiInputOperator, Output};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use tracing::{debug, warn};

/// Input of a first phase, besides reports.
enum Item {
    Share(usize, Packet),
    Recall,
}

/// A first phase on one worker.
pub struct FirstPhaseStep {
    site: Site,
    phases: Rc<dyn Phases>,
    /// The columns of each input as they arrive, and whether the last one is an address.
    inputs: Vec<(SchemaRef, bool)>,
    /// None once it is recalled.
    held: Option<Held>,
    watermarks: Watermarks,
    recall: Rc<Recall>,
    /// The versions that all gates together have sent.
    load: Load,
    has_counted_readers: bool,
}

/// The state of a first phase, and its share of the budget if the step's state can spill.
struct Held {
    operator: Box<dyn MultiInputOperator>,
    gauge: StateGauge,
    reservation: Option<Reservation>,
}

impl FirstPhaseStep {
    /// The first phase of the step at `site`. If that `can_spill`, a shortage of memory recalls it.
    pub fn new(
        site: Site,
        phases: Rc<dyn Phases>,
        watermarks: Watermarks,
        recall: Rc<Recall>,
        load: Load,
        can_spill: bool,
    ) -> Result<Self> {
        let mut operator = phases.first_operator()?;
        if phases.stored().is_some() && site.local.takes_checkpoints() {
            operator.track();
        }
        operator.restored(site.local.plan.steps[site.id].operator_mark(watermarks.current()))?;

        let arriving = |(schema, spread): (SchemaRef, Spread)| match spread {
            Spread::Addressed => (super::gate::with_address(&schema), true),
            Spread::Routed(_) => (schema, false),
        };
        let inputs = phases.inputs().into_iter().map(arriving).collect();
        let reservation = can_spill.then(|| site.local.budget.state.reserve());
        let held = Held { operator, gauge: StateGauge::new(Arc::clone(&site.counters)), reservation };
        Ok(FirstPhaseStep {
            site,
            phases,
            inputs,
            held: Some(held),
            watermarks,
            recall,
            load,
            has_counted_readers: false,
        })
    }

    /// Builds the operator over `shares`, each with its router, and returns the stream of each of its channels.
    pub fn build<'scope>(
        mut self,
        shares: Vec<(Rows<'scope>, Router)>,
        recalls: Recalls<'scope>,
        reports: Stream<'scope, Epoch, Reports>,
    ) -> Vec<Rows<'scope>> {
        let site = self.site.clone();
        let mut builder = OperatorBuilder::new(format!("first phase of {}", site.name()), reports.scope());
        let inputs = shares.into_iter().map(|(rows, router)| builder.new_input(rows, DistributorPact(|_| router)));
        let mut inputs = Vec::from_iter(inputs);
        let mut recalls = builder.new_input(recalls, Pipeline);
        let mut reports = builder.new_input(reports, Pipeline);
        let channels = Vec::from_iter(self.phases.channels().into_iter().map(|(channel, _)| channel));
        let (mut outputs, streams): (Vec<_>, Vec<_>) =
            channels.iter().map(|_| OutputPort::<Packet>::new(&mut builder)).unzip();

        builder.build(move |_| {
            let mut stash: EpochBuffer<Item> = EpochBuffer::new();
            move |frontiers| {
                let _busy = site.busy();
                let mut hold = |message: &_| outputs.iter_mut().fold(0, |_, output| output.hold(message));
                for (port, input) in inputs.iter_mut().enumerate() {
                    input.for_each(|message, packet| {
                        stash.of(hold(&message)).items.push(Item::Share(port, std::mem::take(packet)));
                    });
                }
                recalls.for_each(|message, _| stash.of(hold(&message)).items.push(Item::Recall));
                // Holding an epoch delays the step by a round of progress, so reports are ignored where they are of no use.
                let needs_reports = self.held.is_some() && self.phases.stored().is_some();
                reports.for_each(|message, reports| {
                    if needs_reports {
                        stash.add_reports(hold(&message), reports);
                    }
                });

                while let Some((epoch, input)) = stash.pop_complete(least(frontiers)) {
                    let mut out = site.attempt(|| self.on_epoch(epoch, input)).unwrap_or_default();
                    for (channel, output) in channels.iter().zip(&mut outputs) {
                        if *channel == Channel::Results {
                            output.send_rows(&output.at(epoch), out.of(*channel), &site.counters);
                        } else {
                            output.send(&output.at(epoch), out.of(*channel).drain().map(Packet::Rows));
                        }
                    }
                }
                outputs.iter_mut().for_each(|output| output.release_before(stash.first_epoch()));
            }
        });
        streams
    }

    /// The step's watermark `mark` as the operator gets it.
    fn operator_mark(&self, mark: Watermark) -> Watermark {
        self.site.local.plan.steps[self.site.id].operator_mark(mark)
    }

    /// The batches of each input in `items`, without their addresses.
    fn take_shares(&self, items: Vec<Item>) -> Result<Vec<Vec<Batch>>> {
        let mut shares = vec![Vec::new(); self.inputs.len()];
        for item in items {
            let Item::Share(port, mut packet) = item else { continue };
            let (schema, has_address) = &self.inputs[port];
            let rows = packet.take(schema)?;
            let width = rows.num_columns() - usize::from(*has_address);
            shares[port].push(rows.project(&Vec::from_iter(0..width)).map_err(from_arrow)?);
        }
        Ok(shares)
    }

    /// Processes the `input` of the complete `epoch`.
    fn on_epoch(&mut self, epoch: Epoch, input: EpochInput<Item>) -> Result<Channels> {
        let phases = Rc::clone(&self.phases);
        let mut out = Channels::default();
        let has_recall = input.items.iter().any(|item| matches!(item, Item::Recall));
        let mut shares = self.take_shares(input.items)?;

        let mark = self.operator_mark(self.watermarks.current());
        let restored = shares.split_off(self.site.local.plan.steps[self.site.id].inputs.len()).pop();
        if let Some(stored) = phases.stored()
            && let Some(restored) = restored.filter(|restored| !restored.is_empty())
            && let Some(held) = &mut self.held
        {
            if self.site.local.plan.steps[self.site.id].is_temporal_join() {
                restored.iter().try_for_each(|versions| self.load.count_input(1, versions))?;
            }
            stored.restore_first(held.operator.as_mut(), restored, mark)?;
        }
        if let Some(mut held) = self.held.take_if(|_| has_recall) {
            phases.hand_back(held.operator.as_mut(), &mut out)?;
            self.recall.epoch.set(Some(epoch));
            self.log_recall();
        }

        let shares =
            shares.into_iter().enumerate().flat_map(|(port, all)| all.into_iter().map(move |rows| (port, rows)));
        let mark = self.watermarks.complete(input.reports);
        let mark = self.operator_mark(mark);
        if self.held.is_some() && !self.has_counted_readers {
            self.count_readers();
        }
        let Some(held) = &mut self.held else {
            for (port, rows) in shares {
                phases.pass_on(port, rows, &mut out)?;
            }
            return Ok(out);
        };

        // The step counts the input itself if it gets a part of each row.
        let has_whole_rows = !self.inputs[0].1;
        let mut results = Output::default();
        for (port, rows) in shares {
            if port == 0 && has_whole_rows {
                self.site.counters.count_input(rows.num_rows());
            }
            if port == 1 {
                self.load.count_input(port, &rows)?;
            }
            held.operator.on_batch(port, rows, &mut results)?;
        }
        held.operator.on_epoch(epoch, mark, &mut results)?;
        while held.operator.emit_next(&mut results)? {}
        results.drain().try_for_each(|rows| phases.send_results(rows, &mut out))?;
        if has_whole_rows {
            self.site.counters.count_late_rows(held.operator.take_late_rows());
        }

        if let Some(stored) = phases.stored().filter(|_| self.watermarks.checkpoint()) {
            stored.send_unsaved(held.operator.as_mut(), &mut out)?;
        }
        if held.must_shrink() || self.load.is_exceeded() {
            self.recall.is_wanted.set(true);
        }
        self.record_results(epoch, out.of(Channel::Results));
        Ok(out)
    }

    /// Recalls a broadcast that no hint has asked for if most workers read none of the join's rows: only an exchange gives them work.
    fn count_readers(&mut self) {
        let local = &self.site.local;
        let step = &local.plan.steps[self.site.id];
        let input = local.plan.steps.properties(step.inputs[0].from);
        if !step.is_temporal_join() || step.has_broadcast_hint || !input.order.is_immediate {
            self.has_counted_readers = true;
            return;
        }
        let reports = self.watermarks.reports().filter(|report| input.sources.all.contains(&(report.source as StepId)));
        let readers =
            BTreeSet::from_iter(reports.filter(|report| !report.splits.is_empty()).map(|report| report.worker));
        self.has_counted_readers = !readers.is_empty();
        if self.has_counted_readers && 2 * readers.len() < local.context.workers {
            self.recall.is_wanted.set(true);
        }
    }

    /// During a handover, adds `results` to the digest that a follower compares with its own.
    fn record_results(&self, epoch: Epoch, results: &Output) {
        let local = &self.site.local;
        if let Some(checkpoints) = local.mode.checkpoints_to().filter(|_| epoch >= local.first_epoch()) {
            let state = checkpoints.beginning.state_name(&local.plan.steps[self.site.id].name);
            local.recorder.add_results(state, epoch, results);
        }
    }

    fn log_recall(&self) {
        let step = &self.site.local.plan.steps[self.site.id];
        if self.site.local.worker != 0 {
            return;
        }
        if step.has_broadcast_hint {
            warn!(
                step = step.name,
                "the hint BROADCAST is ignored until the next start, because the join's state does not fit into 'state_memory'"
            );
        } else {
            debug!(step = step.name, "the first phase ends, and rows are exchanged by the step's key");
        }
    }
}

impl Held {
    /// Measures the state. True if it has to leave memory.
    fn must_shrink(&mut self) -> bool {
        let bytes = self.operator.state_bytes();
        self.gauge.set(bytes, 0);
        self.reservation.iter_mut().for_each(|reservation| reservation.resize(bytes));
        self.reservation.as_ref().is_some_and(Reservation::must_shrink)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.gauge.set(0, 0);
    }
}
