//! The adapter for stateful steps, which have one operator for the whole run.
//!
//! The operator sees one epoch after the other, each with all its rows and then its watermark. Input of later epochs waits in a stash.
//! The results of an epoch may not fit into memory, so the operator emits them in portions, one in each turn of the step.

use super::epoch_buffer::{EpochBuffer, is_complete};
use super::input_ends::InputEnds;
use super::kept_rows::KeptRows;
use super::merged_epochs::MergedEpochs;
use super::poller::{NextTurn, Poller};
use super::stale_keys::{StaleKeys, restore_row_index};
use super::{Rows, Site, least};
use crate::epochs::output_port::OutputPort;
use crate::epochs::reports::Reports;
use crate::epochs::watermarks::Watermarks;
use crate::exchange::Packet;
use crate::state::operator_state::OperatorState;
use crate::state::step_checkpoint::{StepCheckpointer, StepDelta};
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::Action;
use highwater_plan::operator::Output;
use highwater_start::backfill::roles::PastMark;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::{ParallelizationContract, Pipeline};
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// The outputs of a stateful step.
pub struct StepOutputs<'scope> {
    /// The rows that the operator sends.
    pub rows: Rows<'scope>,
    /// The state to keep, at the epochs of checkpoints; nothing if there are no checkpoints.
    pub step_deltas: Stream<'scope, Epoch, Vec<StepDelta>>,
}

/// Runs `step` on timely. Each of its `inputs` has the pact that distributes its rows to the workers. `reports` are those of the sources
/// that it depends on, sent to this worker.
pub fn stateful<'scope>(
    inputs: Vec<(Rows<'scope>, impl ParallelizationContract<Epoch, Packet>)>,
    reports: Stream<'scope, Epoch, Reports>,
    mut step: StatefulStep,
) -> StepOutputs<'scope> {
    let site = Rc::clone(&step.site);
    let mut builder = OperatorBuilder::new(site.name(), reports.scope());
    let mut poller = Poller::new(reports.scope(), builder.operator_info().address);
    let mut inputs = Vec::from_iter(inputs.into_iter().map(|(rows, pact)| builder.new_input(rows, pact)));
    let mut reports = builder.new_input(reports, Pipeline);
    let (mut output, rows) = OutputPort::new(&mut builder);
    let (mut deltas, step_deltas) = OutputPort::new(&mut builder);

    builder.build(move |capabilities| {
        // A prelude has results before any message has come.
        let mut capabilities = capabilities.into_iter();
        output.held = capabilities.next();
        output.release_before(step.unfinished_rows());
        deltas.held = capabilities.next();
        deltas.release_before(step.unfinished_deltas());
        move |frontiers| {
            let _busy = site.busy();
            for (port, input) in inputs.iter_mut().enumerate() {
                input.for_each(|message, packet| {
                    deltas.hold(&message);
                    step.on_batch(output.hold(&message), port, std::mem::take(packet));
                });
            }
            reports.for_each(|message, reports| {
                deltas.hold(&message);
                step.on_reports(output.hold(&message), reports);
            });

            let is_drained = [0, 1].map(|port| frontiers.get(port).is_none_or(|frontier| frontier.is_empty()));
            poller.schedule(step.on_frontier(least(frontiers), is_drained, &mut |epoch, emitted| match emitted {
                Emitted::Rows(out) => output.send_rows(&output.at(epoch), out, &site.counters),
                Emitted::Delta(delta) => deltas.send(&deltas.at(epoch), [vec![delta]]),
            }));
            output.release_before(step.unfinished_rows());
            deltas.release_before(step.unfinished_deltas());
        }
    });
    StepOutputs { rows, step_deltas }
}

