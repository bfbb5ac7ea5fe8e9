//! Adapters that run operators on timely: they handle capabilities, frontiers and early input, so that an operator is a plain
//! state machine.
//!
//! There are four kinds of steps.
//! - *Stateless*: every batch is processed and passed on at once.
//! - *Of an epoch*: one operator for each open epoch, which gives its last results when the epoch is complete.
//! - *Until the end*: one operator, which gives its last results when the input has ended.
//! - *Stateful*: one operator for the whole run; see `stateful.rs`.

pub(crate) mod async_calls;
pub(crate) mod async_lookup;
pub(crate) mod dead_letters;
pub(crate) mod epoch_buffer;
pub(crate) mod failing_rows;
pub(crate) mod first_phase;
pub(crate) mod gate;
mod input_ends;
pub(crate) mod kept_rows;
mod merged_epochs;
pub(crate) mod poller;
pub(crate) mod setup;
mod stale_keys;
pub(crate) mod stateful;

pub(crate) use crate::epochs::{epoch_of, least};

use crate::context::local::{Local, Located};
use crate::epochs::output_port::OutputPort;
use crate::exchange::routes::{is_exchanged, partitioned_sink};
use crate::exchange::{Packet, Router};
use crate::metrics::{Busy, StepCounters};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::{Cause, Error, ErrorKind, Result};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{ExpressionErrors, Route, StepId, generated_names};
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::Capability;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// The rows of a step.
pub type Rows<'scope> = Stream<'scope, Epoch, Packet>;

/// A step's place in this worker's dataflow.
#[derive(Clone)]
pub struct Site {
    /// The step's index in the plan.
    pub id: StepId,
    /// The columns of the input, weight included.
    pub input: SchemaRef,
    /// The step's counters on this worker.
    pub counters: Arc<StepCounters>,
    /// Everything that the operators of this worker share.
    pub local: Local,
}

impl Site {
    /// The step's name in the plan.
    pub(crate) fn name(&self) -> String {
        self.local.plan.steps[self.id].name.clone()
    }

    /// Runs `work`, unless the run has failed already. An error ends the run.
    pub(crate) fn attempt<T>(&self, work: impl FnOnce() -> Result<T>) -> Option<T> {
        if self.local.control.failed() {
            return None;
        }
        let result = work().map_err(|error| match self.local.origins.set_aside.get() {
            Some(set_aside) => set_aside(error, self.id, &self.local),
            None => error,
        });
        result.map_err(|error| self.fail(self.spelled_out(error.within(format!("step \"{}\"", self.name()))))).ok()
    }

    /// `error` of this step, without the names of columns that the planner has generated.
    pub(crate) fn spelled_out(&self, error: Error) -> Error {
        generated_names::spell_out(error, &self.local.plan.steps, self.id)
    }

    /// Ends the run with `error`, and with the place of the record that caused it, if a source of this worker finds one.
    pub(crate) fn fail(&self, error: Error) {
        self.counters.failed();
        let is_of_a_row = error.kind() == ErrorKind::Data;
        let located = self
            .local
            .origins
            .locators
            .borrow()
            .iter()
            .filter(|_| is_of_a_row)
            .find_map(|locate| locate(self.id, &error));
        let has_bad_records = self.local.plan.settings.expression_errors == ExpressionErrors::BadRecord;
        let is_out_of_reach = has_bad_records && error.cause() == Some(Cause::FailedExpression);
        let error = if is_out_of_reach {
            error.help(
                "'bad_record' needs a table with 'on_error', and does not reach ON, patterns and recursions: guard it with TRY_CAST or \
                 NULLIF, or SET 'expression_errors' to 'null'",
            )
        } else {
            error
        };

        let Some(Located { place, record }) = located else { return self.local.control.fail(error) };
        let advises_bad_record =
            !is_out_of_reach && matches!(error.cause(), Some(Cause::FailedExpression | Cause::FailedCall));
        let needs_option = advises_bad_record && record.is_some();
        let by_option = needs_option.then_some("with 'bad_record', the table's 'on_error' handles such records");
        self.local.control.fail(self.local.advise_skip(error.within(place), by_option, record));
    }

