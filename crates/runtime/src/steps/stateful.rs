//! The adapter for stateful steps, which have one operator for the whole run. It sees one epoch after the other, each with all its rows and
//! then its watermark. Input of later epochs waits in a stash.

use super::input_ends::InputEnds;
use super::kept_rows::KeptRows;
use super::merged_epochs::MergedEpochs;
use super::poller::Poller;
use super::stale_keys::{StaleKeys, restore_row_index};
use super::{RowOutput, Rows, Site, epoch_of, least, send};
use crate::epochs::reports::Reports;
use crate::epochs::watermarks::Watermarks;
use crate::exchange::Packet;
use crate::state::operator_state::OperatorState;
use crate::state::step_checkpoint::{StepCheckpointer, StepDelta};
use arrow::datatypes::SchemaRef;
use highwater_core::time::{Epoch, Report, Watermark};
use highwater_plan::Action;
use highwater_plan::operator::Output;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::{ParallelizationContract, Pipeline};
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::operators::{Capability, InputCapability};

/// Input of an epoch that is not complete.
#[derive(Default)]
struct PendingEpoch {
    capability: Option<Capability<Epoch>>,
    /// A capability for the second output, which carries the operator's state.
    step_deltas: Option<Capability<Epoch>>,
    /// Batches, each with the index of its input.
    packets: Vec<(usize, Packet)>,
    reports: Vec<Report>,
}

impl PendingEpoch {
    fn hold(&mut self, capability: &InputCapability<Epoch>, step_deltas: bool) {
        self.capability.get_or_insert_with(|| capability.delayed(&epoch_of(capability), 0));
        if step_deltas {
            self.step_deltas.get_or_insert_with(|| capability.delayed(&epoch_of(capability), 1));
        }
    }
}

/// An input of a stateful step.
pub struct StepInput<'scope, P> {
    /// The rows of the input.
    pub rows: Rows<'scope>,
    /// Distribution of the rows to the workers: a pact of timely.
    pub route: P,
    /// The columns, weight included.
    pub schema: SchemaRef,
}

/// What a step does before the run's first epoch.
#[derive(Clone)]
pub enum Prelude {
    /// It emits its restored rows again, in a round at each of these times.
    Replay(Range<Epoch>),
    /// It repeats the past of a restored step, and so ends with that step's watermark.
    Repetition(Watermark),
}

/// The outputs of a stateful step.
pub struct StepOutputs<'scope> {
    /// The rows that the operator sends.
    pub rows: Rows<'scope>,
    /// The state to keep, at the epochs of checkpoints; nothing if there are no checkpoints.
    pub step_deltas: Stream<'scope, Epoch, Vec<StepDelta>>,
}