/// A stateful step on one worker.
pub struct StatefulStep {
    site: Rc<Site>,
    state: Rc<RefCell<OperatorState>>,
    checkpointer: Option<StepCheckpointer>,
    watermarks: Watermarks,
    prelude: Prelude,
    /// The watermarks that its past ends at, by their epochs.
    past_marks: BTreeMap<Epoch, PastMark>,
    /// The time of the next round, while restored rows are replayed.
    replay_round: Option<Epoch>,
    /// The first epoch of the run. Earlier ones carry restored rows and backfills.
    first: Epoch,
    /// Those of them whose rows this shard of a sink has published.
    published_times: Range<Epoch>,
    /// False if an earlier operator of the same step has counted the input.
    counts_input: bool,
    /// The processing time of those earlier epochs.
    began: Micros,
    /// The input of unfinished epochs. Each batch has the index of its input.
    stash: EpochBuffer<(usize, Packet)>,
    /// How far the earliest of them is.
    phase: Phase,
    /// The watermark at the end of the last complete epoch.
    mark: Watermark,
    out: Output,
    stale_keys: Option<StaleKeys>,
    kept_rows: Option<KeptRows>,
    merged_epochs: Option<MergedEpochs>,
    input_ends: Option<InputEnds>,
}

/// What a step does before the run's first epoch.
pub enum Prelude {
    /// It emits its restored rows again, in a round at each of these times.
    Replay(Range<Epoch>),
    /// It repeats the past of a restored step, and so ends with that step's watermark.
    Repetition(Watermark),
}

/// The stages that an epoch passes through.
#[derive(Clone, Copy, PartialEq)]
enum Phase {
    /// More rows may come.
    Open,
    /// The epoch is complete, and the operator may have more results. If `is_end_due`, it then still has to get [`Watermark::END`].
    Emitting { is_end_due: bool },
    /// All results are emitted.
    Done,
    /// The epoch is complete, but the operator takes it and the next one for a single epoch.
    Merged,
}

/// A result of a step. It is handed over at once, so that later steps need not wait while this one spills or takes its delta.
enum Emitted<'a> {
    /// Rows, which the receiver takes out.
    Rows(&'a mut Output),
    /// The step's part of a checkpoint.
    Delta(StepDelta),
}

impl StatefulStep {
    /// The step at `site`, with the operator in `state`. With a `checkpointer` that state is kept in checkpoints.
    pub fn new(
        site: Site,
        state: Rc<RefCell<OperatorState>>,
        watermarks: Watermarks,
        checkpointer: Option<StepCheckpointer>,
        prelude: Prelude,
    ) -> Self {
        let first = site.local.first_epoch();
        site.finished_until(first);
        state.borrow_mut().measure_if_due();

        let is_staging = checkpointer.as_ref().is_some_and(|own| own.outbox.is_some());
        let published_times = if is_staging { published_times(&site) } else { 0..0 };

        let mut stash = EpochBuffer::new();
        let mut replay_round = None;
        match &prelude {
            Prelude::Replay(rounds) => replay_round = (first > 0).then_some(rounds.start),
            // The last epoch of the past brings the restored watermark, so it has to end even if it has no input.
            Prelude::Repetition(_) => _ = stash.of(first - 1),
        }
        // Of a step that repeats its past, only the second operator has one.
        let backfill = site.local.backfill();
        let has_past = backfill.repeated.contains(&site.id) == matches!(prelude, Prelude::Repetition(_));
        let past_marks = if has_past { backfill.past_marks_of(site.id, first) } else { BTreeMap::new() };
        past_marks.keys().for_each(|epoch| _ = stash.of(*epoch));
        StatefulStep {
            state,
            checkpointer,
            prelude,
            past_marks,
            replay_round,
            first,
            published_times,
            counts_input: true,
            began: site.local.context.clock.wall(),
            stash,
            phase: Phase::Open,
            mark: watermarks.current(),
            watermarks,
            out: Output::default(),
            stale_keys: StaleKeys::of(&site),
            kept_rows: KeptRows::of_backfill(&site),
            merged_epochs: MergedEpochs::of(&site),
            input_ends: InputEnds::of(&site),
            site: Rc::new(site),
        }
    }