    /// Takes the rows out of `packet`, and counts them as the step's input.
    pub(crate) fn take_input(&self, packet: &mut Packet) -> Result<Batch> {
        packet.take(&self.input).inspect(|rows| self.counters.count_input(rows.num_rows()))
    }

    /// Records that the step has finished all epochs before `next`.
    pub(crate) fn finished_until(&self, next: Epoch) {
        self.counters.set_next_epoch(Some(next), self.local.context.clock.monotonic());
    }

    /// Counts the time until the returned guard is dropped as time spent in the step.
    pub(crate) fn busy(&self) -> Busy<'_> {
        self.counters.busy(self.local.context.clock.as_ref())
    }
}

impl OutputPort<Packet> {
    /// Sends and counts the rows in `out`.
    pub(crate) fn send_rows(&mut self, capability: &Capability<Epoch>, out: &mut Output, counters: &StepCounters) {
        self.send(capability, out.drain().inspect(|rows| counters.count_output(rows.num_rows())).map(Packet::Rows));
    }
}

/// Whether the rows of an edge stay on their worker or are exchanged.
pub(crate) enum Pact {
    Pipeline,
    Exchange(Box<Router>),
}

/// The router of an edge into the step at `site`.
pub(crate) fn router(route: &Route, schema: &SchemaRef, site: &Site) -> Router {
    let (local, name) = (&site.local, site.local.plan.steps[site.id].name.clone());
    let (control, counters) = (Arc::clone(&local.control), Arc::clone(&site.counters));
    Router::new(route.clone(), Arc::clone(schema), local.worker, local.workers.clone(), control, counters, name)
        .by_partitions_of(partitioned_sink(&site.local.plan, site.id).cloned())
        .with_traffic(Arc::clone(&local.partition_traffic), site.id)
}

/// Calls `build` with the pact that `route` needs: with a single worker nothing is exchanged.
pub(crate) fn routed<'scope, T>(
    input: Rows<'scope>,
    route: &Route,
    site: Site,
    build: impl FnOnce(Rows<'scope>, Pact, Site) -> T,
) -> T {
    let alone = input.scope().peers() == 1;
    let pact = if alone || !is_exchanged(&site.local.plan, site.id, route) {
        Pact::Pipeline
    } else {
        Pact::Exchange(Box::new(router(route, &site.input, &site)))
    };
    build(input, pact, site)
}

/// Builds a step without state: each batch is passed on at once.
pub fn stateless<'scope>(input: Rows<'scope>, site: Site, mut operator: impl Operator + 'static) -> Rows<'scope> {
    let mut builder = OperatorBuilder::new(site.name(), input.scope());
    let mut batches = builder.new_input(input, Pipeline);
    builder.set_notify_for(0, timely::progress::operate::FrontierInterest::Never);
    let (mut rows, stream) = OutputPort::new(&mut builder);
    builder.build(move |_| {
        let mut out = Output::default();
        move |_| {
            let _busy = site.busy();
            batches.for_each(|capability, packet| {
                if site.attempt(|| operator.on_batch(site.take_input(packet)?, &mut out)).is_some() {
                    rows.send_rows(&capability.delayed(&epoch_of(&capability), 0), &mut out, &site.counters);
                }
            });
        }
    });
    stream
}