/// Builds a step whose operator sees complete epochs in order. `reports` are those of the sources that it depends on, sent to
/// this worker. With a `checkpointer` the operator's state is kept in checkpoints.
///
/// The results of an epoch may not fit into memory, so the operator gives them in pieces: it is asked for the next one after
/// the last was sent.
pub fn stateful<'scope>(
    step_inputs: Vec<StepInput<'scope, impl ParallelizationContract<Epoch, Packet>>>,
    reports: Stream<'scope, Epoch, Reports>,
    mut watermarks: Watermarks,
    site: Site,
    state: Rc<RefCell<OperatorState>>,
    checkpointer: Option<StepCheckpointer>,
    prelude: Prelude,
) -> StepOutputs<'scope> {
    let scope = reports.scope();
    let mut builder = OperatorBuilder::new(site.name(), scope);
    let mut inputs = Vec::new();
    for StepInput { rows, route, schema } in step_inputs {
        inputs.push((builder.new_input(rows, route), schema));
    }
    let mut reports = builder.new_input(reports, Pipeline);
    let (rows, stream) = builder.new_output();
    let (step_deltas, delta_stream) = builder.new_output();
    let mut rows: RowOutput = OutputBuilder::from(rows);
    let mut step_deltas: OutputBuilder<Epoch, CapacityContainerBuilder<Vec<StepDelta>>> =
        OutputBuilder::from(step_deltas);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let first = site.local.first_epoch();
    site.finished_until(first);
    state.borrow_mut().measure_if_due();
    builder.build(move |capabilities| {
        let mut stash: BTreeMap<Epoch, PendingEpoch> = BTreeMap::new();
        let capability = capabilities.into_iter().next().filter(|_| first > 0);
        let (mut replaying, rounds, last_mark) = match prelude {
            Prelude::Replay(rounds) => (capability.map(|held| held.delayed(&rounds.start)), rounds, None),
            Prelude::Repetition(mark) => {
                stash.entry(first - 1).or_default().capability = capability.map(|held| held.delayed(&(first - 1)));
                (None, 0..0, Some(mark))
            }
        };
        let began = site.local.context.clock.wall();
        let mut out = Output::default();
        // true while the stash's first epoch is complete and the operator has more results of it
        let mut has_more = false;
        let mut mark = watermarks.current();
        // A keyed function is told which timers fire because the input has ended. So that these are the same for epochs of any size, it
        // first gets the last watermark of the rows, and the end when it has emitted all results of that.
        let tells_end = matches!(site.local.plan.steps[site.id].action, Action::Keyed(_));
        let mut is_end_due = false;
        let (mut stale_keys, kept_rows) = (StaleKeys::of(&site), KeptRows::of_backfill(&site));
        let mut merged_epochs = MergedEpochs::of(&site);
        let mut input_ends = InputEnds::of(&site);
        move |frontiers| {
            let _busy = site.busy();
            let mut state = state.borrow_mut();
            replaying =
                replaying.take().and_then(|capability| replay(capability, &rounds, &mut state, &mut rows, &site));
            for (port, (batches, _)) in inputs.iter_mut().enumerate() {
                batches.for_each(|capability, packet| {
                    let stashed = stash.entry(epoch_of(&capability)).or_default();
                    stashed.hold(&capability, checkpointer.is_some());
                    stashed.packets.push((port, std::mem::take(packet)));
                });
            }
            reports.for_each(|capability, batch| {
                let stashed = stash.entry(epoch_of(&capability)).or_default();
                stashed.hold(&capability, checkpointer.is_some());
                stashed.reports.extend(batch.drain(..).map(|(_, report)| report));
            });
            if site.local.control.failed() {
                stash.clear();
                return;
            }
            if replaying.is_some() {
                poller.found();
                return poller.wait();
            }
            let least = least(frontiers);
            let last_stashed = stash.keys().next_back().copied();
            while let Some(mut entry) = stash.first_entry() {
                match site.attempt(|| checkpointer.as_ref().map_or(Ok(false), StepCheckpointer::is_backpressured)) {
                    Some(false) => poller.found(),
                    Some(true) => {
                        poller.wait();
                        break;
                    }
                    None => return,
                }
                let epoch = *entry.key();
                // a later epoch waits until all earlier ones are complete
                if least.is_some_and(|least| epoch > least) {
                    break;
                }
                let stashed = entry.get_mut();
                let complete = least.is_none_or(|least| epoch < least);
                // true if the operator is not told of the epoch's end
                let mut is_merged = false;
                let worked = site.attempt(|| {
                    let operator = state.operator();
                    for (port, mut packet) in stashed.packets.drain(..) {
                        let rows = packet.take_selected(&inputs[port].1)?;
                        site.counters.count_input(rows.num_rows());
                        merged_epochs.iter_mut().for_each(|merged| merged.count_input(&rows));
                        input_ends.iter_mut().for_each(|ends| ends.observe(port, rows.whole_batch()));
                        match &mut stale_keys {
                            _ if let Some(kept_rows) = kept_rows.as_ref().filter(|_| epoch < first) => {
                                let completed = kept_rows.compare(&rows.into_batch()?, operator)?.completed;
                                completed.into_iter().try_for_each(|rows| operator.on_batch(port, rows, &mut out))?;
                            }
                            // rows of the past are no part of the snapshot
                            Some(stale_keys) if epoch >= first => {
                                let rows = stale_keys.on_batch(rows.into_batch()?);
                                rows.into_iter().try_for_each(|rows| operator.on_batch(port, rows, &mut out))?;
                            }
                            _ => operator.on_selected(port, rows, &mut out)?,
                        }
                        checkpointer
                            .as_ref()
                            .map_or(Ok(()), |checkpointer| checkpointer.write_part_early(epoch, operator))?;
                    }
                    if let Some(ends) = input_ends.as_mut().filter(|_| epoch >= first && last_stashed == Some(epoch)) {
                        let is_drained = [0, 1].map(|port| frontiers[port].is_empty());
                        ends.announce(is_drained, watermarks.end_with(&stashed.reports), operator, &site)?;
                    }
                    if let Some(stale_keys) = stale_keys.as_mut().filter(|_| complete && !has_more) {
                        if epoch == first {
                            restore_row_index(&site, &mut state)?;
                        }
                        stale_keys.on_epoch(&stashed.reports, &mut state)?;
                    }
                    let before = mark;
                    if complete && !has_more {
                        mark = match (watermarks.complete(stashed.reports.drain(..)), last_mark) {
                            (_, Some(last)) if epoch + 1 == first => last,
                            (mark, last) => mark.min(last.unwrap_or(Watermark::END)),
                        };
                        is_merged = merged_epochs
                            .as_mut()
                            .is_some_and(|merged| merged.continues_after(epoch, watermarks.checkpoint(), &mut state));
                    }
                    let operator = state.operator();
                    if complete && !has_more && !is_merged {
                        operator.on_clock(if epoch < first { began } else { watermarks.processing_time() });
                        is_end_due = tells_end && mark == Watermark::END && watermarks.highest_reached() > before;
                        let given = if is_end_due { watermarks.highest_reached() } else { mark };
                        operator.on_epoch(epoch, site.local.plan.steps[site.id].operator_mark(given), &mut out)?;
                    }
                    has_more = complete && !is_merged && operator.emit_next(&mut out)?;
                    if !has_more && std::mem::take(&mut is_end_due) {
                        operator.on_epoch(epoch, Watermark::END, &mut out)?;
                        has_more = true;
                    }
                    if complete {
                        site.counters.complete(mark, operator.take_late_rows());
                    }
                    Ok(())
                });
                if worked.is_none() {
                    return;
                }
                state.measure_if_due();
                let capability = stashed.capability.as_ref().expect("whatever made the entry brought a capability");
                if let Some(checkpointer) = checkpointer.as_ref().filter(|_| epoch >= first && !state.is_index()) {
                    site.local.recorder.add_results(&checkpointer.name, epoch, &out);
                }
                send(&mut rows, capability, &mut out, &site.counters);
                if has_more {
                    poller.poll_now();
                }
                if has_more || !complete {
                    break;
                }
                if !is_merged && site.attempt(|| state.end_epoch(mark, watermarks.has_ended())).is_none() {
                    return;
                }
                if let (Some(checkpointer), Some(capability), true) =
                    (&checkpointer, &stashed.step_deltas, watermarks.checkpoint())
// The records that a follower stages wait for its first commit.
&& !(checkpointer.outbox.is_some() && site.local.mode.is_before_takeover(epoch))
                {
                    let Some(step_delta) = site.attempt(|| checkpointer.step_delta(epoch, mark, &mut state)) else {
                        return;
                    };
                    step_deltas.activate().session_with_builder(capability).give_container(&mut vec![step_delta]);
                }
                entry.remove();
                site.finished_until(first.max(epoch + 1));
            }
        }
    });
    StepOutputs { rows: stream, step_deltas: delta_stream }
}

/// Sends restored rows again, for the steps that rebuild their state from them. Each round has one of the times `rounds`, and
/// waits until the whole dataflow has finished the one before. Returns the capability for the next round, if there is one.
fn replay(
    capability: Capability<Epoch>,
    rounds: &Range<Epoch>,
    state: &mut OperatorState,
    rows: &mut RowOutput,
    site: &Site,
) -> Option<Capability<Epoch>> {
    let round = *capability.time();
    if site.local.probe.less_than(&round) && !site.local.control.failed() {
        return Some(capability);
    }
    let mut out = Output::default();
    let has_more = site.attempt(|| state.replay(round - rounds.start, rounds.end - rounds.start, &mut out))?;
    send(rows, &capability, &mut out, &site.counters);
    has_more.then(|| capability.delayed(&(round + 1)))
}