    /// For a sink whose input are the records of several workers. Each of these has filtered and counted its own rows.
    pub fn of_records(self) -> Self {
        StatefulStep { published_times: 0..0, counts_input: false, ..self }
    }

    fn on_batch(&mut self, epoch: Epoch, port: usize, packet: Packet) {
        self.stash.of(epoch).items.push((port, packet));
    }

    fn on_reports(&mut self, epoch: Epoch, reports: &mut Reports) {
        self.stash.add_reports(epoch, reports);
    }

    /// Works through the stash as far as `frontier` allows. `is_drained` tells which of a join's two inputs have ended.
    fn on_frontier(
        &mut self,
        frontier: Option<Epoch>,
        is_drained: [bool; 2],
        emit: &mut dyn FnMut(Epoch, Emitted),
    ) -> Option<NextTurn> {
        let site = Rc::clone(&self.site);
        self.replay_round = self.replay_round.and_then(|round| self.replay(round, emit));
        if site.local.control.failed() {
            self.stash.clear();
            return None;
        }
        if self.replay_round.is_some() {
            return Some(NextTurn::Soon);
        }

        let mut retry = NextTurn::Later;
        while let Some(epoch) = self.stash.first_epoch() {
            let is_stopping = site.local.control.stopping() && !site.local.control.draining();
            if site.attempt(|| self.checkpointer.as_ref().map_or(Ok(false), |own| own.is_backpressured(is_stopping)))? {
                return Some(retry);
            }
            retry = NextTurn::Soon;
            // An earlier epoch may still get rows, although it has had none so far.
            if frontier.is_some_and(|frontier| frontier < epoch) {
                break;
            }

            site.attempt(|| {
                self.apply_input(epoch, is_drained)?;
                if is_complete(epoch, frontier) { self.next_portion(epoch) } else { Ok(()) }
            })?;
            self.emit_rows(epoch, emit);

            match self.phase {
                Phase::Open => break,
                Phase::Emitting { .. } => return Some(NextTurn::Now),
                Phase::Done => {
                    site.attempt(|| self.state.borrow_mut().end_epoch(self.mark, self.watermarks.has_ended()))?;
                }
                Phase::Merged => {}
            }
            if let Some(checkpointer) = self.checkpointer_for(epoch) {
                let delta = site.attempt(|| checkpointer.step_delta(epoch, self.mark, &mut self.state.borrow_mut()))?;
                emit(epoch, Emitted::Delta(delta));
            }
            self.stash.pop_complete(frontier);
            self.phase = Phase::Open;
            site.finished_until(self.first.max(epoch + 1));
        }
        None
    }

    /// The earliest epoch in which the step may emit rows without further input.
    fn unfinished_rows(&self) -> Option<Epoch> {
        self.replay_round.into_iter().chain(self.stash.first_epoch()).min()
    }

    /// The same for its deltas.
    fn unfinished_deltas(&self) -> Option<Epoch> {
        self.checkpointer.as_ref().and(self.stash.first_epoch())
    }

    /// Emits the restored rows of `round` again, for the steps that rebuild their state from them. Returns the round that is due next.
    fn replay(&mut self, round: Epoch, emit: &mut dyn FnMut(Epoch, Emitted)) -> Option<Epoch> {
        let Prelude::Replay(Range { start, end }) = self.prelude else { return None };
        // Only one round may be in memory, so it waits until the whole dataflow has finished the one before.
        if self.site.local.probe.less_than(&round) && !self.site.local.control.failed() {
            return Some(round);
        }
        let has_more =
            self.site.attempt(|| self.state.borrow_mut().replay(round - start, end - start, &mut self.out))?;
        emit(round, Emitted::Rows(&mut self.out));
        has_more.then_some(round + 1)
    }