/// Builds a step that has one operator for each open epoch, created by `make`.
pub fn of_an_epoch<'scope, O: Operator + 'static>(
    input: Rows<'scope>,
    site: Site,
    make: impl Fn() -> Result<O> + 'static,
) -> Rows<'scope> {
    let mut builder = OperatorBuilder::new(site.name(), input.scope());
    let mut batches = builder.new_input(input, Pipeline);
    let (mut rows, stream) = OutputPort::new(&mut builder);
    builder.build(move |_| {
        let mut open: BTreeMap<Epoch, (Capability<Epoch>, O)> = BTreeMap::new();
        let mut out = Output::default();
        move |frontiers| {
            let _busy = site.busy();
            batches.for_each(|capability, packet| {
                let taken = site.attempt(|| {
                    let batch = site.take_input(packet)?;
                    let epoch = epoch_of(&capability);
                    let (_, operator) = match open.entry(epoch) {
                        Entry::Occupied(entry) => entry.into_mut(),
                        Entry::Vacant(entry) => entry.insert((capability.delayed(&epoch, 0), make()?)),
                    };
                    operator.on_batch(batch, &mut out)
                });
                if taken.is_some() {
                    rows.send_rows(&open[&epoch_of(&capability)].0, &mut out, &site.counters);
                }
            });
            if site.local.control.failed() {
                open.clear();
            }
            let least = least(frontiers);
            while let Some(entry) = open.first_entry().filter(|entry| least.is_none_or(|least| *entry.key() < least)) {
                let (epoch, (capability, mut operator)) = entry.remove_entry();
                if site.attempt(|| operator.on_epoch(epoch, Watermark::NONE, &mut out)).is_some() {
                    rows.send_rows(&capability, &mut out, &site.counters);
                }
            }
        }
    });
    stream
}

/// Builds a step that may keep its results until the input ends: later steps complete their epochs without waiting for it.
pub fn until_the_end<'scope>(input: Rows<'scope>, site: Site, mut operator: impl Operator + 'static) -> Rows<'scope> {
    let mut builder = OperatorBuilder::new(site.name(), input.scope());
    let mut batches = builder.new_input(input, Pipeline);
    let (mut rows, stream) = OutputPort::new(&mut builder);
    builder.build(move |mut capabilities| {
        // this capability follows the input's frontier, so that no epoch but the last waits for this operator
        let mut held = capabilities.pop();
        let mut out = Output::default();
        move |frontiers| {
            let _busy = site.busy();
            let Some(capability) = held.as_mut() else { return };
            batches.for_each(|message, packet| {
                if site.attempt(|| operator.on_batch(site.take_input(packet)?, &mut out)).is_some() {
                    rows.send_rows(&message.delayed(&epoch_of(&message), 0), &mut out, &site.counters);
                }
            });
            match least(frontiers) {
                Some(least) => capability.downgrade(&least),
                None => {
                    if site.attempt(|| operator.on_epoch(*capability.time(), Watermark::END, &mut out)).is_some() {
                        rows.send_rows(capability, &mut out, &site.counters);
                    }
                    held = None;
                }
            }
            if site.local.control.failed() {
                held = None;
            }
        }
    });
    stream
}

