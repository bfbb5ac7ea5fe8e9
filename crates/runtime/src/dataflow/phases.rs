//! Puts a first phase in front of a step whose key may have few values (ADR 78).
//!
//! ```text
//! input ─▶ gate ─┬─ shares, recalls ─▶ first phase ─┬─ by the step's key ─▶ step ─┬─▶ output
//!                │                                  └─ results of a join ─────────┘
//!                └─ the rest, and all rows after a recall ────────────────▶ step
//! ```

use super::Dataflow;
use super::coalesce::coalesce;
use super::stateful::Feed;
use crate::context::mode::Mode;
use crate::epochs::output_port::OutputPort;
use crate::exchange::Router;
use crate::state::operator_state::OperatorState;
use crate::steps::first_phase::FirstPhaseStep;
use crate::steps::gate::{Gate, Gated, with_address};
use crate::steps::{Rows, Site, epoch_of, router};
use arrow::datatypes::SchemaRef;
use highwater_core::error::Result;
use highwater_operator::phases::{Channel, Load, Phases, Spread, phases_of};
use highwater_plan::{Route, StepId};
use std::rc::Rc;
use std::sync::Arc;
use timely::dataflow::channels::pact::DistributorPact;
use timely::dataflow::operators::Concatenate;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::operators::vec::Broadcast;
use timely::progress::operate::FrontierInterest;

impl<'scope> Dataflow<'scope, '_> {
    /// Builds the first phase of step `id`, if it has one, and leaves the input of the second in `feed`. Returns the results that bypass it.
    pub(super) fn add_first_phase(
        &self,
        id: StepId,
        feed: &mut Feed<'scope>,
        state: &mut OperatorState,
    ) -> Result<Option<Rows<'scope>>> {
        let load = state.take_load().filter(|_| self.allows_first_phase(id));
        let Some((load, phase)) = load.zip(self.plan.first_phase(id)) else { return Ok(None) };
        let received = Load::new(&self.plan.steps[id], &phase, self.scope.peers());
        let phases: Rc<dyn Phases> = phases_of(&self.local.plan, id, phase, self.scope.peers())?.into();
        let site = self.site(id);
        let inputs = Vec::from_iter(std::mem::take(&mut feed.rows).into_iter().zip(state.inputs.clone()));

        let channels = phases.channels();
        let further = channels.iter().filter(|(channel, _)| !matches!(channel, Channel::Rows | Channel::Results));
        let recall = state.begin_phases(further.map(|(_, schema)| Arc::clone(schema)));
        // A state that is too large stays as it is. The recall comes before any rows, so the first phase never has a part of it.
        let restored = match phases.stored().filter(|_| !load.is_exceeded() && !recall.is_wanted.get()) {
            Some(stored) => {
                state.share_restored(stored, self.plan.steps[id].operator_mark(feed.watermarks.current()))?
            }
            None => Vec::new(),
        };

        let gate = Gate { site: site.clone(), phases: Rc::clone(&phases), load, recall: Rc::clone(&recall), restored };
        let Gated { direct, shares, recalls } = gate.build(inputs, feed.reports.clone());
        let shares = shares.into_iter().zip(phases.inputs()).map(|(rows, input)| spread(rows, input, &site)).collect();
        let watermarks = feed.watermarks.clone();
        let first =
            FirstPhaseStep::new(site.clone(), Rc::clone(&phases), watermarks, recall, received, state.can_spill())?;
        let outputs = first.build(shares, recalls.broadcast(), feed.reports.clone());

        feed.rows = direct;
        let mut results = None;
        for (rows, (channel, schema)) in outputs.into_iter().zip(channels) {
            let to_step = |rows| exchange(rows, router(&phases.route(), &schema, &site), &site);
            match channel {
                Channel::Results => results = Some(rows),
                Channel::Rows => feed.rows[0] = self.scope.concatenate([feed.rows[0].clone(), to_step(rows)]),
                Channel::Unsaved | Channel::Recalled | Channel::Counts => feed.rows.push(to_step(rows)),
            }
        }
        Ok(results)
    }

    /// False if a backfill uses the restored state of step `id` before the first epoch, in which that is shared.
    fn allows_first_phase(&self, id: StepId) -> bool {
        let backfill = self.local.backfill();
        let continues_state =
            backfill.takers.contains(&id) && self.local.beginning().has_state(&self.plan.steps[id].name);
        !matches!(self.local.mode, Mode::Former(_)) && !continues_state && !backfill.from_state.contains(&id)
    }
}

/// The `rows` for an input of a first phase, with the router that brings them there.
fn spread<'scope>(rows: Rows<'scope>, (schema, spread): (SchemaRef, Spread), site: &Site) -> (Rows<'scope>, Router) {
    match spread {
        Spread::Routed(route) => (coalesce(rows, &route, &schema, site), router(&route, &schema, site)),
        Spread::Addressed => (rows, router(&Route::Single, &with_address(&schema), site).by_last_column()),
    }
}

/// Moves `rows` to their workers. The step's own edge may have no exchange, because its other rows are in place.
fn exchange<'scope>(rows: Rows<'scope>, router: Router, site: &Site) -> Rows<'scope> {
    let mut builder = OperatorBuilder::new(format!("exchange for {}", site.name()), rows.scope());
    let mut packets = builder.new_input(rows, DistributorPact(|_| router));
    builder.set_notify_for(0, FrontierInterest::Never);
    let (mut output, stream) = OutputPort::new(&mut builder);
    builder.build(move |_| {
        move |_| {
            packets.for_each(|message, packet| {
                output.send(&message.delayed(&epoch_of(&message), 0), [std::mem::take(packet)]);
            });
        }
    });
    stream
}