    /// Gives the operator the rows of `epoch` that have come so far, and tells it of inputs that have ended.
    fn apply_input(&mut self, epoch: Epoch, is_drained: [bool; 2]) -> Result<()> {
        let mut state = self.state.borrow_mut();
        let is_live = epoch >= self.first;
        let is_last_stashed = self.stash.last_epoch() == Some(epoch);
        let input = self.stash.of(epoch);

        // The shards of a sink may have published up to different checkpoints, so its input was not filtered before the exchange.
        if self.published_times.contains(&epoch) {
            input.items.clear();
        }
        for (port, mut packet) in input.items.drain(..) {
            let rows = packet.take_selected(&state.inputs[port])?;
            if self.counts_input && port < state.planned_inputs {
                self.site.counters.count_input(rows.num_rows());
            }
            self.merged_epochs.iter_mut().for_each(|merged| merged.count_input(&rows));
            self.input_ends.iter_mut().for_each(|ends| ends.observe(port, rows.whole_batch()));

            let operator = state.operator();
            if !is_live && let Some(kept_rows) = &self.kept_rows {
                let completed = kept_rows.compare(&rows.into_batch()?, operator)?.completed;
                completed.into_iter().try_for_each(|rows| operator.on_batch(port, rows, &mut self.out))?;
            } else if is_live && let Some(stale_keys) = &mut self.stale_keys {
                // Rows of the past are no part of a snapshot, so their keys are not noted.
                let rows = stale_keys.on_batch(rows.into_batch()?);
                rows.into_iter().try_for_each(|rows| operator.on_batch(port, rows, &mut self.out))?;
            } else {
                operator.on_selected(port, rows, &mut self.out)?;
            }
            self.checkpointer.iter().try_for_each(|checkpointer| checkpointer.write_part_early(epoch, operator))?;
        }

        // An input that has ended may still have rows in a later epoch of the stash.
        if let Some(ends) = self.input_ends.as_mut().filter(|_| is_live && is_last_stashed) {
            ends.announce(is_drained, self.watermarks.end_with(&input.reports), state.operator(), &self.site)?;
        }
        Ok(())
    }

    /// Asks the operator for the next portion of the results of the complete `epoch`.
    fn next_portion(&mut self, epoch: Epoch) -> Result<()> {
        if self.phase == Phase::Open {
            self.phase = self.close(epoch)?;
        }
        let mut state = self.state.borrow_mut();
        let operator = state.operator();
        if let Phase::Emitting { is_end_due } = self.phase
            && !operator.emit_next(&mut self.out)?
        {
            self.phase = Phase::Done;
            if is_end_due {
                operator.on_epoch(epoch, Watermark::END, &mut self.out)?;
                self.phase = Phase::Emitting { is_end_due: false };
            }
        }
        self.site.counters.complete(self.mark, operator.take_late_rows());
        Ok(())
    }

    /// Derives the watermark of the complete `epoch` from its reports, and passes it to the operator unless the epoch is merged.
    fn close(&mut self, epoch: Epoch) -> Result<Phase> {
        let mut state = self.state.borrow_mut();
        state.note_complete(epoch);
        let reports = &mut self.stash.of(epoch).reports;
        if let Some(stale_keys) = &mut self.stale_keys {
            if epoch == self.first {
                restore_row_index(&self.site, &mut state)?;
            }
            stale_keys.on_epoch(reports, &mut state)?;
        }

        let before = self.mark;
        self.mark = self.watermarks.complete(reports.drain(..));
        if let Some((end, PastMark { limit, is_exact })) = self.past_marks.range(epoch..).next() {
            let mark = if *is_exact && *end == epoch { *limit } else { self.mark.min(*limit) };
            self.mark = mark.max(before);
            self.watermarks = std::mem::take(&mut self.watermarks).from(self.mark);
        }
        if let Prelude::Repetition(last) = self.prelude {
            self.mark = if epoch + 1 == self.first { last } else { self.mark.min(last) };
        }
        let is_checkpoint = self.watermarks.checkpoint();
        if self.merged_epochs.as_mut().is_some_and(|merged| merged.continues_after(epoch, is_checkpoint, &mut state)) {
            return Ok(Phase::Merged);
        }

        // A keyed function is told which timers fire because the input has ended. So that these are the same for epochs of any size, it
        // first gets the last watermark of the rows, and the end when it has emitted all results of that.
        let step = &self.site.local.plan.steps[self.site.id];
        let is_at_end = matches!(step.action, Action::Keyed(_)) && self.mark == Watermark::END;
        let is_end_due = is_at_end && self.watermarks.highest_reached() > before;
        let mark = if is_end_due { self.watermarks.highest_reached() } else { self.mark };
        state.operator().on_clock(if epoch < self.first { self.began } else { self.watermarks.processing_time() });
        state.operator().on_epoch(epoch, step.operator_mark(mark), &mut self.out)?;
        Ok(Phase::Emitting { is_end_due })
    }