/// What the tests of the state machines share.
#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::context::checkpoints::Checkpoints;
    use crate::context::mode::Mode;
    use crate::context::testing::plan_of;
    use crate::epochs::reports::Reports;
    use crate::epochs::watermarks::Watermarks;
    use crate::operators::StepOperator;
    use crate::process::io_thread::{IoThread, Offload};
    use crate::state::operator_state::OperatorState;
    use crate::state::step_checkpoint::{Outbox, SharedOutbox};
    use arrow::array::Int64Array;
    use highwater_checkpoint::object::ObjectRef;
    use highwater_checkpoint::store::Store;
    use highwater_core::batch::batch_of;
    use highwater_core::state::{Delta, Table};
    use highwater_core::time::{Micros, Report};
    use highwater_plan::operator::MultiInputOperator;
    use highwater_start::beginning::Beginning;
    use std::cell::RefCell;
    use std::collections::VecDeque;
    use std::rc::Rc;
    use std::sync::mpsc::{Receiver, Sender, channel};

    /// The site of a view of one column, whose source is step 0, in a run from epoch `first` on. Two polls without a result precede each background job.
    pub fn site(first: Epoch) -> Site {
        let plan = plan_of(
            "SET 'unbounded_state' = 'true';
            CREATE TABLE bid (price BIGINT) WITH ('connector' = 'nexmark');
            CREATE MATERIALIZED VIEW prices AS SELECT price FROM bid;",
        );
        let (id, _) = plan.views().next().unwrap();
        let checkpoints =
            Checkpoints::for_reading(Store::in_memory("test"), Beginning { first, ..Beginning::default() });
        let mode = Mode::Durable(Arc::new(Checkpoints { offload: Offload::Inline(Arc::new(|| 2)), ..checkpoints }));
        let local = Local { mode, ..Local::for_tests(plan) };
        Site { id, input: Arc::clone(&local.plan.steps[id].schema), counters: local.counters(id), local }
    }

    /// Follows the source of [`site`].
    pub fn watermarks() -> Watermarks {
        Watermarks::new(&[0], 1, 0)
    }

    /// The report of that source for an epoch that ends at watermark `mark`.
    pub fn reports(mark: Micros, checkpoint: bool) -> Reports {
        let report = Report {
            source: 0,
            worker: 0,
            splits: Vec::new(),
            cursors: Vec::new(),
            reached: Watermark::at(mark),
            floor: None,
            ceiling: None,
            grows: false,
            waits: false,
            waking: false,
            loading: false,
            when_all_idle: Watermark::NONE,
            wall: 0,
            checkpoint,
            ended: false,
            last: false,
            reset: None,
        };
        vec![(0, report)]
    }

    /// A batch of `count` different rows for the step at `site`.
    pub fn rows(site: &Site, count: usize) -> Batch {
        let prices = Int64Array::from_iter_values(0..count as i64);
        batch_of(Arc::clone(&site.input), vec![Arc::new(prices)], count).unwrap()
    }

    /// An outbox whose parts are all called `part`, and are written after `polls` calls without a result.
    pub fn outbox(site: &Site, polls: usize) -> SharedOutbox {
        let write = |_| Ok(ObjectRef { path: "part".into(), ..ObjectRef::default() });
        let parts = IoThread::start("parts", &Offload::Inline(Arc::new(move || polls)), write).unwrap();
        Rc::new(RefCell::new(Outbox::new(
            0,
            Arc::clone(&site.counters),
            parts,
            usize::MAX,
            site.local.budget.staged.reserve(),
        )))
    }

    /// An operator that emits each batch of a complete epoch as one portion, and keeps all batches. It refuses one of 13 rows.
    struct Echo {
        unsent: VecDeque<Batch>,
        delta: Delta,
        calls: Sender<String>,
    }

    /// The state of an [`Echo`] at `site`, and the calls that it gets.
    pub fn echo(site: &Site) -> (OperatorState, Receiver<String>) {
        let (calls, received) = channel();
        let operator = Box::new(Echo { unsent: VecDeque::new(), delta: Delta::new(), calls });
        let operator = StepOperator { operator, inputs: vec![Arc::clone(&site.input)] };
        (OperatorState::new(site.id, operator, true, &site.local), received)
    }

    impl MultiInputOperator for Echo {
        fn on_batch(&mut self, _: usize, batch: Batch, _: &mut Output) -> Result<()> {
            if batch.num_rows() == 13 {
                return Err(Error::invalid("13 rows"));
            }
            _ = self.calls.send(format!("batch of {}", batch.num_rows()));
            self.delta.push(Table::new("rows", batch.clone(), Vec::new()));
            self.unsent.push_back(batch);
            Ok(())
        }

        fn on_epoch(&mut self, epoch: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
            _ = self.calls.send(format!("end of {epoch} at {}", mark.micros()));
            Ok(())
        }

        fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
            self.unsent.pop_front().into_iter().for_each(|batch| out.push(batch));
            Ok(!self.unsent.is_empty())
        }

        fn take_late_rows(&mut self) -> u64 {
            0
        }

        fn track(&mut self) {}

        fn delta(&mut self) -> Result<Delta> {
            Ok(std::mem::take(&mut self.delta))
        }

        fn restore(&mut self, saved: Delta) -> Result<()> {
            self.unsent.extend(saved.into_iter().map(|table| table.rows));
            Ok(())
        }

        fn restored(&mut self, _: Watermark) -> Result<()> {
            Ok(())
        }

        fn replay_restored(&mut self, out: &mut Output) -> Result<()> {
            self.unsent.drain(..).for_each(|batch| out.push(batch));
            Ok(())
        }

        fn snapshot(&mut self) -> Result<Delta> {
            unreachable!("the state of these tests neither spills nor is folded")
        }
    }
}