    /// Passes on the operator's results. During a handover they are recorded, so that a follower can compare its own.
    fn emit_rows(&mut self, epoch: Epoch, emit: &mut dyn FnMut(Epoch, Emitted)) {
        let mut state = self.state.borrow_mut();
        state.measure_if_due();
        if let Some(checkpointer) = self.checkpointer.as_ref().filter(|_| epoch >= self.first && !state.is_index()) {
            self.site.local.recorder.add_results(&checkpointer.name, epoch, &self.out);
        }
        emit(epoch, Emitted::Rows(&mut self.out));
    }

    /// The checkpointer, if `epoch` has just ended and needs a delta. The records that a follower stages wait for its first commit.
    fn checkpointer_for(&self, epoch: Epoch) -> Option<&StepCheckpointer> {
        let checkpointer = self.checkpointer.as_ref().filter(|_| self.watermarks.checkpoint())?;
        (checkpointer.outbox.is_none() || !self.site.local.mode.is_before_takeover(epoch)).then_some(checkpointer)
    }
}

/// The times before the first epoch at which the exactly-once sink at `site` gets rows of this worker that its target has already.
pub fn published_times(Site { id, local, .. }: &Site) -> Range<Epoch> {
    let backfill = local.backfill();
    if backfill.catch_up.keyed_sinks.contains(id) {
        return 0..0;
    }
    backfill.skipped_times(*id, Some(local.worker), local.first_epoch())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::step_checkpoint::SharedOutbox;
    use crate::steps::tests::{echo, outbox, reports, rows, site, watermarks};
    use highwater_core::state::Table;
    use std::sync::mpsc::Receiver;

    /// A step over an operator that echoes its input.
    struct Harness {
        step: StatefulStep,
        calls: Receiver<String>,
    }

    impl Harness {
        fn new(site: Site, outbox: Option<SharedOutbox>, prelude: Prelude) -> Self {
            let (state, calls) = echo(&site);
            let checkpointer = Some(StepCheckpointer { step: site.id, name: "echo".into(), outbox });
            let state = Rc::new(RefCell::new(state));
            Harness { step: StatefulStep::new(site, state, watermarks(), checkpointer, prelude), calls }
        }

        /// Gives the step a batch of each of the `sizes` in `epoch`, and a report with ten times the epoch as its watermark.
        fn feed(&mut self, epoch: Epoch, sizes: &[usize], checkpoint: bool) {
            for size in sizes {
                self.step.on_batch(epoch, 0, Packet::Rows(rows(&self.step.site, *size)));
            }
            self.step.on_reports(epoch, &mut reports(epoch as Micros * 10, checkpoint));
        }

        /// One turn at `frontier`: the operator's calls and the step's results in their order, and the next turn.
        fn turn(&mut self, frontier: Epoch) -> (String, Option<NextTurn>) {
            let mut events = Vec::new();
            let next = self.step.on_frontier(Some(frontier), [false; 2], &mut |epoch, emitted| {
                events.extend(self.calls.try_iter());
                match emitted {
                    Emitted::Rows(out) => {
                        events.extend(out.drain().map(|rows| format!("{} out in {epoch}", rows.num_rows())))
                    }
                    Emitted::Delta(_) => events.push(format!("delta in {epoch}")),
                }
            });
            events.extend(self.calls.try_iter());
            (events.join(", "), next)
        }
    }

    #[test]
    fn rows_of_a_later_epoch_wait_for_the_earlier_one() {
        let mut test = Harness::new(site(0), None, Prelude::Replay(0..0));
        test.feed(1, &[5], false);
        assert_eq!(test.turn(0), ("".into(), None));
        test.feed(0, &[3], false);
        assert_eq!(test.turn(0), ("batch of 3".into(), None));
        assert_eq!(test.step.unfinished_rows(), Some(0));

        assert_eq!(test.turn(1), ("end of 0 at 0, 3 out in 0, batch of 5".into(), None));
        assert_eq!(test.step.unfinished_rows(), Some(1));
        assert_eq!(test.turn(2), ("end of 1 at 10, 5 out in 1".into(), None));
        assert_eq!(test.step.unfinished_rows(), None);
    }

    #[test]
    fn the_delta_follows_the_last_portion_and_precedes_the_next_epoch() {
        let mut test = Harness::new(site(0), None, Prelude::Replay(0..0));
        test.feed(0, &[1, 2], true);
        test.feed(1, &[3], false);
        assert_eq!(test.turn(2), ("batch of 1, batch of 2, end of 0 at 0, 1 out in 0".into(), Some(NextTurn::Now)));
        assert_eq!(test.step.unfinished_deltas(), Some(0));
        assert_eq!(test.turn(2), ("2 out in 0, delta in 0, batch of 3, end of 1 at 10, 3 out in 1".into(), None));
    }

    #[test]
    fn a_sink_with_a_full_backlog_takes_no_rows_and_polls() {
        let site = site(0);
        let outbox = outbox(&site, 0);
        let mut test = Harness::new(site, Some(Rc::clone(&outbox)), Prelude::Replay(0..0));
        test.feed(0, &[1], false);
        outbox.borrow_mut().is_backlog_full = true;
        assert_eq!(test.turn(1), ("".into(), Some(NextTurn::Later)));
        outbox.borrow_mut().is_backlog_full = false;
        assert_eq!(test.turn(1), ("batch of 1, end of 0 at 0, 1 out in 0".into(), None));
    }

    #[test]
    fn restored_rows_are_replayed_before_the_first_epoch() {
        let mut test = Harness::new(site(5), None, Prelude::Replay(2..3));
        let restored = Table::new("rows", rows(&test.step.site, 7), Vec::new());
        test.step.state.borrow_mut().operator().restore(vec![restored]).unwrap();
        test.feed(5, &[1], false);
        assert_eq!((test.step.unfinished_rows(), test.step.unfinished_deltas()), (Some(2), Some(5)));
        assert_eq!(test.turn(5), ("7 out in 2, batch of 1".into(), None));
        assert_eq!(test.step.unfinished_rows(), Some(5));
    }

    #[test]
    fn a_repetition_ends_at_the_restored_watermark_and_never_passes_it() {
        let mut behind = Harness::new(site(5), None, Prelude::Repetition(Watermark::at(25)));
        behind.feed(2, &[], false);
        assert_eq!(behind.turn(5).0, "end of 2 at 20, end of 4 at 25");

        let mut ahead = Harness::new(site(5), None, Prelude::Repetition(Watermark::at(25)));
        ahead.feed(3, &[], false);
        assert_eq!(ahead.turn(5).0, "end of 3 at 25, end of 4 at 25");
    }

    #[test]
    fn after_an_error_the_step_emits_no_delta_and_lets_all_epochs_end() {
        let mut test = Harness::new(site(0), None, Prelude::Replay(0..0));
        test.feed(0, &[1, 13], true);
        assert_eq!(test.turn(1), ("batch of 1".into(), None));
        assert!(test.step.site.local.control.failed());
        assert_eq!(test.turn(1), ("".into(), None));
        assert_eq!((test.step.unfinished_rows(), test.step.unfinished_deltas()), (None, None));
    }
}
